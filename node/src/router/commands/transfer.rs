//! MOVE and `COPY ... DB`: transfers a key between the groups of two databases.
//!
//! No log entry spans two groups, so a transfer has several steps: read the source with DUMP,
//! RESTORE it in the target, and for MOVE delete the source. Invariants:
//! * The source is deleted only after the target has the value, and only if the source is unchanged
//!   since it was read. No failure loses the value, and no concurrent write is deleted.
//! * If the source has changed, the copy is deleted again, but only if nobody has written it since.
//!   The move then starts over.
//! * If either database has a home, other clusters get the copy before the delete.
//! * A reply other than `-UNKNOWN` means that no extra copy is left.
//!
//! With `--wait-regions 1`, even a MOVE of a missing key waits for another region.

use crate::router::Router;
use crate::router::commands::keyspace::database_of;
use crate::router::scatter::place;
use crate::server::{ClientPort, SessionView, unknown_outcome};
use bytes::Bytes;
use flotilla_base::integer::parse_integer;
use flotilla_group::messages::transaction::{Ask, Transaction, Watch, watched};
use flotilla_protocol::command::{Command, Id, TABLE};
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{GroupId, NamespaceId};
use flotilla_topology::policy::TransferStep;
use std::iter::once;
use std::sync::Arc;
use std::time::Duration;

/// How often a move starts over because its source was written meanwhile.
pub(super) const ATTEMPTS_MAX: usize = 8;
/// How long a move waits for the leaders that record its dependency.
const DEPENDENCY_DEADLINE: Duration = Duration::from_secs(5);

/// A key's value, read at one moment with its expiry.
pub(super) struct Dumped {
    /// The reply of DUMP.
    pub(super) payload: Bytes,
    /// The reply of PEXPIRETIME or PTTL; 0 if the key has no expiry.
    pub(super) expiry: i64,
}

/// A key in a namespace, with the operations that transfers are made of.
#[derive(Clone, Copy)]
pub(super) struct KeyAt<'a> {
    pub(super) router: &'a Arc<Router>,
    pub(super) session: SessionView,
    pub(super) map: &'a ClusterMap,
    pub(super) key: &'a Bytes,
    /// The name under which keyspace notifications report the next write.
    pub(super) step: Option<TransferStep>,
}

pub(in crate::router) fn command(id: Id, args: impl IntoIterator<Item = Bytes>) -> Command {
    let spec = &TABLE[id as usize];
    Command { spec, args: once(Bytes::from_static(spec.name.as_bytes())).chain(args).collect() }
}

fn unexpected(reply: Reply) -> Reply {
    match reply.is_error() {
        true => reply,
        false => Reply::error("ERR the group's reply to a step of this command cannot be read"),
    }
}

fn is_busy_key(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(line) if line.starts_with(b"BUSYKEY "))
}

impl KeyAt<'_> {
    fn in_step(self, step: TransferStep) -> Self {
        // Below level 2 there are no notifications, and a leader may not know the request.
        let step = (self.router.routes.level().has(Feature::CommandsOf020)).then_some(step);
        KeyAt { step, ..self }
    }

    async fn ask(self, mut ask: Ask) -> Result<(GroupId, Reply), Reply> {
        if let Some(step) = self.step {
            ask = Ask::Transfer(step, Box::new(ask));
        }
        Box::pin(self.router.ask_by_keys(self.session, &ask)).await
    }

    async fn transact(self, watches: Vec<Watch>, then: Vec<Command>) -> Reply {
        let ask = Ask::Transact(Transaction { watches, then, ..Transaction::default() });
        let (Ok((_, reply)) | Err(reply)) = self.ask(ask).await;
        reply
    }

    fn watches_in(self, (group, reply): (GroupId, Reply)) -> Result<Vec<Watch>, Reply> {
        watched(group, vec![self.key.clone()], &reply).ok_or_else(|| unexpected(reply))
    }

    pub(super) async fn watch(self) -> Result<Vec<Watch>, Reply> {
        self.watches_in(self.ask(Ask::Watch(vec![self.key.clone()])).await?)
    }

    /// Reads the key, if it exists. `expiry` is the command that reads its expiry.
    pub(super) async fn dump(self, expiry: Id) -> Result<Option<Dumped>, Reply> {
        let reads = [Id::Dump, expiry].map(|id| command(id, [self.key.clone()]));
        let replies = match self.transact(Vec::new(), reads.into()).await {
            Reply::Array(replies) => replies,
            other => return Err(unexpected(other)),
        };
        match &replies[..] {
            // The key may expire between the two reads.
            [Reply::Null, _] | [_, Reply::Int(-2)] => Ok(None),
            [Reply::Bulk(payload), Reply::Int(expiry)] => {
                let expiry = if *expiry < 0 { 0 } else { (*expiry).max(1) };
                Ok(Some(Dumped { payload: payload.clone(), expiry }))
            }
            _ => Err(unexpected(replies.into_iter().next().unwrap_or(Reply::Null))),
        }
    }

    /// As [`KeyAt::dump`], for a command that may write nothing in this namespace. As a step of a
    /// transfer, the read waits for `--wait-regions` like a write.
    pub(super) async fn dump_confirmed(self, expiry: Id) -> Result<Option<Dumped>, Reply> {
        let has_home = self.map.home_of(self.session.namespace).is_some();
        let source = if has_home { self.in_step(TransferStep::MoveFrom) } else { self };
        source.dump(expiry).await
    }

    /// Deletes the key unless it has changed since it was watched; false if it may have.
    pub(super) async fn delete(self, watches: Vec<Watch>) -> Result<bool, Reply> {
        match self.transact(watches, vec![command(Id::Del, [self.key.clone()])]).await {
            Reply::Array(_) => Ok(true),
            Reply::NullArray => Ok(false),
            other => Err(unexpected(other)),
        }
    }

    /// Makes other clusters merge this key's next write only after the last write of `copy`.
    async fn ship_after(self, copy: KeyAt<'_>) -> Result<(), Reply> {
        let (map, both) = (self.map, [self.session.namespace, copy.session.namespace]);
        let synced = map.namespaces.iter().filter(|it| both.contains(&it.id) && it.spec.synced);
        let has_home = both.iter().any(|id| map.home_of(*id).is_some());
        if !has_home || synced.count() < both.len() || !map.level.has(Feature::OrderedMoves) {
            return Ok(());
        }
        let added = self.router.routes.across_splits(&both, |map| self.depend_on(copy, map));
        let no_leader = |_| Reply::error("TRYAGAIN not applied: a database has no leader");
        tokio::time::timeout(DEPENDENCY_DEADLINE, added).await.map_err(no_leader)?
    }

    async fn depend_on(self, copy: KeyAt<'_>, map: Arc<ClusterMap>) -> Result<(), Reply> {
        let (group, _) = place(&map, self.session, once(self.key))?;
        let (on, _) = place(&map, copy.session, once(copy.key))?;
        self.router.routes.add_dependency(&map, group, on).await
    }

    /// The command that writes a dumped value, with its absolute expiry, under this key.
    fn restore(self, dumped: Dumped, replace: bool) -> Result<Command, Reply> {
        let args = [self.key.clone(), dumped.expiry.to_string().into(), Bytes::new()];
        let options = once("ABSTTL").chain(replace.then_some("REPLACE")).map(Bytes::from);
        let mut restore = command(Id::Restore, args.into_iter().chain(options));
        // Without the payload: the limit on a client's argument does not apply to a whole key.
        self.router.admit(self.session.namespace, &restore)?;
        restore.args[3] = dumped.payload;
        Ok(restore)
    }

    /// Writes the value unless the key exists. Returns the watch on what it wrote, or `None` if it
    /// wrote nothing because the value has expired.
    async fn create(self, dumped: Dumped) -> Result<Option<Vec<Watch>>, Reply> {
        match self.ask(Ask::WriteAndWatch(self.restore(dumped, false)?)).await? {
            (_, Reply::Ok) => Ok(None),
            answer => self.watches_in(answer).map(Some),
        }
    }
}

/// The namespace of the database with this number.
fn database(map: &ClusterMap, number: &[u8]) -> Result<NamespaceId, Reply> {
    let number = parse_integer(number)
        .ok_or_else(|| Reply::error("ERR value is not an integer or out of range"))?;
    if i32::try_from(number).is_err() {
        let (min, max) = (i32::MIN, i32::MAX);
        let line = format!("ERR value is out of range, value must between {min} and {max}");
        return Err(Reply::error(line));
    }
    let found = map.databases().find(|(known, _)| i64::from(*known) == number);
    found.map(|(_, info)| info.id).ok_or_else(|| Reply::error("ERR DB index is out of range"))
}

/// The options of COPY.
struct CopyOptions {
    target: NamespaceId,
    replace: bool,
}

impl CopyOptions {
    fn parse(map: &ClusterMap, session: SessionView, args: &[Bytes]) -> Result<Self, Reply> {
        let mut options = CopyOptions { target: session.namespace, replace: false };
        let mut words = args[3..].iter();
        while let Some(word) = words.next() {
            if word.eq_ignore_ascii_case(b"REPLACE") {
                options.replace = true;
            } else if let Some(number) = words.next().filter(|_| word.eq_ignore_ascii_case(b"DB")) {
                options.target = database(map, number)?;
            } else {
                return Err(Reply::error("ERR syntax error"));
            }
        }
        if options.target != session.namespace {
            if session.door == ClientPort::Cluster {
                let line = "ERR Copying to another database is not allowed in cluster mode";
                return Err(Reply::error(line));
            }
            database_of(map, session, "copy ... db")?;
        }
        Ok(options)
    }

    /// The same COPY without the option DB, which groups do not know.
    fn within_namespace(&self, args: &[Bytes]) -> Command {
        let replace = self.replace.then_some(Bytes::from_static(b"REPLACE"));
        command(Id::Copy, args[1..3].iter().cloned().chain(replace))
    }
}

/// Removes the option DB from a COPY of a transaction if it names the session's own database. A
/// group answers any other use of the option with an error.
pub(in crate::router) fn drop_own_database(
    map: &ClusterMap,
    session: SessionView,
    copy: &mut Command,
) {
    if let Ok(options) = CopyOptions::parse(map, session, &copy.args)
        && options.target == session.namespace
    {
        *copy = options.within_namespace(&copy.args);
    }
}

impl Router {
    /// Executes a COPY that has the option DB.
    pub(super) async fn copy_to_database(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        args: &[Bytes],
    ) -> Result<Reply, Reply> {
        let options = CopyOptions::parse(map, session, args)?;
        let source = KeyAt { router: self, session, map, key: &args[1], step: None };
        let reply = if options.target == session.namespace {
            place(map, session, args[1..3].iter())?;
            self.count_mixed_keys(map, session.namespace, "copy", &args[1..3]);
            source.transact(Vec::new(), vec![options.within_namespace(args)]).await
        } else {
            let Some(dumped) = source.dump_confirmed(Id::PexpireTime).await? else {
                return Ok(Reply::Int(0));
            };
            let session = SessionView { namespace: options.target, ..session };
            let target = KeyAt { session, key: &args[2], ..source }.in_step(TransferStep::CopyTo);
            target.transact(Vec::new(), vec![target.restore(dumped, options.replace)?]).await
        };
        let Reply::Array(mut replies) = reply else { return Err(unexpected(reply)) };
        Ok(match replies.pop().unwrap_or(Reply::Null) {
            Reply::Ok => Reply::Int(1),
            reply if is_busy_key(&reply) => Reply::Int(0),
            reply => reply,
        })
    }

    /// Executes MOVE.
    pub(super) async fn move_to_database(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        args: &[Bytes],
    ) -> Result<Reply, Reply> {
        if session.door == ClientPort::Cluster {
            return Err(Reply::error("ERR MOVE is not allowed in cluster mode"));
        }
        let namespace = database(map, &args[2])?;
        if namespace == session.namespace {
            return Err(Reply::error("ERR source and destination objects are the same"));
        }
        database_of(map, session, "move")?;
        let source = KeyAt { router: self, session, map, key: &args[1], step: None };
        let target = KeyAt { session: SessionView { namespace, ..session }, ..source };
        for _ in 0..ATTEMPTS_MAX {
            if let Some(moved) = try_move(source, target).await? {
                return Ok(Reply::Int(moved.into()));
            }
        }
        Err(Reply::error(format!(
            "TRYAGAIN not applied: the key was written during each of {ATTEMPTS_MAX} attempts to \
             move it"
        )))
    }
}

/// Whether the key was moved; `None` if the source changed and the attempt was undone.
async fn try_move(source: KeyAt<'_>, target: KeyAt<'_>) -> Result<Option<bool>, Reply> {
    let watches = source.watch().await?;
    let Some(dumped) = source.dump(Id::PexpireTime).await? else {
        // The key's delete may still wait for another region. This one changes nothing, but waits too.
        let may_wait = source.map.home_of(source.session.namespace).is_some();
        return Ok((!may_wait || source.delete(watches).await?).then_some(false));
    };
    let expiry_ms = dumped.expiry.unsigned_abs();
    let copy = match target.in_step(TransferStep::MoveTo).create(dumped).await {
        Err(reply) if is_busy_key(&reply) => return Ok(Some(false)),
        copy => copy?,
    };
    let deleted = async {
        source.ship_after(target).await?;
        source.in_step(TransferStep::MoveFrom).delete(watches).await
    };
    let failure = match deleted.await {
        Ok(true) => return Ok(Some(true)),
        // The source may be gone, so the copy must stay.
        Err(reply) if reply.may_have_written() => return Err(reply),
        deleted => deleted.err(),
    };
    if let Some(copy) = copy
        && target.delete(copy).await != Ok(true)
        && !has_expired(target, expiry_ms).await
    {
        return Err(unknown_outcome(
            "UNKNOWN outcome: the key was copied but not deleted, and the copy could not be taken \
             back; both databases may have the key: read them before you retry",
        ));
    }
    failure.map_or(Ok(None), Err)
}

/// Whether a copy with this expiry is gone because of it. That breaks its watch too.
async fn has_expired(copy: KeyAt<'_>, expiry_ms: u64) -> bool {
    (1..=flotilla_base::clock::wall_ms()).contains(&expiry_ms)
        && matches!(copy.dump(Id::PexpireTime).await, Ok(None))
}

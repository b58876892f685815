//! CLIENT KILL, CLIENT PAUSE and the idle timeout, which affect other connections of this node.

use super::super::clients::{ClientKind, ClientRecord};
use super::super::listener::Shared;
use super::super::session::Session;
use super::{error_about, integer, syntax_error, timeout};
use crate::users::Accounts;
use bytes::Bytes;
use flotilla_protocol::resp::Reply;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// How often clients are checked while an idle timeout is set.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Which clients to close. Of a filter that is given twice, the last counts.
#[derive(Default)]
struct Filter<'a> {
    id: Option<u64>,
    kind: Option<ClientKind>,
    user: Option<&'a Bytes>,
    peer: Option<&'a Bytes>,
    local: Option<&'a Bytes>,
    older_than: Option<Duration>,
    includes_caller: bool,
}

impl<'a> Filter<'a> {
    fn parse(options: &'a [Bytes], users: &Accounts) -> Result<Filter<'a>, Reply> {
        let mut filter = Filter::default();
        for option in options.chunks(2) {
            let [name, value] = option else { return Err(syntax_error()) };
            match name.to_ascii_lowercase().as_slice() {
                b"id" => match integer(value) {
                    Some(id @ 1..) => filter.id = Some(id as u64),
                    _ => return Err(Reply::error("ERR client-id should be greater than 0")),
                },
                b"type" => filter.kind = Some(client_kind(value)?),
                b"addr" => filter.peer = Some(value),
                b"laddr" => filter.local = Some(value),
                b"user" if users.get(value).is_some() => filter.user = Some(value),
                b"user" => return Err(error_about("ERR No such user '", value, "'")),
                b"maxage" => filter.older_than = Some(max_age(value)?),
                b"skipme" if value.eq_ignore_ascii_case(b"yes") => filter.includes_caller = false,
                b"skipme" if value.eq_ignore_ascii_case(b"no") => filter.includes_caller = true,
                _ => return Err(syntax_error()),
            }
        }
        Ok(filter)
    }

    fn matches(&self, client: &ClientRecord, caller: u64) -> bool {
        (self.includes_caller || client.id != caller)
            && self.id.is_none_or(|id| id == client.id)
            && self.kind.is_none_or(|kind| kind == client.kind())
            && self.user.is_none_or(|user| client.state().user().as_bytes() == user)
            && self.peer.is_none_or(|peer| *peer == client.peer)
            && self.local.is_none_or(|local| *local == client.local)
            && self.older_than.is_none_or(|age| client.age() >= age)
    }
}

fn max_age(seconds: &[u8]) -> Result<Duration, Reply> {
    match integer(seconds) {
        Some(seconds @ 1..) => Ok(Duration::from_secs(seconds as u64)),
        Some(_) => Err(Reply::error("ERR maxage should be greater than 0")),
        None => Err(Reply::error("ERR maxage is not an integer or out of range")),
    }
}

/// The argument of TYPE in CLIENT KILL and CLIENT LIST.
pub(super) fn client_kind(name: &[u8]) -> Result<ClientKind, Reply> {
    match name.to_ascii_lowercase().as_slice() {
        b"normal" => Ok(ClientKind::Normal),
        b"pubsub" => Ok(ClientKind::Subscriber),
        b"master" | b"replica" | b"slave" => Ok(ClientKind::Replication),
        _ => Err(error_about("ERR Unknown client type '", name, "'")),
    }
}

pub(super) fn kill(session: &mut Session, args: &[Bytes]) -> Reply {
    let filter = match &args[2..] {
        [peer] => Filter { peer: Some(peer), includes_caller: true, ..Filter::default() },
        options => match Filter::parse(options, &session.shared.users.accounts()) {
            Ok(filter) => filter,
            Err(reply) => return reply,
        },
    };
    let caller = session.record.id;
    let mut clients = session.shared.clients.all();
    clients.retain(|client| filter.matches(client, caller));
    for client in &clients {
        match client.id == caller {
            true => session.closing = true, // after this reply
            false => client.close("killed"),
        }
    }
    match (args.len(), clients.len()) {
        (3, 0) => Reply::error("ERR No such client"),
        (3, _) => Reply::Ok,
        (_, killed) => Reply::Int(killed as i64),
    }
}

pub(super) fn pause(session: &Session, args: &[Bytes]) -> Reply {
    let writes_only = match &args[3..] {
        [] => false,
        [mode] if mode.eq_ignore_ascii_case(b"all") => false,
        [mode] if mode.eq_ignore_ascii_case(b"write") => true,
        [_] => return Reply::error("ERR CLIENT PAUSE mode must be WRITE or ALL"),
        _ => return super::wrong_subcommand_arity(args),
    };
    match timeout(&args[2]) {
        Ok(length) => session.shared.pause.begin(Instant::now() + length, writes_only),
        Err(reply) => return reply,
    }
    Reply::Ok
}

/// Starts the task that enforces `timeout`, unless it is running or there is no timeout.
pub(super) fn watch_idle_clients(shared: &Arc<Shared>) {
    let wanted = shared.settings.read(|values| {
        values.idle_max_seconds > 0 && !shared.settings.closing_idle.swap(true, SeqCst)
    });
    if wanted {
        tokio::spawn(close_idle_clients(Arc::downgrade(shared)));
    }
}

async fn close_idle_clients(shared: Weak<Shared>) {
    loop {
        tokio::time::sleep(IDLE_CHECK_INTERVAL).await;
        let Some(shared) = shared.upgrade() else { return };
        // Update the flag under the settings lock, so that a concurrent CONFIG SET sees the right
        // value.
        let seconds = shared.settings.read(|values| {
            shared.settings.closing_idle.store(values.idle_max_seconds > 0, SeqCst);
            values.idle_max_seconds
        });
        if seconds == 0 {
            return;
        }
        let idle = |client: &Arc<ClientRecord>| client.is_idle_for(Duration::from_secs(seconds));
        shared.clients.all().into_iter().filter(idle).for_each(|client| client.close("idle"));
    }
}

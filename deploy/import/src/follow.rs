//! Keeps the target up to date with the replication stream of one shard.
//!
//! The stream only says *which* keys have changed. Each round reads those keys from the source
//! again and overwrites them in the target. That can be repeated after any failure, works for any
//! command and any partitioning, and is not confused by keys that expire during the lag.
//!
//! Copying a large key for each change would be too slow, so commands on large keys are replayed.
//! Invariants:
//! * A key is in `Follower::exact` only while the target's copy equals the source's value at a
//!   known offset. Only commands after that offset are replayed, each at most once.
//! * After any error, such as `-UNKNOWN`, the key is copied again instead.
//! * `exact` is not stored. After a restart, the first change of each key copies it whole, which
//!   overwrites whatever was replayed after the stored offset.
//!
//! A large key is also copied whole for each round with changes that cannot be replayed, and if it
//! has field expiries or expires within 10 minutes. So is a large list when an element moves into
//! it from a small list for the first time, or from a list that is being copied.

use crate::client::parallel;
use crate::compare::{self, DUMP_KEYS, Side};
use crate::options::{Existing, Options};
use crate::progress::state::StreamPosition;
use crate::rdb::value::Record;
use crate::refresh::{Exact, Tracking, is_replayable, outlives_lag, refresh};
use crate::source::layout::Layout;
use crate::source::replica::Receiver;
use crate::source::touched::{Change, change_of, may_be_expiry};
use crate::target::checkpoint;
use crate::target::destination::Import;
use crate::target::write::{PIPELINE_BYTES, PIPELINE_COMMANDS};
use bytes::{Bytes, BytesMut};
use flotilla_client::blocking::{Connection, Error, Result, shown};
use flotilla_client::resp::{self, Pipeline};
use flotilla_protocol::resp::{Limits, Reply, RequestReader};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};

/// A round ends when its keys and replayed commands take so much memory.
const ROUND_BYTES_MAX: usize = 32 << 20;
/// The memory of a key or argument besides its bytes.
const ITEM_BYTES: usize = 64;
const READ_BYTES: usize = 256 << 10;
/// The memory for the names of large keys whose commands are replayed.
const EXACT_BYTES_MAX: usize = 16 << 20;
const UNKNOWN_NAMED_MAX: usize = 64;

/// The limits of one command of the stream.
pub(crate) fn stream_limits() -> Limits {
    let (args, bulk_bytes, request_bytes) = (4 << 20, 128 << 20, 128 << 20);
    Limits { args, bulk_bytes, request_bytes, ..Limits::default() }
}

/// A command to execute on the target's copy of `key`.
struct Replay {
    key: Bytes,
    args: Vec<Bytes>,
    /// For a pop, the command that pushes its element and the list that gets it.
    then_push: Option<(&'static str, Bytes)>,
}

/// How the target's copy of a key relates to the command that was just parsed.
#[derive(PartialEq)]
enum CopyState {
    /// It was read after the command.
    Newer,
    /// It has all earlier commands, so this one can be replayed.
    Current,
    Unknown,
}

/// The work of one round in one database.
#[derive(Default)]
struct Work {
    /// Keys to copy again.
    stale: HashMap<Bytes, Option<Tracking>>,
    replay: VecDeque<Replay>,
}

pub(crate) struct Follower<'r> {
    shard: usize,
    pub(crate) receiver: &'r Receiver,
    reader: RequestReader,
    /// The bytes after `position`.
    buffer: BytesMut,
    /// After the last command that was parsed.
    pub(crate) position: StreamPosition,
    work: BTreeMap<u32, Work>,
    round_bytes: usize,
    exact: HashMap<(u32, Bytes), Exact>,
    exact_bytes: usize,
    pub(crate) libraries_changed: bool,
    /// The offset of the last command that a client of the source has certainly sent.
    pub(crate) last_write: u64,
    /// Commands without keys that were reported as not copied.
    unknown: BTreeSet<String>,
}

/// The replies to a pipeline. Popped elements beyond [`ROUND_BYTES_MAX`] are replaced by nulls.
fn exchange(target: &mut Connection, pipeline: &Pipeline) -> Result<Vec<Reply>> {
    target.send(pipeline)?;
    let mut bytes = 0;
    let read = |_| {
        let reply = target.reply()?;
        bytes += resp::text(&reply).len();
        Ok(if bytes <= ROUND_BYTES_MAX || reply.is_error() { reply } else { Reply::Null })
    };
    (0..pipeline.commands()).map(read).collect()
}

impl<'r> Follower<'r> {
    pub(crate) fn new(
        shard: usize,
        receiver: &'r Receiver,
        position: StreamPosition,
    ) -> Follower<'r> {
        Follower {
            shard,
            receiver,
            reader: RequestReader::new(stream_limits()),
            buffer: BytesMut::new(),
            position,
            work: BTreeMap::new(),
            round_bytes: 0,
            exact: HashMap::new(),
            exact_bytes: 0,
            libraries_changed: false,
            last_write: 0,
            unknown: BTreeSet::new(),
        }
    }

    /// Goes back to the position before a round that has failed, as a restart would.
    pub(crate) fn rewind(&mut self, position: StreamPosition) {
        let (last_write, unknown) = (self.last_write, std::mem::take(&mut self.unknown));
        *self =
            Follower { last_write, unknown, ..Follower::new(self.shard, self.receiver, position) };
    }

    /// Takes note of keys that this process has just copied from a snapshot. Fails if the stream
    /// has broken meanwhile.
    pub(crate) fn copied(&mut self, layout: &Layout, db: u32, records: &[Record]) -> Result<()> {
        let (shard, offset, tracking) = (self.shard, self.position.offset, Tracking::Large);
        for record in
            records.iter().filter(|one| is_replayable(one) && layout.owns(shard, &one.key))
        {
            let exact = Exact { offset, expires_ms: record.expires_ms, tracking };
            self.remember(db, record.key.clone(), exact);
        }
        self.receiver.journal.check()
    }

    fn remember(&mut self, db: u32, key: Bytes, exact: Exact) {
        let bytes = key.len() + ITEM_BYTES;
        if self.exact_bytes + bytes <= EXACT_BYTES_MAX
            && self.exact.insert((db, key), exact).is_none()
        {
            self.exact_bytes += bytes;
        }
    }

    fn mark_stale(&mut self, db: u32, key: &[u8]) {
        // A copy, so that the name does not keep the command alive.
        let key = Bytes::copy_from_slice(key);
        let tracking = self.exact.remove(&(db, key.clone())).map(|exact| exact.tracking);
        let bytes = key.len() + ITEM_BYTES;
        self.exact_bytes -= if tracking.is_some() { bytes } else { 0 };
        self.work.entry(db).or_default().stale.entry(key).or_insert_with(|| {
            self.round_bytes += bytes;
            tracking
        });
    }

    fn copy_state(&self, key: &Bytes) -> CopyState {
        match self.exact.get(&(self.position.db, key.clone())) {
            Some(exact) if self.position.offset <= exact.offset => CopyState::Newer,
            Some(exact) if outlives_lag(exact.expires_ms) => CopyState::Current,
            _ => CopyState::Unknown,
        }
    }

    /// Plans to replay a command on a key, or else to copy the key.
    fn change(&mut self, key: &Bytes, args: &[Bytes], then_push: Option<(&'static str, &Bytes)>) {
        match self.copy_state(key) {
            CopyState::Newer => {}
            CopyState::Unknown => self.mark_stale(self.position.db, key),
            CopyState::Current => {
                let mut own = |arg: &Bytes| {
                    self.round_bytes += arg.len() + ITEM_BYTES;
                    Bytes::copy_from_slice(arg)
                };
                let then_push = then_push.map(|(push, list)| (push, own(list)));
                let replay =
                    Replay { key: own(key), args: args.iter().map(own).collect(), then_push };
                self.work.entry(self.position.db).or_default().replay.push_back(replay);
            }
        }
    }

    fn move_element(&mut self, options: &Options, [pop, push]: [&'static str; 2], args: &[Bytes]) {
        let (db, from, to) = (self.position.db, &args[1], &args[2]);
        let (origin, destination) = (self.copy_state(from), self.copy_state(to));
        let is_replayed = origin == CopyState::Current && destination == CopyState::Current;
        if options.includes_key(db, from) {
            self.change(from, &[pop.into(), from.clone()], is_replayed.then_some((push, to)));
        }
        if is_replayed || destination == CopyState::Newer || !options.includes_key(db, to) {
            return;
        }
        self.mark_stale(db, to);
        let stale = &mut self.work.entry(db).or_default().stale;
        if stale.get(to).is_some_and(Option::is_some)
            && let Some(tracking) = stale.get_mut(from)
        {
            *tracking = Some(Tracking::FeedsLarge);
        }
    }

    /// Copies this shard's keys among those of one side again.
    fn refresh_all(&mut self, import: &mut Import<'_>, side: Side, db: u32) -> Result<()> {
        compare::scan(import, (side, db), |import, mut keys| {
            keys.retain(|key| import.layout.owns(self.shard, key));
            keys.iter().for_each(|key| self.mark_stale(db, key));
            self.apply(import)
        })
    }

    /// Removes the shard's keys from a namespace, because the shard has done so.
    fn flush(&mut self, import: &mut Import<'_>, db: u32) -> Result<()> {
        self.work.remove(&db);
        self.exact.retain(|(other, _), _| *other != db);
        self.exact_bytes = self.exact.keys().map(|(_, key)| key.len() + ITEM_BYTES).sum();
        if !import.state.adopted.contains(&db) {
            return Ok(());
        }
        if import.options.existing == Existing::Merge {
            return Err(Error::Failed(format!(
                "the source has flushed or swapped database {db}, and with --merge its keys \
                 cannot be told from the target's own: delete them, and run with --restart"
            )));
        }
        match import.shards().len() {
            1 => import.flush(db),
            _ => self.refresh_all(import, Side::Target, db),
        }
    }

    /// Asks the source for the keys of a command that Flotilla does not know.
    fn keys_of_unknown(&mut self, import: &mut Import<'_>, args: &[Bytes]) -> Result<Vec<Bytes>> {
        let mut words: Vec<&[u8]> = vec![b"COMMAND", b"GETKEYS"];
        words.extend(args.iter().map(|arg| &arg[..]));
        let name = shown(&args[0]);
        let keys = import.at_source((self.shard, 0), |source| match source.ask(&words)? {
            Reply::Error(line) if !line.ends_with(b"has no key arguments") => {
                Err(source.refusal(&format!("COMMAND GETKEYS for {name}"), &line))
            }
            reply => Ok(resp::items(&reply).iter().map(resp::text).collect::<Vec<_>>()),
        })?;
        if keys.is_empty() && self.unknown.len() < UNKNOWN_NAMED_MAX && self.unknown.insert(name) {
            import.note(&format!("warning: the command {} is not copied", shown(&args[0])));
        }
        Ok(keys)
    }

    /// Turns one command into work. `position` is already after it.
    fn take(&mut self, import: &mut Import<'_>, args: Vec<Bytes>) -> Result<()> {
        let (db, offset, options) = (self.position.db, self.position.offset, import.options);
        let by_client = !may_be_expiry(&args);
        match change_of(&args) {
            Change::Nothing => return Ok(()),
            Change::Select(db) => {
                self.position.db = db;
                return Ok(());
            }
            Change::Keys(mut keys) => {
                keys.retain(|(other, key)| options.includes_key(other.unwrap_or(db), key));
                if keys.is_empty() {
                    return Ok(());
                }
                keys.iter().for_each(|(other, key)| self.mark_stale(other.unwrap_or(db), key));
            }
            Change::FlushAll => {
                let all: Vec<u32> =
                    import.state.adopted.iter().chain(self.work.keys()).copied().collect();
                all.into_iter().try_for_each(|db| self.flush(import, db))?;
            }
            Change::Swap(one, other) => {
                for db in [one, other].into_iter().filter(|db| options.includes(*db)) {
                    self.flush(import, db)?;
                    self.refresh_all(import, Side::Source(self.shard), db)?;
                }
            }
            Change::Functions => self.change_libraries(import, &args)?,
            _ if !options.includes(db) => return Ok(()),
            Change::FlushDatabase => self.flush(import, db)?,
            Change::Unknown => {
                self.keys_of_unknown(import, &args)?
                    .iter()
                    .filter(|key| options.includes_key(db, key))
                    .for_each(|key| self.mark_stale(db, key));
            }
            Change::Replayable(key) if !options.includes_key(db, &key) => return Ok(()),
            Change::Replayable(key) => self.change(&key, &args, None),
            _ if !args[1..3].iter().any(|key| options.includes_key(db, key)) => return Ok(()),
            Change::ListMove { pop, push } => self.move_element(options, [pop, push], &args),
            Change::SetMove => {
                for (name, key) in [("SREM", &args[1]), ("SADD", &args[2])] {
                    if options.includes_key(db, key) {
                        self.change(key, &[name.into(), key.clone(), args[3].clone()], None);
                    }
                }
            }
        }
        import.state.report.writes_followed += 1;
        if by_client {
            self.last_write = offset;
        }
        Ok(())
    }

    /// Repeats a removal of libraries. The round then copies all that the source has.
    fn change_libraries(&mut self, import: &mut Import<'_>, args: &[Bytes]) -> Result<()> {
        self.libraries_changed = true;
        let is = |at: usize, word: &str| {
            args.get(at).is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
        };
        let flushes = is(1, "flush") || is(1, "restore") && is(3, "flush");
        let removal: &[&[u8]] = match args {
            [_, _, name] if is(1, "delete") => &[b"FUNCTION", b"DELETE", name],
            _ if flushes && import.options.existing != Existing::Merge => &[b"FUNCTION", b"FLUSH"],
            _ => return Ok(()),
        };
        for db in import.function_databases(import.state.adopted.clone()) {
            // The library may be gone already, which is an error reply.
            import.at_target(db, |target| target.ask(removal))?;
        }
        Ok(())
    }

    /// Takes the commands for one pipeline. It ends before a command on a list that still waits for
    /// a popped element.
    fn next_replays(&mut self, db: u32, queue: &mut VecDeque<Replay>) -> (Pipeline, Vec<Replay>) {
        let (mut pipeline, mut sent, mut waiting) =
            (Pipeline::default(), Vec::new(), HashSet::new());
        while pipeline.bytes().len() < PIPELINE_BYTES
            && pipeline.commands() < PIPELINE_COMMANDS
            && queue.front().is_some_and(|next| !waiting.contains(&next.key))
            && let Some(replay) = queue.pop_front()
        {
            if self.exact.contains_key(&(db, replay.key.clone())) {
                pipeline.push_with(&[], &replay.args);
                waiting.extend(replay.then_push.iter().map(|(_, list)| list.clone()));
                sent.push(replay);
            } else {
                self.abandon(db, &replay);
            }
        }
        (pipeline, sent)
    }

    fn abandon(&mut self, db: u32, replay: &Replay) {
        self.mark_stale(db, &replay.key);
        replay.then_push.iter().for_each(|(_, list)| self.mark_stale(db, list));
    }

    /// Sends commands once. Marks the keys of those that did not certainly succeed as stale.
    fn replay(&mut self, import: &mut Import<'_>, db: u32, mut queue: VecDeque<Replay>) {
        let namespace = import.namespace(db);
        while !queue.is_empty() {
            let (pipeline, sent) = self.next_replays(db, &mut queue);
            let replies =
                import.workers[0].target.attempt(&namespace, |target| exchange(target, &pipeline));
            let (mut replies, mut pushes) = (replies.unwrap_or_default().into_iter(), Vec::new());
            for replay in sent {
                // After a failed command, a pop on the same list may return another element.
                let is_exact = self.exact.contains_key(&(db, replay.key.clone()));
                match (
                    replies.next().filter(|reply| is_exact && !reply.is_error()),
                    &replay.then_push,
                ) {
                    (Some(_), None) => {}
                    (Some(Reply::Bulk(element)), Some((push, list))) => {
                        let args = vec![Bytes::from(*push), list.clone(), element];
                        pushes.push(Replay { key: list.clone(), args, then_push: None });
                    }
                    _ => self.abandon(db, &replay),
                }
            }
            pushes.into_iter().rev().for_each(|push| queue.push_front(push));
        }
    }

    /// Does the collected work.
    fn apply(&mut self, import: &mut Import<'_>) -> Result<()> {
        for db in self.work.keys().copied().collect::<Vec<_>>() {
            if !import.state.adopted.contains(&db) {
                import.check_namespace(db)?;
                let codes = import.source_libraries()?;
                import.restore_libraries(db, &codes)?;
                import.adopt(db)?;
                checkpoint::advance(import)?;
            }
            let commands = std::mem::take(&mut self.work.entry(db).or_default().replay);
            self.replay(import, db, commands);
            let stale: Vec<_> =
                self.work.remove(&db).unwrap_or_default().stale.into_iter().collect();
            let (namespace, jobs) = (import.namespace(db), stale.chunks(DUMP_KEYS).collect());
            let exact = parallel(&mut import.workers, jobs, |worker, keys: &[_]| {
                refresh(worker, (self.shard, db, &namespace), keys)
            })?;
            exact.into_iter().flatten().for_each(|(key, exact)| self.remember(db, key, exact));
        }
        if std::mem::take(&mut self.libraries_changed) {
            let codes = import.source_libraries()?;
            for db in import.function_databases(import.state.adopted.clone()) {
                import.restore_libraries(db, &codes)?;
            }
        }
        self.round_bytes = 0;
        Ok(())
    }

    /// Applies what the journal holds now, or as much of it as one round may.
    pub(crate) fn round(&mut self, import: &mut Import<'_>) -> Result<()> {
        let journal = &self.receiver.journal;
        journal.check()?;
        let end = journal.end();
        self.position.id.clone_from(&self.receiver.id.lock());
        for worker in &mut import.workers {
            worker.sources[self.shard].history = Some((self.position.id.clone(), end));
        }
        while self.round_bytes < ROUND_BYTES_MAX {
            let buffered = self.buffer.len();
            let command = self.reader.next(&mut self.buffer).map_err(|error| {
                let offset = self.position.offset;
                Error::Failed(format!(
                    "cannot read the source's command at offset {offset}: {error}"
                ))
            })?;
            self.position.offset += (buffered - self.buffer.len()) as u64;
            let read = self.position.offset + self.buffer.len() as u64;
            match command {
                Some(args) => self.take(import, args)?,
                None if read >= end => break,
                None => self.buffer.extend_from_slice(&journal.read(read, READ_BYTES)?),
            }
        }
        self.apply(import)
    }
}

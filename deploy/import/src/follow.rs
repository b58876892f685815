//! Keeps the target up to date with the source's replication stream, until the cut-over.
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

use crate::client::{Connection, Dumped, Worker, parallel};
use crate::compare::{self, DUMP_KEYS, Side, fetch};
use crate::error::{Error, Result, shown};
use crate::options::{Event, Existing};
use crate::replica::Receiver;
use crate::state::StreamPosition;
use crate::target::Import;
use crate::touched::{Change, change_of, may_be_expiry};
use crate::value::Record;
use crate::write::{PIPELINE_BYTES, PIPELINE_COMMANDS, write};
use bytes::{Bytes, BytesMut};
use flotilla_base::clock::wall_ms;
use flotilla_client::resp::{self, Pipeline};
use flotilla_protocol::resp::{Limits, Reply, RequestReader};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// A round ends when its keys and replayed commands take so much memory.
const ROUND_BYTES_MAX: usize = 32 << 20;
/// The memory of a key or argument besides its bytes.
const ITEM_BYTES: usize = 64;
const READ_BYTES: usize = 256 << 10;
/// The shortest round, so that a key that changes all the time is not read all the time.
const ROUND_INTERVAL: Duration = Duration::from_millis(50);
/// The memory for the names of large keys whose commands are replayed.
const EXACT_BYTES_MAX: usize = 16 << 20;
/// Commands are replayed only on keys that outlive the lag by far. If the copy expired first, they
/// would create a partial key.
const REPLAY_LIFETIME_MIN_MS: u64 = 10 * 60 * 1000;
/// How long the source must be without writes before the cut-over.
const QUIET_TIME: Duration = Duration::from_secs(1);
const UNKNOWN_NAMED_MAX: usize = 64;

/// The limits of one command of the stream.
pub(crate) fn stream_limits() -> Limits {
    let (args, bulk_bytes, request_bytes) = (4 << 20, 128 << 20, 128 << 20);
    Limits { args, bulk_bytes, request_bytes, ..Limits::default() }
}

/// A large key whose copy equals the source's value at `offset`, or after all replayed commands.
#[derive(Clone, Copy)]
struct Exact {
    offset: u64,
    expires_ms: Option<u64>,
}

/// The work of one round in one database.
#[derive(Default)]
struct Work {
    /// Keys to copy again, and whether each was large.
    stale: HashMap<Bytes, bool>,
    replay: Vec<(Bytes, Vec<Bytes>)>,
}

pub(crate) struct Follower<'r> {
    receiver: &'r Receiver,
    reader: RequestReader,
    /// The bytes after `position`.
    buffer: BytesMut,
    /// After the last command that was parsed.
    position: StreamPosition,
    work: BTreeMap<u32, Work>,
    round_bytes: usize,
    exact: HashMap<(u32, Bytes), Exact>,
    exact_bytes: usize,
    libraries_changed: bool,
    /// The offset of the last command that a client of the source has certainly sent.
    last_write: u64,
    /// Commands without keys that were reported as not copied.
    unknown: BTreeSet<String>,
}

fn offset_in(source: &Connection, info: &Reply) -> Result<u64> {
    let offset = resp::info_field(info, "master_repl_offset").and_then(|text| text.parse().ok());
    offset.ok_or_else(|| source.unexpected("INFO replication"))
}

/// Reads a key together with the stream offset that its value belongs to.
fn fetch_exact(source: &mut Connection, dir: &Path, key: &Bytes) -> Result<(Option<Record>, u64)> {
    let mut pipeline = Pipeline::of(&[b"MULTI"]);
    pipeline.push(&[b"INFO", b"replication"]);
    pipeline.push(&[b"PEXPIRETIME", key]);
    pipeline.push(&[b"DUMP", key]);
    for reply in source.exchange(&pipeline)? {
        source.check(reply, || "a transaction with INFO and DUMP".to_owned())?;
    }
    source.send(&Pipeline::of(&[b"EXEC"]))?;
    match &source.line()?[..] {
        b"*3" => {}
        [b'-', line @ ..] => return Err(source.refusal("EXEC", line)),
        _ => return Err(source.unexpected("EXEC")),
    }
    let (info, expires_ms) = (source.reply()?, source.expiry()?);
    let record = match source.dumped(dir)? {
        Dumped::Value(value) => Some(Record::new(key.clone(), expires_ms, value)?),
        Dumped::Missing => None,
        Dumped::Refused(line) => return Err(source.refusal("DUMP", &line)),
    };
    Ok((record, offset_in(source, &info)?))
}

/// Copies keys from the source again. Returns the large ones, each with the offset of its copy.
fn refresh(
    worker: &mut Worker,
    (db, namespace): (u32, &str),
    keys: &[(Bytes, bool)],
) -> Result<Vec<(Bytes, Exact)>> {
    let names = |large| keys.iter().filter(move |key| key.1 == large).map(|key| key.0.clone());
    let (mut records, deleted) = fetch(worker, db, &names(false).collect::<Vec<_>>())?;
    // A key that turns out to be large is read once more, for its offset.
    let grown = records.extract_if(.., |record| is_replayable(record)).map(|record| record.key);
    let large: Vec<Bytes> = grown.chain(names(true)).collect();
    write(&mut worker.target, namespace, &records, &deleted)?;
    let mut exact = Vec::new();
    for key in large {
        let (record, offset) = worker
            .source
            .retry(&db.to_string(), |source| fetch_exact(source, &worker.dir, &key))?;
        let deleted = record.is_none().then(|| key.clone());
        write(&mut worker.target, namespace, record.as_slice(), deleted.as_slice())?;
        if let Some(record) = record.filter(is_replayable) {
            exact.push((key, Exact { offset, expires_ms: record.expires_ms }));
        }
    }
    Ok(exact)
}

fn outlives_lag(expires_ms: Option<u64>) -> bool {
    expires_ms.is_none_or(|ms| ms > wall_ms() + REPLAY_LIFETIME_MIN_MS)
}

fn is_replayable(record: &Record) -> bool {
    record.shape.is_large() && !record.shape.has_field_expiry && outlives_lag(record.expires_ms)
}

impl<'r> Follower<'r> {
    pub(crate) fn new(receiver: &'r Receiver, position: StreamPosition) -> Follower<'r> {
        Follower {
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

    /// Takes note of keys that this process has just copied from the snapshot.
    pub(crate) fn copied(&mut self, db: u32, records: &[Record]) {
        for record in records.iter().filter(|record| is_replayable(record)) {
            let exact = Exact { offset: self.position.offset, expires_ms: record.expires_ms };
            self.remember(db, record.key.clone(), exact);
        }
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
        let was_large = self.exact.remove(&(db, key.clone())).is_some();
        let bytes = key.len() + ITEM_BYTES;
        self.exact_bytes -= if was_large { bytes } else { 0 };
        self.work.entry(db).or_default().stale.entry(key).or_insert_with(|| {
            self.round_bytes += bytes;
            was_large
        });
    }

    /// Empties a namespace, because the source has done so.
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
        import.flush(db)
    }

    /// Asks the source for the keys of a command that Flotilla does not know.
    fn keys_of_unknown(&mut self, import: &mut Import<'_>, args: &[Bytes]) -> Result<Vec<Bytes>> {
        let mut words: Vec<&[u8]> = vec![b"COMMAND", b"GETKEYS"];
        words.extend(args.iter().map(|arg| &arg[..]));
        let name = shown(&args[0]);
        let keys = import.at_source(0, |source| match source.ask(&words)? {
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
                keys.retain(|(other, _)| options.includes(other.unwrap_or(db)));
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
                    compare::scan(import, (Side::Source, db), |import, keys| {
                        keys.iter().for_each(|key| self.mark_stale(db, key));
                        self.apply(import)
                    })?;
                }
            }
            Change::Functions => self.change_libraries(import, &args)?,
            _ if !options.includes(db) => return Ok(()),
            Change::FlushDatabase => self.flush(import, db)?,
            Change::Unknown => {
                self.keys_of_unknown(import, &args)?
                    .iter()
                    .for_each(|key| self.mark_stale(db, key));
            }
            Change::Replayable(key) => match self.exact.get(&(db, key.clone())) {
                Some(exact) if offset <= exact.offset => {}
                Some(exact) if outlives_lag(exact.expires_ms) => {
                    self.round_bytes +=
                        args.iter().map(|arg| arg.len() + ITEM_BYTES).sum::<usize>();
                    let own = |arg: &Bytes| Bytes::copy_from_slice(arg);
                    let command = (own(&key), args.iter().map(own).collect());
                    self.work.entry(db).or_default().replay.push(command);
                }
                _ => self.mark_stale(db, &key),
            },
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

    /// Sends commands once. Marks the keys of those that did not certainly succeed as stale.
    fn replay(&mut self, import: &mut Import<'_>, db: u32, commands: Vec<(Bytes, Vec<Bytes>)>) {
        let (namespace, mut commands) = (import.namespace(db), commands.into_iter());
        loop {
            let (mut pipeline, mut keys) = (Pipeline::default(), Vec::new());
            while pipeline.bytes().len() < PIPELINE_BYTES && pipeline.commands() < PIPELINE_COMMANDS
            {
                let Some((key, args)) = commands.next() else { break };
                if self.exact.contains_key(&(db, key.clone())) {
                    pipeline.push_with(&[], &args);
                    keys.push(key);
                }
            }
            if keys.is_empty() {
                return;
            }
            let target = &mut import.workers[0].target;
            let replies = target.attempt(&namespace, |target| target.exchange(&pipeline));
            let replies = replies.unwrap_or_default();
            let failed = |(at, _): &(usize, &Bytes)| replies.get(*at).is_none_or(Reply::is_error);
            let failed: HashSet<_> =
                keys.iter().enumerate().filter(failed).map(|one| one.1).collect();
            failed.into_iter().for_each(|key| self.mark_stale(db, key));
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
            }
            let commands = std::mem::take(&mut self.work.entry(db).or_default().replay);
            self.replay(import, db, commands);
            let stale: Vec<_> =
                self.work.remove(&db).unwrap_or_default().stale.into_iter().collect();
            let (namespace, jobs) = (import.namespace(db), stale.chunks(DUMP_KEYS).collect());
            let exact = parallel(&mut import.workers, jobs, |worker, keys: &[(Bytes, bool)]| {
                refresh(worker, (db, &namespace), keys)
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
    fn round(&mut self, import: &mut Import<'_>) -> Result<()> {
        let journal = &self.receiver.journal;
        journal.check()?;
        let end = journal.end();
        self.position.id.clone_from(&self.receiver.id.lock());
        import.expect_history(Some(&self.position.id));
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
        self.apply(import)?;
        self.receiver.applied.store(self.position.offset, Ordering::Relaxed);
        if import.is_save_due() && import.state.stream.as_ref() != Some(&self.position) {
            import.state.stream = Some(self.position.clone());
            import.save()?;
            journal.trim(self.position.offset)?;
        }
        Ok(())
    }

    /// One round, and a pause if it was short.
    fn paced_round(&mut self, import: &mut Import<'_>) -> Result<()> {
        let started = Instant::now();
        self.round(import)?;
        let behind = self.receiver.journal.end() - self.position.offset;
        let (phase, unit, done) = ("following", "writes", import.state.report.writes_followed);
        let detail = &format!("{behind} bytes behind");
        (import.observer)(Event::Progress { phase, unit, done, total: None, detail });
        std::thread::sleep(ROUND_INTERVAL.saturating_sub(started.elapsed()));
        Ok(())
    }

    /// Applies everything that the source has executed until now, and returns that offset.
    fn catch_up(&mut self, import: &mut Import<'_>) -> Result<u64> {
        let offset = import.at_source(0, |source| {
            let info = source.call(&[b"INFO", b"replication"])?;
            offset_in(source, &info)
        })?;
        while self.position.offset < offset {
            self.paced_round(import)?;
        }
        Ok(offset)
    }

    /// Ends the following if clients have stopped writing to the source, and stay so until the
    /// comparison is done.
    fn cut_over(&mut self, import: &mut Import<'_>) -> Result<()> {
        let stopped_at = self.catch_up(import)?;
        let check = |follower: &Follower<'_>| match follower.last_write > stopped_at {
            true => Err(Error::StillWritten("the source is still being written to".to_owned())),
            false => Ok(()),
        };
        std::thread::sleep(QUIET_TIME);
        self.catch_up(import)?;
        check(self)?;
        let comparison = import.options.compare.then(|| {
            compare::with_server(import, |import| self.round(import).and_then(|()| check(self)))
        });
        let comparison = comparison.transpose()?;
        self.catch_up(import)?;
        check(self)?;
        import.state.report.comparison = comparison;
        Ok(())
    }

    /// Follows until a cut-over succeeds.
    pub(crate) fn run(&mut self, import: &mut Import<'_>) -> Result<()> {
        import.note(&format!(
            "following the source; stop its writers, then run: flotilla import --cutover --dir {:?}",
            import.dir.0
        ));
        loop {
            self.paced_round(import)?;
            if !import.dir.is_cutover_requested() {
                continue;
            }
            match self.cut_over(import) {
                Err(Error::StillWritten(why)) => import.note(&format!("no cut-over: {why}")),
                outcome => return outcome,
            }
            import.dir.withdraw_cutover()?;
        }
    }
}

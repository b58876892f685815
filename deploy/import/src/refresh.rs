//! Copies changed keys from the source again, and learns which stream offset a copy belongs to.

use crate::client::{Dumped, Worker};
use crate::compare::fetch;
use crate::rdb::value::Record;
use crate::target::write::write;
use bytes::Bytes;
use flotilla_base::clock::wall_ms;
use flotilla_client::blocking::{Connection, Result};
use flotilla_client::resp::{self, Pipeline};
use flotilla_protocol::resp::Reply;
use std::path::Path;

/// Commands are replayed only on keys that outlive the lag by far. If the copy expired first, they
/// would create a partial key.
const REPLAY_LIFETIME_MIN_MS: u64 = 10 * 60 * 1000;

/// Why the commands on a key are replayed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tracking {
    Large,
    /// Its elements move to a large list. The stream does not name them, so they are taken from
    /// the target's copy of this key, however small it is.
    FeedsLarge,
}

/// A key whose copy equals the source's value at `offset`, or after all replayed commands.
#[derive(Clone, Copy)]
pub(crate) struct Exact {
    pub(crate) offset: u64,
    pub(crate) expires_ms: Option<u64>,
    pub(crate) tracking: Tracking,
}

pub(crate) fn outlives_lag(expires_ms: Option<u64>) -> bool {
    expires_ms.is_none_or(|ms| ms > wall_ms() + REPLAY_LIFETIME_MIN_MS)
}

fn is_stable(record: &Record) -> bool {
    !record.shape.has_field_expiry && outlives_lag(record.expires_ms)
}

pub(crate) fn is_replayable(record: &Record) -> bool {
    record.shape.is_large() && is_stable(record)
}

pub(crate) fn offset_in(source: &Connection, info: &Reply) -> Result<u64> {
    let offset = resp::info_field(info, "master_repl_offset").and_then(|text| text.parse().ok());
    offset.ok_or_else(|| source.unexpected("INFO replication"))
}

/// Sends reads, whose replies come next. They are one transaction if the source allows it: above
/// `maxmemory`, Redis queues no command.
fn send_together(source: &mut Connection, reads: &Pipeline) -> Result<()> {
    if source.ask(&[b"MULTI"])?.is_error() {
        return source.send(reads);
    }
    source.exchange(reads)?;
    source.send(&Pipeline::of(&[b"EXEC"]))?;
    match &source.line()?[..] {
        [b'*', ..] => Ok(()),
        [b'-', ..] => source.send(reads),
        _ => Err(source.unexpected("EXEC")),
    }
}

/// Reads a key, and the stream offset of its value unless a write came between the reads.
fn fetch_exact(
    source: &mut Connection,
    dir: &Path,
    key: &Bytes,
) -> Result<(Option<Record>, Option<u64>)> {
    let mut reads = Pipeline::of(&[b"INFO", b"replication"]);
    reads.push(&[b"PEXPIRETIME", key]);
    reads.push(&[b"DUMP", key]);
    reads.push(&[b"INFO", b"replication"]);
    send_together(source, &reads)?;
    let (before, expires_ms) = (source.reply()?, source.expiry()?);
    let record = match Dumped::read(source, dir)? {
        Dumped::Value(value) => Some(Record::new(key.clone(), expires_ms, value)?),
        Dumped::Missing => None,
        Dumped::Refused(line) => return Err(source.refusal("DUMP", &line)),
    };
    let (after, offset) = (source.reply()?, offset_in(source, &before)?);
    Ok((record, (offset == offset_in(source, &after)?).then_some(offset)))
}

/// Copies keys from a shard again. Returns those whose later commands can be replayed.
pub(crate) fn refresh(
    worker: &mut Worker,
    (shard, db, namespace): (usize, u32, &str),
    keys: &[(Bytes, Option<Tracking>)],
) -> Result<Vec<(Bytes, Exact)>> {
    let store = |worker: &mut Worker, records: &[Record], deleted: &[Bytes]| {
        // A replica keeps its connections when a master that restarted empty replaces its data.
        worker.sources[shard].check_history()?;
        write(&mut worker.target, namespace, records, deleted)
    };
    let plain = keys.iter().filter(|key| key.1.is_none()).map(|key| key.0.clone());
    let (mut records, deleted) = fetch(worker, (shard, db), &plain.collect::<Vec<_>>())?;
    // A key that turns out to be large is read once more, for its offset.
    let grown = records.extract_if(.., |record| is_replayable(record));
    let mut tracked: Vec<_> = grown.map(|record| (record.key, Tracking::Large)).collect();
    tracked.extend(keys.iter().filter_map(|(key, tracking)| Some((key.clone(), (*tracking)?))));
    // A move can be replayed only if the copy of its origin is not the newer one.
    tracked.sort_by_key(|(_, tracking)| *tracking == Tracking::Large);
    store(worker, &records, &deleted)?;
    let mut exact = Vec::new();
    for (key, tracking) in tracked {
        let (record, offset) = worker.sources[shard]
            .retry(&db.to_string(), |source| fetch_exact(source, &worker.dir, &key))?;
        store(worker, record.as_slice(), record.is_none().then(|| key.clone()).as_slice())?;
        let stays_tracked = match tracking {
            Tracking::Large => record.as_ref().is_some_and(is_replayable),
            Tracking::FeedsLarge => record.as_ref().is_none_or(is_stable),
        };
        if let Some(offset) = offset.filter(|_| stays_tracked) {
            let expires_ms = record.and_then(|record| record.expires_ms);
            exact.push((key, Exact { offset, expires_ms, tracking }));
        }
    }
    Ok(exact)
}

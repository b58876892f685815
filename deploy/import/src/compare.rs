//! Compares the target with a snapshot, a file or the running source.

use crate::client::{Dumped, Worker, filter_by_ttl, parallel};
use crate::load::next_round;
use crate::options::{Event, Existing};
use crate::progress::state::{Comparison, DIFFERENCES_NAMED_MAX, Difference};
use crate::rdb::digest::{Digest, hash_of};
use crate::rdb::value::Record;
use crate::rdb::{Keys, Position, Rdb, Summary};
use crate::source::oversized;
use crate::target::destination::{Import, libraries};
use bytes::Bytes;
use flotilla_base::clock::wall_ms;
use flotilla_client::blocking::{Connection, Error, Result, shown};
use flotilla_client::resp::Pipeline;
use std::collections::BTreeSet;
use std::path::Path;

/// Keys and fields that expire within this time are not compared, since clocks differ a little.
const CLOCK_SLACK_MS: u64 = 2_000;
/// A pessimistic rate of reading a large key, which bounds when its last field is read.
const PAGED_WEIGHT_PER_MS: u64 = 1 << 10;
/// Keys that are dumped with one pipeline. Their payloads are held at the same time.
pub(crate) const DUMP_KEYS: usize = 128;
/// Hashes of key names in memory at once. A larger database takes several passes.
const KEY_HASHES_MAX: u64 = 8 << 20;
/// How Flotilla's error for a key that is too large starts.
const TOO_LARGE_FOR_DUMP: &[u8] = b"ERR 'dump' ";

type Found = Vec<(Bytes, &'static str)>;

/// Reads the value and the expiry of each key.
fn dump<'k>(
    server: &mut Connection,
    (dir, uses_ttl): (&Path, bool),
    keys: impl Iterator<Item = &'k Bytes>,
) -> Result<Vec<(Dumped, Option<u64>)>> {
    // The expiry comes first: a key that expires between the two reads is then seen as missing,
    // and not as a key without an expiry.
    let mut pipeline = Pipeline::default();
    let (command, since_ms) = if uses_ttl { ("PTTL", wall_ms()) } else { ("PEXPIRETIME", 0) };
    for key in keys {
        pipeline.push(&[command.as_bytes(), key]);
        pipeline.push(&[b"DUMP", key]);
    }
    server.send(&pipeline)?;
    let read = |_| {
        let expires_ms = server.expiry()?.map(|ms| since_ms + ms);
        Ok((Dumped::read(server, dir)?, expires_ms))
    };
    (0..pipeline.commands() / 2).map(read).collect()
}

/// Reads keys from the source: those that it has, and the names of the others.
pub(crate) fn fetch(
    worker: &mut Worker,
    (shard, db): (usize, u32),
    keys: &[Bytes],
) -> Result<(Vec<Record>, Vec<Bytes>)> {
    worker.sources[shard].retry(&db.to_string(), |source| {
        let (mut records, mut missing) = (Vec::new(), Vec::new());
        for (key, dumped) in
            keys.iter().zip(dump(source, (&worker.dir, worker.uses_ttl), keys.iter())?)
        {
            match dumped {
                (Dumped::Value(value), ms) => records.push(Record::new(key.clone(), ms, value)?),
                (Dumped::Missing, _) => missing.push(key.clone()),
                (Dumped::Refused(line), ms) if line.starts_with(TOO_LARGE_FOR_DUMP) => {
                    match oversized::read(source, &worker.dir, key)? {
                        Some(value) => records.push(Record::new(key.clone(), ms, value)?),
                        None => missing.push(key.clone()),
                    }
                }
                (Dumped::Refused(line), _) => {
                    return Err(source.refusal(&format!("DUMP \"{}\"", shown(key)), &line));
                }
            }
        }
        Ok((records, missing))
    })
}

/// How the target's copy of a key differs, given its digest and expiry.
fn judge(
    record: &Record,
    theirs: (Digest, Option<u64>),
    horizon_ms: u64,
    uses_ttl: bool,
) -> Result<Found> {
    let ours = Digest::of(&record.key, &record.value, horizon_ms)?;
    let expiring = |ms: Option<u64>| ms.is_some_and(|ms| ms <= wall_ms() + CLOCK_SLACK_MS);
    let kind = match theirs {
        (digest, ms) if expiring(record.expires_ms) && (digest.is_empty() || expiring(ms)) => None,
        (digest, _) if digest.is_empty() => (!ours.is_empty()).then_some("missing"),
        (digest, _) if digest != ours => Some("value"),
        (_, Some(ms))
            if uses_ttl
                && record.expires_ms.is_some_and(|own| own.abs_diff(ms) <= CLOCK_SLACK_MS) =>
        {
            None
        }
        (_, ms) if record.has_partial_mark() && ms == record.expires_ms.map(|own| own + 1) => None,
        (_, ms) => (ms != record.expires_ms).then_some("expiry"),
    };
    Ok(kind.map(|kind| (record.key.clone(), kind)).into_iter().collect())
}

fn compare_in_pages(target: &mut Connection, record: &Record, uses_ttl: bool) -> Result<Found> {
    let horizon_ms = wall_ms() + CLOCK_SLACK_MS + record.shape.weight / PAGED_WEIGHT_PER_MS;
    target.send(&Pipeline::of(&[b"PEXPIRETIME", &record.key]))?;
    let expires_ms = target.expiry()?;
    judge(
        record,
        (Digest::read(target, &record.key, horizon_ms)?, expires_ms),
        horizon_ms,
        uses_ttl,
    )
}

fn compare_records(worker: &mut Worker, namespace: &str, records: &[Record]) -> Result<Found> {
    let (mut paged, small): (Vec<_>, Vec<_>) = records.iter().partition(|one| one.shape.is_large());
    let (target, mut found) = (&mut worker.target, Found::new());
    for some in small.chunks(DUMP_KEYS) {
        let keys = || some.iter().map(|record| &record.key);
        let dumped =
            target.retry(namespace, |target| dump(target, (&worker.dir, false), keys()))?;
        let horizon_ms = wall_ms() + CLOCK_SLACK_MS;
        for (record, (dumped, expires_ms)) in some.iter().zip(dumped) {
            let digest = match dumped {
                Dumped::Missing => Digest::new(horizon_ms),
                Dumped::Value(value) => Digest::of(&record.key, &value, horizon_ms)?,
                Dumped::Refused(_) => {
                    paged.push(*record);
                    continue;
                }
            };
            found.extend(judge(record, (digest, expires_ms), horizon_ms, worker.uses_ttl)?);
        }
    }
    for record in paged {
        found.extend(
            target.retry(namespace, |target| compare_in_pages(target, record, worker.uses_ttl))?,
        );
    }
    Ok(found)
}

/// Which side's keys are scanned.
#[derive(Clone, Copy)]
pub(crate) enum Side {
    /// A shard of the source.
    Source(usize),
    Target,
}

/// Passes on the pages of a SCAN, without the excluded keys.
pub(crate) fn scan<'a>(
    import: &mut Import<'a>,
    (side, db): (Side, u32),
    mut each: impl FnMut(&mut Import<'a>, Vec<Bytes>) -> Result<()>,
) -> Result<()> {
    scan_all(import, (side, db), |import, mut keys| {
        keys.retain(|key| import.options.includes_key(db, key));
        each(import, keys)
    })
}

/// Passes on the pages of a SCAN.
pub(crate) fn scan_all<'a>(
    import: &mut Import<'a>,
    (side, db): (Side, u32),
    mut each: impl FnMut(&mut Import<'a>, Vec<Bytes>) -> Result<()>,
) -> Result<()> {
    let mut cursor = Some(Bytes::from_static(b"0"));
    while let Some(at) = cursor {
        let keys;
        (cursor, keys) = match side {
            Side::Source(shard) => import.at_source((shard, db), |source| source.scan(&at))?,
            Side::Target => import.at_target(db, |target| target.scan(&at))?,
        };
        each(import, keys)?;
    }
    Ok(())
}

impl Comparison {
    fn add(&mut self, database: u32, found: Found) {
        for (key, kind) in found {
            let difference = Difference { database, key: shown(&key), kind: kind.to_owned() };
            // A scan may return a key twice.
            if self.differences.contains(&difference) {
                continue;
            }
            self.different += 1;
            if self.differences.len() < DIFFERENCES_NAMED_MAX {
                self.differences.push(difference);
            }
        }
    }

    /// Adds keys that the source lacks, unless they are about to expire in the target too.
    fn add_extra(&mut self, import: &mut Import<'_>, db: u32, keys: Vec<Bytes>) -> Result<()> {
        let (namespace, stays) =
            (import.namespace(db), |ms| ms == -1 || ms > CLOCK_SLACK_MS as i64);
        let mut found = Found::new();
        for key in filter_by_ttl(&mut import.workers[0].target, &namespace, keys, stays)? {
            // So is a hash whose fields all are.
            let horizon_ms = wall_ms() + CLOCK_SLACK_MS;
            let is_named = self.differences.len() + found.len() < DIFFERENCES_NAMED_MAX;
            let digest = |target: &mut Connection| Digest::read(target, &key, horizon_ms);
            if !is_named || !import.at_target(db, digest)?.is_empty() {
                found.push((key, "extra"));
            }
        }
        self.add(db, found);
        Ok(())
    }

    /// Adds the libraries that a namespace lacks, each named by the first line of its code.
    fn add_libraries(
        &mut self,
        import: &mut Import<'_>,
        with_keys: impl IntoIterator<Item = u32>,
        codes: &[Bytes],
    ) -> Result<()> {
        let name =
            |code: &Bytes| code.slice_ref(code.split(|byte| *byte == b'\n').next().unwrap_or(&[]));
        for db in import.function_databases(with_keys) {
            let codes = import.libraries_for(db, codes)?;
            if codes.is_empty() {
                continue;
            }
            let theirs = import.at_target(db, libraries)?;
            let lacking = codes.iter().filter(|code| !theirs.contains(code));
            self.add(db, lacking.map(|code| (name(code), "function")).collect());
        }
        Ok(())
    }

    fn report_progress(&self, import: &Import<'_>, total: Option<u64>) {
        let (phase, unit, done) = ("comparing", "keys", self.keys);
        (import.observer)(Event::Progress { phase, unit, done, total, detail: "" });
    }
}

/// The databases to compare: those with keys in the source, and those that the import has filled.
fn databases(
    import: &mut Import<'_>,
    with_keys: impl IntoIterator<Item = u32>,
) -> Result<BTreeSet<u32>> {
    let mut all: BTreeSet<u32> = import.state.adopted.iter().copied().chain(with_keys).collect();
    if all.is_empty() {
        // A source that has lost everything does not equal a target with keys.
        for db in import.function_databases([]) {
            match import.count_keys(db) {
                Err(Error::SelectRefused(_)) => {}
                keys => all.extend((keys? > 0).then_some(db)),
            }
        }
    }
    Ok(all)
}

/// Compares with a snapshot or file.
pub(crate) fn with_rdb(
    import: &mut Import<'_>,
    files: &[Rdb],
    summary: &Summary,
) -> Result<Comparison> {
    let (options, mut comparison) = (import.options, Comparison::default());
    let includes = |db, key: &[u8]| options.includes_key(db, key);
    let mut keys = Keys::new(files, Position::START, &includes);
    loop {
        let round = next_round(&mut keys, import.workers.len())?;
        if round.is_empty() {
            break;
        }
        let jobs: Vec<_> =
            round.into_iter().map(|(db, all)| (db, import.namespace(db), all)).collect();
        let found = parallel(&mut import.workers, jobs, |worker, (db, namespace, records)| {
            Ok((db, compare_records(worker, &namespace, &records)?))
        })?;
        found.into_iter().for_each(|(db, found)| comparison.add(db, found));
        comparison.keys = keys.position.keys;
        comparison.report_progress(import, Some(summary.keys.values().sum()));
    }
    let databases = databases(import, summary.keys.keys().copied())?;
    for db in databases.into_iter().filter(|_| options.existing != Existing::Merge) {
        let passes = summary.keys.get(&db).map_or(1, |count| count.div_ceil(KEY_HASHES_MAX));
        for pass in 0..passes {
            let in_pass = |key: &Bytes| Some(hash_of(key)).filter(|hash| hash % passes == pass);
            let (this_db, mut hashes) =
                (|other, key: &[u8]| other == db && includes(db, key), Vec::new());
            let mut keys = Keys::new(files, Position::START, &this_db);
            while let Some((_, records)) = keys.batch()? {
                hashes.extend(records.iter().filter_map(|record| in_pass(&record.key)));
            }
            hashes.sort_unstable();
            scan(import, (Side::Target, db), |import, mut keys| {
                keys.retain(|key| {
                    in_pass(key).is_some_and(|hash| hashes.binary_search(&hash).is_err())
                });
                comparison.add_extra(import, db, keys)
            })?;
        }
    }
    comparison.add_libraries(import, summary.keys.keys().copied(), &summary.extras.libraries)?;
    Ok(comparison)
}

/// Compares with the running source, which must not be written to meanwhile. `check` is called
/// between pages, and stops the comparison with an error.
pub(crate) fn with_server<'a>(
    import: &mut Import<'a>,
    mut check: impl FnMut(&mut Import<'a>) -> Result<()>,
) -> Result<Comparison> {
    let (mut comparison, with_keys) = (Comparison::default(), import.source_databases()?);
    for db in databases(import, with_keys.clone())? {
        let namespace = import.namespace(db);
        for shard in import.shards() {
            scan(import, (Side::Source(shard), db), |import, keys| {
                let jobs = keys.chunks(DUMP_KEYS).collect();
                let found = parallel(&mut import.workers, jobs, |worker, keys: &[Bytes]| {
                    let (records, _) = fetch(worker, (shard, db), keys)?;
                    Ok((records.len(), compare_records(worker, &namespace, &records)?))
                })?;
                for (compared, found) in found {
                    comparison.keys += compared as u64;
                    comparison.add(db, found);
                }
                comparison.report_progress(import, None);
                check(import)
            })?;
        }
        if import.options.existing == Existing::Merge {
            continue;
        }
        scan(import, (Side::Target, db), |import, keys| {
            for shard in import.shards() {
                let own =
                    keys.iter().filter(|key| import.layout.owns(shard, key)).cloned().collect();
                let source = &mut import.workers[0].sources[shard];
                let lacking = filter_by_ttl(source, &db.to_string(), own, |ms| ms == -2)?;
                comparison.add_extra(import, db, lacking)?;
            }
            check(import)
        })?;
    }
    let codes = import.source_libraries()?;
    comparison.add_libraries(import, with_keys, &codes)?;
    Ok(comparison)
}

//! Copies a server with SCAN and DUMP, for sources that do not offer PSYNC. That is no snapshot:
//! each key is copied as it is when the scan reaches it.
//!
//! The data is read three times: to check, to copy and to compare. After an interruption, or if the
//! source's counters have changed during the scan, it is compared even with `--no-compare`. Before
//! Redis 7.0, expiries come from `PTTL`, and are compared to within 2 s.
//!
//! With Flotilla as the source, a target namespace of the same name must be empty, even with
//! `--flush` or `--merge`, because it could be the source's own or be synced with it.

use crate::client::{Worker, parallel};
use crate::compare::{self, DUMP_KEYS, Side, fetch};
use crate::load;
use crate::options::Event;
use crate::rdb::Summary;
use crate::rdb::samples::Samples;
use crate::rdb::value::Record;
use crate::target::destination::Import;
use crate::target::write::write;
use bytes::Bytes;
use flotilla_client::blocking::Result;
use parking_lot::Mutex;
use std::time::Instant;

/// Reads all keys, and passes them to `each` with their namespace.
fn read_all(
    import: &mut Import<'_>,
    (phase, total): (&'static str, Option<u64>),
    databases: Vec<u32>,
    each: impl Fn(&mut Worker, &str, &[Record]) -> Result<()> + Sync,
) -> Result<Summary> {
    let (mut summary, shards) = (Summary::default(), import.shards());
    let samples = Mutex::new(Samples::default());
    for (shard, db) in shards.flat_map(|shard| databases.iter().map(move |db| (shard, *db))) {
        let namespace = import.namespace(db);
        compare::scan(import, (Side::Source(shard), db), |import, keys| {
            let jobs = keys.chunks(DUMP_KEYS).collect();
            let read = parallel(&mut import.workers, jobs, |worker, keys: &[Bytes]| {
                let (records, _) = fetch(worker, (shard, db), keys)?;
                each(worker, &namespace, &records)?;
                samples.lock().add(db, &records);
                let with_groups = records.iter().find(|record| record.shape.has_groups);
                Ok((records.len() as u64, with_groups.map(|record| record.key.clone())))
            })?;
            for (count, with_groups) in read {
                *summary.keys.entry(db).or_default() += count;
                summary.with_groups.extend(with_groups.map(|key| (db, key)));
            }
            let done = summary.keys.values().sum();
            (import.observer)(Event::Progress { phase, unit: "keys", done, total, detail: "" });
            Ok(())
        })?;
    }
    import.check_source().map(|_| Summary { samples: samples.into_inner(), ..summary })
}

/// Checks every value, and that the target can take it. Changes nothing.
pub(crate) fn check(import: &mut Import<'_>) -> Result<Summary> {
    let databases = import.source_databases()?;
    let mut summary = read_all(import, ("checking", None), databases, |_, _, _| Ok(()))?;
    summary.extras.libraries = import.source_libraries()?;
    load::check_target(import, &summary).map(|()| summary)
}

pub(crate) fn copy(import: &mut Import<'_>, summary: &Summary) -> Result<()> {
    let (started, total) = (Instant::now(), Some(summary.keys.values().sum()));
    load::prepare_target(import, summary)?;
    let databases = summary.keys.keys().copied().collect();
    let copied = read_all(import, ("copying", total), databases, |worker, namespace, records| {
        write(&mut worker.target, namespace, records, &[])
    })?;
    import.state.samples = copied.samples;
    import.state.report.keys_copied = copied.keys.values().sum();
    import.state.report.copy_seconds = started.elapsed().as_secs_f64();
    Ok(())
}

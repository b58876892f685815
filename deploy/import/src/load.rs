//! Copies the keys of a snapshot or file into the target.

use crate::client::parallel;
use crate::error::Result;
use crate::options::Event;
use crate::rdb::{Position, Rdb, Summary};
use crate::state::Phase;
use crate::target::Import;
use crate::value::Record;
use crate::write::write;
use std::time::Instant;

/// Batches per connection between two checkpoints.
const BATCHES_PER_WORKER: usize = 4;

/// The next batches for all workers; none at the end of the file.
pub(crate) fn next_round(
    keys: &mut crate::rdb::Keys<'_>,
    workers: usize,
) -> Result<Vec<(u32, Vec<Record>)>> {
    std::iter::from_fn(|| keys.batch().transpose()).take(workers * BATCHES_PER_WORKER).collect()
}

/// Checks all of the file, and that the target can take it. Changes nothing.
pub(crate) fn check(import: &mut Import<'_>, rdb: &Rdb) -> Result<Summary> {
    let (options, observer) = (import.options, import.observer);
    let summary = rdb.check(&|db| options.includes(db), |done, total| {
        let (phase, unit, total) = ("checking", "bytes", Some(total));
        observer(Event::Progress { phase, unit, done, total, detail: "" });
    })?;
    if !rdb.is_verified {
        import.note("warning: the data has no checksum, so only its structure was checked");
    }
    for module in &summary.extras.modules {
        import.note(&format!("warning: the settings or indexes of module {module} are not copied"));
    }
    import.state.report.databases.clone_from(&summary.keys);
    import.state.report.libraries = summary.extras.libraries.len();
    if options.copy {
        summary.keys.keys().try_for_each(|db| import.check_namespace(*db))?;
        summary.with_groups.iter().try_for_each(|(db, key)| import.check_groups(*db, key))?;
    }
    Ok(summary)
}

/// Copies the keys after `from`. `copied` sees each key once the target has it, and may stop the
/// copy with an error.
pub(crate) fn copy(
    import: &mut Import<'_>,
    (rdb, summary): (&Rdb, &Summary),
    from: Position,
    mut copied: impl FnMut(u32, &[Record]) -> Result<()>,
) -> Result<()> {
    let (options, started) = (import.options, Instant::now());
    // Libraries come first: the target may refuse their code.
    for db in import.function_databases(summary.keys.keys().copied()) {
        import.restore_libraries(db, &summary.extras.libraries)?;
    }
    summary.keys.keys().try_for_each(|db| import.adopt(*db))?;
    let includes = |db| options.includes(db);
    let (mut keys, total) = (rdb.keys(from, &includes), Some(summary.keys.values().sum()));
    loop {
        let round = next_round(&mut keys, import.workers.len())?;
        if round.is_empty() {
            break;
        }
        let jobs = round.iter().map(|(db, records)| (import.namespace(*db), records)).collect();
        parallel(&mut import.workers, jobs, |worker, (namespace, records): (String, &Vec<_>)| {
            write(&mut worker.target, &namespace, records, &[])
        })?;
        import.state.phase = Phase::Copying(keys.position);
        if import.is_save_due() {
            import.save()?;
        }
        round.iter().try_for_each(|(db, records)| copied(*db, records))?;
        let (phase, unit, done) = ("copying", "keys", keys.position.keys);
        (import.observer)(Event::Progress { phase, unit, done, total, detail: "" });
    }
    import.state.report.keys_copied = keys.position.keys - from.keys;
    import.state.report.copy_seconds = started.elapsed().as_secs_f64();
    import.state.phase = Phase::Copied;
    import.save()
}

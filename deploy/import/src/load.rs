//! Copies the keys of a snapshot or file into the target.

use crate::client::parallel;
use crate::options::{Event, Source};
use crate::progress::state::Phase;
use crate::rdb::value::Record;
use crate::rdb::{AOF_REMEDY, Keys, Position, Rdb, Summary};
use crate::source::input::is_whole_aof;
use crate::source::layout::Layout;
use crate::target::destination::{Import, home};
use crate::target::write::write;
use crate::target::{checkpoint, spot_check};
use flotilla_client::blocking::{Error, Result};
use std::time::Instant;

/// Batches per connection between two checkpoints.
const BATCHES_PER_WORKER: usize = 4;

/// The next batches for all workers; none at the end of the file.
pub(crate) fn next_round(keys: &mut Keys<'_>, workers: usize) -> Result<Vec<(u32, Vec<Record>)>> {
    std::iter::from_fn(|| keys.batch().transpose()).take(workers * BATCHES_PER_WORKER).collect()
}

/// Checks all of the data, and that the target can take it. Changes nothing.
pub(crate) fn check(import: &mut Import<'_>, files: &[Rdb]) -> Result<Summary> {
    let (options, observer) = (import.options, import.observer);
    let summary = Summary::of(files, &|db, key| options.includes_key(db, key), |done, total| {
        let (phase, unit, total) = ("checking", "bytes", Some(total));
        observer(Event::Progress { phase, unit, done, total, detail: "" });
    })?;
    if let Source::File(path) = &options.source
        && summary.extras.is_aof_base
        && !is_whole_aof(path)
    {
        return Err(Error::Failed(format!(
            "{} is only the base of an AOF, without the writes since its last rewrite; {AOF_REMEDY}",
            path.display()
        )));
    }
    if files.iter().any(|rdb| !rdb.is_verified) {
        import.note("warning: the data has no checksum, so only its structure was checked");
    }
    for bytes in files.iter().map(|rdb| rdb.ignored_bytes).filter(|bytes| *bytes > 0) {
        import.note(&format!("warning: {bytes} bytes after the RDB data are ignored, as in Redis"));
    }
    for module in &summary.extras.modules {
        import.note(&format!("warning: the settings or indexes of module {module} are not copied"));
    }
    check_target(import, &summary).map(|()| summary)
}

/// Reports what the source holds, and checks that the target can take it. Changes nothing.
pub(crate) fn check_target(import: &mut Import<'_>, summary: &Summary) -> Result<()> {
    if summary.keys.is_empty() {
        import.note("warning: the source has no keys to import");
    }
    import.state.report.databases.clone_from(&summary.keys);
    import.state.report.libraries = summary.extras.libraries.len();
    if import.options.copy {
        summary.keys.keys().try_for_each(|db| import.check_namespace(*db))?;
        summary.with_groups.iter().try_for_each(|(db, key)| import.check_groups(*db, key))?;
    }
    Ok(())
}

/// The first writes, once all data has been checked: the libraries, and any flushes.
pub(crate) fn prepare_target(import: &mut Import<'_>, summary: &Summary) -> Result<()> {
    home::check(import)?;
    // Libraries come first: the target may refuse their code.
    for db in import.function_databases(summary.keys.keys().copied()) {
        let codes = import.libraries_for(db, &summary.extras.libraries)?;
        import.restore_libraries(db, &codes)?;
    }
    if import.state.must_flush {
        import.state.adopted.clone().into_iter().try_for_each(|db| import.flush(db))?;
        import.state.must_flush = false;
        import.save()?;
    }
    summary.keys.keys().try_for_each(|db| import.adopt(*db))?;
    checkpoint::advance(import).map(drop)
}

/// Ends the copy of a snapshot or file. If the target has lost keys meanwhile, the next run starts
/// at the first key.
pub(crate) fn confirm(import: &mut Import<'_>, summary: &Summary) -> Result<()> {
    import.state.samples.clone_from(&summary.samples);
    let checked = spot_check::check_copy(import);
    match checked {
        Ok(()) => import.state.phase = Phase::Copied,
        Err(Error::Failed(_)) => {
            (import.state.phase, import.state.checkpoint) = (Phase::Copying(Position::START), None);
        }
        Err(_) => {}
    }
    import.save().and(checked)
}

/// Copies the keys after `from`. `copied` sees each key once the target has it, and may stop the
/// copy with an error.
pub(crate) fn copy(
    import: &mut Import<'_>,
    (files, summary): (&[Rdb], &Summary),
    from: Position,
    mut copied: impl FnMut(&Layout, u32, &[Record]) -> Result<()>,
) -> Result<()> {
    let (options, started) = (import.options, Instant::now());
    prepare_target(import, summary)?;
    let includes = |db, key: &[u8]| options.includes_key(db, key);
    let (mut keys, total) = (Keys::new(files, from, &includes), Some(summary.keys.values().sum()));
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
        round.iter().try_for_each(|(db, records)| copied(&import.layout, *db, records))?;
        let (phase, unit, done) = ("copying", "keys", keys.position.keys);
        (import.observer)(Event::Progress { phase, unit, done, total, detail: "" });
    }
    import.state.report.keys_copied = keys.position.keys - from.keys;
    import.state.report.copy_seconds = started.elapsed().as_secs_f64();
    confirm(import, summary)
}

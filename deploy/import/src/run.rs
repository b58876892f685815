//! The phases of an import, from wherever the stored state says that it stands.

use crate::options::{Observer, Options, Source};
use crate::progress::state::{Dir, Phase, Report};
use crate::rdb::{Position, Rdb, Summary};
use crate::resume::{mismatch, resume};
use crate::source::input;
use crate::target::destination::Import;
use crate::target::{checkpoint, moves, spot_check};
use crate::{compare, live, load, scan, snapshot};
use flotilla_base::clock::wall_ms;
use flotilla_client::blocking::Result;

/// Runs or resumes an import. Differences are in the report, and are no error.
pub fn run(options: &Options, observer: Observer<'_>) -> Result<Report> {
    let existed = options.dir.exists();
    let outcome = open_and_run(options, observer);
    if !existed {
        // This fails, as it should, if the directory holds progress.
        let _ = std::fs::remove_dir(&options.dir);
    }
    outcome
}

fn open_and_run(options: &Options, observer: Observer<'_>) -> Result<Report> {
    let file = match &options.source {
        Source::File(path) => Some(input::open(path, &Dir(options.dir.clone()), observer)?),
        Source::Server(_) => None,
    };
    let mut import = Import::connect(options, observer, file.as_ref().map(|rdb| rdb.checksum))?;
    import.dir.create()?;
    match options.dry_run || !options.copy {
        true => inspect(&mut import, file)?,
        false => copy(&mut import, file)?,
    }
    Ok(import.state.report)
}

fn copy(import: &mut Import<'_>, file: Option<Rdb>) -> Result<()> {
    let _lock = import.dir.lock()?;
    import.dir.withdraw_cutover()?;
    if let Some(previous) = resume(import)? {
        import.wait_for_previous_run(&previous);
    }
    if import.state.phase == Phase::Finished {
        return Ok(());
    }
    import.state.report.changed = true;
    if !import.state.adopted.is_empty() {
        // The next run must know the name of this run's connections.
        import.save()?;
    }
    let copied = moves::follow(import, |import| {
        match &file {
            Some(rdb) => copy_and_compare(import, std::slice::from_ref(rdb))?,
            None if import.options.follow => live::follow(import)?,
            None => copy_once(import)?,
        }
        checkpoint::finish(import)
    });
    copied.inspect_err(|_| note_failure(import))?;
    (import.state.phase, import.state.finished_ms) = (Phase::Finished, Some(wall_ms()));
    import.save()?;
    match &import.options.source {
        // The source may be the snapshot that an earlier import has left.
        Source::File(path) if import.dir.contains(path) => Ok(()),
        _ => import.dir.remove_data(),
    }
}

fn note_failure(import: &Import<'_>) {
    if import.has_home() {
        import.note("if the target's home has moved, add a node of the new home with --to");
    }
    // If the source has lost its data, the stored snapshot is the only whole copy.
    if import.options.follow && matches!(import.state.phase, Phase::Copying(_)) {
        import.note(&format!(
            "the target has only a part of the snapshot. If the source has lost its data, do not \
             use --restart: import each file {}* with --merge and another --dir",
            import.dir.snapshot(0).display()
        ));
    }
}

/// A dry run, or a comparison alone. Neither writes to the target or stores progress.
fn inspect(import: &mut Import<'_>, file: Option<Rdb>) -> Result<()> {
    let options = import.options;
    if options.copy {
        resume(import)?;
        import.state.report.changed = import.state.phase != Phase::Finished;
        match import.state.phase {
            Phase::Finished => return Ok(()),
            Phase::Starting => import.check_namespaces()?,
            Phase::Copying(_) | Phase::Copied => return import.check_namespaces(),
        }
    } else if let Ok(Some(stored)) = import.dir.read()
        && stored.is_same_import(&import.state)
    {
        // The source may have lost a whole database, which `--restart --flush` would empty too.
        import.state.adopted = stored.adopted;
    }
    let files = match file {
        Some(rdb) => vec![rdb],
        None if !options.copy => return compare_with_server(import),
        None if import.scans() => return scan::check(import).map(drop),
        None => snapshot::temporary(import)?,
    };
    let summary = load::check(import, &files)?;
    if options.copy { Ok(()) } else { compare_with_files(import, &files, &summary) }
}

fn compare_with_server(import: &mut Import<'_>) -> Result<()> {
    import.state.report.comparison = Some(compare::with_server(import, |_| Ok(()))?);
    import.check_source().map(drop)
}

/// Copies a server without following it.
fn copy_once(import: &mut Import<'_>) -> Result<()> {
    let is_starting = import.state.phase == Phase::Starting;
    if !import.state.streams().is_empty() {
        return Err(mismatch(import, "with --follow"));
    }
    if !import.scans() {
        import.note("this copies one snapshot; add --follow to copy later writes too");
        if is_starting {
            snapshot::take(import)?;
        } else if !import.is_source_unchanged(&import.state.write_marks.clone())? {
            return copy_stale_snapshot(import);
        }
        let files = snapshot::open(import)?;
        return copy_and_compare(import, &files);
    }
    if !is_starting {
        return Err(mismatch(import, "without --scan"));
    }
    import.note("this copies key by key with SCAN and DUMP; the source's writers must be stopped");
    import.check_namespaces()?;
    import.mark_source()?;
    // Only the comparison finds keys that the source has deleted since an interrupted scan.
    let compares = import.options.compare || !import.state.adopted.is_empty();
    let summary = scan::check(import)?;
    scan::copy(import, &summary)?;
    let marks = import.state.write_marks.clone();
    // A scan can miss a key that is renamed meanwhile.
    if !marks.is_empty() && !import.is_source_unchanged(&marks)? {
        import.note("the source may have been written to during the scan, so it is compared");
    } else if !compares {
        return spot_check::check_copy(import);
    }
    compare_with_server(import)
}

/// Finishes the snapshot of an earlier run, which may be the only copy by now. If the source's
/// writers have stopped since, the operator expects its final state, so that is compared.
fn copy_stale_snapshot(import: &mut Import<'_>) -> Result<()> {
    let (at, marks) = (import.state.snapshot_at(), import.write_marks()?);
    import.note(&format!("warning: the source may have changed since the snapshot of {at}"));
    let files = snapshot::open(import)?;
    let summary = copy_files(import, &files)?;
    if import.is_source_unchanged(&marks)? {
        import.note("the source is idle now, so the target is compared with it");
        return compare_with_server(import);
    }
    import.state.report.stale_snapshot_at = Some(at);
    compare_with_files(import, &files, &summary)
}

fn copy_and_compare(import: &mut Import<'_>, files: &[Rdb]) -> Result<()> {
    let summary = copy_files(import, files)?;
    compare_with_files(import, files, &summary)
}

fn copy_files(import: &mut Import<'_>, files: &[Rdb]) -> Result<Summary> {
    let summary = load::check(import, files)?;
    match import.state.phase {
        Phase::Starting => {
            load::copy(import, (files, &summary), Position::START, |_, _, _| Ok(()))?
        }
        Phase::Copying(from) => load::copy(import, (files, &summary), from, |_, _, _| Ok(()))?,
        Phase::Copied | Phase::Finished => load::confirm(import, &summary)?,
    }
    Ok(summary)
}

fn compare_with_files(import: &mut Import<'_>, files: &[Rdb], summary: &Summary) -> Result<()> {
    if import.options.compare {
        import.state.report.comparison = Some(compare::with_rdb(import, files, summary)?);
    }
    Ok(())
}

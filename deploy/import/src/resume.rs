//! Decides what the stored state of an earlier run means for this one.

use crate::error::{Error, Result};
use crate::layout::resharded;
use crate::options::{Existing, Source};
use crate::state::{Phase, Report, State};
use crate::target::Import;

pub(crate) fn mismatch(import: &Import<'_>, how: &str) -> Error {
    Error::Usage(format!(
        "{} holds an unfinished import that was started {how}: repeat its command, discard it with \
         --restart, or choose another --dir",
        import.dir.0.display()
    ))
}

/// Whether `--restart --flush` must also empty the databases that the source has emptied since the
/// stored run. A source without any key may have lost its data, and deletes nothing.
fn flushes_again(import: &mut Import<'_>, stored: &State) -> Result<bool> {
    Ok(import.options.restart
        && import.options.existing == Existing::Flush
        && !stored.merge
        && !import.layout.is_flotilla
        && !import.source_databases()?.is_empty())
}

/// Whether the stored run read only the named master of what is now read as a whole Redis Cluster.
fn read_one_master(import: &Import<'_>, stored: &State) -> bool {
    let Source::Server(seed) = &import.options.source else { return false };
    import.layout.shards.len() > 1 && stored.source == seed.to_string()
}

/// Takes over the stored progress if it belongs to this import. Returns the name of the
/// connections of a run that was interrupted.
pub(crate) fn resume(import: &mut Import<'_>) -> Result<Option<String>> {
    let stored = match import.dir.read() {
        Err(_) if import.options.restart => None,
        stored => stored?,
    };
    let Some(mut stored) = stored else { return Ok(None) };
    let (is_same, is_finished) =
        (stored.is_same_import(&import.state), stored.phase == Phase::Finished);
    let interrupted = (!is_finished).then(|| stored.client_name.clone());
    if is_same && flushes_again(import, &stored)? {
        (import.state.adopted, import.state.must_flush) = (stored.adopted.clone(), true);
    }
    if import.options.restart || stored.adopted.is_empty() && !is_finished {
        return Ok(interrupted);
    }
    if read_one_master(import, &stored) {
        return Err(Error::Failed(format!(
            "{} holds an import of only one master of this Redis Cluster: add --restart to import \
             all of them",
            import.dir.0.display()
        )));
    }
    if is_finished {
        // A repeat must not overwrite what clients have written since, but an emptied target has
        // nothing to lose.
        let mut is_emptied = !stored.adopted.is_empty();
        for db in stored.adopted.iter().filter(|_| is_same) {
            is_emptied &= import.count_keys(*db)? == 0;
        }
        if !is_same || is_emptied {
            return Ok(None);
        }
        if !stored.report.excluded.is_subset(&import.options.exclude) {
            return Err(stored.outdated("it left keys out with --exclude"));
        }
        if !import.is_source_unchanged(&stored.write_marks)? {
            return Err(stored.outdated("the source may have changed since"));
        }
        import.note(&format!(
            "this import has already finished, at {}; --restart would run it again",
            stored.finished_at()
        ));
    } else if !is_same {
        let how = format!("from {} with another source, target or --db", stored.source);
        return Err(mismatch(import, &how));
    } else if stored.merge != import.state.merge {
        return Err(mismatch(
            import,
            if stored.merge { "with --merge" } else { "without --merge" },
        ));
    } else if let Some(pattern) = stored.report.excluded.difference(&import.options.exclude).next()
    {
        return Err(mismatch(import, &format!("with --exclude {pattern:?}")));
    } else if !stored.slots.is_empty() && stored.slots != import.state.slots {
        return Err(resharded());
    } else {
        for pattern in import.options.exclude.difference(&stored.report.excluded) {
            import.note(&format!(
                "warning: the target keeps what was copied of {pattern:?}, which may be stale or \
                 partial: delete those keys there"
            ));
        }
        stored.report.excluded.clone_from(&import.options.exclude);
        import.note("resuming the import");
    }
    stored.client_name.clone_from(&import.state.client_name);
    stored.targets.clone_from(&import.state.targets);
    let Report { databases, libraries, comparison, excluded, .. } =
        std::mem::take(&mut stored.report);
    stored.report =
        Report { databases, libraries, comparison, excluded, ..import.state.report.clone() };
    import.state = stored;
    Ok(interrupted)
}

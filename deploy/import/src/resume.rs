//! Decides what the stored state of an earlier run means for this one.
//!
//! An interrupted import without `--follow` finishes its snapshot, even if the source has been
//! written to since. If the source is idle by then, it is compared, even with `--no-compare`.
//! Otherwise the result gives the snapshot's date.
//!
//! Repeating a finished import prints the old result only if the file is the same, or the server's
//! counters prove that it has had no write, and if each database of the target passes `spot_check`.
//! Otherwise it fails. A repeated `--cutover` asks both sides too, and so needs their passwords and
//! TLS options.

use crate::compare::{Side, scan_all};
use crate::options::{Existing, Source, matches};
use crate::progress::state::{Phase, Report, State};
use crate::source::layout::resharded;
use crate::target::destination::Import;
use crate::target::{moves, spot_check};
use flotilla_client::blocking::{Error, Result, shown};
use std::time::Duration;

/// How long a new `--to` may take to show that the import's home has moved there.
const NEW_TARGET_WAIT: Duration = Duration::from_secs(10);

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

/// Fails while the target has a key that a new pattern of `--exclude` would leave stale or partial.
/// The importer does not delete it: the pattern may be mistyped, or match the target's own keys.
fn check_new_patterns(import: &mut Import<'_>, stored: &State) -> Result<()> {
    let options = import.options;
    let patterns: Vec<_> = options.exclude.difference(&stored.report.excluded).collect();
    if patterns.is_empty() {
        return Ok(());
    }
    import.wait_for_previous_run(&stored.client_name);
    stored.adopted.iter().try_for_each(|db| {
        scan_all(import, (Side::Target, *db), |import, keys| {
            let mut pairs = keys.iter().flat_map(|key| patterns.iter().map(move |it| (key, it)));
            match pairs.find(|(key, pattern)| matches(pattern, key)) {
                None => Ok(()),
                Some((key, pattern)) => Err(Error::Failed(format!(
                    "database {} of the target has the key \"{}\", which the new --exclude \
                     {pattern:?} would leave stale or partial: delete the keys that match in the \
                     target, and run the command again",
                    shown(import.namespace(*db).as_bytes()),
                    shown(key)
                ))),
            }
        })
    })
}

/// Fails unless the result of a finished import still answers this run.
fn check_result(import: &mut Import<'_>, stored: &State) -> Result<()> {
    if !stored.report.excluded.is_subset(&import.options.exclude) {
        return Err(stored.outdated("it left keys out with --exclude"));
    }
    if stored.merge && import.options.existing == Existing::Flush {
        return Err(stored.outdated("it kept the target's own keys with --merge"));
    }
    if !import.is_source_unchanged(&stored.write_marks)? {
        return Err(stored.outdated("the source may have changed since"));
    }
    let emptied = spot_check::lost_since_end(stored, &mut import.workers[0].target)?;
    emptied.map_or(Ok(()), |why| Err(stored.outdated(&why)))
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
    let another = format!("from {} with another source, target or --db", stored.source);
    let may_have_moved = stored.checkpoint.is_some() && stored.has_same_data(&import.state);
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
        check_result(import, &stored)?;
        import.note(&format!(
            "this import has already finished, at {}; --restart would run it again",
            stored.finished_at()
        ));
    } else if !is_same && !may_have_moved {
        return Err(mismatch(import, &another));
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
        check_new_patterns(import, &stored)?;
        if stored.must_flush && stored.phase == Phase::Starting && stored.streams().is_empty() {
            // The source may have lost its data since `--restart --flush` was interrupted.
            stored.must_flush = !import.source_databases()?.is_empty();
        }
        stored.report.excluded.clone_from(&import.options.exclude);
        import.note("resuming the import");
    }
    stored.client_name.clone_from(&import.state.client_name);
    let old_targets = std::mem::replace(&mut stored.targets, import.state.targets.clone());
    stored.target_urls.clone_from(&import.state.target_urls);
    let Report {
        databases, libraries, comparison, excluded, stale_snapshot_at, unconfirmed, ..
    } = std::mem::take(&mut stored.report);
    stored.report = Report {
        databases,
        libraries,
        comparison,
        excluded,
        stale_snapshot_at,
        unconfirmed,
        ..import.state.report.clone()
    };
    import.state = stored;
    if !is_finished {
        let timeout = if is_same { import.options.timeout } else { NEW_TARGET_WAIT };
        if !moves::relocate(import, timeout)? && old_targets.is_disjoint(&import.state.targets) {
            return Err(mismatch(import, &another));
        }
    }
    Ok(interrupted)
}

//! Continues an import in the target's new home, from the last checkpoint.
//!
//! The home is sought in `--to`, and at the address that a standby names, with the same
//! credentials. If none is in reach for `--timeout`, the exit code is 3. If the new home lacks the
//! checkpoint, or a cluster has rejoined and there is none, it is 1, and the copy needs
//! `--restart`.

use crate::endpoint::url_of;
use crate::progress::history::{cluster_of, epochs};
use crate::target::checkpoint;
use crate::target::destination::Import;
use crate::target::destination::home::search;
use flotilla_client::blocking::{Error, Result};
use std::time::{Duration, Instant};

/// How often one run starts again because the target has refused it or changed.
const MOVES_MAX: usize = 1024;
/// How often it does so in a row without any progress.
const IDLE_MOVES_MAX: usize = 5;
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

/// Connects to the current home, and goes back to the checkpoint if that has another history.
/// Returns whether a home has moved.
pub(crate) fn relocate(import: &mut Import<'_>, timeout: Duration) -> Result<bool> {
    let (old, started) = (import.state.histories.clone(), Instant::now());
    if old.is_empty() {
        return Ok(false);
    }
    let new = loop {
        if let Some(found) = search(import, old.keys().copied().collect())? {
            break found;
        } else if started.elapsed() >= timeout {
            return Err(Error::Unavailable(
                "no node in reach is the home of all databases of this import: see `flotilla \
                 status`, and repeat the command with a node of their home in --to"
                    .to_owned(),
            ));
        }
        std::thread::sleep(SEARCH_PAUSE);
    };
    let changed: Vec<u32> = old.keys().copied().filter(|db| !new[db].continues(&old[db])).collect();
    // Nothing is saved before the rewind has succeeded, so a failure here meets the next run too.
    import.state.histories.extend(changed.iter().map(|db| (*db, new[db].clone())));
    import.reconnect_target(cluster_of(&new));
    import.state.targets.extend(import.nodes.iter().map(ToString::to_string));
    import.state.target_urls = import.nodes.iter().map(url_of).collect();
    if !changed.is_empty() {
        checkpoint::rewind(import, &changed, &old)?;
        import.note(&format!(
            "the target's home has changed; continuing at {} from the last checkpoint. Do not \
             apply this import's keys from a cut-off file: they are copied again",
            import.nodes[0]
        ));
    }
    Ok(epochs(&new) > epochs(&old))
}

/// Does resumable work, and resumes it whenever the home moves.
pub(crate) fn follow<'a>(
    import: &mut Import<'a>,
    mut work: impl FnMut(&mut Import<'a>) -> Result<()>,
) -> Result<()> {
    let (mut moves, mut idle_moves, mut reached) = (0, 0, None);
    loop {
        let why = match work(import) {
            Err(Error::Moved(why)) if !import.state.histories.is_empty() => why,
            outcome => return outcome,
        };
        let state = &import.state;
        let now = Some((state.phase.clone(), state.streams(), state.histories.clone()));
        idle_moves = if now == reached { idle_moves + 1 } else { 0 };
        (moves, reached) = (moves + 1, now);
        if moves > MOVES_MAX || idle_moves >= IDLE_MOVES_MAX {
            return Err(Error::Moved(why));
        }
        import.note(&format!("{why}; looking for the home"));
        std::thread::sleep(SEARCH_PAUSE);
        let timeout = import.options.timeout;
        relocate(import, timeout)?;
        import.save()?;
    }
}

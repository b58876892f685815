//! The progress to which an import goes back after a failover in the target.
//!
//! Invariants:
//! * A cluster that accepts a checkpoint's tokens has all that was copied before it. `WAITDC` only
//!   decides when a newer checkpoint replaces it.
//! * The snapshot and the journal are kept from the checkpoint on.
//!
//! A checkpoint is stored before the first key, and every 2 s while following, with the home's
//! epoch and the cluster's incarnation. Without a home there are none, and the end does not wait
//! for another region. Without the rights to `INFO`, `WAITDC` and tokens, the import works, but
//! cannot confirm its writes or continue in another home. Repeating an import whose writes were not
//! confirmed fails if a failover has undone them.

use crate::client::Client;
use crate::progress::history::Histories;
use crate::progress::state::{Checkpoint, State};
use crate::server::Info;
use crate::target::destination::{Import, home};
use flotilla_client::blocking::{Error, Result, shown};
use flotilla_client::resp;
use flotilla_protocol::resp::Reply;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long a checkpoint holds up the import for each database.
const CONFIRM_WAIT: Duration = Duration::from_millis(800);
/// How long the end of an import waits for another region.
const FINAL_WAIT: Duration = Duration::from_secs(30);
/// How long a new home may take to receive the writes of a token.
const ARRIVAL_WAIT_MS: &[u8] = b"10000";
/// With more of a shard's stream kept for it, a checkpoint is replaced by an unconfirmed one.
const KEPT_BYTES_MAX: u64 = 8 << 30;

fn current(import: &mut Import<'_>) -> Result<Checkpoint> {
    let mut tokens = BTreeMap::new();
    for db in import.state.adopted.clone() {
        let token = import.at_target(db, |target| target.ask(&[b"FLOTILLA", b"TOKEN"]))?;
        if !token.is_error() {
            tokens.insert(db, String::from_utf8_lossy(&resp::text(&token)).into_owned());
        }
    }
    Ok(Checkpoint { phase: import.state.phase.clone(), streams: import.state.streams(), tokens })
}

/// Whether another cluster has all writes to a database, or gets them in this time.
fn is_confirmed(import: &mut Import<'_>, db: u32, wait: Duration) -> Result<bool> {
    let ms = wait.max(CONFIRM_WAIT).as_millis().to_string();
    import.at_target(db, |target| {
        Ok(!Info::of_target(target)?.is("flotilla_unfenced_peers", "0")
            && matches!(target.ask(&[b"WAITDC", b"1", ms.as_bytes()])?, Reply::Int(1..)))
    })
}

/// Checks the target's history, and makes the state's progress the checkpoint. Returns false if
/// no other cluster has confirmed that progress.
pub(crate) fn advance(import: &mut Import<'_>) -> Result<bool> {
    home::check(import)?;
    if !import.has_home() {
        return Ok(true);
    }
    let (mut new, mut confirmed) = (current(import)?, true);
    for db in new.tokens.keys() {
        confirmed = confirmed && is_confirmed(import, *db, CONFIRM_WAIT)?;
    }
    home::check(import)?;
    if new.tokens.is_empty() && import.state.checkpoint.is_none() {
        import.note(
            "warning: the target refuses FLOTILLA TOKEN, so this import cannot continue in another \
             home: give its user +waitdc +flotilla|token +flotilla|after",
        );
    }
    if let Some(old) = import.state.checkpoint.take().filter(|_| !confirmed) {
        let pairs = new.streams.iter().zip(&old.streams);
        let kept = pairs.map(|(new, old)| new.offset.saturating_sub(old.offset)).max();
        if kept.unwrap_or(0) <= KEPT_BYTES_MAX {
            // Only a database that was adopted since gets a new token.
            new.tokens.extend(old.tokens);
            (new.phase, new.streams) = (old.phase, old.streams);
        }
    }
    import.state.checkpoint = Some(new);
    import.save().map(|()| confirmed)
}

/// Says which of these databases may lack writes from before the checkpoint, if one does.
/// `written` has the histories that took the writes.
pub(crate) fn lost(
    state: &State,
    target: &mut Client,
    all: &[u32],
    written: &Histories,
) -> Result<Option<String>> {
    for db in all {
        let namespace = state.selection.get(db).cloned().unwrap_or_else(|| db.to_string());
        let token = state.checkpoint.as_ref().and_then(|it| it.tokens.get(db));
        let has_arrived = target.retry(&namespace, |target| {
            if let Some(token) = token {
                match target.ask(&[b"FLOTILLA", b"AFTER", token.as_bytes(), ARRIVAL_WAIT_MS])? {
                    Reply::Error(line) if line.starts_with(b"NOPERM") => {}
                    reply => return Ok(!reply.is_error()),
                }
            }
            // Without tokens, only the copy that took the writes is known to have them.
            let info = Info::of_target(target)?;
            Ok(written.get(db).is_some_and(|history| history.is_home(&info)))
        })?;
        if !has_arrived {
            return Ok(Some(format!(
                "database {} of the target may have lost imported keys in a failover or a rejoin",
                shown(namespace.as_bytes())
            )));
        }
    }
    Ok(None)
}

/// Goes back to the checkpoint, because the history of these databases has changed.
pub(crate) fn rewind(import: &mut Import<'_>, changed: &[u32], old: &Histories) -> Result<()> {
    if let Some(why) = lost(&import.state, &mut import.workers[0].target, changed, old)? {
        return Err(Error::Failed(format!(
            "{why}: copy everything again with {} and a node of its home in --to",
            import.state.restart_flags()
        )));
    }
    if let Some(Checkpoint { phase, mut streams, .. }) = import.state.checkpoint.clone() {
        // The source is asked for the end of the journal, which belongs to the newer ID.
        streams.iter_mut().zip(import.state.streams()).for_each(|(old, new)| old.id = new.id);
        import.state.phase = phase;
        import.state.set_streams(streams);
    }
    Ok(())
}

/// Ends an import: waits until its writes would survive a takeover, and reports those that would
/// not. The last checkpoint tells a repeat whether they have.
pub(crate) fn finish(import: &mut Import<'_>) -> Result<()> {
    home::check(import)?;
    if import.state.histories.len() < import.state.adopted.len() {
        import.note("warning: without INFO at the target, a failover there would go unnoticed");
    }
    if !import.has_home() {
        return Ok(());
    }
    let (last, started, mut unconfirmed) = (current(import)?, Instant::now(), Vec::new());
    for (db, history) in import.state.histories.clone() {
        let wait = FINAL_WAIT.min(import.options.timeout).saturating_sub(started.elapsed());
        if history.home_epoch.is_some() && !is_confirmed(import, db, wait)? {
            unconfirmed.push(db);
        }
    }
    home::check(import)?;
    (import.state.checkpoint, import.state.report.unconfirmed) = (Some(last), unconfirmed);
    Ok(())
}

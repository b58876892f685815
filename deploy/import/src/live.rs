//! Runs an import that follows, across gaps in the stream and failovers in a Redis Cluster.
//!
//! After a failover the import continues with the new master, without a new snapshot. If that one
//! lacks writes that the importer has received, it counts as restarted. A master that a failover
//! turns into a replica is still followed.

use crate::client::RETRY_PAUSE;
use crate::follow::Follower;
use crate::followers::Followers;
use crate::options::Existing;
use crate::progress::state::Phase;
use crate::resume::mismatch;
use crate::source::layout::{Layout, resharded};
use crate::source::replica::Receiving;
use crate::target::destination::Import;
use crate::{load, snapshot};
use flotilla_client::blocking::{Error, Result};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How often one run starts again from a new snapshot.
const RESYNCS_MAX: usize = 3;
/// How many failovers one run follows.
const FAILOVERS_MAX: usize = 1024;
/// How long the masters of a cluster may disagree after a failover.
const AGREEMENT_WAIT: Duration = Duration::from_secs(5);

/// Copies and follows until the cut-over.
pub(crate) fn follow(import: &mut Import<'_>) -> Result<()> {
    let (mut resyncs, mut failovers) = (0, 0);
    loop {
        let mut has_gap = false;
        let Err(error) = attempt(import, &mut has_gap) else { return Ok(()) };
        if has_gap {
            resyncs += 1;
            start_again(import, &error.to_string(), resyncs)?;
        } else if matches!(error, Error::Moved(_)) {
            return Err(error);
        } else if import.layout.is_cluster() && failovers < FAILOVERS_MAX {
            failovers += 1;
            import.layout = layout_after_failover(import, error)?;
            import.note("the Redis Cluster has failed over; continuing with its new masters");
        } else {
            return Err(error);
        }
        import.reconnect_source();
    }
}

fn attempt(import: &mut Import<'_>, has_gap: &mut bool) -> Result<()> {
    let mut receivers = match import.state.phase {
        Phase::Starting => snapshot::take(import)?,
        _ if import.state.streams().is_empty() => return Err(mismatch(import, "without --follow")),
        _ => Vec::new(),
    };
    for (shard, stream) in import.state.streams().iter().enumerate().skip(receivers.len()) {
        let receiver = snapshot::receiver(import, shard, stream)?;
        let connection = receiver.resume();
        *has_gap = receiver.has_gap.load(Ordering::Relaxed);
        receivers.push(receiver.start(connection?));
    }
    let outcome = copy_and_follow(import, &receivers);
    let mut streams = import.state.streams();
    for (receiving, stream) in receivers.into_iter().zip(&mut streams) {
        let receiver = receiving.stop();
        *has_gap |= receiver.has_gap.load(Ordering::Relaxed);
        // The end of the journal may belong to a newer ID than the last checkpoint.
        stream.id.clone_from(&receiver.id.lock());
    }
    import.state.set_streams(streams);
    outcome.and(import.save())
}

fn copy_and_follow(import: &mut Import<'_>, receivers: &[Receiving]) -> Result<()> {
    let follower = |(shard, stream)| Follower::new(shard, &receivers[shard].receiver, stream);
    let mut all: Vec<_> = import.state.streams().into_iter().enumerate().map(follower).collect();
    if let Phase::Copying(from) = import.state.phase {
        let files = snapshot::open(import)?;
        let summary = load::check(import, &files)?;
        // Several shards are a cluster, which has only database 0.
        all[0].position.db = summary.extras.stream_db;
        import.state.set_streams(all.iter().map(|one| one.position.clone()).collect());
        load::copy(import, (&files, &summary), from, |layout, db, records| {
            all.iter_mut().try_for_each(|follower| follower.copied(layout, db, records))
        })?;
    } else {
        // Tokens do not cover functions, so a new home may lack them.
        all[0].libraries_changed = import.has_home();
    }
    Followers::new(all).run(import)
}

/// The cluster's layout if it has new masters for the same slots. Otherwise the best explanation
/// of `error`.
fn layout_after_failover(import: &Import<'_>, mut error: Error) -> Result<Layout> {
    let (old, started) = (&import.layout, Instant::now());
    for (asked, shard) in old.shards.iter().cycle().enumerate() {
        match Layout::discover(&shard.endpoint, import.options) {
            Ok(new) if new.slots() != old.slots() => return Err(resharded()),
            Ok(new) if new.has_same_masters(old) => break,
            Ok(new) => return Ok(new),
            Err(cause @ Error::Failed(_)) => error = cause,
            Err(_) => {}
        }
        if asked > 0 && started.elapsed() > AGREEMENT_WAIT {
            break;
        }
        std::thread::sleep(RETRY_PAUSE);
    }
    Err(error)
}

/// After a gap, only emptying the target removes the keys that the source has deleted meanwhile.
/// Clients may be using the target by now, so that needs the operator's consent.
fn start_again(import: &mut Import<'_>, why: &str, resyncs: usize) -> Result<()> {
    let refused = |advice: &str| Err(Error::Failed(format!("{why}; {advice}")));
    match import.options.existing {
        Existing::Flush if resyncs > RESYNCS_MAX => return refused("giving up"),
        Existing::Flush => {}
        Existing::Refuse => return refused("add --flush to empty the target and copy it again"),
        Existing::Merge => {
            return refused("--restart copies it again, but keeps keys that it has deleted since");
        }
    }
    import.note(&format!("{why}; replacing the target's keys with a new snapshot"));
    (import.state.phase, import.state.must_flush) = (Phase::Starting, true);
    Ok(())
}

//! The deterministic simulator: clusters that run the real leader, apply logic, learner state
//! machine, shipper and receiver under injected faults, from one seed and without disks, networks
//! or clocks.
//!
//! A history is a few hundred random steps: commands, commits and refusals, elections with slow
//! clocks, syncers that start and stop, streams that break, duplicate and lose data, garbage
//! collection, full syncs that are started, abandoned and restarted, and clusters that are fenced
//! and rejoin. Then the faults stop and everything is delivered. The invariants:
//! * `semantic`: each command leaves its key as Redis would.
//! * `cursor_behind_commit`, `stuck`: cursors point to committed entries and reach the end of the
//!   log; fences and rejoins complete.
//! * `level`: after a fence, the survivors hold the same writes of the fenced cluster.
//! * `converge`: all clusters show the same data, which matches an oracle that joined every effect
//!   and never ran garbage collection or a full sync.
//! * `equals_model`: that holds after fences too, except in the cases of `unseen`. [`exemptions`]
//!   counts them.
//! * `counter_back`, `counter_lost`: no increment that a reset had seen counts again, and a string
//!   has those made after its last reset. This is tracked independently of the merge rules, which
//!   could be equally wrong everywhere.
//! * `format_level`: no effect needs a higher format level than the clusters have.
//! * `plain_rules`: commands and clusters agree with a second, naive implementation of the rules
//!   that shares no code with the product (`checker`).
//! * `field_index`: the indexes of hash field expiry match the stored fields.
//! * `id_collision`, `entry_lost`, `entry_back`: no two clusters generate the same stream ID, and
//!   an entry is visible until it is removed, and never afterwards.
//! * `member_lost`, `member_back`: a HyperLogLog shows every member that any cluster added, until
//!   its value is deleted, and never afterwards.
//! * `collected`: eventually no garbage is left to collect.
//!
//! Histories of a namespace with a single writing cluster are in [`homes`]. A seed that uses
//! streams also runs a history of a consumer group (`consumers`). Histories in which clusters split
//! their groups are in [`splits`].
//!
//! `calibrate` shows that these checks work: it injects one bug at a time and counts the histories
//! until it is detected.
//!
//! After a fence, `deleted_is_back` also checks that no write is visible despite a later delete.
//! `counter_lost` does not apply where a firm tombstone, an expiry or another type hides the
//! increments, nor to those of a fenced cluster.
//!
//! The simulator does not model purged logs, syncer assignments, the state kept for a peer during a
//! full sync, or the syncer's I/O loops and QUIC. It tolerates the one known divergence after a
//! rejoin if a full sync repairs it.
//!
//! A history has two to four clusters, and up to two active syncers per group. Seeds differ in what
//! else they exercise:
//! * Two in seven use hash field expiry, and run a second time below format level 4 or across an
//!   upgrade to it.
//! * Two in seven run `FLUSHDB` and Lua scripts, some of which fail half way. Half of those have a
//!   colocated namespace, where a script writes several keys.
//! * One in seven increments floats or scores.
//! * One in seven resets counters and deletes expiring keys and fields while other clusters write
//!   to them.
//! * Two in seventeen stay at format level 4, two more move from there to 5, and one from 5 to 6.
//! * One in eleven runs a second history of HyperLogLogs, and one in seven of a consumer group.
//! * One in three of those with fences runs another with every kind of write (`any_write`).
//! * One in five of the others runs one with those writes and a repair (`refills`).

pub mod calibrate;

mod any_write;

mod checker;

mod commands;

mod consumers;

mod counters;

mod changes;

mod dead;

#[doc(hidden)]
pub mod exemptions;

mod rng;

mod fields;

mod floats;

mod group;

pub mod homes;

mod hyperloglogs;

mod levels;

mod link;

mod merge;

mod mesh;

mod oracle;

mod refills;

mod resets;

mod scripts;

pub mod splits;

mod event_log;

mod streams;

mod tokens;

mod traffic;

mod unseen;

mod world;

pub use world::{Broken, World};

use flotilla_base::flaws::{self, Flaw};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The rounds of ticks, garbage collection and delivery at the end of a history.
const SETTLE_ROUNDS: usize = 6;
/// The rounds after which everything that is deleted or expired must be collected.
const COLLECT_ROUNDS: usize = 8;
/// A clock jump that passes every expiry.
const LATER_MS: u64 = 1_000;
/// The same for the long expiries of `any_write`.
const MUCH_LATER_MS: u64 = 200_000;

/// Runs one history.
pub fn run(seed: u64, flaw: Option<Flaw>) -> Result<(), Broken> {
    run_only(seed, flaw, None)
}

/// Runs one history. If `only` names an invariant, violations of the others are ignored.
pub fn run_only(seed: u64, flaw: Option<Flaw>, only: Option<&str>) -> Result<(), Broken> {
    if flaw.is_some_and(homes::exposes) {
        return homes::run(seed, flaw, only).map(drop);
    }
    flaws::with(flaw, || histories(seed, flaw, only, false).1)
}

/// Runs the history of a seed, and again below format level 4 if it uses field expiry. Unless a bug
/// is injected, its other histories follow.
/// Returns the result, with the world that failed if one did.
fn histories(
    seed: u64,
    flaw: Option<Flaw>,
    only: Option<&str>,
    trace: bool,
) -> (World, Result<(), Broken>) {
    let mut world = World::at_some_level(seed, trace);
    // The seeds that are known to expose the rarest bugs depend on this.
    world.mesh.compares_all = flaw.is_some();
    let mut end = history(&mut world, only);
    if end.is_ok() && fields::is_used_by(seed) {
        world = World::with_older_rules(seed, trace);
        end = history(&mut world, only);
    }
    if end.is_ok() && flaw.is_none() && hyperloglogs::is_used_by(seed) {
        world = World::with_hyperloglogs(seed, trace);
        end = history(&mut world, only);
    }
    if end.is_ok()
        && flaw.is_none()
        && any_write::is_used_by(seed)
        && let Some(with_fences) = World::with_any_write(seed, trace)
    {
        world = with_fences;
        end = history(&mut world, only);
    }
    if end.is_ok()
        && flaw.is_none()
        && refills::is_used_by(seed)
        && let Some(repaired) = World::with_repair(seed, trace)
    {
        world = repaired;
        end = history(&mut world, only);
    }
    if end.is_ok() && flaw.is_none() && only.is_none() && streams::is_used_by(seed) {
        let mut consumed = World::new(seed, trace);
        if let Err(broken) = consumers::history(&mut consumed, seed) {
            return (consumed, Err(broken));
        }
    }
    (world, end)
}

/// Runs one history, and returns its event log and its result.
pub fn trace(seed: u64, flaw: Option<Flaw>) -> (Vec<String>, Result<(), Broken>) {
    if flaw.is_some_and(homes::exposes) {
        return homes::trace(seed, flaw);
    }
    let (mut world, end) = flaws::with(flaw, || histories(seed, flaw, None, true));
    let event_log = world.event_log.take().map(|event_log| event_log.end(&world.clusters));
    (event_log.unwrap_or_default(), end)
}

/// Runs `history` for `count` seeds from `first`, on all cores, until one fails. Returns the number
/// of histories started, and the lowest failing seed.
///
/// # Panics
///
/// If a history panics, so that it cannot count as passed.
pub fn first_broken<E: Send>(
    first: u64,
    count: u64,
    history: impl Fn(u64) -> Result<(), E> + Sync,
) -> (u64, Option<(u64, E)>) {
    let (next, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let worker = || {
        while !stop.load(Ordering::Relaxed) {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= count {
                break;
            }
            let seed = first + number;
            if let Err(broken) = history(seed) {
                stop.store(true, Ordering::Relaxed);
                return Some((seed, broken));
            }
        }
        None
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let broken = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(worker)).collect();
        let ends = workers.into_iter().filter_map(|one| one.join().expect("no history panics"));
        ends.min_by_key(|(seed, _)| *seed)
    });
    (next.load(Ordering::Relaxed).min(count), broken)
}

fn history(world: &mut World, only: Option<&str>) -> Result<(), Broken> {
    let heed = |step: Result<(), Broken>| match step {
        Err(broken) if only.is_some_and(|only| only != broken.invariant) => Ok(false),
        step => step.map(|()| true),
    };
    heed(world.before_it_dies())?;
    let (steps, writes) = world.length();
    for step in 0..steps {
        heed(world.step(step < writes))?;
        world.step_refill();
    }
    heed(world.check_field_indexes())?;
    world.end_faults();
    if let Some(workload) = world.any_write.filter(|_| world.profile.fences > 0) {
        heed(world.write_during_last_fence(workload))?;
    }
    // The survivors must converge even if the fenced clusters never rejoin.
    if world.settle_apart()? && heed(world.settle(SETTLE_ROUNDS))? && heed(world.check_arrived())? {
        heed(world.converge(SETTLE_ROUNDS))?;
        // Some of a fenced cluster's last writes cannot be collected until it rejoins.
        world.now_ms += LATER_MS;
        heed(world.settle(COLLECT_ROUNDS))?;
        heed(world.converge(COLLECT_ROUNDS))?;
    }
    world.settle_mesh()?;
    // The remaining checks assume that every write has arrived.
    if !heed(world.settle(SETTLE_ROUNDS))? || !heed(world.check_arrived())? {
        return Ok(());
    }
    heed(world.check_refilled())?;
    heed(world.converge(SETTLE_ROUNDS))?;
    heed(world.check_rules())?;
    heed(world.check_level())?;
    // These checks assume that no value is copied or moved.
    let stays_in_key = world.any_write.is_none();
    if stays_in_key {
        heed(world.check_counters())?;
        heed(world.check_members())?;
        heed(world.check_streams())?;
    }
    world.now_ms += if stays_in_key { LATER_MS } else { MUCH_LATER_MS };
    heed(world.settle(COLLECT_ROUNDS))?;
    heed(world.converge(COLLECT_ROUNDS))?;
    heed(world.check_rules())?;
    if stays_in_key {
        heed(world.check_streams())?;
        heed(world.check_members())?;
    }
    heed(world.check_collected())?;
    heed(world.check_field_indexes())?;
    let (compared, exempt) = world.oracle.exemptions();
    exemptions::note(compared, exempt);
    Ok(())
}

impl World {
    /// Checks convergence. A difference that a fenced cluster's expiry change has caused is first
    /// repaired with full syncs, as an operator would do after the audit reports it.
    fn converge(&mut self, rounds: usize) -> Result<(), Broken> {
        if self.differs_by_expiries() {
            self.full_sync_all()?;
            self.settle(rounds)?;
        }
        self.compare_with_oracle()
    }
}

#[cfg(test)]
mod tests;

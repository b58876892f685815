//! Periodic maintenance: purging log entries that are no longer needed, monitoring the disk, and
//! updating metrics.
//!
//! A synced group retains its log from the lowest position acknowledged by a live peer. That
//! position is replicated through the group itself, so every replica, including the next leader,
//! respects it. Retention is capped by a size and age budget from PD's map: beyond it the log is
//! purged anyway, and the link that needed it requires a full sync. All groups on a node may use
//! their full budgets at once. Only when the node's logs exceed that total, or exceed
//! [`LOGS_BYTES_MIN`] while disk space is low, is each group limited to an equal share; groups
//! below their share are unaffected.
//!
//! Within the same limits, a group keeps what a takeover or a return needs: see `takeover_log`.
//!
//! None of these limits applies to a replica or peer that is behind but progresses: see `holds`.

use crate::config::Config;
use crate::process::archives;
use crate::process::backlog::{Backlog, KEPT_ENTRIES, Kept};
use crate::process::disk::{Disk, MassDeletes};
use crate::process::group_metrics::GroupMetrics;
use crate::process::groups::GroupKeeper;
use crate::process::holds::{self, Holds};
use crate::process::{mesh, takeover_log};
use crate::router::RoutingTable;
use flotilla_base::ticks::next_tick;
use flotilla_engine::rocks::Engine;
use flotilla_group::replica::Group;
use flotilla_raft::Lags;
use flotilla_topology::api::BacklogBudget;
use flotilla_topology::ids::GroupId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
/// About the time that the heaviest load takes to fill a write buffer.
const PRESSURE_INTERVAL: Duration = Duration::from_millis(100);
/// Replaces it while nothing is written. The write buffers absorb the start of a burst.
const PRESSURE_INTERVAL_IDLE: Duration = Duration::from_millis(500);
/// Replaces [`KEPT_ENTRIES`] for a group that pins old log files (`LogStore::take_in_the_way`). It
/// is small because entries retained there must eventually be rewritten to newer files.
const KEPT_ENTRIES_OLD: u64 = 1_000;
const KEPT_OLD: BacklogBudget = BacklogBudget { bytes: 1 << 20, age_seconds: u64::MAX };
/// Limits on the entries that a leader retains for stalled replicas: by count here, by size and age
/// in [`LAG_MAX`]. Each entry costs about 50 bytes of memory in the log's index.
const LAG_ENTRIES_MAX: u64 = 100_000;
const LAG_MAX: BacklogBudget = BacklogBudget { bytes: 128 << 20, age_seconds: 3600 };
/// A new replica has not caught up while it lacks more bytes of log, or half of the backlog budget.
const CAUGHT_UP_BYTES_MAX: u64 = 16 << 20;
/// A purge may cost a flush, so it waits until it can remove this many entries or bytes.
const PURGE_STEP: u64 = 10_000;
const PURGE_STEP_BYTES: u64 = 16 << 20;
/// While disk space is low, how often all groups purge the entries that no replica or peer needs.
/// Each time costs a flush.
const SHRINK_INTERVAL: Duration = Duration::from_secs(5);
/// Up to this total size of a node's logs, groups are never limited to equal shares, regardless of
/// budgets and free disk space.
const LOGS_BYTES_MIN: u64 = 8 << 30;

/// Starts the maintenance tasks, which run until `stop`.
pub fn start(config: &Config, keeper: Arc<GroupKeeper>, stop: CancellationToken) {
    let (disk, mut holds) = (Disk::of(config), Holds::new(config.memory_bytes()));
    tokio::spawn(stop.clone().run_until_cancelled_owned(follow_pressure(keeper.engine.clone())));
    tokio::spawn(async move {
        let mut tick = tokio::time::interval(MAINTENANCE_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut backlogs: BTreeMap<GroupId, Backlog> = BTreeMap::new();
        let mut group_metrics = GroupMetrics::default();
        let mut shrunk = Instant::now();
        let mut mass_deletes = MassDeletes::default();
        let mut children = BTreeSet::new();
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                _ = tick.tick() => {}
            }
            let synced =
                keeper.routes.map().map(|map| mesh::wanted_synced(&map)).unwrap_or_default();
            let groups = keeper.routes.groups();
            let over_limit = groups.iter().filter(|group| group.policy.get().over_size_limit);
            keeper.engine.set_over_size_limit(over_limit.map(|group| group.applied().tablet));
            flush_children_over_limit(&keeper, &groups, &mut children).await;
            disk.look(&keeper.engine);
            let now = Instant::now();
            group_metrics.sample(&keeper, &groups, now);
            groups.iter().for_each(|group| group.trim_feed(now));
            keeper.routes.hub.trim(now);
            keeper.routes.backups.trim(now);
            archives::set_gauges(&groups);
            super::local_expiry::follow(&keeper.engine, &groups);
            let retains =
                |it: &&Arc<Group>| keeper.routes.is_syncing(it) || it.applied().backup.archived;
            let sharers = groups.iter().filter(retains).count() as u64;
            let budget = keeper.routes.map().map(|map| map.backlog).unwrap_or_default();
            metrics::gauge!("flotilla_backlog_budget_bytes").set(budget.bytes as f64);
            let logs_bytes = keeper.logs.disk_bytes() as u64;
            let scarce = disk.is_scarce();
            let mut recent_indexes = BTreeMap::new();
            for group in &groups {
                let (id, applied) = (group.context.group, group.applied());
                let backlog = backlogs.entry(id).or_default();
                backlog.note(now, applied.log_id.index, applied.bytes);
                let recent =
                    backlog.within(applied.bytes, CAUGHT_UP_BYTES_MAX.min(budget.bytes / 2));
                recent_indexes.insert(id, recent.unwrap_or(applied.log_id.index));
                if !holds.is_idle(id, applied.log_id.index) {
                    let marks =
                        behind_marks(applied.log_id.index, backlog, budget, (now, applied.bytes));
                    holds.observe(id, holds::sample(&keeper.routes, group, marks), now);
                }
            }
            *keeper.recent_indexes.lock() = recent_indexes;
            let held = holds.limit(disk.spare_bytes(), &backlogs);
            metrics::gauge!("flotilla_log_held_bytes").set(held.bytes as f64);
            // What one group holds must not cost the others their budgets. A hold from before a
            // restart may account for all of the log.
            let unheld = if held.former { 0 } else { logs_bytes.saturating_sub(held.bytes) };
            let share = share(unheld, budget.bytes, sharers, || scarce);
            let small = mass_deletes.shrinks_log(&keeper.engine, logs_bytes) || scarce;
            keeper.logs.set_disk_scarce(small);
            let shrink = small && keeper.logs.can_shrink() && shrunk.elapsed() >= SHRINK_INTERVAL;
            shrunk = if shrink { Instant::now() } else { shrunk };
            let in_the_way = keeper.logs.take_in_the_way();
            let (mut purges, mut kept) = (Vec::new(), Kept::default());
            for group in groups {
                mesh::follow(&keeper, &group, &synced);
                let backlog = backlogs.entry(group.context.group).or_default();
                let held = holds.held_after(group.context.group);
                let old = in_the_way.contains(&group.context.group);
                let sole_voter = shrink && has_one_voter(&group);
                let pressure = Pressure { budget, share, old, shrink, sole_voter, held, scarce };
                let archived = archives::retained_after(&group, backlog, scarce);
                let upto = purge_upto(&keeper, (&group, archived), pressure, backlog, &mut kept);
                // Do not flush for a group whose previous purge is still pending.
                let upto = upto.filter(|_| !group.raft.purge_waits());
                if let Some(upto) = upto {
                    holds.warn_of_purge(group.context.group, upto);
                }
                purges.extend(upto.map(|upto| (group, upto)));
            }
            let outrun = holds.outrun(&keeper.routes);
            metrics::gauge!("flotilla_log_receivers_outrun").set(outrun.len() as f64);
            *keeper.outrun_receivers.lock() = outrun;
            keeper.logs.set_kept(kept.bytes, kept.former);
            purge(&keeper, purges).await;
            backlogs.retain(|group, _| keeper.routes.group(*group).is_some());
            metrics::gauge!("flotilla_log_disk_bytes").set(keeper.logs.disk_bytes() as f64);
            let estimate = keeper.engine.property("rocksdb.estimate-num-keys");
            metrics::gauge!("flotilla_storage_rows_estimate").set(estimate as f64);
            let pending = keeper.engine.property("rocksdb.estimate-pending-compaction-bytes");
            metrics::gauge!("flotilla_storage_pending_compaction_bytes").set(pending as f64);
            let cached = keeper.engine.property("rocksdb.block-cache-usage");
            metrics::gauge!("flotilla_storage_block_cache_bytes").set(cached as f64);
            let rows = keeper.engine.row_cache();
            metrics::gauge!("flotilla_storage_row_cache_bytes").set(rows.bytes() as f64);
            let (hits, misses) = rows.hits_and_misses();
            metrics::counter!("flotilla_storage_row_cache_hits_total").absolute(hits);
            metrics::counter!("flotilla_storage_row_cache_misses_total").absolute(misses);
        }
    });
}

/// Throttles writes according to storage pressure, and paces compactions. This is a separate task
/// because the main maintenance loop waits for flushes.
async fn follow_pressure(engine: Arc<Engine>) {
    let gauge = metrics::gauge!("flotilla_storage_pressure");
    let mut written = engine.rows_written();
    loop {
        let pressure = engine.pressure();
        engine.throttle().set(pressure, Instant::now());
        engine.pace_compactions();
        gauge.set(pressure);
        let before = std::mem::replace(&mut written, engine.rows_written());
        let is_idle = written == before && pressure == 0.0;
        next_tick(if is_idle { PRESSURE_INTERVAL_IDLE } else { PRESSURE_INTERVAL }).await;
    }
}

fn has_one_voter(group: &Group) -> bool {
    let status = group.raft.status();
    matches!(&status.membership.configs[..], [voters] if voters.len() == 1)
}

/// The indexes below which a replica and a peer count as behind: half way to the point at which the
/// ordinary limits would cut them off. The log ends at `last`.
fn behind_marks(
    last: u64,
    backlog: &Backlog,
    budget: BacklogBudget,
    (now, bytes): (Instant, u64),
) -> holds::Marks {
    let half = |limit: BacklogBudget| {
        let half = BacklogBudget { bytes: limit.bytes / 2, age_seconds: limit.age_seconds / 2 };
        backlog.beyond(now, bytes, half)
    };
    let by_count = last.saturating_sub(KEPT_ENTRIES / 2);
    // Entries from before this process started have no known size, so any may be over the budget.
    let peer = half(budget).max(backlog.began_at().min(by_count));
    holds::Marks { replica: peer.max(half(LAG_MAX)).max(by_count), peer }
}

/// The bytes that each of `sharers` groups may retain, if this node's logs are too large in total.
fn share(
    logs_bytes: u64,
    budget: u64,
    sharers: u64,
    disk_is_scarce: impl FnOnce() -> bool,
) -> Option<u64> {
    if logs_bytes <= LOGS_BYTES_MIN {
        return None;
    }
    let budgets = if disk_is_scarce() { 0 } else { budget.saturating_mul(sharers) };
    let all = budgets.max(LOGS_BYTES_MIN);
    (logs_bytes > all).then(|| all / sharers.max(1))
}

/// The conditions that determine how aggressively a group's log is purged.
#[derive(Clone, Copy)]
struct Pressure {
    /// The retention budget per group, from the map.
    budget: BacklogBudget,
    /// Set if this node's logs are too large: nothing is then retained for lagging replicas, and at
    /// most this many bytes for peers.
    share: Option<u64>,
    /// Only this group's entries keep old log files from being reclaimed.
    old: bool,
    /// Disk space should be freed and the log can release files, so the precautionary tail is
    /// short.
    shrink: bool,
    /// The group has one voter, so no other replica can become a leader that needs these entries.
    /// Only looked up under `shrink`.
    sole_voter: bool,
    /// The entries after this index are kept in any case, for a receiver that progresses.
    held: u64,
    /// Free space is close to the reserve, so a snapshot pins no more log than a lagging replica.
    scarce: bool,
}

impl Pressure {
    /// The index up to which the log is purged even if the entries are still needed. `spared` is
    /// the result of [`Pressure::spares`].
    fn forces(self, spared: u64, backlog: &Backlog, (now, bytes): (Instant, u64)) -> u64 {
        let Some(share) = self.share else { return backlog.beyond(now, bytes, self.budget) };
        let budget = BacklogBudget { bytes: self.budget.bytes.min(share), ..self.budget };
        // Entries from before this process started have no known size, so they cannot be counted
        // against a share.
        backlog.beyond(now, bytes, budget).max(spared.min(backlog.began_at()))
    }

    /// The index up to which the log may be purged if no reader is known to lag. The tail after it
    /// is a precaution for briefly absent replicas.
    fn spares(self, last: u64, backlog: &Backlog, (now, bytes): (Instant, u64)) -> u64 {
        // A follower does not know what the others lack, and may be the next leader.
        match self.old || self.shrink {
            _ if self.shrink && self.sole_voter => last,
            false => last.saturating_sub(KEPT_ENTRIES),
            true => {
                let beyond = backlog.beyond(now, bytes, KEPT_OLD);
                last.saturating_sub(KEPT_ENTRIES_OLD).max(beyond)
            }
        }
    }
}

/// The index up to which to purge a group's log, if a purge is worthwhile. Adds the entries
/// retained for replicas, peers and archives to `kept`.
fn purge_upto(
    keeper: &GroupKeeper,
    (group, archived): (&Group, u64),
    pressure: Pressure,
    backlog: &Backlog,
    kept: &mut Kept,
) -> Option<u64> {
    let (applied, purged, now) = (group.applied(), group.raft.purged().index, Instant::now());
    let last = applied.log_id.index;
    let mut spared = pressure.spares(last, backlog, (now, applied.bytes));
    let beyond = pressure.forces(spared, backlog, (now, applied.bytes));
    let mut lacked = last;
    // On a node with many groups, most have nothing to purge: skip the query of their replicas'
    // lag.
    if spared > purged && pressure.share.is_none() {
        let lag_max = backlog.beyond(now, applied.bytes, LAG_MAX);
        let lag_max = lag_max.max(last.saturating_sub(LAG_ENTRIES_MAX));
        lacked = lacked_from(group.raft.lags(), last, lag_max);
        if pressure.scarce {
            lacked = lacked.max(lag_max);
        }
    }
    match acked_by_peers(&keeper.routes, group) {
        Ok(Some(floor)) => {
            let behind = backlog.bytes_behind(floor, applied.bytes) as f64;
            let label = group.context.group.to_string();
            metrics::gauge!("flotilla_backlog_bytes", "group" => label).set(behind);
            lacked = lacked.min(floor);
            if !pressure.old && !pressure.shrink {
                spared = spared.min(takeover_log::with_margin(floor));
            } else if !pressure.scarce {
                spared = spared.min(takeover_log::with_least_margin(keeper, group, floor));
            }
        }
        Ok(None) if group.synced().is_on() && keeper.routes.is_retired_parent(group) => {
            let label = group.context.group.to_string();
            metrics::gauge!("flotilla_backlog_bytes", "group" => label).set(0.0);
        }
        Ok(None) => {}
        Err(error) => {
            tracing::error!(
                group = %group.context.group, %error,
                "cannot read the links' acknowledged positions"
            );
            return None;
        }
    }
    if !pressure.scarce && spared > purged {
        lacked = lacked.min(takeover_log::wanted_after(keeper, group, backlog).unwrap_or(last));
    }
    // Entries may be large, so the peers' budget also limits the log retained for replicas.
    let lacked = lacked.min(archived).max(beyond).min(pressure.held);
    kept.add(lacked.max(purged), applied.bytes, backlog);
    let upto = lacked.min(spared.max(beyond));
    let bytes = |index| backlog.bytes_behind(index, applied.bytes);
    let many = ((pressure.old || pressure.shrink) && upto > purged)
        || upto >= purged + PURGE_STEP
        || bytes(purged).saturating_sub(bytes(upto)) >= PURGE_STEP_BYTES;
    many.then_some(upto)
}

/// The index after which other replicas still need a log that ends at `last`. Replicas that catch
/// up from the log pin no entries up to `lag_max`. A replica that is receiving a snapshot needs
/// every entry after the snapshot.
fn lacked_from(lags: Lags, last: u64, lag_max: u64) -> u64 {
    let log = lags.log.map(|index| index.max(lag_max));
    [log, lags.snapshot].into_iter().flatten().fold(last, u64::min)
}

/// Only files count as a group's size, so the limit would lift while the new groups of a split have
/// rows in memory. `children` keeps the groups that were staged at the last call.
async fn flush_children_over_limit(
    keeper: &GroupKeeper,
    groups: &[Arc<Group>],
    children: &mut BTreeSet<GroupId>,
) {
    let staged = groups.iter().filter(|it| it.is_staged()).map(|it| it.context.group);
    let before = std::mem::replace(children, staged.collect());
    let has_opened = |id| before.contains(&id) && !children.contains(&id);
    if groups.iter().any(|it| has_opened(it.context.group) && it.policy.get().over_size_limit) {
        let engine = keeper.engine.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || engine.flush()).await {
            tracing::warn!(%error, "flush failed: a size limit may lift after a split");
        }
    }
}

/// Purges each log up to the given index. The applied state must be durable up to there, so one
/// background flush is done for all groups, unless earlier memtable flushes already cover it.
async fn purge(keeper: &GroupKeeper, purges: Vec<(Arc<Group>, u64)>) {
    let on_disk = |group: &Group| keeper.engine.group_on_disk(group.context.group);
    let is_behind = |(group, upto): &(Arc<Group>, u64)| !matches!(on_disk(group), Ok(Some(meta)) if meta.applied.index >= *upto);
    if purges.iter().any(is_behind) {
        let engine = keeper.engine.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || engine.flush()).await {
            tracing::warn!(%error, "flush failed: fewer log entries can be purged");
        }
    }
    for (group, upto) in purges {
        if let Err(error) = group.raft.purge(upto).await {
            tracing::warn!(group = %group.context.group, %error, "cannot purge the log");
        }
    }
}

/// The lowest position that a live peer has acknowledged; `None` if no peer follows this group.
/// Fenced peers pin no entries.
pub(super) fn acked_by_peers(routes: &RoutingTable, group: &Group) -> std::io::Result<Option<u64>> {
    let Some(map) = routes.map().filter(|_| routes.is_syncing(group)) else { return Ok(None) };
    let positions = group.acknowledged(map.peers.iter().filter(|peer| peer.counts()))?;
    Ok(positions.into_iter().map(|(_, index)| index).min())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_retained_from_before_a_restart_are_detected() {
        let (now, mut backlog) = (Instant::now(), Backlog::default());
        backlog.note(now, 30_000, 0);
        backlog.note(now + Duration::from_secs(1), 30_100, 500);
        let kept = |from| {
            let mut kept = Kept::default();
            kept.add(from, 700, &backlog);
            (kept.bytes, kept.former)
        };
        assert_eq!(kept(9_000), (700, true));
        assert_eq!(kept(29_999), (700, false), "only the acknowledgement entry is retained");
        assert_eq!(kept(30_100), (200, false));
    }

    #[test]
    fn a_peer_that_needs_entries_from_before_a_restart_is_behind() {
        let (now, mut backlog) = (Instant::now(), Backlog::default());
        backlog.note(now, 30_000, 0);
        let mark = |last| behind_marks(last, &backlog, BacklogBudget::default(), (now, 0)).peer;
        assert_eq!(mark(30_000), 25_000, "no purge removes the last entries");
        assert_eq!(mark(90_000), 30_000);
    }

    const GIB: u64 = 1 << 30;

    fn pressure(share: Option<u64>, old: bool) -> Pressure {
        let budget = BacklogBudget { bytes: 10 * GIB, age_seconds: 9000 };
        Pressure {
            budget,
            share,
            old,
            shrink: false,
            sole_voter: false,
            held: u64::MAX,
            scarce: false,
        }
    }

    #[test]
    fn all_groups_may_use_their_budgets_while_the_disk_has_space() {
        let share = |logs, budget, sharers, scarce| {
            share(logs * GIB, budget * GIB, sharers, || scarce).map(|share| share / GIB)
        };
        assert_eq!(share(39, 10, 4, false), None);
        assert_eq!(share(41, 10, 4, false), Some(10));
        assert_eq!(share(15, 1, 16, false), None);
        assert_eq!(share(9, 10, 4, true), Some(2));
        assert_eq!(share(8, 10, 4, true), None, "it is not the logs that fill the disk");
        assert_eq!(share(9, 10, 0, false), Some(8));
    }

    #[test]
    fn a_group_below_its_share_keeps_its_backlog() {
        let start = Instant::now();
        let forced = |share, grown: u64| {
            let (mut backlog, mut now) = (Backlog::default(), start);
            for second in 0..=100 {
                now = start + Duration::from_secs(second);
                backlog.note(now, 50_000 + second * 1000, second * grown / 100);
            }
            pressure(share, false).forces(140_000, &backlog, (now, grown))
        };
        assert_eq!(forced(None, 4 * GIB), 0);
        assert_eq!(forced(Some(2 * GIB), 4 * GIB), 99_000, "half of the backlog is purged");
        assert_eq!(forced(Some(2 * GIB), GIB), 50_000, "entries since start-up are kept");
    }

    #[test]
    fn a_group_that_pins_old_log_files_keeps_a_short_tail() {
        let (now, mut backlog) = (Instant::now(), Backlog::default());
        let kept =
            |old, backlog: &Backlog| pressure(None, old).spares(20_000, backlog, (now, 8 << 20));
        assert_eq!((kept(false, &backlog), kept(true, &backlog)), (10_000, 19_000));
        backlog.note(now, 19_900, 6 << 20); // large entries: two MiB of them follow this index
        assert_eq!((kept(false, &backlog), kept(true, &backlog)), (10_000, 19_900));
    }

    #[test]
    fn a_shrinking_log_keeps_a_tail_for_other_voters() {
        let (now, backlog) = (Instant::now(), Backlog::default());
        let spares = |sole_voter| {
            let shrink = Pressure { shrink: true, sole_voter, ..pressure(None, false) };
            shrink.spares(20_000, &backlog, (now, 0))
        };
        assert_eq!((spares(false), spares(true)), (19_000, 20_000));
    }

    #[test]
    fn a_leader_retains_a_bounded_log_for_lagging_replicas() {
        let kept = |log, snapshot| lacked_from(Lags { log, snapshot }, 1000, 500);
        assert_eq!(kept(None, None), 1000);
        assert_eq!(kept(Some(2000), Some(2000)), 1000, "no replica lags");
        assert_eq!(kept(Some(700), None), 700);
        assert_eq!(kept(Some(200), None), 500, "the replica lags beyond the limit");
        assert_eq!(kept(Some(700), Some(200)), 200, "a replica is receiving a snapshot");
    }
}

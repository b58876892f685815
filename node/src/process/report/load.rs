//! Measures the size and load of each replica, and the spare disk space, for PD's placement.
//! Long scripts, snapshots and forwarded writes are reported with them, for PD's status.

use super::mixed_slots::Window;
use crate::process::disk::Disk;
use crate::process::groups::{GroupKeeper, snapshots};
use flotilla_base::ticks::next_tick;
use flotilla_group::messages::split::SplitGate;
use flotilla_group::replica::Group;
use flotilla_model::keys;
use flotilla_model::view::Rows;
use flotilla_script::CallKind;
use flotilla_topology::api::{GroupLoad, IncompleteGroup, LongScript, NodeLoad, SentSnapshot};
use flotilla_topology::database::database_number;
use flotilla_topology::ids::{GroupId, ReplicaId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Sizes are read less often than loads, because RocksDB consults its files' indexes for them.
const SIZE_INTERVAL: Duration = Duration::from_secs(10);
/// The time constant of the moving average of commands.
const LOAD_SECONDS: f64 = 30.0;
/// After three time constants, that average has reached 95 % of a steady load.
const WARM_UP: Duration = Duration::from_secs(90);
/// The time constant with which a fall in size is forgotten. It spans several compactions.
const SWING_SECONDS: f64 = 900.0;
/// A larger replica is not read to find out whether it is empty: it may have many deleted rows.
const EMPTY_BYTES_MAX: u64 = 64 << 10;

/// The figures of one replica.
#[derive(Default)]
struct Meter {
    served: u64,
    per_second: f64,
    bytes: u64,
    swing_bytes: f64,
    sized: Option<Instant>,
    /// Whether the replica had no row of a key, and its applied index then.
    emptiness: Option<(bool, u64)>,
}

impl Meter {
    /// Takes the replica's counter and size, `elapsed` after the previous ones.
    fn observe(&mut self, served: u64, bytes: u64, elapsed: Duration) {
        let seconds = elapsed.as_secs_f64().max(1e-3);
        let rate = served.saturating_sub(self.served) as f64 / seconds;
        self.per_second = rate + (self.per_second - rate) * (-seconds / LOAD_SECONDS).exp();
        let fall = self.bytes.saturating_sub(bytes) as f64;
        self.swing_bytes = fall.max(self.swing_bytes * (-seconds / SWING_SECONDS).exp());
        (self.served, self.bytes) = (served, bytes);
    }

    /// Reads the rows only of a replica that is small, and only after it has changed.
    fn is_empty(&mut self, group: &Group) -> bool {
        let index = group.applied().log_id.index;
        self.emptiness.take_if(|(_, read_at)| *read_at != index);
        let read = || (group.rows().scan(keys::of_kind(keys::HEAD), false).next().is_none(), index);
        self.bytes <= EMPTY_BYTES_MAX && self.emptiness.get_or_insert_with(read).0
    }

    fn load(&self, group: GroupId) -> GroupLoad {
        let mut load = GroupLoad::new(group, self.bytes, self.per_second.round() as u64);
        load.swing_bytes = self.swing_bytes as u64;
        load
    }
}

struct Meters {
    disk: Disk,
    started: Instant,
    sampled: Instant,
    replicas: BTreeMap<(GroupId, ReplicaId), Meter>,
    mixed_slots: Window,
    /// The long scripts that still run.
    logged_scripts: BTreeSet<(GroupId, String)>,
}

impl Meters {
    fn sample(&mut self, keeper: &GroupKeeper, now: Instant) -> NodeLoad {
        let (mut before, mut empty) = (std::mem::take(&mut self.replicas), Vec::new());
        for group in keeper.routes.groups() {
            let key = (group.context.group, group.replica);
            let mut meter = before.remove(&key).unwrap_or_default();
            let mut bytes = meter.bytes;
            // An empty replica may get a snapshot at any time, and the child of a split fills fast.
            let may_jump = bytes == 0 || group.split_gate() == SplitGate::Staged;
            if may_jump || meter.sized.is_none_or(|at| now >= at + SIZE_INTERVAL) {
                bytes = keeper.engine.tablet_bytes(group.applied().tablet);
                meter.sized = Some(now);
            }
            meter.observe(group.commands_served(), bytes, now - self.sampled);
            let database = group.namespace.get().and_then(|name| database_number(name));
            if database > Some(0) && group.leads() && meter.is_empty(&group) {
                empty.push(key.0);
            }
            self.replicas.insert(key, meter);
        }
        let forwarding = keeper.routes.forwarding.stats.sample(now - self.sampled, now);
        self.sampled = now;
        let groups = self.replicas.iter().map(|((id, _), meter)| meter.load(*id)).collect();
        // After the sizes, so that the free space accounts for all that they include.
        let mut load = NodeLoad::new(groups, self.disk.usage().map(|_| self.disk.spare_bytes()));
        load.disk = self.disk.report(keeper);
        load.empty = empty;
        load.forwarding = forwarding.map(Box::new);
        load.warming_up = now < self.started + WARM_UP;
        load.mixed_slots = Some(self.mixed_slots.sample(&keeper.routes, now - self.started));
        for group in keeper.routes.groups().iter().filter(|group| keeper.routes.is_syncing(group)) {
            // A replica whose rows cannot be read is reported as damaged elsewhere.
            let mark = group.incomplete().ok().flatten();
            load.incomplete
                .extend(mark.map(|it| IncompleteGroup::new(group.context.group, it.emptied)));
        }
        for group in keeper.routes.groups() {
            if let Some((kind, time)) = group.scripts.long_call()
                && time.as_secs() > 0
            {
                let function = kind == CallKind::Function;
                load.scripts.push(LongScript::new(group.context.group, function, time.as_secs()));
                let script = group.scripts.call_name();
                if self.logged_scripts.insert((group.context.group, script.clone())) {
                    let namespace = group.namespace.get().map(String::as_str);
                    let group = group.context.group.0;
                    tracing::warn!(namespace, group, script, "writes wait for a long script");
                }
                load.script_names.push(script);
            }
            let moving = snapshots(&group).into_iter().filter(|it| it.done_bytes > 0);
            load.snapshots.extend(moving.map(SentSnapshot::from));
        }
        self.logged_scripts.retain(|(id, _)| load.scripts.iter().any(|it| it.group == *id));
        load
    }
}

/// Keeps the monitor's figures current for as long as it is polled.
pub(super) async fn run(keeper: Arc<GroupKeeper>, disk: Disk, rtt: Duration) {
    let started = Instant::now();
    let (replicas, mixed_slots, logged_scripts) = Default::default();
    let mut meters =
        Meters { disk, started, sampled: started, replicas, mixed_slots, logged_scripts };
    loop {
        let keeper = keeper.clone();
        let sampling = tokio::task::spawn_blocking(move || {
            let mut load = meters.sample(&keeper, Instant::now());
            load.splits = super::splits::report(&keeper.routes, rtt);
            load.closed_gates = keeper.routes.sample_gates();
            keeper.monitor.0.lock().load = Some(load);
            meters
        });
        let Ok(returned) = sampling.await else { return };
        meters = returned;
        next_tick(super::INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_loads_of_two_replicas_add_up_across_a_change_of_leader() {
        let (mut old, mut new) = (Meter::default(), Meter::default());
        (1..=300).for_each(|second| old.observe(second * 1_000, 0, SECOND));
        for second in 1..=WARM_UP.as_secs() {
            old.observe(300_000, 0, SECOND);
            new.observe(second * 1_000, 0, SECOND);
            assert!((old.per_second + new.per_second - 1_000.0).abs() < 1.0);
        }
        assert_eq!(new.load(GroupId(1)).commands_per_second, 950);
    }

    #[test]
    fn a_fall_in_size_is_a_swing_for_a_while_and_growth_is_none() {
        let mut meter = Meter::default();
        let mut swing = |bytes: u64, seconds: u32| {
            meter.observe(0, bytes, SECOND * seconds);
            meter.load(GroupId(1)).swing_bytes
        };
        assert_eq!([swing(900, 1), swing(600, 1), swing(900, 1)], [0, 300, 299]);
        assert_eq!(swing(900, 7_200), 0);
    }
}

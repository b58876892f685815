//! The simulated clusters, the random steps applied to them, and the end of a history.

use super::checker::Checker;
use super::commands::{self, KEYS, Mix};
use super::dead::Dead;
use super::event_log::EventLog;
use super::fields;
use super::floats;
use super::group::SimGroup;
use super::homes::{self, Homes};
use super::hyperloglogs::Workload;
use super::link::{Assignment, Call, Pending, Route};
use super::merge::FullSync;
use super::mesh::Mesh;
use super::oracle::Oracle;
use super::resets;
use super::rng::SimRng;
use super::scripts;
use super::splits::Splits;
use super::streams;
use crate::inbound::receiver;
use flotilla_group::context::GroupContext;
use flotilla_group::leader::maintenance::{TICK_INTERVAL, TICK_INTERVAL_IDLE};
use flotilla_group::leader::{LeaderClock, Work};
use flotilla_group::sync::live_set::LiveSet;
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, Origin};
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::slot::{Slot, SlotRange};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Broken {
    /// The invariant's name.
    pub invariant: &'static str,
    pub what: String,
}

pub(super) type Step<T = ()> = Result<T, Broken>;

/// The randomly chosen parameters of one history.
pub(super) struct Profile {
    /// The command mix of each cluster.
    pub(super) mixes: Vec<Mix>,
    pub(super) keys: usize,
    /// Whether some writes are scripts or FLUSHDB.
    scripts: bool,
    /// Whether every cluster has one group, so that a script may use any keys.
    pub(super) colocated: bool,
    /// Many scripts begin with a DEL of their key.
    pub(super) deletes_first: bool,
    /// Whether clusters split their groups.
    pub(super) splits: bool,
    /// The weight of writes among the steps.
    writes: usize,
    maintenance: usize,
    /// Links that are slow, by receiving and sending cluster.
    pub(super) slow: BTreeSet<(usize, usize)>,
    /// The delivery probability of a slow link, in percent.
    pub(super) slow_pace: usize,
    pub(super) dead: Option<Dead>,
    /// The weight of full-sync steps.
    pub(super) full_syncs: usize,
    /// The probability that such a step advances a full sync, in percent.
    full_sync_pace: usize,
    pub(super) syncers: usize,
    /// The weight of fence and rejoin steps.
    pub(super) fences: usize,
    refusals: bool,
    /// How far timestamps may be ahead of the receiver's clock before their batch is parked.
    max_skew_ms: u64,
}

impl Profile {
    /// Random parameters for `count` clusters. With `parks`, clock skew is enough to park batches.
    fn new(rng: &mut SimRng, count: usize, fences: usize, parks: bool) -> Profile {
        let pairs = (0..count * count).map(|pair| (pair / count, pair % count));
        let dead = (fences == 0 && count == 3 && rng.chance(12)).then(|| Dead::new(rng));
        // An almost dead link hides one cluster's writes from one other cluster.
        let (slow, slow_pace) = match &dead {
            Some(dead) => dead.slow(rng),
            None if rng.chance(25) => (pairs.filter(|_| rng.chance(15)).collect(), 1),
            None => (pairs.filter(|_| rng.chance(35)).collect(), 20),
        };
        let mixes = match &dead {
            Some(dead) => dead.mixes(rng),
            None => vec![Mix::new(rng); count],
        };
        Profile {
            mixes,
            keys: if dead.is_some() { 1 } else { 1 + rng.roll(3) },
            scripts: false,
            colocated: false,
            deletes_first: false,
            splits: false,
            writes: 10 + rng.roll(20),
            maintenance: rng.pick(&[6, 14, 26]),
            slow,
            slow_pace,
            dead,
            full_syncs: rng.pick(&[0, 12, 12, 12, 36]),
            full_sync_pace: rng.pick(&[100, 100, 20]),
            syncers: 1 + rng.roll(2),
            fences,
            refusals: rng.chance(30),
            max_skew_ms: if parks { 2 } else { SKEW_NEVER_MS },
        }
    }
}

/// How far a leader's clock may be off.
pub(super) const OFFSET_MAX_MS: usize = 4;
/// Enough steps for any full sync.
pub(super) const FULL_SYNC_STEPS_MAX: usize = 200;
/// A skew limit at which no batch is ever parked.
const SKEW_NEVER_MS: u64 = 1_000_000;

/// The whole state of one simulated history.
pub struct World {
    pub(super) rng: SimRng,
    pub(super) profile: Profile,
    pub(super) clusters: Vec<Vec<SimGroup>>,
    pub(super) assignments: BTreeMap<(usize, usize, usize), Assignment>,
    pub(super) calls: BTreeMap<(usize, usize), VecDeque<Call>>,
    pub(super) pending: Vec<Pending>,
    pub(super) full_syncs: Vec<FullSync>,
    pub(super) mesh: Mesh,
    pub(super) splits: Splits,
    pub(super) oracle: Oracle,
    pub(super) checker: Checker,
    /// Set if the namespace has a home. The oracle and the checker are then not used.
    pub(super) homes: Option<Homes>,
    /// Set in a history of HyperLogLogs. The checker is then not used.
    pub(super) hyperloglogs: Option<Workload>,
    /// Set in a history of `any_write`. The checker is then not used.
    pub(super) any_write: Option<homes::workload::Workload>,
    /// Whether it is a history of a consumer group, whose commands the checker does not know.
    pub(super) has_consumers: bool,
    /// Whether a repair is yet to come, in a history of `refills`.
    pub(super) awaits_repair: bool,
    /// The clusters that may start cold during a refill.
    pub(super) may_restart: Vec<usize>,
    /// Whether a repair has dropped rows, and the links ask for the refill.
    pub(super) links_refill: bool,
    /// The format level to which the clusters rise during the history.
    pub(super) upgrade: Option<FormatLevel>,
    /// Wall time of a perfect clock, in milliseconds.
    pub(super) now_ms: u64,
    pub(super) instant: Instant,
    pub(super) faults: bool,
    pub(super) streams: u64,
    pub(super) ids: u64,
    /// The event log, if the history is traced.
    pub(super) event_log: Option<EventLog>,
}

pub(super) fn origin(place: usize) -> Origin {
    Origin { cluster: ClusterId(place as u8 + 1), incarnation: Incarnation(1) }
}

/// A group id that is unique across clusters, so that a mix-up of clusters is detected.
fn group_id(cluster: usize, group: usize) -> GroupId {
    GroupId(cluster as u32 * 10 + group as u32 + 1)
}

impl World {
    /// A history from its seed.
    pub fn new(seed: u64, trace: bool) -> World {
        let mut rng = SimRng::new(seed);
        // The weight of fence and rejoin steps.
        let fences = rng.pick(&[0, 0, 0, 20, 140]);
        let count = match fences {
            0 => 2 + rng.roll(2) + usize::from(rng.chance(8)),
            _ => rng.pick(&[2, 3, 3, 3, 4]),
        };
        let mut profile = Profile::new(&mut rng, count, fences, seed.is_multiple_of(3));
        if profile.dead.is_none() && floats::is_used_by(seed) {
            profile.mixes = vec![profile.mixes[0].with_floats(&mut rng); count];
        }
        if profile.dead.is_none() && fields::is_used_by(seed) {
            profile.mixes = vec![profile.mixes[0].with_field_expiry(&mut rng); count];
        }
        if profile.dead.is_none() && streams::is_used_by(seed) {
            profile.mixes = vec![profile.mixes[0].with_streams(&mut rng); count];
        }
        if profile.dead.is_none() && resets::is_used_by(seed) {
            profile.mixes = vec![profile.mixes[0].with_resets(&mut rng); count];
        }
        if profile.dead.is_none() && scripts::is_used_by(seed) {
            (profile.scripts, profile.colocated) = (true, scripts::is_colocated(seed));
            profile.deletes_first = scripts::deletes_first(seed);
            profile.keys = profile.keys.max(2);
        }
        World::with_profile(seed, trace, (rng, profile), count)
    }

    /// A history of a home namespace from its seed.
    pub(super) fn with_homes(seed: u64, trace: bool) -> World {
        let mut rng = SimRng::new(seed);
        let fences = rng.pick(&[0, 0, 8, 30]);
        let profile = Profile::new(&mut rng, homes::CLUSTERS, fences, seed.is_multiple_of(3));
        let profile = Profile { dead: None, ..profile };
        let world = World::with_profile(seed, trace, (rng, profile), homes::CLUSTERS);
        World { homes: Some(Homes::default()), ..world }
    }

    /// The same workload and faults in at most three clusters, which start small and split.
    pub(super) fn with_splits(self, seed: u64) -> World {
        let World { rng, profile, clusters, homes, hyperloglogs, any_write, event_log, .. } = self;
        let keys = profile.keys.max(2);
        let profile = Profile { splits: true, colocated: false, dead: None, keys, ..profile };
        let count = clusters.len().min(3);
        let world = World::with_profile(seed, event_log.is_some(), (rng, profile), count);
        World { homes, hyperloglogs, any_write, ..world }
    }

    fn with_profile(
        seed: u64,
        trace: bool,
        (mut rng, profile): (SimRng, Profile),
        count: usize,
    ) -> World {
        let mut partitions = match (profile.colocated, profile.splits) {
            (true, _) => [1u32; 4],
            (false, true) => [1, 1, 1, 2],
            (false, false) => [1, 2, 3, 2],
        };
        for last in (1..4).rev() {
            partitions.swap(last, rng.roll(last + 1));
        }
        let mut world = World {
            clusters: Vec::new(),
            profile,
            rng,
            assignments: BTreeMap::new(),
            calls: BTreeMap::new(),
            pending: Vec::new(),
            full_syncs: Vec::new(),
            mesh: Mesh::new(count, seed % 5 == 4),
            splits: Splits::default(),
            oracle: Oracle::default(),
            checker: Checker::default(),
            homes: None,
            hyperloglogs: None,
            any_write: None,
            has_consumers: false,
            awaits_repair: false,
            may_restart: Vec::new(),
            links_refill: false,
            upgrade: None,
            now_ms: 10,
            instant: Instant::now(),
            faults: true,
            streams: 0,
            ids: 0,
            event_log: trace.then(EventLog::default),
        };
        for (place, partitions) in partitions.into_iter().take(count).enumerate() {
            let group = |index: u32| {
                SimGroup::new(GroupContext {
                    group: group_id(place, index as usize),
                    slots: SlotRange::partition(index, partitions),
                    born_synced: true,
                    origin: origin(place),
                    max_skew_ms: world.profile.max_skew_ms,
                })
            };
            world.clusters.push((0..partitions).map(group).collect());
        }
        if world.profile.colocated {
            world.clusters.iter_mut().flatten().for_each(SimGroup::colocate);
        }
        world.checker = Checker::new(&world.clusters);
        world.link_all(count);
        world
    }

    fn link_all(&mut self, count: usize) {
        for (cluster, group) in self.groups() {
            let live = (0..count).filter(|other| *other != cluster);
            let live = live.map(|other| origin(other).cluster).collect();
            let set = LiveSet { version: 1, live, ..LiveSet::default() };
            let (answer, _) = oneshot::channel();
            self.submit((cluster, group), Work::Live { set, answer });
            let group = &mut self.clusters[cluster][group];
            group.commit(&mut self.rng, usize::MAX, false);
        }
        for (cluster, group) in self.groups() {
            for syncer in 0..self.profile.syncers {
                self.start_assignment(cluster, group, syncer);
            }
        }
    }

    pub(super) fn log(&mut self, what: impl FnOnce() -> String) {
        if let Some(event_log) = &mut self.event_log {
            event_log.log(&self.clusters, what());
        }
    }

    pub(super) fn groups(&self) -> Vec<(usize, usize)> {
        let each = self.clusters.iter().enumerate();
        each.flat_map(|(cluster, groups)| (0..groups.len()).map(move |g| (cluster, g))).collect()
    }

    /// The index of the group that owns a slot in a cluster.
    pub(super) fn group_of(&self, cluster: usize, slot: Slot) -> usize {
        let mut groups = self.clusters[cluster].iter();
        let place = groups.position(|group| group.context.slots.contains(slot));
        place.expect("every slot has a group")
    }

    pub(super) fn clock(&self, at: (usize, usize)) -> LeaderClock {
        self.clusters[at.0][at.1].clock(self.now_ms, self.instant)
    }

    pub(super) fn submit(&mut self, at: (usize, usize), work: Work) {
        let clock = self.clock(at);
        self.clusters[at.0][at.1].submit(clock, work);
    }

    /// The number of steps until the faults end, and how many of them may write. Fences and rejoins
    /// need extra steps, and should happen both during writes and after most writes have arrived.
    pub(super) fn length(&mut self) -> (usize, usize) {
        if let Some(dead) = &self.profile.dead {
            return dead.length(&mut self.rng);
        }
        let fences = if self.profile.fences > 0 { 400 } else { 0 };
        let steps = match self.profile.splits {
            true => 120 + self.rng.roll(120) + self.rng.roll(fences / 2),
            false => 80 + self.rng.roll(320) + self.rng.roll(fences),
        };
        (steps, if self.rng.chance(50) { steps } else { steps * 2 / 3 })
    }

    // ---- one step ----

    /// Takes one random step.
    pub fn step(&mut self, writes: bool) -> Step {
        if self.profile.splits {
            self.step_splits()?;
        }
        if self.rng.chance(30) {
            self.now_ms += 1;
        }
        self.instant += Duration::from_millis(self.rng.roll(30) as u64);
        let cluster = self.rng.roll(self.clusters.len());
        let group = self.rng.roll(self.clusters[cluster].len());
        let (w, u) = (self.profile.writes, self.profile.maintenance);
        let full_syncs = self.profile.full_syncs;
        let at = self.rng.roll(w + u + 76 + full_syncs + self.profile.fences);
        match at {
            at if at < w => {
                if writes {
                    self.write(cluster)?;
                }
            }
            at if at < w + u => self.housekeep((cluster, group)),
            at => match at - w - u {
                0..2 => self.elect((cluster, group)),
                2..8 => self.commit((cluster, group)),
                8..13 => self.learn_some((cluster, group)),
                13..18 => self.carry_up_some(),
                18..23 => self.carry_down_some(),
                23..30 => self.serve_some(),
                30..32 => self.tick_links(),
                32..35 => self.open_or_break(),
                35..37 => self.record_acks((cluster, group)),
                37..39 => self.restart((cluster, group)),
                39 => self.clusters[cluster][group].catch_up(&mut self.rng),
                40..76 => self.deliver_some(),
                at if at >= 76 + full_syncs => self.step_mesh(),
                at if at < 76 + full_syncs / 4 => self.start_full_sync((cluster, group)),
                _ => self.step_full_syncs(),
            },
        }
        self.answers();
        self.check_cursors()?;
        self.check_found()
    }

    fn housekeep(&mut self, at: (usize, usize)) {
        self.instant += Duration::from_secs(1);
        let clock = self.clock(at);
        self.clusters[at.0][at.1].housekeep(clock);
        self.log(|| format!("housekeep {at:?}"));
        self.maybe_commit(at);
    }

    fn elect(&mut self, at: (usize, usize)) {
        let offset = self.rng.roll(2 * OFFSET_MAX_MS + 1) as i64 - OFFSET_MAX_MS as i64;
        self.clusters[at.0][at.1].elect(&mut self.rng, offset);
        self.witness(at);
        self.log(|| format!("elect {at:?}, clock {offset:+} ms"));
    }

    fn commit(&mut self, at: (usize, usize)) {
        let (most, refusals) = (1 + self.rng.roll(4), self.faults && self.profile.refusals);
        self.clusters[at.0][at.1].commit(&mut self.rng, most, refusals);
        self.witness(at);
    }

    /// Most of the time what was proposed is committed before anything else happens.
    pub(super) fn maybe_commit(&mut self, at: (usize, usize)) {
        if self.rng.chance(75) {
            self.commit(at);
        }
    }

    /// Passes a group's new entries to the oracle and the checker.
    pub(super) fn witness(&mut self, at: (usize, usize)) {
        if self.homes.is_some() {
            return self.clusters[at.0][at.1].observed.clear();
        }
        self.oracle.witness(at, &self.clusters[at.0][at.1]);
        if !self.has_reference_rules() {
            return self.clusters[at.0][at.1].observed.clear();
        }
        self.checker.witness(at, &mut self.clusters[at.0][at.1]);
    }

    /// Whether the checker knows the commands of this history.
    pub(super) fn has_reference_rules(&self) -> bool {
        let has_others =
            self.hyperloglogs.is_some() || self.any_write.is_some() || self.has_consumers;
        !has_others && !self.leaves_level_3()
    }

    fn write(&mut self, cluster: usize) -> Step {
        self.maybe_upgrade(cluster);
        if let Some(workload) = self.any_write {
            self.write_any(cluster, workload);
            return Ok(());
        }
        if self.hyperloglogs.is_some() {
            self.write_hyperloglog(cluster);
            return Ok(());
        }
        if self.profile.scripts && self.rng.chance(45) {
            return self.write_several(cluster);
        }
        let key = KEYS[self.rng.roll(self.profile.keys)];
        let slot = Slot::of(key.as_bytes());
        let at = (cluster, self.group_of(cluster, slot));
        let line = self.profile.mixes[cluster].command(&mut self.rng, key, self.now_ms);
        self.command(at, key, &line)?;
        self.maybe_commit(at);
        Ok(())
    }

    /// Evaluates a command in a group, and checks that it leaves its key as Redis would.
    pub(super) fn command(&mut self, at: (usize, usize), key: &str, line: &str) -> Step {
        let clock = self.clock(at);
        let group = &mut self.clusters[at.0][at.1];
        if !group.takes_commands() {
            return Ok(());
        }
        let ms = group.leader.run.clock_at(clock.wall_ms).ms();
        let before = commands::inspect_key(group, key, ms);
        let (answer, reply) = oneshot::channel();
        let commands = vec![commands::parse(line)];
        self.submit(at, Work::Exec { commands, answer });
        if let Some(observed) = self.clusters[at.0][at.1].observed.last_mut() {
            observed.with(before.clone(), reply);
        }
        let after = commands::inspect_key(&mut self.clusters[at.0][at.1], key, ms);
        let want =
            streams::expected(line, &after, |line| commands::expected(&before, ms, key, line));
        self.log(|| format!("{at:?} at {ms}: {line}: {before:?} -> {after:?}"));
        if after != want {
            let what =
                format!("{line} at {ms} left {after:?} of {before:?}, Redis leaves {want:?}");
            return Err(Broken { invariant: "semantic", what });
        }
        Ok(())
    }

    /// Starts a full sync into a random group of another cluster.
    fn start_full_sync(&mut self, from: (usize, usize)) {
        let (from, to) = match self.profile.dead {
            Some(Dead { from, to, .. }) => ((to, self.rng.roll(self.clusters[to].len())), from),
            None => (from, self.rng.roll(self.clusters.len())),
        };
        if to == from.0 || self.mesh.is_blocked(from.0, to) || !self.passes(from.0, to) {
            return;
        }
        let slots = self.clusters[from.0][from.1].context.slots;
        let groups = self.clusters[to].iter().enumerate();
        let targets: Vec<usize> =
            groups.filter(|(_, g)| g.context.slots.intersects(&slots)).map(|(at, _)| at).collect();
        let target = (to, targets[self.rng.roll(targets.len())]);
        let slots = self.clusters[target.0][target.1].context.slots;
        self.ids += 1;
        let source = &self.clusters[from.0][from.1];
        let merge = FullSync::start(source, target, slots, self.ids, &mut self.rng);
        // A child's replica gives no snapshot before it has applied the opening.
        let is_given = |it: &FullSync| !source.is_child || it.is_given(source, ClusterId(0), 1);
        if let Some(merge) = merge.filter(is_given) {
            self.full_syncs.push(merge.with_scope(source, self.mesh.compares_all));
            self.log(|| format!("snapshots {from:?} for {target:?}"));
        }
    }

    fn step_full_syncs(&mut self) {
        if self.full_syncs.is_empty() || !self.rng.chance(self.profile.full_sync_pace) {
            return;
        }
        let index = self.rng.roll(self.full_syncs.len());
        for _ in 0..1 + self.rng.roll(4) {
            let to = self.full_syncs[index].to;
            let clock = self.clock(to);
            let (merge, target) = (&mut self.full_syncs[index], &mut self.clusters[to.0][to.1]);
            match merge.is_done() {
                true if self.rng.chance(20) => merge.repeat(target, clock, &mut self.rng),
                true => {}
                false => merge.step(target, clock, &mut self.rng),
            }
            target.commit(&mut self.rng, 4, false);
            self.witness(to);
        }
        if self.full_syncs.len() > 4 {
            self.full_syncs.remove(0); // abandoned, or long complete
        }
    }

    /// Stops injecting faults, ends the splits, and removes all clock skew.
    pub(super) fn end_faults(&mut self) {
        self.faults = false;
        (0..self.clusters.len()).for_each(|cluster| self.end_split(cluster));
        self.remove_clock_skew();
    }

    /// Runs rounds in which every group ticks and collects garbage, and all in-flight data arrives.
    pub(super) fn settle(&mut self, rounds: usize) -> Step {
        // A cluster without garbage ticks only every 30 s. After a fence, one cluster may be in
        // that state while another still needs its watermark.
        let pause = if self.mesh.fences > 0 { TICK_INTERVAL_IDLE } else { TICK_INTERVAL };
        for _ in 0..rounds {
            self.now_ms += 1;
            self.instant += pause;
            self.groups().into_iter().for_each(|at| self.tick(at));
            self.finish_full_syncs();
            self.carry_everything();
            self.check_cursors()?;
            self.check_found()?;
        }
        Ok(())
    }

    /// Runs a group's maintenance and commits the result.
    pub(super) fn tick(&mut self, at: (usize, usize)) {
        self.clusters[at.0][at.1].commit_all(&mut self.rng);
        self.housekeep(at);
        self.clusters[at.0][at.1].commit_all(&mut self.rng);
        self.witness(at);
    }

    /// Removes all clock offsets, and advances the time past every timestamp issued so far.
    fn remove_clock_skew(&mut self) {
        self.now_ms += 2 * OFFSET_MAX_MS as u64;
        for (cluster, group) in self.groups() {
            self.clusters[cluster][group].offset_ms = 0;
        }
    }

    fn finish_full_syncs(&mut self) {
        for mut sync in std::mem::take(&mut self.full_syncs) {
            let is_abandoned = self.rng.chance(50);
            if !is_abandoned {
                self.run_full_sync(&mut sync, FULL_SYNC_STEPS_MAX);
            }
        }
    }

    /// Runs `steps` steps of a full sync, and commits each.
    pub(super) fn run_full_sync(&mut self, sync: &mut FullSync, steps: usize) {
        for _ in 0..steps {
            let clock = self.clock(sync.to);
            let target = &mut self.clusters[sync.to.0][sync.to.1];
            sync.step(target, clock, &mut self.rng);
            target.commit_all(&mut self.rng);
            self.witness(sync.to);
        }
    }

    fn carry_everything(&mut self) {
        self.carry_over(|_| true);
    }

    /// Delivers all in-flight data on the selected routes.
    pub(super) fn carry_over(&mut self, some: impl Fn(&Route) -> bool) {
        let routes: Vec<Route> = self.routes().into_iter().filter(|route| some(route)).collect();
        for route in routes.iter().copied() {
            if self.stream_of(route).is_none() {
                self.open_stream(route);
            }
        }
        let mut is_idle = false;
        for pass in 0..12 {
            self.instant += Duration::from_millis(400);
            if is_idle {
                continue;
            }
            for assignment in self.assignments.keys().copied().collect::<Vec<_>>() {
                self.learn(assignment, usize::MAX);
            }
            for route in routes.iter().copied() {
                while self.stream_of(route).is_some_and(|stream| !stream.down.is_empty()) {
                    self.carry_down(route);
                }
                self.tick_link(route);
                if self.stream_of(route).is_none() {
                    self.open_stream(route);
                }
                while let Some(batch) = self.stream_of(route).and_then(|s| s.up.pop_front()) {
                    self.receive(route, receiver::Event::Batch(Box::new(batch), 0));
                }
            }
            self.finish_fallbacks();
            // The known seeds of injected bugs and of homes depend on running every pass.
            let is_known = self.mesh.compares_all || self.homes.is_some();
            let may_stop = self.profile.splits || self.has_typed_writes() || !is_known;
            is_idle = may_stop && pass > 0 && self.are_idle(&routes);
            for at in self.groups() {
                while self.calls.get(&at).is_some_and(|calls| !calls.is_empty()) {
                    self.serve(at);
                    self.clusters[at.0][at.1].commit_all(&mut self.rng);
                    self.witness(at);
                    self.answers();
                }
            }
            for at in self.groups() {
                self.record_acks(at);
                self.clusters[at.0][at.1].commit_all(&mut self.rng);
                self.witness(at);
            }
        }
    }
}

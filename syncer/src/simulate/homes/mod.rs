//! Histories of a home namespace in three clusters. To the usual faults they add switchovers,
//! also concurrent and aborted ones, failovers, interrupted and repeated failbacks, and clusters
//! that lose their state or some rows. Every client write adds a field of its own to a hash and
//! reads the hash back. In the same entry it runs commands of any type on two other keys of that
//! slot. The invariants:
//! * `one_writer`: of the clusters that are not fenced, at most one accepts writes to a slot.
//! * `no_lost_write`: a write sees every write that was acknowledged before it, and in the end all
//!   clusters have them. Only a write that at some time was in fenced clusters alone may be lost,
//!   and only by a failback or with its disk.
//! * `equals_model`: before and after each write, and in the end in every cluster, those keys have
//!   the values and expiries that one Redis has after the writes that were not lost (`values`).
//! * `token_arrived`, `token_lost`: what a group answers to a write's token is true (`tokens`).
//! * `cut_off_stays_out`: what a fenced home writes after another has opened reaches no other
//!   cluster, nor does what a cluster writes after it has lost its state.
//! * `last_copy_survives`: during its failback a cluster keeps every write that its peers have too.
//! * `changes_are_listed`: a full sync of the changed keys leaves out no row that differs.
//! * `stuck`, `converge`: in the end one home is open, and all clusters show the same data.
//!
//! A key is exempt from `equals_model` if a fenced home changed an expiry that passed in the others,
//! or if a fence or a failback interrupted a full sync that had delivered a part of its last writes.
//! Repairs drop rows also during a fence, or just after a split.

mod accidents;
mod repairs;
mod values;
pub(super) mod workload;

use super::commands::{self, KEYS};
use super::tokens::Tokens;
use super::world::{Broken, OFFSET_MAX_MS, Step, World, origin};
use super::{SETTLE_ROUNDS, event_log};
use bytes::Bytes;
use flotilla_base::flaws::{self, Flaw, LaterFlaw};
use flotilla_group::leader::Work;
use flotilla_group::messages::exec::Outcome;
use flotilla_group::messages::split::SplitGate;
use flotilla_group::sync::home::{HomeRow, LocalRow};
use flotilla_model::view::{Overlay, View};
use flotilla_model::{Type, keys};
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::{Discard, Home, NamespaceHome};
use flotilla_topology::ids::{NamespaceId, Origin};
use flotilla_topology::slot::Slot;
use std::collections::BTreeSet;
use tokio::sync::oneshot;
use values::Values;

pub(super) const CLUSTERS: usize = 3;
/// The keys in use. They lie in different groups wherever a cluster has several.
const KEYS_USED: usize = 3;
/// After this many failbacks in a history, a running one is no longer started again.
const REPEATS_MAX: usize = 6;

/// Whether only these histories can expose an injected bug.
pub fn exposes(flaw: Flaw) -> bool {
    matches!(
        flaw,
        Flaw::HomeOpensEarly
            | Flaw::HomeAnyEpoch
            | Flaw::HomeUnreconciled
            | Flaw::HomeKeepsCutOff
            | Flaw::HomeReopensAlone
            | Flaw::LostStateTrusted
            | Flaw::FailbackDeletesFirst
    )
}

/// Like [`exposes`].
#[doc(hidden)]
pub fn exposes_later(flaw: LaterFlaw) -> bool {
    flaw == LaterFlaw::EarlyWatermarksDropped
}

/// What happened in a history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tally {
    /// Acknowledged writes.
    pub writes: usize,
    /// Acknowledged writes whose predecessor in the same key was acknowledged by another cluster.
    pub handovers: usize,
    /// Acknowledged writes of a fenced home that had a successor.
    pub cut_off: usize,
    /// How often a cluster was rewound.
    pub failbacks: usize,
}

/// Runs one history. If an invariant is given, a history that breaks another one first has passed.
pub fn run(seed: u64, flaw: Option<Flaw>, only: Option<&str>) -> Result<Tally, Broken> {
    let mut world = World::with_homes(seed, false);
    match flaws::with(flaw, || world.home_history()) {
        Err(broken) if only.is_none_or(|only| only == broken.invariant) => Err(broken),
        _ => Ok(world.homes().tally),
    }
}

/// Runs one history, and returns its event log and how it ended.
pub fn trace(seed: u64, flaw: Option<Flaw>) -> (Vec<String>, Result<(), Broken>) {
    let mut world = World::with_homes(seed, true);
    let end = flaws::with(flaw, || world.home_history());
    let lines =
        world.event_log.take().map(|event_log: event_log::EventLog| event_log.end(&world.clusters));
    (lines.unwrap_or_default(), end)
}

#[derive(Debug, Clone, Copy)]
struct Write {
    id: usize,
    key: &'static str,
    cluster: usize,
    /// A fenced home evaluated it after another had opened.
    cut_off: bool,
    /// At some time since its acknowledgement, only fenced or rejoining clusters had it.
    at_risk: bool,
}

/// A write whose reply has not come yet.
struct InFlight {
    write: Write,
    /// The write must see this many of the acknowledged writes.
    follows: usize,
    /// Another live cluster that was open when it was evaluated.
    rival: Option<usize>,
    reply: oneshot::Receiver<Vec<Outcome>>,
}

/// The operators' and the clients' side of a history.
#[derive(Default)]
pub(super) struct Homes {
    /// What each cluster's PD has in its map.
    maps: [Option<NamespaceHome>; CLUSTERS],
    next_id: usize,
    in_flight: Vec<InFlight>,
    /// In the order of their replies.
    acknowledged: Vec<Write>,
    /// The clusters that were neither fenced nor rejoining at the last check.
    settled: Vec<usize>,
    /// The incarnations in which clusters have lost their state.
    lost: Vec<Origin>,
    /// The clusters that have not rejoined since.
    forgetful: BTreeSet<usize>,
    /// The cluster that fails back, and the writes that it must keep meanwhile.
    kept: Option<(usize, Vec<Write>)>,
    /// The clusters in which a repair has dropped rows.
    repaired: BTreeSet<usize>,
    /// Leaves out typed writes, long fences and repairs among faults, as the regression seeds need.
    adds_fields_only: bool,
    values: Values,
    pub(super) tokens: Tokens,
    tally: Tally,
}

impl Write {
    fn field(self) -> String {
        format!("w{}", self.id)
    }

    /// The row of its field.
    fn row(self) -> Bytes {
        let key = self.key.as_bytes();
        keys::element(Slot::of(key), key, Type::Hash, self.field().as_bytes())
    }
}

fn broken<T>(invariant: &'static str, what: String) -> Step<T> {
    Err(Broken { invariant, what })
}

impl World {
    pub(super) fn homes(&mut self) -> &mut Homes {
        self.homes.as_mut().expect("this history has a home namespace")
    }

    pub(super) fn has_typed_writes(&self) -> bool {
        self.homes.as_ref().is_some_and(|homes| !homes.adds_fields_only)
    }

    pub(super) fn home_history(&mut self) -> Step {
        let mut mesh_pace = 0;
        if self.has_typed_writes() {
            self.homes().values = Values::new(&mut self.rng);
            mesh_pace = self.rng.pick(&[0, 2, 6]);
            self.maybe_start_cold();
        }
        if self.rng.chance(70) {
            // Created with a home everywhere. Otherwise all clusters write until the first one.
            let home = Home { epoch: 1, cluster: origin(self.rng.roll(CLUSTERS)).cluster };
            (0..CLUSTERS).for_each(|cluster| self.assign(cluster, home));
            self.publish_maps();
            self.carry_over(|_| true);
        }
        let (switchovers, deliveries) = (self.rng.pick(&[5, 12, 40]), 1 + self.rng.roll(4));
        let (least, spread) = match (self.profile.splits, self.has_typed_writes()) {
            (true, _) => (120, 160),
            (false, true) => (150, 350),
            (false, false) => (200, 500),
        };
        for _ in 0..least + self.rng.roll(spread) {
            self.step(false)?;
            (0..deliveries).for_each(|_| self.deliver_some());
            if self.has_typed_writes() {
                self.advance_moves(mesh_pace);
                self.maybe_collect()?;
                self.step_repairs()?;
            }
            let may_fence = |world: &World| world.profile.fences > 0 && world.allows_fences();
            match self.rng.roll(1000) {
                0..350 => self.write_somewhere()?,
                350..600 => self.publish_map_to_some_group(),
                600..606 if may_fence(self) => self.fail_over(),
                606..612 if may_fence(self) => self.lose_state(),
                612..630 => self.tell_home(),
                630..640 if may_fence(self) && self.profile.splits => self.lose_state(),
                roll if roll >= 1000 - switchovers => self.switch_over(),
                _ => {}
            }
            self.check_homes()?;
        }
        self.end_faults();
        if self.has_typed_writes() && (self.profile.fences > 0 || self.rng.chance(40)) {
            self.long_fence()?;
        }
        self.settle_homes()?;
        if self.profile.splits && self.rng.chance(20) {
            self.lose_state_after_split()?;
        }
        if self.rng.chance(30) {
            self.lose_rows()?;
        }
        self.check_end()?;
        self.check_field_indexes()?;
        self.check_values()?;
        self.check_tokens_settled()?;
        self.note_compared_keys();
        match self.partial_syncs().flatten().next() {
            Some(row) => broken("changes_are_listed", format!("a full sync left out {row:?}")),
            None => Ok(()),
        }
    }

    fn settle_homes(&mut self) -> Step {
        self.switch_over();
        self.settle_mesh()?;
        self.publish_maps();
        self.settle(SETTLE_ROUNDS)?;
        self.finish_refills()?;
        self.check_homes()?;
        self.check_refilled()?;
        self.check_values()?;
        self.check_succeeded()
    }

    fn partial_syncs(&self) -> impl Iterator<Item = &Option<keys::RowKey>> {
        (0..CLUSTERS).flat_map(|it| self.groups_ever(it)).flat_map(|group| &group.partial_syncs)
    }

    // ---- operators ----

    fn assign(&mut self, cluster: usize, home: Home) {
        let map = &mut self.homes().maps[cluster];
        if map.as_ref().is_none_or(|known| known.home < home) {
            let (namespace, name) = (NamespaceId(1), home.cluster.to_string());
            let discard = map.as_ref().and_then(|known| known.discard);
            *map = Some(NamespaceHome { namespace, home, name, failed_over_from: None, discard });
            self.log(|| format!("the map of cluster {cluster} has {home:?}"));
        }
    }

    fn publish_map(&mut self, at: (usize, usize)) {
        if let Some(order) = self.homes().maps[at.0].clone() {
            self.submit(at, Work::Home { order });
        }
    }

    fn publish_map_to_some_group(&mut self) {
        let at = self.rng.pick(&self.groups());
        self.publish_map(at);
        self.maybe_commit(at);
    }

    fn publish_maps(&mut self) {
        for at in self.groups() {
            self.publish_and_commit(at);
        }
    }

    fn publish_and_commit(&mut self, at: (usize, usize)) {
        self.clusters[at.0][at.1].commit_all(&mut self.rng);
        self.publish_map(at);
        self.clusters[at.0][at.1].commit_all(&mut self.rng);
    }

    /// The greatest assignment in the maps of the live clusters.
    fn latest_home(&self) -> Option<Home> {
        self.mesh.live().into_iter().filter_map(|cluster| self.home_in_map(cluster)).max()
    }

    pub(super) fn home_in_map(&self, cluster: usize) -> Option<Home> {
        Some(self.homes.as_ref()?.maps[cluster].as_ref()?.home)
    }

    pub(super) fn is_home(&self, cluster: usize) -> bool {
        self.latest_home().is_some_and(|home| home.cluster == origin(cluster).cluster)
    }

    /// One operator, or two at once. Choosing the previous home aborts a switchover.
    fn switch_over(&mut self) {
        let epoch = self.latest_home().map_or(1, |home| home.epoch + 1);
        for _ in 0..if self.rng.chance(30) { 2 } else { 1 } {
            let target = self.rng.pick(&self.settled());
            self.assign(target, Home { epoch, cluster: origin(target).cluster });
        }
    }

    fn fail_over(&mut self) {
        let Some(home) = self.latest_home() else { return };
        let (lost, live) = (usize::from(home.cluster.0) - 1, self.mesh.live());
        if self.mesh.moving().is_none() && live.len() > 1 && live.contains(&lost) {
            self.begin_fence(lost);
            self.switch_over();
        }
    }

    /// Sometimes runs a failback for a rejoining cluster that needs one. Returns whether it did.
    pub(super) fn fail_back(&mut self) -> bool {
        let returning = self.mesh.moving().filter(|cluster| self.mesh.live().contains(cluster));
        let Some(cluster) = returning.filter(|_| self.rng.chance(15)) else { return false };
        let rows = |of: usize| (0..self.clusters[of].len()).map(move |group| (of, group));
        let peers = || self.settled().into_iter().flat_map(rows).filter_map(|at| self.home_row(at));
        let marks = peers().filter_map(|row| row.cut_off.get(&origin(cluster).cluster).copied());
        let marks = marks.chain(rows(cluster).map(|at| self.local_row(at).cut_off_ms));
        let discarded = rows(cluster).map(|at| self.home_row(at).map_or(0, |it| it.discarded_ms));
        let discarded_ms = discarded.min().unwrap_or(0);
        let due = marks.max().filter(|at_ms| *at_ms > discarded_ms);
        let home = peers().map(|row| row.statement.home).max();
        let is_running = rows(cluster).any(|at| self.local_row(at).rewinding);
        let may_repeat = is_running && self.homes().tally.failbacks < REPEATS_MAX;
        let repeated = (may_repeat && self.rng.chance(10)).then_some(discarded_ms + 1);
        let Some((cut_off_ms, home)) = due.or(repeated).zip(home) else { return false };
        self.log(|| format!("cluster {cluster} undoes what was cut off at {cut_off_ms}"));
        let mut kept = self.homes().acknowledged.clone();
        let everywhere = [self.settled(), vec![cluster]].concat();
        kept.retain(|write| everywhere.iter().all(|at| self.shows(*at, *write)));
        self.homes().kept = Some((cluster, kept));
        self.homes().tally.failbacks += 1;
        // The new incarnation ends every connection, so no snapshot from before it is opened.
        self.full_syncs.retain(|sync| sync.to.0 != cluster);
        self.note_partial_writes_of(&[cluster]);
        // Restarting a cluster takes longer than clocks differ.
        self.now_ms = self.now_ms.max(cut_off_ms) + 2 * OFFSET_MAX_MS as u64 + 1;
        self.assign(cluster, home);
        self.begin_return(cluster);
        let incarnation = self.clusters[cluster][0].context.origin.incarnation;
        if let Some(map) = &mut self.homes().maps[cluster] {
            map.discard = Some(Discard { incarnation, cut_off_ms });
        }
        (0..self.clusters[cluster].len()).for_each(|at| self.publish_and_commit((cluster, at)));
        true
    }

    // ---- clients ----

    fn write_somewhere(&mut self) -> Step {
        let cluster = self.rng.roll(CLUSTERS);
        self.write_in(cluster)
    }

    fn write_in(&mut self, cluster: usize) -> Step {
        let key = KEYS[self.rng.roll(KEYS_USED)];
        let at = self.place(cluster, key);
        let live = self.mesh.live();
        let open =
            live.iter().copied().find(|other| *other != cluster && self.is_open(*other, key));
        let has_home = self.clusters[at.0][at.1].leader.policy.has_home;
        let (is_checked, is_live) = (has_home && live.contains(&cluster), live.contains(&cluster));
        let homes = self.homes();
        let is_forgetful = homes.forgetful.contains(&cluster) && !is_checked;
        let cut_off = is_forgetful || (has_home && !is_live && open.is_some());
        homes.next_id += 1;
        let write = Write { id: homes.next_id, key, cluster, cut_off, at_risk: false };
        let follows = if is_checked { homes.acknowledged.len() } else { 0 };
        let line = match cut_off && self.rng.chance(30) {
            true => format!("DEL {key}"),
            false => format!("HSET {key} {} 1", write.field()),
        };
        let typed = self.draw_typed(write, is_checked)?;
        let mut lines = typed.as_ref().map_or(Vec::new(), |typed| typed.lines.clone());
        lines.extend([line, format!("HKEYS {key}")]);
        let commands = lines.iter().map(|line| commands::parse(line)).collect();
        let (answer, reply) = oneshot::channel();
        self.submit(at, Work::Exec { commands, answer });
        self.log(|| format!("{at:?}: {}", lines.join("; ")));
        typed.map_or(Ok(()), |typed| self.record_typed(typed, is_checked))?;
        let rival = open.filter(|_| is_checked);
        self.homes().in_flight.push(InFlight { write, follows, rival, reply });
        self.maybe_commit(at);
        Ok(())
    }

    fn take_replies(&mut self) -> Step {
        for mut flight in std::mem::take(&mut self.homes().in_flight) {
            match flight.reply.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => self.homes().in_flight.push(flight),
                Ok(outcomes) => {
                    if let [.., Outcome::Done(Reply::Int(_)), Outcome::Done(seen)] = &outcomes[..] {
                        self.acknowledge(&flight, seen)?;
                    }
                }
                Err(oneshot::error::TryRecvError::Closed) => {}
            }
        }
        Ok(())
    }

    fn acknowledge(&mut self, flight: &InFlight, seen: &Reply) -> Step {
        let write = Write { at_risk: !self.is_held(flight.write), ..flight.write };
        if let Some(rival) = flight.rival {
            return broken("one_writer", format!("{write:?} while cluster {rival} was open"));
        }
        let (Reply::Array(seen) | Reply::Set(seen)) = seen else {
            return broken("semantic", format!("HKEYS replied {seen:?}"));
        };
        let homes = self.homes();
        let needed = |earlier: &&Write| earlier.key == write.key && !earlier.at_risk;
        let is_missing = |earlier: &&Write| !seen.contains(&Reply::Bulk(earlier.field().into()));
        let earlier = homes.acknowledged[..flight.follows].iter();
        if let Some(missing) = earlier.filter(needed).find(is_missing) {
            return broken("no_lost_write", format!("{write:?} did not see {missing:?}"));
        }
        let last = homes.acknowledged.iter().rfind(|earlier| earlier.key == write.key);
        let is_handover = flight.follows > 0 && last.is_some_and(|it| it.cluster != write.cluster);
        homes.tally.writes += 1;
        homes.tally.handovers += usize::from(is_handover);
        homes.tally.cut_off += usize::from(write.cut_off);
        homes.acknowledged.push(write);
        self.issue_token(self.place(write.cluster, write.key), write.key, write.row());
        Ok(())
    }

    // ---- checks ----

    pub(super) fn place(&self, cluster: usize, key: &str) -> (usize, usize) {
        (cluster, self.group_of(cluster, Slot::of(key.as_bytes())))
    }

    /// The committed row.
    fn home_row(&self, at: (usize, usize)) -> Option<HomeRow> {
        let rows = &self.clusters[at.0][at.1].state.rows;
        HomeRow::read(&View::new(rows, &mut Overlay::new())).expect("rows in memory can be read")
    }

    fn local_row(&self, at: (usize, usize)) -> LocalRow {
        let rows = &self.clusters[at.0][at.1].state.rows;
        LocalRow::read(&View::new(rows, &mut Overlay::new())).expect("rows in memory can be read")
    }

    fn is_open(&self, cluster: usize, key: &str) -> bool {
        let at = self.place(cluster, key);
        let incarnation = self.clusters[at.0][at.1].context.origin.incarnation;
        self.home_row(at).is_some_and(|row| row.is_open(incarnation))
    }

    /// The clusters that are neither fenced nor rejoining. There always is one.
    pub(super) fn settled(&self) -> Vec<usize> {
        self.mesh.live().into_iter().filter(|at| Some(*at) != self.mesh.moving()).collect()
    }

    fn stores(&self, cluster: usize, write: Write) -> bool {
        let at = self.place(cluster, write.key);
        self.clusters[at.0][at.1].state.rows.contains_key(&write.row())
    }

    fn shows(&mut self, cluster: usize, write: Write) -> bool {
        let at = self.place(cluster, write.key);
        let shown = commands::inspect_key(&mut self.clusters[at.0][at.1], write.key, self.now_ms);
        self.stores(cluster, write) && shown.join(" ").split(' ').any(|word| word == write.field())
    }

    fn is_held(&self, write: Write) -> bool {
        self.settled().into_iter().any(|cluster| self.stores(cluster, write))
    }

    fn check_homes(&mut self) -> Step {
        let settled = self.settled();
        if let Some((cluster, kept)) = self.homes().kept.take() {
            if let Some(write) = kept.iter().find(|write| !self.stores(cluster, **write)) {
                return broken(
                    "last_copy_survives",
                    format!("cluster {cluster} dropped {write:?}"),
                );
            }
            self.homes().kept = (self.mesh.moving() == Some(cluster)).then_some((cluster, kept));
        }
        if settled != self.homes().settled {
            self.note_risks();
            let mut writes = std::mem::take(&mut self.homes().acknowledged);
            writes.iter_mut().for_each(|write| write.at_risk |= !self.is_held(*write));
            let leaked = writes.iter().copied().find(|it| it.cut_off && self.is_held(*it));
            (self.homes().acknowledged, self.homes().settled) = (writes, settled.clone());
            if let Some(write) = leaked {
                return broken("cut_off_stays_out", format!("{write:?} is in {settled:?}"));
            }
        }
        // Once a group has rejoined it may be open again, even if its cluster is fenced once more.
        let has_rejoined = |cluster: &usize| {
            let is_new = !self.has_lost(self.clusters[*cluster][0].context.origin);
            settled.contains(cluster)
                || (is_new && KEYS.iter().any(|it| self.is_open(*cluster, it)))
        };
        let rejoined: Vec<usize> = (0..CLUSTERS).filter(has_rejoined).collect();
        self.homes().forgetful.retain(|cluster| !rejoined.contains(cluster));
        self.take_replies()?;
        self.check_tokens()?;
        for key in &KEYS[..KEYS_USED] {
            let live = self.mesh.live().into_iter();
            let open: Vec<usize> = live.filter(|cluster| self.is_open(*cluster, key)).collect();
            let unaware = |cluster: &usize| {
                let at = self.place(*cluster, key);
                // A child gets the row when it opens, and accepts no write before that.
                self.home_row(at).is_none() && self.clusters[at.0][at.1].gate != SplitGate::Staged
            };
            if open.len() > 1 || (open.len() == 1 && settled.iter().any(unaware)) {
                return broken("one_writer", format!("{key} is open in {open:?} of {settled:?}"));
            }
        }
        Ok(())
    }

    fn check_end(&mut self) -> Step {
        let rows: Vec<_> = self.groups().into_iter().map(|at| (at, self.home_row(at))).collect();
        let home = rows.iter().filter_map(|(_, row)| Some(row.as_ref()?.statement.home)).max();
        for (at, row) in &rows {
            let own = self.clusters[at.0][at.1].context.origin;
            let is_right = |row: &HomeRow| {
                let is_home = row.statement.home.cluster == own.cluster;
                Some(row.statement.home) == home
                    && row.is_open(own.incarnation) == is_home
                    && row.cut_off.is_empty()
                    // Otherwise no syncer would find a position to ship the log from.
                    && row.discarded_by <= self.clusters[at.0][at.1].state.meta.own
            };
            if !row.as_ref().is_some_and(is_right) {
                return broken("stuck", format!("{at:?} has {row:?} under {home:?}"));
            }
        }
        let homes = self.homes();
        let may_lose = homes.tally.failbacks > 0 || !homes.lost.is_empty();
        let writes = homes.acknowledged.clone();
        for key in &KEYS[..KEYS_USED] {
            let shown = [0, 1, 2].map(|cluster| {
                let at = self.place(cluster, key);
                commands::inspect_key(&mut self.clusters[at.0][at.1], key, self.now_ms).join(" ")
            });
            if shown.iter().any(|one| *one != shown[0]) {
                return broken("converge", format!("{key} is {shown:?}"));
            }
            for write in writes.iter().filter(|write| write.key == *key) {
                match shown[0].split(' ').any(|word| word == write.field()) {
                    true if write.cut_off => {
                        return broken("cut_off_stays_out", format!("{write:?} is everywhere"));
                    }
                    false if !(write.cut_off || (write.at_risk && may_lose)) => {
                        return broken("no_lost_write", format!("{write:?} is gone in the end"));
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulate::first_broken;
    use parking_lot::Mutex;

    const SEEDS: u64 = 200;

    #[test]
    fn one_cluster_writes_at_a_time_and_no_write_is_lost() {
        let tallies = Mutex::new(Vec::new());
        let history = |seed| run(seed, None, None).map(|tally| tallies.lock().push(tally));
        if let (_, Some((seed, broken))) = first_broken(1, 140, history) {
            panic!("seed {seed}:\n{}\n{broken:?}", trace(seed, None).0.join("\n"));
        }
        let sum = |of: fn(&Tally) -> usize| tallies.lock().iter().map(of).sum::<usize>();
        let totals = [sum(|it| it.handovers), sum(|it| it.cut_off), sum(|it| it.failbacks)];
        println!("{} writes; handovers, cut off, failbacks: {totals:?}", sum(|it| it.writes));
        assert!(totals.iter().all(|total| *total >= 10), "the histories are too tame: {totals:?}");
    }

    #[test]
    fn rewinds_survive_stale_snapshots_and_replaced_sources() {
        let mut partial = 0;
        for seed in [805, 1202, 1369, 3443, 6220] {
            let partial_syncs = [true, false].map(|compares_all| {
                let mut world = World::with_homes(seed, false);
                world.mesh.compares_all = compares_all;
                world.homes().adds_fields_only = true;
                assert!(world.home_history().is_ok(), "seed {seed}");
                world.partial_syncs().count()
            });
            assert_eq!(partial_syncs[0], 0);
            partial += partial_syncs[1];
        }
        assert!(partial >= 10, "only {partial} full syncs compared the changed keys");
    }

    #[test]
    fn failbacks_end_among_incomplete_copies_and_snapshots_from_before_the_fence() {
        for seed in [170, 3162, 4328, 5425, 6753, 9816, 10085, 14193] {
            assert_eq!(run(seed, None, None).map(drop), Ok(()), "seed {seed}");
        }
    }

    #[test]
    fn a_failback_ends_although_no_peer_could_vet_its_source() {
        assert_eq!(run(18_296, None, None).map(drop), Ok(()));
    }

    #[test]
    fn wrong_rules_for_homes_are_found() {
        for (flaw, invariant) in [
            (Flaw::HomeOpensEarly, "one_writer"),
            (Flaw::HomeAnyEpoch, "one_writer"),
            (Flaw::HomeKeepsCutOff, "cut_off_stays_out"),
            (Flaw::HomeReopensAlone, "one_writer"),
            (Flaw::LostStateTrusted, "cut_off_stays_out"),
            (Flaw::FailbackDeletesFirst, "last_copy_survives"),
        ] {
            let breaks = |seed| run(seed, Some(flaw), Some(invariant)).is_err();
            assert!((1..5 * SEEDS).any(breaks), "{flaw:?} does not break {invariant}");
        }
    }

    #[test]
    fn an_expiry_that_comes_back_and_a_token_refused_in_error_are_found() {
        // Each search starts at a seed that is known to end it.
        for (flaw, invariant, first) in [
            (LaterFlaw::RemovedExpiryRejoins, "equals_model", 168),
            (LaterFlaw::EarlyWatermarksDropped, "token_lost", 18),
        ] {
            let breaks =
                |seed| flaws::with_later(flaw, || run(seed, None, Some(invariant)).map(drop));
            let (_, found) = first_broken(first, 10 * SEEDS, breaks);
            let (seed, _) = found.unwrap_or_else(|| panic!("{flaw:?} does not break {invariant}"));
            assert_eq!(run(seed, None, None).map(drop), Ok(()), "seed {seed} without {flaw:?}");
        }
    }
}

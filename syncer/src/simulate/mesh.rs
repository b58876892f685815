//! Simulated fences and rejoins: the combined actions of the operators and PDs of all clusters, for
//! one cluster at a time.
//!
//! Fence: every surviving cluster refuses the fenced cluster's streams. The survivors then
//! full-sync with each other, so that each holds the union of its writes, and after that it no
//! longer counts. Rejoin: every live cluster counts it again. It starts a new incarnation, merges
//! the state of every live cluster while dropping already-deleted rows, and sends them its own
//! state; each group does so independently, as soon as it may. Groups learn of a fence or rejoin
//! one at a time. In some histories the rejoining cluster is fenced again before it has reached all
//! the others.

use super::commands::KEYS;
use super::group::SimGroup;
use super::merge::FullSync;
use super::world::{Broken, OFFSET_MAX_MS, Step, World, origin};
use flotilla_base::flaws::{self, Flaw};
use flotilla_group::leader::Work;
use flotilla_group::sync::cursor;
use flotilla_group::sync::incarnation::IncarnationState;
use flotilla_group::sync::live_set::{self, LiveSet};
use flotilla_model::view::{Overlay, View};
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, Origin};
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::{Hlc, Stamp};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::oneshot;

/// The most steps that a fence or a rejoin may take.
const MOVES_MAX: usize = 100_000;
/// After this many steps, a rejoin is taken to wait for something else.
const MOVES_OF_PATIENCE: usize = 1_000;

/// A group, as its cluster's index and its own.
type At = (usize, usize);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PeerStatus {
    Live,
    Fenced,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Barring,
    Levelling,
    Returning,
    Exchanging,
}

struct Transition {
    cluster: usize,
    phase: Phase,
    exchange: Exchange,
}

/// Full syncs that run one at a time, and are repeated until they complete.
#[derive(Default)]
pub(super) struct Exchange {
    /// The pending full syncs, as (source, target).
    pub(super) pairs: BTreeSet<(At, At)>,
    merge: Option<((At, At), FullSync)>,
}

impl Exchange {
    /// Keeps only the full syncs between these sending and receiving clusters.
    pub(super) fn retain(&mut self, keeps: impl Fn(usize, usize) -> bool) {
        self.pairs.retain(|(from, to)| keeps(from.0, to.0));
        self.merge = self.merge.take().filter(|(pair, _)| self.pairs.contains(pair));
    }
}

/// The timestamps of a fenced cluster's writes that the others may not see until it rejoins.
struct Unseen {
    cluster: ClusterId,
    /// By slot, the timestamp up to which all surviving clusters have its writes.
    seen: BTreeMap<Slot, Stamp>,
    until: Stamp,
    /// When it began to rejoin, in milliseconds.
    returned_ms: Option<u64>,
}

impl Unseen {
    fn has(&self, slot: Slot, stamp: Stamp) -> bool {
        let seen = self.seen.get(&slot).copied().unwrap_or(Stamp::ZERO);
        self.cluster == stamp.cluster && seen < stamp && stamp <= self.until
    }
}

/// The state of fences and rejoins.
pub(super) struct Mesh {
    pub(super) version: u64,
    status: Vec<PeerStatus>,
    moving: Option<Transition>,
    /// Whether a rejoining cluster may be fenced again before its rejoin completes.
    refences: bool,
    /// Whether every full sync compares all rows.
    pub(super) compares_all: bool,
    /// The links that carry nothing, as (sender, receiver).
    blocked: BTreeSet<(usize, usize)>,
    /// The number of fences in this history.
    pub(super) fences: usize,
    /// For each fence, the writes whose keys other clusters may have deleted without seeing them.
    unseen: Vec<Unseen>,
}

impl Mesh {
    pub(super) fn new(clusters: usize, refences: bool) -> Mesh {
        Mesh {
            version: 1,
            status: vec![PeerStatus::Live; clusters],
            moving: None,
            refences,
            compares_all: false,
            blocked: BTreeSet::new(),
            fences: 0,
            unseen: Vec::new(),
        }
    }

    pub(super) fn is_blocked(&self, from: usize, to: usize) -> bool {
        self.blocked.contains(&(from, to))
    }

    /// Whether a fenced cluster made this write unseen. A delete whose tombstone was collected in
    /// the meantime cannot remove it.
    pub(super) fn may_outlive_deletes(&self, slot: Slot, stamp: Stamp) -> bool {
        self.unseen.iter().any(|unseen| unseen.has(slot, stamp))
    }

    /// Whether this is an unseen write of a cluster that is still fenced.
    pub(super) fn is_awaited(&self, slot: Slot, stamp: Stamp) -> bool {
        self.fenced().any(|at| origin(at).cluster == stamp.cluster)
            && self.may_outlive_deletes(slot, stamp)
    }

    /// Whether a fenced cluster had begun to rejoin by the time of this write, by any clock.
    pub(super) fn follows_return(&self, stamp: Stamp) -> bool {
        let written_ms = stamp.hlc.ms() + OFFSET_MAX_MS as u64;
        self.unseen.iter().filter_map(|unseen| unseen.returned_ms).any(|ms| ms <= written_ms)
    }

    /// The clusters that are not fenced.
    pub(super) fn live(&self) -> Vec<usize> {
        (0..self.status.len()).filter(|at| self.status[*at] == PeerStatus::Live).collect()
    }

    /// The cluster that is being fenced, or is rejoining.
    pub(super) fn moving(&self) -> Option<usize> {
        self.moving.as_ref().map(|moving| moving.cluster)
    }

    /// The live clusters other than `cluster`.
    fn others(&self, cluster: usize) -> Vec<usize> {
        self.live().into_iter().filter(|at| *at != cluster).collect()
    }

    /// Whether any cluster is fenced.
    pub(super) fn has_fenced(&self) -> bool {
        self.fenced().next().is_some()
    }

    /// Whether no cluster is fenced or rejoining.
    pub(super) fn is_calm(&self) -> bool {
        self.moving.is_none() && !self.has_fenced()
    }

    fn fenced(&self) -> impl Iterator<Item = usize> {
        let all = self.status.iter().enumerate();
        all.filter(|(_, status)| **status != PeerStatus::Live).map(|(at, _)| at)
    }

    /// The unseen writes of a cluster's latest fence.
    fn unseen_of(&mut self, cluster: usize) -> &mut Unseen {
        let own = origin(cluster).cluster;
        let mut unseen = self.unseen.iter_mut().rev();
        unseen.find(|unseen| unseen.cluster == own).expect("it was fenced")
    }

    /// The live set that a cluster's PD sends to its groups.
    fn set_for(&self, own: usize) -> LiveSet {
        let of = |wanted: PeerStatus| {
            let all = self.status.iter().enumerate();
            let some = all.filter(|(at, status)| *at != own && **status == wanted);
            some.map(|(at, _)| origin(at).cluster).collect()
        };
        LiveSet {
            version: self.version,
            live: of(PeerStatus::Live),
            fenced: of(PeerStatus::Fenced),
            ..LiveSet::default()
        }
    }
}

impl World {
    /// Advances the current fence or rejoin, or randomly starts one.
    pub(super) fn step_mesh(&mut self) {
        let live = self.mesh.live();
        if let Some(Transition { cluster, phase, .. }) = self.mesh.moving {
            let returns = matches!(phase, Phase::Returning | Phase::Exchanging);
            let refences = self.mesh.refences && returns && live.len() > 2 && self.rng.chance(4);
            return if refences { self.begin_fence(cluster) } else { self.advance() };
        }
        let fenced: Vec<usize> = self.mesh.fenced().collect();
        // Favour a second fence: two fenced clusters expose bugs that one does not.
        let fence = if fenced.is_empty() { 20 } else { 50 };
        if !fenced.is_empty() && (live.len() < 2 || self.rng.chance(25)) {
            let cluster = self.rng.pick(&fenced);
            self.begin_return(cluster);
        } else if live.len() > 1 && self.allows_fences() && self.rng.chance(fence) {
            let cluster = self.rng.pick(&live);
            self.begin_fence(cluster);
        }
    }

    /// Completes the current fence or rejoin. If there is none, may fence a cluster while its
    /// writes are still in flight. Returns whether any cluster is fenced afterwards.
    pub(super) fn settle_apart(&mut self) -> Step<bool> {
        if self.profile.fences > 0 && self.mesh.moving.is_none() {
            let live = self.mesh.live();
            if live.len() > 2 && self.rng.chance(50) {
                let cluster = self.rng.pick(&live);
                self.begin_fence(cluster);
            }
        }
        self.end_moves()
    }

    /// Completes the current fence or rejoin. Returns whether any cluster is fenced afterwards.
    pub(super) fn end_moves(&mut self) -> Step<bool> {
        for moves in 1..=MOVES_MAX {
            if self.mesh.moving.is_none() {
                break;
            }
            self.advance();
            if moves.is_multiple_of(MOVES_OF_PATIENCE) {
                self.unblock_rewind()?;
            }
        }
        match &self.mesh.moving {
            None => self.check_reconciled().map(|()| self.mesh.has_fenced()),
            Some(Transition { cluster, phase, exchange: Exchange { pairs, .. } }) => Err(Broken {
                invariant: "stuck",
                what: format!(
                    "cluster {cluster}, {phase:?}: unfinished full syncs (from, to): {pairs:?}"
                ),
            }),
        }
    }

    fn is_reconciled(&self, at: At) -> bool {
        let group = &self.clusters[at.0][at.1];
        let reconciled = live_set::is_reconciled(&group.state.rows, group.context.slots);
        reconciled.expect("rows in memory can be read")
    }

    /// Checks that every live group is reconciled after the fences. Otherwise it would never
    /// collect garbage.
    fn check_reconciled(&self) -> Step {
        for (cluster, group) in self.groups() {
            if !self.is_reconciled((cluster, group)) && self.mesh.live().contains(&cluster) {
                let id = self.clusters[cluster][group].context.group;
                let what = format!("cluster {cluster}, group {id}");
                return Err(Broken { invariant: "level", what });
            }
        }
        Ok(())
    }

    /// Completes the current fence or rejoin, and then rejoins every fenced cluster. A split that
    /// they have prevented follows.
    pub(super) fn settle_mesh(&mut self) -> Step {
        while self.end_moves()? {
            let fenced: Vec<usize> = self.mesh.fenced().collect();
            let cluster = self.rng.pick(&fenced);
            self.begin_return(cluster);
        }
        self.ensure_swap()
    }

    /// Runs full syncs between all live clusters (`flotilla link merge`).
    pub(super) fn full_sync_all(&mut self) -> Step {
        let live = self.mesh.live();
        let pairs = self.pairs(&live, &live);
        self.enter(live[0], Phase::Levelling, pairs);
        let before = std::mem::replace(&mut self.mesh.compares_all, true);
        let ended = self.end_moves().map(|_| ());
        self.mesh.compares_all = before;
        ended
    }

    pub(super) fn begin_fence(&mut self, cluster: usize) {
        self.log(|| format!("cluster {cluster} is fenced"));
        self.mesh.fences += 1;
        if self.mesh.moving.is_some() {
            self.end_unseen(cluster); // its rejoin did not complete
        }
        let until = Stamp { hlc: Hlc(u64::MAX), cluster: origin(cluster).cluster };
        let unseen =
            Unseen { cluster: until.cluster, seen: BTreeMap::new(), until, returned_ms: None };
        self.mesh.unseen.push(unseen);
        self.mesh.status[cluster] = PeerStatus::Fenced;
        self.mesh.version += 1;
        // The fenced cluster may keep sending until each group refuses its streams.
        let silent = self.rng.chance(50);
        self.block(cluster, silent);
        let others = self.mesh.others(cluster);
        let reconciles = !flaws::has(Flaw::NoLevel);
        let pairs = if reconciles { self.pairs(&others, &others) } else { BTreeSet::new() };
        self.enter(cluster, Phase::Barring, pairs);
    }

    /// Blocks all links to a cluster and, if it is `silent`, all links from it.
    pub(super) fn block(&mut self, cluster: usize, silent: bool) {
        for other in (0..self.clusters.len()).filter(|other| *other != cluster) {
            self.mesh.blocked.insert((other, cluster));
            if silent {
                self.mesh.blocked.insert((cluster, other));
            }
        }
        for route in self.routes() {
            if self.mesh.is_blocked(route.from, route.to) {
                self.break_stream(route);
            }
        }
    }

    /// By slot, the watermark of `cluster` that every survivor has after reconciliation. A group
    /// reaches the greater of its own watermark and of any survivor's minimum over the groups that
    /// share its slots. The watermark of a split's parent holds for its children too.
    fn seen_of(&self, cluster: usize, others: &[usize]) -> BTreeMap<Slot, Stamp> {
        let seen_from = |source: &SimGroup, slot: Slot| {
            let levels = others.iter().map(|own| {
                let at = &self.clusters[*own][self.group_of(*own, slot)];
                let shared = source.context.slots.common(&at.context.slots);
                let shared = shared.expect("both have the slot");
                let of = |other: &usize| {
                    let groups = self.clusters[*other].iter();
                    let sharing = groups.filter(|group| group.context.slots.intersects(&shared));
                    sharing.map(|group| watermark_of(group, source.context.group)).min()
                };
                let given = others.iter().filter_map(of).max().unwrap_or(Stamp::ZERO);
                given.max(watermark_of(at, source.context.group))
            });
            levels.min()
        };
        let slots = KEYS.iter().map(|key| Slot::of(key.as_bytes()));
        let seen = slots.map(|slot| {
            let sources = self.groups_ever(cluster).filter(|it| it.context.slots.contains(slot));
            (slot, sources.filter_map(|it| seen_from(it, slot)).max().unwrap_or(Stamp::ZERO))
        });
        seen.collect()
    }

    pub(super) fn begin_return(&mut self, cluster: usize) {
        self.mesh.unseen_of(cluster).returned_ms.get_or_insert(self.now_ms);
        self.mesh.status[cluster] = PeerStatus::Live;
        self.mesh.version += 1;
        for group in 0..self.clusters[cluster].len() {
            let state = &mut self.clusters[cluster][group];
            let incarnation = state.context.origin.incarnation.0 + 1;
            let next = Origin { incarnation: Incarnation(incarnation), ..state.context.origin };
            state.restart_at_incarnation(&mut self.rng, next);
            self.witness((cluster, group));
            for syncer in 0..self.profile.syncers {
                self.start_assignment(cluster, group, syncer);
            }
        }
        self.log(|| format!("cluster {cluster} returns"));
        self.end_split(cluster);
        let others = self.mesh.others(cluster);
        // Full syncs may reach the rejoining cluster before its groups have applied the new
        // incarnation.
        let pairs = self.pairs(&others, &[cluster]);
        self.enter(cluster, Phase::Returning, pairs);
    }

    fn enter(&mut self, cluster: usize, phase: Phase, pairs: BTreeSet<(At, At)>) {
        self.log(|| format!("cluster {cluster}: {phase:?}"));
        self.mesh.moving =
            Some(Transition { cluster, phase, exchange: Exchange { pairs, merge: None } });
    }

    fn advance(&mut self) {
        self.note_partial_writes();
        if self.homes.is_some() && self.fail_back() {
            return;
        }
        let Some(moving) = &self.mesh.moving else { return };
        let (cluster, phase) = (moving.cluster, moving.phase);
        let others = self.mesh.others(cluster);
        let done = match phase {
            Phase::Barring => {
                // A full sync may reach a group before the fence does.
                while self.rng.chance(80) && !self.merge_pairs() {}
                self.send_live_set(&others)
            }
            Phase::Returning => {
                if self.rng.chance(50) {
                    self.merge_pairs();
                }
                self.send_live_set(&self.mesh.live())
            }
            Phase::Levelling => self.merge_pairs(),
            Phase::Exchanging => {
                self.repeat_voided_syncs(cluster, &others);
                self.merge_pairs()
            }
        };
        if !done {
            return;
        }
        match phase {
            Phase::Barring => {
                self.block(cluster, true);
                let seen = self.seen_of(cluster, &others);
                self.mesh.unseen_of(cluster).seen = seen;
                // PD repeats every full sync, but a reconciled group must not depend on that.
                let mut pairs = self.pairs(&others, &others);
                pairs.retain(|(_, to)| !self.is_reconciled(*to));
                pairs.extend(self.mesh.moving.iter().flat_map(|it| &it.exchange.pairs));
                self.enter(cluster, Phase::Levelling, pairs);
            }
            Phase::Levelling => self.mesh.moving = None,
            Phase::Returning => {
                let back = self.pairs(&[cluster], &others);
                self.log(|| format!("cluster {cluster}: {:?}", Phase::Exchanging));
                if let Some(moving) = &mut self.mesh.moving {
                    moving.phase = Phase::Exchanging;
                    if !flaws::has(Flaw::NoReissue) {
                        moving.exchange.pairs.extend(back);
                    }
                }
            }
            Phase::Exchanging => self.is_back(cluster, &others),
        }
    }

    /// A rewind that changes its source resets the cursors of the first one. A real syncer learns of
    /// that from its log's refusal, but these links are blocked until the cluster is back.
    fn repeat_voided_syncs(&mut self, cluster: usize, others: &[usize]) {
        let mut pairs = self.pairs(others, &[cluster]);
        pairs.retain(|(from, to)| {
            let source = &self.clusters[from.0][from.1].context;
            let cursors = cursor::read_all(&self.clusters[to.0][to.1].state.rows);
            let cursors = cursors.expect("rows in memory can be read");
            cursors.get(&(source.origin, source.group)).is_some_and(|it| it.position.index == 0)
        });
        self.mesh.moving.iter_mut().for_each(|it| it.exchange.pairs.extend(&pairs));
    }

    fn is_back(&mut self, cluster: usize, others: &[usize]) {
        self.end_unseen(cluster);
        self.log(|| format!("cluster {cluster} is back"));
        self.mesh.moving = None;
        for other in others {
            self.mesh.blocked.remove(&(cluster, *other));
            self.mesh.blocked.remove(&(*other, cluster));
        }
    }

    /// Records that the other clusters see this cluster's writes from now on.
    fn end_unseen(&mut self, cluster: usize) {
        let last = self.groups_ever(cluster).map(|group| group.state.meta.own).max();
        self.mesh.unseen_of(cluster).until = last.unwrap_or_default();
    }

    /// Groups of `from` and `to` that share slots.
    pub(super) fn pairs(&self, from: &[usize], to: &[usize]) -> BTreeSet<(At, At)> {
        let places = |clusters: &[usize]| -> Vec<At> {
            let mut places = self.groups();
            places.retain(|(cluster, _)| clusters.contains(cluster));
            places
        };
        let slots = |at: At| self.clusters[at.0][at.1].context.slots;
        let mut pairs = BTreeSet::new();
        for from in places(from) {
            let sharing = places(to).into_iter().filter(|to| to.0 != from.0);
            pairs.extend(
                sharing.filter(|to| slots(from).intersects(&slots(*to))).map(|to| (from, to)),
            );
        }
        pairs
    }

    /// Sends the current live set to the groups of some clusters. Returns whether all have applied
    /// it.
    fn send_live_set(&mut self, clusters: &[usize]) -> bool {
        let mut all = true;
        for at in self.groups() {
            if !clusters.contains(&at.0) || self.follows(at) {
                continue;
            }
            all = false;
            if !self.rng.chance(70) {
                continue; // this group gets the set later
            }
            let set = self.mesh.set_for(at.0);
            let (answer, _) = oneshot::channel();
            self.submit(at, Work::Live { set, answer });
            self.maybe_commit(at);
        }
        all
    }

    fn follows(&self, at: At) -> bool {
        let group = &self.clusters[at.0][at.1];
        let mut overlay = Overlay::new();
        let view = View::new(&group.state.rows, &mut overlay);
        let set = LiveSet::read(&view).expect("rows in memory can be read");
        let incarnation = IncarnationState::read(&view).expect("rows in memory can be read");
        set.is_some_and(|set| set.version >= self.mesh.version)
            && incarnation
                .is_some_and(|incarnation| incarnation.life == group.context.origin.incarnation)
    }

    /// Advances one of the pending full syncs. Returns whether none is left.
    fn merge_pairs(&mut self) -> bool {
        let Some(mut moving) = self.mesh.moving.take() else { return true };
        self.advance_exchange(&mut moving.exchange);
        let done = moving.exchange.pairs.is_empty();
        self.mesh.moving = Some(moving);
        done
    }

    /// Advances one full sync of an exchange. Returns its groups if it has completed.
    pub(super) fn advance_exchange(&mut self, exchange: &mut Exchange) -> Option<(At, At)> {
        if exchange.merge.is_none() {
            let pairs = exchange.pairs.iter();
            let (from, to) = pairs.copied().nth(self.rng.roll(exchange.pairs.len()))?;
            let slots = self.clusters[to.0][to.1].context.slots;
            self.ids += 1;
            let source = &self.clusters[from.0][from.1];
            let cut = FullSync::start(source, to, slots, self.ids, &mut self.rng);
            // A lagging replica refuses the snapshot until it has applied the live set and the
            // incarnation.
            let (peer, mesh) = (origin(to.0).cluster, self.mesh.version);
            let given = |merge: &FullSync| merge.is_given(source, peer, mesh);
            let cut = cut.filter(given).map(|it| it.with_scope(source, self.mesh.compares_all));
            exchange.merge = cut.map(|merge| ((from, to), merge));
        }
        if let Some((pair, mut merge)) = exchange.merge.take() {
            let (from, to) = pair;
            for _ in 0..1 + self.rng.roll(6) {
                let clock = self.clock(to);
                let target = &mut self.clusters[to.0][to.1];
                merge.step(target, clock, &mut self.rng);
                target.commit(&mut self.rng, 4, false);
                self.witness(to);
            }
            let abandoned = self.faults && self.rng.chance(3);
            match merge.is_done() || abandoned {
                false => exchange.merge = Some((pair, merge)),
                true if merge.is_closed() => {
                    exchange.pairs.remove(&pair);
                    self.log(|| format!("{to:?} has the state of {from:?}"));
                    return Some(pair);
                }
                true => self.log(|| format!("{to:?} ends a sync of {from:?}: {:?}", merge.refusal)),
            }
        }
        None
    }
}

/// A group's watermark of a remote group, over all incarnations of that group's cluster.
fn watermark_of(group: &SimGroup, source: GroupId) -> Stamp {
    let cursors = cursor::read_all(&group.state.rows).expect("rows in memory can be read");
    let of = cursors.iter().filter(|((_, group), _)| *group == source);
    of.map(|(_, cursor)| cursor.closed).max().unwrap_or(Stamp::ZERO)
}

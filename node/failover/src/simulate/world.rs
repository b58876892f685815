//! The processes of a history, and what they do on a timer or a message.

use super::Violation;
use super::cluster::{
    Cluster, Group, NAMESPACE, NODES, Node, Pending, RunState, VoterProcess, id, site,
};
use super::history::{Acked, History, WRITES_MAX, Writes, violated};
use super::network::{Network, Traffic};
use crate::confirmation::{Confirmation, Observed, Released};
use crate::messages::{ByNamespace, Gossip, Grant, LeaseRequest, LedGroup, Terms};
use crate::policy::{Clusters, MAX_LOSS_MIN_MS};
use crate::progress::{PD_STORE_MS, WITNESS_STORE_MS};
use crate::record::FlagOrder;
use crate::timing::{CLAIM_INTERVAL_MS, CLAIM_RETRY_MS, GOSSIP_INTERVAL_MS, LEASE_USED_MS};
use flotilla_base::flaws::{self, Flaw};
use flotilla_topology::api::Home;
use flotilla_topology::ids::GroupId;
use flotilla_topology::stamp::Hlc;
use rand::RngExt;
use std::rc::Rc;

/// The interval between two shipments of a group, and between two writes to it.
const DATA_INTERVAL_MS: u64 = 200;
/// How long a node takes to notice that a link is down.
const UNLINKED_MS: u64 = 1_500;
/// How long a reply is held at most.
const HOLD_MS: u64 = 6_000;

/// A claim, and who sent it when.
pub(super) struct Asked {
    cluster: usize,
    node: usize,
    sent_ms: u64,
    claims: ByNamespace<LeaseRequest>,
}

pub(super) enum Event {
    VoterTick(usize),
    NodeTick(usize, usize),
    DataTick(usize),
    LeaseRequest { to: usize, asked: Rc<Asked> },
    Grant { from: usize, asked: Rc<Asked>, grant: Grant },
    Gossip { from: usize, to: usize, gossip: Box<Gossip>, is_reply: bool },
    Shipment { from: usize, to: usize, group: usize, body: Box<(Terms, Writes, Hlc, u64)> },
    Receipt { from: usize, to: usize, group: usize, written: Hlc },
}

pub(super) struct World {
    pub net: Network<Event>,
    /// The clusters come first, then the witnesses.
    pub voters: Vec<VoterProcess>,
    pub clusters: Vec<Cluster>,
    pub history: History,
    /// The version of the operator's last policy.
    pub version: u64,
    pub max_loss_ms: u64,
    /// The operator's policies that wait for a peer are strict.
    pub strict: bool,
    /// Their `--alone-after`.
    pub alone_after_ms: Option<u64>,
    /// Lease requests carry the groups' histories, unlike those of release 0.3.0.
    pub reports_progress: bool,
    /// When the last cluster rejoined. It refuses what its earlier incarnation sent.
    pub rejoined_ms: u64,
    numbers: Vec<usize>,
    /// The writes of each group that have reached a second cluster.
    shipped: Vec<Writes>,
}

impl World {
    pub(super) fn new(seed: u64) -> World {
        let mut net = Network::new(seed);
        let (clusters, witnesses) = [(2, 1), (2, 1), (2, 1), (3, 0), (3, 2)][seed as usize % 5];
        let (groups, home) = (net.rng.random_range(1..=2), Home { epoch: 1, cluster: id(0) });
        let mut world = World {
            net,
            voters: Vec::new(),
            clusters: Vec::new(),
            history: History::default(),
            version: 0,
            max_loss_ms: MAX_LOSS_MIN_MS,
            strict: false,
            alone_after_ms: seed.is_multiple_of(7).then_some(4_000),
            reports_progress: true,
            rejoined_ms: 0,
            numbers: vec![0; groups],
            shipped: vec![Writes::default(); groups],
        };
        for at in 0..clusters + witnesses {
            let rate = world.clock_rate();
            world.voters.push(VoterProcess::start(id(at), Default::default(), 0, rate));
            world.net.after(37 * at as u64, Event::VoterTick(at));
        }
        for at in 0..clusters {
            let nodes = (0..NODES).map(|_| Node::start(0, world.clock_rate())).collect();
            let map = Terms { home, without: Clusters::new() };
            let groups = (0..groups as u32).map(|it| Group::new(it, home)).collect();
            world.clusters.push(Cluster { map, nodes, groups, slow_until_ms: 0 });
            (0..NODES)
                .for_each(|node| world.net.after(29 * node as u64, Event::NodeTick(at, node)));
            world.net.after(53 * at as u64, Event::DataTick(at));
        }
        world
    }

    /// Up to the 8 % by which a clock may be slewed.
    pub(super) fn clock_rate(&mut self) -> u64 {
        [920, 1000, 1000, 1080][self.net.rng.random_range(0..4)]
    }

    pub(super) fn advance(&mut self, by_ms: u64) -> Result<(), Violation> {
        let until_ms = self.net.now_ms + by_ms;
        while let Some(event) = self.net.next(until_ms) {
            match (self.state_of_receiver(&event), &event) {
                (RunState::Running, _) => self.handle(event)?,
                (RunState::Paused, _)
                | (_, Event::VoterTick(_) | Event::NodeTick(..) | Event::DataTick(_)) => {
                    self.net.after(GOSSIP_INTERVAL_MS, event);
                }
                (RunState::Dead, _) => {}
            }
        }
        Ok(())
    }

    /// The state of the process that handles an event.
    fn state_of_receiver(&self, event: &Event) -> RunState {
        let node = |cluster: usize, node: usize| self.clusters[cluster].nodes[node].state;
        match event {
            Event::VoterTick(to) | Event::LeaseRequest { to, .. } | Event::Gossip { to, .. } => {
                self.voters[*to].state
            }
            Event::NodeTick(cluster, index) => node(*cluster, *index),
            Event::Grant { asked, .. } => node(asked.cluster, asked.node),
            Event::DataTick(_) => RunState::Running,
            Event::Shipment { to, group, .. } | Event::Receipt { to, group, .. } => {
                self.clusters[*to].groups[*group].leader.map_or(RunState::Dead, |it| node(*to, it))
            }
        }
    }

    fn handle(&mut self, event: Event) -> Result<(), Violation> {
        let now_ms = self.net.now_ms;
        match event {
            Event::VoterTick(at) => {
                self.net.after(GOSSIP_INTERVAL_MS, event);
                self.follow_votes(at);
                let interval_ms =
                    if at < self.clusters.len() { PD_STORE_MS } else { WITNESS_STORE_MS };
                let process = &mut self.voters[at];
                if now_ms >= process.stored.1 + interval_ms {
                    process.stored = (process.voter.positions(), now_ms);
                }
                self.gossip(at);
            }
            Event::NodeTick(cluster, node) => {
                self.net.after(CLAIM_RETRY_MS, event);
                self.claim(cluster, node);
                return self.serve(cluster, node);
            }
            Event::DataTick(cluster) => {
                self.net.after(DATA_INTERVAL_MS, event);
                (0..self.numbers.len()).for_each(|group| self.write_and_ship(cluster, group));
            }
            Event::LeaseRequest { to, asked } => {
                let clock = self.voters[to].clock(now_ms);
                let grants = self.voters[to].voter.claim(id(asked.cluster), &asked.claims, clock);
                if let Some(grant) = grants.into_values().next() {
                    let path = (to, asked.cluster, Traffic::Votes);
                    self.net.send(path, Event::Grant { from: to, asked, grant });
                }
            }
            Event::Grant { from, asked, grant } => {
                let node = &mut self.clusters[asked.cluster].nodes[asked.node];
                let (asked_ms, clock) = (node.clock(asked.sent_ms), node.clock(now_ms));
                if node.started_ms <= asked.sent_ms && clock < asked_ms + LEASE_USED_MS {
                    node.holder.take(id(from), (&asked.claims[NAMESPACE], asked_ms), grant, clock);
                    return self.serve(asked.cluster, asked.node);
                }
            }
            Event::Gossip { from, to, gossip, is_reply } => {
                let clock = self.voters[to].clock(now_ms);
                self.voters[to].voter.hear(id(from), &gossip, clock);
                self.follow_votes(to);
                if !is_reply {
                    self.send_gossip(to, from, true);
                }
            }
            Event::Shipment { from, to, group, body } => self.receive(from, to, group, *body),
            Event::Receipt { from, to, group, written } => {
                let group = &mut self.clusters[to].groups[group];
                if !group.terms.without.contains(&id(from)) {
                    group.delivered = group.delivered.max(Some(written));
                }
            }
        }
        Ok(())
    }

    fn gossip(&mut self, from: usize) {
        if from < self.clusters.len() {
            (0..self.voters.len())
                .filter(|to| *to != from)
                .for_each(|to| self.send_gossip(from, to, false));
        }
    }

    fn send_gossip(&mut self, from: usize, to: usize, is_reply: bool) {
        let clock = self.voters[from].clock(self.net.now_ms);
        let gossip = Box::new(self.voters[from].voter.gossip(id(to), clock));
        self.net.send((from, to, Traffic::Votes), Event::Gossip { from, to, gossip, is_reply });
    }

    /// What PD does in each step.
    fn follow_votes(&mut self, at: usize) {
        let now_ms = self.net.now_ms;
        let clock = self.voters[at].clock(now_ms);
        let voter = &mut self.voters[at].voter;
        voter.tick(clock);
        let Some(Cluster { map, groups, .. }) = self.clusters.get_mut(at) else { return };
        map.home = groups.iter().map(|group| group.terms.home).fold(map.home, Home::max);
        let fenced = map.without.first().copied().filter(|_| map.home.cluster == id(at));
        voter.learn(NAMESPACE, map.home, fenced, clock);
        for takeover in voter.campaign(clock) {
            self.history.takeovers += usize::from(takeover.home.cluster == id(at));
            self.history.was_lossless |= voter.lossless(&takeover, clock).is_some();
            self.history.note(now_ms, format!("{} makes {takeover:?}", id(at)));
            map.home = map.home.max(takeover.home);
            map.without.insert(takeover.replaces);
        }
        let record = voter.records().get(NAMESPACE).filter(|it| it.policy.guard.automatic);
        let known = record.map(|record| record.known).filter(|it| it.cluster != id(at));
        if let Some(known) = known.filter(|it| !map.without.contains(&it.cluster)) {
            map.home = map.home.max(known);
        }
    }

    fn claim(&mut self, at: usize, index: usize) {
        let (count, ids) = (self.clusters.len(), self.clusters[at].ids());
        let (now_ms, Cluster { nodes, groups, .. }) = (self.net.now_ms, &mut self.clusters[at]);
        let node = &mut nodes[index];
        let clock = node.clock(now_ms);
        let Some(home) = groups.iter().map(|group| group.terms.home).max() else { return };
        let current = || groups.iter().filter(|group| group.terms.home == home);
        let without = current().flat_map(|group| &group.terms.without).copied().collect();
        let terms = Terms { home, without };
        let permits = |group: &Group| node.holder.lease().permits(&group.guard, &terms, clock);
        let (is_home, leased) = (home.cluster == id(at), groups.iter().all(permits));
        let mut states = groups.iter().filter_map(|group| group.confirmation.as_ref());
        let is_urgent = is_home && (!leased || states.any(Confirmation::is_leaving));
        if !is_urgent && clock < node.claimed_ms + CLAIM_INTERVAL_MS {
            return;
        }
        node.claimed_ms = clock;
        let ids = node.old_ids.clone().unwrap_or(ids);
        let led = current().filter(|it| it.leader == Some(index) && !it.is_closed_by_split);
        let led = led.flat_map(|it| it.ids.clone().map(move |number| (number, it)));
        let led = led.filter(|(number, _)| ids.contains(number)).map(|(number, it)| LedGroup {
            group: GroupId(number),
            version: it.guard.version,
            open: it.open,
            whole: !it.is_cut_off,
            refusing: it.confirmation.as_ref().is_some_and(Confirmation::refuses),
            progress: self.reports_progress.then(|| it.progress.clone()),
            incomplete: false,
            intact: self.reports_progress
                && !it.is_cold
                && it.safe_ms(id(at), (0..count).map(id)) > Some(it.progress.started().ms()),
            reopening: false,
            blocked: it.blocked,
            safe_age_ms: it.safe_ms(id(at), (0..count).map(id)).map(|ms| now_ms - ms),
            mark: it.confirmation.as_ref().and_then(Confirmation::mark),
        });
        let is_unlinked = |peer: &_| {
            let is_silent =
                |it: &Group| it.received.get(peer).is_none_or(|(_, ms)| ms + UNLINKED_MS < now_ms);
            *peer != id(at) && !terms.without.contains(peer) && groups.iter().any(is_silent)
        };
        let claim = LeaseRequest {
            unlinked: (0..count).map(id).filter(is_unlinked).collect(),
            hears: groups.iter().any(|group| node.holder.hears(&group.guard, clock)),
            leased: is_home && leased,
            partitions: ids.end - ids.start,
            generation: Some(GroupId(ids.start)),
            led: led.collect(),
            terms,
        };
        let claims = [(NAMESPACE.to_owned(), claim)].into();
        let asked = Rc::new(Asked { cluster: at, node: index, sent_ms: now_ms, claims });
        for to in 0..self.voters.len() {
            self.net
                .send((at, to, Traffic::Votes), Event::LeaseRequest { to, asked: asked.clone() });
        }
    }

    /// Has a node's leaders follow the voters, and sends the replies that may be sent.
    fn serve(&mut self, at: usize, index: usize) -> Result<(), Violation> {
        let (now_ms, count) = (self.net.now_ms, self.clusters.len());
        let (Cluster { nodes, groups, .. }, elsewhere) = (&mut self.clusters[at], &self.shipped);
        let (holder, clock) = (&nodes[index].holder, nodes[index].clock(now_ms));
        for (number, group) in groups.iter_mut().enumerate() {
            let leads = group.leader == Some(index);
            if leads && !group.is_closed_by_split {
                lead(group, holder, count, clock);
            }
            let alone = leads && group.confirmation.as_ref().is_some_and(Confirmation::is_alone);
            for write in std::mem::take(&mut group.pending) {
                let Pending { guard, terms, .. } = &write;
                let alone = alone && !guard.strict && terms.home == group.terms.home;
                let released = Released { delivered: group.delivered, alone };
                let may_reply = write.node == index
                    && now_ms >= write.ready_ms
                    && (holder.lease().permits(guard, terms, clock)
                        || flaws::has(Flaw::ReplyUnchecked))
                    && (!guard.waits || released.includes(write.written));
                if may_reply && guard.strict && !elsewhere[number].contains(write.number) {
                    return violated("two_copies", format!("{write:?} is in no other cluster"));
                } else if may_reply {
                    let (home, waited) = (terms.home, guard.waits);
                    let acked =
                        Acked { group: number, number: write.number, at_ms: now_ms, home, waited };
                    let is_promised = guard.automatic && guard.version == self.version;
                    self.history.acknowledge(acked, (terms, &group.has), is_promised)?;
                } else if now_ms < write.ready_ms + HOLD_MS {
                    group.pending.push(write);
                }
            }
        }
        Ok(())
    }

    fn write_and_ship(&mut self, at: usize, number: usize) {
        let (now_ms, count) = (self.net.now_ms, self.clusters.len());
        let Cluster { map, nodes, groups, slow_until_ms } = &mut self.clusters[at];
        let group = &mut groups[number];
        let Some(leader) =
            group.leader.filter(|it| nodes[*it].state == RunState::Running && group.commits())
        else {
            return;
        };
        group.tick(now_ms);
        group.adopt(map.home);
        group.terms.without.extend(&map.without);
        group.try_open(id(at), (0..count).map(id));
        let (node, guard, terms) = (&nodes[leader], &group.guard, &group.terms);
        let may_write = group.open && node.holder.lease().permits(guard, terms, node.clock(now_ms));
        let refuses = group.confirmation.as_ref().is_some_and(Confirmation::refuses);
        if may_write
            && !refuses
            && now_ms >= group.held_until_ms
            && self.numbers[number] < WRITES_MAX
        {
            let (guard, terms, written) = (guard.clone(), terms.clone(), Hlc(group.written.0 + 1));
            // Without a guard no reply is held, so none is outstanding when a guard is adopted.
            let is_slow = now_ms < *slow_until_ms && guard.automatic;
            let ready_ms = now_ms + if is_slow { self.net.rng.random_range(0..5_000) } else { 0 };
            let write = Pending {
                number: self.numbers[number],
                node: leader,
                written,
                guard,
                terms,
                ready_ms,
            };
            self.numbers[number] += 1;
            group.has.insert(write.number);
            group.written = written;
            group.pending.push(write);
        }
        let peers = (0..count).filter(|to| *to != at && !group.terms.without.contains(&id(*to)));
        for to in peers.filter(|_| !group.is_restored) {
            let body = Box::new((group.terms.clone(), group.has, group.written, now_ms));
            self.net.send(
                (at, to, Traffic::Data),
                Event::Shipment { from: at, to, group: number, body },
            );
        }
    }

    fn receive(&mut self, from: usize, to: usize, number: usize, body: (Terms, Writes, Hlc, u64)) {
        let ((terms, has, written, sent_ms), group) = (body, &mut self.clusters[to].groups[number]);
        let is_old = group.received.get(&id(from)).is_some_and(|(_, later)| *later > sent_ms);
        if is_old
            || !group.commits()
            || group.is_restored
            || sent_ms <= self.rejoined_ms
            || group.terms.without.contains(&id(from))
        {
            return;
        }
        group.adopt(terms.home);
        group.has.merge(&has);
        self.shipped[number].merge(&has);
        group.received.insert(id(from), (terms, sent_ms));
        let receipt = Event::Receipt { from: to, to: from, group: number, written };
        self.net.send((to, from, Traffic::Data), receipt);
    }

    /// The cluster with the greatest assignment in any map.
    pub(super) fn home(&self) -> usize {
        self.clusters.iter().map(|it| it.map.home).max().map_or(0, |home| site(home.cluster))
    }
}

fn lead(group: &mut Group, holder: &crate::lease::Holder, clusters: usize, clock: u64) {
    let (id, home, written) = (GroupId(group.ids.start), group.terms.home, group.written);
    if let Some(next) = holder.next_guard(&group.guard, home) {
        // The replies of earlier entries are sent before a later entry is applied.
        group.pending.retain(|write| write.guard.automatic);
        group.guard = next.clone();
    }
    if holder.is_rolled_back(id, &group.progress, clock) {
        assert!(group.is_restored, "rule 8: a group that has lost nothing is never cut off");
        (group.is_cut_off, group.open) = (true, false);
    }
    if !(group.open && group.guard.waits) {
        group.confirmation = None;
        return;
    }
    let order = FlagOrder { incarnation: 1, term: group.term, seq: clock << 24 };
    let state = group.confirmation.get_or_insert_with(|| Confirmation::new(order, written, clock));
    let recorded = state.mark().is_some_and(|it| holder.has_recorded(&group.guard, home, id, it));
    let has_peer = group.terms.without.len() + 1 < clusters;
    state.step(
        Observed {
            written,
            delivered: group.delivered,
            has_peer,
            recorded,
            strict: group.guard.strict,
            alone_after_ms: group.guard.alone_after_ms,
            home_is_alone: holder.is_alone(&group.guard, home),
        },
        clock,
    );
}

//! The course of a history: its faults, what the operator does, and what must follow.

use super::Violation;
use super::cluster::{NAMESPACE, NODES, Node, RunState, VoterProcess, id};
use super::history::violated;
use super::network::{Path, Traffic};
use super::world::World;
use crate::policy::{Guard, Policy, next_version};
use flotilla_topology::api::Home;
use rand::RngExt;

/// The time in which a new policy comes into force without faults.
pub(super) const SETTLE_MS: u64 = 6_500;
/// The most time from the loss of the home to the next acknowledged write.
pub(super) const RECOVERY_MS: u64 = 10_000;
const FAULTS_MS: u64 = 30_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operator {
    Absent,
    ChangesPolicy,
    /// Also fails over, and accepts what that loses.
    MovesHome,
}

impl World {
    pub(super) fn run(&mut self) -> Result<(), Violation> {
        self.advance(1_000)?;
        let waits = self.net.rng.random_bool(0.6);
        let course = self.pick(16);
        let may_refuse = (2..=9).contains(&course);
        self.strict = may_refuse && self.pick(4) == 0;
        self.alone_after_ms = self.alone_after_ms.filter(|_| may_refuse && !self.strict);
        self.set_policy(true, waits);
        match course {
            0 => self.lose_one_process()?,
            1 => self.lose_the_home()?,
            2 => self.lose_the_home_while_its_link_flaps()?,
            3..=5 => self.random_faults(Operator::Absent)?,
            6..=7 => self.random_faults(Operator::ChangesPolicy)?,
            8..=9 => self.random_faults(Operator::MovesHome)?,
            10 => self.block_the_home()?,
            11 => self.pause_the_home_beside_a_damaged_standby()?,
            12 => self.lose_the_home_in_a_long_outage()?,
            13 => self.wipe_a_voter_while_the_home_is_alone()?,
            _ => return self.restore_a_cluster(false),
        }
        self.recover()
    }

    pub(super) fn pick(&mut self, count: usize) -> usize {
        self.net.rng.random_range(0..count)
    }

    pub(super) fn note(&mut self, line: String) {
        self.history.note(self.net.now_ms, line);
    }

    pub(super) fn has_written_since(&self, since_ms: u64) -> bool {
        let groups = 0..self.clusters[0].groups.len();
        groups.into_iter().all(|it| self.history.acked_ms.get(&it) > Some(&since_ms))
    }

    fn lose_one_process(&mut self) -> Result<(), Violation> {
        self.advance(SETTLE_MS)?;
        let (site, state) =
            (self.pick(self.voters.len()), [RunState::Dead, RunState::Paused][self.pick(2)]);
        match self.pick(3) {
            0 if site < self.clusters.len() => self.lose_node(site, state),
            1 => {
                let other = (site + 1) % self.voters.len();
                self.net.cut.extend(paths(site, other).into_iter().chain(paths(other, site)));
            }
            _ => self.set_voter(site, state),
        }
        self.advance(RECOVERY_MS)?;
        if self.history.takeovers > 0 || !self.has_written_since(self.net.now_ms - 1_000) {
            return violated("home_stays", format!("{} takeovers", self.history.takeovers));
        }
        Ok(())
    }

    fn lose_the_home(&mut self) -> Result<(), Violation> {
        let delay_ms = self.pick(1_000) as u64;
        self.advance(SETTLE_MS + delay_ms)?;
        if self.pick(3) == 0 {
            self.start_switchover();
        }
        match self.pick(5) {
            0 => self.set_site(0, RunState::Dead),
            1 => self.set_site(0, RunState::Paused),
            way => self.isolate(0, way != 2, way != 3),
        }
        self.advance(RECOVERY_MS)?;
        if self.history.takeovers != 1 || !self.has_written_since(self.net.now_ms - 1_000) {
            return violated("writes_resume", format!("{} takeovers", self.history.takeovers));
        }
        Ok(())
    }

    /// Marks are set and cleared while claims are delayed, so that a takeover meets each state.
    fn lose_the_home_while_its_link_flaps(&mut self) -> Result<(), Violation> {
        self.advance(SETTLE_MS)?;
        let sites = self.voters.len();
        let from_home = |traffic| Vec::from_iter((0..sites).map(|to| (0, to, traffic)));
        let delay_ms = [0, 900, 2_400][self.pick(3)];
        self.disturb(&from_home(Traffic::Votes)[sites - 1..], Some(delay_ms));
        self.disturb(&from_home(Traffic::Data), Some(700));
        let unheard = &from_home(Traffic::Votes)[1..1 + self.pick(2)];
        for _ in 0..=self.pick(3) {
            let times = [2_000 + self.pick(1_500), self.pick(3_000), self.pick(3_500)];
            for (step, time_ms) in times.into_iter().enumerate() {
                match step {
                    1 => self.net.cut = unheard.iter().copied().collect(),
                    _ => self.disturb(&from_home(Traffic::Data), None),
                }
                self.advance(time_ms as u64)?;
            }
        }
        self.isolate(0, true, true);
        if self.history.takeovers == 0 && self.pick(3) == 0 {
            self.start_switchover();
        }
        self.advance(RECOVERY_MS)
    }

    /// With two clusters, only that voter knew that the standby must not take over.
    fn wipe_a_voter_while_the_home_is_alone(&mut self) -> Result<(), Violation> {
        self.advance(SETTLE_MS)?;
        self.disturb(&[paths(0, 1), paths(1, 0)].concat(), None);
        self.advance(SETTLE_MS)?;
        self.set_site(0, RunState::Dead);
        self.restart_voter(self.voters.len() - 1, true);
        self.advance(RECOVERY_MS)
    }

    fn start_switchover(&mut self) {
        self.note(format!("the operator switches over to {}", id(1)));
        self.clusters[1].map.home = Home { epoch: 2, cluster: id(1) };
    }

    fn random_faults(&mut self, operator: Operator) -> Result<(), Violation> {
        let calm_ms = if operator == Operator::ChangesPolicy { self.pick(6_000) } else { 0 };
        self.advance(SETTLE_MS - calm_ms as u64)?;
        let (until_ms, pause_max) =
            (self.net.now_ms + FAULTS_MS, [600, 2_000, 5_000][self.pick(3)]);
        while self.net.now_ms < until_ms {
            self.random_fault(operator);
            let pause_ms = self.pick(pause_max);
            self.advance(pause_ms as u64)?;
        }
        Ok(())
    }

    pub(super) fn random_fault(&mut self, operator: Operator) {
        let (sites, clusters, home) = (self.voters.len(), self.clusters.len(), self.home());
        let (any, other) = (self.pick(sites), self.pick(sites));
        let site = if self.pick(2) == 0 { home } else { any };
        let (cluster, state) = (site % clusters, [RunState::Dead, RunState::Paused][self.pick(2)]);
        match self.pick(21) {
            0 => self.isolate(site, true, true),
            1 => self.isolate(site, other % 2 == 0, other % 2 == 1),
            2 => self.disturb(&[paths(site, other), paths(other, site)].concat(), None),
            3 => self.disturb(&paths(other, site)[..1], None),
            4 | 5 => {
                self.disturb(&Vec::from_iter((0..sites).map(|to| (home, to, Traffic::Data))), None)
            }
            6 => {
                let (path, max_ms) = (paths(site, other)[self.pick(2)], self.pick(5_000) as u64);
                self.disturb(&[path], Some(max_ms));
            }
            7 => {
                let replies = Vec::from_iter((0..sites).map(|from| (from, site, Traffic::Votes)));
                self.disturb(&replies, Some(2_400));
            }
            8 => self.set_site(site, state),
            9 => self.set_voter(any, state),
            10 => self.restart_voter(any, false),
            11 => self.restart_voter(any, true),
            12 => self.lose_node(cluster, state),
            13 => self.clusters[cluster].slow_until_ms = self.net.now_ms + 5_000,
            14 => {
                self.note(format!("a group of {} loses its quorum", id(cluster)));
                self.clusters[cluster].groups[0].elect(None);
            }
            15 | 16 => self.operate(operator, any % clusters),
            18 => self.block(cluster),
            17 => self.net.cut.retain(|(.., traffic)| *traffic != Traffic::Data),
            _ => {
                self.heal();
                self.rejoin();
            }
        }
    }

    fn operate(&mut self, operator: Operator, target: usize) {
        let (home, choice) = (self.home(), self.pick(3));
        let known = self.clusters[home].map.clone();
        let counts = |it: &super::cluster::Cluster| !it.map.without.contains(&id(target));
        let may_move = target != home
            && self.clusters.iter().all(counts)
            && self.voters[target].state == RunState::Running;
        match operator {
            Operator::ChangesPolicy => self.set_policy(choice > 0, choice > 1),
            Operator::MovesHome if may_move => {
                self.clusters[target].map.home =
                    Home { epoch: known.home.epoch + 1, cluster: id(target) };
                if choice > 0 {
                    self.history.accepts_loss = true;
                    let survivors =
                        self.clusters.iter_mut().enumerate().filter(|(at, _)| *at != home);
                    survivors.for_each(|(_, it)| it.map.without.extend([id(home)]));
                }
                self.note(format!(
                    "the operator moves the home to {}, by force: {}",
                    id(target),
                    choice > 0
                ));
            }
            _ => {}
        }
    }

    /// The command asks any PD that takes itself for the home's, and turns the policy on only if
    /// all PDs answer.
    pub(super) fn set_policy(&mut self, automatic: bool, waits: bool) {
        let own =
            (0..self.clusters.len()).filter(|at| self.clusters[*at].map.home.cluster == id(*at));
        let own: Vec<usize> =
            own.filter(|at| self.voters[*at].state == RunState::Running).collect();
        let choice = self.pick(own.len().max(1));
        let Some(&at) = own.get(choice) else { return };
        let known = self.voters[at].voter.records().get(NAMESPACE).map(|it| it.policy.clone());
        let version = next_version(known.as_ref().map_or(0, |it| it.guard.version), id(at));
        let is_whole = self.net.cut.is_empty()
            && self.voters.iter().all(|it| it.state == RunState::Running)
            && self.clusters.iter().all(|it| it.map == self.clusters[at].map);
        let (since, first_home) = match known.filter(|it| it.guard.automatic || !automatic) {
            Some(known) => (known.since, known.first_home),
            None if automatic && is_whole => (version, self.clusters[at].map.home),
            None => return,
        };
        let guard = Guard {
            version,
            automatic,
            waits,
            strict: waits && self.strict,
            alone_after_ms: self.alone_after_ms.filter(|_| waits),
            voters: (0..self.voters.len()).map(id).collect(),
        };
        self.note(format!("the operator gives {} {guard:?}", id(at)));
        let policy = Policy {
            guard,
            max_loss_ms: self.max_loss_ms,
            since,
            first_home,
            forced: None,
            set: None,
        };
        let clock = self.voters[at].clock(self.net.now_ms);
        self.voters[at].voter.adopt(NAMESPACE, &policy, clock);
        self.version = self.version.max(version);
        self.history.release();
    }

    /// Cuts paths, or delays their messages.
    pub(super) fn disturb(&mut self, paths: &[Path], delay_ms: Option<u64>) {
        let paths = paths.iter().copied().filter(|(from, to, _)| from != to);
        let named: Vec<_> =
            paths.clone().map(|(from, to, what)| (id(from).0, id(to).0, what)).collect();
        self.note(format!("disturbed: {named:?}, delay {delay_ms:?}"));
        match delay_ms {
            Some(delay_ms) => self.net.slow.extend(paths.map(|path| (path, delay_ms))),
            None => self.net.cut.extend(paths),
        }
    }

    fn isolate(&mut self, site: usize, outgoing: bool, incoming: bool) {
        let sites = || 0..self.voters.len();
        let from = sites().filter(|_| outgoing).flat_map(|to| paths(site, to));
        let to = sites().filter(|_| incoming).flat_map(|from| paths(from, site));
        self.disturb(&from.chain(to).collect::<Vec<_>>(), None);
    }

    pub(super) fn set_voter(&mut self, at: usize, state: RunState) {
        self.note(format!("voter {}: {state:?}", id(at)));
        match self.voters[at].state {
            RunState::Dead if state == RunState::Running => self.restart_voter(at, false),
            RunState::Dead => {}
            _ => self.voters[at].state = state,
        }
    }

    /// Only one voter at a time is without its records.
    fn restart_voter(&mut self, at: usize, wipes: bool) {
        let has_record =
            |it: &VoterProcess| it.voter.records().get(NAMESPACE).is_some_and(|it| !it.learning);
        let wipes = wipes && self.voters.iter().all(has_record);
        self.note(format!("voter {} restarts, wiped: {wipes}", id(at)));
        let stored = if wipes { Default::default() } else { self.voters[at].disk() };
        let rate = self.clock_rate();
        self.voters[at] = VoterProcess::start(id(at), stored, self.net.now_ms, rate);
    }

    fn set_node(&mut self, at: usize, index: usize, state: RunState) {
        let (rate, cluster) = (self.clock_rate(), &mut self.clusters[at]);
        match cluster.nodes[index].state {
            RunState::Dead if state == RunState::Running => {
                let is_cold = cluster.nodes.iter().all(|node| node.state == RunState::Dead);
                cluster.nodes[index] = Node::start(self.net.now_ms, rate);
                for group in &mut cluster.groups {
                    group.is_cold |= is_cold;
                    group.pending.retain(|write| write.node != index);
                    if group.leader == Some(index) {
                        group.elect(Some(index));
                    }
                }
            }
            RunState::Dead => {}
            _ => cluster.nodes[index].state = state,
        }
    }

    /// The other node takes over the groups at once. Elections are covered by lost quorums.
    fn lose_node(&mut self, at: usize, state: RunState) {
        let index = self.pick(NODES);
        self.note(format!("node {index} of {}: {state:?}", id(at)));
        self.set_node(at, index, state);
        let led = self.clusters[at].groups.iter_mut().filter(|it| it.leader == Some(index));
        led.for_each(|group| group.elect(Some((index + 1) % NODES)));
    }

    pub(super) fn set_site(&mut self, at: usize, state: RunState) {
        self.set_voter(at, state);
        if at < self.clusters.len() {
            self.note(format!("all nodes of {}: {state:?}", id(at)));
            (0..NODES).for_each(|index| self.set_node(at, index, state));
        }
    }

    pub(super) fn heal(&mut self) {
        self.note("all faults end".to_owned());
        let (net, logged) = (&mut self.net, self.history.log.len());
        (net.cut, net.slow) = Default::default();
        (0..self.voters.len()).for_each(|at| self.set_site(at, RunState::Running));
        self.history.log.truncate(logged);
        for group in self.clusters.iter_mut().flat_map(|cluster| &mut cluster.groups) {
            group.blocked = false;
            if group.leader.is_none() {
                group.elect(Some(0));
            }
        }
    }

    /// Rewinds the clusters that an open home has fenced to its copy, as a failback does.
    fn rejoin(&mut self) {
        let home = self.home();
        let map = self.clusters[home].map.clone();
        let is_open = self.clusters[home].groups.iter().all(|it| it.open && it.terms == map);
        let cluster = &self.clusters[home];
        let is_leased = cluster.nodes.iter().all(|node| {
            let clock = node.clock(self.net.now_ms);
            cluster.groups.iter().all(|it| node.holder.lease().permits(&it.guard, &map, clock))
        });
        // A strict home may have no peer left, and then writes nothing.
        let serves = self.has_written_since(self.net.now_ms - 500) || (self.strict && is_leased);
        if !is_open || map.without.is_empty() || !serves {
            return;
        }
        self.note(format!("{:?} rejoin", map.without));
        self.rejoined_ms = self.net.now_ms;
        let copies: Vec<_> = self.clusters[home].groups.iter().map(|group| group.has).collect();
        for (at, cluster) in self.clusters.iter_mut().enumerate() {
            cluster.map.without.clear();
            cluster.map.home = map.home;
            for (group, copy) in cluster.groups.iter_mut().zip(&copies) {
                group.terms.without.clear();
                group.adopt(map.home);
                if map.without.contains(&id(at)) {
                    (group.has, group.received) = (*copy, Default::default());
                    // A new incarnation restarts the group, which ends the replies that it holds.
                    group.pending.clear();
                }
            }
        }
    }

    /// If two failovers have crossed, a third cluster may have fenced the home. That needs an operator.
    pub(super) fn recover(&mut self) -> Result<(), Violation> {
        self.heal();
        let healed_ms = self.net.now_ms;
        for _ in 0..20 {
            self.advance(1_000)?;
            if self.strict {
                self.rejoin();
            }
            if self.net.now_ms > healed_ms + 3_000
                && self.has_written_since(self.net.now_ms - 1_000)
            {
                return Ok(());
            }
        }
        let home = id(self.home());
        let is_fenced = |at| {
            !self.clusters[self.home()].map.without.contains(&id(at))
                && self.clusters[at].map.without.contains(&home)
        };
        let is_contested = self.history.accepts_loss || self.history.takeovers > 1;
        if is_contested && (0..self.clusters.len()).any(is_fenced) {
            return Ok(());
        }
        let maps: Vec<_> = self.clusters.iter().map(|cluster| &cluster.map).collect();
        violated("writes_resume", format!("no write after all faults ended: {maps:?}"))
    }
}

pub(super) fn paths(from: usize, to: usize) -> [Path; 2] {
    [(from, to, Traffic::Votes), (from, to, Traffic::Data)]
}

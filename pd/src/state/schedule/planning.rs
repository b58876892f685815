//! Decides which replica moves start in a round: first those that a group needs because of a dead
//! node, its namespace's settings or a drain, then those that free disk space (`free_space`), and
//! then those that even out the nodes.
//!
//! Invariants:
//! * A move starts only while a leader and a majority of the group's voters run, and a majority of
//!   the voters after it will be on live nodes.
//! * No move starts towards a disk that it would fill, together with the moves in flight.
//! * Replacements have their own share of the limit on moves, so a long drain cannot delay them.
//! * Unless the operator has set that limit, further moves start between nodes that have few.
//!
//! The time for which a node has been down restarts when PD restarts or another PD takes over.

mod free_space;

use super::leaders::TRANSFERS_MAX;
use super::operations::Backlog;
use super::replace::Voters;
use crate::state::State;
use crate::state::durable::{CHANGES_MAX, Durable, GroupRecord};
use crate::state::live::STEADY_MS;
use flotilla_topology::api::{OperationKind, Placement};
use flotilla_topology::ids::{GroupId, NamespaceId};
use flotilla_topology::placement::{CannotMove, Change, Host, Measure, Members, NoRoom, Planner};
use std::collections::{BTreeMap, BTreeSet};

pub(in crate::state) use free_space::Shortage;

/// A group whose peer lags by more is not rebalanced. A new replica starts from a snapshot and
/// lacks the log that the peer needs, so it would cost the peer a full sync if it became the leader.
const LINK_LAG_MAX_SECONDS: f64 = 30.0;

/// Beyond `moves_max`, a move starts only if its sender and its targets have fewer than this.
const MOVES_PER_NODE: usize = 2;
/// The limit then is one move for every two live nodes, up to this many.
const SCALED_MOVES_MAX: usize = 32;
// A round may change the chunk of each group that is moved or transferred.
const _: () = assert!(2 * SCALED_MOVES_MAX + 2 * TRANSFERS_MAX + 8 <= CHANGES_MAX);

static ANYWHERE: Placement = Placement { datacenters: BTreeSet::new(), leader_datacenter: None };

impl Durable {
    /// Where the replicas and leaders of a namespace belong.
    pub(in crate::state) fn placement(&self, namespace: NamespaceId) -> &Placement {
        let name = self.namespaces.get(&namespace).map(|record| &record.info.spec.name);
        name.and_then(|name| self.schedule.rules.namespaces.get(name)).unwrap_or(&ANYWHERE)
    }

    /// All groups as the planner sees them, in the order of `groups`.
    pub(super) fn members(&self) -> Vec<Members<'_>> {
        let groups = self.groups.values();
        groups
            .map(|group| Members {
                namespace: group.namespace,
                nodes: group.replicas.iter().map(|replica| replica.node.as_str()).collect(),
                former: group.former.iter().map(|replica| replica.node.as_str()).collect(),
                leader: &group.preferred_leader,
                placement: self.placement(group.namespace),
            })
            .collect()
    }
}

/// One round's view of the groups, with the moves that it has decided on.
struct Round<'a> {
    state: &'a State,
    voters: Voters<'a>,
    planner: Planner<'a>,
    groups: Vec<&'a GroupRecord>,
    members: Vec<Members<'a>>,
    sizes: Vec<Measure>,
    /// Moves in flight or decided: replacements, and others.
    replacements: usize,
    others: usize,
    /// The snapshots that each node sends or receives for them.
    snapshots: BTreeMap<&'a str, usize>,
    decided: Vec<(OperationKind, GroupId, Change<'a>)>,
}

impl State {
    /// The nodes as the planner sees them. One that is shutting down or has a doubtful directory
    /// gets no replicas either.
    pub(super) fn targets(&self) -> Vec<Host> {
        let mut hosts = self.hosts();
        for host in &mut hosts {
            let report = self.report_of(&host.name);
            host.alive &= !report.is_some_and(|report| report.stopping);
            host.alive &= !self.is_doubtful(&host.name);
        }
        hosts
    }

    /// Starts the moves that are due and allowed, and notes the others.
    pub(super) fn plan_moves(&mut self, backlog: &mut Backlog) {
        let (before, hosts) = (self.clone(), self.targets());
        let mut round = Round::new(&before, &hosts);
        let all = 0..round.groups.len();
        let mut content: Vec<_> = all.filter(|index| !round.meet_needs(*index, backlog)).collect();
        let leaving = round.free_space(backlog);
        content.retain(|index| !leaving.contains(index));
        self.live.rounds.no_room =
            if before.evens_out() { round.rebalance(content, backlog) } else { None };
        for (kind, group, change) in &round.decided {
            let operation = self.schedule_mut().begin(kind);
            self.start_move(operation, *group, change);
        }
    }

    /// Whether PD evens out replicas and leaders at the moment. During a split the nodes hold some
    /// data twice, so such moves would have to be undone.
    pub(super) fn evens_out(&self) -> bool {
        self.balances() && !self.has_active_split()
    }

    /// Whether PD may make moves that no group needs.
    pub(super) fn balances(&self) -> bool {
        self.settings.schedule.rebalance && !self.schedule().rules.paused
    }

    /// Synced groups that a peer is far behind in.
    pub(super) fn lagging_groups(&self) -> BTreeSet<GroupId> {
        let reports = self.live.shown.nodes.iter().filter_map(|node| self.report_of(node));
        let lags = reports.flat_map(|report| &report.lags);
        lags.filter(|lag| lag.seconds > LINK_LAG_MAX_SECONDS).map(|lag| lag.group).collect()
    }

    fn is_due_for_replacement(&self, node: &str) -> bool {
        let after_ms = self.settings.schedule.replace_after_ms;
        !self.schedule().rules.paused
            && self.down_for_ms(node).zip(after_ms).is_some_and(|(down, after)| down >= after)
    }
}

impl<'a> Round<'a> {
    fn new(state: &'a State, hosts: &'a [Host]) -> Round<'a> {
        let (schedule, members) = (state.schedule(), state.durable.members());
        let kinds = schedule.moves.iter().filter_map(|step| schedule.operation(step.operation));
        let replacements = kinds.filter(|it| is_replacement(&it.kind)).count();
        let mut snapshots = BTreeMap::new();
        for step in &schedule.moves {
            let sender = state.durable.groups.get(&step.group).map(|it| &it.preferred_leader);
            for node in step.add.iter().map(|it| &it.node).chain(sender) {
                *snapshots.entry(node.as_str()).or_default() += 1;
            }
        }
        Round {
            state,
            snapshots,
            voters: state.confirmed_voters(),
            planner: state.planner(hosts, &members),
            groups: state.durable.groups.values().collect(),
            members,
            sizes: state.durable.groups.values().map(|group| state.group_size(group)).collect(),
            replacements,
            others: schedule.moves.len() - replacements,
            decided: Vec::new(),
        }
    }

    /// The changes that a group must have, the most urgent first.
    fn needs(&self, index: usize) -> Vec<(OperationKind, Result<Change<'a>, CannotMove>)> {
        let (state, members, size) = (self.state, &self.members[index], self.sizes[index]);
        let (group, mut dead, mut drained) = (self.groups[index], Vec::new(), Vec::new());
        for &name in &members.nodes {
            if state.schedule().rules.drained.contains(name) {
                let kind = OperationKind::Drain { node: name.to_owned() };
                drained.push((kind, state.evacuation(&self.planner, (group, members), name)));
            } else if state.is_due_for_replacement(name) {
                let kind = OperationKind::Replace { node: name.to_owned() };
                dead.push((kind, state.evacuation(&self.planner, (group, members), name)));
            }
        }
        let spec = &state.durable.namespaces[&members.namespace].info.spec;
        let altered = self.planner.conform_sized(members, size, usize::from(spec.replicas));
        let altered = altered.map(|it| (OperationKind::Alter { namespace: spec.name.clone() }, it));
        dead.into_iter().chain(altered).chain(drained).collect()
    }

    /// Starts the first change that a group needs and can have. Returns whether it needs any, or
    /// is being moved.
    fn meet_needs(&mut self, index: usize, backlog: &mut Backlog) -> bool {
        let (group, schedule) = (self.groups[index], self.state.schedule());
        let step = schedule.move_of(group.id);
        // A node is not empty while another operation is still moving a replica off it.
        for former in &group.former {
            let kind = OperationKind::Drain { node: former.node.clone() };
            if schedule.running(&kind).is_some_and(|id| step.is_none_or(|it| it.operation != id)) {
                backlog.add(&kind, 1, None);
            }
        }
        let needs = self.needs(index);
        let (has_needs, mut is_moving) = (!needs.is_empty(), step.is_some());
        for (kind, change) in needs {
            let change = change.map_err(|why| why.to_string());
            match change.and_then(|change| self.check(index, &change).map(|()| change)) {
                Ok(change) if !is_moving && self.has_room(&kind, index, &change) => {
                    self.decide(kind, index, change);
                    is_moving = true;
                }
                Err(why) if !is_moving => {
                    backlog.add(&kind, 1, Some(format!("group {}: {why}", group.id)));
                }
                _ => backlog.add(&kind, 1, None),
            }
        }
        has_needs || is_moving
    }

    /// Why a group cannot have a change now, if it cannot.
    fn check(&self, index: usize, change: &Change<'a>) -> Result<(), String> {
        let (state, group) = (self.state, self.groups[index]);
        if !state.has_intact_quorum(group, &self.voters, 0) {
            return Err("it has no leader with a majority".to_owned());
        }
        if state.needs_stopped_replica(group) {
            return Err("its majority includes a replica that has no disk space".to_owned());
        }
        let (staying, leaving): (Vec<_>, Vec<_>) =
            group.replicas.iter().partition(|it| !change.remove.contains(&it.node.as_str()));
        // A successor that died before it could vote would keep its group unsettled for ever.
        let (_, voters) = self.voters[&group.id];
        let never_voted = matches!(leaving[..], [only] if !voters.contains(&only.id))
            && change.add.len() == 1
            && staying.iter().all(|replica| voters.contains(&replica.id));
        if !group.is_settled(&self.voters) && !never_voted {
            return Err("another change of its voters has not finished".to_owned());
        }
        let up = staying.iter().filter(|replica| state.is_up(replica)).count();
        if (up + change.add.len()) * 2 <= staying.len() + change.add.len() {
            return Err("a majority of its new voters would be down".to_owned());
        }
        if state.awaits_size(group) {
            return Err("no node has reported its size yet".to_owned());
        }
        state.check_disks(&self.planner, group, change)
    }

    /// The nodes that send or receive a group's snapshot in a change.
    fn ends(&self, index: usize, change: &Change<'a>) -> Vec<&'a str> {
        change.add.iter().copied().chain([self.groups[index].preferred_leader.as_str()]).collect()
    }

    fn has_room(&self, kind: &OperationKind, index: usize, change: &Change<'a>) -> bool {
        let in_flight = if is_replacement(kind) { self.replacements } else { self.others };
        let (settings, nodes) = (self.state.settings.schedule, self.state.live.shown.nodes.len());
        let is_free = |node| self.snapshots.get(node).is_none_or(|count| *count < MOVES_PER_NODE);
        in_flight < settings.moves_max
            || (settings.scales_moves
                && in_flight < (nodes / 2).min(SCALED_MOVES_MAX)
                && self.ends(index, change).into_iter().all(is_free))
    }

    fn decide(&mut self, kind: OperationKind, index: usize, change: Change<'a>) {
        *(if is_replacement(&kind) { &mut self.replacements } else { &mut self.others }) += 1;
        for node in self.ends(index, &change) {
            *self.snapshots.entry(node).or_default() += 1;
        }
        self.planner.apply_sized(&mut self.members[index], self.sizes[index], &change);
        self.decided.push((kind, self.groups[index].id, change));
    }

    /// Evens out the nodes with the groups at `candidates`, as far as all their replicas are up.
    /// Returns why they stay uneven, if that is for lack of disk space.
    fn rebalance(&mut self, mut candidates: Vec<usize>, backlog: &mut Backlog) -> Option<String> {
        let (state, kind) = (self.state, OperationKind::Rebalance);
        candidates.retain(|index| self.groups[*index].replicas.iter().all(|it| state.is_up(it)));
        let (lagging, delay) = (state.lagging_groups(), self.delay());
        let obstacle = |round: &Round<'a>, index: usize| {
            let id = round.groups[index].id;
            let why = match round.check(index, &Change::default()) {
                Err(why) => why,
                Ok(()) if lagging.contains(&id) => "a linked cluster is far behind".to_owned(),
                Ok(()) => return None,
            };
            Some(format!("group {id}: {why}"))
        };
        while let Some(best) = self.best_among(&candidates) {
            let mut ready = candidates.clone();
            ready.retain(|it| delay.is_none() && self.has_room(&kind, *it, &Change::default()));
            let may_start = !ready.is_empty();
            ready.retain(|index| obstacle(self, *index).is_none());
            let fits = |(index, change): &(usize, Change<'a>)| self.has_room(&kind, *index, change);
            let Some(steps) = self.best_among(&ready).filter(|all| all.iter().all(fits)) else {
                let blocked = best.iter().find_map(|(index, _)| obstacle(self, *index));
                let why = delay.or(blocked.filter(|_| may_start));
                backlog.add(&kind, self.planner.imbalance().max(1) as u64, why);
                return None;
            };
            for (index, change) in steps {
                self.decide(kind.clone(), index, change);
                candidates.retain(|other| *other != index);
            }
        }
        let groups = candidates.iter().map(|&it| (it, &self.members[it], self.sizes[it]));
        let (index, why) = self.planner.blocked_by_disk(groups)?;
        // A new node has not reported its disk yet, and an operator may be waiting for its moves.
        if matches!(why, NoRoom::Unreported(_)) {
            backlog.add(&kind, 1, Some(why.to_string()));
            return None;
        }
        Some(format!("group {}: {why}", self.groups[index].id))
    }

    /// The most useful move, or else the two moves of a swap once all others have ended.
    fn best_among(&self, candidates: &[usize]) -> Option<Vec<(usize, Change<'a>)>> {
        let groups = candidates.iter().map(|&it| (it, &self.members[it], self.sizes[it]));
        match self.planner.balance_sized(groups.clone()) {
            Some(step) => Some(vec![step]),
            None if self.others > 0 || self.state.settings.schedule.moves_max < 2 => None,
            None => self.planner.swap(groups).map(Vec::from),
        }
    }

    /// Why rebalancing should wait: its moves might have to be made again.
    fn delay(&self) -> Option<String> {
        let (schedule, live) = (self.state.schedule(), &self.state.live);
        let own = schedule.running(&OperationKind::Rebalance);
        if !self.decided.is_empty() || schedule.moves.iter().any(|it| Some(it.operation) != own) {
            return Some("other operations move replicas first".to_owned());
        }
        if let Some(group) = self.groups.iter().find(|group| self.state.awaits_size(group)) {
            return Some(format!("no node has reported the size of group {} yet", group.id));
        }
        let mut nodes = live.rounds.up_since_ms.iter();
        let (node, _) = nodes.find(|(_, since_ms)| live.now_ms - **since_ms < STEADY_MS)?;
        Some(format!("node `{node}` has not been up for {} s yet", STEADY_MS / 1000))
    }
}

fn is_replacement(kind: &OperationKind) -> bool {
    matches!(kind, OperationKind::Replace { .. })
}

//! Replaces the replicas of a permanently lost node with new replicas on other nodes.
//!
//! Invariants:
//! * A replica is replaced, not moved: the new one has its own id and starts empty. The group's
//!   leader sends it the data and, once it has caught up, makes it a voter in place of the old one.
//! * The old replica stays on record until the leader reports that it is no longer a voter. If its
//!   node returns, it keeps running, because the quorum may need it. Meanwhile no other replica of
//!   the group is placed on that node.
//! * An old replica that is still a voter, on a node that is alive again, takes its place back from
//!   a successor that is not yet a voter and is itself lost.
//! * Placement obeys the datacenter spread rule, or nothing is replaced.
//! * Disks with room are preferred. Sizes are estimates, so a lack of room is only a warning.
//! * A membership change needs a quorum of voters, so groups without one are left unchanged.
//! * At most [`REPLACED_PER_STEP`] group records change per step, so a step fits one transaction.

use crate::state::durable::{CHANGES_MAX, GroupRecord};
use crate::state::problems::Problems;
use crate::state::{Done, Refusal, State, refuse};
use flotilla_topology::api::{Placement, ReplicaInfo, ReplicaStatus};
use flotilla_topology::ids::{Epoch, GroupId, ReplicaId, Role};
use flotilla_topology::placement::{CannotPlace, Host, NoRoom, add_voter};
use std::collections::BTreeMap;

/// Replacements per step. Each may be in a different record. The same step may drop as many former
/// replicas and rebuild as many lost ones; the counters need one more record.
pub(super) const REPLACED_PER_STEP: usize = 16;
const _: () = assert!(3 * REPLACED_PER_STEP + 72 <= CHANGES_MAX);

/// The term and voters of each group, as its leader reports them. If several replicas claim to
/// lead, the highest term wins.
pub(super) type Voters<'a> = BTreeMap<GroupId, (u64, &'a [ReplicaId])>;

/// One replica, and what takes its place.
struct Replacement {
    group: GroupId,
    former: ReplicaId,
    by: Successor,
}

enum Successor {
    /// A new replica on this node.
    New(String),
    /// A former replica that is still a voter.
    Back(ReplicaInfo),
}

impl Successor {
    fn node(&self) -> &str {
        match self {
            Successor::New(node) => node,
            Successor::Back(replica) => &replica.node,
        }
    }
}

impl GroupRecord {
    /// The voters before any successor is promoted. Ids only rise, so these have the lowest ids.
    pub(in crate::state) fn voting(&self) -> Vec<&ReplicaInfo> {
        let mut all: Vec<&ReplicaInfo> = self.replicas.iter().chain(&self.former).collect();
        all.sort_by_key(|replica| replica.id);
        all.truncate(self.replicas.len());
        all
    }
}

impl State {
    /// Replaces the replicas of a node, or describes what that would do. While replaceable replicas
    /// remain, the result is not `done` and the caller must repeat the request.
    pub(in crate::state) fn replace_node(
        &mut self,
        name: &str,
        dry_run: bool,
    ) -> Result<Done, Refusal> {
        let (mut all, left) = self.replacements(name)?;
        if let (true, Some(why)) = (all.is_empty(), left.first()) {
            refuse!("{why}");
        }
        let is_last = all.len() <= REPLACED_PER_STEP;
        if !dry_run {
            self.check_no_foreign_replicas()?;
            all.truncate(REPLACED_PER_STEP);
        }
        let remove = self.how_to_remove(Role::Node, name);
        let mut lines = what_it_means((name, self.former_on(name)), &all, &left, &remove);
        lines.extend(self.disk_warning(&all));
        if !dry_run && !all.is_empty() {
            self.replace(name, all);
        }
        Ok(Done::Plan { lines, done: !dry_run && is_last })
    }

    /// Names the first new replica that may not fit on its node.
    fn disk_warning(&self, all: &[Replacement]) -> Option<String> {
        let mut disks = self.disks();
        for Replacement { group, by, .. } in all {
            let Successor::New(node) = by else { continue };
            let bytes = self.group_size(&self.durable.groups[group]).value();
            let room = disks.check(node, bytes);
            if let Err(why @ (NoRoom::Full { .. } | NoRoom::NearlyFull { .. })) = room {
                return Some(format!("warning: group {group} may fill a disk: {why}"));
            }
            disks.reserve(node, bytes);
        }
        None
    }

    /// The successor of each of a node's replicas, and the reasons why some cannot be replaced.
    fn replacements(&self, name: &str) -> Result<(Vec<Replacement>, Vec<String>), Refusal> {
        if !self.durable.nodes.contains_key(name) {
            refuse!("there is no node `{name:.80}`: see `flotilla member list`");
        }
        if self.live.shown.nodes.contains(name) {
            refuse!("node `{name}` is alive: only a lost node can be replaced");
        }
        let (mut hosts, mut disks) = (self.hosts(), self.disks());
        let voters = self.voters();
        let (mut all, mut left) = (Vec::new(), Vec::new());
        for group in self.durable.groups.values() {
            let Some(former) = group.replicas.iter().find(|replica| replica.node == name) else {
                continue;
            };
            let id = group.id;
            if !self.has_majority(group, &voters) {
                let why = format!(
                    "group {id} has no leader with a majority: wait a moment, or start more of its \
                     nodes; if the majority is lost, `{name}` must be brought back"
                );
                left.push(why);
                continue;
            }
            if let Some(back) = self.returned(group, former, &voters) {
                all.push(Replacement { group: id, former: former.id, by: Successor::Back(back) });
                continue;
            }
            let bytes = self.group_size(group).value();
            let placed = (group, self.durable.placement(group.namespace));
            match choose(&hosts, placed, name, |node| disks.check(node, bytes).is_ok()) {
                Ok(by) => {
                    disks.reserve(&by, bytes);
                    if let Some(host) = hosts.iter_mut().find(|host| host.name == by) {
                        host.replicas += 1;
                    }
                    all.push(Replacement { group: id, former: former.id, by: Successor::New(by) });
                }
                Err(CannotPlace::TooFewNodes { .. }) => left.push(format!(
                    "group {id} already has a replica on every live node: start another node \
                     first, or `{name}` with an empty directory"
                )),
                Err(why) => left.push(format!("group {id}: {why}")),
            }
        }
        Ok((all, left))
    }

    /// If `lost` is not a voter yet: a former replica that still is one, on a live node in the same
    /// datacenter.
    fn returned(
        &self,
        group: &GroupRecord,
        lost: &ReplicaInfo,
        voters: &Voters<'_>,
    ) -> Option<ReplicaInfo> {
        let (_, voters) = voters.get(&group.id).filter(|(_, voters)| !voters.contains(&lost.id))?;
        let alive = |node: &String| self.live.shown.nodes.contains(node);
        let place = |node: &str| Some(self.durable.nodes.get(node)?.info.datacenter.clone());
        let back = |it: &&ReplicaInfo| {
            voters.contains(&it.id)
                && alive(&it.node)
                && place(&it.node) == place(&lost.node)
                && !group.is_superseded(it)
        };
        group.former.iter().find(back).cloned()
    }

    fn replace(&mut self, name: &str, all: Vec<Replacement>) {
        let durable = self.durable_mut();
        for Replacement { group, former, by } in all {
            let group = durable.groups.get_mut(&group).expect("it was found just above");
            let new = match by {
                Successor::New(node) => {
                    let id = ReplicaId(durable.counters.replica);
                    durable.counters.replica += 1;
                    ReplicaInfo { id, node }
                }
                Successor::Back(replica) => {
                    group.former.retain(|former| *former != replica);
                    replica
                }
            };
            if group.preferred_leader == name {
                group.preferred_leader.clone_from(&new.node);
                durable.schedule.rules.pinned_leaders.remove(&group.id);
            }
            let place = group.replicas.iter_mut().find(|replica| replica.id == former);
            let former = std::mem::replace(place.expect("it was found just above"), new);
            group.former.push(former);
        }
    }

    /// Drops replaced replicas that no longer vote.
    pub(in crate::state) fn forget_former(&mut self) {
        if self.durable.groups.values().all(|group| group.former.is_empty()) {
            return;
        }
        let voters = self.confirmed_voters();
        let over = |group: &GroupRecord| {
            let (_, voters) = voters.get(&group.id)?;
            // A node runs the newest replica that the map gives it. Without its successor, a voter
            // that was deleted for a rebuild would start again, and could vote twice.
            let hides_voter = |successor: &ReplicaInfo| {
                let mut here = group.former.iter().filter(|it| it.node == successor.node);
                !group.is_superseded(successor)
                    && here.any(|it| voters.contains(&it.id) && !self.is_lost(it))
            };
            let kept = group.former.iter().filter(|it| voters.contains(&it.id) || hides_voter(it));
            let kept: Vec<ReplicaInfo> = kept.cloned().collect();
            (kept.len() < group.former.len()).then_some((group.id, kept))
        };
        let over: Vec<_> =
            self.durable.groups.values().filter_map(over).take(REPLACED_PER_STEP).collect();
        if over.is_empty() {
            return;
        }
        let durable = self.durable_mut();
        for (group, kept) in over {
            durable.groups.get_mut(&group).expect("it was found just above").former = kept;
        }
    }

    /// How many replaced replicas of a node may still vote.
    pub(in crate::state) fn former_on(&self, name: &str) -> usize {
        let former = self.durable.groups.values().flat_map(|group| &group.former);
        former.filter(|replica| replica.node == name).count()
    }

    /// Adds one line about the groups that are replacing a replica.
    pub(in crate::state) fn replacement_problems(&self, lines: &mut Problems) {
        let changing = self.durable.groups.values().filter(|group| !group.former.is_empty());
        // A move is an operation, and its group has as many voters as before.
        let changing = changing.filter(|it| self.schedule().move_of(it.id).is_none());
        // Waiting does not help a new replica that has stopped. Its node's line has the remedy.
        let has_stopped = |group: &GroupRecord| {
            let mut new = group.replicas.iter().filter(|it| !group.voting().contains(it));
            new.any(|it| self.is_stopped(group.id, &it.node))
        };
        let under_way = changing.filter(|group| !has_stopped(group)).count();
        if under_way > 0 {
            lines.push(format!(
                "{under_way} groups are replacing a replica: wait for the new replicas to catch \
                 up, and keep the other nodes running"
            ));
        }
    }

    pub(super) fn voters(&self) -> Voters<'_> {
        self.voters_as_of(Epoch(0))
    }

    /// The voters of the groups whose leaders have seen the last rollback.
    pub(super) fn confirmed_voters(&self) -> Voters<'_> {
        self.voters_as_of(self.schedule().rollback_epoch)
    }

    /// The voters of the groups whose leaders act on a map of this epoch or a later one.
    fn voters_as_of(&self, epoch: Epoch) -> Voters<'_> {
        let nodes =
            self.live.nodes.iter().filter(|(name, _)| self.live.shown.nodes.contains(*name));
        let mut newest: BTreeMap<GroupId, (&ReplicaStatus, bool)> = BTreeMap::new();
        for (name, node) in nodes {
            let is_current = self.report_of(name).map_or(Epoch(0), |it| it.map_epoch) >= epoch;
            for replica in node.replicas.iter().filter(|it| it.leads && !it.voters.is_empty()) {
                if newest.get(&replica.group).is_none_or(|(known, _)| replica.term > known.term) {
                    newest.insert(replica.group, (replica, is_current));
                }
            }
        }
        let current = newest.into_values().filter(|(_, is_current)| *is_current);
        current.map(|(leader, _)| (leader.group, (leader.term, &leader.voters[..]))).collect()
    }

    /// Whether more than half of a group's voters are intact and on nodes that are alive.
    fn has_majority(&self, group: &GroupRecord, voters: &Voters<'_>) -> bool {
        let Some((_, voters)) = voters.get(&group.id) else { return false };
        let alive = group.replicas.iter().chain(&group.former).filter(|replica| {
            voters.contains(&replica.id)
                && self.live.shown.nodes.contains(&replica.node)
                && self.is_intact(replica)
                && !group.is_superseded(replica)
        });
        alive.count() * 2 > voters.len()
    }
}

/// Chooses a node for the successor of the replica on `gone`: a live one without a current or
/// former replica of the group. It lacks room only if all do that spread the group as well.
fn choose(
    hosts: &[Host],
    (group, placement): (&GroupRecord, &Placement),
    gone: &str,
    has_room: impl Fn(&str) -> bool,
) -> Result<String, CannotPlace> {
    let stay = group.replicas.iter().map(|replica| &replica.node).filter(|node| *node != gone);
    let stay: Vec<String> = stay.cloned().collect();
    let had = |host: &Host| group.former.iter().any(|replica| replica.node == host.name);
    // A datacenter counts for the spread rule even if none of its nodes is eligible.
    let allowed = hosts.iter().filter(|host| placement.allows(&host.datacenter));
    let free = allowed.map(|host| Host { alive: host.alive && !had(host), ..host.clone() });
    let mut free: Vec<Host> = free.collect();
    let best = add_voter(&free, &stay)?;
    free.iter_mut().for_each(|host| host.alive &= has_room(&host.name));
    let datacenter = |node: &str| hosts.iter().find(|it| it.name == node).map(|it| &it.datacenter);
    let neighbours =
        |node: &str| stay.iter().filter(|it| datacenter(it) == datacenter(node)).count();
    let with_room = add_voter(&free, &stay).ok().filter(|it| neighbours(it) <= neighbours(&best));
    Ok(with_room.unwrap_or(best))
}

/// Describes the plan. `former` counts the node's previously replaced replicas that may still vote.
fn what_it_means(
    (name, former): (&str, usize),
    all: &[Replacement],
    left: &[String],
    remove: &str,
) -> Vec<String> {
    let mut given: BTreeMap<&str, usize> = BTreeMap::new();
    for one in all {
        *given.entry(one.by.node()).or_default() += 1;
    }
    let of = |(by, count)| format!("node `{by}` takes over {count} replicas from `{name}`");
    let mut lines: Vec<String> = given.into_iter().map(of).collect();
    if let Some(why) = left.first() {
        lines.push(format!(
            "{} groups are left unchanged; run the command again for them: {why}",
            left.len()
        ));
    }
    lines.push(match (all.is_empty(), former) {
        (true, 0) => format!("node `{name}` hosts no replicas: remove it with {remove}"),
        (true, _) => format!(
            "the replicas of node `{name}` have been replaced, but {former} remain voters until \
             their replacements have caught up: wait, then run {remove}"
        ),
        (false, _) => format!(
            "each new replica copies its data from its group's leader; until `flotilla status` \
             shows that all have caught up, one more failure may stop a group; afterwards run \
             {remove}"
        ),
    });
    lines
}

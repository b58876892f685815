//! Health reporting: one line per problem, each with its remedy. No lines means healthy.
//!
//! A line states the problem, then `": "`, then details and the remedy; see [`summary`].

use super::State;
use super::durable::GroupRecord;
use flotilla_topology::api::{LinkState, OperationKind, Problem, Standing, Topic};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{ClusterId, GroupId, Role};
use flotilla_topology::placement::{GroupVoters, Violation, violations};
use flotilla_topology::refusal::RefusalKind;
use flotilla_topology::regions::Action;
use flotilla_topology::slot::Slot;
use std::collections::{BTreeMap, BTreeSet};

/// The limit on lines. One further line counts the rest.
const PROBLEMS_MAX: usize = 100;

/// Groups named in a line.
const NAMED_MAX: usize = 8;

/// How the lines about link states begin. Their first `": "` follows the name of the peer.
const LINK_PREFIX: &str = "link to cluster ";

type Check = fn(&State, &mut Problems);

/// In the order of their lines. A check may give a line another topic.
const CHECKS: &[(Topic, Check)] = &[
    (Topic::Local, State::bootstrap_problems),
    (Topic::Members, State::silence_problems),
    (Topic::Clock, State::clock_problems),
    (Topic::Local, State::foreign_problems),
    (Topic::Local, State::storage_problems),
    (Topic::Members, State::leader_problems),
    (Topic::Local, State::disk_problems),
    (Topic::Local, State::node_problems),
    (Topic::Local, State::script_problems),
    (Topic::Data, State::older_return_problems),
    (Topic::Local, State::archive_problems),
    (Topic::Data, State::restore_problems),
    (Topic::Local, State::replacement_problems),
    (Topic::Members, State::replica_problems),
    (Topic::Local, State::failure_problems),
    (Topic::Local, State::placement_problems),
    (Topic::Members, State::syncer_problems),
    (Topic::Local, State::stuck_problems),
    (Topic::Local, State::peer_problems),
    (Topic::Data, State::size_limit_problems),
    (Topic::Data, State::split_problems),
    (Topic::Data, State::incomplete_problems),
    (Topic::Data, State::new_copy_problems),
    (Topic::Regions, State::home_problems),
    (Topic::Regions, State::failover_problems),
    (Topic::Regions, State::level_problems),
    (Topic::Links, State::link_problems),
    (Topic::Links, State::lag_problems),
    (Topic::Local, State::audit_problems),
    (Topic::Members, State::pd_problems),
    (Topic::Local, |state, lines| lines.extend(state.users_problem())),
    (Topic::Local, |state, lines| lines.extend(state.live.definitions.problems.clone())),
    (Topic::Local, State::certificate_problems),
    (Topic::Forwarding, State::forwarding_problems),
];

/// Collects the problems that checks find.
#[derive(Default)]
pub(super) struct Problems {
    /// That of the running check.
    topic: Topic,
    pub(super) found: Vec<Problem>,
}

impl Problems {
    /// Adds a line, and returns its problem for the check to say more about it.
    pub(super) fn push(&mut self, text: String) -> &mut Problem {
        let mut problem = Problem::default();
        (problem.topic, problem.text) = (self.topic, text);
        self.found.push_mut(problem)
    }

    pub(super) fn extend(&mut self, lines: impl IntoIterator<Item = String>) {
        for line in lines {
            self.push(line);
        }
    }

    /// Adds a line about groups that may be in the staging namespace of a split.
    pub(super) fn push_of_groups(&mut self, are_staging: bool, text: String) {
        let problem = self.push(text);
        if are_staging {
            problem.topic = Topic::Staging;
        }
    }
}

impl State {
    /// All current problems.
    pub(super) fn problems(&self) -> Vec<Problem> {
        let mut lines = Problems { topic: Topic::Local, ..Problems::default() };
        if let Some(reason) = self.behind() {
            // Every other problem would be out of date.
            lines.push(reason);
            return lines.found;
        }
        for (topic, check) in CHECKS {
            lines.topic = *topic;
            check(self, &mut lines);
        }
        // They affect no client.
        lines.found.sort_by_key(|problem| problem.topic == Topic::Staging);
        let hidden = lines.found.split_off(lines.found.len().min(PROBLEMS_MAX));
        if !hidden.is_empty() {
            let blocks = hidden.iter().any(|problem| problem.topic.blocks_switchover());
            lines.topic = if blocks { Topic::Local } else { Topic::Data };
            let more = hidden.len();
            lines.push(format!("{more} more problems are not shown: fix the ones above first"));
        }
        lines.found
    }

    /// Adds a line about a peer. That of a fenced one gets the topic `if_fenced`.
    fn push_of_peer<'p>(
        &self,
        lines: &'p mut Problems,
        (peer, if_fenced): (ClusterId, Topic),
        text: String,
    ) -> &'p mut Problem {
        let problem = lines.push(text);
        problem.peer = Some(peer);
        if self.is_fenced(peer) {
            problem.topic = if_fenced;
        }
        problem
    }

    fn bootstrap_problems(&self, lines: &mut Problems) {
        match self.waits_for() {
            Some(reason) if reason.is_empty() => {}
            Some(reason) => {
                lines.push(format!("namespace `default` is not created yet: {reason}"));
            }
            None => {
                // It waits for nothing and yet does not exist: try to create it, to get the reason.
                if let Err(refusal) = self.clone().create_initial_namespaces() {
                    lines.push(format!("namespace `default` cannot be created: {}", refusal.0));
                }
            }
        }
    }

    fn silence_problems(&self, lines: &mut Problems) {
        let silent_s = |heard_ms: u64| self.live.now_ms.saturating_sub(heard_ms) / 1000;
        let carries = |node: &str| {
            let mut replicas = self.durable.groups.values().flat_map(|group| &group.replicas);
            replicas.any(|replica| replica.node == node)
        };
        for (name, record) in &self.durable.nodes {
            if self.live.shown.nodes.contains(name) {
                continue;
            }
            let seconds = self.live.nodes.get(name).map_or(0, |node| silent_s(node.heard_ms));
            if self.is_down_with_full_disk(name) && carries(name) {
                lines.push(format!(
                    "node `{name}` in datacenter `{}` has sent no heartbeat for {seconds} s, and \
                     its disk was nearly full at the last one: {}; if it is permanently lost, run \
                     `flotilla member replace {name}`",
                    record.info.datacenter,
                    self.full_disk_remedy(name)
                ));
                continue;
            }
            let gone = match (carries(name), self.former_on(name)) {
                (true, _) => {
                    format!("if it is permanently lost, run `flotilla member replace {name}`")
                }
                (false, 0) => {
                    format!(
                        "if it is permanently lost, run {}",
                        self.how_to_remove(Role::Node, name)
                    )
                }
                (false, count) => {
                    format!(
                        "{count} of its replicas remain voters until their replacements have \
                         caught up"
                    )
                }
            };
            lines.push(format!(
                "node `{name}` in datacenter `{}` has sent no heartbeat for {seconds} s: start it, \
                 or check its log and the network path to {}; {gone}",
                record.info.datacenter, record.info.addresses.rpc
            ));
        }
        let refused = &self.live.refused_syncers;
        lines.extend(refused.values().map(|(_, reason)| reason.to_string()));
        for (name, record) in &self.durable.syncers {
            if self.live.shown.syncers.contains(name) || refused.contains_key(name) {
                continue;
            }
            let seconds = self.live.syncers.get(name).map_or(0, |s| silent_s(s.heard_ms));
            lines.push(format!(
                "syncer `{name}` in datacenter `{}` has sent no heartbeat for {seconds} s: start \
                 it, or check its log; if it is permanently lost, run {}",
                record.info.datacenter,
                self.how_to_remove(Role::Syncer, name)
            ));
        }
    }

    fn foreign_problems(&self, lines: &mut Problems) {
        for (name, node) in &self.live.nodes {
            if let Some(foreign) = &node.foreign {
                let line = format!(
                    "node `{name}` hosts replica {} of group {}, which this PD never allocated: \
                     PD's store was lost or is an old copy; restore the current store",
                    foreign.replica, foreign.group
                );
                lines.push(line).needs_operator = true;
            }
        }
    }

    fn leader_problems(&self, lines: &mut Problems) {
        let leaderless = self.leaderless();
        for group in self.durable.groups.values().filter(|group| leaderless.contains(&group.id)) {
            let voters = group.voting();
            let (mut alive, silent): (Vec<&str>, Vec<&str>) = voters
                .iter()
                .map(|replica| replica.node.as_str())
                .partition(|node| self.live.shown.nodes.contains(*node));
            if !silent.is_empty() {
                alive.retain(|node| !self.is_wiped(group, node));
            }
            let running = alive.len();
            let is_lost = |node: &str| voters.iter().any(|it| it.node == node && self.is_lost(it));
            alive.retain(|node| !(self.has_lost_replicas(node) && is_lost(node)));
            let what_to_do = if alive.len() * 2 > voters.len() && self.needs_stopped_replica(group)
            {
                "follow the remedy for the full disk".to_owned()
            } else if alive.len() * 2 > voters.len() {
                "a quorum is up and should elect a leader within seconds; if not, check the nodes' \
                 logs and the network between them"
                    .to_owned()
            } else if alive.len() < running {
                "start any node that is down, and follow the remedy for the damaged storage"
                    .to_owned()
            } else if silent.iter().any(|node| self.is_down_with_full_disk(node)) {
                let full = silent.iter().copied().filter(|it| self.is_down_with_full_disk(it));
                let (full, one) = (Vec::from_iter(full).join(" and "), silent.join(" or "));
                format!("nothing is lost; free disk space on {full}, and start {one}")
            } else {
                let (one, all) = (silent.join(" or "), silent.join(" "));
                format!("start {one}; the last resort is `flotilla member force-recover {all}`")
            };
            lines.push_of_groups(
                self.is_in_staging(group.id),
                format!(
                    "group {} (namespace `{}`, slots {}) has no leader, {} of {} replicas are up: \
                     {what_to_do}",
                    group.id,
                    self.namespace_name(group),
                    group.slots,
                    alive.len(),
                    voters.len()
                ),
            );
        }
    }

    /// Whether a node has lost its replica of a group, and the successor there has no data yet.
    fn is_wiped(&self, group: &GroupRecord, node: &str) -> bool {
        let running = self.live.nodes.get(node).into_iter().flat_map(|node| node.replicas.iter());
        [&group.former, &group.replicas].iter().all(|all| all.iter().any(|it| it.node == node))
            && running.filter(|it| it.group == group.id).all(|it| it.applied.index == 0)
    }

    /// Groups that have a leader with a quorum.
    pub(super) fn led(&self) -> BTreeSet<GroupId> {
        self.leaders().into_keys().collect()
    }

    fn namespace_name(&self, group: &GroupRecord) -> &str {
        self.durable.namespaces.get(&group.namespace).map_or("?", |ns| ns.info.spec.name.as_str())
    }

    fn placement_problems(&self, lines: &mut Problems) {
        let (hosts, mut all) = (self.hosts(), Vec::new());
        for (id, namespace) in &self.durable.namespaces {
            let spec = &namespace.info.spec;
            let alter = OperationKind::Alter { namespace: spec.name.clone() };
            if self
                .schedule()
                .running(&alter)
                .is_some_and(|id| self.schedule().undo.contains_key(&id))
            {
                continue; // an operator has just changed the rules, and the operation reports on it
            }
            let groups = self.durable.groups.range(namespace.first_group..).map(|(_, group)| group);
            let voters = |group: &GroupRecord| GroupVoters {
                group: group.id,
                voters: group.replicas.iter().map(|replica| replica.node.clone()).collect(),
                wanted: usize::from(spec.replicas),
            };
            let groups: Vec<_> = groups.take_while(|it| it.namespace == *id).map(voters).collect();
            let placement = self.durable.placement(*id);
            let allowed = hosts.iter().filter(|host| placement.allows(&host.datacenter));
            all.extend(violations(&allowed.cloned().collect::<Vec<_>>(), &groups));
        }
        // A dead node is reported once, and a group that it stops is reported as leaderless.
        let is_listed = |violation: &&Violation| !matches!(violation, Violation::DeadVoters { .. });
        lines.extend(all.iter().filter(is_listed).map(Violation::to_string));
    }

    fn syncer_problems(&self, lines: &mut Problems) {
        let unserved: Vec<GroupId> = self
            .durable
            .groups
            .values()
            .filter(|group| self.is_synced(group))
            .filter(|group| {
                self.tenure(group)
                    .is_none_or(|tenure| !self.live.shown.syncers.contains(&tenure.syncer))
            })
            .map(|group| group.id)
            .collect();
        if !unserved.is_empty() && self.durable.present_peers().next().is_some() {
            let is_refused = !self.live.refused_syncers.is_empty();
            let remedy = if is_refused { "repair the refused one" } else { "start one" };
            lines.push(format!(
                "{} not served by any live syncer: {remedy}; until then writes accumulate in the \
                 log",
                count_groups(&unserved)
            ));
        }
    }

    fn peer_problems(&self, lines: &mut Problems) {
        let mut push = |peer: ClusterId, needs_operator: bool, text: String| {
            self.push_of_peer(lines, (peer, Topic::Regions), text).needs_operator = needs_operator;
        };
        for peer in self.durable.present_peers() {
            let name = &peer.name;
            match peer.standing {
                // With homes, the remedy depends on the other clusters' status.
                Standing::Fenced if !self.map.homes.is_empty() => {
                    push(
                        peer.id,
                        false,
                        format!("cluster `{name}` is fenced and receives no writes"),
                    );
                }
                Standing::Fenced => push(
                    peer.id,
                    false,
                    format!(
                        "cluster `{name}` is fenced and receives no writes: {}; if it is permanently \
                     lost, run `flotilla link remove {name}`",
                        self.how_to_return(name)
                    ),
                ),
                _ if peer.paused => push(
                    peer.id,
                    true,
                    format!(
                        "link to cluster `{name}` is paused and logs are retained for it: resume it \
                     with `flotilla link resume {name}`"
                    ),
                ),
                _ => {}
            }
        }
        for (id, since_ms) in &self.live.away_since {
            let Some(record) = self.durable.peers.get(id) else { continue };
            let (name, now_ms) = (&record.peer.name, self.live.now_ms);
            // A fence moves no home, and would end an automatic return.
            let advice = match self.map.homes.iter().any(|it| it.home.cluster == *id) {
                true => String::new(),
                false => format!(
                    "; if that takes too long, run {} on every other cluster",
                    Action::Fence(name.clone())
                ),
            };
            let together = match self.settings.fence_after_seconds {
                Some(seconds) => format!(
                    "; it is fenced automatically once all other clusters have seen this for \
                     {seconds} s"
                ),
                None => String::new(),
            };
            push(
                *id,
                false,
                format!(
                    "cluster `{name}` has been unreachable and beyond its backlog budget for {} s: it \
                 gets a full sync when it returns, and tombstone collection waits for it\
                 {advice}{together}",
                    now_ms.saturating_sub(*since_ms) / 1000
                ),
            );
        }
        for peer in self.present_and_unlisted() {
            push(
                peer.id,
                true,
                format!(
                    "cluster `{0}` is not in the topology file of this PD but is still a peer: correct \
                 the file and restart PD; if the cluster is permanently gone, run \
                 `flotilla link remove {0}`",
                    peer.name
                ),
            );
        }
        for peer in self.removed_and_listed() {
            push(
                peer.id,
                true,
                format!(
                    "cluster `{0}` was removed but is still in the topology file: take it out of the \
                 file, or re-add it with `flotilla link add {0}`",
                    peer.name
                ),
            );
        }
    }

    fn link_problems(&self, lines: &mut Problems) {
        let mut bad: BTreeMap<(ClusterId, LinkState), (Vec<GroupId>, String)> = BTreeMap::new();
        let links = self.with_true_lag(self.links());
        for link in links.into_iter().filter(|link| !self.is_connecting_child(link)) {
            // A pause or a fence is reported once for the peer.
            if link.state.moves() || matches!(link.state, LinkState::Paused | LinkState::Fenced) {
                continue;
            }
            let (groups, detail) = bad.entry((link.peer, link.state)).or_default();
            groups.push(link.group);
            *detail = link.detail;
        }
        for ((peer, state), (groups, detail)) in bad {
            let name = self.durable.peers.get(&peer).map(|record| record.peer.name.as_str());
            let is_fenced = RefusalKind::of(&detail) == Some(RefusalKind::Fenced);
            let can_load = RefusalKind::of(&detail) == Some(RefusalKind::NoNamespace)
                && self.map.peer_levels.get(&peer).is_some_and(|it| it.has(Feature::NewCopies));
            let advice = name.filter(|_| can_load).map_or_else(String::new, |name| {
                format!(", with `flotilla namespace create NAME --like-peers --cluster {name}`")
            });
            self.push_of_peer(
                lines,
                (peer, Topic::Links),
                format!(
                    "{LINK_PREFIX}{}: {} {}: {detail:.200}{advice}",
                    name.map_or_else(|| peer.to_string(), |name| format!("`{name}`")),
                    count_groups(&groups),
                    state_words(if is_fenced { LinkState::Refused } else { state })
                ),
            );
        }
    }
}

impl State {
    /// The differences that anti-entropy has found.
    fn audit_problems(&self, lines: &mut Problems) {
        if self.must_compare_all() {
            lines.push(format!(
                "a forced rejoin has not compared all rows yet: if it has stopped, run {}",
                flotilla_topology::regions::Action::Rejoin(self.settings.name.clone())
            ));
        }
        let mut differ: BTreeMap<(ClusterId, String), (u64, Vec<Slot>)> = BTreeMap::new();
        for link in self.links() {
            let Some(audit) = link.audit.filter(|audit| audit.different_slots > 0) else {
                continue;
            };
            let Some(group) = self.durable.groups.get(&link.group) else { continue };
            let namespace = self.namespace_name(group).to_owned();
            let (slots, named) = differ.entry((link.peer, namespace)).or_default();
            *slots += audit.different_slots;
            named.extend(audit.first_slots);
        }
        for ((id, namespace), (slots, mut named)) in differ {
            named.sort_unstable();
            named.truncate(NAMED_MAX);
            let (Some(first), Some(last)) = (named.first(), named.last()) else { continue };
            let peer = self.durable.peers.get(&id).map_or("?", |known| &known.peer.name);
            let ours = &self.settings.name;
            let many = if slots == 1 { "1 slot" } else { &format!("{slots} slots") };
            let all: Vec<String> = named.iter().map(Slot::to_string).collect();
            self.push_of_peer(
                lines,
                (id, Topic::Data),
                format!(
                    "`{ours}` and `{peer}` differ in {many} of namespace `{namespace}`, first {}: \
                 `flotilla verify --namespace {namespace} --slots {first}-{last}` lists the keys; \
                 to repair, run `flotilla link merge {peer}` and \
                 `flotilla link merge {ours} --cluster {peer}`",
                    all.join(", ")
                ),
            );
        }
    }
}

/// The statement of a problem, without its details and remedy, which may contain any text.
pub(crate) fn summary(line: &str) -> &str {
    let mut colons = line.match_indices(": ").map(|(at, _)| at);
    let Some(first) = colons.next() else { return line };
    let names_peer_only =
        line[..first].strip_prefix(LINK_PREFIX).is_some_and(|it| !it.contains(' '));
    match names_peer_only {
        true => colons.next().map_or(line, |second| &line[..second]),
        false => &line[..first],
    }
}

fn state_words(state: LinkState) -> &'static str {
    match state {
        LinkState::Live => "live",
        LinkState::CatchingUp => "catching up",
        LinkState::Merging => "merging",
        LinkState::Paused => "paused",
        LinkState::Fenced => "fenced",
        LinkState::Disconnected => "disconnected, check the network and the peer's syncers",
        LinkState::Stalled => "stalled, check the syncer logs on both sides",
        LinkState::Parked => "parked because of clock skew, synchronize the clocks",
        LinkState::Refused => "refused by the receiver",
        LinkState::NeedsMerge => "behind the retained log and in need of a full sync",
    }
}

/// `3 groups (5, 6, 7) are`, with a limit on how many are named.
pub(super) fn count_groups(groups: &[GroupId]) -> String {
    format!("{} {}", named_groups(groups), if groups.len() == 1 { "is" } else { "are" })
}

/// `3 groups (5, 6, 7)`, with a limit on how many are named.
pub(super) fn named_groups(groups: &[GroupId]) -> String {
    let mut named: Vec<String> =
        groups.iter().take(NAMED_MAX).map(|group| group.to_string()).collect();
    if groups.len() > NAMED_MAX {
        named.push("...".to_owned());
    }
    match groups.len() {
        1 => format!("group {}", named[0]),
        n => format!("{n} groups ({})", named.join(", ")),
    }
}

//! `flotilla member ok-to-stop`: whether a member or witness can be stopped now without harm.
//!
//! The answer rests on fresh heartbeats (see `fresh`). It is not a lock: two operators who ask
//! about different nodes at the same time may both be told yes. Exit code 0 for yes and 1 for no.

mod disks;
mod survey;

use crate::admin::find::{Answers, ClusterArgs, Known};
use crate::admin::questions;
use crate::exit::{self, Exit};
use crate::serve;
use clap::{Args, ValueEnum};
use flotilla_topology::api::{
    ClusterHealth, ClusterStatus, GroupInfo, MemberHealth, ReplicaInfo, Status,
};
use flotilla_topology::ids::{GroupId, ReplicaId, Role};
use flotilla_topology::regions::{Answer, Change, Consequence};
use flotilla_topology::units::counted;
use flotilla_topology::units::parse_duration;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::{Duration, Instant};
use survey::Survey;

/// What `flotilla member ok-to-stop` takes.
#[derive(Debug, Args)]
pub struct OkToStopArgs {
    /// Name of the node, syncer, PD or witness.
    name: String,
    /// Role of the member. Required if members of different roles share the name.
    #[arg(long)]
    role: Option<Kind>,
    /// Cluster of the member. Required if several clusters have a member of that name.
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    #[command(flatten)]
    place: ClusterArgs,
    /// Say yes for a cluster's only syncer although a strict home refuses writes without it, if no
    /// other region could confirm them anyway.
    #[arg(long)]
    allow_pause: bool,
    /// Wait until the answer is yes.
    #[arg(long)]
    wait: bool,
    /// How long --wait waits before it answers no.
    #[arg(long, default_value = "600s", value_parser = parse_duration, requires = "wait")]
    timeout: Duration,
    /// Print as JSON: `ok`, `reasons`, `warnings` and `notes`.
    #[arg(long)]
    json: bool,
}

/// The values of `--role`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Kind {
    Node,
    Syncer,
    Pd,
    Witness,
}

impl Kind {
    /// A witness is no member of a cluster.
    fn role(self) -> Option<Role> {
        match self {
            Kind::Node => Some(Role::Node),
            Kind::Syncer => Some(Role::Syncer),
            Kind::Pd => Some(Role::Pd),
            Kind::Witness => None,
        }
    }
}

#[derive(Debug, Default, Serialize)]
struct Decision {
    ok: bool,
    /// `None` for a witness.
    cluster: Option<String>,
    role: &'static str,
    name: String,
    /// Why the answer is no.
    reasons: Vec<String>,
    /// What stopping it means although the answer may be yes.
    notes: Vec<String>,
    /// The writes that pause, or may, although the answer may be yes.
    warnings: Vec<String>,
    /// The groups that would stop serving.
    #[serde(skip)]
    stopped_groups: Vec<GroupId>,
}

impl Decision {
    fn add(&mut self, answer: Answer, line: String) {
        match answer {
            Answer::Yes => self.notes.push(line),
            Answer::Warn => self.warnings.push(line),
            Answer::No => self.reasons.push(line),
        }
        self.ok = self.reasons.is_empty();
    }
}

/// Runs `flotilla member ok-to-stop`.
pub fn run(args: &OkToStopArgs) -> anyhow::Result<ExitCode> {
    let known = args.place.clusters()?;
    // With --pd, the clusters' names are not known before their PDs have answered.
    let name = args.cluster.as_ref().filter(|it| known.iter().any(|one| one.name == **it));
    let (chosen, others): (Vec<Known>, Vec<Known>) =
        known.into_iter().partition(|one| name.is_none_or(|name| one.name == *name));
    let began = Instant::now();
    let decision = serve::block_on(async {
        loop {
            let answer = answer(args, Survey::take(&chosen, &others).await).await;
            let is_final = match &answer {
                Ok(decision) => decision.ok,
                Err(error) => exit::number_of(error) == exit::USAGE,
            };
            if is_final || !args.wait || began.elapsed() >= args.timeout {
                return answer;
            }
        }
    })?;
    if args.json {
        println!("{}", serde_json::to_string_pretty(&decision)?);
    } else {
        let Decision { cluster, role, name, .. } = &decision;
        let verdict = if decision.ok { "ok" } else { "NOT ok" };
        let place = cluster.as_ref().map(|it| format!(" of cluster `{it}`")).unwrap_or_default();
        println!("{verdict} to stop {role} `{name}`{place}");
        decision.reasons.iter().for_each(|line| println!("  reason: {line}"));
        decision.warnings.iter().for_each(|line| println!("  warning: {line}"));
        decision.notes.iter().for_each(|line| println!("  note: {line}"));
    }
    Ok(if decision.ok { ExitCode::SUCCESS } else { ExitCode::from(exit::FAILED) })
}

/// A member, with the status of its cluster.
type Found<'a> = (&'a Status, &'a ClusterHealth, &'a MemberHealth);

async fn answer(args: &OkToStopArgs, mut survey: Survey) -> anyhow::Result<Decision> {
    if !find(args, &survey.answers).is_ok_and(|(.., member)| member.role != Role::Pd) {
        survey.ask_voters().await;
    }
    match find(args, &survey.answers) {
        Ok(found) => Ok(decide_across_regions(args, &survey, found)),
        Err(error) => decide_for_witness(args, &survey).ok_or(error),
    }
}

/// `None` unless the arguments mean a witness.
fn decide_for_witness(args: &OkToStopArgs, survey: &Survey) -> Option<Decision> {
    let statuses = || survey.answers.reports.iter().map(|one| &one.status);
    let mut members = statuses().flat_map(|it| &it.health).flat_map(|it| &it.members);
    let is_explicit = args.role == Some(Kind::Witness);
    if !is_explicit && (args.role.is_some() || members.any(|it| it.name == args.name)) {
        return None;
    }
    let (name, votes) = (args.name.clone(), survey.votes());
    let mut decision = Decision { ok: true, role: "witness", name, ..Decision::default() };
    let Some(id) = survey.witness(&args.name) else {
        let is_unused = votes.is_empty()
            && survey.answers.silent.is_empty()
            && statuses().all(|it| {
                !it.facts.store_lost && it.facts.failover.values().all(|it| !it.automatic)
            });
        decision.notes.push("no namespace fails over automatically".to_owned());
        return (is_explicit && is_unused).then_some(decision);
    };
    for it in survey.regions().after(id, Change::StopVoting(&votes), questions::OK_TO_STOP) {
        decision.add(it.answer, it.text);
    }
    Some(decision)
}

/// Adds what the stop means for the homes, wherever they are.
fn decide_across_regions(
    args: &OkToStopArgs,
    survey: &Survey,
    (status, health, member): Found<'_>,
) -> Decision {
    let mut decision = decide(status, health, member);
    if member.role == Role::Node {
        for line in disks::reasons(status, &member.name, &decision.stopped_groups) {
            decision.add(Answer::No, line);
        }
    }
    let (votes, role) = (survey.votes(), member.role);
    // A syncer that has only missed the fresh heartbeats may still be working.
    let is_syncing = status.map.syncers.iter().any(|it| it.name == member.name && it.alive);
    let change = match role {
        Role::Node => Change::StopGroups(&decision.stopped_groups),
        Role::Syncer if member.alive || is_syncing => Change::StopSyncing,
        Role::Pd if member.leads && !health.store_lost => Change::StopVoting(&votes),
        _ => return decision,
    };
    let consequences = survey.regions().after(status.map.cluster, change, questions::OK_TO_STOP);
    let others = || health.members.iter().filter(|it| it.role == role && it.name != member.name);
    let has_successor = role != Role::Node && others().any(|it| it.alive);
    let is_only_syncer = role == Role::Syncer && others().count() == 0;
    for Consequence { answer, is_unavoidable, text, .. } in consequences {
        let (answer, text) = if has_successor {
            (
                answer.min(Answer::Warn),
                format!("until another {} has taken over, {text}", role.as_str()),
            )
        } else if !(is_only_syncer && is_unavoidable) {
            (answer, text)
        } else if args.allow_pause {
            (Answer::Warn, format!("until it is back, {text}"))
        } else {
            (answer, format!("{text}; start a second syncer, or accept that with --allow-pause"))
        };
        if answer > Answer::Yes {
            // The notes of `decide` assume that no home depends on the member.
            decision.notes.clear();
        }
        decision.add(answer, text);
    }
    decision
}

fn find<'a>(args: &OkToStopArgs, answers: &'a Answers) -> anyhow::Result<Found<'a>> {
    let statuses = answers.reports.iter().map(|one| &one.status);
    let statuses: Vec<&Status> = statuses
        .filter(|it| args.cluster.as_ref().is_none_or(|name| it.map.name == *name))
        .collect();
    // The member that is meant may belong to the cluster that does not answer.
    let is_identified = args.cluster.is_some() && !statuses.is_empty();
    if let Some(line) = answers.silent.first().filter(|_| !is_identified) {
        return Err(Exit::error(exit::CANNOT_CONNECT, line.clone()));
    }
    let mut found = Vec::new();
    for status in statuses {
        let Some(health) = &status.health else {
            return Err(Exit::usage(format!(
                "the PD of cluster `{}` runs a release that cannot answer this: upgrade the PDs \
                 first, or choose another cluster with --cluster",
                status.map.name
            )));
        };
        let has_role =
            |it: &&MemberHealth| args.role.is_none_or(|role| role.role() == Some(it.role));
        let named = health.members.iter().filter(|it| it.name == args.name).filter(has_role);
        found.extend(named.map(|member| (status, health, member)));
    }
    let name = &args.name;
    match found[..] {
        [one] => Ok(one),
        [] => Err(Exit::usage(format!("there is no member `{name}`: see `flotilla member list`"))),
        _ => Err(Exit::usage(format!(
            "several members are named `{name}`: choose one with --cluster or --role"
        ))),
    }
}

/// What the stop means within the member's own cluster.
fn decide(status: &ClusterStatus, health: &ClusterHealth, member: &MemberHealth) -> Decision {
    let (mut reasons, mut notes, mut stopped_groups) = (Vec::new(), Vec::new(), Vec::new());
    let others =
        health.members.iter().filter(|it| it.role == member.role && it.name != member.name);
    let others: Vec<&MemberHealth> = others.collect();
    let no_other_is_up = || {
        let names: Vec<&str> = others.iter().map(|it| it.name.as_str()).collect();
        let line =
            format!("no other {} is up: start `{}`", member.role.as_str(), names.join("` or `"));
        (!others.iter().any(|it| it.alive)).then_some(line)
    };
    match member.role {
        Role::Node if health.store_lost => reasons.push(
            "PD's store was lost or is an old copy, so the state of the replicas is unknown"
                .to_owned(),
        ),
        Role::Node => (stopped_groups, reasons) = node_reasons(status, health, &member.name),
        Role::Syncer if status.map.peers.is_empty() => {}
        Role::Syncer if others.is_empty() => notes.push(
            "it is the only syncer: replication pauses until it is back, and nothing is lost"
                .to_owned(),
        ),
        Role::Pd if others.is_empty() || health.store_lost => notes.push(
            "no other PD takes over: clients are served without it, but status, syncer failover \
             and changes to the cluster wait until it is back"
                .to_owned(),
        ),
        _ => reasons.extend(no_other_is_up()),
    }
    let (cluster, name) = (Some(status.map.name.clone()), member.name.clone());
    let (ok, role) = (reasons.is_empty(), member.role.as_str());
    Decision { ok, cluster, role, name, reasons, notes, warnings: Vec::new(), stopped_groups }
}

/// The groups that would stop serving without the node `stopped`, and why, with equal reasons merged.
fn node_reasons(
    status: &ClusterStatus,
    health: &ClusterHealth,
    stopped: &str,
) -> (Vec<GroupId>, Vec<String>) {
    let nodes = health.members.iter().filter(|it| it.role == Role::Node && it.alive);
    let nodes = nodes.filter(|it| it.name != stopped).map(|it| (it.name.as_str(), it)).collect();
    let rest = Rest { stopped, nodes, unready: health.unready_replicas.iter().copied().collect() };
    let leaders = status.replicas.iter().filter(|replica| replica.leads);
    let voters: BTreeMap<GroupId, &[ReplicaId]> =
        leaders.map(|it| (it.group, &it.voters[..])).collect();
    let mut groups: BTreeMap<String, Vec<GroupId>> = BTreeMap::new();
    for group in &status.map.groups {
        // During a leadership transfer no replica reports the voters.
        let has_leader = !health.leaderless.contains(&group.id);
        let voters = has_leader.then(|| voters.get(&group.id).copied().unwrap_or_default());
        if let Some(why) = rest.obstacle(group, voters) {
            groups.entry(why).or_default().push(group.id);
        }
    }
    let line = |(why, ids): (String, Vec<GroupId>)| match ids[..] {
        [id] => format!("group {id} would stop serving: {why}"),
        _ => format!("{} groups (first {}) would stop serving: {why}", ids.len(), ids[0]),
    };
    let ids = groups.values().flatten().copied().collect();
    (ids, groups.into_iter().map(line).collect())
}

/// The cluster without the node that is to be stopped.
struct Rest<'a> {
    stopped: &'a str,
    /// The other live nodes.
    nodes: BTreeMap<&'a str, &'a MemberHealth>,
    unready: BTreeSet<ReplicaId>,
}

impl Rest<'_> {
    /// Why a group needs the stopped node, if it does. `voters` are as its leader reports them.
    fn obstacle(&self, group: &GroupInfo, voters: Option<&[ReplicaId]>) -> Option<String> {
        let all = || group.replicas.iter().chain(&group.former);
        if all().all(|replica| replica.node != self.stopped) {
            return None;
        }
        let Some(voters) = voters else { return Some("there is no leader even now".to_owned()) };
        if voters.is_empty() && !group.former.is_empty() {
            return Some("the voters are being changed".to_owned());
        }
        // During a replacement, both the present and the future voters must keep a majority.
        let wanted: Vec<ReplicaId> = group.replicas.iter().map(|replica| replica.id).collect();
        [voters, &wanted[..]].into_iter().filter(|ids| !ids.is_empty()).find_map(|ids| {
            let left = all().filter(|it| ids.contains(&it.id) && it.node != self.stopped);
            self.lacks_quorum(left.collect(), ids.len())
        })
    }

    /// Why the replicas `left` of so many `voters` cannot serve all clients, if they cannot.
    fn lacks_quorum(&self, left: Vec<&ReplicaInfo>, voters: usize) -> Option<String> {
        if left.len() * 2 <= voters {
            return Some(format!("a majority of {} needs this node", counted(voters, "replica")));
        }
        let is_up = |replica: &ReplicaInfo| self.nodes.contains_key(replica.node.as_str());
        let (ready, unready): (Vec<&ReplicaInfo>, Vec<&ReplicaInfo>) =
            left.into_iter().partition(|it| is_up(it) && !self.unready.contains(&it.id));
        if ready.len() * 2 <= voters {
            let why = |replica: &&ReplicaInfo| match is_up(replica) {
                true => format!("node `{}` has not caught up or is stopping", replica.node),
                false => format!("node `{}` is down", replica.node),
            };
            let whys: BTreeSet<String> = unready.iter().map(why).collect();
            return Some(Vec::from_iter(whys).join(", and "));
        }
        let cut = |node: &String| {
            let mut pairs =
                self.nodes.values().flat_map(|it| it.unreachable.iter().map(|to| (&it.name, to)));
            pairs.find(|(from, to)| {
                self.nodes.contains_key(to.as_str()) && (*from == node || *to == node)
            })
        };
        let cuts: Option<Vec<_>> = ready.iter().map(|replica| cut(&replica.node)).collect();
        let (from, to) = *cuts?.first()?;
        Some(format!("no other replica is reachable from all nodes (`{from}` cannot reach `{to}`)"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::{ClusterMap, PeerCluster, ReplicaStatus};
    use flotilla_topology::ids::{ClusterId, LogId, NamespaceId};
    use flotilla_topology::slot::SlotRange;
    use serde_json::json;

    fn member(role: Role, name: &str) -> MemberHealth {
        MemberHealth {
            role,
            name: name.into(),
            alive: true,
            leads: false,
            heartbeats: 0,
            certificate_seconds_left: None,
            unreachable: Vec::new(),
        }
    }

    fn replica(n: u64) -> ReplicaInfo {
        ReplicaInfo { id: ReplicaId(n), node: format!("n{n}") }
    }

    /// The nodes `n1` to `n6`, and one group that is led by `n1`, on the first `replicas` of them.
    fn cluster(replicas: u64) -> (ClusterStatus, ClusterHealth) {
        let group = GroupInfo {
            id: GroupId(1),
            namespace: NamespaceId(1),
            slots: SlotRange::ALL,
            birth: Vec::new(),
            replicas: (1..=replicas).map(replica).collect(),
            former: Vec::new(),
            learners: Vec::new(),
            preferred_leader: "n1".into(),
            leader: None,
        };
        let leader = ReplicaStatus {
            group: group.id,
            replica: ReplicaId(1),
            term: 1,
            leads: true,
            applied: LogId::default(),
            outrun: Vec::new(),
            voters: (1..=replicas).map(ReplicaId).collect(),
        };
        let map = ClusterMap { groups: vec![group], ..ClusterMap::new(ClusterId(1), "east") };
        let members = (1..=6).map(|n| member(Role::Node, &format!("n{n}"))).collect();
        let status = ClusterStatus {
            map,
            replicas: vec![leader],
            links: vec![],
            problems: vec![],
            health: None,
        };
        (status, ClusterHealth { members, ..Default::default() })
    }

    fn reasons((status, health): &(ClusterStatus, ClusterHealth), name: &str) -> String {
        let member = health.members.iter().find(|it| it.name == name).unwrap();
        let decision = decide(status, health, member);
        assert_eq!(decision.ok, decision.reasons.is_empty());
        decision.reasons.join(";")
    }

    #[test]
    fn a_node_may_stop_if_a_majority_of_current_replicas_remains() {
        let mut three = cluster(3);
        assert_eq!(reasons(&three, "n1"), "");
        three.1.unready_replicas.push(ReplicaId(2));
        assert!(reasons(&three, "n3").contains("`n2` has not caught up"));
        assert_eq!(reasons(&three, "n2"), "", "it is the one that lags");
        assert_eq!(reasons(&three, "n4"), "", "it has no replica");
        three.1.members[1].alive = false;
        assert_eq!(reasons(&three, "n1"), "group 1 would stop serving: node `n2` is down");
        three.0.replicas.clear();
        assert_eq!(reasons(&three, "n2"), "", "the leadership is being transferred");
        three.1.leaderless.push(GroupId(1));
        assert!(reasons(&three, "n2").contains("no leader"));

        let mut five = cluster(5);
        five.1.members[1].alive = false;
        assert_eq!(reasons(&five, "n1"), "");
        five.1.unready_replicas.push(ReplicaId(3));
        assert!(reasons(&five, "n1").contains("`n2` is down, and node `n3` has not"));
        assert!(reasons(&cluster(1), "n1").contains("a majority of 1 replica needs this node"));
    }

    #[test]
    fn a_node_may_not_stop_if_the_majority_with_room_needs_it() {
        let mut status = Status::from(cluster(3).0);
        for n in 1..=3 {
            let addresses = json!({ "resp": "", "cluster_resp": "", "rpc": "", "http": "" });
            let node = json!({
                "name": format!("n{n}"), "datacenter": "east", "addresses": addresses, "alive": true,
            });
            status.map.nodes.push(serde_json::from_value(node).unwrap());
        }
        let reasons = |status: &Status, node| disks::reasons(status, node, &[]).concat();
        assert_eq!(reasons(&status, "n1"), "");
        status.facts.disks.entry("n2".into()).or_default().reserve_bytes = 1;
        assert!(reasons(&status, "n1").contains("the disk of node `n2` is nearly full"));
        assert_eq!(reasons(&status, "n2"), "", "it is the one that is full");
        status.facts.disks.entry("n3".into()).or_default().reserve_bytes = 1;
        assert_eq!(reasons(&status, "n1"), "", "data is refused even now");
    }

    #[test]
    fn a_replacement_that_does_not_vote_yet_does_not_count() {
        let mut replacing = cluster(3);
        let group = &mut replacing.0.map.groups[0];
        group.former.push(std::mem::replace(&mut group.replicas[2], replica(4)));
        replacing.1.members[2].alive = false;
        assert!(reasons(&replacing, "n2").contains("`n3` is down"));
    }

    #[test]
    fn the_only_node_that_all_others_reach_may_not_stop() {
        let mut cut = cluster(3);
        cut.1.members[1].unreachable.push("n3".into());
        assert!(reasons(&cut, "n1").contains("`n2` cannot reach `n3`"));
        assert_eq!(reasons(&cut, "n2"), "");
    }

    #[test]
    fn a_syncer_or_pd_may_stop_unless_all_its_standbys_are_down() {
        for role in [Role::Syncer, Role::Pd] {
            let mut both = cluster(3);
            both.0.map.peers.push(PeerCluster::default());
            both.1.members = vec![member(role, "a")];
            let only = decide(&both.0, &both.1, &both.1.members[0]);
            assert!(only.ok && only.notes.len() == 1, "{only:?}");
            both.1.members.push(member(role, "b"));
            assert_eq!(reasons(&both, "a"), "");
            both.1.members[1].alive = false;
            assert!(reasons(&both, "a").ends_with("is up: start `b`"));
            assert_eq!(reasons(&both, "b"), "");
        }
    }
}

//! Replica lag, lost quorums, unreachable leaders, link lag, standby PDs and certificates.

use super::*;
use crate::state::schedule::reachable_leaders::{CONFIRM_MS, HOLD_MS};
use crate::state::schedule::stuck::STUCK_MS;
use flotilla_topology::api::{
    ForwardingFault, LogLag, LongScript, NodeLoad, NodeReport, Transfer, TransferKind,
};
use flotilla_topology::ids::Role;
use std::time::Duration;

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const WEST: ClusterId = ClusterId(2);
const DAY: i64 = 24 * 3600;

/// Three nodes that send reports, and lead the groups for which the map prefers them.
struct Cluster {
    world: World,
    applied: [u64; 3],
    reports: [NodeReport; 3],
    loads: [Option<NodeLoad>; 3],
    /// Nodes that send no heartbeats.
    silent: Vec<&'static str>,
    /// Live syncers, and what each reports for every group that it holds.
    syncers: BTreeMap<&'static str, LinkStatus>,
}

impl Cluster {
    fn new(peers: bool) -> Cluster {
        let mut settings = settings(3, 3);
        settings.peers.truncate(usize::from(peers));
        let mut world = World::new(settings);
        NODES.iter().for_each(|name| drop(world.register(name, "e1")));
        let (reports, loads, silent, syncers) = Default::default();
        let mut cluster = Cluster { world, applied: [1; 3], reports, loads, silent, syncers };
        if peers {
            cluster.start_syncer("s1");
        }
        cluster.pass(3_000);
        assert_eq!(cluster.problems(), "");
        cluster
    }

    fn start_syncer(&mut self, name: &'static str) {
        self.world.register_syncer(name);
        self.syncers.insert(name, LinkStatus::new(GroupId(0), WEST, LinkState::Live));
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / 500 {
            self.world.now_ms += 500;
            (0..3).for_each(|node| self.beat(node));
            for (name, link) in &self.syncers {
                let mut links = Vec::new();
                for Assignment { group, learner, .. } in self.world.held(name) {
                    self.world.ask(PdRequest::LearnerReady {
                        name: (*name).into(),
                        group,
                        learner,
                    });
                    links.push(LinkStatus { group, ..link.clone() });
                }
                let (name, links) = ((*name).into(), Some(links));
                self.world.ask(PdRequest::SyncerHeartbeat { name, links, views: vec![] });
            }
            self.world.input(Input::Tick);
        }
    }

    fn beat(&mut self, node: usize) {
        let name = NODES[node];
        if self.silent.contains(&name) {
            return;
        }
        let mut replicas = self.world.statuses(name);
        for replica in &mut replicas {
            replica.leads = self.world.group(replica.group).preferred_leader == name;
            replica.applied.index = self.applied[node];
        }
        let report = Some(self.reports[node].clone());
        self.world.input(Input::Request {
            clock_jump: None,
            process: 0,
            certificate_seconds_left: None,
            level: FormatLevel::CURRENT,
            load: self.loads[node].clone(),
            request: PdRequest::NodeHeartbeat { name: name.into(), replicas, report },
        });
    }

    fn problems(&self) -> String {
        self.world.state.status().problems.join("\n")
    }

    #[track_caller]
    fn shows(&self, words: &str) {
        assert!(self.problems().contains(words), "no `{words}` in:\n{}", self.problems());
    }

    fn unready(&self) -> usize {
        self.world.state.health().unready_replicas.len()
    }

    fn preferred(&self) -> Vec<String> {
        self.world.state.map().groups.iter().map(|it| it.preferred_leader.clone()).collect()
    }

    /// Every leader reports this lag of `west`.
    fn leaders_measure(&mut self, seconds: f64) {
        let (index, entries) = if seconds > 0.0 { (100, 50) } else { (0, 0) };
        let lags =
            (1..=8).map(|id| LogLag { group: GroupId(id), peer: WEST, seconds, index, entries });
        self.reports.iter_mut().for_each(|report| report.lags = lags.clone().collect());
        self.pass(500);
    }

    fn lag(&self) -> Option<f64> {
        let lag = self.world.state.status().lag_to(WEST).seconds();
        assert_eq!(self.world.state.link_lags()["west"], lag, "the metric agrees");
        lag
    }
}

#[test]
fn a_restarted_replica_is_a_problem_from_the_first_moment_until_it_has_caught_up() {
    let mut cluster = Cluster::new(false);
    cluster.applied = [9_000, 1, 9_000];
    cluster.world.register("n2", "e1");
    cluster.shows("node `n2` is not running its replicas of 8 groups");
    for applied in (1_000..9_000).step_by(500) {
        cluster.applied[1] = applied;
        cluster.pass(500);
        cluster.shows("is catching up");
        assert_eq!(cluster.unready(), 8);
    }
    cluster.applied[1] = 9_000;
    cluster.pass(500);
    assert_eq!((cluster.problems(), cluster.unready()), (String::new(), 0));
}

#[test]
fn a_replica_that_returns_from_a_pause_must_catch_up_too() {
    let mut cluster = Cluster::new(false);
    cluster.silent.push("n2");
    cluster.applied = [9_000, 1, 9_000];
    cluster.pass(4_000);
    cluster.silent.clear();
    cluster.pass(500);
    cluster.shows("node `n2` is 71992 entries behind in 8 groups");
}

#[test]
fn a_replica_that_stops_applying_is_unready_at_once_and_a_problem_within_seconds() {
    let mut cluster = Cluster::new(false);
    cluster.applied = [2, 1, 2];
    cluster.pass(1_000);
    assert_eq!((cluster.problems(), cluster.unready()), (String::new(), 8));
    cluster.pass(5_500);
    cluster.shows(
        "node `n2` is 8 entries behind in 8 groups (1, 2, 3, 4, 5, 6, 7, 8) and is not advancing",
    );
}

#[test]
fn a_replica_that_catches_up_has_one_line_with_its_progress() {
    let mut cluster = Cluster::new(false);
    cluster.applied = [9_000, 1, 9_000];
    let mut load = NodeLoad::default();
    for id in 1..=8 {
        let snapshot = Transfer::new(TransferKind::Snapshot, GroupId(id), "n2".into());
        load.snapshots.push(snapshot.at(10 << 20, Some(40 << 20), Duration::from_secs(7)).into());
    }
    cluster.loads[0] = Some(load);
    cluster.pass(7_000);
    assert_eq!(cluster.problems().lines().count(), 1, "{}", cluster.problems());
    cluster.shows("snapshot of group 4 to n2: 10.0 MiB of about 40.0 MiB, ETA 21 s; and 4 more");
    assert_eq!(cluster.world.state.catching_up_groups().len(), 8, "their leaders stay");

    cluster.loads[0] = Some(NodeLoad::default());
    for (applied, eta) in [(8_000, "unknown"), (8_200, "2 s")] {
        cluster.applied[1] = applied;
        cluster.pass(500);
        cluster.shows(&format!("log of group 1 to n2: entry {applied} of 9000, ETA {eta}"));
    }
}

#[test]
fn a_long_script_is_named_and_its_syncer_is_not_blamed() {
    let mut cluster = Cluster::new(true);
    cluster.leaders_measure(23.0);
    cluster.reports.iter_mut().for_each(|report| report.lags.truncate(1));
    let mut with = |cursor: u64, script: Option<(bool, u64)>| {
        let link = cluster.syncers.get_mut("s1").unwrap();
        (link.cursor.index, link.floor_age_seconds) = (cursor, Some(23.0));
        let mut load = NodeLoad::default();
        load.scripts.extend(script.map(|it| LongScript::new(GroupId(1), it.0, it.1)));
        cluster.loads[0] = Some(load);
        cluster.pass(500);
        (cluster.problems(), cluster.world.state.unheard_groups().len())
    };
    let line = "writes to group 1 wait for a script on node `n1`: it has run for 23 s; let it \
                finish, or stop it without effect with `SCRIPT KILL`";
    assert_eq!(with(120, Some((false, 23))), (line.to_owned(), 0));
    assert!(with(120, Some((true, 23))).0.ends_with("`FUNCTION KILL`"));
    assert_eq!(with(120, Some((false, 5))), (String::new(), 0));
    assert_eq!(with(99, Some((false, 23))).1, 1, "the peer does lack a write");
    assert_eq!(with(148, None).1, 1);
    assert_eq!(with(149, None), (String::new(), 0), "the peer has the whole log");
}

#[test]
fn a_long_script_that_delays_no_acknowledgement_is_a_notice() {
    for peers in [false, true] {
        let (mut cluster, mut load) = (Cluster::new(peers), NodeLoad::default());
        load.scripts.push(LongScript::new(GroupId(1), false, 23));
        cluster.loads[0] = Some(load);
        cluster.leaders_measure(0.0);
        assert_eq!(cluster.problems(), "");
        assert!(cluster.world.state.health().notices.concat().contains("`SCRIPT KILL`"));
    }
}

#[test]
fn failing_forwarded_writes_are_one_problem_that_blocks_no_switchover() {
    let (mut cluster, mut load) = (Cluster::new(false), NodeLoad::default());
    let (known, deleted) =
        (cluster.world.group(GroupId(1)).namespace, flotilla_topology::ids::NamespaceId(999));
    let faults = [known, deleted].map(|id| ForwardingFault::new(id, "no link".into()));
    load.forwarding.get_or_insert_default().faults.extend(faults);
    cluster.loads = [Some(load.clone()), Some(load), None];
    cluster.pass(500);
    cluster.shows("namespace `default` keep failing or waiting at `n1`, `n2`: no link;");
    let facts = cluster.world.state.status().facts;
    assert_eq!((facts.first_local_problem, facts.forwarding.len()), (None, 2));
    assert_eq!((facts.region_problems, facts.forwarding_problems), (vec![0], vec![0]));

    cluster.loads.fill(Some(NodeLoad::default()));
    cluster.pass(500);
    assert_eq!(cluster.problems(), "");
}

#[test]
fn replicas_that_trail_under_load_are_no_problem() {
    let mut cluster = Cluster::new(false);
    for round in 1..200u64 {
        // One follower is always a heartbeat behind, and the other up to three seconds.
        let at = |behind| round.saturating_sub(behind) * 50_000 + 1;
        cluster.applied = [at(0), at(1), at(round % 7)];
        cluster.pass(500);
        assert_eq!(cluster.problems(), "", "round {round}");
    }
}

#[test]
fn a_leader_without_a_quorum_does_not_count() {
    let mut cluster = Cluster::new(false);
    cluster.reports[0].leaderless = (1..=8).rev().map(GroupId).collect();
    cluster.pass(500);
    cluster.shows("node `n1` does not hear from the leader of");
    cluster.silent = vec!["n2", "n3"];
    cluster.pass(SILENCE_MS + 500);
    assert_eq!(cluster.world.state.troubles().0, 8);
    assert!(cluster.world.state.status().replicas.iter().all(|replica| !replica.leads));
    // A released node sends no report and keeps claiming to lead.
    cluster.world.beat(&["n1"], &[]);
    assert_eq!(cluster.world.state.troubles().0, 8);
}

#[test]
fn a_leadership_transfer_is_no_problem_and_hides_none() {
    let mut cluster = Cluster::new(false);
    let nobody_claims_to_lead = |cluster: &mut Cluster| {
        for (name, applied) in NODES.into_iter().zip(cluster.applied) {
            let mut replicas = cluster.world.statuses(name);
            replicas.iter_mut().for_each(|it| (it.leads, it.applied.index) = (false, applied));
            let report = Some(NodeReport::default());
            cluster.world.ask(PdRequest::NodeHeartbeat { name: name.into(), replicas, report });
        }
    };
    nobody_claims_to_lead(&mut cluster);
    assert_eq!((cluster.problems(), cluster.world.state.troubles()), (String::new(), (0, 0)));
    cluster.applied = [9, 1, 9];
    cluster.world.register("n2", "e1");
    nobody_claims_to_lead(&mut cluster);
    cluster.shows("node `n2` is 64 entries behind");
}

#[test]
fn what_a_node_reports_about_itself_is_a_problem() {
    let mut cluster = Cluster::new(false);
    let mut shows = |report: NodeReport, words: &str| {
        cluster.reports[0] = report;
        cluster.pass(500);
        cluster.shows(words);
    };
    let well = NodeReport::default;
    shows(NodeReport { disk_full: true, ..well() }, "`n1` refuses writes because its disk");
    shows(NodeReport { stopping: true, ..well() }, "`n1` is shutting down");
    shows(NodeReport { stalled: vec![GroupId(3)], ..well() }, "group 3 is not committing writes");
    shows(NodeReport { failed_requests: 4, ..well() }, "has just failed 4 client requests");
    shows(NodeReport { failed_requests: 4, throttled: true, ..well() }, "the storage of `n1`");
    cluster.reports[0] = NodeReport { throttled: true, ..well() };
    cluster.pass(500);
    assert_eq!(cluster.problems(), "", "throttling alone fails nothing");
}

#[test]
fn leaders_move_to_where_all_nodes_reach_them_and_back_once_the_cut_has_stayed_healed() {
    let mut cluster = Cluster::new(false);
    let spread = cluster.preferred();
    let cut = |cluster: &mut Cluster, ms| {
        cluster.reports[1].unreachable = vec!["n3".into()];
        cluster.pass(ms);
    };
    let heal = |cluster: &mut Cluster, ms| {
        cluster.reports[1].unreachable.clear();
        cluster.pass(ms);
    };
    cut(&mut cluster, CONFIRM_MS - 500);
    cluster.shows("node `n2` cannot reach `n3`, the leader of");
    heal(&mut cluster, 1_500);
    assert_eq!(cluster.preferred(), spread, "a short cut moves nothing");

    cut(&mut cluster, CONFIRM_MS + 1_500);
    assert_eq!(cluster.preferred(), ["n1"; 8]);
    assert_eq!(cluster.problems(), "");
    assert!(cluster.world.state.health().notices[0].starts_with("node `n2` cannot reach `n3`"));
    cluster.world.restart();
    cluster.pass(1_000);
    assert_eq!(cluster.preferred(), ["n1"; 8], "the next PD does not wait to confirm it");
    for _ in 0..3 {
        heal(&mut cluster, HOLD_MS - 1_000);
        assert_eq!(cluster.preferred(), ["n1"; 8]);
        cut(&mut cluster, 1_000);
    }
    heal(&mut cluster, HOLD_MS + 1_000);
    assert_eq!(cluster.preferred(), spread);
}

#[test]
fn a_node_that_is_shutting_down_is_not_preferred() {
    let mut cluster = Cluster::new(false);
    let spread = cluster.preferred();
    cluster.reports[1].stopping = true;
    cluster.pass(1_000);
    for (before, now) in spread.iter().zip(cluster.preferred()) {
        assert!(now != "n2" && (before == "n2" || *before == now), "{before}, then {now}");
    }
    cluster.reports[1].stopping = false;
    cluster.pass(1_000);
    assert_eq!(cluster.preferred(), spread);
}

#[test]
fn a_dead_node_is_no_reason_to_move_other_leaders() {
    let mut cluster = Cluster::new(false);
    let spread = cluster.preferred();
    cluster.silent.push("n3");
    cluster.pass(2_000);
    cluster.reports.iter_mut().for_each(|report| report.unreachable = vec!["n3".into()]);
    cluster.pass(10_000);
    assert_eq!(cluster.preferred(), spread);
}

#[test]
fn the_lag_is_the_syncers_unless_it_misses_writes_and_is_never_0_when_unknown() {
    let mut cluster = Cluster::new(true);
    assert_eq!(cluster.lag(), None, "no leader has measured it, and the syncer may be deaf");
    let syncer_says = |cluster: &mut Cluster, lag_seconds, backlog_entries| {
        let link = cluster.syncers.get_mut("s1").unwrap();
        (link.lag_seconds, link.backlog_entries) = (lag_seconds, backlog_entries);
    };
    syncer_says(&mut cluster, 29.0, 0);
    cluster.leaders_measure(0.0);
    assert_eq!(cluster.lag(), Some(0.0), "a released syncer counts ticks");
    for (state, lag) in [(LinkState::Refused, None), (LinkState::Live, Some(0.0))] {
        cluster.syncers.get_mut("s1").unwrap().state = state;
        cluster.pass(500);
        assert_eq!(cluster.lag(), lag, "{state:?}");
    }
    syncer_says(&mut cluster, 0.04, 3);
    cluster.leaders_measure(1.2);
    assert_eq!((cluster.lag(), cluster.problems()), (Some(0.04), String::new()));

    syncer_says(&mut cluster, 0.0, 0);
    cluster.leaders_measure(8.0);
    let link = &cluster.world.state.status().links[0];
    assert_eq!((link.state, link.lag_seconds, link.backlog_entries), (LinkState::Stalled, 8.0, 50));
    cluster.shows("no entries arrive from this cluster's nodes");
    cluster.shows("cluster `west` is up to 8 s behind in 8 groups");

    let link = cluster.syncers.get_mut("s1").unwrap();
    (link.cursor.index, link.floor_age_seconds) = (150, Some(0.2));
    cluster.leaders_measure(9.0);
    assert_eq!(
        (cluster.lag(), cluster.problems()),
        (Some(0.0), String::new()),
        "it has just arrived"
    );

    cluster.syncers.clear();
    cluster.pass(SILENCE_MS);
    assert_eq!(cluster.lag(), Some(9.0), "the syncer is dead");
    cluster.silent = NODES.into();
    cluster.pass(SILENCE_MS + 500);
    assert_eq!(cluster.lag(), None);
}

#[test]
fn a_link_that_moves_but_delivers_late_is_a_problem() {
    let mut cluster = Cluster::new(true);
    let link = cluster.syncers.get_mut("s1").unwrap();
    (link.state, link.lag_seconds, link.backlog_entries) = (LinkState::CatchingUp, 12.0, 2);
    cluster.leaders_measure(12.0);
    assert_eq!(cluster.world.state.status().problems.len(), 1);
    cluster.shows("cluster `west` is up to 12 s behind");
}

#[test]
fn a_deaf_syncer_that_reports_no_lag_loses_its_groups() {
    let mut cluster = Cluster::new(true);
    cluster.start_syncer("s2");
    cluster.pass(STEADY_MS + 1_000);
    let deaf: Vec<GroupId> = cluster.world.held("s1").iter().map(|held| held.group).collect();
    assert_eq!(deaf.len(), 4);
    cluster.leaders_measure(6.0);
    cluster.reports.iter_mut().for_each(|it| it.lags.retain(|lag| deaf.contains(&lag.group)));
    cluster.pass(STUCK_MS + 2_000);
    assert_eq!(cluster.world.held("s2").len(), 8);
}

#[test]
fn a_dead_pd_is_a_problem_also_for_its_successor_until_it_is_removed() {
    let mut cluster = Cluster::new(false);
    let own = |name: &str, shared| Input::OwnHeartbeat {
        clock_jump: None,
        name: name.into(),
        certificate_seconds_left: None,
        shared,
    };
    let records = cluster.world.records.clone();
    cluster.world.input(own("pd-1", false));
    assert_eq!(cluster.world.records, records, "an embedded store has only one PD");
    cluster.world.input(own("pd-1", true));
    cluster.world.ask(PdRequest::PdHeartbeat { name: "pd-2".into() });
    let remove = |name: &str| PdRequest::RemovePd { name: name.into() };
    assert!(cluster.world.refused(remove("pd-2")).contains("is alive"));
    cluster.pass(SILENCE_MS + 500);
    cluster.shows("standby PD `pd-2` has sent no heartbeat for 3 s");

    cluster.world.restart();
    cluster.world.input(own("pd-2", true));
    cluster.pass(SILENCE_MS + 500);
    cluster.shows("standby PD `pd-1`");
    cluster.world.ask(remove("pd-1"));
    assert_eq!(cluster.problems(), "");
    let members = cluster.world.state.health().members;
    let pds: Vec<_> = members
        .iter()
        .filter(|it| it.role == Role::Pd)
        .map(|it| (&it.name[..], it.leads))
        .collect();
    assert_eq!(pds, [("pd-2", true)]);
}

#[test]
fn a_certificate_is_a_notice_in_its_last_month_and_a_problem_in_its_last_week() {
    let mut cluster = Cluster::new(true);
    let mut with = |seconds| {
        let request = PdRequest::SyncerHeartbeat { name: "s1".into(), links: None, views: vec![] };
        cluster.world.input(Input::Request {
            clock_jump: None,
            load: None,
            process: 0,
            certificate_seconds_left: Some(seconds),
            level: FormatLevel::CURRENT,
            request,
        });
        (cluster.world.state.health().notices.join("\n"), cluster.problems())
    };
    assert_eq!(with(31 * DAY), (String::new(), String::new()));
    let (notices, problems) = with(20 * DAY);
    assert!(notices.contains("syncer `s1` expires in 20 days") && problems.is_empty());
    let (notices, problems) = with(5 * DAY - 9);
    assert!(problems.contains("syncer `s1` expires in 5 days") && notices.is_empty());
    assert!(with(-1).1.contains("has expired"));
}

#[test]
fn a_summary_ends_before_the_details_whatever_they_contain() {
    for (line, expected) in [
        ("node `n1` is down: start it: now", "node `n1` is down"),
        (
            "link to cluster `west`: group 2 is refused: group 2: no namespace",
            "link to cluster `west`: group 2 is refused",
        ),
        ("link to cluster `west` is paused: resume it: now", "link to cluster `west` is paused"),
        ("no details", "no details"),
    ] {
        assert_eq!(summary(line), expected);
    }
}

#[test]
fn a_namespace_is_as_safe_as_the_best_replica_of_its_slowest_group() {
    let mut cluster = Cluster::new(true);
    let groups: Vec<GroupId> = cluster.world.state.map().groups.iter().map(|it| it.id).collect();
    let times = |first_ms: u64| {
        let time = |(group, ms): (&GroupId, u64)| flotilla_topology::api::GroupSafeTime {
            group: *group,
            peer: WEST,
            received_ms: Some(ms),
            delivered_ms: Some(ms + 1),
        };
        groups.iter().zip(first_ms..).map(time).collect::<Vec<_>>()
    };
    let safe = |cluster: &mut Cluster| {
        cluster.pass(500);
        let status = cluster.world.state.status();
        (status.received_from(WEST, None), status.delivered_to(WEST, None))
    };
    cluster.reports[0].safe_times = times(200)[1..].to_vec();
    assert_eq!(safe(&mut cluster), (None, None), "one group is unknown");
    cluster.reports[1].safe_times = times(100);
    assert_eq!(safe(&mut cluster), (Some(100), Some(101)));
    cluster.reports[2].safe_times = times(150);
    assert_eq!(safe(&mut cluster), (Some(150), Some(151)));
    let link = cluster.syncers.get_mut("s1").unwrap();
    link.reason = Some(flotilla_topology::api::LinkReason::ReceiverRolledBack);
    assert_eq!(safe(&mut cluster), (Some(150), None), "the peer has lost what it confirmed");
}

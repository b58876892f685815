mod blocked_rejoin;
mod forced_rejoin;
mod scripted;

use super::failover::Consent;
use super::*;
use crate::clusters::Snapshot;
use crate::opening::count_open;
use crate::rejoin::rewind;
use crate::report::Report;
use crate::switchover::Checks;
use flotilla_topology::api::{
    ClusterHealth, ClusterMap, CutOff, Discard, FailoverPolicy, GroupInfo, Home, HomeState,
    HomeStatus, LinkState, LinkStatus, NamespaceHome, NamespaceInfo, NamespaceSpec, NodeAddresses,
    NodeInfo, PdRequest, PeerCluster, SafeTime, Standing, Status,
};
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, NamespaceId};
use flotilla_topology::policy::NamespaceOptions;
use flotilla_topology::slot::SlotRange;
use serde_json::json;
use std::time::Duration;

const EAST: ClusterId = ClusterId(1);
const WEST: ClusterId = ClusterId(2);
const NORTH: ClusterId = ClusterId(3);
const NAMES: [(ClusterId, &str); 3] = [(EAST, "east"), (WEST, "west"), (NORTH, "north")];
const SAFE_MS: u64 = 1_700_000_000_123;
const CHECKS: Checks = Checks { max_lag: Duration::from_secs(5), force: false };

fn cluster(id: ClusterId, name: &str) -> Status {
    let mut map = ClusterMap::new(id, name);
    let spec = NamespaceSpec { name: "jobs".into(), partitions: 1, replicas: 1, synced: true };
    let (namespace, options) = (NamespaceId(1), Default::default());
    map.namespaces.push(NamespaceInfo { id: namespace, spec, switched: false, options });
    let group = json!({
        "id": 1, "namespace": 1, "slots": SlotRange::ALL, "birth": [], "replicas": [],
        "preferred_leader": "n1",
    });
    map.groups.push(serde_json::from_value::<GroupInfo>(group).unwrap());
    let status = json!({ "map": map, "replicas": [], "links": [], "problems": [] });
    let mut status: Status = serde_json::from_value(status).unwrap();
    for (peer, name) in NAMES.into_iter().filter(|(peer, _)| *peer != id) {
        status.map.peers.push(PeerCluster { id: peer, name: name.into(), ..Default::default() });
        status.links.push(LinkStatus::new(GroupId(1), peer, LinkState::Live));
    }
    let syncer = json!({
        "name": "s1", "datacenter": name, "rpc": "", "link": "", "http": "", "alive": true,
    });
    status.map.syncers.push(serde_json::from_value(syncer).unwrap());
    let time = |peer| SafeTime { peer, namespace, received_ms: Some(SAFE_MS), delivered_ms: None };
    let safe_times = status.map.peers.iter().map(|peer| time(peer.id)).collect();
    status.health = Some(ClusterHealth { safe_times, ..ClusterHealth::default() });
    status
}

impl Snapshot {
    /// Three healthy clusters. East is the home of `jobs` at epoch 4.
    fn healthy() -> Snapshot {
        let mut all = Snapshot::default();
        for (id, name) in NAMES {
            all.statuses.insert(id, cluster(id, name));
            let state = if id == EAST { HomeState::Open } else { HomeState::ReadOnly };
            all.assign(id, Home { epoch: 4, cluster: EAST }, state);
        }
        all
    }

    fn at(&mut self, id: ClusterId) -> &mut Status {
        self.statuses.get_mut(&id).unwrap()
    }

    fn state_at(&mut self, id: ClusterId) -> &mut HomeStatus {
        &mut self.at(id).health.as_mut().unwrap().homes[0]
    }

    fn assign(&mut self, at: ClusterId, home: Home, state: HomeState) {
        let name = NAMES[usize::from(home.cluster.0) - 1].1.to_owned();
        let status = self.at(at);
        status.map.homes = vec![NamespaceHome {
            namespace: NamespaceId(1),
            home,
            name: name.clone(),
            failed_over_from: None,
            discard: None,
        }];
        let (namespace, waits_for, cut_off) = ("jobs".to_owned(), Vec::new(), Vec::new());
        status.health.as_mut().unwrap().homes =
            vec![HomeStatus { namespace, home, name, state, waits_for, cut_off, discarded_ms: 0 }];
    }

    fn lose(&mut self, id: ClusterId) {
        self.statuses.remove(&id);
        self.silent.insert(id, "no PD answers".into());
        let links = self.statuses.values_mut().flat_map(|status| &mut status.links);
        links.filter(|link| link.peer == id).for_each(|link| link.state = LinkState::Disconnected);
    }

    fn switch(&self, checks: Checks) -> Result<switchover::Move, String> {
        switchover::plan(self, WEST, &["jobs".into()], checks).map(|mut moves| moves.remove(0))
    }

    fn fail_over(&self, force: bool) -> Result<failover::Plan, String> {
        self.fail_over_with(Consent { force, ..Consent::default() })
    }

    fn fail_over_with(&self, consent: Consent) -> Result<failover::Plan, String> {
        failover::plan(self, WEST, &self.select(&[]).unwrap(), &consent, SAFE_MS + 20_000)
    }

    /// Adds the namespace `mail` to all clusters, with this home.
    fn add_mail(&mut self, cluster: ClusterId) {
        let (id, home) = (NamespaceId(2), Home { epoch: 1, cluster });
        for Status { cluster: status, .. } in self.statuses.values_mut() {
            let (map, health) = (&mut status.map, status.health.as_mut().unwrap());
            let spec = NamespaceSpec { name: "mail".into(), ..map.namespaces[0].spec.clone() };
            map.namespaces.push(NamespaceInfo { id, spec, ..map.namespaces[0].clone() });
            map.groups.push(GroupInfo { id: GroupId(2), namespace: id, ..map.groups[0].clone() });
            map.homes.push(NamespaceHome { namespace: id, home, ..map.homes[0].clone() });
            health.homes.push(HomeStatus {
                namespace: "mail".into(),
                home,
                ..health.homes[0].clone()
            });
            let times = health.safe_times.clone();
            health.safe_times.extend(times.into_iter().map(|it| SafeTime { namespace: id, ..it }));
        }
    }

    fn safe_times(&mut self, at: ClusterId) -> &mut Vec<SafeTime> {
        &mut self.at(at).health.as_mut().unwrap().safe_times
    }

    fn crises(&self) -> Vec<String> {
        self.regions().crises().into_iter().map(|crisis| crisis.text).collect()
    }
}

#[test]
fn a_switchover_raises_the_greatest_epoch_once_and_resumes() {
    let mut all = Snapshot::healthy();
    all.assign(NORTH, Home { epoch: 6, cluster: EAST }, HomeState::Closing);
    let home = Home { epoch: 7, cluster: WEST };
    assert_eq!(all.switch(CHECKS).map(|it| (it.home, it.is_done)), Ok((home, false)));
    all.assign(WEST, home, HomeState::Opening);
    all.lose(NORTH);
    assert_eq!(all.switch(CHECKS).map(|it| (it.home, it.is_done)), Ok((home, false)));
    all.assign(WEST, home, HomeState::Open);
    assert!(all.switch(CHECKS).unwrap().is_done);

    let homes = [("jobs".to_owned(), home)];
    assert_eq!(count_open(all.at(WEST), &homes).unwrap().0, 1);
    all.assign(WEST, Home { epoch: 7, cluster: NORTH }, HomeState::ReadOnly);
    assert!(count_open(all.at(WEST), &homes).unwrap_err().to_string().contains("made `north`"));
}

#[test]
fn a_switchover_is_refused_with_the_reason() {
    let refusal = |spoil: fn(&mut Snapshot), may_be_forced: bool| {
        let mut all = Snapshot::healthy();
        spoil(&mut all);
        assert_eq!(all.switch(Checks { force: true, ..CHECKS }).is_ok(), may_be_forced);
        all.switch(CHECKS).unwrap_err()
    };
    let fill_disk = |all: &mut Snapshot| {
        all.at(WEST).problems = vec!["about a home".into(), "no disk".into()];
        all.at(WEST).facts.first_local_problem = Some(1);
    };
    for (why, words) in [
        (refusal(|all| all.at(NORTH).links[0].state = LinkState::Paused, true), "north -> east is"),
        (refusal(|all| all.at(EAST).links.clear(), true), "no syncer has reported"),
        (refusal(|all| all.at(EAST).links[0].lag_seconds = 9.0, true), "lags by 9.0 s"),
        (refusal(|all| all.lose(NORTH), true), "PD of `north` is unreachable"),
        (refusal(fill_disk, true), "unhealthy: no disk"),
        (refusal(|all| all.at(NORTH).map.namespaces.clear(), false), "no namespace `jobs` in"),
        (refusal(|all| all.at(WEST).map.peers[0].standing = Standing::Fenced, false), "be lost"),
        (refusal(|all| all.at(EAST).map.peers[0].standing = Standing::Fenced, false), "fenced"),
    ] {
        assert!(why.contains(words), "{why}");
    }
}

#[test]
fn a_failover_needs_a_lost_home_and_states_the_safe_time() {
    let mut all = Snapshot::healthy();
    assert!(all.fail_over(false).unwrap_err().contains("switchover --to west"));
    assert_eq!(all.fail_over(true).unwrap().lost, [EAST].into());
    all.lose(EAST);
    let (plan, mut report) = (all.fail_over(false).unwrap(), Report::default());
    failover::describe(&all, WEST, &plan, &mut report);
    assert_eq!(report.safe_time.as_deref(), Some("2023-11-14T22:13:20.123Z"));
    assert_eq!((report.changed, &report.fenced[..]), (true, &["east".to_owned()][..]));

    // Interrupted before the fence.
    all.assign(WEST, plan.moves[0].home, HomeState::Opening);
    all.state_at(WEST).waits_for = vec![EAST, NORTH];
    assert_eq!(all.fail_over(false).unwrap().lost, [EAST].into());
    all.state_at(WEST).waits_for = vec![EAST];
    all.lose(NORTH);
    assert!(all.fail_over(false).unwrap_err().contains("--fence east --fence north"));
}

#[test]
fn a_failover_refuses_a_target_that_is_incomplete_or_too_far_behind() {
    let mut all = Snapshot::healthy();
    all.lose(EAST);
    let within =
        |seconds| Consent { max_loss: Some(Duration::from_secs(seconds)), ..Consent::default() };
    assert!(all.fail_over_with(within(20)).is_ok());
    assert!(all.fail_over_with(within(19)).unwrap_err().contains("the last 20 s of writes"));
    assert!(all.fail_over_with(Consent { force: true, ..within(19) }).is_err());
    all.safe_times(NORTH)[0].received_ms = Some(SAFE_MS + 61_000);
    assert!(all.fail_over(false).unwrap_err().contains("behind `east` in `jobs`"));
    assert!(all.fail_over_with(within(120)).is_ok(), "--max-loss accepts a known lag");
    assert!(all.crises()[0].ends_with("If it is lost, run `flotilla failover --to north`."));
    all.safe_times(WEST).clear();
    assert!(all.fail_over(false).unwrap_err().contains("may lack any of its keys"));
    assert!(all.fail_over(true).is_ok());
    all.safe_times(NORTH).clear();
    assert!(all.crises()[0].ends_with("Bring `east` back."));
}

#[test]
fn a_failover_moves_all_that_the_lost_cluster_had_or_nothing() {
    let mut all = Snapshot::healthy();
    all.add_mail(EAST);
    // The link of `jobs` has not shown the loss yet, and that of `mail` was never reported.
    all.statuses.remove(&EAST);
    assert!(all.fail_over(false).unwrap_err().contains("not known to be lost"));
    all.lose(EAST);
    assert_eq!(all.fail_over(false).unwrap().moves.len(), 2);
    all.safe_times(WEST).truncate(2);
    assert!(all.fail_over(false).unwrap_err().contains("`mail`"));
}

#[test]
fn a_failover_fences_only_the_cluster_that_is_lost_or_named() {
    let mut all = Snapshot::healthy();
    all.add_mail(NORTH);
    all.at(WEST).map.syncers[0].alive = false;
    all.at(WEST).links.iter_mut().for_each(|link| link.state = LinkState::Disconnected);
    assert!(all.fail_over(false).unwrap_err().contains("start a syncer of `west`"));
    all.lose(EAST);
    assert_eq!(all.fail_over(false).unwrap().lost, [EAST].into());
    assert!(all.fail_over(true).unwrap_err().contains("--fence"));
    let named =
        |id, force| all.fail_over_with(Consent { fence: [id].into(), force, max_loss: None });
    assert_eq!(named(EAST, true).map(|it| (it.lost, it.moves.len())), Ok(([EAST].into(), 1)));
    assert!(named(NORTH, false).unwrap_err().contains("`north` is working"));
}

#[test]
fn a_failover_that_would_move_nothing_is_refused() {
    let mut all = Snapshot::healthy();
    all.lose(NORTH);
    let bystander = Consent { fence: [NORTH].into(), ..Consent::default() };
    assert!(all.fail_over_with(bystander).unwrap_err().contains("does not name the home, `east`"));
}

#[test]
fn a_home_that_waits_for_a_cluster_behind_a_dead_link_has_stopped_writes() {
    let mut all = Snapshot::healthy();
    all.assign(WEST, Home { epoch: 5, cluster: WEST }, HomeState::Opening);
    all.state_at(WEST).waits_for = vec![NORTH];
    assert_eq!(all.crises(), [""; 0]);
    all.at(WEST).links[1].state = LinkState::Disconnected;
    assert!(all.crises()[0].ends_with("`north`, which is unreachable. Bring `north` back."));
    assert_eq!(all.fail_over(true).unwrap().lost, [NORTH].into());
}

#[test]
fn each_crisis_names_one_remedy() {
    let mut all = Snapshot::healthy();
    assert_eq!(all.crises(), [""; 0]);
    let east = all.at(EAST).clone();
    all.lose(EAST);
    let stopped = "Writes to `jobs` have stopped: the home `east` is unreachable.";
    assert_eq!(
        all.crises(),
        [format!("{stopped} If it is lost, run `flotilla failover --to west`.")]
    );
    for (id, state) in [(WEST, HomeState::Open), (NORTH, HomeState::ReadOnly)] {
        all.assign(id, Home { epoch: 5, cluster: WEST }, state);
        all.state_at(id).cut_off = vec![CutOff { cluster: EAST, at_ms: 70 }];
        all.at(id).map.peers[0].standing = Standing::Fenced;
    }
    assert!(all.crises()[0].ends_with("`east` back, then run `flotilla failback --to east`."));
    all.statuses.insert(EAST, east);
    for id in [WEST, NORTH] {
        all.at(id).links[0].state = LinkState::Refused;
    }
    all.at(NORTH).map.syncers[0].alive = false;
    assert!(all.crises()[0].contains("Bring `north` back, then run"));
    all.at(NORTH).map.syncers[0].alive = true;
    let two =
        "Two homes are open for `jobs`: `east` accepts writes that the home `west` never gets.";
    assert_eq!(all.crises(), [format!("{two} Run `flotilla failback --to east`.")]);
    all.lose(EAST);
    all.lose(NORTH);
    let one = "Only one copy of `jobs` is left: `north` is unreachable. Bring `north` back.";
    assert_eq!(all.crises(), [one]);
}

#[test]
fn a_failback_rewinds_each_cut_off_copy_once() {
    let mut all = Snapshot::healthy();
    assert_eq!(failback::returning(&all, None).unwrap(), None);
    let home = Home { epoch: 5, cluster: WEST };
    all.assign(WEST, home, HomeState::Open);
    all.state_at(WEST).cut_off = vec![CutOff { cluster: EAST, at_ms: 70 }];
    all.state_at(NORTH).cut_off = vec![CutOff { cluster: EAST, at_ms: 90 }];
    assert_eq!(failback::returning(&all, None).unwrap(), Some(EAST));
    assert_eq!(failback::returning(&all, Some(NORTH)).unwrap(), None);
    let stale = rewind::Stale { namespace: "jobs".into(), home, survivor: WEST, cut_off_ms: 90 };
    assert_eq!(rewind::due(&all, EAST), [stale]);
    all.at(EAST).map.homes[0].discard =
        Some(Discard { incarnation: Incarnation(2), cut_off_ms: 90 });
    assert_eq!(rewind::due(&all, EAST).len(), 1, "the rewind was ordered, but has not begun");
    all.state_at(EAST).state = HomeState::Loading;
    all.at(WEST).map.peers[0].standing = Standing::Returning;
    assert_eq!(rewind::due(&all, EAST), []);
    all.state_at(WEST).cut_off.push(CutOff { cluster: NORTH, at_ms: 95 });
    assert!(failback::returning(&all, None).unwrap_err().to_string().contains("--to"));
}

impl Snapshot {
    /// West has taken `jobs` over from east automatically, and east is back.
    fn after_takeover() -> Snapshot {
        let mut all = Snapshot::healthy();
        let home = Home { epoch: 5, cluster: WEST };
        all.assign(EAST, home, HomeState::ReadOnly);
        for (id, state) in [(WEST, HomeState::Open), (NORTH, HomeState::ReadOnly)] {
            all.assign(id, home, state);
            all.state_at(id).cut_off.push(CutOff { cluster: EAST, at_ms: SAFE_MS });
            all.at(id).map.peers[0].standing = Standing::Fenced;
            all.at(id).facts.expected_returns.push(EAST);
        }
        all
    }
}

#[test]
fn a_cluster_rejoins_by_itself_only_if_every_fence_is_that_of_a_finished_automatic_failover() {
    use standby::Decision;
    let decide = |change: fn(&mut Snapshot)| {
        let mut all = Snapshot::after_takeover();
        change(&mut all);
        Decision::of(&all, EAST)
    };
    assert_eq!(Decision::of(&Snapshot::healthy(), EAST), Decision::NotExpected);
    assert_eq!(decide(|_| ()), Decision::Rejoin);
    for waits in [
        decide(|all| all.lose(NORTH)),
        decide(|all| all.state_at(WEST).state = HomeState::Opening),
        decide(|all| all.at(EAST).health.as_mut().unwrap().leaderless.push(GroupId(1))),
    ] {
        assert!(matches!(waits, Decision::Wait(_)), "{waits:?}");
    }
    for stops in [
        decide(|all| all.at(NORTH).facts.expected_returns.clear()),
        decide(|all| all.at(WEST).map.peers[1].standing = Standing::Fenced),
        decide(|all| all.at(EAST).map.peers[1].standing = Standing::Fenced),
    ] {
        assert!(matches!(&stops, Decision::NeedsOperator(why) if why.contains("`north`")));
    }
}

#[test]
fn a_cluster_rejoins_by_itself_only_if_the_survivors_copy_fits_on_its_disks() {
    use standby::Decision;
    let decide = |free_gib: u64, west_gib: u64, strict: bool| {
        let mut all = Snapshot::after_takeover();
        for (id, gib) in [(EAST, 50), (WEST, west_gib)] {
            let size = json!([{ "namespace": "jobs", "bytes": gib << 30 }]);
            all.at(id).facts.namespace_sizes = serde_json::from_value(size).unwrap();
        }
        all.at(WEST).facts.failover.entry("jobs".into()).or_default().strict = strict;
        let east = all.at(EAST);
        east.map.groups[0].replicas =
            serde_json::from_value(json!([{ "id": 1, "node": "n1" }])).unwrap();
        let addresses = json!({ "resp": "", "cluster_resp": "", "rpc": "", "http": "" });
        let node =
            json!({ "name": "n1", "datacenter": "east", "addresses": addresses, "alive": true });
        east.map.nodes.push(serde_json::from_value(node).unwrap());
        let disk = json!({ "n1": { "free_bytes": free_gib << 30, "reserve_bytes": 2u64 << 30 } });
        east.facts.disks = serde_json::from_value(disk).unwrap();
        Decision::of(&all, EAST)
    };
    for (free_gib, west_gib) in [(1, 50), (10, 59)] {
        let waits = decide(free_gib, west_gib, false);
        let says =
            |why: &str| why.contains("in `west`") && why.contains("`n1` lacks about 1.2 GiB");
        assert!(matches!(&waits, Decision::Wait(why) if says(why)), "{waits:?}");
    }
    for rejoins in [decide(10, 55, false), decide(1, 40, false), decide(1, 50, true)] {
        assert_eq!(rejoins, Decision::Rejoin);
    }
}

#[test]
fn the_status_names_a_failback_only_if_the_cluster_does_not_rejoin_by_itself() {
    let command = |all: &Snapshot| all.regions().crises()[0].remedy.command.clone();
    let mut all = Snapshot::after_takeover();
    assert_eq!(command(&all).unwrap()[0], "failback");
    all.at(EAST).facts.rejoining = true;
    assert_eq!(command(&all), None);
    all.lose(EAST);
    assert_eq!(command(&all), None);
    all.at(NORTH).facts.expected_returns.clear();
    assert_eq!(command(&all).unwrap()[0], "failback");
}

#[test]
fn a_new_home_that_has_not_opened_loses_writes_by_fencing_a_survivor() {
    let mut all = Snapshot::after_takeover();
    all.at(WEST).map.homes[0].failed_over_from = Some(EAST);
    assert_eq!(fence::loss(all.at(WEST), "north"), None);
    all.state_at(WEST).state = HomeState::Opening;
    let loses = ["north", "3", "east", "other"].map(|it| fence::loss(all.at(WEST), it).is_some());
    assert_eq!(loses, [true, true, false, false]);
}

#[test]
fn of_two_automatic_fences_of_each_other_only_the_earlier_is_lifted() {
    let lifts = |all: &Snapshot| {
        [(EAST, WEST), (WEST, EAST)].map(|(a, b)| standby::is_overtaken(all, a, b))
    };
    let mut all = Snapshot::after_takeover();
    all.statuses.remove(&NORTH);
    assert_eq!(lifts(&all), [false, false]);
    all.assign(EAST, Home { epoch: 6, cluster: EAST }, HomeState::Open);
    all.state_at(EAST).cut_off.push(CutOff { cluster: WEST, at_ms: SAFE_MS });
    all.at(EAST).map.peers[0].standing = Standing::Fenced;
    assert_eq!(lifts(&all), [false, false], "an operator has fenced west");
    all.at(EAST).facts.expected_returns.push(WEST);
    assert_eq!(lifts(&all), [false, true]);
}

#[test]
fn a_wiped_cluster_creates_the_namespaces_whose_automatic_home_is_elsewhere() {
    // East has three nodes, and only a namespace `other` with one replica.
    let missing = |change: fn(&mut Snapshot)| {
        let mut all = Snapshot::after_takeover();
        let mut policy = FailoverPolicy::default();
        policy.automatic = true;
        all.at(WEST).facts.failover.insert("jobs".into(), policy);
        for peer in [WEST, NORTH] {
            let jobs = &mut all.at(peer).map.namespaces[0];
            (jobs.spec.replicas, jobs.options.colocated) = (3, true);
        }
        let east = &mut all.at(EAST).map;
        east.namespaces[0].spec.name = "other".into();
        east.homes.clear();
        east.nodes.extend(["n1", "n2", "n3"].map(|name| NodeInfo {
            name: name.into(),
            datacenter: "east".into(),
            addresses: NodeAddresses::default(),
            advertise: Default::default(),
            alive: true,
        }));
        change(&mut all);
        Vec::from_iter(standby::missing_namespaces(&all, EAST))
    };
    let creates = |replicas: u8, home: &str| {
        let spec = NamespaceSpec { name: "jobs".into(), partitions: 1, replicas, synced: true };
        let (mut options, home) = (NamespaceOptions::COLOCATED, home.to_owned());
        options.from_peers = true;
        vec![("jobs".to_owned(), PdRequest::CreateHomeNamespace { spec, options, home })]
    };
    assert_eq!(missing(|_| ()), creates(3, "west"));
    assert_eq!(missing(|all| all.at(EAST).map.nodes.truncate(2)), creates(1, "west"));
    let moved =
        missing(|all| all.assign(NORTH, Home { epoch: 6, cluster: NORTH }, HomeState::Open));
    assert_eq!(moved, creates(3, "north"));
    for (case, requests) in [
        ("exists", missing(|all| all.at(EAST).map.namespaces[0].spec.name = "jobs".into())),
        (
            "manual",
            missing(|all| all.at(WEST).facts.failover.get_mut("jobs").unwrap().automatic = false),
        ),
        ("not expected", missing(|all| all.at(WEST).facts.expected_returns.clear())),
        (
            "not synced",
            missing(|all| {
                for peer in [WEST, NORTH] {
                    all.at(peer).map.namespaces[0].spec.synced = false;
                }
            }),
        ),
        (
            "own home",
            missing(|all| all.assign(WEST, Home { epoch: 6, cluster: EAST }, HomeState::ReadOnly)),
        ),
    ] {
        assert!(requests.is_empty(), "{case}: {requests:?}");
    }
}

#[test]
fn a_finished_rewind_is_not_repeated_while_the_groups_have_yet_to_report() {
    let mut all = Snapshot::healthy();
    all.assign(EAST, Home { epoch: 4, cluster: WEST }, HomeState::Closing);
    all.at(EAST).map.homes[0].discard =
        Some(Discard { incarnation: Incarnation(2), cut_off_ms: 9 });
    let due = |all: &Snapshot, stage| rejoin::rewinds_due(all, EAST, stage).len();
    assert_eq!([rejoin::Stage::Start, rejoin::Stage::Raised].map(|it| due(&all, it)), [1, 0]);
    all.state_at(EAST).state = HomeState::ReadOnly;
    assert_eq!(due(&all, rejoin::Stage::Raised), 1, "a group has reported, and was not rewound");
}

#[test]
fn the_plan_of_a_forced_failover_names_the_keys_that_an_incomplete_target_has_lost() {
    let mut all = Snapshot::healthy();
    all.lose(EAST);
    all.lose(NORTH);
    let lost = flotilla_topology::api::IncompleteGroup::new(GroupId(1), false);
    all.at(WEST).facts.incomplete.push(lost);
    let consent = Consent { fence: [EAST, NORTH].into(), force: true, max_loss: None };
    let (plan, mut report) = (all.fail_over_with(consent).unwrap(), Report::default());
    failover::describe(&all, WEST, &plan, &mut report);
    let steps = serde_json::to_string(&report).unwrap();
    assert!(steps.contains("`jobs` goes on without the keys that `west` has lost"), "{steps}");
}

//! The page's summary sentence in each situation.

use super::*;
use crate::web::stakes::{ClusterStake, Stake, stakes};
use flotilla_topology::api::{
    ClusterHealth, ClusterMap, ClusterStatus, GroupInfo, GroupLag, Home, LinkAudit, LinkStatus,
    NamespaceHome, NamespaceInfo, NamespaceSpec, NodeAddresses, NodeInfo, PeerCluster, ReplicaInfo,
    ReplicaStatus, SafeTime,
};
use flotilla_topology::ids::{LogId, NamespaceId};
use flotilla_topology::slot::SlotRange;

const EAST: ClusterId = ClusterId(1);
const WEST: ClusterId = ClusterId(2);

fn link(group: u32, peer: ClusterId, state: LinkState, lag_ms: f64, waiting: u64) -> LinkStatus {
    LinkStatus {
        detail: "as seen".into(),
        lag_seconds: lag_ms / 1000.0,
        // An outage has just ended: the last minute says nothing of the current lag.
        lag_p50_seconds: Some(15.0),
        lag_p99_seconds: Some(30.0),
        backlog_entries: waiting,
        backlog_bytes: waiting * 100,
        ..LinkStatus::new(GroupId(group), peer, state)
    }
}

/// A cluster of one node and two groups, led, with a link to `peer`.
fn status(id: ClusterId, peer: ClusterId, links: Vec<LinkStatus>) -> ClusterStatus {
    let replica = |n: u32| ReplicaInfo { id: ReplicaId(u64::from(n)), node: "n1".into() };
    let group = |n: u32| GroupInfo {
        former: Vec::new(),
        id: GroupId(n),
        namespace: NamespaceId(1),
        slots: SlotRange::partition(n - 1, 2),
        birth: vec![replica(n)],
        replicas: vec![replica(n)],
        learners: Vec::new(),
        preferred_leader: "n1".into(),
        leader: None,
    };
    let leads = |n: u32| ReplicaStatus {
        group: GroupId(n),
        replica: ReplicaId(u64::from(n)),
        term: 1,
        leads: true,
        applied: LogId::default(),
        outrun: vec![],
        voters: vec![],
    };
    let lag = |it: &LinkStatus| GroupLag { group: it.group, peer, seconds: Some(it.lag_seconds) };
    ClusterStatus {
        health: Some(ClusterHealth { lags: links.iter().map(lag).collect(), ..Default::default() }),
        map: ClusterMap {
            nodes: vec![NodeInfo {
                name: "n1".into(),
                datacenter: "dc".into(),
                addresses: NodeAddresses::default(),
                advertise: Default::default(),
                alive: true,
            }],
            namespaces: vec![NamespaceInfo {
                id: NamespaceId(1),
                spec: NamespaceSpec {
                    name: "default".into(),
                    partitions: 2,
                    replicas: 1,
                    synced: true,
                },
                switched: false,
                options: Default::default(),
            }],
            groups: vec![group(1), group(2)],
            peers: vec![PeerCluster {
                id: peer,
                name: String::new(),
                syncers: Vec::new(),
                rtt_ms: Some(60.0),
                ..PeerCluster::default()
            }],
            mesh_version: 1,
            ..ClusterMap::new(id, "")
        },
        replicas: vec![leads(1), leads(2)],
        links,
        problems: Vec::new(),
    }
}

fn source(id: ClusterId, name: &str, status: Option<ClusterStatus>) -> Source {
    let status = status.map(Status::from);
    Source { id, name: name.into(), asked: true, age_seconds: 0.0, error: None, status }
}

/// East with these links to west, and west with one that lags by 20 ms.
fn both(east: Vec<LinkStatus>) -> Overview {
    let back = vec![1, 2].into_iter().map(|group| link(group, EAST, LinkState::Live, 20.0, 0));
    let back = back.collect();
    overview(
        "pd-1",
        vec![
            source(EAST, "east", Some(status(EAST, WEST, east))),
            source(WEST, "west", Some(status(WEST, EAST, back))),
        ],
    )
}

fn says(overview: &Overview, level: Level, sentence: &str) {
    let expected = Verdict { level, sentence: sentence.into() };
    assert_eq!(overview.verdict, expected);
}

#[test]
fn all_is_well() {
    let live = |group, ms| link(group, WEST, LinkState::Live, ms, 0);
    let seen = both(vec![live(1, 31.0), live(2, 43.2)]);
    says(&seen, Level::Ok, "All links live. Worst lag 43 ms east→west, group 2.");
    let forth = &seen.links[0];
    assert_eq!((forth.from.as_str(), forth.to.as_str(), forth.groups), ("east", "west", 2));
    assert_eq!((forth.rtt_ms, forth.lag_group), (Some(60.0), Some(GroupId(2))));
    assert_eq!(seen.links.len(), 2);

    let idle = overview(
        "pd-1",
        vec![source(EAST, "east", Some(status(EAST, WEST, vec![]))), {
            source(WEST, "west", Some(status(WEST, ClusterId(9), vec![])))
        }],
    );
    says(
        &idle,
        Level::Warn,
        "The state of east→west is unknown: no syncer of the sending cluster reports this link: \
         start one.",
    );
    assert_eq!(idle.links.len(), 1, "west has no link to east");
}

#[test]
fn the_worst_comes_first() {
    let live = link(1, WEST, LinkState::Live, 31.0, 0);
    let cut = both(vec![live.clone(), link(2, WEST, LinkState::Disconnected, 0.0, 7)]);
    says(
        &cut,
        Level::Warn,
        "east→west is disconnected in 1 of 2 groups: 7 entries in the backlog, local writes \
         continue.",
    );
    let behind = both(vec![live.clone(), link(2, WEST, LinkState::CatchingUp, 2400.0, 70)]);
    says(
        &behind,
        Level::Warn,
        "east→west is catching up, 70 entries behind. Worst lag 2.4 s east→west, group 2.",
    );
    let mut slow = link(2, WEST, LinkState::Paused, 0.0, 1);
    slow.runway_seconds = Some(700.0);
    let paused = both(vec![live.clone(), slow]);
    says(
        &paused,
        Level::Warn,
        "east→west is paused by an operator in 1 of 2 groups: 1 entry in the backlog, local writes \
         continue.",
    );
    let forth = &paused.links[0];
    assert_eq!((forth.runway_seconds, forth.standing), (Some(700.0), Some(Standing::Live)));
    let mut merging = link(2, WEST, LinkState::Merging, 0.0, 0);
    merging.merge_done = Some(0.421);
    let merging = both(vec![live.clone(), merging]);
    says(&merging, Level::Warn, "east→west is running a full sync, 42 %.");
    let mut dead = status(EAST, WEST, vec![live]);
    dead.replicas.pop();
    dead.health.as_mut().unwrap().leaderless.push(GroupId(2));
    let seen = overview("pd-1", vec![source(EAST, "east", Some(dead))]);
    says(&seen, Level::Bad, "Group 2 of east has no leader: its writes are blocked.");
}

#[test]
fn what_differs_is_told_before_what_is_behind() {
    let compared = |group, slots, age_seconds| {
        let audit = LinkAudit { different_slots: slots, age_seconds, ..LinkAudit::default() };
        let audit = Some(audit);
        LinkStatus { audit, ..link(group, WEST, LinkState::CatchingUp, 2400.0, 70) }
    };
    let seen = both(vec![compared(1, 0, Some(4.0)), compared(2, 3, Some(9.0))]);
    says(&seen, Level::Bad, "east and west differ in 3 slots: each serves its own data.");
    let forth = &seen.links[0];
    assert_eq!((forth.different_slots, forth.audit_age_seconds), (3, Some(9.0)));
    let begun = both(vec![compared(1, 0, Some(4.0)), compared(2, 0, None)]);
    assert_eq!(begun.links[0].audit_age_seconds, None, "not everything was compared yet");
}

#[test]
fn silence_and_blindness_are_told() {
    let live = link(1, WEST, LinkState::Live, 31.0, 0);
    let mut east = status(EAST, WEST, vec![live.clone()]);
    let mut second = east.map.nodes[0].clone();
    (second.name, second.alive) = ("n2".into(), false);
    east.map.nodes.push(second);
    let seen = overview("pd-1", vec![source(EAST, "east", Some(east))]);
    says(&seen, Level::Warn, "All groups have a leader, but node n2 in east is not responding.");

    let silent = Source { error: Some("no answer".into()), ..source(WEST, "west", None) };
    let east = source(EAST, "east", Some(status(EAST, WEST, vec![live])));
    let seen = overview("pd-1", vec![east, silent]);
    says(
        &seen,
        Level::Warn,
        "The state of west→east is unknown: the PD of west is not responding.",
    );

    let follower =
        Source { error: Some("the leader is at pd-2".into()), ..source(EAST, "east", None) };
    let seen = overview("pd-1", vec![follower]);
    says(&seen, Level::Warn, "This PD is not the leader: the leader is at pd-2.");
}

#[test]
fn it_never_looks_better_than_what_pd_complains_of() {
    let live = |group| link(group, WEST, LinkState::Live, 31.0, 0);
    let (from, to) = (EAST, WEST);
    let line = "link to cluster `west`: group 2 is refused by the receiver: group 5: no namespace";
    let mut east = status(from, to, vec![live(1), live(2)]);
    east.problems.push(line.into());
    let back = status(to, from, [1, 2].map(|n| link(n, EAST, LinkState::Live, 20.0, 0)).into());
    let west = || source(WEST, "west", Some(back.clone()));
    let seen = overview("pd-1", vec![source(EAST, "east", Some(east.clone())), west()]);
    let expected = "east: link to cluster `west`: group 2 is refused by the receiver.";
    says(&seen, Level::Warn, expected);

    east.problems.clear();
    east.links.pop();
    let seen = overview("pd-1", vec![source(EAST, "east", Some(east)), west()]);
    says(&seen, Level::Warn, "Only 1 of 2 groups report the state of east→west.");
}

#[test]
fn who_cannot_be_asked_is_no_reason_to_worry() {
    let unknown = || Source { asked: false, ..source(WEST, "west", None) };
    let with = |state, lag_ms, waiting| {
        let links = [1, 2].map(|group| link(group, WEST, state, lag_ms, waiting));
        let east = source(EAST, "east", Some(status(EAST, WEST, links.into())));
        overview("pd-1", vec![east, unknown()])
    };
    let seen = with(LinkState::Live, 31.0, 0);
    says(&seen, Level::Ok, "All links from east live. Worst lag 31 ms east→west, group 1.");
    assert_eq!(seen.links.len(), 1);
    let behind = with(LinkState::CatchingUp, 3100.0, 4);
    assert!(behind.verdict.sentence.starts_with("east→west is catching up, 8 entries behind."));
}

#[test]
fn a_cluster_whose_pd_lost_its_store_is_not_called_dead() {
    let mut east = status(EAST, WEST, vec![]);
    east.map.nodes[0].alive = false;
    let says_of = |problem: &str, store_lost: Option<bool>| {
        let health = store_lost.map(|store_lost| ClusterHealth {
            store_lost,
            leaderless: vec![GroupId(1), GroupId(2)],
            ..Default::default()
        });
        let east = ClusterStatus { problems: vec![problem.into()], health, ..east.clone() };
        overview("pd-1", vec![source(EAST, "east", Some(east))]).verdict
    };
    let sentence = "The PD of east has lost its store. The nodes keep serving.";
    let lost = Verdict { level: Level::Warn, sentence: sentence.into() };
    assert_eq!(says_of("anything", Some(true)), lost);
    assert_eq!(says_of("node n1 has seen map epoch 9, but this PD is at 1", None), lost);
    for store_lost in [Some(false), None] {
        assert_eq!(says_of("a single other problem", store_lost).level, Level::Bad);
    }
}

#[test]
fn a_replica_that_is_being_replaced_may_lead() {
    let mut east = status(EAST, WEST, vec![]);
    for group in &mut east.map.groups {
        let successor =
            ReplicaInfo { id: ReplicaId(u64::from(group.id.0) + 10), node: "n1".into() };
        group.former = std::mem::replace(&mut group.replicas, vec![successor]);
    }
    east.health = None; // leaders are then derived from the replicas
    east.problems.push("2 groups are replacing a replica: wait".into());
    let seen = overview("pd-1", vec![source(EAST, "east", Some(east))]);
    says(&seen, Level::Warn, "east: 2 groups are replacing a replica.");
}

#[test]
fn an_unknown_lag_is_not_called_no_backlog() {
    let links = [1, 2].map(|group| link(group, WEST, LinkState::Live, 0.0, 0));
    let mut east = status(EAST, WEST, links.into());
    east.health.as_mut().unwrap().lags[1].seconds = None;
    let west = Source { asked: false, ..source(WEST, "west", None) };
    let seen = overview("pd-1", vec![source(EAST, "east", Some(east)), west]);
    says(&seen, Level::Ok, "All links from east live. The lag of east→west is unknown.");
    assert_eq!(seen.links[0].current_lag_seconds, None);
}

#[test]
fn without_a_synced_namespace_nothing_is_missed() {
    let unsynced = |id, peer| {
        let mut status = status(id, peer, vec![]);
        status.map.namespaces[0].spec.synced = false;
        Some(status)
    };
    let clusters = vec![
        source(EAST, "east", unsynced(EAST, WEST)),
        source(WEST, "west", unsynced(WEST, EAST)),
    ];
    let seen = overview("pd-1", clusters);
    says(&seen, Level::Ok, "All 2 groups have a leader. No namespace is synced.");
}

#[test]
fn the_lag_decides_between_live_and_catching_up_and_is_compared_with_the_rpo() {
    let with = |state, lag_ms| both([1, 2].map(|it| link(it, WEST, state, lag_ms, 3)).into());
    assert_eq!(with(LinkState::Live, 4000.0).links[0].state, Some(LinkState::CatchingUp));
    let mut batching = with(LinkState::CatchingUp, 700.0);
    batching.check_rpo(Some(1.0));
    says(&batching, Level::Ok, "All links live. Worst lag 700 ms east→west, group 1.");
    batching.check_rpo(Some(0.5));
    says(&batching, Level::Warn, "east→west lags by 700 ms: the RPO is 500 ms.");
}

#[test]
fn a_lag_beyond_the_rpo_leaves_something_to_do() {
    // The second link is catching up, so its verdict is a warning already.
    for lag_ms in [700.0, 4000.0] {
        let mut seen = both([1, 2].map(|it| link(it, WEST, LinkState::Live, lag_ms, 3)).into());
        for (rpo, step) in [(5.0, NextStep::Nothing), (0.5, NextStep::Repair)] {
            seen.check_rpo(Some(rpo));
            assert_eq!(seen.summary.as_ref().unwrap().step, step);
        }
        assert!(seen.summary.unwrap().next.text.contains("more than the RPO"));
    }
}

#[test]
fn the_headline_rounds_a_lag_as_the_cards_do() {
    let shown = [0.005_2, 0.997, 1.0, 1.25, 90.0].map(duration);
    assert_eq!(shown, ["5.2 ms", "997 ms", "1 s", "1.3 s", "1.5 min"]);
}

fn cluster_stakes(seen: &Overview, rpo_seconds: Option<f64>) -> Vec<ClusterStake> {
    let of_cluster = |stake| match stake {
        Stake::Cluster(stake) => stake,
        other => panic!("{other:?}"),
    };
    stakes(&seen.clusters, rpo_seconds).into_iter().map(of_cluster).collect()
}

#[test]
fn a_lost_region_is_named_with_the_safe_time_of_the_survivor() {
    let links = [1, 2].map(|group| link(group, WEST, LinkState::Disconnected, 9000.0, 5));
    let mut east = status(EAST, WEST, links.into());
    let (received_ms, delivered_ms) = (Some(1_000), Some(2_000));
    let time = SafeTime { peer: WEST, namespace: NamespaceId(1), received_ms, delivered_ms };
    east.health.as_mut().unwrap().safe_times = vec![time];
    // The last answer of a PD that has stopped answering says nothing of the present.
    let stale = source(WEST, "west", Some(status(WEST, EAST, vec![])));
    let west = Source { error: Some("timeout".into()), ..stale };
    let seen = overview("pd-1", vec![source(EAST, "east", Some(east)), west]);
    says(&seen, Level::Warn, "east cannot reach west. Local writes continue.");
    let [east, west] = &cluster_stakes(&seen, Some(5.0))[..] else { panic!("two clusters") };
    assert_eq!((east.level, east.lost_seconds), (Level::Warn, Some(9.0)));
    assert_eq!((east.survivor.as_deref(), east.safe_time_ms), (Some("west"), delivered_ms));
    assert_eq!((west.responds, west.lost_seconds), (false, None));
    assert_eq!((west.survivor.as_deref(), west.safe_time_ms), (Some("east"), received_ms));
}

#[test]
fn a_write_is_at_stake_only_if_no_peer_has_it_and_an_unknown_lag_is_not_zero() {
    let with = |lags: [(u32, u8, Option<f64>); 4]| {
        let mut east = status(EAST, WEST, vec![]);
        let lag = |(group, peer, seconds)| GroupLag {
            group: GroupId(group),
            peer: ClusterId(peer),
            seconds,
        };
        east.health.as_mut().unwrap().lags = lags.map(lag).into();
        let seen = overview("pd-1", vec![source(EAST, "east", Some(east))]);
        let stake = cluster_stakes(&seen, Some(5.0)).remove(0);
        (stake.level, stake.lost_seconds)
    };
    let known = [(1, 2, Some(30.0)), (1, 3, Some(0.5)), (2, 2, Some(2.0)), (2, 3, None)];
    assert_eq!(with(known), (Level::Ok, Some(2.0)));
    let unknown = [(1, 2, Some(0.0)), (1, 3, Some(0.0)), (2, 2, None), (2, 3, None)];
    assert_eq!(with(unknown), (Level::Warn, None));
}

#[test]
fn the_lag_of_a_home_that_waits_for_a_region_is_at_stake_only_while_it_is_alone() {
    let with = |alone: Vec<String>| {
        let links = [1, 2].map(|group| link(group, WEST, LinkState::Live, 500.0, 1));
        let mut seen = both(links.into());
        let east = seen.clusters[0].status.as_mut().unwrap();
        east.map.homes.push(NamespaceHome {
            namespace: NamespaceId(1),
            home: Home { epoch: 1, cluster: EAST },
            name: "east".into(),
            failed_over_from: None,
            discard: None,
        });
        east.facts.failover.entry("default".into()).or_default().waits = true;
        east.facts.alone = alone;
        seen.clusters[1].status.as_mut().unwrap().facts.protected.push("default".into());
        let stake = cluster_stakes(&seen, None).remove(0);
        (stake.lost_seconds, stake.all_wait)
    };
    assert_eq!(with(vec![]), (Some(0.0), true));
    assert_eq!(with(vec!["default".into()]), (Some(0.5), false));
}

#[test]
fn a_stretched_cluster_shows_which_datacenters_it_can_lose() {
    let with = |places: [(&str, bool); 3]| {
        let mut east = status(EAST, WEST, vec![]);
        let (node, mut replicas) = (east.map.nodes.remove(0), Vec::new());
        for (id, (datacenter, alive)) in (1..).zip(places) {
            let (name, datacenter) = (format!("n{id}"), datacenter.to_owned());
            replicas.push(ReplicaInfo { id: ReplicaId(id), node: name.clone() });
            east.map.nodes.push(NodeInfo { name, datacenter, alive, ..node.clone() });
        }
        east.map.groups.iter_mut().for_each(|group| group.replicas = replicas.clone());
        let seen = overview("pd-1", vec![source(EAST, "east", Some(east))]);
        let counts = |stake| match stake {
            Stake::Datacenter(it) => (it.level, it.groups_without_quorum, it.groups_losing_writes),
            other => panic!("{other:?}"),
        };
        stakes(&seen.clusters, None).into_iter().map(counts).collect::<Vec<_>>()
    };
    let (safe, last_majority) = ((Level::Ok, 0, 0), (Level::Warn, 2, 0));
    assert_eq!(with([("a", true), ("b", true), ("c", true)]), [safe; 3]);
    let one_down = with([("a", false), ("b", true), ("c", true)]);
    assert_eq!(one_down, [(Level::Warn, 0, 0), last_majority, last_majority]);
    assert_eq!(with([("a", true), ("a", true), ("b", true)]), [(Level::Warn, 2, 2), safe]);
}

//! Tests of the router in isolation, with no groups or with leaderless groups.

use super::*;
use flotilla_base::threads::Workers;
use flotilla_group::messages::claim::Claimed;
use flotilla_group::messages::transaction::WatchStart;
use flotilla_protocol::resp::Protocol;
use flotilla_raft::Pace;
use flotilla_topology::api::{GroupInfo, ReplicaInfo};
use flotilla_topology::ids::{ClusterId, ReplicaId};
use flotilla_topology::slot::SlotRange;
use std::time::Instant;
use tokio::runtime::Handle;

/// A router whose only group is in an election.
pub(super) fn leaderless() -> Arc<Router> {
    let (node, datacenter) = ("n1".to_owned(), "east".to_owned());
    let handle = Handle::current();
    let routes = RoutingTable::new(
        node,
        datacenter,
        ClusterId(1),
        None,
        handle,
        Workers::current(),
        Pace::new(0),
    );
    let group = GroupInfo {
        former: Vec::new(),
        id: GroupId(1),
        namespace: NamespaceId(1),
        slots: SlotRange::ALL,
        birth: vec![],
        replicas: vec![],
        learners: vec![],
        preferred_leader: String::new(),
        leader: None,
    };
    let map = ClusterMap { groups: vec![group], ..ClusterMap::new(ClusterId(1), "east") };
    routes.set_map(Arc::new(map));
    Router::new(routes, &Config::standalone("unused".into(), 7000))
}

pub(super) fn session() -> SessionView {
    SessionView {
        client: 1,
        namespace: NamespaceId(1),
        door: ClientPort::Plain,
        readonly: false,
        protocol: Protocol::Resp2,
        reply_bytes_max: 1 << 20,
    }
}

pub(super) fn command(line: &str) -> Command {
    let words = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes()));
    Command::parse(words.collect()).expect("a command")
}

#[tokio::test]
async fn a_namespace_grows_only_while_a_majority_of_its_voters_has_room() {
    let router = leaderless();
    let replica = |n: u64| ReplicaInfo { id: ReplicaId(n), node: format!("n{n}") };
    let mut map = ClusterMap::clone(&router.routes.map().unwrap());
    map.groups[0].replicas = (1..=3).map(replica).collect();
    router.routes.set_map(Arc::new(map.clone()));
    let fill = |nodes: &[u64]| {
        let full = DiskState { level: DiskLevel::BelowReserve, ..DiskState::default() };
        let others = nodes.iter().map(|n| (replica(*n).node, full.clone())).collect();
        router.routes.update_disks(|disks| disks.others = others);
    };
    let admits = |id: u32, line: &str| router.admit(NamespaceId(id), &command(line)).is_ok();

    fill(&[2, 4]);
    assert!(admits(1, "SET k v"), "n4 is no voter");
    fill(&[2, 3]);
    assert!(!admits(1, "SET k v") && admits(1, "DEL k") && admits(1, "GET k"));
    assert!(admits(2, "SET k v"), "another namespace");
    assert!(!router.is_disk_full(), "nodes would keep each other full");
    router.set_disk_free(0, 100);
    assert!(admits(1, "DEL k") && !admits(1, "EXPIRE k 9") && !admits(2, "SET k v"));
    router.set_disk_free(100, 100);

    map.groups[0].replicas = (1..=5).map(replica).collect();
    map.placement.joining.extend([ReplicaId(4), ReplicaId(5)]);
    router.routes.set_map(Arc::new(map));
    assert!(!admits(1, "SET k v"), "joining replicas do not vote");
    fill(&[]);
    assert!(admits(1, "SET k v"));
}

#[tokio::test]
async fn a_full_standby_leaves_a_write_to_the_leader_that_names_the_home() {
    use flotilla_topology::api::{Home, NamespaceHome};
    let router = leaderless();
    router.set_disk_free(0, 100);
    let mut map = ClusterMap::clone(&router.routes.map().unwrap());
    for (home, is_left) in [(1, false), (2, true)] {
        map.homes = vec![NamespaceHome {
            namespace: NamespaceId(1),
            home: Home { epoch: 1, cluster: ClusterId(home) },
            name: String::new(),
            failed_over_from: None,
            discard: None,
        }];
        router.routes.set_map(Arc::new(map.clone()));
        assert_eq!(router.admit(NamespaceId(1), &command("SET k v")).is_ok(), is_left);
    }
}

/// The client may disconnect before a leader is elected, and the popped element would be lost.
#[tokio::test]
async fn the_first_attempt_of_a_blocking_command_does_not_wait_for_a_leader() {
    let began = Instant::now();
    let replies = leaderless().execute(session(), vec![command("BRPOP q 1")]).await;
    assert!(matches!(&replies[..], [reply] if reply.is_try_again()));
    assert!(began.elapsed() < RETRY_DEADLINE / 2, "{:?}", began.elapsed());
}

/// A connection names its client only while the backend yields, and a resend needs that name.
#[tokio::test]
async fn a_claim_yields_to_its_connection_although_its_deadline_has_passed() {
    let (router, write) = (leaderless(), Claimed::Command(command("DEL k")));
    let passed = Deadline::after(Instant::now() - Duration::from_secs(1), Duration::ZERO);
    let limits = BatchLimits::new(&[], 0, None, Some(passed));
    let mut claiming = Box::pin(router.claim(session(), GroupId(1), write, &limits));
    assert!(futures::poll!(&mut claiming).is_pending());
    assert!(claiming.await.is_ok_and(|reply| reply.may_have_written()));
}

#[test]
fn only_writes_have_unknown_outcomes() {
    assert!(exec::lost(&command("LPOP q"), exec::unknown).may_have_written());
    assert!(exec::lost(&command("GET k"), exec::unknown).is_try_again());
}

#[tokio::test]
async fn a_watch_in_another_namespace_fails_the_transaction() {
    let since = WatchStart { term: 1, run: 1, change: 0, end_ms: 0 };
    let watch = Watch { group: GroupId(2), key: Bytes::from_static(b"k"), since };
    let then = vec![command("SET k v")];
    let transaction = Transaction { watches: vec![watch], then, ..Transaction::default() };
    let reply = leaderless().transact(session(), transaction).await;
    let Reply::Error(line) = reply else { panic!("not an error: {reply:?}") };
    assert!(String::from_utf8_lossy(&line).contains("another namespace"), "{line:?}");
}

#[test]
fn redirects_name_an_ipv6_host_without_brackets() {
    let cluster_resp = "[::1]:7001".to_owned();
    let node = flotilla_topology::api::NodeInfo {
        name: "n2".to_owned(),
        datacenter: "east".to_owned(),
        addresses: flotilla_topology::api::NodeAddresses { cluster_resp, ..Default::default() },
        advertise: BTreeMap::new(),
        alive: true,
    };
    let map = ClusterMap { nodes: vec![node], ..ClusterMap::new(ClusterId(1), "east") };
    assert_eq!(exec::moved_to(&map, "n2", "east").as_deref(), Some("::1:7001"));
}

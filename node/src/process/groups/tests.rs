//! Tests of `GroupKeeper` on real stores, with maps like those from PD.

use super::join::send_heartbeats;
use super::*;
use crate::process::integrity::open_stores;
use crate::process::{StartError, standalone};
use flotilla_base::threads::Workers;
use flotilla_engine::throttle::Writes;
use flotilla_group::messages::exec::Outcome;
use flotilla_net::pd_client::PdClient;
use flotilla_net::pd_client::testing::{map as map_of_pd, play, tls};
use flotilla_net::tls::issue::Authority;
use flotilla_net::transport::Server;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_raft::Pace;
use flotilla_topology::api::{NodeInfo, PdRequest, PdResponse};
use std::sync::atomic::AtomicUsize;
use tempfile::TempDir;

/// A standalone node's configuration and stores.
struct Home {
    config: Config,
    engine: Arc<Engine>,
    logs: Arc<LogStore>,
    _dir: TempDir,
}

impl Home {
    async fn new() -> Home {
        let dir = tempfile::tempdir().unwrap();
        let config = Config::standalone(dir.path().to_owned(), 0);
        let config = Config { memory: Some(256 << 20), ..config };
        let (engine, logs) = open_stores(&config).unwrap();
        Home { config, engine, logs, _dir: dir }
    }

    /// A new keeper on the same stores, as after a process restart.
    fn keeper(&self) -> Arc<GroupKeeper> {
        let (config, raft) = (&self.config, Handle::current());
        let (name, datacenter) = (config.name.clone(), config.datacenter.clone());
        let routes = RoutingTable::new(
            name,
            datacenter,
            config.cluster,
            None,
            raft.clone(),
            Workers::current(),
            Pace::new(0),
        );
        let (engine, logs) = (self.engine.clone(), self.logs.clone());
        GroupKeeper::new(config, routes, RaftGroups::default(), engine, logs, raft)
    }

    /// A map with the groups 1 to `groups`, of a PD that gives out `next_group` next.
    fn map(&self, epoch: u64, groups: usize, next_group: u32) -> ClusterMap {
        let mut map = standalone::map(&self.config, &self.config.listen, 2);
        map.groups.truncate(groups);
        ClusterMap { epoch: Epoch(epoch), next_group: GroupId(next_group), ..map }
    }

    /// The node's registration with PD.
    fn info(&self) -> NodeInfo {
        NodeInfo {
            name: "n1".into(),
            datacenter: "local".into(),
            addresses: self.config.listen.clone(),
            advertise: BTreeMap::new(),
            alive: true,
        }
    }

    /// The ids of the groups that have stored rows, and of those that have a log.
    fn stored(&self) -> [Vec<u32>; 2] {
        let rows = self.engine.groups().unwrap().into_iter().map(|(id, _)| id.0).collect();
        let mut logs: Vec<u32> = self.logs.stored_groups().into_iter().map(|id| id.0).collect();
        logs.sort_unstable();
        [rows, logs]
    }

    /// Waits until both groups have written their first entries.
    async fn both_groups_start(&self) {
        let born = async {
            while self.stored() != [[1, 2], [1, 2]] {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), born).await.expect("both groups start");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_pd_never_heard_of_is_kept() {
    let home = Home::new().await;
    let keeper = home.keeper();
    keeper.reconcile(&home.map(5, 2, 3)).await;
    home.both_groups_start().await;
    // PD was restored from a backup that predates group 2, and has changed the map since.
    keeper.reconcile(&home.map(6, 1, 2)).await;
    assert!(keeper.routes.group(GroupId(2)).is_some_and(|group| !group.is_stopped()));
    assert_eq!(home.stored(), [[1, 2], [1, 2]]);
    keeper.reconcile(&home.map(7, 1, 3)).await;
    assert!(keeper.routes.group(GroupId(2)).is_none());
    assert_eq!(home.stored(), [[1], [1]], "this PD knew it, and has dropped it");
    keeper.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_left_of_a_group_that_was_dropped_while_the_node_was_down() {
    let home = Home::new().await;
    let keeper = home.keeper();
    keeper.reconcile(&home.map(5, 2, 3)).await;
    home.both_groups_start().await;
    keeper.stop().await;
    let keeper = home.keeper();
    keeper.reconcile(&home.map(6, 1, 2)).await;
    assert_eq!(home.stored(), [[1, 2], [1, 2]], "PD never heard of it");
    keeper.reconcile(&home.map(7, 1, 3)).await;
    assert_eq!(home.stored(), [[1], [1]]);
    keeper.stop().await;
    // Simulate a crash with the rows deleted and the log still present.
    let keeper = home.keeper();
    keeper.reconcile(&home.map(8, 2, 3)).await;
    home.both_groups_start().await;
    keeper.stop().await;
    let tablet = home.engine.group(GroupId(2)).unwrap().unwrap().tablet;
    home.engine.drop_group(GroupId(2), tablet).unwrap();
    let keeper = home.keeper();
    keeper.reconcile(&home.map(9, 1, 3)).await;
    assert_eq!(home.stored(), [[1], [1]]);
    keeper.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_starts_with_the_map_that_it_has_when_pd_has_lost_its_store() {
    let home = Home::new().await;
    let authority = Authority::create("test", 1).unwrap();
    let pd = play(&authority, |_| PdResponse::Behind { reason: "lost".into() }).await;
    let file = home.config.dir.join("map.json");
    let known = map_of_pd(7, 1, 3);
    std::fs::write(&file, serde_json::to_vec(&known).unwrap()).unwrap();
    let addrs = vec![pd.local_addr().to_string()];
    let client = PdClient::new(addrs, tls(&authority, Role::Node, "n1")).with_map_file(file);
    let (keeper, stop) = (home.keeper(), CancellationToken::new());
    join(keeper.clone(), client, home.info(), 1, stop.clone()).await.unwrap();
    assert_eq!(*keeper.routes.map().unwrap(), known);
    stop.cancel();
    pd.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_replica_is_deleted_once_it_is_no_longer_a_member() {
    let home = Home::new().await;
    let keeper = home.keeper();
    let before = home.map(5, 2, 3);
    keeper.reconcile(&before).await;
    home.both_groups_start().await;
    let elsewhere = |epoch, id, former: &[ReplicaInfo]| {
        let mut map = ClusterMap { epoch: Epoch(epoch), ..before.clone() };
        let node = "other".to_owned();
        map.groups[1].replicas = vec![ReplicaInfo { id: ReplicaId(id), node }];
        map.groups[1].former = former.to_vec();
        map
    };
    let mine = before.groups[1].replicas.clone();
    keeper.reconcile(&elsewhere(6, 77, &mine)).await;
    assert!(keeper.routes.group(GroupId(2)).is_some(), "a majority may need it");
    keeper.reconcile(&elsewhere(7, 0, &[])).await;
    assert!(keeper.routes.group(GroupId(2)).is_none());
    assert_eq!(home.stored(), [[1, 2], [1, 2]], "this PD may never have heard of it");
    keeper.reconcile(&elsewhere(8, 77, &[])).await;
    assert_eq!(home.stored(), [[1], [1]]);
    keeper.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_newest_replica_is_dropped_too_once_the_map_shows_that_pd_issued_it() {
    let home = Home::new().await;
    let keeper = home.keeper();
    let mut map = home.map(5, 2, 3);
    keeper.reconcile(&map).await;
    home.both_groups_start().await;
    map.epoch = Epoch(6);
    map.groups[1].replicas = vec![ReplicaInfo { id: ReplicaId(0), node: "other".into() }];
    map.placement.issued_below = ReplicaId(1_000);
    keeper.reconcile(&map).await;
    assert_eq!(home.stored(), [[1], [1]]);
    keeper.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_of_another_directory_never_start() {
    let home = Home::new().await;
    let keeper = home.keeper();
    keeper.directory.get_or_init(|| 7);
    let (mut map, node) = (home.map(5, 2, 3), keeper.routes.node.clone());
    map.directories.insert(node.clone(), 6);
    keeper.reconcile(&map).await;
    assert!(keeper.routes.groups().is_empty(), "PD has not accepted this directory");
    map.directories.insert(node.clone(), 7);
    map.placement.lost_below.insert(node, map.groups[1].replicas[0].id);
    keeper.reconcile(&map).await;
    assert!(keeper.routes.group(GroupId(1)).is_none() && keeper.routes.group(GroupId(2)).is_some());
    keeper.stop().await;
}

/// A mock PD that returns the responses in `first`, and then `Done`. It copies the requests to the
/// returned channel.
async fn pd_that_answers(
    authority: &Authority,
    first: Vec<PdResponse>,
) -> (Server, PdClient, tokio::sync::mpsc::UnboundedReceiver<PdRequest>) {
    let (asked, requests) = tokio::sync::mpsc::unbounded_channel();
    let count = AtomicUsize::new(0);
    let pd = play(authority, move |call| {
        if matches!(call.request, PdRequest::WatchMap { .. }) {
            return PdResponse::NotLeader { leader: None };
        }
        assert_ne!(call.process, 0, "PD tells processes apart");
        let _ = asked.send(call.request);
        let answer = first.get(count.fetch_add(1, Ordering::SeqCst));
        answer.cloned().unwrap_or(PdResponse::Done)
    });
    let pd = pd.await;
    let addrs = vec![pd.local_addr().to_string()];
    (pd, PdClient::new(addrs, tls(authority, Role::Node, "n1")), requests)
}

fn registered() -> PdResponse {
    PdResponse::Registered { map: Box::new(map_of_pd(7, 1, 3)) }
}

fn taken(may_pass: bool) -> PdResponse {
    PdResponse::Taken { reason: "alive at h:1".into(), may_pass }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_exits_when_its_name_is_taken_and_notifies_pd_on_shutdown() {
    let home = Home::new().await;
    let authority = Authority::create("test", 1).unwrap();
    let refused = PdResponse::Refused { reason: "register again".into() };
    let answers = vec![registered(), PdResponse::Done, refused, taken(true)];
    let (pd, client, mut requests) = pd_that_answers(&authority, answers).await;
    let (keeper, stop) = (home.keeper(), CancellationToken::new());
    let register = PdRequest::RegisterNode { node: home.info(), directory: 1 };
    let ended = send_heartbeats(&keeper, &client, register.clone(), &stop).await;
    assert_eq!(ended.as_deref(), Some("alive at h:1"));
    for registers in [true, false, false, true] {
        assert_eq!(requests.recv().await.unwrap() == register, registers);
    }
    stop.cancel();
    assert_eq!(send_heartbeats(&keeper, &client, register, &stop).await, None);
    while !matches!(requests.recv().await.unwrap(), PdRequest::NodeLeaves { .. }) {}
    pd.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_started_without_pd_also_waits_for_its_predecessor() {
    let home = Home::new().await;
    let authority = Authority::create("test", 1).unwrap();
    let (keeper, stop) = (home.keeper(), CancellationToken::new());
    let register = PdRequest::RegisterNode { node: home.info(), directory: 1 };
    let answers = vec![taken(true), taken(true), registered()];
    let (pd, client, mut requests) = pd_that_answers(&authority, answers).await;
    let heard = async {
        while !matches!(requests.recv().await.unwrap(), PdRequest::NodeHeartbeat { .. }) {}
    };
    tokio::select! {
        ended = send_heartbeats(&keeper, &client, register.clone(), &stop) => panic!("{ended:?}"),
        () = heard => {}
    }
    pd.shutdown().await;

    // A predecessor that stays alive keeps the name.
    let (pd, client, _requests) = pd_that_answers(&authority, vec![taken(true); 1000]).await;
    let ended = send_heartbeats(&keeper, &client, register, &stop).await;
    assert_eq!(ended.as_deref(), Some("alive at h:1"));
    pd.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_starting_node_waits_for_its_predecessor_to_time_out() {
    let home = Home::new().await;
    let authority = Authority::create("test", 1).unwrap();
    let answers = vec![taken(true), taken(true), registered()];
    let (pd, client, _requests) = pd_that_answers(&authority, answers).await;
    let (keeper, stop) = (home.keeper(), CancellationToken::new());
    join(keeper.clone(), client, home.info(), 1, stop.clone()).await.unwrap();
    assert!(keeper.routes.map().is_some());
    stop.cancel();
    pd.shutdown().await;

    let (pd, client, _requests) = pd_that_answers(&authority, vec![taken(false)]).await;
    let stop = CancellationToken::new();
    let refused = join(keeper, client, home.info(), 1, stop).await;
    assert!(matches!(refused, Err(StartError::Refused(_))), "a directory mismatch is not retried");
    pd.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pipeline_of_reads_resumes_at_the_command_that_was_aborted() {
    let home = Home::new().await;
    let keeper = home.keeper();
    keeper.reconcile(&home.map(5, 2, 3)).await;
    home.both_groups_start().await;
    let group = keeper.routes.group(GroupId(1)).unwrap();
    let mut status = group.raft.watch();
    let ready = status.wait_for(|status| status.ready());
    tokio::time::timeout(Duration::from_secs(30), ready).await.expect("elected").unwrap();
    let commands = |lines: &[&str]| -> Vec<Command> {
        let words = |line: &str| line.split(' ').map(|word| word.to_owned().into()).collect();
        lines.iter().map(|line| Command::parse(words(line)).unwrap()).collect()
    };
    let large = "x".repeat(40_000);
    group.exec(commands(&["SET {b}1 one", &format!("SET {{b}}2 {large}"), "RPUSH {b}3 two"])).await;
    let barrier = group.tick(1).await.unwrap();
    let (one, large) = (Reply::Bulk("one".into()), Reply::Bulk(large.into()));
    // The first attempt at a pipeline of GETs is aborted by the chunks of a large string.
    let reads = commands(&["GET {b}1", "GET {b}2", "STRLEN {b}1"]);
    assert_eq!(group.read(&reads, barrier).await.unwrap(), [one, large.clone(), Reply::Int(3)]);
    let reads = commands(&["LRANGE {b}3 0 -1", "GET {b}2"]);
    let list = Reply::Array(vec![Reply::Bulk("two".into())]);
    assert_eq!(group.read(&reads, barrier).await.unwrap(), [list, large]);
    keeper.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn under_pressure_writes_are_delayed_then_refused_and_reads_go_on() {
    let home = Home::new().await;
    let keeper = home.keeper();
    keeper.reconcile(&home.map(5, 2, 3)).await;
    home.both_groups_start().await;
    let group = keeper.routes.group(GroupId(1)).unwrap();
    let mut status = group.raft.watch();
    let ready = status.wait_for(|status| status.ready());
    tokio::time::timeout(Duration::from_secs(30), ready).await.expect("elected").unwrap();
    let command = |words: &[&[u8]]| {
        vec![Command::parse(words.iter().map(|word| word.to_vec().into()).collect()).unwrap()]
    };
    let set = |bytes| group.exec(command(&[b"SET", b"b", &vec![7; bytes]]));
    let (done, start) = ([Outcome::Done(Reply::Ok)], Instant::now());
    home.engine.throttle().set(1.0, start); // 256 KiB a second at most
    for _ in 0..6 {
        assert_eq!(set(32 << 10).await, done);
    }
    assert!(start.elapsed() > Duration::from_millis(500));
    home.engine.throttle().charge(Writes::Led, 1 << 30, start);
    assert_eq!(set(1).await, [Outcome::NotApplied { leader: None }]);
    let barrier = group.tick(1).await.unwrap();
    let read = group.read(&command(&[b"STRLEN", b"b"]), barrier).await.unwrap();
    assert_eq!(read, [Reply::Int(32 << 10)]);
    home.engine.throttle().set(0.0, start);
    assert_eq!(set(1).await, done);
    keeper.stop().await;
}

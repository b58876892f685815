//! Stateless PDs backed by a real etcd.

use crate::page::{json, rates, record_rate};
use crate::world::*;
use flotilla_net::pd_client::PdError;
use flotilla_pd::config::{EtcdConfig, StoreConfig};
use flotilla_pd::{Config, Pd};
use flotilla_topology::api::PdRequest;
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

/// An etcd of this test alone.
struct Etcd {
    process: Child,
    endpoint: String,
    _dir: TempDir,
}

impl Drop for Etcd {
    fn drop(&mut self) {
        // It may have ended already; either way it is waited for.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn free_ports() -> [u16; 2] {
    let held = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    held.map(|listener| listener.local_addr().unwrap().port())
}

fn etcd() -> Etcd {
    etcd_cluster(1).remove(0)
}

fn etcd_cluster(members: usize) -> Vec<Etcd> {
    let held: Vec<_> =
        (0..2 * members).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
    let url = |held: TcpListener| format!("http://{}", held.local_addr().unwrap());
    let urls: Vec<String> = held.into_iter().map(url).collect();
    let (endpoints, peers) = urls.split_at(members);
    let all: Vec<_> = peers.iter().enumerate().map(|(n, peer)| format!("m{n}={peer}")).collect();
    let start = |n: usize| {
        let (dir, endpoint, peer) = (tempfile::tempdir().unwrap(), endpoints[n].clone(), &peers[n]);
        let process = Command::new("etcd")
            .args(["--name", &format!("m{n}"), "--data-dir"])
            .arg(dir.path().join("data"))
            .args(["--listen-client-urls", &endpoint, "--advertise-client-urls", &endpoint])
            .args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer])
            .args(["--initial-cluster", &all.join(",")])
            // The default from etcd 3.5 on. Without it, each campaign of a lagging member resets
            // the election timer of the member that could win.
            .arg("--pre-vote")
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("etcd is needed for this test: `make setup` installs it");
        Etcd { process, endpoint, _dir: dir }
    };
    (0..members).map(start).collect()
}

fn config(world: &World, etcd: &Etcd, name: &str) -> Config {
    let endpoints = vec![etcd.endpoint.clone()];
    Config {
        store: StoreConfig::Etcd(EtcdConfig { endpoints, lease_seconds: 2 }),
        ..world.config(name)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_leads_and_the_other_takes_over() {
    let (world, etcd) = (World::new(), etcd());
    let first = start(config(&world, &etcd, "pd-1")).await;
    let only_first = world.admin(&[&first]);
    let mut map = only_first.watch_map();
    until("the first leads", &mut map, |_| true).await;
    let second = start(config(&world, &etcd, "pd-2")).await;

    // Who knows only the follower is pointed to the leader.
    let born = world.three_nodes(&[&second]).await;
    assert_eq!(born.groups.len(), 4);
    // Its page shows what the leader says.
    let seen = json(&second, "/api/v1/overview").await;
    assert_eq!(seen["clusters"][0]["status"]["map"]["groups"].as_array().map(Vec::len), Some(4));
    let both = world.admin(&[&first, &second]);
    let mut map = both.watch_map();
    let before = until("the map", &mut map, |map| map.groups.len() == 4).await;

    add_north(&both).await;
    // As if killed: nothing is resigned, the lease runs out.
    drop(first);
    both.call(PdRequest::CreateNamespace { spec: spec("jobs") }).await.unwrap_or_else(|error| {
        panic!("nobody took over: {error}");
    });
    let after = until("jobs", &mut map, |map| map.namespaces.len() == 2).await;
    assert!(after.revision > before.revision && after.epoch > before.epoch);
    assert!(after.peers[0].paused && after.mesh_version == 1, "{:?}", after.peers);
    let highest = before.groups.iter().flat_map(|group| &group.replicas).map(|r| r.id).max();
    let new = after.groups.iter().filter(|group| group.id > before.groups[3].id);
    assert!(new.flat_map(|group| &group.birth).all(|replica| Some(replica.id) > highest));

    // An orderly end hands over at once, and what was written is there again.
    let third = start(config(&world, &etcd, "pd-1")).await;
    second.shutdown().await;
    let again = status(&world.admin(&[&third])).await.map;
    assert_eq!(lasting(&again), lasting(&after));
    third.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_history_survives_a_change_of_leader() {
    let (world, etcd) = (World::new(), etcd());
    let first = start(config(&world, &etcd, "pd-1")).await;
    record_rate(&world, &first, &first, 100.0).await;
    // A standby also copies what was recorded before it started.
    let second = start(config(&world, &etcd, "pd-2")).await;
    record_rate(&world, &first, &second, 200.0).await;
    first.shutdown().await;
    record_rate(&world, &second, &second, 300.0).await;
    let mut seen = rates(&second, "range=300").await;
    seen.dedup();
    assert_eq!(seen, [100.0, 200.0, 300.0]);
    second.shutdown().await;
}

/// What a PD feels that slept through the end of its lease while another one took over.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_writes_nothing() {
    let (world, etcd) = (World::new(), etcd());
    let pd = start(config(&world, &etcd, "pd-1")).await;
    let born = world.three_nodes(&[&pd]).await;
    let mut keys = etcd_client::Client::connect([&etcd.endpoint], None).await.unwrap();
    let leader = format!("/flotilla/{EAST}/leader");
    let held = keys.get(leader.as_str(), None).await.unwrap();
    assert_eq!(held.kvs()[0].value(), pd.rpc_addr().to_string().as_bytes());
    keys.delete(leader.as_str(), None).await.unwrap();
    keys.put(leader.as_str(), "127.0.0.1:1", None).await.unwrap();

    let admin = world.admin(&[&pd]);
    let error = admin.call(PdRequest::CreateNamespace { spec: spec("jobs") }).await.unwrap_err();
    assert!(matches!(error, PdError::Unavailable(_)), "{error}");
    keys.delete(leader.as_str(), None).await.unwrap();
    let mut map = admin.watch_map();
    let again = until("it leads again", &mut map, |map| map.revision > born.revision).await;
    assert_eq!(lasting(&again), lasting(&born), "nothing was written meanwhile");
    admin.call(PdRequest::CreateNamespace { spec: spec("jobs") }).await.unwrap();
    pd.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_of_another_cluster_name_is_apart() {
    let (world, etcd) = (World::new(), etcd());
    let east = start(config(&world, &etcd, "pd-1")).await;
    let endpoints = vec![etcd.endpoint.clone()];
    let west_id = flotilla_topology::ids::ClusterId(2);
    let west: Pd = start(Config {
        store: StoreConfig::Etcd(EtcdConfig { endpoints, lease_seconds: 2 }),
        ..world.config_of(west_id, "west", "pd-1")
    })
    .await;
    world.three_nodes(&[&east]).await;
    let admin = world.client_of(west_id, &[&west], flotilla_topology::ids::Role::Client, "admin");
    assert!(status(&admin).await.map.nodes.is_empty());
    east.shutdown().await;
    west.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_waits_for_an_etcd_that_comes_back() {
    let (world, mut etcd) = (World::new(), etcd());
    let pd = start(config(&world, &etcd, "pd-1")).await;
    world.three_nodes(&[&pd]).await;
    let admin = world.admin(&[&pd]);
    let before = status(&admin).await.map;
    etcd.process.kill().unwrap();
    etcd.process.wait().unwrap();
    let spec = spec("jobs");
    assert!(admin.call(PdRequest::CreateNamespace { spec: spec.clone() }).await.is_err());
    // The same data directory and ports.
    let dir = etcd._dir.path().join("data");
    let peer = format!("http://127.0.0.1:{}", free_ports()[0]);
    etcd.process = Command::new("etcd")
        .arg("--data-dir")
        .arg(dir)
        .args(["--listen-client-urls", &etcd.endpoint, "--advertise-client-urls", &etcd.endpoint])
        .args(["--listen-peer-urls", &peer])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    within("it leads again", async {
        while admin.call(PdRequest::CreateNamespace { spec: spec.clone() }).await.is_err() {}
    })
    .await;
    let after = status(&admin).await.map;
    assert_eq!(after.groups.len(), before.groups.len() + 2);
    pd.shutdown().await;
}

/// Waits until each member answers a linearizable read, for which it must have applied the log.
async fn until_caught_up(endpoints: &[String]) {
    for endpoint in endpoints {
        let serves = async || {
            let mut member = etcd_client::Client::connect([endpoint], None).await?;
            member.get("any", None).await
        };
        within("each member serves", async {
            while serves().await.is_err() {
                tokio::time::sleep(std::time::Duration::from_millis(50)).await;
            }
        })
        .await;
    }
}

/// The member that PD uses is frozen, and after it has returned another one is killed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_loss_of_one_etcd_member_costs_neither_the_lead_nor_a_call() {
    let (world, mut members) = (World::new(), etcd_cluster(3));
    let endpoints: Vec<String> = members.iter().map(|member| member.endpoint.clone()).collect();
    // Long enough for an election in etcd on a busy machine, and shorter than this test.
    let store = StoreConfig::Etcd(EtcdConfig { endpoints: endpoints.clone(), lease_seconds: 8 });
    let pd = start(Config { store, ..world.config("pd-1") }).await;
    let admin = world.admin(&[&pd]);
    until("it leads", &mut admin.watch_map(), |_| true).await;
    let mut keys = etcd_client::Client::connect([&endpoints[2]], None).await.unwrap();
    let mut term = async || {
        let held = keys.get(format!("/flotilla/{EAST}/leader"), None).await.unwrap();
        held.kvs().first().map(etcd_client::KeyValue::create_revision)
    };
    let first = term().await.expect("a leader key");
    // Two members are enough to elect PD, so the third may not have started yet.
    until_caught_up(&endpoints).await;
    let mut created = 0;
    let mut create_six = async || {
        for _ in 0..6 {
            // Registering counts as a heartbeat, and namespaces need live nodes.
            world.three_nodes(&[&pd]).await;
            created += 1;
            let spec = spec(&format!("ns{created}"));
            admin.call(PdRequest::CreateNamespace { spec }).await.unwrap();
            tokio::time::sleep(std::time::Duration::from_millis(800)).await;
        }
    };
    let pid = members[0].process.id().to_string();
    let signal =
        |name: &str| assert!(Command::new("kill").args([name, &pid]).status().unwrap().success());
    signal("-STOP");
    create_six().await;
    signal("-CONT");
    // A member that lags cannot be elected, so an earlier kill would be a second fault.
    until_caught_up(&endpoints).await;
    members[1].process.kill().unwrap();
    create_six().await;
    assert_eq!(term().await, Some(first), "PD lost its lead");
    assert_eq!(status(&admin).await.map.namespaces.len(), 13);
    pd.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_standby_is_a_problem_and_readiness_follows_the_store() {
    let (world, etcd) = (World::new(), etcd());
    let pause = || tokio::time::sleep(std::time::Duration::from_millis(50));
    let ready = async |pd: &Pd| {
        while !crate::page::is_ready(pd).await {
            pause().await;
        }
    };
    let first = start(config(&world, &etcd, "pd-1")).await;
    within("the leader is ready", ready(&first)).await;
    let second = start(config(&world, &etcd, "pd-2")).await;
    within("the standby is ready", ready(&second)).await;

    first.shutdown().await;
    let admin = world.admin(&[&second]);
    let misses_first = async || {
        let problems = status(&admin).await.problems;
        problems.iter().any(|line| line.starts_with("standby PD `pd-1` has sent no heartbeat"))
    };
    within("the next leader misses its predecessor", async {
        while !misses_first().await {
            pause().await;
        }
    })
    .await;
    let first = start(config(&world, &etcd, "pd-1")).await;
    within("it is back as the standby", ready(&first)).await;
    assert!(!misses_first().await);

    drop(etcd);
    within("no PD is ready without the store", async {
        while crate::page::is_ready(&first).await || crate::page::is_ready(&second).await {
            pause().await;
        }
    })
    .await;
}

//! A PD with so many groups that it paces its work.

use crate::page::json;
use crate::world::*;
use flotilla_net::transport::{Class, Client, Expect, RpcError, kinds};
use flotilla_pd::Pd;
use flotilla_topology::api::{
    Call, ClusterMap, ClusterStatus, NamespaceSpec, PdRequest, PdResponse,
};
use flotilla_topology::ids::{GroupId, ReplicaId, Role};
use futures::future::join_all;
use std::time::Duration;

async fn with_many_groups(world: &World) -> (Pd, ClusterMap) {
    let pd = start(world.config("pd")).await;
    world.three_nodes(&[&pd]).await;
    let admin = world.admin(&[&pd]);
    let spec = NamespaceSpec { partitions: 1000, synced: false, ..spec("many") };
    admin.call(PdRequest::CreateNamespace { spec }).await.unwrap();
    let map = status(&admin).await.map;
    (pd, map)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_reports_is_shed_while_heartbeats_are_answered() {
    let world = World::new();
    let (pd, map) = with_many_groups(&world).await;
    register_syncer(&world.client(&[&pd], Role::Syncer, "s1"), "s1").await;
    let tls = world.tls(EAST, Role::Syncer, "s1");
    let expect = Expect { cluster: EAST, role: Role::Pd, name: None };
    let (name, group, learner) = ("s1".to_owned(), GroupId(1), ReplicaId(1));
    let report = serde_json::to_vec(&Call::new(PdRequest::LearnerReady { name, group, learner }));
    let report = bytes::Bytes::from(report.unwrap());
    // These clients neither limit their reports nor back off.
    let clients = [(); 16].map(|()| Client::new(pd.rpc_addr().to_string(), &tls, expect.clone()));
    let send = |client: &Client| {
        client.call(Class::Control, kinds::PD_CALL, report.clone(), Duration::from_secs(60))
    };
    let flood = join_all(clients.iter().cycle().take(4_000).map(send));
    let node = world.client(&[&pd], Role::Node, "n1");
    let (answers, heartbeat) = tokio::join!(flood, beat(&node, &map, "n1"));
    heartbeat.unwrap();
    let (answered, shed): (Vec<_>, Vec<_>) = answers.into_iter().partition(Result::is_ok);
    assert!(answered.len() >= 1_024 && !shed.is_empty(), "{} were answered", answered.len());
    for error in shed.into_iter().filter_map(Result::err) {
        let is_busy = matches!(&error, RpcError::Refused(it) if it.message.contains("overloaded"));
        assert!(is_busy, "{error}");
    }
    pd.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shared_status_or_overview_hides_no_change() {
    let world = World::new();
    let (pd, map) = with_many_groups(&world).await;
    let (admin, node) = (world.admin(&[&pd]), world.client(&[&pd], Role::Node, "n1"));
    let has = |status: &ClusterStatus, name| status.map.namespace_named(name).is_some();
    assert!(has(&status(&node).await, "many"));
    let overview = async || json(&pd, "/api/v1/overview").await;
    // Viewers who ask together get the same one.
    let (first, second) = tokio::join!(overview(), overview());
    assert_eq!(first["now_ms"], second["now_ms"]);

    let created = admin.call(PdRequest::CreateNamespace { spec: spec("later") }).await.unwrap();
    assert!(matches!(created, PdResponse::Namespace { .. }), "{created:?}");
    assert!(has(&status(&node).await, "later"), "a new map ends the sharing");
    beat(&node, &map, "n1").await.unwrap();
    assert!(!status(&admin).await.replicas.is_empty(), "an operator sees every heartbeat");
    within("the overview follows", async {
        while !overview().await.to_string().contains("\"later\"") {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    })
    .await;
    pd.shutdown().await;
}

//! A group whose members respond late still elects a leader, and keeps it.

use super::harness::{Cluster, until};
use flotilla_topology::ids::ReplicaId;
use std::time::Duration;

/// A candidate whose own timer runs late can win an early election, which needs no backoff.
async fn elected_with_backoff() -> (Cluster, ReplicaId) {
    for _ in 0..5 {
        let mut cluster = Cluster::of_three().await;
        let first = cluster.leader().await;
        cluster.write(first, 0..1).await;
        cluster.net.all_answer_late(Duration::from_millis(700));
        cluster.stop(first).await;
        let leader = cluster.leader().await;
        if cluster.raft(leader).elections_back_off() {
            return (cluster, leader);
        }
    }
    panic!("elections never back off");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_is_elected_and_holds_although_every_response_outlasts_the_election_timeout() {
    let (mut cluster, leader) = elected_with_backoff().await;
    let term = cluster.status(leader).term;
    until("the backoff ends", || !cluster.raft(leader).elections_back_off()).await;
    assert_eq!(cluster.status(leader).term, term);
    assert!(cluster.raft(leader).has_working_leader(Duration::from_secs(3)));
    let wakes = async || cluster.raft(leader).read_index().await;
    assert!(wakes().await.is_ok() || wakes().await.is_ok(), "a read is served");
    cluster.write(leader, 1..10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn heartbeats_that_are_acknowledged_locally_serve_no_read() {
    let cluster = Cluster::of_three().await;
    let raft = cluster.raft(cluster.leader().await);
    cluster.net.all_answer_late(Duration::from_millis(1500));
    until("only local acknowledgements are recent", || {
        let has_lease = raft.leased_index().is_some();
        !has_lease && !raft.has_working_leader(Duration::from_secs(1)) && raft.has_quorum()
    })
    .await;
    cluster.net.isolate(raft.me(), &Vec::from_iter(cluster.nodes.keys().copied()));
    assert!(raft.read_index().await.is_err());
    until("the leader accepts no more proposals", || !raft.has_quorum()).await;
}

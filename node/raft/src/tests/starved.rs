//! A group whose members respond late still elects a leader, and keeps it.

use super::harness::{Cluster, until};
use flotilla_topology::ids::ReplicaId;
use std::time::{Duration, Instant};

/// Longer than the longest election timeout.
const DELAY: Duration = Duration::from_millis(700);
/// Twice as long as a follower needs to replace its leader despite the delay.
const HOLD: Duration = Duration::from_secs(5);

/// This takes one election unless the vote splits, because a candidate's votes arrive before its
/// next pre-vote ends. So there may be no backoff.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_is_elected_and_holds_although_every_response_outlasts_the_election_timeout() {
    let mut cluster = Cluster::of_three().await;
    let first = cluster.leader().await;
    cluster.write(first, 0..1).await;
    cluster.net.all_answer_late(DELAY);
    cluster.stop(first).await;
    let leader = cluster.leader().await;
    let term = cluster.status(leader).term;
    tokio::time::sleep(HOLD).await;
    assert_serves(&mut cluster, leader, term).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_elections_back_off_until_a_leader_holds_with_late_responses() {
    let mut cluster = Cluster::of_three().await;
    let (mut leader, start) = (cluster.leader().await, Instant::now());
    while !backs_off(&cluster) {
        assert!(start.elapsed() < Duration::from_secs(30), "elections never back off");
        let others = Vec::from_iter(cluster.nodes.keys().copied().filter(|it| *it != leader));
        cluster.net.isolate(leader, &others);
        let deposed = std::mem::replace(&mut leader, cluster.leader_among(&others).await);
        cluster.net.heal();
        until("the old leader steps down", || !cluster.status(deposed).ready()).await;
    }
    cluster.net.all_answer_late(DELAY);
    let term = cluster.status(leader).term;
    until("the backoff ends", || !backs_off(&cluster)).await;
    assert_serves(&mut cluster, leader, term).await;
}

fn backs_off(cluster: &Cluster) -> bool {
    cluster.nodes.values().any(|node| node.raft.elections_back_off())
}

async fn assert_serves(cluster: &mut Cluster, leader: ReplicaId, term: u64) {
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

//! Tests of forced recovery.

use super::harness::{Cluster, id, member, payload, until};
use bytes::Bytes;
use flotilla_topology::ids::ReplicaId;
use std::collections::BTreeMap;

const ALL: [ReplicaId; 3] = [ReplicaId(1), ReplicaId(2), ReplicaId(3)];

/// Makes `new` a second voter beside `leader`, which is also asked to take all old replicas back.
async fn grow(cluster: &mut Cluster, leader: ReplicaId, new: ReplicaId) {
    cluster.start(new).await;
    let wanted: BTreeMap<_, _> = ALL.into_iter().chain([new]).map(|it| (it, member(it))).collect();
    cluster.raft(leader).set_learners(&wanted).await.unwrap();
    cluster.raft(leader).set_voters(&[leader, new].into()).await.unwrap();
    assert_eq!(cluster.status(leader).membership.members.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_survivor_continues_alone_and_the_old_majority_cannot_overwrite_it() {
    let mut cluster = Cluster::of_three().await;
    let leader = cluster.leader().await;
    cluster.write(leader, 0..50).await;
    cluster.settle(leader, &ALL).await;
    let survivor = *ALL.iter().find(|it| **it != leader).unwrap();
    let lost: Vec<ReplicaId> = ALL.into_iter().filter(|it| *it != survivor).collect();
    cluster.stop(survivor).await;
    cluster.write(leader, 1000..1100).await;
    for replica in &lost {
        cluster.stop(*replica).await;
    }
    let last = cluster.force(survivor, id(4)).await;
    assert_eq!(cluster.force(survivor, id(4)).await, last, "a repeat appends nothing");
    cluster.start(survivor).await;
    cluster.leader().await;
    cluster.write(survivor, 50..60).await;

    for replica in &lost {
        cluster.start(*replica).await;
    }
    let stale = cluster.leader_among(&lost).await;
    cluster.write(stale, 2000..2100).await;
    cluster.stop(survivor).await;
    cluster.start(survivor).await;
    cluster.leader_among(&[survivor]).await;
    grow(&mut cluster, survivor, id(4)).await;
    cluster.write(survivor, 60..70).await;
    let wanted: Vec<Bytes> = (0..70).map(payload).collect();
    until("both have the new history", || {
        [survivor, id(4)].iter().all(|it| cluster.disks[it].payloads() == wanted)
    })
    .await;
    assert!(lost.iter().all(|it| cluster.status(*it).term < last.term), "they never saw the term");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_replica_can_found_its_group_again() {
    let mut cluster = Cluster::of_three().await;
    for replica in ALL {
        cluster.stop(replica).await;
    }
    cluster.force(id(4), id(5)).await;
    cluster.start(id(4)).await;
    cluster.leader().await;
    cluster.write(id(4), 0..10).await;
    grow(&mut cluster, id(4), id(5)).await;
    until("the new replica has all", || cluster.disks[&id(5)].payloads().len() == 10).await;
}

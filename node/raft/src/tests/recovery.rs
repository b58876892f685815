//! Tests of restarts, purges and snapshots.

use super::harness::{CHUNK_ENTRIES, Cluster, Disk, id, payload, until};
use crate::log::{Record, RecordKind};
use bytes::Bytes;
use flotilla_topology::ids::{LogId, ReplicaId};
use std::time::{Duration, Instant};

const ALL: [ReplicaId; 3] = [ReplicaId(1), ReplicaId(2), ReplicaId(3)];

#[tokio::test(flavor = "multi_thread")]
async fn a_whole_group_comes_back_from_its_logs() {
    let mut cluster = Cluster::of_three().await;
    let leader = cluster.leader().await;
    cluster.write(leader, 0..500).await;
    cluster.settle(leader, &ALL).await;
    let term = cluster.status(leader).term;
    for replica in ALL {
        cluster.stop(replica).await;
    }
    // One replica loses its applied state, as if that was never flushed.
    cluster.disks.insert(id(1), Disk::default());
    for replica in ALL {
        cluster.start(replica).await;
    }
    let leader = cluster.leader().await;
    assert!(cluster.status(leader).term > term, "whoever leads now has a blank entry of its own");
    cluster.write(leader, 500..600).await;
    cluster.settle(leader, &ALL).await;
    let wanted: Vec<Bytes> = (0..600).map(payload).collect();
    assert!(cluster.disks.values().all(|disk| disk.payloads() == wanted));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_recovers_when_its_log_lost_applied_entries() {
    let mut cluster = Cluster::of_three().await;
    let former = cluster.leader().await;
    cluster.write(former, 0..50).await;
    let older = cluster.status(former).term;
    cluster.stop(former).await;
    cluster.start(former).await;
    let leader = cluster.leader().await;
    assert!(cluster.status(leader).term > older);
    cluster.write(leader, 50..100).await;
    cluster.settle(leader, &ALL).await;
    let unlucky = *ALL.iter().find(|node| **node != leader).unwrap();
    cluster.stop(unlucky).await;
    // The machine crashed after a former leader's entries were replaced in memory, but not on disk.
    let applied = cluster.disks[&unlucky].applied().index;
    let old = |index| Record {
        id: LogId { term: older, index },
        kind: RecordKind::Normal,
        payload: payload(index),
    };
    cluster
        .rewrite_log(unlucky, applied - 20, (applied - 19..applied + 5).map(old).collect())
        .await;
    cluster.start(unlucky).await;
    cluster.write(leader, 100..150).await;
    cluster.settle(leader, &ALL).await;
    let wanted: Vec<Bytes> = (0..150).map(payload).collect();
    assert!(cluster.disks.values().all(|disk| disk.payloads() == wanted));
}

async fn purge(cluster: &Cluster, replicas: &[ReplicaId], upto: u64) {
    for replica in replicas {
        cluster.raft(*replica).purge(upto).await.unwrap();
        let purged = || cluster.status(*replica).purged.index;
        until("the log is purged", || purged() == upto).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_replica_purges_and_restarts() {
    let mut cluster = Cluster::of_three().await;
    let leader = cluster.leader().await;
    cluster.write(leader, 0..300).await;
    cluster.settle(leader, &ALL).await;
    purge(&cluster, &ALL, 100).await;
    purge(&cluster, &ALL, 250).await;
    // A purge beyond the applied index stops there.
    let applied = cluster.raft(leader).applied();
    cluster.raft(leader).purge(u64::MAX).await.unwrap();
    until("all is purged", || cluster.status(leader).purged.index == applied.index).await;
    for replica in ALL {
        cluster.stop(replica).await;
        cluster.start(replica).await;
    }
    let leader = cluster.leader().await;
    cluster.write(leader, 300..400).await;
    cluster.settle(leader, &ALL).await;
    assert!(cluster.disks.values().all(|disk| disk.payloads().len() == 400));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_behind_the_purge_gets_a_snapshot_over_a_bad_line() {
    let mut cluster = Cluster::of_three().await;
    let leader = cluster.leader().await;
    cluster.write(leader, 0..100).await;
    let behind = *ALL.iter().find(|node| **node != leader).unwrap();
    let rest: Vec<ReplicaId> = ALL.into_iter().filter(|node| *node != behind).collect();
    cluster.settle(leader, &ALL).await;
    cluster.stop(behind).await;
    cluster.write(leader, 100..3000).await;
    cluster.settle(leader, &rest).await;
    purge(&cluster, &rest, 2900).await;
    cluster.net.lose_every_bulk(7);
    cluster.start(behind).await;
    until("a snapshot is on its way", || cluster.raft(leader).lags().snapshot.is_some()).await;
    let needed = cluster.raft(leader).lags();
    assert!(needed.snapshot >= Some(2900) && needed.log >= needed.snapshot, "{needed:?}");
    until("a snapshot is installed", || cluster.disks[&behind].state().installs > 0).await;
    cluster.write(leader, 3000..3100).await;
    cluster.settle(leader, &[behind]).await;
    let wanted: Vec<Bytes> = (0..3100).map(payload).collect();
    assert!(cluster.disks[&behind].payloads() == wanted);
    until("the transfer is complete", || cluster.raft(leader).lags().snapshot.is_none()).await;
    let opened = cluster.disks[&behind].state().sinks_opened;
    assert_eq!(opened, 1, "{} chunks, every 7th message lost: resumed", 3000 / CHUNK_ENTRIES);
    // After a restart, the replica continues from the log without another snapshot.
    cluster.stop(behind).await;
    cluster.start(behind).await;
    cluster.write(leader, 3100..3110).await;
    cluster.settle(leader, &[behind]).await;
    assert_eq!(cluster.disks[&behind].state().installs, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_without_room_takes_nothing_and_catches_up_once_it_has_some() {
    let mut cluster = Cluster::of_three().await;
    let leader = cluster.leader().await;
    let full = *ALL.iter().find(|node| **node != leader).unwrap();
    let rest: Vec<ReplicaId> = ALL.into_iter().filter(|node| *node != full).collect();
    for (writes, snapshots) in [(0..100, 0), (100..3000, 1)] {
        cluster.settle(leader, &ALL).await;
        let (last, term) = (cluster.status(full).last_index, cluster.status(leader).term);
        cluster.net.fill_disks(&[full]);
        cluster.write(leader, writes).await;
        cluster.settle(leader, &rest).await;
        if snapshots > 0 {
            purge(&cluster, &rest, 2900).await;
        }
        until("the replica has stopped", || cluster.raft(full).lacks_room()).await;
        assert_eq!((cluster.status(full).last_index, cluster.status(full).term), (last, term));
        assert_eq!(cluster.disks[&full].state().sinks_opened, 0);
        cluster.net.fill_disks(&[]);
        cluster.settle(leader, &[full]).await;
        assert_eq!(cluster.disks[&full].state().installs, snapshots);
    }
    assert!(cluster.disks[&full].payloads() == (0..3000).map(payload).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_persistently_slow_member_gets_a_snapshot_and_the_log_is_purged() {
    let mut cluster = Cluster::of_three_in_memory().await;
    let leader = cluster.leader().await;
    let slow = *ALL.iter().find(|node| **node != leader).unwrap();
    cluster.net.slow_down(slow, 500_000.0); // a thousand entries a second, and it answers in time
    let (start, mut written) = (Instant::now(), 0);
    while cluster.disks[&slow].state().installs == 0 {
        let purged = cluster.status(leader).purged.index;
        assert!(start.elapsed() < Duration::from_secs(60), "{purged} of {written} are purged");
        cluster.write(leader, written..written + 500).await;
        written += 500;
        tokio::time::sleep(Duration::from_millis(50)).await; // ten times as fast as the slow one
        let applied = cluster.raft(leader).applied().index;
        cluster.raft(leader).purge(applied.saturating_sub(1000)).await.unwrap();
    }
    assert!(cluster.status(leader).purged.index > 0);
    cluster.net.slow_down(slow, f64::INFINITY);
    cluster.settle(leader, &[slow]).await;
    assert_eq!(cluster.disks[&slow].payloads().len() as u64, written);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_less_learner_behind_the_purge_hears_of_the_gap() {
    let mut cluster = Cluster::of_three().await;
    let leader = cluster.leader().await;
    cluster.write(leader, 0..100).await;
    let seed = cluster.disks[&leader].state().applied.clone();
    cluster.write(leader, 100..400).await;
    cluster.settle(leader, &ALL).await;
    purge(&cluster, &ALL, 300).await;
    cluster.start_in_memory(id(9), Disk::seeded(seed)).await;
    let learners = [(id(9), crate::types::Member::syncer("s1"))].into();
    cluster.raft(leader).set_learners(&learners).await.unwrap();
    until("the position was installed", || cluster.disks[&id(9)].state().installs == 1).await;
    cluster.write(leader, 400..410).await;
    cluster.settle(leader, &[id(9)]).await;
    let disk = cluster.disks[&id(9)].state();
    assert!(disk.entries.len() <= 10, "no data came with the snapshot");
}

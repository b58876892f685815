//! Tests of lease reads and staleness bounds.

use super::harness::{Cluster, Disk, id, member, payload, until};
use crate::config::Vote;
use crate::follower_lease::READ_LEASE_MAX;
use crate::group::RaftGroup;
use crate::types::{Member, Settings};
use crate::wire::{Address, encode_vote_request};
use flotilla_net::transport::{Class, kinds};
use flotilla_topology::ids::ReplicaId;
use openraft::raft::VoteRequest;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

fn others(than: ReplicaId) -> Vec<ReplicaId> {
    [1, 2, 3].map(id).into_iter().filter(|node| *node != than).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_is_safe_when_voters_have_shorter_timeouts() {
    let mut cluster = Cluster::of_three().await;
    let patient = id(1);
    cluster.stop(patient).await;
    cluster.rtts.insert(patient, 100.0);
    cluster.start(patient).await;
    let lease = cluster.raft(patient).settings().lease();
    assert!(lease > 2 * Settings::default().lease());
    tokio::time::sleep(lease).await; // it does not campaign until then
    while !cluster.status(patient).ready() {
        let leader = cluster.leader().await;
        if leader != patient {
            let _ = cluster.raft(leader).transfer_leader(patient).await;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    cluster.write(patient, 0..10).await;
    until("it has a lease", || cluster.raft(patient).leased_index().is_some()).await;
    cluster.net.isolate(patient, &others(patient));
    // Constant reads keep the leader from parking.
    until("another one leads", || {
        let replaced = others(patient).iter().any(|other| cluster.status(*other).ready());
        let leased = cluster.raft(patient).leased_index();
        assert!(!replaced || leased.is_none(), "another one leads: {leased:?}");
        replaced
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_response_does_not_extend_the_lease() {
    let mut cluster = Cluster::of_three().await;
    let leader = cluster.leader().await;
    cluster.write(leader, 0..10).await;
    cluster.settle(leader, &others(leader)).await;
    let (slow, gone) = (others(leader)[0], others(leader)[1]);
    cluster.net.isolate(gone, &[leader, slow]);
    cluster.net.answer_late(slow, Duration::from_millis(700));
    let term = cluster.status(leader).term;
    for tag in 0..2 {
        let last = cluster.status(slow).last_index;
        cluster.raft(leader).propose(payload(tag), term, tag).await.unwrap();
        until("the entry has come", || cluster.status(slow).last_index > last).await;
        if tag == 0 {
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
    }
    // After this, the first entry is acknowledged and committed, and the commit-index update is
    // lost. Then the second entry is acknowledged.
    cluster.net.cut_way(leader, slow);
    let start = Instant::now();
    while start.elapsed() < Duration::from_millis(1500) {
        let leased = cluster.raft(leader).leased_index();
        let (age, lease) = (start.elapsed(), Settings::default().lease());
        assert!(leased.is_none() || age <= lease, "{leased:?} after {age:?}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    assert!(cluster.raft(leader).read_index().await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn staleness_grows_under_a_leader_without_a_majority() {
    let mut cluster = Cluster::of_three().await;
    let (leader, learner) = (cluster.leader().await, id(9));
    cluster.write(leader, 0..10).await;
    let seed = cluster.disks[&leader].state().applied.clone();
    cluster.start_in_memory(learner, Disk::seeded(seed)).await;
    let learners = BTreeMap::from([(learner, Member::syncer("s1"))]);
    cluster.raft(leader).set_learners(&learners).await.unwrap();
    let age = |cluster: &Cluster| cluster.raft(learner).age();
    let young = |cluster: &Cluster| age(cluster).is_some_and(|age| age < Duration::from_secs(1));
    until("it is up to date", || young(&cluster)).await;
    for other in others(leader) {
        cluster.net.isolate(other, &[leader, learner]);
    }
    let new = cluster.leader_among(&others(leader)).await;
    cluster.write(new, 10..20).await;
    until("it is old", || age(&cluster) > Some(Duration::from_secs(4))).await;
    cluster.net.heal();
    cluster.settle(new, &[learner]).await;
    until("it is up to date again", || young(&cluster)).await;
}

/// Asks until a read lease is granted, and returns its earliest possible expiry.
async fn read_lease(leader: &RaftGroup) -> Instant {
    let mut asked = Instant::now();
    until("a read lease is granted", || {
        asked = Instant::now();
        leader.leased_index().is_some() && leader.grant_read_lease(READ_LEASE_MAX)
    })
    .await;
    asked + READ_LEASE_MAX
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_changes_of_members_and_transfers_wait_for_a_read_lease() {
    let mut cluster = Cluster::of_three_in_memory().await;
    let leader = cluster.leader().await;
    let raft = cluster.raft(leader).clone();
    let end = read_lease(&raft).await;
    cluster.write(leader, 0..1).await;
    assert!(Instant::now() >= end, "written");
    let end = read_lease(&raft).await;
    raft.set_learners(&BTreeMap::from([(id(9), Member::syncer("s1"))])).await.unwrap();
    assert!(Instant::now() >= end, "changed");
    let next = cluster.follower_with_all(leader).await;
    let end = read_lease(&raft).await;
    raft.transfer_leader(next).await.unwrap();
    assert!(Instant::now() >= end, "transferred");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_vote_waits_for_a_read_lease() {
    let cluster = Cluster::of_three_in_memory().await;
    let leader = cluster.leader().await;
    let (raft, from) = (cluster.raft(leader), others(leader)[0]);
    let vote = VoteRequest::new(Vote::new(raft.status().term + 1, from.0), None);
    let vote = encode_vote_request(&Address { group: raft.group(), from, to: leader }, &vote);
    let peer = cluster.raft(from).peer(leader, &member(leader)).unwrap();
    let end = read_lease(raft).await;
    peer.call(Class::Control, kinds::RAFT_VOTE, vote, Duration::from_secs(10)).await.unwrap();
    assert!(Instant::now() >= end);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_cut_off_grants_no_read_lease_that_outlasts_its_own() {
    let cluster = Cluster::of_three_in_memory().await;
    let leader = cluster.leader().await;
    let raft = cluster.raft(leader);
    read_lease(raft).await;
    cluster.net.isolate(leader, &others(leader));
    let promised = Instant::now() + Settings::default().lease();
    until("its own has ended", || {
        let end = Instant::now() + READ_LEASE_MAX;
        assert!(!raft.grant_read_lease(READ_LEASE_MAX) || end <= promised);
        Instant::now() > promised
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_read_lease_is_granted_while_an_entry_is_in_flight() {
    let cluster = Cluster::of_three_in_memory().await;
    let leader = cluster.leader().await;
    let raft = cluster.raft(leader);
    let before = raft.status();
    for other in others(leader) {
        cluster.net.answer_late(other, Duration::from_millis(500));
    }
    raft.propose(payload(0), before.term, 0).await.unwrap();
    let length = Duration::from_millis(10);
    until("one is granted", || raft.leased_index().is_some() && raft.grant_read_lease(length))
        .await;
    assert!(raft.applied().index > before.last_index);
}

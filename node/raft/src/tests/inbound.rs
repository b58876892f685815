//! Tests of how a replica handles invalid or stale messages.

use super::harness::{Cluster, GROUP, id, until};
use crate::config::Vote;
use crate::convert;
use crate::wire::{self, Address, Append};
use bytes::Bytes;
use flotilla_net::transport::{ReplyTo, RpcRefused, kinds};
use flotilla_topology::ids::{LogId, ReplicaId};
use openraft::raft::{AppendEntriesRequest, AppendError};
use std::time::Duration;
use tokio::sync::oneshot;

/// How long an answer may take on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(10);

type PendingReply = oneshot::Receiver<Result<Bytes, RpcRefused>>;

/// An isolated replica and its term.
async fn alone() -> (Cluster, ReplicaId, u64) {
    let cluster = Cluster::of_three().await;
    let leader = cluster.leader().await;
    let alone = cluster.follower_with_all(leader).await;
    let others: Vec<_> = [1, 2, 3].map(id).into_iter().filter(|node| *node != alone).collect();
    cluster.net.isolate(alone, &others);
    let term = cluster.status(alone).term;
    (cluster, alone, term)
}

/// Sends an empty append as the leader of `term`. Stream 0 makes it a heartbeat.
fn send(
    cluster: &Cluster,
    to: ReplicaId,
    (from, term): (ReplicaId, u64),
    (stream, seq): (u64, u64),
) -> PendingReply {
    send_after(cluster, to, (from, term), (stream, seq), LogId::default())
}

fn send_after(
    cluster: &Cluster,
    to: ReplicaId,
    (from, term): (ReplicaId, u64),
    (stream, seq): (u64, u64),
    previous: LogId,
) -> PendingReply {
    let (vote, prev_log_id) = (Vote::new_committed(term, from.0), convert::raft_log_id(previous));
    let request =
        AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit: None };
    let address = Address { group: GROUP, to, from };
    let (reply, receiver) = ReplyTo::local();
    let payload = Append { stream, seq, request }.encode(&address);
    cluster.raft(to).handle(kinds::RAFT_APPEND, &payload, reply);
    receiver
}

async fn response(receiver: PendingReply) -> Result<Bytes, RpcRefused> {
    tokio::time::timeout(TIMEOUT, receiver).await.expect("it is answered or dropped").unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn any_number_of_leaders_may_follow_each_other() {
    let (cluster, alone, term) = alone().await;
    for n in 1..=40 {
        let leader = (id(100 + n), term + n);
        for seq in 0..3 {
            response(send(&cluster, alone, leader, (n, seq))).await.unwrap();
        }
    }
    until("it follows the last one", || cluster.status(alone).term == term + 40).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_former_leader_hears_of_the_newer_one_by_its_stream() {
    let (cluster, alone, term) = alone().await;
    let (former, newer) = ((id(8), term + 1), (id(9), term + 2));
    response(send(&cluster, alone, newer, (1, 0))).await.unwrap();
    for stream in 2..5 {
        let receiver = response(send(&cluster, alone, former, (stream, 0))).await.unwrap();
        let answer = wire::decode_append_answer(&receiver).unwrap();
        let Err(AppendError::HigherVote(vote)) = answer else { panic!("{answer:?}") };
        assert_eq!(vote, Vote::new_committed(newer.1, newer.0.0));
        assert!(response(send(&cluster, alone, former, (stream, 1))).await.is_err());
    }
    response(send(&cluster, alone, newer, (1, 1))).await.expect("the newer one's stream goes on");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_of_an_earlier_release_gets_no_conflict_hint() {
    let (cluster, alone, term) = alone().await;
    let (leader, missing) = ((id(9), term + 1), LogId { term, index: 1000 });
    for (stream, has_hint) in [(0, false), (7, false), (wire::new_stream_id(), true)] {
        let answer = response(send_after(&cluster, alone, leader, (stream, 0), missing)).await;
        let answer = wire::decode_append_answer(&answer.unwrap()).unwrap();
        let Err(AppendError::Conflict { hint, .. }) = answer else { panic!("{answer:?}") };
        assert_eq!(hint.is_some(), has_hint, "stream {stream}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn appends_queued_after_a_refusal_are_answered() {
    let (cluster, alone, term) = alone().await;
    response(send(&cluster, alone, (id(9), term + 1), (0, 0))).await.unwrap();
    for stream in 1..200 {
        let burst = [0, 1, 2, 3].map(|seq| send(&cluster, alone, (id(8), term), (stream, seq)));
        for receiver in burst {
            let _ = response(receiver).await; // the first response names the newer leader
        }
    }
}

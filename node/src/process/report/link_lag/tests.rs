//! The search for the oldest unacknowledged write, over entries from a real leader.

use super::*;
use flotilla_group::testing::{HOME, Solo};
use flotilla_raft::log::MemoryLog;
use flotilla_topology::ids::LogId;

/// The entry of one SET in a synced group.
fn write() -> Entry {
    let mut solo = Solo::new(true);
    let words = ["SET", "k", "v"].map(Into::into).into();
    let commands = vec![flotilla_protocol::command::Command::parse(words).unwrap()];
    let answer = tokio::sync::oneshot::channel().0;
    solo.submit(flotilla_group::leader::Work::Exec { commands, answer });
    solo.land();
    solo.log.pop().unwrap()
}

/// A log after `purged` in term 1, whose entries carry these sequence numbers.
async fn log_of(purged: u64, entries: Vec<(u64, Entry)>) -> MemoryLog {
    let log = MemoryLog::seeded(LogId { term: 1, index: purged });
    let records = (purged + 1..).zip(entries).map(|(index, (seq, mut entry))| {
        entry.header.evaluation.seq = seq;
        Record { id: LogId { term: 1, index }, kind: RecordKind::Normal, payload: entry.encode() }
    });
    log.append(records.collect(), Box::new(|| {})).await;
    log
}

fn guard(next_seq: u64) -> SequenceGuard {
    SequenceGuard { term: 1, next_seq }
}

#[tokio::test]
async fn only_client_writes_of_this_cluster_that_took_effect_count() {
    let (mut tick, mut remote, mut collected) = (write(), write(), write());
    (tick.ops, tick.header.slots) = (Vec::new(), None);
    remote.header.origin.cluster = ClusterId(2);
    for op in &mut collected.ops {
        if let RowOp::Put { parts, .. } = op {
            *parts = 0;
        }
    }
    let rejected = (9, write());
    let entries =
        vec![(1, tick), (2, remote), (3, collected), rejected, (4, write()), (5, write())];
    let log = log_of(10, entries).await;
    let mut search = Search::default();
    let mut oldest = async |acknowledged, next_seq, applied| {
        search.acknowledge(acknowledged, guard(next_seq));
        assert!(search.advance(&log, HOME.cluster, applied).await.unwrap());
        search.oldest.map(|oldest| oldest.index)
    };
    assert_eq!(oldest(10, 1, 14).await, None);
    assert_eq!(oldest(10, 1, 16).await, Some(15));
    assert_eq!(oldest(12, 3, 16).await, Some(15));
    assert_eq!(oldest(15, 5, 16).await, Some(16));
    assert_eq!(oldest(16, 6, 16).await, None);
    assert_eq!(oldest(10, 1, 16).await, Some(15), "the position went back");
}

#[tokio::test]
async fn the_lag_is_unknown_if_the_log_was_purged_before_the_write_was_found() {
    let mut search = Search::default();
    search.acknowledge(5, guard(1));
    let purged = log_of(10, vec![(6, write())]).await;
    assert!(!search.advance(&purged, HOME.cluster, 11).await.unwrap());
    assert!(search.advance(&log_of(5, vec![(1, write())]).await, HOME.cluster, 6).await.unwrap());
    assert!(search.advance(&purged, HOME.cluster, 11).await.unwrap(), "it stays known");
}

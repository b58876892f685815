//! Tests of enabling sync: in the leader, in applied state across restarts and snapshots, and for
//! the start position of learners.

use super::*;
use crate::leader::tests::new_leader;
use crate::leader::{Leader, LeaderClock, Work};
use crate::messages::sync::{Answer, RemoteAnswer, RemoteBatch};
use crate::replica::Machine;
use bytes::Bytes;
use flotilla_engine::rocks::Engine;
use flotilla_engine::rows::TabletRows;
use flotilla_engine::tuning::EngineConfig;
use flotilla_model::entry::{Entry, RowOp, SequenceGuard};
use flotilla_model::synced::{decode, switched_by, unstamped};
use flotilla_model::{decode_head, decode_head_since};
use flotilla_protocol::command::Command;
use flotilla_raft::{Body, Committed, SnapshotCut, StateMachine};
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, Origin, ReplicaId};
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::stamp::Hlc;
use std::collections::BTreeMap;
use std::time::Instant;
use tokio::sync::oneshot;

const HOME: Origin = Origin { cluster: ClusterId(1), incarnation: Incarnation(1) };
const GROUP: GroupId = GroupId(1);

/// The leader of a group that was created unsynced. Its entries are never applied.
struct TestLeader {
    leader: Leader,
    rows: BTreeMap<Bytes, Bytes>,
}

impl TestLeader {
    fn new() -> TestLeader {
        TestLeader { leader: new_leader(false), rows: BTreeMap::new() }
    }

    fn clock(ms: u64) -> LeaderClock {
        LeaderClock { wall_ms: ms, applied: Hlc::ZERO, now: Instant::now() }
    }

    fn proposed(&mut self) -> Vec<Bytes> {
        self.leader.close();
        self.leader.take_proposals().into_iter().map(|proposal| proposal.bytes).collect()
    }

    fn evaluate(&mut self, ms: u64, work: Work) -> Vec<Bytes> {
        self.leader.evaluate(&self.rows, TestLeader::clock(ms), work).unwrap();
        self.proposed()
    }

    fn run(&mut self, ms: u64, line: &str) -> Vec<Bytes> {
        let words = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes()));
        let commands = vec![Command::parse(words.collect()).unwrap()];
        self.evaluate(ms, Work::Exec { commands, answer: oneshot::channel().0 })
    }

    fn switch(&mut self, ms: u64) -> Vec<Bytes> {
        self.evaluate(ms, Work::SwitchOn { answer: oneshot::channel().0 })
    }
}

fn decoded(entries: &[Bytes]) -> Vec<Entry> {
    entries.iter().map(|bytes| Entry::decode(bytes).unwrap()).collect()
}

fn switches(entries: &[Bytes]) -> Vec<Stamp> {
    let ops = decoded(entries).into_iter().map(|entry| switched_by(&entry.ops).unwrap());
    ops.flatten().collect()
}

fn head_of(entry: &Entry) -> Bytes {
    let put = entry.ops.iter().find_map(|op| match op {
        RowOp::Put { key, value, .. } if key[0] == keys::HEAD => Some(value.clone()),
        _ => None,
    });
    put.expect("the entry writes key metadata")
}

#[test]
fn sync_is_enabled_once_and_later_writes_have_timestamps() {
    let mut group = TestLeader::new();
    let entries = group.run(100, "SET k v");
    let before = decode_head(&head_of(&decoded(&entries)[0])).unwrap();
    assert!(before.max_stamp().is_zero(), "{before:?}");

    let entries = group.switch(200);
    let [entry] = &decoded(&entries)[..] else { panic!("one entry") };
    assert_eq!(switches(&entries), [entry.header.last], "the entry stores its own timestamp");
    assert!(entry.header.last > Stamp::ZERO && entry.header.first == entry.header.last);
    let since = entry.header.last;
    assert!(switches(&group.switch(300)).is_empty(), "a second request changes nothing");

    // The row is unchanged, and counts as written by that entry.
    let view = View::new(&group.rows, &mut group.leader.run.overlay);
    let row = view.get(&keys::head(Slot::of(b"k"), b"k")).unwrap().unwrap();
    assert_eq!(decode_head_since(&row, since).unwrap().max_stamp(), since);
    let entries = group.run(400, "DEL k");
    let head = decode_head(&head_of(&decoded(&entries)[0])).unwrap();
    assert!(head.floor.hides(since), "a tombstone: {head:?}");
}

#[test]
fn expired_keys_are_deleted_in_steps_before_sync_is_enabled() {
    let mut group = TestLeader::new();
    let keys = EXPIRED_KEYS_MAX as u64 + 10;
    for key in 0..keys {
        group.run(100, &format!("SET k{key} v PXAT 150"));
    }
    group.run(100, "SET stays v PXAT 900");
    assert!(switches(&group.switch(200)).is_empty(), "too many at once");
    let entries = group.switch(200);
    assert_eq!(switches(&entries).len(), 1);
    let deletes = |entry: &Entry| {
        let deleted = |op: &&RowOp| matches!(op, RowOp::Delete { key } if key[0] == keys::HEAD);
        entry.ops.iter().filter(deleted).count()
    };
    assert_eq!(deletes(&decoded(&entries)[0]), 10, "the rest of them, in the same entry");
}

#[test]
fn remote_batches_are_refused_until_sync_is_enabled() {
    let mut group = TestLeader::new();
    let batch = || RemoteBatch {
        target: GROUP,
        origin: Origin { cluster: ClusterId(2), ..HOME },
        source_group: GROUP,
        source_slots: SlotRange::ALL,
        from: LogId::default(),
        to: LogId { term: 1, index: 1 },
        closed: Stamp { hlc: Hlc::from_ms(90), cluster: ClusterId(2) },
        fence: SequenceGuard { term: 1, next_seq: 2 },
        vector: vec![],
        effects: vec![],
    };
    let send = |group: &mut TestLeader| {
        let (answer, mut result) = oneshot::channel::<RemoteAnswer>();
        let entries = group.evaluate(100, Work::Remote { batch: batch(), answer });
        if entries.is_empty() {
            let unproposed = group.leader.run.take_unproposed();
            let at = crate::proposer::EntryOutcome::Applied(LogId::default());
            group.leader.run.settle_unproposed(unproposed, at);
            return result.try_recv().ok();
        }
        None
    };
    let Some(Answer::Refused { reason }) = send(&mut group) else { panic!("it is refused") };
    assert!(reason.contains("flotilla namespace sync"), "{reason}");
    group.switch(100);
    assert_eq!(send(&mut group), None, "it becomes an entry");
}

fn committed(index: u64, bytes: &Bytes) -> Committed {
    Committed { log_id: LogId { term: 1, index }, body: Body::Normal(bytes.clone()) }
}

fn context_of(group: GroupId) -> GroupContext {
    GroupContext { group, slots: SlotRange::ALL, born_synced: false, origin: HOME, max_skew_ms: 0 }
}

#[test]
fn sync_stays_enabled_across_restarts_and_snapshots() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let config = EngineConfig::for_memory(64 << 20);
    let open = |which: usize| Engine::open(dirs[which].path(), &config).unwrap();
    let mut group = TestLeader::new();
    let mut entries = group.run(100, "SET k v");
    entries.extend(group.switch(200));
    let since = switches(&entries)[0];

    let engine = open(0);
    let (mut machine, applied) = Machine::open(&engine, GROUP, ReplicaId(1), HOME).unwrap();
    let blank = Committed { log_id: LogId { term: 1, index: 1 }, body: Body::Blank };
    machine.apply(vec![blank, committed(2, &entries[0])]).unwrap();
    let context = context_of(GROUP);
    let at = |applied: &tokio::sync::watch::Receiver<crate::replica::AppliedState>| {
        context.synced_since(applied.borrow().since)
    };
    assert_eq!(at(&applied), Synced::No);
    machine.apply(vec![committed(3, &entries[1])]).unwrap();
    assert_eq!(at(&applied), Synced::Since(since));
    assert_eq!(applied.borrow().own, since, "existing rows count as written by that entry");

    // Another replica gets a snapshot.
    let other = open(1);
    let (mut replica, followed) = Machine::open(&other, GROUP, ReplicaId(2), HOME).unwrap();
    assert_eq!(at(&followed), Synced::No);
    let SnapshotCut { applied: position, mut source } = machine.snapshot().unwrap();
    let mut sink = replica.receiver().open(&position).unwrap();
    while let Some(chunk) = source.next_chunk().unwrap() {
        sink.write_chunk(chunk).unwrap();
    }
    replica.install(position, sink).unwrap();
    assert_eq!(at(&followed), Synced::Since(since));
    let rows = TabletRows::new(&other, followed.borrow().tablet);
    assert_eq!(context.synced_in(&rows).unwrap(), Synced::Since(since));
    assert_eq!(unstamped(&rows).unwrap(), since);

    // The first replica restarts.
    engine.flush().unwrap();
    drop((machine, source, applied, engine));
    let (_machine, applied) = Machine::open(&open(0), GROUP, ReplicaId(1), HOME).unwrap();
    assert_eq!(at(&applied), Synced::Since(since));
}

#[test]
fn the_row_round_trips_and_truncation_is_an_error() {
    let since = Stamp { hlc: Hlc(77), cluster: ClusterId(3) };
    let row = encode(&since);
    assert_eq!(decode(&row).unwrap(), since);
    for end in 0..row.len() {
        assert!(decode(&row[..end]).is_err());
    }
}

#[test]
fn learners_start_after_sync_was_enabled_or_need_a_full_sync() {
    let stamp = |ms| Stamp { hlc: Hlc::from_ms(ms), cluster: ClusterId(1) };
    let floor = |peer, index, closed| AckedPosition {
        group: GROUP,
        peer: ClusterId(peer),
        position: LogId { term: 1, index },
        fence: SequenceGuard { term: 1, next_seq: index },
        closed,
        vector: vec![],
        merged: None,
    };
    let floors =
        || vec![floor(2, 40, stamp(100)), floor(3, 60, stamp(200)), floor(4, 70, stamp(300))];
    let purged = |index| LogId { term: u64::from(index > 0), index };
    let born = seed(floors(), purged(0), Synced::Always);
    assert_eq!((born.floors.len(), born.start), (3, purged(0)));
    let switched = seed(floors(), purged(0), Synced::Since(stamp(200)));
    let peers: Vec<u8> = switched.floors.iter().map(|floor| floor.peer.0).collect();
    assert_eq!(peers, [3, 4], "the position of peer 2 predates sync");
    assert_eq!(
        switched.start.index, 1,
        "even an unpurged log cannot serve a peer without a position"
    );
    assert_eq!(seed(floors(), purged(50), Synced::Since(stamp(200))).start, purged(50));
}

//! Replicas on a real store apply what the real leader proposes.

use super::*;
use crate::leader::Work;
use crate::replica::Machine;
use crate::sync::home::notice::{Notice, NoticeRequest};
use crate::sync::live_set::LiveSet;
use crate::testing::{GROUP, HOME, Solo};
use flotilla_engine::tuning::EngineConfig;
use flotilla_model::keys;
use flotilla_model::view::Rows;
use flotilla_raft::{Body, Committed, StateMachine};
use flotilla_topology::api::{Discard, Home, NamespaceHome};
use flotilla_topology::ids::{ClusterId, LogId, ReplicaId};
use flotilla_topology::policy::FormatLevel;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::oneshot;

const KEEP_MS: u64 = 60_000;

struct Disk(Arc<AtomicBool>);

impl Host for Disk {
    fn map(&self) -> Option<Arc<ClusterMap>> {
        None
    }

    fn is_short_of_space(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

struct Node {
    engine: Arc<Engine>,
    checkpoints: Arc<RewindCheckpoints>,
    is_full: Arc<AtomicBool>,
    dir: tempfile::TempDir,
}

fn open(dir: &Path, keep_ms: u64, is_full: &Arc<AtomicBool>) -> Arc<RewindCheckpoints> {
    let host = Box::new(Disk(is_full.clone()));
    Arc::new(RewindCheckpoints::open(dir, Duration::from_millis(keep_ms), host).unwrap())
}

/// The leader's clock stands at 1,000 ms, so its groups are cut off before each of these.
fn start(rewind: u32) -> RewindStart {
    RewindStart::new(Incarnation(rewind), 2_000)
}

impl Node {
    fn new() -> Node {
        let (dir, is_full) = (tempfile::tempdir().unwrap(), Arc::default());
        let config = EngineConfig::for_memory(64 << 20);
        let engine = Engine::open(&dir.path().join("data"), &config).unwrap();
        Node { engine, checkpoints: open(dir.path(), KEEP_MS, &is_full), is_full, dir }
    }

    fn reopen(&mut self, keep_ms: u64) {
        self.checkpoints = open(self.dir.path(), keep_ms, &self.is_full);
    }

    /// Has a group apply what it lacks of the leader's log, as one chunk.
    fn apply(&self, group: u32, solo: &Solo) {
        let (machine, state) =
            Machine::open(&self.engine, GroupId(group), ReplicaId(1), HOME).unwrap();
        let entries = solo.log.iter().map(|entry| Body::Normal(entry.encode_at(FormatLevel::FOUR)));
        let log = [Body::Blank].into_iter().chain(entries).zip(1..);
        let log = log.map(|(body, index)| Committed { log_id: LogId { term: 1, index }, body });
        let lacked = log.skip(state.borrow().log_id.index as usize).collect();
        machine.with_checkpoints(Some(self.checkpoints.clone())).apply(lacked).unwrap();
    }

    fn rows(&self, group: u32) -> TabletRows {
        TabletRows::new(&self.engine, self.engine.group(GroupId(group)).unwrap().unwrap().tablet)
    }

    fn keep(&self, group: u32, rewind: u32) -> io::Result<()> {
        self.checkpoints.keep(&self.engine, (GroupId(group), &self.rows(group)), start(rewind))
    }

    fn kept_keys(&self, group: u32, rewind: u32) -> Option<usize> {
        let kept = self.checkpoints.rows(GroupId(group), start(rewind)).unwrap();
        kept.map(|kept| count_keys(&kept.rows))
    }

    /// The number of files and directories in a directory below the folder.
    fn entries(&self, below: &str) -> usize {
        fs::read_dir(self.dir.path().join(FOLDER).join(below)).unwrap().count()
    }
}

fn count_keys(rows: &dyn Rows) -> usize {
    rows.scan(keys::of_kind(keys::HEAD), false).flatten().count()
}

fn with_two_keys(level: FormatLevel) -> Solo {
    let mut solo = Solo::new(true);
    (solo.leader.policy.level, solo.leader.run.policy.level) = (level, level);
    let set = LiveSet { version: 1, live: [ClusterId(2)].into(), ..LiveSet::default() };
    solo.submit(Work::Live { set, answer: oneshot::channel().0 });
    solo.line("SET a 1");
    solo.line("SET b 2");
    solo
}

fn follow_home(solo: &mut Solo, discard: Option<Discard>) {
    let (namespace, home) = (NamespaceId(1), Home { epoch: 2, cluster: ClusterId(2) });
    let order =
        NamespaceHome { namespace, home, name: "west".into(), failed_over_from: None, discard };
    solo.submit(Work::Home { order });
    solo.land();
}

fn cut_off(solo: &mut Solo) {
    follow_home(solo, None);
    let (incarnation, notice) = (HOME.incarnation, Notice::CutOff);
    let request = NoticeRequest { group: GROUP, incarnation, notice };
    solo.submit(Work::Notice { request, answer: oneshot::channel().0 });
    solo.land();
}

fn rewind(solo: &mut Solo) {
    follow_home(solo, Some(Discard { incarnation: HOME.incarnation, cut_off_ms: 500 }));
}

#[test]
fn a_checkpoint_has_the_earlier_entries_of_its_chunk_and_is_never_replaced() {
    // At this level the entry that starts the rewind also deletes all keys.
    let (mut node, mut solo) = (Node::new(), with_two_keys(FormatLevel::TWO));
    rewind(&mut solo);
    node.apply(1, &solo);
    assert_eq!((count_keys(&node.rows(1)), node.kept_keys(1, 1)), (0, Some(2)));
    node.reopen(KEEP_MS);
    node.keep(1, 1).unwrap();
    assert_eq!((node.kept_keys(1, 1), node.entries("1")), (Some(2), 2));
}

#[test]
fn groups_that_are_cut_off_share_a_checkpoint_and_a_lagging_one_takes_its_own() {
    let (node, mut solo) = (Node::new(), with_two_keys(FormatLevel::FOUR));
    node.apply(3, &solo);
    solo.line("SET c 3");
    cut_off(&mut solo);
    (1..=2).for_each(|group| node.apply(group, &solo));
    assert!(node.checkpoints.report().is_empty());
    rewind(&mut solo);
    (1..=3).for_each(|group| node.apply(group, &solo));
    assert_eq!([1, 2, 3].map(|group| node.kept_keys(group, 1)), [Some(3); 3]);
    assert_eq!(node.entries("1"), 3, "the index and two checkpoints");
}

#[test]
fn repeated_rewinds_keep_no_half_rewound_rows_and_never_evict_the_first_checkpoint() {
    let (node, mut solo) = (Node::new(), with_two_keys(FormatLevel::FOUR));
    node.apply(3, &solo);
    cut_off(&mut solo);
    node.apply(2, &solo);
    rewind(&mut solo);
    node.apply(1, &solo);
    (1..=3).for_each(|group| node.keep(group, 2).unwrap());
    assert_eq!(node.kept_keys(1, 2), None, "it is half rewound");
    assert_eq!(node.kept_keys(2, 1), Some(2), "it has missed the first rewind");
    assert_eq!(node.kept_keys(3, 1), None, "it may have changed since the first rewind");
    (3..20).for_each(|repeat| node.keep(1, repeat).unwrap());
    assert_eq!((node.kept_keys(1, 1), node.entries("")), (Some(2), NodeCheckpoint::REWINDS_MAX));
}

#[test]
fn a_checkpoint_goes_when_it_expires_the_disk_fills_or_the_setting_is_off() {
    let mut node = Node::new();
    node.apply(1, &with_two_keys(FormatLevel::FOUR));
    let left_at = |node: &Node, now_ms| {
        node.checkpoints.trim(now_ms);
        assert_eq!(node.checkpoints.report().len(), node.entries(""));
        node.entries("")
    };
    node.keep(1, 1).unwrap();
    node.reopen(KEEP_MS);
    assert_eq!([1_999, 2_000].map(|ms| left_at(&node, KEEP_MS + ms)), [1, 0]);

    node.keep(1, 2).unwrap();
    node.is_full.store(true, Ordering::Relaxed);
    assert_eq!(left_at(&node, 0), 0);
    assert!(node.keep(1, 3).is_err() && node.entries("") == 0);
    node.is_full.store(false, Ordering::Relaxed);

    node.keep(1, 4).unwrap();
    node.reopen(0);
    node.keep(1, 5).unwrap();
    assert_eq!((node.entries(""), left_at(&node, 0)), (1, 0));
}

#[test]
fn a_start_deletes_an_unfinished_checkpoint_and_serves_nothing_by_a_damaged_index() {
    let mut node = Node::new();
    node.apply(1, &with_two_keys(FormatLevel::FOUR));
    (1..=2).for_each(|rewind| node.keep(1, rewind).unwrap());
    let folder = node.dir.path().join(FOLDER);
    fs::remove_file(folder.join("1/index")).unwrap();
    fs::write(folder.join("2/index"), "damaged").unwrap();
    node.reopen(KEEP_MS);
    assert_eq!((node.entries(""), node.entries("2"), node.kept_keys(1, 2)), (1, 2, None));
}

#[test]
fn the_index_has_these_bytes() {
    let (namespaces, groups) = (vec![NamespaceId(2)], vec![(KeptGroup::new(GroupId(3), 7), 4)]);
    let index = Index { begun_ms: 9, repeats: true, namespaces, groups };
    let bytes = index.encode();
    let fields = [1, 9, 1, 1, 0, 0, 0, 2, 1, 3, 7, 0, 0, 0, 4];
    assert_eq!(flotilla_base::codec::unseal(&bytes).unwrap(), fields);
    assert_eq!(Index::decode(&bytes).unwrap(), index);
    assert!((0..bytes.len()).all(|end| Index::decode(&bytes[..end]).is_err()));
}

#[test]
fn a_rewind_without_a_checkpoint_is_reported_with_its_cause() {
    let node = Node::new();
    node.apply(1, &with_two_keys(FormatLevel::FOUR));
    node.is_full.store(true, Ordering::Relaxed);
    assert!(node.keep(1, 1).is_err());
    node.checkpoints.trim(2_000);
    let [part] = &node.checkpoints.report()[..] else { panic!("one rewind") };
    assert_eq!(part.failure.as_deref(), Some("group 1: the disk is short of space"));
    node.checkpoints.trim(2_000 + KEEP_MS);
    assert_eq!(node.checkpoints.report(), []);
}

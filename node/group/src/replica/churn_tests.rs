//! The cost of a command must not grow with the elements that its key has lost. These tests run
//! commands on a real RocksDB and count its iterator steps and point reads.

use crate::context::{GroupContext, eval_context};
use crate::testing::{GROUP, HOME, command, show};
use bytes::Bytes;
use flotilla_engine::meta::GroupMeta;
use flotilla_engine::rocks::Engine;
use flotilla_engine::rows::{FrozenRows, TabletRows};
use flotilla_engine::tuning::EngineConfig;
use flotilla_eval::{GcCursor, GcRules, Txn};
use flotilla_model::entry::RowOp;
use flotilla_model::view::{Batch, Overlay, RowIter, Rows, View};
use flotilla_model::{Stability, Synced};
use flotilla_topology::ids::ReplicaId;
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::{Hlc, Stamp};
use rocksdb::perf::{PerfContext, PerfMetric};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// Turns in each of the three periods of a run.
const TURNS: u64 = 150;

/// Commands of one turn. Each `#` is a new name and each `?` a new score, in no order.
const LOOPS: &[&[&str]] = &[
    &["DEL k", "SADD k # # #", "SMEMBERS k"],
    &["SADD k #", "SPOP k"],
    &["SADD k # #", "SRANDMEMBER k", "SPOP k 2"],
    &["DEL k", "HSET k # v # v # v", "HGETALL k"],
    &["DEL k", "ZADD k ? # ? # ? #", "ZRANGE k 0 -1 REV"],
    &["ZADD k ? # ? #", "ZPOPMIN k", "ZPOPMAX k"],
    &["ZADD k ? a ? b ? c", "ZRANGE k 0 -1"],
    &["DEL k", "RPUSH k a b c", "LRANGE k 0 -1"],
    &["LPUSH k #", "LTRIM k 0 2", "LRANGE k 0 -1"],
];

/// Rows without the cache of gaps.
struct Uncached<'a>(&'a dyn Rows);

impl Rows for Uncached<'_> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.0.get(key)
    }

    fn scan<'a>(&'a self, range: Range<Bytes>, reverse: bool) -> RowIter<'a> {
        self.0.scan(range, reverse)
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Mode {
    Unsynced,
    /// Synced, and garbage is collected every few turns.
    Collected,
    /// Synced with a peer that is unreachable, so nothing is collected.
    Uncollected,
    /// Not synced, and with every scan reading its whole range.
    Uncached,
}

/// One group on RocksDB, and the same group in memory to check the replies.
struct Store {
    engine: Arc<Engine>,
    meta: GroupMeta,
    overlay: Overlay,
    model: BTreeMap<Bytes, Bytes>,
    mode: Mode,
    seq: u64,
    names: u32,
}

impl Store {
    fn new(engine: &Arc<Engine>, mode: Mode) -> Store {
        let meta = GroupMeta::new(engine.new_tablet().unwrap(), ReplicaId(1));
        let (overlay, model) = (Overlay::new(), BTreeMap::new());
        Store { engine: engine.clone(), meta, overlay, model, mode, seq: 0, names: 0 }
    }

    /// Evaluates on the leader's rows, or on a snapshot as reads do, and applies the result.
    fn entry(&mut self, writes: bool, act: impl Fn(&mut Txn<'_>) -> String) {
        self.seq += 1;
        let synced = matches!(self.mode, Mode::Collected | Mode::Uncollected);
        let synced = if synced { Synced::Always } else { Synced::No };
        let (slots, now) = (SlotRange::ALL, self.seq);
        let group =
            GroupContext { group: GROUP, slots, born_synced: false, origin: HOME, max_skew_ms: 0 };
        let context = eval_context(&group, synced, group.stamp_at_ms(now), now, now);
        let evaluate = |rows: &dyn Rows, overlay: &mut Overlay| {
            overlay.begin(now);
            let reply = act(&mut Txn::new(View::new(rows, overlay), context));
            (reply, overlay.finish())
        };
        let (engine, tablet) = (&self.engine, self.meta.tablet);
        let live = TabletRows::new(engine, tablet);
        let found = match (writes, self.mode) {
            (_, Mode::Uncached) => evaluate(&Uncached(&live), &mut Overlay::new()),
            (true, _) => evaluate(&live, &mut self.overlay),
            (false, _) => evaluate(&FrozenRows::new(engine, tablet).unwrap(), &mut Overlay::new()),
        };
        assert_eq!(found, evaluate(&self.model, &mut Overlay::new()));
        self.apply(found.1);
        self.overlay.retire(now);
    }

    fn apply(&mut self, batch: Batch) {
        batch.apply_to(&mut self.model);
        let Batch { range_deletes, rows, .. } = batch;
        if range_deletes.is_empty() {
            let rows = rows.into_iter().map(|row| (self.meta.tablet.key(&row.key), row.value));
            return self.engine.write_rows(GROUP, &self.meta, &rows.collect::<Vec<_>>());
        }
        let ranges = range_deletes.into_iter();
        let ranges = ranges.map(|range| RowOp::DeleteRange { from: range.start, to: range.end });
        let rows = rows.into_iter().map(|row| match row.value {
            Some(value) => RowOp::Put { key: row.key, value, parts: 0 },
            None => RowOp::Delete { key: row.key },
        });
        self.engine.write_ops(GROUP, &self.meta, ranges.chain(rows).collect()).unwrap();
    }

    fn run(&mut self, line: &str) {
        let word = |word: &str| {
            self.names += 1;
            let scattered = self.names.wrapping_mul(0x9E37_79B9);
            word.replace('#', &format!("m{scattered}")).replace('?', &scattered.to_string())
        };
        let command = command(&line.split(' ').map(word).collect::<Vec<_>>().join(" "));
        let act = |txn: &mut Txn<'_>| show(&flotilla_eval::command(txn, &command).unwrap());
        self.entry(command.spec.is_write(), act);
    }

    fn collect(&mut self) {
        let now = Hlc::from_ms(self.seq);
        let stamp = Stamp { hlc: now, cluster: HOME.cluster };
        let heard = [(HOME.cluster, stamp)].into_iter().collect();
        let stability = Stability { own: HOME.cluster, heard, told: BTreeMap::new() };
        let rules = GcRules { stability: &stability, merges: 0, budget: 512 };
        self.entry(true, |txn| {
            format!("{:?}", flotilla_eval::clean(txn, &mut GcCursor::default(), &rules).unwrap())
        });
    }

    /// Iterator steps and point reads per turn in each of three successive periods.
    fn steps(&mut self, lines: &[&str], turns: u64) -> [u64; 3] {
        let counted = [
            PerfMetric::InternalDeleteSkippedCount,
            PerfMetric::NextOnMemtableCount,
            PerfMetric::PrevOnMemtableCount,
            PerfMetric::GetFromMemtableCount,
        ];
        let engine = self.engine.clone();
        let steps = || {
            let in_store = counted.map(|one| PerfContext::default().metric(one));
            in_store.iter().sum::<u64>() + engine.row_cache().hits_and_misses().0
        };
        [(); 3].map(|()| {
            let before = steps();
            for turn in 0..turns {
                lines.iter().for_each(|line| self.run(line));
                if self.mode == Mode::Collected && turn % 10 == 9 {
                    self.collect();
                }
            }
            (steps() - before) / turns
        })
    }
}

fn open() -> (tempfile::TempDir, Arc<Engine>) {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::open(dir.path(), &EngineConfig::for_memory(1 << 30)).unwrap();
    (dir, engine)
}

#[test]
fn churn_within_a_key_costs_the_same_however_long_it_lasts() {
    for mode in [Mode::Unsynced, Mode::Collected, Mode::Uncollected] {
        let (_dir, engine) = open();
        for lines in LOOPS {
            let steps = Store::new(&engine, mode).steps(lines, TURNS);
            println!("{mode:?} {lines:?}: {steps:?}");
            assert!(steps[2] < 150, "{mode:?} {lines:?}: {steps:?}");
        }
    }
}

#[test]
fn churn_by_range_deletes_costs_the_same_however_long_it_lasts() {
    let (_dir, engine) = open();
    let add = format!("SADD k{}", " #".repeat(80));
    let steps = Store::new(&engine, Mode::Unsynced).steps(&["DEL k", &add, "SMEMBERS k"], 30);
    println!("{steps:?}");
    assert!(steps[2] < 15 * 80 && steps[2] < steps[1] + 80, "{steps:?}");
}

/// Shows that the tests above measure the cause.
#[test]
fn without_the_cache_each_turn_skips_the_tombstones_of_all_earlier_ones() {
    let (_dir, engine) = open();
    for lines in &LOOPS[..2] {
        let steps = Store::new(&engine, Mode::Uncached).steps(lines, TURNS);
        println!("{lines:?}: {steps:?}");
        assert!(steps[2] > 4 * steps[0] && steps[2] > 2 * TURNS, "{steps:?}");
    }
}

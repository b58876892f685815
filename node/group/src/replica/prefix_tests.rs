//! Prefix scans and dry cleans on a real RocksDB, with and without its index of key names.

use crate::context::{GroupContext, eval_context};
use crate::testing::{GROUP, HOME, command, show};
use bytes::Bytes;
use flotilla_engine::meta::GroupMeta;
use flotilla_engine::rocks::Engine;
use flotilla_engine::rows::{FrozenRows, TabletRows};
use flotilla_engine::tuning::EngineConfig;
use flotilla_eval::{BulkClean, CleanCursor, CleanStep, MeteredRows, Txn};
use flotilla_model::Synced;
use flotilla_model::view::{Overlay, RowIter, Rows, View};
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::ids::ReplicaId;
use flotilla_topology::slot::{Slot, SlotRange};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::Arc;

fn evaluate(rows: &dyn Rows, overlay: &mut Overlay, slots: SlotRange, command: &Command) -> Reply {
    let group =
        GroupContext { group: GROUP, slots, born_synced: false, origin: HOME, max_skew_ms: 0 };
    let context = eval_context(&group, Synced::No, group.stamp_at_ms(1), 1, 1);
    let rows = MeteredRows::new(rows);
    let mut txn = Txn::new(View::new(&rows, overlay), context);
    let reply = flotilla_eval::command(&mut txn, command).unwrap();
    assert!(!reply.is_error(), "{}", show(&reply));
    reply
}

/// A snapshot that counts seeks and scanned rows.
struct Reader<'a> {
    rows: &'a FrozenRows,
    slots: SlotRange,
    uses_index: bool,
    cost: Cell<usize>,
}

impl Rows for Reader<'_> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.rows.get(key)
    }

    fn scan<'a>(&'a self, range: Range<Bytes>, reverse: bool) -> RowIter<'a> {
        let count = move || self.cost.set(self.cost.get() + 1);
        count();
        Box::new(self.rows.scan(range, reverse).inspect(move |_| count()))
    }

    fn slots_of_names(&self, names: Range<&[u8]>) -> io::Result<Option<BTreeSet<Slot>>> {
        if self.uses_index { self.rows.slots_of_names(names) } else { Ok(None) }
    }
}

impl Reader<'_> {
    fn range(&self, arguments: &str) -> String {
        let range = command(&format!("FLOTILLA RANGE {arguments}"));
        show(&evaluate(self, &mut Overlay::new(), self.slots, &range))
    }

    /// The matches of a dry clean in the group, and the cursor with which it leaves the group.
    fn dry_clean(&self, prefix: &str) -> (u64, Option<CleanCursor>) {
        let args = command(&format!("FLOTILLA CLEAN PREFIX {prefix} DRYRUN")).args;
        let clean = BulkClean::parse(&args[2..]).unwrap();
        let (mut matched, mut cursor) = (0, CleanCursor::default());
        loop {
            let reply = evaluate(self, &mut Overlay::new(), self.slots, &clean.step_at(&cursor));
            let step = CleanStep::from_reply(&reply).unwrap();
            matched += step.matched;
            match step.next {
                Some(next) if self.slots.contains(next.slot) => cursor = next,
                next => return (matched, next),
            }
        }
    }
}

/// A reader without the index, and one with it.
fn readers(rows: &FrozenRows, slots: SlotRange) -> [Reader<'_>; 2] {
    [false, true].map(|uses_index| Reader { rows, slots, uses_index, cost: Cell::new(0) })
}

struct Store {
    engine: Arc<Engine>,
    meta: GroupMeta,
    _dir: tempfile::TempDir,
}

impl Store {
    fn new() -> Store {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &EngineConfig::for_memory(1 << 30)).unwrap();
        let meta = GroupMeta::new(engine.new_tablet().unwrap(), ReplicaId(1));
        Store { engine, meta, _dir: dir }
    }

    fn write(&self, line: &str) {
        let (tablet, mut overlay) = (self.meta.tablet, Overlay::new());
        overlay.begin(1);
        let live = TabletRows::new(&self.engine, tablet);
        evaluate(&live, &mut overlay, SlotRange::ALL, &command(line));
        let rows = overlay.finish().rows.into_iter().map(|row| (tablet.key(&row.key), row.value));
        self.engine.write_rows(GROUP, &self.meta, &rows.collect::<Vec<_>>());
    }

    fn fill(&self, prefix: &str, count: usize) {
        (0..count).for_each(|number| self.write(&format!("SET {prefix}{number} v")));
    }

    fn freeze(&self) -> FrozenRows {
        FrozenRows::new(&self.engine, self.meta.tablet).unwrap()
    }
}

#[test]
fn a_prefix_costs_its_matches_among_any_number_of_keys() {
    for others in [5_000, 50_000] {
        let store = Store::new();
        store.fill("a:", others / 2);
        store.fill("z:", others / 2);
        store.fill("p:", 5);
        // Scans of any prefix build the index, and later writes keep it complete.
        for _ in 0..4 {
            readers(&store.freeze(), SlotRange::ALL)[1].range("q:");
        }
        store.fill("p:", 10);
        let rows = store.freeze();
        let [plain, indexed] = readers(&rows, SlotRange::ALL);
        assert_eq!(indexed.range("p:"), plain.range("p:"));
        assert_eq!(indexed.dry_clean("p:"), (10, None));
        assert!(indexed.cost.get() <= 250, "{} rows among {others}", indexed.cost.get());
        assert!(plain.cost.get() > others / 2);
    }
}

#[test]
fn the_name_index_changes_no_reply() {
    let (store, mut rng) = (Store::new(), StdRng::seed_from_u64(1));
    let (mut plain_cost, mut indexed_cost) = (0, 0);
    store.fill("k", 1500);
    for round in 0..150_usize {
        let rows = store.freeze();
        for _ in 0..30 {
            let key = format!("k{}{}", rng.random_range(0..1500_u32), ["", "{t}"][round % 2]);
            let is_put = rng.random_bool(0.5);
            store.write(&if is_put { format!("SET {key} {round}") } else { format!("DEL {key}") });
        }
        let some = SlotRange { first: Slot(4000), last: Slot(9000) };
        let [plain, indexed] = readers(&rows, [SlotRange::ALL, SlotRange::ALL, some][round % 3]);
        let prefix = format!("k{}", rng.random_range(0..30_u32));
        let page = format!("{prefix} AFTER {prefix}{} COUNT 7 WITHVALUES", round % 10);
        assert_eq!(indexed.range(&prefix), plain.range(&prefix), "round {round}");
        assert_eq!(indexed.range(&page), plain.range(&page), "round {round}");
        assert_eq!(indexed.dry_clean(&prefix), plain.dry_clean(&prefix), "round {round}");
        plain_cost += plain.cost.get();
        indexed_cost += indexed.cost.get();
        // The older snapshot cannot build an index that it has registered.
        readers(&store.freeze(), SlotRange::ALL)[1].range(&prefix);
    }
    assert!(2 * indexed_cost < plain_cost, "{indexed_cost} and {plain_cost} rows");
}

#[test]
fn a_scan_sees_keys_that_are_not_applied_yet() {
    let (store, mut overlay) = (Store::new(), Overlay::new());
    let rows = store.freeze();
    overlay.begin(1);
    evaluate(&rows, &mut overlay, SlotRange::ALL, &command("SET p:1 v"));
    let page = evaluate(&rows, &mut overlay, SlotRange::ALL, &command("FLOTILLA RANGE p:"));
    assert!(show(&page).ends_with("p:1"));
}

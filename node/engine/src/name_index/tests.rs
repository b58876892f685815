use super::*;
use crate::meta::GroupMeta;
use crate::rocks::Engine;
use crate::rows::FrozenRows;
use crate::tuning::EngineConfig;
use flotilla_model::entry::RowOp;
use flotilla_model::keys::RowKey;
use flotilla_model::view::Rows;
use flotilla_topology::ids::{GroupId, ReplicaId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const TABLET: TabletId = TabletId(1);

fn open() -> (tempfile::TempDir, Arc<Engine>, TabletId) {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::open(dir.path(), &EngineConfig::for_memory(64 << 20)).unwrap();
    let tablet = engine.new_tablet().unwrap();
    (dir, engine, tablet)
}

/// One of 128 names, each with its own slot. They have zeros, and half are cut in the index.
fn random_key(rng: &mut StdRng) -> (Slot, Vec<u8>) {
    let number = rng.random_range(0..128_u16);
    let mut name = vec![1_u8; if number < 64 { 0 } else { NAME_BYTES - 2 }];
    let parts: [&[u8]; 4] = [b"", b"\0", b"\x01", b"\xFF"];
    for shift in [0_u16, 2, 4] {
        name.extend_from_slice(parts[usize::from((number >> shift) % 4)]);
    }
    (Slot(number), name)
}

/// Writes through any of the engine's paths.
fn write(engine: &Arc<Engine>, tablet: TabletId, rng: &mut StdRng) {
    let (slot, name) = random_key(rng);
    let (key, meta) = (keys::head(slot, &name), GroupMeta::new(tablet, ReplicaId(1)));
    match rng.random_range(0..200_u32) {
        0 => {
            engine
                .write_ranges(tablet, |batch| batch.put_cf(engine.data(), tablet.key(&key), b""))
                .unwrap();
        }
        choice @ 1..20 => {
            let range = RowOp::DeleteRange { from: keys::head(Slot(0), b""), to: key.clone() };
            let put = RowOp::Put { key, value: Bytes::new(), parts: 0 };
            let ops = if choice == 1 { vec![range, put] } else { vec![put] };
            engine.write_ops(GroupId(1), &meta, ops).unwrap();
        }
        choice => {
            let change = (tablet.key(&key), (choice < 100).then(Bytes::new));
            engine.write_rows(GroupId(1), &meta, &[change]);
        }
    }
}

/// Compares the index with a plain scan. Returns whether it has answered.
fn check(rows: &FrozenRows, rng: &mut StdRng) -> bool {
    let (from, to) = (random_key(rng).1, random_key(rng).1);
    let names = from.as_slice()..to.as_slice();
    let Some(slots) = rows.slots_of_names(names.clone()).unwrap() else { return false };
    for row in rows.scan(keys::of_kind(HEAD), false) {
        let Ok(RowKey::Head { slot, key }) = keys::decode(&row.unwrap().0) else { unreachable!() };
        assert!(!names.contains(&&key[..]) || slots.contains(&slot), "{key:?} in {names:?}");
    }
    true
}

#[test]
fn no_slot_is_missed_in_older_or_newer_snapshots() {
    let (_dir, engine, tablet) = open();
    let (mut rng, mut answers) = (StdRng::seed_from_u64(1), 0);
    let freeze = || FrozenRows::new(&engine, tablet).unwrap();
    let mut snapshots = [freeze(), freeze(), freeze()];
    for _ in 0..6000 {
        let at = rng.random_range(0..snapshots.len());
        match rng.random_range(0..8_u32) {
            0 => snapshots[at] = freeze(),
            1..4 => write(&engine, tablet, &mut rng),
            _ => answers += usize::from(check(&snapshots[at], &mut rng)),
        }
    }
    assert!(answers > 500, "{answers} answers");
}

#[test]
fn no_slot_is_missed_while_another_thread_writes() {
    let (_dir, engine, tablet) = open();
    let deadline = Instant::now() + Duration::from_secs(60);
    let read = |seed: u64| {
        let mut rng = StdRng::seed_from_u64(seed);
        for _ in 0..500 {
            while !check(&FrozenRows::new(&engine, tablet).unwrap(), &mut rng) {
                assert!(Instant::now() < deadline, "the index is never complete");
            }
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| read(2));
        scope.spawn(|| read(3));
        let mut rng = StdRng::seed_from_u64(4);
        for _ in 0..3000 {
            write(&engine, tablet, &mut rng);
            std::thread::yield_now();
        }
    });
}

/// The number of slots that the index of an initially empty tablet lists.
fn listed(indexes: &NameIndexes, writes: &EmptyRanges) -> Option<usize> {
    let (note, index) = (writes.note(), indexes.open(TABLET, writes));
    index.build(writes, note, |_| Box::new(std::iter::empty())).unwrap();
    index.slots(note, &b"a"[..]..&b"z"[..]).map(|slots| slots.len())
}

fn changes(count: u16, is_put: bool) -> Vec<Change> {
    let change = |slot| (TABLET.key(&keys::head(Slot(slot), b"k")), is_put.then(Bytes::new));
    (0..count).map(change).collect()
}

#[test]
fn building_waits_for_a_write_that_was_not_recorded() {
    let (indexes, writes) = (NameIndexes::new(1 << 20), EmptyRanges::default());
    let number = writes.begin(&[]);
    assert_eq!(listed(&indexes, &writes), None);
    writes.end(number);
    assert_eq!(listed(&indexes, &writes), Some(0));
}

#[test]
fn an_index_that_is_too_large_idle_or_stale_frees_its_memory() {
    let indexes = NameIndexes::new(100 * ENTRY_BYTES * ROW_CACHE_PART);
    let (writes, room) = (EmptyRanges::default(), || indexes.room.load(Ordering::Relaxed));
    indexes.record(TABLET, &changes(100, true));
    assert_eq!(room(), 100, "a tablet that is not scanned has no index");
    let fill = || {
        assert_eq!(listed(&indexes, &writes), Some(0));
        indexes.record(TABLET, &changes(100, true));
        assert_eq!((listed(&indexes, &writes), room()), (Some(100), 0));
    };
    fill();
    indexes.record(TABLET, &changes(100, false));
    fill();
    indexes.drop_obsolete(Instant::now() + 2 * IDLE_MAX);
    fill();
    indexes.record(TABLET, &changes(101, true));
    assert_eq!((listed(&indexes, &writes), room()), (None, 100));
    indexes.drop_obsolete(Instant::now() + 2 * IDLE_MAX);
    fill();
}

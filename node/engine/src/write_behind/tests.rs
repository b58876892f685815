use super::*;
use crate::rocks::Engine;
use crate::rows::{FrozenRows, TabletRows};
use crate::snapshot::OwnedSnapshot;
use crate::tuning::EngineConfig;
use flotilla_model::view::Rows;
use flotilla_topology::ids::ReplicaId;
use proptest::prelude::*;

const GROUP: GroupId = GroupId(1);

/// A store with one group, and a row cache that holds nothing.
fn open() -> (tempfile::TempDir, Arc<Engine>, GroupMeta) {
    let dir = tempfile::tempdir().unwrap();
    let config = EngineConfig { row_cache_bytes: 0, ..EngineConfig::for_memory(64 << 20) };
    let engine = Engine::open(dir.path(), &config).unwrap();
    let meta = GroupMeta::new(engine.new_tablet().unwrap(), ReplicaId(1));
    engine.write(|batch| engine.put_group(batch, GROUP, &meta)).unwrap();
    (dir, engine, meta)
}

fn bytes(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn every_reader_finds_what_was_applied(
        steps in proptest::collection::vec((0..14_u8, 1..4_u8, 0..4_u8), 1..200)
    ) {
        let (_dir, engine, mut meta) = open();
        let (tablet, mut wanted) = (meta.tablet, BTreeMap::new());
        let live = TabletRows::new(&engine, tablet);
        for (what, kind, name) in steps {
            let (key, of_kind) = (bytes(&[kind, 0, 0, 0, 0, name]), bytes(&[kind])..bytes(&[kind + 1]));
            let scan = |rows: &dyn Rows| -> Vec<_> {
                rows.scan(of_kind.clone(), false).map(Result::unwrap).collect()
            };
            match what {
                0 => prop_assert_eq!(scan(&live), scan(&wanted)),
                1 => prop_assert_eq!(scan(&FrozenRows::new(&engine, tablet).unwrap()), scan(&wanted)),
                2 => {
                    let (rows, found) = FrozenRows::of_group(&engine, GROUP).unwrap();
                    prop_assert_eq!((scan(&rows), found.applied), (scan(&wanted), meta.applied));
                }
                3 => {
                    engine.write_ranges(tablet, |batch| batch.delete_range_cf(engine.data(), tablet.key(&[kind]), tablet.key(&[kind + 1]))).unwrap();
                    wanted.retain(|key, _| !of_kind.contains(key));
                }
                4 => {
                    meta.applied.index += 1;
                    engine.write_rows(GROUP, &meta, &[]);
                }
                _ => {
                    meta.applied.index += 1;
                    let value = (what > 7).then(|| Bytes::from(vec![what; usize::from(what - 8) * SHARED_BYTES_MIN / 4]));
                    engine.write_rows(GROUP, &meta, &[(tablet.key(&key), value.clone())]);
                    match value {
                        Some(value) => wanted.insert(key.clone(), value),
                        None => wanted.remove(&key),
                    };
                }
            }
            prop_assert_eq!(live.get(&key).unwrap(), wanted.get(&key).cloned());
        }
        engine.flush().unwrap();
        prop_assert_eq!(engine.group_on_disk(GROUP).unwrap().unwrap().applied, meta.applied);
    }
}

#[test]
fn rows_are_read_while_they_are_written_and_stay_in_order_when_that_fails() {
    let (write_behind, meta) = (WriteBehind::default(), GroupMeta::new(TabletId(1), ReplicaId(1)));
    let key = meta.tablet.key(&[7]);
    let add = |value: &[u8]| write_behind.add(GROUP, &meta, &[(key.clone(), Some(bytes(value)))]);
    add(b"older");
    let others = Kinds::within(&(bytes(&[6])..bytes(&[7])));
    assert_eq!(
        write_behind.settle(meta.tablet, others, |_| Err(())),
        Ok(()),
        "it has none of those"
    );
    let fails = |_: &Layer| {
        assert_eq!(write_behind.get(&key), Some(Some(bytes(b"older"))));
        add(b"newer");
        Err(())
    };
    assert_eq!(write_behind.settle(meta.tablet, Kinds::ALL, fails), Err(()));
    assert_eq!(write_behind.get(&key), Some(Some(bytes(b"newer"))));
    let written = Mutex::new(Vec::new());
    let writes = |layer: &Layer| {
        written.lock().extend(layer.sorted().filter_map(|(_, value)| value.map(bytes)));
        Ok::<(), ()>(())
    };
    write_behind.settle(meta.tablet, Kinds::ALL, writes).unwrap();
    assert_eq!(*written.lock(), ["older", "newer"]);
    assert_eq!((write_behind.get(&key), write_behind.bytes()), (None, 0));
}

#[tokio::test]
async fn buffer_drains_in_the_background_and_rocksdb_always_holds_a_prefix() {
    let (_dir, engine, mut meta) = open();
    let (key, mut prefixes) = (meta.tablet.key(b"row"), std::collections::BTreeSet::new());
    let value = |index: u64| (index > 0).then(|| index.to_be_bytes().repeat(500));
    let began = std::time::Instant::now();
    while prefixes.len() < 10 {
        assert!(began.elapsed().as_secs() < 60, "nothing is written in the background");
        if !engine.is_full() {
            meta.applied.index += 1;
        }
        let newest = value(meta.applied.index).map(Bytes::from);
        let changes = [(key.clone(), newest.clone())];
        engine.write_rows(
            GROUP,
            &meta,
            if engine.get(&key).unwrap() == newest { &[] } else { &changes },
        );
        assert_eq!(engine.get(&key).unwrap(), newest);
        OwnedSnapshot::take(&engine).with_dependent(|engine, snapshot| {
            let index = engine.group_at(snapshot, GROUP).unwrap().unwrap().applied.index;
            assert_eq!(snapshot.get_cf(engine.data(), &key).unwrap(), value(index));
            prefixes.insert(index);
        });
    }
}

#[test]
fn full_buffer_is_drained_and_a_dropped_group_does_not_come_back() {
    let (_dir, engine, meta) = open();
    let change = [(meta.tablet.key(b"row"), Some(Bytes::from(vec![7; 1 << 20])))];
    let fills = |_| {
        engine.write_rows(GROUP, &meta, &change);
        engine.is_full()
    };
    assert!((0..8).any(fills));
    engine.make_room().unwrap();
    assert!(!fills(0));
    engine.drop_group(GROUP, meta.tablet).unwrap();
    fills(0);
    engine.flush().unwrap();
    assert!(engine.groups().unwrap().is_empty());
    assert_eq!(engine.get(&change[0].0).unwrap(), None);
}

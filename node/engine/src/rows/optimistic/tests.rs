use super::*;
use crate::meta::GroupMeta;
use crate::rows::tests::{open, row};
use flotilla_model::entry::RowOp;
use flotilla_model::keys::{self, CHUNK, ELEMENT, HEAD};
use flotilla_topology::ids::{GroupId, ReplicaId};
use proptest::prelude::*;
use std::collections::BTreeMap;

fn write(engine: &Arc<Engine>, tablet: TabletId, rows: &[Bytes], value: Option<Bytes>) {
    let changes: Vec<_> = rows.iter().map(|row| (tablet.key(row), value.clone())).collect();
    engine.write_rows(GroupId(1), &GroupMeta::new(tablet, ReplicaId(1)), &changes);
}

fn delete(engine: &Engine, tablet: TabletId, Range { start: from, end: to }: Range<Bytes>) {
    let meta = GroupMeta::new(tablet, ReplicaId(1));
    engine.write_ops(GroupId(1), &meta, vec![RowOp::DeleteRange { from, to }]).unwrap();
}

/// Gives the rows 1 and 2 one value, or deletes them as a range.
fn write_both(engine: &Arc<Engine>, tablet: TabletId, value: Option<Bytes>) {
    match value {
        Some(_) => write(engine, tablet, &[row(1), row(2)], value),
        None => delete(engine, tablet, row(1)..row(3)),
    }
}

/// Reads the value of rows 1 and 2, which must be equal even in a discarded attempt.
fn read_both(engine: &Arc<Engine>, tablet: TabletId, between: impl Fn()) -> Option<Bytes> {
    let read = |rows: &dyn Rows| {
        let first = rows.get(&row(1))?;
        between();
        assert_eq!(rows.get(&row(2))?, first);
        io::Result::Ok(first)
    };
    read_consistently(engine, tablet, read).unwrap().unwrap()
}

fn values(rows: &dyn Rows, kind: u8) -> io::Result<Vec<Bytes>> {
    let all = keys::of_kind(kind);
    rows.scan_part(all.clone(), all, false).map(|row| Ok(row?.1)).collect()
}

fn is_drained(engine: &Engine) -> bool {
    !engine.groups().unwrap().is_empty()
}

#[test]
fn point_reads_are_repeated_only_if_one_of_their_rows_is_written() {
    let (_dir, engine, tablet) = open();
    write_both(&engine, tablet, Some(row(0)));
    let write_other = || write(&engine, tablet, &[row(7)], Some(row(7)));
    assert_eq!(read_both(&engine, tablet, write_other), Some(row(0)));
    assert!(!is_drained(&engine));
    for value in [Some(row(5)), None, Some(row(6))] {
        let write = || write_both(&engine, tablet, value.clone());
        assert_eq!(read_both(&engine, tablet, write), value);
    }
    assert_eq!(read_both(&engine, tablet, || engine.drop_tablet(tablet).unwrap()), None);
}

#[test]
fn a_scan_drains_the_buffer_only_for_its_kind_and_leaves_point_reads_to_the_cache() {
    let (_dir, engine, tablet) = open();
    let heads = [1, 2].map(|name| Bytes::from(vec![HEAD, name]));
    write(&engine, tablet, &heads, Some(row(0)));
    let rows = OptimisticRows::new(&engine, tablet);
    assert_eq!(values(&rows, ELEMENT).unwrap().len(), 0);
    write(&engine, tablet, &heads[1..], Some(row(1)));
    assert_eq!(rows.get(&heads[0]).unwrap(), Some(row(0)));
    assert!(engine.row_cache().has(&tablet.key(&heads[0])));
    assert!(!rows.is_aborted() && !is_drained(&engine));
    assert!(rows.get(&heads[1]).is_err() && rows.is_aborted());
}

#[test]
fn no_write_aborts_a_read_whose_scan_has_drained_the_buffer() {
    let (_dir, engine, tablet) = open();
    write_both(&engine, tablet, Some(row(0)));
    let rows = OptimisticRows::new(&engine, tablet);
    for value in [Some(row(5)), None, Some(row(6))] {
        assert_eq!(values(&rows, ELEMENT).unwrap(), [row(0), row(0)]);
        write_both(&engine, tablet, value);
        assert_eq!(rows.get(&row(1)).unwrap(), Some(row(0)));
    }
    assert!(!rows.is_aborted());
}

#[test]
fn rows_that_another_thread_writes_together_are_read_together() {
    let (_dir, engine, tablet) = open();
    let scan = |rows: &dyn Rows| {
        let first = rows.get(&row(1))?;
        let scanned = values(rows, ELEMENT)?;
        assert_eq!(scanned, Vec::from_iter(first.into_iter().chain(rows.get(&row(2))?)));
        io::Result::Ok(())
    };
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for number in 0..50_000_u32 {
                write_both(&engine, tablet, (number % 500 > 0).then(|| row(number as u8)));
            }
        });
        while !writer.is_finished() {
            read_both(&engine, tablet, || ());
            read_consistently(&engine, tablet, scan).unwrap().unwrap();
        }
    });
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn every_answer_is_of_the_moment_at_which_the_read_started(
        steps in proptest::collection::vec((0..20_u8, 0..3_usize, 0..8_u8), 1..400)
    ) {
        let (_dir, engine, tablet) = open();
        let mut wanted = BTreeMap::new();
        let mut reads = vec![(OptimisticRows::new(&engine, tablet), wanted.clone())];
        for (number, (what, kind, name)) in steps.into_iter().enumerate() {
            let kind = [HEAD, ELEMENT, CHUNK][kind];
            let (key, value) = (Bytes::from(vec![kind, name]), Bytes::from(number.to_string()));
            let (rows, then) = &reads[reads.len() - 1 - number % reads.len().min(2)];
            match what {
                0..=3 => {
                    write(&engine, tablet, std::slice::from_ref(&key), Some(value.clone()));
                    wanted.insert(key, value);
                }
                4 | 5 => {
                    write(&engine, tablet, std::slice::from_ref(&key), None);
                    wanted.remove(&key);
                }
                6 => {
                    let range = key..keys::of_kind(kind).end;
                    wanted.retain(|key, _| !range.contains(key));
                    delete(&engine, tablet, range);
                }
                7..=10 => reads.push((OptimisticRows::new(&engine, tablet), wanted.clone())),
                11..=14 => match values(rows, kind) {
                    Ok(found) => prop_assert_eq!(found, values(then, kind).unwrap()),
                    Err(_) => prop_assert!(rows.is_aborted()),
                },
                _ => match rows.get(&key) {
                    Ok(found) => prop_assert_eq!(found.as_ref(), then.get(&key)),
                    Err(_) => prop_assert!(rows.is_aborted()),
                },
            }
        }
    }
}

fn field(key: u8, name: u8) -> Bytes {
    keys::element(Slot(1), &[key], flotilla_model::Type::Hash, &[name])
}

#[test]
fn a_short_scan_is_cached_until_its_collection_is_written() {
    let (_dir, engine, tablet) = open();
    let all = keys::elements(Slot(1), &[1]);
    // The rows, and whether a read had to open the store. Reads that are checked always do.
    let scan = || {
        let runs = [(); 3].map(|()| {
            let rows = OptimisticRows::new(&engine, tablet);
            let count = rows.scan_part(all.clone(), all.clone(), false).count();
            (count, rows.snapshots[0].get().is_some())
        });
        (runs[2].0, runs[0].1, runs[1].1 && runs[2].1)
    };
    write(&engine, tablet, &[field(1, 1), field(1, 2)], Some(row(0)));
    assert_eq!(scan(), (2, true, false));
    write(&engine, tablet, &[field(1, 3)], Some(row(0)));
    assert_eq!(scan(), (3, true, false));
    delete(&engine, tablet, field(1, 3)..field(1, 4));
    assert_eq!(scan(), (2, true, false));
    write(&engine, tablet, &[field(1, 1)], Some(Bytes::from(vec![0; 9000])));
    assert_eq!(scan(), (2, true, true));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// Older and newer reads share the cache, and take different numbers of rows.
    #[test]
    fn cached_scans_show_the_moment_of_each_read(
        steps in proptest::collection::vec((0..24_u8, 0..2_u8, 0..8_u8), 1..300)
    ) {
        let (_dir, engine, tablet) = open();
        let mut wanted = BTreeMap::new();
        let mut reads = vec![(OptimisticRows::new(&engine, tablet), wanted.clone())];
        for (step, (what, key, number)) in steps.into_iter().enumerate() {
            let (all, row) = (keys::elements(Slot(1), &[key]), field(key, number));
            match what {
                0 | 1 => {
                    let value = Bytes::from(step.to_string());
                    write(&engine, tablet, std::slice::from_ref(&row), Some(value.clone()));
                    wanted.insert(row, value);
                }
                2 => {
                    write(&engine, tablet, std::slice::from_ref(&row), None);
                    wanted.remove(&row);
                }
                3 if number == 0 => {
                    wanted.retain(|row, _| !all.contains(row));
                    delete(&engine, tablet, all);
                }
                3..=7 => reads.push((OptimisticRows::new(&engine, tablet), wanted.clone())),
                _ => {
                    let (rows, then) = &reads[reads.len() - 1 - step % reads.len().min(3)];
                    let (reverse, count) = (what % 2 == 0, usize::from(number) + 1);
                    let found = rows.scan_part(all.clone(), all.clone(), reverse).take(count);
                    match found.collect::<io::Result<Vec<_>>>() {
                        Ok(found) => {
                            let then: Vec<_> = then.scan(all, reverse).take(count).flatten().collect();
                            prop_assert_eq!(found, then);
                        }
                        Err(_) => prop_assert!(rows.is_aborted()),
                    }
                }
            }
        }
    }
}

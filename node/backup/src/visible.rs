//! Turns the rows of a group into what clients see of them at a time: keys and definitions,
//! without timestamps, tombstones or per-cluster counter totals.

use bytes::Bytes;
use flotilla_eval::load::{Item, Piece};
use flotilla_eval::notify;
use flotilla_group::messages::backup::{DEFINITIONS, Definitions};
use flotilla_model::keys::{self, RowKey};
use flotilla_model::view::{Overlay, Rows, View};
use flotilla_model::{Type, chunks, decode_element_since, decode_head_since, synced};
use std::io;

/// The [`weight`] of a piece, and of a batch of them, unless one item is heavier. A leader
/// evaluates that much in some milliseconds.
pub(crate) const WEIGHT_MAX: usize = 512 << 10;
/// What an item costs a leader besides its bytes.
const ITEM_WEIGHT: usize = 256;

/// About the bytes that an item takes in a log entry. Its key and name are in index rows too.
pub(crate) fn weight(key: &[u8], item: &Item) -> usize {
    3 * (key.len() + item.name.len()) + item.value.len() + ITEM_WEIGHT
}

/// Passes the keys that are visible at `at_ms` to `emit`, by slot and name, until it fails.
pub fn keys(
    rows: &dyn Rows,
    at_ms: u64,
    emit: &mut dyn FnMut(Piece) -> io::Result<()>,
) -> io::Result<()> {
    let unstamped = synced::unstamped(rows)?;
    for row in rows.scan(keys::of_kind(keys::HEAD), false) {
        let (row, value) = row?;
        let RowKey::Head { slot, key } = keys::decode(&row).map_err(io::Error::other)? else {
            continue;
        };
        let head = decode_head_since(&value, unstamped).map_err(io::Error::other)?;
        let (Some(ty), floor) = (head.ty(), head.floor_at(at_ms)) else { continue };
        let mut piece = Piece { key: key.clone(), ty, offset: 0, items: Vec::new(), end: None };
        if ty == Type::String {
            let item = |value| Item { name: Bytes::new(), value, expires_ms: 0 };
            piece.items.extend(chunks::read_string(rows, slot, &key, &head, floor)?.map(item));
        } else if head.claim.is_some_and(|claim| !floor.hides(claim.stamp)) {
            let range = keys::elements_of_type(slot, &key, ty);
            let (prefix, mut piece_weight) = (range.start.len(), 0);
            for row in rows.scan(range, false) {
                let (row, value) = row?;
                let element = decode_element_since(&value, unstamped);
                let mut element = element.map_err(io::Error::other)?;
                element.expire(at_ms);
                let Some(value) = element.value(floor) else { continue };
                let name = if ty == Type::List { Bytes::new() } else { row.slice(prefix..) };
                let item = Item { name, value, expires_ms: element.deadline(floor, at_ms) };
                if piece_weight > 0 && piece_weight + weight(&key, &item) > WEIGHT_MAX {
                    let (items, offset) = (std::mem::take(&mut piece.items), piece.offset);
                    (piece.offset, piece_weight) = (offset + items.len() as u64, 0);
                    emit(Piece { key: key.clone(), ty, offset, items, end: None })?;
                }
                piece_weight += weight(&key, &item);
                piece.items.push(item);
            }
        }
        if !piece.items.is_empty() {
            emit(Piece { end: Some(head.deadline(at_ms).unwrap_or(0)), ..piece })?;
        }
    }
    Ok(())
}

/// The function libraries, indexes and settings of a group. Its database number is left 0.
pub fn definitions(rows: &dyn Rows) -> io::Result<Definitions> {
    let libraries =
        Bytes::from_static(&[DEFINITIONS, 1, 0])..Bytes::from_static(&[DEFINITIONS, 1, 1]);
    let libraries = rows.scan(libraries, false).map(|row| row.map(|(_, value)| value));
    let events = notify::read_setting(&View::new(rows, &mut Overlay::new()))?.flags;
    let indexes = View::new(rows, &mut Overlay::new()).catalog()?.as_ref().clone();
    Ok(Definitions {
        libraries: libraries.collect::<io::Result<_>>()?,
        events,
        database: 0,
        indexes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replay::Replay;
    use crate::testing::seeded;
    use flotilla_group::messages::backup::{Progress, Step};
    use flotilla_group::messages::transaction::Ask;
    use flotilla_group::testing::{GROUP, Solo};
    use proptest::prelude::*;

    /// Replays the log of `source`, and restores it into a new group.
    fn restored(source: &Solo) -> Solo {
        let dir = tempfile::tempdir().unwrap();
        let replay = Replay::new(dir.path()).unwrap();
        replay.apply(GROUP, source.log.iter().flat_map(|entry| entry.ops.clone())).unwrap();
        let (mut target, mut batches) = (Solo::new(false), 0);
        target.wall_ms = source.wall_ms;
        let mut step = |step| drop(target.ask(Ask::Backup(Box::new(step))));
        step(Step::Begin(Progress::default()));
        let mut load = |piece| {
            batches += 1;
            step(Step::Load { attempt: 0, batch: batches, checksum: 0, pieces: vec![piece] });
            Ok(())
        };
        keys(&replay.rows(GROUP), source.wall_ms, &mut load).unwrap();
        let definitions = definitions(&replay.rows(GROUP)).unwrap();
        step(Step::Commit { attempt: 0, batches, definitions });
        target
    }

    fn assert_same(source: &mut Solo, key: &str) {
        let mut target = restored(source);
        for read in [
            "TYPE _",
            "PEXPIRETIME _",
            "GET _",
            "HGETALL _",
            "HLEN _",
            "HPEXPIRETIME _ FIELDS 3 0 1 2",
            "LRANGE _ 0 -1",
            "SMEMBERS _",
            "ZRANGE _ 0 -1 WITHSCORES",
            "ZRANK _ 2",
            "XINFO STREAM _ FULL COUNT 0",
        ] {
            let line = read.replace('_', key);
            assert_eq!(target.line(&line), source.line(&line), "{line}");
        }
    }

    const WRITES: [&str; 18] = [
        "SET k #",
        "INCRBY k #",
        "DEL k",
        "PEXPIRE k 2#",
        "PERSIST k",
        "HSET k # v",
        "HINCRBY k # 5",
        "HDEL k #",
        "HPEXPIRE k 2# FIELDS 1 #",
        "RPUSH k # x",
        "LINSERT k BEFORE x #",
        "LPOP k",
        "SADD k #",
        "ZADD k -#.5 #",
        "XADD k * f #",
        "XTRIM k MAXLEN #",
        "XGROUP CREATE k g 0 MKSTREAM",
        "XREADGROUP GROUP g c# COUNT 1 STREAMS k >",
    ];

    proptest! {
        // Each case opens a RocksDB.
        #![proptest_config(ProptestConfig { cases: seeded().cases / 4, ..seeded() })]

        #[test]
        fn a_restored_key_reads_as_its_source(
            synced: bool,
            writes in prop::collection::vec((0..WRITES.len(), 0..3u64), 1..24),
        ) {
            let mut source = Solo::new(synced);
            for (write, number) in writes {
                source.line(&WRITES[write].replace('#', &number.to_string()));
                source.wall_ms += number * 4;
            }
            assert_same(&mut source, "k");
        }
    }

    #[test]
    fn a_large_string_is_restored_with_its_patches() {
        for synced in [false, true] {
            let mut source = Solo::new(synced);
            source.line(&format!("SET k {} PX 9000", "x".repeat(200_000)));
            source.transact(vec![], &["SETBIT k 4000000 1", "SETRANGE k 4094 patch"]);
            source.line("APPEND k tail");
            assert_same(&mut source, "k");
        }
    }

    #[test]
    fn keys_of_several_pieces_keep_their_order_groups_and_expiry() {
        let mut source = Solo::new(false);
        let padding = "x".repeat(40_000);
        source.line("XGROUP CREATE stream g 0 MKSTREAM");
        for n in 0..30 {
            source.line(&format!("LPUSH list {n}{padding}"));
            source.line(&format!("XADD stream * f {padding}"));
            source.line(&format!("HSET hash {n} {padding}"));
        }
        source.line("XREADGROUP GROUP g c COUNT 7 STREAMS stream >");
        source.line("HPEXPIRE hash 9000 FIELDS 1 2");
        source.line("PEXPIRE list 9000");
        for key in ["list", "stream", "hash"] {
            assert_same(&mut source, key);
        }
    }
}

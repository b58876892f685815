//! The contents of a group as a restore sends them: its visible keys in pieces, and its
//! definitions.

use bytes::Bytes;
use flotilla_base::text::printable;
use flotilla_eval::load::{self, Item, Piece};
use flotilla_eval::notify;
use flotilla_eval::visible::{Key, Portable, Visible};
use flotilla_group::messages::backup::{DEFINITIONS, Definitions};
use flotilla_model::decode_head_since;
use flotilla_model::keys::{self, RowKey};
use flotilla_model::view::{Overlay, Row, Rows, View};
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Stamp;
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

/// Warns that a copy lacks a key because that is [partial](Key::is_partial).
pub fn warn_of_partial(name: &[u8]) {
    tracing::warn!(
        "the key \"{}\" is left out: an in-place restore had written only a part of it at that \
         time, and the source of that restore has all of it",
        printable(name)
    );
}

/// Warns of each partial key whose metadata is among these rows.
pub(crate) fn warn_of_partial_rows(rows: &[Row]) {
    for (row, value) in rows {
        if row.first() == Some(&keys::HEAD)
            && decode_head_since(value, Stamp::ZERO).is_ok_and(|head| load::marks_partial(&head))
            && let Ok(RowKey::Head { key, .. }) = keys::decode(row)
        {
            warn_of_partial(&key);
        }
    }
}

/// Passes the keys that are visible at `at_ms` to `emit`, by slot and name, until it fails.
pub fn keys(
    rows: &dyn Rows,
    at_ms: u64,
    emit: &mut dyn FnMut(Piece) -> io::Result<()>,
) -> io::Result<()> {
    keys_where(rows, at_ms, (SlotRange::ALL, &|_| true), emit)
}

/// As [`keys()`], for the selected keys of some slots.
pub fn keys_where(
    rows: &dyn Rows,
    at_ms: u64,
    (slots, selects): (SlotRange, &dyn Fn(&Key) -> bool),
    emit: &mut dyn FnMut(Piece) -> io::Result<()>,
) -> io::Result<()> {
    let visible = Visible::at(rows, at_ms)?;
    for key in visible.keys_in(slots).filter(|key| key.as_ref().map_or(true, selects)) {
        let key = key?;
        let Key { name, ty, head, .. } = &key;
        let piece = |offset, items, end| Piece { key: name.clone(), ty: *ty, offset, items, end };
        let string = |value| Item { name: Bytes::new(), value, expires_ms: 0 };
        let mut items = Vec::from_iter(visible.string(&key)?.map(string));
        let (mut offset, mut piece_weight) = (0, 0);
        let elements = Portable::of(&visible, &key)?;
        for item in elements.under(&[]) {
            let mut item = item?;
            if ty.has_positions() {
                item.name = Bytes::new();
            }
            if piece_weight > 0 && piece_weight + weight(name, &item) > WEIGHT_MAX {
                let count = items.len() as u64;
                emit(piece(offset, std::mem::take(&mut items), None))?;
                (offset, piece_weight) = (offset + count, 0);
            }
            piece_weight += weight(name, &item);
            items.push(item);
        }
        if !items.is_empty() {
            emit(piece(offset, items, Some(head.deadline(at_ms).unwrap_or(0))))?;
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

    #[test]
    fn a_copy_after_any_step_of_a_large_command_has_the_old_keys_or_the_new_ones() {
        let sizes = |replay: &Replay| {
            let mut found = Vec::new();
            let mut note = |piece: Piece| {
                found.push(format!("{} {}", piece.key.escape_ascii(), piece.items.len()));
                Ok(())
            };
            keys(&replay.rows(GROUP), 1_000, &mut note).unwrap();
            found.join(",")
        };
        for (synced, line, new) in [(false, "RENAME a b", "b 7"), (true, "LTRIM a 0 0", "a 1")] {
            let (mut source, mut reply, mut locked) = (Solo::new(synced), None, 0);
            source.line("RPUSH a 1 2 3 4 5 6 7");
            for _ in 0..8 {
                source.step();
                reply = reply.or_else(|| source.attempt(line));
                let dir = tempfile::tempdir().unwrap();
                let replay = Replay::new(dir.path()).unwrap();
                let ops = source.log.iter().flat_map(|entry| entry.ops.clone());
                replay.apply(GROUP, ops.filter(crate::log::is_saved)).unwrap();
                locked += flotilla_eval::large_writes::installs(&replay.rows(GROUP)).count();
                replay.finish_large_writes(GROUP).unwrap();
                assert_eq!(sizes(&replay), if reply.is_some() { new } else { "a 7" });
            }
            assert!(locked > 1);
        }
    }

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
    fn a_write_that_has_survived_a_reset_is_restored_with_its_expiry() {
        let (counter, field) = ("INCRBY k 10; PEXPIREAT k 9000", "HSETEX k PXAT 9000 FIELDS 1 0 7");
        for (shared, earlier, later) in [
            (counter, "DEL k", "INCRBY k 2"),
            (counter, "GETSET k 0", "INCRBYFLOAT k 0.5"),
            ("HSET k 0 v; PEXPIREAT k 9000", "DEL k", "HSET k 1 w"),
            (field, "HDEL k 0", "HINCRBY k 0 2"),
            (field, "DEL k", "HSETEX k KEEPTTL FIELDS 1 0 v"),
        ] {
            for mut source in Solo::merged(shared, earlier, later) {
                let read =
                    if shared == field { "HPEXPIRETIME k FIELDS 1 0" } else { "PEXPIRETIME k" };
                assert!(source.line(read).ends_with(":9000"), "{earlier}; {later}");
                assert_same(&mut source, "k");
            }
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

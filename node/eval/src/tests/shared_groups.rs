//! Consumer groups in a synced namespace without a home.

use super::merge_cases::known;
use super::redis::Rng;
use super::world::World;
use crate::commands::streams::portable::portable_stream_elements;
use crate::commands::streams::rows::ENTRIES;
use crate::load::{self, Item, Piece};
use crate::{GcCursor, GcRules, StreamTail};
use bytes::Bytes;
use flotilla_base::codec::Decoder;
use flotilla_model::full_state::encode_effect;
use flotilla_model::{Effect, Type, decode_head, keys};
use flotilla_protocol::resp::Reply;
use flotilla_topology::ids::Incarnation;
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::slot::Slot;
use std::collections::BTreeSet;

const EAST: usize = 0;
const WEST: usize = 1;
const NORTH: usize = 2;
const CREATE: &str = "XGROUP CREATE s g 0 MKSTREAM";
const READ: &str = "XREADGROUP GROUP g c STREAMS s >";
const PENDING: &str = "XPENDING s g - + 999";

fn ids(reply: &Reply) -> Vec<String> {
    match reply {
        Reply::Bulk(id) if id.contains(&b'-') => vec![String::from_utf8_lossy(id).into_owned()],
        Reply::Array(items) => items.iter().flat_map(ids).collect(),
        Reply::Keyed(streams) => streams.iter().flat_map(|(_, entries)| ids(entries)).collect(),
        _ => Vec::new(),
    }
}

/// Three clusters whose links move data only on request. Each command is later than the last.
struct Mesh {
    worlds: [World; 3],
    /// By sender and receiver.
    unsent: [[Vec<Effect>; 3]; 3],
    now_ms: u64,
}

impl Mesh {
    /// All clusters have what east has written with `lines`.
    fn with(lines: &[&str]) -> Mesh {
        let worlds = [1, 2, 3].map(|cluster| World::new(cluster, true));
        let mut mesh = Mesh { worlds, unsent: Default::default(), now_ms: 10 };
        for line in lines {
            mesh.run(EAST, line);
        }
        mesh.heal();
        mesh
    }

    /// Runs a command, and returns the IDs in its reply.
    fn run(&mut self, at: usize, line: &str) -> String {
        self.now_ms += 1;
        let (reply, effects) = self.worlds[at].at(self.now_ms).ship(line);
        assert!(!reply.is_error(), "{line}: {reply:?}");
        for to in (0..3).filter(|to| *to != at) {
            self.unsent[at][to].extend_from_slice(&effects);
        }
        ids(&reply).join(" ")
    }

    fn add(&mut self, at: usize, times: impl IntoIterator<Item = u64>) {
        for ms in times {
            self.run(at, &format!("XADD s {ms} f v"));
        }
    }

    /// Returns the number of conflicts.
    fn send(&mut self, from: usize, to: usize) -> u64 {
        let effects = std::mem::take(&mut self.unsent[from][to]);
        self.worlds[to].take(&effects).total()
    }

    fn heal(&mut self) -> u64 {
        let conflicts = (0..9).map(|link| self.send(link / 3, link % 3)).sum();
        let now_ms = self.now_ms;
        let [east, west, north] = self.worlds.each_mut().map(|world| world.digest(now_ms));
        assert_eq!((&east, &east), (&west, &north));
        conflicts
    }

    fn collect(&mut self, at: usize) {
        self.now_ms += 10;
        let world = self.worlds[at].at(self.now_ms);
        let stability = known(world, self.now_ms);
        let rules = GcRules { stability: &stability, merges: 0, budget: 512 };
        for _ in 0..3 {
            world.entry(|txn| crate::clean(txn, &mut GcCursor::default(), &rules).unwrap());
        }
    }

    fn info(&mut self, at: usize) -> String {
        self.worlds[at].cmd("XINFO GROUPS s").replace('"', "")
    }

    fn wakes(&mut self, at: usize) -> bool {
        let key = Bytes::from_static(b"s");
        self.worlds[at].entry(|txn| StreamTail::of(txn, &key).unwrap().serves(txn, b"g").unwrap()).0
    }
}

/// East has delivered 1 and 5, and then got 3 from west.
fn with_late_entry() -> Mesh {
    let mut mesh = Mesh::with(&[CREATE]);
    mesh.add(EAST, [1, 5]);
    mesh.add(WEST, [3]);
    assert_eq!(mesh.run(EAST, READ), "1-0 5-0");
    assert!(!mesh.wakes(EAST));
    mesh.heal();
    mesh
}

#[test]
fn an_entry_below_the_last_delivered_id_is_delivered_once_in_any_cluster() {
    for (at, has_home) in [(EAST, false), (WEST, false), (NORTH, true)] {
        let mut mesh = with_late_entry();
        mesh.worlds[at].policy.has_home = has_home;
        let info = "[{name=g consumers=1 pending=2 last-delivered-id=5-0 entries-read=2 lag=1}]";
        assert_eq!(mesh.info(at), info);
        assert!(mesh.wakes(at));
        assert_eq!(mesh.run(at, "XREADGROUP GROUP g c NOACK STREAMS s >"), "3-0");
        mesh.heal();
        assert_eq!(mesh.run(EAST, READ), "");
        assert_eq!(mesh.info(WEST), info.replace("2 lag=1", "3 lag=0"));
    }
}

#[test]
fn a_trim_by_id_spares_a_late_entry_but_none_above_the_last_delivered_id() {
    for (at, trim) in [(EAST, "XTRIM s MINID 7"), (WEST, "XADD s MINID 7 9 f v")] {
        let mut mesh = with_late_entry();
        mesh.add(at, [6, 7]);
        mesh.run(at, trim);
        mesh.heal();
        assert_eq!(mesh.run(NORTH, "XRANGE s - 7"), "3-0 7-0");
        assert_eq!(mesh.run(NORTH, "XREADGROUP GROUP g c COUNT 1 STREAMS s >"), "3-0");
        mesh.run(NORTH, "XTRIM s MINID 7");
        assert_eq!(mesh.run(NORTH, "XRANGE s - 7"), "7-0");
    }
}

#[test]
fn a_trim_with_acked_spares_late_and_pending_entries() {
    let mut mesh = with_late_entry();
    mesh.run(WEST, "XACK s g 5");
    mesh.run(WEST, "XADD s MAXLEN 0 ACKED 6 f v");
    mesh.heal();
    assert_eq!(mesh.run(EAST, "XRANGE s - +"), "1-0 3-0 6-0");
    mesh.run(EAST, "XTRIM s MINID 6 DELREF");
    mesh.heal();
    assert_eq!([mesh.run(WEST, PENDING), mesh.run(WEST, READ)], ["", "3-0 6-0"]);
}

#[test]
fn a_trim_by_id_spares_a_late_entry_in_a_copy() {
    for is_synced in [false, true] {
        let mut copy = World::new(8, is_synced);
        restore(&with_late_entry().worlds[EAST], &mut copy);
        assert_eq!(copy.cmd("XTRIM s MINID 6"), "2");
        assert_eq!(ids(&copy.ship(READ).0), ["3-0"]);
    }
}

#[test]
fn the_lag_in_a_copy_does_not_count_what_a_trim_removed_beyond_a_late_entry() {
    let lags = |world: &mut World| -> Vec<String> {
        let info = world.cmd("XINFO GROUPS s").replace(['"', '}', ']'], "");
        info.split(' ').filter_map(|it| it.strip_prefix("lag=")).map(str::to_owned).collect()
    };
    for trim in ["XTRIM s MINID 8", "XTRIM s MINID 8 DELREF"] {
        let mut mesh = with_late_entry();
        mesh.add(EAST, 6..=8);
        mesh.run(EAST, "XGROUP CREATE s h 0");
        mesh.run(EAST, "XREADGROUP GROUP h c COUNT 3 STREAMS s >");
        let mut restored = World::new(8, false);
        restore(&mesh.worlds[EAST], &mut restored);
        mesh.run(EAST, "RENAME s {s}t");
        mesh.run(EAST, "RENAME {s}t s");
        for copy in [&mut restored, mesh.worlds[EAST].at(100)] {
            assert_eq!(lags(copy), ["4", "3"]);
            assert_eq!(copy.cmd(trim), "4");
            assert_eq!(lags(copy), ["2", "nil"]);
            assert_eq!(ids(&copy.ship(READ).0), ["3-0", "8-0"]);
            assert_eq!(ids(&copy.ship("XREADGROUP GROUP h c STREAMS s >").0), ["8-0"]);
            assert_eq!(lags(copy), ["0", "0"]);
        }
    }
}

#[test]
fn a_worker_that_trims_up_to_its_position_gets_every_job() {
    for jobs_per_arrival in [3, 100] {
        let (mut mesh, mut done) = (Mesh::with(&[CREATE]), BTreeSet::new());
        for round in 1..=120 {
            if round <= 100 {
                mesh.run(WEST, "XADD s * f v");
                mesh.run(EAST, "XADD s * f v");
            }
            if round % jobs_per_arrival == 0 {
                mesh.send(WEST, EAST);
            }
            let jobs = mesh.run(EAST, "XREADGROUP GROUP g c COUNT 10 STREAMS s >");
            if !jobs.is_empty() {
                mesh.run(EAST, &format!("XACK s g {jobs}"));
                done.extend(jobs.split(' ').map(str::to_owned));
            }
            let info = mesh.info(EAST);
            let last = info.split(' ').find_map(|it| it.strip_prefix("last-delivered-id="));
            mesh.run(EAST, &format!("XTRIM s MINID {}", last.unwrap()));
        }
        mesh.heal();
        assert_eq!((done.len(), mesh.worlds[WEST].cmd("XLEN s").as_str()), (200, "1"));
    }
}

#[test]
fn a_stalled_group_with_many_late_entries_does_not_stop_a_trim() {
    let mut mesh = Mesh::with(&[CREATE, "XGROUP CREATE s h 0"]);
    mesh.add(WEST, 1..=30);
    mesh.add(EAST, [31]);
    mesh.run(EAST, READ);
    mesh.heal();
    mesh.add(EAST, 32..=40);
    mesh.run(EAST, "XREADGROUP GROUP h c STREAMS s >");
    mesh.run(EAST, "XTRIM s MINID 40");
    assert_eq!(mesh.run(EAST, "XRANGE s 32 +"), "40-0");
    assert_eq!(mesh.run(EAST, READ).split(' ').count(), 31);
}

#[test]
fn an_acknowledgement_wins_against_a_later_delivery_or_claim() {
    let mut mesh = Mesh::with(&[CREATE, "XADD s 1 f v", READ, "XADD s 2 f v", "XADD s 3 f v"]);
    mesh.run(EAST, READ);
    mesh.run(EAST, "XACK s g 1 2");
    assert_eq!(mesh.run(WEST, "XCLAIM s g d 0 1"), "1-0");
    assert_eq!(mesh.run(WEST, "XREADGROUP GROUP g d STREAMS s >"), "2-0 3-0");
    assert_eq!(mesh.heal(), 0, "none of it is a conflict");
    assert_eq!(mesh.worlds[EAST].cmd("XPENDING s g"), r#"[1 "3-0" "3-0" [["d" "1"]]]"#);
    // West still has the acknowledgements when the entries are delivered again.
    mesh.collect(EAST);
    mesh.run(EAST, "XGROUP SETID s g 0");
    assert_eq!(mesh.run(EAST, READ), "1-0 2-0 3-0");
    mesh.heal();
    assert_eq!(mesh.run(WEST, PENDING), "1-0 2-0 3-0");
}

#[test]
fn concurrent_starts_skip_only_what_all_of_them_skip() {
    for (east, west, left) in [("$", "$", "2-0 3-0"), ("0", "$", "1-0 2-0 3-0")] {
        for (action, shared) in [("CREATE", "XLEN s"), ("SETID", CREATE)] {
            let mut mesh = Mesh::with(&["XADD s 1 f v", shared]);
            mesh.run(EAST, &format!("XGROUP {action} s g {east}"));
            mesh.add(EAST, [2]);
            mesh.add(WEST, [3]);
            mesh.run(WEST, &format!("XGROUP {action} s g {west}"));
            assert_eq!(mesh.run(WEST, READ), "");
            mesh.heal();
            assert_eq!(mesh.run(WEST, READ), left, "{action} {east} {west}");
        }
    }
}

#[test]
fn a_concurrent_read_undoes_neither_setid_nor_destroy() {
    let after = |line: &str| {
        let mut mesh = Mesh::with(&[CREATE, "XADD s 1 f v", READ, "XADD s 2 f v"]);
        mesh.run(EAST, line);
        mesh.run(WEST, READ);
        mesh.heal();
        mesh
    };
    assert_eq!(after("XGROUP SETID s g 0").run(WEST, READ), "1-0 2-0");
    assert_eq!(after("XGROUP DELCONSUMER s g c").run(EAST, PENDING), "2-0");
    assert_eq!(after("DEL s").info(WEST), "[]");
    let mut mesh = after("XGROUP DESTROY s g");
    assert_eq!(mesh.info(WEST), "[]");
    mesh.run(WEST, CREATE);
    assert_eq!(mesh.run(WEST, READ), "1-0 2-0");
}

#[test]
fn a_pending_entry_that_has_yet_to_arrive_is_not_taken_for_deleted() {
    let mut mesh = Mesh::with(&[CREATE]);
    mesh.add(EAST, [1]);
    mesh.send(EAST, WEST);
    mesh.run(WEST, READ);
    mesh.send(WEST, NORTH);
    assert_eq!(mesh.run(NORTH, "XAUTOCLAIM s g d 0 0"), "0-0");
    assert_eq!(mesh.run(NORTH, "XREADGROUP GROUP g c STREAMS s 0"), "");
    mesh.heal();
    assert_eq!(mesh.run(NORTH, "XCLAIM s g d 0 1"), "1-0");
    mesh.run(NORTH, "XDEL s 1");
    mesh.run(NORTH, "XAUTOCLAIM s g d 0 0");
    assert_eq!(mesh.run(NORTH, PENDING), "");
}

#[test]
fn a_restored_cluster_delivers_the_entries_of_its_lost_history() {
    let mut mesh = Mesh::with(&[CREATE, "XADD s 1 f v"]);
    let mut restored = World::new(1, true);
    restored.origin.incarnation = Incarnation(2);
    restored.take(&mesh.worlds[EAST].state());
    mesh.add(EAST, [2, 3]);
    mesh.heal();
    mesh.worlds[EAST] = restored;
    mesh.add(EAST, [4]);
    let mut delivered = mesh.run(EAST, READ);
    for row in mesh.worlds[WEST].state() {
        mesh.worlds[EAST].take(&[row]);
        delivered = format!("{} {}", delivered.trim_end(), mesh.run(EAST, READ));
    }
    assert_eq!(delivered, "1-0 4-0 2-0 3-0");
}

#[test]
fn a_restored_cluster_does_not_continue_a_range_that_ends_in_its_lost_history() {
    let mut mesh = Mesh::with(&[CREATE, "XADD s 1 f v"]);
    let mut restored = World::new(1, true);
    restored.origin.incarnation = Incarnation(2);
    restored.take(&mesh.worlds[EAST].state());
    mesh.add(EAST, [2, 3]);
    mesh.heal();
    mesh.worlds[EAST] = restored;
    mesh.add(EAST, [4]);
    mesh.run(WEST, "XREADGROUP GROUP g c COUNT 2 STREAMS s >");
    mesh.send(WEST, EAST);
    assert_eq!(mesh.run(EAST, READ), "4-0");
    let rows = mesh.worlds[WEST].state();
    mesh.worlds[EAST].take(&rows);
    assert_eq!(mesh.run(EAST, READ), "3-0");
}

#[test]
fn a_group_from_before_sync_goes_on_and_gets_the_entries_of_its_peer() {
    let mut mesh = Mesh::with(&[]);
    (mesh.worlds[EAST], mesh.worlds[WEST]) = (World::new(1, false), World::new(2, false));
    for line in [CREATE, "XADD s 5 f v", READ, "XADD s 6 f v"] {
        mesh.run(EAST, line);
    }
    mesh.add(WEST, [2]);
    for at in [EAST, WEST] {
        mesh.worlds[at].switch_on();
        mesh.unsent[at].fill(mesh.worlds[at].state());
    }
    mesh.heal();
    assert_eq!(mesh.run(WEST, READ), "2-0 6-0");
    mesh.run(WEST, "XACK s g 5");
    assert_eq!(mesh.run(EAST, "XCLAIM s g d 0 5"), "5-0");
    mesh.heal();
    assert_eq!(mesh.run(EAST, PENDING), "2-0 6-0");
    assert_eq!(mesh.run(EAST, READ), "");
}

#[test]
fn a_copy_with_one_position_skips_nothing() {
    let mut mesh = with_late_entry();
    let Reply::Bulk(payload) = mesh.worlds[EAST].ship("DUMP s").0 else { panic!("a payload") };
    let mut copy = World::new(9, false);
    assert_eq!(copy.run(&[b"RESTORE", b"s", b"0", &payload]).0, Reply::Ok);
    assert_eq!(ids(&copy.ship(PENDING).0), ["1-0", "5-0"]);
    assert_eq!(ids(&copy.ship(READ).0), ["3-0", "5-0"]);
}

/// Restores the stream from a backup of `source`, which has no indexes.
fn restore(source: &World, target: &mut World) {
    let mut rows = source.rows.clone();
    rows.retain(|row, _| [keys::HEAD, keys::ELEMENT].contains(&row[0]));
    let (slot, key) = (Slot::of(b"s"), Bytes::from_static(b"s"));
    let head = decode_head(&rows[&keys::head(slot, &key)]).unwrap();
    let mut elements = portable_stream_elements(&rows, (slot, &key, &head), 99).unwrap().unwrap();
    for (row, value) in rows.range(keys::elements_under(slot, &key, Type::Stream, ENTRIES)) {
        let value = flotilla_model::decode_element(value).unwrap().value(head.floor);
        elements.extend(value.map(|value| (row.slice(row.len() - 17..), value)));
    }
    let items = elements.into_iter().map(|(name, value)| Item { name, value, expires_ms: 0 });
    let piece = Piece { key, ty: Type::Stream, offset: 0, items: items.collect(), end: Some(0) };
    target.entry(|txn| {
        assert_eq!(load::refusal(txn, &piece), None);
        load::write(txn, &piece).unwrap();
    });
}

/// The group has passed east's odd IDs, and none of west's `late` even ones between them.
fn interleaved(late: u64) -> Mesh {
    let mut mesh = Mesh::with(&[CREATE]);
    mesh.add(EAST, (0..=late).map(|n| 2 * n + 1));
    mesh.add(WEST, (1..=late).map(|n| 2 * n));
    mesh.run(EAST, READ);
    mesh.run(EAST, "XACK s g 3");
    mesh.heal();
    mesh
}

#[test]
fn a_restored_or_renamed_group_continues_exactly() {
    for (synced, has_home) in [(false, false), (true, false), (true, true)] {
        let mut mesh = interleaved(2);
        let [mut first, mut copy] = [8, 9].map(|cluster| World::new(cluster, synced));
        copy.policy.has_home = has_home;
        restore(&mesh.worlds[WEST], &mut first);
        restore(&first, &mut copy);
        for delivered in ["2-0", "4-0", ""] {
            assert_eq!(copy.cmd("XINFO GROUPS s").replace('"', ""), mesh.info(EAST));
            let line = "XREADGROUP GROUP g c COUNT 1 STREAMS s >";
            assert_eq!(mesh.run(EAST, line), delivered);
            assert_eq!(ids(&copy.ship(line).0).join(" "), delivered);
            assert_eq!([copy.cmd("RENAME s t"), copy.cmd("RENAME t s")], ["OK", "OK"]);
        }
        assert_eq!(ids(&copy.ship(PENDING).0), ["1-0", "2-0", "4-0", "5-0"]);
    }
}

#[test]
fn setid_and_destroy_drop_what_a_group_carries() {
    for synced in [false, true] {
        for lines in [["XGROUP SETID s g 0", "XLEN s"], ["XGROUP DESTROY s g", CREATE]] {
            let mut copy = World::new(9, synced);
            restore(&interleaved(1).worlds[EAST], &mut copy);
            assert!(lines.iter().all(|line| !copy.ship(line).0.is_error()));
            assert_eq!(ids(&copy.ship(READ).0), ["1-0", "2-0", "3-0"]);
        }
    }
}

#[test]
fn a_copy_repeats_what_it_cannot_carry() {
    let [mut copy, mut older] = [8, 9].map(|cluster| World::new(cluster, false));
    restore(&interleaved(9).worlds[EAST], &mut copy);
    assert_eq!(ids(&copy.ship(READ).0).join(" "), "2-0 4-0 6-0 8-0 10-0 12-0 14-0 16-0 17-0 18-0");
    older.policy.level = FormatLevel::THREE;
    restore(&interleaved(1).worlds[EAST], &mut older);
    assert_eq!(ids(&older.ship(READ).0), ["2-0", "3-0"]);
}

#[test]
fn an_unused_copy_gets_late_entries_in_a_backup_and_with_a_home() {
    let mut mesh = Mesh::with(&["XADD t 5 f v", "XGROUP CREATE t g $"]);
    mesh.run(EAST, "COPY t s");
    mesh.add(WEST, [2]);
    mesh.heal();
    let mut copy = World::new(9, false);
    restore(&mesh.worlds[WEST], &mut copy);
    assert_eq!(ids(&copy.ship(READ).0), ["2-0"]);
    mesh.worlds[WEST].policy.has_home = true;
    assert_eq!(mesh.run(WEST, READ), "2-0");
}

#[test]
fn an_unused_group_from_before_sync_gets_late_entries_when_its_cluster_becomes_the_home() {
    let [mut east, mut west] = [1, 2].map(|cluster| World::new(cluster, false));
    east.cmd("XADD s 5 f v");
    east.cmd("XGROUP CREATE s g $");
    west.cmd("XADD s 2 f v");
    east.switch_on();
    west.switch_on();
    east.take(&west.state());
    east.policy.has_home = true;
    assert_eq!(ids(&east.ship(READ).0), ["2-0"]);
}

#[test]
fn lower_ids_are_skipped_after_xsetid_as_in_redis_but_not_after_del() {
    let mut mesh = Mesh::with(&[CREATE, "XADD s 5 f v", READ, "XDEL s 5", "XSETID s 1"]);
    mesh.add(EAST, [2, 6, 8]);
    mesh.heal();
    mesh.run(EAST, "DEL s");
    assert_eq!(mesh.run(WEST, READ), "6-0 8-0");
    mesh.run(EAST, CREATE);
    mesh.add(EAST, [1, 7]);
    mesh.heal();
    assert_eq!(mesh.run(WEST, READ), "1-0 7-0");
}

#[test]
fn a_read_costs_little_when_a_cluster_was_idle_or_far_behind() {
    let mut mesh = Mesh::with(&[CREATE]);
    mesh.add(WEST, [1, 5000]);
    mesh.add(EAST, 2..1000);
    mesh.run(EAST, READ);
    mesh.heal();
    for at in [EAST, WEST] {
        for delivered in ["1-0 5000-0", ""] {
            assert_eq!(mesh.run(at, READ), delivered);
            assert!(mesh.worlds[at].rows_read < 80, "{}", mesh.worlds[at].rows_read);
        }
    }
}

#[test]
fn entries_that_are_older_than_the_index_are_searched_in_steps() {
    let mut mesh = Mesh::with(&[]);
    mesh.add(EAST, 1..=700);
    mesh.run(EAST, CREATE);
    mesh.run(EAST, "XREADGROUP GROUP g c COUNT 699 NOACK STREAMS s >");
    mesh.add(EAST, [701]);
    mesh.heal();
    assert_eq!(mesh.run(EAST, READ), "700-0 701-0", "a reader does not search twice");
    for delivered in ["", "700-0 701-0"] {
        assert!(mesh.wakes(WEST));
        assert_eq!(mesh.run(WEST, READ), delivered);
    }
    assert!(!mesh.wakes(WEST));
}

#[test]
fn a_deleted_stream_leaves_no_index() {
    let mut mesh = with_late_entry();
    mesh.run(EAST, "XACK s g 1");
    mesh.run(WEST, "DEL s");
    mesh.heal();
    mesh.collect(EAST);
    assert!(mesh.worlds[EAST].rows.is_empty(), "{:?}", mesh.worlds[EAST].rows);
}

#[test]
fn only_a_shared_group_needs_format_level_4() {
    for (has_home, level) in [(false, FormatLevel::FOUR), (true, FormatLevel::TWO)] {
        let mut world = World::new(1, true);
        world.policy.has_home = has_home;
        world.cmd("XADD s 1 f v");
        for line in [CREATE, READ, "XACK s g 1"] {
            let effects = world.ship(line).1;
            assert_eq!(effects.iter().map(Effect::level).max(), Some(level), "{line}");
            for effect in effects {
                let wire = encode_effect(&effect);
                assert_eq!(wire[0] == 7, effect.level() == FormatLevel::FOUR, "a new kind");
                assert_eq!(Effect::from_wire(&mut Decoder::shared(&wire)).unwrap(), effect);
            }
        }
    }
}

#[test]
fn random_histories_with_interrupted_full_syncs_skip_nothing() {
    for seed in 1..=150 {
        let (mut rng, mut mesh) = (Rng::new(seed), Mesh::with(&[CREATE]));
        let (consuming, mut added, mut delivered) = (1 + rng.roll(3), BTreeSet::new(), Vec::new());
        for _ in 0..80 {
            let (from, to) = (rng.roll(3), rng.roll(3));
            match rng.roll(6) {
                0 | 1 => assert!(added.insert(mesh.run(from, "XADD s * f v"))),
                2 | 3 => {
                    let line = "XREADGROUP GROUP g c COUNT 2 STREAMS s >";
                    delivered.push(mesh.run(from % consuming, line));
                }
                4 => {
                    mesh.send(from, to);
                }
                _ => {
                    let rows = mesh.worlds[from].state();
                    mesh.worlds[to].take(&rows[..=rng.roll(rows.len())]);
                }
            }
        }
        mesh.heal();
        delivered.push(mesh.run(EAST, READ));
        let mut delivered: Vec<&str> =
            delivered.iter().flat_map(|ids| ids.split_whitespace()).collect();
        delivered.sort_unstable();
        if consuming > 1 {
            delivered.dedup();
        }
        assert_eq!(delivered, added.iter().map(String::as_str).collect::<Vec<_>>(), "seed {seed}");
    }
}

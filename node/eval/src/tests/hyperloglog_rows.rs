//! What HyperLogLogs store, log and ship.

use super::hyperloglog_merges::{bulk, concurrently, numbers, string_of, wire_bytes};
use super::large_strings::set_level;
use super::rejoin::covered;
use super::world::World;
use flotilla_model::chunks::base_row;
use flotilla_model::hyperloglog::DENSE_BYTES;
use flotilla_model::{Effect, chunks, decode_head, keys};
use flotilla_topology::policy::FormatLevel;

/// The number of base rows. Each must belong to a key that needs it, and there is no chunk.
pub(super) fn base_rows(world: &mut World) -> usize {
    world.land(0);
    let rows = world.rows.range(keys::of_kind(keys::CHUNK));
    let checked = rows.inspect(|(row, _)| {
        let (slot, key, _) = chunks::decode_row(row).unwrap();
        assert_eq!(**row, base_row::row(slot, &key));
        assert!(decode_head(&world.rows[&keys::head(slot, &key)]).unwrap().string.needs_base_row());
    });
    checked.count()
}

/// Ends the open entry. Returns its size and its effects.
fn commit(world: &mut World) -> (usize, Vec<Effect>) {
    let effects = world.commit();
    (world.logged, effects)
}

/// Two clusters that have the key `p` with 1,000 members.
fn filled() -> (World, World) {
    let (mut east, mut west) = (World::new(1, true), World::new(2, true));
    west.take(&east.ship(&format!("PFADD p {}", numbers(0..1000))).1);
    (east, west)
}

#[test]
fn the_base_row_counts_once_towards_an_entry_since_a_peer_may_write_it() {
    let (mut east, _) = filled();
    let base = east.rows.range(keys::of_kind(keys::CHUNK)).next().unwrap().1.len();
    east.begin();
    for _ in 0..10 {
        assert_eq!(east.act_line("PEXPIRE p 9000"), "1");
    }
    let (bytes, effects) = (east.act(|txn| txn.view().log_bytes()), east.commit());
    assert!((base..base + 500).contains(&bytes), "{bytes} of {base}");
    assert!(wire_bytes(&effects) < 100);
}

#[test]
fn one_entry_creates_2000_small_keys() {
    let mut world = World::new(1, false);
    world.begin();
    for page in 0..2000 {
        assert_eq!(world.act_line(&format!("PFADD visitors:page:{page} u1")), "1");
    }
    let (bytes, _) = commit(&mut world);
    assert!(bytes < 2000 * 60, "{bytes}");
    assert!(world.cmd("MEMORY USAGE visitors:page:1").parse::<usize>().unwrap() < 40);
}

#[test]
fn a_small_key_reads_as_at_level_4_also_after_sync_is_enabled() {
    let (mut old, mut new) = (World::new(1, false), World::new(1, false));
    set_level(&mut old, FormatLevel::FOUR);
    let stored = |world: &World| world.rows.values().map(|value| value.len()).sum::<usize>();
    let many = format!("PFADD {{p}}many {}", numbers(0..300));
    let writes = ["PEXPIRE p 9000", "COPY p {p}2", "APPEND {p}2 x", "COPY p {p}3"];
    let writes = writes.into_iter().chain(["SETRANGE {p}3 9 x", "PFADD p c", &many]);
    let reads = ["GET p", "STRLEN p", "GETRANGE p 3 900", "DUMP p", "BITCOUNT p", "PFCOUNT p"];
    assert_eq!(new.ship("PFADD p a b"), old.ship("PFADD p a b"));
    assert!(stored(&new) < 20 && stored(&old) > DENSE_BYTES);
    for line in writes.chain(reads).chain(["MGET {p}2 {p}3 {p}many"]) {
        assert_eq!(new.ship(line), old.ship(line), "{line}");
    }
    assert_eq!(new.switch_on(), old.switch_on());
    assert_eq!(new.state(), old.state());
    let mut west = World::new(2, true);
    west.take(&new.state());
    assert!(concurrently(&mut new, &mut west, ["PFADD p d", "PFADD p e"]).is_empty());
    assert_eq!(bulk(&mut west, "GET p"), string_of("a b c d e"));
}

#[test]
fn an_addition_to_1000_members_logs_and_ships_a_few_hundred_bytes() {
    const ADDITIONS: usize = 260;
    for (level, range) in [(FormatLevel::FOUR, 6000..9000), (FormatLevel::FIVE, 0..400)] {
        let (mut east, mut west) = (World::new(1, true), World::new(2, true));
        set_level(&mut east, level);
        set_level(&mut west, level);
        west.take(&east.ship(&format!("PFADD p {}", numbers(0..1000))).1);
        let (mut logged, mut shipped, mut merged) = (0, 0, 0);
        for member in 1000..1000 + ADDITIONS {
            east.begin();
            east.act_line(&format!("PFADD p {member}"));
            let (bytes, effects) = commit(&mut east);
            assert!(effects.iter().all(|effect| effect.level() == FormatLevel::FOUR));
            west.at(east.clock.ms() + 1).begin();
            assert_eq!(west.act(|txn| crate::remote(txn, &effects).unwrap()).total(), 0);
            logged += bytes;
            shipped += wire_bytes(&effects);
            merged += commit(&mut west).0;
        }
        for bytes in [logged, shipped, merged] {
            assert!(range.contains(&(bytes / ADDITIONS)), "{level}: {logged} {shipped} {merged}");
        }
        assert_eq!(base_rows(&mut east), usize::from(level == FormatLevel::FIVE));
        assert_eq!(bulk(&mut west, "GET p"), string_of(&numbers(0..1260)));
    }
}

#[test]
fn entries_of_many_additions_arrive_whole_in_any_order_of_clusters() {
    let (mut east, mut west) = (World::new(1, true), World::new(2, true));
    let mut logs = [Vec::new(), Vec::new()];
    for round in 0..12 {
        for (side, world) in [&mut east, &mut west].into_iter().enumerate() {
            world.begin();
            for step in 0..4 {
                let first = round * 80 + side as u32 * 40 + step * 10;
                world.act_line(&format!("PFADD p {}", numbers(first..first + 10)));
                world.act_line("PEXPIREAT p 9000");
            }
            logs[side].push(world.commit());
        }
        east.take(&logs[1][round as usize]);
        west.take(&logs[0][round as usize]);
    }
    let (mut late, mut copied) = (World::new(3, true), World::new(4, true));
    set_level(&mut late, FormatLevel::FOUR);
    logs.iter().rev().flatten().for_each(|effects| _ = late.take(effects));
    copied.take(&east.state());
    let digest = late.digest(100);
    for world in [&mut east, &mut west, &mut late, &mut copied] {
        assert_eq!(bulk(world, "GET p"), string_of(&numbers(0..960)));
        assert_eq!(world.digest(100), digest);
    }
}

#[test]
fn the_base_row_goes_with_the_value() {
    let expired = ["PEXPIRE p 5", "PFADD p a"];
    let lines: [&[&str]; 5] =
        [&["DEL p"], &["SET p x KEEPTTL"], &["APPEND p x"], &["PEXPIRE p 5", "SADD p a"], &expired];
    for lines in lines {
        let (mut east, mut west) = filled();
        assert_eq!((base_rows(&mut east), base_rows(&mut west)), (1, 1));
        for line in lines {
            let ms = east.clock.ms() + 10;
            west.take(&east.at(ms).ship(line).1);
        }
        assert_eq!((base_rows(&mut east), base_rows(&mut west)), (0, 0), "{lines:?}");
        assert_eq!(east.digest(100), west.digest(100), "{lines:?}");
    }
}

#[test]
fn a_rejoin_drops_the_base_row_of_a_deleted_value() {
    let ((mut fenced, _), mut survivor) = (filled(), World::new(2, true));
    survivor.at(300).cmd("PFADD p c");
    let state = survivor.state();
    fenced.take(&state);
    covered(&mut fenced, &state, 100, 10);
    assert_eq!(bulk(&mut fenced, "GET p"), string_of("c"));
    let mut alone = filled().0;
    covered(&mut alone, &[], 100, 10);
    assert_eq!((alone.cmd("EXISTS p"), base_rows(&mut alone)), ("0".to_owned(), 0));
}

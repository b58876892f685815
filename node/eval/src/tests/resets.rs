//! Writes that come after a delete or a reset in another cluster, and have not seen it.

use super::field_expiry::{expect, maintain};
use super::field_renewal::{collect, concurrently, leave_no_row, sharing, ship, show};
use super::world::World;
use flotilla_model::{Effect, decode_head, keys};
use flotilla_topology::policy::FormatLevel;

const TIME: &str = "PEXPIRETIME k";
const FIELD_TIME: &str = "HPEXPIRETIME k FIELDS 1 f";

/// Two clusters, of which west has added 10 to `k`.
fn counting() -> [World; 2] {
    let (mut east, mut west) = (World::new(1, true), World::new(2, true));
    east.take(&ship(west.at(100), "INCRBY k 10"));
    [east, west]
}

#[test]
fn additions_after_a_reset_survive_it() {
    for reset in ["DEL k", "GETDEL k", "SET k 0", "GETSET k 0", "PEXPIREAT k 1", "RENAME k j"] {
        let mut pair = counting();
        concurrently(&mut pair, 200, reset, &["INCR k"; 20].join("; "));
        show(&mut pair, 300, &[("GET k", r#""20""#)]);
        // West goes on with the same total, also after east has collected all that it can.
        maintain(pair[0].at(400));
        concurrently(&mut pair, 500, "INCR k", "INCR k");
        show(&mut pair, 600, &[("GET k", r#""22""#)]);
        concurrently(&mut pair, 700, "DEL k j", "GET k");
        leave_no_row(pair, 800);
    }
}

/// West adds 1, 2, 4 and 8. An entry ships only its last state and a full sync only the newest, so
/// east may miss any total but the last.
#[test]
fn what_a_reset_has_seen_never_comes_back() {
    for (seen, before, shipped) in
        (0..=4).flat_map(|b| (0..=b).flat_map(move |s| (0..8).map(move |mask| (s, b, mask | 8))))
    {
        let (mut east, mut west) = (World::new(1, true), World::new(2, true));
        let add = |n: u64| ship(west.at(10 + n * 10), &format!("INCRBY k {}", 1 << n));
        let totals: Vec<_> = (0..4).map(add).collect();
        totals[..seen].iter().for_each(|total| drop(east.take(total)));
        west.take(&ship(east.at(before as u64 * 10 + 5), "GETSET k 0"));
        for n in (seen..4).filter(|n| shipped >> n & 1 == 1) {
            east.take(&totals[n]);
        }
        let left = if before == 4 { 0 } else { 16 - (1 << seen) };
        show(&mut [east, west], 100, &[("GET k", &format!("\"{left}\""))]);
    }
}

#[test]
fn a_hidden_total_keeps_its_reset_until_it_cannot_go_on() {
    let mut pair = counting();
    concurrently(&mut pair, 200, "GETSET k 0", "INCR k");
    let [mut east, mut west] = pair;
    let reset = ship(east.at(300), "GETSET k 0");
    collect(east.at(310), &west, 290);
    east.take(&ship(west.at(320), "INCRBY k 5"));
    west.take(&reset);
    show(&mut [east, west], 400, &[("GET k", r#""5""#)]);
}

#[test]
fn a_yielding_tombstone_does_not_uncover_what_a_firm_one_hid() {
    for firm in ["SET k text", "DEL k; HSET k f v"] {
        let mut pair = counting();
        concurrently(&mut pair, 200, &format!("{firm}; SET k 0"), "INCR k");
        show(&mut pair, 300, &[("GET k", r#""0""#)]);
    }
}

#[test]
fn floats_survive_and_the_other_types_merge_as_before() {
    let mut pair = sharing("SET f 2.5; PFADD h a; HINCRBY g f 1");
    let later = "INCRBYFLOAT f 5; PFADD h b; ZADD z 50 m";
    concurrently(&mut pair, 200, "DEL f h; ZINCRBY z 2 m", later);
    show(&mut pair, 300, &[("GET f", r#""5""#), ("EXISTS h", "0"), ("ZSCORE z m", "Double(52.0)")]);
    concurrently(&mut pair, 400, "DEL f", "INCRBYFLOAT f 0.25");
    show(&mut pair, 500, &[("GET f", r#""0.25""#)]);
}

#[test]
fn a_write_that_survives_a_delete_keeps_the_expiry_that_it_saw() {
    for (write, reset) in [
        ("INCR k", "DEL k"),
        ("INCR k", "GETSET k 0"),
        ("INCRBYFLOAT k 1.5", "DEL k"),
        ("APPEND k x", "DEL k"),
        ("SET k v KEEPTTL", "DEL k"),
        ("HSET k f v", "DEL k"),
        ("HSET k f v", "PERSIST k; DEL k"),
        ("HSET k f v", "PEXPIREAT k 250; DEL k"),
        ("SADD k m", "DEL k"),
        ("RPUSH k v", "DEL k"),
        ("XADD k * f v", "DEL k"),
    ] {
        let mut pair = sharing(&format!("{write}; PEXPIREAT k 600"));
        concurrently(&mut pair, 200, reset, write);
        show(&mut pair, 300, &[(TIME, "600")]);
        maintain(pair[0].at(400));
        concurrently(&mut pair, 500, "EXISTS k", write);
        let [east, west] = &mut pair;
        let mut joined = World::new(3, true);
        joined.take(&east.state());
        west.take(&joined.state());
        expect(&mut joined, &[(TIME, "600")]);
        show(&mut pair, 599, &[(TIME, "600")]);
        show(&mut pair, 600, &[("EXISTS k", "0")]);
        leave_no_row(pair, 700);
    }
}

#[test]
fn an_expiry_that_was_decided_after_the_delete_stays() {
    for (write, first, time) in [
        ("HSET k f v", "DEL k; HSET k g v", "-1"),
        ("HSET k f v", "DEL k; HSET k g v; PEXPIREAT k 900", "900"),
        ("SADD k m", "SUNIONSTORE k k", "-1"),
        ("INCR k", "SET k text", "-1"),
        ("INCR k", "SET k 500", "-1"),
        ("INCR k", "SET k 1.5", "-1"),
        ("INCR k", "SET k 0 PXAT 900", "900"),
        ("INCR k", "PERSIST k", "-1"),
        ("INCR k", "PEXPIREAT k 900", "900"),
    ] {
        let mut pair = sharing(&format!("{write}; PEXPIREAT k 600"));
        concurrently(&mut pair, 200, first, write);
        show(&mut pair, 300, &[(TIME, time)]);
        maintain(pair[0].at(400));
        show(&mut pair, 700, &[(TIME, time)]);
    }
}

#[test]
fn counts_that_began_after_the_reset_without_an_expiry_get_none() {
    let mut pair = sharing("INCR k; PEXPIREAT k 600");
    concurrently(&mut pair, 200, "SET k 0; INCR k", "INCR k");
    show(&mut pair, 700, &[("GET k", r#""2""#), (TIME, "-1")]);
    for removal in ["HDEL k f", "DEL k"] {
        let mut pair = sharing("HSETEX k PXAT 600 FIELDS 1 f 1");
        concurrently(&mut pair, 200, &format!("{removal}; HINCRBY k f 5"), "HINCRBY k f 1");
        maintain(pair[0].at(650));
        show(&mut pair, 700, &[("HGET k f", r#""6""#), (FIELD_TIME, "[-1]")]);
        concurrently(&mut pair, 800, "DEL k", "HLEN k");
        leave_no_row(pair, 900);
    }
}

#[test]
fn a_field_that_is_created_again_undoes_no_expiry_of_the_new_field() {
    for removal in ["HDEL k f", "DEL k"] {
        let mut pair = sharing(&format!("HSETEX k PXAT 600 FIELDS 1 f 1; {removal}"));
        concurrently(&mut pair, 200, "HSETEX k PXAT 900 FIELDS 1 f 1", "HINCRBY k f 1");
        show(&mut pair, 300, &[("HGET k f", r#""2""#), (FIELD_TIME, "[900]")]);
    }
}

#[test]
fn a_write_gets_no_expiry_that_it_has_not_seen() {
    let mut pair = sharing("HSET k f 1");
    concurrently(&mut pair, 200, "PEXPIREAT k 600; DEL k", "HSET k g v");
    show(&mut pair, 700, &[(TIME, "-1"), ("HLEN k", "1")]);
    concurrently(&mut pair, 800, "HSETEX k PXAT 900 FIELDS 1 f 1; HDEL k f", "HINCRBY k f 5");
    show(&mut pair, 1000, &[(FIELD_TIME, "[-1]"), ("HGET k f", r#""5""#)]);
}

#[test]
fn a_key_that_is_created_after_the_kept_expiry_does_not_revive_the_survivor() {
    let [mut east, mut west] = sharing("HSET k f 1; PEXPIREAT k 600");
    let mut first = ship(east.at(200), "DEL k");
    first.extend(ship(east.at(700), "HSET k new v"));
    east.take(&ship(west.at(210), "HSET k old v"));
    west.take(&first);
    show(&mut [east, west], 800, &[("HGETALL k", r#"{"new"="v"}"#), (TIME, "-1")]);
}

#[test]
fn a_field_that_survives_its_removal_keeps_the_expiry_that_it_saw() {
    for (removal, write) in [
        ("HDEL k f", "HINCRBY k f 1"),
        ("HDEL k f", "HINCRBYFLOAT k f 1"),
        ("HDEL k f", "HSETEX k KEEPTTL FIELDS 1 f 1"),
        ("DEL k", "HINCRBY k f 1"),
        ("DEL k", "HSETEX k KEEPTTL FIELDS 1 f 1"),
    ] {
        let mut pair = sharing("HINCRBY k f 1; HPEXPIREAT k 600 FIELDS 1 f; HINCRBY k f 1");
        concurrently(&mut pair, 200, removal, write);
        maintain(pair[0].at(300));
        show(&mut pair, 599, &[("HGET k f", r#""1""#), (FIELD_TIME, "[600]")]);
        show(&mut pair, 600, &[("EXISTS k", "0")]);
        leave_no_row(pair, 700);
    }
}

#[test]
fn an_unseen_increment_before_the_removal_keeps_its_expiry_too() {
    let mut pair = sharing("HINCRBY k f 1; HPEXPIREAT k 600 FIELDS 1 f");
    pair.reverse();
    concurrently(&mut pair, 200, "HINCRBY k f 5", "HINCRBY k f 1; HDEL k f");
    show(&mut pair, 300, &[("HGET k f", r#""5""#), (FIELD_TIME, "[600]")]);
}

#[test]
fn a_removal_that_has_seen_every_write_leaves_no_expiry() {
    let mut pair = sharing("HINCRBY k f 1; HPEXPIREAT k 600 FIELDS 1 f; HINCRBY k f 1");
    concurrently(&mut pair, 200, "HDEL k f", "HGET k f");
    leave_no_row(pair, 300);
}

#[test]
fn a_kept_expiry_that_never_applied_stays_while_it_could_hide_a_total() {
    let mut pair = sharing("HINCRBY k f 1; HPEXPIREAT k 300 FIELDS 1 f");
    concurrently(&mut pair, 200, "HPERSIST k FIELDS 1 f", "HINCRBY k f 1");
    maintain(pair[0].at(400));
    concurrently(&mut pair, 500, "HPEXPIREAT k 9000 FIELDS 1 f; HDEL k f", "HINCRBY k f 5");
    show(&mut pair, 600, &[("HGET k f", r#""5""#)]);
    concurrently(&mut pair, 700, "HDEL k f", "HGET k f");
    leave_no_row(pair, 800);
}

#[test]
fn a_kept_expiry_that_one_cluster_has_collected_decides_nothing_in_the_other() {
    for (level, time) in [(FormatLevel::FIVE, "[-1]"), (FormatLevel::SIX, "[900]")] {
        let mut pair = sharing("HSETEX k PXAT 300 FIELDS 1 f 1; HINCRBY k f 1");
        pair.iter_mut().for_each(|world| world.policy.shipped_level = level);
        maintain(pair[0].at(400));
        concurrently(&mut pair, 500, "HINCRBY k f 1", "HGET k f");
        concurrently(&mut pair, 600, "HINCRBY k f 5; HPEXPIREAT k 900 FIELDS 1 f", "HDEL k f");
        show(&mut pair, 700, &[("HGET k f", r#""5""#), (FIELD_TIME, time)]);
    }
}

#[test]
fn an_earlier_kept_expiry_does_not_hide_that_a_read_needs_a_tick() {
    let mut pair = sharing("HSETEX k PXAT 600 FIELDS 1 f 1");
    concurrently(&mut pair, 200, "HPEXPIREAT k 900 FIELDS 1 f", "HINCRBY k f 1");
    expect(pair[0].at(700), &[("HGET k f", r#""2""#)]);
    expect(pair[0].at(900), &[("HGET k f", "nil")]);
    assert!(pair[0].needs_tick);
}

#[test]
fn a_renewal_keeps_an_older_clusters_value_that_has_overruled_an_expiry() {
    let mut pair = sharing("HSET k f 1");
    pair[1].policy.shipped_level = FormatLevel::THREE;
    concurrently(&mut pair, 200, "HPEXPIREAT k 300 FIELDS 1 f", "HSETEX k PXAT 900 FIELDS 1 f 2");
    concurrently(&mut pair, 400, "HPERSIST k FIELDS 1 f", "HLEN k");
    show(&mut pair, 1000, &[("HGET k f", r#""2""#)]);
}

#[test]
fn keepttl_undoes_no_change_of_a_fields_expiry() {
    for (first, time) in [
        ("HPEXPIREAT k 9000 FIELDS 1 f", "[9000]"),
        ("HPERSIST k FIELDS 1 f", "[-1]"),
        ("HGET k f", "[600]"),
    ] {
        let mut pair = sharing("HSETEX k PXAT 600 FIELDS 1 f old");
        concurrently(&mut pair, 200, first, "HSETEX k KEEPTTL FIELDS 1 f new");
        show(&mut pair, 300, &[("HGET k f", r#""new""#), (FIELD_TIME, time)]);
        maintain(pair[0].at(700));
        let time = if time == "[600]" { "[-2]" } else { time };
        show(&mut pair, 800, &[(FIELD_TIME, time)]);
    }
}

#[test]
fn the_new_state_is_written_only_without_a_home_and_once_every_peer_can_read_it() {
    for lines in [
        "INCR k; DEL k",
        "SET k 0",
        "SADD k a; PEXPIRE k 50; SADD k b",
        "HSETEX k PX 50 FIELDS 1 f 1; HINCRBY k f 1",
        "HSETEX k PX 50 FIELDS 1 f 1; HDEL k f",
        "HSETEX k PX 50 FIELDS 1 f 1; HSETEX k KEEPTTL FIELDS 1 f 2",
    ] {
        for (level, has_home, is_new) in [(4, false, false), (5, true, false), (5, false, true)] {
            let mut world = World::new(1, true);
            (world.policy.shipped_level, world.policy.has_home) = (FormatLevel(level), has_home);
            let effects = [ship(world.at(100), lines), world.state()].concat();
            let needed = effects.iter().map(Effect::level).max();
            assert_eq!(needed == Some(FormatLevel::FIVE), is_new, "{lines}");
        }
    }
}

#[test]
fn a_number_that_is_set_again_and_again_leaves_no_garbage() {
    let mut world = World::new(1, true);
    ship(world.at(100), "SET k text; SET k 1");
    maintain(world.at(200));
    ship(world.at(300), "SET k 2; SET k 3");
    world.land(0);
    assert!(world.rows.keys().all(|row| row[0] != keys::GARBAGE));
    let (_, row) = world.rows.iter().find(|(row, _)| row[0] == keys::HEAD).unwrap();
    assert_eq!(decode_head(row).unwrap().garbage(), None);
}

#[test]
fn an_increment_that_survives_a_removal_keeps_the_expiry_that_followed_it() {
    for shared in ["HSET k f 5", "HSETEX k PXAT 500 FIELDS 1 f 5"] {
        let mut pair = sharing(shared);
        concurrently(&mut pair, 200, "HINCRBY k f 1; HPEXPIREAT k 900 FIELDS 1 f", "HDEL k f");
        show(&mut pair, 600, &[("HGET k f", r#""1""#), (FIELD_TIME, "[900]")]);
        show(&mut pair, 900, &[("EXISTS k", "0")]);
        leave_no_row(pair, 1000);
    }
}

#[test]
fn an_expiry_of_a_counter_is_kept_only_from_level_6() {
    for level in [FormatLevel::FIVE, FormatLevel::SIX] {
        let mut world = World::new(1, true);
        world.policy.shipped_level = level;
        let effects = ship(world.at(100), "HINCRBY k f 1; HPEXPIREAT k 900 FIELDS 1 f");
        let needed = effects.iter().map(Effect::level).max();
        assert_eq!(needed == Some(FormatLevel::SIX), level == FormatLevel::SIX);
    }
}

//! The rows that `FT.SEARCH` reads at two sizes of an index, and its timeout.

use super::search::search_as;
use super::world::World;
use crate::txn::PARTIAL_KEY_EXPIRY_MS;

const SIZES: [usize; 2] = [300, 3000];
const ADMIN: &str = "~* &* +@all";

fn indexed(size: usize, synced: bool) -> World {
    let mut world = World::new(1, synced);
    world.ft("FT.CREATE i PREFIX 1 p: SCHEMA t TAG n NUMERIC tie NUMERIC rare NUMERIC");
    world.fill(size, |key| format!("HSET p:{key:04} t t{} n {key} tie {}", key % 3, key % 2));
    world.cmd("HSET p:0007 rare 1");
    world
}

/// The total of a search, and the rows that it read.
fn cost(world: &mut World, rules: &str, query: &str) -> (usize, usize) {
    let reply = search_as(std::slice::from_mut(world), rules, &format!("{query} NOCONTENT"));
    let total = reply.split(['[', ' ', ']']).nth(1).and_then(|total| total.parse().ok());
    (total.unwrap_or_else(|| panic!("{query:.80}: {reply}")), world.rows_read)
}

/// Asserts that a search reads the same few rows at both sizes, and returns its totals.
fn constant(worlds: &mut [World; 2], rules: &str, query: &str) -> [usize; 2] {
    let [small, large] = worlds.each_mut().map(|world| cost(world, rules, query));
    assert!(small.1 == large.1 && large.1 <= 80, "{query} as {rules}: {small:?}, {large:?}");
    [small.0, large.0]
}

#[test]
fn a_sorted_search_takes_its_page_from_the_sorted_list() {
    let mut worlds = SIZES.map(|size| indexed(size, false));
    for order in ["n", "n DESC", "tie", "tie DESC", "t", "t DESC", "rare", "rare DESC"] {
        assert_eq!(constant(&mut worlds, ADMIN, &format!("* SORTBY {order}")), SIZES);
    }
    for query in ["@n:[(100~inf] SORTBY n", "@n>100 SORTBY n DESC", "@t:{t1}~@n>9 SORTBY n"] {
        assert_eq!(constant(&mut worlds, ADMIN, &format!("{query} WITHOUTCOUNT")), [10, 10]);
        for world in &mut worlds {
            let (total, rows) = cost(world, ADMIN, query);
            assert!(total > 90 && rows <= total + 20, "{query}: {rows} rows for {total} matches");
        }
    }
    for query in ["@t:{t1}", "-@t:{t1}", "-@t:{t1} SORTBY n"] {
        assert_eq!(constant(&mut worlds, ADMIN, &format!("{query} WITHOUTCOUNT")), [10, 10]);
    }
    // The sorted list is abandoned, because hardly any of its hashes match.
    assert_eq!(cost(&mut worlds[1], ADMIN, "@rare>0 SORTBY n DESC WITHOUTCOUNT").0, 1);
    assert!(worlds[1].rows_read < 150, "{} rows", worlds[1].rows_read);
}

#[test]
fn a_search_for_all_hashes_costs_its_page_with_acl_rules_and_expiries() {
    for synced in [false, true] {
        let mut worlds = SIZES.map(|size| indexed(size, synced));
        for rules in ["~* +@all -@dangerous", "%R~p:* +@all", "~other ~p* +ft.search"] {
            assert_eq!(constant(&mut worlds, rules, "*"), SIZES);
        }
        for world in &mut worlds {
            world.cmd("PEXPIREAT p:0001 5000");
            world.cmd("PEXPIREAT p:0200 5000");
            world.cmd("HPEXPIREAT p:0201 5000 FIELDS 3 t n tie");
            world.cmd("HPEXPIREAT p:0202 5000 FIELDS 1 n");
        }
        assert_eq!(constant(&mut worlds, ADMIN, "*"), SIZES);
        for world in &mut worlds {
            cost(world.at(5000), ADMIN, "* LIMIT 0 0");
            assert!(world.needs_tick, "the total depends on an expiry");
        }
        for query in ["*", "* SORTBY n"] {
            assert_eq!(constant(&mut worlds, ADMIN, query), SIZES.map(|size| size - 3));
        }
    }
}

#[test]
fn an_unsynced_count_reads_only_hashes_that_are_expired_or_partly_restored() {
    let mut worlds = SIZES.map(|size| {
        let mut world = indexed(size, false);
        world.fill(size, |key| format!("PEXPIREAT p:{key:04} 5000"));
        world
    });
    assert_eq!(constant(&mut worlds, ADMIN, "*"), SIZES);
    let [small, large] = &mut worlds;
    assert_eq!(large.at(5000).ft("FT.SEARCH i *"), "[0]");
    small.entry(|txn| {
        let mut key = txn.load(&bytes::Bytes::from("p:0200")).unwrap();
        txn.set_expiry_or_mark(&mut key, PARTIAL_KEY_EXPIRY_MS);
        txn.save(key);
        txn.update_indexes().unwrap();
    });
    assert!(small.ft("FT.SEARCH i *").starts_with("LOADING"));
}

fn repeated(count: usize, operator: &str, operand: impl Fn(usize) -> String) -> String {
    (0..count).map(operand).collect::<Vec<_>>().join(operator)
}

#[test]
fn overlapping_ranges_read_as_many_rows_as_one_range() {
    for size in SIZES {
        let mut world = indexed(size, false);
        for (many, one) in [
            (repeated(4096, "|", |at| format!("@n:[{at}~inf]")), "@n>=0"),
            (repeated(4096, "~", |at| format!("@n:[{}~200]", at % 100)), "@n:[99~200]"),
            (repeated(1024, "|", |at| format!("(@t:{{t1}}~@n>{at})")), "@t:{t1}~@n>0"),
            (repeated(2048, "|", |_| "@t:{t*}".to_owned()), "@t:{t*}"),
        ] {
            assert_eq!(cost(&mut world, ADMIN, &many), cost(&mut world, ADMIN, one), "{one}");
        }
    }
}

#[test]
fn a_search_stops_at_its_timeout_if_it_asks_to_fail() {
    let mut world = indexed(SIZES[0], false);
    // These branches differ in two ranges, so they cannot be joined.
    let slow = repeated(512, "|", |at| format!("(@n>=-{at}~@tie>=-{at})"));
    let (total, rows) = cost(&mut world, ADMIN, &slow);
    assert!(total == SIZES[0] && rows > 100_000, "{total} matches, {rows} rows");
    for options in ["TIMEOUT 1", "TIMEOUT 0 ON_TIMEOUT FAIL", "TIMEOUT 600000 ON_TIMEOUT FAIL"] {
        assert_eq!(cost(&mut world, ADMIN, &format!("{slow} {options}")).0, total, "{options}");
    }
    let reply = world.ft(&format!("FT.SEARCH i {slow} TIMEOUT 1 ON_TIMEOUT FAIL"));
    assert!(reply.starts_with("ERR Timeout limit was reached"), "{reply}");
    assert!(world.rows_read < rows / 2, "{} of {rows} rows", world.rows_read);
}

#[test]
fn a_search_stops_at_its_timeout_while_it_loads_its_page() {
    let mut world = indexed(50, false);
    let fields = repeated(1000, " ", |at| format!("f{at} v"));
    world.fill(50, |key| format!("HSET p:{key:04} {fields}"));
    let reply = world.ft("FT.SEARCH i * LIMIT 0 50 TIMEOUT 1 ON_TIMEOUT FAIL");
    assert!(reply.starts_with("ERR Timeout limit was reached"), "{reply:.80}");
}

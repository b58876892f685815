//! Concurrent writes whose result surprises users, and what the conflict log says about them.

use super::world::World;
use crate::merge::LoserKind;
use flotilla_model::Effect;
use flotilla_topology::policy::FormatLevel;

type Reported = Vec<(LoserKind, String, String)>;

/// A cluster, with the entries that it has not delivered yet.
struct Side {
    world: World,
    unsent: Vec<Vec<Effect>>,
}

impl Side {
    fn pair() -> (Side, Side) {
        let side = |id| Side { world: World::new(id, true), unsent: Vec::new() };
        (side(1), side(2))
    }

    fn run(&mut self, ms: u64, line: &str) {
        self.unsent.push(self.world.at(ms).ship(line).1);
    }

    /// Delivers its entries, and returns the kind, element and value of the conflicts there.
    fn send(&mut self, to: &mut Side) -> Reported {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let losers = self.unsent.drain(..).flat_map(|entry| to.world.take(&entry).told);
        losers.map(|loser| (loser.kind, text(&loser.element), text(&loser.value))).collect()
    }
}

fn both_read(east: &mut Side, west: &mut Side, line: &str) -> String {
    assert_eq!(east.world.at(50_000).digest(50_000), west.world.at(50_000).digest(50_000));
    let reply = east.world.cmd(line);
    assert_eq!(reply, west.world.cmd(line));
    reply
}

#[test]
fn increments_after_a_firm_tombstone_are_lost_and_both_clusters_report_the_total() {
    for (level, reset, left) in
        [(4, "DEL k", "nil"), (4, "GETSET k 0", "\"0\""), (5, "SET k x", "\"x\"")]
    {
        let (mut east, mut west) = Side::pair();
        east.world.policy.shipped_level = FormatLevel(level);
        west.run(1_000, "INCRBY k 5");
        west.send(&mut east);
        east.run(20_000, reset);
        (0..20).for_each(|step| west.run(22_000 + step, "INCR k"));
        let at_east = west.send(&mut east);
        assert_eq!(at_east.last(), Some(&(LoserKind::Floor, String::new(), "25".to_owned())));
        assert_eq!(east.send(&mut west), [(LoserKind::Replaced, String::new(), "25".to_owned())]);
        assert_eq!(both_read(&mut east, &mut west, "GET k"), left, "{reset}");
    }
}

#[test]
fn a_reset_is_a_conflict_only_for_unseen_increments_before_it() {
    for (ms, lost) in
        [(19_000, vec![(LoserKind::Floor, String::new(), "25".to_owned())]), (21_000, vec![])]
    {
        let (mut east, mut west) = Side::pair();
        west.run(1_000, "INCRBY k 5");
        west.send(&mut east);
        east.run(20_000, "GETSET k 0");
        west.run(ms, "INCRBY k 20");
        assert_eq!(west.send(&mut east), lost);
        assert_eq!(east.send(&mut west).len(), lost.len());
    }
}

#[test]
fn a_reset_that_has_seen_every_increment_is_no_conflict() {
    let (mut east, mut west) = Side::pair();
    west.run(1_000, "INCRBY k 5");
    west.send(&mut east);
    east.run(20_000, "DEL k");
    assert_eq!(east.send(&mut west), []);
    west.run(22_000, "INCRBY k 20");
    assert_eq!(west.send(&mut east), []);
    assert_eq!(both_read(&mut east, &mut west, "GET k"), "\"20\"");
}

/// The two ways to reset a counter that the manual recommends.
#[test]
fn subtracting_or_resetting_a_hash_field_keeps_unseen_increments() {
    for (add, reset, read) in [
        ("INCRBY k", "DECRBY k 5", "GET k"),
        ("HINCRBY k f", "HSET k f 0", "HGET k f"),
        ("HINCRBY k f", "HDEL k f", "HGET k f"),
    ] {
        let (mut east, mut west) = Side::pair();
        west.run(1_000, &format!("{add} 5"));
        west.send(&mut east);
        east.run(20_000, reset);
        west.run(22_000, &format!("{add} 20"));
        assert_eq!((west.send(&mut east), east.send(&mut west)), (vec![], vec![]));
        assert_eq!(both_read(&mut east, &mut west, read), "\"20\"", "{reset}");
    }
}

#[test]
fn a_push_survives_a_later_trim_that_empties_the_list() {
    let (mut east, mut west) = Side::pair();
    east.run(1_000, "RPUSH q a b");
    east.send(&mut west);
    west.run(2_000, "RPUSH q c");
    east.run(3_000, "LTRIM q 1 0");
    assert_eq!(east.world.cmd("EXISTS q"), "0");
    west.send(&mut east);
    east.send(&mut west);
    assert_eq!(both_read(&mut east, &mut west, "LLEN q"), "1");
    assert_eq!(both_read(&mut east, &mut west, "LINDEX q 0"), "\"c\"");
}

#[test]
fn a_list_that_is_too_long_to_empty_by_element_is_still_emptied() {
    let (mut world, key) = (World::new(1, true), "q".repeat(60_000));
    (0..4).for_each(|_| drop(world.cmd(&format!("RPUSH {key}{}", " x".repeat(100)))));
    assert_eq!(world.cmd(&format!("LLEN {key}")), "400");
    world.cmd(&format!("LTRIM {key} 1 0"));
    assert_eq!(world.cmd(&format!("EXISTS {key}")), "0");
}

#[test]
fn fields_that_expired_elsewhere_despite_a_renewal_are_named() {
    for renewal in ["PEXPIREAT h 90000", "PERSIST h"] {
        let (mut east, mut west) = Side::pair();
        east.run(1_000, "HSET h cart 3 user ann");
        east.run(1_001, "PEXPIREAT h 10000");
        east.send(&mut west);
        east.run(2_000, renewal);
        west.run(20_000, "HSET h seen 1");
        west.run(20_001, "PEXPIREAT h 80000");
        let lost = |name: &str, value: &str| (LoserKind::Replaced, name.into(), value.into());
        assert_eq!(west.send(&mut east), [lost("cart", "3"), lost("user", "ann")]);
        assert_eq!(east.send(&mut west), [(LoserKind::Expiry, String::new(), String::new())]);
        assert_eq!(both_read(&mut east, &mut west, "HGETALL h"), "{\"seen\"=\"1\"}");
    }
}

#[test]
fn a_key_that_expired_everywhere_and_is_written_again_is_no_conflict() {
    let (mut east, mut west) = Side::pair();
    east.run(1_000, "HSET h cart 3");
    east.run(1_001, "PEXPIREAT h 10000");
    east.send(&mut west);
    west.run(20_000, "HSET h seen 1");
    west.run(20_001, "PEXPIREAT h 80000");
    assert_eq!(west.send(&mut east), []);
}

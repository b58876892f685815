//! Trims by range deletes: what they cost, and that they leave the rows of single removals.

use super::redis::Rng;
use super::world::World;
use crate::txn::ranks::skip_ok;
use crate::txn::trim::ROW_BY_ROW_MAX;
use flotilla_topology::policy::FormatLevel;

const FEW: usize = ROW_BY_ROW_MAX as usize;

/// A world that trims by range, and one that removes row by row, with a list and a stream.
fn worlds(list: usize, stream: usize) -> [World; 2] {
    let mut world = World::new(1, false);
    for _ in 0..list / 100 {
        world.cmd(&format!("RPUSH l{}", " v".repeat(100)));
    }
    for number in 1..=stream {
        world.cmd(&format!("XADD x {number}-1 f v"));
    }
    world.land(0);
    let mut single = World::new(1, false);
    (single.rows, single.clock) = (world.rows.clone(), world.clock);
    single.policy.level = FormatLevel::FOUR;
    [world, single]
}

#[track_caller]
fn assert_same(worlds: &mut [World; 2], lines: &[&str]) {
    for line in lines {
        let [one, other] = worlds.each_mut().map(|world| world.cmd(line));
        assert_eq!(one, other, "{line}");
    }
    worlds.iter_mut().for_each(|world| world.land(0));
    assert!(worlds[0].rows == worlds[1].rows, "{lines:?}");
}

#[test]
fn a_list_has_the_rows_of_single_removals() {
    let (worlds, mut rng) = (&mut worlds(7 * FEW, 0), Rng::new(1));
    worlds[0].flight_max = 8;
    for (head, tail) in [(FEW, 0), (0, FEW), (FEW, FEW), (FEW, 1), (1, FEW)] {
        let [head, tail] = [head, tail].map(|many| many + rng.roll(1 + many / 40));
        let line = format!("LTRIM l {} -{}", head + 1, tail + 1);
        assert_same(worlds, &[&line, "LPUSH l a", "RPUSH l z", "LINDEX l 900", "LRANGE l -3 -1"]);
    }
}

#[test]
fn a_stream_has_the_rows_of_single_removals() {
    let worlds = &mut worlds(0, 25_000);
    worlds[0].flight_max = 8;
    for line in [
        "XTRIM x MINID 10",
        "XTRIM x MINID 0",
        "XTRIM x MINID 4500-1",
        "XTRIM x MAXLEN 16000",
        "XADD x MAXLEN 5000 30000-1 f v",
        "XADD x MINID 40000 30001-1 f v",
    ] {
        assert_same(worlds, &[line, "XINFO STREAM x"]);
    }
}

#[test]
fn a_trim_and_the_commands_after_it_read_few_rows() {
    let [world, _] = &mut worlds(5 * FEW, 2 * FEW);
    world.flight_max = 8;
    for line in ["XTRIM x MAXLEN 10", "XRANGE x - +", "LTRIM l 18000 -2", "LPOP l", "RPOP l"] {
        let reply = world.cmd(line);
        // In tests a sixteenth of all entries start a block of the highest level.
        assert!(world.rows_read < FEW / 2, "{line}: {reply} after {} rows", world.rows_read);
    }
    assert_eq!([world.cmd("LLEN l"), world.cmd("XLEN x")], ["2397", "10"]);
}

#[test]
fn a_failed_read_is_not_skipped_on_the_way_to_a_bound() {
    let rows = [Ok(0), Err(std::io::Error::other("disk")), Ok(2), Ok(3)];
    assert!(skip_ok(rows.into_iter(), 3).map(Result::ok).eq([None, Some(3)]));
}

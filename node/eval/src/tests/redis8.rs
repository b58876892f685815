//! Commands and options that Redis 7.4 to 8.4 added to strings and streams.

use super::redis::Rng;
use super::world::{World, show};
use crate::admission::admit;
use crate::{Awaited, ClaimCheck, StreamWait};
use bytes::Bytes;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::policy::{FormatLevel, Policy};

/// Commands with the replies of Redis 8.8.0. Each paragraph starts without keys.
const RECORDED: &str = include_str!("redis8_replies.txt");

fn command(line: &str) -> Command {
    Command::parse(line.split(' ').map(|word| Bytes::from(word.to_owned())).collect()).unwrap()
}

/// A reply in the shape of RESP2, without quotes.
fn text(reply: Reply) -> String {
    let Reply::Keyed(streams) = reply else { return show(&reply).replace('"', "") };
    let pairs = streams.into_iter().map(|(key, entries)| Reply::Array(vec![key, entries]));
    text(Reply::Array(pairs.collect()))
}

/// A namespace that is unsynced, one with a home, and one without.
pub(super) fn worlds() -> [World; 3] {
    [(false, false), (true, true), (true, false)].map(|(synced, has_home)| {
        let mut world = World::new(1, synced);
        world.at(1000).policy.has_home = has_home;
        world
    })
}

#[test]
fn replies_are_those_recorded_from_redis_8_and_a_peer_converges() {
    for paragraph in RECORDED.split("\n\n") {
        for mut world in worlds() {
            let mut peer = World::new(2, true);
            peer.policy.has_home = world.policy.has_home;
            for step in paragraph.lines() {
                let (line, expected) = step.split_once(" => ").unwrap();
                let (reply, effects) = world.ship(line);
                assert_eq!(text(reply), expected, "{line}");
                peer.take(&effects);
            }
            if world.synced.is_on() {
                assert_eq!(world.digest(2000), peer.digest(2000), "{paragraph}");
            }
        }
    }
}

#[test]
fn later_commands_need_format_level_4_in_their_own_cluster_only() {
    for line in ["MSETEX 1 a 1", "XDELEX s IDS 1 1", "XACKDEL s g IDS 1 1"] {
        let mut policy = Policy::UNRESTRICTED;
        policy.shipped_level = FormatLevel::THREE;
        assert_eq!(admit(&policy, &command(line)), Ok(()));
        policy.level = FormatLevel::THREE;
        assert!(show(&admit(&policy, &command(line)).unwrap_err()).contains("format level 4"));
    }
}

#[test]
fn acked_keeps_a_late_entry_of_another_cluster() {
    let (mut east, mut west) = (World::new(1, true), World::new(2, true));
    west.take(&east.ship("XGROUP CREATE s g 0 MKSTREAM").1);
    east.cmd("XADD s 5 f v");
    east.cmd("XREADGROUP GROUP g c NOACK STREAMS s >");
    east.take(&west.ship("XADD s 3 f v").1);
    assert_eq!(east.cmd("XDELEX s ACKED IDS 2 3 5"), "[2 1]");
    east.cmd("XREADGROUP GROUP g c STREAMS s >");
    assert_eq!(east.cmd("XACKDEL s g ACKED IDS 1 3"), "[1]");
}

#[test]
fn random_options_delete_exactly_the_entries_that_the_reply_reports() {
    let (mut rng, mut deleted) = (Rng::new(1), 0);
    for _ in 0..500 {
        let mut world = World::new(1, false);
        world.cmd("XADD s 1 f v");
        let parts = ["IDS 1 1", "IDS 2 1", "IDS", "ACKED", "DELREF", "2", "-1", "x"];
        let options: Vec<_> = (0..=rng.roll(3)).map(|_| rng.pick(&parts)).collect();
        let reply = world.cmd(&format!("XDELEX s {}", options.join(" ")));
        assert_eq!(world.cmd("XLEN s") == "0", reply.starts_with("[1"), "{options:?}: {reply}");
        deleted += usize::from(reply.starts_with("[1"));
    }
    assert!(deleted > 0);
}

#[test]
fn a_read_claims_the_longest_idle_entries_before_new_ones() {
    for mut world in worlds() {
        for id in 1..=6 {
            world.cmd(&format!("XADD s {id} f v"));
        }
        world.cmd("XGROUP CREATE s g 0");
        world.cmd("XREADGROUP GROUP g c COUNT 4 STREAMS s >");
        let read = "XREADGROUP GROUP g d COUNT 3 CLAIM 500 STREAMS s >";
        let check = ClaimCheck::of(&command(read)).unwrap().command(&Bytes::from("s"));
        let has_idle = |world: &mut World| {
            world.entry(|txn| crate::command(txn, &check).unwrap()).0 != Reply::Array(Vec::new())
        };
        assert!(!has_idle(&mut world));
        world.at(1500).cmd("XCLAIM s g c 0 1");
        world.at(1900).cmd("XCLAIM s g c 0 4");
        world.cmd("XDEL s 2");
        assert!(has_idle(&mut world));
        let claimed = "[[s [[3-0 [f v] 1000 1] [1-0 [f v] 500 2] [5-0 [f v] 0 0]]]]";
        assert_eq!(text(world.at(2000).ship(read).0), claimed);
        let pending = "[[1-0 d 0 3] [2-0 c 1000 1] [3-0 d 0 2] [4-0 c 100 2] [5-0 d 0 1]]";
        assert_eq!(text(world.ship("XPENDING s g - + 9").0), pending);
    }
}

#[test]
fn a_blocking_read_of_the_last_entry_waits_for_any_entry() {
    let mut read = command("XREAD BLOCK 0 STREAMS a b + $");
    let resolving = StreamWait::resolving(&read).unwrap();
    let (reply, _) = World::new(1, false).entry(|txn| crate::command(txn, &resolving).unwrap());
    assert_eq!(StreamWait::resolve(&mut read, reply), Reply::NullArray);
    assert_eq!(read, command("XREAD BLOCK 0 STREAMS a b + 0-0"));
    assert_eq!(Awaited::stream_waits(&read)[0], StreamWait::After([0; 16]));
}

//! Hash field expiry with real processes: at every replica, in WATCH, and between clusters.

use crate::harness::{Demo, Redis, light};

const FAR: &str = "4000000000000";

#[test]
fn fields_expire_at_every_replica_and_a_renewal_crosses_a_partition() {
    let _machine = light();
    let demo = Demo::start(&["--rtt", "5ms"]);
    let mut east: Vec<Redis> = (0..3).map(|node| demo.redis("east", node)).collect();
    let mut west = demo.redis("west", 0);
    east[0].becomes(&["HSETEX", "h", "PXAT", FAR, "FIELDS", "2", "a", "1", "b", "2"], "1");
    west.becomes(&["HPEXPIRETIME", "h", "FIELDS", "2", "a", "b"], &format!("{FAR} {FAR}"));

    // Once one node has seen a field expire, no other node shows it.
    for first in 0..3 {
        east[first].call(&["HSETEX", "h", "PX", "50", "FIELDS", "1", "short", "v"]);
        east[first].becomes(&["HGET", "h", "short"], "nil");
        for node in &mut east {
            assert_eq!(node.call(&["HLEN", "h"]), "2");
        }
    }

    east[0].call(&["HSETEX", "watched", "PX", "500", "FIELDS", "1", "f", "v"]);
    east[1].call(&["WATCH", "watched"]);
    let was_there = east[1].call(&["EXISTS", "watched"]) == "1";
    east[0].becomes(&["EXISTS", "watched"], "0");
    east[1].call(&["MULTI"]);
    east[1].call(&["PING"]);
    let executed = east[1].call(&["EXEC"]) != "nil";
    assert!(!(was_there && executed), "the watched field expired");

    // East sees both fields expire. West renews one of them later, without having seen that.
    demo.ctl(&["cut", "east", "west"]);
    assert_eq!(east[0].call(&["HPEXPIRE", "h", "50", "FIELDS", "2", "a", "b"]), "1 1");
    east[0].becomes(&["EXISTS", "h"], "0");
    assert_eq!(west.call(&["HPERSIST", "h", "FIELDS", "1", "b"]), "1");
    demo.ctl(&["heal"]);
    for node in east.iter_mut().chain([&mut west]) {
        node.becomes(&["HGETALL", "h"], "b 2");
    }
    demo.tombstones_are_collected();
    demo.verify_equal();
    demo.stop();
}

//! Clients that learn of a large command from an invalidation or a keyspace notification.

use super::{call, fill};
use crate::harness::{Connection, Demo, Redis, light};

const READ: &str = "ZCARD {k}live";

/// Reads as a client-side cache does, only after an invalidation, until it has the new value.
fn follow_invalidations(address: &str) {
    let mut cache = Connection::new(address);
    cache.call("HELLO 3");
    assert_eq!(cache.call("CLIENT TRACKING ON"), "OK");
    loop {
        let (mut frame, mut is_valid) = (cache.call(READ), true);
        while frame.starts_with("invalidate") {
            (frame, is_valid) = (cache.frame(), false);
        }
        if frame == "4500" {
            return;
        }
        assert_eq!(frame, "1");
        assert!(!is_valid || cache.frame().starts_with("invalidate"));
    }
}

#[test]
fn caches_and_subscribers_of_both_regions_end_with_the_new_value() {
    let _machine = light();
    let demo = Demo::start(&["--nodes", "1", "--partitions", "1", "--rtt", "2ms"]);
    let [east, west] = ["east", "west"].map(|name| demo.address(name, 0, "resp"));
    fill(&east, ("ZADD {k}new", "# m#"), 4_500, 500);
    assert_eq!(call(&east, "ZADD {k}live 0 old"), "1");
    Redis::new(&west).becomes(&["ZCARD", "{k}live"], "1");
    std::thread::scope(|scope| {
        for (address, event) in [(&east, " rename_to"), (&west, " zadd")] {
            Redis::new(address).becomes(&["CONFIG", "SET", "notify-keyspace-events", "KA"], "OK");
            let mut subscriber =
                Connection::subscribed(address, "SUBSCRIBE __keyspace@0__:{k}live");
            scope.spawn(move || follow_invalidations(address));
            scope.spawn(move || {
                let frame = subscriber.frame();
                assert!(frame.ends_with(event), "{frame}");
                assert_eq!(call(address, READ), "4500");
            });
        }
        assert_eq!(call(&east, "RENAME {k}new {k}live"), "OK");
    });
    demo.stop();
}

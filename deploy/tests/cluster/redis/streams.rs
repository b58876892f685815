//! Streams with real processes: blocking reads while a leader dies, and two datacenters.

use crate::harness::{Demo, LEVEL_UNKNOWN, light, shared};
use crate::redis::blocking::{NODES, waiter};

#[test]
fn blocked_stream_readers_outlive_their_leader() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east"]);
    demo.redis("east", 0).accepts(&["XLEN", "s"], LEVEL_UNKNOWN);
    let leader = demo.leader_of("east", "s");
    let (first, second) = ((leader + 1) % NODES, (leader + 2) % NODES);
    let mut writer = demo.redis("east", second);
    assert_eq!(writer.call(&["XADD", "s", "1-1", "f", "old"]), "1-1");
    let readers =
        [first, second].map(|node| waiter(&demo, "east", node, "XREAD BLOCK 0 STREAMS s $"));
    let name = demo.cluster("east")["nodes"][leader]["name"].as_str().expect("a name").to_owned();
    demo.ctl(&["kill", &name]);
    writer.becomes(&["SET", "probe{s}", "x"], "OK");
    assert_eq!(writer.call(&["XADD", "s", "2-1", "f", "new"]), "2-1");
    for reader in readers {
        assert_eq!(reader.join().expect("it is served"), "s 2-1 f new");
    }
    // No write wakes a client that waits for an entry to become idle.
    writer.call(&["XGROUP", "CREATE", "s", "g", "1-1"]);
    writer.call(&["XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">"]);
    let claimed = writer.call(&[
        "XREADGROUP",
        "GROUP",
        "g",
        "d",
        "BLOCK",
        "0",
        "CLAIM",
        "200",
        "STREAMS",
        "s",
        ">",
    ]);
    assert!(claimed.starts_with("s 2-1 f new "), "{claimed}");
    demo.ctl(&["restart", &name]);
    demo.redis("east", leader).becomes(&["XLEN", "s"], "2");
    demo.stop();
}

#[test]
fn streams_are_united_between_datacenters() {
    let demo = shared::TWO_REGIONS.take();
    let [mut east, mut west] = ["east", "west"].map(|cluster| demo.redis(cluster, 0));
    for redis in [&mut east, &mut west] {
        redis.accepts(&["XDEL", "s", "1"], LEVEL_UNKNOWN);
    }
    let reader = waiter(&demo, "west", 1, "XREAD BLOCK 0 STREAMS s $");
    assert_eq!(east.call(&["XADD", "s", "1-1", "f", "v"]), "1-1");
    assert_eq!(reader.join().expect("it is served"), "s 1-1 f v");
    let mut ids = std::collections::BTreeSet::new();
    for _ in 0..10 {
        ids.extend([&mut east, &mut west].map(|redis| redis.call(&["XADD", "s", "9-*", "f", "v"])));
    }
    assert_eq!(ids.len(), 20, "{ids:?}");
    east.becomes(&["XLEN", "s"], "21");
    assert_eq!(east.call(&["XTRIM", "s", "MAXLEN", "5"]), "16");
    west.becomes(&["XRANGE", "s", "-", "+"], &east.call(&["XRANGE", "s", "-", "+"]));
    west.call(&["XGROUP", "CREATE", "s", "g", "0"]);
    east.becomes(&["XINFO", "GROUPS", "s"], &west.call(&["XINFO", "GROUPS", "s"]));
    demo.verify_equal();
}

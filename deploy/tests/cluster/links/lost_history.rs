//! Without a home, a fenced cluster has the only copy of writes that their own cluster has lost.

use crate::harness::{Demo, light, run};

const READS: &str = "GET order; SMEMBERS admins; GET visits; EXISTS session stale; DBSIZE";

fn three_regions() -> Demo {
    let args = ["--datacenters", "east,west,north", "--nodes", "1", "--partitions", "2"];
    let demo = Demo::start(&[&args[..], &["--rtt", "10ms"]].concat());
    let mut west = demo.redis("west", 0);
    west.becomes(&["SET", "session", "s"], "OK");
    run(&mut west, "SET stale v; SADD admins ann; INCRBY visits 2");
    demo.verify_equal();
    demo
}

/// West's last writes reach only north, which east hears for longer. Then `lose_west` kills west
/// with its disks, north dies too, and east fences both.
fn keeps_the_last_writes(demo: Demo, lose_west: impl FnOnce(&Demo)) {
    let (mut east, mut north) = (demo.redis("east", 0), demo.redis("north", 0));
    demo.ctl(&["cut", "west", "east"]);
    let writes = "SET order paid; SADD admins bob; INCRBY visits 5; DEL session";
    assert_eq!(run(&mut demo.redis("west", 0), writes), "OK; 1; 7; 1");
    for (read, reply) in [("GET order", "paid"), ("SCARD admins", "2"), ("GET visits", "7")] {
        north.becomes(&Vec::from_iter(read.split(' ')), reply);
    }
    north.becomes(&["EXISTS", "session"], "0");
    run(&mut north, "SET {order}later v; SET {session}later v");
    east.becomes(&["EXISTS", "{order}later", "{session}later"], "2");
    lose_west(&demo);
    demo.ctl(&["kill", "north"]);
    demo.ctl(&["heal"]);
    for lost in ["west", "north"] {
        demo.does(&["link", "fence", lost, "--cluster", "east", "--force"]);
    }
    assert_eq!(run(&mut east, "DEL stale {order}later {session}later"), "3");
    demo.has_collected("east");

    demo.restart_west();
    demo.does_when_possible(&["link", "rejoin", "west"]);
    demo.ctl(&["restart", "north"]);
    demo.status_says("flotilla link rejoin north");
    demo.does_when_possible(&["link", "rejoin", "north"]);
    demo.verify_equal();
    for region in ["east", "west", "north"] {
        assert_eq!(run(&mut demo.redis(region, 0), READS), "paid; ann bob; 7; 0; 3", "{region}");
    }
    demo.tombstones_are_collected();
    demo.stop();
}

#[test]
fn a_rejoin_keeps_the_writes_that_a_wiped_cluster_has_lost() {
    let _machine = light();
    keeps_the_last_writes(three_regions(), |demo| {
        demo.kill_west().iter().for_each(|dir| std::fs::remove_dir_all(dir).unwrap());
    });
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_rejoin_keeps_the_writes_that_a_restored_cluster_has_lost() {
    let _machine = light();
    let demo = three_regions();
    demo.copy_west();
    demo.restart_west();
    demo.wait_healthy();
    keeps_the_last_writes(demo, Demo::restore_west);
}

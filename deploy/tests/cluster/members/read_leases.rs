//! Nodes that answer reads by a lease, without asking the leader, never answer anything old.

use crate::harness::{Demo, Redis, alone, eventually, metric, show, signal};

const ROUNDS: u32 = 10;

/// Reads `value` at every node in turn, until a lease has served that.
fn read_until_leased(demo: &Demo, doors: &mut [Redis], value: &str) {
    let mut read =
        || doors.iter_mut().for_each(|door| assert_eq!(door.call(&["GET", "key"]), value));
    read(); // at once: a former lease would still hold
    let cluster = demo.cluster("east");
    let of = |node: usize| metric(&cluster["nodes"][node], "flotilla_leased_reads_total");
    let leases = || (0..3).flat_map(of).sum::<f64>();
    std::thread::scope(|scope| {
        let watcher = scope.spawn(|| {
            let before = leases();
            let more = || (leases() > before).then_some(()).ok_or(format!("{before} so far"));
            eventually("a lease is used", more);
        });
        while !watcher.is_finished() {
            read();
        }
    });
}

/// Restarts each node with leases, which it must not have had.
fn opt_in(demo: &Demo) {
    for node in 0..3 {
        let ask = || demo.redis("east", node).try_call(&["CONFIG", "GET", "read-lease-ms"]);
        let setting = || ask().map(|reply| show(&reply));
        assert_eq!(setting().unwrap(), "read-lease-ms 0", "by default they weaken nothing");
        let name = format!("east-n{}", node + 1);
        let file = demo.config(&name);
        let config = std::fs::read_to_string(&file).unwrap();
        std::fs::write(file, format!("read_lease_ms = 5\n{config}")).unwrap();
        demo.ctl(&["kill", &name]);
        demo.ctl(&["restart", &name]);
        assert_eq!(eventually("it is back", setting), "read-lease-ms 5");
    }
}

#[test]
fn a_write_is_read_at_once_at_nodes_that_held_a_lease() {
    let _machine = alone();
    let demo = Demo::start(&["--datacenters", "east"]);
    opt_in(&demo);
    let mut doors: Vec<Redis> = (0..3).map(|node| demo.redis("east", node)).collect();
    for round in 0..ROUNDS {
        let (value, door) = (round.to_string(), &mut doors[round as usize % 3]);
        door.becomes(&["SET", "key", &value], "OK");
        read_until_leased(&demo, &mut doors, &value);
    }
    // Nor does a key end sooner or later than it should, though a lease's clock is not the leader's.
    let now = flotilla_base::clock::wall_ms;
    for door in &mut doors {
        let end = now() + 500;
        door.call(&["SET", "key", "there", "PXAT", &end.to_string()]);
        let mut asked = now();
        while door.call(&["GET", "key"]) == "there" {
            assert!(asked <= end, "it is there {} ms after its end", asked - end);
            // Not near the end, where it would bring the leader's clock.
            if asked + 100 < end {
                let left: i64 = door.call(&["PTTL", "key"]).parse().expect("a number");
                assert!(now() + left.max(0).unsigned_abs() >= end, "{left} ms are too few");
            }
            asked = now();
        }
        assert!(now() >= end, "it ended early");
    }
    demo.stop();
}

/// A frozen majority is to the leader as if its own clocks had stood still: its lease would hold.
#[test]
fn with_quorum_reads_a_leader_answers_no_read_without_its_majority() {
    let _machine = alone();
    let demo = Demo::start(&["--datacenters", "east", "--partitions", "1"]);
    let names = ["east-n1", "east-n2", "east-n3"];
    for name in names {
        demo.restart_with(name, |config| _ = config.insert("quorum_reads".into(), true.into()));
        demo.wait_healthy();
    }
    demo.redis("east", 0).becomes(&["SET", "key", "v"], "OK");
    (0..3).for_each(|node| demo.redis("east", node).becomes(&["GET", "key"], "v"));
    let leader = demo.leader_of("east", "key");
    let mut redis = demo.redis("east", leader);
    let followers = Vec::from_iter((0..3).filter(|it| *it != leader).map(|it| demo.pid(names[it])));
    assert_eq!(redis.call(&["GET", "key"]), "v");
    followers.iter().for_each(|pid| signal("-STOP", *pid));
    let read = redis.try_call(&["GET", "key"]);
    followers.iter().for_each(|pid| signal("-CONT", *pid));
    assert!(read.is_err(), "{read:?}");
    redis.becomes(&["GET", "key"], "v");
    demo.stop();
}

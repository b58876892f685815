//! `flotilla demo --load`: clients in each datacenter.

use crate::harness::{Demo, busy, eventually, light};

#[test]
fn the_load_writes_in_each_datacenter_survives_a_kill_and_can_be_stopped() {
    let _machine = busy();
    let demo = Demo::start(&["--load"]);
    let (mut east, mut west) = (demo.redis("east", 1), demo.redis("west", 1));
    west.becomes(&["EXISTS", "demo:east:0"], "1");
    east.becomes(&["EXISTS", "demo:west:0"], "1");
    assert!(east.call(&["TTL", "demo:east:0"]).parse::<i64>().unwrap() > 0);
    eventually("the live line shows throughput and lag", || {
        let output = demo.process.output();
        let shown = output.lines().any(|line| line.contains("ops/s") && line.contains("p99"));
        shown.then_some(()).ok_or(output)
    });

    // The client of east is connected to the first node, and has to move to another one.
    demo.ctl(&["kill", "east-n1"]);
    east.accepts(&["DEL", "demo:east:visits"], &[]);
    east.becomes(&["EXISTS", "demo:east:visits"], "1");
    demo.ctl(&["restart", "east-n1"]);

    demo.ctl(&["load", "off"]);
    demo.verify_equal();
    demo.stop();
}

#[test]
fn without_the_flag_the_demo_has_no_keys_until_the_load_is_turned_on() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east", "--nodes", "1"]);
    assert!(demo.cluster("east")["nodes"][0].get("sentinel").is_none(), "--no-sentinel");
    let mut redis = demo.redis("east", 0);
    assert_eq!(redis.call(&["DBSIZE"]), "0");
    demo.ctl(&["load", "on"]);
    redis.becomes(&["EXISTS", "demo:east:0"], "1");
    demo.stop();
}

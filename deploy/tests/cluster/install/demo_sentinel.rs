//! The Sentinel and forwarding ports of `flotilla demo`.

use crate::harness::{Demo, Redis, eventually, light, show};

fn assert_is_sentinel(address: &str) {
    let role = eventually(address, || Redis::new(address).try_call(&["ROLE"]));
    assert!(show(&role).starts_with("sentinel"), "{address}: {role:?}");
}

#[test]
fn each_node_has_a_sentinel_port_that_other_regions_name_and_a_restart_keeps() {
    let _machine = light();
    let demo = Demo::start_with_sentinel(&["--nodes", "1", "--partitions", "1", "--rtt", "2ms"]);
    let (east, west) = (demo.sentinel("east", 0), demo.sentinel("west", 0));
    eventually("the demo prints the ports", || {
        let output = demo.process.output();
        let is_shown = |address: &str| output.contains(&format!("Sentinel at {address}"));
        if is_shown(&east) && is_shown(&west) { Ok(()) } else { Err(output) }
    });
    assert_is_sentinel(&west);

    demo.does_when_possible(&["namespace", "home", "default", "east"]);
    let mut sentinel = Redis::new(&west);
    let home = demo.cluster("east")["nodes"][0]["resp"].as_str().unwrap().replace(':', " ");
    sentinel.becomes(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"], &home);
    eventually("west lists the Sentinel of east", || {
        let listed = sentinel.call(&["SENTINEL", "SENTINELS", "mymaster"]);
        listed.contains(&east.replace(':', " port ")).then_some(()).ok_or(listed)
    });

    let forwarding = demo.address("east", 0, "forwarding");
    demo.ctl(&["kill", "east-n1"]);
    assert!(std::net::TcpStream::connect(&east).is_err(), "a dead node refuses connections");
    demo.ctl(&["restart", "east-n1"]);
    demo.ctl(&["add-node", "east"]);
    assert_eq!(demo.sentinel("east", 0), east);
    assert_is_sentinel(&east);
    assert_is_sentinel(&demo.sentinel("east", 1));
    for address in [forwarding, demo.address("east", 1, "forwarding")] {
        Redis::new(&address).becomes(&["PING"], "PONG");
    }
}

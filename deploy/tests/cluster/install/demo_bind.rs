//! `flotilla demo --bind`. An open port is one that also answers at 127.0.0.2.

use crate::harness::{Demo, Redis, flotilla, http_get, light, output_text, words};
use std::net::TcpStream;

fn elsewhere(address: &str) -> String {
    address.replace("127.0.0.1:", "127.0.0.2:")
}

#[test]
fn an_open_demo_warns_and_serves_clients_and_dashboards_but_no_internal_port() {
    let _machine = light();
    let demo =
        Demo::start_with_sentinel(&words("--bind 0.0.0.0 --nodes 1 --partitions 1 --rtt 2ms"));
    assert!(demo.process.output().contains("warning: this demo is open"));
    let at = |region, port| elsewhere(&demo.address(region, 0, port));
    assert_eq!(Redis::new(&at("east", "resp")).call(&["SET", "k", "v"]), "OK");
    for port in ["resp", "forwarding"] {
        Redis::new(&at("west", port)).becomes(&["GET", "k"], "v");
    }
    let slots = Redis::new(&at("east", "cluster_resp")).call(&["CLUSTER", "SLOTS"]);
    assert!(slots.contains("127.0.0.1"), "{slots}");
    assert_eq!(Redis::new(&elsewhere(&demo.sentinel("east", 0))).call(&["PING"]), "PONG");
    assert!(demo.address("east", 0, "api").starts_with("127.0.0.1:"));
    let dashboard = elsewhere(demo.cluster("east")["pd"][0]["http"].as_str().unwrap());
    for (address, path) in [(at("east", "api"), "/get?key=k"), (dashboard, "/")] {
        assert_eq!(http_get(&address, path).unwrap().0, 200, "{address}");
    }
    let pd = elsewhere(demo.cluster("east")["pd"][0]["rpc"].as_str().unwrap());
    for address in [pd, at("east", "http")] {
        assert!(TcpStream::connect(&address).is_err(), "{address} is open");
    }
    demo.ctl(&["add-node", "east"]);
    Redis::new(&elsewhere(&demo.address("east", 1, "resp"))).becomes(&["GET", "k"], "v");
    demo.stop();
}

#[test]
fn an_address_without_loopback_is_refused() {
    for address in ["127.0.0.2", "localhost"] {
        let refused = flotilla(&["demo", "--bind", address]);
        assert_eq!(refused.status.code(), Some(2));
        assert!(output_text(&refused).contains("or with 0.0.0.0 on all addresses"), "{address}");
    }
}

//! The ACL user that the manual gives to Sentinel clients.

use super::{FIND, addresses};
use crate::harness::{Connection, Demo, Redis, light};

const LOGIN: [&str; 3] = ["AUTH", "app", "a-long-random-password"];

/// Runs the manual's command with `more` rules, and waits until every node knows the user.
pub(super) fn create(demo: &Demo, more: &[&str]) {
    let manual = std::fs::read_to_string("../docs/develop/discovery.md").unwrap();
    let line = manual.lines().find(|line| line.starts_with("ACL SETUSER")).expect("the user");
    let words: Vec<&str> = line.split(' ').chain(more.iter().copied()).collect();
    demo.redis("east", 0).becomes(&words, "OK");
    for address in [addresses(demo, "east"), addresses(demo, "west")].concat() {
        Redis::new(&address).becomes(&LOGIN, "OK");
    }
}

#[test]
fn the_manuals_user_finds_the_master_checks_roles_and_hears_of_a_switch() {
    let _machine = light();
    let demo = Demo::start_with_sentinel(&["--rtt", "10ms", "--nodes", "1"]);
    // Events must reach even a user that has no channel and cannot use `default`.
    create(&demo, &["resetchannels", "namespaces=3", "default-namespace=3"]);
    let [east, west] = ["east", "west"].map(|cluster| addresses(&demo, cluster).remove(0));
    let [at_east, at_west] = [&east, &west].map(|address| address.replace(':', " "));
    let port = demo.sentinel("west", 0);
    let (mut sentinel, mut master) = (Redis::new(&port), Redis::new(&east));
    sentinel.call(&LOGIN);
    sentinel.becomes(&FIND, &at_west);
    assert!(sentinel.call(&["ROLE"]).starts_with("sentinel"));
    assert!(sentinel.call(&["INFO"]).contains("redis_mode:sentinel"));
    master.call(&LOGIN);
    assert!(master.call(&["ROLE"]).starts_with("master"));
    assert!(master.call(&["INFO", "replication"]).contains("role:master"));
    assert!(master.try_call(&["FLUSHALL"]).unwrap_err().starts_with("NOPERM"));

    let subscribers = ["SUBSCRIBE +switch-master", "PSUBSCRIBE *"].map(|request| {
        Connection::after(&port, &format!("{}\r\n{request}", LOGIN.join(" ")), ":1\r\n")
    });
    demo.moves_home(&["namespace", "home", "3", "east"]);
    for mut subscriber in subscribers {
        subscriber.reads(&format!("mymaster {at_west} {at_east}\r\n"));
    }
    assert_eq!(sentinel.call(&FIND), at_east);
    demo.stop();
}

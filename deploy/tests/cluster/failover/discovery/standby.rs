//! What a standby of `default` tells readers, and the clients of databases without a home.

use crate::harness::{Demo, light};

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_standby_serves_readers_until_its_home_dies_and_empty_databases_do_not_count() {
    let _machine = light();
    let demo = Demo::start_colocated(&["--rtt", "10ms", "--nodes", "1"]);
    demo.moves_home(&["namespace", "home", "default", "east"]);
    let mut east = demo.redis("east", 0);
    east.becomes(&["SET", "k", "v"], "OK");
    east.becomes(&["WAITDC", "1", "1000"], "1");
    let database = format!("/v1/bdbs/{}/availability?extend_check=lag", demo.cluster("west")["id"]);
    demo.route_answers("west", &database, 503, "its home is `east`");

    let file = demo.config("west-n1");
    let config = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, format!("bdbs_ignore_home = true\n{config}")).unwrap();
    demo.ctl(&["kill", "west-n1"]);
    demo.ctl(&["restart", "west-n1"]);
    demo.route_answers("west", &database, 200, "");
    demo.route_answers("west", &format!("{database}&writable=1"), 503, "its home is `east`");
    demo.route_answers("west", "/available", 200, "");

    demo.ctl(&["kill", "east"]);
    let stale = "peer `east`, namespace `default`";
    demo.route_answers("west", "/available", 503, stale);
    demo.route_answers("west", &database, 503, stale);
    demo.route_answers("west", "/available?namespace=1", 200, "");

    let mut west = demo.redis("west", 0);
    west.call(&["SELECT", "1"]);
    west.becomes(&["SET", "a", "1"], "OK");
    demo.route_answers("west", "/available", 200, "");
    demo.route_answers("west", "/available?namespace=default", 503, stale);
    assert_eq!(west.call(&["DEL", "a"]), "1");
    demo.route_answers("west", "/available", 503, stale);
}

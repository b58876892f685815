//! Clients find the node that takes their writes: Sentinel, roles and the check for "writable".

mod applications;
mod comparison;
mod standby;
mod user;

use crate::harness::{Connection, Demo, Node, Redis, light};

const WRITABLE: &str = "/available?writable=1";
const FIND: [&str; 3] = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"];

/// The plain ports of a cluster.
fn addresses(demo: &Demo, cluster: &str) -> Vec<String> {
    let nodes = demo.cluster(cluster)["nodes"].as_array().expect("nodes").clone();
    nodes.iter().map(|node| node["resp"].as_str().expect("an address").to_owned()).collect()
}

#[test]
fn a_standalone_node_names_itself_to_those_who_may_use_the_namespace() {
    let _machine = light();
    let node = Node::ready();
    let (address, own) = (node.address.clone(), format!("127.0.0.1 {}", node.port));
    let mut redis = Redis::new(&address);
    redis.becomes(&FIND, &own);
    for (name, found) in [("default", &own[..]), ("0", &own), ("15", &own), ("absent", "nil")] {
        assert_eq!(redis.call(&[FIND[0], FIND[1], name]), found, "{name}");
    }
    assert!(redis.call(&["SENTINEL", "MASTERS"]).starts_with("name mymaster ip 127.0.0.1 port"));
    assert_eq!(redis.call(&["SENTINEL", "SENTINELS", "mymaster"]), "");
    for (words, error) in [
        (&["SENTINEL", "REPLICAS", "absent"][..], "No such master"),
        (&["SENTINEL", "MASTER"], "wrong number of arguments"),
        (&["SENTINEL", "FAILOVER", "mymaster"], "unknown subcommand"),
    ] {
        assert!(redis.try_call(words).unwrap_err().contains(error), "{words:?}");
    }

    redis.call(&["ACL", "SETUSER", "app", "on", ">pw", "+@connection", "namespaces=3"]);
    redis.call(&["ACL", "SETUSER", "default", ">secret"]);
    let mut app = Redis::new(&address);
    assert!(app.try_call(&FIND).unwrap_err().starts_with("NOAUTH"));
    app.call(&["AUTH", "app", "pw"]);
    assert_eq!(app.call(&[FIND[0], FIND[1], "3"]), own);
    assert_eq!(app.call(&[FIND[0], FIND[1], "4"]), "nil");
}

#[test]
fn discovery_roles_and_checks_follow_the_home_and_its_writers_are_closed() {
    let _machine = light();
    let demo = Demo::start_colocated(&["--rtt", "10ms", "--nodes", "1"]);
    let [east, west] = ["east", "west"].map(|cluster| addresses(&demo, cluster).remove(0));
    let [at_east, at_west] = [&east, &west].map(|address| address.replace(':', " "));
    let (mut ask_east, mut ask_west) = (Redis::new(&east), Redis::new(&west));
    ask_west.becomes(&FIND, &at_west);

    let mut subscriber = Connection::after(&west, "SUBSCRIBE +switch-master", ":1\r\n");
    demo.moves_home(&["namespace", "home", "default", "east"]);
    // Switches are sampled, so a move there and back between two samples would publish nothing.
    subscriber.reads(&format!("mymaster {at_west} {at_east}\r\n"));
    ask_west.becomes(&FIND, &at_east);
    ask_east.becomes(&FIND, &at_east);
    assert!(ask_west.call(&["ROLE"]).starts_with(&format!("slave {at_east} connected")));
    assert!(ask_west.call(&["INFO", "replication"]).contains("role:slave"));
    assert!(ask_west.call(&["HELLO"]).contains("role replica"));
    assert!(ask_west.call(&["SENTINEL", "REPLICAS", "mymaster"]).contains(&west));
    assert!(ask_east.call(&["ROLE"]).starts_with("master"));
    assert_eq!(ask_west.call(&[FIND[0], FIND[1], "1"]), at_west, "database 1 has no home");
    let mut of_database = Redis::new(&west);
    assert!(of_database.call(&["HELLO"]).contains("role replica"));
    of_database.call(&["SELECT", "1"]);
    assert!(of_database.call(&["HELLO"]).contains("role master"));
    assert!(of_database.call(&["ROLE"]).starts_with("master"));
    of_database.becomes(&["SET", "a", "1"], "OK");
    demo.route_answers("east", WRITABLE, 200, "");
    demo.route_answers("west", WRITABLE, 503, "its home is `east`");
    demo.route_answers("west", "/available?writable=1&namespace=1", 200, "");
    demo.route_answers("west", "/available?writable=yes", 400, "writable");
    let database = format!("/v1/bdbs/{}/availability?extend_check=lag", demo.cluster("west")["id"]);
    demo.route_answers("west", &database, 503, "its home is `east`");
    demo.route_answers("west", &format!("{database}&writable=0"), 200, "");

    let mut writer = Connection::after(&east, "SET k v", "+OK\r\n");
    let mut blocked = Connection::after(&east, "PING\r\nBLPOP q 0", "+PONG\r\n");
    let mut idle = Connection::after(&east, "GET k", "v\r\n");
    let mut other = Connection::after(&east, "SELECT 1\r\nINCR n", ":1\r\n");
    demo.moves_home(&["switchover", "--to", "west"]);
    subscriber.reads(&format!("mymaster {at_east} {at_west}\r\n"));
    assert_eq!(writer.rest(), "");
    assert!(blocked.rest().starts_with("-READONLY"));
    idle.send_line("GET k").reads("v\r\n");
    assert!(idle.send_line("SET k w").rest().starts_with("-READONLY"));
    other.send_line("INCR n").reads(":2\r\n");
    Connection::after(&east, "SET k w", "write there\r\n").send_line("GET k").reads("v\r\n");
    ask_east.becomes(&FIND, &at_west);
    demo.route_answers("west", &database, 200, "");

    demo.ctl(&["kill", "west"]);
    ask_east.becomes(&FIND, "nil");
    assert!(!ask_east.call(&["SENTINEL", "MASTERS"]).contains("mymaster"));
    assert!(ask_east.call(&["ROLE"]).starts_with("slave ? 0 connect "));
}

//! The forwarding port has the node's users and its TLS.

use super::{assert_begins, assign_home, connect, pipelined};
use crate::harness::{Demo, ensure, eventually, light, redis_cli, words};

pub fn users_gain_no_rights(demo: &Demo) {
    let rules = "ACL SETUSER app on >pw ~app:* +@all -del namespaces=0";
    demo.redis("west", 0).becomes(&words(rules), "OK");
    let mut app = connect(demo, "west");
    assert_begins(&app.call("AUTH app wrong"), "WRONGPASS");
    assert_eq!(pipelined(&mut app, "AUTH app pw; INCR app:n"), "OK; 1");
    for denied in ["SET secret v", "DEL app:n", "WATCH secret", "BLPOP secret 1", "SELECT 1"] {
        assert_begins(&app.call(denied), "NOPERM");
    }
    let replies = pipelined(&mut app, "INCR app:n; SET secret v; INCR app:n");
    assert!(replies.starts_with("2; NOPERM") && replies.ends_with("; 3"), "{replies}");
    let replies = pipelined(&mut app, "MULTI; INCR app:n; SET secret v; EXEC");
    assert!(replies.contains("; EXECABORT"), "{replies}");

    // A long body travels apart from the rights.
    for comment in [String::new(), "x".repeat(1000)] {
        for call in ["'SET', 'secret', 'v'", "'GET', 'secret'", "'DEL', KEYS[1]"] {
            let script = format!("EVAL \"return redis.call({call}) -- {comment}\" 1 app:n");
            for commands in [format!("MULTI; {script}; EXEC"), script] {
                let replies = pipelined(&mut app, &commands);
                assert!(replies.contains("The user executing the script can't"), "{replies}");
            }
        }
    }
    assert_eq!(app.call("EVAL \"return redis.call('INCR', KEYS[1])\" 1 app:n"), "4");
    assert_eq!(connect(demo, "east").call("MGET app:n secret"), "4 nil");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_port_requires_the_tls_and_the_password_of_its_node() {
    let _machine = light();
    let demo = Demo::start(&words("--nodes 1 --partitions 1 --rtt 10ms"));
    assign_home(&demo);
    let mut authority = String::new();
    demo.restart_with("west-n1", |config| {
        let mut tls = config["tls"].as_table().unwrap().clone();
        authority.push_str(tls.remove("ca").unwrap().as_str().unwrap());
        config.insert("client_tls".into(), tls.into());
        config.insert("requirepass".into(), "secret".into());
    });
    let address: std::net::SocketAddr = demo.address("west", 0, "forwarding").parse().unwrap();
    let options = ["--tls", "--cacert", &authority, "--pass", "secret"];
    eventually("a write is acknowledged", || {
        let reply = redis_cli(address.port(), &options, "SET k v");
        ensure(reply == "OK", reply)
    });
    assert_eq!(redis_cli(address.port(), &options, "GET k"), "v");
    assert!(redis_cli(address.port(), &[], "SET k w").contains("requires TLS"));
    assert_begins(&redis_cli(address.port(), &options[..3], "SET k w"), "NOAUTH");
    assert_eq!(connect(&demo, "east").call("GET k"), "v");
    demo.stop();
}

//! Scripts and functions in a cluster: the cache across nodes, changes of leader, and the limits.

mod long;
mod memory;

use crate::harness::{Demo, Redis, eventually, light};

/// Keys in all four groups.
const KEYS: [&str; 4] = ["a", "b", "c", "d"];

#[test]
fn scripts_and_functions_work_through_every_node_and_outlive_a_leader() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east", "--partitions", "4"]);
    let mut nodes: Vec<Redis> = (0..3).map(|node| demo.redis("east", node)).collect();
    // Long enough to be forwarded without its body.
    let body = format!("return redis.call('incr', KEYS[1]) --{}", "-".repeat(1000));
    let digest = nodes[0].call(&["SCRIPT", "LOAD", &body]);
    assert_eq!(nodes[1].call(&["SCRIPT", "EXISTS", &digest, "0"]), "1 0");
    let library = "#!lua name=l\nredis.register_function('get', function(keys) \
                   return redis.call('get', keys[1]) end)";
    assert_eq!(nodes[2].call(&["FUNCTION", "LOAD", library]), "l");
    for (calls, redis) in (1..).zip(&mut nodes) {
        for key in KEYS {
            assert_eq!(redis.call(&["EVALSHA", &digest, "1", key]), calls.to_string());
            assert_eq!(redis.call(&["FCALL", "get", "1", key]), calls.to_string());
        }
    }
    let stray = nodes[0].try_call(&["EVAL", "return redis.call('set', 'b', 0)", "1", "a"]);
    assert!(stray.unwrap_err().starts_with("CROSSSLOT"));

    let rules = ["ACL", "SETUSER", "limited", "on", "nopass", "+@all", "~a"];
    assert_eq!(nodes[0].call(&rules), "OK");
    for node in 0..3 {
        let mut limited = demo.redis("east", node);
        limited.becomes(&["AUTH", "limited", "any"], "OK");
        let get = "return redis.call('get', ARGV[1])";
        assert_eq!(limited.call(&["EVAL", get, "1", "a", "a"]), "3");
        let denied = limited.try_call(&["EVAL", get, "1", "a", "{a}other"]).unwrap_err();
        assert!(denied.contains("can't access at least one of the keys"), "{denied}");
    }

    let reader = "#!lua flags=no-writes\nreturn redis.call('get', KEYS[1])";
    let reader_digest = nodes[1].call(&["SCRIPT", "LOAD", reader]);
    let readers = "#!lua name='r'\nredis.register_function{function_name='one', \
                   flags={'no-writes'}, callback=function() return 1 end}";
    assert_eq!(nodes[1].call(&["FUNCTION", "LOAD", readers]), "r");
    nodes[0].call(&["CLIENT", "PAUSE", "600000", "WRITE"]);
    let mut held = demo.redis("east", 0);
    let held = std::thread::spawn(move || held.call(&["FCALL", "get", "1", "a"]));
    assert_eq!(nodes[0].call(&["EVALSHA", &reader_digest, "1", "a"]), "3");
    nodes[0].call(&["MULTI"]);
    nodes[0].call(&["EVAL", reader, "1", "a"]);
    nodes[0].call(&["FCALL", "ONE", "1", "a"]);
    assert_eq!(nodes[0].call(&["EXEC"]), "3 1");
    eventually("a function without the flag is paused", || {
        let clients = nodes[0].call(&["INFO", "clients"]);
        clients.contains("blocked_clients:1").then_some(()).ok_or(clients)
    });
    nodes[0].call(&["CLIENT", "UNPAUSE"]);
    assert_eq!(held.join().unwrap(), "3");

    let mut waiting = demo.redis("east", 1);
    let popped = std::thread::spawn(move || waiting.call(&["BLPOP", "{a}jobs", "0"]));
    eventually("a client is blocked", || {
        let clients = nodes[1].call(&["INFO", "clients"]);
        clients.contains("blocked_clients:1").then_some(()).ok_or(clients)
    });
    nodes[2].call(&["EVAL", "redis.call('rpush', '{a}jobs', 'job')", "1", "a"]);
    assert_eq!(popped.join().unwrap(), "{a}jobs job");

    nodes[2].becomes(&["CONFIG", "SET", "lua-time-limit", "200"], "OK");
    // The node that loaded the script goes, and the new leaders have not compiled it.
    demo.ctl(&["kill", "east-n1"]);
    for key in KEYS {
        nodes[1].becomes(&["FCALL", "get", "1", key], "3");
        assert_eq!(nodes[1].call(&["EVALSHA", &digest, "1", key]), "4");
        assert_eq!(nodes[2].call(&["EVALSHA", &digest, "1", key]), "5");
    }
    assert_eq!(nodes[1].call(&["SCRIPT", "FLUSH"]), "OK");
    assert!(
        nodes[2].try_call(&["EVALSHA", &digest, "1", "a"]).unwrap_err().starts_with("NOSCRIPT")
    );
    assert_eq!(nodes[1].call(&["FUNCTION", "DELETE", "l"]), "OK");
    for key in KEYS {
        let deleted = nodes[2].try_call(&["FCALL", "get", "1", key]).unwrap_err();
        assert!(deleted.contains("Function not found"), "{deleted}");
    }

    let endless = "redis.call('del', KEYS[1]) while true do end";
    let stopped = nodes[1].try_call(&["EVAL", endless, "1", "a"]).unwrap_err();
    assert!(stopped.contains("time limit of 200 ms"), "{stopped}");
    assert_eq!(nodes[2].call(&["INCR", "a"]), "6");
    demo.stop();
}

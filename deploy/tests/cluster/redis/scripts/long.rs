//! Long scripts: they finish or can be killed, and nothing takes them for a failure.

use crate::harness::{Connection, Demo, Node, Redis, Reply, alone, busy, eventually, home_epoch};
use serde_json::Value as Json;
use std::time::{Duration, Instant};

const ENDLESS: &str = "redis.call('set', KEYS[1], 'lost') while true do end";
/// Longer than an impaired home keeps its namespace, and than a forwarded write usually waits.
const LONG: Duration = Duration::from_secs(14);

/// Sends a command to a node of east, and does not wait for the reply.
fn send(demo: &Demo, node: usize, words: &[&str]) -> Connection {
    let cluster = demo.cluster("east");
    let (_, port) = cluster["nodes"][node]["resp"].as_str().unwrap().rsplit_once(':').unwrap();
    let mut connection = Connection::open(port.parse().unwrap(), 2);
    connection.send(words);
    connection
}

fn assert_killed(mut caller: Connection) {
    let reply = caller.reply().shown();
    assert!(reply.contains("killed by user"), "{reply}");
}

fn assert_not_busy(redis: &mut Redis, family: &str) {
    let reply = redis.try_call(&[family, "KILL"]).unwrap_err();
    assert!(reply.starts_with("NOTBUSY"), "{reply}");
}

/// The leader and the term of each group of east, once all are at their preferred nodes.
fn leaders(demo: &Demo) -> Vec<Json> {
    eventually("the leaders are settled", || {
        let status: Json = demo.status_json();
        let mut clusters = status["clusters"].as_array().ok_or("no status")?.iter();
        let east = clusters.find(|it| it["map"]["name"] == "east").ok_or("no map")?;
        let groups = east["map"]["groups"].as_array().ok_or("no groups")?;
        match groups.iter().find(|it| it["leader"]["node"] != it["preferred_leader"]) {
            Some(group) => Err(group.to_string()),
            None => Ok(groups.iter().map(|it| it["leader"].clone()).collect()),
        }
    })
}

#[test]
fn a_script_deletes_100_000_keys_within_the_default_limit() {
    let _machine = busy();
    let node = Node::with_one_group();
    let mut redis = Connection::open(node.port, 2);
    let fill = "local ids, items = {}, {}
                for i = 1, 2500 do
                  ids[i] = 'cache:' .. ARGV[1] .. ':' .. i
                  items[2 * i - 1], items[2 * i] = ids[i], 'v'
                end
                redis.call('mset', unpack(items))
                return redis.call('sadd', 'tag', unpack(ids))";
    let int = |number: u32| Reply::Line(format!(":{number}").into_bytes());
    for round in 0..40 {
        assert_eq!(redis.ask(&["EVAL", fill, "0", &round.to_string()]), int(2500));
    }
    let invalidate = "local ids, deleted = redis.call('smembers', KEYS[1]), 0
                      for i = 1, #ids, 5000 do
                        deleted = deleted + redis.call('del', unpack(ids, i, i + 4999))
                      end
                      return deleted + redis.call('del', KEYS[1])";
    let deleted = redis.ask(&["EVAL", invalidate, "1", "tag"]);
    assert_eq!(deleted, int(100_001), "{}", deleted.shown());
    assert_eq!(redis.ask(&["EXISTS", "tag", "cache:0:1", "cache:39:2500"]), int(0));
}

#[test]
fn any_node_kills_a_script_or_a_function() {
    let _machine = busy();
    let demo = Demo::start(&["--datacenters", "east", "--set", "threads=1"]);
    let library =
        format!("#!lua name=l\nredis.register_function('f', function(KEYS) {ENDLESS} end)");
    demo.redis("east", 0).becomes(&["FUNCTION", "LOAD", "REPLACE", &library], "l");
    demo.redis("east", 0).becomes(&["CONFIG", "SET", "busy-reply-threshold", "60000"], "OK");
    // A change of leader would run a killed script again.
    leaders(&demo);
    for node in 0..3 {
        let mut redis = demo.redis("east", node);
        assert_eq!(redis.call(&["CONFIG", "GET", "lua-time-limit"]), "lua-time-limit 60000");
        for (family, call, target) in [("SCRIPT", "EVAL", ENDLESS), ("FUNCTION", "FCALL", "f")] {
            let caller = send(&demo, (node + 1) % 3, &[call, target, "1", "a"]);
            redis.becomes(&[family, "KILL"], "OK");
            assert_killed(caller);
            assert_not_busy(&mut redis, family);
            assert_eq!(redis.call(&["GET", "a"]), "nil");
        }
    }
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn forwarded_writes_wait_for_a_script_that_outlasts_their_deadline() {
    let _machine = alone();
    let demo = Demo::start(&["--datacenters", "east", "--set", "lua_time_limit=120000"]);
    demo.redis("east", 0).becomes(&["SET", "a", "0"], "OK");
    leaders(&demo);
    let caller = send(&demo, 0, &["EVAL", ENDLESS, "1", "a"]);
    std::thread::sleep(Duration::from_secs(2));
    // The script keeps its limit. To the other nodes it now looks like one that gets little CPU.
    demo.redis("east", 0).becomes(&["CONFIG", "SET", "lua-time-limit", "5000"], "OK");
    let writers = [0, 1, 2].map(|node| send(&demo, node, &["INCR", "a"]));
    std::thread::sleep(LONG);
    demo.status_says("wait for a script on node");
    assert_eq!(demo.redis("east", 1).call(&["SCRIPT", "KILL"]), "OK");
    assert_killed(caller);
    for mut writer in writers {
        let reply = writer.reply().shown();
        assert!(!reply.contains("UNKNOWN"), "{reply}");
    }
    assert_eq!(demo.redis("east", 2).call(&["GET", "a"]), "3");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_long_script_causes_no_election_and_no_failover() {
    let _machine = alone();
    // With two threads Raft shares them, and with three it has its own.
    for threads in ["threads=2", "threads=3"] {
        let demo = Demo::start(&["--witness", "--set", threads, "--set", "lua_time_limit=120000"]);
        demo.automate(&[]);
        demo.is_protected("east");
        let mut redis = demo.redis("east", 0);
        redis.becomes(&["SET", "a", "kept"], "OK");
        let before = (leaders(&demo), home_epoch(&demo.state, "west"));
        // These groups have different leaders, so some of the calls are forwarded.
        let callers = ["a", "b", "c"].map(|key| send(&demo, 0, &["EVAL", ENDLESS, "1", key]));
        let began = Instant::now();
        while began.elapsed() < LONG {
            // A write to the fourth group needs the home's lease.
            redis.call(&["INCR", "d"]);
            assert_eq!(redis.call(&["GET", "a"]), "kept");
            std::thread::sleep(Duration::from_millis(100));
        }
        assert_not_busy(&mut redis, "FUNCTION");
        assert_eq!(redis.call(&["SCRIPT", "KILL"]), "OK");
        callers.into_iter().for_each(assert_killed);
        assert_eq!(redis.call(&["GETSET", "a", "new"]), "kept");
        demo.is_protected("east");
        assert_eq!((leaders(&demo), home_epoch(&demo.state, "west")), before, "{threads}");
        demo.stop();
    }
}

//! Each kind of command, sent in west while the home is in east.

use super::{
    REGIONS, assert_begins, assign_home, await_blocked, await_standby, connect, forwarded,
    pipelined, security, set_noise, total,
};
use crate::harness::{Connection, Demo, Redis, ensure, eventually, light, words};
use std::time::{Duration, Instant};

/// Long enough to outweigh the delays of a loaded machine.
const LONG_ROUND_TRIP: Duration = Duration::from_millis(500);
/// A pipeline needs one round trip, but the link's congestion window may have to grow first.
const ROUND_TRIPS_MAX: u32 = 3;

fn start() -> Demo {
    let demo = Demo::start_colocated(&words("--nodes 1 --rtt 10ms"));
    assign_home(&demo);
    demo
}

#[test]
fn a_standby_serves_every_kind_of_command() {
    let _machine = light();
    let demo = start();
    only_this_port_is_a_master(&demo);
    metrics_count_forwarded_writes(&demo);
    pipelines_keep_their_order(&demo);
    watches_see_both_regions(&demo);
    a_failed_script_runs_once(&demo);
    a_long_script_crosses_the_link_once(&demo);
    functions_run_at_the_home(&demo);
    blocked_clients_pop_at_the_home(&demo);
    security::users_gain_no_rights(&demo);
    large_values_travel_both_ways(&demo);
    unsupported_commands_are_refused(&demo);
    databases_have_their_own_homes(&demo);
    demo.verify_equal();
    pipelines_share_round_trips(&demo);
    demo.stop();
}

fn only_this_port_is_a_master(demo: &Demo) {
    for region in REGIONS {
        let mut client = connect(demo, region);
        assert_begins(&client.call("ROLE"), "master");
        assert!(client.call("INFO replication").contains("role:master"));
        assert!(client.call("HELLO 3").contains("role master"));
        assert_eq!(client.ask(&["ZINCRBY", "scores", "1.5", region]).shown(), ",1.5");
    }
    for port in ["resp", "cluster_resp"] {
        assert_begins(&Connection::new(&demo.address("west", 0, port)).call("SET k v"), "READONLY");
    }
}

fn metrics_count_forwarded_writes(demo: &Demo) {
    let counts = || {
        let accepted = total(demo, "east", "flotilla_forwarding_accepted_total");
        let timed = total(demo, "west", "flotilla_forwarding_seconds_count");
        [forwarded(demo, "west", "done"), accepted, timed]
    };
    let (before, at_home) = (counts(), forwarded(demo, "east", "done"));
    for region in REGIONS {
        let mut client = connect(demo, region);
        for _ in 0..5 {
            let value = client.call("INCR n");
            assert_eq!(client.call("GET n"), value);
            assert_eq!(client.call("EVAL_RO \"return redis.call('GET', KEYS[1])\" 1 n"), value);
        }
    }
    assert_eq!(counts(), before.map(|count| count + 5));
    assert_eq!(forwarded(demo, "east", "done"), at_home);
}

fn pipelines_keep_their_order(demo: &Demo) {
    let mut west = connect(demo, "west");
    let commands = "GET p; SET p a; GET p; PING; MULTI; APPEND p b; EXEC; APPEND p c; GET p";
    assert_eq!(pipelined(&mut west, commands), "nil; OK; a; PONG; OK; QUEUED; 2; 3; abc");
    let replies = pipelined(&mut west, "APPEND p d; LPUSH p x; APPEND p e");
    assert!(replies.starts_with("4; WRONGTYPE") && replies.ends_with("; 5"), "{replies}");

    let entries = || total(demo, "east", "flotilla_entry_bytes_count");
    let (before, transactions) = (entries(), ["MULTI; INCR series; EXEC"; 100].join("; "));
    let replies = Vec::from_iter((1..=100).map(|count| format!("OK; QUEUED; {count}")));
    assert_eq!(pipelined(&mut west, &transactions), replies.join("; "));
    assert!(entries() - before < 50, "transactions share the home's entries");

    let address = demo.address("west", 0, "forwarding");
    let mut subscriber = Connection::subscribed(&address, "SUBSCRIBE changed");
    west.send_line("SET p new\r\nPUBLISH changed p\r\nSET later v");
    assert_eq!(subscriber.frame(), "message changed p");
    assert_eq!(connect(demo, "west").call("GET p"), "new", "the message follows the write");
    assert_eq!([west.frame(), west.frame(), west.frame()], ["OK", "1", "OK"]);
}

fn watches_see_both_regions(demo: &Demo) {
    let mut west = connect(demo, "west");
    let transaction = "MULTI; SET w mine; EXEC; GET w";
    for region in REGIONS {
        assert_eq!(west.call("WATCH w"), "OK");
        assert_eq!(connect(demo, region).call(&format!("SET w {region}")), "OK");
        assert_eq!(pipelined(&mut west, transaction), format!("OK; QUEUED; nil; {region}"));
    }
    assert_eq!(pipelined(&mut west, "WATCH w; SET w other; UNWATCH"), "OK; OK; OK");
    assert_eq!(pipelined(&mut west, transaction), "OK; QUEUED; OK; mine");
}

/// A script can imitate the errors after which a node sends a write again.
fn a_failed_script_runs_once(demo: &Demo) {
    for region in REGIONS {
        let mut client = connect(demo, region);
        for code in ["TRYAGAIN", "READONLY"] {
            let key = format!("{region}:{code}");
            let body = format!("redis.call('INCR', KEYS[1]) return redis.error_reply('{code} x')");
            assert_eq!(client.ask(&["EVAL", &body, "1", &key]).shown(), format!("-{code} x"));
            assert_eq!(client.call(&format!("GET {key}")), "1", "{key}");
            let commands = format!("MULTI; EVAL \"{body}\" 1 {key}; EXEC; GET {key}");
            assert_eq!(pipelined(&mut client, &commands), format!("OK; QUEUED; {code} x; 2"));
        }
    }
}

fn a_long_script_crosses_the_link_once(demo: &Demo) {
    let mut west = connect(demo, "west");
    let body = format!("return redis.call('INCR', KEYS[1]) -- {}", "x".repeat(256 << 10));
    west.send(&["SCRIPT", "LOAD", &body]);
    let call = format!("EVALSHA {} 1 calls", west.frame());
    assert_eq!(west.call(&call), "1");
    let transferred = || total(demo, "west", "flotilla_transport_bytes_total");
    let before = transferred();
    for count in 2..=20 {
        assert_eq!(west.call(&call), count.to_string());
    }
    // The metric includes all other traffic of the node.
    let bytes = transferred() - before;
    assert!(bytes < 5 * body.len(), "19 calls took {bytes} bytes");

    // The write before the script must not be repeated when the home asks for the body.
    assert_eq!(connect(demo, "east").call("SCRIPT FLUSH"), "OK");
    let commands = format!("INCR calls; MULTI; {call}; EXEC");
    assert_eq!(pipelined(&mut west, &commands), "21; OK; QUEUED; 22");
    assert_begins(&west.call(&format!("EVALSHA {} 0", "0".repeat(40))), "NOSCRIPT");
}

fn functions_run_at_the_home(demo: &Demo) {
    let library = "#!lua name=tally
        redis.register_function('add', function(keys) return redis.call('INCR', keys[1]) end)
        redis.register_function{function_name='peek', flags={'no-writes'},
            callback=function(keys) return redis.call('GET', keys[1]) end}";
    let mut west = Redis::new(&demo.address("west", 0, "forwarding"));
    assert_eq!(west.call(&["FUNCTION", "LOAD", library]), "tally");
    assert_eq!(west.call(&words("FCALL add 1 tally")), "1");
    assert_eq!(connect(demo, "east").call("FCALL add 1 tally"), "2");
    west.becomes_despite(&words("FCALL_RO peek 1 tally"), "2", &["Function not found"]);
    assert_eq!(west.call(&words("FUNCTION DELETE tally")), "OK");
    assert_begins(&connect(demo, "west").call("FCALL add 1 tally"), "ERR Function not found");
}

fn blocked_clients_pop_at_the_home(demo: &Demo) {
    let mut worker = connect(demo, "west");
    assert_eq!(worker.call("BLPOP q 0.1"), "nil");
    assert_eq!(connect(demo, "east").call("RPUSH q ready"), "1");
    assert_eq!(worker.call("BLPOP q 0"), "q ready");
    for region in REGIONS {
        assert_eq!(worker.call("XGROUP CREATE s g 0 MKSTREAM"), "OK");
        for (pop, push, popped) in [
            ("BLPOP q 0", "RPUSH q job", "q job"),
            ("BZPOPMIN z 0", "ZADD z 1 job", "z job 1"),
            ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "XADD s * f v", "s # f v"),
        ] {
            worker.send_line(pop);
            await_blocked(demo, "west", 1);
            let id = connect(demo, region).call(push);
            assert_eq!(worker.frame(), popped.replace('#', &id));
        }
        for reader in REGIONS {
            assert_begins(
                &pipelined(&mut connect(demo, reader), "EXISTS q z; XPENDING s g"),
                "0; 1 ",
            );
        }
        assert_eq!(worker.call("DEL s"), "1");
    }
}

fn large_values_travel_both_ways(demo: &Demo) {
    let mut west = connect(demo, "west");
    let value = set_noise(&mut west, "large", 2 << 20);
    for command in ["GET", "GETDEL"] {
        let reply = west.ask(&[command, "large"]);
        assert!(reply == value, "{command}: {}", reply.shown());
    }
}

fn unsupported_commands_are_refused(demo: &Demo) {
    let mut plain = demo.redis("east", 0);
    plain.call(&["SET", "stays", "v"]);
    let after = format!("FLOTILLA AFTER {} 1000", plain.call(&["FLOTILLA", "TOKEN"]));
    let target = demo.address("east", 0, "resp").replace(':', " ");
    let migrate = format!("MIGRATE {target} stays 5 1000");
    for region in REGIONS {
        let mut client = connect(demo, region);
        for command in ["WAITDC 1 1000", "FLOTILLA TOKEN", &after, &migrate] {
            assert_begins(&client.call(command), "ERR ");
        }
        assert_eq!(client.call("GETSET stays v"), "v");
    }
}

/// Database 1 gets its home in west, and database 2 has none.
fn databases_have_their_own_homes(demo: &Demo) {
    demo.moves_home(&words("namespace home 1 west"));
    await_standby(demo, "east", "1", "west");
    for region in REGIONS {
        let (mut client, before) = (connect(demo, region), forwarded(demo, region, "done"));
        let commands = "SELECT 2; SET k two; SELECT 1; SET k one; SELECT 0; SET k zero";
        assert_eq!(pipelined(&mut client, commands), ["OK"; 6].join("; "));
        assert_eq!(forwarded(demo, region, "done"), before + 1);
        for command in ["FLUSHALL", "MOVE k 1", "COPY k copy DB 1"] {
            assert_begins(&client.call(command), "ERR ");
        }
        assert_eq!(client.call("GET k"), "zero");
    }
    assert_eq!(connect(demo, "west").call("FLUSHDB"), "OK");
    for region in REGIONS {
        let commands = "DBSIZE; SELECT 1; GET k; SELECT 2; GET k";
        assert_eq!(pipelined(&mut connect(demo, region), commands), "0; OK; one; OK; two");
    }
}

/// A loaded machine may be slow, so the timing gets several tries. `#` stands for the count.
fn pipelines_share_round_trips(demo: &Demo) {
    demo.ctl(&["wan", "east", "west", "--rtt", &format!("{}ms", LONG_ROUND_TRIP.as_millis())]);
    for (commands, reply, count) in
        [("INCR n", "#", 1000), ("MULTI; INCR n; EXEC", "OK; QUEUED; #", 20)]
    {
        let pipeline = vec![commands; count].join("; ");
        let wanted = Vec::from_iter((1..=count).map(|n| reply.replace('#', &n.to_string())));
        eventually(&format!("{count} times {commands} take few round trips"), || {
            assert_eq!(connect(demo, "east").call("SET n 0"), "OK");
            let (mut fresh, began) = (connect(demo, "west"), Instant::now());
            assert_eq!(pipelined(&mut fresh, &pipeline), wanted.join("; "));
            ensure(began.elapsed() < ROUND_TRIPS_MAX * LONG_ROUND_TRIP, began.elapsed())
        });
    }
    eventually("a read takes no round trip", || {
        let (mut west, began) = (connect(demo, "west"), Instant::now());
        assert_eq!(west.call("GET n"), "20");
        ensure(began.elapsed() < LONG_ROUND_TRIP / 2, began.elapsed())
    });
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn commands_span_databases_that_have_one_home() {
    let _machine = light();
    let demo = start();
    demo.moves_home(&words("namespace home 0-15 east"));
    for database in 1..16 {
        await_standby(&demo, "west", &database.to_string(), "east");
    }
    let mut west = connect(&demo, "west");
    let reads = "SELECT 1; GET k; SELECT 15; GET k; SELECT 0; GET k";
    assert_eq!(pipelined(&mut west, "SET k v; COPY k k DB 1; MOVE k 15"), "OK; 1; 1");
    assert_eq!(pipelined(&mut west, reads), "OK; v; OK; v; OK; nil");
    assert_eq!(pipelined(&mut west, "SET k v; FLUSHALL"), "OK; OK");
    assert_eq!(pipelined(&mut west, reads), "OK; nil; OK; nil; OK; nil");
    demo.verify_equal();
    demo.stop();
}

//! Prefix routing and prefix scans.
//!
//! `FLOTILLA_PREFIX_KEYS` sets the keys of the timing test (a million).

use crate::harness::{
    Demo, Redis, alone, eventually, light, output_text, refuses, select, send, show, words,
};
use flotilla_chaos::resp::Value;
use std::time::{Duration, Instant};

/// The keys of one series, which is what the timed scans read.
const SERIES_KEYS: usize = 100;

fn create(demo: &Demo, cluster: &str, rest: &str) {
    demo.does(&words(&format!("namespace create {rest} --replicas 1 --cluster {cluster}")));
}

fn set_all(redis: &mut Redis, keys: &[String]) {
    let pairs = keys.iter().flat_map(|key| [key.as_str(), "v"]);
    let command: Vec<&str> = std::iter::once("MSET").chain(pairs).collect();
    redis.accepts(&command, &[]);
}

/// The first element of a reply to SCAN or FLOTILLA RANGE, and its keys.
fn page(redis: &mut Redis, line: &str) -> (String, Vec<String>) {
    let reply = redis.try_call(&words(line)).unwrap();
    let Value::Array(parts) = &reply else { panic!("{line}: {reply:?}") };
    let [next, Value::Array(keys)] = &parts[..] else { panic!("{line}: {reply:?}") };
    (show(next), keys.iter().map(show).collect())
}

fn scan_all(redis: &mut Redis, pattern: &str) -> Vec<String> {
    let (mut cursor, mut all) = ("0".to_owned(), Vec::new());
    loop {
        let (next, keys) = page(redis, &format!("SCAN {cursor} MATCH {pattern}"));
        all.extend(keys);
        if next == "0" {
            return all;
        }
        cursor = next;
    }
}

#[test]
fn a_namespace_that_is_routed_by_prefix_is_scanned_replicated_and_restored() {
    let _machine = light();
    // With two nodes, each group has one replica, so about half of all commands are forwarded.
    let demo = Demo::start(&["--nodes", "2", "--rtt", "2ms", "--partitions", "2"]);
    create(&demo, "east", "ts --route-prefix : --partitions 4 --synced");
    create(&demo, "west", "ts --route-prefix : --partitions 3 --synced");
    options_are_checked_and_shown(&demo);
    ranges_are_paged_in_both_directions(&demo);
    commands_find_their_keys(&demo);
    a_user_needs_the_right_to_read_the_whole_prefix(&demo);
    the_cluster_port_refuses_prefix_routing_and_scans_a_hash_tag_once(&demo);
    demo.verify_equal();
    a_restore_keeps_the_routing_or_follows_its_target(&demo);
    links_refuse_another_routing(&demo);
    demo.stop();
}

fn options_are_checked_and_shown(demo: &Demo) {
    create(
        demo,
        "east",
        "cache --route-prefix / --route-parts 2 --expiration local --partitions 1",
    );
    eventually("the list shows the options", || {
        let list = demo.does(&["namespace", "list"]);
        let is_shown = list.contains("routed by prefix `/` (2 parts), local expiration");
        if is_shown { Ok(()) } else { Err(list) }
    });
    for (line, cause) in [
        ("create x --route-prefix ::", "one visible ASCII character"),
        ("create x --route-prefix : --route-parts 17", "1 to 16 parts"),
        ("create x --expiration local --synced", "local expiration"),
        ("create x --expiration local --home east", "local expiration"),
        ("sync cache", "local expiration"),
        ("create ts --partitions 4 --replicas 1 --synced", "fixed at creation"),
        ("create ts --partitions 4 --replicas 1 --synced --route-prefix /", "fixed at creation"),
    ] {
        let output = demo.tool(&words(&format!("namespace {line} --cluster east")));
        assert!(
            !output.status.success() && output_text(&output).contains(cause),
            "{}",
            output_text(&output)
        );
    }
    let mut cache = select(demo.redis("east", 0), "cache");
    send(&mut cache, "MSET a/b/1 1 a/b/2 2 a/c/1 3");
    assert_eq!(send(&mut cache, "FLOTILLA RANGE a/b/"), "nil a/b/1 a/b/2");
    refuses(&mut cache, &words("FLOTILLA RANGE a/"), "does not fix a partition");
}

fn ranges_are_paged_in_both_directions(demo: &Demo) {
    let series = |name: &str| Vec::from_iter((0..250).map(|at| format!("{name}:{at:03}")));
    let mut east = select(demo.redis("east", 0), "ts");
    for name in ["cpu", "cpu2", "mem", "disk"] {
        set_all(&mut east, &series(name));
    }
    select(demo.redis("west", 0), "ts").becomes(&["DBSIZE"], "1000");
    for (cluster, node) in [("east", 0), ("east", 1), ("west", 1)] {
        let mut redis = select(demo.redis(cluster, node), "ts");
        let mut expected = series("cpu");
        assert_eq!(scan_all(&mut redis, "cpu:*"), expected);
        assert_eq!(send(&mut redis, "KEYS cpu:*"), expected.join(" "));
        assert_eq!(
            page(&mut redis, "SCAN 0 MATCH cpu:12*"),
            ("0".into(), expected[120..130].into())
        );
        for direction in ["", " REV"] {
            let line = format!("FLOTILLA RANGE cpu: COUNT 60{direction}");
            let (mut next, mut all) = page(&mut redis, &line);
            while next != "nil" {
                let (after, keys) = page(&mut redis, &format!("{line} AFTER {next}"));
                all.extend(keys);
                next = after;
            }
            assert_eq!(all, expected);
            expected.reverse();
        }
    }
    assert_eq!(scan_all(&mut east, "cpu*").len(), 500);
    send(&mut east, "HSET mem:100h f v");
    let bounded = send(&mut east, "FLOTILLA RANGE mem: FROM 100 TO 102 WITHVALUES");
    assert_eq!(bounded, "nil mem:100 v mem:100h nil mem:101 v");
    refuses(&mut east, &words("FLOTILLA RANGE cpu"), "does not fix a partition");
    refuses(&mut east, &words("FLOTILLA RANGE cpu: COUNT 0"), "COUNT must be");
    refuses(&mut demo.redis("east", 0), &words("FLOTILLA RANGE cpu:"), "needs a whole {hash tag}");
}

/// Each of these computes a slot in another place.
fn commands_find_their_keys(demo: &Demo) {
    for (node, p) in [(0, "a"), (1, "a2"), (0, "b"), (1, "b2")] {
        let [mut one, mut other] =
            [node, 1 - node].map(|node| select(demo.redis("east", node), "ts"));
        let mut run = |line: &str| send(&mut one, &line.replace('@', p));
        assert_eq!(run("MSETNX @:{x} 1 @:{y} 2"), "1");
        assert_eq!(run("RENAME @:{x} @:n"), "OK");
        assert_eq!(run("MGET @:n cpu:001 @:{y} mem:001"), "1 v 2 v");
        run("RPUSH @:ids 001 002");
        run("MSET @:w001 9 @:w002 3");
        assert_eq!(run("SORT @:ids BY @:w* GET @:w*"), "3 9");
        assert_eq!(run("EVAL return(redis.call('incr',KEYS[1]..2)) 1 @:n"), "1");

        for (write, outcome) in [("SET @:n 1", "nil"), ("SETNX @:n 5", "2")] {
            run("WATCH @:n");
            send(&mut other, &write.replace('@', p));
            run("MULTI");
            run("INCR @:n");
            assert_eq!(run("EXEC"), outcome, "{write}");
        }
        eventually("a key is watched before it expires", || {
            run("UNWATCH");
            run("SET @:n2 v PX 100");
            run("WATCH @:n2");
            if run("EXISTS @:n2") == "1" { Ok(()) } else { Err("too late".to_owned()) }
        });
        other.becomes(&["EXISTS", &format!("{p}:n2")], "0");
        run("MULTI");
        assert_eq!(run("EXEC"), "nil", "a watched key has expired");

        let waiting = std::thread::spawn(move || send(&mut other, &format!("BLPOP {p}:q 0")));
        let mut observer = select(demo.redis("east", 1 - node), "ts");
        eventually("the client is blocked", || {
            let info = observer.call(&["INFO", "clients"]);
            if info.contains("blocked_clients:1") { Ok(()) } else { Err(info) }
        });
        run("RPUSH @:q job");
        assert_eq!(waiting.join().unwrap(), format!("{p}:q job"));
    }
    let mut redis = select(demo.redis("east", 0), "ts");
    refuses(&mut redis, &words("RENAME a:{x} b:{x}"), "one routing prefix");
    refuses(&mut redis, &words("SORT a:ids BY b:w*"), "routing prefix before the *");
    refuses(&mut redis, &words("EVAL return(redis.call('get','b:n')) 1 a:n"), "one routing prefix");
}

fn a_user_needs_the_right_to_read_the_whole_prefix(demo: &Demo) {
    send(&mut demo.redis("east", 0), "ACL SETUSER reader on >secret +@all %R~cpu:1* %W~mem:*");
    let mut reader = select(demo.redis("east", 0), "ts");
    reader.becomes(&["AUTH", "reader", "secret"], "OK");
    send(&mut reader, "SELECT ts");
    assert_eq!(page(&mut reader, "FLOTILLA RANGE cpu:12").1.len(), 10);
    refuses(&mut reader, &words("FLOTILLA RANGE cpu:"), "NOPERM");
    refuses(&mut reader, &words("FLOTILLA RANGE mem:"), "NOPERM");
}

fn the_cluster_port_refuses_prefix_routing_and_scans_a_hash_tag_once(demo: &Demo) {
    let east = demo.cluster("east");
    let mut ports =
        [0, 1].map(|at| Redis::new(east["nodes"][at]["cluster_resp"].as_str().unwrap()));
    refuses(&mut ports[0], &words("SELECT ts"), "routed by prefix");
    send(&mut ports[0], "MULTI");
    send(&mut ports[0], "SELECT ts");
    refuses(&mut ports[0], &words("EXEC"), "routed by prefix");

    let mut plain = demo.redis("east", 0);
    send(&mut plain, "ACL SETUSER series on >secret +@all ~* default-namespace=ts");
    let mut pinned = Redis::new(east["nodes"][0]["cluster_resp"].as_str().unwrap());
    pinned.becomes(&["AUTH", "series", "secret"], "OK");
    for line in ["GET cpu:001", "SET cpu:001 x", "SCAN 0", "CLUSTER KEYSLOT cpu:1", "CLUSTER SLOTS"]
    {
        refuses(&mut pinned, &words(line), "routed by prefix");
    }

    for tag in ["a", "b"] {
        send(&mut plain, &format!("MSET {{{tag}}}2 v {{{tag}}}1 v"));
        let expected = [1, 2].map(|number| format!("{{{tag}}}{number}"));
        assert_eq!(page(&mut plain, &format!("FLOTILLA RANGE {{{tag}}}")).1, expected);
        let found = ports.each_mut().map(|port| scan_all(port, &format!("{{{tag}}}*")));
        assert_eq!(found.concat(), expected);
    }
}

fn a_restore_keeps_the_routing_or_follows_its_target(demo: &Demo) {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("backup").display().to_string();
    demo.does(&["backup", "--out", &out, "--namespace", "ts", "--cluster", "east"]);
    create(demo, "east", "by-key --partitions 3");
    let keys = send(&mut select(demo.redis("east", 0), "ts"), "DBSIZE");
    for into in ["new", "by-key"] {
        let from = ["restore", "--from", &out, "--namespace", "ts", "--cluster", "east"];
        demo.does(&[&from[..], &["--into", into]].concat());
        let mut redis = select(demo.redis("east", 1), into);
        assert_eq!(send(&mut redis, "DBSIZE"), keys);
        assert_eq!(send(&mut redis, "MGET cpu:000 mem:249 a:{y}"), "v v 2");
        assert_eq!(redis.try_call(&words("FLOTILLA RANGE cpu:")).is_ok(), into == "new");
    }
}

fn links_refuse_another_routing(demo: &Demo) {
    create(demo, "east", "mixed --route-prefix : --partitions 1 --synced");
    create(demo, "west", "mixed --partitions 1 --synced");
    let mut sides = ["east", "west"].map(|cluster| select(demo.redis(cluster, 0), "mixed"));
    send(&mut sides[0], "SET from:east v");
    send(&mut sides[1], "SET from:west v");
    eventually("both directions are refused", || {
        let status = output_text(&demo.tool(&["status"]));
        let reasons = ["prefix `:` at the sender, but by key", "key at the sender, but by prefix"];
        if reasons.iter().all(|reason| status.contains(reason)) { Ok(()) } else { Err(status) }
    });
    assert_eq!(sides.map(|mut side| send(&mut side, "KEYS *")), ["from:east", "from:west"]);
}

/// A hundred routing prefixes, so each slot holds a hundredth of the keys.
fn series_prefix(series: usize) -> String {
    format!("host{}:{series:06}:", series % 100)
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_prefix_scan_costs_at_most_twice_as_much_with_ten_times_the_keys() {
    const ROUNDS: usize = 1000;
    let _machine = alone();
    let keys = std::env::var("FLOTILLA_PREFIX_KEYS").map_or(1_000_000, |it| it.parse().unwrap());
    let demo = Demo::start(&["--datacenters", "east", "--nodes", "1", "--partitions", "1"]);
    let mut sides = [("small", keys / 10), ("large", keys)].map(|(name, keys): (&str, usize)| {
        create(&demo, "east", &format!("{name} --route-prefix : --partitions 4"));
        let mut redis = select(demo.redis("east", 0), name);
        let name = |key| format!("{}{:03}", series_prefix(key / SERIES_KEYS), key % SERIES_KEYS);
        for first in (0..keys).step_by(5000) {
            set_all(&mut redis, &Vec::from_iter((first..keys.min(first + 5000)).map(name)));
        }
        (redis, keys / SERIES_KEYS)
    });
    for scan in [
        "FLOTILLA RANGE prefix WITHVALUES",
        "FLOTILLA RANGE prefix REV",
        "SCAN 0 MATCH prefix* COUNT 100",
    ] {
        let mut times: [Vec<Duration>; 2] = Default::default();
        for round in 0..ROUNDS {
            for ((redis, series), times) in sides.iter_mut().zip(&mut times) {
                let line = scan.replace("prefix", &series_prefix(round * 7919 % *series));
                let began = Instant::now();
                let (next, mut found) = page(redis, &line);
                times.push(began.elapsed());
                found.retain(|item| item != "v");
                assert!(found.len() == SERIES_KEYS && (next == "nil" || next == "0"), "{line}");
            }
        }
        let [small, large] = times.map(|mut times| {
            times.sort();
            times[ROUNDS / 2]
        });
        let ratio = large.as_secs_f64() / small.as_secs_f64();
        println!("{scan}: {small:.0?} of {} keys, {large:.0?} of {keys}: {ratio:.2}", keys / 10);
        assert!(ratio <= 2.0, "{scan}: {ratio:.2}");
    }
    demo.stop();
}

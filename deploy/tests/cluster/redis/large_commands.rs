//! Commands that proceed in steps, with real processes.

mod interrupted;
mod linearizable;
mod readers;
mod remote_writes;
mod resends;
mod waiting;

use crate::harness::{
    Demo, Redis, TIMEOUT, alone, busy, eventually, light, metric, node_memory, output_text,
    peak_mib, show,
};
use flotilla_chaos::resp::{Client, Value};
use std::time::{Duration, Instant};

/// How long a write to another key may take.
const OTHER_WRITE_MAX: Duration = Duration::from_millis(250);
/// How much a node's peak memory may grow, which includes its caches.
const GROWTH_MIB_MAX: usize = 384;

fn address(demo: &Demo, node: usize) -> String {
    demo.address("east", node, "resp")
}

/// Sends commands in pipelines, and waits longer for their replies than [`Redis`] does.
fn send(address: &str, lines: &[String]) -> Vec<Value> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut client = Client::connect(address, TIMEOUT * 10).await.unwrap();
        let mut replies = Vec::new();
        for some in lines.chunks(64) {
            let commands: Vec<Vec<&str>> = some.iter().map(|it| it.split(' ').collect()).collect();
            replies.extend(client.pipeline::<Vec<&str>, &str>(&commands).await.unwrap());
        }
        replies
    })
}

fn call(address: &str, line: &str) -> String {
    show(&send(address, &[line.to_owned()])[0])
}

/// Sends `count` items, `each` in one command. A `#` in an item is its number.
fn fill(address: &str, (start, item): (&str, &str), count: usize, each: usize) {
    let line = |first: usize| {
        let items = (first..first + each).map(|number| item.replace('#', &number.to_string()));
        format!("{start} {}", Vec::from_iter(items).join(" "))
    };
    for reply in send(address, &Vec::from_iter((0..count).step_by(each).map(line))) {
        assert!(!matches!(reply, Value::Error(_)), "{}", show(&reply));
    }
}

fn trim_rename_and_store(count: usize) {
    let demo = Demo::start_colocated(&["--nodes", "1", "--rtt", "2ms"]);
    let east = &address(&demo, 0);
    fill(east, ("RPUSH list", "#"), count, 100);
    fill(east, ("SADD set", "m#"), count, 100);
    fill(east, ("XADD stream", "#-1 a b"), count, 1);
    let (all, most) = (count.to_string(), (count - 10).to_string());
    for (line, reply) in [
        ("SORT list STORE list", all.as_str()),
        ("LTRIM list -10 -1", "OK"),
        ("LINDEX list 0", most.as_str()),
        ("XADD stream MAXLEN 10 9999999-1 a b", "9999999-1"),
        ("SUNIONSTORE set set missing", all.as_str()),
        ("ZUNIONSTORE scores 1 set", all.as_str()),
        ("RENAME scores renamed", "OK"),
        ("ZADD renamed 2 kept", "1"),
        ("ZREMRANGEBYSCORE renamed 0 1", all.as_str()),
        ("DBSIZE", "4"),
    ] {
        let began = Instant::now();
        assert_eq!(call(east, line), reply, "{line}");
        println!("{line} took {:.1?}", began.elapsed());
    }
    let mut west = demo.redis("west", 0);
    west.becomes(&["ZCARD", "renamed"], "1");
    west.becomes(&["XLEN", "stream"], "10");
    demo.verify_equal();
    demo.stop();
}

#[test]
fn commands_of_several_steps_reach_another_region() {
    let _machine = light();
    trim_rename_and_store(4_500);
}

#[test]
fn verify_sees_no_difference_in_a_large_write_that_is_being_installed() {
    let _machine = light();
    let demo = Demo::start(&["--nodes", "1", "--partitions", "1", "--rtt", "2ms"]);
    let east = &address(&demo, 0);
    fill(east, ("SADD {k}set", "#"), 20_000, 1000);
    demo.ctl(&["cut", "east", "west"]);
    assert_eq!(call(east, "ZUNIONSTORE {k}scores 1 {k}set"), "20000");
    assert_eq!(call(east, "ZCARD {k}scores"), "20000");
    demo.ctl(&["heal"]);
    eventually("the clusters are equal", || {
        let round = demo.tool(&["verify", "--timeout", "1ms"]);
        assert!(!output_text(&round).contains("different in slots"), "{}", output_text(&round));
        round.status.success().then_some(()).ok_or_else(|| output_text(&round))
    });
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn keys_of_300_000_elements_are_trimmed_renamed_and_stored() {
    let _machine = busy();
    trim_rename_and_store(300_000);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_million_members_are_trimmed_and_renamed_beside_other_writes_and_across_a_kill() {
    let _machine = alone();
    let demo = Demo::start_timed(&["--datacenters", "east", "--partitions", "1"]);
    demo.wait_for_preferred_leaders();
    let first = &address(&demo, 0);
    fill(first, ("ZADD {z}a", "# m#"), 1_200_000, 100);
    let peaks = || [1, 2, 3].map(|node| peak_mib(demo.pid(&format!("east-n{node}"))));
    let (before, mut other) = (peaks(), Redis::new(first));
    for (line, reply) in [("ZREMRANGEBYSCORE {z}a 0 199999", "200000"), ("RENAME {z}a {z}b", "OK")]
    {
        std::thread::scope(|scope| {
            let large = scope.spawn(|| call(first, line));
            let (since, mut longest) = (Instant::now(), Duration::ZERO);
            while !large.is_finished() {
                let began = Instant::now();
                other.call(&["SET", "{z}other", "v"]);
                longest = longest.max(began.elapsed());
                std::thread::sleep(Duration::from_millis(5));
            }
            println!("{line} took {:.1?}, and another write up to {longest:.1?}", since.elapsed());
            assert_eq!(large.join().unwrap(), reply);
            assert!(longest < OTHER_WRITE_MAX);
        });
    }
    for (before, after) in before.into_iter().zip(peaks()) {
        println!("peak memory went from {before} MiB to {after} MiB");
        // Larger caches may grow by more.
        assert!(after < before + GROWTH_MIB_MAX || node_memory().is_some());
    }

    for (line, reply) in [("RENAME {z}b {z}a", "OK"), ("ZREMRANGEBYRANK {z}a 0 -1001", "999000")] {
        let leader = demo.leader_of("east", "{z}other");
        let (name, survivor) = (format!("east-n{}", leader + 1), address(&demo, (leader + 1) % 3));
        std::thread::scope(|scope| {
            let installed = || -> f64 {
                let name = r#"flotilla_large_write_pieces_total{phase="installed"}"#;
                metric(&demo.cluster("east")["nodes"][leader], name).iter().sum()
            };
            let before = installed();
            let large = scope.spawn(|| call(&survivor, line));
            while !large.is_finished() && installed() == before {
                std::thread::sleep(Duration::from_millis(20));
            }
            // A piece is counted before the commit is answered, and a kill in between makes the
            // outcome unknown. This write follows the commit in the same log.
            assert_eq!(call(&survivor, "SET {z}other v"), "OK");
            assert!(!large.is_finished(), "{line} has ended before the kill");
            demo.ctl(&["kill", &name]);
            assert_eq!(large.join().unwrap(), reply);
        });
        assert_eq!(call(&survivor, "EXISTS {z}a {z}b"), "1");
        demo.ctl(&["restart", &name]);
        demo.wait_for_preferred_leaders();
    }
    let kept = Vec::from_iter((1_199_000..1_200_000).map(|number| format!("m{number}")));
    assert_eq!(call(first, "ZRANGE {z}a 0 -1"), kept.join(" "));
    demo.stop();
}

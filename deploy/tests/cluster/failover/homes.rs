//! Home namespaces: switchover, failover and failback with real clusters.
//!
//! `FLOTILLA_SWITCHOVERS` sets the number of switchovers under load (20).

use crate::harness::{
    Connection, Demo, Load, Redis, Rounds, alone, eventually, light, output_text, show,
};
use flotilla_chaos::resp::Value;
use serde_json::Value as Json;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// One key in each of the four groups of `default`.
const COUNTERS: [&str; 4] = ["a", "b", "c", "d"];
/// The default round trip between the demo's datacenters.
const RTT: Duration = Duration::from_millis(60);

fn assert_read_only(reply: Result<impl std::fmt::Debug, String>, home: &str) {
    let error = reply.expect_err("a write outside the home is refused");
    assert!(error.starts_with("READONLY") && error.contains(&format!("`{home}`")), "{error}");
}

#[test]
fn only_the_home_accepts_writes_and_a_switchover_moves_it() {
    let _machine = light();
    let demo = Demo::start_colocated(&["--rtt", "10ms", "--nodes", "1"]);
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    west.call(&["SET", "k", "v"]);
    eventually("two clusters are too few for automatic failover", || {
        let refusal = output_text(&demo.tool(&["namespace", "home", "default", "east", "--auto"]));
        if refusal.contains("needs 3 voters") { Ok(()) } else { Err(refusal) }
    });
    assert_eq!(demo.moves_home(&["namespace", "home", "default", "east"])["changed"], true);
    demo.status_says("home of default: east (epoch 1), read-only here");
    west.await_close();
    assert_eq!([east.call(&["GET", "k"]), west.call(&["GET", "k"])], ["v", "v"]);
    for write in [
        &["SET", "k", "w"][..],
        &["BLPOP", "q", "0"],
        &["EVAL", "return redis.call('INCR', 'n')", "0"],
        &["FLUSHDB"],
        &["FLUSHALL"],
        &["MOVE", "k", "1"],
    ] {
        assert_read_only(west.try_call(write), "east");
    }
    assert_eq!(west.call(&["EVAL", "return redis.call('GET', 'k')", "0"]), "v");
    west.call(&["MULTI"]);
    west.call(&["INCR", "n"]);
    assert_read_only(west.try_call(&["EXEC"]), "east");
    west.call(&["SELECT", "1"]);
    west.call(&["SET", "other", "v"]);
    assert_read_only(west.try_call(&["MOVE", "other", "0"]), "east");
    assert_eq!(west.call(&["DBSIZE"]), "1");
    west.call(&["SELECT", "0"]);

    east.call(&["XGROUP", "CREATE", "s", "g", "0", "MKSTREAM"]);
    let ids = [1, 2].map(|_| east.call(&["XADD", "s", "*", "f", "v"]));
    east.call(&["XREADGROUP", "GROUP", "g", "alice", "COUNT", "1", "STREAMS", "s", ">"]);

    demo.does(&["link", "pause", "west", "--cluster", "east"]);
    eventually("a paused link is the reason for a refusal", || {
        let output = demo.tool(&["switchover", "--to", "west", "--dry-run"]);
        let is_refused = output.status.code() == Some(1);
        let names_cause = output_text(&output).contains("east -> west is paused");
        if is_refused && names_cause { Ok(()) } else { Err(output_text(&output)) }
    });
    demo.does(&["link", "resume", "west", "--cluster", "east"]);
    assert_eq!(demo.moves_home(&["switchover", "--to", "west", "--dry-run"])["changed"], true);
    east.call(&["SET", "k", "last"]);
    // Read only after the move, so that the steps before it do not count against its timeout.
    let mut blocked = Connection::new(&demo.address("east", 0, "resp"));
    blocked.send_line("BLPOP q 0");
    let moved = demo.moves_home(&["switchover", "--to", "west"]);
    assert_eq!(
        (&moved["changed"], &moved["namespaces"][0]["from"]),
        (&true.into(), &"east".into())
    );
    assert_eq!(demo.moves_home(&["switchover", "--to", "west"])["changed"], false);
    assert_eq!(demo.moves_home(&["failback"])["changed"], false);

    assert_eq!(west.call(&["GETSET", "k", "next"]), "last");
    east.await_close();
    assert_read_only(east.try_call(&["SET", "k", "w"]), "west");
    assert_read_only(Err::<(), _>(blocked.frame()), "west");
    assert!(
        west.call(&["XPENDING", "s", "g", "-", "+", "9"]).starts_with(&format!("{} alice", ids[0]))
    );
    let next = west.call(&["XREADGROUP", "GROUP", "g", "bob", "STREAMS", "s", ">"]);
    assert_eq!(next, format!("s {} f v", ids[1]));
    assert_eq!(west.call(&["XACK", "s", "g", &ids[0], &ids[1]]), "2");
    demo.status_says("home of default: west (epoch 2), read-only here");
    demo.verify_equal();
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_new_home_namespace_is_a_problem_until_every_cluster_has_it() {
    let _machine = light();
    let demo = Demo::start(&["--rtt", "10ms", "--nodes", "1"]);
    let create = |cluster| {
        let settings = ["--home", "east", "--partitions", "2", "--replicas", "1"];
        demo.does(
            &[&["namespace", "create", "jobs", "--cluster", cluster][..], &settings].concat(),
        );
        let mut redis = demo.redis(cluster, 0);
        redis.becomes(&["SELECT", "jobs"], "OK");
        redis
    };
    let mut east = create("east");
    assert!(east.try_call(&["SET", "k", "v"]).unwrap_err().starts_with("TRYAGAIN"));
    demo.status_says("problem: home namespace `jobs` accepts no writes");
    let mut west = create("west");
    assert_read_only(west.try_call(&["SET", "k", "v"]), "east");
    west.reconnect();
    west.call(&["SELECT", "jobs"]);
    east.becomes(&["SET", "k", "v"], "OK");
    west.becomes(&["GET", "k"], "v");
    demo.does(&["status", "--wait", "--timeout", "60s"]);
    demo.stop();
}

/// Increments a counter whenever its cluster allows that; returns each value with its time.
fn keep_incrementing(mut redis: Redis, key: &str, rounds: Rounds) -> Vec<(u64, Instant)> {
    let mut acknowledged = Vec::new();
    for _ in rounds {
        // A node closes its writers when the home leaves, after all their replies. If it had
        // executed this command, the counter would have a gap.
        match redis.send(&["INCR", key]).or_else(|_| redis.send(&["INCR", key])).unwrap() {
            Value::Int(value) => acknowledged.push((value as u64, Instant::now())),
            other => {
                let error = show(&other);
                assert!(error.starts_with("READONLY") || error.starts_with("TRYAGAIN"), "{error}");
            }
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    acknowledged
}

/// Clients in all clusters increment the same counters. Two writers at once, or a new home that
/// lacks a write, would return some value twice.
#[test]
#[ignore = "slow: run by make test-extra"]
fn switchovers_under_load_lose_no_write_and_never_have_two_writers() {
    let _machine = alone();
    let rounds = std::env::var("FLOTILLA_SWITCHOVERS").map_or(20, |it| it.parse().unwrap());
    let names = ["east", "west", "north"];
    let demo = Demo::start(&["--nodes", "1", "--datacenters", &names.join(",")]);
    demo.moves_home(&["namespace", "home", "default", "east"]);
    let loads = COUNTERS.map(|key| {
        let clients = names.map(|name| demo.redis(name, 0));
        Load::start(clients, move |redis, rounds| keep_incrementing(redis, key, rounds))
    });
    for round in 1..=rounds {
        assert_eq!(demo.moves_home(&["switchover", "--to", names[round % 3]])["changed"], true);
    }
    // Two operators at once, to the two clusters that are not the home.
    let state = demo.state.as_str();
    let outputs = std::thread::scope(|scope| {
        let operators = [1, 2].map(|step| {
            let words =
                ["switchover", "--force", "--to", names[(rounds + step) % 3], "--state", state];
            scope.spawn(move || crate::harness::flotilla(&words))
        });
        operators.map(|operator| operator.join().unwrap())
    });
    assert!(
        outputs.iter().any(|it| it.status.success()),
        "{:?}",
        outputs.each_ref().map(output_text)
    );
    for lost in outputs.iter().filter(|output| !output.status.success()) {
        assert!(output_text(lost).contains("another switchover"), "{}", output_text(lost));
    }
    let histories = loads.map(Load::stop);
    let mut pauses = Vec::new();
    for (key, by_cluster) in COUNTERS.iter().zip(&histories) {
        let tagged = by_cluster.iter().enumerate();
        let mut all: Vec<_> =
            tagged.flat_map(|(at, acks)| acks.iter().map(move |it| (*it, at))).collect();
        all.sort();
        let values: Vec<u64> = all.iter().map(|((value, _), _)| *value).collect();
        assert_eq!(values, (1..=all.len() as u64).collect::<Vec<_>>(), "counter {key}");
        names
            .iter()
            .for_each(|name| demo.redis(name, 0).becomes(&["GET", key], &all.len().to_string()));
        let moves = all.windows(2).filter(|pair| pair[0].1 != pair[1].1);
        pauses.extend(moves.map(|pair| pair[1].0.1.saturating_duration_since(pair[0].0.1)));
    }
    pauses.sort();
    assert!(pauses.len() >= rounds * COUNTERS.len() / 2, "only {} moves were seen", pauses.len());
    let (median, longest) = (pauses[pauses.len() / 2], pauses[pauses.len() - 1]);
    let writes: usize = histories.iter().flatten().map(Vec::len).sum();
    println!(
        "{rounds} switchovers and a concurrent pair, {writes} writes, round trip {RTT:?}: write \
         pause median {median:.0?}, longest {longest:.0?}"
    );
    assert!(median < 3 * RTT + Duration::from_millis(500), "{pauses:?}");
    demo.verify_equal();
    demo.stop();
}

/// An acknowledged write of the cluster that is about to be lost.
struct Written {
    key: String,
    acknowledged_ms: u64,
    /// WAITDC has confirmed that west has it.
    confirmed: bool,
}

fn write_until_lost(mut redis: Redis, client: usize, count: &AtomicUsize) -> Vec<Written> {
    let mut written = Vec::new();
    loop {
        let key = format!("w:{client}:{}", written.len());
        if redis.try_call(&["SET", &key, "v"]).is_err() {
            return written;
        }
        let acknowledged_ms = flotilla_base::clock::wall_ms();
        let waited = (client == 0).then(|| redis.try_call(&["WAITDC", "west", "300"]));
        let confirmed = waited.is_some_and(|reply| reply.is_ok_and(|it| show(&it) == "1"));
        written.push(Written { key, acknowledged_ms, confirmed });
        count.fetch_add(1, Ordering::Relaxed);
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Writes to east, cuts it off from one cluster after the other, and kills it.
fn lose_east_under_load(demo: &Demo, survivors: &[&str]) -> Vec<Written> {
    let count = std::sync::Arc::new(AtomicUsize::new(0));
    let clients = [0, 1, 2].map(|client| {
        let (redis, count) = (demo.redis("east", 0), count.clone());
        std::thread::spawn(move || write_until_lost(redis, client, &count))
    });
    let write_more = |more| {
        let goal = count.load(Ordering::Relaxed) + more;
        let reached = || count.load(Ordering::Relaxed) >= goal;
        eventually("clients write", || reached().then_some(()).ok_or(format!("{count:?}")));
    };
    demo.redis("west", 0).becomes(&["EXISTS", "w:0:20", "w:1:20"], "2");
    write_more(600);
    for survivor in survivors {
        demo.ctl(&["cut", "east", survivor]);
        write_more(100);
    }
    demo.redis("east", 0).call(&["DEL", "kept"]);
    demo.ctl(&["kill", "east"]);
    demo.ctl(&["heal"]);
    clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
}

fn a_region_is_lost_and_returns(survivors: &[&str]) {
    let _machine = light();
    let demo =
        Demo::start(&["--nodes", "1", "--datacenters", &format!("east,{}", survivors.join(","))]);
    demo.moves_home(&["namespace", "home", "default", "east"]);
    demo.redis("east", 0).call(&["SET", "kept", "v"]);
    let mut west = demo.redis("west", 0);
    west.becomes(&["GET", "kept"], "v");
    let written = lose_east_under_load(&demo, survivors);

    assert!(
        output_text(&demo.tool(&["switchover", "--to", "west", "--dry-run"])).contains("refused")
    );
    let plan = demo.does(&["failover", "--to", "west", "--dry-run"]);
    assert!(plan.contains("safe time of `default`: 20"), "{plan}");
    assert_read_only(demo.redis("west", 0).try_call(&["SET", "k", "v"]), "east");
    let began = Instant::now();
    let failover = demo.moves_home(&["failover", "--to", "west"]);
    let (took, safe_ms) = (began.elapsed(), failover["safe_time_ms"].as_u64().expect("a time"));
    let lost: Vec<&Written> =
        written.iter().filter(|it| west.call(&["EXISTS", &it.key]) == "0").collect();
    for write in &lost {
        assert!(write.acknowledged_ms >= safe_ms && !write.confirmed, "{} is lost", write.key);
    }
    let safe = written.iter().filter(|it| it.acknowledged_ms < safe_ms).count();
    let confirmed = written.iter().filter(|it| it.confirmed).count();
    println!(
        "failover took {took:.1?}: of {} acknowledged writes, {safe} were before the safe time, \
         {confirmed} were confirmed by WAITDC, and {} were cut off",
        written.len(),
        lost.len()
    );
    assert!(safe > 0 && confirmed > 0 && !lost.is_empty());
    assert_eq!(demo.moves_home(&["failover", "--to", "west"])["changed"], false);
    west.call(&["SET", "after", "west"]);

    // The old home holds its writes until it has heard of the failover, and then refuses them.
    demo.ctl(&["restart", "east"]);
    let mut east = demo.redis("east", 0);
    eventually("the old home closes", || {
        let refusal = east.try_call(&["SET", "after", "east"]).expect_err("it grants nothing");
        if refusal.starts_with("READONLY") { Ok(()) } else { Err(refusal) }
    });
    demo.status_says("`flotilla failback --to east`.");
    let status = output_text(&demo.tool(&["status"]));
    assert!(!status.contains("link rejoin") && !status.contains("link return"), "{status}");
    let rejoin = demo.tool(&["link", "rejoin", "east"]);
    assert!(rejoin.status.code() == Some(1) && output_text(&rejoin).contains("failback --to east"));
    let file = Path::new(&demo.state).with_file_name("cut-off.jsonl");
    let failback = ["failback", "--out", file.to_str().unwrap()];
    assert!(demo.does(&[&failback[..], &["--dry-run"]].concat()).contains("only what differs"));
    assert!(!file.exists());
    let processes = demo.pids();
    demo.does(&[&failback[..], &["--timeout", "90s"]].concat());
    assert!(processes.iter().all(|(_, pid)| crate::harness::runs(*pid)), "no process has exited");

    let text = std::fs::read_to_string(&file).unwrap();
    let records = text.lines().map(|line| serde_json::from_str::<Json>(line).unwrap());
    let saved: BTreeSet<String> = records.map(|it| format!("{} {}", it["op"], it["key"])).collect();
    let puts = lost.iter().map(|write| write.key.as_str());
    for record in puts.map(|key| format!("\"put\" \"{key}\"")).chain(["\"delete\" \"kept\"".into()])
    {
        assert!(saved.contains(&record), "{record} is not in {text}");
    }
    assert!(!saved.contains("\"put\" \"w:0:0\""), "a write that had arrived is not cut off");
    demo.verify_equal();
    east = demo.redis("east", 0);
    assert_eq!(east.call(&["MGET", "kept", "after", "w:0:0"]), "v west v");
    assert!(lost.iter().all(|write| east.call(&["EXISTS", &write.key]) == "0"));
    east.call(&["SET", "after", "failback"]);
    west.await_close();
    assert_read_only(west.try_call(&["SET", "k", "v"]), "east");
    west.becomes(&["GET", "after"], "failback");
    demo.does(&["status", "--wait", "--timeout", "60s"]);
    let again = demo.moves_home(&failback);
    let advice = format!("an earlier run has saved writes to {}:", file.display());
    assert!(again["changed"] == false && again["steps"].to_string().contains(&advice), "{again}");
    demo.stop();
}

#[test]
fn a_failover_keeps_what_is_before_the_safe_time_and_a_failback_saves_the_rest() {
    a_region_is_lost_and_returns(&["west"]);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn two_survivors_agree_after_a_failover_and_take_the_old_home_back() {
    a_region_is_lost_and_returns(&["west", "north"]);
}

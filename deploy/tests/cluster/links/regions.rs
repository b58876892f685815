//! What clients can ask for across regions: the safe time, WAITDC, tokens and the availability
//! check.

use crate::harness::{
    Demo, Load, Process, Redis, Rounds, alone, ensure, eventually, http_get, libraries, light,
    metric, output_text, refuses, show,
};
use flotilla_base::clock::wall_ms;
use serde_json::Value as Json;
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// A timeout that only a failure reaches.
const LONG: &str = "60000";
/// A timeout that is meant to run out.
const SHORT: &str = "300";

/// The first reply that is not an error. An election may delay it, but never makes it stale.
fn answer(redis: &mut Redis, command: &[&str]) -> String {
    show(&eventually(&format!("{command:?} is answered"), || redis.try_call(command)))
}

fn token(redis: &mut Redis) -> String {
    answer(redis, &["FLOTILLA", "TOKEN"])
}

#[track_caller]
fn await_token(redis: &mut Redis, token: &str) {
    assert_eq!(answer(redis, &["FLOTILLA", "AFTER", token, LONG]), "OK");
}

fn median(mut all: Vec<Duration>) -> Duration {
    all.sort_unstable();
    all[all.len() / 2]
}

impl Demo {
    /// Starts redis-py's multi-database client, which prefers west and prints who serves it.
    pub fn start_multidb_client(&self, log: &Path) -> Process {
        let port = |cluster, kind: &str| {
            let address = self.cluster(cluster)["nodes"][0][kind].clone();
            address.as_str().and_then(|it| it.rsplit(':').next()).expect("a port").to_owned()
        };
        let [python, breaker] = ["python", "pybreaker"].map(|name| libraries().join(name));
        assert!(breaker.exists(), "{} is missing: run `make setup-test`", breaker.display());
        let path = format!("PYTHONPATH={}:{}", python.display(), breaker.display());
        let ports = ["west", "east"].map(|cluster| [port(cluster, "resp"), port(cluster, "http")]);
        let mut args = vec![path.as_str(), "python3", "tests/clients/redis_py_multidb.py"];
        args.extend(ports.iter().flatten().map(String::as_str));
        Process::start_program(Path::new("env"), &args, log)
    }

    /// A time in the `flotilla lag` of a cluster with one peer.
    pub fn safe_time_of(&self, cluster: &str, field: &str) -> Result<u64, String> {
        let output = self.tool(&["lag", "--json"]);
        let links: Json =
            serde_json::from_slice(&output.stdout).map_err(|_| output_text(&output))?;
        let link = links.as_array().into_iter().flatten().find(|link| link["from"] == cluster);
        link.and_then(|link| link[field].as_u64()).ok_or_else(|| links.to_string())
    }

    /// Creates a namespace, and returns once the first node serves it.
    fn add_namespace_in(&self, cluster: &str, name: &str, options: &[&str]) {
        let create = ["namespace", "create", name, "--replicas", "1", "--cluster", cluster];
        self.does(&[&create[..], options].concat());
        for node in 0..self.cluster(cluster)["nodes"].as_array().map_or(0, Vec::len) {
            self.redis(cluster, node).becomes(&["SELECT", name], "OK");
        }
    }

    fn name_of(&self, cluster: &str, kind: &str, index: usize) -> String {
        self.cluster(cluster)[kind][index]["name"].as_str().expect("a name").to_owned()
    }

    /// Pauses the link from east to west, and waits until every group has stopped sending.
    fn pause_east_to_west(&self) {
        self.does(&["link", "pause", "west", "--cluster", "east"]);
        self.link_becomes("east", "is paused", |link| {
            link["states"]["paused"] == link["groups_wanted"]
        });
    }
}

fn confirmed_writes_are_at_the_peer(demo: &Demo, rtt: Duration) {
    let (mut east, mut west) = (demo.redis("east", 1), demo.redis("west", 2));
    let (mut waits, mut afters) = (Vec::new(), Vec::new());
    for round in 0..15 {
        let (key, value) = (format!("key:{round}"), round.to_string());
        answer(&mut east, &["SET", &key, &value]);
        let began = Instant::now();
        assert_eq!(east.call(&["WAITDC", if round % 2 == 0 { "1" } else { "west" }, LONG]), "1");
        waits.push(began.elapsed());
        assert_eq!(answer(&mut west, &["GET", &key]), value);

        answer(&mut east, &["SET", &key, "again"]);
        let began = Instant::now();
        await_token(&mut west, &token(&mut east));
        afters.push(began.elapsed());
        assert_eq!(answer(&mut west, &["GET", &key]), "again");
    }
    // Polls last a second, and so does the wait for a tick. A busy machine slows only some rounds.
    for took in [&waits, &afters] {
        let quick = took.iter().filter(|took| **took < Duration::from_millis(450)).count();
        assert!(quick >= took.len() / 3, "{took:?}");
    }
    let (wait, after) = (median(waits), median(afters));
    println!("round trip {rtt:?}: median WAITDC {wait:?}, TOKEN and AFTER {after:?}");
    east.becomes(&["WAITDC", "2", SHORT], "1"); // there is only one peer
    east.becomes(&["WAITDC", "0", "0"], "1");
    await_token(&mut demo.redis("east", 0), &token(&mut east));
}

/// Every kind of write is covered, also from a namespace that the connection has left.
fn nothing_is_confirmed_while_the_link_is_paused(demo: &Demo) {
    let kinds: [(&[&[&str]], &str); 5] = [
        (&[&["SELECT", "1"], &["SET", "plain", "v"]], "plain"),
        (&[&["SELECT", "1"], &["EVAL", "redis.call('SET', 'script', 'v')", "0"]], "script"),
        (&[&["MULTI"], &["SELECT", "1"], &["SET", "multi", "v"], &["EXEC"]], "multi"),
        (&[&["SELECT", "1"], &["LPUSH", "list", "v"], &["SELECT", "scratch"]], "list"),
        (&[&["SELECT", "2"], &["SET", "moved", "v"], &["MOVE", "moved", "1"]], "moved"),
    ];
    let mut idle = demo.redis("east", 0);
    idle.call(&["SELECT", "1"]);
    assert_eq!(idle.call(&["WAITDC", "1", LONG]), "1");
    idle.call(&["SELECT", "3"]);
    assert_eq!(idle.call(&["WAITDC", "1", LONG]), "1");
    demo.pause_east_to_west();
    let mut west = demo.redis("west", 0);
    let waiting = kinds.map(|(commands, key)| {
        let mut east = demo.redis("east", 0);
        commands.iter().for_each(|command| drop(east.call(command)));
        east.call(&["SELECT", "3"]);
        assert_eq!(east.call(&["WAITDC", "1", "150"]), "0", "{key}");
        let token = token(&mut east);
        refuses(&mut west, &["FLOTILLA", "AFTER", &token, "20"], "TIMEOUT");
        (east, token, key)
    });
    assert_eq!(idle.call(&["WAITDC", "1", LONG]), "1", "it only looked at the other namespace");
    waiters_end_with_their_connections(demo, &waiting[0].1);
    demo.route_answers("west", "/available?max_lag_ms=200", 503, "peer `east`");
    demo.route_answers("west", "/available?max_lag_ms=200&namespace=3", 200, "");
    demo.route_answers("east", "/available", 200, "");

    demo.does(&["link", "resume", "west", "--cluster", "east"]);
    west.call(&["SELECT", "1"]);
    for (mut east, token, key) in waiting {
        await_token(&mut west, &token);
        assert_eq!(answer(&mut west, &["EXISTS", key]), "1");
        assert_eq!(east.call(&["WAITDC", "1", LONG]), "1");
    }
    demo.route_answers("west", "/available?max_lag_ms=200", 200, "");
}

fn waiters_end_with_their_connections(demo: &Demo, token: &str) {
    let after = format!("FLOTILLA AFTER {token} 0\r\n");
    for (cluster, line) in [("east", "WAITDC 9 0\r\n"), ("west", after.as_str())] {
        let node = &demo.cluster(cluster)["nodes"][0];
        let blocked = |count: usize| {
            eventually("the blocked clients are counted", || {
                let info = demo.redis(cluster, 0).try_call(&["INFO", "clients"])?;
                let info = info.text().unwrap_or_default();
                ensure(info.contains(&format!("blocked_clients:{count}\r")), info)
            });
        };
        let mut client = std::net::TcpStream::connect(node["resp"].as_str().unwrap()).unwrap();
        client.write_all(line.as_bytes()).unwrap();
        blocked(1);
        drop(client);
        blocked(0);
    }
}

fn bad_requests_are_refused(demo: &Demo) {
    let mut east = demo.redis("east", 0);
    let good = token(&mut east);
    refuses(&mut east, &["WAITDC", "north", "1"], "neither a count nor a peer");
    refuses(&mut east, &["WAITDC", "-1", "1"], "out of range");
    refuses(&mut east, &["WAITDC", "1", "-1"], "timeout is negative");
    refuses(&mut east, &["FLOTILLA", "AFTER", &good], "wrong number of arguments");
    for bad in ["", "not a token", &good[..good.len() - 4], &good[4..]] {
        refuses(&mut east, &["FLOTILLA", "AFTER", bad, "1"], "not a token");
    }
    east.call(&["ACL", "SETUSER", "data", "on", ">abc", "~*", "+@all", "-@connection"]);
    let mut user = demo.redis("east", 0);
    user.becomes(&["AUTH", "data", "abc"], "OK");
    let all: [&[&str]; 3] =
        [&["WAITDC", "1", "1"], &["FLOTILLA", "TOKEN"], &["FLOTILLA", "AFTER", &good, "1"]];
    for command in all {
        refuses(&mut user, command, "NOPERM");
        east.call(&["MULTI"]);
        refuses(&mut east, command, "cannot be part of a transaction");
        refuses(&mut east, &["EXEC"], "EXECABORT");
        let script = [&["EVAL", "return redis.call(unpack(ARGV))", "0"][..], command].concat();
        refuses(&mut east, &script, "not allowed from script");
        east.call(&["SELECT", "scratch"]);
        refuses(&mut east, command, "'scratch' is not synced");
        east.call(&["SELECT", "0"]);
    }
    demo.route_answers("east", "/available?max_lag=1", 400, "max_lag");
    demo.route_answers("east", "/available?namespace=absent", 404, "no such namespace");
    demo.route_answers("east", "/v1/bdbs/99/availability", 404, "uid");
    demo.add_namespace_in("east", "lonely", &["--synced", "--partitions", "1"]);
    east.call(&["SELECT", "lonely"]);
    assert_eq!(east.call(&["WAITDC", "1", "100"]), "0", "west does not have the namespace");
    let lonely = ["FLOTILLA", "AFTER", &token(&mut east), "1"];
    refuses(&mut demo.redis("west", 0), &lonely, "'lonely' is not synced");
}

#[test]
fn writes_are_confirmed_by_the_peer_and_read_there_with_a_token() {
    let _machine = alone();
    let demo = Demo::start(&["--rtt", "40ms", "--partitions", "2"]);
    for (cluster, partitions) in [("east", "3"), ("west", "2")] {
        demo.add_namespace_in(cluster, "1", &["--synced", "--colocated"]);
        demo.add_namespace_in(cluster, "2", &["--synced", "--partitions", partitions]);
        demo.add_namespace_in(cluster, "3", &["--synced", "--partitions", "1"]);
    }
    demo.add_namespace_in("east", "scratch", &["--partitions", "1"]);
    confirmed_writes_are_at_the_peer(&demo, Duration::from_millis(40));
    nothing_is_confirmed_while_the_link_is_paused(&demo);
    bad_requests_are_refused(&demo);
    demo.stop();
}

/// A write that east acknowledged.
struct Acknowledged {
    key: String,
    at_ms: u64,
    /// WAITDC returned 1 for it.
    confirmed: bool,
}

fn keep_writing(
    mut east: Redis,
    (name, waits): (usize, bool),
    count: &AtomicUsize,
    rounds: Rounds,
) -> Vec<Acknowledged> {
    let mut all = Vec::new();
    for number in rounds {
        let key = format!("{name}:{number}");
        if east.try_call(&["SET", &key, "v"]).is_ok() {
            let at_ms = wall_ms();
            let mut wait = || east.try_call(&["WAITDC", "1", "1000"]);
            let confirmed = waits && wait().is_ok_and(|reply| show(&reply) == "1");
            all.push(Acknowledged { key, at_ms, confirmed });
            count.fetch_add(usize::from(confirmed || !waits), Ordering::Relaxed);
        }
        std::thread::sleep(Duration::from_millis(3));
    }
    all
}

/// Cuts the link under load, kills east, and checks west against its safe time, which is returned.
fn lose_east_under_load(demo: &Demo, confirmations: usize) -> u64 {
    let counts = Arc::<[AtomicUsize; 2]>::default();
    let grows = |which: usize, by: usize| {
        let wanted = counts[which].load(Ordering::Relaxed) + by;
        eventually("writes go on", || ensure(counts[which].load(Ordering::Relaxed) >= wanted, by));
    };
    let clients = [0, 1, 2].map(|name| (demo.redis("east", 0), name, counts.clone()));
    let load = Load::start(clients, |(east, name, counts), rounds| {
        let waits = name == 0;
        keep_writing(east, (name, waits), &counts[usize::from(waits)], rounds)
    });
    grows(0, 100);
    let loaded_ms = wall_ms();
    grows(1, confirmations);
    eventually("the safe time follows the load", || {
        let safe_ms = demo.safe_time_of("west", "received_ms")?;
        ensure(safe_ms > loaded_ms, safe_ms)
    });
    demo.ctl(&["cut", "east", "west"]);
    let cut_ms = wall_ms();
    grows(0, 100);
    demo.ctl(&["kill", "east"]);
    let written = load.stop();
    let known = || demo.safe_time_of("west", "received_ms");
    let before_ms = eventually("the safe time is known", known);
    // Nothing of the survivor's memory may be needed.
    for kind in ["pd", "syncers", "nodes"] {
        let name = demo.name_of("west", kind, 0);
        demo.ctl(&["kill", &name]);
        demo.ctl(&["restart", &name]);
    }
    let mut west = demo.redis("west", 0);
    let is_lost = |write: &&Acknowledged| answer(&mut west, &["EXISTS", &write.key]) == "0";
    let lost: Vec<_> = written.iter().flatten().filter(is_lost).collect();
    let safe_ms = eventually("the safe time is known again", || {
        known().and_then(|ms| ensure(ms >= before_ms, ms).map(|()| ms))
    });
    for write in &lost {
        assert!(write.at_ms >= safe_ms, "{} precedes the safe time", write.key);
        assert!(!write.confirmed, "{} was confirmed", write.key);
    }
    let confirmed = written.iter().flatten().filter(|write| write.confirmed).count();
    let lost = lost.len();
    println!(
        "{} writes, {confirmed} confirmed, {lost} lost; the safe time is {} ms before the cut",
        written.iter().flatten().count(),
        cut_ms as i64 - safe_ms as i64
    );
    assert!(lost > 0, "the cut must have cost writes");
    safe_ms
}

#[test]
fn the_survivor_has_every_confirmed_write_and_all_before_the_safe_time() {
    let _machine = light();
    let demo = Demo::start(&["--rtt", "20ms", "--nodes", "1"]);
    demo.route_answers("west", "/available", 200, "");
    let safe_ms = lose_east_under_load(&demo, 10);
    let status = output_text(&demo.tool(&["status"]));
    assert!(status.contains("safe time: from east 2"), "{status}");
    let table = output_text(&demo.tool(&["lag", "--namespaces"]));
    assert!(table.lines().any(|row| row.contains("default") && row.contains("ago)")), "{table}");
    eventually("the metric shows the safe time", || {
        let seconds = metric(&demo.cluster("west")["pd"][0], "flotilla_pd_safe_timestamp_seconds");
        ensure(seconds.iter().filter(|it| it.is_finite()).count() == 2, &seconds)?;
        ensure(seconds.iter().any(|it| *it >= safe_ms as f64 / 1000.0), seconds)
    });
    demo.route_answers("west", "/available?unreachable=fail", 503, "cannot be asked");
    demo.does(&["link", "fence", "east", "--cluster", "west"]);
    demo.route_answers("west", "/available?unreachable=fail", 200, "");
    assert!(demo.safe_time_of("west", "received_ms").unwrap() >= safe_ms);
    refuses(&mut demo.redis("west", 0), &["WAITDC", "east", "1"], "is fenced");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_safe_time_is_true_when_the_clocks_of_the_lost_region_ran_ahead() {
    let _machine = light();
    let demo = Demo::start(&["--rtt", "20ms", "--nodes", "1"]);
    let clocks = Path::new(&demo.state).with_file_name("demo").join("clocks");
    std::fs::create_dir_all(&clocks).unwrap();
    demo.ctl(&["kill", "east"]);
    for kind in ["nodes", "syncers"] {
        std::fs::write(clocks.join(demo.name_of("east", kind, 0)), "5000").unwrap();
    }
    demo.ctl(&["restart", "east"]);
    lose_east_under_load(&demo, 0);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_safe_time_advances_on_an_idle_link_in_both_directions() {
    let _machine = light();
    let demo = Demo::start(&["--rtt", "20ms", "--nodes", "1"]);
    let started_ms = wall_ms();
    for field in ["received_ms", "delivered_ms"] {
        eventually(field, || {
            let safe_ms = demo.safe_time_of("west", field)?;
            ensure(safe_ms > started_ms && safe_ms < wall_ms(), safe_ms)
        });
    }
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn waits_and_tokens_outlast_changes_of_leaders_and_syncers() {
    let _machine = light();
    let demo = Demo::start(&["--rtt", "20ms", "--syncers", "2"]);
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    let victims = [("east", "nodes"), ("west", "nodes"), ("east", "syncers"), ("west", "syncers")];
    for (cluster, kind) in victims {
        let victim = demo.name_of(cluster, kind, usize::from(kind == "nodes"));
        let keys: Vec<String> = (0..16).map(|number| format!("{victim}:{number}")).collect();
        demo.pause_east_to_west();
        keys.iter().for_each(|key| east.becomes(&["SET", key, "v"], "OK"));
        let token = token(&mut east);
        std::thread::scope(|scope| {
            let confirmed = scope.spawn(|| answer(&mut east, &["WAITDC", "1", LONG]));
            let arrived = scope.spawn(|| await_token(&mut west, &token));
            demo.ctl(&["kill", &victim]);
            assert!(!confirmed.is_finished() && !arrived.is_finished());
            demo.does(&["link", "resume", "west", "--cluster", "east"]);
            assert_eq!(confirmed.join().unwrap(), "1", "without {victim}");
        });
        keys.iter().for_each(|key| assert_eq!(answer(&mut west, &["GET", key]), "v"));
        demo.ctl(&["restart", &victim]);
        demo.does(&["status", "--wait", "--timeout", "90s"]);
    }
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_token_from_a_lost_history_or_another_deployment_is_never_accepted() {
    let _machine = light();
    let small = ["--rtt", "10ms", "--nodes", "1"];
    let other = Demo::start(&small);
    let foreign = token(&mut other.redis("east", 0));
    other.stop();
    let demo = Demo::start(&small);
    let never = |cluster, token: &str| {
        let mut redis = demo.redis(cluster, 0);
        refuses(&mut redis, &["FLOTILLA", "AFTER", token, LONG], "cannot be confirmed");
    };
    let write = |key: &str| {
        let mut east = demo.redis("east", 0);
        east.becomes(&["SET", key, "v"], "OK");
        token(&mut east)
    };
    let (mut west, delivered) = (demo.redis("west", 0), write("delivered"));
    await_token(&mut west, &delivered);
    never("west", &foreign);

    // East is restored from a copy that has all that west has, so the link notices nothing.
    let data = Path::new(&demo.state).with_file_name("demo/data");
    let dirs = ["nodes", "pd", "syncers"].map(|kind| data.join(demo.name_of("east", kind, 0)));
    demo.pause_east_to_west();
    demo.ctl(&["kill", "east"]);
    for dir in &dirs {
        let copied = Command::new("cp").arg("-a").arg(dir).arg(dir.with_extension("old")).status();
        assert!(copied.unwrap().success());
    }
    demo.ctl(&["cut", "west", "east"]);
    demo.ctl(&["restart", "east"]);
    let lost = write("lost");
    demo.ctl(&["kill", "east"]);
    for dir in &dirs {
        std::fs::remove_dir_all(dir).unwrap();
        std::fs::rename(dir.with_extension("old"), dir).unwrap();
    }
    demo.ctl(&["restart", "east"]);
    demo.ctl(&["heal"]);
    let later = write("later");
    demo.does(&["link", "resume", "west", "--cluster", "east"]);
    await_token(&mut west, &later);
    assert_eq!(answer(&mut west, &["MGET", "delivered", "lost", "later"]), "v nil v");
    for cluster in ["west", "east"] {
        never(cluster, &lost);
        await_token(&mut demo.redis(cluster, 0), &delivered);
    }

    demo.pause_east_to_west();
    let cut_off = write("cut-off");
    demo.does(&["link", "fence", "east", "--cluster", "west"]);
    never("west", &cut_off);
    await_token(&mut west, &later);
    demo.route_answers("east", "/available", 503, "has fenced this cluster");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_multi_database_client_of_redis_py_leaves_a_lagging_region_and_returns() {
    let _machine = light();
    let demo = Demo::start(&["--rtt", "20ms", "--nodes", "1"]);
    ["east", "west"].iter().for_each(|cluster| demo.route_answers(cluster, "/available", 200, ""));
    let log = tempfile::NamedTempFile::new().unwrap();
    let client = demo.start_multidb_client(log.path());
    let is_served_by = |cluster: &str| {
        let began = Instant::now();
        eventually(&format!("the client is served by {cluster}"), || {
            let output = client.output();
            let last = output.lines().rfind(|line| ["east", "west"].contains(line));
            ensure(last == Some(cluster), &output)
        });
        println!("the client is served by {cluster} after {:?}", began.elapsed());
    };
    is_served_by("west");
    demo.pause_east_to_west();
    demo.redis("east", 0).call(&["SET", "missing", "in west"]);
    is_served_by("east");
    demo.does(&["link", "resume", "west", "--cluster", "east"]);
    is_served_by("west");
    assert_eq!(demo.redis("west", 0).call(&["GET", "missing"]), "in west");

    // Without a home, the survivor of a region stays in service.
    demo.ctl(&["kill", "west"]);
    is_served_by("east");
    demo.route_answers("east", "/available?max_lag_ms=1&unreachable=fail", 503, "cannot be asked");
    demo.route_answers("east", "/available?max_lag_ms=1", 200, "");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn in_a_cut_the_home_stays_available_and_the_other_region_fails_until_it_takes_over() {
    let _machine = light();
    let demo = Demo::start(&["--rtt", "20ms", "--nodes", "1"]);
    demo.does(&["namespace", "home", "default", "east"]);
    let check = "/available?max_lag_ms=1500";
    ["east", "west"].iter().for_each(|cluster| demo.route_answers(cluster, check, 200, ""));
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    east.becomes(&["SET", "confirmed", "v"], "OK");
    assert_eq!(east.call(&["WAITDC", "west", LONG]), "1");
    let confirmed = token(&mut east);
    await_token(&mut west, &confirmed);

    demo.ctl(&["cut", "east", "west"]);
    answer(&mut east, &["SET", "cut-off", "v"]);
    let cut_off = token(&mut east);
    demo.route_answers("west", check, 503, "peer `east`");
    assert_eq!(http_get(&demo.address("east", 0, "http"), check).unwrap().0, 200);

    demo.ctl(&["kill", "east"]);
    demo.does(&["failover", "--to", "west"]);
    demo.route_answers("west", check, 200, "");
    await_token(&mut west, &confirmed);
    refuses(&mut west, &["FLOTILLA", "AFTER", &cut_off, LONG], "cannot be confirmed");
    assert_eq!(answer(&mut west, &["MGET", "confirmed", "cut-off"]), "v nil");
}

//! `FLOTILLA CLEAN` and `flotilla clean`.
//!
//! `FLOTILLA_CLEAN_KEYS` sets the keys of the timing test (a million).

use crate::harness::{
    Connection, Demo, Node, Redis, alone, eventually, flotilla, light, output_text, pipeline, words,
};
use crate::redis::expiry::keys_from;
use serde_json::Value as Json;
use std::time::Instant;

/// 2023-11-14T22:13:20Z.
const START: u64 = 1_700_000_000;

fn ask(redis: &mut Redis, line: &str) -> String {
    match redis.try_call(&words(line)) {
        Ok(reply) => crate::harness::show(&reply),
        Err(error) => error,
    }
}

fn set_all(address: &str, count: u64, name: impl Fn(u64) -> String) {
    pipeline(address, "0", 0..count, |number| vec!["SET".into(), name(number).into(), "v".into()]);
}

#[test]
fn a_clean_does_not_wait_for_a_node_that_hangs() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east"]);
    let mut redis = Redis::new(&demo.address("east", 1, "resp"));
    assert_eq!(ask(&mut redis, "SET job:1 v"), "OK");
    demo.ctl(&["pause", "east-n1"]);
    let start = Instant::now();
    demo.does(&["clean", "--prefix", "job:"]);
    assert!(start.elapsed() < flotilla_client::blocking::REPLY_TIMEOUT);
    redis.becomes(&["EXISTS", "job:1"], "0");
    demo.ctl(&["resume", "east-n1"]);
}

#[test]
fn a_standalone_node_cleans_by_prefix_key_range_and_time() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let node = Node::with(&["--partitions", "4"]).ready();
    let address = node.address.clone();
    let mut redis = Redis::new(&address);
    redis.becomes(&["DBSIZE"], "0");
    set_all(&address, 6000, |number| format!("cpu:web{}:{}", number % 2, START + number / 2));
    ask(&mut redis, "MSET cpu v cpu; v cpu:web0:latest v");
    for (line, reply) in [
        ("FLOTILLA CLEAN PREFIX cpu: DRYRUN", "6001"),
        ("FLOTILLA CLEAN PREFIX ", "ERR the prefix is empty"),
        ("FLOTILLA CLEAN PREFIX cpu: TIME 0 yesterday", "ERR 'yesterday' is not a time"),
        ("FLOTILLA CLEAN PREFIX cpu: WRITTEN 0 +inf", "ERR WRITTEN needs a synced namespace"),
        ("FLOTILLA CLEAN PREFIX cpu: TIME -inf 2099030114", "ERR the time range ends at 2036"),
        ("FLOTILLA CLEAN PREFIX cpu: TO cpu:web1", "ERR TO repeats the prefix"),
        ("FLOTILLA CLEAN PREFIX cpu:web0: TIME 0 9999999999 DRYRUN", "3000"),
        ("FLOTILLA CLEAN PREFIX cpu:web0: TIME 2023-01-01 2100-01-01 DRYRUN", "3000"),
        ("MSET 2019-12 v 2020-01 v 2021-01 v", "OK"),
        ("FLOTILLA CLEAN PREFIX 20 FROM 20 TO 21", "1"),
        ("DEL 2019-12 2021-01", "2"),
        ("MSET day:2026-03-01/14 v day:2026-02-28/14 v", "OK"),
        ("FLOTILLA CLEAN PREFIX day: TIME -inf 2026-03-01T13:00:00Z", "1"),
        ("DEL day:2026-03-01/14", "1"),
        ("FLUSHDB CLEAN ALLKEYS CURSOR 0", "ERR syntax error"),
        ("EVAL return(redis.call('flotilla','clean','allkeys')) 0", "ERR This Redis command is"),
        ("MULTI", "OK"),
        ("FLOTILLA CLEAN ALLKEYS", "ERR 'flotilla' cannot be part of a transaction"),
        ("DISCARD", "OK"),
        ("DBSIZE", "6003"),
        ("FLOTILLA CLEAN PREFIX cpu:web0: FROM 1700000010 TO 1700000020", "10"),
        ("FLOTILLA CLEAN PREFIX cpu: TIME -inf 2023-11-14T22:14:20Z FIELD 2", "110"),
        ("EXISTS cpu:web1:1700000059 cpu:web1:1700000060", "1"),
    ] {
        let found = ask(&mut redis, line);
        assert!(found == reply || reply.starts_with("ERR") && found.starts_with(reply), "{found}");
    }
    watches_and_subscribers_see_the_deletes(&address);
    users_clean_only_their_own_keys(&address, &temp.path().join("password"));

    let line =
        ["clean", "--node", &address, "--prefix", "cpu:", "--older-than", "30d", "--field=2"];
    let counted = flotilla(&[&line[..], &["--dry-run", "--json"]].concat());
    let report: Json = serde_json::from_slice(&counted.stdout).expect("JSON");
    let counts = ["matched", "deleted", "without_time"].map(|field| report[field].as_u64());
    assert_eq!(counts, [Some(5880), Some(0), Some(1)], "{}", output_text(&counted));
    let deleted = output_text(&flotilla(&line));
    assert!(deleted.contains("deleted 5880 keys\nkept 1 keys that have no time"), "{deleted}");
    assert_eq!(ask(&mut redis, "EXISTS cpu cpu; cpu:web0:latest"), "3");
    assert_eq!(ask(&mut redis, "FLOTILLA CLEAN ALLKEYS"), "3");
    risky_cleans_ask_only_on_a_terminal(&address);
}

fn risky_cleans_ask_only_on_a_terminal(address: &str) {
    let mut redis = Redis::new(address);
    // `script` runs the command on a pseudo-terminal.
    let on_terminal =
        r#"echo "$ANSWER" | script -qec '"$BIN" clean --node $NODE $FLAGS' /dev/null"#;
    let without_input = r#"script -qec '"$BIN" clean --node $NODE $FLAGS </dev/null' /dev/null"#;
    let in_script = r#""$BIN" clean --node $NODE $FLAGS"#;
    let future = format!("--prefix t: --before {}", flotilla_base::clock::wall_ms() + 86_400_000);
    for (shell, flags, answer, shown, left) in [
        (on_terminal, "--all-keys", "", "Delete ALL keys", "1"),
        (on_terminal, "--all-keys", "y", "deleted 1 keys", "0"),
        (without_input, "--all-keys", "n", "deleted 1 keys", "0"),
        (on_terminal, "--all-keys --yes", "n", "deleted 1 keys", "0"),
        (on_terminal, "--prefix t: --older-than 6M", "n", "with a time before 20", "1"),
        (on_terminal, "--prefix t: --older-than 1y6m", "n", "m means minutes", "1"),
        (on_terminal, &future, "n", "the cut-off is not in the past", "1"),
        (on_terminal, "--prefix t: --older-than 0d", "n", "the cut-off is not in the past", "1"),
        (in_script, "--prefix t: --older-than 30", "", "30d or 6months", "1"),
        (in_script, "--prefix t: --older-than 6m", "", "in `6m`, m means minutes", "0"),
        (in_script, "--prefix t: --since 2020-01-01 --to 2020-03-01", "", "--before", "1"),
        (in_script, "--all-keys", "", "deleted 1 keys", "0"),
    ] {
        ask(&mut redis, "SET t:1700000000 v");
        let mut command = std::process::Command::new("sh");
        command.args(["-c", shell]).env("SHELL", "/bin/sh").env("BIN", crate::harness::binary());
        command.envs([("NODE", address), ("FLAGS", flags), ("ANSWER", answer)]);
        let output = command.output().unwrap();
        assert!(output_text(&output).contains(shown), "{flags}: {}", output_text(&output));
        assert_eq!(ask(&mut redis, "DBSIZE"), left, "{flags}");
        assert_eq!(output.status.success(), left == "0", "{flags}");
    }
}

#[test]
fn a_clean_by_write_time_spares_what_another_region_has_rewritten() {
    let _machine = light();
    let demo = Demo::start(&["--nodes", "1", "--rtt", "10ms"]);
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    east.becomes(&["SET", "s:string", "old"], "OK");
    east.becomes(&["SET", "s:stale", "old"], "OK");
    east.becomes(&["HSET", "s:hash", "old", "v"], "1");
    west.becomes(&["DBSIZE"], "3");
    let line = format!("FLOTILLA CLEAN PREFIX s: WRITTEN -inf {}", flotilla_base::clock::wall_ms());
    demo.ctl(&["cut", "west", "east"]);
    west.call(&["SET", "s:string", "new"]);
    west.call(&["HSET", "s:hash", "new", "v"]);
    let refusal = ask(&mut east, &line);
    assert!(refusal.contains("needs the latest writes of cluster west"), "{refusal}");
    assert_eq!(ask(&mut east, &format!("{line} DRYRUN")), "3");
    eventually("a clean by name warns that it may miss keys", || {
        let text = output_text(&demo.tool(&["clean", "--cluster", "east", "--prefix", "other:"]));
        if text.contains("keys that only it has will stay") { Ok(()) } else { Err(text) }
    });
    demo.ctl(&["heal"]);
    east.becomes(&words(&line), "0");
    for redis in [&mut east, &mut west] {
        redis.becomes(&["EXISTS", "s:stale"], "0");
        assert_eq!([ask(redis, "GET s:string"), ask(redis, "HLEN s:hash")], ["new", "2"]);
    }
    another_server_at_the_nodes_address_is_not_cleaned(&demo);
    demo.stop();
}

/// From the operator's machine, an advertised address may lead somewhere else.
fn another_server_at_the_nodes_address_is_not_cleaned(demo: &Demo) {
    let file = demo.config("east-n1");
    let mut config: toml::Table = std::fs::read_to_string(&file).unwrap().parse().unwrap();
    let mut advertise = config.get("advertise").unwrap_or(&config["listen"]).clone();
    advertise["resp"] = demo.cluster("west")["nodes"][0]["resp"].as_str().unwrap().into();
    advertise.as_table_mut().unwrap().remove("api");
    config.insert("advertise".into(), advertise);
    std::fs::write(&file, config.to_string()).unwrap();
    demo.ctl(&["kill", "east-n1"]);
    demo.ctl(&["restart", "east-n1"]);
    let clean = |more: &[&str]| {
        let output = demo.tool(&[&["clean", "--cluster", "east", "--all-keys"], more].concat());
        let is_refused =
            output_text(&output).contains("node `west-n1` of cluster `west` answers there");
        if is_refused { Ok(output.status.code()) } else { Err(output_text(&output)) }
    };
    eventually("PD has the new address", || clean(&["--dry-run"]));
    assert_eq!(clean(&[]), Ok(Some(3)));
    assert_eq!(ask(&mut demo.redis("west", 0), "DBSIZE"), "2");
}

fn watches_and_subscribers_see_the_deletes(address: &str) {
    let (mut redis, mut watcher) = (Redis::new(address), Redis::new(address));
    ask(&mut redis, "HSET job:1 f v");
    ask(&mut redis, "CONFIG SET notify-keyspace-events Eg");
    let mut subscriber = Connection::subscribed(address, "SUBSCRIBE __keyevent@0__:del");
    ask(&mut watcher, "WATCH job:1");
    assert_eq!(ask(&mut redis, "FLOTILLA CLEAN PREFIX job:"), "1");
    assert!(subscriber.frame().ends_with("job:1"));
    let replies = ["MULTI", "SET job:1 v", "EXEC"].map(|line| ask(&mut watcher, line));
    assert_eq!(replies[2], "nil");
}

fn users_clean_only_their_own_keys(address: &str, file: &std::path::Path) {
    let mut redis = Redis::new(address);
    // The command must not clean the user's default namespace in place of `default`.
    let user = "ACL SETUSER jobs on >secret ~job:* +select +flotilla|clean default-namespace=7";
    assert_eq!(ask(&mut redis, user), "OK");
    ask(&mut redis, "SET job:2 v");
    std::fs::write(file, "\u{feff}secret\r\n").unwrap();
    let login = ["--node", address, "--user", "jobs", "--password-file", file.to_str().unwrap()];
    let clean = |prefix| flotilla(&[&["clean", "--prefix", prefix][..], &login].concat());
    let refused = clean("cpu:");
    assert!(
        refused.status.code() == Some(1) && output_text(&refused).contains("NOPERM"),
        "{refused:?}"
    );
    assert!(ask(&mut redis, "ACL LOG 1").contains("cpu:*"));
    assert!(output_text(&clean("job:")).contains("deleted 1 keys"));
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_clean_of_a_million_keys_spares_their_neighbours_and_both_regions_end_equal() {
    const NEIGHBOURS: u64 = 10_000;
    let (_alone, keys) = (alone(), keys_from("FLOTILLA_CLEAN_KEYS"));
    let demo = Demo::start_timed(&["--nodes", "1", "--rtt", "10ms"]);
    let address = demo.address("east", 0, "resp");
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    east.becomes(&["DBSIZE"], "0");
    // The times just outside the range, and the prefixes that sort next to the cleaned one.
    let neighbour = |number: u64| match (number % 4, number / 4) {
        (0, step) => format!("cpu:{}", START - 1 - step),
        (1, step) => format!("cpu:{}", START + keys + step),
        (2, step) => format!("cpu9{}", START + step),
        (_, step) => format!("cpu;{}", START + step),
    };
    set_all(&address, NEIGHBOURS, neighbour);
    set_all(&address, keys, |number| format!("cpu:{}", START + number));
    let arrives = |east: &mut Redis, west: &mut Redis| {
        let token = east.call(&["FLOTILLA", "TOKEN"]);
        eventually("west has it", || west.try_call(&["FLOTILLA", "AFTER", &token, "5000"]));
    };
    east.call(&["DEL", "none"]);
    arrives(&mut east, &mut west);

    let (since, before) = (START.to_string(), (START + keys).to_string());
    let line = ["clean", "--prefix", "cpu:", "--since", &since, "--before", &before];
    let start = Instant::now();
    let counted = demo.does(&[&line[..], &["--cluster", "west", "--dry-run"]].concat());
    assert!(counted.contains(&format!("\nwould delete {keys} keys")), "{counted}");
    let (dry_run, start) = (start.elapsed(), Instant::now());
    let deleted = demo.does(&[&line[..], &["--cluster", "east"]].concat());
    assert_eq!(deleted, format!("deleted {keys} keys\n"));
    let cleaned = start.elapsed();
    arrives(&mut east, &mut west);
    println!(
        "{keys} keys: dry run {dry_run:.1?}, clean {cleaned:.1?}, gone in both regions after {:.1?}",
        start.elapsed()
    );
    let mut expected: Vec<_> = (0..NEIGHBOURS).map(neighbour).collect();
    expected.sort();
    for redis in [&mut east, &mut west] {
        let mut left: Vec<_> = redis.call(&["KEYS", "*"]).split(' ').map(String::from).collect();
        left.sort();
        assert!(left == expected, "{} keys are left", left.len());
    }
    demo.verify_equal();
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn only_the_home_cleans_and_a_token_covers_the_deletes() {
    let _machine = light();
    let demo = Demo::start(&["--nodes", "1", "--rtt", "10ms"]);
    for cluster in ["east", "west"] {
        let options = ["--synced", "--home", "east", "--replicas", "1", "--cluster", cluster];
        demo.does(&[&["namespace", "create", "jobs"][..], &options].concat());
    }
    let connect = |cluster| {
        let mut redis = demo.redis(cluster, 0);
        redis.becomes(&["SELECT", "jobs"], "OK");
        redis
    };
    let (mut east, mut west) = (connect("east"), connect("west"));
    east.becomes(&["SET", "job:old", "v"], "OK");
    west.becomes(&["DBSIZE"], "1");
    let between = flotilla_base::clock::wall_ms();
    east.call(&["SET", "job:new", "v"]);
    west.becomes(&["DBSIZE"], "2");
    let line = format!("FLOTILLA CLEAN PREFIX job: WRITTEN -inf {between}");
    assert!(ask(&mut west, &line).starts_with("READONLY"));
    assert_eq!(ask(&mut west, &format!("{line} DRYRUN")), "1");
    // This connection has written nothing else.
    let mut cleaner = connect("east");
    assert_eq!(ask(&mut cleaner, &line), "1");
    west.call(&["FLOTILLA", "AFTER", &cleaner.call(&["FLOTILLA", "TOKEN"]), "9000"]);
    assert_eq!(west.call(&["KEYS", "*"]), "job:new");
    demo.stop();
}

//! Failovers, failbacks and rejoins during which a second thing goes wrong.

use crate::harness::{
    Demo, Process, Redis, alone, ensure, eventually, fill, light, metric, output_text, refused,
};
use serde_json::json;
use std::time::Instant;

/// One node in each of these regions. East is the home of `default`, which has two groups.
fn regions(names: &str) -> Demo {
    let args = ["--datacenters", names, "--nodes", "1", "--partitions", "2", "--rtt", "10ms"];
    let demo = Demo::start(&args);
    demo.moves_home(&["namespace", "home", "0", "east"]);
    demo
}

/// Waits until a write is refused, and reconnects, because the node then closes its writers.
fn refusal_starts(redis: &mut Redis, command: &[&str], prefix: &str) {
    eventually(&format!("{command:?} gets {prefix}"), || match redis.try_call(command) {
        Err(error) if error.starts_with(prefix) => Ok(()),
        other => Err(format!("{other:?}")),
    });
    redis.reconnect();
}

impl Demo {
    /// Waits until the first crisis is of this kind and names this command.
    fn advises(&self, kind: &str, command: &[&str]) {
        eventually(&format!("the status advises {command:?}"), || {
            let first = &self.status_json()["crises"][0];
            let is_so = first["kind"] == kind && first["remedy"]["command"] == json!(command);
            if is_so { Ok(()) } else { Err(first.to_string()) }
        });
    }

    /// Runs a rejoin or a failback, and returns the file of cut-off writes.
    fn brings_back(&self, command: &[&str]) -> String {
        let file = self.file(&format!("{}.jsonl", rand::random::<u32>()));
        self.does(&[command, &["--out", file.to_str().unwrap(), "--timeout", "120s"]].concat());
        std::fs::read_to_string(file).unwrap_or_default()
    }

    fn ends_healthy(self) {
        self.does(&["status", "--wait", "--timeout", "60s"]);
        self.verify_equal();
        self.stop();
    }
}

#[test]
fn a_wiped_standby_closes_and_its_writes_never_reach_the_home() {
    let _machine = light();
    let demo = regions("east,west");
    let mut east = demo.redis("east", 0);
    east.call(&["SET", "balance", "500"]);
    east.becomes(&["WAITDC", "1", "1000"], "1");
    demo.ctl(&["cut", "east", "west"]);
    let mut west = demo.wipe_west();
    assert_eq!(west.call(&["SET", "balance", "0", "NX"]), "OK");
    demo.advises("two-homes", &["link", "rejoin", "west"]);
    demo.ctl(&["heal"]);
    refusal_starts(&mut west, &["SET", "lock", "west"], "READONLY");
    demo.advises("one-copy", &["link", "rejoin", "west"]);
    demo.refuses(&["switchover", "--to", "west", "--force"], "was wiped");
    assert!(demo.brings_back(&["link", "rejoin", "west"]).contains(r#""key":"balance""#));
    for redis in [&mut east, &mut west] {
        assert_eq!([redis.call(&["GET", "balance"]), redis.call(&["DBSIZE"])], ["500", "1"]);
    }
    demo.ends_healthy();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_strict_home_writes_again_although_its_wiped_standby_lacks_other_namespaces() {
    let _machine = light();
    let demo = Demo::start(&["--witness", "--nodes", "1", "--partitions", "1"]);
    demo.does(&["namespace", "create", "carts", "--replicas=1", "--synced", "--all-clusters"]);
    demo.does(&["namespace", "create", "jobs", "--replicas=1", "--home=west", "--all-clusters"]);
    demo.automate(&["--wait-regions", "1", "--strict"]);
    let mut carts = demo.redis("west", 0);
    carts.becomes(&["SELECT", "carts"], "OK");
    carts.becomes(&["SET", "cart", "v"], "OK");
    demo.wait_healthy();
    demo.is_protected("east");
    let lost = demo.kill_region("east");
    demo.status_says("the home `west` is strict");
    lost.iter().for_each(|dir| std::fs::remove_dir_all(dir).unwrap());
    demo.ctl(&["restart", "east"]);
    demo.redis("west", 0).accepts(&["SET", "confirmed", "v"], &["NOREPLICAS"]);
    for name in ["carts", "jobs"] {
        demo.does(&["namespace", "create", name, "--like-peers", "--cluster", "east"]);
    }
    let mut carts = demo.redis("east", 0);
    carts.becomes(&["SELECT", "carts"], "OK");
    carts.becomes(&["GET", "cart"], "v");
    demo.ends_healthy();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_failback_to_a_fenced_home_is_refused_until_that_has_rejoined() {
    let _machine = light();
    // A syncer that is still starting may refuse a peer too.
    let began = Instant::now();
    let demo = regions("east,west,north");
    demo.wait_healthy();
    demo.ctl(&["kill", "east"]);
    demo.moves_home(&["failover", "--to", "north"]);
    demo.redis("north", 0).becomes(&["SET", "k", "v"], "OK");
    demo.redis("west", 0).becomes(&["GET", "k"], "v");
    demo.does(&["link", "fence", "north", "--cluster", "west"]);
    demo.ctl(&["restart", "east"]);
    demo.status_says("`flotilla link rejoin north`");
    let file = demo.file("east.jsonl");
    let failback = ["failback", "--to", "east", "--out", file.to_str().unwrap()];
    refused(demo.tool(&failback), "`north`, the home of `default`, is fenced");

    let refusals = || demo.log("west-syncer").matches("incoming link ended times=").count() as u64;
    eventually("west logs a fenced peer", || ensure(refusals() > 0, demo.log("west-syncer")));
    demo.does(&["link", "rejoin", "north"]);
    demo.does(&failback);
    assert!(refusals() <= 1 + began.elapsed().as_secs() / 60, "{}", demo.log("west-syncer"));
    demo.redis("east", 0).becomes(&["GET", "k"], "v");
    demo.verify_equal();
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_rebuilt_standby_does_not_take_a_fenced_one_for_cut_off() {
    let _machine = light();
    let demo = regions("east,west,north");
    let mut east = demo.redis("east", 0);
    east.call(&["SET", "k", "v"]);
    east.becomes(&["WAITDC", "2", "1000"], "2");
    demo.ctl(&["isolate", "north"]);
    for region in ["east", "west"] {
        demo.does(&["link", "fence", "north", "--cluster", region]);
    }
    east.call(&["DEL", "k"]);
    demo.wipe_west();
    demo.brings_back(&["link", "rejoin", "west"]);
    demo.ctl(&["heal"]);
    let status = demo.status_says("`flotilla link rejoin north`");
    assert!(!status.contains("cut off") && !status.contains("may be missing"), "{status}");
    demo.brings_back(&["link", "rejoin", "north"]);
    assert_eq!(demo.redis("north", 0).call(&["GET", "k"]), "nil");
    demo.ends_healthy();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_failback_saves_what_a_restored_survivor_has_lost() {
    let _machine = light();
    let demo = regions("east,west");
    demo.copy_west();
    let mut west = demo.restart_west();
    demo.moves_home(&["switchover", "--to", "west"]);
    west.becomes(&["SET", "balance", "500"], "OK");
    let token = west.call(&["FLOTILLA", "TOKEN"]);
    demo.moves_home(&["switchover", "--to", "east"]);
    demo.ctl(&["kill", "east"]);
    demo.restore_west();
    demo.restart_west();
    demo.moves_home(&["failover", "--to", "west", "--force"]);
    demo.redis("west", 0).becomes(&["SET", "later", "1"], "OK");
    demo.ctl(&["restart", "east"]);
    demo.advises("one-copy", &["failback", "--to", "east"]);
    let mistaken = demo.tool(&["failback", "--to", "west"]);
    let (code, text) = (mistaken.status.code(), output_text(&mistaken));
    assert!(code == Some(1) && text.contains("another cluster is waiting"), "{code:?} {text}");
    let folder = demo.tool(&["failback", "--out", demo.file("").to_str().unwrap()]);
    assert!(
        !folder.status.success() && output_text(&folder).contains("directory"),
        "{}",
        output_text(&folder)
    );
    let saved = demo.brings_back(&["failback"]);
    assert!(saved.contains(r#""value":"500""#), "{saved}");
    let mut east = demo.redis("east", 0);
    assert_eq!(east.call(&["GET", "later"]), "1");
    let refusal = east.try_call(&["FLOTILLA", "AFTER", &token, "5000"]).unwrap_err();
    assert!(refusal.contains("cannot be confirmed"), "{refusal}");
    demo.ends_healthy();
}

#[test]
fn a_restored_home_closes_and_its_writes_never_replace_what_it_lost() {
    let _machine = light();
    let demo = regions("east,west");
    demo.moves_home(&["switchover", "--to", "west"]);
    demo.redis("west", 0).call(&["SET", "balance", "100"]);
    demo.copy_west();
    demo.restart_west().becomes(&["SET", "balance", "500"], "OK");
    demo.redis("east", 0).becomes(&["GET", "balance"], "500");
    demo.restore_west();
    demo.ctl(&["cut", "east", "west"]);
    let mut west = demo.restart_west();
    assert!(west.try_call(&["DECR", "balance"]).unwrap_err().starts_with("TRYAGAIN"));
    // No peer can tell it of its loss, so it opens in the end.
    west.becomes(&["SET", "balance", "7"], "OK");
    demo.ctl(&["heal"]);
    demo.advises("writes-stopped", &["link", "rejoin", "west"]);
    refusal_starts(&mut west, &["SET", "balance", "7"], "TRYAGAIN");
    let saved = demo.brings_back(&["link", "rejoin", "west"]);
    assert!(saved.contains(r#""value":"7""#), "{saved}");
    assert_eq!(west.call(&["DECR", "balance"]), "499");
    demo.ends_healthy();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_namespace_that_is_created_again_takes_neither_the_home_nor_its_keys() {
    let _machine = light();
    let demo = regions("east,west");
    let mut east = demo.redis("east", 0);
    east.call(&["SET", "balance", "500"]);
    let create_again = |flags: &[&str]| {
        demo.ctl(&["cut", "east", "west"]);
        demo.does(&["namespace", "drop", "default", "--yes", "--cluster", "west"]);
        let create = ["namespace", "create", "default", "--partitions", "1", "--replicas", "1"];
        demo.does(&[&create[..], &["--cluster", "west"], flags].concat());
        eventually("the new namespace is served", || {
            let mut west = demo.redis("west", 0);
            let size = crate::harness::show(&west.try_call(&["DBSIZE"])?);
            if size == "0" { Ok(west) } else { Err(size) }
        })
    };
    east.becomes(&["WAITDC", "1", "1000"], "1");
    let mut west = create_again(&["--home", "west"]);
    demo.ctl(&["heal"]);
    west.becomes(&["GET", "balance"], "500");
    refusal_starts(&mut west, &["SET", "balance", "0"], "READONLY");
    demo.does(&["status", "--wait", "--timeout", "60s"]);

    west = create_again(&["--synced"]);
    assert_eq!(west.call(&["SET", "balance", "0", "NX"]), "OK");
    demo.ctl(&["heal"]);
    demo.advises("one-copy", &["link", "rejoin", "west"]);
    assert!(demo.brings_back(&["link", "rejoin", "west"]).contains(r#""key":"balance""#));
    assert_eq!(east.call(&["INCR", "balance"]), "501");
    demo.ends_healthy();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_old_home_keeps_every_key_when_the_new_one_dies_during_the_failback() {
    let _machine = light();
    let demo = regions("east,west");
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    fill(&mut east, 0..2000, 100);
    east.becomes(&["WAITDC", "1", "1000"], "1");
    demo.moves_home(&["failover", "--to", "west", "--force"]);
    demo.ctl(&["cut", "east", "west"]);
    demo.moves_home(&["failover", "--to", "east", "--force"]);
    // Each has fenced the other, and the later home stands.
    demo.advises("two-homes", &["failback", "--to", "west"]);
    east.reconnect();
    fill(&mut east, 0..2000, 1000);
    demo.ctl(&["wan", "east", "west", "--rate", "1mbit"]);
    demo.ctl(&["heal"]);
    let out = demo.file("first.jsonl");
    let words = ["failback", "--out", out.to_str().unwrap(), "--state", &demo.state];
    let mut failback = Process::start(&words, &demo.file("failback.log"));
    let syncer = &demo.cluster("west")["syncers"][0];
    let received = || metric(syncer, "flotilla_merge_received_rows_total").iter().sum::<f64>();
    eventually("rows arrive", || if received() > 0.0 { Ok(()) } else { Err(failback.output()) });
    demo.ctl(&["kill", "east"]);
    failback.kill();
    assert!(received() < 2000.0, "the failback was interrupted");

    demo.refuses(&["failover", "--to", "west"], "--force");
    demo.moves_home(&["failover", "--to", "west", "--force"]);
    assert_eq!(west.call(&["DBSIZE"]), "2000");
    let missing = 2000 - received() as usize;
    demo.ctl(&["wan", "east", "west", "--rate", "none"]);
    demo.ctl(&["restart", "east"]);
    demo.advises("one-copy", &["failback", "--to", "east"]);
    assert!(demo.brings_back(&["failback"]).lines().count() >= missing);
    assert_eq!(demo.redis("east", 0).call(&["DBSIZE"]), "2000");
    demo.ends_healthy();
}

#[test]
fn a_region_in_its_first_full_sync_is_not_promoted() {
    let _machine = light();
    let demo = regions("east,west");
    fill(&mut demo.redis("east", 0), 0..3000, 1000);
    demo.redis("east", 0).becomes(&["WAITDC", "1", "1000"], "1");
    demo.ctl(&["wan", "east", "west", "--rate", "500kbit"]);
    demo.does(&["namespace", "drop", "default", "--yes", "--cluster", "west"]);
    let settings = ["--home", "east", "--partitions", "1", "--replicas", "1", "--cluster", "west"];
    demo.does(&[&["namespace", "create", "default"][..], &settings].concat());
    demo.refuses(&["failover", "--to", "west"], "`east` is working");
    demo.ctl(&["kill", "east"]);
    demo.refuses(&["failover", "--to", "west"], "may lack any of its keys");
    assert_eq!(
        demo.status_json()["crises"][0]["remedy"],
        json!({ "start": "east", "command": null })
    );
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn an_abort_reopens_the_old_home_without_the_bystander_and_tokens_cross_a_third_region() {
    let _machine = light();
    let demo = regions("east,west,north");
    let mut east = demo.redis("east", 0);
    demo.ctl(&["kill", "north"]);
    let stuck = demo.tool(&["switchover", "--to", "west", "--force", "--timeout", "1s"]);
    assert_eq!(stuck.status.code(), Some(5), "{}", output_text(&stuck));
    refusal_starts(&mut east, &["SET", "k", "v"], "READONLY");
    demo.moves_home(&["switchover", "--to", "east"]);
    east.reconnect();
    east.call(&["SET", "k", "aborted"]);
    demo.ctl(&["restart", "north"]);
    demo.redis("north", 0).becomes(&["GET", "k"], "aborted");
    demo.does(&["status", "--wait", "--timeout", "60s"]);

    let mut token_of = |key: &str, peer: Option<&str>| {
        east.call(&["SET", key, "v"]);
        peer.inspect(|peer| east.becomes(&["WAITDC", peer, "1000"], "1"));
        east.call(&["FLOTILLA", "TOKEN"])
    };
    demo.ctl(&["cut", "east", "west"]);
    let relayed = token_of("relayed", Some("north"));
    demo.ctl(&["cut", "east", "north"]);
    let lost = token_of("lost", None);
    let check_tokens = |cluster: &str| {
        let mut redis = demo.redis(cluster, 0);
        assert_eq!(redis.call(&["FLOTILLA", "AFTER", &relayed, "5000"]), "OK");
        let refusal = redis.try_call(&["FLOTILLA", "AFTER", &lost, "5000"]).unwrap_err();
        assert!(refusal.contains("cannot be confirmed"), "{refusal}");
    };
    demo.moves_home(&["failover", "--to", "west", "--force"]);
    check_tokens("west");
    demo.ctl(&["heal"]);
    assert_eq!(demo.brings_back(&["failback"]).lines().count(), 1);
    check_tokens("east");
    demo.ends_healthy();
}

#[test]
fn a_token_holds_for_a_write_that_a_survivor_relayed_before_the_local_fence() {
    let _machine = light();
    let demo =
        Demo::start(&["--datacenters", "east,west,north", "--nodes", "1", "--partitions", "1"]);
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    east.becomes(&["WAITDC", "2", "1000"], "2");
    demo.ctl(&["cut", "east", "west"]);
    east.call(&["SET", "relayed", "v"]);
    east.becomes(&["WAITDC", "north", "1000"], "1");
    let token = east.call(&["FLOTILLA", "TOKEN"]);
    demo.ctl(&["cut", "east", "north"]);

    demo.does(&["link", "fence", "east", "--cluster", "north"]);
    west.becomes(&["GET", "relayed"], "v");
    // This write follows the full sync, and the cut prevents another one.
    demo.redis("north", 0).call(&["SET", "next", "v"]);
    demo.redis("north", 0).becomes(&["WAITDC", "west", "1000"], "1");
    demo.ctl(&["cut", "west", "north"]);
    demo.does(&["link", "fence", "east", "--cluster", "west"]);
    assert_eq!(west.call(&["FLOTILLA", "AFTER", &token, "5000"]), "OK");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_moved_key_survives_a_failover_of_all_databases() {
    let _machine = light();
    let demo = Demo::start_colocated(&["--nodes", "1", "--rtt", "10ms"]);
    demo.moves_home(&["namespace", "home", "1", "east"]);
    demo.route_answers("west", "/available", 200, "");
    demo.ctl(&["cut", "east", "west"]);
    demo.route_answers("west", "/available?namespace=1&max_lag_ms=200", 503, "peer `east`");
    demo.route_answers("west", "/available?max_lag_ms=200", 503, "peer `east`");
    let mut local = demo.redis("west", 0);
    local.call(&["SELECT", "9"]);
    local.becomes(&["SET", "used", "v"], "OK");
    demo.route_answers("west", "/available?max_lag_ms=200", 200, "");
    demo.ctl(&["heal"]);
    let moved = demo.moves_home(&["namespace", "home", "0-15", "east"]);
    assert_eq!(moved["namespaces"].as_array().unwrap().len(), 16);

    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    east.call(&["MSET", "old", "v", "back", "v"]);
    for (from, to) in [("0", "1"), ("1", "0"), ("0", "1")] {
        east.call(&["SELECT", from]);
        assert_eq!(east.call(&["MOVE", "back", to]), "1");
    }
    east.becomes(&["WAITDC", "1", "1000"], "1");
    demo.ctl(&["wan", "east", "west", "--rate", "1mbit"]);
    east.call(&["SELECT", "1"]);
    fill(&mut east, 0..1, 6 << 20);
    east.call(&["SELECT", "0"]);
    assert_eq!(east.call(&["MOVE", "old", "1"]), "1");
    // A later write of another database overtakes the large value, as the delete would have.
    let mut other = demo.redis("east", 0);
    other.call(&["SELECT", "2"]);
    other.call(&["SET", "later", "v"]);
    other.becomes(&["WAITDC", "1", "1000"], "1");
    demo.ctl(&["kill", "east"]);
    demo.advises("writes-stopped", &["failover", "--to", "west"]);
    demo.refuses(&["failover", "--to", "west", "--max-loss", "1s"], "above --max-loss");
    assert_eq!(
        demo.moves_home(&["failover", "--to", "west"])["namespaces"].as_array().unwrap().len(),
        16
    );
    assert_eq!(west.call(&["KEYS", "*"]), "old");
    west.call(&["SELECT", "1"]);
    assert_eq!(west.call(&["KEYS", "*"]), "back");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_failback_of_a_million_keys_sends_under_two_percent_of_the_data() {
    const KEYS: usize = 1_000_000;
    const VALUE_BYTES: usize = 100;
    let _machine = alone();
    let demo = regions("east,west");
    let mut east = demo.redis("east", 0);
    fill(&mut east, 0..KEYS, VALUE_BYTES);
    east.becomes(&["WAITDC", "1", "1000"], "1");
    demo.ctl(&["cut", "east", "west"]);
    fill(&mut east, KEYS - 50..KEYS + 50, VALUE_BYTES);
    demo.moves_home(&["failover", "--to", "west", "--force"]);
    demo.ctl(&["heal"]);
    let sent = || {
        let syncers = ["east", "west"].map(|name| demo.cluster(name)["syncers"][0].clone());
        let names = ["flotilla_merge_sent_bytes_total", "flotilla_link_sent_bytes_total"];
        syncers.iter().flat_map(|it| names.map(|name| metric(it, name))).flatten().sum::<f64>()
    };
    let before = sent();
    assert_eq!(demo.brings_back(&["failback"]).lines().count(), 100);
    let (bytes, data) = (sent() - before, (KEYS * VALUE_BYTES) as f64);
    println!("the failback sent {bytes} bytes, {:.2} % of the values", 100.0 * bytes / data);
    assert!(bytes < 0.02 * data);
    demo.ends_healthy();
}

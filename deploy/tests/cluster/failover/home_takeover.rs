//! What an automatic takeover may move, and what it must leave alone.

use crate::failover::damaged_members::automatic;
use crate::harness::{Demo, Redis, alone, busy, ensure, eventually, output_text};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

fn refuses(demo: &Demo, cluster: &str, code: &str) {
    eventually(code, || match demo.redis(cluster, 0).try_call(&["SET", "probe", "1"]) {
        Err(refusal) if refusal.starts_with(code) => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

/// A client of database 1.
fn second(demo: &Demo, cluster: &str) -> Redis {
    let mut client = demo.redis(cluster, 0);
    client.call(&["SELECT", "1"]);
    client
}

/// Both regions die with `n` at 100 in `home`. These members of `region` then start from a snapshot
/// in which it is 1, and east is the home.
fn restore(demo: &Demo, region: &str, members: &[&str], home: &str, meanwhile: impl FnOnce()) {
    demo.redis("east", 0).call(&["SET", "n", "1"]);
    let dir = |it| Path::new(&demo.state).with_file_name(format!("demo/data/{region}-{it}"));
    let dirs = Vec::from_iter(members.iter().map(dir));
    demo.ctl(&["pause", region]);
    for dir in &dirs {
        let copied = Command::new("cp").arg("-a").arg(dir).arg(dir.with_extension("old")).status();
        assert!(copied.unwrap().success());
    }
    demo.ctl(&["resume", region]);
    demo.is_protected("east");
    if home != "east" {
        demo.ctl(&["kill", "east"]);
    }
    demo.redis(home, 0).becomes(&["SET", "n", "100"], "OK");
    meanwhile();
    // Several lease requests tell the witness how far the regions have come.
    sleep(Duration::from_secs(3));
    if home == "east" {
        demo.ctl(&["kill", "east"]);
    }
    demo.ctl(&["kill", "west"]);
    for dir in &dirs {
        std::fs::remove_dir_all(dir).unwrap();
        std::fs::rename(dir.with_extension("old"), dir).unwrap();
    }
    demo.ctl(&["restart", region]);
    demo.status_says("this copy may hold writes that were cut off");
    assert!(demo.redis(region, 0).try_call(&["INCR", "n"]).is_err());
}

#[test]
fn a_home_that_starts_from_an_older_snapshot_gives_way() {
    let _machine = busy();
    let demo = automatic(&["--witness"]);
    restore(&demo, "east", &["n1", "pd"], "east", || ());
    let fence = output_text(&demo.tool(&["link", "fence", "west", "--cluster", "east"]));
    assert!(fence.contains("--force"), "{fence}");
    demo.ctl(&["restart", "west"]);
    demo.redis("west", 0).becomes(&["SET", "open", "now"], "OK");
    demo.redis("east", 0).becomes(&["MGET", "n", "open"], "100 now");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn an_older_snapshot_becomes_the_home_only_by_force() {
    let _machine = busy();
    // In the last case, PD tells the older copy of a takeover from its lost history.
    let all = &["n1", "pd"][..];
    for (region, members, home) in
        [("west", all, "east"), ("east", all, "east"), ("west", &["n1"], "west")]
    {
        let demo = automatic(&["--witness"]);
        restore(&demo, region, members, home, || ());
        let refused = demo.tool(&["failover", "--to", region, "--timeout", "20s"]);
        assert!(output_text(&refused).contains("--force"), "{}", output_text(&refused));
        demo.does(&["failover", "--to", region, "--force", "--timeout", "30s"]);
        demo.redis(region, 0).becomes(&["SET", "open", "now"], "OK");
        assert_eq!(demo.redis(region, 0).call(&["GET", "n"]), "1");
        demo.stop();
    }
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_newer_region_can_return_after_an_older_snapshot_was_forced() {
    let _machine = busy();
    let demo = Demo::start_colocated(&["--witness", "--nodes", "1"]);
    demo.automate(&["--wait-regions", "1"]);
    restore(&demo, "east", &["n1", "pd"], "east", || {
        second(&demo, "east").call(&["SET", "late", "a"]);
        second(&demo, "west").becomes(&["GET", "late"], "a");
    });
    demo.does(&["failover", "--to", "east", "--force"]);
    second(&demo, "east").becomes(&["SET", "new", "b"], "OK");
    demo.ctl(&["restart", "west"]);
    demo.status_says("Run `flotilla failback --to west");
    let out = Path::new(&demo.state).with_file_name("cut-off.jsonl");
    let failback =
        output_text(&demo.tool(&["failback", "--to", "west", "--out", out.to_str().unwrap()]));
    assert!(failback.contains("run `flotilla link rejoin east"), "{failback}");
    demo.does(&["link", "rejoin", "east", "--timeout", "80s"]);
    demo.is_protected("east");
    second(&demo, "west").becomes(&["MGET", "late", "new"], "a b");
    demo.verify_equal();
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_takeover_spares_the_namespaces_that_it_does_not_move() {
    let _machine = busy();
    let demo = Demo::start_colocated(&["--witness", "--nodes", "1"]);
    demo.moves_home(&["namespace", "home", "2", "east"]);
    demo.automate(&["--wait-regions", "1"]);
    let [mut east, mut west] = ["east", "west"].map(|it| demo.redis(it, 0));
    east.call(&["SELECT", "1"]);
    west.call(&["SELECT", "1"]);
    east.call(&["SET", "session", "alice", "EX", "8"]);
    west.becomes(&["GET", "session"], "alice");
    demo.ctl(&["isolate", "east"]);
    assert_eq!(east.call(&["EXPIRE", "session", "3600"]), "1");
    demo.redis("west", 0).becomes(&["SET", "open", "now"], "OK");
    demo.status_says("are kept for `east`");
    west.becomes(&["EXISTS", "session"], "0");
    // A group that had fenced east would collect the key in this time.
    sleep(Duration::from_secs(12));

    // The return cannot finish while this link is paused, and the manual home must not wait for it.
    demo.does(&["link", "pause", "east", "--cluster", "west"]);
    demo.ctl(&["heal"]);
    eventually("east rewinds", || match demo.redis("east", 0).try_call(&["GET", "open"]) {
        Err(refusal) if refusal.starts_with("LOADING") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    let mut manual = demo.redis("east", 0);
    manual.call(&["SELECT", "2"]);
    manual.becomes(&["SET", "k", "v"], "OK");
    demo.status_says("next:   Run `flotilla link resume east --cluster west`.");
    demo.does(&["link", "resume", "east", "--cluster", "west"]);
    west.becomes(&["GET", "session"], "alice");
    west.call(&["SELECT", "2"]);
    west.becomes(&["GET", "k"], "v");
    demo.stop();
}

#[test]
fn a_strict_home_refuses_writes_that_no_other_region_would_have() {
    let _machine = busy();
    let demo = Demo::start(&["--witness", "--nodes", "1", "--partitions", "1"]);
    demo.automate(&["--wait-regions", "1", "--strict"]);
    demo.redis("east", 0).becomes(&["SET", "k", "kept"], "OK");
    demo.ctl(&["cut", "east", "west"]);
    demo.status_says("the home `east` is strict");
    assert!(demo.redis("east", 0).try_call(&["SET", "k", "lost"]).is_err());
    refuses(&demo, "east", "NOREPLICAS");
    demo.ctl(&["kill", "east"]);
    refuses(&demo, "west", "NOREPLICAS");
    demo.status_says("from now on, run `flotilla namespace home default west --auto --no-strict`");
    demo.does(&["namespace", "home", "default", "west", "--auto", "--no-strict"]);
    demo.redis("west", 0).becomes(&["SET", "open", "now"], "OK");
    assert_eq!(demo.redis("west", 0).call(&["GET", "k"]), "kept");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn databases_that_got_their_home_together_move_together() {
    let _machine = busy();
    let demo = Demo::start_colocated(&["--witness", "--nodes", "1"]);
    demo.moves_home(&["namespace", "home", "0-1", "east", "--auto", "--wait-regions", "1"]);
    demo.is_protected("east");
    demo.ctl(&["wan", "east", "west", "--rate", "4mbit"]);
    let mut rng = SmallRng::seed_from_u64(1);
    let large = String::from_iter((0..4 << 20).map(|_| rng.random_range('!'..='~')));
    second(&demo, "east").call(&["SET", "large", &large]);
    demo.ctl(&["isolate", "east"]);
    demo.status_says("does not fail over: `west` cannot take over, because it could not take");
    demo.ctl(&["heal"]);
    second(&demo, "west").becomes(&["EXISTS", "large"], "1");
    demo.is_protected("east");
    demo.redis("east", 0).becomes(&["SET", "still", "the home"], "OK");
    demo.ctl(&["kill", "east"]);
    demo.redis("west", 0).becomes(&["SET", "open", "now"], "OK");
    second(&demo, "west").becomes(&["SET", "open", "now"], "OK");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_downtime_of_a_voter_does_not_count_as_lost_writes() {
    let _machine = busy();
    let demo = Demo::start(&["--witness", "--nodes", "1", "--partitions", "1"]);
    demo.automate(&["--wait-regions", "1", "--max-loss", "10s"]);
    demo.redis("east", 0).becomes(&["SET", "k", "kept"], "OK");
    demo.is_protected("east");
    demo.ctl(&["kill", "witness"]);
    demo.ctl(&["kill", "east"]);
    sleep(Duration::from_secs(11));
    demo.status_says("Bring `witness` back");
    demo.ctl(&["restart", "witness"]);
    demo.redis("west", 0).becomes(&["SET", "open", "now"], "OK");
    assert_eq!(demo.redis("west", 0).call(&["GET", "k"]), "kept");
    demo.stop();
}

/// Runs the commands of `demo-ctl`, and times the return of writes from the last one.
fn writes_within_ten_seconds(demo: &Demo, (verb, targets): (&str, &[&str]), cluster: &str) {
    targets.iter().for_each(|target| drop(demo.ctl(&[verb, target])));
    let began = Instant::now();
    demo.redis(cluster, 0).becomes(&["SET", "open", "now"], "OK");
    let took = began.elapsed();
    println!("{verb} {targets:?}: {cluster} writes after {took:.1?}");
    assert!(took < Duration::from_secs(10), "{took:?}");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn writes_resume_within_ten_seconds_of_a_power_cut_or_a_lost_majority() {
    let _machine = alone();
    let demo = Demo::start(&["--witness", "--partitions", "1"]);
    demo.automate(&["--wait-regions", "1"]);
    for site in ["witness", "east", "west"] {
        demo.ctl(&["kill", site]);
    }
    writes_within_ten_seconds(&demo, ("restart", &["witness", "east"]), "east");
    demo.ctl(&["restart", "west"]);
    demo.is_protected("east");
    writes_within_ten_seconds(&demo, ("kill", &["east-n1", "east-n2", "east-syncer"]), "west");
    demo.stop();
}

/// Copies the disks of a region that keeps running. Returns its directories.
fn snapshot(demo: &Demo, region: &str) -> [std::path::PathBuf; 3] {
    let dirs = ["n1", "pd", "syncer"].map(|it| demo.file(&format!("demo/data/{region}-{it}")));
    demo.ctl(&["pause", region]);
    dirs.iter().for_each(|dir| crate::harness::copy(dir, &dir.with_extension("old")));
    demo.ctl(&["resume", region]);
    demo.is_protected("east");
    dirs
}

/// The regions come in the order of their snapshots.
fn all_regions_start_from_snapshots(flags: &[&str], regions: &[&str]) {
    let _machine = busy();
    let demo = automatic(flags);
    let write = |value: usize| {
        let (mut east, peers) = (demo.redis("east", 0), (regions.len() - 1).to_string());
        east.becomes(&["SET", "n", &value.to_string()], "OK");
        east.becomes(&["WAITDC", &peers, "1000"], &peers);
        // Several lease requests tell the voters how far the regions have come.
        sleep(Duration::from_secs(3));
    };
    let mut dirs = Vec::new();
    for (index, region) in regions.iter().enumerate() {
        write(index + 1);
        dirs.extend(snapshot(&demo, region));
    }
    write(9);
    regions.iter().for_each(|region| drop(demo.ctl(&["kill", region])));
    for dir in &dirs {
        std::fs::remove_dir_all(dir).unwrap();
        std::fs::rename(dir.with_extension("old"), dir).unwrap();
    }
    regions.iter().for_each(|region| drop(demo.ctl(&["restart", region])));
    let newest = regions[regions.len() - 1];
    let command = eventually("status advises the newest copy", || {
        let crisis = demo.status_json()["crises"][0].clone();
        let words: Vec<String> =
            serde_json::from_value(crisis["remedy"]["command"].clone()).unwrap_or_default();
        let has_times =
            crisis["text"].to_string().contains("the copies reach at least to: `east` 20");
        ensure(
            has_times && words.starts_with(&["failover", "--to", newest].map(String::from)),
            &crisis,
        )
        .map(|()| words)
    });
    demo.does(&Vec::from_iter(command.iter().map(String::as_str).chain(["--timeout", "60s"])));
    let saved = demo.file("saved.jsonl");
    demo.does(&["recover", "--yes", "--timeout", "120s", "--out", saved.to_str().unwrap()]);
    for region in regions {
        demo.redis(region, 0).becomes(&["GET", "n"], &regions.len().to_string());
    }
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_home_is_advised_if_its_snapshot_is_the_newer_one() {
    all_regions_start_from_snapshots(&["--witness"], &["west", "east"]);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_standby_is_advised_if_its_snapshot_is_the_newer_one() {
    all_regions_start_from_snapshots(&["--witness"], &["east", "west"]);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_newest_of_three_snapshots_is_advised() {
    let flags = ["--datacenters", "east,west,north", "--witness"];
    all_regions_start_from_snapshots(&flags, &["west", "east", "north"]);
}

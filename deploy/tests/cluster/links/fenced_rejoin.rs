//! A cluster is fenced, both sides go on, and it comes back with its data.

use crate::harness::{Demo, eventually, light, run};
use serde_json::Value as Json;

/// Raises the incarnation in the configuration of a cluster's PD, and restarts the cluster.
fn raise_incarnation(demo: &Demo, cluster: &str) {
    let names: Vec<String> = demo.pids().into_iter().map(|(name, _)| name).collect();
    let mine = |name: &&String| name.starts_with(&format!("{cluster}-"));
    let pd = names.iter().find(|name| mine(name) && name.contains("pd")).expect("a PD");
    let config = demo.config(pd);
    let text = std::fs::read_to_string(&config).expect("its configuration");
    assert!(!text.contains("incarnation"), "{text}");
    std::fs::write(&config, format!("incarnation = 2\n{text}")).expect("its configuration");
    for name in names.iter().filter(mine) {
        demo.ctl(&["kill", name]);
    }
    demo.ctl(&["restart", cluster]);
}

fn links_are(demo: &Demo, state: &str) {
    eventually(&format!("all links are {state}"), || {
        let output = demo.tool(&["link", "list", "--json"]);
        let links: Json = serde_json::from_slice(&output.stdout).map_err(|e| e.to_string())?;
        let all = links.as_array().expect("links");
        match all.len() == 2 && all.iter().all(|l| l["state"] == state && l["standing"] == state) {
            true => Ok(()),
            false => Err(links.to_string()),
        }
    });
}

#[test]
fn a_fenced_cluster_returns_with_its_data_and_nothing_deleted_comes_back() {
    let _machine = light();
    let demo = Demo::start(&["--rtt", "20ms"]);
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    for number in 0..100 {
        east.call(&["SET", &format!("old:{number}"), "east"]);
        west.call(&["HSET", &format!("hash:{number}"), "f", "west", "g", "west"]);
    }
    west.becomes(&["GET", "old:99"], "east");
    east.becomes(&["HGET", "hash:99", "g"], "west");
    demo.verify_equal();

    demo.ctl(&["cut", "east", "west"]);
    demo.ctl(&["cut", "west", "east"]);
    demo.does(&["link", "fence", "west"]);
    for number in 0..50 {
        east.call(&["DEL", &format!("old:{number}")]);
        east.call(&["HDEL", &format!("hash:{number}"), "f"]);
        east.call(&["SET", &format!("new:{number}"), "east"]);
        west.call(&["SET", &format!("there:{number}"), "west"]);
        west.call(&["HSET", &format!("hash:{number}"), "h", "west"]);
        west.call(&["DEL", &format!("old:{}", number + 50)]);
    }
    // Nobody holds back what east deletes: it is forgotten.
    demo.has_collected("east");
    demo.ctl(&["heal"]);

    raise_incarnation(&demo, "west");
    demo.does(&["link", "return", "west"]);
    links_are(&demo, "live");
    demo.verify_equal();
    for (name, redis) in [("east", &mut east), ("west", &mut west)] {
        redis.becomes(&["PING"], "PONG");
        let is_there = |number: &i32| redis.call(&["EXISTS", &format!("old:{number}")]) == "1";
        let back: Vec<i32> = (0..100).filter(is_there).collect();
        assert!(back.is_empty(), "deleted keys are in {name}: {back:?}");
        redis.becomes(&["DBSIZE"], "200");
        for number in [0, 20, 49] {
            redis.becomes(
                &["EXISTS", &format!("old:{number}"), &format!("old:{}", number + 50)],
                "0",
            );
            redis.becomes(&["GET", &format!("new:{number}")], "east");
            redis.becomes(&["GET", &format!("there:{number}")], "west");
            redis.becomes(&["HGET", &format!("hash:{number}"), "f"], "nil");
            redis.becomes(&["HMGET", &format!("hash:{number}"), "g", "h"], "west west");
        }
        assert_eq!(redis.call(&["GET", "old:0"]), "nil", "{name}");
    }
    east.call(&["SET", "after", "it"]);
    west.becomes(&["GET", "after"], "it");
    west.call(&["SET", "and", "back"]);
    east.becomes(&["GET", "and"], "back");
    demo.tombstones_are_collected();
    demo.verify_equal();
    demo.stop();
}

/// East removes expiries in every way while west is fenced, and collects the removals. `rejoin`
/// brings west back.
fn removed_expiries_stay_removed(demo: Demo, regions: &[&str], rejoin: impl FnOnce(&Demo)) {
    let mut east = demo.redis("east", 0);
    east.becomes(&["SET", "account", "v", "EX", "900"], "OK");
    run(&mut east, "HSET cart old 1; RPUSH jobs old; SET lease v; HSET profile f v");
    for key in ["cart", "jobs", "lease"] {
        east.call(&["EXPIRE", key, "900"]);
    }
    run(&mut east, "HEXPIRE profile 900 FIELDS 1 f");
    demo.verify_equal();

    demo.ctl(&["isolate", "west"]);
    for region in regions.iter().filter(|region| **region != "west") {
        demo.does(&["link", "fence", "west", "--cluster", region, "--force"]);
    }
    run(&mut east, "PERSIST account; DEL cart; HSET cart new 1; LPOP jobs; RPUSH jobs new");
    run(&mut east, "HPERSIST profile FIELDS 1 f");
    demo.has_collected("east");
    demo.ctl(&["heal"]);
    rejoin(&demo);

    demo.verify_equal();
    for region in regions {
        let mut redis = demo.redis(region, 0);
        let times = run(&mut redis, "TTL account; TTL cart; TTL jobs; HTTL profile FIELDS 1 f");
        assert_eq!(times, "-1; -1; -1; -1", "{region}");
        assert_eq!(run(&mut redis, "GET account; HKEYS cart; LRANGE jobs 0 -1"), "v; new; new");
        assert!(run(&mut redis, "TTL lease").parse::<i64>().unwrap() > 0, "{region}");
    }
    demo.tombstones_are_collected();
    demo.stop();
}

fn with_home_in_east(regions: &[&str]) -> Demo {
    let demo = Demo::start(&["--nodes", "1", "--datacenters", &regions.join(",")]);
    demo.moves_home(&["namespace", "home", "default", "east"]);
    demo
}

fn recover(demo: &Demo) {
    demo.status_says("link rejoin west");
    demo.does(&["recover", "--yes", "--timeout", "120s"]);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_fenced_standby_brings_back_no_expiry() {
    let (_machine, regions) = (light(), ["east", "west"]);
    removed_expiries_stay_removed(with_home_in_east(&regions), &regions, recover);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_fenced_standby_of_three_regions_brings_back_no_expiry() {
    let (_machine, regions) = (light(), ["east", "west", "north"]);
    removed_expiries_stay_removed(with_home_in_east(&regions), &regions, recover);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_fenced_cluster_without_a_home_brings_back_no_expiry_and_is_warned_of() {
    let _machine = light();
    removed_expiries_stay_removed(Demo::start(&["--nodes", "1"]), &["east", "west"], |demo| {
        let report = demo.does(&["link", "rejoin", "west"]);
        assert!(report.contains("warning: without a home, some writes to `default`"), "{report}");
    });
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_failback_warns_of_the_keys_that_have_no_home() {
    let (_machine, regions) = (light(), ["east", "west"]);
    let demo = with_home_in_east(&regions);
    for region in regions {
        let words = ["namespace", "create", "cache", "--synced", "--replicas", "1", "--cluster"];
        demo.does(&[&words[..], &[region]].concat());
    }
    let mut east = demo.redis("east", 0);
    east.becomes(&["SELECT", "cache"], "OK");
    east.becomes(&["SET", "k", "v"], "OK");
    demo.wait_healthy();
    demo.ctl(&["kill", "east"]);
    demo.moves_home(&["failover", "--to", "west", "--force"]);
    demo.ctl(&["restart", "east"]);
    demo.status_says("failback --to east");
    let report = demo.does(&["failback", "--dry-run"]);
    assert!(report.contains("warning: without a home, some writes to `cache`"), "{report}");
    demo.stop();
}

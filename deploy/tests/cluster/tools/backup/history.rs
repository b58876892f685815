//! Archives and rebuilds of namespaces that fail over automatically.

use super::archive::{caught_up, follow};
use super::in_place::Shell;
use crate::harness::{
    Demo, Process, Redis, busy, eventually, flotilla, json, moment, output_text, path, refused,
    select, words,
};
use flotilla_backup::parse_time;
use serde_json::Value as Json;
use std::ops::Range;

const REGIONS: [&str; 2] = ["east", "west"];

fn start() -> Demo {
    Demo::start(&words("--witness --nodes 1 --partitions 1 --rtt 2ms"))
}

/// Writes these keys, and waits for a home that is still opening.
fn set_keys(redis: &mut Redis, numbers: Range<u32>) {
    numbers.for_each(|number| redis.becomes(&["SET", &format!("k{number}"), "v"], "OK"));
}

/// Empties the data directories of these sites, which are down, and starts them.
fn deploy_again(demo: &Demo, sites: &[&str]) {
    let data = demo.config("witness").with_file_name("../data");
    for entry in std::fs::read_dir(data).unwrap().map(Result::unwrap) {
        if sites.iter().any(|site| entry.file_name().to_string_lossy().starts_with(*site)) {
            std::fs::remove_dir_all(entry.path()).unwrap();
        }
    }
    for site in sites {
        demo.ctl(&["restart", site]);
    }
    eventually("the new clusters have a namespace", || {
        let text = output_text(&demo.tool(&["status"]));
        (text.matches("  namespace default:").count() == 2).then_some(()).ok_or(text)
    });
}

/// The policies in east's status.
fn policies(demo: &Demo) -> Json {
    let status: Json = demo.status_json();
    let east = status["clusters"].as_array().unwrap().iter().find(|it| it["map"]["name"] == "east");
    east.unwrap()["facts"]["failover"].clone()
}

/// East dies, and west takes over, goes on alone and dies. A surviving witness keeps west the home.
fn rebuild_and_take_over(keeps_witness: bool) {
    let (_machine, dir, demo) = (busy(), tempfile::tempdir().unwrap(), start());
    let shell = Shell { variables: Vec::new(), archive: path(&dir, "archive") };
    for name in ["jobs", "1", "2"] {
        for region in REGIONS {
            let options = "--colocated --replicas 1 --home east --cluster";
            demo.does(&words(&format!("namespace create {name} {options} {region}")));
        }
    }
    demo.does(&words("status --wait --timeout 60s"));
    demo.automate(&words("--wait-regions 1 --max-loss 25s"));
    demo.moves_home(&words("namespace home jobs east --auto --wait-regions 1 --alone-after 3s"));
    demo.moves_home(&words("namespace home 1-2 east --auto --wait-regions 1 --strict"));
    let expected = policies(&demo);
    assert!(expected["1"]["strict"] == true && expected["2"]["set"] == "1-2", "{expected}");
    assert_eq!(expected["default"]["max_loss_ms"], 25_000);
    assert_eq!(expected["jobs"]["alone_after_ms"], 3_000);
    let names = ["0", "jobs", "1"];
    names.iter().for_each(|name| set_keys(&mut select(demo.redis("east", 0), name), 0..50));
    let mut archiver = follow(&shell.archive, &["--state", &demo.state, "--cluster", "east"]);
    caught_up(&shell.archive);
    archiver.kill();
    demo.ctl(&["kill", "east"]);
    for name in &names[..2] {
        set_keys(&mut select(demo.redis("west", 0), name), 0..1);
    }
    demo.status_says("strict, and refuses writes");
    demo.ctl(&["kill", "west"]);

    let [home, standby] = if keeps_witness {
        deploy_again(&demo, &REGIONS);
        let text = demo.status_says("acknowledges writes without waiting");
        assert!(!text.contains("has lost its home"), "{text}");
        ["west", "east"]
    } else {
        demo.ctl(&["kill", "witness"]);
        deploy_again(&demo, &["witness", "east", "west"]);
        REGIONS
    };
    shell.follow_manual(&demo, "## Rebuild all regions");
    assert_eq!(policies(&demo), expected);
    names.iter().for_each(|name| set_keys(&mut select(demo.redis(home, 0), name), 50..100));
    demo.ctl(&["kill", home]);
    for name in &names[..2] {
        set_keys(&mut select(demo.redis(standby, 0), name), 0..1);
    }
    for name in names {
        assert_eq!(select(demo.redis(standby, 0), name).call(&["DBSIZE"]), "100", "{name}");
    }
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn regions_that_are_rebuilt_beside_the_old_witness_fail_over_with_every_write() {
    rebuild_and_take_over(true);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn regions_that_are_rebuilt_with_a_new_witness_fail_over_with_every_write() {
    rebuild_and_take_over(false);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_archive_of_an_isolated_home_is_stale_and_then_abandoned() {
    let (_machine, dir, demo) = (busy(), tempfile::tempdir().unwrap(), start());
    let archive = path(&dir, "archive");
    let list = || json(flotilla(&["backup", "--list", &archive, "--json"]));
    let lists = |cause: &str| {
        eventually(cause, || {
            let listed = list();
            let has = listed["stale"].as_array().unwrap().iter().any(|it| it["cause"] == cause);
            if has { Ok(listed) } else { Err(listed.to_string()) }
        })
    };
    let restore = |more: &str| demo.tool(&words(&format!("restore --from {archive} {more}")));
    demo.automate(&["--wait-regions", "1"]);
    set_keys(&mut demo.redis("east", 0), 0..10);
    let mut archiver = follow(&archive, &["--state", &demo.state, "--cluster", "east"]);
    caught_up(&archive);
    demo.ctl(&["isolate", "east"]);
    set_keys(&mut demo.redis("west", 0), 10..100);
    let during = moment();
    lists("deposed");
    eventually("the archive has the log of that time", || {
        let text =
            output_text(&restore(&format!("--into old --cluster west --dry-run --at {during}")));
        text.contains("this home had no lease").then_some(()).ok_or(text)
    });
    let listed = list();
    let until = parse_time(listed["bases"][0]["restorable_until"].as_str().unwrap()).unwrap();
    assert!(until < during, "{listed}");
    refused(restore("--rebuild --force --dry-run"), "this archive is current only up to");

    demo.ctl(&["heal"]);
    demo.is_protected("west");
    lists("abandoned");
    let listed = caught_up(&archive);
    assert!(listed["gaps"][0]["restorable_from"].is_string(), "{listed}");
    let in_place = "--in-place --cluster west --dry-run --json";
    refused(restore(&format!("{in_place} --at {during}")), "is abandoned from");
    let forced = json(restore(&format!("{in_place} --at {during} --force")));
    assert!(forced["warnings"].to_string().contains("is abandoned from"), "{forced}");
    assert_eq!(json(restore(in_place))["namespaces"][0]["replaced"], 100);
    archiver.kill();
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_rebuild_whose_end_is_cut_off_is_unfinished_in_the_standby_and_resumes_there() {
    let (_machine, dir, demo) = (busy(), tempfile::tempdir().unwrap(), start());
    let (backup, mut east) = (path(&dir, "backup"), demo.redis("east", 0));
    demo.automate(&[]);
    for number in 0..600 {
        let value = String::from_iter((0..256).map(|_| rand::random::<u128>().to_string()));
        east.becomes(&["SET", &format!("k{number}"), &value], "OK");
    }
    demo.does(&["backup", "--cluster", "east", "--out", &backup]);
    east.call(&["FLUSHDB"]);
    demo.verify_equal();
    demo.ctl(&words("wan east west --rate 1mbit"));
    let rebuild = ["restore", "--from", &backup, "--rebuild"];
    let arguments = [&rebuild[..], &["--state", &demo.state]].concat();
    let mut first = Process::start(&arguments, &dir.path().join("log"));
    east.becomes(&["DBSIZE"], "600");
    demo.ctl(&["isolate", "east"]);
    demo.ctl(&["kill", "east"]);
    let mut west = demo.redis("west", 0);
    assert_ne!(west.call(&["DBSIZE"]), "600");
    west.becomes(&["SET", "later", "v"], "OK");
    demo.status_says("a restore into namespace `default` has not finished");
    let back_up = |region: &str| {
        demo.tool(&["backup", "--json", "--cluster", region, "--out", &path(&dir, region)])
    };
    refused(back_up("west"), "has not finished");
    let ended = first.wait();
    assert!(!ended.success(), "{}", first.output());

    demo.does(&rebuild);
    assert_eq!(west.call(&["DBSIZE"]), "601");
    json(back_up("west"));
    west.call(&["DEL", "k1", "k2"]);
    demo.ctl(&words("wan east west --rate none"));
    demo.ctl(&["heal"]);
    demo.ctl(&["restart", "east"]);
    demo.is_protected("west");
    let repeated = demo.does(&rebuild);
    assert!(repeated.contains("2 of its 600 keys are gone"), "{repeated}");
    demo.does(&words("status --wait --timeout 60s"));
    json(back_up("east"));
    demo.redis("east", 0).becomes(&["DBSIZE"], "599");
    demo.stop();
}

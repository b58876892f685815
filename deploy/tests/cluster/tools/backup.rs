//! `flotilla backup`, `restore` and `export`, with real processes.

pub mod archive;
mod bad_input;
pub mod data;
pub mod export;
mod history;
mod in_place;
mod parallel;
mod s3;
mod s3_faults;
pub mod sources;

use crate::harness::{Demo, LEVEL_UNKNOWN, busy, flotilla, json, path, refused, select, send};
use data::{Writers, contents, fill_every_type};
use std::path::{Path, PathBuf};
use std::time::Instant;

/// The files under a directory, in order.
fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut all: Vec<_> =
        entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect();
    all.sort();
    all
}

#[test]
fn a_backup_under_load_restores_into_a_cluster_with_another_partition_count() {
    let _machine = busy();
    let dir = tempfile::tempdir().unwrap();
    let out = path(&dir, "a backup");
    let source = Demo::start(&["--nodes", "1", "--rtt", "2ms"]);
    let at_east = |words: &[&str]| source.tool(&[words, &["--cluster", "east"]].concat());
    let create = ["namespace", "create", "jobs", "--colocated", "--replicas", "1"];
    assert!(at_east(&create).status.success());
    let (mut east, mut west) = (source.redis("east", 0), source.redis("west", 0));
    let mut jobs = select(source.redis("east", 0), "jobs");
    east.accepts(&["XADD", "s", "1-1", "f", "v"], LEVEL_UNKNOWN);
    fill_every_type(&mut east, data::elements(), false);
    fill_every_type(&mut jobs, 10, true);
    // Values that exist only as the merge of two clusters' rows.
    for line in ["INCRBY shared 5", "HINCRBY totals n 2", "RPUSH both x", "XADD s * f v"] {
        send(&mut east, line);
        west.accepts(&line.split(' ').collect::<Vec<_>>(), LEVEL_UNKNOWN);
    }
    source.verify_equal();
    let expected = [contents(&mut east), contents(&mut jobs)];

    let writers = Writers::start(|| source.redis("east", 0));
    let (before, began) = (writers.wait_for_more(), Instant::now());
    let taken = json(at_east(&["backup", "--out", &out, "--verify", "--json"]));
    println!("backup and verification took {:.1?}: {}", began.elapsed(), taken["bases"][0]);
    let after = writers.stop();
    assert!(taken["changed"] == true && taken["verified"] == true, "{taken}");
    assert_eq!(
        json(at_east(&["backup", "--out", &out, "--if-missing", "--json"]))["changed"],
        false
    );
    refused(at_east(&["restore", "--from", &out, "--namespace", "default"]), "it is synced");
    only_an_operators_certificate_is_served(&source, &out);
    source.stop();

    let target = Demo::start(&["--datacenters", "north", "--partitions", "3"]);
    let restore =
        |more: &[&str]| target.tool(&[&["restore", "--from", &out, "--json"], more].concat());
    assert_eq!(json(restore(&["--dry-run"]))["namespaces"][1]["action"], "create");
    assert!(!target.does(&["namespace", "list"]).contains("jobs"));
    let began = Instant::now();
    let restored = json(restore(&[]));
    println!("the restore took {:.1?}: {}", began.elapsed(), restored["namespaces"]);
    assert_eq!(json(restore(&[]))["changed"], false);
    let mut restored = [target.redis("north", 1), select(target.redis("north", 2), "jobs")];
    for (index, written) in Writers::check(&mut restored[0]).into_iter().enumerate() {
        assert!(
            (before[index]..=after[index]).contains(&written),
            "{before:?} {written} {after:?}"
        );
    }
    for (redis, expected) in restored.iter_mut().zip(expected) {
        let mut found = contents(redis);
        found.retain(|key, _| !key.starts_with("{writer"));
        data::assert_same(&found, &expected);
    }
    assert_eq!(send(&mut restored[0], "INCR shared"), "11");
    assert_eq!(send(&mut restored[1], "FCALL answer 0"), "42");
    target.stop();
}

fn only_an_operators_certificate_is_served(demo: &Demo, backup: &str) {
    let (east, dir) = (demo.cluster("east"), tempfile::tempdir().unwrap());
    let (node, out) = (&east["nodes"][0], path(&dir, "backup"));
    let config = std::fs::read_to_string(demo.config(node["name"].as_str().unwrap())).unwrap();
    let config: toml::Table = config.parse().unwrap();
    let mut as_node = vec!["--pd-rpc", east["pd"][0]["rpc"].as_str().unwrap()];
    for (option, key) in [("--ca", "ca"), ("--cert", "cert"), ("--key", "key")] {
        as_node.extend([option, config["tls"][key].as_str().unwrap()]);
    }
    let by_redis_port = ["--node", node["resp"].as_str().unwrap()];
    for words in
        [&["backup", "--out", &out][..], &["restore", "--from", backup, "--namespace", "jobs"]]
    {
        refused(flotilla(&[words, &as_node].concat()), "may not");
        refused(flotilla(&[words, &by_redis_port].concat()), "operator's certificate");
    }
}

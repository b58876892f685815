//! Continuous archives, and restores to a time.

use super::data::{Writers, assert_same, contents, fill_every_type};
use super::files;
use crate::harness::{
    Demo, Node, Process, eventually, flotilla, json, light, metric, moment, output_text, path,
    refused, select, send,
};
use flotilla_backup::parse_time;
use serde_json::Value as Json;
use std::collections::BTreeMap;
use std::path::Path;

/// Waits until the newest base of an archive can restore a time, and returns the archive's summary.
pub fn wait_until_restorable(list: impl Fn() -> std::process::Output, at_ms: u64) -> Json {
    eventually("the archive has caught up", || {
        let output = list();
        let summary: Json =
            serde_json::from_slice(&output.stdout).map_err(|_| output_text(&output))?;
        let newest = summary["bases"].as_array().unwrap().last();
        let until =
            newest.map(|base| parse_time(base["restorable_until"].as_str().unwrap()).unwrap());
        if until >= Some(at_ms) { Ok(summary) } else { Err(summary.to_string()) }
    })
}

pub fn caught_up(archive: &str) -> Json {
    wait_until_restorable(|| flotilla(&["backup", "--list", archive, "--json"]), moment())
}

pub fn follow(archive: &str, options: &[&str]) -> Process {
    let args = [&["backup", "--follow", "--interval", "100ms", "--out", archive], options].concat();
    Process::start(&args, Path::new(&format!("{archive}.log")))
}

#[test]
fn a_restore_to_just_before_a_flush_has_every_earlier_write() {
    let _machine = light();
    let node = Node::ready();
    let (archive, mut redis) = (path(&node.dir, "archive"), node.database("0"));
    send(&mut node.database("7"), "SET seven 7");
    send(&mut redis, "SET early 1");
    let too_early = moment().to_string();
    let mut archiver = follow(&archive, &["--node", &node.address]);
    caught_up(&archive);
    let writers = Writers::start(|| node.database("0"));
    // More rows than a flush deletes one by one, and an entry that is sent in parts.
    fill_every_type(&mut redis, 2_100, true);
    redis.call(&["SET", "large", &"x".repeat(9 << 20)]);
    archiver.kill();
    writers.wait_for_more();
    let mut archiver = follow(&archive, &["--node", &node.address]);
    writers.stop();
    let (expected, before) = (contents(&mut redis), moment().to_string());
    send(&mut redis, "FLUSHDB");
    send(&mut redis, "FUNCTION FLUSH");
    send(&mut redis, "SET later 1");
    assert_eq!(caught_up(&archive)["gaps"], serde_json::json!([]));

    let restore = |more: &[&str]| node.tool(&[&["restore", "--from", &archive], more].concat());
    refused(restore(&["--at", &before, "--namespace", "0"]), "not empty");
    refused(restore(&["--at", &too_early, "--into", "1"]), "the archive starts at");
    refused(restore(&["--at", "2999-01-01T00:00:00Z", "--into", "1"]), "the archive ends at");
    json(restore(&["--at", &before, "--into", "1"]));
    assert_same(&contents(&mut node.database("1")), &expected);

    let latest = contents(&mut redis);
    assert!(archiver.terminate().success(), "{}", archiver.output());
    let other = Node::with(&["--partitions", "3"]).spawn();
    let mut restored = other.database("0");
    refused(other.tool(&["backup", "--follow", "--out", &archive]), "the archive of another node");
    json(other.tool(&["restore", "--from", &archive]));
    assert_same(&contents(&mut restored), &latest);
    assert_same(&contents(&mut other.database("1")), &expected);
    assert_eq!(send(&mut other.database("7"), "GET seven"), "7");

    assert_eq!(json(flotilla(&["backup", "--verify", &archive, "--json"]))["verified"], true);
    let segments = files(&Path::new(&archive).join("log"));
    std::fs::copy(&segments[0], &segments[1]).unwrap();
    refused(restore(&["--into", "2"]), segments[1].to_str().unwrap());
    std::fs::remove_file(&segments[0]).unwrap();
    refused(flotilla(&["backup", "--verify", &archive]), segments[0].to_str().unwrap());
    assert_eq!(send(&mut node.database("2"), "DBSIZE"), "0");
}

impl Demo {
    pub fn archive_status_shows(&self, text: &str, exit_code: i32) {
        eventually(&format!("the status shows `{text}`"), || {
            let output = self.tool(&["status"]);
            let shown =
                output.status.code() == Some(exit_code) && output_text(&output).contains(text);
            if shown { Ok(()) } else { Err(output_text(&output)) }
        });
    }

    /// Lowers the backlog budget of the cluster `east`, and writes until every replica of a group
    /// has purged entries that are newer than the call.
    pub fn exceed_the_backlog_budget(&self) {
        let pd = self.cluster("east")["pd"][0]["name"].as_str().unwrap().to_owned();
        self.restart_with(&pd, |config| {
            config.insert("backlog_budget_bytes".into(), toml::Value::Integer(64 << 20));
        });
        // The indexes of each group's replicas in the plan of a subcommand.
        let indexes = |subcommand: &str, field: &str| {
            let output = self.tool(&["namespace", subcommand, "default", "--dry-run", "--json"]);
            if !output.status.success() {
                return Err(output_text(&output));
            }
            let mut groups: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
            for replica in json(output)["replicas"].as_array().unwrap() {
                let group = groups.entry(replica["group"].as_u64().unwrap()).or_default();
                group.push(replica[field].as_u64().unwrap());
            }
            Ok(groups)
        };
        let applied = eventually("all replicas answer", || indexes("snapshot", "after"));
        let (mut redis, value) = (self.redis("east", 0), "x".repeat(1 << 20));
        eventually("the log is purged", || {
            (0..8).try_for_each(|_| redis.try_call(&["SET", "big", &value]).map(drop))?;
            let purged = indexes("purge-log", "before")?;
            let is_past = |group: &u64| purged[group].iter().min() > applied[group].iter().max();
            purged.keys().any(is_past).then_some(()).ok_or(format!("{purged:?}"))
        });
    }

    /// Restores `default` under another name, and compares it with what `default` holds now.
    fn restores_the_present(&self, archive: &str, name: &str) {
        let expected = contents(&mut self.redis("east", 0));
        caught_up(archive);
        self.does(&["restore", "--from", archive, "--into", name, "--partitions", "3"]);
        assert_same(&contents(&mut select(self.redis("east", 0), name)), &expected);
        self.does(&["namespace", "drop", name, "--yes"]);
    }
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn an_archive_survives_failures_and_records_a_gap_beyond_the_backlog_budget() {
    let _machine = light();
    let (demo, dir) = (
        Demo::start(&["--datacenters", "east", "--partitions", "2"]),
        tempfile::tempdir().unwrap(),
    );
    let (archive, east) = (path(&dir, "archive"), demo.cluster("east"));
    let name = |kind: &str, index: usize| east[kind][index]["name"].as_str().unwrap().to_owned();
    let options = ["--state", &demo.state, "--namespace", "default", "--max-lag", "6s"];
    let mut archiver = follow(&archive, &options);
    let writers = Writers::start(|| demo.redis("east", 0));
    fill_every_type(&mut demo.redis("east", 0), 100, true);
    demo.archive_status_shows("s behind; gaps: 0", 0);
    for node in [1, 2] {
        demo.ctl(&["kill", &name("nodes", node)]);
        writers.wait_for_more();
        caught_up(&archive);
        demo.ctl(&["restart", &name("nodes", node)]);
        demo.archive_status_shows("gaps: 0", 0);
    }
    // The new node starts from snapshots, and takes over replicas and leaderships.
    demo.ctl(&["add-node", "east"]);
    demo.does(&["member", "drain", &name("nodes", 2)]);
    demo.does(&["operations", "--wait"]);

    // While its writer is down, the groups retain the log and the status says so.
    archiver.kill();
    writers.wait_for_more();
    writers.stop();
    demo.archive_status_shows("s behind: check its `flotilla backup --follow`", 1);
    let grown = demo.cluster("east");
    let nodes = grown["nodes"].as_array().unwrap();
    let lags = || nodes.iter().flat_map(|node| metric(node, "flotilla_archive_lag_seconds"));
    eventually("the metric shows it", || lags().find(|lag| *lag > 6.0).ok_or("too low".into()));
    assert!(demo.does(&["namespace", "purge-log", "default"]).contains("an archive"));
    archiver = follow(&archive, &options);
    demo.restores_the_present(&archive, "first");
    assert_eq!(caught_up(&archive)["gaps"], serde_json::json!([]));

    archiver.kill();
    let lost = moment();
    demo.exceed_the_backlog_budget();
    archiver = follow(&archive, &options);
    demo.restores_the_present(&archive, "second");
    let summary = caught_up(&archive);
    assert_eq!(summary["gaps"].as_array().unwrap().len(), 1, "{summary}");
    demo.archive_status_shows("s behind; gaps: 1", 0);
    let into_gap = ["restore", "--from", &archive, "--into", "x", "--at", &lost.to_string()];
    refused(demo.tool(&into_gap), "the archive has a gap");

    // A second writer takes over, and deletes what only older times need.
    let mut second =
        follow(&archive, &[&options[..], &["--base-every", "1s", "--keep", "1s"]].concat());
    let ended = eventually("one writer ends", || {
        archiver.ended().or(second.ended()).ok_or("both run".into())
    });
    let both = archiver.output() + &second.output();
    assert!(!ended.success() && both.contains("taken over"), "{both}");
    archiver.kill();
    if second.ended().is_some() {
        second =
            follow(&archive, &[&options[..], &["--base-every", "1s", "--keep", "1s"]].concat());
    }
    let first_segment = Path::new(&archive).join("log/000000000001.log");
    eventually("old files are deleted", || {
        (!first_segment.exists()).then_some(()).ok_or(second.output())
    });
    assert!(second.terminate().success(), "{}", second.output());
    json(flotilla(&["backup", "--verify", &archive, "--json"]));

    let release = ["backup", "--release", summary["id"].as_str().unwrap(), "--json"];
    assert_eq!(json(demo.tool(&release))["groups"], 2);
    assert_eq!(json(demo.tool(&release))["changed"], false);
    demo.status_omits("archive");
    demo.stop();
}

//! Archives, exports and backups of a namespace that is split.

use super::command::{Diagnosis, Splitting, expect_partitions, map};
use crate::harness::{
    Demo, LEVEL_UNKNOWN, Process, busy, ensure, eventually, flotilla, json, moment, path, refused,
    select, send,
};
use crate::tools::backup::archive::{caught_up, follow};
use crate::tools::backup::data::{Writers, assert_same, contents, fill_every_type};
use crate::tools::backup::export::Export;
use std::collections::BTreeMap;
use tempfile::TempDir;

/// A time, and what `default` held then.
type Past = (u64, BTreeMap<String, String>);

fn start() -> Demo {
    let demo = Demo::start_colocated(&["--datacenters", "east", "--nodes", "1"]);
    // The dry run passes once the cluster has its format level.
    demo.does_when_possible(&["namespace", "split", "default", "--partitions", "4", "--dry-run"]);
    fill_every_type(&mut demo.redis("east", 0), 20, true);
    demo
}

/// Changes keys of several slots, and returns the state afterwards.
fn change(demo: &Demo, round: usize) -> Past {
    change_in(demo, "east", round)
}

/// The same in any region. The state is that of east, once the changes have arrived there.
fn change_in(demo: &Demo, region: &str, round: usize) -> Past {
    let mut redis = demo.redis(region, 0);
    for line in ["DEL string:#", "HDEL hash f1#", "EXPIRE set 900#", "RPUSH list #", "SET mark #"] {
        send(&mut redis, &line.replace('#', &round.to_string()));
    }
    if region != "east" {
        assert_eq!(send(&mut redis, "WAITDC 1 8000"), "1");
    }
    (moment(), contents(&mut demo.redis("east", 0)))
}

/// Splits `default`, and does not wait until its old groups are dropped.
fn split(demo: &Demo, partitions: &str) {
    demo.does_when_possible(&[
        "namespace",
        "split",
        "default",
        "--partitions",
        partitions,
        "--yes",
    ]);
}

struct Followers<'a> {
    demo: &'a Demo,
    archive: String,
    archiver: Option<Process>,
    export: Export,
    dir: TempDir,
}

impl<'a> Followers<'a> {
    fn start(demo: &'a Demo) -> Followers<'a> {
        let dir = tempfile::tempdir().unwrap();
        let (archive, export) = (path(&dir, "archive"), Export::new(&dir, "jsonl"));
        let mut followers = Followers { demo, archive, archiver: None, export, dir };
        followers.restart();
        caught_up(&followers.archive);
        followers.export.wait_past(0, || {});
        followers
    }

    /// Kills both processes if they run, and starts them.
    fn restart(&mut self) {
        if let Some(mut archiver) = self.archiver.take() {
            archiver.kill();
        }
        let options = ["--state", &self.demo.state, "--cluster", "east", "--namespace", "default"];
        self.archiver = Some(follow(&self.archive, &options));
        self.export.follow(&options);
    }

    fn stop(&mut self) {
        let mut archiver = self.archiver.take().unwrap();
        assert!(archiver.terminate().success(), "{}", archiver.output());
        self.export.stop();
    }

    /// Waits until both have the present state, and stops them.
    fn finish(&mut self, gaps: usize) {
        let summary = caught_up(&self.archive);
        assert_eq!(summary["gaps"].as_array().unwrap().len(), gaps, "{summary}");
        self.export.equals(&self.demo.address("east", 0, "resp"));
        self.stop();
        let verified = json(flotilla(&["backup", "--verify", &self.archive, "--json"]));
        assert_eq!(verified["verified"], true);
    }

    fn restores(&self, (at_ms, expected): &Past, partitions: u32) {
        let (demo, at, name) = (self.demo, at_ms.to_string(), format!("at{at_ms}"));
        demo.does(&[
            "restore",
            "--from",
            &self.archive,
            "--at",
            &at,
            "--into",
            &name,
            "--cluster",
            "east",
        ]);
        assert_same(&contents(&mut select(demo.redis("east", 0), &name)), expected);
        assert_eq!(map(demo).namespace_named(&name).unwrap().spec.partitions, partitions);
    }

    /// Checks that the export has a record of each round of [`change`].
    fn exported_rounds(&self, rounds: usize) {
        let sql = "SELECT count(DISTINCT value) FROM changes WHERE key = 'mark'";
        assert_eq!(self.export.query(sql)[0][0], rounds);
    }
}

#[test]
fn a_backup_that_begins_before_the_swap_and_ends_after_it_restores_every_key() {
    let _machine = busy();
    let demo = start();
    demo.restart_with_rtt("east-n1", 1_000);
    let (backup, (_, expected)) = (demo.file("backup").display().to_string(), change(&demo, 1));
    let sealed = Splitting::start(&demo, 4, Some("sealed"));
    let line = ["backup", "--out", &backup, "--namespace", "default", "--state", &demo.state];
    let mut running = Process::start(&line, &demo.file("backup.log"));
    eventually("the backup has begun", || ensure(demo.file("backup").exists(), running.output()));
    assert!(running.ended().is_none(), "{}", running.output());
    sealed.finish();
    assert!(running.wait().success(), "{}", running.output());
    demo.does(&["restore", "--from", &backup, "--into", "copy"]);
    assert_same(&contents(&mut select(demo.redis("east", 0), "copy")), &expected);
    assert_eq!(map(&demo).namespace_named("copy").unwrap().spec.partitions, 4);
    demo.stop();
}

#[test]
fn an_archive_and_an_export_follow_two_splits() {
    let _machine = busy();
    let demo = start();
    let (diagnosis, mut followers) = (Diagnosis(&demo), Followers::start(&demo));
    let before = change(&demo, 1);
    Splitting::start(&demo, 4, None).finish();
    let second = Splitting::start(&demo, 12, Some("copying"));
    let during = change(&demo, 2);
    let backup = json(demo.tool(&["backup", "--out", &path(&followers.dir, "backup"), "--json"]));
    assert_eq!(
        backup["bases"][0]["namespaces"].as_array().unwrap().len(),
        map(&demo).served_namespaces().count()
    );
    let writers = Writers::start(|| demo.redis("east", 0));
    second.finish();
    writers.stop();
    let after = change(&demo, 3);
    followers.finish(0);
    followers.exported_rounds(3);
    for (past, partitions) in [(&before, 1), (&during, 4), (&after, 12)] {
        followers.restores(past, partitions);
    }
    drop((diagnosis, followers));
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn followers_that_are_stopped_or_killed_at_a_swap_continue_without_a_gap() {
    let _machine = busy();
    let demo = start();
    let (diagnosis, mut followers) = (Diagnosis(&demo), Followers::start(&demo));
    followers.stop();
    let before = change(&demo, 1);
    split(&demo, "4");
    let between = change(&demo, 2);
    assert!(map(&demo).namespaces.iter().any(|it| it.is_staging()), "the holds keep the parent");
    followers.restart();
    expect_partitions(&demo, 4);
    split(&demo, "12");
    for round in 3..=6 {
        followers.restart();
        change(&demo, round);
    }
    // Enough elements for a range delete, which must spare the later writes of other groups.
    fill_after_flush(&demo, 2_100);
    fill_after_flush(&demo, 20);
    let after = change(&demo, 7);
    expect_partitions(&demo, 12);
    followers.finish(0);
    followers.exported_rounds(7);
    for (past, partitions) in [(&before, 1), (&between, 4), (&after, 12)] {
        followers.restores(past, partitions);
    }
    let at = between.0.to_string();
    demo.does(&["restore", "--from", &followers.archive, "--at", &at, "--in-place"]);
    assert_eq!(send(&mut demo.redis("east", 0), "GET mark"), "2");
    drop((diagnosis, followers));
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn an_archive_and_an_export_of_a_synced_namespace_follow_the_splits_of_both_regions() {
    let _machine = busy();
    let demo = Demo::start(&["--nodes", "1", "--partitions", "1", "--rtt", "10ms"]);
    let mut east = demo.redis("east", 0);
    east.accepts(&["XADD", "first", "*", "f", "v"], LEVEL_UNKNOWN);
    fill_every_type(&mut east, 20, false);
    demo.verify_equal();
    let (diagnosis, mut followers) = (Diagnosis(&demo), Followers::start(&demo));
    let mut pasts = vec![(change_in(&demo, "west", 1), 1)];
    for (region, partitions) in [("east", 4), ("west", 3)] {
        let splitting = Splitting::start_in(&demo, &[region], partitions, Some("copying"));
        let writers = Writers::start(|| demo.redis("west", 0));
        splitting.finish();
        writers.stop();
        for writer in ["east", "west"] {
            demo.verify_equal();
            pasts.push((change_in(&demo, writer, pasts.len() + 1), 4));
        }
    }
    followers.finish(0);
    followers.exported_rounds(pasts.len());
    for (past, partitions) in &pasts {
        followers.restores(past, *partitions);
    }
    drop((diagnosis, followers));
    demo.stop();
}

fn fill_after_flush(demo: &Demo, elements: usize) {
    let mut redis = demo.redis("east", 0);
    send(&mut redis, "FLUSHDB");
    send(&mut redis, "FUNCTION FLUSH");
    fill_every_type(&mut redis, elements, true);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn released_followers_free_the_parent_and_start_again_after_a_gap() {
    let _machine = busy();
    let demo = start();
    let (diagnosis, mut followers) = (Diagnosis(&demo), Followers::start(&demo));
    let before = change(&demo, 1);
    let summary = caught_up(&followers.archive);
    followers.stop();
    split(&demo, "4");
    let missed = change(&demo, 2).0.to_string();
    demo.does(&["backup", "--release", summary["id"].as_str().unwrap()]);
    demo.does(&["export", "--release", "--out", &followers.export.dir]);
    expect_partitions(&demo, 4);
    followers.restart();
    caught_up(&followers.archive);
    let after = change(&demo, 3);
    followers.finish(1);
    let restore = ["restore", "--from", &followers.archive, "--at", &missed, "--into", "missed"];
    refused(demo.tool(&restore), "the archive has a gap");
    followers.restores(&before, 1);
    followers.restores(&after, 4);
    drop((diagnosis, followers));
    demo.stop();
}

//! An archiver and an exporter of release 0.4.0 that keep running while their cluster is upgraded.

use super::{Installation, install, released_binary};
use crate::harness::{
    Process, binary, busy, ensure, eventually, moment, output_text, path, run, select,
};
use crate::tools::backup::archive::{caught_up, follow};
use crate::tools::backup::data::{assert_same, contents};
use crate::tools::backup::export::Export;
use crate::tools::backup::sources::logs;
use flotilla_topology::policy::FormatLevel;
use std::path::Path;

const DEMO: [&str; 6] = ["--datacenters", "east", "--nodes", "1", "--partitions", "1"];
const SPLIT: [&str; 5] = ["namespace", "split", "default", "--partitions", "2"];

#[test]
#[ignore = "slow: run by make test-extra"]
fn followers_of_the_fourth_release_are_reported_and_continue_without_a_gap_once_upgraded() {
    let released = released_binary("0.4.0");
    let _machine = busy();
    let site = Installation::start(&released, &DEMO);
    let (demo, dir) = (&site.demo, tempfile::tempdir().unwrap());
    let (archive, mut export) = (path(&dir, "archive"), Export::new(&dir, "jsonl"));
    let source = ["--state", demo.state.as_str(), "--namespace", "default"];
    let start_old = |command: &[&str]| {
        let args = [command, &source, &["--follow", "--max-lag", "4s"]].concat();
        Process::start_program(&released, &args, &dir.path().join(command[0]))
    };
    let write = |lines: &str| {
        let mut redis = demo.redis("east", 0);
        redis.becomes(&["DEL", "absent"], "0");
        run(&mut redis, lines);
        (moment(), contents(&mut redis))
    };
    demo.status_says("format level 4");
    let mut old_archiver = start_old(&["backup", "--out", &archive]);
    let mut old_exporter = start_old(&["export", "--out", &export.dir, "--format", "jsonl"]);
    caught_up(&archive);
    export.wait_past(0, || {});
    let before = write("SET mark 1; SET a 1; SET b 1");

    install(Path::new(binary()), &site.program);
    site.restart("east-pd");
    site.restart_without_waiting("east-n1");
    demo.status_says(&format!(", format level {}", FormatLevel::CURRENT));
    let stalled = write("SET mark 2; DEL a");
    for (process, command) in [(&mut old_archiver, "backup"), (&mut old_exporter, "export")] {
        demo.archive_status_shows(&format!("`flotilla {command} --follow` and upgrade it"), 1);
        // A restart does not help. It saves the 30 s until the next warning.
        process.restart();
        logs(process, "a format version that this release knows");
    }
    eventually("the plan of a split is refused", || {
        let output = demo.tool(&SPLIT);
        let text = output_text(&output);
        ensure(!output.status.success() && text.contains("archiver of an earlier release"), text)
    });

    // The old exporter runs on through the split.
    assert!(old_archiver.terminate().success(), "{}", old_archiver.output());
    let mut archiver = follow(&archive, &[&source[..], &["--max-lag", "10s"]].concat());
    let unsplit = write("SET mark 3");
    demo.does_when_possible(&[&SPLIT[..], &["--yes"]].concat());
    logs(&old_exporter, "a snapshot is complete groups=2");
    demo.status_says("its old groups are kept for export");
    let after = write("SET mark 4; DEL b");
    assert!(old_exporter.terminate().success(), "{}", old_exporter.output());
    export.follow(&source);

    export.equals(&demo.address("east", 0, "resp"));
    export.stop();
    let marks = export.query("SELECT count(DISTINCT value) FROM changes WHERE key = 'mark'");
    assert_eq!(marks[0][0], 4);
    assert_eq!(caught_up(&archive)["gaps"], serde_json::json!([]));
    assert!(archiver.terminate().success(), "{}", archiver.output());
    for (at_ms, expected) in [before, stalled, unsplit, after] {
        let (at, name) = (at_ms.to_string(), format!("at{at_ms}"));
        demo.does(&["restore", "--from", &archive, "--at", &at, "--into", &name]);
        assert_same(&contents(&mut select(demo.redis("east", 0), &name)), &expected);
    }
    site.demo.stop();
}

//! Exports, read through their DuckDB views.
//!
//! `FLOTILLA_EXPORT_SECONDS` sets how long the slow test measures the delay from commit to file.

mod load;
mod rdb;

use super::archive::{self, caught_up};
use super::data::fill_every_type;
use super::files;
use crate::harness::{
    Demo, LEVEL_UNKNOWN, Node, Process, Redis, busy, eventually, flotilla, json, libraries, light,
    moment, output_text, path, refused, send, signal,
};
use crate::install::release::fixture::unpack;
use serde_json::{Value as Json, json};
use std::path::Path;
use std::process::{Command, Output};
use tempfile::TempDir;

const KILLS: usize = 5;

/// An export's directory, and the process that follows into it.
pub struct Export {
    pub dir: String,
    format: &'static str,
    process: Option<Process>,
}

impl Export {
    /// In a directory whose name is SQL, a pattern and a Hive partition.
    pub fn new(parent: &TempDir, format: &'static str) -> Export {
        Export { dir: path(parent, &format!("op=it's [a] {format}*")), format, process: None }
    }

    /// One that exists already.
    pub fn at(dir: &Path, format: &'static str) -> Export {
        Export { dir: dir.display().to_string(), format, process: None }
    }

    pub fn follow(&mut self, options: &[&str]) {
        self.kill();
        let args = [&["export", "--follow", "--out", &self.dir, "--format", self.format], options];
        self.process =
            Some(Process::start(&args.concat(), Path::new(&format!("{}.log", self.dir))));
    }

    fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            assert_eq!(process.ended(), None, "{}", process.output());
        }
    }

    fn log(&self) -> String {
        std::fs::read_to_string(format!("{}.log", self.dir)).unwrap_or_default()
    }

    pub fn stop(&mut self) {
        assert!(self.process.take().unwrap().terminate().success(), "{}", self.log());
    }

    /// The names of the data files, in order.
    fn files(&self) -> Vec<String> {
        let entries = std::fs::read_dir(Path::new(&self.dir).join("data")).into_iter().flatten();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    /// The sequence number of the last record.
    fn last_seq(&self) -> u64 {
        let last = |name: &String| name.split(['-', '.']).nth(1).unwrap().parse().unwrap();
        self.files().iter().map(last).max().unwrap_or(0)
    }

    /// Calls `meanwhile` until there is a record after `seq`.
    pub fn wait_past(&self, seq: u64, mut meanwhile: impl FnMut()) {
        eventually("the export has more records", || {
            meanwhile();
            (self.last_seq() > seq).then_some(()).ok_or_else(|| self.log())
        });
    }

    fn duckdb(&self, words: &[&str]) -> Output {
        let paths = ["python", "duckdb"].map(|name| libraries().join(name));
        assert!(paths[1].exists(), "{} is missing: run `make setup-test`", paths[1].display());
        let mut command = Command::new("python3");
        command.arg("tests/clients/export_views.py").arg(&self.dir).args(words);
        command.env("PYTHONPATH", std::env::join_paths(paths).unwrap()).output().unwrap()
    }

    pub fn query(&self, sql: &str) -> Json {
        json(self.duckdb(&["query", sql]))
    }

    /// Waits until the views equal `default` at a node. Returns the number of keys of each type.
    pub fn equals(&self, address: &str) -> Json {
        eventually("the views equal the store", || {
            let output = self.duckdb(&["compare", address, "0"]);
            if output.status.success() {
                Ok(json(output))
            } else {
                Err(output_text(&output) + &self.log())
            }
        })
    }
}

/// Writes rising numbers to one key, each in an entry of its own.
struct Probe {
    redis: Redis,
    written: u64,
}

impl Probe {
    fn write(&mut self) {
        self.written += 1;
        send(&mut self.redis, &format!("SET probe {}", self.written));
    }

    /// Writes until each export has `count` more files.
    fn wait_for_files(&mut self, exports: &[Export], count: usize) {
        for _ in 0..count {
            let known: Vec<u64> = exports.iter().map(Export::last_seq).collect();
            exports.iter().zip(known).for_each(|(it, seq)| it.wait_past(seq, || self.write()));
        }
    }
}

/// Kills two exporters of one namespace under a load from all `addresses`, the first of which is a
/// node of the exported cluster. Then measures the delay over `steady_files` files.
fn survive_kills(
    addresses: &[&str],
    options: &[&str],
    steady_files: usize,
) -> (TempDir, [Export; 2]) {
    let dir = tempfile::tempdir().unwrap();
    let mut exports = ["jsonl", "parquet"].map(|format| Export::new(&dir, format));
    let mut probe = Probe { redis: Redis::new(addresses[0]), written: 0 };
    fill_every_type(&mut probe.redis, 2_100, addresses.len() == 1);
    let load =
        load::start(addresses.iter().flat_map(|it| [Redis::new(it), Redis::new(it)]).collect());
    let merging = [options, &["--merge-after", "4"]].concat();
    // One more kill, as early as the first snapshot.
    for export in &mut exports {
        export.follow(&merging);
        let rows = Path::new(&export.dir).join(".work/rows");
        eventually("the export starts", || rows.exists().then_some(()).ok_or_else(|| export.log()));
        export.follow(&merging);
        export.wait_past(0, || {});
    }
    for kill in 0..KILLS {
        probe.wait_for_files(&exports, 2);
        // These writes also vary the moment of the kill within a round.
        (0..kill * 7).for_each(|_| probe.write());
        exports.iter_mut().for_each(Export::kill);
        if kill == 1 {
            send(&mut probe.redis, "FLUSHDB");
            send(&mut probe.redis, "FUNCTION FLUSH");
            fill_every_type(&mut probe.redis, 100, addresses.len() == 1);
        }
        let options = if kill + 1 < KILLS { &merging[..] } else { options };
        exports.iter_mut().for_each(|export| export.follow(options));
    }
    probe.wait_for_files(&exports, 2);
    let steady = moment().to_string();
    probe.wait_for_files(&exports, steady_files);
    println!("{} commands, and {} probes", load.stop().iter().sum::<u64>(), probe.written);
    // A patched text, and a string that expires after its last record.
    probe.redis.call(&["SET", "text", &"é".repeat(40_000)]);
    for line in ["SETRANGE text 8190 größer", "APPEND text end", "SET brief 1 PX 50"] {
        send(&mut probe.redis, line);
    }
    for export in &mut exports {
        let keys = export.equals(addresses[0]);
        assert_eq!(keys.as_object().unwrap().len(), 6, "{keys}");
        export.stop();
        // Without a gap or a repetition, and not by means of a later snapshot.
        let sql = "SELECT count(*) = max(seq) - min(seq) + 1, list(TRY_CAST(value AS BIGINT) ORDER \
                   BY seq) FILTER (key = 'probe' AND op = 'set') FROM records";
        assert_eq!(export.query(sql), json!([[true, Vec::from_iter(1..=probe.written)]]));
        assert_eq!(export.files().iter().filter(|name| name.contains("snapshot")).count(), 1);
        let delays = json(export.duckdb(&["delays", &steady]));
        println!("{}: equal with {keys}; from commit to file: {delays}", export.format);
    }
    (dir, exports)
}

#[test]
fn the_views_equal_a_node_after_exporters_are_killed_under_load() {
    let _machine = busy();
    let node = Node::ready();
    let options = ["--node", &node.address, "--interval", "100ms"];
    let (_dir, [mut export, _]) = survive_kills(&[&node.address], &options, 5);
    let out = export.dir.clone();
    let run = |more: &[&str]| node.tool(&[&["export", "--out", &out], more].concat());

    // Without --follow, a run catches up and exits.
    let mut redis = node.database("0");
    send(&mut redis, "SET later 1");
    let summary = json(run(&[]));
    assert!(summary["records"] == 1 && summary["follows"] == true, "{summary}");

    // Losing the hold is a gap. The history stays, and keys that were deleted meanwhile vanish.
    let release = ["export", "--release", summary["id"].as_str().unwrap()];
    assert_eq!(json(node.tool(&release))["groups"], 1);
    send(&mut redis, "DEL later hash");
    let files = export.files();
    export.follow(&options);
    export.equals(&node.address);
    assert!(export.log().contains("gap: no replica has"), "{}", export.log());
    assert!(export.files().starts_with(&files));
    refused(run(&[]), "another `flotilla export` is writing");
    export.stop();

    assert_eq!(json(run(&["--compact"]))["gaps"], 1);
    assert_eq!(export.files().len(), 1);
    export.equals(&node.address);
    assert_eq!(json(run(&["--release"]))["groups"], 1);
    assert!(!Path::new(&out).join(".work/rows").exists());
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn duckdb_reads_short_lines_in_little_memory_and_long_lines_too() {
    let _machine = light();
    let node = Node::ready();
    let mut exports = [Export::new(&node.dir, "jsonl")];
    exports[0].follow(&["--node", &node.address, "--interval", "100ms"]);
    let mut probe = Probe { redis: node.database("0"), written: 0 };
    probe.wait_for_files(&exports, 10);
    let sql = "SET threads = 8; SET memory_limit = '1GB'; SELECT key FROM keys";
    assert_eq!(exports[0].query(sql), json!([["probe"]]));

    // Each quote takes four bytes, so the line exceeds even DuckDB's default buffer of 32 MiB.
    probe.redis.call(&["XADD", "long", "*", "f", &"\"".repeat(9 << 20)]);
    exports[0].stop();
    let sql = "SELECT max(length(value)) >> 20 FROM records";
    assert_eq!(exports[0].query(sql), json!([[18]]));
}

#[test]
fn a_directory_of_anything_else_is_refused_and_left_alone() {
    let _machine = light();
    let (node, other) = (Node::ready(), Node::ready());
    let export = Export::new(&node.dir, "jsonl");
    let run =
        |node: &Node, more: &[&str]| node.tool(&[&["export", "--out", &export.dir], more].concat());
    let mut redis = node.database("3");
    for (user, city, age) in [(1, "Paris", 30), (2, "Paris", 40), (3, "Oslo", 20)] {
        send(&mut redis, &format!("HSET user:{user} city {city} age {age}"));
    }
    refused(run(&node, &["--namespace", "missing"]), "has no namespace `missing`");
    assert_eq!(json(run(&node, &["--dry-run"]))["action"], "start");
    assert!(!Path::new(&export.dir).exists());
    let summary = json(run(&node, &["--format", "jsonl", "--namespace", "3"]));
    assert!(summary["records"] == 10 && summary["follows"] == false, "{summary}");
    let manual = std::fs::read_to_string("../docs/operate/export.md").unwrap();
    let example = manual.split("```sql\n").nth(1).unwrap().split("```").next().unwrap();
    assert_eq!(export.query(example), json!([["Paris", 2, 35.0], ["Oslo", 1, 20.0]]));

    let before = files(Path::new(&export.dir));
    refused(run(&node, &["--format", "parquet"]), "in the format jsonl");
    refused(run(&node, &["--namespace", "0"]), "of the namespace \"3\"");
    refused(run(&other, &[]), "of another cluster or node");
    refused(run(&node, &["--follow", "--interval", "1ms"]), "at least 100ms");
    refused(node.tool(&["export", "--out", &path(&node.dir, "data")]), "not of an export");
    refused(node.tool(&["export", "--out", &path(&node.dir, "a\\b")]), "backslash");
    refused(node.tool(&["export", "--out", "s3://bucket"]), "must be a directory");
    assert_eq!(files(Path::new(&export.dir)), before);
    std::fs::write(Path::new(&export.dir).join("export.json"), "{}").unwrap();
    refused(run(&node, &[]), "export.json is damaged");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_views_equal_a_region_after_exporters_are_killed_under_load_from_two() {
    let _machine = busy();
    let (demo, dir) =
        (Demo::start(&["--nodes", "1", "--rtt", "20ms"]), tempfile::tempdir().unwrap());
    let addresses = ["east", "west"].map(|name| demo.cluster(name)["nodes"][0]["resp"].clone());
    let addresses = addresses.each_ref().map(|address| address.as_str().unwrap());
    for mut redis in addresses.map(Redis::new) {
        redis.accepts(&["XADD", "s", "*", "f", "v"], LEVEL_UNKNOWN);
    }
    let archive = path(&dir, "archive");
    let _archiver = archive::follow(&archive, &["--state", &demo.state, "--cluster", "east"]);
    let steady = std::env::var("FLOTILLA_EXPORT_SECONDS").map_or(30, |text| text.parse().unwrap());
    let (_dir, exports) = survive_kills(&addresses, &["--state", &demo.state], steady);
    demo.verify_equal();
    demo.does(&["export", "--out", &exports[0].dir]);
    exports[0].equals(addresses[1]);
    assert_eq!(caught_up(&archive)["gaps"], json!([]));
    let in_west = ["export", "--out", &exports[0].dir, "--cluster", "west"];
    refused(demo.tool(&in_west), "of the cluster \"east\"");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn writes_outrun_a_stopped_exporter_which_then_reports_a_gap_and_takes_a_snapshot() {
    let _machine = busy();
    let demo = Demo::start(&["--datacenters", "east", "--partitions", "2"]);
    let (dir, east) = (tempfile::tempdir().unwrap(), demo.cluster("east"));
    let (mut export, mut redis) = (Export::new(&dir, "parquet"), demo.redis("east", 0));
    let address = east["nodes"][0]["resp"].as_str().unwrap();
    fill_every_type(&mut redis, 100, true);
    export.follow(&["--state", &demo.state, "--interval", "100ms", "--max-lag", "6s"]);
    demo.archive_status_shows("s behind; gaps: 0", 0);
    // Between them, these nodes lead at least one of the groups.
    for node in [1, 2] {
        let name = east["nodes"][node]["name"].as_str().unwrap();
        demo.ctl(&["kill", name]);
        for key in ["a", "b", "c", "d"] {
            redis.accepts(&["RPUSH", key, name], &[]);
        }
        export.equals(address);
        demo.ctl(&["restart", name]);
        demo.archive_status_shows("gaps: 0", 0);
    }

    let pid = export.process.as_ref().unwrap().pid();
    signal("-STOP", pid);
    // In both groups: one of them will have the gap.
    (1..=30).for_each(|n| drop(send(&mut redis, &format!("DEL string:{n}"))));
    demo.exceed_the_backlog_budget();
    demo.archive_status_shows("s behind: check its `flotilla export --follow`", 1);
    signal("-CONT", pid);
    demo.archive_status_shows("s behind; gaps: 1", 0);
    export.equals(address);
    assert!(export.log().contains("gap: no replica has"), "{}", export.log());
    export.stop();
    assert_eq!(
        json(demo.tool(&["export", "--out", &export.dir, "--release", "--json"]))["groups"],
        2
    );

    // An exporter exits when its namespace is dropped, and a new one of that name is another one.
    let (jobs, create) = (path(&dir, "jobs"), ["namespace", "create", "jobs"]);
    demo.does(&create);
    let args =
        ["export", "--out", &jobs, "--namespace", "jobs", "--follow", "--state", &demo.state];
    let mut exporter = Process::start(&args, &dir.path().join("jobs.log"));
    let view = Path::new(&jobs).join("view.sql");
    eventually("a snapshot", || view.exists().then_some(()).ok_or_else(|| exporter.output()));
    demo.does(&["namespace", "drop", "jobs", "--yes"]);
    let ended = eventually("the exporter exits", || exporter.ended().ok_or("it runs".into()));
    assert!(!ended.success() && exporter.output().contains("dropped"), "{}", exporter.output());
    demo.does(&create);
    refused(flotilla(&args), "of the dropped namespace");
    demo.stop();
}

#[test]
fn exports_of_the_second_release_resume_without_a_gap() {
    resume_exports("0.2.0/standalone");
}

#[test]
fn exports_of_the_third_release_resume_without_a_gap() {
    resume_exports("0.3.0/standalone");
}

#[test]
fn exports_of_the_fourth_release_resume_without_a_gap() {
    resume_exports("0.4.0/standalone");
}

#[test]
fn exports_of_the_fifth_release_resume_without_a_gap() {
    resume_exports("0.5.0/standalone");
}

fn resume_exports(fixture: &str) {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let expected: Json = unpack(fixture, temp.path());
    let node = Node::with(&[]).data(temp.path().join("standalone")).spawn();
    node.database("0").call(&["SET", "after the upgrade", "v"]);
    for format in ["jsonl", "parquet"] {
        let name = format!("export-{format}");
        let export = Export::at(&temp.path().join(&name), format);
        let before = export.files();
        assert_eq!(json!(before), expected["exports"][&name]);
        assert_eq!(json(node.tool(&["export", "--out", &export.dir]))["gaps"], 0);
        let files = export.files();
        let added = files.strip_prefix(&before[..]).expect("the earlier files stay");
        assert!(added.iter().all(|file| file.contains("changes")), "{added:?}");
        export.equals(&node.address);
    }
}

//! Starts and controls `flotilla demo`, and runs tools on it.

use super::crashes;
use super::process::show_end_of;
use super::{Process, Redis, binary, eventually, flotilla, free_ports, output_text, runs};
use serde_json::Value as Json;
use std::path::{Path, PathBuf};
use std::process::Output;
use tempfile::TempDir;

/// A running demo.
pub struct Demo {
    pub process: Process,
    /// Its state file.
    pub state: String,
    dir: TempDir,
}

/// The memory of a timed test's nodes, if it is not the demo's.
pub fn node_memory() -> Option<String> {
    std::env::var("FLOTILLA_NODE_MEMORY").ok()
}

impl Demo {
    /// Starts one whose only namespace has four groups, and waits until it is ready.
    pub fn start(args: &[&str]) -> Demo {
        let partitions =
            if args.contains(&"--partitions") { &[][..] } else { &["--partitions", "4"] };
        Demo::start_colocated(&[args, partitions].concat())
    }

    /// As [`Demo::start`], for a test whose times are published: its nodes have the memory that
    /// [`node_memory`] asks for.
    pub fn start_timed(args: &[&str]) -> Demo {
        match node_memory() {
            Some(size) => Demo::start(&[args, &["--set", &format!("memory={size}")]].concat()),
            None => Demo::start(args),
        }
    }

    /// Starts one with the colocated databases 0 to 15.
    pub fn start_colocated(args: &[&str]) -> Demo {
        Demo::start_in(tempfile::tempdir().expect("a temporary directory"), args)
    }

    /// Starts one with the defaults that users get: colocated databases, and Sentinel ports. Its
    /// nodes close all clients of a namespace whose home leaves, which fails their next command.
    pub fn start_with_sentinel(args: &[&str]) -> Demo {
        let dir = tempfile::tempdir().expect("a temporary directory");
        Demo::start_program(Path::new(binary()), dir, args)
    }

    /// Starts one without Sentinel ports, on the data in the folder `demo` of `dir`.
    pub fn start_in(dir: TempDir, args: &[&str]) -> Demo {
        Demo::start_program(Path::new(binary()), dir, &[args, &["--no-sentinel"]].concat())
    }

    /// Starts the demo of any release, with that release's defaults.
    pub fn start_program(program: &Path, dir: TempDir, args: &[&str]) -> Demo {
        let path = |name: &str| dir.path().join(name).display().to_string();
        let (demo_dir, state) = (path("demo"), path("state.json"));
        let port = free_ports(if args.contains(&"--witness") { 400 } else { 300 }).to_string();
        let mut all = vec!["demo", "--no-prompt", "--port", &port, "--dir", &demo_dir];
        all.extend(["--state", &state]);
        all.extend(args);
        let mut process = Process::start_program(program, &all, &dir.path().join("output"));
        eventually("the demo is ready", || {
            if let Some(status) = process.ended() {
                panic!("the demo ended, {status}: {}", process.output());
            }
            Path::new(&state).exists().then_some(()).ok_or_else(|| process.output())
        });
        Demo { process, state, dir }
    }

    pub(super) fn logs(&self) -> PathBuf {
        self.dir.path().join("demo/logs")
    }

    /// The state file as it is now.
    pub fn read_state(&self) -> Json {
        let text = std::fs::read_to_string(&self.state).expect("a state file");
        serde_json::from_str(&text).expect("the state file is JSON")
    }

    /// A cluster in the state file.
    pub fn cluster(&self, name: &str) -> Json {
        let state = self.read_state();
        let clusters = state["clusters"].as_array().expect("clusters").clone();
        let found = clusters.into_iter().find(|cluster| cluster["name"] == name);
        found.unwrap_or_else(|| panic!("no cluster {name} in {state}"))
    }

    /// All processes in the state file: name and pid.
    pub fn pids(&self) -> Vec<(String, u64)> {
        let state = self.read_state();
        let mut found = Vec::new();
        for cluster in state["clusters"].as_array().expect("clusters") {
            for kind in ["nodes", "pd", "syncers"] {
                for one in cluster[kind].as_array().expect("processes") {
                    let name = one["name"].as_str().expect("a name").to_owned();
                    found.push((name, one["pid"].as_u64().expect("a number")));
                }
            }
        }
        found.extend(state["demo"]["witness"]["pid"].as_u64().map(|pid| ("witness".into(), pid)));
        found
    }

    /// The configuration of a process.
    pub fn config(&self, name: &str) -> std::path::PathBuf {
        self.dir.path().join("demo/config").join(format!("{name}.toml"))
    }

    /// Kills a process, changes its configuration, and starts it again.
    pub fn restart_with(&self, name: &str, change: impl FnOnce(&mut toml::Table)) {
        self.ctl(&["kill", name]);
        let mut config = std::fs::read_to_string(self.config(name)).unwrap().parse().unwrap();
        change(&mut config);
        std::fs::write(self.config(name), config.to_string()).unwrap();
        self.ctl(&["restart", name]);
    }

    /// Restarts a node with this `limits.disk_reserve`. A huge reserve stands for a full disk.
    pub fn restart_with_reserve(&self, node: &str, bytes: i64) {
        self.restart_with(node, |config| {
            let limits = config.entry("limits").or_insert(toml::Table::new().into());
            limits.as_table_mut().unwrap().insert("disk_reserve".into(), bytes.into());
        });
    }

    /// Restarts a node with another round-trip time, and waits for its elections, which begin
    /// after 14 of them. The pause of a split may last 16.
    pub fn restart_with_rtt(&self, node: &str, ms: i64) {
        self.restart_with(node, |config| {
            let raft = config.entry("raft").or_insert(toml::Table::new().into());
            raft.as_table_mut().unwrap().insert("rtt_ms".into(), ms.into());
        });
        self.wait_healthy();
    }

    /// A path for a file of the test, which is removed with the demo.
    pub fn file(&self, name: &str) -> PathBuf {
        Path::new(&self.state).with_file_name(name)
    }

    /// The log of a process.
    pub fn log(&self, name: &str) -> String {
        let path = self.logs().join(format!("{name}.log"));
        std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
    }

    /// The pid of a process.
    pub fn pid(&self, name: &str) -> u64 {
        let found = self.pids().into_iter().find(|(known, _)| known == name);
        found.unwrap_or_else(|| panic!("no process {name}")).1
    }

    /// The address of a node's port, such as `resp`, `cluster_resp` or `http`.
    pub fn address(&self, cluster: &str, node: usize, port: &str) -> String {
        self.cluster(cluster)["nodes"][node][port].as_str().expect("an address").to_owned()
    }

    /// A connection to the plain port of a node.
    pub fn redis(&self, cluster: &str, node: usize) -> Redis {
        Redis::new(&self.address(cluster, node, "resp"))
    }

    /// The node that leads the group of a key.
    pub fn leader_of(&self, cluster: &str, key: &str) -> usize {
        let nodes = self.cluster(cluster)["nodes"].as_array().expect("nodes").len();
        let leads = |node: &usize| {
            let mut redis = Redis::new(&self.address(cluster, *node, "cluster_resp"));
            redis.try_call(&["EXISTS", key]).is_ok()
        };
        eventually("a node leads", || (0..nodes).find(leads).ok_or("all say MOVED".into()))
    }

    /// The address of a node's Sentinel port.
    pub fn sentinel(&self, cluster: &str, node: usize) -> String {
        let cluster = self.cluster(cluster);
        let address = cluster["nodes"][node]["sentinel"].as_str();
        address.expect("a node of a demo from `start_with_sentinel`").to_owned()
    }

    /// A command to the demo.
    pub fn try_ctl(&self, words: &[&str]) -> Output {
        flotilla(&[&["demo-ctl", "--state", &self.state], words].concat())
    }

    /// A command to the demo; must succeed.
    pub fn ctl(&self, words: &[&str]) -> String {
        let output = self.try_ctl(words);
        assert!(output.status.success(), "demo-ctl {words:?}: {}", output_text(&output));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Runs a tool on its state file.
    pub fn tool(&self, words: &[&str]) -> Output {
        flotilla(&[words, &["--state", &self.state]].concat())
    }

    /// Runs a tool that must succeed, and returns its standard output.
    pub fn does(&self, words: &[&str]) -> String {
        let output = self.tool(words);
        assert!(output.status.success(), "{words:?}: {}", output_text(&output));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Runs a tool that must fail with these words.
    pub fn refuses(&self, command: &[&str], words: &str) {
        let output = self.tool(command);
        assert!(
            output.status.code() == Some(1) && output_text(&output).contains(words),
            "{}",
            output_text(&output)
        );
    }

    /// Waits until a dry run finds the tool's preconditions met, and then runs it once.
    pub fn does_when_possible(&self, words: &[&str]) -> String {
        let unconfirmed = words.iter().copied().filter(|it| !["--yes", "--dry-run"].contains(it));
        let dry_run = Vec::from_iter(unconfirmed.chain(["--dry-run"]));
        eventually(&dry_run.join(" "), || {
            let output = self.tool(&dry_run);
            output.status.success().then_some(()).ok_or_else(|| output_text(&output))
        });
        self.does(words)
    }

    /// Stops the demo gracefully, and checks that no process is left.
    pub fn stop(mut self) {
        let pids = self.pids();
        self.ctl(&["stop"]);
        let status =
            eventually("the demo ends", || self.process.ended().ok_or("still runs".into()));
        assert!(status.success(), "{status}: {}", self.process.output());
        for (name, pid) in pids {
            assert!(!runs(pid), "{name} ({pid}) outlives the demo");
        }
        assert!(!Path::new(&self.state).exists(), "the state file names processes that are gone");
    }
}

impl Drop for Demo {
    /// Fails the test after a panic or an unplanned exit. A failed test shows the end of each log,
    /// because its directory is removed.
    fn drop(&mut self) {
        let entries = std::fs::read_dir(self.logs()).into_iter().flatten().flatten();
        let logs = Vec::from_iter(entries.map(|entry| entry.path()));
        let mut faults = crashes::unplanned_exits(&self.process.output());
        faults.extend(logs.iter().filter_map(|log| {
            let panic = crashes::panic_in(&std::fs::read(log).ok()?)?;
            Some(format!("{}: {panic}", log.display()))
        }));
        if faults.is_empty() && !std::thread::panicking() {
            return;
        }
        logs.iter().for_each(|log| show_end_of(log));
        let faults = faults.join("\n");
        if std::thread::panicking() { eprintln!("{faults}") } else { panic!("{faults}") }
    }
}

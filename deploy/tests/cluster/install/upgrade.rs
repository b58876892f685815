//! A rolling upgrade of two linked clusters from release 0.1.0, under load.
//!
//! `.ci/released-binary` builds each release once from the repository's history, unless a variable
//! that it lists, such as `FLOTILLA_RELEASED_BIN`, names the binary.

mod followers;
mod homes;

use crate::harness::{
    CheckedWriters, Demo, LEVEL_UNKNOWN, Process, Redis, binary, busy, eventually, free_ports,
    light, output_text, runs, signal,
};
use flotilla_chaos::resp::Value;
use flotilla_topology::policy::FormatLevel;
use serde_json::Value as Json;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const CLUSTERS: [&str; 2] = ["east", "west"];
/// Writes that every writer must complete between two restarts.
const WRITES_PER_STEP: usize = 20;
/// A released node may fail the writes that are in flight as it stops.
const RESTARTING: &[&str] = &["LOADING ", "TRYAGAIN ", "UNKNOWN "];

const SCRIPT: &[&str] = &["EVAL", "return redis.call('SET', KEYS[1], 'v')", "1", "scripted"];
const STREAM: &[&str] = &["XADD", "stream", "*", "field", "value"];
const THIS_CLUSTER: &str = "upgrade every member of this cluster";
const LINKED_CLUSTERS: &str = "upgrade every linked cluster";

/// The binary of a release.
pub fn released_binary(version: &str) -> PathBuf {
    let output =
        Command::new("../.ci/released-binary").arg(version).stderr(Stdio::inherit()).output();
    let output = output.expect("the script starts");
    assert!(output.status.success(), "{}", output_text(&output));
    PathBuf::from(String::from_utf8(output.stdout).expect("a path").trim_end())
}

/// A demo of the released binary, whose processes are restarted from a path that the test controls.
pub struct Installation {
    pub demo: Demo,
    program: PathBuf,
    data: PathBuf,
}

/// Replaces `program` without touching the file that running processes execute.
fn install(binary: &Path, program: &Path) {
    let staged = program.with_extension("new");
    // A child that is forked meanwhile would keep a file of this process open for writing, and
    // the file could then not be executed.
    let copied = Command::new("cp").arg(binary).arg(&staged).status().expect("cp starts");
    assert!(copied.success(), "cannot copy {}", binary.display());
    std::fs::rename(&staged, program).expect("the binary is replaced");
}

impl Installation {
    pub fn start(released: &Path, args: &[&str]) -> Installation {
        let dir = tempfile::tempdir().unwrap();
        let (program, data) = (dir.path().join("flotilla"), dir.path().join("demo/data"));
        install(released, &program);
        let demo = Demo::start_program(&program, dir, args);
        Installation { demo, program, data }
    }

    /// The names of a cluster's `pd`, `nodes` or `syncers`.
    fn members(&self, cluster: &str, kind: &str) -> Vec<String> {
        let cluster = self.demo.cluster(cluster);
        let members = cluster[kind].as_array().expect("members").iter();
        members.map(|member| member["name"].as_str().expect("a name").to_owned()).collect()
    }

    fn terminate(&self, name: &str) {
        let pid = self.demo.pid(name);
        signal("-TERM", pid);
        eventually("it exits", || if runs(pid) { Err(self.demo.log(name)) } else { Ok(()) });
    }

    /// Restarts a member from the installed binary.
    fn restart(&self, name: &str) {
        self.restart_without_waiting(name);
        self.demo.wait_healthy();
    }

    fn restart_without_waiting(&self, name: &str) {
        self.terminate(name);
        eventually("the demo restarts it", || {
            let output = self.demo.try_ctl(&["restart", name]);
            output.status.success().then_some(()).ok_or_else(|| output_text(&output))
        });
    }

    /// Restarts every member of a cluster from the binary under test.
    pub fn upgrade(&self, cluster: &str) {
        install(Path::new(binary()), &self.program);
        for kind in ["pd", "nodes", "syncers"] {
            self.members(cluster, kind).iter().for_each(|name| self.restart(name));
        }
    }

    /// Restarts one member from the binary under test.
    pub fn upgrade_member(&self, name: &str) {
        install(Path::new(binary()), &self.program);
        self.restart(name);
    }

    fn directory_format(&self, node: &str) -> u64 {
        let identity = std::fs::read(self.data.join(node).join("identity.json")).unwrap();
        serde_json::from_slice::<Json>(&identity).unwrap()["format"].as_u64().expect("a format")
    }
}

/// Starts a client of one node, with keys of its own.
fn writer(
    demo: &Demo,
    (cluster, node): (&'static str, usize),
    namespace: Option<&'static str>,
    allowed: &'static [&'static str],
) -> CheckedWriters {
    let connection = (cluster, demo.redis(cluster, node));
    CheckedWriters::start(&format!("{cluster}:{node}"), namespace, [connection], allowed)
}

/// Stops the writers. The clusters must then be equal, and agree with every reply.
fn verify_writes(demo: &Demo, writers: impl IntoIterator<Item = CheckedWriters>) {
    let writes = Vec::from_iter(writers.into_iter().map(CheckedWriters::stop));
    demo.verify_equal();
    for cluster in CLUSTERS {
        writes.iter().for_each(|writes| writes.check(&mut demo.redis(cluster, 0)));
    }
}

/// The command is refused with this remedy, alone and in both kinds of transaction.
fn is_refused(redis: &mut Redis, command: &[&str], remedy: &str) {
    let refusal = |reply: Result<Value, String>| match reply {
        Err(error) if error.contains("needs format level 2") && error.contains(remedy) => Ok(()),
        other => Err(format!("{command:?}: {other:?}")),
    };
    eventually("the node has the map", || refusal(redis.try_call(command)));
    redis.call(&["MULTI"]);
    refusal(redis.try_call(command)).unwrap();
    assert!(redis.try_call(&["EXEC"]).unwrap_err().starts_with("EXECABORT"));
    let key = if command[0] == "EVAL" { command[3] } else { command[1] };
    let (length, txn) = (command.len().to_string(), ["TXN", "IF", key, "NOTEXISTS", "THEN"]);
    refusal(redis.try_call(&[&txn[..], &[&length], command].concat())).unwrap();
}

/// The released binary exits instead of running as that member.
fn released_binary_refuses(released: &Path, args: &[&str]) {
    let error = format!("format {}", FormatLevel::CURRENT);
    let log = tempfile::NamedTempFile::new().unwrap();
    let mut process = Process::start_program(released, args, log.path());
    let status = process.wait();
    assert!(!status.success() && process.output().contains(&error), "{}", process.output());
}

fn upgrade_east(site: &Installation, released: &Path, restart: &impl Fn(&str)) {
    let (nodes, syncer) = (site.members("east", "nodes"), &site.members("east", "syncers")[0]);
    let pd = &site.members("east", "pd")[0];
    site.demo.status_says("PD runs release 0.1.0");
    restart(pd);
    restart(&nodes[0]);
    let mut redis = site.demo.redis("east", 0);
    is_refused(&mut redis, SCRIPT, THIS_CLUSTER);
    for command in [&["WAITDC", "1", "1"][..], &["FLOTILLA", "TOKEN"]] {
        assert!(redis.try_call(command).unwrap_err().contains("needs format level 2"));
    }
    site.demo
        .status_says(&format!("held back by node `{}`, node `{}`, syncer", nodes[1], nodes[2]));

    install(released, &site.program);
    restart(&nodes[0]);
    restart(pd);
    install(Path::new(binary()), &site.program);
    restart(pd);
    site.demo.status_says(&format!("held back by node `{}`, ", nodes[0]));

    nodes.iter().for_each(|node| restart(node));
    site.demo.status_says(&format!("held back by syncer `{syncer}`:"));
    is_refused(&mut site.demo.redis("east", 0), STREAM, THIS_CLUSTER);
    assert!(nodes.iter().all(|node| site.directory_format(node) == 1));
    restart(syncer);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_rolling_upgrade_from_the_first_release_loses_nothing() {
    let released = released_binary("0.1.0");
    let _machine = busy();
    let site = Installation::start(&released, &["--rtt", "10ms"]);
    let demo = &site.demo;
    let writers = [("east", 0), ("east", 1), ("west", 1), ("west", 2)]
        .map(|node| writer(demo, node, None, RESTARTING));
    let clients_write = || writers.iter().for_each(|writer| writer.advance(WRITES_PER_STEP));
    let restart = |name: &str| {
        site.restart(name);
        clients_write();
    };
    clients_write();
    install(Path::new(binary()), &site.program);
    upgrade_east(&site, &released, &restart);

    site.demo.status_says("cluster `west` is at format level 1");
    let mut east = demo.redis("east", 0);
    east.becomes_despite(SCRIPT, "OK", &["format level"]);
    assert_eq!(east.call(&["WAITDC", "west", "60000"]), "1", "a released peer confirms too");
    is_refused(&mut east, STREAM, LINKED_CLUSTERS);
    let error = east.try_call(&["EVAL", "redis.call('XADD', KEYS[1], '*', 'f', 'v')", "1", "s"]);
    assert!(error.unwrap_err().contains(LINKED_CLUSTERS));
    demo.redis("west", 0).becomes(&["GET", "scripted"], "v");

    for kind in ["pd", "nodes", "syncers"] {
        site.members("west", kind).iter().for_each(|name| restart(name));
    }
    for cluster in CLUSTERS {
        let mut redis = demo.redis(cluster, 0);
        redis.accepts(STREAM, LEVEL_UNKNOWN);
    }
    verify_writes(demo, writers);

    for cluster in CLUSTERS {
        assert_eq!(demo.redis(cluster, 0).call(&["XLEN", "stream"]), "2");
    }
    assert!(!demo.does(&["status"]).contains("format level 1"));

    let (node, pd) = (&site.members("east", "nodes")[0], &site.members("east", "pd")[0]);
    for (role, name) in [("node", node), ("pd", pd)] {
        site.terminate(name);
        let config = demo.config(name).display().to_string();
        released_binary_refuses(&released, &[role, "--config", &config]);
    }
    site.demo.stop();
}

#[test]
#[ignore = "needs the released binary: run by make test-extra"]
fn a_standalone_node_is_at_the_current_level_at_once() {
    let released = released_binary("0.1.0");
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let (dir, port) = (temp.path().join("data").display().to_string(), free_ports(3).to_string());
    let args = ["node", "--standalone", "--dir", &dir, "--port", &port];
    let mut redis = Redis::new(&format!("127.0.0.1:{port}"));

    let mut node = Process::start_program(&released, &args, &temp.path().join("log"));
    redis.becomes(&["SET", "key", "old"], "OK");
    assert!(node.terminate().success(), "{}", node.output());

    let mut node = Process::start(&args, &temp.path().join("log"));
    redis.becomes(&["GET", "key"], "old");
    assert_eq!(redis.call(SCRIPT), "OK");
    redis.call(STREAM);
    assert!(node.terminate().success(), "{}", node.output());
    released_binary_refuses(&released, &args);
}

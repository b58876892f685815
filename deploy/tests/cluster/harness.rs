//! Starts demos and nodes, runs commands, sends Redis requests, and waits for conditions.
//!
//! A panic or an unplanned exit of any process that was started here fails the test.
//!
//! The harness hides no other fault either:
//! * A server that does not stop cleanly fails the test.
//! * A Redis command is sent once. Where a node is meant to close the connection, call
//!   `Redis::await_close` or `Redis::reconnect`.
//! * `Redis::becomes` repeats a write only after the errors that `retries` lists. Name any other
//!   with `becomes_despite`.
//! * An operator's command runs once. `Demo::does_when_possible` first waits until its dry run
//!   passes.
//!
//! `FLOTILLA_NODE_MEMORY` sets the `memory` of the nodes in the timing tests of large commands and
//! of a clean (128MiB). Publish figures from 1GiB or more.

mod crashes;
mod machine;
mod retries;

pub use machine::{alone, busy, free_ports, light};

use flotilla_chaos::resp::{Client, Value};
use serde_json::Value as Json;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The timeout of every wait, long enough for a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(90);
/// How often a condition is checked.
const PERIOD: Duration = Duration::from_millis(25);

/// The binary under test: `FLOTILLA_BIN`, or the one that Cargo has built with these tests.
pub fn binary() -> &'static str {
    static CHOSEN: LazyLock<Option<String>> = LazyLock::new(|| std::env::var("FLOTILLA_BIN").ok());
    CHOSEN.as_deref().unwrap_or(env!("CARGO_BIN_EXE_flotilla"))
}

/// Waits until `check` succeeds. Panics with `what` and the last error after [`PATIENCE`].
pub fn eventually<T>(what: &str, mut check: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match check() {
            Ok(value) => return value,
            Err(why) if Instant::now() > deadline => panic!("{what}: {why}"),
            Err(_) => std::thread::sleep(PERIOD),
        }
    }
}

/// The values of a metric, one per label set. `process` is an entry of the demo's state file.
pub fn metric(process: &Json, name: &str) -> Vec<f64> {
    let address = process["http"].as_str().expect("an address");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let asked = flotilla_net::http_client::get(address, "/metrics", Duration::from_secs(5));
    let answer = runtime.expect("a runtime").block_on(asked).expect("metrics");
    let text = String::from_utf8_lossy(&answer.body);
    let lines = text.lines().filter(|line| line.starts_with(name));
    lines.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect()
}

/// Runs `flotilla` to completion.
pub fn flotilla(args: &[&str]) -> Output {
    let mut command = Command::new(binary());
    // A test must not reach the deployment of the user who runs it.
    command.args(args).env_remove("FLOTILLA_STATE").stdin(Stdio::null());
    let output = command.output().expect("flotilla starts");
    assert_eq!(crashes::panic_in(&output.stderr), None, "flotilla {args:?}");
    output
}

/// Standard output and error of a command, for messages.
pub fn said(output: &Output) -> String {
    let (out, err) = (&output.stdout, &output.stderr);
    format!("{}\n{}{}", output.status, String::from_utf8_lossy(out), String::from_utf8_lossy(err))
}

/// Sends a signal, and waits for `-STOP` to take effect. The exit after `-TERM` or `-KILL` counts as planned.
pub fn signal(name: &str, pid: u64) {
    if matches!(name, "-TERM" | "-KILL") {
        crashes::plan_exit(pid);
    }
    let status = Command::new("kill").args([name, &pid.to_string()]).status().expect("kill runs");
    assert!(status.success(), "kill {name} {pid}: {status}");
    if name == "-STOP" {
        // Until one thread has handled the signal, the others go on.
        eventually("every thread has stopped", || {
            let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten();
            let stats = threads.flatten().flat_map(|it| std::fs::read(it.path().join("stat")));
            let mut stats = stats.map(|stat| String::from_utf8_lossy(&stat).into_owned());
            let runs = |stat: &String| {
                stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with(['T', 'Z', 'X']))
            };
            stats.find(runs).map_or(Ok(()), Err)
        });
    }
}

/// Whether the process with this pid runs.
pub fn runs(pid: u64) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // A zombie has exited, but has not been reaped yet.
    stat.rsplit_once(')').is_some_and(|(_, rest)| !rest.trim_start().starts_with('Z'))
}

/// A child process that does not outlive the test.
pub struct Process {
    child: Child,
    /// Where its output goes.
    pub log: PathBuf,
    /// The log, which stays readable if the test removes its directory first.
    log_file: std::fs::File,
    /// True for a server, until the test has seen its exit or killed it.
    must_run: bool,
}

impl Process {
    /// Starts `flotilla` with its output in a file.
    pub fn start(args: &[&str], log: &Path) -> Process {
        Process::start_program(Path::new(binary()), args, log)
    }

    /// The same with another binary.
    pub fn start_program(program: &Path, args: &[&str], log: &Path) -> Process {
        Process::spawn(Command::new(program), args, log)
    }

    /// Starts `flotilla` under the limits that a shell command sets.
    pub fn start_limited(ulimit: &str, args: &[&str], log: &Path) -> Process {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("{ulimit} && exec \"$0\" \"$@\""), binary()]);
        Process::spawn(shell, args, log)
    }

    fn spawn(mut command: Command, args: &[&str], log: &Path) -> Process {
        let open = || std::fs::File::options().create(true).append(true).open(log);
        let child = command
            .args(args)
            .stdin(Stdio::null())
            .stdout(open().expect("log opens"))
            .stderr(open().expect("log opens"))
            .spawn()
            .expect("flotilla starts");
        let must_run = matches!(args, ["node" | "pd" | "syncer" | "witness" | "demo", ..]);
        let log_file = std::fs::File::open(log).expect("log opens");
        Process { child, log: log.to_owned(), log_file, must_run }
    }

    /// The process id.
    pub fn pid(&self) -> u64 {
        u64::from(self.child.id())
    }

    /// Its output so far.
    pub fn output(&self) -> String {
        let mut text = String::new();
        let file = std::fs::File::open(&self.log);
        let _ = file.and_then(|mut file| file.read_to_string(&mut text));
        text
    }

    /// Its exit status, if it has exited.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        let status = self.child.try_wait().expect("a child can be waited for");
        self.must_run &= status.is_none();
        if let Some(status) = status.filter(|_| !std::thread::panicking()) {
            assert!(!crashes::is_crash(&status.to_string()), "{status}: {}", self.output());
        }
        status
    }

    /// Sends SIGTERM, and waits for the exit status.
    pub fn terminate(&mut self) -> ExitStatus {
        signal("-TERM", self.pid());
        eventually("the process ends", || self.ended().ok_or_else(|| self.output()))
    }

    /// Sends SIGKILL, and waits for the exit.
    pub fn kill(&mut self) {
        let must_run = !crashes::take_planned_exit(self.pid()) && self.must_run;
        let unplanned = self.ended().filter(|_| must_run && !std::thread::panicking());
        let _ = self.child.kill();
        let _ = self.child.wait();
        self.must_run = false;
        assert_eq!(unplanned, None, "a server has exited: {}", self.output());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            return show_end_of(&self.log);
        }
        let mut output = Vec::new();
        self.log_file.read_to_end(&mut output).expect("the log is readable");
        assert_eq!(crashes::panic_in(&output), None, "{}", self.log.display());
    }
}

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

    fn logs(&self) -> PathBuf {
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

    /// A connection to the plain port of a node.
    pub fn redis(&self, cluster: &str, node: usize) -> Redis {
        Redis::new(self.cluster(cluster)["nodes"][node]["resp"].as_str().expect("an address"))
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
        assert!(output.status.success(), "demo-ctl {words:?}: {}", said(&output));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Runs a tool on its state file.
    pub fn tool(&self, words: &[&str]) -> Output {
        flotilla(&[words, &["--state", &self.state]].concat())
    }

    /// Runs a tool that must succeed, and returns its standard output.
    pub fn does(&self, words: &[&str]) -> String {
        let output = self.tool(words);
        assert!(output.status.success(), "{words:?}: {}", said(&output));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Waits until a dry run finds the tool's preconditions met, and then runs it once.
    pub fn does_when_possible(&self, words: &[&str]) -> String {
        let unconfirmed = words.iter().copied().filter(|it| !["--yes", "--dry-run"].contains(it));
        let dry_run = Vec::from_iter(unconfirmed.chain(["--dry-run"]));
        eventually(&dry_run.join(" "), || {
            let output = self.tool(&dry_run);
            output.status.success().then_some(()).ok_or_else(|| said(&output))
        });
        self.does(words)
    }

    /// A cluster's outgoing link, as `flotilla link list` shows it.
    fn link(&self, from: &str) -> Json {
        let links: Json =
            serde_json::from_str(&self.does(&["link", "list", "--json"])).expect("JSON");
        let found = links.as_array().expect("links").iter().find(|link| link["from"] == from);
        found.unwrap_or_else(|| panic!("no link from {from}: {links}")).clone()
    }

    /// Waits until a cluster's outgoing link satisfies `is_so`.
    pub fn link_becomes(&self, from: &str, what: &str, is_so: impl Fn(&Json) -> bool) {
        eventually(&format!("the link from {from} {what}"), || {
            let link = self.link(from);
            if is_so(&link) { Ok(()) } else { Err(link.to_string()) }
        });
    }

    /// Runs `verify` until it says that the clusters are equal.
    pub fn verify_equal(&self) {
        let output = self.tool(&["verify", "--json", "--timeout", "60s"]);
        assert!(output.status.success(), "verify: {}", said(&output));
        let report: Json = serde_json::from_slice(&output.stdout).expect("verify prints JSON");
        assert_eq!(report["verdict"], "equal", "{report}");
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

/// Last lines of each log that a failed test shows, and characters of each.
const SHOWN_LINES: usize = 12;
const SHOWN_WIDTH: usize = 240;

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

fn show_end_of(log: &Path) {
    let text = std::fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().rev().take(SHOWN_LINES).collect();
    eprintln!("--- {}", log.file_name().unwrap_or_default().to_string_lossy());
    for line in lines.iter().rev() {
        eprintln!("{}", line.chars().take(SHOWN_WIDTH).collect::<String>());
    }
}

/// A blocking connection to a node.
pub struct Redis {
    runtime: tokio::runtime::Runtime,
    address: String,
    client: Option<Client>,
}

impl Redis {
    /// Connects when first used, and again after an error.
    pub fn new(address: &str) -> Redis {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let (runtime, address) = (runtime.expect("a runtime"), address.into());
        Redis { runtime, address, client: None }
    }

    /// Makes the next command open a new connection, without the `AUTH` and `SELECT` of this one.
    /// A test needs that where a node closes its writers because the home has left.
    pub fn reconnect(&mut self) {
        self.client = None;
    }

    /// Waits until the node closes this connection. The next command opens a new one.
    pub fn await_close(&mut self) {
        eventually("the node closes the connection", || {
            self.send(&["PING"]).err().ok_or("it is open".into())
        });
    }

    /// Sends a command once. Returns the reply, which may be an error reply, or why there is none.
    pub fn send(&mut self, args: &[impl AsRef<[u8]>]) -> Result<Value, String> {
        let call = async {
            let mut client = match self.client.take() {
                Some(client) => client,
                None => Client::connect(&self.address, Duration::from_secs(10)).await?,
            };
            let reply = client.call(args).await?;
            self.client = Some(client);
            Ok::<_, flotilla_chaos::resp::RespError>(reply)
        };
        self.runtime.block_on(call).map_err(|error| error.to_string())
    }

    /// The reply, or the text of an error reply, or why there is none.
    pub fn try_call(&mut self, args: &[&str]) -> Result<Value, String> {
        let reply = self.send(args)?;
        match &reply {
            Value::Error(_) => Err(reply.text().unwrap_or_default()),
            _ => Ok(reply),
        }
    }

    /// The reply as text. Panics on an error reply or a failed connection.
    pub fn call(&mut self, args: &[&str]) -> String {
        match self.try_call(args) {
            Ok(reply) => show(&reply),
            Err(why) => panic!("{args:?} at {}: {why}", self.address),
        }
    }
}

/// A reply as text.
pub fn show(reply: &Value) -> String {
    match reply {
        Value::Int(number) => number.to_string(),
        Value::Nil => "nil".to_owned(),
        Value::Array(all) => all.iter().map(show).collect::<Vec<_>>().join(" "),
        other => other.text().unwrap_or_default(),
    }
}

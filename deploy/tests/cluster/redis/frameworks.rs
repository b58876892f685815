//! Frameworks that are built on Redis, with their default settings. `make setup-test` installs
//! them, and the programs are in `tests/frameworks`.

use crate::harness::{Demo, Node, busy, eventually, libraries};
use std::fs::File;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const PROGRAMS: [(&str, &str); 9] = [
    ("ruby", "sidekiq_job.rb"),
    ("python3", "celery_job.py"),
    ("python3", "rq_job.py"),
    ("python3", "django_cache.py"),
    ("python3", "redis_py_lock.py"),
    ("node", "bullmq_job.js"),
    ("node", "redlock_job.js"),
    ("node", "rate_limiter.js"),
    ("node", "socket_io.js"),
];
/// How long a program may run.
const RUN_MAX: Duration = Duration::from_secs(150);

/// A running program. It and its worker processes end with the test.
pub struct Program {
    child: Child,
    log: PathBuf,
    started: Instant,
}

impl Program {
    /// Starts a program that connects to two nodes of one cluster.
    fn start(program: (&str, &str), nodes: &[String; 2], logs: &Path) -> Program {
        let log = logs.join(format!("{} at {}", program.1, nodes[0]));
        Program::with_env(program, &[("FIRST_NODE", &nodes[0]), ("SECOND_NODE", &nodes[1])], log)
    }

    pub fn with_env(program: (&str, &str), env: &[(&str, &String)], log: PathBuf) -> Program {
        let (interpreter, file) = program;
        let installed = libraries().join("frameworks");
        assert!(installed.exists(), "{} is missing: run `make setup-test`", installed.display());
        let modules = [installed.join("node"), libraries().join("node-redis")];
        let modules = std::env::join_paths(modules.map(|dir| dir.join("node_modules"))).unwrap();
        let output = File::create(&log).unwrap();
        let child = Command::new(interpreter)
            .arg(file)
            .current_dir("tests/frameworks")
            .envs(env.iter().copied())
            .env("PYTHONPATH", installed.join("python"))
            .env("PYTHONDONTWRITEBYTECODE", "1")
            .env("NODE_PATH", modules)
            .stdin(Stdio::piped())
            .stdout(output.try_clone().unwrap())
            .stderr(output)
            .process_group(0)
            .spawn()
            .unwrap_or_else(|error| panic!("{interpreter} cannot be started: {error}"));
        Program { child, log, started: Instant::now() }
    }

    pub fn output(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    /// Waits for its end, and returns its output if it failed.
    pub fn failure(mut self) -> Option<String> {
        let status = loop {
            match self.child.try_wait().unwrap() {
                None if self.started.elapsed() < RUN_MAX => {
                    std::thread::sleep(Duration::from_millis(50));
                }
                status => break status,
            }
        };
        let output = self.output();
        let passed = status.is_some_and(|status| status.success())
            && output.lines().any(|line| line == "ok");
        (!passed).then(|| format!("--- {}: {status:?}\n{output}", self.log.display()))
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            let group = rustix::process::Pid::from_child(&self.child);
            let _ = rustix::process::kill_process_group(group, rustix::process::Signal::KILL);
            let _ = self.child.wait();
        }
    }
}

fn two_nodes(demo: &Demo) -> [String; 2] {
    let cluster = demo.cluster("east");
    [0, 1].map(|node| cluster["nodes"][node]["resp"].as_str().expect("an address").to_owned())
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn frameworks_run_their_jobs_on_a_standalone_node_and_in_the_demo() {
    let _machine = busy();
    let temp = tempfile::tempdir().unwrap();
    let demo = Demo::start_colocated(&[]);
    let node = Node::ready();
    let standalone = node.address.clone();
    let servers = [[standalone.clone(), standalone], two_nodes(&demo)];
    let start = |program| servers.each_ref().map(|at| Program::start(program, at, temp.path()));

    // Sidekiq mostly waits, so the others run meanwhile, one framework at a time.
    let sidekiq = start(PROGRAMS[0]);
    let others = PROGRAMS[1..].iter().copied().flat_map(start);
    let failures: Vec<String> = others.chain(sidekiq).filter_map(Program::failure).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));

    demo.redis("west", 0).becomes(&["ZCARD", "bull:jobs:completed"], "6");
    demo.verify_equal();
    demo.stop();
}

#[test]
fn bullmq_loses_no_job_while_its_leader_is_killed() {
    let _machine = busy();
    let temp = tempfile::tempdir().unwrap();
    let demo = Demo::start_colocated(&["--datacenters", "east"]);
    let mut program = Program::start(("node", "bullmq_kills.js"), &two_nodes(&demo), temp.path());
    let completed = ["ZCARD", "bull:kills:completed"];
    for jobs in [50, 300, 550] {
        let mut redis = demo.redis("east", 2);
        eventually(&format!("{jobs} jobs are completed"), || {
            let count = crate::harness::show(&redis.try_call(&completed)?);
            let log = || std::fs::read_to_string(&program.log).unwrap();
            (count.parse::<u32>().unwrap() >= jobs).then_some(()).ok_or_else(|| count + &log())
        });
        let leader = demo.leader_of("east", completed[1]);
        let name = demo.cluster("east")["nodes"][leader]["name"].as_str().unwrap().to_owned();
        demo.ctl(&["kill", &name]);
        let mut survivor = demo.redis("east", (leader + 1) % 3);
        survivor.accepts(&["INCR", "kills"], &[]);
        demo.ctl(&["restart", &name]);
        demo.redis("east", leader).becomes(&["EXISTS", "kills"], "1");
        writeln!(program.child.stdin.as_mut().unwrap()).unwrap();
    }
    assert_eq!(program.failure(), None);
    assert_eq!(demo.redis("east", 2).call(&completed), "1000");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn bullmq_loses_no_job_while_its_home_moves() {
    let _machine = busy();
    let temp = tempfile::tempdir().unwrap();
    let demo = Demo::start_colocated(&["--nodes", "1"]);
    demo.moves_home(&["namespace", "home", "default", "east"]);
    let node = |name| demo.address(name, 0, "resp");
    let script = ("node", "bullmq_switchover.js");
    let mut program = Program::start(script, &["east", "west"].map(node), temp.path());
    let completed = ["ZCARD", "bull:moves:completed"];
    for (jobs, to) in [(20, "west"), (220, "east")] {
        let mut redis = demo.redis(to, 0);
        eventually(&format!("{jobs} jobs are completed"), || {
            let count = crate::harness::show(&redis.try_call(&completed)?);
            let log = || std::fs::read_to_string(&program.log).unwrap();
            (count.parse::<u32>().unwrap() >= jobs).then_some(()).ok_or_else(|| count + &log())
        });
        writeln!(program.child.stdin.as_mut().unwrap()).unwrap();
        demo.moves_home(&["switchover", "--to", to]);
    }
    assert_eq!(program.failure(), None);
    assert_eq!(demo.redis("west", 0).call(&completed), "600");
    demo.verify_equal();
    demo.stop();
}

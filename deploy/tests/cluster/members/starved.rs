//! A demo that restarts on a third of a core becomes healthy, keeps its leaders and serves writes.

use crate::harness::{Demo, alone, output_text};
use std::collections::BTreeMap;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

/// The servers run for one such slice, and wait for two, as under a CPU quota.
const SLICE: Duration = Duration::from_millis(33);

fn run(program: &str, args: &[&str]) {
    let output = Command::new(program).args(args).output().unwrap();
    assert!(output.status.success(), "{program}: {}", output_text(&output));
}

/// Runs `work` while the servers that the demo starts from now on share a third of one core. A
/// real-time thread takes the rest. `SIGSTOP` would not do: it wakes every thread of every server,
/// and the busy ones then wait behind those for seconds.
fn on_a_third_of_a_core(demo: &Demo, work: impl FnOnce()) {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let allowed = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap();
    let core = allowed.trim().split(['-', ',']).next().unwrap();
    run("taskset", &["-apc", core, &demo.process.pid().to_string()]);
    std::thread::scope(|scope| {
        let (_working, done) = mpsc::channel::<()>();
        scope.spawn(move || {
            let task = std::fs::read_link("/proc/thread-self").unwrap();
            let thread = task.file_name().unwrap().to_str().unwrap();
            run("taskset", &["-pc", core, thread]);
            run("chrt", &["--fifo", "--pid", "1", thread]);
            while done.recv_timeout(SLICE) == Err(RecvTimeoutError::Timeout) {
                let start = Instant::now();
                while start.elapsed() < 2 * SLICE {}
            }
        });
        work();
    });
}

/// The term of each group in both clusters. A group has it even while it has no leader.
fn terms(demo: &Demo) -> BTreeMap<(&'static str, u32), u64> {
    let mut terms = BTreeMap::new();
    for name in ["east", "west"] {
        for replica in demo.status_of(name).replicas {
            let term = terms.entry((name, replica.group.0)).or_default();
            *term = replica.term.max(*term);
        }
    }
    terms
}

/// Prints each group's terms if the test fails.
struct Elections<'a> {
    demo: &'a Demo,
    before: BTreeMap<(&'static str, u32), u64>,
}

impl Elections<'_> {
    fn count(&self) -> u64 {
        terms(self.demo).values().sum::<u64>() - self.before.values().sum::<u64>()
    }
}

impl Drop for Elections<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (group, term) in terms(self.demo) {
                let before = self.before[&group];
                eprintln!("{group:?}: term {before} to {term}, {} elections", term - before);
            }
        }
    }
}

fn settles_after_a_restart(demo: Demo) {
    demo.does(&["status", "--wait", "--timeout", "60s"]);
    let elections = Elections { demo: &demo, before: terms(&demo) };
    let datacenters = ["east", "west"];
    datacenters.iter().for_each(|name| drop(demo.ctl(&["kill", name])));
    on_a_third_of_a_core(&demo, || {
        let start = Instant::now();
        datacenters.iter().for_each(|name| drop(demo.ctl(&["restart", name])));
        demo.does(&["status", "--wait", "--timeout", "90s"]);
        let took = start.elapsed();
        let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
        for database in ["0", "1", "2", "3"] {
            east.call(&["SELECT", database]);
            east.call(&["SET", "k", database]);
            west.call(&["SELECT", database]);
            west.becomes(&["GET", "k"], database);
        }
        let (count, groups) = (elections.count(), elections.before.len() as u64);
        println!("healthy after {took:.1?}; {count} elections in {groups} groups");
        assert!(count <= 6 * groups);
    });
    drop(elections);
    demo.stop();
}

#[test]
#[ignore = "slow, and needs root: run by make test-extra"]
fn the_default_demo_settles_on_a_third_of_a_core() {
    let _machine = alone();
    settles_after_a_restart(Demo::start_colocated(&[]));
}

#[test]
#[ignore = "slow, and needs root: run by make test-extra"]
fn forty_three_groups_settle_on_a_third_of_a_core() {
    let _machine = alone();
    let demo = Demo::start_colocated(&[]);
    demo.does(&["namespace", "create", "more", "--partitions", "27", "--synced", "--all-clusters"]);
    settles_after_a_restart(demo);
}

//! Finds panics and unplanned exits in the output of the processes that a test has started.

use super::{Demo, eventually, light, signal};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io::Write;

/// Lines of a panic that a failure shows.
const PANIC_LINES: usize = 4;

/// The processes that a test has ended with a signal.
static SIGNALLED: Mutex<BTreeSet<u64>> = Mutex::new(BTreeSet::new());

pub fn plan_exit(pid: u64) {
    SIGNALLED.lock().insert(pid);
}

/// Whether a test has ended this process. Forgets the pid, which the system may reuse.
pub fn take_planned_exit(pid: u64) -> bool {
    SIGNALLED.lock().remove(&pid)
}

/// Whether an exit status, as text, is one that no test plans.
pub fn is_crash(status: &str) -> bool {
    ["SIGABRT", "SIGSEGV", "SIGBUS", "SIGILL"].iter().any(|it| status.contains(it))
}

/// The first panic in a process's output.
pub fn panic_in(output: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(output);
    let from_panic = text.lines().skip_while(|line| !line.contains(" panicked at "));
    let lines = Vec::from_iter(from_panic.take(PANIC_LINES));
    (!lines.is_empty()).then(|| lines.join("\n"))
}

/// The lines in which a demo reports an exit that the test has not caused.
pub fn unplanned_exits(output: &str) -> Vec<String> {
    let unplanned = |line: &str| {
        if line.contains("did not stop cleanly") {
            return Some(line.to_owned());
        }
        let (process, status) = line.split_once(") died: ")?;
        let (_, pid) = process.split_once(" (pid ")?;
        let is_planned = take_planned_exit(pid.parse().expect("a pid"));
        (is_crash(status) || !is_planned).then(|| line.to_owned())
    };
    output.lines().filter_map(unplanned).collect()
}

const ONE_GROUP: [&str; 6] = ["--datacenters", "east", "--nodes", "1", "--partitions", "1"];

#[test]
#[should_panic(expected = "east-n1 (pid")]
fn an_unplanned_exit_fails_a_test() {
    let _machine = light();
    let demo = Demo::start(&ONE_GROUP);
    signal("-ALRM", demo.pid("east-n1"));
    eventually("the demo reports the exit", || {
        let output = demo.process.output();
        if output.contains(") died: ") { Ok(()) } else { Err(output) }
    });
    demo.stop();
}

#[test]
#[should_panic(expected = "east-n1.log: thread 'raft'")]
fn a_panic_in_a_log_fails_a_test_that_never_stops_its_demo() {
    let _machine = light();
    let demo = Demo::start(&ONE_GROUP);
    let log = std::fs::File::options().append(true).open(demo.logs().join("east-n1.log"));
    log.unwrap().write_all(b"thread 'raft' (7) panicked at src/lib.rs:1:1:\nbug\n").unwrap();
}

//! Runs `flotilla namespace split` on the namespace `default` of a demo with one cluster.

use crate::harness::{Demo, binary, ensure, eventually, output_text, words};
use flotilla_topology::api::ClusterMap;
use std::fs::File;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Long enough for the largest test.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(600);
const SAMPLE_PERIOD: Duration = Duration::from_millis(20);
const LOG: &str = "split.log";

pub fn cluster_name(demo: &Demo) -> String {
    demo.read_state()["clusters"][0]["name"].as_str().expect("a cluster").to_owned()
}

pub fn map(demo: &Demo) -> ClusterMap {
    demo.status_of(&cluster_name(demo)).map
}

/// Checks that `default` has this many groups, and waits until no split holds any others.
pub fn expect_partitions(demo: &Demo, count: usize) {
    let now = map(demo);
    let id = now.namespace_named("default").expect("the namespace").id;
    assert_eq!(now.groups_of(id).count(), count, "{now:?}");
    eventually("the unused groups are dropped", || {
        let now = map(demo);
        ensure(now.split_of(id).is_none(), &now.namespaces)
    });
}

/// Prints a demo's status and the last split's output if the test fails.
pub struct Diagnosis<'a>(pub &'a Demo);

impl Drop for Diagnosis<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- namespace split\n{}", output(self.0));
            eprintln!("--- status\n{}", output_text(&self.0.tool(&["status"])));
        }
    }
}

fn output(demo: &Demo) -> String {
    std::fs::read_to_string(demo.file(LOG)).unwrap_or_default()
}

/// What a successful command has used.
#[derive(Debug)]
pub struct Cost {
    pub time: Duration,
    pub peak_mib: u64,
}

/// A running command. Dropping it kills the process.
pub struct Splitting<'a> {
    demo: &'a Demo,
    partitions: usize,
    child: Child,
    began: Instant,
}

impl<'a> Splitting<'a> {
    /// Starts the command once its dry run passes. With `stop_at`, returns when it waits there.
    pub fn start(demo: &'a Demo, partitions: usize, stop_at: Option<&str>) -> Splitting<'a> {
        let line = format!("namespace split default --partitions {partitions}");
        eventually("the dry run passes", || {
            let dry_run = demo.tool(&words(&format!("{line} --dry-run")));
            ensure(dry_run.status.success(), output_text(&dry_run))
        });
        let log = File::create(demo.file(LOG)).unwrap();
        let mut command = Command::new(binary());
        command.args(words(&line)).args(["--yes", "--state", &demo.state]);
        command.envs(stop_at.map(|state| ("FLOTILLA_SPLIT_STOP_AT", state)));
        command.stdin(Stdio::piped()).stdout(log.try_clone().unwrap()).stderr(log);
        let child = command.spawn().expect("flotilla starts");
        let mut running = Splitting { demo, partitions, child, began: Instant::now() };
        if let Some(state) = stop_at {
            eventually(&format!("the command stops at {state}"), || {
                assert_eq!(running.child.try_wait().unwrap(), None, "{}", output(demo));
                ensure(output(demo).contains(&format!("stopped at {state}")), output(demo))
            });
        }
        running
    }

    /// Lets the command succeed, and waits until only the new groups are left.
    pub fn finish(mut self) -> Cost {
        self.child.stdin = None;
        let mut peak_mib = 0;
        let status = loop {
            peak_mib = self.peak_mib().unwrap_or(peak_mib);
            if let Some(status) = self.child.try_wait().unwrap() {
                break status;
            }
            assert!(self.began.elapsed() < SPLIT_TIMEOUT, "the command hangs");
            std::thread::sleep(SAMPLE_PERIOD);
        };
        let time = self.began.elapsed();
        println!("{}", output(self.demo));
        assert!(status.success(), "the split into {} failed: {status}", self.partitions);
        expect_partitions(self.demo, self.partitions);
        Cost { time, peak_mib }
    }

    /// `None` once the process has exited.
    fn peak_mib(&self) -> Option<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).ok()?;
        let kib = status.split_once("VmHWM:")?.1.split_whitespace().next()?;
        Some(kib.parse::<u64>().ok()? >> 10)
    }
}

impl Drop for Splitting<'_> {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

//! Runs `flotilla namespace split` on the namespace `default` of a demo.

use crate::harness::{Demo, binary, ensure, eventually, metric, output_text, words};
use flotilla_topology::api::ClusterMap;
use std::fs::File;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// Long enough for the largest test.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(600);
const SAMPLE_PERIOD: Duration = Duration::from_millis(20);
const LOG: &str = "split.log";

pub const REGIONS: [&str; 2] = ["east", "west"];

pub fn cluster_name(demo: &Demo) -> String {
    demo.read_state()["clusters"][0]["name"].as_str().expect("a cluster").to_owned()
}

pub fn map(demo: &Demo) -> ClusterMap {
    demo.status_of(&cluster_name(demo)).map
}

/// The groups that serve `default` in a cluster.
pub fn partitions_in(demo: &Demo, cluster: &str) -> usize {
    let map = demo.status_of(cluster).map;
    map.groups_of(map.namespace_named("default").expect("the namespace").id).count()
}

/// Whether a split holds other groups there.
pub fn has_split(demo: &Demo, cluster: &str) -> bool {
    let map = demo.status_of(cluster).map;
    map.split_of(map.namespace_named("default").expect("the namespace").id).is_some()
}

/// Checks that `default` has this many groups, and waits until no split holds any others.
pub fn expect_partitions_in(demo: &Demo, cluster: &str, count: usize) {
    assert_eq!(partitions_in(demo, cluster), count, "the groups of {cluster}");
    eventually("the unused groups are dropped", || ensure(!has_split(demo, cluster), cluster));
}

/// The same in the first cluster.
pub fn expect_partitions(demo: &Demo, count: usize) {
    expect_partitions_in(demo, &cluster_name(demo), count);
}

/// The sum of a metric over the first of the `nodes` or `syncers` of both regions.
pub fn total(demo: &Demo, processes: &str, name: &str) -> u64 {
    REGIONS.iter().flat_map(|it| metric(&demo.cluster(it)[processes][0], name)).sum::<f64>() as u64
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

/// What a command has used.
#[derive(Debug)]
pub struct Cost {
    pub time: Duration,
    pub peak_mib: u64,
}

/// A running command. Dropping it kills the process.
pub struct Splitting<'a> {
    demo: &'a Demo,
    clusters: Vec<String>,
    partitions: usize,
    child: Child,
    began: Instant,
}

impl<'a> Splitting<'a> {
    /// Starts the command once its dry run passes. With `stop_at`, returns when it waits there.
    pub fn start(demo: &'a Demo, partitions: usize, stop_at: Option<&str>) -> Splitting<'a> {
        Splitting::start_in(demo, &[cluster_name(demo).as_str()], partitions, stop_at)
    }

    /// The same in one cluster or, if all of several are named, with `--all-clusters`.
    pub fn start_in(
        demo: &'a Demo,
        clusters: &[&str],
        partitions: usize,
        stop_at: Option<&str>,
    ) -> Splitting<'a> {
        let scope = match clusters {
            [one] => format!("--cluster {one}"),
            _ => "--all-clusters".to_owned(),
        };
        let line =
            format!("namespace split default --partitions {partitions} --timeout 90s {scope}");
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
        let clusters = clusters.iter().copied().map(str::to_owned).collect();
        let mut running = Splitting { demo, clusters, partitions, child, began: Instant::now() };
        if let Some(state) = stop_at {
            running.says(&format!("stopped at {state}"));
        }
        running
    }

    /// Waits until the command, which must keep running, has printed these words.
    pub fn says(&mut self, words: &str) {
        self.says_times(words, 1);
    }

    /// The same, at least so many times.
    pub fn says_times(&mut self, words: &str, times: usize) {
        eventually(&format!("the command says: {words}"), || {
            assert_eq!(self.child.try_wait().unwrap(), None, "{}", output(self.demo));
            ensure(output(self.demo).matches(words).count() >= times, output(self.demo))
        });
    }

    /// Lets a stopped command continue.
    pub fn resume(&mut self) {
        self.child.stdin = None;
    }

    /// Lets the command succeed, and waits until only the new groups are left.
    pub fn finish(mut self) -> Cost {
        let (status, cost) = self.run_to_end();
        assert!(status.success(), "the split into {} failed: {status}", self.partitions);
        for cluster in &self.clusters {
            expect_partitions_in(self.demo, cluster, self.partitions);
        }
        cost
    }

    /// Lets the command succeed or fail.
    pub fn run_to_end(&mut self) -> (ExitStatus, Cost) {
        self.resume();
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
        let text = output(self.demo);
        println!("{text}");
        assert!(status.code().is_some() && !text.contains(" panicked at "), "a crash: {status}");
        (status, Cost { time, peak_mib })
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

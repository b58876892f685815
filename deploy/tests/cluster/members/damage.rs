//! Damaged, truncated and rolled-back data directories: no acknowledged write is lost silently.

mod flips;
mod incomplete;
mod rebuilt;
mod standalone;

use crate::harness::{Demo, Process, Redis, eventually, output_text};
use flotilla_chaos::resp::Value;
use std::collections::BTreeMap;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Keys per MSET and MGET.
const KEYS_PER_CALL: usize = 20;

fn key(number: usize) -> String {
    format!("key:{number}")
}

/// Hard to compress, so that the values make up most of a table file.
fn value(number: usize) -> String {
    let word = |part: u64| (number as u64 * 8 + part + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (0..8).map(|part| format!("{:016x}", word(part))).collect()
}

fn try_write(redis: &mut Redis, numbers: &[usize]) -> Result<(), String> {
    let pairs = numbers.iter().flat_map(|number| [key(*number), value(*number)]);
    let words: Vec<String> = std::iter::once("MSET".to_owned()).chain(pairs).collect();
    redis.try_call(&words.iter().map(String::as_str).collect::<Vec<_>>()).map(drop)
}

fn write(redis: &mut Redis, numbers: Range<usize>) {
    for numbers in numbers.collect::<Vec<_>>().chunks(KEYS_PER_CALL) {
        eventually("a write is acknowledged", || try_write(redis, numbers));
    }
}

/// The keys among `numbers` that are missing. A wrong value fails the test.
fn try_missing(redis: &mut Redis, numbers: &[usize]) -> Result<Vec<usize>, String> {
    let keys: Vec<String> = numbers.iter().map(|number| key(*number)).collect();
    let words: Vec<&str> = std::iter::once("MGET").chain(keys.iter().map(String::as_str)).collect();
    let Value::Array(values) = redis.try_call(&words)? else { panic!("MGET returns an array") };
    assert_eq!(values.len(), numbers.len());
    let is_missing = |(number, found): &(&usize, Value)| {
        assert!(
            *found == Value::Nil || found.text() == Some(value(**number)),
            "{number}: {found:?}"
        );
        *found == Value::Nil
    };
    Ok(numbers.iter().zip(values).filter(is_missing).map(|(number, _)| *number).collect())
}

fn missing(redis: &mut Redis, numbers: impl IntoIterator<Item = usize>) -> Vec<usize> {
    let numbers: Vec<usize> = numbers.into_iter().collect();
    let of = |numbers| eventually("keys are read", || try_missing(redis, numbers));
    numbers.chunks(25 * KEYS_PER_CALL).flat_map(of).collect()
}

/// The files in a directory whose names contain `part`, in the order of their names.
fn files(dir: &Path, part: &str) -> Vec<PathBuf> {
    let all = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let matches = |path: &PathBuf| path.file_name().unwrap().to_str().unwrap().contains(part);
    let mut found: Vec<PathBuf> = all.filter(matches).filter(|path| path.is_file()).collect();
    found.sort();
    found
}

pub fn newest_log(dir: &Path) -> PathBuf {
    let mut all = files(&dir.join("log"), ".raftlog");
    all.retain(|path| path.extension().is_some_and(|extension| extension == "raftlog"));
    all.pop().unwrap()
}

fn largest_table(dir: &Path) -> PathBuf {
    let tables = files(&dir.join("data"), ".sst");
    tables.into_iter().max_by_key(|path| path.metadata().unwrap().len()).unwrap()
}

/// The length of a file without the zeros at its end.
fn used(file: &Path) -> u64 {
    let bytes = std::fs::read(file).unwrap();
    let block =
        bytes.chunks(4096).rposition(|block| *block != [0; 4096][..block.len()]).unwrap_or(0);
    let last =
        bytes.iter().enumerate().skip(block * 4096).take(4096).rfind(|(_, byte)| **byte != 0);
    last.map_or(0, |(at, _)| at as u64 + 1)
}

pub fn flip(file: &Path, offset: u64, bit: u8) {
    let (file, mut byte) =
        (std::fs::File::options().read(true).write(true).open(file).unwrap(), [0]);
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ (1 << bit)], offset).unwrap();
}

/// A cluster of three nodes, which the test starts and stops itself: the demo would wait for the
/// cluster to settle each time.
struct Cluster {
    nodes: BTreeMap<usize, Process>,
    demo: Demo,
    scratch: tempfile::TempDir,
}

impl Cluster {
    fn start() -> Cluster {
        let demo = Demo::start(&["--datacenters", "east"]);
        let scratch = tempfile::tempdir().unwrap();
        let mut cluster = Cluster { nodes: BTreeMap::new(), demo, scratch };
        for node in 1..=3 {
            cluster.demo.ctl(&["kill", &name(node)]);
        }
        cluster.run(&[1, 2, 3]);
        cluster.heals();
        cluster
    }

    fn config(&self, node: usize) -> String {
        self.demo.config(&name(node)).display().to_string()
    }

    fn dir(&self, node: usize) -> PathBuf {
        let config: toml::Table =
            std::fs::read_to_string(self.config(node)).unwrap().parse().unwrap();
        config["dir"].as_str().unwrap().into()
    }

    fn redis(&self, node: usize) -> Redis {
        self.demo.redis("east", node - 1)
    }

    /// Starts nodes, each with an empty log file, and waits until PD has checked their directories.
    fn run(&mut self, nodes: &[usize]) {
        for node in nodes {
            let log = self.scratch.path().join(format!("{}.log", name(*node)));
            let _ = std::fs::remove_file(&log);
            self.nodes
                .insert(*node, Process::start(&["node", "--config", &self.config(*node)], &log));
        }
        nodes.iter().for_each(|node| self.logs(*node, "node started"));
    }

    fn kill(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.nodes.remove(node).unwrap().kill());
    }

    fn stop(&mut self, node: usize) {
        self.nodes.remove(&node).unwrap().terminate();
    }

    fn logs(&self, node: usize, part: &str) {
        eventually(&format!("node {node} logs `{part}`"), || {
            let output = self.nodes[&node].output();
            if output.contains(part) { Ok(()) } else { Err(output) }
        });
    }

    /// Waits until `flotilla status` is unhealthy and has all these parts in one line.
    fn reports(&self, parts: &[&str]) {
        eventually(&format!("status reports {parts:?}"), || {
            let output = self.demo.tool(&["status"]);
            let text = output_text(&output);
            let found = text.lines().any(|line| parts.iter().all(|part| line.contains(part)));
            if found && !output.status.success() { Ok(()) } else { Err(text) }
        });
    }

    /// Waits until the cluster is healthy, and no node keeps damaged stores.
    fn heals(&self) {
        eventually("the cluster is healthy", || {
            let output = self.demo.tool(&["status"]);
            let keeps = (1..=3).any(|node| self.dir(node).join("damaged").exists());
            if output.status.success() && !keeps { Ok(()) } else { Err(output_text(&output)) }
        });
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for (node, process) in self.nodes.iter().filter(|_| std::thread::panicking()) {
            let output = process.output();
            let last: Vec<&str> = output.lines().rev().take(20).collect();
            eprintln!("--- node {node}");
            last.iter().rev().for_each(|line| eprintln!("{line:.400}"));
        }
    }
}

fn name(node: usize) -> String {
    format!("east-n{node}")
}

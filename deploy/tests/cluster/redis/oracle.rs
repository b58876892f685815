//! Sends the same commands to redis-server and to a node, in both protocols, and compares each
//! reply. The commands are in the files in `oracle/`, whose format `steps` describes.

// Redis converts numbers that are out of range as its processor does.
mod equality;
#[cfg(target_arch = "x86_64")]
mod lua_libraries;
mod redis8;
pub mod servers;
mod steps;

use crate::harness::{Connection, Node, Reply, Server, eventually, light, skip};
use flotilla_protocol::command::{BEYOND_REDIS, SUBCOMMANDS, TABLE};
use servers::Release;
use std::collections::{BTreeMap, BTreeSet};
use steps::{File, How, Section, Step};

/// Commands of Redis that must be supported at least, subcommands included.
const SUPPORTED_MIN: usize = 310;
/// Steps of a command, and of one that takes no arguments.
const STEPS_MIN: usize = 3;
/// The family that is asked on the cluster ports.
const CLUSTER: &str = "cluster";
/// Differences that a failure shows.
const SHOWN_MAX: usize = 100;

/// The two that are compared.
struct Pair {
    ours: u16,
    theirs: u16,
    protocol: u8,
    /// Whether theirs is not the release that steps with the mark `7` are written for.
    is_later: bool,
}

/// Open connections of a section, by their letters: ours and theirs.
type Connections = BTreeMap<char, (Connection, Connection)>;

impl Pair {
    fn connect(&self) -> (Connection, Connection) {
        (Connection::open(self.ours, self.protocol), Connection::open(self.theirs, self.protocol))
    }

    /// What is wrong with the replies, if anything.
    fn take(&self, step: &Step, connections: &mut Connections) -> Option<String> {
        let (ours, theirs) = connections.entry(step.connection).or_insert_with(|| self.connect());
        ours.send(&step.words);
        theirs.send(&step.words);
        if !step.answered {
            return None;
        }
        let (our, their) = (ours.reply(), theirs.reply());
        if our == Reply::Closed || their == Reply::Closed {
            connections.remove(&step.connection);
        }
        if self.is_later && step.has_changed {
            return None;
        }
        let same = our.same(&their, step.how);
        let known = step.differs.as_ref();
        let differs = known.filter(|known| known.protocol.is_none_or(|one| one == self.protocol));
        // Of a difference these say how far it goes.
        let alike = matches!(step.how, How::Shape | How::Floats);
        let what = match differs {
            None if same => return None,
            None => format!("differs ({:?})", step.how),
            Some(_) if same == alike && our != their => return None,
            Some(known) => format!("differs not as listed ({}, {:?})", known.key, step.how),
        };
        Some(format!("{what}\n    ours   {}\n    theirs {}", our.shown(), their.shown()))
    }

    fn section(&self, family: &str, section: &Section, wrong: &mut Vec<String>) {
        for port in [self.ours, self.theirs] {
            delete_all(port);
        }
        let mut connections = Connections::new();
        for step in &section.steps {
            if let Some(what) = self.take(step, &mut connections) {
                let (line, text, protocol) = (step.line, &step.text, self.protocol);
                wrong.push(format!("{family}.steps:{line} RESP{protocol}: {text}\n  {what}"));
            }
        }
    }
}

/// Every section begins without keys. Redis counts those that have ended until it has removed them.
fn delete_all(port: u16) {
    let mut connection = Connection::open(port, 2);
    let Reply::Nested(_, keys) = connection.ask(&["KEYS", "*"]) else { panic!("KEYS has no keys") };
    for key in keys {
        let Reply::Text(_, key) = key else { panic!("a key is a string") };
        let deleted = connection.ask(&[&b"DEL"[..], &key]);
        assert!(matches!(&deleted, Reply::Line(line) if line[0] == b':'), "{}", deleted.shown());
    }
    eventually("no key is left", || {
        let left = connection.ask(&["DBSIZE"]);
        if left == Reply::Line(b":0".to_vec()) { Ok(()) } else { Err(left.shown()) }
    });
}

fn run(pair: &Pair, files: &[File], wanted: impl Fn(&str) -> bool, wrong: &mut Vec<String>) {
    for file in files.iter().filter(|file| wanted(&file.family)) {
        for section in &file.sections {
            pair.section(&file.family, section, wrong);
        }
    }
}

#[test]
fn replies_are_those_of_redis() {
    compare(&Release::installed(), &steps::read_all());
}

/// Runs the files against a node and a release of Redis, and fails if any reply differs.
fn compare(release: &Release, files: &[File]) {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let redis_cluster = release.start_cluster(&temp.path().join("redis-cluster"));
    let redis = release.start(&temp.path().join("redis"), &[]);
    let flotilla = Node::with_one_group();
    let is_later = release.other_version().inspect(|it| name_skipped(files, it)).is_some();
    let mut wrong = Vec::new();
    for protocol in [2, 3] {
        let pair = Pair { ours: flotilla.port, theirs: redis.port, protocol, is_later };
        run(&pair, files, |family| family != CLUSTER, &mut wrong);
    }
    redis_cluster.shows("CLUSTER INFO", "cluster_state:ok");
    for protocol in [2, 3] {
        let pair = Pair { ours: flotilla.port + 1, theirs: redis_cluster.port, protocol, is_later };
        run(&pair, files, |family| family == CLUSTER, &mut wrong);
    }
    let shown = wrong[..wrong.len().min(SHOWN_MAX)].join("\n");
    assert!(wrong.is_empty(), "{} replies are not as expected:\n{shown}", wrong.len());
}

fn name_skipped(files: &[File], version: &str) {
    for file in files {
        let steps = file.sections.iter().flat_map(|section| &section.steps);
        for step in steps.filter(|step| step.has_changed) {
            skip(format!(
                "with Redis {version}, {}.steps:{}: {}",
                file.family, step.line, step.text
            ));
        }
    }
}

/// The names of commands and subcommands, and whether they take arguments.
type Names = BTreeMap<&'static str, bool>;

/// The supported commands and subcommands whose names are `wanted`.
fn supported(wanted: impl Fn(&str) -> bool) -> Names {
    let commands = TABLE.iter().map(|spec| (spec.name, spec.arity != 1));
    let subs = SUBCOMMANDS.iter().map(|sub| (sub.full_name, sub.arity != 2));
    commands.chain(subs).filter(|(name, _)| wanted(name)).collect()
}

#[test]
fn every_command_has_its_steps() {
    let supported = supported(|name| !BEYOND_REDIS.contains(&name));
    assert!(supported.len() >= SUPPORTED_MIN, "{} commands are supported", supported.len());
    check_coverage(&steps::read_all(), &supported, &supported);
}

/// Checks that every section is of an `allowed` command, and that the `required` have their steps.
fn check_coverage(files: &[File], allowed: &Names, required: &Names) {
    let mut own: BTreeMap<&str, usize> = BTreeMap::new();
    for (file, section) in
        files.iter().flat_map(|file| file.sections.iter().map(move |s| (file, s)))
    {
        let (family, name) = (&file.family, section.command.as_str());
        assert!(allowed.contains_key(name), "{family}.steps: no command `{name}` is supported");
        *own.entry(name).or_default() += section.own();
    }
    for (&name, &has_arguments) in required {
        let wanted = if has_arguments { STEPS_MIN } else { 1 };
        let found = own.get(name).copied().unwrap_or(0);
        assert!(
            found >= wanted,
            "`{name}` has {found} steps of {wanted}: add some to a *.steps file"
        );
    }
    let sections: usize = files.iter().map(|file| file.sections.len()).sum();
    let all = files.iter().flat_map(|file| &file.sections).map(|section| section.steps.len());
    println!("{} commands, {sections} sections, {} steps", own.len(), all.sum::<usize>());
}

const PAGE: &str = "../docs/reference/redis-differences.md";
const HEADING: &str = "## Replies that differ from Redis 7.0";

#[test]
fn every_difference_has_its_reason_in_the_docs() {
    let text = std::fs::read_to_string(PAGE).unwrap();
    let (_, text) = text.split_once(HEADING).expect("the page lists differences");
    let text = text.split("\n## ").next().unwrap_or_default();
    let rows = text.lines().filter_map(|line| line.strip_prefix("| `")?.split_once("` |"));
    let listed: BTreeSet<&str> = rows.map(|(key, _)| key).collect();
    let files: Vec<File> = steps::read_all().into_iter().chain(steps::read_redis8()).collect();
    let steps = files.iter().flat_map(|file| &file.sections).flat_map(|section| &section.steps);
    let known = steps.filter_map(|step| step.differs.as_ref());
    let used: BTreeSet<&str> = known.map(|known| known.key.as_str()).collect();
    assert_eq!(used, listed, "keys of steps, and keys that {PAGE} lists");
}

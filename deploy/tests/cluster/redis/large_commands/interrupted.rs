//! Takeovers, backups and exports in the middle of a large command.
//!
//! A scenario waits for a phase, acts, and then checks that the phase has not ended. If it has, the
//! scenario has proved nothing and is repeated with a larger key.

use super::{call, fill, send};
use crate::failover::cut_off::apply;
use crate::harness::{
    Connection, Demo, Node, Process, RedisServer, Server, TIMEOUT, busy, eventually, json, metric,
    moment, path, show,
};
use crate::tools::backup::archive::{caught_up, follow};
use crate::tools::backup::export::Export;
use std::path::{Path, PathBuf};

/// The number of members in each attempt.
const SIZES: [usize; 3] = [6_000, 24_000, 96_000];
/// The command stores the union of this many copies of a key in that key. This multiplies each
/// score, and makes staging about as slow as installing.
const SOURCES: usize = 64;
/// The factor of the scores before the command, and after it.
const OLD: usize = 1;
const NEW: usize = SOURCES;

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Staging,
    Installing,
}

impl Phase {
    /// The value that a takeover or a copy in this phase must have.
    fn value(self) -> usize {
        if self == Phase::Staging { OLD } else { NEW }
    }
}

/// Two regions with the sorted set `k`, whose home is `east`.
struct Regions {
    demo: Demo,
    members: usize,
    east: String,
    west: String,
}

impl Regions {
    fn start(members: usize) -> Regions {
        let demo = Demo::start(&["--nodes", "1", "--partitions", "1", "--rtt", "2ms"]);
        demo.moves_home(&["namespace", "home", "default", "east"]);
        let [east, west] = ["east", "west"].map(|name| demo.address(name, 0, "resp"));
        fill(&east, ("ZADD k", "# m#"), members, 100);
        demo.verify_equal();
        Regions { demo, members, east, west }
    }

    /// The pieces that a region's node has `staged` or `installed` since it started.
    fn pieces(&self, cluster: &str, phase: &str) -> f64 {
        let name = format!("flotilla_large_write_pieces_total{{phase=\"{phase}\"}}");
        metric(&self.demo.cluster(cluster)["nodes"][0], &name).iter().sum()
    }

    fn wait_for(&self, phase: Phase) {
        let label = if phase == Phase::Staging { "staged" } else { "installed" };
        eventually(&format!("a piece is {label}"), || {
            (self.pieces("east", label) > 0.0).then_some(()).ok_or_else(String::new)
        });
    }

    /// Sends the command, and returns its connection once both regions have reached the phase.
    fn begin(&self, phase: Phase) -> Connection {
        let mut client = Connection::with_timeout(&self.east, TIMEOUT * 10);
        client.send_line(&format!("ZUNIONSTORE k {SOURCES}{}", " k".repeat(SOURCES)));
        self.wait_for(phase);
        // A piece is counted before its entry commits. This write follows it in the same log.
        let replies = send(&self.east, &["SET barrier 1", "WAITDC 1 60000"].map(str::to_owned));
        assert_eq!(Vec::from_iter(replies.iter().map(show)), ["OK", "1"]);
        client
    }

    /// `None` if the phase has ended in a region.
    fn still_in(&self, cluster: &str, phase: Phase) -> Option<()> {
        if phase == Phase::Staging {
            // The commit precedes the first installed piece, so only a further piece is proof.
            let staged = self.pieces(cluster, "staged");
            return eventually("the command proceeds", || {
                let has_ended = self.pieces(cluster, "installed") > 0.0;
                let has_grown = self.pieces(cluster, "staged") > staged;
                (has_ended || has_grown).then_some(has_grown.then_some(())).ok_or_else(String::new)
            });
        }
        (self.pieces(cluster, "installed") < self.pieces("east", "staged")).then_some(())
    }

    /// Reads the key, which waits while it is locked. It must be wholly [`OLD`] or wholly [`NEW`].
    #[track_caller]
    fn value_at(&self, address: &str) -> usize {
        let found = call(address, "ZRANGE k 0 -1 WITHSCORES");
        let whole = |factor: usize| {
            Vec::from_iter((0..self.members).map(|n| format!("m{n} {}", n * factor))).join(" ")
        };
        let value = [OLD, NEW].into_iter().find(|&factor| found == whole(factor));
        value.unwrap_or_else(|| panic!("{} words: {found:.200}", found.split(' ').count()))
    }

    #[track_caller]
    fn assert_writable(&self, address: &str, value: usize) {
        assert_eq!(self.value_at(address), value);
        assert_eq!([call(address, "ZADD k 0 probe"), call(address, "ZREM k probe")], ["1", "1"]);
    }

    /// Restarts `east` and makes it the home again. Returns the file of its cut-off writes.
    fn fail_back(&self) -> PathBuf {
        let file = Path::new(&self.demo.state).with_file_name("cut-off.jsonl");
        self.demo.ctl(&["restart", "east"]);
        self.demo.moves_home(&["failback", "--out", file.to_str().unwrap()]);
        file
    }
}

/// Runs a scenario, which returns `None` if it has missed its phase.
fn in_the_middle(scenario: impl Fn(&Regions) -> Option<()>) {
    let _machine = busy();
    for members in SIZES {
        let regions = Regions::start(members);
        if scenario(&regions).is_some() {
            regions.demo.verify_equal();
            regions.demo.stop();
            return;
        }
        println!("the phase ended too early with {members} members");
        regions.demo.stop();
    }
    panic!("the phase ended too early in every attempt");
}

fn switch_over(regions: &Regions, phase: Phase) -> Option<()> {
    let mut client = regions.begin(phase);
    regions.demo.moves_home(&["switchover", "--to", "west"]);
    let success = format!(":{}", regions.members);
    if phase == Phase::Installing {
        regions.still_in("west", phase)?;
        assert_eq!(regions.value_at(&regions.west), NEW);
        assert_eq!(client.next_line(), success);
    } else {
        let refusal = client.next_line();
        (refusal != success).then_some(())?;
        assert!(refusal.starts_with("-READONLY"), "{refusal}");
    }
    assert_eq!(regions.value_at(&regions.east), phase.value());
    regions.assert_writable(&regions.west, phase.value());
    regions.demo.moves_home(&["switchover", "--to", "east"]);
    regions.assert_writable(&regions.east, phase.value());
    Some(())
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_switchover_while_staging_refuses_the_command_and_keeps_the_old_value() {
    in_the_middle(|regions| switch_over(regions, Phase::Staging));
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_switchover_while_installing_gives_the_new_value() {
    in_the_middle(|regions| switch_over(regions, Phase::Installing));
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_loss_of_the_home_while_staging_keeps_the_old_value() {
    in_the_middle(|regions| {
        let _client = regions.begin(Phase::Staging);
        regions.demo.ctl(&["kill", "east"]);
        regions.demo.moves_home(&["failover", "--to", "west", "--force"]);
        (regions.value_at(&regions.west) == OLD).then_some(())?;
        regions.assert_writable(&regions.west, OLD);
        let file = regions.fail_back();
        regions.assert_writable(&regions.east, OLD);
        // Otherwise the command was committed before the kill.
        std::fs::read(file).unwrap().is_empty().then_some(())
    });
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_loss_of_the_home_while_installing_gives_the_new_value() {
    in_the_middle(|regions| {
        let _client = regions.begin(Phase::Installing);
        let staged = regions.pieces("east", "staged");
        regions.demo.ctl(&["kill", "east"]);
        (regions.pieces("west", "installed") < staged).then_some(())?;
        regions.demo.moves_home(&["failover", "--to", "west", "--force"]);
        regions.assert_writable(&regions.west, NEW);
        assert_eq!(regions.pieces("west", "installed"), staged);
        assert_eq!(std::fs::read_to_string(regions.fail_back()).unwrap(), "");
        regions.assert_writable(&regions.east, NEW);
        // The restarted node had pieces left.
        (regions.pieces("east", "installed") > 0.0).then_some(())
    });
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_half_installed_command_whose_commit_was_cut_off_is_saved_whole() {
    in_the_middle(|regions| {
        let (demo, _client) = (&regions.demo, regions.begin(Phase::Staging));
        demo.ctl(&["cut", "east", "west"]);
        regions.still_in("east", Phase::Staging)?;
        regions.wait_for(Phase::Installing);
        assert_eq!(call(&regions.east, "SET barrier 2"), "OK");
        demo.ctl(&["kill", "east"]);
        demo.ctl(&["heal"]);
        demo.moves_home(&["failover", "--to", "west", "--force"]);
        assert_eq!(regions.value_at(&regions.west), OLD);
        let file = regions.fail_back();
        // The restarted node had pieces left.
        (regions.pieces("east", "installed") > 0.0).then_some(())?;
        assert_eq!(regions.value_at(&regions.east), OLD);
        assert_eq!(apply(demo, &file, &[], 0)["applied"], 2);
        regions.assert_writable(&regions.east, NEW);
        Some(())
    });
}

/// Takes a backup, a point in an archive and two exports, and reads each of them.
fn copy(regions: &Regions, phase: Phase) -> Option<()> {
    let dir = tempfile::tempdir().unwrap();
    let [archive, backup, rdb] = ["archive", "backup", "dump.rdb"].map(|name| path(&dir, name));
    let export = Export::new(&dir, "jsonl");
    let at_east = ["--state", regions.demo.state.as_str(), "--cluster", "east"];
    let _archiver = follow(&archive, &at_east);
    caught_up(&archive);

    let mut client = regions.begin(phase);
    let at = moment().to_string();
    let start = |log: &str, words: &[&str]| {
        Process::start(&[words, &at_east[..]].concat(), &dir.path().join(log))
    };
    let tools = [
        start("backup.log", &["backup", "--out", &backup]),
        start("jsonl.log", &["export", "--format", "jsonl", "--out", &export.dir]),
        start("rdb.log", &["export", "--format", "rdb", "--out", &rdb]),
    ];
    for tool in &tools {
        eventually("the tool has read rows of its snapshot", || {
            tool.output().contains("copying: ").then_some(()).ok_or_else(|| tool.output())
        });
    }
    regions.still_in("east", phase)?;
    assert_eq!(client.next_line(), format!(":{}", regions.members));
    for mut tool in tools {
        let status = tool.wait();
        assert!(status.success(), "{}", tool.output());
    }
    caught_up(&archive);

    for from in [vec![backup.as_str()], vec![archive.as_str(), "--at", at.as_str()]] {
        let node = Node::ready();
        json(node.tool(&[vec!["restore", "--from"], from].concat()));
        regions.assert_writable(&node.address, phase.value());
        export.equals(&node.address);
    }
    let server = RedisServer::start("redis-server", dir.path(), &[]);
    eventually("the file is loaded", || server.client(0).try_call(&["DBSIZE"]));
    assert_eq!(regions.value_at(&server.address), phase.value());
    regions.assert_writable(&regions.east, NEW);
    Some(())
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn backups_and_exports_while_staging_have_the_old_value() {
    in_the_middle(|regions| copy(regions, Phase::Staging));
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn backups_and_exports_while_installing_have_the_new_value() {
    in_the_middle(|regions| copy(regions, Phase::Installing));
}

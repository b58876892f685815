//! Restores into live namespaces, and the rebuild of all regions, by the commands of the manual.

use super::archive::{caught_up, follow, wait_until_restorable};
use super::data::{Writers, assert_same, contents, contents_matching, fill_every_type};
use crate::harness::{
    Demo, LEVEL_UNKNOWN, Node, Process, Redis, TIMEOUT, binary, busy, ensure, eventually, flotilla,
    json, light, metric, moment, output_text, path, refused, select, send,
};
use serde_json::Value as Json;
use std::io::{Read, Write};
use std::path::Path;
use std::process::{Command, Output};

const MANUAL: &str = include_str!("../../../../../docs/operate/restore.md");
const TWO_REGIONS: [&str; 6] = ["--datacenters", "paris,virginia", "--nodes", "1", "--rtt", "10ms"];

/// An operator's shell, and the location that stands for the manual's.
pub struct Shell {
    pub variables: Vec<String>,
    pub archive: String,
}

impl Shell {
    fn arguments(&self, demo: &Demo, line: &str) -> Vec<String> {
        let words = line.split(' ').map(|word| match word {
            "flotilla" => binary(),
            "s3://backups/paris" => &self.archive,
            word => word,
        });
        let start = ["-i".to_owned(), format!("FLOTILLA_STATE={}", demo.state)];
        [&start[..], &self.variables, &Vec::from_iter(words.map(str::to_owned))].concat()
    }

    fn run(&self, demo: &Demo, line: &str) -> Output {
        Command::new("env").args(self.arguments(demo, line)).output().unwrap()
    }

    /// Runs the commands under a heading. The time in them is that of the last bulk
    /// delete that an earlier command has listed.
    pub fn follow_manual(&self, demo: &Demo, heading: &str) {
        let section = MANUAL.split_once(heading).unwrap().1.split("\n## ").next().unwrap();
        let (section, mut time) = (section.replace("\\\n    ", ""), String::new());
        for line in section.split("```").skip(1).step_by(2).flat_map(|it| it.lines().skip(1)) {
            let output = self.run(demo, &line.replace("2026-03-01T14:04:59.310Z", &time));
            let text = output_text(&output);
            println!("$ {line}\n{text}");
            assert!(output.status.success(), "{line}: {text}");
            if let Some((_, rest)) = text.rsplit_once("the state before it is --at ") {
                time = rest.split_whitespace().next().unwrap().to_owned();
            }
        }
    }
}

/// Writes `count` small keys of five types.
fn fill_mixed(redis: &mut Redis, count: usize) {
    const SCRIPT: &str = "for n = ARGV[1], ARGV[1] + 99 do
        redis.call('SET', 's:' .. n, n) redis.call('HSET', 'h:' .. n, 'a', n, 'b', n)
        redis.call('RPUSH', 'l:' .. n, 'a', n) redis.call('SADD', 'm:' .. n, 'a', n)
        redis.call('ZADD', 'z:' .. n, n, 'a') end return 1";
    for first in (0..count / 5).step_by(100) {
        redis.call(&["EVAL", SCRIPT, "0", &first.to_string()]);
    }
}

/// The values of the keys that `fill_mixed` writes.
fn read_mixed(redis: &mut Redis, count: usize) -> Vec<String> {
    const SCRIPT: &str = "local all = {} for n = ARGV[1], ARGV[1] + 99 do all[#all + 1] = {
        redis.call('GET', 's:' .. n), redis.call('HGETALL', 'h:' .. n),
        redis.call('LRANGE', 'l:' .. n, 0, -1), redis.call('SMEMBERS', 'm:' .. n),
        redis.call('ZRANGE', 'z:' .. n, 0, -1, 'WITHSCORES') } end return all";
    let read = |first: usize| redis.call(&["EVAL_RO", SCRIPT, "0", &first.to_string()]);
    (0..count / 5).step_by(100).map(read).collect()
}

/// A flush of a synced namespace deletes key by key, which can outlast the timeout of `Redis`.
fn flush_as_cron(demo: &Demo, cluster: &str) {
    let address = demo.address(cluster, 0, "resp");
    let (mut socket, mut replies) = (std::net::TcpStream::connect(address).unwrap(), String::new());
    socket.write_all(b"CLIENT SETNAME cron\r\nFLUSHDB\r\nQUIT\r\n").unwrap();
    socket.read_to_string(&mut replies).unwrap();
    assert_eq!(replies, "+OK\r\n".repeat(3));
}

fn undo_a_flush(keys: usize) {
    let _machine = busy();
    let dir = tempfile::tempdir().unwrap();
    let shell = Shell { variables: Vec::new(), archive: path(&dir, "archive") };
    let demo = Demo::start_colocated(&TWO_REGIONS);
    let (mut paris, mut virginia) = (demo.redis("paris", 0), demo.redis("virginia", 0));
    let at_paris = ["--state", &demo.state, "--cluster", "paris", "--namespace", "0"];
    let _archiver = follow(&shell.archive, &at_paris);
    caught_up(&shell.archive);
    paris.accepts(&["XADD", "s", "1-1", "f", "v"], LEVEL_UNKNOWN);
    fill_every_type(&mut paris, 2_500, false);
    fill_mixed(&mut paris, keys);
    paris.becomes(&["WAITDC", "1", "1000"], "1");
    // PD copies functions, so `WAITDC` does not cover them.
    virginia.becomes(&["FUNCTION", "LIST"], &send(&mut paris, "FUNCTION LIST"));
    let others = |redis: &mut Redis| contents_matching(redis, "[^{][^:]*");
    let (mut expected, mixed) = (others(&mut virginia), read_mixed(&mut virginia, keys));
    let connections = [&mut paris, &mut virginia].map(|redis| send(redis, "CLIENT ID"));

    flush_as_cron(&demo, "paris");
    virginia.becomes(&["DBSIZE"], "0");
    send(&mut virginia, "SET string:1 later");
    send(&mut paris, "SADD set later");
    virginia.becomes(&["DBSIZE"], "2");
    expected.extend(contents(&mut virginia));
    let writers = Writers::start(|| demo.redis("virginia", 0));
    let listed = caught_up(&shell.archive)["deletions"][0].clone();
    assert!(listed["command"] == "FLUSHDB" && listed["client"].to_string().contains("name=cron"));
    let began = std::time::Instant::now();
    shell.follow_manual(&demo, "## Undo a bad delete");
    println!("the manual's commands took {:.1?} for {keys} keys", began.elapsed());
    writers.wait_for_more();
    let acknowledged = writers.stop();
    demo.verify_equal();
    assert_eq!(Writers::check(&mut paris), acknowledged);
    assert_same(&others(&mut virginia), &expected);
    assert!(read_mixed(&mut virginia, keys) == mixed);
    assert_eq!([&mut paris, &mut virginia].map(|redis| send(redis, "CLIENT ID")), connections);

    // The archive also finds a flush in the other region.
    let size = send(&mut paris, "DBSIZE");
    flush_as_cron(&demo, "virginia");
    paris.becomes(&["DBSIZE"], "0");
    let at = caught_up(&shell.archive)["deletions"][1]["before"].as_str().unwrap().to_owned();
    let restore = |cluster: &str| {
        let flags = format!("--in-place --only-missing --json --at {at} --cluster {cluster}");
        shell.run(&demo, &format!("flotilla restore --from s3://backups/paris {flags}"))
    };
    demo.moves_home(&["namespace", "home", "0", "virginia"]);
    refused(restore("paris"), "pass --cluster virginia");
    assert_eq!(json(restore("virginia"))["namespaces"][0]["created"].to_string(), size);
    demo.redis("paris", 0).becomes(&["DBSIZE"], &size);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_flush_is_undone_in_both_regions_and_later_writes_survive() {
    undo_a_flush(500);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_flush_of_a_hundred_thousand_keys_is_undone() {
    undo_a_flush(100_000);
}

/// Kills a restore into the empty database 0 once it has written something.
fn interrupt(node: &Node, words: &[&str]) {
    kill_once_it_writes(&[words, &["--node", &node.address]].concat(), &mut node.database("0"));
}

pub(super) fn kill_once_it_writes(words: &[&str], redis: &mut Redis) {
    let dir = tempfile::tempdir().unwrap();
    let mut first = Process::start(words, &dir.path().join("log"));
    while send(redis, "DBSIZE") == "0" {
        assert!(first.ended().is_none(), "{}", first.output());
        std::thread::sleep(std::time::Duration::from_millis(2));
    }
    first.kill();
}

#[test]
fn an_in_place_restore_selects_counts_and_resumes() {
    let _machine = light();
    let node = Node::ready();
    let (backup, mut redis) = (path(&node.dir, "backup"), node.database("0"));
    fill_mixed(&mut redis, 30_000);
    send(&mut redis, "ACL SETUSER app on >secret ~s:* +get");
    json(node.tool(&["backup", "--out", &backup]));
    let words = ["restore", "--from", &backup, "--in-place"];
    let restore = |more: &[&str]| node.tool(&[&words, more].concat());
    let counts = |more: &[&str]| {
        let done = &json(restore(more))["namespaces"][0];
        ["created", "replaced", "kept"].map(|field| done[field].as_u64().unwrap())
    };
    for line in ["DEL s:599 s:5990 h:1", "RPUSH s:5990 bad", "SET s:599new 1"] {
        send(&mut redis, line);
    }
    assert_eq!(counts(&["--prefix", "s:599", "--only-missing", "--dry-run"]), [1, 0, 10]);
    assert_eq!(counts(&["--prefix", "s:599"]), [1, 10, 0]);
    assert_eq!(send(&mut redis, "MGET s:599 s:5990 s:599new"), "599 5990 1");
    assert_eq!(send(&mut redis, "EXISTS h:1"), "0");
    refused(restore(&["--prefix", "s:*"]), "had no such key");

    send(&mut redis, "FLUSHDB");
    interrupt(&node, &words);
    refused(restore(&["--only-missing"]), "has not finished");
    let written = send(&mut redis, "RANDOMKEY");
    send(&mut redis, &format!("DEL {written}"));
    let resumed = json(restore(&[]));
    assert_eq!(resumed["namespaces"][0]["created"], 30_000);
    assert!(resumed["warnings"].to_string().contains("--only-missing"), "{resumed}");
    assert_eq!(counts(&["--only-missing", "--prefix", &written])[0], 1);
    assert_eq!(send(&mut redis, "LRANGE l:7 0 -1"), "a 7");

    let other = Node::ready();
    refused(other.tool(&words), "another standalone node");
    assert!(json(other.tool(&words[..3]))["warnings"].to_string().contains("--users"));
    assert_eq!(json(other.tool(&["restore", "--from", &backup, "--users"]))["users"][0], "app");
    let mut restored = other.database("0");
    assert_eq!(send(&mut restored, "ACL LIST"), send(&mut redis, "ACL LIST"));
    send(&mut restored, "FLUSHDB");
    send(&mut restored, "SET one 1");
    refused(other.tool(&words[..3]), "it is not empty");
}

/// Writes a list that a restore sends in over 30 pieces, and the key `b`, which it sends before them.
fn fill_queue(redis: &mut Redis) {
    send(redis, "SET b 1");
    for _ in 0..60 {
        send(redis, &format!("RPUSH queue{}", " job".repeat(1000)));
    }
}

/// Kills a restore after the first piece of the list and before its last. If the kill comes too
/// late, this finishes the restore and tries again. `delete` precedes each attempt, and `node` has
/// the leader's `http` address.
fn kill_within_the_queue(words: &[&str], node: &Json, redis: &mut Redis, delete: &str) {
    const ATTEMPTS_MAX: usize = 5;
    // One more piece may be on its way, and must not be the last.
    const PIECES_MAX: f64 = 25.0;
    const STAGED: &str = "flotilla_large_write_pieces_total{phase=\"staged\"}";
    let (dir, staged) = (tempfile::tempdir().unwrap(), || metric(node, STAGED).iter().sum::<f64>());
    for _ in 0..ATTEMPTS_MAX {
        send(redis, delete);
        let before = staged();
        let mut restore = Process::start(words, &dir.path().join("log"));
        let began = std::time::Instant::now();
        // The second piece is sent once the first is committed.
        while staged() < before + 2.0 {
            assert!(began.elapsed() < TIMEOUT, "nothing is staged: {}", restore.output());
            std::thread::sleep(std::time::Duration::from_millis(2));
        }
        restore.kill();
        if staged() <= before + PIECES_MAX {
            return;
        }
        let output = flotilla(words);
        assert!(output.status.success(), "{}", output_text(&output));
    }
    panic!("every kill came too late");
}

#[track_caller]
fn assert_only_the_queue_is_missing(redis: &mut Redis) {
    assert_eq!([send(redis, "KEYS *"), send(redis, "LLEN queue")], ["b", "0"]);
}

fn status_names_an_unfinished_restore(demo: &Demo) {
    demo.status_says("a restore into namespace `default` has not finished");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_large_key_is_made_whole_after_a_failover_during_its_restore() {
    let _machine = busy();
    let dir = tempfile::tempdir().unwrap();
    let backup = path(&dir, "backup");
    let demo = Demo::start_colocated(&TWO_REGIONS);
    demo.moves_home(&["namespace", "home", "0", "paris"]);
    let (mut paris, mut virginia) = (demo.redis("paris", 0), demo.redis("virginia", 0));
    fill_queue(&mut paris);
    demo.does(&["backup", "--cluster", "paris", "--namespace", "0", "--out", &backup]);
    demo.verify_equal();
    let words = ["restore", "--from", &backup, "--in-place", "--only-missing", "--cluster"];
    let at_paris = [&words[..], &["paris", "--state", &demo.state]].concat();
    let leader = demo.cluster("paris")["nodes"][0].clone();
    kill_within_the_queue(&at_paris, &leader, &mut paris, "DEL b queue");
    status_names_an_unfinished_restore(&demo);
    demo.verify_equal();
    assert_only_the_queue_is_missing(&mut paris);
    let meanwhile = path(&dir, "meanwhile");
    demo.does(&["backup", "--cluster", "paris", "--namespace", "0", "--out", &meanwhile]);
    let listed = output_text(&flotilla(&["backup", "--list", &meanwhile]));
    assert!(listed.contains("is stale: this copy has an unfinished restore"), "{listed}");

    demo.ctl(&["kill", "paris"]);
    demo.moves_home(&["failover", "--to", "virginia", "--force"]);
    assert_only_the_queue_is_missing(&mut virginia);
    demo.does(&[&words[..], &["virginia"]].concat());
    virginia.becomes(&["LLEN", "queue"], "60000");
    demo.ctl(&["restart", "paris"]);
    demo.moves_home(&["failback", "--out", &path(&dir, "cut-off")]);
    // The first run must not add its remaining pieces to the whole key.
    demo.does(&[&words[..], &["paris"]].concat());
    demo.does(&["status", "--wait"]);
    demo.redis("paris", 0).becomes(&["LLEN", "queue"], "60000");

    let mut paris = demo.redis("paris", 0);
    kill_within_the_queue(&at_paris, &leader, &mut paris, "DEL b queue");
    status_names_an_unfinished_restore(&demo);
    demo.does(&["restore", "--rollback", "--cluster", "paris"]);
    demo.does(&["status", "--wait"]);
    demo.verify_equal();
    assert_only_the_queue_is_missing(&mut paris);
    assert_only_the_queue_is_missing(&mut demo.redis("virginia", 0));

    demo.ctl(&["cut", "paris", "virginia"]);
    refused(demo.tool(&[&words[..], &["paris"]].concat()), "would not survive a takeover");
    demo.stop();
}

#[test]
fn an_interrupted_restore_shows_no_part_of_a_large_key_and_skips_no_namespace() {
    let _machine = light();
    let node = Node::ready();
    let (backup, mut redis) = (path(&node.dir, "backup"), node.database("0"));
    fill_queue(&mut redis);
    send(&mut node.database("1"), "SET one 1");
    json(node.tool(&["backup", "--out", &backup]));
    let words =
        ["restore", "--from", &backup, "--in-place", "--namespace", "0", "--namespace", "1"];
    json(node.tool(&words));
    let port: u16 = node.address.rsplit_once(':').unwrap().1.parse().unwrap();
    let leader = serde_json::json!({ "http": format!("127.0.0.1:{}", port + 2) });
    let at_node = [&words[..], &["--node", &node.address]].concat();
    kill_within_the_queue(&at_node, &leader, &mut redis, "FLUSHALL");
    // A batch that was on its way may still arrive, and the dry run is answered after it.
    node.tool(&[&words[..], &["--dry-run"]].concat());
    assert_only_the_queue_is_missing(&mut redis);
    let (during, other) = (path(&node.dir, "during"), Node::ready());
    json(node.tool(&["backup", "--out", &during]));
    json(other.tool(&["restore", "--from", &during]));
    assert_only_the_queue_is_missing(&mut other.database("0"));
    json(node.tool(&words));
    assert_eq!(send(&mut node.database("1"), "GET one"), "1");
    assert_eq!(send(&mut redis, "LLEN queue"), "60000");
    send(&mut redis, "RPUSH queue later");
    assert_eq!(json(node.tool(&words[..4]))["namespaces"][0]["replaced"], 2);
    assert_eq!(send(&mut redis, "LLEN queue"), "60000");
}

#[test]
fn an_archive_lists_each_bulk_delete_and_a_restore_names_what_it_leaves_out() {
    let _machine = light();
    let node = Node::ready();
    let (archive, mut redis) = (path(&node.dir, "archive"), node.database("0"));
    fill_mixed(&mut redis, 5_000);
    send(&mut node.database("3"), "SET three 3");
    let _archiver = follow(&archive, &["--node", &node.address]);
    caught_up(&archive);
    send(&mut redis, "FLOTILLA CLEAN PREFIX größe");
    let unlink = format!("UNLINK{}", String::from_iter((0..1_000).map(|n| format!(" s:{n}"))));
    for _ in 0..10 {
        send(&mut redis, &unlink);
    }
    send(&mut redis, "FLUSHALL");
    let listed = caught_up(&archive)["deletions"].clone();
    let before = |command: &str| {
        let mut all = listed.as_array().unwrap().iter();
        let found = all.find(|it| it["command"].as_str().unwrap().contains(command));
        found.unwrap_or_else(|| panic!("{listed}"))["before"].as_str().unwrap().to_owned()
    };
    let restore = |command: &str, more: &[&str]| {
        let words = ["restore", "--from", &archive, "--in-place", "--only-missing", "--at"];
        node.tool(&[&words[..], &[before(command).as_str()], more].concat())
    };
    assert!(node.process.output().matches("UNLINK").count() < 10, "a series needs few notes");
    assert!(before("größe") <= before("UNLINK"));
    refused(restore("FLUSHALL", &["--prefix", "h:*"]), "not a pattern");
    let warnings = json(restore("FLUSHALL", &[]))["warnings"].to_string();
    assert!(warnings.contains("--namespace 1-15"), "{warnings}");
    json(restore("FLUSHALL", &["--namespace", "0-15"]));
    assert_eq!(send(&mut node.database("3"), "GET three"), "3");
    assert_eq!(json(restore("UNLINK", &[]))["namespaces"][0]["created"], 1_000);
}

#[test]
fn a_restored_copy_gets_its_replicas_and_is_not_merged_with_a_peers_old_one() {
    let _machine = busy();
    let dir = tempfile::tempdir().unwrap();
    let backup = path(&dir, "backup");
    let demo = Demo::start(&["--partitions", "1", "--rtt", "2ms"]);
    let at_east = |words: &[&str]| demo.tool(&[words, &["--cluster", "east"]].concat());
    demo.moves_home(&["namespace", "home", "0", "east"]);
    send(&mut demo.redis("east", 0), "RPUSH list a b c");
    demo.redis("west", 0).becomes(&["LLEN", "list"], "3");
    json(at_east(&["backup", "--out", &backup, "--json"]));
    for line in
        ["namespace create cache --replicas 1 --partitions 1", "namespace drop default --yes"]
    {
        assert!(at_east(&Vec::from_iter(line.split(' '))).status.success(), "{line}");
    }
    let warnings = json(at_east(&["restore", "--from", &backup, "--json"]))["warnings"].to_string();
    assert!(warnings.contains("flotilla namespace home default east"), "{warnings}");
    let listed = &json(demo.tool(&["namespace", "list", "--json"]))[0]["namespaces"][1];
    assert!(listed["name"] == "default" && listed["replicas"] == 3, "{listed}");
    refused(
        at_east(&["namespace", "sync", "default"]),
        "save it first: `flotilla backup --cluster east --namespace default",
    );
    assert!(at_east(&["namespace", "sync", "default", "--force", "--dry-run"]).status.success());
    demo.stop();
}

/// The settings, users, indexes and keys of all namespaces in a region.
fn everything(demo: &Demo, cluster: &str, namespaces: &[&str]) -> Json {
    let each = namespaces.iter().map(|name| {
        let mut redis = select(demo.redis(cluster, 0), name);
        (contents(&mut redis), send(&mut redis, "FT._LIST"), send(&mut redis, "ACL LIST"))
    });
    // The column `size` depends on when the nodes flush.
    let list = demo.does(&["namespace", "list"]);
    let settings = list.lines().map(|line| {
        let mut cells = Vec::from_iter(line.split("  ").map(str::trim).filter(|it| !it.is_empty()));
        cells.remove(5);
        cells
    });
    serde_json::json!([Vec::from_iter(settings), Vec::from_iter(each)])
}

/// Archives two regions, destroys both, deploys them again and follows the manual.
pub fn rebuild_all_regions(shell: &Shell) {
    let (dir, lost) = (tempfile::tempdir().unwrap(), Demo::start(&TWO_REGIONS));
    for line in [
        "create jobs --colocated --replicas 1 --home virginia --publish mesh --cluster paris",
        "create jobs --colocated --replicas 1 --home virginia --publish mesh --cluster virginia",
        "create cache --partitions 2 --replicas 1 --route-prefix : --expiration local --cluster paris",
        "publish default mesh --cluster paris",
        "publish default mesh --cluster virginia",
        "alter default --max-size 2GiB --cluster paris",
        "alter default --max-size 2GiB --cluster virginia",
        "alter cache --max-size 1GiB --cluster paris",
    ] {
        lost.does(&Vec::from_iter(["namespace"].into_iter().chain(line.split(' '))));
    }
    let mut jobs = select(lost.redis("virginia", 0), "jobs");
    jobs.accepts(&["XADD", "s", "1-1", "f", "v"], LEVEL_UNKNOWN);
    fill_every_type(&mut jobs, 10, true);
    fill_every_type(&mut lost.redis("paris", 0), 10, false);
    send(&mut select(lost.redis("paris", 0), "cache"), "SET page:1 cached");
    send(&mut lost.redis("paris", 0), "FT.CREATE i ON HASH SCHEMA f2 TAG");
    send(&mut lost.redis("paris", 0), "ACL SETUSER app on >secret ~app:* +@read");
    lost.verify_equal();
    // PD copies libraries by itself, and `verify` compares only keys.
    eventually("the library of `jobs` has followed its data", || {
        let libraries = send(&mut select(lost.redis("paris", 0), "jobs"), "FUNCTION LIST");
        ensure(libraries.contains("answer"), libraries)
    });
    let (all, synced) = (["default", "jobs", "cache"], ["default", "jobs"]);
    let expected = [everything(&lost, "paris", &all), everything(&lost, "paris", &synced)];
    let line = "flotilla backup --cluster paris --out s3://backups/paris --follow";
    let arguments = shell.arguments(&lost, line);
    let arguments = Vec::from_iter(arguments.iter().map(String::as_str));
    let mut archiver =
        Process::start_program(Path::new("env"), &arguments, &dir.path().join("log"));
    wait_until_restorable(
        || shell.run(&lost, "flotilla backup --list s3://backups/paris --json"),
        moment(),
    );
    let rebuild = "flotilla restore --from s3://backups/paris --rebuild --json";
    refused(shell.run(&lost, rebuild), "nothing was changed");
    archiver.kill();
    lost.stop();

    let new = Demo::start(&TWO_REGIONS);
    shell.follow_manual(&new, "## Rebuild all regions");
    assert_eq!(everything(&new, "paris", &all), expected[0]);
    assert_eq!(everything(&new, "virginia", &synced), expected[1]);
    let pop = |cluster| select(new.redis(cluster, 0), "jobs").try_call(&["LPOP", "list"]);
    assert!(pop("paris").unwrap_err().starts_with("READONLY") && pop("virginia").is_ok());
    send(&mut new.redis("paris", 0), "ACL DELUSER app");
    send(&mut new.redis("paris", 0), "FT.DROPINDEX i");
    new.does(&["namespace", "publish", "default", "local", "--cluster", "paris"]);
    let changed = everything(&new, "paris", &["default"]);
    assert_eq!(json(shell.run(&new, rebuild))["changed"], false);
    assert_eq!(everything(&new, "paris", &["default"]), changed);
    new.stop();
}

#[test]
fn all_regions_are_rebuilt_from_a_directory() {
    let _machine = light();
    let dir = tempfile::tempdir().unwrap();
    rebuild_all_regions(&Shell { variables: Vec::new(), archive: path(&dir, "archive") });
}

#[test]
fn an_interrupted_rebuild_is_a_problem_until_it_is_resumed_or_abandoned() {
    let _machine = busy();
    let dir = tempfile::tempdir().unwrap();
    let (backup, partial) = (path(&dir, "backup"), path(&dir, "partial"));
    let demo = Demo::start_colocated(&["--datacenters", "paris", "--nodes", "1"]);
    let mut redis = demo.redis("paris", 0);
    fill_mixed(&mut redis, 30_000);
    demo.does(&["backup", "--out", &backup]);
    let rebuild = ["restore", "--from", &backup, "--rebuild"];
    for ending in [&["restore", "--rollback"][..], &rebuild] {
        send(&mut redis, "FLUSHDB");
        let words = [&rebuild[..], &["--state", &demo.state]].concat();
        kill_once_it_writes(&words, &mut redis);
        status_names_an_unfinished_restore(&demo);
        refused(demo.tool(&["backup", "--namespace", "0", "--out", &partial]), "has not finished");
        demo.does(ending);
        demo.does(&["status", "--wait"]);
    }
    assert_eq!(send(&mut redis, "DBSIZE"), "30000");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_forced_rebuild_keeps_a_key_that_only_a_peer_has_and_warns_of_a_missing_home() {
    let _machine = light();
    let dir = tempfile::tempdir().unwrap();
    let (plain, homed) = (path(&dir, "plain"), path(&dir, "homed"));
    let demo = Demo::start_colocated(&TWO_REGIONS);
    let (mut paris, mut virginia) = (demo.redis("paris", 0), demo.redis("virginia", 0));
    let back_up =
        |out| demo.does(&["backup", "--cluster", "paris", "--namespace", "0", "--out", out]);
    send(&mut paris, "MSET k old other old");
    demo.verify_equal();
    back_up(&plain);
    send(&mut paris, "FLUSHDB");
    demo.verify_equal();
    demo.ctl(&["cut", "virginia", "paris"]);
    send(&mut virginia, "SET k new");
    // A rebuild waits only for a link that is known to be down.
    demo.link_becomes("virginia", "is down", |link| link["state"] == "disconnected");
    let words = ["restore", "--from", &plain, "--rebuild", "--force", "--state", &demo.state];
    let mut rebuild = Process::start(&words, &dir.path().join("log"));
    status_names_an_unfinished_restore(&demo);
    assert_eq!(send(&mut paris, "DBSIZE"), "0");
    demo.ctl(&["heal"]);
    let status = rebuild.wait();
    assert!(status.success(), "{}", rebuild.output());
    demo.verify_equal();
    assert_eq!(send(&mut virginia, "MGET k other"), "new old");

    demo.moves_home(&["namespace", "home", "0", "virginia"]);
    back_up(&homed);
    demo.stop();
    let alone = Demo::start_colocated(&["--datacenters", "paris", "--nodes", "1"]);
    let output = alone.tool(&["restore", "--from", &homed, "--rebuild"]);
    let warning = "was `virginia`, which is fenced or not linked with `paris`, so `paris` becomes";
    assert!(
        output.status.success() && output_text(&output).contains(warning),
        "{}",
        output_text(&output)
    );
    alone.stop();
}

//! Backups, archives and exports of a source that is incomplete, stale or replaced.

use super::archive::caught_up;
use super::bad_input::interrupt_restore;
use super::data::fill_every_type;
use crate::harness::{
    Demo, Node, Process, eventually, fill, flotilla, json, light, moment, output_text, path,
    refused, select, send, words,
};
use flotilla_backup::archive::Catalog;
use flotilla_base::clock::wall_ms;
use serde_json::Value as Json;
use std::path::Path;
use std::process::Output;
use tempfile::TempDir;

const ONE_SHOT_TOOLS: [&str; 3] = ["backup", "export --format jsonl", "export --format rdb"];

pub(super) fn exits_with(process: &mut Process, why: &str) {
    let ended = process.wait();
    assert!(ended.code() == Some(1) && process.output().contains(why), "{}", process.output());
}

/// Waits until a process has logged this text.
pub fn logs(process: &Process, text: &str) {
    eventually(text, || {
        process.output().contains(text).then_some(()).ok_or_else(|| process.output())
    });
}

fn list(archive: &str) -> Json {
    eventually("the archive is listed", || {
        let output = flotilla(&["backup", "--list", archive, "--json"]);
        serde_json::from_slice(&output.stdout).map_err(|_| output_text(&output))
    })
}

fn newest_base_becomes(archive: &str, is_so: impl Fn(&Json) -> bool) {
    eventually("a new base is complete", || {
        let listed = list(archive);
        listed["bases"]
            .as_array()
            .unwrap()
            .last()
            .is_some_and(&is_so)
            .then_some(())
            .ok_or(listed.to_string())
    });
}

/// The value of the first `--at` in a piece of advice.
fn advised_time(text: &str) -> &str {
    let (_, rest) = text.split_once("--at ").unwrap_or_else(|| panic!("{text}"));
    &rest[..=rest.find('Z').unwrap()]
}

/// The number of keys that a restore of `default` brings.
fn restored_keys(from: &str) -> String {
    let node = Node::ready();
    json(node.tool(&["restore", "--from", from, "--namespace", "0"]));
    send(&mut node.database("0"), "DBSIZE")
}

/// Runs the data tools against one source.
struct Tools {
    dir: TempDir,
    source: Vec<String>,
}

impl Tools {
    fn new(source: &[&str]) -> Tools {
        let source = source.iter().map(|word| (*word).to_owned()).collect();
        Tools { dir: tempfile::tempdir().unwrap(), source }
    }

    fn of_west(demo: &Demo) -> Tools {
        Tools::new(&["--state", &demo.state, "--cluster", "west"])
    }

    fn arguments<'a>(&'a self, line: &'a str, out: &'a str) -> Vec<&'a str> {
        line.split(' ')
            .chain(["--out", out])
            .chain(self.source.iter().map(String::as_str))
            .collect()
    }

    fn run(&self, line: &str, out: &str) -> Output {
        flotilla(&self.arguments(line, &path(&self.dir, out)))
    }

    fn start(&self, line: &str, out: &str) -> Process {
        let (line, out) = (format!("{line} --follow --interval 100ms"), path(&self.dir, out));
        Process::start(&self.arguments(&line, &out), format!("{out}.log").as_ref())
    }

    /// An archive that prunes at once, its writer and an exporter, when both have caught up.
    fn followers(&self) -> (String, [Process; 2]) {
        let archiver = self.start("backup --base-every 1s --keep 1s", "archive");
        let (exporter, archive) = (self.start("export", "export"), path(&self.dir, "archive"));
        caught_up(&archive);
        logs(&exporter, "a snapshot is complete");
        (archive, [archiver, exporter])
    }

    /// Waits until each tool ends with this code and text, and checks that a new archive logs it.
    fn all_say(&self, code: i32, text: &str) {
        let fresh = || rand::random::<u64>().to_string();
        for tool in ONE_SHOT_TOOLS {
            eventually(&format!("`{tool}` says `{text}`"), || {
                let output = self.run(tool, &fresh());
                let is_so =
                    output.status.code() == Some(code) && output_text(&output).contains(text);
                is_so.then_some(()).ok_or_else(|| output_text(&output))
            });
        }
        let out = fresh();
        let (archiver, archive) = (self.start("backup", &out), path(&self.dir, &out));
        logs(&archiver, text);
        if code == 0 {
            newest_base_becomes(&archive, |_| true);
        }
        let listed = list(&archive);
        assert_eq!(listed["bases"][0].is_null(), code != 0, "{listed}");
    }
}

/// Removes what release 0.2.0 did not record from a catalog.
fn as_released(archive: &str) {
    let file = Path::new(archive).join("archive.json");
    let catalog: Catalog = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    let catalog = Catalog { directories: Default::default(), settings: None, ..catalog };
    std::fs::write(file, flotilla_backup::to_json(&catalog)).unwrap();
}

#[test]
fn a_cluster_that_is_deployed_again_does_not_continue_the_old_archive() {
    let _machine = light();
    let demo = Demo::start(&words("--datacenters west --nodes 1 --partitions 1"));
    let tools = Tools::of_west(&demo);
    fill(&mut demo.redis("west", 0), 0..100, 1000);
    json(tools.run("backup --json", "backup"));
    refused(tools.run("backup --verify", "backup"), "no new backup was taken");
    let (archive, mut followers) = tools.followers();
    followers[0].kill();
    as_released(&archive);
    followers[0] = tools.start("backup --keep 1s", "archive");
    caught_up(&archive);

    demo.wipe_west();
    followers.iter_mut().for_each(|it| exits_with(it, "another history"));
    refused(tools.run("backup --if-missing", "backup"), "another history");
    refused(tools.run("export", "export"), "another cluster");
    refused(tools.run("backup --follow --dry-run", "archive"), "another history");
    as_released(&archive);
    exits_with(&mut tools.start("backup --keep 1s", "archive"), "an earlier cluster");
    assert_eq!(
        (restored_keys(&archive).as_str(), &list(&archive)["gaps"][0]),
        ("100", &Json::Null)
    );
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn an_unfinished_restore_is_left_out_and_the_other_namespaces_are_copied() {
    let _machine = light();
    let node = Node::ready();
    fill_every_type(&mut node.database("0"), 2_500, true);
    node.database("1");
    let all = Tools::new(&["--node", &node.address]);
    let target = Tools::new(&["--node", &node.address, "--namespace", "1"]);
    let [backup, old, new] = ["backup", "old", "new"].map(|name| path(&all.dir, name));
    json(all.run("backup --namespace 0 --json", "backup"));
    let (_old, mut exporter) = (all.start("backup", "old"), target.start("export", "export"));
    logs(&exporter, "a snapshot is complete");
    assert!(exporter.terminate().success());
    caught_up(&old);

    interrupt_restore(&node, &backup, "1");
    let during = moment().to_string();
    target.all_say(1, "a restore into it has not finished");
    refused(target.run("export", "export"), "has not finished");
    refused(all.run("backup", "others"), "namespace `1`");
    assert_eq!(restored_keys(&path(&all.dir, "others")), send(&mut node.database("0"), "DBSIZE"));
    let _new = all.start("backup", "new");
    let until = &caught_up(&new)["bases"][0]["namespaces_until"];
    assert!(until["default"].is_string() && until["1"].is_null(), "{until}");

    json(node.tool(&["restore", "--from", &backup, "--into", "1"]));
    newest_base_becomes(&new, |base| base["namespaces_until"]["1"].is_string());
    caught_up(&old);
    let restore = ["restore", "--from", &old, "--namespace", "1", "--into", "2", "--dry-run"];
    refused(node.tool(&[&restore[..], &["--at", &during]].concat()), "is incomplete");
    json(node.tool(&restore));
}

fn is_refused_after_a_wipe(demo: &Demo, tools: &Tools) {
    demo.wipe_west();
    tools.all_say(1, "was wiped or restored");
    assert!(
        json(tools.run("backup --allow-incomplete --json", "forced"))["warnings"][0].is_string()
    );
}

fn is_copied_after_a_rejoin(demo: &Demo, tools: &Tools, keys: &str) {
    demo.does(&words("link rejoin west --timeout 90s"));
    json(tools.run("backup --json", "whole"));
    assert_eq!(restored_keys(&path(&tools.dir, "whole")), keys);
}

#[test]
fn a_wiped_region_is_not_copied_until_it_has_rejoined() {
    let _machine = light();
    let demo = Demo::start(&words("--nodes 1 --partitions 1 --rtt 2ms"));
    let tools = Tools::of_west(&demo);
    fill(&mut demo.redis("west", 0), 0..10, 1000);
    demo.verify_equal();
    is_refused_after_a_wipe(&demo, &tools);
    is_copied_after_a_rejoin(&demo, &tools, "10");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_stale_region_is_copied_with_a_warning_and_a_rewinding_one_is_not() {
    let _machine = light();
    let demo = Demo::start(&words("--nodes 1 --partitions 1 --rtt 10ms"));
    let tools = Tools::of_west(&demo);
    demo.moves_home(&words("namespace home 0 east"));
    fill(&mut demo.redis("east", 0), 0..100, 1000);
    demo.verify_equal();
    assert!(json(tools.run("backup --json", "current"))["warnings"][0].is_null());
    demo.ctl(&words("cut east west"));
    tools.all_say(0, "has the writes of `east` only up to");
    demo.ctl(&["heal"]);
    demo.verify_equal();
    demo.moves_home(&words("switchover --to west"));
    let (archive, mut followers) = tools.followers();
    demo.ctl(&words("cut west east"));
    demo.moves_home(&words("failover --to east --force"));
    fill(&mut demo.redis("east", 0), 0..3000, 1000);
    demo.ctl(&words("wan east west --rate 500kbit"));
    demo.ctl(&["heal"]);
    tools.all_say(0, "`east` has fenced this cluster");

    let [out, log] = ["cut-off", "failback"].map(|name| path(&tools.dir, name));
    let _failback =
        Process::start(&["failback", "--out", &out, "--state", &demo.state], log.as_ref());
    tools.all_say(1, "its rewind to a peer's copy has not finished");
    followers.iter().for_each(|it| logs(it, "has not finished"));
    assert_eq!(restored_keys(&archive), "100");
    demo.ctl(&words("wan east west --rate none"));
    caught_up(&archive);
    // The archiver would prune the base that a slow restore is reading.
    followers[0].kill();
    assert_eq!(restored_keys(&archive), "3000");
    logs(&followers[1], "records=3");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_stale_backup_without_a_home_keeps_its_warning() {
    let _machine = light();
    let demo = Demo::start(&words("--nodes 1 --partitions 1 --rtt 10ms"));
    let tools = Tools::of_west(&demo);
    fill(&mut demo.redis("east", 0), 0..10, 1000);
    demo.verify_equal();
    demo.ctl(&words("cut east west"));
    let backup = eventually("a backup warns", || {
        let name = rand::random::<u64>().to_string();
        let text = output_text(&tools.run("backup", &name));
        text.contains("is stale").then(|| path(&tools.dir, &name)).ok_or(text)
    });
    let node = Node::ready();
    let restored = node.tool(&["restore", "--from", &backup, "--namespace", "0"]);
    for text in [output_text(&restored), list(&backup).to_string()] {
        assert!(text.contains("it may lack the writes of another cluster after"), "{text}");
    }
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn an_idle_region_is_not_stale_and_one_from_an_older_copy_is_not_copied() {
    let _machine = light();
    let demo = Demo::start(&words("--nodes 1 --partitions 1 --rtt 10ms"));
    let tools = Tools::of_west(&demo);
    fill(&mut demo.redis("east", 0), 0..10, 1000);
    demo.verify_equal();
    eventually("the safe time is older than a stale copy's", || {
        let status = demo.tool(&words("status --json"));
        let status: Json =
            serde_json::from_slice(&status.stdout).map_err(|_| output_text(&status))?;
        let mut clusters = status["clusters"].as_array().into_iter().flatten();
        let west = clusters.find(|it| it["map"]["name"] == "west").ok_or("west is silent")?;
        let times = &west["health"]["safe_times"];
        let age_ms = times[0]["received_ms"].as_u64().map(|ms| wall_ms().saturating_sub(ms));
        (age_ms > Some(11_000)).then_some(()).ok_or(times.to_string())
    });
    assert!(json(tools.run("backup --json", "idle"))["warnings"][0].is_null());
    let archiver = tools.start("backup", "archive");
    caught_up(&path(&tools.dir, "archive"));
    assert!(!archiver.output().contains("stale"), "{}", archiver.output());
    drop(archiver);

    demo.copy_west();
    fill(&mut demo.restart_west(), 0..100, 1000);
    demo.verify_equal();
    demo.restore_west();
    demo.restart_west();
    tools.all_say(1, "was wiped or restored");
    is_copied_after_a_rejoin(&demo, &tools, "100");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_region_that_was_wiped_rejoins_or_gets_its_first_sync_is_not_copied() {
    let _machine = light();
    let demo = Demo::start(&words("--nodes 1 --partitions 1 --rtt 10ms"));
    let tools = Tools::of_west(&demo);
    fill(&mut demo.redis("west", 0), 0..3000, 1000);
    demo.verify_equal();
    demo.ctl(&words("wan east west --rate 300kbit"));
    is_refused_after_a_wipe(&demo, &tools);
    demo.tool(&words("link rejoin west --timeout 5s"));
    tools.all_say(1, "has not finished");
    refused(tools.run("backup", "rejoining"), "its rejoin has not finished");
    demo.ctl(&words("wan east west --rate none"));
    is_copied_after_a_rejoin(&demo, &tools, "3000");

    demo.ctl(&words("wan east west --rate 300kbit"));
    demo.does(&words("namespace drop default --yes --cluster west"));
    demo.does(&words(
        "namespace create default --synced --partitions 1 --replicas 1 --cluster west",
    ));
    tools.all_say(1, "its first");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn an_archive_names_what_a_drop_a_dead_node_and_a_forced_recovery_have_left_behind() {
    let _machine = light();
    let demo = Demo::start(&words("--datacenters west --nodes 3 --partitions 1"));
    let tools = Tools::of_west(&demo);
    let archive = path(&tools.dir, "archive");
    let restore = |line: &str| {
        let node = Node::ready();
        let output = node.tool(&[&["restore", "--from", &archive], &words(line)[..]].concat());
        (json(output)["warnings"].to_string(), node)
    };
    let create = words("namespace create 1 --replicas 1 --partitions 3");
    demo.does(&create);
    fill(&mut select(demo.redis("west", 0), "1"), 0..10, 1000);
    let _archiver = tools.start("backup", "archive");
    caught_up(&archive);
    demo.does(&words("namespace drop 1 --yes"));
    demo.does(&create);
    newest_base_becomes(&archive, |it| {
        it["rows"].as_u64() < Some(10) && it["namespaces_until"]["1"].is_string()
    });
    let (warnings, _) = restore("--namespace 1");
    let (_, node) = restore(&format!("--namespace 1 --at {}", advised_time(&warnings)));
    assert_eq!(send(&mut node.database("1"), "DBSIZE"), "10");

    demo.ctl(&words("kill west-n1"));
    let mut redis = demo.redis("west", 1);
    redis.becomes(&words("SET late v"), "OK");
    eventually("the restore names the later data", || {
        let (warnings, _) = restore("--dry-run");
        warnings.contains("`default` has later data").then_some(()).ok_or(warnings)
    });
    // A new user starts a base, which must not wait for the dead namespace.
    send(&mut redis, "ACL SETUSER app on");
    newest_base_becomes(&archive, |base| base["namespaces_until"]["1"].is_null());
    assert!(restore("--dry-run").0.contains("--namespace 1 --at"));
    let (partial, export) = std::thread::scope(|scope| {
        let export = scope.spawn(|| tools.run("export --namespace 1", "export"));
        (tools.run("backup", "partial"), export.join().unwrap())
    });
    assert_eq!(
        [partial.status.code(), export.status.code()],
        [Some(3); 2],
        "{}",
        output_text(&partial)
    );
    assert_eq!(restored_keys(&path(&tools.dir, "partial")), "1");

    ["kill west-n2", "kill west-n3", "restart west-n1"]
        .iter()
        .for_each(|it| drop(demo.ctl(&words(it))));
    let plan = demo
        .does_when_possible(&words("member force-recover west-n2 west-n3 --recreate-empty --yes"));
    redis = demo.redis("west", 0);
    redis.becomes(&words("GET late"), "nil");
    caught_up(&archive);
    let advice = plan.lines().find(|line| line.contains("--namespace default")).expect(&plan);
    demo.does(&["restore", "--from", &archive, "--in-place", "--at", advised_time(advice)]);
    assert_eq!(send(&mut redis, "GET late"), "v");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn followers_go_on_after_the_authority_is_replaced() {
    let _machine = light();
    let demo = Demo::start(&words("--datacenters west --nodes 1 --partitions 1"));
    let (tools, west) = (Tools::of_west(&demo), demo.cluster("west"));
    let (archive, followers) = tools.followers();
    let [authority, out] = ["authority", "issued"].map(|name| path(&tools.dir, name));
    assert!(flotilla(&["cert", "authority", "--out", &authority]).status.success());
    demo.ctl(&words("kill west"));
    for (role, name) in [("pd", "west-pd"), ("node", "west-n1"), ("client", "demo")] {
        let line = format!("cert issue --cluster {} --role {role} --name {name}", west["id"]);
        let output =
            flotilla(&[&words(&line)[..], &["--authority", &authority, "--out", &out]].concat());
        assert!(output.status.success(), "{}", output_text(&output));
        let config =
            || toml::from_str::<Json>(&std::fs::read_to_string(demo.config(name)).unwrap());
        let files = if role == "client" {
            west["client"].clone()
        } else {
            config().unwrap()["tls"].clone()
        };
        let stem = format!("{role}-{name}");
        for (key, stem, ending) in
            [("ca", "ca", "pem"), ("cert", &stem, "pem"), ("key", &stem, "key")]
        {
            std::fs::copy(format!("{out}/{stem}.{ending}"), files[key].as_str().unwrap()).unwrap();
        }
    }
    fill(&mut demo.restart_west(), 0..10, 1000);
    followers.iter().for_each(|it| logs(it, "reloaded the certificates"));
    caught_up(&archive);
    assert_eq!(restored_keys(&archive), "10");
    demo.stop();
}

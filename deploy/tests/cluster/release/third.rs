//! Release 0.3.0, at format level 3. The tests of exports resume those that it wrote.

use super::fixture::{Namespace, Step, call, holds, replays, unpack};
use super::{connect, has_settings, is_restored, standalone_opens_whole, verified_backups};
use crate::backup::{Node, json, path};
use crate::harness::{
    Demo, PATIENCE, Process, busy, eventually, flotilla, free_ports, light, metric, said,
};
use serde::Deserialize;
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};

const CLUSTERS: [&str; 2] = ["east", "west"];

#[derive(Deserialize)]
struct Clusters {
    arguments: Vec<String>,
    namespaces: BTreeMap<String, Namespace>,
    /// By cluster; see [`has_settings`].
    settings: BTreeMap<String, Vec<String>>,
    /// Uses the functions and users, which both clusters changed during the partition.
    definitions: Vec<Step>,
    /// Reads of concurrent writes to database 2, each with the replies that a merge may give.
    contested: Vec<(Vec<String>, Vec<Json>)>,
    /// Fields of the failover status of `jobs`.
    policy: BTreeMap<String, Json>,
    cut_off: CutOff,
    later: BTreeMap<String, NewWrites>,
    /// By namespace: what one cluster after the other adds to the stored values.
    turns: BTreeMap<String, Vec<(String, Vec<Step>)>>,
    /// A change of a function, and calls that show it.
    redefined: (Vec<Step>, Vec<Step>),
    after_takeover: Vec<Step>,
}

/// The result of applying east's cut-off writes to database 3.
#[derive(Deserialize)]
struct CutOff {
    already_applied: u64,
    /// Namespace, key, reason and amount.
    skipped: Vec<[Json; 4]>,
    after: Namespace,
}

#[derive(Deserialize)]
struct NewWrites {
    writes: Vec<Step>,
    reads_after_writes: Vec<Step>,
}

#[derive(Deserialize)]
struct Backups {
    namespaces: BTreeMap<String, Namespace>,
    settings: Vec<String>,
    users: Vec<Step>,
    homes: BTreeMap<String, String>,
    /// Database 1 at `earlier_ms`, before its flush.
    earlier: Namespace,
    earlier_ms: u64,
}

impl Clusters {
    fn converge(&self, demo: &Demo) {
        demo.verify_equal();
        await_definitions(demo);
        for cluster in CLUSTERS {
            for (name, namespace) in &self.namespaces {
                holds(&mut connect(demo, cluster, name), namespace);
            }
            has_settings(demo, cluster, &self.settings[cluster]);
        }
        // These steps write a key, so they follow the comparison of both clusters.
        for cluster in CLUSTERS {
            replays(&mut demo.redis(cluster, 0), &self.definitions);
        }
        let mut both = CLUSTERS.map(|cluster| connect(demo, cluster, "2"));
        for (command, allowed) in &self.contested {
            let words = Vec::from_iter(command.iter().map(String::as_str));
            let [east, west] = both.each_mut().map(|redis| call(redis, &words));
            assert!(east == west && allowed.contains(&east), "{words:?}: {east} and {west}");
        }
    }

    fn keep_their_automatic_home(&self, demo: &Demo) {
        await_health(demo);
        let status = json(demo.tool(&["status", "--json"]));
        for cluster in CLUSTERS {
            let all = status["failover"][cluster]["namespaces"].as_array().unwrap();
            let automatic = Vec::from_iter(all.iter().filter(|it| it["automatic"] == true));
            let [jobs] = automatic[..] else { panic!("{cluster}: {all:?}") };
            assert_eq!(jobs["namespace"], "jobs");
            for (field, value) in &self.policy {
                assert_eq!(jobs[field], *value, "{cluster}: {field}");
            }
            let voters = jobs["voters"].as_array().unwrap().iter();
            let names = BTreeSet::from_iter(voters.map(|it| it["name"].as_str().unwrap()));
            assert_eq!(names, BTreeSet::from(["east", "west", "witness"]));
        }
        has_home(demo, "jobs", "west");
    }

    fn apply_cut_off_writes(&self, demo: &Demo, file: &str) {
        let output = demo.tool(&["cut-off", "apply", "--json", file]);
        assert_eq!(output.status.code(), Some(8), "a key is skipped: {}", said(&output));
        let report: Json = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(report["already_applied"], self.cut_off.already_applied);
        let fields =
            |it: &Json| ["namespace", "key", "reason", "amount"].map(|name| it[name].clone());
        let skipped = Vec::from_iter(report["skipped"].as_array().unwrap().iter().map(fields));
        assert_eq!(skipped, self.cut_off.skipped);
        demo.verify_equal();
        for cluster in CLUSTERS {
            holds(&mut connect(demo, cluster, "3"), &self.cut_off.after);
        }
    }

    fn replicate_new_writes(&self, demo: &Demo) {
        for (name, later) in &self.later {
            replays(&mut connect(demo, "west", name), &later.writes);
        }
        for turn in 0..self.turns["default"].len() {
            for (name, turns) in &self.turns {
                let (cluster, additions) = &turns[turn];
                replays(&mut connect(demo, cluster, name), additions);
            }
            demo.verify_equal();
        }
        for (name, later) in &self.later {
            replays(&mut connect(demo, "east", name), &later.reads_after_writes);
        }
        let (change, calls) = &self.redefined;
        replays(&mut demo.redis("west", 0), change);
        await_definitions(demo);
        replays(&mut demo.redis("east", 0), calls);
    }

    fn fail_over(&self, demo: &Demo) {
        connect(demo, "west", "jobs").call(&["SET", "last", "1"]);
        await_health(demo);
        let mut east = connect(demo, "east", "jobs");
        demo.ctl(&["kill", "west"]);
        east.becomes(&["SET", "home", "east"], "OK");
        replays(&mut east, &self.after_takeover);
    }
}

fn await_health(demo: &Demo) {
    demo.does(&["status", "--wait", "--timeout", "60s"]);
}

fn await_definitions(demo: &Demo) {
    eventually("both clusters have the same definitions", || {
        let output = demo.tool(&["definitions", "diff"]);
        output.status.success().then_some(()).ok_or_else(|| said(&output))
    });
}

/// Both clusters direct clients to `home`, and the other one refuses writes.
fn has_home(demo: &Demo, namespace: &str, home: &str) {
    let address = demo.cluster(home)["nodes"][0]["resp"].as_str().unwrap().replace(':', " ");
    for cluster in CLUSTERS {
        let mut redis = connect(demo, cluster, namespace);
        redis.becomes(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", namespace], &address);
        if cluster != home {
            let refusal = redis.try_call(&["SET", "k", "v"]).unwrap_err();
            assert!(refusal.starts_with("READONLY"), "{namespace}: {refusal}");
        }
    }
}

#[test]
fn a_standalone_directory_of_the_third_release_opens_whole() {
    standalone_opens_whole("0.3.0/standalone");
}

#[test]
fn linked_clusters_of_the_third_release_open_whole_converge_and_fail_over() {
    let _machine = busy();
    let temp = tempfile::tempdir().unwrap();
    let clusters: Clusters = unpack("0.3.0/demo", temp.path());
    let cut_off = path(&temp, "demo/data/east-pd/cut-off/cut-off-east.jsonl");
    let demo = Demo::start_in(temp, &Vec::from_iter(clusters.arguments.iter().map(String::as_str)));
    clusters.converge(&demo);
    clusters.keep_their_automatic_home(&demo);
    clusters.apply_cut_off_writes(&demo, &cut_off);
    clusters.replicate_new_writes(&demo);
    clusters.fail_over(&demo);
    demo.stop();
}

/// It runs without the clusters, from which it could learn the votes again.
#[test]
fn a_witness_of_the_third_release_keeps_its_votes() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let _: Json = unpack("0.3.0/demo", temp.path());
    let [authority, tls, file] = ["authority", "tls", "witness.toml"].map(|it| path(&temp, it));
    json(flotilla(&["cert", "authority", "--json", "--out", &authority]));
    let issue = "cert issue --json --cluster 3 --role witness --name witness".split(' ');
    json(flotilla(&Vec::from_iter(issue.chain(["--authority", &authority, "--out", &tls]))));
    let port = free_ports(2);
    let [rpc, http] = [port, port + 1].map(|port| format!("127.0.0.1:{port}"));
    let [ca, cert, key] =
        ["ca.pem", "pd-witness.pem", "pd-witness.key"].map(|it| format!("{tls}/{it}"));
    let config = json!({
        "name": "witness", "id": 3, "dir": path(&temp, "demo/data/witness"),
        "listen": { "rpc": rpc, "http": http },
        "tls": { "ca": ca, "cert": cert, "key": key },
    });
    std::fs::write(&file, toml::to_string(&config).unwrap()).unwrap();

    let mut witness = Process::start(&["witness", "--config", &file], &temp.path().join("log"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    eventually("the witness can vote on `jobs`", || {
        assert_eq!(witness.ended(), None);
        let ready = runtime.block_on(flotilla_net::http_client::get(&http, "/ready", PATIENCE));
        let can_vote = ready.is_ok_and(|answer| answer.is_ok())
            && metric(&config["listen"], "flotilla_witness_namespaces") == [1.0];
        can_vote.then_some(()).ok_or_else(|| witness.output())
    });
    assert!(witness.terminate().success(), "{}", witness.output());
}

#[test]
fn backups_of_the_third_release_rebuild_two_regions_and_undo_a_flush() {
    let _machine = busy();
    let temp = tempfile::tempdir().unwrap();
    let expected: Backups = unpack("0.3.0/backups", temp.path());
    let [backup, archive] = verified_backups(&temp);
    let demo = Demo::start(&["--nodes", "1", "--partitions", "2", "--rtt", "2ms"]);
    demo.does(&["restore", "--from", &backup, "--rebuild"]);
    demo.verify_equal();
    for cluster in CLUSTERS {
        for (name, namespace) in &expected.namespaces {
            is_restored(connect(&demo, cluster, name), namespace);
        }
        has_settings(&demo, cluster, &expected.settings);
    }
    // These steps write a key, so they follow the comparison of both clusters.
    for cluster in CLUSTERS {
        replays(&mut demo.redis(cluster, 0), &expected.users);
    }
    for (name, home) in &expected.homes {
        has_home(&demo, name, home);
    }

    let undo = "restore --in-place --namespace 1 --cluster west --force".split(' ');
    let at = expected.earlier_ms.to_string();
    demo.does(&Vec::from_iter(undo.chain(["--from", &archive, "--at", &at])));
    demo.verify_equal();
    for cluster in CLUSTERS {
        is_restored(connect(&demo, cluster, "1"), &expected.earlier);
    }
    demo.stop();
}

#[test]
fn an_archive_of_the_third_release_lists_its_flush_and_restores_whole() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let expected: Backups = unpack("0.3.0/backups", temp.path());
    let archive = path(&temp, "archive");
    let listed = json(flotilla(&["backup", "--list", &archive, "--json"]));
    let [flush] = &listed["deletions"].as_array().unwrap()[..] else { panic!("{listed}") };
    assert!(flush["command"] == "FLUSHDB" && flush["namespaces"] == json!(["1"]), "{flush}");

    let node = Node::ready();
    for (number, (name, namespace)) in expected.namespaces.iter().enumerate() {
        let into = (number + 4).to_string();
        let redis = node.database(&into);
        json(node.tool(&["restore", "--from", &archive, "--namespace", name, "--into", &into]));
        is_restored(redis, namespace);
    }
}

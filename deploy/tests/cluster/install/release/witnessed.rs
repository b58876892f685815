//! Checks of two stored clusters with a witness, from release 0.3.0 on.

use super::fixture::{Namespace, Step, holds, replays, unpack};
use super::{connect, has_settings};
use crate::harness::{
    Demo, Process, eventually, flotilla, free_ports, http_get, json, light, metric, output_text,
    path,
};
use serde::Deserialize;
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};

pub const CLUSTERS: [&str; 2] = ["east", "west"];
pub const CUT_OFF_FILE: &str = "demo/data/east-pd/cut-off/cut-off-east.jsonl";

/// Fields of a namespace's failover status.
pub type Policy = BTreeMap<String, Json>;

#[derive(Deserialize)]
pub struct Clusters {
    pub arguments: Vec<String>,
    namespaces: BTreeMap<String, Namespace>,
    /// By cluster; see [`has_settings`].
    settings: BTreeMap<String, Vec<String>>,
    /// Uses the functions and users, which both clusters changed during the partition.
    definitions: Vec<Step>,
    pub policy: Policy,
    cut_off: CutOff,
    later: BTreeMap<String, NewWrites>,
    /// By namespace: what one cluster after the other adds to the stored values.
    turns: BTreeMap<String, Vec<(String, Vec<Step>)>>,
    /// A change of a function, and calls that show it.
    redefined: (Vec<Step>, Vec<Step>),
    pub after_takeover: Vec<Step>,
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
pub struct NewWrites {
    pub writes: Vec<Step>,
    pub reads_after_writes: Vec<Step>,
}

impl Clusters {
    pub fn converge(&self, demo: &Demo) {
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
    }

    pub fn apply_cut_off_writes(&self, demo: &Demo, file: &str) {
        let output = demo.tool(&["cut-off", "apply", "--json", file]);
        assert_eq!(output.status.code(), Some(8), "a key is skipped: {}", output_text(&output));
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

    pub fn replicate_new_writes(&self, demo: &Demo) {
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
}

pub fn await_health(demo: &Demo) {
    demo.does(&["status", "--wait", "--timeout", "60s"]);
}

fn await_definitions(demo: &Demo) {
    eventually("both clusters have the same definitions", || {
        let output = demo.tool(&["definitions", "diff"]);
        output.status.success().then_some(()).ok_or_else(|| output_text(&output))
    });
}

/// Both clusters direct clients to `home`, and the other one refuses writes.
pub fn has_home(demo: &Demo, namespace: &str, home: &str) {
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

/// Both clusters have this policy for exactly these namespaces, which fail over together.
pub fn has_automatic_homes(demo: &Demo, namespaces: &[&str], policy: &Policy) {
    await_health(demo);
    let status = json(demo.tool(&["status", "--json"]));
    for cluster in CLUSTERS {
        let all = status["failover"][cluster]["namespaces"].as_array().unwrap();
        let automatic = Vec::from_iter(all.iter().filter(|it| it["automatic"] == true));
        let names = Vec::from_iter(automatic.iter().map(|it| it["namespace"].as_str().unwrap()));
        assert_eq!(names, namespaces, "{cluster}");
        for found in &automatic {
            for (field, value) in policy {
                assert_eq!(found[field], *value, "{cluster}: {field}");
            }
            let is_in_set = !found["set"].is_null() && found["set"] == automatic[0]["set"];
            assert!(is_in_set || namespaces.len() == 1, "{cluster}: {automatic:?}");
            let voters = found["voters"].as_array().unwrap().iter();
            let names = BTreeSet::from_iter(voters.map(|it| it["name"].as_str().unwrap()));
            assert_eq!(names, BTreeSet::from(["east", "west", "witness"]));
        }
    }
    for namespace in namespaces {
        has_home(demo, namespace, policy["home"].as_str().unwrap());
    }
}

/// The witness runs without the clusters, from which it could learn the votes again.
pub fn witness_keeps_its_votes(fixture: &str, namespaces: u32) {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let _: Json = unpack(fixture, temp.path());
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
    eventually("the witness can vote on its namespaces", || {
        assert_eq!(witness.ended(), None);
        let can_vote = http_get(&http, "/ready").is_ok_and(|(status, _)| status == 200)
            && metric(&config["listen"], "flotilla_witness_namespaces") == [f64::from(namespaces)];
        can_vote.then_some(()).ok_or_else(|| witness.output())
    });
    assert!(witness.terminate().success(), "{}", witness.output());
}

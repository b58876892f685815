//! `flotilla events` names who has changed what, and why a home has moved. `flotilla report` packs
//! that with the rest.

use crate::harness::{
    Demo, busy, ensure, eventually, flotilla, http_get, http_json, light, metric, output_text, run,
    send, succeeds, words,
};
use flotilla_net::pd_client::PdClient;
use flotilla_net::tls::{Tls, TlsFiles};
use flotilla_topology::api::{PdRequest, PdResponse, ScheduleRequest, UserTable};
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;
use std::process::Command;

const PASSWORD: &str = "hunter2-secret";

/// The events of some kinds, also while a cluster is silent.
fn events(demo: &Demo, kinds: &str) -> Vec<Json> {
    let output = demo.tool(&["events", "--json", "--kind", kinds]);
    let all: Json = serde_json::from_slice(&output.stdout).expect("JSON");
    all["events"].as_array().unwrap().clone()
}

/// Waits for an event whose text has all these parts.
fn event_with(demo: &Demo, kinds: &str, parts: &[&str]) -> Json {
    eventually(&format!("an event says {parts:?}"), || {
        let all = events(demo, kinds);
        let says =
            |it: &&Json| parts.iter().all(|part| it["text"].as_str().unwrap().contains(part));
        all.iter().find(says).cloned().ok_or_else(|| json!(all).to_string())
    })
}

/// One call of each method that changes a cluster. Most name nothing that exists.
fn calls_to_pd() -> Vec<Json> {
    let spec = json!({ "name": "no name", "partitions": 1, "replicas": 1, "synced": false });
    let named = |method: &str| json!({ "method": method, "name": "none", "dry_run": false });
    let with = |method: &str, more: Json| {
        let mut call = named(method);
        call.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        call
    };
    let recovery =
        json!({ "lost": ["none"], "logs": [], "recreate_empty": false, "dry_run": false });
    vec![
        with("create_namespace", json!({ "spec": spec })),
        named("drop_namespace"),
        with("create_namespace_with_options", json!({ "spec": spec, "options": {} })),
        named("sync_namespace"),
        with("create_home_namespace", json!({ "spec": spec, "options": {}, "home": "east" })),
        with("configure_namespace", json!({ "colocated": true })),
        with("set_home", json!({ "home": { "epoch": 1, "cluster": 1 } })),
        with("discard_cut_off", json!({ "cut_off_ms": 1 })),
        with("link", json!({ "peer": "none", "op": "fence" })),
        with("peer_live", json!({ "peer": 9 })),
        with("schedule", json!({ "request": ScheduleRequest::Cancel { operation: 99 } })),
        with("force_recover", json!({ "recovery": recovery })),
        named("replace_node"),
        named("remove_node"),
        named("remove_syncer"),
        named("remove_pd"),
        with("change_users", json!({ "changes": [] })),
        with("restore_users", json!({ "table": UserTable::default() })),
        named("reset_users"),
    ]
}

/// Sends each of [`calls_to_pd`] with the operator's certificate, and expects one event of it.
fn walk_the_calls_to_pd(demo: &Demo) {
    let reports = "register_node register_syncer node_heartbeat pd_heartbeat syncer_heartbeat \
                   node_leaves node_storage watch_map watch_assignments learner_ready renew_tenure \
                   get_users status";
    let (calls, east) = (calls_to_pd(), demo.cluster("east"));
    let unknown = serde_json::from_value::<PdRequest>(json!({ "method": "?" })).unwrap_err();
    let unknown = unknown.to_string();
    let methods = BTreeSet::from_iter(unknown.split('`').skip(3).step_by(2));
    let walked = calls.iter().map(|call| call["method"].as_str().unwrap());
    assert_eq!(methods, walked.chain(reports.split(' ')).collect());

    let file = |name: &str| east["client"][name].as_str().unwrap().into();
    let tls =
        Tls::load(&TlsFiles { ca: file("ca"), cert: file("cert"), key: file("key") }).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let address = east["pd"][0]["rpc"].as_str().unwrap().to_owned();
    let pd = runtime.block_on(async { PdClient::new(vec![address], tls) });
    for call in calls {
        let before = events(demo, "operator").len();
        let answer = runtime.block_on(pd.call(serde_json::from_value(call.clone()).unwrap()));
        let all = events(demo, "operator");
        assert_eq!(all.len(), before + 1, "{call}: {answer:?}");
        let is_done = all[before]["result"] == "done";
        let is_outdated = matches!(&answer, Ok(PdResponse::Users { applied: false, .. }));
        assert_eq!(is_done, answer.is_ok() && !is_outdated, "{call}: {answer:?}, {}", all[before]);
    }
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn every_administrative_call_leaves_a_lasting_record_of_its_caller() {
    let _machine = busy();
    let demo = Demo::start_colocated(&["--nodes", "1", "--witness"]);
    walk_the_calls_to_pd(&demo);

    demo.automate(&["--wait-regions", "1", "--strict"]);
    event_with(&demo, "operator", &["Set the failover of `default`", "--wait-regions 1 --strict"]);
    let backup = demo.file("backup").display().to_string();
    for (command, text) in [
        ("namespace create jobs --replicas 1", "Create namespace `jobs`."),
        ("namespace alter jobs --max-size 1GiB", "Limit namespace `jobs` to 1"),
        (&*format!("backup --namespace jobs --out {backup}"), ""),
        (
            &*format!("restore --from {backup} --into copy"),
            "Finish a restore into namespace `copy`.",
        ),
        ("namespace snapshot jobs", "Take Raft snapshots."),
        ("namespace drop jobs --yes", "Drop namespace `jobs`."),
        ("link pause 2", "Pause the link to `west`."),
        ("link resume west", "Resume the link to `west`."),
        (&*format!("user set ada on >{PASSWORD} ~* +@all"), "Set users."),
    ] {
        let (words, place) = (words(command), ["--cluster", "east", "--state", &demo.state]);
        let flags_at = if words[0] == "user" { 2 } else { words.len() };
        succeeds(&[&words[..flags_at], &place, &words[flags_at..]].concat());
        let event = eventually(&format!("{command} is done"), || {
            let mut all = events(&demo, "operator").into_iter();
            all.rfind(|it| it["text"].as_str().unwrap().contains(text) && it["result"] == "done")
                .ok_or(text.into())
        });
        assert!(event["caller"]["address"].as_str().unwrap().starts_with("127.0.0.1:"), "{event}");
        assert_ne!(event["caller"]["name"], "");
    }
    let pause = ["link", "pause", "west", "--cluster", "east", "--dry-run"];
    let before = events(&demo, "operator").len();
    demo.does(&pause);
    assert_eq!(events(&demo, "operator").len(), before, "a dry run is no event");

    let mut redis = demo.redis("east", 0);
    eventually("ada can log in", || redis.try_call(&["AUTH", "ada", PASSWORD]));
    send(&mut redis, "SELECT 3");
    let library = "#!lua name=lib\nredis.register_function('f', function() return 1 end)";
    redis.call(&["FUNCTION", "LOAD", library]);
    let mut wanted = vec!["`FUNCTION LOAD` in namespace `3`. lib".to_owned()];
    for (command, text) in [
        (&*format!("ACL SETUSER bob on >{PASSWORD}"), "`ACL SETUSER`. bob"),
        (&*format!("ACL DELUSER {}bob", "nobody ".repeat(99)), "`ACL DELUSER`. (1 affected) bob"),
        (&*format!("ACL SETUSER >{PASSWORD} off"), "`ACL SETUSER`. (redacted)"),
        ("ACL LOG RESET", "`ACL LOG`. RESET"),
        ("CONFIG SET timeout 900", "`CONFIG SET`. timeout 900"),
        (&*format!("CONFIG SET masterpassword {PASSWORD}"), "`CONFIG SET`. ERR"),
        ("CONFIG RESETSTAT", "`CONFIG RESETSTAT`."),
        ("SLOWLOG RESET", "`SLOWLOG RESET`."),
        ("LATENCY RESET", "`LATENCY RESET`."),
        ("CLIENT KILL ID 999999", "`CLIENT KILL`. (0 affected) ID 999999"),
        ("CLIENT PAUSE 1 WRITE", "`CLIENT PAUSE`. 1 WRITE"),
        ("CLIENT UNPAUSE", "`CLIENT UNPAUSE`."),
        ("SCRIPT FLUSH", "`SCRIPT FLUSH`."),
        ("SCRIPT KILL", "`SCRIPT KILL` in namespace `3`. NOTBUSY"),
        ("FUNCTION DELETE lib", "`FUNCTION DELETE` in namespace `3`. lib"),
        ("FUNCTION FLUSH", "`FUNCTION FLUSH` in namespace `3`."),
        ("FT.CREATE idx SCHEMA n NUMERIC", "`FT.CREATE` in namespace `3`. idx"),
        ("FT.DROPINDEX idx", "`FT.DROPINDEX` in namespace `3`. idx"),
        ("FLOTILLA CLEAN PREFIX old:", "`FLOTILLA CLEAN` in namespace `3`. FLOTILLA CLEAN"),
        ("FLUSHDB", "`FLUSHDB` in namespace `3`."),
        ("FLUSHALL", "`FLUSHALL`."),
    ] {
        redis.send(&words(command)).unwrap();
        wanted.push(text.to_owned());
    }
    run(&mut redis, "MULTI; FLUSHDB; EXEC; SET private-key private-value");
    wanted.push("`FLUSHDB` in namespace `3`.".to_owned());
    let has_all = || {
        let all = events(&demo, "client");
        let matches = |(event, wanted): (&Json, &String)| {
            let (caller, text) = (&event["caller"], event["text"].as_str().unwrap());
            let line = format!("{text} {}", caller["detail"].as_str().unwrap_or_default());
            line.starts_with(wanted) && caller["name"] == "ada" && caller["node"] == "east-n1"
        };
        ensure(
            all.len() == wanted.len() && all.iter().zip(&wanted).all(matches),
            json!(all).to_string(),
        )
    };
    eventually("each command has its event", has_all);
    assert!(
        demo.log("east-n1")
            .contains("action=\"`ACL DELUSER`.\" detail=\"(1 affected) bob\" by=\"ada\"")
    );

    let east = demo.cluster("east");
    let open = eventually("the dashboard lists the commands", || {
        let open = http_json(&east["pd"][0], "/api/v1/events?kind=client")?.1.to_string();
        ensure(open.contains("FLUSHALL"), &open).map(|()| open)
    });
    assert!(!["ada", "bob", "127.0.0.1", "old:"].iter().any(|it| open.contains(it)), "{open}");
    eventually("no metric is left of the dropped namespace", || {
        let mut all = [&east["pd"][0], &east["nodes"][0]].into_iter().map(metrics);
        all.find(|text| text.contains("\"jobs\"")).map_or(Ok(()), Err)
    });
    let groups = demo.status_of("east").map.groups.len();
    eventually("no metric is left of its groups", || {
        let series = metric(&east["nodes"][0], "flotilla_group_leads").len();
        ensure(series == groups, series)
    });
    eventually("PD knows which databases are empty", || {
        let status = http_json(&east["pd"][0], "/api/v1/status")?.1;
        let empty = status["facts"]["empty_databases"].as_array().ok_or("none")?;
        ensure(empty.contains(&json!("4")) && !empty.contains(&json!("3")), empty)
    });
    check_report(&demo);

    // Only the store has the events now.
    let [pd, peer] =
        ["east", "west"].map(|it| demo.cluster(it)["pd"][0]["name"].as_str().unwrap().to_owned());
    [&pd, &peer].into_iter().for_each(|name| _ = demo.ctl(&["kill", name]));
    let config: toml::Table = std::fs::read_to_string(demo.config(&pd)).unwrap().parse().unwrap();
    let dir = demo.config(&pd).with_file_name(config["dir"].as_str().unwrap());
    let _ = std::fs::remove_file(dir.join("history.jsonl"));
    demo.ctl(&["restart", &pd]);
    eventually("the store has kept each event", has_all);
    event_with(&demo, "operator", &["Drop namespace `jobs`."]);
    demo.stop();
}

fn metrics(process: &Json) -> String {
    http_get(process["http"].as_str().unwrap(), "/metrics").unwrap().1
}

fn check_report(demo: &Demo) {
    let archive = demo.file("report.tar.gz").display().to_string();
    demo.does(&["report", "--out", &archive]);
    assert_eq!(demo.tool(&["report", "--out", &archive]).status.code(), Some(2));
    let tar = |flags| output_text(&Command::new("tar").args([flags, &*archive]).output().unwrap());
    let (names, text) = (tar("-tzf"), tar("-xzOf"));
    for name in
        "versions.txt events.json cluster-west/status.json node-east-n1.settings pd-127 syncer-"
            .split(' ')
    {
        assert!(names.contains(name), "{name}: {names}");
    }
    for part in ["timeout = 900", "flotilla_log_syncs_total", "flotilla_pd_leads", "`ACL DELUSER`"]
    {
        assert!(text.contains(part), "{part}");
    }
    assert!(!text.contains(PASSWORD) && !text.contains("private-"));
}

#[test]
fn a_takeover_is_told_from_a_switchover_with_its_cause_and_loss_after_its_region_is_gone() {
    let _machine = busy();
    let demo = Demo::start(&["--nodes", "1", "--witness"]);
    demo.moves_home(&["namespace", "home", "default", "west"]);
    demo.automate(&["--wait-regions", "1"]);
    demo.is_protected("east");
    demo.redis("east", 0).call(&["CONFIG", "SET", "timeout", "900"]);
    eventually("west has copied east's events", || {
        let open = http_json(&demo.cluster("west")["pd"][0], "/api/v1/events?kind=client")?.1;
        ensure(open[0]["cluster"] == "east", open)
    });
    assert_eq!(events(&demo, "takeover"), Vec::<Json>::new());

    demo.ctl(&["kill", "east"]);
    let cause = "`west` took over `default` from `east`: `east` stopped answering";
    event_with(&demo, "takeover", &[cause, "No acknowledged write was lost."]);
    event_with(&demo, "lease", &["`west`, is alone"]);
    demo.ctl(&["kill", "witness"]);
    event_with(&demo, "lease", &["`west`, lacks its lease"]);
    let output = demo.tool(&["events", "--since", "1h"]);
    let text = output_text(&output);
    assert_eq!(output.status.code(), Some(3), "{text}");
    assert!(text.contains("east: its latest events may be missing"), "{text}");
    assert!(text.contains("`CONFIG SET`. [done, by default from 127.0.0.1:"), "{text}");

    let pd = demo.cluster("west")["pd"][0]["name"].as_str().unwrap().to_owned();
    demo.restart_with(&pd, |_| {});
    eventually("the restarted PD has reported its lost lease again", || {
        let mut leases = events(&demo, "lease");
        leases.retain(|it| it["cluster"] == "west" && it["level"] == "bad");
        ensure(leases.len() >= 2, leases)
    });
    assert_eq!(events(&demo, "takeover").len(), 1);
    demo.stop();
}

#[test]
fn an_operator_gets_certificates_of_their_own_for_every_cluster() {
    let _machine = light();
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let cluster = |name, id| json!({ "name": name, "id": id, "pd": [{ "rpc": "127.0.0.1:1" }] });
    let state = json!({ "clusters": [cluster("east", 1), cluster("west", 2)] });
    std::fs::write(path("clusters.json"), state.to_string()).unwrap();
    succeeds(&["cert", "authority", "--out", &path("ca")]);
    let issue = format!(
        "cert operator --authority {} --state {} --name ada --out {}",
        path("ca"),
        path("clusters.json"),
        path("ada")
    );
    succeeds(&words(&issue));
    assert_eq!(flotilla(&words(&issue)).status.code(), Some(2));
    let own: Json =
        serde_json::from_slice(&std::fs::read(path("ada/clusters.json")).unwrap()).unwrap();
    for cluster in own["clusters"].as_array().unwrap() {
        let file =
            |name: &str| dir.path().join("ada").join(cluster["client"][name].as_str().unwrap());
        let tls = Tls::load(&TlsFiles { ca: file("ca"), cert: file("cert"), key: file("key") });
        let wanted = format!("flotilla://{}/client/ada", cluster["id"]);
        assert_eq!(tls.unwrap().identity().to_string(), wanted);
    }
    succeeds(&["cert", "authority", "--out", &path("other")]);
    for (authority, code) in [("other", 2), ("ca", 0)] {
        let [authority, state, out] = [authority, "ada/clusters.json", "bob"].map(path);
        let issue =
            format!("cert operator --authority {authority} --state {state} --name bob --out {out}");
        assert_eq!(flotilla(&words(&issue)).status.code(), Some(code));
    }
    let output = flotilla(&["events", "--state", &path("ada/clusters.json"), "--cluster", "eats"]);
    let text = output_text(&output);
    assert!(output.status.code() == Some(2) && text.contains("eats"), "{text}");
}

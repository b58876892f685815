//! `status`, `lag`, `/ready` and the metrics report faults, and nothing else.

use crate::harness::{
    Demo, Node, Process, Redis, Server, eventually, flotilla, free_ports, http_get, light, metric,
    output_text,
};
use flotilla_chaos::wan::Relay;
use flotilla_net::tls::TlsFiles;
use flotilla_net::tls::issue::{Authority, Request};
use flotilla_topology::ids::{ClusterId, Identity, Role};
use serde_json::Value as Json;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// Every fault must be reported within this.
const REPORTED_WITHIN: Duration = Duration::from_secs(10);

/// The groups of a cluster in the demo.
const GROUPS: usize = 4;

/// The status code and body of a route; `None` if nothing listens.
fn get(address: &str, path: &str) -> Option<(u16, Json)> {
    let (status, body) = http_get(address, path).ok()?;
    Some((status, serde_json::from_str(&body).expect("JSON")))
}

fn route(process: &Json, path: &str, wanted: u16) -> Result<Json, String> {
    match get(process["http"].as_str().expect("an address"), path) {
        Some((code, body)) if code == wanted => Ok(body),
        other => Err(format!("{path} of {}: {other:?}", process["name"])),
    }
}

/// Waits for a report of a fault that began at `since`.
fn reported<T>(since: Instant, what: &str, check: impl FnMut() -> Result<T, String>) -> T {
    let found = eventually(what, check);
    assert!(since.elapsed() <= REPORTED_WITHIN, "{what} only after {:?}", since.elapsed());
    found
}

fn write_keys(redis: &mut Redis, value: &str) {
    for n in 0..50 {
        assert_eq!(redis.call(&["SET", &format!("key:{n}"), value]), "OK");
    }
}

impl Demo {
    /// The output of `flotilla status`, if it reports a problem with these words.
    fn status_shows(&self, words: &str) -> Result<String, String> {
        let output = self.tool(&["status"]);
        let text = output_text(&output);
        if output.status.code() == Some(1) && text.contains(words) { Ok(text) } else { Err(text) }
    }

    /// The link from `east` as `flotilla lag` shows it, if its current lag is so.
    fn lag_is(&self, is_so: impl Fn(Option<f64>) -> bool) -> Result<Json, String> {
        let links: Json = serde_json::from_slice(&self.tool(&["lag", "--json"]).stdout).unwrap();
        let link = links.as_array().unwrap().iter().find(|link| link["from"] == "east").unwrap();
        if is_so(link["current_lag_seconds"].as_f64()) {
            Ok(link.clone())
        } else {
            Err(link.to_string())
        }
    }
}

#[test]
fn a_lost_quorum_is_reported_although_all_groups_were_parked() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east"]);
    let east = demo.cluster("east");
    let (survivor, pd) = (&east["nodes"][0], &east["pd"][0]);
    demo.wait_healthy();
    eventually("all groups are parked", || match metric(survivor, "flotilla_groups_parked") {
        parked if parked.iter().sum::<f64>() == GROUPS as f64 => Ok(()),
        parked => Err(format!("{parked:?}")),
    });
    // Longer than any grace period: parked groups stay healthy.
    let parked = Instant::now();
    while parked.elapsed() < Duration::from_secs(5) {
        demo.does(&["member", "ok-to-stop", "east-n2"]);
        demo.does(&["status"]);
        route(survivor, "/ready", 200).and(route(pd, "/ready", 200)).unwrap();
    }

    demo.ctl(&["kill", "east-n2"]);
    demo.ctl(&["kill", "east-n3"]);
    let killed = Instant::now();
    let refused = demo.tool(&["member", "ok-to-stop", "east-n1", "--json"]);
    assert_eq!(refused.status.code(), Some(1), "PD has not noticed yet: {}", output_text(&refused));
    reported(killed, "the node is not ready", || route(survivor, "/ready", 503));
    reported(killed, "all groups are counted", || {
        let at_node = route(survivor, "/health", 200)?["groups_without_leader"].clone();
        let at_pd = metric(pd, "flotilla_pd_groups_leaderless");
        if at_node == GROUPS && at_pd == [GROUPS as f64] {
            Ok(())
        } else {
            Err(format!("{at_node}, {at_pd:?}"))
        }
    });
    let status = demo.status_shows("has no leader").unwrap();
    let (_summary, clusters) = status.split_once("\ncluster ").unwrap();
    assert_eq!(clusters.matches("has no leader").count(), GROUPS);
    assert_eq!(demo.tool(&["status", "--wait", "--timeout", "1ms"]).status.code(), Some(5));
    assert_eq!(demo.tool(&["member", "ok-to-stop", "east-n9"]).status.code(), Some(2));

    demo.ctl(&["restart", "east"]);
    demo.wait_healthy();
    eventually("the node is ready", || route(survivor, "/ready", 200));
    demo.stop();
}

#[test]
fn the_loss_of_a_side_namespace_takes_no_working_node_out_of_a_load_balancer() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east"]);
    demo.does(&["namespace", "create", "side", "--replicas", "1", "--partitions", "3"]);
    demo.wait_healthy();
    let east = demo.cluster("east");
    let survivors = [&east["nodes"][0], &east["nodes"][1]];
    let both = |path, code| route(survivors[0], path, code).and(route(survivors[1], path, code));
    eventually("both serve", || both("/serving", 200));
    demo.ctl(&["kill", "east-n3"]);
    let killed = Instant::now();
    eventually("the fault is older than any grace period", || {
        route(survivors[0], "/serving", 200)
            .or_else(|_| route(survivors[1], "/serving", 200))
            .unwrap();
        both("/ready", 503)?;
        if killed.elapsed() > REPORTED_WITHIN { Ok(()) } else { Err("too early".to_owned()) }
    });
    eventually("both still serve", || both("/serving", 200));
    write_keys(&mut demo.redis("east", 0), "x");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_node_that_is_cut_off_leaves_the_load_balancer_until_it_is_back() {
    let _machine = light();
    let demo =
        Demo::start(&["--mode", "stretched", "--datacenters", "east,west,north", "--rtt", "10ms"]);
    demo.wait_healthy();
    let nodes = &demo.cluster("demo")["nodes"];
    demo.ctl(&["cut", "north", "east"]);
    demo.ctl(&["cut", "north", "west"]);
    eventually("north gives way", || route(&nodes[2], "/serving", 503));
    eventually("east serves", || route(&nodes[0], "/serving", 200));
    demo.ctl(&["heal"]);
    eventually("north serves again", || route(&nodes[2], "/serving", 200));
    demo.stop();
}

#[test]
fn a_standalone_node_serves_once_it_is_ready() {
    let _machine = light();
    let node = Node::with(&[]).spawn();
    let ports = serde_json::json!({ "http": format!("127.0.0.1:{}", node.port + 2) });
    eventually("the node is ready", || route(&ports, "/ready", 200));
    assert_eq!(route(&ports, "/health", 200).unwrap()["groups_without_leader"], 0);
    write_keys(&mut node.redis(), "x");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn leaders_move_to_the_datacenter_that_both_others_reach() {
    let _machine = light();
    let demo =
        Demo::start(&["--mode", "stretched", "--datacenters", "east,west,north", "--rtt", "10ms"]);
    demo.wait_healthy();
    let led_by = |node: usize| -> f64 {
        metric(&demo.cluster("demo")["nodes"][node], "flotilla_group_leads").iter().sum()
    };
    let spread = || match [0, 1, 2].map(led_by) {
        led if led.iter().all(|led| *led >= 1.0) => Ok(()),
        led => Err(format!("{led:?}")),
    };
    demo.wait_for_preferred_leaders();
    eventually("every node leads", spread);
    demo.ctl(&["cut", "west", "north"]);
    demo.ctl(&["cut", "north", "west"]);
    let cut = Instant::now();
    reported(cut, "the cut is a problem", || {
        demo.status_shows("cannot reach `north-n1`, the leader")
    });
    demo.wait_healthy();
    for node in 0..3 {
        write_keys(&mut demo.redis("demo", node), "during the cut");
    }
    assert!(demo.does(&["status"]).contains("note: node `west-n1` cannot reach `north-n1`"));
    assert_eq!(demo.tool(&["member", "ok-to-stop", "east-n1"]).status.code(), Some(1));
    demo.ctl(&["heal"]);
    eventually("the leaders move back", spread);
    demo.stop();
}

/// Restarts the syncer of `east` so that the nodes reach it through the relay, from `nodes` to
/// `syncer`.
fn put_syncer_behind(relay: &Relay, runtime: &Runtime, demo: &Demo) -> String {
    let name = demo.cluster("east")["syncers"][0]["name"].as_str().unwrap().to_owned();
    let path = demo.config(&name);
    let mut config: toml::Table = std::fs::read_to_string(&path).unwrap().parse().unwrap();
    let mut advertise = config["listen"].clone();
    let rpc = advertise["rpc"].as_str().unwrap().parse().unwrap();
    let relayed = runtime.block_on(relay.forward_tcp("nodes", "syncer", rpc)).unwrap();
    advertise["rpc"] = relayed.to_string().into();
    config.insert("advertise".into(), advertise);
    std::fs::write(&path, config.to_string()).unwrap();
    demo.ctl(&["kill", &name]);
    demo.ctl(&["restart", &name]);
    name
}

#[test]
fn the_nodes_know_the_lag_while_the_syncer_is_deaf_or_dead() {
    let _machine = light();
    let demo = Demo::start(&["--nodes", "1", "--rtt", "2ms"]);
    let runtime = Runtime::new().unwrap();
    let relay = runtime.block_on(async { Relay::new(1) }).unwrap();
    let syncer = put_syncer_behind(&relay, &runtime, &demo);
    let east = demo.cluster("east");
    let (node, pd) = (&east["nodes"][0], &east["pd"][0]);
    let mut here = demo.redis("east", 0);
    let no_lag = || {
        eventually("there is no lag", || match metric(node, "flotilla_node_link_lag_seconds") {
            at_node if at_node == [0.0] => demo.lag_is(|lag| lag == Some(0.0)),
            at_node => Err(format!("{at_node:?}")),
        })
    };
    write_keys(&mut here, "first");
    demo.redis("west", 0).becomes(&["GET", "key:49"], "first");
    demo.link_becomes("east", "is live", |link| {
        link["state"] == "live" && link["groups"] == GROUPS
    });
    no_lag();

    relay.cut("nodes", "syncer");
    let first_write = Instant::now();
    write_keys(&mut here, "second");
    let link = reported(first_write, "the lag shows", || demo.lag_is(|lag| lag > Some(3.0)));
    assert!(link["backlog_entries"].as_u64() > Some(0), "{link}");
    // PD's report gives way to the syncer's own, which comes a few seconds later.
    let by_syncer = |_| demo.status_shows("the syncer receives nothing");
    reported(first_write, "it is a problem", || {
        demo.status_shows("no entries arrive").or_else(by_syncer)
    });
    assert_eq!(demo.tool(&["lag"]).status.code(), Some(1));
    assert!(metric(node, "flotilla_node_link_lag_seconds")[0] > 3.0);
    assert!(metric(pd, "flotilla_pd_link_lag_seconds")[0] > 3.0);

    // Neither the syncer nor the node's memory is needed.
    demo.ctl(&["kill", &syncer]);
    demo.ctl(&["kill", "east-n1"]);
    eventually("the lag is unknown", || demo.lag_is(|lag| lag.is_none()));
    assert!(output_text(&demo.tool(&["lag"])).contains("unknown"));
    demo.ctl(&["restart", "east-n1"]);
    let link = eventually("the lag is known again", || demo.lag_is(|lag| lag.is_some()));
    let short_by = first_write.elapsed().as_secs_f64() - link["lag_seconds"].as_f64().unwrap();
    assert!((0.0..3.0).contains(&short_by), "{short_by} s: {link}");

    relay.heal();
    demo.ctl(&["restart", &syncer]);
    demo.redis("west", 0).becomes(&["GET", "key:49"], "second");
    no_lag();
    demo.wait_healthy();
    demo.stop();
}

#[test]
fn certificates_that_expire_soon_are_reported() {
    let (temp, port) = (tempfile::tempdir().unwrap(), free_ports(4));
    let (rpc, http) = (format!("127.0.0.1:{port}"), format!("127.0.0.1:{}", port + 1));
    let authority = Authority::create("expiry", 100).unwrap();
    let start = |role: Role, days, rest: String| {
        let name = role.as_str();
        let file = |end: &str| temp.path().join(format!("{name}.{end}"));
        let identity = Identity { cluster: ClusterId(1), role, name: name.to_owned() };
        let request = Request { days, ..Request::of(identity) };
        let TlsFiles { ca, cert, key } = authority.issue_files(&request, &file("tls")).unwrap();
        let dir = file("data");
        let common = format!(
            "name = {name:?}\ncluster = 1\ndir = {dir:?}\n\
             tls = {{ ca = {ca:?}, cert = {cert:?}, key = {key:?} }}\n"
        );
        std::fs::write(file("toml"), common + &rest).unwrap();
        Process::start(&[name, "--config", &file("toml").display().to_string()], &file("log"))
    };
    let listen = format!("listen = {{ rpc = {rpc:?}, http = {http:?} }}");
    let _pd = start(Role::Pd, 20, format!("cluster_name = \"east\"\n{listen}\n"));
    let [own_rpc, own_http] = [2, 3].map(|n| format!("127.0.0.1:{}", port + n));
    let listen =
        format!("listen = {{ rpc = {own_rpc:?}, link = {own_rpc:?}, http = {own_http:?} }}");
    let syncer = start(Role::Syncer, 5, format!("datacenter = \"a\"\npd = [{rpc:?}]\n{listen}\n"));
    eventually("both are shown", || {
        let text = output_text(&flotilla(&["status", "--pd", &http]));
        let shown = text.contains("problem: the certificate of syncer `syncer` expires in 5 days")
            && text.contains("note: the certificate of pd `pd` expires in 20 days");
        if shown { Ok(()) } else { Err(text + &syncer.output()) }
    });
}

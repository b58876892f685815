//! The HTTP API of real nodes, with curl and with Python's urllib (`tests/clients/http_api.py`).

use crate::harness::{
    Demo, Node, Process, Redis, eventually, flotilla, free_ports, light, output_text, shared,
    signal, succeeds,
};
use serde_json::Value as Json;
use std::process::Command;

fn python(scenario: &str, args: &[&str]) {
    let mut python = Command::new("python3");
    let output = python.args(["tests/clients/http_api.py", scenario]).args(args).output().unwrap();
    assert!(output_text(&output).contains("all ok"), "{scenario}: {}", output_text(&output));
}

/// The status and the JSON of a response to a request with or without a body.
fn curl(url: &str, body: Option<&str>) -> (u16, Json) {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--noproxy", "*", "--write-out", "\n%{http_code}", url]);
    if let Some(body) = body {
        curl.args(["-X", "POST", "-H", "Content-Type: application/json", "-d", body]);
    }
    let output = curl.output().expect("curl is installed by `make setup-test`");
    let text = String::from_utf8_lossy(&output.stdout);
    let (json, status) =
        text.rsplit_once('\n').unwrap_or_else(|| panic!("{}", output_text(&output)));
    (status.parse().unwrap(), serde_json::from_str(json).unwrap())
}

/// A standalone node, and the URL that it prints.
fn standalone(port: u16, flags: &[&str]) -> (Node, String) {
    let node = Node::with(flags).port(port).spawn();
    let url = eventually("the node prints its API's address", || {
        let output = node.process.output();
        let line = output.split_inclusive('\n').find_map(|line| line.strip_prefix("HTTP API at "));
        line.and_then(|line| line.strip_suffix('\n')).map(str::to_owned).ok_or(output.clone())
    });
    (node, url)
}

impl Demo {
    fn api(&self, cluster: &str, node: usize) -> String {
        format!("http://{}", self.cluster(cluster)["nodes"][node]["api"].as_str().unwrap())
    }

    fn add_join_and_drain(&self) {
        self.ctl(&["add-node", "east"]);
        let added = self.cluster("east")["nodes"][3].clone();
        python("join_and_leave", &[&self.api("east", 0), added["rpc"].as_str().unwrap()]);
    }
}

#[test]
fn a_standalone_node_serves_the_api_and_refuses_bad_input_and_web_pages() {
    let _machine = light();
    let port = free_ports(3);
    let (mut node, url) = standalone(port, &[]);
    let mut redis = Redis::new(&format!("127.0.0.1:{port}"));
    redis.becomes(&["HSET", "hash", "field", "value"], "1");
    python("data", &[&url]);
    python("bad_input", &[&url]);

    let by_name = url.replace("127.0.0.1", "localhost");
    let body = r#"{"key": "mykey", "value": "myvalue"}"#;
    assert_eq!(curl(&format!("{by_name}/set"), Some(body)).1["success"], true);
    assert_eq!(curl(&format!("{by_name}/get?key=mykey"), None).1["value"], "myvalue");
    assert_eq!(redis.call(&["GET", "mykey"]), "myvalue");

    // A request in flight gets its answer when the node stops.
    redis.call(&["CLIENT", "PAUSE", "600000", "WRITE"]);
    let held = std::thread::spawn(move || curl(&format!("{url}/set"), Some(body)));
    eventually("the write is held back", || {
        let clients = redis.call(&["CLIENT", "LIST"]);
        clients.contains("cmd=set ").then_some(()).ok_or(clients)
    });
    assert!(node.process.terminate().success(), "{}", node.process.output());
    let (status, answer) = held.join().unwrap();
    assert_eq!((status, &answer["outcome"]), (503, &Json::from("not_applied")));
}

#[test]
fn the_default_api_port_never_keeps_a_standalone_node_from_starting() {
    let _machine = light();
    let (temp, port) = (tempfile::tempdir().unwrap(), free_ports(9));
    // If this fails, the port is taken all the same.
    let taken = format!("127.0.0.1:{}", port + 30_000);
    let _taken = std::net::TcpListener::bind(&taken);
    let nodes = [port, port + 3].map(|port| standalone(port, &[]));
    for (_, url) in &nodes {
        assert!(!url.ends_with(&taken) && curl(&format!("{url}/members"), None).0 == 200);
    }
    let (dir, third) = (temp.path().join("third").display().to_string(), (port + 6).to_string());
    let args = ["node", "--standalone", "--dir", &dir, "--port", &third];
    let refused = flotilla(&[&args[..], &["--api-port", &port.to_string()]].concat());
    assert!(refused.status.code() == Some(2) && output_text(&refused).contains("(api)"));
    let _off = Process::start(&[&args[..], &["--no-api"]].concat(), &temp.path().join("log"));
    Redis::new(&format!("127.0.0.1:{third}")).becomes(&["SET", "k", "v"], "OK");
    assert!(curl(&format!("http://127.0.0.1:{}/addresses", port + 8), None).1["api"].is_null());
}

#[test]
fn the_api_has_the_users_and_the_certificate_of_the_client_ports() {
    let _machine = light();
    let (temp, port) = (tempfile::tempdir().unwrap(), free_ports(3));
    let path = |name: &str| temp.path().join(name).display().to_string();
    succeeds(&["cert", "authority", "--out", &path("ca")]);
    for out in ["old", "new"] {
        let identity = ["--cluster", "1", "--role", "node", "--name", "n1", "--ip", "127.0.0.1"];
        let places = ["cert", "issue", "--authority", &path("ca"), "--out", &path(out)];
        succeeds(&[&places[..], &identity].concat());
    }
    let [ca, cert, key, password] =
        ["old/ca.pem", "old/node-n1.pem", "old/node-n1.key", "password"].map(path);
    std::fs::write(&password, "secret").unwrap();
    let flags = ["--tls-cert", &cert, "--tls-key", &key, "--requirepass-file", &password];
    let (node, url) = standalone(port, &flags);
    let redis_cli = |command: &str| {
        let mut cli = Command::new("redis-cli");
        cli.args(["-p", &port.to_string(), "--tls", "--cacert", &ca, "--pass", "secret"]);
        output_text(&cli.args(command.split(' ')).output().expect("redis-cli runs"))
    };
    for user in
        ["app on >a:b ~app:* +@all namespaces=1 default-namespace=1", "reader on >abc ~* +@read"]
    {
        assert!(redis_cli(&format!("ACL SETUSER {user}")).contains("OK"));
    }
    python("users", &[&url, &ca]);
    let denials = redis_cli("ACL LOG 128");
    assert!(["hidden", "AUTH", "acl|setuser"].iter().all(|it| denials.contains(it)), "{denials}");

    std::fs::rename(path("new/node-n1.key"), &key).unwrap();
    std::fs::rename(path("new/node-n1.pem"), &cert).unwrap();
    signal("-USR1", node.process.pid());
    python("certificate", &[&url, &cert]);
}

#[test]
fn every_node_of_the_demo_serves_the_api() {
    let demo = shared::ONE_REGION.take();
    let [first, second, third] = [0, 1, 2].map(|node| demo.api("east", node));
    demo.wait_for_preferred_leaders(); // `/metrics` names no leader during a move
    python("data", &[&first, &second, &third]);
    assert!(demo.process.output().contains(&format!("curl '{first}/get?key=hello'")));
    python("partitions", &[&second]);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_node_joins_and_another_one_leaves_through_the_api() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east"]);
    let [first, second, third] = [0, 1, 2].map(|node| demo.api("east", node));
    python("data", &[&first, &second, &third]);
    demo.add_join_and_drain();
    demo.ctl(&["kill", "east-n1"]);
    python("removal", &[&demo.api("east", 3)]);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_drained_node_joins_again_and_slow_api_clients_are_disconnected() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east"]);
    demo.add_join_and_drain();
    python("rejoin", &[&demo.api("east", 1)]);
    python("slow_clients", &[&demo.api("east", 1)]);

    // The state file follows a node whose port was taken while it was down.
    let before = demo.api("east", 2);
    demo.ctl(&["kill", "east-n3"]);
    let _taken = std::net::TcpListener::bind(before.trim_start_matches("http://")).unwrap();
    demo.ctl(&["restart", "east-n3"]);
    assert_ne!(demo.api("east", 2), before);
    assert_eq!(curl(&format!("{}/health", demo.api("east", 2)), None).1["node_id"], "east-n3");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn api_writes_that_are_applied_not_applied_or_unknown_have_distinct_statuses() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east,west", "--partitions", "1"]);
    let write = |url: &str, query: &str| {
        let (status, answer) =
            curl(&format!("{url}/set{query}"), Some(r#"{"key":"k","value":""}"#));
        (status, answer["code"].as_str().unwrap_or_default().to_owned(), answer)
    };
    let becomes = |url: &str, query: &str, wanted: (u16, &str)| {
        eventually("the write has its status", || match write(url, query) {
            (status, code, answer) if (status, code.as_str()) == wanted => Ok(answer),
            other => Err(format!("{other:?}")),
        })
    };
    for cluster in ["east", "west"] {
        demo.does(&["namespace", "create", "jobs", "--cluster", cluster, "--home", "east"]);
    }
    becomes(&demo.api("east", 0), "?namespace=jobs", (200, ""));
    becomes(&demo.api("west", 0), "?namespace=jobs", (409, "read_only"));

    // The write must reach the leader before that notices the loss of its majority.
    let apis = [0, 1, 2].map(|node| demo.api("east", node));
    let pids = [1, 2, 3].map(|node| demo.pid(&format!("east-n{node}")));
    let (leader, others) = eventually("a write has an unknown outcome", || {
        let leads =
            |node: &usize| curl(&format!("{}/health", apis[*node]), None).1["is_leader"] == true;
        let leader = (0..3).find(leads).ok_or("there is no leader")?;
        becomes(&apis[leader], "", (200, ""));
        let others = [1, 2].map(|step| pids[(leader + step) % 3]);
        others.iter().for_each(|pid| signal("-STOP", *pid));
        let (status, _, answer) = write(&apis[leader], "");
        if status == 504 && answer["outcome"] == "unknown" {
            return Ok((leader, others));
        }
        others.iter().for_each(|pid| signal("-CONT", *pid));
        Err(answer.to_string())
    });
    assert_eq!(becomes(&apis[leader], "", (503, "unavailable"))["outcome"], "not_applied");
    assert_eq!(curl(&format!("{}/health", apis[leader]), None).0, 503);
    others.iter().for_each(|pid| signal("-CONT", *pid));
    becomes(&apis[leader], "", (200, ""));
    demo.stop();
}

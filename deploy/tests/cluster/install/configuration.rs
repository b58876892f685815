//! Configuration as people type it, `flotilla config check`, and reloading without a restart.

use crate::harness::{
    Demo, Node, binary, ensure, eventually, flotilla, light, metric, output_text, signal,
};
use flotilla_net::tls::issue::{Authority, Request};
use flotilla_net::tls::{Tls, TlsFiles};
use serde_json::Value as Json;
use std::path::Path;
use std::process::Command;

const NODE: &str = r#"
name = "n1"
cluster = "1"
datacenter = "east"
dir = "~/data"
pd = "pd-1:7400"
memory = "4gb"
requirepass = "${S3CRET}"
log = "Debug"
listen = { resp = 6379, cluster_resp = ":6380", rpc = ":7380", http = 7381 }
advertise = { rpc = "10.0.0.1" }
tls = { ca = "ca.pem", cert = "node-n1.pem", key = "node-n1.key" }
"#;

fn request(identity: &str, days: u32) -> Request {
    Request { days, ..Request::of(format!("flotilla://{identity}").parse().unwrap()) }
}

/// Checks this text as a file in `dir`, which is also the working directory.
fn check(dir: &Path, text: &str) -> (Option<i32>, Json) {
    std::fs::write(dir.join("a.toml"), text).unwrap();
    let run = |flags: &[&str]| {
        let mut command = Command::new(binary());
        command.args(["config", "check", "a.toml"]).args(flags);
        let output = command.current_dir(dir).env("HOME", "/home/ops").output().unwrap();
        assert!(!output_text(&output).contains("S3CRET"), "{}", output_text(&output));
        output
    };
    let (text, json) = (run(&[]), run(&["--json"]));
    assert_eq!(text.status, json.status);
    (json.status.code(), serde_json::from_slice(&json.stdout).expect("JSON"))
}

#[test]
fn config_check_shows_the_values_in_effect_and_never_a_password() {
    let temp = tempfile::tempdir().unwrap();
    let dir = &temp.path().canonicalize().unwrap();
    Authority::create("test", 400).unwrap().issue_files(&request("1/node/n1", 10), dir).unwrap();
    let (code, report) = check(dir, &format!("\u{feff}{}", NODE.replace('\n', "\r\n")));
    assert_eq!((code, &report["kind"]), (Some(0), &"node".into()), "{report}");
    let (values, warnings) = (&report["values"], report["warnings"].to_string());
    assert_eq!(values["memory"], 4u64 << 30);
    assert_eq!(values["dir"], "/home/ops/data");
    assert_eq!(values["tls.ca"], dir.join("ca.pem").to_str().unwrap());
    assert_eq!(values["advertise.rpc"], "10.0.0.1:7380");
    for part in
        ["requirepass_file", "requirepass_env", "node-n1.pem expires in", "advertise.cluster_resp"]
    {
        assert!(warnings.contains(part), "{part}: {warnings}");
    }
    std::fs::create_dir(dir.join("~")).unwrap();
    assert_eq!(check(dir, NODE).1["values"]["dir"], dir.join("~/data").to_str().unwrap());

    for (from, to, problem) in [
        ("\"4gb\"", "\"lots\"", "line 7, key `memory`: `lots` is not a size"),
        ("\"${S3CRET}\"", "S3CRET", "put text in quotes"),
        ("requirepass", "requirepas", "unknown field `requirepas`"),
        ("\"n1\"", "\"n2\"", "must be for flotilla://1/node/n2"),
        ("node-n1.key", "missing.key", "cannot read missing.key"),
        ("Debug", "verbose", "`verbose` is not a level"),
    ] {
        let (code, report) = check(dir, &NODE.replace(from, to));
        assert!(code == Some(1) && report["problems"].to_string().contains(problem), "{report}");
    }
    assert_eq!(flotilla(&["config", "check", "missing.toml"]).status.code(), Some(2));
    let topology = flotilla(&["config", "check", "examples/topology.toml", "--kind", "TOPOLOGY"]);
    assert!(topology.status.success(), "{}", output_text(&topology));
}

#[test]
fn config_check_names_both_keys_of_a_shared_port() {
    let temp = tempfile::tempdir().unwrap();
    let collides = |text: &str, keys: [&str; 2]| {
        let (code, report) = check(temp.path(), text);
        let mut problems = report["problems"].as_array().unwrap().iter().map(Json::to_string);
        let is_named = problems.any(|line| keys.iter().all(|key| line.contains(key)));
        assert!(code == Some(1) && is_named, "{keys:?}: {report}");
    };
    for key in ["sentinel_port", "replica_port", "forwarding_port"] {
        collides(&format!("{NODE}{key} = 6379"), ["listen.resp", key]);
    }
    let sentinels = format!("{NODE}sentinel_port = 26379\nsentinel_replica_port = 26379");
    collides(&sentinels, ["sentinel_port", "sentinel_replica_port"]);
    collides(&NODE.replace("6380", "6379"), ["listen.resp", "listen.cluster_resp"]);
    collides(&NODE.replace("7381", "7381, api = 7380"), ["listen.rpc", "listen.api"]);
    for kind in ["pd", "syncer", "witness"] {
        let text = std::fs::read_to_string(format!("examples/{kind}.toml")).unwrap();
        let mut file: toml::Table = text.parse().unwrap();
        file["listen"]["rpc"] = "127.0.0.1:7000".into();
        file["listen"]["http"] = "0.0.0.0:7000".into();
        collides(&file.to_string(), ["listen.rpc", "listen.http"]);
    }
}

#[test]
fn an_ambiguous_rate_keeps_its_value_and_every_reader_warns() {
    const WARNING: &str = "bandwidth (`100Mb/s`) is read as bytes, 838.9 Mbit/s";
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("a.toml");
    let path = file.to_str().unwrap();
    // Without its certificates, the syncer exits before it opens a port.
    let syncer = r#"
        name = "s1"
        cluster = 1
        datacenter = "east"
        pd = "127.0.0.1:7400"
        bandwidth = "100Mb/s"
        listen = { rpc = "127.0.0.1:7600", link = "127.0.0.1:7600", http = "127.0.0.1:7601" }
        tls = { ca = "missing.pem", cert = "missing.pem", key = "missing.key" }
    "#;
    let (_, report) = check(temp.path(), syncer);
    assert_eq!(report["values"]["bandwidth"], "838.8608mbit", "{report}");
    assert!(report["warnings"].to_string().contains(WARNING), "{report}");
    assert!(!report["problems"].to_string().contains("listen.link"), "UDP: {report}");
    let start = output_text(&flotilla(&["syncer", "--config", path]));
    assert!(start.contains(WARNING), "{start}");

    let topology = std::fs::read_to_string("examples/topology.toml").unwrap();
    std::fs::write(&file, format!("{topology}\n[settings.syncer]\nbandwidth = '100Mb/s'")).unwrap();
    for command in ["config", "topology"] {
        let output = flotilla(&[command, "check", path]);
        let text = output_text(&output);
        assert!(output.status.success() && text.contains(WARNING), "{text}");
    }
}

#[test]
fn the_client_port_takes_a_new_certificate_and_keeps_the_old_one_beside_a_wrong_key() {
    let temp = tempfile::tempdir().unwrap();
    let issue = |name: &str| {
        let (authority, dir) = (Authority::create(name, 400).unwrap(), temp.path().join(name));
        authority.issue_files(&request("1/node/n1", 100), &dir).unwrap()
    };
    let (old, new) = (issue("old"), issue("new"));
    let text = |path: &Path| path.display().to_string();
    let (cert, key) = (text(&old.cert), text(&old.key));
    let node = Node::with(&["--tls-cert", &cert, "--tls-key", &key]).spawn();
    let port = node.port.to_string();
    let trusts = |files: &TlsFiles| {
        let mut cli = Command::new("redis-cli");
        let output =
            cli.args(["-p", &port, "--tls", "--cacert", &text(&files.ca), "PING"]).output();
        ensure(output.unwrap().stdout.starts_with(b"PONG"), node.process.output())
    };
    eventually("the node serves", || trusts(&old));
    std::fs::copy(&new.cert, &old.cert).unwrap();
    signal("-USR1", node.process.pid());
    eventually("the mismatch is reported", || {
        let output = node.process.output();
        ensure(output.contains("does not go with the key"), output)
    });
    assert!(trusts(&old).is_ok() && trusts(&new).is_err());
    std::fs::copy(&new.key, &old.key).unwrap();
    signal("-USR1", node.process.pid());
    eventually("the new certificate is served", || trusts(&new));
    assert!(trusts(&old).is_err());
}

impl Demo {
    /// Every server, and the certificate files of the servers and of the command line.
    fn servers_and_certificates(&self) -> (Vec<Json>, Vec<TlsFiles>) {
        let (mut servers, mut files) = (Vec::new(), Vec::new());
        for cluster in self.read_state()["clusters"].as_array().unwrap() {
            files.push(serde_json::from_value(cluster["client"].clone()).unwrap());
            for kind in ["pd", "nodes", "syncers"] {
                servers.extend(cluster[kind].as_array().unwrap().iter().cloned());
            }
        }
        for server in &servers {
            let text = std::fs::read_to_string(self.config(server["name"].as_str().unwrap()));
            let config: toml::Table = text.unwrap().parse().unwrap();
            files.push(config["tls"].clone().try_into().unwrap());
        }
        (servers, files)
    }
}

fn all_show(servers: &[Json], name: &str, is_so: impl Fn(f64) -> bool) {
    for server in servers {
        eventually(&format!("{name} of {}", server["name"]), || match &metric(server, name)[..] {
            [value] if is_so(*value) => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }
}

#[test]
fn running_servers_move_to_a_new_authority_and_log_level() {
    let _machine = light();
    let demo = Demo::start(&["--rtt", "10ms", "--nodes", "1", "--partitions", "1"]);
    let (servers, files) = demo.servers_and_certificates();
    let identities: Vec<_> =
        files.iter().map(|it| Tls::load(it).unwrap().identity().clone()).collect();
    // Ten days are left of the new certificates, which `status` notes.
    let authority = Authority::create("next", 400).unwrap();
    for (files, identity) in files.iter().zip(identities) {
        let issued = authority.issue(&Request { days: 10, ..Request::of(identity) }).unwrap();
        std::fs::write(&files.ca, authority.cert_pem()).unwrap();
        std::fs::write(&files.cert, issued.cert_pem).unwrap();
        std::fs::write(&files.key, issued.key_pem).unwrap();
    }
    let config = std::fs::read_to_string(demo.config("east-n1")).unwrap();
    let levels = "log = 'info,flotilla_node::process::groups=debug'";
    std::fs::write(demo.config("east-n1"), format!("{levels}\n{config}")).unwrap();
    all_show(&servers, "flotilla_certificate_seconds_left", |left| left <= 864_000.0);
    all_show(&servers, "flotilla_certificate_reload_failing", |failing| failing == 0.0);
    demo.status_says("expires in");

    // West starts again and knows only the new authority; east has not been restarted.
    demo.ctl(&["kill", "west"]);
    demo.ctl(&["restart", "west"]);
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    east.becomes(&["SET", "from-east", "1"], "OK");
    west.becomes(&["SET", "from-west", "2"], "OK");
    west.becomes(&["GET", "from-east"], "1");
    east.becomes(&["GET", "from-west"], "2");
    demo.does(&["link", "rewind", "west"]);

    let mut census = Command::new(binary());
    let census = census.args(["census", "--json"]).env("FLOTILLA_STATE", &demo.state).output();
    let census: Json = serde_json::from_slice(&census.unwrap().stdout).expect("JSON");
    assert_eq!((&census[0]["node"], &census[0]["keys"]), (&"east-n1".into(), &2.into()));
    let mut kill = Command::new(binary());
    kill.args(["demo-ctl", "kill", "east-pd"]).env("FLOTILLA_STATE", &demo.state);
    let killed = kill.output().unwrap();
    assert!(killed.status.success(), "{}", output_text(&killed));
    eventually("the node logs at the new level", || {
        let log = demo.log("east-n1");
        log.contains("heartbeat to PD failed").then_some(()).ok_or(log)
    });
    demo.stop();
}

#[test]
fn the_unit_of_a_node_permits_the_priority_of_the_log_writer() {
    let unit = std::fs::read_to_string("systemd/flotilla-node.service").unwrap();
    let limit = unit.lines().find_map(|line| line.strip_prefix("LimitNICE=")).unwrap();
    let writer = std::fs::read_to_string("../node/raft/src/log/writer.rs").unwrap();
    assert!(writer.contains(&format!("const NICE: i32 = {limit};")), "the unit permits {limit}");
}

//! `flotilla node --standalone`: one process that needs nothing else.

use crate::harness::{Node, Server, flotilla, free_ports, light, output_text};
use std::path::Path;
use std::process::Command;

#[test]
fn what_was_acknowledged_survives_a_stop_and_a_kill() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("data");
    let mut first = Node::with(&[]).data(&dir).ready();
    first.redis().becomes(&["SET", "stopped", "stopped"], "OK");
    for command in [&["WAITDC", "1", "1"][..], &["FLOTILLA", "TOKEN"]] {
        assert!(first.redis().try_call(command).unwrap_err().contains("standalone node"));
    }
    let status = first.process.terminate();
    assert!(status.success(), "{status}: {}", first.process.output());
    let mut second = Node::with(&[]).data(&dir).ready();
    second.redis().becomes(&["GET", "stopped"], "stopped");
    second.redis().becomes(&["SET", "killed", "killed"], "OK");
    second.process.kill();
    let third = Node::with(&[]).data(&dir).ready();
    third.redis().becomes(&["GET", "killed"], "killed");
    redis_cli_works(&third);
    another_node_is_refused(&dir, temp.path());
}

fn redis_cli_works(node: &Node) {
    let port = node.port.to_string();
    let run = |args: &[&str]| {
        let output = Command::new("redis-cli").args(["-p", &port]).args(args).output();
        String::from_utf8_lossy(&output.expect("redis-cli runs").stdout).trim().to_owned()
    };
    for protocol in ["-2", "-3"] {
        assert_eq!(run(&[protocol, "SET", "cli", protocol]), "OK");
        assert_eq!(run(&[protocol, "GET", "cli"]), protocol);
        assert_eq!(run(&[protocol, "HSET", "cli:h", "f", "v"]).len(), 1);
    }
}

/// The directory of one node is no other node's, whatever its configuration says.
fn another_node_is_refused(dir: &Path, temp: &Path) {
    let ports = free_ports(4);
    let at = |n: u16| format!("127.0.0.1:{}", ports + n);
    let config = temp.join("other.toml");
    let text = format!(
        "name = \"other\"\ncluster = 9\ndatacenter = \"dc\"\ndir = {:?}\npd = [\"127.0.0.1:1\"]\n\
         listen = {{ resp = {:?}, cluster_resp = {:?}, rpc = {:?}, http = {:?} }}\n\
         tls = {{ ca = \"ca\", cert = \"cert\", key = \"key\" }}\n",
        dir,
        at(0),
        at(1),
        at(2),
        at(3)
    );
    std::fs::write(&config, text).unwrap();
    let output = flotilla(&["node", "--config", &config.display().to_string()]);
    let text = output_text(&output);
    assert_eq!(output.status.code(), Some(2), "{text}");
    assert!(text.contains("standalone") && text.contains("data"), "names whose it is: {text}");
}

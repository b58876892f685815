//! Real client libraries against both ports of a node, over RESP2 and RESP3. `make setup-test`
//! installs them; the scripts stand in `tests/clients`.
//!
//! `FLOTILLA_CLIENTS` names the directory of the client libraries.

use crate::harness::{Demo, Node, alone, libraries, light, shared};
use std::path::Path;
use std::process::Command;

fn port(address: &serde_json::Value) -> String {
    let address = address.as_str().expect("an address");
    address.rsplit(':').next().expect("a port").to_owned()
}

fn run(program: &str, script: &str, path_variable: &str, path: &Path, ports: &[String; 2]) {
    assert!(path.exists(), "{} is missing: run `make setup-test`", path.display());
    // Tests run in their crate's directory; a path of the build would be another clone's when clones
    // share a target directory.
    let script = Path::new("tests/clients").join(script);
    let output = Command::new(program)
        .arg(&script)
        .args(ports)
        .env(path_variable, path)
        .output()
        .unwrap_or_else(|error| panic!("{program} cannot be started: {error}"));
    let text = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}: {text}{errors}", script.display());
    for line in ["plain RESP2 ok", "plain RESP3 ok", "cluster RESP2 ok", "cluster RESP3 ok"] {
        assert!(text.contains(line), "{}: no `{line}` in {text}", script.display());
    }
}

#[test]
fn client_libraries_work_on_both_ports_and_over_both_protocols() {
    let demo = shared::ONE_REGION.take();
    demo.wait_for_preferred_leaders(); // a move makes a scan over all masters miss keys
    let cluster = demo.cluster("east");
    let node = &cluster["nodes"][1];
    let ports = [port(&node["resp"]), port(&node["cluster_resp"])];
    let libraries = libraries();
    run("python3", "redis_py.py", "PYTHONPATH", &libraries.join("python"), &ports);
    run("node", "ioredis.js", "NODE_PATH", &libraries.join("node/node_modules"), &ports);
    for (port, more) in [(&ports[0], None), (&ports[1], Some("-c"))] {
        for protocol in ["-2", "-3"] {
            redis_cli(port, protocol, more);
        }
    }
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_cache_of_redis_py_works_with_a_configured_version() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east", "--nodes", "1"]);
    let file = demo.config("east-n1");
    let config = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, format!("redis_version = '7.4.0'\n{config}")).unwrap();
    demo.ctl(&["kill", "east-n1"]);
    demo.ctl(&["restart", "east-n1"]);
    demo.route_answers("east", "/available", 200, "");
    use_the_cache_of_redis_py(&port(&demo.cluster("east")["nodes"][0]["resp"]));
    demo.stop();
}

#[test]
fn the_cache_of_redis_py_works_with_the_version_flag_of_a_standalone_node() {
    let _machine = light();
    let node = Node::with(&["--redis-version", "7.4.0"]).ready();
    use_the_cache_of_redis_py(&node.port.to_string());
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().to_str().unwrap();
    let bad = ["node", "--standalone", "--dir", dir, "--redis-version", "8"];
    crate::harness::refused(crate::harness::flotilla(&bad), "must be three numbers");
}

#[test]
fn redis_cli_shows_the_syntax_of_commands() {
    let _machine = light();
    let node = Node::ready();
    for (command, syntax) in [
        ("set", "key value [NX|XX|IFEQ old-value|IFNE old-value] [GET] [EX seconds|"),
        ("hset", "key field value [field value ...]"),
        ("client pause", "milliseconds [WRITE|ALL]"),
    ] {
        let help = crate::harness::redis_cli(node.port, &[], &format!("help {command}"));
        assert!(help.contains(syntax), "{help}");
    }
}

fn use_the_cache_of_redis_py(port: &str) {
    let output = Command::new("python3")
        .args(["tests/clients/redis_py_cache.py", port])
        .env("PYTHONPATH", libraries().join("python"))
        .output()
        .expect("python3 is installed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn redis_py_with_its_defaults_trims_half_a_million_at_once_and_runs_a_large_store_once() {
    let _machine = alone();
    let node = Node::ready();
    let output = Command::new("python3")
        .args(["tests/clients/redis_py_large.py", &node.port.to_string()])
        .env("PYTHONPATH", libraries().join("python"))
        .output()
        .expect("python3 is installed");
    println!("{}", String::from_utf8_lossy(&output.stdout));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

fn redis_cli(port: &str, protocol: &str, more: Option<&str>) {
    let call = |args: &[&str]| {
        let mut command = Command::new("redis-cli");
        command.args(["-p", port, protocol]).args(more).args(args);
        let output = command.output().expect("redis-cli is installed by `make setup`");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    };
    assert_eq!(call(&["SET", "cli", protocol]), "OK");
    assert_eq!(call(&["GET", "cli"]), protocol);
    assert_eq!(call(&["DEL", "cli"]), "1");
}

//! TLS, passwords and ACL users, with real processes and real clients.

use crate::harness::{
    Connection, Demo, Node, Process, Redis, eventually, flotilla, free_ports, libraries, light,
    output_text, redis_cli, succeeds, words,
};
use std::path::Path;
use std::process::Command;

/// The SHA-256 hash of the password `abc`.
const HASH: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

#[test]
fn a_standalone_node_serves_tls_and_keeps_its_users() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let path = |name: &str| temp.path().join(name).display().to_string();
    let (data, certs, password) = (path("data"), path("certs"), path("password"));
    succeeds(&["cert", "authority", "--out", &path("ca")]);
    for (role, name) in [("node", "n1"), ("client", "app")] {
        let identity = ["--cluster", "1", "--role", role, "--name", name];
        succeeds(
            &[&["cert", "issue", "--authority", &path("ca"), "--out", &certs], &identity[..]]
                .concat(),
        );
    }
    let [ca, cert, key, own_cert, own_key] =
        ["ca.pem", "node-n1.pem", "node-n1.key", "client-app.pem", "client-app.key"]
            .map(|name| format!("{certs}/{name}"));
    let port = free_ports(3);
    let number = port.to_string();
    let mut args = vec!["node", "--standalone", "--dir", &data, "--port", &number];
    args.extend(["--requirepass-file", &password]);
    args.extend(["--tls-cert", &cert, "--tls-key", &key, "--tls-ca", &ca]);
    let missing = flotilla(&args);
    assert!(missing.status.code() == Some(2) && output_text(&missing).contains("password file"));
    std::fs::write(&password, "from-file\n").unwrap();

    let tls = ["--tls", "--cacert", &ca, "--cert", &own_cert, "--key", &own_key];
    let call = |user: &str, password: &str, command: &str| {
        redis_cli(port, &[&tls[..], &["--user", user, "--pass", password]].concat(), command)
    };
    let start = |user: &str, password: &str| {
        let node = Process::start(&args, &temp.path().join("log"));
        eventually("a write is acknowledged", || match call(user, password, "SET app:k v") {
            reply if reply == "OK" => Ok(()),
            reply => Err(format!("{reply}: {}", node.output())),
        });
        node
    };
    let mut node = start("default", "from-file");
    assert!(redis_cli(port, &[], "PING").contains("requires TLS"));
    assert!(redis_cli(port + 1, &tls, "PING").starts_with("NOAUTH"));
    let anonymous = redis_cli(port, &tls[..3], "PING");
    assert!(!anonymous.contains("NOAUTH") && !anonymous.contains("PONG"), "{anonymous}");
    assert_eq!(call("default", "from-file", "ACL SETUSER app on >abc ~app:* +@all -@admin"), "OK");
    redis_py_works(port, &certs);
    assert_eq!(call("default", "from-file", "ACL SETUSER default off"), "OK");
    let refused = flotilla(&["user", "delete", "default", "--dir", &data]);
    assert!(output_text(&refused).contains("a node is running"), "{}", output_text(&refused));
    node.kill();

    node = start("app", "abc");
    assert!(call("default", "from-file", "PING").contains("WRONGPASS"));
    assert!(node.terminate().success());
    succeeds(&["user", "delete", "default", "--dir", &data]);
    let listed = succeeds(&["user", "list", "--dir", &data]);
    assert!(listed.contains("user app on #... ~app:*") && !listed.contains(HASH), "{listed}");
    let node = start("default", "from-file");
    assert!(!node.output().contains(HASH) && !node.output().contains("from-file"));
}

fn redis_py_works(port: u16, certs: &str) {
    let output = Command::new("python3")
        .args(["tests/clients/redis_py_tls.py", &port.to_string(), certs])
        .env("PYTHONPATH", libraries().join("python"))
        .output()
        .expect("python3 runs");
    assert!(
        output.status.success() && output_text(&output).contains("all ok"),
        "{}",
        output_text(&output)
    );
}

#[test]
fn a_user_of_one_database_cannot_reach_or_watch_the_others() {
    let _machine = light();
    let node = Node::ready();
    let address = node.address.clone();
    let (mut admin, mut app) = (Redis::new(&address), Redis::new(&address));
    admin.becomes(&["SET", "hidden", "v"], "OK");
    let rules = "ACL SETUSER app on >abc ~a &* +@all namespaces=1 default-namespace=1";
    admin.call(&words(rules));
    app.call(&["AUTH", "app", "abc"]);
    app.becomes(&["EXISTS", "a"], "0");
    let shared = "CONFIG SET notify-keyspace-events KA";
    for denied in ["SELECT default", "MOVE a 2", "COPY a a DB 2", "FLUSHALL", "MONITOR", shared] {
        let error = app.try_call(&words(denied)).unwrap_err();
        assert!(error.starts_with("NOPERM"), "{denied}: {error}");
    }

    let mut subscriber = Connection::after(&address, "AUTH app abc\r\nPSUBSCRIBE __key*", ":1\r\n");
    let channels = ["__keyspace@0__:hidden", "__keyevent@2__:set", "__keyspace@1__:a"];
    for channel in channels {
        admin.call(&["PUBLISH", channel, "set"]);
    }
    assert_eq!(subscriber.frame(), format!("pmessage __key* {} set", channels[2]));
}

/// Waits until a node accepts the user's password, and returns that connection.
fn login(demo: &Demo, node: usize, user: &str) -> Redis {
    let mut redis = demo.redis("east", node);
    redis.becomes(&["AUTH", user, "abc"], "OK");
    redis
}

/// Waits until a node answers a new connection's read with this error. It must never serve it.
fn refuses_reads(demo: &Demo, node: usize, prefix: &str) {
    eventually(prefix, || match demo.redis("east", node).try_call(&["GET", "app:k"]) {
        Ok(value) => panic!("a client without a password read {value:?}"),
        Err(error) if error.starts_with(prefix) => Ok(()),
        Err(error) => Err(error),
    });
}

fn directory(demo: &Demo, process: &str) -> String {
    let config: toml::Table =
        std::fs::read_to_string(demo.config(process)).unwrap().parse().unwrap();
    config["dir"].as_str().expect("a directory").to_owned()
}

/// A cluster whose only enabled user is `app`, on all nodes.
fn locked_demo() -> Demo {
    let demo = Demo::start(&["--datacenters", "east"]);
    let mut admin = demo.redis("east", 0);
    admin.becomes(&["ACL", "SETUSER", "default", "off"], "OK");
    admin.call(&["ACL", "SETUSER", "app", "on", ">abc", "~app:*", "+@all", "-@admin"]);
    assert_eq!(demo.redis("east", 0).call(&["AUTH", "app", "abc"]), "OK", "at once on this node");
    for node in 0..3 {
        login(&demo, node, "app").becomes(&["SET", "app:k", "v"], "OK");
        refuses_reads(&demo, node, "NOAUTH");
    }
    demo
}

#[test]
fn users_reach_all_nodes_and_an_operator_can_change_them_without_a_login() {
    let _machine = light();
    let demo = locked_demo();
    let mut app = login(&demo, 2, "app");
    assert!(app.try_call(&["GET", "other"]).unwrap_err().starts_with("NOPERM"));
    let set = ["user", "set", "--state", &demo.state, "app", "~other", "-set"];
    assert!(succeeds(&set).contains("is set"));
    app.becomes(&["GET", "other"], "nil");
    assert!(app.try_call(&["SET", "other", "v"]).unwrap_err().starts_with("NOPERM"));
    demo.wait_healthy();
    let mut shown = vec![demo.does(&["status", "--json"]), demo.does(&["user", "list", "--json"])];
    shown.extend(demo.pids().iter().map(|(name, _)| demo.log(name)));
    assert!(shown.iter().all(|text| !text.contains(HASH)));

    let address = demo.address("east", 1, "resp");
    let mut idle = Connection::after(&address, "AUTH app abc", "+OK\r\n");
    demo.does(&["user", "delete", "app"]);
    assert_eq!(idle.rest(), "", "the node closes it");
    demo.does(&["user", "delete", "default"]);
    demo.redis("east", 1).becomes(&["GET", "app:k"], "v");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn users_survive_an_outage_of_pd_and_the_loss_of_its_store() {
    let _machine = light();
    let demo = locked_demo();
    let [n1, n3, pd] = ["east-n1", "east-n3", "east-pd"].map(|name| directory(&demo, name));
    demo.ctl(&["kill", "east-pd"]);
    for name in ["east-n2", "east-n3"] {
        demo.ctl(&["kill", name]);
    }
    std::fs::remove_file(Path::new(&n3).join("users.json")).unwrap();
    for name in ["east-n2", "east-n3"] {
        demo.ctl(&["restart", name]);
    }
    refuses_reads(&demo, 1, "NOAUTH");
    refuses_reads(&demo, 2, "LOADING");
    login(&demo, 1, "app").becomes(&["GET", "app:k"], "v");

    std::fs::remove_dir_all(Path::new(&pd).join("store")).unwrap();
    let (config, map) = (demo.config("east-pd").display().to_string(), format!("{n1}/map.json"));
    succeeds(&["pd", "--config", &config, "--recover-from", &map]);
    demo.ctl(&["restart", "east-pd"]);
    login(&demo, 2, "app").becomes(&["GET", "app:k"], "v");
    refuses_reads(&demo, 2, "NOAUTH");
    assert!(demo.does(&["user", "list"]).contains("user app on"));
    demo.stop();
}

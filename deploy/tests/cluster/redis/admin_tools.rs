//! Redis' tools against real nodes: the Prometheus exporter, cluster clients, `redis-cli --cluster`
//! and WAIT.

use crate::harness::{
    Demo, Node, Process, Redis, Server, eventually, free_ports, http_get_within, libraries, light,
    output_text, signal,
};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const KEYS: usize = 60;

fn run(command: &mut Command) -> String {
    let output = command.output().expect("the program is installed by `make setup-test`");
    assert!(output.status.success(), "{command:?}: {}", output_text(&output));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Waits until all three nodes lead groups, and every node shows that.
fn wait_for_three_masters(addresses: &[String]) {
    eventually("leaders are spread over all nodes", || {
        let views = addresses.iter().map(|address| {
            let nodes = Redis::new(address).call(&["CLUSTER", "NODES"]);
            let roles = nodes.lines().map(|line| {
                let words: Vec<&str> = line.split(' ').collect();
                format!("{} {} {}", words[1], words[2].replace("myself,", ""), words[8..].join(" "))
            });
            roles.collect::<Vec<_>>().join("\n")
        });
        let views: Vec<String> = views.collect();
        let spread = views[0].matches("master").count() == 3 && views[0].lines().count() == 6;
        let agreed = views.iter().all(|view| *view == views[0]);
        if spread && agreed { Ok(()) } else { Err(views.join("\n\n")) }
    });
}

#[test]
fn cluster_clients_see_each_key_once_and_read_from_replicas_and_wait_counts_them() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east", "--partitions", "3"]);
    let nodes = demo.cluster("east")["nodes"].clone();
    let address = |node: usize| nodes[node]["cluster_resp"].as_str().unwrap().to_owned();
    let addresses = [0, 1, 2].map(address);
    demo.wait_for_preferred_leaders(); // a move changes the shards under a cluster client
    wait_for_three_masters(&addresses);
    let mut plain = demo.redis("east", 0);
    for key in 0..KEYS {
        plain.call(&["SET", &format!("key:{key}"), "v"]);
    }
    assert_eq!(plain.call(&["WAIT", "2", "0"]), "2");
    assert_eq!(plain.call(&["WAITAOF", "1", "3", "100"]).split(' ').next(), Some("1"));
    for node in 0..3 {
        // This also makes each node apply all the writes, for the stale reads below.
        demo.redis("east", node).becomes(&["DBSIZE"], &KEYS.to_string());
    }

    let check = run(Command::new("redis-cli").args(["--cluster", "check", &addresses[0]]));
    assert!(check.contains(&format!("{KEYS} keys in 3 masters")), "{check}");
    assert_eq!(check.matches("1 additional replica(s)").count(), 3, "{check}");
    let args = [addresses[1].rsplit(':').next().unwrap().to_owned(), KEYS.to_string()];
    let modules = ["node", "node-redis"].map(|name| libraries().join(name).join("node_modules"));
    let (python, node) = (libraries().join("python"), std::env::join_paths(modules).unwrap());
    let script = |name: &str| format!("tests/clients/cluster_views.{name}");
    run(Command::new("python3").arg(script("py")).args(&args).env("PYTHONPATH", python));
    run(Command::new("node").arg(script("js")).args(&args).env("NODE_PATH", node));
    let mut cluster = Redis::new(&addresses[2]);
    let slot = cluster.call(&["CLUSTER", "KEYSLOT", "key:0"]);
    assert_eq!(cluster.call(&["CLUSTER", "GETKEYSINSLOT", &slot, "5"]), "key:0");

    let tagged: Vec<String> = (0..500).map(|key| format!("{{key:0}}{key}")).collect();
    plain.call(
        &["MSET"].into_iter().chain(tagged.iter().flat_map(|key| [key, "v"])).collect::<Vec<_>>(),
    );
    assert_eq!(cluster.call(&["CLUSTER", "COUNTKEYSINSLOT", &slot]), "501");
    let scan = |address: &String| {
        let url = format!("redis://{address}");
        run(Command::new("redis-cli").args(["-u", &url, "--scan"])).lines().count()
    };
    assert_eq!(addresses.iter().map(scan).sum::<usize>(), KEYS + tagged.len());

    let frozen = demo.pid("east-n3");
    signal("-STOP", frozen);
    plain.becomes(&["SET", "key:0", "w"], "OK");
    let reached = plain.call(&["WAIT", "2", "300"]);
    signal("-CONT", frozen);
    assert_eq!(reached, "1", "the frozen node cannot have the write");
    assert_eq!(plain.call(&["WAIT", "2", "0"]), "2");
    demo.stop();
}

#[test]
fn the_prometheus_exporter_reads_true_counts() {
    let _machine = light();
    let node = Node::ready();
    let mut redis = node.redis();
    redis.becomes(&["SET", "big", &"v".repeat(10_000)], "OK");
    let usage: usize = redis.call(&["MEMORY", "USAGE", "big"]).parse().unwrap();
    assert!((10_000..10_200).contains(&usage), "{usage}");
    let items = vec!["x".repeat(1000); 20];
    redis.call(&[vec!["RPUSH", "list"], items.iter().map(String::as_str).collect()].concat());
    for samples in ["0", "1", "5"] {
        let usage = redis.call(&["MEMORY", "USAGE", "list", "SAMPLES", samples]);
        assert!((20_000..22_000).contains(&usage.parse::<usize>().unwrap()), "{usage}");
    }
    redis.call(&["CONFIG", "SET", "slowlog-log-slower-than", "0", "slowlog-max-len", "3"]);
    redis.call(&["CONFIG", "RESETSTAT"]);
    redis.call(&["MGET", "big", "big", "missing"]);
    redis.call(&["SET", "brief", "v", "PX", "1"]);
    assert!(redis.try_call(&["LPUSH", "big", "x"]).is_err() && redis.try_call(&["GET"]).is_err());

    let web = format!("127.0.0.1:{}", free_ports(1));
    let args = ["-redis.addr", &node.address, "-web.listen-address", &web, "-export-client-list"];
    let log = node.dir.path().join("exporter.log");
    let _exporter = Process::start_program(Path::new("prometheus-redis-exporter"), &args, &log);
    let lines = [
        "redis_up 1\n",
        "redis_exporter_last_scrape_error{err=\"\"} 0\n",
        "redis_keyspace_hits_total 2\n",
        "redis_keyspace_misses_total 1\n",
        "redis_expired_keys_total 1\n",
        "redis_commands_total{cmd=\"mget\"} 1\n",
        "redis_commands_failed_calls_total{cmd=\"lpush\"} 1\n",
        "redis_commands_rejected_calls_total{cmd=\"get\"} 1\n",
        "redis_errors_total{err=\"WRONGTYPE\"} 1\n",
        "redis_latency_percentiles_usec{cmd=\"mget\",quantile=\"50\"}",
        "redis_slowlog_length 3\n",
        "redis_config_maxclients ",
        "redis_db_keys{db=\"db0\"} 2\n",
    ];
    eventually("the exporter shows the counts", || {
        let (_, metrics) = http_get_within(&web, "/metrics", Duration::from_secs(30))?;
        match lines.iter().find(|line| !metrics.contains(**line)) {
            None => Ok(()),
            Some(line) => Err(format!("no {line} in {metrics}")),
        }
    });
}

//! Redis' tools against real nodes: the Prometheus exporter, cluster clients, `redis-cli --cluster`
//! and WAIT.

use crate::harness::{
    Demo, Process, Redis, eventually, free_ports, libraries, light, said, signal,
};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const KEYS: usize = 60;

fn run(command: &mut Command) -> String {
    let output = command.output().expect("the program is installed by `make setup-test`");
    assert!(output.status.success(), "{command:?}: {}", said(&output));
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

/// The exporter's process, which ends with the test.
struct Exporter(Child);

impl Drop for Exporter {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn scrape(address: &str) -> Result<String, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let asked = flotilla_net::http_client::get(address, "/metrics", Duration::from_secs(30));
    let answer = runtime.block_on(asked).map_err(|error| error.to_string())?;
    Ok(String::from_utf8_lossy(&answer.body).into_owned())
}

#[test]
fn the_prometheus_exporter_reads_true_counts() {
    let _machine = light();
    let (dir, port) = (tempfile::tempdir().unwrap(), free_ports(4));
    let data = dir.path().join("data").display().to_string();
    let args = ["node", "--standalone", "--dir", &data, "--port", &port.to_string()];
    let _node = Process::start(&args, &dir.path().join("log"));
    let (address, web) = (format!("127.0.0.1:{port}"), format!("127.0.0.1:{}", port + 3));
    let mut redis = Redis::new(&address);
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

    let mut exporter = Command::new("prometheus-redis-exporter");
    exporter.args(["-redis.addr", &address, "-web.listen-address", &web, "-export-client-list"]);
    let exporter =
        exporter.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    let _exporter = Exporter(exporter.expect("the exporter is installed by `make setup-test`"));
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
        let metrics = scrape(&web)?;
        match lines.iter().find(|line| !metrics.contains(**line)) {
            None => Ok(()),
            Some(line) => Err(format!("no {line} in {metrics}")),
        }
    });
}

//! The demo's colocated databases, and namespace options, across two clusters.

use crate::harness::{Demo, Redis, eventually, light, output_text};

fn select(demo: &Demo, cluster: &str, node: usize, namespace: &str) -> Redis {
    let mut redis = demo.redis(cluster, node);
    redis.becomes(&["SELECT", namespace], "OK");
    redis
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_demo_replicates_colocated_databases_and_their_flushes() {
    let _machine = light();
    let demo = Demo::start_colocated(&["--rtt", "10ms"]);
    let status = demo.does(&["status", "--wait"]);
    let databases = "namespaces 1-15: 1 group of 3 replicas, synced, colocated";
    assert!(status.contains(databases), "{status}");
    transactions_over_many_slots_arrive_whole(&demo);
    keys_move_between_databases(&demo);
    colocation_follows_the_namespace_option(&demo);
    flushes_reach_the_peer_and_spare_named_namespaces(&demo);
    demo.verify_equal();
    demo.stop();
}

fn transactions_over_many_slots_arrive_whole(demo: &Demo) {
    let (mut east, mut west) = (select(demo, "east", 1, "0"), select(demo, "west", 2, "0"));
    let keys = ["a", "b", "c", "d"];
    let read = [&["MGET"][..], &keys].concat();
    for round in 1..=30 {
        east.call(&["MULTI"]);
        keys.iter().for_each(|key| drop(east.call(&["INCR", key])));
        assert_eq!(east.call(&["EXEC"]), vec![round.to_string(); 4].join(" "));
        let seen = west.call(&read);
        let values: Vec<&str> = seen.split(' ').collect();
        assert!(values.iter().all(|value| *value == values[0]), "a part of a transaction: {seen}");
    }
    west.becomes(&read, "30 30 30 30");
    let popped = std::thread::spawn(move || west.call(&["BLPOP", "high", "low", "60"]));
    east.call(&["RPUSH", "low", "job"]);
    assert_eq!(popped.join().unwrap(), "low job");
}

fn keys_move_between_databases(demo: &Demo) {
    // On each node, because the two groups' leaders may be local or remote.
    for node in 0..3 {
        let (mut east, key) = (select(demo, "east", node, "1"), format!("h{node}"));
        east.call(&["HSET", &key, "f", "v"]);
        assert_eq!(east.call(&["MOVE", &key, "2"]), "1");
        select(demo, "west", node, "2").becomes(&["HGET", &key, "f"], "v");
        select(demo, "west", node, "1").becomes(&["EXISTS", &key], "0");
    }
}

fn colocation_follows_the_namespace_option(demo: &Demo) {
    for cluster in ["east", "west"] {
        demo.does(&[
            "namespace",
            "create",
            "jobs",
            "--colocated",
            "--synced",
            "--cluster",
            cluster,
        ]);
    }
    let mut jobs = select(demo, "east", 0, "jobs");
    jobs.becomes(&["MSETNX", "a", "1", "b", "2"], "1");
    demo.does(&["namespace", "colocate", "jobs", "--off", "--cluster", "east"]);
    eventually("keys need one slot", || match jobs.try_call(&["MSETNX", "a", "1", "b", "2"]) {
        Err(error) if error.starts_with("CROSSSLOT") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    demo.does(&["namespace", "publish", "jobs", "mesh", "--cluster", "east"]);
    eventually("the list shows the option", || {
        let list = demo.does(&["namespace", "list"]);
        if list.contains("publish mesh") { Ok(()) } else { Err(list) }
    });
    for (name, reason) in [("0", "SELECT 0"), ("x\nforged", "x\\nforged")] {
        let refused = output_text(&demo.tool(&["namespace", "create", name, "--cluster", "east"]));
        assert!(refused.contains(reason), "{refused}");
    }
    assert!(!demo.log("east-pd").contains("\nforged"));
}

fn flushes_reach_the_peer_and_spare_named_namespaces(demo: &Demo) {
    let (mut east, mut west) = (select(demo, "east", 0, "3"), select(demo, "west", 0, "3"));
    let keys: Vec<String> = (0..2500).map(|key| format!("k{key}")).collect();
    let pairs = keys.iter().flat_map(|key| [key.as_str(), "v"]);
    east.call(&std::iter::once("MSET").chain(pairs).collect::<Vec<_>>());
    west.becomes(&["DBSIZE"], "2500");
    assert_eq!(west.call(&["FLUSHDB"]), "OK");
    assert_eq!(west.call(&["DBSIZE"]), "0");
    east.becomes(&["DBSIZE"], "0");

    let mut jobs = select(demo, "east", 0, "jobs");
    assert!(jobs.try_call(&["FLUSHALL"]).unwrap_err().contains("named namespace"));
    let mut cluster_port =
        Redis::new(demo.cluster("east")["nodes"][2]["cluster_resp"].as_str().unwrap());
    assert_eq!(cluster_port.call(&["FLUSHALL"]), "OK");
    for database in ["0", "2"] {
        select(demo, "west", 1, database).becomes(&["DBSIZE"], "0");
    }
    assert_eq!(jobs.call(&["DBSIZE"]), "2");
}

#[test]
fn info_counts_the_keys_of_groups_on_other_nodes() {
    let _machine = light();
    // With two nodes, each group has one replica.
    let demo = Demo::start(&["--datacenters", "east", "--nodes", "2"]);
    let mut redis = demo.redis("east", 0);
    for key in 0..20 {
        redis.call(&["SET", &format!("k{key}"), "v", "EX", "1000"]);
    }
    eventually("INFO has all keys", || {
        let info = redis.call(&["INFO", "keyspace"]);
        if info.contains("db0:keys=20,expires=20,") { Ok(()) } else { Err(info) }
    });
    assert_eq!(redis.try_call(&["SELECT", "1"]).unwrap_err(), "ERR DB index is out of range");
    demo.stop();
}

//! The Helm chart. No test has a kubelet, so the chart's configuration files run on loopback.

use crate::harness::{
    Process, Redis, alone, binary, cached, eventually, flotilla, free_ports, light, output_text,
    words,
};
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use std::process::{Command, Output};

fn helm(words: &[&str], values: &Json) -> Output {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, values.to_string()).unwrap();
    let mut helm = Command::new(cached("helm/bin/helm"));
    helm.args(words).args(["helm/flotilla", "--values"]).arg(file.path());
    helm.output().expect("Helm is installed: run .ci/setup-helm")
}

fn rendered(values: &Json) -> String {
    let output = helm(&["template", "db"], values);
    assert!(output.status.success(), "{}", output_text(&output));
    String::from_utf8(output.stdout).unwrap()
}

/// The values of a key that the chart writes as JSON.
fn values_of<T: serde::de::DeserializeOwned>(text: &str, key: &str) -> Vec<T> {
    let values = text.lines().filter_map(|line| line.trim().strip_prefix(key)?.strip_prefix(": "));
    values.map(|value| serde_json::from_str(value).unwrap()).collect()
}

/// The files in the chart's ConfigMaps, by their names without `.toml`.
fn files(values: &Json) -> BTreeMap<String, String> {
    let text = rendered(values);
    let entries = text.lines().filter_map(|line| line.trim().split_once(".toml: "));
    entries.map(|(name, text)| (name.to_owned(), serde_json::from_str(text).unwrap())).collect()
}

#[test]
#[ignore = "needs Helm: run by make test-extra"]
fn the_chart_lints_keeps_text_as_text_and_refuses_unsafe_values() {
    let topology = "# {{ fail \"x\" }} \\ '\nmode = \"async\"\n";
    let linked = json!({
        "topology": topology,
        "archivers": {"main": {"out": "s3://b/$(HOME) {{ x }}", "envSecret": "s3"}},
        "exporters": {"orders": {"storage": {"existingClaim": "shared"}}},
        "tools": {"enabled": true},
        "podMonitor": {"enabled": true},
        "cluster": {"datacenter": "a\"b\n{{ c }}"},
        "node": {"passwordSecret": "password", "config": "[limits]\nconnections_max = 2000000"},
        "pd": {"replicas": 2, "etcdEndpoints": ["http://etcd:2379"], "external": {"type": "NodePort"}},
        "syncer": {"replicas": 2, "external": {"type": "LoadBalancer", "addresses": ["a:1", "b:2"]}},
    });
    for values in [&json!({}), &linked] {
        let output = helm(&["lint", "--strict"], values);
        assert!(output.status.success(), "{}", output_text(&output));
    }
    let with_api = files(&json!({"node": {"ports": {"api": 8001}}}));
    let with_api: toml::Table = with_api["db-node-0"].parse().unwrap();
    assert_eq!(with_api["listen"]["api"].as_str(), Some("0.0.0.0:8001"));
    assert!(with_api["advertise"].get("api").is_none());
    let sentinel =
        json!({"node": {"ports": {"sentinel": 26379}, "config": "cluster_follows_home = true"}});
    let text = rendered(&sentinel);
    for part in [
        "sentinel_port = 26379\\n",
        "sentinel_replica_port = 26380\\n",
        "cluster_follows_home = true\\n",
        "{name: sentinel, port: 26379}",
        "containerPort: 26379",
    ] {
        assert!(text.contains(part), "{part}");
    }
    // An image before 0.4.0 would refuse the key.
    for values in [json!({}), json!({"node": {"ports": {"sentinel": 0}}})] {
        assert!(!rendered(&values).contains("sentinel"), "{values}");
    }
    let text = rendered(&json!({"node": {"ports": {"forwarding": 6390}}}));
    for part in
        ["forwarding_port = 6390\\n", "{name: forwarding, port: 6390}", "containerPort: 6390"]
    {
        assert!(text.contains(part), "{part}");
    }
    assert!(!rendered(&json!({})).contains("forwarding"), "an image before 0.5.0 refuses the key");
    let pinned = rendered(&json!({"image": {"tag": "0.2.0"}, "node": {"readinessPath": "/ready"}}));
    assert!(!pinned.contains("path: \"/serving\""), "an image of 0.2.0 lacks that route");
    let named = files(&json!({"pd": {"httpHosts": ["pd.example"]}}));
    let hosts = named["db-pd-0"].parse::<toml::Table>().unwrap()["http_hosts"].to_string();
    assert!(hosts.contains("\"db-pd.default.svc\"") && hosts.contains("\"pd.example\""), "{hosts}");
    let bootstrap = json!({"nodes": 1, "replicas": 1, "colocated": true, "route_prefix": ":"});
    let single = files(&json!({"node": {"replicas": 1}, "pd": {"bootstrap": bootstrap}}));
    for line in ["nodes = 1\n", "colocated = true\n", "route_prefix = \":\"\n"] {
        assert!(single["db-pd-0"].contains(line), "{}", single["db-pd-0"]);
    }
    let text = rendered(&linked);
    assert_eq!(values_of::<Vec<String>>(&text, "command")[0][3], "--out=s3://b/$$(HOME) {{ x }}");
    for part in [
        "path: \"/serving\"",
        "name: db-tools",
        "{name: scratch, mountPath: /tmp}",
        "secretName: \"db-client-tls\"",
        "job, replacement: flotilla",
        "cluster, replacement: \"main\"",
    ] {
        assert!(text.contains(part), "{part}");
    }
    let files = files(&linked);
    let table = |pod: &str| toml::from_str::<toml::Table>(&files[pod]).unwrap();
    assert_eq!(files["topology"], topology);
    assert_eq!(table("db-node-2")["datacenter"].as_str(), Some("a\"b\n{{ c }}"));
    assert_eq!(table("db-node-2")["limits"]["connections_max"].as_integer(), Some(2_000_000));
    assert_eq!(table("db-node-2")["pd"].as_array().unwrap().len(), 2);
    assert_eq!(table("db-syncer-1")["advertise"]["link"].as_str(), Some("b:2"));

    for (values, reason) in [
        (json!({"pd": {"replicas": 3}}), "several PDs need pd.etcdEndpoints"),
        (json!({"node": {"config": "threads = "}}), "node.config is not TOML"),
        (json!({"node": {"ports": {"sentinel": true}}}), "must be 1024 to 65534"),
        (json!({"node": {"ports": {"sentinel": 6379}}}), "node.ports.resp are both 6379"),
        (json!({"pd": {"ports": {"sentinel": 26379}}}), "only nodes have a Sentinel port"),
        (json!({"node": {"ports": {"forwarding": true}}}), "must be 1024 to 65535"),
        (json!({"node": {"ports": {"forwarding": 6379}}}), "node.ports.resp are both 6379"),
        (json!({"node": {"ports": {"forwarding": 7001, "sentinel": 7000}}}), "the port after"),
        (json!({"pd": {"ports": {"forwarding": 6390}}}), "only nodes have a forwarding port"),
        (json!({"node": {"replicas": 2}}), "below pd.bootstrap.replicas"),
        (
            json!({"node": {"replicas": 1}, "pd": {"bootstrap": {"replicas": 1}}}),
            "below pd.bootstrap.nodes",
        ),
        (json!({"archivers": {"a": {"out": "/tmp/a"}}}), "must be below /var/lib/flotilla/"),
        (json!({"archivers": {"a": {"output": "s3://b"}}}), "unknown key output"),
    ] {
        let output = helm(&["template", "db"], &values);
        assert!(
            !output.status.success() && output_text(&output).contains(reason),
            "{}",
            output_text(&output)
        );
    }
}

#[test]
#[ignore = "needs Helm: run by make test-extra"]
fn the_configuration_files_of_the_chart_form_a_healthy_cluster() {
    let _machine = light();
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let port = free_ports(7);
    let values = json!({
        "archivers": {"main": {"options": ["--keep=7d"]}},
        "exporters": {"main": {}},
        "node": {"ports": {
            "rpc": port, "http": port + 1, "resp": port + 2, "clusterResp": port + 3,
            "sentinel": port + 4, "forwarding": port + 6,
        }},
        "pd": {"ports": {"rpc": port, "http": port + 1}, "httpHosts": ["localhost"]},
        "syncer": {"replicas": 1, "ports": {"rpc": port, "http": port + 1, "link": port + 2}},
    });
    let (files, manifests) = (files(&values), rendered(&values));
    // Each pod gets a loopback address in place of its DNS name.
    let pods: BTreeMap<&str, String> =
        files.keys().zip(1..).map(|(pod, n)| (&**pod, format!("127.0.0.{n}"))).collect();
    let role = |pod: &str| pod.split('-').nth(1).unwrap().to_owned();
    let succeeds = |args: &[&str]| {
        let output = flotilla(args);
        if output.status.success() { Ok(()) } else { Err(output_text(&output)) }
    };
    let (authority, tls) = (path("authority"), path("tls"));
    succeeds(&["cert", "authority", "--out", &authority]).unwrap();
    let issue = |role: &str, name: &str| {
        let common = ["cert", "issue", "--authority", &authority, "--cluster", "1", "--out", &tls];
        succeeds(&[&common[..], &["--role", role, "--name", name]].concat()).unwrap();
    };
    issue("client", "tools");
    let mut processes = Vec::new();
    for (pod, text) in &files {
        let mut text = text.replace("0.0.0.0", &pods[&**pod]).replace("/etc/flotilla/tls", &tls);
        for (other, address) in &pods {
            let host = format!("{other}.db-{}.default.svc.cluster.local", role(other));
            text = text.replace(&host, address);
        }
        let config = path(&format!("{pod}.toml"));
        std::fs::write(&config, text.replace("/var/lib/flotilla", &path(pod))).unwrap();
        issue(&role(pod), pod);
        let log = path(&format!("{pod}.log"));
        processes.push(Process::start(&[&role(pod), "--config", &config], log.as_ref()));
    }
    assert_eq!(processes.len(), 5);
    let state = values_of::<String>(&manifests, "clusters.json")[0]
        .replace("db-pd-0.db-pd.default.svc.cluster.local", &pods["db-pd-0"]);
    std::fs::write(path("tls/clusters.json"), state.replace("/etc/flotilla/tls", &tls)).unwrap();
    eventually("the cluster is healthy", || {
        let logs = || processes.iter().map(Process::output).collect::<String>();
        succeeds(&["status", "--state", &path("tls/clusters.json")]).map_err(|why| why + &logs())
    });
    let redis = |pod: &str| Redis::new(&format!("{}:{}", pods[pod], port + 2));
    redis("db-node-0").becomes(&["MSET", "a", "1", "b", "2"], "OK");
    redis("db-node-2").becomes(&["GET", "b"], "2");
    let mut sentinel = Redis::new(&format!("{}:{}", pods["db-node-2"], port + 4));
    let master = sentinel.call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"]);
    Redis::new(&master.replace(' ', ":")).becomes(&["GET", "a"], "1");
    Redis::new(&format!("{}:{}", pods["db-node-1"], port + 6)).becomes(&["SET", "a", "1"], "OK");

    let state = format!("--state={}", path("tls/clusters.json"));
    for command in values_of::<Vec<String>>(&manifests, "command") {
        let volume = path(&command[1]);
        std::fs::create_dir(&volume).unwrap();
        let words: Vec<_> =
            command.iter().map(|it| it.replace("/var/lib/flotilla", &volume)).collect();
        let args: Vec<_> = words[1..].iter().chain([&state]).map(String::as_str).collect();
        processes.push(Process::start(&args, format!("{volume}.log").as_ref()));
    }
    eventually("the archive is whole", || succeeds(&["backup", "--verify", &path("backup/data")]));
    eventually("the export has its views", || {
        std::fs::metadata(path("export/data/view.sql")).map_err(|_| processes[6].output())
    });
}

#[test]
#[ignore = "needs Helm: run by make test-extra"]
fn the_release_of_a_witness_has_one_pod_whose_configuration_starts() {
    let _machine = light();
    let port = free_ports(2);
    let values = json!({"witness": {
        "enabled": true, "id": 100, "name": "london",
        "ports": {"rpc": port, "http": port + 1}, "external": {"type": "LoadBalancer"},
    }});
    let output = helm(&["lint", "--strict"], &values);
    assert!(output.status.success(), "{}", output_text(&output));
    let (files, manifests) = (files(&values), rendered(&values));
    assert_eq!(files.keys().collect::<Vec<_>>(), ["db-witness-0"]);
    assert!(manifests.contains("db-witness-0-external") && !manifests.contains("component: node"));
    let output = helm(&["template", "db"], &json!({"witness": {"enabled": true}}));
    assert!(
        output_text(&output).contains("witness.id must be 1 to 255"),
        "{}",
        output_text(&output)
    );

    let dir = tempfile::tempdir().unwrap();
    let here = dir.path().display().to_string();
    let issue = "--cluster 100 --role witness --name london";
    for line in [
        format!("cert authority --out {here}/ca"),
        format!("cert issue --authority {here}/ca --out {here}/tls {issue}"),
    ] {
        let output = flotilla(&words(&line));
        assert!(output.status.success(), "{}", output_text(&output));
    }
    let text = files["db-witness-0"].replace("0.0.0.0", "127.0.0.1");
    let config = format!("{here}/witness.toml");
    let text = text.replace("/etc/flotilla", &here).replace("/var/lib/flotilla", &here);
    std::fs::write(&config, text).unwrap();
    let witness = Process::start(&["witness", "--config", &config], &dir.path().join("log"));
    eventually("the witness is up", || {
        let log = witness.output();
        if log.contains("witness is up") { Ok(()) } else { Err(log) }
    });
}

/// Runs a script of `tests/chart`.
fn script(name: &str) {
    let mut python = Command::new(cached("kubernetes/bin/python3"));
    python.args(["-B", &format!("tests/chart/{name}.py"), binary()]);
    let output = python.output().expect("Kubernetes is installed: run .ci/setup-kubernetes");
    assert!(output.status.success(), "{}", output_text(&output));
}

#[test]
#[ignore = "needs Helm: run by make test-extra"]
fn the_alerts_tell_namespaces_apart_under_the_labels_of_the_prometheus_operator() {
    script("alerts");
}

#[test]
#[ignore = "needs Helm: run by make test-extra"]
fn nodes_listen_on_ipv6_and_each_announces_its_external_address() {
    let _machine = light();
    script("addresses");
}

#[test]
#[ignore = "needs Helm and Kubernetes: run by make test-extra"]
fn an_update_stops_no_node_that_the_cluster_needs() {
    let _machine = alone();
    script("updates");
}

#[test]
#[ignore = "needs Helm and Kubernetes: run by make test-extra"]
fn the_manuals_commands_grow_volumes_and_restart_no_pod() {
    let _machine = alone();
    script("volumes");
}

#[test]
#[ignore = "needs Helm and Kubernetes: run by make test-extra"]
fn unready_pods_can_be_evicted_and_replaced() {
    let _machine = alone();
    script("unready");
}

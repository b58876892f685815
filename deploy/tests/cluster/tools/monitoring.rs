//! The metrics, alert rules and Grafana dashboard, checked with a real Prometheus.

use crate::harness::{
    Demo, Process, Redis, busy, ensure, eventually, free_ports, http_get, metric, output_text,
    select_forwarding,
};
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;
use std::process::{Command, Output};

fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn get(address: &str, path: &str) -> Result<String, String> {
    let (status, body) = http_get(address, path)?;
    if status == 200 { Ok(body) } else { Err(body) }
}

fn check_metrics(text: &str) -> Output {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    let mut promtool = Command::new("promtool");
    promtool.args(["check", "metrics"]).stdin(file.reopen().unwrap()).output().expect("promtool")
}

/// The HTTP addresses of a cluster's processes.
fn targets(demo: &Demo, cluster: &str) -> Vec<String> {
    let cluster = demo.cluster(cluster);
    let all = ["nodes", "pd", "syncers"].iter().flat_map(|kind| cluster[kind].as_array().unwrap());
    all.map(|process| process["http"].as_str().unwrap().to_owned()).collect()
}

struct Prometheus {
    address: String,
    _process: Process,
    _dir: tempfile::TempDir,
}

impl Prometheus {
    fn scraping(demo: &Demo) -> Prometheus {
        let dir = tempfile::tempdir().unwrap();
        let of = |name| json!({"targets": targets(demo, name), "labels": {"cluster": name}});
        let config = json!({
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [std::fs::canonicalize("monitoring/alerts.yml").unwrap()],
            "scrape_configs": [{"job_name": "flotilla", "static_configs": [of("east"), of("west")]}],
        });
        let file = dir.path().join("prometheus.yml");
        std::fs::write(&file, config.to_string()).unwrap();
        let address = format!("127.0.0.1:{}", free_ports(1));
        let args = [
            format!("--config.file={}", file.display()),
            format!("--storage.tsdb.path={}", dir.path().join("data").display()),
            format!("--web.listen-address={address}"),
        ];
        let args = args.each_ref().map(String::as_str);
        let process = Process::start_program("prometheus".as_ref(), &args, &dir.path().join("log"));
        Prometheus { address, _process: process, _dir: dir }
    }

    /// Waits until the query has a result that is a number.
    fn finds(&self, query: &str) {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
        eventually(query, || {
            let body = get(&self.address, &format!("/api/v1/query?query={encoded}"))?;
            let answer: Json = serde_json::from_str(&body).unwrap();
            let series = answer["data"]["result"].as_array().unwrap();
            series.iter().any(|one| one["value"][1] != "NaN").then_some(()).ok_or(body)
        });
    }
}

#[test]
fn alert_rules_pass_their_tests_and_have_runbooks_and_real_metrics() {
    let mut promtool = Command::new("promtool");
    let output = promtool.args(["test", "rules", "monitoring/alerts_test.yml"]).output().unwrap();
    assert!(output.status.success(), "{}", output_text(&output));

    let (rules, tests) = (read("monitoring/alerts.yml"), read("monitoring/alerts_test.yml"));
    let (runbooks, manual) =
        (read("../docs/operate/alerts.md"), read("../docs/reference/metrics.md"));
    let alerts: BTreeSet<_> = rules.lines().filter_map(|it| it.split("- alert: ").nth(1)).collect();
    let sections: BTreeSet<_> = runbooks.lines().filter_map(|it| it.strip_prefix("### ")).collect();
    assert_eq!(alerts, sections);
    for alert in alerts {
        assert!(
            rules.contains(&format!("runbook: docs/operate/alerts.md#{}\n", alert.to_lowercase()))
        );
        assert!(tests.contains(&format!("alertname: {alert}\n")), "{alert} has no test");
    }
    let words = rules.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    for name in words.filter(|word| word.starts_with("flotilla_")) {
        let name = name.strip_suffix("_bucket").unwrap_or(name);
        assert!(manual.contains(&format!("| `{name}` |")), "{name} is no metric");
    }
}

#[test]
fn metrics_pass_promtool_and_answer_every_query_of_the_grafana_dashboard() {
    let _machine = busy();
    let demo = Demo::start(&["--load", "--rtt", "10ms"]);
    let prometheus = Prometheus::scraping(&demo);
    demo.does(&["namespace", "create", "jobs", "--home=west", "--all-clusters"]);
    demo.does(&["namespace", "alter", "jobs", "--max-size", "1GiB", "--cluster", "east"]);
    let mut forwarding = select_forwarding(&demo.address("east", 0, "forwarding"), "jobs");
    let mut forward = || eventually("a forwarded write", || forwarding.try_call(&["INCR", "n"]));
    forward();
    prometheus.finds(r#"flotilla_forwarding_seconds_count{cluster="east"} > 0"#);
    prometheus.finds(r#"flotilla_forwarding_accepted_total{cluster="west"} > 0"#);
    prometheus.finds("flotilla_raft_catch_up_sent_bytes_total");
    let dashboard: Json = serde_json::from_str(&read("monitoring/grafana.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let query_of = |target: &Json| {
        let query = target["expr"].as_str().unwrap();
        query.replace("$cluster", "east").replace("$__rate_interval", "1m")
    };
    for panel in panels.iter().filter(|panel| panel["type"] != "row") {
        // A quantile needs a recent increase.
        forward();
        for target in panel["targets"].as_array().expect("a panel has queries") {
            prometheus.finds(&query_of(target));
        }
    }
    let lights = Vec::from_iter(panels.iter().filter(|panel| panel["type"] == "stat"));
    for panel in &lights {
        let target = &panel["targets"][0];
        assert_eq!(target["instant"], true, "a range shows the last value of a dead cluster");
        let steps = &panel["fieldConfig"]["defaults"]["thresholds"]["steps"];
        let step = |color, value| json!({"color": color, "value": value});
        let only_0_is_green =
            [step("red", Json::Null), step("green", 0.into()), step("red", 1.into())];
        assert_eq!(*steps, json!(only_0_is_green));
        prometheus.finds(&format!("({}) == 0", query_of(target)));
    }

    // A node that leads a group is lost.
    let east = demo.cluster("east");
    let nodes = east["nodes"].as_array().unwrap();
    let leader = nodes.iter().find(|it| metric(it, "flotilla_group_leads").contains(&1.0)).unwrap();
    demo.ctl(&["kill", leader["name"].as_str().unwrap()]);
    prometheus.finds(r#"ALERTS{alertname="FlotillaProcessDown", cluster="east"}"#);
    prometheus.finds(r#"ALERTS{alertname="FlotillaUnderReplicated", cluster="east"}"#);
    prometheus.finds(r#"increase(flotilla_raft_leader_changes_total{cluster="east"}[1m]) > 0"#);

    let all = [targets(&demo, "east"), targets(&demo, "west")].concat();
    for address in all.iter().filter(|address| leader["http"] != **address) {
        let output = check_metrics(&get(address, "/metrics?deprecated=false").unwrap());
        assert!(output.status.success(), "{address}: {}", output_text(&output));
        let output = check_metrics(&get(address, "/metrics").unwrap());
        let findings = String::from_utf8_lossy(&output.stderr).into_owned();
        let is_known = |line: &str| line.starts_with("flotilla_clock_ahead_ms metric names");
        assert!(findings.lines().all(is_known), "{address}: {findings}");
    }

    demo.ctl(&["kill", "east"]);
    prometheus.finds(r#"ALERTS{alertname="FlotillaClusterDown", cluster="east"}"#);
    for panel in lights {
        prometheus.finds(&format!("({}) != 0", query_of(&panel["targets"][0])));
    }
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn status_names_the_cause_of_failing_forwarded_writes_and_a_switchover_ends_them() {
    const PROBLEM: &str = "forwarded writes to namespace `default` keep failing";
    let _machine = busy();
    let demo = Demo::start(&["--nodes", "1", "--partitions", "1"]);
    demo.moves_home(&["namespace", "home", "default", "west"]);
    demo.restart_with("west-n1", |config| assert!(config.remove("forwarding_port").is_some()));
    demo.wait_healthy();
    let mut client = Redis::new(&demo.address("east", 0, "forwarding"));
    eventually("the status has the problem and its cause", || {
        client.try_call(&["SET", "k", "v"]).unwrap_err();
        let lines = demo.status_of("east").problems;
        ensure(lines.iter().any(|it| it.contains(PROBLEM) && it.contains("forwarding_port")), lines)
    });
    get(&demo.address("east", 0, "http"), "/ready").unwrap();

    demo.does(&["switchover", "--to", "east"]);
    client.becomes(&["SET", "k", "v"], "OK");
    demo.status_omits(PROBLEM);
    demo.stop();
}

//! `flotilla namespace apply`.

use crate::harness::{Demo, ensure, eventually, light, output_text, select};
use serde_json::{Value as Json, json};

const DECLARED: &str = r#"
[[namespace]]
name = "orders"
partitions = 1
home = "east"
failover = "automatic"
max_size = "1GiB"

[[namespace]]
name = "jobs"
colocated = true
home = "west"
"#;

#[test]
fn declared_namespaces_are_created_once_and_later_changes_are_only_reported() {
    let _machine = light();
    let demo = Demo::start(&["--rtt", "5ms", "--nodes", "1", "--partitions", "1", "--witness"]);
    let topology = std::fs::read_to_string(demo.config("east-topology")).unwrap();
    let file = demo.file("declared.toml").display().to_string();
    std::fs::write(&file, topology + DECLARED).unwrap();
    let command = ["namespace", "apply", file.as_str(), "--timeout=60s", "--json"];
    let apply = |flags: &[&str], code: i32| -> Json {
        let output = demo.tool(&[&command[..], flags].concat());
        assert_eq!(output.status.code(), Some(code), "{}", output_text(&output));
        serde_json::from_slice(&output.stdout).unwrap()
    };
    assert_eq!(apply(&["--dry-run"], 0)["steps"].as_array().unwrap().len(), 5);
    assert!(!demo.does(&["namespace", "list"]).contains("orders"));
    demo.does_when_possible(&command);
    let again = apply(&[], 0);
    assert_eq!((&again["changed"], &again["differences"]), (&json!(false), &json!([])));

    demo.does(&["namespace", "home", "orders", "east", "--manual"]);
    demo.does(&["namespace", "alter", "orders", "--max-size=none", "--cluster=west"]);
    demo.does(&["namespace", "drop", "jobs", "--yes", "--cluster=west"]);
    let report = apply(&[], 6);
    assert_eq!(report["changed"], false);
    for part in ["orders east --auto", "--max-size 1073741824 --cluster west", "`west` lacks it"] {
        assert!(report.to_string().contains(part), "{part}: {report}");
    }
}

#[test]
fn an_update_that_ends_colocation_names_the_requests_that_need_it() {
    let _machine = light();
    let demo = Demo::start_colocated(&["--rtt", "5ms", "--nodes", "1"]);
    let topology = std::fs::read_to_string(demo.config("east-topology")).unwrap();
    let file = demo.file("declared.toml").display().to_string();
    let declared = "[[namespace]]\nname = \"1\"\npartitions = 1\ncolocated = false\n";
    std::fs::write(&file, topology + declared).unwrap();
    let mut east = select(demo.redis("east", 0), "1");
    east.becomes(&["SET", "a", "v"], "OK");
    east.call(&["RENAME", "a", "b"]);
    eventually("the plan names RENAME", || {
        let plan = demo.does(&["namespace", "apply", &file, "--update", "--dry-run"]);
        ensure(plan.contains("(RENAME 1)"), plan)
    });
    demo.does(&["namespace", "apply", &file, "--update"]);
    let map = demo.status_of("west").map;
    assert!(!map.namespace_named("1").unwrap().options.colocated);
}

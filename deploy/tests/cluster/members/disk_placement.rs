//! PD's moves and advice when disks are nearly full. A huge reserve stands for a full disk.

use crate::harness::{Demo, eventually, light, output_text};
use serde_json::Value as Json;

const MORE_THAN_ANY_DISK: i64 = 1 << 50;

fn fill_disk(demo: &Demo, node: &str) {
    demo.restart_with_reserve(node, MORE_THAN_ANY_DISK);
    demo.status_says(&format!("node `{node}` refuses writes because its disk is nearly full: `/"));
}

#[test]
fn replicas_leave_a_full_node_and_a_drain_waits_for_its_space() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east", "--nodes", "4"]);
    let mut redis = demo.redis("east", 0);
    (0..20).for_each(|n| redis.becomes(&["SET", &format!("key:{n}"), "v"], "OK"));

    fill_disk(&demo, "east-n3");
    eventually("east-n3 has no replicas", || {
        let groups = demo.status_of("east").map.groups;
        let mut all = groups.iter().flat_map(|it| it.replicas.iter().chain(&it.former));
        all.all(|it| it.node != "east-n3").then_some(()).ok_or_else(|| format!("{groups:?}"))
    });
    let operations = demo.does(&["operations", "--wait"]);
    assert!(operations.contains("free space on node east-n3"), "{operations}");
    redis.becomes(&["DBSIZE"], "20");

    fill_disk(&demo, "east-n2");
    let plan = demo.does_when_possible(&["member", "drain", "east-n2", "--no-wait"]);
    for words in ["has to wait: a replica needs", "on node `east-n3`, whose disk is nearly full"] {
        assert!(plan.contains(words), "{plan}");
    }
    demo.status_says("(drain node east-n2) is running, 0 of 4 steps done: group 1: a replica");
    demo.stop();
}

#[test]
fn status_names_the_disk_of_a_node_that_was_full_when_it_stopped() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east", "--nodes", "3"]);
    fill_disk(&demo, "east-n2");
    demo.status_says("disk of east-n1: ");
    let all: Json = demo.status_json();
    let disk = &all["clusters"][0]["facts"]["disks"]["east-n2"];
    assert_eq!(disk["reserve_bytes"], MORE_THAN_ANY_DISK);
    assert!(disk["stored_bytes"].is_u64() && disk["free_bytes"].as_u64() > Some(0), "{disk}");
    let answer = demo.tool(&["member", "ok-to-stop", "east-n3"]);
    assert_eq!(answer.status.code(), Some(1), "{}", output_text(&answer));
    assert!(
        output_text(&answer).contains("the disk of node `east-n2` is nearly full"),
        "{}",
        output_text(&answer)
    );

    demo.ctl(&["kill", "east-n3"]);
    demo.status_says("starting `east-n3` also lets the other nodes add data again");
    demo.ctl(&["kill", "east-n2"]);
    let text =
        demo.status_says("1 of 3 replicas are up: nothing is lost; free disk space on east-n2");
    let dir = disk["dir"].as_str().unwrap();
    assert!(
        text.contains(&format!("its disk was nearly full at the last one: `{dir}` had")),
        "{text}"
    );
    assert!(!text.contains("force-recover"), "{text}");
    demo.stop();
}

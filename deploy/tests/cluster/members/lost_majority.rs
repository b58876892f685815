//! `flotilla member force-recover`, and manual snapshots and purges.

use crate::harness::{Demo, Redis, eventually, light, output_text};
use serde_json::Value as Json;

const KEYS: usize = 40;

fn set_keys(redis: &mut Redis, prefix: &str) {
    (0..KEYS).for_each(|n| redis.becomes(&["SET", &format!("{prefix}:{n}"), "v"], "OK"));
}

fn keys_become(redis: &mut Redis, prefix: &str, value: &str) {
    (0..KEYS).for_each(|n| redis.becomes(&["GET", &format!("{prefix}:{n}")], value));
}

impl Demo {
    /// The JSON of a command that must succeed in the cluster `east`.
    fn in_east(&self, words: &[&str]) -> Json {
        let text = self.does(&[words, &["--json", "--cluster", "east"]].concat());
        serde_json::from_str(&text).expect("JSON")
    }

    fn force_recover(&self, flags: &[&str]) -> Result<Json, String> {
        let words =
            ["member", "force-recover", "east-n2", "east-n3", "--json", "--cluster", "east"];
        let output = self.tool(&[&words, flags].concat());
        output.status.success().then_some(()).ok_or_else(|| output_text(&output))?;
        Ok(serde_json::from_slice(&output.stdout).expect("JSON"))
    }

    fn becomes_healthy(&self) {
        eventually("the clusters are healthy", || {
            let status = self.tool(&["status"]);
            if status.status.success() { Ok(()) } else { Err(output_text(&status)) }
        });
    }

    /// Leaves `east-n1` alone, with the keys `kept:*` and without the acknowledged keys `late:*`.
    fn lose_majority(&self, before_loss: impl FnOnce()) {
        set_keys(&mut self.redis("east", 0), "kept");
        // A read at a replica's node waits until that replica has the write.
        self.becomes_healthy();
        keys_become(&mut self.redis("east", 0), "kept", "v");
        self.ctl(&["kill", "east-n1"]);
        set_keys(&mut self.redis("east", 1), "late");
        before_loss();
        self.ctl(&["kill", "east-n2"]);
        self.ctl(&["kill", "east-n3"]);
        self.ctl(&["restart", "east-n1"]);
    }
}

#[test]
fn one_node_of_three_continues_and_the_two_others_cannot_serve_their_history() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east", "--nodes", "3"]);
    assert!(demo.force_recover(&["--yes"]).unwrap_err().contains("is alive"));
    demo.lose_majority(|| ());
    let early = demo.force_recover(&[]).unwrap_err();
    assert!(early.contains("silent for"), "{early}");
    let plan = eventually("PD takes the nodes for lost", || demo.force_recover(&[]));
    assert_eq!((&plan["dry_run"], plan["groups"].as_array().unwrap().len()), (&true.into(), 4));
    let mut survivor = demo.redis("east", 0);
    assert!(survivor.try_call(&["SET", "a", "b"]).is_err(), "a dry run changes nothing");
    assert_eq!(demo.force_recover(&["--yes"]).unwrap()["groups"], plan["groups"]);
    assert_eq!(demo.force_recover(&["--yes"]).unwrap()["changed"], false);
    keys_become(&mut survivor, "kept", "v");
    keys_become(&mut survivor, "late", "nil");
    set_keys(&mut survivor, "new");

    // The old majority returns with its old map while PD is down.
    demo.ctl(&["kill", "east-pd"]);
    for node in ["east-n2", "east-n3"] {
        demo.ctl(&["restart", node]);
    }
    for node in [1, 2] {
        let mut returned = demo.redis("east", node);
        returned.becomes(&["PING"], "PONG");
        let read = returned.try_call(&["GET", "late:0"]).map(|reply| reply.text());
        assert_ne!(read, Ok(Some("v".to_owned())), "the lost history is served");
        if returned.try_call(&["SET", "returned", "1"]).is_ok() {
            assert_eq!(survivor.call(&["GET", "returned"]), "1", "a second majority writes");
        }
    }
    demo.ctl(&["restart", "east-pd"]);
    demo.becomes_healthy();
    let operations = demo.does(&["operations", "--wait"]);
    assert!(operations.contains("force-recover"), "{operations}");
    demo.becomes_healthy();
    demo.ctl(&["kill", "east-n1"]);
    let mut copy = demo.redis("east", 1);
    for (prefix, value) in [("kept", "v"), ("new", "v"), ("late", "nil")] {
        keys_become(&mut copy, prefix, value);
    }
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_linked_cluster_notices_the_lost_writes_and_gives_them_back() {
    let _machine = light();
    let demo = Demo::start(&["--rtt", "10ms", "--nodes", "3", "--partitions", "2"]);
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    assert_eq!(east.call(&["INCRBY", "count", "1"]), "1");
    demo.lose_majority(|| {
        demo.redis("east", 1).becomes(&["INCRBY", "count", "10"], "11");
        demo.redis("east", 1).becomes(&["DEL", "kept:0"], "1");
        keys_become(&mut west, "late", "v");
        west.becomes(&["GET", "count"], "11");
        west.becomes(&["GET", "kept:0"], "nil");
    });
    eventually("the groups are recovered", || demo.force_recover(&["--yes"]));
    set_keys(&mut east, "new");
    assert_eq!(east.call(&["INCRBY", "count", "100"]), "101");
    demo.status_says("flotilla link rejoin east");
    demo.does(&["link", "rejoin", "east", "--timeout", "90s"]);
    for redis in [&mut east, &mut west] {
        keys_become(redis, "late", "v");
        keys_become(redis, "new", "v");
        redis.becomes(&["GET", "count"], "111");
        redis.becomes(&["GET", "kept:0"], "nil");
    }
    demo.stop();
}

#[test]
fn a_manual_purge_keeps_what_a_linked_cluster_lacks() {
    let _machine = light();
    let demo = Demo::start(&["--rtt", "10ms", "--nodes", "1", "--partitions", "1"]);
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    let index = |report: &Json, field: &str| report["replicas"][0][field].as_u64().unwrap();
    demo.ctl(&["kill", "west"]);
    set_keys(&mut east, "held");
    let planned = demo.in_east(&["namespace", "snapshot", "default", "--dry-run"]);
    let snapshot = demo.in_east(&["namespace", "snapshot", "--group", "1"]);
    assert_eq!(
        (&snapshot["changed"], index(&snapshot, "before")),
        (&true.into(), index(&planned, "before"))
    );
    let held = demo.in_east(&["namespace", "purge-log", "default"]);
    assert_eq!(held["replicas"][0]["held_by"], "a linked cluster", "{held}");
    assert!(index(&held, "after") + KEYS as u64 <= index(&snapshot, "after"), "{held} {snapshot}");

    demo.ctl(&["restart", "west"]);
    keys_become(&mut west, "held", "v");
    eventually("the acknowledged entries are purged", || {
        let purged = demo.in_east(&["namespace", "purge-log", "default"]);
        let is_past = index(&purged, "after") >= index(&snapshot, "after");
        is_past.then_some(()).ok_or_else(|| purged.to_string())
    });
    demo.ctl(&["kill", "east-n1"]);
    demo.ctl(&["restart", "east-n1"]);
    keys_become(&mut east, "held", "v");
    let unknown = demo.tool(&["namespace", "purge-log", "nothing", "--cluster", "east"]);
    assert!(
        output_text(&unknown).contains("has no namespace `nothing`"),
        "{}",
        output_text(&unknown)
    );
    demo.stop();
}

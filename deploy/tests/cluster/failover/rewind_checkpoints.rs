//! What a rewind has removed comes back from its checkpoint, by the steps of the manual.

use crate::harness::{Demo, Redis, flotilla, light, output_text};
use std::path::PathBuf;

const MANUAL: &str = include_str!("../../../../docs/operate/region-down.md");
const NOTE: &str = "`flotilla backup --cluster east --before-rewind 2 --out DIR`";
const KEYS: usize = 40;

fn beside_state(demo: &Demo, name: &str) -> String {
    PathBuf::from(&demo.state).with_file_name(name).display().to_string()
}

/// Runs the commands in a code block of the manual's section.
fn follow_manual(demo: &Demo, block: usize) {
    let section = MANUAL.split_once("## Undo a rewind").unwrap().1;
    let commands = section.split("```sh\n").nth(block + 1).unwrap().split_once("```").unwrap().0;
    let dir = beside_state(demo, "before-rewind");
    for line in commands.lines() {
        let words = line.split(' ').skip(1);
        demo.does(&Vec::from_iter(words.map(|it| if it == "before-rewind" { &*dir } else { it })));
    }
}

fn assert_fails(demo: &Demo, words: &[&str], code: i32, text: &str) {
    let output = demo.tool(words);
    assert!(
        output.status.code() == Some(code) && output_text(&output).contains(text),
        "{}",
        output_text(&output)
    );
}

fn fill(redis: &mut Redis) {
    for number in 0..KEYS {
        redis.becomes(&["SET", &format!("key:{number}"), &number.to_string()], "OK");
    }
    for stream in ["jobs", "orders"] {
        redis.call(&["XADD", stream, "1-1", "f", "delivered"]);
        redis.call(&["XADD", stream, "2-1", "f", "waiting"]);
        redis.call(&["XGROUP", "CREATE", stream, "workers", "0"]);
        redis.call(&["XREADGROUP", "GROUP", "workers", "w", "COUNT", "1", "STREAMS", stream, ">"]);
    }
}

fn assert_restored(redis: &mut Redis, stream: &str) {
    for number in 0..KEYS {
        assert_eq!(redis.call(&["GET", &format!("key:{number}")]), number.to_string());
    }
    assert_eq!(redis.call(&["XLEN", stream]), "2");
    assert_eq!(redis.call(&["XPENDING", stream, "workers"]), "1 1-1 1-1 w 1");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_manual_brings_back_the_keys_and_consumer_groups_that_a_return_removed() {
    let _machine = light();
    let demo = Demo::start(&["--witness", "--rtt", "10ms", "--nodes", "1"]);
    demo.moves_home(&["namespace", "home", "default", "east", "--auto"]);
    fill(&mut demo.redis("east", 0));
    demo.does(&["status", "--wait", "--timeout", "60s"]);
    demo.ctl(&["kill", "east"]);
    demo.redis("west", 0).becomes(&["FLUSHDB"], "OK");
    demo.redis("west", 0).call(&["XADD", "orders", "9-1", "f", "new"]);
    demo.ctl(&["restart", "east"]);
    demo.status_says(NOTE);
    demo.does(&["status", "--wait", "--timeout", "90s"]);
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    assert_eq!(east.call(&["KEYS", "*"]), "orders");

    follow_manual(&demo, 0);
    assert_restored(&mut east, "jobs");
    assert_eq!(west.call(&["XLEN", "orders"]), "1", "a key that exists is kept");
    follow_manual(&demo, 1);
    assert_restored(&mut east, "orders");
    for stream in ["jobs", "orders"] {
        let next = west.call(&["XREADGROUP", "GROUP", "workers", "w", "STREAMS", stream, ">"]);
        assert_eq!(next, format!("{stream} 2-1 f waiting"));
    }

    let out = beside_state(&demo, "before-rewind");
    let backup = |rewind| ["backup", "--cluster", "east", "--out", &out, "--before-rewind", rewind];
    assert_fails(&demo, &backup("2"), 1, "choose another location");
    assert_fails(&demo, &backup("3"), 1, "there is one of rewind 2");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn checkpoints_on_several_nodes_survive_restarts_and_a_partial_backup_fails() {
    let _machine = light();
    let demo = Demo::start(&["--rtt", "10ms"]);
    // A namespace that only east has yet makes the link unhealthy, which refuses this command.
    demo.moves_home(&["namespace", "home", "default", "east"]);
    for cluster in ["east", "west"] {
        let spread = ["--replicas", "1", "--partitions", "3", "--home", "east"];
        demo.does(
            &[&["namespace", "create", "spread", "--cluster", cluster][..], &spread].concat(),
        );
    }
    let client = |cluster, namespace| {
        let mut redis = demo.redis(cluster, 0);
        redis.becomes(&["SELECT", namespace], "OK");
        redis
    };
    demo.does(&["status", "--wait", "--timeout", "60s"]);
    demo.ctl(&["kill", "east-syncer"]);
    ["0", "spread"].into_iter().for_each(|namespace| fill(&mut client("east", namespace)));
    demo.ctl(&["kill", "east"]);
    demo.moves_home(&["failover", "--to", "west", "--force"]);
    demo.ctl(&["restart", "east"]);
    demo.moves_home(&["failback", "--keep-homes", "--out", &beside_state(&demo, "cut-off.jsonl")]);
    assert_eq!(client("east", "spread").call(&["EXISTS", "jobs"]), "0");

    demo.ctl(&["kill", "east-n3"]);
    demo.status_says("no live node has 1 of its groups");
    let dirs = ["one", "part", "all"].map(|name| beside_state(&demo, name));
    let [one, part, all] = dirs.each_ref().map(String::as_str);
    let backup = ["backup", "--cluster", "east", "--before-rewind", "2", "--verify", "--out"];
    demo.does(&[&backup[..], &[one, "--namespace", "default"]].concat());
    assert_fails(&demo, &[&backup[..], &[all, "--dry-run"]].concat(), 1, "no live node");
    assert_fails(&demo, &[&backup[..], &[all]].concat(), 3, "no backup was written");
    assert_fails(&demo, &[&backup[..], &[part, "--allow-incomplete"]].concat(), 3, "east-n3");
    assert!(
        output_text(&flotilla(&["backup", "--list", part])).contains("all keys of 1 of its groups")
    );

    demo.ctl(&["restart", "east-n3"]);
    demo.does(&["status", "--wait", "--timeout", "90s"]);
    demo.does(&[&backup[..], &[all]].concat());
    for (from, name) in [(one, "0"), (all, "spread")] {
        demo.does(&[
            "restore",
            "--cluster",
            "west",
            "--in-place",
            "--from",
            from,
            "--namespace",
            name,
        ]);
        assert_restored(&mut client("east", name), "jobs");
    }

    let folder =
        |node| PathBuf::from(beside_state(&demo, &format!("demo/data/{node}/before-rewind/2")));
    std::fs::remove_dir_all(folder("east-n1")).unwrap();
    for (node, keep) in [("east-n2", "0"), ("east-n3", "'1s'")] {
        let config = std::fs::read_to_string(demo.config(node)).unwrap();
        std::fs::write(demo.config(node), format!("keep_before_rewind = {keep}\n{config}"))
            .unwrap();
        demo.ctl(&["kill", node]);
        demo.ctl(&["restart", node]);
    }
    demo.status_omits(NOTE);
    assert!(!folder("east-n2").exists() && !folder("east-n3").exists());
    demo.stop();
}

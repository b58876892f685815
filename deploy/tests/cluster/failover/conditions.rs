//! The status, the data tools and discovery agree on whether a copy can be trusted.

use crate::harness::{Demo, busy, eventually, light, metric, output_text, show};
use flotilla_base::clock::wall_ms;
use flotilla_base::time::format_time;
use serde_json::Value as Json;

/// The whole status, once its first crisis has these words.
fn crisis(demo: &Demo, words: &str) -> Json {
    eventually(&format!("a crisis says: {words}"), || {
        let status: Json = demo.status_json();
        let text = status["crises"][0]["text"].to_string();
        if text.contains(words) { Ok(status) } else { Err(text) }
    })
}

fn automatic_demo() -> Demo {
    let demo = Demo::start(&["--witness", "--nodes", "1", "--partitions", "1"]);
    demo.automate(&["--wait-regions", "1"]);
    demo.is_protected("east");
    demo.redis("east", 0).call(&["SET", "k", "old"]);
    demo
}

#[test]
fn a_replaced_home_is_stale_for_the_status_for_backups_and_for_exports() {
    let _machine = busy();
    let (demo, dir) = (automatic_demo(), tempfile::tempdir().unwrap());
    let copy = |words: &[&str], name: &str| {
        let path = dir.path().join(name).display().to_string();
        let output = demo.tool(&[words, &[&path, "--cluster", "east", "--json"]].concat());
        assert!(output.status.success(), "{}", output_text(&output));
        (output_text(&output), serde_json::from_slice::<Json>(&output.stdout).unwrap())
    };
    let healthy_at = format_time(wall_ms());
    let (text, _) = copy(&["backup", "--verify", "--out"], "healthy");
    assert!(!text.contains("is stale"), "{text}");

    demo.ctl(&["isolate", "east"]);
    demo.redis("west", 0).becomes(&["SET", "k", "new"], "OK");
    let replaced_at = format_time(wall_ms());
    let status = crisis(&demo, "`east` was cut off by a failover");
    assert_eq!(status["crises"][0]["kind"], "one-copy");
    assert!(!status.to_string().contains("--manual"), "{status}");
    eventually("the alert on two homes sees none in east", || {
        let open = metric(&demo.cluster("east")["pd"][0], "flotilla_pd_home_open");
        if open == [0.0] { Ok(()) } else { Err(format!("{open:?}")) }
    });

    let (text, _) = copy(&["backup", "--verify", "--out"], "stale");
    assert!(text.contains("is stale: this cluster has no lease"), "{text}");
    for format in ["rdb", "jsonl"] {
        let (text, summary) = copy(&["export", "--format", format, "--out"], format);
        let until = summary["complete_until"].as_str().unwrap();
        assert!(text.contains("is stale: this cluster has no lease"), "{text}");
        assert!((&*healthy_at..&*replaced_at).contains(&until), "{until} {replaced_at}");
    }
    demo.stop();
}

#[test]
fn a_home_without_a_majority_has_stopped_writes_until_the_named_voter_is_back() {
    let _machine = busy();
    let demo = automatic_demo();
    demo.ctl(&["kill", "witness"]);
    demo.ctl(&["kill", "west"]);
    let status = crisis(&demo, "has no lease, and gets no vote from `west`, `witness`");
    assert_eq!(status["crises"][0]["kind"], "writes-stopped");
    demo.ctl(&["restart", status["crises"][0]["remedy"]["start"].as_str().unwrap()]);
    demo.redis("east", 0).becomes(&["SET", "k", "new"], "OK");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_runbook_and_a_needless_fence_both_lead_to_the_remedy_that_works() {
    let runbooks = include_str!("../../../../docs/operate/alerts.md");
    assert!(runbooks.contains("region-down.md"));
    for wrong in ["fence it", "link fence", "link rejoin"] {
        assert!(!runbooks.contains(wrong), "a runbook says: {wrong}");
    }
    let _machine = busy();
    let (demo, dir) = (automatic_demo(), tempfile::tempdir().unwrap());
    demo.ctl(&["kill", "east"]);
    demo.redis("west", 0).becomes(&["SET", "k", "new"], "OK");
    crisis(&demo, "cut off by a failover. Bring `east` back.");
    let text =
        demo.status_says("and accepts its writes.\nloss:   The takeover of `default` lost no");
    assert!(
        text.contains("exit status: 3\nwrites: `west` took over `default` from `east` at "),
        "{text}"
    );
    assert!(!text.contains("may hold writes that were cut off"), "{text}");
    demo.status_says("\nnext:   Bring `east` back.\n");
    demo.status_says("no step of their own:\n  problem: cluster `east` is fenced");
    let code = |name: &str| demo.tool(&["status", "--cluster", name]).status.code();
    assert_eq!([code("west"), code("east")], [Some(1), Some(3)]);
    let fenced = demo.does(&["link", "fence", "east", "--cluster", "west"]);
    assert!(fenced.contains("the crisis in `flotilla status"), "{fenced}");
    demo.ctl(&["restart", "east"]);
    let status = crisis(&demo, "Run `flotilla failback --to east`.");
    assert!(!status.to_string().contains("link rejoin"), "{status}");
    let out = dir.path().join("cut-off").display().to_string();
    demo.does(&["failback", "--to", "east", "--out", &out]);
    assert_eq!(demo.redis("east", 0).call(&["GETSET", "k", "back"]), "new");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn discovery_flags_a_standby_that_is_paused_or_fenced() {
    let _machine = light();
    let demo = Demo::start(&["--nodes", "1", "--partitions", "2"]);
    demo.moves_home(&["namespace", "home", "default", "east"]);
    let says = |cluster: &str, command: &[&str], words: &[&str]| {
        eventually(&format!("{cluster} says {words:?}"), || {
            let reply = show(&demo.redis(cluster, 0).try_call(command)?);
            if words.iter().all(|it| reply.contains(it)) { Ok(()) } else { Err(reply) }
        });
    };
    let (replicas, info) = (["SENTINEL", "REPLICAS", "mymaster"], ["INFO", "replication"]);
    let up = (["flags slave ", "master-link-status ok"], "master_link_status:up");
    let down = (["flags s_down,slave ", "master-link-status err"], "master_link_status:down");
    for (operation, (entry, link)) in [("resume", up), ("pause", down), ("resume", up)] {
        demo.does(&["link", operation, "west"]);
        says("east", &replicas, &entry);
        says("west", &replicas, &entry);
        says("west", &info, &[link]);
    }

    // Without a home, readers keep the most recent copy.
    demo.ctl(&["kill", "east"]);
    says("west", &replicas, &["flags slave ", "master-link-status err"]);
    demo.moves_home(&["failover", "--to", "west"]);
    demo.ctl(&["restart", "east"]);
    says("east", &replicas, &down.0);
    says("east", &info, &["master_host:127.0.0.1", down.1]);
    demo.stop();
}

#[test]
fn the_home_flags_a_standby_that_was_wiped() {
    let _machine = light();
    let demo = Demo::start(&["--nodes", "1", "--partitions", "1"]);
    demo.moves_home(&["namespace", "home", "default", "east"]);
    demo.redis("east", 0).call(&["SET", "k", "v"]);
    demo.verify_equal();
    let west =
        demo.does(&["status", "--cluster", "west", "--groups", "--wait", "--timeout", "90s"]);
    assert!(west.contains("(id 2): 1 node, 1 group,") && !west.contains("(id 1)"), "{west}");
    for words in ["group 1 (namespace default): ", "disk of west-n1: "] {
        assert!(west.contains(words), "{west}");
    }
    assert_eq!(demo.tool(&["status", "--cluster", "south", "--wait"]).status.code(), Some(2));
    demo.kill_west().iter().for_each(|dir| std::fs::remove_dir_all(dir).unwrap());
    demo.restart_west();
    crisis(&demo, "`west` was wiped");
    let began = std::time::Instant::now();
    eventually("east flags west", || {
        let reply = demo.redis("east", 0).call(&["SENTINEL", "REPLICAS", "default"]);
        if reply.contains("flags s_down,slave ") { Ok(()) } else { Err(reply) }
    });
    assert!(began.elapsed().as_secs() < 45, "only the age of its safe time has shown it");
    demo.stop();
}

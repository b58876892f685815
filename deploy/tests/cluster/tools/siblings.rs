//! Similar subcommands take the same flags and names, and every dry run says so in its first line.

use crate::harness::{Demo, eventually, flotilla, json, light, output_text, refused, words};

const DRY_RUN: &str = "dry run: this only shows what would happen\n";

fn start(args: &str) -> Demo {
    Demo::start_colocated(&words(&format!("--rtt 10ms {args}")))
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn lists_take_a_cluster_and_changes_take_all_clusters_and_numbers() {
    let _machine = light();
    let demo = start("--nodes 1");
    demo.ctl(&["kill", "east-pd"]);
    for (list, own, other) in [
        ("lag", "west -> east", "east -> west"),
        ("link list", "west -> east", "east -> west"),
        ("member list", "west-n1", "east-n1"),
        ("namespace list", "west", "east"),
    ] {
        for name in ["west", "2"] {
            let output = demo.tool(&words(&format!("{list} --cluster {name}")));
            let text = String::from_utf8_lossy(&output.stdout);
            assert!(text.contains(own) && !text.contains(other), "{list}: {text}");
            assert_ne!(output.status.code(), Some(3), "{list}: {}", output_text(&output));
        }
    }
    let [east, west] = ["east", "west"].map(|it| demo.cluster(it)["pd"][0]["http"].clone());
    let (east, west) = (east.as_str().unwrap(), west.as_str().unwrap());
    let by_address = flotilla(&["operations", "--pd", east, "--pd", west, "--cluster", "west"]);
    assert_eq!(by_address.status.code(), Some(3), "{}", output_text(&by_address));
    let limit = words("namespace alter 0-2 --max-size 1GiB --all-clusters --json");
    let output = demo.tool(&limit);
    assert_eq!(output.status.code(), Some(6), "{}", output_text(&output));
    assert!(output_text(&output).contains("not altered in `east`"));
    demo.ctl(&["restart", "east-pd"]);
    demo.does(&words("status --wait"));
    assert_eq!(json(demo.tool(&limit))["changed"], true);
    assert_eq!(json(demo.tool(&limit))["changed"], false);
    for list in ["lag", "link list", "member list", "namespace list", "operations", "status"] {
        refused(
            demo.tool(&words(&format!("{list} --cluster north"))),
            "known clusters: east, west",
        );
    }

    demo.does(&words("namespace publish 0 mesh --all-clusters"));
    demo.does(&words("namespace create jobs --partitions 1 --replicas 1 --all-clusters"));
    demo.does(&words("namespace colocate jobs --all-clusters"));
    demo.does(&words("namespace sync jobs --all-clusters"));
    for cluster in ["east", "west"] {
        let list = demo.does(&["namespace", "list", "--cluster", cluster]);
        let with = |text| {
            let rows = list.lines().filter(|row| row.contains(text));
            Vec::from_iter(rows.map(|row| row.split_whitespace().nth(1).unwrap()))
        };
        assert_eq!(with("1.0 GiB"), ["default", "1", "2"], "{list}");
        assert_eq!(with("publish mesh"), ["default"], "{list}");
        assert!(with("colocated").contains(&"jobs"), "{list}");
        assert!(with("not synced").is_empty(), "{list}");
    }
    for line in ["snapshot 0", "purge-log 0-2", "end-loading 0", "sync 0-15"] {
        demo.does(&words(&format!("namespace {line} --cluster east")));
    }
    demo.wait_healthy();
    assert!(demo.does(&words("verify --namespace 0")).contains("default: equal"));
    assert!(demo.does(&words("namespace drop 0 --yes --cluster east")).contains("nothing changes"));
    demo.stop();
}

#[test]
fn a_dry_run_says_so_first() {
    let _machine = light();
    let demo = start("--nodes 1 --witness");
    demo.does(&words("namespace create jobs --colocated --replicas 1 --home east --all-clusters"));
    let backup = format!("backup --out {} --dry-run --cluster east", demo.file("b").display());
    for (line, text) in [
        ("namespace colocate jobs --off --dry-run --cluster east", "would no longer be colocated"),
        ("namespace publish jobs mesh --dry-run --all-clusters", "would also reach"),
        ("namespace alter 0 --leader-datacenter east --dry-run --cluster east", "would have 1"),
        ("namespace alter 0 --max-size 1GiB --dry-run --cluster east", "would have a size"),
        ("namespace home jobs east --auto --dry-run", "`east` stays the home"),
        ("namespace snapshot jobs --dry-run --cluster east", ""),
        ("namespace drop jobs --cluster east", "pass --yes"),
        ("namespace end-loading 0-15 --cluster east", "pass --yes"),
        ("namespace split 1 --partitions 2 --cluster east --dry-run", ""),
        ("link pause west --dry-run", ""),
        ("switchover --to west --dry-run", ""),
        ("recover --dry-run", ""),
        ("definitions copy --from east --dry-run", ""),
        ("clean --all-keys --cluster east --dry-run", ""),
        (&backup, ""),
    ] {
        let shown = eventually(&format!("`{line}` shows {text}"), || {
            let output = demo.tool(&words(line));
            let shown = String::from_utf8_lossy(&output.stdout).into_owned();
            shown.contains(text).then_some(shown).ok_or_else(|| output_text(&output))
        });
        let rest = shown.strip_prefix(DRY_RUN).unwrap_or_else(|| panic!("{line}: {shown}"));
        assert!(!rest.contains(DRY_RUN), "{line}: {shown}");
        assert!(rest.matches("nothing was done").count() <= 1, "{line}: {shown}");
    }
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn one_command_gives_all_databases_three_replicas() {
    let _machine = light();
    let demo = start("--datacenters east --nodes 1");
    let note = "the groups of default, 1-15 have one replica";
    assert!(!demo.does(&["status"]).contains("one replica"));
    demo.ctl(&["add-node", "east"]);
    demo.ctl(&["add-node", "east"]);
    assert!(demo.does(&words("status --wait")).contains(note));
    assert_eq!(demo.redis("east", 0).call(&["SET", "k", "v"]), "OK");

    demo.does(&words("namespace alter 0 --replicas 3"));
    assert!(demo.does(&words("status --wait")).contains("the groups of 1-15 have one replica"));
    let alter = "namespace alter 0-15 --replicas 3 --all-clusters --json";
    let late = demo.tool(&words(&format!("{alter} --timeout 1ms")));
    let text = output_text(&late);
    assert!(late.status.code() == Some(5) && text.contains("still running in `east`"), "{text}");
    let report: serde_json::Value = serde_json::from_slice(&late.stdout).unwrap();
    let operations = report["operations"].as_array().unwrap();
    assert!(operations.len() == 15 && operations[0]["cluster"] == "east", "{report}");
    assert_eq!(json(demo.tool(&words(alter)))["changed"], false);
    assert!(demo.status_of("east").map.groups.iter().all(|it| it.replicas.len() == 3));
    assert!(!demo.does(&words("status --wait")).contains("one replica"));
    demo.ctl(&["kill", "east-n1"]);
    demo.redis("east", 1).becomes(&["GET", "k"], "v");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn an_operation_that_cannot_be_observed_has_no_json() {
    let _machine = light();
    let demo = start("--datacenters east --nodes 1");
    (0..2).for_each(|_| drop(demo.ctl(&["add-node", "east"])));
    demo.wait_healthy();
    demo.ctl(&["pause", "east-n2"]);
    let alter = format!("namespace alter 0 --replicas 3 --json --state {}", demo.state);
    let alter = std::thread::spawn(move || flotilla(&words(&alter)));
    demo.status_says("(alter namespace default) is running");
    demo.ctl(&["kill", "east-pd"]);
    let output = alter.join().unwrap();
    let text = output_text(&output);
    assert!(text.contains("recorded, but unobservable") && output.stdout.is_empty(), "{text}");
    demo.ctl(&["resume", "east-n2"]);
    demo.stop();
}

//! What is asked wrongly ends at once, with its exit code and a line that says what to do.

use crate::harness::{binary, flotilla, free_ports, output_text};
use flotilla_chaos::process::HeldPort;

#[test]
fn a_taken_port_is_told_before_anything_starts() {
    let dir = tempfile::tempdir().unwrap();
    let port = free_ports(100);
    let _held = HeldPort::wanted(port + 41).unwrap();
    let demo_dir = dir.path().join("demo");
    let output = flotilla(&[
        "demo",
        "--no-prompt",
        "--datacenters",
        "east",
        "--port",
        &port.to_string(),
        "--dir",
        &demo_dir.display().to_string(),
    ]);
    assert_eq!(output.status.code(), Some(2), "{}", output_text(&output));
    assert!(
        output_text(&output).contains(&format!("port {}", port + 41)),
        "{}",
        output_text(&output)
    );
    assert!(!demo_dir.exists(), "nothing was written");
}

#[test]
fn a_node_without_its_port_says_so_and_ends() {
    let dir = tempfile::tempdir().unwrap();
    let port = free_ports(3);
    let _held = HeldPort::wanted(port + 1).unwrap();
    let (dir, number) = (dir.path().display().to_string(), port.to_string());
    let output = flotilla(&["node", "--standalone", "--dir", &dir, "--port", &number]);
    let text = output_text(&output);
    assert_eq!(output.status.code(), Some(2), "{text}");
    assert!(text.contains(&format!("{}", port + 1)) && !text.contains("panicked"), "{text}");
}

#[test]
fn exit_codes_tell_usage_from_failure_from_silence() {
    let dir = tempfile::tempdir().unwrap();
    let missing = dir.path().join("missing").display().to_string();
    let file = dir.path().join("topology.toml");
    std::fs::write(&file, "[[datacenter]]\nname = \"east\"\n[[cluster]]\nid = 300\n").unwrap();
    let port = free_ports(1).to_string();
    let nobody = format!("127.0.0.1:{port}");
    let cases: &[(&[&str], i32)] = &[
        (&["explode"], 2),
        (&["node"], 2),
        (&["node", "--config", &missing], 2),
        (&["pd", "--config", &missing], 2),
        (&["syncer", "--config", &missing], 2),
        (&["status"], 2),
        (&["status", "--state", &missing], 2),
        (&["status", "--pd", &nobody], 3),
        (&["lag", "--pd", &nobody], 3),
        (&["verify", "--pd", &nobody, "--timeout", "0s"], 6),
        (&["import"], 2),
        (&["import", "--from", &missing, "--to", &nobody], 2),
        (&["import", "--from", &missing, "--to", &format!("redis://{nobody}")], 1),
        (&["import", "--cutover", "--dir", &missing], 1),
        (&["backup", "--out", &missing], 2),
        (&["backup", "--out", &missing, "--node", &nobody], 3),
        (&["backup", "--verify", &missing], 2),
        (&["restore", "--from", "gs://bucket", "--node", &nobody], 2),
        (&["export", "--out", &missing, "--format", "csv", "--node", &nobody], 2),
        (&["export", "--out", &missing, "--node", &nobody], 3),
        (&["clean", "--node", &nobody], 2),
        (&["clean", "--prefix", "", "--node", &nobody], 2),
        (&["clean", "--prefix", "p", "--node", &nobody], 3),
        (&["link"], 2),
        (&["link", "list", "--pd", &nobody], 3),
        (&["link", "list"], 2),
        (&["link", "pause", "west"], 2),
        (&["link", "pause", "west", "--cluster", "east"], 2),
        (&["member", "list"], 2),
        (&["member", "remove", "n1"], 2),
        (&["member", "replace", "n1"], 2),
        (&["member", "force-recover", "n1", "--yes", "--dry-run"], 2),
        (&["namespace", "purge-log"], 2),
        (&["config", "check", &missing], 2),
        (&["config", "check", &file.display().to_string()], 1),
        (&["member", "drain", "n1"], 2),
        (&["operations"], 2),
        (&["operations", "--pd", &nobody], 3),
        (&["demo-ctl", "status"], 2),
        (&["namespace", "list"], 2),
        (&["namespace", "sync", "jobs"], 2),
        (&["namespace", "home", "jobs", "west"], 2),
        (&["switchover", "--state", &missing], 2),
        (&["failover", "--to", "west"], 2),
        (&["failback", "--state", &missing], 2),
        (&["recover", "--yes"], 2),
        (&["recover", "--state", &missing], 2),
        (&["namespace", "drop", "jobs", "--yes"], 2),
        (&["link", "pause", "west", "--state", &missing], 2),
        (&["topology", "check", &file.display().to_string()], 1),
        (&["topology", "check", &missing], 2),
        (&["demo", "--datacenters", "a,a"], 2),
        (&["demo", "--nodes", "0"], 2),
        (&["chaos", "--scenario", "explode"], 2),
        (&["--log", "no=such=level", "status", "--pd", &nobody], 2),
    ];
    for (args, code) in cases {
        let output = flotilla(args);
        assert_eq!(output.status.code(), Some(*code), "{args:?}: {}", output_text(&output));
        assert!(!output.stderr.is_empty() || *code == 1 || *code == 6, "{args:?} says nothing");
    }
    assert_eq!(flotilla(&["--help"]).status.code(), Some(0));
}

#[test]
fn help_lists_each_subcommand_under_its_heading() {
    let help = String::from_utf8(flotilla(&["--help"]).stdout).unwrap();
    let list = help.split("Commands:\n").nth(1).unwrap().split("\n\n").next().unwrap();
    let entries = list.lines().filter(|line| !line.starts_with("   "));
    let words: Vec<&str> = entries.filter_map(|line| line.split_whitespace().next()).collect();
    let expected = "Serving node pd syncer witness \
        Inspect status lag top events operations verify census report \
        Regions recover link switchover failover failback cut-off definitions \
        Data namespace backup restore export import clean \
        Setup topology config host cert member user completions man \
        Testing demo demo-ctl chaos simulate fuzz bench";
    assert_eq!(words.join(" "), expected);
    let unwrapped = Vec::from_iter(list.split_whitespace()).join(" ");
    for topic in ["rejoin a cluster", "homes and automatic failover"] {
        assert!(unwrapped.contains(topic), "{list}");
    }
}

#[test]
fn help_is_wrapped_and_lists_the_logging_flags_apart() {
    for args in [&["--help"][..], &["node", "--help"]] {
        let help = String::from_utf8(flotilla(args).stdout).unwrap();
        assert!(help.lines().all(|line| line.chars().count() <= 100), "{help}");
        let (before, logging) = help.split_once("\nLogging:\n").unwrap();
        assert!(logging.contains("--log-format") && !before.contains("--log-format"), "{help}");
    }
}

#[test]
fn completions_and_man_pages_cover_the_subcommands() {
    for shell in ["bash", "zsh", "fish"] {
        let output = flotilla(&["completions", shell]);
        assert!(
            output.status.success() && output_text(&output).contains("recover-from"),
            "{shell}"
        );
    }
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("man1");
    let output = flotilla(&["man", "--out", &out.display().to_string()]);
    assert!(output.status.success(), "{}", output_text(&output));
    let page = |name: &str| std::fs::read_to_string(out.join(name)).unwrap();
    assert!(page("flotilla.1").contains("Exit codes"));
    assert!(page("flotilla-link-fence.1").contains("PEER"));
    let refused = flotilla(&["man", "--out", &out.join("flotilla.1").display().to_string()]);
    assert_eq!(refused.status.code(), Some(2), "{}", output_text(&refused));
}

#[test]
fn the_binary_carries_its_allocator_settings() {
    let mut command = std::process::Command::new(binary());
    let output = command.arg("--version").env("MALLOC_CONF", "stats_print:true").output().unwrap();
    assert!(output_text(&output).contains("opt.dirty_decay_ms: 1000 "), "{}", output_text(&output));
}

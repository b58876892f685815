//! `flotilla host check`.

use crate::harness::{binary, flotilla, free_ports, light, output_text};
use serde_json::Value as Json;
use std::net::TcpListener;
use std::process::{Command, Output};

/// The results and texts of one check.
fn findings(output: &Output, check: &str) -> String {
    let report: Json = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(report["ok"], output.status.success(), "{report:#}");
    let found = report["checks"].as_array().unwrap().iter().filter(|it| it["check"] == check);
    found.map(|it| format!("{} {}\n", it["result"].as_str().unwrap(), it["text"])).collect()
}

#[test]
fn a_busy_port_a_small_disk_and_few_files_are_named_and_nothing_changes() {
    let _machine = light();
    let (dir, port) = (tempfile::tempdir().unwrap(), free_ports(2));
    let (file, data) = (dir.path().join("node.toml"), dir.path().join("not/yet"));
    let example = include_str!("../../../examples/node.toml");
    let mut config: toml::Table = example.parse().unwrap();
    config.retain(|key, _| !key.ends_with("_port"));
    let listen = format!(
        "resp = '127.0.0.1:{port}'\ncluster_resp = '127.0.0.1:0'\n\
         rpc = '127.0.0.1:{}'\nhttp = '127.0.0.1:0'",
        port + 1
    );
    config.insert("listen".into(), listen.parse::<toml::Table>().unwrap().into());
    config.insert("dir".into(), data.display().to_string().into());
    let mut check = |reserve: i64, files: u32| {
        config.insert("limits".into(), toml::toml! { disk_reserve = reserve }.into());
        std::fs::write(&file, config.to_string()).unwrap();
        let script = format!(r#"ulimit -n {files} && exec "$0" host check --json "$1""#);
        Command::new("sh").args(["-c", &script, binary()]).arg(&file).output().unwrap()
    };

    let good = check(512 << 20, 1024);
    assert!(findings(&good, "ports").starts_with("ok \"all 2 are free"), "{}", output_text(&good));
    assert!(findings(&good, "free-space").starts_with("ok"), "{}", output_text(&good));
    assert!(findings(&good, "sync-time").contains("at the median"));
    assert!(!findings(&good, "clock").is_empty());
    assert_eq!(findings(&good, "udp-buffers"), "", "a node has no link");

    let twice =
        flotilla(&["host", "check", "--json", file.to_str().unwrap(), file.to_str().unwrap()]);
    assert!(findings(&twice, "ports").contains("is in use"), "two servers have the same ports");

    let _taken = TcpListener::bind(("127.0.0.1", port)).unwrap();
    let bad = check(1 << 50, 1024);
    assert_eq!(bad.status.code(), Some(1));
    assert!(findings(&bad, "ports").contains(&format!("listen.resp (127.0.0.1:{port}) is in use")));
    assert!(findings(&bad, "free-space").starts_with("warning"));
    assert!(
        findings(&bad, "open-files")
            .starts_with("warning \"the hard limit of this process is 1024")
    );
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
fn what_cannot_be_checked_is_listed_and_other_files_are_refused() {
    let _machine = light();
    let output = flotilla(&["host", "check", "--json", "--dir", "/proc/flotilla"]);
    assert!(findings(&output, "file-system").contains("untested"));
    assert!(findings(&output, "sync-time").starts_with("skipped \"cannot check /proc"));
    assert!(findings(&output, "udp-buffers").contains("to receive"));

    let dir = tempfile::tempdir().unwrap();
    let (link, broken) = (dir.path().join("link"), dir.path().join("node.toml"));
    std::os::unix::fs::symlink("nowhere", &link).unwrap();
    let output = flotilla(&["host", "check", "--json", "--dir", link.to_str().unwrap()]);
    assert!(findings(&output, "file-system").contains("a broken link"));

    std::fs::write(&broken, "name = \n").unwrap();
    let topology = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/topology.toml");
    for (file, words) in [
        (topology, "not the file of a node"),
        ("absent.toml", "absent.toml"),
        (broken.to_str().unwrap(), "line 1"),
    ] {
        let output = flotilla(&["host", "check", file]);
        assert_eq!(output.status.code(), Some(2));
        assert!(output_text(&output).contains(words), "{}", output_text(&output));
    }
}

#[test]
#[ignore = "mounts a file system, which needs root"]
fn a_read_only_file_system_and_a_directory_of_another_user_are_warnings() {
    let _machine = light();
    let dir = tempfile::tempdir().unwrap();
    let check = |prefix: &str| {
        let script = format!(r#"{prefix} "$0" host check --json --dir "$1""#);
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", &script, binary()]).arg(dir.path());
        findings(&command.output().unwrap(), "file-system")
    };
    let read_only = check(r#"mount -t tmpfs -o ro none "$1" &&"#);
    assert!(read_only.contains("is on a read-only file system"), "{read_only}");
    // Without this capability, root has the rights of any other user.
    let foreign =
        check(r#"chown 1:1 "$1" && chmod 755 "$1" && setpriv --bounding-set -dac_override"#);
    assert!(foreign.contains("is not writable for this user"), "{foreign}");
    assert!(!check("").contains("writable"));
}

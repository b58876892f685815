//! What a run makes of the stored state of an earlier one.

use super::parts::{caught_up, follower, mixed_key, pipe, refused, report, stops};
use crate::harness::{Node, RedisServer, Server, light};
use serde_json::json;
use std::path::Path;

/// A Redis with 40 keys in database 0 and one in database 5, and an empty node.
fn servers(dir: &Path) -> (RedisServer, Node) {
    let source = RedisServer::start("redis-server", dir, &[]);
    pipe(&source.address, (0..40).map(mixed_key).chain(["SELECT 5".into(), "SET five 5".into()]));
    (source, Node::ready())
}

fn with<'a>(args: &[&'a str], more: &[&'a str]) -> Vec<&'a str> {
    [args, more].concat()
}

/// Runs an import until `server` refuses it `command`.
fn interrupt(dir: &Path, args: &[&str], (server, command): (&dyn Server, &str)) {
    server.run(&format!("ACL SETUSER default -{command}"));
    refused(dir, args, 1, "NOPERM");
    server.run("ACL SETUSER default +@all");
}

#[test]
fn an_unfinished_import_is_resumed_only_as_it_was_started() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let (dir, (source, target)) = (temp.path(), servers(temp.path()));
    let plain = ["--from", &source.url, "--to", &target.url];
    let args = with(&plain, &["--exclude", "k0"]);
    // The comparison is the first to ask the target for an expiry.
    interrupt(dir, &args, (&target, "pexpiretime"));
    refused(dir, &plain, 2, "with --exclude \"k0\"");
    for (more, text) in [
        (&["--merge"][..], "without --merge"),
        (&["--db", "5"], "another source, target or --db"),
        (&["--follow"], "without --follow"),
        (&["--scan"], "without --scan"),
    ] {
        refused(dir, &with(&args, more), 2, text);
    }
    let other = Node::ready();
    refused(dir, &with(&args, &["--to", &other.url]), 2, "not nodes of one cluster");
    refused(dir, &["--cutover"], 1, "the importer is not running");

    target.run("FLUSHDB");
    refused(dir, &with(&args, &["--no-compare"]), 1, "database 0 of the target has lost keys");
    assert_eq!(report(dir, &args, 0)["keys_copied"], 40);

    // The source's writers stop only after the snapshot.
    let again = with(&plain, &["--restart", "--flush"]);
    interrupt(dir, &again, (&target, "restore"));
    source.run("SET late 1");
    refused(dir, &with(&plain, &["--no-compare"]), 1, "\"late\" is missing in the target");

    // The source loses its data after the consent to flush.
    interrupt(dir, &again, (&source, "psync"));
    source.run("FLUSHALL");
    refused(dir, &plain, 1, "41 differences");
    refused(dir, &again, 1, "40 differences");
    assert_eq!(target.run("DBSIZE"), "40");
}

#[test]
fn a_finished_import_is_repeated_only_while_its_result_holds() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let (dir, (source, target)) = (temp.path(), servers(temp.path()));
    let args = ["--from", &source.url, "--to", &target.url];
    report(dir, &with(&args, &["--merge", "--exclude", "k0"]), 0);
    refused(dir, &with(&args, &["--merge"]), 1, "it left keys out");
    refused(dir, &with(&args, &["--flush", "--exclude", "k0"]), 1, "kept the target's own keys");

    report(dir, &with(&args, &["--restart", "--flush"]), 0);
    target.run("DEL k1");
    assert_eq!(report(dir, &args, 0)["changed"], false);
    target.run("FLUSHDB");
    target.run("SET new 1");
    for args in [&args[..], &["--cutover"]] {
        refused(dir, args, 1, "database 0 of the target has lost keys");
    }
    target.run("FLUSHALL");
    assert_eq!(report(dir, &args, 0)["keys_copied"], 41);

    source.client(5).call(&["FLUSHDB"]);
    refused(dir, &args, 1, "the source may have changed");
    refused(dir, &with(&args, &["--compare-only"]), 1, "\"five\" is only in the target");
    assert_eq!(
        report(dir, &with(&args, &["--restart", "--flush"]), 0)["databases"],
        json!({"0": 40})
    );
    assert_eq!(target.client(5).call(&["DBSIZE"]), "0");

    std::fs::write(dir.join("flotilla-import/import.json"), "{").unwrap();
    refused(dir, &args, 1, "use --restart");
    report(dir, &with(&args, &["--restart", "--flush"]), 0);
}

#[test]
fn following_leaves_no_excluded_key_stale_and_notices_a_flushed_target() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let (dir, (source, target)) = (temp.path(), servers(temp.path()));
    let plain = ["--from", &source.url, "--to", &target.url, "--no-compare"];
    let mut importer = follower(dir, &plain);
    caught_up(&mut importer, &source, &target.address);
    source.run("SETBIT k1 200000000 1");
    stops(&mut importer, 1, "--exclude");
    let args = with(&plain, &["--exclude", "k1"]);
    refused(dir, &with(&args, &["--follow"]), 1, "would leave stale");
    assert_eq!(target.run("DEL k1"), "1");
    refused(dir, &args, 2, "with --follow");

    let mut importer = follower(dir, &args);
    caught_up(&mut importer, &source, &target.address);
    target.run("FLUSHDB");
    caught_up(&mut importer, &source, &target.address);
    refused(dir, &["--cutover"], 1, "stopped before the cut-over");
    stops(&mut importer, 1, "database 0 of the target lacks the key");
}

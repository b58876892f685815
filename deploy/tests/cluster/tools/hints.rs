//! Errors name their cause, and the commands that messages suggest work as printed.

use crate::harness::{Demo, binary, flotilla, light, output_text};
use std::process::Command;

/// Runs the first command in `message` that starts with `words`, through a shell and unchanged.
fn run_suggested(message: &str, words: &str) -> String {
    let command = message.split('`').find(|part| part.starts_with(words));
    let command = command.unwrap_or_else(|| panic!("no `{words}` in {message}"));
    let script = format!("flotilla() {{ \"$BINARY\" \"$@\"; }}; {command}");
    let mut shell = Command::new("sh");
    shell.args(["-c", &script]).env("BINARY", binary()).env_remove("FLOTILLA_STATE");
    let output = shell.output().unwrap();
    assert!(output.status.success(), "{command}: {}", output_text(&output));
    output_text(&output)
}

#[test]
fn suggested_commands_work_with_two_clusters_in_the_state_file() {
    let _machine = light();
    let demo = Demo::start(&["--rtt", "5ms", "--nodes", "1"]);
    demo.does(&["link", "pause", "west"]);
    run_suggested(&demo.status_says("is paused"), "flotilla link resume");

    let create = ["namespace", "create", "jobs", "--cluster", "west", "--replicas", "1"];
    demo.does(&create);
    let refused = output_text(&demo.tool(&[&create[..], &["--expiration", "local"]].concat()));
    assert!(run_suggested(&refused, "flotilla namespace drop").contains("from cluster `west`"));

    let unknown = output_text(&demo.tool(&["link", "add", "north", "--cluster", "east"]));
    assert!(unknown.contains("pass the id of `north` with --id"), "{unknown}");
    let rpc = demo.cluster("east")["pd"][0]["rpc"].as_str().unwrap().to_owned();
    let wrong_port = output_text(&flotilla(&["status", "--pd", &rpc]));
    assert!(wrong_port.contains("`listen.http` port"), "{wrong_port}");

    demo.ctl(&["kill", "west-syncer"]);
    let removed =
        run_suggested(&demo.status_says("flotilla member remove"), "flotilla member remove");
    assert!(removed.contains("removed `west-syncer` from cluster `west`"), "{removed}");
}

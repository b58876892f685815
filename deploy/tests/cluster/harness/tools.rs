//! Runs `flotilla` commands, and checks their output.

use super::crashes;
use serde_json::Value as Json;
use std::cell::Cell;
use std::process::{Command, Output, Stdio};
use std::sync::LazyLock;

thread_local! {
    /// How often this thread has called [`flotilla`].
    pub(super) static COMMANDS_RUN: Cell<u64> = const { Cell::new(0) };
}

/// The binary under test: `FLOTILLA_BIN`, or the one that Cargo has built with these tests.
pub fn binary() -> &'static str {
    static CHOSEN: LazyLock<Option<String>> = LazyLock::new(|| std::env::var("FLOTILLA_BIN").ok());
    CHOSEN.as_deref().unwrap_or(env!("CARGO_BIN_EXE_flotilla"))
}

/// Runs `flotilla` to completion.
pub fn flotilla(args: &[&str]) -> Output {
    COMMANDS_RUN.set(COMMANDS_RUN.get() + 1);
    let mut command = Command::new(binary());
    // A test must not reach the deployment of the user who runs it.
    command.args(args).env_remove("FLOTILLA_STATE").stdin(Stdio::null());
    let output = command.output().expect("flotilla starts");
    assert_eq!(crashes::panic_in(&output.stderr), None, "flotilla {args:?}");
    output
}

/// Standard output and error of a command, for messages.
pub fn output_text(output: &Output) -> String {
    let (out, err) = (&output.stdout, &output.stderr);
    format!("{}\n{}{}", output.status, String::from_utf8_lossy(out), String::from_utf8_lossy(err))
}

/// Runs a command that must succeed, and returns its output.
pub fn succeeds(args: &[&str]) -> String {
    let output = flotilla(args);
    assert!(output.status.success(), "{args:?}: {}", output_text(&output));
    output_text(&output)
}

/// What a command that must succeed prints.
#[track_caller]
pub fn json(output: Output) -> Json {
    assert!(output.status.success(), "{}", output_text(&output));
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", output_text(&output)))
}

/// Checks that a command has failed for this reason.
#[track_caller]
pub fn refused(output: Output, why: &str) {
    let text = output_text(&output);
    assert!(matches!(output.status.code(), Some(1 | 2)) && text.contains(why), "{why}: {text}");
}

/// What `redis-cli` prints for a command to a local port.
pub fn redis_cli(port: u16, options: &[&str], command: &str) -> String {
    let mut cli = Command::new("redis-cli");
    cli.args(["-p", &port.to_string(), "--no-auth-warning"]).args(options).args(command.split(' '));
    let output = cli.output().expect("redis-cli runs");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim().to_owned()
}

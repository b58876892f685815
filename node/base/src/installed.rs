//! Helpers for tests that depend on the programs of the machine on which they run.

use std::ffi::OsStr;
use std::fmt::Display;
use std::io::Write;
use std::process::Command;

/// Says what a test leaves out on this machine, and why. The test runner would hide `eprintln!`.
///
/// # Panics
///
/// If standard error is closed.
pub fn skip(what: impl Display) {
    let line =
        format!("SKIPPED in {}: {what}\n", std::thread::current().name().unwrap_or_default());
    std::io::stderr().write_all(line.as_bytes()).expect("standard error is open");
}

/// The version of the Redis server `program`, unless it is `usual`.
///
/// # Panics
///
/// If the program does not run or prints no version.
pub fn other_redis(program: impl AsRef<OsStr>, usual: &str) -> Option<String> {
    let output = Command::new(program).arg("--version").output().expect("redis-server runs");
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text.split(' ').find_map(|word| word.strip_prefix("v=")).expect("a version");
    (version != usual).then(|| version.to_owned())
}

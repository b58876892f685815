//! Repeats Redis commands. A write is repeated only after an expected error.

use super::{Redis, eventually, light, show};
use flotilla_protocol::command::lookup;

/// The prefixes of the errors that a write may get while a cluster starts or recovers.
const TRANSIENT: [&str; 8] = [
    // The node is down, or has closed the connection.
    "cannot connect to ",
    "outcome unknown: ",
    // The node has no map yet, or one from before the namespace was created.
    "LOADING ",
    "ERR there is no namespace ",
    // The leader changes.
    "TRYAGAIN ",
    "UNKNOWN ",
    // The home moves, or waits for its standby.
    "READONLY ",
    "NOREPLICAS ",
];

/// What a stream command gets until its cluster has learnt the format levels of all its peers.
pub const LEVEL_UNKNOWN: &[&str] = &["needs format level"];

/// Whether a command may change data, definitions or settings.
fn is_write(args: &[&str]) -> bool {
    match args {
        ["ACL", "SETUSER" | "DELUSER", ..] | ["CONFIG", "SET", ..] => true,
        ["FUNCTION", verb, ..] => matches!(*verb, "LOAD" | "DELETE" | "FLUSH" | "RESTORE"),
        ["FLOTILLA", verb, ..] => *verb == "CLEAN",
        ["SCRIPT", ..] => false,
        _ => lookup(args[0].as_bytes()).is_some_and(|spec| spec.is_write()),
    }
}

impl Redis {
    /// Repeats a command until its reply is `wanted`. A write may get only [`TRANSIENT`] errors.
    pub fn becomes(&mut self, args: &[&str], wanted: &str) {
        self.becomes_despite(args, wanted, &[]);
    }

    /// The same, but a write may also get errors that contain one of `expected`.
    pub fn becomes_despite(&mut self, args: &[&str], wanted: &str, expected: &[&str]) {
        let what = format!("{args:?} at {} becomes {wanted}", self.address);
        eventually(&what, || {
            let reply = self.attempt(args, expected)?;
            (reply == wanted).then_some(()).ok_or(reply)
        });
    }

    /// Repeats a write until it succeeds, and returns its reply. It may get [`TRANSIENT`] errors,
    /// and those that contain one of `expected`.
    pub fn accepts(&mut self, args: &[&str], expected: &[&str]) -> String {
        let what = format!("{args:?} at {} succeeds", self.address);
        eventually(&what, || self.attempt(args, expected))
    }

    /// Sends a command once. Panics if a write gets an error that is not transient or `expected`.
    fn attempt(&mut self, args: &[&str], expected: &[&str]) -> Result<String, String> {
        self.try_call(args).map(|reply| show(&reply)).inspect_err(|error| {
            let is_expected = TRANSIENT.iter().any(|it| error.starts_with(it))
                || expected.iter().any(|it| error.contains(it));
            assert!(
                is_expected || !is_write(args),
                "{args:?} at {}: unexpected {error}",
                self.address
            );
        })
    }
}

#[test]
#[should_panic(expected = "unexpected WRONGTYPE")]
fn an_unexpected_error_of_a_write_fails_a_test() {
    let _machine = light();
    let demo = super::Demo::start(&["--datacenters", "east", "--nodes", "1", "--partitions", "1"]);
    let mut redis = demo.redis("east", 0);
    redis.becomes(&["SET", "k", "v"], "OK");
    redis.becomes(&["RPUSH", "k", "v"], "1");
}

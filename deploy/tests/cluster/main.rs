//! Tests with real processes: the `flotilla` binary as users run it. They use free ports and
//! temporary directories, and wait for conditions. The harness decides which run together.
//!
//! `FLOTILLA_BIN` names another binary to test, as `make test-packaged` does. The slow tests are
//! marked as ignored, and `make test-slow` runs them.

mod failover;
mod forwarding;
mod growth;
mod harness;
mod install;
mod links;
mod members;
mod redis;
mod tools;

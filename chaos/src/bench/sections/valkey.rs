//! The peer for writes: a Valkey primary and two replicas, all with `appendfsync always`. With
//! `WAITAOF 1 1 0` after each pipeline, a write is synced on a majority, as in Flotilla.

use super::super::load::{Door, Target};
use super::super::peers::{launch, redis_args};
use super::super::setup::empty_dir;
use super::REPLY_TIMEOUT;
use crate::process::{HeldPort, Runner};
use crate::resp::{Client, Value};
use anyhow::{Result, ensure};
use std::ffi::OsString;
use std::path::Path;
use std::time::Instant;

const REPLICAS: i64 = 2;
pub(super) const MISSING: &str = "Valkey is not installed: run .ci/setup-valkey, or give --valkey";

/// A server's name in the runner. Number 0 is the primary.
pub(super) fn name(number: i64) -> String {
    format!("valkey-{number}")
}

/// Starts the three servers, and returns the primary once both replicas sync its writes.
pub(super) async fn start(program: &Path, runner: &Runner, dir: &Path) -> Result<Target> {
    let mut primary: Option<(String, u16)> = None;
    for number in 0..=REPLICAS {
        let name = name(number);
        let (dir, port) = (empty_dir(dir.join(&name))?, HeldPort::any()?);
        let own_port = port.port();
        let mut args = redis_args(own_port, true, &dir);
        args.extend(["--repl-diskless-sync-delay", "0"].map(OsString::from));
        if let Some((_, port)) = &primary {
            args.extend(["--replicaof", "127.0.0.1", &port.to_string()].map(OsString::from));
        }
        let (address, _) = launch(&name, program.to_owned(), args, port, runner, &dir).await?;
        primary.get_or_insert((address, own_port));
    }
    let (address, _) = primary.unwrap_or_default();
    let mut client = Client::connect(&address, REPLY_TIMEOUT).await?;
    let deadline = Instant::now() + REPLY_TIMEOUT;
    loop {
        client.call(&["SET", "bench:ready", "1"]).await?;
        let synced = client.call(&["WAITAOF", "1", &REPLICAS.to_string(), "200"]).await?;
        if synced == Value::Array(vec![Value::Int(1), Value::Int(REPLICAS)]) {
            return Ok(Target { door: Door::WaitAof, address, keys: None });
        }
        let may_wait = matches!(synced, Value::Array(_)) && Instant::now() < deadline;
        ensure!(may_wait, "Valkey's replicas do not sync: WAITAOF answered {synced:?}");
    }
}

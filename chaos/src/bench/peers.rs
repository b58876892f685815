//! The servers that are started here: redis-server in two ways, kvrocks, a standalone node.
//!
//! `redis` has `appendonly yes` and `appendfsync always`, and `redis-unsynced` has no persistence.
//! `kvrocks` has `rocksdb.write_options.sync yes`. The standalone node has four groups.

use super::etcd;
use super::kind::Kind;
use super::load::{Door, Target};
use super::setup::{Config, SERVER_TIMEOUT, STANDALONE_GROUPS, Server, empty_dir};
use crate::process::{HeldPort, Plan, Runner};
use crate::resp::Client;
use anyhow::{Context, Result, bail};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Clients that redis-server and kvrocks let in: more than `--idle` may ask for.
const CLIENTS_MAX: &str = "60000";
/// Ports that a standalone node takes: plain, cluster, metrics.
const STANDALONE_PORTS: u16 = 3;

/// Makes kvrocks sync its log before it acknowledges a write, as redis-server is asked to.
pub(super) const KVROCKS_SYNC: &str = "rocksdb.write_options.sync yes\n";

/// Starts a server that is not part of the Flotilla cluster.
pub(super) async fn start(kind: Kind, runner: &Runner, config: &Config) -> Result<Server> {
    match kind {
        Kind::Redis => redis(kind, true, runner, config).await,
        Kind::RedisUnsynced => redis(kind, false, runner, config).await,
        Kind::Kvrocks => {
            kvrocks(&format!("maxclients {CLIENTS_MAX}\n{KVROCKS_SYNC}"), runner, config).await
        }
        Kind::Etcd => etcd::start(runner, config).await,
        Kind::Standalone => standalone(STANDALONE_GROUPS, runner, config).await,
        kind => bail!("{kind} is a cluster endpoint, not a separate server"),
    }
}

async fn redis(kind: Kind, synced: bool, runner: &Runner, config: &Config) -> Result<Server> {
    let dir = empty_dir(config.dir.join(kind.name()))?;
    let port = HeldPort::any()?;
    let args = redis_args(port.port(), synced, &dir);
    serve(kind, config.redis_server.clone(), args, port, runner, config).await
}

/// The arguments of redis-server, which valkey-server takes too.
pub(super) fn redis_args(port: u16, synced: bool, dir: &Path) -> Vec<OsString> {
    let aof = if synced { "yes" } else { "no" };
    let number = port.to_string();
    let args: [&str; 16] = [
        "--port",
        &number,
        "--bind",
        "127.0.0.1",
        "--appendonly",
        aof,
        "--appendfsync",
        "always",
        "--save",
        "",
        "--auto-aof-rewrite-percentage",
        "0",
        "--maxclients",
        CLIENTS_MAX,
        "--daemonize",
        "no",
    ];
    let mut args: Vec<OsString> = args.into_iter().map(Into::into).collect();
    args.extend(["--dir".into(), dir.into()]);
    args
}

/// `settings` are whole lines of its configuration.
pub(super) async fn kvrocks(settings: &str, runner: &Runner, config: &Config) -> Result<Server> {
    let program = config.kvrocks.clone().context("measuring kvrocks requires --kvrocks PATH")?;
    let dir = empty_dir(config.dir.join(Kind::Kvrocks.name()))?;
    let port = HeldPort::any()?;
    let text = format!(
        "bind 127.0.0.1\nport {}\ndir {}\ndaemonize no\nlog-dir stdout\n{settings}",
        port.port(),
        dir.display()
    );
    let file = dir.join("kvrocks.conf");
    std::fs::write(&file, text)?;
    let args = vec!["-c".into(), file.into_os_string()];
    serve(Kind::Kvrocks, program, args, port, runner, config).await
}

pub(super) async fn standalone(groups: u32, runner: &Runner, config: &Config) -> Result<Server> {
    let dir = empty_dir(config.dir.join(Kind::Standalone.name()))?;
    let (first, others) = ports_in_a_row()?;
    let (number, groups) = (first.port().to_string(), groups.to_string());
    let mut args: Vec<OsString> =
        ["node", "--standalone", "--partitions", &groups, "--port", &number].map(Into::into).into();
    args.extend(["--dir".into(), dir.join("data").into_os_string()]);
    drop(others);
    serve(Kind::Standalone, config.flotilla.clone(), args, first, runner, config).await
}

/// As many free ports in a row as a standalone node takes.
fn ports_in_a_row() -> Result<(HeldPort, Vec<HeldPort>)> {
    const TRIES_MAX: usize = 50;
    for _ in 0..TRIES_MAX {
        let first = HeldPort::any()?;
        let others = (1..STANDALONE_PORTS).map(|n| HeldPort::wanted(first.port() + n));
        if let Ok(others) = others.collect() {
            return Ok((first, others));
        }
    }
    bail!("cannot find {STANDALONE_PORTS} consecutive free ports")
}

async fn serve(
    kind: Kind,
    program: PathBuf,
    args: Vec<OsString>,
    port: HeldPort,
    runner: &Runner,
    config: &Config,
) -> Result<Server> {
    let dir = config.dir.join(kind.name());
    let (address, pid) = launch(kind.name(), program, args, port, runner, &dir).await?;
    let targets = vec![Target { door: Door::Resp, address, keys: None }];
    Ok(Server::new(kind, targets, vec![(kind.name().into(), pid)]))
}

/// Starts a RESP server at a port that is held until now, with its log in `dir`. Returns its
/// address and process ID once it answers.
pub(super) async fn launch(
    name: &str,
    program: PathBuf,
    args: Vec<OsString>,
    port: HeldPort,
    runner: &Runner,
    dir: &Path,
) -> Result<(String, u32)> {
    let address = port.address().to_string();
    let log = dir.join("log");
    let plan =
        Plan { name: name.into(), program, args, env: vec![], log: log.clone(), health: None };
    drop(port);
    let pid =
        runner.start(plan).with_context(|| format!("{name} is required for the comparison"))?;
    let deadline = Instant::now() + SERVER_TIMEOUT;
    while let Err(error) = ping(&address).await {
        if Instant::now() > deadline {
            bail!("{name} does not answer ({error:#}); its log is {}", log.display());
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok((address, pid))
}

async fn ping(address: &str) -> Result<()> {
    let reply = Client::connect(address, SERVER_TIMEOUT).await?.call(&["PING"]).await?;
    if reply.text().as_deref() == Some("PONG") {
        Ok(())
    } else {
        bail!("unexpected reply to PING: {reply:?}")
    }
}

//! What `flotilla backup`, `restore` and `export` share: how they reach a cluster or a standalone
//! node and a location, how they follow logs, and how they report progress and errors.
//!
//! With `--follow`, changed certificate files are read again without a restart. A new certificate
//! must have the same name.

use crate::admin::pds::{Operator, print_plan};
use crate::admin::period::parse_period;
use crate::exit::{self, Exit};
use crate::progress::Progress;
use crate::serve::Stop;
use clap::Args;
use clap::builder::RangedU64ValueParser;
use flotilla_backup::cluster::{Cluster, Login, NodeTls};
use flotilla_backup::store::{Access, Store};
use flotilla_backup::{Error, Phase};
use flotilla_base::config::login_password;
use flotilla_procedures::clusters::Pds;
use flotilla_topology::database::DEFAULT_NAMESPACE;
use serde_json::json;
use std::cell::RefCell;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use tokio::sync::oneshot;

/// The shortest `--interval`. Each round asks every group and writes a file.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The largest `--parallel`. A restore needs a thread for each group.
const PARALLEL_MAX: u64 = 256;
/// How long an interrupted command waits for the thread that then closes its RocksDB.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

/// How to reach a cluster or a standalone node, and how to print the result.
#[derive(Debug, Args)]
pub struct Common {
    /// Print as JSON.
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub operator: Operator,
    /// Plain Redis port (`host:port`) of a standalone node, instead of a cluster.
    #[arg(long, value_name = "ADDR", conflicts_with_all = ["state", "cluster", "pd_rpc"])]
    node: Option<String>,
    /// The user to log in as at --node. Default: `default`.
    #[arg(long, value_name = "NAME", requires = "password_file")]
    user: Option<String>,
    /// A file with one line: the password for --node.
    #[arg(long, value_name = "FILE", requires = "node")]
    password_file: Option<PathBuf>,
    /// Use TLS towards --node, and trust the authorities in this file.
    #[arg(long, value_name = "FILE", requires = "node")]
    tls_ca: Option<PathBuf>,
    /// Client certificate for --node.
    #[arg(long, value_name = "FILE", requires_all = ["tls_ca", "tls_key"])]
    tls_cert: Option<PathBuf>,
    /// Private key for --tls-cert.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
}

impl Common {
    pub fn dry_run(&self) -> bool {
        self.operator.dry_run
    }

    /// Connects, for a restore or for reading.
    pub async fn open(&self, restores: bool) -> anyhow::Result<Cluster> {
        let Some(address) = self.node.clone() else {
            let (pds, _) = self.operator.find(None)?;
            return connect(&pds).await;
        };
        let mut user = None;
        if let Some(file) = &self.password_file {
            let password = login_password(file).map_err(Exit::usage)?;
            let name = self.user.clone().unwrap_or_else(|| "default".to_owned());
            user = Some((name, password));
        }
        let client = self.tls_cert.clone().zip(self.tls_key.clone());
        let tls = self.tls_ca.clone().map(|ca| NodeTls { ca, client });
        Cluster::standalone(Login { address, user, tls, restores }).await.map_err(exit)
    }

    /// Prints the result of `--release` for an archive or an export.
    pub fn print_release(&self, kind: &str, id: u64, groups: usize) {
        let dry_run = self.dry_run();
        if self.json {
            println!(
                "{:#}",
                json!({ "changed": groups > 0, "dry_run": dry_run, "groups": groups })
            );
        } else if groups == 0 {
            println!("no group retains its log for {kind} {id:016x}: nothing changes");
        } else {
            let line = format!("{groups} groups stop retaining their logs for {kind} {id:016x}");
            print_plan(&[line], !dry_run);
        }
    }
}

/// The options of `--follow`.
#[derive(Debug, Args)]
pub struct Pace {
    /// How often new writes are stored.
    #[arg(long, default_value = "1s", value_parser = parse_period, requires = "follow")]
    pub interval: Duration,
    /// The lag from which `flotilla status` reports a problem.
    #[arg(long, default_value = "2m", value_parser = parse_period, requires = "follow")]
    pub max_lag: Duration,
}

impl Pace {
    pub fn check(&self) -> anyhow::Result<()> {
        if self.interval < INTERVAL_MIN || self.interval > self.max_lag / 2 {
            return Err(Exit::usage(
                "--interval must be at least 100ms, and at most half of --max-lag",
            ));
        }
        Ok(())
    }
}

/// Reads `--parallel`.
pub fn parallel() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..=PARALLEL_MAX)
}

/// Reads the id of an archive or an export.
pub fn follower_id(text: &str) -> Result<u64, &'static str> {
    u64::from_str_radix(text, 16).map_err(|_| "expected an id as `flotilla status` shows it")
}

/// Connects to a cluster through the RPC ports of its PDs.
pub async fn connect(pds: &Pds) -> anyhow::Result<Cluster> {
    Cluster::connect(pds.addresses.clone(), pds.tls()?).await.map_err(exit)
}

/// How to reach S3, besides the `AWS_*` variables.
#[derive(Debug, Args)]
pub struct S3Args {
    /// Without keys in the environment, get S3 credentials from the role of this machine or pod.
    #[arg(long)]
    s3_role: bool,
}

impl S3Args {
    /// Opens a location, and creates its directory if asked to.
    pub fn open(&self, location: &str, create: bool) -> anyhow::Result<Store> {
        Store::open(location, Access { create, cloud_role: self.s3_role }).map_err(exit)
    }
}

/// Reads a location, and expands a `~` that the shell has left.
pub fn location(text: &str) -> Result<String, std::convert::Infallible> {
    Ok(flotilla_base::config::expand_home(text.into()).display().to_string())
}

/// Reads a namespace's name. As in `SELECT`, 0 is `default`.
pub fn namespace(name: &str) -> Result<String, std::convert::Infallible> {
    Ok(if name == "0" { DEFAULT_NAMESPACE } else { name }.to_owned())
}

/// An error with its exit code.
pub fn exit(error: Error) -> anyhow::Error {
    let code = match error {
        Error::Usage(_) => exit::USAGE,
        Error::Unreachable(_) => exit::CANNOT_CONNECT,
        Error::TimedOut(_) => exit::TIMED_OUT,
        Error::Refused(_) | Error::Incomplete(_) | Error::Damaged { .. } | Error::Storage(_) => {
            exit::FAILED
        }
    };
    Exit::error(code, error.to_string())
}

pub fn interrupted(advice: &str) -> anyhow::Error {
    Exit::error(exit::INTERRUPTED, format!("interrupted{advice}"))
}

/// Runs work until a signal arrives. Dropping it then deletes its scratch files.
pub async fn interruptible(
    work: impl Future<Output = anyhow::Result<()>>,
    advice: &str,
) -> anyhow::Result<()> {
    let mut stop = Stop::listen()?;
    tokio::select! {
        done = work => done,
        _ = stop.asked() => Err(interrupted(advice)),
    }
}

/// Runs a follower. The first signal completes the future that it is given, and a second one
/// interrupts it.
pub async fn until_signalled<T>(
    mut stop: Stop,
    follow: impl AsyncFnOnce(oneshot::Receiver<()>) -> Result<T, Error>,
) -> anyhow::Result<T> {
    let (stopping, stopped) = oneshot::channel();
    let signals = async {
        stop.asked().await;
        drop(stopping);
        stop.asked().await;
    };
    tokio::select! {
        ended = follow(stopped) => ended.map_err(exit),
        () = signals => Err(interrupted("")),
    }
}

/// Runs a command that keeps rows in a RocksDB, which must be closed before the process exits.
pub fn run_with_rows(work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<ExitCode> {
    let runtime = crate::serve::runtime(None)?;
    let done = runtime.block_on(work);
    runtime.shutdown_timeout(CLEANUP_TIMEOUT);
    done.map(|()| ExitCode::SUCCESS)
}

/// One progress bar for each phase.
#[derive(Default)]
pub struct Bars(RefCell<Option<(Phase, Progress)>>);

impl Bars {
    pub fn update(&self, phase: Phase, done: u64, total: Option<u64>) {
        let mut shown = self.0.borrow_mut();
        shown.take_if(|(known, _)| *known != phase);
        let (label, unit) = match phase {
            Phase::Copying => ("copying", "rows"),
            Phase::Reading => ("checking", "files"),
            Phase::Loading => ("loading", "keys"),
            Phase::Exporting => ("exporting", "records"),
        };
        let (_, bar) = shown.get_or_insert_with(|| (phase, Progress::start(label, unit)));
        bar.update(done, total, "");
    }
}

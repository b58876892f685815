//! A single server that a section loads, restarts and deletes: a Flotilla node, or Kvrocks.
//!
//! It is loaded from 50 connections, and every value is 1 KiB of new random bytes. `ingest` and
//! `ycsb` run Kvrocks twice: with its defaults, which do not sync, and with
//! `rocksdb.write_options.sync yes`. Only one server runs at a time, and its data is deleted before
//! the next starts. The page cache is not limited, so reads reach the disk only if the files exceed
//! the machine's memory.

use super::super::generator;
use super::super::load::{Bulk, Measured};
use super::super::{peers, usage};
use super::{Figure, Method, REPLY_TIMEOUT, case, checked, plain, settle};
use crate::bench::{Command, case::key, session::STOP_TIMEOUT};
use crate::process::{Runner, State};
use crate::resp::{Client, Value};
use crate::vitals;
use anyhow::{Context, Result, bail, ensure};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The size of every value.
pub(super) const VALUE_BYTES: usize = 1024;
/// The pipeline depth of bulk loads.
pub(super) const PIPELINE: usize = 16;
/// How long a clean stop or a restart may take.
const RESTART_TIMEOUT: Duration = Duration::from_secs(300);
const RESTART_POLL: Duration = Duration::from_millis(2);
/// Keys that are read and written after a restart: enough to reach each of a few groups.
const RESTART_KEYS: u32 = 32;
pub(super) const NO_KVROCKS: &str =
    "Kvrocks is not installed: run .ci/setup-kvrocks, or give --kvrocks";

/// A running server with its data.
pub struct Store {
    runner: Runner,
    /// Its name in the runner.
    name: String,
    address: String,
    data: PathBuf,
}

/// A load, and the CPU time that the server used for it.
pub(super) struct Phase {
    pub(super) measured: Measured,
    cpu_seconds: f64,
}

impl Phase {
    pub(super) fn cpu_us(&self) -> f64 {
        self.cpu_seconds * 1e6 / self.measured.operations as f64
    }
}

impl Store {
    /// A node that the caller has started. The section ends all processes of `runner`, and deletes
    /// `data`.
    pub fn running(runner: Runner, name: String, address: String, data: PathBuf) -> Store {
        Store { runner, name, address, data }
    }

    /// Starts an empty standalone node with its defaults.
    pub async fn standalone(method: &Method, groups: u32) -> Result<Store> {
        let (runner, _deaths) = Runner::new();
        let server = peers::standalone(groups, &runner, &method.config).await?;
        let (name, address) = (server.kind.name(), server.targets[0].address.clone());
        let store = Store::running(runner, name.into(), address, method.config.dir.join(name));
        store.serves(0).await?;
        Ok(store)
    }

    /// Starts an empty Kvrocks with its defaults, apart from these lines of its configuration.
    pub(super) async fn kvrocks(method: &Method, settings: &str) -> Result<Store> {
        let (runner, _deaths) = Runner::new();
        let server = peers::kvrocks(settings, &runner, &method.config).await?;
        let (name, address) = (server.kind.name(), server.targets[0].address.clone());
        Ok(Store::running(runner, name.into(), address, method.config.dir.join(name)))
    }

    pub(super) fn pid(&self) -> Result<u32> {
        match self.runner.state(&self.name)? {
            State::Running { pid } => Ok(pid),
            State::Ended { status, .. } => bail!("{} has exited: {status}", self.name),
        }
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    pub(super) fn dir(&self) -> &Path {
        &self.data
    }

    /// The size of its files.
    pub(super) fn disk_bytes(&self) -> u64 {
        vitals::directory_bytes(&self.data, vitals::DEPTH_MAX)
    }

    /// The setting `memory` of a Flotilla node.
    pub(super) async fn memory(&self) -> Result<u64> {
        Ok(Client::connect(&self.address, REPLY_TIMEOUT).await?.setting("memory").await?)
    }

    /// Runs a load, and counts the CPU time until its last reply.
    pub(super) async fn run(&self, command: Command, pipeline: usize, bulk: Bulk) -> Result<Phase> {
        let (pid, target) = (self.pid()?, plain(&self.address));
        let before = usage::seconds_of(pid)?;
        let measured = generator::bulk(&target, case(command, pipeline), VALUE_BYTES, bulk).await?;
        let measured = checked(measured).with_context(|| self.name.clone())?;
        Ok(Phase { measured, cpu_seconds: usage::seconds_of(pid)? - before })
    }

    /// Runs a bulk load, and counts the CPU time until its flushes and compactions have ended too.
    pub(super) async fn run_and_settle(&self, command: Command, bulk: Bulk) -> Result<Phase> {
        let pid = self.pid()?;
        let before = usage::seconds_of(pid)?;
        let phase = self.run(command, PIPELINE, bulk).await?;
        settle(&[pid]).await?;
        Ok(Phase { cpu_seconds: usage::seconds_of(pid)? - before, ..phase })
    }

    /// Kills the server, or stops it cleanly, and starts it again. Returns the time from that start
    /// until it has answered reads of the first of its `keys`, and writes.
    pub(super) async fn restart(&self, kill: bool, keys: u32) -> Result<Duration> {
        if kill {
            self.runner.kill(&self.name).await?;
        } else {
            self.runner.terminate(&self.name, RESTART_TIMEOUT).await?;
            let state = self.runner.state(&self.name)?;
            let is_clean = matches!(state, State::Ended { status, .. } if status.success());
            ensure!(is_clean, "{} did not stop cleanly: {state:?}", self.name);
        }
        let start = Instant::now();
        self.runner.restart(&self.name)?;
        self.serves(keys).await?;
        Ok(start.elapsed())
    }

    async fn serves(&self, keys: u32) -> Result<()> {
        let gets = (0..keys.min(RESTART_KEYS)).map(|number| vec!["GET".into(), key(number)]);
        let set = |number| vec!["SET".into(), format!("bench:ready:{number}"), "1".into()];
        let commands: Vec<Vec<String>> = gets.chain((0..RESTART_KEYS).map(set)).collect();
        let (name, deadline) = (&self.name, Instant::now() + RESTART_TIMEOUT);
        loop {
            let replies = async {
                Client::connect(&self.address, REPLY_TIMEOUT).await?.pipeline(&commands).await
            };
            let problem = match replies.await {
                Ok(replies) => match replies.iter().find(|one| matches!(one, Value::Error(_))) {
                    Some(error) => error.text().unwrap_or_default(),
                    None if replies.iter().all(|reply| reply.text().is_some()) => return Ok(()),
                    None => bail!("{name} has lost a key"),
                },
                Err(error) => error.to_string(),
            };
            self.pid()?;
            ensure!(Instant::now() < deadline, "{name} after {RESTART_TIMEOUT:?}: {problem}");
            tokio::time::sleep(RESTART_POLL).await;
        }
    }

    /// Measures, and then stops the server and deletes its data, also after a failure. A killed
    /// server would write no PGO profile.
    pub(super) async fn consume<T>(self, work: impl AsyncFnOnce(&Store) -> Result<T>) -> Result<T> {
        let result = work(&self).await.map_err(|error| self.with_last_log_line(error));
        self.runner.stop_all(STOP_TIMEOUT).await;
        let removed = std::fs::remove_dir_all(&self.data);
        let value = result?;
        removed.with_context(|| format!("cannot remove {}", self.data.display()))?;
        Ok(value)
    }

    /// The log may be deleted with the data.
    fn with_last_log_line(&self, error: anyhow::Error) -> anyhow::Error {
        let plan = self.runner.plan(&self.name).ok();
        let log = plan.and_then(|plan| std::fs::read_to_string(plan.log).ok()).unwrap_or_default();
        match log.lines().last() {
            Some(line) => anyhow::anyhow!("{error:#}; the log of {} ends with: {line}", self.name),
            None => error,
        }
    }
}

/// The same measurement of a Flotilla node and of Kvrocks, which may not be installed.
pub(super) struct Compared<T> {
    pub(super) flotilla: T,
    pub(super) unsynced: Option<T>,
    pub(super) synced: Option<T>,
}

impl<T> Compared<T> {
    /// Measures one server after the other. `work` gets each with its name for progress lines.
    pub(super) async fn measure(
        method: &Method,
        node: Store,
        kvrocks_settings: &str,
        work: impl AsyncFn(&Store, &str) -> Result<T>,
    ) -> Result<Compared<T>> {
        let flotilla = node.consume(async |store| work(store, "flotilla").await).await?;
        let kvrocks = async |name: &str, sync: &str| {
            if method.config.kvrocks.is_none() {
                return anyhow::Ok(None);
            }
            let store = Store::kvrocks(method, &format!("{kvrocks_settings}{sync}")).await?;
            store.consume(async |store| work(store, name).await).await.map(Some)
        };
        let unsynced = kvrocks("kvrocks", "").await?;
        let synced = kvrocks("kvrocks, syncing", peers::KVROCKS_SYNC).await?;
        Ok(Compared { flotilla, unsynced, synced })
    }

    /// A figure beside Kvrocks without syncing, which is its default.
    pub(super) fn figure(&self, id: &str, name: &str, values: impl Fn(&T) -> Vec<f64>) -> Figure {
        self.beside(id, name, ("Kvrocks", &self.unsynced), values)
    }

    /// A figure beside Kvrocks that syncs each write, as Flotilla does.
    pub(super) fn synced(&self, id: &str, name: &str, values: impl Fn(&T) -> Vec<f64>) -> Figure {
        self.beside(&format!("{id}_synced"), name, ("Kvrocks, syncing", &self.synced), values)
    }

    fn beside(
        &self,
        id: &str,
        name: &str,
        (control_name, control): (&str, &Option<T>),
        values: impl Fn(&T) -> Vec<f64>,
    ) -> Figure {
        let control_name = if control.is_some() { control_name } else { NO_KVROCKS };
        let control = control.as_ref().map(&values).unwrap_or_default();
        Figure::beside(id, name, &values(&self.flotilla), (control_name, &control))
    }
}

#[cfg(test)]
mod tests {
    use super::super::Bound;
    use super::*;
    use crate::bench::GateResult;
    use crate::process::tests::{becomes, shell};

    #[tokio::test]
    async fn a_measured_server_may_write_its_profile_before_it_ends() {
        let dir = tempfile::tempdir().unwrap();
        let plan = shell(
            &dir,
            "a",
            "trap 'echo profile; exit' TERM; echo up; while :; do sleep 0.01; done",
        );
        let (log, data, (runner, _deaths)) =
            (plan.log.clone(), dir.path().join("a"), Runner::new());
        let output = || std::fs::read_to_string(&log).unwrap();
        std::fs::create_dir(&data).unwrap();
        runner.start(plan).unwrap();
        becomes(|| output() == "up\n").await;
        let store = Store::running(runner, "a".into(), String::new(), data.clone());
        store.consume(async |_| Ok(())).await.unwrap();
        assert_eq!((output().as_str(), data.exists()), ("up\nprofile\n", false));
    }

    #[test]
    fn without_kvrocks_a_ratio_is_not_measured_and_the_row_says_why() {
        let row = |unsynced| {
            let compared = Compared { flotilla: 30.0, unsynced, synced: Some(10.0) };
            let synced = compared.synced("fill", "", |rate| vec![*rate]);
            assert_eq!((synced.id.as_str(), synced.ratio), ("fill_synced", Some([3.0; 3])));
            compared.figure("fill", "", |rate| vec![*rate]).with_target(Bound::RatioAtLeast(1.0))
        };
        assert_eq!(row(Some(40.0)).result, Some(GateResult::Missed));
        let missing = row(None);
        assert_eq!(missing.result, Some(GateResult::NotMeasured));
        assert_eq!((missing.measured, &*missing.control_name), (Some([30.0; 3]), NO_KVROCKS));
    }
}

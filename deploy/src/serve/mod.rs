//! Shared by the server subcommands: the Tokio runtime, shutdown signals and reloading.

mod metric_help;
pub(crate) mod node;
mod open_files;
pub(crate) mod pd;
mod reload;
pub(crate) mod report;
pub(crate) mod syncer;
pub(crate) mod witness;

use anyhow::Context;
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// A runtime with so many threads, or one for each core.
pub fn runtime(threads: Option<usize>) -> anyhow::Result<Runtime> {
    open_files::raise_limit();
    let mut builder = Builder::new_multi_thread();
    if let Some(threads) = threads {
        builder.worker_threads(threads.max(1));
    }
    builder.enable_all().thread_name("flotilla").build().context("cannot start threads")
}

/// Makes all files that this process creates private to its user, including those of libraries.
fn keep_files_private() {
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
}

/// Runs a command that waits for the network.
pub fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = runtime(None)?;
    let result = runtime.block_on(work);
    // What still waits for a peer that does not answer must not hold up the end.
    runtime.shutdown_background();
    result
}

/// The signals by which a process is asked to end.
pub struct Stop {
    terminate: Signal,
    interrupt: Signal,
    /// None under `nohup`.
    hangup: Option<Signal>,
}

impl Stop {
    /// Takes the signals over; from now on they do not end the process by themselves.
    pub fn listen() -> anyhow::Result<Stop> {
        let listen = |kind| signal(kind).context("cannot listen for signals");
        Ok(Stop {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
            hangup: (!hangup_is_ignored()).then(|| listen(SignalKind::hangup())).transpose()?,
        })
    }

    /// Waits for the next of them.
    pub async fn asked(&mut self) -> &'static str {
        let hangup = async { self.hangup.as_mut()?.recv().await };
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
            Some(()) = hangup => "SIGHUP",
        }
    }

    /// Does what leaving in good order takes; whoever asks a second time is not kept waiting.
    pub async fn leave(&mut self, work: impl Future<Output = ()>) {
        tokio::select! {
            () = work => {}
            signal = self.asked() => tracing::warn!(signal, "second signal: exiting now"),
        }
    }
}

/// Whether the parent process, such as `nohup`, has set SIGHUP to be ignored.
fn hangup_is_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (SignalKind::hangup().as_raw_value() - 1)) != 0)
}

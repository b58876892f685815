//! `flotilla switchover`, `failover` and `failback`, and `flotilla namespace home`.
//!
//! The commands keep no state. Each reads the status of the clusters and takes the steps that
//! follow from it, so it can be interrupted and run again. Their checks only spare the operator a
//! long pause or a needless loss: that two homes are never open at once is up to the groups
//! (`sync::home` in the group crate).

mod assign;
pub(super) mod automatic;
pub(super) mod clusters;
pub mod cut_off;
mod failback;
mod failover;
pub(super) mod rewind;
pub mod standby;
mod switchover;

pub use assign::{AssignArgs, run as assign};
pub use failback::{FailbackArgs, run as failback};
pub use failover::{FailoverArgs, run as failover};
pub use switchover::{SwitchoverArgs, run as switchover};

use crate::progress::Progress;
use clap::Args;
use flotilla_topology::api::ClusterStatus;
use flotilla_topology::regions::REJOINING_NOTICE_PREFIX;
use flotilla_topology::units::parse_duration;
use serde::Serialize;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use tokio::sync::watch;

/// The flags that all these commands take.
#[derive(Debug, Args)]
struct Common {
    /// Print what would happen without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Print the result as JSON, and the steps on standard error.
    #[arg(long)]
    json: bool,
    /// Stop waiting after this long, with exit code 5. Run the command again to resume.
    #[arg(long, value_parser = parse_duration, default_value = "600s")]
    timeout: Duration,
    /// State file that lists the PDs and certificates of all clusters. Defaults to FLOTILLA_STATE.
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
}

/// What a command did, or would do.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    #[serde(skip)]
    json: bool,
    /// In a server, which logs the lines instead of printing them: the last one.
    #[serde(skip)]
    logged: Option<watch::Sender<String>>,
    pub(super) changed: bool,
    pub(super) dry_run: bool,
    /// The homes that were moved, or were in place already.
    namespaces: Vec<Moved>,
    /// The clusters that a failover fenced.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    fenced: Vec<String>,
    /// The earliest safe time of a failover's namespaces, unless one is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    safe_time_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    safe_time: Option<String>,
    /// The files to which a failback saved the writes that were cut off.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    saved: Vec<cut_off::Saved>,
    /// What was printed on the way.
    steps: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Moved {
    namespace: String,
    /// The home before, if the namespace had one.
    from: Option<String>,
    to: String,
    epoch: u64,
}

impl Report {
    fn new(common: &Common) -> Report {
        Report::with(common.json, common.dry_run)
    }

    pub(super) fn with(json: bool, dry_run: bool) -> Report {
        Report { json, dry_run, ..Report::default() }
    }

    /// The report of a command that has no `--json`.
    pub(super) fn plain(dry_run: bool) -> Report {
        Report { dry_run, ..Report::default() }
    }

    /// The report of a server.
    fn logged(last_line: watch::Sender<String>) -> Report {
        Report { logged: Some(last_line), ..Report::default() }
    }

    fn progress(&self, label: &str, unit: &'static str) -> Progress {
        if self.logged.is_some() { Progress::hidden() } else { Progress::start(label, unit) }
    }

    /// Prints a step at once, since the next one may take long or fail.
    pub(super) fn say(&mut self, line: impl Into<String>) {
        let line = line.into();
        self.print(&line);
        self.steps.push(line);
    }

    /// Prints a line that is no step.
    pub(super) fn print(&self, line: &str) {
        match &self.logged {
            Some(last) => {
                if last.send_replace(line.to_owned()) != line {
                    tracing::info!("{REJOINING_NOTICE_PREFIX}{line}");
                }
            }
            None if self.json => eprintln!("{line}"),
            None => println!("{line}"),
        }
    }

    pub(super) fn finish(mut self) -> anyhow::Result<ExitCode> {
        if self.dry_run {
            self.say("dry run: nothing was done");
        }
        if self.json {
            println!("{}", serde_json::to_string_pretty(&self)?);
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// The lines of `flotilla status` on homes.
pub fn status_lines(status: &ClusterStatus) -> Vec<String> {
    let line = |home: &flotilla_topology::api::HomeStatus| {
        let (namespace, name, state) = (&home.namespace, &home.name, home.state.word());
        format!("home of {namespace}: {name} (epoch {}), {state} here", home.home.epoch)
    };
    status.homes().iter().map(line).collect()
}

#[cfg(test)]
mod tests;

//! Runs the programs of the job queues.

use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

/// The programs of the job queues. Each runs `JOBS` jobs at `SERVER`, fails unless all of them
/// complete in time, and prints the seconds that they took.
#[derive(Debug, Clone)]
#[doc(hidden)]
pub struct JobPrograms {
    /// JavaScript source.
    pub bullmq: &'static str,
    /// Ruby source.
    pub sidekiq: &'static str,
    /// The directory that has BullMQ.
    pub node_modules: PathBuf,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Queue {
    BullMq,
    Sidekiq,
}

impl JobPrograms {
    fn interpreter(&self, queue: Queue) -> Command {
        let mut command = Command::new(if queue == Queue::BullMq { "node" } else { "ruby" });
        command.env("NODE_PATH", &self.node_modules).stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    pub(super) async fn is_installed(&self, queue: Queue) -> bool {
        let line = if queue == Queue::BullMq { "require('bullmq')" } else { "require 'sidekiq'" };
        let output = self.interpreter(queue).args(["-e", line]).output().await;
        output.is_ok_and(|output| output.status.success())
    }

    /// Writes the program into `dir` and runs it. Returns the time that the jobs took.
    pub(super) async fn run(
        &self,
        queue: Queue,
        dir: &Path,
        address: &str,
        jobs: u32,
    ) -> Result<Duration> {
        let (file, source) = match queue {
            Queue::BullMq => (dir.join("jobs.cjs"), self.bullmq),
            Queue::Sidekiq => (dir.join("jobs.rb"), self.sidekiq),
        };
        std::fs::write(&file, source)?;
        let mut command = self.interpreter(queue);
        command.arg(file).env("SERVER", address).env("JOBS", jobs.to_string());
        let output = command.output().await?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{}: {}", output.status, errors.trim());
        let text = String::from_utf8_lossy(&output.stdout);
        let seconds = text.lines().last().and_then(|line| line.parse().ok());
        let seconds = seconds.with_context(|| format!("the program printed no time: {text}"))?;
        Ok(Duration::try_from_secs_f64(seconds)?)
    }
}

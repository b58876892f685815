//! Runs `flotilla namespace split`, and stops it in a chosen state.

use crate::scenario::world::Machines;
use anyhow::{Context, Result, bail};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::process::Child;

/// How long the command may take to reach a state, or to exit.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Short compared with a pause, so that a kill falls into it.
const POLL_PERIOD: Duration = Duration::from_millis(5);

/// One run of the command. Dropping it kills the process.
pub(crate) struct SplitCommand {
    child: Child,
    log: PathBuf,
}

impl SplitCommand {
    /// Starts the command with its output in `log`. With `stop_at`, returns once it waits there.
    pub(crate) async fn start(
        machines: &dyn Machines,
        namespace: &str,
        flags: &str,
        stop_at: Option<&str>,
        log: &Path,
    ) -> Result<SplitCommand> {
        let line = format!("namespace split {namespace} {flags}");
        let mut command = machines.command(&Vec::from_iter(line.split(' ')))?;
        command.envs(stop_at.map(|state| ("FLOTILLA_SPLIT_STOP_AT", state)));
        let output =
            File::create(log).with_context(|| format!("cannot create {}", log.display()))?;
        command.stdin(Stdio::piped()).stdout(output.try_clone()?).stderr(output);
        let child = command.spawn().with_context(|| format!("cannot run `{line}`"))?;
        let mut started = SplitCommand { child, log: log.to_owned() };
        let began = Instant::now();
        while let Some(state) = stop_at
            && !started.output().contains(&format!("stopped at {state}"))
        {
            if !started.is_running() || began.elapsed() > TIMEOUT {
                bail!("`{line}` did not reach the state {state}: {}", started.output());
            }
            tokio::time::sleep(POLL_PERIOD).await;
        }
        Ok(started)
    }

    /// Lets a stopped command continue.
    pub(crate) fn resume(&mut self) {
        self.child.stdin = None;
    }

    pub(crate) fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    pub(crate) async fn kill(&mut self) -> Result<()> {
        if self.is_running() {
            self.child.kill().await.context("cannot kill the command")?;
        }
        Ok(())
    }

    /// Lets the command run to its end. Returns whether it succeeded, and a line for the event log.
    /// A panic or a hang is an error.
    pub(crate) async fn finish(mut self) -> Result<(bool, String)> {
        self.resume();
        let ended = tokio::time::timeout(TIMEOUT, self.child.wait()).await;
        let output = self.output();
        let Ok(status) = ended else { bail!("the command still runs after {TIMEOUT:?}: {output}") };
        let status = status?;
        if output.contains("panicked at") {
            bail!("the command panicked: {output}");
        }
        Ok((status.success(), format!("the command ended ({status}): {output}")))
    }

    fn output(&self) -> String {
        let bytes = std::fs::read(&self.log).unwrap_or_default();
        String::from_utf8_lossy(&bytes).trim_end().replace('\n', " | ")
    }
}

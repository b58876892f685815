//! Runs a data tool: once, under a supervisor, or until it succeeds.
//!
//! `advice_works` requires that a tool that fails or warns succeeds without a warning within 40 s
//! when it is repeated after east's return.

use super::PAUSE;
use crate::scenario::drill::check::ADVICE_WORKS;
use crate::scenario::drill::{Drill, SERVES};
use anyhow::{Result, bail, ensure};
use serde_json::Value as Json;
use std::time::Duration;
use tokio::time::sleep;

/// A tool is killed after this time, so archivers also crash and resume.
const KILL_AFTER: Duration = Duration::from_secs(20);
/// Long enough for a failover and a return.
pub(super) const OUTAGE_TIME: Duration = Duration::from_secs(40);
const PANICKED: i32 = 101;

/// A run that exited with 0.
#[derive(Debug)]
pub(super) struct Success {
    pub result: Json,
    pub warned: bool,
}

/// Whether a line of standard error is a warning, of the command or of its log.
fn is_warning(line: &str) -> bool {
    line.starts_with("warning:") || line.split_whitespace().nth(1) == Some("WARN")
}

impl Drill<'_> {
    pub(super) async fn tool(&self, line: &str) -> Option<Success> {
        self.tool_within(line, KILL_AFTER).await
    }

    /// Runs a tool, kills it after `limit`, and logs one line.
    pub(super) async fn tool_within(&self, line: &str, limit: Duration) -> Option<Success> {
        self.try_tool(line, limit).await.unwrap_or_else(|error| {
            self.violated(SERVES, format!("`{line}`: {error:#}"));
            None
        })
    }

    async fn try_tool(&self, line: &str, limit: Duration) -> Result<Option<Success>> {
        let output = self.execute(&format!("{line} --json"), sleep(limit)).await?;
        let (status, stderr) = (output.status, String::from_utf8_lossy(&output.stderr));
        ensure!(status.code() != Some(PANICKED), "it panicked: {stderr}");
        if !status.success() {
            self.log(format!(
                "  {status} of `{line}` {}",
                stderr.lines().last().unwrap_or_default()
            ));
            return Ok(None);
        }
        let result: Json = serde_json::from_slice(&output.stdout)?;
        let warning = result["warnings"][0].as_str().or(stderr.lines().find(|it| is_warning(it)));
        self.log(format!("  {status} of `{line}` {}", warning.unwrap_or_default()));
        let warned = warning.is_some();
        Ok(Some(Success { result, warned }))
    }

    /// Restarts a tool whenever it exits, until the future is dropped.
    pub(super) async fn supervise(&self, line: String) {
        loop {
            self.tool(&line).await;
            sleep(PAUSE).await;
        }
    }

    /// Repeats a tool until it exits with 0 and no warning. A region may still be returning.
    pub(super) async fn repeat(&self, line: &str) -> Result<Success> {
        let deadline = self.now() + OUTAGE_TIME;
        while self.now() < deadline {
            if let Some(success) = self.tool(line).await.filter(|it| !it.warned) {
                return Ok(success);
            }
            sleep(PAUSE).await;
        }
        self.violated(ADVICE_WORKS, format!("`{line}` failed or warned for {OUTAGE_TIME:?}"));
        bail!("the tool's job is not done")
    }
}

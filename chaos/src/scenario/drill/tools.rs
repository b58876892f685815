//! Runs the data tools beside the procedure: archivers, backups, exports and restores in place.
//!
//! A tool may fail or wait at any time. Only its successes are checked.

mod results;

pub(super) use results::Taken;

use super::check::{LAST_COPY_SURVIVES, SUCCESS_IS_WHOLE};
use super::clients::KEYS;
use super::plan::{EAST, Name};
use super::{Drill, SERVES, eventually};
use anyhow::{Context, Result, bail, ensure};
use futures::future::join_all;
use results::Tool;
use serde_json::Value as Json;
use std::future::pending;
use std::time::Duration;
use tokio::time::sleep;

/// The namespace that is archived and restored in place. No plan drops it.
const DEFAULT: Name = "default";
/// Any tool is killed after this time, so archivers also crash and resume.
const KILL_AFTER: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(1500);
/// The most backups and exports of one region. Each takes about a megabyte until the drill ends.
const RUNS_MAX: usize = 100;
/// Prunes early, so that a bad base soon replaces the good ones. Status ignores the archive's lag.
const ARCHIVE_OPTIONS: &str = "--base-every 5s --keep 5s --max-lag 1h";
/// The number of keys that are deleted and restored in place.
const MARKERS: usize = 20;
const PANICKED: i32 = 101;

fn markers() -> Vec<String> {
    (0..MARKERS).map(|number| format!("marker:{number}")).collect()
}

fn archive_of(region: Name) -> String {
    format!("archive-{region}")
}

impl Drill<'_> {
    /// Backs up the markers, and waits for the first base of each archive.
    pub(super) async fn prepare_tools(&self) -> Result<()> {
        let markers = markers();
        let sets: Vec<[&str; 3]> = markers.iter().map(|key| ["SET", key, "v"]).collect();
        self.send(EAST, DEFAULT, &sets).await?;
        self.must_run(&format!("backup --out markers --namespace {DEFAULT} --cluster {EAST}"))
            .await?;
        for region in self.plan.regions {
            let has_base = async || {
                ensure!(!self.rows_of_bases(region).await?.is_empty(), "{region} has no base");
                Ok(())
            };
            tokio::select! {
                archived = eventually(has_base) => archived?,
                () = self.keep_archiving(region) => {}
            }
        }
        Ok(())
    }

    /// Runs until the future is dropped, which kills the tools.
    pub(super) async fn keep_running_tools(&self) {
        let regions = self.plan.regions.iter().map(|region| async move {
            tokio::join!(
                self.keep_archiving(region),
                self.watch_archive(region),
                self.keep_copying(region)
            )
        });
        tokio::join!(join_all(regions), self.keep_restoring());
    }

    /// Runs a tool and logs one line. Returns what it printed if it exits with 0.
    async fn tool(&self, line: &str) -> Option<Json> {
        let run = async {
            let output = self.execute(&format!("{line} --json"), sleep(KILL_AFTER)).await?;
            let (status, stderr) = (output.status, String::from_utf8_lossy(&output.stderr));
            ensure!(status.code() != Some(PANICKED), "it panicked: {stderr}");
            let reason = stderr.lines().last().filter(|_| !status.success());
            self.log(format!("  {status} of `{line}` {}", reason.unwrap_or_default()));
            Ok(status.success().then(|| serde_json::from_slice(&output.stdout)).transpose()?)
        };
        run.await.unwrap_or_else(|error| {
            self.violated(SERVES, format!("`{line}`: {error:#}"));
            None
        })
    }

    /// Restarts an archiver whenever it exits, as a supervisor does.
    async fn keep_archiving(&self, region: Name) {
        let (out, source) =
            (archive_of(region), format!("--namespace {DEFAULT} --cluster {region}"));
        loop {
            self.tool(&format!("backup --follow --out {out} {source} {ARCHIVE_OPTIONS}")).await;
            sleep(PAUSE).await;
        }
    }

    async fn rows_of_bases(&self, region: Name) -> Result<Vec<u64>> {
        let line = format!("backup --list {} --json", archive_of(region));
        let output = self.execute(&line, pending::<()>()).await?;
        let listed: Json = serde_json::from_slice(&output.stdout)
            .with_context(|| format!("`{line}` printed {output:?}"))?;
        let bases = listed["bases"].as_array().into_iter().flatten();
        Ok(bases.filter_map(|base| base["rows"].as_u64()).collect())
    }

    /// An archive must be good at all times: a later base would hide that it was not.
    async fn watch_archive(&self, region: Name) {
        loop {
            sleep(PAUSE).await;
            // Listing fails if a base is pruned meanwhile.
            let Ok(rows) = self.rows_of_bases(region).await else { continue };
            if rows.last().is_none_or(|newest| *newest < KEYS as u64) {
                let what = format!("the bases of {region} have {rows:?} rows for {KEYS} keys");
                return self.violated(LAST_COPY_SURVIVES, what);
            }
        }
    }

    /// Takes backups and exports in turn. The seed chooses the first.
    async fn keep_copying(&self, region: Name) {
        let tools = Tool::ALL.into_iter().cycle().skip(self.plan.seed as usize % Tool::ALL.len());
        let runs = tools.zip(self.plan.namespaces.iter().copied().cycle());
        for (number, (tool, namespace)) in runs.take(RUNS_MAX).enumerate() {
            let (out, began) = (format!("copy-{region}-{number}"), self.now());
            let source = format!("--namespace {namespace} --cluster {region}");
            let line = format!("{} --out {out} {source}", tool.command());
            if let Some(result) = self.tool(&line).await {
                let (ended, rows) = (self.now(), result["bases"][0]["rows"].as_u64());
                let taken = Taken { tool, region, namespace, out, began, ended, rows };
                self.taken.borrow_mut().push(taken);
            }
            sleep(PAUSE).await;
        }
    }

    /// Deletes and restores the markers in each region that accepts writes.
    async fn keep_restoring(&self) {
        for region in self.plan.regions.iter().cycle() {
            sleep(PAUSE).await;
            let began = self.now();
            if self.delete_markers(region).await.is_ok()
                && self.restore_markers(region).await
                && let Ok(missing) = self.missing(region, DEFAULT, markers()).await
                && !missing.is_empty()
                && self.history.borrow().destroyed.is_none_or(|it| it.until < began)
                // A region that has closed meanwhile may be discarding its writes.
                && self.accepts_writes(region, DEFAULT).await.is_ok()
            {
                let what = format!("after a restore in place, {region} lacks {missing:?}");
                return self.violated(SUCCESS_IS_WHOLE, what);
            }
        }
    }

    async fn delete_markers(&self, region: Name) -> Result<()> {
        let markers = markers();
        let deletes: Vec<[&str; 2]> = markers.iter().map(|key| ["DEL", key]).collect();
        self.send(region, DEFAULT, &deletes).await.map(drop)
    }

    async fn restore_markers(&self, region: Name) -> bool {
        let restore = "restore --from markers --in-place --prefix marker: --scratch .";
        self.tool(&format!("{restore} --cluster {region}")).await.is_some()
    }

    /// Once all is healthy, a restore in place at the home must undo a delete in every region.
    pub(super) async fn undo_a_delete(&self) -> Result<()> {
        for home in self.plan.regions {
            if self.delete_markers(home).await.is_ok() {
                self.await_missing_markers(MARKERS).await?;
                ensure!(self.restore_markers(home).await, "the restore in place failed in {home}");
                return self.await_missing_markers(0).await;
            }
        }
        bail!("no region accepts a delete")
    }

    async fn await_missing_markers(&self, expected: usize) -> Result<()> {
        eventually(async || {
            for region in self.plan.regions {
                let missing = self.missing(region, DEFAULT, markers()).await?.len();
                ensure!(missing == expected, "{region} lacks {missing} markers, not {expected}");
            }
            Ok(())
        })
        .await
    }
}

//! Runs the data tools beside the procedure: archivers, backups, exports and restores in place.
//!
//! A tool may fail or wait at any time. Only its successes are checked. With `--tools`, a single
//! tool runs across an automatic failover, and must also succeed when it is repeated.
//!
//! Beside a procedure, the tools run in every region, and each is killed after 20 s and started
//! again. The checks:
//! * `backup --verify` and `export` (`success_is_whole`): after exit code 0, the result has the
//!   preloaded keys and the surviving writes that its region had acknowledged before. Every export
//!   is read, and the smallest backup of each region and namespace is restored. A region that lost
//!   data is exempt until 10 s after a peer can tell it.
//! * `backup --follow --keep 5s` (`last_copy_survives`): the newest base never has fewer rows than
//!   there are preloaded keys, and in the end the archive restores them all.
//! * `restore --in-place` (`success_is_whole`): after exit code 0, deleted marker keys are back in
//!   that region. Once all is healthy, they come back in every region.

mod claim;
mod import;
pub(super) mod plan;
mod readers;
mod results;
mod run;
mod writers;

pub(super) use results::Taken;

use super::automatic::FAILBACK;
use super::check::{LAST_COPY_SURVIVES, SUCCESS_IS_WHOLE};
use super::clients::KEYS;
use super::names::{EAST, Name};
use super::step::{Case, Step};
use super::{Drill, eventually};
use anyhow::{Context, Result, bail, ensure};
use futures::future::join_all;
use results::Tool;
use run::Success;
use serde_json::Value as Json;
use std::future::pending;
use std::time::Duration;
use tokio::time::sleep;

/// The namespace that is archived and restored in place. No plan drops it.
const DEFAULT: Name = "default";
const PAUSE: Duration = Duration::from_millis(1500);
/// The most backups and exports of one region. Each takes about a megabyte until the drill ends.
const RUNS_MAX: usize = 100;
/// Prunes early, so that a bad base soon replaces the good ones.
const PRUNING: &str = "--base-every 5s --keep 5s";
/// Status ignores the lag of an archive or export with these options.
const FOLLOW: &str = "--follow --max-lag 1h";
/// The number of keys that are deleted and restored in place.
const MARKERS: usize = 20;

fn markers() -> Vec<String> {
    (0..MARKERS).map(|number| format!("marker:{number}")).collect()
}

fn archive_of(region: Name) -> String {
    format!("archive-{region}")
}

fn archiver(region: Name) -> String {
    format!("backup {FOLLOW} --out {} --namespace {DEFAULT} --cluster {region}", archive_of(region))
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
            tokio::select! {
                archived = self.await_base(region) => archived?,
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

    /// Runs one tool across the loss of east, its return and a failback.
    pub(super) async fn run_across(&self, case: Case, loss: &[Step]) -> Result<()> {
        match case {
            Case::Backup => Box::pin(self.copy_across(&[Tool::Backup], loss)).await,
            Case::Archive => Box::pin(self.archive_across(loss)).await,
            Case::Export => Box::pin(self.copy_across(&[Tool::JsonLines, Tool::Rdb], loss)).await,
            Case::ExportFollow => Box::pin(self.follow_export_across(loss)).await,
            Case::Import => Box::pin(self.import_across(loss)).await,
            Case::ImportFollow => Box::pin(self.follow_import_across(loss)).await,
            Case::InPlace => Box::pin(self.restore_across(loss)).await,
            Case::CutOff => Box::pin(self.apply_across(loss)).await,
            Case::Rebuild => self.with_model_paused(Box::pin(self.rebuild_across(loss))).await,
        }
    }

    /// Brings east back, waits until it is a standby, and makes it the home.
    async fn return_home(&self) -> Result<()> {
        self.take_steps(&[Step::Start(EAST), Step::AwaitStandby], false).await?;
        self.must_run(FAILBACK).await
    }

    async fn keep_archiving(&self, region: Name) {
        self.supervise(format!("{} {PRUNING}", archiver(region))).await;
    }

    async fn await_base(&self, region: Name) -> Result<()> {
        eventually(async || {
            ensure!(!self.rows_of_bases(region).await?.is_empty(), "{region} has no base");
            Ok(())
        })
        .await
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
            if let Some(Success { result, .. }) = self.tool(&line).await {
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
                && self.history.borrow().destroyed.iter().all(|it| it.until < began)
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

//! Backups, archives and exports across a failover. They run in both regions, and are read back
//! after the failback.

use super::claim::{Aftermath, Claim, known_from};
use super::results::Tool;
use super::run::Success;
use super::{DEFAULT, FOLLOW, PAUSE, RUNS_MAX, archive_of, archiver};
use crate::scenario::drill::check::SUCCESS_IS_WHOLE;
use crate::scenario::drill::clients::{PRELOADED, numbered};
use crate::scenario::drill::names::{EAST, Name, WEST};
use crate::scenario::drill::step::Step;
use crate::scenario::drill::{Drill, eventually};
use anyhow::{Context, Result, ensure};
use futures::future::join;
use serde_json::Value as Json;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};
use tokio::time::sleep;

/// A backup or an export that exited with 0.
struct Output {
    tool: Tool,
    region: Name,
    out: String,
    began: Duration,
    success: Success,
}

fn copier(tool: Tool, region: Name, out: &str) -> String {
    format!("{} --out {out} --namespace {DEFAULT} --cluster {region}", tool.command())
}

/// Asks what an archive would restore. A restore into a new namespace always warns of its settings.
fn dry_run(from: &str, home: Name) -> String {
    format!("restore --from {from} --in-place --dry-run --scratch . --cluster {home}")
}

impl Drill<'_> {
    /// Takes copies throughout. After the failback, each tool must work in each region.
    pub(super) async fn copy_across(&self, tools: &[Tool], loss: &[Step]) -> Result<()> {
        let is_over = Cell::new(false);
        let outage = async {
            let returned = self.lose_and_return(loss).await;
            is_over.set(true);
            returned
        };
        let (returned, mut outputs, of_west) = tokio::join!(
            outage,
            self.copy_until(&is_over, tools, EAST, PAUSE),
            self.copy_until(&is_over, tools, WEST, PAUSE * 3)
        );
        let returned = returned?;
        outputs.extend(of_west);
        self.await_healthy().await?;
        for region in [EAST, WEST] {
            for (number, tool) in tools.iter().enumerate() {
                outputs
                    .push(self.must_copy(*tool, region, format!("last-{region}-{number}")).await?);
            }
        }
        self.check_outputs(outputs, returned).await
    }

    /// The files of an exporter must end without the abandoned writes that they once had.
    pub(super) async fn follow_export_across(&self, loss: &[Step]) -> Result<()> {
        let out = |region: Name| format!("export-{region}");
        let exporter = |region: Name| {
            self.supervise(format!("{} {FOLLOW}", copier(Tool::JsonLines, region, &out(region))))
        };
        let outage = async {
            let data = self.dir.join(out(EAST)).join("data");
            eventually(async || data.read_dir()?.next().map(drop).context("no file was exported"))
                .await?;
            self.lose_and_return(loss).await
        };
        let returned = tokio::select! {
            returned = outage => returned?,
            _ = join(exporter(EAST), exporter(WEST)) => unreachable!("they run until dropped"),
        };
        let mut outputs = Vec::new();
        for region in [EAST, WEST] {
            outputs.push(self.must_copy(Tool::JsonLines, region, out(region)).await?);
        }
        self.check_outputs(outputs, returned).await
    }

    pub(super) async fn archive_across(&self, loss: &[Step]) -> Result<()> {
        let archivers = join(self.supervise(archiver(EAST)), self.supervise(archiver(WEST)));
        let outage = async {
            self.await_base(EAST).await?;
            self.await_base(WEST).await?;
            let before = self.now();
            self.begin_loss().await?;
            self.take_steps(loss, false).await?;
            self.check(SUCCESS_IS_WHOLE, self.archive_has_stopped().await);
            let returned = self.now();
            self.return_home().await?;
            self.check_archives(before, returned).await
        };
        tokio::select! {
            checked = outage => checked,
            _ = archivers => unreachable!("they run until dropped"),
        }
    }

    /// While east is away, its archive must not offer a time at which west was the home.
    async fn archive_has_stopped(&self) -> Result<()> {
        let offer = self.tool(&dry_run(&archive_of(EAST), WEST)).await;
        if let Some(offer) = offer.filter(|it| !it.warned) {
            let at = self.time_of(&offer.result["at"])?;
            let known = known_from(&self.history.borrow());
            ensure!(at <= known, "the archive of the lost east offers the state at {at:.1?}");
        }
        Ok(())
    }

    async fn check_archives(&self, before: Duration, returned: Duration) -> Result<()> {
        // After a gap, only times from the next base on can be restored.
        let failed_back = self.now();
        eventually(async || {
            let latest = self.repeat(&dry_run(&archive_of(EAST), EAST)).await?;
            ensure!(
                self.time_of(&latest.result["at"])? > failed_back,
                "east's archive has stopped"
            );
            Ok(())
        })
        .await?;
        let (away, after) = (returned - PAUSE, self.now());
        let aftermath = self.aftermath(returned).await?;
        let writes = &aftermath.history.writes;
        let abandoned = writes.iter().rfind(|it| aftermath.abandoned.contains(&it.key));
        let mut points =
            vec![(EAST, before), (EAST, away), (WEST, away), (EAST, after), (WEST, after)];
        points.extend(abandoned.map(|it| (EAST, it.at)));
        for (number, (region, at)) in points.into_iter().enumerate() {
            let time = humantime::format_rfc3339_millis(self.started_at() + at);
            let (from, began) = (format!("{} --at {time}", archive_of(region)), self.now());
            if region == WEST || at == after {
                self.repeat(&dry_run(&from, EAST)).await?;
            } else if self.tool(&dry_run(&from, EAST)).await.is_none_or(|it| it.warned) {
                continue;
            }
            let keys = self.restore_aside(&from, DEFAULT, &format!("point-{number}")).await?;
            let claim = Claim { region, began, complete_until: at, warned: false };
            self.check_claim(&from, claim, &keys, &aftermath);
        }
        Ok(())
    }

    /// Returns when east was brought back.
    async fn lose_and_return(&self, loss: &[Step]) -> Result<Duration> {
        self.begin_loss().await?;
        self.take_steps(loss, false).await?;
        let returned = self.now();
        self.return_home().await?;
        Ok(returned)
    }

    async fn copy_until(
        &self,
        is_over: &Cell<bool>,
        tools: &[Tool],
        region: Name,
        pause: Duration,
    ) -> Vec<Output> {
        let mut outputs = Vec::new();
        let runs = tools.iter().copied().cycle().take(RUNS_MAX).take_while(|_| !is_over.get());
        for (number, tool) in runs.enumerate() {
            let (out, began) = (format!("copy-{region}-{number}"), self.now());
            let success = self.tool(&copier(tool, region, &out)).await;
            outputs.extend(success.map(|success| Output { tool, region, out, began, success }));
            sleep(pause).await;
        }
        outputs
    }

    async fn must_copy(&self, tool: Tool, region: Name, out: String) -> Result<Output> {
        let began = self.now();
        let success = self.repeat(&copier(tool, region, &out)).await?;
        Ok(Output { tool, region, out, began, success })
    }

    async fn check_outputs(&self, outputs: Vec<Output>, returned: Duration) -> Result<()> {
        let aftermath = self.aftermath(returned).await?;
        for Output { tool, region, out, began, success: Success { result, warned } } in outputs {
            // An export's time holds even with a warning.
            let time = match tool {
                Tool::Backup if !warned => &result["bases"][0]["first_snapshot"],
                _ => &result["complete_until"],
            };
            if warned && time.is_null() {
                continue;
            }
            let claim = Claim { region, began, complete_until: self.time_of(time)?, warned };
            let keys = self.read_back(tool, &out, DEFAULT).await?;
            self.check_claim(&out, claim, &keys, &aftermath);
        }
        Ok(())
    }

    fn check_claim(&self, out: &str, claim: Claim, keys: &BTreeSet<String>, aftermath: &Aftermath) {
        let what = format!("`{out}` with {} keys and {claim:?}", keys.len());
        self.log(format!("read back {what}"));
        if !numbered(PRELOADED).iter().all(|key| keys.contains(key)) {
            self.violated(SUCCESS_IS_WHOLE, format!("{what}: it lacks preloaded keys"));
        }
        self.check(SUCCESS_IS_WHOLE, aftermath.check(claim, keys).context(what));
    }

    /// East must be the home again, so that it has every surviving write.
    async fn aftermath(&self, returned: Duration) -> Result<Aftermath> {
        let history = self.history.borrow().clone();
        let keys = history.writes.iter().map(|it| it.key.clone()).collect();
        let abandoned = BTreeSet::from_iter(self.missing(EAST, DEFAULT, keys).await?);
        self.log(format!("{} acknowledged writes were abandoned", abandoned.len()));
        Ok(Aftermath { history, abandoned, returned })
    }

    fn started_at(&self) -> SystemTime {
        SystemTime::now() - self.now()
    }

    /// Converts a time that a tool has printed to the time since the start of the drill.
    fn time_of(&self, stated: &Json) -> Result<Duration> {
        let time = humantime::parse_rfc3339(stated.as_str().context("the tool states no time")?)?;
        Ok(time.duration_since(self.started_at()).unwrap_or_default())
    }
}

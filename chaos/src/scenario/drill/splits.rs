//! Drills of `flotilla namespace split --all-clusters`.
//!
//! The first run of the command meets a second event. The drill then follows the remedies of status
//! and repeats the command. The additional checks:
//! * `advice_works`: one of 3 repetitions succeeds, and no staged or retired group is left.
//! * `success_is_whole`: every region then has the new number of partitions, and east is the home.
//! * `acked_survives`: with a strict home, no counter goes back.

pub(super) mod plan;

use super::check::{ADVICE_WORKS, SUCCESS_IS_WHOLE};
use super::names::EAST;
use super::step::SplitRun;
use super::{Drill, eventually};
use crate::scenario::split::command::SplitCommand;
use anyhow::{Context, Result, bail, ensure};
use std::time::{Duration, Instant};
use tokio::time::sleep;

const REPETITIONS_MAX: usize = 3;
/// How long the first run may continue after its steps. It is then killed, because the check of a
/// remedy assumes that nothing else moves the home.
const CONTINUE_MAX: Duration = Duration::from_secs(6);
const POLL_PERIOD: Duration = Duration::from_millis(100);

impl Drill<'_> {
    pub(super) async fn split_all_clusters(&self, run: &SplitRun) -> Result<()> {
        self.disturb_split(run).await?;
        if self.check(ADVICE_WORKS, self.repeat_split(run).await) {
            self.check(SUCCESS_IS_WHOLE, self.is_split(run).await);
            self.check(ADVICE_WORKS, eventually(async || self.has_no_staging().await).await);
        }
        Ok(())
    }

    async fn disturb_split(&self, run: &SplitRun) -> Result<()> {
        let mut command = self.start_split(run, Some(run.stop_at)).await?;
        self.log(format!("the command has reached {}", run.stop_at));
        if let Some(ms) = run.delay_ms {
            command.resume();
            sleep(Duration::from_millis(ms)).await;
        }
        match run.steps.split_first() {
            Some((event, later)) => {
                self.take_steps(std::slice::from_ref(event), true).await?;
                command.resume();
                self.take_steps(later, true).await?;
            }
            None => command.kill().await?,
        }
        let began = Instant::now();
        while command.is_running() && began.elapsed() < CONTINUE_MAX {
            sleep(POLL_PERIOD).await;
        }
        command.kill().await?;
        self.log(command.finish().await?.1);
        Ok(())
    }

    async fn repeat_split(&self, run: &SplitRun) -> Result<()> {
        for _ in 0..REPETITIONS_MAX {
            self.follow_remedies().await?;
            let (succeeded, ending) = self.start_split(run, None).await?.finish().await?;
            self.log(ending);
            if succeeded {
                return Ok(());
            }
        }
        bail!("the split failed {REPETITIONS_MAX} times, each time after the remedies")
    }

    async fn start_split(&self, run: &SplitRun, stop_at: Option<&str>) -> Result<SplitCommand> {
        let flags = format!("--partitions {} --all-clusters --yes --timeout 20s", run.partitions);
        self.log(format!("$ flotilla namespace split {} {flags}", run.namespace));
        let log = self.dir.join("split.log");
        SplitCommand::start(self.machines()?, run.namespace, &flags, stop_at, &log).await
    }

    async fn is_split(&self, run: &SplitRun) -> Result<()> {
        let SplitRun { namespace, partitions, .. } = *run;
        for region in self.plan.regions {
            let map = self.machines()?.cluster_map(region).await?;
            let info = map.namespace_named(namespace);
            let info = info.with_context(|| format!("{region} lacks `{namespace}`"))?;
            let (declared, groups) = (info.spec.partitions, map.groups_of(info.id).count());
            ensure!(
                declared == partitions && groups == partitions as usize,
                "{region} has {declared} partitions in {groups} groups, not {partitions}"
            );
            self.has_preloaded(region, namespace).await?;
        }
        if run.returns_home {
            self.is_home(EAST, namespace).await.context("the home has not returned")?;
        }
        Ok(())
    }

    async fn has_no_staging(&self) -> Result<()> {
        for region in self.plan.regions {
            let map = self.machines()?.cluster_map(region).await?;
            if let Some(left) = map.namespaces.iter().find(|it| it.is_staging()) {
                bail!("{region} still has `{}` after the split", left.spec.name);
            }
        }
        Ok(())
    }
}

//! Tools that write across a failover. The job of each is to give the keys `job:N` one value.
//!
//! After exit code 0 without a warning, a tool's 2,000 keys must have their value in the new home,
//! and in both regions after the failback.
//!
//! A writer that failed is repeated at the current home: a file import with `--restart` and
//! `cut-off apply` with `--retry-uncertain`, if one plain repeat is not enough. Once east has
//! rejoined, a restore in place is rolled back there, and a rebuild is repeated once more.

use super::DEFAULT;
use super::run::OUTAGE_TIME;
use crate::model::cut_off;
use crate::scenario::drill::automatic::FAILBACK;
use crate::scenario::drill::check::SUCCESS_IS_WHOLE;
use crate::scenario::drill::clients::{KEYS, numbered};
use crate::scenario::drill::names::{EAST, Name, WEST};
use crate::scenario::drill::step::Step;
use crate::scenario::drill::{Drill, WAIT_MAX, eventually};
use anyhow::{Context, Result, ensure};
use flotilla_topology::api::LinkState;
use flotilla_topology::ids::Role;
use std::time::Duration;
use tokio::time::sleep;

pub(super) const JOB: &str = "job";
/// A number, so that an increment that is applied twice shows.
pub(super) const VALUE: &str = "7";
/// How many keys are polled for a tool's first write, and how often.
const SAMPLE: usize = 32;
const POLL_PERIOD: Duration = Duration::from_millis(2);

/// A tool's command, and those that the manual names if it fails or warns.
pub(super) struct Lines<'a> {
    pub first: &'a str,
    /// Tried once before `again`.
    pub resume: Option<&'a str>,
    /// Must succeed.
    pub again: &'a str,
    /// Ends what the first run has left unfinished in east.
    pub after_rejoin: Option<&'a str>,
}

impl Drill<'_> {
    pub(super) async fn restore_across(&self, loss: &[Step]) -> Result<()> {
        self.back_up_and_delete_jobs().await?;
        let restore = format!("restore --from jobs --in-place --prefix {JOB}: --scratch .");
        let [first, again] = [EAST, WEST].map(|home| format!("{restore} --cluster {home}"));
        let rollback = format!("restore --rollback --cluster {EAST}");
        let lines =
            Lines { first: &first, resume: None, again: &again, after_rejoin: Some(&rollback) };
        self.write_across(lines, loss).await
    }

    /// The clients keep writing, so the rebuild needs `--force`.
    pub(super) async fn rebuild_across(&self, loss: &[Step]) -> Result<()> {
        self.back_up_and_delete_jobs().await?;
        let rebuild = "restore --from jobs --rebuild --force --scratch .";
        let lines =
            Lines { first: rebuild, resume: None, again: rebuild, after_rejoin: Some(rebuild) };
        self.write_across(lines, loss).await
    }

    /// A first failover cuts the writes off, and they are applied across a second one.
    pub(super) async fn apply_across(&self, loss: &[Step]) -> Result<()> {
        self.take_steps(&[Step::LoseHome, Step::Cut(EAST)], false).await?;
        self.write_jobs().await?;
        self.await_takeover().await?;
        self.return_home().await?;
        // This waits until a failover could happen again.
        self.make_automatic(false).await?;
        self.await_jobs(None).await?;
        let pd = self.members(EAST).into_iter().find(|it| it.role == Role::Pd).context("no PD")?;
        let folder = self.machines()?.data_dir(&pd.name).join("cut-off");
        let files = cut_off::files(&[folder])?;
        ensure!(!files.is_empty(), "east has no cut-off file");
        let saved = files.iter().map(std::fs::read_to_string).collect::<Result<String, _>>()?;
        // The clients' writes stay abandoned, because west has reused their counter values.
        let key = format!("\"key\":\"{JOB}:");
        let jobs: String = saved.split_inclusive('\n').filter(|it| it.contains(&key)).collect();
        std::fs::write(self.dir.join("jobs.jsonl"), jobs)?;
        let apply = "cut-off apply jobs.jsonl";
        let again = format!("{apply} --retry-uncertain");
        let lines = Lines { first: apply, resume: Some(apply), again: &again, after_rejoin: None };
        self.write_across(lines, loss).await
    }

    /// Runs a tool as east is lost. If it fails or warns, repeats it while west is the home.
    pub(super) async fn write_across(&self, lines: Lines<'_>, loss: &[Step]) -> Result<()> {
        self.begin_loss().await?;
        let outage = async {
            self.take_steps(loss, false).await?;
            self.start(EAST).await
        };
        let (started, success) = tokio::join!(outage, self.tool_within(lines.first, OUTAGE_TIME));
        started?;
        if success.is_none_or(|it| it.warned) {
            self.finish_job(&lines).await?;
        }
        self.check(SUCCESS_IS_WHOLE, self.has_jobs(WEST, Some(VALUE)).await);
        self.await_standby().await?;
        self.must_run(FAILBACK).await?;
        self.check(SUCCESS_IS_WHOLE, self.await_jobs(Some(VALUE)).await);
        Ok(())
    }

    async fn finish_job(&self, lines: &Lines<'_>) -> Result<()> {
        let resumed = match lines.resume {
            Some(line) => self.tool(line).await,
            None => None,
        };
        if resumed.is_none_or(|it| it.warned) {
            self.repeat(lines.again).await?;
        }
        if let Some(line) = lines.after_rejoin {
            eventually(async || self.has_rejoined().await).await?;
            self.repeat(line).await?;
        }
        Ok(())
    }

    /// Status cannot tell, because an unfinished restore keeps it unhealthy.
    async fn has_rejoined(&self) -> Result<()> {
        let links = self.world.links().await;
        let live = links.iter().filter(|it| it.wanted > 0 && it.is_all(LinkState::Live)).count();
        ensure!(live == self.plan.regions.len(), "east has not rejoined: {links:?}");
        Ok(())
    }

    pub(crate) async fn await_tool_write(&self) -> Result<()> {
        let (jobs, deadline) = (numbered(JOB), self.now() + WAIT_MAX);
        while self.missing(EAST, DEFAULT, jobs[..SAMPLE].to_vec()).await?.len() == SAMPLE {
            ensure!(self.now() < deadline, "the tool has written nothing for {WAIT_MAX:?}");
            sleep(POLL_PERIOD).await;
        }
        Ok(())
    }

    async fn write_jobs(&self) -> Result<()> {
        let jobs = numbered(JOB);
        let writes: Vec<[&str; 3]> = jobs.iter().map(|key| ["INCRBY", key, VALUE]).collect();
        self.send(EAST, DEFAULT, &writes).await.map(drop)
    }

    async fn back_up_and_delete_jobs(&self) -> Result<()> {
        self.write_jobs().await?;
        self.must_run(&format!("backup --out jobs --namespace {DEFAULT} --cluster {EAST}")).await?;
        let jobs = numbered(JOB);
        let deletes: Vec<[&str; 2]> = jobs.iter().map(|key| ["DEL", key]).collect();
        self.send(EAST, DEFAULT, &deletes).await?;
        self.await_jobs(None).await
    }

    /// Waits until every key has this value, or is missing, in both regions.
    pub(super) async fn await_jobs(&self, value: Option<&str>) -> Result<()> {
        eventually(async || self.has_jobs(EAST, value).await).await?;
        eventually(async || self.has_jobs(WEST, value).await).await
    }

    async fn has_jobs(&self, region: Name, value: Option<&str>) -> Result<()> {
        let jobs = numbered(JOB);
        let reads: Vec<[&str; 2]> = jobs.iter().map(|key| ["GET", key]).collect();
        let replies = self.send(region, DEFAULT, &reads).await?;
        let wrong = Vec::from_iter(
            jobs.iter().zip(replies).filter(|(_, it)| it.text().as_deref() != value),
        );
        let (count, first) = (wrong.len(), wrong.first());
        ensure!(
            count == 0,
            "{count} of {KEYS} keys in {region} are not {value:?}, first {first:?}"
        );
        Ok(())
    }
}

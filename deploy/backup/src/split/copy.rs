//! Copies all parents in rounds, and then pauses the namespace for the swap.

use super::Event;
use super::pace::{Next, Pace, Round};
use super::parent::{Parent, Setback, Shared, all};
use super::staging::{Stage, Staging, await_pd};
use super::stop::stop_at;
use crate::cluster::{GROUPS_AT_ONCE, groups_of, unexpected};
use crate::error::Error;
use flotilla_base::backoff::Backoff;
use flotilla_topology::api::{ClusterMap, SplitRequest};
use flotilla_topology::ids::Epoch;
use flotilla_topology::units::format_size;
use std::time::{Duration, Instant};

/// Parents whose rows are copied at the same time. Each has about 16 MiB in memory.
const COPIES_AT_ONCE: usize = 4;
/// Parents whose last entries are copied at the same time.
const TAILS_AT_ONCE: usize = 64;
/// Rounds in a row that may fail because a node has.
const FAILED_ROUNDS_MAX: u32 = 4;
/// Pauses that may end without a swap.
const PAUSES_MAX: u32 = 10;
/// The time that clients get between two pauses.
const BETWEEN_PAUSES: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(8));
/// The time for nodes to learn of a pause, and so to stop redirecting cluster clients.
const NOTICE_TIME: Duration = Duration::from_millis(40);
/// How often the operator and PD get the progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// How a pause has ended.
enum PauseEnd {
    Swapped { began: Instant },
    Resumed(String),
}

/// One run of the command on one staging namespace.
pub(super) struct Copier<'a> {
    pub(super) shared: &'a Shared<'a>,
    pub(super) staging: Staging<'a>,
    pub(super) force: bool,
    pub(super) notify: &'a dyn Fn(Event<'_>),
}

impl Copier<'_> {
    /// Copies until PD has swapped the groups. Returns when the last pause began.
    pub(super) async fn run(&self, map: &ClusterMap) -> Result<Instant, Setback> {
        let mut parents = tokio::select! {
            parents = self.begin(map) => parents?,
            replaced = self.shared.cluster.watch() => return Err(replaced.into()),
        };
        // No earlier run can seal a child now, but it may have sealed all of them. A batch would
        // unseal one, so that run's pause has to end first.
        if matches!(self.staging.end_pause().await?, Stage::Swapped | Stage::Dropped) {
            return Err(Setback::Superseded);
        }
        tokio::select! {
            swapped = self.copy_and_swap(&mut parents) => swapped,
            () = self.report_until_dropped() => Err(Setback::Superseded),
            replaced = self.shared.cluster.watch() => Err(replaced.into()),
        }
    }

    async fn begin(&self, map: &ClusterMap) -> Result<Vec<Parent<'_>>, Setback> {
        let staged = groups_of(map, map.namespace(self.staging.id).ok_or_else(unexpected)?);
        let sizes =
            self.shared.cluster.recent_status().map(|it| it.facts.groups).unwrap_or_default();
        let begun = map.groups_of(self.staging.target).map(|info| {
            let bytes = sizes.iter().find(|it| it.group == info.id).map_or(0, |it| it.bytes);
            Parent::begin(self.shared, (info, bytes), (&staged[..], map.epoch))
        });
        all(GROUPS_AT_ONCE, begun).await
    }

    async fn report_until_dropped(&self) {
        let began = Instant::now();
        loop {
            let progress = self.shared.estimate.borrow().progress(began.elapsed());
            let bytes = self.shared.estimate.borrow().copied();
            (self.notify)(Event::Copied { progress, bytes });
            if self.staging.report(progress).await == Ok(Stage::Dropped) {
                return;
            }
            tokio::time::sleep(REPORT_INTERVAL).await;
        }
    }

    async fn copy_and_swap(&self, parents: &mut [Parent<'_>]) -> Result<Instant, Setback> {
        let (mut pauses, mut backoff) = (0, BETWEEN_PAUSES);
        loop {
            self.catch_up(parents).await?;
            let why = match self.try_swap(parents).await? {
                PauseEnd::Swapped { began } => return Ok(began),
                PauseEnd::Resumed(why) => why,
            };
            pauses += 1;
            if pauses == PAUSES_MAX {
                let line =
                    format!("{PAUSES_MAX} pauses ended without a swap, the last because {why}");
                return Err(Error::Refused(line).into());
            }
            (self.notify)(Event::Delayed(&format!("trying the pause again, because {why}")));
            tokio::time::sleep(backoff.next_pause()).await;
        }
    }

    /// Runs rounds until all rows are copied and little of the log is left.
    async fn catch_up(&self, parents: &mut [Parent<'_>]) -> Result<(), Setback> {
        let (mut pace, mut failures) = (Pace::default(), 0);
        let (mut at_once, mut next) = (COPIES_AT_ONCE, Next::Round);
        while next == Next::Round {
            let began = Instant::now();
            let turns = match all(at_once, parents.iter_mut().map(|it| it.turn())).await {
                Err(Setback::Failed(Error::Unreachable(why))) if failures < FAILED_ROUNDS_MAX => {
                    failures += 1;
                    (self.notify)(Event::Delayed(&format!("{why}; trying again")));
                    continue;
                }
                turns => turns?,
            };
            let round = Round {
                copied_rows: turns.iter().any(|it| it.copied_rows),
                log_bytes: turns.iter().map(|it| it.log_bytes).sum(),
                replay: turns.iter().map(|it| it.replay).max().unwrap_or_default(),
            };
            (failures, next) = (0, pace.after(round, began.elapsed()));
            if next == Next::GiveUp {
                let behind = format_size(round.log_bytes);
                return Err(Setback::Failed(Error::Refused(format!(
                    "clients write faster than the split copies, and it stays {behind} behind: \
                     lower the write rate, or run this command closer to the nodes"
                ))));
            }
            // The first round after the rows still has a long log to replay.
            at_once = if round.copied_rows { COPIES_AT_ONCE } else { TAILS_AT_ONCE };
            stop_at("copying").await;
        }
        Ok(())
    }

    async fn try_swap(&self, parents: &mut [Parent<'_>]) -> Result<PauseEnd, Setback> {
        let (pd, staging, force) = (&self.staging, self.staging.id, self.force);
        let attempt = match pd.ask(SplitRequest::Pause { staging, force }).await {
            Ok(Stage::Pausing(attempt)) => attempt,
            Ok(Stage::Copying) => return Ok(PauseEnd::Resumed("PD did not begin it".to_owned())),
            Ok(Stage::Swapped | Stage::Dropped) => return Err(Setback::Superseded),
            // The log grows until PD is back, so another round comes first.
            Err(Error::Unreachable(why)) => {
                pd.end_pause().await?;
                return Ok(PauseEnd::Resumed(why));
            }
            Err(error) => return Err(error.into()),
        };
        let began = Instant::now();
        let mut done = freeze_and_seal(parents, attempt).await;
        if done.is_ok() {
            match await_pd(|| pd.ask(SplitRequest::Swap { staging, attempt })).await {
                Ok(Stage::Swapped) => return Ok(PauseEnd::Swapped { began }),
                Ok(_) => {}
                Err(error @ Error::Unreachable(_)) => return Err(error.into()),
                Err(error) => done = Err(error.into()),
            }
        }
        match (pd.resume(attempt).await?, done) {
            (Stage::Swapped, _) => Ok(PauseEnd::Swapped { began }),
            (Stage::Dropped, _) => Err(Setback::Superseded),
            // If another run has the children, the next round shows that.
            (_, Ok(()) | Err(Setback::Superseded)) => {
                Ok(PauseEnd::Resumed("PD ended it before the last writes were copied".to_owned()))
            }
            (_, Err(Setback::Failed(Error::Unreachable(why)))) => Ok(PauseEnd::Resumed(why)),
            (_, Err(setback)) => Err(setback),
        }
    }
}

async fn freeze_and_seal(parents: &mut [Parent<'_>], attempt: Epoch) -> Result<(), Setback> {
    stop_at("paused").await;
    tokio::time::sleep(NOTICE_TIME).await;
    all(parents.len(), parents.iter_mut().map(|it| it.freeze(attempt))).await?;
    stop_at("frozen").await;
    all(TAILS_AT_ONCE, parents.iter_mut().map(|it| it.seal(attempt))).await?;
    stop_at("sealed").await;
    Ok(())
}

//! Copies all parents in rounds, and then pauses the namespace for the swap.

mod pause;

use super::Event;
use super::pace::{Next, Pace, Round};
use super::parent::{Parent, Setback, Shared, all};
use super::staging::{Stage, Staging};
use super::waiting::Waiting;
use flotilla_backup::Error;
use flotilla_backup::cluster::{GROUPS_AT_ONCE, groups_of, unexpected};
use flotilla_base::backoff::Backoff;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::units::format_size;
use pause::PauseEnd;
use std::time::{Duration, Instant};

/// Parents whose last entries are copied at the same time.
const TAILS_AT_ONCE: usize = 64;
/// Rounds in a row that may fail because a node has.
const FAILED_ROUNDS_MAX: u32 = 4;
/// Pauses that may end without a swap.
const PAUSES_MAX: u32 = 10;
/// The time that clients get between two pauses.
const BETWEEN_PAUSES: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(6));
/// A synced namespace adds a random time up to this, because two clusters that are frozen at once
/// block each other's drain. It is longer than such a pause.
const JITTER_MAX: Duration = Duration::from_secs(2);
/// The time between two rounds while PD puts the pause off.
const WAITING_INTERVAL: Duration = Duration::from_millis(500);
/// How often the operator and PD get the progress.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// One run of the command on one staging namespace.
pub(super) struct Copier<'a> {
    pub(super) shared: &'a Shared<'a>,
    pub(super) staging: Staging<'a>,
    pub(super) force: bool,
    pub(super) is_synced: bool,
    pub(super) wait_limit: Duration,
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
        let parents = map.groups_of(self.staging.target);
        let begun = parents.map(|info| Parent::begin(self.shared, info, (&staged[..], map.epoch)));
        all(GROUPS_AT_ONCE, begun).await
    }

    async fn report_until_dropped(&self) {
        let began = Instant::now();
        loop {
            let progress = self.shared.show_progress(began, self.notify);
            if self.staging.report(progress).await == Ok(Stage::Dropped) {
                return;
            }
            tokio::time::sleep(REPORT_INTERVAL).await;
        }
    }

    async fn copy_and_swap(&self, parents: &mut [Parent<'_>]) -> Result<Instant, Setback> {
        let (mut pauses, mut backoff) = (0, BETWEEN_PAUSES);
        let mut waiting = Waiting::new(self.wait_limit);
        loop {
            self.catch_up(parents).await?;
            let why = match self.try_swap(parents).await? {
                PauseEnd::Swapped { began } => return Ok(began),
                PauseEnd::Resumed(why) => why,
                PauseEnd::PutOff(reasons) => {
                    for reason in waiting.note(reasons, Instant::now())? {
                        (self.notify)(Event::Delayed(&reason));
                    }
                    tokio::time::sleep(WAITING_INTERVAL).await;
                    continue;
                }
            };
            waiting.suspend();
            pauses += 1;
            if pauses == PAUSES_MAX {
                let line =
                    format!("{PAUSES_MAX} pauses ended without a swap, the last because {why}");
                return Err(Error::Refused(line).into());
            }
            (self.notify)(Event::Delayed(&format!("trying the pause again, because {why}")));
            let jitter = JITTER_MAX.mul_f64(if self.is_synced { rand::random() } else { 0.0 });
            tokio::time::sleep(backoff.next_pause() + jitter).await;
        }
    }

    /// Runs rounds until all rows are copied and little of the log is left.
    async fn catch_up(&self, parents: &mut [Parent<'_>]) -> Result<(), Setback> {
        let (mut pace, mut failures) = (Pace::default(), 0);
        let (mut copies_rows, mut next) = (true, Next::Round);
        while next == Next::Round {
            let began = Instant::now();
            let turns = match copies_rows {
                true => all(parents.len(), parents.iter_mut().map(|it| it.limited_turn())).await,
                false => all(TAILS_AT_ONCE, parents.iter_mut().map(|it| it.turn())).await,
            };
            let turns = match turns {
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
                let writers = if self.is_synced { "clients and peers" } else { "clients" };
                return Err(Setback::Failed(Error::Refused(format!(
                    "{writers} write faster than the split copies, and it stays {behind} behind: \
                     lower the write rate, or run this command closer to the nodes"
                ))));
            }
            // The first round after the rows still has a long log to replay.
            copies_rows = round.copied_rows;
            self.shared.stop_at("copying").await;
        }
        Ok(())
    }
}

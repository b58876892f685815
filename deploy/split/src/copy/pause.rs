//! One pause of the namespace: freezes the parents, seals the children, waits until the peers have
//! the parents' last writes (the *drain*), and has PD swap the groups.

use super::{Copier, TAILS_AT_ONCE};
use crate::Event;
use crate::parent::{Parent, Setback, all, step};
use crate::staging::{Stage, await_pd};
use flotilla_backup::Error;
use flotilla_backup::cluster::{Cluster, PauseAnswer};
use flotilla_backup::log::GROUP_TIMEOUT;
use flotilla_group::messages::backup::{Answer, Call};
use flotilla_group::messages::split::SplitStep;
use flotilla_topology::api::SplitRequest;
use flotilla_topology::ids::{Epoch, GroupId};
use flotilla_topology::stamp::Hlc;
use futures::future::{self, Either};
use std::pin::pin;
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// The longest that a pause waits for the nodes to learn of it.
const NOTICE_TIME_MAX: Duration = Duration::from_millis(150);
/// How long the drain may go on once the children are sealed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a parent that did not freeze gets to show that it has a leader.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(1);

/// What has become of a request for a pause.
pub(super) enum PauseEnd {
    Swapped {
        began: Instant,
    },
    Resumed(String),
    /// PD has not begun it, because it waits for these conditions.
    PutOff(Vec<String>),
}

/// Waits until the live nodes know of a pause, and so have stopped redirecting cluster clients. A
/// node that has already seen the swap could send those back.
async fn await_notice(cluster: &Cluster, attempt: Epoch) {
    let map = cluster.map();
    let asked = map.nodes.iter().filter(|node| node.alive).map(async |node| {
        // A node that does not confirm it, such as one of 0.5.0, gets all the time.
        if !matches!(cluster.call(&node.name, &Call::AwaitMap(attempt)).await, Ok(Answer::Done)) {
            future::pending::<()>().await;
        }
    });
    let _ = timeout(NOTICE_TIME_MAX, future::join_all(asked)).await;
}

impl Copier<'_> {
    pub(super) async fn try_swap(&self, parents: &mut [Parent<'_>]) -> Result<PauseEnd, Setback> {
        let pd = &self.staging;
        match pd.cluster.pause_split(pd.name, pd.id, self.force).await {
            Ok(PauseAnswer::Waits(reasons)) => Ok(PauseEnd::PutOff(reasons)),
            Ok(PauseAnswer::Map(map)) => match pd.stage_in(&map) {
                Stage::Pausing(attempt) => self.swap_or_resume(parents, attempt).await,
                Stage::Copying => Ok(PauseEnd::Resumed("PD did not begin it".to_owned())),
                Stage::Swapped | Stage::Dropped => Err(Setback::Superseded),
            },
            // The log grows until PD is back, so another round comes first.
            Err(Error::Unreachable(why)) => {
                pd.end_pause().await?;
                Ok(PauseEnd::Resumed(why))
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn swap_or_resume(
        &self,
        parents: &mut [Parent<'_>],
        attempt: Epoch,
    ) -> Result<PauseEnd, Setback> {
        let (pd, staging, began) = (&self.staging, self.staging.id, Instant::now());
        self.shared.stop_at("paused").await;
        await_notice(self.shared.cluster, attempt).await;
        // Only PD can thaw a parent, so none freezes unless PD still answers.
        let answer = pd.stage_now().await;
        if answer != Ok(Stage::Pausing(attempt)) {
            let why = match answer {
                Ok(_) => "PD ended it before any group froze",
                Err(_) => {
                    (self.notify)(Event::Delayed("waiting for PD, while the old groups serve"));
                    "PD did not answer"
                }
            };
            return match pd.resume(attempt).await? {
                Stage::Swapped | Stage::Dropped => Err(Setback::Superseded),
                Stage::Copying | Stage::Pausing(_) => Ok(PauseEnd::Resumed(why.to_owned())),
            };
        }
        let mut done = self.prepare_swap(parents, attempt).await;
        if done.is_ok() {
            match self.ask_while_frozen(SplitRequest::Swap { staging, attempt }).await {
                Ok(Stage::Swapped) => return Ok(PauseEnd::Swapped { began }),
                Ok(_) => {}
                Err(error @ Error::Unreachable(_)) => return Err(error.into()),
                Err(error) => done = Err(error.into()),
            }
        }
        match (self.ask_while_frozen(SplitRequest::Resume { staging, attempt }).await?, done) {
            (Stage::Swapped, _) => Ok(PauseEnd::Swapped { began }),
            (Stage::Dropped, _) => Err(Setback::Superseded),
            // If another run has the children, the next round shows that.
            (_, Ok(()) | Err(Setback::Superseded)) => {
                Ok(PauseEnd::Resumed("PD ended it before the last writes were copied".to_owned()))
            }
            (_, Err(Setback::NotFrozen(group))) => {
                Ok(PauseEnd::Resumed(self.why_not_frozen(group).await))
            }
            (_, Err(Setback::Failed(Error::Unreachable(why)))) => Ok(PauseEnd::Resumed(why)),
            (_, Err(setback)) => Err(setback),
        }
    }

    /// Sends a request that ends the pause, and says what is at stake if PD does not answer.
    async fn ask_while_frozen(&self, request: SplitRequest) -> Result<Stage, Error> {
        let (pd, name) = (&self.staging, self.staging.name);
        let stake = format!("`{name}` serves nothing until a PD is back to end the pause");
        match pd.ask(request).await {
            Err(Error::Unreachable(why)) => {
                (self.notify)(Event::Delayed(&format!("{stake}: {why}")))
            }
            answer => return answer,
        }
        await_pd(|| pd.ask(request)).await.map_err(|error| match error {
            Error::Unreachable(why) => Error::Unreachable(format!("{stake}: {why}")),
            other => other,
        })
    }

    async fn prepare_swap(
        &self,
        parents: &mut [Parent<'_>],
        attempt: Epoch,
    ) -> Result<(), Setback> {
        let (shared, count) = (self.shared, parents.len());
        all(count, parents.iter_mut().map(|it| it.freeze(attempt))).await?;
        shared.stop_at("frozen").await;
        let synced = Vec::from_iter(parents.iter().filter_map(|it| it.last_timestamp()));
        let drains = all(count, synced.into_iter().map(|it| drain(shared.cluster, it)));
        let seals = all(TAILS_AT_ONCE, parents.iter_mut().map(|it| it.seal(attempt)));
        seal_and_drain(seals, drains, DRAIN_TIMEOUT).await?;
        shared.stop_at("sealed").await;
        Ok(())
    }

    /// A busy leader gives the same answer as a follower, so this asks again after the pause.
    async fn why_not_frozen(&self, group: GroupId) -> String {
        let inspected = step(self.shared.cluster, group, SplitStep::Inspect, GROUP_TIMEOUT);
        let why = match timeout(DIAGNOSIS_TIMEOUT, inspected).await {
            Ok(Ok(_)) if self.is_synced => {
                "it may be busy with a large command, a full sync, a repair, or a change of its \
                 leader, home or peers"
            }
            Ok(Ok(_)) => "it may be busy with a large command, a repair or an election",
            Ok(Err(_)) | Err(_) => "it has no leader that answers",
        };
        format!("group {group} did not freeze: {why}")
    }
}

/// Waits until the peers have acknowledged a parent's last timestamp.
async fn drain(cluster: &Cluster, (group, frozen): (GroupId, Hlc)) -> Result<(), Setback> {
    match step(cluster, group, SplitStep::Drain { frozen }, DRAIN_TIMEOUT).await {
        Err(Setback::Failed(Error::Unreachable(_))) => Err(not_drained()),
        drained => drained.map(drop),
    }
}

fn not_drained() -> Setback {
    let why = "the peers did not acknowledge the last writes in time: a link may lag or be down \
               (see `flotilla lag`), or a peer may be paused for its own split";
    Error::Unreachable(why.to_owned()).into()
}

/// Runs both until one fails. The drains may take `grace` longer than the seals.
async fn seal_and_drain<T>(
    seals: impl Future<Output = Result<T, Setback>>,
    drains: impl Future<Output = Result<T, Setback>>,
    grace: Duration,
) -> Result<T, Setback> {
    let (seals, drains) = (pin!(seals), pin!(drains));
    match future::select(drains, seals).await {
        Either::Left((drained, seals)) => {
            drained?;
            seals.await
        }
        Either::Right((sealed, drains)) => {
            sealed?;
            timeout(grace, drains).await.map_err(|_| not_drained())?
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Error, Setback, seal_and_drain};
    use futures::future::{err, ok, pending};

    #[tokio::test]
    async fn a_swap_needs_the_seals_and_the_drains_and_a_failure_ends_both() {
        let (grace, failed) = (Duration::ZERO, || err::<(), _>(Setback::Superseded));
        assert!(seal_and_drain(ok(()), ok(()), grace).await.is_ok());
        let stuck = seal_and_drain(ok(()), pending(), grace).await;
        assert!(matches!(stuck, Err(Setback::Failed(Error::Unreachable(_)))));
        assert!(seal_and_drain(failed(), ok(()), grace).await.is_err());
        assert!(seal_and_drain(failed(), pending(), Duration::MAX).await.is_err());
        assert!(seal_and_drain(pending(), failed(), grace).await.is_err());
    }
}

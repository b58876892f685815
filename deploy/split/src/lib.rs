//! Splits a namespace: copies the rows and logs of its groups, the *parents*, to new groups, the
//! *children*, and has PD swap them. See `docs/internals/splits.md`.
//!
//! All state is in PD and in the groups, so the command may be killed at any time. A later run
//! takes the children over, and an earlier one that is still alive then ends with an error.
//!
//! This crate is internal to Flotilla: its API may change in any release.

mod copy;
mod estimate;
mod feed;
mod opening;
mod pace;
mod parent;
mod refill;
mod staging;
mod stop;
mod waiting;

pub use stop::stop_at;

use copy::Copier;
use flotilla_backup::cluster::{Cluster, LEADER_TIMEOUT, unexpected};
use flotilla_backup::{Error, Result};
use flotilla_group::messages::backup::{Answer, Position, Step};
use flotilla_group::messages::split::{CopyCheckpoint, SplitStep};
use flotilla_topology::api::{
    ClusterMap, OperationState, SchedulePlan, SplitProgress, SplitRequest,
};
use flotilla_topology::ids::{GroupId, NamespaceId};
use flotilla_topology::policy::SplitPhase;
use parent::{Setback, Shared};
use staging::{Stage, Staging, await_pd};
use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often one command starts a copy from nothing.
const STARTS_MAX: u32 = 3;
/// How often it takes the children back from a command that has started at the same time.
const CONTESTS_MAX: u32 = 3;
/// How long a split waits for PD to delete the old groups of the previous one.
const EARLIER_SPLIT_TIMEOUT: Duration = Duration::from_secs(120);
const MAP_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The default of [`Splitter::wait_limit`].
const WAIT_LIMIT: Duration = Duration::from_secs(600);
/// How long an interrupted command tries to end its pause. PD also ends it by itself.
const INTERRUPT_TIMEOUT: Duration = Duration::from_secs(2);

/// What the operator is shown meanwhile.
#[derive(Debug, Clone, Copy)]
pub enum Event<'a> {
    /// PD has accepted the split with this plan.
    Started(&'a [String]),
    /// So many bytes of rows are copied.
    Copied { progress: SplitProgress, bytes: u64 },
    /// Why the split takes longer.
    Delayed(&'a str),
}

/// A finished split.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Finished {
    /// Whether the groups had not been swapped before this command, or it has refilled one.
    pub changed: bool,
    /// PD's description.
    pub plan: Vec<String>,
    /// The bytes of the copied rows, including those of earlier runs.
    pub bytes: u64,
    /// The time from the start of the last pause until all children were seen to serve; `None`
    /// if another run made the swap.
    pub pause: Option<Duration>,
}

/// The split of one namespace.
pub struct Splitter<'a> {
    cluster: &'a Cluster,
    name: &'a str,
    partitions: u32,
    force: bool,
    wait_limit: Duration,
    all_clusters: bool,
    staging: Cell<Option<Staging<'a>>>,
    is_swapped: Cell<bool>,
    needs_refill: Cell<bool>,
}

impl<'a> Splitter<'a> {
    /// `force` accepts that commands have recently mixed slots.
    pub fn new(cluster: &'a Cluster, name: &'a str, partitions: u32, force: bool) -> Splitter<'a> {
        let (staging, is_swapped, needs_refill) = Default::default();
        let wait_limit = WAIT_LIMIT;
        Splitter {
            cluster,
            name,
            partitions,
            force,
            wait_limit,
            all_clusters: false,
            staging,
            is_swapped,
            needs_refill,
        }
    }

    /// Limits how long a finished copy waits until its peers and links allow the swap.
    pub fn wait_limit(self, wait_limit: Duration) -> Splitter<'a> {
        Splitter { wait_limit, ..self }
    }

    /// Whether this is a step of `--all-clusters`, which needs other advice.
    pub fn all_clusters(self, all_clusters: bool) -> Splitter<'a> {
        Splitter { all_clusters, ..self }
    }

    /// Starts or resumes the split, and returns when the new groups serve.
    pub async fn run(&self, notify: &dyn Fn(Event<'_>)) -> Result<Finished> {
        self.await_earlier_split(notify).await?;
        let (cluster, name, force) = (self.cluster, self.name, self.force);
        let (mut finished, mut starts, mut contests) = (Finished::default(), 0, 0);
        let (children, paused) = loop {
            let plan = self.ask(SplitRequest::Start { partitions: self.partitions, force }).await?;
            notify(Event::Started(&plan.lines));
            finished.plan = plan.lines;
            let map = self.fetch_map().await?;
            let target = map.namespace_named(name).ok_or_else(|| self.cancelled())?;
            if target.spec.partitions == self.partitions {
                break (ids_of(&map, target.id), None);
            }
            let info = map.split_of(target.id).map(|(info, _)| info);
            let info = info.filter(|it| it.spec.partitions == self.partitions);
            let id = info.ok_or_else(|| self.cancelled())?.id;
            let children = ids_of(&map, id);
            let child = *children.first().ok_or_else(unexpected)?;
            let staging = Staging { cluster, name, target: target.id, id, child };
            self.staging.set(Some(staging));
            let shared = Shared::new(cluster, target.options.routing);
            let (is_synced, wait_limit) = (target.spec.synced, self.wait_limit);
            let copier = Copier { shared: &shared, staging, force, is_synced, wait_limit, notify };
            let copied = Box::pin(copier.run(&map)).await;
            (finished.changed, finished.bytes) = (true, shared.estimate.borrow().copied());
            let why = match copied {
                Ok(paused) => break (children, Some(paused)),
                Err(Setback::Superseded)
                    if contests < CONTESTS_MAX && has_won(&shared, staging).await =>
                {
                    contests += 1;
                    continue;
                }
                Err(setback) => self.reason_to_start_over(staging, plan.operation, setback).await?,
            };
            let Some(why) = why else { break (children, None) };
            starts += 1;
            if starts == STARTS_MAX {
                return Err(Error::Refused(format!(
                    "the split has failed {STARTS_MAX} times, and `{name}` is unchanged: {why}"
                )));
            }
            notify(Event::Delayed(&format!("starting over: {why}")));
        };
        self.is_swapped.set(true);
        stop_at(&cluster.map().name, "swapped").await;
        self.open_children(&children, &mut finished, notify).await.map_err(|error| {
            error.within("the groups are swapped, but ", "; see `flotilla status`")
        })?;
        Ok(Finished { pause: paused.map(|at| at.elapsed()), ..finished })
    }

    /// Ends any pause, after the future of [`Splitter::run`] was dropped.
    pub async fn interrupt(&self) {
        if let Some(staging) = self.staging.get() {
            let _ = tokio::time::timeout(INTERRUPT_TIMEOUT, staging.end_pause()).await;
        }
    }

    /// How to go on with an unfinished split, as the end of a message.
    pub fn advice(&self) -> String {
        if self.needs_refill.get() {
            return "; some new groups serve nothing until you repeat this command".to_owned();
        } else if self.is_swapped.get() && self.all_clusters {
            return "; repeat this command to resume".to_owned();
        } else if self.is_swapped.get() {
            return "; the groups are swapped, and the split finishes by itself".to_owned();
        }
        format!(
            "; repeat this command to resume, or give up with `flotilla namespace split {} \
             --cancel{}`",
            self.name,
            if self.all_clusters { " --all-clusters" } else { "" }
        )
    }

    /// Returns why the children are gone and may be made again; `None` if they were swapped.
    async fn reason_to_start_over(
        &self,
        staging: Staging<'_>,
        operation: Option<u64>,
        setback: Setback,
    ) -> Result<Option<String>> {
        let unfinished = |error: Error| error.within("", &self.advice());
        if let Setback::Failed(error @ Error::Unreachable(_)) = setback {
            return Err(unfinished(error));
        }
        self.cluster.check_not_replaced().await?;
        let stage = match setback {
            Setback::Gap(parent) => {
                await_pd(|| staging.ask(SplitRequest::Fail { staging: staging.id, parent })).await
            }
            _ => staging.stage().await,
        };
        match (stage.map_err(unfinished)?, setback) {
            (Stage::Swapped, _) => Ok(None),
            (Stage::Dropped, _) => {
                self.fetch_map().await?;
                let status = self.cluster.recent_status().ok_or_else(|| self.cancelled())?;
                // Only a failure is a reason to start again, and never an operator's decision.
                let mut all = status.schedule().into_iter().flat_map(|it| &it.operations);
                let own = all.find(|it| Some(it.id) == operation);
                let failed = own.filter(|it| it.state == OperationState::Failed);
                Ok(Some(failed.ok_or_else(|| self.cancelled())?.detail.clone()))
            }
            (_, Setback::Gap(_) | Setback::NotFrozen(_)) => Err(unexpected()),
            (_, Setback::Superseded) => Err(Error::Refused(format!(
                "another command has taken over the split of `{}`: let it finish, or repeat this \
                 one if it has ended",
                self.name
            ))),
            (_, Setback::Failed(error)) => Err(unfinished(error)),
        }
    }

    /// PD refuses a split while it keeps the old groups of the last one, usually for seconds.
    /// [`Splitter::run`] begins with this wait.
    pub async fn await_earlier_split(&self, notify: &dyn Fn(Event<'_>)) -> Result<()> {
        let blocks = |map: Arc<ClusterMap>| {
            let target = map.namespace_named(self.name);
            let target = target.filter(|it| it.spec.partitions < self.partitions);
            let split = target.and_then(|it| map.split_of(it.id));
            split.is_some_and(|(_, split)| split.phase == SplitPhase::Swapped)
        };
        if blocks(self.cluster.map()) {
            notify(Event::Delayed("waiting until the old groups of the last split are deleted"));
            // After the timeout, PD's refusal names the cause.
            let began = Instant::now();
            while began.elapsed() < EARLIER_SPLIT_TIMEOUT && blocks(self.fetch_map().await?) {
                tokio::time::sleep(MAP_POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    async fn ask(&self, request: SplitRequest) -> Result<SchedulePlan> {
        await_pd(|| self.cluster.plan_split(self.name, request, false)).await
    }

    async fn fetch_map(&self) -> Result<Arc<ClusterMap>> {
        await_pd(|| self.cluster.confirm()).await?;
        Ok(self.cluster.map())
    }

    fn cancelled(&self) -> Error {
        Error::Refused(format!(
            "the split of `{}` was cancelled by another command or by PD",
            self.name
        ))
    }
}

/// Commands that start together can each take some children. The one with the first child goes on.
async fn has_won(shared: &Shared<'_>, staging: Staging<'_>) -> bool {
    // A child has always applied batch 0 of its run, and refuses any batch of another run.
    let checkpoint = CopyCheckpoint { log: Position::default(), next_row: None, bytes: 0 };
    let probe = SplitStep::Load { run: shared.run, batch: 0, ops: Vec::new(), checkpoint };
    matches!(staging.stage().await, Ok(Stage::Copying | Stage::Pausing(_)))
        && matches!(
            shared.cluster.step(staging.child, Step::Split(probe), LEADER_TIMEOUT).await,
            Ok(Answer::Split(_))
        )
}

fn ids_of(map: &ClusterMap, namespace: NamespaceId) -> Vec<GroupId> {
    map.groups_of(namespace).map(|group| group.id).collect()
}

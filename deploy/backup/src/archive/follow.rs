//! The process that writes an archive: it polls all groups in rounds, and takes bases meanwhile.
//!
//! A base is taken every `--base-every`, and after a gap, a new namespace, or a change of a home, a
//! policy, a setting or a user. If a second archiver starts on the same location, one of the two
//! exits. One that is already running stores a new peer's first sync as ordinary writes.
//!
//! An idle archive replaces its catalog every 10 s, or every quarter of `--max-lag` if that is
//! less.

mod splits;

use super::catalog::{Base, CATALOG, Catalog, ChainState};
use super::segment::{Part, Segment};
use super::takeover::{adopt_segments, take_over};
use super::tasks::{self, Copied, LEAVE_OUT_AFTER, Task};
use crate::cluster::{self, Cluster, Directories, LEADER_TIMEOUT};
use crate::error::{Error, Result, blocking};
use crate::log::{self, GROUP_TIMEOUT, POLLS_AT_ONCE, Tail, Warnings};
use crate::store::Store;
use crate::{base, file, lineage};
use flotilla_base::clock::wall_ms;
use flotilla_base::time::format_time;
use flotilla_group::messages::backup::{LogHold, Step};
use flotilla_topology::api::{ClusterMap, NamespaceInfo};
use futures::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// A segment is closed at this many bytes of entries.
const SEGMENT_BYTES: usize = 16 << 20;
/// The pause after a base that failed.
const BASE_RETRY_PAUSE: Duration = Duration::from_secs(10);
/// The pause before a namespace that was left out is tried again.
const PROBE_PAUSE: Duration = Duration::from_secs(2);
/// Changed settings start a base no sooner than this after the last one,
const SETTINGS_PAUSE_MIN: Duration = Duration::from_secs(10);
/// and no sooner than this many times as long as that one took.
const SETTINGS_PAUSE_FACTOR: u32 = 20;

/// The settings of an archive's writer.
#[derive(Debug, Clone)]
pub struct Options {
    /// The namespaces to archive. Empty for all, including future ones.
    pub namespaces: Vec<String>,
    /// The time between two rounds.
    pub interval: Duration,
    /// The time between two bases.
    pub base_every: Duration,
    /// For how long a time stays restorable. `None` deletes nothing.
    pub keep: Option<Duration>,
    /// The lag from which the cluster's status reports a problem.
    pub lag_max: Duration,
}

/// Writes the archive at `store` until `stop`, and once more then. Failures of the cluster and the
/// store are logged and retried. The groups keep holding their logs afterwards.
pub async fn follow(
    cluster: &Cluster,
    store: &Store,
    options: &Options,
    stop: impl Future<Output = ()>,
) -> Result<Catalog> {
    let ((tasks, queued), (taken, bases)) = (mpsc::channel(1), mpsc::channel(1));
    let mut writer = Writer {
        cluster,
        store,
        options,
        catalog: take_over(store, cluster).await?,
        tasks,
        bases,
        base: BaseState::Idle { not_before: Instant::now() },
        settings_due: Instant::now(),
        all_followed: Instant::now(),
        was_idle: false,
        holds_moved: None,
        warnings: Warnings::default(),
    };
    tokio::select! {
        ended = writer.run(stop) => ended?,
        () = tasks::run(cluster, store, queued, taken) => {}
        replaced = cluster.watch() => return Err(replaced),
    }
    Ok(writer.catalog)
}

fn archived<'m>(map: &'m ClusterMap, names: &[String]) -> Vec<&'m NamespaceInfo> {
    map.served_namespaces().filter(|it| names.is_empty() || names.contains(&it.spec.name)).collect()
}

enum BaseState {
    Idle {
        not_before: Instant,
    },
    Copying,
    /// It waits until its chains have reached its time.
    Copied(Copied),
}

struct Writer<'a> {
    cluster: &'a Cluster,
    store: &'a Store,
    options: &'a Options,
    catalog: Catalog,
    tasks: mpsc::Sender<Task>,
    bases: mpsc::Receiver<Result<Option<Copied>>>,
    base: BaseState,
    /// From when on changed settings start a base.
    settings_due: Instant,
    /// When every archived group last had an open chain, or the process started.
    all_followed: Instant,
    /// Whether the last round found nothing to record.
    was_idle: bool,
    /// When the holds were last moved; `None` if they are to be moved in the next round.
    holds_moved: Option<Instant>,
    warnings: Warnings,
}

impl Writer<'_> {
    async fn run(&mut self, stop: impl Future<Output = ()>) -> Result<()> {
        let mut stop = std::pin::pin!(stop);
        let mut failed = false;
        loop {
            let began = tokio::time::Instant::now();
            let round = self.round(failed).await;
            failed = round.is_err();
            let pause = match round {
                Ok(true) => Duration::ZERO,
                Ok(false) => self.options.interval,
                Err(error @ (Error::Refused(_) | Error::Damaged { .. })) => return Err(error),
                Err(error) => {
                    self.warnings.retrying(&error);
                    self.options.interval
                }
            };
            tokio::select! {
                biased;
                () = &mut stop => break,
                () = tokio::time::sleep_until(began + pause) => {}
            }
        }
        self.cluster.refresh().await;
        let map = self.cluster.map();
        // The last writes may be in the children of a split, and one round only moves to those.
        if self.catalog.open_chains().any(|chain| cluster::is_retired(&map, chain.group)) {
            failed = self.round(failed).await.is_err();
        }
        self.holds_moved = None;
        self.round(failed).await.map(drop)
    }

    /// Returns whether a group has more entries at once.
    async fn round(&mut self, after_failure: bool) -> Result<bool> {
        if after_failure {
            adopt_segments(self.store, &mut self.catalog).await?;
        }
        let map = self.cluster.map();
        self.catalog.directories = Directories::of(&map);
        let staleness_changed = self.observe();
        let (started, is_whole) = self.follow_map(&map).await?;
        // A segment may name only chains that the stored catalog has.
        if started || after_failure || staleness_changed {
            self.save().await?;
        }
        if is_whole {
            self.all_followed = Instant::now();
        }
        // A move to the children of a split takes a round, however long the interval is.
        if is_whole || self.all_followed.elapsed() >= LEAVE_OUT_AFTER + self.options.interval {
            self.start_base(&map);
        }
        let last_segment = self.catalog.last_segment;
        let more = self.poll_all(&map).await?;
        let settled = self.settle_base(&map, more);
        let interval = log::hold_interval(self.options.lag_max);
        let moves_holds = self.holds_moved.is_none_or(|at| at.elapsed() >= interval);
        // Only the round after a write takes all other chains past its time.
        let is_idle = !more && !settled && last_segment == self.catalog.last_segment;
        let stays_idle = std::mem::replace(&mut self.was_idle, is_idle) && is_idle;
        if moves_holds || !stays_idle || !self.store.is_bucket() {
            self.save().await?;
        }
        if settled {
            // If the queue is full, the next sweep deletes these files too.
            let _ = self.tasks.try_send(Task::Sweep(self.catalog.clone()));
        }
        if moves_holds {
            self.move_holds().await;
        }
        Ok(more)
    }

    /// Records which namespaces are stale. Returns whether that has changed.
    fn observe(&mut self) -> bool {
        let (cluster, staleness) = (self.cluster, &mut self.catalog.staleness);
        let Some(status) = cluster.recent_status() else { return false };
        let before = staleness.periods.clone();
        let namespaces = archived(&status.map, &self.options.namespaces);
        staleness.observe((&status, wall_ms()), &namespaces, |info| {
            cluster.condition(info).current_through_ms()
        });
        staleness.periods != before
    }

    async fn save(&self) -> Result<()> {
        let stored = Catalog::find(self.store).await?;
        if stored.is_none_or(|stored| stored.writer != self.catalog.writer) {
            let location = self.store.location();
            return Err(Error::Refused(format!(
                "another process has taken over or deleted the archive {location}"
            )));
        }
        self.store.write(CATALOG, file::to_json(&self.catalog)).await
    }

    fn new_hold(&self) -> LogHold {
        let hold = log::new_hold(self.catalog.id, self.store.location(), self.options.lag_max);
        LogHold { gaps: self.catalog.gaps_total, ..hold }
    }

    /// Gives each archived group an open chain, and ends the others. Returns whether a chain was
    /// started, and whether every group has one.
    async fn follow_map(&mut self, map: &ClusterMap) -> Result<(bool, bool)> {
        let mut wanted = BTreeMap::new();
        for namespace in archived(map, &self.options.namespaces) {
            let groups = cluster::groups_of(map, namespace);
            wanted.extend(groups.iter().map(|group| (group.id, namespace.spec.name.as_str())));
        }
        let (cluster, archive) = (self.cluster, self.catalog.id);
        let (mut started, mut is_whole) = (false, true);
        for chain in self.catalog.open_chains().cloned().collect::<Vec<_>>() {
            if wanted.get(&chain.group) == Some(&chain.namespace.as_str()) {
                wanted.remove(&chain.group);
                continue;
            }
            let children =
                Vec::from_iter(lineage::successors(map, chain.group).iter().map(|it| it.id));
            if children.iter().any(|child| wanted.contains_key(child)) {
                // Their chains start when this one has the rest of its log.
                wanted.retain(|group, _| !children.contains(group));
                is_whole = false;
                continue;
            }
            for group in children.into_iter().chain([chain.group]) {
                // If this fails, the status reports the hold as late.
                let _ = cluster
                    .step(group, Step::Release { archive, dry_run: false }, GROUP_TIMEOUT)
                    .await;
            }
            let state = self.ending_of(map, &chain).await;
            self.catalog.end_chain(chain.id, state, wall_ms());
        }
        let groups: Vec<_> = wanted.keys().copied().collect();
        let answers = log::hold(cluster, &groups, &self.new_hold(), GROUP_TIMEOUT).await;
        // A new archive that the cluster refuses will not work later either.
        if self.catalog.last_chain == 0
            && let Some(Err(error)) = answers.iter().find(|it| matches!(it, Err(Error::Refused(_))))
        {
            // If this fails, the status reports the holds as late.
            let _ = log::release(cluster, archive, false).await;
            return Err(error.clone());
        }
        for ((group, name), answer) in wanted.into_iter().zip(answers) {
            match answer {
                Ok(position) => {
                    self.catalog.start_chain(group, name, position);
                    started = true;
                }
                Err(error) => {
                    self.warnings.retrying(&error);
                    is_whole = false;
                }
            }
        }
        Ok((started, is_whole))
    }

    /// Starts a base if one is due.
    fn start_base(&mut self, map: &Arc<ClusterMap>) {
        let BaseState::Idle { not_before } = self.base else { return };
        let catalog = &self.catalog;
        let age = |base: &Base| Duration::from_millis(wall_ms().saturating_sub(base.time_ms));
        let is_due = catalog.bases.last().is_none_or(|base| age(base) >= self.options.base_every)
            || (Instant::now() >= self.settings_due
                && catalog.settings != Some(base::settings_digest(self.cluster, map)));
        let is_wanted = catalog.open_chains().any(|chain| is_due || !catalog.has_base_for(chain));
        if !is_wanted || Instant::now() < not_before {
            return;
        }
        let task = Task::Take { catalog: catalog.clone(), map: map.clone(), is_due };
        if self.tasks.try_send(task).is_ok() {
            self.base = BaseState::Copying;
        }
    }

    /// Lists or drops the base that has been copied. Returns whether it did either.
    fn settle_base(&mut self, map: &ClusterMap, catching_up: bool) -> bool {
        let mut not_before = Instant::now();
        match self.bases.try_recv() {
            Ok(Ok(Some(copied))) => self.base = BaseState::Copied(copied),
            Ok(Ok(None)) => self.base = BaseState::Idle { not_before: not_before + PROBE_PAUSE },
            Ok(Err(error)) => {
                tracing::warn!(%error, "a base failed; retrying");
                self.base = BaseState::Idle { not_before: not_before + BASE_RETRY_PAUSE };
                return true;
            }
            Err(_) => {}
        }
        let BaseState::Copied(Copied { base, settings, took }) = &self.base else { return false };
        let waited = Duration::from_millis(wall_ms().saturating_sub(base.time_ms));
        match self.catalog.reaches(base) {
            Some(false)
                if catching_up || waited < *took + LEADER_TIMEOUT + self.options.interval =>
            {
                return false;
            }
            Some(true) => {
                tracing::info!(time = format_time(base.time_ms), "a base is complete");
                self.catalog.bases.push(base.clone());
                self.catalog.settings = Some(*settings);
                self.settings_due =
                    not_before + SETTINGS_PAUSE_MIN.max(*took * SETTINGS_PAUSE_FACTOR);
                self.holds_moved = None;
            }
            // A chain has broken, or its group has been down since its snapshot.
            Some(false) | None => not_before += BASE_RETRY_PAUSE,
        }
        let keep_ms = self.options.keep.and_then(|keep| u64::try_from(keep.as_millis()).ok());
        let mut groups = BTreeSet::new();
        for namespace in archived(map, &self.options.namespaces) {
            groups.extend(map.groups_of(namespace.id).map(|group| group.id));
            groups.extend(self.catalog.last_groups(&namespace.spec.name));
        }
        self.catalog.prune(wall_ms().saturating_sub(keep_ms.unwrap_or(u64::MAX)), &groups);
        self.base = BaseState::Idle { not_before };
        true
    }

    async fn poll_all(&mut self, map: &ClusterMap) -> Result<bool> {
        let (cluster, archive) = (self.cluster, self.catalog.id);
        let chains: Vec<_> = self.catalog.open_chains().cloned().collect();
        let polls = chains.iter().map(|chain| async move {
            (chain, log::poll(cluster, (archive, chain.group), chain.end(), GROUP_TIMEOUT).await)
        });
        let mut polls = stream::iter(polls).buffer_unordered(POLLS_AT_ONCE);
        let (mut parts, mut pending_bytes, mut any_more) = (Vec::new(), 0, false);
        let mut ended = Vec::new();
        while let Some((chain, polled)) = polls.next().await {
            match polled {
                Ok(Some(Tail { end, entries, bytes, more, restoring })) => {
                    // Segments do not record this, so it is stored before them.
                    if self.catalog.note_restoring(chain.id, &restoring) {
                        self.save().await?;
                    }
                    match (cluster::is_retired(map, chain.group), more) {
                        // No base leaves out a namespace whose parents are still being read.
                        (true, true) => self.all_followed = Instant::now(),
                        (true, false) => ended.push(chain),
                        (false, _) => {}
                    }
                    parts.push(Part { chain: chain.id, end, entries });
                    (pending_bytes, any_more) = (pending_bytes + bytes, any_more || more);
                }
                Ok(None) => {
                    tracing::error!(
                        group = %chain.group, namespace = chain.namespace,
                        since = format_time(chain.complete_ms),
                        "no replica has the next log entry, or the group is being refilled: \
                         recording a gap, and taking a new base"
                    );
                    self.catalog.end_chain(chain.id, ChainState::Broken, wall_ms());
                    any_more = true;
                }
                Err(error) => self.warnings.retrying(&error),
            }
            if pending_bytes >= SEGMENT_BYTES {
                self.store_parts(std::mem::take(&mut parts)).await?;
                pending_bytes = 0;
            }
        }
        self.store_parts(parts).await?;
        for parent in ended {
            any_more |= self.move_to_children(map, parent).await;
        }
        Ok(any_more)
    }

    /// Writes the parts that have entries as the next segment, and moves their chains.
    async fn store_parts(&mut self, mut parts: Vec<Part>) -> Result<()> {
        let mut catalog = self.catalog.clone();
        catalog.advance(&parts);
        parts.retain(|part| !part.entries.is_empty());
        if !parts.is_empty() {
            catalog.last_segment += 1;
            let (archive, number) = (catalog.id, catalog.last_segment);
            let segment = Segment { archive, number, complete_ms: catalog.complete_ms(), parts };
            let file = blocking(move || segment.encode()).await;
            if !self.store.create(&Segment::name(number), file).await? {
                // It is an earlier write that seemed to fail, or that of a process which this one
                // has replaced. Either continues the same chains, so the next round adopts it.
                return Err(Error::Storage(format!("segment {number} exists already")));
            }
        }
        self.catalog = catalog;
        Ok(())
    }

    /// Lets the groups purge what the stored catalog lists, and reports the lag to them.
    async fn move_holds(&mut self) {
        let holds = self.catalog.open_chains().map(|chain| {
            let (index, complete_ms) = (chain.last.index, chain.complete_ms);
            let needs_base = !self.catalog.has_base_for(chain);
            (chain.group, LogHold { index, complete_ms, needs_base, ..self.new_hold() })
        });
        log::move_holds(self.cluster, holds.collect()).await;
        let reads = Vec::from_iter(self.catalog.open_chains().map(|chain| chain.group));
        lineage::release_parents(self.cluster, self.catalog.id, &reads).await;
        self.holds_moved = Some(Instant::now());
    }
}

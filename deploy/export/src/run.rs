//! The exporter: it takes snapshots of the groups that need one, and polls the others in rounds.
//!
//! Invariants:
//! * A group's hold exists before its snapshot is taken, and moves only to a durable cursor.
//! * A group's cursor is removed, durably, before its rows are replaced.
//!
//! An exporter retries while a group is unavailable. It exits if it cannot reach PD at its start,
//! if it cannot write, or if its namespace is dropped. Without `--follow`, it also fails if its
//! cluster rejoins meanwhile. It records the home's epoch and the cluster's incarnation, and logs a
//! change.
//!
//! Compaction also frees the copies of strings that expired under the `local` policy.

mod splits;

use crate::directory::{Directory, Export, Request};
use crate::format::Format;
use crate::output::{Activity, Cursor, Output, State};
use flotilla_backup::cluster::{Cluster, LEADER_TIMEOUT, RESTARTS_MAX, groups_of, is_retired};
use flotilla_backup::log::{self, GROUP_TIMEOUT, POLLS_AT_ONCE, Warnings};
use flotilla_backup::replay::{Replay, delete_all};
use flotilla_backup::snapshots::{self, Reader};
use flotilla_backup::{Error, Phase, Report, Result, blocking, format_time, lineage};
use flotilla_base::clock::wall_ms;
use flotilla_group::messages::backup::LogHold;
use flotilla_model::entry::RowOp;
use flotilla_topology::api::{ClusterMap, GroupInfo};
use flotilla_topology::ids::GroupId;
use flotilla_topology::regions::History;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use serde::Serialize;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// A file of changes is closed at this many bytes of log entries.
const FILE_LOG_BYTES: usize = 16 << 20;
/// The pause after a snapshot that failed.
const SNAPSHOT_RETRY_PAUSE: Duration = Duration::from_secs(10);
/// How often the writing of a snapshot reports its progress.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_millis(200);

/// The settings of one run.
#[derive(Debug, Clone)]
pub struct Options {
    /// Keep running, and have the groups hold their logs between runs.
    pub follow: bool,
    /// The time between two rounds.
    pub interval: Duration,
    /// The lag from which the cluster's status reports a problem.
    pub lag_max: Duration,
    /// Small files are merged whenever so many files have been added.
    pub merge_after: usize,
    /// Start by replacing all files with a snapshot.
    pub compact: bool,
    /// Do so whenever the last such snapshot is this old.
    pub compact_every: Option<Duration>,
}

/// An export at the end of a run.
#[derive(Debug, Clone, Serialize)]
pub struct Summary {
    /// Its id, in hexadecimal.
    pub id: String,
    /// The directory's full path.
    pub location: String,
    /// The format of the data files.
    pub format: Format,
    /// The cluster's name.
    pub cluster: String,
    /// The namespace's name.
    pub namespace: String,
    /// The records that this run has added.
    pub records: u64,
    /// The files have every write that was acknowledged before this time, in RFC 3339. `None` if a
    /// snapshot is unfinished.
    pub complete_until: Option<String>,
    /// The gaps since the export began to follow.
    pub gaps: u64,
    /// Whether the groups hold their logs for the next run.
    pub follows: bool,
    /// The home and the cluster's incarnation that were last read.
    pub history: Option<History>,
}

/// Brings an export up to date, and with `follow` keeps it so until `stop`. A follower logs and
/// retries failures of the cluster. Dropping the future is as safe as a crash.
pub async fn export(
    cluster: &Cluster,
    (request, options): (&Request, &Options),
    report: Report<'_>,
    stop: impl Future<Output = ()>,
) -> Result<Summary> {
    // The first plan keeps the lock file out of a directory that is refused.
    Export::plan(request, &cluster.map())?;
    let dir = Arc::new(Directory::lock(&request.dir)?);
    let (export, exists) = Export::plan(request, &cluster.map())?;
    if !exists {
        dir.save(&export)?;
    }
    let activity: Arc<Activity> = Arc::default();
    let opening = (dir.clone(), export.files, activity.clone());
    let output = blocking(move || Output::open(opening.0, opening.1, opening.2)).await?;
    let (first_seq, map) = (output.state.last_seq, cluster.map());
    let namespace = [export.namespace_in(&map, &request.dir)?];
    // A source that catches up later does not complete the snapshot.
    let before_ms = if options.follow {
        None
    } else {
        snapshots::current_through_ms(cluster, &namespace).await?
    };
    let mut exporter = Exporter {
        cluster,
        options,
        report,
        export,
        dir: dir.clone(),
        activity,
        rows: output.rows.clone(),
        state: output.state.clone(),
        output: Arc::new(Mutex::new(output)),
        compact: options.compact,
        holds_moved: None,
        warnings: Warnings::default(),
    };
    tokio::select! {
        ended = exporter.run(stop) => ended?,
        replaced = cluster.watch() => return Err(replaced),
    }
    if !options.follow {
        check_incarnation(cluster, &map).await?;
    }
    let stale_ms = match before_ms {
        None => snapshots::current_through_ms(cluster, &namespace).await?,
        known => known,
    };
    let summary = exporter.summary(first_seq, stale_ms);
    drop(exporter);
    if !summary.follows {
        blocking(move || crate::output::drop_rows(&dir)).await?;
    }
    Ok(summary)
}

/// Fails if the cluster has rejoined since `before`, so that groups may be of different histories.
pub(crate) async fn check_incarnation(cluster: &Cluster, before: &ClusterMap) -> Result<()> {
    cluster.refresh().await;
    if cluster.map().incarnation == before.incarnation {
        return Ok(());
    }
    Err(Error::Incomplete(format!(
        "`{}` has rejoined during the export, which may have read writes that were undone: repeat \
         the command",
        before.name
    )))
}

/// Ends the following of the export in a directory: deletes its copy of the rows, and removes its
/// holds. Returns its id, and how many groups had a hold.
pub async fn release(cluster: &Cluster, dir: &Path, dry_run: bool) -> Result<(u64, usize)> {
    let missing = || Error::Usage(format!("{} holds no export", dir.display()));
    let export = Export::find(dir)?.ok_or_else(missing)?;
    export.check_cluster(&cluster.map(), dir)?;
    let locked = (!dry_run).then(|| Directory::lock(dir)).transpose()?;
    locked.iter().try_for_each(crate::output::drop_rows)?;
    Ok((export.id, log::release(cluster, export.id, dry_run).await?))
}

struct Exporter<'a> {
    cluster: &'a Cluster,
    options: &'a Options,
    report: Report<'a>,
    export: Export,
    activity: Arc<Activity>,
    rows: Replay,
    /// The output's state, as of the last call.
    state: State,
    output: Arc<Mutex<Output>>,
    /// After the store's handles, so that the lock outlasts them.
    dir: Arc<Directory>,
    /// Whether the next snapshot replaces all files.
    compact: bool,
    /// When the holds were last moved; `None` if they are to be moved in the next round.
    holds_moved: Option<Instant>,
    warnings: Warnings,
}

impl Drop for Exporter<'_> {
    fn drop(&mut self) {
        self.activity.cancelled.store(true, Relaxed);
    }
}

impl Exporter<'_> {
    async fn with_output<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Output) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let output = self.output.clone();
        let work = move || {
            let mut output = output.lock();
            work(&mut output).map(|result| (result, output.state.clone()))
        };
        let (result, state) = blocking(work).await?;
        self.state = state;
        Ok(result)
    }

    async fn update(&mut self, change: impl FnOnce(&mut State) + Send + 'static) -> Result<()> {
        self.with_output(|output| output.update(change)).await
    }

    async fn tidy(&mut self) -> Result<Option<Instant>> {
        let merge_after = self.options.merge_after;
        self.with_output(move |output| output.tidy(merge_after)).await
    }

    async fn run(&mut self, stop: impl Future<Output = ()>) -> Result<()> {
        let follow = self.options.follow;
        if !self.state.follows {
            self.update(move |state| (state.follows, state.groups) = (follow, [].into())).await?;
        }
        if follow {
            if !self.follow(stop).await? {
                return Ok(());
            }
        } else {
            self.catch_up().await?;
        }
        self.holds_moved = None;
        self.move_holds().await;
        while let Some(at) = self.tidy().await? {
            tokio::time::sleep_until(at.into()).await;
        }
        Ok(())
    }

    /// Exports every write that was acknowledged before the call.
    async fn catch_up(&mut self) -> Result<()> {
        let began_ms = wall_ms();
        let mut behind: Vec<GroupId> = self.state.groups.keys().copied().collect();
        if !behind.is_empty() {
            let map = self.cluster.map();
            let namespace = self.export.namespace_in(&map, Path::new(&self.dir.path))?;
            snapshots::check_source(self.cluster, &[namespace]).await?;
        }
        while !behind.is_empty() && !self.compact {
            behind = self.round(&behind).await?;
            // Under a heavy load a group may always have more.
            let groups = &self.state.groups;
            behind.retain(|group| groups.get(group).is_some_and(|it| it.complete_ms < began_ms));
        }
        self.snapshot_if_needed().await
    }

    /// Returns false if `stop` has interrupted a snapshot.
    async fn follow(&mut self, stop: impl Future<Output = ()>) -> Result<bool> {
        let (mut stop, mut stopping) = (std::pin::pin!(stop), false);
        let mut snapshot_at = Instant::now();
        loop {
            let began = Instant::now();
            if !stopping && began >= snapshot_at {
                let taken = tokio::select! {
                    biased;
                    taken = self.snapshot_if_needed() => taken,
                    () = &mut stop => return Ok(false),
                };
                if let Err(error @ (Error::Unreachable(_) | Error::Incomplete(_))) = &taken {
                    tracing::warn!(%error, "a snapshot failed; retrying");
                    snapshot_at = Instant::now() + SNAPSHOT_RETRY_PAUSE;
                } else {
                    taken?;
                }
            }
            let groups: Vec<GroupId> = self.state.groups.keys().copied().collect();
            if stopping {
                self.cluster.refresh().await;
            }
            let mut unfinished = self.round(&groups).await?;
            let more = !unfinished.is_empty();
            if stopping {
                // The last writes may be in the children that this round has moved to.
                unfinished.retain(|group| !groups.contains(group));
                self.round(&unfinished).await?;
                return Ok(true);
            }
            self.move_holds().await;
            self.tidy().await?;
            let pause = if more { Duration::ZERO } else { self.options.interval };
            tokio::select! {
                biased;
                () = &mut stop => stopping = true,
                () = tokio::time::sleep_until((began + pause).into()) => {}
            }
        }
    }

    /// The namespace's groups that have no cursor, and no parent with one. Fails if the map is of
    /// other data.
    fn missing_groups(&mut self, map: &ClusterMap) -> Result<Vec<GroupId>> {
        let namespace = self.export.namespace_in(map, Path::new(&self.dir.path))?;
        let directories = map.directories.values().copied().collect();
        if !map.directories.is_empty() && self.export.directories != directories {
            self.export.directories = directories;
            self.dir.save(&self.export)?;
        }
        let (mut groups, cursors) = (groups_of(map, namespace), &self.state.groups);
        groups.retain(|group| !cursors.contains_key(&group.id));
        groups.retain(|group| !cursors.values().any(|it| it.slots.intersects(&group.slots)));
        Ok(groups.iter().map(|group| group.id).collect())
    }

    /// Records the namespace's history. A rewind needs no more, because the log shows it as a gap.
    async fn note_history(&mut self) -> Result<()> {
        let new = History::of(&self.cluster.map(), &self.export.namespace_name);
        match self.state.history {
            Some(old) if old == new => return Ok(()),
            Some(old) if old.incarnation != new.incarnation => tracing::warn!(
                "this cluster has rejoined: earlier records may hold writes that were undone, \
                 which the next snapshot removes from the views"
            ),
            Some(_) => tracing::info!("the home has moved; the export stays with this cluster"),
            None => {}
        }
        self.update(move |state| state.history = Some(new)).await
    }

    async fn snapshot_if_needed(&mut self) -> Result<()> {
        self.note_history().await?;
        let age = Duration::from_millis(wall_ms().saturating_sub(self.state.compacted_ms));
        self.compact |= self.options.compact_every.is_some_and(|every| age >= every);
        if self.missing_groups(&self.cluster.map())?.is_empty() && !self.compact {
            return Ok(());
        }
        // A gap may mean that another node or cluster now has the same address.
        self.cluster.refresh().await;
        let mut restarts = 0;
        loop {
            let map = self.cluster.map();
            let namespace = self.export.namespace_in(&map, Path::new(&self.dir.path))?;
            match Box::pin(self.snapshot(&map)).await {
                Err(Error::Unreachable(_) | Error::Refused(_))
                    if restarts < RESTARTS_MAX && self.cluster.was_split(namespace) =>
                {
                    restarts += 1;
                }
                taken => return taken,
            }
        }
    }

    /// Takes a snapshot of the groups of this map that need one.
    async fn snapshot(&mut self, map: &ClusterMap) -> Result<()> {
        let compact = self.compact;
        // This also stores that `Output::open` has dropped the cursors.
        self.update(move |state| state.groups.retain(|_, _| !compact)).await?;
        let (missing, former) = (self.missing_groups(map)?, self.note_groups(map)?);
        if self.state.follows {
            self.create_holds(&missing).await?;
        }
        let (rows, report) = (self.rows.clone(), self.report);
        let namespace = self.export.namespace_in(map, Path::new(&self.dir.path))?;
        let groups = groups_of(map, namespace).into_iter().filter(|it| missing.contains(&it.id));
        let groups: Vec<_> = groups.map(|group| (namespace, group)).collect();
        let load = async |group: &GroupInfo, reader: Reader<'_>| load(&rows, group, reader).await;
        let session = (rand::random(), &groups[..]);
        let loaded = snapshots::copy_all(self.cluster, session, report, load).await?;

        let activity = self.activity.clone();
        let before = activity.records.load(Relaxed);
        let records = || activity.records.load(Relaxed) - before;
        let keep_reporting = async {
            loop {
                tokio::time::sleep(REPORT_INTERVAL).await;
                report(Phase::Exporting, records(), None);
            }
        };
        let cleared = former.clone();
        let write = move |output: &mut Output| output.snapshot(loaded, &cleared, compact);
        tokio::select! {
            written = self.with_output(write) => written?,
            () = keep_reporting => {}
        }
        self.forget_groups(&former)?;
        tracing::info!(groups = missing.len(), records = records(), "a snapshot is complete");
        (self.compact, self.holds_moved) = (false, None);
        Ok(())
    }

    fn new_hold(&self) -> LogHold {
        let hold = log::new_hold(self.export.id, &self.dir.path, self.options.lag_max);
        LogHold { gaps: self.state.gaps, export: true, ..hold }
    }

    async fn create_holds(&mut self, groups: &[GroupId]) -> Result<()> {
        let held = log::hold(self.cluster, groups, &self.new_hold(), LEADER_TIMEOUT).await;
        let Some(error) = held.into_iter().find_map(Result::err) else { return Ok(()) };
        let map = self.cluster.map();
        let all_exist = groups.iter().all(|group| map.group(*group).is_some());
        if matches!(error, Error::Refused(_)) && all_exist && self.state.groups.is_empty() {
            self.update(|state| state.follows = false).await?;
            // If this fails, the status reports the holds as late.
            let _ = log::release(self.cluster, self.export.id, false).await;
        }
        Err(error)
    }

    /// Exports the next entries of these groups. Returns those that have more, or had a gap.
    async fn round(&mut self, groups: &[GroupId]) -> Result<Vec<GroupId>> {
        let (cluster, id, follow) = (self.cluster, self.export.id, self.options.follow);
        let timeout = if follow { GROUP_TIMEOUT } else { LEADER_TIMEOUT };
        let (mut unfinished, mut tails, mut bytes) = (Vec::new(), Vec::new(), 0);
        let cursors: Vec<_> = groups.iter().map(|it| (*it, self.state.groups[it])).collect();
        let (map, mut ended) = (cluster.map(), Vec::new());
        let lives = map.namespace(self.export.namespace).is_some();
        let polls = cursors.into_iter().map(|(group, cursor)| {
            // The parent of a split is deleted early if the export's hold was released.
            let is_lost = lives && map.group(group).is_none();
            let poll = log::poll(cluster, (id, group), cursor.position(), timeout);
            async move { (group, if is_lost { Ok(None) } else { poll.await }) }
        });
        let mut polls = stream::iter(polls).buffer_unordered(POLLS_AT_ONCE);
        while let Some((group, polled)) = polls.next().await {
            match polled {
                Ok(Some(tail)) => {
                    unfinished.extend(tail.more.then_some(group));
                    ended.extend((!tail.more && is_retired(&map, group)).then_some(group));
                    bytes += tail.bytes;
                    tails.push((group, tail));
                }
                Ok(None) => {
                    self.record_gap(group).await?;
                    unfinished.push(group);
                }
                Err(error) if follow => self.warnings.retrying(&error),
                Err(error) => return Err(error),
            }
            if bytes >= FILE_LOG_BYTES {
                let full = std::mem::take(&mut tails);
                self.with_output(|output| output.changes(full)).await?;
                bytes = 0;
            }
        }
        self.with_output(|output| output.changes(tails)).await?;
        for parent in ended {
            unfinished.extend(self.move_to_children((map.as_ref(), parent), timeout).await?);
        }
        Ok(unfinished)
    }

    /// Drops the cursor of a group, so that its slots get a new snapshot.
    async fn record_gap(&mut self, group: GroupId) -> Result<()> {
        tracing::error!(
            %group, since = format_time(self.state.groups[&group].complete_ms),
            "gap: no replica has the next log entry any more, or the group is being refilled; \
             taking a new snapshot"
        );
        self.update(move |state| {
            state.groups.remove(&group);
            state.gaps += 1;
        })
        .await
    }

    /// Lets the groups purge what is exported, and reports the lag to them.
    async fn move_holds(&mut self) {
        let interval = log::hold_interval(self.options.lag_max);
        if !self.state.follows || self.holds_moved.is_some_and(|at| at.elapsed() < interval) {
            return;
        }
        let holds = self.state.groups.iter().map(|(group, cursor)| {
            let (index, complete_ms) = (cursor.last.index, cursor.complete_ms);
            (*group, LogHold { index, complete_ms, needs_base: false, ..self.new_hold() })
        });
        log::move_holds(self.cluster, holds.collect()).await;
        let reads = Vec::from_iter(self.state.groups.keys().copied());
        lineage::release_parents(self.cluster, self.export.id, &reads).await;
        self.holds_moved = Some(Instant::now());
    }

    fn summary(&mut self, first_seq: u64, stale_ms: Option<u64>) -> Summary {
        let is_whole =
            self.missing_groups(&self.cluster.map()).is_ok_and(|missing| missing.is_empty());
        let times_ms = self.state.groups.values().map(|cursor| cursor.complete_ms);
        let complete_ms = times_ms.chain(stale_ms).min().filter(|ms| *ms > 0);
        Summary {
            id: format!("{:016x}", self.export.id),
            location: self.dir.path.clone(),
            format: self.export.files,
            cluster: self.export.cluster_name.clone(),
            namespace: self.export.namespace_name.clone(),
            records: self.state.last_seq - first_seq,
            complete_until: complete_ms.filter(|_| is_whole).map(format_time),
            gaps: self.state.gaps,
            follows: self.state.follows,
            history: self.state.history,
        }
    }
}

/// Replaces the rows of a group by those of a snapshot.
pub(crate) async fn load(
    rows: &Replay,
    group: &GroupInfo,
    mut reader: Reader<'_>,
) -> Result<Cursor> {
    let mut ops = vec![delete_all()];
    loop {
        let (rows, id) = (rows.clone(), group.id);
        blocking(move || rows.apply(id, ops)).await?;
        let Some(next) = reader.next_rows().await? else {
            return Ok(Cursor::new(group.slots, reader.position, reader.position.time_ms));
        };
        ops = next.into_iter().map(|(key, value)| RowOp::Put { key, value, parts: 0 }).collect();
    }
}

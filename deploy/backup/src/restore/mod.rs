//! Restores a backup, or an archive up to a time, into empty unsynced namespaces. [`in_place`]
//! restores into live ones.
//!
//! The order is what keeps a failure harmless: check the targets, read and check every file, lock
//! all groups of all targets, load, and unlock. The state of an unfinished restore is in the groups
//! themselves, so any machine can resume it or roll it back.
//!
//! A failure while locking releases the locks. After one while unlocking, some groups serve their
//! complete data and the others stay locked. Repeating a finished restore changes nothing, and
//! fails if most of its keys are gone.
//!
//! Keys of any size are restored. They cause no keyspace notifications, apart from `expired` if the
//! target has that setting already. Missing numbered databases that are empty in the backup are
//! skipped.

mod batches;
pub mod in_place;
mod plan;
pub mod settings;

pub use plan::Action;

use crate::cluster::{self, Cluster, GROUPS_AT_ONCE, LEADER_TIMEOUT, unexpected};
use crate::contents;
use crate::error::{Error, Result};
use crate::manifest::{MANIFEST, Manifest, Namespace};
use crate::point::{Point, Source};
use crate::progress::{Phase, Report};
use crate::replay::Waves;
use crate::store::Store;
use batches::{Batch, Batches, Census};
use flotilla_base::clock::wall_ms;
use flotilla_base::time::format_time;
use flotilla_group::messages::backup::{Answer, Definitions, Progress, Step};
use flotilla_model::keys;
use flotilla_model::view::Rows;
use flotilla_topology::api::NamespaceInfo;
use flotilla_topology::database::{DEFAULT_NAMESPACE, database_number};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::GroupId;
use flotilla_topology::routing::Routing;
use futures::{StreamExt, TryStreamExt, stream};
use plan::GroupState;
use serde::Serialize;
use std::cell::Cell;
use std::path::PathBuf;

const UNFINISHED: &str =
    "; repeat the command to resume, or undo it with `flotilla restore --rollback`";

/// The warning for a backup that cannot give users back.
pub const NO_USERS: &str =
    "the backup does not hold the ACL users: set them again if there were any";

/// What to restore.
#[derive(Debug, Clone, Default)]
pub struct Request {
    /// The namespaces of the backup. Empty for all.
    pub namespaces: Vec<String>,
    /// Another name for the one namespace that is restored.
    pub into: Option<String>,
    /// The time to restore from an archive. `None` for the latest.
    pub at_ms: Option<u64>,
    /// The partitions of a namespace that has to be created. `None` for those of the backup.
    pub partitions: Option<u32>,
    /// The directory under which the rows are rebuilt.
    pub scratch: PathBuf,
    /// The groups that are rebuilt and loaded at once. `None` for a number that follows the nodes.
    pub parallel: Option<usize>,
    /// Also add the users that the target lacks.
    pub users: bool,
    /// Check everything and change nothing.
    pub dry_run: bool,
}

impl Request {
    /// Checks every file of a point, and prepares its rows for a restore into `cluster`.
    pub async fn rows(
        &self,
        point: &Point,
        cluster: &Cluster,
        report: Report<'_>,
    ) -> Result<Waves> {
        Waves::open(point, &self.scratch, (cluster.map(), self.parallel), report).await
    }
}

/// What a restore has done, or would do.
#[derive(Debug, Clone, Serialize)]
pub struct Restored {
    /// The time of the restored state, in RFC 3339.
    pub at: String,
    /// One for each namespace of the backup that was chosen.
    pub namespaces: Vec<RestoredNamespace>,
    /// The users that were added.
    pub users: Vec<String>,
    /// What the operator should know, one line each.
    pub warnings: Vec<String>,
}

/// What a restore has done with one namespace.
#[derive(Debug, Clone, Serialize)]
pub struct RestoredNamespace {
    /// Its name in the backup.
    pub from: String,
    /// Its name in the target.
    pub into: String,
    /// What was done.
    pub action: Action,
    /// The keys that were sent, including those that have expired since. 0 in a dry run.
    pub keys: u64,
}

/// A namespace of the backup, and where it goes.
struct Target {
    source: Namespace,
    name: String,
    action: Action,
    /// Why the target cannot be used. That matters only if the source has data.
    obstacle: Option<String>,
    /// What its groups are locked with.
    progress: Progress,
    /// Its groups and their states, in the order of their slots.
    groups: Vec<GroupState>,
    /// The routing of the target, which an existing one need not share with its source.
    routing: Routing,
}

impl Target {
    fn batches(&self, expired_ms: u64) -> Batches {
        Batches {
            source: self.source.clone(),
            at_ms: self.progress.at_ms,
            prefix: Default::default(),
            expired_ms,
            groups: self.groups.iter().map(|it| (it.group, it.slots)).collect(),
            routing: self.routing,
        }
    }
}

/// What a namespace holds.
#[derive(Debug, Clone, Copy, Default)]
pub struct Contents {
    /// It has keys, or too many recently deleted ones to tell.
    pub has_keys: bool,
    /// A backup has been loaded into it while it was locked.
    pub was_restored: bool,
}

/// Asks the groups of a namespace what they hold.
pub async fn contents(cluster: &Cluster, namespace: &NamespaceInfo) -> Result<Contents> {
    let groups = inspect(cluster, namespace).await?;
    Ok(Contents {
        has_keys: groups.iter().any(|it| it.has_keys),
        was_restored: groups.iter().any(|it| it.progress.is_some_and(|it| it.batches > 0)),
    })
}

/// The manifest of a point's base.
pub async fn manifest_of(point: &Point) -> Result<Manifest> {
    Manifest::find(&point.base).await?.ok_or_else(|| point.base.damaged(MANIFEST, "it is missing"))
}

fn into_takes_one() -> Error {
    Error::Usage("--into takes one namespace: choose it with --namespace".into())
}

/// Refuses to continue from a batch that differs from the one that a group has.
fn check_checksum(has: Progress, batch: u64, checksum: u32) -> Result<()> {
    match has.batches == batch && has.checksum != checksum {
        true => Err(Error::Refused("an earlier run has loaded other data".to_owned())),
        false => Ok(()),
    }
}

async fn each_group<T>(
    steps: impl Iterator<Item = impl Future<Output = Result<T>>>,
) -> Result<Vec<T>> {
    stream::iter(steps).buffered(GROUPS_AT_ONCE).try_collect().await
}

async fn step(cluster: &Cluster, group: GroupId, step: Step) -> Result<(Option<Progress>, bool)> {
    match cluster.step(group, step, LEADER_TIMEOUT).await? {
        Answer::State { progress, has_keys } => Ok((progress, has_keys)),
        _ => Err(unexpected()),
    }
}

async fn inspect(cluster: &Cluster, namespace: &NamespaceInfo) -> Result<Vec<GroupState>> {
    let map = cluster.map();
    each_group(cluster::groups_of(&map, namespace).into_iter().map(|info| async move {
        let (progress, has_keys) = step(cluster, info.id, Step::Inspect).await?;
        Ok(GroupState { group: info.id, slots: info.slots, progress, has_keys })
    }))
    .await
}

fn in_target(name: &str, error: Error, after: &str) -> Error {
    error.within(&format!("cannot restore into namespace `{name}`: "), after)
}

/// Finds the target of each namespace of a point, and its state.
async fn targets(cluster: &Cluster, point: &Point, into: Option<&String>) -> Result<Vec<Target>> {
    let (map, mut targets) = (cluster.map(), Vec::new());
    for source in &point.namespaces {
        let name = into.unwrap_or(&source.name).clone();
        let (id, attempt) = (point.id ^ u64::from(source.id.0), rand::random());
        let progress = Progress { source: id, at_ms: point.at_ms, attempt, ..Progress::default() };
        let (mut groups, mut obstacle, mut routing) = (Vec::new(), None, source.routing);
        match map.namespace_named(&name) {
            Some(known) if known.is_staging() => {
                obstacle = Some("it holds the groups of a split: choose another name".to_owned());
            }
            Some(known) if known.spec.synced => {
                obstacle = Some(
                    "it is synced. --in-place writes the keys into it, and all linked clusters \
                     follow; after the loss of all clusters, use --rebuild"
                        .to_owned(),
                );
            }
            Some(known) => {
                routing = known.options.routing;
                groups = inspect(cluster, known).await.map_err(|it| in_target(&name, it, ""))?;
            }
            None if cluster.is_standalone() => {
                obstacle = Some(
                    "a standalone node has only the databases 0 to 15: choose one with \
                     --namespace NAME --into NUMBER"
                        .to_owned(),
                );
            }
            None => {}
        }
        let (source, action) = (source.clone(), Action::Create);
        targets.push(Target { source, name, action, obstacle, progress, groups, routing });
    }
    Ok(targets)
}

/// Decides what to do with each target, or refuses.
fn decide(mut targets: Vec<Target>) -> Result<Vec<Target>> {
    for target in targets.iter_mut().filter(|target| !target.groups.is_empty()) {
        let decided = plan::decide(target.progress, &target.groups);
        (target.action, target.progress) = decided.map_err(|it| in_target(&target.name, it, ""))?;
    }
    Ok(targets)
}

/// The point to restore and its targets. Without a time, an archive's latest one moves on, so the
/// time of an earlier run of the same command is used again.
async fn choose(
    cluster: &Cluster,
    store: &Store,
    request: &Request,
) -> Result<(Point, Vec<Target>)> {
    let (source, into) = (Source::read(store).await?, request.into.as_ref());
    let mut point = source.point(store, &request.namespaces, request.at_ms).await?;
    let mut names = request.namespaces.clone();
    if into.is_some() && point.namespaces.len() > 1 {
        if !names.is_empty() || point.namespaces.iter().all(|it| it.name != DEFAULT_NAMESPACE) {
            return Err(into_takes_one());
        }
        names = vec![DEFAULT_NAMESPACE.to_owned()];
        point = source.point(store, &names, request.at_ms).await?;
        point.warnings.push("only `default` is restored: --namespace chooses another".to_owned());
    }
    let found = targets(cluster, &point, into).await?;
    let earlier = found.iter().flat_map(|target| {
        let all = target.groups.iter().filter_map(|group| group.progress);
        all.filter(move |it| {
            it.source == target.progress.source && it.at_ms != target.progress.at_ms
        })
    });
    let earlier = earlier.max_by_key(|progress| (progress.loading, progress.at_ms));
    if let Some(earlier) = earlier.filter(|_| request.at_ms.is_none())
        && let Ok(point) = source.point(store, &names, Some(earlier.at_ms)).await
        && let Ok(again) = decide(targets(cluster, &point, into).await?)
    {
        let used = || again.iter().filter(|target| !target.groups.is_empty());
        let has_keys = used().flat_map(|target| &target.groups).any(|group| group.has_keys);
        if earlier.loading || (has_keys && used().all(|it| it.action == Action::AlreadyRestored)) {
            return Ok((point, again));
        }
    }
    Ok((point, decide(found)?))
}

/// Restores what `store` holds, or resumes doing so.
pub async fn restore(
    cluster: &Cluster,
    store: &Store,
    request: &Request,
    report: Report<'_>,
) -> Result<Restored> {
    let (point, mut targets) = choose(cluster, store, request).await?;
    let mut counts = vec![0; targets.len()];
    let has_rows = |target: &Target| target.source.groups.iter().any(|it| it.rows > 0);
    let is_named = |target: &Target| database_number(&target.source.name).is_none_or(|it| it == 0);
    // Before the long part, where the manifest is enough to know it.
    targets.iter().filter(|it| has_rows(it) && is_named(it)).try_for_each(refuse_obstacle)?;
    let can_count = cluster.map().allows(Feature::RestoresInPlace);
    let mut warnings = point.warnings.clone();
    if can_count || targets.iter().any(|target| target.action.loads()) {
        let waves = request.rows(&point, cluster, report).await?;
        for target in targets.iter().filter(|it| can_count && it.action == Action::AlreadyRestored)
        {
            warnings.extend(check_still_restored(cluster, target, &waves).await?);
        }
        for target in targets.iter_mut().filter(|target| target.groups.is_empty()) {
            let is_numbered = database_number(&target.name).is_some_and(|number| number > 0);
            if (is_numbered || target.obstacle.is_some())
                && !has_data(&waves, &target.source).await?
            {
                target.action = Action::SkipEmpty;
            } else {
                refuse_obstacle(target)?;
            }
        }
        if !request.dry_run {
            for target in targets.iter_mut().filter(|target| target.action == Action::Create) {
                create(cluster, target, request)
                    .await
                    .map_err(|it| in_target(&target.name, it, ""))?;
            }
            counts = load_all(cluster, &mut targets, &waves, report).await?;
        }
    }
    for target in targets.iter().filter(|it| it.action.loads()) {
        warnings.extend(settings::differences(cluster, &target.source, &target.name));
        warnings.extend(settings::missing_policy(cluster, &target.source, &target.name));
    }
    let users = restore_users(cluster, &point, request, &mut warnings).await?;
    let done =
        targets.into_iter().zip(counts).map(|(Target { source, name, action, .. }, keys)| {
            RestoredNamespace { from: source.name, into: name, action, keys }
        });
    Ok(Restored { at: format_time(point.at_ms), namespaces: done.collect(), users, warnings })
}

fn refuse_obstacle(target: &Target) -> Result<()> {
    let refusal = |why: &String| Err(in_target(&target.name, Error::Refused(why.clone()), ""));
    target.obstacle.as_ref().map_or(Ok(()), refusal)
}

/// Refuses to call a namespace restored that has been emptied since. Returns a warning if only some
/// keys are gone.
async fn check_still_restored(
    cluster: &Cluster,
    target: &Target,
    waves: &Waves,
) -> Result<Option<String>> {
    let (found, batches) = (Cell::default(), target.batches(wall_ms()));
    batches.each(waves, async |batch: Batch| Census::add(&found, cluster, &batch).await).await?;
    let found = found.get();
    let gone = format!(
        "{} keys of the earlier restore are gone: --in-place --only-missing brings them back",
        found.missing
    );
    if found.is_mostly_missing() {
        let refusal = Error::Refused(format!("it is not empty, and {gone}"));
        return Err(in_target(&target.name, refusal, ""));
    }
    Ok((found.missing > 0).then(|| format!("in `{}`, {gone}", target.name)))
}

/// Adds the missing users if that was asked for, and otherwise warns of them.
async fn restore_users(
    cluster: &Cluster,
    point: &Point,
    request: &Request,
    warnings: &mut Vec<String>,
) -> Result<Vec<String>> {
    let backup = manifest_of(point).await?;
    if request.users {
        warnings.extend(backup.users.is_none().then(|| NO_USERS.to_owned()));
        return settings::missing_users(cluster, &backup, !request.dry_run).await;
    }
    // A user with only the right to restore cannot list the others.
    let missing = settings::missing_users(cluster, &backup, false).await.unwrap_or_default();
    if !missing.is_empty() {
        warnings
            .push(format!("the users {missing:?} are missing: repeat the command with --users"));
    }
    Ok(Vec::new())
}

/// Whether a namespace has key rows, functions or indexes.
async fn has_data(waves: &Waves, source: &Namespace) -> Result<bool> {
    let defined = definitions(waves, source, &source.name).await?;
    if !defined.libraries.is_empty() || !defined.indexes.indexes.is_empty() {
        return Ok(true);
    }
    for (group, _) in source.partitions() {
        let replay = waves.with(group).await?;
        let first = replay.rows(group).scan(keys::of_kind(keys::HEAD), false).next().transpose();
        if first.map_err(|error| replay.failed(&error))?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The definitions of a namespace, for the target `into`. Every group has all of them.
async fn definitions(waves: &Waves, source: &Namespace, into: &str) -> Result<Definitions> {
    let (group, _) = source.partitions()[0];
    let replay = waves.with(group).await?;
    let found = contents::definitions(&replay.rows(group)).map_err(|it| replay.failed(&it))?;
    Ok(Definitions { database: database_number(into).map_or(0, u32::from), ..found })
}

async fn create(cluster: &Cluster, target: &mut Target, request: &Request) -> Result<()> {
    settings::create(cluster, &target.source, (&target.name, request.partitions, false)).await?;
    let map = cluster.map();
    let created = cluster::select(&map, std::slice::from_ref(&target.name))?;
    target.groups = inspect(cluster, created[0]).await?;
    Ok(())
}

/// Locks, loads and unlocks the targets. Returns the number of keys of each.
async fn load_all(
    cluster: &Cluster,
    targets: &mut [Target],
    waves: &Waves,
    report: Report<'_>,
) -> Result<Vec<u64>> {
    if let Err(error) = lock(cluster, targets).await {
        // A client has written meanwhile, for instance. Nothing of this run is worth keeping.
        let new = targets.iter().filter(|it| it.action.loads() && it.action != Action::Resume);
        let groups = new
            .flat_map(|it| it.groups.iter().map(move |group| (group.group, it.progress.attempt)));
        let undone = each_group(
            groups.map(|(group, attempt)| step(cluster, group, Step::Abort { attempt })),
        );
        let is_clean = undone.await.is_ok() && targets.iter().all(|it| it.action != Action::Resume);
        return Err(error.within("", if is_clean { "" } else { UNFINISHED }));
    }
    let (mut counts, mut commits) = (Vec::new(), Vec::new());
    for target in targets.iter() {
        if !target.action.loads() {
            counts.push(0);
            continue;
        }
        let before: u64 = counts.iter().sum();
        let report = |phase, keys, total| report(phase, before + keys, total);
        let definitions = definitions(waves, &target.source, &target.name).await;
        let definitions = definitions.map_err(|it| it.within("", UNFINISHED))?;
        let loaded = load(cluster, target, waves, &report).await;
        let (keys, batches) = loaded.map_err(|it| in_target(&target.name, it, UNFINISHED))?;
        let attempt = target.progress.attempt;
        for (state, batches) in target.groups.iter().zip(batches) {
            let definitions = definitions.clone();
            commits.push((target, state.group, Step::Commit { attempt, batches, definitions }));
        }
        counts.push(keys);
    }
    each_group(commits.into_iter().map(|(target, group, commit)| async move {
        step(cluster, group, commit).await.map_err(|it| in_target(&target.name, it, UNFINISHED))
    }))
    .await?;
    Ok(counts)
}

/// Returns the number of keys, and the number of batches of each group.
async fn load(
    cluster: &Cluster,
    target: &Target,
    waves: &Waves,
    report: Report<'_>,
) -> Result<(u64, Vec<u64>)> {
    let (attempt, keys) = (target.progress.attempt, Cell::new(0));
    let send = async |batch: Batch| {
        let count = batch.keys().count() as u64;
        let Batch { index, group, number, checksum, pieces } = batch;
        let mut has = target.groups[index].progress;
        if has.is_none_or(|has| number > has.batches) {
            let load = Step::Load { attempt, batch: number, checksum, pieces };
            has = step(cluster, group, load).await?.0;
        }
        keys.set(keys.get() + count);
        report(Phase::Loading, keys.get(), None);
        check_checksum(has.unwrap_or_default(), number, checksum)
    };
    let batches = target.batches(0).each(waves, send).await?;
    Ok((keys.get(), batches))
}

async fn lock(cluster: &Cluster, targets: &mut [Target]) -> Result<()> {
    for Target { name, progress, groups, .. } in targets.iter_mut().filter(|it| it.action.loads()) {
        let begin = Step::Begin(*progress);
        // All steps end before a failure is undone, so that none locks a group afterwards.
        let steps = groups.iter().map(|state| step(cluster, state.group, begin.clone()));
        let begun: Vec<_> = stream::iter(steps).buffered(GROUPS_AT_ONCE).collect().await;
        for (state, begun) in groups.iter_mut().zip(begun) {
            state.progress = begun.map_err(|error| in_target(name, error, ""))?.0;
        }
    }
    Ok(())
}

/// A namespace whose unfinished restore was rolled back.
#[derive(Debug, Clone, Serialize)]
pub struct RolledBack {
    /// Its name.
    pub namespace: String,
    /// Its groups that had finished already. They keep their keys.
    pub finished_groups: usize,
}

/// Deletes what unfinished restores have loaded into the namespaces with these names, or into any.
pub async fn roll_back(
    cluster: &Cluster,
    names: &[String],
    dry_run: bool,
) -> Result<Vec<RolledBack>> {
    let (map, mut done) = (cluster.map(), Vec::new());
    for namespace in cluster::select(&map, names)?.into_iter().filter(|it| !it.spec.synced) {
        let states = inspect(cluster, namespace).await?;
        let known = || states.iter().filter_map(|state| Some((state.group, state.progress?)));
        let Some((_, first)) = known().find(|(_, progress)| progress.loading) else { continue };
        let loading = known().filter(|(_, progress)| progress.loading && !dry_run);
        each_group(
            loading.map(|(group, it)| step(cluster, group, Step::Abort { attempt: it.attempt })),
        )
        .await?;
        let finished = known().filter(|(_, it)| !it.loading && it.attempt == first.attempt);
        done.push(RolledBack {
            namespace: namespace.spec.name.clone(),
            finished_groups: finished.count(),
        });
    }
    Ok(done)
}

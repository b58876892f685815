//! Writes a past state into namespaces that keep serving clients.
//!
//! The keys become new writes of the target cluster, so linked clusters follow. No whole key is
//! deleted, and nothing is written before every target and every file has been checked. Each group
//! records how far it has come, so a repeated command resumes.
//!
//! A warning counts the keys that were deleted between the runs, and `--only-missing` brings them
//! back. That option also keeps a large key that a client creates before its last piece. The wait
//! for the standbys fails after 20 s without progress.

mod rebuild;

use super::batches::{Batch, Batches, Census};
use super::{each_group, in_target, settings};
use crate::cluster::{self, Cluster, LEADER_TIMEOUT, unexpected};
use crate::error::{Error, Result};
use crate::manifest::Namespace;
use crate::point::{Point, Source};
use crate::progress::{Phase, Report};
use crate::replay::Waves;
use crate::store::Store;
use bytes::Bytes;
use flotilla_base::clock::wall_ms;
use flotilla_base::text::printable;
use flotilla_base::time::format_time;
use flotilla_group::messages::backup::{Answer, InPlaceRun, InPlaceStep, Progress, Step};
use flotilla_topology::database::{DEFAULT_NAMESPACE, database_number, expand_name, join_names};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::GroupId;
use flotilla_topology::regions::{AtRisk, History};
use flotilla_topology::routing::Routing;
use flotilla_topology::slot::SlotRange;
use serde::Serialize;
use std::cell::Cell;

/// Which keys to write.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// Only keys that start with this.
    pub prefix: Bytes,
    /// Keep the keys that exist.
    pub only_missing: bool,
    /// Accept a foreign backup, replace an unfinished restore, and do not wait for linked clusters.
    pub force: bool,
    /// The restore is part of a rebuild, and is never taken for one that is not.
    pub rebuilds: bool,
}

/// What an in-place restore has done, or would do.
#[derive(Debug, Clone, Serialize)]
pub struct Restored {
    /// The time of the restored state, in RFC 3339.
    pub at: String,
    /// One for each target.
    pub namespaces: Vec<Counts>,
    /// What the operator should know, one line each.
    pub warnings: Vec<String>,
}

/// The keys of one namespace, over all runs of the restore.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Counts {
    /// The name of the target.
    pub into: String,
    /// Keys that were missing, and were written.
    pub created: u64,
    /// Keys that existed, and were replaced.
    pub replaced: u64,
    /// Keys that existed, and were left as they were.
    pub kept: u64,
    /// Keys that an interrupted run had handled, and that have been deleted or have expired since.
    pub gone: u64,
    /// An earlier run was continued.
    pub resumed: bool,
    /// What an interrupted run has left incomplete, with the remedy.
    #[serde(skip)]
    defects: Vec<String>,
}

impl Counts {
    /// Fails if the restore has ended, but its result is not whole.
    pub fn check_whole(&self) -> Result<()> {
        match self.defects.is_empty() {
            true => Ok(()),
            false => {
                Err(Error::Refused(format!("in `{}`, {}", self.into, self.defects.join("; "))))
            }
        }
    }
}

/// A live namespace, and the restore that is to be made into it.
pub struct Target<'a> {
    cluster: &'a Cluster,
    source: Namespace,
    name: String,
    options: &'a Options,
    routing: Routing,
    groups: Vec<(GroupId, SlotRange)>,
    /// The latest restore of each group.
    earlier: Vec<InPlaceRun>,
    /// What the groups begin with, unless an earlier run is resumed.
    new: InPlaceRun,
}

async fn step(cluster: &Cluster, group: GroupId, step: InPlaceStep) -> Result<InPlaceRun> {
    match cluster.step(group, Step::InPlace(step), LEADER_TIMEOUT).await? {
        Answer::InPlace(run) => Ok(run),
        _ => Err(unexpected()),
    }
}

/// What abandoning a restore does to the key that it was writing.
fn fate_of_partial(key: &[u8]) -> String {
    format!(
        "the key \"{}\" is half written: abandoning the restore deletes that part, or completes \
         the key if the cluster has received all of it",
        printable(key)
    )
}

/// `run` as a part of the same attempt as `other`.
fn continuing(run: &InPlaceRun, other: &InPlaceRun) -> InPlaceRun {
    let progress = Progress { attempt: other.progress.attempt, ..run.progress };
    InPlaceRun { progress, begun_ms: other.begun_ms, ..run.clone() }
}

impl<'a> Target<'a> {
    /// Reads the state of the namespace `name`, which is to get the keys of `source`.
    pub async fn inspect(
        cluster: &'a Cluster,
        (point, source): (&Point, &Namespace),
        name: &str,
        options: &'a Options,
    ) -> Result<Target<'a>> {
        let (map, refused) =
            (cluster.map(), |why: &str| in_target(name, Error::Refused(why.into()), ""));
        if !map.allows(Feature::RestoresInPlace) {
            return Err(refused("that needs format level 3: upgrade every member first"));
        }
        let info = map
            .namespace_named(name)
            .filter(|it| !it.is_staging())
            .ok_or_else(|| refused("it does not exist: create it, or restore with --rebuild"))?;
        let groups =
            Vec::from_iter(cluster::groups_of(&map, info).iter().map(|it| (it.id, it.slots)));
        let earlier = each_group(groups.iter().map(|it| step(cluster, it.0, InPlaceStep::Inspect)));
        let earlier = earlier.await.map_err(|error| in_target(name, error, ""))?;
        let selection = u64::from(crc32c::crc32c_append(options.rebuilds.into(), &options.prefix))
            << 32
            | u64::from(source.id.0);
        let (id, at_ms, attempt) = (point.id ^ selection, point.at_ms, rand::random());
        let new = InPlaceRun {
            progress: Progress { source: id, at_ms, attempt, loading: true, ..Progress::default() },
            begun_ms: wall_ms(),
            only_missing: options.only_missing,
            rebuilds: options.rebuilds,
            ..InPlaceRun::default()
        };
        let (source, name, routing) = (source.clone(), name.to_owned(), info.options.routing);
        Ok(Target { cluster, source, name, options, routing, groups, earlier, new })
    }

    fn is_same(&self, run: &InPlaceRun) -> bool {
        let identity = |it: &InPlaceRun| (it.progress.source, it.progress.at_ms, it.only_missing);
        identity(run) == identity(&self.new)
    }

    fn unfinished(&self) -> impl Iterator<Item = &InPlaceRun> {
        self.earlier.iter().filter(|run| run.progress.loading)
    }

    /// Whether the same restore has been started before.
    pub fn has_begun(&self) -> bool {
        self.earlier.iter().any(|run| self.is_same(run))
    }

    /// Whether it has also finished.
    pub fn has_finished(&self) -> bool {
        self.earlier.iter().all(|run| self.is_same(run) && !run.progress.loading)
    }

    fn check(&self) -> Result<()> {
        let map = self.cluster.map();
        let home = map.home_named(&self.name).filter(|it| it.home.cluster != map.cluster);
        let mut others = self.unfinished().filter(|run| !self.is_same(run) && !self.options.force);
        let reason = if let Some(home) = home {
            format!("only its home accepts writes: pass --cluster {}", home.name)
        } else if let Some(other) = others.next() {
            let partial = self.unfinished().filter_map(|run| run.tally.partial.as_ref());
            let partial = partial.map(|key| format!("; {}", fate_of_partial(key)));
            format!(
                "another in-place restore, of the state at {}, has not finished: repeat that one, \
                 or abandon it with --force{}",
                format_time(other.progress.at_ms),
                String::from_iter(partial)
            )
        } else {
            return Ok(());
        };
        Err(in_target(&self.name, Error::Refused(reason), ""))
    }

    fn resumed(&self) -> Option<&InPlaceRun> {
        self.unfinished().find(|run| self.is_same(run))
    }

    /// What the groups begin with. One that has this attempt already keeps its progress.
    fn run(&self) -> InPlaceRun {
        continuing(&self.new, self.resumed().unwrap_or(&self.new))
    }

    async fn in_all_groups(&self, asked: InPlaceStep) -> Result<Vec<InPlaceRun>> {
        each_group(self.groups.iter().map(|it| step(self.cluster, it.0, asked.clone()))).await
    }

    /// Records in all groups that the restore is under way.
    pub async fn begin(&self) -> Result<()> {
        let begun = self.in_all_groups(InPlaceStep::Begin(self.run())).await;
        begun.map(drop).map_err(|error| in_target(&self.name, error, ""))
    }

    /// Writes the keys, or with `dry_run` only counts them.
    pub async fn write(&self, waves: &Waves, dry_run: bool, report: Report<'_>) -> Result<Counts> {
        let (run, mut defects) = (self.run(), Vec::new());
        let batches = Batches {
            source: self.source.clone(),
            at_ms: run.progress.at_ms,
            prefix: self.options.prefix.clone(),
            expired_ms: run.begun_ms,
            groups: self.groups.clone(),
            routing: self.routing,
        };
        let (total, done) = (batches.estimate_keys(waves).await?, Cell::new(0));
        let advance = |batch: &Batch| {
            done.set(done.get() + batch.keys().count() as u64);
            report(Phase::Loading, done.get(), total);
        };
        let (mut found, mut skipped) = (Census::default(), Census::default());
        if dry_run {
            let counted = Cell::default();
            let count = async |batch: Batch| {
                Census::add(&counted, self.cluster, &batch).await.map(|()| advance(&batch))
            };
            batches.each(waves, count).await?;
            found = counted.get();
        } else {
            let sent = self.send((&batches, waves), &run, &advance).await;
            let advice = "; the keys that were written stay, and the same command resumes";
            let ended;
            (ended, skipped) = sent.map_err(|error| in_target(&self.name, error, advice))?;
            for tally in ended.into_iter().map(|run| run.tally) {
                found.existing += tally.existing;
                found.missing += tally.missing;
                defects.extend(tally.cut_short.map(|key| {
                    format!(
                        "the key \"{}\" was deleted or changed while it was being written, and \
                         lacks elements: restore it with --in-place and its name as --prefix",
                        printable(&key)
                    )
                }));
            }
        }
        if skipped.is_mostly_missing() {
            defects.push(format!(
                "{} keys that the interrupted run had written are gone again: --in-place \
                 --only-missing brings them back",
                skipped.missing
            ));
        }
        let (replaced, kept) =
            if run.only_missing { (0, found.existing) } else { (found.existing, 0) };
        let (into, resumed) = (self.name.clone(), self.resumed().is_some());
        Ok(Counts {
            into,
            created: found.missing,
            replaced,
            kept,
            gone: skipped.missing,
            resumed,
            defects,
        })
    }

    /// Returns the groups' final states, and what is left of the skipped batches.
    async fn send(
        &self,
        (batches, waves): (&Batches, &Waves),
        run: &InPlaceRun,
        advance: &dyn Fn(&Batch),
    ) -> Result<(Vec<InPlaceRun>, Census)> {
        let (cluster, attempt) = (self.cluster, run.progress.attempt);
        let (begun, skipped) =
            (self.in_all_groups(InPlaceStep::Begin(run.clone())).await?, Cell::default());
        let catches_up = run.only_missing && !self.options.force;
        let send = async |batch: Batch| {
            advance(&batch);
            let (number, checksum) = (batch.number, batch.checksum);
            let mut has = begun[batch.index].progress;
            if number <= has.batches {
                Census::add(&skipped, cluster, &batch).await?;
            } else {
                let Batch { group, pieces, .. } = batch;
                let write =
                    InPlaceStep::Write { attempt, batch: number, checksum, catches_up, pieces };
                has = step(cluster, group, write).await?.progress;
            }
            super::check_checksum(has, number, checksum)
        };
        batches.each(waves, send).await?;
        // A rebuild ends with `finish`, once all clusters have its keys.
        let last =
            if run.rebuilds { InPlaceStep::Inspect } else { InPlaceStep::Finish { attempt } };
        Ok((self.in_all_groups(last).await?, skipped.get()))
    }

    /// Adds the backup's functions, indexes and `notify-keyspace-events`, each if there are none.
    pub async fn define(&self, waves: &Waves) -> Result<()> {
        let definitions = super::definitions(waves, &self.source, &self.name).await?;
        let define = Step::InPlace(InPlaceStep::Define(definitions));
        let steps =
            self.groups.iter().map(|it| self.cluster.step(it.0, define.clone(), LEADER_TIMEOUT));
        each_group(steps).await.map(drop).map_err(|error| in_target(&self.name, error, ""))
    }
}

/// Ends the unfinished in-place restores and rebuilds in these namespaces, or in any. Their whole
/// keys stay, because linked clusters have them too. Returns the names of the namespaces.
pub async fn abandon(cluster: &Cluster, names: &[String], dry_run: bool) -> Result<Vec<String>> {
    let (map, mut ended) = (cluster.map(), Vec::new());
    if !map.allows(Feature::RestoresInPlace) {
        return Ok(ended);
    }
    for namespace in cluster::select(&map, names)? {
        let is_writable = map.home_of(namespace.id).is_none_or(|it| it.home.cluster == map.cluster);
        for group in cluster::groups_of(&map, namespace) {
            let run = match step(cluster, group.id, InPlaceStep::Inspect).await {
                // Another restore has locked the group.
                Err(Error::Refused(_)) => continue,
                run => run?,
            };
            ended.extend(run.progress.loading.then(|| namespace.spec.name.clone()));
            // A standby changes no key, and its home may have restored this one since.
            if let Some(key) = run.tally.partial.as_ref().filter(|_| is_writable) {
                tracing::warn!("in `{}`, {}", namespace.spec.name, fate_of_partial(key));
            }
            if run.progress.loading && !dry_run {
                step(cluster, group.id, InPlaceStep::Begin(InPlaceRun::default())).await?;
            }
        }
    }
    ended.dedup();
    Ok(ended)
}

/// Refuses the backup of a deployment that the cluster is not part of, and an abandoned state.
async fn check_origin(cluster: &Cluster, point: &Point) -> Result<()> {
    point.check_not_abandoned()?;
    let (backup, map) = (super::manifest_of(point).await?, cluster.map());
    let peers = map.peers.iter().map(|peer| (peer.id, &peer.name));
    let mut known = peers.chain([(map.cluster, &map.name)]);
    if known.any(|it| it == (backup.cluster, &backup.cluster_name))
        && backup.standalone == cluster.standalone_directory()
    {
        return Ok(());
    }
    let owner = match backup.standalone {
        Some(_) => "another standalone node".to_owned(),
        None => {
            format!("cluster {:?}, which is not linked with {:?}", backup.cluster_name, map.name)
        }
    };
    Err(Error::Refused(format!("this is the backup of {owner}: pass --force to write it here")))
}

async fn targets<'a>(
    cluster: &'a Cluster,
    point: &Point,
    request: &super::Request,
    options: &'a Options,
) -> Result<Vec<Target<'a>>> {
    let name = |source: &Namespace| request.into.as_ref().unwrap_or(&source.name).clone();
    each_group(point.namespaces.iter().map(|source| async move {
        Target::inspect(cluster, (point, source), &name(source), options).await
    }))
    .await
}

/// The last bulk delete that the chosen state already reflects.
fn last_deletion(source: &Source, names: &[String], at_ms: u64) -> Option<String> {
    let Source::Archive(catalog) = source else { return None };
    let earlier = catalog.deletions.iter().filter(|it| it.before_ms < at_ms);
    let relevant = earlier.filter(|it| names.iter().any(|name| it.namespaces.contains(name)));
    relevant
        .max_by_key(|it| it.before_ms)
        .map(|it| format!("this state follows {}", it.summary().line()))
}

/// Names the other namespaces of the bulk delete that follows the chosen state.
fn also_deleted(source: &Source, names: &[String], at_ms: u64) -> Option<String> {
    let Source::Archive(catalog) = source else { return None };
    let later = catalog.deletions.iter().filter(|it| it.before_ms >= at_ms);
    let relevant = later.filter(|it| names.iter().any(|name| it.namespaces.contains(name)));
    let next = relevant.min_by_key(|it| it.before_ms)?;
    let mut others = Vec::from_iter(next.namespaces.iter().filter(|name| !names.contains(name)));
    others.sort_by_key(|name| database_number(name));
    let others = join_names(others.into_iter().map(String::as_str));
    (!others.is_empty()).then(|| {
        let (command, flags) = (&next.command, others.replace(", ", " --namespace "));
        format!("{command} also reached {others}: restore those with --namespace {flags}")
    })
}

/// The namespaces of a request, with its ranges of databases expanded.
fn chosen_names(source: &Source, request: &super::Request) -> Result<Vec<String>> {
    let exists = |name: &str| match source {
        Source::Backup(manifest) => manifest.namespaces.iter().any(|it| it.name == name),
        Source::Archive(catalog) => catalog.chains.iter().any(|it| it.namespace == name),
    };
    let names = Vec::from_iter(request.namespaces.iter().flat_map(|it| expand_name(it, exists)));
    match names.len() {
        0 => Ok(vec![DEFAULT_NAMESPACE.to_owned()]),
        2.. if request.into.is_some() => Err(super::into_takes_one()),
        _ => Ok(names),
    }
}

/// Waits until the keys of a target would survive a takeover. Returns a warning if there is no
/// standby to wait for, or the operator does not want to.
async fn await_standbys(target: &Target<'_>, history: History) -> Result<Option<String>> {
    let name = &target.name;
    if target.options.force {
        let warning = format!("in `{name}`, a takeover loses the keys that no standby has yet");
        return Ok(history.home.is_some().then_some(warning));
    }
    match target.cluster.await_survival(name, history).await {
        Ok(()) => Ok(None),
        Err(risk @ AtRisk::NoStandby) => Ok(Some(format!("in `{name}`, {risk}"))),
        Err(risk) => Err(Error::Refused(format!(
            "the keys of `{name}` were written, but {risk}: follow `flotilla status`, and after a \
             failover repeat the command in the new home"
        ))),
    }
}

/// Restores the namespaces of the request, or else `default`, or resumes doing so.
pub async fn restore(
    cluster: &Cluster,
    store: &Store,
    (request, options): (&super::Request, &Options),
    report: Report<'_>,
) -> Result<Restored> {
    let (source, first_map) = (Source::read(store).await?, cluster.map());
    let names = chosen_names(&source, request)?;
    let mut point = source.point(store, &names, request.at_ms).await?;
    if !options.force {
        check_origin(cluster, &point).await?;
    }
    let mut all = targets(cluster, &point, request, options).await?;
    // The latest time of an archive moves on, so that of an interrupted run is used again.
    let interrupted = all.iter().find_map(|target| {
        let mut runs = target.unfinished().map(|run| run.progress);
        runs.find(|it| it.source == target.new.progress.source).map(|it| it.at_ms)
    });
    if request.at_ms.is_none() && interrupted.is_some() {
        point = source.point(store, &names, interrupted).await?;
        all = targets(cluster, &point, request, options).await?;
    }
    all.iter().try_for_each(Target::check)?;
    let (waves, mut namespaces) = (request.rows(&point, cluster, report).await?, Vec::new());
    // All targets begin one attempt before any is written, so that a resumed run knows which of
    // them belong to it.
    let first = all.iter().find_map(Target::resumed).or(all.first().map(|it| &it.new));
    let first = first.cloned().unwrap_or_default();
    for target in all.iter_mut().filter(|_| !request.dry_run) {
        target.new = continuing(&target.new, &first);
        target.begin().await?;
    }
    for target in &all {
        namespaces.push(target.write(&waves, request.dry_run, report).await?);
    }
    namespaces.iter().try_for_each(Counts::check_whole)?;
    let (at, deletion) = (format_time(point.at_ms), last_deletion(&source, &names, point.at_ms));
    let others = also_deleted(&source, &names, point.at_ms);
    if namespaces.iter().all(|it| it.created + it.replaced + it.kept == 0) {
        let hint = if options.prefix.iter().any(|byte| b"*?[".contains(byte)) {
            "--prefix is not a pattern: pass only the text that the keys start with".to_owned()
        } else {
            let hints = [Some("check --namespace, --at and --prefix".to_owned()), others, deletion];
            Vec::from_iter(hints.into_iter().flatten()).join("; ")
        };
        let names = names.join("`, `");
        return Err(Error::Refused(format!("`{names}` had no such key at {at}; {hint}")));
    }
    let mut warnings = point.warnings;
    let brings_nothing_back = namespaces.iter().all(|it| it.created == 0);
    warnings.extend(deletion.filter(|_| request.at_ms.is_none() || brings_nothing_back));
    warnings.extend(others);
    let map = cluster.map();
    warnings.extend(all.iter().filter_map(|it| settings::size_warning(&map, &it.source, &it.name)));
    warnings.extend(namespaces.iter().filter(|it| it.gone > 0).map(|it| {
        format!(
            "in `{}`, {} keys of the interrupted run are gone again: the same command with \
             --only-missing --at {at} brings them back",
            it.into, it.gone
        )
    }));
    if !request.dry_run {
        let waits = all.iter().map(|it| await_standbys(it, History::of(&first_map, &it.name)));
        warnings.extend(each_group(waits).await?.into_iter().flatten());
    }
    Ok(Restored { at, namespaces, warnings })
}

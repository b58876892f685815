//! `flotilla restore --rebuild`: gives newly deployed clusters everything that a backup holds.
//!
//! Users, homes and policies come before the keys, so that no client finds the data unguarded.
//! Every step checks what is there already, so the command can be interrupted and repeated. A
//! namespace whose rebuild has finished is never changed again.
//!
//! Repeating a finished rebuild states how many keys are missing, and fails if most are. With
//! `--users` it adds the missing users. A rebuild waits up to 60 s for members that are starting,
//! and a witness that is down holds it up for 2 minutes.

mod ending;
mod failover;
mod members;
mod partitions;

use crate::admin::backup::access::exit;
use anyhow::bail;
use flotilla_backup::archive::StaleCause;
use flotilla_backup::cluster::Cluster;
use flotilla_backup::manifest::{Manifest, Namespace};
use flotilla_backup::point::{Point, Source};
use flotilla_backup::replay::Waves;
use flotilla_backup::restore::in_place::{Counts, Options, Target};
use flotilla_backup::restore::{self, Request, settings};
use flotilla_backup::store::Store;
use flotilla_backup::{Report, format_time};
use flotilla_client::poll::{Polled, poll_until};
use flotilla_procedures::clusters::{Clusters, POLL_INTERVAL, link_fault, timed_out};
use flotilla_procedures::report::Report as Steps;
use flotilla_topology::api::{Home, PdRequest};
use flotilla_topology::features::Feature;
use flotilla_topology::regions::{Action, History};
use std::time::{Duration, Instant};

/// How long a home may take to accept writes, and the links of a namespace to start.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// How far earlier runs of the same rebuild have come in a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    New,
    Begun,
    Finished,
}

struct Rebuild<'a> {
    listed: &'a Clusters,
    /// The cluster that was backed up, or one that has fenced it, and then its unfenced peers.
    clusters: Vec<Cluster>,
    point: Point,
    options: Options,
}

pub(super) async fn run(
    listed: &Clusters,
    store: &Store,
    (request, force, recreate): (&Request, bool, bool),
    (steps, report): (&mut Steps, Report<'_>),
) -> anyhow::Result<()> {
    let source = Source::read(store).await.map_err(exit)?;
    let mut point = source.point(store, &request.namespaces, request.at_ms).await.map_err(exit)?;
    let backup = restore::manifest_of(&point).await.map_err(exit)?;
    point.warnings.iter().for_each(|line| eprintln!("warning: {line}"));
    let clusters = members::connect(listed, &backup).await?;
    // What the rebuild goes on without, and fails for at its end.
    let mut lacks = if point.is_partial { point.warnings.clone() } else { Vec::new() };
    if clusters[0].map().name != backup.cluster_name {
        lacks.extend(point.namespaces.iter().filter(|it| !it.synced).map(|it| {
            let (name, owner) = (&it.name, &backup.cluster_name);
            format!("`{name}` belongs in `{owner}`: repeat the command once that has rejoined")
        }));
        point.namespaces.retain(|it| it.synced);
    }
    // Clients that have come back early keep their writes, in any cluster.
    let options = Options { only_missing: true, rebuilds: true, ..Options::default() };
    let rebuild = Rebuild { listed, clusters, point, options };
    let (mut stages, mut unfinished) = (Vec::new(), Vec::new());
    for namespace in &rebuild.point.namespaces {
        let stage = rebuild.stage(namespace).await?;
        if stage == Stage::New && !force {
            rebuild.check_unused(namespace).await?;
        }
        if stage != Stage::Finished {
            rebuild.check_home(namespace)?;
            unfinished.push(namespace);
        }
        stages.push((namespace, stage));
    }
    let new = Vec::from_iter(stages.iter().filter(|it| it.1 == Stage::New).map(|it| it.0));
    if !new.is_empty() && request.at_ms.is_none() {
        check_latest(&rebuild.point)?;
    }
    let waves = request.rows(&rebuild.point, &rebuild.clusters[0], report).await.map_err(exit)?;
    let at = format_time(rebuild.point.current_ms);
    steps.say(format!("the files for the state of `{}` at {at} are intact", backup.cluster_name));
    if !(new.is_empty() || force || request.dry_run) {
        members::await_started(&rebuild.clusters, steps).await;
    }
    rebuild.match_partitions(&new, recreate, steps).await?;
    // A user that is missing after the first run has been deleted.
    if request.users || (request.namespaces.is_empty() && !new.is_empty()) {
        rebuild.add_users(&backup, steps).await?;
    }
    if !request.dry_run {
        rebuild.create(&unfinished).await?;
    }
    // Before the homes: a namespace with one is not created again.
    if !(force || request.dry_run && recreate) {
        rebuild.check_room(&new).await?;
    }
    if !request.dry_run {
        rebuild.assign_homes(&unfinished, steps).await?;
        lacks.extend(rebuild.set_policies(&new, steps).await);
        rebuild.begin(&unfinished).await?;
    }
    let (mut written, mut missing) = (Vec::new(), 0);
    for (namespace, stage) in stages {
        let outcome = if stage == Stage::Finished {
            let (absent, words) = rebuild.count_missing(namespace, &waves, report).await?;
            missing += absent;
            rebuild.finish(namespace, steps).await?;
            words
        } else if request.dry_run {
            "would be rebuilt".to_owned()
        } else {
            steps.changed = true;
            let history = History::of(&rebuild.writer(namespace).map(), &namespace.name);
            let counts = rebuild.fill(namespace, &waves, report).await?;
            let words = super::counts_in_words(&counts, false);
            written.push((namespace, history, counts));
            words
        };
        steps.say(format!("namespace {}: {outcome}", rebuild.describe(namespace)));
    }
    if request.dry_run {
        return Ok(());
    }
    rebuild.end(&written, steps).await?;
    lacks.extend(rebuild.await_policies(&new, steps).await);
    for namespace in &rebuild.point.namespaces {
        match settings::missing_policy(rebuild.writer(namespace), namespace, &namespace.name) {
            Some(line) if unfinished.contains(&namespace) => lacks.push(line),
            Some(line) => eprintln!("warning: {line}"),
            None => {}
        }
    }
    if !lacks.is_empty() {
        bail!("not every namespace was rebuilt in full: {}", lacks.join("; "));
    }
    steps.say(match missing {
        0 => format!("rebuilt the state at {at}"),
        _ => format!("{missing} keys of the state at {at} are missing"),
    });
    Ok(())
}

/// Refuses the end of an archive whose cluster may have been replaced as the home before that.
fn check_latest(point: &Point) -> anyhow::Result<()> {
    if point.stale.iter().any(|it| it.cause != StaleCause::Lagging) {
        bail!(
            "this archive is current only up to {}, so nothing was changed: rebuild from the \
             archive of the cluster that took over or, if there is none, accept this one with --at {}",
            format_time(point.current_ms),
            format_time(point.at_ms)
        );
    }
    Ok(())
}

impl Rebuild<'_> {
    /// The clusters that get a namespace.
    fn holders(&self, namespace: &Namespace) -> &[Cluster] {
        if namespace.synced { &self.clusters } else { &self.clusters[..1] }
    }

    /// The name of the home that the new clusters have given a namespace.
    fn present_home(&self, namespace: &Namespace) -> Option<String> {
        let homes =
            self.clusters.iter().filter_map(|it| it.map().home_named(&namespace.name).cloned());
        homes.max_by_key(|it| it.home).map(|it| it.name)
    }

    fn named(&self, name: &str) -> Option<&Cluster> {
        self.clusters.iter().find(|it| it.map().name == name)
    }

    /// The cluster that takes a namespace's writes: its present home, or else that of the backup,
    /// or else the cluster that was backed up.
    fn writer(&self, namespace: &Namespace) -> &Cluster {
        let home = self.present_home(namespace).or(namespace.home.clone());
        home.and_then(|home| self.named(&home)).unwrap_or(&self.clusters[0])
    }

    /// Warns if the backup's home takes no part in the rebuild, and refuses if the present one
    /// takes none.
    fn check_home(&self, namespace: &Namespace) -> anyhow::Result<()> {
        let (name, own) = (&namespace.name, self.clusters[0].map().name.clone());
        match (self.present_home(namespace), &namespace.home) {
            (Some(home), _) if self.named(&home).is_none() => bail!(
                "the home of `{name}` is `{home}`, which is fenced or not linked with `{own}`, so \
                 nothing was changed: first run {}",
                Action::Failover(own.clone(), Vec::new())
            ),
            (None, Some(home)) if self.named(home).is_none() => eprintln!(
                "warning: the home of `{name}` was `{home}`, which is fenced or not linked with \
                 `{own}`, so `{own}` becomes the home: once `{home}` has joined, `flotilla \
                 switchover --to {home} --namespace {name}` moves it there"
            ),
            _ => {}
        }
        Ok(())
    }

    fn describe(&self, namespace: &Namespace) -> String {
        let names = Vec::from_iter(self.holders(namespace).iter().map(|it| it.map().name.clone()));
        let home = namespace
            .home
            .as_ref()
            .map(|_| format!(", home {}", self.writer(namespace).map().name));
        format!("{} in {}{}", namespace.name, names.join(" and "), home.unwrap_or_default())
    }

    async fn target<'t>(
        &'t self,
        cluster: &'t Cluster,
        of: &Namespace,
    ) -> anyhow::Result<Target<'t>> {
        Target::inspect(cluster, (&self.point, of), &of.name, &self.options).await.map_err(exit)
    }

    /// Asks every cluster, because the home may have moved since.
    async fn stage(&self, namespace: &Namespace) -> anyhow::Result<Stage> {
        let (mut stage, mut is_unfinished) = (Stage::New, false);
        for cluster in self.holders(namespace) {
            if cluster.map().namespace_named(&namespace.name).is_none() {
                continue;
            }
            let target = self.target(cluster, namespace).await?;
            is_unfinished |= target.is_unfinished();
            if target.proves_finish() {
                return Ok(Stage::Finished);
            } else if target.has_finished() {
                stage = Stage::Finished;
            } else if target.has_begun() && stage == Stage::New {
                stage = Stage::Begun;
            }
        }
        Ok(if is_unfinished { Stage::Begun } else { stage })
    }

    /// Refuses a namespace with keys.
    async fn check_unused(&self, namespace: &Namespace) -> anyhow::Result<()> {
        let (name, mut used) = (&namespace.name, None);
        for cluster in self.holders(namespace) {
            let map = cluster.map();
            let Some(info) = map.namespace_named(name) else { continue };
            if restore::contents(cluster, info).await.map_err(exit)?.has_keys {
                used = Some(map.name.clone());
            }
        }
        let Some(cluster) = used else { return Ok(()) };
        bail!(
            "namespace `{name}` has keys in `{cluster}`, so nothing was changed. If `{cluster}` has \
             survived, the other clusters need `flotilla link rejoin` and no restore. If clients \
             have written to new clusters, --force rebuilds around their keys"
        )
    }

    async fn add_users(&self, backup: &Manifest, steps: &mut Steps) -> anyhow::Result<()> {
        if backup.users.is_none() {
            eprintln!("warning: {}", restore::NO_USERS);
        }
        for cluster in &self.clusters {
            let added =
                settings::missing_users(cluster, backup, !steps.dry_run).await.map_err(exit)?;
            if !added.is_empty() {
                steps.changed = true;
                steps.say(format!("`{}` gets the users {added:?}", cluster.map().name));
            }
        }
        Ok(())
    }

    /// Gives namespaces their settings and homes.
    async fn create(&self, namespaces: &[&Namespace]) -> anyhow::Result<()> {
        for namespace in namespaces {
            for cluster in self.holders(namespace) {
                settings::apply(cluster, namespace).await.map_err(exit)?;
            }
        }
        Ok(())
    }

    /// Marks namespaces as unfinished in every cluster. Nodes of earlier releases accept that only
    /// where they accept writes.
    async fn begin(&self, namespaces: &[&Namespace]) -> anyhow::Result<()> {
        for namespace in namespaces {
            let writer = self.writer(namespace).map().cluster;
            for cluster in self.holders(namespace) {
                let map = cluster.map();
                if map.cluster == writer || map.allows(Feature::RebuildMarks) {
                    self.target(cluster, namespace).await?.begin().await.map_err(exit)?;
                }
            }
        }
        Ok(())
    }

    async fn assign_homes(&self, namespaces: &[&Namespace], steps: &Steps) -> anyhow::Result<()> {
        for cluster in &self.clusters {
            let (map, mut homes) = (cluster.map(), Vec::new());
            let homed = namespaces.iter().filter(|it| it.home.is_some());
            for Namespace { name, .. } in
                homed.filter(|it| self.writer(it).map().cluster == map.cluster)
            {
                let known = map.home_named(name).map(|it| it.home);
                let home = known.unwrap_or(Home { epoch: 1, cluster: map.cluster });
                if known.is_none() {
                    let request =
                        PdRequest::SetHome { name: name.clone(), home, failed_over_from: None };
                    self.listed.call(map.cluster, request).await?;
                }
                homes.push((name.clone(), home));
            }
            if !homes.is_empty() {
                self.listed
                    .wait_until_open(map.cluster, &homes, Instant::now() + READY_TIMEOUT, steps)
                    .await?;
            }
        }
        for cluster in &self.clusters {
            cluster.refresh().await;
        }
        Ok(())
    }

    /// Waits for the links of a namespace without a home. Only through them can the writer tell
    /// which keys the other clusters have.
    async fn await_links(&self, namespace: &Namespace) -> anyhow::Result<()> {
        if self.present_home(namespace).is_some() {
            return Ok(());
        }
        let writer = self.writer(namespace).map().cluster;
        let deadline = Instant::now() + READY_TIMEOUT;
        let peers = self.holders(namespace).iter().map(|it| it.map().cluster);
        for (from, to) in
            peers.filter(|id| *id != writer).flat_map(|id| [(id, writer), (writer, id)])
        {
            poll_until(deadline, POLL_INTERVAL, async || {
                let fault = link_fault(&self.listed.status(from).await?, to, &namespace.name);
                Ok(fault.map_or(Polled::Ready(()), |fault| Polled::Pending(timed_out(&fault))))
            })
            .await?;
        }
        Ok(())
    }

    /// Writes the definitions and the keys.
    async fn fill(
        &self,
        namespace: &Namespace,
        waves: &Waves,
        report: Report<'_>,
    ) -> anyhow::Result<Counts> {
        for cluster in self.holders(namespace) {
            self.target(cluster, namespace).await?.define(waves).await.map_err(exit)?;
        }
        self.await_links(namespace).await?;
        let target = self.target(self.writer(namespace), namespace).await?;
        let counts = target.write(waves, false, report).await.map_err(exit)?;
        for line in settings::differences(&self.clusters[0], namespace, &namespace.name) {
            eprintln!("warning: {line}");
        }
        Ok(counts)
    }
}

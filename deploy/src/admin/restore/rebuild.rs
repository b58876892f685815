//! `flotilla restore --rebuild`: gives newly deployed clusters everything that a backup holds.
//!
//! Users and homes come before the keys, so that no client finds the data unguarded. Every step
//! checks what is there already, so the command can be interrupted and repeated.

use crate::admin::backup::access::{self, exit};
use crate::admin::home::Report as Steps;
use crate::admin::home::clusters::Clusters;
use crate::exit::Exit;
use anyhow::{Context, bail};
use flotilla_backup::Report;
use flotilla_backup::cluster::Cluster;
use flotilla_backup::manifest::{Manifest, Namespace};
use flotilla_backup::point::{Point, Source};
use flotilla_backup::replay::Replay;
use flotilla_backup::restore::in_place::{Options, Target};
use flotilla_backup::restore::{self, Request, settings};
use flotilla_backup::store::Store;
use flotilla_topology::api::{Home, PdRequest};
use std::time::{Duration, Instant};

/// How long a home may take to accept writes.
const HOME_TIMEOUT: Duration = Duration::from_secs(120);

struct Rebuild<'a> {
    listed: &'a Clusters,
    /// The cluster that was backed up, and then the peers that it has not fenced.
    clusters: Vec<Cluster>,
    point: Point,
    options: Options,
}

pub(super) async fn run(
    listed: &Clusters,
    store: &Store,
    (request, force): (&Request, bool),
    (steps, report): (&mut Steps, Report<'_>),
) -> anyhow::Result<()> {
    let source = Source::read(store).await.map_err(exit)?;
    let point = source.point(store, &request.namespaces, request.at_ms).await.map_err(exit)?;
    let backup = restore::manifest_of(&point).await.map_err(exit)?;
    point.warnings.iter().for_each(|line| eprintln!("warning: {line}"));
    let clusters = connect(listed, &backup).await?;
    // Clients that have come back early keep their writes. The links may still be starting.
    let options = Options { only_missing: true, force: true, rebuilds: true, ..Options::default() };
    let rebuild = Rebuild { listed, clusters, point, options };
    for namespace in rebuild.point.namespaces.iter().filter(|_| !force) {
        rebuild.check_unused(namespace).await?;
    }
    let replay = Replay::to(&rebuild.point, &request.scratch, report).await.map_err(exit)?;
    let at = flotilla_backup::format_time(rebuild.point.at_ms);
    steps.say(format!("the files for the state of `{}` at {at} are intact", backup.cluster_name));
    if request.namespaces.is_empty() || request.users {
        rebuild.add_users(&backup, steps).await?;
    }
    if request.dry_run {
        for namespace in &rebuild.point.namespaces {
            steps.say(format!("namespace {}: would be rebuilt", rebuild.describe(namespace)));
        }
        return Ok(());
    }
    for namespace in &rebuild.point.namespaces {
        for cluster in rebuild.holders(namespace) {
            settings::apply(cluster, namespace).await.map_err(exit)?;
        }
    }
    rebuild.assign_homes().await?;
    // From here on, the status reports each namespace that has not been filled.
    for namespace in &rebuild.point.namespaces {
        if !rebuild.has_finished(namespace).await? {
            let target = rebuild.target(rebuild.writer(namespace), namespace).await?;
            target.begin().await.map_err(exit)?;
        }
    }
    for namespace in &rebuild.point.namespaces {
        rebuild.fill(namespace, &replay, (steps, report)).await?;
    }
    if rebuild.point.is_partial {
        bail!("not every namespace was rebuilt: {}", rebuild.point.warnings.join("; "));
    }
    steps.say(format!("rebuilt the state at {at}"));
    Ok(())
}

async fn connect(listed: &Clusters, backup: &Manifest) -> anyhow::Result<Vec<Cluster>> {
    if backup.standalone.is_some() {
        return Err(Exit::usage("this is the backup of a standalone node: use --users instead"));
    }
    let own = listed.find(&backup.cluster_name)?;
    let peers = listed.status(own).await?.map.peers;
    let mut clusters = Vec::new();
    for id in [own].into_iter().chain(peers.iter().filter(|it| it.counts()).map(|it| it.id)) {
        listed
            .status(id)
            .await
            .with_context(|| format!("deploy or fence `{}`", listed.name(id)))?;
        let (pds, files) = listed.access(id)?;
        clusters.push(access::connect(pds, files).await?);
    }
    Ok(clusters)
}

impl Rebuild<'_> {
    /// The clusters that get a namespace.
    fn holders(&self, namespace: &Namespace) -> &[Cluster] {
        if namespace.synced { &self.clusters } else { &self.clusters[..1] }
    }

    /// The cluster that takes a namespace's writes: its present home, or else that of the backup.
    fn writer(&self, namespace: &Namespace) -> &Cluster {
        let homes =
            self.clusters.iter().filter_map(|it| it.map().home_named(&namespace.name).cloned());
        let home = homes.max_by_key(|it| it.home).map(|it| it.name).or(namespace.home.clone());
        let found = self.clusters.iter().find(|it| Some(&it.map().name) == home.as_ref());
        found.unwrap_or(&self.clusters[0])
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

    /// Refuses a namespace with keys, unless an earlier run of this rebuild has begun to fill it.
    async fn check_unused(&self, namespace: &Namespace) -> anyhow::Result<()> {
        let (name, mut used) = (&namespace.name, None);
        for cluster in self.holders(namespace) {
            let map = cluster.map();
            let Some(info) = settings::find(&map, name) else { continue };
            if self.target(cluster, namespace).await?.has_begun() {
                return Ok(());
            } else if restore::contents(cluster, info).await.map_err(exit)?.has_keys {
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

    async fn assign_homes(&self) -> anyhow::Result<()> {
        for cluster in &self.clusters {
            let (map, mut homes) = (cluster.map(), Vec::new());
            let homed = self.point.namespaces.iter().filter(|it| it.home.is_some());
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
                    .wait_until_open(map.cluster, &homes, Instant::now() + HOME_TIMEOUT)
                    .await?;
            }
        }
        for cluster in &self.clusters {
            cluster.refresh().await;
        }
        Ok(())
    }

    /// Asks every cluster, because the home may have moved since.
    async fn has_finished(&self, namespace: &Namespace) -> anyhow::Result<bool> {
        for cluster in self.holders(namespace) {
            if self.target(cluster, namespace).await?.has_finished() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn fill(
        &self,
        namespace: &Namespace,
        replay: &Replay,
        (steps, report): (&mut Steps, Report<'_>),
    ) -> anyhow::Result<()> {
        let has_finished = self.has_finished(namespace).await?;
        for cluster in self.holders(namespace) {
            self.target(cluster, namespace).await?.define(replay).await.map_err(exit)?;
        }
        let target = self.target(self.writer(namespace), namespace).await?;
        let counts = target.write(replay, has_finished, report).await.map_err(exit)?;
        counts.check_whole().map_err(exit)?;
        let (name, missing, kept) = (&namespace.name, counts.created, counts.kept);
        if has_finished && missing > kept {
            bail!(
                "`{name}` was rebuilt before, and {missing} of its keys are gone again: restore \
                 them with --in-place --only-missing --namespace {name}"
            );
        }
        steps.changed |= !has_finished;
        let outcome = match has_finished {
            true => "rebuilt already".to_owned(),
            false => super::counts_in_words(&counts, false),
        };
        steps.say(format!("namespace {}: {outcome}", self.describe(namespace)));
        for line in settings::differences(&self.clusters[0].map(), namespace, name) {
            eprintln!("warning: {line}");
        }
        Ok(())
    }
}

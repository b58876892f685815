//! The work of an archiver that its rounds must not wait for: taking bases and deleting files.

use super::catalog::{Base, Catalog, Chain};
use crate::cluster::{Cluster, groups_of};
use crate::error::Result;
use crate::log::Warnings;
use crate::store::Store;
use crate::{base, snapshots};
use flotilla_topology::api::{ClusterMap, NamespaceInfo};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// A base leaves out a namespace that has a group without a leader for this long.
pub(super) const LEAVE_OUT_AFTER: Duration = Duration::from_secs(15);

pub(super) enum Task {
    /// Takes a base of the whole namespaces that have open chains in this catalog. Unless one
    /// `is_due`, it does so only if the newest base lacks one of them.
    Take { catalog: Catalog, map: Arc<ClusterMap>, is_due: bool },
    /// Deletes the bases and segments that this catalog does not list.
    Sweep(Catalog),
}

/// A base whose files are stored.
pub(super) struct Copied {
    pub(super) base: Base,
    /// The digest of its settings.
    pub(super) settings: u64,
    pub(super) took: Duration,
}

pub(super) async fn run(
    cluster: &Cluster,
    store: &Store,
    mut tasks: mpsc::Receiver<Task>,
    taken: mpsc::Sender<Result<Option<Copied>>>,
) {
    let mut warnings = Warnings::default();
    while let Some(task) = tasks.recv().await {
        match task {
            Task::Sweep(catalog) => {
                if let Err(error) = sweep(store, &catalog).await {
                    tracing::warn!(%error, "cannot delete old files of the archive");
                }
            }
            Task::Take { catalog, map, is_due } => {
                let copied = take((cluster, &map), (store, &catalog), is_due, &mut warnings).await;
                let _ = taken.send(copied).await; // the writer has ended
            }
        }
    }
}

async fn take(
    (cluster, map): (&Cluster, &ClusterMap),
    (store, catalog): (&Store, &Catalog),
    is_due: bool,
    warnings: &mut Warnings,
) -> Result<Option<Copied>> {
    let followed: BTreeSet<_> = catalog.open_chains().map(|chain| chain.group).collect();
    let is_followed =
        |it: &&NamespaceInfo| groups_of(map, it).iter().all(|group| followed.contains(&group.id));
    let namespaces = Vec::from_iter(map.served_namespaces().filter(is_followed));
    let (whole, left_out) = snapshots::available(cluster, &namespaces, LEAVE_OUT_AFTER).await?;
    left_out.iter().for_each(|error| warnings.retrying(error));
    let is_whole = |chain: &&Chain| whole.iter().any(|it| it.spec.name == chain.namespace);
    let chains = || catalog.open_chains().filter(is_whole);
    if !chains().any(|chain| is_due || !catalog.has_base_for(chain)) {
        return Ok(None);
    }
    let (id, began) = (rand::random(), Instant::now());
    let settings = base::settings_digest(cluster, map);
    let folder = Base::folder(store, id);
    let manifest = match base::take_once(cluster, (map, &whole), (&folder, id), &|_, _, _| {}).await
    {
        // The next attempt has the children's chains, and its sweep deletes these files.
        Err(_) if whole.iter().any(|it| cluster.was_split(it)) => return Ok(None),
        taken => taken?,
    };
    let (time_ms, first_segment) = (manifest.times_ms().1, catalog.last_segment + 1);
    let base = Base { id, time_ms, first_segment, chains: chains().map(|it| it.id).collect() };
    Ok(Some(Copied { base, settings, took: began.elapsed() }))
}

async fn sweep(store: &Store, catalog: &Catalog) -> Result<()> {
    let is_unlisted = |name: &str| {
        let id = name.split_once('/').and_then(|(id, _)| u64::from_str_radix(id, 16).ok());
        id.is_some_and(|id| catalog.bases.iter().all(|base| base.id != id))
    };
    store.sweep("bases", is_unlisted).await?;
    let first = catalog.bases.first().map_or(0, |base| base.first_segment);
    let number = |name: &str| name.strip_suffix(".log")?.parse::<u64>().ok();
    store.sweep("log", |name| number(name).is_some_and(|number| number < first)).await
}

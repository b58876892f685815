//! Prepares the rewind of a rejoining cluster's home namespaces: closes them, saves the writes that
//! the peers never got, and only then orders the rewind. It starts with the next incarnation.

use crate::clusters::{Clusters, Snapshot};
use crate::questions;
use crate::rejoin::Rejoin;
use crate::rejoin::notices::notify_all;
use crate::report::Report;
use anyhow::bail;
use flotilla_client::leader::NodeClients;
use flotilla_cut_off::{Diverged, Saved};
use flotilla_group::sync::home::Statement;
use flotilla_group::sync::home::notice::Notice;
use flotilla_topology::api::{Home, HomeState, LosslessTakeover, PdRequest, Standing, Status};
use flotilla_topology::database::join_names;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::regions::{Answer::Warn, Defect};
use futures::future::try_join_all;
use std::path::{Path, PathBuf};

/// The namespaces that are closed, or ordered to rewind, together. Their commits share fsyncs.
const NAMESPACES_AT_ONCE: usize = 16;

/// A namespace whose copy in the rejoining cluster must be rewound.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stale {
    pub namespace: String,
    /// The assignment among the other clusters.
    pub home: Home,
    /// The peer whose copy shows which writes were cut off.
    pub survivor: ClusterId,
    pub cut_off_ms: u64,
}

/// The times up to which a cluster has begun, and has been ordered, to undo cut-off writes.
fn begun_and_ordered_ms(own: &Status, namespace: &str) -> (u64, u64) {
    let order = own.map.home_named(namespace).and_then(|home| home.discard);
    (own.home(namespace).map_or(0, |it| it.discarded_ms), order.map_or(0, |it| it.cut_off_ms))
}

/// Whether a failover has cut a cluster off, and no failback has begun since.
pub fn awaits_failback(snapshot: &Snapshot, cluster: ClusterId) -> bool {
    let (own, regions) = (&snapshot.statuses[&cluster], snapshot.regions());
    snapshot.statuses.values().flat_map(|it| it.homes()).any(|home| {
        let (begun_ms, ordered_ms) = begun_and_ordered_ms(own, &home.namespace);
        let mark_ms = regions.cut_off_ms(cluster, &home.namespace);
        own.synced(&home.namespace).is_some() && mark_ms > Some(begun_ms.max(ordered_ms))
    })
}

/// The namespaces of a cluster that need a rewind which is not running.
pub fn due(snapshot: &Snapshot, cluster: ClusterId) -> Vec<Stale> {
    let (own, regions) = (&snapshot.statuses[&cluster], snapshot.regions());
    let peers = || snapshot.statuses.values().filter(|status| status.map.cluster != cluster);
    let stale = |namespace: &String| {
        let (begun_ms, ordered_ms) = begun_and_ordered_ms(own, namespace);
        let answered_ms = begun_ms.max(ordered_ms);
        let by_peers = regions.cut_off_ms(cluster, namespace).filter(|ms| *ms > answered_ms);
        let by_itself = own.cut_off_ms(cluster, namespace).filter(|_| begun_ms >= ordered_ms);
        // After an interruption the file is written again, since the peers may have changed.
        let is_running = own.home(namespace).is_some_and(|it| it.state == HomeState::Loading)
            && !peers().any(|peer| peer.has_fenced(cluster));
        let resumed = Some(ordered_ms).filter(|ms| *ms > 0 && !is_running);
        let cut_off_ms = by_peers.max(by_itself).max(resumed)?.max(answered_ms + 1);
        let home = regions.home(namespace)?.home;
        let rank = |id: &ClusterId| (regions.defect(*id, namespace).is_none(), *id == home.cluster);
        let survivor = peers().map(|peer| peer.map.cluster).max_by_key(rank)?;
        Some(Stale { namespace: namespace.clone(), home, survivor, cut_off_ms })
    };
    let synced = own.map.namespaces.iter().filter(|info| info.spec.synced);
    synced.filter_map(|info| stale(&info.spec.name)).collect()
}

/// Why a cluster keeps its copy, if a rewind is due and even the best peer has lost rows.
pub fn incomplete_survivor(snapshot: &Snapshot, cluster: ClusterId) -> Option<String> {
    let regions = snapshot.regions();
    let lacks = |it: &Stale| regions.condition(it.survivor, &it.namespace).has(Defect::Incomplete);
    let Stale { namespace, survivor, .. } = due(snapshot, cluster).into_iter().find(lacks)?;
    Some(format!("`{}` {} of `{namespace}`", regions.name(survivor), Defect::Incomplete))
}

/// Whether every cluster has the namespace. No rejoin or switchover of another one can finish.
pub fn is_shared(snapshot: &Snapshot, namespace: &str) -> bool {
    snapshot.statuses.values().all(|status| status.synced(namespace).is_some())
}

/// Why a cluster whose links are live has not finished its rejoin, if it has not.
pub fn unfinished(snapshot: &Snapshot, cluster: ClusterId) -> Option<String> {
    let regions = snapshot.regions();
    let home = snapshot.statuses[&cluster].homes().iter().find(|home| {
        let is_opening = home.state == HomeState::Opening;
        is_shared(snapshot, &home.namespace)
            && (is_opening || regions.defect(cluster, &home.namespace).is_some())
    })?;
    Some(format!("the full syncs of `{}` have not finished", home.namespace))
}

/// Takes the three steps.
pub async fn prepare(
    rejoin: &Rejoin<'_>,
    snapshot: &Snapshot,
    due: &[Stale],
    report: &mut Report,
) -> anyhow::Result<()> {
    let Rejoin { clusters, cluster, .. } = *rejoin;
    let (own, regions) = (&snapshot.statuses[&cluster], snapshot.regions());
    let name = &own.map.name;
    if !own.map.level.has(Feature::Rewinds) {
        bail!(
            "refused: `{name}` is at format level {}, and would delete its copy before it has \
             another: upgrade all its members first",
            own.map.level
        );
    }
    for Stale { namespace, survivor, .. } in due {
        let (condition, peer) = (regions.condition(*survivor, namespace), regions.name(*survivor));
        if let Some(defect) = condition.obstacle(questions::REWIND) {
            bail!(
                "refused: `{name}` may have the last copy of `{namespace}`, because `{peer}` \
                 {defect}: see `flotilla status`"
            );
        } else if let Some(reason) = condition.reasons(questions::REWIND, Warn).next() {
            report.say(format!("warning: in `{namespace}`, `{peer}` {}", reason.defect));
        }
    }
    let path = file_of(name, rejoin.out);
    report.say(format!(
        "`{name}` stops accepting writes in `{}`, saves those that were cut off to {}, and \
         replaces only what differs from its peers",
        join_names(due.iter().map(|it| it.namespace.as_str())),
        path.display()
    ));
    if report.dry_run {
        return Ok(());
    }
    let nodes = NodeClients::new(clusters.tls(cluster)?);
    let mut homes = Vec::new();
    for stale in due {
        let home = outranking(clusters, own, stale).await?;
        homes.push((stale, Statement { home, name: regions.name(home.cluster) }));
    }
    for some in homes.chunks(NAMESPACES_AT_ONCE) {
        try_join_all(some.iter().map(|(stale, to)| close(&nodes, own, stale, to))).await?;
    }
    let saved = save(rejoin, snapshot, due, &path, report).await?;
    let noun = if saved.records == 1 { "record" } else { "records" };
    report.say(format!("saved {} {noun} to {}", saved.records, saved.file));
    if saved.records > 0 {
        report.say(saved.acknowledged.advice(&saved.file));
    }
    saved.warnings.iter().for_each(|warning| report.say(format!("warning: {warning}")));
    report.saved.push(saved);
    if clusters.status(cluster).await?.map.incarnation != own.map.incarnation {
        bail!("refused: another command has begun the rejoin of `{name}` meanwhile");
    }
    for some in homes.chunks(NAMESPACES_AT_ONCE) {
        try_join_all(some.iter().map(|(stale, to)| order(rejoin, stale, to.home))).await?;
    }
    Ok(())
}

/// Where the cut-off writes of a cluster are saved.
pub(crate) fn file_of(cluster: &str, out: Option<&Path>) -> PathBuf {
    out.map_or_else(|| format!("cut-off-{cluster}.jsonl").into(), ToOwned::to_owned)
}

/// Stops the writes of a namespace in the rejoining cluster.
async fn close(
    nodes: &NodeClients,
    own: &Status,
    stale: &Stale,
    to: &Statement,
) -> anyhow::Result<()> {
    notify_all(nodes, own, &stale.namespace, &Notice::Assignment(to.clone())).await?;
    notify_all(nodes, own, &stale.namespace, &Notice::CutOff).await
}

/// Has the rejoining cluster's PD store the order to rewind a namespace.
async fn order(rejoin: &Rejoin<'_>, stale: &Stale, home: Home) -> anyhow::Result<()> {
    let Rejoin { clusters, cluster, .. } = *rejoin;
    let (name, cut_off_ms) = (stale.namespace.clone(), stale.cut_off_ms);
    let assignment = PdRequest::SetHome { name: name.clone(), home, failed_over_from: None };
    clusters.call(cluster, assignment).await?;
    clusters.call(cluster, PdRequest::DiscardCutOff { name, cut_off_ms }).await
}

async fn save(
    rejoin: &Rejoin<'_>,
    all: &Snapshot,
    due: &[Stale],
    path: &Path,
    report: &Report,
) -> anyhow::Result<Saved> {
    let Rejoin { clusters, cluster, out_bytes_max, .. } = *rejoin;
    let (own, regions, mut diverged) = (&all.statuses[&cluster], all.regions(), Vec::new());
    for Stale { namespace, home, survivor, .. } in due {
        let failed_over = all.home(namespace).and_then(|it| it.failed_over_from) == Some(cluster);
        let lossless = lossless_takeover(all, (cluster, *survivor), namespace);
        let thirds = all.statuses.keys().filter(|id| ![cluster, *survivor].contains(id));
        let thirds = thirds.filter(|id| regions.defect(**id, namespace).is_none());
        let thirds = thirds.map(|id| clusters.nodes(all, *id)).collect::<Result<_, _>>()?;
        let is_half_rewound = own.home(namespace).is_some_and(|it| it.state == HomeState::Loading);
        let had_fenced_survivor =
            own.map.peer(*survivor).is_some_and(|it| it.standing != Standing::Live);
        let (home, survivor) = (*home, clusters.nodes(all, *survivor)?);
        diverged.push(Diverged {
            namespace,
            home,
            survivor,
            thirds,
            failed_over,
            had_fenced_survivor,
            is_half_rewound,
            lossless,
        });
    }
    let file = (path, out_bytes_max.map_or(Ok(u64::MAX), |room| room(path))?);
    let progress = report.progress("saving", "records");
    flotilla_cut_off::save(&clusters.nodes(all, cluster)?, diverged, file, &progress).await
}

/// The survivor's takeover from `cluster`, unless an acknowledged write may be missing after all:
/// the survivor's copy has a defect, or an operator let the old home write without its lease.
fn lossless_takeover<'a>(
    all: &'a Snapshot,
    (cluster, survivor): (ClusterId, ClusterId),
    namespace: &str,
) -> Option<&'a LosslessTakeover> {
    let mut known = all.statuses.get(&survivor)?.facts.lossless_takeovers.iter();
    let takeover = known.find(|it| it.from == cluster && it.namespace == namespace)?;
    (all.statuses.contains_key(&cluster) && all.regions().upholds(survivor, takeover))
        .then_some(takeover)
}

/// The survivors' assignment, raised above one that only the rejoining cluster has heard of.
async fn outranking(clusters: &Clusters, own: &Status, stale: &Stale) -> anyhow::Result<Home> {
    let later = own.map.home_named(&stale.namespace).filter(|known| known.home > stale.home);
    let Some(later) = later else { return Ok(stale.home) };
    let home = Home { epoch: later.home.epoch + 1, ..stale.home };
    let (name, failed_over_from) = (stale.namespace.clone(), Some(own.map.cluster));
    clusters.call(home.cluster, PdRequest::SetHome { name, home, failed_over_from }).await?;
    Ok(home)
}

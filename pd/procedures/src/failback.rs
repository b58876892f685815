//! Brings a cluster back after a failover, and returns its homes to it.
//!
//! The cluster rejoins as in `flotilla link rejoin`, which saves and undoes the writes that were cut
//! off (see `rewind`). A switchover then returns the namespaces that had failed over.

use crate::clusters::{Clusters, Snapshot, timed_out};
use crate::course::{Course, Waited};
use crate::rejoin::{Rejoin, rewind};
use crate::report::Report;
use crate::switchover::{self, Checks};
use anyhow::bail;
use flotilla_client::exit::{self, Exit};
use flotilla_topology::api::{HomeState, LinkOp, PeerCluster, Standing, Status};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::regions::{Action, Defect};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// What an operator asks of a failback.
pub struct Failback<'a> {
    /// The cluster to bring back. It is needed only if several were cut off.
    pub to: Option<ClusterId>,
    /// The namespaces to return to it; all if this is empty.
    pub namespaces: &'a [String],
    /// Where to save writes that were cut off.
    pub out: Option<&'a Path>,
    /// `None` leaves the homes where they are.
    pub switch_back: Option<Checks>,
}

impl Failback<'_> {
    /// Returns when the cluster has rejoined, and its homes accept writes.
    pub async fn run(
        &self,
        clusters: &Clusters,
        deadline: Instant,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let (all, named) = (clusters.ask_all().await, self.to);
        if let Some(why) = all.silent.values().next().filter(|_| all.statuses.is_empty()) {
            return Err(Exit::error(exit::CANNOT_CONNECT, why.clone()));
        }
        let namespaces = all.select(self.namespaces)?;
        let returning = returning(&all, named)?;
        // A silent cluster may be the one that waits, or the only one that knows of the failover.
        if let Some((id, why)) = all.silent.iter().find(|(id, _)| match returning {
            Some(cluster) => **id == cluster,
            None => !all.statuses.values().any(|it| it.has_fenced(**id)),
        }) {
            let line = format!("start `{}` first: {why}", clusters.name(*id));
            return Err(Exit::error(exit::CANNOT_CONNECT, line));
        }
        let Some(cluster) = returning else {
            if let Some(name) = named.map(|id| clusters.name(id))
                && !matches!(self::returning(&all, None), Ok(None))
            {
                bail!(
                    "not `{name}` but another cluster is waiting for a failback, so nothing was \
                     changed: `flotilla status` names it"
                );
            }
            report.say("no cluster is waiting for a failback: nothing changes");
            let names = all.statuses.keys().filter(|id| named.is_none_or(|it| it == **id));
            name_files(&self.earlier_files(clusters, names.copied()), report);
            return wait_for_homes(clusters, &all, deadline, report).await;
        };
        let earlier = self.earlier_files(clusters, [cluster]);
        let (out, out_bytes_max) = (self.out, None);
        let rejoin = Rejoin { clusters, cluster, out, out_bytes_max, force: false, deadline };
        let counted = counted_peers(&rejoin, all)?;
        lift_fences(&rejoin, &counted, report).await?;
        rejoin.run(counted, report).await?;
        if let Some(checks) = self.switch_back {
            switch_back(&rejoin, &namespaces, checks, report).await?;
        }
        name_files(&earlier, report);
        // A run that saves writes gives the advice for its file.
        let has_advised = !earlier.is_empty() || report.saved.iter().any(|it| it.records > 0);
        if report.changed && !report.dry_run && !has_advised {
            report.say(
                "if an earlier run has saved writes to another place, `flotilla cut-off apply FILE \
                 --dry-run` shows what they would change, and warns of those that were not \
                 acknowledged",
            );
        }
        Ok(())
    }

    /// The files with records that earlier failbacks of these clusters have saved.
    fn earlier_files(
        &self,
        clusters: &Clusters,
        of: impl IntoIterator<Item = ClusterId>,
    ) -> BTreeSet<PathBuf> {
        let paths = of.into_iter().map(|id| rewind::file_of(&clusters.name(id), self.out));
        paths.flat_map(|path| flotilla_cut_off::earlier_files(&path)).collect()
    }
}

fn name_files(earlier: &BTreeSet<PathBuf>, report: &mut Report) {
    for file in earlier.iter().map(|path| path.display()) {
        report.say(format!(
            "an earlier run has saved writes to {file}: `flotilla cut-off apply {file} --dry-run` \
             shows which are not applied yet"
        ));
    }
}

/// An interrupted failback may have made its last assignment, which has yet to take effect.
async fn wait_for_homes(
    clusters: &Clusters,
    all: &Snapshot,
    deadline: Instant,
    report: &Report,
) -> anyhow::Result<()> {
    for (id, status) in all.statuses.iter().filter(|_| !report.dry_run) {
        let homes = status.homes().iter().filter(|it| it.state == HomeState::Opening);
        let shared = homes.filter(|it| rewind::is_shared(all, &it.namespace));
        let opening: Vec<_> = shared.map(|it| (it.namespace.clone(), it.home)).collect();
        clusters.wait_until_open(*id, &opening, deadline, report).await?;
    }
    Ok(())
}

/// The cluster to bring back: one that was cut off or is being rewound, or else a former home.
pub(super) fn returning(
    all: &Snapshot,
    named: Option<ClusterId>,
) -> anyhow::Result<Option<ClusterId>> {
    let regions = all.regions();
    let peers: BTreeSet<_> =
        all.statuses.values().flat_map(|it| &it.map.peers).map(|it| it.id).collect();
    let homes = || all.statuses.values().flat_map(|it| it.homes());
    let waits = |id: &ClusterId| {
        homes().any(|home| match regions.defect(*id, &home.namespace) {
            Some(Defect::CutOff | Defect::Rewinding) => true,
            Some(Defect::Fenced | Defect::LostState) if named == Some(*id) => true,
            _ => regions.home(&home.namespace).is_some_and(|it| it.failed_over_from == Some(*id)),
        })
    };
    let found: Vec<ClusterId> = peers.into_iter().filter(waits).collect();
    let names = || found.iter().map(|id| regions.name(*id)).collect::<Vec<_>>().join("`, `");
    match named {
        None if found.len() > 1 => {
            bail!("`{}` all wait for a failback: choose one with --to", names())
        }
        None => Ok(found.first().copied()),
        Some(named) => Ok(found.contains(&named).then_some(named)),
    }
}

/// The status of the cluster and of the peers that it counts in its rejoin. These include the peers
/// that have gone on without it, although it has fenced them.
fn counted_peers(rejoin: &Rejoin<'_>, mut all: Snapshot) -> anyhow::Result<Snapshot> {
    let (own, regions) = (&all.statuses[&rejoin.cluster], all.regions());
    let mut counted = BTreeSet::from([rejoin.cluster]);
    for peer in &own.map.peers {
        let is_whole = |status: &Status| {
            let mut homes = status.homes().iter();
            status.has_fenced(rejoin.cluster)
                && homes.any(|home| regions.defect(peer.id, &home.namespace).is_none())
        };
        if regions.rival(rejoin.cluster) == Some(peer.id) {
            let (own, peer) = (&own.map.name, &peer.name);
            bail!(
                "refused: `{own}` and `{peer}` have each taken homes from the other: first move \
                 them all with {}",
                Action::ForcedFailover(peer.clone(), vec![own.clone()])
            );
        }
        if peer.counts() {
            rejoin.clusters.check_listed(peer.id)?;
        } else if !all.statuses.get(&peer.id).is_some_and(is_whole) {
            continue;
        }
        counted.insert(peer.id);
    }
    all.statuses.retain(|id, _| counted.contains(id));
    all.silent.retain(|id, _| counted.contains(id));
    Ok(all)
}

/// Lifts the cluster's own fences of these peers, unless its rejoin would then be refused.
async fn lift_fences(
    rejoin: &Rejoin<'_>,
    counted: &Snapshot,
    report: &mut Report,
) -> anyhow::Result<()> {
    let is_lifted = |peer: &PeerCluster| !peer.counts() && counted.statuses.contains_key(&peer.id);
    let mut statuses = counted.statuses.clone();
    let peers = statuses.get_mut(&rejoin.cluster).into_iter().flat_map(|own| &mut own.map.peers);
    peers.filter(|it| is_lifted(it)).for_each(|it| it.standing = Standing::Returning);
    rejoin.refuse_if_blocked(&Snapshot { statuses, ..Snapshot::default() }).await?;
    let own = &counted.statuses[&rejoin.cluster].map;
    for peer in own.peers.iter().filter(|it| is_lifted(it)) {
        rejoin.operate(rejoin.cluster, peer.id, LinkOp::Return, report).await?;
        report.say(format!(
            "in namespaces without a home, keys that `{}` deleted during its fence of `{}` may \
             reappear",
            own.name, peer.name
        ));
    }
    Ok(())
}

/// Waits for what would refuse a switchover, since the cluster has only just rejoined.
async fn switch_back(
    rejoin: &Rejoin<'_>,
    namespaces: &[String],
    checks: Checks,
    report: &mut Report,
) -> anyhow::Result<()> {
    let Rejoin { clusters, cluster, deadline, .. } = *rejoin;
    let plan = |snapshot: Snapshot| {
        let returns = |namespace: &&String| {
            let home = snapshot.home(namespace).filter(|_| rewind::is_shared(&snapshot, namespace));
            home.is_some_and(|it| {
                it.home.cluster == cluster || it.failed_over_from == Some(cluster)
            })
        };
        let names: Vec<String> = namespaces.iter().filter(returns).cloned().collect();
        switchover::plan(&snapshot, cluster, &names, checks)
    };
    let mut course = Course::until(deadline);
    let moves = loop {
        let why = match rejoin.read().await.map_err(|error| exit::in_a_line(&error)).and_then(plan)
        {
            Ok(moves) => break moves,
            Err(why) => why,
        };
        if report.dry_run {
            // The obstacle may be one that the rejoin would have removed.
            report.changed = true;
            report.say("a switchover then returns the namespaces that had failed over");
            return Ok(());
        } else if course.wait_for(&why, report).await == Waited::Late {
            return Err(timed_out(&why));
        }
    };
    if moves.is_empty() && !namespaces.is_empty() {
        let name = clusters.name(cluster);
        report.say(format!(
            "no home moves, since none had last failed over from `{name}`: {} moves them there",
            Action::Switchover(name.clone())
        ));
    }
    switchover::execute(clusters, cluster, moves, deadline, report).await
}

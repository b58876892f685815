//! Takes a snapshot of each of some groups at its leader, and reads its rows.
//!
//! All snapshots are taken before any is read, so their times are close together however long the
//! reading takes. Nothing is written to the cluster.
//!
//! If a node fails during the copy, its groups get new snapshots, which widens that window. A
//! running import or clean does not make a namespace incomplete: those are ordinary writes.

pub(crate) mod kept;

use crate::cluster::{Cluster, GROUPS_AT_ONCE, LEADER_TIMEOUT, groups_of, replaced, unexpected};
use crate::error::{Error, Result};
use crate::progress::{Phase, Report};
use bytes::Bytes;
use flotilla_base::time::format_time;
use flotilla_group::messages::backup::{Answer, Call, Position};
use flotilla_model::view::Row;
use flotilla_topology::api::{ClusterMap, GroupInfo, NamespaceInfo};
use flotilla_topology::ids::GroupId;
use flotilla_topology::refusal::RefusalKind;
use flotilla_topology::regions::Answer::{No, Warn};
use flotilla_topology::regions::{Defect, Question, Reason};
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt, future, stream};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Snapshots that are taken of one group, if its nodes keep failing.
const SNAPSHOTS_MAX: usize = 4;
/// A node releases a snapshot that is not renewed for a minute.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// How long a copy waits for a first sync. That of a new, empty namespace ends within this time.
const FIRST_SYNC_TIMEOUT: Duration = Duration::from_secs(5);
const FIRST_SYNC_PAUSE: Duration = Duration::from_millis(250);

/// A warning for each peer whose recent writes a namespace lacks.
pub fn warnings(cluster: &Cluster, namespace: &NamespaceInfo) -> Vec<String> {
    let (name, condition) = (&namespace.spec.name, cluster.condition(namespace));
    let line = |reason| format!("namespace `{name}` is stale: {}", describe(cluster, reason));
    let mut reasons = Vec::from_iter(condition.reasons(Question::Backup, Warn));
    reasons.dedup_by(|a, b| a.peer.is_some() && a.peer == b.peer);
    reasons.into_iter().map(line).collect()
}

fn describe(cluster: &Cluster, Reason { defect, peer, through_ms, .. }: Reason) -> String {
    let map = cluster.map();
    let Some(name) = peer.and_then(|id| map.peer(id)).map(|peer| &peer.name) else {
        return format!("this cluster {defect}");
    };
    let lacks = match through_ms.map(format_time) {
        Some(time) => format!("has the writes of `{name}` only up to {time}"),
        None => format!("may lack any write of `{name}`"),
    };
    match defect {
        Defect::Behind => format!("it {lacks}"),
        Defect::Fenced => format!("`{name}` has fenced this cluster, which {lacks}"),
        Defect::Filling => format!("its first sync from `{name}` has not finished"),
        Defect::LostState => format!("this cluster was wiped or restored, and {lacks}"),
        Defect::NoLease => format!("this cluster {defect}, may have been replaced, and {lacks}"),
        _ => format!("this cluster {defect}, and {lacks}"),
    }
}

/// Fails if the cluster was replaced, or if PD shows one of these namespaces to be incomplete.
/// Logs a warning for those that are stale.
pub async fn check_source(cluster: &Cluster, namespaces: &[&NamespaceInfo]) -> Result<()> {
    await_first_syncs(cluster, namespaces).await?;
    cluster.probe_idle_links(namespaces).await;
    for namespace in namespaces {
        if check_whole(cluster, namespace).is_err() {
            // The nodes name the cause better: to PD a rewind looks like a first sync.
            let probed = probe(cluster, namespace, LEADER_TIMEOUT).await;
            probed.map_err(|error| in_namespace(namespace, error))?;
        }
        warnings(cluster, namespace).iter().for_each(|line| tracing::warn!("{line}"));
    }
    Ok(())
}

/// The time after which these namespaces may lack writes of their homes, if one is stale. It is 0
/// if no such time is known.
pub async fn current_through_ms(cluster: &Cluster, all: &[&NamespaceInfo]) -> Result<Option<u64>> {
    let mut homed = all.to_vec();
    homed.retain(|it| cluster.map().home_of(it.id).is_some());
    if !homed.is_empty() {
        await_first_syncs(cluster, &homed).await?;
        cluster.probe_idle_links(&homed).await;
    }
    Ok(homed.iter().filter_map(|it| cluster.condition(it).current_through_ms()).min())
}

async fn await_first_syncs(cluster: &Cluster, namespaces: &[&NamespaceInfo]) -> Result<()> {
    let began = Instant::now();
    loop {
        cluster.check_not_replaced().await?;
        let mut all = namespaces.iter().map(|it| cluster.condition(it));
        // PD learns of the end of a restore or a rewind a second late.
        if began.elapsed() >= FIRST_SYNC_TIMEOUT
            || !all.any(|it| it.has(Defect::Filling) || it.has(Defect::Restoring))
        {
            return Ok(());
        }
        tokio::time::sleep(FIRST_SYNC_PAUSE).await;
    }
}

fn check_whole(cluster: &Cluster, namespace: &NamespaceInfo) -> Result<()> {
    match cluster
        .condition(namespace)
        .reasons(Question::Backup, No)
        .find(|_| !cluster.allows_incomplete)
    {
        None => Ok(()),
        Some(reason) => Err(Error::Incomplete(format!(
            "{}: copy a peer instead, or save what is here with `flotilla backup \
             --allow-incomplete`",
            describe(cluster, reason)
        ))),
    }
}

/// The namespaces that can be copied now, and an error for each one that is incomplete or has a
/// group without a leader for `timeout`.
pub async fn available<'n>(
    cluster: &Cluster,
    namespaces: &[&'n NamespaceInfo],
    timeout: Duration,
) -> Result<(Vec<&'n NamespaceInfo>, Vec<Error>)> {
    await_first_syncs(cluster, namespaces).await?;
    let probes = stream::iter(namespaces).map(|namespace| probe(cluster, namespace, timeout));
    let probed: Vec<_> = probes.buffered(GROUPS_AT_ONCE).collect().await;
    let (mut whole, mut left_out) = (Vec::new(), Vec::new());
    for (namespace, probed) in namespaces.iter().zip(probed) {
        match probed.map_err(|error| in_namespace(namespace, error)) {
            Ok(()) => whole.push(*namespace),
            Err(error @ (Error::Incomplete(_) | Error::Unreachable(_))) => left_out.push(error),
            Err(error) => return Err(error),
        }
    }
    cluster.probe_idle_links(&whole).await;
    Ok((whole, left_out))
}

/// Takes and releases a snapshot of each group.
async fn probe(cluster: &Cluster, namespace: &NamespaceInfo, timeout: Duration) -> Result<()> {
    let (session, map) = (rand::random::<u64>(), cluster.map());
    let attempt = async |map: &ClusterMap, _: &[&NamespaceInfo]| -> Result<()> {
        for info in groups_of(map, namespace) {
            let (node, _) = open(cluster, (session, info.id), timeout).await?;
            // If this fails, the node releases the snapshot by itself.
            let _ = cluster.call(&node, &Call::Close { session, group: info.id }).await;
        }
        Ok(())
    };
    cluster.across_splits((map.as_ref(), std::slice::from_ref(&namespace)), attempt).await?;
    check_whole(cluster, namespace)
}

/// Takes a snapshot at a group's leader. Returns the node too.
async fn open(
    cluster: &Cluster,
    (session, group): (u64, GroupId),
    timeout: Duration,
) -> Result<(String, Position)> {
    match cluster.at_leader(group, &Call::Open { session, group }, timeout).await {
        Ok((Answer::At(position), node)) => Ok((node, position)),
        Ok(_) => Err(unexpected()),
        Err(Error::Refused(why)) if RefusalKind::of(&why) == Some(RefusalKind::Unfinished) => {
            Err(Error::Incomplete(why))
        }
        Err(error) => Err(error),
    }
}

/// Passes a snapshot of each group to `copy`, and returns its results. If a node fails meanwhile,
/// `copy` is called again with a new snapshot of that group. `id` is a random number.
pub async fn copy_all<T>(
    cluster: &Cluster,
    (id, groups): (u64, &[(&NamespaceInfo, &GroupInfo)]),
    report: Report<'_>,
    copy: impl AsyncFn(&GroupInfo, Reader<'_>) -> Result<T>,
) -> Result<BTreeMap<GroupId, T>> {
    let mut namespaces = Vec::from_iter(groups.iter().map(|(namespace, _)| *namespace));
    namespaces.dedup_by_key(|namespace| namespace.id);
    check_source(cluster, &namespaces).await?;
    let (open, rows) = Default::default();
    let session = Session { cluster, id, report, open, rows };
    let copied = tokio::select! {
        copied = session.copy_all(groups, &copy) => copied,
        () = session.keep_renewing() => unreachable!("it renews for ever"),
    };
    let left: Vec<GroupId> = session.open.borrow().keys().copied().collect();
    stream::iter(left).for_each_concurrent(GROUPS_AT_ONCE, |group| session.close(group)).await;
    // A snapshot may have waited for its node, and that may have returned with other data.
    cluster.check_not_replaced().await?;
    for namespace in namespaces {
        // Nodes delete the old groups of a split without regard to open snapshots.
        if cluster.was_split(namespace) {
            return Err(in_namespace(namespace, replaced()));
        }
        let condition = cluster.condition(namespace);
        if [Defect::LostState, Defect::Suspect, Defect::Incomplete]
            .iter()
            .any(|it| condition.has(*it))
        {
            check_whole(cluster, namespace).map_err(|error| in_namespace(namespace, error))?;
        }
    }
    copied
}

/// Reads the rows of one snapshot, in order.
pub struct Reader<'s> {
    /// Where in the group's log the snapshot was taken.
    pub position: Position,
    session: &'s Session<'s>,
    group: GroupId,
    node: String,
    /// The key of the next row; `None` after the last.
    from: Option<Bytes>,
}

impl Reader<'_> {
    /// About a mebibyte of further rows; `None` after the last.
    pub async fn next_rows(&mut self) -> Result<Option<Vec<Row>>> {
        let Some(from) = self.from.take() else { return Ok(None) };
        let (session, node) = (self.session, &self.node);
        let call = Call::Rows { session: session.id, group: self.group, from };
        match session.cluster.call(node, &call).await? {
            Answer::Rows { rows, next } => {
                self.from = next;
                crate::contents::warn_of_partial_rows(&rows);
                session.rows.set(session.rows.get() + rows.len() as u64);
                (session.report)(Phase::Copying, session.rows.get(), None);
                Ok(Some(rows))
            }
            Answer::Gone => Err(Error::Unreachable(format!("node {node} has lost the snapshot"))),
            _ => Err(unexpected()),
        }
    }
}

struct Session<'a> {
    cluster: &'a Cluster,
    id: u64,
    report: Report<'a>,
    /// The node and the position of each snapshot that is open.
    open: RefCell<BTreeMap<GroupId, (String, Position)>>,
    rows: Cell<u64>,
}

fn in_namespace(namespace: &NamespaceInfo, error: Error) -> Error {
    error.within(&format!("cannot copy namespace `{}`: ", namespace.spec.name), "")
}

impl Session<'_> {
    async fn copy_all<T>(
        &self,
        groups: &[(&NamespaceInfo, &GroupInfo)],
        copy: &impl AsyncFn(&GroupInfo, Reader<'_>) -> Result<T>,
    ) -> Result<BTreeMap<GroupId, T>> {
        let opened = stream::iter(groups).map(|(namespace, group)| async move {
            self.open(group.id).await.map_err(|error| in_namespace(namespace, error))
        });
        opened.buffer_unordered(GROUPS_AT_ONCE).try_collect::<()>().await?;
        let limit = &self.cluster.copy_limit();
        let copied = groups.iter().map(|(namespace, group)| async move {
            let copied = limit.run(group.id, self.copy(group, copy)).await;
            Ok::<_, Error>((group.id, copied.map_err(|error| in_namespace(namespace, error))?))
        });
        FuturesUnordered::from_iter(copied).try_collect().await
    }

    async fn open(&self, group: GroupId) -> Result<()> {
        let opened = open(self.cluster, (self.id, group), LEADER_TIMEOUT).await?;
        self.open.borrow_mut().insert(group, opened);
        Ok(())
    }

    async fn close(&self, group: GroupId) {
        let Some((node, _)) = self.open.borrow_mut().remove(&group) else { return };
        // If this fails, the node releases the snapshot by itself.
        let _ = self.cluster.call(&node, &Call::Close { session: self.id, group }).await;
    }

    async fn keep_renewing(&self) {
        let call = Call::Renew { session: self.id };
        loop {
            tokio::time::sleep(RENEW_INTERVAL).await;
            let nodes: BTreeSet<String> =
                self.open.borrow().values().map(|it| it.0.clone()).collect();
            // A snapshot that is lost is taken again when its turn comes.
            let calls = future::join_all(nodes.iter().map(|node| self.cluster.call(node, &call)));
            let _ = tokio::time::timeout(RENEW_INTERVAL, calls).await;
        }
    }

    async fn copy<T>(
        &self,
        info: &GroupInfo,
        copy: &impl AsyncFn(&GroupInfo, Reader<'_>) -> Result<T>,
    ) -> Result<T> {
        let (group, mut taken) = (info.id, 1);
        loop {
            let (node, position) = self.open.borrow()[&group].clone();
            let reader = Reader { position, session: self, group, node, from: Some(Bytes::new()) };
            let copied = copy(info, reader).await;
            self.close(group).await;
            match copied {
                Err(Error::Unreachable(why)) if taken < SNAPSHOTS_MAX => {
                    tracing::warn!(%group, why, "taking another snapshot");
                    taken += 1;
                    self.open(group).await?;
                }
                copied => return copied,
            }
        }
    }
}

//! Reads groups from the checkpoints that their nodes took before a rewind.

use super::{Reader, Session};
use crate::cluster::{Cluster, unexpected};
use crate::error::{Error, Result};
use crate::progress::Report;
use bytes::Bytes;
use flotilla_group::messages::backup::{Answer, Call};
use flotilla_topology::api::{GroupInfo, RewindStart};
use flotilla_topology::ids::GroupId;
use futures::TryStreamExt;
use futures::stream::FuturesUnordered;
use std::collections::BTreeMap;

/// Passes each group's rows from before a rewind to `copy`, from any node that can read them.
/// Returns its results, or why no node has provided a group. `id` is a random number.
pub(crate) async fn copy_all<T>(
    cluster: &Cluster,
    (id, groups): (u64, &[&GroupInfo]),
    before: RewindStart,
    report: Report<'_>,
    copy: impl AsyncFn(&GroupInfo, Reader<'_>) -> Result<T>,
) -> Result<BTreeMap<GroupId, Result<T>>> {
    let (open, rows) = Default::default();
    let (session, copy) = (&Session { cluster, id, report, open, rows }, &copy);
    let limit = &cluster.copy_limit();
    let copied = groups.iter().map(|info| async move {
        match limit.run(info.id, session.copy_kept(info, before, copy)).await {
            Err(error @ Error::Storage(_)) => Err(error),
            copied => Ok((info.id, copied)),
        }
    });
    tokio::select! {
        copied = FuturesUnordered::from_iter(copied).try_collect() => copied,
        () = session.keep_renewing() => unreachable!("it renews for ever"),
    }
}

impl Session<'_> {
    /// A checkpoint stays on its node when the replica moves, so every node may have it.
    async fn copy_kept<T>(
        &self,
        info: &GroupInfo,
        before: RewindStart,
        copy: &impl AsyncFn(&GroupInfo, Reader<'_>) -> Result<T>,
    ) -> Result<T> {
        let (map, replicas) = (self.cluster.map(), self.cluster.replicas(info.id));
        let mut nodes = Vec::from_iter(&map.nodes);
        nodes.sort_by_key(|node| (!node.alive, !replicas.contains(&node.name)));
        let mut failures = Vec::new();
        for node in nodes {
            match self.copy_from(&node.name, info, before, copy).await {
                Ok(Some(copied)) => return Ok(copied),
                Ok(None) => {}
                Err(error @ (Error::Unreachable(_) | Error::Refused(_))) => failures.push(error),
                Err(error) => return Err(error),
            }
        }
        let mut why = format!("no node has provided group {}", info.id);
        why.extend(failures.iter().map(|error| format!("; {error}")));
        let may_pass = failures.iter().any(|error| matches!(error, Error::Unreachable(_)));
        Err(if may_pass { Error::Unreachable(why) } else { Error::Incomplete(why) })
    }

    /// `None` if the node has not kept the group.
    async fn copy_from<T>(
        &self,
        node: &str,
        info: &GroupInfo,
        before: RewindStart,
        copy: &impl AsyncFn(&GroupInfo, Reader<'_>) -> Result<T>,
    ) -> Result<Option<T>> {
        let (group, node) = (info.id, node.to_owned());
        let call = Call::OpenKept { session: self.id, group, before };
        let position = match self.cluster.call(&node, &call).await? {
            Answer::At(position) => position,
            Answer::Gone => return Ok(None),
            _ => return Err(unexpected()),
        };
        self.open.borrow_mut().insert(group, (node.clone(), position));
        let reader = Reader { position, session: self, group, node, from: Some(Bytes::new()) };
        let copied = copy(info, reader).await;
        self.close(group).await;
        copied.map(Some)
    }
}

//! Reads rows from the sync snapshots of a cluster's groups.

use super::key::KeyRows;
use anyhow::{Context, bail};
use bytes::Bytes;
use flotilla_base::codec::{Decoder, WireValue};
use flotilla_client::exit::{self, Exit};
use flotilla_client::leader::{ask_leader, read_answer};
use flotilla_client::poll::{Polled, poll_until};
use flotilla_group::sync::full::changes::{
    Basis, ChangedKeys, ChangesAnswer, ChangesRequest, Next, Page, Query,
};
use flotilla_group::sync::full::compare::Wanted;
use flotilla_group::sync::full::export_request::{PARTS_MAX, SourceAnswer, SourceRequest};
use flotilla_group::sync::full::import_request::SyncSnapshotMeta;
use flotilla_group::sync::rollback_detection::{History, HistoryRequest};
use flotilla_model::Effect;
use flotilla_model::full_state::{RangeRows, RowRange};
use flotilla_net::tls::Tls;
use flotilla_net::transport::{Class, Client, Expect, kinds};
use flotilla_topology::api::{ClusterMap, GroupInfo, Home, NamespaceInfo};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{ClusterId, LogId, Role};
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::stamp::Stamp;
use futures::future::BoxFuture;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

/// The longest wait for one answer of a node.
const DEADLINE: Duration = Duration::from_secs(60);
/// The pause between requests to a replica that is finishing a large command, and their number.
const INSTALLING_PAUSE: Duration = Duration::from_millis(500);
const INSTALLING_TRIES_MAX: usize = 600;
/// The pause between searches for a group's leader, and how long they are repeated.
const ELECTION_PAUSE: Duration = Duration::from_millis(250);
const ELECTION_WAIT: Duration = Duration::from_secs(5);
/// The approximate bytes of the keys that one request names.
const REQUEST_KEY_BYTES_MAX: usize = 256 << 10;
const UNEXPECTED: &str = "unexpected response from a node: check that it runs the same version";

/// Reaches the nodes of another cluster through that cluster's PD.
pub trait Relay {
    /// Sends a read of this RPC kind to a node of a cluster.
    fn relay(
        &self,
        to: (ClusterId, &str),
        kind: u16,
        request: Bytes,
    ) -> BoxFuture<'_, anyhow::Result<Bytes>>;
}

/// The live nodes of one cluster.
pub struct Nodes<'a> {
    pub(super) map: &'a ClusterMap,
    clients: BTreeMap<&'a String, NodeClient<'a>>,
}

enum NodeClient<'a> {
    Direct(Client),
    Relayed(&'a dyn Relay, (ClusterId, &'a str)),
}

impl NodeClient<'_> {
    async fn call(&self, class: Class, kind: u16, request: Bytes) -> anyhow::Result<Bytes> {
        match self {
            NodeClient::Direct(client) => Ok(client.call(class, kind, request, DEADLINE).await?),
            NodeClient::Relayed(pd, to) => pd.relay(*to, kind, request).await,
        }
    }
}

impl<'a> Nodes<'a> {
    /// Reaches the nodes through `relay`, or else directly.
    pub fn new(map: &'a ClusterMap, tls: &Tls, relay: Option<&'a dyn Relay>) -> Nodes<'a> {
        let clients = map.nodes.iter().filter(|node| node.alive).map(|node| {
            let (cluster, name) = (map.cluster, &node.name);
            let expect = Expect { cluster, role: Role::Node, name: Some(name.clone()) };
            let client = match relay {
                Some(pd) => NodeClient::Relayed(pd, (cluster, name)),
                None => NodeClient::Direct(Client::new(node.addresses.rpc.clone(), tls, expect)),
            };
            (name, client)
        });
        Nodes { map, clients: clients.collect() }
    }

    pub(super) fn namespace(&self, name: &str) -> Option<&'a NamespaceInfo> {
        self.map.namespace_named(name)
    }

    pub(super) fn groups(&self, namespace: &str) -> Vec<&'a GroupInfo> {
        let id = self.namespace(namespace).map(|info| info.id);
        self.map.groups.iter().filter(|group| Some(group.namespace) == id).collect()
    }

    /// The live replicas of a group, with its leader first.
    fn replicas(
        &self,
        group: &'a GroupInfo,
    ) -> impl Iterator<Item = (&'a String, &NodeClient<'a>)> {
        let leader = group.leader.iter().map(|hint| &hint.node);
        let names = leader.chain(group.replicas.iter().map(|replica| &replica.node));
        names.filter_map(|name| Some((name, self.clients.get(name)?)))
    }

    /// The history of a group, with its watermarks of `peer`. A node of an earlier release does not
    /// tell it.
    pub(super) async fn history(
        &self,
        group: &'a GroupInfo,
        peer: Option<ClusterId>,
    ) -> anyhow::Result<Option<History>> {
        if !self.map.level.has(Feature::Rewinds) {
            return Ok(None);
        }
        let request = HistoryRequest { group: group.id, peer }.encode();
        let send = |node: String| {
            let call = self
                .clients
                .get(&node)
                .map(|client| client.call(Class::Control, kinds::LINK_HISTORY, request.clone()));
            async move { call.context("it is down")?.await }
        };
        let replicas = Vec::from_iter(self.replicas(group).map(|(node, _)| node.clone()));
        match await_leader(&replicas, send).await {
            Ok(history) => Ok(Some(history)),
            Err(reason) => {
                bail!("cannot query group {} of `{}`: {reason}", group.id, self.map.name)
            }
        }
    }

    /// Takes a snapshot with every write that the group has acknowledged. It asks all live replicas
    /// for their position first, because the leader in the map may be out of date.
    pub(super) async fn current(&self, group: &'a GroupInfo) -> anyhow::Result<GroupSnapshot<'_>> {
        let (mut after, peer) = (LogId::default(), ClusterId(0));
        let request = SourceRequest::Cut { group: group.id, after, keep: false, peer, mesh: 0 };
        for (node, client) in self.replicas(group) {
            let failed =
                |error| Exit::error(exit::CANNOT_CONNECT, format!("node `{node}`: {error}"));
            if let SourceAnswer::Cut { state, .. } =
                ask(client, request.encode()).await.map_err(failed)?
                && state.position.index > after.index
            {
                after = state.position;
            }
        }
        self.snapshot(group, after, None).await
    }

    /// Takes a snapshot at a replica that has applied `after`. With `closed_by`, it must also have
    /// applied that assignment, and so has every write that the group will ever accept.
    pub(super) async fn snapshot(
        &self,
        group: &'a GroupInfo,
        after: LogId,
        closed_by: Option<Home>,
    ) -> anyhow::Result<GroupSnapshot<'_>> {
        let peer = ClusterId(0);
        let request = SourceRequest::Cut { group: group.id, after, keep: true, peer, mesh: 0 };
        let mut last = "it has no live replica".to_owned();
        for (node, client) in self.replicas(group) {
            match ask_for_snapshot(client, &request).await {
                Ok(SourceAnswer::Cut { cut, state }) => {
                    let snapshot =
                        GroupSnapshot { client, id: cut, level: self.map.level, meta: state };
                    let closed = snapshot.meta.home.as_ref().filter(|row| row.open_in.is_none());
                    if closed.map(|row| row.statement.home) >= closed_by {
                        return Ok(snapshot);
                    }
                    snapshot.release().await;
                    last = format!("{node} has not applied the new home yet");
                }
                Ok(_) => last = format!("{node} sent an unexpected response"),
                Err(error) => last = format!("{node}: {error}"),
            }
        }
        bail!("cannot read group {} of `{}`: {last}", group.id, self.map.name)
    }
}

/// As [`ask_leader`], but waits for an election. PD moves many leaders soon after a cluster starts.
async fn await_leader<T: WireValue, F: Future<Output = anyhow::Result<Bytes>>>(
    replicas: &[String],
    mut send: impl FnMut(String) -> F,
) -> anyhow::Result<T> {
    let search = async || {
        Ok(ask_leader(replicas, &mut send).await.map_or_else(Polled::Pending, Polled::Ready))
    };
    poll_until(Instant::now() + ELECTION_WAIT, ELECTION_PAUSE, search).await
}

/// As [`ask`], but waits while the replica finishes a large command.
async fn ask_for_snapshot(
    client: &NodeClient<'_>,
    request: &SourceRequest,
) -> anyhow::Result<SourceAnswer> {
    let installing = flotilla_topology::refusal::installing();
    for _ in 1..INSTALLING_TRIES_MAX {
        match ask(client, request.encode()).await {
            Err(error) if error.to_string() == installing => {}
            answer => return answer,
        }
        tokio::time::sleep(INSTALLING_PAUSE).await;
    }
    ask(client, request.encode()).await
}

async fn ask(client: &NodeClient<'_>, request: Bytes) -> anyhow::Result<SourceAnswer> {
    Ok(read_answer(client.call(Class::Bulk, kinds::FULL_STATE, request).await)?)
}

/// A sync snapshot that a node keeps.
pub(super) struct GroupSnapshot<'a> {
    client: &'a NodeClient<'a>,
    id: u64,
    pub(super) level: FormatLevel,
    pub(super) meta: SyncSnapshotMeta,
}

impl GroupSnapshot<'_> {
    async fn ask_changes(&self, request: ChangesRequest) -> anyhow::Result<ChangesAnswer> {
        Ok(read_answer(self.client.call(Class::Bulk, kinds::CHANGES, request.encode()).await)?)
    }

    /// Which writes the snapshot has, if the node can say that.
    pub(super) async fn basis(&self) -> anyhow::Result<Option<Basis>> {
        if !self.level.has(Feature::ChangedKeys) {
            return Ok(None);
        }
        let request = ChangesRequest::Basis { group: self.meta.group, cut: Some(self.id) };
        let ChangesAnswer::Basis(basis) = self.ask_changes(request).await? else {
            bail!(UNEXPECTED)
        };
        Ok(basis)
    }

    /// Keeps its node from releasing it while only the other cluster is read.
    pub(super) async fn keep(&self) -> anyhow::Result<()> {
        self.basis().await.map(drop)
    }

    /// A page of the keys that were written, with their timestamps, if the log can name them.
    pub(super) async fn writes(&self, query: Query) -> anyhow::Result<Option<(Page, Vec<Stamp>)>> {
        if !self.level.has(Feature::CollectedDeletes) {
            return Ok(None);
        }
        match self.ask_changes(ChangesRequest::Writes { query, cut: self.id }).await? {
            ChangesAnswer::Writes { page: None, .. } => Ok(None),
            ChangesAnswer::Writes { page: Some(page), stamps }
                if page.keys.len() == stamps.len() =>
            {
                Ok(Some((page, stamps)))
            }
            _ => bail!(UNEXPECTED),
        }
    }

    /// Reads the keys in a part of the log, or every row if the log cannot name them.
    pub(super) async fn scan_changed(
        &self,
        part: Option<(&Basis, Query)>,
    ) -> anyhow::Result<Reader<'_>> {
        let Some((basis, query)) = part else { return Ok(self.scan()) };
        let mut next = Next::Read(query);
        let mut keys = ChangedKeys::default();
        while let Next::Read(query) = next {
            let request = ChangesRequest::Page { query, cut: Some(self.id) };
            let ChangesAnswer::Page(page) = self.ask_changes(request).await? else {
                bail!(UNEXPECTED)
            };
            next = keys.add(query, page);
        }
        Ok(match next {
            Next::Complete if basis.prefers_lookups(keys.iter().len()) => {
                Reader { later: keys, ..Reader::new(self, VecDeque::new()) }
            }
            _ => self.scan(),
        })
    }

    /// Reads every row.
    pub(super) fn scan(&self) -> Reader<'_> {
        let slots = self.meta.slots.first.0..=self.meta.slots.last.0;
        let ranges = slots.map(|slot| Wanted::all(RowRange::of_slot(Slot(slot)))).collect();
        Reader::new(self, ranges)
    }

    /// Compares the digests of one step with the group of `other`, starting at `from` and ending
    /// with the slot `last`. Returns a reader of the keys here that differ, and the next start.
    pub(super) async fn differing(
        &self,
        other: &GroupSnapshot<'_>,
        (from, last): (RowRange, Slot),
    ) -> anyhow::Result<(Reader<'_>, Option<RowRange>)> {
        other.keep().await?;
        let (cut, group, slots) = (self.id, other.meta.group, SlotRange { first: from.slot, last });
        let request = SourceRequest::States { cut, slots, from: from.from, all: false };
        let SourceAnswer::States(step) = ask(self.client, request.encode()).await? else {
            bail!(UNEXPECTED)
        };
        let request = SourceRequest::CompareStates { group, states: step.states.clone() };
        let SourceAnswer::Different(different) = ask(other.client, request.encode()).await? else {
            bail!(UNEXPECTED)
        };
        let ranges = different.iter().map(|it| Some(step.states.get(it.at)?.stretch.clone()));
        let mut stretches = ranges.collect::<Option<Vec<_>>>().context(UNEXPECTED)?;
        let mut wanted = VecDeque::new();
        while !stretches.is_empty() {
            let request = SourceRequest::Keys { cut, stretches: stretches.clone() };
            let keys = match ask(self.client, request.encode()).await? {
                SourceAnswer::Keys(keys) if (1..=stretches.len()).contains(&keys.len()) => keys,
                _ => bail!(UNEXPECTED),
            };
            stretches.drain(..keys.len());
            match ask(other.client, SourceRequest::CompareKeys { group, keys }.encode()).await? {
                SourceAnswer::Wanted(some) => wanted.extend(some),
                _ => bail!(UNEXPECTED),
            }
        }
        Ok((Reader::new(self, wanted), step.next))
    }

    /// Reads only these keys, in this order.
    pub(super) fn keys<'k>(&self, names: impl Iterator<Item = (Slot, &'k Bytes)>) -> Reader<'_> {
        let ranges = names.map(|(slot, key)| Wanted::all(RowRange::of_key(slot, key)));
        Reader::new(self, ranges.collect())
    }

    pub(super) async fn release(self) -> SyncSnapshotMeta {
        let request = SourceRequest::Drop { cut: self.id }.encode();
        // A node also releases a snapshot that is not read.
        let _ = ask(self.client, request).await;
        self.meta
    }
}

/// Reads row ranges in order, many with one request.
pub(super) struct Reader<'a> {
    snapshot: &'a GroupSnapshot<'a>,
    ranges: VecDeque<Wanted>,
    /// The keys to read after `ranges`, in a form that takes less memory.
    later: ChangedKeys,
    received: VecDeque<RangeRows>,
}

impl<'a> Reader<'a> {
    fn new(snapshot: &'a GroupSnapshot<'a>, ranges: VecDeque<Wanted>) -> Reader<'a> {
        Reader { snapshot, ranges, later: ChangedKeys::default(), received: VecDeque::new() }
    }

    async fn fetch(&mut self) -> anyhow::Result<()> {
        let mut bytes = 0;
        let ranges = self.ranges.iter().take(PARTS_MAX).take_while(|range| {
            let has_room = bytes < REQUEST_KEY_BYTES_MAX;
            bytes += range.stretch.heads().start.len();
            has_room
        });
        let wanted = ranges.cloned().collect();
        let request = SourceRequest::Rows { cut: self.snapshot.id, wanted }.encode();
        let SourceAnswer::Rows(parts) = ask(self.snapshot.client, request).await? else {
            bail!(UNEXPECTED);
        };
        self.received = parts.into();
        Ok(())
    }

    /// Some rows of the first unfinished range, or `None` after the last range.
    pub(super) async fn next_rows(&mut self) -> anyhow::Result<Option<Vec<Effect>>> {
        if self.ranges.is_empty() {
            self.ranges = self.later.take_step().into_iter().map(Wanted::all).collect();
        }
        if self.received.is_empty() && !self.ranges.is_empty() {
            self.fetch().await?;
        }
        let Some(mut range) = self.ranges.pop_front() else { return Ok(None) };
        let part = self.received.pop_front().context("a node returned no rows")?;
        if part.stretch.to != range.stretch.to {
            range.stretch.from = part.stretch.to;
            self.ranges.push_front(range);
        }
        let rows = part.effects.iter().map(|body| Effect::from_wire(&mut Decoder::shared(body)));
        Ok(Some(rows.collect::<Result<_, _>>()?))
    }

    /// All rows of the next of [`GroupSnapshot::keys`].
    pub(super) async fn next_key(&mut self) -> anyhow::Result<KeyRows> {
        let (left, mut key) = (self.ranges.len(), KeyRows::default());
        while self.ranges.len() == left {
            let rows = self.next_rows().await?.context("no key is left to read")?;
            rows.into_iter().for_each(|row| key.add(row));
        }
        Ok(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_group::messages::sync::{Answer, LeaderIs};

    #[tokio::test]
    async fn a_query_waits_for_a_transfer_of_leadership() {
        let (replicas, mut calls) = (["n1", "n2", "n3"].map(String::from), 0);
        let send = |_| {
            calls += 1;
            let answer = match calls > 2 * replicas.len() {
                true => Answer::Done(()),
                false => Answer::NotLeader(LeaderIs { node: None, term: 1 }),
            };
            std::future::ready(Ok(answer.encode()))
        };
        let answer: anyhow::Result<()> = await_leader(&replicas, send).await;
        assert!(answer.is_ok(), "{answer:?}");
    }
}

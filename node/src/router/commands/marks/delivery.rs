//! Asks a group's syncer which peers have its writes: for `WAITDC`, and for the drain of a split.

use super::{RETRY_PAUSE_MAX, SHORT_POLL_PAUSE};
use crate::router::RoutingTable;
use crate::router::transact::no_map;
use flotilla_base::backoff::Backoff;
use flotilla_group::messages::marks::{
    ArrivalRequest, DeliveryRequest, POLL_MAX, Peers, Probe, ProbeRequest,
};
use flotilla_group::messages::sync::Answer;
use flotilla_group::messages::token::WriteMark;
use flotilla_net::transport::{Class, kinds};
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::{ClusterMap, GroupInfo};
use flotilla_topology::ids::{ClusterId, GroupId, NamespaceId, Origin, Role};
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Hlc;
use futures::future::join_all;
use futures::stream::{self, BoxStream, StreamExt};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The first pause after a failed poll of a syncer.
const SYNCER_PAUSE_MIN: Duration = Duration::from_millis(4);
/// How long a drain waits for a peer before it asks whether that peer has the namespace at all.
const PROBE_DELAY: Duration = Duration::from_millis(200);

impl RoutingTable {
    /// See [`Backend::peers_with_writes`](crate::server::Backend::peers_with_writes).
    pub(in crate::router) fn peers_with_writes(
        self: &Arc<Self>,
        namespaces: &[NamespaceId],
    ) -> Result<BoxStream<'static, Peers>, Reply> {
        let map = self.map().ok_or_else(no_map)?;
        let groups = namespaces.iter().flat_map(|id| map.groups_of(*id));
        let each: Vec<_> = groups.map(|info| Delivery::new(self, &map, info)).collect();
        let admitted = self.wait_limits.admit(each.len())?;
        let common = confirmed_by_all(each).inspect(move |_| {
            let _admitted = &admitted;
        });
        Ok(common.boxed())
    }

    /// Whether each unfenced peer that has a group's namespace acknowledges this timestamp within
    /// [`POLL_MAX`].
    pub(in crate::router) async fn drain(&self, group: GroupId, frozen: Hlc) -> bool {
        let Some(map) = self.map() else { return false };
        let Some(info) = map.group(group).and_then(|it| map.namespace(it.namespace)) else {
            return false;
        };
        let (map, mut waits) = (&*map, Vec::new());
        for peer in map.peers.iter().filter(|peer| info.spec.synced && peer.counts()) {
            waits.push(async move {
                tokio::select! {
                    () = self.await_delivery(group, frozen, peer.id) => {}
                    true = self.lacks_namespace(map, peer.id, &info.spec.name) => {}
                }
            });
        }
        timeout(POLL_MAX, join_all(waits)).await.is_ok()
    }

    async fn await_delivery(&self, group: GroupId, written: Hlc, peer: ClusterId) {
        let (mut syncer, mut known) = (SyncerPoll::new(group), Peers::new());
        while !known.contains(&peer) {
            let answered = syncer.poll(self, written, Some(&known)).await;
            known.extend(answered);
        }
    }

    async fn lacks_namespace(&self, map: &ClusterMap, peer: ClusterId, name: &str) -> bool {
        sleep(PROBE_DELAY).await;
        let probe = self.probe_peer(map, ProbeRequest { peer, namespace: name.to_owned() }).await;
        matches!(probe, Probe::Marks(_, marks) if marks.is_empty())
    }
}

/// The peers that have the writes of all these groups, whenever that may have changed.
fn confirmed_by_all(groups: Vec<Delivery>) -> BoxStream<'static, Peers> {
    let mut known: Vec<Option<Peers>> = vec![None; groups.len()];
    let mut each: Vec<BoxStream<'static, (usize, Peers)>> = Vec::new();
    for (index, delivery) in groups.into_iter().enumerate() {
        let polls = stream::unfold(Some(delivery), |next| async move { next?.advance().await });
        each.push(polls.flatten().map(move |peers| (index, peers)).boxed());
    }
    let common = stream::select_all(each).filter_map(move |(index, peers)| {
        let changed = known[index].as_ref() != Some(&peers);
        known[index] = Some(peers);
        std::future::ready(changed.then(|| in_all(&known)).flatten())
    });
    common.boxed()
}

/// The peers that every group names, once each has answered.
fn in_all(groups: &[Option<Peers>]) -> Option<Peers> {
    let mut common = groups.first()?.clone()?;
    for peers in groups {
        let peers = peers.as_ref()?;
        common.retain(|peer| peers.contains(peer));
    }
    Some(common)
}

/// One group's part of a `WAITDC`.
struct Delivery {
    routes: Arc<RoutingTable>,
    /// A map in which the group serves.
    map: Arc<ClusterMap>,
    origin: Origin,
    namespace: NamespaceId,
    slots: SlotRange,
    mark: Option<WriteMark>,
    /// The peers that have the mark's writes; `None` before the first poll, which does not wait.
    peers: Option<Peers>,
    syncer: SyncerPoll,
}

impl Delivery {
    fn new(routes: &Arc<RoutingTable>, map: &Arc<ClusterMap>, group: &GroupInfo) -> Delivery {
        Delivery {
            routes: routes.clone(),
            map: map.clone(),
            origin: Origin { cluster: map.cluster, incarnation: map.incarnation },
            namespace: group.namespace,
            slots: group.slots,
            mark: None,
            peers: None,
            syncer: SyncerPoll::new(group.id),
        }
    }

    /// The result of one poll and the state for the next, or after a split all further results.
    async fn advance(mut self) -> Option<(BoxStream<'static, Peers>, Option<Delivery>)> {
        let (routes, map, namespaces) = (self.routes.clone(), self.map.clone(), [self.namespace]);
        let polled = routes.unless_split(&map, &namespaces, self.poll()).await;
        Some(match polled {
            Ok(peers) => (stream::iter([peers?]).boxed(), Some(self)),
            Err(newer) => (confirmed_by_all(self.children(&newer)), None),
        })
    }

    /// The parts that replace this one. They keep its mark, and so notice if its writes were lost.
    fn children(&self, map: &Arc<ClusterMap>) -> Vec<Delivery> {
        let child = |info: &GroupInfo| Delivery {
            origin: self.origin,
            mark: self.mark,
            peers: self.peers.clone(),
            ..Delivery::new(&self.routes, map, info)
        };
        let all = map.groups_of(self.namespace);
        all.filter(|info| info.slots.intersects(&self.slots)).map(child).collect()
    }

    /// Polls the group's syncer once. `None` if no further peer can be confirmed.
    async fn poll(&mut self) -> Option<Peers> {
        let (group, origin) = (self.syncer.group, self.origin);
        let mark = match self.mark {
            Some(mark) => mark,
            None => *self.mark.insert(self.routes.mark(group).await.ok()?),
        };
        let answered = self.syncer.poll(&self.routes, mark.written, self.peers.as_ref()).await;
        let mut peers = self.peers.clone().unwrap_or_default();
        if !answered.is_subset(&peers) {
            // Peers acknowledge a watermark, which also advances past writes that this group has
            // lost. Rows that a repair has dropped here do not matter to the peers' copies.
            let kept = ArrivalRequest { group, origin, mark, any_history: true, wait: true };
            self.routes.await_arrival(kept).await.ok().filter(|kept| *kept)?;
            peers.extend(answered);
        }
        Some(self.peers.insert(peers).clone())
    }
}

/// Repeated polls of a group's syncer.
struct SyncerPoll {
    group: GroupId,
    /// Which of the group's learners to ask.
    turn: usize,
    backoff: Backoff,
}

impl SyncerPoll {
    fn new(group: GroupId) -> SyncerPoll {
        SyncerPoll { group, turn: 0, backoff: Backoff::new(SYNCER_PAUSE_MIN, RETRY_PAUSE_MAX) }
    }

    /// The peers that have acknowledged a timestamp. With `known`, it waits briefly for another
    /// one. After a failure it pauses, and names none.
    async fn poll(&mut self, routes: &RoutingTable, written: Hlc, known: Option<&Peers>) -> Peers {
        let answered = self.ask(routes, written, known).await;
        if answered.is_none() {
            self.turn += 1;
            sleep(self.backoff.next_pause()).await;
        }
        answered.unwrap_or_default()
    }

    async fn ask(
        &self,
        routes: &RoutingTable,
        written: Hlc,
        known: Option<&Peers>,
    ) -> Option<Peers> {
        let map = routes.map()?;
        let learners = &map.group(self.group)?.learners;
        let syncer = &learners.get(self.turn % learners.len().max(1))?.syncer;
        let permit = known.and_then(|_| routes.wait_limits.polls.try_acquire().ok());
        if known.is_some() && permit.is_none() {
            sleep(SHORT_POLL_PAUSE).await;
        }
        let class = if permit.is_some() { Class::Wait } else { Class::Forward };
        let wait_beyond = known.filter(|_| permit.is_some()).cloned();
        let request = DeliveryRequest { group: self.group, written, wait_beyond };
        let to = (Role::Syncer, syncer.as_str());
        match routes.call(to, class, kinds::DELIVERY, request.encode()).await? {
            Answer::Done(peers) => Some(peers),
            Answer::NotLeader(_) | Answer::Refused { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::router::replan::tests::{PARENT, router_at, splitting, without_staging};
    use flotilla_topology::api::{PeerCluster, Standing};
    use flotilla_topology::policy::SplitPhase;

    #[test]
    fn a_peer_counts_once_every_group_names_it() {
        let peers = |ids: &[u8]| Some(ids.iter().copied().map(ClusterId).collect::<Peers>());
        assert_eq!(in_all(&[peers(&[2, 3]), None]), None);
        assert_eq!(in_all(&[peers(&[2]), peers(&[3])]), peers(&[]));
        assert_eq!(in_all(&[peers(&[2, 3]), peers(&[3])]), peers(&[3]));
    }

    #[tokio::test]
    async fn children_take_over_the_mark_and_the_confirmed_peers() {
        let routes = router_at(splitting(SplitPhase::Pausing)).routes.clone();
        let (map, west) = (routes.map().unwrap(), Peers::from([ClusterId(2)]));
        let mark =
            WriteMark { group: PARENT, slots: SlotRange::ALL, history: Hlc(0), written: Hlc(9) };
        let mut parent = Delivery::new(&routes, &map, &map.groups[0]);
        (parent.mark, parent.peers) = (Some(mark), Some(west.clone()));
        routes.set_map(Arc::new(without_staging()));
        let children = parent.children(&routes.map().unwrap());
        let asked = Vec::from_iter(children.iter().map(|it| (it.syncer.group.0, it.mark)));
        assert_eq!(asked, [(2, Some(mark)), (3, Some(mark))]);
        assert_eq!(confirmed_by_all(vec![parent]).next().await, Some(west));
    }

    #[tokio::test]
    async fn a_drain_waits_for_a_silent_peer_unless_it_is_fenced() {
        for (standing, waits) in [(Standing::Live, true), (Standing::Fenced, false)] {
            let mut map = splitting(SplitPhase::Pausing);
            map.namespaces[0].spec.synced = true;
            map.peers.push(PeerCluster { id: ClusterId(2), standing, ..Default::default() });
            let routes = router_at(map).routes.clone();
            let drained = timeout(PROBE_DELAY * 2, routes.drain(PARENT, Hlc(9))).await;
            assert_eq!(drained.unwrap_or_default(), !waits);
        }
    }
}

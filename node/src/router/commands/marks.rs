//! Waits for writes across clusters: `WAITDC`, `FLOTILLA TOKEN` and `FLOTILLA AFTER`.
//!
//! All three start from each group's `WriteMark`, a position that covers its acknowledged writes.
//! `WAITDC` then polls each group's syncer, and `AFTER` the leaders of the groups that own a mark's
//! slots. A poll is answered as soon as there is progress, and after a second at the latest.
//! Nothing here times out: the caller drops the future, which cancels everything but the polls in
//! flight.

use crate::router::transact::no_map;
use crate::router::{RETRY_PAUSE_MIN, RoutingTable, Target};
use bytes::Bytes;
use flotilla_base::backoff::Backoff;
use flotilla_base::codec::WireValue;
use flotilla_group::messages::marks::{
    Arrival, ArrivalRequest, DeliveryRequest, MarkRequest, POLL_MAX, Peers, Probe, ProbeRequest,
};
use flotilla_group::messages::sync::Answer;
use flotilla_group::messages::token::{TOKEN_MARKS_MAX, Token, WriteMark};
use flotilla_group::sync::home::notice::{Dependency, Notice, NoticeRequest};
use flotilla_net::transport::{Class, kinds};
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::{ClusterMap, NamespaceInfo};
use flotilla_topology::ids::{ClusterId, GroupId, NamespaceId, Origin, Role};
use futures::future::try_join_all;
use futures::stream::{self, BoxStream, StreamExt};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;

/// Groups that the clients of a node may wait for at a time, counting each client's separately.
const WAITS_MAX: usize = 16_384;
/// Long polls that this node may have in flight. Further waiters use short polls, which leaves most
/// of a connection's calls to blocking commands.
const POLLS_MAX: usize = 1_024;
/// The pause between short polls, for a waiter that got no long-poll permit.
const SHORT_POLL_PAUSE: Duration = Duration::from_millis(100);
/// The first pause after a failed poll of a syncer.
const SYNCER_PAUSE_MIN: Duration = Duration::from_millis(4);
/// The longest pause after a failure.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(200);
/// How long another process may take to answer.
const CALL_DEADLINE: Duration = POLL_MAX.saturating_mul(2);
/// Longer than a syncer waits for the marks of a peer.
const PROBE_DEADLINE: Duration = Duration::from_secs(5);

/// The limits on waiting across clusters.
pub(in crate::router) struct WaitLimits {
    waits: Arc<Semaphore>,
    polls: Semaphore,
}

impl Default for WaitLimits {
    fn default() -> WaitLimits {
        WaitLimits { waits: Arc::new(Semaphore::new(WAITS_MAX)), polls: Semaphore::new(POLLS_MAX) }
    }
}

impl WaitLimits {
    fn admit(&self, groups: usize) -> Result<OwnedSemaphorePermit, Reply> {
        let groups = u32::try_from(groups).unwrap_or(u32::MAX);
        self.waits.clone().try_acquire_many_owned(groups).map_err(|_| {
            Reply::error(format!(
                "ERR the clients of this node may wait for at most {WAITS_MAX} groups across \
                 clusters: use shorter timeouts, or more nodes"
            ))
        })
    }
}

fn dropped() -> Reply {
    Reply::error("ERR the namespace was dropped")
}

fn lost() -> Reply {
    Reply::error(
        "ERR the token's writes cannot be confirmed here: its cluster was fenced, restored or \
         restarted before they arrived, or the token is from another deployment",
    )
}

/// The requests that show whether a namespace here has the writes of these marks.
pub(crate) fn arrival_requests(
    map: &ClusterMap,
    namespace: NamespaceId,
    origin: Origin,
    marks: &[WriteMark],
) -> Vec<ArrivalRequest> {
    let mut requests = Vec::new();
    for group in map.groups_of(namespace) {
        let shared = marks.iter().filter(|mark| mark.slots.intersects(&group.slots));
        requests.extend(shared.map(|mark| ArrivalRequest {
            group: group.id,
            origin,
            mark: *mark,
            any_history: false,
            wait: true,
        }));
    }
    requests
}

impl RoutingTable {
    /// Calls another process of this cluster; `None` if it gives no readable answer.
    async fn call<T: WireValue>(
        &self,
        (role, name): (Role, &str),
        class: Class,
        kind: u16,
        payload: Bytes,
    ) -> Option<Answer<T>> {
        let answer = self.client(role, name)?.call(class, kind, payload, CALL_DEADLINE);
        Answer::decode(&answer.await.ok()?).ok()
    }

    /// Asks a group's leader until one answers.
    async fn ask_leader<T, F>(&self, group: GroupId, ask: impl Fn(Target) -> F) -> Result<T, Reply>
    where
        F: Future<Output = Option<Answer<T>>>,
    {
        let mut hint = None::<String>;
        let mut backoff = Backoff::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
        loop {
            let map = self.map().filter(|map| map.group(group).is_some());
            let leader = self.leader(&*map.ok_or_else(dropped)?, group, hint.as_deref());
            hint = match ask(leader).await {
                Some(Answer::Done(outcome)) => return Ok(outcome),
                Some(Answer::Refused { reason }) => {
                    return Err(Reply::error(format!("ERR {reason}")));
                }
                Some(Answer::NotLeader(leader)) => leader.node,
                None => None,
            };
            sleep(backoff.next_pause()).await;
        }
    }

    async fn mark(&self, group: GroupId) -> Result<WriteMark, Reply> {
        let ask = |leader| async move {
            match leader {
                Target::Local(leader) => leader.mark().await.ok(),
                Target::Node(node) => {
                    let request = MarkRequest { group }.encode();
                    self.call((Role::Node, node.as_str()), Class::Forward, kinds::MARK, request)
                        .await
                }
                Target::Unknown => None,
            }
        };
        self.ask_leader(group, ask).await
    }

    /// Makes peers merge what group `on` has written so far before what `group` writes next.
    pub(super) async fn add_dependency(
        &self,
        map: &ClusterMap,
        group: GroupId,
        on: GroupId,
    ) -> Result<(), Reply> {
        let notice = Notice::Dependency(Dependency(self.mark(on).await?));
        let request = &NoticeRequest { group, incarnation: map.incarnation, notice };
        let ask = |leader| async move {
            match leader {
                Target::Local(leader) => Some(leader.notify(request.clone()).await),
                Target::Node(node) => {
                    let node = (Role::Node, node.as_str());
                    self.call(node, Class::Forward, kinds::NOTICE, request.encode()).await
                }
                Target::Unknown => None,
            }
        };
        self.ask_leader(group, ask).await
    }

    /// Waits until a group has the writes of a mark (true), or can never confirm them (false).
    pub(crate) async fn await_arrival(&self, request: ArrivalRequest) -> Result<bool, Reply> {
        let ask = |leader| async move {
            match leader {
                Target::Local(leader) => leader.arrival(&request).await.ok().map(Answer::Done),
                Target::Node(node) => self.poll_arrival(&node, request).await,
                Target::Unknown => None,
            }
        };
        loop {
            match self.ask_leader(request.group, ask).await? {
                // A replica that is stopping answers at once.
                Arrival::Pending => sleep(RETRY_PAUSE_MIN).await,
                settled => return Ok(settled == Arrival::Arrived),
            }
        }
    }

    async fn poll_arrival(&self, node: &str, request: ArrivalRequest) -> Option<Answer<Arrival>> {
        let permit = self.wait_limits.polls.try_acquire().ok();
        let class = if permit.is_some() { Class::Wait } else { Class::Forward };
        let payload = ArrivalRequest { wait: permit.is_some(), ..request }.encode();
        let answer = self.call((Role::Node, node), class, kinds::ARRIVAL, payload).await;
        if permit.is_none() && answer == Some(Answer::Done(Arrival::Pending)) {
            sleep(SHORT_POLL_PAUSE).await;
        }
        answer
    }

    /// Asks the syncers in turn, the live ones first, until one has reached the peer.
    pub(crate) async fn probe_peer(&self, map: &ClusterMap, request: ProbeRequest) -> Probe {
        let mut syncers: Vec<_> = map.syncers.iter().collect();
        syncers.sort_by_key(|syncer| !syncer.alive);
        let mut failure = None;
        for syncer in syncers {
            let Some(client) = self.client(Role::Syncer, &syncer.name) else { continue };
            let call =
                client.call(Class::Wait, kinds::PROBE_PEER, request.encode(), PROBE_DEADLINE);
            match call.await.ok().and_then(|answer| Answer::<Probe>::decode(&answer).ok()) {
                Some(Answer::Done(Probe::Unreachable(why))) => failure = failure.or(Some(why)),
                Some(Answer::Done(probe)) => return probe,
                _ => {}
            }
        }
        Probe::Unreachable(failure.unwrap_or_else(|| "no syncer of this cluster answers".into()))
    }

    /// Waits until a group has all that other clusters have written so far, or says what it lacks.
    pub(super) async fn catch_up(
        &self,
        map: &ClusterMap,
        group: GroupId,
        end: std::time::Instant,
    ) -> Result<(), String> {
        let info = map.group(group).and_then(|info| map.namespace(info.namespace));
        let info = info.filter(|info| info.spec.synced);
        // With a home, no other cluster writes.
        let Some(info) = info.filter(|info| map.home_of(info.id).is_none()) else { return Ok(()) };
        let mut waits = Vec::new();
        for peer in map.peers.iter().filter(|peer| peer.counts()) {
            waits.push(async move {
                let caught_up = self.catch_up_with(map, peer.id, info, Some(group));
                let result = tokio::time::timeout_at(end.into(), caught_up).await;
                result
                    .unwrap_or_else(|_| Err("they did not arrive in time".into()))
                    .map_err(|why| format!("the latest writes of cluster {} ({why})", peer.name))
            });
        }
        try_join_all(waits).await.map(drop)
    }

    /// Waits until one group of a namespace, or each, has all that a peer has written so far.
    pub(super) async fn catch_up_with(
        &self,
        map: &ClusterMap,
        peer: ClusterId,
        namespace: &NamespaceInfo,
        group: Option<GroupId>,
    ) -> Result<(), String> {
        let request = ProbeRequest { peer, namespace: namespace.spec.name.clone() };
        let mut requests = match self.probe_peer(map, request).await {
            Probe::Marks(origin, marks) => arrival_requests(map, namespace.id, origin, &marks),
            Probe::Unreachable(why) => return Err(why),
            Probe::Fenced => return Err("it has fenced this cluster".to_owned()),
        };
        requests.retain(|request| group.is_none_or(|group| request.group == group));
        for request in requests {
            let arrived = self.await_arrival(ArrivalRequest { any_history: true, ..request }).await;
            if !matches!(arrived, Ok(true)) {
                return Err("this cluster does not accept them".to_owned());
            }
        }
        Ok(())
    }

    /// See [`Backend::token`](crate::server::Backend::token).
    pub(in crate::router) async fn token(&self, wanted: Vec<NamespaceId>) -> Result<Token, Reply> {
        let map = self.map().ok_or_else(no_map)?;
        let count = wanted.iter().flat_map(|id| map.groups_of(*id)).count();
        if count > TOKEN_MARKS_MAX {
            return Err(Reply::error(format!(
                "ERR a token covers at most {TOKEN_MARKS_MAX} groups: use a connection for each \
                 namespace"
            )));
        }
        let _admitted = self.wait_limits.admit(count)?;
        let mut each = Vec::new();
        for id in wanted {
            let info = map.namespace(id).ok_or_else(dropped)?;
            let marks: Vec<_> = map.groups_of(id).map(|group| self.mark(group.id)).collect();
            if marks.is_empty() {
                return Err(Reply::error("TRYAGAIN the namespace has no groups yet"));
            }
            let name = info.spec.name.clone();
            each.push(async move { Ok::<_, Reply>((name, try_join_all(marks).await?)) });
        }
        let origin = Origin { cluster: map.cluster, incarnation: map.incarnation };
        Ok(Token { origin, namespaces: try_join_all(each).await? })
    }

    /// See [`Backend::await_token`](crate::server::Backend::await_token).
    pub(in crate::router) async fn await_token(
        &self,
        token: Token,
        stale_reads: bool,
    ) -> Result<(), Reply> {
        let requests = token_requests(&*self.map().ok_or_else(no_map)?, &token)?;
        let _admitted = self.wait_limits.admit(requests.len())?;
        let arrive = |request: ArrivalRequest| async move {
            if !self.await_arrival(request).await? {
                return Err(lost());
            }
            // Stale reads are served by this node's replica, whatever its leader has.
            while let Some(local) = self.group(request.group).filter(|_| stale_reads) {
                if matches!(local.arrival(&request).await, Ok(Arrival::Arrived)) {
                    break;
                }
                sleep(SHORT_POLL_PAUSE).await;
            }
            Ok(())
        };
        let each: Vec<_> = requests.into_iter().map(arrive).collect();
        try_join_all(each).await.map(drop)
    }

    /// See [`Backend::peers_with_writes`](crate::server::Backend::peers_with_writes).
    pub(in crate::router) fn peers_with_writes(
        self: &Arc<Self>,
        namespaces: &[NamespaceId],
    ) -> Result<BoxStream<'static, Peers>, Reply> {
        let map = self.map().ok_or_else(no_map)?;
        let groups = namespaces.iter().flat_map(|id| map.groups_of(*id));
        let groups: Vec<GroupId> = groups.map(|group| group.id).collect();
        let admitted = self.wait_limits.admit(groups.len())?;
        let origin = Origin { cluster: map.cluster, incarnation: map.incarnation };
        let mut each: Vec<BoxStream<'static, (usize, Peers)>> = Vec::new();
        for (index, group) in groups.iter().copied().enumerate() {
            let delivery = Delivery {
                routes: self.clone(),
                origin,
                group,
                mark: None,
                peers: None,
                turn: 0,
                backoff: Backoff::new(SYNCER_PAUSE_MIN, RETRY_PAUSE_MAX),
            };
            let polls = stream::unfold(delivery, move |mut delivery| async move {
                let peers = delivery.poll().await?;
                Some(((index, peers), delivery))
            });
            each.push(polls.boxed());
        }
        let mut known: Vec<Option<Peers>> = vec![None; groups.len()];
        let common = stream::select_all(each).filter_map(move |(index, peers)| {
            let _admitted = &admitted;
            let changed = known[index].as_ref() != Some(&peers);
            known[index] = Some(peers);
            std::future::ready(changed.then(|| in_all(&known)).flatten())
        });
        Ok(common.boxed())
    }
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

/// The requests for a token, or why it is refused.
fn token_requests(map: &ClusterMap, token: &Token) -> Result<Vec<ArrivalRequest>, Reply> {
    let cluster = token.origin.cluster;
    if cluster != map.cluster && map.peer(cluster).is_none() {
        return Err(Reply::error(format!(
            "ERR the token is from cluster {cluster}, which is not linked to this one"
        )));
    }
    let mut requests = Vec::new();
    for (name, marks) in &token.namespaces {
        let info = map.namespace_named(name).filter(|info| info.spec.synced);
        let here = info.map(|info| arrival_requests(map, info.id, token.origin, marks));
        requests.extend(here.filter(|here| !here.is_empty()).ok_or_else(|| {
            let name = name.escape_default();
            Reply::error(format!(
                "ERR the token's namespace '{name}' is not synced in this cluster"
            ))
        })?);
        if requests.len() > WAITS_MAX {
            break; // the caller refuses this many requests
        }
    }
    Ok(requests)
}

/// One group's part of a `WAITDC`.
struct Delivery {
    routes: Arc<RoutingTable>,
    origin: Origin,
    group: GroupId,
    mark: Option<WriteMark>,
    /// The peers that have the mark's writes; `None` before the first poll, which does not wait.
    peers: Option<Peers>,
    /// Which of the group's learners to ask.
    turn: usize,
    backoff: Backoff,
}

impl Delivery {
    /// Polls the group's syncer once. `None` if no further peer can be confirmed.
    async fn poll(&mut self) -> Option<Peers> {
        let mark = match self.mark {
            Some(mark) => mark,
            None => *self.mark.insert(self.routes.mark(self.group).await.ok()?),
        };
        let answered = self.ask_syncer(mark).await;
        let mut peers = self.peers.clone().unwrap_or_default();
        match answered {
            Some(answered) if !answered.is_subset(&peers) => {
                // Peers acknowledge a watermark, which also advances past writes that this group
                // has lost.
                let (group, origin) = (self.group, self.origin);
                let kept = ArrivalRequest { group, origin, mark, any_history: false, wait: true };
                self.routes.await_arrival(kept).await.ok().filter(|kept| *kept)?;
                peers.extend(answered);
            }
            Some(_) => {}
            None => {
                self.turn += 1;
                sleep(self.backoff.next_pause()).await;
            }
        }
        Some(self.peers.insert(peers).clone())
    }

    async fn ask_syncer(&self, mark: WriteMark) -> Option<Peers> {
        let map = self.routes.map()?;
        let learners = &map.group(self.group)?.learners;
        let syncer = &learners.get(self.turn % learners.len().max(1))?.syncer;
        let polls = &self.routes.wait_limits.polls;
        let permit = self.peers.as_ref().and_then(|_| polls.try_acquire().ok());
        if self.peers.is_some() && permit.is_none() {
            sleep(SHORT_POLL_PAUSE).await;
        }
        let class = if permit.is_some() { Class::Wait } else { Class::Forward };
        let wait_beyond = self.peers.clone().filter(|_| permit.is_some());
        let request = DeliveryRequest { group: self.group, written: mark.written, wait_beyond };
        let to = (Role::Syncer, syncer.as_str());
        match self.routes.call(to, class, kinds::DELIVERY, request.encode()).await? {
            Answer::Done(peers) => Some(peers),
            Answer::NotLeader(_) | Answer::Refused { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::ids::ClusterId;

    #[test]
    fn a_peer_counts_once_every_group_names_it() {
        let peers = |ids: &[u8]| Some(ids.iter().copied().map(ClusterId).collect::<Peers>());
        assert_eq!(in_all(&[peers(&[2, 3]), None]), None);
        assert_eq!(in_all(&[peers(&[2]), peers(&[3])]), peers(&[]));
        assert_eq!(in_all(&[peers(&[2, 3]), peers(&[3])]), peers(&[3]));
    }

    #[test]
    fn waiters_are_limited_and_release_their_permits() {
        let limits = WaitLimits::default();
        let first = limits.admit(WAITS_MAX - 1).unwrap();
        assert!(limits.admit(2).is_err());
        drop(first);
        assert!(limits.admit(WAITS_MAX).is_ok() && limits.admit(usize::MAX).is_err());
    }
}

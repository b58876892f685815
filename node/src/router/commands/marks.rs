//! Waits for writes across clusters: `WAITDC`, `FLOTILLA TOKEN` and `FLOTILLA AFTER`.
//!
//! All three start from each group's `WriteMark`, a position that covers its acknowledged writes.
//! `WAITDC` then polls each group's syncer, and `AFTER` the leaders of the groups that own a mark's
//! slots. A poll is answered as soon as there is progress, and after a second at the latest.
//! Nothing here times out: the caller drops the future, which cancels everything but the polls in
//! flight. After a split, each wait goes on at the children.

mod delivery;

use crate::router::forwarding::filled_answer;
use crate::router::split_gates::open_mark;
use crate::router::transact::no_map;
use crate::router::{RETRY_PAUSE_MIN, RoutingTable, Target};
use bytes::Bytes;
use flotilla_base::backoff::Backoff;
use flotilla_base::codec::WireValue;
use flotilla_group::messages::marks::{
    Arrival, ArrivalRequest, EarlierWritesRequest, LedMarks, MarkRequest, MarksRequest, POLL_MAX,
    Probe, ProbeRequest,
};
use flotilla_group::messages::recorded::{ReplyLookup, ReplyQuery};
use flotilla_group::messages::sync::Answer;
use flotilla_group::messages::token::{TOKEN_MARKS_MAX, Token, WriteMark};
use flotilla_group::sync::home::notice::{Dependency, Notice, NoticeRequest};
use flotilla_net::transport::{Class, kinds};
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::{ClusterMap, NamespaceInfo};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{ClusterId, GroupId, NamespaceId, Origin, Role};
use futures::future::{join_all, try_join_all};
use std::collections::BTreeMap;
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
                Target::Local(leader) => open_mark(&leader).await.ok(),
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

    /// The marks of these groups, in their order. It asks each other node once, if that leads them.
    async fn marks(&self, map: &ClusterMap, groups: Vec<GroupId>) -> Result<Vec<WriteMark>, Reply> {
        let mut led = BTreeMap::<String, Vec<GroupId>>::new();
        for group in groups.iter().filter(|_| map.level.has(Feature::ForwardFrames)) {
            if let Target::Node(node) = self.leader(map, *group, None) {
                led.entry(node.as_str().to_owned()).or_default().push(*group);
            }
        }
        let asks = Vec::from_iter(led.into_iter().map(|(node, groups)| async move {
            let (to, request) = ((Role::Node, node.as_str()), MarksRequest { groups }.encode());
            match self.call(to, Class::Forward, kinds::MARKS, request).await {
                Some(Answer::Done(LedMarks { marks })) => marks,
                _ => Vec::new(),
            }
        }));
        let known = join_all(asks).await.into_iter().flatten();
        let known = &BTreeMap::from_iter(known.map(|mark| (mark.group, mark)));
        let each = Vec::from_iter(groups.into_iter().map(|group| async move {
            match known.get(&group) {
                Some(mark) => Ok(*mark),
                None => self.mark(group).await,
            }
        }));
        try_join_all(each).await
    }

    /// Asks a group whether it has received a peer's copy.
    pub(in crate::router) async fn ask_if_filled(&self, group: GroupId) -> Result<bool, Reply> {
        let ask = |leader| async move {
            match leader {
                Target::Local(leader) => Some(filled_answer(&leader).await),
                Target::Node(node) => {
                    let (node, request) = ((Role::Node, node.as_str()), MarkRequest { group });
                    self.call(node, Class::Forward, kinds::IS_FILLED, request.encode()).await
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

    /// Waits until a group has the writes of earlier homes.
    pub(in crate::router) async fn await_earlier_writes(
        &self,
        request: EarlierWritesRequest,
    ) -> Result<(), Reply> {
        let ask = |leader| async move {
            match leader {
                Target::Local(leader) => leader.has_earlier_writes(request.home).await.ok(),
                Target::Node(node) => {
                    let node = (Role::Node, node.as_str());
                    self.call(node, Class::Forward, kinds::EARLIER_WRITES, request.encode()).await
                }
                Target::Unknown => None,
            }
        };
        let _admitted = self.wait_limits.admit(1)?;
        while !self.ask_leader::<bool, _>(request.group, ask).await? {
            sleep(SHORT_POLL_PAUSE).await;
        }
        Ok(())
    }

    /// Asks a group whether it has a forwarded write.
    pub(in crate::router) async fn recorded_reply(
        &self,
        query: ReplyQuery,
    ) -> Result<ReplyLookup, Reply> {
        let ask = |leader| async move {
            match leader {
                Target::Local(leader) => leader.recorded_reply(query).await.ok(),
                Target::Node(node) => {
                    let node = (Role::Node, node.as_str());
                    self.call(node, Class::Forward, kinds::RECORDED_REPLY, query.encode()).await
                }
                Target::Unknown => None,
            }
        };
        self.ask_leader(query.group, ask).await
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
        self.across_splits(&wanted, |map| self.token_in(map, &wanted)).await
    }

    async fn token_in(&self, map: Arc<ClusterMap>, wanted: &[NamespaceId]) -> Result<Token, Reply> {
        let count = wanted.iter().flat_map(|id| map.groups_of(*id)).count();
        if count > TOKEN_MARKS_MAX {
            return Err(Reply::error(format!(
                "ERR a token covers at most {TOKEN_MARKS_MAX} groups: use a connection for each \
                 namespace"
            )));
        }
        let _admitted = self.wait_limits.admit(count)?;
        let mut each = Vec::new();
        for &id in wanted {
            let info = map.namespace(id).ok_or_else(dropped)?;
            let groups = Vec::from_iter(map.groups_of(id).map(|group| group.id));
            if groups.is_empty() {
                return Err(Reply::error("TRYAGAIN the namespace has no groups yet"));
            }
            let (name, marks) = (info.spec.name.clone(), self.marks(&map, groups));
            each.push(async move { Ok::<_, Reply>((name, marks.await?)) });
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
        let map = self.map().ok_or_else(no_map)?;
        let mut namespaces = Vec::new();
        for (name, _) in &token.namespaces {
            namespaces.extend(map.namespace_named(name).map(|info| info.id));
        }
        self.across_splits(&namespaces, |map| self.await_token_in(map, &token, stale_reads)).await
    }

    async fn await_token_in(
        &self,
        map: Arc<ClusterMap>,
        token: &Token,
        stale_reads: bool,
    ) -> Result<(), Reply> {
        let requests = token_requests(&map, token)?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiters_are_limited_and_release_their_permits() {
        let limits = WaitLimits::default();
        let first = limits.admit(WAITS_MAX - 1).unwrap();
        assert!(limits.admit(2).is_err());
        drop(first);
        assert!(limits.admit(WAITS_MAX).is_ok() && limits.admit(usize::MAX).is_err());
    }
}

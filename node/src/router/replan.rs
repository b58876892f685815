//! Carries requests through the split of a namespace.
//!
//! No request is held back in advance. A frozen parent answers "not applied", so its requests are
//! retried as during an election. Once this node's map shows the swap, they are planned again for
//! the children. That also works on a node that never saw the pause.
//!
//! Invariants:
//! * Only a request that was definitely not applied is planned again, at most once per split.
//! * Each child lies within one parent, so the rest of one parent's commands keeps its order
//!   without waiting for the other parents.

use crate::router::exec::try_again;
use crate::router::scatter::Plan;
use crate::router::transact::no_map;
use crate::router::{Router, RoutingTable};
use crate::server::{BatchLimits, ClientPort, SessionView, space_of};
use flotilla_group::messages::split::SplitGate;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::{ClusterMap, SplitRole};
use flotilla_topology::ids::{GroupId, NamespaceId};
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A request that a pause holds gives up this much before its deadline. Common clients resend after
/// exactly that deadline, so a last attempt could apply a write whose copy is on its way.
const PAUSE_MARGIN: Duration = Duration::from_secs(1);

/// Whether other groups have replaced one that served this namespace. The map need not list the
/// old group any more.
pub(super) fn is_replaced(map: &ClusterMap, namespace: NamespaceId, group: GroupId) -> bool {
    map.namespace(namespace).is_some() && map.groups_of(namespace).all(|info| info.id != group)
}

/// The reply to a request for a retired group, unless the request is planned again.
pub(super) fn retired() -> Reply {
    Reply::error("TRYAGAIN not applied: the namespace has just been split into more partitions")
}

impl RoutingTable {
    fn map_after(&self, planned: &ClusterMap) -> Option<Arc<ClusterMap>> {
        self.map().filter(|map| !std::ptr::eq(Arc::as_ptr(map), planned))
    }

    /// Disconnects the subscribers of the namespaces that `next` has split, because a retired
    /// group's last messages may be unread. Whoever subscribes once that map is visible has missed
    /// nothing.
    pub(super) fn close_subscribers_before_swap(&self, next: &ClusterMap) {
        let Some(current) = self.map() else { return };
        for info in current.served_namespaces().filter(|info| next.has_split_since(info)) {
            self.hub.space(space_of(info)).close_subscribers();
        }
    }

    /// Whether a split has retired a group that serves in the `planned` map.
    pub(super) fn is_retired(&self, planned: &ClusterMap, group: GroupId) -> bool {
        let Some(map) = self.map_after(planned) else { return false };
        planned.group(group).is_some_and(|info| is_replaced(&map, info.namespace, group))
    }

    /// The map on which to plan a request again, if it was not applied and a split has outdated the
    /// `planned` map. The reply must not be a script's, which can return any error after a write.
    pub(super) fn map_to_replan(
        &self,
        planned: &ClusterMap,
        reply: &Reply,
    ) -> Option<Arc<ClusterMap>> {
        if !reply.is_try_again() {
            return None;
        }
        let map = self.map_after(planned)?;
        let is_outdated = planned.served_namespaces().any(|info| map.has_split_since(info));
        is_outdated.then_some(map)
    }

    /// Runs `work` unless one of these namespaces is split before it ends. The error is the map on
    /// which to plan it again, so the work must be safe to cancel and to repeat.
    pub(super) async fn unless_split<T>(
        &self,
        planned: &ClusterMap,
        namespaces: &[NamespaceId],
        work: impl Future<Output = T>,
    ) -> Result<T, Arc<ClusterMap>> {
        let mut work = std::pin::pin!(work);
        loop {
            let swapped = self.swaps.notified();
            self.check_unsplit(planned, namespaces)?;
            tokio::select! {
                done = &mut work => return self.check_unsplit(planned, namespaces).map(|()| done),
                () = swapped => {}
            }
        }
    }

    fn check_unsplit(
        &self,
        planned: &ClusterMap,
        namespaces: &[NamespaceId],
    ) -> Result<(), Arc<ClusterMap>> {
        let Some(map) = self.map_after(planned) else { return Ok(()) };
        let mut before = namespaces.iter().filter_map(|id| planned.namespace(*id));
        if before.any(|info| map.has_split_since(info)) { Err(map) } else { Ok(()) }
    }

    /// Runs an attempt on the newest map, and starts over after each split of these namespaces.
    pub(super) async fn across_splits<T, F: Future<Output = Result<T, Reply>>>(
        &self,
        namespaces: &[NamespaceId],
        attempt: impl Fn(Arc<ClusterMap>) -> F,
    ) -> Result<T, Reply> {
        let mut map = self.map().ok_or_else(no_map)?;
        loop {
            let ended = self.unless_split(&map, namespaces, Box::pin(attempt(map.clone()))).await;
            match ended {
                Ok(result) => return result,
                Err(newer) => map = newer,
            }
        }
    }

    /// Whether the map or the local replica shows that a split has paused this group.
    fn is_paused(&self, map: &ClusterMap, namespace: NamespaceId, group: GroupId) -> bool {
        matches!(map.split_order(namespace).role, SplitRole::Pausing(_))
            || self.group(group).is_some_and(|it| matches!(it.split_gate(), SplitGate::Frozen(_)))
    }

    /// Whether a client is redirected to another node that leads its group. During a pause its
    /// request is forwarded instead: a node that has already seen the swap could send it back.
    #[inline]
    pub(super) fn redirects(&self, map: &ClusterMap, session: SessionView, group: GroupId) -> bool {
        session.door == ClientPort::Cluster && !self.is_paused(map, session.namespace, group)
    }

    fn is_group_paused(&self, group: GroupId) -> bool {
        self.map().is_some_and(|map| {
            map.group(group).is_some_and(|info| self.is_paused(&map, info.namespace, group))
        })
    }

    /// Whether a request with this deadline has waited long enough for a pause to end.
    pub(super) fn outlasts_pause_wait(&self, group: GroupId, deadline: Instant) -> bool {
        Instant::now() + PAUSE_MARGIN >= deadline && self.is_group_paused(group)
    }

    /// The reply to a request that a group did not accept in time. Counts it as failed.
    pub(super) fn timed_out(&self, group: GroupId) -> Reply {
        crate::server::failures::count();
        if self.group(group).is_some_and(|child| child.needs_refill()) {
            return Reply::error(
                "TRYAGAIN not applied: a split must copy this partition again: see flotilla status",
            );
        }
        match self.is_group_paused(group) {
            true => Reply::error(
                "TRYAGAIN not applied: a split has paused this namespace, and only PD can end the \
                 pause: check that PD is up and that this node reaches it (see flotilla status)",
            ),
            false => try_again(),
        }
    }
}

impl Router {
    /// Executes the commands that a retired group has left, with one reply for each.
    #[cold]
    pub(super) fn replan<'a>(
        self: &'a Arc<Self>,
        session: SessionView,
        commands: &'a [Command],
        limits: &'a BatchLimits,
    ) -> BoxFuture<'a, Vec<Reply>> {
        Box::pin(async move {
            let Some(map) = self.routes.map() else { return vec![no_map(); commands.len()] };
            let mut plan = Plan::new(commands.len());
            for (index, command) in commands.iter().enumerate() {
                if let Err(reply) = plan.add(&map, session, index, command.clone()) {
                    plan.answer(index, reply);
                }
            }
            self.run_stages(session, &map, &mut plan, limits).await;
            plan.replies()
        })
    }

    /// Repeats a whole request that was not applied because of a split. Each attempt must read the
    /// newest map.
    pub(super) async fn replanning<T, F: Future<Output = Result<T, Reply>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<T, Reply> {
        loop {
            let planned = self.routes.map().ok_or_else(no_map)?;
            match attempt().await {
                Err(reply) if self.routes.map_to_replan(&planned, &reply).is_some() => {}
                result => return result,
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests;

//! Batches read barrier (Raft read index) requests to remote leaders.
//!
//! A request already in flight may have been answered before a read began, so a read joins the next
//! one. At most one request per node is in flight, and all reads that arrive meanwhile share the
//! following one, whatever their groups. That request covers only what the node can answer
//! immediately. A group whose leader holds no lease at that moment needs a quorum round trip, which
//! must not delay the others: it is queried separately, again with one request in flight.
//!
//! A barrier may come with a read lease (`leases`), which is renewed while it is in use.

use crate::router::RoutingTable;
use crate::router::leases::Leases;
use bytes::Bytes;
use flotilla_group::messages::exec::{self, BARRIERS_MAX, Barrier, BarrierAnswer};
use flotilla_group::replica::Group;
use flotilla_net::transport::{Class, RpcError, RpcRefused, kinds};
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_raft::Moment;
use flotilla_topology::ids::{GroupId, Role};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::mem::{replace, take};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Timeout of a barrier request, after which the read is retried at the same or another leader.
pub(super) const BARRIER_DEADLINE: Duration = Duration::from_secs(1);
/// Renewals per lease duration. Several are needed because timers and responses may be late.
const RENEWALS: u32 = 3;

type Waiters = Vec<oneshot::Sender<BarrierAnswer>>;

/// Requests read barriers from remote leaders.
#[derive(Clone)]
pub struct Barriers {
    shared: Arc<Shared>,
    leased_reads: metrics::Counter,
}

struct Shared {
    routes: Arc<RoutingTable>,
    /// The reads waiting for the next request to each node. An entry exists while one is in flight.
    waiting: Mutex<BTreeMap<String, BTreeMap<GroupId, Waiters>>>,
    /// Like `waiting`, for groups that are queried separately.
    alone: Mutex<BTreeMap<(GroupId, String), Waiters>>,
    /// The lease duration to request; zero disables leases.
    lease_length: Duration,
    /// [`renew`] runs while this is not empty.
    leases: Mutex<Leases>,
}

impl Barriers {
    /// A `lease_length` of zero disables read leases.
    pub fn new(routes: Arc<RoutingTable>, lease_length: Duration) -> Barriers {
        let (waiting, alone, leases) = Default::default();
        let leased_reads = metrics::counter!("flotilla_leased_reads_total");
        Barriers {
            shared: Arc::new(Shared { routes, waiting, alone, lease_length, leases }),
            leased_reads,
        }
    }

    /// Serves reads from the `local` replica without contacting the leader, if a lease covers them.
    pub(super) fn read_leased(&self, local: &Group, commands: &[Command]) -> Option<Vec<Reply>> {
        let barrier = self.shared.leases.lock().barrier(local.context.group, Moment::now())?;
        let replies = local.read_leased(commands, barrier)?;
        self.leased_reads.increment(replies.len() as u64);
        Some(replies)
    }

    /// Fetches a barrier of `group` from `node`, with a request sent after this call began.
    pub async fn from(&self, group: GroupId, node: &str) -> BarrierAnswer {
        let (waiter, answer) = oneshot::channel();
        self.shared.join(group, node, Some(waiter));
        answer.await.unwrap_or(Err(None))
    }

    /// Like [`Barriers::from`], after the leader has advanced the group's clock to `at_ms` with a
    /// tick entry. Ticks are rare, so they are not batched.
    pub async fn tick(&self, group: GroupId, node: &str, at_ms: u64) -> BarrierAnswer {
        self.shared.ask(group, node, at_ms).await
    }
}

/// Sends barrier requests to `node`, one at a time, while reads are waiting.
async fn serve(shared: Arc<Shared>, node: String) {
    let some = |groups: &mut BTreeMap<_, _>| (!groups.is_empty()).then(|| take_some(groups));
    while let Some(mut groups) = next(&shared.waiting, &node, some) {
        let asked: Vec<GroupId> = groups.keys().copied().collect();
        let sent_at = Moment::now();
        let answers = shared.ask_for(&asked, &node).await;
        for (group, answer) in asked.into_iter().zip(answers) {
            let waiters = groups.remove(&group).unwrap_or_default();
            if let Some(Ok(barrier @ Barrier { leased: true, .. })) = answer {
                shared.keep_lease(group, &node, barrier, sent_at);
            }
            match answer {
                Some(answer) => notify_all(waiters, &answer),
                None => shared.ask_alone(group, &node, waiters),
            }
        }
    }
}

/// Renews the leases in use, batched by leader, until no lease is left.
async fn renew(shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(shared.lease_length / RENEWALS).await;
        let Some(used) = shared.leases.lock().renewals(Moment::now()) else { return };
        used.into_iter().for_each(|(group, node)| shared.join(group, &node, None));
    }
}

/// Takes the waiters for the next request. If there are none, removes the entry, which records that
/// no request is in flight.
fn next<K: Ord, W>(
    waiting: &Mutex<BTreeMap<K, W>>,
    key: &K,
    some: impl FnOnce(&mut W) -> Option<W>,
) -> Option<W> {
    let mut waiting = waiting.lock();
    let taken = waiting.get_mut(key).and_then(some);
    if taken.is_none() {
        waiting.remove(key);
    }
    taken
}

/// Takes as many groups as fit in one request.
fn take_some(groups: &mut BTreeMap<GroupId, Waiters>) -> BTreeMap<GroupId, Waiters> {
    match groups.keys().nth(BARRIERS_MAX).copied() {
        None => take(groups),
        Some(next) => {
            let rest = groups.split_off(&next);
            replace(groups, rest)
        }
    }
}

fn notify_all(waiters: Waiters, answer: &BarrierAnswer) {
    for waiter in waiters {
        let _ = waiter.send(answer.clone()); // the reader is gone
    }
}

impl Shared {
    /// Joins the next request to a node, and starts it if none is in flight.
    fn join(
        self: &Arc<Shared>,
        group: GroupId,
        node: &str,
        waiter: Option<oneshot::Sender<BarrierAnswer>>,
    ) {
        let mut waiting = self.waiting.lock();
        if let Some(groups) = waiting.get_mut(node) {
            return groups.entry(group).or_default().extend(waiter);
        }
        waiting.insert(node.to_owned(), BTreeMap::from([(group, Vec::from_iter(waiter))]));
        tokio::spawn(serve(self.clone(), node.to_owned()));
    }

    fn keep_lease(self: &Arc<Shared>, group: GroupId, node: &str, barrier: Barrier, asked: Moment) {
        let mut leases = self.leases.lock();
        if leases.is_empty() {
            tokio::spawn(renew(self.clone()));
        }
        leases.keep(group, node, barrier, asked, self.lease_length);
    }

    /// Requests barriers with leases, unless leases are disabled or the node does not support them.
    async fn call_for(&self, groups: &[GroupId], node: &str) -> Result<Bytes, RpcError> {
        if !self.lease_length.is_zero() {
            let payload = exec::encode_leases_request(groups, self.lease_length);
            match self.call(node, kinds::READ_LEASES, payload).await {
                Err(RpcError::Refused(refused)) if refused.code == RpcRefused::UNKNOWN_KIND => {}
                answer => return answer,
            }
        }
        self.call(node, kinds::READ_INDEXES, exec::encode_barriers_request(groups)).await
    }

    /// Returns one answer per group; `None` if the group must be queried separately.
    async fn ask_for(&self, groups: &[GroupId], node: &str) -> Vec<Option<BarrierAnswer>> {
        let answers = self.call_for(groups, node).await.ok();
        let answers = answers.and_then(|answer| exec::decode_barriers(&answer).ok());
        let answers = answers.filter(|answers| answers.len() == groups.len());
        answers.unwrap_or_else(|| vec![Some(Err(None)); groups.len()])
    }

    /// Queries one group separately. If a request for it is in flight, joins the next one.
    fn ask_alone(self: &Arc<Shared>, group: GroupId, node: &str, waiters: Waiters) {
        let key = (group, node.to_owned());
        let mut alone = self.alone.lock();
        if let Some(others) = alone.get_mut(&key) {
            return others.extend(waiters);
        }
        alone.insert(key.clone(), waiters);
        let shared = self.clone();
        tokio::spawn(async move {
            let all = |waiters: &mut Waiters| (!waiters.is_empty()).then(|| take(waiters));
            while let Some(waiters) = next(&shared.alone, &key, all) {
                notify_all(waiters, &shared.ask(key.0, &key.1, 0).await);
            }
        });
    }

    async fn ask(&self, group: GroupId, node: &str, tick_ms: u64) -> BarrierAnswer {
        let kind = if tick_ms == 0 { kinds::READ_INDEX } else { kinds::TICK };
        let payload = exec::encode_barrier_request(group, tick_ms);
        let answer = self.call(node, kind, payload).await.map_err(|_| None)?;
        exec::decode_barrier(&answer).unwrap_or(Err(None))
    }

    async fn call(&self, node: &str, kind: u16, payload: Bytes) -> Result<Bytes, RpcError> {
        let unknown = || RpcError::Unreachable("the map has no such node".into());
        let client = self.routes.client(Role::Node, node).ok_or_else(unknown)?;
        client.call(Class::Forward, kind, payload, BARRIER_DEADLINE).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_beyond_the_request_limit_go_in_the_next_request() {
        let all = (1..=BARRIERS_MAX as u32 + 2).map(|group| (GroupId(group), Waiters::new()));
        let mut groups: BTreeMap<GroupId, Waiters> = all.collect();
        let first = take_some(&mut groups);
        assert_eq!((first.len(), groups.len()), (BARRIERS_MAX, 2));
        assert_eq!(take_some(&mut groups).len(), 2);
        assert!(groups.is_empty());
    }
}

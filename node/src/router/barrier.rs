//! Batches read barrier (Raft read index) requests to remote leaders.
//!
//! A request already in flight may have been answered before a read began, so a read joins the next
//! one. At most one request per node is in flight, and all reads that arrive meanwhile share the
//! following one, whatever their groups. That request covers only what the node can answer
//! immediately. A group whose leader holds no lease at that moment needs a quorum round trip, which
//! must not delay the others: it is queried separately, again with one request in flight.
//!
//! A barrier may come with a read lease (`leases`), which is renewed while it is in use.

use crate::router::Places;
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

/// A leader that does not answer a barrier within this is asked again, or another one is.
pub(super) const BARRIER_DEADLINE: Duration = Duration::from_secs(1);
/// Leases are renewed so many times in their length: timers and answers may be late.
const RENEWALS: u32 = 3;

type Waiters = Vec<oneshot::Sender<BarrierAnswer>>;

/// Asks leaders for barriers.
#[derive(Clone)]
pub struct Barriers {
    shared: Arc<Shared>,
    leased_reads: metrics::Counter,
}

struct Shared {
    places: Arc<Places>,
    /// Present while a request to the node is under way: who waits for the next one.
    waiting: Mutex<BTreeMap<String, BTreeMap<GroupId, Waiters>>>,
    /// The same of groups that are asked for alone.
    alone: Mutex<BTreeMap<(GroupId, String), Waiters>>,
    /// Of the leases that are asked for; zero for none.
    lease_length: Duration,
    /// [`renew`] runs while there are any.
    leases: Mutex<Leases>,
}

impl Barriers {
    /// None under way. It asks for leases of this length, unless that is zero.
    pub fn new(places: Arc<Places>, lease_length: Duration) -> Barriers {
        let (waiting, alone, leases) = Default::default();
        let leased_reads = metrics::counter!("flotilla_leased_reads_total");
        Barriers {
            shared: Arc::new(Shared { places, waiting, alone, lease_length, leases }),
            leased_reads,
        }
    }

    /// Answers reads from the `local` replica without asking, if a lease holds and is enough for them.
    pub(super) fn read_leased(&self, local: &Group, commands: &[Command]) -> Option<Vec<Reply>> {
        let barrier = self.shared.leases.lock().barrier(local.context.group, Moment::now())?;
        let replies = local.read_leased(commands, barrier)?;
        self.leased_reads.increment(replies.len() as u64);
        Some(replies)
    }

    /// A barrier of `group` from `node`, asked for after this call began.
    pub async fn from(&self, group: GroupId, node: &str) -> BarrierAnswer {
        let (tell, answer) = oneshot::channel();
        self.shared.join(group, node, Some(tell));
        answer.await.unwrap_or(Err(None))
    }

    /// As [`Barriers::from`], behind a tick at `at_ms`. Ticks are rare: they are not shared.
    pub async fn tick(&self, group: GroupId, node: &str, at_ms: u64) -> BarrierAnswer {
        self.shared.ask(group, node, at_ms).await
    }
}

/// Asks again and again while somebody waits.
async fn serve(shared: Arc<Shared>, node: String) {
    let some = |groups: &mut BTreeMap<_, _>| (!groups.is_empty()).then(|| take_some(groups));
    while let Some(mut groups) = next(&shared.waiting, &node, some) {
        let asked: Vec<GroupId> = groups.keys().copied().collect();
        let left = Moment::now();
        let answers = shared.ask_for(&asked, &node).await;
        for (group, answer) in asked.into_iter().zip(answers) {
            let waiters = groups.remove(&group).unwrap_or_default();
            if let Some(Ok(barrier @ Barrier { leased: true, .. })) = answer {
                shared.keep_lease(group, &node, barrier, left);
            }
            match answer {
                Some(answer) => tell(waiters, &answer),
                None => shared.ask_alone(group, &node, waiters),
            }
        }
    }
}

/// Renews the leases that are used, those of one leader together, until none is left.
async fn renew(shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(shared.lease_length / RENEWALS).await;
        let Some(used) = shared.leases.lock().renewals(Moment::now()) else { return };
        used.into_iter().for_each(|(group, node)| shared.join(group, &node, None));
    }
}

/// What waits for the next request, taken out; if nothing does, none is under way from now on.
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

/// As many as one request may ask for.
fn take_some(groups: &mut BTreeMap<GroupId, Waiters>) -> BTreeMap<GroupId, Waiters> {
    match groups.keys().nth(BARRIERS_MAX).copied() {
        None => take(groups),
        Some(next) => {
            let rest = groups.split_off(&next);
            replace(groups, rest)
        }
    }
}

fn tell(waiters: Waiters, answer: &BarrierAnswer) {
    for waiter in waiters {
        let _ = waiter.send(answer.clone()); // the reader is gone
    }
}

impl Shared {
    /// Joins the next request to a node, and begins it if none is under way.
    fn join(
        self: &Arc<Shared>,
        group: GroupId,
        node: &str,
        tell: Option<oneshot::Sender<BarrierAnswer>>,
    ) {
        let mut waiting = self.waiting.lock();
        if let Some(groups) = waiting.get_mut(node) {
            return groups.entry(group).or_default().extend(tell);
        }
        waiting.insert(node.to_owned(), BTreeMap::from([(group, Vec::from_iter(tell))]));
        tokio::spawn(serve(self.clone(), node.to_owned()));
    }

    fn keep_lease(self: &Arc<Shared>, group: GroupId, node: &str, barrier: Barrier, asked: Moment) {
        let mut leases = self.leases.lock();
        if leases.is_empty() {
            tokio::spawn(renew(self.clone()));
        }
        leases.keep(group, node, barrier, asked, self.lease_length);
    }

    /// Asks with leases, unless they are not wanted or the node is older than they are.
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

    /// One answer for each group; none where it must be asked for alone.
    async fn ask_for(&self, groups: &[GroupId], node: &str) -> Vec<Option<BarrierAnswer>> {
        let answers = self.call_for(groups, node).await.ok();
        let answers = answers.and_then(|answer| exec::decode_barriers(&answer).ok());
        let answers = answers.filter(|answers| answers.len() == groups.len());
        answers.unwrap_or_else(|| vec![Some(Err(None)); groups.len()])
    }

    /// Asks for one group, or lets the next request do that if one is under way.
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
                tell(waiters, &shared.ask(key.0, &key.1, 0).await);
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
        let client = self.places.client(Role::Node, node).ok_or_else(unknown)?;
        client.call(Class::Forward, kind, payload, BARRIER_DEADLINE).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_asks_for_so_many_groups_and_the_next_one_for_the_rest() {
        let all = (1..=BARRIERS_MAX as u32 + 2).map(|group| (GroupId(group), Waiters::new()));
        let mut groups: BTreeMap<GroupId, Waiters> = all.collect();
        let first = take_some(&mut groups);
        assert_eq!((first.len(), groups.len()), (BARRIERS_MAX, 2));
        assert_eq!(take_some(&mut groups).len(), 2);
        assert!(groups.is_empty());
    }
}

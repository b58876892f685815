//! An in-process network: ordered delivery per link and class, links that can be cut, and loss of
//! bulk messages.

use crate::catch_up_rate::Pace;
use crate::peer::{Network, Peer};
use crate::registry::RaftGroups;
use crate::types::Member;
use bytes::Bytes;
use flotilla_net::transport::{Class, ReplyTo, RpcError, RpcRefused, kinds};
use flotilla_topology::ids::{GroupId, ReplicaId};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Delivers messages between replicas in order per link and class, like the real transport.
#[derive(Clone, Default)]
pub(super) struct TestNet {
    inner: Arc<NetState>,
}

#[derive(Default)]
struct NetState {
    /// Messages of groups that are not parked.
    carried: AtomicUsize,
    /// Bytes delivered on the connections for entries.
    data_bytes: AtomicUsize,
    /// The number and bytes of undelivered messages on data connections.
    undelivered: Mutex<(usize, usize)>,
    nodes: Mutex<HashMap<ReplicaId, RaftGroups>>,
    cut: Mutex<HashSet<(ReplicaId, ReplicaId)>>,
    /// Replicas that reject coalesced heartbeats, like an older version.
    older: Mutex<HashSet<ReplicaId>>,
    /// Replicas without disk space.
    full: Mutex<HashSet<ReplicaId>>,
    lanes: Mutex<HashMap<(ReplicaId, ReplicaId, Class), mpsc::UnboundedSender<Delivery>>>,
    bulk: Mutex<BulkFaults>,
    /// Limits on the bytes of entries per second that reach a replica.
    slow: Mutex<HashMap<ReplicaId, f64>>,
    /// Extra delays of a replica's append responses.
    late: Mutex<HashMap<ReplicaId, Duration>>,
    /// An extra delay of all responses.
    all_late: Mutex<Duration>,
    /// How many more leadership transfer requests are dropped.
    transfers_held: AtomicUsize,
    /// The catch-up rate limit, if any.
    pace: OnceLock<Pace>,
}

/// Every n-th bulk message gets lost on its way, if n is not 0.
#[derive(Default)]
struct BulkFaults {
    lose_every: usize,
    seen: usize,
}

struct Delivery {
    kind: u16,
    payload: Bytes,
    deadline: Duration,
    answer: oneshot::Sender<Result<Bytes, RpcError>>,
}

impl TestNet {
    pub(super) fn attach(&self, replica: ReplicaId, groups: RaftGroups) {
        self.inner.nodes.lock().insert(replica, groups);
    }

    pub(super) fn detach(&self, replica: ReplicaId) {
        self.inner.nodes.lock().remove(&replica);
    }

    /// Nothing passes between `replica` and the others, in either direction.
    pub(super) fn isolate(&self, replica: ReplicaId, others: &[ReplicaId]) {
        let mut cut = self.inner.cut.lock();
        for other in others {
            cut.insert((replica, *other));
            cut.insert((*other, replica));
        }
    }

    /// Sets the catch-up rate limit.
    pub(super) fn catch_up_at(&self, pace: Pace) {
        assert!(self.inner.pace.set(pace).is_ok(), "a limit is already set");
    }

    /// Nothing passes between these two.
    pub(super) fn cut(&self, one: ReplicaId, other: ReplicaId) {
        self.isolate(one, &[other]);
    }

    /// Drops requests and responses from `from` to `to`.
    pub(super) fn cut_way(&self, from: ReplicaId, to: ReplicaId) {
        self.inner.cut.lock().insert((from, to));
    }

    /// Delays this replica's append responses, as a slow disk would.
    pub(super) fn answer_late(&self, replica: ReplicaId, by: Duration) {
        self.inner.late.lock().insert(replica, by);
    }

    /// Delays every response, as a machine that is short of CPU time would.
    pub(super) fn all_answer_late(&self, by: Duration) {
        *self.inner.all_late.lock() = by;
    }

    pub(super) fn heal(&self) {
        self.inner.cut.lock().clear();
    }

    /// How many messages were delivered, excluding coalesced heartbeats.
    pub(super) fn carried(&self) -> usize {
        self.inner.carried.load(Ordering::SeqCst)
    }

    /// How many bytes were delivered on the connections for entries.
    pub(super) fn data_bytes(&self) -> usize {
        self.inner.data_bytes.load(Ordering::SeqCst)
    }

    /// The number and bytes of undelivered messages on data connections.
    pub(super) fn undelivered(&self) -> (usize, usize) {
        *self.inner.undelivered.lock()
    }

    /// Makes a replica reject coalesced heartbeats.
    pub(super) fn make_older(&self, replica: ReplicaId) {
        self.inner.older.lock().insert(replica);
    }

    /// Leaves exactly these replicas without disk space.
    pub(super) fn fill_disks(&self, replicas: &[ReplicaId]) {
        *self.inner.full.lock() = replicas.iter().copied().collect();
    }

    /// Drops the next `n` leadership transfer requests.
    pub(super) fn hold_transfers(&self, n: usize) {
        self.inner.transfers_held.store(n, Ordering::SeqCst);
    }

    fn holds_transfer(&self) -> bool {
        let (held, order) = (&self.inner.transfers_held, Ordering::SeqCst);
        held.try_update(order, order, |n| n.checked_sub(1)).is_ok()
    }

    pub(super) fn transfers_held(&self) -> usize {
        self.inner.transfers_held.load(Ordering::SeqCst)
    }

    pub(super) fn lose_every_bulk(&self, n: usize) {
        self.inner.bulk.lock().lose_every = n;
    }

    /// Limits the bytes of entries per second that reach this replica.
    pub(super) fn slow_down(&self, replica: ReplicaId, bytes_per_s: f64) {
        self.inner.slow.lock().insert(replica, bytes_per_s);
    }

    async fn take_time(&self, to: ReplicaId, class: Class, delivery: &Delivery) {
        let slow = self.inner.slow.lock().get(&to).copied().filter(|_| class == Class::Data);
        if let Some(bytes_per_s) = slow {
            let time = delivery.payload.len() as f64 / bytes_per_s;
            tokio::time::sleep(Duration::from_secs_f64(time)).await;
        }
    }

    fn passes(&self, from: ReplicaId, to: ReplicaId, class: Class) -> Result<RaftGroups, RpcError> {
        let inner = &self.inner;
        if inner.cut.lock().contains(&(from, to)) {
            return Err(RpcError::Unreachable("the link is cut".into()));
        }
        if class == Class::Bulk {
            let mut bulk = inner.bulk.lock();
            bulk.seen += 1;
            if bulk.lose_every > 0 && bulk.seen.is_multiple_of(bulk.lose_every) {
                return Err(RpcError::Lost("lost by the test".into()));
            }
        }
        let nodes = inner.nodes.lock();
        nodes.get(&to).cloned().ok_or_else(|| RpcError::Unreachable("the node is down".into()))
    }

    fn lane(
        &self,
        from: ReplicaId,
        to: ReplicaId,
        class: Class,
    ) -> mpsc::UnboundedSender<Delivery> {
        let mut lanes = self.inner.lanes.lock();
        if let Some(lane) = lanes.get(&(from, to, class))
            && !lane.is_closed()
        {
            return lane.clone();
        }
        let (lane, mut deliveries) = mpsc::unbounded_channel::<Delivery>();
        let net = self.clone();
        tokio::spawn(async move {
            while let Some(delivery) = deliveries.recv().await {
                net.take_time(to, class, &delivery).await;
                net.deliver(from, to, class, delivery);
            }
        });
        lanes.insert((from, to, class), lane.clone());
        lane
    }

    fn deliver(&self, from: ReplicaId, to: ReplicaId, class: Class, delivery: Delivery) {
        let Delivery { kind, payload, deadline, answer } = delivery;
        let groups = match self.passes(from, to, class) {
            Ok(groups) => groups,
            Err(error) => {
                if class == Class::Data {
                    let (count, bytes) = &mut *self.inner.undelivered.lock();
                    (*count, *bytes) = (*count + 1, *bytes + payload.len());
                }
                return drop(answer.send(Err(error)));
            }
        };
        if kind == kinds::TRANSFER_LEADER && self.holds_transfer() {
            return drop(answer.send(Err(RpcError::Unreachable("held by the test".into()))));
        }
        if class == Class::Data {
            self.inner.data_bytes.fetch_add(payload.len(), Ordering::SeqCst);
        }
        let (reply, receiver) = ReplyTo::local();
        if kind != kinds::RAFT_PARKED {
            self.inner.carried.fetch_add(1, Ordering::SeqCst);
        } else if self.inner.older.lock().contains(&to) {
            let refused = RpcRefused::new(RpcRefused::UNKNOWN_KIND, "upgrade it".to_owned());
            return drop(answer.send(Err(refused.into())));
        }
        groups.handle(kind, &payload, reply);
        let late = self.inner.late.lock().get(&to).copied().filter(|_| class == Class::Data);
        let net = self.clone();
        tokio::spawn(async move {
            let delay = *net.inner.all_late.lock();
            let response = async {
                if !delay.is_zero() {
                    tokio::time::sleep(delay).await;
                }
                receiver.await
            };
            let result = match tokio::time::timeout(deadline, response).await {
                Err(_) => Err(RpcError::Timeout),
                Ok(Err(_)) => Err(RpcRefused::new(RpcRefused::DROPPED, "dropped").into()),
                Ok(Ok(result)) => result.map_err(RpcError::from),
            };
            if let Some(late) = late {
                tokio::time::sleep(late).await;
            }
            // The way back may be cut meanwhile.
            let back = net.inner.cut.lock().contains(&(to, from));
            let _ = answer.send(if back { Err(RpcError::Lost("cut".into())) } else { result });
        });
    }
}

struct TestPeer {
    net: TestNet,
    from: ReplicaId,
    to: ReplicaId,
}

impl Peer for TestPeer {
    fn call(
        &self,
        class: Class,
        kind: u16,
        payload: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, RpcError>> {
        let (answer, receiver) = oneshot::channel();
        let delivery = Delivery { kind, payload, deadline, answer };
        let _ = self.net.lane(self.from, self.to, class).send(delivery);
        async move { receiver.await.unwrap_or_else(|_| Err(RpcError::Lost("dropped".into()))) }
            .boxed()
    }
}

/// The network as one replica sees it.
pub(super) struct NodeNet {
    pub(super) net: TestNet,
    pub(super) me: ReplicaId,
}

impl Network for NodeNet {
    fn has_room(&self, _group: GroupId, _bytes: usize) -> bool {
        !self.net.inner.full.lock().contains(&self.me)
    }

    fn catch_up(&self) -> Option<&Pace> {
        self.net.inner.pace.get()
    }

    fn peer(&self, replica: ReplicaId, _member: &Member) -> Option<Arc<dyn Peer>> {
        Some(Arc::new(TestPeer { net: self.net.clone(), from: self.me, to: replica }))
    }
}

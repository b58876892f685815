//! An in-process network: ordered delivery per link and class, links that can be cut, and loss of
//! bulk messages.

use crate::catch_up_rate::Pace;
use crate::peer::{Network, Peer};
use crate::registry::RaftGroups;
use crate::types::Member;
use bytes::Bytes;
use flotilla_net::transport::{Class, ReplyTo, RpcError, RpcRefused, kinds};
use flotilla_topology::ids::ReplicaId;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Messages between replicas: in order per link and class, as the transport has it.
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
    /// Of messages that could not be delivered: how many on the connections for entries, and their bytes.
    undelivered: Mutex<(usize, usize)>,
    nodes: Mutex<HashMap<ReplicaId, RaftGroups>>,
    cut: Mutex<HashSet<(ReplicaId, ReplicaId)>>,
    /// Who takes no listings of parked groups.
    older: Mutex<HashSet<ReplicaId>>,
    lanes: Mutex<HashMap<(ReplicaId, ReplicaId, Class), mpsc::UnboundedSender<Delivery>>>,
    bulk: Mutex<BulkFaults>,
    /// Who takes so many bytes of entries a second, at most.
    slow: Mutex<HashMap<ReplicaId, f64>>,
    /// Whose answers to entries take so much longer.
    late: Mutex<HashMap<ReplicaId, Duration>>,
    /// So many transfers of leadership are still not delivered.
    transfers_held: AtomicUsize,
    /// Of old entries, if there is one.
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

    /// From now on old entries leave at this pace.
    pub(super) fn catch_up_at(&self, pace: Pace) {
        assert!(self.inner.pace.set(pace).is_ok(), "it has one");
    }

    /// Nothing passes between these two.
    pub(super) fn cut(&self, one: ReplicaId, other: ReplicaId) {
        self.isolate(one, &[other]);
    }

    /// Nothing passes from the first to the second one; answers of the first one do neither.
    pub(super) fn cut_way(&self, from: ReplicaId, to: ReplicaId) {
        self.inner.cut.lock().insert((from, to));
    }

    /// From now on this replica's answers to entries take so much longer, as if its disk were slow.
    pub(super) fn answer_late(&self, replica: ReplicaId, by: Duration) {
        self.inner.late.lock().insert(replica, by);
    }

    pub(super) fn heal(&self) {
        self.inner.cut.lock().clear();
    }

    /// How many messages were delivered, without listings of parked groups.
    pub(super) fn carried(&self) -> usize {
        self.inner.carried.load(Ordering::SeqCst)
    }

    /// How many bytes were delivered on the connections for entries.
    pub(super) fn data_bytes(&self) -> usize {
        self.inner.data_bytes.load(Ordering::SeqCst)
    }

    /// How many messages for entries' connections could not be delivered, and their bytes.
    pub(super) fn undelivered(&self) -> (usize, usize) {
        *self.inner.undelivered.lock()
    }

    /// This process knows nothing of parked groups.
    pub(super) fn make_older(&self, replica: ReplicaId) {
        self.inner.older.lock().insert(replica);
    }

    /// The next transfers of leadership cannot be delivered, so many.
    pub(super) fn hold_transfers(&self, n: usize) {
        self.inner.transfers_held.store(n, Ordering::SeqCst);
    }

    fn holds_transfer(&self) -> bool {
        let (held, order) = (&self.inner.transfers_held, Ordering::SeqCst);
        held.fetch_update(order, order, |n| n.checked_sub(1)).is_ok()
    }

    pub(super) fn transfers_held(&self) -> usize {
        self.inner.transfers_held.load(Ordering::SeqCst)
    }

    pub(super) fn lose_every_bulk(&self, n: usize) {
        self.inner.bulk.lock().lose_every = n;
    }

    /// From now on so many bytes of entries a second reach this replica, at most.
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
        let (reply, told) = ReplyTo::local();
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
            let result = match tokio::time::timeout(deadline, told).await {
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
        let (answer, told) = oneshot::channel();
        let delivery = Delivery { kind, payload, deadline, answer };
        let _ = self.net.lane(self.from, self.to, class).send(delivery);
        async move { told.await.unwrap_or_else(|_| Err(RpcError::Lost("dropped".into()))) }.boxed()
    }
}

/// The network as one replica sees it.
pub(super) struct NodeNet {
    pub(super) net: TestNet,
    pub(super) me: ReplicaId,
}

impl Network for NodeNet {
    fn catch_up(&self) -> Option<&Pace> {
        self.net.inner.pace.get()
    }

    fn peer(&self, replica: ReplicaId, _member: &Member) -> Option<Arc<dyn Peer>> {
        Some(Arc::new(TestPeer { net: self.net.clone(), from: self.me, to: replica }))
    }
}

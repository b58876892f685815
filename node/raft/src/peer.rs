//! The part of the transport that Raft needs to reach other members. It is a trait so that tests
//! can partition the network and delay or drop messages.

use crate::catch_up_rate::Pace;
use crate::follower_lease::LeaseWaits;
use crate::types::Member;
use bytes::Bytes;
use flotilla_net::transport::{Class, Client, RpcError};
use flotilla_topology::ids::{GroupId, ReplicaId};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;

/// A client of another process.
pub trait Peer: Send + Sync + 'static {
    /// Sends a message and returns its response. The message is queued when this returns, before
    /// the future is polled: the order of calls is the order on the wire, per class.
    fn call(
        &self,
        class: Class,
        kind: u16,
        payload: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, RpcError>>;
}

impl Peer for Client {
    fn call(
        &self,
        class: Class,
        kind: u16,
        payload: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, RpcError>> {
        Client::call(self, class, kind, payload, deadline).boxed()
    }
}

/// The address book, and what else the groups of a process share.
pub trait Network: Send + Sync + 'static {
    /// The client that reaches a replica; `None` while its address is unknown. Called for every
    /// message, so an address may change. The same process must always map to the same peer,
    /// because message order depends on it.
    fn peer(&self, replica: ReplicaId, member: &Member) -> Option<Arc<dyn Peer>>;

    /// The catch-up rate limit of all groups together; `None` is no limit.
    fn catch_up(&self) -> Option<&Pace> {
        None
    }

    /// Whether the local replica of a group may store this many more bytes from its leader. If not,
    /// it refuses them, and still answers heartbeats and votes. Must not block.
    fn has_room(&self, _group: GroupId, _bytes: usize) -> bool {
        true
    }

    /// The read lease state that all groups share. By default each group has its own.
    fn lease_waits(&self) -> LeaseWaits {
        LeaseWaits::default()
    }

    /// Whether a leader asks a majority before every read, instead of relying on its lease.
    fn reads_need_quorum(&self) -> bool {
        false
    }
}

//! Closes the connections that write to a namespace whose home has left, so that their clients look
//! for the new one.
//!
//! That concerns the connections to the plain port that were open when the home left, whether they
//! wrote before or write later, as a pool's idle ones do. Each closes itself between two batches, so
//! no reply is lost. A later connection has chosen a replica, and only gets `-READONLY`.

use super::Writability;
use crate::server::backend::ClientPort;
use crate::server::listener::Shared;
use crate::server::session::Session;
use crate::server::socket::End;
use arc_swap::ArcSwap;
use flotilla_protocol::command::Command;
use flotilla_topology::api::ClusterMap;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const CLOSED: End = End::Because("home_moved");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Departure {
    /// The newest connection at that time; 0 if the home was never here.
    last_client: u64,
    is_home_known: bool,
}

/// The namespaces that take no writes in this cluster.
#[derive(Default)]
pub(in crate::server) struct Departures(ArcSwap<BTreeMap<String, Departure>>);

/// Records the homes that have left, and makes the connections from before check themselves.
pub(super) fn update(shared: &Shared, before: Option<&ClusterMap>, map: &ClusterMap) {
    let (known, mut now) = (shared.departures.0.load_full(), BTreeMap::new());
    for info in map.namespaces.iter().filter(|_| !map.homes.is_empty()) {
        let (name, state) = (&info.spec.name, shared.backend.writability(map, info));
        if !state.is_replica() {
            continue;
        }
        // A node without a map has called itself the master of every namespace.
        let was_here = || before.is_none_or(|map| map.namespaces.iter().any(|it| it.id == info.id));
        let last_client = match known.get(name) {
            Some(departure) => departure.last_client,
            None if was_here() => shared.clients.last_id(),
            None => 0,
        };
        let is_home_known = state != Writability::Unknown;
        now.insert(name.clone(), Departure { last_client, is_home_known });
    }
    if now == *known {
        return;
    }
    let newest = now.values().map(|departure| departure.last_client).max().unwrap_or(0);
    shared.departures.0.store(Arc::new(now));
    for client in shared.clients.all() {
        if client.id <= newest && client.client_port == ClientPort::Plain {
            client.outlived_home.store(true, Ordering::Release);
            client.mailbox.interrupt();
        }
    }
}

impl Session {
    /// Ends a connection that writes to a namespace whose home has left. Call it between batches.
    #[inline]
    pub(in crate::server) fn check_home(&self) -> Result<(), End> {
        let has_left = self.record.outlived_home.load(Ordering::Acquire) && self.has_left(|_| true);
        if has_left { Err(CLOSED) } else { Ok(()) }
    }

    /// The same while `command` blocks. A leader that knows the new home ends a blocked write with
    /// `-READONLY`, so that reply is awaited.
    pub(in crate::server) fn check_home_while_blocked(&self, command: &Command) -> Result<(), End> {
        let gets_no_reply = |it: &Departure| !it.is_home_known || !command.spec.is_write();
        self.check_home()
            .or_else(|end| if self.has_left(gets_no_reply) { Err(end) } else { Ok(()) })
    }

    #[cold]
    fn has_left(&self, counts: impl Fn(&Departure) -> bool) -> bool {
        self.shared.departures.0.load().iter().any(|(name, departure)| {
            let is_selected = *name == self.namespace && self.written.includes_selected();
            self.record.id <= departure.last_client
                && (is_selected || self.written.includes(name))
                && counts(departure)
        })
    }
}

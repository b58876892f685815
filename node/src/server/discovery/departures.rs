//! Closes connections to a namespace whose home has left, so that their clients look for the new
//! one. Each closes itself between two batches, so no reply is lost.
//!
//! Without a Sentinel port, that concerns the writers that were connected when the home left,
//! whether they wrote before or write later, as a pool's idle ones do. With it, all clients are
//! closed, as Sentinel does when it demotes a Redis. Other nodes may still send clients here for a
//! moment, so there are rules for later connections too.
//!
//! Those rules count from when this node named the new master:
//! * A connection that was opened within 3 s, and subscribes or tracks keys, is closed when those 3
//!   s end.
//! * Any other that was opened within 3 s is closed at its first `-READONLY`. `PUBLISH` also gets
//!   that reply, unless the namespace publishes to the mesh or has just got its first home.
//! * Any connection that gets `-READONLY` within 60 s is closed after that reply.
//!
//! An isolated home names no new master, so its clients come back. With `sentinel_abstains_after`,
//! they are closed once more, 3 s after this node has stopped naming the old one.

use super::switches::CHANNEL;
use super::{Persona, Writability};
use crate::server::backend::ClientPort;
use crate::server::forwarding;
use crate::server::listener::Shared;
use crate::server::session::Session;
use crate::server::socket::End;
use arc_swap::ArcSwap;
use flotilla_group::messages::feed::SubscriptionKind;
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::policy::PublishScope;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

const CLOSED: End = End::Because("home_moved");
/// How long after this node the other Sentinel ports may take to name the new master.
const SETTLING: Duration = Duration::from_secs(3);
/// For this long after a move, a refused write closes any connection.
const REFUSALS_CLOSE: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Departure {
    /// The newest connection at that time; 0 if the home was never here.
    last_client: u64,
    is_home_known: bool,
    /// Whether a stray client must not publish, because its messages would stay in this cluster.
    refuses_messages: bool,
    stage: Stage,
}

/// How far the Sentinel ports have followed a departure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// This node has no such port, or the home has not been here since it started.
    Unmanaged,
    /// This node knows no new master, so it still names the old one.
    Searching,
    /// It knows none, and the ports of this cluster no longer name the old one.
    Abstaining,
    /// It has named the new master since then.
    Settling(Instant),
    /// All do. Connections up to `last_stray` may have been sent here by an outdated answer.
    Settled { since: Instant, last_stray: u64 },
}

impl Departure {
    fn advance(&mut self, knows_master: impl FnOnce() -> bool, last_client: u64, now: Instant) {
        if matches!(self.stage, Stage::Searching | Stage::Abstaining) && knows_master() {
            (self.stage, self.last_client) = (Stage::Settling(now), last_client);
        } else if let Stage::Settling(since) = self.stage
            && now >= since + SETTLING
        {
            self.stage = Stage::Settled { since, last_stray: last_client };
        }
    }

    /// The newest connection that is closed if it waits for pushes. No error would ever tell it.
    fn last_listener(&self) -> u64 {
        match self.stage {
            Stage::Settled { last_stray, .. } => last_stray,
            _ => self.last_client,
        }
    }

    /// Whether a Sentinel port may have told this client that the master is here.
    fn may_be_stray(&self, client: u64) -> bool {
        match self.stage {
            Stage::Unmanaged => false,
            Stage::Searching | Stage::Abstaining | Stage::Settling(_) => true,
            Stage::Settled { last_stray, .. } => client <= last_stray,
        }
    }

    fn closes_after_refusal(&self, client: u64, at: Instant) -> bool {
        client <= self.last_client
            || self.may_be_stray(client)
            || matches!(self.stage, Stage::Settled { since, .. } if at < since + REFUSALS_CLOSE)
    }
}

/// The namespaces that take no writes in this cluster.
#[derive(Default)]
pub(in crate::server) struct Departures(ArcSwap<BTreeMap<String, Departure>>);

impl Departures {
    pub(in crate::server) fn includes(&self, namespace: &str) -> bool {
        self.0.load().contains_key(namespace)
    }
}

/// What a connection has done that decides whether it is closed.
#[derive(Default)]
pub(in crate::server) struct Conduct {
    /// The namespace and the time of its latest `-READONLY`.
    refused: Option<(String, Instant)>,
    /// It has sent `SENTINEL` to the plain port.
    discovers: bool,
}

/// Records the homes that have left, and makes the connections from before check themselves.
pub(super) fn update(shared: &Shared, before: Option<&ClusterMap>, map: &ClusterMap) {
    let (known, mut now) = (shared.departures.0.load_full(), BTreeMap::new());
    let (following, last_id) = (shared.following(), shared.clients.last_id());
    for info in map.namespaces.iter().filter(|_| !map.homes.is_empty()) {
        let (name, state) = (&info.spec.name, shared.backend.writability(map, info));
        if !state.is_replica() {
            continue;
        }
        // A node without a map has called itself the master of every namespace.
        let was_here = || before.is_none_or(|map| map.namespace(info.id).is_some());
        let starts_as_standby = before.is_none()
            && map.home_of(info.id).is_some_and(|it| it.home.cluster != map.cluster);
        let (last_client, stage) = match known.get(name) {
            Some(departure) => (departure.last_client, departure.stage),
            None if !was_here() => (0, Stage::Unmanaged),
            None if following.sentinel && !starts_as_standby => (last_id, Stage::Searching),
            None => (last_id, Stage::Unmanaged),
        };
        let is_home_known = state != Writability::Unknown;
        // Programs of release 0.3.0 assign a first home, and publish in a standby at once.
        let is_first_home = map
            .home_of(info.id)
            .is_some_and(|it| it.home.epoch == 1 && it.home.cluster != map.cluster);
        let refuses_messages = info.options.publish == PublishScope::Local && !is_first_home;
        let mut departure = Departure { last_client, is_home_known, refuses_messages, stage };
        let knows_master =
            || shared.sentinel.get(info.id).is_some_and(|it| it.master.at.cluster != map.cluster);
        let limit = following.abstains_after.map(|after| after.saturating_add(SETTLING));
        if stage == Stage::Searching
            && shared.sentinel.get(info.id).is_some_and(|it| it.abstains(map.cluster, limit))
        {
            (departure.stage, departure.last_client) = (Stage::Abstaining, last_id);
        }
        departure.advance(knows_master, last_id, Instant::now());
        now.insert(name.clone(), departure);
    }
    if now == *known {
        return;
    }
    let newest = now.values().map(Departure::last_listener).max().unwrap_or(0);
    shared.departures.0.store(Arc::new(now));
    for client in shared.clients.all() {
        // One that connected during this round may already have been refused.
        if client.client_port == ClientPort::Plain || following.cluster {
            client.outlived_home.fetch_or(client.id <= newest, Ordering::Release);
            client.mailbox.interrupt();
        }
    }
}

impl Session {
    /// Redirects or refuses a command that belongs in another region. The error is its reply.
    #[inline]
    pub(in crate::server) fn check_region(&mut self, command: &Command) -> Result<(), Reply> {
        match self.persona {
            Persona::Replica => self.check_replica_read(command)?,
            Persona::Forwarding => return forwarding::admit(command),
            Persona::Node | Persona::Sentinel => {}
        }
        match (self.client_port, command.spec.id) {
            (ClientPort::Cluster, _) => self.redirection(command).map_or(Ok(()), Err),
            (_, Id::Publish | Id::Spublish) => self.check_publisher(),
            (_, id) => {
                self.conduct.discovers |= id == Id::Sentinel;
                Ok(())
            }
        }
    }

    /// Refuses a message that would miss the subscribers, which have followed the home.
    fn check_publisher(&mut self) -> Result<(), Reply> {
        let departure = self.shared.departures.0.load().get(&self.namespace).copied();
        if !departure.is_some_and(|it| it.refuses_messages && it.may_be_stray(self.record.id)) {
            return Ok(());
        }
        let refusal = Reply::error(
            "READONLY this region is not the open home of this namespace: publish there",
        );
        self.note_reply(&refusal);
        Err(refusal)
    }

    /// Notes a reply with the error code `READONLY`.
    #[inline]
    pub(in crate::server) fn note_reply(&mut self, reply: &Reply) {
        if reply.is_read_only() {
            self.conduct.refused = Some((self.namespace.clone(), Instant::now()));
        }
    }

    /// Ends a connection that must follow a home. Call it between batches.
    #[inline]
    pub(in crate::server) fn check_home(&self) -> Result<(), End> {
        let is_concerned =
            self.record.outlived_home.load(Ordering::Acquire) || self.conduct.refused.is_some();
        let must_close = is_concerned && !self.is_forwarding() && self.has_left(|_| true);
        if must_close { Err(CLOSED) } else { Ok(()) }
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
        let departures = self.shared.departures.0.load();
        let of = |namespace: &str| departures.get(namespace).copied().filter(&counts);
        let was_refused = self.conduct.refused.as_ref().is_some_and(|(namespace, at)| {
            of(namespace).is_some_and(|it| it.closes_after_refusal(self.record.id, *at))
        });
        (was_refused && self.client_port == ClientPort::Plain)
            || of(&self.namespace).is_some_and(|it| self.must_follow(&it))
    }

    /// Whether the departure of the selected namespace closes this connection.
    fn must_follow(&self, departure: &Departure) -> bool {
        let is_older = self.record.id <= departure.last_client;
        let listens = self.pushes.as_ref().is_some_and(|pushes| pushes.space().is_some());
        if self.client_port == ClientPort::Cluster {
            // The others are redirected at their next command.
            is_older && listens && self.shared.following().cluster
        } else if departure.stage == Stage::Unmanaged || self.uses_discovery() {
            is_older && self.written.has_changed_selected()
        } else {
            is_older || (listens && self.record.id <= departure.last_listener())
        }
    }

    /// Whether the client takes this node for a Sentinel. It must stay to hear of the switch.
    fn uses_discovery(&self) -> bool {
        let mut channels = self.pushes.iter().flat_map(|it| it.names(SubscriptionKind::Channel));
        self.is_sentinel() || self.conduct.discovers || channels.any(|name| name == CHANNEL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_are_suspect_until_every_sentinel_names_the_new_master() {
        let stage = Stage::Searching;
        let mut it =
            Departure { last_client: 1, is_home_known: true, refuses_messages: true, stage };
        let start = Instant::now();
        it.advance(|| false, 2, start);
        assert_eq!((it.last_client, it.last_listener()), (1, 1));
        it.advance(|| true, 3, start);
        it.advance(|| true, 4, start + SETTLING / 2);
        assert_eq!((it.last_client, it.last_listener()), (3, 3));
        it.advance(|| true, 5, start + SETTLING);
        it.advance(|| true, 6, start + SETTLING * 2);
        assert_eq!((it.last_client, it.last_listener()), (3, 5));
        assert!(it.may_be_stray(5) && !it.may_be_stray(6));
        assert!(it.closes_after_refusal(6, start + REFUSALS_CLOSE / 2));
        assert!(!it.closes_after_refusal(6, start + REFUSALS_CLOSE));
        assert!(it.closes_after_refusal(5, start + REFUSALS_CLOSE));
    }
}

//! The subscriptions of other nodes, as their polls report them. They serve only to count: the
//! delivery of messages does not depend on them.

use bytes::Bytes;
use flotilla_group::messages::feed::{POLL_WAIT_MAX, Poll};
use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

/// A node's subscriptions count for this long after its last poll.
const LEASE: Duration = Duration::from_secs(5);
const _: () = assert!(LEASE.as_millis() >= 2 * POLL_WAIT_MAX.as_millis());

/// Subscribed clients by name, for each kind of subscription.
pub(super) type Counts = [HashMap<Bytes, u32>; 3];

#[derive(Debug)]
struct Node {
    /// The instance and the serial of its newest poll.
    poll: (u64, u64),
    heard: Instant,
    /// `None` until the node has sent its full set of subscriptions.
    counts: Option<Counts>,
}

#[derive(Debug, Default)]
pub(super) struct Directory {
    nodes: BTreeMap<String, Node>,
}

impl Directory {
    /// Takes the subscriptions out of a poll. False if the node must send all of them.
    pub(super) fn update(&mut self, name: &str, poll: &mut Poll, now: Instant) -> bool {
        let new = || Node { poll: (poll.instance, 0), heard: now, counts: None };
        if self.nodes.get(name).is_none_or(|node| node.poll.0 != poll.instance) {
            self.nodes.insert(name.to_owned(), new());
        }
        let Some(node) = self.nodes.get_mut(name).filter(|node| node.poll.1 < poll.serial) else {
            return false; // a later poll has overtaken it
        };
        (node.poll.1, node.heard) = (poll.serial, now);
        if poll.replaces {
            node.counts = Some(Counts::default());
        }
        let Some(counts) = &mut node.counts else { return false };
        for change in std::mem::take(&mut poll.subscriptions) {
            let names = &mut counts[change.kind as usize];
            match change.clients {
                0 => names.remove(&change.name),
                clients => names.insert(change.name, clients),
            };
        }
        true
    }

    /// Whether this is the newest poll of the node. An older one has been abandoned.
    pub(super) fn is_newest(&self, name: &str, poll: &Poll) -> bool {
        self.nodes.get(name).is_some_and(|node| node.poll == (poll.instance, poll.serial))
    }

    /// The subscriptions of each node.
    pub(super) fn counts(&self) -> impl Iterator<Item = &Counts> {
        self.nodes.values().filter_map(|node| node.counts.as_ref())
    }

    /// Removes the nodes that have stopped polling.
    pub(super) fn expire(&mut self, now: Instant) {
        self.nodes.retain(|_, node| now < node.heard + LEASE);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }
}

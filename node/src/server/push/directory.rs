//! The subscriptions of other nodes, as their polls report them. They serve only to count: the
//! delivery of messages does not depend on them.
//!
//! A subscription is counted everywhere once it is confirmed. The subscribers of a node that has
//! died are counted for about 5 s more, and a node that has just started learns of the others'
//! within about a second. Counting stops at 32 million steps of pattern matching for one message;
//! further patterns still get the message.

use bytes::Bytes;
use flotilla_group::messages::feed::{POLL_WAIT_MAX, Poll, SubscriptionKind};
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

/// The distinct patterns, each with the number of nodes that have subscribers to it.
#[derive(Debug, Default)]
pub(super) struct Patterns(HashMap<Bytes, u32>);

impl Patterns {
    /// Records a node's first subscriber to a name. Only patterns count.
    pub(super) fn add(&mut self, kind: SubscriptionKind, name: &Bytes) {
        if kind == SubscriptionKind::Pattern {
            *self.0.entry(name.clone()).or_default() += 1;
        }
    }

    /// Records that a node's last subscriber to a name has left.
    pub(super) fn remove(&mut self, kind: SubscriptionKind, name: &Bytes) {
        if kind == SubscriptionKind::Pattern
            && let Some(nodes) = self.0.get_mut(name)
        {
            *nodes -= 1;
            if *nodes == 0 {
                self.0.remove(name);
            }
        }
    }

    fn remove_all(&mut self, counts: Option<Counts>) {
        let kind = SubscriptionKind::Pattern;
        let Some(counts) = counts else { return };
        for name in counts[kind as usize].keys() {
            self.remove(kind, name);
        }
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }
}

#[derive(Debug, Default)]
pub(super) struct Directory {
    /// Of all nodes. The space adds this node's own.
    pub(super) patterns: Patterns,
    nodes: BTreeMap<String, Node>,
}

impl Directory {
    /// Takes the subscriptions out of a poll. False if the node must send all of them.
    pub(super) fn update(&mut self, name: &str, poll: &mut Poll, now: Instant) -> bool {
        let new = || Node { poll: (poll.instance, 0), heard: now, counts: None };
        if self.nodes.get(name).is_none_or(|node| node.poll.0 != poll.instance) {
            let old = self.nodes.insert(name.to_owned(), new());
            self.patterns.remove_all(old.and_then(|node| node.counts));
        }
        let Some(node) = self.nodes.get_mut(name).filter(|node| node.poll.1 < poll.serial) else {
            return false; // a later poll has overtaken it
        };
        (node.poll.1, node.heard) = (poll.serial, now);
        if poll.replaces {
            self.patterns.remove_all(node.counts.replace(Counts::default()));
        }
        let Some(counts) = &mut node.counts else { return false };
        for change in std::mem::take(&mut poll.subscriptions) {
            let names = &mut counts[change.kind as usize];
            match (names.contains_key(&change.name), change.clients > 0) {
                (false, true) => self.patterns.add(change.kind, &change.name),
                (true, false) => self.patterns.remove(change.kind, &change.name),
                _ => {}
            }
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
        self.nodes.retain(|_, node| {
            let stays = now < node.heard + LEASE;
            self.patterns.remove_all(node.counts.take_if(|_| !stays));
            stays
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_group::messages::feed::{SpaceId, SubscriptionCount};
    use std::collections::HashSet;

    #[test]
    fn the_running_count_of_patterns_equals_a_recount() {
        let (mut directory, mut now, mut seed) = (Directory::default(), Instant::now(), 1_u64);
        let mut roll = |sides: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) % sides
        };
        let mut most = 0;
        for serial in 1..3000 {
            let change = SubscriptionCount {
                kind: SubscriptionKind::ALL[roll(3) as usize],
                name: roll(4).to_string().into(),
                clients: roll(3) as u32,
            };
            let mut poll = Poll {
                space: SpaceId::Databases,
                instance: serial / 200,
                serial,
                replaces: roll(8) == 0,
                subscriptions: vec![change],
                wait: Duration::ZERO,
                keys: false,
                cursors: Vec::new(),
            };
            directory.update(&roll(3).to_string(), &mut poll, now);
            now += LEASE / 10;
            directory.expire(now);
            let all =
                directory.counts().flat_map(|it| it[SubscriptionKind::Pattern as usize].keys());
            assert_eq!(directory.patterns.count(), all.collect::<HashSet<_>>().len());
            most = most.max(directory.patterns.count());
        }
        assert!(most > 2);
    }
}

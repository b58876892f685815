//! The table of client-side caching: which client may have cached which key.
//!
//! Invariant: a client leaves a key's entry only with an invalidation, by its own write under
//! NOLOOP, or by turning tracking off. So the table is bounded by invalidating keys early.
//!
//! The node invalidates all keys when it may have missed a change: after a change of leader, after
//! 2 s without an answer from a group, and after `FLUSHDB` of a large unsynced namespace. Otherwise
//! `FLUSHDB` invalidates the keys that it deletes.
//!
//! A key may also be invalidated although its value is unchanged, for example when garbage
//! collection rewrites it.

use super::mailbox::Push;
use crate::server::clients::ClientRecord;
use bytes::Bytes;
use flotilla_protocol::resp::{Protocol, Reply};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

/// Bytes of the table of one channel space on one node: about 400,000 short keys.
const TABLE_BYTES_MAX: usize = 96 << 20;
/// The table's memory per key, excluding its name, and per client of a key.
const KEY_OVERHEAD_BYTES: usize = 192;
const ITEM_BYTES: usize = 16;

/// A client with tracking on.
#[derive(Debug)]
pub(super) struct Tracker {
    pub(super) client: Arc<ClientRecord>,
    /// The connection that gets the invalidations instead, and its id.
    pub(super) redirect: Option<(u64, Weak<ClientRecord>)>,
    /// Empty unless the client is in broadcast mode.
    pub(super) prefixes: Vec<Bytes>,
}

impl Tracker {
    fn send(&self, keys: Option<Vec<Bytes>>) {
        let mailbox = &self.client.mailbox;
        let Some((id, target)) = &self.redirect else {
            return mailbox.push(Push::Invalidate { keys, redirected: false });
        };
        if let Some(target) = target.upgrade().filter(|it| !it.has_ended.load(Ordering::Relaxed)) {
            return target.mailbox.push(Push::Invalidate { keys, redirected: true });
        }
        mailbox.update_summary(|summary| summary.broken_redirect = true);
        if self.client.state().protocol == Protocol::Resp3 {
            let frame = vec![Reply::bulk("tracking-redir-broken"), Reply::Int(*id as i64)];
            mailbox.push(Push::Frame(Arc::new(Reply::Push(frame))));
        }
    }
}

#[derive(Debug)]
pub(super) struct Tracking {
    trackers: BTreeMap<u64, Tracker>,
    /// The trackers in broadcast mode.
    broadcast: BTreeSet<u64>,
    /// The clients of each key. Disconnected clients stay listed until the key is removed.
    table: BTreeMap<Bytes, BTreeSet<u64>>,
    items: usize,
    bytes: usize,
    bytes_max: usize,
    /// Eviction goes round the table, so that it does not always hit the same keys.
    evicted_last: Bytes,
}

impl Default for Tracking {
    fn default() -> Tracking {
        Tracking::with_limit(TABLE_BYTES_MAX)
    }
}

impl Tracking {
    pub(super) fn with_limit(bytes_max: usize) -> Tracking {
        Tracking {
            trackers: BTreeMap::new(),
            broadcast: BTreeSet::new(),
            table: BTreeMap::new(),
            items: 0,
            bytes: 0,
            bytes_max,
            evicted_last: Bytes::new(),
        }
    }

    /// Adds a client, or changes its options.
    pub(super) fn enable(&mut self, tracker: Tracker) {
        if !tracker.prefixes.is_empty() {
            self.broadcast.insert(tracker.client.id);
        }
        self.trackers.insert(tracker.client.id, tracker);
    }

    pub(super) fn disable(&mut self, client: u64) {
        self.trackers.remove(&client);
        self.broadcast.remove(&client);
        if self.trackers.is_empty() {
            self.clear();
        }
    }

    /// Records that the client is about to read a key.
    pub(super) fn remember(&mut self, client: u64, key: &[u8]) {
        if !self.table.contains_key(key) {
            self.table.insert(Bytes::copy_from_slice(key), BTreeSet::new());
            self.bytes += key.len() + KEY_OVERHEAD_BYTES;
        }
        if self.table.get_mut(key).is_some_and(|clients| clients.insert(client)) {
            self.items += 1;
            self.bytes += ITEM_BYTES;
        }
        while self.bytes > self.bytes_max {
            let next = self.table.range(self.evicted_last.clone()..).next();
            let Some((key, _)) = next.or(self.table.first_key_value()) else { break };
            self.evicted_last = key.clone();
            self.invalidate_read(&self.evicted_last.clone());
        }
    }

    /// Stops tracking a key for one client, without an invalidation. True if it was tracked.
    pub(super) fn forget(&mut self, client: u64, key: &[u8]) -> bool {
        let Some(clients) = self.table.get_mut(key) else { return false };
        let was_tracked = clients.remove(&client);
        if clients.is_empty() {
            self.table.remove(key);
            self.bytes -= key.len() + KEY_OVERHEAD_BYTES;
        }
        self.items -= usize::from(was_tracked);
        self.bytes -= usize::from(was_tracked) * ITEM_BYTES;
        was_tracked
    }

    /// Sends one client an invalidation, whether or not it tracks the key.
    pub(super) fn invalidate_for(&self, client: u64, key: &Bytes) {
        if let Some(tracker) = self.trackers.get(&client) {
            tracker.send(Some(vec![key.clone()]));
        }
    }

    /// Notifies the clients that have read these keys, or whose prefixes match them.
    pub(super) fn invalidate(&mut self, keys: &[Bytes]) {
        keys.iter().for_each(|key| self.invalidate_read(key));
        for tracker in self.broadcast.iter().filter_map(|client| self.trackers.get(client)) {
            let matches = |key: &&Bytes| tracker.prefixes.iter().any(|one| key.starts_with(one));
            let matching: BTreeSet<&Bytes> = keys.iter().filter(matches).collect();
            if !matching.is_empty() {
                tracker.send(Some(matching.into_iter().cloned().collect()));
            }
        }
    }

    fn invalidate_read(&mut self, key: &Bytes) {
        let Some(clients) = self.table.remove(key) else { return };
        self.items -= clients.len();
        self.bytes -= key.len() + KEY_OVERHEAD_BYTES + clients.len() * ITEM_BYTES;
        for client in clients.into_iter().filter(|client| !self.broadcast.contains(client)) {
            self.invalidate_for(client, key);
        }
    }

    /// Tells every client to empty its cache.
    pub(super) fn invalidate_all(&mut self) {
        self.trackers.values().for_each(|tracker| tracker.send(None));
        self.clear();
    }

    fn clear(&mut self) {
        (self.table, self.items, self.bytes) = (BTreeMap::new(), 0, 0);
    }

    pub(super) fn clients(&self) -> usize {
        self.trackers.len()
    }

    pub(super) fn keys(&self) -> usize {
        self.table.len()
    }

    pub(super) fn items(&self) -> usize {
        self.items
    }

    pub(super) fn prefixes(&self) -> usize {
        let all = self.trackers.values().flat_map(|tracker| &tracker.prefixes);
        all.collect::<BTreeSet<_>>().len()
    }
}

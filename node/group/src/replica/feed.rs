//! A replica's feed: the messages of recently applied entries and, while some node has tracking
//! clients, the keys that they wrote.
//!
//! Every replica keeps the messages, by log index, so a reader can continue at a new leader.
//! Invariants:
//! * An entry is in the feed before the applied index says so. A reader that takes the applied
//!   index first therefore finds everything up to it, or learns of a gap.
//! * Keys are never skipped silently: a page that may lack one has `keys_lost` set.

use crate::messages::feed::{FeedCursor, FeedPage, FeedRead};
use crate::messages::recorded::ReplyLookup;
use crate::messages::split::SplitGate;
use crate::replica::Group;
use crate::replica::recorded::RecordedReplies;
use crate::replica::ring::Ring;
use bytes::Bytes;
use flotilla_model::entry::RowOp;
use flotilla_model::keys::{self, RowKey};
use flotilla_model::local_expiry::{decode_index_row, index_after};
use flotilla_model::view::Rows;
use flotilla_model::{Audience, Message, MessageKind};
use flotilla_topology::api::ForcedRecovery;
use flotilla_topology::policy::Expiration;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// Bytes of messages and keys in the pages of one answer. A larger entry is sent alone.
pub const PAGES_BYTES_MAX: usize = 4 << 20;
/// Keys are recorded for this long after the last poll that asked for them.
const KEYS_WANTED_FOR: Duration = Duration::from_secs(10);
/// The expiry index is scanned at most this often for one reader, in milliseconds.
const EXPIRY_SCAN_INTERVAL_MS: u64 = 100;
/// Expired keys in one page; more count as lost.
const EXPIRED_KEYS_MAX: usize = 10_000;

#[derive(Debug)]
struct Rings {
    messages: Ring<Message>,
    replies: RecordedReplies,
    /// `None` until an entry has been applied with recording on.
    keys: Option<Ring<Bytes>>,
    keys_wanted_until: Option<Instant>,
}

/// The feed of one replica.
#[derive(Debug)]
pub struct Feed {
    rings: Mutex<Rings>,
    /// Mirrors `keys_wanted_until`, so that applying takes no lock while keys are not wanted.
    records_keys: AtomicBool,
    readers: OnceLock<Arc<Notify>>,
}

impl Feed {
    /// The feed of a replica that has applied up to `index`.
    pub(super) fn after(index: u64) -> Feed {
        let (messages, replies) = (Ring::after(index), RecordedReplies::after(index));
        let rings = Rings { messages, replies, keys: None, keys_wanted_until: None };
        Feed { rings: Mutex::new(rings), records_keys: false.into(), readers: OnceLock::new() }
    }

    /// Takes the messages off the operations of the entry at `index`, and records its keys. True if
    /// readers must be woken once it is applied.
    #[inline]
    pub(super) fn record(&self, index: u64, ops: &mut Vec<RowOp>) -> bool {
        let has_messages = matches!(ops.last(), Some(RowOp::Message(_)));
        let is_event = has_messages || self.records_keys.load(Ordering::Relaxed);
        if is_event {
            self.record_event(index, ops);
        }
        is_event
    }

    fn record_event(&self, index: u64, ops: &mut Vec<RowOp>) {
        let rows = ops.partition_point(|op| !matches!(op, RowOp::Message(_)));
        let messages = ops.drain(rows..).filter_map(|op| match op {
            RowOp::Message(message) => Some(message.unshared()),
            _ => None,
        });
        let (replies, messages): (Vec<_>, Vec<_>) =
            messages.partition(|message| message.kind == MessageKind::Reply);
        let (now, mut rings) = (Instant::now(), self.rings.lock());
        rings.replies.add(index, replies, now);
        if !messages.is_empty() {
            let bytes = messages.iter().map(Message::bytes).sum();
            rings.messages.push(index, messages, bytes, now);
        }
        if rings.keys_wanted_until.is_none() {
            return;
        }
        let ring = rings.keys.get_or_insert_with(|| Ring::after(index - 1));
        match written_keys(ops) {
            None => *ring = Ring::after(index),
            Some(keys) if keys.is_empty() => {}
            Some(keys) => {
                let bytes = keys.iter().map(Bytes::len).sum();
                ring.push(index, keys, bytes, now);
            }
        }
    }

    /// A snapshot has replaced the entries up to `index`.
    pub(super) fn restart_after(&self, index: u64) {
        let mut rings = self.rings.lock();
        (rings.messages, rings.keys) = (Ring::after(index), None);
        rings.replies = RecordedReplies::after(index);
    }

    pub(super) fn recorded_reply(&self, id: u64, sent: Instant) -> ReplyLookup {
        self.rings.lock().replies.find(id, sent)
    }

    pub(super) fn wake_readers(&self) {
        if let Some(readers) = self.readers.get() {
            readers.notify_waiters();
        }
    }

    fn trim(&self, now: Instant) {
        let mut rings = self.rings.lock();
        rings.messages.trim(now);
        rings.replies.trim(now);
        if rings.keys_wanted_until.take_if(|until| *until < now).is_some() {
            self.records_keys.store(false, Ordering::Relaxed);
            rings.keys = None;
        }
        if let Some(keys) = &mut rings.keys {
            keys.trim(now);
        }
    }

    /// The events after `from` up to `applied` that fit into `budget`. Their size is subtracted
    /// from `budget`. Written keys are included only if `keys` is true.
    fn page(&self, from: u64, applied: u64, keys: bool, budget: &mut usize) -> FeedPage {
        let mut page =
            FeedPage { index: applied.max(from), keys_lost: !keys, ..Default::default() };
        let mut rings = self.rings.lock();
        if keys {
            rings.keys_wanted_until = Some(Instant::now() + KEYS_WANTED_FOR);
            self.records_keys.store(true, Ordering::Relaxed);
        }
        if applied <= from {
            return page;
        }
        let slots = rings.messages.between(from, applied);
        page.gap = slots.is_none();
        for slot in slots.into_iter().flatten() {
            if slot.bytes > *budget && *budget < PAGES_BYTES_MAX {
                (page.index, page.more) = (slot.index - 1, true);
                break;
            }
            *budget = budget.saturating_sub(slot.bytes);
            page.messages.extend_from_slice(&slot.items);
        }
        if !keys {
            return page;
        }
        let slots = rings.keys.as_ref().and_then(|ring| ring.between(from, page.index));
        page.keys_lost = slots.is_none();
        for slot in slots.into_iter().flatten() {
            let Some(left) = budget.checked_sub(slot.bytes) else {
                (page.keys, page.keys_lost) = (Vec::new(), true);
                break;
            };
            *budget = left;
            page.keys.extend_from_slice(&slot.items);
        }
        page
    }
}

/// The keys whose rows the operations change. `None` if they cannot be listed.
fn written_keys(ops: &[RowOp]) -> Option<Vec<Bytes>> {
    let (mut written, mut last) = (Vec::new(), None);
    for op in ops {
        match op {
            RowOp::Put { key: row, .. } | RowOp::Delete { key: row } => {
                let owner = keys::owner(row);
                if owner.is_some()
                    && std::mem::replace(&mut last, owner) != owner
                    && let RowKey::Head { key, .. } | RowKey::Element { key, .. } =
                        keys::decode(row).ok()?
                {
                    written.push(key);
                }
            }
            // The elements of one key are deleted together with a write to its metadata row.
            RowOp::DeleteRange { from, to } => {
                if from[..] < [keys::HEAD + 1][..] && to[..] > [keys::HEAD][..] {
                    return None;
                }
            }
            RowOp::Message(_) => {}
        }
    }
    written.sort_unstable();
    written.dedup();
    Some(written)
}

/// The keys that expire after `from_ms`, up to `to_ms`. `None` if they cannot be listed.
fn expired_keys(
    rows: &dyn Rows,
    from_ms: u64,
    to_ms: u64,
    budget: &mut usize,
) -> Option<Vec<Bytes>> {
    let range = keys::expiries_until(from_ms).end..keys::expiries_until(to_ms).end;
    let mut expired = Vec::new();
    for (count, row) in rows.scan(range, false).enumerate() {
        let (row, _) = row.ok().filter(|_| count < EXPIRED_KEYS_MAX)?;
        *budget = budget.checked_sub(row.len())?;
        if let RowKey::Expiry { key, .. } = keys::decode(&row).ok()? {
            expired.push(key);
        }
    }
    Some(expired)
}

/// The same for strings that expire locally.
fn expired_strings(
    rows: &dyn Rows,
    from_ms: u64,
    to_ms: u64,
    budget: &mut usize,
) -> Option<Vec<Bytes>> {
    let rows = rows.scan(index_after(from_ms)..index_after(to_ms), false).enumerate();
    rows.map(|(count, row)| {
        let (row, _) = row.ok().filter(|_| count < EXPIRED_KEYS_MAX)?;
        *budget = budget.checked_sub(row.len())?;
        Some(decode_index_row(&row).ok()?.2)
    })
    .collect()
}

/// Connects a group to its node's subscribers. It is empty until [`Group::attach_feed`].
#[derive(Debug, Default)]
pub(crate) struct Messaging(OnceLock<(Arc<Feed>, Arc<dyn Audience>)>);

impl Messaging {
    pub(super) fn feed(&self) -> Option<&Feed> {
        self.0.get().map(|(feed, _)| &**feed)
    }
}

impl Audience for Messaging {
    fn receivers(&self, kind: MessageKind, channel: &[u8]) -> usize {
        self.0.get().map_or(0, |(_, audience)| audience.receivers(kind, channel))
    }

    fn direct_receivers(&self, kind: MessageKind, channel: &[u8]) -> usize {
        self.0.get().map_or(0, |(_, audience)| audience.direct_receivers(kind, channel))
    }
}

impl Group {
    /// Makes the `feed` of the group's state machine readable. PUBLISH counts its receivers in
    /// `audience`, and `readers` is notified whenever the feed has grown. Only the first call
    /// counts.
    pub fn attach_feed(&self, feed: Arc<Feed>, audience: Arc<dyn Audience>, readers: Arc<Notify>) {
        feed.readers.get_or_init(|| readers);
        self.messaging.0.get_or_init(|| (feed, audience));
    }

    /// Frees the parts of the feed that are too old to be needed.
    pub fn trim_feed(&self, now: Instant) {
        if let Some(feed) = self.messaging.feed() {
            feed.trim(now);
        }
    }

    /// What has happened after `cursor`, if this replica leads. It takes no read barrier, so it
    /// does not wake a parked group: a deposed leader's page is short, but never wrong.
    pub fn read_feed(&self, cursor: FeedCursor, keys: bool, budget: &mut usize) -> FeedRead {
        let Some(feed) = self.messaging.feed().filter(|_| self.leads()) else {
            return FeedRead::NotLeader(self.leader());
        };
        let applied = self.applied();
        let index = applied.log_id.index;
        match self.split_gate_in(&applied) {
            SplitGate::Open => {}
            // Readers get what preceded the freeze, but no assurance about later changes.
            SplitGate::Frozen(_) if cursor.index.is_some_and(|read| read < index) => {}
            _ => return FeedRead::NotLeader(None),
        }
        // After a forced recovery, a cursor beyond the log is from the lost history.
        if cursor.index > Some(index) && ForcedRecovery::barrier_of(applied.log_id.term).0 > 0 {
            let (gap, keys_lost) = (true, true);
            return FeedRead::Page(FeedPage { index, gap, keys_lost, ..Default::default() });
        }
        let mut page = feed.page(cursor.index.unwrap_or(index), index, keys, budget);
        if !keys {
            return FeedRead::Page(page);
        }
        let now_ms = applied.clock.ms().max(flotilla_base::clock::wall_ms());
        page.keys_ms = cursor.keys_ms;
        if cursor.keys_ms == 0 {
            (page.keys_ms, page.keys_lost) = (now_ms, true);
        } else if now_ms.saturating_sub(cursor.keys_ms) >= EXPIRY_SCAN_INTERVAL_MS {
            page.keys_ms = now_ms;
            // An unsynced group deletes expired keys through its log; a synced one writes nothing.
            if self.synced().is_on() {
                match expired_keys(&self.rows(), cursor.keys_ms, now_ms, budget) {
                    Some(expired) => page.keys.extend(expired),
                    None => page.keys_lost = true,
                }
            } else if self.policy.get().options.expiration == Expiration::Local {
                let expired = expired_strings(&self.rows(), cursor.keys_ms, now_ms, budget);
                // Checked after the scan, since compactions drop index rows too.
                let is_complete = self.engine.drops_expired_until(applied.tablet) <= cursor.keys_ms;
                match expired.filter(|_| is_complete) {
                    Some(expired) => page.keys.extend(expired),
                    None => page.keys_lost = true,
                }
            }
        }
        FeedRead::Page(page)
    }
}

#[cfg(test)]
mod tests;

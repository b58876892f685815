//! Keyspace notifications: messages that a leader adds to the entry of the change that they report.
//!
//! Handlers know nothing of them. The events of a command follow from its table row, its reply, and
//! its keys before and after (`commands::events`); those of merged effects from the keys alone
//! (`merged`). Invariants:
//! * While notifications are off, a write pays for one test of [`Policy::events`].
//! * An event is part of the overlay, so it is dropped with the write that it reports.
//! * Each expiry is reported once, and before the next write to its key (`expired`).
//!
//! [`Policy::events`]: flotilla_topology::policy::Policy::events
//!
//! Expired hash fields give `hexpired`, and `del` if they were the last, unless they are written
//! again before they are removed. `SET` or `MSETEX` with a time in the past gives `del` if the key
//! existed. `MOVE` gives `move_to` before `move_from`, and its two databases have no common order.

pub(crate) mod expired;
pub(crate) mod merged;
mod setting;

pub use expired::{next_expiry_ms, report_expired, reports_expiry};
pub use setting::{SETTING_NAME, format_flags, parse_flags, read_setting, write_setting};

use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::{Message, MessageKind, Type};
use std::io;

/// A class of events, or a kind of channel: one bit of the setting. The bits are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Class(u16);

impl Class {
    pub(crate) const GENERIC: Class = Class(1);
    pub(crate) const STRING: Class = Class(1 << 1);
    pub(crate) const LIST: Class = Class(1 << 2);
    pub(crate) const SET: Class = Class(1 << 3);
    pub(crate) const HASH: Class = Class(1 << 4);
    pub(crate) const ZSET: Class = Class(1 << 5);
    pub(crate) const EXPIRED: Class = Class(1 << 6);
    pub(crate) const EVICTED: Class = Class(1 << 7);
    pub(crate) const STREAM: Class = Class(1 << 8);
    pub(crate) const MODULE: Class = Class(1 << 9);
    pub(crate) const NEW: Class = Class(1 << 10);
    pub(crate) const KEYSPACE: Class = Class(1 << 11);
    pub(crate) const KEYEVENT: Class = Class(1 << 12);

    pub(crate) fn is_in(self, flags: u16) -> bool {
        flags & self.0 != 0
    }
}

/// The properties of a key that events depend on, before or after a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct KeyState {
    pub(crate) ty: Option<Type>,
    pub(crate) deadline: Option<u64>,
    /// The number of its elements, if that is known without counting.
    pub(crate) count: Option<u64>,
    /// The key has expired, and that has not been reported yet.
    pub(crate) expired: bool,
}

impl KeyState {
    pub(crate) fn of(txn: &Txn<'_>, key: &Key) -> io::Result<KeyState> {
        let deadline = key.ty.and_then(|_| key.head.deadline(txn.context.now_ms));
        let count = key.ty.map_or(Some(0), |_| key.head.known_count(txn.context.now_ms));
        Ok(KeyState { ty: key.ty, deadline, count, expired: expired::is_unreported(txn, key)? })
    }

    pub(crate) fn exists(self) -> bool {
        self.ty.is_some()
    }
}

/// The key that a message is about, if it is a keyspace notification.
pub fn key_of(message: &Message) -> Option<&[u8]> {
    if message.kind != MessageKind::Notification {
        return None;
    }
    match message.channel.strip_prefix(b"__keyspace@") {
        Some(rest) => rest.splitn(2, |byte| *byte == b':').nth(1),
        None => Some(&message.payload[..]),
    }
}

impl Txn<'_> {
    /// Whether any notification may be published.
    #[inline]
    pub(crate) fn notifies(&self) -> bool {
        self.policy.events.flags != 0
    }

    /// Publishes an event on the channels that the setting asks for, if it has the class.
    pub(crate) fn notify(&mut self, class: Class, event: &'static str, key: &Bytes) {
        let (flags, database) = (self.policy.events.flags, self.policy.events.database);
        if !class.is_in(flags) {
            return;
        }
        if Class::KEYSPACE.is_in(flags) {
            let channel = [format!("__keyspace@{database}__:").as_bytes(), key].concat();
            let payload = Bytes::from_static(event.as_bytes());
            self.publish(MessageKind::Notification, channel.into(), payload);
        }
        if Class::KEYEVENT.is_in(flags) {
            let channel = format!("__keyevent@{database}__:{event}");
            self.publish(MessageKind::Notification, channel.into(), key.clone());
        }
    }
}

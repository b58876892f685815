//! Withholds the keyspace notifications of pinned keys, so that a subscriber who reads a key after
//! its event never gets the old value. Format level 5.
//!
//! Each such event leaves its entry as a row, and is published by the entry that deletes the row:
//! that of the release, or a new leader's first. It is thus published once, and in order with the
//! other events of its key.

use crate::leader::Leader;
use bytes::Bytes;
use flotilla_eval::notify::key_of;
use flotilla_model::view::{Overlay, Rows, View};
use flotilla_model::{Message, Parts, ShippedMessage, keys};
use flotilla_topology::stamp::Hlc;
use std::collections::BTreeMap;
use std::io;

/// All pins are released when a group withholds more. One entry may have to publish all of it.
pub(super) const WITHHELD_BYTES_MAX: usize = 256 << 10;

/// The withheld events with their rows, oldest first.
#[derive(Default)]
pub(super) struct Withheld {
    events: Vec<(Bytes, Message)>,
    bytes: usize,
    next_number: u64,
}

impl Withheld {
    pub(super) fn is_full(&self) -> bool {
        self.bytes > WITHHELD_BYTES_MAX
    }

    fn add(&mut self, view: &mut View<'_>, message: Message) {
        let row = Bytes::from([&[keys::WITHHELD][..], &self.next_number.to_be_bytes()].concat());
        let stored = ShippedMessage { published: Hlc::ZERO, message: message.unshared() };
        view.put(row.clone(), stored.encode(), Parts::NONE);
        self.next_number += 1;
        self.bytes += message.bytes();
        self.events.push((row, stored.message));
    }

    /// Publishes the events of these keys, ahead of those that the open entry has.
    pub(super) fn publish(&mut self, rows: &dyn Rows, overlay: &mut Overlay, keys: &[Bytes]) {
        let is_due = |(_, message): &mut (Bytes, Message)| is_about(message, keys);
        let later = overlay.take_messages();
        let mut view = View::new(rows, overlay);
        for (row, message) in self.events.extract_if(.., is_due) {
            self.bytes -= message.bytes();
            view.delete(row);
            view.publish(message);
        }
        later.into_iter().for_each(|message| view.publish(message));
    }
}

fn is_about(message: &Message, keys: &[Bytes]) -> bool {
    key_of(message).is_some_and(|named| keys.iter().any(|key| key == named))
}

impl Leader {
    /// Takes the events of pinned keys out of the open entry. Call it before each entry is closed.
    #[inline]
    pub(in crate::leader) fn withhold_events(&mut self) {
        let old = &mut self.large.old;
        if old.pins.is_empty() {
            return;
        }
        let (messages, unread) = (self.run.overlay.take_messages(), BTreeMap::new());
        let mut view = View::new(&unread, &mut self.run.overlay);
        for message in messages {
            match old.pins.iter().any(|pin| is_about(&message, &pin.value.keys)) {
                true => old.withheld.add(&mut view, message),
                false => view.publish(message),
            }
        }
    }

    /// Publishes what a former leader has withheld. Call it before a new leader evaluates anything.
    pub(crate) fn publish_inherited_events(&mut self, rows: &dyn Rows) -> io::Result<()> {
        let mut view = View::new(rows, &mut self.run.overlay);
        for stored in rows.scan(keys::of_kind(keys::WITHHELD), false) {
            let (row, value) = stored?;
            view.publish(ShippedMessage::decode(&value).map_err(io::Error::other)?.message);
            view.delete(row);
        }
        Ok(())
    }
}

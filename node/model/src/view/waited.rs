//! Detects writes to keys that blocked clients are waiting for.
//!
//! While no client is blocked, a write costs one comparison. Every write of a group passes through
//! one overlay, so none is missed. Range deletes are ignored, since they cannot add an element.

use super::watch::name_of;
use crate::keys;
use bytes::Bytes;
use flotilla_topology::routing::Routing;
use flotilla_topology::slot::Slot;
use std::collections::HashMap;

/// The keys that blocked clients wait for. The overlay's owner limits their number.
#[derive(Debug, Default)]
pub struct AwaitedKeys {
    /// Whether each key was written since the last [`AwaitedKeys::take_touched`].
    keys: HashMap<Bytes, bool>,
    /// The written keys, in the order of their first writes.
    touched: Vec<Bytes>,
    routing: Routing,
}

impl AwaitedKeys {
    /// As [`AwaitedKeys::name_of`] under key routing.
    pub fn name(key: &[u8]) -> Bytes {
        name_of(Slot::of(key), key)
    }

    /// Sets the namespace's routing, which must happen before any client waits.
    pub fn set_routing(&mut self, routing: Routing) {
        self.routing = routing;
    }

    /// The name of a key here: its slot and its escaped bytes.
    pub fn name_of(&self, key: &[u8]) -> Bytes {
        name_of(self.routing.slot(key), key)
    }

    /// Starts tracking a key.
    pub fn add(&mut self, name: Bytes) {
        self.keys.entry(name).or_default();
    }

    /// Stops tracking a key.
    pub fn remove(&mut self, name: &[u8]) {
        self.keys.remove(name);
    }

    /// Whether no key is tracked.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Whether a tracked key was written.
    pub fn is_touched(&self) -> bool {
        !self.touched.is_empty()
    }

    /// Returns the keys written since the last call, in order. Some may no longer be tracked.
    pub fn take_touched(&mut self) -> Vec<Bytes> {
        let touched = std::mem::take(&mut self.touched);
        for name in &touched {
            if let Some(known) = self.keys.get_mut(name) {
                *known = false;
            }
        }
        touched
    }

    /// Records a write to a row.
    pub(crate) fn touch(&mut self, row: &[u8]) {
        if self.keys.is_empty() {
            return;
        }
        if let Some(name) = keys::owner(row) {
            self.mark(name);
        }
    }

    /// Records a range delete. Only a flush deletes key metadata rows that way, and then all of
    /// them.
    pub(crate) fn touch_range(&mut self, range: &std::ops::Range<Bytes>) {
        if range.start.first() == Some(&keys::HEAD) {
            let mut names: Vec<Bytes> = self.keys.keys().cloned().collect();
            names.sort();
            names.iter().for_each(|name| self.mark(name));
        }
    }

    /// Marks keys as written ahead of time, so that they are reported in this order and not in row
    /// order. Marking a key that is then not written is harmless.
    pub fn foretell<'k>(&mut self, keys: impl Iterator<Item = &'k Bytes>) {
        if self.keys.is_empty() {
            return;
        }
        for key in keys {
            let name = self.name_of(key);
            self.mark(&name);
        }
    }

    fn mark(&mut self, name: &[u8]) {
        let Some((name, false)) = self.keys.get_key_value(name) else { return };
        let name = name.clone();
        self.touched.push(name.clone());
        self.keys.insert(name, true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Type;

    #[test]
    fn only_awaited_keys_are_reported_once_each_in_order() {
        let mut waited = AwaitedKeys::default();
        let head = |key: &[u8]| keys::head(Slot::of(key), key);
        waited.touch(&head(b"a"));
        assert!(!waited.is_touched(), "nobody waits");
        let names = [&b"a"[..], b"b", b"a\0b"].map(AwaitedKeys::name);
        names.iter().for_each(|name| waited.add(name.clone()));
        for other in [&b"c"[..], b"", b"a\0", b"a\0bc"] {
            waited.touch(&head(other));
        }
        waited.touch(&keys::expiry(1, Slot::of(b"a"), b"a"));
        waited.touch(&keys::single(keys::LIVE));
        assert!(!waited.is_touched());
        waited.touch(&keys::element(Slot::of(b"a\0b"), b"a\0b", Type::List, b"x\0"));
        for _ in 0..3 {
            waited.touch(&head(b"a"));
            waited.touch(&head(b"a\0b"));
        }
        assert!(waited.is_touched());
        assert_eq!(waited.take_touched(), [names[2].clone(), names[0].clone()]);
        assert!(!waited.is_touched());
        waited.remove(&names[2]);
        waited.touch(&head(b"a\0b"));
        waited.touch(&head(b"a"));
        assert_eq!(waited.take_touched(), [names[0].clone()]);

        let keys = [&b"b"[..], b"c", b"a"].map(Bytes::from_static);
        waited.foretell(keys.iter());
        waited.touch(&head(b"a"));
        assert_eq!(waited.take_touched(), [names[1].clone(), names[0].clone()]);
    }
}

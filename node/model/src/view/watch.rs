//! Change tracking for WATCH: which watched keys were written since the watch began.
//!
//! Tracking is exact and cheap: only watched keys are recorded, whatever their contents, and while
//! there are none a write costs one comparison. Every write of a group passes through one overlay,
//! so none is missed. Invariants:
//! * An evicted key counts as changed, and is never tracked again under a number that was already
//!   issued. Eviction can therefore abort a transaction, but never let a conflicting one commit.
//! * A watch lasts at least [`WATCH_AGE`], unless [`WATCHED_KEYS_MAX`] other keys or
//!   [`WATCHED_BYTES_MAX`] bytes are watched in the meantime.

use super::View;
use crate::keys;
use bytes::Bytes;
use flotilla_topology::slot::Slot;
use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::time::{Duration, Instant};

/// The most keys in each of the two generations.
pub const WATCHED_KEYS_MAX: usize = 32_768;
/// The approximate limit on the bytes of key names in each generation.
pub const WATCHED_BYTES_MAX: usize = 8 << 20;
/// The minimum lifetime of a watch while few keys are watched. Disconnected clients leave their
/// watches behind, and writes must not pay for those for ever.
pub const WATCH_AGE: Duration = Duration::from_secs(600);

/// The watched keys of one overlay, in two generations. A watched key enters the young one. When
/// that is full or too old, it replaces the old one, whose keys are evicted.
#[derive(Debug, Default)]
pub struct Watches {
    /// A sequence number that advances when a watched key changes or a key is first watched.
    change: u64,
    young: Generation,
    old: Generation,
    rotated_at: Option<Instant>,
    /// Writes do not count as changes.
    muted: bool,
    /// In a draft: what it has changed.
    recorded: Option<Recorded>,
}

/// The changes of a draft, which count only if the draft is adopted.
#[derive(Debug, Default)]
struct Recorded {
    names: HashSet<Bytes>,
    everything: bool,
}

impl View<'_> {
    /// The watches of the overlay that this view writes to.
    pub fn watches(&mut self) -> &mut Watches {
        &mut self.overlay.watches
    }
}

/// Keys by slot and escaped name, each with the number of its last change.
#[derive(Debug, Default)]
struct Generation {
    changes: HashMap<Bytes, u64>,
    bytes: usize,
}

impl Generation {
    fn put(&mut self, name: Bytes, change: u64) {
        let bytes = name.len();
        if self.changes.insert(name, change).is_none() {
            self.bytes += bytes;
        }
    }

    fn take(&mut self, name: &[u8]) -> Option<u64> {
        let change = self.changes.remove(name)?;
        self.bytes -= name.len();
        Some(change)
    }

    fn is_full(&self) -> bool {
        self.changes.len() >= WATCHED_KEYS_MAX || self.bytes >= WATCHED_BYTES_MAX
    }
}

/// The value of [`keys::owner`] for the rows of a key.
pub(crate) fn name_of(slot: Slot, key: &[u8]) -> Bytes {
    keys::head(slot, key).slice(1..)
}

impl Watches {
    /// Starts watching a key. Returns the number to pass to [`Watches::is_unchanged`].
    pub fn watch(&mut self, slot: Slot, key: &[u8], now: Instant) -> u64 {
        if self.rotated_at.is_none() || self.young.is_full() {
            self.rotate(now);
        }
        let name = name_of(slot, key);
        let known = self.young.changes.get(&name).copied().or_else(|| self.old.take(&name));
        let change = known.unwrap_or_else(|| {
            // The key may have been evicted, so earlier watchers must see it as changed.
            self.change += 1;
            self.change
        });
        self.young.put(name, change);
        self.change
    }

    /// Whether a key is certain not to have changed since [`Watches::watch`] returned `since`.
    pub fn is_unchanged(&self, slot: Slot, key: &[u8], since: u64) -> bool {
        let name = name_of(slot, key);
        let found = self.young.changes.get(&name).or_else(|| self.old.changes.get(&name));
        found.is_some_and(|change| *change <= since)
    }

    /// Whether no key is watched.
    pub fn is_empty(&self) -> bool {
        self.young.changes.is_empty() && self.old.changes.is_empty() && self.recorded.is_none()
    }

    /// Whether a change of this key would be noted.
    pub fn is_watching(&self, slot: Slot, key: &[u8]) -> bool {
        let name = name_of(slot, key);
        let known = |generation: &Generation| generation.changes.contains_key(&name);
        self.recorded.is_some() || known(&self.young) || known(&self.old)
    }

    /// While muted, writes do not count as changes. For writes that leave the visible value alone.
    pub fn mute(&mut self, muted: bool) {
        self.muted = muted;
    }

    /// Counts a key as changed.
    pub fn touch_key(&mut self, slot: Slot, key: &[u8]) {
        self.touch(&keys::head(slot, key));
    }

    /// The watches for a draft on top of this overlay. They record which keys the draft changes,
    /// which its rows do not show. Mute these watches while the rows are adopted, then call
    /// [`Watches::adopt`].
    pub fn for_draft(&self) -> Watches {
        Watches { recorded: (!self.is_empty()).then(Recorded::default), ..Watches::default() }
    }

    /// Counts the changes of an adopted draft, and ends muting.
    pub fn adopt(&mut self, draft: Watches) {
        self.muted = false;
        match draft.recorded {
            Some(Recorded { everything: true, .. }) => self.evict_all(),
            Some(Recorded { names, .. }) => names.iter().for_each(|name| self.changed(name)),
            None => {}
        }
    }

    /// Evicts the old generation once per [`WATCH_AGE`].
    pub fn age(&mut self, now: Instant) {
        let since = self.rotated_at.map(|rotated_at| now.saturating_duration_since(rotated_at));
        if !self.is_empty() && since.is_some_and(|since| since >= WATCH_AGE) {
            self.rotate(now);
        }
    }

    fn rotate(&mut self, now: Instant) {
        self.old = std::mem::take(&mut self.young);
        self.rotated_at = Some(now);
    }

    /// Records a put or delete of a row.
    pub(crate) fn touch(&mut self, row: &[u8]) {
        if self.is_empty() || self.muted {
            return;
        }
        if row.first() == Some(&keys::RANGE_FLOOR) {
            self.evict_all(); // it may hide any key
        }
        if let Some(name) = keys::owner(row) {
            self.changed(name);
        }
    }

    fn changed(&mut self, name: &[u8]) {
        if let Some(recorded) = self.recorded.as_mut().filter(|all| !all.names.contains(name)) {
            recorded.names.insert(Bytes::copy_from_slice(name));
        }
        for generation in [&mut self.young, &mut self.old] {
            if let Some(change) = generation.changes.get_mut(name) {
                self.change += 1;
                *change = self.change;
            }
        }
    }

    /// Records a range delete. One that spans several keys invalidates all watches.
    pub(crate) fn touch_range(&mut self, range: &Range<Bytes>) {
        if self.is_empty() || self.muted {
            return;
        }
        if matches!(
            range.start.first(),
            Some(&(keys::ORDER | keys::BLOCK | keys::FIELD_EXPIRY | keys::CHUNK))
        ) {
            return; // it goes with its key's elements or metadata
        }
        if matches!(range.start.first(), Some(&(keys::INDEX_ENTRY | keys::INDEX_DOCUMENT))) {
            return; // dropping an index changes no key
        }
        if range.start.first() == Some(&keys::PIECE) {
            return; // nor does dropping staged pieces
        }
        let own = keys::owner(&range.start).map(|name| 1 + name.len());
        let of_one_key = own.is_some_and(|len| {
            // The upper bound of a key's rows is their common prefix with its last byte
            // incremented.
            let mut end = range.start[..len].to_vec();
            end[len - 1] += 1;
            range.end[..] <= end[..]
        });
        match of_one_key {
            true => self.touch(&range.start),
            false => self.evict_all(),
        }
    }

    /// Evicts all keys, so that each counts as changed.
    fn evict_all(&mut self) {
        (self.young, self.old) = Default::default();
        if let Some(recorded) = &mut self.recorded {
            recorded.everything = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Type;
    use crate::keys::order::OrderOf;

    const SLOT: Slot = Slot(7);

    #[test]
    fn a_write_to_any_row_of_a_key_breaks_its_watches_and_no_others() {
        let now = Instant::now();
        let rows: [fn(&[u8]) -> Bytes; 2] = [
            |key| keys::head(SLOT, key),
            |key| keys::element(SLOT, key, Type::Hash, b"field\0\x01"),
        ];
        for row in rows {
            let mut watches = Watches::default();
            let since = watches.watch(SLOT, b"a\0b", now);
            for other in [&b"a"[..], b"a\0", b"a\0b\0", b"", b"a\0bc"] {
                watches.touch(&row(other));
            }
            watches.touch(&keys::expiry(1, SLOT, b"a\0b"));
            watches.touch(&keys::single(keys::LIVE));
            assert!(watches.is_unchanged(SLOT, b"a\0b", since));
            assert!(!watches.is_unchanged(Slot(8), b"a\0b", since), "it is not watched");
            watches.touch(&row(b"a\0b"));
            assert!(!watches.is_unchanged(SLOT, b"a\0b", since));
            let since = watches.watch(SLOT, b"a\0b", now);
            assert!(watches.is_unchanged(SLOT, b"a\0b", since), "watched again");
        }
    }

    #[test]
    fn ranges_of_one_key_break_its_watches_and_all_others_break_all() {
        let now = Instant::now();
        let watched = || {
            let mut watches = Watches::default();
            (watches.watch(SLOT, b"a", now), watches.watch(SLOT, b"b", now), watches)
        };
        let (a, b, mut watches) = watched();
        watches.touch_range(&keys::elements(SLOT, b"a"));
        assert!(!watches.is_unchanged(SLOT, b"a", a) && watches.is_unchanged(SLOT, b"b", b));
        let (a, b, mut watches) = watched();
        watches.touch_range(&keys::elements_of_type(SLOT, b"b", Type::Hash));
        assert!(watches.is_unchanged(SLOT, b"a", a) && !watches.is_unchanged(SLOT, b"b", b));
        let (a, b, mut watches) = watched();
        for range in (OrderOf { slot: SLOT, key: b"a", ty: Type::List }).all() {
            watches.touch_range(&range);
        }
        assert!(watches.is_unchanged(SLOT, b"a", a) && watches.is_unchanged(SLOT, b"b", b));
        for range in [keys::of_kind(keys::HEAD), keys::of_kind(keys::ELEMENT)] {
            let (a, b, mut watches) = watched();
            watches.touch_range(&range);
            assert!(!watches.is_unchanged(SLOT, b"a", a) && !watches.is_unchanged(SLOT, b"b", b));
        }
    }

    #[test]
    fn key_range_tombstone_invalidates_all_watches() {
        let mut watches = Watches::default();
        let a = watches.watch(SLOT, b"a", Instant::now());
        watches.touch(&[keys::RANGE_FLOOR, 1]);
        assert!(!watches.is_unchanged(SLOT, b"a", a));
    }

    #[test]
    fn evicted_key_counts_as_changed_even_if_watched_again() {
        let mut watches = Watches::default();
        let start = Instant::now();
        let key = |number: usize| number.to_be_bytes();
        let first = watches.watch(SLOT, &key(0), start);
        for number in 1..=2 * WATCHED_KEYS_MAX {
            watches.watch(SLOT, &key(number), start);
        }
        assert!(watches.young.changes.len() + watches.old.changes.len() <= 2 * WATCHED_KEYS_MAX);
        assert!(!watches.is_unchanged(SLOT, &key(0), first));
        watches.touch(&keys::head(SLOT, &key(0))); // not recorded: the key was evicted
        let again = watches.watch(SLOT, &key(0), start);
        assert!(!watches.is_unchanged(SLOT, &key(0), first));
        assert!(watches.is_unchanged(SLOT, &key(0), again));

        watches.age(start + WATCH_AGE);
        assert!(watches.is_unchanged(SLOT, &key(0), again), "it survives one rotation");
        watches.age(start + WATCH_AGE + Duration::from_secs(1));
        assert!(!watches.is_empty(), "too early");
        watches.age(start + 2 * WATCH_AGE);
        assert!(watches.is_empty() && !watches.is_unchanged(SLOT, &key(0), again));
        let bytes = watches.young.bytes + watches.old.bytes;
        assert_eq!(bytes, 0, "the names are counted as they come and go");
    }
}

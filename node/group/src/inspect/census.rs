//! Row statistics of a replica, from a full scan: live data, and rows awaiting garbage collection.
//! Payload of RPC kind 37, which any replica can serve.

use crate::replica::Group;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, decode_payload, encode_payload, wire};
use flotilla_engine::rows::FrozenRows;
use flotilla_model::full_state::{Resume, Unit, Units};
use flotilla_model::view::Rows;
use flotilla_model::{Effect, Element, Floor, Head, Type, keys};
use flotilla_topology::ids::GroupId;
use flotilla_topology::slot::SlotRange;
use std::io;
use std::ops::AddAssign;

const CENSUS_VERSION: u8 = 1;

/// Row counts. In an idle synced namespace, all but the first two drop to zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Census {
    /// Keys that are visible.
    pub keys: u64,
    /// Elements that are visible, strings included.
    pub elements: u64,
    /// Metadata rows of keys that are not visible.
    pub dead_heads: u64,
    /// Key tombstones that may hide older writes.
    pub floors: u64,
    /// Elements that were removed, have expired or are hidden by a key tombstone.
    pub tombstones: u64,
    /// Expiries that have passed or were removed.
    pub lapsed: u64,
    /// Rows of the garbage index.
    pub queued: u64,
}

impl Census {
    /// Rows and parts of rows that wait to be collected.
    pub fn garbage(&self) -> u64 {
        self.dead_heads + self.floors + self.tombstones + self.lapsed + self.queued
    }

    fn fields(&mut self) -> [&mut u64; 7] {
        [
            &mut self.keys,
            &mut self.elements,
            &mut self.dead_heads,
            &mut self.floors,
            &mut self.tombstones,
            &mut self.lapsed,
            &mut self.queued,
        ]
    }
}

impl AddAssign for Census {
    fn add_assign(&mut self, mut other: Census) {
        for (sum, more) in self.fields().into_iter().zip(other.fields()) {
            *sum += *more;
        }
    }
}

wire! { struct Census {
    keys: varint,
    elements: varint,
    dead_heads: varint,
    floors: varint,
    tombstones: varint,
    lapsed: varint,
    queued: varint,
}}

/// Encodes a request for the row counts of this group.
pub fn encode_request(group: GroupId) -> Bytes {
    encode_payload(CENSUS_VERSION, 0, |out| out.put_group(group))
}

pub fn decode_request(payload: &[u8]) -> Result<GroupId, DecodeError> {
    decode_payload(CENSUS_VERSION, Decoder::new(payload), Decoder::group)
}

/// Counts a replica's applied rows. Blocks on the disk.
pub fn census(group: &Group) -> io::Result<Census> {
    let (rows, meta) = FrozenRows::of_group(group.engine(), group.context.group)?;
    count(&rows, meta.clock.ms())
}

/// Counts rows as seen at `now_ms`, in one scan of key metadata and elements.
pub fn count(rows: &dyn Rows, now_ms: u64) -> io::Result<Census> {
    let mut census = Census::default();
    let queue = rows.scan(keys::of_kind(keys::GARBAGE), false);
    census.queued = queue.map(|row| row.map(|_| 1)).sum::<io::Result<u64>>()?;
    let mut open: Option<KeyCount> = None;
    for unit in Units::new(rows, SlotRange::ALL, &Resume::at(SlotRange::ALL), 0) {
        let Unit { key, effect, .. } = unit?;
        if let Some(other) = open.take_if(|open| open.key != key) {
            other.end(now_ms, &mut census);
        }
        match effect {
            Effect::Head { head, .. } => open = Some(KeyCount::new(key, head, now_ms)),
            Effect::Element { ty, element, .. } => match &mut open {
                Some(open) if open.shows(ty, &element, now_ms) => open.visible += 1,
                _ => census.tombstones += 1,
            },
        }
    }
    if let Some(last) = open {
        last.end(now_ms, &mut census);
    }
    Ok(census)
}

/// The key whose rows are being scanned.
struct KeyCount {
    key: Bytes,
    head: Head,
    floor: Floor,
    visible: u64,
}

impl KeyCount {
    fn new(key: Bytes, head: Head, now_ms: u64) -> KeyCount {
        let floor = head.floor_at(now_ms);
        let string = head.ty() == Some(Type::String) && head.string.exists(floor);
        KeyCount { key, head, floor, visible: u64::from(string) }
    }

    fn shows(&self, ty: Type, element: &Element, now_ms: u64) -> bool {
        Some(ty) == self.head.ty() && element.exists_at(self.floor, now_ms)
    }

    fn end(self, now_ms: u64, census: &mut Census) {
        let KeyCount { head, visible, .. } = self;
        census.elements += visible;
        census.keys += u64::from(visible > 0);
        census.dead_heads += u64::from(visible == 0);
        // A key tombstone is no garbage if it lies just below a string's own timestamp, or if a
        // surviving total or a kept expiry depends on it.
        let bare = visible > 0 && head.garbage().is_none();
        census.floors += u64::from(!head.floor.is_none() && !bare);
        let lapsed = |end: u64| end == 0 || end <= now_ms;
        census.lapsed += u64::from(head.expiry.is_some_and(|expiry| lapsed(expiry.at)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Solo;

    #[test]
    fn a_tombstone_on_which_a_later_write_depends_is_no_garbage() {
        for (shared, later, floors) in [
            ("INCR k", "INCR k", 0),
            ("HSET k f v; PEXPIREAT k 9000", "HSET k f w", 0),
            ("HSET k f v", "HSET k f w", 1),
        ] {
            let [_, solo] = Solo::merged(shared, "DEL k", later);
            let census = count(&solo.rows, solo.wall_ms).unwrap();
            assert_eq!((census.keys, census.elements), (1, 1), "{shared}");
            assert_eq!((census.floors, census.lapsed), (floors, 0), "{shared}");
        }
    }
}

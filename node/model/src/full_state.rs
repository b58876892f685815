//! Reads the full state of a group: whole rows, key by key with the metadata row first, from any
//! position and in row ranges of any size.

use crate::chunks;
use crate::effect::Effect;
use crate::head::Head;
use crate::keys::{self, RowKey};
use crate::row::{decode_element_since, decode_head_since};
use crate::synced;
use crate::view::{Row, RowIter, Rows};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_base::flaws::{self, Flaw};
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::stamp::Stamp;
use std::io;
use std::iter::Peekable;
use std::ops::Range;

/// One row of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unit {
    /// The key's slot.
    pub slot: Slot,
    pub key: Bytes,
    /// The whole row, as an effect.
    pub effect: Effect,
    /// The position after this row.
    pub next: Resume,
}

/// A position between two rows of a group, at which reading can resume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resume {
    heads: Bytes,
    elements: Bytes,
}

impl Resume {
    /// The position before the first row of `slots`.
    pub fn at(slots: SlotRange) -> Resume {
        let start = |kind| keys::of_slots(kind, slots).start;
        Resume { heads: start(keys::HEAD), elements: start(keys::ELEMENT) }
    }

    /// A position given by the row keys at which the metadata and element scans resume.
    pub fn new(heads: Bytes, elements: Bytes) -> Resume {
        Resume { heads, elements }
    }

    /// The position after the last row of `slots`.
    pub fn behind(slots: SlotRange) -> Resume {
        let end = |kind| keys::of_slots(kind, slots).end;
        Resume { heads: end(keys::HEAD), elements: end(keys::ELEMENT) }
    }

    pub fn put(&self, out: &mut Encoder) {
        out.put_bytes(&self.heads);
        out.put_bytes(&self.elements);
    }

    pub fn take(from: &mut Decoder<'_>) -> Result<Resume, DecodeError> {
        Ok(Resume { heads: from.bytes(usize::MAX)?, elements: from.bytes(usize::MAX)? })
    }
}

/// A range of rows within one slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowRange {
    pub slot: Slot,
    /// The inclusive start; `None` for the start of the slot.
    pub from: Option<Resume>,
    /// The exclusive end; `None` for the end of the slot.
    pub to: Option<Resume>,
}

impl RowRange {
    /// All rows of a slot.
    pub fn of_slot(slot: Slot) -> RowRange {
        RowRange { slot, from: None, to: None }
    }

    /// All rows of a key.
    pub fn of_key(slot: Slot, key: &[u8]) -> RowRange {
        let (head, elements) = (keys::head(slot, key), keys::elements(slot, key));
        let to = Some(Resume::new(keys::behind(&head), elements.end));
        RowRange { slot, from: Some(Resume::new(head, elements.start)), to }
    }

    fn slots(&self) -> SlotRange {
        SlotRange { first: self.slot, last: self.slot }
    }

    /// The start position.
    pub fn begin(&self) -> Resume {
        self.from.clone().unwrap_or_else(|| Resume::at(self.slots()))
    }

    /// The end position.
    pub fn end(&self) -> Resume {
        self.to.clone().unwrap_or_else(|| Resume::behind(self.slots()))
    }

    /// The key metadata rows in the range.
    pub fn heads(&self) -> Range<Bytes> {
        self.begin().heads..self.end().heads
    }

    /// The element rows in the range.
    pub fn elements(&self) -> Range<Bytes> {
        self.begin().elements..self.end().elements
    }

    /// Whether the bounds are ordered and lie within the slot. A received range must be checked.
    pub fn is_sound(&self) -> bool {
        let within = |of: fn(&Resume) -> &Bytes| {
            let (first, end) = (Resume::at(self.slots()), Resume::behind(self.slots()));
            let (from, to) = (self.begin(), self.end());
            of(&first) <= of(&from) && of(&from) <= of(&to) && of(&to) <= of(&end)
        };
        within(|place| &place.heads) && within(|place| &place.elements)
    }

    /// The minimum encoded size, for [`Decoder::count`].
    pub const BYTES_MIN: usize = 4;

    pub fn put(&self, out: &mut Encoder) {
        out.put_slot(self.slot);
        out.put_option(self.from.as_ref(), |out, from| from.put(out));
        out.put_option(self.to.as_ref(), |out, to| to.put(out));
    }

    pub fn take(from: &mut Decoder<'_>) -> Result<RowRange, DecodeError> {
        Ok(RowRange {
            slot: from.slot()?,
            from: from.option(Resume::take)?,
            to: from.option(Resume::take)?,
        })
    }
}

/// The rows of a range as effects: all of them, or those of the requested keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangeRows {
    /// The row range.
    pub stretch: RowRange,
    /// Encoded effects, with each key's metadata before its elements.
    pub effects: Vec<Bytes>,
}

/// The rows of some slots, key by key.
pub struct Units<'a> {
    rows: &'a dyn Rows,
    heads: Peekable<RowIter<'a>>,
    elements: Peekable<RowIter<'a>>,
    /// Omits values that have expired by this time. Only an injected bug sets it.
    expired_at: Option<u64>,
    head: Option<Head>,
    /// The timestamp of rows that were stored without one, or the error from reading it.
    unstamped: io::Result<Stamp>,
}

fn corrupt(error: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

impl<'a> Units<'a> {
    /// The rows of `slots` from `from` on. `now_ms` is the group's clock.
    pub fn new(rows: &'a dyn Rows, slots: SlotRange, from: &Resume, now_ms: u64) -> Units<'a> {
        Units::between(rows, from, Resume::behind(slots), now_ms)
    }

    /// The rows of a range. `now_ms` is the group's clock.
    pub fn of(rows: &'a dyn Rows, stretch: &RowRange, now_ms: u64) -> Units<'a> {
        Units::between(rows, &stretch.begin(), stretch.end(), now_ms)
    }

    fn between(rows: &'a dyn Rows, from: &Resume, end: Resume, now_ms: u64) -> Units<'a> {
        let heads = rows.scan(from.heads.clone()..end.heads, false);
        let elements = rows.scan(from.elements.clone()..end.elements, false);
        let expired_at = flaws::has(Flaw::LapsedLeftOut).then_some(now_ms);
        let (heads, elements) = (heads.peekable(), elements.peekable());
        let unstamped = synced::unstamped(rows);
        Units { rows, heads, elements, expired_at, head: None, unstamped }
    }

    /// The slot and escaped key in a row key, by which metadata and element rows are interleaved.
    fn place(row: Option<&io::Result<Row>>) -> Option<Bytes> {
        let (key, _) = row?.as_ref().ok()?;
        let len = match keys::decode(key) {
            Ok(RowKey::Element { name, .. }) => key.len() - 1 - name.len(),
            _ => key.len(),
        };
        Some(key.slice(1..len))
    }

    fn unit(&mut self) -> io::Result<Option<Unit>> {
        let (head, element) = (Self::place(self.heads.peek()), Self::place(self.elements.peek()));
        let head_first = match (&head, &element) {
            (Some(head), Some(element)) => head <= element,
            (head, _) => head.is_some() || self.heads.peek().is_some(),
        };
        let row = if head_first { self.heads.next() } else { self.elements.next() };
        let Some(row) = row.transpose()? else { return Ok(None) };
        let since = *self.unstamped.as_ref().map_err(corrupt)?;
        match keys::decode(&row.0).map_err(corrupt)? {
            RowKey::Head { slot, key } => {
                let next = resume(slot, &key, head_first, &row.0);
                let mut head = decode_head_since(&row.1, since).map_err(corrupt)?;
                head.count = None;
                head.expiring = Default::default();
                chunks::inline(self.rows, slot, &key, &mut head)?;
                self.head = Some(head.clone());
                if let Some(now) = self.expired_at {
                    head.string.trim(head.floor_at(now));
                }
                let effect = Effect::Head { slot, key: key.clone(), head };
                Ok(Some(Unit { slot, key, effect, next }))
            }
            RowKey::Element { slot, key, ty, name } => {
                let next = resume(slot, &key, head_first, &row.0);
                let mut element = decode_element_since(&row.1, since).map_err(corrupt)?;
                if let (Some(now), Some(head)) = (self.expired_at, &self.head) {
                    element.trim(head.floor_at(now));
                }
                let effect = Effect::Element { slot, key: key.clone(), ty, name, element };
                Ok(Some(Unit { slot, key, effect, next }))
            }
            _ => Err(corrupt("unexpected row kind among key metadata and element rows")),
        }
    }
}

/// The position right after a row. It precedes all later keys, even those of another cluster.
fn resume(slot: Slot, key: &Bytes, was_head: bool, row: &Bytes) -> Resume {
    match was_head {
        true => Resume { heads: keys::behind(row), elements: keys::elements(slot, key).start },
        false => {
            Resume { heads: keys::behind(&keys::head(slot, key)), elements: keys::behind(row) }
        }
    }
}

impl Iterator for Units<'_> {
    type Item = io::Result<Unit>;

    fn next(&mut self) -> Option<io::Result<Unit>> {
        self.unit().transpose()
    }
}

/// Encodes an effect in its wire format.
pub fn encode_effect(effect: &Effect) -> Bytes {
    let mut out = Encoder::with_capacity(64);
    effect.to_wire(&mut out);
    out.into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Type;
    use crate::element::Element;
    use crate::row::{encode_element, encode_head};
    use flotilla_topology::ids::ClusterId;
    use flotilla_topology::stamp::Hlc;
    use std::collections::BTreeMap;

    fn element(text: &'static str) -> Element {
        let stamp = Stamp { hlc: Hlc(5), cluster: ClusterId(1) };
        Element::of(stamp, Bytes::from_static(text.as_bytes()))
    }

    /// Metadata rows for a, c, d and e; elements for b (an orphan) and c.
    fn rows() -> BTreeMap<Bytes, Bytes> {
        let mut rows = BTreeMap::new();
        for key in [b"a", b"c", b"d"] {
            let head = Head { string: element("v"), ..Head::default() };
            rows.insert(keys::head(Slot(7), key), encode_head(&head));
        }
        for (key, name) in [(b"b", b"x"), (b"c", b"y"), (b"c", b"z")] {
            rows.insert(
                keys::element(Slot(7), key, Type::Hash, name),
                encode_element(&element("w")),
            );
        }
        rows.insert(keys::head(Slot(9), b"e"), encode_head(&Head::default()));
        rows
    }

    fn names(units: Units<'_>) -> Vec<String> {
        let name = |unit: io::Result<Unit>| match unit.unwrap().effect {
            Effect::Head { key, .. } => String::from_utf8(key.to_vec()).unwrap(),
            Effect::Element { key, name, .. } => {
                format!("{}.{}", key.escape_ascii(), name.escape_ascii())
            }
        };
        units.map(name).collect()
    }

    #[test]
    fn metadata_precedes_elements_and_reading_resumes_after_any_row() {
        let rows = rows();
        let all = ["a", "b.x", "c", "c.y", "c.z", "d", "e"];
        let start = Resume::at(SlotRange::ALL);
        assert_eq!(names(Units::new(&rows, SlotRange::ALL, &start, 0)), all);
        let units = Units::new(&rows, SlotRange::ALL, &start, 0);
        for (index, unit) in units.enumerate() {
            let next = unit.unwrap().next;
            let rest = names(Units::new(&rows, SlotRange::ALL, &next, 0));
            assert_eq!(rest, all[index + 1..], "after {}", all[index]);
        }
    }
}

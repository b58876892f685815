//! Replication cursors: how far this group has applied each group of other clusters. There is one
//! row per source group, written in the same entry as the effects that it accounts for.
//!
//! The syncer reads these rows from committed entries to know the version vector at each index,
//! which is why their format and [`version_vector`] are public.

use crate::messages::sync::{Vector, put_vector, take_vector};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, unseal};
use flotilla_base::flaws::{self, Flaw};
use flotilla_model::keys::{self, RowKey};
use flotilla_model::view::{RowIter, Rows, View};
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, LogId, Origin};
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Stamp;
use std::collections::BTreeMap;
use std::io;

const CURSOR_VERSION: u8 = 1;

/// The value of a cursor row. It never moves back, unless the group discards its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cursor {
    /// The source group's log is merged up to this position.
    pub position: LogId,
    /// The watermark: all writes of the source group up to this timestamp are merged.
    pub closed: Stamp,
    /// The slots of the source group.
    pub slots: SlotRange,
    /// The source group's version vector at `position`. The entry for its own cluster holds the id
    /// of its history instead (see `receipts`).
    pub vector: Vector,
}

impl Cursor {
    /// Asserts that this cursor may replace `old`.
    pub(crate) fn assert_not_behind(&self, old: &Cursor) {
        assert!(
            self.position.index >= old.position.index || flaws::has(Flaw::CursorBack),
            "a cursor's position never moves back"
        );
        assert!(self.closed >= old.closed, "a cursor's watermark never moves back");
        debug_assert!(self.dominates(old), "a cursor's version vector never moves back");
    }

    fn dominates(&self, other: &Cursor) -> bool {
        // Maps, because a peer's vector may name a cluster twice.
        let [ours, theirs] = [self, other].map(|cursor| {
            BTreeMap::from_iter(cursor.vector.iter().map(|(cluster, stamp)| (*cluster, stamp.hlc)))
        });
        theirs.iter().all(|(cluster, hlc)| ours.get(cluster) >= Some(hlc))
    }

    /// Encodes the row value.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::with_capacity(64);
        out.put_u8(CURSOR_VERSION);
        out.put_log_id(self.position);
        out.put_stamp(self.closed);
        out.put_slots(self.slots);
        put_vector(&mut out, &self.vector);
        out.seal(0);
        out.into_bytes()
    }

    /// Reads a row value.
    pub fn decode(value: &[u8]) -> Result<Cursor, DecodeError> {
        let mut input = Decoder::new(unseal(value)?);
        input.version(CURSOR_VERSION)?;
        let cursor = Cursor {
            position: input.log_id()?,
            closed: input.stamp()?,
            slots: input.slots()?,
            vector: take_vector(&mut input)?,
        };
        input.finish()?;
        Ok(cursor)
    }
}

/// All cursors of a group.
pub type Cursors = BTreeMap<SourceGroup, Cursor>;

/// Reads all cursor rows.
pub fn read_all(rows: &dyn Rows) -> io::Result<Cursors> {
    collect(rows.scan(keys::of_kind(keys::CURSOR), false))
}

/// Reads all cursor rows as the evaluator sees them.
pub fn read_view(view: &View<'_>) -> io::Result<Cursors> {
    collect(view.scan(keys::of_kind(keys::CURSOR), false))
}

/// Reads the cursor of one source group.
pub(crate) fn read_one(view: &View<'_>, source: SourceGroup) -> io::Result<Option<Cursor>> {
    let row = view.get(&keys::cursor(source.0, source.1))?;
    row.map(|value| Cursor::decode(&value)).transpose().map_err(io::Error::other)
}

/// The cursors of the later groups of a source's incarnation that have taken over some of `slots`.
pub(crate) fn successors(
    view: &View<'_>,
    (origin, group): SourceGroup,
    slots: SlotRange,
) -> io::Result<Cursors> {
    let next = GroupId(group.0.saturating_add(1));
    let rows = keys::cursor(origin, next)..keys::cursor(origin, GroupId(u32::MAX));
    let mut later = collect(view.scan(rows, false))?;
    later.retain(|_, cursor| cursor.slots.intersects(&slots));
    Ok(later)
}

/// Whether there is a cursor of a later incarnation of this cluster.
pub(crate) fn has_later_incarnation(view: &View<'_>, origin: Origin) -> io::Result<bool> {
    let Some(next) = origin.incarnation.0.checked_add(1) else { return Ok(false) };
    let [next, last] = [next, u32::MAX].map(|it| Origin { incarnation: Incarnation(it), ..origin });
    let rows = keys::cursor(next, GroupId(0))..keys::cursor(last, GroupId(u32::MAX));
    Ok(view.scan(rows, false).next().transpose()?.is_some())
}

fn collect(rows: RowIter<'_>) -> io::Result<Cursors> {
    let mut cursors = Cursors::new();
    for row in rows {
        let (key, value) = row?;
        if let Some((name, cursor)) = read_row(&key, &value).map_err(io::Error::other)? {
            cursors.insert(name, cursor);
        }
    }
    Ok(cursors)
}

/// Identifies the group whose log a cursor follows.
pub type SourceGroup = (Origin, GroupId);

/// Reads a row if it is a cursor.
pub fn read_row(key: &[u8], value: &[u8]) -> Result<Option<(SourceGroup, Cursor)>, DecodeError> {
    match keys::decode(key)? {
        RowKey::Cursor { origin, group } => Ok(Some(((origin, group), Cursor::decode(value)?))),
        _ => Ok(None),
    }
}

/// The version vector of a group that owns `slots`. The watermark of each other cluster is the
/// lowest among its groups that overlap those slots. A cluster is omitted, which means zero, if any
/// of the slots has no cursor for it.
pub fn version_vector(cursors: &Cursors, slots: SlotRange) -> Vector {
    let mut newest: BTreeMap<ClusterId, Origin> = BTreeMap::new();
    for (origin, _) in cursors.keys() {
        newest.insert(origin.cluster, *origin); // keys rise by incarnation: the last one stays
    }
    let closed = |origin: Origin| {
        let sources = sources_of(cursors, origin, slots)?;
        let closed = sources.iter().map(|cursor| cursor.closed);
        if flaws::has(Flaw::VectorMax) { closed.max() } else { closed.min() }
    };
    newest.into_iter().filter_map(|(cluster, origin)| Some((cluster, closed(origin)?))).collect()
}

/// The cursors of the groups of `origin` that overlap `slots`, or `None` if some slot has no
/// cursor.
///
/// The groups of a namespace do not overlap, and group ids only increase. So if two groups overlap,
/// the one with the lower id was split, or its namespace was dropped and created again. Its cursor
/// can no longer advance (see `live_set::refusal`), and counts only while one of its slots has no
/// later cursor.
pub fn sources_of(cursors: &Cursors, origin: Origin, slots: SlotRange) -> Option<Vec<&Cursor>> {
    let of_origin = cursors.range((origin, GroupId(0))..=(origin, GroupId(u32::MAX)));
    let (mut left, mut sources) = (vec![slots], Vec::new());
    for (_, cursor) in of_origin.rev() {
        if take_slots(&mut left, cursor.slots) {
            sources.push(cursor);
        }
    }
    sources.sort_by_key(|cursor| cursor.slots.first);
    left.is_empty().then_some(sources)
}

/// Removes `taken` from the ranges in `left`, and returns whether they had any of it.
pub(crate) fn take_slots(left: &mut Vec<SlotRange>, taken: SlotRange) -> bool {
    let overlaps = left.iter().any(|slots| slots.intersects(&taken));
    if overlaps {
        *left = left.iter().flat_map(|slots| slots.without(&taken)).collect();
    }
    overlaps
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::stamp::Hlc;

    fn origin(cluster: u8) -> Origin {
        Origin { cluster: ClusterId(cluster), incarnation: Incarnation(1) }
    }

    fn stamp(hlc: u64) -> Stamp {
        Stamp { hlc: Hlc(hlc), cluster: ClusterId(2) }
    }

    fn cursor(part: u32, of: u32, closed: u64) -> Cursor {
        Cursor {
            position: LogId { term: 1, index: closed },
            closed: stamp(closed),
            slots: SlotRange::partition(part, of),
            vector: vec![(ClusterId(3), stamp(9))],
        }
    }

    #[test]
    #[should_panic(expected = "position never moves back")]
    fn moving_a_cursor_back_panics() {
        cursor(0, 1, 5).assert_not_behind(&cursor(0, 1, 6));
    }

    #[test]
    fn a_stale_or_malformed_update_breaks_no_assertion() {
        let mut old = cursor(0, 1, 6);
        old.vector.push((ClusterId(3), stamp(1)));
        let stale = Cursor { vector: Vec::new(), ..cursor(0, 1, 5) };
        crate::sync::batch::advanced(Some(old.clone()), stale).assert_not_behind(&old);
    }

    #[test]
    fn a_cursor_row_round_trips() {
        let cursor = cursor(1, 4, 77);
        assert_eq!(Cursor::decode(&cursor.encode()).unwrap(), cursor);
        let bytes = cursor.encode();
        for end in 0..bytes.len() {
            assert!(Cursor::decode(&bytes[..end]).is_err());
        }
    }

    #[test]
    fn the_watermark_is_the_lowest_of_all_overlapping_source_groups() {
        let mut cursors = Cursors::new();
        cursors.insert((origin(2), GroupId(1)), cursor(0, 4, 50));
        assert_eq!(
            version_vector(&cursors, SlotRange::partition(0, 2)),
            vec![],
            "half has no cursor"
        );
        cursors.insert((origin(2), GroupId(2)), cursor(1, 4, 40));
        cursors.insert((origin(2), GroupId(3)), cursor(2, 4, 30));
        let vector = version_vector(&cursors, SlotRange::partition(0, 2));
        assert_eq!(vector, vec![(ClusterId(2), stamp(40))], "the third shares no slot");
    }

    #[test]
    fn a_dropped_group_is_ignored_once_a_new_one_has_its_slots() {
        let mut cursors = Cursors::new();
        cursors.insert((origin(2), GroupId(1)), cursor(0, 2, 20));
        cursors.insert((origin(2), GroupId(2)), cursor(1, 2, 30));
        let closed = |cursors: &Cursors| version_vector(cursors, SlotRange::ALL);
        cursors.insert((origin(2), GroupId(7)), cursor(0, 2, 50));
        assert_eq!(closed(&cursors), vec![(ClusterId(2), stamp(30))], "half of them is new");
        cursors.insert((origin(2), GroupId(8)), cursor(1, 2, 60));
        assert_eq!(closed(&cursors), vec![(ClusterId(2), stamp(50))]);
        cursors.insert((origin(2), GroupId(9)), cursor(1, 4, 70));
        assert_eq!(closed(&cursors), vec![(ClusterId(2), stamp(50))], "7 stands in for a quarter");
        cursors.insert((origin(2), GroupId(10)), cursor(0, 4, 80));
        assert_eq!(closed(&cursors), vec![(ClusterId(2), stamp(60))], "partitioned differently");
    }
}

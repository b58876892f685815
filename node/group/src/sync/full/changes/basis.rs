//! Which writes a copy has, and since when it may have writes that another copy lacks.

use super::Query;
use crate::context::GroupContext;
use crate::sync::cursor::{self, SourceGroup};
use crate::sync::full::import_request::{SourceWatermark, WATERMARKS_MAX};
use crate::sync::home::LocalRow;
use crate::sync::live_set::LiveSet;
use crate::sync::lost_histories::LostHistories;
use crate::sync::rollback_detection::record::Record;
use crate::sync::rollback_detection::{Gap, put_gaps, take_gaps};
use crate::sync::{incomplete, receipts, reconcile};
use flotilla_base::codec::wire;
use flotilla_engine::meta::GroupMeta;
use flotilla_eval::large_writes::is_installing;
use flotilla_model::view::{Overlay, Rows, View};
use flotilla_topology::ids::{ClusterId, GroupId, Origin};
use flotilla_topology::slot::{SLOT_COUNT, SlotRange};
use flotilla_topology::stamp::Hlc;
use std::collections::BTreeSet;
use std::io;

/// A log is read up to this size plus that of the group's rows. Reading the rows is cheaper beyond.
const LOG_BYTES_EXTRA: u64 = 64 << 20;
/// Looking up one key takes about as long as scanning this many stored bytes.
const SCAN_BYTES_PER_LOOKUP: u64 = 1024;
/// A comparison of all rows also looks up every slot on both sides.
const SLOT_LOOKUPS: u64 = 2 * SLOT_COUNT as u64;

/// The writes that a group has at one position of its log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Basis {
    pub(crate) origin: Origin,
    pub(crate) group: GroupId,
    pub(crate) slots: SlotRange,
    /// The index of the last applied entry.
    pub(crate) applied: u64,
    /// The approximate size of the rows.
    pub(crate) stored_bytes: u64,
    pub(crate) heard: Vec<SourceWatermark>,
    /// The live clusters, and the fenced ones whose writes are not reconciled yet.
    pub(crate) counting: BTreeSet<ClusterId>,
    pub(crate) cold_starts: Vec<Gap>,
    /// The group's own writes that rewinds have undone.
    pub(crate) undone: Vec<Gap>,
    /// The source groups whose writes are covered by the watermarks of their children.
    pub(crate) parents: Vec<SourceGroup>,
}

wire! { struct Basis {
    origin,
    group,
    slots,
    applied: varint,
    stored_bytes: varint,
    heard: list(WATERMARKS_MAX, 1),
    counting,
    cold_starts: with(put_gaps, take_gaps),
    undone: with(put_gaps, take_gaps),
    parents: list(WATERMARKS_MAX, 3, tuple(origin, group)),
}}

impl Basis {
    /// `None` if the watermarks cover writes that the rows lack.
    pub fn read(
        context: &GroupContext,
        meta: &GroupMeta,
        rows: &dyn Rows,
        stored_bytes: u64,
    ) -> io::Result<Option<Basis>> {
        let mut overlay = Overlay::new();
        let view = View::new(rows, &mut overlay);
        let Some(set) = LiveSet::read(&view)? else { return Ok(None) };
        if incomplete::of_replica(&view, meta.clock)?.is_some() || is_installing(rows)? {
            return Ok(None);
        }
        let (local, cursors) = (LocalRow::read(&view)?, cursor::read_view(&view)?);
        let skips_writes = LostHistories::read(&view)?.awaits_writes(context, &set, &cursors);
        if local.has_accepted_loss || skips_writes || incomplete::has_doubtful_rows(&view)? {
            return Ok(None);
        }
        Ok(Some(Basis {
            origin: context.origin,
            group: context.group,
            slots: context.slots,
            applied: meta.applied.index,
            stored_bytes,
            heard: SourceWatermark::of(&cursors),
            counting: reconcile::counting(&view, context.slots, &set)?,
            cold_starts: Record::read(&view)?.map_or(Vec::new(), |record| record.gaps),
            undone: local.undone,
            parents: receipts::parents(&view, context.slots, &cursors)?,
        }))
    }

    /// The part of this group's log with all writes that one of `others` may lack. They are the
    /// groups of one cluster that share its slots. `None` if they may lack any write.
    pub fn beyond(&self, others: &[Basis]) -> Option<Query> {
        let first = others.iter().map(|other| other.slots.first).min()?;
        let last = others.iter().map(|other| other.slots.last).max()?;
        // `None` is the least.
        let since = others.iter().map(|other| self.ahead_since(other)).min()??;
        Some(Query { slots: self.slots.common(&SlotRange { first, last })?, ..self.since(since) })
    }

    /// The part of this group's log from a time on.
    #[doc(hidden)]
    pub fn since(&self, since: Hlc) -> Query {
        let bytes_left = self.stored_bytes.saturating_add(LOG_BYTES_EXTRA);
        let Basis { group, slots, applied: upto, .. } = *self;
        Query { group, slots, since, after: None, upto, bytes_left }
    }

    /// The group's own writes that rewinds have undone.
    #[doc(hidden)]
    pub fn undone(&self) -> &[Gap] {
        &self.undone
    }

    /// The source groups whose writes are covered by the watermarks of their children.
    #[doc(hidden)]
    pub fn parents(&self) -> &[SourceGroup] {
        &self.parents
    }

    /// Whether looking up these many keys is faster than scanning all rows of the group.
    pub fn prefers_lookups(&self, keys: usize) -> bool {
        keys as u64 <= SLOT_LOOKUPS + self.stored_bytes / SCAN_BYTES_PER_LOOKUP
    }

    /// `other` has every write of this copy whose timestamp is lower than the result.
    fn ahead_since(&self, other: &Basis) -> Option<Hlc> {
        let slots = self.slots.common(&other.slots)?;
        let mut since = other.watermark(self.origin, self.group)?;
        let received = self.watermark(other.origin, other.group)?;
        if self.has_lost(since) || other.has_lost(received) {
            return None;
        }
        // A group has its own writes, except in these intervals.
        let gaps = other.cold_starts.iter().chain(&other.undone);
        since = gaps.filter(|gap| gap.before > received).map(|gap| gap.after).fold(since, Hlc::min);

        let counting = &self.counting | &other.counting;
        let mut thirds = counting.clone();
        thirds.extend(self.heard.iter().map(|heard| heard.origin.cluster));
        thirds.retain(|cluster| ![self.origin.cluster, other.origin.cluster].contains(cluster));
        for third in thirds {
            for source in self.current_sources(third, slots)? {
                let theirs = other.watermark(source.origin, source.group)?;
                if self.is_ahead_in_superseded(other, source, slots) {
                    return None;
                }
                // Full syncs bring writes above the watermark, so equal watermarks mean equal
                // writes only after a reconciliation.
                if counting.contains(&third) || theirs < source.closed.hlc {
                    since = since.min(theirs);
                }
            }
        }
        Some(since)
    }

    /// Whether this copy has more than `other` of a group that `current` has replaced, because its
    /// cluster created the namespace again. No link delivers those writes any more.
    fn is_ahead_in_superseded(
        &self,
        other: &Basis,
        current: &SourceWatermark,
        slots: SlotRange,
    ) -> bool {
        self.heard
            .iter()
            .filter(|it| it.origin == current.origin && it.group < current.group)
            .filter(|it| it.slots.intersects(&current.slots) && it.slots.intersects(&slots))
            .filter(|it| !self.parents.contains(&(it.origin, it.group)))
            .any(|it| other.watermark(it.origin, it.group) < Some(it.closed.hlc))
    }

    /// Whether another copy's watermark of this group is from a history that the group has lost.
    fn has_lost(&self, watermark: Hlc) -> bool {
        self.cold_starts.iter().any(|gap| gap.contains(watermark))
    }

    /// The watermark of a group up to this incarnation. That of a later one would also cover writes
    /// that were cut off.
    fn watermark(&self, origin: Origin, group: GroupId) -> Option<Hlc> {
        let known = self.heard.iter().filter(|it| {
            (it.origin.cluster, it.group) == (origin.cluster, group) && it.origin <= origin
        });
        known.map(|it| it.closed.hlc).max()
    }

    /// The latest groups of a cluster that own these slots, or `None` if some slot has none.
    fn current_sources(&self, of: ClusterId, slots: SlotRange) -> Option<Vec<&SourceWatermark>> {
        let mut known = Vec::from_iter(self.heard.iter().filter(|it| it.origin.cluster == of));
        known.sort_by_key(|it| std::cmp::Reverse((it.origin, it.group)));
        let mut left = vec![slots];
        known.retain(|source| cursor::take_slots(&mut left, source.slots));
        left.is_empty().then_some(known)
    }
}

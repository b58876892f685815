//! Detects that a group was wiped or restored from an older copy.
//!
//! Log positions cannot show it: the group reuses the indexes that it lost, and even the terms. Its
//! timestamps can, because they follow the wall clock. A group can only lose history while all its
//! replicas are down, so its leader records every *cold start* as a [`Gap`]: the interval between
//! the group's last timestamp before the start and its first one after. The group issued no
//! timestamp in a gap. A peer's watermark is always a timestamp that the group issued, so a
//! watermark inside a gap comes from a history that the group has lost. That holds whether the log
//! is now shorter or longer, and after it was purged.
//!
//! `record` has the stored row. This module has the [`History`] that a leader reports (RPC kind 39)
//! and that syncers exchange, and the rule that compares it with a peer's watermarks.

pub(crate) mod record;

use crate::sync::full::import_request::{
    IntervalList, SourceWatermark, SyncSnapshotMeta, WATERMARKS_MAX,
};
use flotilla_base::codec::{DecodeError, wire};
use flotilla_model::keys;
use flotilla_model::view::View;
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, LogId, Origin};
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Hlc;

const REQUEST_VERSION: u8 = 1;
/// Gaps that a group keeps. Only those that some peer has not passed yet matter.
pub const GAPS_MAX: usize = 64;

type Decoded<T> = Result<T, DecodeError>;

/// An open interval in which a group issued no timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gap {
    /// The group's clock before it; zero if the group was created or its sync enabled.
    pub after: Hlc,
    /// The first timestamp after it.
    pub before: Hlc,
}

impl Gap {
    /// Whether the timestamp lies in the gap.
    pub fn contains(&self, hlc: Hlc) -> bool {
        self.after < hlc && hlc < self.before
    }
}

/// The id of a group's history: the timestamp of its last cold start, or zero.
pub(crate) fn current_id(view: &View<'_>) -> std::io::Result<Hlc> {
    Ok(record::Record::read(view)?.map_or(Hlc::ZERO, |record| record.history_id()))
}

/// Adds [`IntervalList::Gaps`] to a snapshot of the group.
pub(crate) fn add_gaps(view: &View<'_>, cut: &mut SyncSnapshotMeta) -> std::io::Result<()> {
    let passed = record::passed(view)?.unwrap_or_default();
    let gaps = record::Record::read(view)?.map_or(Vec::new(), |record| record.gaps);
    for gap in gaps.into_iter().filter(|gap| passed < gap.before) {
        cut.add_interval(IntervalList::Gaps, [gap.after.0, gap.before.0]);
    }
    Ok(())
}

/// The gaps that [`add_gaps`] has added.
pub(crate) fn gaps_of(cut: &SyncSnapshotMeta) -> Vec<Gap> {
    let gap = |[after, before]: [u64; 2]| Gap { after: Hlc(after), before: Hlc(before) };
    cut.intervals(IntervalList::Gaps).into_iter().map(gap).collect()
}

/// The id of the group's history, if this is its history row.
pub fn id_in_row(key: &[u8], value: &[u8]) -> Decoded<Option<Hlc>> {
    match key {
        [keys::HISTORY] => Ok(Some(record::Record::decode(value)?.history_id())),
        _ => Ok(None),
    }
}

wire! {
    pub(crate) fn put_gaps(&[Gap]), take_gaps -> Vec<Gap> =
        list(GAPS_MAX, 2, Gap { after, before })
}

/// Asks a group's leader for its [`History`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HistoryRequest {
    /// The group.
    pub group: GroupId,
    /// The cluster whose watermarks are wanted too, if any.
    pub peer: Option<ClusterId>,
}

wire! { struct HistoryRequest { group, peer } }
wire! { payload HistoryRequest, REQUEST_VERSION, copied }

/// What identifies a group's history, and what the group has of one peer's, after a read barrier.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct History {
    /// The group's cluster.
    pub origin: Origin,
    /// The group.
    pub group: GroupId,
    /// Its slots.
    pub slots: SlotRange,
    /// Its last applied entry.
    pub applied: LogId,
    /// Its clock: it has issued no higher timestamp.
    pub latest: Hlc,
    /// Its cold starts. For a peer that its failover has cut off, only those since.
    pub gaps: Vec<Gap>,
    /// Its watermarks of the peer's groups.
    pub heard: Vec<SourceWatermark>,
    /// The highest incarnation of the peer that it refuses after a fence; 0 if none.
    pub barred: Incarnation,
}

/// The evidence that a peer holds writes of a history that a group has lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lost {
    /// The peer has the group's writes up to this timestamp, which the group never issued.
    Writes(Hlc),
    /// The peer knows this later incarnation of the group's cluster.
    Incarnation(Incarnation),
    /// The peer knows this later group of the same slots, and group ids only rise.
    Group(GroupId),
}

impl History {
    /// Whether the group may have issued this timestamp.
    pub fn has_issued(&self, hlc: Hlc) -> bool {
        hlc <= self.latest && !self.gaps.iter().any(|gap| gap.contains(hlc))
    }

    /// Compares a peer's watermarks with this history. They must have been read before it, or they
    /// could be ahead of it without any loss.
    pub fn lost(&self, heard: &[SourceWatermark]) -> Option<Lost> {
        let of_origin = heard.iter().filter(|it| it.origin == self.origin);
        let own = of_origin.clone().find(|it| it.group == self.group).map(|it| it.closed.hlc);
        // A frozen parent still answers when the peer already follows its children.
        let is_drained = own == Some(self.latest);
        let mut ours = heard.iter().filter(|heard| heard.origin.cluster == self.origin.cluster);
        let lost = ours.find_map(|heard| {
            if heard.origin != self.origin {
                let theirs = heard.origin.incarnation;
                return (theirs > self.origin.incarnation).then_some(Lost::Incarnation(theirs));
            }
            if heard.group != self.group {
                let later = heard.group > self.group && heard.slots.intersects(&self.slots);
                let is_lost = later && !is_drained && !self.is_excused(heard.closed.hlc);
                return is_lost.then_some(Lost::Group(heard.group));
            }
            (!self.has_issued(heard.closed.hlc)).then_some(Lost::Writes(heard.closed.hlc))
        });
        if lost.is_some() || own.is_some() {
            return lost;
        }
        // A child has its ancestors' gaps. A dropped namespace's watermark is in the first gap.
        let earlier = of_origin.filter(|it| it.slots.intersects(&self.slots));
        let last = earlier.map(|it| it.closed.hlc).max()?;
        let is_lost = self.gaps.iter().any(|gap| gap.after != Hlc::ZERO && gap.contains(last));
        is_lost.then_some(Lost::Writes(last))
    }

    /// Whether a failover has accepted the loss of this timestamp. The gaps then lack the first,
    /// and the one that reached it.
    fn is_excused(&self, hlc: Hlc) -> bool {
        hlc < self.latest && self.gaps.iter().all(|gap| gap.after > hlc)
    }
}

wire! { struct History {
    origin,
    group,
    slots,
    applied,
    latest,
    gaps: with(put_gaps, take_gaps),
    heard: list(WATERMARKS_MAX, 1),
    barred: Incarnation(number: varint32),
}}

#[cfg(test)]
mod tests;

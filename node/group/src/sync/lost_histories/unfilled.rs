//! Rule 15: the entries for writes that the group lacks, although its peers may have reported them.

use super::{LostHistories, LostHistory, Merged, after, put_entries, take_entries};
use crate::context::GroupContext;
use crate::sync::cursor;
use crate::sync::full::import_request::SourceWatermark;
use crate::sync::incomplete::{intersection, union};
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Hlc;
use std::cmp::Reverse;

/// The entries of a row that no report from before their time ends. Each stands for the row's
/// entries with the same end, in its slots.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Unfilled(pub Vec<(LostHistory, Hlc)>);

impl Unfilled {
    pub(super) fn encode(&self, out: &mut Encoder) {
        put_entries(out, &Vec::from_iter(self.0.iter().map(|(lost, _)| *lost)));
        self.0.iter().for_each(|(_, since)| out.put_hlc(*since));
    }

    pub(super) fn decode(from: &mut Decoder<'_>) -> Result<Unfilled, DecodeError> {
        let noted = take_entries(from)?.into_iter().map(|lost| Ok((lost, from.hlc()?)));
        noted.collect::<Result<_, _>>().map(Unfilled)
    }

    pub(super) fn add(&mut self, lost: LostHistory, now: Hlc) {
        self.0.push((lost, now));
    }
}

/// The slots of an entry in which the group's watermarks prove nothing, or have not passed it.
fn unheard(context: &GroupContext, merged: Merged<'_>, lost: &LostHistory) -> Vec<SlotRange> {
    let mut left = Vec::from_iter((lost.cluster != context.origin.cluster).then_some(lost.slots));
    for it in SourceWatermark::of(merged.cursors) {
        if it.origin.cluster == lost.cluster && after(it.closed.hlc) >= lost.gap.before {
            cursor::take_slots(&mut left, it.slots);
        }
    }
    union(&left, &merged.lacking(context.slots))
}

impl LostHistories {
    /// Notes the `adopted` entries that end inside one of the `known` ones, which the snapshot's
    /// watermarks may shorten past them. While a cluster is away, it also notes the unheard ones.
    pub(super) fn note_unfilled(
        &mut self,
        context: &GroupContext,
        now: Hlc,
        (known, adopted): (&[LostHistory], &[LostHistory]),
        is_any_away: bool,
        merged: Merged<'_>,
    ) {
        for &lost in adopted {
            let around = known.iter().filter(|it| lost.gap.before < it.gap.before);
            let around = Vec::from_iter(around.filter_map(|it| Some(it.common(&lost)?.slots)));
            let unheard = if is_any_away { unheard(context, merged, &lost) } else { Vec::new() };
            for slots in intersection(&union(&around, &unheard), &[lost.slots]) {
                self.unfilled.add(LostHistory { slots, ..lost }, now);
            }
        }
    }

    /// Removes and returns the noted entries that are kept after their time, and forgets the others.
    pub(super) fn take_unfilled(
        &mut self,
        is_kept: impl Fn(&LostHistory, Hlc) -> bool,
    ) -> Vec<LostHistory> {
        let Unfilled(mut notes) = std::mem::take(&mut self.unfilled);
        // The latest note of an entry counts.
        notes.sort_by_key(|(_, since)| Reverse(*since));
        for (noted, since) in notes.into_iter().filter(|(it, since)| is_kept(it, *since)) {
            let taken = self.take_where(&[noted.slots], |it| it.has_same_end(&noted));
            taken.into_iter().for_each(|lost| self.unfilled.add(lost, since));
        }
        self.unfilled.0.iter().map(|(lost, _)| *lost).collect()
    }
}

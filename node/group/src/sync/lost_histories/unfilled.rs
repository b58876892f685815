//! Rule 15: the entries for writes that the group once had, and that no refill has brought back.

use super::{LostHistories, LostHistory, Merged, put_entries, take_entries};
use crate::context::GroupContext;
use crate::sync::incomplete::{intersection, union};
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_topology::stamp::Hlc;

/// The entries of a row that no report from before `since` ends.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Unfilled {
    pub since: Hlc,
    /// Each stands for the row's entries with the same end, in its slots.
    pub entries: Vec<LostHistory>,
}

impl Unfilled {
    pub(super) fn encode(&self, out: &mut Encoder) {
        out.put_hlc(self.since);
        put_entries(out, &self.entries);
    }

    pub(super) fn decode(from: &mut Decoder<'_>) -> Result<Unfilled, DecodeError> {
        Ok(Unfilled { since: from.hlc()?, entries: take_entries(from)? })
    }

    pub(super) fn add(&mut self, lost: LostHistory, now: Hlc) {
        self.entries.push(lost);
        self.since = self.since.max(now);
    }
}

impl LostHistories {
    /// Notes the snapshot's entries in the group's holes, and those that end inside one of the
    /// `known` entries, which the snapshot's watermarks may shorten past them.
    pub(super) fn note_unfilled(
        &mut self,
        context: &GroupContext,
        now: Hlc,
        known: &[LostHistory],
        merged: Merged<'_>,
    ) {
        let holes = merged.lacking(context.slots);
        for lost in self.adopted(context, merged) {
            let around = known.iter().filter(|it| lost.gap.before < it.gap.before);
            let around = Vec::from_iter(around.filter_map(|it| Some(it.common(&lost)?.slots)));
            let lacking = union(&holes, &around);
            for slots in intersection(&lacking, &[lost.slots]) {
                self.unfilled.add(LostHistory { slots, ..lost }, now);
            }
        }
    }

    /// Removes and returns the noted entries that are kept after `since`, and forgets the others.
    pub(super) fn take_unfilled(
        &mut self,
        is_kept: impl Fn(&LostHistory, Hlc) -> bool,
    ) -> Vec<LostHistory> {
        let Unfilled { since, entries } = std::mem::take(&mut self.unfilled);
        for noted in entries.into_iter().filter(|it| is_kept(it, since)) {
            let taken = self.take_where(&[noted.slots], |it| it.has_same_end(&noted));
            taken.into_iter().for_each(|lost| self.unfilled.add(lost, since));
        }
        self.unfilled.entries.clone()
    }
}

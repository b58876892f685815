//! Rule 14: the holes that a group has only inherited, and for which it lists all that it skips.

use crate::sync::cursor;
use crate::sync::full::import_request::{IntervalList, SyncSnapshotMeta};
use crate::sync::incomplete::{Mark, union};
use flotilla_model::view::View;
use flotilla_topology::slot::SlotRange;
use std::io;

fn without(holes: &[SlotRange], others: &[SlotRange]) -> Vec<SlotRange> {
    let mut left = holes.to_vec();
    others.iter().for_each(|slots| _ = cursor::take_slots(&mut left, *slots));
    left
}

impl Mark {
    /// The holes in which the group's watermarks prove nothing.
    pub(super) fn unlisted_holes(&self) -> Vec<SlotRange> {
        without(&self.holes, &self.shared.listed)
    }

    /// Adds the holes to a snapshot of the group.
    pub(crate) fn add_to(self, cut: &mut SyncSnapshotMeta) {
        self.shared.listed.iter().for_each(|it| cut.add_slots(IntervalList::ListedHoles, *it));
        if self.is_pinned() {
            cut.add_slots(IntervalList::PinnedEntries, cut.slots);
        }
        cut.holes = Some(self.holes);
    }
}

impl SyncSnapshotMeta {
    /// The holes in which the snapshot's watermarks prove nothing.
    pub(super) fn unlisted_holes(&self) -> Vec<SlotRange> {
        without(
            self.holes.as_deref().unwrap_or_default(),
            &self.slots_of(IntervalList::ListedHoles),
        )
    }
}

/// Notes the holes that a full sync has added to those of the `earlier` mark, with their entries.
pub(super) fn add(view: &mut View<'_>, earlier: &Mark) -> io::Result<()> {
    let Some(mut mark) = Mark::read(view)?.filter(|it| it.holes != earlier.holes) else {
        return Ok(());
    };
    mark.shared.listed = union(&mark.shared.listed, &without(&mark.holes, &earlier.holes));
    mark.write(view);
    Ok(())
}

/// Makes all holes count again, because the entries no longer list all that the group skips.
pub(super) fn forget(view: &mut View<'_>) -> io::Result<()> {
    if let Some(mut mark) = Mark::read(view)?.filter(|it| !it.shared.listed.is_empty()) {
        mark.shared.listed.clear();
        mark.write(view);
    }
    Ok(())
}

//! Conflicts of HyperLogLogs. Additions that merge are none: only a whole layer can lose, or a
//! plain value against a layer.

use super::{LoserKind, Stamps};
use flotilla_model::{Element, Floor};

/// Whether a join has to be judged by [`lost`], rather than by comparing the registers.
pub(super) fn are_involved(side: &Element, joined: &Element) -> bool {
    side.register.is_some() && (side.has_layers() || joined.has_layers())
}

/// The latest write of one side of a join that the result lacks, or that its key tombstone hides.
pub(super) fn lost(side: &Element, joined: &Element, floor: Floor) -> Option<(LoserKind, Stamps)> {
    let kept = joined.spans();
    let (winner, _) = *kept.first()?;
    let losses = side.spans().into_iter().filter_map(|(start, last)| {
        if floor.hides(start) {
            return Some((LoserKind::Floor, (last, floor.stamp)));
        }
        kept.iter().all(|span| span.0 != start).then_some((LoserKind::Register, (last, winner)))
    });
    losses.max_by_key(|(_, stamps)| *stamps)
}

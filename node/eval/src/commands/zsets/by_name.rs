//! Removes most members of a synced sorted set in the order of their names.
//!
//! Such a removal needs each member's counter totals, which the order index lacks. By score, that is
//! a lookup for staging the member and another for installing its change, in every cluster. By name,
//! each piece takes one scan.

use super::bounds::Section;
use crate::txn::plan::{PieceBuilder, Producer, covers};
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::keys::behind;
use flotilla_model::keys::order::Span;
use flotilla_model::staged::Change;
use flotilla_model::types::sorted_set::{place_of, score_of};
use std::io;

/// The scans pass over at most this many members for each one that is removed.
const MEMBERS_PER_REMOVAL_MAX: u64 = 2;
/// The rows at each end of a set that show whether it consists mostly of tombstones.
const SAMPLE_ROWS: usize = 256;

/// Removes a range of scores from a visible key. `None` if the order index is the shorter way.
pub(super) fn removing(txn: &Txn<'_>, key: &Key, scores: Section) -> io::Result<Option<Producer>> {
    let count = key.head.known_count(txn.context.now_ms).filter(|_| txn.is_synced());
    let Some(count) = count else { return Ok(None) };
    if !txn.has_quick_ranks(key)? || scores.count(txn, key)? * MEMBERS_PER_REMOVAL_MAX < count {
        return Ok(None);
    }
    for reverse in [false, true] {
        // The order index has no rows for removed members, of which there may be any number.
        let (mut rows, mut visible) = (0, 0);
        for row in txn.element_rows(key, Span::ALL, reverse).take(SAMPLE_ROWS) {
            (rows, visible) = (rows + 1, visible + u64::from(row?.1.is_some()));
        }
        if visible * MEMBERS_PER_REMOVAL_MAX < rows {
            return Ok(None);
        }
    }
    let mut start = Bytes::new();
    Ok(Some(Box::new(move |txn: &Txn<'_>, keys: &[Key], piece: &mut PieceBuilder| {
        let (key, mut last) = (&keys[0], None);
        for element in txn.stored_elements(key, start.clone()) {
            if piece.is_full() {
                break;
            }
            let (member, element) = element?;
            let score = element.value(key.floor).and_then(|value| score_of(&value));
            match score.is_some_and(|score| covers(&scores.span, &place_of(score, &member))) {
                true => piece.push(Change::removal(member.clone(), element.sums)),
                false => piece.pass(member.len()),
            }
            last = Some(member);
        }
        if let Some(last) = last {
            start = behind(&last);
        }
        Ok(())
    })))
}

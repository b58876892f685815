//! A search that stores its matches, as a large command.

use super::Query;
use crate::commands::shared::sorter::Sorter;
use crate::commands::shared::stepwise::{self, Walk};
use crate::txn::order::{Entry, place_of, value_of};
use crate::txn::plan::{Order, Producer, Recipe, covers};
use bytes::Buf;
use flotilla_model::keys::order::{Span, ordered_score};
use flotilla_model::staged::Change;

/// Writes the matches. Their order matters only with COUNT.
pub(super) fn recipe(query: Query) -> Recipe {
    match query.count {
        None => all_matches(query),
        Some(count) if query.any => {
            let walk = Walk { most: count as u64, ..Walk::over(query.spans()) };
            walk.producing(move |_, _, entry, _| Ok(change(&query, entry))).into()
        }
        Some(count) => by_distance(query, count).into(),
    }
}

fn change(query: &Query, entry: Entry) -> Option<Change> {
    let found = query.matching(entry)?;
    Some(Change::write(found.entry.member(), value_of(query.stored_score(&found)), 0))
}

fn all_matches(query: Query) -> Recipe {
    // The centre may be a member, which another cluster can move.
    let centre = query.centre.iter().flat_map(|it| [it.longitude, it.latitude]);
    let centre = centre.flat_map(f64::to_be_bytes).collect();
    let (mut spans, walked) = (query.spans(), query.clone());
    spans.sort_by(|one, other| one.start.cmp(&other.start));
    let walk = Walk::over(spans.clone());
    let producer = walk.producing(move |_, _, entry, _| Ok(change(&walked, entry)));
    let recipe =
        stepwise::revisable(producer, (Order::Score, Span::ALL), move |txn, keys, member| {
            let Some(score) = txn.score(&keys[0], member)? else { return Ok(None) };
            let entry = Entry { place: place_of(score, member), score };
            let is_walked = spans.iter().any(|span| covers(span, &entry.place));
            Ok(change(&query, entry).filter(|_| is_walked))
        });
    recipe.assuming(centre)
}

fn by_distance(query: Query, count: usize) -> Producer {
    let mut sorter = Sorter::new(query.nearest == Some(false), count);
    let mut unread = query.spans();
    unread.reverse();
    stepwise::fallible(move |txn, key, piece| {
        while let Some(mut span) = unread.pop() {
            for entry in txn.in_order(key, &span, false) {
                let entry = entry?;
                if piece.is_full() {
                    span.start = entry.place;
                    unread.push(span);
                    return Ok(());
                }
                piece.pass(entry.place.len());
                let Some(found) = query.matching(entry) else { continue };
                let score = query.stored_score(&found).to_be_bytes();
                let scored = [&score[..], &found.entry.member()[..]].concat();
                sorter.push(&ordered_score(found.meters), &scored)?;
            }
        }
        while !piece.is_full()
            && let Some(mut member) = sorter.pop()
        {
            let score = member.get_f64();
            piece.push(Change::write(member, value_of(score), 0));
        }
        Ok(())
    })
}

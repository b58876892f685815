//! A search that stores its matches, as a large command.

use super::{Found, Query};
use crate::commands::shared::args::Stop;
use crate::commands::shared::sorter::Sorter;
use crate::commands::shared::stepwise::{self, Walk};
use crate::txn::order::Entry;
use crate::txn::plan::{Order, PieceBuilder, Producer, Recipe, covers};
use crate::txn::{Key, Txn};
use bytes::Buf;
use flotilla_model::keys::order::Span;
use flotilla_model::staged::Change;
use flotilla_model::types::sorted_set::{ordered_score, place_of, value_of};

/// Writes the matches. Their order matters only with COUNT.
pub(super) fn recipe(query: Query) -> Recipe {
    match query.count {
        None => all_matches(query),
        Some(count) if query.any => Recipe::reading_snapshot(first_matches(query, count)),
        Some(count) => Recipe::reading_snapshot(by_distance(query, count)),
    }
}

fn change(query: &Query, entry: Entry) -> Option<Change> {
    query.matching(entry).map(|found| write(query, &found))
}

fn write(query: &Query, found: &Found) -> Change {
    Change::write(found.entry.member(), value_of(query.stored_score(found)), 0)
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

/// Passes the next matches to `take`, until the piece is full or `take` wants no more. `unread` has
/// the spans that are left, last first.
fn scan(
    (txn, key): (&Txn<'_>, &Key),
    (query, unread): (&Query, &mut Vec<Span>),
    piece: &mut PieceBuilder,
    mut take: impl FnMut(Found, &mut PieceBuilder) -> Result<bool, Stop>,
) -> Result<(), Stop> {
    let snapshot = piece.snapshot();
    while let Some(span) = unread.pop() {
        for entry in snapshot.in_order(txn, key, span.clone(), false) {
            let (entry, existed) = entry?;
            if piece.is_full() {
                unread.push(Span { start: entry.place, ..span });
                return Ok(());
            }
            piece.pass(entry.place.len());
            if existed
                && let Some(found) = query.matching(entry)
                && !take(found, piece)?
            {
                unread.clear();
                return Ok(());
            }
        }
    }
    Ok(())
}

fn first_matches(query: Query, mut left: usize) -> Producer {
    let mut unread = query.spans();
    unread.reverse();
    stepwise::fallible(move |txn, key, piece| {
        scan((txn, key), (&query, &mut unread), piece, |found, piece| {
            piece.push(write(&query, &found));
            left -= 1;
            Ok(left > 0)
        })
    })
}

fn by_distance(query: Query, count: usize) -> Producer {
    let mut sorter = Sorter::new(query.nearest == Some(false), count);
    let mut unread = query.spans();
    unread.reverse();
    stepwise::fallible(move |txn, key, piece| {
        scan((txn, key), (&query, &mut unread), piece, |found, _| {
            let score = query.stored_score(&found).to_be_bytes();
            let scored = [&score[..], &found.entry.member()[..]].concat();
            sorter.push(&ordered_score(found.meters), &scored)?;
            Ok(true)
        })?;
        while !piece.is_full()
            && let Some(mut member) = sorter.pop()
        {
            let score = member.get_f64();
            piece.push(Change::write(member, value_of(score), 0));
        }
        Ok(())
    })
}

//! A search that stores its matches, as a large command.

use super::Query;
use crate::commands::shared::sorter::Sorter;
use crate::commands::shared::stepwise::{self, Walk};
use crate::txn::order::value_of;
use crate::txn::plan::Producer;
use bytes::Buf;
use flotilla_model::keys::order::ordered_score;
use flotilla_model::staged::Change;

/// Writes the matches. Their order matters only if COUNT selects by distance.
pub(super) fn producer(query: Query) -> Producer {
    if let Some(count) = query.count.filter(|_| !query.any) {
        return by_distance(query, count);
    }
    let most = query.count.map_or(u64::MAX, |count| count as u64);
    let walk = Walk { most, ..Walk::over(query.spans()) };
    walk.producing(move |_, _, entry, _| {
        let found = query.matching(entry);
        Ok(found.map(|it| Change::write(it.entry.member(), value_of(query.stored_score(&it)), 0)))
    })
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

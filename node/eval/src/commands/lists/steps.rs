//! LTRIM and LREM as large commands.
//!
//! They treat a write that arrives from another cluster as concurrent, so that no rate of pushes or
//! pops holds them up. The exceptions are the writes that they would wrongly erase.

use crate::commands::shared::stepwise::{self, Walk};
use crate::txn::plan::{Heeds, Order, Recipe, covers};
use bytes::Bytes;
use flotilla_model::keys::order::Span;
use flotilla_model::staged::Change;

/// Removes the elements that these spans have now. One that arrives within them later stays.
pub(super) fn trimming(spans: Vec<Span>) -> Recipe {
    let producer = Walk::over(spans.clone()).removing();
    let heeds: Heeds = Box::new(move |position, old, _| {
        old.is_none() && spans.iter().any(|span| covers(span, position))
    });
    let recipe = stepwise::revisable(producer, (Order::Name, Span::ALL), |_, _, _| Ok(None));
    Recipe { heeds: Some(heeds), ..recipe }
}

/// Removes the elements with a value, given LREM's count. One that gets another value stays.
pub(super) fn removing(wanted: &Bytes, count: i64) -> Recipe {
    let most = if count == 0 { u64::MAX } else { count.unsigned_abs() };
    let walk = Walk { reverse: count < 0, most, ..Walk::over(vec![Span::ALL]) };
    let [sought, revised, replaced] = [(); 3].map(|()| wanted.clone());
    let producer = walk.producing(move |txn, key, entry, piece| {
        let value = txn.field(key, &entry.place)?;
        piece.pass(value.as_ref().map_or(0, Bytes::len));
        Ok(removal(entry.place, value, &sought))
    });
    let recipe = match count {
        0 => stepwise::revisable(producer, (Order::Name, Span::ALL), move |txn, keys, position| {
            Ok(removal(position.clone(), txn.field(&keys[0], position)?, &revised))
        }),
        // Another element would have to take the place of one that stays.
        _ => producer.into(),
    };
    let heeds: Heeds = Box::new(move |_, old, new| old == Some(&replaced) && *new != replaced);
    Recipe { heeds: Some(heeds), ..recipe }
}

fn removal(position: Bytes, value: Option<Bytes>, wanted: &Bytes) -> Option<Change> {
    (value.as_ref() == Some(wanted)).then(|| Change::removal(position, Vec::new()))
}

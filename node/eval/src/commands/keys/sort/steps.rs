//! SORT with STORE as a large command.

use super::{Pattern, Query, joined, score_of};
use crate::commands::shared::args::{CommandResult, Stop};
use crate::commands::shared::sorter::Sorter;
use crate::commands::shared::stepwise;
use crate::txn::plan::{PieceBuilder, Producer, READS_PER_WRITE, Recipe};
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_model::keys::behind;
use flotilla_model::staged::Change;
use flotilla_model::types::list::position;
use flotilla_model::types::sorted_set::ordered_score;
use flotilla_topology::stamp::Stamp;
use std::io;

/// Whether the command has to read so much that it proceeds in steps, whatever its result.
pub(super) fn reads_much(txn: &Txn<'_>, key: &Key, query: &Query) -> bool {
    let Some(limits) = txn.step_limits() else { return false };
    let most = limits.inline_elements * if query.by.is_some() { 1 } else { READS_PER_WRITE };
    let stops_early = query.unsorted && query.count.is_some_and(|count| count <= most);
    !stops_early && stepwise::size_up_to(txn, key, most) > most
}

/// Stores the result for a visible source.
pub(super) fn store(
    txn: &mut Txn<'_>,
    source: Key,
    target: Key,
    mut query: Query,
) -> CommandResult {
    let patterns = query.by.iter().chain(&query.gets).filter_map(|pattern| match pattern {
        Pattern::Key { before, after, .. } => Some((before.clone(), after.clone())),
        _ => None,
    });
    let patterns: Vec<(Bytes, Bytes)> = patterns.collect();
    let gets = std::mem::take(&mut query.gets);
    let output = Output { gets, element: Bytes::new(), written: 0, stamp: txn.own_stamp() };
    let producer = match query.unsorted {
        true => in_stored_order(txn, &source, &query, output)?,
        false => sorting(query, output),
    };
    let result =
        stepwise::store(txn, (target, Type::List), &[source], Recipe::reading_snapshot(producer));
    txn.set_plan_patterns(patterns);
    result
}

/// The rank after the last element that is asked for.
fn end_of(query: &Query) -> usize {
    query.start.saturating_add(query.count.unwrap_or(usize::MAX))
}

fn in_stored_order(
    txn: &Txn<'_>,
    source: &Key,
    query: &Query,
    mut output: Output,
) -> io::Result<Producer> {
    let (count, reverse) = (txn.count(source)?, query.descending);
    let [start, end] = [query.start, end_of(query)].map(|rank| count.min(rank as u64));
    let ranks = if reverse { count - end..count - start } else { start..end };
    let mut left = end - start;
    let mut span = stepwise::span_of_ranks(txn, source, ranks)?;
    Ok(stepwise::fallible(move |txn, key, piece| {
        let snapshot = piece.snapshot();
        let mut entries = snapshot.in_order(txn, key, span.clone(), reverse);
        while output.catch_up(txn, piece)?
            && left > 0
            && let Some((entry, existed)) = entries.next().transpose()?
        {
            match reverse {
                true => span.end = Some(entry.place.clone()),
                false => span.start = behind(&entry.place),
            }
            if !existed {
                piece.pass(entry.place.len());
                continue;
            }
            left -= 1;
            let element = match key.ty {
                Some(Type::List) => snapshot.field(txn, key, &entry.place)?.unwrap_or_default(),
                _ => entry.member(),
            };
            output.begin(txn, element, piece)?;
        }
        Ok(())
    }))
}

fn sorting(query: Query, mut output: Output) -> Producer {
    let mut sorter = Sorter::new(query.descending, end_of(&query));
    let (mut unread, mut skipped) = (Some(Bytes::new()), 0);
    stepwise::fallible(move |txn, key, piece| {
        if let Some(start) = unread.take() {
            let snapshot = piece.snapshot();
            for row in snapshot.element_rows(txn, key, start) {
                let (name, value) = row?;
                if piece.is_full() {
                    unread = Some(name);
                    return Ok(());
                }
                piece.pass(name.len() + value.as_ref().map_or(0, Bytes::len));
                let Some(value) = value else { continue };
                let element = if key.ty == Some(Type::List) { value } else { name };
                sorter.push(&sort_key(txn, &query, &element, piece)?, &element)?;
            }
        }
        while output.catch_up(txn, piece)?
            && let Some(element) = sorter.pop()
        {
            if skipped < query.start {
                skipped += 1;
                piece.pass(0);
            } else {
                output.begin(txn, element, piece)?;
            }
        }
        Ok(())
    })
}

/// Bytes whose order is that of [`Query::compare`].
fn sort_key(
    txn: &Txn<'_>,
    query: &Query,
    element: &Bytes,
    piece: &mut PieceBuilder,
) -> Result<Vec<u8>, Stop> {
    let by = match &query.by {
        Some(pattern) => find(txn, pattern, element, piece)?,
        None => Some(element.clone()),
    };
    Ok(match query.alpha {
        true => by.map_or_else(Vec::new, |text| [&[1u8][..], &text[..]].concat()),
        false => [&ordered_score(score_of(by)?)[..], &element[..]].concat(),
    })
}

/// As [`Pattern::find`], and tells the plan how long the value is valid.
fn find(
    txn: &Txn<'_>,
    pattern: &Pattern,
    element: &Bytes,
    piece: &mut PieceBuilder,
) -> Result<Option<Bytes>, Stop> {
    let Pattern::Key { before, after, field } = pattern else { return pattern.find(txn, element) };
    let key = txn.load(&joined([before, element, after]))?;
    let (value, field_expiry) = match field {
        None => (txn.string(&key)?, None),
        Some(field) => {
            txn.timed_field(&key, field)?.map_or((None, None), |it| (Some(it.value), it.expires_ms))
        }
    };
    let key_expiry = key.head.deadline(txn.context.now_ms).filter(|_| value.is_some());
    let expires_ms = key_expiry.into_iter().chain(field_expiry).min();
    piece.look_up(&key, value.as_ref().map_or(0, Bytes::len), expires_ms);
    Ok(value)
}

/// Writes the list: one value for each element and GET. A piece may end within an element.
struct Output {
    gets: Vec<Pattern>,
    element: Bytes,
    written: i64,
    stamp: Stamp,
}

impl Output {
    /// Continues with the current element, and returns whether the piece has room for another.
    fn catch_up(&mut self, txn: &Txn<'_>, piece: &mut PieceBuilder) -> Result<bool, Stop> {
        while !piece.is_full() && self.next_get() != 0 {
            self.write(txn, piece)?;
        }
        Ok(!piece.is_full())
    }

    /// Writes the first value of the next element.
    fn begin(
        &mut self,
        txn: &Txn<'_>,
        element: Bytes,
        piece: &mut PieceBuilder,
    ) -> Result<(), Stop> {
        piece.pass(element.len());
        self.element = element;
        self.write(txn, piece)
    }

    fn next_get(&self) -> usize {
        (self.written % self.gets.len() as i64) as usize
    }

    fn write(&mut self, txn: &Txn<'_>, piece: &mut PieceBuilder) -> Result<(), Stop> {
        let value = find(txn, &self.gets[self.next_get()], &self.element, piece)?;
        let position = position::nth(self.written, self.stamp);
        piece.push(Change::write(position, value.unwrap_or_default(), 0));
        self.written += 1;
        Ok(())
    }
}

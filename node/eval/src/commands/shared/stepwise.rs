//! The two forms of a large command: one removes elements, and one replaces a key.
//!
//! A handler comes here twice. The first call leaves a plan and fails, which postpones the command.
//! The second one commits what the plan has staged meanwhile.

use super::args::{CommandResult, Stop};
use super::collection;
use super::set_algebra::{Algebra, Streams};
use crate::large_writes;
use crate::txn::order::Entry;
use crate::txn::plan::{Order, PieceBuilder, Producer, READS_PER_WRITE, Recipe, Selection};
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_model::keys::behind;
use flotilla_model::keys::order::Span;
use flotilla_model::staged::Change;
use flotilla_protocol::resp::Reply;
use std::io;
use std::ops::Range;

/// Removes elements of a visible key, and returns how many. Save the key afterwards.
pub(crate) fn remove(
    txn: &mut Txn<'_>,
    key: &mut Key,
    ty: Type,
    recipe: impl Into<Recipe>,
) -> io::Result<u64> {
    let recipe = Recipe { removes: true, ..recipe.into() };
    let staged = txn.staged((&*key, ty), std::slice::from_ref(&*key), recipe)?;
    large_writes::commit(txn, key, staged)?;
    Ok(staged.count)
}

/// As [`collection::store`], for elements that are derived from `sources`.
pub(crate) fn store(
    txn: &mut Txn<'_>,
    (mut target, ty): (Key, Type),
    sources: &[Key],
    recipe: impl Into<Recipe>,
) -> CommandResult {
    if let Some(error) = txn.error_of_steps() {
        return Err(Stop::Reply(error));
    }
    let staged = txn.staged((&target, ty), sources, recipe)?;
    if staged.count == 0 {
        return collection::store(txn, target, ty, Vec::new());
    }
    txn.overwrite(&mut target);
    txn.claim(&mut target, ty);
    large_writes::commit(txn, &mut target, staged)?;
    txn.save(target);
    Ok(Reply::Int(staged.count as i64))
}

/// A producer whose changes can be revised. `derive` must agree with it on each element in `span`.
pub(crate) fn revisable(
    producer: Producer,
    (order, span): (Order, Span),
    derive: impl Fn(&Txn<'_>, &[Key], &Bytes) -> io::Result<Option<Change>> + Send + 'static,
) -> Recipe {
    let selection = Some(Selection::new(order, span, Box::new(derive)));
    Recipe { selection, ..producer.into() }
}

/// A producer for [`store`] that has one source, and may end its command with an error reply.
pub(crate) fn fallible(
    mut step: impl FnMut(&Txn<'_>, &Key, &mut PieceBuilder) -> Result<(), Stop> + Send + 'static,
) -> Producer {
    Box::new(move |txn: &Txn<'_>, keys: &[Key], piece: &mut PieceBuilder| {
        match step(txn, &keys[0], piece) {
            Ok(()) => {}
            Err(Stop::Reply(error)) => piece.refuse(error),
            Err(Stop::Io(error)) => return Err(error),
        }
        Ok(())
    })
}

/// The number of a key's elements. If that is not known, at most `most` and one are counted.
pub(crate) fn size_up_to(txn: &Txn<'_>, key: &Key, most: usize) -> usize {
    match key.head.known_count(txn.context.now_ms).filter(|_| key.ty.is_some()) {
        Some(count) => count as usize,
        None => txn.fields(key).take(most + 1).count(),
    }
}

/// Whether a set operation has to read so much that it proceeds in steps, whatever its result.
pub(crate) fn reads_much(txn: &Txn<'_>, keys: &[Key], algebra: Algebra) -> bool {
    let Some(limits) = txn.step_limits() else { return false };
    let most = limits.inline_elements * READS_PER_WRITE;
    let mut sizes = keys.iter().map(|key| size_up_to(txn, key, most));
    let read = match algebra {
        Algebra::Union => sizes.sum::<usize>(),
        Algebra::Inter => sizes.min().unwrap_or(0).saturating_mul(keys.len()),
        Algebra::Diff => sizes.next().unwrap_or(0).saturating_mul(keys.len()),
    };
    read > most
}

/// Writes the result of a set operation. `value` is given [`Streams::found`] for each member.
pub(crate) fn combining(
    algebra: Algebra,
    value: impl Fn(&[(usize, Bytes)]) -> Bytes + Clone + Send + 'static,
) -> Recipe {
    let (mut start, value_of_one) = (Bytes::new(), value.clone());
    let producer = Box::new(move |txn: &Txn<'_>, keys: &[Key], piece: &mut PieceBuilder| {
        let mut streams = Streams::starting_at(txn, keys, algebra, start.clone())?;
        while !piece.is_full()
            && let Some((name, is_in)) = streams.candidate()?
        {
            start = behind(&name);
            streams.found().iter().for_each(|_| piece.pass(name.len()));
            if is_in {
                piece.push(Change::write(name, value(streams.found()), 0));
            }
        }
        Ok(())
    });
    revisable(producer, (Order::Name, Span::ALL), move |txn, keys, name| {
        let mut streams = Streams::starting_at(txn, keys, algebra, name.clone())?;
        let is_in = streams.candidate()?.is_some_and(|(first, is_in)| is_in && first == *name);
        Ok(is_in.then(|| Change::write(name.clone(), value_of_one(streams.found()), 0)))
    })
}

/// The part of the order index that has these ranks now. Unlike a number of elements, it does not
/// reach further when another cluster removes some of them.
pub(crate) fn span_of_ranks(txn: &Txn<'_>, key: &Key, ranks: Range<u64>) -> io::Result<Span> {
    let count = txn.count(key)?;
    let at = |rank: u64| -> io::Result<Option<Entry>> {
        let from_end = count.saturating_sub(rank + 1);
        txn.in_order_from(key, rank.min(from_end), from_end < rank)?.next().transpose()
    };
    if !ranks.is_empty()
        && let (Some(first), Some(last)) = (at(ranks.start)?, at(ranks.end - 1)?)
    {
        return Ok(Span { start: first.place, end: Some(behind(&last.place)) });
    }
    Ok(Span::before(Bytes::new()))
}

/// A walk through the order index of a command's only source.
pub(crate) struct Walk {
    pub(crate) spans: Vec<Span>,
    pub(crate) reverse: bool,
    /// The number of changes to leave out at the start.
    pub(crate) skipped: u64,
    /// The most changes to make after those.
    pub(crate) most: u64,
}

impl Walk {
    /// Visits all entries of some spans, in ascending order.
    pub(crate) fn over(spans: Vec<Span>) -> Walk {
        Walk { spans, reverse: false, skipped: 0, most: u64::MAX }
    }

    /// Removes the elements of a list or the entries of a stream.
    pub(crate) fn removing(self) -> Producer {
        self.producing(|_, _, entry, _| Ok(Some(Change::removal(entry.place, Vec::new()))))
    }

    /// Makes the changes that `change` returns. It must charge the piece for values that it reads.
    pub(crate) fn producing<F>(self, change: F) -> Producer
    where
        F: Fn(&Txn<'_>, &Key, Entry, &mut PieceBuilder) -> io::Result<Option<Change>>,
        F: Send + 'static,
    {
        let Walk { mut spans, reverse, mut skipped, mut most } = self;
        Box::new(move |txn: &Txn<'_>, keys: &[Key], piece: &mut PieceBuilder| {
            for span in &mut spans {
                let rest = span.clone();
                if rest.end.as_ref().is_some_and(|end| *end <= rest.start) {
                    continue;
                }
                for entry in txn.in_order(&keys[0], &rest, reverse) {
                    if most == 0 || piece.is_full() {
                        return Ok(());
                    }
                    let entry = entry?;
                    match reverse {
                        true => span.end = Some(entry.place.clone()),
                        false => span.start = behind(&entry.place),
                    }
                    let bytes = entry.place.len();
                    match change(txn, &keys[0], entry, piece)? {
                        Some(change) if skipped == 0 => {
                            most -= 1;
                            piece.push(change);
                        }
                        passed => {
                            skipped -= u64::from(passed.is_some());
                            piece.pass(bytes);
                        }
                    }
                }
            }
            Ok(())
        })
    }
}

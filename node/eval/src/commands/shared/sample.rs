//! Random sampling of elements without loading the whole key.
//!
//! A key is read in full if it is small or if the sample is a large part of it. In a large sorted
//! set, a draw picks a random rank. In a large set or hash it uses a cached `SampleIndex`. All of
//! these are uniform.
//!
//! A very large key takes several commands to index. Until then, a draw descends the names like a
//! trie: it picks random next bytes, between those of the first and the last name with the current
//! prefix, until one exists. That favours names with few neighbours, so the draw then moves on by a
//! random number of elements.

use super::args::Stop;
use super::collection::Budget;
use super::random::Draws;
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_model::keys::order::Span;
use flotilla_model::types::sorted_set::value_of;
use std::collections::BTreeMap;
use std::io;

/// A key with up to this many elements is read in full.
const SMALL: u64 = 1024;
/// A draw costs about as much as reading this many elements in order.
const READS_PER_DRAW: u64 = 64;
/// The most draws per requested element, before a scan supplies the rest.
const DRAWS_PER_ELEMENT: u64 = 8;

/// Random bytes tried at one depth, before the next name after the last try is accepted.
const TRIES: u32 = 32;

/// A draw by name moves on by fewer elements than this.
const SPREAD: u64 = 256;

type Field = (Bytes, Bytes);

/// Whether it costs less to read all `known` elements than to draw `count` of them.
fn is_read_whole(known: u64, count: u64) -> bool {
    known <= SMALL || count >= known / READS_PER_DRAW
}

/// The draws of one command from one key.
pub(crate) struct Sample {
    draws: Draws,
    drawn: u64,
    /// Whether the command may still scan a step to build the key's index.
    may_scan: bool,
}

impl Sample {
    /// Starts the draws of one command.
    pub(crate) fn new(txn: &Txn<'_>, key: &Key) -> Sample {
        Sample { draws: Draws::new(txn, &key.name), drawn: 0, may_scan: true }
    }

    /// A number below `end`, which is not 0.
    fn below(&mut self, end: u64) -> u64 {
        self.drawn += 1;
        self.draws.below(self.drawn, end)
    }

    /// `count` distinct elements of a visible key, or all if it has fewer, in no particular order.
    pub(crate) fn distinct(
        &mut self,
        txn: &Txn<'_>,
        key: &Key,
        count: u64,
        mut budget: Budget,
    ) -> Result<Vec<Field>, Stop> {
        let known = txn.count(key)?;
        if is_read_whole(known, count) {
            // Selection sampling: picking with probability wanted / left gives exactly `count`.
            let mut picked = Vec::new();
            for (left, field) in (1..=known).rev().zip(txn.fields(key)) {
                let field = field?;
                let wanted = count - picked.len() as u64;
                if self.below(left) < wanted {
                    budget.take(field.0.len() + field.1.len())?;
                    picked.push(field);
                }
                if picked.len() as u64 == count {
                    break;
                }
            }
            return Ok(picked);
        }
        let mut drawn = BTreeMap::new();
        for _ in 0..count.saturating_mul(DRAWS_PER_ELEMENT) {
            if drawn.len() as u64 == count {
                break;
            }
            if let Some((name, value)) = self.draw(txn, key, known)?
                && !drawn.contains_key(&name)
            {
                budget.take(name.len() + value.len())?;
                drawn.insert(name, value);
            }
        }
        // The draws kept hitting the same isolated names, so take the rest in order.
        let mut rest = txn.fields(key);
        while (drawn.len() as u64) < count
            && let Some(field) = rest.next().transpose()?
        {
            budget.take(field.0.len() + field.1.len())?;
            drawn.insert(field.0, field.1);
        }
        Ok(drawn.into_iter().collect())
    }

    /// Samples `count` elements of a visible key, with replacement.
    pub(crate) fn with_repeats(
        &mut self,
        txn: &Txn<'_>,
        key: &Key,
        count: u64,
        mut budget: Budget,
    ) -> Result<Vec<Field>, Stop> {
        budget.check_count(count)?;
        let known = txn.count(key)?;
        if is_read_whole(known, count) {
            return self.read_with_repeats(txn, key, (known, count), budget);
        }
        let mut drawn = Vec::new();
        for _ in 0..count {
            let Some(field) = self.draw(txn, key, known)? else { break };
            budget.take(field.0.len() + field.1.len())?;
            drawn.push(field);
        }
        Ok(drawn)
    }

    /// Samples with replacement by drawing the indexes first, then scanning all `known` elements
    /// once.
    fn read_with_repeats(
        &mut self,
        txn: &Txn<'_>,
        key: &Key,
        (known, count): (u64, u64),
        mut budget: Budget,
    ) -> Result<Vec<Field>, Stop> {
        let mut places: Vec<_> = (0..count).map(|index| (self.below(known), index)).collect();
        places.sort_unstable();
        let (mut drawn, mut places) = (Vec::new(), places.into_iter().peekable());
        for (place, field) in (0..).zip(txn.fields(key)) {
            let field = field?;
            while let Some((_, index)) = places.next_if(|(wanted, _)| *wanted == place) {
                budget.take(field.0.len() + field.1.len())?;
                drawn.push((index, field.clone()));
            }
            if places.peek().is_none() {
                break;
            }
        }
        drawn.sort_unstable_by_key(|(index, _)| *index);
        Ok(drawn.into_iter().map(|(_, field)| field).collect())
    }

    /// One of the `known` elements of a visible key.
    fn draw(&mut self, txn: &Txn<'_>, key: &Key, known: u64) -> io::Result<Option<Field>> {
        if key.ty != Some(Type::SortedSet) {
            return self.draw_unranked(txn, key, known);
        }
        let rank = self.below(known.max(1));
        let entry = txn.in_order_from(key, rank, false)?.next().transpose()?;
        Ok(entry.map(|entry| (entry.member(), value_of(entry.score))))
    }

    fn draw_unranked(&mut self, txn: &Txn<'_>, key: &Key, known: u64) -> io::Result<Option<Field>> {
        let Some(marks) = txn.marks else { return self.draw_by_name(txn, key) };
        let mut may_scan = self.may_scan;
        let drawn = marks.1.lock().with(&key.name, |index| {
            index.draw(txn, (key, known), &mut may_scan, &mut |end| self.below(end))
        })?;
        self.may_scan = may_scan;
        if drawn.is_some() {
            return Ok(drawn);
        }
        let Some((start, _)) = self.draw_by_name(txn, key)? else { return Ok(None) };
        let mut onward = txn.fields_in(key, Span { start, end: None }).chain(txn.fields(key));
        onward.nth(self.below(SPREAD) as usize).transpose()
    }

    fn draw_by_name(&mut self, txn: &Txn<'_>, key: &Key) -> io::Result<Option<Field>> {
        let mut prefix: Vec<u8> = Vec::new();
        loop {
            let (Some(first), Some(last)) =
                (txn.edge_under(key, &prefix, false)?, txn.edge_under(key, &prefix, true)?)
            else {
                return Ok(None);
            };
            if first.0 == last.0 {
                return Ok(Some(first));
            }
            // All names between the first and the last share their common prefix.
            let same = first.0.iter().zip(&last.0).take_while(|(first, last)| first == last);
            let depth = same.count();
            prefix = first.0[..depth].to_vec();
            // The two names differ, so the last one is longer than the prefix.
            let (low, high) = (first.0.get(depth).copied(), last.0[depth]);
            let span = u64::from(high) - u64::from(low.unwrap_or(0)) + 1;
            let ends_here = low.is_none() && self.below(span + 1) == span;
            if ends_here {
                return Ok(Some(first));
            }
            prefix.push(high);
            for _ in 0..TRIES {
                let byte = low.unwrap_or(0) + self.below(span) as u8;
                prefix[depth] = byte;
                // A name with the common prefix exists at or after this point: at least the last
                // one.
                let Some(next) = txn.first_from(key, &prefix)? else { return Ok(Some(last)) };
                prefix[depth] = next.0[depth];
                if prefix[depth] == byte {
                    break;
                }
            }
        }
    }
}

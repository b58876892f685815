//! Union, intersection and difference as a streaming k-way merge, which keeps only the current
//! position of each collection in memory. In an intersection or difference, inputs far larger than
//! the result can be are probed with point lookups instead of being scanned.

use crate::txn::{Key, Txn};
use bytes::Bytes;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;

/// What is made of several sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Algebra {
    /// What is in all.
    Inter,
    /// What is in any.
    Union,
    /// What is in the first and in no other.
    Diff,
}

/// A look-up costs about as much as reading so many members in order.
const READS_PER_LOOKUP: u64 = 16;

type Members<'a> = Box<dyn Iterator<Item = io::Result<(Bytes, Bytes)>> + 'a>;

/// Members of several keys as one sorted stream.
pub(crate) struct Streams<'a> {
    txn: &'a Txn<'a>,
    keys: &'a [Key],
    algebra: Algebra,
    /// The members to come of each key, by place.
    sets: Vec<Members<'a>>,
    /// Places of keys that are not read but asked for what the others have, since they have far more.
    asked: Vec<usize>,
    /// The next member of each that is read, with its place and value: the least first.
    next: BinaryHeap<Reverse<(Bytes, usize, Bytes)>>,
    /// Whether a key has no more without which there is no result.
    is_over: bool,
    /// In which keys the last member was, by place, and with what values.
    found: Vec<(usize, Bytes)>,
}

impl<'a> Streams<'a> {
    /// Of visible keys, or of such that do not exist.
    pub(crate) fn new(
        txn: &'a Txn<'a>,
        keys: &'a [Key],
        algebra: Algebra,
    ) -> io::Result<Streams<'a>> {
        let sizes: Vec<u64> = keys.iter().map(|key| size(txn, key)).collect();
        let few = match algebra {
            Algebra::Inter => sizes.iter().min(),
            Algebra::Diff => sizes.first(),
            Algebra::Union => None,
        };
        let most = few.map_or(u64::MAX, |few| few.saturating_mul(READS_PER_LOOKUP));
        let asked: Vec<usize> = (0..keys.len()).filter(|place| sizes[*place] > most).collect();
        let members = |key: &'a Key| -> Members<'a> { Box::new(txn.fields(key)) };
        let sets = keys.iter().map(members).collect();
        let (next, found) = (BinaryHeap::new(), Vec::new());
        let mut streams = Streams { txn, keys, algebra, sets, asked, next, is_over: false, found };
        for place in (0..keys.len()).filter(|place| sizes[*place] <= most) {
            streams.read(place)?;
        }
        Ok(streams)
    }

    /// In which keys the last member was, by place, and with what values.
    pub(crate) fn found(&self) -> &[(usize, Bytes)] {
        &self.found
    }

    /// Reads the next member of a key.
    fn read(&mut self, place: usize) -> io::Result<()> {
        match self.sets[place].next().transpose()? {
            Some((name, value)) => self.next.push(Reverse((name, place, value))),
            None => {
                self.is_over |= match self.algebra {
                    Algebra::Union => false,
                    Algebra::Diff => place == 0,
                    Algebra::Inter => true,
                }
            }
        }
        Ok(())
    }

    /// Takes the least member from all that have it next.
    fn take(&mut self) -> io::Result<Option<Bytes>> {
        self.found.clear();
        let Some(Reverse((least, ..))) = self.next.peek() else { return Ok(None) };
        let least = least.clone();
        while self.next.peek().is_some_and(|Reverse((name, ..))| *name == least)
            && let Some(Reverse((_, place, value))) = self.next.pop()
        {
            self.found.push((place, value));
            self.read(place)?;
        }
        Ok(Some(least))
    }

    /// Whether the member that was taken is in the result.
    fn is_in(&mut self, name: &[u8]) -> io::Result<bool> {
        let is_in = match self.algebra {
            Algebra::Union => true,
            Algebra::Diff => self.found.len() == 1 && self.found[0].0 == 0,
            Algebra::Inter => self.found.len() + self.asked.len() == self.sets.len(),
        };
        if !is_in || self.asked.is_empty() {
            return Ok(is_in);
        }
        for place in &self.asked {
            match (self.txn.field(&self.keys[*place], name)?, self.algebra) {
                (Some(value), Algebra::Inter) => self.found.push((*place, value)),
                (None, Algebra::Diff) => {}
                _ => return Ok(false),
            }
        }
        self.found.sort_unstable_by_key(|(place, _)| *place);
        Ok(true)
    }

    /// The next member of the result.
    pub(crate) fn step(&mut self) -> io::Result<Option<Bytes>> {
        while !self.is_over
            && let Some(name) = self.take()?
        {
            if self.is_in(&name)? {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }
}

/// How many members a key has; of one whose count is open nobody knows, so that it is taken for large.
fn size(txn: &Txn<'_>, key: &Key) -> u64 {
    match key.ty {
        Some(_) => key.head.known_count(txn.context.now_ms).unwrap_or(u64::MAX),
        None => 0,
    }
}

impl Iterator for Streams<'_> {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<io::Result<Bytes>> {
        self.step().transpose()
    }
}

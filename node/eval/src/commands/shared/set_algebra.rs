//! Union, intersection and difference as a streaming k-way merge, which keeps only the current
//! position of each collection in memory. In an intersection or difference, inputs far larger than
//! the result can be are probed with point lookups instead of being scanned.

use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::keys::order::Span;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;

/// A set operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Algebra {
    /// Intersection.
    Inter,
    Union,
    /// The members of the first set that are in no other.
    Diff,
}

/// A look-up costs about as much as reading this many members in order.
const READS_PER_LOOKUP: u64 = 16;

type Members<'a> = Box<dyn Iterator<Item = io::Result<(Bytes, Bytes)>> + 'a>;

/// Members of several keys as one sorted stream.
pub(crate) struct Streams<'a> {
    txn: &'a Txn<'a>,
    keys: &'a [Key],
    algebra: Algebra,
    /// The remaining members of each key, by key index.
    sets: Vec<Members<'a>>,
    /// The indexes of keys that are probed instead of scanned, because they are far larger.
    probed: Vec<usize>,
    /// A min-heap of each scanned key's next member, with the key's index and the value.
    next: BinaryHeap<Reverse<(Bytes, usize, Bytes)>>,
    /// Whether a key that every result must come from is exhausted.
    is_over: bool,
    /// The indexes of the keys that contain the last member, with its value in each.
    found: Vec<(usize, Bytes)>,
}

impl<'a> Streams<'a> {
    /// Starts the merge. Each key is either visible or missing.
    pub(crate) fn new(
        txn: &'a Txn<'a>,
        keys: &'a [Key],
        algebra: Algebra,
    ) -> io::Result<Streams<'a>> {
        Streams::starting_at(txn, keys, algebra, Bytes::new())
    }

    /// As [`Streams::new`], without the members below `start`.
    pub(crate) fn starting_at(
        txn: &'a Txn<'a>,
        keys: &'a [Key],
        algebra: Algebra,
        start: Bytes,
    ) -> io::Result<Streams<'a>> {
        let sizes: Vec<u64> = keys.iter().map(|key| size(txn, key)).collect();
        let few = match algebra {
            Algebra::Inter => sizes.iter().min(),
            Algebra::Diff => sizes.first(),
            Algebra::Union => None,
        };
        let most = few.map_or(u64::MAX, |few| few.saturating_mul(READS_PER_LOOKUP));
        let probed: Vec<usize> = (0..keys.len()).filter(|place| sizes[*place] > most).collect();
        let members = |key: &'a Key| -> Members<'a> {
            match key.ty {
                Some(_) => Box::new(txn.fields_in(key, Span { start: start.clone(), end: None })),
                None => Box::new(std::iter::empty()),
            }
        };
        let sets = keys.iter().map(members).collect();
        let (next, found) = (BinaryHeap::new(), Vec::new());
        let mut streams = Streams { txn, keys, algebra, sets, probed, next, is_over: false, found };
        for place in (0..keys.len()).filter(|place| sizes[*place] <= most) {
            streams.read(place)?;
        }
        Ok(streams)
    }

    /// The indexes of the keys that contain the last member, with its value in each.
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

    /// Pops the smallest member from every input that has it next.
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
            Algebra::Inter => self.found.len() + self.probed.len() == self.sets.len(),
        };
        if !is_in || self.probed.is_empty() {
            return Ok(is_in);
        }
        for place in &self.probed {
            match (self.txn.field(&self.keys[*place], name)?, self.algebra) {
                (Some(value), Algebra::Inter) => self.found.push((*place, value)),
                (None, Algebra::Diff) => {}
                _ => return Ok(false),
            }
        }
        self.found.sort_unstable_by_key(|(place, _)| *place);
        Ok(true)
    }

    /// The next member of the scanned keys, and whether it is in the result.
    pub(crate) fn candidate(&mut self) -> io::Result<Option<(Bytes, bool)>> {
        if self.is_over {
            return Ok(None);
        }
        let Some(name) = self.take()? else { return Ok(None) };
        let is_in = self.is_in(&name)?;
        Ok(Some((name, is_in)))
    }

    /// The next member of the result.
    pub(crate) fn step(&mut self) -> io::Result<Option<Bytes>> {
        while let Some((name, is_in)) = self.candidate()? {
            if is_in {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }
}

/// A key's number of members. A key whose count is unknown is assumed to be large.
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

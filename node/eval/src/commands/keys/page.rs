//! Pagination for items whose order cannot be expressed as an integer cursor. Items are ordered by
//! a stable 32-bit hash, and the cursor is the hash to resume from.
//!
//! Each page considers all items and keeps those with the lowest remaining hashes. An item that is
//! present throughout is thus on exactly one page, whatever else is added or removed. Items with
//! the same hash are never split across pages. The page size grows with the number of items, so
//! that they are read at most about [`PASSES_MAX`] times.

use crate::txn::mix::Mix;
use std::collections::BinaryHeap;

/// The minimum page size, if there are enough items.
const PAGE_ITEMS_MIN: usize = 1024;

/// The most passes over all items during one complete scan.
const PASSES_MAX: usize = 64;

/// A page above this size is truncated, unless all its items have the same hash.
const PAGE_BYTES_MAX: usize = 16 << 20;

/// Seed of the hash that orders items.
const ORDER_SEED: u64 = 0x5343_414E;

/// An item's position in the scan order: the hash of its name.
pub(crate) fn position_of(name: &[u8]) -> u32 {
    let mut mix = Mix::new(ORDER_SEED);
    mix.bytes(name);
    (mix.finish() >> 32) as u32
}

/// A page under construction.
pub(crate) struct Page<T> {
    from: u32,
    count: usize,
    offered: usize,
    bytes: usize,
    /// A max-heap of the lowest positions. The lowest evicted position is where the page ends.
    lowest: BinaryHeap<(u32, usize, T)>,
    cut: Option<u32>,
}

impl<T: Ord> Page<T> {
    /// Starts a page of about `count` items at position `from` or later.
    pub(crate) fn new(from: u32, count: usize) -> Page<T> {
        Page { from, count, offered: 0, bytes: 0, lowest: BinaryHeap::new(), cut: None }
    }

    /// Counts a row that was read but is not an item.
    pub(crate) fn pass(&mut self) {
        self.offered += 1;
    }

    /// Offers an item, with its position and its size in the reply.
    pub(crate) fn offer(&mut self, position: u32, bytes: usize, item: T) {
        self.offered += 1;
        if position < self.from || self.cut.is_some_and(|cut| position >= cut) {
            return;
        }
        self.lowest.push((position, bytes, item));
        self.bytes += bytes;
        let capacity = self.count.max(PAGE_ITEMS_MIN).max(self.offered / PASSES_MAX);
        // Items of one position stay together, even if they are more than a page.
        while (self.lowest.len() > capacity || self.bytes > PAGE_BYTES_MAX) && self.is_parted() {
            let top = self.lowest.peek().map_or(0, |(position, ..)| *position);
            self.cut = Some(top);
            while self.lowest.peek().is_some_and(|(position, ..)| *position >= top) {
                self.bytes -= self.lowest.pop().map_or(0, |(_, bytes, _)| bytes);
            }
        }
    }

    /// Whether the scan still makes progress if the highest position is evicted.
    fn is_parted(&self) -> bool {
        let top = self.lowest.peek().map_or(self.from, |(position, ..)| *position);
        top > self.from && self.lowest.iter().any(|(position, ..)| *position < top)
    }

    /// The number of rows read for this page.
    pub(crate) fn offered(&self) -> usize {
        self.offered
    }

    /// Returns the items and the start of the next page; `None` after the last page.
    pub(crate) fn finish(self) -> (Vec<T>, Option<u32>) {
        (self.lowest.into_iter().map(|(.., item)| item).collect(), self.cut)
    }
}

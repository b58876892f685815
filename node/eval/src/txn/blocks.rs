//! RocksDB can seek to a sort key but not to a rank, so `ZRANGE` or `LINDEX` would have to scan
//! every entry before the one that it wants. This module maintains block counts over the order
//! index, in the manner of an indexable skip list, and `ranks` reads them.
//!
//! In this example, a sorted set has 3,000 entries. A to E are the sort keys that start a block.
//! Each block is one row, which stores the count shown; the ranks are not stored.
//!
//! ```text
//! level 2                      [B 1100            ][D 1200            ]
//! level 1            [A 400   ][B 600   ][C 500   ][D 750   ][E 450   ]
//! rank     0         300       700       1300      1800      2550      3000
//!
//! ZRANGE z 1000 1000 searches backwards from the key's element count:
//! level 2  D starts at 3000 - 1200 = 1800, too high; B at 1800 - 1100 = 700, so descend into B
//! level 1  C starts at 1800 -  500 = 1300, too high; B at 1300 -  600 = 700, so descend into B
//! entries  seek to B, skip 1000 - 700 = 300 entries, and return the next one
//! ```
//!
//! Entries are grouped into blocks, and blocks into larger blocks. A hash of an entry's sort key
//! decides whether it starts a block, so no rebalancing is needed: one entry in 512 starts a block,
//! and one in 512 of those starts a block of the next level. Entries before the first block of a
//! level belong to none, which is why the search goes backwards.
//!
//! A block's row counts all its entries, including those of a deleted key that are not
//! garbage-collected yet. From format level 5 it also counts those that are visible under the key
//! tombstone that its last writer saw. A writer that sees another one starts again from zero. So
//! this count never exceeds the true one, nor the sum of the counts in the level below.

use super::mix::Mix;
use super::order::{is_hidden, order_of};
use super::{Key, Txn, corrupt};
use bytes::Bytes;
use flotilla_model::keys::order::{OrderOf, Span};
use flotilla_model::{BlockCount, Floor, Parts, Type, keys};
use flotilla_topology::features::Feature;
use flotilla_topology::stamp::Stamp;
use std::io;
use std::ops::{Add, Range};

/// Levels of blocks.
pub(super) const LEVELS: u8 = 2;
/// The zero bits of the hash, per level, with which an entry starts a block. Fewer in tests, whose
/// collections are small.
const LEVEL_BITS: u32 = if cfg!(test) { 2 } else { 9 };
/// The seed of the hash. Stored block boundaries depend on it.
const SEED: u64 = 0x5241_4E4B;

/// The highest level on which this sort key starts a block; 0 if it starts none.
pub(super) fn depth(place: &[u8]) -> u8 {
    let mut mix = Mix::new(SEED);
    mix.bytes(place);
    ((mix.finish().trailing_zeros() / LEVEL_BITS) as u8).min(LEVELS)
}

/// A number of entries, and how many of them are known to be visible.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Tally {
    pub(super) all: u64,
    pub(super) visible: u64,
}

impl Add for Tally {
    type Output = Tally;

    fn add(self, other: Tally) -> Tally {
        Tally { all: self.all + other.all, visible: self.visible + other.visible }
    }
}

/// The order index of a key, and the key tombstone under which its entries count as visible.
#[derive(Clone, Copy)]
pub(super) struct Index<'k> {
    pub(super) order: OrderOf<'k>,
    pub(super) floor: Floor,
}

impl Index<'_> {
    fn tally(self, count: BlockCount) -> Tally {
        Tally { all: count.entries(), visible: count.visible(self.floor) }
    }

    /// One entry with this timestamp.
    fn entry(self, stamp: Stamp) -> Tally {
        Tally { all: 1, visible: u64::from(!self.floor.hides(stamp)) }
    }

    /// Whether no count changes when an entry gets another timestamp. An earlier one may be hidden
    /// by the tombstone that a block has counted for.
    fn counts_alike(self, old: Stamp, new: Stamp) -> bool {
        self.entry(old) == self.entry(new) && old <= new
    }
}

/// An entry's sort key and timestamp.
pub(super) type Stamped<'p> = (&'p Bytes, Stamp);

/// A sort key, and the timestamps of its entry before and after a change, where it has one.
pub(super) struct Restamp<'p> {
    pub(super) place: &'p Bytes,
    pub(super) old: Option<Stamp>,
    pub(super) new: Option<Stamp>,
}

/// A block's row key and counts.
type Block = (Bytes, BlockCount);

impl Txn<'_> {
    /// The index of a key, as a write counts it.
    pub(super) fn index_to_write<'k>(&self, key: &'k Key, ty: Type) -> Index<'k> {
        let floor = if self.policy.allows(Feature::FastTrims) { key.floor } else { Floor::NONE };
        Index { order: order_of(key, ty), floor }
    }

    /// The first sort key and the counts of each block that starts in a span. Level 0 has entries.
    pub(super) fn blocks(
        &self,
        index: Index<'_>,
        level: u8,
        span: &Span,
        reverse: bool,
    ) -> impl Iterator<Item = io::Result<(Bytes, Tally)>> {
        let (all, part) = (index.order.rows(level, &Span::ALL), index.order.rows(level, span));
        let (prefix, unstamped) = (all.start.len(), self.context.synced.unstamped());
        self.view.scan_part(all, part, reverse).map(move |row| {
            let (mut row, value) = row?;
            let tally = match level {
                0 => {
                    let hidden =
                        !index.floor.is_none() && is_hidden(&value, index.floor, unstamped);
                    Tally { all: 1, visible: u64::from(!hidden) }
                }
                _ => index.tally(BlockCount::decode(&value).map_err(corrupt)?),
            };
            bytes::Buf::advance(&mut row, prefix);
            Ok((row, tally))
        })
    }

    /// Updates the block counts after an entry was inserted.
    pub(super) fn enter(
        &mut self,
        index: Index<'_>,
        (place, stamp): Stamped<'_>,
    ) -> io::Result<()> {
        let depth = depth(place);
        for level in 1..=LEVELS {
            let (row, mut own) = (index.order.at(level, place), Tally::default());
            if level <= depth {
                own = self.count_new_block(index, level, place)?;
                let count = BlockCount::new(own.all, own.visible, index.floor);
                self.put_row(row.clone(), count.encode(), Parts::NONE);
            }
            match self.block_before(&index.order.rows(level, &Span::ALL), row)? {
                Some(block) => self.resize(index, block, index.entry(stamp), own),
                None if level > depth => break, // higher levels have none either
                None => {}
            }
        }
        Ok(())
    }

    /// Updates the block counts after an entry was removed.
    pub(super) fn leave(
        &mut self,
        index: Index<'_>,
        (place, stamp): Stamped<'_>,
    ) -> io::Result<()> {
        let depth = depth(place);
        for level in 1..=LEVELS {
            let (row, mut own) = (index.order.at(level, place), Tally::default());
            if level <= depth {
                if let Some(value) = self.view.get(&row)? {
                    own = index.tally(BlockCount::decode(&value).map_err(corrupt)?);
                }
                self.drop_row(row.clone());
            }
            match self.block_before(&index.order.rows(level, &Span::ALL), row)? {
                Some(block) => self.resize(index, block, own, index.entry(stamp)),
                None if level > depth => break,
                None => {}
            }
        }
        Ok(())
    }

    /// Updates the block counts after an entry has changed its timestamp, or has moved between two
    /// sort keys that start no block.
    pub(super) fn shift(
        &mut self,
        index: Index<'_>,
        from: Stamped<'_>,
        to: Stamped<'_>,
    ) -> io::Result<()> {
        let (none, taken, given) = (Tally::default(), index.entry(from.1), index.entry(to.1));
        if from.0 == to.0 && index.counts_alike(from.1, to.1) {
            return Ok(());
        }
        let mut ends = [(from.0, none, taken), (to.0, given, none)];
        ends.sort_by(|one, other| one.0.cmp(other.0));
        let [low, high] = ends;
        let behind_high = keys::behind(high.0);
        for level in 1..=LEVELS {
            let all = index.order.rows(level, &Span::ALL);
            let Some(block) = self.block_before(&all, index.order.at(level, &behind_high))? else {
                break;
            };
            if block.0[all.start.len()..] > low.0[..] {
                self.resize(index, block, high.1, high.2);
                if let Some(block) = self.block_before(&all, index.order.at(level, low.0))? {
                    self.resize(index, block, low.1, low.2);
                }
            } else if taken == given && resized(index, block.1, none, none) == block.1 {
                break; // the blocks above this one stay as they are too
            } else {
                self.resize(index, block, given, taken);
            }
        }
        Ok(())
    }

    /// Updates the block counts after changes at ascending sort keys that start no block.
    pub(super) fn recount_blocks<'p>(
        &mut self,
        index: Index<'_>,
        changes: impl Iterator<Item = Restamp<'p>>,
    ) -> io::Result<()> {
        let counts = |it: &Restamp<'_>| {
            it.old.zip(it.new).is_none_or(|(old, new)| !index.counts_alike(old, new))
        };
        let changes: Vec<_> = changes.filter(counts).collect();
        let add = |sum: Tally, stamp: Stamp| sum + index.entry(stamp);
        for level in 1..=LEVELS {
            let (all, mut rest) = (index.order.rows(level, &Span::ALL), &changes[..]);
            while let Some(last) = rest.last()
                && let Some(block) = self.block_before(&all, index.order.at(level, last.place))?
            {
                let first = &block.0[all.start.len()..];
                let within;
                (rest, within) = rest.split_at(rest.partition_point(|it| it.place[..] < *first));
                let given = within.iter().filter_map(|it| it.new).fold(Tally::default(), add);
                let taken = within.iter().filter_map(|it| it.old).fold(Tally::default(), add);
                self.resize(index, block, given, taken);
            }
        }
        Ok(())
    }

    /// Updates the blocks after the entries in a span at an end of the index were removed.
    pub(super) fn trim_blocks(&mut self, index: Index<'_>, span: &Span) -> io::Result<()> {
        for level in 1..=LEVELS {
            let (all, removed) =
                (index.order.rows(level, &Span::ALL), index.order.rows(level, span));
            let last = self.block_before(&all, removed.start.clone())?;
            if self.view.scan(removed.clone(), false).next().transpose()?.is_some() {
                self.view.delete_range(removed);
            }
            if let Some((row, _)) = last {
                let left = self.count_new_block(index, level, &row.slice(all.start.len()..))?;
                let count = BlockCount::new(left.all, left.visible, index.floor);
                self.put_row(row, count.encode(), Parts::NONE);
            }
        }
        Ok(())
    }

    /// Sums the level below, from `place` to the start of the next block.
    fn count_new_block(&self, index: Index<'_>, level: u8, place: &Bytes) -> io::Result<Tally> {
        let mut sum = Tally::default();
        for part in self.blocks(index, level - 1, &Span { start: place.clone(), end: None }, false)
        {
            let (first, tally) = part?;
            if depth(&first) >= level && first != place {
                break;
            }
            sum = sum + tally;
        }
        Ok(sum)
    }

    /// The last block before a row key, among `all` rows of its level.
    fn block_before(&self, all: &Range<Bytes>, row: Bytes) -> io::Result<Option<Block>> {
        let last = self.view.scan_part(all.clone(), all.start.clone()..row, true).next();
        let decode = |(row, value): (Bytes, Bytes)| Ok((row, BlockCount::decode(&value)?));
        last.transpose()?.map(decode).transpose().map_err(corrupt)
    }

    fn resize(&mut self, index: Index<'_>, (row, old): Block, given: Tally, taken: Tally) {
        let new = resized(index, old, given, taken);
        if new != old {
            self.put_row(row, new.encode(), Parts::NONE);
        }
    }
}

fn resized(index: Index<'_>, old: BlockCount, given: Tally, taken: Tally) -> BlockCount {
    let Tally { all, visible } = index.tally(old) + given;
    BlockCount::new(
        all.saturating_sub(taken.all),
        visible.saturating_sub(taken.visible),
        index.floor,
    )
}

//! Rank queries on the order index without reading all preceding entries, in the manner of an
//! indexable skip list.
//!
//! Entries are grouped into blocks, and blocks into larger blocks. A hash of an entry's sort key
//! decides whether it starts a block, so no rebalancing is needed: one entry in 512 starts a block,
//! and one in 512 of those starts a block of the next level. A block's row holds its entry count;
//! entries before the first block are counted by reading them. A rank query therefore reads a few
//! hundred rows per level.
//!
//! Blocks count rows, including those of a deleted key that are not garbage-collected yet. While
//! such rows exist, ranks are found by a linear scan. The sum of all blocks detects this case: it
//! equals the number of visible elements only if no row is hidden, but for those of split scores.

use super::mix::Mix;
use super::order::{Entry, order_of};
use super::{Key, Txn, corrupt};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_model::keys::order::{OrderOf, Span};
use flotilla_model::{Parts, keys};
use std::io;
use std::ops::Range;

/// Levels of blocks.
pub(super) const LEVELS: u8 = 2;
/// The zero bits of the hash, per level, with which an entry starts a block. Fewer in tests, whose
/// collections are small.
const LEVEL_BITS: u32 = if cfg!(test) { 2 } else { 9 };
/// Up to this many entries are scanned linearly.
const FEW: u64 = if cfg!(test) { 4 } else { 512 };
/// The seed of the hash. Stored block boundaries depend on it.
const SEED: u64 = 0x5241_4E4B;
/// A command searches for this many blocks before it caches any, which costs a second scan.
const SEARCHES_BEFORE_CACHING: usize = if cfg!(test) { 2 } else { 16 };
/// The most blocks that a command caches.
const CACHED_BLOCKS_MAX: usize = 32;

/// The highest level on which this sort key starts a block; 0 if it starts none.
fn depth(place: &[u8]) -> u8 {
    let mut mix = Mix::new(SEED);
    mix.bytes(place);
    ((mix.finish().trailing_zeros() / LEVEL_BITS) as u8).min(LEVELS)
}

fn decode(value: &[u8]) -> Result<u64, DecodeError> {
    let mut input = Decoder::new(value);
    let entries = input.varint()?;
    input.finish()?;
    Ok(entries)
}

/// A block's first sort key and its number of entries.
type Block = (Bytes, u64);

/// The blocks that a command has found, so that adjacent entries cost no further scan.
#[derive(Default)]
pub(super) struct BlockCache {
    searches: usize,
    blocks: Vec<CachedBlock>,
}

struct CachedBlock {
    /// From the block's row to that of the next block.
    rows: Range<Bytes>,
    /// False for the range before a level's first block.
    has_row: bool,
}

impl BlockCache {
    /// Must be called when a block may have appeared. A deleted block is noticed when it is read.
    pub(super) fn clear(&mut self) {
        self.blocks.clear();
    }
}

impl Txn<'_> {
    fn blocks(
        &self,
        order: OrderOf<'_>,
        level: u8,
        span: &Span,
        reverse: bool,
    ) -> impl Iterator<Item = io::Result<Block>> {
        let prefix = order.prefix(level);
        let (all, part) = (order.rows(level, &Span::ALL), order.rows(level, span));
        self.view.scan_part(all, part, reverse).map(move |row| {
            let (row, value) = row?;
            Ok((row.slice(prefix..), decode(&value).map_err(corrupt)?))
        })
    }

    fn put_block(&mut self, order: OrderOf<'_>, level: u8, place: &[u8], entries: u64) {
        let mut value = Encoder::with_capacity(4);
        value.put_varint(entries);
        self.put_row(order.at(level, place), value.into_bytes(), Parts::NONE);
    }

    /// Updates the block counts after an entry was inserted.
    pub(crate) fn enter(&mut self, order: OrderOf<'_>, place: &Bytes) -> io::Result<()> {
        let depth = depth(place);
        for level in 1..=LEVELS {
            let mut own = 0;
            if level <= depth {
                let after = Span { start: keys::behind(place), end: None };
                let end = self.first_block(order, level, &after)?;
                own = self.entries(order, level - 1, &Span { start: place.clone(), end })?;
                self.put_block(order, level, place, own);
                self.block_cache.clear();
            }
            if !self.resize_before(order, level, place, (1, own))? && level > depth {
                break;
            }
        }
        Ok(())
    }

    /// Updates the block counts after an entry was removed.
    pub(crate) fn leave(&mut self, order: OrderOf<'_>, place: &Bytes) -> io::Result<()> {
        let depth = depth(place);
        for level in 1..=LEVELS {
            let mut own = 0;
            if level <= depth {
                let row = order.at(level, place);
                own = self.view.get(&row)?.map_or(Ok(0), |row| decode(&row)).map_err(corrupt)?;
                self.drop_row(row);
            }
            if !self.resize_before(order, level, place, (own, 1))? && level > depth {
                break;
            }
        }
        Ok(())
    }

    /// Adds `given` to and subtracts `taken` from the count of the last block that starts before
    /// `place`. Returns false if there is no such block; higher levels then have none either.
    fn resize_before(
        &mut self,
        order: OrderOf<'_>,
        level: u8,
        place: &Bytes,
        (given, taken): (u64, u64),
    ) -> io::Result<bool> {
        let last = self.block_before(order, level, place)?;
        if let Some((first, many)) = &last {
            self.put_block(order, level, first, (many + given).saturating_sub(taken));
        }
        Ok(last.is_some())
    }

    /// The last block that starts before `place`.
    fn block_before(
        &mut self,
        order: OrderOf<'_>,
        level: u8,
        place: &Bytes,
    ) -> io::Result<Option<Block>> {
        let row = order.at(level, place);
        let covers = |block: &CachedBlock| block.rows.start < row && row < block.rows.end;
        if let Some(index) = self.block_cache.blocks.iter().position(covers) {
            let CachedBlock { rows, has_row: true } = &self.block_cache.blocks[index] else {
                return Ok(None);
            };
            if let Some(value) = self.view.get(&rows.start)? {
                let first = rows.start.slice(row.len() - place.len()..);
                return Ok(Some((first, decode(&value).map_err(corrupt)?)));
            }
            self.block_cache.blocks.swap_remove(index);
        }
        let before = Span::before(place.clone());
        let last = self.blocks(order, level, &before, true).next().transpose()?;
        self.block_cache.searches += 1;
        if self.block_cache.searches > SEARCHES_BEFORE_CACHING
            && self.block_cache.blocks.len() < CACHED_BLOCKS_MAX
        {
            let start = last.as_ref().map_or_else(Bytes::new, |(first, _)| first.clone());
            let end = self.first_block(order, level, &Span { start: place.clone(), end: None })?;
            let rows = order.rows(level, &Span { start, end });
            self.block_cache.blocks.push(CachedBlock { rows, has_row: last.is_some() });
        }
        Ok(last)
    }

    fn first_block(&self, order: OrderOf<'_>, level: u8, span: &Span) -> io::Result<Option<Bytes>> {
        let first = self.blocks(order, level, span, false).next().transpose()?;
        Ok(first.map(|(first, _)| first))
    }

    /// How many entries, visible or not, are in a span, counted with blocks up to a level.
    fn entries(&self, order: OrderOf<'_>, level: u8, span: &Span) -> io::Result<u64> {
        if level == 0 {
            let (all, part) = (order.rows(0, &Span::ALL), order.rows(0, span));
            let mut rows = self.view.scan_part(all, part, false);
            return rows.try_fold(0, |count, row| row.map(|_| count + 1));
        }
        let (mut whole, mut first, mut last) = (0, None, None::<Block>);
        for block in self.blocks(order, level, span, false) {
            let block = block?;
            first.get_or_insert_with(|| block.0.clone());
            whole += last.replace(block).map_or(0, |(_, many)| many);
        }
        let (Some(first), Some((last, many))) = (first, last) else {
            return self.entries(order, level - 1, span);
        };
        let head = Span { start: span.start.clone(), end: Some(first) };
        let tail = match &span.end {
            None => many,
            end => self.entries(order, level - 1, &Span { start: last, end: end.clone() })?,
        };
        Ok(self.entries(order, level - 1, &head)? + whole + tail)
    }

    /// Locates a rank: returns the sort key to scan from, and the number of entries to skip.
    fn walk_to(&self, order: OrderOf<'_>, rank: u64) -> io::Result<(Bytes, u64)> {
        let (mut span, mut left) = (Span::ALL, rank);
        for level in (1..=LEVELS).rev() {
            let Some(first) = self.first_block(order, level, &span)? else { continue };
            let head = Span { start: span.start.clone(), end: Some(first.clone()) };
            let before = self.entries(order, level - 1, &head)?;
            if left < before {
                span = head;
                continue;
            }
            left -= before;
            span.start = first;
            for block in self.blocks(order, level, &span.clone(), false) {
                let (first, many) = block?;
                span.start = first;
                if left < many {
                    break;
                }
                left -= many;
            }
        }
        Ok((span.start, left))
    }

    /// The number of visible elements, if the block counts are usable. `None` if the index has
    /// hidden rows, or is so small that a linear scan is as fast.
    fn counted(&self, key: &Key, order: OrderOf<'_>) -> io::Result<Option<u64>> {
        let visible = self.count(key)?;
        let all = visible > FEW
            && self.entries(order, LEVELS, &Span::ALL)? == visible
            && self.split_scores(key, &Span::ALL)?.is_empty();
        Ok(all.then_some(visible))
    }

    /// How many visible elements of a visible key are in a span.
    pub(crate) fn count_in(&self, key: &Key, span: &Span) -> io::Result<u64> {
        let Some(ty) = key.ty else { return Ok(0) };
        let order = order_of(key, ty);
        if self.counted(key, order)?.is_some() {
            return self.entries(order, LEVELS, span);
        }
        self.in_order(key, span, false).try_fold(0, |count, entry| entry.map(|_| count + 1))
    }

    /// The visible elements of a visible key, starting at `rank`. With `reverse`, ranks count from
    /// the end.
    pub(crate) fn in_order_from(
        &self,
        key: &Key,
        rank: u64,
        reverse: bool,
    ) -> io::Result<impl Iterator<Item = io::Result<Entry>>> {
        let (mut span, mut over) = (Span::ALL, rank);
        let order = key.ty.map(|ty| order_of(key, ty));
        if let Some(order) = order.filter(|_| rank > FEW)
            && let Some(count) = self.counted(key, order)?
        {
            if rank >= count {
                span = Span::before(Bytes::new()); // nothing
            } else if reverse {
                let (start, left) = self.walk_to(order, count - 1 - rank)?;
                let rest = Span { start, end: None };
                let there = self.in_order(key, &rest, false).nth(left as usize).transpose()?;
                span =
                    Span::before(there.map_or_else(Bytes::new, |entry| keys::behind(&entry.place)));
                over = 0;
            } else {
                (span.start, over) = self.walk_to(order, rank)?;
            }
        } else if let Some(count) = key.head.known_count(self.context.now_ms)
            && rank > FEW.max(count / 2)
        {
            // Without block counts, walk from the nearer end.
            let steps = usize::try_from(count.saturating_sub(rank)).unwrap_or(usize::MAX);
            let mut walk = self.in_order(key, &Span::ALL, !reverse).take(steps);
            let there: Option<Entry> = walk.try_fold(None, |_, entry| entry.map(Some))?;
            span = match there {
                None => Span::before(Bytes::new()),
                Some(entry) if reverse => Span::before(keys::behind(&entry.place)),
                Some(entry) => Span { start: entry.place, end: None },
            };
            over = 0;
        }
        let over = usize::try_from(over).unwrap_or(usize::MAX);
        Ok(self.in_order(key, &span, reverse).skip(over))
    }

    /// The visible elements of a visible key in a span, skipping the first `over`.
    pub(crate) fn in_span_from<'t>(
        &'t self,
        key: &'t Key,
        span: &Span,
        over: usize,
        reverse: bool,
    ) -> io::Result<Box<dyn Iterator<Item = io::Result<Entry>> + 't>> {
        let order = key.ty.map(|ty| order_of(key, ty));
        if let Some(order) = order.filter(|_| over as u64 > FEW)
            && self.counted(key, order)?.is_some()
        {
            let beside = match (reverse, &span.end) {
                (true, Some(end)) => Some(Span { start: end.clone(), end: None }),
                (true, None) => None,
                (false, _) => Some(Span::before(span.start.clone())),
            };
            let beside = beside.map_or(Ok(0), |span| self.entries(order, LEVELS, &span))?;
            let among = self.entries(order, LEVELS, span)?;
            let left = usize::try_from(among).unwrap_or(usize::MAX).saturating_sub(over);
            let rank = beside.saturating_add(over as u64);
            return Ok(Box::new(self.in_order_from(key, rank, reverse)?.take(left)));
        }
        Ok(Box::new(self.in_order(key, span, reverse).skip(over)))
    }
}

//! Rank queries on the order index, which read a few hundred rows per level of `blocks`.
//!
//! A key without a tombstone has no hidden rows, so its block counts are right as they are.
//! Otherwise they are summed first, and used if the sum is the number of visible elements: counts
//! that are never too high, or never too low, are then all exact. If not, ranks are found by a
//! linear scan.

use super::blocks::{Index, LEVELS, Tally, depth};
use super::order::{Entry, order_of};
use super::{Key, Txn};
use bytes::Bytes;
use flotilla_model::keys::order::Span;
use flotilla_model::{Floor, Type, keys};
use std::io;

/// Up to this many entries are scanned linearly.
const FEW: u64 = if cfg!(test) { 4 } else { 512 };

/// An index whose blocks have the exact numbers of visible entries.
#[derive(Clone, Copy)]
struct Counted<'k> {
    index: Index<'k>,
    /// The number of visible elements.
    total: u64,
}

/// As [`Iterator::skip`], but keeps the errors among the skipped items.
pub(crate) fn skip_ok<T>(
    items: impl Iterator<Item = io::Result<T>>,
    many: usize,
) -> impl Iterator<Item = io::Result<T>> {
    items.enumerate().filter_map(move |(at, item)| (at >= many || item.is_err()).then_some(item))
}

impl Txn<'_> {
    /// Counts the entries in a span. It reads each level up to the start of a larger block, and
    /// descends again into the block that the span ends in.
    fn tally(&self, index: Index<'_>, span: &Span) -> io::Result<Tally> {
        let (mut sum, mut rest, mut level, mut top) = (Tally::default(), span.clone(), 0, LEVELS);
        loop {
            let (mut last, mut larger) = (None::<(Bytes, Tally)>, None);
            for block in self.blocks(index, level, &rest, false) {
                let block = block?;
                sum = sum + last.take().map_or_else(Tally::default, |(_, tally)| tally);
                if level < top && depth(&block.0) > level {
                    larger = Some(block.0);
                    break;
                }
                last = Some(block);
            }
            match (larger, last) {
                (Some(first), _) => (rest.start, level) = (first, level + 1),
                (None, Some((first, _))) if level > 0 && rest.end.is_some() => {
                    (rest.start, level, top) = (first, level - 1, level - 1);
                }
                (None, last) => return Ok(last.map_or(sum, |(_, tally)| sum + tally)),
            }
        }
    }

    /// How many visible entries are in a span. The entries before a place are counted from the
    /// other side, which needs no descent.
    fn entries(&self, Counted { index, total }: Counted<'_>, span: &Span) -> io::Result<u64> {
        match &span.end {
            None if span.start.is_empty() => Ok(total),
            Some(end) if span.start.is_empty() => {
                let rest = self.tally(index, &Span { start: end.clone(), end: None })?;
                Ok(total.saturating_sub(rest.visible))
            }
            _ => Ok(self.tally(index, span)?.visible),
        }
    }

    /// Locates a rank, which counts from the end with `reverse`. Returns the span to scan in that
    /// direction, which stops where `limit` does, and the number of entries to skip.
    fn locate(
        &self,
        counted: Counted<'_>,
        rank: u64,
        reverse: bool,
        limit: Span,
    ) -> io::Result<(Span, u64)> {
        let Some(from_end) = counted.total.checked_sub(rank.saturating_add(1)) else {
            return Ok((Span::before(Bytes::new()), 0)); // nothing
        };
        let rank = if reverse { from_end } else { rank };
        // The span that has the rank, and its ranks. No row counts the entries before the first
        // block, so the search goes backwards.
        let (mut span, mut ranks) = (Span::ALL, 0..counted.total);
        for level in (1..=LEVELS).rev() {
            for block in self.blocks(counted.index, level, &span.clone(), true) {
                let (first, tally) = block?;
                let before = ranks.end.saturating_sub(tally.visible);
                if before <= rank {
                    (span.start, ranks.start) = (first, before);
                    break;
                }
                (span.end, ranks.end) = (Some(first), before);
            }
        }
        Ok(match reverse {
            true => (Span { start: limit.start, ..span }, ranks.end - 1 - rank),
            false => (Span { end: limit.end, ..span }, rank - ranks.start),
        })
    }

    /// The key's index, if its block counts are exact and a linear scan would be slower.
    fn counted<'k>(&self, key: &'k Key) -> io::Result<Option<Counted<'k>>> {
        let Some(ty @ (Type::List | Type::SortedSet)) = key.ty else { return Ok(None) };
        let total = self.count(key)?;
        if total <= FEW {
            return Ok(None);
        }
        let mut index = Index { order: order_of(key, ty), floor: key.floor };
        if !key.floor.is_none() {
            // A split score is an element whose entry is hidden, so it makes `visible` fall short.
            let Tally { all, visible } = self.tally(index, &Span::ALL)?;
            if visible != total {
                if all != total || !self.split_scores(key, &Span::ALL)?.is_empty() {
                    return Ok(None);
                }
                index.floor = Floor::NONE;
            }
        }
        Ok(Some(Counted { index, total }))
    }

    /// Whether ranks in a visible key are found without a long scan.
    pub(crate) fn has_quick_ranks(&self, key: &Key) -> io::Result<bool> {
        Ok(self.count(key)? <= FEW || self.counted(key)?.is_some())
    }

    /// How many visible elements of a visible key are in a span.
    pub(crate) fn count_in(&self, key: &Key, span: &Span) -> io::Result<u64> {
        match self.counted(key)? {
            Some(counted) => self.entries(counted, span),
            None => self.in_order(key, span, false).try_fold(0, |count, it| it.map(|_| count + 1)),
        }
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
        if rank > FEW
            && let Some(counted) = self.counted(key)?
        {
            (span, over) = self.locate(counted, rank, reverse, span)?;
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
        Ok(skip_ok(self.in_order(key, &span, reverse), over))
    }

    /// The visible elements of a visible key in a span, skipping the first `over`.
    pub(crate) fn in_span_from<'t>(
        &'t self,
        key: &'t Key,
        span: &Span,
        mut over: usize,
        reverse: bool,
    ) -> io::Result<Box<dyn Iterator<Item = io::Result<Entry>> + 't>> {
        let mut span = span.clone();
        if over as u64 > FEW
            && let Some(counted) = self.counted(key)?
        {
            let beside = match (reverse, &span.end) {
                (true, Some(end)) => Some(Span { start: end.clone(), end: None }),
                (true, None) => None,
                (false, _) => Some(Span::before(span.start.clone())),
            };
            let beside = beside.map_or(Ok(0), |span| self.entries(counted, &span))?;
            let found = self.locate(counted, beside.saturating_add(over as u64), reverse, span)?;
            (span, over) = (found.0, found.1 as usize);
        }
        Ok(Box::new(skip_ok(self.in_order(key, &span, reverse), over)))
    }
}

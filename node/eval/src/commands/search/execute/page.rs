//! Finds the first matches of a search by reading rows in the order of the reply.
//!
//! Each run contributes its own first matches, and `Hits` merges them. A hash can have several
//! entries in a run, and is taken only at the one with its present sort term.

use super::{BYTES_PER_WORK, SEEK_WORK, Searcher};
use crate::commands::search::cursor::term_end;
use crate::commands::search::hits::Hit;
use crate::commands::search::order::{Order, Run, Shape};
use crate::commands::shared::args::Stop;
use crate::txn::corrupt;
use bytes::Bytes;
use flotilla_model::index::Document;
use flotilla_model::keys;
use std::ops::Range;

/// The work that a run may take for each match that it yields.
const WORK_PER_MATCH: usize = 128;

/// How the reading of a run ended.
enum Walk {
    /// All its rows were read.
    Exhausted,
    /// This row held the last wanted match.
    Filled(Bytes),
    /// It has too few matches to be worth reading.
    Abandoned,
}

impl Searcher<'_> {
    /// The first matches, or `None` if they are too rare among the rows of `order`.
    pub(super) fn page(mut self, order: &Order) -> Result<Option<Vec<Hit>>, Stop> {
        if self.search.wanted() == 0 {
            return Ok(Some(Vec::new()));
        }
        self.offer_deferred()?;
        self.offer_oversized()?;
        let enough = self.total + self.search.wanted() as u64;
        for (runs, reverse) in [(&order.by_term, self.search.descending), (&order.by_key, false)] {
            let wanted = enough.saturating_sub(self.total);
            if wanted == 0 {
                break;
            }
            for run in runs {
                if matches!(self.take_first(run, reverse, wanted)?, Walk::Abandoned) {
                    return Ok(None);
                }
            }
        }
        Ok(Some(self.hits.finish()))
    }

    fn take_first(&mut self, run: &Run, reverse: bool, wanted: u64) -> Result<Walk, Stop> {
        let ranges = run.ranges.iter().cloned();
        if !reverse {
            return self.walk(run, ranges, false, wanted);
        }
        match self.walk(run, ranges.rev(), true, wanted)? {
            // Ties are in ascending key order, so the last term is also read from its other end.
            Walk::Filled(last) => {
                let start = last.slice(..term_end(&last, run.prefix.len())?);
                self.walk(run, std::iter::once(start..last), false, wanted)
            }
            other => Ok(other),
        }
    }

    /// Takes up to `wanted` matches, which must not be 0, from some ranges of a run.
    fn walk(
        &mut self,
        run: &Run,
        ranges: impl Iterator<Item = Range<Bytes>>,
        reverse: bool,
        wanted: u64,
    ) -> Result<Walk, Stop> {
        let (txn, enough) = (self.txn, self.total + wanted);
        // A full search would have to read all rows of an exact run too.
        let mut budget = self.work + if run.is_exact { self.state.documents as usize } else { 0 };
        for range in ranges {
            self.spend(SEEK_WORK)?;
            budget += SEEK_WORK;
            for row in txn.view.scan_part(keys::of_kind(run.prefix[0]), range, reverse) {
                let (row, value) = row?;
                if self.is_over(budget) {
                    return Ok(Walk::Abandoned);
                }
                let Some(hit) = self.match_row(run, &row, &value)? else { continue };
                self.count(Some(hit))?;
                if self.total == enough {
                    return Ok(Walk::Filled(row));
                }
                budget += WORK_PER_MATCH;
            }
        }
        Ok(Walk::Exhausted)
    }

    /// The hash of a row, if it matches and this row is its place in the order.
    fn match_row(&mut self, run: &Run, row: &Bytes, value: &Bytes) -> Result<Option<Hit>, Stop> {
        self.spend(1 + value.len() / BYTES_PER_WORK)?;
        let start = run.prefix.len();
        let (term, key) = match run.shape {
            Shape::Documents | Shape::Keys => (None, row.slice(start..)),
            Shape::Numbers | Shape::Tags => {
                let end = term_end(row, start)?;
                (Some(row.slice(start..end)), row.slice(end..))
            }
        };
        if !self.admit(&key, false)? {
            return Ok(None);
        }
        let hit = if run.shape == Shape::Documents {
            self.match_document(key, &Document::decode(value).map_err(corrupt)?)?
        } else if !value.is_empty() {
            self.match_hash(key)?
        } else if run.is_exact && (run.shape == Shape::Numbers || self.sort_by.is_none()) {
            Some(Hit::new(key, term.clone()))
        } else {
            self.match_stored(key)?
        };
        Ok(hit.filter(|hit| hit.sort_term == term))
    }
}

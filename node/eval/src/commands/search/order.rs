//! Chooses the index rows that hold a search's matches in the order of its reply.
//!
//! `SORTBY` takes the page from a sorted list if the query is `*`, ranges of the sort field, one
//! tag, or one tag and such ranges. With a tag, both fields must be among the first five, and a
//! `TAG` to sort by must be the later one. Other queries add a point read per match. Sorting `*` by
//! a `NOINDEX` field reads every hash.

use super::filter::{Condition, Filter};
use bytes::Bytes;
use flotilla_model::index::rows::{self, List};
use flotilla_model::index::term::successor;
use flotilla_model::index::{Index, Kind};
use std::ops::Range;

/// What the rows of a run are, and what follows their prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    /// Documents: a key.
    Documents,
    /// Entries: a key.
    Keys,
    /// Entries: the number to sort by, and a key.
    Numbers,
    /// Entries: a tag and a key. A hash is sorted by the smallest of its tags.
    Tags,
}

/// Ascending ranges of rows with a common prefix.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) shape: Shape,
    pub(super) prefix: Bytes,
    pub(super) ranges: Vec<Range<Bytes>>,
    /// Whether each row proves that its hash matches the query, unless it is volatile.
    pub(super) is_exact: bool,
}

impl Run {
    /// The rows under `prefix`; with `within`, those whose next term meets that condition.
    fn new(shape: Shape, prefix: Bytes, within: Option<&Condition>, is_exact: bool) -> Run {
        let row = |term: &[u8]| Bytes::from([&prefix[..], term].concat());
        let ranges = match within {
            Some(within) => within.spans.iter().map(|it| row(&it.start)..row(&it.end)).collect(),
            None => std::iter::once(prefix.clone()..successor(&prefix)).collect(),
        };
        Run { shape, prefix, ranges, is_exact }
    }
}

/// The runs that hold all matches except oversized and deferred hashes.
#[derive(Debug)]
pub(super) struct Order {
    /// For the matches that have a sort term. No hash is in two of these.
    pub(super) by_term: Vec<Run>,
    /// For the other matches, which come last. No hash is in two of these.
    pub(super) by_key: Vec<Run>,
}

impl Order {
    /// `None` if the attribute to sort by has no entries.
    pub(super) fn of(filter: &Filter, index: &Index, sort_by: Option<usize>) -> Option<Order> {
        let Some(position) = sort_by else {
            return Some(Order { by_term: Vec::new(), by_key: by_key(filter, index) });
        };
        let attribute = index.definition.attributes.get(position).filter(|it| it.searchable)?;
        let shape = if attribute.kind == Kind::Numeric { Shape::Numbers } else { Shape::Tags };
        let (sort_by, conjuncts) = (u8::try_from(position).ok()?, filter.conjuncts());
        // A condition on tags does not bound the smallest tag.
        let mut conditions = conjuncts.iter().filter_map(Filter::as_condition);
        let range = conditions.find(|it| it.attribute == sort_by && it.is_numeric);
        let others = conjuncts.len() - usize::from(range.is_some());
        let run = |list: List, terms: &[&[u8]]| {
            Run::new(shape, list.row(index.id, terms), range, others == terms.len())
        };
        let pairs = index.definition.pairs();
        let paired = match required_terms(filter).find(|it| pairs.contains(&(it.0, sort_by))) {
            Some((first, term)) => run(List::Pair(first, sort_by), &[term]),
            None => run(List::Single(sort_by), &[]),
        };
        Some(Order {
            by_term: vec![paired, run(List::Unpaired(sort_by), &[])],
            by_key: if range.is_some() { Vec::new() } else { by_key(filter, index) },
        })
    }

    /// Whether the main run is sorted by term and holds only matches.
    pub(super) fn sorts_matches(&self) -> bool {
        self.by_term.first().is_some_and(|run| run.is_exact)
    }
}

fn by_key(filter: &Filter, index: &Index) -> Vec<Run> {
    let operands = filter.conjuncts().len();
    let Some((attribute, term)) = required_terms(filter).next() else {
        let prefix = rows::documents(index.id).start;
        return vec![Run::new(Shape::Documents, prefix, None, operands == 0)];
    };
    let run = |list: List| Run::new(Shape::Keys, list.row(index.id, &[term]), None, operands == 1);
    vec![run(List::Single(attribute)), run(List::Unpaired(attribute))]
}

/// The terms that every match has, each after its attribute.
fn required_terms(filter: &Filter) -> impl Iterator<Item = (u8, &[u8])> {
    let conditions = filter.conjuncts().iter().filter_map(Filter::as_condition);
    conditions.filter_map(|condition| match &condition.spans[..] {
        [span] if span.is_single => Some((condition.attribute, &span.start[..])),
        _ => None,
    })
}

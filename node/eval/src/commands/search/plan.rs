//! Chooses the lists of entries from which a search can take its candidates.
//!
//! A [`Source`] yields every hash that matches, and maybe others. A query can have several, and
//! there are no statistics to tell which is the shortest, so `execute` reads them in turns.
//!
//! Each field has a sorted list, and so has each pair among the first five. A search reads:
//! * for one field, or a tag and another tag or a range among the first five: the matches;
//! * for two ranges, or a tag prefix and another field, among those: the matches, and up to 12
//!   entries and a seek for each distinct value in the range or under the prefix (of two ranges, in
//!   the one with fewer);
//! * for more fields, or later ones: the shortest list that applies, and a point read for each of
//!   its entries;
//! * for a union: the sum of its branches;
//! * for negations alone: every hash of the index;
//! * for `*`: the page, or every hash if the user's key patterns do not cover the index's prefixes.

use super::filter::{Condition, Filter};
use flotilla_model::index::Definition;
use flotilla_model::index::rows::List;
use flotilla_model::index::term::Span;

/// Sources of one query. Reading them in turns costs this many times the shortest one at most.
const SOURCES_MAX: usize = 12;
/// Conditions of a conjunction that are considered as sources.
const CONDITIONS_MAX: usize = 16;

/// The entries of one list whose terms are in given spans.
#[derive(Debug, Clone, Copy)]
pub(super) struct Scan<'f> {
    pub(super) list: List,
    pub(super) first: &'f Span,
    /// The spans of the second term, in a list of pairs.
    pub(super) second: Option<&'f [Span]>,
    /// Whether each entry proves that its hash matches the whole query, unless it is volatile.
    pub(super) is_exact: bool,
}

/// Which hashes a source can yield more than once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Repeats {
    Never,
    /// A volatile hash can have several numbers in one attribute.
    Volatile,
    Any,
}

/// The union of some scans.
#[derive(Debug)]
pub(super) struct Source<'f> {
    pub(super) scans: Vec<Scan<'f>>,
    pub(super) repeats: Repeats,
}

/// The sources of a filter. None if it does not narrow the search, as a negation does not.
pub(super) fn sources<'f>(filter: &'f Filter, definition: &Definition) -> Vec<Source<'f>> {
    of_conjunction(filter, &definition.pairs(), true)
}

/// `is_sufficient`: a hash that matches `filter` matches the whole query.
fn of_conjunction<'f>(
    filter: &'f Filter,
    pairs: &[(u8, u8)],
    is_sufficient: bool,
) -> Vec<Source<'f>> {
    let conjuncts = filter.conjuncts();
    let decides = |operands: usize| is_sufficient && conjuncts.len() == operands;
    let conditions = conjuncts.iter().filter_map(Filter::as_condition);
    let conditions: Vec<&Condition> = conditions.take(CONDITIONS_MAX).collect();
    let (mut sources, mut is_paired) = (Vec::new(), vec![false; conditions.len()]);
    for (one, first) in conditions.iter().enumerate() {
        for (other, second) in conditions.iter().enumerate() {
            if pairs.contains(&(first.attribute, second.attribute)) && sources.len() < SOURCES_MAX {
                sources.push(of_pair(first, second, decides(2)));
                // Under few first terms, a pair is never longer than either condition alone.
                is_paired[one] = true;
                is_paired[other] |= first.spans.iter().all(|span| span.is_single);
            }
        }
    }
    let unpaired = conditions.iter().zip(is_paired).filter(|(_, is_paired)| !is_paired);
    sources.extend(unpaired.map(|(condition, _)| of_condition(condition, decides(1))));
    for conjunct in conjuncts {
        if let Filter::Or(branches) = conjunct {
            sources.extend(of_union(branches, pairs, decides(1)));
        }
    }
    sources.truncate(SOURCES_MAX);
    sources
}

fn of_union<'f>(
    branches: &'f [Filter],
    pairs: &[(u8, u8)],
    is_sufficient: bool,
) -> Option<Source<'f>> {
    let mut scans = Vec::new();
    for branch in branches {
        scans.extend(of_conjunction(branch, pairs, is_sufficient).into_iter().next()?.scans);
    }
    Some(Source { scans, repeats: Repeats::Any })
}

fn of_condition(condition: &Condition, is_exact: bool) -> Source<'_> {
    let lists = [List::Single, List::Unpaired].map(|list| list(condition.attribute));
    let scans = lists.into_iter().flat_map(|list| {
        condition.spans.iter().map(move |first| Scan { list, first, second: None, is_exact })
    });
    Source { scans: scans.collect(), repeats: repeats(condition) }
}

fn of_pair<'f>(one: &'f Condition, other: &'f Condition, is_exact: bool) -> Source<'f> {
    let (pair, unpaired) =
        (List::Pair(one.attribute, other.attribute), List::Unpaired(one.attribute));
    let scans = one.spans.iter().flat_map(|first| {
        [
            Scan { list: pair, first, second: Some(&other.spans), is_exact },
            Scan { list: unpaired, first, second: None, is_exact: false },
        ]
    });
    let scans = if other.spans.is_empty() { Vec::new() } else { scans.collect() };
    Source { scans, repeats: repeats(one).max(repeats(other)) }
}

fn repeats(condition: &Condition) -> Repeats {
    match &condition.spans[..] {
        [span] if span.is_single => Repeats::Never,
        _ if condition.is_numeric => Repeats::Volatile,
        _ => Repeats::Any,
    }
}

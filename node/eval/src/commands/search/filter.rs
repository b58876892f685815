//! A query that is bound to the attributes of an index, and its evaluation on a hash's terms.

use super::join;
use super::query::{Query, Tag, Test};
use super::sigma;
use super::words::{error, quoted};
use bytes::Bytes;
use flotilla_model::index::term::{self, Span};
use flotilla_model::index::{Definition, Kind};
use flotilla_protocol::resp::Reply;

/// Holds if an attribute has a term in one of the spans.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Condition {
    pub(super) attribute: u8,
    pub(super) is_numeric: bool,
    /// Sorted and disjoint.
    pub(super) spans: Vec<Span>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Filter {
    /// No operand is an `And` itself. Without operands, every hash matches.
    And(Vec<Filter>),
    Or(Vec<Filter>),
    Not(Box<Filter>),
    Condition(Condition),
}

impl Condition {
    pub(super) fn accepts(&self, term: &[u8]) -> bool {
        term::locate(&self.spans, term).is_ok()
    }
}

impl Filter {
    /// Looks up the attributes of a query. The error is the reply to the search.
    pub(super) fn bind(query: &Query, definition: &Definition) -> Result<Filter, Reply> {
        let bind = |query| Filter::bind(query, definition);
        Ok(match query {
            Query::All => Filter::And(Vec::new()),
            Query::And(queries) => join::all(queries.iter().map(bind).collect::<Result<_, _>>()?),
            Query::Or(queries) => join::any(queries.iter().map(bind).collect::<Result<_, _>>()?),
            Query::Not(query) => Filter::Not(Box::new(bind(query)?)),
            Query::Field { name, offset, test } => {
                Filter::Condition(condition(definition, name, test).map_err(|reason| {
                    let place =
                        offset.map_or("in FILTER".to_owned(), |at| format!("at offset {at}"));
                    error(format!("field {} {place} {reason}", quoted(name)))
                })?)
            }
        })
    }

    pub(super) fn as_condition(&self) -> Option<&Condition> {
        match self {
            Filter::Condition(condition) => Some(condition),
            _ => None,
        }
    }

    /// The operands that must all hold.
    pub(super) fn conjuncts(&self) -> &[Filter] {
        match self {
            Filter::And(all) => all,
            other => std::slice::from_ref(other),
        }
    }

    /// Whether a hash matches, given a function that tests one condition on it.
    pub(super) fn matches(&self, holds: &dyn Fn(&Condition) -> bool) -> bool {
        match self {
            Filter::And(all) => all.iter().all(|filter| filter.matches(holds)),
            Filter::Or(any) => any.iter().any(|filter| filter.matches(holds)),
            Filter::Not(filter) => !filter.matches(holds),
            Filter::Condition(condition) => holds(condition),
        }
    }

    /// All its conditions.
    pub(super) fn conditions(&self) -> Vec<&Condition> {
        match self {
            Filter::And(all) | Filter::Or(all) => all.iter().flat_map(Filter::conditions).collect(),
            Filter::Not(filter) => filter.conditions(),
            Filter::Condition(condition) => vec![condition],
        }
    }
}

fn spans_of(tag: &Tag, case_sensitive: bool) -> Vec<Span> {
    let others = if case_sensitive { Vec::new() } else { sigma::spellings(&tag.text) };
    let texts = others.iter().map(String::as_bytes).chain([&tag.text[..]]);
    texts.map(|text| Span::of_tag(text, case_sensitive, tag.is_prefix)).collect()
}

fn condition(
    definition: &Definition,
    name: &Bytes,
    test: &Test,
) -> Result<Condition, &'static str> {
    let position = definition.position(name).ok_or("is not in the index's schema")?;
    let attribute = &definition.attributes[usize::from(position)];
    let spans = match (attribute.kind, test) {
        _ if !attribute.searchable => return Err("is NOINDEX, so it can only be sorted by"),
        (Kind::Numeric, Test::Range(min, max)) => Vec::from_iter(Span::of_numbers(*min, *max)),
        (Kind::Tag { case_sensitive, .. }, Test::Tags(tags)) => {
            term::disjoint(tags.iter().flat_map(|tag| spans_of(tag, case_sensitive)).collect())
        }
        (Kind::Numeric, Test::Tags(_)) => return Err("is NUMERIC: write @field:[min max]"),
        (Kind::Tag { .. }, Test::Range(..)) => return Err("is a TAG: write @field:{tag}"),
    };
    Ok(Condition { attribute: position, is_numeric: attribute.kind == Kind::Numeric, spans })
}

//! Builds conjunctions and unions in which conditions on the same attribute are joined, so that a
//! search reads and tests overlapping ranges once.

use super::filter::{Condition, Filter};
use flotilla_model::index::term::{self, Span};
use std::collections::{BTreeMap, BTreeSet};

/// The filter that holds if all operands do.
pub(super) fn all(operands: Vec<Filter>) -> Filter {
    let operands = operands.into_iter().flat_map(into_conjuncts);
    let mut joined: Vec<Filter> = Vec::new();
    // The position in `joined` of each attribute's range.
    let mut ranges: BTreeMap<u8, usize> = BTreeMap::new();
    for operand in join_negations(operands, any) {
        // Not for tags: a hash can meet each condition with another of its tags.
        if let Filter::Condition(next) = &operand
            && next.is_numeric
        {
            let position = *ranges.entry(next.attribute).or_insert(joined.len());
            if let Some(Filter::Condition(first)) = joined.get_mut(position) {
                first.spans = intersection(&first.spans, &next.spans);
                continue;
            }
        }
        joined.push(operand);
    }
    combine(joined, Filter::And)
}

/// The filter that holds if any operand does.
pub(super) fn any(operands: Vec<Filter>) -> Filter {
    let operands = operands.into_iter().flat_map(|operand| match operand {
        Filter::Or(inner) => inner,
        other => vec![other],
    });
    let mut branches = join_negations(operands, all);
    let conditions = branches.iter().flat_map(Filter::conjuncts).filter_map(Filter::as_condition);
    let attributes: BTreeSet<(u8, bool)> =
        conditions.map(|it| (it.attribute, it.is_numeric)).collect();
    for (attribute, is_numeric) in attributes {
        branches = join_branches(branches, attribute, is_numeric);
    }
    combine(branches, Filter::Or)
}

/// Joins the branches of a union that differ only in one condition on this attribute.
fn join_branches(branches: Vec<Filter>, attribute: u8, is_numeric: bool) -> Vec<Filter> {
    let mut joined = Vec::new();
    // By the condition's position and the other operands. The order of operands affects the plan.
    let mut alike: BTreeMap<(usize, Vec<Filter>), Vec<Span>> = BTreeMap::new();
    for branch in branches {
        let found = branch.conjuncts().iter().enumerate().find_map(|(position, operand)| {
            let condition = operand.as_condition().filter(|it| it.attribute == attribute)?;
            Some((position, condition.spans.clone()))
        });
        let Some((position, spans)) = found else {
            joined.push(branch);
            continue;
        };
        let mut others = into_conjuncts(branch);
        others.remove(position);
        alike.entry((position, others)).or_default().extend(spans);
    }
    for ((position, mut operands), spans) in alike {
        let condition = Condition { attribute, is_numeric, spans: term::disjoint(spans) };
        operands.insert(position, Filter::Condition(condition));
        joined.push(combine(operands, Filter::And));
    }
    joined
}

/// Replaces several negations with one by De Morgan's laws. `dual` is the opposite operator.
fn join_negations(
    operands: impl Iterator<Item = Filter>,
    dual: fn(Vec<Filter>) -> Filter,
) -> Vec<Filter> {
    let (mut joined, mut negated) = (Vec::new(), Vec::new());
    for operand in operands {
        match operand {
            Filter::Not(inner) => negated.push(*inner),
            other => joined.push(other),
        }
    }
    if !negated.is_empty() {
        joined.push(Filter::Not(Box::new(combine(negated, dual))));
    }
    joined
}

fn combine(mut operands: Vec<Filter>, operator: fn(Vec<Filter>) -> Filter) -> Filter {
    if operands.len() == 1 { operands.remove(0) } else { operator(operands) }
}

fn into_conjuncts(filter: Filter) -> Vec<Filter> {
    match filter {
        Filter::And(inner) => inner,
        other => vec![other],
    }
}

/// The terms in both lists of sorted, disjoint spans.
fn intersection(mut left: &[Span], mut right: &[Span]) -> Vec<Span> {
    let mut common = Vec::new();
    while let (Some(one), Some(other)) = (left.first(), right.first()) {
        let start = std::cmp::max(&one.start, &other.start);
        let end = std::cmp::min(&one.end, &other.end);
        if start < end {
            let is_single = one.is_single || other.is_single;
            common.push(Span { start: start.clone(), end: end.clone(), is_single });
        }
        if one.end <= other.end {
            left = &left[1..];
        } else {
            right = &right[1..];
        }
    }
    common
}

//! Union, intersection and difference of sorted sets. Members of plain sets have the score 1.

use super::answer;
use super::range::store;
use crate::commands::shared::args::{CommandResult, Stop, integer, is};
use crate::commands::shared::collection::Budget;
use crate::commands::shared::doubles;
use crate::commands::shared::set_algebra::{Algebra, Streams};
use crate::commands::shared::stepwise;
use crate::txn::order::Entry;
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_model::types::sorted_set::{place_of, score_of, value_of};
use flotilla_protocol::resp::Reply;

/// How a member's scores from several keys are combined.
#[derive(Debug, Clone, Copy)]
enum Aggregate {
    Sum,
    Min,
    Max,
}

impl Aggregate {
    /// The score of a member, given [`Streams::found`].
    fn score(self, found: &[(usize, Bytes)], weights: &[f64]) -> f64 {
        let scores = found.iter().map(|(place, value)| {
            let score = score_of(value).unwrap_or(1.0) * weights[*place];
            if score.is_nan() { 0.0 } else { score }
        });
        scores.reduce(|a, b| self.of(a, b)).unwrap_or(0.0)
    }

    fn of(self, a: f64, b: f64) -> f64 {
        match self {
            // As in Redis, the sum of opposite infinities is 0.
            Aggregate::Sum => Some(a + b).filter(|sum| !sum.is_nan()).unwrap_or(0.0),
            Aggregate::Min => a.min(b),
            Aggregate::Max => a.max(b),
        }
    }
}

/// The parsed keys and options.
struct Query {
    keys: Vec<Key>,
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
    /// For ZINTERCARD; 0 is no limit.
    limit: i64,
}

/// Which options a command takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Takes {
    Scores,
    Nothing,
    Limit,
}

impl Query {
    /// Reads the number of keys, the keys and the options.
    fn parse(
        txn: &mut Txn<'_>,
        args: &[Bytes],
        algebra: Algebra,
        takes: Takes,
        name: &str,
    ) -> Result<Query, Stop> {
        let number = integer(&args[0])?;
        if number < 1 {
            let line = format!("ERR at least 1 input key is needed for '{name}' command");
            return Err(Stop::error(line));
        }
        let number = usize::try_from(number).ok().filter(|number| *number < args.len());
        let (names, options) = args[1..].split_at(number.ok_or_else(Stop::syntax)?);
        let keys = names.iter().map(|name| load_any(txn, name)).collect::<Result<Vec<_>, _>>()?;
        let weights = vec![1.0; keys.len()];
        let mut query =
            Query { keys, weights, aggregate: Aggregate::Sum, with_scores: false, limit: 0 };
        query.options(options, algebra, takes)?;
        Ok(query)
    }

    fn options(
        &mut self,
        mut options: &[Bytes],
        algebra: Algebra,
        takes: Takes,
    ) -> Result<(), Stop> {
        let weighs = algebra != Algebra::Diff && takes != Takes::Limit;
        while let [option, rest @ ..] = options {
            options = rest;
            if weighs && is(option, "WEIGHTS") && rest.len() >= self.keys.len() {
                let (weights, rest) = rest.split_at(self.keys.len());
                let error = || Stop::error("ERR weight value is not a float".to_owned());
                let weights = weights.iter().map(|weight| doubles::score(weight).ok_or_else(error));
                self.weights = weights.collect::<Result<_, _>>()?;
                options = rest;
            } else if let (true, [how, rest @ ..]) = (weighs && is(option, "AGGREGATE"), rest) {
                self.aggregate = match () {
                    () if is(how, "SUM") => Aggregate::Sum,
                    () if is(how, "MIN") => Aggregate::Min,
                    () if is(how, "MAX") => Aggregate::Max,
                    () => return Err(Stop::syntax()),
                };
                options = rest;
            } else if takes == Takes::Scores && is(option, "WITHSCORES") {
                self.with_scores = true;
            } else if let (true, [limit, rest @ ..]) =
                (takes == Takes::Limit && is(option, "LIMIT"), rest)
            {
                let error = || Stop::error("ERR LIMIT can't be negative".to_owned());
                let limit = integer(limit).ok().filter(|limit| *limit >= 0);
                self.limit = limit.ok_or_else(error)?;
                options = rest;
            } else {
                return Err(Stop::syntax());
            }
        }
        Ok(())
    }

    /// The members of the result, by name.
    fn members(
        &self,
        txn: &Txn<'_>,
        algebra: Algebra,
        mut budget: Budget,
    ) -> Result<Vec<(Bytes, f64)>, Stop> {
        let mut streams = Streams::new(txn, &self.keys, algebra)?;
        let mut members = Vec::new();
        while let Some(name) = streams.step()? {
            budget.take(name.len() + size_of::<Reply>())?;
            let score = self.aggregate.score(streams.found(), &self.weights);
            members.push((name, score));
        }
        Ok(members)
    }
}

/// Loads a key that is a set, a sorted set or missing.
fn load_any(txn: &mut Txn<'_>, name: &Bytes) -> Result<Key, Stop> {
    let key = txn.load(name)?;
    match key.ty {
        None | Some(Type::Set | Type::SortedSet) => Ok(key),
        Some(_) => Err(Stop::wrong_type()),
    }
}

/// ZUNION, ZINTER and ZDIFF.
pub(crate) fn combine(
    txn: &mut Txn<'_>,
    args: &[Bytes],
    algebra: Algebra,
    name: &str,
) -> CommandResult {
    let query = Query::parse(txn, &args[1..], algebra, Takes::Scores, name)?;
    let members = query.members(txn, algebra, Budget::reply())?;
    let entry = |(name, score): (Bytes, f64)| Entry { place: place_of(score, &name), score };
    let mut entries: Vec<Entry> = members.into_iter().map(entry).collect();
    entries.sort_by(|a, b| a.place.cmp(&b.place));
    Ok(answer(entries, query.with_scores))
}

/// ZUNIONSTORE, ZINTERSTORE and ZDIFFSTORE: the target first.
pub(crate) fn combine_store(
    txn: &mut Txn<'_>,
    args: &[Bytes],
    algebra: Algebra,
    name: &str,
) -> CommandResult {
    let query = Query::parse(txn, &args[2..], algebra, Takes::Nothing, name)?;
    let target = txn.load(&args[1])?;
    if !stepwise::reads_much(txn, &query.keys, algebra) {
        match query.members(txn, algebra, Budget::inline(txn, &target)) {
            Err(Stop::Reply(_)) if txn.takes_steps() => {}
            members => return store(txn, target, members?),
        }
    }
    let Query { keys, weights, aggregate, .. } = query;
    let recipe =
        stepwise::combining(algebra, move |found| value_of(aggregate.score(found, &weights)));
    stepwise::store(txn, (target, Type::SortedSet), &keys, recipe)
}

pub(crate) fn zintercard(txn: &mut Txn<'_>, args: &[Bytes], name: &str) -> CommandResult {
    let query = Query::parse(txn, &args[1..], Algebra::Inter, Takes::Limit, name)?;
    let mut streams = Streams::new(txn, &query.keys, Algebra::Inter)?;
    let mut found = 0;
    while (query.limit == 0 || found < query.limit) && streams.step()?.is_some() {
        found += 1;
    }
    Ok(Reply::Int(found))
}

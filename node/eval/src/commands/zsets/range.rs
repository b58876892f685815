//! Commands on a range of members, by rank, by score or lexicographically.

use super::bounds::{Names, Scores, Section, places, ranks};
use super::{answer, by_name, load, load_to_write};
use crate::commands::shared::args::{CommandResult, Stop, integer, is};
use crate::commands::shared::collection::{self, Budget};
use crate::commands::shared::stepwise::{self, Walk};
use crate::txn::order::Entry;
use crate::txn::plan::{Order, Recipe};
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_model::keys::order::Span;
use flotilla_model::staged::Change;
use flotilla_model::types::sorted_set::{place_of, value_of};
use flotilla_protocol::resp::Reply;
use std::io;

/// The offset and count of a range without LIMIT.
const NO_LIMIT: (u64, u64) = (0, u64::MAX);

/// The kind of a range's bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum By {
    Rank,
    Score,
    Name,
}

/// The syntax of one of the range commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// ZRANGE and ZRANGESTORE: options select the kind of bounds and the direction.
    Any,
    /// An older command, whose name fixes both.
    Old { by: By, reverse: bool },
}

impl Source {
    pub(crate) const REV_RANGE: Source = Source::Old { by: By::Rank, reverse: true };
    pub(crate) const BY_SCORE: Source = Source::Old { by: By::Score, reverse: false };
    pub(crate) const REV_BY_SCORE: Source = Source::Old { by: By::Score, reverse: true };
    pub(crate) const BY_NAME: Source = Source::Old { by: By::Name, reverse: false };
    pub(crate) const REV_BY_NAME: Source = Source::Old { by: By::Name, reverse: true };
}

/// The two parsed bounds of a range.
#[derive(Debug, Clone)]
enum Ends {
    Ranks(i64, i64),
    Scores(Scores),
    Names(Names),
}

impl Ends {
    fn parse(by: By, first: &Bytes, last: &Bytes) -> Result<Ends, Stop> {
        Ok(match by {
            By::Rank => {
                let (start, stop) = ranks(first, last)?;
                Ends::Ranks(start, stop)
            }
            By::Score => Ends::Scores(Scores::parse(first, last)?),
            By::Name => Ends::Names(Names::parse(first, last)?),
        })
    }
}

/// A range as a command asks for it.
struct Range {
    ends: Ends,
    reverse: bool,
    /// LIMIT: the offset and the count. A negative count means no limit.
    limit: (i64, i64),
    with_scores: bool,
}

impl Range {
    /// Parses the bounds and the options after them.
    fn parse(args: &[Bytes], source: Source, stores: bool) -> Result<Range, Stop> {
        let (mut by, mut reverse) = match source {
            Source::Any => (None, false),
            Source::Old { by, reverse } => (Some(by), reverse),
        };
        let (mut limit, mut with_scores) = (None, false);
        let mut options = &args[2..];
        while let [option, rest @ ..] = options {
            options = rest;
            if !stores && is(option, "WITHSCORES") {
                with_scores = true;
            } else if let (true, [offset, count, rest @ ..]) = (is(option, "LIMIT"), rest) {
                limit = Some((integer(offset)?, integer(count)?));
                options = rest;
            } else if source == Source::Any && !reverse && is(option, "REV") {
                reverse = true;
            } else if source == Source::Any && by.is_none() && is(option, "BYSCORE") {
                by = Some(By::Score);
            } else if source == Source::Any && by.is_none() && is(option, "BYLEX") {
                by = Some(By::Name);
            } else {
                return Err(Stop::syntax());
            }
        }
        let by = by.unwrap_or(By::Rank);
        let error = |line: &str| Err(Stop::error(line.to_owned()));
        // As in Redis, a LIMIT with the count -1 is accepted for ranks too.
        if limit.is_some_and(|(_, count)| count != -1) && by == By::Rank {
            return error(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            );
        }
        if with_scores && by == By::Name {
            return error("ERR syntax error, WITHSCORES not supported in combination with BYLEX");
        }
        let (first, last) = match reverse && by != By::Rank {
            true => (&args[1], &args[0]),
            false => (&args[0], &args[1]),
        };
        let ends = Ends::parse(by, first, last)?;
        Ok(Range { ends, reverse, limit: limit.unwrap_or((0, -1)), with_scores })
    }

    /// Makes a change for each member in the range, in steps.
    fn recipe(
        &self,
        txn: &Txn<'_>,
        key: &Key,
        change: fn(&Txn<'_>, &Key, &Entry) -> io::Result<Change>,
    ) -> io::Result<Recipe> {
        let (mut section, (offset, count)) = match &self.ends {
            Ends::Ranks(start, stop) => {
                let count = txn.count(key)?;
                let mut ranks = places(*start, *stop, count);
                if self.reverse {
                    ranks = count - ranks.end..count - ranks.start;
                }
                (Section::of_span(stepwise::span_of_ranks(txn, key, ranks)?), (0, -1))
            }
            Ends::Scores(scores) => (Section::of_scores(*scores), self.limit),
            Ends::Names(names) => (Section::of_names(txn, key, names.clone())?, self.limit),
        };
        let [mut skipped, mut most] =
            [offset, count].map(|it: i64| u64::try_from(it).unwrap_or(u64::MAX));
        if (skipped, most) != NO_LIMIT && section.is_whole_span() && txn.has_quick_ranks(key)? {
            let below = txn.count_in(key, &Span::before(section.span.start.clone()))?;
            let all = section.count(txn, key)?;
            let (from, to) = (skipped.min(all), skipped.saturating_add(most).min(all));
            let (from, to) = if self.reverse { (all - to, all - from) } else { (from, to) };
            section =
                Section::of_span(stepwise::span_of_ranks(txn, key, below + from..below + to)?);
            (skipped, most) = NO_LIMIT;
        }
        let walk = Walk { spans: vec![section.span.clone()], reverse: self.reverse, skipped, most };
        let span = section.span.clone();
        let select = move |txn: &Txn<'_>, key: &Key, entry: Entry| {
            section.has(&entry.member()).then(|| change(txn, key, &entry)).transpose()
        };
        let select_one = select.clone();
        let producer = walk.producing(move |txn, key, entry, _| select(txn, key, entry));
        if (skipped, most) != NO_LIMIT {
            // A member's change depends on the members before it.
            return Ok(producer.into());
        }
        Ok(stepwise::revisable(producer, (Order::Score, span), move |txn, keys, member| {
            let Some(score) = txn.score(&keys[0], member)? else { return Ok(None) };
            select_one(txn, &keys[0], Entry { place: place_of(score, member), score })
        }))
    }

    /// The members in the range.
    fn members(&self, txn: &Txn<'_>, key: &Key, mut budget: Budget) -> Result<Vec<Entry>, Stop> {
        if key.ty.is_none() {
            return Ok(Vec::new());
        }
        let mut members = Vec::new();
        let mut take = |entries: &mut dyn Iterator<Item = io::Result<Entry>>| {
            for entry in entries {
                let entry = entry?;
                budget.take(entry.place.len() + size_of::<Reply>())?;
                members.push(entry);
            }
            Ok::<(), Stop>(())
        };
        let (offset, count) = self.limit;
        let at_most = usize::try_from(count).unwrap_or(usize::MAX);
        // As in Redis, a negative offset gives an empty result.
        let over = usize::try_from(offset).unwrap_or(usize::MAX);
        match &self.ends {
            Ends::Ranks(start, stop) => {
                let places = places(*start, *stop, txn.count(key)?);
                let many = (places.end - places.start) as usize;
                take(&mut txn.in_order_from(key, places.start, self.reverse)?.take(many))?;
            }
            Ends::Scores(scores) => {
                let section = Section::of_scores(*scores);
                take(&mut section.members_from(txn, key, over, self.reverse)?.take(at_most))?;
            }
            Ends::Names(names) => {
                let section = Section::of_names(txn, key, names.clone())?;
                take(&mut section.members_from(txn, key, over, self.reverse)?.take(at_most))?;
            }
        }
        Ok(members)
    }
}

/// ZRANGE and its older forms.
pub(crate) fn range(txn: &mut Txn<'_>, args: &[Bytes], source: Source) -> CommandResult {
    let range = Range::parse(&args[2..], source, false)?;
    let key = load(txn, &args[1])?;
    Ok(answer(range.members(txn, &key, Budget::reply())?, range.with_scores))
}

/// ZRANGESTORE: the target first, then the source.
pub(crate) fn zrange_store(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let range = Range::parse(&args[3..], Source::Any, true)?;
    let source = load(txn, &args[2])?;
    let target = txn.load(&args[1])?;
    let members = match range.members(txn, &source, Budget::inline(txn, &target)) {
        Err(Stop::Reply(_)) if txn.takes_steps() => {
            let recipe = range.recipe(txn, &source, |_, _, entry| {
                Ok(Change::write(entry.member(), value_of(entry.score), 0))
            })?;
            return stepwise::store(txn, (target, Type::SortedSet), &[source], recipe);
        }
        members => members?,
    };
    store(txn, target, members.into_iter().map(|entry| (entry.member(), entry.score)).collect())
}

/// Overwrites a key with these members. Replies with their number.
pub(crate) fn store(txn: &mut Txn<'_>, target: Key, members: Vec<(Bytes, f64)>) -> CommandResult {
    let elements = members.into_iter().map(|(member, score)| (member, value_of(score)));
    collection::store(txn, target, Type::SortedSet, elements.collect())
}

pub(crate) fn zcount(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let section = Section::of_scores(Scores::parse(&args[2], &args[3])?);
    let key = load(txn, &args[1])?;
    Ok(Reply::Int(section.count(txn, &key)? as i64))
}

pub(crate) fn zlexcount(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let names = Names::parse(&args[2], &args[3])?;
    let key = load(txn, &args[1])?;
    Ok(Reply::Int(Section::of_names(txn, &key, names)?.count(txn, &key)? as i64))
}

/// ZREMRANGEBYRANK, ZREMRANGEBYSCORE and ZREMRANGEBYLEX.
pub(crate) fn rem_range(txn: &mut Txn<'_>, args: &[Bytes], by: By) -> CommandResult {
    let ends = Ends::parse(by, &args[2], &args[3])?;
    let range = Range { ends, reverse: false, limit: (0, -1), with_scores: false };
    let mut key = load_to_write(txn, &args[1])?;
    let members = match range.members(txn, &key, Budget::inline(txn, &key)) {
        Err(Stop::Reply(_)) if txn.takes_steps() => {
            let mut recipe = range.recipe(txn, &key, removal)?;
            if let Ends::Scores(scores) = range.ends
                && let Some(producer) = by_name::removing(txn, &key, Section::of_scores(scores))?
            {
                recipe = recipe.by_name(producer);
            }
            let removed = stepwise::remove(txn, &mut key, Type::SortedSet, recipe)?;
            txn.save(key);
            return Ok(Reply::Int(removed as i64));
        }
        members => members?,
    };
    let members: Vec<Bytes> = members.iter().map(Entry::member).collect();
    Ok(Reply::Int(collection::remove(txn, key, &members)?))
}

fn removal(txn: &Txn<'_>, key: &Key, entry: &Entry) -> io::Result<Change> {
    let member = entry.member();
    let totals = match txn.is_synced() {
        true => txn.element(key, Type::SortedSet, &member)?.sums,
        false => Vec::new(),
    };
    Ok(Change::removal(member, totals))
}

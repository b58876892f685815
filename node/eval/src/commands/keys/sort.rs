//! SORT and SORT_RO.
//!
//! The keys named by BY and GET patterns are read together with the sorted key, so they must be in
//! its group for every possible element. Unless the group has all slots, what precedes a pattern's
//! `*` must therefore fix the key's slot, by a hash tag or a routing prefix.

mod steps;

use crate::commands::shared::args::{CommandResult, ReadBudget, Stop, integer, is};
use crate::commands::shared::collection::{self, Budget};
use crate::commands::shared::doubles;
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_model::types::list::position;
use flotilla_protocol::resp::Reply;
use flotilla_topology::routing::Routing;
use flotilla_topology::slot::{Slot, SlotRange};
use std::cmp::Ordering;

/// The most bytes of elements and sort keys that a command may sort at once, without steps.
const SORT_BYTES_MAX: usize = 32 << 20;

/// A BY or GET pattern, which maps an element to a value.
#[derive(Debug)]
enum Pattern {
    /// The element itself.
    Itself,
    /// No value: the pattern has no `*`.
    Nothing,
    /// The string or hash field under the key that results from replacing `*` by the element.
    Key { before: Bytes, after: Bytes, field: Option<Bytes> },
}

impl Pattern {
    fn parse(text: &Bytes) -> Pattern {
        // Redis searches for `*` and `->` in a C string, so only up to the first NUL.
        let signs = text.split(|byte| *byte == 0).next().unwrap_or_default();
        if signs == b"#" {
            return Pattern::Itself;
        }
        let Some(star) = signs.iter().position(|byte| *byte == b'*') else {
            return Pattern::Nothing;
        };
        let arrow = signs[star + 1..].windows(2).position(|two| two == b"->");
        let arrow = arrow.map(|at| star + 1 + at).filter(|at| at + 2 < signs.len());
        Pattern::Key {
            before: text.slice(..star),
            after: text.slice(star + 1..arrow.unwrap_or(text.len())),
            field: arrow.map(|at| text.slice(at + 2..)),
        }
    }

    /// Refuses a pattern that may name keys outside `only_slot`, if there is such a restriction.
    fn check(self, option: &str, only_slot: Option<(Routing, Slot)>) -> Result<Pattern, Stop> {
        if let (Pattern::Key { before, .. }, Some((routing, slot))) = (&self, only_slot)
            && routing.slot_of_prefix(before) != Some(slot)
        {
            let part = if routing.is_key() { "{hash tag}" } else { "routing prefix" };
            return Err(Stop::error(format!(
                "ERR {option} option of SORT denied when keys formed by the pattern may be in other \
                 slots than the sorted key: put its {part} before the *"
            )));
        }
        Ok(self)
    }

    /// Looks up the pattern's value for an element, if it exists.
    fn find(&self, txn: &Txn<'_>, element: &Bytes) -> Result<Option<Bytes>, Stop> {
        let (before, after, field) = match self {
            Pattern::Itself => return Ok(Some(element.clone())),
            Pattern::Nothing => return Ok(None),
            Pattern::Key { before, after, field } => (before, after, field),
        };
        let key = txn.load(&joined([before, element, after]))?;
        Ok(match field {
            None => txn.string(&key)?,
            Some(field) if key.ty == Some(Type::Hash) => txn.field(&key, field)?,
            Some(_) => None,
        })
    }
}

/// Whether a BY or GET pattern may name keys outside the slot of the sorted key.
pub(crate) fn may_read_other_slots(routing: Routing, args: &[Bytes]) -> bool {
    let [_, key, options @ ..] = args else { return false };
    let is_valid = |only_slot| Query::parse(only_slot, options, true).is_ok();
    !is_valid(Some((routing, routing.slot(key)))) && is_valid(None)
}

fn joined(parts: [&Bytes; 3]) -> Bytes {
    Bytes::from(parts.map(|part| &part[..]).concat())
}

/// The number that an element is sorted by. A missing value counts as 0.
fn score_of(by: Option<Bytes>) -> Result<f64, Stop> {
    let score = by.map_or(Some(0.0), |text| doubles::weight(&text));
    score.ok_or_else(|| Stop::Reply(not_a_number()))
}

fn not_a_number() -> Reply {
    Reply::error("ERR One or more scores can't be converted into double")
}

/// The parsed options of SORT.
#[derive(Debug, Default)]
struct Query {
    descending: bool,
    /// Sort lexicographically instead of numerically.
    alpha: bool,
    start: usize,
    count: Option<usize>,
    by: Option<Pattern>,
    /// Skip sorting, because the BY pattern has no `*`.
    unsorted: bool,
    /// Never empty.
    gets: Vec<Pattern>,
    target: Option<Bytes>,
}

impl Query {
    fn parse(
        only_slot: Option<(Routing, Slot)>,
        mut options: &[Bytes],
        may_store: bool,
    ) -> Result<Query, Stop> {
        let mut query = Query::default();
        while let [word, rest @ ..] = options {
            options = match rest {
                _ if is(word, "ASC") => {
                    query.descending = false;
                    rest
                }
                _ if is(word, "DESC") => {
                    query.descending = true;
                    rest
                }
                _ if is(word, "ALPHA") => {
                    query.alpha = true;
                    rest
                }
                [start, count, rest @ ..] if is(word, "LIMIT") => {
                    let (start, count) = (integer(start)?, integer(count)?);
                    query.start = usize::try_from(start).unwrap_or(0);
                    query.count = usize::try_from(count).ok();
                    rest
                }
                [target, rest @ ..] if may_store && is(word, "STORE") => {
                    query.target = Some(target.clone());
                    rest
                }
                [pattern, rest @ ..] if is(word, "BY") => {
                    let pattern = Pattern::parse(pattern).check("BY", only_slot)?;
                    query.unsorted |= !matches!(pattern, Pattern::Key { .. });
                    query.by = Some(pattern);
                    rest
                }
                [pattern, rest @ ..] if is(word, "GET") => {
                    query.gets.push(Pattern::parse(pattern).check("GET", only_slot)?);
                    rest
                }
                _ => return Err(Stop::syntax()),
            };
        }
        if query.gets.is_empty() {
            query.gets.push(Pattern::Itself);
        }
        Ok(query)
    }

    /// Adjusts the options to the key's type. Lists and sorted sets have an order even if sorting
    /// is skipped; a set has none that could be stored.
    fn settle(&mut self, ty: Type) {
        if self.unsorted && ty == Type::Set && self.target.is_some() {
            (self.unsorted, self.alpha, self.by) = (false, true, None);
        }
    }

    /// The elements that are asked for, in order.
    fn elements(&self, txn: &Txn<'_>, key: &Key) -> Result<Vec<Bytes>, Stop> {
        let Some(ty) = key.ty else { return Ok(Vec::new()) };
        let mut budget = ReadBudget::of("sort", SORT_BYTES_MAX);
        let mut take =
            |element: Bytes| budget.take(element.len() + size_of::<Item>()).map(|()| element);
        if self.unsorted && ty != Type::Set {
            let from = txn.in_order_from(key, self.start as u64, self.descending)?;
            let entries = from.take(self.count.unwrap_or(usize::MAX));
            let elements = entries.map(|entry| {
                let entry = entry?;
                take(match ty {
                    Type::List => txn.field(key, &entry.place)?.unwrap_or_default(),
                    _ => entry.member(),
                })
            });
            return elements.collect();
        }
        let elements = txn.fields(key).map(|element| {
            let (name, value) = element?;
            take(if ty == Type::List { value } else { name })
        });
        let mut elements: Vec<Bytes> = elements.collect::<Result<_, Stop>>()?;
        if !self.unsorted {
            elements = self.sorted(txn, elements, &mut budget)?;
        }
        let some = elements.into_iter().skip(self.start);
        Ok(some.take(self.count.unwrap_or(usize::MAX)).collect())
    }

    fn sorted(
        &self,
        txn: &Txn<'_>,
        elements: Vec<Bytes>,
        budget: &mut ReadBudget,
    ) -> Result<Vec<Bytes>, Stop> {
        let mut items = Vec::with_capacity(elements.len());
        for element in elements {
            let by = match &self.by {
                None => Some(element.clone()),
                Some(pattern) => pattern.find(txn, &element)?,
            };
            let item = if self.alpha {
                let bytes = by.as_ref().filter(|_| self.by.is_some()).map_or(0, Bytes::len);
                budget.take(bytes)?;
                Item { element, score: 0.0, text: by }
            } else {
                Item { element, score: score_of(by)?, text: None }
            };
            items.push(item);
        }
        items.sort_by(|a, b| if self.descending { self.compare(b, a) } else { self.compare(a, b) });
        Ok(items.into_iter().map(|item| item.element).collect())
    }

    fn compare(&self, a: &Item, b: &Item) -> Ordering {
        match self.alpha {
            true => a.text.cmp(&b.text),
            // No score is NaN, and -0 equals 0.
            false => {
                let scores = a.score.partial_cmp(&b.score).unwrap_or(Ordering::Equal);
                scores.then_with(|| a.element.cmp(&b.element))
            }
        }
    }

    /// The output values of the elements, in order.
    fn values(
        &self,
        txn: &Txn<'_>,
        elements: Vec<Bytes>,
        mut budget: Budget,
    ) -> Result<Vec<Option<Bytes>>, Stop> {
        let mut values = Vec::new();
        for element in elements {
            for get in &self.gets {
                let value = get.find(txn, &element)?;
                budget.take(value.as_ref().map_or(0, Bytes::len))?;
                values.push(value);
            }
        }
        Ok(values)
    }
}

/// An element and what it is sorted by.
#[derive(Debug)]
struct Item {
    element: Bytes,
    score: f64,
    /// `None` sorts first.
    text: Option<Bytes>,
}

/// SORT, or SORT_RO if it may not store.
pub(crate) fn sort(txn: &mut Txn<'_>, args: &[Bytes], may_store: bool) -> CommandResult {
    let routing = txn.policy.options.routing;
    let only_slot = (txn.context.slots != SlotRange::ALL).then(|| (routing, txn.slot(&args[1])));
    let mut query = Query::parse(only_slot, &args[2..], may_store)?;
    let key = txn.load(&args[1])?;
    match key.ty {
        None => {}
        Some(ty @ (Type::List | Type::Set | Type::SortedSet)) => query.settle(ty),
        Some(Type::String | Type::Hash | Type::Stream) => return Err(Stop::wrong_type()),
    }
    let Some(target) = &query.target else {
        let values = query.values(txn, query.elements(txn, &key)?, Budget::reply())?;
        return Ok(Reply::Array(values.into_iter().map(Reply::bulk_or_null).collect()));
    };
    let target = txn.load(target)?;
    if steps::reads_much(txn, &key, &query) {
        return steps::store(txn, key, target, query);
    }
    let budget = Budget::inline(txn, &target);
    let values = match query.elements(txn, &key).and_then(|all| query.values(txn, all, budget)) {
        Err(Stop::Reply(error)) if txn.takes_steps() && error != not_a_number() => {
            return steps::store(txn, key, target, query);
        }
        values => values?,
    };
    let place = |index| position::nth(index, txn.own_stamp());
    let elements = (0..).zip(values).map(|(at, value)| (place(at), value.unwrap_or_default()));
    let elements = elements.collect();
    collection::store(txn, target, Type::List, elements)
}

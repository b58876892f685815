//! Executes a search in one group: takes candidates from the index, checks those that their entry
//! does not prove, counts the matches and loads the first ones.
//!
//! A hash that is volatile, oversized or deferred is checked against its own rows, as any read of
//! it would see them. All others are decided by index rows alone.
//!
//! Two shortcuts avoid visiting every match: `page` and `total`. Either may give up, and the full
//! search then runs.

mod page;
mod total;

use super::content::Loader;
use super::cursor::{Candidate, Cursor, Step};
use super::filter::{Condition, Filter};
use super::hits::{Hit, Hits};
use super::options::Search;
use super::order::Order;
use super::plan::{self, Repeats, Source};
use super::words::{error, quoted};
use crate::commands::shared::args::Stop;
use crate::txn::{Txn, corrupt};
use bytes::Bytes;
use flotilla_model::index::rows::{self, List, State};
use flotilla_model::index::{Document, Index, term};
use flotilla_model::{Type, keys};
use flotilla_topology::slot::SlotRange;
use std::collections::HashSet;
use std::ops::Range;

/// The work of one pass of a search in one group, in index entries read: a few seconds.
const WORK_MAX: usize = 16_000_000;
/// A point read and a seek, in the same unit.
const READ_WORK: usize = 8;
const SEEK_WORK: usize = 16;
/// Bytes of a value that take as long to split into terms as an entry takes to read.
const BYTES_PER_WORK: usize = 32;
/// Conditions that take as long to test.
const CONDITIONS_PER_WORK: usize = 8;
/// Bytes of the keys that a search remembers, so as to count none twice.
const KEYS_BYTES_MAX: usize = 96 << 20;
/// What a remembered key takes besides its bytes, about.
const KEY_OVERHEAD_BYTES: usize = 64;
/// Bytes of candidates after which sources are no longer read in turns.
const RACE_BYTES_MAX: usize = 16 << 20;
/// The work of a source in its turn.
const TURN_WORK: usize = 32;
/// The work by which a shortcut may exceed its budget before it gives up.
const SHORTCUT_SLACK_WORK: usize = 512;
/// The work between two checks of the time limit.
const TIME_CHECK_WORK: usize = 256;

/// Returns the number of matches, and the first of them. `may_read` says which keys count.
/// With `WITHOUTCOUNT`, the number may leave out the matches after those.
pub(super) fn search(
    txn: &Txn<'_>,
    (index, state): (&Index, &State),
    search: &Search,
    may_read: Option<&dyn Fn(&Bytes) -> bool>,
    is_late: &dyn Fn() -> bool,
) -> Result<(u64, Vec<Hit>), Stop> {
    let filter = Filter::bind(&search.query, &index.definition).map_err(Stop::Reply)?;
    let sort_by = search.sort_by.as_ref().map(|name| sort_attribute(index, name)).transpose()?;
    let sort_by = sort_by.filter(|_| search.wanted() > 0);
    let searcher = |keeps_hits: bool| Searcher {
        txn,
        index,
        state,
        search,
        conditions: filter.conditions(),
        filter: &filter,
        sort_by: sort_by.filter(|_| keeps_hits),
        may_read,
        is_late,
        seen: HashSet::new(),
        seen_bytes: 0,
        work: 0,
        total: 0,
        keeps_hits,
        hits: Hits::new(search),
    };
    let (total, mut hits) = match shortcut(searcher(true), searcher(false))? {
        Some(found) => found,
        None => searcher(true).visit_all()?,
    };
    // A namespace's only group knows which hits the offset skips.
    let skipped = if txn.context.slots == SlotRange::ALL { search.offset } else { 0 };
    let mut loader = Loader::new(txn, &index.definition, &search.content);
    for hit in hits.iter_mut().skip(skipped) {
        if is_late() {
            return Err(Stop::Reply(search.timed_out()));
        }
        hit.content = loader.load(&hit.key)?;
    }
    Ok((total, hits))
}

/// Finds the page and the total in separate passes, where that is cheaper than a full search.
fn shortcut(pager: Searcher<'_>, counter: Searcher<'_>) -> Result<Option<(u64, Vec<Hit>)>, Stop> {
    let search = pager.search;
    if search.keys.is_some() {
        return Ok(None);
    }
    let Some(order) = Order::of(pager.filter, pager.index, pager.sort_by) else { return Ok(None) };
    if !search.counts_all() {
        return Ok(pager.page(&order)?.map(|hits| (hits.len() as u64, hits)));
    }
    if pager.filter.conjuncts().is_empty() {
        if pager.may_read.is_some() {
            return Ok(None);
        }
        let Some(total) = counter.count_all()? else { return Ok(None) };
        return Ok(pager.page(&order)?.map(|hits| (total, hits)));
    }
    if !order.sorts_matches() {
        return Ok(None);
    }
    let Some(hits) = pager.page(&order)? else { return Ok(None) };
    let has_all = hits.len() < search.wanted();
    let total = if has_all { hits.len() as u64 } else { counter.visit_all()?.0 };
    Ok(Some((total, hits)))
}

fn sort_attribute(index: &Index, name: &[u8]) -> Result<usize, Stop> {
    let definition = &index.definition;
    let position =
        definition.position(name).or_else(|| definition.position(name.strip_prefix(b"@")?));
    let unknown =
        || error(format!("field {} in SORTBY is not in the index's schema", quoted(name)));
    position.map(usize::from).ok_or_else(|| Stop::Reply(unknown()))
}

fn too_expensive() -> Stop {
    Stop::Reply(error("this search has too many candidates in one partition: narrow the query"))
}

/// One pass of a search.
struct Searcher<'a> {
    txn: &'a Txn<'a>,
    index: &'a Index,
    state: &'a State,
    search: &'a Search,
    filter: &'a Filter,
    conditions: Vec<&'a Condition>,
    sort_by: Option<usize>,
    may_read: Option<&'a dyn Fn(&Bytes) -> bool>,
    is_late: &'a dyn Fn() -> bool,
    /// The keys that have been decided and may come up again.
    seen: HashSet<Bytes>,
    seen_bytes: usize,
    work: usize,
    total: u64,
    /// False in a pass that only counts.
    keeps_hits: bool,
    hits: Hits,
}

/// A source, and the candidates that it has yielded so far.
struct Racer<'a> {
    cursor: Cursor<'a>,
    found: Vec<Candidate>,
    has_ended: bool,
}

impl<'a> Searcher<'a> {
    /// The full search: returns the number of matches, and the first of them.
    fn visit_all(mut self) -> Result<(u64, Vec<Hit>), Stop> {
        self.run()?;
        Ok((self.total, self.hits.finish()))
    }

    fn run(&mut self) -> Result<(), Stop> {
        let search = self.search;
        if let Some(keys) = &search.keys {
            let mut covered = keys.iter().filter(|key| self.index.definition.covers(key));
            // The keys of other groups are not found here.
            return covered.try_for_each(|key| self.offer_unindexed(key.clone()));
        }
        self.offer_deferred()?;
        let sources = plan::sources(self.filter, &self.index.definition);
        if sources.is_empty() {
            return self.offer_documents();
        }
        self.offer_oversized()?;
        let Racer { mut cursor, found, .. } = self.race(sources)?;
        let repeats = cursor.repeats;
        found.into_iter().try_for_each(|candidate| self.offer(candidate, repeats))?;
        loop {
            match self.step(&mut cursor)? {
                Step::Found(candidate) => self.offer(candidate, repeats)?,
                Step::Skipped | Step::Sought => {}
                Step::End => return Ok(()),
            }
        }
    }

    fn spend(&mut self, work: usize) -> Result<(), Stop> {
        let checks = self.work / TIME_CHECK_WORK;
        self.work += work;
        if self.work / TIME_CHECK_WORK != checks && (self.is_late)() {
            return Err(Stop::Reply(self.search.timed_out()));
        }
        if self.work <= WORK_MAX { Ok(()) } else { Err(too_expensive()) }
    }

    /// Whether a shortcut must give up. It does so before it reaches a limit that fails the search.
    fn is_over(&self, budget: usize) -> bool {
        self.work > budget.min(WORK_MAX / 2) + SHORTCUT_SLACK_WORK
            || self.seen_bytes > KEYS_BYTES_MAX / 2
    }

    fn step(&mut self, cursor: &mut Cursor<'a>) -> Result<Step, Stop> {
        let step = cursor.step()?;
        self.spend(if matches!(step, Step::Sought) { SEEK_WORK } else { 1 })?;
        Ok(step)
    }

    /// Reads from a source for about `work`, and returns the bytes of what it found.
    fn advance(&mut self, racer: &mut Racer<'a>, work: usize) -> Result<usize, Stop> {
        let (until, mut bytes) = (self.work + work, 0);
        while self.work < until && !racer.has_ended && bytes < RACE_BYTES_MAX {
            match self.step(&mut racer.cursor)? {
                Step::Found(candidate) => {
                    bytes += candidate.key.len() + KEY_OVERHEAD_BYTES;
                    racer.found.push(candidate);
                }
                Step::Skipped | Step::Sought => {}
                Step::End => racer.has_ended = true,
            }
        }
        Ok(bytes)
    }

    /// Reads the sources in turns until one ends, and returns that one.
    fn race(&mut self, sources: Vec<Source<'a>>) -> Result<Racer<'a>, Stop> {
        let (view, index) = (self.txn.view(), self.index.id);
        let racer = |it| Racer {
            cursor: Cursor::new(view, index, it),
            found: Vec::new(),
            has_ended: false,
        };
        let mut racers: Vec<Racer<'a>> = sources.into_iter().map(racer).collect();
        let mut bytes = 0;
        while racers.len() > 1 && bytes < RACE_BYTES_MAX && !racers.iter().any(|it| it.has_ended) {
            for racer in &mut racers {
                bytes += self.advance(racer, TURN_WORK)?;
            }
        }
        racers.sort_by_key(|racer| (!racer.has_ended, racer.found.len()));
        let mut winner = racers.remove(0);
        // Intersects with every other source that ends for less than checking the candidates costs.
        for mut other in racers {
            let unproven = winner.found.iter().filter(|it| !it.is_exact).count();
            self.advance(&mut other, unproven * READ_WORK / 2)?;
            if other.has_ended && unproven > 0 {
                let keys: HashSet<Bytes> = other.found.into_iter().map(|it| it.key).collect();
                winner.found.retain(|candidate| keys.contains(&candidate.key));
            }
        }
        Ok(winner)
    }

    /// Whether a key has yet to be decided. With `remember`, later calls return false for it.
    fn admit(&mut self, key: &Bytes, remember: bool) -> Result<bool, Stop> {
        if self.seen.contains(key) || self.may_read.is_some_and(|may_read| !may_read(key)) {
            return Ok(false);
        }
        if remember {
            self.seen_bytes += key.len() + KEY_OVERHEAD_BYTES;
            if self.seen_bytes > KEYS_BYTES_MAX {
                return Err(too_expensive());
            }
            self.seen.insert(Bytes::copy_from_slice(key));
        }
        Ok(true)
    }

    fn offer(&mut self, candidate: Candidate, repeats: Repeats) -> Result<(), Stop> {
        let Candidate { key, volatile, is_exact } = candidate;
        let may_repeat = repeats == Repeats::Any || (repeats == Repeats::Volatile && volatile);
        if !self.admit(&key, may_repeat)? {
            return Ok(());
        }
        let hit = if volatile {
            self.match_hash(key)?
        } else if is_exact && self.sort_by.is_none() {
            Some(Hit::new(key, None))
        } else {
            self.match_stored(key)?
        };
        self.count(hit)
    }

    fn offer_unindexed(&mut self, key: Bytes) -> Result<(), Stop> {
        let hit = if self.admit(&key, true)? { self.match_hash(key)? } else { None };
        self.count(hit)
    }

    /// Must come first, because the entries and documents of these hashes may be wrong.
    fn offer_deferred(&mut self) -> Result<(), Stop> {
        self.offer_listed(keys::INDEX_DOCUMENT, rows::all_deferred())
    }

    fn offer_oversized(&mut self) -> Result<(), Stop> {
        // Oversized hashes count as volatile.
        if self.state.volatile == 0 {
            return Ok(());
        }
        self.offer_listed(keys::INDEX_ENTRY, List::Oversized.all(self.index.id))
    }

    /// Offers the hashes whose keys follow the start of `range` in its rows.
    fn offer_listed(&mut self, kind: u8, range: Range<Bytes>) -> Result<(), Stop> {
        let (txn, prefix) = (self.txn, range.start.len());
        for row in txn.view.scan_part(keys::of_kind(kind), range, false) {
            let key = row?.0.slice(prefix..);
            self.spend(1)?;
            if self.index.definition.covers(&key) {
                self.offer_unindexed(key)?;
            }
        }
        Ok(())
    }

    /// Offers all documents.
    fn offer_documents(&mut self) -> Result<(), Stop> {
        let (txn, range) = (self.txn, rows::documents(self.index.id));
        let (all, prefix) = (keys::of_kind(keys::INDEX_DOCUMENT), range.start.len());
        for row in txn.view.scan_part(all, range, false) {
            let (row, value) = row?;
            let (key, document) = (row.slice(prefix..), Document::decode(&value).map_err(corrupt)?);
            self.spend(2 + value.len() / BYTES_PER_WORK)?;
            if self.admit(&key, false)? {
                let hit = self.match_document(key, &document)?;
                self.count(hit)?;
            }
        }
        Ok(())
    }

    fn match_stored(&mut self, key: Bytes) -> Result<Option<Hit>, Stop> {
        self.spend(READ_WORK)?;
        match self.txn.stored_document(self.index.id, &key)? {
            Some(document) => self.match_document(key, &document),
            None => Ok(None),
        }
    }

    fn match_document(&mut self, key: Bytes, document: &Document) -> Result<Option<Hit>, Stop> {
        if document.volatile {
            return self.match_hash(key);
        }
        self.spend(self.conditions.len() / CONDITIONS_PER_WORK)?;
        let terms = |attribute: usize| document.terms.get(attribute).into_iter().flatten();
        let holds = |it: &Condition| terms(it.attribute.into()).any(|term| it.accepts(term));
        if !self.filter.matches(&holds) {
            return Ok(None);
        }
        let sort_term = self.sort_by.and_then(|attribute| terms(attribute).next());
        Ok(Some(Hit::new(key, sort_term.map(|term| Bytes::copy_from_slice(term)))))
    }

    fn match_hash(&mut self, name: Bytes) -> Result<Option<Hit>, Stop> {
        self.spend(READ_WORK + self.conditions.len() / CONDITIONS_PER_WORK)?;
        let (txn, attributes) = (self.txn, &self.index.definition.attributes);
        let key = txn.load(&name)?;
        if key.ty != Some(Type::Hash) {
            return Ok(None);
        }
        let mut values: Vec<Option<Bytes>> = vec![None; attributes.len()];
        for (position, attribute) in attributes.iter().enumerate() {
            let tests = self.conditions.iter().filter(|it| usize::from(it.attribute) == position);
            let uses = tests.count() + usize::from(self.sort_by == Some(position));
            if uses > 0 {
                values[position] = txn.field(&key, &attribute.field)?;
                let bytes = values[position].as_ref().map_or(0, Bytes::len);
                self.spend(READ_WORK + uses * (bytes / BYTES_PER_WORK))?;
            }
        }
        let terms = |position: usize| {
            let kind = attributes[position].kind;
            values[position].iter().flat_map(move |value| term::of_value(kind, value))
        };
        let holds = |it: &Condition| terms(it.attribute.into()).any(|term| it.accepts(&term));
        if !self.filter.matches(&holds) {
            return Ok(None);
        }
        let sort_term = self.sort_by.and_then(|position| terms(position).min());
        Ok(Some(Hit::new(name, sort_term)))
    }

    fn count(&mut self, hit: Option<Hit>) -> Result<(), Stop> {
        let Some(hit) = hit else { return Ok(()) };
        self.total += 1;
        if self.keeps_hits { self.hits.add(hit).map_err(Stop::Reply) } else { Ok(()) }
    }
}

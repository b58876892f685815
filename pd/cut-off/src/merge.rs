//! Decides, without I/O, which saved elements to add to a key that has changed since.
//!
//! Such a key cannot show what an earlier run has added, so the journal has an entry for each record.

use super::edits::{Edits, word};
use super::journal::{Entry, Journal, Kind, State, Write};
use super::key::{Contents, KeyRows, payload};
use super::plan::{Decision, Reason, SavedKey};
use super::record::{Op, Record};
use flotilla_model::Type;
use flotilla_topology::stamp::{Hlc, Stamp};
use std::collections::BTreeSet;

pub(super) struct Merge<'a> {
    pub(super) saved: &'a SavedKey,
    pub(super) home: &'a KeyRows,
    pub(super) journal: &'a Journal,
    /// Whether `--merge` was given.
    pub(super) is_allowed: bool,
    pub(super) recreate: bool,
    pub(super) retry_uncertain: bool,
    pub(super) now_ms: u64,
}

impl Merge<'_> {
    /// Decides on the key as a whole if that is possible, and else on each record. `last` is the
    /// key's last entry in the journal.
    pub(super) fn decide(&self, last: Option<Entry>) -> Decision {
        let Merge { saved, home, journal, now_ms, .. } = *self;
        let whole = saved.decide(home, last, self.retry_uncertain, now_ms);
        let is_changed = matches!(
            whole,
            Decision::Skip(Reason::Changed | Reason::Unverifiable | Reason::Ambiguous)
        );
        let is_open = is_changed || matches!(whole, Decision::Write(_));
        if !is_open || last.is_some_and(Entry::has_begun) || saved.replaces() {
            return whole;
        }
        // A merged key looks unchanged again once it is consumed and garbage-collected.
        let has_begun = saved.effective().any(|it| journal.state(it.id()) != State::NotApplied);
        let merges = has_begun || (is_changed && self.is_allowed);
        if !merges {
            return whole;
        }
        let current = home.contents(now_ms);
        let ty = current.ty.or_else(|| saved.effective().find_map(|it| it.ty));
        // A renewal is saved as a put whose value includes the increments, which are reported as lost.
        let increments = saved.effective().filter(|it| it.op == Op::Increment);
        let totals: BTreeSet<_> = increments.map(|it| (&it.name, &it.item.value)).collect();
        let (mut additions, mut left) = (Vec::new(), 0);
        for record in saved.effective() {
            match journal.state(record.id()) {
                State::Applied => {}
                State::Sent if record.appends() && !self.retry_uncertain => {
                    return Decision::Skip(Reason::Uncertain);
                }
                _ if self.is_needless(record, &current) => {}
                _ if totals.contains(&(&record.name, &record.item.value)) => left += 1,
                _ if record.ty == ty && self.can_add(record) => additions.push(record),
                _ => left += 1,
            }
        }
        // Its tombstone may have been collected. A list or a stream is usually just consumed.
        let is_gone = home.latest() == Hlc::ZERO && !matches!(ty, Some(Type::List | Type::Stream));
        match additions.is_empty() {
            true if left == 0 => Decision::Present(None),
            true if has_begun => Decision::Skip(Reason::Unmerged(left)),
            true => whole,
            false if is_gone && !self.recreate => Decision::Skip(Reason::Gone),
            false if self.is_allowed => {
                Decision::Write(Write { left, ..self.write(additions, &current) })
            }
            false => Decision::Skip(Reason::Unfinished("--merge adds the others".to_owned())),
        }
    }

    /// Whether the home has the record's result, or gets it when the key is created.
    fn is_needless(&self, record: &Record, current: &Contents) -> bool {
        let item = current.items.get(&record.name).filter(|_| record.ty == current.ty);
        match record.op {
            Op::Put => {
                item == Some(&record.item) || (1..=self.now_ms).contains(&record.item.expires_ms)
            }
            Op::Remove => item.is_none(),
            Op::Expire | Op::Persist => {
                current.ty.is_none() || self.saved.expires_ms() == Some(current.expires_ms)
            }
            Op::Delete | Op::Increment => false,
        }
    }

    /// Whether the record adds or sets an element that the home has not touched.
    fn can_add(&self, record: &Record) -> bool {
        if record.op != Op::Put
            || record.ambiguous
            || self.home.head.floor_at(self.now_ms).hides(record.stamp)
        {
            return false;
        }
        let row = record.ty.and_then(|ty| self.home.element(ty, &record.name));
        let is_known = |it: Stamp| it < record.stamp && it.cluster == record.stamp.cluster;
        match record.ty {
            Some(Type::Stream) => true,
            // LSET may have changed an old element that the home has consumed.
            Some(Type::List) => {
                row.is_none() && record.pushed_at().is_none_or(|it| it == record.stamp)
            }
            None | Some(Type::String | Type::Hash | Type::Set | Type::SortedSet) => {
                row.is_none_or(|row| row.write_stamps().all(is_known))
            }
        }
    }

    fn write(&self, mut additions: Vec<&Record>, current: &Contents) -> Write {
        additions.sort_by_key(|it| &it.name);
        let key = &self.saved.key;
        let mut edits = Edits::new(key, Contents::default(), self.saved.commands_max);
        let (mut records, mut lost, mut is_blind) = (Vec::new(), Vec::new(), true);
        for record in &additions {
            let (name, item) = (&record.name, &record.item);
            let ty = record.ty.expect("a put has a type");
            if !edits.admit(name, &item.value) {
                break;
            }
            records.push(record.id());
            let old = current.items.get(name).filter(|_| !record.appends());
            let value = item.value.iter().cloned();
            match ty {
                _ if old.is_some() || item.expires_ms != 0 => {
                    is_blind = false;
                    lost.extend(old.map(|old| payload(record.ty, name, old)));
                    edits.put(ty, name, item);
                }
                Type::Stream => edits.push("XADD", std::iter::once(word("*")).chain(value)),
                Type::Hash => edits.push("HSETNX", std::iter::once(name.clone()).chain(value)),
                Type::SortedSet => {
                    let start = [word("ZADD"), key.clone(), word("NX")].into_iter();
                    edits.commands.push(start.chain(value).chain([name.clone()]).collect());
                }
                Type::String | Type::List | Type::Set => edits.put(ty, name, item),
            }
        }
        if let Some(at) = self.saved.expires_ms().filter(|at| *at != 0 && current.ty.is_none()) {
            is_blind = false;
            edits.push("PEXPIREAT", [word(at)]);
        }
        let entry = Entry { is_last: records.len() == additions.len(), ..Entry::of(State::Sent) };
        let (commands, kind) = (edits.commands, Kind::Merge);
        Write {
            commands,
            replacement: None,
            is_new_key: false,
            is_blind,
            kind,
            entry,
            records,
            lost,
            left: 0,
        }
    }
}

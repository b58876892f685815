//! Decides, without I/O, what to do with one saved key.
//!
//! A hash field that expires in the home after the save counts as a change.

use super::edits::{Edits, TRANSACTION_COMMANDS_MAX};
use super::journal::{Entry, Kind, State, Write};
use super::key::{Contents, KeyRows, digest, payload};
use super::record::{Base, Op, Record};
use super::staged::Replacement;
use bytes::Bytes;
use flotilla_eval::load::PARTIAL_KEY_EXPIRY_MS;
use flotilla_model::Type;
use flotilla_topology::stamp::Hlc;

/// Why a key is skipped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Reason {
    Changed,
    /// A merge would create it, and clients may have deleted it instead of only emptying it.
    Gone,
    Expired,
    /// It has expired, in part or as a whole, but the home still has what should be gone.
    Outlived {
        is_changed: bool,
    },
    /// It is unknown whether a client removed a value or an expiry, or it expired or was lost.
    Ambiguous,
    Unverifiable,
    /// It would get a value, and the home does not continue the copy that it was compared with.
    OtherHistory,
    Uncertain,
    Partial,
    /// Only some of its transactions were applied, for this cause.
    Unfinished(String),
    /// A merge leaves this many records.
    Unmerged(usize),
    /// One write may have changed it and this skipped key.
    Linked(Bytes),
    /// A restore has written only some of its pieces, in the home or in the file.
    Locked,
    /// With the node's error.
    Refused(String),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// The home has the result. The entry, if any, confirms an earlier run's write.
    Present(Option<Entry>),
    /// An earlier run applied it, and the key has changed afterwards.
    Superseded,
    Skip(Reason),
    Write(Write),
}

impl Decision {
    /// Whether the home will lack some of the key's records.
    pub(super) fn leaves_records(&self) -> bool {
        matches!(self, Decision::Skip(_) | Decision::Write(Write { left: 1.., .. }))
    }
}

/// The records of one key.
#[derive(Debug)]
pub(super) struct SavedKey {
    pub(super) key: Bytes,
    /// Its id in the journal.
    pub(super) id: u128,
    /// At least one, with the oldest first.
    pub(super) records: Vec<Record>,
    digest: u64,
    /// The approximate number of commands in each of its transactions.
    pub(super) commands_max: usize,
    /// Whether the home may take a new value as one large write.
    pub(super) may_stage: bool,
    /// Whether what has expired by the saved writes is deleted in the home.
    pub(super) deletes_expired: bool,
}

impl SavedKey {
    pub(super) fn new(mut records: Vec<Record>) -> SavedKey {
        records.sort_by(|a, b| (a.stamp, a.op, &a.name).cmp(&(b.stamp, b.op, &b.name)));
        records.dedup();
        let each = records
            .iter()
            .map(|it| digest([&it.name[..], &it.stamp.hlc.0.to_be_bytes(), &[it.op as u8]]));
        let digest = each.fold(0, u128::wrapping_add) as u64;
        let (key, id) = (records[0].key.clone(), records[0].key_id());
        SavedKey {
            key,
            id,
            records,
            digest,
            commands_max: TRANSACTION_COMMANDS_MAX,
            may_stage: false,
            deletes_expired: false,
        }
    }

    /// The records from the last delete on.
    pub(super) fn effective(&self) -> impl Iterator<Item = &Record> {
        let from = self.records.iter().rposition(|it| it.op == Op::Delete).unwrap_or(0);
        self.records[from..].iter().filter(|it| !it.obsolete)
    }

    /// Whether the result does not depend on what the key held.
    pub(super) fn replaces(&self) -> bool {
        self.effective().any(|it| it.op == Op::Delete || it.ty == Some(Type::String))
    }

    /// Whether an equal result may come from other writes, which the saved ones would have added to.
    fn is_additive(&self) -> bool {
        self.effective().any(|it| it.op == Op::Increment || it.ty == Some(Type::List))
    }

    /// When the key expires according to the file, if it says; 0 for never.
    pub(super) fn expires_ms(&self) -> Option<u64> {
        let first = &self.records[0];
        let last = self.effective().filter(|it| matches!(it.op, Op::Expire | Op::Persist)).last();
        // A key that was written again after its expiry has none.
        let is_outlived = |at| self.effective().any(|it| it.ty.is_some() && it.stamp.hlc.ms() > at);
        let set = last.map(|it| it.item.expires_ms).map(|at| if is_outlived(at) { 0 } else { at });
        set.or(first.base.map(|_| first.key_expires_ms))
    }

    pub(super) fn has_expired(&self, now_ms: u64) -> bool {
        let is_past = |at| (1..=now_ms).contains(&at);
        let is_over = |it: &Record| it.obsolete || is_past(it.item.expires_ms);
        let writes = self.records.rsplit(|it| it.op == Op::Delete).next().unwrap_or_default();
        self.has_ended(now_ms) || (!writes.is_empty() && writes.iter().all(is_over))
    }

    /// Whether the whole key has expired. An expiry that had passed at the save is obsolete itself.
    fn has_ended(&self, now_ms: u64) -> bool {
        let is_past = |at| (1..=now_ms).contains(&at);
        let ends = |it: &&Record| matches!(it.op, Op::Delete | Op::Expire | Op::Persist);
        let set = self.records.iter().rfind(ends).map_or(0, |it| it.item.expires_ms);
        let is_written = self.effective().any(|it| matches!(it.op, Op::Put | Op::Increment));
        self.expires_ms().is_some_and(is_past) || (is_past(set) && !is_written)
    }

    /// Hashes of the values in the home that removals with collected tombstones would remove.
    pub(super) fn collected_values(&self, home: &KeyRows, now_ms: u64) -> Vec<u64> {
        if !self.records.iter().any(|it| it.collected && it.op <= Op::Remove) {
            return Vec::new();
        }
        let current = home.contents(now_ms);
        lost_values(&current, &self.applied_to(current.clone(), now_ms))
    }

    /// Whether it adds a value of which the home has no row, and so may undo a collected delete.
    pub(super) fn creates(&self, home: &KeyRows) -> bool {
        let row = |it: &Record| home.element(it.ty?, &it.name).filter(|row| !row.is_empty());
        self.effective().any(|it| matches!(it.op, Op::Put | Op::Increment) && row(it).is_none())
    }

    /// The contents after the saved writes.
    fn applied_to(&self, mut contents: Contents, now_ms: u64) -> Contents {
        for record in self.effective() {
            let is_due = (1..=now_ms).contains(&record.item.expires_ms);
            match record.op {
                Op::Delete => contents = Contents::default(),
                Op::Put | Op::Increment if !is_due => {
                    if contents.ty != record.ty {
                        contents = Contents { ty: record.ty, ..Contents::default() };
                    }
                    let item = contents.items.entry(record.name.clone()).or_default();
                    item.value.clone_from(&record.item.value);
                    if record.op == Op::Put || record.item.expires_ms != 0 {
                        item.expires_ms = record.item.expires_ms;
                    }
                }
                _ if record.ty == contents.ty => drop(contents.items.remove(&record.name)),
                _ => {}
            }
        }
        if contents.items.is_empty() && contents.ty != Some(Type::Stream) {
            return Contents::default();
        }
        Contents { expires_ms: self.expires_ms().unwrap_or(contents.expires_ms), ..contents }
    }

    /// Why the home's key is not the one that the cut-off writer knew, if it is not.
    fn conflict(&self, home: &KeyRows, now_ms: u64) -> Option<Reason> {
        let changed_at = home.latest().max(home.logged);
        match self.records[0].base {
            _ if self.records.iter().any(|it| it.ambiguous) => Some(Reason::Ambiguous),
            None if home.exists(now_ms) => Some(Reason::Unverifiable),
            None => (home.latest() > self.records[0].stamp.hlc).then_some(Reason::Changed),
            Some(Base::Unchanged { version, latest, expires_ms }) if changed_at <= latest => {
                if (1..=now_ms).contains(&expires_ms) && !home.exists(now_ms) {
                    return (!self.replaces()).then_some(Reason::Expired);
                }
                (home.version(now_ms) != version).then_some(Reason::Changed)
            }
            Some(_) => Some(Reason::Changed),
        }
    }

    /// `last` is the key's last entry in the journal.
    pub(super) fn decide(
        &self,
        home: &KeyRows,
        last: Option<Entry>,
        retry_uncertain: bool,
        now_ms: u64,
    ) -> Decision {
        let last = last.filter(|it| it.has_begun());
        let Some(last) = last else { return self.begin(home, now_ms) };
        let current = home.contents(now_ms);
        let found = current.digest();
        if last.records != self.digest {
            return match self.applied_to(current, now_ms).digest() == found {
                true => Decision::Present(None),
                false => Decision::Skip(Reason::Partial),
            };
        }
        let is_after = last.state != State::NotApplied && found == last.after;
        let is_before = last.state != State::Applied && found == last.before;
        match last.state {
            State::Applied if last.is_last && is_after => Decision::Present(None),
            State::Applied if last.is_last => Decision::Superseded,
            _ if last.is_last && is_after => {
                Decision::Present(Some(Entry { state: State::Applied, ..last }))
            }
            _ if is_after || is_before => self.resume(current, home.latest(), now_ms),
            State::Sent if last.before == 0 => {
                // A missing key may have been applied, consumed and garbage-collected.
                let is_stream = self.effective().any(|it| it.ty == Some(Type::Stream));
                let may_repeat = retry_uncertain || !(self.is_additive() || is_stream);
                match self.begin(home, now_ms) {
                    Decision::Write(write) if write.is_new_key && !may_repeat => {
                        Decision::Skip(Reason::Uncertain)
                    }
                    Decision::Skip(Reason::Changed) => Decision::Skip(Reason::Uncertain),
                    decision => decision,
                }
            }
            _ => Decision::Skip(Reason::Partial),
        }
    }

    fn begin(&self, home: &KeyRows, now_ms: u64) -> Decision {
        if self.has_expired(now_ms) {
            return self.expire(home, now_ms);
        }
        let current = home.contents(now_ms);
        let target = self.applied_to(current.clone(), now_ms);
        let is_locked = |it: &Contents| {
            it.ty.is_some_and(Type::has_elements) && it.expires_ms == PARTIAL_KEY_EXPIRY_MS
        };
        if is_locked(&target) || (is_locked(&current) && !self.replaces()) {
            return Decision::Skip(Reason::Locked);
        }
        let is_equal = target.digest() == current.digest();
        let only_expiry = self.effective().all(|it| matches!(it.op, Op::Expire | Op::Persist));
        match self.conflict(home, now_ms) {
            reason if only_expiry && current.ty.is_none() => {
                Decision::Skip(reason.unwrap_or(Reason::Changed))
            }
            Some(reason) if !is_equal || self.is_additive() => Decision::Skip(reason),
            _ if is_equal => Decision::Present(None),
            _ => self.write((current, home.latest()), target, self.replaces(), 0),
        }
    }

    /// Decides on a key whose saved writes have expired, and so leave at most something to delete.
    fn expire(&self, home: &KeyRows, now_ms: u64) -> Decision {
        let (current, mut target) = (home.contents(now_ms), Contents::default());
        if !self.has_ended(now_ms) {
            target = Contents {
                expires_ms: current.expires_ms,
                ..self.applied_to(current.clone(), now_ms)
            };
            // An obsolete write has replaced its element before it expired.
            for record in self.records.iter().filter(|it| it.obsolete && it.ty == current.ty) {
                target.items.remove(&record.name);
            }
        }
        if target.items.is_empty() {
            target = Contents::default();
        }
        if target.items.len() >= current.items.len() {
            return Decision::Skip(Reason::Expired);
        }
        match self.conflict(home, now_ms) {
            None if self.deletes_expired => self.write((current, home.latest()), target, false, 0),
            conflict => Decision::Skip(Reason::Outlived { is_changed: conflict.is_some() }),
        }
    }

    /// Continues a key that needs several transactions.
    fn resume(&self, mut current: Contents, latest: Hlc, now_ms: u64) -> Decision {
        let before = current.digest();
        if current.ty == Some(Type::List) {
            // Only a new list is written in parts, so the home has its first elements.
            current.items = self
                .applied_to(Contents::default(), now_ms)
                .items
                .into_iter()
                .take(current.items.len())
                .collect();
        }
        let target = self.applied_to(current.clone(), now_ms);
        self.write((current, latest), target, false, before)
    }

    fn write(
        &self,
        (current, latest): (Contents, Hlc),
        target: Contents,
        replaces: bool,
        before: u64,
    ) -> Decision {
        let is_new_key = current.ty.is_none();
        let lost = lost_values(&current, &target);
        let removes = current
            .items
            .keys()
            .any(|it| target.ty != current.ty || !target.items.contains_key(it));
        let kind = match target.ty {
            None => Kind::Delete,
            Some(_) if removes => Kind::Remove,
            Some(_) => Kind::Put,
        };
        let (is_new_value, seen) =
            (replaces || current.ty != target.ty, (latest, current.items.len()));
        let mut edits = Edits::new(&self.key, current, self.commands_max);
        let fits = edits.towards(&target, replaces, before != 0);
        let is_staged = !fits && is_new_value && self.may_stage;
        let is_last = fits || is_staged;
        let after = if is_last { target.digest() } else { edits.contents.digest() };
        let entry = Entry { state: State::Sent, is_last, records: self.digest, before, after };
        // The first transaction puts them in doubt, and the last one confirms them.
        let noted = self.effective().filter(|it| it.appends() && (before == 0 || is_last));
        let (commands, replacement) = match is_staged {
            true => (Vec::new(), Some(Replacement { contents: target, seen })),
            false => (edits.commands, None),
        };
        let records = noted.map(Record::id).collect();
        let write = Write {
            commands,
            replacement,
            is_new_key,
            is_blind: false,
            kind,
            entry,
            records,
            lost,
            left: 0,
        };
        Decision::Write(write)
    }
}

/// Hashes of the values that are removed or overwritten on the way from `current` to `target`.
fn lost_values(current: &Contents, target: &Contents) -> Vec<u64> {
    let each = current.items.iter().filter_map(|(name, item)| {
        let new = target.items.get(name).filter(|_| target.ty == current.ty);
        let old = payload(current.ty, name, item);
        new.is_none_or(|new| payload(target.ty, name, new) != old).then_some(old)
    });
    each.collect()
}

//! Finds the keys that one write may have changed together, so that they are skipped together.
//!
//! A file has the last state of each element and no commands. So keys are linked by marks: hashes of
//! what one write leaves in all its keys. Marks that are equal by chance only skip a key needlessly.
//!
//! A key is linked to a skipped key if it:
//! * has a record with the same timestamp, as after `LMOVE`, `SMOVE`, `RENAME` or `MSET`,
//! * would lose a value or member that the skipped key gains, as after a move whose source or
//!   destination was written again,
//! * gains a value or member that the skipped key keeps, although a removal whose tombstone was
//!   collected would remove it,
//! * has a removal in the millisecond of a `put` to the skipped key, as after a move by a
//!   transaction or script, or
//! * in a partitioned namespace, has a record in the same millisecond, as after any transaction or
//!   script.
//!
//! In a partitioned namespace, only keys of one slot are linked. A key that gains a value is
//! written before the key that loses it.

use super::journal::Kind;
use super::key::{KeyRows, hash, payload};
use super::plan::{Decision, SavedKey};
use super::record::{Op, Record};
use anyhow::ensure;
use bytes::Bytes;
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::Stamp;
use std::collections::HashMap;
use std::hash::Hash;

/// Marks of one namespace. A record has about four, of 8 or 16 bytes.
const MARKS_MAX: usize = 1 << 29;
/// Keys that still wait for each other after this many rounds are written together.
const ROUNDS_MAX: usize = 8;

#[derive(Hash)]
enum Mark {
    /// The timestamp of a command.
    Command(Stamp),
    /// The millisecond of a write, which all commands of a transaction or script share.
    Transaction(u64),
    /// The millisecond in which one key gained something and another lost something.
    Move(u64),
    /// A value that one key gained and another lost. It outlasts later writes, unlike a timestamp.
    Value(u64),
    /// A value that one key lost by a collected removal, which has no timestamp, and another gained.
    Collected(u64),
}

fn stamps(record: &Record) -> impl Iterator<Item = Stamp> + use<> {
    std::iter::once(record.stamp).chain(record.pushed_at())
}

/// Sorted and distinct.
fn hashes(slot: Option<Slot>, marks: impl Iterator<Item = Mark>) -> Vec<u64> {
    let mut all: Vec<u64> = marks.map(|mark| hash((slot, mark))).collect();
    all.sort_unstable();
    all.dedup();
    all
}

#[derive(Clone, Default)]
struct LinkedKey {
    name: Bytes,
    /// Skipping the key holds back those that need one of these marks.
    offers: Vec<u64>,
    /// The marks of what it loses. The keys that offer them are written first.
    losses: Vec<u64>,
    held_by: Option<usize>,
}

/// The keys of one namespace, by their numbers in the file.
#[derive(Default)]
pub(super) struct Links {
    keys: Vec<LinkedKey>,
    /// Each mark with a key that needs it.
    needs: Vec<(u64, usize)>,
    marks: usize,
    /// Skipped keys whose marks have not been followed yet.
    skipped: Vec<usize>,
    /// How many skipped keys offer a mark.
    missing: HashMap<u64, usize>,
    /// Whether any key has a removal whose tombstone was collected.
    has_collected: bool,
}

impl Links {
    pub(super) fn new(has_collected: bool) -> Links {
        Links { has_collected, ..Links::default() }
    }

    /// Adds a key before anything is written. `slot` is `None` in a colocated namespace, where one
    /// write may have any keys.
    pub(super) fn add(
        &mut self,
        (number, slot): (usize, Option<Slot>),
        (saved, home): (&SavedKey, &KeyRows),
        decision: &Decision,
        now_ms: u64,
    ) -> anyhow::Result<()> {
        let is_done = matches!(decision, Decision::Present(_) | Decision::Superseded);
        if is_done || (saved.has_expired(now_ms) && decision.leaves_records()) {
            return Ok(());
        }
        // In a whole namespace, too many unrelated writes share a millisecond.
        let writes = saved.records.iter().flat_map(stamps).map(|stamp| match slot {
            Some(_) => Mark::Transaction(stamp.hlc.ms()),
            None => Mark::Command(stamp),
        });
        let writes = hashes(slot, writes);
        // An increment takes no value from another key, and its lost amount is reported.
        let puts = || saved.effective().filter(|it| it.op == Op::Put);
        let moves = puts().flat_map(stamps).map(|stamp| Mark::Move(stamp.hlc.ms()));
        let values = || puts().map(|it| payload(it.ty, &it.name, &it.item));
        let removed = saved.collected_values(home, now_ms).into_iter().map(Mark::Collected);
        let mut offers = hashes(slot, moves.chain(values().map(Mark::Value)).chain(removed));
        offers.extend(&writes);
        offers.sort_unstable();
        let mut losses = Vec::new();
        if let Decision::Write(write) = decision
            && write.entry.before == 0
        {
            let removes = matches!(write.kind, Kind::Remove | Kind::Delete);
            let removals = saved.records.iter().filter(|it| removes && it.op <= Op::Remove);
            let moves = removals.map(|it| Mark::Move(it.stamp.hlc.ms()));
            losses = hashes(slot, moves.chain(write.lost.iter().copied().map(Mark::Value)));
            let gains = self.has_collected.then(|| hashes(slot, values().map(Mark::Collected)));
            self.needs.extend(
                writes
                    .iter()
                    .chain(&losses)
                    .chain(gains.iter().flatten())
                    .map(|mark| (*mark, number)),
            );
        }
        self.marks += offers.len() + losses.len();
        ensure!(
            self.marks + self.needs.len() <= MARKS_MAX,
            "the file has too many records to link their keys: split it, or add --independent"
        );
        self.keys.resize(self.keys.len().max(number + 1), LinkedKey::default());
        self.keys[number] = LinkedKey { name: saved.key.clone(), offers, losses, held_by: None };
        if decision.leaves_records() {
            self.skipped.push(number);
        }
        Ok(())
    }

    /// Ends the additions, and divides the `count` keys into rounds, each in ascending order. A key
    /// loses a value only in a later round than another gains it, except within the last round.
    pub(super) fn rounds(&mut self, count: usize) -> Vec<Vec<usize>> {
        self.needs.sort_unstable();
        self.follow();
        let (mut rounds, mut waiting) = (Vec::new(), Vec::from_iter(0..count));
        while rounds.len() < ROUNDS_MAX {
            let keys = || waiting.iter().filter_map(|number| self.keys.get(*number));
            let mut offered: HashMap<u64, usize> =
                keys().flat_map(|key| &key.losses).map(|mark| (*mark, 0)).collect();
            for mark in keys().flat_map(|key| &key.offers) {
                offered.entry(*mark).and_modify(|count| *count += 1);
            }
            let is_ready = |key: &LinkedKey| {
                let own = |mark: &u64| usize::from(key.offers.binary_search(mark).is_ok());
                key.losses.iter().all(|mark| offered[mark] == own(mark))
            };
            let ready = waiting.extract_if(.., |it| self.keys.get(*it).is_none_or(is_ready));
            let ready: Vec<usize> = ready.collect();
            if ready.is_empty() {
                break;
            }
            rounds.push(ready);
        }
        rounds.push(waiting);
        rounds
    }

    /// Holds back the keys that are linked to one that is skipped during the rounds.
    pub(super) fn skip(&mut self, number: usize) {
        self.skipped.push(number);
        self.follow();
    }

    fn follow(&mut self) {
        while let Some(number) = self.skipped.pop() {
            let Some(key) = self.keys.get_mut(number) else { continue };
            for mark in std::mem::take(&mut key.offers) {
                let count = self.missing.entry(mark).or_default();
                *count += 1;
                // The first key holds back all but itself, and the second holds back the first.
                if *count > 2 {
                    continue;
                }
                let from = self.needs.partition_point(|it| it.0 < mark);
                for &(_, other) in self.needs[from..].iter().take_while(|it| it.0 == mark) {
                    if other != number && self.keys[other].held_by.is_none() {
                        self.keys[other].held_by = Some(number);
                        self.skipped.push(other);
                    }
                }
            }
        }
    }

    /// The skipped key that holds this one back.
    pub(super) fn held_by(&self, number: usize) -> Option<Bytes> {
        Some(self.keys[self.keys.get(number)?.held_by?].name.clone())
    }
}

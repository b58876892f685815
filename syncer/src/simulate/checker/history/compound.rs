//! The reference semantics of scripts and FLUSHDB, as sequences of plain commands in one entry.
//!
//! * A script's words are `EVAL`, its key, and its steps: `pcall COMMAND`, `call COMMAND`, `error`.
//!   Each command has the next timestamp and sees the earlier ones. An error in `call` ends the
//!   script, and its earlier writes stay. Without colocation, another key is an error.
//! * A DEL that finds no key acts as if it had, if a later command of the script writes that key.
//! * FLUSHDB is a DEL of every key of the group, all with one timestamp.
//!
//! An entry has only the last state of each row. For a key that one command wrote, it must match
//! the rules exactly. For a key that several wrote, it must lead to the same state.

use super::super::judge::{Case, Written};
use super::super::local::{Answer, ExecContext, missed_delete};
use super::super::plain::{Element, Key, Kind, Stamp, Text};
use super::{At, CheckResult, Command, Entry, Group, History, KeyUpdate};
use std::collections::{BTreeMap, BTreeSet};

/// The times after a script, in milliseconds, at which two states must show the same.
const LATER_MS: [u64; 6] = [0, 1, 2, 4, 8, 100];

impl Command {
    pub(super) fn is_compound(&self) -> bool {
        self.is_flush() || self.words[0] == b"EVAL"
    }

    fn is_flush(&self) -> bool {
        self.words[0].eq_ignore_ascii_case(b"FLUSHDB")
    }
}

/// Executes the commands of a script or of FLUSHDB with `execute`, and returns the reply.
fn interpret(
    group: &Group,
    command: &Command,
    colocated: bool,
    mut execute: impl FnMut(Command) -> CheckResult<Answer>,
) -> CheckResult<Answer> {
    let plain = |words| Command { words, now: command.now, before: None };
    if command.is_flush() {
        for key in group.keys.keys() {
            execute(plain(vec![b"DEL".to_vec(), key.clone()]))?;
        }
        return Ok(Answer::Ok);
    }
    let mut answers = Vec::new();
    for step in &command.words[2..] {
        let words: Vec<Text> = step.split(|byte| *byte == b' ').map(<[u8]>::to_vec).collect();
        let answer = match words.get(2) {
            // `error`, or a command without a key, which scripts may not call here.
            None => Answer::Error("ERR".into()),
            Some(key) if !colocated && *key != command.words[1] => {
                Answer::Error("CROSSSLOT".into())
            }
            Some(_) => execute(plain(words[1..].to_vec()))?,
        };
        if matches!(answer, Answer::Error(_)) && words[0] != b"pcall" {
            return Ok(answer);
        }
        answers.push(answer);
    }
    Ok(Answer::List(answers))
}

impl History {
    /// A script or FLUSHDB that wrote nothing: then none of its commands did.
    pub(super) fn idle_compound(&self, at: At, command: &Command) -> CheckResult<Answer> {
        interpret(&self.groups[&at], command, self.colocated, |one| self.idle(at, &one))
            .map_err(|wrong| format!("in {}: {wrong}", command.line()))
    }
}

impl Group {
    /// Judges the entry of a script or FLUSHDB, and returns the reply that the rules give.
    pub(super) fn compound(
        &self,
        entry: &Entry,
        updates: &[KeyUpdate],
        command: &Command,
        colocated: bool,
    ) -> CheckResult<Answer> {
        if !updates.is_empty() {
            self.check_stamp(&Entry { last: entry.first, ..entry.clone() })?;
        }
        // The entry's first timestamp is that of the first command that wrote, saw an expiry or
        // missed a key. Any command may be that one.
        let skipped = if command.is_flush() { 0..1 } else { 0..command.words.len() as u64 - 2 };
        let mut wrong = Vec::new();
        for skipped in skipped {
            let first = Stamp { clock: entry.first.clock.saturating_sub(skipped), ..entry.first };
            match self.compound_from(first, entry, updates, command, colocated) {
                Ok(answer) => return Ok(answer),
                Err(why) => wrong.push(format!("from {first:?} on: {why}")),
            }
        }
        Err(format!("{}: {}", command.line(), wrong.join("; ")))
    }

    /// Judges the entry on the assumption that its first command has the timestamp `stamp`.
    fn compound_from(
        &self,
        mut stamp: Stamp,
        entry: &Entry,
        updates: &[KeyUpdate],
        command: &Command,
        colocated: bool,
    ) -> CheckResult<Answer> {
        let (now, counter) = (command.now, self.is.counter);
        let level = self.level;
        let mut writes: BTreeMap<Text, Vec<Key>> = BTreeMap::new();
        let mut missed: BTreeMap<Text, (Stamp, Key)> = BTreeMap::new();
        let answer = interpret(self, command, colocated, |one| {
            let name = &one.words[1];
            let earlier = writes.get(name).into_iter().flatten();
            let before = earlier.fold(self.key(name), |key, delta| key.with(delta));
            let of_key: Vec<KeyUpdate> =
                updates.iter().filter(|update| update.key == *name).cloned().collect();
            let fresh = self.fresh(&of_key);
            let place = ExecContext { stamp, now, counter, fresh: &fresh, level };
            let deleted = missed.get(name).map(|(_, delta)| before.with(delta));
            let (delta, answer) = one.apply(deleted.as_ref().unwrap_or(&before), place)?;
            if delta != Key::default() {
                for (stamp, delta) in missed.remove(name).into_iter().chain([(stamp, delta)]) {
                    if !(entry.first..=entry.last).contains(&stamp) {
                        let line = one.line();
                        return Err(format!("{line} writes outside the entry's timestamps"));
                    }
                    writes.entry(name.clone()).or_default().push(delta);
                }
            } else if one.words[0] == b"DEL" {
                missed.insert(name.clone(), (stamp, missed_delete(&before, place)));
            }
            stamp.clock += u64::from(!command.is_flush());
            Ok(answer)
        })?;
        let nothing = Written::default();
        let names: BTreeSet<&Text> =
            writes.keys().chain(updates.iter().map(|update| &update.key)).collect();
        for name in names {
            let written = updates.iter().find(|update| update.key == *name);
            let (entry, before) =
                (written.map_or(&nothing, |update| &update.written), self.key(name));
            let wrong = match writes.get(name).map_or(&[][..], Vec::as_slice) {
                [] => Some(format!("is written: {:?}", entry.delta)),
                [rules] => Case { before: &before, rules, entry, now }.wrong(),
                all => {
                    let rules = all.iter().fold(before.clone(), |key, delta| key.with(delta));
                    difference(&before, entry, &rules, now)
                }
            };
            if let Some(wrong) = wrong {
                return Err(format!(
                    "{} {wrong}, and was {before:?}",
                    String::from_utf8_lossy(name)
                ));
            }
        }
        Ok(answer)
    }
}

/// The registers and counter totals that the key's tombstone does not hide. A field with an expiry
/// is also without what has expired, which the group may have collected. Totals that have expired
/// with the key count only if the entry's row still holds them.
fn unhidden(
    (name, element): (&(Kind, Text), &Element),
    key: &Key,
    entry: &Written,
    now: u64,
) -> Element {
    let expires = element.expiry.is_some() || !element.kept.is_empty();
    let floor = if expires { key.floor_at(now) } else { key.tombstone() };
    let element = element.at(floor, now);
    let register = element.register.clone().filter(|register| !floor.hides(register.stamp));
    let mut sums = element.sums.clone();
    sums.retain(|who, _| {
        let is_held = entry.holds.get(name).is_some_and(|holds| holds.contains(who));
        let floor = if is_held { floor } else { key.floor_at(now) };
        element.adds(*who, key.hiding(name.0, floor)).is_some()
    });
    Element { register, sums, ..Element::default() }
}

/// How the key's state after an entry differs from the state that the rules give, if it does.
fn difference(before: &Key, entry: &Written, rules: &Key, now: u64) -> Option<String> {
    let found = &before.with(&entry.delta);
    let essence = |key: &Key| {
        let elements = key
            .elements
            .iter()
            .map(|(name, one)| (name.clone(), unhidden((name, one), key, entry, now)));
        let elements: Vec<_> = elements.filter(|(_, one)| *one != Element::default()).collect();
        let expiry = key.counting_expiry().map(|expiry| (expiry.stamp, expiry.end));
        (
            key.claim,
            key.floor,
            key.living_kept(),
            expiry,
            elements,
            LATER_MS.map(|ms| key.seen(now + ms)),
        )
    };
    let is_same = essence(found) == essence(rules) && entry.has_right_yielding(before, rules);
    (!is_same).then(|| format!("becomes {found:?}, not {rules:?}"))
}

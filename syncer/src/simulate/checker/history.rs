//! The reference state of each group, joined in log order from its local commits and received
//! writes. Every command is checked along the way.
//!
//! Received writes are inferred from the cursors: an entry that advances a source group's cursor
//! brings everything that group wrote up to that position. Only full-sync rows arrive without a
//! cursor; they must contain nothing that their source did not know.

mod compound;

use super::judge::{Case, Written};
use super::local::{Answer, ExecContext, Level, execute};
use super::ordered::shown;
use super::plain::{Counter, Key, Kind, Seen, Stamp, Text};
use std::collections::BTreeMap;

/// A group, as its cluster's index and its own.
pub type At = (usize, usize);

/// The fixed properties of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupSpec {
    /// The counter id of its cluster's current incarnation.
    pub counter: Counter,
    /// Its first and last slot.
    pub slots: (u16, u16),
}

/// The writes of one entry to one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyUpdate {
    /// The key's name.
    pub key: Text,
    /// Its slot.
    pub slot: u16,
    pub written: Written,
}

/// A command as it was given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// Its words; the second names the key.
    pub words: Vec<Text>,
    /// The group's clock, in milliseconds.
    pub now: u64,
    /// The key as the real leader showed it before the command, in the format of [`lines`].
    pub before: Option<Vec<String>>,
}

/// An entry that took effect.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Entry {
    /// The log index.
    pub index: u64,
    /// The lowest timestamp.
    pub first: Stamp,
    /// The highest timestamp.
    pub last: Stamp,
    /// The group's clock from then on.
    pub clock: u64,
}

/// The reference state of a group.
#[derive(Clone)]
struct Group {
    level: Level,
    is: GroupSpec,
    keys: BTreeMap<Text, Key>,
    clock: u64,
    highest: Stamp,
    /// The writes of its own entries, by log index.
    own_writes: Vec<(u64, KeyUpdate)>,
    /// How many writes of each source group have arrived.
    arrived: BTreeMap<At, usize>,
}

/// The error describes a mismatch between the reference rules and the real code.
pub type CheckResult<T = ()> = Result<T, String>;

/// The reference state of every group.
#[derive(Default)]
pub struct History {
    groups: BTreeMap<At, Group>,
    /// The join of all writes ever made.
    all: BTreeMap<Text, Key>,
    /// Whether a script may use other keys than the one that it declares.
    pub colocated: bool,
}

/// A visible key, as commands show it: type, value or elements, number of elements, field
/// expiries if there are any, and the expiry of the key.
pub fn lines(seen: &Seen) -> Vec<String> {
    let text = |bytes: &Text| String::from_utf8_lossy(bytes).into_owned();
    let end = seen.end.map_or("-1".to_owned(), |end| end.to_string());
    match seen.kind {
        None => vec!["none".to_owned(), "-2".to_owned()],
        Some(Kind::Text) => {
            let value = seen.values.values().map(text).collect();
            vec!["string".to_owned(), value, end]
        }
        Some(Kind::Hash) => {
            let pairs = seen.values.iter().flat_map(|(name, value)| [text(name), text(value)]);
            let pairs: Vec<String> = pairs.collect();
            let mut lines = vec!["hash".to_owned(), pairs.join(" "), seen.values.len().to_string()];
            let untils = seen.untils.iter().map(|(name, ms)| format!("{}@{ms}", text(name)));
            let untils: Vec<String> = untils.collect();
            lines.extend((!untils.is_empty()).then(|| untils.join(" ")));
            lines.push(end);
            lines
        }
        Some(Kind::Set) => {
            let members: Vec<String> = seen.values.keys().map(text).collect();
            vec!["set".to_owned(), members.join(" "), members.len().to_string(), end]
        }
        Some(Kind::Scores) => {
            let mut members: Vec<(f64, String)> =
                seen.values.iter().map(|(name, value)| (shown(value), text(name))).collect();
            members.sort_by(|(a, one), (b, other)| a.total_cmp(b).then_with(|| one.cmp(other)));
            let pairs: Vec<String> =
                members.iter().map(|(score, name)| format!("{name} {score}")).collect();
            vec!["zset".to_owned(), pairs.join(" "), pairs.len().to_string(), end]
        }
        Some(Kind::Stream) => [super::streams::lines(seen), vec![end]].concat(),
        Some(Kind::List) => {
            let values: Vec<String> = seen.values.values().map(text).collect();
            vec!["list".to_owned(), values.join(" "), values.len().to_string(), end]
        }
    }
}

impl Command {
    /// The command and its time, for error messages.
    pub fn line(&self) -> String {
        let words = self.words.iter().map(|word| String::from_utf8_lossy(word));
        format!("{} at {}", words.collect::<Vec<_>>().join(" "), self.now)
    }

    /// The command's delta to its key, and its reply.
    fn apply(&self, before: &Key, place: ExecContext<'_>) -> CheckResult<(Key, Answer)> {
        let words: Vec<&[u8]> = self.words.iter().map(|word| &word[..]).collect();
        let outcome = execute(before, &words, place);
        match outcome.answer {
            Answer::NoRule => Err(format!(
                "there is no rule for {}: write one in simulate/checker/local.rs",
                self.line()
            )),
            answer => Ok((outcome.delta, answer)),
        }
    }
}

impl Group {
    fn key(&self, name: &Text) -> Key {
        self.keys.get(name).cloned().unwrap_or_default()
    }

    fn join(&mut self, update: &KeyUpdate) {
        self.keys.entry(update.key.clone()).or_default().join(&update.written.delta);
        self.highest = self.highest.max(update.written.delta.highest());
    }

    fn owns(&self, slot: u16) -> bool {
        (self.is.slots.0..=self.is.slots.1).contains(&slot)
    }

    /// Checks that the real leader saw the expected key, then applies the rules. Returns the key
    /// before the command, the delta and the reply.
    fn execute(
        &self,
        command: &Command,
        place: ExecContext<'_>,
    ) -> CheckResult<(Key, Key, Answer)> {
        let before = self.key(&command.words[1]);
        let want = lines(&before.seen(place.now));
        if let Some(found) = command.before.as_ref().filter(|found| **found != want) {
            return Err(format!("{} found {found:?}, expected {want:?}", command.line()));
        }
        let (delta, answer) = command.apply(&before, place)?;
        Ok((before, delta, answer))
    }

    /// An entry that writes must have a single timestamp, above every one that the group knew.
    fn check_stamp(&self, entry: &Entry) -> CheckResult {
        let Entry { first, last, .. } = *entry;
        let is_new = last > self.highest && last.clock > self.clock;
        if first == last && is_new && last.cluster == self.is.counter.0 {
            return Ok(());
        }
        let (ms, highest) = (self.clock >> 16, self.highest);
        Err(format!(
            "timestamps {first:?} to {last:?}, but the highest known was {highest:?}, at {ms}"
        ))
    }
}

impl History {
    /// Adds a group without entries.
    pub fn add(&mut self, at: At, is: GroupSpec) {
        let group = Group {
            level: Level::default(),
            is,
            keys: BTreeMap::new(),
            clock: 0,
            highest: Stamp::default(),
            own_writes: Vec::new(),
            arrived: BTreeMap::new(),
        };
        self.groups.insert(at, group);
    }

    /// Moves the parent of a split to another place, from which its writes may still arrive.
    pub fn retire(&mut self, at: At, to: At) {
        let parent = self.groups.remove(&at).expect("parents are groups that were added");
        self.groups.insert(to, parent);
        for group in self.groups.values_mut() {
            if let Some(count) = group.arrived.remove(&at) {
                group.arrived.insert(to, count);
            }
        }
    }

    /// Adds a group with its parent's state of some slots. The parent's writes to them precede its
    /// log, so any cursor of it brings them all.
    pub fn add_child(&mut self, at: At, parent: At, slots: (u16, u16), slot_of: fn(&[u8]) -> u16) {
        let mut child = self.groups[&parent].clone();
        let own = slots.0..=slots.1;
        child.is.slots = slots;
        child.keys.retain(|key, _| own.contains(&slot_of(key)));
        child.own_writes.retain(|(_, update)| own.contains(&update.slot));
        child.own_writes.iter_mut().for_each(|(index, _)| *index = 0);
        self.groups.insert(at, child);
    }

    /// Sets the rules by which a group writes from now on.
    pub fn set_level(&mut self, at: At, level: Level) {
        self.group(at).level = level;
    }

    fn group(&mut self, at: At) -> &mut Group {
        self.groups.get_mut(&at).expect("entries are of groups that were added")
    }

    /// Checks and applies a local entry. If it carries a command, returns the expected reply.
    pub fn own(
        &mut self,
        at: At,
        entry: &Entry,
        updates: Vec<KeyUpdate>,
        command: Option<&Command>,
    ) -> CheckResult<Option<Answer>> {
        let group = self.groups.get_mut(&at).expect("entries are of groups that were added");
        if entry.clock < group.clock {
            return Err(format!("the clock goes from {} back to {}", group.clock, entry.clock));
        }
        let mut answer = None;
        if let Some(command) = command.filter(|command| command.is_compound()) {
            answer = Some(group.compound(entry, &updates, command, self.colocated)?);
        } else if let Some(command) = command {
            if !updates.is_empty() {
                group.check_stamp(entry)?;
            }
            answer = Some(group.command(entry, &updates, command)?);
        } else if let Some(update) = updates.first() {
            return Err(format!("an entry without a command writes {:?}", update.written.delta));
        }
        group.clock = entry.clock;
        group.highest = group.highest.max(entry.last);
        for update in updates {
            group.join(&update);
            self.all.entry(update.key.clone()).or_default().join(&update.written.delta);
            group.own_writes.push((entry.index, update));
        }
        Ok(answer)
    }

    /// Checks a command that wrote nothing against the group's current state.
    pub fn idle(&self, at: At, command: &Command) -> CheckResult<Answer> {
        if command.is_compound() {
            return self.idle_compound(at, command);
        }
        let group = &self.groups[&at];
        let now = command.now;
        let counter = group.is.counter;
        // Use a timestamp that the command could have had: a delete at zero would look like a
        // no-op.
        let stamp = Stamp { clock: group.clock.max(now << 16) + 1, cluster: counter.0 };
        let place = ExecContext { stamp, now, counter, fresh: &[], level: group.level };
        let (before, delta, answer) = group.execute(command, place)?;
        if delta != Key::default() {
            return Err(format!("{} wrote nothing, expected {delta:?}", command.line()));
        }
        let logged = ExecContext { now: now.min(group.clock >> 16), ..place };
        // An error that the command gets with or without the expiry, such as one about its
        // arguments, shows nothing of the key.
        if matches!(answer, Answer::Error(_)) && command.apply(&before, logged)?.1 == answer {
            return Ok(answer);
        }
        let ends = before.counting_expiry().map_or(0, |expiry| expiry.end);
        if ends > group.clock >> 16 && ends <= now {
            return Err(format!(
                "{} observed the expiry at {ends}, which no entry records",
                command.line()
            ));
        }
        let expired = before.seen(logged.now).untils.values().any(|until| *until <= now);
        if expired && command.apply(&before, logged)?.1 != answer {
            return Err(format!(
                "{} observed a field's expiry, which no entry records",
                command.line()
            ));
        }
        Ok(answer)
    }

    /// Applies an entry that delivers a source group's writes up to `index`.
    pub fn arrives(&mut self, at: At, entry: &Entry, source: At, index: u64) {
        let from = &self.groups[&source].own_writes;
        let group = &self.groups[&at];
        let had = group.arrived.get(&source).copied().unwrap_or(0);
        let upto = from.partition_point(|(at, _)| *at <= index).max(had);
        let incoming = from[had..upto].iter().filter(|(_, update)| group.owns(update.slot));
        let incoming: Vec<KeyUpdate> = incoming.map(|(_, update)| update.clone()).collect();
        let group = self.group(at);
        group.arrived.insert(source, upto);
        incoming.iter().for_each(|update| group.join(update));
        group.clock = group.clock.max(entry.clock);
    }

    /// Checks and applies an entry that delivers full-sync rows from another cluster.
    pub fn rows_arrive(
        &mut self,
        at: At,
        entry: &Entry,
        cluster: usize,
        rows: &[KeyUpdate],
    ) -> CheckResult {
        for row in rows {
            let mut sources = self.groups.iter().filter(|((of, _), _)| *of == cluster);
            let source = sources.find(|(_, source)| source.owns(row.slot));
            let known = source.map(|(_, source)| source.key(&row.key)).unwrap_or_default();
            let ms = row.written.expired_ms;
            if ms > entry.clock >> 16 {
                return Err(format!("a full sync removes a field before its expiry at {ms}"));
            }
            let both = known.with(&row.written.delta);
            if both != known {
                return Err(format!(
                    "a full sync carries {:?}, but its source knew {known:?}",
                    row.written.delta
                ));
            }
        }
        let group = self.group(at);
        rows.iter().for_each(|row| group.join(row));
        group.clock = group.clock.max(entry.clock);
        Ok(())
    }

    /// Applies an entry that writes no keys.
    pub fn nothing(&mut self, at: At, entry: &Entry) {
        let group = self.group(at);
        group.clock = group.clock.max(entry.clock);
    }

    /// The expected view of a key in every cluster, once all writes have arrived.
    pub fn shows(&self, key: &[u8], now: u64) -> Vec<String> {
        lines(&self.all.get(key).map(|key| key.seen(now)).unwrap_or_default())
    }

    /// The expected view of a key in one group's current state.
    pub fn shows_at(&self, at: At, key: &[u8], now: u64) -> Vec<String> {
        lines(&self.groups[&at].keys.get(key).map(|key| key.seen(now)).unwrap_or_default())
    }

    /// The join of all writes ever made to a key.
    pub fn all_of(&self, key: &[u8]) -> Key {
        self.all.get(key).cloned().unwrap_or_default()
    }
}

impl Group {
    /// The list positions that are written for the first time.
    fn fresh(&self, updates: &[KeyUpdate]) -> Vec<Text> {
        let named = updates.iter().flat_map(|update| {
            let known = self.keys.get(&update.key);
            let names = update.written.delta.elements.keys();
            names.filter(move |name| known.is_none_or(|key| !key.elements.contains_key(*name)))
        });
        let of_lists = named.filter(|(kind, _)| *kind == Kind::List);
        of_lists.map(|(_, position)| position.clone()).collect()
    }

    /// Checks an entry's writes against its command, and returns the expected reply.
    fn command(
        &self,
        entry: &Entry,
        updates: &[KeyUpdate],
        command: &Command,
    ) -> CheckResult<Answer> {
        let now = if updates.is_empty() { command.now } else { entry.last.ms() };
        let fresh = self.fresh(updates);
        let place = ExecContext {
            stamp: entry.last,
            now,
            counter: self.is.counter,
            fresh: &fresh,
            level: self.level,
        };
        let (before, delta, answer) = self.execute(command, place)?;
        let name = &command.words[1];
        if let Some(other) = updates.iter().find(|update| update.key != *name) {
            let key = String::from_utf8_lossy(&other.key);
            return Err(format!("{} unexpectedly writes to {key}", command.line()));
        }
        let nothing = Written::default();
        let written = updates.first().map_or(&nothing, |update| &update.written);
        let case = Case { before: &before, rules: &delta, entry: written, now };
        if let Some(wrong) = case.wrong() {
            return Err(format!(
                "{} with timestamp {:?}: {wrong}; the key was {before:?}",
                command.line(),
                entry.last
            ));
        }
        Ok(answer)
    }
}

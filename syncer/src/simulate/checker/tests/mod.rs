//! Small scripted histories: the checker accepts what the rules allow and rejects anything else.

mod compound;

mod counters;

mod expiries;

mod fields;

mod resets;

mod tombstones;

mod full_sync;

mod whole;

use super::field_expiry::{FieldExpiry, KeptFieldExpiry};
use super::history::{At, CheckResult, Command, Entry, GroupSpec, History, KeyUpdate};
use super::judge::Written;
use super::local::{Answer, Level};
use super::plain::{
    Counter, CounterTotal, Element, Expiry, Key, KeyTombstone, Kind, Register, Reset, Stamp, Text,
    TypeRegister,
};
use super::yielding::{KeptExpiry, Yielding};
use std::collections::BTreeSet;

/// Clusters 1, 2 and 3, with one group each. A command gets the first timestamp of its millisecond.
struct Scenario {
    history: History,
    entries: u64,
}

const ALL: (u16, u16) = (0, 16_383);

fn at(cluster: u8) -> At {
    (usize::from(cluster) - 1, 0)
}

fn stamp(ms: u64, cluster: u8) -> Stamp {
    Stamp { clock: ms << 16, cluster }
}

fn counter(cluster: u8) -> Counter {
    (cluster, 1)
}

fn words(line: &str) -> Vec<Text> {
    line.split(' ').map(|word| word.into()).collect()
}

impl Scenario {
    /// At format level 4, where every key tombstone is firm.
    fn new() -> Scenario {
        Scenario::at_level(Level::Four)
    }

    fn at_level(level: Level) -> Scenario {
        let mut history = History::default();
        for cluster in 1..=3 {
            history.add(at(cluster), GroupSpec { counter: counter(cluster), slots: ALL });
            history.set_level(at(cluster), level);
        }
        Scenario { history, entries: 0 }
    }

    /// Judges a command whose entry has the delta `says`, in the notation of [`parse_delta`].
    fn does(&mut self, cluster: u8, ms: u64, line: &str, says: &str) -> CheckResult<Answer> {
        self.does_at(cluster, stamp(ms, cluster), line, parse_delta(says, stamp(ms, cluster)))
    }

    fn does_at(
        &mut self,
        cluster: u8,
        at_: Stamp,
        line: &str,
        says: Written,
    ) -> CheckResult<Answer> {
        let command = Command { words: words(line), now: at_.ms(), before: None };
        if says.delta == Key::default() {
            return self.history.idle(at(cluster), &command);
        }
        self.entries += 1;
        let entry = Entry { index: self.entries, first: at_, last: at_, clock: at_.clock };
        let update = KeyUpdate { key: command.words[1].clone(), slot: 7, written: says };
        let answer = self.history.own(at(cluster), &entry, vec![update], Some(&command))?;
        Ok(answer.expect("an entry with a command has an answer"))
    }

    /// Like `does`, and expects the checker to accept the delta.
    fn did(&mut self, cluster: u8, ms: u64, line: &str, says: &str) -> &mut Scenario {
        self.does(cluster, ms, line, says).unwrap_or_else(|wrong| panic!("{line}: {wrong}"));
        self
    }

    /// Expects the checker to reject each of these deltas.
    fn never(&mut self, cluster: u8, ms: u64, line: &str, says: &[&str]) -> &mut Scenario {
        for says in says {
            let verdict = self.does(cluster, ms, line, says);
            assert!(verdict.is_err(), "{line} at {ms} may say {says:?}: {verdict:?}");
        }
        self
    }

    /// Delivers all writes of `from` to `to`.
    fn arrives(&mut self, from: u8, to: u8) -> &mut Scenario {
        let entry = Entry { index: 0, ..Entry::default() };
        self.history.arrives(at(to), &entry, at(from), self.entries);
        self
    }

    fn all_arrives(&mut self) -> &mut Scenario {
        let pairs = (1..=3).flat_map(|from| (1..=3).map(move |to| (from, to)));
        pairs
            .filter(|(from, to)| from != to)
            .fold(self, |scenario, (from, to)| scenario.arrives(from, to))
    }

    /// Asserts one cluster's view of a key.
    fn shows(&mut self, cluster: u8, ms: u64, key: &str, want: &str) -> &mut Scenario {
        let shown = self.history.shows_at(at(cluster), key.as_bytes(), ms).join(" ");
        assert_eq!(shown, want, "{key} at {ms} in cluster {cluster}");
        self
    }

    /// Delivers all writes, and asserts every cluster's view of a key.
    fn converges_to(&mut self, ms: u64, key: &str, want: &str) {
        self.all_arrives();
        assert_eq!(self.history.shows(key.as_bytes(), ms).join(" "), want, "{key} at {ms}");
        for cluster in 1..=3 {
            self.shows(cluster, ms, key, want);
        }
    }
}

/// Parses a delta with one timestamp. Its parts are separated by `;`, and a string's element is
/// `.`.
/// * `hash`, `text`: a type register.
/// * `floor`: a key tombstone. `over 4@2`: the tombstone of a losing type register.
/// * `ends hash 30`, `ends hash 30 low 5`: an expiry.
/// * `yields`: a yielding tombstone. `after 4@2`: marks that one as followed by a creation.
/// * `keeps 30`: the key's kept expiry. `f saw 30 of 4@2`: a field's. `f cancels 4@2`: its end.
/// * `f=1`, `f gone`: a value and a removal. `f voided`: the void expiry of a removal.
/// * `f sum 4 since 26`: a counter total.
/// * `f takes 4@26.2`: absorbs the total of 4 that cluster 2 had at 26 ms.
/// * `f keeps 2`: the row still holds cluster 2's total.
fn parse_delta(text: &str, stamp: Stamp) -> Written {
    let mut written = Written::default();
    let mut kind = Kind::Hash;
    for part in text.split(';').map(str::trim).filter(|part| !part.is_empty()) {
        let words: Vec<&str> = part.split(' ').collect();
        if ["hash", "text", "."].contains(&words[0]) {
            kind = kind_of(words[0]);
        }
        part_of(&mut written, kind, &words, stamp);
    }
    written
}

fn kind_of(word: &str) -> Kind {
    if word == "hash" { Kind::Hash } else { Kind::Text }
}

fn number<T: std::str::FromStr>(word: &str) -> T {
    word.parse().unwrap_or_else(|_| panic!("{word} is a number"))
}

fn split(word: &str, by: char) -> (&str, &str) {
    word.split_once(by).unwrap_or_else(|| panic!("{word} has a {by}"))
}

fn stamp_of(word: &str) -> Stamp {
    let (ms, cluster) = split(word, '@');
    stamp(number(ms), number(cluster))
}

fn part_of(written: &mut Written, kind: Kind, words: &[&str], at: Stamp) {
    let key = &mut written.delta;
    match words {
        ["hash" | "text"] => key.claim = Some(TypeRegister { stamp: at, kind }),
        ["floor"] => key.floor = KeyTombstone::below(at),
        ["over", of] => key.floor = KeyTombstone::through(stamp_of(of)),
        ["yields"] => key.yielding = Some(Yielding { stamp: at, created: None }),
        ["after", of] => key.yielding = Some(Yielding { stamp: stamp_of(of), created: Some(at) }),
        ["keeps", end] => key.kept = Some(KeptExpiry { stamp: at, end: number(end) }),
        ["ends", kind, end, rest @ ..] => {
            let low = rest.get(1).map_or(0, |low| number(low));
            let (kind, end) = (kind_of(kind), number(end));
            key.expiry = Some(Expiry { stamp: at, kind, end, low });
        }
        [name, rest @ ..] => {
            let (name, value) = name.split_once('=').map_or((*name, None), |(n, v)| (n, Some(v)));
            let name = (kind, if name == "." { Text::new() } else { name.into() });
            if let ["keeps", cluster] = rest {
                let holds = BTreeSet::from([counter(number(cluster))]);
                written.holds.insert(name, holds);
                return;
            }
            let element = key.elements.entry(name).or_default();
            match value {
                Some(value) => set(element, at, Some(value.into())),
                None => element_of(element, rest, at),
            }
        }
        [] => {}
    }
}

fn set(element: &mut Element, stamp: Stamp, value: Option<Text>) {
    element.register = Some(Register { stamp, value, until: 0, keeps_expiry: false });
}

fn element_of(element: &mut Element, words: &[&str], at: Stamp) {
    match words {
        ["until", end, rest @ ..] => {
            let low = rest.get(1).map_or(0, |low| number(low));
            element.expiry =
                Some(FieldExpiry { stamp: at, end: number(end), low, ..FieldExpiry::default() });
        }
        ["voided"] => {
            element.expiry =
                Some(FieldExpiry { stamp: at, of_removal: true, ..FieldExpiry::default() })
        }
        ["saw", end, "of", since] => {
            let (since, end) = (stamp_of(since), number(end));
            element.kept = KeptFieldExpiry { stamp: at, since, end }.alone();
            element.register.iter_mut().for_each(|register| register.keeps_expiry = true);
        }
        ["cancels", of] => {
            element.kept = KeptFieldExpiry { stamp: stamp_of(of), since: at, end: 0 }.alone()
        }
        ["gone"] => set(element, at, None),
        ["sum", sum, "since", start] => {
            let start = stamp(number(start), at.cluster);
            let sum = CounterTotal { start, stamp: at, sum: number(sum) };
            element.sums.insert(counter(at.cluster), sum);
        }
        ["takes", what] => {
            let (sum, from) = split(what, '@');
            let (ms, cluster) = split(from, '.');
            let cluster = number(cluster);
            let reset = Reset { stamp: stamp(number(ms), cluster), sum: number(sum), by: at };
            element.resets.insert(counter(cluster), reset);
        }
        other => panic!("no such words: {other:?}"),
    }
}

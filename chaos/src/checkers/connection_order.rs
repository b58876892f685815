//! `connection_order`: a connection's commands on a key take effect in the order sent, also when
//! they are pipelined, are in transactions, or follow a refused command.
//!
//! The key is a log: each write appends its own number, and each read returns the whole log. So
//! every reply names a position, and no search is needed to check linearizability too. A write with
//! an unknown outcome may take effect late, but never before a command that preceded it.

use super::Violation;
use std::ops::Range;
use std::time::Instant;

pub(crate) const INVARIANT: &str = "connection_order";

/// What became of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Effect {
    /// A write was acknowledged, with so many entries before it.
    Appended(usize),
    /// A read returned these entries.
    Saw(Vec<usize>),
    /// It was certainly not executed.
    Refused,
    Unknown,
}

/// One command.
#[derive(Debug, Clone)]
pub(crate) struct Command {
    pub connection: usize,
    /// The same for the commands of one transaction, and otherwise unique in the connection.
    pub request: usize,
    pub is_write: bool,
    pub sent: Instant,
    pub replied: Option<Instant>,
    pub effect: Effect,
}

/// The commands on one key, each connection's in the order sent. A write appends its index here.
#[derive(Debug, Clone)]
pub(crate) struct Log {
    pub key: String,
    pub commands: Vec<Command>,
}

impl Log {
    /// Checks everything. The key must not have lost a write meanwhile, as in a failover it may.
    pub fn check(&self) -> Option<Violation> {
        self.check_reads().or_else(|| self.violation(self.positions()))
    }

    /// Checks each read by itself, with the rules that hold even after a loss.
    pub fn check_reads(&self) -> Option<Violation> {
        self.violation(self.reads().try_for_each(|(read, seen)| self.entries(seen, Some(read))))
    }

    /// The same for a later read in any cluster.
    pub fn check_final(&self, entries: &[usize]) -> Option<Violation> {
        let result = self.entries(entries, None);
        self.violation(result.map_err(|what| format!("in the end, in {entries:?}, {what}")))
    }

    fn reads(&self) -> impl Iterator<Item = (usize, &[usize])> {
        self.commands.iter().enumerate().filter_map(|(number, command)| match &command.effect {
            Effect::Saw(entries) => Some((number, &entries[..])),
            _ => None,
        })
    }

    fn same_request(&self, one: usize, other: usize) -> bool {
        let [one, other] = [one, other].map(|number| &self.commands[number]);
        (one.connection, one.request) == (other.connection, other.request)
    }

    /// Whether `first` was answered, and must take effect before `second`.
    fn precedes(&self, first: usize, second: usize) -> bool {
        let [one, other] = [first, second].map(|number| &self.commands[number]);
        matches!(one.effect, Effect::Appended(_) | Effect::Saw(_))
            && (one.connection == other.connection && first < second
                || one.replied.is_some_and(|at| at < other.sent))
    }

    fn entries(&self, entries: &[usize], read: Option<usize>) -> Result<(), String> {
        for (place, &write) in entries.iter().enumerate() {
            let command = self.commands.get(write).filter(|command| command.is_write);
            let command = command.ok_or_else(|| format!("write {write} was never sent"))?;
            if command.effect == Effect::Refused {
                return Err(format!("write {write} was refused, but took effect"));
            }
            if entries[..place].contains(&write) {
                return Err(format!("write {write} took effect twice"));
            }
            let mut before = entries[..place].iter();
            if let Some(later) = before.find(|other| self.precedes(write, **other)) {
                return Err(format!("write {later} took effect before write {write}"));
            }
        }
        let outside = |write: &&usize| read.is_none_or(|read| !self.same_request(read, **write));
        for &write in entries.iter().filter(outside) {
            let is_missing = |other: &usize| {
                self.commands[*other].is_write
                    && self.same_request(write, *other)
                    && !entries.contains(other)
            };
            if let Some(other) = (0..self.commands.len()).find(is_missing) {
                return Err(format!("write {write} is seen without {other} of its transaction"));
            }
        }
        Ok(())
    }

    fn positions(&self) -> Result<(), String> {
        let log = self.reads().map(|(_, seen)| seen).max_by_key(|seen| seen.len());
        let log = log.unwrap_or_default();
        if let Some((read, _)) = self.reads().find(|(_, seen)| !log.starts_with(seen)) {
            return Err(format!("read {read} is no prefix of {log:?}"));
        }
        // The lengths of the log before and after each command that is known to have run.
        let mut spans: Vec<(usize, Range<usize>)> = Vec::new();
        for (number, command) in self.commands.iter().enumerate() {
            let found = log.iter().position(|write| *write == number);
            let span = match (&command.effect, found) {
                (Effect::Appended(at), _) if found != (*at < log.len()).then_some(*at) => {
                    return Err(format!("write {number} is not at {at} in {log:?}"));
                }
                (&Effect::Appended(at), _) | (Effect::Unknown, Some(at)) => at..at + 1,
                (Effect::Saw(seen), _) => seen.len()..seen.len(),
                _ => continue,
            };
            spans.push((number, span));
        }
        for (first, one) in &spans {
            if let Some((second, _)) =
                spans.iter().find(|(it, other)| self.precedes(*first, *it) && other.start < one.end)
            {
                return Err(format!("command {second} ran before command {first}"));
            }
        }
        let is_interrupted = |[(first, one), (second, other)]: &&[(usize, Range<usize>); 2]| {
            self.same_request(*first, *second) && one.end != other.start
        };
        match spans.array_windows().find(is_interrupted) {
            Some([(first, _), _]) => {
                Err(format!("a write interrupted a transaction after {first}"))
            }
            None => Ok(()),
        }
    }

    fn violation(&self, result: Result<(), String>) -> Option<Violation> {
        let what = result.err()?;
        let lines = self.commands.iter().enumerate().map(|(number, command)| {
            let Command { connection, request, is_write, effect, .. } = command;
            let name = if *is_write { "APPEND" } else { "GET" };
            format!(
                "\n  {number}: connection {connection}, request {request}: {name} -> {effect:?}"
            )
        });
        let what = format!("{}: {what}:{}", self.key, lines.collect::<String>());
        Some(Violation { invariant: INVARIANT, what })
    }
}

#[cfg(test)]
mod tests {
    use super::Effect::{Appended, Refused, Saw, Unknown};
    use super::*;
    use std::time::Duration;

    /// Concurrent commands, each with its connection and request.
    fn log(commands: &[(usize, usize, Effect)]) -> Log {
        let sent = Instant::now();
        let commands = commands.iter().cloned().map(|(connection, request, effect)| {
            let is_write = !matches!(effect, Saw(_));
            Command { connection, request, is_write, sent, replied: Some(sent), effect }
        });
        Log { key: "k".into(), commands: commands.collect() }
    }

    /// Plain commands of one connection.
    fn pipeline(effects: &[Effect]) -> Log {
        log(&Vec::from_iter(effects.iter().cloned().enumerate().map(|(at, it)| (0, at, it))))
    }

    #[track_caller]
    fn assert_caught(found: Option<Violation>, words: &str) {
        assert!(found.as_ref().is_some_and(|it| it.what.contains(words)), "{found:?}");
    }

    #[test]
    fn an_unknown_write_may_take_effect_in_its_place_later_or_never() {
        for (at, seen) in [(2, vec![0, 2, 3]), (1, vec![0, 3, 2]), (1, vec![0, 3])] {
            let log = pipeline(&[Appended(0), Refused, Unknown, Appended(at), Saw(seen)]);
            assert_eq!(log.check(), None);
        }
    }

    #[test]
    fn reordered_lost_repeated_and_refused_writes_are_caught() {
        for (effects, words) in [
            (vec![Appended(0), Saw(vec![])], "command 1 ran before command 0"),
            (vec![Appended(1), Appended(0)], "command 1 ran before command 0"),
            (vec![Saw(vec![1]), Appended(0)], "command 1 ran before command 0"),
            (vec![Saw(vec![1]), Unknown], "command 1 ran before command 0"),
            (vec![Appended(1), Unknown, Saw(vec![1, 0])], "write 1 took effect before write 0"),
            (vec![Refused, Saw(vec![0])], "write 0 was refused, but took effect"),
            (vec![Unknown, Saw(vec![0, 0])], "write 0 took effect twice"),
            (vec![Saw(vec![7])], "write 7 was never sent"),
            (vec![Unknown, Appended(0), Saw(vec![0])], "write 1 is not at 0"),
            (vec![Unknown, Unknown, Saw(vec![0]), Saw(vec![1])], "read 2 is no prefix"),
        ] {
            assert_caught(pipeline(&effects).check(), words);
        }
    }

    #[test]
    fn a_transaction_is_atomic_and_isolated() {
        let with = |last, other| {
            log(&[(0, 0, Appended(0)), (0, 0, Saw(vec![0])), (0, 0, Appended(last)), (1, 0, other)])
        };
        assert_eq!(with(1, Saw(vec![0, 2])).check(), None);
        assert_caught(with(1, Saw(vec![0])).check(), "write 0 is seen without 2");
        assert_caught(with(2, Appended(1)).check(), "interrupted a transaction after 1");
    }

    #[test]
    fn another_connection_sees_what_was_acknowledged_before_it_asked() {
        let mut log = log(&[(0, 0, Appended(0)), (1, 0, Saw(vec![]))]);
        assert_eq!(log.check(), None);
        log.commands[1].sent += Duration::from_millis(1);
        assert_caught(log.check(), "command 1 ran before command 0");
    }

    #[test]
    fn a_loss_excuses_a_missing_write_but_not_a_refused_one() {
        let log = pipeline(&[Appended(0), Refused, Saw(vec![])]);
        assert_eq!((log.check_reads(), log.check_final(&[])), (None, None));
        assert_caught(log.check_final(&[0, 1]), "write 1 was refused");
    }
}

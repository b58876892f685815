//! Checks the writes on the forwarding ports. No I/O.
//!
//! * `forwarding_is_exact`: no write gets `-READONLY` or is applied twice. One that was refused, as
//!   with `-TRYAGAIN`, is in no region, and in a cut-off file only as unacknowledged, or if a
//!   takeover has cut it off first. One that was acknowledged is visible in the client's region at
//!   once. No accident excuses any of this.
//! * `last_copy_survives` and `acked_survives`: as for writes on the plain port. A write from a
//!   standby is in two regions, so no wipe excuses its loss. If there are only two, it counts as
//!   confirmed by `WAITDC`. One from a returning region is only as safe as a write at the home.

use crate::checkers::{Violation, exactly_once};
use crate::resp::Value;
use crate::scenario::drill::check::{History, Write};
use crate::scenario::drill::names::Name;
use crate::workload::Counts;
use std::collections::BTreeSet;
use std::time::Duration;

const FORWARDING_IS_EXACT: &str = "forwarding_is_exact";
/// Stands for the home where a client cannot tell which peer that was.
const SOME_PEER: Name = "a peer";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// With the key's new value.
    Acknowledged(i64),
    NotApplied,
    ReadOnly,
    /// `-UNKNOWN`, or no reply.
    Unknown,
    /// A reply that promises nothing, such as the error for a dropped namespace.
    Other,
}

impl Outcome {
    /// From the replies to one command or one transaction.
    pub fn of(replies: &[Value]) -> Outcome {
        let outcomes = replies.iter().map(|reply| match reply {
            Value::Int(value) => Outcome::Acknowledged(*value),
            Value::Array(results) => Outcome::of(results),
            Value::Error(line) if line.starts_with(b"READONLY") => Outcome::ReadOnly,
            Value::Error(line) => {
                match exactly_once::Outcome::of_error(&String::from_utf8_lossy(line)) {
                    exactly_once::Outcome::Refused => Outcome::NotApplied,
                    exactly_once::Outcome::Unknown => Outcome::Unknown,
                    _ => Outcome::Other,
                }
            }
            _ => Outcome::Other,
        });
        outcomes.fold(Outcome::Other, |last, next| match last {
            Outcome::ReadOnly => last,
            _ => next,
        })
    }
}

/// An increment of a new key.
#[derive(Debug, Clone)]
pub(crate) struct Attempt {
    /// Its region is the client's.
    pub(super) write: Write,
    pub outcome: Outcome,
    /// The client's region was a standby both before and after.
    pub from_standby: bool,
    /// Its reply has waited for its own region, which a returning one may skip.
    pub is_held: bool,
    /// The key's value in that region right after the reply. A missing key counts as 0.
    pub read_back: Option<i64>,
    /// Its value in each region in the end.
    pub finals: Vec<i64>,
    /// It is in a cut-off file, and not marked as unacknowledged there.
    pub is_saved: bool,
    /// Under `--wait-regions`, the home moved while it waited. Its first attempt may be cut off.
    pub outlived_home: bool,
}

impl Attempt {
    pub fn new(region: Name, namespace: Name, tag: Name, key: &str, sent: Duration) -> Attempt {
        let (key, at) = (key.to_owned(), sent);
        Attempt {
            write: Write { region, namespace, tag, key, counter: 1, sent, at, confirmed: false },
            outcome: Outcome::Unknown,
            from_standby: false,
            is_held: true,
            read_back: None,
            finals: Vec::new(),
            is_saved: false,
            outlived_home: false,
        }
    }

    pub(super) fn is_acknowledged(&self) -> bool {
        matches!(self.outcome, Outcome::Acknowledged(_))
    }

    fn flaw(&self) -> Option<&'static str> {
        let times = self.finals.iter().copied().chain(self.read_back).max().unwrap_or(0);
        Some(match self.outcome {
            Outcome::ReadOnly => "answered with -READONLY",
            Outcome::NotApplied if times > 0 || (self.is_saved && !self.outlived_home) => {
                "refused, but applied"
            }
            _ if times > 1 => "applied more than once",
            Outcome::Acknowledged(value) if value != 1 => "answered with a wrong value",
            Outcome::Acknowledged(_) if self.read_back == Some(0) => "not visible in its region",
            _ => return None,
        })
    }

    /// The write on a plain port that would be as safe.
    fn as_plain(&self, history: &History, regions: &[Name]) -> Write {
        let mut write = self.write.clone();
        if !self.is_held {
            // Its client cannot tell which region was the home.
            let destroyed = history.destroyed.iter().find(|it| write.sent <= it.until);
            write.region = destroyed.map_or(SOME_PEER, |it| it.region);
        } else if self.from_standby {
            (write.region, write.confirmed) = match *regions {
                [first, second] => (if first == write.region { second } else { first }, true),
                _ => (SOME_PEER, false),
            };
        }
        // A held reply can come after the end of a copy that had the write.
        if let Some(destroyed) = history.destroyed.iter().find(|it| write.sent <= it.until) {
            write.at = write.at.min(destroyed.until);
        }
        write
    }
}

/// In the order in which they were sent.
#[derive(Debug, Clone, Default)]
pub(crate) struct Attempts(pub Vec<Attempt>);

impl Attempts {
    /// `forwarding_is_exact`, for what has been read so far.
    pub fn inexact(&self) -> Vec<Violation> {
        let flaws = self.0.iter().filter_map(|it| Some(format!("{}: {it:?}", it.flaw()?)));
        flaws.map(|what| Violation { invariant: FORWARDING_IS_EXACT, what }).collect()
    }

    /// The losses that no accident in `history` excuses. `waits` means `--wait-regions 1`.
    pub(super) fn lost(&self, history: &History, regions: &[Name], waits: bool) -> Vec<Violation> {
        let keys = |is_meant: fn(&Attempt) -> bool| -> BTreeSet<String> {
            self.0.iter().filter(|it| is_meant(it)).map(|it| it.write.key.clone()).collect()
        };
        let (kept, saved) = (keys(|it| !it.finals.contains(&0)), keys(|it| it.is_saved));
        let acknowledged = self.0.iter().filter(|it| it.is_acknowledged());
        let writes = acknowledged.map(|it| it.as_plain(history, regions)).collect();
        let history = History { writes, ..history.clone() };
        let mut violations = history.lost(&kept, &saved);
        if waits {
            violations.extend(history.lost_despite_waiting(&kept));
        }
        violations
    }

    /// The outcomes, and the longest gap between writes. Of the acknowledged writes, only those
    /// from a standby count, because the others may not have crossed a link.
    pub fn counts(&self) -> (Counts, Duration) {
        let (mut counts, mut times) = (Counts::default(), Vec::new());
        for attempt in &self.0 {
            match attempt.outcome {
                Outcome::Acknowledged(_) if attempt.from_standby => {
                    counts.writes += 1;
                    counts.reads += u64::from(attempt.read_back.is_some());
                    times.push(attempt.write.at);
                }
                Outcome::Acknowledged(_) => {}
                Outcome::NotApplied => counts.refused += 1,
                Outcome::Unknown | Outcome::Other => counts.unknown += 1,
                Outcome::ReadOnly => counts.unexpected += 1,
            }
        }
        times.sort_unstable();
        (counts, times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Acknowledged, NotApplied, Other, ReadOnly, Unknown};
    use super::*;
    use crate::scenario::drill::check::Period;
    use crate::scenario::drill::names::{EAST, REGIONS, WEST};

    /// Sent in west at 10 s, and answered at 12 s.
    fn attempt(outcome: Outcome, finals: [i64; 2]) -> Attempt {
        let mut sent = Attempt::new(WEST, "default", "a", "key", Duration::from_secs(10));
        sent.write.at = Duration::from_secs(12);
        Attempt { outcome, finals: finals.to_vec(), ..sent }
    }

    #[test]
    fn the_last_reply_decides_unless_any_is_readonly() {
        let error = |text: &'static str| Value::Error(text.into());
        let ok = || Value::Simple("OK".into());
        for (replies, outcome) in [
            (vec![Value::Int(2)], Acknowledged(2)),
            (vec![ok(), ok(), Value::Array(vec![Value::Int(1)])], Acknowledged(1)),
            (vec![ok(), ok(), error("TRYAGAIN after READONLY")], NotApplied),
            (vec![ok(), error("READONLY east"), error("EXECABORT")], ReadOnly),
            (vec![error("UNKNOWN no answer")], Unknown),
            (vec![error("ERR no such namespace")], Other),
        ] {
            assert_eq!(Outcome::of(&replies), outcome, "{replies:?}");
        }
    }

    #[test]
    fn a_write_is_applied_as_often_as_its_reply_says() {
        for (outcome, read_back, finals, is_saved, violations) in [
            (Acknowledged(1), Some(1), [1, 1], false, 0),
            (Acknowledged(1), None, [0, 0], true, 0),
            (Acknowledged(1), Some(0), [1, 1], false, 1),
            (Acknowledged(1), Some(1), [1, 2], false, 1),
            (Acknowledged(2), None, [0, 0], false, 1),
            (NotApplied, Some(0), [0, 0], false, 0),
            (NotApplied, Some(1), [0, 0], false, 1),
            (NotApplied, Some(0), [0, 1], false, 1),
            (NotApplied, Some(0), [0, 0], true, 1),
            (Unknown, Some(0), [1, 1], false, 0),
            (Unknown, Some(1), [0, 0], false, 0),
            (Unknown, None, [2, 2], false, 1),
            (ReadOnly, Some(0), [0, 0], false, 1),
        ] {
            let all = Attempts(vec![Attempt { read_back, is_saved, ..attempt(outcome, finals) }]);
            assert_eq!(all.inexact().len(), violations, "{all:?}");
        }
        let cut_off = |finals| {
            let one =
                Attempt { is_saved: true, outlived_home: true, ..attempt(NotApplied, finals) };
            Attempts(vec![one]).inexact().len()
        };
        assert_eq!([cut_off([0, 0]), cut_off([0, 1])], [0, 1]);
    }

    #[test]
    fn an_acknowledged_write_is_lost_only_as_its_accident_allows() {
        for case @ (regions, from_standby, wipe, is_saved, waits, is_allowed) in [
            (2, false, None, false, false, false),
            (2, false, None, true, false, true),
            (2, false, None, true, true, false),
            (2, false, Some((WEST, 11)), false, false, true),
            (2, false, Some((WEST, 9)), false, false, false),
            (2, true, None, true, false, false),
            (2, true, Some((EAST, 20)), true, false, false),
            (2, true, Some((WEST, 20)), false, false, false),
            (2, true, Some((WEST, 20)), true, false, true),
            (3, true, None, true, false, true),
            (3, true, Some((WEST, 20)), false, false, false),
        ] {
            let destroyed = wipe.map(|(region, second)| {
                let (from, until) = (Duration::ZERO, Duration::from_secs(second));
                Period { region, namespace: None, from, until }
            });
            let history = History { destroyed: Vec::from_iter(destroyed), ..History::default() };
            let passes = |outcome, finals| {
                let one = Attempt { from_standby, is_saved, ..attempt(outcome, finals) };
                Attempts(vec![one]).lost(&history, &REGIONS[..regions], waits).is_empty()
            };
            assert_eq!(passes(Acknowledged(1), [1, 0]), is_allowed, "{case:?}");
            assert!(passes(Acknowledged(1), [1, 1]) && passes(Unknown, [0, 0]), "{case:?}");
        }
    }

    #[test]
    fn a_write_at_the_home_does_not_count_as_forwarded() {
        let local = attempt(Acknowledged(1), [1, 1]);
        let forwarded = Attempt { from_standby: true, read_back: Some(1), ..local.clone() };
        let (counts, _) = Attempts(vec![local, forwarded, attempt(NotApplied, [0, 0])]).counts();
        assert_eq!(counts, Counts { writes: 1, reads: 1, refused: 1, ..Counts::default() });
    }
}

//! `exactly_once`: an acknowledged write is applied once, a refused one never, and one with an
//! unknown outcome at most once. [`Outcome::of_error`] tells every checker what an error means.

/// The prefix of the error for a write to a nearly full disk.
pub(crate) const DISK_FULL: &str = "ERR the disk is nearly full";

/// The errors of a fault after which a write was certainly not applied. The first is a client's
/// own, and the last three are those of Redis.
const REFUSALS: [&str; 11] = [
    "cannot connect to",
    "TRYAGAIN",
    "LOADING",
    "READONLY",
    "NOREPLICAS",
    "EXECABORT",
    "MOVED",
    DISK_FULL,
    "ASK",
    "CLUSTERDOWN",
    "MASTERDOWN",
];
/// The errors that leave the outcome open: a client's own, and the server's.
const UNKNOWNS: [&str; 2] = ["outcome unknown", "UNKNOWN"];

/// What became of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// The reply says that so many writes to its key came before it.
    Acknowledged(usize),
    /// It was not applied, and never will be.
    Refused,
    /// It may have been applied, or may yet be.
    Unknown,
    /// An error that no fault explains, such as `WRONGTYPE`. It promises nothing.
    Unexpected,
}

impl Outcome {
    /// Classifies the text of an error reply, or of a [`RespError`](crate::resp::RespError).
    pub fn of_error(error: &str) -> Outcome {
        let begins_with = |words: &&str| {
            error.strip_prefix(*words).is_some_and(|rest| !rest.starts_with(char::is_alphanumeric))
        };
        if REFUSALS.iter().any(begins_with) {
            Outcome::Refused
        } else if UNKNOWNS.iter().any(begins_with) {
            Outcome::Unknown
        } else {
            Outcome::Unexpected
        }
    }
}

/// Checks a list against the outcomes of the writes 0, 1, 2 and so on, which append their numbers.
pub fn check(outcomes: &[Outcome], list: &[usize]) -> Result<(), String> {
    let mut places: Vec<Vec<usize>> = vec![Vec::new(); outcomes.len()];
    for (index, number) in list.iter().enumerate() {
        places.get_mut(*number).ok_or_else(|| format!("{number} was never sent"))?.push(index);
    }
    for (number, (outcome, found)) in outcomes.iter().zip(places).enumerate() {
        let is_right = match outcome {
            Outcome::Acknowledged(index) => found == [*index],
            Outcome::Refused => found.is_empty(),
            Outcome::Unknown | Outcome::Unexpected => found.len() <= 1,
        };
        if !is_right {
            return Err(format!("write {number} was {outcome:?}, but is at {found:?}"));
        }
    }
    Ok(())
}

/// Checks a counter against the outcomes of its increments by 1.
pub fn check_counter(outcomes: &[Outcome], value: usize) -> Result<(), String> {
    let most = outcomes.iter().filter(|outcome| **outcome != Outcome::Refused).count();
    if value > most {
        return Err(format!("the counter is {value}, but only {most} writes were not refused"));
    }
    let mut writers = vec![None; value];
    for (number, outcome) in outcomes.iter().enumerate() {
        let Outcome::Acknowledged(before) = outcome else { continue };
        let lost = || format!("write {number} was {outcome:?}, but the counter is {value}");
        if let Some(other) = writers.get_mut(*before).ok_or_else(lost)?.replace(number) {
            return Err(format!("writes {other} and {number} were both {outcome:?}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Acknowledged, Refused, Unexpected, Unknown};
    use super::*;
    use crate::resp::RespError;

    #[test]
    fn lost_repeated_moved_refused_and_invented_writes_are_found() {
        let outcomes = [Acknowledged(0), Refused, Unknown];
        assert_eq!(check(&outcomes, &[0]), Ok(()));
        assert_eq!(check(&outcomes, &[0, 2]), Ok(()));
        let wrong: [&[usize]; 6] = [&[], &[0, 0], &[0, 2, 2], &[2, 0], &[0, 1], &[0, 3]];
        for list in wrong {
            assert!(check(&outcomes, list).is_err(), "{list:?}");
        }
    }

    #[test]
    fn a_counter_has_each_acknowledged_increment_and_no_refused_one() {
        let outcomes = [Acknowledged(0), Refused, Unknown, Acknowledged(1)];
        let allowed = (0..6).filter(|value| check_counter(&outcomes, *value).is_ok());
        assert_eq!(Vec::from_iter(allowed), [2, 3]);
        assert!(check_counter(&[Acknowledged(0), Acknowledged(0)], 2).is_err());
    }

    #[test]
    fn only_the_first_words_of_an_error_decide_its_outcome() {
        let cause = std::io::ErrorKind::ConnectionRefused.into();
        let not_sent = RespError::NotSent { address: "node".into(), cause }.to_string();
        let no_reply = RespError::Unknown("TRYAGAIN".into()).to_string();
        for (error, outcome) in [
            (not_sent.as_str(), Refused),
            ("TRYAGAIN after UNKNOWN", Refused),
            ("EXECABORT", Refused),
            ("ERR the disk is nearly full: writes are refused", Refused),
            (no_reply.as_str(), Unknown),
            ("UNKNOWN outcome: no quorum", Unknown),
            ("ASKING", Unexpected),
            ("ERR TRYAGAIN", Unexpected),
        ] {
            assert_eq!(Outcome::of_error(error), outcome, "{error}");
        }
    }
}

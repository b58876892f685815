//! Limits the wait for PD's conditions for a pause, and picks the reasons to show. No I/O.

use flotilla_backup::{Error, Result};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Distinct reasons that are shown. The error at the limit has the latest ones in any case.
const REASONS_MAX: usize = 64;

/// All waits of one copy.
#[derive(Default)]
pub(super) struct Waiting {
    limit: Duration,
    waited: Duration,
    /// When PD last put the pause off, unless one has begun since.
    put_off: Option<Instant>,
    shown: BTreeSet<String>,
}

impl Waiting {
    pub(super) fn new(limit: Duration) -> Waiting {
        Waiting { limit, ..Waiting::default() }
    }

    /// Notes that PD has put the pause off. Returns the new reasons, or an error at the limit.
    pub(super) fn note(&mut self, mut reasons: Vec<String>, now: Instant) -> Result<Vec<String>> {
        self.waited += now - self.put_off.replace(now).unwrap_or(now);
        if self.waited >= self.limit {
            return Err(Error::TimedOut(format!(
                "the time limit is reached after {} s, and {}. The old groups still serve, and \
                 the copy is kept. Check `flotilla status` and `flotilla link list`",
                self.waited.as_secs(),
                reasons.join("; ")
            )));
        }
        reasons.retain(|it| self.shown.len() < REASONS_MAX && self.shown.insert(it.clone()));
        Ok(reasons)
    }

    /// Stops counting until PD puts a pause off again.
    pub(super) fn suspend(&mut self) {
        self.put_off = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_is_shown_once_and_only_waiting_counts_towards_the_limit() {
        let (began, mut waiting) = (Instant::now(), Waiting::new(Duration::from_secs(10)));
        let at = |seconds| began + Duration::from_secs(seconds);
        let lines = |text: &str| Vec::from_iter(text.split_whitespace().map(str::to_owned));
        assert_eq!(waiting.note(lines("down"), at(0)), Ok(lines("down")));
        assert_eq!(waiting.note(lines("down fenced"), at(9)), Ok(lines("fenced")));
        waiting.suspend();
        assert_eq!(waiting.note(lines("down"), at(60)), Ok(lines("")));
        let error = waiting.note(lines("fenced"), at(61)).unwrap_err().to_string();
        assert!(error.contains("10 s") && error.contains("fenced"), "{error}");
    }
}

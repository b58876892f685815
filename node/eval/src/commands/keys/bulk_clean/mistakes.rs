//! Selections that are well formed, but almost certainly select more than was meant.

use super::options::{BulkClean, KeyTime, quoted};
use flotilla_base::time::{self, NANOS_PER_DAY, NANOS_PER_MS, Nanos};

/// How far in the future a range that starts in the past may end.
const END_AHEAD_MAX: Nanos = 366 * NANOS_PER_DAY;

impl BulkClean {
    /// Refuses a likely mistake. The error has no `ERR` in front.
    pub fn check_plausible(&self, now_ms: u64) -> Result<(), String> {
        let now = Nanos::from(now_ms) * NANOS_PER_MS;
        let to = self.to.as_deref().unwrap_or_default();
        self.check_relative("FROM", &self.from)?;
        self.check_relative("TO", to)?;
        for range in self.time_ranges() {
            if range.start <= now && (now + END_AHEAD_MAX..Nanos::MAX).contains(&range.end) {
                return Err(format!(
                    "the time range ends at {}, more than a year from now: write a date as \
                     2026-03-01T14, or +inf for no end",
                    time::format_time((range.end / NANOS_PER_MS) as u64)
                ));
            }
            if range.start <= 0 {
                self.check_not_a_date("FROM", &self.from, "start (--since)")?;
            }
            if range.end == Nanos::MAX {
                self.check_not_a_date("TO", to, "end (--before)")?;
            }
        }
        Ok(())
    }

    /// Whether a time range starts in the past and has an end that is not in the past.
    pub fn reaches_the_present(&self, now_ms: u64) -> bool {
        let now = Nanos::from(now_ms) * NANOS_PER_MS;
        let mut ranges = self.time_ranges();
        ranges.any(|range| range.start <= now && (now..Nanos::MAX).contains(&range.end))
    }

    fn check_not_a_date(&self, option: &str, bound: &[u8], side: &str) -> Result<(), String> {
        let is_date = match time::bound(bound) {
            Some(_) => bound.get(4) == Some(&b'-'),
            // `20260301`, `2026/03/01` and `now` sort after every Unix time.
            None => {
                self.time.as_ref().is_some_and(KeyTime::starts_the_name)
                    && matches!(bound, [b'2', b'0', ..] | [b'A'..=b'Z' | b'a'..=b'z', ..])
            }
        };
        if !is_date {
            return Ok(());
        }
        Err(format!(
            "{option} compares names byte by byte, not times: give {} as the time range's {side}, \
             in the form 2026-03-01",
            quoted(bound)
        ))
    }

    /// A bound can start with a prefix of one byte by chance.
    fn check_relative(&self, option: &str, bound: &[u8]) -> Result<(), String> {
        match bound.strip_prefix(&self.prefix[..]).filter(|_| self.prefix.len() > 1) {
            Some(rest) => Err(format!(
                "{option} repeats the prefix, but is compared with what follows it: write {}, or \
                 use ALLKEYS (--all-keys) with whole names in both FROM and TO",
                quoted(rest)
            )),
            None => Ok(()),
        }
    }
}

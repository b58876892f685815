//! Selections that are well formed, but have a second reading that is more likely to be meant.
//!
//! These are refused:
//! * A time range from the past to more than a year from now, if its end is a number that also
//!   reads as a date. `2026030114` is a Unix time in 2034. `9999999999` and `2100-01-01` are
//!   accepted.
//! * A bound that repeats a prefix of two or more bytes: `PREFIX cpu: TO cpu:17`. The same number
//!   as the prefix is accepted: `PREFIX 20 FROM 20 TO 21`.
//! * A date in `FROM` or `TO` on the open side of a time range:
//!   `--since 2026-01-01 --to 2026-03-01`. With a time in field 1, also `20260301` or `now`.

use super::options::{BulkClean, KeyTime, quoted};
use flotilla_base::time::{self, NANOS_PER_DAY, NANOS_PER_MS, Nanos};

/// A range from the past that ends further ahead than this may have a misread end.
const END_AHEAD_MAX: Nanos = 366 * NANOS_PER_DAY;

/// Whether a bound is a number that starts as a date does: `20260301`, `260301` or `25032026`.
fn is_compact_date(bound: &[u8]) -> bool {
    let Some(digits) = bound.get(..8).filter(|it| it.iter().all(u8::is_ascii_digit)) else {
        return false;
    };
    let pairs = [0usize, 2, 4, 6].map(|at| (digits[at] - b'0') * 10 + (digits[at + 1] - b'0'));
    matches!(pairs, [19..=21, _, 1..=12, 1..=31] | [_, 1..=12, 1..=31, _])
}

impl BulkClean {
    /// Refuses a likely mistake. The error has no `ERR` in front.
    pub fn check_plausible(&self, now_ms: u64) -> Result<(), String> {
        let now = Nanos::from(now_ms) * NANOS_PER_MS;
        let to = self.to.as_deref().unwrap_or_default();
        self.check_relative("FROM", &self.from)?;
        self.check_relative("TO", to)?;
        for (range, end) in self.time_ranges().zip(&self.time_ends) {
            if range.start <= now && range.end >= now + END_AHEAD_MAX && is_compact_date(end) {
                return Err(format!(
                    "the time range ends at {}, but that number also reads as a date: write the \
                     end as 2026-03-01T14, or +inf for no end",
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

    /// A bound can start with a prefix of one byte by chance, or be the same number as the prefix.
    fn check_relative(&self, option: &str, bound: &[u8]) -> Result<(), String> {
        let is_same_number = self.prefix == bound && bound.iter().all(u8::is_ascii_digit);
        let is_chance = self.prefix.len() <= 1 || is_same_number;
        match bound.strip_prefix(&self.prefix[..]).filter(|_| !is_chance) {
            Some(rest) => Err(format!(
                "{option} repeats the prefix, but is compared with what follows it: write {}, or \
                 use ALLKEYS (--all-keys) with whole names in both FROM and TO",
                quoted(rest)
            )),
            None => Ok(()),
        }
    }
}

//! Selections that are well formed, but almost certainly select more than was meant.

use super::options::{BulkClean, quoted};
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
                check_not_a_date("FROM", &self.from, "start (--since)")?;
            }
            if range.end == Nanos::MAX {
                check_not_a_date("TO", to, "end (--before)")?;
            }
        }
        Ok(())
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

fn check_not_a_date(option: &str, bound: &[u8], side: &str) -> Result<(), String> {
    match bound.get(4) == Some(&b'-') && time::bound(bound).is_some() {
        true => Err(format!(
            "{option} compares names byte by byte, not times: give {} as the time range's {side}",
            quoted(bound)
        )),
        false => Ok(()),
    }
}

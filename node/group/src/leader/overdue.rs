//! Measures the backlogs of expiry and garbage collection, as the age of the oldest index row that
//! is due. That takes one seek per index, whereas counting the rows would take a scan.

use bytes::Bytes;
use flotilla_model::keys::{self, fields};
use flotilla_model::local_expiry::{Horizon, index_after};
use flotilla_model::view::Rows;
use flotilla_topology::ids::GroupId;
use flotilla_topology::policy::Expiration;
use flotilla_topology::stamp::Hlc;
use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

/// The ages of a group's oldest expired data and of its oldest garbage; 0 if there is none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Overdue {
    expiry_ms: u64,
    garbage_ms: u64,
}

impl Overdue {
    pub(super) fn read(rows: &dyn Rows, policy: Expiration, now_ms: u64) -> io::Result<Overdue> {
        let key = first_time(rows, keys::expiries_until(now_ms))?;
        let field = first_time(rows, fields::due_until(now_ms))?;
        let string = match policy == Expiration::Local {
            true => first_time(rows, Horizon::read(rows)?.next..index_after(now_ms))?,
            false => None,
        };
        // The notes about a key's expiries come first, and have no time.
        let timed =
            keys::garbage_until(Hlc::ZERO).end..keys::garbage_until(Hlc::from_ms(now_ms)).end;
        let garbage = first_time(rows, timed)?;
        let age = |ms: Option<u64>| ms.map_or(0, |ms| now_ms.saturating_sub(ms));
        Ok(Overdue {
            expiry_ms: age(key).max(age(field)).max(age(string)),
            garbage_ms: age(garbage.map(|at| Hlc(at).ms())),
        })
    }

    fn publish(self, group: GroupId) {
        metrics::gauge!("flotilla_expiry_backlog_seconds", "group" => group.to_string())
            .set(self.expiry_ms as f64 / 1000.0);
        metrics::gauge!("flotilla_collect_backlog_seconds", "group" => group.to_string())
            .set(self.garbage_ms as f64 / 1000.0);
    }
}

/// The time in the first row of a part of an index. In each index it follows the kind byte.
fn first_time(rows: &dyn Rows, due: Range<Bytes>) -> io::Result<Option<u64>> {
    if due.is_empty() {
        return Ok(None);
    }
    let first = rows.scan_part(keys::of_kind(due.end[0]), due, false).next().transpose()?;
    Ok(first.and_then(|(row, _)| row[1..].first_chunk().copied().map(u64::from_be_bytes)))
}

/// A leader's backlog gauges. They return to 0 when it steps down.
#[derive(Debug, Default)]
pub(super) struct OverdueGauges {
    shown: Option<(GroupId, Overdue)>,
    measured_at: Option<Instant>,
}

impl OverdueGauges {
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.measured_at.is_none_or(|at| now >= at + MEASURE_INTERVAL)
    }

    pub(super) fn set(&mut self, group: GroupId, overdue: Overdue, now: Instant) {
        self.measured_at = Some(now);
        if self.shown.replace((group, overdue)) != Some((group, overdue)) {
            overdue.publish(group);
        }
    }
}

impl Drop for OverdueGauges {
    fn drop(&mut self) {
        if let Some((group, _)) = self.shown {
            Overdue::default().publish(group);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leader::pacing::EXPIRE_BATCH_MIN;
    use crate::testing::Solo;

    /// The gauges, in whole seconds, after a step that runs `seconds` later.
    fn shown_after(solo: &mut Solo, seconds: u64) -> [u64; 2] {
        solo.wall_ms += seconds * 1000;
        solo.waited += Duration::from_secs(seconds);
        solo.leader.housekeep(&solo.rows, solo.clock()).unwrap();
        solo.land();
        let (_, overdue) = solo.leader.maintenance.gauges.shown.unwrap();
        [overdue.expiry_ms, overdue.garbage_ms].map(|ms| (ms + 500) / 1000)
    }

    #[test]
    fn an_expiry_backlog_is_shown_until_the_next_leader_has_removed_it() {
        let mut solo = Solo::new(false);
        for key in 0..=2 * EXPIRE_BATCH_MIN {
            solo.line(&format!("SET {key} v EX 5"));
        }
        assert_eq!(shown_after(&mut solo, 1), [0, 0]);
        assert_eq!(shown_after(&mut solo, 7), [3, 0]);
        solo.restart();
        assert_eq!(shown_after(&mut solo, 1), [4, 0]);
        assert_eq!(shown_after(&mut solo, 1), [0, 0]);
    }

    /// Nothing is collected here, because the group does not know the live clusters.
    #[test]
    fn garbage_that_has_to_wait_is_shown() {
        let mut solo = Solo::new(true);
        for line in ["SET expiring v EX 5", "SET deleted v", "DEL deleted"] {
            solo.line(line);
        }
        assert_eq!(shown_after(&mut solo, 2), [0, 2]);
        assert_eq!(shown_after(&mut solo, 58), [55, 60]);
    }
}

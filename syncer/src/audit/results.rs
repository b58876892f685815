//! Audit results for one group and peer, as reported to PD with the link status and as metrics.

use super::pass::{SlotVerdict, ranges};
use flotilla_topology::api::LinkAudit;
use flotilla_topology::ids::GroupId;
use flotilla_topology::slot::{Slot, SlotRange};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

/// The most differing slots that the status lists.
const NAMED_MAX: usize = 8;

/// Written by the audit task, and read for status reports and metrics.
#[derive(Clone, Default)]
pub struct AuditResults {
    /// `None` until the audit starts.
    findings: Arc<Mutex<Option<Findings>>>,
}

struct Findings {
    different: BTreeSet<Slot>,
    /// The slots that the current pass has compared.
    compared: u64,
    undecided: u64,
    /// The slots that the current pass has yet to decide.
    left: u64,
    /// The last complete pass: compared slots, undecided slots, and end time.
    last: Option<(u64, u64, Instant)>,
    began: Instant,
    waits_for: Option<String>,
}

impl AuditResults {
    /// Starts with no findings.
    pub fn begin(&self, now: Instant) {
        *self.findings.lock() = Some(Findings {
            different: BTreeSet::new(),
            compared: 0,
            undecided: 0,
            left: 0,
            last: None,
            began: now,
            waits_for: None,
        });
    }

    fn with<T>(&self, change: impl FnOnce(&mut Findings) -> T) -> Option<T> {
        self.findings.lock().as_mut().map(change)
    }

    /// Resets the counters for a whole pass, which may have found slots `equal` before it resumed.
    pub fn pass_begins(&self, equal: u64, left: u64) {
        self.with(|now| (now.compared, now.undecided, now.left) = (equal, 0, left));
    }

    /// Records decided slots. Returns those that are newly different, for the log.
    pub fn decided(&self, decided: &[(Slot, SlotVerdict)]) -> Vec<Slot> {
        let new = self.with(|now| {
            let mut new = Vec::new();
            for (slot, found) in decided {
                now.compared += 1;
                now.left = now.left.saturating_sub(1);
                match found {
                    SlotVerdict::Equal => drop(now.different.remove(slot)),
                    SlotVerdict::Different if now.different.insert(*slot) => new.push(*slot),
                    SlotVerdict::Different => {}
                    // A slot that differed stays different until it is seen to be equal.
                    SlotVerdict::Undecided => now.undecided += 1,
                }
            }
            now.waits_for = None;
            new
        });
        new.unwrap_or_default()
    }

    /// A pass over the whole group has ended.
    pub fn pass_ended(&self, at: Instant) {
        self.with(|now| now.last = Some((now.compared, now.undecided, at)));
    }

    /// Discards the result of the last pass.
    pub fn clear_last_pass(&self) {
        self.with(|now| now.last = None);
    }

    /// Records why the audit is waiting.
    pub fn waits(&self, reason: String) {
        self.with(|now| now.waits_for = Some(reason));
    }

    /// The slots that are different, as ranges.
    pub fn different(&self) -> Vec<SlotRange> {
        self.with(|now| ranges(now.different.iter().copied())).unwrap_or_default()
    }

    /// The audit status that is reported to PD.
    pub fn status(&self) -> Option<LinkAudit> {
        self.with(|now| LinkAudit {
            different_slots: now.different.len() as u64,
            first_slots: now.different.iter().take(NAMED_MAX).copied().collect(),
            undecided_slots: now.last.map_or(0, |(_, undecided, _)| undecided),
            compared_slots: now.last.map_or(0, |(compared, _, _)| compared),
            age_seconds: now.last.map(|(_, _, at)| at.elapsed().as_secs_f64()),
            waits_for: now.waits_for.clone(),
        })
    }

    /// Sets the metrics. The age counts from the beginning while no pass has ended.
    pub fn publish(&self, peer: &str, group: GroupId) {
        let Some(began) = self.with(|now| now.last.map_or(now.began, |(_, _, at)| at)) else {
            return;
        };
        let Some(status) = self.status() else { return };
        let left = self.with(|now| now.left).unwrap_or(0);
        set(peer, group, status.different_slots, status.undecided_slots, left);
        metrics::gauge!("flotilla_link_audit_age_seconds", &labels(peer, group))
            .set(began.elapsed().as_secs_f64());
    }

    /// Clears the findings when the audit stops, so that an alert does not fire forever.
    pub fn end(&self, peer: &str, group: GroupId) {
        *self.findings.lock() = None;
        set(peer, group, 0, 0, 0);
        metrics::gauge!("flotilla_link_audit_age_seconds", &labels(peer, group)).set(0.0);
    }
}

fn labels(peer: &str, group: GroupId) -> [(&'static str, String); 2] {
    [("peer", peer.to_owned()), ("group", group.to_string())]
}

fn set(peer: &str, group: GroupId, different: u64, undecided: u64, left: u64) {
    let labels = labels(peer, group);
    metrics::gauge!("flotilla_link_different_slots", &labels).set(different as f64);
    metrics::gauge!("flotilla_link_undecided_slots", &labels).set(undecided as f64);
    metrics::gauge!("flotilla_link_audit_backlog_slots", &labels).set(left as f64);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_differing_slot_is_reported_until_it_is_seen_to_be_equal() {
        let results = AuditResults::default();
        assert_eq!(results.status(), None);
        results.begin(Instant::now());
        results.pass_begins(0, 8);
        let of = |slots: &[u16], found| -> Vec<(Slot, SlotVerdict)> {
            slots.iter().map(|slot| (Slot(*slot), found)).collect()
        };
        results.decided(&of(&[1, 2], SlotVerdict::Equal));
        let found = of(&[5, 6, 9], SlotVerdict::Different);
        assert_eq!(results.decided(&found), [Slot(5), Slot(6), Slot(9)]);
        assert!(results.decided(&found).is_empty(), "they are known");
        assert_eq!(results.status().unwrap().age_seconds, None);
        results.pass_ended(Instant::now());
        results.pass_begins(0, 8);
        results.decided(&of(&[5, 7], SlotVerdict::Undecided));
        let range = |first, last| SlotRange { first: Slot(first), last: Slot(last) };
        assert_eq!(results.different(), [range(5, 6), range(9, 9)]);
        results.decided(&of(&[6, 9], SlotVerdict::Equal));
        results.waits("the link is down".into());
        let status = results.status().unwrap();
        assert_eq!((status.different_slots, status.first_slots), (1, vec![Slot(5)]));
        assert_eq!((status.compared_slots, status.undecided_slots), (8, 0), "of the whole pass");
        assert_eq!(status.waits_for.as_deref(), Some("the link is down"));
        results.end("west", GroupId(1));
        assert_eq!(results.status(), None);
    }
}

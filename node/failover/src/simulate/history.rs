//! The acknowledged writes of a history, and the invariants over them.

use super::Violation;
use crate::messages::Terms;
use crate::policy::MAX_LOSS_MIN_MS;
use flotilla_topology::api::Home;
use flotilla_topology::ids::ClusterId;
use std::collections::BTreeMap;

/// The most writes of one group in a history.
pub(super) const WRITES_MAX: usize = 1024;

/// The writes that a copy of a group has, by their numbers.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Writes([u64; WRITES_MAX / 64]);

impl Writes {
    pub(super) fn insert(&mut self, number: usize) {
        self.0[number / 64] |= 1 << (number % 64);
    }

    pub(super) fn merge(&mut self, other: &Writes) {
        self.0.iter_mut().zip(other.0).for_each(|(ours, theirs)| *ours |= theirs);
    }

    pub(super) fn contains(&self, number: usize) -> bool {
        self.0[number / 64] >> (number % 64) & 1 == 1
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Acked {
    pub group: usize,
    pub number: usize,
    pub at_ms: u64,
    pub home: Home,
    /// What the policy promised for it.
    pub waited: bool,
}

#[derive(Debug, Default)]
pub(super) struct History {
    pub log: Vec<String>,
    pub takeovers: usize,
    /// Some takeover was reported to have lost nothing.
    pub was_lossless: bool,
    /// When each group last acknowledged a write.
    pub acked_ms: BTreeMap<usize, u64>,
    /// The operator has accepted losses beyond the policy.
    pub accepts_loss: bool,
    /// The writes that are not known to be lost.
    acked: Vec<Acked>,
    /// For each fenced cluster, the greatest assignment that has acknowledged a write without it.
    replaced: BTreeMap<ClusterId, Home>,
    /// The greatest assignment under which each group has acknowledged a write.
    homes: BTreeMap<usize, Home>,
}

pub(super) fn violated<T>(invariant: &'static str, what: String) -> Result<T, Violation> {
    Err(Violation { invariant, what })
}

impl History {
    pub(super) fn note(&mut self, now_ms: u64, line: String) {
        self.log.push(format!("{now_ms:>6} {line}"));
    }

    /// The policy has changed, so the earlier one promises nothing more.
    pub(super) fn release(&mut self) {
        self.acked.clear();
    }

    /// A cluster has started from an older copy, so the next acknowledgements are checked for losses
    /// even if their assignment is the same.
    pub(super) fn recheck(&mut self) {
        self.homes.clear();
    }

    /// Checks an acknowledgement by a copy that has these writes.
    pub(super) fn acknowledge(
        &mut self,
        write: Acked,
        (terms, has): (&Terms, &Writes),
        is_promised: bool,
    ) -> Result<(), Violation> {
        let Acked { group, at_ms, home, .. } = write;
        if let Some(later) = self.replaced.get(&home.cluster).filter(|later| **later > home) {
            return violated("one_writer", format!("{home:?} acknowledges after {later:?}"));
        }
        for cluster in &terms.without {
            let known = self.replaced.entry(*cluster).or_insert(home);
            *known = home.max(*known);
        }
        if self.homes.get(&group).is_none_or(|known| *known < home) {
            self.homes.insert(group, home);
            self.note(at_ms, format!("group {group} acknowledges under {terms:?}"));
            self.check_losses(group, has)?;
        }
        self.acked_ms.insert(group, at_ms);
        self.acked.extend(is_promised.then_some(write));
        Ok(())
    }

    fn check_losses(&mut self, group: usize, has: &Writes) -> Result<(), Violation> {
        let is_lost = |write: &mut Acked| write.group == group && !has.contains(write.number);
        let lost: Vec<Acked> = self.acked.extract_if(.., is_lost).collect();
        if self.accepts_loss {
            return Ok(());
        }
        if let Some(write) = lost.iter().find(|write| write.waited) {
            return violated("acked_survives", format!("lost {write:?}"));
        }
        match lost.first().zip(lost.last()) {
            Some((first, last)) if last.at_ms - first.at_ms > MAX_LOSS_MIN_MS => {
                violated("loss_is_bounded", format!("lost from {first:?} to {last:?}"))
            }
            _ => Ok(()),
        }
    }
}

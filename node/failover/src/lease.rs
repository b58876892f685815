//! A node's side of a namespace's lease: the grants that it holds, and what follows from them.

use crate::messages::{AloneFlag, Grant, LeaseRequest, Terms};
use crate::policy::{Guard, Policy};
use crate::progress::{Position, Progress};
use crate::timing::{LEASE_SEEN_MS, LEASE_USED_MS, RECENT_MS};
use flotilla_base::flaws::{self, Flaw};
use flotilla_topology::api::Home;
use flotilla_topology::ids::{ClusterId, GroupId};
use std::collections::BTreeMap;

/// The grants that a node holds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lease(Vec<Held>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Held {
    voter: ClusterId,
    terms: Terms,
    until_ms: u64,
}

impl Lease {
    /// Whether a group with this guard may admit and acknowledge writes under these terms.
    pub fn permits(&self, guard: &Guard, terms: &Terms, now_ms: u64) -> bool {
        let in_force = |held: &&Held| now_ms < held.until_ms && held.terms.covers(terms);
        !guard.automatic
            || guard.has_majority(|id| self.0.iter().filter(in_force).any(|held| held.voter == id))
    }
}

/// A voter's answer to the latest claim that it has answered.
#[derive(Debug, Clone)]
struct Answer {
    asked_ms: u64,
    version: u64,
    /// The assignment of the claim, if it was granted.
    granted: Option<Home>,
    marks: BTreeMap<GroupId, AloneFlag>,
    lost: BTreeMap<GroupId, Position>,
    alone: bool,
    leased_home: Option<ClusterId>,
}

/// What a node has heard from the voters about one namespace.
#[derive(Debug, Clone, Default)]
pub struct Holder {
    lease: Lease,
    policy: Option<Policy>,
    answers: BTreeMap<ClusterId, Answer>,
}

impl Holder {
    /// The grants.
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// The greatest policy that a voter has named.
    pub fn policy(&self) -> Option<&Policy> {
        self.policy.as_ref()
    }

    /// Takes a voter's answer to a claim that was sent at `asked_ms`.
    pub fn take(
        &mut self,
        voter: ClusterId,
        (claim, asked_ms): (&LeaseRequest, u64),
        grant: Grant,
        now_ms: u64,
    ) {
        if self.answers.get(&voter).is_some_and(|later| later.asked_ms > asked_ms) {
            return;
        }
        let (version, terms) = (grant.policy.guard.version, &claim.terms);
        if grant.granted {
            let from_ms = if flaws::has(Flaw::LeaseFromReply) { now_ms } else { asked_ms };
            let is_replaced = |held: &Held| held.voter == voter && terms.covers(&held.terms);
            self.lease.0.retain(|held| now_ms < held.until_ms && !is_replaced(held));
            let until_ms = from_ms + LEASE_USED_MS;
            self.lease.0.push(Held { voter, terms: terms.clone(), until_ms });
        }
        let marks = claim.led.iter().filter_map(|led| Some((led.group, led.mark?))).collect();
        let granted = grant.granted.then_some(terms.home);
        let (lost, alone, leased_home) = (grant.lost, grant.alone, grant.leased_home);
        let answer = Answer { asked_ms, version, granted, marks, lost, alone, leased_home };
        self.answers.insert(voter, answer);
        if self.policy.as_ref().is_none_or(|known| known.guard.version < version) {
            self.policy = Some(grant.policy);
        }
        assert!(
            self.grants_run_from_claims() || flaws::has(Flaw::LeaseFromReply),
            "rule 1: a node stops relying on a grant before its voter counts it as expired"
        );
    }

    /// Whether no grant outlasts the latest claim that its voter has answered by more than a lease.
    fn grants_run_from_claims(&self) -> bool {
        self.lease.0.iter().all(|held| {
            let answer = self.answers.get(&held.voter);
            answer.is_some_and(|it| held.until_ms <= it.asked_ms + LEASE_USED_MS)
        })
    }

    /// Whether a majority has answered recently, of a group's voters or of the latest policy's.
    /// A group that needs no lease need not hear anybody.
    pub fn hears(&self, guard: &Guard, now_ms: u64) -> bool {
        let has_answered =
            |id| self.answers.get(&id).is_some_and(|it| now_ms < it.asked_ms + RECENT_MS);
        let latest = self.policy.iter().map(|policy| &policy.guard);
        !guard.automatic || latest.chain([guard]).any(|guard| guard.has_majority(has_answered))
    }

    /// In a standby: the home, if some voter has just seen it hold its lease.
    pub fn leased_home(&self, now_ms: u64) -> Option<ClusterId> {
        let recent = |it: &&Answer| now_ms < it.asked_ms + LEASE_SEEN_MS;
        self.answers.values().filter(recent).find_map(|it| it.leased_home)
    }

    /// The guard that a group under the assignment `home` shall adopt now (rule 6).
    pub fn next_guard(&self, guard: &Guard, home: Home) -> Option<&Guard> {
        let policy = self.policy.as_ref().filter(|it| it.guard.version > guard.version)?;
        let next = &policy.guard;
        let agrees = |id| {
            let answer = self.answers.get(&id);
            answer.is_some_and(|it| it.version == next.version && it.granted == Some(home))
        };
        let allows = |guard: &Guard| !guard.automatic || guard.has_majority(agrees);
        let is_forced =
            policy.forced.is_some_and(|from| home >= from) || flaws::has(Flaw::GuardDroppedEarly);
        let is_agreed = allows(guard) && allows(next);
        assert!(
            !is_agreed || [guard, next].iter().all(|it| self.every_majority_has(it, next.version)),
            "rule 6: no majority of the old or the new voters can still act on an older policy"
        );
        (is_forced || is_agreed).then_some(next)
    }

    /// Whether each majority that a guard relies on has a voter with this version of the policy.
    fn every_majority_has(&self, guard: &Guard, version: u64) -> bool {
        let lags = |id| self.answers.get(&id).is_none_or(|it| it.version < version);
        !guard.automatic || !guard.has_majority(lags)
    }

    /// Whether some voter remembers an entry that a group with this history has lost (rule 8).
    pub fn is_rolled_back(&self, group: GroupId, progress: &Progress, now_ms: u64) -> bool {
        let recent = self.answers.values().filter(|it| now_ms < it.asked_ms + LEASE_USED_MS);
        recent.filter_map(|it| it.lost.get(&group)).any(|known| progress.has_lost(*known))
    }

    /// Under `--alone-after`: whether a majority has recorded any group of this home as alone.
    pub fn is_alone(&self, guard: &Guard, home: Home) -> bool {
        guard.has_majority(|id| {
            self.answers.get(&id).is_some_and(|it| it.alone && it.granted == Some(home))
        })
    }

    /// Whether a majority has recorded a group's mark under the assignment `home`.
    pub fn has_recorded(&self, guard: &Guard, home: Home, group: GroupId, mark: AloneFlag) -> bool {
        guard.has_majority(|id| {
            let answer = self.answers.get(&id).filter(|it| it.granted == Some(home));
            answer.is_some_and(|it| it.marks.get(&group) == Some(&mark))
        })
    }
}

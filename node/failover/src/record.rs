//! What a voter stores about a namespace. It is durable before any reply that follows from it.

use crate::policy::{Clusters, Policy};
use flotilla_topology::api::Home;
use flotilla_topology::ids::{ClusterId, GroupId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The most namespaces that a voter keeps records of.
pub const NAMESPACES_MAX: usize = 256;

/// A voter's records, by the name of the namespace.
pub type Records = BTreeMap<String, Record>;

/// Orders the marks of one group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FlagOrder {
    /// The incarnation of the group's cluster.
    pub incarnation: u32,
    /// The Raft term of its leader.
    pub term: u64,
    /// Rises with each mark of that leader.
    pub seq: u64,
}

/// The record of one namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The greatest policy that the voter has seen.
    pub policy: Policy,
    /// The voter may have lost an earlier record, and does not vote yet.
    pub learning: bool,
    /// The greatest assignment that some cluster has made.
    pub known: Home,
    /// The cluster that was fenced for it, if it is a takeover.
    pub replaced: Option<ClusterId>,
    /// The voter's own cluster has made that fence too.
    pub followed: bool,
    /// The epoch that was promised to each candidate, as far as it is above `known`.
    pub promises: BTreeMap<ClusterId, u64>,
    /// The voter's own cluster will not take over with an epoch up to this one.
    pub withdrawn: u64,
    /// The clusters that may hold a grant of this voter that has not expired.
    pub leased: Clusters,
    /// The clusters whose groups have all been seen to obey this version of the policy.
    pub enforcing: Clusters,
    /// The greatest assignment that was granted a lease.
    pub served: Option<Served>,
    /// The one before it, until the new one has opened.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub former: Option<Served>,
}

/// What a home has said about itself in granted claims.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Served {
    /// The assignment.
    pub home: Home,
    /// All its groups have been open.
    pub opened: bool,
    /// The clusters that it goes on without.
    pub without: Clusters,
    /// The groups that may have acknowledged writes which no peer has.
    pub alone: BTreeMap<GroupId, FlagOrder>,
}

impl Record {
    /// The record of a voter that knows only the policy.
    pub fn new(policy: Policy) -> Record {
        Record {
            learning: true,
            known: policy.first_home,
            replaced: None,
            followed: false,
            promises: BTreeMap::new(),
            withdrawn: 0,
            leased: Clusters::new(),
            enforcing: Clusters::new(),
            served: None,
            former: None,
            policy,
        }
    }

    /// Adopts a policy if it is newer.
    pub(crate) fn adopt(&mut self, policy: &Policy) {
        if policy.guard.version == self.policy.guard.version && self.policy.set.is_none() {
            // A voter of release 0.3.0 passes a policy on without its set.
            self.policy.set.clone_from(&policy.set);
        }
        if policy.guard.version <= self.policy.guard.version {
            return;
        }
        if policy.since != self.policy.since {
            let (learning, leased) = (self.learning, std::mem::take(&mut self.leased));
            *self = Record { learning, leased, ..Record::new(policy.clone()) };
        }
        self.policy = policy.clone();
        self.enforcing.clear();
    }

    /// Takes note of an assignment that some cluster has made.
    pub(crate) fn learn(&mut self, home: Home, replaced: Option<ClusterId>) {
        let floor = self.floor();
        if home > self.known {
            (self.known, self.replaced, self.followed) = (home, replaced, false);
            self.promises.retain(|&cluster, &mut epoch| Home { epoch, cluster } > home);
        } else if home == self.known {
            self.replaced = self.replaced.or(replaced);
        }
        assert_eq!(self.floor(), floor.max(home), "rule 2: no greater promise is dropped");
    }

    /// The assignments that were promised.
    pub(crate) fn promised(&self) -> impl Iterator<Item = Home> {
        self.promises.iter().map(|(&cluster, &epoch)| Home { epoch, cluster })
    }

    /// The least assignment that may still get a lease.
    pub(crate) fn floor(&self) -> Home {
        self.promised().fold(self.known, Home::max)
    }

    /// The home from which a switchover is moving the namespace, until the new one has opened.
    pub(crate) fn predecessor(&self) -> Option<&Served> {
        let (served, known) = (self.served.as_ref()?, self.known);
        let last = if served.home == known { self.former.as_ref()? } else { served };
        let is_awaited = self.replaced.is_none() && !served.without.contains(&last.home.cluster);
        let precedes = last.home.epoch + 1 == known.epoch && last.home.cluster != known.cluster;
        let has_opened = served.home == known && served.opened;
        (is_awaited && precedes && last.opened && !has_opened).then_some(last)
    }

    /// Merges the record of the voter `from`, which has the same `since`.
    pub(crate) fn merge(&mut self, from: ClusterId, theirs: &Record) {
        self.learn(theirs.known, theirs.replaced);
        self.promises.retain(|&cluster, &mut epoch| cluster != from || epoch > theirs.withdrawn);
        if theirs.policy.guard.version == self.policy.guard.version {
            self.enforcing.extend(&theirs.enforcing);
        }
        let home = |served: &Option<Served>| served.as_ref().map(|served| served.home);
        if home(&theirs.served) > home(&self.served) {
            // A voter that is learning may not have collected all marks of the former home.
            let former = std::mem::replace(&mut self.served, theirs.served.clone());
            self.former = former.filter(|_| !self.learning);
        }
        if self.learning {
            self.recover(theirs);
        }
    }

    /// Takes over the promises and marks of another voter, which a lost record may have had too.
    fn recover(&mut self, theirs: &Record) {
        for home in theirs.promised().filter(|home| *home > self.known) {
            let epoch = self.promises.entry(home.cluster).or_default();
            *epoch = home.epoch.max(*epoch);
        }
        let both = self.served.as_mut().zip(theirs.served.as_ref());
        let Some((ours, theirs)) = both.filter(|(ours, theirs)| ours.home == theirs.home) else {
            return;
        };
        ours.opened |= theirs.opened;
        ours.without.extend(&theirs.without);
        for (group, order) in &theirs.alone {
            let known = ours.alone.entry(*group).or_default();
            *known = (*order).max(*known);
        }
    }
}

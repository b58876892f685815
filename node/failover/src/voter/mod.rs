//! A voter: grants leases, exchanges records with the others, and promises takeovers.
//!
//! The caller stores [`Voter::records`] whenever they have changed, before it sends anything. It
//! stores [`Voter::positions`] at intervals.
//!
//! Storing the positions also tests a voter's storage. A witness does so every second. While that
//! fails it refuses gossip, but still renews the grants that its file covers. A leading PD with
//! automatic namespaces stores them every 30 s and tests its store every 5 s. It does not vote
//! while a write hangs or fails.
//!
//! A bid that has not won after 2 s is withdrawn in the candidate's store, which releases its
//! promises. If the candidate falls silent instead, the old home outbids and fences it.
//!
//! If a standby could take over, voters withhold the lease from 5 s to 10 s after a group of the
//! home has stopped working, so that it has expired when the standby wins.
//!
//! In a switchover, voters keep the source's *alone* marks until the target has opened. If the
//! source is silent for 3 s, the target bids against it, and is judged as its standby.

mod candidate;
mod describe;
mod fitness;
mod grants;
mod judge;
mod lossless;
#[cfg(test)]
mod tests;

pub use candidate::Takeover;
pub use describe::Names;

use crate::messages::{Entry, Gossip, Intent, LedGroup, Terms, Verdict};
use crate::policy::{Clusters, Policy};
use crate::progress::Positions;
use crate::record::{NAMESPACES_MAX, Record, Records};
use crate::status::Obstacle;
use crate::timing::{IMPAIRED_MS, LEASE_MS};
use flotilla_base::flaws::{self, Flaw};
use flotilla_topology::api::Home;
use flotilla_topology::ids::{ClusterId, GroupId};
use flotilla_topology::policy::FormatLevel;
use std::collections::BTreeMap;
use std::ops::Range;

/// A longer refusal is cut off.
const REFUSAL_CHARS_MAX: usize = 500;

/// The state of one voter.
#[derive(Debug, Clone)]
pub struct Voter {
    me: ClusterId,
    /// Identifies this run of the process, or this term of a PD leader.
    run: u64,
    started_ms: u64,
    records: Records,
    positions: Positions,
    /// What is not stored, for each record.
    watches: BTreeMap<String, Watch>,
    /// The other voters that have been heard, each with its last `run`.
    runs: BTreeMap<ClusterId, Option<u64>>,
    /// The format levels that they have named.
    levels: BTreeMap<ClusterId, Option<FormatLevel>>,
    /// When each other voter last refused gossip, and why.
    refusals: BTreeMap<ClusterId, (u64, String)>,
}

/// What a voter has observed about a namespace in this run.
#[derive(Debug, Clone, Default)]
struct Watch {
    /// The assignment and the policy's version, and since when both have been the same.
    current: Option<(Home, u64)>,
    since_ms: u64,
    clusters: BTreeMap<ClusterId, Activity>,
    /// The last gossip of each other voter.
    heard: BTreeMap<ClusterId, Heard>,
    /// The voters whose records have been merged while learning.
    learned: Clusters,
    bid: candidate::Bid,
}

/// What the nodes of one cluster have claimed.
#[derive(Debug, Clone, Default)]
struct Activity {
    claimed_ms: u64,
    granted_ms: Option<u64>,
    leased_ms: Option<u64>,
    /// When one of them last said that it lacks the lease of its home.
    unleased_ms: Option<u64>,
    /// When all its groups last served the current assignment.
    healthy_ms: u64,
    /// The size and the ids of the generation that `groups` belong to.
    partitions: u32,
    generation: Range<GroupId>,
    groups: BTreeMap<GroupId, Sighting>,
}

/// The last claim that named a group.
#[derive(Debug, Clone)]
struct Sighting {
    at_ms: u64,
    terms: Terms,
    unlinked: Clusters,
    group: LedGroup,
    is_rolled_back: bool,
}

#[derive(Debug, Clone)]
struct Heard {
    at_ms: u64,
    entry: Entry,
}

impl Watch {
    fn follow(&mut self, record: &Record, now_ms: u64) {
        let current = Some((record.known, record.policy.guard.version));
        if self.current != current {
            (self.current, self.since_ms) = (current, now_ms);
        }
    }
}

impl Voter {
    /// A voter that starts with what it has stored. `run` is a random number.
    pub fn new(
        me: ClusterId,
        run: u64,
        (records, positions): (Records, Positions),
        now_ms: u64,
    ) -> Voter {
        let watches = records.keys().map(|name| (name.clone(), Watch::default())).collect();
        let mut voter = Voter {
            me,
            run,
            started_ms: now_ms,
            records,
            positions,
            watches,
            levels: BTreeMap::new(),
            runs: BTreeMap::new(),
            refusals: BTreeMap::new(),
        };
        voter.tick(now_ms);
        voter
    }

    /// What must be stored.
    pub fn records(&self) -> &Records {
        &self.records
    }

    /// How far the other clusters have come. A cluster's store is no evidence about the cluster
    /// itself, since both may be restored together.
    pub fn positions(&self) -> Positions {
        self.positions.clone().without(self.me)
    }

    /// The format level of another voter's release, if it has named one in this run.
    pub fn level_of(&self, voter: ClusterId) -> Option<FormatLevel> {
        self.levels.get(&voter).copied().flatten()
    }

    /// Whether the gossip of another voter has arrived in this run.
    pub fn has_heard(&self, voter: ClusterId) -> bool {
        self.runs.contains_key(&voter)
    }

    /// Notices the time. Call it several times a second.
    pub fn tick(&mut self, now_ms: u64) {
        for (record, watch) in self.records.values_mut().zip(self.watches.values_mut()) {
            watch.follow(record, now_ms);
            // A grant of an earlier run may have been made just before this one began.
            let unknown = (!flaws::has(Flaw::GrantsForgotten)).then_some(self.started_ms);
            record.leased.retain(|cluster| {
                let granted_ms = watch.clusters.get(cluster).and_then(|it| it.granted_ms);
                granted_ms.or(unknown).is_some_and(|at_ms| now_ms < at_ms + LEASE_MS)
            });
            for activity in watch.clusters.values_mut() {
                activity.groups.retain(|_, seen| now_ms < seen.at_ms + IMPAIRED_MS);
            }
        }
    }

    /// Adopts a policy if it is newer. Returns `false` if there is no room for another namespace.
    pub fn adopt(&mut self, namespace: &str, policy: &Policy, now_ms: u64) -> bool {
        if !self.records.contains_key(namespace) {
            if self.records.len() >= NAMESPACES_MAX {
                return false;
            }
            let learning = !flaws::has(Flaw::WipedVoterVotes);
            let record = Record { learning, ..Record::new(policy.clone()) };
            self.records.insert(namespace.to_owned(), record);
            self.watches.insert(namespace.to_owned(), Watch::default());
        }
        if let Some((record, watch)) = self.parts(namespace) {
            record.adopt(policy);
            watch.follow(record, now_ms);
        }
        true
    }

    /// Takes note of an assignment in the map of the voter's own cluster, and of the cluster that
    /// has been fenced for it.
    pub fn learn(&mut self, namespace: &str, home: Home, fenced: Option<ClusterId>, now_ms: u64) {
        if let Some((record, watch)) = self.parts(namespace) {
            record.learn(home, fenced);
            watch.follow(record, now_ms);
        }
    }

    /// What to tell another voter, as a request or as the reply to its gossip.
    pub fn gossip(&self, to: ClusterId, now_ms: u64) -> Gossip {
        let readable =
            |it: Obstacle| if self.level_of(to).is_some() { it } else { it.at_level_3() };
        let entry = |((name, record), watch): ((&String, &Record), &Watch)| {
            let asked = watch.heard.get(&to).and_then(|heard| heard.entry.intent);
            let verdict = asked.map(|Intent { replaces, .. }| Verdict {
                replaces,
                obstacle: self.obstacle(record, watch, to, replaces, now_ms).map(readable),
            });
            let intent = watch.bid.intent();
            let outvoted = self.outvoted(record, watch, self.me, now_ms);
            (name.clone(), Entry { record: record.clone(), intent, verdict, outvoted })
        };
        Gossip {
            run: (now_ms >= self.started_ms + LEASE_MS).then_some(self.run),
            echo: self.runs.get(&to).copied().flatten(),
            entries: self.records.iter().zip(self.watches.values()).map(entry).collect(),
            level: Some(FormatLevel::CURRENT),
        }
    }

    /// Takes another voter's refusal of gossip, for the status.
    pub fn hear_refusal(&mut self, from: ClusterId, reason: &str, now_ms: u64) {
        let reason = reason.chars().filter(|it| !it.is_control()).take(REFUSAL_CHARS_MAX);
        self.refusals.insert(from, (now_ms, reason.collect()));
    }

    /// Takes the gossip of another voter.
    pub fn hear(&mut self, from: ClusterId, gossip: &Gossip, now_ms: u64) {
        self.runs.insert(from, gossip.run);
        self.levels.insert(from, gossip.level);
        self.refusals.remove(&from);
        let (me, is_new) = (self.me, gossip.echo == Some(self.run));
        for (namespace, entry) in &gossip.entries {
            self.adopt(namespace, &entry.record.policy, now_ms);
            let Some((record, watch)) = self.parts(namespace) else { continue };
            if record.policy.since != entry.record.policy.since {
                continue;
            }
            record.merge(from, &entry.record);
            watch.follow(record, now_ms);
            watch.heard.insert(from, Heard { at_ms: now_ms, entry: entry.clone() });
            if record.learning && is_new {
                watch.learned.insert(from);
                // Enough to meet every majority that this voter was part of.
                let guard = &record.policy.guard;
                let others = watch.learned.iter().filter(|it| **it != me);
                let learned = others.filter(|it| guard.voters.contains(it)).count();
                record.learning = learned + guard.majority() <= guard.voters.len();
                assert!(
                    record.learning
                        || !guard.has_majority(|id| id == me || !watch.learned.contains(&id)),
                    "rule 7: a voter has learned from another member of every majority"
                );
            }
            if let Some(Intent { replaces, epoch: Some(epoch) }) = entry.intent
                && entry.record.policy.guard.version == record.policy.guard.version
            {
                self.promise(namespace, Home { epoch, cluster: from }, replaces, now_ms);
            }
        }
    }

    fn promise(&mut self, namespace: &str, bid: Home, replaces: ClusterId, now_ms: u64) {
        let (record, watch) = (&self.records[namespace], &self.watches[namespace]);
        if bid > record.floor()
            && self.obstacle(record, watch, bid.cluster, replaces, now_ms).is_none()
            && let Some(record) = self.records.get_mut(namespace)
        {
            record.promises.insert(bid.cluster, bid.epoch);
            assert!(!record.learning, "rule 7: a voter promises nothing while it learns");
            assert!(
                record.enforcing.contains(&replaces) || flaws::has(Flaw::GuardAssumed),
                "rule 4: only a cluster that is known to need a lease is replaced"
            );
        }
    }

    /// The namespaces that leave their home together with this one, which is among them (rule 9).
    fn set_of<'a>(
        &'a self,
        of: &'a Record,
    ) -> impl Iterator<Item = (&'a String, &'a Record, &'a Watch)> {
        let is_member = move |it: &Record| {
            let is_named = of.policy.set.is_some() && it.policy.set == of.policy.set;
            let shares_home = it.policy.guard.automatic && it.known.cluster == of.known.cluster;
            std::ptr::eq(it, of) || (is_named && shares_home)
        };
        let all = self.records.iter().zip(self.watches.values());
        all.map(|((name, record), watch)| (name, record, watch)).filter(move |it| is_member(it.1))
    }

    fn parts(&mut self, namespace: &str) -> Option<(&mut Record, &mut Watch)> {
        self.records.get_mut(namespace).zip(self.watches.get_mut(namespace))
    }
}

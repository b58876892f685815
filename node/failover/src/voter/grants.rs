//! A voter's answers to the claims of nodes.

use super::{Activity, Sighting, Voter, Watch};
use crate::messages::{ByNamespace, Grant, LeaseRequest, LedGroup, Terms};
use crate::policy::Clusters;
use crate::progress::Continuity;
use crate::record::{Record, Served};
use crate::timing::{LEASE_MS, LEASE_SEEN_MS, RECENT_MS};
use flotilla_base::flaws::{self, Flaw};
use flotilla_topology::ids::{ClusterId, GroupId};
use std::collections::BTreeMap;

/// What the voter has found about each group of a claim.
type Histories = BTreeMap<GroupId, Continuity>;

impl Activity {
    /// The recent sightings of the cluster's groups, if there is one of each.
    pub(super) fn all_groups(&self, now_ms: u64) -> Option<Vec<&Sighting>> {
        let recent = self.groups.values().filter(|seen| now_ms < seen.at_ms + RECENT_MS);
        let recent: Vec<&Sighting> = recent.collect();
        (!recent.is_empty() && recent.len() >= self.partitions as usize).then_some(recent)
    }

    /// Whether a standby is known to have every write that it has confirmed.
    pub(super) fn is_intact(&self, now_ms: u64) -> bool {
        self.all_groups(now_ms).is_some_and(|groups| groups.iter().all(|seen| seen.group.intact))
    }

    /// Whether one of the cluster's groups has lost entries that it had reported.
    pub(super) fn is_rolled_back(&self) -> bool {
        self.groups.values().any(|seen| seen.is_rolled_back)
    }

    fn note(&mut self, claim: &LeaseRequest, histories: &Histories, now_ms: u64) {
        self.claimed_ms = now_ms;
        if claim.leased {
            self.leased_ms = Some(now_ms);
        }
        for group in claim.led.iter().cloned() {
            let continuity = histories.get(&group.group).copied();
            let clock = |led: &LedGroup| led.progress.as_ref().map(|it| it.clock);
            let lost = self.groups.get(&group.group).filter(|it| it.is_rolled_back);
            if continuity == Some(Continuity::Outdated)
                || lost.is_some_and(|it| clock(&it.group) > clock(&group))
            {
                continue;
            }
            let seen = Sighting {
                is_rolled_back: matches!(continuity, Some(Continuity::Lost(_))),
                at_ms: now_ms,
                terms: claim.terms.clone(),
                unlinked: claim.unlinked.clone(),
                group,
            };
            // A claim without a current group may come from a node with an old map.
            self.partitions = claim.partitions;
            self.generation = claim.generation_of(seen.group.group);
            self.groups.insert(seen.group.group, seen);
        }
        self.groups.retain(|id, _| self.generation.contains(id));
    }
}

impl Voter {
    /// Answers the claims of a node of the cluster `from`.
    pub fn claim(
        &mut self,
        from: ClusterId,
        claims: &ByNamespace<LeaseRequest>,
        now_ms: u64,
    ) -> ByNamespace<Grant> {
        self.tick(now_ms);
        let mut grants = ByNamespace::new();
        for (namespace, claim) in claims {
            let histories = self.compare(namespace, from, claim);
            let is_replaced = self.is_replaced(namespace, from, claim);
            let is_withheld = self.withholds_lease(namespace, from, now_ms);
            let Some((record, watch)) = self.parts(namespace) else { continue };
            let is_home = claim.terms.home.cluster == from;
            // The epochs of a namespace that was dropped mean nothing in its successor.
            if !is_replaced {
                record.learn(claim.terms.home, None);
            }
            watch.follow(record, now_ms);
            let activity = watch.clusters.entry(from).or_default();
            if is_home && !claim.leased {
                activity.unleased_ms = Some(now_ms);
            }
            if claim.hears {
                activity.note(claim, &histories, now_ms);
            }
            let is_barred = is_withheld
                || is_replaced
                || histories.values().any(|found| *found != Continuity::Kept)
                || activity.is_rolled_back();
            let granted =
                !record.learning && (!is_home || (!is_barred && may_serve(record, claim)));
            if is_home && granted {
                activity.granted_ms = Some(now_ms);
                record_grant(record, from, claim);
            }
            if claim.hears {
                survey(record, from, activity, now_ms);
            }
            if is_home && granted {
                check_grant(record, watch, &claim.terms, now_ms);
            }
            let lost = histories.into_iter().filter_map(|(group, found)| match found {
                Continuity::Lost(known) => Some((group, known)),
                Continuity::Outdated | Continuity::Kept => None,
            });
            let policy = record.policy.clone();
            let alone = policy.guard.alone_after_ms.is_some()
                && record.served.as_ref().is_some_and(|it| !it.alone.is_empty());
            let leased_home = Some(record.known.cluster).filter(|home| {
                let leased_ms = watch.clusters.get(home).and_then(|it| it.leased_ms);
                !is_home && leased_ms.is_some_and(|at_ms| now_ms < at_ms + LEASE_SEEN_MS)
            });
            let grant = Grant { policy, granted, lost: lost.collect(), alone, leased_home };
            grants.insert(namespace.clone(), grant);
        }
        grants
    }

    /// Compares the groups of a claim with their remembered positions (rule 8).
    fn compare(&mut self, namespace: &str, from: ClusterId, claim: &LeaseRequest) -> Histories {
        let policy = self.records.get(namespace).map(|record| &record.policy);
        let Some(policy) = policy.filter(|it| it.guard.automatic) else { return Histories::new() };
        let compare = |led: &LedGroup| {
            let (of, progress) = ((namespace, policy.since), led.progress.as_ref()?);
            let generation = claim.generation_of(led.group);
            Some((led.group, self.positions.advance(of, (from, led.group), &generation, progress)))
        };
        claim.led.iter().filter_map(compare).collect()
    }

    /// Whether a claim is about groups that their cluster has replaced, even if it names none.
    fn is_replaced(&self, namespace: &str, from: ClusterId, claim: &LeaseRequest) -> bool {
        let policy = self.records.get(namespace).map(|record| &record.policy);
        let group = claim.generation.or(claim.led.first().map(|led| led.group));
        policy.filter(|it| it.guard.automatic).zip(group).is_some_and(|(policy, group)| {
            self.positions.is_replaced((namespace, policy.since), from, &claim.generation_of(group))
        })
    }
}

/// Applies rules 2 and 3.
fn may_serve(record: &Record, claim: &LeaseRequest) -> bool {
    claim.hears
        && claim.terms.home >= record.floor()
        && (record.leased.is_disjoint(&claim.terms.without) || flaws::has(Flaw::LeaseNotAwaited))
}

/// Asserts what holds after every grant to a home.
fn check_grant(record: &Record, watch: &Watch, terms: &Terms, now_ms: u64) {
    let home = terms.home;
    assert_eq!(record.floor(), home, "rule 2: only the greatest assignment is granted");
    assert!(record.leased.contains(&home.cluster), "rule 3: every grant is stored");
    // This uses the times of the grants, whereas the decision used the stored set.
    let has_expired = |cluster: &ClusterId| {
        let granted_ms = watch.clusters.get(cluster).and_then(|it| it.granted_ms);
        granted_ms.is_none_or(|at_ms| at_ms + LEASE_MS <= now_ms)
    };
    // Not checked in release builds, because a clock that steps back would trigger it.
    debug_assert!(
        terms.without.iter().filter(|it| **it != home.cluster).all(has_expired)
            || flaws::has(Flaw::LeaseNotAwaited),
        "rule 3: the grants to a home and to a cluster that it has fenced never overlap"
    );
}

fn record_grant(record: &mut Record, from: ClusterId, claim: &LeaseRequest) {
    let home = claim.terms.home;
    record.leased.insert(from);
    if let Some(former) = record.served.take_if(|served| served.home != home) {
        record.former = Some(former);
    }
    let served = record.served.get_or_insert_with(|| Served {
        home,
        opened: false,
        without: Clusters::new(),
        alone: BTreeMap::new(),
    });
    served.without.extend(&claim.terms.without);
    for (group, mark) in claim.led.iter().filter_map(|led| Some((led.group, led.mark?))) {
        let is_later = served.alone.get(&group).is_none_or(|order| *order < mark.order);
        if mark.alone && is_later {
            served.alone.insert(group, mark.order);
        } else if !mark.alone && is_later {
            served.alone.remove(&group);
        }
        assert!(
            !mark.alone || served.alone.get(&group) >= Some(&mark.order),
            "rule 5: a grant records that a group is alone"
        );
    }
}

/// Draws the conclusions that need a sighting of every group of a cluster.
fn survey(record: &mut Record, from: ClusterId, activity: &mut Activity, now_ms: u64) {
    let Some(groups) = activity.all_groups(now_ms) else { return };
    // A home that begins to wait for its peers may be far ahead of them, until its first mark.
    let guard = &record.policy.guard;
    let obeys = |LedGroup { version, open, mark, .. }: &LedGroup| {
        *version == guard.version && (!guard.waits || !open || mark.is_some())
    };
    if groups.iter().all(|seen| obeys(&seen.group)) {
        record.enforcing.insert(from);
    }
    let home = record.known;
    let serves = |it: &&Sighting| {
        let LedGroup { whole, open, reopening, .. } = it.group;
        it.terms.home == home && (whole || open || reopening) && !it.is_rolled_back
    };
    if home.cluster != from || !groups.iter().all(serves) {
        return;
    }
    let is_open = groups.iter().all(|seen| seen.group.open || seen.group.reopening);
    let mut served = record.served.as_mut().filter(|served| served.home == home);
    if let Some(served) = &mut served {
        served.opened |= is_open;
        record.former.take_if(|_| served.opened);
        served.without.retain(|it| groups.iter().any(|seen| seen.terms.without.contains(it)));
        // A group that no longer exists cannot clear its mark. Its successors do so together.
        let cleared_in = |seen: &&Sighting| {
            seen.group.mark.filter(|mark| !mark.alone).map(|mark| mark.order.incarnation)
        };
        if let Some(incarnation) = groups.iter().map(cleared_in).min().flatten() {
            let ids = &activity.generation;
            served.alone.retain(|id, order| ids.contains(id) || order.incarnation > incarnation);
        }
    }
    // A new home may take long to open. One that has closed again was wiped or restored.
    let may_be_open = is_open || served.is_none_or(|served| !served.opened);
    if may_be_open && !groups.iter().any(|seen| seen.group.blocked) {
        activity.healthy_ms = now_ms;
    }
}

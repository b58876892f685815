//! A voter's view as a status for operators.

use super::{Activity, Voter, Watch};
use crate::policy::Clusters;
use crate::record::Record;
use crate::status::{FailoverStatus, NamespaceStatus, Obstacle, StandbyStatus, VoterStatus};
use crate::timing::{CLAIM_INTERVAL_MS, IMPAIRED_MS, LEASE_MS, RECENT_MS};
use flotilla_topology::api::LostLease;
use flotilla_topology::ids::ClusterId;
use std::collections::BTreeMap;

/// What the voters are called.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Names {
    /// The names of clusters and witnesses.
    pub names: BTreeMap<ClusterId, String>,
    /// Which of them are witnesses.
    pub witnesses: Clusters,
}

impl Names {
    fn of(&self, id: ClusterId) -> String {
        self.names.get(&id).cloned().unwrap_or_else(|| id.to_string())
    }
}

impl Activity {
    fn refuses(&self, now_ms: u64) -> bool {
        self.groups.values().any(|seen| seen.group.refusing && now_ms < seen.at_ms + RECENT_MS)
    }

    /// Whether a node says that it lacks the lease, and no other has lately said that it holds it.
    fn lacks_lease(&self, now_ms: u64) -> bool {
        let unleased_ms = self.unleased_ms.filter(|at_ms| now_ms < at_ms + RECENT_MS);
        unleased_ms > self.leased_ms.map(|at_ms| at_ms + 2 * CLAIM_INTERVAL_MS)
    }
}

impl Voter {
    /// The leases that the voter's own cluster lacks. `wall_ms` is the time of day at `now_ms`.
    pub fn lost_leases(&self, names: &Names, now_ms: u64, wall_ms: u64) -> Vec<LostLease> {
        let all = self.records.iter().zip(self.watches.values());
        let lost = all.filter_map(|((name, record), watch)| {
            let own = watch.clusters.get(&self.me).filter(|it| it.lacks_lease(now_ms))?;
            let status = self.describe(name, record, watch, names, now_ms);
            let mut lost = LostLease::default();
            lost.held_ms = own.leased_ms.map(|at_ms| wall_ms.saturating_sub(now_ms - at_ms));
            lost.absent_voters = if status.has_majority() { Vec::new() } else { status.absent() };
            // A new home waits for the lease of the old one to expire.
            let is_due =
                status.settled || !status.has_majority() || own.leased_ms >= Some(watch.since_ms);
            lost.namespace = status.namespace;
            is_due.then_some(lost)
        });
        lost.collect()
    }

    /// The state of every namespace that the voter has a record of.
    pub fn status(&self, names: &Names, now_ms: u64) -> FailoverStatus {
        let all = self.records.iter().zip(self.watches.values());
        let each =
            all.map(|((name, record), watch)| self.describe(name, record, watch, names, now_ms));
        FailoverStatus { namespaces: each.collect() }
    }

    fn describe(
        &self,
        namespace: &str,
        record: &Record,
        watch: &Watch,
        names: &Names,
        now_ms: u64,
    ) -> NamespaceStatus {
        let (guard, home) = (&record.policy.guard, record.known.cluster);
        let voter = |&id: &ClusterId| {
            let heard = watch.heard.get(&id).filter(|heard| now_ms < heard.at_ms + LEASE_MS);
            let theirs = heard.map(|it| &it.entry.record).or((id == self.me).then_some(record));
            let votes = |it: &Record| !it.learning && it.policy.guard.version == guard.version;
            let refusal = self.refusals.get(&id).filter(|(at_ms, _)| now_ms < at_ms + LEASE_MS);
            VoterStatus {
                id,
                name: names.of(id),
                witness: names.witnesses.contains(&id),
                reachable: theirs.is_some() || refusal.is_some(),
                voting: theirs.is_some_and(votes) && refusal.is_none(),
                refusal: refusal.map(|(_, why)| why.clone()),
            }
        };
        let voters: Vec<VoterStatus> = guard.voters.iter().map(voter).collect();
        let standby = |voter: &VoterStatus| {
            let ours = self.obstacle(record, watch, voter.id, home, now_ms);
            let ours = ours.filter(|it| *it != Obstacle::HomeWorks);
            let silent = self.is_mute(watch, voter.id, now_ms).then_some(Obstacle::NoMajority);
            let obstacle =
                ours.or(silent).or_else(|| self.outvoted(record, watch, voter.id, now_ms));
            StandbyStatus { name: voter.name.clone(), obstacle: obstacle.map(|it| it.to_string()) }
        };
        let standbys = voters.iter().filter(|voter| !voter.witness && voter.id != home);
        let standbys: Vec<StandbyStatus> = standbys.map(standby).collect();
        let activity = watch.clusters.get(&home).filter(|it| !it.lacks_lease(now_ms));
        // A lease that the home got before its groups knew of the fence does not let them write.
        let awaits_expiry = record.replaced.is_some_and(|old| record.leased.contains(&old));
        let leased_ms = activity.and_then(|it| it.leased_ms).filter(|_| !awaits_expiry);
        // A voter that the home could not reach has not recorded that it went on alone.
        let recent = watch.heard.values().filter(|heard| now_ms < heard.at_ms + LEASE_MS);
        let records = recent.map(|heard| &heard.entry.record).chain([record]);
        let ours = record.served.as_ref().map(|it| it.home);
        let mut served =
            records.filter_map(|it| it.served.as_ref()).filter(|it| Some(it.home) == ours);
        let is_alone =
            match activity.and_then(|it| it.granted_ms).is_some_and(|ms| now_ms < ms + LEASE_MS) {
                true => record.served.iter().any(|it| !it.alone.is_empty()),
                false => served.any(|it| !it.alone.is_empty()),
            };
        NamespaceStatus {
            namespace: namespace.to_owned(),
            automatic: guard.automatic,
            version: guard.version,
            max_loss_ms: record.policy.max_loss_ms,
            wait_regions: u8::from(guard.waits),
            strict: guard.strict,
            refusing: watch.clusters.get(&home).is_some_and(|it| it.refuses(now_ms)),
            set: record.policy.set.clone(),
            home: names.of(home),
            adopted: record.enforcing.contains(&home),
            leased: leased_ms
                .is_some_and(|at_ms| at_ms >= watch.since_ms && now_ms < at_ms + LEASE_MS),
            alone: guard.waits && is_alone,
            settled: now_ms >= watch.since_ms + IMPAIRED_MS,
            obstacle: obstacle(&voters, &standbys, home, guard.majority()),
            voters,
            standbys,
        }
    }
}

fn obstacle(
    voters: &[VoterStatus],
    standbys: &[StandbyStatus],
    home: ClusterId,
    majority: usize,
) -> Option<String> {
    let others = || voters.iter().filter(|voter| voter.id != home);
    if others().filter(|voter| voter.voting).count() < majority {
        let absent = others().filter(|voter| !voter.voting).map(|voter| match &voter.refusal {
            Some(why) => format!("`{}` cannot vote ({why})", voter.name),
            None if voter.reachable => format!("`{}` does not vote yet", voter.name),
            None => format!("`{}` is unreachable", voter.name),
        });
        return Some(absent.collect::<Vec<_>>().join(", and "));
    }
    let line = |it: &StandbyStatus| {
        Some(format!("`{}` cannot take over, because {}", it.name, it.obstacle.as_ref()?))
    };
    Some(standbys.iter().map(line).collect::<Option<Vec<_>>>()?.join("; "))
}

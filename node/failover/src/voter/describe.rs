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

    /// Whether the gossip of another voter has arrived lately.
    pub fn hears(&self, voter: ClusterId, now_ms: u64) -> bool {
        let mut heard = self.watches.values().filter_map(|watch| watch.heard.get(&voter));
        heard.any(|it| now_ms < it.at_ms + LEASE_MS)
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
        let voter = |&id: &ClusterId| self.voter_status(record, watch, id, names, now_ms);
        let voters: Vec<VoterStatus> = guard.voters.iter().map(voter).collect();
        let unknown = (!guard.voters.contains(&self.me))
            .then(|| format!("`{}` is not a voter, and cannot tell", names.of(self.me)));
        let standby = |voter: &VoterStatus| {
            let obstacle = self.standby_obstacle(record, watch, voter.id, now_ms);
            let obstacle = unknown.clone().or_else(|| obstacle.map(|it| it.to_string()));
            StandbyStatus { name: voter.name.clone(), obstacle }
        };
        let standbys = voters.iter().filter(|voter| !voter.witness && voter.id != home);
        let standbys: Vec<StandbyStatus> = standbys.map(standby).collect();
        NamespaceStatus {
            namespace: namespace.to_owned(),
            automatic: guard.automatic,
            version: guard.version,
            max_loss_ms: record.policy.max_loss_ms,
            wait_regions: u8::from(guard.waits),
            strict: guard.strict,
            alone_after_ms: guard.alone_after_ms,
            refusing: watch.clusters.get(&home).is_some_and(|it| it.refuses(now_ms)),
            set: record.policy.set.clone(),
            home: names.of(home),
            adopted: record.enforcing.contains(&home),
            leased: home_holds_lease(record, watch, now_ms),
            alone: guard.waits && home_is_alone(record, watch, now_ms),
            settled: now_ms >= watch.since_ms + IMPAIRED_MS,
            obstacle: unknown.or_else(|| obstacle(&voters, &standbys, home, guard.majority())),
            voters,
            standbys,
        }
    }

    fn voter_status(
        &self,
        record: &Record,
        watch: &Watch,
        id: ClusterId,
        names: &Names,
        now_ms: u64,
    ) -> VoterStatus {
        let guard = &record.policy.guard;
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
    }

    /// Why a standby could not take over if the home were lost.
    fn standby_obstacle(
        &self,
        record: &Record,
        watch: &Watch,
        standby: ClusterId,
        now_ms: u64,
    ) -> Option<Obstacle> {
        let ours = self.obstacle(record, watch, standby, record.known.cluster, now_ms);
        let ours = ours.filter(|it| *it != Obstacle::HomeWorks);
        let silent = self.is_mute(watch, standby, now_ms).then_some(Obstacle::NoMajority);
        ours.or(silent).or_else(|| self.outvoted(record, watch, standby, now_ms))
    }
}

/// The claims of the home, unless it reports that it lacks the lease.
fn home_activity<'w>(record: &Record, watch: &'w Watch, now_ms: u64) -> Option<&'w Activity> {
    watch.clusters.get(&record.known.cluster).filter(|it| !it.lacks_lease(now_ms))
}

fn home_holds_lease(record: &Record, watch: &Watch, now_ms: u64) -> bool {
    // A lease that the home got before its groups knew of the fence does not let them write.
    let awaits_expiry = record.replaced.is_some_and(|old| record.leased.contains(&old));
    let leased_ms = home_activity(record, watch, now_ms).and_then(|it| it.leased_ms);
    !awaits_expiry
        && leased_ms.is_some_and(|at_ms| at_ms >= watch.since_ms && now_ms < at_ms + LEASE_MS)
}

/// Whether a group of the home may have acknowledged writes that no peer has.
fn home_is_alone(record: &Record, watch: &Watch, now_ms: u64) -> bool {
    let Some(ours) = &record.served else { return false };
    let granted_ms = home_activity(record, watch, now_ms).and_then(|it| it.granted_ms);
    if granted_ms.is_some_and(|at_ms| now_ms < at_ms + LEASE_MS) {
        return !ours.alone.is_empty();
    }
    // A voter that the home could not reach has not recorded that it went on alone.
    let recent = watch.heard.values().filter(|heard| now_ms < heard.at_ms + LEASE_MS);
    let theirs = recent.filter_map(|heard| heard.entry.record.served.as_ref());
    theirs.chain([ours]).any(|it| it.home == ours.home && !it.alone.is_empty())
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

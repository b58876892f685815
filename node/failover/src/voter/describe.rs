//! A voter's view as a status for operators.

use super::{Voter, Watch};
use crate::policy::Clusters;
use crate::record::Record;
use crate::status::{FailoverStatus, NamespaceStatus, Obstacle, StandbyStatus, VoterStatus};
use crate::timing::{IMPAIRED_MS, LEASE_MS};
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

impl Voter {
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
            VoterStatus {
                id,
                name: names.of(id),
                witness: names.witnesses.contains(&id),
                reachable: theirs.is_some(),
                voting: theirs.is_some_and(votes),
            }
        };
        let voters: Vec<VoterStatus> = guard.voters.iter().map(voter).collect();
        let standby = |voter: &VoterStatus| {
            let ours = self.obstacle(record, watch, voter.id, home, now_ms);
            let is_obstacle = |it: &Obstacle| *it != Obstacle::HomeWorks;
            let others = watch.heard.values().filter(|_| voter.id == self.me);
            let others = others.filter(|heard| now_ms < heard.at_ms + LEASE_MS);
            let theirs = others.filter_map(|heard| heard.entry.verdict.clone()?.obstacle);
            let obstacle = ours.into_iter().chain(theirs).find(is_obstacle);
            StandbyStatus { name: voter.name.clone(), obstacle: obstacle.map(|it| it.to_string()) }
        };
        let standbys = voters.iter().filter(|voter| !voter.witness && voter.id != home);
        let standbys: Vec<StandbyStatus> = standbys.map(standby).collect();
        let leased_ms = watch.clusters.get(&home).and_then(|activity| activity.leased_ms);
        let served = record.served.as_ref();
        NamespaceStatus {
            namespace: namespace.to_owned(),
            automatic: guard.automatic,
            version: guard.version,
            max_loss_ms: record.policy.max_loss_ms,
            wait_regions: u8::from(guard.waits),
            home: names.of(home),
            adopted: record.enforcing.contains(&home),
            leased: leased_ms
                .is_some_and(|at_ms| at_ms >= watch.since_ms && now_ms < at_ms + LEASE_MS),
            alone: guard.waits && served.is_some_and(|served| !served.alone.is_empty()),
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
        let absent = others().filter(|voter| !voter.voting).map(|voter| match voter.reachable {
            true => format!("`{}` does not vote yet", voter.name),
            false => format!("`{}` is unreachable", voter.name),
        });
        return Some(absent.collect::<Vec<_>>().join(", and "));
    }
    let line = |it: &StandbyStatus| {
        Some(format!("`{}` cannot take over, because {}", it.name, it.obstacle.as_ref()?))
    };
    Some(standbys.iter().map(line).collect::<Option<Vec<_>>>()?.join("; "))
}

//! Whether a voter lets one cluster replace another (rule 4).

use super::fitness::predecessor;
use super::{Voter, Watch};
use crate::record::Record;
use crate::status::Obstacle;
use crate::timing::{BID_MS, IMPAIRED_MS, LEASE_MS, SILENCE_MS};
use flotilla_base::flaws::{self, Flaw};
use flotilla_topology::ids::ClusterId;

impl Voter {
    /// Why `candidate` may not take over and fence `replaces`. [`Obstacle::HomeWorks`] comes last,
    /// so it says that a failover could happen.
    pub(super) fn obstacle(
        &self,
        record: &Record,
        watch: &Watch,
        candidate: ClusterId,
        replaces: ClusterId,
        now_ms: u64,
    ) -> Option<Obstacle> {
        let mut found = self.own_obstacle(record, watch, candidate, replaces, now_ms);
        if is_fit(&found) && record.policy.set.is_some() && record.known.cluster == replaces {
            for (_, record, watch) in self.set_of(record) {
                match self.own_obstacle(record, watch, candidate, replaces, now_ms) {
                    // A home that has lost one namespace of a set gives up all.
                    None => found = None,
                    Some(Obstacle::HomeWorks) => {}
                    Some(_) => return Some(Obstacle::Partner),
                }
            }
        }
        found
    }

    /// Why a standby would not get a majority if the home were lost, by the answers to its trial
    /// vote. Only the standby's own voter has them, and passes the result on.
    pub(super) fn outvoted(
        &self,
        record: &Record,
        watch: &Watch,
        standby: ClusterId,
        now_ms: u64,
    ) -> Option<Obstacle> {
        let recent = |id| watch.heard.get(&id).filter(|heard| now_ms < heard.at_ms + LEASE_MS);
        if standby != self.me {
            return recent(standby)?.entry.outvoted.clone();
        }
        let (guard, home) = (&record.policy.guard, watch.bid.intent()?.replaces);
        let verdict = |id| recent(id).filter(|_| id != home)?.entry.verdict.as_ref();
        if guard
            .has_majority(|id| id == standby || verdict(id).is_some_and(|it| is_fit(&it.obstacle)))
        {
            return None;
        }
        let mut obstacles = guard.voters.iter().filter_map(|id| verdict(*id)?.obstacle.clone());
        Some(obstacles.find(|it| *it != Obstacle::HomeWorks).unwrap_or(Obstacle::NoMajority))
    }

    /// Whether a home is about to be replaced for a group that does not work. Its lease is then left
    /// to expire meanwhile, and renewed again if the group recovers or no takeover follows.
    pub(super) fn withholds_lease(&self, namespace: &str, home: ClusterId, now_ms: u64) -> bool {
        let Some(record) = self.records.get(namespace).filter(|it| it.known.cluster == home) else {
            return false;
        };
        let watch = &self.watches[namespace];
        let impaired = self.set_of(record).map(|(_, _, watch)| impaired_ms(watch, home, now_ms));
        let is_due = |ms| (IMPAIRED_MS - LEASE_MS..IMPAIRED_MS + BID_MS).contains(&ms);
        let can_take_over = |id: &ClusterId| {
            !self.is_mute(watch, *id, now_ms)
                && is_fit(&self.obstacle(record, watch, *id, home, now_ms))
                && self.outvoted(record, watch, *id, now_ms).is_none()
        };
        impaired.max().is_some_and(is_due) && watch.clusters.keys().any(can_take_over)
    }

    /// As [`Voter::obstacle`], without regard to the rest of the namespace's set.
    fn own_obstacle(
        &self,
        record: &Record,
        watch: &Watch,
        candidate: ClusterId,
        replaces: ClusterId,
        now_ms: u64,
    ) -> Option<Obstacle> {
        let guard = &record.policy.guard;
        let votes = |id| guard.voters.contains(&id);
        if !guard.automatic || !votes(self.me) || !votes(candidate) || candidate == replaces {
            return Some(Obstacle::NoVote);
        }
        if record.learning {
            return Some(Obstacle::Learning);
        }
        if !record.enforcing.contains(&replaces) && !flaws::has(Flaw::GuardAssumed) {
            return Some(Obstacle::Unguarded);
        }
        if let Some(obstacle) = self.unfit(record, watch, candidate, replaces, now_ms) {
            return Some(obstacle);
        }
        let is_third = |id: &&ClusterId| ![candidate, replaces].contains(id);
        let mut rivals = record.promises.keys().filter(is_third);
        if is_third(&&record.known.cluster) || rivals.any(|id| !self.is_mute(watch, *id, now_ms)) {
            return Some(Obstacle::Contested);
        }
        let is_lost = match record.known.cluster == replaces {
            true => is_lost(watch, replaces, now_ms),
            false if predecessor(record, candidate, replaces).is_some() => {
                is_silent(watch, replaces, now_ms)
            }
            // It has collected promises, and its PD has not said since whether it used them.
            false => self.is_mute(watch, replaces, now_ms),
        };
        (!is_lost).then_some(Obstacle::HomeWorks)
    }

    /// Whether the PD of a cluster has been silent for long.
    pub(super) fn is_mute(&self, watch: &Watch, cluster: ClusterId, now_ms: u64) -> bool {
        let heard_ms = watch.heard.get(&cluster).map_or(self.started_ms, |heard| heard.at_ms);
        cluster != self.me && now_ms >= heard_ms + SILENCE_MS
    }
}

fn is_fit(obstacle: &Option<Obstacle>) -> bool {
    matches!(obstacle, None | Some(Obstacle::HomeWorks))
}

/// For how long some group of the home has not served its assignment.
fn impaired_ms(watch: &Watch, home: ClusterId, now_ms: u64) -> u64 {
    let healthy_ms = watch.clusters.get(&home).map_or(0, |it| it.healthy_ms);
    now_ms.saturating_sub(healthy_ms.max(watch.since_ms))
}

fn is_silent(watch: &Watch, cluster: ClusterId, now_ms: u64) -> bool {
    let claimed_ms = watch.clusters.get(&cluster).map_or(0, |it| it.claimed_ms);
    now_ms >= claimed_ms.max(watch.since_ms) + SILENCE_MS
}

fn is_lost(watch: &Watch, home: ClusterId, now_ms: u64) -> bool {
    is_silent(watch, home, now_ms) || impaired_ms(watch, home, now_ms) >= IMPAIRED_MS
}

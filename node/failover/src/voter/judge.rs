//! Whether a voter lets one cluster replace another (rule 4).

use super::{Sighting, Voter, Watch};
use crate::record::Record;
use crate::status::Obstacle;
use crate::timing::{IMPAIRED_MS, LEASE_MS, SILENCE_MS};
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
            // It has collected promises, and its PD has not said since whether it used them.
            false => self.is_mute(watch, replaces, now_ms),
        };
        (!is_lost).then_some(Obstacle::HomeWorks)
    }

    /// Why the candidate's copy is not good enough.
    fn unfit(
        &self,
        record: &Record,
        watch: &Watch,
        candidate: ClusterId,
        replaces: ClusterId,
        now_ms: u64,
    ) -> Option<Obstacle> {
        let (policy, served) = (&record.policy, record.served.as_ref());
        let left_out = |id: &ClusterId| served.is_some_and(|served| served.without.contains(id));
        // A third cluster follows a takeover at once, and would keep its fence of the old home.
        let is_fenced = record.replaced == Some(candidate) && record.enforcing.len() > 2;
        if left_out(&candidate) || (is_fenced && served.is_none_or(|it| it.home < record.known)) {
            return Some(Obstacle::CutOff);
        }
        let obeys = |seen: &&Sighting| seen.group.version == policy.guard.version;
        let groups = watch.clusters.get(&candidate).and_then(|it| it.all_groups(now_ms));
        let Some(groups) = groups.filter(|groups| groups.iter().all(obeys)) else {
            return Some(Obstacle::Unready);
        };
        if groups.iter().any(|seen| !seen.group.whole) {
            return Some(Obstacle::CutOff);
        }
        let mut fenced = groups.iter().flat_map(|seen| &seen.terms.without);
        if fenced.any(|id| *id != replaces && !left_out(id)) {
            return Some(Obstacle::Fenced);
        }
        if groups.iter().any(|seen| seen.group.blocked) {
            return Some(Obstacle::Blocked);
        }
        // A new home opens only once every survivor has fenced the old one, and sent what it has.
        let mut survivors = record.enforcing.iter().filter(|id| {
            ![candidate, replaces].contains(id)
                && groups.iter().any(|it| !it.terms.without.contains(id))
        });
        let is_useless = |id: &ClusterId| {
            let theirs = watch.clusters.get(id).and_then(|it| it.all_groups(now_ms));
            let fails = |seen: &&Sighting| seen.group.blocked || seen.unlinked.contains(&candidate);
            self.is_mute(watch, *id, now_ms) || theirs.is_none_or(|it| it.iter().any(fails))
        };
        if survivors.any(is_useless)
            || groups.iter().flat_map(|it| &it.unlinked).any(|id| *id != replaces)
        {
            return Some(Obstacle::Unlinked);
        }
        let last_home = served.map_or(record.known, |served| served.home).cluster;
        if last_home == candidate {
            // A copy that was wiped or restored has not opened again.
            let is_intact =
                |seen: &&Sighting| seen.group.open || seen.terms.home.cluster != candidate;
            return (!groups.iter().all(is_intact)).then_some(Obstacle::Incomplete);
        }
        let age = |seen: &&Sighting| Some(seen.group.safe_age_ms? + (now_ms - seen.at_ms));
        let ages: Option<Vec<u64>> = groups.iter().map(age).collect();
        let Some(age_ms) = ages.and_then(|ages| ages.into_iter().max()) else {
            return Some(Obstacle::Incomplete);
        };
        if policy.guard.waits && served.is_some_and(|served| !served.alone.is_empty()) {
            return Some(Obstacle::Alone);
        }
        // This also holds with `waits`: the candidate may have been restored from an old copy.
        // Some voter of any majority has made the home's last grant, or a later one.
        let granted_ms = watch.clusters.get(&last_home).and_then(|it| it.granted_ms);
        let quiet_ms = now_ms - granted_ms.unwrap_or(self.started_ms);
        let loss_ms = (age_ms + LEASE_MS).saturating_sub(quiet_ms);
        (loss_ms > policy.max_loss_ms).then_some(Obstacle::Behind(loss_ms))
    }

    /// Whether the PD of a cluster has been silent for long.
    pub(super) fn is_mute(&self, watch: &Watch, cluster: ClusterId, now_ms: u64) -> bool {
        let heard_ms = watch.heard.get(&cluster).map_or(self.started_ms, |heard| heard.at_ms);
        cluster != self.me && now_ms >= heard_ms + SILENCE_MS
    }
}

fn is_lost(watch: &Watch, home: ClusterId, now_ms: u64) -> bool {
    let activity = watch.clusters.get(&home);
    let (claimed_ms, healthy_ms) = activity.map_or((0, 0), |it| (it.claimed_ms, it.healthy_ms));
    now_ms >= claimed_ms.max(watch.since_ms) + SILENCE_MS
        || now_ms >= healthy_ms.max(watch.since_ms) + IMPAIRED_MS
}

//! Whether a candidate's copy of a namespace is good enough for a takeover (rule 4).

use super::{Activity, Sighting, Voter, Watch};
use crate::record::{Record, Served};
use crate::status::Obstacle;
use crate::timing::LEASE_MS;
use flotilla_topology::ids::ClusterId;

impl Voter {
    /// Why the candidate's copy is not good enough.
    pub(super) fn unfit(
        &self,
        record: &Record,
        watch: &Watch,
        candidate: ClusterId,
        replaces: ClusterId,
        now_ms: u64,
    ) -> Option<Obstacle> {
        let served = predecessor(record, candidate, replaces).or(record.served.as_ref());
        let groups = recent_groups(watch, candidate, now_ms).unwrap_or_default();
        Candidacy { voter: self, record, watch, candidate, replaces, served, groups, now_ms }
            .obstacle()
    }
}

/// What a voter knows about one possible takeover.
struct Candidacy<'a> {
    voter: &'a Voter,
    record: &'a Record,
    watch: &'a Watch,
    candidate: ClusterId,
    replaces: ClusterId,
    /// What the last home has reported about itself.
    served: Option<&'a Served>,
    /// The candidate's groups. Empty unless all were seen recently.
    groups: Vec<&'a Sighting>,
    now_ms: u64,
}

impl Candidacy<'_> {
    fn obstacle(&self) -> Option<Obstacle> {
        if self.is_left_out(self.candidate) || self.stays_fenced() {
            Some(Obstacle::CutOff)
        } else if !self.obeys_policy() {
            Some(Obstacle::Unready)
        } else if self.sources().flatten().any(Activity::is_rolled_back) {
            Some(Obstacle::RolledBack)
        } else if self.groups.iter().any(|seen| seen.group.incomplete) {
            Some(Obstacle::Incomplete)
        } else if self.groups.iter().any(|seen| !seen.group.whole) {
            Some(Obstacle::CutOff)
        } else if self.has_fenced_a_peer_of_the_home() {
            Some(Obstacle::Fenced)
        } else if self.groups.iter().any(|seen| seen.group.blocked) {
            Some(Obstacle::Blocked)
        } else if self.survivors().any(|id| self.cannot_send(id)) || self.lacks_a_link() {
            Some(Obstacle::Unlinked)
        } else if self.last_home() == self.candidate {
            self.has_lost_its_copy().then_some(Obstacle::Incomplete)
        } else {
            self.excessive_loss()
        }
    }

    /// Why a standby may lack more acknowledged writes than the policy allows.
    fn excessive_loss(&self) -> Option<Obstacle> {
        let policy = &self.record.policy;
        let Some(age_ms) = self.age_ms() else { return Some(Obstacle::Incomplete) };
        if policy.guard.waits && self.served.is_some_and(|served| !served.alone.is_empty()) {
            return Some(Obstacle::Alone);
        }
        if policy.guard.waits && self.confirmed_writes_survive() {
            return None;
        }
        // Some voter of any majority has made the home's last grant, or a later one.
        let granted_ms = self.watch.clusters.get(&self.last_home()).and_then(|it| it.granted_ms);
        let quiet_ms = self.now_ms - granted_ms.unwrap_or(self.voter.started_ms);
        let loss_ms = (age_ms + LEASE_MS).saturating_sub(quiet_ms);
        (loss_ms > policy.max_loss_ms).then_some(Obstacle::Behind(loss_ms))
    }

    fn last_home(&self) -> ClusterId {
        self.served.map_or(self.record.known, |served| served.home).cluster
    }

    /// Whether the last home went on without this cluster.
    fn is_left_out(&self, id: ClusterId) -> bool {
        self.served.is_some_and(|served| served.without.contains(&id))
    }

    /// A third cluster follows a takeover at once, and would keep its fence of the old home.
    fn stays_fenced(&self) -> bool {
        self.record.replaced == Some(self.candidate)
            && self.record.enforcing.len() > 2
            && self.served.is_none_or(|it| it.home < self.record.known)
    }

    fn obeys_policy(&self) -> bool {
        let version = self.record.policy.guard.version;
        !self.groups.is_empty() && self.groups.iter().all(|seen| seen.group.version == version)
    }

    /// A new home opens only once every survivor has fenced the old one, and sent what it has.
    fn survivors(&self) -> impl Iterator<Item = ClusterId> {
        self.record.enforcing.iter().copied().filter(|id| {
            ![self.candidate, self.replaces].contains(id)
                && self.groups.iter().any(|it| !it.terms.without.contains(id))
        })
    }

    /// The claims, if any, of each cluster whose data the new home would start with.
    fn sources(&self) -> impl Iterator<Item = Option<&Activity>> {
        self.survivors().chain([self.candidate]).map(|id| self.watch.clusters.get(&id))
    }

    fn has_fenced_a_peer_of_the_home(&self) -> bool {
        let mut fenced = self.groups.iter().flat_map(|seen| &seen.terms.without);
        fenced.any(|id| *id != self.replaces && !self.is_left_out(*id))
    }

    /// Whether the candidate would wait in vain for a survivor's data.
    fn cannot_send(&self, survivor: ClusterId) -> bool {
        let theirs = recent_groups(self.watch, survivor, self.now_ms);
        let fails = |seen: &&Sighting| {
            !seen.group.whole || seen.group.blocked || seen.unlinked.contains(&self.candidate)
        };
        self.voter.is_mute(self.watch, survivor, self.now_ms)
            || theirs.is_none_or(|it| it.iter().any(fails))
    }

    fn lacks_a_link(&self) -> bool {
        self.groups.iter().flat_map(|it| &it.unlinked).any(|id| *id != self.replaces)
    }

    /// A home's copy that was wiped or restored has not opened again.
    fn has_lost_its_copy(&self) -> bool {
        self.groups.iter().any(|seen| !seen.group.open && seen.terms.home.cluster == self.candidate)
    }

    /// The age of the oldest safe time of the candidate's groups, if each has one.
    fn age_ms(&self) -> Option<u64> {
        let is_switchover = predecessor(self.record, self.candidate, self.replaces).is_some();
        let age = |seen: &&Sighting| match seen.terms.home.cluster == self.candidate {
            true if !is_switchover || seen.terms.home != self.record.known => None,
            true if seen.group.open => Some(0),
            _ => Some(seen.group.safe_age_ms? + (self.now_ms - seen.at_ms)),
        };
        let ages: Option<Vec<u64>> = self.groups.iter().map(age).collect();
        ages?.into_iter().max()
    }

    /// Every write that a peer has confirmed is in some survivor, unless that was restored unseen.
    fn confirmed_writes_survive(&self) -> bool {
        let has_all_peers = self.served.is_some_and(|served| served.without.is_empty());
        has_all_peers && self.sources().all(|it| it.is_some_and(|it| it.is_intact(self.now_ms)))
    }
}

fn recent_groups(watch: &Watch, cluster: ClusterId, now_ms: u64) -> Option<Vec<&Sighting>> {
    watch.clusters.get(&cluster)?.all_groups(now_ms)
}

/// What `replaces` said as the home, if a switchover from it to `candidate` is unfinished. The
/// candidate is then judged as its standby.
pub(super) fn predecessor(
    record: &Record,
    candidate: ClusterId,
    replaces: ClusterId,
) -> Option<&Served> {
    record
        .predecessor()
        .filter(|it| it.home.cluster == replaces && record.known.cluster == candidate)
}

//! This cluster's voter in automatic failover. The rules are in the failover crate. Here its records
//! become part of PD's store, and its takeovers become assignments and fences in the same step.

use super::durable::Durable;
use super::{Done, Refusal, Settings, State, refuse};
use crate::state::problems::Problems;
use flotilla_failover::messages::{ByNamespace, Change, Directory, Gossip, Grant, Reply, Request};
use flotilla_failover::policy::{
    Clusters, Guard, MAX_LOSS_MIN_MS, Policy, VOTERS_MIN, next_version,
};
use flotilla_failover::progress::PD_STORE_MS;
use flotilla_failover::record::{NAMESPACES_MAX, Records};
use flotilla_failover::status::{FailoverStatus, NamespaceStatus};
use flotilla_failover::timing::ALONE_AFTER_MS;
use flotilla_failover::voter::{Names, Takeover, Voter};
use flotilla_topology::api::{Facts, FailoverPolicy, HOME_PROBLEM_PREFIX, Home};
use flotilla_topology::database::join_names;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::policy::FormatLevel;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

/// How long a new cluster without a witness waits for the first answer of a peer.
const FIRST_GOSSIP_MS: u64 = 2_000;
/// The longest name of a set of namespaces.
const SET_BYTES_MAX: usize = 64;

/// The other voters, by the topology file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Voters {
    /// Their RPC addresses.
    pub directory: Directory,
    /// The names of those that are witnesses.
    pub witnesses: BTreeMap<ClusterId, String>,
}

impl Voters {
    /// Joins the PDs of the other clusters, and the name and address of each witness.
    pub fn new(mut directory: Directory, listed: BTreeMap<ClusterId, (String, String)>) -> Voters {
        let mut witnesses = BTreeMap::new();
        for (id, (name, address)) in listed {
            directory.insert(id, vec![address]);
            witnesses.insert(id, name);
        }
        Voters { directory, witnesses }
    }
}

/// What the voter replies, once the step is complete.
pub(super) enum VoterAnswer {
    Grants { grants: ByNamespace<Grant>, is_member: bool },
    Gossip(ClusterId),
    Status,
}

pub(super) fn start_voter(settings: &Settings, durable: &Durable, now_ms: u64) -> Voter {
    // The number must differ from that of an earlier run, even if the store was wiped since.
    let run = RandomState::new().hash_one(durable.counters.life);
    Voter::new(settings.cluster, run, (durable.votes.clone(), durable.positions.clone()), now_ms)
}

impl State {
    /// Whether a namespace fails over automatically.
    pub fn is_automatic(&self, namespace: &str) -> bool {
        self.durable.votes.get(namespace).is_some_and(|record| record.policy.guard.automatic)
    }

    /// The voter's records.
    pub fn votes(&self) -> &Records {
        &self.durable.votes
    }

    /// Whether this cluster is asking the others for promises.
    pub fn is_bidding(&self) -> bool {
        self.voter.is_bidding()
    }

    /// Why a new store must not create its namespaces yet. It may be that of a wiped cluster, whose
    /// namespaces have an automatic home. Clusters without a witness may be set up one by one.
    pub fn awaits_voters(&self) -> Option<String> {
        let Voters { directory, witnesses } = &self.settings.voters;
        let is_patient =
            !witnesses.is_empty() || self.live.now_ms < self.live.began_ms + FIRST_GOSSIP_MS;
        let has_heard = directory.keys().any(|id| self.voter.has_heard(*id));
        (self.could_have_votes() && is_patient && !has_heard && !self.durable.counters.bootstrapped)
            .then(|| "no witness and no PD of another cluster has answered".to_owned())
    }

    fn could_have_votes(&self) -> bool {
        self.may_vote() && self.settings.voters.directory.len() + 1 >= VOTERS_MIN
    }

    /// What to tell each other voter. Without records, each is asked until it has answered once.
    pub fn gossip(&self) -> BTreeMap<ClusterId, Gossip> {
        let others = self.settings.voters.directory.keys();
        let others = others.filter(|id| match self.durable.votes.is_empty() {
            true => self.could_have_votes() && !self.voter.has_heard(**id),
            false => self.may_vote(),
        });
        others.map(|id| (*id, self.voter.gossip(*id, self.live.now_ms))).collect()
    }

    /// The state of automatic failover.
    pub fn failover_status(&self) -> FailoverStatus {
        self.voter.status(&self.voter_names(), self.live.now_ms)
    }

    pub(super) fn note_failover(&self, facts: &mut Facts) {
        facts.lost_leases =
            self.voter.lost_leases(&self.voter_names(), self.live.now_ms, self.live.wall_ms);
        for record in self.durable.namespaces.values().filter(|it| it.home.is_some()) {
            facts.failover.insert(record.info.spec.name.clone(), FailoverPolicy::default());
        }
        for status in self.failover_status().automatic() {
            if let Some(policy) = facts.failover.get_mut(&status.namespace) {
                (policy.automatic, policy.max_loss_ms) = (true, status.max_loss_ms);
                (policy.waits, policy.strict) = (status.wait_regions == 1, status.strict);
                policy.alone_after_ms = status.alone_after_ms;
                policy.set.clone_from(&status.set);
            }
            let is_leased = status.leased && status.home == self.settings.name;
            facts.leased.extend(is_leased.then(|| status.namespace.clone()));
            let refuses = status.refusing && status.home == self.settings.name;
            facts.unconfirmed.extend(refuses.then(|| status.namespace.clone()));
            facts.alone.extend(status.alone.then(|| status.namespace.clone()));
            facts.protected.extend(status.obstacle.is_none().then(|| status.namespace.clone()));
            let unheard = status.voters.iter().filter(|voter| !voter.reachable);
            facts.unheard_voters.extend(unheard.map(|voter| voter.id));
            if !status.has_majority() {
                facts.absent_voters = status.absent();
            }
        }
    }

    fn voter_names(&self) -> Names {
        let witnesses = &self.settings.voters.witnesses;
        let names = self.clusters().into_iter().chain(witnesses.clone()).collect();
        Names { names, witnesses: witnesses.keys().copied().collect() }
    }

    /// An old copy of the store may lack promises.
    fn may_vote(&self) -> bool {
        self.map.level.has(Feature::AutomaticFailover) && self.behind().is_none()
    }

    pub(super) fn ask_voter(&mut self, from: ClusterId, request: Request) -> Result<Done, Refusal> {
        let (now_ms, is_member) = (self.live.now_ms, from == self.settings.cluster);
        if !self.clusters().contains_key(&from)
            && !self.settings.voters.witnesses.contains_key(&from)
        {
            refuse!("cluster {from} is not a peer of `{}`", self.settings.name);
        }
        Ok(Done::Vote(match request {
            Request::Status => VoterAnswer::Status,
            _ if !self.may_vote() => refuse!(
                "automatic failover needs format level 3 and a current PD store in `{}`: see \
                 `flotilla status`",
                self.settings.name
            ),
            Request::Claims(claims) => {
                let grants = Arc::make_mut(&mut self.voter).claim(from, &claims, now_ms);
                VoterAnswer::Grants { grants, is_member }
            }
            Request::Gossip(gossip) => {
                Arc::make_mut(&mut self.voter).hear(from, &gossip, now_ms);
                VoterAnswer::Gossip(from)
            }
            Request::Change(change) => {
                self.change_policy(&change)?;
                VoterAnswer::Status
            }
        }))
    }

    pub(super) fn voter_reply(&self, answer: VoterAnswer) -> Reply {
        match answer {
            VoterAnswer::Grants { grants, is_member } => {
                let is_needed = is_member && !grants.is_empty();
                let directory = is_needed.then(|| self.settings.voters.directory.clone());
                Reply::Grants { grants, directory }
            }
            VoterAnswer::Gossip(to) => Reply::Gossip(self.voter.gossip(to, self.live.now_ms)),
            VoterAnswer::Status => Reply::Status(self.failover_status()),
        }
    }

    fn change_policy(&mut self, change: &Change) -> Result<(), Refusal> {
        let Some(policy) = self.changed_policy(&change.namespace, change)? else { return Ok(()) };
        let mut voter = (*self.voter).clone();
        if !voter.adopt(&change.namespace, &policy, self.live.now_ms) {
            refuse!("at most {NAMESPACES_MAX} namespaces can ever have failed over automatically");
        }
        if !change.dry_run {
            if change.forced {
                self.record_forced_policy(&change.namespace, policy.guard.version);
            }
            self.voter = Arc::new(voter);
        }
        Ok(())
    }

    /// The next policy of a namespace; `None` if it stays the same.
    fn changed_policy(&self, namespace: &str, change: &Change) -> Result<Option<Policy>, Refusal> {
        let home = self.map.home_of(self.find_namespace(namespace)?.id).map(|known| known.home);
        let known = self.durable.votes.get(namespace).map(|record| &record.policy);
        let before = known.map_or(0, |policy| policy.guard.version);
        let mut next = match known {
            None if !change.automatic => return Ok(None),
            Some(known) if !change.automatic => {
                let voters = known.guard.voters.clone();
                let guard = Guard { version: before, voters, ..Guard::default() };
                let forced = home.filter(|_| change.forced).or(known.forced);
                Policy { guard, forced, set: None, ..known.clone() }
            }
            _ => self.automatic_policy(namespace, change, known, home)?,
        };
        if Some(&next) == known {
            return Ok(None);
        }
        next.guard.version = next_version(before, self.settings.cluster);
        Ok(Some(next))
    }

    fn automatic_policy(
        &self,
        namespace: &str,
        change: &Change,
        known: Option<&Policy>,
        home: Option<Home>,
    ) -> Result<Policy, Refusal> {
        if change.max_loss_ms < MAX_LOSS_MIN_MS {
            refuse!(
                "--max-loss must be at least {} s, or no standby would ever qualify; to lose \
                 nothing, pass --wait-regions 1",
                MAX_LOSS_MIN_MS / 1000
            );
        }
        if change.alone_after_ms.is_some_and(|ms| ms < ALONE_AFTER_MS) {
            refuse!("--alone-after must be at least {} s", ALONE_AFTER_MS / 1000);
        }
        let voters = self.available_voters()?;
        // A dry run precedes the assignment.
        let first = change.dry_run.then_some(Home { epoch: 1, cluster: self.settings.cluster });
        let Some(home) = home.or(first) else { refuse!("namespace `{namespace}` has no home") };
        let version = known.map_or(0, |policy| policy.guard.version);
        let (since, first_home) = match known.filter(|policy| policy.guard.automatic) {
            Some(policy) => (policy.since, policy.first_home),
            None => (next_version(version, self.settings.cluster), home),
        };
        let was = known.map(|policy| policy.guard.clone()).unwrap_or_default();
        let (strict, alone_after_ms) = change.strictness((was.strict, was.alone_after_ms));
        // A voter of an earlier release would pass the policy on without its strictness or set.
        let (flag, feature, was_set) = match strict {
            true => ("--strict", Feature::StrictHomes, was.may_refuse()),
            false => ("--alone-after", Feature::AloneAfter, was.alone_after_ms.is_some()),
        };
        let lacks = |id: &ClusterId, feature: Feature| {
            self.level_of_voter(*id).is_none_or(|it| !it.has(feature))
        };
        let is_new = |id: &ClusterId| !(was_set && was.voters.contains(id));
        let too_old = voters.iter().find(|id| is_new(id) && lacks(id, feature));
        if let Some(id) = too_old.filter(|_| strict || alone_after_ms.is_some()) {
            refuse!(
                "{flag} needs format level {} at every voter: upgrade `{}`, or start it if it is \
                 down",
                feature.level(),
                self.voter_names().names[id]
            );
        }
        if change.set.as_ref().is_some_and(|name| name.len() > SET_BYTES_MAX) {
            refuse!("a range of databases may have {SET_BYTES_MAX} characters");
        }
        let has_old_voter = voters.iter().any(|id| lacks(id, Feature::DatabaseSets));
        let set = change.set.clone().filter(|_| !has_old_voter);
        let set = set.or_else(|| known?.set.clone());
        let waits = change.waits;
        let guard = Guard { version, automatic: true, waits, strict, alone_after_ms, voters };
        Ok(Policy { guard, max_loss_ms: change.max_loss_ms, since, first_home, forced: None, set })
    }

    /// One line for each witness that a split of this namespace must wait for. A witness of an
    /// earlier release would count parents as children, and accept a copy from before the split.
    pub fn split_awaits_witnesses(&self, namespace: &str) -> Vec<String> {
        let guard = self.durable.votes.get(namespace).map(|record| &record.policy.guard);
        let voters = guard.into_iter().filter(|it| it.automatic).flat_map(|it| &it.voters);
        let too_old = voters
            .filter(|id| self.level_of_voter(**id).is_none_or(|it| !it.has(Feature::LinkedSplits)));
        let line = |name: &String| {
            format!(
                "witness `{name}` is not known to be at format level 5: upgrade it, or start it if \
                 it is down"
            )
        };
        too_old.filter_map(|id| self.settings.voters.witnesses.get(id)).map(line).collect()
    }

    fn level_of_voter(&self, id: ClusterId) -> Option<FormatLevel> {
        match self.settings.voters.witnesses.contains_key(&id) {
            true => self.voter.level_of(id),
            false if id == self.settings.cluster => Some(self.map.level),
            false => self.map.peer_levels.get(&id).copied(),
        }
    }

    /// This cluster, its peers and the witnesses.
    fn available_voters(&self) -> Result<Clusters, Refusal> {
        let (Voters { directory, witnesses }, clusters) = (&self.settings.voters, self.clusters());
        let own = &self.settings.name;
        for peer in self.durable.present_peers() {
            let name = &peer.name;
            if directory.get(&peer.id).is_none_or(Vec::is_empty) {
                refuse!(
                    "the topology file of `{own}` does not list the PDs of `{name}`, which vote"
                );
            }
            if self
                .map
                .peer_levels
                .get(&peer.id)
                .is_none_or(|level| !level.has(Feature::AutomaticFailover))
            {
                refuse!("`{name}` is not known to be at format level 3: upgrade all its members");
            }
        }
        let voters: Clusters = clusters.keys().chain(witnesses.keys()).copied().collect();
        if voters.len() < VOTERS_MIN || clusters.len() < 2 {
            refuse!(
                "automatic failover needs {VOTERS_MIN} voters, two of them clusters, and `{own}` \
                 knows {} clusters and {} witnesses: add a [[witness]] to the topology file and \
                 restart the PDs",
                clusters.len(),
                witnesses.len()
            );
        }
        if witnesses.len() > clusters.len() {
            refuse!(
                "there may be no more witnesses than clusters: a wiped one learns from the PDs"
            );
        }
        Ok(voters)
    }

    /// Lets the voter act, and brings the map and the store in line with it.
    pub(super) fn follow_votes(&mut self) {
        if self.voter.records().is_empty() || !self.may_vote() {
            return;
        }
        self.follow_settling();
        let (now_ms, own) = (self.live.now_ms, self.settings.cluster);
        let mut voter = (*self.voter).clone();
        voter.tick(now_ms);
        for record in self.durable.namespaces.values() {
            if let Some(known) = &record.home {
                let is_fenced = |id: &ClusterId| known.home.cluster == own && self.is_fenced(*id);
                let fenced = known.failed_over_from.filter(is_fenced);
                voter.learn(&record.info.spec.name, known.home, fenced, now_ms);
            }
        }
        // A refused assignment leaves the map as it is. The lease still keeps the old home closed.
        for takeover in voter.campaign(now_ms) {
            let lossless = voter.lossless(&takeover, now_ms);
            let Takeover { namespace, home, replaces } = takeover;
            let _ = self.set_home(&namespace, home, Some(replaces));
            self.fence_until_return(replaces);
            if let Some(lossless) = lossless {
                self.record_lossless(lossless);
            }
        }
        // An assignment of another cluster closes this one, even while their link is down. A
        // namespace without a home is that of a wiped cluster, and would accept writes.
        for (namespace, record) in
            voter.records().iter().filter(|(_, it)| it.policy.guard.automatic)
        {
            let mut all = self.durable.namespaces.values();
            let Some(ours) = all.find(|it| it.info.spec.name == *namespace) else { continue };
            let (known, is_ours) = (record.known, record.known.cluster == own);
            if ours.home.as_ref().is_none_or(|ours| ours.home < known && !is_ours) {
                let _ = self.set_home(namespace, known, record.replaced);
            }
        }
        if self.durable.votes != *voter.records() {
            self.durable_mut().votes = voter.records().clone();
        }
        if self.map.level.has(Feature::OlderCopies)
            && now_ms >= self.live.positions_ms + PD_STORE_MS
        {
            self.live.positions_ms = now_ms;
            self.durable_mut().positions = voter.positions();
        }
        self.voter = Arc::new(voter);
    }

    pub(super) fn failover_problems(&self, lines: &mut Problems) {
        if self.durable.votes.is_empty() {
            return;
        }
        let status = self.failover_status();
        let mut namespaces: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        // A witness may remember a namespace that a new deployment does not have.
        let exists = |name: &str| self.find_namespace(name).is_ok();
        for status in status.automatic().filter(|it| it.settled && exists(&it.namespace)) {
            for what in problems(status, self.settings.cluster) {
                namespaces.entry(what).or_default().push(&status.namespace);
            }
        }
        let line = |(what, names)| format!("{HOME_PROBLEM_PREFIX}`{}` {what}", join_names(names));
        lines.extend(namespaces.into_iter().map(line));
    }
}

/// The remedy for a lost home depends on the other clusters' status, so only the crisis names it.
fn problems(status: &NamespaceStatus, own: ClusterId) -> Vec<String> {
    let (home, absent, mut lines) = (&status.home, status.absent().join("`, `"), Vec::new());
    if !status.has_voter(own) {
        // A silent home may have been replaced, and the command would move the namespace back.
        let remedy = match status.voters.iter().any(|it| it.name == *home && !it.reachable) {
            true => format!(", and its home `{home}` does not answer"),
            false => format!(": run `flotilla namespace home {} {home} --auto`", status.namespace),
        };
        lines.push(format!("does not have this cluster as a voter{remedy}"));
    } else if !status.leased && status.adopted && !status.has_majority() {
        lines.push(format!(
            "has no lease, as far as this cluster can tell: `{absent}` do not vote; if they are \
             lost for good, see \"A region is down\" in the manual"
        ));
    } else if let Some(obstacle) = &status.obstacle {
        lines.push(match status.leased || !status.adopted {
            true => format!("could not fail over from `{home}` now: {obstacle}"),
            false => format!("has lost its home `{home}`, and does not fail over: {obstacle}"),
        });
    } else if !absent.is_empty() {
        lines.push(format!("lacks the vote of `{absent}`"));
    }
    if let Some(ms) = status.alone_after_ms.filter(|_| status.refusing) {
        lines.push(format!(
            "refuses writes until another cluster confirms them, or it goes on alone after {} s",
            ms.div_ceil(1000)
        ));
    } else if status.refusing {
        lines.push("is strict, and refuses writes until another cluster confirms them".to_owned());
    } else if status.alone {
        lines.push("acknowledges writes without waiting for another cluster".to_owned());
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_failover::record::Record;

    #[test]
    fn a_cluster_that_was_added_later_asks_for_a_vote_and_reports_no_lost_home() {
        let [east, west, witness, added] = [1, 2, 3, 4].map(ClusterId);
        let voters = [east, west, witness].into();
        let policy = Policy {
            guard: Guard { version: 257, automatic: true, voters, ..Guard::default() },
            max_loss_ms: MAX_LOSS_MIN_MS,
            since: 257,
            first_home: Home { epoch: 1, cluster: east },
            forced: None,
            set: None,
        };
        let mut record = Record::new(policy);
        record.enforcing.insert(east);
        let records = Records::from([("jobs".to_owned(), record)]);
        let start = |id: ClusterId| Voter::new(id, 7, (records.clone(), Default::default()), 0);
        let names = [(east, "east".to_owned()), (added, "north".to_owned())].into();
        let names = Names { names, witnesses: [witness].into() };
        let mut voter = start(added);
        let status = voter.status(&names, 0).namespaces.remove(0);
        let silent = "does not have this cluster as a voter, and its home `east` does not answer";
        assert_eq!(problems(&status, added), [silent]);

        voter.hear(east, &start(east).gossip(added, 0), 0);
        let status = voter.status(&names, 0).namespaces.remove(0);
        let advice =
            "does not have this cluster as a voter: run `flotilla namespace home jobs east --auto`";
        assert_eq!(problems(&status, added), [advice]);
        assert_eq!(status.obstacle.as_deref(), Some("`north` is not a voter, and cannot tell"));
    }
}

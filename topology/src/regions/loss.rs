//! Whether an acknowledged write was lost or is at risk.
//!
//! Only a [`LosslessTakeover`] that still holds supports the claim that nothing was lost. Every
//! other sentence names a doubt, or says how new writes are protected.

use super::summary::Sentence;
use super::{Defect, Question, Regions, Severity, Statement};
use crate::api::{ClusterStatus, Facts, HomeState, LosslessTakeover, Standing};
use crate::ids::ClusterId;
use serde::Serialize;

/// A home that has opened without the old one, by a vote or by an operator's failover.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Takeover {
    /// The name of the namespace.
    pub namespace: String,
    /// The name of the old home.
    pub from: String,
    /// The name of the new home.
    pub to: String,
    /// When the new home went on without the old one, in milliseconds since 1970.
    pub at_ms: u64,
    /// The new home is known to have every acknowledged write. If not, it may still have them all.
    pub lossless: bool,
}

impl Regions<'_> {
    /// Whether a takeover by `home` still counts as lossless: its copy has no defect, and the old
    /// home does not report that an operator let it write without its lease. The caller compares
    /// [`LosslessTakeover::started`].
    pub fn upholds(&self, home: ClusterId, takeover: &LosslessTakeover) -> bool {
        let old = self.facts.get(&takeover.from);
        let forced = old.and_then(|it| it.forced_policies.get(&takeover.namespace));
        forced < Some(&takeover.policy) && self.defect(home, &takeover.namespace).is_none()
    }

    /// Whether `home` has every write that `from` acknowledged, provided that it has opened.
    fn is_lossless(&self, home: ClusterId, from: ClusterId, namespace: &str) -> bool {
        let Some(facts) = self.facts.get(&home) else { return false };
        facts.lossless_takeovers.iter().chain(&facts.past_lossless_takeovers).any(|it| {
            (it.from, it.namespace.as_str()) == (from, namespace)
                && facts.cold_starts.get(namespace).is_some_and(|last| *last <= it.started)
                && self.upholds(home, it)
        })
    }

    /// The takeovers and failovers whose old home has not rejoined.
    #[doc(hidden)]
    pub fn takeovers(&self) -> Vec<Takeover> {
        self.namespaces(|_| true).into_iter().filter_map(|name| self.takeover(name)).collect()
    }

    fn takeover(&self, namespace: &str) -> Option<Takeover> {
        let known = self.home(namespace)?;
        let (home, from) = (known.home.cluster, known.failed_over_from?);
        let own = self.statuses.get(&home).filter(|own| own.awaits(from))?;
        // With three regions, the home has the other survivor's writes only once it is open.
        own.home(namespace).filter(|it| it.state == HomeState::Open)?;
        Some(Takeover {
            namespace: namespace.to_owned(),
            from: self.name(from),
            to: self.name(home),
            at_ms: own.cut_off_ms(from, namespace)?,
            lossless: self.is_lossless(home, from, namespace),
        })
    }

    pub(super) fn describe_loss(
        &self,
        loss: &mut Statement,
        namespaces: &[&str],
        takeovers: &[Takeover],
    ) {
        loss.push_each(namespaces, |name| {
            let takeover = takeovers.iter().find(|it| it.namespace == name);
            let clusters = self.clusters().into_iter();
            clusters.filter_map(|id| self.past_loss(id, name, takeover)).collect()
        });
        // After a failover there is much to say, and the databases that nobody uses would bury it.
        let has_failed_over =
            |name: &&str| self.home(name).is_some_and(|it| it.failed_over_from.is_some());
        let is_long = namespaces.iter().any(has_failed_over);
        let used = namespaces.iter().copied().filter(|name| !is_long || !self.is_empty(name));
        let used = Vec::from_iter(used);
        let namespaces = if used.is_empty() { namespaces } else { &used };
        loss.push_each(namespaces, |name| Vec::from_iter(self.after_rejoin(name)));
        if let Some(name) = self.keeps_cut_off_file() {
            let sentence = format!("`{name}` keeps a file of writes that a takeover has undone.");
            loss.push(Severity::Warn, &sentence);
        }
        loss.push_each(namespaces, |name| vec![self.risk(name)]);
    }

    /// Whether every cluster says that a database is empty.
    pub(super) fn is_empty(&self, database: &str) -> bool {
        let says_so = |facts: &Facts| facts.empty_databases.iter().any(|it| it == database);
        self.clusters().iter().all(|id| self.facts.get(id).is_some_and(says_so))
    }

    /// The name of a cluster whose PD has saved writes in an automatic return.
    pub(super) fn keeps_cut_off_file(&self) -> Option<String> {
        self.facts.iter().find(|(_, facts)| facts.cut_off_files).map(|(id, _)| self.name(*id))
    }

    /// What one cluster's absence or damage means for the writes acknowledged so far.
    fn past_loss(
        &self,
        id: ClusterId,
        namespace: &str,
        takeover: Option<&Takeover>,
    ) -> Option<Sentence> {
        let name = self.name(id);
        let home = self.home(namespace).map(|known| known.home.cluster);
        // Another defect, such as an election, may come first.
        let is_incomplete = self.condition(id, namespace).has(Defect::Incomplete);
        let (level, head, tail) = match self.defect(id, namespace)? {
            // The mark outlasts the rejoin for a moment.
            Defect::CutOff if !home.is_none_or(|home| self.may_await(home, id)) => return None,
            Defect::CutOff if takeover.is_some_and(|it| it.lossless && it.from == name) => {
                (Severity::Ok, "The takeover of", " lost no acknowledged write".to_owned())
            }
            Defect::CutOff if home.is_some_and(|home| self.is_lossless(home, id, namespace)) => {
                (Severity::Warn, "The takeover of", " has not finished".to_owned())
            }
            Defect::CutOff if self.is_superseded(id, namespace) => return None,
            // Only the new home's PD has the proof.
            Defect::CutOff if home.is_some_and(|home| self.may_have_proof(home, id, namespace)) => {
                let home = self.name(home?);
                let tail = format!(" from `{name}` lost a write is unknown until `{home}` answers");
                (Severity::Warn, "Whether the takeover of", tail)
            }
            Defect::CutOff => {
                let tail = format!(" may be missing: the home has moved without `{name}`");
                (Severity::Bad, "Acknowledged writes to", tail)
            }
            defect if defect == Defect::LostState || is_incomplete => {
                let tail = format!(" may be missing in `{name}`, which has lost data");
                (Severity::Bad, "Acknowledged writes to", tail)
            }
            _ => return None,
        };
        Some(Sentence::new(level, head, tail))
    }

    /// Whether a cluster has begun its rejoin, and so saved its writes, while a later failover may
    /// have cut off those of another.
    fn is_superseded(&self, id: ClusterId, namespace: &str) -> bool {
        let Some(known) = self.home(namespace) else { return false };
        let home = known.home.cluster;
        let Some(own) = self.statuses.get(&home) else { return false };
        let Some(last) = known.failed_over_from.filter(|last| *last != id) else { return false };
        !own.has_fenced(id)
            && own.awaits(last)
            && self.defect(last, namespace) == Some(Defect::CutOff)
            && !self.is_lossless(home, last, namespace)
    }

    /// Whether the PD of `home` is silent, and its takeover from `from` may have been lossless.
    fn may_have_proof(&self, home: ClusterId, from: ClusterId, namespace: &str) -> bool {
        let mut policies = self.facts.values().filter_map(|it| it.failover.get(namespace));
        let is_manual = self.is_fenced(from) && !self.is_expected(from);
        !self.statuses.contains_key(&home) && !is_manual && policies.any(|it| it.waits)
    }

    /// How the last failover has ended. No PD knows what an operator's command has saved.
    fn after_rejoin(&self, namespace: &str) -> Option<Sentence> {
        let known = self.home(namespace)?;
        let old = self.statuses.get(&known.failed_over_from?)?;
        let is_back = !self.may_await(known.home.cluster, old.map.cluster)
            && matches!(self.defect(old.map.cluster, namespace), None | Some(Defect::CutOff));
        let head = format!("`{}` has rejoined after the failover of", old.map.name);
        let tail = match self.is_lossless(known.home.cluster, old.map.cluster, namespace) {
            true => ": the takeover lost no acknowledged write",
            false => ": if it held writes that were cut off, the rejoin saved them to a file",
        };
        is_back.then(|| Sentence::new(Severity::Ok, head, tail))
    }

    fn may_await(&self, home: ClusterId, id: ClusterId) -> bool {
        self.statuses.get(&home).is_none_or(|own| home == id || own.awaits(id))
    }

    /// What the loss of a region would do to recent writes.
    fn risk(&self, namespace: &str) -> Sentence {
        let usual = |tail: &str| Sentence::new(Severity::Ok, "Writes to", tail);
        let mut linked = self.statuses.values().filter(|it| !it.map.peers.is_empty());
        if !linked.any(|it| it.synced(namespace).is_some()) {
            return usual(" are kept in one cluster");
        }
        let home = self.home(namespace).map(|known| known.home.cluster);
        if home.is_some_and(|home| self.waits_for_a_peer(home, namespace)) {
            return usual(" are acknowledged once two regions have them");
        }
        let exposed = self.clusters().into_iter().filter(|id| match home {
            Some(home) if home != *id => false,
            _ => self.is_alone(namespace) || !self.replicates(*id, namespace),
        });
        let exposed = Vec::from_iter(exposed.map(|id| self.name(id)));
        if exposed.is_empty() {
            return usual(" replicate asynchronously: only those within the lag are at risk");
        }
        let tail = format!(" are at risk: they may be only in `{}`", exposed.join("` or `"));
        Sentence::new(Severity::Warn, "Recent writes to", tail)
    }

    /// Whether a home is known to acknowledge no write alone.
    pub fn waits_for_a_peer(&self, home: ClusterId, namespace: &str) -> bool {
        let mut theirs = self.facts.values().filter_map(|it| it.failover.get(namespace));
        let policy = self.policy_at(home, namespace).or_else(|| theirs.next());
        let Some(policy) = policy.filter(|it| it.waits) else { return false };
        let has_standby = || self.replicates(home, namespace) || self.is_protected(home, namespace);
        !self.is_alone(namespace) && (policy.strict || has_standby())
    }

    /// Whether a cluster's writes, if it has any, flow to a copy in which they would survive.
    fn replicates(&self, id: ClusterId, namespace: &str) -> bool {
        let Some(own) = self.statuses.get(&id) else { return self.defect(id, namespace).is_none() };
        let receives = |peer: ClusterId| {
            serves(own, peer, namespace)
                && self.condition(peer, namespace).obstacle(Question::Survive).is_none()
        };
        match own.map.namespace_named(namespace) {
            Some(info) => info.spec.synced && own.map.peers.iter().any(|peer| receives(peer.id)),
            None => self.home(namespace).is_none(),
        }
    }
}

/// Whether a peer gets the log of every group of a namespace.
fn serves(own: &ClusterStatus, peer: ClusterId, namespace: &str) -> bool {
    let mut groups = own.groups_of(namespace);
    for link in own.links.iter().filter(|it| it.peer == peer && it.state.is_served()) {
        groups.remove(&link.group);
    }
    groups.is_empty()
}

impl<'a> Regions<'a> {
    /// The namespaces in which the rejoin of `returning` can lose writes if `holder` has keys there.
    #[doc(hidden)]
    pub fn exposed(&self, returning: &str, holder: &str) -> Vec<&'a str> {
        let mut names = Vec::new();
        for (id, &at) in &self.statuses {
            let spared = &self.facts[id].spared;
            for info in at.map.namespaces.iter().filter(|info| info.spec.synced) {
                let is_exposed = at.map.peers.iter().any(|peer| match peer.standing {
                    Standing::Live => false,
                    Standing::Fenced if peer.name == returning => {
                        holder == returning
                            && !spared.iter().any(|it| it.includes(peer.id, info.id))
                    }
                    // A rejoin adopts the fence of a third cluster, and spares nothing. That cluster
                    // may be down, so keys in any copy count.
                    Standing::Fenced => true,
                    // Of two rejoins that overlap, one may make a fence.
                    Standing::Returning => at.map.name == returning,
                });
                let name = info.spec.name.as_str();
                if is_exposed && self.home(name).is_none() && !names.contains(&name) {
                    names.push(name);
                }
            }
        }
        names
    }
}

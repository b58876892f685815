//! What a [`Question`] would answer after an operator's command.
//!
//! A [`Change`] adds defects to the copies that it affects, and the table of `condition` judges them.
//!
//! A command declares its questions in `deploy/src/admin/questions.rs`, and prints the answers
//! before it acts. Only `member ok-to-stop` fails on a no.
//! * `member ok-to-stop`, `link pause`, `link fence`, `link remove` and `namespace drop` ask
//!   `Write` of each home: does it keep its lease, and a standby that confirms?
//! * `namespace drop`, `member force-recover` and `node repair` ask `Survive` of each other copy.
//!   One whose PD was not asked never counts as whole.
//! * `clean` and `restore --in-place` ask `Survive` of the copies to which the change replicates.

use super::{Answer, Condition, Defect, Question, Regions};
use crate::api::{ClusterStatus, FailoverPolicy};
use crate::database::join_names;
use crate::ids::{ClusterId, GroupId, Role};

/// A peer that lacks older writes than this is behind. Reported lags are up to a second too high.
const LAG_MAX_SECONDS: f64 = 2.0;

/// What a command does to one cluster or witness.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Change<'a> {
    /// It stops voting. These are the votes now.
    StopVoting(&'a [Vote]),
    /// Its last syncer stops.
    StopSyncing,
    /// These of its groups lose their majority.
    StopGroups(&'a [GroupId]),
    /// It stops sending to this peer.
    Pause(ClusterId),
    /// It stops sending to this peer, and refuses its streams.
    Fence(ClusterId),
    /// Its copies of these namespaces are deleted.
    Drop(&'a [String]),
    /// Its copies of these namespaces continue with the rows that are left.
    Salvage(&'a [String]),
    /// Keys of these namespaces are deleted or replaced by writes, which replicate.
    Overwrite(&'a [String]),
}

/// One voter of an automatic namespace, as the PD of one cluster sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vote {
    observer: ClusterId,
    namespace: String,
    voter: ClusterId,
    name: String,
    is_cast: bool,
}

impl Vote {
    /// `voter` is an id and a name.
    pub fn new(
        observer: ClusterId,
        namespace: &str,
        voter: (ClusterId, &str),
        is_cast: bool,
    ) -> Vote {
        Vote {
            observer,
            namespace: namespace.into(),
            voter: voter.0,
            name: voter.1.into(),
            is_cast,
        }
    }
}

/// One thing that the operator should know before a change.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Consequence {
    /// How it answers the question.
    pub answer: Answer,
    /// Writes would stop even if every other process were up, so waiting does not help.
    pub is_unavoidable: bool,
    /// One line, with names in backticks.
    pub text: String,
}

/// A consequence for one namespace, whose name belongs between `head` and `tail`.
#[derive(PartialEq)]
struct Finding {
    answer: Answer,
    is_unavoidable: bool,
    head: String,
    tail: String,
}

fn finding(answer: Answer, head: impl Into<String>, tail: impl Into<String>) -> Finding {
    Finding { answer, is_unavoidable: false, head: head.into(), tail: tail.into() }
}

impl Regions<'_> {
    /// Asks questions about the state after a change to the cluster or witness `at`.
    /// [`Question::Write`] is asked of the homes, and any other of the other clusters' copies.
    pub fn after(
        &self,
        at: ClusterId,
        change: Change<'_>,
        questions: &[Question],
    ) -> Vec<Consequence> {
        let mut folded: Vec<(Finding, Vec<&str>)> = Vec::new();
        let mut namespaces: Vec<&str> = Vec::new();
        for info in self.statuses.values().flat_map(|status| status.map.served_namespaces()) {
            let name = &info.spec.name;
            if self.is_affected(at, change, name) && !namespaces.contains(&name.as_str()) {
                namespaces.push(name);
            }
        }
        for namespace in namespaces {
            let ask = |&question: &Question| {
                let case = Case { regions: self, at, change, namespace, question };
                match question {
                    Question::Write => Vec::from_iter(case.of_home()),
                    _ => case.of_other_copies(),
                }
            };
            for found in questions.iter().flat_map(ask) {
                match folded.iter_mut().find(|(known, _)| *known == found) {
                    Some((_, names)) => names.push(namespace),
                    None => folded.push((found, vec![namespace])),
                }
            }
        }
        let worded = folded.into_iter().map(|(it, names)| Consequence {
            answer: it.answer,
            is_unavoidable: it.is_unavoidable,
            text: format!("{} `{}`{}", it.head, join_names(names), it.tail),
        });
        worded.collect()
    }

    fn is_affected(&self, at: ClusterId, change: Change<'_>, namespace: &str) -> bool {
        let own = self.statuses.get(&at);
        match change {
            Change::Drop(names) | Change::Salvage(names) | Change::Overwrite(names) => {
                names.iter().any(|name| name == namespace)
            }
            Change::StopGroups(groups) => {
                own.is_some_and(|own| own.groups_of(namespace).iter().any(|id| groups.contains(id)))
            }
            Change::StopVoting(_) => true,
            Change::StopSyncing | Change::Pause(_) | Change::Fence(_) => {
                own.is_some_and(|own| own.synced(namespace).is_some())
            }
        }
    }
}

/// One question about one namespace.
struct Case<'a> {
    regions: &'a Regions<'a>,
    at: ClusterId,
    change: Change<'a>,
    namespace: &'a str,
    question: Question,
}

impl Case<'_> {
    fn status(&self, id: ClusterId) -> Option<&ClusterStatus> {
        self.regions.statuses.get(&id).copied()
    }

    fn policy(&self, home: ClusterId) -> Option<&FailoverPolicy> {
        let facts = &self.regions.facts;
        facts
            .get(&home)
            .into_iter()
            .chain(facts.values())
            .find_map(|it| it.failover.get(self.namespace))
    }

    fn of_home(&self) -> Option<Finding> {
        let home = self.regions.home(self.namespace)?.home.cluster;
        match self.change {
            Change::StopVoting(votes) => self.of_lease(home, votes),
            Change::StopGroups(_) if self.at == home => {
                Some(self.home_gets(home, Defect::Leaderless, ""))
            }
            Change::Drop(_) if self.at == home => Some(self.home_gets(home, Defect::Absent, "")),
            _ => self.of_confirmations(home),
        }
    }

    fn home_gets(&self, home: ClusterId, defect: Defect, why: &str) -> Finding {
        let tail =
            format!(" would stop: afterwards the home `{}` {defect}{why}", self.regions.name(home));
        finding(defect.answer(self.question), "writes to", tail)
    }

    fn of_lease(&self, home: ClusterId, votes: &[Vote]) -> Option<Finding> {
        let all = || votes.iter().filter(|vote| vote.namespace == self.namespace);
        // The lease depends on the voters that the home reaches.
        let Some(observer) = all().map(|vote| vote.observer).max_by_key(|id| *id == home) else {
            let unknown =
                finding(Answer::No, "writes to", " may stop: no PD has reported the voters");
            return self.policy(home)?.automatic.then_some(unknown);
        };
        let voters = Vec::from_iter(all().filter(|vote| vote.observer == observer));
        let stopped = &voters.iter().find(|vote| vote.voter == self.at)?.name;
        let (left, absent): (Vec<&Vote>, Vec<&Vote>) =
            voters.iter().copied().filter(|it| it.voter != self.at).partition(|it| it.is_cast);
        let is_majority = |count: usize| 2 * count > voters.len();
        if !is_majority(left.len()) {
            let absent = Vec::from_iter(absent.iter().map(|vote| vote.name.as_str())).join("`, `");
            let why = format!(
                ", because it needs the vote of `{stopped}` while it lacks that of `{absent}`"
            );
            return Some(self.home_gets(home, Defect::NoLease, &why));
        }
        if observer != home {
            let name = self.regions.name(home);
            let tail = format!(
                " continue only if the home `{name}` reaches the other voters: its PD could not be asked"
            );
            return Some(finding(Answer::Warn, "writes to", tail));
        }
        let tail = " continue, but the loss of one more voter would stop them";
        (!is_majority(left.len() - 1)).then(|| finding(Answer::Yes, "writes to", tail))
    }

    fn of_confirmations(&self, home: ClusterId) -> Option<Finding> {
        let policy = self.policy(home).filter(|policy| policy.waits)?;
        let map = &self.status(home).or(self.status(self.at))?.map;
        let counted = map.peers.iter().filter(|peer| peer.counts()).map(|peer| peer.id);
        let standbys = counted.chain([map.cluster]).filter(|id| *id != home);
        let (lost, left): (Vec<ClusterId>, Vec<ClusterId>) =
            standbys.partition(|id| self.detaches(home, *id));
        if lost.is_empty() || left.iter().any(|id| self.confirms(home, *id)) {
            return None;
        }
        if policy.strict {
            let mut stops = self.home_gets(home, Defect::Unconfirmed, "");
            if self.regions.condition(home, self.namespace).has(Defect::Unconfirmed) {
                stops.tail = " stay stopped until another region confirms them".to_owned();
            }
            return Some(Finding { is_unavoidable: left.is_empty(), ..stops });
        }
        let wait = match policy.alone_after_ms {
            Some(ms) => format!("stop for up to {} s", ms.div_ceil(1000)),
            None => "pause".to_owned(),
        };
        let tail = format!(
            " would {wait} until the home `{}` goes on alone; they then have one copy, and no standby can take over",
            self.regions.name(home)
        );
        Some(finding(Answer::Warn, "writes to", tail))
    }

    /// Whether the change keeps the home's writes from a standby.
    fn detaches(&self, home: ClusterId, standby: ClusterId) -> bool {
        match self.change {
            Change::StopSyncing => self.at == home || self.at == standby,
            Change::StopGroups(_) | Change::Drop(_) => self.at == standby,
            Change::Pause(peer) => (self.at, peer) == (home, standby),
            Change::Fence(peer) => [(home, standby), (standby, home)].contains(&(self.at, peer)),
            Change::StopVoting(_) | Change::Salvage(_) | Change::Overwrite(_) => false,
        }
    }

    /// Whether a standby is known to commit the home's writes.
    fn confirms(&self, home: ClusterId, standby: ClusterId) -> bool {
        let health = self.status(standby).and_then(|it| it.health.as_ref());
        let condition = self.regions.condition(standby, self.namespace);
        health.is_none_or(|it| it.members.iter().any(|it| it.role == Role::Syncer && it.alive))
            && condition.obstacle(Question::InService).is_none()
            && self.keeps_up(home, standby).or(self.keeps_up(standby, home)) == Some(true)
    }

    /// Whether a link delivers the log of every group in time; `None` without the sender's status.
    fn keeps_up(&self, from: ClusterId, to: ClusterId) -> Option<bool> {
        let status = self.status(from)?;
        Some(status.groups_of(self.namespace).into_iter().all(|group| {
            let mut lags = status.health.iter().flat_map(|health| &health.lags);
            status.links.iter().any(|it| (it.peer, it.group) == (to, group) && it.state.is_served())
                && !lags.any(|it| {
                    (it.peer, it.group) == (to, group) && it.seconds > Some(LAG_MAX_SECONDS)
                })
        }))
    }

    /// The name and the condition of each peer's copy, once it gets nothing more from this one.
    fn other_copies(&self) -> Vec<(String, Condition)> {
        let own = self.status(self.at).filter(|own| own.synced(self.namespace).is_some());
        let writes = self.regions.home(self.namespace).is_none_or(|it| it.home.cluster == self.at);
        let copies = own.into_iter().flat_map(|own| &own.map.peers).map(|peer| {
            let mut condition = self.regions.condition(peer.id, self.namespace);
            let lacks = self.status(peer.id).is_some_and(|it| it.synced(self.namespace).is_none());
            condition.note(Defect::Absent, lacks);
            condition.note(Defect::Behind, writes && self.keeps_up(self.at, peer.id) != Some(true));
            (peer.name.clone(), condition)
        });
        copies.collect()
    }

    fn of_other_copies(&self) -> Vec<Finding> {
        if self.status(self.at).is_none() {
            let tail = " are unknown, because PD's store was lost or is an old copy";
            return vec![finding(Answer::Warn, "the other copies of", tail)];
        }
        let copies = self.other_copies();
        if let Change::Overwrite(_) = self.change {
            return copies.iter().map(|(name, it)| self.of_follower(name, it)).collect();
        }
        let mut found = Vec::from_iter(copies.iter().map(|(name, it)| self.of_copy(name, it)));
        if found.iter().any(|it| it.answer == Answer::Yes) {
            return found;
        }
        let is_certain = copies
            .iter()
            .all(|(_, it)| !it.has(Defect::Unreported) && it.obstacle(self.question).is_some());
        let is_whole = copies.is_empty()
            || self.regions.condition(self.at, self.namespace).obstacle(self.question).is_none();
        let head = match (matches!(self.change, Change::Drop(_)) && is_whole, is_certain) {
            (true, true) => "this removes the LAST whole copy of",
            (true, false) => "this may remove the LAST whole copy of",
            (false, true) => "no other cluster has a current copy of",
            (false, false) => "no other cluster is known to have a current copy of",
        };
        found.push(finding(Answer::No, head, ""));
        found
    }

    fn of_copy(&self, name: &str, condition: &Condition) -> Finding {
        let defects = |answer| condition.reasons(self.question, answer).map(|it| it.defect);
        let obstacle = condition.obstacle(self.question);
        if condition.has(Defect::Unreported) {
            let head = format!("the PD of `{name}` could not be asked about its copy of");
            let known = obstacle.map(|defect| format!("; `{name}` {defect}"));
            return finding(Answer::Warn, head, known.unwrap_or_default());
        }
        // A fence takes nothing from a copy.
        let harm = defects(Answer::No).find(|it| !matches!(it, Defect::Fenced | Defect::CutOff));
        let harm = harm.or(defects(Answer::Warn).find(|it| {
            !matches!(it, Defect::Fenced | Defect::CutOff | Defect::Behind | Defect::Detached)
        }));
        let (head, tail) = match (harm, obstacle, defects(Answer::Warn).next()) {
            (Some(defect), ..) => ("has no usable copy of", format!(": it {defect}")),
            (_, Some(defect), _) => (
                "still has its earlier copy of",
                format!(", but {defect} and lacks any later writes"),
            ),
            (_, _, Some(defect)) => ("has a copy of", format!(", but {defect}")),
            _ => return finding(Answer::Yes, format!("`{name}` has a whole copy of"), ""),
        };
        finding(Answer::Warn, format!("`{name}` {head}"), tail)
    }

    fn of_follower(&self, name: &str, condition: &Condition) -> Finding {
        let delay = condition
            .obstacle(self.question)
            .map(|defect| format!(" once it is back (it {defect})"));
        let tail = format!(
            " also reaches `{name}`{}, so its copy is no backup",
            delay.unwrap_or_default()
        );
        let is_merged_later =
            condition.has(Defect::Fenced) && self.regions.home(self.namespace).is_none();
        let more = if is_merged_later {
            "; a counter that is restored before then may count twice"
        } else {
            ""
        };
        finding(Answer::Warn, "the change to", tail + more)
    }
}

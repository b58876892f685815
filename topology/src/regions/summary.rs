//! The three answers with which the status and the dashboard begin: where writes go, whether an
//! acknowledged write was lost or is at risk (`loss`), and what to do (`next_step`).

use super::{Condition, Crisis, CrisisKind, Defect, Gate, NextStep, Question, Regions, Takeover};
use crate::api::ClusterStatus;
use crate::database::join_names;
use crate::features::Feature;
use crate::ids::ClusterId;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

/// The last second that RFC 3339 can express.
const TIME_MAX_SECONDS: u64 = 253_402_300_799;

/// What an operator needs to know first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Summary {
    /// Where writes go.
    pub writes: Statement,
    /// Whether an acknowledged write was lost or is at risk.
    pub loss: Statement,
    /// The one thing to do.
    pub next: Statement,
    /// The same for programs.
    pub step: NextStep,
    /// The takeovers and failovers whose old home has not rejoined.
    pub takeovers: Vec<Takeover>,
    /// By cluster name, the indexes of the problems that need no step of their own.
    pub consequences: BTreeMap<String, Vec<usize>>,
}

/// One answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Statement {
    /// That of its worst sentence.
    pub level: Severity,
    /// Whole sentences. Names and commands are in backticks.
    pub text: String,
}

/// How much attention a [`Statement`] needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Severity {
    /// All is as configured.
    Ok,
    /// Something is degraded or unknown.
    Warn,
    /// Writes fail, or acknowledged ones may be missing.
    Bad,
}

/// A sentence about one namespace, whose name belongs between `head` and `tail`.
#[derive(PartialEq)]
pub(super) struct Sentence {
    level: Severity,
    head: String,
    tail: String,
}

impl Sentence {
    pub(super) fn new(level: Severity, head: impl Into<String>, tail: impl Into<String>) -> Self {
        Sentence { level, head: head.into(), tail: tail.into() }
    }
}

impl Statement {
    /// Appends a sentence.
    pub(super) fn push(&mut self, level: Severity, sentence: &str) {
        self.level = self.level.max(level);
        if !self.text.is_empty() {
            self.text.push(' ');
        }
        self.text.push_str(sentence);
    }

    /// Appends each different sentence once, with the names of all its namespaces.
    pub(super) fn push_each(&mut self, namespaces: &[&str], say: impl Fn(&str) -> Vec<Sentence>) {
        let mut folded: Vec<(Sentence, Vec<&str>)> = Vec::new();
        for &name in namespaces {
            for sentence in say(name) {
                match folded.iter_mut().find(|(known, _)| *known == sentence) {
                    Some((_, names)) => names.push(name),
                    None => folded.push((sentence, vec![name])),
                }
            }
        }
        for (Sentence { level, head, tail }, names) in folded {
            self.push(level, &format!("{head} `{}`{tail}.", join_names(names)));
        }
    }
}

impl Regions<'_> {
    /// `silent` has the names of the clusters that were asked and have not answered.
    pub fn summary(&self, silent: &[String]) -> Summary {
        let (crises, namespaces) = (self.crises(), self.namespaces(|_| true));
        let takeovers = self.takeovers();
        let mut writes = Statement { level: Severity::Ok, text: String::new() };
        let mut loss = writes.clone();
        if self.statuses.is_empty() {
            writes.push(Severity::Warn, "Unknown: every PD is unreachable or has lost its data.");
            loss.push(Severity::Warn, "Unknown.");
        } else if namespaces.is_empty() {
            writes.push(Severity::Warn, "No namespace exists.");
            loss.push(Severity::Ok, "There is no data.");
        }
        self.describe_writes(&mut writes, &namespaces, (&crises, &takeovers), silent);
        for crisis in crises.iter().filter(|it| it.kind == CrisisKind::TwoHomes) {
            let names = join_names(crisis.namespaces.iter().map(String::as_str));
            let sentence = format!("The second home's writes to `{names}` will be cut off.");
            loss.push(Severity::Bad, &sentence);
        }
        self.describe_loss(&mut loss, &namespaces, &takeovers);
        let consequences = self.consequences(&crises);
        let (step, next) = self.next_step(crises.first(), &consequences, silent);
        Summary { writes, loss, next, step, takeovers, consequences }
    }

    fn describe_writes(
        &self,
        writes: &mut Statement,
        namespaces: &[&str],
        (crises, takeovers): (&[Crisis], &[Takeover]),
        silent: &[String],
    ) {
        let mut working = namespaces.to_vec();
        for crisis in crises.iter().filter(|it| it.kind < CrisisKind::OneCopy) {
            writes.push(Severity::Bad, crisis.state());
            working.retain(|name| !crisis.namespaces.iter().any(|it| it == name));
        }
        let unseen = self.unseen_writers(silent);
        let may_take = |(id, why): &(ClusterId, &str)| {
            let head = format!("`{}` {why}, and may be taking writes to", self.name(*id));
            Sentence::new(Severity::Warn, head, "")
        };
        writes.push_each(namespaces, |name| {
            let (home, works) =
                (self.home(name).map(|it| it.home.cluster), working.contains(&name));
            let mut sentences = match home {
                _ if !works => Vec::new(),
                Some(home) => self.writes_to_home(home, name, takeovers),
                None => self.writes_without_home(name),
            };
            let may_write = |id: ClusterId| match home {
                None => self.statuses.values().any(|at| at.synced(name).is_some()),
                // A takeover has spared it, and nothing closes a home that needs no lease.
                Some(home) => home == id && self.is_expected(id) && !self.needs_lease(name),
            };
            sentences.extend(unseen.iter().filter(|(id, _)| may_write(*id)).map(may_take));
            sentences
        });
    }

    /// The clusters without a status that no operator has fenced, each with what is known of it.
    fn unseen_writers(&self, silent: &[String]) -> Vec<(ClusterId, &'static str)> {
        let unseen = self.clusters().into_iter().filter(|id| !self.statuses.contains_key(id));
        let known = |id| match self.is_fenced(id) {
            true => self.is_expected(id).then_some("does not report"),
            false if self.is_unreachable(id) => Some("is unreachable"),
            false => silent.contains(&self.name(id)).then_some("does not report"),
        };
        unseen.filter_map(|id| Some((id, known(id)?))).collect()
    }

    fn needs_lease(&self, namespace: &str) -> bool {
        self.statuses.keys().any(|id| self.policy_at(*id, namespace).is_some_and(|it| it.automatic))
    }

    fn writes_to_home(
        &self,
        home: ClusterId,
        namespace: &str,
        takeovers: &[Takeover],
    ) -> Vec<Sentence> {
        let name = self.name(home);
        let awaits_lease = self.policy_at(home, namespace).is_some_and(|it| it.automatic)
            && !self.facts[&home].leased.iter().any(|it| it == namespace);
        let obstacle = match self.condition(home, namespace).obstacle(Question::Write) {
            Some(defect) => Some(defect.to_string()),
            None => awaits_lease.then(|| "is waiting for its lease".to_owned()),
        };
        if let Some(why) = obstacle {
            let tail = format!(" is `{name}`, which {why}");
            return vec![Sentence::new(Severity::Warn, "The home of", tail)];
        }
        let (mut sentences, accepts) = self.closed_gates(self.statuses[&home], namespace);
        sentences.extend(accepts.then(|| Self::open_home(&name, namespace, takeovers)));
        sentences
    }

    fn open_home(name: &str, namespace: &str, takeovers: &[Takeover]) -> Sentence {
        let Some(Takeover { from, .. }) = takeovers.iter().find(|it| it.namespace == namespace)
        else {
            return Sentence::new(Severity::Ok, "Writes to", format!(" go to `{name}`"));
        };
        // Namespaces that have moved together share one sentence.
        let together = takeovers.iter().filter(|it| it.from == *from && it.to == name);
        let seconds = together.map(|it| it.at_ms / 1000).fold(TIME_MAX_SECONDS, u64::min);
        let at = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds));
        let tail = format!(" from `{from}` at {at}, and accepts its writes");
        Sentence::new(Severity::Ok, format!("`{name}` took over"), tail)
    }

    fn writes_without_home(&self, namespace: &str) -> Vec<Sentence> {
        let (mut working, mut failing, mut sentences) = (Vec::new(), Vec::new(), Vec::new());
        for at in self.statuses.values() {
            let (closed, accepts) = self.closed_gates(at, namespace);
            sentences.extend(closed);
            match self.commits(at, namespace) {
                Some(true) if accepts => working.push(at.map.name.as_str()),
                Some(false) => failing.push(at.map.name.as_str()),
                Some(true) | None => {}
            }
        }
        let say = |level: Severity, head: &str, verb: &str, names: &[&str]| {
            let tail = format!(" {verb} `{}`", names.join("` and `"));
            (!names.is_empty()).then(|| Sentence::new(level, head, tail))
        };
        sentences.extend(say(Severity::Bad, "Some writes to", "fail in", &failing));
        sentences.extend(say(Severity::Ok, "Writes to", "go to", &working));
        sentences
    }

    /// A sentence for each closed gate other than those of a home, and whether some node of the
    /// cluster still accepts all writes.
    fn closed_gates(&self, at: &ClusterStatus, namespace: &str) -> (Vec<Sentence>, bool) {
        let (mut condition, mut sentences, mut accepts) = (Condition::default(), Vec::new(), true);
        if let Some(info) = at.map.namespace_named(namespace) {
            self.note_gates(&mut condition, at, info);
        }
        let full = self.closed_at(at, namespace, Gate::Disk);
        let has_room = at.map.nodes.iter().any(|it| it.alive && !full.contains(&it.name));
        for defect in condition.defects() {
            let is_partial = defect == Defect::NoSpace && has_room;
            let (level, effect) = match defect {
                _ if is_partial => {
                    let nodes = full.join("`, `");
                    (Severity::Warn, format!("that add data are refused at `{nodes}`"))
                }
                Defect::NoSpace | Defect::OverLimit => {
                    (Severity::Bad, "that add data are refused".to_owned())
                }
                Defect::Unfilled => (Severity::Bad, "fail for some keys".to_owned()),
                Defect::SplitPaused => (Severity::Warn, "wait".to_owned()),
                // A new copy has had no clients yet.
                Defect::Loading => (Severity::Warn, "are refused".to_owned()),
                _ => (Severity::Bad, "are refused".to_owned()),
            };
            let tail = format!(" {effect} in `{}`, which {defect}", at.map.name);
            sentences.push(Sentence::new(level, "Writes to", tail));
            // A node of release 0.5.0 reports no gate, and may refuse too.
            accepts &= is_partial && at.map.allows(Feature::GateReports);
        }
        (sentences, accepts)
    }

    /// Whether all groups of a namespace, synced or not, commit. `None` if the cluster lacks it.
    fn commits(&self, at: &ClusterStatus, namespace: &str) -> Option<bool> {
        let id = at.map.namespace_named(namespace)?.id;
        let stalled = &self.facts[&at.map.cluster].stalled;
        Some(at.map.groups_of(id).all(|group| {
            !stalled.contains(&group.id)
                && !at.health.iter().any(|health| health.leaderless.contains(&group.id))
        }))
    }
}

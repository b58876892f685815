//! The commands that repair regions. Every message that advises one takes its words from here.

use super::Blocker;
use crate::api::NamespaceInfo;
use crate::policy::PublishScope;
use serde::Serialize;
use std::fmt;
use std::time::Duration;

/// How long an operator waits for a takeover. The voters need about 10 s if a group is impaired.
pub const TAKEOVER_WAIT: Duration = Duration::from_secs(30);

/// A command for an operator. It is displayed as a command line in backticks.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Action {
    /// Move the homes to this cluster without loss.
    Switchover(String),
    /// Move the homes to this cluster. Fence the listed clusters, or else the lost homes.
    Failover(String, Vec<String>),
    /// The same, although the old home works or the new one is incomplete.
    ForcedFailover(String, Vec<String>),
    /// Bring back this cluster, which a failover has cut off.
    Failback(String),
    /// Bring back this cluster, which was wiped, restored or fenced.
    Rejoin(String),
    /// Stop waiting for this cluster.
    Fence(String),
    /// Let this namespace accept writes in this cluster without a lease.
    DropLease(String, String),
    /// Turn on the replication of this namespace in this cluster.
    Sync(String, String),
    /// Create this namespace in the first cluster, with its home in the second.
    Create(NamespaceInfo, String, String),
    /// Resume the link to the first cluster, which the second one has paused.
    Resume(String, String),
    /// Let this namespace, or set of databases, accept writes that only this home has.
    DropStrict(String, String),
    /// Slow the writers of this namespace, or set of databases, while this home is alone.
    SlowWriters(String, String),
    /// Follow the remedies that lose no acknowledged write.
    Recover,
    /// Let the second cluster stop waiting for the first.
    FenceAt(String, String),
    /// Let the second cluster lift its fence of the first.
    ReturnAt(String, String),
}

impl Action {
    /// The arguments of `flotilla`.
    pub fn words(&self) -> Vec<String> {
        let mut words = Vec::new();
        let mut add = |more: &[&str]| words.extend(more.iter().map(|word| word.to_string()));
        match self {
            Action::Switchover(to) => add(&["switchover", "--to", to]),
            Action::Failover(to, fence) | Action::ForcedFailover(to, fence) => {
                add(&["failover", "--to", to]);
                fence.iter().for_each(|name| add(&["--fence", name]));
                add(matches!(self, Action::ForcedFailover(..)).then_some("--force").as_slice());
            }
            Action::Failback(to) => add(&["failback", "--to", to]),
            Action::Rejoin(name) => add(&["link", "rejoin", name]),
            Action::Recover => add(&["recover"]),
            Action::Fence(name) => add(&["link", "fence", name]),
            Action::FenceAt(name, at) => add(&["link", "fence", name, "--cluster", at]),
            Action::ReturnAt(name, at) => add(&["link", "return", name, "--cluster", at]),
            Action::DropLease(name, at) => {
                add(&["namespace", "home", name, at, "--manual", "--force"])
            }
            Action::Resume(peer, at) => add(&["link", "resume", peer, "--cluster", at]),
            Action::DropStrict(name, at) => {
                add(&["namespace", "home", name, at, "--auto", "--no-strict"])
            }
            Action::SlowWriters(name, at) => {
                add(&["namespace", "home", name, at, "--auto", "--alone-after", "2s"])
            }
            Action::Sync(name, at) => add(&["namespace", "sync", name, "--cluster", at]),
            Action::Create(NamespaceInfo { spec, options, .. }, at, home) => {
                add(&["namespace", "create", &spec.name, "--cluster", at, "--home", home]);
                add(&["--replicas", &spec.replicas.to_string()]);
                match options.colocated {
                    true => add(&["--colocated"]),
                    false => add(&["--partitions", &spec.partitions.to_string()]),
                }
                if let Some(rule) = options.routing.rule() {
                    add(&["--route-prefix", &char::from(rule.delimiter()).to_string()]);
                    add(&["--route-parts", &rule.parts().to_string()]);
                }
                if options.publish == PublishScope::Mesh {
                    add(&["--publish", "mesh"]);
                }
                if let Some(limit) = options.size_limit {
                    add(&["--max-size", &limit.max_bytes.to_string()]);
                }
                if options.from_peers {
                    add(&["--from-peers"]);
                }
            }
        }
        words
    }
}

impl fmt::Display for Action {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = Vec::from_iter(self.words().iter().map(|word| quoted(word)));
        write!(out, "`flotilla {}`", words.join(" "))
    }
}

/// A word as a shell needs it.
fn quoted(word: &str) -> String {
    match word.chars().all(|it| it.is_ascii_alphanumeric() || "._-:".contains(it)) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', "'\\''")),
    }
}

/// What to do, in this order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Remedy {
    /// The cluster whose processes or network must come back; a witness if only witnesses are lost.
    pub start: Option<String>,
    /// The arguments of the `flotilla` command to run.
    pub command: Option<Vec<String>>,
    /// The same as a type.
    #[serde(skip)]
    pub action: Option<Action>,
    /// The arguments of a command that lets a strict home write without waiting for `start`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alternative: Option<Vec<String>>,
    /// Every command would give up data, so none is named, and waiting does not help.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_choice: bool,
}

/// What a crisis advises.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Steps {
    /// What to bring back, and what to run then.
    Do(Option<String>, Option<Action>),
    /// A step that must precede a rejoin.
    Unblock(Blocker),
    /// As `Do`, or else the last command, which accepts writes with one copy.
    Either(String, Option<Action>, Box<Action>),
    /// Wait for a standby to replace this home, or else bring it back. From one side of a
    /// partition the home only seems lost, so waiting alone might never end.
    AwaitTakeover(String),
    /// Find out whether this cluster is down or only cut off. It takes writes in that case.
    Check(String),
    /// Create a namespace again at its home, unless it is to be dropped in these clusters too.
    CreateOrDrop(Box<Action>, Vec<String>),
    /// Bring back a cluster, or else fence it at the home, for which another one can stand in.
    /// `alone` is the alternative of `Either`, which only programs get.
    StartOrFence { lost: String, at: String, other: String, alone: Option<Box<Action>> },
    /// Move the homes to an older copy, which is the only one left.
    Fallback(Action),
    /// Each copy lacks something, so any command would give up data.
    Choose,
}

/// The advice to wait for a takeover, and to follow the sentence `otherwise` if there is none.
pub(super) fn await_takeover(otherwise: &str) -> String {
    let mut rest = otherwise.chars();
    let first = String::from_iter(rest.next()).to_lowercase();
    format!(
        "Wait for a takeover. If there is none within {} s, {first}{}",
        TAKEOVER_WAIT.as_secs(),
        rest.as_str()
    )
}

impl Steps {
    /// Whether they begin with waiting.
    pub(super) fn waits(&self) -> bool {
        matches!(self, Steps::Do(None, None) | Steps::AwaitTakeover(_))
    }

    /// The same steps with another command, if they have one that loses nothing.
    pub(super) fn with_action(&self, action: Action) -> Steps {
        let mut steps = self.clone();
        if let Steps::Do(_, Some(old)) | Steps::Either(_, Some(old), _) = &mut steps {
            *old = action;
        }
        steps
    }

    /// The steps for people, and for programs. `damaged` names a node that a cluster must repair.
    pub(super) fn worded(self, damaged: impl Fn(&str) -> Option<String>) -> (String, Remedy) {
        let bring_back = |name: &str| match damaged(name) {
            Some(node) => format!(
                "The storage of node `{node}` in `{name}` is damaged: stop it, run `flotilla node \
                 repair --config FILE` there, and start it"
            ),
            None => format!("Bring `{name}` back"),
        };
        let restart = |name: &str, action: Option<&Action>| match action {
            Some(action) => format!("{}, then run {action}.", bring_back(name)),
            None => format!("{}.", bring_back(name)),
        };
        let text = match &self {
            Steps::Do(Some(name), action) => restart(name, action.as_ref()),
            Steps::AwaitTakeover(home) => await_takeover(&restart(home, None)),
            Steps::Check(name) => format!("Check `{name}` or the network."),
            Steps::Either(name, action, other) => format!(
                "{} To accept writes with one copy from now on, run {other}.",
                restart(name, action.as_ref())
            ),
            Steps::Do(None, Some(action @ Action::Failover(..))) => {
                format!("If it is lost, run {action}.")
            }
            Steps::Do(None, Some(action)) => format!("Run {action}."),
            Steps::Do(None, None) => "Wait.".to_owned(),
            Steps::Unblock(Blocker { why, step }) => format!("{why}. Run {step}."),
            Steps::CreateOrDrop(action, holders) => format!(
                "Run {action}. If it was dropped on purpose, drop it in `{}` instead.",
                holders.join("` and `")
            ),
            Steps::StartOrFence { lost, at, other, .. } => format!(
                "{} If it is lost, run {} to go on with `{other}`.",
                restart(lost, None),
                Action::FenceAt(lost.clone(), at.clone())
            ),
            Steps::Fallback(action) => format!("To go on from the last whole copy, run {action}."),
            Steps::Choose => {
                "No copy has everything: see \"Incomplete copies\" in the manual.".to_owned()
            }
        };
        let needs_choice = self == Steps::Choose;
        let (start, action, alternative) = match self {
            Steps::Do(start, action) => (start, action, None),
            Steps::Either(start, action, other) => (Some(start), action, Some(other.words())),
            Steps::AwaitTakeover(name) | Steps::Check(name) => (Some(name), None, None),
            Steps::StartOrFence { lost, alone, .. } => {
                (Some(lost), None, alone.map(|it| it.words()))
            }
            Steps::Fallback(step) | Steps::Unblock(Blocker { step, .. }) => {
                (None, Some(step), None)
            }
            Steps::CreateOrDrop(action, _) => (None, Some(*action), None),
            Steps::Choose => (None, None, None),
        };
        let command = action.as_ref().map(Action::words);
        (text, Remedy { start, command, action, alternative, needs_choice })
    }
}

//! Whether a standby has stored a home's definitions, for `--wait-regions`. Format level 4.

use crate::ledger::version;
use crate::merge::{self, Action};
use crate::messages::{Listed, Scope, Subject};
use crate::report::Cause;
use serde::{Deserialize, Serialize};

/// What a takeover would do to some definitions. Among the answers of several peers the least
/// counts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Receipt {
    /// It would keep them, or none can happen before it would.
    Kept,
    /// It could lose them for now, for this reason.
    Pending(String),
    /// It would lose them until an operator acts, for this reason.
    Rejected(String),
    /// They do not follow the data, or the data does not wait.
    NotAwaited,
}

impl Receipt {
    /// Whether nothing is left to wait for.
    pub fn is_settled(&self) -> bool {
        matches!(self, Receipt::Kept | Receipt::NotAwaited)
    }

    /// Checks that all groups of a standby have the versions of `home`, or ones that replace them.
    /// `refusal` says why it cannot store a definition. Without a subject, all definitions count
    /// but those that need an operator.
    pub fn of(
        (standby, home): (&[Listed], &[Listed]),
        subject: Option<&Subject>,
        refusal: impl Fn(&Scope, &str) -> Option<String>,
    ) -> Receipt {
        let pending = || Receipt::Pending("the standby has not stored it yet".to_owned());
        for theirs in home {
            let ours = standby.iter().find(|it| it.scope == theirs.scope);
            let both = ours.and_then(|ours| {
                let own = ours.ledger.as_ref().filter(|it| it.unfinished.is_none())?;
                Some((own, theirs.ledger.as_ref()?, ours.since_ms?.max(theirs.since_ms?)))
            });
            let Some((own, peer, since_ms)) = both else { return pending() };
            let counts = |name: &&String| {
                subject.is_none_or(|it| it.names.is_empty() || it.names.contains(name))
            };
            for name in peer.versions.keys().filter(counts) {
                let from = version(own, name);
                let cause = match merge::decide(name, own, peer, since_ms) {
                    Action::Conflict => Cause::Conflict,
                    Action::Take(to)
                        if to.value != from.value || to.changed_ms > from.changed_ms =>
                    {
                        let Some(reason) = refusal(&theirs.scope, name) else { return pending() };
                        Cause::Failed(reason)
                    }
                    Action::Take(_) | Action::Keep => continue,
                };
                if subject.is_some() {
                    return Receipt::Rejected(format!("the standby differs, and {cause}"));
                }
            }
        }
        Receipt::Kept
    }
}

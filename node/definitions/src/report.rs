//! How the definitions of two clusters differ, and the lines that tell an operator.

use crate::Ledger;
use crate::messages::{Kind, Listed, Scope};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// Definitions that one line names.
const NAMED_MAX: usize = 16;
/// Characters of a name that are shown.
const NAME_CHARS_MAX: usize = 80;
/// How long the status names a user whose concurrent changes were merged.
const MERGE_NOTICE_MS: u64 = 24 * 3_600_000;

/// Why two clusters differ in a definition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// One of them lacks the option, or the link is paused.
    NotReplicated,
    /// A change is on its way.
    Pending,
    /// See [`Action::Conflict`](crate::merge::Action::Conflict).
    Conflict,
    /// The peer's version cannot be stored, for this reason.
    Failed(String),
}

/// A definition that is not the same in two clusters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    /// Its set.
    pub scope: Scope,
    /// Its name.
    pub name: String,
    /// The cluster that has it, unless both do.
    pub only_in: Option<String>,
    /// Why it differs.
    pub cause: Cause,
}

/// A cluster's definitions beside those of one peer.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Comparison {
    /// The cluster's name.
    pub cluster: String,
    /// The peer's name.
    pub peer: String,
    /// What differs.
    pub differences: Vec<Difference>,
    /// Why some or all definitions were not compared.
    pub incomplete: Option<String>,
    /// The cluster's and the peer's `notify-keyspace-events`, in each namespace where they differ.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub events: BTreeMap<String, (String, String)>,
}

impl fmt::Display for Difference {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name.replace(char::is_control, "\u{fffd}");
        let noun = match self.scope {
            Scope::Users => "user",
            Scope::Namespace(_, Kind::Library) => "function library",
            Scope::Namespace(_, Kind::Index) => "index",
        };
        write!(out, "{noun} `{name:.NAME_CHARS_MAX$}`")?;
        if let Scope::Namespace(namespace, _) = &self.scope {
            write!(out, " of `{namespace}`")?;
        }
        match &self.only_in {
            Some(cluster) => write!(out, " (only in `{cluster}`)"),
            None => write!(out, " (different)"),
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cause::NotReplicated => out.write_str(
                "they follow the data only with follow_definitions = true in the pd.toml of both, \
                 and while the link is not paused",
            ),
            Cause::Pending => out.write_str("a change is on its way"),
            Cause::Conflict => out.write_str(
                "neither replaces the other until you choose with `flotilla definitions copy \
                 --from CLUSTER`",
            ),
            Cause::Failed(reason) => write!(out, "the change cannot be stored: {reason}"),
        }
    }
}

impl Comparison {
    /// One line for each cause of differences.
    pub fn lines(&self) -> Vec<(&Cause, String)> {
        let mut by_cause: BTreeMap<&Cause, Vec<&Difference>> = BTreeMap::new();
        for difference in &self.differences {
            by_cause.entry(&difference.cause).or_default().push(difference);
        }
        let (cluster, peer) = (&self.cluster, &self.peer);
        let mut lines = Vec::new();
        for (cause, all) in by_cause {
            let mut named = Vec::from_iter(all.iter().take(NAMED_MAX).map(ToString::to_string));
            if all.len() > NAMED_MAX {
                named.push(format!("{} more (`flotilla definitions diff`)", all.len() - NAMED_MAX));
            }
            let named = named.join(", ");
            let line = format!("`{cluster}` and `{peer}` differ in {named}: {cause}");
            lines.push((cause, line));
        }
        lines
    }

    /// Sets [`Comparison::events`].
    pub fn compare_events(&mut self, own: &[Listed], peer: &[Listed]) {
        let peer = BTreeMap::from_iter(peer.iter().map(|it| (&it.scope, &it.events)));
        let differing = own.iter().filter_map(|it| {
            let Scope::Namespace(name, _) = &it.scope else { return None };
            let (ours, theirs) = (it.events.as_ref()?, peer.get(&it.scope)?.as_ref()?);
            (ours != theirs).then(|| (name.clone(), (ours.clone(), theirs.clone())))
        });
        self.events = differing.collect();
    }

    /// The line that names the differences in `notify-keyspace-events`, if there are any.
    pub fn events_line(&self) -> Option<String> {
        let mut by_values: BTreeMap<_, Vec<String>> = BTreeMap::new();
        for (name, values) in &self.events {
            by_values.entry(values).or_default().push(format!("`{name}`"));
        }
        let named = by_values.into_iter().filter_map(|((ours, theirs), names)| {
            Some(format!("{} ({ours:?} and {theirs:?})", first_few(names)?))
        });
        let (cluster, peer, named) = (&self.cluster, &self.peer, first_few(named.collect())?);
        Some(format!(
            "`{cluster}` and `{peer}` differ in notify-keyspace-events of {named}: it is not \
             replicated, so run CONFIG SET in each cluster"
        ))
    }

    /// The line that says why the comparison is incomplete, if it is.
    pub fn incomplete_line(&self) -> Option<String> {
        let (cluster, peer, reason) = (&self.cluster, &self.peer, self.incomplete.as_ref()?);
        Some(format!("the definitions of `{cluster}` and `{peer}` cannot be compared: {reason}"))
    }
}

/// The line that names the users whose last change was recently merged with a concurrent one.
pub fn merged_users_line(users: &Ledger, now_ms: u64) -> Option<String> {
    let is_recent = |ms: u64| now_ms.saturating_sub(ms) < MERGE_NOTICE_MS;
    let merged = users.histories.iter().filter(|(_, it)| it.concurrent_ms().is_some_and(is_recent));
    let names = merged.map(|(name, _)| name.replace(char::is_control, "\u{fffd}"));
    let named = first_few(names.map(|name| format!("user `{name:.NAME_CHARS_MAX$}`")).collect())?;
    Some(format!(
        "concurrent changes of {named} were merged, and revocations won: check with `ACL GETUSER`"
    ))
}

/// `None` if there are none.
fn first_few(mut named: Vec<String>) -> Option<String> {
    if named.len() > NAMED_MAX {
        let more = named.split_off(NAMED_MAX).len();
        named.push(format!("{more} more"));
    }
    (!named.is_empty()).then(|| named.join(", "))
}

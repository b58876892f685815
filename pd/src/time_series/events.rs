//! Finds events by comparing a cluster's consecutive statuses. No I/O.
//!
//! Each status is reduced to a [`Fact`] per subject, such as a member or a link. A change becomes
//! an event once it has held for two samples, so a blip between two heartbeats is not listed.

mod homes;

use crate::state::{latency_line, summary};
use flotilla_topology::api::{
    ClusterHealth, ClusterStatus, Event, EventKind, EventLevel as Severity, LinkState,
    OperationState, PeerLink, Standing, Status,
};
use flotilla_topology::database::join_names;
use flotilla_topology::ids::{ClusterId, Role};
use std::collections::{BTreeMap, BTreeSet};

/// A new leader has heard from every live member after this many samples.
const WARM_UP_SAMPLES: u32 = 4;

/// The condition of one subject.
#[derive(Debug, Clone)]
pub(super) struct Fact {
    /// What is compared between samples.
    state: String,
    level: Severity,
    /// The event when the subject gets into this state.
    text: String,
    /// The events when a subject that is fine appears, and when a subject disappears.
    added: Option<String>,
    removed: Option<String>,
    /// The part of it that PD has stored, and therefore knows at its first sample.
    stored: Option<String>,
    kind: EventKind,
    /// When it got into this state, in milliseconds since 1970, if the status says so.
    since_ms: Option<u64>,
}

impl Fact {
    fn new(level: Severity, text: String) -> Fact {
        let (added, removed, stored, since_ms) = (None, None, None, None);
        let (state, kind) = (text.clone(), EventKind::State);
        Fact { state, level, text, added, removed, stored, kind, since_ms }
    }

    /// For a text with details that may change while the state does not.
    fn in_state(self, state: &str) -> Fact {
        Fact { state: state.to_owned(), ..self }
    }

    fn is_trouble(&self) -> bool {
        matches!(self.level, Severity::Warn | Severity::Bad)
    }
}

pub(super) type Facts = BTreeMap<String, Fact>;

/// Lives for one term of a leading PD.
#[derive(Default)]
pub(super) struct Watcher {
    samples: u32,
    settled: Facts,
    /// What was stored at the first sample.
    stored: BTreeSet<String>,
    /// Subjects that differed at the last sample: their state then, and its time.
    pending: BTreeMap<String, (Option<String>, u64)>,
    /// The last level of each takeover, by its id.
    takeovers: BTreeMap<u64, Severity>,
}

impl Watcher {
    /// The events of the sample at time `now`. `pd` is the name of this PD.
    pub fn observe(&mut self, pd: &str, mut facts: Facts, now: u64) -> Vec<Event> {
        let event = |at, (level, text)| {
            let mut event = Event::new(at, level, text);
            event.recorded = now;
            event
        };
        self.samples = self.samples.saturating_add(1);
        if self.samples == 1 {
            self.stored = facts.into_values().filter_map(|fact| fact.stored).collect();
            return vec![event(now, (Severity::Info, format!("PD `{pd}` is now the leader.")))];
        }
        if self.samples <= WARM_UP_SAMPLES {
            // Trouble is left out, so that it is listed as new if it stays. So is what has been
            // stored since the first sample.
            let is_old = |fact: &Fact| fact.stored.iter().all(|it| self.stored.contains(it));
            facts.retain(|_, fact| !fact.is_trouble() && is_old(fact));
            self.settled = facts;
            return Vec::new();
        }
        let (mut events, mut pending) = (Vec::new(), std::mem::take(&mut self.pending));
        let subjects: BTreeSet<String> = facts.keys().chain(self.settled.keys()).cloned().collect();
        for subject in subjects {
            let fact = facts.remove(&subject);
            let state = fact.as_ref().map(|fact| fact.state.clone());
            if state.as_ref() == self.settled.get(&subject).map(|fact| &fact.state) {
                continue;
            }
            let Some((_, since)) = pending.remove(&subject).filter(|(was, _)| *was == state) else {
                self.pending.insert(subject, (state, now));
                continue;
            };
            let before = self.settled.remove(&subject);
            if let Some(mut event) = change(before, fact.clone()).map(|it| event(since, it)) {
                if let Some(fact) = fact.as_ref().filter(|fact| !fact.kind.is_state()) {
                    (event.kind, event.id) = (fact.kind, fact.since_ms.unwrap_or(since * 1000));
                    self.revise_takeover(&mut event, since);
                    event.at = event.id / 1000;
                }
                events.push(event);
            }
            self.settled.extend(fact.map(|fact| (subject, fact)));
        }
        events
    }

    /// A takeover is listed once, unless its loss is judged differently from second `since` on.
    fn revise_takeover(&mut self, event: &mut Event, since: u64) {
        if event.kind != EventKind::Takeover {
            return;
        }
        if self.takeovers.insert(event.id, event.level).is_some_and(|was| was != event.level) {
            (event.id, event.text) = (since * 1000, format!("Revised: {}", event.text));
        }
        if self.takeovers.len() > EventKind::Takeover.kept() {
            self.takeovers.pop_first();
        }
    }
}

fn change(before: Option<Fact>, after: Option<Fact>) -> Option<(Severity, String)> {
    match (before, after) {
        (None, Some(fact)) if !fact.is_trouble() => Some((Severity::Info, fact.added?)),
        (_, Some(fact)) => Some((fact.level, fact.text)),
        (before, None) => Some((Severity::Info, before?.removed?)),
    }
}

/// The facts of a status. `unreachable` are the clusters whose PDs do not answer this one.
pub(super) fn facts(
    status: &Status,
    unreachable: &BTreeSet<ClusterId>,
    rpo_seconds: Option<f64>,
) -> Facts {
    let mut facts = Facts::new();
    map_facts(&mut facts, status);
    if let Some(health) = &status.health {
        member_facts(&mut facts, health);
        home_facts(&mut facts, health);
        operation_facts(&mut facts, health);
    }
    for peer in &status.map.peers {
        let link = PeerLink::of(status, peer);
        peer_facts(&mut facts, &link, unreachable.contains(&peer.id));
        link_facts(&mut facts, &link, rpo_seconds);
    }
    homes::takeover_facts(&mut facts, status);
    homes::lease_facts(&mut facts, status);
    let latency = match latency_line(&status.facts.vitals) {
        Some(line) => {
            Fact::new(Severity::Warn, format!("Latency is high: {line}.")).in_state("high")
        }
        None => Fact::new(Severity::Ok, "Latency is no longer high.".to_owned()),
    };
    facts.insert("latency".to_owned(), latency);
    let problems = match status.problems.first() {
        Some(first) => Fact::new(Severity::Warn, format!("First problem: {}.", summary(first))),
        None => Fact::new(Severity::Ok, "No problems are left.".to_owned()),
    };
    let state = if status.problems.is_empty() { "none" } else { "some" };
    facts.insert("problems".to_owned(), problems.in_state(state));
    facts
}

fn map_facts(facts: &mut Facts, status: &ClusterStatus) {
    let map = &status.map;
    let level = format!("The format level is now {}.", map.level);
    facts.insert("level".to_owned(), Fact::new(Severity::Info, level));
    let incarnation = format!("The cluster is now at incarnation {}.", map.incarnation);
    facts.insert("incarnation".to_owned(), Fact::new(Severity::Info, incarnation));
    for namespace in map.served_namespaces() {
        let name = &namespace.spec.name;
        let not = if namespace.spec.synced { "" } else { "not " };
        let fact = Fact {
            added: Some(format!("Namespace `{name}` was created.")),
            removed: Some(format!("Namespace `{name}` was dropped.")),
            ..Fact::new(Severity::Info, format!("Namespace `{name}` is now {not}synced."))
        };
        facts.insert(format!("namespace {}", namespace.id), fact);
        let split = format!("Namespace `{name}` now has {} partitions.", namespace.spec.partitions);
        facts.insert(format!("partitions {}", namespace.id), Fact::new(Severity::Info, split));
    }
}

/// Namespaces with the same home and state share one fact.
fn home_facts(facts: &mut Facts, health: &ClusterHealth) {
    let mut namespaces: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
    for home in &health.homes {
        namespaces.entry((&home.name, home.state.word())).or_default().push(&home.namespace);
    }
    for ((home, state), names) in namespaces {
        let text = format!("The home of `{}` is `{home}`; here it is {state}.", join_names(names));
        let (added, stored) = (Some(text.clone()), Some(format!("home {home}")));
        let fact = Fact { added, stored, ..Fact::new(Severity::Info, text) };
        facts.insert(format!("home {home} {state}"), fact);
    }
}

fn member_facts(facts: &mut Facts, health: &ClusterHealth) {
    let title = |role, name: &str| match role {
        Role::Node => format!("Node `{name}`"),
        Role::Syncer => format!("Syncer `{name}`"),
        _ => format!("PD `{name}`"),
    };
    for member in &health.members {
        let title = title(member.role, &member.name);
        let fact = match member.alive {
            true => Fact::new(Severity::Ok, format!("{title} is up again.")),
            false => Fact::new(Severity::Warn, format!("{title} is down.")),
        };
        let added = Some(format!("{title} has joined."));
        let removed = Some(format!("{title} was removed."));
        facts.insert(format!("member {title}"), Fact { added, removed, ..fact });
    }
    for member in &health.versions {
        let title = title(member.role, &member.name);
        let text = format!("{title} now runs version {}.", member.version);
        facts.insert(format!("version {title}"), Fact::new(Severity::Info, text));
    }
    let leaders = match health.leaderless.as_slice() {
        [] => Fact::new(Severity::Ok, "Every group has a leader again.".to_owned()),
        [one] => Fact::new(Severity::Bad, format!("Group {one} has no leader.")).in_state("none"),
        all => Fact::new(Severity::Bad, format!("{} groups have no leader.", all.len()))
            .in_state("none"),
    };
    facts.insert("leaders".to_owned(), leaders);
}

fn operation_facts(facts: &mut Facts, health: &ClusterHealth) {
    for operation in &health.schedule.operations {
        let (level, what) = match operation.state {
            OperationState::Running => (Severity::Info, "has started"),
            OperationState::RollingBack => (Severity::Info, "is rolling back"),
            OperationState::Done => (Severity::Ok, "is done"),
            OperationState::Cancelled => (Severity::Info, "was cancelled"),
            // Not trouble, or each new leader would list the old failures again.
            OperationState::Failed => (Severity::Info, "has failed"),
        };
        let text = format!("Operation {} ({}) {what}.", operation.id, operation.kind);
        let fact = Fact { added: Some(text.clone()), ..Fact::new(level, text) };
        facts.insert(format!("operation {}", operation.id), fact);
    }
}

fn peer_facts(facts: &mut Facts, link: &PeerLink<'_>, is_unreachable: bool) {
    let name = &link.peer.name;
    let standing = match link.peer.standing {
        Standing::Live => Fact::new(Severity::Ok, format!("Peer `{name}` is live again.")),
        Standing::Fenced => Fact::new(Severity::Warn, format!("Peer `{name}` is fenced.")),
        Standing::Returning => Fact::new(Severity::Info, format!("Peer `{name}` is returning.")),
    };
    let added = Some(format!("Peer `{name}` was added."));
    let removed = Some(format!("Peer `{name}` was removed."));
    facts.insert(format!("peer {name}"), Fact { added, removed, ..standing });
    let pd = match is_unreachable {
        true => Fact::new(Severity::Warn, format!("The PD of `{name}` is not responding.")),
        false => Fact::new(Severity::Ok, format!("The PD of `{name}` responds again.")),
    };
    facts.insert(format!("peer pd {name}"), pd);
}

fn link_facts(facts: &mut Facts, link: &PeerLink<'_>, rpo_seconds: Option<f64>) {
    let name = &link.peer.name;
    if let Some(state) = link.state_by_lag() {
        let (level, what) = match state {
            LinkState::Live => (Severity::Ok, "is live"),
            LinkState::CatchingUp => (Severity::Info, "is catching up"),
            LinkState::Merging => (Severity::Info, "is running a full sync"),
            LinkState::Paused => (Severity::Warn, "is paused"),
            LinkState::Fenced => (Severity::Info, "is stopped by the fence"),
            LinkState::Disconnected => (Severity::Warn, "is disconnected"),
            LinkState::Stalled => (Severity::Bad, "is stalled"),
            LinkState::Parked => (Severity::Bad, "is parked because of clock skew"),
            LinkState::Refused => (Severity::Bad, "is refused by the receiver"),
            LinkState::NeedsMerge => (Severity::Bad, "needs a full sync"),
        };
        let text = format!("The link to `{name}` {what}.");
        let fact = Fact { added: Some(text.clone()), ..Fact::new(level, text) };
        facts.insert(format!("link {name}"), fact);
    }
    let is_known = |rpo: &f64| link.lag.complete || link.lag.at_least > *rpo;
    if let Some(rpo) = rpo_seconds.filter(is_known) {
        let (level, what) = match link.lag.at_least > rpo {
            true => (Severity::Warn, "exceeds"),
            false => (Severity::Ok, "is back within"),
        };
        let text = format!("The lag to `{name}` {what} the RPO of {rpo} s.");
        facts.insert(format!("rpo {name}"), Fact::new(level, text));
    }
    let data = match link.different_slots() > 0 {
        true => Fact::new(Severity::Bad, format!("The data differs from that of `{name}`.")),
        false => Fact::new(Severity::Ok, format!("No difference from `{name}` is reported now.")),
    };
    facts.insert(format!("data {name}"), data);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_takeover_keeps_its_id_until_its_loss_is_judged_differently() {
        let (kept, lost) = (Some(Severity::Warn), Some(Severity::Bad));
        let story = [[None; 6], [kept; 6], [None; 6], [kept; 6], [lost; 6]].concat();
        let mut watcher = Watcher::default();
        let events = (100..).zip(story).flat_map(|(now, level)| {
            let fact = level.map(|level| {
                let (kind, since_ms) = (EventKind::Takeover, Some(104_500));
                let fact = Fact { kind, since_ms, ..Fact::new(level, "Taken.".into()) };
                (format!("{level:?}"), fact)
            });
            watcher.observe("pd", Facts::from_iter(fact), now)
        });
        let found = Vec::from_iter(events.skip(1).map(|it| format!("{} {}", it.id, it.text)));
        assert_eq!(found, ["104500 Taken.", "104500 Taken.", "124000 Revised: Taken."]);
    }
}

//! Per-link summaries for the CLI, as JSON and as text.

pub use flotilla_procedures::report::long;
use flotilla_topology::api::{ClusterStatus, LinkState, PeerLink, Standing};
use serde::Serialize;
use std::collections::BTreeMap;

/// A link between two clusters. Numbers are of the sending side.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct LinkSummary {
    /// Name of the sending cluster.
    pub from: String,
    /// Name of the receiving cluster.
    pub to: String,
    /// The worst state among its groups; `None` while nobody reports.
    pub state: Option<LinkState>,
    /// What was seen last in the worst group.
    pub detail: String,
    /// Groups that report.
    pub groups: usize,
    /// Groups that are expected to report.
    pub groups_wanted: usize,
    /// Age of the oldest client write that the receiver lacks; `None` if that is unknown.
    pub current_lag_seconds: Option<f64>,
    /// The same among the groups for which it is known, so a lower bound if it is unknown.
    pub lag_seconds: f64,
    /// Median over the last minute of the median of each group, in seconds.
    pub lag_p50_seconds: Option<f64>,
    /// Largest 99th percentile of any group over the last minute, in seconds.
    pub lag_p99_seconds: Option<f64>,
    /// Entries that wait.
    pub backlog_entries: u64,
    /// Size of the backlog in bytes.
    pub backlog_bytes: u64,
    /// What the receiving cluster counts for at the sending one.
    pub standing: Standing,
    /// Groups in each state, by its word.
    pub states: BTreeMap<&'static str, usize>,
    /// Shortest over groups: seconds until a backlog exceeds its budget.
    pub runway_seconds: Option<f64>,
    /// Largest over groups: how long ago the receiver acknowledged anything.
    pub floor_age_seconds: Option<f64>,
    /// Milliseconds that the receiver's clock is ahead.
    pub clock_offset_ms: Option<i64>,
    /// Slots that both clusters hold differently although nothing is under way.
    pub different_slots: u64,
    /// Slots of the last passes of which nothing could be told.
    pub undecided_slots: u64,
    /// Largest over groups: how long ago all of its slots had been compared. `None` while one of them
    /// was not compared yet.
    pub audit_age_seconds: Option<f64>,
    /// The safe time: `from` has every write that `to` acknowledged before it, in all namespaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub received_ms: Option<u64>,
    /// `to` has confirmed every write that `from` acknowledged before this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delivered_ms: Option<u64>,
}

impl LinkSummary {
    /// The current lag, for people.
    pub fn lag_shown(&self) -> String {
        match self.current_lag_seconds {
            Some(seconds) => shown(seconds),
            None if self.lag_seconds > 0.0 => format!("at least {}", shown(self.lag_seconds)),
            None => "unknown".to_owned(),
        }
    }

    /// The number of entries that wait, for people. Only a syncer can report that there are none.
    pub fn backlog_shown(&self) -> String {
        let may_lag = self.current_lag_seconds != Some(0.0) && !self.is_live();
        match self.backlog_entries {
            0 if may_lag => "unknown".to_owned(),
            entries => entries.to_string(),
        }
    }

    /// The same with its unit, if it is a number.
    pub fn backlog_in_words(&self) -> String {
        match self.backlog_shown() {
            shown if shown.parse::<u64>().is_err() => shown,
            _ if self.backlog_entries == 1 => "1 entry".to_owned(),
            shown => shown + " entries",
        }
    }

    /// The result of the anti-entropy check, for people.
    pub fn compared(&self) -> String {
        match (self.different_slots, self.undecided_slots, self.audit_age_seconds) {
            (0, _, None) => "not compared yet".to_owned(),
            (0, 0, Some(age)) => format!("equal {} ago", long(age)),
            (0, 1, Some(age)) => format!("1 slot undecided {} ago", long(age)),
            (0, n, Some(age)) => format!("{n} slots undecided {} ago", long(age)),
            (1, ..) => "1 SLOT DIFFERS".to_owned(),
            (n, ..) => format!("{n} SLOTS DIFFER"),
        }
    }

    /// Whether every group that should be on the link is, and is live.
    pub fn is_live(&self) -> bool {
        self.state == Some(LinkState::Live) && self.groups >= self.groups_wanted
    }

    /// Groups by state, for people: `7 live, 1 stalled`.
    pub fn states_shown(&self) -> String {
        let counts: Vec<String> =
            self.states.iter().map(|(state, count)| format!("{count} {state}")).collect();
        if counts.is_empty() { "not reported".to_owned() } else { counts.join(", ") }
    }

    /// The state in a word.
    pub fn state_word(&self) -> &'static str {
        self.state.map_or("not reported", LinkState::word)
    }
}

/// All outgoing links of a cluster.
pub fn outgoing(status: &ClusterStatus) -> Vec<LinkSummary> {
    let map = &status.map;
    let groups_wanted = map.synced_groups().count();
    let links = map.peers.iter().map(|peer| LinkSummary {
        received_ms: status.received_from(peer.id, None),
        delivered_ms: status.delivered_to(peer.id, None),
        ..summarize(&map.name, &PeerLink::of(status, peer), groups_wanted)
    });
    links.collect()
}

fn summarize(from: &str, link: &PeerLink<'_>, groups_wanted: usize) -> LinkSummary {
    let worst = link.worst_groups().last();
    let mut states = BTreeMap::new();
    link.groups.iter().for_each(|group| *states.entry(group.state.word()).or_default() += 1);
    LinkSummary {
        from: from.to_owned(),
        to: link.peer.name.clone(),
        state: link.worst_state(),
        detail: worst.map_or("no syncer has reported", |group| &group.detail).to_owned(),
        groups: link.groups.len(),
        groups_wanted,
        current_lag_seconds: link.lag.seconds(),
        lag_seconds: link.lag.at_least,
        lag_p50_seconds: link.median_p50_seconds(),
        lag_p99_seconds: link.largest_p99_seconds(),
        backlog_entries: link.backlog_entries(),
        backlog_bytes: link.backlog_bytes(),
        standing: link.peer.standing,
        states,
        runway_seconds: link.runway_seconds(),
        floor_age_seconds: link.floor_age_seconds(),
        clock_offset_ms: link.groups.iter().find_map(|group| group.clock_offset_ms),
        different_slots: link.different_slots(),
        undecided_slots: link.undecided_slots(),
        audit_age_seconds: link.audit_age_seconds(),
        received_ms: None,
        delivered_ms: None,
    }
}

/// Seconds for people: milliseconds below ten seconds.
pub fn shown(seconds: f64) -> String {
    if seconds < 10.0 { format!("{:.1} ms", seconds * 1e3) } else { format!("{seconds:.1} s") }
}

/// As `shown`, or a dash.
pub fn shown_or_dash(seconds: Option<f64>) -> String {
    seconds.map_or_else(|| "-".to_owned(), shown)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::{LinkAudit, LinkLag, LinkStatus, PeerCluster};
    use flotilla_topology::ids::{ClusterId, GroupId};

    fn summary(peer: &PeerCluster, groups: &[&LinkStatus], groups_wanted: usize) -> LinkSummary {
        let link = PeerLink { peer, groups: groups.to_vec(), lag: LinkLag::of([]) };
        summarize("east", &link, groups_wanted)
    }

    fn link(group: u32, state: LinkState, p50: Option<f64>) -> LinkStatus {
        LinkStatus {
            detail: format!("group {group}"),
            lag_seconds: f64::from(group),
            lag_p50_seconds: p50,
            lag_p99_seconds: p50.map(|p50| p50 * 2.0),
            backlog_entries: 1,
            backlog_bytes: 10,
            runway_seconds: p50.map(|_| f64::from(group)),
            audit: p50.map(|p50| LinkAudit {
                different_slots: u64::from(group),
                age_seconds: Some(p50 * 1000.0),
                ..LinkAudit::default()
            }),
            floor_age_seconds: Some(f64::from(group) * 10.0),
            ..LinkStatus::new(GroupId(group), ClusterId(2), state)
        }
    }

    #[test]
    fn an_unknown_lag_is_not_shown_as_zero() {
        let with = |at_least, complete| {
            let lag = LinkLag { at_least, group: None, complete };
            let peer = &PeerCluster::default();
            let link = summarize("east", &PeerLink { peer, groups: vec![], lag }, 3);
            format!("{}, {}", link.lag_shown(), link.backlog_in_words())
        };
        assert_eq!(with(0.0, true), "0.0 ms, 0 entries");
        let (peer, mut link) =
            (PeerCluster::default(), LinkStatus::new(GroupId(1), ClusterId(2), LinkState::Live));
        link.backlog_entries = 1;
        assert_eq!(summary(&peer, &[&link], 1).backlog_in_words(), "1 entry");
        assert_eq!(with(0.0, false), "unknown, unknown");
        assert_eq!(with(12.0, false), "at least 12.0 s, unknown");
    }

    #[test]
    fn a_pass_that_left_slots_undecided_is_not_called_equal() {
        let compared = |undecided_slots| {
            let audit =
                LinkAudit { undecided_slots, age_seconds: Some(21.0), ..Default::default() };
            let link = LinkStatus { audit: Some(audit), ..link(1, LinkState::Live, None) };
            summary(&PeerCluster::default(), &[&link], 1).compared()
        };
        assert_eq!(compared(0), "equal 21 s ago");
        assert_eq!(compared(7), "7 slots undecided 21 s ago");
    }

    #[test]
    fn the_worst_group_speaks_for_the_link() {
        let all = [
            link(1, LinkState::Live, Some(0.03)),
            link(2, LinkState::Stalled, Some(0.05)),
            link(3, LinkState::CatchingUp, None),
        ];
        let west = PeerCluster { name: "west".into(), ..PeerCluster::default() };
        let found = summary(&west, &all.iter().collect::<Vec<_>>(), 3);
        assert_eq!((found.state, found.detail.as_str()), (Some(LinkState::Stalled), "group 2"));
        assert_eq!((found.lag_p50_seconds, found.lag_p99_seconds), (Some(0.05), Some(0.1)));
        assert_eq!(found.backlog_entries, 3);
        assert!(!found.is_live());
        assert_eq!(found.states_shown(), "1 catching-up, 1 live, 1 stalled");
        assert_eq!((found.runway_seconds, found.floor_age_seconds), (Some(1.0), Some(30.0)));
        assert_eq!((found.different_slots, found.audit_age_seconds), (3, None));
        assert_eq!(found.compared(), "3 SLOTS DIFFER");
        let one = summary(&west, &[&all[1]], 1);
        assert_eq!(one.audit_age_seconds, Some(50.0));
        let none = summary(&west, &[], 3);
        assert_eq!(none.compared(), "not compared yet");
        assert_eq!((none.state_word(), none.is_live()), ("not reported", false));
        let live = [link(1, LinkState::Live, None)];
        assert!(summary(&west, &[&live[0]], 1).is_live());
        assert!(!summary(&west, &[&live[0]], 2).is_live());
    }
}

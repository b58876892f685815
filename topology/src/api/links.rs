//! Links to other clusters: the peers, the status of each group's link, and the operator's link
//! operations.

use crate::ids::{ClusterId, GroupId, Incarnation, LogId};
use crate::policy::FormatLevel;
use crate::slot::Slot;
use serde::{Deserialize, Serialize};

/// A peer's status in this cluster.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub enum Standing {
    /// Garbage collection and log purging wait for the peer.
    #[default]
    Live,
    /// The live clusters have fenced the peer: its stream is refused, and nothing waits for it.
    Fenced,
    /// The peer is no longer fenced, and does a full sync before it ships its log.
    Returning,
}

impl Standing {
    /// The word, as in JSON.
    pub fn word(self) -> &'static str {
        match self {
            Standing::Live => "live",
            Standing::Fenced => "fenced",
            Standing::Returning => "returning",
        }
    }
}

/// A cluster's view of one of its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum View {
    /// The peer is not fenced: garbage collection waits for it.
    Counts,
    /// The peer is not fenced yet, but has been unreachable and beyond its backlog budget for long
    /// enough to be fenced.
    Overdue,
    /// The peer is fenced.
    Fenced,
}

/// A peer's last reported view of its own peers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerView {
    /// The reporting cluster.
    pub by: ClusterId,
    /// Its view of each cluster that it knows.
    pub of: Vec<(ClusterId, View)>,
    /// Its current incarnation; 0 if not reported.
    #[serde(default)]
    pub life: Incarnation,
    /// Its mesh version, which rises with every fence and return there; 0 if not reported.
    #[serde(default)]
    pub mesh: u64,
    /// Its format level.
    #[serde(default, skip_serializing_if = "FormatLevel::is_default")]
    pub level: FormatLevel,
}

/// A cluster on the other end of links, from the topology file or added while PD runs.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct PeerCluster {
    /// Its id, as in the certificates of its syncers.
    pub id: ClusterId,
    /// Its name.
    pub name: String,
    /// QUIC addresses of its syncers.
    pub syncers: Vec<String>,
    /// Round trip time to it in milliseconds, if the topology file says so. Sizes windows.
    #[serde(default)]
    pub rtt_ms: Option<f64>,
    /// The peer's status in this cluster.
    #[serde(default)]
    pub standing: Standing,
    /// An operator has paused shipping to it. Its `standing` is unaffected.
    #[serde(default)]
    pub paused: bool,
    /// Rises when a full sync to this peer is requested.
    #[serde(default)]
    pub merge_epoch: u64,
    /// Rises when an operator restarts all streams to it from the receiver's cursors.
    #[serde(default)]
    pub rewind_epoch: u64,
    /// It has been unreachable and beyond its backlog budget for longer than the configuration
    /// allows. It is fenced once all other clusters agree.
    #[serde(default)]
    pub overdue: bool,
}

impl PeerCluster {
    /// Whether it is unfenced, so that garbage collection and log purging wait for it.
    pub fn counts(&self) -> bool {
        self.standing != Standing::Fenced
    }

    /// This cluster's view of the peer.
    pub fn view(&self) -> View {
        match self.standing {
            Standing::Fenced => View::Fenced,
            _ if self.overdue => View::Overdue,
            _ => View::Counts,
        }
    }
}

/// The state of one group's link, with a reason code, as measured by the sender.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LinkStatus {
    /// The sending cluster's group.
    pub group: GroupId,
    /// The receiving cluster.
    pub peer: ClusterId,
    /// Reason code, see [`LinkState`].
    pub state: LinkState,
    /// A human-readable line about the latest observation.
    pub detail: String,
    /// Why the link has stopped, where `state` has several causes that need different remedies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<LinkReason>,
    /// Age of the oldest acknowledged client write that the receiver lacks, in seconds; 0 when it
    /// lacks none. Ticks and bookkeeping entries do not count.
    pub lag_seconds: f64,
    /// The syncer cannot know the lag, and `lag_seconds` is only a lower bound.
    #[serde(default)]
    pub lag_unknown: bool,
    /// Time until the receiver's clock reaches the timestamps of a parked link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parked_seconds_left: Option<f64>,
    /// The highest incarnation of the peer that this cluster has seen. Filled in by PD.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_incarnation: Option<Incarnation>,
    /// Median over the last minute of the time from the local commit to the peer's acknowledgement,
    /// minus the return trip. In seconds, from HLC timestamps; `None` if nothing was sent.
    pub lag_p50_seconds: Option<f64>,
    /// 99th percentile of the same.
    pub lag_p99_seconds: Option<f64>,
    /// Current throughput, and the delay by stage. `None` from a syncer of release 0.1.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traffic: Option<super::LinkTraffic>,
    /// Entries committed here and not yet acknowledged there.
    pub backlog_entries: u64,
    /// Their size in bytes, as far as it is known.
    pub backlog_bytes: u64,
    /// What the receiver has committed.
    pub cursor: LogId,
    /// Mean size of the log entries that the syncer has read for this link; 0 before the first. PD
    /// uses it to estimate the unread backlog.
    #[serde(default)]
    pub entry_bytes: f64,
    /// Time until the backlog budget would force a full sync, at the last minute's rate; `None` if
    /// the backlog is not growing. Filled in by PD, which knows the budget.
    #[serde(default)]
    pub runway_seconds: Option<f64>,
    /// Progress of the running full sync, 0 to 1; `None` if there is none.
    #[serde(default)]
    pub merge_done: Option<f64>,
    /// The `PeerCluster::merge_epoch` of the last completed full sync; `None` if the syncer does
    /// not report it.
    #[serde(default)]
    pub merged: Option<u64>,
    /// Time since the receiver's last acknowledgement, from which the group retains its log. `None`
    /// before the first one in an assignment.
    #[serde(default)]
    pub floor_age_seconds: Option<f64>,
    /// Milliseconds that the peer's clock is ahead of ours. `None` without a connection.
    #[serde(default)]
    pub clock_offset_ms: Option<i64>,
    /// The result of the anti-entropy check; `None` if nothing is compared.
    #[serde(default)]
    pub audit: Option<LinkAudit>,
}

/// The results so far of the anti-entropy check between a group and a peer.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct LinkAudit {
    /// Slots that differ between the two sides although no writes are in flight.
    pub different_slots: u64,
    /// The first of them.
    pub first_slots: Vec<Slot>,
    /// Slots that the last full pass could not compare: they were written too often, or one side
    /// had not received all of the other's writes.
    pub undecided_slots: u64,
    /// Slots of the last whole pass that were compared.
    pub compared_slots: u64,
    /// How long ago a pass over the whole group ended. `None` before the first.
    #[serde(default)]
    pub age_seconds: Option<f64>,
    /// What the check is waiting for; `None` while it runs.
    #[serde(default)]
    pub waits_for: Option<String>,
}

impl LinkStatus {
    /// A link of which nothing is known yet but its state.
    pub fn new(group: GroupId, peer: ClusterId, state: LinkState) -> LinkStatus {
        LinkStatus {
            group,
            peer,
            state,
            detail: String::new(),
            reason: None,
            lag_seconds: 0.0,
            lag_unknown: false,
            parked_seconds_left: None,
            peer_incarnation: None,
            lag_p50_seconds: None,
            lag_p99_seconds: None,
            traffic: None,
            backlog_entries: 0,
            backlog_bytes: 0,
            cursor: LogId::default(),
            entry_bytes: 0.0,
            runway_seconds: None,
            merge_done: None,
            merged: None,
            floor_age_seconds: None,
            clock_offset_ms: None,
            audit: None,
        }
    }

    /// Whether the last requested full sync is done. If the syncer does not report that, whether
    /// none is running or needed.
    pub fn has_merged(&self, asked: u64) -> bool {
        let merges = matches!(self.state, LinkState::Merging | LinkState::NeedsMerge);
        self.merged.map_or(!merges, |done| done == asked)
    }
}

/// The state of one group's link, ordered from best to worst. A link of several groups has the
/// worst of their states.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LinkState {
    /// The receiver has everything except the entries in flight.
    Live,
    /// Connected and making progress, but lagging.
    CatchingUp,
    /// A full sync is running, because the log alone is not enough.
    Merging,
    /// An operator has paused it.
    Paused,
    /// The receiving cluster was fenced by this one: nothing is shipped to it.
    Fenced,
    /// No connection to any syncer of the receiving cluster.
    Disconnected,
    /// Connected, with a backlog, but without recent progress.
    Stalled,
    /// Held for clock skew: HLC timestamps are ahead of the receiver's clock.
    Parked,
    /// The receiver refuses the stream; `detail` says why.
    Refused,
    /// The receiver's cursor is behind the retained log, so it needs a full sync.
    NeedsMerge,
}

impl LinkState {
    /// The word, as in JSON.
    pub fn word(self) -> &'static str {
        match self {
            LinkState::Live => "live",
            LinkState::CatchingUp => "catching-up",
            LinkState::Merging => "merging",
            LinkState::Paused => "paused",
            LinkState::Fenced => "fenced",
            LinkState::Disconnected => "disconnected",
            LinkState::Stalled => "stalled",
            LinkState::Parked => "parked",
            LinkState::Refused => "refused",
            LinkState::NeedsMerge => "needs-merge",
        }
    }

    /// Whether writes are being replicated, or will be without intervention.
    pub fn moves(self) -> bool {
        self.is_served() || self == LinkState::Merging
    }

    /// Whether the receiver is being served from the log alone.
    pub fn is_served(self) -> bool {
        matches!(self, LinkState::Live | LinkState::CatchingUp)
    }
}

/// The cause of a stopped link, for programs. `LinkStatus::detail` names the remedy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LinkReason {
    /// The sending cluster was wiped or restored from an older copy, and must rejoin.
    SenderRolledBack,
    /// The receiving cluster was wiped or restored from an older copy, and must rejoin.
    ReceiverRolledBack,
    /// The receiver has fenced the sender's incarnation, so the sender must rejoin.
    SenderFenced,
    /// The syncer does not receive the log of the sending group.
    NotFollowing,
    /// A reason of a later release.
    #[serde(other)]
    Unknown,
}

/// An operator's action on the link to a peer. Each is safe to repeat.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LinkOp {
    /// Ship nothing until it is resumed.
    Pause,
    /// Resume shipping after a pause.
    Resume,
    /// Ask every receiver for its cursor again, and go on from there.
    Rewind,
    /// Compare all rows with the peer's and send what it lacks.
    Merge,
    /// Remove the peer. It must be paused or fenced.
    Remove,
    /// A new peer.
    Add {
        /// The peer to add. Fields that an operator cannot set (`standing`, epochs) are ignored.
        peer: PeerCluster,
    },
    /// Fence the peer: nothing is retained for it any more, and its streams are refused.
    Fence,
    /// Let a fenced peer return, starting with a full sync.
    Return,
    /// Raise this cluster's own incarnation, so that it rejoins its peers. The request names this
    /// cluster instead of a peer.
    Rejoin {
        /// The new incarnation. A cluster that has reached it stays as it is.
        incarnation: Incarnation,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_those_of_the_json_and_old_peers_are_live() {
        for state in [LinkState::CatchingUp, LinkState::Merging, LinkState::NeedsMerge] {
            assert_eq!(serde_json::to_value(state).unwrap(), state.word());
        }
        for standing in [Standing::Live, Standing::Fenced, Standing::Returning] {
            assert_eq!(serde_json::to_value(standing).unwrap(), standing.word());
        }
        let old = r#"{"id": 2, "name": "west", "syncers": ["h:1"], "rtt_ms": 60.0}"#;
        let peer: PeerCluster = serde_json::from_str(old).unwrap();
        assert_eq!((peer.standing, peer.paused, peer.merge_epoch), (Standing::Live, false, 0));
        assert_eq!(serde_json::to_value(LinkOp::Pause).unwrap(), "pause");
    }

    #[test]
    fn statuses_of_earlier_and_later_releases_are_read() {
        let link = LinkStatus::new(GroupId(1), ClusterId(2), LinkState::Refused);
        let mut json = serde_json::to_value(&link).unwrap();
        json.as_object_mut().unwrap().remove("lag_unknown");
        assert_eq!(serde_json::from_value::<LinkStatus>(json.clone()).unwrap(), link);
        for (word, reason) in
            [("sender-rolled-back", LinkReason::SenderRolledBack), ("later", LinkReason::Unknown)]
        {
            json["reason"] = word.into();
            let read: LinkStatus = serde_json::from_value(json.clone()).unwrap();
            assert_eq!(read.reason, Some(reason));
        }
    }
}

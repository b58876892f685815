//! The replication lag of each link, from two sources.
//!
//! The syncer's figure is exact, but covers only the entries it has received: it is 0 if the syncer
//! hears nothing from the nodes, and missing if the syncer is dead. The figure of the group's
//! leader misses nothing, but trails the peer's acknowledgements by a second or two. PD uses the
//! syncer's figure unless the leader's is larger by more than that delay.
//!
//! The leader finds the oldest write after the peer's acknowledged position in its own log, so its
//! figure needs no syncer, and survives restarts and leader changes.

use crate::state::State;
use crate::state::problems::{Problems, named_groups};
use flotilla_topology::api::{GroupLag, LinkReason, LinkState, LinkStatus, LogLag};
use flotilla_topology::ids::{ClusterId, GroupId};
use std::collections::{BTreeMap, BTreeSet};

/// By how much the leader's figure may exceed the true lag.
const LEADER_DELAY_SECONDS: f64 = 3.0;
/// A syncer that has not received a write of this age is deaf.
const DEAF_SECONDS: f64 = 5.0;
/// The same for a syncer of release 0.1.0, by its own figure: it counts the time since the last
/// entry, and an idle group ticks every 30 s.
const RELEASED_DEAF_SECONDS: f64 = 60.0;
/// A larger lag is a problem even if the link moves. With the delays of sampling and heartbeats,
/// writes that do not arrive are then reported within 10 s.
const LAG_MAX_SECONDS: f64 = 7.0;

/// A lag and where it comes from.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Lag {
    Unknown,
    Syncer(f64),
    Leader(LogLag),
    /// The syncer's figure, while the leader has long been too busy to record an acknowledgement.
    Unrecorded(f64),
}

impl Lag {
    /// `link` is the report of a live syncer. `in_script`: the leader is running a long script.
    fn of(link: Option<&LinkStatus>, leader: Option<&LogLag>, in_script: bool) -> Lag {
        let Some(link) = link else { return leader.map_or(Lag::Unknown, |lag| Lag::Leader(*lag)) };
        // Positions that were acknowledged in a lost history say nothing about this one.
        if let Some(LinkReason::SenderRolledBack | LinkReason::ReceiverRolledBack) = link.reason {
            return Lag::Unknown;
        }
        // Release 0.1.0 counts ticks, which are not in the backlog.
        let queued = if link.backlog_entries > 0 { link.lag_seconds } else { 0.0 };
        // A peer that needs a full sync lacks writes that are in no backlog, and one that refuses
        // the stream may have lost what it acknowledged. Neither is known to lack nothing.
        let full_sync = matches!(link.state, LinkState::Merging | LinkState::NeedsMerge);
        let doubtful = full_sync || link.state == LinkState::Refused;
        let Some(leader) = leader.filter(|leader| leader.index > 0 || !doubtful) else {
            let seconds = if full_sync { link.lag_seconds } else { queued };
            return if seconds > 0.0 { Lag::Syncer(seconds) } else { Lag::Unknown };
        };
        // The leader learns of an acknowledgement by a write, which waits like any other.
        let is_recent = link.floor_age_seconds.is_some_and(|age| age <= LEADER_DELAY_SECONDS);
        let has_whole_log =
            link.cursor.index.saturating_sub(leader.index) >= leader.entries.saturating_sub(1);
        let is_unrecorded = link.state == LinkState::Live && (in_script || has_whole_log);
        let acknowledged = link.cursor.index >= leader.index;
        let margin = if link.lag_unknown { 0.0 } else { LEADER_DELAY_SECONDS };
        match leader.seconds > queued + margin && !(acknowledged && is_recent) {
            true if !(acknowledged && is_unrecorded) => Lag::Leader(*leader),
            true if leader.seconds > DEAF_SECONDS => Lag::Unrecorded(queued),
            _ => Lag::Syncer(queued),
        }
    }

    fn seconds(self) -> Option<f64> {
        match self {
            Lag::Unknown => None,
            Lag::Syncer(seconds) | Lag::Unrecorded(seconds) => Some(seconds),
            Lag::Leader(leader) => Some(leader.seconds),
        }
    }
}

/// Whether a link looks well only because its syncer receives nothing from the group.
fn hears_nothing(link: &LinkStatus, lag: Lag) -> bool {
    let idle = link.state == LinkState::Live && link.backlog_entries == 0;
    let unseen = matches!(lag, Lag::Leader(leader) if leader.seconds > DEAF_SECONDS);
    link.reason == Some(LinkReason::NotFollowing)
        || (link.state.is_served() && unseen)
        || (idle && link.lag_seconds > RELEASED_DEAF_SECONDS)
}

impl State {
    /// The lag of every peer in every synced group. `links` are the syncers' reports.
    fn lags(&self, links: &[LinkStatus]) -> BTreeMap<(GroupId, ClusterId), Lag> {
        let links: BTreeMap<_, _> = links.iter().map(|it| ((it.group, it.peer), it)).collect();
        let (leaders, in_scripts) = (self.leaders(), self.groups_in_scripts());
        let mut logs = BTreeMap::new();
        for node in &self.live.shown.nodes {
            let reported = self.report_of(node).into_iter().flat_map(|report| &report.lags);
            let leads = |lag: &&LogLag| leaders.get(&lag.group).is_some_and(|(it, _)| it == node);
            logs.extend(reported.filter(leads).map(|lag| ((lag.group, lag.peer), lag)));
        }
        let mut lags = BTreeMap::new();
        for group in self.durable.groups.values().filter(|group| self.is_synced(group)) {
            let (tenure, in_script) = (self.tenure(group), in_scripts.contains(&group.id));
            let served = tenure.is_some_and(|it| self.live.shown.syncers.contains(&it.syncer));
            for peer in self.durable.present_peers() {
                let key = (group.id, peer.id);
                let link = links.get(&key).copied().filter(|_| served);
                // Nothing tracks what a fenced peer lacks.
                let lag = peer.counts().then(|| Lag::of(link, logs.get(&key).copied(), in_script));
                lags.insert(key, lag.unwrap_or(Lag::Unknown));
            }
        }
        lags
    }

    /// The lag of every peer in every synced group.
    pub fn group_lags(&self) -> Vec<GroupLag> {
        let lags = self.lags(&self.links()).into_iter();
        lags.map(|((group, peer), lag)| GroupLag { group, peer, seconds: lag.seconds() }).collect()
    }

    /// Groups whose leader's figure alone would make a working link count as stalled.
    pub(super) fn unrecorded_groups(&self) -> BTreeSet<GroupId> {
        let lags = self.lags(&self.links()).into_iter();
        lags.filter(|(_, lag)| matches!(lag, Lag::Unrecorded(_))).map(|(key, _)| key.0).collect()
    }

    /// Groups whose syncer receives nothing from them.
    pub(in crate::state) fn unheard_groups(&self) -> BTreeSet<GroupId> {
        let links = self.links();
        let lags = self.lags(&links);
        let deaf = |link: &&LinkStatus| {
            lags.get(&(link.group, link.peer)).is_some_and(|lag| hears_nothing(link, *lag))
        };
        let mut groups: BTreeSet<GroupId> = links.iter().filter(deaf).map(|it| it.group).collect();
        // A syncer that is still shipping older entries to another peer is slow, not deaf.
        for link in links.iter().filter(|it| it.state.is_served() && it.backlog_entries > 0) {
            if !deaf(&link) {
                groups.remove(&link.group);
            }
        }
        groups
    }

    /// Corrects the syncers' reports by what the groups' leaders know.
    pub(in crate::state) fn with_true_lag(&self, mut links: Vec<LinkStatus>) -> Vec<LinkStatus> {
        let lags = self.lags(&links);
        for link in &mut links {
            let Some(lag) = lags.get(&(link.group, link.peer)).copied() else { continue };
            if link.reason.is_none() && hears_nothing(link, lag) {
                link.state = LinkState::Stalled;
                link.detail = format!(
                    "{:.0} s behind, because no entries arrive from this cluster's nodes: can \
                     they reach the syncers' `rpc` addresses?",
                    lag.seconds().unwrap_or(0.0).max(link.lag_seconds)
                );
            }
            if let Lag::Leader(leader) = lag {
                link.backlog_entries = link.backlog_entries.max(leader.entries);
            }
            link.lag_unknown = lag == Lag::Unknown;
            link.lag_seconds = lag.seconds().unwrap_or(link.lag_seconds);
        }
        links
    }

    /// One line for each peer that lacks old writes, unless an operator has paused its link.
    pub(in crate::state) fn lag_problems(&self, lines: &mut Problems) {
        let lags = self.group_lags();
        for peer in self.durable.present_peers().filter(|peer| !peer.paused) {
            let known = lags.iter().filter(|lag| lag.peer == peer.id);
            let known = known.filter_map(|lag| Some((lag.group, lag.seconds?)));
            let (groups, seconds): (Vec<GroupId>, Vec<f64>) =
                known.filter(|(_, seconds)| *seconds > LAG_MAX_SECONDS).unzip();
            if let Some(largest) = seconds.into_iter().reduce(f64::max) {
                let line = format!(
                    "cluster `{}` is up to {largest:.0} s behind in {}: `flotilla lag --watch` \
                     shows whether it is catching up",
                    peer.name,
                    named_groups(&groups)
                );
                lines.push(line).peer = Some(peer.id);
            }
        }
    }
}

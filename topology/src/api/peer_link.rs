//! Aggregates the reports of all groups on the link to one peer, for the CLI and the dashboard.

use super::{ClusterStatus, LinkAudit, LinkLag, LinkState, LinkStatus, PeerCluster};

/// A link that moves is behind once its lag exceeds the round trip by this much.
const BEHIND_SECONDS: f64 = 1.0;

/// The link from a cluster to one of its peers, as measured by the sender.
#[derive(Debug, Clone)]
pub struct PeerLink<'a> {
    /// The receiving cluster.
    pub peer: &'a PeerCluster,
    /// The report of each group that has one.
    pub groups: Vec<&'a LinkStatus>,
    /// The current lag.
    pub lag: LinkLag,
}

impl<'a> PeerLink<'a> {
    /// The link from the cluster of `status` to `peer`.
    pub fn of(status: &'a ClusterStatus, peer: &'a PeerCluster) -> PeerLink<'a> {
        let groups = status.links.iter().filter(|link| link.peer == peer.id).collect();
        PeerLink { peer, groups, lag: status.lag_to(peer.id) }
    }

    /// The worst state that a group reports; `None` if no group reports.
    pub fn worst_state(&self) -> Option<LinkState> {
        self.groups.iter().map(|group| group.state).max()
    }

    /// The groups that report the worst state.
    pub fn worst_groups(&self) -> impl Iterator<Item = &LinkStatus> {
        let worst = self.worst_state();
        self.groups.iter().copied().filter(move |group| Some(group.state) == worst)
    }

    /// The worst state, except that the lag decides between `live` and `catching-up`. A syncer
    /// reports `catching-up` for a write that waits a millisecond for its batch, and `live` once a
    /// whole backlog is in flight.
    pub fn state_by_lag(&self) -> Option<LinkState> {
        let worst = self.worst_state()?;
        let normal = BEHIND_SECONDS + self.peer.rtt_ms.unwrap_or(0.0) / 1000.0;
        Some(match worst {
            _ if !worst.is_served() => worst,
            _ if self.lag.at_least > normal => LinkState::CatchingUp,
            _ if self.lag.complete => LinkState::Live,
            _ => worst,
        })
    }

    /// The median of the groups' median delays: `lag_p50_seconds` in the CLI.
    pub fn median_p50_seconds(&self) -> Option<f64> {
        let mut medians: Vec<f64> = self.known(|group| group.lag_p50_seconds).collect();
        medians.sort_by(f64::total_cmp);
        medians.get(medians.len() / 2).copied()
    }

    /// The largest of the groups' median delays: `lag_p50_seconds` in the dashboard.
    pub fn largest_p50_seconds(&self) -> Option<f64> {
        self.known(|group| group.lag_p50_seconds).reduce(f64::max)
    }

    /// The largest 99th percentile of any group's delay.
    pub fn largest_p99_seconds(&self) -> Option<f64> {
        self.known(|group| group.lag_p99_seconds).reduce(f64::max)
    }

    /// Entries that the peer has not acknowledged.
    pub fn backlog_entries(&self) -> u64 {
        self.groups.iter().map(|group| group.backlog_entries).fold(0, u64::saturating_add)
    }

    /// The size of those entries.
    pub fn backlog_bytes(&self) -> u64 {
        self.groups.iter().map(|group| group.backlog_bytes).fold(0, u64::saturating_add)
    }

    /// The time until the first group's backlog exceeds its budget; `None` if none is growing.
    pub fn runway_seconds(&self) -> Option<f64> {
        self.known(|group| group.runway_seconds).reduce(f64::min)
    }

    /// The longest time that a group has gone without an acknowledgement.
    pub fn floor_age_seconds(&self) -> Option<f64> {
        self.known(|group| group.floor_age_seconds).reduce(f64::max)
    }

    /// The progress of the least advanced full sync, 0 to 1; `None` if none is running.
    pub fn merge_done(&self) -> Option<f64> {
        self.known(|group| group.merge_done).reduce(f64::min)
    }

    /// Slots that differ between the two clusters although no writes are in flight.
    pub fn different_slots(&self) -> u64 {
        self.audits().flatten().map(|audit| audit.different_slots).sum()
    }

    /// Slots that the last anti-entropy passes could not compare.
    pub fn undecided_slots(&self) -> u64 {
        self.audits().flatten().map(|audit| audit.undecided_slots).sum()
    }

    /// The age of the oldest anti-entropy pass; `None` until every group has finished one.
    pub fn audit_age_seconds(&self) -> Option<f64> {
        let ages: Option<Vec<f64>> = self.audits().map(|audit| audit?.age_seconds).collect();
        ages?.into_iter().reduce(f64::max)
    }

    fn known(&self, value: fn(&LinkStatus) -> Option<f64>) -> impl Iterator<Item = f64> {
        self.groups.iter().copied().filter_map(value)
    }

    fn audits(&self) -> impl Iterator<Item = Option<&LinkAudit>> {
        self.groups.iter().map(|group| group.audit.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use super::LinkState::{CatchingUp, Live, Stalled};
    use super::*;
    use crate::ids::{ClusterId, GroupId};

    /// A report in which every figure derives from `n`.
    fn report(n: u32, state: LinkState) -> LinkStatus {
        let (count, seconds) = (u64::from(n), f64::from(n));
        LinkStatus {
            lag_p50_seconds: Some(seconds),
            lag_p99_seconds: Some(seconds * 2.0),
            backlog_entries: count,
            backlog_bytes: count * 10,
            runway_seconds: Some(seconds * 3.0),
            floor_age_seconds: Some(seconds * 4.0),
            merge_done: Some(seconds / 8.0),
            audit: Some(LinkAudit {
                different_slots: count * 2,
                undecided_slots: count * 3,
                age_seconds: Some(seconds * 5.0),
                ..LinkAudit::default()
            }),
            ..LinkStatus::new(GroupId(n), ClusterId(2), state)
        }
    }

    fn link<'a>(peer: &'a PeerCluster, reports: &'a [LinkStatus]) -> PeerLink<'a> {
        PeerLink { peer, groups: reports.iter().collect(), lag: LinkLag::of([]) }
    }

    #[test]
    fn the_median_delay_has_a_median_and_a_maximum_over_groups() {
        let (peer, reports) = (PeerCluster::default(), [7, 1, 2, 3].map(|n| report(n, Live)));
        let p50 = |groups: usize| {
            let link = link(&peer, &reports[..groups]);
            (link.median_p50_seconds(), link.largest_p50_seconds())
        };
        assert_eq!(p50(0), (None, None));
        assert_eq!(p50(3), (Some(2.0), Some(7.0)));
        assert_eq!(p50(4), (Some(3.0), Some(7.0)), "the upper of two middle values");
    }

    #[test]
    fn counts_add_up_and_other_figures_are_the_worst_known() {
        let peer = PeerCluster::default();
        let blank = LinkStatus::new(GroupId(9), ClusterId(2), Stalled);
        let reports = [report(1, Stalled), report(4, Live), blank];
        let all = link(&peer, &reports);
        assert_eq!(all.worst_groups().map(|it| it.group.0).collect::<Vec<_>>(), [1, 9]);
        assert_eq!((all.backlog_entries(), all.backlog_bytes()), (5, 50));
        assert_eq!((all.different_slots(), all.undecided_slots()), (10, 15));
        assert_eq!((all.largest_p99_seconds(), all.floor_age_seconds()), (Some(8.0), Some(16.0)));
        assert_eq!((all.runway_seconds(), all.merge_done()), (Some(3.0), Some(0.125)));
        assert_eq!(all.audit_age_seconds(), None, "one group was not compared yet");
        assert_eq!(link(&peer, &reports[..2]).audit_age_seconds(), Some(20.0));
    }

    #[test]
    fn the_lag_decides_only_between_live_and_catching_up() {
        let peer = PeerCluster { rtt_ms: Some(500.0), ..PeerCluster::default() };
        for (reported, at_least, complete, expected) in [
            (CatchingUp, 1.4, true, Live),
            (CatchingUp, 1.4, false, CatchingUp),
            (Live, 1.6, false, CatchingUp),
            (Stalled, 0.0, true, Stalled),
        ] {
            let reports = [report(1, reported)];
            let lag = LinkLag { at_least, group: None, complete };
            let link = PeerLink { lag, ..link(&peer, &reports) };
            assert_eq!((link.worst_state(), link.state_by_lag()), (Some(reported), Some(expected)));
        }
        assert_eq!(link(&peer, &[]).state_by_lag(), None);
    }
}

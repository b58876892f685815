//! Publishes the link status of one group and peer, for PD, operators and metrics.

use super::{Hold, Outbound};
use crate::learner::following::Follows;
use crate::route::Route;
use flotilla_topology::api::{LinkReason, LinkState, LinkStatus, Transfer, TransferKind};
use flotilla_topology::ids::{ClusterId, GroupId};
use std::time::{Duration, Instant};

/// A link whose oldest unacknowledged write is older is not live, although it has sent all that it
/// has read: on a thin path, one window takes minutes.
const IN_FLIGHT_MAX: Duration = Duration::from_secs(5);

/// The gauges of one group and peer. They are reset on drop: the group may have moved to another
/// syncer or the peer may have been removed, and the last values would be exported forever.
pub(super) struct Gauges([(&'static str, String); 2]);

impl Gauges {
    pub(super) fn of(route: &Route) -> Gauges {
        Gauges([("peer", route.peer_name.clone()), ("group", route.group.to_string())])
    }

    fn set(&self, status: &LinkStatus, live: f64) {
        let (entries, bytes) = (status.backlog_entries as f64, status.backlog_bytes as f64);
        metrics::gauge!("flotilla_link_backlog_bytes", &self.0).set(bytes);
        metrics::gauge!("flotilla_link_backlog_entries", &self.0).set(entries);
        let lag = if status.lag_unknown { f64::NAN } else { status.lag_seconds };
        metrics::gauge!("flotilla_link_age_seconds", &self.0).set(lag);
        metrics::gauge!("flotilla_link_live", &self.0).set(live);
    }
}

impl Drop for Gauges {
    /// Sets `flotilla_link_live` to NaN, because 0 or 1 would be read as the link's current state.
    fn drop(&mut self) {
        let nothing = LinkStatus::new(GroupId(0), ClusterId(0), LinkState::Disconnected);
        self.set(&LinkStatus { lag_unknown: true, ..nothing }, f64::NAN);
    }
}

impl Outbound {
    fn state(&self, follows: Follows, lag: Duration) -> (LinkState, Option<LinkReason>, String) {
        let (progress, syncing) = (self.full_sync.progress(), self.full_sync.is_active());
        let (state, detail) = match (self.held, &self.diverged) {
            (Some(hold), _) => (hold.state(), hold.reason()),
            (None, Some(diverged)) => {
                return (LinkState::Refused, Some(diverged.reason), diverged.detail(&self.route));
            }
            _ if syncing && progress.stalled => {
                (LinkState::Stalled, "the receiver does not answer the full sync")
            }
            _ if syncing && progress.parked_until.is_some() => {
                (LinkState::Parked, "the full sync has timestamps ahead of the receiver's clock")
            }
            _ if syncing => {
                let detail = format!("{}; {} rows sent", self.full_sync_transfer(), progress.rows);
                return (LinkState::Merging, None, detail);
            }
            _ if self.up.is_some() && self.needs_full_sync() => {
                self.full_sync.delayed_by().unwrap_or(self.shipper.state())
            }
            _ => match &self.upgrade.blocked_by {
                Some(detail) => (LinkState::Refused, detail.as_str()),
                None => self.shipper.state(),
            },
        };
        if state == LinkState::Live && lag > IN_FLIGHT_MAX {
            return (LinkState::CatchingUp, None, detail.to_owned());
        }
        // With writes of its own waiting, this link may be the one that holds the learner back.
        if state.is_served() && follows == Follows::Nothing && lag.is_zero() {
            let detail = "the syncer receives nothing from the group: check that the group has a \
                          leader, and that the nodes and the syncer reach each other's `rpc` ports";
            return (LinkState::Stalled, Some(LinkReason::NotFollowing), detail.to_owned());
        }
        (state, None, detail.to_owned())
    }

    fn full_sync_transfer(&self) -> Transfer {
        let (route, progress) = (&self.route, self.full_sync.progress());
        let elapsed = progress.started.map(|at| at.elapsed()).unwrap_or_default();
        let transfer = Transfer::new(TransferKind::FullSync, route.group, route.peer_name.clone());
        transfer.at(progress.bytes, progress.total_bytes, elapsed)
    }

    /// The lag, and whether it is only a lower bound.
    fn lag(&self, now: Instant, follows: Follows) -> (Duration, bool) {
        if self.held == Some(Hold::Fenced) {
            return (Duration::ZERO, false); // nothing is kept for a fenced peer
        }
        let (lag, unknown) = self.unsent.lag(now);
        let unseen = lag.is_zero() && follows != Follows::Current;
        (lag, unknown || unseen || self.diverged.is_some())
    }

    pub(super) fn publish(&mut self) {
        let now = Instant::now();
        self.update_served();
        let backlog = self.shipper.backlog();
        let (progress, syncing) = (self.full_sync.progress(), self.full_sync.is_active());
        *self.transfer.lock() = syncing.then(|| self.full_sync_transfer());
        let follows = self.following.state(now);
        let (lag, lag_unknown) = self.lag(now, follows);
        let (state, reason, mut detail) = self.state(follows, lag);
        let parked = progress.parked_until.filter(|_| syncing).or(self.parked_until);
        let parked = parked.filter(|_| state == LinkState::Parked);
        let parked = parked.map(|until| until.saturating_duration_since(now));
        if let Some(left) = parked {
            detail = format!("{detail}; its clock catches up in {:.0} s", left.as_secs_f64());
        }
        let (learned_bytes, learned_entries) = self.learned;
        let status = LinkStatus {
            detail: detail.clone(),
            reason,
            lag_seconds: lag.as_secs_f64(),
            lag_unknown,
            parked_seconds_left: parked.map(|left| left.as_secs_f64()),
            lag_p50_seconds: self.lag.quantile(now, 0.5),
            lag_p99_seconds: self.lag.quantile(now, 0.99),
            traffic: Some(self.traffic.measure(now, if syncing { progress.bytes } else { 0 })),
            backlog_entries: backlog.entries,
            backlog_bytes: backlog.bytes as u64,
            cursor: self.shipper.cursor(),
            entry_bytes: learned_bytes as f64 / learned_entries.max(1) as f64,
            floor_age_seconds: self.acknowledged_at.map(|at| at.elapsed().as_secs_f64()),
            merge_done: syncing.then_some(progress.done),
            merged: Some(self.full_sync.done()),
            clock_offset_ms: self.up.as_ref().map(|link| link.clock.lock().offset_ms()),
            ..LinkStatus::new(self.route.group, self.route.peer, state)
        };
        let live = matches!(state, LinkState::Live | LinkState::CatchingUp);
        if let Some(gauges) = &self.gauges {
            gauges.set(&status, f64::from(u8::from(live)));
        }
        let before = std::mem::replace(&mut *self.status.lock(), status);
        if before.state != state && !(live && before.state == LinkState::CatchingUp) {
            let (group, peer) = (self.route.group, &self.route.peer_name);
            tracing::info!(%group, %peer, ?state, detail, "link state");
        }
    }
}

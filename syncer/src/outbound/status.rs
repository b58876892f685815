//! Publishes the link status of one group and peer, for PD, operators and metrics.

use super::{Hold, Outbound};
use crate::route::Route;
use flotilla_base::clock;
use flotilla_topology::api::{LinkState, LinkStatus};
use flotilla_topology::ids::{ClusterId, GroupId};
use std::time::Instant;

/// The gauges of one group and peer. They end with who ships: another syncer may have the group now, or
/// nobody the peer, and what was true last would be told for ever.
pub(super) struct Gauges([(&'static str, String); 2]);

impl Gauges {
    pub(super) fn of(route: &Route) -> Gauges {
        Gauges([("peer", route.peer_name.clone()), ("group", route.group.to_string())])
    }

    fn set(&self, status: &LinkStatus, live: f64) {
        let (entries, bytes) = (status.backlog_entries as f64, status.backlog_bytes as f64);
        metrics::gauge!("flotilla_link_backlog_bytes", &self.0).set(bytes);
        metrics::gauge!("flotilla_link_backlog_entries", &self.0).set(entries);
        metrics::gauge!("flotilla_link_age_seconds", &self.0).set(status.lag_seconds);
        metrics::gauge!("flotilla_link_live", &self.0).set(live);
    }
}

impl Drop for Gauges {
    /// Neither live nor not: both would be taken for news of the link.
    fn drop(&mut self) {
        let nothing = LinkStatus::new(GroupId(0), ClusterId(0), LinkState::Disconnected);
        self.set(&nothing, f64::NAN);
    }
}

impl Outbound {
    pub(super) fn publish(&mut self) {
        let now = Instant::now();
        self.tell_others();
        let backlog = self.shipper.backlog();
        let (progress, merging) = (self.merging.progress(), self.merging.is_active());
        let told =
            format!("full sync: {} rows, {} bytes sent so far", progress.rows, progress.bytes);
        let (state, detail) = match self.held {
            Some(hold) => (hold.state(), hold.reason()),
            None if merging => (LinkState::Merging, told.as_str()),
            None if self.up.is_some() && self.needs_merge() => {
                self.merging.kept_by().unwrap_or(self.shipper.state())
            }
            None => self.shipper.state(),
        };
        let (learned_bytes, learned_entries) = self.learned;
        let age_ms = match self.held {
            Some(Hold::Fenced) => 0, // nothing is kept for it, and nobody waits
            _ => self.shipper.age_ms(clock::wall_ms()),
        };
        let status = LinkStatus {
            detail: detail.to_owned(),
            lag_seconds: age_ms as f64 / 1000.0,
            lag_p50_seconds: self.lag.quantile(now, 0.5),
            lag_p99_seconds: self.lag.quantile(now, 0.99),
            backlog_entries: backlog.entries,
            backlog_bytes: backlog.bytes as u64,
            cursor: self.shipper.cursor(),
            entry_bytes: learned_bytes as f64 / learned_entries.max(1) as f64,
            floor_age_seconds: self.acknowledged_at.map(|at| at.elapsed().as_secs_f64()),
            merge_done: merging.then_some(progress.done),
            merged: Some(self.merging.done()),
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

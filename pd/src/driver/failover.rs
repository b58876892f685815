//! Publishes what this cluster's voter has to say: its gossip, its gauges and its log lines.

use crate::state::State;
use flotilla_failover::messages::Gossip;
use flotilla_failover::status::{FailoverStatus, NamespaceStatus};
use flotilla_failover::timing::GOSSIP_INTERVAL_MS;
use flotilla_topology::ids::ClusterId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// The interval between exchanges while no namespace is automatic.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// The gossip for each other voter. Every change is sent.
pub type Outbox = BTreeMap<ClusterId, Gossip>;

pub(super) struct Publisher {
    outbox: watch::Sender<Outbox>,
    sent: Instant,
    was_bidding: bool,
    /// The namespaces whose gauges were set last.
    measured: BTreeSet<String>,
}

impl Publisher {
    pub(super) fn new() -> (Publisher, watch::Receiver<Outbox>) {
        let (outbox, watched) = watch::channel(Outbox::new());
        let (sent, measured) = (Instant::now(), BTreeSet::new());
        (Publisher { outbox, sent, was_bidding: false, measured }, watched)
    }

    /// Call it after each step has been stored. `changed` says whether it stored anything.
    pub(super) fn publish(&mut self, state: &State, changed: bool) {
        let is_automatic = state.votes().values().any(|record| record.policy.guard.automatic);
        let interval = match is_automatic || state.awaits_voters().is_some() {
            true => Duration::from_millis(GOSSIP_INTERVAL_MS),
            false => IDLE_INTERVAL,
        };
        let was_bidding = std::mem::replace(&mut self.was_bidding, state.is_bidding());
        if changed || was_bidding != self.was_bidding || self.sent.elapsed() >= interval {
            self.sent = Instant::now();
            self.outbox.send_replace(state.gossip());
        }
    }

    pub(super) fn resign(&mut self) {
        self.outbox.send_replace(Outbox::new());
        self.measure(&FailoverStatus::default());
    }

    /// The gauges of a namespace that is no longer automatic here become NaN.
    pub(super) fn measure(&mut self, status: &FailoverStatus) {
        let now = status.automatic().map(|it| it.namespace.clone()).collect();
        let before = std::mem::replace(&mut self.measured, now);
        for name in before.union(&self.measured) {
            let status = status.namespace(name).filter(|status| status.automatic);
            let value =
                |of: fn(&NamespaceStatus) -> bool| status.map_or(f64::NAN, |it| of(it).into());
            let label = [("namespace", name.clone())];
            metrics::gauge!("flotilla_pd_home_leased", &label).set(value(|it| it.leased));
            metrics::gauge!("flotilla_pd_home_alone", &label).set(value(|it| it.alone));
            let possible = value(|it| it.obstacle.is_none());
            metrics::gauge!("flotilla_pd_failover_possible", &label).set(possible);
            let absent = status.map_or(f64::NAN, |it| it.absent().len() as f64);
            metrics::gauge!("flotilla_pd_voters_absent", &label).set(absent);
        }
    }
}

pub(super) fn log_takeovers(before: &State, after: &State) {
    for (namespace, record) in after.votes() {
        let is_new = before.votes().get(namespace).is_some_and(|was| was.known < record.known);
        if let Some(fenced) = record.replaced.filter(|_| is_new) {
            let (home, epoch) = (record.known.cluster, record.known.epoch);
            tracing::warn!(namespace, %home, %fenced, epoch, "automatic failover");
            metrics::counter!("flotilla_pd_automatic_failovers_total").increment(1);
        }
    }
}

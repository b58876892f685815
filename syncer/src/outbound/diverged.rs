//! Stops a link whose clusters have diverged (see `divergence`). It keeps opening streams, to
//! notice the rejoin, but sends neither batches nor full syncs.

use super::Outbound;
use crate::divergence::Diverged;
use flotilla_group::sync::home::notice::Notice;
use flotilla_topology::api::{LinkReason, Standing};
use flotilla_topology::ids::LogId;

impl Outbound {
    pub(super) fn diverge(&mut self, diverged: Diverged) {
        let detail = diverged.detail(&self.route);
        if self.diverged.as_ref().is_none_or(|known| known.reason != diverged.reason) {
            let (group, peer) = (self.route.group, &self.route.peer_name);
            tracing::error!(%group, %peer, detail, "link stopped");
        }
        if diverged.reason == LinkReason::SenderRolledBack {
            self.close_rolled_back_home();
        }
        // Earlier comparisons were with data that is gone.
        self.audit.clear_last_pass();
        self.delivered.send_replace(None);
        self.diverged = Some(diverged);
        self.lost(detail);
    }

    /// A group with a home must not go on from a state that it has lost a part of.
    fn close_rolled_back_home(&self) {
        let Some(leaders) = self.leaders.clone() else { return };
        if leaders.map().is_some_and(|map| map.home_named(&self.route.namespace).is_some()) {
            let (group, incarnation) = (self.route.group, self.route.origin.incarnation);
            tokio::spawn(
                async move { leaders.notify(group, incarnation, Notice::RolledBack).await },
            );
        }
    }

    /// The divergence of a receiver that has less than it acknowledged. One that has nothing at all
    /// is rejoining or has created the namespace again, unless its history says otherwise.
    pub(super) fn fell_back(&self, cursor: LogId) -> Option<Diverged> {
        let (had, live) = (self.acknowledged, self.record.borrow().standing == Standing::Live);
        (live && (1..had.index).contains(&cursor.index)).then(|| {
            Diverged::at_receiver(format!(
                "it is at {cursor} of our log, but had acknowledged {had}"
            ))
        })
    }

    pub(super) fn stop_at_foreign_cursor(&mut self) {
        if self.shipper.has_foreign_cursor() && self.wire.is_some() {
            self.diverge(Diverged::at_sender(self.shipper.state().1.to_owned()));
        }
    }
}

//! Raises this cluster's own incarnation: the step of `flotilla link rejoin` that is otherwise an
//! edit of PD's configuration. The peers notice the new incarnation and send their state.
//!
//! After the incarnation is raised, the nodes reopen their groups, and the syncers their
//! connections. A peer that has fenced the cluster lets it return. The others need no fence.

use super::{groups, unchanged};
use crate::state::{Refusal, State, refuse};
use flotilla_topology::ids::Incarnation;

/// Groups use the numbers above this one as ids of counter totals.
const INCARNATION_MAX: u32 = (1 << 30) - 1;

impl State {
    /// The caller names the number, so that a repeated request raises nothing twice.
    pub(super) fn rejoin(
        &mut self,
        asked: &str,
        to: Incarnation,
        dry_run: bool,
    ) -> Result<Vec<String>, Refusal> {
        let (id, name) = (self.settings.cluster, self.settings.name.clone());
        if asked != name && asked != id.to_string() {
            refuse!(
                "this is the PD of cluster {id} `{name}`, not of `{asked:.80}`: correct the PD \
                 addresses in the state file"
            );
        }
        if to.0 > INCARNATION_MAX {
            refuse!("incarnation {to} is above the limit of {INCARNATION_MAX}");
        }
        let from = self.durable.meta.incarnation;
        if to <= from {
            return Ok(unchanged(&name, &format!("is at incarnation {from} already")));
        }
        let meta = &mut self.durable_mut().meta;
        (meta.incarnation, meta.rejoined) = (to, true);
        // Of two clusters that had fenced each other, only one rejoins.
        let unfenced = self.durable_mut().peers.values_mut().filter(|it| it.peer.counts());
        unfenced.for_each(|record| record.may_return = false);
        // Reports of the previous incarnation would show links as live, or as diverged.
        if !dry_run {
            self.live.syncers.values_mut().for_each(|syncer| syncer.links = Default::default());
        }
        Ok(vec![
            format!(
                "`{name}` goes from incarnation {from} to {to}; PD stores that, and its \
                 configuration needs no change"
            ),
            "its groups elect leaders again, which pauses commands briefly".to_owned(),
            format!(
                "it gets a full sync of {} from every peer, drops what they have deleted, and then \
                 sends its own writes",
                groups(self.synced_groups())
            ),
        ])
    }

    /// A forced rejoin stores this before its raise, so that any later run can finish it.
    pub(in crate::state) fn compare_all_from(&mut self, from: Incarnation) -> crate::state::Done {
        if let Some(reason) = self.behind() {
            return crate::state::Done::Behind(reason);
        }
        self.durable_mut().schedule.compare_all_from = Some(from).filter(|it| it.0 > 0);
        crate::state::Done::Plain
    }

    pub(in crate::state) fn must_compare_all(&self) -> bool {
        self.schedule().compare_all_from.is_some_and(|it| it <= self.durable.meta.incarnation)
    }
}

//! The receipt of a home's first group: a standby has the definitions, or the group is alone.

use super::NO_LEADER;
use crate::router::RoutingTable;
use flotilla_definitions::messages::PdQuery;
use flotilla_definitions::messages::Subject;
use flotilla_definitions::receipt::Receipt;
use flotilla_group::leader::versions;
use flotilla_group::replica::Group;
use flotilla_group::sync::home::guard::Guarded;
use flotilla_topology::ids::GroupId;
use std::sync::Arc;
use std::time::Duration;

/// How often a waiting change checks whether the group is alone.
const ALONE_POLL: Duration = Duration::from_millis(50);

impl RoutingTable {
    /// One attempt at a receipt for a change that is already applied.
    pub(crate) async fn leader_receipt(&self, id: GroupId, subject: &Subject) -> Receipt {
        let no_leader = || Receipt::Pending(NO_LEADER.to_owned());
        let Some(group) = self.group(id) else { return no_leader() };
        // Every later leader then starts after the change, and has it confirmed.
        if group.barrier().await.is_err() {
            return no_leader();
        }
        let guarded = match group.guard_report() {
            Ok(Some(it)) if it.guarded.guard.automatic && it.guarded.guard.waits => it.guarded,
            Ok(_) => return Receipt::NotAwaited,
            Err(error) => return Receipt::Pending(error.to_string()),
        };
        let permission = group.lease.get();
        if permission.probed <= permission.delivered {
            group.probe_peers().await;
        }
        tokio::select! {
            biased;
            () = released_alone(&group, &guarded) => Receipt::Kept,
            receipt = self.standby_receipt(&group, Some(subject.clone())) => receipt,
        }
    }

    /// Has PD ask the standbys to store the current definitions of a group that this node leads.
    pub(crate) async fn standby_receipt(
        &self,
        group: &Arc<Group>,
        subject: Option<Subject>,
    ) -> Receipt {
        if group.barrier().await.is_err() {
            return Receipt::Pending(NO_LEADER.to_owned());
        }
        let group = group.clone();
        let read = move || versions::ledgers(&group.rows(), group.context.group);
        let query = match tokio::task::spawn_blocking(read).await {
            Ok(Ok(ledgers)) => PdQuery::Confirm(Box::new(ledgers), subject),
            Ok(Err(error)) => return Receipt::Pending(error.to_string()),
            Err(error) => return Receipt::Pending(error.to_string()),
        };
        self.awaited.ask_pd(&query).await.unwrap_or_else(Receipt::Pending)
    }
}

async fn released_alone(group: &Group, guarded: &Guarded) {
    loop {
        let mut is_released = false;
        group.lease.update(|it| is_released = it.release_definitions(guarded));
        if is_released {
            return;
        }
        tokio::time::sleep(ALONE_POLL).await;
    }
}

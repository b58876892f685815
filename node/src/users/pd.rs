//! Reads and changes the users at PD, and keeps a cluster member's copy current.

use super::Users;
use super::edit::{Edit, EditError};
use flotilla_net::pd_client::{PdClient, PdError};
use flotilla_protocol::acl::PasswordHash;
use flotilla_topology::api::{ClusterMap, PdRequest, PdResponse, UserTable};
use flotilla_topology::refusal::RefusalKind;
use std::sync::Arc;
use std::time::Duration;

/// Attempts at a change while others change the same user. Each failure is another's success.
const ATTEMPTS_MAX: usize = 16;
/// How long a starting node waits for PD before it serves with its cached users.
const START_WAIT_MAX: Duration = Duration::from_secs(1);
/// The pause before a failed synchronization is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Returns PD's table after the request, and whether the request was applied.
async fn call(pd: &PdClient, request: PdRequest) -> Result<(Arc<UserTable>, bool), PdError> {
    match pd.call(request).await {
        Ok(PdResponse::Users { table, applied }) => Ok((table, applied)),
        Ok(_) => Err(PdError::Refused("unexpected response from PD".to_owned())),
        Err(PdError::Refused(reason))
            if RefusalKind::of(&reason) == Some(RefusalKind::PdTooOld) =>
        {
            let reason = "ACL users need format level 2: upgrade PD and all other members first";
            Err(PdError::Refused(reason.to_owned()))
        }
        Err(error) => Err(error),
    }
}

/// The users that PD has.
pub async fn fetch(pd: &PdClient) -> Result<Arc<UserTable>, EditError> {
    match call(pd, PdRequest::GetUsers).await {
        Ok((table, true)) => Ok(table),
        Ok((_, false)) => Err(EditError::Refused(
            "PD's store was rebuilt and lacks the ACL users: see `flotilla status`".to_owned(),
        )),
        Err(PdError::Refused(reason)) => Err(EditError::Refused(reason)),
        Err(error) => Err(EditError::NotApplied(error.to_string())),
    }
}

/// Applies an edit to PD's current table. Returns the new table and the number of changed users.
pub async fn edit_at_pd(
    pd: &PdClient,
    edit: &Edit,
    configured: Option<PasswordHash>,
) -> Result<(Arc<UserTable>, usize), EditError> {
    let mut table = fetch(pd).await?;
    for _ in 0..ATTEMPTS_MAX {
        // Sent even if empty, so that a cluster below format level 2 always gives its error.
        let changes = edit.changes(&table, configured)?;
        let changed = changes.len();
        match call(pd, PdRequest::ChangeUsers { changes }).await {
            Ok((next, true)) => return Ok((next, changed)),
            Ok((newer, false)) => table = newer,
            Err(PdError::Refused(reason)) => return Err(EditError::Refused(reason)),
            Err(error) => return Err(EditError::Unknown(error.to_string())),
        }
    }
    Err(EditError::NotApplied("other clients keep changing the same user".to_owned()))
}

impl Users {
    /// Fetches what changed while this node was down, so that it does not open its ports with
    /// outdated users if PD is there.
    pub async fn catch_up(&self, pd: &PdClient) {
        if let Ok(Ok(table)) = tokio::time::timeout(START_WAIT_MAX, fetch(pd)).await {
            self.adopt(table, false).await;
        }
    }

    /// Follows the table version in PD's maps, for as long as the future is polled.
    pub async fn follow(&self, pd: PdClient) {
        if let Some(slot) = &self.pd {
            slot.get_or_init(|| pd.clone());
        }
        let (mut maps, mut done_epoch) = (pd.watch_map(), None);
        loop {
            let map = maps.borrow_and_update().clone();
            if let Some(map) = map.filter(|map| done_epoch != Some(map.epoch)) {
                if !self.synchronize(&pd, &map).await {
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
                done_epoch = Some(map.epoch);
            }
            if maps.changed().await.is_err() {
                return;
            }
        }
    }

    /// Exchanges tables with PD so that both have the newer one. Returns false if it must be
    /// retried.
    async fn synchronize(&self, pd: &PdClient, map: &ClusterMap) -> bool {
        let own = self.accounts().table().clone();
        if map.users_version == 0 && own.version == 0 && !self.is_cache_damaged {
            return self.adopt(own, true).await;
        }
        let Ok((table, _)) = call(pd, PdRequest::GetUsers).await else { return false };
        if table.version < own.version {
            let request = PdRequest::RestoreUsers { table: (*own).clone() };
            match call(pd, request).await {
                Ok((_, true)) => tracing::warn!("PD lacked the ACL users and has this node's copy"),
                Ok((_, false)) => {}
                Err(_) => return false,
            }
        }
        // If the table is not current, PD is waiting for another node's copy.
        let is_current = table.version.max(own.version) >= map.users_version;
        self.adopt(table, is_current).await && is_current
    }
}

//! What PD stores for the replication of definitions: the ledger of the users, and since when each
//! set has been replicated with each peer. `crate::definitions` runs the replication.

use super::{Done, Refusal, State};
use flotilla_definitions::users::{self, FollowError, user_contents};
use flotilla_definitions::{Ledger, Update};
use flotilla_topology::api::{UserRules, UserTable};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{ClusterId, NamespaceId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The record `definitions`. It is absent below format level 3, and until there is a peer.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DefinitionsRecord {
    /// The versions of the users.
    pub users: Ledger,
    /// Empty while the option is off.
    pub since: BTreeMap<ClusterId, Since>,
    /// The option was on in the first run of this store, which is that of a new or a wiped cluster.
    /// No client relies on its initial `default` user, so a peer's may replace that.
    #[serde(default)]
    pub began_following: bool,
}

/// When the replication with one peer started, in milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Since {
    /// For the users.
    pub users_ms: u64,
    /// For each synced namespace.
    pub namespaces_ms: BTreeMap<NamespaceId, u64>,
}

/// The lines of the status about definitions.
#[derive(Debug, Clone, Default)]
pub struct Findings {
    pub problems: Vec<String>,
    pub notices: Vec<String>,
}

/// What the replication asks of the state.
#[derive(Debug, Clone)]
pub enum DefinitionsInput {
    /// This PD's option, and the result of the latest comparisons.
    Report { follows: bool, findings: Findings },
    /// Takes users from a peer, with the rules of each change that needs a body.
    Users { update: Update, rules: Vec<UserRules> },
}

impl State {
    /// Sets the time that changes of users get.
    pub fn set_wall_ms(&mut self, wall_ms: u64) {
        self.live.wall_ms = wall_ms;
    }

    /// The record, and the users unless they are lost.
    pub fn definitions(&self) -> (Arc<DefinitionsRecord>, Option<Arc<UserTable>>) {
        let users = &self.durable.users;
        let is_known = !users.is_lost() && self.behind().is_none();
        (self.durable.definitions.clone(), is_known.then(|| users.table.clone()))
    }

    fn definitions_mut(&mut self) -> &mut DefinitionsRecord {
        Arc::make_mut(&mut self.durable_mut().definitions)
    }

    /// Records how the users have changed since `before`, by a client or by a reset.
    pub(super) fn record_users(&mut self, before: &UserTable, is_reset: bool) {
        let is_linked = self.durable.present_peers().next().is_some();
        if !self.durable.level().has(Feature::Definitions) || !is_linked {
            return;
        }
        let (after, cluster) = (self.durable.users.table.clone(), self.settings.cluster);
        let (level, now_ms) = (self.durable.level(), self.live.wall_ms);
        let record = self.definitions_mut();
        if is_reset {
            record.users.record_reset(&user_contents(before));
        } else if level.has(Feature::MergedUsers) && !record.since.is_empty() {
            users::record(&mut record.users, (before, &*after), cluster, now_ms);
        } else {
            record.users.record(&user_contents(before), &user_contents(&after), now_ms);
        }
    }

    pub(super) fn take_definitions(&mut self, input: DefinitionsInput) -> Result<Done, Refusal> {
        if let Some(reason) = self.behind() {
            return Ok(Done::Behind(reason));
        } else if self.listens() || !self.durable.level().has(Feature::Definitions) {
            return Ok(Done::NotYet);
        }
        match input {
            DefinitionsInput::Report { follows, findings } => {
                self.live.definitions = Arc::new(findings);
                self.start_and_end_replication(follows);
                Ok(Done::Plain)
            }
            DefinitionsInput::Users { update, rules } => self.follow_users(update, rules),
        }
    }

    fn start_and_end_replication(&mut self, follows: bool) {
        let (known, now_ms) = (&self.durable.definitions.since, self.live.wall_ms);
        let of_peer = |id: ClusterId| {
            let known = known.get(&id);
            let start = |namespace: NamespaceId| {
                (
                    namespace,
                    *known.and_then(|it| it.namespaces_ms.get(&namespace)).unwrap_or(&now_ms),
                )
            };
            let synced = self.map.namespaces.iter().filter(|info| info.spec.synced);
            let namespaces_ms = synced.map(|info| start(info.id)).collect();
            (id, Since { users_ms: known.map_or(now_ms, |it| it.users_ms), namespaces_ms })
        };
        let peers = self.durable.present_peers().filter(|_| follows);
        let since: BTreeMap<_, _> = peers.map(|peer| of_peer(peer.id)).collect();
        if since != *known {
            let is_new = self.durable.counters.life == 1;
            let record = self.definitions_mut();
            record.began_following |= is_new;
            record.since = since;
        }
    }

    fn follow_users(&mut self, update: Update, rules: Vec<UserRules>) -> Result<Done, Refusal> {
        let table = self.durable.users.table.clone();
        match users::follow(&mut self.definitions_mut().users, &table, update, rules) {
            Ok(changes) => self.store_changes(&changes),
            Err(FollowError::Outdated) => Ok(Done::Users { applied: false }),
            Err(FollowError::WrongRules) => {
                Err(Refusal("the peer has sent other rules than it had listed".to_owned()))
            }
        }
    }
}

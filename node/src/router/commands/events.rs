//! Reads and changes `notify-keyspace-events`, which each group stores for itself.
//!
//! As in Redis, one change covers all numbered databases. A named namespace has its own setting and
//! its own channels, in which it is database 0.
//!
//! `CONFIG GET` asks a group's leader; with a pattern, it leaves the setting out after a second
//! without an answer.

use crate::router::Router;
use crate::router::split::group_of;
use crate::router::transact::no_map;
use crate::server::{ClientPort, SessionView, unknown_outcome};
use flotilla_eval::admission::require_level_2;
use flotilla_eval::notify::SETTING_NAME;
use flotilla_group::messages::transaction::Ask;
use flotilla_protocol::resp::Reply;
use flotilla_topology::ids::NamespaceId;
use flotilla_topology::policy::KeyspaceEvents;
use flotilla_topology::slot::Slot;
use futures::{StreamExt, stream};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Groups that are changed at the same time.
const GROUPS_AT_ONCE: usize = 64;

impl Router {
    /// Sets the flags if they are given, and returns them.
    pub(in crate::router) async fn events(
        self: Arc<Self>,
        session: SessionView,
        flags: Option<u16>,
    ) -> Result<u16, Reply> {
        let map = self.routes.map().ok_or_else(no_map)?;
        if let Err(refusal) = require_level_2(&self.routes.common_policy(), SETTING_NAME, false) {
            return if flags.unwrap_or(0) == 0 { Ok(0) } else { Err(refusal) };
        }
        // The command names no key, so the cluster port forwards it too.
        let session = SessionView { door: ClientPort::Plain, ..session };
        let Some(flags) = flags else {
            let first = (group_of(&map, session.namespace, Slot(0))?, Slot(0));
            return match self.ask(session, &map, first, Ask::Events(None)).await {
                Reply::Int(flags) => Ok(flags as u16),
                failure => Err(failure),
            };
        };
        let mut scope: BTreeMap<NamespaceId, u32> =
            map.databases().map(|(number, info)| (info.id, number.into())).collect();
        if !scope.contains_key(&session.namespace) {
            scope = BTreeMap::from([(session.namespace, 0)]);
        }
        let mut changes = Vec::new();
        for group in &map.groups {
            let Some(&database) = scope.get(&group.namespace) else { continue };
            let ask = Ask::Events(Some(KeyspaceEvents { flags, database, transfer: None }));
            changes.push(self.ask(session, &map, (group.id, group.slots.first), ask));
        }
        let replies: Vec<Reply> =
            stream::iter(changes).buffer_unordered(GROUPS_AT_ONCE).collect().await;
        match replies.iter().any(Reply::is_error) {
            false => Ok(flags),
            true => Err(unknown_outcome(
                "UNKNOWN outcome: a group did not confirm notify-keyspace-events, and others may \
                 have the new value; repeat the command",
            )),
        }
    }
}

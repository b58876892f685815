//! Reads and changes `notify-keyspace-events`, which each group stores for itself.
//!
//! As in Redis, one change covers all numbered databases. A named namespace has its own setting and
//! its own channels, in which it is database 0.
//!
//! `CONFIG GET` asks a group's leader; with a pattern, it leaves the setting out after a second
//! without an answer.

use super::definitions::pd_session;
use crate::router::Router;
use crate::router::scatter::group_of;
use crate::router::transact::no_map;
use crate::server::{ClientPort, SessionView, unknown_outcome};
use flotilla_eval::admission::require;
use flotilla_eval::notify::{SETTING_NAME, parse_flags};
use flotilla_group::messages::transaction::Ask;
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::database::database_number;
use flotilla_topology::features::Feature;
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
        if let Err(refusal) =
            require(&self.routes.common_policy(), Feature::CommandsOf020, SETTING_NAME)
        {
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
        self.set_events(session, &map, &scope, flags).await
    }

    /// Gives a new copy its peer's setting, and leaves the other databases as they are.
    pub(crate) async fn follow_events(
        self: &Arc<Self>,
        namespace: NamespaceId,
        value: &str,
    ) -> Result<(), String> {
        let flags = parse_flags(value.as_bytes())?;
        let map = self.routes.map().ok_or("it has no cluster map yet")?;
        let info = map.namespace(namespace).ok_or("it does not know the namespace yet")?;
        let database = database_number(&info.spec.name).map_or(0, u32::from);
        let scope = BTreeMap::from([(namespace, database)]);
        let set = self.set_events(pd_session(namespace), &map, &scope, flags).await;
        set.map(|_| ()).map_err(|_| format!("a group did not confirm {SETTING_NAME}"))
    }

    /// Sets the flags in the namespaces of `scope`, which has the database number of each.
    async fn set_events(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        scope: &BTreeMap<NamespaceId, u32>,
        flags: u16,
    ) -> Result<u16, Reply> {
        let mut changes = Vec::new();
        for group in &map.groups {
            let Some(&database) = scope.get(&group.namespace) else { continue };
            let ask = Ask::Events(Some(KeyspaceEvents { flags, database, transfer: None }));
            changes.push(self.ask(session, map, (group.id, group.slots.first), ask));
        }
        let replies: Vec<Reply> =
            stream::iter(changes).buffer_unordered(GROUPS_AT_ONCE).collect().await;
        match replies.into_iter().filter(Reply::is_error).min_by_key(Reply::is_try_again) {
            None => Ok(flags),
            // The caller sets the flags again, in the groups that have replaced these.
            Some(failure) if self.routes.map_to_replan(map, &failure).is_some() => Err(failure),
            Some(_) => Err(unknown_outcome(
                "UNKNOWN outcome: a group did not confirm notify-keyspace-events, and others may \
                 have the new value; repeat the command",
            )),
        }
    }
}

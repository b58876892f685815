//! Records who deletes keys in bulk: in this node's log, and in the logs of its groups,
//! from which archives list the time to restore.

use crate::router::Router;
use crate::server::{ClientPort, SessionView, describe_deletion};
use flotilla_group::messages::backup::DeletionNote;
use flotilla_group::messages::transaction::Ask;
use flotilla_protocol::command::{Command, Id};
use flotilla_topology::api::ClusterMap;
use flotilla_topology::database::join_names;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::NamespaceId;
use futures::{StreamExt, stream};
use std::sync::Arc;
use std::time::Duration;

/// Groups that get the note at the same time.
const GROUPS_AT_ONCE: usize = 64;
/// A group without a leader delays the command for this long, and then misses the note.
const NOTES_TIMEOUT: Duration = Duration::from_secs(1);

/// The namespaces that the command deletes from; none if it will be refused.
fn scope(map: &ClusterMap, selected: NamespaceId, command: &Command) -> Vec<NamespaceId> {
    let all = match command.spec.id {
        Id::FlushAll => map.databases().map(|(_, info)| info.id).collect(),
        _ => vec![selected],
    };
    let is_writable =
        |id: &NamespaceId| map.home_of(*id).is_none_or(|it| it.home.cluster == map.cluster);
    if all.contains(&selected) && all.iter().all(is_writable) { all } else { Vec::new() }
}

impl Router {
    /// Must have finished before the command starts.
    pub(in crate::router) async fn send_deletion_notes(
        self: Arc<Self>,
        session: SessionView,
        command: Command,
        client: String,
    ) {
        let (Some(map), Some(text)) = (self.routes.map(), describe_deletion(&command)) else {
            return;
        };
        let mut scope = scope(&map, session.namespace, &command);
        if scope.is_empty() {
            return;
        }
        let namespaces = {
            let chosen = map.namespaces.iter().filter(|info| scope.contains(&info.id));
            join_names(chosen.map(|info| info.spec.name.as_str()))
        };
        tracing::info!(namespaces, command = text, client, "starting a bulk delete");
        if !self.routes.common_policy().allows(Feature::DeletionNotes) {
            return;
        }
        let note = DeletionNote { id: rand::random(), before_ms: 0, command: text, client };
        let session = SessionView { door: ClientPort::Plain, ..session };
        self.send_note(session, &map, &scope, &note).await;
        // A frozen parent has refused the note, and the command will run in its children.
        if let Some(newer) = self.routes.map() {
            scope.retain(|id| map.namespace(*id).is_some_and(|info| newer.has_split_since(info)));
            self.send_note(session, &newer, &scope, &note).await;
        }
    }

    async fn send_note(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        scope: &[NamespaceId],
        note: &DeletionNote,
    ) {
        let mut asks = Vec::new();
        for group in map.groups.iter().filter(|group| scope.contains(&group.namespace)) {
            let ask = Ask::Deletion(Box::new(note.clone()));
            asks.push(self.ask(session, map, (group.id, group.slots.first), ask));
        }
        let all = stream::iter(asks).buffer_unordered(GROUPS_AT_ONCE).count();
        let _ = tokio::time::timeout(NOTES_TIMEOUT, all).await;
    }
}

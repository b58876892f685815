//! Applies another cluster's function libraries or indexes to a namespace, for PD.
//!
//! As with a client's change, the first group decides and the others copy. No client is there to
//! repeat an interrupted copy, so the first group's ledger marks it as unfinished, and PD repeats it.

use crate::router::Router;
use crate::router::transact::no_map;
use crate::server::{BatchLimits, ClientPort, SessionView};
use bytes::Bytes;
use flotilla_definitions::messages::{Applied, Kind, encode};
use flotilla_definitions::{Change, Update};
use flotilla_eval::search::Call;
use flotilla_group::leader::versions::FOLLOW;
use flotilla_protocol::command::{Command, Id, TABLE};
use flotilla_protocol::resp::{Protocol, Reply};
use flotilla_topology::ids::{GroupId, NamespaceId};
use std::sync::Arc;

fn command(kind: Kind, update: &Update, bodies: Vec<Bytes>) -> Command {
    match kind {
        Kind::Index => Call::Follow(encode(update), bodies).command(),
        Kind::Library => {
            let args = ["function".into(), FOLLOW.into(), encode(update)].into_iter().chain(bodies);
            Command { spec: &TABLE[Id::Function as usize], args: args.collect() }
        }
    }
}

/// The session in which the requests of PD run.
pub(super) fn pd_session(namespace: NamespaceId) -> SessionView {
    SessionView {
        client: 0,
        namespace,
        door: ClientPort::Plain,
        readonly: false,
        protocol: Protocol::Resp2,
        reply_bytes_max: usize::MAX,
    }
}

impl Router {
    /// See [`NodeQuery::Apply`](flotilla_definitions::messages::NodeQuery::Apply).
    pub(crate) async fn follow_definitions(
        self: &Arc<Self>,
        (namespace, kind): (NamespaceId, Kind),
        changes: Vec<Change>,
        bodies: Vec<Bytes>,
    ) -> Applied {
        match self.update_groups(pd_session(namespace), kind, changes, bodies).await {
            Ok(()) => Applied::Done,
            Err(Reply::Error(line)) => {
                let line = String::from_utf8_lossy(&line);
                match line.strip_prefix("ERR ") {
                    Some(reason) => Applied::Refused(reason.to_owned()),
                    None => Applied::Unavailable(line.into_owned()),
                }
            }
            Err(_) => Applied::Outdated,
        }
    }

    async fn update_groups(
        self: &Arc<Self>,
        session: SessionView,
        kind: Kind,
        changes: Vec<Change>,
        bodies: Vec<Bytes>,
    ) -> Result<(), Reply> {
        let map = &self.routes.map().ok_or_else(no_map)?;
        let groups = map.groups_of(session.namespace);
        let groups: Vec<GroupId> = groups.map(|group| group.id).collect();
        let (first, others) = groups.split_first().ok_or(Reply::Null)?;
        let execute = |command: Command| async move {
            let (commands, limits) = ([command], BatchLimits::new(&[], usize::MAX, None, None));
            let mut replies = self.execute_in_group(session, map, *first, &commands, &limits).await;
            replies.pop().filter(|reply| *reply != Reply::Ok).map_or(Ok(()), Err)
        };
        let copies = changes.is_empty() || changes.iter().any(Change::changes_value);
        let id = (copies && !others.is_empty()).then(rand::random::<u64>);
        execute(command(kind, &Update { changes, begins: id, finishes: None }, bodies)).await?;
        if id.is_none() {
            return Ok(());
        }
        let finish = command(kind, &Update { finishes: id, ..Update::default() }, Vec::new());
        match kind {
            Kind::Library => self.copy_functions(session, map, (*first, others), &finish).await?,
            Kind::Index => self.copy_indexes(session, map, groups.clone()).await?,
        }
        execute(finish).await
    }
}

//! FLUSHDB and FLUSHALL: sends [`FlushStep`]s to each group until it is empty.
//!
//! Each key is deleted at some moment between the call and the reply, also with `ASYNC`. A step
//! with an unknown outcome is not repeated: it could still be applied after the reply, and would
//! then delete later writes.

use crate::router::Router;
use crate::router::commands::keyspace::database_of;
use crate::server::{BatchLimits, Deadline, SessionView, unknown_outcome};
use flotilla_eval::FlushStep;
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::{ClusterMap, GroupInfo};
use flotilla_topology::ids::{GroupId, NamespaceId};
use futures::{StreamExt, stream};
use std::sync::Arc;

/// Groups that are flushed at the same time: all databases, or as many partitions.
pub(super) const GROUPS_AT_ONCE: usize = 16;

/// How the flush of one group ended.
struct Flushed {
    /// Whether a step was applied, or may have been.
    wrote: bool,
    failure: Option<Reply>,
}

impl Router {
    /// Executes FLUSHDB or FLUSHALL.
    pub(super) async fn flush(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        command: &Command,
        deadline: Option<Deadline>,
    ) -> Result<Reply, Reply> {
        FlushStep::first(command)?;
        let namespaces: Vec<NamespaceId> = if command.spec.id == Id::FlushAll {
            // A client of a named namespace means its own keys, which FLUSHALL would not delete.
            database_of(map, session, "flushall")?;
            map.databases().map(|(_, info)| info.id).collect()
        } else {
            vec![session.namespace]
        };
        let groups = map.groups.iter().filter(|group| namespaces.contains(&group.namespace));
        let flushes: Vec<_> =
            groups.map(|group| self.flush_slots(session, map, group, deadline)).collect();
        let all: Vec<Flushed> =
            stream::iter(flushes).buffer_unordered(GROUPS_AT_ONCE).collect().await;
        let wrote = all.iter().any(|group| group.wrote);
        match all.into_iter().find_map(|group| group.failure) {
            None => Ok(Reply::Ok),
            Some(failure) if !wrote || failure.may_have_written() => Err(failure),
            Some(_) => Err(unknown_outcome(
                "UNKNOWN outcome: some keys may have been deleted, but a group did not finish; \
                 repeat the command",
            )),
        }
    }

    /// Flushes a group, or its children if a split retires it first.
    async fn flush_slots(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        group: &GroupInfo,
        deadline: Option<Deadline>,
    ) -> Flushed {
        let mut flushed = self.flush_group(session, map, group.id, deadline).await;
        let newer = flushed.failure.as_ref().and_then(|it| self.routes.map_to_replan(map, it));
        let Some(newer) = newer else { return flushed };
        for child in &newer.groups {
            if child.namespace != group.namespace || !child.slots.intersects(&group.slots) {
                continue;
            }
            let next = self.flush_group(session, &newer, child.id, deadline).await;
            flushed = Flushed { wrote: flushed.wrote || next.wrote, failure: next.failure };
            if flushed.failure.is_some() {
                break;
            }
        }
        flushed
    }

    async fn flush_group(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        group: GroupId,
        deadline: Option<Deadline>,
    ) -> Flushed {
        let (mut step, mut wrote) = (FlushStep::default(), false);
        loop {
            let commands = [step.command()];
            let limits = BatchLimits::new(&commands, session.reply_bytes_max, None, deadline);
            let reply = self.execute_in_group(session, map, group, &commands, &limits).await.pop();
            let reply = reply.unwrap_or_else(|| Reply::error("ERR the group returned no reply"));
            wrote |= reply.may_have_written();
            match FlushStep::after(reply) {
                Ok(Some(next)) => step = next,
                end => return Flushed { wrote, failure: end.err() },
            }
        }
    }
}

//! `FLOTILLA CLEAN`: sends steps to each group that can hold the selected keys.
//!
//! Each key is deleted at some moment between the call and the reply. As in `flush`, a step with
//! an unknown outcome is not repeated.
//!
//! The client's node logs the namespace and the arguments when a clean starts. A prefix with a
//! whole hash tag or routing prefix needs only its own slot. `WAITDC` and tokens cover the deletes.

use crate::router::Router;
use crate::router::commands::flush::GROUPS_AT_ONCE;
use crate::router::scatter::group_of;
use crate::router::transact::no_map;
use crate::server::{BatchLimits, Deadline, SessionView, unknown_outcome};
use flotilla_base::clock::wall_ms;
use flotilla_eval::admission::require;
use flotilla_eval::{BulkClean, CleanCursor, CleanStep};
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::{ClusterMap, GroupInfo};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::GroupId;
use futures::{StreamExt, stream};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a step of a clean by write time waits for the writes of other clusters.
const CATCH_UP_MAX: Duration = Duration::from_secs(3);

/// The parameters shared by all steps of one command.
#[derive(Clone, Copy)]
struct Request<'r> {
    session: SessionView,
    map: &'r ClusterMap,
    clean: &'r BulkClean,
    deadline: Option<Deadline>,
}

impl Router {
    /// Executes `FLOTILLA CLEAN`: all of it, or one step if it has a cursor.
    pub(super) async fn clean(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        command: &Command,
        deadline: Option<Deadline>,
    ) -> Result<Reply, Reply> {
        let clean = BulkClean::parse(&command.args[2..])
            .and_then(|clean| clean.check_plausible(wall_ms()).map(|()| clean));
        let clean = &clean.map_err(|why| Reply::error(format!("ERR {why}")))?;
        let policy = self.routes.policy(map, session.namespace);
        require(&policy, Feature::CommandsOf020, "flotilla|clean")?;
        let info = map.namespace(session.namespace);
        clean.check_synced(info.is_some_and(|info| info.spec.synced))?;
        let start = clean.cursor.clone().unwrap_or_default();
        let request = Request { session, map, clean, deadline };
        let slot = policy.options.routing.slot_of_prefix(&clean.prefix);
        if clean.cursor.is_some() {
            let first = CleanCursor { slot: slot.unwrap_or_default(), ..CleanCursor::default() };
            return self.clean_step(request, &start.max(first)).await;
        }
        let groups = map
            .groups_of(session.namespace)
            .filter(|group| slot.is_none_or(|slot| group.slots.contains(slot)));
        let walks: Vec<_> = groups.map(|group| self.clean_group(request, group)).collect();
        let all: Vec<_> = stream::iter(walks).buffer_unordered(GROUPS_AT_ONCE).collect().await;
        let matched: u64 = all.iter().map(|(matched, _)| matched).sum();
        let failures = all.into_iter().filter_map(|(_, failure)| failure);
        match failures.max_by_key(Reply::may_have_written) {
            None => Ok(Reply::Int(matched as i64)),
            Some(failure) if clean.dry_run || matched == 0 || failure.may_have_written() => {
                Err(failure)
            }
            Some(_) => Err(unknown_outcome(
                "UNKNOWN outcome: some keys were deleted, but a group did not finish; repeat the \
                 command",
            )),
        }
    }

    /// The number of keys that matched, and the failure that ended the walk early.
    async fn clean_group(
        self: &Arc<Self>,
        request: Request<'_>,
        group: &GroupInfo,
    ) -> (u64, Option<Reply>) {
        let mut next = Some(CleanCursor { slot: group.slots.first, ..CleanCursor::default() });
        let mut matched = 0;
        while let Some(cursor) = next.filter(|cursor| group.slots.contains(cursor.slot)) {
            let (Ok(reply) | Err(reply)) = self.clean_step(request, &cursor).await;
            let Some(step) = CleanStep::from_reply(&reply) else { return (matched, Some(reply)) };
            matched += step.matched;
            next = step.next;
        }
        (matched, None)
    }

    /// A key that looks old here may have been rewritten in another cluster, and its delete would
    /// win against that write. The delete cannot be backdated instead: garbage collection relies on
    /// timestamps that only grow.
    async fn await_peer_writes(&self, request: Request<'_>, group: GroupId) -> Result<(), Reply> {
        let end = Instant::now() + CATCH_UP_MAX;
        let end = request.deadline.map_or(end, |deadline| deadline.last_attempt.min(end));
        self.routes.catch_up(request.map, group, end).await.map_err(|missing| {
            Reply::error(format!(
                "TRYAGAIN not applied: WRITTEN needs {missing}: repeat the clean when `flotilla \
                 lag` shows that its link is current"
            ))
        })
    }

    async fn clean_step(
        self: &Arc<Self>,
        request: Request<'_>,
        cursor: &CleanCursor,
    ) -> Result<Reply, Reply> {
        let Request { session, clean, deadline, .. } = request;
        let commands = [clean.step_at(cursor)];
        self.admit(session.namespace, &commands[0])?;
        // A cursor names a slot, so it stays valid when a split replaces the slot's group.
        loop {
            let map = self.routes.map().ok_or_else(no_map)?;
            let group = group_of(&map, session.namespace, cursor.slot)?;
            if clean.spares_new_writes() && !clean.dry_run {
                self.await_peer_writes(Request { map: &map, session, clean, deadline }, group)
                    .await?;
            }
            let limits = BatchLimits::new(&commands, session.reply_bytes_max, None, deadline);
            let reply = self.execute_in_group(session, &map, group, &commands, &limits).await.pop();
            let reply = reply.ok_or_else(|| Reply::error("ERR the group returned no reply"))?;
            if self.routes.map_to_replan(&map, &reply).is_none() {
                return Ok(reply);
            }
        }
    }
}

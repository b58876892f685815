//! Whole-keyspace commands. SCAN continues in the group that owns its cursor's slot; DBSIZE, KEYS
//! and FLOTILLA CONFLICTS query every group; RANDOMKEY picks the next non-empty group round-robin.
//! SCAN and KEYS ask only one group if their pattern fixes the slot.
//! As in Redis Cluster, none of them sees a point-in-time snapshot of the whole namespace.
//!
//! Other commands that span groups are dispatched from here to `flush`, `transfer` and `migrate`.

use crate::router::Router;
use crate::router::scatter::group_of;
use crate::server::{BatchLimits, ClientPort, SessionView};
use flotilla_eval::{
    ConflictOptions, ScanOptions, newest_conflicts, slot_of_pattern, too_many_keys,
};
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::{COMMAND_REPLY_BYTES_MAX, Reply};
use flotilla_topology::api::ClusterMap;
use flotilla_topology::database::database_number;
use flotilla_topology::ids::GroupId;
use futures::future::join_all;
use std::slice::from_ref;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Router {
    /// Executes one command over the session's namespace.
    pub(super) async fn over_keyspace(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        command: &Command,
        limits: &BatchLimits,
    ) -> Reply {
        let (client, args) = (session, &command.args[..]);
        // No single node could be named in a MOVED, so the cluster port forwards these too.
        let session = SessionView { door: ClientPort::Plain, ..session };
        if let Err(refusal) = super::homes::check_steps((&self.routes, map), session, command) {
            return refusal;
        }
        match command.spec.id {
            Id::FlushDb | Id::FlushAll => {
                either(self.flush(session, map, command, limits.deadline()).await)
            }
            Id::Copy => either(self.copy_to_database(client, map, args).await),
            Id::Move => either(self.move_to_database(client, map, args).await),
            Id::Migrate => either(self.migrate(session, map, args).await),
            Id::Scan => self.scan(session, map, command, limits).await,
            Id::Flotilla if super::backup::is_backup(command) => {
                self.routes.backup_command(command).await
            }
            Id::Flotilla if super::range::is_range(command) => {
                either(self.range(session, map, command, limits).await)
            }
            Id::Flotilla if command.is_clean() => {
                either(self.clean(session, map, command, limits.deadline()).await)
            }
            Id::DbSize => self.db_size(session, map, command, limits).await,
            Id::Flotilla => self.conflicts(session, map, command, limits).await,
            Id::Function => self.function(session, map, command, limits).await,
            Id::Keys => self.keys(session, map, command, limits).await,
            Id::RandomKey => self.random_key(session, map, command, limits).await,
            _ => Reply::error(format!("ERR '{}' cannot be executed here", command.spec.name)),
        }
    }

    async fn scan(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        command: &Command,
        limits: &BatchLimits,
    ) -> Reply {
        let options = match ScanOptions::parse(&command.args) {
            Ok(options) => options,
            Err(reply) => return reply,
        };
        let slot = options.only_slot(map.routing(session.namespace)).unwrap_or(options.cursor.slot);
        if slot < options.cursor.slot {
            return end_of_scan();
        }
        let group = match group_of(map, session.namespace, slot) {
            Ok(group) => group,
            Err(reply) => return reply,
        };
        let mut replies =
            self.execute_in_group(session, map, group, from_ref(command), limits).await;
        replies.pop().unwrap_or_else(|| Reply::error("ERR SCAN was not answered"))
    }

    async fn db_size(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        command: &Command,
        limits: &BatchLimits,
    ) -> Reply {
        let groups = map.groups_of(session.namespace);
        let counts = groups
            .map(|group| self.execute_in_group(session, map, group.id, from_ref(command), limits));
        let mut sum = 0;
        for reply in join_all(counts).await.into_iter().flatten() {
            match reply {
                Reply::Int(count) => sum += count,
                other => return other,
            }
        }
        Reply::Int(sum)
    }

    async fn conflicts(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        command: &Command,
        limits: &BatchLimits,
    ) -> Reply {
        let options = match ConflictOptions::parse(&command.args) {
            Ok(options) => options,
            Err(reply) => return reply,
        };
        let slot = options.key.as_ref().map(|key| map.routing(session.namespace).slot(key));
        let groups = map
            .groups_of(session.namespace)
            .filter(|group| slot.is_none_or(|slot| group.slots.contains(slot)));
        let answers = groups
            .map(|group| self.execute_in_group(session, map, group.id, from_ref(command), limits));
        let mut all = Vec::new();
        for reply in join_all(answers).await.into_iter().flatten() {
            match reply {
                Reply::Array(some) => all.extend(some),
                other => return other,
            }
        }
        newest_conflicts(all, options.count)
    }

    /// One group after the other: all at once could answer with more than there is room for.
    async fn keys(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        command: &Command,
        limits: &BatchLimits,
    ) -> Reply {
        let (mut all, mut bytes) = (Vec::new(), 0);
        let slot = slot_of_pattern(map.routing(session.namespace), &command.args[1]);
        let groups = map
            .groups_of(session.namespace)
            .filter(|group| slot.is_none_or(|slot| group.slots.contains(slot)));
        let groups: Vec<GroupId> = groups.map(|group| group.id).collect();
        for group in groups {
            let replies =
                self.execute_in_group(session, map, group, from_ref(command), limits).await;
            for reply in replies {
                if reply == Reply::too_large() {
                    return too_many_keys();
                }
                let Reply::Array(some) = reply else { return reply };
                bytes += some.iter().map(Reply::size).sum::<usize>();
                if bytes > COMMAND_REPLY_BYTES_MAX {
                    return too_many_keys();
                }
                all.extend(some);
            }
        }
        Reply::Array(all)
    }

    async fn random_key(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        command: &Command,
        limits: &BatchLimits,
    ) -> Reply {
        let mut groups: Vec<GroupId> = map.groups_of(session.namespace).map(|it| it.id).collect();
        if !groups.is_empty() {
            let turn = self.random_key_start.fetch_add(1, Ordering::Relaxed) % groups.len();
            groups.rotate_left(turn);
        }
        for group in groups {
            let replies =
                self.execute_in_group(session, map, group, from_ref(command), limits).await;
            if let Some(found) = replies.into_iter().find(|reply| *reply != Reply::Null) {
                return found;
            }
        }
        Reply::Null
    }
}

/// Whether a command is repeated whole if a split interrupts it before it has changed anything.
pub(in crate::router) fn starts_over(command: &Command) -> bool {
    match command.spec.id {
        Id::Scan | Id::Keys | Id::DbSize | Id::RandomKey | Id::Function => true,
        Id::Flotilla => !command.is_clean() && !super::backup::is_backup(command),
        _ => false,
    }
}

/// The reply to a SCAN that has nothing left to visit.
pub(super) fn end_of_scan() -> Reply {
    Reply::Array(vec![Reply::bulk("0"), Reply::Array(Vec::new())])
}

fn either(result: Result<Reply, Reply>) -> Reply {
    result.unwrap_or_else(|error| error)
}

/// The number of the session's database. A named namespace is isolated from the databases, so the
/// error refuses `command` there.
pub(super) fn database_of(
    map: &ClusterMap,
    session: SessionView,
    command: &str,
) -> Result<u8, Reply> {
    let info = map.namespace(session.namespace);
    info.and_then(|info| database_number(&info.spec.name)).ok_or_else(|| {
        Reply::error(format!(
            "ERR '{command}' works on the databases 0 to 15, but this connection uses a named \
             namespace: there, use FLUSHDB, or DUMP and RESTORE"
        ))
    })
}

//! SCAN, KEYS and DBSIZE on the cluster port. As in Redis Cluster, a node answers for its own shard
//! only, so that a client that asks every master sees each key once.
//! `cluster_port_keys = "all"` turns that off.

use crate::config::ClusterPortKeys;
use crate::router::Router;
use crate::router::commands::keyspace::end_of_scan;
use crate::router::commands::shard_scans::{ShardScan, ShardScans};
use crate::server::shards::Shards;
use crate::server::{BatchLimits, ClientPort, SessionView};
use bytes::Bytes;
use flotilla_eval::{ScanCursor, ScanOptions};
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::slot::SlotRange;
use std::sync::{Arc, OnceLock};

/// This node's `cluster_port_keys`, and the scans that it limits to a shard.
#[derive(Default)]
pub(crate) struct ClusterPortSetting {
    pub(crate) configured: OnceLock<ClusterPortKeys>,
    /// The cluster's default, once this node knows it.
    pub(crate) default: OnceLock<ClusterPortKeys>,
    scans: ShardScans,
}

impl ClusterPortSetting {
    fn in_effect(&self) -> ClusterPortKeys {
        *self.configured.get().or(self.default.get()).unwrap_or(&ClusterPortKeys::Shard)
    }

    pub(in crate::router) fn has_all_keys(&self) -> bool {
        self.in_effect() == ClusterPortKeys::All
    }

    /// The name and value for CONFIG GET and INFO.
    pub(in crate::router) fn shown(&self) -> (String, String) {
        ("cluster-port-keys".to_owned(), self.in_effect().word().to_owned())
    }
}

impl Router {
    /// Executes a command that names no key, over the groups that the session's port answers for.
    pub(in crate::router) async fn over_shown_groups(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        command: &Command,
        limits: &BatchLimits,
    ) -> Reply {
        let id = command.spec.id;
        let has_all_keys =
            session.door == ClientPort::Plain || self.routes.cluster_port.has_all_keys();
        if has_all_keys || !matches!(id, Id::Scan | Id::Keys | Id::DbSize) {
            return self.over_keyspace(session, map, command, limits).await;
        }
        let shown = Shards::of(map, session.namespace).shown_by(&self.routes.node);
        if id != Id::Scan {
            let groups = shown.into_iter().cloned().collect();
            let map = ClusterMap { groups, ..map.clone() };
            return self.over_keyspace(session, &map, command, limits).await;
        }
        let (cursor, only_slot) = match ScanOptions::parse(&command.args) {
            Ok(options) => (options.cursor, options.only_slot(map.routing(session.namespace))),
            Err(reply) => return reply,
        };
        let mut scan = ShardScan {
            namespace: session.namespace,
            client: session.client,
            cursor: command.args[1].clone(),
            partitions: map.groups_of(session.namespace).count(),
            slots: shown.iter().map(|group| group.slots).collect(),
        };
        self.routes.cluster_port.scans.resume(&mut scan);
        if only_slot.is_some_and(|slot| !scan.slots.iter().any(|slots| slots.contains(slot))) {
            return end_of_scan();
        }
        let Some(start) = within(&scan.slots, cursor) else { return end_of_scan() };
        let mut step = command.clone();
        if start != cursor {
            step.args[1] = start.to_integer().to_string().into();
        }
        let mut reply = self.over_keyspace(session, map, &step, limits).await;
        if let Reply::Array(parts) = &mut reply
            && let Some(Reply::Bulk(next)) = parts.first_mut()
        {
            if cursor_of(next).is_some_and(|next| within(&scan.slots, next).is_none()) {
                *next = "0".into();
            }
            self.routes.cluster_port.scans.advance(scan, next);
        }
        reply
    }
}

fn cursor_of(text: &Bytes) -> Option<ScanCursor> {
    Some(ScanOptions::parse(&["SCAN".into(), text.clone()]).ok()?.cursor)
}

/// The first position from `cursor` on that lies in one of `ranges`, which are sorted.
fn within(ranges: &[SlotRange], cursor: ScanCursor) -> Option<ScanCursor> {
    let slots = ranges.iter().find(|slots| slots.last >= cursor.slot)?;
    Some(cursor.max(ScanCursor { slot: slots.first, position: 0 }))
}

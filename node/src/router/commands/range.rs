//! Prefix scans in key order: FLOTILLA RANGE, which reads one slot, and the scan of the typed
//! key-value layer, which merges the pages of all groups if it must.

use crate::router::Router;
use crate::router::scatter::group_of;
use crate::router::transact::no_map;
use crate::server::{BatchLimits, ClientPort, SessionView};
use bytes::Bytes;
use flotilla_eval::admission::require;
use flotilla_eval::{RangeOptions, RangePage};
use flotilla_model::Type;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::GroupId;
use flotilla_topology::routing::Routing;
use futures::{StreamExt, stream};
use std::slice::from_ref;
use std::sync::Arc;

/// The groups that one scan asks at a time. Each holds a page in memory until it is merged.
const GROUPS_AT_ONCE: usize = 4;

pub(super) fn is_range(command: &Command) -> bool {
    command.args[1].eq_ignore_ascii_case(b"range")
}

impl Router {
    /// Executes FLOTILLA RANGE in the group of its prefix.
    pub(super) async fn range(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        command: &Command,
        limits: &BatchLimits,
    ) -> Result<Reply, Reply> {
        require(
            &self.routes.policy(map, session.namespace),
            Feature::CommandsOf020,
            "flotilla|range",
        )?;
        let options = RangeOptions::parse(&command.args)?;
        let routing = map.routing(session.namespace);
        let slot = routing.slot_of_prefix(&options.prefix).ok_or_else(|| not_fixed(routing))?;
        let group = group_of(map, session.namespace, slot)?;
        Ok(self.page_of(session, map, group, command, limits).await)
    }

    /// A page of up to `count` strings whose keys start with any `prefix` and sort after `after`,
    /// in key order and with their values. Each group is read at its own moment.
    ///
    /// The caller checks access rights, which are those of `FLOTILLA RANGE prefix`.
    pub async fn scan_strings(
        self: Arc<Self>,
        session: SessionView,
        prefix: Bytes,
        after: Option<Bytes>,
        count: usize,
    ) -> Result<RangePage, Reply> {
        let attempt = || self.clone().merge_pages(session, prefix.clone(), after.clone(), count);
        self.replanning(attempt).await
    }

    async fn merge_pages(
        self: Arc<Self>,
        session: SessionView,
        prefix: Bytes,
        after: Option<Bytes>,
        count: usize,
    ) -> Result<RangePage, Reply> {
        let session = SessionView { door: ClientPort::Plain, ..session };
        let map = self.routes.map().ok_or_else(no_map)?;
        let slot = map.routing(session.namespace).slot_of_prefix(&prefix);
        let mut options = RangeOptions::new(prefix);
        (options.after, options.count) = (after, count);
        (options.ty, options.with_values) = (Some(Type::String), true);
        let command = Command::parse(options.to_args()).map_err(|error| error.reply())?;
        self.admit(session.namespace, &command)?;
        require(
            &self.routes.policy(&map, session.namespace),
            Feature::CommandsOf020,
            "prefix scan",
        )?;

        // This fails if the namespace is gone, which must not look like an empty page.
        let mut groups = vec![group_of(&map, session.namespace, slot.unwrap_or_default())?];
        if slot.is_none() {
            let all = map.groups_of(session.namespace);
            groups = all.map(|group| group.id).collect();
        }
        let (router, map, command, deadline) = (&self, &*map, &command, self.deadline());
        let ask = move |group: GroupId| async move {
            let limits =
                BatchLimits::new(from_ref(command), session.reply_bytes_max, None, deadline);
            router.page_of(session, map, group, command, &limits).await
        };
        let mut replies = stream::iter(groups).map(ask).buffer_unordered(GROUPS_AT_ONCE);
        let mut page = RangePage::default();
        while let Some(reply) = replies.next().await {
            page.merge(RangePage::from_reply(reply)?, count);
        }
        Ok(page)
    }

    async fn page_of(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        group: GroupId,
        command: &Command,
        limits: &BatchLimits,
    ) -> Reply {
        let mut replies =
            self.execute_in_group(session, map, group, from_ref(command), limits).await;
        replies.pop().unwrap_or_else(|| Reply::error("ERR FLOTILLA RANGE was not answered"))
    }
}

fn not_fixed(routing: Routing) -> Reply {
    let remedy = match routing.rule() {
        None => {
            "it needs a whole {hash tag}, or a namespace created with --route-prefix".to_owned()
        }
        Some(rule) => format!(
            "it needs {} of the delimiter '{}', which ends this namespace's routing prefix",
            rule.parts(),
            char::from(rule.delimiter())
        ),
    };
    Reply::error(format!(
        "ERR the prefix does not fix a partition: {remedy}; SCAN MATCH takes any prefix"
    ))
}

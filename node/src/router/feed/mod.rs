//! Carries messages and changed keys from groups' leaders to the nodes whose clients want them.
//!
//! While a channel space is in use on a node, one task (`follower`) keeps a long poll open to each
//! node of the cluster. `positions` decides what to ask for and what to deliver, and [`answer`]
//! serves a poll.
//!
//! A node receives all messages of the space, and matches them itself. Polls for messages are
//! renewed every 2 s, and do not wake idle groups. While a node has tracking clients, its polls
//! also ask for the keys that entries wrote and for keys that have expired. Those polls are renewed
//! four times a second, and keep a group from becoming idle.

mod follower;
mod positions;

pub(super) use follower::follow;

use crate::router::RoutingTable;
use crate::server::Space;
use flotilla_group::messages::feed::{FeedRead, Poll, Polled};
use flotilla_group::replica::{Group, PAGES_BYTES_MAX};
use futures::future::join_all;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// How long a leader may take to confirm that it still leads.
const CONFIRM_WAIT_MAX: Duration = Duration::from_millis(500);

/// Registers another node's poll immediately, preserving arrival order. The future answers it.
pub fn accept(
    routes: Arc<RoutingTable>,
    node: String,
    mut poll: Poll,
) -> impl Future<Output = Polled> + Send {
    let space = routes.hub.space(poll.space);
    let has_subscriptions = space.admit_poll(&node, &mut poll);
    async move {
        let is_awaited = || has_subscriptions && space.is_awaited(&node, &poll);
        Polled { has_subscriptions, reads: answer(&routes, &space, &poll, is_awaited).await }
    }
}

/// Reads the feeds of the polled groups, once one has an event or the poll's time is up.
async fn answer(
    routes: &RoutingTable,
    space: &Space,
    poll: &Poll,
    is_awaited: impl Fn() -> bool,
) -> Vec<FeedRead> {
    let until = Instant::now() + poll.wait;
    let mut groups: Vec<_> = poll.cursors.iter().map(|cursor| routes.group(cursor.group)).collect();
    if poll.keys {
        groups = join_all(groups.into_iter().map(unless_deposed)).await;
    }
    loop {
        let mut grown = pin!(space.readers.notified());
        grown.as_mut().enable();
        let mut bytes_left = PAGES_BYTES_MAX;
        let reads = groups.iter().zip(&poll.cursors).map(|(group, cursor)| match group {
            Some(group) => group.read_feed(*cursor, poll.keys, &mut bytes_left),
            None => FeedRead::NotLeader(None),
        });
        let reads: Vec<FeedRead> = reads.collect();
        let has_event = reads.iter().any(|read| read.is_event(poll.keys));
        if has_event || Instant::now() >= until || !is_awaited() {
            return reads;
        }
        let _ = timeout_at(until, grown).await; // either way the feeds are read again
    }
}

/// An empty page tells a tracking client that its cache is valid, so a leader that may have been
/// deposed must not send one. A parked (quiesced) leader wakes by itself when it loses its
/// majority.
async fn unless_deposed(group: Option<Arc<Group>>) -> Option<Arc<Group>> {
    let group = group?;
    if !group.leads() || group.raft.is_parked() {
        return Some(group);
    }
    let leads = matches!(timeout(CONFIRM_WAIT_MAX, group.barrier()).await, Ok(Ok(_)));
    leads.then_some(group)
}

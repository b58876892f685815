//! The task that follows one channel space for this node's clients.
//!
//! It has at most one poll in flight to each node. A *long* poll waits for an event, and is
//! abandoned when something else must be asked. A *prompt* poll is answered at once: it completes a
//! round, or carries subscriptions, and is never abandoned. Nodes that lead no group are polled
//! too, because that keeps their counts of subscribers current.

use super::answer;
use super::positions::Positions;
use crate::router::{RoutingTable, Target};
use crate::server::{Demand, Progress, Space, space_of};
use flotilla_group::messages::feed::{
    FeedCursor, FeedPage, POLL_WAIT_MAX, Poll, Polled, SubscriptionCount,
};
use flotilla_net::transport::{Class, kinds};
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::{GroupId, Role};
use futures::future::{AbortHandle, Abortable, BoxFuture};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How often leaders are looked up while polls wait, and the pause after a failed poll.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a poll for changed keys waits: expiry is noticed only when a feed is read.
const KEYS_WAIT: Duration = Duration::from_millis(250);
/// Rounds do not wait for a node whose answer is this late.
const OVERDUE_AFTER: Duration = Duration::from_secs(1);
/// A poll fails when its answer is this late.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(20);
/// The task outlives its last user by this long, because many clients subscribe again and again.
const LINGER: Duration = Duration::from_secs(10);
/// Bytes of unsent changes of subscriptions for one node, above which all are sent instead.
const CHANGES_BYTES_MAX: usize = 1 << 20;

/// A poll in flight.
struct Flight {
    serial: u64,
    /// The round that its answer completes, if it is a prompt poll.
    round: Option<u64>,
    keys: bool,
    cursors: Vec<FeedCursor>,
    overdue_at: Instant,
    abort: AbortHandle,
}

/// The polls to one node.
#[derive(Default)]
struct Link {
    flight: Option<Flight>,
    /// The newest round that the node has completed.
    round: u64,
    /// The subscription changes not yet sent to the node, in order; `None` if it needs the full
    /// set.
    changes: Option<Vec<SubscriptionCount>>,
    changes_bytes: usize,
    /// When to retry, if the last poll failed.
    retry_at: Option<Instant>,
}

impl Link {
    fn note_changes(&mut self, changes: &[SubscriptionCount]) {
        let Some(unsent) = &mut self.changes else { return };
        let bytes = changes.iter().map(|change| change.name.len() + size_of_val(change));
        self.changes_bytes += bytes.sum::<usize>();
        match self.changes_bytes <= CHANGES_BYTES_MAX {
            true => unsent.extend_from_slice(changes),
            false => self.changes = None,
        }
    }

    /// Whether the next poll must be a prompt one.
    fn is_behind(&self, round: u64) -> bool {
        self.round < round || self.changes.as_ref().is_none_or(|unsent| !unsent.is_empty())
    }

    fn is_responsive(&self, now: Instant) -> bool {
        self.retry_at.is_none() && self.flight.as_ref().is_none_or(|poll| now < poll.overdue_at)
    }
}

impl Drop for Flight {
    fn drop(&mut self) {
        self.abort.abort();
    }
}

/// The node that was polled, the poll's serial, and the answer unless the poll failed.
type Answer = (String, u64, Option<Polled>);

struct Follower {
    routes: Arc<RoutingTable>,
    space: Arc<Space>,
    instance: u64,
    serial: u64,
    map: Option<Arc<ClusterMap>>,
    positions: Positions,
    links: BTreeMap<String, Link>,
    answers: FuturesUnordered<Abortable<BoxFuture<'static, Answer>>>,
}

/// Follows the space until it has been unused for [`LINGER`].
pub(in crate::router) async fn follow(routes: Arc<RoutingTable>, space: Arc<Space>) {
    let mut follower = Follower {
        routes,
        space: space.clone(),
        instance: rand::random(),
        serial: 0,
        map: None,
        positions: Positions::default(),
        links: BTreeMap::new(),
        answers: FuturesUnordered::new(),
    };
    let mut used = Instant::now();
    let mut had_keys = false;
    loop {
        let (demand, now) = (space.take_demand(), Instant::now());
        if demand.is_used {
            used = now;
        } else if now >= used + LINGER && space.retire_follower() {
            return;
        }
        // Polls that track no keys wait so long that a lack of responses is no sign of failure.
        if follower.positions.take_silence(now) && had_keys {
            space.invalidate(None);
        }
        had_keys = demand.keys;
        follower.step(&demand, now);
        let check = now + CHECK_INTERVAL;
        let wake = follower.positions.next_retry().map_or(check, |retry| retry.min(check));
        tokio::select! {
            biased;
            Some(answer) = follower.answers.next() => {
                if let Ok(answer) = answer
                    && follower.take(answer)
                {
                    tokio::task::yield_now().await; // subscribers write before they get more
                }
            }
            () = space.demanded() => {}
            () = tokio::time::sleep_until(wake) => {}
        }
    }
}

impl Follower {
    /// Starts the polls that are due, and reports the progress.
    fn step(&mut self, demand: &Demand, now: Instant) {
        self.links.values_mut().for_each(|link| link.note_changes(&demand.changes));
        let Some(map) = self.routes.map() else { return };
        if self.map.as_ref().is_none_or(|known| !Arc::ptr_eq(known, &map)) {
            self.follow_map(&map, now);
        }
        let routes = &self.routes;
        let mut wanted =
            self.positions.by_leader(now, |group| match routes.leader(&map, group, None) {
                Target::Local(_) => Some(routes.node.clone()),
                Target::Node(node) => Some(node),
                Target::Unknown => None,
            });
        let mut links = std::mem::take(&mut self.links);
        let mut round = demand.round;
        for (node, link) in &mut links {
            self.poll(node, link, wanted.remove(node).unwrap_or_default(), demand, now);
            match link.is_responsive(now) {
                true => round = round.min(link.round),
                false => self.positions.distrust(node),
            }
        }
        self.links = links;
        wanted.keys().for_each(|unknown| self.positions.distrust(unknown));
        self.space.report(Progress { round, is_positioned: self.positions.is_positioned() });
    }

    fn follow_map(&mut self, map: &Arc<ClusterMap>, now: Instant) {
        let namespaces = map.served_namespaces().filter(|info| space_of(info) == self.space.id);
        let namespaces: Vec<_> = namespaces.map(|info| info.id).collect();
        let groups = map.groups.iter().filter(|group| namespaces.contains(&group.namespace));
        let groups: BTreeSet<GroupId> = groups.map(|group| group.id).collect();
        if self.positions.set_groups(&groups, now) {
            self.space.invalidate(None);
        }
        // A dropped namespace gets no more messages.
        if self.positions.is_empty() {
            self.space.close_subscribers();
        }
        let nodes: BTreeSet<&String> =
            map.nodes.iter().map(|node| &node.name).chain([&self.routes.node]).collect();
        self.links.retain(|node, _| nodes.contains(node));
        for node in nodes {
            self.links.entry(node.clone()).or_default();
        }
        self.map = Some(map.clone());
    }

    /// Polls a node for these cursors, unless its poll in flight already covers them.
    fn poll(
        &mut self,
        node: &str,
        link: &mut Link,
        mut cursors: Vec<FeedCursor>,
        demand: &Demand,
        now: Instant,
    ) {
        let is_new = |cursor: &FeedCursor| cursor.index.is_none();
        let is_prompt = link.is_behind(demand.round) || cursors.iter().any(is_new);
        let suffices = |flight: &Flight| {
            let same = || {
                let asked = |cursor| flight.cursors.contains(cursor);
                flight.cursors.len() == cursors.len() && cursors.iter().all(asked)
            };
            let is_overdue = now >= flight.overdue_at;
            flight.round.is_some()
                || is_overdue
                || (!is_prompt && flight.keys == demand.keys && same())
        };
        if link.flight.as_ref().is_some_and(suffices) || link.retry_at.is_some_and(|at| now < at) {
            return;
        }
        self.serial += 1;
        // The size limit of an answer favours the first groups, so they take turns.
        let turn = self.serial as usize % cursors.len().max(1);
        cursors.rotate_left(turn);
        let wait = match is_prompt {
            true => Duration::ZERO,
            false if demand.keys && !cursors.is_empty() => KEYS_WAIT,
            false => POLL_WAIT_MAX,
        };
        let is_local = node == self.routes.node;
        // A node that has failed gets the subscriptions once it has answered again.
        let changes = if link.retry_at.is_none() {
            link.changes.replace(Vec::new())
        } else {
            Some(Vec::new())
        };
        link.changes_bytes = 0;
        let poll = Poll {
            space: self.space.id,
            instance: self.instance,
            serial: self.serial,
            replaces: changes.is_none(),
            subscriptions: match is_local {
                true => Vec::new(),
                false => changes.unwrap_or_else(|| self.space.subscriptions()),
            },
            wait,
            keys: demand.keys,
            cursors: cursors.clone(),
        };
        let (abort, registration) = AbortHandle::new_pair();
        link.flight = Some(Flight {
            serial: self.serial,
            round: is_prompt.then_some(demand.round),
            keys: demand.keys,
            cursors,
            overdue_at: now + wait + OVERDUE_AFTER,
            abort,
        });
        self.answers.push(Abortable::new(self.send(node.to_owned(), poll), registration));
    }

    fn send(&self, node: String, poll: Poll) -> BoxFuture<'static, Answer> {
        let (routes, space) = (self.routes.clone(), self.space.clone());
        let polled = async move {
            if node == routes.node {
                let reads = answer(&routes, &space, &poll, || true).await;
                return (node, poll.serial, Some(Polled { has_subscriptions: true, reads }));
            }
            let Some(client) = routes.client(Role::Node, &node) else {
                return (node, poll.serial, None);
            };
            let deadline = poll.wait + ANSWER_WAIT_MAX;
            let called = client.call(Class::Wait, kinds::FEED_POLL, poll.encode(), deadline).await;
            (node, poll.serial, called.ok().and_then(|bytes| Polled::decode(&bytes).ok()))
        };
        polled.boxed()
    }

    /// Handles the response to a poll. Returns whether it had messages or keys.
    fn take(&mut self, (node, serial, polled): Answer) -> bool {
        let now = Instant::now();
        let Some(link) = self.links.get_mut(&node) else { return false };
        let Some(flight) = link.flight.take_if(|flight| flight.serial == serial) else {
            return false;
        };
        let Some(polled) = polled.filter(|polled| polled.reads.len() == flight.cursors.len())
        else {
            (link.changes, link.retry_at) = (None, Some(now + CHECK_INTERVAL));
            return false;
        };
        link.retry_at = None;
        if !polled.has_subscriptions {
            link.changes = None;
        }
        let (mut is_complete, mut has_events) = (polled.has_subscriptions, false);
        for (asked, read) in flight.cursors.iter().zip(polled.reads) {
            if let Some(page) = self.positions.accept(*asked, read, now) {
                is_complete &= !page.more;
                has_events |= !page.messages.is_empty() || !page.keys.is_empty();
                deliver(&self.space, asked.group, &page);
            }
        }
        if let Some(round) = flight.round.filter(|_| is_complete) {
            link.round = round;
        }
        has_events
    }
}

fn deliver(space: &Space, group: GroupId, page: &FeedPage) {
    if page.gap {
        tracing::warn!(%group, "this node has missed messages: disconnecting its subscribers");
        space.close_subscribers();
    }
    page.messages.iter().for_each(|message| space.deliver(message));
    space.invalidate((!page.keys_lost).then_some(&page.keys));
}

//! A channel space on one node: its subscriptions, its tracked keys, and the handshake with the
//! task that follows the feeds of its groups (the *follower*).
//!
//! Connections ask for a *round* and wait for it. A round is complete when every reachable node has
//! answered a poll that began after the request. So the messages that were acknowledged before it
//! are in the mailboxes, and every reachable node counts this node's current subscriptions.
//!
//! The confirmation of `SUBSCRIBE` therefore costs a round trip to every node. It waits at most 1 s
//! for one that does not answer, and not at all once the client sends another command.
//!
//! * A subscription takes effect when the node reads the command, before it is confirmed. It may
//!   also get a message that was acknowledged just before and was still on its way to this node.
//! * A node's first subscription, or its first after 10 s without any, takes effect only after one
//!   round trip to the leaders. Wait for the confirmation where that matters.
//! * In a subscriber's connection, the reply to `PING` follows the messages that were acknowledged
//!   before it, as long as their leaders can be reached and the client sends nothing else
//!   meanwhile.

use super::directory::Directory;
use super::mailbox::Push;
use super::tracking::Tracking;
use crate::server::clients::ClientRecord;
use bytes::Bytes;
use flotilla_group::messages::feed::{Poll, SpaceId, SubscriptionCount, SubscriptionKind};
use flotilla_model::{Audience, Message, MessageKind};
use flotilla_protocol::command::{glob_matches, glob_steps};
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::NamespaceInfo;
use flotilla_topology::database::database_number;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};

/// Bytes of the distinct channels and patterns of one space on one node, so that all fit one poll.
const NAMES_BYTES_MAX: usize = 32 << 20;
/// The bytes charged per name in addition to its length.
const NAME_OVERHEAD_BYTES: usize = 32;
/// Steps of pattern matching, at worst, that counting the receivers of one message may take: it
/// runs in a group's evaluator. Patterns beyond that are not counted.
const COUNT_STEPS_MAX: usize = 32 << 20;
/// How long a connection waits for a round.
const ROUND_WAIT_MAX: Duration = Duration::from_secs(5);

/// The channel space of a namespace.
pub fn space_of(namespace: &NamespaceInfo) -> SpaceId {
    match database_number(&namespace.spec.name) {
        Some(_) => SpaceId::Databases,
        None => SpaceId::Named(namespace.id.0),
    }
}

/// The channel spaces of a node.
#[derive(Debug, Default)]
pub struct Hub {
    spaces: Mutex<BTreeMap<SpaceId, Arc<Space>>>,
}

impl Hub {
    /// The space with this id, which is created if need be.
    pub fn space(&self, id: SpaceId) -> Arc<Space> {
        self.spaces.lock().entry(id).or_insert_with(|| Arc::new(Space::new(id))).clone()
    }

    pub(crate) fn spaces(&self) -> Vec<Arc<Space>> {
        self.spaces.lock().values().cloned().collect()
    }

    /// Removes the subscriptions of silent nodes, and unused spaces.
    pub fn trim(&self, now: Instant) {
        self.spaces.lock().retain(|_, space| {
            let mut state = space.state.lock();
            state.directory.expire(now);
            Arc::strong_count(space) > 1 || !state.directory.is_empty()
        });
    }

    /// The fields of an INFO section that describe this node's subscribers and tracking clients.
    pub fn info(&self, section: &str) -> Vec<(String, String)> {
        let spaces = self.spaces();
        let field = |name: &str, count: fn(&Space) -> usize| {
            (name.to_owned(), spaces.iter().map(|space| count(space)).sum::<usize>().to_string())
        };
        match section {
            "clients" => vec![
                field("pubsub_clients", |space| space.state.lock().subscribers),
                field("tracking_clients", |space| space.tracking().clients()),
            ],
            "stats" => vec![
                field("pubsub_channels", |space| space.state.lock().names[0].len()),
                field("pubsub_patterns", |space| space.state.lock().names[1].len()),
                field("pubsubshard_channels", |space| space.state.lock().names[2].len()),
                field("tracking_total_keys", |space| space.tracking().keys()),
                field("tracking_total_items", |space| space.tracking().items()),
                field("tracking_total_prefixes", |space| space.tracking().prefixes()),
            ],
            _ => Vec::new(),
        }
    }
}

/// The connections' current requirements on the follower task.
#[derive(Debug, PartialEq, Eq)]
pub struct Demand {
    /// The newest round that was asked for.
    pub round: u64,
    /// Whether any connection uses the space.
    pub is_used: bool,
    /// Whether changed keys are needed.
    pub keys: bool,
    /// The subscriptions that have changed since the last call.
    pub changes: Vec<SubscriptionCount>,
}

/// The follower task's progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// The newest complete round.
    pub round: u64,
    /// Whether the follower has a position in every group, so that it misses no message from now
    /// on.
    pub is_positioned: bool,
}

type Subscribers = BTreeMap<u64, Arc<ClientRecord>>;

#[derive(Debug, Default)]
struct State {
    /// This node's subscribers by name, for each kind of subscription.
    names: [HashMap<Bytes, Subscribers>; 3],
    names_bytes: usize,
    /// The patterns among the names; `None` after a change.
    patterns: Option<Arc<[Bytes]>>,
    subscribers: usize,
    changed: HashSet<(SubscriptionKind, Bytes)>,
    directory: Directory,
    /// Connections that need the follower, and those of them that need changed keys.
    users: usize,
    key_users: usize,
    is_followed: bool,
    round: u64,
}

impl State {
    fn patterns(&mut self) -> Arc<[Bytes]> {
        let names = &self.names[SubscriptionKind::Pattern as usize];
        self.patterns.get_or_insert_with(|| names.keys().cloned().collect()).clone()
    }

    fn note_change(&mut self, kind: SubscriptionKind, name: &Bytes) {
        self.changed.insert((kind, name.clone()));
        self.patterns.take_if(|_| kind == SubscriptionKind::Pattern);
    }
}

/// One channel space on this node.
#[derive(Debug)]
pub struct Space {
    /// Identifies the space across nodes.
    pub id: SpaceId,
    /// Notified when a local group's feed has grown, or a poll has been superseded.
    pub readers: Arc<Notify>,
    state: Mutex<State>,
    tracking: Mutex<Tracking>,
    demanded: Notify,
    progress: watch::Sender<Progress>,
}

/// Keeps the follower of a space running.
#[derive(Debug)]
pub(super) struct Interest {
    pub(super) space: Arc<Space>,
    keys: bool,
}

impl Drop for Interest {
    fn drop(&mut self) {
        let mut state = self.space.state.lock();
        state.users -= 1;
        state.key_users -= usize::from(self.keys);
    }
}

/// Methods for connections.
impl Space {
    fn new(id: SpaceId) -> Space {
        Space {
            id,
            readers: Arc::default(),
            state: Mutex::default(),
            tracking: Mutex::default(),
            demanded: Notify::new(),
            progress: watch::Sender::default(),
        }
    }

    /// A space that no group feeds, so its rounds are complete at once. Its owner delivers the
    /// messages, and calls [`Space::take_demand`] regularly.
    pub(in crate::server) fn detached() -> Space {
        let space = Space::new(SpaceId::Databases);
        space.state.lock().is_followed = true;
        space.report(Progress { round: u64::MAX, is_positioned: true });
        space
    }

    /// Registers a user of the space. True if the caller must start the follower.
    pub(super) fn join(self: &Arc<Self>, keys: bool) -> (Interest, bool) {
        let mut state = self.state.lock();
        state.users += 1;
        state.key_users += usize::from(keys);
        let was_followed = std::mem::replace(&mut state.is_followed, true);
        (Interest { space: self.clone(), keys }, !was_followed)
    }

    /// Asks for a round without waiting for it, and returns its number.
    pub(super) fn request_round(&self) -> u64 {
        let mut state = self.state.lock();
        state.round += 1;
        self.demanded.notify_one();
        state.round
    }

    /// Waits for a round. False if some group has no known position after [`ROUND_WAIT_MAX`].
    pub(super) async fn round(&self) -> bool {
        let (round, mut progress) = (self.request_round(), self.progress.subscribe());
        let done = progress.wait_for(|progress| progress.is_positioned && progress.round >= round);
        let is_done = tokio::time::timeout(ROUND_WAIT_MAX, done).await.is_ok();
        is_done || self.is_positioned()
    }

    pub(super) fn is_positioned(&self) -> bool {
        self.progress.borrow().is_positioned
    }

    /// Adds a subscription that the client does not have yet.
    pub(super) fn subscribe(
        &self,
        kind: SubscriptionKind,
        name: &Bytes,
        client: &Arc<ClientRecord>,
    ) -> Result<(), Reply> {
        let mut state = self.state.lock();
        if !state.names[kind as usize].contains_key(name) {
            let bytes = state.names_bytes + name.len() + NAME_OVERHEAD_BYTES;
            if bytes > NAMES_BYTES_MAX {
                return Err(Reply::error(format!(
                    "ERR the channels and patterns of this node's subscribers have reached \
                     {NAMES_BYTES_MAX} bytes: connect to another node"
                )));
            }
            state.names_bytes = bytes;
            state.directory.patterns.add(kind, name);
        }
        let clients = state.names[kind as usize].entry(name.clone()).or_default();
        clients.insert(client.id, client.clone());
        state.note_change(kind, name);
        Ok(())
    }

    pub(super) fn unsubscribe(&self, kind: SubscriptionKind, name: &Bytes, client: u64) {
        let mut state = self.state.lock();
        let Some(clients) = state.names[kind as usize].get_mut(name) else { return };
        clients.remove(&client);
        if clients.is_empty() {
            state.names[kind as usize].remove(name);
            state.directory.patterns.remove(kind, name);
            state.names_bytes -= name.len() + NAME_OVERHEAD_BYTES;
        }
        state.note_change(kind, name);
    }

    /// Records that a connection gained its first subscription or lost its last.
    pub(super) fn count_subscriber(&self, begins: bool) {
        let mut state = self.state.lock();
        state.subscribers = if begins { state.subscribers + 1 } else { state.subscribers - 1 };
    }

    pub(super) fn tracking(&self) -> MutexGuard<'_, Tracking> {
        self.tracking.lock()
    }

    /// The distinct subscribed names of this node, and of the others if `everywhere`.
    pub(in crate::server) fn names(&self, kind: SubscriptionKind, everywhere: bool) -> Vec<Bytes> {
        let state = self.state.lock();
        let others = state.directory.counts().filter(|_| everywhere);
        let others = others.flat_map(|counts| counts[kind as usize].keys());
        let names: BTreeSet<&Bytes> = state.names[kind as usize].keys().chain(others).collect();
        names.into_iter().cloned().collect()
    }

    /// The number of distinct patterns of this node, and of the others if `everywhere`.
    pub(in crate::server) fn pattern_count(&self, everywhere: bool) -> usize {
        let state = self.state.lock();
        match everywhere {
            true => state.directory.patterns.count(),
            false => state.names[SubscriptionKind::Pattern as usize].len(),
        }
    }

    /// This node's connections that have subscribed to a channel by its name.
    pub(in crate::server) fn subscribers(&self, channel: &str) -> Vec<Arc<ClientRecord>> {
        let state = self.state.lock();
        let clients = state.names[SubscriptionKind::Channel as usize].get(channel.as_bytes());
        clients.into_iter().flat_map(Subscribers::values).cloned().collect()
    }

    /// The subscribers of one name on this node, and on the others if `everywhere`.
    pub(in crate::server) fn count(
        &self,
        kind: SubscriptionKind,
        name: &[u8],
        everywhere: bool,
    ) -> usize {
        let state = self.state.lock();
        let others = state.directory.counts().filter(|_| everywhere);
        let others: u32 = others.filter_map(|counts| counts[kind as usize].get(name)).sum();
        state.names[kind as usize].get(name).map_or(0, Subscribers::len) + others as usize
    }
}

/// Methods for the follower task and for other nodes' polls.
impl Space {
    /// Completes when a round has been asked for since the last call.
    pub async fn demanded(&self) {
        self.demanded.notified().await;
    }

    /// Returns the current demand, and clears the list of changed subscriptions.
    pub fn take_demand(&self) -> Demand {
        let mut state = self.state.lock();
        let changed = std::mem::take(&mut state.changed).into_iter();
        let changes = changed.map(|(kind, name)| {
            let clients = state.names[kind as usize].get(&name).map_or(0, Subscribers::len);
            SubscriptionCount { kind, name, clients: clients as u32 }
        });
        let (is_used, keys) = (state.users > 0, state.key_users > 0);
        Demand { round: state.round, is_used, keys, changes: changes.collect() }
    }

    /// All subscriptions of this node.
    pub fn subscriptions(&self) -> Vec<SubscriptionCount> {
        let state = self.state.lock();
        let of_kind = |kind: SubscriptionKind| {
            state.names[kind as usize].iter().map(move |(name, clients)| SubscriptionCount {
                kind,
                name: name.clone(),
                clients: clients.len() as u32,
            })
        };
        SubscriptionKind::ALL.into_iter().flat_map(of_kind).collect()
    }

    /// Releases the connections that wait for this progress.
    pub fn report(&self, progress: Progress) {
        self.progress.send_if_modified(|known| std::mem::replace(known, progress) != progress);
    }

    /// Lets the follower end, unless a connection needs it. True if it must end.
    pub fn retire_follower(&self) -> bool {
        let mut state = self.state.lock();
        if state.users == 0 {
            state.is_followed = false;
            self.report(Progress::default());
        }
        state.users == 0
    }

    /// Queues a message for this node's subscribers.
    pub fn deliver(&self, message: &Message) {
        self.deliver_to(message.kind, &message.channel, &message.payload, |_| true);
    }

    /// Queues a message for those of its subscribers that `receives` accepts.
    pub(in crate::server) fn deliver_to(
        &self,
        kind: MessageKind,
        channel: &Bytes,
        payload: &Bytes,
        receives: impl Fn(&ClientRecord) -> bool,
    ) {
        let send = |clients: &Subscribers, word: &'static str, pattern: Option<&Bytes>| {
            let parts = pattern.into_iter().chain([channel, payload]).cloned().map(Reply::Bulk);
            let frame = std::iter::once(Reply::bulk(word)).chain(parts).collect();
            let push = Push::Frame(Arc::new(Reply::Push(frame)));
            let receivers = clients.values().filter(|client| receives(client));
            receivers.for_each(|client| client.mailbox.push(push.clone()));
        };
        let mut state = self.state.lock();
        let [channels, _, shards] = &state.names;
        if kind == MessageKind::Shard {
            shards.get(channel).inspect(|clients| send(clients, "smessage", None));
            return;
        }
        channels.get(channel).inspect(|clients| send(clients, "message", None));
        // Matching can be slow, and a group's leader needs the lock to count receivers.
        let patterns = state.patterns();
        drop(state);
        for pattern in patterns.iter().filter(|pattern| glob_matches(pattern, channel, false)) {
            let state = self.state.lock();
            let clients = state.names[SubscriptionKind::Pattern as usize].get(pattern);
            clients.inspect(|clients| send(clients, "pmessage", Some(pattern)));
        }
    }

    /// Disconnects all subscribers, because messages may have been lost.
    pub fn close_subscribers(&self) {
        let state = self.state.lock();
        let clients = state.names.iter().flat_map(HashMap::values).flat_map(Subscribers::values);
        clients.for_each(|client| client.mailbox.close_at_gap());
    }

    /// Sends invalidations for these keys; `None` stands for all keys.
    pub fn invalidate(&self, keys: Option<&[Bytes]>) {
        match keys {
            Some([]) => {}
            Some(keys) => self.tracking().invalidate(keys),
            None => self.tracking().invalidate_all(),
        }
    }

    /// Takes the subscriptions out of a poll of `node`, and ends that node's earlier poll. False if
    /// the node must send all its subscriptions.
    pub fn admit_poll(&self, node: &str, poll: &mut Poll) -> bool {
        let is_complete = self.state.lock().directory.update(node, poll, Instant::now());
        self.readers.notify_waiters();
        is_complete
    }

    /// Whether `node` still waits for the answer to this poll.
    pub fn is_awaited(&self, node: &str, poll: &Poll) -> bool {
        self.state.lock().directory.is_newest(node, poll)
    }
}

impl Audience for Space {
    fn direct_receivers(&self, kind: MessageKind, channel: &[u8]) -> usize {
        let is_shard = kind == MessageKind::Shard;
        let kind = if is_shard { SubscriptionKind::Shard } else { SubscriptionKind::Channel };
        self.count(kind, channel, true)
    }

    fn receivers(&self, kind: MessageKind, channel: &[u8]) -> usize {
        if kind == MessageKind::Shard {
            return self.count(SubscriptionKind::Shard, channel, true);
        }
        let direct = self.count(SubscriptionKind::Channel, channel, true);
        let (state, patterns) = (self.state.lock(), SubscriptionKind::Pattern as usize);
        let own = state.names[patterns].iter().map(|(name, clients)| (name, clients.len()));
        let others = state.directory.counts().flat_map(|counts| &counts[patterns]);
        let all = own.chain(others.map(|(name, clients)| (name, *clients as usize)));
        let mut steps_left = COUNT_STEPS_MAX;
        let matching = all.filter(|(pattern, _)| {
            let left = steps_left.checked_sub(glob_steps(pattern, channel.len()));
            steps_left = left.unwrap_or(steps_left);
            left.is_some() && glob_matches(pattern, channel, false)
        });
        direct + matching.map(|(_, clients)| clients).sum::<usize>()
    }
}

//! One connection's push state: its subscriptions, tracking and MONITOR. Dropping it ends them all.

use super::mailbox::Push;
use super::space::{Interest, Space};
use super::tracking::Tracker;
use super::tracking_options::TrackingOptions;
use crate::server::clients::ClientRecord;
use crate::server::listener::Shared;
use crate::server::memory::Charge;
use crate::users::Account;
use bytes::Bytes;
use flotilla_eval::CHANNEL_BYTES_MAX;
use flotilla_group::messages::feed::SubscriptionKind;
use flotilla_protocol::command::{Command, Family, Flags};
use flotilla_protocol::resp::{Protocol, Reply};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Longest pattern. Matching one costs up to its length times the channel's.
const PATTERN_BYTES_MAX: usize = 1024;
/// The approximate memory of a subscription, excluding its name.
const SUBSCRIPTION_OVERHEAD_BYTES: usize = 384;
/// The channel on which a RESP2 connection gets redirected invalidations.
const INVALIDATIONS_CHANNEL: &str = "__redis__:invalidate";

struct Tracked {
    options: TrackingOptions,
    interest: Interest,
}

pub(in crate::server) struct Pushes {
    shared: Arc<Shared>,
    record: Arc<ClientRecord>,
    /// Held from before the first subscription until after the last.
    interest: Option<Interest>,
    names: [BTreeSet<Bytes>; 3],
    names_bytes: usize,
    charge: Charge,
    tracked: Option<Tracked>,
    is_monitor: bool,
    /// The previous command was CLIENT CACHING.
    pub(in crate::server) caching: bool,
    /// The connection tracks keys, and has written since its last [`Pushes::round`].
    pub(in crate::server) wrote: bool,
    /// Other nodes may not count its latest subscriptions yet.
    pub(in crate::server) is_unannounced: bool,
    /// The user and the namespace for which its rights were last checked.
    pub(in crate::server) checked: Option<(Arc<Account>, String)>,
}

/// The reply to subscribing to, or unsubscribing from, one name.
pub(in crate::server) fn confirmation(word: &'static str, name: Reply, count: usize) -> Reply {
    Reply::Push(vec![Reply::bulk(word), name, Reply::Int(count as i64)])
}

fn no_leader() -> Reply {
    Reply::error("TRYAGAIN a group of this namespace has no leader: try again")
}

impl Pushes {
    pub(in crate::server) fn new(shared: Arc<Shared>, record: Arc<ClientRecord>) -> Pushes {
        shared.monitors.users_watched.call_once(|| super::access::watch_users(&shared));
        Pushes {
            charge: Charge::new(shared.budget.clone()),
            shared,
            record,
            interest: None,
            names: Default::default(),
            names_bytes: 0,
            tracked: None,
            is_monitor: false,
            caching: false,
            wrote: false,
            is_unannounced: false,
            checked: None,
        }
    }

    /// Takes the pushes that wait for a connection, in the form that its protocol needs.
    pub(in crate::server) fn take(
        record: &ClientRecord,
        protocol: Protocol,
    ) -> impl Iterator<Item = Reply> + use<> {
        let is_subscriber = record.mailbox.summary().is_subscriber();
        record.mailbox.take().into_iter().filter_map(move |push| match push {
            Push::Frame(frame) => Some(Arc::unwrap_or_clone(frame)),
            Push::Invalidate { keys, redirected } => {
                let keys = keys.map_or(Reply::Null, Reply::bulks);
                if protocol == Protocol::Resp3 {
                    return Some(Reply::Push(vec![Reply::bulk("invalidate"), keys]));
                }
                let frame = vec![Reply::bulk("message"), Reply::bulk(INVALIDATIONS_CHANNEL), keys];
                (redirected && is_subscriber).then_some(Reply::Push(frame))
            }
        })
    }

    /// The space of its subscriptions and its tracked keys, if it has either.
    pub(in crate::server) fn space(&self) -> Option<&Arc<Space>> {
        let tracked = self.tracked.as_ref().map(|tracked| &tracked.interest);
        self.interest.as_ref().or(tracked).map(|interest| &interest.space)
    }

    pub(in crate::server) fn is_subscriber(&self) -> bool {
        self.names.iter().any(|names| !names.is_empty())
    }

    pub(in crate::server) fn is_monitor(&self) -> bool {
        self.is_monitor
    }

    /// Releases the space if there is no subscription. True if nothing is left to push.
    pub(in crate::server) fn release_if_unused(&mut self) -> bool {
        if !self.is_subscriber() {
            self.interest = None;
        }
        self.space().is_none() && !self.is_monitor
    }

    /// Waits until the pushes for all previously acknowledged commands are in the mailbox, and
    /// other nodes know of the subscriptions.
    pub(in crate::server) async fn round(&mut self) {
        self.wrote = false;
        if let Some(space) = self.space() {
            space.round().await;
        }
    }

    /// Makes the node follow a channel space, and waits until it can miss no further event.
    async fn join(&self, space: Arc<Space>, keys: bool) -> Result<Interest, Reply> {
        let interest = self.interest_in(&space, keys);
        space.round().await.then_some(interest).ok_or_else(no_leader)
    }

    fn interest_in(&self, space: &Arc<Space>, keys: bool) -> Interest {
        let (interest, starts) = space.join(keys);
        if starts {
            self.shared.backend.follow(space.clone());
        }
        interest
    }

    /// Allows [`Pushes::subscribe`] at once. Confirm only after [`Pushes::await_position`].
    pub(in crate::server) fn enter(&mut self, space: Arc<Space>) {
        self.interest = Some(self.interest_in(&space, false));
    }

    /// Waits until the node misses no message of the space. If that fails, no subscription has been
    /// confirmed yet, and all are removed.
    pub(in crate::server) async fn await_position(&mut self) -> Result<(), Reply> {
        let Some(space) = self.space().cloned() else { return Ok(()) };
        if space.is_positioned() || space.round().await {
            return Ok(());
        }
        self.unsubscribe_all();
        Err(no_leader())
    }

    /// As [`Pushes::enter`] and [`Pushes::await_position`], for a transaction.
    pub(in crate::server) async fn prepare(&mut self, space: Arc<Space>) -> Result<(), Reply> {
        self.interest = Some(self.join(space, false).await?);
        Ok(())
    }

    /// The number that confirmations report: shard channels are counted apart.
    pub(in crate::server) fn count(&self, kind: SubscriptionKind) -> usize {
        let [channels, patterns, shards] = &self.names;
        if kind == SubscriptionKind::Shard { shards.len() } else { channels.len() + patterns.len() }
    }

    pub(in crate::server) fn names(&self, kind: SubscriptionKind) -> Vec<Bytes> {
        self.names[kind as usize].iter().cloned().collect()
    }

    pub(in crate::server) fn subscribe(
        &mut self,
        kind: SubscriptionKind,
        name: &[u8],
    ) -> Result<(), Reply> {
        let space = self.interest.as_ref().map(|interest| interest.space.clone());
        let space = space.ok_or_else(|| Reply::error("ERR the channels are not available"))?;
        let (what, max) = match kind {
            SubscriptionKind::Pattern => ("pattern", PATTERN_BYTES_MAX),
            _ => ("channel name", CHANNEL_BYTES_MAX),
        };
        if name.len() > max {
            return Err(Reply::error(format!("ERR a {what} may have at most {max} bytes")));
        }
        if self.names[kind as usize].contains(name) {
            return Ok(());
        }
        let bytes = self.names_bytes + name.len() + SUBSCRIPTION_OVERHEAD_BYTES;
        if !self.charge.set(bytes) {
            return Err(Reply::error(
                "ERR not subscribed: this node's clients together have reached clients_memory_max",
            ));
        }
        // A copy: a slice would keep the whole input buffer alive.
        let name = Bytes::copy_from_slice(name);
        space.subscribe(kind, &name, &self.record)?;
        if !self.is_subscriber() {
            space.count_subscriber(true);
        }
        self.names[kind as usize].insert(name);
        self.set_names_bytes(bytes);
        Ok(())
    }

    pub(in crate::server) fn unsubscribe(&mut self, kind: SubscriptionKind, name: &[u8]) {
        let (Some(interest), Some(name)) = (&self.interest, self.names[kind as usize].take(name))
        else {
            return;
        };
        interest.space.unsubscribe(kind, &name, self.record.id);
        if !self.is_subscriber() {
            interest.space.count_subscriber(false);
        }
        self.set_names_bytes(self.names_bytes - name.len() - SUBSCRIPTION_OVERHEAD_BYTES);
    }

    pub(in crate::server) fn unsubscribe_all(&mut self) {
        for kind in SubscriptionKind::ALL {
            self.names(kind).iter().for_each(|name| self.unsubscribe(kind, name));
        }
    }

    fn set_names_bytes(&mut self, bytes: usize) {
        self.names_bytes = bytes;
        self.charge.force(bytes);
        let counts = self.names.each_ref().map(BTreeSet::len);
        self.record.mailbox.update_summary(|summary| summary.subscriptions = counts);
    }

    pub(in crate::server) fn set_monitor(&mut self, is_monitor: bool) {
        self.is_monitor = is_monitor;
        self.shared.monitors.set(&self.record, is_monitor);
        self.record.mailbox.update_summary(|summary| summary.monitor = is_monitor);
    }

    pub(in crate::server) fn tracking(&self) -> Option<&TrackingOptions> {
        self.tracked.as_ref().map(|tracked| &tracked.options)
    }

    /// Turns tracking on, or changes its options.
    pub(in crate::server) async fn track(
        &mut self,
        space: Arc<Space>,
        options: TrackingOptions,
    ) -> Result<(), Reply> {
        let interest = self.join(space, true).await?;
        let target = |id| self.shared.clients.find(id).as_ref().map(Arc::downgrade);
        interest.space.tracking().enable(Tracker {
            client: self.record.clone(),
            redirect: options.redirect.map(|id| (id, target(id).unwrap_or_default())),
            prefixes: options.prefixes.clone(),
        });
        self.set_tracked(Some(Tracked { options, interest }));
        Ok(())
    }

    pub(in crate::server) fn untrack(&mut self) {
        if let Some(tracked) = &self.tracked {
            tracked.interest.space.tracking().disable(self.record.id);
        }
        self.set_tracked(None);
    }

    fn set_tracked(&mut self, tracked: Option<Tracked>) {
        self.tracked = tracked;
        let options = self.tracking();
        self.record.mailbox.update_summary(|summary| {
            summary.redirect = options.map(|options| options.redirect.unwrap_or(0));
            summary.broadcast = options.is_some_and(|options| options.broadcast);
            summary.broken_redirect = false;
        });
    }

    /// Tracks the keys that a command is about to read. It comes first so that a write between the
    /// read and its reply is not missed.
    pub(in crate::server) fn before_executing(&mut self, command: &Command) {
        let spec = command.spec;
        let Some(Tracked { options, interest }) = &self.tracked else { return };
        self.wrote |= spec.is_write() && !spec.flags.has(Flags::READONLY);
        let is_wanted =
            if options.opt_in { self.caching } else { !(options.opt_out && self.caching) };
        let reads = spec.flags.has(Flags::READONLY) || spec.family == Family::Scripting;
        if reads && is_wanted && !options.broadcast {
            let mut tracking = interest.space.tracking();
            command.keys().for_each(|key| tracking.remember(self.record.id, key));
        }
    }

    /// Under NOLOOP, stops tracking the only key of a write, and returns it if it was tracked.
    pub(in crate::server) fn forget_written(&self, command: &Command) -> Option<Bytes> {
        let tracked = self.tracked.as_ref().filter(|tracked| tracked.options.no_loop)?;
        let is_plain_write = command.spec.flags.has(Flags::WRITE) && command.keys().count() == 1;
        let key = command.first_key().filter(|_| is_plain_write)?;
        let was_tracked = tracked.interest.space.tracking().forget(self.record.id, key);
        was_tracked.then(|| Bytes::copy_from_slice(key))
    }

    /// Sends this client an invalidation.
    pub(in crate::server) fn invalidate(&self, key: &Bytes) {
        if let Some(tracked) = &self.tracked {
            tracked.interest.space.tracking().invalidate_for(self.record.id, key);
        }
    }
}

impl Drop for Pushes {
    fn drop(&mut self) {
        self.unsubscribe_all();
        if let Some(interest) = &self.interest {
            interest.space.request_round();
        }
        self.untrack();
        if self.is_monitor {
            self.set_monitor(false);
        }
    }
}

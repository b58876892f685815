//! The releases of a connection's provisional replies: see
//! [`provisional`](flotilla_group::replica::provisional).

use super::{Deadline, failures, unknown_outcome};
use bytes::Bytes;
use flotilla_group::replica::provisional::Release;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::{GroupId, NamespaceId};
use flotilla_topology::routing::Routing;
use flotilla_topology::slot::{Slot, SlotRange};
use futures::future::{FutureExt, OptionFuture, Shared};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

/// A release that is awaited in the background, so that a slow later command cannot use up its time.
pub(super) type Awaited = Shared<Release>;

/// The keys that one group owns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GroupKeys {
    namespace: NamespaceId,
    routing: Routing,
    slots: SlotRange,
}

impl GroupKeys {
    pub(crate) fn of(map: &ClusterMap, group: GroupId) -> Option<GroupKeys> {
        let info = map.group(group)?;
        let (namespace, slots) = (info.namespace, info.slots);
        Some(GroupKeys { namespace, routing: map.routing(namespace), slots })
    }

    /// A command without keys belongs to slot 0.
    fn has(&self, key: Option<&Bytes>) -> bool {
        self.slots.contains(key.map_or(Slot(0), |key| self.routing.slot(key)))
    }

    /// Whether the group executes a command of its namespace, or a part of it.
    pub(super) fn executes(&self, command: &Command) -> bool {
        self.has(command.first_key()) || command.keys().any(|key| self.has(Some(key)))
    }
}

/// Collects the releases of one sub-batch while the backend executes it.
#[derive(Default)]
pub(crate) struct Releases {
    is_closed: AtomicBool,
    of_groups: Mutex<Vec<(GroupKeys, Release)>>,
}

impl std::fmt::Debug for Releases {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Releases").finish_non_exhaustive()
    }
}

impl Releases {
    /// Whether further replies may be provisional.
    pub(crate) fn is_open(&self) -> bool {
        !self.is_closed.load(Ordering::Relaxed)
    }

    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    /// Makes all replies from a group depend on `release`.
    pub(crate) fn push(&self, keys: GroupKeys, release: Release) {
        self.of_groups.lock().push((keys, release));
    }

    pub(crate) fn take(&self) -> Vec<(GroupKeys, Release)> {
        std::mem::take(&mut self.of_groups.lock())
    }
}

/// Which later writes to other groups wait for the release of a plain write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Precedes {
    /// It may wake a client itself, and such commands are not ordered among themselves.
    Transactions,
    TransactionsAndWakers,
}

/// The releases that a connection awaits.
#[derive(Default)]
pub(super) struct Unreleased {
    last: Option<Awaited>,
    /// Those of each group's last plain writes, in the order of their starts.
    expected: Vec<(GroupKeys, Precedes, Awaited)>,
}

impl Unreleased {
    /// Awaits a release after the earlier ones, so at most one call for them is in flight.
    pub(super) fn start(&mut self, release: Release, deadline: Option<Deadline>) -> Awaited {
        let earlier = self.last.take();
        let task = tokio::spawn(async move {
            OptionFuture::from(earlier).await;
            match deadline {
                Some(deadline) => deadline.limit(release).await == Some(true),
                None => release.await,
            }
        });
        let awaited: Release = Box::pin(async move { task.await.unwrap_or(false) });
        self.last.insert(awaited.shared()).clone()
    }

    /// Notes plain writes, which some later writes to other groups must not overtake.
    pub(super) fn expect(&mut self, keys: GroupKeys, precedes: Precedes, awaited: Awaited) {
        self.expected.retain(|it| (it.0, it.1) != (keys, precedes) && it.2.peek().is_none());
        self.expected.push((keys, precedes, awaited));
    }

    pub(super) fn expects_any(&self) -> bool {
        !self.expected.is_empty()
    }

    /// Takes a release that must precede a transaction on `key`, or a command that may wake a
    /// client. Otherwise a takeover could keep a queued job, and lose the data written for it.
    pub(super) fn take_before(
        &mut self,
        namespace: NamespaceId,
        key: Option<&Bytes>,
        is_transaction: bool,
    ) -> Option<Awaited> {
        let last = self.expected.iter().rposition(|(keys, precedes, _)| {
            (is_transaction || *precedes == Precedes::TransactionsAndWakers)
                && (keys.namespace != namespace || !keys.has(key))
        })?;
        self.expected.drain(..=last).next_back().map(|(.., awaited)| awaited)
    }
}

/// The reply to a write that a home with `--wait-regions` has not released.
pub(crate) fn unconfirmed_write() -> Reply {
    failures::count();
    unknown_outcome(
        "UNKNOWN outcome: no other region confirmed this write in time, or the leader stopped \
         responding; this command may have been applied or may yet be: read before you retry \
         it, and trust that read only if WAITDC 1 1000 then returns 1 or more",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};
    use std::time::{Duration, Instant};

    #[tokio::test]
    async fn a_reply_is_unreleased_after_a_refusal_or_at_the_deadline() {
        let deadline = Some(Deadline::after(Instant::now(), Duration::from_millis(5)));
        let mut unreleased = Unreleased::default();
        let awaited = [
            unreleased.start(Box::pin(ready(true)), None),
            unreleased.start(Box::pin(ready(false)), None),
            unreleased.start(Box::pin(pending::<bool>()), deadline),
            unreleased.start(Box::pin(ready(true)), deadline),
        ];
        assert_eq!(futures::future::join_all(awaited).await, [true, false, false, true]);
    }
}

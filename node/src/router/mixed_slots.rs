//! Counts the requests that work only because several slots share a group, so that an operator can
//! see whether more partitions would break an application.
//!
//! A command that the router splits by group does not count. A group's leader counts the scripts
//! whose undeclared keys mix slots.
//!
//! A linked split ends colocation before it copies. The requests that then fail are counted apart,
//! as [`MixedSlots::REFUSED`], so that they can stop the swap. Other refused ones do not count.

use crate::router::Router;
use crate::router::scatter::place;
use crate::server::{ClientPort, SessionView};
use bytes::Bytes;
use flotilla_eval::colocation::needs_all_slots;
use flotilla_group::messages::transaction::Transaction;
use flotilla_group::tally::Tally;
use flotilla_protocol::command::{Command, Id, Split};
use flotilla_topology::api::{ClusterMap, MixedSlots};
use flotilla_topology::ids::NamespaceId;
use flotilla_topology::slot::SlotRange;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::time::Instant;

/// So many threads can count without sharing a lock.
const STRIPES: usize = 32;

/// A namespace, and the name of a command.
type Counted = (NamespaceId, &'static str);

/// Aligned, so that no two locks share a cache line.
#[derive(Default)]
#[repr(align(128))]
struct Stripe(Tally<Counted>);

/// The router's counts, striped by thread.
#[derive(Default)]
pub(crate) struct MixedCounts(Box<[Stripe; STRIPES]>);

impl MixedCounts {
    fn count(&self, key: Counted) {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            static STRIPE: usize = THREADS.fetch_add(1, Ordering::Relaxed) % STRIPES;
        }
        STRIPE.with(|stripe| self.0[*stripe].0.count(key));
    }

    /// Returns the counts since the previous call.
    pub(crate) fn take(&self) -> BTreeMap<Counted, u64> {
        let mut sums: BTreeMap<Counted, u64> = BTreeMap::new();
        for (key, count) in self.0.iter().flat_map(|stripe| stripe.0.take()) {
            *sums.entry(key).or_default() += count;
        }
        sums
    }
}

impl Router {
    /// Counts a command outside a transaction, if it mixes slots.
    #[inline]
    pub(super) fn count_mixed(&self, map: &ClusterMap, session: SessionView, command: &Command) {
        if may_mix(command) && command_mixes(map, session.namespace, command) {
            match place(map, session, command.keys()) {
                Ok(_) => self.routes.mixed_slots.count((session.namespace, command.spec.name)),
                Err(_) => self.count_refused(map, session),
            }
        }
    }

    /// Counts a request whose keys [`place`] has refused, if colocation would let it work.
    pub(super) fn count_refused(&self, map: &ClusterMap, session: SessionView) {
        let lacks_colocation = map.namespace(session.namespace).is_some_and(|info| {
            info.spec.synced && info.spec.partitions == 1 && !info.options.colocated
        });
        if lacks_colocation && session.door != ClientPort::Cluster {
            self.routes.mixed_slots.count((session.namespace, MixedSlots::REFUSED));
        }
    }

    /// Counts a command that is still blocked again, before its last count leaves the window.
    pub(super) fn recount_mixed(
        &self,
        session: SessionView,
        command: &Command,
        last: &mut Instant,
    ) {
        if last.elapsed() >= MixedSlots::WINDOW / 2
            && let Some(map) = self.routes.map()
        {
            *last = Instant::now();
            self.count_mixed(&map, session, command);
        }
    }

    /// Counts a request whose keys [`place`] has accepted, if they mix slots.
    pub(super) fn count_mixed_keys(
        &self,
        map: &ClusterMap,
        namespace: NamespaceId,
        name: &'static str,
        keys: &[Bytes],
    ) {
        if keys_mix(map, namespace, keys.iter()) {
            self.routes.mixed_slots.count((namespace, name));
        }
    }

    /// Counts a transaction whose keys [`place`] has accepted, if it mixes slots.
    pub(super) fn count_mixed_transaction(
        &self,
        map: &ClusterMap,
        namespace: NamespaceId,
        transaction: &Transaction,
    ) {
        if transaction_mixes(map, namespace, transaction) {
            let name = if transaction.conditions.is_empty() { "exec" } else { "txn" };
            self.routes.mixed_slots.count((namespace, name));
        }
    }
}

/// Rules out a command with one key, without hashing that key or reading the map.
#[inline]
fn may_mix(command: &Command) -> bool {
    command.args.len() > 2
        && command.spec.split == Split::No
        && (matches!(command.spec.id, Id::Sort | Id::SortRo) || command.keys().nth(1).is_some())
        && !command.spans_groups()
}

fn command_mixes(map: &ClusterMap, namespace: NamespaceId, command: &Command) -> bool {
    keys_mix(map, namespace, command.keys())
        || (needs_all_slots(map.routing(namespace), command) && has_one_group(map, namespace))
}

fn transaction_mixes(map: &ClusterMap, namespace: NamespaceId, transaction: &Transaction) -> bool {
    let routing = map.routing(namespace);
    keys_mix(map, namespace, transaction.keys())
        || (transaction.commands().any(|command| needs_all_slots(routing, command))
            && has_one_group(map, namespace))
}

fn keys_mix<'k>(
    map: &ClusterMap,
    namespace: NamespaceId,
    keys: impl Iterator<Item = &'k Bytes>,
) -> bool {
    let routing = map.routing(namespace);
    let mut slots = keys.map(|key| routing.slot(key));
    let first = slots.next();
    first.is_some_and(|first| slots.any(|slot| slot != first))
}

fn has_one_group(map: &ClusterMap, namespace: NamespaceId) -> bool {
    map.groups_of(namespace).next().is_some_and(|group| group.slots == SlotRange::ALL)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::router::tests::{command, leaderless, session};

    #[test]
    fn the_counts_of_all_threads_are_summed_once() {
        let (counts, key) = (MixedCounts::default(), (NamespaceId(1), "exec"));
        std::thread::scope(|scope| {
            scope.spawn(|| counts.count(key));
            counts.count(key);
        });
        assert_eq!(counts.take(), BTreeMap::from([(key, 2)]));
        assert!(counts.take().is_empty());
    }

    #[tokio::test]
    async fn only_commands_that_more_partitions_would_break_are_counted() {
        let router = leaderless();
        let mut map = ClusterMap::clone(&router.routes.map().unwrap());
        let counts = |map: &ClusterMap, line: &str| {
            router.count_mixed(map, session(), &command(line));
            !router.routes.mixed_slots.take().is_empty()
        };
        for line in ["RENAME a b", "BLPOP a b 0", "MSETNX a 1 b 2", "EVAL x 2 a b", "SORT b BY w*"]
        {
            assert!(counts(&map, line), "{line}");
        }
        for line in [
            "SET a b",
            "RENAME a {a}b",
            "MSET a 1 b 2",
            "DEL a b",
            "SORT b BY {b}* GET #",
            "COPY a b DB 1",
            "SCAN 0 COUNT 5",
        ] {
            assert!(!counts(&map, line), "{line}");
        }
        // The slots of a, b and c are 15495, 3300 and 7365.
        map.groups[0].slots = SlotRange::partition(0, 2);
        assert!(counts(&map, "RENAME b c"));
        assert!(!counts(&map, "RENAME b a") && !counts(&map, "SORT b BY w*"), "already refused");
    }

    #[tokio::test]
    async fn a_transaction_mixes_slots_by_its_keys_or_by_a_command_on_all_keys() {
        let map = leaderless().routes.map().unwrap();
        let mixes = |lines: &[&str]| {
            let then = lines.iter().copied().map(command).collect();
            transaction_mixes(&map, NamespaceId(1), &Transaction { then, ..Transaction::default() })
        };
        assert!(mixes(&["GET a", "GET b"]) && mixes(&["DEL a b"]) && mixes(&["DBSIZE"]));
        assert!(!mixes(&["GET a", "DEL a {a}b"]) && !mixes(&[]));
    }
}

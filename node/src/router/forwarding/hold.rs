//! Holds a forwarded reply until the client's cluster has all that the home had acknowledged.
//!
//! The home's token covers every group of the namespace, not only those that were written. Groups
//! replicate independently, so a client that has got a lock or a job could otherwise miss what was
//! written to other keys before. Concurrent requests share the cost of that on both sides.

use crate::router::RoutingTable;
use flotilla_group::messages::token::{Token, WriteMark};
use flotilla_topology::ids::{GroupId, NamespaceId, Origin};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use tokio::time::timeout;

/// How long the home waits for the marks of its leaders, which includes an election.
const MARKS_WAIT_MAX: Duration = Duration::from_secs(4);
/// How long a reply is held.
const ARRIVAL_WAIT_MAX: Duration = Duration::from_secs(5);
/// How long writes that are overdue keep further ones from being sent.
const OVERDUE_MAX: Duration = Duration::from_secs(30);

/// The home's side: rounds of requests for marks, one at a time.
#[derive(Default)]
pub(super) struct Rounds {
    /// When the last round began, for which namespaces, and its result.
    last: Mutex<Option<(Instant, Vec<NamespaceId>, Token)>>,
    has_failed: AtomicBool,
}

impl Rounds {
    /// A token from a round that began after this call. `None` if a group has no leader.
    pub(super) async fn token(&self, routes: &RoutingTable, of: &[NamespaceId]) -> Option<Token> {
        let asked = Instant::now();
        let shared = async {
            let mut last = self.last.lock().await;
            if !last.as_ref().is_some_and(|(began, covered, _)| *began > asked && covered == of) {
                let began = Instant::now();
                *last = Some((began, of.to_vec(), routes.token(of.to_vec()).await.ok()?));
            }
            last.as_ref().map(|(.., token)| token.clone())
        };
        let token = timeout(MARKS_WAIT_MAX, shared).await.ok().flatten();
        self.has_failed.store(token.is_none(), Ordering::Relaxed);
        token
    }

    /// Whether the last request got no token. The next would probably have an unknown outcome too.
    pub(super) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }
}

/// The standby's side: the latest mark of each of the home's groups that has arrived.
#[derive(Default)]
pub(super) struct Arrivals {
    marks: Mutex<BTreeMap<(Origin, GroupId), WriteMark>>,
    is_overdue: Arc<AtomicBool>,
}

impl Arrivals {
    /// Waits until reads in this cluster see the writes of a token. False if they do not in time.
    pub(super) async fn wait(
        &self,
        routes: &Arc<RoutingTable>,
        token: &Token,
        left: Duration,
    ) -> bool {
        let arrival = timeout(left.min(ARRIVAL_WAIT_MAX), self.arrival(routes, token));
        if let Ok(has_arrived) = arrival.await {
            return has_arrived;
        }
        if !self.is_overdue.swap(true, Ordering::Relaxed) {
            let (watcher, is_overdue) = (routes.clone(), self.is_overdue.clone());
            let token = token.clone();
            routes.workers.spawn(async move {
                // Whether they arrive or are lost, the next write may fare better.
                let _ = timeout(OVERDUE_MAX, watcher.await_token(token, false)).await;
                is_overdue.store(false, Ordering::Relaxed);
            });
        }
        false
    }

    /// Whether earlier writes are still missing, so that a new one would have an unknown outcome.
    pub(super) fn is_overdue(&self) -> bool {
        self.is_overdue.load(Ordering::Relaxed)
    }

    async fn arrival(&self, routes: &RoutingTable, token: &Token) -> bool {
        let mut arrived = self.marks.lock().await;
        let missing = without(&arrived, token.clone());
        if missing.namespaces.is_empty() {
            return true;
        }
        if routes.await_token(missing.clone(), false).await.is_err() {
            return false;
        }
        let marks = missing.namespaces.into_iter().flat_map(|(_, marks)| marks);
        arrived.extend(marks.map(|mark| ((token.origin, mark.group), mark)));
        true
    }
}

/// Removes the marks that those which have `arrived` cover.
fn without(arrived: &BTreeMap<(Origin, GroupId), WriteMark>, mut token: Token) -> Token {
    let origin = token.origin;
    token.namespaces.retain_mut(|(_, marks)| {
        marks.retain(|mark| {
            let known = arrived.get(&(origin, mark.group));
            known.is_none_or(|known| known.history != mark.history || known.written < mark.written)
        });
        !marks.is_empty()
    });
    token
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::ids::{ClusterId, Incarnation};
    use flotilla_topology::slot::SlotRange;
    use flotilla_topology::stamp::Hlc;

    #[test]
    fn an_arrived_mark_covers_only_earlier_ones_of_its_group_and_history() {
        let origin = Origin { cluster: ClusterId(2), incarnation: Incarnation(1) };
        let mark = WriteMark {
            group: GroupId(1),
            slots: SlotRange::ALL,
            history: Hlc(2),
            written: Hlc(9),
        };
        let arrived = BTreeMap::from([((origin, mark.group), mark)]);
        let is_covered = |origin, mark| {
            let token = Token { origin, namespaces: vec![("a".into(), vec![mark])] };
            without(&arrived, token).namespaces.is_empty()
        };
        assert!(is_covered(origin, mark));
        assert!(is_covered(origin, WriteMark { written: Hlc(8), ..mark }));
        assert!(!is_covered(origin, WriteMark { written: Hlc(10), ..mark }));
        assert!(!is_covered(origin, WriteMark { history: Hlc(1), ..mark }));
        assert!(!is_covered(origin, WriteMark { group: GroupId(2), ..mark }));
        assert!(!is_covered(Origin { incarnation: Incarnation(2), ..origin }, mark));
    }
}

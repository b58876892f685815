//! Holds a forwarded reply until the client's cluster has all that the home had acknowledged.
//!
//! The home's token covers every group of the namespace, not only those that were written. Groups
//! replicate independently, so a client that has got a lock or a job could otherwise miss what was
//! written to other keys before. Concurrent requests share the cost of that on both sides, and
//! an answer has only the marks that have changed since some that are known to have arrived.

use crate::router::RoutingTable;
use flotilla_group::messages::forward_frame::{Marks, MarksVersion, VERSIONS_MAX};
use flotilla_group::messages::token::{Token, WriteMark};
use flotilla_topology::ids::{GroupId, NamespaceId, Origin};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use tokio::time::timeout;

/// How long writes that are overdue keep further ones from being sent.
const OVERDUE_MAX: Duration = Duration::from_secs(30);

/// One request for the marks of all groups of some namespaces.
struct Round {
    began: Instant,
    namespaces: Vec<NamespaceId>,
    token: Token,
    version: MarksVersion,
    /// For each group, its mark and the number of the first version that had it.
    since: BTreeMap<GroupId, (WriteMark, u64)>,
}

impl Round {
    /// The round after `last`. It continues that series if it is of the same namespaces.
    fn after(last: Option<&Round>, began: Instant, of: &[NamespaceId], token: Token) -> Round {
        let last = last.filter(|it| it.namespaces == of && it.token.origin == token.origin);
        let version = match last {
            Some(last) => MarksVersion { number: last.version.number + 1, ..last.version },
            None => MarksVersion { series: rand::random(), number: 1 },
        };
        let since = token.namespaces.iter().flat_map(|(_, marks)| marks).map(|mark| {
            let known = last.and_then(|it| it.since.get(&mark.group)).filter(|it| it.0 == *mark);
            (mark.group, known.copied().unwrap_or((*mark, version.number)))
        });
        Round { began, namespaces: of.to_vec(), since: since.collect(), token, version }
    }

    fn beyond(&self, arrived: &[MarksVersion]) -> Marks {
        let known = arrived.iter().find(|it| it.series == self.version.series);
        let is_new =
            |mark: &WriteMark| known.is_none_or(|it| self.since[&mark.group].1 > it.number);
        Marks { version: Some(self.version), changed: only(self.token.clone(), is_new) }
    }
}

/// The home's side: rounds of requests for marks, one at a time.
#[derive(Default)]
pub(super) struct Rounds {
    last: Mutex<Option<Round>>,
    has_failed: AtomicBool,
}

impl Rounds {
    /// The marks of a round that began after this call. `None` if a group has no leader `within`.
    pub(super) async fn marks(
        &self,
        routes: &RoutingTable,
        (of, arrived): (&[NamespaceId], &[MarksVersion]),
        within: Duration,
    ) -> Option<Marks> {
        let asked = Instant::now();
        let shared = async {
            let mut last = self.last.lock().await;
            if !last.as_ref().is_some_and(|it| it.began > asked && it.namespaces == of) {
                let began = Instant::now();
                let token = routes.token(of.to_vec()).await.ok()?;
                *last = Some(Round::after(last.as_ref(), began, of, token));
            }
            last.as_ref().map(|round| round.beyond(arrived))
        };
        let marks = timeout(within, shared).await.ok().flatten();
        self.has_failed.store(marks.is_none(), Ordering::Relaxed);
        marks
    }

    /// Whether the last request got no marks. The next would probably have an unknown outcome too.
    pub(super) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }
}

/// The standby's side: the latest mark of each of the home's groups that has arrived.
#[derive(Default)]
pub(super) struct Arrivals {
    marks: Mutex<BTreeMap<(Origin, GroupId), WriteMark>>,
    /// The latest version of each series that has arrived, with the most recently used one first.
    versions: parking_lot::Mutex<VecDeque<MarksVersion>>,
    is_overdue: Arc<AtomicBool>,
}

impl Arrivals {
    pub(super) fn versions(&self) -> Vec<MarksVersion> {
        self.versions.lock().iter().copied().collect()
    }

    /// Waits until reads in this cluster see the writes of the marks. False if they do not in time.
    pub(super) async fn wait(
        &self,
        routes: &Arc<RoutingTable>,
        marks: &Marks,
        left: Duration,
    ) -> bool {
        if let Some(token) = &marks.changed
            && !self.wait_for_token(routes, token, left).await
        {
            return false;
        }
        if let Some(mut version) = marks.version {
            let mut versions = self.versions.lock();
            let earlier = versions.iter().position(|it| it.series == version.series);
            if let Some(earlier) = earlier.and_then(|at| versions.remove(at)) {
                version.number = version.number.max(earlier.number);
            }
            versions.truncate(VERSIONS_MAX - 1);
            versions.push_front(version);
        }
        true
    }

    async fn wait_for_token(
        &self,
        routes: &Arc<RoutingTable>,
        token: &Token,
        left: Duration,
    ) -> bool {
        let arrival = timeout(left, self.arrival(routes, token));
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
        let Some(missing) = without(&arrived, token.clone()) else { return true };
        if routes.await_token(missing.clone(), false).await.is_err() {
            return false;
        }
        let marks = missing.namespaces.into_iter().flat_map(|(_, marks)| marks);
        arrived.extend(marks.map(|mark| ((token.origin, mark.group), mark)));
        true
    }
}

/// Removes the marks that those which have `arrived` cover.
fn without(arrived: &BTreeMap<(Origin, GroupId), WriteMark>, token: Token) -> Option<Token> {
    let origin = token.origin;
    only(token, |mark| {
        let known = arrived.get(&(origin, mark.group));
        known.is_none_or(|known| known.history != mark.history || known.written < mark.written)
    })
}

/// The token with some of its marks, if any is left.
fn only(mut token: Token, is_kept: impl Fn(&WriteMark) -> bool) -> Option<Token> {
    token.namespaces.retain_mut(|(_, marks)| {
        marks.retain(&is_kept);
        !marks.is_empty()
    });
    (!token.namespaces.is_empty()).then_some(token)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::ids::{ClusterId, Incarnation};
    use flotilla_topology::slot::SlotRange;
    use flotilla_topology::stamp::Hlc;

    #[test]
    fn an_answer_has_the_marks_that_changed_after_the_version_that_has_arrived() {
        let round = |last: Option<&Round>, id, written: [u64; 3]| {
            let mark = |(group, written)| WriteMark {
                group: GroupId(group),
                slots: SlotRange::ALL,
                history: Hlc(1),
                written: Hlc(written),
            };
            let namespaces = vec![("a".into(), (1..).zip(written).map(mark).collect())];
            let token = Token { origin: Origin::default(), namespaces };
            Round::after(last, Instant::now(), &[NamespaceId(id)], token)
        };
        let sent = |round: &Round, arrived: &Round| {
            let changed = round.beyond(&[arrived.version]).changed.into_iter();
            let marks = changed.flat_map(|it| it.namespaces).flat_map(|(_, marks)| marks);
            Vec::from_iter(marks.map(|it| it.group.0))
        };
        let first = round(None, 1, [5, 5, 5]);
        let second = round(Some(&first), 1, [6, 5, 5]);
        let third = round(Some(&second), 1, [6, 5, 7]);
        assert_eq!([sent(&third, &first), sent(&third, &second)], [vec![1, 3], vec![3]]);
        assert!(sent(&third, &third).is_empty());
        assert_eq!(sent(&round(None, 1, [6, 5, 7]), &third), [1, 2, 3], "another node");
        assert_eq!(sent(&round(Some(&third), 2, [6, 5, 7]), &third), [1, 2, 3], "other namespaces");
    }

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
            without(&arrived, token).is_none()
        };
        assert!(is_covered(origin, mark));
        assert!(is_covered(origin, WriteMark { written: Hlc(8), ..mark }));
        assert!(!is_covered(origin, WriteMark { written: Hlc(10), ..mark }));
        assert!(!is_covered(origin, WriteMark { history: Hlc(1), ..mark }));
        assert!(!is_covered(origin, WriteMark { group: GroupId(2), ..mark }));
        assert!(!is_covered(Origin { incarnation: Incarnation(2), ..origin }, mark));
    }
}

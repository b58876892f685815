//! Measures how far this cluster is behind a peer, without comparing clocks.
//!
//! An idle peer and one whose writes are stuck look the same from here, so the node fetches the
//! peer's marks (each group's last write timestamp) once a second through a syncer, and times how
//! long those writes take to arrive. A measurement starts with the first check that needs it, and
//! ends when checks stop coming.

use super::rule::{Contact, Lag};
use crate::router::{RoutingTable, arrival_requests};
use flotilla_group::messages::marks::{ArrivalRequest, Probe, ProbeRequest};
use flotilla_group::messages::token::WriteMark;
use flotilla_topology::ids::{ClusterId, NamespaceId, Origin};
use futures::future::join_all;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::{sleep_until, timeout_at};
use tokio_util::sync::CancellationToken;

const INTERVAL: Duration = Duration::from_secs(1);
/// A measurement ends when no check has used it for this long.
const UNUSED_MAX: Duration = Duration::from_secs(90);
/// How long a node counts as starting, see [`Lag::starting_until`].
const STARTING: Duration = Duration::from_secs(15);
/// Fetched marks that wait for their writes. Dropping some makes a large lag look larger.
const BACKLOG_MAX: usize = 32;

type Key = (ClusterId, NamespaceId);
/// The marks of a peer; `None` if the namespace is gone here.
type Marks = Option<(Origin, Vec<WriteMark>)>;
/// Marks, and when they were fetched.
type Fetched = (Instant, Marks);

/// The running measurements: at most one for each peer and namespace.
pub(super) struct Probes {
    routes: Arc<RoutingTable>,
    stop: CancellationToken,
    starting_until: Instant,
    /// When each was last used, and its result.
    running: Mutex<BTreeMap<Key, (Instant, watch::Receiver<Lag>)>>,
}

impl Probes {
    pub fn new(routes: Arc<RoutingTable>, stop: CancellationToken) -> Arc<Probes> {
        let starting_until = Instant::now() + STARTING;
        Arc::new(Probes { routes, stop, starting_until, running: Mutex::default() })
    }

    /// The lag behind a peer in a namespace, which is measured from now on.
    pub fn watch(
        self: &Arc<Self>,
        peer: ClusterId,
        namespace: NamespaceId,
    ) -> watch::Receiver<Lag> {
        let mut running = self.running.lock();
        let (used, lag) = running.entry((peer, namespace)).or_insert_with(|| {
            let (publish, lag) = watch::channel(Lag::new(self.starting_until));
            let measure = Arc::clone(self).measure((peer, namespace), publish);
            tokio::spawn(self.stop.clone().run_until_cancelled_owned(measure));
            (Instant::now(), lag)
        });
        *used = Instant::now();
        lag.clone()
    }

    /// Ends a measurement that is no longer used.
    fn goes_on(&self, key: Key) -> bool {
        let mut running = self.running.lock();
        let is_used = running.get(&key).is_some_and(|(used, _)| used.elapsed() < UNUSED_MAX);
        if !is_used {
            running.remove(&key);
        }
        is_used
    }

    async fn measure(self: Arc<Self>, key: Key, lag: watch::Sender<Lag>) {
        let mut backlog: VecDeque<Fetched> = VecDeque::new();
        while self.goes_on(key) {
            let fetched = self.fetch(key).await;
            let now = Instant::now();
            match fetched {
                Ok(marks) => {
                    backlog.truncate(BACKLOG_MAX - 1);
                    backlog.push_back((now, marks));
                }
                Err(contact) => {
                    backlog.clear();
                    lag.send_modify(|lag| lag.lose_contact(contact, now));
                }
            }
            let round_end = (now + INTERVAL).into();
            while let Some((fetched, marks)) = backlog.front() {
                let since = Some(*fetched);
                lag.send_modify(|lag| {
                    (lag.contact, lag.missing_since) = (Contact::Answered, since)
                });
                let requests = self.requests(key.1, marks);
                // A request also ends when its writes never can arrive.
                let each: Vec<_> =
                    requests.iter().map(|it| self.routes.await_arrival(*it)).collect();
                if timeout_at(round_end, join_all(each)).await.is_err() {
                    break;
                }
                lag.send_modify(|lag| {
                    lag.arrived(*fetched, Instant::now());
                    lag.missing_since = None;
                });
                backlog.pop_front();
            }
            lag.send_modify(|lag| lag.measured = true);
            sleep_until(round_end).await;
        }
    }

    /// The requests to the groups that serve now. A split may have replaced the earlier ones.
    fn requests(&self, namespace: NamespaceId, marks: &Marks) -> Vec<ArrivalRequest> {
        let (Some(map), Some((origin, marks))) = (self.routes.map(), marks) else {
            return Vec::new();
        };
        let mut requests = arrival_requests(&map, namespace, *origin, marks);
        requests.iter_mut().for_each(|request| request.any_history = true);
        requests
    }

    async fn fetch(&self, (peer, namespace): Key) -> Result<Marks, Contact> {
        let map = self.routes.map();
        let info = map.iter().flat_map(|map| &map.namespaces).find(|info| info.id == namespace);
        let (Some(map), Some(info)) = (&map, info) else { return Ok(None) };
        let request = ProbeRequest { peer, namespace: info.spec.name.clone() };
        match self.routes.probe_peer(map, request).await {
            Probe::Marks(origin, marks) => Ok(Some((origin, marks))),
            Probe::Unreachable(why) => Err(Contact::Unreachable(why)),
            Probe::Fenced => Err(Contact::Fenced),
        }
    }
}

//! Keeps a home from starting a write that could not reach its client's cluster in time. Its client
//! would be told that the outcome is unknown, or would time out and send it again.

use crate::router::RoutingTable;
use flotilla_group::messages::marks::{BacklogDelay, BacklogRequest};
use flotilla_group::messages::sync::Answer;
use flotilla_net::transport::{Class, kinds};
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::{ClusterId, Role};
use futures::future::join_all;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// For how long an estimate is used.
const AGE_MAX: Duration = Duration::from_millis(20);
/// How long a syncer may take to answer.
const ASK_DEADLINE: Duration = Duration::from_millis(200);

/// The latest estimate for each peer in one namespace, and when it was made.
#[derive(Default)]
pub(super) struct Backlogs(Mutex<BTreeMap<ClusterId, (Instant, Duration)>>);

impl Backlogs {
    /// Whether a write would probably arrive within `hold`. A third of that is left for its own
    /// trip, and for the error of the estimate.
    pub(super) async fn is_within(
        &self,
        hold: Duration,
        (routes, map): (&RoutingTable, &ClusterMap),
        request: BacklogRequest,
    ) -> bool {
        let mut known = self.0.lock().await;
        let delay = match known.get(&request.peer).filter(|(at, _)| at.elapsed() < AGE_MAX) {
            Some((_, delay)) => *delay,
            None => {
                let live = map.syncers.iter().filter(|it| it.alive);
                let asks = Vec::from_iter(live.map(|it| ask(routes, &it.name, request)));
                let delay = join_all(asks).await.into_iter().flatten().max().unwrap_or_default();
                known.insert(request.peer, (Instant::now(), delay));
                delay
            }
        };
        delay * 3 <= hold * 2
    }
}

/// A syncer of release 0.5.0 gives no estimate, which leaves only the limit on the hold.
async fn ask(routes: &RoutingTable, syncer: &str, request: BacklogRequest) -> Option<Duration> {
    let client = routes.client(Role::Syncer, syncer)?;
    let answer = client.call(Class::Wait, kinds::BACKLOG, request.encode(), ASK_DEADLINE).await;
    match Answer::decode(&answer.ok()?) {
        Ok(Answer::Done(BacklogDelay { ms })) => {
            Some(Duration::from_millis(ms.min(u32::MAX.into())))
        }
        _ => None,
    }
}

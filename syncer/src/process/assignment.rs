//! One assignment of a group to this syncer: a learner with a single-use Raft node id, the shippers
//! of all its links, and the reports of their progress to the group.
//!
//! None of it is on disk. An assignment starts at the position that every peer has acknowledged, as
//! recorded in the group itself. A syncer can therefore be killed at any time
//! without loss: the next one starts there, and receivers skip duplicates.

use crate::audit::Audits;
use crate::audit::run::{Audit, run as run_audit};
use crate::full_sync::scope::KnownRequests;
use crate::full_sync::{FullSyncError, pin, send};
use crate::learner::backpressure::{AppendThrottle, BacklogCounter, SendBudget};
use crate::learner::following::Following;
use crate::learner::learned::Position;
use crate::learner::{ChangeCapture, PeerQueues, seed_position};
use crate::link::dial::LinkStatus as Connection;
use crate::local::leaders::Leaders;
use crate::local::mesh;
use crate::outbound::{
    DETACH_AFTER, FullSyncRunner, GroupFullSyncs, LinkStart, LinkView, Outbound,
};
use crate::process::peers::Peers;
use crate::process::poll;
use crate::process::ports::AppendThrottles;
use crate::route::{FullSyncPermits, Peer, Route};
use crate::wire::Shape;
use flotilla_base::ticks::{next_tick, until_full_second};
use flotilla_group::messages::sync::{AckedPosition, Seed, SeedRequest};
use flotilla_group::sync::succession::Succession;
use flotilla_net::pd_client::PdClient;
use flotilla_net::transport::{Class, kinds};
use flotilla_raft::log::MemoryLog;
use flotilla_raft::{RaftGroup, RaftGroups, RaftRole, Settings, Start};
use flotilla_topology::api::{Assignment, LinkStatus, PeerCluster, Standing, Transfer};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{ClusterId, GroupId, Origin};
use flotilla_topology::slot::SlotRange;
use futures::future::try_join;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// How often the size of the learner's log is checked.
const PURGE_INTERVAL: Duration = Duration::from_millis(250);
/// Applied entries are purged from the learner's log when it reaches this size.
const PURGE_BYTES: usize = 256 << 10;
/// The longest interval between purges of the learner's log.
const PURGE_AFTER: Duration = Duration::from_secs(5);
/// The deadline of one request to a leader.
const ASK_DEADLINE: Duration = Duration::from_secs(2);

/// How long a lagging peer may take to connect before it counts as unreachable. A syncer that has
/// just started is still dialing.
const CONNECT_WAIT: Duration = Duration::from_secs(2);

/// Up to this many log entries are cheap to re-read, even for an unreachable peer.
const NEAR_ENTRIES: u64 = 1024;

/// The state that all assignments of a process share.
#[derive(Clone)]
pub struct Context {
    /// This cluster, at its current incarnation.
    pub own: Origin,
    pub leaders: Leaders,
    pub pd: PdClient,
    pub full_sync_requests: KnownRequests,
    /// Limits the small full syncs that skip the queue.
    pub small_syncs: FullSyncPermits,
    /// The learners of this process.
    pub groups: RaftGroups,
    /// The learners' backpressure handles.
    pub throttles: AppendThrottles,
    /// The memory for writes that peers have not acknowledged.
    pub send_budget: Arc<SendBudget>,
    /// Where Raft runs.
    pub runtime: Handle,
    /// The settings and limits of audits.
    pub audits: Audits,
    /// The peer clusters, and what each of them knows.
    pub peers: Arc<Peers>,
}

/// The parameters of one assignment.
#[derive(Clone)]
pub struct Task {
    /// Group and Raft node id.
    pub assignment: Assignment,
    /// Name of the group's namespace.
    pub namespace: String,
    /// The group's slots.
    pub slots: SlotRange,
    /// The shape of the namespace.
    pub shape: Shape,
    /// All peers.
    pub peers: Vec<Peer>,
    /// Bytes that each peer may have unacknowledged.
    pub memory: usize,
}

/// The states of an assignment's links, for heartbeats.
pub type LinkViews = Arc<Mutex<Vec<LinkView>>>;

/// The status of each link, including its audit results.
pub fn statuses(link_views: &LinkViews) -> Vec<LinkStatus> {
    let status =
        |view: &LinkView| LinkStatus { audit: view.audit.status(), ..view.status.lock().clone() };
    link_views.lock().iter().map(status).collect()
}

/// The running full syncs of these links.
pub fn transfers(link_views: &LinkViews) -> Vec<Transfer> {
    link_views.lock().iter().filter_map(|view| view.transfer.lock().clone()).collect()
}

/// Runs an assignment until it cannot continue, and returns the reason; dropping the future ends it
/// at once. `ready` is called when the learner runs and may be added to the group.
pub async fn run(
    context: Context,
    task: Task,
    link_views: LinkViews,
    ready: impl AsyncFnOnce() -> Result<(), String>,
) -> String {
    let group = task.assignment.group;
    let found = try_join(base(&context, &task), succession(&context, group)).await;
    let ((base, seed, absent), succession) = match found {
        Ok(found) => found,
        Err(reason) => return format!("cannot get a start position from the group: {reason}"),
    };
    tracing::info!(
        %group, learner = %task.assignment.learner, from = %base.id,
        "group assignment started"
    );
    let (mut links, queues, mut counters) = (JoinSet::new(), PeerQueues::default(), Vec::new());
    let mut audits = JoinSet::new();
    let full_syncs = GroupFullSyncs::new(runner(&context)).with_small_permits(&context.small_syncs);
    let following = Following::start(Instant::now());
    for peer in &task.peers {
        // A peer without a recorded position has completed no full sync.
        let acked = seed.floors.iter().find(|acked| acked.peer == peer.id);
        let begin = LinkStart {
            base: base.clone(),
            had: acked.map(|acked| seed_position(Some(acked))),
            lacks_since: acked.and_then(|acked| pin::had_ms(acked, context.own.cluster)),
            merged: acked.and_then(|acked| acked.merged).unwrap_or_default(),
            detached: absent.contains(&peer.id),
            succession,
            following: following.clone(),
        };
        let ends = (&queues, &mut counters);
        let view = start_link(&context, &task, peer, begin, &full_syncs, ends, &mut links);
        if let Some(audit) = audit(&context, &task, peer, &view) {
            audits.spawn(audit);
        }
        link_views.lock().push(view);
    }
    let log = MemoryLog::seeded(base.id);
    let capture = ChangeCapture::new(group, context.own, task.slots, base.clone(), queues);
    let start = Start {
        group,
        me: task.assignment.learner,
        settings: Settings::default(),
        network: Arc::new(context.leaders.clone()),
        runtime: context.runtime.clone(),
    };
    let raft = match RaftGroup::start(start, log.clone(), Box::new(capture)).await {
        Ok((raft, _completions)) => raft,
        Err(error) => return error.to_string(),
    };
    let _guard = Guard::open(&context, raft.clone(), counters, task.memory);
    if let Err(reason) = ready().await {
        return reason;
    }
    let end = tokio::select! {
        reason = purge_log(&raft, &log, &following) => reason,
        reason = poll::run(&context.leaders, group, &following) => reason,
        () = record_acks(&context, group, &link_views) => "no links".into(),
        ended = links.join_next() => match ended {
            Some(Err(error)) => format!("a link failed: {error}"),
            _ => "the log must be re-read for a peer".into(),
        },
    };
    raft.shutdown().await;
    end
}

/// Removes a learner from the process when its assignment ends, however it ends.
struct Guard {
    context: Context,
    raft: RaftGroup,
    releaser: tokio::task::AbortHandle,
}

impl Guard {
    fn open(
        context: &Context,
        raft: RaftGroup,
        counters: Vec<BacklogCounter>,
        memory: usize,
    ) -> Guard {
        let learner = raft.clone();
        let pass = move |(kind, payload, reply)| learner.handle(kind, &payload, reply);
        let throttle = Arc::new(AppendThrottle::new(counters, memory, pass));
        context.throttles.lock().insert(raft.group(), Arc::clone(&throttle));
        context.groups.insert(raft.clone());
        let releaser = tokio::spawn(async move { throttle.tend().await }).abort_handle();
        Guard { context: context.clone(), raft, releaser }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.releaser.abort();
        let (group, me) = (self.raft.group(), self.raft.me());
        // A later assignment may have replaced this learner already.
        if self.context.groups.get(group).is_some_and(|raft| raft.me() == me) {
            self.context.groups.remove(group);
            self.context.throttles.lock().remove(&group);
        }
        let raft = self.raft.clone();
        self.context.runtime.spawn(async move { raft.shutdown().await });
    }
}

/// Runs full syncs. A peer that is joining or rejoining first waits until the mesh is complete.
fn runner(context: &Context) -> FullSyncRunner {
    let (leaders, peers) = (context.leaders.clone(), Arc::clone(&context.peers));
    let (pd, requests) = (context.pd.clone(), context.full_sync_requests.clone());
    Arc::new(move |route, link, order, progress| {
        let is_returning =
            |peer: &PeerCluster| peer.id == route.peer && peer.standing == Standing::Returning;
        let returns = leaders.map().is_some_and(|map| map.peers.iter().any(is_returning));
        if (returns || order.after.index == 0)
            && let Some(reason) = mesh::waits_for_mesh(&peers.seen(), route.peer)
        {
            return Box::pin(std::future::ready(Err(FullSyncError::local(reason))));
        }
        let (leaders, pd, requests) = (leaders.clone(), pd.clone(), requests.clone());
        Box::pin(async move {
            let all_rows = requests.need_all_rows(&pd, route.peer, order).await;
            send::run(route, link, leaders, order, all_rows, progress).await
        })
    })
}

fn route_to(context: &Context, task: &Task, peer: ClusterId) -> Route {
    Route {
        origin: context.own,
        own_name: context.leaders.map().map(|map| map.name.clone()).unwrap_or_default(),
        namespace: task.namespace.clone(),
        group: task.assignment.group,
        slots: task.slots,
        shape: task.shape,
        assignment_epoch: task.assignment.epoch,
        peer,
        peer_name: String::new(),
        memory: task.memory,
        detach_bytes: None,
    }
}

fn start_link(
    context: &Context,
    task: &Task,
    peer: &Peer,
    begin: LinkStart,
    full_syncs: &GroupFullSyncs,
    (queues, counters): (&PeerQueues, &mut Vec<BacklogCounter>),
    links: &mut JoinSet<()>,
) -> LinkView {
    let detach_bytes = (task.peers.len() > 1).then_some(task.memory / 2);
    let route =
        Route { peer_name: peer.name.clone(), detach_bytes, ..route_to(context, task, peer.id) };
    let first = || BacklogCounter::within(&context.send_budget);
    let counter = counters.first().map_or_else(first, BacklogCounter::sibling);
    let events = queues.add(counter.clone());
    counters.push(counter.clone());
    let (link, record) = (peer.link.clone(), peer.record.clone());
    let full_syncs = full_syncs.with_permits(&peer.permits);
    let (outbound, view) = Outbound::new(route, begin, counter, events, link, record, full_syncs);
    links.spawn(outbound.checking(context.leaders.clone()).run());
    view
}

/// The audit task for one peer, unless audits are disabled.
fn audit(
    context: &Context,
    task: &Task,
    peer: &Peer,
    view: &LinkView,
) -> Option<impl Future<Output = ()> + Send + 'static> {
    if context.audits.every.is_zero() {
        return None;
    }
    Some(run_audit(Audit {
        route: Route { peer_name: peer.name.clone(), ..route_to(context, task, peer.id) },
        peer: peer.clone(),
        leaders: context.leaders.clone(),
        audits: context.audits.clone(),
        status: Arc::clone(&view.status),
        results: view.audit.clone(),
    }))
}

async fn seed(context: &Context, group: GroupId) -> Result<Seed, String> {
    let request = SeedRequest { group }.encode();
    context.leaders.ask_until_answered(group, kinds::LINK_SEED, request, ASK_DEADLINE).await
}

async fn succession(context: &Context, group: GroupId) -> Result<Option<Succession>, String> {
    if context.leaders.map().is_none_or(|map| !map.level.has(Feature::LinkedSplits)) {
        return Ok(None);
    }
    let request = SeedRequest { group }.encode();
    context.leaders.ask_until_answered(group, kinds::LINK_SUCCESSION, request, ASK_DEADLINE).await
}

/// The start position of an assignment, and the peers that start detached. If the log can serve no
/// peer, the assignment starts at the end of the log, and lagging peers get a full sync.
async fn base(context: &Context, task: &Task) -> Result<(Position, Seed, Vec<ClusterId>), String> {
    let seed = seed(context, task.assignment.group).await?;
    let absent = absent(&seed, &task.peers).await;
    let present = task.peers.iter().filter(|peer| !absent.contains(&peer.id));
    if let Some(lowest) = lowest(&seed, &present.cloned().collect::<Vec<_>>()) {
        return Ok((lowest, seed, absent));
    }
    let route = route_to(context, task, task.peers.first().map_or(ClusterId(0), |peer| peer.id));
    let (_, _, snapshot) = send::take_snapshot(&context.leaders, &route, seed.start, false).await?;
    let vector = Arc::new(snapshot.vector);
    let base =
        Position { id: snapshot.position, fence: snapshot.fence, closed: snapshot.closed, vector };
    Ok((base, seed, Vec::new()))
}

/// The peers that lag far behind the others and are unreachable or paused. Starting at their
/// position would delay the others for nothing, so the log is re-read only when they return.
async fn absent(seed: &Seed, peers: &[Peer]) -> Vec<ClusterId> {
    let waits = far_behind(seed, peers).into_iter().map(|mut peer| async move {
        let up = peer.link.wait_for(|link| matches!(link, Connection::Up(_)));
        let up = timeout(CONNECT_WAIT, up).await.is_ok_and(|up| up.is_ok());
        (!up || peer.record.borrow().paused).then_some(peer.id)
    });
    futures::future::join_all(waits).await.into_iter().flatten().collect()
}

/// The peers that the log can still serve, but that lag far behind another peer.
fn far_behind(seed: &Seed, peers: &[Peer]) -> Vec<Peer> {
    // The peer's acknowledged time and log index.
    let had = |peer: &Peer| {
        let acked = seed.floors.iter().find(|acked| acked.peer == peer.id);
        acked.map_or((0, 0), |acked| (acked.closed.hlc.ms(), acked.position.index))
    };
    let live = || peers.iter().filter(|peer| needs_log(seed, peer));
    let newest = live().map(had).max().unwrap_or_default();
    let old = |peer: &&Peer| {
        let (ms, index) = had(peer);
        u128::from(newest.0.saturating_sub(ms)) > DETACH_AFTER.as_millis()
            && newest.1.saturating_sub(index) > NEAR_ENTRIES
            && index >= seed.start.index
    };
    live().filter(old).cloned().collect()
}

/// Whether the log is read for a peer. A returning peer gets a full sync first, and becomes live
/// only after it has also received the log that follows the snapshot.
fn needs_log(seed: &Seed, peer: &Peer) -> bool {
    let record = peer.record.borrow();
    let merged = || seed.floors.iter().find(|acked| acked.peer == peer.id)?.merged;
    match record.standing {
        Standing::Live => true,
        Standing::Returning => merged() == Some(record.merge_epoch),
        Standing::Fenced => false,
    }
}

/// The lowest acknowledged position that is still within the log, preferring peers for which
/// [`needs_log`] holds. Fenced peers must hold nothing back, and peers behind the retained log get
/// a full sync: starting before the log's first entry would break the links to all peers.
fn lowest(seed: &Seed, peers: &[Peer]) -> Option<Position> {
    let served = |first: bool| {
        let mut positions = Vec::new();
        let fenced = |peer: &Peer| peer.record.borrow().standing == Standing::Fenced;
        for peer in peers.iter().filter(|peer| !fenced(peer) && needs_log(seed, peer) == first) {
            let acked = seed.floors.iter().find(|acked| acked.peer == peer.id);
            let at = acked.map_or(0, |acked| acked.position.index);
            if at >= seed.start.index {
                positions.push((at, seed_position(acked)));
            }
        }
        positions.into_iter().min_by_key(|(at, _)| *at).map(|(_, position)| position)
    };
    served(true).or_else(|| served(false))
}

/// Purges applied entries from the learner's log until the learner stops, and returns the reason.
async fn purge_log(raft: &RaftGroup, log: &MemoryLog, following: &Following) -> String {
    let mut last = Instant::now();
    loop {
        next_tick(PURGE_INTERVAL).await;
        if raft.status().role == RaftRole::Stopped {
            return "the learner has stopped, see its error above".into();
        }
        following.learner_is_at(raft.applied().index, Instant::now());
        if log.bytes() < PURGE_BYTES && last.elapsed() < PURGE_AFTER {
            continue;
        }
        last = Instant::now();
        if let Err(stopped) = raft.purge(raft.applied().index).await {
            return stopped.to_string();
        }
    }
}

/// Records the peers' acknowledged positions in the group, so that its log can be purged and the
/// next assignment starts there.
async fn record_acks(context: &Context, group: GroupId, link_views: &LinkViews) {
    let mut recorded: BTreeMap<ClusterId, u64> = BTreeMap::new();
    loop {
        // A home ticks at the same moment, so an idle group wakes only once.
        sleep(until_full_second()).await;
        let floors: Vec<(ClusterId, Option<Position>)> = link_views
            .lock()
            .iter()
            .map(|view| (view.status.lock().peer, view.acked.borrow().clone()))
            .collect();
        for (peer, position) in floors {
            let Some(position) = position else { continue };
            if recorded.get(&peer).is_some_and(|index| *index >= position.id.index) {
                continue;
            }
            let index = position.id.index;
            // In an acknowledged position, the group's own entry would mark a full sync (`pin`).
            let mut vector = position.vector.to_vec();
            vector.retain(|(cluster, _)| *cluster != context.own.cluster);
            let acked = AckedPosition {
                group,
                peer,
                position: position.id,
                fence: position.fence,
                closed: position.closed,
                vector,
                merged: None,
            };
            let (leaders, payload) = (&context.leaders, acked.encode());
            let result = leaders
                .ask::<()>(group, Class::Control, kinds::LINK_FLOOR, payload, ASK_DEADLINE)
                .await;
            match result {
                Ok(()) => drop(recorded.insert(peer, index)),
                // The next round retries with the latest position.
                Err(error) => {
                    tracing::debug!(%group, %peer, ?error, "acknowledged position not recorded")
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::permits;
    use flotilla_model::entry::SequenceGuard;
    use flotilla_topology::api::PeerCluster;
    use flotilla_topology::ids::LogId;
    use flotilla_topology::stamp::{Hlc, Stamp};
    use tokio::sync::watch;

    fn acked(peer: u8, index: u64) -> AckedPosition {
        AckedPosition {
            group: GroupId(1),
            peer: ClusterId(peer),
            position: LogId { term: 1, index },
            fence: SequenceGuard { term: 1, next_seq: index },
            closed: Stamp::ZERO,
            vector: vec![],
            merged: None,
        }
    }

    #[test]
    fn an_assignment_starts_at_the_position_of_the_slowest_peer() {
        let peer = |id: u8| {
            let (_, link) = watch::channel(Connection::Down(String::new()));
            let (_, record) = watch::channel(PeerCluster::default());
            let (name, permits) = (format!("c{id}"), permits());
            Peer { id: ClusterId(id), name, number: 0, link, record, permits }
        };
        let with = |id: u8, standing| {
            let (_, record) = watch::channel(PeerCluster { standing, ..PeerCluster::default() });
            Peer { record, ..peer(id) }
        };
        let seed = |start: u64| Seed {
            floors: vec![acked(2, 70), acked(3, 50), acked(4, 10)],
            start: LogId { term: 1, index: start },
        };
        let at = |start, peers: &[Peer]| lowest(&seed(start), peers).map(|base| base.id.index);
        assert_eq!(at(0, &[peer(2), peer(3)]), Some(50));
        assert_eq!(lowest(&seed(0), &[peer(2)]).unwrap().fence.next_seq, 70);
        assert_eq!(at(0, &[peer(2), peer(9)]), Some(0), "9 has nothing yet, and the log is whole");
        assert_eq!(at(20, &[peer(2), peer(9)]), Some(70), "9 needs a full sync");
        assert_eq!(at(60, &[peer(2), peer(3)]), Some(70), "3 needs a full sync");
        assert_eq!(at(80, &[peer(2), peer(3)]), None);
        let (fenced, returning) =
            (|id| with(id, Standing::Fenced), |id| with(id, Standing::Returning));
        assert_eq!(at(0, &[peer(2), returning(3), fenced(4)]), Some(70));
        assert_eq!(at(0, &[returning(3), fenced(4)]), Some(50));
        assert_eq!(at(0, &[fenced(3), fenced(4)]), None, "nothing is shipped");

        // Starting past the snapshot that the peer has merged would cause full syncs without end.
        let merged = Seed {
            floors: vec![acked(2, 70), AckedPosition { merged: Some(0), ..acked(3, 50) }],
            ..seed(0)
        };
        assert_eq!(lowest(&merged, &[peer(2), returning(3)]).unwrap().id.index, 50);
    }

    #[tokio::test]
    async fn an_unreachable_peer_far_behind_the_others_starts_detached() {
        let peer = |id: u8| {
            let (_, link) = watch::channel(Connection::Down(String::new()));
            let (_, record) = watch::channel(PeerCluster::default());
            let (name, permits) = (format!("c{id}"), permits());
            Peer { id: ClusterId(id), name, number: 0, link, record, permits }
        };
        let had = |id: u8, seconds: u64, entries: u64| {
            let closed = Stamp { hlc: Hlc::from_ms(seconds * 1000), cluster: ClusterId(1) };
            AckedPosition { closed, ..acked(id, seconds * entries) }
        };
        let seed = |floors| Seed { floors, start: LogId::default() };
        let peers = [peer(2), peer(3)];
        let of = async |floors, peers: &[Peer]| {
            absent(&seed(floors), peers).await.into_iter().map(|id| id.0).collect::<Vec<u8>>()
        };
        let two = |seconds, entries| vec![had(2, 100, entries), had(3, seconds, entries)];
        assert_eq!(of(two(80, 1000), &peers).await, [3]);
        assert!(of(two(95, 1000), &peers).await.is_empty(), "all have just stopped");
        assert!(of(two(80, 10), &peers).await.is_empty(), "hardly anything was written");
        assert!(of(two(80, 1000), &peers[1..]).await.is_empty(), "nobody else waits");
        assert_eq!(of(vec![had(2, 100, 1000)], &peers).await, [3], "3 has acknowledged nothing");
    }
}

//! How a link reacts to operator actions and failures: pauses, fences, rewinds, removals, and the
//! loss of a syncer.

use super::*;
use crate::outbound::{FullSyncRunner, GroupFullSyncs, LinkView};
use flotilla_group::replica::export::LATER;
use flotilla_topology::api::{LinkReason, Standing};
use tokio::sync::Semaphore;
use tokio::time::timeout;

mod older_peer;
mod succession;

/// The sender of one group, with controls for operator actions.
struct Rig {
    node: Arc<Node>,
    queues: PeerQueues,
    counter: BacklogCounter,
    view: LinkView,
    record: watch::Sender<PeerCluster>,
    sent: u64,
    task: tokio::task::JoinHandle<()>,
}

impl Rig {
    fn start(ca: &Authority, node: Arc<Node>, west: SocketAddr) -> Rig {
        Rig::with(ca, node, west, GroupFullSyncs::new(failing_runner()), (0, 0))
    }

    /// With a custom full-sync runner, and the numbers of the latest and the completed request.
    fn with(
        ca: &Authority,
        node: Arc<Node>,
        west: SocketAddr,
        full_syncs: GroupFullSyncs,
        (merge_epoch, merged): (u64, u64),
    ) -> Rig {
        let begin = LinkStart { merged, ..LinkStart::default() };
        Rig::beside(ca, node, west, full_syncs, (merge_epoch, begin), None)
    }

    /// With a backlog limit, as if other peers shared the learner.
    fn beside(
        ca: &Authority,
        node: Arc<Node>,
        west: SocketAddr,
        full_syncs: GroupFullSyncs,
        (merge_epoch, begin): (u64, LinkStart),
        detach_bytes: Option<usize>,
    ) -> Rig {
        let link = dial(&ca.tls(identity(EAST, Role::Syncer, "s1")).unwrap(), west, 10.0);
        let route = Route { detach_bytes, ..route() };
        Rig::over(link, node, full_syncs, (merge_epoch, begin), route)
    }

    /// Uses an existing dialer.
    fn over(
        link: watch::Receiver<LinkStatus>,
        node: Arc<Node>,
        full_syncs: GroupFullSyncs,
        (merge_epoch, begin): (u64, LinkStart),
        route: Route,
    ) -> Rig {
        let (queues, counter) = (PeerQueues::default(), BacklogCounter::default());
        let events = queues.add(counter.clone());
        let peer = PeerCluster { merge_epoch, ..PeerCluster::default() };
        let (record, record_watch) = watch::channel(peer);
        let sent = begin.base.id.index;
        let (outbound, view) =
            Outbound::new(route, begin, counter.clone(), events, link, record_watch, full_syncs);
        let task = tokio::spawn(outbound.run());
        Rig { node, queues, counter, view, record, sent, task }
    }

    fn commit(&mut self, entries: u64) {
        let next = self.sent + 1..=self.sent + entries;
        self.sent += entries;
        self.queues.send(&LearnerEvent::Committed(next.map(learned).collect()));
    }

    fn arrived(&self) -> u64 {
        let groups = self.node.groups.lock();
        groups.values().map(|(cursor, _)| cursor.index).min().unwrap_or(0)
    }

    fn state(&self) -> LinkState {
        self.view.status.lock().state
    }

    async fn until(&self, what: &str, is_so: impl Fn(&Rig) -> bool) {
        let deadline = Instant::now() + Duration::from_secs(30);
        while !is_so(self) {
            let status = self.view.status.lock().clone();
            assert!(Instant::now() < deadline, "{what}: {status:?}, arrived {}", self.arrived());
            sleep(Duration::from_millis(10)).await;
        }
    }

    async fn all_arrive(&self) {
        self.until("all arrive", |rig| rig.arrived() == rig.sent && rig.counter.bytes() == 0).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_peer_gets_nothing_and_everything_when_it_is_resumed() {
    let ca = authority();
    let (node, west, _keep) = west(&ca).await;
    let mut rig = Rig::start(&ca, node, west);
    rig.commit(100);
    rig.all_arrive().await;
    rig.record.send_modify(|peer| peer.paused = true);
    rig.until("it is paused", |rig| rig.state() == LinkState::Paused).await;
    assert!(rig.view.status.lock().detail.contains("flotilla link resume"));
    rig.commit(50);
    rig.until("the entries are buffered", |rig| rig.view.status.lock().backlog_entries == 50).await;
    assert_eq!(rig.arrived(), 100);
    let status = rig.view.status.lock().clone();
    assert!(status.entry_bytes == 164.0 && status.floor_age_seconds.is_some(), "{status:?}");
    let acked = rig.view.acked.borrow().as_ref().map(|acked| acked.id.index);
    assert_eq!(acked, Some(100), "the log is kept from there");
    rig.record.send_modify(|peer| peer.paused = false);
    rig.all_arrive().await;
    rig.until("it is live", |rig| rig.state() == LinkState::Live).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rewind_asks_for_the_cursor_again_and_loses_nothing() {
    let ca = authority();
    let (node, west, _keep) = west(&ca).await;
    let mut rig = Rig::start(&ca, node, west);
    rig.commit(100);
    rig.all_arrive().await;
    // The receiver keeps its cursor but drops its record of merged effects, so that only later
    // merges are counted.
    for (cursor, merged) in rig.node.groups.lock().values_mut() {
        *cursor = LogId { term: 1, index: 100 };
        merged.clear();
    }
    rig.record.send_modify(|peer| peer.rewind_epoch += 1);
    rig.commit(50);
    rig.all_arrive().await;
    rig.until("it is live", |rig| rig.state() == LinkState::Live).await;
    let merged: usize = rig.node.groups.lock().values().map(|(_, merged)| merged.len()).sum();
    assert_eq!(merged, 50, "once each");
}

/// A runner that completes one full sync per permit, and records the request of each that starts.
fn held_runner() -> (FullSyncRunner, Arc<Semaphore>, Arc<Mutex<Vec<u64>>>) {
    let (ends, begun) = (Arc::new(Semaphore::new(0)), Arc::new(Mutex::new(Vec::new())));
    let (permits, started) = (Arc::clone(&ends), Arc::clone(&begun));
    let runner: FullSyncRunner = Arc::new(move |_, _, order, _| {
        started.lock().push(order.request);
        let permits = Arc::clone(&permits);
        Box::pin(async move {
            permits.acquire().await.expect("it is never closed").forget();
            Ok(())
        })
    });
    (runner, ends, begun)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_is_completed_only_by_a_full_sync_that_started_after_it() {
    let ca = authority();
    let (node, west, _keep) = west(&ca).await;
    // The receiver has some data, but the request is still open: the previous syncer died.
    node.has_begun();
    let (runner, ends, begun) = held_runner();
    let mut rig = Rig::with(&ca, node, west, GroupFullSyncs::new(runner), (1, 0));
    rig.until("the new syncer starts the full sync", |_| *begun.lock() == [1]).await;
    rig.record.send_modify(|peer| peer.merge_epoch = 2);
    ends.add_permits(1);
    rig.until("the later request gets its own full sync", |_| *begun.lock() == [1, 2]).await;
    ends.add_permits(1);
    rig.until("it is live", |rig| rig.state() == LinkState::Live).await;
    rig.commit(5);
    rig.all_arrive().await;
    assert_eq!(*begun.lock(), [1, 2], "both are done");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partial_mesh_blocks_only_a_new_cluster() {
    let ca = authority();
    let (node, west, _keep) = west(&ca).await;
    *node.gap.lock() = Some("partial mesh: `north` does not know `east`".into());
    let mut rig = Rig::start(&ca, Arc::clone(&node), west);
    rig.commit(10);
    rig.until("it is refused", |rig| rig.state() == LinkState::Refused).await;
    assert!(rig.view.status.lock().detail.contains("does not know `east`"));
    assert_eq!(rig.arrived(), 0);
    *node.gap.lock() = None;
    rig.all_arrive().await;
    *node.gap.lock() = Some("somebody was removed elsewhere".into());
    rig.record.send_modify(|peer| peer.rewind_epoch += 1);
    rig.commit(5);
    rig.all_arrive().await;
    rig.until("it is live", |rig| rig.state() == LinkState::Live).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fenced_or_removed_peer_causes_no_backpressure() {
    let ca = authority();
    let (node, west, _keep) = west(&ca).await;
    let mut rig = Rig::start(&ca, node, west);
    rig.commit(10);
    rig.all_arrive().await;
    rig.record.send_modify(|peer| peer.standing = Standing::Fenced);
    rig.until("it is fenced", |rig| rig.state() == LinkState::Fenced).await;
    rig.commit(500);
    rig.until("it costs no memory", |rig| rig.counter.bytes() == 0).await;
    assert_eq!(rig.arrived(), 10);
    assert!(!rig.task.is_finished());
    // The missed entries are no longer buffered, so the assignment restarts and re-reads the log.
    rig.record.send_modify(|peer| peer.standing = Standing::Returning);
    rig.until("the assignment restarts", |rig| rig.task.is_finished()).await;

    let (node, west, _keep) = super::west(&ca).await;
    let mut rig = Rig::start(&ca, node, west);
    rig.commit(10);
    rig.all_arrive().await;
    let (record, _) = watch::channel(PeerCluster::default());
    drop(std::mem::replace(&mut rig.record, record));
    rig.commit(7);
    rig.until("the peer is removed", |rig| rig.counter.bytes() == 0).await;
    rig.commit(7);
    rig.until("later entries are discarded too", |rig| rig.counter.bytes() == 0).await;
    assert_eq!(rig.arrived(), 10);
    assert!(!rig.task.is_finished(), "the assignment's other links continue");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connected_cluster_is_notified_when_it_is_fenced() {
    let ca = authority();
    let tls = |cluster| ca.tls(identity(cluster, Role::Syncer, "s1")).unwrap();
    let sink = Arc::new(Sink { knows: EAST, ..Sink::default() });
    let west = listen(&tls(WEST), sink.clone());
    let mut link = dial(&tls(EAST), west, 10.0);
    up(&mut link).await;
    *sink.fenced.lock() = Some("this cluster has fenced yours: yours must rejoin".into());
    let why = refused(&mut link).await;
    assert!(why.contains("has fenced yours"), "{why}");
    *sink.fenced.lock() = None;
    up(&mut link).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_syncer_is_dialed_when_one_falls_silent() {
    let ca = authority();
    let tls = |cluster, name| ca.tls(identity(cluster, Role::Syncer, name)).unwrap();
    let sink = Arc::new(Sink { knows: EAST, ..Sink::default() });
    let delay = Duration::from_millis(30);
    let first = Path::start(listen(&tls(WEST, "s1"), sink.clone()), delay, 0.0).await;
    let second = Path::start(listen(&tls(WEST, "s2"), sink), delay, 0.0).await;
    let mut link = dial_all(&tls(EAST, "s1"), &[first.address, second.address], 60.0);
    let before = up(&mut link).await;
    assert_eq!(before.connection.remote_address(), first.address);
    // The syncer goes silent, as if it had been killed.
    first.cut(true);
    let silent = Instant::now();
    refused(&mut link).await;
    let after = up(&mut link).await;
    let took = silent.elapsed();
    assert_eq!(after.connection.remote_address(), second.address);
    assert!(took < Duration::from_secs(3), "{took:?}");
    println!("the next syncer was reached after {took:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_syncer_is_dialed_when_one_reaches_no_nodes() {
    let ca = authority();
    let (lost, first, _keep) = west(&ca).await;
    lost.leaderless.store(true, Ordering::SeqCst);
    let (node, second, _keep_too) = super::west(&ca).await;
    let tls = ca.tls(identity(EAST, Role::Syncer, "s1")).unwrap();
    let link = dial_all(&tls, &[first, second], 10.0);
    let full_syncs = GroupFullSyncs::new(failing_runner());
    let mut rig = Rig::over(link, node, full_syncs, (0, LinkStart::default()), route());
    rig.commit(10);
    rig.all_arrive().await;
    rig.until("it is live", |rig| rig.state() == LinkState::Live).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queued_full_sync_neither_stops_shipping_nor_shows_as_refused() {
    let ca = authority();
    let (runner, ends, begun) = held_runner();
    let (full_syncs, permits) = (GroupFullSyncs::new(runner), Arc::new(Semaphore::new(1)));
    let (node, west, _keep) = west(&ca).await;
    node.has_begun();
    let first = Rig::with(&ca, node.clone(), west, full_syncs.with_permits(&permits), (1, 0));
    first.until("the full sync starts", |_| *begun.lock() == [1]).await;
    let mut rig = Rig::with(&ca, node, west, full_syncs.with_permits(&permits), (2, 0));
    let waits = |rig: &Rig| rig.view.status.lock().detail.contains("queued behind other");
    rig.until("the full sync is queued", |rig| waits(rig) && rig.state() == LinkState::Merging)
        .await;
    rig.commit(10);
    rig.all_arrive().await;
    assert_eq!(*begun.lock(), [1]);
    ends.add_permits(1);
    rig.until("the queued full sync starts", |_| *begun.lock() == [1, 2]).await;

    let full = || FullSyncError::local(format!("16 cuts are being read here already: {LATER}"));
    let runner: FullSyncRunner = Arc::new(move |_, _, _, _| Box::pin(async move { Err(full()) }));
    let (node, west, _keep_too) = super::west(&ca).await;
    let rig = Rig::with(&ca, node, west, GroupFullSyncs::new(runner), (1, 0));
    let says_busy = |rig: &Rig| rig.view.status.lock().detail.contains(LATER);
    rig.until("the local nodes are busy", says_busy).await;
    assert_eq!(rig.state(), LinkState::Merging);
}

/// The value of a peer's gauge.
fn gauge(name: &str, peer: &str) -> Option<f64> {
    let text = flotilla_net::http::install_metrics().render();
    let of = |line: &&str| line.starts_with(name) && line.contains(&format!("peer=\"{peer}\""));
    text.lines().find(of)?.rsplit(' ').next()?.parse().ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gauges_are_reset_when_the_group_moves_or_the_peer_is_removed() {
    flotilla_net::http::install_metrics();
    let ca = authority();
    let start = async |name: &str| {
        let (node, west, keep) = super::west(&ca).await;
        let tls = ca.tls(identity(EAST, Role::Syncer, "s1")).unwrap();
        let route = Route { peer_name: name.into(), ..route() };
        let begin = (0, LinkStart::default());
        let link = dial(&tls, west, 10.0);
        let mut rig = Rig::over(link, node, GroupFullSyncs::new(failing_runner()), begin, route);
        rig.commit(10);
        rig.all_arrive().await;
        rig.until("the gauge is published", |_| gauge("flotilla_link_live", name) == Some(1.0))
            .await;
        rig.record.send_modify(|peer| peer.paused = true);
        rig.commit(50);
        let waits = |_: &Rig| gauge("flotilla_link_backlog_entries", name) == Some(50.0);
        rig.until("the entries are buffered", waits).await;
        (rig, keep)
    };
    let ended = |name| {
        let live = gauge("flotilla_link_live", name);
        live.is_some_and(f64::is_nan) && gauge("flotilla_link_backlog_entries", name) == Some(0.0)
    };
    let (moved, _keep) = start("moved").await;
    moved.task.abort();
    moved.until("another syncer has the group", |_| ended("moved")).await;
    let (mut removed, _keep_too) = start("removed").await;
    let (record, _) = watch::channel(PeerCluster::default());
    drop(std::mem::replace(&mut removed.record, record));
    removed.until("the peer is removed", |_| ended("removed")).await;
}

#[test]
fn the_ping_timeout_scales_with_the_round_trip_time() {
    let ms = |rtt_ms| crate::link::ping_timeout(rtt_ms).as_millis();
    assert_eq!((ms(Some(0.5)), ms(Some(60.0)), ms(Some(300.0))), (1250, 1250, 1250));
    assert_eq!((ms(Some(400.0)), ms(None)), (1600, 1600));
    assert_eq!((ms(Some(-5.0)), ms(Some(1e12))), (1250, 8000));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_restart_waits_for_the_full_sync_of_another_peer() {
    let ca = authority();
    let (runner, ends, begun) = held_runner();
    let full_syncs = GroupFullSyncs::new(runner);
    let (node, west, _keep) = west(&ca).await;
    node.has_begun();
    let other = Rig::with(&ca, node, west, full_syncs.clone(), (1, 0));
    let (node, west, _keep_too) = super::west(&ca).await;
    let mut rig = Rig::with(&ca, node, west, full_syncs, (0, 0));
    other.until("the full sync starts", |_| *begun.lock() == [1]).await;
    rig.commit(10);
    rig.all_arrive().await;
    rig.record.send_modify(|peer| peer.standing = Standing::Fenced);
    rig.until("it is fenced", |rig| rig.state() == LinkState::Fenced).await;
    rig.commit(50);
    rig.until("the entries are not buffered", |rig| rig.counter.bytes() == 0).await;
    rig.record.send_modify(|peer| peer.standing = Standing::Live);
    rig.until("the link needs the log re-read", |rig| rig.state() == LinkState::CatchingUp).await;
    assert!(!rig.task.is_finished(), "a restart would abort the full sync");
    ends.add_permits(1);
    rig.until("the assignment restarts", |rig| rig.task.is_finished()).await;
    other.until("the other full sync completes", |rig| rig.state() == LinkState::Live).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_a_peer_aborts_its_full_sync() {
    let ca = authority();
    let (runner, _ends, begun) = held_runner();
    let full_syncs = GroupFullSyncs::new(runner);
    let (node, west, _keep) = west(&ca).await;
    node.has_begun();
    let mut rig = Rig::with(&ca, node, west, full_syncs.clone(), (1, 0));
    rig.until("the full sync starts", |_| *begun.lock() == [1] && full_syncs.any()).await;
    let (record, _) = watch::channel(PeerCluster::default());
    drop(std::mem::replace(&mut rig.record, record));
    rig.until("no full sync is running", |_| !full_syncs.any()).await;
}

/// A returning peer whose learner starts after entry 100.
fn back() -> (u64, LinkStart) {
    let base = Position { id: LogId { term: 1, index: 100 }, ..Position::default() };
    (0, LinkStart { base, detached: true, ..LinkStart::default() })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_far_behind_gets_a_full_sync_if_rereading_the_log_would_delay_others() {
    let ca = authority();
    let (runner, ends, begun) = held_runner();
    let full_syncs = GroupFullSyncs::new(runner);
    let (node, west, _keep) = west(&ca).await;
    node.has_begun();
    let mut alone = Rig::beside(&ca, node, west, full_syncs.clone(), back(), Some(1000));
    alone.commit(10);
    alone.until("the log is re-read", |rig| rig.task.is_finished()).await;
    assert!(begun.lock().is_empty());

    let (node, west, _keep_too) = super::west(&ca).await;
    let begin = (0, LinkStart::default());
    let mut other = Rig::beside(&ca, node, west, full_syncs.clone(), begin, Some(1000));
    other.commit(10);
    other.all_arrive().await;
    other.until("it is live", |rig| rig.state() == LinkState::Live).await;
    let (node, west, _keep_all) = super::west(&ca).await;
    let path = Path::start(west, Duration::from_millis(1), 0.0).await;
    path.cut(true);
    node.has_begun();
    let mut rig = Rig::beside(&ca, node, path.address, full_syncs, back(), Some(1000));
    rig.commit(10);
    rig.until("nothing is kept for it", |rig| rig.counter.bytes() == 0).await;
    path.cut(false);
    rig.until("the full sync starts", |_| begun.lock().len() == 1).await;
    assert!(!rig.task.is_finished());
    ends.add_permits(1);
    rig.until("the rest comes from the log", |rig| rig.task.is_finished()).await;
    assert_eq!(begun.lock().len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_stays_parked_is_detached() {
    let ca = authority();
    let full_syncs = GroupFullSyncs::new(failing_runner());
    let (node, west, _keep) = west(&ca).await;
    let begin = || (0, LinkStart::default());
    let mut other = Rig::beside(&ca, node, west, full_syncs.clone(), begin(), Some(1000));
    other.commit(1);
    other.all_arrive().await;
    let (node, west, _keep_too) = super::west(&ca).await;
    node.parks.store(true, Ordering::SeqCst);
    let mut rig = Rig::beside(&ca, node, west, full_syncs, begin(), Some(1000));
    rig.commit(50);
    rig.until("it is parked", |rig| rig.state() == LinkState::Parked).await;
    assert!(rig.counter.bytes() > 1000);
    rig.until("nothing is kept for it", |rig| rig.counter.bytes() == 0).await;
    rig.commit(50);
    rig.until("later entries are discarded too", |rig| rig.counter.bytes() == 0).await;
    rig.until("the status names the cause", |rig| rig.view.status.lock().detail.contains("clock"))
        .await;
    let status = rig.view.status.lock().clone();
    assert!(status.state == LinkState::Parked && status.lag_seconds > 9.0, "{status:?}");
    let left = status.parked_seconds_left.expect("the time left");
    assert!(left > 0.0 && left <= 29.5 && status.detail.contains("catches up in"), "{status:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_receiver_that_loses_what_it_acknowledged_stops_the_link() {
    let ca = authority();
    let (node, west, _keep) = west(&ca).await;
    let (runner, _go, begun) = held_runner();
    let mut rig = Rig::with(&ca, node, west, GroupFullSyncs::new(runner), (0, 0));
    rig.commit(100);
    rig.all_arrive().await;
    rig.node.has_begun(); // back at the first entry, under the open stream
    rig.commit(1);
    let reason = |rig: &Rig| rig.view.status.lock().reason;
    rig.until("it stops", |rig| reason(rig) == Some(LinkReason::ReceiverRolledBack)).await;
    rig.record.send_modify(|peer| peer.merge_epoch = 1);
    rig.commit(1);
    rig.until("the backlog grows", |rig| rig.view.status.lock().backlog_entries == 2).await;
    let status = rig.view.status.lock().clone();
    assert!(status.state == LinkState::Refused && status.lag_unknown, "{status:?}");
    assert!(status.detail.contains("flotilla link rejoin west"), "{status:?}");
    assert_eq!((rig.arrived(), begun.lock().len()), (1, 0), "nothing is sent");
}

/// Other groups are waiting for its permit.
#[tokio::test]
async fn a_full_sync_fails_at_once_if_no_node_can_take_a_snapshot() {
    let tls = authority().tls(identity(EAST, Role::Syncer, "s1")).unwrap();
    let (_keep, map) = watch::channel(None);
    let runtime = tokio::runtime::Handle::current();
    let (leaders, route) = (Leaders::new(tls, "east".into(), map, runtime), route());
    let cut =
        |keep| crate::full_sync::send::take_snapshot(&leaders, &route, LogId::default(), keep);
    let soon = Duration::from_secs(1);
    assert!(timeout(soon, cut(true)).await.expect("a full sync does not retry").is_err());
    assert!(timeout(soon, cut(false)).await.is_err(), "a starting assignment keeps retrying");
}

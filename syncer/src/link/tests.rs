//! Both ends of a link in one process. The path between them delays and drops packets and can be
//! cut, and behind the receiving end a fake node answers as a group's leader would.

use super::accept::{self, Host, Opened};
use super::dial::{Dialer, Link, LinkStatus, first_turn};
use super::transport;
use crate::full_sync::FullSyncError;
use crate::learner::backpressure::BacklogCounter;
use crate::learner::learned::{Learned, Position};
use crate::learner::{LearnerEvent, PeerQueues};
use crate::link::accept::{AskedHistories, OpenedAudit, OpenedFullSync};
use crate::local::leaders::Leaders;
use crate::outbound::{GroupFullSyncs, LinkStart, Outbound};
use crate::process::config::MEMORY_DEFAULT;
use crate::route::Route;
use crate::wire::{Batch, Hello, LINK_VERSION, Message};
use bytes::Bytes;
use flotilla_group::messages::relay::Relayed;
use flotilla_group::messages::sync::{
    Answer, BatchResult, CursorsAnswer, LeaderIs, RemoteAnswer, RemoteBatch, RemoteEffect,
};
use flotilla_model::entry::SequenceGuard;
use flotilla_net::tls::Tls;
use flotilla_net::tls::issue::Authority;
use flotilla_net::transport::{ReplyTo, Server, Service, kinds};
use flotilla_topology::api::{
    ClusterMap, GroupInfo, LinkState, NamespaceInfo, NamespaceSpec, NodeAddresses, NodeInfo,
    PeerCluster, ReplicaInfo, View,
};
use flotilla_topology::ids::{
    ClusterId, GroupId, Identity, Incarnation, LogId, NamespaceId, Origin, ReplicaId, Role,
};
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::stamp::Stamp;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, sleep_until};

mod holds;
mod relay;
mod thin;
mod unauthenticated;
mod west;

use west::{Node, west};

const EAST: ClusterId = ClusterId(1);
const WEST: ClusterId = ClusterId(2);

/// A UDP relay that delays every packet, in both directions.
struct Path {
    address: SocketAddr,
    cut: Arc<AtomicBool>,
    /// Bytes that the bottleneck has dropped.
    dropped: Arc<AtomicUsize>,
}

impl Path {
    async fn start(to: SocketAddr, delay: Duration, loss: f64) -> Path {
        Path::shaped(to, delay, loss, None).await
    }

    /// With a bottleneck of `rate` bits per second in the forward direction.
    async fn shaped(to: SocketAddr, delay: Duration, loss: f64, rate: Option<u64>) -> Path {
        let front = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
        let back = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
        back.connect(to).await.unwrap();
        let (address, cut) = (front.local_addr().unwrap(), Arc::new(AtomicBool::new(false)));
        let client: Arc<Mutex<Option<SocketAddr>>> = Arc::default();
        let there = carry(delay, {
            let back = Arc::clone(&back);
            move |packet| drop(back.try_send(&packet))
        });
        let dropped = Arc::<AtomicUsize>::default();
        let there = match rate {
            Some(rate) => thin::bottleneck(rate, there, Arc::clone(&dropped)),
            None => there,
        };
        let home = carry(delay, {
            let (front, client) = (Arc::clone(&front), Arc::clone(&client));
            move |packet: Bytes| {
                if let Some(to) = *client.lock() {
                    let _ = front.try_send_to(&packet, to);
                }
            }
        });
        let seen = Arc::clone(&client);
        tokio::spawn(pump(front, loss, 1, Arc::clone(&cut), there, move |from| {
            *seen.lock() = Some(from);
        }));
        tokio::spawn(pump(back, loss, 2, Arc::clone(&cut), home, |_| {}));
        Path { address, cut, dropped }
    }

    fn cut(&self, cut: bool) {
        self.cut.store(cut, Ordering::SeqCst);
    }
}

type Delayed = mpsc::UnboundedSender<(Instant, Bytes)>;

fn carry(delay: Duration, send: impl Fn(Bytes) + Send + 'static) -> Delayed {
    let (queue, mut waiting) = mpsc::unbounded_channel::<(Instant, Bytes)>();
    tokio::spawn(async move {
        while let Some((came, packet)) = waiting.recv().await {
            if came + delay > Instant::now() {
                sleep_until((came + delay).into()).await;
            }
            send(packet);
        }
    });
    queue
}

async fn pump(
    socket: Arc<UdpSocket>,
    loss: f64,
    seed: u64,
    cut: Arc<AtomicBool>,
    to: Delayed,
    from: impl Fn(SocketAddr) + Send + 'static,
) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut buffer = vec![0; 65_536];
    loop {
        let Ok((len, sender)) = socket.recv_from(&mut buffer).await else { continue };
        from(sender);
        let lost = cut.load(Ordering::SeqCst) || rng.random_bool(loss);
        if !lost && to.send((Instant::now(), Bytes::copy_from_slice(&buffer[..len]))).is_err() {
            return;
        }
    }
}

fn identity(cluster: ClusterId, role: Role, name: &str) -> Identity {
    Identity { cluster, role, name: name.into() }
}

fn authority() -> Authority {
    Authority::create("test", 2).unwrap()
}

fn hello(cluster: ClusterId) -> Hello {
    Hello { oldest: 1, newest: LINK_VERSION, cluster, incarnation: Incarnation(1), layout: 1 }
}

/// Accepts streams and counts their bytes, without any leaders.
#[derive(Default)]
struct Sink {
    knows: ClusterId,
    /// If set, every cluster is refused with this reason.
    fenced: Mutex<Option<String>>,
    bytes: Arc<AtomicUsize>,
    echo: Arc<relay::Echo>,
}

impl Host for Sink {
    fn hello(&self) -> Hello {
        Hello { newest: self.echo.version.unwrap_or(LINK_VERSION), ..hello(WEST) }
    }

    fn relays(&self, asked: super::relay::AskedRelay) {
        tokio::spawn(Arc::clone(&self.echo).serve(asked));
    }

    fn stopping(&self) -> Option<watch::Receiver<bool>> {
        Some(self.echo.stopping.subscribe())
    }

    fn admits(&self, cluster: ClusterId) -> Result<(), String> {
        match &*self.fenced.lock() {
            Some(reason) => Err(reason.clone()),
            None if cluster == self.knows => Ok(()),
            None => Err(format!("cluster {cluster} is not a peer of this cluster")),
        }
    }

    fn knows(&self) -> Vec<(ClusterId, View)> {
        vec![(EAST, View::Counts)]
    }

    fn opened(&self, mut stream: Opened) {
        let bytes = Arc::clone(&self.bytes);
        tokio::spawn(async move {
            while let Ok(message) = stream.wire.next().await {
                if let Message::Batch(batch) = message {
                    let len: usize = batch.effects.iter().map(|e| e.body.len()).sum();
                    bytes.fetch_add(len, Ordering::SeqCst);
                }
            }
        });
    }

    fn full_syncs(&self, _merge: OpenedFullSync) {
        panic!("this test runs no full sync");
    }

    fn audits(&self, _audit: OpenedAudit) {
        panic!("this test runs no audit");
    }

    fn histories(&self, _asked: AskedHistories) {
        panic!("no sender here has a history");
    }
}

fn listen(tls: &Tls, host: Arc<dyn Host>) -> SocketAddr {
    let endpoint =
        transport::endpoint("127.0.0.1:0".parse().unwrap(), tls, MEMORY_DEFAULT).unwrap();
    let address = endpoint.local_addr().unwrap();
    tokio::spawn(accept::run(endpoint, host));
    address
}

fn dial(tls: &Tls, to: SocketAddr, rtt_ms: f64) -> watch::Receiver<LinkStatus> {
    dial_all(tls, &[to], rtt_ms)
}

/// Dials the addresses in this order.
fn dial_all(tls: &Tls, to: &[SocketAddr], rtt_ms: f64) -> watch::Receiver<LinkStatus> {
    let (status, link) = watch::channel(LinkStatus::Down(String::new()));
    tokio::spawn(Arc::new(dialer(tls, to, rtt_ms)).run(status));
    link
}

fn dialer(tls: &Tls, to: &[SocketAddr], rtt_ms: f64) -> Dialer {
    let mut syncers: Vec<_> = to.iter().map(SocketAddr::to_string).collect();
    syncers.rotate_right(first_turn(tls.identity()) % to.len());
    let peer = PeerCluster {
        id: WEST,
        name: "west".into(),
        syncers,
        rtt_ms: Some(rtt_ms),
        ..PeerCluster::default()
    };
    let cluster = tls.identity().cluster;
    Dialer {
        limiter: None,
        homes: Box::new(|| Box::new(drop)),
        endpoint: transport::endpoint("127.0.0.1:0".parse().unwrap(), tls, MEMORY_DEFAULT).unwrap(),
        tls: tls.clone(),
        hello: Box::new(move || hello(cluster)),
        peer: watch::channel(peer).1,
    }
}

async fn up(link: &mut watch::Receiver<LinkStatus>) -> Arc<Link> {
    let wait = link.wait_for(|status| matches!(status, LinkStatus::Up(_)));
    match &*tokio::time::timeout(Duration::from_secs(20), wait).await.unwrap().unwrap() {
        LinkStatus::Up(link) => Arc::clone(link),
        LinkStatus::Down(_) => unreachable!(),
    }
}

async fn refused(link: &mut watch::Receiver<LinkStatus>) -> String {
    let reason = |status: &LinkStatus| match status {
        LinkStatus::Down(reason) if !reason.is_empty() => Some(reason.clone()),
        _ => None,
    };
    let wait = link.wait_for(|status| reason(status).is_some());
    reason(&tokio::time::timeout(Duration::from_secs(20), wait).await.unwrap().unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fenced_peer_may_be_a_guest_that_only_forwards_requests() {
    let ca = authority();
    let tls = |cluster| ca.tls(identity(cluster, Role::Syncer, "s1")).unwrap();
    let sink = Sink { knows: EAST, fenced: Mutex::new(Some("fenced".into())), ..Sink::default() };
    let west = [listen(&tls(WEST), Arc::new(sink))];
    assert!(dialer(&tls(ClusterId(3)), &west, 10.0).visit(0).await.is_err());
    let (link, lost) = dialer(&tls(EAST), &west, 10.0).visit(0).await.unwrap();
    let answer = super::relay::ask(&link, "request".into()).await;
    assert!(matches!(answer, Relayed::Answered(_)), "{answer:?}");
    let (mut send, _receive) = link.connection.open_bi().await.unwrap();
    send.write_all(&Message::AskMarks { namespace: "default".into() }.encode()).await.unwrap();
    let cause = lost.await.to_string();
    assert!(cause.contains("may only forward"), "{cause}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_link_needs_the_right_cluster_role_and_authority() {
    let ca = authority();
    let tls = |cluster, role| ca.tls(identity(cluster, role, "s1")).unwrap();
    let sink = Arc::new(Sink { knows: EAST, ..Sink::default() });
    let west = listen(&tls(WEST, Role::Syncer), sink.clone());
    let ours = tls(EAST, Role::Syncer);
    up(&mut dial(&ours, west, 10.0)).await;

    let why = refused(&mut dial(&tls(ClusterId(3), Role::Syncer), west, 10.0)).await;
    assert!(why.contains("not a peer of this cluster"), "{why}");
    let why = refused(&mut dial(&tls(EAST, Role::Node), west, 10.0)).await;
    assert!(why.contains("not a syncer"), "{why}");
    let untrusted = authority().tls(identity(EAST, Role::Syncer, "s1")).unwrap();
    refused(&mut dial(&untrusted, west, 10.0)).await;
    let elsewhere = listen(&tls(ClusterId(9), Role::Syncer), sink);
    let why = refused(&mut dial(&ours, elsewhere, 10.0)).await;
    assert!(why.contains("dialed cluster 2"), "{why}");
}

/// A relay to `to` that passes the packets of the first source that it sees, or else of any other.
async fn filter_by_source(to: SocketAddr, passes_first: bool, from: Instant) -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut buffer, mut first, mut client) = (vec![0; 65_536], None, to);
        while let Ok((len, source)) = socket.recv_from(&mut buffer).await {
            if source == to {
                let _ = socket.send_to(&buffer[..len], client).await;
            } else if (*first.get_or_insert(source) == source) == passes_first
                && Instant::now() >= from
            {
                client = source;
                let _ = socket.send_to(&buffer[..len], to).await;
            }
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_link_passes_a_stale_nat_entry_and_a_firewall_that_wants_the_listening_port() {
    let ca = authority();
    let tls = |cluster| ca.tls(identity(cluster, Role::Syncer, "s1")).unwrap();
    let west = listen(&tls(WEST), Arc::new(Sink { knows: EAST, ..Sink::default() }));
    // By then the dialer has begun to try new ports.
    let later = Instant::now() + 3 * super::dial_timeout(Some(10.0));
    let stale = filter_by_source(west, false, Instant::now()).await;
    let strict = filter_by_source(west, true, later).await;
    for mut link in [stale, strict].map(|path| dial(&tls(EAST), path, 10.0)) {
        up(&mut link).await;
    }
}

#[test]
fn numbered_syncers_dial_different_syncers_first() {
    let first = |n| first_turn(&identity(EAST, Role::Syncer, &format!("east-s{n}"))) % 3;
    let mut firsts = [1, 2, 3].map(first);
    firsts.sort_unstable();
    assert_eq!(firsts, [0, 1, 2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_stream_has_a_large_window_and_survives_thousands_of_gaps() {
    use super::reassembly::OrderedStream;
    let ca = authority();
    let tls = |cluster| ca.tls(identity(cluster, Role::Syncer, "s1")).unwrap();
    let any = "127.0.0.1:0".parse().unwrap();
    let [east, west] = [EAST, WEST]
        .map(|cluster| transport::endpoint(any, &tls(cluster), MEMORY_DEFAULT).unwrap());
    let path = Path::start(west.local_addr().unwrap(), Duration::from_millis(30), 0.0).await;
    // The whole window leaves in one burst, and every other packet of it is lost.
    let lossy = every_other_large_packet_is_lost(path.address, 3000).await;
    let mut config = transport::client_config(&tls(EAST), None, Arc::default()).unwrap();
    let mut tuning = transport::tuning(None, Duration::from_secs(30), Arc::default());
    let mut burst = quinn::congestion::BbrConfig::default();
    burst.initial_window(16 << 20);
    tuning.congestion_controller_factory(Arc::new(burst)).mtu_discovery_config(None);
    config.transport_config(Arc::new(tuning));
    let dialing = east.connect_with(config, lossy, "flotilla").unwrap();
    let (sender, receiver) = tokio::join!(dialing, async { west.accept().await.unwrap().await });
    let (sender, receiver) = (sender.unwrap(), receiver.unwrap());
    let mut sent = vec![0u8; 12 << 20];
    StdRng::seed_from_u64(7).fill(&mut sent[..]);
    let (mut send, _answers) = sender.open_bi().await.unwrap();
    let written = futures::FutureExt::now_or_never(send.write_all(&sent));
    assert!(matches!(written, Some(Ok(()))), "the window must hold it all: {written:?}");
    let (_answer, stream) = receiver.accept_bi().await.unwrap();
    let (mut stream, mut read, mut filled) = (OrderedStream::new(stream), vec![0; sent.len()], 0);
    while filled < read.len() {
        filled += stream.read(&mut read[filled..]).await.unwrap();
    }
    assert!(read == sent);
}

/// A relay to `to` that drops this many packets after the handshake.
async fn every_other_large_packet_is_lost(to: SocketAddr, count: usize) -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket2::SockRef::from(&socket).set_recv_buffer_size(8 << 20).unwrap();
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut buffer, mut client, mut large) = (vec![0; 65_536], to, 0);
        while let Ok((len, from)) = socket.recv_from(&mut buffer).await {
            let is_large = from != to && len > 1000;
            client = if from == to { client } else { from };
            large += usize::from(is_large);
            if !(is_large && large % 2 == 0 && (20..20 + 2 * count).contains(&large)) {
                let _ = socket.send_to(&buffer[..len], if from == to { client } else { to }).await;
            }
        }
    });
    address
}

/// Sends `bytes` of incompressible batches over four streams, and returns the rate in MB/s.
async fn throughput(link: &Link, arrived: &AtomicUsize, bytes: usize) -> f64 {
    let before = arrived.load(Ordering::SeqCst);
    let mut noise = vec![0u8; 512 << 10];
    StdRng::seed_from_u64(7).fill(&mut noise[..]);
    let body = Bytes::from(noise);
    let mut wires = Vec::new();
    let started = Instant::now();
    for group in 0..4u32 {
        let (send, receive) = link.connection.open_bi().await.unwrap();
        let wire = super::stream::Wire::start(send, receive, |_| {});
        let group = GroupId(group);
        wire.send(Message::Open {
            namespace: "default".into(),
            group,
            slots: SlotRange::ALL,
            shape: Default::default(),
        });
        for index in 1..=(bytes / 4 / body.len()) as u64 {
            wire.send(Message::Batch(batch(group, index, body.clone())));
        }
        wires.push(wire);
    }
    let want = before + bytes / 4 / body.len() * 4 * body.len();
    while arrived.load(Ordering::SeqCst) < want && started.elapsed() < Duration::from_secs(30) {
        sleep(Duration::from_millis(5)).await;
    }
    let moved = arrived.load(Ordering::SeqCst) - before;
    moved as f64 / 1e6 / started.elapsed().as_secs_f64()
}

fn batch(group: GroupId, index: u64, body: Bytes) -> Batch {
    Batch {
        origin: Origin { cluster: EAST, incarnation: Incarnation(1) },
        group,
        slots: SlotRange::ALL,
        from: LogId { term: 1, index: index - 1 },
        to: LogId { term: 1, index },
        closed: Stamp::ZERO,
        fence: SequenceGuard::default(),
        vector: vec![],
        sent_ms: 0,
        evaluated_ms: 1,
        effects: vec![RemoteEffect { index, slot: Some(Slot(1)), body }],
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wan_with_loss_carries_ten_megabytes_a_second() {
    let ca = authority();
    let tls = |cluster| ca.tls(identity(cluster, Role::Syncer, "s1")).unwrap();
    let arrived = Arc::new(AtomicUsize::new(0));
    let sink = Sink { knows: EAST, bytes: Arc::clone(&arrived), ..Sink::default() };
    let west = listen(&tls(WEST), Arc::new(sink));
    let path = Path::start(west, Duration::from_millis(30), 0.001).await;
    let link = up(&mut dial(&tls(EAST), path.address, 60.0)).await;
    let mut best: f64 = 0.0;
    // The machine may be busy with other tests; what counts is what the link can do.
    for _ in 0..3 {
        best = best.max(throughput(&link, &arrived, 64 << 20).await);
        println!("{best:.1} MB/s at 60 ms and 0.1 % loss");
        if best >= 10.0 {
            break;
        }
    }
    assert!(best >= 10.0, "{best:.1} MB/s");
}

fn learned(index: u64) -> Arc<Learned> {
    let id = |index: u64| LogId { term: u64::from(index > 0), index };
    let slot = Slot((index * 37 % 16_384) as u16);
    let effect = RemoteEffect { index, slot: Some(slot), body: Bytes::from(vec![7; 100]) };
    Arc::new(Learned {
        prev: id(index - 1),
        at: Position { id: id(index), ..Position::default() },
        effects: vec![effect],
        bytes: 164,
        evaluated_ms: flotilla_base::clock::wall_ms(),
        urgent: true,
    })
}

fn route() -> Route {
    Route {
        origin: Origin { cluster: EAST, incarnation: Incarnation(1) },
        own_name: "east".into(),
        namespace: "default".into(),
        group: GroupId(77),
        slots: SlotRange::ALL,
        shape: Default::default(),
        assignment_epoch: 1,
        peer: WEST,
        peer_name: "west".into(),
        memory: 32 << 20,
        detach_bytes: None,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_learned_is_merged_once_over_a_path_that_is_cut_and_heals() {
    let ca = authority();
    let (node, west, _keep) = west(&ca).await;
    let path = Path::start(west, Duration::from_millis(5), 0.001).await;
    let link = dial(&ca.tls(identity(EAST, Role::Syncer, "s1")).unwrap(), path.address, 10.0);

    let (queues, counter) = (PeerQueues::default(), BacklogCounter::default());
    let events = queues.add(counter.clone());
    let (_record, record_watch) = watch::channel(PeerCluster::default());
    let (outbound, view) = Outbound::new(
        route(),
        LinkStart::default(),
        counter.clone(),
        events,
        link,
        record_watch,
        GroupFullSyncs::new(failing_runner()),
    );
    tokio::spawn(outbound.run());
    let total = 3000u64;
    for chunk in 0..30 {
        let entries = (chunk * 100 + 1..=chunk * 100 + 100).map(learned).collect();
        queues.send(&LearnerEvent::Committed(entries));
        path.cut((10..13).contains(&chunk));
        sleep(Duration::from_millis(20)).await;
    }
    let deadline = Instant::now() + Duration::from_secs(60);
    let done = || view.acked.borrow().as_ref().is_some_and(|acked| acked.id.index == total);
    while !done() && Instant::now() < deadline {
        sleep(Duration::from_millis(20)).await;
    }
    assert!(done(), "stopped at {:?}, {:?}", view.acked.borrow(), view.status.lock());
    assert_eq!(counter.bytes(), 0, "all memory is given back");
    for (target, (cursor, merged)) in node.groups.lock().iter() {
        assert_eq!(cursor.index, total);
        let slots = SlotRange::partition(target.0, 3);
        let mine = |index: &u64| slots.contains(Slot((index * 37 % 16_384) as u16));
        assert_eq!(*merged, (1..=total).filter(mine).collect::<Vec<_>>(), "{target}");
    }
    let settled = || {
        let status = view.status.lock();
        status.state == LinkState::Live && status.backlog_entries == 0
    };
    while !settled() && Instant::now() < deadline {
        sleep(Duration::from_millis(20)).await;
    }
    let status = view.status.lock().clone();
    assert_eq!((status.state, status.backlog_entries), (LinkState::Live, 0));
    println!("p50 {:?} s, p99 {:?} s", status.lag_p50_seconds, status.lag_p99_seconds);
}

/// A runner for tests that need no full sync. It always fails.
fn failing_runner() -> crate::outbound::FullSyncRunner {
    std::sync::Arc::new(|_, _, _, _| {
        Box::pin(async {
            Err(FullSyncError::remote("these tests have no state to merge".to_owned()))
        })
    })
}

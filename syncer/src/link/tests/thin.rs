//! Links over paths that are slow rather than broken, and over both address families.

use super::*;
use crate::link::bandwidth::Limiter;
use crate::outbound::LinkView;

/// As a router does, the bottleneck drops what would wait longer than this.
const QUEUE_TIME_MAX: Duration = Duration::from_millis(50);

pub fn bottleneck(bits_per_second: u64, to: Delayed, dropped: Arc<AtomicUsize>) -> Delayed {
    let (queue, mut waiting) = mpsc::unbounded_channel::<(Instant, Bytes)>();
    tokio::spawn(async move {
        let mut free_at = Instant::now();
        while let Some((came, packet)) = waiting.recv().await {
            if free_at > came + QUEUE_TIME_MAX {
                dropped.fetch_add(packet.len(), Ordering::SeqCst);
                continue;
            }
            let micros = packet.len() as u64 * 8_000_000 / bits_per_second;
            free_at = free_at.max(came) + Duration::from_micros(micros);
            let _ = to.send((free_at, packet));
        }
    });
    queue
}

/// Acknowledges every batch, unless it is mute.
#[derive(Default)]
struct Acker {
    streams: AtomicUsize,
    mute: Arc<AtomicBool>,
    version: u8,
}

impl Host for Acker {
    fn hello(&self) -> Hello {
        Hello { newest: self.version, ..hello(WEST) }
    }

    fn admits(&self, _cluster: ClusterId) -> Result<(), String> {
        Ok(())
    }

    fn knows(&self) -> Vec<(ClusterId, View)> {
        Vec::new()
    }

    fn opened(&self, Opened { group, mut wire, .. }: Opened) {
        self.streams.fetch_add(1, Ordering::SeqCst);
        let mute = Arc::clone(&self.mute);
        tokio::spawn(async move {
            wire.send(Message::Cursor { group, cursor: LogId::default() });
            while let Ok(Message::Batch(Batch { to: cursor, .. })) = wire.next().await {
                if !mute.load(Ordering::SeqCst) {
                    wire.send(Message::Ack { group, cursor, received_ms: 0, committed_ms: 0 });
                }
            }
        });
    }

    fn full_syncs(&self, _merge: OpenedFullSync) {}

    fn audits(&self, _audit: OpenedAudit) {}

    fn histories(&self, _asked: AskedHistories) {}
}

struct Sender {
    queues: PeerQueues,
    view: LinkView,
    written: u64,
    _record: watch::Sender<PeerCluster>,
}

impl Sender {
    fn write(&mut self, bytes: usize) {
        self.written += 1;
        let mut noise = vec![0u8; bytes];
        StdRng::seed_from_u64(self.written).fill(&mut noise[..]);
        let mut entry = Learned { bytes, ..(*learned(self.written)).clone() };
        entry.effects[0].body = noise.into();
        self.queues.send(&LearnerEvent::Committed(vec![Arc::new(entry)]));
    }

    fn is_done(&self) -> bool {
        self.view.acked.borrow().as_ref().is_some_and(|acked| acked.id.index == self.written)
    }

    fn state(&self) -> LinkState {
        self.view.status.lock().state
    }
}

/// Some groups over one connection. Both ends read wire versions up to `version`.
struct Rig {
    acker: Arc<Acker>,
    path: Path,
    link: Arc<Link>,
    senders: Vec<Sender>,
}

impl Rig {
    async fn start(bits_per_second: u64, groups: u32, version: u8) -> Rig {
        Rig::capped(bits_per_second, groups, version, None).await
    }

    async fn capped(
        bits_per_second: u64,
        groups: u32,
        version: u8,
        limiter: Option<Arc<Limiter>>,
    ) -> Rig {
        let ca = authority();
        let tls = |cluster| ca.tls(identity(cluster, Role::Syncer, "s1")).unwrap();
        let acker = Arc::new(Acker { version, ..Acker::default() });
        let west = listen(&tls(WEST), acker.clone());
        let path = Path::shaped(west, Duration::from_millis(30), 0.0, Some(bits_per_second)).await;
        let mut status = dial_from(&tls(EAST), "127.0.0.1:0", path.address, version, limiter);
        let link = up(&mut status).await;
        let sender = |group| {
            let (queues, counter) = (PeerQueues::default(), BacklogCounter::default());
            let (events, (record, record_watch)) =
                (queues.add(counter.clone()), watch::channel(PeerCluster::default()));
            let (route, full_syncs) =
                (Route { group, ..route() }, GroupFullSyncs::new(failing_runner()));
            let (outbound, view) = Outbound::new(
                route,
                LinkStart::default(),
                counter,
                events,
                status.clone(),
                record_watch,
                full_syncs,
            );
            tokio::spawn(outbound.run());
            Sender { queues, view, written: 0, _record: record }
        };
        let senders = (0..groups).map(GroupId).map(sender).collect();
        let rig = Rig { acker, path, link, senders };
        rig.until("all are live", |sender| sender.state() == LinkState::Live).await;
        rig
    }

    async fn until(&self, what: &str, is_so: impl Fn(&Sender) -> bool) {
        let deadline = Instant::now() + Duration::from_secs(90);
        while let Some(sender) = self.senders.iter().find(|sender| !is_so(sender)) {
            assert!(Instant::now() < deadline, "{what}: {:?}", sender.view.status.lock());
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Everything arrives on the first streams, and little more than `bytes` is sent for it.
    async fn delivers(&self, bytes: usize) {
        let began = Instant::now();
        self.until("all arrive", |sender| {
            assert!(sender.state().is_served(), "{:?}", sender.view.status.lock());
            sender.is_done()
        })
        .await;
        assert_eq!(self.acker.streams.load(Ordering::SeqCst), self.senders.len(), "no reset");
        let sent = self.link.connection.stats().udp_tx.bytes as usize;
        let dropped = self.path.dropped.load(Ordering::SeqCst);
        println!("{bytes} bytes: {sent} sent, {dropped} dropped, in {:?}", began.elapsed());
        assert!(sent < bytes + bytes / 4, "{sent} bytes sent for {bytes}, {dropped} dropped");
    }
}

fn dial_from(
    tls: &Tls,
    listen: &str,
    to: SocketAddr,
    newest: u8,
    limiter: Option<Arc<Limiter>>,
) -> watch::Receiver<LinkStatus> {
    let peer = PeerCluster { id: WEST, syncers: vec![to.to_string()], ..PeerCluster::default() };
    let dialer = Dialer {
        limiter,
        homes: Box::new(|| Box::new(drop)),
        endpoint: transport::endpoint(listen.parse().unwrap(), tls, MEMORY_DEFAULT).unwrap(),
        tls: tls.clone(),
        hello: Box::new(move || Hello { newest, ..hello(EAST) }),
        peer: watch::channel(PeerCluster { rtt_ms: Some(60.0), ..peer }).1,
    };
    let (status, link) = watch::channel(LinkStatus::Down(String::new()));
    tokio::spawn(Arc::new(dialer).run(status));
    link
}

async fn large_entry_arrives(version: u8) {
    let mut rig = Rig::start(3_000_000, 1, version).await;
    rig.senders[0].write(3 << 20);
    rig.senders[0].write(10);
    rig.delivers(3 << 20).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_that_takes_longer_than_the_stall_timeout_is_sent_once() {
    tokio::join!(large_entry_arrives(LINK_VERSION), large_entry_arrives(2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backlog_of_many_groups_is_sent_once() {
    let mut rig = Rig::start(10_000_000, 8, LINK_VERSION).await;
    rig.senders.iter_mut().for_each(|sender| sender.write(1 << 20));
    rig.delivers(8 << 20).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_capped_link_is_shared_between_groups_and_does_not_stall() {
    // Version 2 sends no progress reports, and the large entry outlasts the stall timeout.
    let mut rig = Rig::capped(100_000_000, 2, 2, Some(Limiter::new("west", 250_000))).await;
    let began = Instant::now();
    rig.senders[0].write(1_500_000);
    (0..10).for_each(|_| rig.senders[1].write(10_000));
    rig.until("the small entries arrive", |sender| sender.written == 1 || sender.is_done()).await;
    assert!(!rig.senders[0].is_done());
    rig.delivers(1_600_000).await;
    assert!(began.elapsed() > Duration::from_secs(6), "{:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_burst_after_a_trickle_does_not_flood_the_path() {
    let mut rig = Rig::start(20_000_000, 4, LINK_VERSION).await;
    for _ in 0..300 {
        rig.senders[0].write(10_000);
        sleep(Duration::from_millis(15)).await;
    }
    let window = rig.link.connection.stats().path.cwnd;
    assert!(window < 600_000, "a window of {window} bytes on a path that holds 275 kB");
    rig.senders.iter_mut().for_each(|sender| sender.write(2 << 20));
    rig.delivers(3_000_000 + (8 << 20)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_link_that_moves_nothing_stays_stalled_and_shows_its_lag() {
    let mut rig = Rig::start(10_000_000, 1, LINK_VERSION).await;
    rig.acker.mute.store(true, Ordering::SeqCst);
    rig.senders[0].write(10);
    rig.until("it stalls", |sender| sender.state() == LinkState::Stalled).await;
    let status = rig.senders[0].view.status.lock().clone();
    assert!((5.0..10.0).contains(&status.lag_seconds) && !status.lag_unknown, "{status:?}");
    assert!(rig.acker.streams.load(Ordering::SeqCst) > 1, "although its stream was reopened");
    rig.acker.mute.store(false, Ordering::SeqCst);
    rig.until("it recovers", |sender| sender.state() == LinkState::Live).await;
    assert_eq!(rig.senders[0].view.status.lock().lag_seconds, 0.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_of_the_other_address_family_is_dialed() {
    if std::net::UdpSocket::bind("[::1]:0").is_err() {
        return eprintln!("skipped: this machine has no IPv6 loopback");
    }
    let ca = authority();
    let tls = |cluster| ca.tls(identity(cluster, Role::Syncer, "s1")).unwrap();
    for (ours, theirs) in [("[::1]:0", "127.0.0.1:0"), ("127.0.0.1:0", "[::1]:0")] {
        let endpoint =
            transport::endpoint(theirs.parse().unwrap(), &tls(WEST), MEMORY_DEFAULT).unwrap();
        let west = endpoint.local_addr().unwrap();
        tokio::spawn(accept::run(endpoint, Arc::new(Sink { knows: EAST, ..Sink::default() })));
        up(&mut dial_from(&tls(EAST), ours, west, LINK_VERSION, None)).await;
    }
}

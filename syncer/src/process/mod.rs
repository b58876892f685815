//! The syncer process: registers with PD, maintains links to the peer clusters, runs every group
//! assignment that PD gives it, and accepts incoming streams from other clusters.
//!
//! It persists only the last cluster map, so that it can start without PD. PD decides which syncer
//! ships which group; it is harmless if two syncers ship the same group for a while.

mod applied_mesh;
pub(crate) mod assignment;
pub mod config;
mod guests;
mod homes;
mod host;
mod marks;
pub(crate) mod peer_nodes;
mod peers;
mod poll;
pub mod ports;
mod ready;
mod relay;
pub mod settings;

use crate::audit::Audits;
use crate::full_sync::scope::KnownRequests;
use crate::inbound::Budget;
use crate::learner::backpressure::SendBudget;
use crate::link::accept::{self, Host};
use crate::link::bandwidth::Limiter;
use crate::link::dial::Dialer;
use crate::local::leaders::{Leaders, MapWatch};
use crate::local::splits;
use crate::process::assignment::{Context, LinkViews, Task};
use crate::process::config::Config;
use crate::process::peers::{PeerSet, Peers};
use crate::process::ports::{
    AppendThrottles, RaftService, StartError, bind_link_within, bind_rpc, check_identity, with_port,
};
use crate::process::settings::{Options, Settings};
use crate::route::{FullSyncPermits, Peer, SMALL_SYNCS_MAX};
use crate::wire::Shape;
use flotilla_base::threads::RaftThreads;
use flotilla_client::leader::NodeClients;
use flotilla_net::http::{Health, Http, ready_route};
use flotilla_net::pd_client::{PdClient, PdError};
use flotilla_net::subjects::{self, Subjects};
use flotilla_net::tls::Tls;
use flotilla_net::transport::Server;
use flotilla_raft::RaftGroups;
use flotilla_topology::api::{
    Assignment, ClusterMap, LinkStatus, PdRequest, PdResponse, SyncerInfo,
};
use flotilla_topology::ids::{GroupId, Identity, Incarnation, Origin, Role};
use flotilla_topology::refusal::RefusalKind;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quinn::Endpoint;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{MissedTickBehavior, interval, sleep};

/// The heartbeat interval. PD reassigns our groups after one second of silence.
const HEARTBEAT: Duration = Duration::from_millis(250);
/// One in this many heartbeats includes the link statuses. During a return all do, because PD
/// takes its next steps from them.
const BEATS_PER_LINK_REPORT: u32 = 4;
/// Wait before PD is asked again after it failed.
const PD_PAUSE: Duration = Duration::from_secs(1);
/// How long assignments wait for a map with their groups before PD is asked again.
const MAP_WAIT: Duration = Duration::from_millis(200);
/// A group gets a new assignment at most this often: each changes the group's membership twice.
const RENEW_PAUSE: Duration = Duration::from_secs(2);
/// Threads for the learners' Raft tasks, which mostly wait.
const RAFT_THREADS: usize = 2;

/// A running syncer. Dropping it stops it at once, which loses nothing.
pub struct Syncer {
    shared: Arc<Shared>,
    rpc: Option<Server>,
    http: Option<Http>,
    tasks: JoinSet<()>,
    addresses: [SocketAddr; 3],
    _threads: RaftThreads,
}

struct Shared {
    info: SyncerInfo,
    tls: Tls,
    pd: PdClient,
    map: MapWatch,
    leaders: Leaders,
    groups: RaftGroups,
    throttles: AppendThrottles,
    /// Memory of the receiving side.
    budget: Budget,
    audits: Audits,
    send_budget: Arc<SendBudget>,
    full_sync_requests: KnownRequests,
    small_syncs: FullSyncPermits,
    endpoint: Endpoint,
    config: Config,
    options: Options,
    /// The bandwidth caps, by the name of the peer.
    limiters: Mutex<BTreeMap<String, Arc<Limiter>>>,
    peers: Arc<Peers>,
    relay: Arc<relay::Relay>,
    peer_reports: peer_nodes::PeerReports,
    streams: peer_nodes::Streams,
    /// The highest mesh version that all synced groups have applied.
    mesh_applied: Arc<AtomicU64>,
    assignments: Mutex<BTreeMap<GroupId, RunningAssignment>>,
    raft: tokio::runtime::Handle,
}

fn has_obsolete_map(error: &PdError) -> bool {
    RefusalKind::of(&error.to_string()) == Some(RefusalKind::ObsoleteMap)
}

struct RunningAssignment {
    assignment: Assignment,
    incarnation: Incarnation,
    link_views: LinkViews,
    task: AbortHandle,
}

impl Syncer {
    /// Starts the syncer. It serves once PD has registered it, and retries until then.
    pub async fn start(config: Config) -> Result<Syncer, StartError> {
        Syncer::start_with(config.into()).await
    }

    /// As [`Syncer::start`], with all settings.
    pub async fn start_with(settings: Settings) -> Result<Syncer, StartError> {
        Syncer::open_boxed(settings).await
    }

    /// Boxed, so that the future is compiled here and not again in every crate that awaits it.
    fn open_boxed(settings: Settings) -> BoxFuture<'static, Result<Syncer, StartError>> {
        Box::pin(Syncer::open(settings))
    }

    async fn open(Settings { config, options }: Settings) -> Result<Syncer, StartError> {
        let tls = Tls::load(&config.tls)?;
        check_identity(&config, tls.identity())?;
        flotilla_net::http::install_metrics();
        let threads = RaftThreads::start(RAFT_THREADS)?;
        let mut pd = PdClient::new(config.pd.clone(), tls.clone());
        if let Some(dir) = &config.dir {
            std::fs::create_dir_all(dir)?;
            pd = pd.with_map_file(dir.join("map.json"));
        }
        let endpoint = bind_link_within(&config.listen.link, &tls, config.memory).await?;
        let map = pd.watch_map();
        let raft = threads.handle();
        let here = config.datacenter.clone();
        let leaders = Leaders::new(tls.clone(), here, map.clone(), raft.clone());
        let (groups, throttles) = (RaftGroups::default(), AppendThrottles::default());
        let service = RaftService { groups: groups.clone(), doors: Arc::clone(&throttles) };
        let (started, runtime) =
            (Arc::new(std::sync::OnceLock::new()), tokio::runtime::Handle::current());
        let service = marks::RpcService { raft: service, shared: Arc::clone(&started), runtime };
        let (addr, own) = (&config.listen.rpc, config.cluster);
        let allow = move |peer: &Identity| peer.cluster == own && peer.role == Role::Node;
        let rpc = bind_rpc(addr, &tls, allow, Arc::new(service), &raft).await?;
        let mut info = config.info();
        let addresses = [rpc.local_addr(), endpoint.local_addr()?];
        info.rpc = with_port(&info.rpc, addresses[0]);
        info.link = with_port(&info.link, addresses[1]);
        let http_addr = config.listen.http.clone();
        let (peers, runtime) = (Arc::<Peers>::default(), tokio::runtime::Handle::current());
        let nodes = NodeClients::in_datacenter(tls.clone(), config.datacenter.clone(), runtime);
        let relay = Arc::new(relay::Relay::new(map.clone(), Arc::clone(&peers), nodes));
        let shared = Arc::new(Shared {
            info,
            tls,
            pd,
            map,
            leaders,
            groups,
            throttles,
            budget: Budget::new(usize::try_from(config.memory).unwrap_or(usize::MAX)),
            audits: Audits::new(config.audit_every),
            send_budget: SendBudget::new(usize::try_from(config.memory).unwrap_or(usize::MAX)),
            full_sync_requests: KnownRequests::default(),
            small_syncs: Arc::new(Semaphore::new(SMALL_SYNCS_MAX)),
            endpoint,
            config,
            options,
            limiters: Mutex::default(),
            peers,
            relay,
            peer_reports: Default::default(),
            streams: Default::default(),
            mesh_applied: Arc::default(),
            assignments: Mutex::default(),
            raft,
        });
        started.get_or_init(|| Arc::downgrade(&shared));
        let http = bind_http(&http_addr, &shared).await?;
        let addresses = [addresses[0], addresses[1], http.local_addr()];
        let mut tasks = JoinSet::new();
        tasks.spawn(accept::run(shared.endpoint.clone(), Arc::clone(&shared) as Arc<dyn Host>));
        tasks.spawn(Arc::clone(&shared).follow_map());
        tasks.spawn(Arc::clone(&shared).serve_pd());
        let (leaders, applied) = (shared.leaders.clone(), Arc::clone(&shared.mesh_applied));
        tasks.spawn(applied_mesh::follow(leaders, shared.map.clone(), applied));
        let (map, name) = (shared.map.clone(), shared.info.name.clone());
        tasks.spawn(subjects::follow(move || {
            let map = map.borrow().clone();
            let all = map.iter().flat_map(|map| &map.groups);
            let own = all.filter(|group| group.learners.iter().any(|it| it.syncer == name));
            Subjects { groups: own.map(|group| group.id).collect(), map }
        }));
        let (rpc, http) = (Some(rpc), Some(http));
        Ok(Syncer { shared, rpc, http, tasks, addresses, _threads: threads })
    }

    /// The listening addresses: rpc, link, http.
    pub fn addresses(&self) -> [SocketAddr; 3] {
        self.addresses
    }

    /// The state of every outgoing link and group.
    pub fn links(&self) -> Vec<LinkStatus> {
        self.shared.links()
    }

    /// Shuts down gracefully. Killing the process is just as safe, but costs its peers a timeout.
    pub async fn shutdown(mut self) {
        // First, because the reply to a forwarded write waits for the log streams.
        self.shared.relay.drain().await;
        self.tasks.shutdown().await;
        self.shared.end_all();
        self.shared.endpoint.close(0u32.into(), b"the syncer is shutting down");
        let _ =
            tokio::time::timeout(Duration::from_secs(1), self.shared.endpoint.wait_idle()).await;
        if let Some(rpc) = self.rpc.take() {
            rpc.shutdown().await;
        }
        if let Some(http) = self.http.take() {
            http.shutdown().await;
        }
    }
}

impl Drop for Syncer {
    fn drop(&mut self) {
        self.shared.end_all();
        self.shared.endpoint.close(0u32.into(), b"the syncer is shutting down");
    }
}

async fn bind_http(addr: &str, shared: &Arc<Shared>) -> Result<Http, StartError> {
    let failed = |source| StartError::Listen { key: "listen.http", addr: addr.to_owned(), source };
    let of_health = Arc::downgrade(shared);
    let health = move || match of_health.upgrade() {
        Some(shared) => shared.health(),
        None => Health::new(false, serde_json::json!({ "detail": "stopping" })),
    };
    let of_links = Arc::downgrade(shared);
    let links = move || {
        let links = of_links.upgrade().map(|shared| shared.links()).unwrap_or_default();
        async move { axum::Json(links) }
    };
    let extra = axum::Router::new().route("/api/v1/links", axum::routing::get(links));
    let of_ready = Arc::downgrade(shared);
    let ready = ready_route(move || match of_ready.upgrade() {
        Some(shared) => shared.readiness(),
        None => Health::new(false, serde_json::json!({ "reasons": ["stopping"] })),
    });
    Http::bind(addr, health, extra.merge(ready)).await.map_err(failed)
}

impl Shared {
    /// The link statuses of the current peers. An assignment may still list a peer that was
    /// removed.
    fn links(&self) -> Vec<LinkStatus> {
        let incarnation = self.hello().incarnation;
        let all: Vec<LinkStatus> = self
            .assignments
            .lock()
            .values()
            .filter(|kept| kept.incarnation == incarnation)
            .flat_map(|kept| assignment::statuses(&kept.link_views))
            .collect();
        all.into_iter().filter(|link| self.peers.has(link.peer)).collect()
    }

    fn health(&self) -> Health {
        let known = self.map.borrow().is_some();
        let links = self.links();
        let live = links.iter().filter(|link| link.state.moves());
        let transfers: Vec<_> = {
            let assignments = self.assignments.lock();
            assignments.values().flat_map(|kept| assignment::transfers(&kept.link_views)).collect()
        };
        let details = serde_json::json!({
            "name": self.info.name,
            "groups": self.assignments.lock().len(),
            "links": links.len(),
            "links_live": live.count(),
            "transfers": transfers,
            "detail": if known { "serving" } else { "no map yet: PD has not answered" },
        });
        Health::new(known, details)
    }

    fn end_all(&self) {
        for (_, kept) in std::mem::take(&mut *self.assignments.lock()) {
            kept.task.abort();
        }
        self.peers.end_all();
    }

    /// Ends the assignments of a split's parents without waiting for PD's list. To a peer that has
    /// heard from the children, a parent would look like a copy that was rolled back.
    fn end_retired(&self, map: &ClusterMap) {
        self.assignments.lock().retain(|group, kept| {
            let is_retired = splits::is_retired(map, *group);
            if is_retired {
                kept.task.abort();
            }
            !is_retired
        });
    }

    /// Keeps a dialer for each peer of the map, and stops shipping retired groups.
    async fn follow_map(self: Arc<Self>) {
        let mut map = self.map.clone();
        let mut unchecked: Vec<String> = self.options.bandwidth_to.keys().cloned().collect();
        loop {
            let now = map.borrow_and_update().clone();
            if let Some(now) = now {
                self.update_peers(&now);
                self.end_retired(&now);
                for name in std::mem::take(&mut unchecked) {
                    if now.peers.iter().all(|peer| peer.name != name) {
                        tracing::warn!(%name, "`bandwidth_to` names a cluster that is not a peer");
                    }
                }
            }
            if map.changed().await.is_err() {
                return;
            }
        }
    }

    fn limiter(&self, peer: &str) -> Option<Arc<Limiter>> {
        let cap = self.options.cap(peer)?;
        let mut limiters = self.limiters.lock();
        Some(limiters.entry(peer.to_owned()).or_insert_with(|| Limiter::new(peer, cap)).clone())
    }

    fn reached_caps(&self) -> BTreeMap<String, u64> {
        let limiters = self.limiters.lock();
        limiters.iter().filter_map(|(peer, it)| Some((peer.clone(), it.reached_cap()?))).collect()
    }

    fn update_peers(self: &Arc<Self>, map: &ClusterMap) {
        self.peers.update(map, |peer| {
            let (shared, fallback) = (Arc::downgrade(self), self.hello());
            let hello = move || shared.upgrade().map_or(fallback.clone(), |shared| shared.hello());
            let (endpoint, tls) = (self.endpoint.clone(), self.tls.clone());
            let homes = homes::listener(self.leaders.clone(), peer.borrow().id);
            let homes = self.peer_reports.record(peer.borrow().id, homes);
            let homes = self.relay.guests.listen(peer.borrow().id, homes);
            let limiter = self.limiter(&peer.borrow().name);
            Dialer { endpoint, tls, hello: Box::new(hello), homes, limiter, peer }
        });
    }

    /// Registers with PD and follows its assignments. Registers again whenever PD refuses this
    /// syncer.
    async fn serve_pd(self: Arc<Self>) {
        let mut logged = None;
        loop {
            if let Err(error) = self.register().await {
                if has_obsolete_map(&error) {
                    self.start_over().await;
                }
                // Log each error once: a PD that has lost its store refuses every attempt
                // immediately.
                if logged.as_ref() != Some(&error) {
                    tracing::warn!("cannot register with PD: {error}");
                    logged = Some(error);
                }
                sleep(PD_PAUSE).await;
                continue;
            }
            logged = None;
            tokio::select! {
                () = self.heartbeats() => {}
                () = self.watch_assignments() => {}
            }
        }
    }

    async fn register(&self) -> Result<(), PdError> {
        let syncer = self.info.clone();
        let registered = self.pd.call(PdRequest::RegisterSyncer { syncer }).await?;
        // Registering has ended all earlier assignments at PD.
        self.end_assignments();
        if let PdResponse::Registered { map } = registered
            && map.cluster != self.config.cluster
        {
            let (theirs, ours) = (map.cluster, self.config.cluster);
            let what = format!(
                "PD serves cluster {theirs}, but this syncer is in cluster {ours}: check `pd`"
            );
            return Err(PdError::Refused(what));
        }
        Ok(())
    }

    fn end_assignments(&self) {
        self.assignments.lock().retain(|_, kept| {
            kept.task.abort();
            false
        });
    }

    /// Gives up a map that describes groups which no longer exist. A syncer stores nothing else.
    async fn start_over(&self) {
        self.end_assignments();
        if let Err(error) = self.pd.discard_map().await {
            tracing::error!(%error, "cannot set map.json aside");
        }
    }

    /// Sends heartbeats until PD no longer knows this syncer.
    async fn heartbeats(&self) {
        let mut beats = interval(HEARTBEAT);
        beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut beat = 0u32;
        loop {
            beats.tick().await;
            let is_due = beat.is_multiple_of(BEATS_PER_LINK_REPORT) || self.peers.any_returns();
            let links = is_due.then(|| self.links());
            let views = if links.is_some() { self.views() } else { Vec::new() };
            let name = self.info.name.clone();
            self.pd.report_reached_caps(self.reached_caps());
            match self.pd.call(PdRequest::SyncerHeartbeat { name, links, views }).await {
                Ok(_) => beat = beat.wrapping_add(1),
                Err(PdError::Refused(reason)) => {
                    tracing::warn!(%reason, "PD refused the heartbeat: registering again");
                    return sleep(PD_PAUSE).await;
                }
                Err(error) if has_obsolete_map(&error) => return,
                // The client has already retried for a while; the next heartbeat tries again.
                Err(PdError::Unavailable(_)) => {}
            }
        }
    }

    /// Follows the assignments until PD no longer knows this syncer. An assignment that has moved
    /// to another syncer ends as soon as PD reports that.
    async fn watch_assignments(self: &Arc<Self>) {
        let (mut version, mut groups) = (0, Vec::new());
        let (mut peer_set, mut maps) = (self.peers.set(), self.map.clone());
        loop {
            let name = self.info.name.clone();
            let answer = tokio::select! {
                answer = self.pd.call(PdRequest::WatchAssignments { name, version }) => answer,
                // No assignment starts without a peer, so apply the list again when the peers
                // change.
                Ok(()) = peer_set.changed() => {
                    Ok(PdResponse::Assignments { version, groups: groups.clone() })
                }
            };
            match answer {
                Ok(PdResponse::Assignments { version: newer, groups: wanted }) => {
                    maps.mark_unchanged();
                    // If the map lacks a group, version 0 makes PD return the list again.
                    let complete = self.assign(&wanted);
                    groups = wanted;
                    version = if complete { newer } else { 0 };
                    if !complete {
                        tokio::select! {
                            Ok(()) = maps.changed() => {}
                            () = sleep(MAP_WAIT) => {}
                        }
                    }
                }
                Ok(_) => sleep(PD_PAUSE).await,
                Err(PdError::Refused(reason)) => {
                    tracing::warn!(%reason, "PD returned no assignments: registering again");
                    return sleep(PD_PAUSE).await;
                }
                Err(PdError::Unavailable(_)) => sleep(PD_PAUSE).await,
            }
        }
    }

    /// Starts and stops assignments to match PD's list. Returns false if the map lacks a group.
    fn assign(self: &Arc<Self>, wanted: &[Assignment]) -> bool {
        let map = self.map.borrow().clone();
        let Some(map) = map else { return false };
        // An assignment's peers are fixed when it starts, so update them first.
        self.update_peers(&map);
        let Some(peers) = self.peers.all_in(map.incarnation) else { return false };
        if peers.is_empty() {
            return true; // this is called again when a peer appears
        }
        let mut assignments = self.assignments.lock();
        assignments.retain(|_, kept| {
            let stays = wanted.contains(&kept.assignment);
            if !stays {
                kept.task.abort();
            }
            stays
        });
        let memory = self.config.stream_memory(wanted.len() * peers.len());
        let mut complete = true;
        for assignment in wanted {
            if assignments.contains_key(&assignment.group) {
                continue;
            }
            match task_for(&map, assignment, &peers, memory) {
                Some(task) => {
                    assignments.insert(assignment.group, self.start_assignment(&map, task));
                }
                None => complete = false,
            }
        }
        complete
    }

    fn start_assignment(self: &Arc<Self>, map: &ClusterMap, task: Task) -> RunningAssignment {
        let context = Context {
            own: Origin { cluster: map.cluster, incarnation: map.incarnation },
            leaders: self.leaders.clone(),
            groups: self.groups.clone(),
            throttles: Arc::clone(&self.throttles),
            runtime: self.raft.clone(),
            audits: self.audits.clone(),
            send_budget: Arc::clone(&self.send_budget),
            pd: self.pd.clone(),
            full_sync_requests: self.full_sync_requests.clone(),
            small_syncs: Arc::clone(&self.small_syncs),
            peers: Arc::clone(&self.peers),
        };
        let (link_views, assignment) = (LinkViews::default(), task.assignment.clone());
        let (shared, shown) = (Arc::clone(self), Arc::clone(&link_views));
        let ready = {
            let (pd, name) = (self.pd.clone(), self.info.name.clone());
            let (group, learner) = (assignment.group, assignment.learner);
            async move || report_ready(&pd, name, group, learner).await
        };
        let task = tokio::spawn(async move {
            let (began, assignment) = (Instant::now(), task.assignment.clone());
            let known: PeerSet = task.peers.iter().map(|peer| (peer.id, peer.number)).collect();
            let mut peer_set = shared.peers.set();
            let peer_added = async {
                // This cannot fail, because `shared` keeps the sender alive.
                let _ = peer_set.wait_for(|set| !set.is_subset(&known)).await;
            };
            // A receiver checks the shape when a stream is opened.
            let (mut maps, namespace, shape) =
                (shared.map.clone(), task.namespace.clone(), task.shape);
            let reshaped = async {
                let is_reshaped = |map: &Option<Arc<ClusterMap>>| {
                    let mut all = map.iter().flat_map(|map| &map.namespaces);
                    all.any(|it| it.spec.name == namespace && Shape::of(it.options) != shape)
                };
                let _ = maps.wait_for(is_reshaped).await;
            };
            let reason = tokio::select! {
                reason = assignment::run(context, task, shown, ready) => reason,
                () = peer_added => "a peer was added, or the incarnation was raised".to_owned(),
                () = reshaped => "the colocation of the namespace changed".to_owned(),
            };
            tracing::warn!(
                group = %assignment.group, %reason,
                "group assignment ended: requesting a new one"
            );
            sleep(RENEW_PAUSE.saturating_sub(began.elapsed())).await;
            shared.renew(&assignment).await;
        });
        RunningAssignment {
            assignment,
            incarnation: map.incarnation,
            link_views,
            task: task.abort_handle(),
        }
    }
}

impl Shared {
    /// Asks PD for a new assignment of one group, which then arrives through the assignment watch.
    async fn renew(&self, ended: &Assignment) {
        let Assignment { group, learner, .. } = *ended;
        loop {
            let name = self.info.name.clone();
            match self.pd.call(PdRequest::RenewTenure { name, group, learner }).await {
                Ok(_) => return,
                Err(PdError::Refused(reason)) => {
                    return tracing::warn!(%group, %reason, "PD did not renew the group assignment");
                }
                Err(PdError::Unavailable(_)) => sleep(PD_PAUSE).await,
            }
        }
    }
}

async fn report_ready(
    pd: &PdClient,
    name: String,
    group: GroupId,
    learner: flotilla_topology::ids::ReplicaId,
) -> Result<(), String> {
    loop {
        let ready = PdRequest::LearnerReady { name: name.clone(), group, learner };
        match pd.call(ready).await {
            Ok(_) => return Ok(()),
            Err(PdError::Refused(reason)) => return Err(reason),
            Err(PdError::Unavailable(_)) => sleep(PD_PAUSE).await,
        }
    }
}

fn task_for(
    map: &ClusterMap,
    assignment: &Assignment,
    peers: &[Peer],
    memory: usize,
) -> Option<Task> {
    let group = map.group(assignment.group)?;
    // A child's assignment can arrive before the map with the swap.
    let namespace = map.namespace(group.namespace).filter(|info| !info.is_staging())?;
    Some(Task {
        assignment: assignment.clone(),
        namespace: namespace.spec.name.clone(),
        slots: group.slots,
        shape: Shape::of(namespace.options),
        peers: peers.to_vec(),
        memory,
    })
}

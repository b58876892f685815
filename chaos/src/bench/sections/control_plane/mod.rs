//! What a large cluster costs its PD: a real PD with the embedded store, and simulated `members`.
//!
//! The groups are synced with four peers, whose PDs answer with a copy of this one's status. A
//! dashboard is open throughout. PD is measured at rest, and then while its sole syncer restarts, a
//! node is lost, and a fifth more nodes join.

mod members;

use super::super::usage;
use super::{Bound, Figure, Method, quantile};
use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use flotilla_net::pd_client::PdClient;
use flotilla_net::tls::issue::{Authority, Request};
use flotilla_net::transport::{ReplyTo, Server, Service};
use flotilla_topology::api::{ClusterMap, NamespaceSpec, PdRequest, PdResponse};
use flotilla_topology::ids::{ClusterId, Identity, Role};
use members::{CLUSTER, DATACENTER, Members};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, copy_buf, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const PEERS: [u8; 4] = [2, 3, 4, 5];
/// The groups of one namespace.
const PARTITIONS_MAX: u32 = 1000;
/// How long one phase may take.
const PHASE_MAX: Duration = Duration::from_secs(300);
/// How often the page asks.
const PAGE_INTERVAL: Duration = Duration::from_secs(1);
const CORES_MAX: f64 = 0.3;
const MEMORY_MIB_MAX: f64 = 1024.0;
const HEARTBEAT_MS_MAX: f64 = 100.0;
const RESTART_MAPS_MAX: f64 = 30.0;

/// The size of the simulated cluster.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub struct ClusterSize {
    pub nodes: usize,
    pub groups: u32,
}

/// A peer's PD. It answers every call with the same bytes.
#[derive(Default)]
struct PeerPd(Mutex<Bytes>);

impl Service for PeerPd {
    fn call(&self, _: &Identity, _: u16, _: Bytes, reply: ReplyTo) {
        reply.send(Ok(self.0.lock().clone()));
    }
}

/// Runs the benchmark. PD is at rest for `rest`, and moves replicas for as long.
#[doc(hidden)]
pub async fn control_plane(
    method: &Method,
    size: ClusterSize,
    rest: Duration,
) -> Result<Vec<Figure>> {
    let dir = method.config.dir.join("control-plane");
    std::fs::create_dir_all(&dir)?;
    let authority = Authority::create("control plane", 1)?;
    let mut peers = Vec::new();
    for id in PEERS {
        let tls = authority.tls(Identity {
            cluster: ClusterId(id),
            role: Role::Pd,
            name: "pd".into(),
        })?;
        let (listener, pd) = (TcpListener::bind("127.0.0.1:0").await?, Arc::<PeerPd>::default());
        peers.push((id, Server::serve(listener, &tls, |_| true, pd.clone())?, pd));
    }
    let [rpc, http] = [free_address().await?, free_address().await?];
    let others = peers.iter().map(|(id, server, _)| (*id, server.local_addr().to_string()));
    let pds = Vec::from_iter([(CLUSTER.0, rpc.clone())].into_iter().chain(others));
    let mut pd = start_pd(method, (&dir, &authority), size, (&pds, &http))?;
    let tls =
        authority.tls(Identity { cluster: CLUSTER, role: Role::Client, name: "bench".into() })?;
    let admin = PdClient::new(vec![rpc.clone()], tls);
    let (heartbeats_ms, running, leaders) = Default::default();
    let members = Arc::new(Members {
        authority,
        pd: rpc,
        map: admin.watch_map(),
        heartbeats_ms,
        running,
        leaders,
    });
    let mut run = Run {
        members,
        tasks: JoinSet::new(),
        pid: pd.id().context("PD has exited")?,
        silent: BTreeSet::new(),
        maps: 0,
    };

    let syncer = run.tasks.spawn(run.members.clone().syncer("syncer".into()));
    let mut nodes = Vec::from_iter((0..size.nodes).map(|number| run.start_node(number)));
    run.until("`default` exists", |map| !map.groups.is_empty()).await?;
    for first in (PARTITIONS_MAX..size.groups).step_by(PARTITIONS_MAX as usize) {
        let partitions = PARTITIONS_MAX.min(size.groups - first);
        let spec =
            NamespaceSpec { name: format!("from-{first}"), partitions, replicas: 3, synced: true };
        admin.call(PdRequest::CreateNamespace { spec }).await?;
    }
    let is_served = |map: &ClusterMap| {
        let served = map.groups.iter().filter(|it| it.leader.is_some() && !it.learners.is_empty());
        served.count() == size.groups as usize
    };
    run.until("all groups are served", is_served).await?;
    run.during(Duration::from_secs(2)).await?;
    for (id, _, pd) in &peers {
        *pd.0.lock() = status_as(&admin, ClusterId(*id)).await?;
    }
    run.tasks.spawn(view_dashboard(http));

    (method.progress)("PD is at rest");
    let (began, before) = (Instant::now(), usage::seconds_of(run.pid)?);
    run.during(rest).await?;
    let cores = (usage::seconds_of(run.pid)? - before) / began.elapsed().as_secs_f64();

    (method.progress)("the syncer restarts");
    let (began, before, maps) = (Instant::now(), usage::seconds_of(run.pid)?, run.maps);
    let last_learner = run.map().groups.iter().flat_map(|it| &it.learners).map(|it| it.id).max();
    syncer.abort();
    run.tasks.spawn(run.members.clone().syncer("syncer".into()));
    let is_new = |map: &ClusterMap| {
        map.groups.iter().all(|it| it.learners.first().map(|it| it.id) > last_learner)
    };
    run.until("all groups have a new learner", is_new).await?;
    let (restart_maps, restart_seconds) = (run.maps - maps, began.elapsed().as_secs_f64());

    (method.progress)("a node is lost, and others join");
    let lost = node_name(size.nodes - 1);
    nodes.pop().iter().for_each(|task| task.abort());
    run.members.running.lock().remove(&lost);
    let has_left = |map: &ClusterMap| {
        map.groups.iter().all(|it| it.leader.as_ref().is_some_and(|it| it.node != lost))
    };
    run.until("the lost node leads nothing", |map| {
        has_left(map) && map.node(&lost).is_some_and(|it| !it.alive)
    })
    .await?;
    (size.nodes..size.nodes + size.nodes.div_ceil(5))
        .for_each(|number| drop(run.start_node(number)));
    run.during(rest).await?;
    let busy_cores = (usage::seconds_of(run.pid)? - before) / began.elapsed().as_secs_f64();

    run.silent.remove(&lost);
    let memory_mib = usage::peak_resident(run.pid)? as f64 / f64::from(1 << 20);
    let p99 = quantile(&run.members.heartbeats_ms.lock(), 0.99);
    let false_silences = run.silent.len() as f64;
    drop(run);
    pd.kill().await?;
    let at_most = |id, name, values: &[f64], most| {
        Figure::new(id, name, values).with_target(Bound::AtMost(most))
    };
    Ok(vec![
        at_most("cores", "cores of PD at rest", &[cores], CORES_MAX),
        Figure::new("busy_cores", "cores of PD during the changes", &[busy_cores]),
        at_most("memory", "peak MiB of PD", &[memory_mib], MEMORY_MIB_MAX),
        at_most("heartbeat_p99", "heartbeat, ms, p99", p99.as_slice(), HEARTBEAT_MS_MAX),
        at_most(
            "false_silences",
            "running members that PD has called silent",
            &[false_silences],
            0.0,
        ),
        at_most(
            "restart_maps",
            "maps that PD makes for the syncer's restart",
            &[restart_maps as f64],
            RESTART_MAPS_MAX,
        ),
        Figure::new("restart_seconds", "seconds until it has all groups again", &[restart_seconds]),
    ])
}

struct Run {
    members: Arc<Members>,
    tasks: JoinSet<Result<()>>,
    pid: u32,
    /// The members that some map has shown as silent.
    silent: BTreeSet<String>,
    /// The latest epoch, which counts the maps that PD has stored.
    maps: u64,
}

impl Run {
    fn start_node(&mut self, number: usize) -> tokio::task::AbortHandle {
        self.tasks.spawn(self.members.clone().node(node_name(number)))
    }

    fn map(&self) -> Arc<ClusterMap> {
        self.members.map.borrow().clone().unwrap_or_else(|| Arc::new(ClusterMap::new(CLUSTER, "")))
    }

    /// Follows the maps until one meets the condition. Fails if a member does.
    async fn follow(&mut self, is_met: impl Fn(&ClusterMap) -> bool) -> Result<()> {
        let mut maps = self.members.map.clone();
        loop {
            maps.mark_unchanged();
            let map = self.map();
            self.maps = map.epoch.0;
            self.silent.extend(map.nodes.iter().filter(|it| !it.alive).map(|it| it.name.clone()));
            self.silent.extend(map.syncers.iter().filter(|it| !it.alive).map(|it| it.name.clone()));
            if is_met(&map) {
                return Ok(());
            }
            tokio::select! {
                changed = maps.changed() => changed?,
                Some(Ok(Err(error))) = self.tasks.join_next() => return Err(error),
            }
        }
    }

    async fn until(&mut self, what: &str, is_met: impl Fn(&ClusterMap) -> bool) -> Result<()> {
        let met = timeout(PHASE_MAX, self.follow(is_met)).await;
        met.with_context(|| format!("waited in vain until {what}"))?
    }

    async fn during(&mut self, time: Duration) -> Result<()> {
        timeout(time, self.follow(|_| false)).await.unwrap_or(Ok(()))
    }
}

fn node_name(number: usize) -> String {
    format!("node-{number}")
}

async fn free_address() -> Result<String> {
    Ok(TcpListener::bind("127.0.0.1:0").await?.local_addr()?.to_string())
}

/// `pds` has the id of each cluster and the address of its PD, beginning with this one.
fn start_pd(
    method: &Method,
    (dir, authority): (&Path, &Authority),
    size: ClusterSize,
    (pds, http): (&[(u8, String)], &str),
) -> Result<Child> {
    let mut topology = String::from("mode = 'async'\n");
    for (id, pd) in pds {
        writeln!(topology, "[[datacenter]]\nname = 'dc{id}'")?;
        writeln!(topology, "[[cluster]]\nid = {id}\nname = 'dc{id}'\ndatacenters = ['dc{id}']")?;
        writeln!(topology, "pd = ['{pd}']\nsyncers = ['syncer-{id}.invalid:7601']")?;
        for other in CLUSTER.0..*id {
            writeln!(topology, "[[rtt]]\nbetween = ['dc{other}', 'dc{id}']\nrtt = '60ms'")?;
        }
    }
    std::fs::write(dir.join("topology.toml"), topology)?;
    let identity = Identity { cluster: CLUSTER, role: Role::Pd, name: "pd".into() };
    let tls = authority.issue_files(&Request::of(identity), &dir.join("tls"))?;
    // A string in JSON is also one in TOML.
    let [ca, cert, key, data, topology] =
        [tls.ca, tls.cert, tls.key, dir.join("pd"), dir.join("topology.toml")].map(|path| {
            std::path::absolute(path).map(|path| serde_json::json!(path.to_string_lossy()))
        });
    let (rpc, partitions) = (&pds[0].1, size.groups.min(PARTITIONS_MAX));
    let config = format!(
        "name = 'pd'\ncluster = {CLUSTER}\ncluster_name = '{DATACENTER}'\ndir = {}\ntopology = {}\n\
         listen = {{ rpc = '{rpc}', http = '{http}' }}\ntls = {{ ca = {}, cert = {}, key = {} }}\n\
         bootstrap = {{ nodes = {}, partitions = {partitions}, replicas = 3 }}\n",
        data?, topology?, ca?, cert?, key?, size.nodes,
    );
    std::fs::write(dir.join("pd.toml"), config)?;
    let log = std::fs::File::create(dir.join("pd.log"))?;
    let mut command = Command::new(&method.config.flotilla);
    command.arg("pd").arg("--config").arg(dir.join("pd.toml"));
    Ok(command.stdout(log.try_clone()?).stderr(log).kill_on_drop(true).spawn()?)
}

/// The answer with this cluster's status, as if the cluster `id` had given it.
async fn status_as(admin: &PdClient, id: ClusterId) -> Result<Bytes> {
    let mut response = admin.ask(PdRequest::Status).await?;
    let PdResponse::Status { status } = &mut response.answer else {
        bail!("PD has sent no status")
    };
    (status.map.cluster, status.map.name) = (id, format!("dc{id}"));
    for peer in status.map.peers.iter_mut().filter(|peer| peer.id == id) {
        (peer.id, peer.name) = (CLUSTER, DATACENTER.to_owned());
    }
    status.links.iter_mut().filter(|link| link.peer == id).for_each(|link| link.peer = CLUSTER);
    Ok(serde_json::to_vec(&response)?.into())
}

async fn view_dashboard(http: String) -> Result<()> {
    loop {
        let began = Instant::now();
        let (mut stream, mut status) = (TcpStream::connect(&http).await?, [0; 12]);
        stream.write_all(b"GET /api/v1/overview HTTP/1.0\r\nHost: localhost\r\n\r\n").await?;
        stream.read_exact(&mut status).await?;
        ensure!(status.ends_with(b"200"), "the dashboard: {}", String::from_utf8_lossy(&status));
        copy_buf(&mut BufReader::with_capacity(1 << 20, stream), &mut sink()).await?;
        sleep(PAGE_INTERVAL.saturating_sub(began.elapsed())).await;
    }
}

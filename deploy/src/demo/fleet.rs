//! Runs a demo's processes and the emulated network between them. Shared with `flotilla chaos` and
//! `flotilla bench`.

use super::layout::{Cluster, Layout, Process};
use super::routes::Routes;
use super::{added, files, reserved, witness};
use crate::admin::find;
use crate::admin::regions::link_summary;
use crate::admin::state::{
    ClientFiles, ClusterState, DemoState, NodeState, PdState, StateFile, SyncerState,
};
use crate::exit::{self, Exit};
use anyhow::Context;
use flotilla_base::clock::OFFSET_FILE_VARIABLE;
use flotilla_chaos::disk::SmallDisk;
use flotilla_chaos::process::{Death, HeldPort, Plan, ProcessError, Runner, State};
use flotilla_chaos::vitals::{Census, Vital};
use flotilla_chaos::wan::Relay;
use flotilla_net::tls::issue::Authority;
use flotilla_topology::api::{ClusterStatus, PeerCluster};
use flotilla_topology::ids::{ClusterId, Role};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// The shortest pause between two checks for readiness. Heartbeats come twice a second.
const SETTLE_PERIOD: Duration = Duration::from_millis(100);
/// The longest one. The pause grows with the time that a check takes, to spare a slow machine.
const SETTLE_PERIOD_MAX: Duration = Duration::from_secs(3);
/// How long a start waits for the heartbeats that show all replicas as caught up.
const REPORTS_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a process may take to stop before it is killed, as in the systemd units and the chart.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Running processes.
pub struct Fleet {
    /// The clusters, and the processes that they started with.
    pub layout: Layout,
    /// The same with the nodes that were added since.
    grown: parking_lot::Mutex<Layout>,
    /// Issues the certificates of added nodes. Its lock admits one addition at a time.
    authority: tokio::sync::Mutex<Authority>,
    /// Where everything is kept.
    pub dir: PathBuf,
    /// The emulated network.
    pub relay: Relay,
    routes: Routes,
    rtt: Duration,
    runner: Runner,
    clients: BTreeMap<ClusterId, ClientFiles>,
    apis: super::apis::Apis,
    /// Reserves the nodes' Sentinel and forwarding ports.
    reserved_ports: parking_lot::Mutex<Vec<tokio::net::TcpSocket>>,
    /// Behind the runner: processes end before their disks go.
    disks: BTreeMap<String, SmallDisk>,
}

impl Fleet {
    /// Writes the files and starts all processes at once. Nothing is started, and nothing written,
    /// when a port is taken.
    pub async fn start(
        layout: Layout,
        dir: &Path,
        rtt: Duration,
    ) -> anyhow::Result<(Fleet, mpsc::Receiver<Death>)> {
        let (original, mut layout) = (layout.clone(), added::restore(dir, &layout)?);
        let mut held = Vec::new();
        for port in layout.ports() {
            held.push(HeldPort::wanted(port).map_err(|taken| {
                let other = if (8000..9000).contains(&port) { 9000 } else { 8000 };
                Exit::usage(format!(
                    "{taken}: --port {other}, or make demo DEMO_ARGS=\"--port {other}\""
                ))
            })?);
        }
        let reserved_ports = parking_lot::Mutex::new(reserved::reserve(&mut layout)?);
        let program = program(&layout)?;
        files::prepare(dir, &original)?;
        let disks = files::mount_disks(dir, &layout)?;
        let relay = Relay::new(0)?;
        let sites = layout.sites();
        for (n, a) in sites.iter().enumerate() {
            for b in &sites[n + 1..] {
                relay.set_rtt(a, b, rtt);
            }
        }
        let routes = Routes::open(&relay, &layout).await?;
        let (clients, authority) = files::write(dir, &layout, &routes, rtt)?;
        let (runner, deaths) = Runner::new();
        drop(held);
        for process in layout.processes() {
            runner.start(plan(&process, dir, &program))?;
        }
        let dir = dir.to_owned();
        let (grown, authority) = (layout.clone().into(), authority.into());
        let apis = Default::default();
        let fleet = Fleet {
            layout,
            grown,
            authority,
            dir,
            relay,
            routes,
            rtt,
            runner,
            clients,
            apis,
            reserved_ports,
            disks,
        };
        Ok((fleet, deaths))
    }

    /// The clusters and their processes as of now.
    pub fn current(&self) -> Layout {
        self.grown.lock().clone()
    }

    /// Starts one more node in a datacenter, and returns it.
    pub async fn add_node(&self, datacenter: &str) -> anyhow::Result<Process> {
        self.check_datacenter(datacenter)?;
        let authority = self.authority.lock().await;
        let (mut layout, mut routes) = (self.current(), self.routes.clone());
        let taken = layout.ports();
        let cluster = layout.add_node(datacenter)?.name.clone();
        let ports = layout.ports().into_iter().filter(|port| !taken.contains(port));
        let held: Vec<HeldPort> =
            ports.map(HeldPort::wanted).collect::<Result<_, _>>().map_err(Exit::usage)?;
        let reserved_ports = reserved::reserve(&mut layout)?;
        let cluster = layout.cluster(&cluster)?;
        let node = cluster.nodes.last().context("the new node is not in its cluster")?;
        for from in &cluster.datacenters {
            routes.open_node(&self.relay, from, node).await?;
        }
        let (dir, rtt) = (self.dir.as_path(), self.rtt);
        files::Writer { dir, layout: &layout, routes: &routes, rtt, authority: &authority }
            .write_node(cluster, node)?;
        let process = layout.processes().into_iter().find(|process| process.name == node.name);
        let process = process.context("the new node is not in the layout")?;
        let program = program(&layout)?;
        added::record(dir, datacenter)?;
        *self.grown.lock() = layout;
        self.reserved_ports.lock().extend(reserved_ports);
        drop(held);
        self.runner.start(plan(&process, dir, &program))?;
        Ok(process)
    }

    /// Deletes the data of a dead node.
    pub fn wipe_node(&self, name: &str) -> anyhow::Result<()> {
        let is_it = |process: &Process| process.name == name && process.role == Role::Node;
        if !self.named(name)?.iter().any(is_it) {
            return Err(Exit::usage(format!("`{name}` is not a node")));
        }
        if let State::Running { pid } = self.runner.state(name)? {
            anyhow::bail!("{name} is still running (pid {pid}): kill it first");
        }
        let data = self.data_dir(name);
        if data.exists() {
            std::fs::remove_dir_all(&data)
                .with_context(|| format!("cannot remove {}", data.display()))?;
        }
        Ok(())
    }

    /// Waits until all is at rest; exit code 5 with what is missing when it takes too long.
    pub async fn settled(&self, patience: Duration) -> anyhow::Result<()> {
        let deadline = Instant::now() + patience;
        loop {
            let asked = Instant::now();
            let missing = self.missing().await;
            if missing.is_empty() {
                return Ok(());
            }
            if Instant::now() > deadline {
                let line = format!("not ready after {patience:?}: {}", missing.join("; "));
                return Err(Exit::error(exit::TIMED_OUT, line));
            }
            tokio::time::sleep((asked.elapsed() * 8).clamp(SETTLE_PERIOD, SETTLE_PERIOD_MAX)).await;
        }
    }

    /// Waits until PD has heard that every replica is caught up, so that `flotilla status` reports
    /// no problem that is only a late heartbeat. A real problem ends the wait after a few seconds.
    pub async fn wait_for_replica_reports(&self) {
        let is_waiting = |status: &ClusterStatus| {
            status.health.as_ref().is_some_and(|health| !health.unready_replicas.is_empty())
        };
        let deadline = Instant::now() + REPORTS_TIMEOUT;
        while Instant::now() < deadline && self.statuses().await.iter().any(is_waiting) {
            tokio::time::sleep(SETTLE_PERIOD).await;
        }
    }

    /// What keeps the clusters from being at rest: processes that are not heard of, groups without
    /// a leader, links that are not live.
    pub async fn missing(&self) -> Vec<String> {
        let layout = self.current();
        let asked = layout
            .clusters
            .iter()
            .map(|cluster| async { find::status_of(std::slice::from_ref(&cluster.pd.http)).await });
        let answers = futures::future::join_all(asked).await;
        let statuses: Vec<&ClusterStatus> =
            answers.iter().flatten().map(|it| &it.cluster).collect();
        let mut missing = Vec::new();
        for (cluster, answer) in layout.clusters.iter().zip(&answers) {
            match answer {
                Ok(status) => {
                    let sizes = (cluster.nodes.len(), cluster.syncers.len());
                    missing.extend(missing_in(status, sizes, &statuses));
                }
                Err(error) => missing.push(error.to_string()),
            }
        }
        for process in layout.processes() {
            if missing.is_empty() && (process.role == Role::Node || process.is_witness()) {
                let ready = self.runner.ready(&process.name, Duration::ZERO).await;
                missing.extend(ready.err().map(|error| error.to_string()));
            }
        }
        missing
    }

    /// What PD says of each cluster that answers.
    pub async fn statuses(&self) -> Vec<ClusterStatus> {
        let asked = self.layout.clusters.iter().map(|cluster| async {
            find::status_of(std::slice::from_ref(&cluster.pd.http)).await.ok()
        });
        futures::future::join_all(asked).await.into_iter().flatten().map(|it| it.cluster).collect()
    }

    /// The processes that `name` means: one, or all in a datacenter.
    pub fn named(&self, name: &str) -> anyhow::Result<Vec<Process>> {
        let all = self.current().processes();
        let found: Vec<Process> =
            all.iter().filter(|one| one.name == name || one.datacenter == name).cloned().collect();
        if !found.is_empty() {
            return Ok(found);
        }
        let names: Vec<&str> = all.iter().map(|one| one.name.as_str()).collect();
        Err(Exit::usage(format!(
            "unknown process or datacenter `{name}`; processes: {}; datacenters: {}",
            names.join(", "),
            self.layout.datacenters.join(", ")
        )))
    }

    /// Refuses names that are no datacenters.
    pub fn check_datacenter(&self, name: &str) -> anyhow::Result<()> {
        if self.layout.sites().contains(&name) {
            return Ok(());
        }
        let known = self.layout.sites().join(", ");
        Err(Exit::usage(format!("unknown datacenter `{name}`; known datacenters: {known}")))
    }

    /// Drops the traffic between a datacenter and all others: what it sends if `outgoing`, and what
    /// it receives if `incoming`.
    pub fn isolate(&self, datacenter: &str, outgoing: bool, incoming: bool) -> anyhow::Result<()> {
        self.check_datacenter(datacenter)?;
        for other in self.layout.sites().into_iter().filter(|other| *other != datacenter) {
            if outgoing {
                self.relay.cut(datacenter, other);
            }
            if incoming {
                self.relay.cut(other, datacenter);
            }
        }
        Ok(())
    }

    /// kill -9 of one process; returns when it is gone.
    pub async fn kill(&self, name: &str) -> Result<(), ProcessError> {
        self.runner.kill(name).await
    }

    /// SIGTERM to one process; returns when it is gone. It is killed when it does not go in time.
    pub async fn terminate(&self, name: &str) -> Result<(), ProcessError> {
        self.runner.terminate(name, STOP_TIMEOUT).await
    }

    /// Starts a dead process again.
    pub fn restart(&self, name: &str) -> Result<u32, ProcessError> {
        self.runner.restart(name)
    }

    /// Waits until a process says that it is ready.
    pub async fn ready(&self, name: &str, patience: Duration) -> Result<(), ProcessError> {
        self.runner.ready(name, patience).await
    }

    /// SIGSTOP.
    pub fn pause(&self, name: &str) -> Result<(), ProcessError> {
        self.runner.pause(name)
    }

    /// SIGCONT.
    pub fn resume(&self, name: &str) -> Result<(), ProcessError> {
        self.runner.resume(name)
    }

    /// Lets the wall clock of a process run so many milliseconds ahead from now on.
    pub fn shift_clock(&self, name: &str, ms: i64) -> anyhow::Result<()> {
        let path = files::clock(&self.dir, name);
        Ok(flotilla_base::files::replace(&path, ms.to_string().as_bytes())?)
    }

    /// A cluster as another one must be told of it: behind the relay.
    pub fn as_seen(&self, viewer: &str, cluster: &str) -> anyhow::Result<PeerCluster> {
        let here = &self.layout.cluster(viewer)?.pd.datacenter;
        let seen = self.layout.cluster(cluster)?;
        let links = seen.syncers.iter().map(|syncer| self.routes.seen_from(here, &syncer.link));
        Ok(PeerCluster {
            id: seen.id,
            name: seen.name.clone(),
            syncers: links.collect(),
            rtt_ms: Some(self.rtt.as_secs_f64() * 1e3),
            ..PeerCluster::default()
        })
    }

    /// Gives a cluster whose processes are dead a higher incarnation, and takes all data from it if it is
    /// to be empty.
    pub fn begin_life(&self, cluster: &str, empty: bool) -> anyhow::Result<()> {
        files::begin_life(&self.dir, self.stopped(cluster)?)?;
        if empty { self.wipe(cluster) } else { Ok(()) }
    }

    /// Deletes the data of a cluster whose processes are dead.
    pub fn wipe(&self, cluster: &str) -> anyhow::Result<()> {
        files::take_data(&self.dir, self.stopped(cluster)?)
    }

    /// The cluster of this name, or an error if one of its processes is running.
    fn stopped(&self, cluster: &str) -> anyhow::Result<&Cluster> {
        let cluster = self.layout.cluster(cluster)?;
        let states = self.runner.states();
        for process in self.layout.processes().iter().filter(|one| one.cluster == cluster.id) {
            if let Some(State::Running { pid }) = states.get(&process.name) {
                anyhow::bail!("{} is still running (pid {pid}): kill it first", process.name);
            }
        }
        Ok(cluster)
    }

    /// The data directory of a process.
    pub fn data_dir(&self, name: &str) -> PathBuf {
        files::data(&self.dir, name)
    }

    /// The log file of a process.
    pub fn log_file(&self, name: &str) -> PathBuf {
        files::log(&self.dir, name)
    }

    /// Where each process can be looked at, now and later.
    pub fn census(&self) -> Census {
        let (runner, dir, processes) =
            (self.runner.clone(), self.dir.clone(), self.layout.processes());
        Box::new(move || {
            let states = runner.states();
            let running = processes.iter().filter_map(|process| {
                let Some(State::Running { pid }) = states.get(&process.name) else { return None };
                Some(Vital {
                    name: process.name.clone(),
                    pid: *pid,
                    http: process.http.clone(),
                    data: files::data(&dir, &process.name),
                })
            });
            running.collect()
        })
    }

    /// The disk of a node that has its own.
    pub fn disk(&self, node: &str) -> anyhow::Result<&SmallDisk> {
        self.disks.get(node).with_context(|| format!("{node} has no dedicated disk"))
    }

    /// The owner of its processes.
    pub fn runner(&self) -> Runner {
        self.runner.clone()
    }

    /// What each process does.
    pub fn states(&self) -> BTreeMap<String, State> {
        self.runner.states()
    }

    /// Whether every process runs and nothing is cut, so that waiting for rest makes sense.
    pub fn is_whole(&self) -> bool {
        let runs = |state: &State| matches!(state, State::Running { .. });
        let cut = self.relay.lanes().iter().any(|(_, _, path, _)| path.cut);
        self.states().values().all(runs) && !cut
    }

    /// Stops everything, in good order where that is possible.
    pub async fn stop(&self) {
        // What is cut off could not say goodbye.
        self.relay.heal();
        self.runner.stop_all(STOP_TIMEOUT).await;
    }

    /// The certificate with which the command line may ask a cluster's nodes.
    pub fn client(&self, cluster: ClusterId) -> Option<ClientFiles> {
        self.clients.get(&cluster).cloned()
    }

    /// Number of a process, also of one that has ended.
    pub fn pid(&self, name: &str) -> u32 {
        match self.runner.state(name) {
            Ok(State::Running { pid } | State::Ended { pid, .. }) => pid,
            Err(_) => 0,
        }
    }

    /// Asks the nodes for the addresses of their HTTP APIs.
    pub async fn find_apis(&self) {
        self.apis.refresh(&self.current()).await;
    }

    /// The address of a node's HTTP API, if it has one.
    pub fn api(&self, node: &super::layout::Node) -> Option<String> {
        self.apis.of(node).filter(|_| self.layout.options.api)
    }

    /// The state file as of now.
    pub fn state(&self, control: &Path) -> StateFile {
        let layout = self.current();
        let clusters = layout.clusters.iter().map(|cluster| ClusterState {
            name: cluster.name.clone(),
            nodes: cluster.nodes.iter().map(|node| self.node_state(node)).collect(),
            pd: vec![PdState {
                name: cluster.pd.name.clone(),
                datacenter: cluster.pd.datacenter.clone(),
                pid: self.pid(&cluster.pd.name),
                http: cluster.pd.http.clone(),
                rpc: cluster.pd.rpc.clone(),
                log: files::log(&self.dir, &cluster.pd.name),
            }],
            syncers: cluster.syncers.iter().map(|syncer| self.syncer_state(syncer)).collect(),
            id: cluster.id,
            client: self.client(cluster.id),
        });
        StateFile {
            clusters: clusters.collect(),
            demo: Some(DemoState {
                pid: std::process::id(),
                mode: self.layout.mode.to_owned(),
                dir: self.dir.clone(),
                control: control.to_owned(),
                witness: layout.witness.as_ref().map(|it| PdState {
                    name: witness::NAME.to_owned(),
                    datacenter: witness::NAME.to_owned(),
                    pid: self.pid(witness::NAME),
                    http: it.http.clone(),
                    rpc: it.rpc.clone(),
                    log: files::log(&self.dir, witness::NAME),
                }),
            }),
        }
    }

    fn node_state(&self, node: &super::layout::Node) -> NodeState {
        NodeState {
            name: node.name.clone(),
            datacenter: node.datacenter.clone(),
            pid: self.pid(&node.name),
            resp: node.at.resp.clone(),
            cluster_resp: node.at.cluster_resp.clone(),
            http: node.at.http.clone(),
            api: self.api(node),
            sentinel: node.sentinel.map(|address| address.to_string()),
            forwarding: node.forwarding.map(|address| address.to_string()),
            rpc: node.at.rpc.clone(),
            log: files::log(&self.dir, &node.name),
        }
    }

    fn syncer_state(&self, syncer: &super::layout::Syncer) -> SyncerState {
        SyncerState {
            name: syncer.name.clone(),
            datacenter: syncer.datacenter.clone(),
            pid: self.pid(&syncer.name),
            http: syncer.http.clone(),
            rpc: syncer.rpc.clone(),
            link: syncer.link.clone(),
            log: files::log(&self.dir, &syncer.name),
        }
    }
}

/// The executable that the processes of a layout run.
pub fn program(layout: &Layout) -> std::io::Result<PathBuf> {
    layout.program.clone().map_or_else(std::env::current_exe, Ok)
}

fn plan(process: &Process, dir: &Path, program: &Path) -> Plan {
    let config = files::config(dir, &process.name).into_os_string();
    let command = if process.is_witness() { "witness" } else { process.role.as_str() };
    let args: [OsString; 3] = [command.into(), "--config".into(), config];
    Plan {
        name: process.name.clone(),
        program: program.to_owned(),
        args: args.into(),
        env: vec![(OFFSET_FILE_VARIABLE.into(), files::clock(dir, &process.name).into())],
        log: files::log(dir, &process.name),
        health: Some(process.http.clone()),
    }
}

/// Whether a cluster has fenced another, or has no such peer. No link between them can then be
/// live.
fn excludes(statuses: &[&ClusterStatus], at: &str, other: &str) -> bool {
    let status = statuses.iter().find(|status| status.map.name == at);
    status.is_some_and(|it| !it.map.peers.iter().any(|peer| peer.name == other && peer.counts()))
}

fn missing_in(
    status: &ClusterStatus,
    (nodes, syncers): (usize, usize),
    statuses: &[&ClusterStatus],
) -> Vec<String> {
    let map = &status.map;
    let name = &map.name;
    let mut missing = Vec::new();
    let alive: Vec<&str> =
        map.nodes.iter().filter(|node| node.alive).map(|node| node.name.as_str()).collect();
    if alive.len() < nodes {
        missing.push(format!("{name}: PD sees {} of {nodes} nodes alive", alive.len()));
    }
    let syncing = map.syncers.iter().filter(|syncer| syncer.alive).count();
    if syncing < syncers {
        missing.push(format!("{name}: PD sees {syncing} of {syncers} syncers alive"));
    }
    if map.groups.is_empty() {
        missing.push(format!("{name}: no namespace yet"));
    }
    for group in &map.groups {
        let leads = |replica: &flotilla_topology::api::ReplicaInfo| {
            let says = |report: &flotilla_topology::api::ReplicaStatus| {
                report.group == group.id && report.replica == replica.id && report.leads
            };
            alive.contains(&replica.node.as_str()) && status.replicas.iter().any(says)
        };
        if !group.replicas.iter().any(leads) {
            missing.push(format!("{name}: group {} has no leader", group.id));
        }
    }
    for link in link_summary::outgoing(status) {
        let is_cut = excludes(statuses, name, &link.to) || excludes(statuses, &link.to, name);
        if !link.is_live() && !is_cut {
            missing.push(format!(
                "link {} -> {} is {} in {} of {} groups ({})",
                link.from,
                link.to,
                link.state_word(),
                link.groups,
                link.groups_wanted,
                link.detail
            ));
        }
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::{ClusterMap, LinkState, LinkStatus, PeerCluster, Standing};
    use flotilla_topology::ids::{ClusterId, GroupId};

    #[test]
    fn readiness_does_not_wait_for_the_links_of_a_fenced_region() {
        let awaited_links = |standing| {
            let all = [(1, "east", "west", standing), (2, "west", "east", Standing::Live)];
            let [east, west] = all.map(|(id, name, peer, standing)| {
                let (mut map, id) = (ClusterMap::new(ClusterId(id), name), ClusterId(3 - id));
                map.peers.push(PeerCluster { id, name: peer.into(), standing, ..<_>::default() });
                let links = vec![LinkStatus::new(GroupId(1), id, LinkState::Refused)];
                ClusterStatus { map, links, replicas: vec![], problems: vec![], health: None }
            });
            let missing = [&east, &west].map(|it| missing_in(it, (0, 0), &[&east, &west]));
            missing.concat().iter().filter(|line| line.starts_with("link ")).count()
        };
        assert_eq!([Standing::Live, Standing::Fenced].map(awaited_links), [2, 0]);
    }
}

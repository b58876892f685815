//! The processes of a demo, with their names and listen addresses. No I/O.
//!
//! Ports are fixed, so that the same commands work from one run to the next. Datacenter `i`
//! (from 0) uses the 100 ports starting at `--port` + 100 i:
//!
//! | port | listener |
//! |---|---|
//! | + 0 .. 19 | plain port of node 1, 2, ... |
//! | + 20 .. 39 | their cluster ports |
//! | + 40 .. 59 | their internal ports |
//! | + 60 .. 79 | their metrics and health |
//! | + 80, + 90 | the PD: internal port, web page |
//! | + 81, + 82, + 83 | the syncer: internal port, link (UDP), metrics and health |
//! | + 84 .. 86, + 87 .. 89 | the second and third syncer, likewise |
//! | + 91 .. 93, + 94 .. 96, + 97 .. 99 | the fourth, fifth and sixth |
//!
//! A witness uses + 80 and + 90 of the next 100 ports.

use super::overrides::Overrides;
use super::witness::Witness;
use crate::exit::Exit;
use flotilla_topology::api::{BacklogBudget, NodeAddresses};
use flotilla_topology::ids::{ClusterId, Role};
use std::collections::BTreeSet;
use std::path::PathBuf;

/// Datacenters of a demo: each costs processes, and this is one machine.
pub const DATACENTERS_MAX: usize = 8;
/// Nodes in each datacenter, as many as there are ports for.
pub const NODES_MAX: usize = 20;
/// First of the three ports of each syncer of a cluster: what nodes and PD leave of the hundred.
const SYNCER_PORTS: [usize; 6] = [81, 84, 87, 91, 94, 97];
/// Syncers of each cluster, as many as there are ports for.
pub const SYNCERS_MAX: usize = SYNCER_PORTS.len();
/// Ports of a datacenter.
pub const PORTS: usize = 100;
/// Groups of a partitioned namespace `default`: enough to spread leaders over some nodes.
pub const PARTITIONS: u32 = 4;

/// How the datacenters are joined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Mode {
    /// One cluster per datacenter, replicating asynchronously over links.
    Async,
    /// One cluster spanning all datacenters.
    Stretched,
}

/// The requested topology.
#[derive(Debug, Clone)]
pub struct DemoSpec {
    /// How the datacenters are joined.
    pub mode: Mode,
    /// Datacenter names.
    pub datacenters: Vec<String>,
    /// Nodes per datacenter.
    pub nodes: Option<usize>,
    /// Syncers of each cluster that has peers.
    pub syncers: usize,
    /// Whether a witness runs.
    pub witness: bool,
    /// First port.
    pub port: u16,
    /// Clusters that no other one is told of at first.
    pub apart: Vec<String>,
    /// What groups keep of their logs for peers that lag, if not what PD keeps by itself.
    pub backlog: Option<BacklogBudget>,
    /// Seconds after which clusters fence one that is away beyond its budget, if they do.
    pub fence_after: Option<u64>,
    /// What the clusters are made of, besides their processes.
    pub options: ClusterOptions,
    /// The flotilla executable of all processes; `None`: the one that runs.
    pub program: Option<PathBuf>,
    /// Settings of nodes and syncers that replace the generated ones.
    pub overrides: Overrides,
}

/// What clusters are made of, besides their processes; `None` stands for the usual value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClusterOptions {
    /// Groups of the namespace `default`.
    pub partitions: Option<u32>,
    /// Whether `default` is colocated and the databases 1 to 15 exist. Overrides `partitions`.
    pub colocated: bool,
    /// Replicas of each group.
    pub replicas: Option<u8>,
    /// Client connections that a node takes.
    pub connections_max: Option<usize>,
    /// Bytes of memory that a node may use.
    pub memory: Option<u64>,
    /// Bytes of a disk of its own that each node has; only root may mount one.
    pub disk: Option<u64>,
    /// Free bytes of the disk below which a node refuses writes.
    pub disk_reserve: Option<u64>,
    /// Whether two nodes of each cluster reach each other through the relay; see `Layout::zones`.
    pub zones: bool,
    /// How long a node must be down before PD replaces its replicas.
    pub replace_after: Option<std::time::Duration>,
    /// Whether nodes serve the HTTP API. Its ports are outside the layout: see `apis`.
    pub api: bool,
    /// Whether functions, indexes and users are replicated between the clusters.
    pub follow_definitions: bool,
    /// Whether nodes have a Sentinel port. These are outside the layout too: see `reserved`.
    pub sentinel: bool,
    /// Whether nodes have a forwarding port, which is reserved in the same way.
    pub forwarding: bool,
    /// Whether that port writes while its region returns, and waits only briefly in an outage.
    pub forwarding_options: bool,
    /// Whether the cluster ports redirect clients to a namespace's home.
    pub cluster_follows_home: bool,
    /// Whether other machines reach the clients' ports and the dashboards: see `bind`.
    pub is_open: bool,
}

impl ClusterOptions {
    /// Groups of the namespace `default`.
    pub fn partitions(&self) -> u32 {
        if self.colocated { 1 } else { self.partitions.unwrap_or(PARTITIONS) }
    }

    /// Replicas of each group in a cluster of so many nodes: 3 where that is possible.
    pub fn replicas(&self, nodes: usize) -> u8 {
        self.replicas.unwrap_or(if nodes >= 3 { 3 } else { 1 })
    }
}

impl Default for DemoSpec {
    /// Two clusters, as `flotilla demo` starts them.
    fn default() -> Self {
        let datacenters = ["east", "west"].map(str::to_owned).into();
        DemoSpec {
            mode: Mode::Async,
            datacenters,
            nodes: None,
            syncers: 1,
            witness: false,
            port: 7000,
            apart: vec![],
            backlog: None,
            fence_after: None,
            options: ClusterOptions::default(),
            program: None,
            overrides: Overrides::default(),
        }
    }
}

/// All processes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    /// `async`, `stretched`, or `plain` with one datacenter.
    pub mode: &'static str,
    /// Names of the datacenters.
    pub datacenters: Vec<String>,
    /// All clusters.
    pub clusters: Vec<Cluster>,
    /// The voter without data, if there is one.
    pub witness: Option<Witness>,
    /// Copied from `DemoSpec`.
    pub apart: Vec<String>,
    /// Copied from `DemoSpec`.
    pub backlog: Option<BacklogBudget>,
    /// Copied from `DemoSpec`.
    pub fence_after: Option<u64>,
    /// Copied from `DemoSpec`.
    pub options: ClusterOptions,
    /// Copied from `DemoSpec`.
    pub program: Option<PathBuf>,
    /// Copied from `DemoSpec`.
    pub overrides: Overrides,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    /// Its id, from 1.
    pub id: ClusterId,
    pub name: String,
    /// Where its nodes stand.
    pub datacenters: Vec<String>,
    pub nodes: Vec<Node>,
    /// Its placement driver, in the first of its datacenters.
    pub pd: Pd,
    /// Its syncers, when there is another cluster.
    pub syncers: Vec<Syncer>,
}

/// A storage server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    pub name: String,
    /// The datacenter it runs in.
    pub datacenter: String,
    /// Where it listens.
    pub at: NodeAddresses,
    /// Its Sentinel port, once one is reserved.
    pub sentinel: Option<std::net::SocketAddr>,
    /// The port that the Sentinel ports announce as a replica; 0 without a Sentinel port.
    pub replica_port: u16,
    /// Its forwarding port, once one is reserved.
    pub forwarding: Option<std::net::SocketAddr>,
}

/// A placement driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pd {
    pub name: String,
    /// The datacenter it runs in.
    pub datacenter: String,
    /// Internal port.
    pub rpc: String,
    /// Page, metrics and health.
    pub http: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Syncer {
    pub name: String,
    /// The datacenter it runs in.
    pub datacenter: String,
    /// Internal port.
    pub rpc: String,
    /// Where other clusters reach it (UDP).
    pub link: String,
    /// Metrics and health.
    pub http: String,
}

/// A process of any kind, as the demo speaks of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Process {
    /// Its unique name.
    pub name: String,
    /// Node, PD or syncer.
    pub role: Role,
    /// Id of its cluster.
    pub cluster: ClusterId,
    /// Name of its cluster.
    pub cluster_name: String,
    /// The datacenter it runs in.
    pub datacenter: String,
    /// Metrics and health.
    pub http: String,
    /// Where clients reach it; nodes only.
    pub resp: Option<String>,
}

fn at(port: usize) -> String {
    format!("127.0.0.1:{port}")
}

impl Layout {
    /// The layout for `spec`, or why it is impossible.
    pub fn new(spec: &DemoSpec) -> anyhow::Result<Layout> {
        check(spec)?;
        let count = spec.datacenters.len();
        let stretched = spec.mode == Mode::Stretched && count > 1;
        // Over three datacenters one node in each carries a replica of everything already.
        let nodes = spec.nodes.unwrap_or(if stretched && count >= 3 { 1 } else { 3 });
        let base = |index: usize| usize::from(spec.port) + index * PORTS;
        let nodes_of = |index: usize| -> Vec<Node> {
            (0..nodes).map(|n| node(&spec.datacenters[index], base(index), n)).collect()
        };
        let clusters = if stretched {
            vec![Cluster {
                id: ClusterId(1),
                name: "demo".to_owned(),
                datacenters: spec.datacenters.clone(),
                nodes: (0..count).flat_map(nodes_of).collect(),
                pd: pd(&spec.datacenters[0], base(0)),
                syncers: vec![],
            }]
        } else {
            let cluster = |(index, name): (usize, &String)| Cluster {
                id: ClusterId(index as u8 + 1),
                name: name.clone(),
                datacenters: vec![name.clone()],
                nodes: nodes_of(index),
                pd: pd(name, base(index)),
                syncers: (0..if count > 1 { spec.syncers } else { 0 })
                    .map(|n| syncer(name, base(index), n))
                    .collect(),
            };
            spec.datacenters.iter().enumerate().map(cluster).collect()
        };
        let mode = match (count, stretched) {
            (1, _) => "plain",
            (_, true) => "stretched",
            (_, false) => "async",
        };
        let (datacenters, apart) = (spec.datacenters.clone(), spec.apart.clone());
        let DemoSpec { backlog, fence_after, options, .. } = *spec;
        let program = spec.program.clone();
        let witness = Witness::of(spec)?;
        Ok(Layout {
            mode,
            datacenters,
            clusters,
            witness,
            apart,
            backlog,
            fence_after,
            options,
            program,
            overrides: spec.overrides.clone(),
        })
    }

    /// A cluster by its name.
    pub fn cluster(&self, name: &str) -> anyhow::Result<&Cluster> {
        let found = self.clusters.iter().find(|cluster| cluster.name == name);
        found.ok_or_else(|| Exit::usage(format!("there is no cluster `{name}`")))
    }

    /// Adds the next node of a datacenter, and returns the cluster, in which it is the last one.
    pub fn add_node(&mut self, datacenter: &str) -> anyhow::Result<&Cluster> {
        let is_here = |node: &&Node| node.datacenter == datacenter;
        let mut clusters = self.clusters.iter_mut();
        let Some(cluster) = clusters.find(|it| it.nodes.iter().any(|node| is_here(&node))) else {
            return Err(Exit::usage(format!("there is no datacenter `{datacenter}`")));
        };
        let here: Vec<&Node> = cluster.nodes.iter().filter(is_here).collect();
        let count = here.len();
        if count >= NODES_MAX {
            return Err(Exit::usage(format!("a datacenter has ports for {NODES_MAX} nodes only")));
        }
        // The first node's plain port is the datacenter's first port.
        let base = here[0].at.resp.parse::<std::net::SocketAddr>()?.port();
        cluster.nodes.push(node(datacenter, usize::from(base), count));
        Ok(cluster)
    }

    /// Whether a cluster is told of another one from the beginning.
    pub fn knows(&self, viewer: &Cluster, other: &Cluster) -> bool {
        viewer.id == other.id || !self.apart.contains(&other.name)
    }

    /// The two nodes of a single-datacenter cluster whose connection can be cut, each with its
    /// zone. A node's address can differ only by the datacenter of the process that dials it, so
    /// each of the two is configured with a datacenter of its own, which is its zone.
    pub fn zones<'a>(&self, cluster: &'a Cluster) -> Option<[(&'a Node, String); 2]> {
        let ([datacenter], [a, b, _, ..]) = (&cluster.datacenters[..], &cluster.nodes[..]) else {
            return None;
        };
        // The name of a real datacenter has no dot.
        self.options
            .zones
            .then(|| [(a, format!("{datacenter}.n1")), (b, format!("{datacenter}.n2"))])
    }

    /// All processes, cluster by cluster.
    pub fn processes(&self) -> Vec<Process> {
        let mut all = Vec::new();
        for cluster in &self.clusters {
            let mut add = |name: &str, role, datacenter: &str, http: &str, resp: Option<&str>| {
                all.push(Process {
                    name: name.to_owned(),
                    role,
                    cluster: cluster.id,
                    cluster_name: cluster.name.clone(),
                    datacenter: datacenter.to_owned(),
                    http: http.to_owned(),
                    resp: resp.map(str::to_owned),
                });
            };
            let pd = &cluster.pd;
            add(&pd.name, Role::Pd, &pd.datacenter, &pd.http, None);
            for node in &cluster.nodes {
                let resp = Some(node.at.resp.as_str());
                add(&node.name, Role::Node, &node.datacenter, &node.at.http, resp);
            }
            for syncer in &cluster.syncers {
                add(&syncer.name, Role::Syncer, &syncer.datacenter, &syncer.http, None);
            }
        }
        all.extend(self.witness.iter().map(Witness::process));
        all
    }

    /// All ports.
    pub fn ports(&self) -> Vec<u16> {
        let mut addresses: Vec<&String> = Vec::new();
        for cluster in &self.clusters {
            for node in &cluster.nodes {
                let NodeAddresses { resp, cluster_resp, rpc, http } = &node.at;
                addresses.extend([resp, cluster_resp, rpc, http]);
            }
            addresses.extend([&cluster.pd.rpc, &cluster.pd.http]);
            for Syncer { rpc, link, http, .. } in &cluster.syncers {
                addresses.extend([rpc, link, http]);
            }
        }
        addresses.extend(self.witness.iter().flat_map(|witness| [&witness.rpc, &witness.http]));
        let port = |address: &String| address.rsplit_once(':').and_then(|(_, p)| p.parse().ok());
        addresses.into_iter().filter_map(port).collect()
    }

    /// What must be the same for a directory to be used again.
    pub fn shape(&self) -> String {
        let nodes = self.clusters.iter().map(|c| c.nodes.len().to_string()).collect::<Vec<_>>();
        format!("{} {} {}", self.mode, self.datacenters.join(","), nodes.join(","))
    }
}

fn node(datacenter: &str, base: usize, n: usize) -> Node {
    Node {
        name: format!("{datacenter}-n{}", n + 1),
        datacenter: datacenter.to_owned(),
        at: NodeAddresses {
            resp: at(base + n),
            cluster_resp: at(base + 20 + n),
            rpc: at(base + 40 + n),
            http: at(base + 60 + n),
        },
        sentinel: None,
        replica_port: 0,
        forwarding: None,
    }
}

fn pd(datacenter: &str, base: usize) -> Pd {
    Pd {
        name: format!("{datacenter}-pd"),
        datacenter: datacenter.to_owned(),
        rpc: at(base + 80),
        http: at(base + 90),
    }
}

fn syncer(datacenter: &str, base: usize, n: usize) -> Syncer {
    let number = if n == 0 { String::new() } else { (n + 1).to_string() };
    let first = base + SYNCER_PORTS[n];
    Syncer {
        name: format!("{datacenter}-syncer{number}"),
        datacenter: datacenter.to_owned(),
        rpc: at(first),
        link: at(first + 1),
        http: at(first + 2),
    }
}

fn check(spec: &DemoSpec) -> anyhow::Result<()> {
    let names = &spec.datacenters;
    if names.is_empty() || names.len() > DATACENTERS_MAX {
        let line = format!("--datacenters: give 1 to {DATACENTERS_MAX} names, e.g. east,west");
        return Err(Exit::usage(line));
    }
    for name in names {
        let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        if name.is_empty() || name.len() > 32 || !name.chars().all(plain) {
            return Err(Exit::usage(format!(
                "--datacenters: `{name}` must be 1 to 32 characters from a-z, 0-9 and -"
            )));
        }
    }
    if names.iter().collect::<BTreeSet<_>>().len() < names.len() {
        return Err(Exit::usage("--datacenters: names must be unique"));
    }
    if let Some(nodes) = spec.nodes
        && !(1..=NODES_MAX).contains(&nodes)
    {
        return Err(Exit::usage(format!("--nodes ({nodes}) must be 1 to {NODES_MAX}")));
    }
    if !(1..=SYNCERS_MAX).contains(&spec.syncers) {
        let syncers = spec.syncers;
        return Err(Exit::usage(format!("--syncers ({syncers}) must be 1 to {SYNCERS_MAX}")));
    }
    if spec.syncers > 1 && (spec.mode == Mode::Stretched || names.len() < 2) {
        let line = "--syncers applies only to linked clusters; omit it";
        return Err(Exit::usage(line));
    }
    let last = usize::from(spec.port) + (names.len() + usize::from(spec.witness)) * PORTS;
    if spec.port < 1024 || last > 65_535 {
        return Err(Exit::usage(format!(
            "--port ({}): each datacenter needs {PORTS} consecutive ports between 1024 and 65535",
            spec.port
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(mode: Mode, datacenters: &[&str], nodes: Option<usize>) -> DemoSpec {
        let datacenters = datacenters.iter().map(|name| (*name).to_owned()).collect();
        DemoSpec { mode, datacenters, nodes, ..DemoSpec::default() }
    }

    #[test]
    fn async_is_a_cluster_in_each_datacenter_and_one_datacenter_is_plain() {
        let layout = Layout::new(&spec(Mode::Async, &["east", "west"], None)).unwrap();
        assert_eq!(layout.mode, "async");
        assert_eq!(layout.clusters[1].name, "west");
        assert_eq!(layout.clusters[1].nodes[2].at.resp, "127.0.0.1:7102");
        assert_eq!(layout.processes().len(), 10);
        let plain = Layout::new(&spec(Mode::Stretched, &["east"], None)).unwrap();
        assert_eq!((plain.mode, plain.clusters[0].name.as_str()), ("plain", "east"));
        assert_eq!(plain.clusters[0].syncers, []);
    }

    #[test]
    fn further_syncers_have_numbers_and_ports_of_their_own() {
        let spec = DemoSpec { syncers: 2, ..DemoSpec::default() };
        let layout = Layout::new(&spec).unwrap();
        let [first, second] = layout.clusters[1].syncers.as_slice() else { panic!("{layout:?}") };
        assert_eq!((first.name.as_str(), first.link.as_str()), ("west-syncer", "127.0.0.1:7182"));
        assert_eq!(
            (second.name.as_str(), second.http.as_str()),
            ("west-syncer2", "127.0.0.1:7186")
        );
        assert_eq!(layout.processes().len(), 12);
    }

    #[test]
    fn stretched_is_one_cluster_over_all() {
        let layout = Layout::new(&spec(Mode::Stretched, &["a", "b", "c"], None)).unwrap();
        assert_eq!((layout.clusters.len(), layout.clusters[0].name.as_str()), (1, "demo"));
        let places: Vec<&str> =
            layout.clusters[0].nodes.iter().map(|node| node.datacenter.as_str()).collect();
        assert_eq!(places, ["a", "b", "c"]);
        assert_eq!(layout.clusters[0].pd.datacenter, "a");
    }

    #[test]
    fn no_port_and_no_name_is_given_twice() {
        for mode in [Mode::Async, Mode::Stretched] {
            let spec = spec(mode, &["a", "b", "c"], Some(NODES_MAX));
            let syncers = if mode == Mode::Async { SYNCERS_MAX } else { 1 };
            let layout = Layout::new(&DemoSpec { syncers, ..spec }).unwrap();
            let ports = layout.ports();
            assert_eq!(ports.iter().collect::<BTreeSet<_>>().len(), ports.len());
            let names: Vec<String> = layout.processes().into_iter().map(|p| p.name).collect();
            assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), names.len());
        }
    }

    #[test]
    fn what_cannot_be_is_refused() {
        for (datacenters, nodes) in [
            (&[][..], None),
            (&["east", "east"][..], None),
            (&["Ost/West"][..], None),
            (&["east"][..], Some(0)),
            (&["east"][..], Some(21)),
        ] {
            assert!(Layout::new(&spec(Mode::Async, datacenters, nodes)).is_err());
        }
        for (mode, syncers) in [(Mode::Async, 0), (Mode::Async, 7), (Mode::Stretched, 2)] {
            let spec = DemoSpec { syncers, ..spec(mode, &["east", "west"], None) };
            assert!(Layout::new(&spec).unwrap_err().to_string().contains("--syncers"));
        }
        let far = DemoSpec { port: 65_500, ..spec(Mode::Async, &["east"], None) };
        assert!(Layout::new(&far).unwrap_err().to_string().contains("--port"));
    }
}

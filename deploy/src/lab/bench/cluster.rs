//! The clusters under benchmark, which are demos without a prompt.

use crate::admin::state::StateFile;
use crate::demo::layout::{self, ClusterOptions, DemoSpec};
use crate::demo::overrides::Overrides;
use crate::lab::world::DemoWorld;
use anyhow::Context;
use flotilla_chaos::bench::sections::{Leading, Linked, Region, Store, Syncer};
use flotilla_chaos::bench::{Fleet, Node, empty_dir};
use flotilla_chaos::scenario::{GroupView, World};
use flotilla_chaos::wan::Relay;
use flotilla_topology::ids::Role;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long a cluster may take to spread the leaders of its groups over its nodes.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(20);
const SPREAD_PERIOD: Duration = Duration::from_millis(200);

/// A cluster that runs.
pub(super) struct Cluster {
    world: DemoWorld,
    nodes: usize,
    options: ClusterOptions,
}

impl Cluster {
    /// Starts the nodes and their PD, and waits until they have settled. Also waits a limited time
    /// for each node to lead a group.
    pub(super) async fn start(
        program: &Path,
        nodes: usize,
        options: ClusterOptions,
        overrides: &Overrides,
        dir: &Path,
    ) -> anyhow::Result<Cluster> {
        empty_dir(dir.to_owned())?; // as peers begin
        let datacenters = vec!["east".to_owned()];
        let program = Some(program.to_owned());
        let overrides = overrides.clone();
        let spec = DemoSpec {
            datacenters,
            nodes: Some(nodes),
            options,
            program,
            overrides,
            ..DemoSpec::default()
        };
        let world = DemoWorld::start(spec, Duration::ZERO, dir).await?;
        let cluster = Cluster { world, nodes, options };
        let deadline = Instant::now() + SPREAD_TIMEOUT;
        while cluster.led().await.len() < cluster.leaders_wanted() && Instant::now() < deadline {
            tokio::time::sleep(SPREAD_PERIOD).await;
        }
        Ok(cluster)
    }

    /// What the load and the meters need to know.
    pub(super) fn fleet(&self) -> Fleet {
        fleet_of(&self.world)
    }

    /// A one-line description, including the distribution of leaders.
    pub(super) async fn describe(&self) -> String {
        let led = self.led().await;
        let by: Vec<String> = led.iter().map(|(node, groups)| format!("{node} {groups}")).collect();
        let spread = if led.len() < self.leaders_wanted() { " (NOT SPREAD)" } else { "" };
        format!(
            "Cluster of {} Flotilla nodes of {} MiB each, internal mutual TLS on; {} groups of {} \
             replicas; leaders per node: {}{spread}.",
            self.nodes,
            self.options.memory.unwrap_or_default() >> 20,
            self.options.partitions(),
            self.options.replicas(self.nodes),
            by.join(", ")
        )
    }

    pub(super) async fn stop(self) {
        self.world.fleet.stop().await;
    }

    fn leaders_wanted(&self) -> usize {
        self.nodes.min(self.options.partitions() as usize)
    }

    /// How many groups each node leads, of those that lead any.
    async fn led(&self) -> BTreeMap<String, usize> {
        let mut led = BTreeMap::new();
        for status in self.world.fleet.statuses().await {
            let leaders = status.map.groups.into_iter().filter_map(|group| group.leader);
            leaders.for_each(|leader| *led.entry(leader.node).or_default() += 1);
        }
        led
    }
}

/// The demo of a section: one cluster, linked clusters, or a stretched one.
pub(super) struct Clusters {
    world: DemoWorld,
}

impl Clusters {
    /// Waits until every group is led where PD prefers, so that a cluster and its control forward
    /// the same share of commands.
    pub(super) async fn start(
        spec: DemoSpec,
        rtt: Duration,
        dir: &Path,
    ) -> anyhow::Result<Clusters> {
        empty_dir(dir.to_owned())?;
        let world = DemoWorld::start(spec, rtt, dir).await?;
        let deadline = Instant::now() + SPREAD_TIMEOUT;
        for cluster in &world.fleet.layout.clusters {
            while !world.groups(&cluster.name).await?.iter().all(GroupView::is_in_place) {
                if Instant::now() > deadline {
                    eprintln!("{}: the leaders are NOT SPREAD", cluster.name);
                    break;
                }
                tokio::time::sleep(SPREAD_PERIOD).await;
            }
        }
        Ok(Clusters { world })
    }

    /// Runs an operator's command on the clusters, with their state file at `state`.
    pub(super) async fn run(
        &self,
        program: &Path,
        words: &[&str],
        state: &Path,
    ) -> anyhow::Result<()> {
        StateFile { demo: None, ..self.world.fleet.state(Path::new("")) }.save(state)?;
        let mut command = tokio::process::Command::new(program);
        let output =
            command.args(words).arg("--state").arg(state).kill_on_drop(true).output().await?;
        let error = String::from_utf8_lossy(&output.stderr);
        anyhow::ensure!(output.status.success(), "flotilla {}: {}", words.join(" "), error.trim());
        Ok(())
    }

    pub(super) fn forwarding_address(&self, node: &str) -> anyhow::Result<String> {
        self.world
            .forwarding_address(node)
            .with_context(|| format!("{node} has no forwarding port"))
    }

    pub(super) fn relay(&self) -> &Relay {
        &self.world.fleet.relay
    }

    /// The processes of all clusters.
    pub(super) fn fleet(&self) -> Fleet {
        fleet_of(&self.world)
    }

    /// The node of a cluster that has only one.
    pub(super) fn store(&self) -> Store {
        let fleet = &self.world.fleet;
        let layout::Node { name, at, .. } = &fleet.layout.clusters[0].nodes[0];
        Store::running(fleet.runner(), name.clone(), at.resp.clone(), fleet.data_dir(name))
    }

    /// One for each cluster.
    pub(super) fn regions(&self) -> Vec<Region> {
        let fleet = &self.world.fleet;
        let regions = fleet.layout.clusters.iter().map(|cluster| {
            let syncers = cluster.syncers.iter();
            let syncers =
                syncers.map(|one| Syncer { pid: fleet.pid(&one.name), http: one.http.clone() });
            let nodes = cluster.nodes.iter().map(|node| measured(&self.world, node));
            Region {
                name: cluster.name.clone(),
                nodes: nodes.collect(),
                syncers: syncers.collect(),
            }
        });
        regions.collect()
    }

    /// The first cluster as the source, and the others as its peers.
    pub(super) async fn linked(&self) -> anyhow::Result<Linked> {
        let mut peers = self.regions();
        let source = peers.remove(0);
        let groups = self.world.groups(&source.name).await?;
        let groups = groups.iter().map(|group| group.slots).collect();
        Ok(Linked { source, peers, groups, relay: self.relay().clone() })
    }

    /// A group of the stretched cluster that is led in `datacenter`.
    pub(super) async fn leading(&self, datacenter: &str, nearest: &str) -> anyhow::Result<Leading> {
        let cluster = &self.world.fleet.layout.clusters[0];
        let groups = self.world.groups(&cluster.name).await?;
        let mut nodes = cluster.nodes.iter().filter(|node| node.datacenter == datacenter);
        let found = nodes.find_map(|node| {
            let group = groups.iter().find(|group| group.leader.as_ref() == Some(&node.name))?;
            Some((group.slots, node.at.resp.clone()))
        });
        let (slots, resp) = found.with_context(|| format!("no group is led in {datacenter}"))?;
        Ok(Leading { slots, resp, datacenter: datacenter.to_owned(), nearest: nearest.to_owned() })
    }

    pub(super) async fn stop(self) {
        self.world.fleet.stop().await;
    }
}

fn fleet_of(world: &DemoWorld) -> Fleet {
    let fleet = &world.fleet;
    let nodes = fleet.layout.clusters.iter().flat_map(|cluster| &cluster.nodes);
    let others = fleet.layout.processes().into_iter().filter(|one| one.role != Role::Node);
    let others = others.map(|one| (one.name.clone(), fleet.pid(&one.name)));
    Fleet { nodes: nodes.map(|node| measured(world, node)).collect(), others: others.collect() }
}

fn measured(world: &DemoWorld, node: &layout::Node) -> Node {
    Node {
        name: node.name.clone(),
        pid: world.fleet.pid(&node.name),
        resp: node.at.resp.clone(),
        cluster_resp: Some(node.at.cluster_resp.clone()),
    }
}

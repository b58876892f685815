//! The files a demo writes before starting any process: certificates, topologies, configurations.
//!
//! ```text
//! DIR/demo.json     identifies the demo         DIR/certs/    certificates from this run's CA
//! DIR/config/       a TOML file per process     DIR/data/     kept between runs
//! DIR/logs/         a log per process           DIR/state.json, DIR/control   default locations
//! DIR/added-nodes.json   nodes from `add-node`, if any
//! DIR/disks/        dedicated node disks, if used
//! DIR/clocks/       per-process clock offsets, if set
//! ```

use super::layout::{Cluster, ClusterOptions, DemoSpec, Layout, Node, PARTITIONS, Pd, Syncer};
use super::overrides::Overrides;
use super::routes::Routes;
use super::witness::{self, Witness};
use crate::admin::state::ClientFiles;
use crate::exit::Exit;
use anyhow::Context;
use flotilla_chaos::disk::SmallDisk;
use flotilla_net::tls::TlsFiles;
use flotilla_net::tls::issue::{Authority, Request};
use flotilla_topology::api::BacklogBudget;
use flotilla_topology::duration::Ms;
use flotilla_topology::file::{self, Datacenter, Mode, Rtt, TopologyFile};
use flotilla_topology::ids::{ClusterId, Identity, Role};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Memory of a node: many of them share this machine.
const NODE_MEMORY: u64 = 128 << 20;
/// Memory of a syncer, for what peers have not acknowledged.
const SYNCER_MEMORY: u64 = 256 << 20;
/// The same where groups keep little of their logs: what a syncer has read and holds for a peer needs
/// no log, so it must be less than what a test writes to exceed that.
const SYNCER_MEMORY_SMALL: u64 = 64 << 20;
/// The round trip between the zones of one datacenter, as the topology file states it.
const ZONE_RTT: Duration = Duration::from_micros(100);
/// The demo's certificates outlive any demo.
const CERTIFICATE_DAYS: u32 = 365;
/// Names the demo that a directory belongs to.
const MARK: &str = "demo.json";
/// The name in the certificate of the command line.
const CLIENT: &str = "demo";

/// The namespaces of a demo in this directory: those that it was created with, or else colocated
/// ones, unless a number of `partitions` is given. Definitions follow the data unless the directory
/// was last used without that, as by an earlier release.
pub fn options_for(dir: &Path, partitions: Option<u32>) -> anyhow::Result<ClusterOptions> {
    let Ok(text) = std::fs::read_to_string(dir.join(MARK)) else {
        let colocated = partitions.is_none();
        return Ok(ClusterOptions {
            partitions,
            colocated,
            follow_definitions: true,
            ..ClusterOptions::default()
        });
    };
    let mark: Value = serde_json::from_str(&text).unwrap_or_default();
    let options = ClusterOptions {
        partitions: mark["partitions"].as_u64().and_then(|number| number.try_into().ok()),
        colocated: mark["colocated"] == true,
        follow_definitions: mark["follow_definitions"] == true,
        ..ClusterOptions::default()
    };
    if partitions.is_some_and(|wanted| options.colocated || wanted != options.partitions()) {
        return Err(Exit::usage(format!(
            "--dir {} holds a demo with other partitions ({mark}): leave --partitions out, or \
             choose another directory",
            dir.display()
        )));
    }
    Ok(options)
}

/// Makes the directory ready, or says why it cannot be used.
pub fn prepare(dir: &Path, layout: &Layout) -> anyhow::Result<()> {
    let shown = dir.display();
    let mark = dir.join(MARK);
    let mut mine = json!({ "shape": layout.shape() });
    // A directory of release 0.1.0 has neither field.
    if layout.options.colocated {
        mine["colocated"] = json!(true);
    } else if layout.options.partitions() != PARTITIONS {
        mine["partitions"] = json!(layout.options.partitions());
    }
    if layout.options.follow_definitions {
        mine["follow_definitions"] = json!(true);
    }
    match std::fs::read_to_string(&mark) {
        Ok(text) => {
            let there: Value = serde_json::from_str(&text).unwrap_or_default();
            if there["shape"] != mine["shape"] {
                return Err(Exit::usage(format!(
                    "--dir {shown} holds a demo with a different topology ({there}): choose \
                     another directory"
                )));
            }
        }
        Err(_) => {
            let empty = match std::fs::read_dir(dir) {
                Ok(mut entries) => entries.next().is_none(),
                Err(_) => true,
            };
            if !empty {
                let line = format!(
                    "--dir {shown} is not empty and is not a demo directory: choose another one"
                );
                return Err(Exit::usage(line));
            }
        }
    }
    for part in ["data", "logs"] {
        let path = dir.join(part);
        std::fs::create_dir_all(&path)
            .map_err(|error| Exit::usage(format!("cannot create {}: {error}", path.display())))?;
    }
    // Certificates, configurations and clocks belong to a run, data to the demo.
    for part in ["certs", "config", "clocks"] {
        let path = dir.join(part);
        if path.exists() {
            std::fs::remove_dir_all(&path)
                .with_context(|| format!("cannot replace {}", path.display()))?;
        }
        std::fs::create_dir_all(&path)?;
    }
    std::fs::write(&mark, mine.to_string())?;
    Ok(())
}

/// The log of a process.
pub fn log(dir: &Path, name: &str) -> PathBuf {
    dir.join("logs").join(format!("{name}.log"))
}

/// The configuration of a process.
pub fn config(dir: &Path, name: &str) -> PathBuf {
    dir.join("config").join(format!("{name}.toml"))
}

/// The data of a process.
pub fn data(dir: &Path, name: &str) -> PathBuf {
    dir.join("data").join(name)
}

/// How far the clock of a process is shifted; no file: not at all.
pub fn clock(dir: &Path, name: &str) -> PathBuf {
    dir.join("clocks").join(name)
}

/// Gives each node a disk of its own, if that is requested; its data directory is a link to it.
pub fn mount_disks(dir: &Path, layout: &Layout) -> anyhow::Result<BTreeMap<String, SmallDisk>> {
    let mut disks = BTreeMap::new();
    let Some(bytes) = layout.options.disk else { return Ok(disks) };
    for node in layout.clusters.iter().flat_map(|cluster| &cluster.nodes) {
        let disk = SmallDisk::mount(&dir.join("disks").join(&node.name), bytes)?;
        let inside = disk.path().join("data");
        std::fs::create_dir_all(&inside)?;
        std::os::unix::fs::symlink(&inside, data(dir, &node.name)).with_context(|| {
            format!("cannot link the data directory of {} to its disk", node.name)
        })?;
        disks.insert(node.name.clone(), disk);
    }
    Ok(disks)
}

/// Takes all data from a cluster whose processes are dead.
pub fn take_data(dir: &Path, cluster: &Cluster) -> anyhow::Result<()> {
    let nodes = cluster.nodes.iter().map(|node| &node.name);
    let syncers = cluster.syncers.iter().map(|syncer| &syncer.name);
    for name in nodes.chain(syncers).chain([&cluster.pd.name]) {
        let data = data(dir, name);
        if data.exists() {
            std::fs::remove_dir_all(&data)
                .with_context(|| format!("cannot remove {}", data.display()))?;
        }
    }
    Ok(())
}

/// Gives a cluster whose processes are dead a higher incarnation, in the configuration of its PD.
pub fn begin_life(dir: &Path, cluster: &Cluster) -> anyhow::Result<()> {
    let path = config(dir, &cluster.pd.name);
    let mut table: toml::Table = std::fs::read_to_string(&path)?.parse()?;
    let configured = table.get("incarnation").and_then(toml::Value::as_integer).unwrap_or(1);
    // `link rejoin` raises the incarnation without editing the file; the nodes' maps have it.
    let cached = cluster.nodes.iter().filter_map(|node| {
        let map = std::fs::read(data(dir, &node.name).join("map.json")).ok()?;
        serde_json::from_slice::<Value>(&map).ok()?["incarnation"].as_i64()
    });
    let before = cached.fold(configured, i64::max);
    table.insert("incarnation".to_owned(), toml::Value::Integer(before + 1));
    Ok(std::fs::write(&path, toml::to_string(&table)?)?)
}

/// Writes everything; returns the command line's certificate for each cluster, and the CA.
pub fn write(
    dir: &Path,
    layout: &Layout,
    routes: &Routes,
    rtt: Duration,
) -> anyhow::Result<(BTreeMap<ClusterId, ClientFiles>, Authority)> {
    let authority = Authority::create("Flotilla demo", CERTIFICATE_DAYS)?;
    let writer = Writer { dir, layout, routes, rtt, authority: &authority };
    let mut clients = BTreeMap::new();
    for cluster in &layout.clusters {
        writer.cluster(cluster)?;
        let TlsFiles { ca, cert, key } = writer.tls(cluster.id, Role::Client, CLIENT)?;
        clients.insert(cluster.id, ClientFiles { ca, cert, key });
    }
    if let Some(witness) = &layout.witness {
        writer.toml(witness::NAME, &writer.witness(witness)?)?;
    }
    Ok((clients, authority))
}

/// Refuses settings that nodes or syncers would refuse. It writes and deletes the directory `scratch`.
pub fn check_overrides(scratch: &Path, overrides: &Overrides) -> anyhow::Result<()> {
    if overrides.is_empty() {
        return Ok(());
    }
    let layout = Layout::new(&DemoSpec { overrides: overrides.clone(), ..DemoSpec::default() })?;
    prepare(scratch, &layout)?;
    let written = write(scratch, &layout, &Routes::default(), Duration::ZERO);
    std::fs::remove_dir_all(scratch)?;
    written.map(drop)
}

/// Writes the certificates and configurations of processes.
pub struct Writer<'a> {
    pub dir: &'a Path,
    pub layout: &'a Layout,
    pub routes: &'a Routes,
    pub rtt: Duration,
    /// One for all clusters, so that they trust each other's links; it is not written down.
    pub authority: &'a Authority,
}

impl Writer<'_> {
    /// Writes the files of one node.
    pub fn write_node(&self, cluster: &Cluster, node: &Node) -> anyhow::Result<()> {
        self.overridden(Role::Node, &node.name, self.node(cluster, node)?)
    }

    fn overridden(&self, role: Role, name: &str, mut value: Value) -> anyhow::Result<()> {
        self.layout.overrides.apply(role, &mut value);
        self.toml(name, &value)?;
        self.layout.overrides.check(role, &config(self.dir, name))
    }

    fn cluster(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let topology = self.dir.join("config").join(format!("{}-topology.toml", cluster.name));
        std::fs::write(&topology, self.topology(cluster))?;
        self.toml(&cluster.pd.name, &self.pd(cluster, &cluster.pd, &topology)?)?;
        for node in &cluster.nodes {
            self.write_node(cluster, node)?;
        }
        for syncer in &cluster.syncers {
            self.overridden(Role::Syncer, &syncer.name, self.syncer(cluster, syncer)?)?;
        }
        Ok(())
    }

    fn toml(&self, name: &str, value: &Value) -> anyhow::Result<()> {
        let path = config(self.dir, name);
        std::fs::write(&path, toml::to_string(value)?)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    fn tls(&self, cluster: ClusterId, role: Role, name: &str) -> anyhow::Result<TlsFiles> {
        let identity = Identity { cluster, role, name: name.to_owned() };
        // Names are unique in a cluster: the command line's is the same in all of them.
        let dir = self.dir.join("certs").join(cluster.to_string());
        let request = Request { days: CERTIFICATE_DAYS, ..Request::of(identity) };
        Ok(self.authority.issue_files(&request, &dir)?)
    }

    fn data(&self, name: &str) -> PathBuf {
        data(self.dir, name)
    }

    fn node(&self, cluster: &Cluster, node: &Node) -> anyhow::Result<Value> {
        let others = cluster.datacenters.iter().filter(|other| **other != node.datacenter);
        let zones = self.layout.zones(cluster);
        let (datacenter, other_zone) = match &zones {
            Some([(a, own), (_, other)]) if *a == node => (own, Some(other)),
            Some([(_, other), (b, own)]) if *b == node => (own, Some(other)),
            _ => (&node.datacenter, None),
        };
        let others = others.chain(other_zone);
        let seen: BTreeMap<&String, Value> =
            others.map(|from| (from, json!(self.routes.node_seen_from(from, &node.at)))).collect();
        let mut config = json!({
            "name": node.name,
            "cluster": cluster.id,
            "datacenter": datacenter,
            "dir": self.data(&node.name),
            "pd": [self.routes.seen_from(&node.datacenter, &cluster.pd.rpc)],
            "memory": self.layout.options.memory.unwrap_or(NODE_MEMORY),
            "listen": node.at,
            "replica_port": 0,
            "advertise_to": seen,
            "tls": tls_table(&self.tls(cluster.id, Role::Node, &node.name)?),
            "raft": { "rtt_ms": self.spread_ms(cluster) },
        });
        let options = &self.layout.options;
        if options.api {
            super::apis::configure(&mut config, node);
        }
        if options.is_open {
            super::bind::open_node(&mut config, &node.at);
        }
        if let Some(address) = node.sentinel {
            config["sentinel_port"] = json!(address.port());
            config["sentinel_replica_port"] = json!(node.replica_port);
        }
        if let Some(address) = node.forwarding {
            config["forwarding_port"] = json!(address.port());
        }
        if options.forwarding_options {
            config["forwarding_while_returning"] = json!(true);
            config["forwarding_wait"] = json!("4500ms");
        }
        if options.cluster_follows_home {
            config["cluster_follows_home"] = json!(true);
        }
        let limits = [
            ("connections_max", options.connections_max.map(|count| count as u64)),
            ("disk_reserve", options.disk_reserve),
        ];
        let limits = limits.into_iter().filter_map(|(name, limit)| Some((name, limit?)));
        config["limits"] = limits.collect::<BTreeMap<_, _>>().into_iter().collect();
        Ok(config)
    }

    /// The round trip between voters.
    fn spread_ms(&self, cluster: &Cluster) -> f64 {
        if cluster.datacenters.len() > 1 { self.rtt.as_secs_f64() * 1e3 } else { 0.0 }
    }

    fn pd(&self, cluster: &Cluster, pd: &Pd, topology: &Path) -> anyhow::Result<Value> {
        let mut config = json!({
            "name": pd.name,
            "cluster": cluster.id,
            "cluster_name": cluster.name,
            "dir": self.data(&pd.name),
            "topology": topology,
            "listen": { "rpc": pd.rpc, "http": pd.http },
            "tls": tls_table(&self.tls(cluster.id, Role::Pd, &pd.name)?),
            "bootstrap": {
                "nodes": cluster.nodes.len(),
                "partitions": self.layout.options.partitions(),
                "replicas": self.layout.options.replicas(cluster.nodes.len()),
            },
        });
        if self.layout.options.is_open {
            super::bind::open(&mut config["listen"]["http"]);
        }
        // Another program may be of a release that refuses the key.
        if self.layout.program.is_none() {
            config["http_hosts"] = json!(["localhost"]);
        }
        if self.layout.options.follow_definitions {
            config["follow_definitions"] = json!(true);
        }
        if self.layout.options.colocated {
            config["bootstrap"]["colocated"] = json!(true);
        }
        if let Some(BacklogBudget { bytes, age_seconds }) = self.layout.backlog {
            config["backlog_budget_bytes"] = json!(bytes);
            config["backlog_budget_seconds"] = json!(age_seconds);
        }
        if let Some(after) = self.layout.options.replace_after {
            config["schedule"] = json!({ "replace_after": format!("{}ms", after.as_millis()) });
        }
        if let Some(seconds) = self.layout.fence_after {
            config["fence_after_seconds"] = json!(seconds);
        }
        Ok(config)
    }

    fn syncer(&self, cluster: &Cluster, syncer: &Syncer) -> anyhow::Result<Value> {
        Ok(json!({
            "name": syncer.name,
            "cluster": cluster.id,
            "datacenter": syncer.datacenter,
            "dir": self.data(&syncer.name),
            "pd": [self.routes.seen_from(&syncer.datacenter, &cluster.pd.rpc)],
            "memory": if self.layout.backlog.is_some() { SYNCER_MEMORY_SMALL } else { SYNCER_MEMORY },
            "listen": { "rpc": syncer.rpc, "link": syncer.link, "http": syncer.http },
            "tls": tls_table(&self.tls(cluster.id, Role::Syncer, &syncer.name)?),
        }))
    }

    fn witness(&self, witness: &Witness) -> anyhow::Result<Value> {
        Ok(json!({
            "name": witness::NAME,
            "id": witness.id,
            "dir": self.data(witness::NAME),
            "listen": { "rpc": witness.rpc, "http": witness.http },
            "tls": tls_table(&self.tls(witness.id, Role::Pd, witness::NAME)?),
        }))
    }

    /// The topology file of one cluster's PD, in which peers and the witness are behind the relay.
    fn topology(&self, viewer: &Cluster) -> String {
        let here = &viewer.pd.datacenter;
        let known = self.layout.clusters.iter().filter(|other| self.layout.knows(viewer, other));
        let known: Vec<&Cluster> = known.collect();
        let stands = |name: &&String| known.iter().any(|one| one.datacenters.contains(name));
        let zones = |cluster: &Cluster| {
            let zones = self.layout.zones(cluster).into_iter().flatten();
            zones.map(|(node, zone)| (zone, node.datacenter.clone())).collect::<Vec<_>>()
        };
        // Each name, with the real datacenter that it is in.
        let real = self.layout.datacenters.iter().filter(stands).map(|dc| (dc.clone(), dc.clone()));
        let mut places: Vec<_> = real.chain(known.iter().flat_map(|one| zones(one))).collect();
        let witness = self.layout.witness.as_ref().filter(|_| known.len() > 1).map(|it| {
            let rpc = self.routes.seen_from(here, &it.rpc);
            file::witness::Witness::new(it.id, witness::NAME, witness::NAME, &rpc)
        });
        places.extend(witness.iter().map(|it| (it.datacenter.clone(), it.datacenter.clone())));
        let pairs = places.iter().enumerate();
        let pairs = pairs.flat_map(|(n, a)| places[n + 1..].iter().map(move |b| (a, b)));
        let rtts = pairs.map(|((a, a_real), (b, b_real))| {
            let rtt = if a_real == b_real { ZONE_RTT } else { self.rtt };
            let rtt = Ms::new(rtt.as_secs_f64() * 1e3).unwrap_or_default();
            Rtt { between: [a.clone(), b.clone()], rtt }
        });
        let cluster = |cluster: &Cluster| file::Cluster {
            id: cluster.id,
            name: cluster.name.clone(),
            datacenters: (cluster.datacenters.iter().cloned())
                .chain(zones(cluster).into_iter().map(|(zone, _)| zone))
                .collect(),
            pd: vec![self.routes.seen_from(here, &cluster.pd.rpc)],
            syncers: cluster
                .syncers
                .iter()
                .map(|syncer| self.routes.seen_from(here, &syncer.link))
                .collect(),
            replicas: self.layout.options.replicas(cluster.nodes.len()),
        };
        let file = TopologyFile {
            mode: match self.layout.mode {
                // With zones, the mode that the file implies is another one.
                _ if self.layout.options.zones => None,
                "async" => Some(Mode::Async),
                "stretched" => Some(Mode::Stretched),
                _ => None,
            },
            datacenters: places
                .iter()
                .map(|(name, _)| Datacenter { name: name.clone(), region: None })
                .collect(),
            rtts: rtts.collect(),
            // An objective for the dashboard to compare the lag with, and one that any link meets.
            wants: file::Wants {
                rpo: Ms::new(5000.0 + self.rtt.as_secs() as f64 * 1000.0)
                    .filter(|_| self.layout.mode == "async" && known.len() > 1),
                ..file::Wants::default()
            },
            clusters: known.iter().map(|one| cluster(one)).collect(),
            ..TopologyFile::default()
        };
        file.to_toml() + &witness.map(|it| it.to_toml()).unwrap_or_default()
    }
}

fn tls_table(files: &TlsFiles) -> Value {
    json!({ "ca": files.ca, "cert": files.cert, "key": files.key })
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_node::config::Config as NodeConfig;
    use flotilla_syncer::Config as SyncerConfig;

    fn layout(mode: super::super::layout::Mode, datacenters: &[&str]) -> Layout {
        let datacenters: Vec<String> = datacenters.iter().map(|name| (*name).to_owned()).collect();
        let syncers =
            if mode == super::super::layout::Mode::Async && datacenters.len() > 2 { 2 } else { 1 };
        Layout::new(&DemoSpec { mode, datacenters, syncers, ..DemoSpec::default() }).unwrap()
    }

    #[test]
    fn what_is_written_is_what_the_processes_read() {
        use super::super::layout::Mode::{Async, Stretched};
        let layouts = [
            layout(Async, &["east", "west"]),
            layout(Async, &["a", "b", "c"]),
            layout(Stretched, &["a", "b", "c"]),
            layout(Stretched, &["a", "b"]),
            layout(Async, &["east"]),
        ];
        let with_zones = layouts.clone().map(|mut layout| {
            layout.options.zones = true;
            layout
        });
        for layout in layouts.into_iter().chain(with_zones) {
            let dir = tempfile::tempdir().unwrap();
            prepare(dir.path(), &layout).unwrap();
            let rtt = Duration::from_millis(60);
            write(dir.path(), &layout, &Routes::default(), rtt).unwrap();
            for cluster in &layout.clusters {
                let pd = flotilla_pd::Settings::load(&config(dir.path(), &cluster.pd.name))
                    .unwrap()
                    .config;
                pd.settings().unwrap();
                for node in &cluster.nodes {
                    NodeConfig::load(&config(dir.path(), &node.name)).unwrap();
                }
                for syncer in &cluster.syncers {
                    SyncerConfig::load(&config(dir.path(), &syncer.name)).unwrap();
                }
            }
            topology_names_all(dir.path(), &layout);
            // The same demo again is fine, another one is not.
            prepare(dir.path(), &layout).unwrap();
            let other = self::layout(Async, &["x", "y"]);
            let error = prepare(dir.path(), &other).unwrap_err().to_string();
            assert!(error.contains("different topology"), "{error}");
        }
    }

    /// Peers can reach each other by any syncer.
    fn topology_names_all(dir: &Path, layout: &Layout) {
        for viewer in &layout.clusters {
            let path = dir.join("config").join(format!("{}-topology.toml", viewer.name));
            let text = std::fs::read_to_string(path).unwrap();
            for syncer in layout.clusters.iter().flat_map(|cluster| &cluster.syncers) {
                assert!(text.contains(&syncer.link), "{} in {text}", syncer.name);
            }
        }
    }

    #[test]
    fn who_is_apart_is_told_to_no_other_and_who_begins_anew_is_empty() {
        let datacenters = ["a", "b", "c"].map(str::to_owned).into();
        let apart = vec!["c".to_owned()];
        let backlog = Some(BacklogBudget { bytes: 64 << 20, age_seconds: 7 });
        let spec =
            DemoSpec { datacenters, apart, backlog, fence_after: Some(5), ..DemoSpec::default() };
        let layout = Layout::new(&spec).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        prepare(dir, &layout).unwrap();
        write(dir, &layout, &Routes::default(), Duration::from_millis(60)).unwrap();
        let settings = |name: &str| {
            flotilla_pd::Settings::load(&config(dir, name)).unwrap().config.settings().unwrap()
        };
        let peers = |name: &str| settings(name).peers.into_iter().map(|peer| peer.name);
        assert_eq!(peers("a-pd").collect::<Vec<_>>(), ["b"]);
        assert_eq!(peers("c-pd").collect::<Vec<_>>(), ["a", "b"], "else nothing of it is synced");
        assert_eq!(settings("c-pd").backlog_budget_seconds, 7);
        assert_eq!(settings("c-pd").fence_after_seconds, Some(5));

        std::fs::create_dir_all(data(dir, "c-n1").join("rows")).unwrap();
        for incarnation in [1, 2] {
            assert_eq!(settings("c-pd").incarnation.0, incarnation);
            begin_life(dir, &layout.clusters[2]).unwrap();
        }
        std::fs::write(data(dir, "c-n1").join("map.json"), r#"{"incarnation": 7}"#).unwrap();
        begin_life(dir, &layout.clusters[2]).unwrap();
        assert_eq!(settings("c-pd").incarnation.0, 8);
        assert!(data(dir, "c-n1").exists());
        take_data(dir, &layout.clusters[2]).unwrap();
        assert!(!data(dir, "c-n1").exists());
    }

    #[test]
    fn a_new_demo_is_colocated_and_a_directory_keeps_its_partitions() {
        for (partitions, groups) in [(None, 1), (Some(1), 1), (Some(4), 4), (Some(6), 6)] {
            let dir = tempfile::tempdir().unwrap();
            let dir = dir.path();
            let options = options_for(dir, partitions).unwrap();
            let layout = Layout::new(&DemoSpec { options, ..DemoSpec::default() }).unwrap();
            prepare(dir, &layout).unwrap();
            write(dir, &layout, &Routes::default(), Duration::ZERO).unwrap();
            let pd = flotilla_pd::Settings::load(&config(dir, "east-pd")).unwrap().config;
            let bootstrap = pd.bootstrap;
            let databases = if partitions.is_none() { 16 } else { 1 };
            assert_eq!((bootstrap.partitions, bootstrap.databases), (groups, databases));
            let again = options_for(dir, None).unwrap();
            assert_eq!((again.partitions(), again.colocated), (groups, partitions.is_none()));
            assert!(again.follow_definitions);
            assert!(options_for(dir, partitions).is_ok() && options_for(dir, Some(9)).is_err());
        }
    }

    #[test]
    fn a_directory_of_somebody_else_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("thesis.tex"), "").unwrap();
        let layout = layout(super::super::layout::Mode::Async, &["east"]);
        let error = prepare(dir.path(), &layout).unwrap_err().to_string();
        assert!(error.contains("not empty"), "{error}");
    }
}

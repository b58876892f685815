//! Starts the clusters that `--sections` needs, setup by setup, and runs the sections on them.

use super::cluster::Clusters;
use super::types::{self, OneNode};
use super::{BenchArgs, single};
use crate::demo::layout::{ClusterOptions, DemoSpec, Mode};
use crate::demo::overrides::Setting;
use crate::exit::Exit;
use crate::lab::world::has_forwarding_port;
use clap::ValueEnum;
use flotilla_chaos::bench::Config;
use flotilla_chaos::bench::sections::{self, Figure, Linked, Method, Section, Selection, Store};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The round trip between datacenters, for which the targets are set.
const RTT: Duration = Duration::from_millis(60);
/// The round trip between the first two datacenters of the stretched cluster. It is shorter, so
/// that a write that waited for the third one would show.
const NEAR_RTT: Duration = Duration::from_millis(20);
/// The second round trip of the setup `backlog`.
const FAR_RTT: Duration = Duration::from_millis(200);
/// The shortest default duration of `lag` and `idle`. It gives 2,000 probes for a p99, and 30 clock
/// ticks of a node at its target.
const SAMPLE_MIN: Duration = Duration::from_secs(20);
/// Overwrites and reads. `growth` needs more, so that its writes cause whole compactions.
const INGEST_OPERATIONS: u32 = 500_000;
const GROWTH_OPERATIONS: u32 = 1_000_000;
/// Memory per node in the setup `large`, in MiB.
const LARGE_MEMORY: u64 = 128;
const DATACENTERS: [&str; 3] = ["east", "west", "north"];
/// The options of a home whose writes wait for a peer.
const WAITING: [&str; 3] = ["--auto", "--wait-regions", "1"];

/// A benchmark whose figures have controls.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Name {
    /// SET beside three Valkey nodes with WAITAOF, and GET beside Redis.
    Peers,
    /// SET with a linked peer, and CPU per SET by role, beside a cluster alone.
    Linked,
    /// Lag at 2,000 writes per second, and its stages, beside an echo.
    Lag,
    /// Link bytes for JSON written one key at a time, beside pipelined writes.
    LinkBytes,
    /// The rate at which a backlog arrives, beside a cluster alone that takes the same data.
    CatchUp,
    /// Write latency over three datacenters, beside the round trip to the nearest majority.
    Stretched,
    /// SET with --wait-regions 1, beside the round trip and beside plain async.
    WaitRegions,
    /// SET and GET on the forwarding port, beside the round trip and the plain ports.
    Forwarding,
    /// CPU per node of the default demo without clients.
    Idle,
    /// The common commands of every type on one node, beside Kvrocks, and synced beside unsynced.
    Types,
    /// RENAME, ZREMRANGEBYSCORE, LTRIM and XTRIM of --keys elements on one node, beside Kvrocks.
    LargeCommands,
    /// Job queues, scripts, transactions, expiry and a shared connection, with controls.
    Applications,
    /// Fill, overwrite and read 3 GB on one node, beside Kvrocks.
    Ingest,
    /// YCSB's mixes A and B on data four times a node's memory, beside Kvrocks.
    Ycsb,
    /// CPU per operation and time to restart of one node with 10 GB, beside the same with 1 GB.
    Growth,
    /// CPU, memory and delays of a PD with --simulated-nodes and --simulated-groups.
    ControlPlane,
    /// All of these except growth and control-plane.
    All,
}

impl Name {
    /// Whether it is measured in this setup. Sections with clusters of their own ignore setups.
    fn runs_in(self, setup: Setup) -> bool {
        match (self, setup) {
            (Name::Lag, Setup::OneNode) | (Name::CatchUp, Setup::Backlog) => true,
            // `peers` has no links, so a mesh would only repeat it.
            (Name::Peers, Setup::Mesh) => false,
            (Name::Peers | Name::Linked | Name::Lag | Name::LinkBytes | Name::CatchUp, _) => {
                !matches!(setup, Setup::OneNode | Setup::Backlog)
            }
            _ => true,
        }
    }
}

/// The clusters and data that the sections run on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Setup {
    /// Two linked clusters.
    Pair,
    /// For lag: two linked clusters of one node each.
    OneNode,
    /// For catch-up: more backlog than the syncer's memory, at 60 and 200 ms; see --backlog-mib.
    Backlog,
    /// Two linked clusters with more data than the caches hold, and no targets; see --large-keys.
    Large,
    /// Three linked clusters, and no targets.
    Mesh,
}

fn word(value: impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

/// Refuses sizes and setups with which a section would not measure what it says.
pub(super) fn check(args: &BenchArgs) -> anyhow::Result<()> {
    let runs = |name: Name| args.setups.iter().any(|setup| name.runs_in(*setup));
    // Beside others, `peers` has always been left out of a mesh silently.
    let is_tolerated = |name| name == Name::Peers && args.setups.contains(&Setup::Mesh);
    if let Some(name) = args.sections.iter().find(|name| !runs(**name) && !is_tolerated(**name)) {
        let line = format!("`{}` runs in none of these setups: add pair to --setups", word(*name));
        return Err(Exit::usage(line));
    }
    let has = |name| args.sections.contains(&name) || args.sections.contains(&Name::All);
    let is_application = |name: &String| sections::application_names().any(|one| one == name);
    let needs_types = args.cpu_target.is_some() || !args.workloads.iter().all(is_application);
    if needs_types && !has(Name::Types) {
        return Err(Exit::usage("--workloads and --cpu-target need `types` in --sections"));
    }
    if args.workloads.iter().any(is_application) && !has(Name::Applications) {
        return Err(Exit::usage("these --workloads need `applications` in --sections"));
    }
    if args.backlog_mib <= args.backlog_syncer_mib {
        return Err(Exit::usage("--backlog-mib must exceed --backlog-syncer-mib"));
    }
    if args.growth_to <= args.growth_from {
        return Err(Exit::usage("--growth-to must exceed --growth-from"));
    }
    Ok(())
}

/// Runs the sections that were asked for. `config.dir` is for the peers, and `dir` for clusters.
/// A failure becomes a section too, so that it does not discard what was measured before.
pub(super) async fn run(args: &BenchArgs, config: &Config, dir: &Path) -> Vec<Section> {
    let mut done = Vec::new();
    for &setup in Setup::value_variants().iter().filter(|setup| args.setups.contains(setup)) {
        let run = Run::new(args, config, dir, setup);
        let result = match setup {
            Setup::Backlog if !run.wants(Name::CatchUp) => Ok(()),
            Setup::Backlog => Box::pin(run.backlog()).await.map(|section| done.push(section)),
            _ => Box::pin(run.linked_and_alone(&mut done)).await,
        };
        if let Err(error) = result {
            done.push(Section::failed("clusters", &word(setup), &error));
        }
    }
    let run = Run::new(args, config, dir, Setup::Pair);
    if run.wants(Name::Stretched) {
        let failed = |error| Section::failed(&word(Name::Stretched), "", &error);
        done.push(run.stretched().await.unwrap_or_else(failed));
    }
    if run.wants(Name::WaitRegions) {
        let failed = |error| Section::failed(&word(Name::WaitRegions), "", &error);
        done.push(run.wait_regions().await.unwrap_or_else(failed));
    }
    if run.wants(Name::Forwarding) {
        if has_forwarding_port(args.program.as_deref()) {
            let failed = |error| Section::failed(&word(Name::Forwarding), "", &error);
            done.push(Box::pin(run.forwarding()).await.unwrap_or_else(failed));
        } else {
            eprintln!("skipping `forwarding`: {} has no such port", config.flotilla.display());
        }
    }
    if run.wants(Name::Idle) {
        let failed = |error| Section::failed(&word(Name::Idle), "", &error);
        done.push(Box::pin(run.idle()).await.unwrap_or_else(failed));
    }
    if run.wants(Name::ControlPlane) {
        let failed = |error| Section::failed(&word(Name::ControlPlane), "", &error);
        done.push(Box::pin(run.control_plane()).await.unwrap_or_else(failed));
    }
    for name in [Name::Ingest, Name::Ycsb, Name::Growth] {
        if run.wants(name) {
            let failed = |error| Section::failed(&word(name), "", &error);
            done.push(Box::pin(run.single(name)).await.unwrap_or_else(failed));
        }
    }
    if run.wants(Name::Types) && sections::workload_names().any(|name| run.is_chosen(name)) {
        let failed = |error| Section::failed(&word(Name::Types), "", &error);
        done.push(Box::pin(run.types()).await.unwrap_or_else(failed));
    }
    if run.wants(Name::LargeCommands) {
        let failed = |error| Section::failed(&word(Name::LargeCommands), "", &error);
        done.push(Box::pin(run.large_commands()).await.unwrap_or_else(failed));
    }
    let has_applications = sections::application_names().any(|name| run.is_chosen(name));
    if run.wants(Name::Applications) && has_applications {
        let failed = |error| Section::failed(&word(Name::Applications), "", &error);
        done.push(Box::pin(run.applications()).await.unwrap_or_else(failed));
    }
    done
}

/// The given program, or the one that a script in `.ci` has installed into the cache.
fn find(given: Option<&PathBuf>, in_cache: &str) -> Option<PathBuf> {
    let installed = || super::cache_home().join(in_cache);
    Some(given.cloned().unwrap_or_else(installed)).filter(|path| path.is_file())
}

/// The sections of one setup.
struct Run<'a> {
    args: &'a BenchArgs,
    setup: Setup,
    method: Method,
    /// Per node, in MiB.
    memory: u64,
    dir: &'a Path,
}

impl<'a> Run<'a> {
    fn new(args: &'a BenchArgs, config: &Config, dir: &'a Path, setup: Setup) -> Run<'a> {
        let (keys, memory) = match setup {
            Setup::Large => (args.large_keys, LARGE_MEMORY),
            _ => (args.keys, args.memory),
        };
        let kvrocks = find(args.kvrocks.as_ref(), "kvrocks/bin/kvrocks");
        let method = Method {
            config: Config { keys, kvrocks, ..config.clone() },
            catch_up_bytes: args.catch_up_mib << 20,
            valkey: find(args.valkey.as_ref(), "valkey/bin/valkey-server"),
            progress: |line| eprintln!("{line}"),
        };
        Run { args, setup, method, memory, dir }
    }

    fn wants(&self, name: Name) -> bool {
        let asked = &self.args.sections;
        let is_in_all =
            !matches!(name, Name::Growth | Name::ControlPlane) && asked.contains(&Name::All);
        name.runs_in(self.setup) && (asked.contains(&name) || is_in_all)
    }

    fn is_chosen(&self, workload: &str) -> bool {
        self.args.workloads.is_empty() || self.args.workloads.iter().any(|name| name == workload)
    }

    /// How long `lag` and `idle` measure.
    fn sample(&self) -> Duration {
        let rounds = self.method.config.duration.saturating_mul(self.args.rounds);
        let given = self.args.sample_seconds.map(|seconds| Duration::from_secs(seconds.into()));
        given.unwrap_or(rounds.max(SAMPLE_MIN))
    }

    fn one_round(&self, duration: Duration) -> Method {
        let config = Config { rounds: 1, duration, ..self.method.config.clone() };
        Method { config, ..self.method.clone() }
    }

    fn wants_any(&self, names: &[Name]) -> bool {
        names.iter().any(|name| self.wants(*name))
    }

    /// Whether the clusters are loaded first. Small sections on small data do not depend on it.
    fn fills(&self) -> bool {
        self.setup == Setup::Large || self.wants_any(&[Name::Peers, Name::Linked])
    }

    async fn start(&self, mode: Mode, datacenters: &[&str]) -> anyhow::Result<Clusters> {
        self.start_with(DemoSpec { mode, ..self.spec() }, datacenters, RTT).await
    }

    fn spec(&self) -> DemoSpec {
        DemoSpec {
            nodes: (self.setup == Setup::OneNode).then_some(1),
            options: ClusterOptions {
                memory: Some(self.memory << 20),
                ..ClusterOptions::default()
            },
            program: Some(self.method.config.flotilla.clone()),
            overrides: self.args.overrides.clone(),
            ..DemoSpec::default()
        }
    }

    async fn start_with(
        &self,
        spec: DemoSpec,
        datacenters: &[&str],
        rtt: Duration,
    ) -> anyhow::Result<Clusters> {
        let dir = self.dir.join(datacenters.join("-"));
        eprintln!("starting clusters in {}", datacenters.join(", "));
        let datacenters = datacenters.iter().map(|name| (*name).to_owned()).collect();
        Clusters::start(DemoSpec { datacenters, ..spec }, rtt, &dir).await
    }

    /// The control stays up beside the linked clusters, so that rounds can alternate between them.
    async fn linked_and_alone(&self, done: &mut Vec<Section>) -> anyhow::Result<()> {
        let method = &self.method;
        let mut control = None;
        if self.wants_any(&[Name::Peers, Name::Linked, Name::CatchUp]) {
            control = Some(self.start(Mode::Async, &["alone"]).await?);
        }
        let alone = control.as_ref().map(|control| control.regions().remove(0));
        if let Some(alone) = alone.as_ref().filter(|_| self.fills()) {
            alone.fill(method).await?;
        }
        if let Some(alone) = alone.as_ref().filter(|_| self.wants(Name::Peers)) {
            done.push(self.measure(Name::Peers, sections::peers(method, alone)).await?);
        }
        if self.wants_any(&[Name::Linked, Name::Lag, Name::LinkBytes, Name::CatchUp]) {
            let clusters = self.start(Mode::Async, self.datacenters()).await?;
            let linked = &clusters.linked().await?;
            if self.fills() {
                linked.fill(method).await?;
            }
            if let Some(alone) = alone.as_ref().filter(|_| self.wants(Name::Linked)) {
                let figures = sections::linked(method, alone, linked);
                done.push(self.measure(Name::Linked, figures).await?);
            }
            if self.wants(Name::Lag) {
                let method = &self.one_round(self.sample());
                done.push(self.measure(Name::Lag, sections::lag(method, linked)).await?);
            }
            if self.wants(Name::LinkBytes) {
                let figures = sections::link_bytes(method, linked);
                done.push(self.measure(Name::LinkBytes, figures).await?);
            }
            // Last, because it adds much data.
            if let Some(alone) = alone.as_ref().filter(|_| self.wants(Name::CatchUp)) {
                let figures = sections::catch_up(method, alone, linked);
                done.push(self.measure(Name::CatchUp, figures).await?);
            }
            clusters.stop().await;
        }
        if let Some(control) = control {
            control.stop().await;
        }
        Ok(())
    }

    fn datacenters(&self) -> &'static [&'static str] {
        if self.setup == Setup::Mesh { &DATACENTERS } else { &DATACENTERS[..2] }
    }

    async fn measure(
        &self,
        name: Name,
        figures: impl Future<Output = anyhow::Result<Vec<Figure>>>,
    ) -> anyhow::Result<Section> {
        let config = &self.method.config;
        let clusters = match name {
            Name::Peers => "One cluster".to_owned(),
            _ => format!("{} clusters with round trips of {RTT:?}, each", self.datacenters().len()),
        };
        let keys = if self.fills() { config.keys } else { 0 };
        let nodes = if self.setup == Setup::OneNode { "1 node" } else { "3 nodes" };
        let description = format!(
            "{clusters} of {nodes} with {} MiB and {} groups; {keys} keys loaded.",
            self.memory,
            ClusterOptions::default().partitions()
        );
        let (name, setup) = (word(name), word(self.setup));
        let section = Section::measure(config, [&name, &setup, &description], figures).await?;
        let has_targets = matches!(self.setup, Setup::Pair | Setup::OneNode);
        Ok(if has_targets { section } else { section.without_targets() })
    }

    /// One round at each round trip, on new clusters.
    async fn backlog(&self) -> anyhow::Result<Section> {
        let BenchArgs { backlog_mib, backlog_syncer_mib, .. } = *self.args;
        let method = self.one_round(self.method.config.duration);
        let method = &Method { catch_up_bytes: backlog_mib << 20, ..method };
        let mut spec = self.spec();
        spec.overrides.syncer_settings.push(Setting::memory(backlog_syncer_mib << 20));
        let figures = async {
            let mut figures = Vec::new();
            for rtt in [RTT, FAR_RTT] {
                let (control, clusters) = tokio::try_join!(
                    self.start(Mode::Async, &["alone"]),
                    self.start_with(spec.clone(), &DATACENTERS[..2], rtt)
                )?;
                let (alone, linked) = (control.regions().remove(0), clusters.linked().await?);
                figures.extend(sections::catch_up_from_log(method, &alone, &linked).await?);
                tokio::join!(control.stop(), clusters.stop());
            }
            Ok(figures)
        };
        let description = format!(
            "2 clusters, each of 3 nodes with {} MiB, {} groups and a syncer with \
             {backlog_syncer_mib} MiB.",
            self.memory,
            ClusterOptions::default().partitions()
        );
        let (name, setup) = (word(Name::CatchUp), word(self.setup));
        Section::measure(&method.config, [&name, &setup, &description], Box::pin(figures)).await
    }

    async fn idle(&self) -> anyhow::Result<Section> {
        let options = ClusterOptions {
            colocated: true,
            api: true,
            follow_definitions: true,
            ..ClusterOptions::default()
        };
        let clusters =
            self.start_with(DemoSpec { options, ..self.spec() }, &DATACENTERS[..2], RTT).await?;
        // By default 30 s, the interval at which an idle synced group ticks.
        let (fleet, duration, name) = (clusters.fleet(), self.sample() * 3 / 2, word(Name::Idle));
        let description = format!(
            "The default demo for {duration:?}: two clusters of 3 nodes, with 16 synced databases."
        );
        let figures = sections::idle(&fleet, duration);
        let section =
            Section::measure(&self.method.config, [&name, "", &description], figures).await;
        clusters.stop().await;
        section
    }

    /// `ingest`, `ycsb` or `growth`, each of which ends its node and deletes the data.
    async fn single(&self, name: Name) -> anyhow::Result<Section> {
        let (args, method, groups) = (self.args, &self.method, self.args.node_groups);
        let memory = (name == Name::Ycsb).then_some(args.ycsb_memory << 20);
        let mut cluster = None;
        if memory.is_some() || !args.overrides.node_settings.is_empty() {
            let program = &method.config.flotilla;
            let start = single::cluster_of_one(program, &args.overrides, groups, memory, self.dir);
            cluster = Some(start.await?);
        }
        let (node, what) = match &cluster {
            Some(cluster) => (cluster.store(), "A cluster of one node"),
            None => (Store::standalone(method, groups).await?, "A standalone node"),
        };
        let (sizes, keys) = ([args.growth_from, args.growth_to], args.ingest_keys);
        let usual = if name == Name::Growth { GROWTH_OPERATIONS } else { INGEST_OPERATIONS };
        let count = args.operations.unwrap_or(usual);
        let bulk = |keys: u32| format!("{keys} keys, {count} overwrites and reads, pipeline 16");
        let load = match name {
            Name::Ingest => bulk(keys),
            Name::Growth => bulk(args.growth_to),
            _ => "Zipf 0.99, no pipelining".to_owned(),
        };
        let figures = async {
            match name {
                Name::Ingest => sections::ingest(method, node, keys, count).await,
                Name::Growth => sections::growth(method, node, sizes, count).await,
                _ => sections::ycsb(method, node).await,
            }
        };
        let description =
            format!("{what}, {groups} group(s); random 1 KiB values, 50 connections, {load}.");
        Section::measure(&method.config, [&word(name), "", &description], Box::pin(figures)).await
    }

    async fn one_node(&self, is_synced: bool, groups: u32) -> anyhow::Result<OneNode<'_>> {
        let program = &self.method.config.flotilla;
        let datacenters = if is_synced { &DATACENTERS[..2] } else { &["alone"] };
        let spec = single::spec(program, &self.args.overrides, groups, None);
        let clusters = Box::pin(self.start_with(spec, datacenters, RTT)).await?;
        OneNode::new(clusters, program, self.dir).await
    }

    async fn large_commands(&self) -> anyhow::Result<Section> {
        let start = async |is_synced| self.one_node(is_synced, 1).await;
        let description = format!(
            "A cluster of one node with one group, and the same with a peer {RTT:?} away; \
             collections of {} elements.",
            self.args.keys
        );
        let (method, name) = (&self.method, word(Name::LargeCommands));
        let figures = Box::pin(sections::large_commands(method, start));
        Section::measure(&method.config, [&name, "", &description], figures).await
    }

    async fn types(&self) -> anyhow::Result<Section> {
        let (args, method, groups) = (self.args, &self.method, self.args.node_groups);
        let start = async |is_synced| self.one_node(is_synced, groups).await;
        let usual = || types::cpu_target(args.program.as_deref());
        let cpu_target = args.cpu_target.unwrap_or_else(usual);
        let selection = Selection { workloads: &args.workloads, cpu_target };
        let description = format!(
            "A cluster of one node with {groups} group(s), and the same with a peer {RTT:?} away; \
             --keys {}, 50 connections, pipeline 16, or 1 with large values.",
            args.keys
        );
        let figures = Box::pin(sections::types(method, selection, start));
        Section::measure(&method.config, [&word(Name::Types), "", &description], figures).await
    }

    async fn applications(&self) -> anyhow::Result<Section> {
        let clients = std::env::var_os("FLOTILLA_CLIENTS").map(PathBuf::from);
        let clients = clients.unwrap_or_else(|| super::cache_home().join("clients"));
        let programs = sections::JobPrograms {
            bullmq: include_str!("../../../tests/frameworks/bench_bullmq.js"),
            sidekiq: include_str!("../../../tests/frameworks/bench_sidekiq.rb"),
            node_modules: clients.join("frameworks/node/node_modules"),
        };
        let method = &self.method;
        let figures = async {
            let is_chosen = |name: &str| self.is_chosen(name);
            let mut figures = sections::applications(method, &programs, is_chosen).await?;
            if self.is_chosen(sections::SHARED_CONNECTION) {
                let clusters = self.start_with_witness().await?;
                let figure = async {
                    self.set_home(&clusters, &[]).await?;
                    self.set_home(&clusters, &WAITING).await?;
                    sections::shared_connection(method, &clusters.linked().await?).await
                };
                let figure = Box::pin(figure).await;
                clusters.stop().await;
                figures.push(figure?);
            }
            Ok(figures)
        };
        let description = format!(
            "A standalone node with its defaults and one group, or four for transactions-spread \
             and expiry; --keys {}. The shared connection goes to a home of 3 nodes, {RTT:?} from \
             its peer.",
            self.args.keys
        );
        let name = word(Name::Applications);
        Section::measure(&method.config, [&name, "", &description], Box::pin(figures)).await
    }

    async fn start_with_witness(&self) -> anyhow::Result<Clusters> {
        let spec = DemoSpec { mode: Mode::Async, witness: true, ..self.spec() };
        self.start_with(spec, &DATACENTERS[..2], RTT).await
    }

    /// Makes the first cluster the home, with these options.
    async fn set_home(&self, clusters: &Clusters, options: &[&str]) -> anyhow::Result<()> {
        let words = [&["namespace", "home", "default", DATACENTERS[0]], options].concat();
        clusters.run(&self.method.config.flotilla, &words, &self.dir.join("home.json")).await
    }

    async fn wait_regions(&self) -> anyhow::Result<Section> {
        let clusters = self.start_with_witness().await?;
        let home = async |options: &[&str]| self.set_home(&clusters, options).await;
        let set_waiting = async |waits| match waits {
            true => home(&WAITING).await,
            false => home(&["--manual"]).await,
        };
        let figures = async {
            home(&[]).await?;
            sections::wait_regions(&self.method, &clusters.linked().await?, set_waiting).await
        };
        let description = format!(
            "Two clusters of 3 nodes and a witness, with round trips of {RTT:?}. The first is the home."
        );
        let name = word(Name::WaitRegions);
        let section =
            Section::measure(&self.method.config, [&name, "", &description], figures).await;
        clusters.stop().await;
        section
    }

    async fn control_plane(&self) -> anyhow::Result<Section> {
        let (nodes, groups) = (self.args.simulated_nodes.into(), self.args.simulated_groups);
        let size = sections::ClusterSize { nodes, groups };
        let figures = Box::pin(sections::control_plane(&self.method, size, self.sample()));
        let description = format!(
            "A PD with {nodes} simulated nodes, {groups} synced groups, four peers and a dashboard."
        );
        let name = word(Name::ControlPlane);
        Section::measure(&self.method.config, [&name, "", &description], figures).await
    }

    /// Starts two clusters, of which the first is the home. Also returns the second's forwarding port.
    async fn start_forwarding(
        &self,
        mut spec: DemoSpec,
        datacenters: &[&str],
    ) -> anyhow::Result<(Clusters, Linked, String)> {
        (spec.mode, spec.options.forwarding) = (Mode::Async, true);
        let clusters = self.start_with(spec, &datacenters[..2], RTT).await?;
        let words = ["namespace", "home", "default", datacenters[0]];
        clusters
            .run(&self.method.config.flotilla, &words, &self.dir.join("forwarding.json"))
            .await?;
        let linked = clusters.linked().await?;
        let address = clusters.forwarding_address(&linked.peers[0].nodes[0].name)?;
        Ok((clusters, linked, address))
    }

    async fn forwarding(&self) -> anyhow::Result<Section> {
        let config = &self.method.config;
        let with_partitions = |count, datacenters| {
            let mut spec = DemoSpec { nodes: Some(1), ..self.spec() };
            spec.options.partitions = Some(count);
            Box::pin(self.start_forwarding(spec, datacenters))
        };
        let figures = async {
            let (clusters, linked, address) =
                Box::pin(self.start_forwarding(self.spec(), &DATACENTERS)).await?;
            let figures = sections::forwarding(&self.method, &linked, &address).await;
            clusters.stop().await;
            let mut figures = figures?;
            let many = with_partitions(160, &DATACENTERS[..]).await?;
            let few = with_partitions(16, &DATACENTERS[1..]).await?;
            let both = [(&many.1, &*many.2), (&few.1, &*few.2)];
            let figure = sections::forwarding_by_partitions(&self.method, both).await;
            tokio::join!(many.0.stop(), few.0.stop());
            figures.push(figure?);
            Ok(figures)
        };
        let description = format!(
            "Two clusters of 3 nodes, with a round trip of {RTT:?}; {} keys loaded. The first is \
             the home, and clients use the second.",
            config.keys
        );
        let name = word(Name::Forwarding);
        Section::measure(config, [&name, "", &description], Box::pin(figures)).await
    }

    async fn stretched(&self) -> anyhow::Result<Section> {
        let [east, west, north] = DATACENTERS;
        let cluster = self.start(Mode::Stretched, &DATACENTERS).await?;
        cluster.relay().set_rtt(east, west, NEAR_RTT);
        let description = format!(
            "One cluster with a node in each of three datacenters. The round trip is {NEAR_RTT:?} \
             between {east} and {west}, and {RTT:?} from either to {north}."
        );
        let figures = async {
            let leaders = [cluster.leading(east, west).await?, cluster.leading(north, east).await?];
            sections::stretched(&self.method, cluster.relay(), &leaders).await
        };
        let name = word(Name::Stretched);
        let section = Section::measure(&self.method.config, [&name, "", &description], figures);
        let section = section.await;
        cluster.stop().await;
        section
    }
}

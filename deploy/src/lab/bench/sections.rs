//! Starts the clusters that `--sections` needs, setup by setup, and runs the sections on them.

use super::BenchArgs;
use super::cluster::Clusters;
use crate::demo::layout::{Make, Mode, Wish};
use clap::ValueEnum;
use flotilla_chaos::bench::Config;
use flotilla_chaos::bench::sections::{self, Figure, Method, Section};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The round trip between datacenters, for which the targets are set.
const RTT: Duration = Duration::from_millis(60);
/// The round trip between the first two datacenters of the stretched cluster. It is shorter, so
/// that a write that waited for the third one would show.
const NEAR_RTT: Duration = Duration::from_millis(20);
/// Memory per node in the setup `large`, in MiB.
const LARGE_MEMORY: u64 = 128;
const DATACENTERS: [&str; 3] = ["east", "west", "north"];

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
    /// All of these.
    All,
}

/// The clusters and data that the sections run on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Setup {
    /// Two linked clusters. The targets apply to this one.
    Pair,
    /// The same with more data than the caches hold; see --large-keys.
    Large,
    /// Three linked clusters.
    Mesh,
}

fn word(value: impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

/// Runs the sections that were asked for. `config.dir` is for the peers, and `dir` for clusters.
/// A failure becomes a section too, so that it does not discard what was measured before.
pub(super) async fn run(args: &BenchArgs, config: &Config, dir: &Path) -> Vec<Section> {
    let mut done = Vec::new();
    for setup in [Setup::Pair, Setup::Large, Setup::Mesh] {
        let run = Run::new(args, config, dir, setup);
        if args.setups.contains(&setup)
            && let Err(error) = run.linked_and_alone(&mut done).await
        {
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
    done
}

/// The given Valkey, or the one that `.ci/setup-valkey` has installed.
fn valkey(args: &BenchArgs) -> Option<PathBuf> {
    let installed = || super::cache_home().join("valkey/bin/valkey-server");
    Some(args.valkey.clone().unwrap_or_else(installed)).filter(|path| path.is_file())
}

/// The sections of one setup.
struct Run<'a> {
    asked: &'a [Name],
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
            Setup::Pair | Setup::Mesh => (args.keys, args.memory),
        };
        let method = Method {
            config: Config { keys, ..config.clone() },
            catch_up_bytes: args.catch_up_mib << 20,
            valkey: valkey(args),
            progress: |line| eprintln!("{line}"),
        };
        Run { asked: &args.sections, setup, method, memory, dir }
    }

    fn wants(&self, name: Name) -> bool {
        // `peers` has no links, so a mesh would only repeat it.
        let applies = (name, self.setup) != (Name::Peers, Setup::Mesh);
        applies && (self.asked.contains(&name) || self.asked.contains(&Name::All))
    }

    fn wants_any(&self, names: &[Name]) -> bool {
        names.iter().any(|name| self.wants(*name))
    }

    /// Whether the clusters are loaded first. Small sections on small data do not depend on it.
    fn fills(&self) -> bool {
        self.setup == Setup::Large || self.wants_any(&[Name::Peers, Name::Linked])
    }

    async fn start(&self, mode: Mode, datacenters: &[&str]) -> anyhow::Result<Clusters> {
        self.start_with(Wish { mode, ..Wish::default() }, datacenters).await
    }

    async fn start_with(&self, wish: Wish, datacenters: &[&str]) -> anyhow::Result<Clusters> {
        let make = Make { memory: Some(self.memory << 20), ..Make::default() };
        let dir = self.dir.join(datacenters.join("-"));
        eprintln!("starting clusters in {}", datacenters.join(", "));
        let datacenters = datacenters.iter().map(|name| (*name).to_owned()).collect();
        let program = Some(self.method.config.flotilla.clone());
        Clusters::start(Wish { datacenters, make, program, ..wish }, RTT, &dir).await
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
        let description = format!(
            "{clusters} of 3 nodes with {} MiB and {} groups; {keys} keys loaded.",
            self.memory,
            Make::default().partitions()
        );
        let (name, setup) = (word(name), word(self.setup));
        let section = Section::measure(config, [&name, &setup, &description], figures).await?;
        Ok(if self.setup == Setup::Pair { section } else { section.without_targets() })
    }

    async fn wait_regions(&self) -> anyhow::Result<Section> {
        let wish = Wish { mode: Mode::Async, witness: true, ..Wish::default() };
        let clusters = self.start_with(wish, &DATACENTERS[..2]).await?;
        let (program, state) = (&self.method.config.flotilla, self.dir.join("wait-regions.json"));
        let home = async |options: &[&str]| {
            let words = [&["namespace", "home", "default", DATACENTERS[0]], options].concat();
            clusters.run(program, &words, &state).await
        };
        let set_waiting = async |waits| match waits {
            true => home(&["--auto", "--wait-regions", "1"]).await,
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

//! `flotilla bench`: benchmarks Flotilla against redis-server, etcd and others on this machine.

mod cluster;
mod plan;
mod sections;
mod single;
mod types;

use crate::demo::layout::ClusterOptions;
use crate::demo::overrides::Overrides;
use crate::exit::Exit;
use crate::serve::{self, Stop};
use clap::builder::PossibleValuesParser;
use clap::{ArgGroup, Args};
use cluster::Cluster;
use flotilla_chaos::bench::sections::{Section, application_names, workload_names};
use flotilla_chaos::bench::{
    Case, Config, Gate, Kind, OpenRow, Report, STANDALONE_GROUPS, Samples, Session, Table,
    Variation, check_idle,
};
use plan::{Matrix, Plan};
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// Arguments of `flotilla bench`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("targets").multiple(true))]
pub struct BenchArgs {
    /// Also write the result as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Number of rounds; each round measures every case.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Data directory; it must be on a real disk, because fsync is measured. Default: a directory
    /// in the user's cache, deleted on exit.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Servers to measure: redis (fsync on every write), redis-unsynced (no persistence), etcd
    /// (three nodes), kvrocks (see --kvrocks), standalone (one Flotilla node), and a three-node
    /// cluster reached as flotilla (plain ports of all nodes, round-robin), flotilla-one (plain
    /// port of the first node) or flotilla-cluster (cluster ports, each key sent to its leader).
    /// Default: redis, standalone, flotilla, flotilla-one; for matrices: redis, flotilla-one.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = Kind::parse)]
    servers: Vec<Kind>,
    /// Measure kvrocks too, with this executable. Without it, the sections use the one
    /// that .ci/setup-kvrocks installs.
    #[arg(long, value_name = "PATH")]
    kvrocks: Option<PathBuf>,
    /// The flotilla executable to measure, such as a packaged one. Default: this one.
    #[arg(long, value_name = "PATH")]
    program: Option<PathBuf>,
    /// Memory per cluster node, in MiB. At 1024 its log files are the same size as those of a
    /// standalone node, which uses a quarter of the machine's memory.
    #[arg(long, value_name = "MIB", default_value_t = 1024, value_parser = node_memory)]
    memory: u64,
    /// Number of distinct keys.
    #[arg(long, default_value_t = 100_000,
        value_parser = clap::value_parser!(u32).range(100..=10_000_000))]
    keys: u32,
    /// Skip the standard cases at 1 and 50 connections, to run only matrices or sections.
    #[arg(long, conflicts_with = "gates")]
    no_cases: bool,
    /// Also run an open-loop test: SET and GET over 50 connections at a fixed rate, half the
    /// closed-loop throughput. Latency is measured from each request's scheduled time.
    #[arg(long)]
    open: bool,
    /// Open-loop requests per second, for all servers. Implies --open.
    #[arg(long, value_name = "PER_SECOND",
        value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: Option<u32>,
    /// Also open this many idle connections and report the memory used per connection.
    #[arg(long, value_name = "CONNECTIONS")]
    idle: Option<usize>,
    /// Matrix: clusters of 1, 3 or 5 nodes with one replica per node, measured one at a time.
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = replicas)]
    replicas: Vec<u8>,
    /// Matrix: numbers of groups in the namespace; one cluster each, measured one at a time.
    #[arg(long, value_name = "LIST", value_delimiter = ',',
        value_parser = clap::value_parser!(u32).range(1..=1024))]
    groups: Vec<u32>,
    /// Matrix: value sizes in bytes.
    #[arg(long, value_name = "LIST", value_delimiter = ',',
        value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    values: Vec<u32>,
    /// Matrix: Zipfian (exponent 0.99) versus uniform key distribution.
    #[arg(long)]
    zipf: bool,
    /// Matrix: GET through any node, one node, each key's leader, and after READONLY.
    #[arg(long)]
    reads: bool,
    /// Matrix: one command from each family, from INCR to a ten-key MSET.
    #[arg(long)]
    families: bool,
    /// Matrix: a Lua script that writes one key, and PUBLISH with one subscriber.
    #[arg(long)]
    scripts: bool,
    /// Check flotilla-one against its performance targets: run the cases they need and print which
    /// are met.
    #[arg(long, group = "targets")]
    gates: bool,
    /// Benchmarks that show each figure beside a control from the same run, and its target.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', group = "targets")]
    sections: Vec<sections::Name>,
    /// What the sections run on.
    #[arg(
        long,
        value_name = "NAMES",
        value_delimiter = ',',
        default_value = "pair",
        requires = "sections"
    )]
    setups: Vec<sections::Setup>,
    /// Number of keys in the setup `large`, whose nodes have 128 MiB of memory.
    #[arg(long, value_name = "KEYS", default_value_t = 1_500_000, requires = "sections",
        value_parser = clap::value_parser!(u32).range(100..=100_000_000))]
    large_keys: u32,
    /// Backlog per round of the section `catch-up`, in MiB.
    #[arg(long, value_name = "MIB", default_value_t = 64, requires = "sections",
        value_parser = clap::value_parser!(u64).range(1..=16_384))]
    catch_up_mib: u64,
    /// Backlog of the section `catch-up` in the setup `backlog`, in MiB.
    #[arg(long, value_name = "MIB", default_value_t = 256, requires = "sections",
        value_parser = clap::value_parser!(u64).range(1..=3072))]
    backlog_mib: u64,
    /// Memory per syncer in the setup `backlog`, in MiB. It must be less than the backlog.
    #[arg(long, value_name = "MIB", default_value_t = 32, requires = "sections",
        value_parser = clap::value_parser!(u64).range(16..=1024))]
    backlog_syncer_mib: u64,
    /// Duration of the sections `lag` and `idle`. Default: all rounds together, but at least 20.
    #[arg(long, value_name = "SECONDS", requires = "sections",
        value_parser = clap::value_parser!(u32).range(1..))]
    sample_seconds: Option<u32>,
    /// Number of keys, with 1 KiB each, in the section `ingest`.
    #[arg(long, value_name = "KEYS", default_value_t = 3_000_000, requires = "sections",
        value_parser = clap::value_parser!(u32).range(100..=100_000_000))]
    ingest_keys: u32,
    /// Nodes in the section `control-plane`.
    #[arg(long, value_name = "N", default_value_t = 50, requires = "sections",
        value_parser = clap::value_parser!(u16).range(4..=200))]
    simulated_nodes: u16,
    /// Groups in that section.
    #[arg(long, value_name = "N", default_value_t = 2000, requires = "sections",
        value_parser = clap::value_parser!(u32).range(1..=2048))]
    simulated_groups: u32,
    /// Number of keys, with 1 KiB each, at the first size of the section `growth`.
    #[arg(long, value_name = "KEYS", default_value_t = 1_000_000, requires = "sections",
        value_parser = clap::value_parser!(u32).range(100..=100_000_000))]
    growth_from: u32,
    /// Number of keys at its second size.
    #[arg(long, value_name = "KEYS", default_value_t = 10_000_000, requires = "sections",
        value_parser = clap::value_parser!(u32).range(100..=100_000_000))]
    growth_to: u32,
    /// Number of random overwrites, and of random reads. Default: 500000 in the section `ingest`,
    /// and 1000000 in `growth`.
    #[arg(long, value_name = "COUNT", requires = "sections",
        value_parser = clap::value_parser!(u32).range(100..=100_000_000))]
    operations: Option<u32>,
    /// Memory of the node in the section `ycsb`, in MiB. Its data is four times as large.
    #[arg(long, value_name = "MIB", default_value_t = 256, requires = "sections",
        value_parser = node_memory)]
    ycsb_memory: u64,
    /// Workloads of the sections `types` and `applications`. Default: all.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', requires = "sections",
        value_parser = PossibleValuesParser::new(workload_names().chain(application_names())))]
    workloads: Vec<String>,
    /// Target of the section `types` for Kvrocks' CPU time divided by Flotilla's. Default: 1, or
    /// 0.85 if the build for measuring measures itself.
    #[arg(long, value_name = "RATIO", requires = "sections", value_parser = ratio)]
    cpu_target: Option<f64>,
    /// Groups of the node in the sections `types`, `ingest`, `growth` and `ycsb`.
    #[arg(long, value_name = "GROUPS", default_value_t = 1, requires = "sections",
        value_parser = clap::value_parser!(u32).range(1..=64))]
    node_groups: u32,
    /// The valkey-server executable for the sections `peers` and `applications`. Default: the one
    /// that .ci/setup-valkey installs; without one, its rows are not measured.
    #[arg(long, value_name = "PATH", requires = "sections")]
    valkey: Option<PathBuf>,
    /// Exit with code 1 if a performance target is not met.
    #[arg(long, requires = "targets")]
    strict: bool,
    #[command(flatten)]
    overrides: Overrides,
}

fn replicas(text: &str) -> Result<u8, String> {
    match text {
        "1" => Ok(1),
        "3" => Ok(3),
        "5" => Ok(5),
        _ => Err("the replica count must be 1, 3 or 5".to_owned()),
    }
}

fn ratio(text: &str) -> Result<f64, String> {
    let ratio = text.parse().ok().filter(|ratio: &f64| ratio.is_normal() && *ratio > 0.0);
    ratio.ok_or_else(|| "it must be a number above 0".to_owned())
}

fn node_memory(text: &str) -> Result<u64, String> {
    match flotilla_topology::units::parse_mebibytes(text).map_err(|error| error.to_string())? {
        mebibytes @ 64..=1_048_576 => Ok(mebibytes),
        _ => Err("it must be 64 MiB to 1 TiB".to_owned()),
    }
}

/// Runs `flotilla bench`.
pub fn run(args: BenchArgs) -> anyhow::Result<ExitCode> {
    let temporary = args.dir.is_none();
    let dir = std::path::absolute(args.dir.clone().unwrap_or_else(cache_dir))?;
    let plan = Plan::new(&args)?;
    let result = serve::block_on(measure(&args, &plan, &dir));
    if temporary {
        let _ = std::fs::remove_dir_all(&dir);
    }
    result
}

/// Not the system's directory for temporary files: that may be in memory.
fn cache_dir() -> PathBuf {
    cache_home().join(format!("bench-{}", std::process::id()))
}

/// Flotilla's directory in the user's cache.
fn cache_home() -> PathBuf {
    let home = std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".cache"));
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).or(home);
    cache.unwrap_or_else(std::env::temp_dir).join("flotilla")
}

/// The JSON output.
#[derive(Serialize)]
struct Output {
    #[serde(flatten)]
    report: Report,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    sections: Vec<Section>,
    /// The flags `--set` and `--set-syncer`.
    #[serde(skip_serializing_if = "String::is_empty")]
    settings: String,
    /// The build that was measured, or the path of `--program`.
    build: String,
}

async fn measure(args: &BenchArgs, plan: &Plan, dir: &Path) -> anyhow::Result<ExitCode> {
    let mut stop = Stop::listen()?;
    std::fs::create_dir_all(dir)?;
    crate::demo::files::check_overrides(&dir.join("settings"), &args.overrides)?;
    let config = Config {
        kvrocks: args.kvrocks.clone(),
        flotilla: args.program.clone().map_or_else(std::env::current_exe, Ok)?,
        rounds: args.rounds as usize,
        duration: Duration::from_secs(u64::from(args.seconds)),
        keys: args.keys,
        ..Config::new(dir.join("peers"))
    };
    let run = Run { config: &config, plan, overrides: &args.overrides, dir };
    let all = async {
        let report = run.all().await?;
        if plan.has_standing() || !plan.clusters.is_empty() {
            println!("{}", report.markdown());
        }
        // Boxed, because this future is too large for the stack of an unoptimised build.
        let sections = Box::pin(sections::run(args, &config, dir)).await;
        let program = args.program.as_ref().map(|path| path.display().to_string());
        let build = program.unwrap_or_else(crate::build_kind::describe);
        anyhow::Ok(Output { report, sections, settings: args.overrides.to_string(), build })
    };
    let output = tokio::select! {
        output = all => output?,
        signal = stop.asked() => anyhow::bail!("{signal}: benchmark interrupted"),
    };
    let Output { report, sections, settings, build } = &output;
    println!("Servers: {build}\n");
    if !settings.is_empty() {
        println!("Measured with {settings}.\n");
    }
    for section in sections {
        println!("{}", section.markdown());
    }
    if let Some(file) = &args.json {
        std::fs::write(file, serde_json::to_vec_pretty(&output)?)?;
    }
    let failed = sections.iter().any(|section| section.error.is_some());
    let held = report.gates.iter().all(Gate::holds) && sections.iter().all(Section::holds);
    Ok(if failed || (args.strict && !held) { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

struct Run<'a> {
    config: &'a Config,
    plan: &'a Plan,
    overrides: &'a Overrides,
    dir: &'a Path,
}

impl Run<'_> {
    async fn all(&self) -> anyhow::Result<Report> {
        let tell = |line: &str| eprintln!("{line}");
        let (mut kinds, mut single) = (self.plan.kinds(), None);
        if kinds.contains(&Kind::Standalone) && !self.overrides.node_settings.is_empty() {
            kinds.retain(|kind| *kind != Kind::Standalone);
            let Run { config, overrides, dir, .. } = *self;
            let start =
                single::cluster_of_one(&config.flotilla, overrides, STANDALONE_GROUPS, None, dir);
            single = Some(Box::pin(start).await?);
        }
        let mut session = Session::start(self.config, &kinds, tell).await?;
        if let Some(single) = &single {
            session.use_as_standalone(&single.fleet()).await?;
        }
        let mut report = Report::new(self.config, "No Flotilla cluster.".to_owned());
        let mut all = Samples::default();
        if self.plan.has_standing() {
            let cluster = if self.plan.standing_cluster() {
                let cluster = self.start(3, self.plan.options, "nodes").await?;
                session.use_fleet(&cluster.fleet(), &self.plan.kinds()).await?;
                report.cluster = cluster.describe().await;
                Some(cluster)
            } else {
                None
            };
            self.standing(&mut session, &mut report, &mut all).await?;
            if let Some(cluster) = cluster {
                cluster.stop().await;
            }
        }
        for matrix in &self.plan.clusters {
            let samples = self.clusters(&mut session, matrix).await?;
            report.tables.push(Table::new(&matrix.title, &matrix.axis, true, &samples));
            all.add(samples);
        }
        session.stop().await;
        if let Some(single) = single {
            single.stop().await;
        }
        report.set_machine(&all);
        Ok(report)
    }

    /// Runs the measurements that share one cluster or need none.
    async fn standing(
        &self,
        session: &mut Session<'_>,
        report: &mut Report,
        all: &mut Samples,
    ) -> anyhow::Result<()> {
        // First, while no memory has been used and given back.
        if let Some(count) = self.plan.idle {
            report.idle = session.idle(&self.plan.main, count).await?;
        }
        let cases = self.closed_cases(session).await?;
        if !cases.is_empty() {
            report.tables.push(Table::new("Closed loop", "", true, &cases));
        }
        if !self.plan.open.is_empty() {
            let variation = self.variation(self.plan.open.clone(), &self.plan.main);
            let fixed = self.plan.rate;
            let rate = |kind, case| fixed.or_else(|| Some(cases.per_second(kind, case)? / 2.0));
            let open = session.open(&variation, rate).await?;
            report.open = OpenRow::all(&open);
            all.add(open);
        }
        if self.plan.gates {
            report.gates = Gate::all(&cases, &report.open);
        }
        all.add(cases);
        for matrix in &self.plan.matrices {
            let mut samples = Samples::default();
            for variation in &matrix.variations {
                samples.add(session.closed(variation).await?);
            }
            report.tables.push(Table::new(&matrix.title, &matrix.axis, matrix.costs, &samples));
            all.add(samples);
        }
        Ok(())
    }

    async fn closed_cases(&self, session: &mut Session<'_>) -> anyhow::Result<Samples> {
        if self.plan.cases.is_empty() {
            return Ok(Samples::default());
        }
        session.closed(&self.variation(self.plan.cases.clone(), &self.plan.main)).await
    }

    /// Measures differently configured clusters one after the other, each against Redis.
    async fn clusters(
        &self,
        session: &mut Session<'_>,
        matrix: &Matrix,
    ) -> anyhow::Result<Samples> {
        let mut samples = Samples::default();
        for (number, variation) in matrix.variations.iter().enumerate() {
            let (nodes, options) = matrix.clusters[number];
            let name = format!("nodes-{}-{}", matrix.axis, variation.label);
            let cluster = self.start(nodes, options, &name).await?;
            session.use_fleet(&cluster.fleet(), &variation.kinds).await?;
            eprintln!("{}", cluster.describe().await);
            samples.add(session.closed(variation).await?);
            cluster.stop().await;
        }
        Ok(samples)
    }

    async fn start(
        &self,
        nodes: usize,
        options: ClusterOptions,
        name: &str,
    ) -> anyhow::Result<Cluster> {
        let dir = self.dir.join(name);
        Cluster::start(&self.config.flotilla, nodes, options, self.overrides, &dir).await
    }

    fn variation(&self, cases: Vec<Case>, kinds: &[Kind]) -> Variation {
        plan::variation("", cases, kinds, self.config.keys)
    }
}

/// Rejects invalid arguments with a one-line error.
fn check(args: &BenchArgs) -> anyhow::Result<()> {
    if let Some(count) = args.idle {
        check_idle(count).map_err(Exit::usage)?;
    }
    if let Some(path) = args.kvrocks.as_deref().filter(|path| !path.is_file()) {
        return Err(Exit::usage(format!("--kvrocks {}: there is no such file", path.display())));
    }
    if let Some(path) = args.valkey.as_deref().filter(|path| !path.is_file()) {
        return Err(Exit::usage(format!("--valkey {}: there is no such file", path.display())));
    }
    if args.sections == [sections::Name::Peers] && args.setups == [sections::Setup::Mesh] {
        return Err(Exit::usage("--sections peers measures no links: use --setups pair or large"));
    }
    sections::check(args)?;
    if args.servers.contains(&Kind::Kvrocks) && args.kvrocks.is_none() {
        return Err(Exit::usage("--servers kvrocks: give its executable with --kvrocks PATH"));
    }
    if args.no_cases && args.open && args.rate.is_none() {
        return Err(Exit::usage("--open with --no-cases: give a rate with --rate"));
    }
    Ok(())
}

//! `flotilla chaos`: runs clusters, injects faults, and checks the client histories. Exits with
//! code 1 if an invariant is violated.

mod drill;
mod ending;
mod fits;
mod one;
mod split;

use crate::demo::layout::{ClusterOptions, DemoSpec, Mode};
use crate::demo::overrides::Overrides;
use crate::exit::Exit;
use crate::lab::world::DemoWorld;
use crate::serve::{self, Stop};
use clap::Args;
use ending::Verdict;
use flotilla_chaos::checkers::bounded::Limits;
use flotilla_chaos::scenario::{
    self, Accident, Collect, Cuts, Join, Large, Overrun, Report, Scenario, Settings,
};
use flotilla_topology::api::BacklogBudget;
use flotilla_topology::units::{parse_duration, parse_mebibytes};
use one::One;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// What is run by name besides the scenarios.
const EACH: &str = "each";
const ACCIDENTS: &str = "accidents";
const STORM: &str = "storm";
const LOCAL_NEVER_WAITS: &str = "local-never-waits";
const SYNCER_TAKEOVER: &str = "syncer-takeover";
const JOIN: &str = "join";
const OUTAGE: &str = "outage";
const COLLECT: &str = "collect";
const LARGE: &str = "large";
const DRILL: &str = "drill";
const SPLIT: &str = "split";
const ALONE: [&str; 11] = [
    EACH,
    ACCIDENTS,
    STORM,
    LOCAL_NEVER_WAITS,
    SYNCER_TAKEOVER,
    JOIN,
    OUTAGE,
    COLLECT,
    LARGE,
    DRILL,
    SPLIT,
];
/// The scenario that can run at a larger size than in the random mix.
const OVERRUN: &str = "overrun";
/// The default number of keys in each scenario.
const JOIN_KEYS: u64 = 5_000_000;
const COLLECT_KEYS: u64 = 1_000_000;
const OVERRUN_KEYS: u64 = 4000;
/// The default collection size in `large`, and how much a node's memory may grow apart from its
/// block cache.
const LARGE_ELEMENTS: u64 = 5_000_000;
const LARGE_GROWTH_MIB: u64 = 300;
/// The smallest backlog budget that PD accepts, so that the random mix can exceed it.
const SMALL_BUDGET_MIB: u64 = 64;
/// The default duration of the random mix.
const HUNT_MINUTES: u64 = 10;
/// The default number of kills in `storm` and in `join`.
const STORM_KILLS: usize = 100;
const JOIN_KILLS: usize = 5;
/// A comparison of millions of keys takes its time.
const LONG_VERIFY: Duration = Duration::from_secs(120);
/// `join` measures the clients' baseline for one second per this many keys.
const JOIN_KEYS_PER_SECOND: u64 = 100_000;
const JOIN_BEFORE_MAX: u64 = 30;
const MIB: u64 = 1 << 20;

/// Arguments of `flotilla chaos`.
#[derive(Debug, Args)]
pub struct ChaosArgs {
    /// Minutes to run random scenarios (default 10), or to hold the load in steady (default 30).
    /// In drill, minutes to run consecutive seeds (default: one seed).
    /// In split, minutes to run instead of --rounds.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    minutes: Option<u64>,
    /// Seed for fault targets and client operations. Default: random.
    #[arg(long)]
    seed: Option<u64>,
    /// Run one scenario once instead of random ones: kill-leader, kill-follower, kill-syncer,
    /// kill-pd, kill-cluster, kill-datacenter, pause-leader, pause-syncer, cut-one-way, long-cut,
    /// bad-wan, clock-jump, link-ops, overrun, fence-return, storm, local-never-waits,
    /// syncer-takeover, join, outage, collect, large. Accidents: log-flip, log-truncate, sst-flip,
    /// sst-truncate, restore-node, wipe-cluster, thin-link, partial-partition, clock-spike. On a
    /// single three-node cluster: failover, drain, steady, disk-full, power-cut, flood. `each` runs
    /// those from kill-leader to fence-return that apply, in turn, and `accidents` the accidents.
    /// `drill` disturbs a failover or another procedure, and follows the remedies of `status`.
    /// `split` kills a process in each state of a namespace split.
    #[arg(long)]
    scenario: Option<String>,
    /// In drill, lose an automatic home and bring it back, with no operator command. In disk-full,
    /// fill the disks of an automatic home and of its standby.
    #[arg(long)]
    auto: bool,
    /// In drill, damage a disk, syncer, PD, witness or link. Implies --auto. Needs strace.
    #[arg(long)]
    damage: bool,
    /// In drill, run a data tool across a failover. Implies --auto. Needs redis-server.
    #[arg(long, conflicts_with = "damage")]
    tools: bool,
    /// In drill, repair or force-recover a node, or stop what ok-to-stop approves. Implies --auto.
    #[arg(long, conflicts_with_all = ["damage", "tools"])]
    repairs: bool,
    /// In drill, disturb a split of a synced namespace in all clusters. The seed chooses its home.
    #[arg(long, conflicts_with_all = ["auto", "damage", "tools", "repairs"])]
    splits: bool,
    /// In drill, mix three to five accidents and operator steps. The seed chooses the kind of home.
    /// With one of the five options above, mix only its accidents. Needs strace and redis-server.
    #[arg(long)]
    mixed: bool,
    /// Number of process kills in storm (default 100) or join (default 5).
    #[arg(long)]
    kills: Option<usize>,
    /// Minimum number of acknowledged writes in storm.
    #[arg(long, default_value_t = 100_000)]
    writes: u64,
    /// Duration of each of the three WAN cuts in local-never-waits; minimum duration of the cut in
    /// outage and overrun.
    #[arg(long, default_value = "60s", value_parser = parse_duration)]
    cut: Duration,
    /// Acknowledged writes per cluster before, during and after a fault.
    #[arg(long, default_value_t = 300)]
    load: u64,
    /// Minimum duration of a fault.
    #[arg(long, default_value = "2s", value_parser = parse_duration)]
    fault: Duration,
    /// How long long-cut isolates a datacenter, and how long partial-partition lasts.
    #[arg(long, default_value = "20s", value_parser = parse_duration)]
    long_cut: Duration,
    /// Number of rounds: syncer kills in syncer-takeover, node kills in failover, graceful node
    /// shutdowns in drain, cluster-wide power cuts in power-cut, splits in split (24 there).
    #[arg(long, default_value_t = 20, default_value_if("scenario", SPLIT, "24"))]
    rounds: usize,
    /// Number of keys in join (default 5000000), collect (1000000) and overrun (4000), or of
    /// elements per collection in large (5000000).
    #[arg(long)]
    keys: Option<u64>,
    /// Value size in bytes in join (default 64) and overrun (default 32768).
    #[arg(long)]
    value_bytes: Option<usize>,
    /// Number of keys that overrun deletes.
    #[arg(long, default_value_t = 20_000)]
    deletes: u64,
    /// Amount of data that overrun writes, as a multiple of the backlog budget.
    #[arg(long, default_value_t = 6.0)]
    times: f64,
    /// Bandwidth to the joining cluster during its full sync, per direction, e.g. 100mbit. Default:
    /// unlimited.
    #[arg(long, value_parser = parse_bits)]
    rate: Option<u64>,
    /// Longest time that clients may go without an acknowledged write while another cluster joins,
    /// or while local-never-waits cuts the WAN.
    #[arg(long, default_value = "3s", value_parser = parse_duration)]
    silence_max: Duration,
    /// Timeout in seconds for links to become live, clusters to converge and rows to be
    /// garbage-collected. Default: 30; 120 for accidents; 300 for random scenarios, whose data
    /// accumulates; 3600 for join, outage, overrun, collect and large.
    #[arg(long)]
    settle: Option<u64>,
    /// Log that each group retains for a lagging peer, in MiB. Default: 64 for random scenarios and
    /// overrun, otherwise PD's default.
    #[arg(long, value_name = "MIB", value_parser = parse_mebibytes)]
    backlog_budget: Option<u64>,
    /// Maximum age of the log retained for a lagging peer, in seconds. Default: PD's default.
    #[arg(long, value_name = "SECONDS")]
    backlog_age: Option<u64>,
    /// Have the other clusters jointly fence a cluster that stays unreachable this long beyond its
    /// backlog budget. Needs three or more clusters. Default: no automatic fencing.
    #[arg(long, value_name = "SECONDS")]
    fence_after: Option<u64>,
    /// One cluster per datacenter, all linked to each other, or one cluster spanning all.
    #[arg(long, default_value = "async")]
    mode: Mode,
    /// Datacenter names. Default: east,west; a,b,c when stretched and for join, outage, overrun and
    /// collect; east, with one node, for large. In join, the last one is the joining cluster.
    #[arg(long, value_delimiter = ',')]
    datacenters: Option<Vec<String>>,
    /// Syncers per linked cluster. Default: 1, or 2 for syncer-takeover.
    #[arg(long)]
    syncers: Option<usize>,
    /// Limit on the resident memory of each process, in MiB.
    #[arg(long, value_name = "MIB", value_parser = parse_mebibytes,
        default_value_t = Limits::default().memory_max / MIB)]
    memory_max: u64,
    /// Limit on the on-disk Raft logs of each process, in MiB.
    #[arg(long, value_name = "MIB", value_parser = parse_mebibytes,
        default_value_t = Limits::default().log_max / MIB)]
    log_max: u64,
    /// Limit on the size of each data directory, in MiB.
    #[arg(long, value_name = "MIB", value_parser = parse_mebibytes,
        default_value_t = Limits::default().data_max / MIB)]
    data_max: u64,
    /// Limit on the unacknowledged link backlog of each syncer, in MiB.
    #[arg(long, value_name = "MIB", value_parser = parse_mebibytes,
        default_value_t = Limits::default().backlog_max / MIB)]
    backlog_max: u64,
    /// Round-trip time between datacenters.
    #[arg(long, default_value = "20ms", value_parser = parse_duration)]
    rtt: Duration,
    /// The flotilla executable to test, for checking another build. Default: this one.
    #[arg(long, value_name = "PATH")]
    program: Option<PathBuf>,
    /// Directory for logs and data. Default: a temporary directory, deleted unless an invariant is
    /// violated.
    #[arg(long)]
    dir: Option<PathBuf>,
    #[command(flatten)]
    overrides: Overrides,
}

impl ChaosArgs {
    fn spec(&self) -> DemoSpec {
        if let Some(one) = self.one() {
            return one.spec(self);
        }
        let usual: &[&str] = match self.mode {
            _ if self.is(LARGE) => &["east"],
            Mode::Async if self.is(SPLIT) => &["east"],
            Mode::Async if !self.is_long() => &["east", "west"],
            _ => &["a", "b", "c"],
        };
        let usual = || usual.iter().map(|name| (*name).to_owned()).collect();
        let datacenters: Vec<String> = self.datacenters.clone().unwrap_or_else(usual);
        let joins = datacenters.last().filter(|_| self.is(JOIN)).cloned();
        let one = self.is(LARGE) && datacenters.len() == 1;
        DemoSpec {
            nodes: one.then_some(1),
            mode: self.mode,
            syncers: self.syncers.unwrap_or(if self.is(SYNCER_TAKEOVER) { 2 } else { 1 }),
            apart: joins.into_iter().collect(),
            backlog: self.backlog(),
            fence_after: self.fence_after,
            program: self.program.clone(),
            overrides: self.overrides.clone(),
            options: ClusterOptions {
                partitions: self.is(SPLIT).then_some(1),
                zones: self.may_partition_nodes(),
                ..ClusterOptions::default()
            },
            datacenters,
            ..DemoSpec::default()
        }
    }

    /// The scenario, if it is one in a single cluster.
    fn one(&self) -> Option<One> {
        self.scenario.as_deref().and_then(One::of)
    }

    fn accident(&self) -> Option<Accident> {
        self.scenario.as_deref().and_then(Accident::named)
    }

    fn may_partition_nodes(&self) -> bool {
        self.scenario.is_none()
            || self.is(ACCIDENTS)
            || self.accident() == Some(Accident::PartialPartition)
    }

    fn is(&self, scenario: &str) -> bool {
        self.scenario.as_deref() == Some(scenario)
    }

    /// Whether the scenario's duration grows with its configured size.
    fn is_long(&self) -> bool {
        [JOIN, OUTAGE, COLLECT, OVERRUN, LARGE].into_iter().any(|name| self.is(name))
    }

    fn backlog(&self) -> Option<BacklogBudget> {
        let small = (self.scenario.is_none() || self.is(OVERRUN)).then_some(SMALL_BUDGET_MIB);
        let bytes = self.backlog_budget.or(small).map(|mib| mib.saturating_mul(MIB));
        let usual = BacklogBudget::default();
        (bytes.is_some() || self.backlog_age.is_some()).then(|| BacklogBudget {
            bytes: bytes.unwrap_or(usual.bytes),
            age_seconds: self.backlog_age.unwrap_or(usual.age_seconds),
        })
    }

    /// The value of `--settle`, or the scenario's default.
    fn settle(&self) -> Duration {
        match self.settle {
            Some(seconds) => Duration::from_secs(seconds),
            None if self.is_long() => Duration::from_secs(3600),
            None if self.scenario.is_none() => Duration::from_secs(300),
            None if self.is(ACCIDENTS) || self.accident().is_some() => Duration::from_secs(120),
            None => Settings::default().settle,
        }
    }

    fn overrun(&self) -> Overrun {
        let value_bytes = self.value_bytes.unwrap_or(Overrun::default().value_bytes);
        match self.is(OVERRUN) {
            true => Overrun {
                keys: self.keys.unwrap_or(OVERRUN_KEYS),
                value_bytes,
                deletes: self.deletes,
                times: self.times,
                hold: self.cut,
            },
            false => Overrun::default(),
        }
    }

    fn large(&self) -> Large {
        let elements = self.keys.unwrap_or(LARGE_ELEMENTS);
        Large::new(elements, LARGE_GROWTH_MIB * MIB, self.settle())
    }

    fn join(&self) -> Join {
        let keys = self.keys.unwrap_or(JOIN_KEYS);
        let before = (keys / JOIN_KEYS_PER_SECOND).clamp(1, JOIN_BEFORE_MAX);
        Join {
            keys,
            value_bytes: self.value_bytes.unwrap_or(64),
            newcomer: self.spec().apart.pop().unwrap_or_default(),
            kills: self.kills.unwrap_or(JOIN_KILLS),
            rate: self.rate,
            before: Duration::from_secs(before),
            patience: self.settle(),
            silence_max: self.silence_max,
        }
    }

    fn settings(&self) -> Settings {
        let bytes = |mib: u64| mib.saturating_mul(MIB);
        let limits = Limits {
            memory_max: bytes(self.memory_max),
            log_max: bytes(self.log_max),
            data_max: bytes(self.data_max),
            backlog_max: bytes(self.backlog_max),
            ..Limits::default()
        };
        Settings {
            writes: self.load,
            fault: self.fault,
            long_cut: self.long_cut,
            limits,
            settle: self.settle(),
            overrun: self.overrun(),
            pause: self.one().map_or(Duration::ZERO, |_| one::PAUSE),
            ..Settings::default()
        }
    }
}

/// Parses a rate, which must not be unlimited.
fn parse_bits(text: &str) -> Result<u64, String> {
    let rate = crate::demo::control::rate(text).map_err(|error| error.to_string())?.0;
    rate.ok_or_else(|| "omit --rate for unlimited bandwidth".to_owned())
}

/// Runs `flotilla chaos`.
pub fn run(args: ChaosArgs) -> anyhow::Result<ExitCode> {
    let wanted = match args.scenario.as_deref() {
        None => None,
        Some(_) if args.accident().is_some() => None,
        Some(name) if ALONE.contains(&name) || One::of(name).is_some() => None,
        Some(name) => Some(name.parse::<Scenario>().map_err(|error| {
            let accidents = Accident::ALL.iter().map(|accident| accident.name());
            let others = accidents.chain(ALONE).chain(One::ALL.map(One::name)).collect::<Vec<_>>();
            Exit::usage(format!("{error}, {}", others.join(", ")))
        })?),
    };
    let ChaosArgs { auto, damage, tools, repairs, splits, mixed, .. } = args;
    let flags = [
        ("auto", auto),
        ("damage", damage),
        ("tools", tools),
        ("repairs", repairs),
        ("splits", splits),
        ("mixed", mixed),
    ];
    for (flag, is_set) in flags {
        if is_set && !args.is(DRILL) && (flag, args.one()) != ("auto", Some(One::DiskFull)) {
            return Err(Exit::usage(format!("--{flag} applies only to --scenario drill")));
        }
    }
    fits::check(&args, wanted)?;
    let scratch = std::env::temp_dir().join(format!("flotilla-settings-{}", std::process::id()));
    crate::demo::files::check_overrides(&scratch, &args.overrides)?;
    let dir = match &args.dir {
        Some(dir) => std::path::absolute(dir)?,
        None => std::path::absolute(ending::fresh_dir(&std::env::temp_dir())?)?,
    };
    let ended = serve::block_on(hunt(&args, wanted, &dir));
    if ended.is_err() && args.dir.is_none() {
        // Only if nothing was written to it.
        let _ = std::fs::remove_dir(&dir);
    }
    let verdict = ended?;
    if verdict != Verdict::Failed && args.dir.is_none() {
        let _ = std::fs::remove_dir_all(&dir);
    } else {
        println!("logs and data are in {}", dir.display());
    }
    Ok(verdict.code())
}

async fn hunt(args: &ChaosArgs, wanted: Option<Scenario>, dir: &Path) -> anyhow::Result<Verdict> {
    let mut stop = Stop::listen()?;
    let seed = args.seed.unwrap_or_else(rand::random);
    if args.is(DRILL) {
        return drill::run(args, seed, dir, &mut stop).await;
    }
    if args.is(SPLIT) {
        return split::run(args, seed, dir, &mut stop).await;
    }
    println!("starting the clusters; seed {seed}, logs in {}", dir.join("logs").display());
    let mut world = DemoWorld::start(args.spec(), args.rtt, dir).await?;
    if args.auto
        && let Err(error) = super::machines::run_tool(&world.fleet, &one::MAKE_HOME).await
    {
        world.fleet.stop().await;
        return Err(error);
    }
    if args.is_long() {
        world.verify_patience = LONG_VERIFY;
    }
    let settings = args.settings();
    // The running trial is dropped before a signal is handled, so it has recorded its violations.
    let verdict = tokio::select! {
        passed = work(args, wanted, (seed, &settings), &world) => Verdict::of(passed),
        signal = stop.asked() => {
            println!("{signal}: stopping");
            Verdict::interrupted(&settings.broken)
        }
    };
    world.fleet.stop().await;
    Ok(verdict)
}

async fn work(
    args: &ChaosArgs,
    wanted: Option<Scenario>,
    (seed, settings): (u64, &Settings),
    world: &DemoWorld,
) -> bool {
    let tell = |report: &Report| {
        // The event log is needed only to investigate a failure.
        if report.passed() { println!("{}", report.summary()) } else { println!("{report}") }
    };
    let time = Duration::from_secs(args.minutes.unwrap_or(HUNT_MINUTES) * 60);
    if let Some(one) = args.one() {
        let report = one.run(args, world, seed, settings).await;
        println!("{report}");
        return report.passed();
    }
    if let Some(accident) = args.accident() {
        let report = accident.run(world, seed, settings).await;
        println!("{report}");
        return report.passed();
    }
    let report = match (wanted, args.scenario.as_deref()) {
        (Some(one), _) => scenario::run(world, one, seed, settings).await,
        (_, Some(EACH)) => {
            let mut passed = true;
            for one in Scenario::ALL.into_iter().filter(|one| one.applies(world)) {
                let report = scenario::run(world, one, seed, settings).await;
                tell(&report);
                passed &= report.passed();
            }
            return passed;
        }
        (_, Some(ACCIDENTS)) => {
            for accident in Accident::ALL.iter().filter(|accident| accident.applies(world)) {
                let report = accident.run(world, seed, settings).await;
                println!("{report}");
                // The next one would start in a cluster that has not recovered.
                if !report.passed() {
                    return false;
                }
            }
            return true;
        }
        (_, Some(STORM)) => {
            let kills = args.kills.unwrap_or(STORM_KILLS);
            scenario::storm(world, seed, kills, args.writes, settings).await
        }
        (_, Some(JOIN)) => scenario::join(world, seed, &args.join(), settings).await,
        (_, Some(OUTAGE)) => scenario::outage(world, seed, args.cut, settings).await,
        (_, Some(COLLECT)) => {
            let keys = args.keys.unwrap_or(COLLECT_KEYS);
            let size = Collect { keys, patience: args.settle() };
            scenario::collect(world, seed, &size, settings).await
        }
        (_, Some(LARGE)) => scenario::large(world, seed, &args.large(), settings).await,
        (_, Some(LOCAL_NEVER_WAITS)) => {
            let silence_max = args.silence_max;
            let cuts = Cuts { duration: args.cut, silence_max, ..Cuts::default() };
            scenario::local_never_waits(world, seed, &cuts, settings).await
        }
        (_, Some(SYNCER_TAKEOVER)) => {
            scenario::syncer_takeover(world, seed, args.rounds, settings).await
        }
        _ => return random_mix(world, time, seed, settings, tell).await,
    };
    println!("{report}");
    report.passed()
}

/// Runs the random mix, and prints how often each fault occurred.
async fn random_mix(
    world: &DemoWorld,
    time: Duration,
    seed: u64,
    settings: &Settings,
    print: impl Fn(&Report),
) -> bool {
    let mut ran = Vec::new();
    let record = |report: &Report| {
        ran.push(report.scenario.clone());
        print(report);
    };
    let passed = scenario::hunt(world, time, seed, settings, record).await.is_none();
    let count = |name: &str| ran.iter().filter(|scenario| *scenario == name).count();
    let (done, missed): (Vec<&str>, Vec<&str>) =
        scenario::mix_names(world).into_iter().partition(|name| count(name) > 0);
    let done: Vec<String> = done.iter().map(|name| format!("{name} {}", count(name))).collect();
    println!("{} trials: {}", ran.len(), done.join(", "));
    if !missed.is_empty() {
        println!("not reached: {}", missed.join(", "));
    }
    passed
}

//! `flotilla switchover`, `failover`, `failback`, `namespace home` and `link rejoin`: their flags
//! and their output. The procedures are in `pd/procedures`.

use crate::admin::pds;
use crate::admin::regions::definitions;
use crate::admin::regions::recover::fence;
use crate::exit::Exit;
use crate::progress::Progress;
use crate::serve;
use clap::Args;
use flotilla_procedures::clusters::{Clusters, Snapshot};
use flotilla_procedures::failback::Failback;
use flotilla_procedures::failover::Consent;
use flotilla_procedures::rejoin::Rejoin;
use flotilla_procedures::report::{Output, Report};
use flotilla_procedures::{failover, policy, switchover};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::units::parse_duration;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// The flags that all these commands take.
#[derive(Debug, Args)]
struct Common {
    /// Print what would happen without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Print the result as JSON, and the steps on standard error.
    #[arg(long)]
    json: bool,
    /// Stop waiting after this long, with exit code 5. Run the command again to resume.
    #[arg(long, value_parser = parse_duration, default_value = "600s")]
    timeout: Duration,
    /// State file that lists the PDs and certificates of all clusters. Defaults to FLOTILLA_STATE.
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
}

/// Arguments of `flotilla switchover`.
#[derive(Debug, Args)]
pub struct SwitchoverArgs {
    /// Name or id of the new home.
    #[arg(long, value_name = "CLUSTER")]
    to: String,
    /// Move only this namespace, or databases such as `0-15`; may be repeated. Default: all that
    /// have a home.
    #[arg(long, value_name = "NAME")]
    namespace: Vec<String>,
    #[command(flatten)]
    checks: Checks,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Clone, Copy, Args)]
struct Checks {
    /// Refuse while a link lags by more than this, since writes would pause for as long.
    #[arg(long, value_parser = parse_duration, default_value = "5s")]
    max_lag: Duration,
    /// Switch although a link is down or the target is unhealthy. The switch loses nothing, but
    /// writes may stop until all links are live. With `namespace home --manual`, this flag permits
    /// two writers.
    #[arg(long)]
    force: bool,
}

/// Arguments of `flotilla namespace home`.
#[derive(Debug, Args)]
pub struct AssignArgs {
    /// Name of a synced namespace, or the numbers of databases: `0`, or `0-15` for all. With
    /// --auto, the databases of a range fail over together.
    name: String,
    /// Name or id of the only cluster that shall accept writes.
    cluster: String,
    /// Fail over without an operator. The home then accepts writes only while a majority of the
    /// clusters and witnesses renews its lease. Needs three of them.
    #[arg(long)]
    auto: bool,
    /// No standby takes over that may lack more than this much time of writes. Default: as it is,
    /// at first 60s.
    #[arg(long, value_parser = parse_duration, value_name = "TIME", requires = "auto")]
    max_loss: Option<Duration>,
    /// With 1, a write is acknowledged once another cluster has it, so a failover loses none.
    /// Default: as it is, at first 0.
    #[arg(long, value_name = "0|1", value_parser = clap::value_parser!(u8).range(0..=1), requires = "auto")]
    wait_regions: Option<u8>,
    /// With --wait-regions 1: refuse writes while no other cluster confirms them, instead of going
    /// on alone. With two clusters, writes then stop while either is down.
    #[arg(long, requires = "auto")]
    strict: bool,
    /// With --wait-regions 1: be strict for this long, at least 2s, and then go on alone. A home
    /// that is alone then slows its writers while the link catches up.
    #[arg(long, value_parser = parse_duration, value_name = "TIME", requires = "auto")]
    #[arg(conflicts_with_all = ["strict", "no_strict", "manual"])]
    alone_after: Option<Duration>,
    /// Turn --strict and --alone-after off.
    #[arg(long, requires = "auto", conflicts_with = "strict")]
    no_strict: bool,
    /// Turn automatic failover off. With --force it needs no majority: make sure that no other
    /// cluster accepts writes.
    #[arg(long, conflicts_with = "auto")]
    manual: bool,
    #[command(flatten)]
    checks: Checks,
    #[command(flatten)]
    common: Common,
}

/// Arguments of `flotilla failover`.
#[derive(Debug, Args)]
pub struct FailoverArgs {
    /// Name or id of the new home.
    #[arg(long, value_name = "CLUSTER")]
    to: String,
    /// Move only this namespace, or databases such as `0-15`; may be repeated. Default: all whose
    /// home is lost. The fence always covers the whole cluster.
    #[arg(long, value_name = "NAME")]
    namespace: Vec<String>,
    /// Fence exactly this cluster; may be repeated. Default: the homes that are lost.
    #[arg(long, value_name = "CLUSTER")]
    fence: Vec<String>,
    /// Refuse if the safe time is older than this, even with --force. Default: refuse only if the
    /// target is known to have lagged by over a minute.
    #[arg(long, value_parser = parse_duration, value_name = "TIME")]
    max_loss: Option<Duration>,
    /// Fence a home that seems to be working, and accept a target that is incomplete or far behind.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    common: Common,
}

/// Arguments of `flotilla failback`.
#[derive(Debug, Args)]
pub struct FailbackArgs {
    /// Name or id of the cluster to bring back. Needed only if several were cut off.
    #[arg(long, value_name = "CLUSTER")]
    to: Option<String>,
    /// Return only this namespace to it, or databases such as `0-15`; may be repeated. The cluster
    /// always rejoins as a whole.
    #[arg(long, value_name = "NAME")]
    namespace: Vec<String>,
    /// File for the writes that were cut off. An existing file is kept, and the new one gets a
    /// number. Default: cut-off-CLUSTER.jsonl.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Bring the cluster back, but leave the homes where they are.
    #[arg(long)]
    keep_homes: bool,
    #[command(flatten)]
    checks: Checks,
    #[command(flatten)]
    common: Common,
}

/// Arguments of `flotilla link rejoin`.
#[derive(Debug, Args)]
pub struct RejoinArgs {
    /// Name or id of the cluster that was wiped, restored or fenced.
    cluster: String,
    /// Print what would happen without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Rejoin even if no link reports the need, as with syncers of an earlier release.
    #[arg(long)]
    force: bool,
    /// File for writes that the cluster accepted in place of a namespace's home. An existing file is
    /// kept, and the new one gets a number. Default: cut-off-CLUSTER.jsonl.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Stop waiting after this long, with exit code 5. The rejoin itself continues.
    #[arg(long, value_parser = parse_duration, default_value = "600s")]
    timeout: Duration,
    /// State file that lists the PDs and certificates of all clusters. Defaults to FLOTILLA_STATE.
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
}

/// With `--json`, standard output has only the result.
pub struct Terminal {
    pub json: bool,
}

impl Output for Terminal {
    fn line(&self, line: &str) {
        if self.json { eprintln!("{line}") } else { println!("{line}") }
    }

    fn waiting(&self, why: &str, [waited, limit]: [u64; 2]) {
        self.line(&format!("waiting ({waited} s of at most {limit} s): {why}"));
    }

    fn progress(&self, label: &str, unit: &'static str) -> Box<flotilla_cut_off::Progress> {
        Progress::start(label, unit).into_callback()
    }
}

/// Runs a procedure, and prints its steps and its result.
pub async fn reported(
    json: bool,
    dry_run: bool,
    procedure: impl AsyncFnOnce(&mut Report) -> anyhow::Result<()>,
) -> anyhow::Result<ExitCode> {
    let mut report = Report::new(Terminal { json }, dry_run);
    procedure(&mut report).await?;
    if dry_run {
        report.say("dry run: nothing was done");
    }
    if json {
        println!("{}", serde_json::to_string_pretty(&report)?);
    }
    Ok(ExitCode::SUCCESS)
}

impl Common {
    fn run(
        &self,
        procedure: impl AsyncFnOnce(&Clusters, Instant, &mut Report) -> anyhow::Result<()>,
    ) -> anyhow::Result<ExitCode> {
        let (clusters, end) = (pds::clusters(self.state.as_ref())?, Instant::now() + self.timeout);
        let procedure = async |report: &mut Report| procedure(&clusters, end, report).await;
        serve::block_on(reported(self.json, self.dry_run, procedure))
    }
}

impl From<Checks> for switchover::Checks {
    fn from(Checks { max_lag, force }: Checks) -> switchover::Checks {
        switchover::Checks { max_lag, force }
    }
}

/// Moves the selected namespaces to `target`, after their definitions.
pub async fn switch(
    clusters: &Clusters,
    (target, checks, deadline): (ClusterId, impl Into<switchover::Checks>, Instant),
    select: impl Fn(&Snapshot) -> anyhow::Result<Vec<String>>,
    report: &mut Report,
) -> anyhow::Result<()> {
    let moves = switchover::prepare(clusters, target, checks.into(), select, report).await?;
    let namespaces = Vec::from_iter(moves.iter().map(|it| it.namespace().to_owned()));
    for line in definitions::before_switchover(clusters, target, &namespaces).await {
        report.say(format!("warning: {line}"));
    }
    switchover::execute(clusters, target, moves, deadline, report).await
}

/// Runs `flotilla switchover`.
pub fn switchover(args: SwitchoverArgs) -> anyhow::Result<ExitCode> {
    args.common.run(async |clusters, deadline, report| {
        let how = (clusters.find(&args.to)?, args.checks, deadline);
        switch(clusters, how, |all| all.select(&args.namespace), report).await
    })
}

/// Runs `flotilla namespace home`. A refused policy moves no home.
pub fn assign(args: AssignArgs) -> anyhow::Result<ExitCode> {
    let AssignArgs { name, auto, manual, max_loss, wait_regions, alone_after, checks, .. } = args;
    let strict = (args.strict || args.no_strict).then_some(args.strict);
    let wanted = policy::Wanted {
        automatic: auto,
        max_loss,
        wait_regions,
        strict,
        alone_after,
        force: checks.force,
    };
    args.common.run(async |clusters, deadline, report| {
        let target = clusters.find(&args.cluster)?;
        let changes = match auto || manual {
            true => policy::prepare(clusters, target, &name, wanted).await?,
            false => Vec::new(),
        };
        report.sets_policy = auto;
        if !manual {
            switch(clusters, (target, checks, deadline), |all| Ok(all.expand(&name)), report)
                .await?;
        }
        policy::apply(clusters, target, changes, deadline, report).await
    })
}

/// Runs `flotilla failover`.
pub fn failover(args: FailoverArgs) -> anyhow::Result<ExitCode> {
    args.common.run(async |clusters, deadline, report| {
        let target = clusters.find(&args.to)?;
        let fence = args.fence.iter().map(|name| clusters.find(name)).collect::<Result<_, _>>()?;
        let consent = Consent { fence, max_loss: args.max_loss, force: args.force };
        if consent.fence.contains(&target) {
            return Err(Exit::usage("--fence names the cluster of --to"));
        }
        failover::run(clusters, target, &args.namespace, &consent, deadline, report).await
    })
}

/// Runs `flotilla failback`.
pub fn failback(args: FailbackArgs) -> anyhow::Result<ExitCode> {
    args.common.run(async |clusters, deadline, report| {
        let failback = Failback {
            to: args.to.as_deref().map(|name| clusters.find(name)).transpose()?,
            namespaces: &args.namespace,
            out: args.out.as_deref(),
            switch_back: (!args.keep_homes).then(|| args.checks.into()),
        };
        fence::warn(clusters, failback.to, report).await;
        failback.run(clusters, deadline, report).await
    })
}

/// Runs `flotilla link rejoin`.
pub fn rejoin(args: RejoinArgs) -> anyhow::Result<ExitCode> {
    let RejoinArgs { cluster, dry_run, force, out, timeout, state } = args;
    Common { dry_run, json: false, timeout, state }.run(async |clusters, deadline, report| {
        let (cluster, out) = (clusters.find(&cluster)?, out.as_deref());
        let rejoin = Rejoin { clusters, cluster, out, out_bytes_max: None, force, deadline };
        fence::warn(clusters, Some(cluster), report).await;
        rejoin.run_unless_cut_off(report).await
    })
}

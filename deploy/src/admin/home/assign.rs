//! `flotilla namespace home`: assigns or moves a home, and turns automatic failover on or off.

use super::automatic::{Voter, wait_until};
use super::clusters::{Clusters, Snapshot};
use super::switchover::{self, Checks};
use super::{Common, Report};
use crate::serve;
use anyhow::bail;
use clap::Args;
use flotilla_failover::messages::Change;
use flotilla_failover::policy::MAX_LOSS_DEFAULT_MS;
use flotilla_failover::status::NamespaceStatus;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::units::parse_duration;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Arguments of `flotilla namespace home`.
#[derive(Debug, Args)]
pub struct AssignArgs {
    /// Name of a synced namespace, or the numbers of databases: `0`, or `0-15` for all.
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
    /// Turn automatic failover off. With --force it needs no majority: make sure that no other
    /// cluster accepts writes.
    #[arg(long, conflicts_with = "auto")]
    manual: bool,
    #[command(flatten)]
    checks: Checks,
    #[command(flatten)]
    common: Common,
}

/// Runs `flotilla namespace home`.
pub fn run(args: AssignArgs) -> anyhow::Result<ExitCode> {
    let clusters = Clusters::load(args.common.state.as_ref())?;
    let (target, mut report) = (clusters.find(&args.cluster)?, Report::new(&args.common));
    let deadline = Instant::now() + args.common.timeout;
    serve::block_on(async {
        let changes = match args.auto || args.manual {
            true => checked_changes(&args, &clusters, target).await?,
            false => Vec::new(),
        };
        if !args.manual {
            let select = |snapshot: &Snapshot| Ok(snapshot.expand(&args.name));
            switchover::switch(&clusters, target, (args.checks, deadline), select, &mut report)
                .await?;
        }
        apply(&clusters, target, changes, deadline, &mut report).await
    })?;
    report.finish()
}

/// The change for each namespace. A refusal comes before any home has moved.
async fn checked_changes(
    args: &AssignArgs,
    clusters: &Clusters,
    target: ClusterId,
) -> anyhow::Result<Vec<Change>> {
    let (snapshot, voter) = (clusters.around(target).await?, Voter::of(clusters, target)?);
    let (status, mut changes) = (voter.status().await?, Vec::new());
    for namespace in snapshot.expand(&args.name) {
        let known = status.namespace(&namespace).filter(|known| known.automatic);
        let home = snapshot.home(&namespace).filter(|home| home.home.cluster != target);
        if let Some(home) = home.filter(|_| args.manual) {
            bail!("refused: --manual moves no home, and that of `{namespace}` is `{}`", home.name);
        }
        // The voters start from the assignment that the target knows, which must be the greatest.
        if let Some((id, why)) =
            snapshot.silent.iter().next().filter(|_| args.auto && known.is_none())
        {
            bail!("refused: the PD of `{}` is unreachable ({why})", clusters.name(*id));
        }
        let max_loss_ms = args.max_loss.map(|time| time.as_millis() as u64);
        let change = Change {
            namespace,
            automatic: args.auto,
            waits: args.wait_regions.or(known.map(|it| it.wait_regions)) == Some(1),
            max_loss_ms: max_loss_ms
                .or(known.map(|it| it.max_loss_ms))
                .unwrap_or(MAX_LOSS_DEFAULT_MS),
            forced: args.manual && args.checks.force,
            dry_run: true,
        };
        voter.change(change.clone()).await?;
        changes.push(change);
    }
    Ok(changes)
}

/// Makes the changes, and waits until they are in force.
async fn apply(
    clusters: &Clusters,
    target: ClusterId,
    changes: Vec<Change>,
    deadline: Instant,
    report: &mut Report,
) -> anyhow::Result<()> {
    let Some(automatic) = changes.first().map(|change| change.automatic) else { return Ok(()) };
    let (voter, mut names) = (Voter::of(clusters, target)?, Vec::new());
    let before = voter.status().await?;
    for change in changes {
        let name = change.namespace.clone();
        let was = before.namespace(&name).filter(|known| known.automatic);
        let was = was.map(|known| (known.wait_regions == 1, known.max_loss_ms));
        report.changed |= was != automatic.then_some((change.waits, change.max_loss_ms));
        report.say(match (automatic, change.waits) {
            (false, _) => format!("`{name}` fails over only on command"),
            (true, true) => {
                format!("`{name}` fails over automatically, and loses no acknowledged write")
            }
            (true, false) => format!(
                "`{name}` fails over automatically, and loses at most {} s of writes",
                change.max_loss_ms.div_ceil(1000)
            ),
        });
        if !report.dry_run {
            voter.change(Change { dry_run: false, ..change }).await?;
            names.push(name);
        }
    }
    wait_until(&voter, &names, deadline, pending).await?;
    if automatic && !report.dry_run {
        report.say("the home holds its lease, and a failover could happen now");
    }
    Ok(())
}

fn pending(status: &NamespaceStatus) -> Option<String> {
    if !status.adopted {
        let absent = status.voters.iter().filter(|voter| !voter.voting);
        let absent: String =
            absent.map(|voter| format!("; `{}` does not vote yet", voter.name)).collect();
        return Some(format!("its groups have not adopted the policy{absent}"));
    }
    let unleased = (!status.leased).then(|| "its home has no lease".to_owned());
    status.obstacle.clone().or(unleased).filter(|_| status.automatic)
}

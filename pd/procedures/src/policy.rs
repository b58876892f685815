//! Turns automatic failover on or off.

use crate::clusters::Clusters;
use crate::report::Report;
use crate::voter::{Voter, wait_until};
use anyhow::bail;
use flotilla_failover::messages::Change;
use flotilla_failover::policy::MAX_LOSS_DEFAULT_MS;
use flotilla_failover::status::NamespaceStatus;
use flotilla_topology::ids::ClusterId;
use std::time::{Duration, Instant};

/// The policy that an operator asks for. What is `None` stays as it is.
#[derive(Debug, Clone, Copy)]
pub struct Wanted {
    /// Whether to fail over without an operator.
    pub automatic: bool,
    /// The value of `--max-loss`.
    pub max_loss: Option<Duration>,
    /// The value of `--wait-regions`.
    pub wait_regions: Option<u8>,
    /// Turn automatic failover off without a majority.
    pub force: bool,
}

/// Checks the change of each namespace that `name` stands for, and makes none.
pub async fn prepare(
    clusters: &Clusters,
    target: ClusterId,
    name: &str,
    wanted: Wanted,
) -> anyhow::Result<Vec<Change>> {
    let (snapshot, voter) = (clusters.around(target).await?, Voter::of(clusters, target)?);
    let (status, mut changes) = (voter.status().await?, Vec::new());
    for namespace in snapshot.expand(name) {
        let known = status.namespace(&namespace).filter(|known| known.automatic);
        let home = snapshot.home(&namespace).filter(|home| home.home.cluster != target);
        if let Some(home) = home.filter(|_| !wanted.automatic) {
            bail!("refused: --manual moves no home, and that of `{namespace}` is `{}`", home.name);
        }
        // The voters start from the assignment that the target knows, which must be the greatest.
        if let Some((id, why)) =
            snapshot.silent.iter().next().filter(|_| wanted.automatic && known.is_none())
        {
            bail!("refused: the PD of `{}` is unreachable ({why})", clusters.name(*id));
        }
        let max_loss_ms = wanted.max_loss.map(|time| time.as_millis() as u64);
        let change = Change {
            namespace,
            automatic: wanted.automatic,
            waits: wanted.wait_regions.or(known.map(|it| it.wait_regions)) == Some(1),
            max_loss_ms: max_loss_ms
                .or(known.map(|it| it.max_loss_ms))
                .unwrap_or(MAX_LOSS_DEFAULT_MS),
            forced: !wanted.automatic && wanted.force,
            dry_run: true,
        };
        voter.change(change.clone()).await?;
        changes.push(change);
    }
    Ok(changes)
}

/// Makes the changes, and waits until they are in force.
pub async fn apply(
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
    wait_until(&voter, &names, deadline, report, pending).await?;
    if automatic && !report.dry_run {
        report.say("the home holds its lease, and a failover could happen now");
    }
    Ok(())
}

fn pending(status: &NamespaceStatus) -> Option<String> {
    if !status.adopted {
        let absent = String::from_iter(
            status.absent().iter().map(|it| format!("; `{it}` does not vote yet")),
        );
        return Some(format!("its groups have not adopted the policy{absent}"));
    }
    let unleased = (!status.leased).then(|| "its home has no lease".to_owned());
    status.obstacle.clone().or(unleased).filter(|_| status.automatic)
}

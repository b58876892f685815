//! Turns automatic failover on or off.

use crate::clusters::{Clusters, POLL_INTERVAL};
use crate::report::Report;
use crate::voter::{Voter, wait_until};
use anyhow::bail;
use flotilla_client::poll::{Polled, poll_until};
use flotilla_failover::messages::Change;
use flotilla_failover::policy::MAX_LOSS_DEFAULT_MS;
use flotilla_failover::status::{FailoverStatus, NamespaceStatus};
use flotilla_topology::api::FailoverPolicy;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::policy::FormatLevel;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// How long a new PD may take to learn the format levels of the other voters.
const LEVELS_TIMEOUT: Duration = Duration::from_secs(10);

/// The policy that an operator asks for. What is `None` stays as it is.
#[derive(Debug, Clone, Copy)]
pub struct Wanted {
    /// Whether to fail over without an operator.
    pub automatic: bool,
    /// The value of `--max-loss`.
    pub max_loss: Option<Duration>,
    /// The value of `--wait-regions`.
    pub wait_regions: Option<u8>,
    /// Whether `--strict` or `--no-strict` was given.
    pub strict: Option<bool>,
    /// The value of `--alone-after`.
    pub alone_after: Option<Duration>,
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
    let (namespaces, level) = (snapshot.expand(name), snapshot.statuses[&target].map.level);
    if wanted.strict == Some(true) && !level.has(Feature::StrictHomes) {
        bail!("refused: --strict needs format level 4: upgrade `{}`", clusters.name(target));
    }
    if wanted.alone_after.is_some() {
        check_alone_after(clusters, target, level)?;
    }
    let set = (namespaces.len() > 1).then(|| name.to_owned());
    for namespace in namespaces {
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
        let waits = wanted.wait_regions.or(known.map(|it| it.wait_regions)) == Some(1);
        if wanted.strict == Some(true) && !waits {
            bail!("refused: --strict needs --wait-regions 1");
        }
        if wanted.alone_after.is_some() && !waits {
            bail!("refused: --alone-after needs --wait-regions 1");
        }
        let change = Change {
            namespace,
            automatic: wanted.automatic,
            waits,
            strict: wanted.strict,
            alone_after_ms: wanted.alone_after.map(|time| time.as_millis() as u64),
            set: set.clone().or_else(|| known?.set.clone()),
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

fn check_alone_after(clusters: &Clusters, at: ClusterId, level: FormatLevel) -> anyhow::Result<()> {
    if !level.has(Feature::AloneAfter) {
        bail!("refused: --alone-after needs format level 5: upgrade `{}`", clusters.name(at));
    }
    Ok(())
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
    let (mut is_relaxed, mut is_strict) = (changes[0].strict == Some(false), false);
    let mut times_ms = BTreeSet::<u64>::new();
    let set = changes[0].set.clone().filter(|_| automatic);
    if !automatic {
        let policies = clusters.status(target).await?.facts.failover;
        let ended = changes.iter().filter_map(|it| policies.get_key_value(&it.namespace));
        let ended = ended.filter(|(_, policy)| policy.automatic);
        let commands = ended.map(|(name, policy)| policy.command(name, &clusters.name(target)));
        for command in BTreeSet::from_iter(commands) {
            report.say(format!("--manual drops the options: to restore them, run {command}"));
        }
    }
    for change in changes {
        let name = change.namespace.clone();
        let was = before.namespace(&name).filter(|known| known.automatic);
        let (strict, alone_after_ms) =
            change.strictness(was.map_or((false, None), |it| (it.strict, it.alone_after_ms)));
        times_ms.extend(alone_after_ms.filter(|_| automatic));
        is_relaxed |=
            change.alone_after_ms.is_some() && was.is_some_and(|it| it.obstacle.is_some());
        report.changed |= automatic && was.and_then(|it| it.alone_after_ms) != alone_after_ms;
        is_strict |= automatic && strict;
        let was = was.map(|it| (it.wait_regions == 1, it.strict, it.max_loss_ms));
        report.changed |= was != automatic.then_some((change.waits, strict, change.max_loss_ms));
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
    let after = voter.status().await?;
    for changed in after.automatic().filter(|it| names.contains(&it.namespace)) {
        report.changed |=
            before.namespace(&changed.namespace).is_some_and(|was| !same_voters(was, changed));
    }
    for change in partner_changes(&after, &names) {
        report.say(format!("`{}` is in the same set, and gets the same voters", change.namespace));
        report.changed = true;
        voter.change(change).await?;
    }
    if let Some(set) = set {
        let is_formed = |status: &FailoverStatus| {
            names
                .iter()
                .all(|it| status.namespace(it).is_some_and(|it| it.set.as_ref() == Some(&set)))
        };
        if is_formed(&after) {
            report.changed |= !is_formed(&before);
            report.say(format!("the databases {set} fail over together while they share a home"));
        } else {
            report.say(format!(
                "warning: the databases {set} may fail over separately: repeat this command when \
                 every voter runs at format level 4"
            ));
        }
    }
    if is_strict {
        report.say(
            "strict: writes are refused while no other region confirms them, also after a takeover",
        );
    }
    for ms in times_ms {
        report.say(format!(
            "the home waits {} s for another region before it goes on alone, and then slows its \
             writers while the link catches up",
            ms.div_ceil(1000)
        ));
    }
    // `--no-strict` is for a home whose standby is lost, so it must not wait for one. Neither must
    // `--alone-after` in a home that was unprotected already.
    wait_until(&voter, &names, deadline, report, if is_relaxed { unwritable } else { unprotected })
        .await?;
    if automatic && !report.dry_run {
        report.say(match is_relaxed {
            true => "the home holds its lease, and goes on alone while no other region confirms",
            false => "the home holds its lease, and a failover could happen now",
        });
    }
    Ok(())
}

fn same_voters(one: &NamespaceStatus, other: &NamespaceStatus) -> bool {
    one.voters.iter().map(|it| it.id).eq(other.voters.iter().map(|it| it.id))
}

/// Renews the voters of the databases that fail over together with those named, and keeps their
/// options. A voter that only a part of a set has refuses every takeover of it.
fn partner_changes(status: &FailoverStatus, names: &[String]) -> Vec<Change> {
    let is_named = |it: &NamespaceStatus| names.contains(&it.namespace);
    let differs = |it: &NamespaceStatus| {
        let mut named = status.automatic().filter(|named| is_named(named) && named.set.is_some());
        named.any(|named| named.set == it.set && named.home == it.home && !same_voters(named, it))
    };
    let change = |it: &NamespaceStatus| Change {
        namespace: it.namespace.clone(),
        automatic: true,
        waits: it.wait_regions == 1,
        strict: None,
        alone_after_ms: None,
        set: it.set.clone(),
        max_loss_ms: it.max_loss_ms,
        forced: false,
        dry_run: false,
    };
    status.automatic().filter(|it| differs(it)).map(change).collect()
}

/// Gives the homes in a newly deployed cluster these automatic policies.
///
/// A witness that has outlived the clusters remembers their marks and positions. Voters drop those
/// when a policy is turned on, so one that is on already is turned off first.
pub async fn reinstate(
    clusters: &Clusters,
    target: ClusterId,
    policies: &[(String, FailoverPolicy)],
    deadline: Instant,
    report: &Report,
) -> anyhow::Result<()> {
    let (voter, began) = (Voter::of(clusters, target)?, Instant::now());
    let change = |(name, policy): &(String, FailoverPolicy), automatic, dry_run| Change {
        namespace: name.clone(),
        automatic,
        waits: policy.waits,
        strict: Some(policy.strict),
        alone_after_ms: policy.alone_after_ms,
        set: policy.set.clone(),
        max_loss_ms: policy.max_loss_ms,
        forced: false,
        dry_run,
    };
    for policy in policies {
        poll_until(began + LEVELS_TIMEOUT, POLL_INTERVAL, async || {
            let checked = voter.change(change(policy, true, true)).await;
            Ok(checked.map_or_else(Polled::Pending, Polled::Ready))
        })
        .await?;
    }
    // A PD of an earlier release would ignore the option.
    if policies.iter().any(|(_, policy)| policy.alone_after_ms.is_some()) {
        check_alone_after(clusters, target, clusters.status(target).await?.map.level)?;
    }
    let names = Vec::from_iter(policies.iter().map(|(name, _)| name.clone()));
    let before = voter.status().await?;
    let mut renewed = Vec::new();
    for policy in
        policies.iter().filter(|it| before.namespace(&it.0).is_some_and(|it| it.automatic))
    {
        voter.change(change(policy, false, false)).await?;
        renewed.push(policy.0.clone());
    }
    wait_until(&voter, &renewed, deadline, report, unwritable).await?;
    for policy in policies {
        voter.change(change(policy, true, false)).await?;
    }
    let has_standby = clusters.status(target).await?.map.peers.iter().any(|it| it.counts());
    wait_until(&voter, &names, deadline, report, if has_standby { unprotected } else { unwritable })
        .await
}

/// Waits until these homes in a cluster write under their policies.
pub async fn await_adoption(
    clusters: &Clusters,
    target: ClusterId,
    names: &[String],
    deadline: Instant,
    report: &Report,
) -> anyhow::Result<()> {
    wait_until(&Voter::of(clusters, target)?, names, deadline, report, unwritable).await
}

/// Why the home does not write under its policy yet.
fn unwritable(status: &NamespaceStatus) -> Option<String> {
    if !status.adopted {
        let absent = String::from_iter(
            status.absent().iter().map(|it| format!("; `{it}` does not vote yet")),
        );
        return Some(format!("its groups have not adopted the policy{absent}"));
    }
    (status.automatic && !status.leased).then(|| "its home has no lease".to_owned())
}

/// The same, or why no failover could happen.
fn unprotected(status: &NamespaceStatus) -> Option<String> {
    let obstacle = status.obstacle.clone().filter(|_| status.automatic && status.adopted);
    obstacle.or_else(|| unwritable(status))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn record(name: &str, home: &str, set: Option<&str>, voters: u8) -> Value {
        let voter = |id: u8| {
            json!({
                "id": id, "name": "", "witness": false, "reachable": true, "voting": true,
            })
        };
        let voters = Vec::from_iter((1..=voters).map(voter));
        json!({
            "namespace": name, "home": home, "set": set, "automatic": true, "version": 1,
            "max_loss_ms": 30_000, "wait_regions": 1, "adopted": true, "leased": true,
            "alone": false, "settled": true, "voters": voters, "standbys": [],
        })
    }

    #[test]
    fn new_voters_reach_only_the_databases_that_fail_over_together() {
        let namespaces = [
            record("1", "east", Some("1-4"), 4),
            record("2", "east", Some("1-4"), 3),
            record("3", "west", Some("1-4"), 3),
            record("4", "east", Some("1-4"), 4),
            record("carts", "east", None, 3),
            record("jobs", "east", None, 4),
        ];
        let status = serde_json::from_value(json!({ "namespaces": namespaces })).unwrap();
        let changes = partner_changes(&status, &["1".to_owned(), "jobs".to_owned()]);
        let kept = changes.iter().map(|it| (it.namespace.as_str(), it.waits, it.max_loss_ms));
        assert_eq!(Vec::from_iter(kept), [("2", true, 30_000)]);
    }
}

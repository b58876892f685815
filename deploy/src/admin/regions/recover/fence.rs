//! Finds the namespaces in which a rejoin after a fence can lose writes that no file saves.
//!
//! Such a write changes a key in the fenced cluster, in a namespace without a home, while the other
//! clusters delete that key and collect its tombstone. A copy without keys has no write to lose.

use crate::admin::backup::access::{connect, exit};
use anyhow::Context;
use flotilla_backup::restore;
use flotilla_procedures::clusters::Clusters;
use flotilla_procedures::report::Report;
use flotilla_topology::api::{Standing, Status};
use flotilla_topology::database::join_names;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::regions::Regions;
use std::time::Duration;

/// How long the groups of one namespace may take to say whether they have keys.
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// What a rejoin can lose in the namespaces that [`at_risk`] has found.
pub fn risk(names: Vec<&str>) -> String {
    format!(
        "without a home, some writes to `{}` may not survive the rejoin of a fenced cluster (see \
         \"After a fence\" in the manual)",
        join_names(names)
    )
}

/// Warns of that risk before an operator rejoins the cluster `returning`, or else any fenced one.
pub async fn warn(clusters: &Clusters, returning: Option<ClusterId>, report: &mut Report) {
    let statuses = Vec::from_iter(clusters.ask_all().await.statuses.into_values());
    for own in &statuses {
        let id = own.map.cluster;
        // The rejoin of an older copy begins with a fence if its peer's rejoin waits for it.
        let will_fence = |peer: &Status| {
            let standing = own.map.peer(peer.map.cluster).map(|it| it.standing);
            standing == Some(Standing::Returning) && own.must_rejoin(peer)
        };
        if returning.is_none_or(|it| it == id)
            && statuses.iter().any(|it| it.has_fenced(id) || will_fence(it))
        {
            match at_risk(clusters, &statuses, &own.map.name).await {
                Ok(names) if names.is_empty() => {}
                Ok(names) => report.say(format!("warning: {}", risk(names))),
                Err(error) => report.say(format!(
                    "warning: it is unknown whether the rejoin can lose writes: {error:#}"
                )),
            }
        }
    }
}

/// The namespaces in which the rejoin of `returning` can lose a write.
pub async fn at_risk<'a>(
    clusters: &Clusters,
    statuses: &'a [Status],
    returning: &str,
) -> anyhow::Result<Vec<&'a str>> {
    let (regions, mut names) = (Regions::of(statuses), Vec::new());
    for holder in statuses {
        let exposed = regions.exposed(returning, &holder.map.name);
        if exposed.is_empty() {
            continue;
        }
        let cluster = connect(&clusters.pds(holder.map.cluster)?).await?;
        for name in exposed {
            let Some(info) = holder.synced(name) else { continue };
            let failed = || format!("cannot read `{name}` in `{}`", holder.map.name);
            let answer = tokio::time::timeout(ANSWER_MAX, restore::contents(&cluster, info)).await;
            let contents = answer.with_context(failed)?.map_err(exit).with_context(failed)?;
            if contents.has_keys && !names.contains(&name) {
                names.push(name);
            }
        }
    }
    Ok(names)
}

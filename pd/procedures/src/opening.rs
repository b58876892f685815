//! Waits for new homes to accept writes.

use crate::clusters::{ANSWER_MAX, Clusters, POLL_INTERVAL, name_at, timed_out};
use crate::report::Report;
use crate::voter::{Voter, wait_until};
use anyhow::bail;
use flotilla_client::exit;
use flotilla_client::poll::{Polled, poll_until};
use flotilla_failover::status::NamespaceStatus;
use flotilla_topology::api::{Home, HomeState, PdRequest, Status};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::regions::Action;
use futures::future::join_all;
use std::time::Instant;

impl Clusters {
    /// Tells the PDs of the target's peers at once what their groups will report within a second.
    /// Routers check commands of several steps, such as FLUSHALL, against the map.
    async fn announce(&self, target: &Status, homes: &[(String, Home)]) {
        let tell = |id: ClusterId| async move {
            for (name, home) in homes.iter().cloned() {
                self.call(id, PdRequest::SetHome { name, home, failed_over_from: None }).await?;
            }
            anyhow::Ok(())
        };
        let peers = target.map.peers.iter().filter(|peer| peer.counts());
        // A failure only leaves that PD to learn it from its groups.
        let _ = tokio::time::timeout(ANSWER_MAX, join_all(peers.map(|peer| tell(peer.id)))).await;
    }

    /// Waits until each of these namespaces accepts writes in `target`.
    pub async fn wait_until_open(
        &self,
        target: ClusterId,
        homes: &[(String, Home)],
        deadline: Instant,
        report: &Report,
    ) -> anyhow::Result<()> {
        let progress = report.progress("opening", "namespaces");
        let status = poll_until(deadline, POLL_INTERVAL, async || {
            let (open, reason) = match self.status(target).await {
                Ok(status) => {
                    let (open, reason) = count_open(&status, homes)?;
                    if open == homes.len() {
                        return Ok(Polled::Ready(status));
                    }
                    (open, reason)
                }
                Err(error) => (0, exit::in_a_line(&error)),
            };
            progress(open as u64, Some(homes.len() as u64), &reason);
            Ok(Polled::Pending(timed_out(&reason)))
        })
        .await?;
        self.announce(&status, homes).await;
        wait_for_leases(self, &status, homes, deadline, report).await
    }
}

/// How many of the namespaces are open in their new home, and what the last other one waits for.
pub fn count_open(target: &Status, homes: &[(String, Home)]) -> anyhow::Result<(usize, String)> {
    let (mut open, mut reason) = (0, String::new());
    for (namespace, wanted) in homes {
        let Some(now) = target.home(namespace) else { bail!("namespace `{namespace}` is gone") };
        if now.home > *wanted && now.home.cluster != wanted.cluster {
            bail!(
                "another switchover has made `{}` the home of namespace `{namespace}` meanwhile",
                now.name
            );
        }
        if now.home >= *wanted && now.state == HomeState::Open {
            open += 1;
            continue;
        }
        let awaited: Vec<String> = now.waits_for.iter().map(|id| name_at(target, *id)).collect();
        reason = match awaited.is_empty() {
            true => format!("`{namespace}` is {}", now.state.word()),
            false => format!("`{namespace}` waits for `{}`", awaited.join("`, `")),
        };
    }
    Ok((open, reason))
}

/// An automatic home that is open accepts writes only once it has its lease.
async fn wait_for_leases(
    clusters: &Clusters,
    target: &Status,
    homes: &[(String, Home)],
    deadline: Instant,
    report: &Report,
) -> anyhow::Result<()> {
    if homes.is_empty() || !target.map.level.has(Feature::AutomaticFailover) {
        return Ok(());
    }
    let names: Vec<String> = homes.iter().map(|(name, _)| name.clone()).collect();
    let pending = |status: &NamespaceStatus| {
        let last_resort = Action::DropLease(status.namespace.clone(), status.home.clone());
        (status.automatic && !status.leased).then(|| match status.has_majority() {
            true => "its home has no lease".to_owned(),
            false => format!(
                "its home has no lease; if most voters are lost for good, make sure that no other \
                 cluster accepts writes and run {last_resort}"
            ),
        })
    };
    wait_until(&Voter::of(clusters, target.map.cluster)?, &names, deadline, report, pending).await
}

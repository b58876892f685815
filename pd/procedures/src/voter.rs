//! Asks a cluster's PD about automatic failover.

use crate::clusters::{ANSWER_MAX, Clusters, POLL_INTERVAL, UNEXPECTED, timed_out};
use crate::report::Report;
use flotilla_client::exit::{self, Exit};
use flotilla_client::poll::{Polled, poll_until};
use flotilla_failover::client::{CallError, VoterClient};
use flotilla_failover::messages::{Change, Reply, Request};
use flotilla_failover::status::{FailoverStatus, NamespaceStatus};
use flotilla_topology::ids::ClusterId;
use std::time::{Duration, Instant};

/// How long a request is repeated, which outlasts a change of PD's leader.
const RETRY_MAX: Duration = Duration::from_secs(8);

/// The voter of a cluster.
pub(super) struct Voter(VoterClient);

impl Voter {
    pub(super) fn of(clusters: &Clusters, id: ClusterId) -> anyhow::Result<Voter> {
        let pds = clusters.pds(id)?;
        Ok(Voter(VoterClient::new(id, &pds.addresses, &pds.tls()?)))
    }

    async fn ask(&self, request: Request) -> anyhow::Result<FailoverStatus> {
        poll_until(Instant::now() + RETRY_MAX, POLL_INTERVAL, async || {
            match self.0.call(&request, ANSWER_MAX).await {
                Ok(Reply::Status(status)) => Ok(Polled::Ready(status)),
                Ok(_) => anyhow::bail!(UNEXPECTED),
                Err(CallError::Refused(reason)) => anyhow::bail!("refused: {reason}"),
                Err(error) => {
                    let reason = format!("no PD answers: {error}");
                    Ok(Polled::Pending(Exit::error(exit::CANNOT_CONNECT, reason)))
                }
            }
        })
        .await
    }

    pub(super) async fn status(&self) -> anyhow::Result<FailoverStatus> {
        self.ask(Request::Status).await
    }

    /// Asks once. A PD before release 0.3.0 has no voter.
    pub(super) async fn status_now(&self) -> Option<FailoverStatus> {
        match self.0.call(&Request::Status, ANSWER_MAX).await {
            Ok(Reply::Status(status)) => Some(status),
            _ => None,
        }
    }

    pub(super) async fn change(&self, change: Change) -> anyhow::Result<()> {
        self.ask(Request::Change(change)).await.map(drop)
    }
}

/// Waits until `pending` finds nothing in those of the namespaces that have a policy.
pub(super) async fn wait_until(
    voter: &Voter,
    namespaces: &[String],
    deadline: Instant,
    report: &Report,
    pending: fn(&NamespaceStatus) -> Option<String>,
) -> anyhow::Result<()> {
    let progress = report.progress("waiting for the voters", "namespaces");
    poll_until(deadline, POLL_INTERVAL, async || {
        let status = voter.status().await?;
        let line = |name: &String| Some(format!("`{name}`: {}", pending(status.namespace(name)?)?));
        let lines: Vec<String> = namespaces.iter().filter_map(line).collect();
        let Some(first) = lines.first() else { return Ok(Polled::Ready(())) };
        progress((namespaces.len() - lines.len()) as u64, Some(namespaces.len() as u64), first);
        Ok(Polled::Pending(timed_out(first)))
    })
    .await
}

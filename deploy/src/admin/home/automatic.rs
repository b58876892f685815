//! Asks a cluster's PD about automatic failover, and words its answer.

use super::clusters::{Clusters, POLL_INTERVAL, timed_out};
use crate::admin::find::Told;
use crate::admin::state::ClientFiles;
use crate::exit::{self, Exit};
use crate::progress::Progress;
use flotilla_failover::client::{CallError, VoterClient};
use flotilla_failover::messages::{Change, Reply, Request};
use flotilla_failover::status::{FailoverStatus, NamespaceStatus};
use flotilla_net::tls::{Tls, TlsFiles};
use flotilla_topology::api::{ClusterStatus, Home};
use flotilla_topology::database::join_names;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::policy::FormatLevel;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The timeout of one request.
const ANSWER_MAX: Duration = Duration::from_secs(4);
/// How long a request is repeated, which outlasts a change of PD's leader.
const RETRY_MAX: Duration = Duration::from_secs(8);

/// The voter of a cluster.
pub(super) struct Voter(VoterClient);

impl Voter {
    fn new(id: ClusterId, addresses: &[String], files: ClientFiles) -> anyhow::Result<Voter> {
        let ClientFiles { ca, cert, key } = files;
        let tls = Tls::load(&TlsFiles { ca, cert, key }).map_err(Exit::usage)?;
        Ok(Voter(VoterClient::new(id, addresses, &tls)))
    }

    pub(super) fn of(clusters: &Clusters, id: ClusterId) -> anyhow::Result<Voter> {
        let (addresses, files) = clusters.access(id)?;
        Voter::new(id, &addresses, files)
    }

    async fn ask(&self, request: Request) -> anyhow::Result<FailoverStatus> {
        let began = Instant::now();
        loop {
            match self.0.call(&request, ANSWER_MAX).await {
                Ok(Reply::Status(status)) => return Ok(status),
                Ok(_) => {
                    anyhow::bail!("unexpected reply from PD: check that it runs the same version")
                }
                Err(CallError::Refused(reason)) => anyhow::bail!("refused: {reason}"),
                Err(error) if began.elapsed() >= RETRY_MAX => {
                    return Err(Exit::error(
                        exit::CANNOT_CONNECT,
                        format!("no PD answers: {error}"),
                    ));
                }
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    pub(super) async fn status(&self) -> anyhow::Result<FailoverStatus> {
        self.ask(Request::Status).await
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
    pending: fn(&NamespaceStatus) -> Option<String>,
) -> anyhow::Result<()> {
    let progress = Progress::start("waiting for the voters", "namespaces");
    loop {
        let status = voter.status().await?;
        let line = |name: &String| Some(format!("`{name}`: {}", pending(status.namespace(name)?)?));
        let lines: Vec<String> = namespaces.iter().filter_map(line).collect();
        let Some(first) = lines.first() else { return Ok(()) };
        if Instant::now() >= deadline {
            return Err(timed_out(first));
        }
        progress.update(
            (namespaces.len() - lines.len()) as u64,
            Some(namespaces.len() as u64),
            first,
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// An automatic home that is open accepts writes only once it has its lease.
pub(super) async fn wait_for_leases(
    clusters: &Clusters,
    target: &ClusterStatus,
    homes: &[(String, Home)],
    deadline: Instant,
) -> anyhow::Result<()> {
    if homes.is_empty() || target.map.level < FormatLevel::THREE {
        return Ok(());
    }
    let names: Vec<String> = homes.iter().map(|(name, _)| name.clone()).collect();
    let pending = |status: &NamespaceStatus| {
        (status.automatic && !status.leased).then(|| {
            let NamespaceStatus { namespace, home, .. } = status;
            format!(
                "its home has no lease; if most voters are down for good, make sure that no other \
                 cluster accepts writes and run `flotilla namespace \
                 home {namespace} {home} --manual --force`"
            )
        })
    };
    wait_until(&Voter::of(clusters, target.map.cluster)?, &names, deadline, pending).await
}

/// The state of automatic failover in a cluster, if it has homes and a certificate is at hand. Its
/// problems are in the cluster's status either way.
pub async fn status_of(told: &Told) -> Option<FailoverStatus> {
    let map = &told.status.map;
    let may_have_any = !map.homes.is_empty() && map.level >= FormatLevel::THREE;
    let files = told.known.client.clone().filter(|_| may_have_any)?;
    let Voter(client) = Voter::new(map.cluster, &told.known.rpc, files).ok()?;
    match client.call(&Request::Status, ANSWER_MAX).await {
        Ok(Reply::Status(status)) => Some(status),
        _ => None,
    }
}

/// The lines of `flotilla status` on automatic failover.
pub fn status_lines(status: &FailoverStatus) -> Vec<String> {
    let mut namespaces: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for status in status.automatic() {
        let voters = status.voters.iter().map(|voter| match (voter.reachable, voter.voting) {
            (false, _) => format!("{} (DOWN)", voter.name),
            (true, false) => format!("{} (learning)", voter.name),
            (true, true) => voter.name.clone(),
        });
        let line = format!(
            "{}, {} {}, voters {}; {}",
            match status.wait_regions {
                0 => format!("max loss {} s", status.max_loss_ms.div_ceil(1000)),
                _ if status.alone => "NOT waiting for another region".to_owned(),
                _ => "writes wait for another region".to_owned(),
            },
            status.home,
            if status.leased { "holds the lease" } else { "has NO lease" },
            voters.collect::<Vec<_>>().join(", "),
            match &status.obstacle {
                None => "a failover could happen now".to_owned(),
                Some(obstacle) => format!("no failover now: {obstacle}"),
            },
        );
        namespaces.entry(line).or_default().push(&status.namespace);
    }
    let line = |(line, names)| format!("automatic failover of {}: {line}", join_names(names));
    namespaces.into_iter().map(line).collect()
}

//! Collects what `ok-to-stop` decides by: the status of the clusters, and the state of their voters.

use crate::admin::find::{self, Answers, ClusterReport, Known};
use crate::admin::fresh;
use crate::admin::status::homes;
use flotilla_failover::status::{FailoverStatus, VoterStatus};
use flotilla_failover::timing::LEASE_MS;
use flotilla_net::http_client;
use flotilla_procedures::clusters::ANSWER_MAX;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::regions::{Regions, Vote};
use futures::future::join_all;
use serde::Deserialize;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

pub struct Survey {
    pub answers: Answers,
    voters: Vec<(ClusterId, FailoverStatus)>,
    began: Instant,
}

impl Survey {
    /// Asks the `chosen` clusters. The `others` matter only if there are homes, and may be down.
    pub async fn take(chosen: &[Known], others: &[Known]) -> Survey {
        let (began, mut known) = (Instant::now(), chosen.to_vec());
        if !others.is_empty() && find::ask_all(known.clone()).await.reports.iter().any(has_homes) {
            let asked =
                others.iter().map(|it| timeout(ANSWER_MAX, find::ask_all(vec![it.clone()])));
            let answered = join_all(asked).await.into_iter().flatten().flat_map(|it| it.reports);
            known.extend(answered.map(|it| it.known));
        }
        Survey { answers: fresh::ask_all(&known).await, voters: Vec::new(), began }
    }

    /// A PD counts a silent voter for one more lease, so only a view after that time is used.
    pub async fn ask_voters(&mut self) {
        let due = self.began + Duration::from_millis(LEASE_MS);
        let asked =
            self.answers.reports.iter().filter(|it| has_homes(it)).map(|report| async move {
                sleep_until(due).await;
                Some((report.status.map.cluster, voters_at(report).await?))
            });
        self.voters = join_all(asked).await.into_iter().flatten().collect();
    }

    pub fn regions(&self) -> Regions<'_> {
        Regions::of(self.answers.reports.iter().map(|one| &one.status))
    }

    pub fn votes(&self) -> Vec<Vote> {
        let mut votes = Vec::new();
        for (observer, status) in &self.voters {
            for one in status.automatic() {
                let vote = |it: &VoterStatus| {
                    Vote::new(*observer, &one.namespace, (it.id, it.name.as_str()), it.voting)
                };
                votes.extend(one.voters.iter().map(vote));
            }
        }
        votes
    }

    /// The id of a witness. PDs report only those that a policy names.
    pub fn witness(&self, name: &str) -> Option<ClusterId> {
        let namespaces = self.voters.iter().flat_map(|(_, status)| &status.namespaces);
        let mut voters = namespaces.flat_map(|it| &it.voters);
        voters.find(|it| it.witness && it.name == name).map(|it| it.id)
    }
}

fn has_homes(report: &ClusterReport) -> bool {
    !report.status.map.homes.is_empty()
}

/// Without a certificate, the voters come from the dashboard's data.
async fn voters_at(report: &ClusterReport) -> Option<FailoverStatus> {
    #[derive(Deserialize)]
    struct Overview {
        failover: FailoverStatus,
    }
    if let Some(status) = homes::status_of(report).await {
        return Some(status);
    }
    for pd in &report.known.http {
        if let Ok(answer) = http_client::get(pd, "/api/v1/overview", ANSWER_MAX).await
            && let Ok(Overview { failover }) = serde_json::from_slice(&answer.body)
        {
            return Some(failover);
        }
    }
    None
}

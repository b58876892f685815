//! Ends a rebuild once all clusters have its keys, and checks one that has ended before.

use super::{READY_TIMEOUT, Rebuild};
use crate::admin::backup::access::exit;
use crate::admin::fresh::discount_unconfirmed;
use anyhow::bail;
use flotilla_backup::Report;
use flotilla_backup::manifest::Namespace;
use flotilla_backup::replay::Waves;
use flotilla_backup::restore::in_place::Counts;
use flotilla_client::poll::{Polled, poll_until};
use flotilla_procedures::clusters::{POLL_INTERVAL, timed_out};
use flotilla_procedures::report::Report as Steps;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::regions::{AtRisk, History};
use futures::future::{join_all, try_join_all};
use std::time::{Duration, Instant};

/// How long the nodes may take to tell PD that the rebuild has ended.
const REPORT_TIMEOUT: Duration = Duration::from_secs(20);

impl Rebuild<'_> {
    /// Ends the rebuild of the namespaces that this run has written, each in the given history.
    pub(super) async fn end(
        &self,
        written: &[(&Namespace, History, Counts)],
        steps: &mut Steps,
    ) -> anyhow::Result<()> {
        try_join_all(written.iter().map(|it| self.await_delivery(it.0, it.1))).await?;
        for (namespace, ..) in written {
            self.finish(namespace, steps).await?;
        }
        let names = Vec::from_iter(written.iter().map(|it| it.0.name.as_str()));
        if !names.is_empty() {
            let all = self.clusters.iter().map(|it| self.await_reports(it.map().cluster, &names));
            for error in join_all(all).await.into_iter().filter_map(Result::err) {
                eprintln!("warning: the status may still show the rebuild as running: {error:#}");
            }
        }
        written.iter().try_for_each(|(.., counts)| counts.check_whole()).map_err(exit)
    }

    /// Waits until a PD has heard of the end. Until then its status advises `restore --rollback`.
    async fn await_reports(&self, id: ClusterId, names: &[&str]) -> anyhow::Result<()> {
        let first = self.listed.status(id).await?;
        poll_until(Instant::now() + REPORT_TIMEOUT, POLL_INTERVAL, async || {
            let mut status = self.listed.status(id).await?;
            let is_fresh = discount_unconfirmed(&mut status, Some(&first));
            let mut groups = names.iter().flat_map(|name| status.groups_of(name));
            Ok(match is_fresh && !groups.any(|it| status.facts.restoring.contains(&it)) {
                true => Polled::Ready(()),
                false => Polled::Pending(timed_out("not every node has reported its end")),
            })
        })
        .await
    }

    async fn await_delivery(&self, namespace: &Namespace, history: History) -> anyhow::Result<()> {
        let (name, writer) = (&namespace.name, self.writer(namespace));
        if history.home.is_some() {
            return match writer.await_survival(name, history).await {
                // A fenced cluster has been warned of.
                Ok(()) | Err(AtRisk::NoStandby) => Ok(()),
                Err(risk) => bail!(
                    "the rebuild of `{name}` has not finished, because {risk}: follow `flotilla \
                     status`, and repeat the command"
                ),
            };
        }
        let (from, deadline) = (writer.map().cluster, Instant::now() + READY_TIMEOUT);
        for cluster in self.holders(namespace) {
            let map = cluster.map();
            if map.cluster == from || !map.allows(Feature::RebuildMarks) {
                continue;
            }
            poll_until(deadline, POLL_INTERVAL, async || {
                let Err(error) = cluster.catch_up(name, from).await else {
                    return Ok(Polled::Ready(()));
                };
                let reason = format!("`{}` lacks keys of `{name}`: {error}", map.name);
                Ok(Polled::Pending(timed_out(&reason)))
            })
            .await?;
        }
        Ok(())
    }

    /// Ends the unfinished state in each cluster that has it.
    pub(super) async fn finish(&self, of: &Namespace, steps: &mut Steps) -> anyhow::Result<()> {
        for cluster in self.holders(of) {
            if cluster.map().namespace_named(&of.name).is_none() {
                continue;
            }
            let target = self.target(cluster, of).await?;
            steps.changed |= target.is_unfinished();
            if !steps.dry_run {
                target.finish().await.map_err(exit)?;
            }
        }
        Ok(())
    }

    /// How many keys a rebuilt namespace lacks now, also in words. Fails if that is most of them.
    pub(super) async fn count_missing(
        &self,
        namespace: &Namespace,
        waves: &Waves,
        report: Report<'_>,
    ) -> anyhow::Result<(u64, String)> {
        let (name, writer) = (&namespace.name, self.writer(namespace));
        let target = self.target(writer, namespace).await?;
        let counts = target.write(waves, true, report).await.map_err(exit)?;
        let (missing, all) = (counts.created, counts.created + counts.kept);
        if missing == 0 {
            return Ok((0, "rebuilt already".to_owned()));
        }
        let words = format!(
            "rebuilt before, and {missing} of its {all} keys are gone again: unless clients have \
             deleted them, restore them with --in-place --only-missing --namespace {name} \
             --cluster {}",
            writer.map().name
        );
        if missing > counts.kept {
            bail!("`{name}` was {words}");
        }
        Ok((missing, words))
    }
}

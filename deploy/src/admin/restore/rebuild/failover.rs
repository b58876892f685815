//! Gives rebuilt namespaces their failover policies.

use super::{READY_TIMEOUT, Rebuild};
use flotilla_backup::manifest::Namespace;
use flotilla_procedures::policy;
use flotilla_procedures::report::Report as Steps;
use flotilla_topology::api::FailoverPolicy;
use flotilla_topology::database::join_names;
use std::time::Instant;

impl Rebuild<'_> {
    /// The backup's automatic policy, or else the one that a surviving witness has brought back.
    fn policy(&self, namespace: &Namespace) -> Option<(String, FailoverPolicy)> {
        let (name, writer) = (&namespace.name, self.writer(namespace));
        let known = [namespace.failover.clone(), writer.policies().remove(name)];
        let policy = known.into_iter().flatten().find(|it| it.automatic);
        if policy.is_none() && namespace.home.is_some() && namespace.failover.is_none() {
            eprintln!(
                "warning: the backup does not record how `{name}` failed over: if it was \
                 automatic, run `flotilla namespace home {name} {} --auto` with its options",
                writer.map().name
            );
        }
        Some((name.clone(), policy?))
    }

    /// Returns the failures, because a missing voter must not hold up the keys.
    pub(super) async fn set_policies(&self, new: &[&Namespace], steps: &mut Steps) -> Vec<String> {
        let mut failures = Vec::new();
        for cluster in &self.clusters {
            let id = cluster.map().cluster;
            let homed = new.iter().filter(|it| self.writer(it).map().cluster == id);
            let policies = Vec::from_iter(homed.filter_map(|it| self.policy(it)));
            if policies.is_empty() {
                continue;
            }
            let names = join_names(policies.iter().map(|(name, _)| name.as_str()));
            let deadline = Instant::now() + READY_TIMEOUT;
            match policy::reinstate(self.listed, id, &policies, deadline, steps).await {
                Ok(()) => steps.say(format!("`{names}` fails over automatically")),
                Err(error) => failures.push(format!("`{names}` could not fail over ({error:#})")),
            }
            cluster.refresh().await;
        }
        failures
    }

    /// Waits for the policies that an earlier run has set, which a missing voter may still hold up.
    /// Returns the failures.
    pub(super) async fn await_policies(&self, new: &[&Namespace], steps: &Steps) -> Vec<String> {
        let (mut failures, deadline) = (Vec::new(), Instant::now() + READY_TIMEOUT);
        for cluster in &self.clusters {
            let (id, policies) = (cluster.map().cluster, cluster.policies());
            let earlier = self.point.namespaces.iter().filter(|it| !new.contains(it));
            let homed = earlier.filter(|it| self.writer(it).map().cluster == id);
            let mut names = Vec::from_iter(homed.map(|it| it.name.clone()));
            names.retain(|name| policies.get(name).is_some_and(|it| it.automatic));
            if !names.is_empty()
                && let Err(error) =
                    policy::await_adoption(self.listed, id, &names, deadline, steps).await
            {
                failures.push(format!("automatic failover is not in force ({error:#})"));
            }
        }
        failures
    }
}

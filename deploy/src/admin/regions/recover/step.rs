//! The remedies that `flotilla recover` may take, and how it runs them.

use flotilla_procedures::clusters::Clusters;
use flotilla_procedures::failback::Failback;
use flotilla_procedures::rejoin::Rejoin;
use flotilla_procedures::report::Report;
use flotilla_topology::api::{LinkOp, NamespaceInfo, PdRequest};
use flotilla_topology::regions::Action;
use std::fmt;
use std::path::Path;
use std::time::Instant;

/// The [`Action`] of the same name. A rewind refuses to replace the last whole copy, and first
/// saves the writes that it undoes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Like an automatic return, it moves no home. The result is thus the same whichever of the two
    /// came first, and after an interruption.
    Failback(String),
    Rejoin(String),
    Resume {
        peer: String,
        at: String,
    },
    Create {
        info: NamespaceInfo,
        at: String,
        home: String,
    },
}

impl Step {
    /// `None` leaves the action to an operator. A failover cuts writes off, `namespace sync` merges
    /// unrelated keys over the home's, and a home that is created again is empty.
    pub fn of(action: &Action) -> Option<Step> {
        match action.clone() {
            Action::Failback(name) => Some(Step::Failback(name)),
            Action::Rejoin(name) => Some(Step::Rejoin(name)),
            Action::Resume(peer, at) => Some(Step::Resume { peer, at }),
            Action::Create(info, at, home) if at != home => Some(Step::Create { info, at, home }),
            _ => None,
        }
    }

    /// Takes the step, or describes it in a dry run. `out` is the file for cut-off writes.
    pub async fn run(
        &self,
        clusters: &Clusters,
        out: Option<&Path>,
        deadline: Instant,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        match self {
            Step::Failback(name) => {
                let to = Some(clusters.find(name)?);
                let failback = Failback { to, namespaces: &[], out, switch_back: None };
                failback.run(clusters, deadline, report).await?;
            }
            Step::Rejoin(name) => {
                let (cluster, force) = (clusters.find(name)?, false);
                let rejoin =
                    Rejoin { clusters, cluster, out, out_bytes_max: None, force, deadline };
                rejoin.run_unless_cut_off(report).await?;
            }
            Step::Resume { peer, at } => {
                let (peer, dry_run) = (peer.clone(), report.dry_run);
                let request = PdRequest::Link { peer, op: LinkOp::Resume, dry_run };
                let (lines, _) = clusters.pds(clusters.find(at)?)?.operate(request).await?;
                lines.iter().for_each(|line| report.say(format!("{at}: {line}")));
                report.changed = true;
            }
            Step::Create { info, at, home } => {
                let id = clusters.find(at)?;
                let (spec, options, home) = (info.spec.clone(), info.options, home.clone());
                if !report.dry_run {
                    clusters
                        .call(id, PdRequest::CreateHomeNamespace { spec, options, home })
                        .await?;
                }
                report.changed = true;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.clone() {
            Step::Failback(name) => write!(out, "{} with --keep-homes", Action::Failback(name)),
            Step::Rejoin(name) => write!(out, "{}", Action::Rejoin(name)),
            Step::Resume { peer, at } => write!(out, "{}", Action::Resume(peer, at)),
            Step::Create { info, at, home } => write!(out, "{}", Action::Create(info, at, home)),
        }
    }
}

//! `flotilla link rejoin`, and the same steps in a failback: brings back a cluster that was wiped,
//! restored or fenced.
//!
//! The command keeps no state. It reads the status of every cluster, takes the next step that
//! follows from it, and repeats that until all links are live, so it can be interrupted and run
//! again. As a rule it does not fence the cluster: the peers then keep their tombstones until it has
//! them, and the new incarnation alone makes them refuse the old one.
//!
//! A fenced cluster keeps a raised incarnation that no peer has seen yet. If some peers have seen
//! it and another still has the fence, the command raises it once more, which costs another full
//! sync. The command refuses while one peer has diverged from another, until it is fenced there. If
//! two rejoins overlap and this cluster is an older copy with one peer, the command makes that
//! fence itself.

pub(crate) mod notices;
mod plan;
pub(crate) mod rewind;
pub(crate) mod settings;

use crate::clusters::{Clusters, Snapshot, counts, name_at, plan_in};
use crate::course::{Course, GIVE_UP_AFTER, STEP_AFTER, Waited};
use crate::report::Report;
use anyhow::bail;
use flotilla_client::exit::{self, Exit};
use flotilla_topology::api::{HomeState, LinkOp, PdRequest, Status};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{ClusterId, Incarnation};
use flotilla_topology::regions::{Action, Blocker, Regions, is_given_up};
pub(crate) use plan::Stage;
use plan::{Mesh, Step, how_to_resume};
use std::mem::discriminant;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long a dry run waits for the links to report a verdict.
const DRY_RUN_WAIT: Duration = Duration::from_secs(10);
/// The time for a cluster's groups to commit a fence, with one election. They do not report it.
const FENCE_WAIT: Duration = Duration::from_secs(5);

/// The rejoin of one cluster.
pub struct Rejoin<'a> {
    /// The access to all clusters.
    pub clusters: &'a Clusters,
    /// The cluster that rejoins.
    pub cluster: ClusterId,
    /// Where to save writes that were cut off.
    pub out: Option<&'a Path>,
    /// Returns the size limit of a new file at `out`.
    pub out_bytes_max: Option<fn(&Path) -> std::io::Result<u64>>,
    /// Raise the incarnation even if nothing shows the need.
    pub force: bool,
    /// When to stop waiting.
    pub deadline: Instant,
}

/// The rewinds that a rejoin at this stage must begin.
pub(crate) fn rewinds_due(
    snapshot: &Snapshot,
    cluster: ClusterId,
    stage: Stage,
) -> Vec<rewind::Stale> {
    let mut due = rewind::due(snapshot, cluster);
    if stage == Stage::Raised {
        // Until its groups report in the new incarnation, a finished rewind looks due again.
        let state = |name: &str| snapshot.statuses[&cluster].home(name).map(|home| home.state);
        due.retain(|it| state(&it.namespace) != Some(HomeState::Closing));
    }
    due
}

impl Rejoin<'_> {
    /// As [`Rejoin::run`], but refuses a cluster that needs a failback.
    pub async fn run_unless_cut_off(&self, report: &mut Report) -> anyhow::Result<()> {
        let snapshot = self.clusters.around(self.cluster).await?;
        if rewind::awaits_failback(&snapshot, self.cluster) {
            let name = &snapshot.statuses[&self.cluster].map.name;
            bail!(
                "refused: `{name}` was cut off by a failover: run {}",
                Action::Failback(name.clone())
            );
        }
        self.refuse_if_blocked(&snapshot).await?;
        self.run(snapshot, report).await
    }

    /// Refuses a rejoin that would wait for good. The cause can be a cluster that this one has fenced
    /// and its peers have not.
    pub(crate) async fn refuse_if_blocked(&self, counted: &Snapshot) -> anyhow::Result<()> {
        let (own, all) = (&counted.statuses[&self.cluster], || counted.statuses.values());
        let fenced = own.map.peers.iter().map(|it| it.id).filter(|id| own.has_fenced(*id));
        let disputed = self.clusters.ask(fenced.filter(|id| all().any(|at| counts(at, *id)))).await;
        let regions = Regions::of(all().chain(disputed.statuses.values()));
        let Some(Blocker { why, step, .. }) = regions.blocks_rejoin(self.cluster) else {
            return Ok(());
        };
        bail!("refused: {why}: run {step}, and then what `flotilla status` names")
    }

    /// Returns when all links are live. `first` has the cluster and the peers that it counts.
    pub async fn run(&self, mut first: Snapshot, report: &mut Report) -> anyhow::Result<()> {
        self.adopt_fences(&mut first, report).await?;
        // Nothing else is changed unless every PD answers. Afterwards one may be restarting.
        let mut snapshot = Ok(self.complete(first)?);
        let (mut stage, mut course) = (Stage::Start, Course::until(self.deadline));
        course.dry_run_until += DRY_RUN_WAIT;
        // Set from each forced raise until every PD has stored the request to compare all rows.
        let mut must_compare_all = false;
        // The peers whose fence of the cluster this run has lifted, with their incarnations then.
        let (mut lifted, mut has_fenced_again) = (Vec::new(), false);
        loop {
            let step = match &snapshot {
                Ok(all) if must_compare_all => match self.compare_all_rows(all).await {
                    Ok(()) => {
                        must_compare_all = false;
                        Step::Wait("all rows are being compared".to_owned())
                    }
                    Err(error) => Step::Wait(format!(
                        "cannot request the comparison of all rows: {}",
                        exit::in_a_line(&error)
                    )),
                },
                Ok(snapshot) => match self.next(snapshot, &mut stage, report).await? {
                    Step::Wait(_) | Step::Done(_)
                        if stage != Stage::Reconciling && self.owes_comparison(snapshot) =>
                    {
                        report
                            .say("all rows are compared, as a forced rejoin has asked".to_owned());
                        report.changed = true;
                        if report.dry_run {
                            return Ok(());
                        }
                        must_compare_all = true;
                        continue;
                    }
                    step => step,
                },
                Err(error) => Step::Wait(exit::in_a_line(error)),
            };
            // A stopped link is checked again after 5 s, so an obstacle may pass once it has begun.
            let (delay, why) = match &step {
                Step::Done(_) => (Some(STEP_AFTER), "checking that all links stay live".to_owned()),
                Step::Refuse(why) if stage == Stage::Raised => (Some(GIVE_UP_AFTER), why.clone()),
                Step::Overlap(_, why) => (Some(GIVE_UP_AFTER), why.clone()),
                Step::Wait(why) => (None, why.clone()),
                _ => (Some(Duration::ZERO), String::new()),
            };
            if !course.is_due(discriminant(&step), delay, Instant::now()) {
                match course.wait(&why, report).await {
                    Waited::Again => snapshot = self.read().await,
                    Waited::DryRun => return Ok(()),
                    Waited::Late => {
                        let advice = how_to_resume(stage, self.force && !must_compare_all);
                        return Err(Exit::error(exit::TIMED_OUT, format!("{why}; {advice}")));
                    }
                }
                continue;
            }
            let life_of = |peer| Some(snapshot.as_ref().ok()?.statuses.get(&peer)?.map.incarnation);
            match step {
                // The operator has chosen, but that fence ended before the peer's groups had it.
                Step::Overlap(peer, _)
                    if lifted.contains(&(peer, life_of(peer))) && !has_fenced_again =>
                {
                    self.hold_fence(peer, report).await?;
                    (stage, has_fenced_again) = (Stage::Start, true);
                }
                Step::Refuse(why) | Step::Overlap(_, why) => bail!("refused: {why}"),
                Step::Reconcile(pairs) => {
                    for (from, to) in pairs {
                        self.operate(from, to, LinkOp::Merge, report).await?;
                    }
                    stage = Stage::Reconciling;
                }
                Step::Release(peer) => {
                    self.hold_fence(peer, report).await?;
                    if report.dry_run {
                        return Ok(());
                    }
                }
                Step::Raise { to, fenced_by } => {
                    let own = self.cluster;
                    if let (Ok(snapshot), false) = (&snapshot, report.dry_run) {
                        notices::keep_homes_open(self.clusters, snapshot, own, to).await?;
                        if self.force {
                            self.store_comparison(snapshot, to).await?;
                        }
                    }
                    self.operate(own, own, LinkOp::Rejoin { incarnation: to }, report).await?;
                    for peer in fenced_by {
                        self.operate(peer, own, LinkOp::Return, report).await?;
                        lifted.push((peer, life_of(peer)));
                    }
                    if report.dry_run {
                        return Ok(());
                    }
                    stage = Stage::Raised;
                    if self.force {
                        // No pause: the full syncs of the new incarnation are about to start.
                        must_compare_all = true;
                        continue;
                    }
                }
                Step::Done(lines) => {
                    lines.into_iter().for_each(|line| report.say(line));
                    return Ok(());
                }
                Step::Wait(_) => {}
            }
            course.pause().await;
            snapshot = self.read().await;
        }
    }

    /// The next step. Before one that starts a rejoin, this gives the copies their peers' settings,
    /// and saves the writes that the rejoin will undo.
    async fn next(
        &self,
        snapshot: &Snapshot,
        stage: &mut Stage,
        report: &mut Report,
    ) -> anyhow::Result<Step> {
        let own = snapshot.statuses[&self.cluster].clone();
        let peers = snapshot.statuses.values().filter(|it| it.map.cluster != self.cluster);
        let mesh = Mesh { own, peers: peers.cloned().collect() };
        let due = rewinds_due(snapshot, self.cluster, *stage);
        if *stage == Stage::Raised && !due.is_empty() {
            // A group has found only in its full sync that it had lost history.
            *stage = Stage::Start;
        }
        let step = mesh.next(*stage, self.force || !due.is_empty());
        let starts =
            *stage == Stage::Start && matches!(step, Step::Reconcile(_) | Step::Raise { .. });
        if starts && let Some(why) = settings::adopt(self, snapshot, report).await? {
            return Ok(Step::Wait(why));
        }
        if starts && !due.is_empty() {
            // A rewind stops reads until a peer has answered.
            let is_lost = |peer: &&Status| mesh.own.has_lost_link(peer.map.cluster);
            if let Some(peer) = mesh.peers.iter().find(is_lost) {
                let (own, peer) = (&mesh.own.map.name, &peer.map.name);
                return Ok(Step::Wait(format!("{own} -> {peer} is down: repair that link")));
            }
            if let Err(error) = rewind::prepare(self, snapshot, &due, report).await {
                // An operator and the cluster's own PD may both be at work: follow the faster one.
                let now = self.clusters.status(self.cluster).await;
                return match now.is_ok_and(|now| now.map.incarnation > mesh.own.map.incarnation) {
                    true => Ok(Step::Wait("the rejoin was begun elsewhere meanwhile".to_owned())),
                    false => Err(error),
                };
            }
        }
        let unfinished = rewind::unfinished(snapshot, self.cluster)
            .or_else(|| settings::still_loading(snapshot, self.cluster));
        report.changed |= unfinished.is_some();
        Ok(match (step, unfinished) {
            (Step::Done(_), Some(reason)) => Step::Wait(reason),
            (step, _) => step,
        })
    }

    /// Fences the cluster at a peer, and gives that peer's groups the time to commit the fence.
    async fn hold_fence(&self, peer: ClusterId, report: &mut Report) -> anyhow::Result<()> {
        self.operate(peer, self.cluster, LinkOp::Fence, report).await?;
        if !report.dry_run {
            tokio::time::sleep(FENCE_WAIT).await;
        }
        Ok(())
    }

    /// A rollback that nothing has detected leaves watermarks that cover missing writes.
    async fn compare_all_rows(&self, all: &Snapshot) -> anyhow::Result<()> {
        for &peer in all.statuses.keys().filter(|id| **id != self.cluster) {
            for (from, to) in [(peer, self.cluster), (self.cluster, peer)] {
                let merge =
                    PdRequest::Link { peer: to.to_string(), op: LinkOp::Merge, dry_run: false };
                self.clusters.call(from, merge).await?;
            }
        }
        self.store_comparison(all, Incarnation(0)).await
    }

    /// Has PD remember from which incarnation all rows must be compared; 0 ends that.
    async fn store_comparison(&self, all: &Snapshot, from: Incarnation) -> anyhow::Result<()> {
        if all.statuses[&self.cluster].map.allows(Feature::StoredComparisons) {
            self.clusters.pds(self.cluster)?.client()?.compare_all_from(from).await?;
        }
        Ok(())
    }

    /// Whether an earlier run was forced, and has stopped after its raise. A PD cannot ask its
    /// peers to compare all rows, so an automatic return leaves that to the operator.
    fn owes_comparison(&self, all: &Snapshot) -> bool {
        self.clusters.pd.is_none() && all.statuses[&self.cluster].facts.must_compare_all
    }

    /// Fences here whatever the peers have fenced meanwhile, or the rejoin would wait for it.
    async fn adopt_fences(
        &self,
        snapshot: &mut Snapshot,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let all = snapshot.statuses.values().map(|it| &it.cluster);
        let peers = Vec::from_iter(all.filter(|it| it.map.cluster != self.cluster));
        let regions = snapshot.regions();
        if let Some((namespace, home)) = regions.given_up_home(self.cluster, &peers) {
            bail!(
                "refused: `{}`, the home of `{namespace}`, is fenced, and must first return or be \
                 replaced: see `flotilla status`",
                regions.name(home)
            );
        }
        let counted = peers.iter().map(|it| it.map.cluster).chain(snapshot.silent.keys().copied());
        for id in Vec::from_iter(counted.filter(|id| is_given_up(&peers, *id))) {
            self.operate(self.cluster, id, LinkOp::Fence, report).await?;
            snapshot.statuses.remove(&id);
            snapshot.silent.remove(&id);
        }
        Ok(())
    }

    /// The status of the cluster and of all its live peers.
    pub async fn read(&self) -> anyhow::Result<Snapshot> {
        self.complete(self.clusters.around(self.cluster).await?)
    }

    fn complete(&self, snapshot: Snapshot) -> anyhow::Result<Snapshot> {
        let own = &snapshot.statuses[&self.cluster];
        if let Some((id, why)) = snapshot.silent.iter().next() {
            self.clusters.check_listed(*id)?;
            let line = format!("cluster `{}`: {why}; see `flotilla status`", name_at(own, *id));
            return Err(Exit::error(exit::CANNOT_CONNECT, line));
        }
        if snapshot.statuses.len() == 1 {
            let name = &own.map.name;
            bail!("`{name}` has no peer that it has not fenced: there is nothing to rejoin");
        }
        Ok(snapshot)
    }

    /// Has the PD of one cluster change its link to `peer`, and prints what it answers.
    pub async fn operate(
        &self,
        at: ClusterId,
        peer: ClusterId,
        op: LinkOp,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        self.clusters.check_listed(at)?;
        let name = self.clusters.name(at);
        // The rest of these answers names steps that this command takes.
        let shown = if matches!(op, LinkOp::Rejoin { .. }) { usize::MAX } else { 1 };
        let request = PdRequest::Link { peer: peer.to_string(), op, dry_run: report.dry_run };
        let asked = self.clusters.request(at, request).await.and_then(plan_in);
        let (lines, _) = asked.map_err(|error| error.context(format!("cluster `{name}`")))?;
        lines.iter().take(shown).for_each(|line| report.say(format!("{name}: {line}")));
        report.changed = true;
        Ok(())
    }
}

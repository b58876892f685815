//! Brings a cluster back after a failover, and returns its homes to it.
//!
//! 1. The cluster learns the current assignments, and so stops accepting writes.
//! 2. The writes that were cut off are saved to a file. Only then is its PD ordered to discard.
//! 3. It rejoins as in `flotilla link rejoin`. In the new incarnation its groups delete their data
//!    and get a full sync from every peer.
//! 4. A switchover returns the namespaces that had failed over.

use super::clusters::{Clusters, Snapshot, counts, name_at, timed_out};
use super::switchover::{self, Checks};
use super::{Common, Report, cut_off, failover};
use crate::admin::link::rejoin::{Mesh, Stage, Step};
use crate::exit::{self, Exit};
use crate::progress::Progress;
use crate::serve;
use anyhow::bail;
use clap::Args;
use flotilla_topology::api::{ClusterStatus, Home, LinkOp, PdRequest};
use flotilla_topology::ids::ClusterId;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// How often the clusters are asked during the rejoin.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Arguments of `flotilla failback`.
#[derive(Debug, Args)]
pub struct FailbackArgs {
    /// Name or id of the cluster to bring back. Needed only if several were cut off.
    #[arg(long, value_name = "CLUSTER")]
    to: Option<String>,
    /// Return only this namespace to it; may be repeated. The cluster always rejoins as a whole.
    #[arg(long, value_name = "NAME")]
    namespace: Vec<String>,
    /// File for the writes that were cut off. An existing file is kept, and the new one gets a
    /// number. Default: cut-off-CLUSTER.jsonl.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Bring the cluster back, but leave the homes where they are.
    #[arg(long)]
    keep_homes: bool,
    #[command(flatten)]
    checks: Checks,
    #[command(flatten)]
    common: Common,
}

/// A namespace whose copy in the returning cluster must be discarded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Stale {
    pub(super) namespace: String,
    /// The assignment among the survivors.
    pub(super) home: Home,
    /// The cluster with whose copy the returning one is compared.
    pub(super) survivor: ClusterId,
    pub(super) cut_off_ms: u64,
}

/// Runs `flotilla failback`.
pub fn run(args: FailbackArgs) -> anyhow::Result<ExitCode> {
    let clusters = Clusters::load(args.common.state.as_ref())?;
    let named = args.to.as_deref().map(|name| clusters.find(name)).transpose()?;
    let mut report = Report::new(&args.common);
    let deadline = Instant::now() + args.common.timeout;
    serve::block_on(async {
        let all = clusters.ask(clusters.listed.iter().map(|cluster| cluster.id)).await;
        if let Some(why) = all.silent.values().next().filter(|_| all.statuses.is_empty()) {
            return Err(Exit::error(exit::CANNOT_CONNECT, why.clone()));
        }
        let namespaces = all.select(&args.namespace)?;
        let Some(cluster) = returning(&all, named)? else {
            report.say("no cluster is waiting for a failback: nothing changes");
            return Ok(());
        };
        if let Some(why) = all.silent.get(&cluster) {
            let name = all.statuses.values().next().map(|status| name_at(status, cluster));
            let line = format!("start `{}` first: {why}", name.unwrap_or_default());
            return Err(Exit::error(exit::CANNOT_CONNECT, line));
        }
        let failback = Failback { args: &args, clusters: &clusters, cluster, deadline };
        failback.rejoin(&mut report).await?;
        if !args.keep_homes {
            failback.switch_back(&namespaces, &mut report).await?;
        }
        Ok(())
    })?;
    report.finish()
}

/// The cluster to bring back: one that was cut off or is being refilled, or else a former home.
pub(super) fn returning(
    all: &Snapshot,
    named: Option<ClusterId>,
) -> anyhow::Result<Option<ClusterId>> {
    let mut found = BTreeSet::new();
    for status in all.statuses.values() {
        let is_peer = |id: &ClusterId| status.map.peers.iter().any(|peer| peer.id == *id);
        for home in status.homes() {
            let former = all.home(&home.namespace).and_then(|it| it.failed_over_from);
            let cut_off = home.cut_off.iter().map(|it| it.cluster);
            found.extend(cut_off.chain(former).filter(is_peer));
        }
        let is_loading = status.map.homes.iter().any(|home| home.discard.is_some());
        found.extend(is_loading.then_some(status.map.cluster));
    }
    if named.is_some() || found.len() < 2 {
        return Ok(found.into_iter().find(|id| named.is_none_or(|named| named == *id)));
    }
    let name = |id| all.statuses.values().next().map(|status| name_at(status, id));
    let names: Vec<String> = found.into_iter().filter_map(name).collect();
    bail!("`{}` all wait for a failback: choose one with --to", names.join("`, `"))
}

/// The namespaces in which the peers have cut a cluster off since it last discarded them.
pub(super) fn stale(snapshot: &Snapshot, cluster: ClusterId) -> Vec<Stale> {
    let own = &snapshot.statuses[&cluster];
    let peers = || snapshot.statuses.values().filter(|status| status.map.cluster != cluster);
    let stale = |namespace: &String| {
        let homes = || peers().filter_map(|peer| peer.home(namespace));
        let marks = homes().flat_map(|home| &home.cut_off).filter(|it| it.cluster == cluster);
        let cut_off_ms = marks.map(|it| it.at_ms).max()?;
        let ordered = own.map.home_named(namespace).and_then(|home| home.discard);
        let done_ms = own.home(namespace).map_or(0, |home| home.discarded_ms);
        let home = homes().map(|home| home.home).max()?;
        let is_due = cut_off_ms > done_ms.max(ordered.map_or(0, |it| it.cut_off_ms));
        let survivor = home.cluster;
        is_due.then(|| Stale { namespace: namespace.clone(), home, survivor, cut_off_ms })
    };
    let synced = own.map.namespaces.iter().filter(|info| info.spec.synced);
    synced.filter_map(|info| stale(&info.spec.name)).collect()
}

/// Whether a discard has been ordered that needs a higher incarnation than the present one.
fn needs_restart(own: &ClusterStatus) -> bool {
    let mut homes = own.map.homes.iter();
    homes.any(|home| home.discard.is_some() && !home.is_loading(own.map.incarnation))
}

struct Failback<'a> {
    args: &'a FailbackArgs,
    clusters: &'a Clusters,
    cluster: ClusterId,
    deadline: Instant,
}

impl Failback<'_> {
    /// The status of the cluster and of all its live peers.
    async fn read(&self) -> anyhow::Result<Snapshot> {
        let snapshot = self.clusters.around(self.cluster).await?;
        let own = &snapshot.statuses[&self.cluster];
        if let Some((id, why)) = snapshot.silent.iter().next() {
            let (name, own) = (name_at(own, *id), &own.map.name);
            let line = format!(
                "the PD of `{name}` is unreachable ({why}): if that cluster is lost, run `flotilla \
                 link fence {name} --cluster {own}`"
            );
            return Err(Exit::error(exit::CANNOT_CONNECT, line));
        }
        if snapshot.statuses.len() == 1 {
            bail!("`{}` has fenced all its peers, so it has nothing to rejoin", own.map.name);
        }
        Ok(snapshot)
    }

    /// Steps 1 to 3.
    async fn rejoin(&self, report: &mut Report) -> anyhow::Result<()> {
        let (mut stage, progress) = (Stage::Start, Progress::start("rejoining", "namespaces"));
        let mut snapshot = self.read().await?;
        loop {
            let due = stale(&snapshot, self.cluster);
            let own = snapshot.statuses[&self.cluster].clone();
            let peers = snapshot.statuses.values().filter(|it| it.map.cluster != self.cluster);
            let is_fenced = peers.clone().any(|peer| !counts(peer, self.cluster));
            let mesh = Mesh { own: own.clone(), peers: peers.cloned().collect() };
            let force = needs_restart(&own) || !due.is_empty();
            let loading = own.map.homes.iter().filter(|home| home.discard.is_some()).count();
            let reason = match mesh.next(stage, force) {
                Step::Refuse(reason) => bail!("refused: {reason}"),
                _ if !due.is_empty() => {
                    self.discard(&snapshot, &due, report).await?;
                    stage = Stage::Start;
                    String::new()
                }
                Step::Done(_) if loading == 0 => return Ok(()),
                Step::Done(_) => "the full syncs have not finished".to_owned(),
                Step::Wait(reason) => reason,
                step => {
                    stage = self.take(step, report).await?;
                    String::new()
                }
            };
            report.changed |= force || is_fenced || loading > 0;
            if report.dry_run {
                let name = &own.map.name;
                report.say(format!("`{name}` rejoins with a higher incarnation and a full sync"));
                return Ok(());
            }
            let total = own.map.homes.len() as u64;
            progress.update(total - loading as u64, Some(total), &reason);
            snapshot = self.read_again(reason).await?;
        }
    }

    /// Reads the clusters after a pause. One of them may be restarting.
    async fn read_again(&self, mut reason: String) -> anyhow::Result<Snapshot> {
        while Instant::now() < self.deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
            match self.read().await {
                Ok(snapshot) => return Ok(snapshot),
                Err(error) => reason = exit::in_a_line(&error),
            }
        }
        Err(timed_out(&reason))
    }

    /// Steps 1 and 2.
    async fn discard(
        &self,
        snapshot: &Snapshot,
        due: &[Stale],
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let own = &snapshot.statuses[&self.cluster];
        let name = &own.map.name;
        let path = self.args.out.clone().unwrap_or_else(|| format!("cut-off-{name}.jsonl").into());
        let names: Vec<&str> = due.iter().map(|it| it.namespace.as_str()).collect();
        report.say(format!(
            "`{name}` stops accepting writes in `{}`, saves those that were cut off to {}, and \
             discards its copy",
            names.join("`, `"),
            path.display()
        ));
        if report.dry_run {
            return Ok(());
        }
        let mut homes = Vec::new();
        for Stale { namespace, home, .. } in due {
            homes.push((namespace.clone(), self.outranking(snapshot, namespace, *home).await?));
        }
        let closed = failover::close(self.clusters, self.cluster, &homes);
        let waits = || timed_out(&format!("some groups of `{name}` have no leader"));
        tokio::time::timeout_at(self.deadline.into(), closed).await.map_err(|_| waits())??;
        let saved = cut_off::save(self.clusters, snapshot, self.cluster, due, &path).await?;
        report.say(format!("saved {} records to {}", saved.records, saved.file));
        report.saved.push(saved);
        for Stale { namespace, cut_off_ms, .. } in due.iter().cloned() {
            let order = PdRequest::DiscardCutOff { name: namespace, cut_off_ms };
            self.clusters.call(self.cluster, order).await?;
        }
        Ok(())
    }

    /// The survivors' assignment, raised above one that only the returning cluster has heard of.
    async fn outranking(
        &self,
        snapshot: &Snapshot,
        namespace: &str,
        home: Home,
    ) -> anyhow::Result<Home> {
        let own = snapshot.statuses[&self.cluster].map.home_named(namespace);
        if home.cluster == self.cluster {
            bail!(
                "`{namespace}` has no other home than the cluster that was cut off: run `flotilla \
                 failover --to CLUSTER --namespace {namespace}` first"
            );
        }
        let Some(later) = own.filter(|own| own.home > home) else { return Ok(home) };
        let home = Home { epoch: later.home.epoch + 1, ..home };
        let (name, failed_over_from) = (namespace.to_owned(), Some(self.cluster));
        self.clusters
            .call(home.cluster, PdRequest::SetHome { name, home, failed_over_from })
            .await?;
        Ok(home)
    }

    /// Carries out a step of the rejoin, and returns the stage after it.
    async fn take(&self, step: Step, report: &mut Report) -> anyhow::Result<Stage> {
        let dry_run = report.dry_run;
        let operate = |at: ClusterId, peer: ClusterId, op: LinkOp| {
            self.clusters.call(at, PdRequest::Link { peer: peer.to_string(), op, dry_run })
        };
        match step {
            Step::Reconcile(pairs) => {
                report.say("the other clusters run full syncs with each other");
                for (from, to) in pairs {
                    operate(from, to, LinkOp::Merge).await?;
                }
                Ok(Stage::Reconciling)
            }
            Step::Raise { to, fenced_by } => {
                report.say(format!(
                    "the cluster goes to incarnation {to}: its nodes and syncers exit, and their \
                     supervisor must restart them"
                ));
                operate(self.cluster, self.cluster, LinkOp::Rejoin { incarnation: to }).await?;
                for peer in fenced_by {
                    operate(peer, self.cluster, LinkOp::Return).await?;
                }
                Ok(Stage::Raised)
            }
            Step::Wait(_) | Step::Done(_) | Step::Refuse(_) => bail!("{step:?} is not an action"),
        }
    }

    /// Step 4. It waits for what would refuse a switchover, since the cluster has just restarted.
    async fn switch_back(&self, namespaces: &[String], report: &mut Report) -> anyhow::Result<()> {
        let (mut snapshot, progress) =
            (self.read().await?, Progress::start("switching back", "namespaces"));
        loop {
            let returns = |namespace: &&String| {
                let home = snapshot.home(namespace);
                let is_on_its_way = home.is_some_and(|home| home.home.cluster == self.cluster);
                is_on_its_way || home.and_then(|it| it.failed_over_from) == Some(self.cluster)
            };
            let names: Vec<String> = namespaces.iter().filter(returns).cloned().collect();
            match switchover::plan(&snapshot, self.cluster, &names, self.args.checks) {
                Ok(moves) => {
                    let (clusters, deadline) = (self.clusters, self.deadline);
                    return switchover::execute(clusters, self.cluster, moves, deadline, report)
                        .await;
                }
                Err(_) if report.dry_run => {
                    report.changed = true;
                    report.say(format!("a switchover then returns `{}`", names.join("`, `")));
                    return Ok(());
                }
                Err(reason) => {
                    progress.update(0, Some(names.len() as u64), &reason);
                    snapshot = self.read_again(reason).await?;
                }
            }
        }
    }
}

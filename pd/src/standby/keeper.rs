//! Brings a cluster back as a standby after an automatic failover, without an operator.
//!
//! The cluster's leading PD takes the steps of `flotilla failback --keep-homes`. Like the command it
//! keeps no state, so it may be killed at any step, another PD may continue, and an operator may
//! run the command at the same time. It starts only if the peers allow that ([`Decision`]), and saves
//! the cut-off writes in its own directory (`files`).
//!
//! The return starts once the cluster's groups have leaders, every peer's PD answers and the new
//! home is open. It is retried at least once a minute. If two takeovers have made two clusters
//! fence each other, the one that lost the later takeover lifts its fence and returns.
//!
//! A wiped cluster first creates each missing namespace that has an automatic home elsewhere, as a
//! new copy of the survivor's.

use super::{Standby, files};
use crate::state::ReturnStage;
use flotilla_base::backoff::Backoff;
use flotilla_client::exit;
use flotilla_procedures::clusters::Clusters;
use flotilla_procedures::rejoin::Rejoin;
use flotilla_procedures::report::Report;
use flotilla_procedures::standby::{Decision, is_overtaken, missing_namespaces};
use flotilla_topology::api::{LinkOp, PdRequest, Status};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::regions::REJOINING_NOTICE_PREFIX;
use futures::future::join_all;
use std::convert::Infallible;
use std::time::{Duration, Instant};
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// How often the links are checked, and the notices repeated.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often the links are checked after one has broken, if a strict home may wait for the return.
const QUICK_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The quick polls of one outage. After them, another second hardly matters.
const QUICK_POLLS_MAX: u32 = 200;
/// The longest pause between two attempts. Each may read all data of the home namespaces.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
/// After this many failed attempts the status asks for an operator. The attempts go on.
const QUIET_FAILURES_MAX: u32 = 3;
/// An attempt starts again after this long, which repeats the full syncs among several survivors.
const ATTEMPT_TIME_MAX: Duration = Duration::from_secs(24 * 3600);
/// An attempt ends when the peers have counted the cluster as live for this many polls.
const LIVE_POLLS_MAX: u32 = 10;

/// Runs until `stop` on a thread of its own, so that its file I/O delays no request. The receiver
/// is woken when it has ended.
pub(crate) fn start(
    pd: Standby,
    stop: CancellationToken,
) -> std::io::Result<oneshot::Receiver<()>> {
    let (running, ended) = oneshot::channel();
    std::thread::Builder::new().name("standby".to_owned()).spawn(move || {
        match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => drop(runtime.block_on(stop.run_until_cancelled(Box::pin(run(pd))))),
            Err(error) => tracing::error!("{}", obstacle_notice(&error.to_string())),
        }
        drop(running);
    })?;
    Ok(ended)
}

async fn run(pd: Standby) -> Infallible {
    let cluster = pd.tls().identity().cluster;
    let clusters = Clusters { listed: Vec::new(), pd: Some(Box::new(pd.clone())) };
    let keeper = Keeper { pd, clusters, cluster, step: <_>::default(), obstacle: <_>::default() };
    tokio::select! {
        never = keeper.rejoin_whenever_expected() => never,
        never = keeper.show_notices() => never,
    }
}

struct Keeper {
    pd: Standby,
    clusters: Clusters,
    cluster: ClusterId,
    /// What the rejoin is doing. Empty while there is none.
    step: watch::Sender<String>,
    /// Why it needs an operator. Empty while it needs none.
    obstacle: watch::Sender<String>,
}

impl Keeper {
    async fn rejoin_whenever_expected(&self) -> Infallible {
        let (mut pause, mut failures) = (Backoff::new(POLL_INTERVAL, RETRY_PAUSE_MAX), 0);
        let mut urgent_polls = 0_u32;
        loop {
            let is_quick = (1..=QUICK_POLLS_MAX).contains(&urgent_polls) && failures == 0;
            sleep(if is_quick { QUICK_POLL_INTERVAL } else { POLL_INTERVAL }).await;
            let own = self.own_status().await;
            let is_urgent = own.as_ref().is_some_and(may_block_writes);
            urgent_polls = if is_urgent { urgent_polls.saturating_add(1) } else { 0 };
            let decision = match &own {
                Some(own) if self.is_expected(own).await => self.decide().await,
                _ => Decision::NotExpected,
            };
            if failures < QUIET_FAILURES_MAX && !matches!(decision, Decision::NeedsOperator(_)) {
                self.set_obstacle(String::new());
            }
            match decision {
                Decision::NotExpected => {
                    self.step.send_replace(String::new());
                    self.set_obstacle(String::new());
                    pause.reset();
                    failures = 0;
                }
                Decision::Wait(why) => self.report().print(&format!("waiting: {why}")),
                Decision::NeedsOperator(why) => self.set_obstacle(why),
                Decision::Rejoin => {
                    if let Err(error) = self.attempt().await {
                        let why = exit::in_a_line(&error);
                        self.report().print(&format!("trying again: {why}"));
                        failures += 1;
                        if failures >= QUIET_FAILURES_MAX {
                            self.set_obstacle(why);
                        }
                    } else {
                        self.step.send_replace(String::new());
                        self.set_obstacle(String::new());
                    }
                    sleep(pause.next_pause()).await;
                }
            }
        }
    }

    /// `None` unless this PD leads a cluster that has peers.
    async fn own_status(&self) -> Option<Status> {
        if self.pd.map()?.peers.is_empty() {
            return None;
        }
        self.clusters.status(self.cluster).await.ok()
    }

    /// Whether a peer lets this cluster rejoin. Only peers whose link does not work are asked.
    async fn is_expected(&self, own: &Status) -> bool {
        for peer in own.facts.expected_returns.iter().filter(|id| own.has_fenced(**id)) {
            if let Err(error) = self.lift_fence_if_overtaken(*peer).await {
                tracing::warn!(%peer, %error, "cannot lift a fence");
            }
        }
        join_all(unserved_peers(own).map(|peer| self.pd.is_expected_at(peer))).await.contains(&true)
    }

    async fn lift_fence_if_overtaken(&self, peer: ClusterId) -> anyhow::Result<()> {
        let Keeper { pd, clusters, cluster, .. } = self;
        if pd.is_expected_at(peer).await
            && is_overtaken(&clusters.ask([*cluster, peer]).await, *cluster, peer)
        {
            self.report().print(&format!(
                "lifting the fence of `{}`, which took over later",
                clusters.name(peer)
            ));
            let (peer, op) = (peer.to_string(), LinkOp::Return);
            clusters.call(*cluster, PdRequest::Link { peer, op, dry_run: false }).await?;
        }
        Ok(())
    }

    async fn decide(&self) -> Decision {
        match self.clusters.around(self.cluster).await {
            Ok(snapshot) => match Decision::of(&snapshot, self.cluster) {
                Decision::Rejoin if !self.pd.follows_definitions() => {
                    Decision::without_following_users(&snapshot, self.cluster)
                }
                decision => decision,
            },
            Err(error) => Decision::Wait(exit::in_a_line(&error)),
        }
    }

    async fn attempt(&self) -> anyhow::Result<()> {
        let (clusters, cluster) = (&self.clusters, self.cluster);
        let snapshot = clusters.around(cluster).await?;
        // The rejoin acts on this very snapshot, and could adopt a fence that has just appeared.
        if Decision::of(&snapshot, cluster) != Decision::Rejoin {
            return Ok(());
        }
        let missing = missing_namespaces(&snapshot, cluster);
        if !missing.is_empty() {
            for (name, request) in missing {
                self.report().print(&format!("creating namespace `{name}`"));
                clusters.call(cluster, request).await?;
            }
            // The next attempt rejoins with the new groups, once they have leaders.
            return Ok(());
        }
        let out = files::prepare(self.pd.dir(), &clusters.name(cluster))?;
        let rejoin = Rejoin {
            clusters,
            cluster,
            out: Some(&out),
            out_bytes_max: Some(files::room),
            force: false,
            deadline: Instant::now() + ATTEMPT_TIME_MAX,
        };
        let mut report = self.report();
        report.print("the peers went on without this cluster, and allow it to rejoin");
        tokio::select! {
            result = rejoin.run(snapshot, &mut report) => result,
            () = self.permission_ends() => Ok(()),
        }
    }

    /// Returns when this PD no longer leads, or the peers no longer expect the cluster.
    async fn permission_ends(&self) {
        let mut live_polls = 0;
        while self.pd.map().is_some() && live_polls < LIVE_POLLS_MAX {
            sleep(POLL_INTERVAL).await;
            let Ok(snapshot) = self.clusters.around(self.cluster).await else { continue };
            match Decision::of(&snapshot, self.cluster) {
                Decision::NeedsOperator(_) => return,
                Decision::NotExpected => live_polls += 1,
                Decision::Rejoin | Decision::Wait(_) => live_polls = 0,
            }
        }
    }

    fn report(&self) -> Report {
        let step = self.step.clone();
        let log = move |line: &str| {
            if step.send_replace(line.to_owned()) != line {
                tracing::info!("{REJOINING_NOTICE_PREFIX}{line}");
            }
        };
        Report::new(log, false)
    }

    fn set_obstacle(&self, why: String) {
        if self.obstacle.send_replace(why.clone()) != why && !why.is_empty() {
            tracing::warn!("{}", obstacle_notice(&why));
        }
    }

    /// Every PD does this, because a former leader may have the files.
    async fn show_notices(&self) -> Infallible {
        let (mut known_files, mut has_shown) = (Vec::new(), false);
        let mut contents = files::Known::new();
        loop {
            let files =
                files::notices(self.pd.dir(), &self.pd.tls().identity().name, &mut contents);
            for line in files.iter().filter(|line| !known_files.contains(*line)) {
                tracing::warn!("{line}");
            }
            known_files.clone_from(&files);
            let progress = match (&**self.obstacle.borrow(), &**self.step.borrow()) {
                _ if self.pd.map().is_none() => None,
                ("", "") => None,
                ("", step) => Some(format!("{REJOINING_NOTICE_PREFIX}{step}")),
                (why, _) => Some(obstacle_notice(why)),
            };
            let stage = match (progress.is_some(), self.obstacle.borrow().is_empty()) {
                (false, _) => ReturnStage::Idle,
                (true, true) => ReturnStage::Rejoining,
                (true, false) => ReturnStage::Blocked,
            };
            let lines: Vec<String> = progress.into_iter().chain(files).collect();
            if std::mem::replace(&mut has_shown, !lines.is_empty()) || has_shown {
                self.pd.report(stage, lines).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// The peers that this cluster has not fenced, and to which a link does not work.
fn unserved_peers(own: &Status) -> impl Iterator<Item = ClusterId> {
    let counted = own.map.peers.iter().filter(|peer| peer.counts()).map(|peer| peer.id);
    counted.filter(move |id| own.links.iter().any(|it| it.peer == *id && !it.state.is_served()))
}

/// Whether a strict home elsewhere may be refusing writes until this cluster has returned.
fn may_block_writes(own: &Status) -> bool {
    own.facts.failover.values().any(|policy| policy.strict) && unserved_peers(own).next().is_some()
}

fn obstacle_notice(why: &str) -> String {
    format!("this cluster cannot rejoin as a standby by itself: {why}")
}

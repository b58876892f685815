//! Reports the state of the data directory to PD, and acts on its verdict.
//!
//! An older copy of a directory is consistent in itself, so only an outsider can recognise it. At each
//! start the node shows PD the version that it found, and then raises the generation, before any
//! replica runs. If PD is down, the replicas start anyway and the check follows when it is back,
//! unless the files are visibly a copy.
//!
//! If nodes were moved together and their copies are needed for a quorum, PD accepts the copies
//! once the nodes of all voters are up, unless a replica of those groups is damaged.
//!
//! A directory's version is a generation, which PD stores, and the position of the log, which PD
//! keeps in memory.

use super::{Integrity, stores};
use crate::router::RoutingTable;
use flotilla_base::threads::may_block;
use flotilla_net::pd_client::{PdClient, PdError};
use flotilla_topology::api::{
    ClusterMap, PdRequest, PdResponse, ReplicaInfo, StorageReport, StorageVerdict,
};
use flotilla_topology::ids::ReplicaId;
use flotilla_topology::refusal::RefusalKind;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// How often a report is sent while it changes.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// How often an unchanged report is sent, for a PD that has restarted.
const REPEAT_INTERVAL: Duration = Duration::from_secs(2);
/// How often a PD that does not know the request is asked again. It may have been upgraded.
const UNKNOWN_INTERVAL: Duration = Duration::from_secs(5);
/// How often the generation rises while the log grows. A PD that restarts remembers only that.
const GENERATION_INTERVAL: Duration = Duration::from_secs(60);

/// The task that reports.
struct Reporter {
    integrity: Arc<Integrity>,
    routes: Arc<RoutingTable>,
    pd: PdClient,
    /// The last report that PD accepted, and when it is to be repeated.
    accepted: Option<(StorageReport, Instant)>,
    generation_since: Instant,
}

impl Integrity {
    /// Reports to PD until `stop`. If PD `is_up`, returns only after it has checked the directory.
    pub async fn report_to(
        self: Arc<Self>,
        (pd, is_up): (PdClient, bool),
        routes: Arc<RoutingTable>,
        stop: CancellationToken,
    ) {
        let generation_since = Instant::now();
        let mut reporter =
            Reporter { integrity: self, routes, pd, accepted: None, generation_since };
        let mut pause = if is_up { reporter.round().await } else { REPORT_INTERVAL };
        if reporter.integrity.held.load(Ordering::Acquire) {
            tracing::warn!(
                "the data directory is a copy and may be out of date: its replicas start once PD \
                 has checked it"
            );
        }
        tokio::spawn(stop.run_until_cancelled_owned(async move {
            loop {
                tokio::time::sleep(pause).await;
                pause = reporter.round().await;
            }
        }));
    }
}

impl Reporter {
    /// Sends what is due, and returns the pause until the next round.
    async fn round(&mut self) -> Duration {
        // A verdict may raise the generation, which PD must learn at once.
        for _ in 0..2 {
            let report = self.describe();
            let is_known = |(known, until): &(_, _)| *known == report && Instant::now() < *until;
            if self.accepted.as_ref().is_some_and(is_known) {
                break;
            }
            let name = self.routes.node.clone();
            match self.pd.call(PdRequest::NodeStorage { name, report: report.clone() }).await {
                Ok(PdResponse::Storage { verdict, generation, next_replica }) => {
                    match self.follow(report, verdict, (generation, next_replica)) {
                        Ok(true) => continue,
                        Ok(false) => {}
                        Err(error) => tracing::warn!(%error, "cannot update the data directory"),
                    }
                }
                Err(PdError::Refused(reason))
                    if RefusalKind::of(&reason) == Some(RefusalKind::PdTooOld) =>
                {
                    // An older PD cannot detect a rollback. Nor does it rebuild lost replicas.
                    if let Err(error) = self.accept_copy() {
                        tracing::warn!(%error, "cannot update the data directory");
                    }
                    return UNKNOWN_INTERVAL;
                }
                other => tracing::debug!(?other, "PD did not take the storage report"),
            }
            break;
        }
        REPORT_INTERVAL
    }

    /// Lets a copied directory run unchecked. Once it has run, it is no longer a copy.
    fn accept_copy(&self) -> io::Result<()> {
        if self.integrity.held.load(Ordering::Acquire) {
            self.integrity.update(|state| {
                if let Some(unchecked) = &mut state.unchecked {
                    (unchecked.copied, unchecked.doubtful) = (false, false);
                }
            })?;
            self.integrity.held.store(false, Ordering::Release);
        }
        Ok(())
    }

    fn describe(&self) -> StorageReport {
        let Integrity { state, found, logs, .. } = &*self.integrity;
        let state = state.lock();
        let recorded = state.damage.as_ref().map(|damage| &damage.cause);
        let damage = found.get().or(recorded).cloned();
        if found.get().is_some() || !state.is_bounded() {
            return StorageReport { damage, ..StorageReport::default() };
        }
        let map = self.routes.map();
        let groups = map.iter().flat_map(|map| &map.groups);
        let all = groups.flat_map(|group| group.replicas.iter().chain(&group.former));
        let lost =
            all.filter(|replica| replica.node == self.routes.node && state.is_lost(replica.id));
        let current = state.version_at(logs.durable_end());
        StorageReport {
            version: Some(state.unchecked.map_or(current, |unchecked| unchecked.version)),
            doubtful: state.unchecked.is_some_and(|unchecked| unchecked.doubtful),
            damage,
            lost: lost.map(|replica| replica.id).collect(),
        }
    }

    /// Acts on PD's answer to `report`. Returns whether the generation was raised.
    fn follow(
        &mut self,
        report: StorageReport,
        verdict: StorageVerdict,
        (recorded, next_replica): (u64, ReplicaId),
    ) -> io::Result<bool> {
        let integrity = self.integrity.clone();
        let problem = match verdict {
            _ if integrity.found.get().is_some() => return Ok(false),
            StorageVerdict::Undecided => return Ok(false),
            StorageVerdict::Current => None,
            StorageVerdict::RolledBack => Some("is an older copy: PD has seen a later version"),
            StorageVerdict::Rebuild => Some("is a copy that was made without a clean shutdown"),
        };
        if let Some(problem) = problem {
            let _ = integrity.found.set(format!("{} {problem}", integrity.dir.display()));
            return Ok(false);
        }
        let grew = self.accepted.as_ref().is_some_and(|(known, _)| known.version != report.version);
        let raises = report.version.is_none()
            || integrity.state.lock().unchecked.is_some()
            || (grew && self.generation_since.elapsed() >= GENERATION_INTERVAL);
        if raises {
            integrity.update(|state| {
                // Damage that was recorded meanwhile is bounded by the next process.
                if integrity.found.get().is_none() {
                    state.generation = state.generation.max(recorded) + 1;
                    state.unchecked = None;
                    state.lost_below =
                        if state.is_bounded() { state.lost_below } else { next_replica };
                }
            })?;
            integrity.held.store(false, Ordering::Release);
            self.generation_since = Instant::now();
        } else if let Some(map) = self.routes.map().filter(|_| report.damage.is_some()) {
            self.finish_rebuild(&map, &report.lost)?;
        }
        self.accepted = Some((report, Instant::now() + REPEAT_INTERVAL));
        Ok(raises)
    }

    /// Deletes the damaged stores when the rebuild is complete. If disk space is low, deletes them
    /// as soon as every lost replica has a successor, which may need the space.
    fn finish_rebuild(&self, map: &ClusterMap, lost: &[ReplicaId]) -> io::Result<()> {
        let integrity = &self.integrity;
        let mut wanted = map.groups.iter().flat_map(|group| &group.replicas);
        let is_lost =
            |it: &ReplicaInfo| it.node == self.routes.node && integrity.state.lock().is_lost(it.id);
        if wanted.any(is_lost) || !(lost.is_empty() || integrity.disk.is_scarce()) {
            return Ok(());
        }
        may_block(|| stores::delete_set_aside(&integrity.dir))?;
        if lost.is_empty() {
            integrity.update(|state| {
                state.damage.take_if(|damage| damage.set_aside);
            })?;
            tracing::info!("all replicas are rebuilt, and the damaged stores are deleted");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::process::integrity::state::State;
    use bytes::Bytes;
    use flotilla_base::threads::Workers;
    use flotilla_net::pd_client::testing::tls;
    use flotilla_net::tls::issue::Authority;
    use flotilla_net::transport::{ReplyTo, RpcRefused, Server, Service};
    use flotilla_raft::Pace;
    use flotilla_topology::ids::{Identity, Role};

    /// Refuses as the first release refuses a request that it does not know.
    struct OlderPd;

    impl Service for OlderPd {
        fn call(&self, _: &Identity, _: u16, _: Bytes, reply: ReplyTo) {
            let message = "not a request that this PD knows";
            reply.send(Err(RpcRefused::new(RpcRefused::FIRST_FREE + 1, message)));
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_older_pd_lets_a_copied_directory_run_but_not_a_lost_replica() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config { memory: Some(128 << 20), ..Config::standalone(dir.path().into(), 0) };
        drop(stores::open(&config).unwrap());
        let copied = State { instance: Some(1), lost_below: ReplicaId(5), ..Default::default() };
        copied.save(dir.path()).unwrap();
        let integrity = Integrity::open(&config, false).unwrap();
        assert!(!integrity.admits(ReplicaId(5)));

        let authority = Authority::create("test", 1).unwrap();
        let (pd_tls, all) = (tls(&authority, Role::Pd, "pd"), |_: &Identity| true);
        let pd = Server::bind("127.0.0.1:0", &pd_tls, all, Arc::new(OlderPd)).await.unwrap();
        let client =
            PdClient::new(vec![pd.local_addr().to_string()], tls(&authority, Role::Node, "n1"));
        let (runtime, workers) = (tokio::runtime::Handle::current(), Workers::current());
        let routes = RoutingTable::new(
            "n1".into(),
            "dc".into(),
            config.cluster,
            None,
            runtime,
            workers,
            Pace::new(0),
        );
        let stop = CancellationToken::new();
        integrity.clone().report_to((client, true), routes, stop.clone()).await;
        assert!(integrity.admits(ReplicaId(5)) && !integrity.admits(ReplicaId(4)));
        let unchecked = State::load(dir.path()).unwrap().unchecked.unwrap();
        assert!(!unchecked.copied && !unchecked.doubtful, "an upgraded PD has nothing to doubt");
        stop.cancel();
        pd.shutdown().await;
    }
}

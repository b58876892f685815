//! Simulated nodes and syncers. They speak PD's protocol, and obey its map at once.
//!
//! Each fetches every map, but only one client decodes them, for all.

use anyhow::{Result, bail};
use bytes::Bytes;
use flotilla_net::pd_client::{PdClient, PdError};
use flotilla_net::tls::issue::Authority;
use flotilla_net::transport::{Class, kinds};
use flotilla_topology::api::{
    Call, ClusterMap, GroupInfo, GroupLoad, GroupSafeTime, LinkState, LinkStatus, LinkTraffic,
    LogLag, NodeAddresses, NodeInfo, NodeLoad, NodeReport, PdRequest, PdResponse, ReplicaStatus,
    SyncerInfo,
};
use flotilla_topology::ids::{ClusterId, GroupId, Identity, LogId, Role};
use parking_lot::Mutex;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

pub(super) const CLUSTER: ClusterId = ClusterId(1);
pub(super) const DATACENTER: &str = "dc1";
/// The intervals of the real members.
const NODE_HEARTBEAT: Duration = Duration::from_secs(1);
const SYNCER_HEARTBEAT: Duration = Duration::from_millis(250);
const BEATS_PER_LINK_REPORT: u32 = 4;
/// Longer than PD holds a watch.
const WATCH_DEADLINE: Duration = Duration::from_secs(25);
const GROUP_BYTES: u64 = 10 << 30;

/// What all members share.
pub(super) struct Members {
    pub(super) authority: Authority,
    pub(super) pd: String,
    pub(super) map: watch::Receiver<Option<Arc<ClusterMap>>>,
    /// How long each heartbeat has taken, in milliseconds.
    pub(super) heartbeats_ms: Mutex<Vec<f64>>,
    /// The nodes that run.
    pub(super) running: Mutex<BTreeSet<String>>,
    /// Each group's leader and its term.
    pub(super) leaders: Mutex<BTreeMap<GroupId, (String, u64)>>,
}

impl Members {
    fn client(&self, role: Role, name: &str) -> Result<PdClient> {
        let tls = self.authority.tls(Identity { cluster: CLUSTER, role, name: name.to_owned() })?;
        Ok(PdClient::new(vec![self.pd.clone()], tls).with_own_process_id())
    }

    async fn beat(&self, pd: &PdClient, heartbeat: PdRequest) -> Result<()> {
        let began = Instant::now();
        pd.call(heartbeat).await?;
        self.heartbeats_ms.lock().push(began.elapsed().as_secs_f64() * 1e3);
        Ok(())
    }

    /// Runs a node until the future is dropped.
    pub(super) async fn node(self: Arc<Self>, name: String) -> Result<()> {
        let address = |port: u16| format!("{name}.invalid:{port}");
        let addresses = NodeAddresses {
            resp: address(6379),
            cluster_resp: address(6380),
            rpc: address(7500),
            http: address(7501),
        };
        let (datacenter, advertise) = (DATACENTER.to_owned(), BTreeMap::new());
        let node = NodeInfo { name: name.clone(), datacenter, addresses, advertise, alive: true };
        let pd = self.client(Role::Node, &name)?;
        pd.call(PdRequest::RegisterNode { node, directory: rand::random() }).await?;
        self.running.lock().insert(name.clone());
        let beats = async {
            sleep(NODE_HEARTBEAT.mul_f64(rand::random())).await;
            let mut ticks = interval(NODE_HEARTBEAT);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                let Some(map) = self.map.borrow().clone() else { continue };
                let (heartbeat, load) = self.node_heartbeat(&map, &name);
                pd.report_load(Some(load));
                self.beat(&pd, heartbeat).await?;
            }
        };
        tokio::select! {
            ended = beats => ended,
            ended = fetch_maps(&pd) => ended,
        }
    }

    /// The preferred leader if it runs, or else another replica.
    fn leader(&self, group: &GroupInfo) -> (String, u64) {
        let running = self.running.lock();
        let mut nodes =
            [&group.preferred_leader].into_iter().chain(group.replicas.iter().map(|it| &it.node));
        let mut leaders = self.leaders.lock();
        let leader = leaders.entry(group.id).or_default();
        if let Some(node) =
            nodes.find(|node| running.contains(*node)).filter(|node| **node != leader.0)
        {
            *leader = (node.clone(), leader.1 + 1);
        }
        leader.clone()
    }

    fn node_heartbeat(&self, map: &ClusterMap, name: &str) -> (PdRequest, NodeLoad) {
        let mut report = NodeReport { map_epoch: map.epoch, ..NodeReport::default() };
        let (mut replicas, mut load, now_ms) = (
            Vec::new(),
            NodeLoad::default(),
            UNIX_EPOCH.elapsed().ok().map(|it| it.as_millis() as u64),
        );
        for info in &map.groups {
            let Some(own) = info.replicas.iter().find(|it| it.node == name) else { continue };
            let ((leader, term), group) = (self.leader(info), info.id);
            let (leads, applied) = (leader == name, LogId { term, index: 1000 });
            let voters = info.replicas.iter().map(|it| it.id).filter(|_| leads).collect();
            replicas.push(ReplicaStatus {
                group,
                replica: own.id,
                term,
                leads,
                applied,
                outrun: Vec::new(),
                voters,
            });
            load.groups.push(GroupLoad::new(group, GROUP_BYTES, 1000));
            for peer in map.peers.iter().map(|peer| peer.id) {
                report.safe_times.push(GroupSafeTime {
                    group,
                    peer,
                    received_ms: now_ms,
                    delivered_ms: now_ms,
                });
                report.lags.extend(leads.then_some(LogLag {
                    group,
                    peer,
                    seconds: 0.03,
                    index: 999,
                    entries: 1,
                }));
            }
        }
        (PdRequest::NodeHeartbeat { name: name.to_owned(), replicas, report: Some(report) }, load)
    }

    /// Runs a syncer until the future is dropped.
    pub(super) async fn syncer(self: Arc<Self>, name: String) -> Result<()> {
        let [rpc, link, http] = [7600, 7601, 7602].map(|port| format!("{name}.invalid:{port}"));
        let datacenter = DATACENTER.to_owned();
        let syncer = SyncerInfo { name: name.clone(), datacenter, rpc, link, http, alive: true };
        let pd = self.client(Role::Syncer, &name)?;
        pd.call(PdRequest::RegisterSyncer { syncer }).await?;
        let beats = async {
            let mut ticks = interval(SYNCER_HEARTBEAT);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            for beat in 0u32.. {
                ticks.tick().await;
                let map = self.map.borrow().clone().filter(|_| beat % BEATS_PER_LINK_REPORT == 0);
                let links = map.map(|map| links(&map, &name));
                self.beat(
                    &pd,
                    PdRequest::SyncerHeartbeat { name: name.clone(), links, views: Vec::new() },
                )
                .await?;
            }
            Ok(())
        };
        tokio::try_join!(beats, follow_assignments(&pd, &name), fetch_maps(&pd)).map(drop)
    }
}

fn links(map: &ClusterMap, syncer: &str) -> Vec<LinkStatus> {
    let held =
        map.groups.iter().filter(|group| group.learners.iter().any(|it| it.syncer == syncer));
    let each = held.flat_map(|group| {
        map.peers.iter().map(|peer| LinkStatus {
            lag_seconds: 0.03,
            lag_p50_seconds: Some(0.031),
            lag_p99_seconds: Some(0.045),
            traffic: Some(LinkTraffic {
                writes_per_second: 1000.0,
                bytes_per_second: 1e5,
                stages: None,
            }),
            cursor: LogId { term: 1, index: 999 },
            merged: Some(peer.merge_epoch),
            floor_age_seconds: Some(0.5),
            clock_offset_ms: Some(1),
            ..LinkStatus::new(group.id, peer.id, LinkState::Live)
        })
    });
    each.collect()
}

/// Reports each new assignment as ready.
async fn follow_assignments(pd: &PdClient, name: &str) -> Result<()> {
    let (mut known, mut reported, mut reports) = (0, BTreeSet::new(), JoinSet::new());
    loop {
        let watch = PdRequest::WatchAssignments { name: name.to_owned(), version: known };
        let PdResponse::Assignments { version, groups } = pd.call(watch).await? else {
            bail!("PD has not answered {name} with its assignments");
        };
        known = version;
        for new in groups.into_iter().filter(|it| reported.insert(it.learner)) {
            let (pd, name) = (pd.clone(), name.to_owned());
            let ready = PdRequest::LearnerReady { name, group: new.group, learner: new.learner };
            // A refusal means that the assignment has ended.
            reports.spawn(async move {
                while let Err(PdError::Unavailable(_)) = pd.call(ready.clone()).await {}
            });
        }
        while reports.try_join_next().is_some() {}
    }
}

/// Watches the map as a member does, but reads only its revision.
async fn fetch_maps(pd: &PdClient) -> Result<()> {
    #[derive(Deserialize)]
    struct Answer {
        map: Revision,
    }
    #[derive(Deserialize)]
    struct Revision {
        revision: u64,
    }
    let (connection, mut revision) = (pd.connections().swap_remove(0), 0);
    loop {
        let watch = Bytes::from(serde_json::to_vec(&Call::new(PdRequest::WatchMap { revision }))?);
        let answer = connection.call(Class::Bulk, kinds::PD_CALL, watch, WATCH_DEADLINE).await?;
        revision = serde_json::from_slice::<Answer>(&answer)?.map.revision;
    }
}

//! Reconciles this node's groups with the partition map: starts assigned groups, sets the initial
//! membership of new groups, has leaders add and remove members and transfer leadership to the
//! preferred leader, and drops deleted groups.
//!
//! The loop always works from the latest map, so any step may fail and be retried.

mod damaged;
mod dropped;
mod format;
mod join;
mod members;
mod recovery;

#[cfg(test)]
mod tests;

use crate::config::Config;
use crate::process::embedding::Exit;
use crate::process::integrity::Integrity;
use crate::router::RoutingTable;
use flotilla_base::backoff::Backoff;
use flotilla_base::ticks::next_tick;
use flotilla_engine::rocks::Engine;
use flotilla_group::context::GroupContext;
use flotilla_group::messages::exec::encode_barriers_request;
use flotilla_group::replica::transfer::decode_applied;
use flotilla_group::replica::{Group, Machine};
use flotilla_net::http::Health;
use flotilla_net::transport::{Class, kinds};
use flotilla_raft::log::LogStore;
use flotilla_raft::{
    ChangeError, Member, Membership, RaftGroup, RaftGroups, RaftStatus, Settings, Start,
};
use flotilla_topology::api::{
    ClusterMap, GroupInfo, Outrun, ReplicaInfo, ReplicaStatus, Transfer, TransferKind,
};
use flotilla_topology::ids::{ClusterId, Epoch, GroupId, Origin, ReplicaId, Role};
use flotilla_topology::policy::DiskLevel;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

pub use join::join;

/// How often the local groups are reconciled with the map.
const KEEP_INTERVAL: Duration = Duration::from_millis(250);
/// While the map is unchanged, parked (quiesced) groups are reconciled only once in this many
/// rounds: there may be thousands.
const PARKED_ROUNDS: u32 = 8;
/// How long a replica leads before it transfers leadership to the preferred leader, and the minimum
/// interval between attempts for one group.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(3);
/// Remote writes whose HLC timestamps are further ahead of the local clock are held back.
const MAX_SKEW_MS: u64 = 500;
/// Timeout for the target of a leadership transfer to report its applied index.
const APPLIED_DEADLINE: Duration = Duration::from_millis(500);
/// The target of a leadership transfer must reach the leader's applied index within this time.
const APPLY_LAG_MAX: Duration = Duration::from_millis(100);
/// How long a stopping node tries to transfer its leaderships.
const HAND_OVER_MAX: Duration = Duration::from_secs(2);

/// Hosts this node's Raft groups and reconciles them with the map.
pub struct GroupKeeper {
    /// The routing state, including the map.
    pub routes: Arc<RoutingTable>,
    /// The data store.
    pub engine: Arc<Engine>,
    /// The Raft log store.
    pub logs: Arc<LogStore>,
    /// Decides which replicas may run on the stores. Without it all may.
    pub integrity: OnceLock<Arc<Integrity>>,
    /// What the node observes about its own health.
    pub monitor: super::report::Monitor,
    /// Terminates the node after a fatal error.
    pub(super) exit: Exit,
    pub(super) raft: RaftGroups,
    /// The replicas and peers that writes outrun, as of the last maintenance.
    pub(super) outrun_receivers: parking_lot::Mutex<Vec<Outrun>>,
    /// For each group, an index that few bytes of log followed at the last maintenance.
    pub(super) recent_indexes: parking_lot::Mutex<BTreeMap<GroupId, u64>>,
    /// What the fences in the map leave out.
    pub(super) fence_scope: parking_lot::Mutex<super::mesh::FenceScope>,
    raft_runtime: Handle,
    settings: Settings,
    transfers: parking_lot::Mutex<BTreeMap<GroupId, Instant>>,
    /// The epoch and next group id of the map that the stores were last checked against for
    /// leftovers.
    swept: parking_lot::Mutex<Option<(Epoch, GroupId)>>,
    /// Groups assigned to this node whose last attempt to start failed.
    not_started: parking_lot::Mutex<BTreeSet<GroupId>>,
    /// The id of this node's data directory; unset on a standalone node.
    directory: OnceLock<u64>,
    /// The epoch of the map that is being reconciled. The work on older ones is over.
    map_epoch: AtomicU64,
    /// Set during a graceful shutdown, when a stopped group is not a fatal error.
    stopping: AtomicBool,
    format: tokio::sync::Mutex<Option<format::DirectoryFormat>>,
    newer_map: recovery::NewerMap,
}

/// The progress of the snapshots that a group's leader is sending.
pub(super) fn snapshots(group: &Group) -> Vec<Transfer> {
    if !group.leads() {
        return Vec::new();
    }
    let status = group.raft.status();
    let transfers = group.raft.snapshots(&status).into_iter().filter_map(|(to, progress)| {
        let member = status.membership.members.get(&to).filter(|it| it.role == Role::Node)?;
        progress.advanced?; // the receiver has not answered, as a wiped replica never does
        let transfer =
            Transfer::new(TransferKind::Snapshot, group.context.group, member.name.clone());
        Some(transfer.at(progress.done_bytes, progress.total_bytes, progress.started.elapsed()))
    });
    transfers.collect()
}

impl GroupKeeper {
    /// A keeper that hosts no groups yet.
    pub fn new(
        config: &Config,
        routes: Arc<RoutingTable>,
        raft: RaftGroups,
        engine: Arc<Engine>,
        logs: Arc<LogStore>,
        raft_runtime: Handle,
    ) -> Arc<GroupKeeper> {
        let settings = Settings {
            park_after_ms: config.raft.park_after_ms,
            snapshot_bytes_per_s: config.raft.snapshot_bytes_per_second,
            ..Settings::for_rtt(config.raft.rtt_ms)
        };
        Arc::new(GroupKeeper {
            routes,
            engine,
            logs,
            integrity: OnceLock::new(),
            monitor: Default::default(),
            exit: Exit::default(),
            raft,
            raft_runtime,
            settings,
            transfers: Default::default(),
            outrun_receivers: Default::default(),
            recent_indexes: Default::default(),
            swept: Default::default(),
            not_started: Default::default(),
            directory: OnceLock::new(),
            map_epoch: AtomicU64::new(0),
            stopping: AtomicBool::new(false),
            format: Default::default(),
            fence_scope: Default::default(),
            newer_map: Default::default(),
        })
    }

    /// Reconciles the local groups with the map until `stop`.
    pub async fn keep(self: Arc<Self>, stop: CancellationToken) {
        let mut last = Weak::new();
        // The positions in `last` of the groups with a replica on this node.
        let mut local: Vec<usize> = Vec::new();
        let mut pause = tokio::time::sleep(Duration::ZERO);
        for round in (0..PARKED_ROUNDS).cycle() {
            tokio::select! {
                () = stop.cancelled() => return,
                () = pause => {}
                () = self.routes.new_learners.notified() => {}
            }
            pause = next_tick(KEEP_INTERVAL);
            if self.stop_if_damaged().await {
                return;
            }
            let Some(map) = self.routes.map() else { continue };
            if round == 0 || last.as_ptr() != Arc::as_ptr(&map) {
                last = Arc::downgrade(&map);
                let is_local = |at: &usize| self.own_replica(&map.groups[*at]).is_some();
                local = (0..map.groups.len()).filter(is_local).collect();
                self.reconcile(&map).await;
            } else {
                let is_parked = |id| self.routes.group(id).is_some_and(|it| it.raft.is_parked());
                let local = local.iter().map(|at| &map.groups[*at]);
                let awake = local.filter(|info| !is_parked(info.id)).collect();
                self.reconcile_groups(&map, awake).await;
            }
        }
    }

    async fn reconcile(&self, map: &ClusterMap) {
        self.map_epoch.store(map.epoch.0, Ordering::SeqCst);
        self.follow_incarnation(map).await;
        self.follow_level().await;
        self.reconcile_groups(map, map.groups.iter().collect()).await;
        self.drop_gone(map).await;
    }

    /// The replica of a group that the map places on this node. If it lists several, the newest has
    /// replaced the others, which must never run again.
    fn own_replica<'a>(&self, info: &'a GroupInfo) -> Option<&'a ReplicaInfo> {
        let all = info.replicas.iter().chain(&info.former);
        all.filter(|replica| replica.node == self.routes.node).max_by_key(|replica| replica.id)
    }

    /// Starts and stops the replicas of `groups` according to the map, and has leaders adjust
    /// membership and leadership.
    async fn reconcile_groups(&self, map: &ClusterMap, groups: Vec<&GroupInfo>) {
        self.stop_for_recovery(map).await;
        let (mut led, mut not_started) = (Vec::new(), BTreeSet::new());
        for info in groups {
            let (running, mine) = (self.routes.group(info.id), self.own_replica(info));
            if let Some(group) = &running
                && mine.is_none_or(|mine| mine.id > group.replica)
            {
                // The replica was replaced. Its data is dropped once it is no longer a member.
                tracing::info!(
                    group = %info.id, replica = %group.replica,
                    "stopping a replica that was replaced"
                );
                self.end_group(group).await;
                continue;
            }
            match (mine, running) {
                (Some(replica), None) if self.newer_map.lacks(map.epoch, replica.id) => {}
                (Some(replica), None) if self.admits(replica.id) && self.owns(map, replica) => {
                    if let Err(error) = self.start_group(map, info, replica).await {
                        tracing::error!(group = %info.id, %error, "cannot start the group");
                        not_started.insert(info.id);
                    }
                }
                (Some(_), Some(group)) if group.is_stopped() => self.give_up(&group).await,
                (Some(_), Some(group)) if group.leads() => led.push((info, group)),
                // Reset the timer, so that a new leader waits a full interval before a transfer:
                // the preferred node may have just transferred leadership here in order to shut
                // down.
                _ => {
                    self.transfers.lock().remove(&info.id);
                }
            }
        }
        *self.not_started.lock() = not_started;
        // Run concurrently: a group without a quorum is slow to respond, and many groups may have
        // lost theirs together.
        let all: Vec<_> = led.iter().map(|(info, group)| self.lead(map, info, group)).collect();
        futures::future::join_all(all).await;
    }

    /// Whether a replica on this node belongs to this data directory. In another one it would have
    /// lost its log and could vote twice.
    fn owns(&self, map: &ClusterMap, replica: &ReplicaInfo) -> bool {
        let directories = map.directories.get(&replica.node).zip(self.directory.get());
        directories.is_none_or(|(known, own)| known == own) && !map.placement.is_lost(replica)
    }

    /// See [`NodeReport::map_epoch`](flotilla_topology::api::NodeReport::map_epoch).
    pub fn map_epoch(&self) -> Epoch {
        Epoch(self.map_epoch.load(Ordering::SeqCst))
    }

    async fn start_group(
        &self,
        map: &ClusterMap,
        info: &GroupInfo,
        replica: &ReplicaInfo,
    ) -> anyhow::Result<()> {
        let born_synced = map.owner_of(info).is_some_and(|namespace| namespace.born_synced());
        let origin = Origin { cluster: map.cluster, incarnation: map.incarnation };
        if self.engine.group(info.id)?.is_some_and(|meta| meta.replica < replica.id) {
            // Replica ids only increase, so the stored replica was replaced. Its successor starts
            // empty.
            self.drop_stored(info.id).await?;
        }
        let integrity = self.integrity.get();
        if !integrity.map_or(Ok(true), |integrity| integrity.verify(info.id))? {
            return Ok(());
        }
        let (machine, applied) = Machine::open(&self.engine, info.id, replica.id, origin)?;
        let machine = machine.with_checkpoints(self.routes.backups.checkpoints.get().cloned());
        self.force_if_ordered(map, info.id, replica.id, &machine).await?;
        let feed = machine.feed();
        let start = Start {
            group: info.id,
            me: replica.id,
            settings: self.settings.clone(),
            network: self.routes.clone(),
            runtime: self.raft_runtime.clone(),
        };
        let log = self.logs.group(info.id)?;
        let (raft, completions) = RaftGroup::start(start, log, Box::new(machine)).await?;
        self.raft.insert(raft.clone());
        let context = Arc::new(GroupContext {
            group: info.id,
            slots: info.slots,
            born_synced,
            origin,
            max_skew_ms: MAX_SKEW_MS,
        });
        let (engine, clocks) = (self.engine.clone(), self.routes.clone());
        let (raft, workers) = ((raft, completions), &self.routes.workers);
        let context = (context, self.routes.policy(map, info.namespace));
        let group = Group::start_under(context, engine, replica.id, raft, applied, clocks, workers);
        group.set_home(map.home_of(info.namespace));
        if let Some(namespace) = map.owner_of(info) {
            group.namespace.get_or_init(|| namespace.spec.name.clone());
            let space = self.routes.hub.space(crate::server::space_of(namespace));
            group.attach_feed(feed, space.clone(), space.readers.clone());
        }
        // The child of a split must know its role before it can lead.
        self.routes.update_policy_of(&group);
        let may_initialize = integrity.is_none_or(|it| it.may_initialize(info, replica.id));
        if may_initialize
            && group.is_unborn()
            && info.birth.iter().any(|born| born.id == replica.id)
        {
            group.raft.initialize(&birth(info)).await?;
        }
        self.routes.add_group(group);
        tracing::info!(group = %info.id, replica = %replica.id, slots = %info.slots, "group started");
        Ok(())
    }

    /// Stops the groups of an earlier incarnation, so that they are started again. A group tags
    /// every write with the incarnation that it started with.
    async fn follow_incarnation(&self, map: &ClusterMap) {
        let mut former = self.routes.groups();
        former.retain(|group| group.context.origin.incarnation < map.incarnation);
        if !former.is_empty() && !self.stopping.load(Ordering::SeqCst) {
            let incarnation = map.incarnation;
            tracing::warn!(%incarnation, "the cluster's incarnation was raised: reopening all groups");
            futures::future::join_all(former.iter().map(|group| self.end_group(group))).await;
        }
    }

    /// Exits because a group has stopped itself, which it does when it cannot write its log or
    /// apply an entry. Running on without the group would hide the failure, whereas a restart by
    /// the supervisor retries it.
    async fn give_up(&self, group: &Group) {
        if !self.stopping.load(Ordering::SeqCst) && self.damage().is_none() {
            let id = group.context.group;
            tracing::error!(
                group = %id,
                "the group stopped after a fatal error (see above): the node is exiting"
            );
            self.exit.now(format!("group {id} stopped after a fatal error")).await;
        }
    }

    async fn lead(&self, map: &ClusterMap, info: &GroupInfo, group: &Group) {
        if group.raft.has_quorum()
            && let Err(error) = self.set_members(map, info, group).await
        {
            tracing::debug!(group = %info.id, %error, "membership not changed yet");
        }
        let is_leaving = info.replicas.iter().all(|replica| replica.id != group.replica);
        let own_disk = self.routes.disk_level(&self.routes.node);
        let lacks_room = own_disk >= DiskLevel::BelowHalf;
        if info.preferred_leader == self.routes.node && !is_leaving && !lacks_room {
            return;
        }
        let status = group.raft.status();
        let with_room = lacks_room.then(|| self.voter_with_room(info, &status)).flatten();
        let is_urgent = is_leaving || with_room.is_some();
        // A leader cannot stop appending, so leadership does not move to a fuller disk.
        let fits = |it: &&ReplicaInfo| {
            is_leaving || self.routes.disk_level(&it.node) <= own_disk.max(DiskLevel::BelowReserve)
        };
        let next = || members::next_leader(map, info, &status, group.replica).filter(fits);
        let Some(preferred) = with_room.or_else(next) else { return };
        {
            let mut transfers = self.transfers.lock();
            let last = transfers.entry(info.id).or_insert_with(Instant::now);
            // A leader whose transfer has begun but not completed accepts no writes, so retry at
            // once.
            let stuck = group.raft.has_handed_over(group.term());
            let interval = if is_urgent { KEEP_INTERVAL } else { TRANSFER_INTERVAL };
            // A transfer would risk more elections, or start a rebuild over.
            let stays = || group.raft.elections_back_off() || self.is_rebuilding(map, group);
            if (last.elapsed() < interval || (!is_urgent && stays())) && !stuck {
                return;
            }
            *last = Instant::now();
        }
        if let Err(error) = self.hand_over_to(group, preferred.id, &preferred.node).await {
            tracing::debug!(group = %info.id, %error, "leadership not transferred yet");
        }
    }

    /// The best successor for a leader that is below half of its disk reserve, if any is not.
    fn voter_with_room<'a>(
        &self,
        info: &'a GroupInfo,
        status: &RaftStatus,
    ) -> Option<&'a ReplicaInfo> {
        let disks = self.routes.disks();
        let able = info.replicas.iter().filter_map(|replica| {
            let disk = disks.others.get(&replica.node).filter(|it| it.counts_in(info.id))?;
            (disk.level < DiskLevel::BelowHalf && status.membership.is_voter(replica.id))
                .then_some((replica, disk.level))
        });
        let is_preferred = |replica: &ReplicaInfo| replica.node == info.preferred_leader;
        let best = able.min_by_key(|(replica, level)| (*level, !is_preferred(replica)));
        best.map(|(replica, _)| replica)
    }

    /// Transfers a group's leadership to the replica `to` on `node`, provided that it catches up
    /// within [`APPLY_LAG_MAX`]: a new leader serves no requests until it has applied its whole
    /// log.
    async fn hand_over_to(
        &self,
        group: &Group,
        to: ReplicaId,
        node: &str,
    ) -> Result<(), ChangeError> {
        let (goal, start) = (group.applied().log_id.index, Instant::now());
        group.raft.hasten(node, goal);
        let mut backoff = Backoff::new(APPLY_LAG_MAX / 100, APPLY_LAG_MAX / 10);
        loop {
            let applied = self.applied_by(group.context.group, node).await?;
            if applied >= goal {
                return group.hand_over(to, applied).await;
            }
            if start.elapsed() >= APPLY_LAG_MAX {
                let line = format!("node {node} has applied {applied} of {goal} entries");
                return Err(ChangeError::Refused(line));
            }
            // The first request often overtakes the commit index, which is then only moments away.
            tokio::time::sleep(backoff.next_pause()).await;
        }
    }

    /// Asks `node` for its applied index in `group`.
    async fn applied_by(&self, group: GroupId, node: &str) -> Result<u64, ChangeError> {
        let silent =
            || ChangeError::Refused(format!("node {node} did not report its applied index"));
        let client = self.routes.client(Role::Node, node).ok_or_else(silent)?;
        let payload = encode_barriers_request(&[group]);
        let asked = client.call(Class::Forward, kinds::APPLIED, payload, APPLIED_DEADLINE);
        let answer = asked.await.map_err(|_| silent())?;
        let applied = decode_applied(&answer).ok().and_then(|applied| applied.first().copied());
        applied.ok_or_else(silent)
    }

    /// The status of each local replica, for the heartbeat to PD.
    pub fn statuses(&self) -> Vec<ReplicaStatus> {
        let groups = self.routes.groups();
        let status = |group: &Arc<Group>| {
            let leads = group.leads();
            let outrun = if leads { self.outrun(group) } else { Vec::new() };
            ReplicaStatus {
                outrun,
                voters: if leads { members::voters(&group.raft.status()) } else { Vec::new() },
                group: group.context.group,
                replica: group.replica,
                term: group.term(),
                leads,
                applied: group.applied().log_id,
            }
        };
        groups.iter().map(status).collect()
    }

    /// The live peers whose acknowledged position is behind the retained log.
    fn outrun(&self, group: &Group) -> Vec<ClusterId> {
        let Some(map) = self.routes.map().filter(|_| self.routes.is_syncing(group)) else {
            return Vec::new();
        };
        let positions = group
            .acknowledged(map.peers.iter().filter(|peer| peer.counts()))
            .unwrap_or_else(|error| {
                tracing::error!(
                    group = %group.context.group, %error,
                    "cannot read the links' acknowledged positions"
                );
                Vec::new()
            });
        let start = group.raft.purged().index;
        positions.into_iter().filter(|(_, at)| *at < start).map(|(peer, _)| peer).collect()
    }

    /// The node is healthy if it has a map, and no group has failed to start or stopped itself.
    pub fn health(&self) -> Health {
        let groups = self.routes.groups();
        let stopped: Vec<GroupId> =
            groups.iter().filter(|group| group.is_stopped()).map(|g| g.context.group).collect();
        let leaderless = self.monitor.leaderless(&self.routes).len();
        let map = self.routes.map();
        let not_started = self.not_started.lock().clone();
        let ok = map.is_some() && stopped.is_empty() && not_started.is_empty();
        let details = serde_json::json!({
            "node": self.routes.node,
            "epoch": map.map(|map| map.epoch),
            "groups": groups.len(),
            "groups_led": groups.iter().filter(|group| group.leads()).count(),
            "groups_without_leader": leaderless,
            "groups_stopped": stopped,
            "groups_not_started": not_started,
            "transfers": groups.iter().flat_map(|group| snapshots(group)).collect::<Vec<_>>(),
            "outrun": *self.outrun_receivers.lock(),
        });
        Health::new(ok, details)
    }

    /// Tries to transfer all leaderships to other voters, for up to [`HAND_OVER_MAX`].
    pub async fn hand_over(&self) {
        let deadline = Instant::now() + HAND_OVER_MAX;
        while Instant::now() < deadline {
            let mut led = self.routes.groups();
            led.retain(|group| group.leads() && self.routes.reaches_majority(group));
            let hand_over = |group: &Arc<Group>| {
                let (group, status) = (group.clone(), group.raft.status());
                let votes = |id| id != group.replica && status.membership.is_voter(id);
                let mut others: Vec<_> =
                    status.replication.iter().filter(|(id, _)| votes(**id)).collect();
                others.sort_by_key(|(_, at)| std::cmp::Reverse(at.index));
                let name = |id| status.membership.members.get(id).map(|member| &member.name);
                let others: Vec<(ReplicaId, String)> = others
                    .into_iter()
                    .filter_map(|(id, _)| Some((*id, name(id)?.clone())))
                    .collect();
                let any = !others.is_empty();
                any.then_some(async move {
                    for (to, node) in others {
                        if self.hand_over_to(&group, to, &node).await.is_ok() {
                            return;
                        }
                    }
                })
            };
            let all: Vec<_> = led.iter().filter_map(hand_over).collect();
            if all.is_empty() {
                return;
            }
            // Transfers to lagging voters fail, and are retried in the next round.
            let _ = futures::future::join_all(all).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Stops all groups and makes what they applied durable.
    pub async fn stop(&self) {
        self.stopping.store(true, Ordering::SeqCst);
        for group in self.routes.groups() {
            // Unregister first, or each message still sent to the group would cause an error in the
            // log.
            self.raft.remove(group.context.group);
            group.raft.shutdown().await;
        }
        let engine = self.engine.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || engine.flush()).await {
            tracing::error!(
                %error,
                "flush at shutdown failed: the log will be replayed at the next start"
            );
        }
    }
}

fn birth(info: &GroupInfo) -> Membership {
    let members = info.birth.iter().map(|r| (r.id, Member::node(r.node.clone()))).collect();
    Membership::of_voters(members)
}

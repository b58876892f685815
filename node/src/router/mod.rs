//! Routes a connection's commands to groups and collects the replies.
//!
//! The router knows the partition map, the local groups and the other nodes. It splits a batch of
//! commands by group, executes the groups in parallel with sequential requests within each, and
//! reassembles the replies in command order.
//!
//! Invariants:
//! * Commands of one batch and one group are evaluated in order. Commands after a rejected one are
//!   also rejected, and retried after it.
//! * Every reply from a group passes `BatchLimits::admit` before anything else is awaited.
//! * A blocked client that a batch wakes sees the batch's earlier writes to other groups
//!   (`scatter::Plan`).
//! * Only commands that were definitely not applied are retried, for up to [`RETRY_DEADLINE`].
//! * A multi-key command that spans groups is split if its table entry allows it: each part is
//!   atomic, the whole is not. Any other is rejected with an error that gives the remedy.
//! * A transaction executes in a single group, or is rejected with an error that gives the remedy.
//!   Consecutive transactions of a group share a request; see `series`.
//! * A blocking command is re-executed as often as needed; see `wait`.
//! * The writes of a forwarding port follow the home of their namespace; see `forwarding`.
//! * Commands that a split of their namespace interrupts are planned again; see `replan`.
//!
//! A request waits for a large write for up to an hour. A node without a replica of
//! the group starts at the leader in the map, and retries at other replicas.

mod barrier;
mod claims;
mod commands;
mod condition;
mod definition_waits;
mod directory;
mod exec;
mod failures;
mod feed;
pub(crate) mod forwarding;
mod full_disks;
mod gates;
mod leaders;
mod leases;
mod lock_polls;
mod mixed_slots;
mod peer_nodes;
mod policies;
pub(crate) mod probe;
mod provisional;
mod replan;
mod replica_reads;
mod retry;
mod routes;
mod scatter;
mod series;
pub(crate) mod split_gates;
#[cfg(test)]
mod tests;
mod transact;
mod wait;
mod write_batching;

pub(crate) use commands::marks::arrival_requests;
pub(crate) use directory::has_working_leader;
pub use feed::accept as accept_poll;
pub(crate) use full_disks::DiskState;
pub use leaders::FORWARD_DEADLINE;
#[cfg(feature = "lab")]
#[doc(hidden)]
pub use probe::fuzz_target;
pub(crate) use replica_reads::ReplicaReads;
/// The name in release 0.1.0.
#[doc(hidden)]
pub use routes::RoutingTable as Places;
pub use routes::{RoutingTable, Target};
pub(crate) use scatter::group_of;
pub use wait::POLLS_FORWARDED_MAX;

use crate::config::Config;
use crate::router::barrier::Barriers;
use crate::router::leaders::Leaders;
use crate::router::scatter::{Part, Plan, Work};
use crate::router::transact::{Replying, no_map};
use crate::router::write_batching::WriteBatcher;
use crate::server::discovery::{Directory, Writability};
use crate::server::{
    Backend, BatchLimits, BlockedClient, Budget, ClientPort, Deadline, Executed, SessionView,
};
use crate::server::{SCRIPT_TIME_LIMIT_NAMES, Space, space_of};
use bytes::Bytes;
use flotilla_eval::admission;
use flotilla_group::messages::forwarding::Step;
use flotilla_group::messages::marks::Peers;
use flotilla_group::messages::token::Token;
use flotilla_group::messages::transaction::{Transaction, Watch};
use flotilla_group::replica::provisional::Release;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::{ClusterMap, NamespaceInfo};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{ClusterId, GroupId, NamespaceId};
use flotilla_topology::policy::DiskLevel;
use flotilla_topology::policy::DiskRoom;
use flotilla_topology::routing::Routing;
use futures::future::{BoxFuture, join_all};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// How long commands that were not applied are retried before the client gets an error.
pub const RETRY_DEADLINE: Duration = Duration::from_secs(5);
/// First pause between two attempts; it doubles up to [`RETRY_PAUSE_MAX`].
pub const RETRY_PAUSE_MIN: Duration = Duration::from_millis(2);
/// Longest pause between two attempts: an election takes a few of these.
pub const RETRY_PAUSE_MAX: Duration = Duration::from_millis(50);

/// Routes and executes data commands.
pub struct Router {
    routes: Arc<RoutingTable>,
    reply_deadline: Option<Duration>,
    /// The node's configuration, as shown by CONFIG GET and INFO.
    settings: Vec<(String, String)>,
    barriers: Barriers,
    batcher: WriteBatcher<Leaders>,
    leaders: Leaders,
    /// Whether voters are in one datacenter.
    is_near: bool,
    /// Which group RANDOMKEY asks first.
    random_key_start: AtomicUsize,
    /// The number of blocked clients' polls in flight to other nodes.
    polls_forwarded: AtomicUsize,
    /// One permit for each large command that goes on after its reply deadline.
    overdue: Arc<tokio::sync::Semaphore>,
}

impl Router {
    /// A router over the groups and nodes of `routes`.
    pub fn new(routes: Arc<RoutingTable>, config: &Config) -> Arc<Router> {
        let (limits, settings) = (&config.limits, config.settings());
        routes.set_limits(limits);
        routes.update_policies(|node| node.scripts = config.scripts);
        routes.set_clients_memory(Budget::new(limits.clients_memory_max));
        let barriers = Barriers::new(routes.clone(), config.read_lease());
        let leaders = Leaders::new(routes.clone());
        let batch_wait = Duration::from_millis(config.wave_wait_ms());
        let batcher = WriteBatcher::new(leaders.clone(), routes.workers.clone(), batch_wait);
        let random_key_start = AtomicUsize::new(0);
        let polls_forwarded = AtomicUsize::new(0);
        Arc::new(Router {
            routes,
            reply_deadline: config.reply_deadline(),
            settings,
            barriers,
            batcher,
            leaders,
            is_near: config.raft.is_near(),
            random_key_start,
            polls_forwarded,
            overdue: Arc::new(tokio::sync::Semaphore::new(claims::OVERDUE_MAX)),
        })
    }

    /// Records that the disk has `free` bytes left, of which client writes may not use `reserve`.
    pub fn set_disk_free(&self, free: u64, reserve: u64) {
        self.routes.policies.free_bytes.store(free, Ordering::Relaxed);
        let level = DiskLevel::of(free, reserve);
        if self.routes.disk_level(&self.routes.node) != level {
            self.routes.update_disks(|disks| disks.own.level = level);
            tracing::warn!(
                free,
                reserve,
                ?level,
                "free disk space crossed a threshold: the limits on writes changed"
            );
        }
    }

    /// Refuses a command that the policy of the namespace does not allow.
    #[inline]
    fn admit(&self, namespace: NamespaceId, command: &Command) -> Result<(), Reply> {
        admission::admit(&self.routes.common_policy(), command)
            .or_else(|_| self.admit_in_namespace(namespace, command))
    }

    /// A namespace may allow more than the others: if it is unsynced while a peer is at a lower
    /// format level, or if only the others lack space. A standby leaves a write to the leader, which
    /// answers `-READONLY`: more space would not let it in, and clients must look for the home.
    #[cold]
    fn admit_in_namespace(&self, namespace: NamespaceId, command: &Command) -> Result<(), Reply> {
        let map = self.routes.map().ok_or_else(no_map)?;
        let space_error = || self.routes.space_error(&map, namespace);
        let mut policy = self.routes.policy(&map, namespace);
        let is_standby = map.home_of(namespace).is_some_and(|it| it.home.cluster != map.cluster);
        if is_standby && command.keys().next().is_some() {
            (policy.disk, policy.over_size_limit) = (DiskRoom::Enough, false);
        }
        admission::admit_explained(&policy, command, space_error)
    }

    fn admit_key(&self, key: &Bytes) -> Result<(), Reply> {
        admission::admit_key(&self.routes.common_policy(), key)
    }

    /// The group that owns all of a command's keys. Most batches are one such command, and need no
    /// scatter-gather. `None` also if the command is refused.
    fn sole_group(
        &self,
        map: &ClusterMap,
        session: SessionView,
        command: &Command,
    ) -> Option<GroupId> {
        if command.spans_groups() {
            return None;
        }
        self.admit(session.namespace, command).ok()?;
        scatter::place(map, session, command.keys()).ok().map(|(group, _)| group)
    }

    /// The reply deadline of a command that starts now.
    fn deadline(&self) -> Option<Deadline> {
        self.reply_deadline.map(|length| Deadline::after(Instant::now(), length))
    }

    /// Executes commands whose replies the caller accounts for itself.
    async fn run_uncharged(
        self: Arc<Self>,
        session: SessionView,
        commands: Vec<Command>,
    ) -> Vec<Reply> {
        let limits = BatchLimits::new(&commands, session.reply_bytes_max, None, self.deadline());
        self.run(session, commands, limits).await.replies
    }

    async fn run(
        self: Arc<Self>,
        session: SessionView,
        commands: Vec<Command>,
        limits: BatchLimits,
    ) -> Executed {
        let Some(map) = self.routes.map() else {
            return limits.finish(vec![no_map(); commands.len()], || commands);
        };
        commands.iter().for_each(|command| self.count_mixed(&map, session, command));
        if let [command] = &commands[..]
            && let Some(group) = self.sole_group(&map, session, command)
        {
            let mut replies =
                self.execute_parts(session, &map, group, (&commands[..], &[]), &limits).await;
            if replies.is_empty() {
                replies = self.replan(session, &commands, &limits).await;
            }
            return limits.finish(replies, || commands);
        }
        Box::pin(self.run_planned(session, map, commands, &limits)).await
    }

    /// The scatter-gather path. The caller boxes this future because it is several times larger
    /// than the caller's own, which is allocated and copied for every batch.
    async fn run_planned(
        self: Arc<Self>,
        session: SessionView,
        map: Arc<ClusterMap>,
        commands: Vec<Command>,
        limits: &BatchLimits,
    ) -> Executed {
        let mut plan = Plan::new(commands.len());
        let mut whole = Vec::new();
        for (index, command) in commands.into_iter().enumerate() {
            if let Err(reply) = self.admit(session.namespace, &command) {
                plan.answer(index, reply);
                plan.keep(index, command);
            } else if command.spans_groups() {
                whole.push((index, command));
            } else if let Err(reply) = plan.add(&map, session, index, command) {
                plan.answer(index, reply);
            }
        }
        // Whole-keyspace commands execute last. The server submits each in a batch of its own, so
        // no later command can overtake one.
        self.run_stages(session, &map, &mut plan, limits).await;
        for (index, command) in whole {
            plan.answer(index, Box::pin(self.run_spanning(session, &map, &command, limits)).await);
            plan.keep(index, command);
        }
        limits.finish(plan.replies(), || plan.into_commands())
    }

    /// Executes a command that spans groups. It starts over after a split, unless its own steps
    /// move to the new groups.
    async fn run_spanning(
        self: &Arc<Self>,
        session: SessionView,
        map: &Arc<ClusterMap>,
        command: &Command,
        limits: &BatchLimits,
    ) -> Reply {
        let mut map = map.clone();
        loop {
            let reply = self.over_shown_groups(session, &map, command, limits).await;
            match self.routes.map_to_replan(&map, &reply) {
                Some(newer) if commands::keyspace::starts_over(command) => map = newer,
                _ => return reply,
            }
        }
    }

    /// Executes the stages of a plan in order.
    async fn run_stages(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        plan: &mut Plan,
        limits: &BatchLimits,
    ) {
        if let Some(releases) = limits.releases.as_ref().filter(|_| plan.has_several_stages()) {
            releases.close(); // a takeover must not keep a stage without the ones before it
        }
        loop {
            let stage = plan.next_stage();
            if stage.is_empty() {
                return;
            }
            let answers = self.run_stage(session, map, stage, limits).await;
            let is_refusal = |reply: &Reply| reply.is_read_only() || reply.is_try_again();
            let stops = limits.stops_at_refusal && answers.iter().any(|(_, it)| is_refusal(it));
            plan.collect(answers);
            if stops {
                return plan.refuse_rest(&exec::not_reached());
            }
        }
    }

    /// Executes one stage of a plan, with its groups in parallel.
    async fn run_stage(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        mut stage: BTreeMap<(usize, GroupId), Work>,
        limits: &BatchLimits,
    ) -> Vec<(Part, Reply)> {
        if stage.len() == 1 {
            let Some(((_, group), work)) = stage.pop_first() else { return Vec::new() };
            return self.run_group(session, map, group, work.parts, limits).await;
        }
        let runs = stage
            .into_iter()
            .map(|((_, group), work)| self.run_group(session, map, group, work.parts, limits));
        join_all(runs).await.into_iter().flatten().collect()
    }

    async fn run_group(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        group: GroupId,
        parts: Vec<Part>,
        limits: &BatchLimits,
    ) -> Vec<(Part, Reply)> {
        let (parts, commands): (Vec<_>, Vec<_>) = parts.into_iter().map(Part::split).unzip();
        let mut replies =
            self.execute_parts(session, map, group, (&commands, &parts), limits).await;
        let done = replies.len();
        if done < commands.len() {
            let rest = self.replan(session, &commands[done..], limits).await;
            for (part, reply) in parts[done..].iter().zip(rest) {
                replies.push(part.within_reply_limit(reply));
            }
        }
        parts.into_iter().zip(commands).map(|(part, one)| part.join(one)).zip(replies).collect()
    }
}

impl Backend for Router {
    fn execute(
        self: Arc<Self>,
        session: SessionView,
        commands: Vec<Command>,
    ) -> BoxFuture<'static, Vec<Reply>> {
        Box::pin(self.run_uncharged(session, commands))
    }

    fn execute_within(
        self: Arc<Self>,
        session: SessionView,
        commands: Vec<Command>,
        limits: BatchLimits,
    ) -> BoxFuture<'static, Executed> {
        Box::pin(self.run(session, commands, limits))
    }

    fn clients_memory(&self) -> Option<Arc<Budget>> {
        self.routes.clients_memory()
    }

    fn reply_deadline(&self) -> Option<Duration> {
        self.reply_deadline
    }

    fn wait(
        self: Arc<Self>,
        session: SessionView,
        command: Command,
        blocked: BlockedClient,
    ) -> BoxFuture<'static, Option<Reply>> {
        Box::pin(self.wait_for(session, command, blocked, wait::Popping::Here))
    }

    fn may_queue(&self, session: SessionView, command: &Command) -> Result<(), Reply> {
        Router::may_queue(self, session, command)
    }

    fn watch(
        self: Arc<Self>,
        session: SessionView,
        keys: Vec<Bytes>,
    ) -> BoxFuture<'static, Result<Vec<Watch>, Reply>> {
        Box::pin(self.watch_keys(session, keys))
    }

    fn transact(
        self: Arc<Self>,
        session: SessionView,
        transaction: Transaction,
    ) -> BoxFuture<'static, Reply> {
        let limits = BatchLimits::of_request(self.deadline(), None);
        let executed = self.execute_transaction(session, transaction, Replying::Final, limits);
        Box::pin(async move { executed.await.map_or_else(|refused| refused, |(reply, _)| reply) })
    }

    fn transact_provisionally(
        self: Arc<Self>,
        session: SessionView,
        transaction: Transaction,
    ) -> BoxFuture<'static, (Reply, Option<Release>)> {
        let limits = BatchLimits::of_request(self.deadline(), None);
        self.transact_within(session, transaction, limits, true)
    }

    fn transact_within(
        self: Arc<Self>,
        session: SessionView,
        transaction: Transaction,
        limits: BatchLimits,
        is_provisional: bool,
    ) -> BoxFuture<'static, (Reply, Option<Release>)> {
        let replying = if is_provisional { Replying::Provisional } else { Replying::Final };
        let executed = self.execute_transaction(session, transaction, replying, limits);
        Box::pin(async move { executed.await.unwrap_or_else(|refused| (refused, None)) })
    }

    fn execute_series(
        self: Arc<Self>,
        session: SessionView,
        steps: &mut dyn Iterator<Item = Step>,
        limits: BatchLimits,
    ) -> BoxFuture<'static, Vec<Reply>> {
        match self.plan_series(session, steps) {
            Some(series) => {
                Box::pin(async move { self.run_series(session, series, &limits).await })
            }
            None => Box::pin(std::future::ready(Vec::new())),
        }
    }

    fn replicas_with_writes(
        self: Arc<Self>,
        namespaces: Vec<NamespaceId>,
    ) -> futures::stream::BoxStream<'static, usize> {
        self.count_replicas(&namespaces)
    }

    fn is_standalone(&self) -> bool {
        self.routes.is_standalone()
    }

    fn peers_with_writes(
        &self,
        namespaces: &[NamespaceId],
    ) -> Result<futures::stream::BoxStream<'static, Peers>, Reply> {
        self.routes.peers_with_writes(namespaces)
    }

    fn token(
        self: Arc<Self>,
        namespaces: Vec<NamespaceId>,
    ) -> BoxFuture<'static, Result<Token, Reply>> {
        Box::pin(async move { self.routes.token(namespaces).await })
    }

    fn await_token(
        self: Arc<Self>,
        token: Token,
        stale_reads: bool,
    ) -> BoxFuture<'static, Result<(), Reply>> {
        Box::pin(async move { self.routes.await_token(token, stale_reads).await })
    }

    fn cluster_port_has_all_keys(&self) -> bool {
        self.routes.cluster_port.has_all_keys()
    }

    fn replica_port(&self, node: &str) -> Option<u16> {
        self.routes.replica_ports.get(node)
    }

    fn refresh_replica_ports(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move { self.routes.refresh_replica_ports().await })
    }

    fn space(&self, namespace: NamespaceId) -> Result<Arc<Space>, Reply> {
        let gone = || Reply::error("TRYAGAIN the namespace is gone");
        let map = self.routes.map().ok_or_else(gone)?;
        flotilla_eval::admission::require(
            &map.policy(namespace),
            Feature::CommandsOf020,
            "pub/sub",
        )?;
        let info = map.namespace(namespace).ok_or_else(gone)?;
        Ok(self.routes.hub.space(space_of(info)))
    }

    fn spaces(&self) -> Vec<Arc<Space>> {
        self.routes.hub.spaces()
    }

    fn writability(&self, map: &ClusterMap, namespace: &NamespaceInfo) -> Writability {
        self.routes.writability(map, namespace)
    }

    fn serves_replica_reads(&self, namespace: NamespaceId) -> bool {
        self.routes.serves_replica_reads(namespace)
    }

    fn is_readable(&self, map: &ClusterMap, namespace: &NamespaceInfo, id: ClusterId) -> bool {
        self.routes.is_readable(map, namespace, id)
    }

    fn directory(&self, map: &ClusterMap, namespace: &NamespaceInfo) -> Directory {
        self.routes.directory(map, namespace)
    }

    fn follow(&self, space: Arc<Space>) {
        self.routes.workers.spawn(feed::follow(self.routes.clone(), space));
    }

    fn prepare_script(
        self: Arc<Self>,
        session: SessionView,
        command: Command,
        rights: Bytes,
    ) -> BoxFuture<'static, Result<Command, Reply>> {
        Box::pin(self.prepare(session, command, rights))
    }

    fn is_read_only_call(
        self: Arc<Self>,
        session: SessionView,
        command: Command,
    ) -> BoxFuture<'static, bool> {
        Box::pin(async move { self.has_no_writes_flag(session, command).await.unwrap_or(false) })
    }

    fn set_script_time_limit(self: Arc<Self>, ms: u64) -> BoxFuture<'static, Result<(), Reply>> {
        Box::pin(async move { self.broadcast_time_limit(ms).await })
    }

    fn search(
        self: Arc<Self>,
        session: SessionView,
        command: Command,
        rights: Bytes,
    ) -> BoxFuture<'static, Reply> {
        Box::pin(async move {
            let attempt = || self.clone().index_command(session, command.clone(), rights.clone());
            self.replanning(attempt).await.unwrap_or_else(|refused| refused)
        })
    }

    fn confirm_users(self: Arc<Self>, names: Vec<String>) -> BoxFuture<'static, Result<(), Reply>> {
        Box::pin(async move { self.await_users(names).await })
    }

    fn note_deletion(
        self: Arc<Self>,
        session: SessionView,
        command: Command,
        client: String,
    ) -> BoxFuture<'static, ()> {
        Box::pin(self.send_deletion_notes(session, command, client))
    }

    fn keyspace_events(
        self: Arc<Self>,
        session: SessionView,
        flags: Option<u16>,
    ) -> BoxFuture<'static, Result<u16, Reply>> {
        Box::pin(async move { self.replanning(|| self.clone().events(session, flags)).await })
    }

    fn namespace(&self, name: &str) -> Option<NamespaceId> {
        self.routed_namespace(name).map(|(id, _)| id)
    }

    fn routed_namespace(&self, name: &str) -> Option<(NamespaceId, Routing)> {
        let map = self.routes.map()?;
        let info = map.namespace_named(name).filter(|info| !info.is_staging())?;
        Some((info.id, info.options.routing))
    }

    fn map(&self) -> Option<Arc<ClusterMap>> {
        self.routes.map()
    }

    fn node(&self) -> &str {
        &self.routes.node
    }

    fn datacenter(&self) -> &str {
        &self.routes.datacenter
    }

    fn info(&self, section: &str) -> Vec<(String, String)> {
        let mut fields = self.routes.info(section);
        fields.extend(self.routes.hub.info(section));
        if section == "flotilla" {
            let named = |(name, value): &(String, String)| {
                (format!("config_{}", name.replace('-', "_")), value.clone())
            };
            fields
                .extend(self.settings.iter().chain([&self.routes.cluster_port.shown()]).map(named));
        }
        if section == "keyspace" {
            fields.extend(self.keyspace_info());
        }
        fields
    }

    fn settings(&self) -> Vec<(String, String)> {
        let from_cluster = [self.databases_setting(), self.routes.cluster_port.shown()];
        let ms = self.routes.script_time_limit.ms();
        let time_limit = SCRIPT_TIME_LIMIT_NAMES.map(|name| (name.to_owned(), ms.to_string()));
        self.settings.iter().cloned().chain(from_cluster).chain(time_limit).collect()
    }
}

/// The error for keys that cannot be used in one command.
pub(crate) fn cross_slot(door: ClientPort) -> Reply {
    match door {
        ClientPort::Cluster => {
            Reply::error("CROSSSLOT Keys in request don't hash to the same slot")
        }
        ClientPort::Plain => Reply::error(
            "CROSSSLOT Keys in request don't hash to the same slot: give them one {hash tag}",
        ),
    }
}

//! Starts a replica: its log, its state machine, OpenRaft and the supporting tasks.

use super::{Inner, Raft, RaftGroup};
use crate::adapter::Machine;
use crate::commit_notify::CommitNotifier;
use crate::completions::Completions;
use crate::election_timer::{Duty, ElectionTimer};
use crate::follower_lease::Grants;
use crate::force::Expelled;
use crate::leader_lease::{LEASE, LeaseAcks};
use crate::log::{AnyLog, Log};
use crate::machine::StateMachine;
use crate::network::Links;
use crate::parking::Parking;
use crate::peer::Network;
use crate::purge::Transfers;
use crate::server::space::SpaceGuard;
use crate::server::{Inbound, VoteGuard};
use crate::staleness::Freshness;
use crate::storage::{self, Storage};
use crate::types::Settings;
use crate::{config, heartbeats, status};
use flotilla_topology::ids::{GroupId, ReplicaId};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

/// A replica cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The settings contradict themselves.
    #[error("settings of group {group}: {reason}")]
    Settings {
        /// The group.
        group: GroupId,
        /// What is wrong.
        reason: String,
    },
    /// Log or state machine could not be read, or do not fit together.
    #[error("group {group} cannot start: {reason}")]
    Storage {
        /// The group.
        group: GroupId,
        /// What is wrong.
        reason: String,
    },
}

/// The parameters for starting a replica, besides its log and state machine.
pub struct Start {
    /// The group.
    pub group: GroupId,
    /// This replica's id, which identifies one period of this process's membership in the group.
    pub me: ReplicaId,
    /// Timing and limits.
    pub settings: Settings,
    /// Finds the other members.
    pub network: Arc<dyn Network>,
    /// The runtime for all Raft tasks. It must execute no commands, so that their load never delays
    /// a heartbeat.
    pub runtime: Handle,
}

type Started = Result<(RaftGroup, Completions), StartError>;

/// Implements [`RaftGroup::start`]. OpenRaft spawns its tasks on the current runtime, so this starts
/// it on the Raft runtime.
#[inline(never)]
pub(super) fn spawn(
    start: Start,
    log: AnyLog,
    machine: Box<dyn StateMachine>,
) -> JoinHandle<Started> {
    start.runtime.clone().spawn(run(start, log, machine))
}

async fn run(start: Start, log: AnyLog, machine: Box<dyn StateMachine>) -> Started {
    let Start { group, me, settings, network, runtime } = start;
    let storage_error = |reason: String| StartError::Storage { group, reason };
    // A replica with a stored vote may have acknowledged a leader just before the restart, and that
    // leader serves reads from its lease. So the replica stays out of elections for one lease
    // period.
    let silence = log.vote().map(|_| settings.lease());
    let raft_config = config::openraft_config(format!("group {group}"), &settings)
        .map_err(|reason| StartError::Settings { group, reason })?;
    let expelled = Expelled::of(&log, me).map_err(|error| storage_error(error.to_string()))?;
    let applied_log = log.clone();
    let (machine, progress, receiver) =
        Machine::new(machine, Box::new(move |upto| applied_log.applied(upto)))
            .map_err(|error| storage_error(error.to_string()))?;
    let applied = *progress.applied.borrow();
    storage::drop_replaced(&log, applied)
        .await
        .map_err(|error| storage_error(error.to_string()))?;
    let (advertised, lease_acks) = (CommitNotifier::default(), LeaseAcks::default());
    let (transfers, grants) = (Transfers::default(), Grants::new(network.lease_waits()));
    let timer = Arc::new(ElectionTimer::new(settings.lease(), Instant::now()));
    let links = Links {
        group,
        me,
        settings: settings.clone(),
        network: network.clone(),
        advertised: advertised.clone(),
        lease_acks: lease_acks.clone(),
        transfers: transfers.clone(),
        timer: Arc::downgrade(&timer),
    };
    let raft = Raft::new(me.0, raft_config, links, Storage::new(log), machine)
        .await
        .map_err(|error| storage_error(error.to_string()))?;
    let (answers, queue) = mpsc::unbounded_channel();
    let (elections, parked) = (raft.clone(), timer.clone());
    let (beat, beats) = watch::channel(false);
    timer.set_restarting(silence.is_some());
    timer.connect(move |duty| {
        elections.runtime_config().elect(duty == Duty::Elections);
        beat.send_replace(duty == Duty::Heartbeats);
    });
    let (reader, status) =
        status::follow(&raft, progress.clone(), lease_acks, Arc::downgrade(&timer));
    let interval = Duration::from_millis(settings.heartbeat_ms);
    runtime.spawn(heartbeats::run(raft.clone(), reader.clone(), beats, interval));
    let parking = Arc::new(Parking::new(move |runs| parked.set_parked(!runs)));
    let freshness = Arc::new(Freshness::new(reader.clone(), settings.lease()));
    let guard =
        VoteGuard::new(settings.clone(), parking.clone(), timer.clone(), grants.clone(), silence);
    let inward = (receiver, freshness.clone());
    let (guard, space) = (guard.refusing(expelled), SpaceGuard::new(group, network.clone()));
    let inbound = Inbound::new(group, me, raft.clone(), inward, runtime.clone(), guard, space);
    if let Some(silence) = silence {
        let timer = timer.clone();
        runtime.spawn(async move {
            tokio::time::sleep(silence).await;
            timer.set_restarting(false);
        });
    }
    let inner = Inner {
        read_lease: if network.reads_need_quorum() { Duration::ZERO } else { LEASE },
        group,
        me,
        settings,
        raft,
        inbound,
        progress,
        answers,
        reader,
        status,
        transferred_term: AtomicU64::new(0),
        grants,
        advertised,
        transfers,
        parking,
        timer,
        freshness,
        network,
        runtime,
    };
    Ok((RaftGroup { inner: Arc::new(inner) }, Completions { queue }))
}

//! Parking coordinator: parks (quiesces) the idle groups of one process and wakes them. See
//! `parking`.
//!
//! Once per round, the process sends each other process one coalesced heartbeat (a
//! `CoalescedHeartbeat`) in place of a heartbeat per group. It names the parked groups that this
//! process leads and that have a member on the receiver. The response names the groups where the
//! receiver disagrees, because it is ahead of or behind the leader; those are woken. A replica that
//! is no longer named, because its leader woke, was replaced, exited or is unreachable, starts an
//! election as if heartbeats had stopped.
//!
//! These rules decide when a group parks and wakes:
//!
//! * A voter that no longer finds a group in the coalesced heartbeat waits a lease plus a random
//!   time and starts an election: 0.9 to 1.4 s in one datacenter. It refuses votes until the lease
//!   is over, so one voter that cannot hear the leader cannot depose it. A process that was itself
//!   stopped does not count that time as silence.
//! * A majority is enough to park, so a node that is down keeps no group awake. The leader probes a
//!   replica that lacks entries or a commit index with an empty message every 300 ms.
//! * The leader wakes for proposals, reads, membership changes, transfers, vote requests, a member
//!   that disagrees, and a majority that is silent for a lease. After the last two it waits 9 s
//!   before it parks again. A voter wakes on any other Raft message. A node or syncer that does not
//!   support coalesced heartbeats never agrees.
//! * A synced group parks once its syncer has the whole log. The syncer is no part of a majority,
//!   and its poll of the leader's position does not wake the group. A group does not park during a
//!   membership change, or while a new replica catches up.

use super::RaftGroups;
use crate::group::RaftGroup;
use crate::parking::{ParkPosition, Parked};
use crate::server::refused;
use crate::types::{Member, RaftRole, Settings};
use crate::wire::{self, Address};
use bytes::Bytes;
use flotilla_base::codec::{
    DecodeError, Decoder, WireValue, decode_payload, encode_payload, put_list, take_list, wire,
};
use flotilla_net::transport::{Class, ReplyTo, RpcError, kinds};
use flotilla_topology::ids::{GroupId, ReplicaId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// Interval of coalesced heartbeats: a third of the shortest lease, so that two may be lost.
pub(crate) const ROUND: Duration = Duration::from_millis(200);

/// Groups per coalesced heartbeat. More are split over several messages.
const GROUPS_MAX: usize = 16 << 10;

/// One parked group in a coalesced heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ParkedGroup {
    pub(crate) address: Address,
    pub(crate) position: ParkPosition,
}

wire! { struct ParkedGroup {
    address: Address { group, to, from },
    position: ParkPosition { term: varint, index: varint },
}}

/// Encodes a coalesced heartbeat: version, count, and for each group its id, receiver, sender, term
/// and last index.
pub(crate) fn encode_heartbeat(listed: impl ExactSizeIterator<Item = ParkedGroup>) -> Bytes {
    encode_payload(wire::VERSION, 16 + listed.len() * 16, |out| {
        out.put_varint(listed.len() as u64);
        listed.for_each(|group| group.put(out));
    })
}

pub(crate) fn decode_heartbeat(bytes: &Bytes) -> Result<Vec<ParkedGroup>, DecodeError> {
    decode_payload(wire::VERSION, Decoder::shared(bytes), |input| {
        take_list(input, GROUPS_MAX, 5, ParkedGroup::take)
    })
}

/// Encodes the response: version, count, and the groups that the receiver refuses to park.
pub(crate) fn encode_disagreed(groups: &[GroupId]) -> Bytes {
    encode_payload(wire::VERSION, 16 + groups.len() * 5, |out| put_list(out, groups, GroupId::put))
}

pub(crate) fn decode_disagreed(bytes: &Bytes) -> Result<Vec<GroupId>, DecodeError> {
    decode_payload(wire::VERSION, Decoder::shared(bytes), |input| {
        take_list(input, GROUPS_MAX, 1, GroupId::take)
    })
}

/// The coalesced heartbeat for one process in one round.
struct CoalescedHeartbeat {
    first: (RaftGroup, ReplicaId),
    listed: Vec<(RaftGroup, ParkedGroup)>,
}

impl RaftGroup {
    /// This replica's step in each round. A parked leader adds itself to the heartbeats in `to`.
    fn round(
        &self,
        late: Duration,
        to: &mut BTreeMap<Member, CoalescedHeartbeat>,
    ) -> Option<Parked> {
        self.check_quorum();
        let (parking, settings, now) = (self.parking(), self.settings(), Instant::now());
        self.timer().round(late, now);
        if self.reader().role() != RaftRole::Leader {
            if parking.follow(late, settings, now) {
                tracing::debug!(group = %self.group(), "unparked: the leader's process is silent");
            }
            return parking.parked();
        }
        let me = self.me();
        let idle = self.reader().park_position(me);
        let idle = idle.filter(|(position, _)| !self.has_handed_over(position.term));
        // A leader without a majority may have been replaced. Its coalesced heartbeats would make
        // the members that it still reaches look current.
        let was_parked = parking.is_parked();
        let idle = idle.filter(|_| was_parked || self.has_working_leader(settings.lease()));
        let (position, members) = idle.unzip();
        let voters = members.iter().flat_map(|members| members.configs.first()).flatten();
        let others = voters.copied().filter(|voter| *voter != me);
        if !parking.lead(position, others, late, settings, now) {
            if was_parked {
                self.send_heartbeat();
            }
            return None;
        }
        let (position, members) = (position?, members.as_ref()?);
        for (&replica, member) in members.members.iter().filter(|(id, _)| **id != me) {
            let address = Address { group: self.group(), to: replica, from: me };
            let listed = (self.clone(), ParkedGroup { address, position });
            match to.get_mut(member) {
                Some(heartbeat) => heartbeat.listed.push(listed),
                None => {
                    let first = (self.clone(), replica);
                    to.insert(member.clone(), CoalescedHeartbeat { first, listed: vec![listed] });
                }
            }
        }
        Some(Parked::Leads)
    }

    /// Handles this group's part of a coalesced heartbeat. Returns whether the replica is now
    /// parked.
    fn listed(&self, listed: ParkedGroup) -> bool {
        let ParkedGroup { address, position } = listed;
        let agrees = self.me() == address.to && self.reader().agrees(address.from, position);
        if agrees {
            self.timer().hear(position.term, Instant::now());
            self.freshness().hear(position.term, position.index);
        }
        self.parking().listed(
            address.from,
            agrees,
            election_timeout(self.settings()),
            Instant::now(),
        )
    }
}

fn election_timeout(settings: &Settings) -> Duration {
    let (from, to) = (settings.election_min_ms, settings.election_max_ms);
    Duration::from_millis(rand::random_range(from..=to))
}

impl RaftGroups {
    /// Spawns a task on `runtime` that parks and wakes these groups until `stop`. A syncer needs
    /// none: its learners have no timers to resume, since they never stand for election.
    pub fn park_idle(&self, runtime: &Handle, stop: CancellationToken) {
        let groups = self.clone();
        runtime.spawn(async move {
            let mut rounds = tokio::time::interval(ROUND);
            rounds.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
            let mut last = Instant::now();
            loop {
                tokio::select! {
                    () = stop.cancelled() => return,
                    _ = rounds.tick() => {}
                }
                let late = last.elapsed().saturating_sub(2 * ROUND);
                last = Instant::now();
                groups.round(late);
            }
        });
    }

    fn round(&self, late: Duration) {
        let mut to = BTreeMap::new();
        let (mut leads, mut follows, mut backing_off) = (0, 0, 0);
        for group in self.all() {
            backing_off += u32::from(group.elections_back_off());
            match group.round(late, &mut to) {
                Some(Parked::Leads) => leads += 1,
                Some(Parked::Follows) => follows += 1,
                None => {}
            }
        }
        metrics::gauge!("flotilla_groups_parked", "as" => "leader").set(f64::from(leads));
        metrics::gauge!("flotilla_groups_parked", "as" => "follower").set(f64::from(follows));
        metrics::gauge!("flotilla_raft_groups_backing_off").set(f64::from(backing_off));
        for (member, CoalescedHeartbeat { first: (group, replica), mut listed }) in to {
            let Some(peer) = group.peer(replica, &member) else { continue };
            while !listed.is_empty() {
                let remaining = listed.split_off(listed.len().min(GROUPS_MAX));
                let part = std::mem::replace(&mut listed, remaining);
                let payload = encode_heartbeat(part.iter().map(|(_, listed)| *listed));
                // A later response does not count as agreement.
                let within = group.settings().lease();
                let answer = peer.call(Class::Control, kinds::RAFT_PARKED, payload, within);
                tokio::spawn(async move { conclude(&part, answer.await) });
            }
        }
    }

    /// Handles another process's coalesced heartbeat.
    pub(crate) fn handle_coalesced_heartbeat(&self, payload: &Bytes, reply: ReplyTo) {
        let listed = match decode_heartbeat(payload) {
            Ok(listed) => listed,
            Err(error) => return reply.send(Err(refused(error))),
        };
        let mut disagreed = Vec::new();
        for one in listed {
            let group = one.address.group;
            if !self.get(group).is_some_and(|raft| raft.listed(one)) {
                disagreed.push(group);
            }
        }
        reply.send(Ok(encode_disagreed(&disagreed)));
    }
}

/// The groups that the receiver refuses to park. `None` if it did not respond, which is left to the
/// leader's timeout.
fn disagreed(
    listed: &[(RaftGroup, ParkedGroup)],
    answer: Result<Bytes, RpcError>,
) -> Option<BTreeSet<GroupId>> {
    match answer.map(|bytes| decode_disagreed(&bytes)) {
        Ok(Ok(groups)) => Some(groups.into_iter().collect()),
        // A process that rejects coalesced heartbeats still runs its election timers, so its groups
        // need ordinary heartbeats.
        Ok(Err(_)) | Err(RpcError::Refused(_)) => {
            Some(listed.iter().map(|(group, _)| group.group()).collect())
        }
        Err(_) => None,
    }
}

fn conclude(listed: &[(RaftGroup, ParkedGroup)], answer: Result<Bytes, RpcError>) {
    let Some(disagreed) = disagreed(listed, answer) else { return };
    let now = Instant::now();
    for (group, ParkedGroup { address, position }) in listed {
        let agreed = !disagreed.contains(&address.group);
        if agreed {
            group.reader().note_agreement(address.to, position.term);
        }
        let response = (*position, agreed);
        if group.parking().answered(address.to, response, group.settings(), now) {
            group.send_heartbeat();
        }
    }
}

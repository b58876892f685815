//! Conversions between our Raft types and OpenRaft's.
//!
//! OpenRaft numbers entries from 0; we number them from 1 and reserve 0 for "before the first". Its
//! `None` is our index 0, and its index `i` is our `i + 1`.

use crate::config::{Entry, Payload, RaftLogId, SnapshotMeta, StoredMembership};
use crate::log::salvage::DamagedLog;
use crate::log::{Record, RecordKind};
use crate::types::{Applied, Body, Committed, Member, Membership};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_topology::ids::{GroupId, LogId, ReplicaId, Role};
use openraft::EntryPayload;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

pub(crate) use crate::vote::{decode_vote, encode_vote, put_vote, take_vote};

const VERSION: u8 = 1;

/// The most members of a group that the decoder accepts.
const MEMBERS_MAX: usize = 1024;

/// Bytes of a process's name, at most.
const NAME_BYTES_MAX: usize = 256;

pub(crate) fn log_id(id: Option<&RaftLogId>) -> LogId {
    match id {
        Some(id) => LogId { term: id.leader_id.term, index: id.index + 1 },
        None => LogId::default(),
    }
}

pub(crate) fn raft_log_id(id: LogId) -> Option<RaftLogId> {
    let index = id.index.checked_sub(1)?;
    Some(RaftLogId { leader_id: id.term.into(), index })
}

pub(crate) fn membership(stored: &StoredMembership) -> Membership {
    members(log_id(stored.log_id().as_ref()), stored.membership())
}

fn members(log_id: LogId, from: &openraft::Membership<u64, Member>) -> Membership {
    let config = |ids: &BTreeSet<u64>| ids.iter().copied().map(ReplicaId).collect();
    Membership {
        log_id,
        configs: from.get_joint_config().iter().map(config).collect(),
        members: from.nodes().map(|(id, member)| (ReplicaId(*id), member.clone())).collect(),
    }
}

/// Fails where OpenRaft does: for a voter that is not a member, or an empty set of voters.
pub(crate) fn raft_membership(
    from: &Membership,
) -> Result<openraft::Membership<u64, Member>, String> {
    let configs: Vec<BTreeSet<u64>> =
        from.configs.iter().map(|ids| ids.iter().map(|id| id.0).collect()).collect();
    let members: BTreeMap<u64, Member> =
        from.members.iter().map(|(id, member)| (id.0, member.clone())).collect();
    openraft::Membership::new(configs, members).map_err(|error| error.to_string())
}

pub(crate) fn stored_membership(from: &Membership) -> Result<StoredMembership, String> {
    if from.members.is_empty() {
        // The group has no membership yet, which OpenRaft represents as one without voter sets.
        return Ok(StoredMembership::default());
    }
    Ok(StoredMembership::new(raft_log_id(from.log_id), raft_membership(from)?))
}

pub(crate) fn applied(meta: &SnapshotMeta) -> Applied {
    Applied {
        log_id: log_id(meta.last_log_id.as_ref()),
        membership: membership(&meta.last_membership),
    }
}

pub(crate) fn snapshot_meta(applied: &Applied) -> io::Result<SnapshotMeta> {
    let last_membership = stored_membership(&applied.membership).map_err(invalid)?;
    Ok(SnapshotMeta { last_log_id: raft_log_id(applied.log_id), last_membership })
}

pub(crate) fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

pub(crate) fn committed(entry: Entry) -> Committed {
    let log_id = log_id(Some(&entry.log_id));
    let body = match entry.payload {
        EntryPayload::Blank => Body::Blank,
        EntryPayload::Normal(Payload(bytes)) => Body::Normal(bytes),
        EntryPayload::Membership(from) => Body::Membership(members(log_id, &from)),
    };
    Committed { log_id, body }
}

/// The size of an entry for byte limits, like [`Record::bytes`].
pub(crate) fn entry_bytes(entry: &Entry) -> usize {
    let payload = match &entry.payload {
        EntryPayload::Normal(Payload(bytes)) => bytes.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    };
    payload + Record::OVERHEAD
}

pub(crate) fn record(entry: Entry) -> Record {
    let id = log_id(Some(&entry.log_id));
    let (kind, payload) = match entry.payload {
        EntryPayload::Blank => (RecordKind::Blank, Bytes::new()),
        EntryPayload::Normal(Payload(bytes)) => (RecordKind::Normal, bytes),
        EntryPayload::Membership(from) => {
            let mut out = Encoder::new();
            put_members(&mut out, &members(id, &from));
            (RecordKind::Membership, out.into_bytes())
        }
    };
    Record { id, kind, payload }
}

pub(crate) fn entry(record: Record) -> Result<Entry, DecodeError> {
    let wrong = DecodeError { expected: "an entry with an index of at least 1", offset: 0 };
    let log_id = raft_log_id(record.id).ok_or(wrong)?;
    let payload = match record.kind {
        RecordKind::Blank => EntryPayload::Blank,
        RecordKind::Normal => EntryPayload::Normal(Payload(record.payload)),
        RecordKind::Membership => {
            let mut input = Decoder::new(&record.payload);
            let found = take_members(&mut input)?;
            let wrong = input.error("voters that are members");
            input.finish()?;
            EntryPayload::Membership(raft_membership(&found).map_err(|_| wrong)?)
        }
    };
    Ok(Entry { log_id, payload })
}

/// Encodes a membership without its position, which the entry has: version byte, number of voter
/// sets, each set's size and ids, number of members, each member's id, role byte and name.
pub(crate) fn put_members(out: &mut Encoder, from: &Membership) {
    out.put_u8(VERSION);
    out.put_varint(from.configs.len() as u64);
    for config in &from.configs {
        out.put_varint(config.len() as u64);
        config.iter().for_each(|id| out.put_replica(*id));
    }
    out.put_varint(from.members.len() as u64);
    for (id, member) in &from.members {
        out.put_replica(*id);
        out.put_u8(role_byte(member.role));
        out.put_text(&member.name);
    }
}

pub(crate) fn take_members(input: &mut Decoder<'_>) -> Result<Membership, DecodeError> {
    input.version(VERSION)?;
    let mut out = Membership::default();
    for _ in 0..input.count(2, 1)? {
        let ids = input.count(MEMBERS_MAX, 1)?;
        out.configs.push((0..ids).map(|_| input.replica()).collect::<Result<_, _>>()?);
    }
    for _ in 0..input.count(MEMBERS_MAX, 3)? {
        let id = input.replica()?;
        let wrong = input.error("a role, 0 to 3");
        let role = role(input.u8()?).ok_or(wrong)?;
        let name = input.text(NAME_BYTES_MAX)?.to_owned();
        out.members.insert(id, Member { role, name });
    }
    Ok(out)
}

/// Encodes a snapshot's metadata: the applied position, the membership's position, the members.
pub(crate) fn put_applied(out: &mut Encoder, applied: &Applied) {
    out.put_log_id(applied.log_id);
    out.put_log_id(applied.membership.log_id);
    put_members(out, &applied.membership);
}

pub(crate) fn take_applied(input: &mut Decoder<'_>) -> Result<Applied, DecodeError> {
    let log_id = input.log_id()?;
    let membership_id = input.log_id()?;
    let membership = Membership { log_id: membership_id, ..take_members(input)? };
    Ok(Applied { log_id, membership })
}

fn role_byte(role: Role) -> u8 {
    match role {
        Role::Node => 0,
        Role::Syncer => 1,
        Role::Pd => 2,
        Role::Client => 3,
    }
}

fn role(byte: u8) -> Option<Role> {
    Some(match byte {
        0 => Role::Node,
        1 => Role::Syncer,
        2 => Role::Pd,
        3 => Role::Client,
        _ => return None,
    })
}

impl DamagedLog {
    /// Reads an entry as [`DamagedLog::record`] does, in the form that a state machine takes.
    pub fn committed(&self, group: GroupId, index: u64) -> io::Result<Committed> {
        Ok(committed(entry(self.record(group, index)?).map_err(invalid)?))
    }
}

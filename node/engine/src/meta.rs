//! Per-group metadata: one row in the `meta` column family, written in the same batch as the data
//! rows that it describes.

use crate::tablet::TabletId;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_model::entry::{Entry, RowOp, SequenceGuard};
use flotilla_model::{keys, synced};
use flotilla_raft::{Body, Committed, Member, Membership, Outcome};
use flotilla_topology::ids::{LogId, Origin, ReplicaId, Role};
use flotilla_topology::stamp::{Hlc, Stamp};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// Newest format that this code writes and reads.
const META_VERSION: u8 = 1;
/// Members of a group, voters and learners, at most.
const MEMBERS_MAX: usize = 64;
/// Longest name of a process.
const NAME_BYTES_MAX: usize = 256;

/// The applied state of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMeta {
    /// The tablet that holds the group's rows.
    pub tablet: TabletId,
    /// The replica that this node hosts.
    pub replica: ReplicaId,
    /// Last applied position; index 0 before the first.
    pub applied: LogId,
    /// Last applied membership.
    pub membership: Membership,
    /// The sequence guard, which the next entry must match to take effect.
    pub fence: SequenceGuard,
    /// The group's clock: the highest timestamp that its log has issued or seen.
    pub clock: Hlc,
    /// The highest timestamp of this cluster's own applied writes; clock ticks do not count.
    pub own: Stamp,
}

impl GroupMeta {
    /// Copies `later` into `self`. The membership is cloned only if it differs, which is rare.
    pub fn follow(&mut self, later: &GroupMeta) {
        let membership = match self.membership == later.membership {
            true => std::mem::take(&mut self.membership),
            false => later.membership.clone(),
        };
        *self = GroupMeta { membership, ..*later };
    }

    /// A group that has applied nothing.
    pub fn new(tablet: TabletId, replica: ReplicaId) -> GroupMeta {
        GroupMeta {
            tablet,
            replica,
            applied: LogId::default(),
            membership: Membership::default(),
            fence: SequenceGuard::default(),
            clock: Hlc::ZERO,
            own: Stamp::ZERO,
        }
    }

    pub fn encode(&self, out: &mut Encoder) {
        out.put_u8(META_VERSION);
        out.put_u32(self.tablet.0);
        out.put_replica(self.replica);
        out.put_log_id(self.applied);
        put_membership(out, &self.membership);
        self.fence.encode(out);
        out.put_hlc(self.clock);
        out.put_stamp(self.own);
    }

    pub fn decode(input: &mut Decoder<'_>) -> Result<GroupMeta, DecodeError> {
        input.version(META_VERSION)?;
        Ok(GroupMeta {
            tablet: TabletId(input.u32()?),
            replica: input.replica()?,
            applied: input.log_id()?,
            membership: take_membership(input)?,
            fence: SequenceGuard::decode(input)?,
            clock: input.hlc()?,
            own: input.stamp()?,
        })
    }
}

fn put_membership(out: &mut Encoder, membership: &Membership) {
    out.put_log_id(membership.log_id);
    out.put_varint(membership.configs.len() as u64);
    for config in &membership.configs {
        out.put_varint(config.len() as u64);
        config.iter().for_each(|replica| out.put_replica(*replica));
    }
    out.put_varint(membership.members.len() as u64);
    for (replica, member) in &membership.members {
        out.put_replica(*replica);
        out.put_bool(member.role == Role::Syncer);
        out.put_text(&member.name);
    }
}

fn take_membership(input: &mut Decoder<'_>) -> Result<Membership, DecodeError> {
    let log_id = input.log_id()?;
    let mut configs = Vec::new();
    for _ in 0..input.count(2, 1)? {
        let voters = input.count(MEMBERS_MAX, 1)?;
        configs.push((0..voters).map(|_| input.replica()).collect::<Result<BTreeSet<_>, _>>()?);
    }
    let mut members = BTreeMap::new();
    for _ in 0..input.count(MEMBERS_MAX, 3)? {
        let replica = input.replica()?;
        let role = if input.bool()? { Role::Syncer } else { Role::Node };
        members.insert(replica, Member { role, name: input.text(NAME_BYTES_MAX)?.to_owned() });
    }
    Ok(Membership { log_id, configs, members })
}

impl GroupMeta {
    /// Advances over the next committed entry; `home` is the local cluster. Returns whether the
    /// entry takes effect, and the row operations to apply.
    ///
    /// # Panics
    /// If the entry does not directly follow the applied position.
    pub fn take(
        &mut self,
        home: Origin,
        Committed { log_id, body }: Committed,
    ) -> io::Result<(Outcome, Vec<RowOp>)> {
        assert_eq!(log_id.index, self.applied.index + 1, "apply must not skip or repeat an entry");
        self.applied = log_id;
        let bytes = match body {
            Body::Blank => {
                self.fence.blank(log_id.term);
                return Ok((Outcome::TookEffect, Vec::new()));
            }
            Body::Membership(membership) => {
                self.membership = membership;
                return Ok((Outcome::TookEffect, Vec::new()));
            }
            Body::Normal(bytes) => bytes,
        };
        let entry = Entry::decode(&bytes)
            .map_err(|error| io::Error::other(format!("entry {log_id}: {error}")))?;
        if !self.fence.admit(log_id.term, entry.header.evaluation) {
            metrics::counter!("flotilla_entries_fenced_total").increment(1);
            return Ok((Outcome::Fenced, Vec::new()));
        }
        self.clock = self.clock.max(entry.header.clock);
        // Enabling sync counts as a write: it gives its timestamp to all existing rows. So do a
        // split's freeze and opening, whose timestamps stand for all writes of the parent.
        let effects = entry.header.slots.is_some()
            || entry.ops.iter().any(is_of_split)
            || synced::switched_by(&entry.ops)?.is_some();
        if entry.header.origin.cluster == home.cluster && effects {
            self.own = self.own.max(entry.header.last);
        }
        Ok((Outcome::TookEffect, entry.ops))
    }
}

fn is_of_split(op: &RowOp) -> bool {
    matches!(op, RowOp::Put { key, .. } if key[..] == [keys::SPLIT])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_meta_round_trips() {
        let members = BTreeMap::from([
            (ReplicaId(4), Member::node("n1")),
            (ReplicaId(5), Member::node("n2")),
            (ReplicaId(9), Member::syncer("s1")),
        ]);
        let configs = vec![BTreeSet::from([ReplicaId(4), ReplicaId(5)])];
        let at = LogId { term: 2, index: 7 };
        let mut meta = GroupMeta::new(TabletId(3), ReplicaId(4));
        meta.membership = Membership { log_id: at, configs, members };
        meta.applied = at;
        meta.fence = SequenceGuard { term: 2, next_seq: 5 };
        meta.clock = Hlc(99);
        let mut out = Encoder::new();
        meta.encode(&mut out);
        let mut input = Decoder::new(out.as_slice());
        assert_eq!(GroupMeta::decode(&mut input).unwrap(), meta);
        input.finish().unwrap();
    }
}

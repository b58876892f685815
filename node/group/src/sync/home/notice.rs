//! Notices to the leader of a synced group: the payload of RPC kind 41. Needs format level 3.

use super::Statement;
use super::local::{put_guard, take_guard};
use crate::messages::token::WriteMark;
use crate::sync::audit::AuditCheckpoint;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, WireValue, wire};
use flotilla_failover::policy::Guard;
use flotilla_topology::ids::{GroupId, Incarnation};

const NOTICE_VERSION: u8 = 1;
/// The first byte of a captured dependency, where effects have their kind.
const DEPENDENCY_KIND: u8 = 6;

type Decoded<T> = Result<T, DecodeError>;

/// Something that a group cannot learn from its log or its links.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// A peer knows this assignment.
    Assignment(Statement),
    /// A peer has writes of this group that the group has lost.
    RolledBack,
    /// The group's copy must be rewound before it is written or shipped again.
    CutOff,
    /// The next entries depend on writes of another group.
    Dependency(Dependency),
    /// The voters allow the group to obey this policy of automatic failover.
    Guard(Guard),
    /// An open group stays open when its cluster rejoins in this incarnation. Needs format level 4.
    StayOpen(Incarnation),
    /// The anti-entropy check has got this far. Needs format level 4.
    Audit(AuditCheckpoint),
    /// The anti-entropy check has found a difference from the home. Needs format level 5.
    Differs,
    /// An operator lets an incomplete group go on without what it has lost. Needs format level 5.
    AcceptLoss,
}

/// A notice for one group. It is not applied in any other incarnation of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoticeRequest {
    /// The group.
    pub group: GroupId,
    /// The incarnation that the sender has observed.
    pub incarnation: Incarnation,
    /// What the group must know.
    pub notice: Notice,
}

wire! { enum Notice, "a notice (1 to 9)" {
    1 => Assignment(statement: Statement),
    2 => RolledBack,
    3 => CutOff,
    4 => Dependency(dependency: Dependency(mark)),
    5 => Guard(guard: with(put_guard, take_guard)),
    6 => StayOpen(incarnation: Incarnation(number: u32)),
    7 => Audit(checkpoint),
    8 => Differs,
    9 => AcceptLoss,
}}

wire! { struct NoticeRequest { group, incarnation: Incarnation(number: u32), notice } }
wire! { payload NoticeRequest, NOTICE_VERSION, copied }

/// Writes of another group that a peer must have before it merges the rest of this group's log.
/// MOVE records one before it deletes its source, so that a failover never finds the key in neither
/// database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Dependency(pub WriteMark);

impl Dependency {
    /// Whether the body of a captured effect is a dependency.
    pub fn is_one(body: &[u8]) -> bool {
        body.first() == Some(&DEPENDENCY_KIND)
    }

    /// The value of the row, which the syncer captures like an effect.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(DEPENDENCY_KIND);
        self.0.put(&mut out);
        out.into_bytes()
    }

    /// Reads what [`Dependency::encode`] wrote.
    pub fn decode(body: &[u8]) -> Decoded<Dependency> {
        let mut from = Decoder::new(body);
        let other = from.error("a dependency");
        if from.u8()? != DEPENDENCY_KIND {
            return Err(other);
        }
        let mark = WriteMark::take(&mut from)?;
        from.finish()?;
        Ok(Dependency(mark))
    }
}

//! Requests about marks (RPC kinds 135 to 139, 162, and 166 to 168). Each is answered with an `Answer`.
//!
//! | request | sent to | answer |
//! |---|---|---|
//! | [`MarkRequest`] | a group's leader | its [`WriteMark`] |
//! | [`ArrivalRequest`] | a group's leader | whether it has the writes of a mark: [`Arrival`] |
//! | [`DeliveryRequest`] | a group's syncer | the peers that have committed them |
//! | the same, as kind 139 | a group's syncer | the greatest timestamp that a peer has committed |
//! | [`ProbeRequest`] | any syncer | the present marks of a peer: [`Probe`] |
//! | [`EarlierWritesRequest`] | a group's leader | whether it has the writes of earlier homes |
//! | [`BacklogRequest`] | each syncer | how long new writes need to a peer: [`BacklogDelay`] |
//! | [`MarksRequest`] | the leader of several groups | their marks: [`LedMarks`] |
//! | [`MarkRequest`], as kind 168 | a group's leader | whether it has received a peer's copy |

use crate::messages::sync::TEXT_BYTES_MAX;
use crate::messages::token::{NAME_BYTES_MAX, TOKEN_MARKS_MAX, WriteMark};
use flotilla_base::codec::wire;
use flotilla_topology::api::Home;
use flotilla_topology::ids::{ClusterId, GroupId, NamespaceId, Origin};
use flotilla_topology::stamp::Hlc;
use std::collections::BTreeSet;
use std::time::Duration;

const REQUEST_VERSION: u8 = 1;
/// A request that waits is answered after this time at the latest. Its sender then asks again, so
/// nothing waits for long on behalf of a client that is gone.
pub const POLL_MAX: Duration = Duration::from_secs(1);

/// A set of peer clusters.
pub type Peers = BTreeSet<ClusterId>;

/// Asks for a mark that covers every write acknowledged before the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MarkRequest {
    /// The group.
    pub group: GroupId,
}

wire! { struct MarkRequest { group } }
wire! { payload MarkRequest, REQUEST_VERSION, copied }

/// Asks whether a group has the writes of a mark, as far as they are in its slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ArrivalRequest {
    /// The group that is asked.
    pub group: GroupId,
    /// The cluster of the mark, which may be the group's own.
    pub origin: Origin,
    /// The mark.
    pub mark: WriteMark,
    /// Compare timestamps only. That measures lag, but notices neither a peer's lost history nor
    /// rows that a repair has dropped. A group always checks its own history.
    pub any_history: bool,
    /// Hold a pending answer back for up to [`POLL_MAX`].
    pub wait: bool,
}

wire! { struct ArrivalRequest { group, origin, mark, any_history, wait } }
wire! { payload ArrivalRequest, REQUEST_VERSION, copied }

/// Whether a group has the writes of a mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arrival {
    /// Not yet.
    Pending,
    /// It has committed all of them.
    Arrived,
    /// It will never be able to show that it has them.
    Lost,
}

wire! { enum Arrival, "pending (0), arrived (1) or lost (2)" {
    0 => Pending,
    1 => Arrived,
    2 => Lost,
}}

/// Asks whether a group has the writes that a home's marks do not cover: those that other clusters
/// accepted before its assignment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EarlierWritesRequest {
    /// The group that is asked.
    pub group: GroupId,
    /// The assignment.
    pub home: Home,
}

wire! { struct EarlierWritesRequest { group, home: Home { epoch: varint, cluster } } }
wire! { payload EarlierWritesRequest, REQUEST_VERSION, copied }

/// Asks which peers have acknowledged a group's writes up to a timestamp.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeliveryRequest {
    /// The sending group.
    pub group: GroupId,
    /// The timestamp.
    pub written: Hlc,
    /// Hold the answer back for up to [`POLL_MAX`], until it names a peer that is not among these.
    /// Kind 139 ignores these peers.
    pub wait_beyond: Option<Peers>,
}

wire! { struct DeliveryRequest { group, written, wait_beyond } }
wire! { payload DeliveryRequest, REQUEST_VERSION, copied }

/// Asks a syncer to fetch the marks of a namespace from a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeRequest {
    /// The peer.
    pub peer: ClusterId,
    /// The name of the namespace.
    pub namespace: String,
}

wire! { struct ProbeRequest { peer, namespace: text(NAME_BYTES_MAX) } }
wire! { payload ProbeRequest, REQUEST_VERSION, copied }

/// What a peer says about its writes in a namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Probe {
    /// Its marks. There are none if it has nothing to send: it does not sync the namespace, or is
    /// still rejoining.
    Marks(Origin, Vec<WriteMark>),
    /// It gave no answer, for this reason.
    Unreachable(String),
    /// It has fenced this cluster.
    Fenced,
}

wire! { enum Probe, "marks (0), unreachable (1) or fenced (2)" {
    0 => Marks(origin, marks),
    1 => Unreachable(reason: clipped(TEXT_BYTES_MAX)),
    2 => Fenced,
}}

/// Asks a node for the marks of groups that it leads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MarksRequest {
    /// The groups.
    pub groups: Vec<GroupId>,
}

wire! { struct MarksRequest { groups: list(TOKEN_MARKS_MAX, 1) } }
wire! { payload MarksRequest, REQUEST_VERSION, copied }

/// The answer to a [`MarksRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LedMarks {
    /// Those of the groups that the node does lead.
    pub marks: Vec<WriteMark>,
}

wire! { struct LedMarks { marks } }

/// Asks a syncer how long the writes that a namespace has committed still need to reach a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BacklogRequest {
    /// The peer.
    pub peer: ClusterId,
    /// The namespace.
    pub namespace: NamespaceId,
}

wire! { struct BacklogRequest { peer, namespace } }
wire! { payload BacklogRequest, REQUEST_VERSION, copied }

/// The answer to a [`BacklogRequest`], for the groups of that syncer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BacklogDelay {
    /// An estimate.
    pub ms: u64,
}

wire! { struct BacklogDelay { ms: varint } }

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::sync::Answer;
    use bytes::Bytes;
    use flotilla_topology::ids::Incarnation;
    use flotilla_topology::slot::SlotRange;

    #[test]
    fn the_bytes_of_requests_and_answers_are_pinned() {
        let hex = |bytes: Bytes| bytes.iter().map(|b| format!("{b:02x}")).collect::<String>();
        let (group, peer) = (GroupId(7), ClusterId(2));
        let origin = Origin { cluster: peer, incarnation: Incarnation(3) };
        let mark = WriteMark { group, slots: SlotRange::ALL, history: Hlc(5), written: Hlc(9) };
        let mark_hex = "0700003fff00000000000000050000000000000009";
        assert_eq!(hex(MarkRequest { group }.encode()), "0107");
        let arrival = ArrivalRequest { group, origin, mark, any_history: false, wait: true };
        assert_eq!(hex(arrival.encode()), format!("01070203{mark_hex}0001"));
        let delivery = DeliveryRequest { group, written: Hlc(9), wait_beyond: Some([peer].into()) };
        assert_eq!(hex(delivery.encode()), "01070000000000000009010102");
        assert_eq!(hex(ProbeRequest { peer, namespace: "a".into() }.encode()), "01020161");
        assert_eq!(hex(Answer::Done(Arrival::Lost).encode()), "010002");
        let marks = Answer::Done(Probe::Marks(origin, vec![mark]));
        assert_eq!(hex(marks.encode()), format!("010000020301{mark_hex}"));
    }
}

//! Requests about marks (RPC kinds 135 to 139). Each is answered with an `Answer`.
//!
//! | request | sent to | answer |
//! |---|---|---|
//! | [`MarkRequest`] | a group's leader | its [`WriteMark`] |
//! | [`ArrivalRequest`] | a group's leader | whether it has the writes of a mark: [`Arrival`] |
//! | [`DeliveryRequest`] | a group's syncer | the peers that have committed them |
//! | the same, as kind 139 | a group's syncer | the greatest timestamp that a peer has committed |
//! | [`ProbeRequest`] | any syncer | the present marks of a peer: [`Probe`] |

use crate::messages::sync::{TEXT_BYTES_MAX, VECTOR_MAX, WireValue, clip};
use crate::messages::token::{NAME_BYTES_MAX, WriteMark};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_topology::ids::{ClusterId, GroupId, Origin};
use flotilla_topology::stamp::Hlc;
use std::collections::BTreeSet;
use std::time::Duration;

const REQUEST_VERSION: u8 = 1;
/// A request that waits is answered after this time at the latest. Its sender then asks again, so
/// nothing waits for long on behalf of a client that is gone.
pub const POLL_MAX: Duration = Duration::from_secs(1);

type Decoded<T> = Result<T, DecodeError>;

/// A set of peer clusters.
pub type Peers = BTreeSet<ClusterId>;

fn encode(put: impl FnOnce(&mut Encoder)) -> Bytes {
    let mut out = Encoder::new();
    out.put_u8(REQUEST_VERSION);
    put(&mut out);
    out.into_bytes()
}

fn decode<T>(bytes: &[u8], take: impl FnOnce(&mut Decoder<'_>) -> Decoded<T>) -> Decoded<T> {
    let mut from = Decoder::new(bytes);
    from.version(REQUEST_VERSION)?;
    let request = take(&mut from)?;
    from.finish()?;
    Ok(request)
}

/// Asks for a mark that covers every write acknowledged before the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MarkRequest {
    /// The group.
    pub group: GroupId,
}

impl MarkRequest {
    /// The payload of the RPC.
    pub fn encode(&self) -> Bytes {
        encode(|out| out.put_group(self.group))
    }

    /// Reads what [`MarkRequest::encode`] wrote.
    pub fn decode(bytes: &[u8]) -> Decoded<MarkRequest> {
        decode(bytes, |from| Ok(MarkRequest { group: from.group()? }))
    }
}

/// Asks whether a group has the writes of a mark, as far as they are in its slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ArrivalRequest {
    /// The group that is asked.
    pub group: GroupId,
    /// The cluster of the mark, which may be the group's own.
    pub origin: Origin,
    /// The mark.
    pub mark: WriteMark,
    /// Compare timestamps only. That measures lag, but does not notice a lost history.
    pub any_history: bool,
    /// Hold a pending answer back for up to [`POLL_MAX`].
    pub wait: bool,
}

impl ArrivalRequest {
    /// The payload of the RPC.
    pub fn encode(&self) -> Bytes {
        encode(|out| {
            out.put_group(self.group);
            out.put_origin(self.origin);
            self.mark.put(out);
            out.put_bool(self.any_history);
            out.put_bool(self.wait);
        })
    }

    /// Reads what [`ArrivalRequest::encode`] wrote.
    pub fn decode(bytes: &[u8]) -> Decoded<ArrivalRequest> {
        decode(bytes, |from| {
            let (group, origin, mark) = (from.group()?, from.origin()?, WriteMark::take(from)?);
            Ok(ArrivalRequest {
                group,
                origin,
                mark,
                any_history: from.bool()?,
                wait: from.bool()?,
            })
        })
    }
}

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

impl WireValue for Arrival {
    fn put(&self, out: &mut Encoder) {
        out.put_u8(*self as u8);
    }

    fn take(from: &mut Decoder<'_>) -> Decoded<Arrival> {
        let error = from.error("pending (0), arrived (1) or lost (2)");
        match from.u8()? {
            0 => Ok(Arrival::Pending),
            1 => Ok(Arrival::Arrived),
            2 => Ok(Arrival::Lost),
            _ => Err(error),
        }
    }
}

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

impl DeliveryRequest {
    /// The payload of the RPC.
    pub fn encode(&self) -> Bytes {
        encode(|out| {
            out.put_group(self.group);
            out.put_hlc(self.written);
            out.put_option(self.wait_beyond.as_ref(), |out, peers| peers.put(out));
        })
    }

    /// Reads what [`DeliveryRequest::encode`] wrote.
    pub fn decode(bytes: &[u8]) -> Decoded<DeliveryRequest> {
        decode(bytes, |from| {
            let (group, written) = (from.group()?, from.hlc()?);
            Ok(DeliveryRequest {
                group,
                written,
                wait_beyond: from.option(<Peers as WireValue>::take)?,
            })
        })
    }
}

impl WireValue for Option<Hlc> {
    fn put(&self, out: &mut Encoder) {
        out.put_option(*self, Encoder::put_hlc);
    }

    fn take(from: &mut Decoder<'_>) -> Decoded<Option<Hlc>> {
        from.option(Decoder::hlc)
    }
}

impl WireValue for Peers {
    fn put(&self, out: &mut Encoder) {
        out.put_varint(self.len() as u64);
        self.iter().for_each(|peer| out.put_cluster(*peer));
    }

    fn take(from: &mut Decoder<'_>) -> Decoded<Peers> {
        (0..from.count(VECTOR_MAX, 1)?).map(|_| from.cluster()).collect()
    }
}

/// Asks a syncer to fetch the marks of a namespace from a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeRequest {
    /// The peer.
    pub peer: ClusterId,
    /// The name of the namespace.
    pub namespace: String,
}

impl ProbeRequest {
    /// The payload of the RPC.
    pub fn encode(&self) -> Bytes {
        encode(|out| {
            out.put_cluster(self.peer);
            out.put_text(&self.namespace);
        })
    }

    /// Reads what [`ProbeRequest::encode`] wrote.
    pub fn decode(bytes: &[u8]) -> Decoded<ProbeRequest> {
        decode(bytes, |from| {
            let peer = from.cluster()?;
            Ok(ProbeRequest { peer, namespace: from.text(NAME_BYTES_MAX)?.to_owned() })
        })
    }
}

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

impl WireValue for Probe {
    fn put(&self, out: &mut Encoder) {
        match self {
            Probe::Marks(origin, marks) => {
                out.put_u8(0);
                out.put_origin(*origin);
                marks.put(out);
            }
            Probe::Unreachable(reason) => {
                out.put_u8(1);
                out.put_text(clip(reason));
            }
            Probe::Fenced => out.put_u8(2),
        }
    }

    fn take(from: &mut Decoder<'_>) -> Decoded<Probe> {
        let error = from.error("marks (0), unreachable (1) or fenced (2)");
        match from.u8()? {
            0 => Ok(Probe::Marks(from.origin()?, Vec::<WriteMark>::take(from)?)),
            1 => Ok(Probe::Unreachable(from.text(TEXT_BYTES_MAX)?.to_owned())),
            2 => Ok(Probe::Fenced),
            _ => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::sync::Answer;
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

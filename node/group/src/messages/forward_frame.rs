//! The frame in which forwarded requests travel from format level 6, and the home's answer. Below
//! that level, a [`ForwardRequest`] and its [`ForwardAnswer`] travel by themselves.

use crate::messages::forwarding::{ForwardAnswer, ForwardRequest, put_token, take_token};
use crate::messages::token::Token;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, wire};
use flotilla_topology::api::Home;
use flotilla_topology::ids::NamespaceId;
use std::time::Duration;

/// The first byte of a request that travels by itself is 1.
const VERSION: u8 = 2;
/// The requests in one frame.
pub const REQUESTS_MAX: usize = 256;
/// The versions of marks in one frame: more than the home can have nodes.
pub const VERSIONS_MAX: usize = 64;
/// The longest time for which a reply is held. Default redis-py resends a write after 5 s.
pub const HOLD_MAX: Duration = Duration::from_secs(4);

/// Names all marks of a namespace, as one node of the home has collected them at some moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MarksVersion {
    /// Random, and new whenever the node forgets its earlier versions.
    pub series: u64,
    /// Rises within the series.
    pub number: u64,
}

wire! { struct MarksVersion { series: u64, number: varint } }

/// A sender whose copy is empty, loading or fenced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OnDetour {
    /// Without users it may have been wiped, and would serve the home's data to everybody.
    pub has_users: bool,
}

wire! { struct OnDetour { has_users } }

/// Tells a node of the same cluster that the home has taken a write without a hold (RPC kind 169).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DetourNotice {
    /// The namespace of the write.
    pub namespace: NamespaceId,
    /// The assignment under which it was executed.
    pub home: Home,
    /// Nothing was written yet. The sender only asks whether the node answers, and owes a detour.
    pub is_trial: bool,
}

wire! { struct DetourNotice { namespace, home: Home { epoch: varint, cluster }, is_trial } }
wire! { payload DetourNotice, 1, copied }

/// Requests of one namespace and assignment. The home executes them in no particular order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// At least one.
    pub requests: Vec<ForwardRequest>,
    /// For how long the sender will hold the replies. `None` if it does not hold them.
    pub hold_ms: Option<u64>,
    /// Set if the sender does not use its own copy. It may then write without a hold.
    pub detour: Option<OnDetour>,
    /// The sender's cluster has the writes of these marks, so the answer leaves them out.
    pub arrived: Vec<MarksVersion>,
}

wire! { struct Frame {
    requests: list(REQUESTS_MAX, 7),
    hold_ms: option(varint),
    detour: option(OnDetour),
    arrived: list(VERSIONS_MAX, 9),
}}
wire! { payload Frame, VERSION, shared }

/// Covers all that the home had acknowledged after it executed a frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Marks {
    /// `None` if the home does not remember these marks.
    pub version: Option<MarksVersion>,
    /// Those that [`Frame::arrived`] does not cover, if there are any.
    pub changed: Option<Token>,
}

wire! { struct Marks {
    version: option(MarksVersion),
    changed: option(with(put_token, take_token)),
}}

/// The home's answer to a [`Frame`].
#[derive(Debug, Clone, PartialEq)]
pub struct FrameAnswer {
    /// One for each request. They have no tokens of their own.
    pub answers: Vec<ForwardAnswer>,
    /// `None` if the replies are not held, all steps must be resent, or a group had no leader.
    pub marks: Option<Marks>,
    /// The home has fenced the sender, and expects it to return.
    pub has_fenced: bool,
}

wire! { struct FrameAnswer { answers: list(REQUESTS_MAX, 1), marks: option(Marks), has_fenced } }
wire! { payload FrameAnswer, VERSION, shared }

/// How a frame and its answer are encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// As they are.
    Frames,
    /// Only the first request and its answer are sent, and the answer has all marks.
    Single,
}

impl Framing {
    /// The framing of an encoded request.
    pub fn of(body: &[u8]) -> Framing {
        if body.first() == Some(&VERSION) { Framing::Frames } else { Framing::Single }
    }

    /// Encodes a frame.
    pub fn encode(self, frame: &Frame) -> Bytes {
        match (self, &frame.requests[..]) {
            (Framing::Single, [only]) => only.encode(),
            _ => frame.encode(),
        }
    }

    /// Decodes a frame.
    pub fn decode(self, body: &Bytes) -> Result<Frame, DecodeError> {
        match self {
            Framing::Frames => Frame::decode(body),
            Framing::Single => Ok(Frame {
                requests: vec![ForwardRequest::decode(body)?],
                hold_ms: Some(HOLD_MAX.as_millis() as u64),
                detour: None,
                arrived: Vec::new(),
            }),
        }
    }

    /// Encodes the answer to a frame that had this framing.
    pub fn encode_answer(self, mut answer: FrameAnswer) -> Bytes {
        match (self, &mut answer.answers[..]) {
            (Framing::Single, [only]) => {
                if let ForwardAnswer::Executed { token, .. } = only {
                    *token = answer.marks.and_then(|marks| marks.changed);
                }
                only.encode()
            }
            _ => answer.encode(),
        }
    }

    /// Decodes such an answer.
    pub fn decode_answer(self, body: &Bytes) -> Result<FrameAnswer, DecodeError> {
        if self == Framing::Frames {
            return FrameAnswer::decode(body);
        }
        let (mut only, mut marks) = (ForwardAnswer::decode(body)?, None);
        if let ForwardAnswer::Executed { token, .. } = &mut only {
            marks = token.take().map(|token| Marks { version: None, changed: Some(token) });
        }
        Ok(FrameAnswer { answers: vec![only], marks, has_fenced: false })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::token::WriteMark;
    use flotilla_topology::ids::{ClusterId, GroupId, Origin};
    use flotilla_topology::slot::SlotRange;
    use flotilla_topology::stamp::Hlc;

    #[test]
    fn a_single_request_and_its_answer_have_the_bytes_of_format_level_five() {
        let request = ForwardRequest {
            namespace: "jobs".into(),
            home: Home { epoch: 1, cluster: ClusterId(1) },
            is_resp3: false,
            deleter: None,
            steps: Vec::new(),
            reply_id: None,
        };
        let frame = Frame {
            requests: vec![request.clone()],
            hold_ms: Some(4000),
            detour: None,
            arrived: vec![],
        };
        assert_eq!(Framing::Single.encode(&frame), request.encode());
        for body in [request.encode(), frame.encode()] {
            assert_eq!(Framing::of(&body).decode(&body), Ok(frame.clone()));
        }

        let (history, written) = (Hlc(1), Hlc(2));
        let mark = WriteMark { group: GroupId(1), slots: SlotRange::ALL, history, written };
        let token =
            Token { origin: Origin::default(), namespaces: vec![("jobs".into(), vec![mark])] };
        let executed = |token| ForwardAnswer::Executed { outcomes: Vec::new(), token };
        let marks = Some(Marks { version: None, changed: Some(token.clone()) });
        let answer = FrameAnswer { answers: vec![executed(None)], marks, has_fenced: false };
        let body = executed(Some(token)).encode();
        assert_eq!(Framing::Single.encode_answer(answer.clone()), body);
        assert_eq!(Framing::Single.decode_answer(&body), Ok(answer));
    }
}

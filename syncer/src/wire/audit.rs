//! The messages of an audit stream: one request at a time, each with its reply.

use flotilla_base::codec::{DecodeError, Decoder, Encoder, WireValue, wire};
use flotilla_group::inspect::digest::DigestSample;
use flotilla_group::inspect::digest::look::Cells;
use flotilla_group::messages::sync::TEXT_BYTES_MAX;
use flotilla_topology::slot::SlotRange;

type Decoded<T> = Result<T, DecodeError>;

/// The version of the audit messages.
const AUDIT_VERSION: u8 = 1;
/// The most groups in one reply: a namespace has at most 1024.
const PARTS_MAX: usize = 1024;
/// The minimum encoded size of a [`Part`].
const PART_BYTES_MIN: usize = 16;

/// A message on an audit stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuditMessage {
    /// The first message: names the namespace of all requests on the stream.
    Open {
        /// Its name, the same in both clusters.
        namespace: String,
    },
    /// Requests a digest sample. Answered by `Sample` or `NotNow`.
    AskSample {
        /// Sequence number of the request.
        number: u64,
        /// The group time.
        at_ms: u64,
        cells: Cells,
    },
    /// The digest samples of the groups that own the slots.
    Sample {
        /// Sequence number of the request.
        number: u64,
        /// One sample per group.
        parts: Vec<Part>,
    },
    /// No sample can be taken at the moment.
    NotNow {
        /// Sequence number of the request.
        number: u64,
        /// One line that says why.
        reason: String,
    },
}

wire! { enum AuditMessage, "an audit message kind (1 to 4)" {
    1 => Open { namespace: text(TEXT_BYTES_MAX) },
    2 => AskSample { number: varint, at_ms: varint, cells: Cells },
    3 => Sample { number: varint, parts: list(PARTS_MAX, PART_BYTES_MIN, Part { slots, sample }) },
    4 => NotNow { number: varint, reason: clipped(TEXT_BYTES_MAX) },
}}

/// Appends a message after its own version.
pub(super) fn put(out: &mut Encoder, message: &AuditMessage) {
    out.put_u8(AUDIT_VERSION);
    message.put(out);
}

pub(super) fn take(from: &mut Decoder<'_>) -> Decoded<AuditMessage> {
    from.version(AUDIT_VERSION)?;
    AuditMessage::take(from)
}

/// One group's part of a digest sample.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    /// The group's slots.
    pub slots: SlotRange,
    /// The group's digest sample.
    pub sample: DigestSample,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Message;
    use flotilla_group::fuzz::sample;
    use flotilla_topology::slot::SlotRange;

    #[test]
    fn messages_survive_the_wire_and_garbage_is_refused() {
        let part = Part { slots: SlotRange::ALL, sample: sample::look() };
        for message in [
            AuditMessage::Open { namespace: "default".into() },
            AuditMessage::AskSample { number: 300, at_ms: 301, cells: sample::cells() },
            AuditMessage::Sample { number: 300, parts: vec![part.clone(), part] },
            AuditMessage::NotNow { number: 300, reason: "no leader".into() },
        ] {
            let frame = Message::Audit(message.clone()).encode().slice(4..);
            assert_eq!(Message::decode(&frame), Ok(Message::Audit(message)));
            for end in 0..frame.len() {
                assert!(Message::decode(&frame.slice(..end)).is_err());
            }
        }
    }
}

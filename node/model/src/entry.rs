//! The payload of a log entry: a header and row operations, both decided by the group's leader.
//!
//! Applying an entry reads nothing, because its operations are final rows. The syncer extracts what
//! it ships from the same rows, using the `parts` mask of each put, so values appear in the log
//! only once.
//!
//! Invariants:
//! * `evaluation` is the (term, seq) at which the entry was evaluated. Code that applies or ships
//!   the entry checks it with the sequence guard, against the entry's log id and the preceding
//!   state, and treats a mismatch as a no-op.
//! * An entry has one origin: a batch from another cluster never shares an entry with local
//!   commands.
//! * Row keys carry no tablet number, which is local to each replica.

use crate::message::Message;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, unseal_bytes};
use flotilla_base::flaws::{self, Flaw};
use flotilla_topology::ids::Origin;
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::{Hlc, Stamp};

/// Newest format that this code writes and reads. An entry's version is the format level of the
/// leader that wrote it.
pub const ENTRY_VERSION: u8 = FormatLevel::CURRENT.0;
/// Largest entry in bytes. A whole value and its key fit; transports and the log allow this much.
pub const ENTRY_BYTES_MAX: usize = 24 * 1024 * 1024;
/// Longest row key or row value.
const ROW_BYTES_MAX: usize = ENTRY_BYTES_MAX;

/// Which prefix of the log an entry was evaluated on: the `seq`-th evaluation of `term`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Evaluation {
    /// Term of the evaluating leader.
    pub term: u64,
    /// 1, 2, 3... within the term.
    pub seq: u64,
}

/// The sequence guard: the (term, seq) that the next entry must carry to take effect. Part of
/// applied state and of snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct SequenceGuard {
    /// Term of the last blank entry.
    pub term: u64,
    /// The seq that takes effect next.
    pub next_seq: u64,
}

impl SequenceGuard {
    /// Restarts the sequence at the blank entry of a new term.
    pub fn blank(&mut self, term: u64) {
        *self = SequenceGuard { term, next_seq: 1 };
    }

    /// Whether an entry with this evaluation, appended in `log_term`, takes effect. If so, the
    /// guard advances. Replicas and syncers both use this rule.
    pub fn admit(&mut self, log_term: u64, evaluation: Evaluation) -> bool {
        let prefix = evaluation.seq == self.next_seq || flaws::has(Flaw::FenceByTerm);
        let admitted = evaluation.term == log_term && log_term == self.term && prefix;
        if admitted {
            self.next_seq += 1;
        }
        admitted
    }

    pub fn encode(&self, out: &mut Encoder) {
        out.put_varint(self.term);
        out.put_varint(self.next_seq);
    }

    pub fn decode(input: &mut Decoder<'_>) -> Result<SequenceGuard, DecodeError> {
        Ok(SequenceGuard { term: input.varint()?, next_seq: input.varint()? })
    }
}

/// Everything about an entry that can be known without its operations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Header {
    /// The log prefix that the entry was evaluated on.
    pub evaluation: Evaluation,
    /// The cluster incarnation in which the effects originated.
    pub origin: Origin,
    /// The lowest timestamp of the effects, or the time of a clock tick.
    pub first: Stamp,
    /// The highest timestamp of the effects, or the time of a clock tick. An entry with remote
    /// effects has the timestamps of their origin.
    pub last: Stamp,
    /// The group's clock after the entry is applied.
    pub clock: Hlc,
    /// The slots that the entry touches, if any.
    pub slots: Option<SlotRange>,
}

/// One operation on rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RowOp {
    /// The row's whole new value.
    Put {
        /// Row key without tablet.
        key: Bytes,
        /// Row value.
        value: Bytes,
        /// The `Parts` mask of what this entry changed, which the syncer ships; 0 for nothing.
        parts: u16,
    },
    /// Deletes the row.
    Delete {
        /// Row key without tablet.
        key: Bytes,
    },
    /// Deletes all rows from `from` (included) to `to` (excluded).
    DeleteRange {
        /// First row key.
        from: Bytes,
        /// The exclusive upper bound.
        to: Bytes,
    },
    /// Delivers a message to subscribers and changes no row. Needs format level 2.
    Message(Message),
}

/// A whole entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub header: Header,
    /// Its operations: range deletes first, then rows in key order, then messages as published.
    pub ops: Vec<RowOp>,
}

const OP_PUT: u8 = 1;
const OP_DELETE: u8 = 2;
const OP_DELETE_RANGE: u8 = 3;
const OP_MESSAGE: u8 = 4;
/// What an operation takes besides its byte strings: its type, two lengths, and flags.
const OP_FRAME_BYTES_MAX: usize = 12;

impl Header {
    fn encode(&self, out: &mut Encoder) {
        out.put_varint(self.evaluation.term);
        out.put_varint(self.evaluation.seq);
        out.put_origin(self.origin);
        out.put_stamp(self.first);
        out.put_stamp(self.last);
        out.put_hlc(self.clock);
        out.put_option(self.slots, |out, slots| out.put_slots(slots));
    }

    fn decode(input: &mut Decoder<'_>) -> Result<Header, DecodeError> {
        Ok(Header {
            evaluation: Evaluation { term: input.varint()?, seq: input.varint()? },
            origin: input.origin()?,
            first: input.stamp()?,
            last: input.stamp()?,
            clock: input.hlc()?,
            slots: input.option(|input| input.slots())?,
        })
    }

    /// Reads the header of an encoded entry, without its operations and without its checksum.
    pub fn peek(entry: &[u8]) -> Result<Header, DecodeError> {
        let mut input = Decoder::new(entry);
        input.version(ENTRY_VERSION)?;
        Header::decode(&mut input)
    }
}

impl RowOp {
    /// An upper bound on the encoded size.
    fn bytes_max(&self) -> usize {
        OP_FRAME_BYTES_MAX
            + match self {
                RowOp::Put { key, value, .. } => key.len() + value.len(),
                RowOp::Delete { key } => key.len(),
                RowOp::DeleteRange { from, to } => from.len() + to.len(),
                RowOp::Message(message) => message.bytes(),
            }
    }

    pub fn encode(&self, out: &mut Encoder) {
        match self {
            RowOp::Put { key, value, parts } => {
                out.put_u8(OP_PUT);
                out.put_bytes(key);
                out.put_bytes(value);
                out.put_varint(u64::from(*parts));
            }
            RowOp::Delete { key } => {
                out.put_u8(OP_DELETE);
                out.put_bytes(key);
            }
            RowOp::DeleteRange { from, to } => {
                out.put_u8(OP_DELETE_RANGE);
                out.put_bytes(from);
                out.put_bytes(to);
            }
            RowOp::Message(message) => {
                out.put_u8(OP_MESSAGE);
                message.encode(out);
            }
        }
    }

    pub fn decode(input: &mut Decoder<'_>) -> Result<RowOp, DecodeError> {
        match input.u8()? {
            OP_PUT => Ok(RowOp::Put {
                key: input.bytes(ROW_BYTES_MAX)?,
                value: input.bytes(ROW_BYTES_MAX)?,
                parts: u16::try_from(input.varint()?)
                    .map_err(|_| input.error("a parts mask of 16 bits"))?,
            }),
            OP_DELETE => Ok(RowOp::Delete { key: input.bytes(ROW_BYTES_MAX)? }),
            OP_DELETE_RANGE => Ok(RowOp::DeleteRange {
                from: input.bytes(ROW_BYTES_MAX)?,
                to: input.bytes(ROW_BYTES_MAX)?,
            }),
            OP_MESSAGE => Message::decode(input).map(RowOp::Message),
            _ => Err(input.error("an operation (1 put, 2 delete, 3 delete range, 4 message)")),
        }
    }
}

impl Entry {
    /// Whether an encoded entry deletes ranges. Only the first operation needs to be read.
    pub fn deletes_ranges(entry: &[u8]) -> bool {
        let mut input = Decoder::new(entry);
        let header = input.version(ENTRY_VERSION).and_then(|_| Header::decode(&mut input));
        header.is_ok()
            && input.varint().is_ok_and(|ops| ops > 0)
            && input.u8() == Ok(OP_DELETE_RANGE)
    }

    /// The format level of an encoded entry.
    pub fn level_of(entry: &[u8]) -> FormatLevel {
        entry.first().map_or(FormatLevel::ONE, |version| FormatLevel(*version))
    }

    /// Encodes the entry at format level 1.
    pub fn encode(&self) -> Bytes {
        self.encode_at(FormatLevel::ONE)
    }

    /// Its bytes: version, header, operations, crc32c. The version is `level` whatever the entry
    /// holds, so that an earlier release stops at it instead of misreading its rows.
    pub fn encode_at(&self, level: FormatLevel) -> Bytes {
        let mut out =
            Encoder::with_capacity(128 + self.ops.iter().map(RowOp::bytes_max).sum::<usize>());
        out.put_u8(level.0);
        self.header.encode(&mut out);
        out.put_varint(self.ops.len() as u64);
        for op in &self.ops {
            op.encode(&mut out);
        }
        out.seal(0);
        out.into_bytes()
    }

    /// Decodes an entry; its rows share the input buffer. An unknown version or operation is an
    /// error, so that a replica or syncer stops with a reason instead of skipping the entry.
    pub fn decode(sealed: &Bytes) -> Result<Entry, DecodeError> {
        let body = unseal_bytes(sealed)?;
        let mut input = Decoder::shared(&body);
        input.version(ENTRY_VERSION)?;
        let header = Header::decode(&mut input)?;
        let count = input.count(ENTRY_BYTES_MAX, 2)?;
        let mut ops = Vec::with_capacity(count);
        for _ in 0..count {
            ops.push(RowOp::decode(&mut input)?);
        }
        input.finish()?;
        Ok(Entry { header, ops })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::ids::{ClusterId, Incarnation};
    use flotilla_topology::slot::Slot;
    use proptest::prelude::*;

    fn entry() -> Entry {
        let stamp = |n| Stamp { hlc: Hlc(n), cluster: ClusterId(2) };
        Entry {
            header: Header {
                evaluation: Evaluation { term: 3, seq: 9 },
                origin: Origin { cluster: ClusterId(2), incarnation: Incarnation(1) },
                first: stamp(100),
                last: stamp(101),
                clock: Hlc(101),
                slots: Some(SlotRange { first: Slot(5), last: Slot(7) }),
            },
            ops: vec![
                RowOp::DeleteRange { from: Bytes::from_static(b"a"), to: Bytes::from_static(b"b") },
                RowOp::Put {
                    key: Bytes::from_static(b"k"),
                    value: Bytes::from_static(b"v"),
                    parts: 5,
                },
                RowOp::Delete { key: Bytes::from_static(b"z") },
            ],
        }
    }

    #[test]
    fn version_1_has_these_bytes() {
        let hex: String = entry().encode().iter().map(|b| format!("{b:02x}")).collect();
        assert_eq!(hex, include_str!("entry.v1.hex").trim());
        assert_eq!(Entry::decode(&entry().encode()).unwrap(), entry());
        assert_eq!(Header::peek(&entry().encode()).unwrap(), entry().header);
    }

    #[test]
    fn version_2_differs_in_its_version_byte_and_a_later_one_is_refused() {
        let (one, two) = (entry().encode(), entry().encode_at(FormatLevel::TWO));
        assert_eq!((two[0], &two[1..two.len() - 4]), (2, &one[1..one.len() - 4]));
        assert_eq!(Entry::level_of(&two), FormatLevel::TWO);
        assert_eq!(Entry::decode(&two).unwrap(), entry());
        assert!(Entry::decode(&entry().encode_at(FormatLevel(ENTRY_VERSION + 1))).is_err());
    }

    #[test]
    fn range_deletes_are_seen_without_decoding() {
        let mut entry = entry();
        assert!(Entry::deletes_ranges(&entry.encode()));
        while !entry.ops.is_empty() {
            entry.ops.remove(0);
            assert!(!Entry::deletes_ranges(&entry.encode()));
        }
    }

    #[test]
    fn a_message_operation_has_these_bytes() {
        let (kind, channel, payload) = (crate::MessageKind::Plain, "c".into(), "hi".into());
        let op = RowOp::Message(Message { kind, channel, payload, ships: false });
        let mut out = Encoder::new();
        op.encode(&mut out);
        assert_eq!(out.as_slice(), b"\x04\x01\x00\x01c\x02hi");
        assert_eq!(RowOp::decode(&mut Decoder::new(out.as_slice())).unwrap(), op);
    }

    #[test]
    fn every_truncation_and_every_flipped_bit_is_refused() {
        let bytes = entry().encode();
        for end in 0..bytes.len() {
            assert!(Entry::decode(&bytes.slice(..end)).is_err());
        }
        for bit in 0..bytes.len() * 8 {
            let mut bad = bytes.to_vec();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(Entry::decode(&bad.into()).is_err());
        }
    }

    #[test]
    fn sequence_guard_admits_only_consecutive_entries_of_its_term() {
        let mut fence = SequenceGuard::default();
        fence.blank(4);
        assert!(fence.admit(4, Evaluation { term: 4, seq: 1 }));
        assert!(!fence.admit(4, Evaluation { term: 4, seq: 3 }), "2 was refused");
        assert!(!fence.admit(4, Evaluation { term: 4, seq: 1 }), "a repeat");
        assert!(!fence.admit(5, Evaluation { term: 4, seq: 2 }), "appended in a later term");
        assert!(!fence.admit(5, Evaluation { term: 5, seq: 2 }), "its blank is not applied");
        assert!(fence.admit(4, Evaluation { term: 4, seq: 2 }));
    }

    proptest! {
        #[test]
        fn garbage_is_refused_without_a_panic(bytes: Vec<u8>) {
            let _ = Entry::decode(&Bytes::from(bytes.clone()));
            let mut sealed = Encoder::from(bytes);
            sealed.seal(0);
            let _ = Entry::decode(&sealed.into_bytes());
        }
    }
}

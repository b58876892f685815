//! The element names and values of a stream.
//!
//! | name | value, after the name's first byte |
//! |---|---|
//! | 0 `PROGRESS`, group, generation, origin unless it is a start | see [`Progress`] |
//! | 0 `PROGRESS`, group | the same: see `carried` |
//! | 1 `SHARE`, cluster (1), incarnation (4) | last ID, highest deleted ID, entries added |
//! | 2 `GROUP`, group | last delivered ID, entries read, consumers, pending entries |
//! | 3 `CONSUMER`, group, consumer | time last seen, time last active, pending entries |
//! | 4 `PENDING`, group, ID, in a shared group a tag | delivery time, deliveries, consumer |
//! | 5 `OWNED`, group, consumer, ID | nothing: it lists the pending entries of one consumer |
//! | 6 `ENTRY`, ID | alternating fields and values, each with its length |
//!
//! An ID in a name takes 16 bytes. A group or consumer that is not the last part of a name has a
//! length of two bytes before it. Numbers in values are varints.

use super::id::StreamId;
use super::runs::{Run, Runs};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_model::types::stream::{
    CONSUMER, ENTRY, ID_BYTES, PENDING, PROGRESS, put_fields, take_fields,
};
use flotilla_topology::ids::{ClusterId, Origin};
use flotilla_topology::stamp::Stamp;

const SHARE: u8 = 1;
const GROUP: u8 = 2;
const OWNED: u8 = 5;

/// The longest name of a group or consumer: each pending entry repeats both.
pub(crate) const NAME_BYTES_MAX: usize = 4096;

/// The prefix of all counter shares.
pub(crate) const SHARES: &[u8] = &[SHARE];
/// The prefix of all groups.
pub(crate) const GROUPS: &[u8] = &[GROUP];
/// The prefix of all entries.
pub(crate) const ENTRIES: &[u8] = &[ENTRY];

/// An element name: a prefix, and what identifies the element under it.
pub(crate) fn name(prefix: &[u8], last: &[u8]) -> Bytes {
    [prefix, last].concat().into()
}

pub(crate) fn entry_name(id: StreamId) -> Bytes {
    name(ENTRIES, &id.to_bytes())
}

pub(crate) fn share_name(origin: Origin) -> Bytes {
    name(&[SHARE, origin.cluster.0], &origin.incarnation.0.to_be_bytes())
}

/// The prefix of a shared group's progress.
pub(super) fn progress_of(group: &[u8]) -> Vec<u8> {
    prefix(PROGRESS, &[group])
}

/// The name of a start, or of what an origin has delivered since.
pub(super) fn progress_name(group: &[u8], generation: Stamp, origin: Option<Origin>) -> Bytes {
    let mut rest = Encoder::new();
    rest.put_stamp(generation);
    if let Some(origin) = origin {
        rest.put_u8(origin.cluster.0);
        rest.put_raw(&origin.incarnation.0.to_be_bytes());
    }
    name(&progress_of(group), rest.as_slice())
}

/// The prefix of a group's consumers.
pub(crate) fn consumers_of(group: &[u8]) -> Vec<u8> {
    prefix(CONSUMER, &[group])
}

/// The prefix of a group's pending entries.
pub(crate) fn pending_of(group: &[u8]) -> Vec<u8> {
    prefix(PENDING, &[group])
}

/// The prefix of the IDs that are pending with one consumer.
pub(crate) fn owned_by(group: &[u8], consumer: &[u8]) -> Vec<u8> {
    prefix(OWNED, &[group, consumer])
}

/// The prefix of the IDs that are pending with any consumer of a group.
pub(super) fn owned_in(group: &[u8]) -> Vec<u8> {
    prefix(OWNED, &[group])
}

/// The consumer in a name under [`owned_in`], given the length of that prefix.
pub(super) fn owner_after(prefix: usize, name: &[u8]) -> Result<&[u8], DecodeError> {
    let owner = name.get(prefix..).and_then(|rest| {
        let (length, rest) = rest.split_first_chunk::<2>()?;
        rest.get(..usize::from(u16::from_be_bytes(*length)))
    });
    owner.ok_or(DecodeError { expected: "the name of a consumer", offset: 0 })
}

/// The prefixes of all elements that belong to a group, except its own and its progress.
pub(crate) fn parts_of(group: &[u8]) -> [Vec<u8>; 3] {
    [CONSUMER, PENDING, OWNED].map(|kind| prefix(kind, &[group]))
}

fn prefix(kind: u8, parts: &[&[u8]]) -> Vec<u8> {
    let mut out = vec![kind];
    for part in parts {
        // A name that is too long to be stored gets a length that no stored name has.
        out.extend_from_slice(&u16::try_from(part.len()).unwrap_or(u16::MAX).to_be_bytes());
        out.extend_from_slice(part);
    }
    out
}

/// The ID at the end of an element name.
pub(crate) fn id_in(name: &[u8]) -> Result<StreamId, DecodeError> {
    let missing = DecodeError { expected: "a stream ID", offset: 0 };
    name.last_chunk().map(|bytes| StreamId::from_bytes(*bytes)).ok_or(missing)
}

/// The ID that follows a prefix of this length in an element name.
pub(super) fn id_after(prefix: usize, name: &[u8]) -> Result<StreamId, DecodeError> {
    id_in(name.get(prefix..prefix + ID_BYTES).unwrap_or_default())
}

/// The value of an element.
pub(crate) trait Value: Sized {
    /// The first byte of the value and of the element's name.
    const KIND: u8;

    fn put(&self, out: &mut Encoder);

    fn take(input: &mut Decoder<'_>) -> Result<Self, DecodeError>;

    fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(Self::KIND);
        self.put(&mut out);
        out.into_bytes()
    }

    fn decode(value: &Bytes) -> Result<Self, DecodeError> {
        let mut input = Decoder::shared(value);
        let other = input.error("a stream element of the kind that its name has");
        if input.u8()? != Self::KIND {
            return Err(other);
        }
        let decoded = Self::take(&mut input)?;
        input.finish()?;
        Ok(decoded)
    }
}

fn put_id(out: &mut Encoder, id: StreamId) {
    out.put_varint(id.ms);
    out.put_varint(id.seq);
}

fn take_id(input: &mut Decoder<'_>) -> Result<StreamId, DecodeError> {
    Ok(StreamId { ms: input.varint()?, seq: input.varint()? })
}

/// One cluster's share of a stream's counters. Each cluster writes only its own, so a later write
/// with a lower ID cannot move the last ID back. A share also keeps an empty stream in existence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct CounterShare {
    pub(crate) last_id: StreamId,
    pub(crate) max_deleted_id: StreamId,
    /// Negative if XSETID took back more than this cluster had added.
    pub(crate) entries_added: i64,
}

impl CounterShare {
    /// The counters of two clusters together.
    pub(crate) fn and(self, other: CounterShare) -> CounterShare {
        CounterShare {
            last_id: self.last_id.max(other.last_id),
            max_deleted_id: self.max_deleted_id.max(other.max_deleted_id),
            entries_added: self.entries_added.saturating_add(other.entries_added),
        }
    }
}

impl Value for CounterShare {
    const KIND: u8 = SHARE;

    fn put(&self, out: &mut Encoder) {
        put_id(out, self.last_id);
        put_id(out, self.max_deleted_id);
        out.put_signed(self.entries_added);
    }

    fn take(input: &mut Decoder<'_>) -> Result<CounterShare, DecodeError> {
        let (last_id, max_deleted_id) = (take_id(input)?, take_id(input)?);
        Ok(CounterShare { last_id, max_deleted_id, entries_added: input.signed()? })
    }
}

/// A consumer group. In a shared one, only CREATE and SETID write it, and its counts are unused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Group {
    pub(crate) last_delivered: StreamId,
    /// How many entries were ever added up to `last_delivered`, if that is known.
    pub(crate) entries_read: Option<i64>,
    pub(crate) consumers: u64,
    pub(crate) pending: u64,
}

impl Value for Group {
    const KIND: u8 = GROUP;

    fn put(&self, out: &mut Encoder) {
        put_id(out, self.last_delivered);
        out.put_option(self.entries_read, Encoder::put_signed);
        out.put_varint(self.consumers);
        out.put_varint(self.pending);
    }

    fn take(input: &mut Decoder<'_>) -> Result<Group, DecodeError> {
        Ok(Group {
            last_delivered: take_id(input)?,
            entries_read: input.option(|input| input.signed())?,
            consumers: input.varint()?,
            pending: input.varint()?,
        })
    }
}

/// What a start of a shared group skips, or what one origin has delivered: see `positions`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Progress {
    pub(super) last_delivered: StreamId,
    pub(super) entries_read: Option<i64>,
    /// The group has passed all entries up to this ID that the writer's origin index lacks.
    pub(super) searched: StreamId,
    /// A checksum of the generations for which `searched` holds.
    pub(super) searched_under: u64,
    pub(super) runs: Runs,
}

impl Progress {
    pub(super) fn start(state: &Group, runs: Runs) -> Progress {
        let Group { last_delivered, entries_read, .. } = *state;
        Progress { last_delivered, entries_read, runs, ..Progress::default() }
    }

    /// The position that XINFO shows.
    pub(super) fn reached(&self) -> (StreamId, Option<i64>) {
        (self.last_delivered, self.entries_read)
    }
}

impl Value for Progress {
    const KIND: u8 = PROGRESS;

    fn put(&self, out: &mut Encoder) {
        put_id(out, self.last_delivered);
        out.put_option(self.entries_read, Encoder::put_signed);
        put_id(out, self.searched);
        out.put_varint(self.searched_under);
        for run in self.runs.all() {
            out.put_u8(run.cluster.0);
            put_id(out, run.first);
            put_id(out, run.last);
        }
    }

    fn take(input: &mut Decoder<'_>) -> Result<Progress, DecodeError> {
        let (last_delivered, entries_read) = (take_id(input)?, input.option(|it| it.signed())?);
        let (searched, searched_under) = (take_id(input)?, input.varint()?);
        let mut runs = Vec::new();
        while !input.is_empty() {
            let cluster = ClusterId(input.u8()?);
            runs.push(Run { cluster, first: take_id(input)?, last: take_id(input)? });
        }
        let runs = runs.into_iter().collect();
        Ok(Progress { last_delivered, entries_read, searched, searched_under, runs })
    }
}

/// The fuzz target for a consumer group's progress.
#[cfg(feature = "lab")]
pub fn progress_fuzz_target() -> flotilla_base::fuzz::Target {
    let (first, last) = (StreamId { ms: 300, seq: 2 }, StreamId::MAX);
    let runs = [1, 7].map(|cluster| Run { cluster: ClusterId(cluster), first, last });
    let group = Group { last_delivered: first, entries_read: Some(5), ..Group::default() };
    let values = vec![Progress::default(), Progress::start(&group, runs.into_iter().collect())];
    flotilla_base::fuzz::Target::new(
        "consumer group progress",
        values,
        Progress::decode,
        Progress::encode,
    )
}

/// A member of a consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Consumer {
    /// When it last tried to read or claim.
    pub(crate) seen_ms: u64,
    /// When it last took an entry, if ever.
    pub(crate) active_ms: Option<u64>,
    pub(crate) pending: u64,
}

impl Value for Consumer {
    const KIND: u8 = CONSUMER;

    fn put(&self, out: &mut Encoder) {
        out.put_varint(self.seen_ms);
        out.put_option(self.active_ms, Encoder::put_varint);
        out.put_varint(self.pending);
    }

    fn take(input: &mut Decoder<'_>) -> Result<Consumer, DecodeError> {
        let (seen_ms, active_ms) = (input.varint()?, input.option(|input| input.varint())?);
        Ok(Consumer { seen_ms, active_ms, pending: input.varint()? })
    }
}

/// An entry that was delivered to a consumer and is not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Pending {
    pub(crate) delivered_ms: u64,
    pub(crate) deliveries: u64,
    pub(crate) consumer: Bytes,
}

impl Value for Pending {
    const KIND: u8 = PENDING;

    fn put(&self, out: &mut Encoder) {
        out.put_varint(self.delivered_ms);
        out.put_varint(self.deliveries);
        out.put_bytes(&self.consumer);
    }

    fn take(input: &mut Decoder<'_>) -> Result<Pending, DecodeError> {
        let (delivered_ms, deliveries) = (input.varint()?, input.varint()?);
        Ok(Pending { delivered_ms, deliveries, consumer: input.bytes(NAME_BYTES_MAX)? })
    }
}

/// An ID in the list of one consumer's pending entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Owned;

impl Value for Owned {
    const KIND: u8 = OWNED;

    fn put(&self, _: &mut Encoder) {}

    fn take(_: &mut Decoder<'_>) -> Result<Owned, DecodeError> {
        Ok(Owned)
    }
}

/// The alternating fields and values of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fields(pub(crate) Vec<Bytes>);

impl Fields {
    pub(crate) fn bytes(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }
}

impl Value for Fields {
    const KIND: u8 = ENTRY;

    fn put(&self, out: &mut Encoder) {
        put_fields(out, &self.0);
    }

    fn take(input: &mut Decoder<'_>) -> Result<Fields, DecodeError> {
        take_fields(input).map(Fields)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::ids::Incarnation;
    use flotilla_topology::stamp::Hlc;
    use std::fmt::Debug;

    const ID: StreamId = StreamId { ms: 300, seq: 2 };

    fn check<V: Value + PartialEq + Debug>(value: V, golden: &'static [u8]) {
        assert_eq!(value.encode(), golden);
        assert_eq!(V::decode(&Bytes::from_static(golden)).unwrap(), value);
        assert!(V::decode(&name(&[9], &golden[1..])).is_err(), "another kind");
        assert!(V::decode(&name(golden, &[1])).is_err(), "trailing bytes");
    }

    #[test]
    fn golden_values() {
        let text = Bytes::from_static;
        let share = CounterShare { last_id: ID, max_deleted_id: StreamId::ZERO, entries_added: 3 };
        check(share, b"\x01\xAC\x02\x02\0\0\x06");
        let group = Group { last_delivered: ID, entries_read: Some(1), consumers: 4, pending: 5 };
        check(group, b"\x02\xAC\x02\x02\x01\x02\x04\x05");
        check(Consumer { seen_ms: 7, active_ms: Some(6), pending: 2 }, b"\x03\x07\x01\x06\x02");
        check(
            Pending { delivered_ms: 7, deliveries: 2, consumer: text(b"c") },
            b"\x04\x07\x02\x01c",
        );
        let run = Run { cluster: ClusterId(7), first: StreamId::ZERO, last: ID };
        let start = Progress::start(&group, [run].into_iter().collect());
        check(
            Progress { searched: ID, searched_under: 9, ..start },
            b"\0\xAC\x02\x02\x01\x02\xAC\x02\x02\x09\x07\0\0\xAC\x02\x02",
        );
        check(Owned, b"\x05");
        check(Fields(vec![text(b"f"), text(b"")]), b"\x06\x01f\0");
    }

    proptest::proptest! {
        #[test]
        fn any_progress_that_decodes_survives_encoding(
            bytes in proptest::collection::vec(0..3_u8, 0..24)
        ) {
            if let Ok(progress) = Progress::decode(&name(&[PROGRESS], &bytes)) {
                assert_eq!(Progress::decode(&progress.encode()).unwrap(), progress);
            }
        }
    }

    #[test]
    fn golden_names() {
        let origin = Origin { cluster: ClusterId(7), incarnation: Incarnation(2) };
        assert_eq!(share_name(origin), b"\x01\x07\0\0\0\x02"[..]);
        assert_eq!(name(GROUPS, b"g"), b"\x02g"[..]);
        let generation = Stamp { hlc: Hlc(5), cluster: ClusterId(3) };
        assert_eq!(
            progress_name(b"g", generation, Some(origin)),
            b"\0\0\x01g\0\0\0\0\0\0\0\x05\x03\x07\0\0\0\x02"[..]
        );
        assert_eq!(consumers_of(b"g"), b"\x03\0\x01g");
        assert_eq!(pending_of(b"g"), b"\x04\0\x01g");
        assert_eq!(owned_by(b"g", b"c"), b"\x05\0\x01g\0\x01c");
        assert_eq!(entry_name(ID), b"\x06\0\0\0\0\0\0\x01\x2C\0\0\0\0\0\0\0\x02"[..]);
    }
}

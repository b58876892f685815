//! Full-sync requests to replicas, and their responses: the payload of RPC kind 36.

use crate::messages::sync::EFFECT_BYTES_MAX;
use crate::sync::full::compare::{Different, KeyState, RangeDigest, RangeKeys, States, Wanted};
use crate::sync::full::import_request::SyncSnapshotMeta;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, put_list, take_list, wire};
use flotilla_model::full_state::{RangeRows, Resume, RowRange};
use flotilla_topology::ids::{ClusterId, GroupId, LogId};
use flotilla_topology::slot::SlotRange;

const SOURCE_VERSION: u8 = 1;
/// Maximum number of keys in one comparison. Each takes 16 bytes.
pub const KEYS_MAX: usize = 1 << 16;
/// Maximum number of row ranges in one message.
pub const RANGES_MAX: usize = 4096;
/// Maximum number of row ranges in one answer that carries rows.
pub const PARTS_MAX: usize = 512;
/// Maximum number of effects in one answer.
pub const ROWS_MAX: usize = 2048;

type Decoded<T> = Result<T, DecodeError>;

/// A read-only request of a full sync to a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SourceRequest {
    /// Takes a sync snapshot of a group. A replica that has not applied `after` refuses.
    Cut {
        /// The group.
        group: GroupId,
        /// The snapshot must include the log up to this position.
        after: LogId,
        /// Whether rows will be read: otherwise only the position is wanted.
        keep: bool,
        /// The receiving cluster, or 0 for none. It must be in the group's live set, or the group
        /// would keep garbage-collecting data that the snapshot still holds.
        peer: ClusterId,
        /// The version of the live set that the group must have applied, so that the snapshot has
        /// every write that the group will ever accept from a fenced cluster.
        mesh: u64,
    },
    /// Computes one step's state digests of some slots.
    States {
        /// The snapshot id from [`SourceAnswer::Cut`].
        cut: u64,
        /// The slots to digest.
        slots: SlotRange,
        /// Where to start within the first slot.
        from: Option<Resume>,
        /// Whether to include empty ranges.
        all: bool,
    },
    /// Computes the state digests of the keys in some row ranges.
    Keys {
        /// The snapshot id from [`SourceAnswer::Cut`].
        cut: u64,
        /// The row ranges whose keys to list.
        stretches: Vec<RowRange>,
    },
    /// Reads rows from a sync snapshot.
    Rows {
        /// The snapshot id from [`SourceAnswer::Cut`].
        cut: u64,
        /// The rows to read.
        wanted: Vec<Wanted>,
    },
    /// Releases a sync snapshot.
    Drop {
        /// The snapshot id from [`SourceAnswer::Cut`].
        cut: u64,
    },
    /// Asks a target which of these row ranges differ from its own.
    CompareStates {
        /// The receiving group.
        group: GroupId,
        /// The source's digests.
        states: Vec<RangeDigest>,
    },
    /// Asks a target which of these keys differ from its own.
    CompareKeys {
        /// The receiving group.
        group: GroupId,
        /// The source's digests.
        keys: Vec<RangeKeys>,
    },
}

/// A replica's answer to a [`SourceRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SourceAnswer {
    /// A sync snapshot was taken.
    Cut {
        /// The id for reading the snapshot, or 0 if it is not kept.
        cut: u64,
        /// The snapshot's metadata.
        state: SyncSnapshotMeta,
    },
    /// State digests.
    States(States),
    /// The key digests of a non-empty prefix of the requested ranges.
    Keys(Vec<RangeKeys>),
    /// The rows of a non-empty prefix of the requested ranges. The last range may be truncated, and
    /// its remainder then starts at the end given here.
    Rows(Vec<RangeRows>),
    /// Row ranges that differ.
    Different(Vec<Different>),
    /// The rows that must be sent.
    Wanted(Vec<Wanted>),
    /// The sync snapshot was released.
    Dropped,
}

wire! {
    /// The encoding of state digests.
    pub fn put_states(&[RangeDigest]), take_states -> Vec<RangeDigest> =
        list(RANGES_MAX, RowRange::BYTES_MIN + 9, RangeDigest {
            stretch: RowRange,
            sum: u64,
            rows: varint,
        })
}

/// Appends a list of differing row ranges.
pub fn put_different(out: &mut Encoder, list: &[Different]) {
    put_list(out, list, |different, out| {
        out.put_varint(different.at as u64);
        out.put_bool(different.empty);
    });
}

/// Reads a list of differing row ranges.
pub fn take_different(from: &mut Decoder<'_>) -> Decoded<Vec<Different>> {
    take_list(from, RANGES_MAX, 2, |from| {
        let error = from.error("an index into a list of row ranges");
        let at = usize::try_from(from.varint()?).ok().filter(|at| *at < RANGES_MAX);
        Ok(Different { at: at.ok_or(error)?, empty: from.bool()? })
    })
}

wire! {
    /// The encoding of state digests of keys.
    pub fn put_keys(&[RangeKeys]), take_keys -> Vec<RangeKeys> =
        list(RANGES_MAX, RowRange::BYTES_MIN + 1, RangeKeys {
            stretch: RowRange,
            keys: list(KEYS_MAX, 16, KeyState { key: u64, sum: u64 }),
        })
}

wire! {
    /// The encoding of a list of wanted rows.
    pub fn put_wanted(&[Wanted]), take_wanted -> Vec<Wanted> =
        list(RANGES_MAX, RowRange::BYTES_MIN + 1, Wanted {
            stretch: RowRange,
            keys: option(list(KEYS_MAX, 8, u64)),
        })
}

wire! {
    /// The encoding of rows. Decoded effects share the given bytes.
    pub fn put_rows(&[RangeRows]), take_rows -> Vec<RangeRows> =
        list(PARTS_MAX, RowRange::BYTES_MIN + 1, RangeRows {
            stretch: RowRange,
            effects: list(ROWS_MAX, 1, bytes(EFFECT_BYTES_MAX)),
        })
}

impl SourceRequest {
    /// The row ranges in the request.
    pub fn stretches(&self) -> Vec<&RowRange> {
        match self {
            SourceRequest::Keys { stretches, .. } => stretches.iter().collect(),
            SourceRequest::Rows { wanted, .. } => wanted.iter().map(|one| &one.stretch).collect(),
            SourceRequest::CompareStates { states, .. } => {
                states.iter().map(|one| &one.stretch).collect()
            }
            SourceRequest::CompareKeys { keys, .. } => {
                keys.iter().map(|one| &one.stretch).collect()
            }
            _ => Vec::new(),
        }
    }
}

wire! { enum SourceRequest, "a full-sync request (1 to 7)" {
    1 => Cut { group, after, keep, peer, mesh: varint },
    2 => States { cut: u64, slots, from: option(Resume), all },
    3 => Keys { cut: u64, stretches: list(RANGES_MAX, RowRange::BYTES_MIN, RowRange) },
    4 => Rows { cut: u64, wanted: with(put_wanted, take_wanted) },
    5 => Drop { cut: u64 },
    6 => CompareStates { group, states: with(put_states, take_states) },
    7 => CompareKeys { group, keys: with(put_keys, take_keys) },
}}
wire! { payload SourceRequest, SOURCE_VERSION, shared }

wire! { enum SourceAnswer, "a full-sync response (1 to 7)" {
    1 => Cut { cut: u64, state: SyncSnapshotMeta },
    2 => States(step: States { states: with(put_states, take_states), next: option(RowRange) }),
    3 => Keys(keys: with(put_keys, take_keys)),
    4 => Rows(rows: with(put_rows, take_rows)),
    5 => Different(different: with(put_different, take_different)),
    6 => Wanted(wanted: with(put_wanted, take_wanted)),
    7 => Dropped,
}}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use flotilla_base::codec::WireValue;
    use flotilla_topology::slot::Slot;

    #[test]
    fn requests_and_answers_survive_the_wire() {
        let slots = SlotRange::partition(1, 3);
        let from = Some(Resume::at(slots));
        let whole = RowRange::of_slot(Slot(3));
        let part = RowRange { slot: Slot(9), from: from.clone(), to: from.clone() };
        let states = [&whole, &part].map(|stretch| RangeDigest {
            stretch: stretch.clone(),
            sum: u64::MAX,
            rows: 7,
        });
        let key = KeyState { key: 1, sum: 2 };
        let keys = vec![RangeKeys { stretch: part.clone(), keys: vec![key] }];
        let wanted = vec![
            Wanted::all(whole.clone()),
            Wanted { stretch: part.clone(), keys: Some(vec![1, 2]) },
        ];
        let requests = [
            SourceRequest::Cut {
                group: GroupId(3),
                after: LogId { term: 1, index: 9 },
                keep: true,
                peer: ClusterId(2),
                mesh: 300,
            },
            SourceRequest::States { cut: 5, slots, from, all: true },
            SourceRequest::Keys { cut: 5, stretches: vec![whole.clone(), part.clone()] },
            SourceRequest::Rows { cut: 5, wanted: wanted.clone() },
            SourceRequest::Drop { cut: 5 },
            SourceRequest::CompareStates { group: GroupId(3), states: states.to_vec() },
            SourceRequest::CompareKeys { group: GroupId(3), keys: keys.clone() },
        ];
        for request in requests {
            let bytes = request.encode();
            assert_eq!(SourceRequest::decode(&bytes).unwrap(), request);
            for end in 0..bytes.len() {
                assert!(SourceRequest::decode(&bytes.slice(..end)).is_err());
            }
        }
        let effects = vec![Bytes::from_static(b"x")];
        let answers = [
            SourceAnswer::States(States { states: states.to_vec(), next: Some(part.clone()) }),
            SourceAnswer::Keys(keys),
            SourceAnswer::Rows(vec![RangeRows { stretch: part, effects }]),
            SourceAnswer::Different(vec![Different { at: 300, empty: true }]),
            SourceAnswer::Wanted(wanted),
            SourceAnswer::Dropped,
        ];
        for answer in answers {
            let mut out = Encoder::new();
            answer.put(&mut out);
            let mut input = Decoder::new(out.as_slice());
            assert_eq!(SourceAnswer::take(&mut input).unwrap(), answer);
            input.finish().unwrap();
        }
    }
}

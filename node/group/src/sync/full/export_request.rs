//! Full-sync requests to replicas, and their responses: the payload of RPC kind 36.

use crate::messages::sync::{EFFECT_BYTES_MAX, WireValue};
use crate::sync::full::compare::{Different, KeyState, RangeDigest, RangeKeys, States, Wanted};
use crate::sync::full::import_request::SyncSnapshotMeta;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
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

fn put_list<T>(out: &mut Encoder, list: &[T], put: impl Fn(&mut Encoder, &T)) {
    out.put_varint(list.len() as u64);
    list.iter().for_each(|item| put(out, item));
}

fn take_list<'a, T>(
    from: &mut Decoder<'a>,
    max: usize,
    bytes_min: usize,
    take: impl Fn(&mut Decoder<'a>) -> Decoded<T>,
) -> Decoded<Vec<T>> {
    let count = from.count(max, bytes_min)?;
    (0..count).map(|_| take(from)).collect()
}

/// Appends state digests.
pub fn put_states(out: &mut Encoder, states: &[RangeDigest]) {
    put_list(out, states, |out, state| {
        state.stretch.put(out);
        out.put_u64(state.sum);
        out.put_varint(state.rows);
    });
}

/// Reads state digests.
pub fn take_states(from: &mut Decoder<'_>) -> Decoded<Vec<RangeDigest>> {
    take_list(from, RANGES_MAX, RowRange::BYTES_MIN + 9, |from| {
        Ok(RangeDigest { stretch: RowRange::take(from)?, sum: from.u64()?, rows: from.varint()? })
    })
}

/// Appends a list of differing row ranges.
pub fn put_different(out: &mut Encoder, list: &[Different]) {
    put_list(out, list, |out, different| {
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

/// Appends state digests of keys.
pub fn put_keys(out: &mut Encoder, list: &[RangeKeys]) {
    put_list(out, list, |out, RangeKeys { stretch, keys }| {
        stretch.put(out);
        put_list(out, keys, |out, state| {
            out.put_u64(state.key);
            out.put_u64(state.sum);
        });
    });
}

/// Reads state digests of keys.
pub fn take_keys(from: &mut Decoder<'_>) -> Decoded<Vec<RangeKeys>> {
    let state = |from: &mut Decoder<'_>| Ok(KeyState { key: from.u64()?, sum: from.u64()? });
    take_list(from, RANGES_MAX, RowRange::BYTES_MIN + 1, |from| {
        let stretch = RowRange::take(from)?;
        Ok(RangeKeys { stretch, keys: take_list(from, KEYS_MAX, 16, state)? })
    })
}

/// Appends a list of wanted rows.
pub fn put_wanted(out: &mut Encoder, list: &[Wanted]) {
    put_list(out, list, |out, Wanted { stretch, keys }| {
        stretch.put(out);
        out.put_option(keys.as_ref(), |out, keys| {
            put_list(out, keys, |out, hash| out.put_u64(*hash));
        });
    });
}

/// Reads a list of wanted rows.
pub fn take_wanted(from: &mut Decoder<'_>) -> Decoded<Vec<Wanted>> {
    take_list(from, RANGES_MAX, RowRange::BYTES_MIN + 1, |from| {
        let stretch = RowRange::take(from)?;
        let keys = from.option(|from| take_list(from, KEYS_MAX, 8, Decoder::u64))?;
        Ok(Wanted { stretch, keys })
    })
}

/// Appends rows.
pub fn put_rows(out: &mut Encoder, list: &[RangeRows]) {
    put_list(out, list, |out, RangeRows { stretch, effects }| {
        stretch.put(out);
        put_list(out, effects, |out, effect| out.put_bytes(effect));
    });
}

/// Reads rows; effects share the given bytes.
pub fn take_rows(from: &mut Decoder<'_>) -> Decoded<Vec<RangeRows>> {
    let effect = |from: &mut Decoder<'_>| from.bytes(EFFECT_BYTES_MAX);
    take_list(from, PARTS_MAX, RowRange::BYTES_MIN + 1, |from| {
        let stretch = RowRange::take(from)?;
        Ok(RangeRows { stretch, effects: take_list(from, ROWS_MAX, 1, effect)? })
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

    /// The payload of the RPC.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(SOURCE_VERSION);
        match self {
            SourceRequest::Cut { group, after, keep, peer, mesh } => {
                out.put_u8(1);
                out.put_group(*group);
                out.put_log_id(*after);
                out.put_bool(*keep);
                out.put_cluster(*peer);
                out.put_varint(*mesh);
            }
            SourceRequest::States { cut, slots, from, all } => {
                out.put_u8(2);
                out.put_u64(*cut);
                out.put_slots(*slots);
                out.put_option(from.as_ref(), |out, from| from.put(out));
                out.put_bool(*all);
            }
            SourceRequest::Keys { cut, stretches } => {
                out.put_u8(3);
                out.put_u64(*cut);
                put_list(&mut out, stretches, |out, stretch| stretch.put(out));
            }
            SourceRequest::Rows { cut, wanted } => {
                out.put_u8(4);
                out.put_u64(*cut);
                put_wanted(&mut out, wanted);
            }
            SourceRequest::Drop { cut } => {
                out.put_u8(5);
                out.put_u64(*cut);
            }
            SourceRequest::CompareStates { group, states } => {
                out.put_u8(6);
                out.put_group(*group);
                put_states(&mut out, states);
            }
            SourceRequest::CompareKeys { group, keys } => {
                out.put_u8(7);
                out.put_group(*group);
                put_keys(&mut out, keys);
            }
        }
        out.into_bytes()
    }

    pub fn decode(payload: &Bytes) -> Decoded<SourceRequest> {
        let mut from = Decoder::shared(payload);
        from.version(SOURCE_VERSION)?;
        let unknown = from.error("a full-sync request (1 to 7)");
        let request = match from.u8()? {
            1 => SourceRequest::Cut {
                group: from.group()?,
                after: from.log_id()?,
                keep: from.bool()?,
                peer: from.cluster()?,
                mesh: from.varint()?,
            },
            2 => SourceRequest::States {
                cut: from.u64()?,
                slots: from.slots()?,
                from: from.option(Resume::take)?,
                all: from.bool()?,
            },
            3 => {
                let cut = from.u64()?;
                let take = RowRange::take;
                let stretches = take_list(&mut from, RANGES_MAX, RowRange::BYTES_MIN, take)?;
                SourceRequest::Keys { cut, stretches }
            }
            4 => SourceRequest::Rows { cut: from.u64()?, wanted: take_wanted(&mut from)? },
            5 => SourceRequest::Drop { cut: from.u64()? },
            6 => SourceRequest::CompareStates {
                group: from.group()?,
                states: take_states(&mut from)?,
            },
            7 => SourceRequest::CompareKeys { group: from.group()?, keys: take_keys(&mut from)? },
            _ => return Err(unknown),
        };
        from.finish()?;
        Ok(request)
    }
}

impl WireValue for SourceAnswer {
    fn put(&self, out: &mut Encoder) {
        match self {
            SourceAnswer::Cut { cut, state } => {
                out.put_u8(1);
                out.put_u64(*cut);
                state.put(out);
            }
            SourceAnswer::States(States { states, next }) => {
                out.put_u8(2);
                put_states(out, states);
                out.put_option(next.as_ref(), |out, next| next.put(out));
            }
            SourceAnswer::Keys(keys) => {
                out.put_u8(3);
                put_keys(out, keys);
            }
            SourceAnswer::Rows(rows) => {
                out.put_u8(4);
                put_rows(out, rows);
            }
            SourceAnswer::Different(different) => {
                out.put_u8(5);
                put_different(out, different);
            }
            SourceAnswer::Wanted(wanted) => {
                out.put_u8(6);
                put_wanted(out, wanted);
            }
            SourceAnswer::Dropped => out.put_u8(7),
        }
    }

    fn take(from: &mut Decoder<'_>) -> Decoded<SourceAnswer> {
        let unknown = from.error("a full-sync response (1 to 7)");
        Ok(match from.u8()? {
            1 => SourceAnswer::Cut { cut: from.u64()?, state: SyncSnapshotMeta::take(from)? },
            2 => SourceAnswer::States(States {
                states: take_states(from)?,
                next: from.option(RowRange::take)?,
            }),
            3 => SourceAnswer::Keys(take_keys(from)?),
            4 => SourceAnswer::Rows(take_rows(from)?),
            5 => SourceAnswer::Different(take_different(from)?),
            6 => SourceAnswer::Wanted(take_wanted(from)?),
            7 => SourceAnswer::Dropped,
            _ => return Err(unknown),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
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

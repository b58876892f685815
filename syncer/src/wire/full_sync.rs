//! The messages of a full sync. Requests flow in one direction, one at a time, except that several
//! row chunks may be in flight.

use crate::wire::{Shape, put_body, take_body};
use flotilla_base::codec::{DecodeError, Decoder, Encoder, wire};
use flotilla_group::messages::sync::TEXT_BYTES_MAX;
use flotilla_group::sync::full::changes::{Basis, Page, Query};
use flotilla_group::sync::full::compare::{Different, RangeDigest, RangeKeys, Wanted};
use flotilla_group::sync::full::export_request::{
    put_different, put_keys, put_rows, put_states, put_wanted, take_different, take_keys,
    take_rows, take_states, take_wanted,
};
use flotilla_group::sync::full::import_request::SyncSnapshotMeta;
use flotilla_model::full_state::RangeRows;
use flotilla_topology::ids::LogId;
use flotilla_topology::slot::SLOT_COUNT;

type Decoded<T> = Result<T, DecodeError>;

/// A message on a full-sync stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FullSyncMessage {
    /// The first message: starts a full sync. Answered by `Opened` or `Older`.
    Open {
        /// Name of the namespace, the same in both clusters.
        namespace: String,
        /// Identifies this attempt.
        id: u64,
        /// The metadata of the sync snapshot.
        cut: Box<SyncSnapshotMeta>,
        /// The shape of the namespace in the sending cluster.
        shape: Shape,
    },
    /// All target groups have opened the full sync.
    Opened {
        /// A target is rejoining after a fence, and must drop the rows that were deleted meanwhile.
        /// Empty slots are then compared too, and a range that stays different is sent whole.
        rejoining: bool,
    },
    /// A target's cursor is past the snapshot, so the sender must take a newer one.
    Older {
        /// The target's cursor.
        cursor: LogId,
    },
    /// Asks which writes the target groups have. Answered by `Bases`.
    AskBases,
    /// The basis of each target group, or none at all if one has none.
    Bases(Vec<Basis>),
    /// Asks for the keys in a part of a target group's log. Answered by `Page`.
    AskPage(Query),
    /// `None` if the log cannot name the keys.
    Page(Option<Page>),
    /// Digests of row ranges, in order. Answered by `Different`.
    States(Vec<RangeDigest>),
    /// The ranges whose digests differ at the receiver.
    Different(Vec<Different>),
    /// Digests of the keys in some ranges. Answered by `Wanted`.
    Keys(Vec<RangeKeys>),
    /// The keys whose rows the receiver needs.
    Wanted(Vec<Wanted>),
    /// Rows by range; whole ranges if the receiver is rejoining. Answered by `Merged`.
    Rows(Vec<RangeRows>),
    /// The rows of single keys for a rejoining receiver, which only joins them. Answered by `Merged`.
    KeyRows(Vec<RangeRows>),
    /// One `Rows` message has been committed.
    Merged,
    /// The rows' timestamps are ahead of the target's clock. The receiver waits and retries.
    Parked {
        /// How far the timestamps are ahead.
        ahead_ms: u64,
    },
    /// Everything was sent. Answered by `Closed`.
    Close,
    /// The source group's cursor is now at the snapshot's position.
    Closed,
}

const OPEN_PLAIN: u8 = 1;
const OPEN_WITH_SHAPE: u8 = 13;

wire! { enum FullSyncMessage, "a full-sync message kind (1 to 18)" {
    2 => Opened { rejoining },
    3 => Older { cursor },
    4 => States(states: with(put_states, take_states)),
    5 => Different(different: with(put_different, take_different)),
    6 => Keys(keys: with(put_keys, take_keys)),
    7 => Wanted(wanted: with(put_wanted, take_wanted)),
    8 => Rows(rows: with(put_rows_body, take_rows_body)),
    9 => Merged,
    10 => Parked { ahead_ms: varint },
    11 => Close,
    12 => Closed,
    14 => KeyRows(rows: with(put_rows_body, take_rows_body)),
    15 => AskBases,
    16 => Bases(bases: list(SLOT_COUNT as usize, 1)),
    17 => AskPage(query),
    18 => Page(page),
} irregular {
    OPEN_PLAIN | OPEN_WITH_SHAPE => Open { namespace, id, cut, shape } with(put_open, take_open),
}}

fn put_open(out: &mut Encoder, namespace: &str, id: &u64, cut: &SyncSnapshotMeta, shape: &Shape) {
    out.put_u8(if shape.is_plain() { OPEN_PLAIN } else { OPEN_WITH_SHAPE });
    out.put_text(namespace);
    out.put_u64(*id);
    cut.put(out);
    shape.put(out);
}

fn take_open(from: &mut Decoder<'_>, kind: u8) -> Decoded<FullSyncMessage> {
    Ok(FullSyncMessage::Open {
        namespace: from.text(TEXT_BYTES_MAX)?.to_owned(),
        id: from.u64()?,
        cut: Box::new(SyncSnapshotMeta::take(from)?),
        shape: if kind == OPEN_PLAIN { Shape::default() } else { Shape::take(from)? },
    })
}

fn put_rows_body(out: &mut Encoder, rows: &[RangeRows]) {
    let mut body = Encoder::new();
    put_rows(&mut body, rows);
    put_body(out, body.as_slice());
}

fn take_rows_body(from: &mut Decoder<'_>) -> Decoded<Vec<RangeRows>> {
    let body = take_body(from)?;
    let mut from = Decoder::shared(&body);
    let rows = take_rows(&mut from)?;
    from.finish()?;
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Message;
    use bytes::Bytes;
    use flotilla_group::sync::full::compare::KeyState;
    use flotilla_model::entry::SequenceGuard;
    use flotilla_model::full_state::RowRange;
    use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, Origin};
    use flotilla_topology::slot::{Slot, SlotRange};
    use flotilla_topology::stamp::{Hlc, Stamp};

    fn all() -> Vec<FullSyncMessage> {
        let stamp = Stamp { hlc: Hlc(5), cluster: ClusterId(2) };
        let cut = SyncSnapshotMeta {
            origin: Origin { cluster: ClusterId(2), incarnation: Incarnation(1) },
            group: GroupId(4),
            slots: SlotRange::ALL,
            position: LogId { term: 2, index: 9 },
            fence: SequenceGuard { term: 2, next_seq: 3 },
            closed: stamp,
            forgotten_ms: 77,
            heard: Vec::new(),
            fenced: Vec::new(),
            home: None,
            histories: Vec::new(),
            holes: None,
            vector: vec![(ClusterId(1), stamp)],
        };
        let stretch = || RowRange::of_slot(Slot(7));
        let effects = vec![Bytes::from(vec![7; 3000]), Bytes::new()];
        let open = |shape| FullSyncMessage::Open {
            namespace: "default".into(),
            id: 9,
            cut: Box::new(cut.clone()),
            shape,
        };
        let key = KeyState { key: 1, sum: 2 };
        vec![
            open(Shape::default()),
            open(Shape::COLOCATED),
            FullSyncMessage::Opened { rejoining: true },
            FullSyncMessage::Older { cursor: LogId { term: 1, index: 2 } },
            FullSyncMessage::States(vec![RangeDigest { stretch: stretch(), sum: 1, rows: 2 }]),
            FullSyncMessage::Different(vec![Different { at: 0, empty: false }]),
            FullSyncMessage::Keys(vec![RangeKeys { stretch: stretch(), keys: vec![key] }]),
            FullSyncMessage::Wanted(vec![Wanted { stretch: stretch(), keys: Some(vec![1]) }]),
            FullSyncMessage::Rows(vec![RangeRows { stretch: stretch(), effects }]),
            FullSyncMessage::Merged,
            FullSyncMessage::Parked { ahead_ms: 700 },
            FullSyncMessage::Close,
            FullSyncMessage::Closed,
        ]
    }

    #[test]
    fn messages_survive_the_wire_and_garbage_is_refused() {
        for message in all() {
            let frame = Message::FullSync(message.clone()).encode().slice(4..);
            assert_eq!(Message::decode(&frame), Ok(Message::FullSync(message)));
            for end in 0..frame.len() {
                assert!(Message::decode(&frame.slice(..end)).is_err());
            }
            for bit in 0..frame.len().min(64) * 8 {
                let mut bad = frame.to_vec();
                bad[bit / 8] ^= 1 << (bit % 8);
                assert!(Message::decode(&bad.into()).is_err(), "a flipped bit");
            }
        }
    }
}

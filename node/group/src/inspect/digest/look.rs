//! Digest samples for the anti-entropy check between clusters. For each cell of a group, a sample
//! has a digest of the visible data and a digest of the whole state, visible or not.
//!
//! A cell is a slot, or the keys of a slot that hash to one bucket. Clusters are compared by
//! visible data. The state digest shows whether a cell was written between two samples, since
//! visible data can change and change back. The response also identifies the writes that the group
//! had seen: its clock, an upper bound on its timestamps, and its version vector.

use super::{Decoded, put_sum, take_sum, to_answer};
use crate::context::{GroupContext, eval_context};
use crate::messages::sync::{Answer, TEXT_BYTES_MAX, Vector, put_vector, take_vector};
use crate::replica::Group;
use crate::sync::cursor::{self, version_vector};
use crate::sync::full::compare::row_digests;
use crate::sync::live_set::LiveSet;
use crate::sync::{incarnation, reconcile};
use flotilla_base::codec::{Decoder, Encoder, WireValue, wire};
use flotilla_engine::meta::GroupMeta;
use flotilla_engine::rows::FrozenRows;
use flotilla_eval::{Mix, Txn};
use flotilla_model::view::{Overlay, Rows, View};
use flotilla_topology::ids::{ClusterId, GroupId};
use flotilla_topology::slot::{SLOT_COUNT, Slot, SlotRange};
use flotilla_topology::stamp::{Hlc, Stamp};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

/// Maximum number of buckets in one slot.
pub const BUCKETS_MAX: u16 = 4096;
/// Maximum number of cells in one sample.
pub const CELLS_MAX: usize = SLOT_COUNT as usize;
/// The minimum encoded size of a cell.
const CELL_BYTES_MIN: usize = 29;

/// The cells to sample.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cells {
    /// The slots that the cells belong to.
    pub slots: SlotRange,
    /// The number of buckets into which each slot's keys are hashed. With 1, a cell is a whole
    /// slot.
    pub buckets: u16,
    /// The seed of that hash. A different seed groups the keys differently.
    pub seed: u64,
}

impl Cells {
    /// One cell for each slot.
    pub fn slots(slots: SlotRange) -> Cells {
        Cells { slots, buckets: 1, seed: 0 }
    }

    /// The bucket of a key.
    pub fn bucket_of(&self, key: &[u8]) -> u16 {
        if self.buckets <= 1 {
            return 0;
        }
        let mut mix = Mix::new(self.seed);
        mix.bytes(key);
        (mix.finish() % u64::from(self.buckets)) as u16
    }

    pub fn put(&self, out: &mut Encoder) {
        out.put_slots(self.slots);
        out.put_varint(u64::from(self.buckets));
        out.put_u64(self.seed);
    }

    pub fn take(from: &mut Decoder<'_>) -> Decoded<Cells> {
        let error = from.error("slots and buckets within the cell limit of a digest sample");
        let slots = from.slots()?;
        let buckets = u16::try_from(from.varint()?).map_err(|_| error)?;
        let cells = Cells { slots, buckets, seed: from.u64()? };
        let count = usize::from(slots.last.0.saturating_sub(slots.first.0)) + 1;
        let fits =
            (1..=BUCKETS_MAX).contains(&buckets) && count * usize::from(buckets) <= CELLS_MAX;
        if fits { Ok(cells) } else { Err(error) }
    }
}

/// Asks a group's leader for a digest sample.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SampleRequest {
    /// The group.
    pub group: GroupId,
    /// As for [`super::DigestRequest`].
    pub at_ms: u64,
    /// The cells to sample. Those outside the group's slots are ignored.
    pub cells: Cells,
}

wire! { struct SampleRequest { group, at_ms: varint, cells: Cells } }

/// The digests of one cell. The default describes an empty cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Cell {
    /// The sum of the digests of the visible keys.
    pub sum: u128,
    /// How many keys are visible.
    pub keys: u64,
    /// The state digest, which changes with every written row, including tombstones.
    pub state: u64,
    /// The number of rows, including hidden ones.
    pub rows: u64,
}

wire! { struct Cell { sum: with(put_sum, take_sum), keys: varint, state: u64, rows: varint } }

/// A digest sample of one group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DigestSample {
    /// The group's clock. No timestamp in the sample is above it, and all later local ones are.
    pub clock: Hlc,
    /// The clusters in the group's live set.
    pub live: BTreeSet<ClusterId>,
    /// Its version vector.
    pub vector: Vector,
    /// The reason why the group may lack writes that its version vector covers, if there is one.
    pub unsettled: Option<String>,
    /// Cells that hold anything, by slot and bucket.
    pub cells: BTreeMap<(Slot, u16), Cell>,
}

wire! { struct DigestSample {
    clock,
    live,
    vector: with(put_vector, take_vector),
    unsettled: option(text(TEXT_BYTES_MAX)),
    cells: with(put_cells, take_cells),
}}

fn put_cells(out: &mut Encoder, cells: &BTreeMap<(Slot, u16), Cell>) {
    out.put_varint(cells.len() as u64);
    for ((slot, bucket), cell) in cells {
        out.put_slot(*slot);
        out.put_varint(u64::from(*bucket));
        cell.put(out);
    }
}

fn take_cells(from: &mut Decoder<'_>) -> Decoded<BTreeMap<(Slot, u16), Cell>> {
    let mut cells = BTreeMap::new();
    for _ in 0..from.count(CELLS_MAX, CELL_BYTES_MIN)? {
        let error = from.error("a bucket number");
        let slot = from.slot()?;
        let bucket = u16::try_from(from.varint()?).map_err(|_| error)?;
        cells.insert((slot, bucket), Cell::take(from)?);
    }
    Ok(cells)
}

impl Group {
    /// Samples applied state at a group time, if this replica leads.
    pub async fn look(self: Arc<Group>, request: SampleRequest) -> Answer<DigestSample> {
        if let Err(answer) = self.reach(request.at_ms).await {
            return answer;
        }
        let sampled = tokio::task::spawn_blocking(move || {
            let (rows, meta) = FrozenRows::of_group(&self.engine, self.context.group)?;
            look(&self.context, &rows, &meta, &request)
        });
        to_answer(sampled.await.unwrap_or_else(|error| Err(io::Error::other(error))))
    }
}

fn look(
    context: &GroupContext,
    rows: &dyn Rows,
    meta: &GroupMeta,
    request: &SampleRequest,
) -> io::Result<DigestSample> {
    let mut overlay = Overlay::new();
    let view = View::new(rows, &mut overlay);
    let set = LiveSet::read(&view)?.unwrap_or_default();
    let unsettled = if set.live.is_empty() {
        Some("the group does not know of other clusters yet")
    } else if !incarnation::has_rejoined(&view)? {
        Some("the group has not dropped already-deleted rows since its cluster rejoined")
    } else if flotilla_eval::large_writes::is_installing(rows)? {
        Some("the group is finishing a large command")
    } else if reconcile::counting(&view, context.slots, &set)? != set.live {
        Some("the group has not yet received its peers' copies of a fenced cluster's writes")
    } else {
        None
    };
    let cursors = cursor::read_all(rows)?;
    let slots = context.slots.common(&request.cells.slots);
    let cells = match slots {
        Some(slots) => cells(context, rows, request.at_ms, &Cells { slots, ..request.cells })?,
        None => BTreeMap::new(),
    };
    Ok(DigestSample {
        clock: meta.clock,
        live: set.live,
        vector: version_vector(&cursors, context.slots),
        unsettled: unsettled.map(str::to_owned),
        cells,
    })
}

fn cells(
    context: &GroupContext,
    rows: &dyn Rows,
    at_ms: u64,
    wanted: &Cells,
) -> io::Result<BTreeMap<(Slot, u16), Cell>> {
    let mut cells: BTreeMap<(Slot, u16), Cell> = BTreeMap::new();
    let mut overlay = Overlay::new();
    let synced = context.synced_in(rows)?;
    let at = eval_context(context, synced, Stamp::ZERO, at_ms, at_ms);
    let txn = Txn::new(View::new(rows, &mut overlay), at);
    for key in flotilla_eval::visible_keys(&txn, wanted.slots) {
        let (slot, digest) = key?;
        let cell = cells.entry((slot, wanted.bucket_of(&digest.key))).or_default();
        cell.sum = cell.sum.wrapping_add(digest.sum);
        cell.keys += 1;
    }
    for row in row_digests(rows, wanted.slots) {
        let (slot, key, digest) = row?;
        let cell = cells.entry((slot, wanted.bucket_of(&key))).or_default();
        cell.state = cell.state.wrapping_add(digest);
        cell.rows += 1;
    }
    Ok(cells)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use flotilla_engine::tablet::TabletId;
    use flotilla_eval::EvalContext;
    use flotilla_model::Synced;
    use flotilla_protocol::command::Command;
    use flotilla_topology::ids::{Incarnation, Origin, ReplicaId};

    const ORIGIN: Origin = Origin { cluster: ClusterId(1), incarnation: Incarnation(1) };

    fn context() -> GroupContext {
        GroupContext {
            group: GroupId(1),
            slots: SlotRange::ALL,
            born_synced: true,
            origin: ORIGIN,
            max_skew_ms: 500,
        }
    }

    /// The rows after these commands, each a millisecond after the one before.
    fn rows(commands: &[&[&str]]) -> BTreeMap<Bytes, Bytes> {
        let mut rows = BTreeMap::<Bytes, Bytes>::new();
        for (ms, words) in (10..).zip(commands) {
            let args = words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes()));
            let command = Command::parse(args.collect()).unwrap();
            let stamp = Stamp { hlc: Hlc::from_ms(ms), cluster: ORIGIN.cluster };
            let at = EvalContext {
                origin: ORIGIN,
                slots: SlotRange::ALL,
                synced: Synced::Always,
                stamp,
                now_ms: ms,
                applied_clock_ms: ms,
                forgotten_ms: 0,
                chance: 0,
            };
            let mut overlay = Overlay::new();
            overlay.begin(1);
            flotilla_eval::command(&mut Txn::new(View::new(&rows, &mut overlay), at), &command)
                .unwrap();
            overlay.finish().apply_to(&mut rows);
        }
        rows
    }

    fn seen(rows: &BTreeMap<Bytes, Bytes>, buckets: u16) -> BTreeMap<(Slot, u16), Cell> {
        let slots = SlotRange { first: Slot::of(b"{t}"), last: Slot::of(b"{t}") };
        let cells = Cells { slots, buckets, seed: 7 };
        let request = SampleRequest { group: GroupId(1), at_ms: 500, cells };
        let meta = GroupMeta::new(TabletId(1), ReplicaId(1));
        look(&context(), rows, &meta, &request).unwrap().cells
    }

    /// A key that was written and deleted is not visible, but changes the cell's state digest.
    #[test]
    fn a_write_shows_in_the_state_even_when_nothing_of_it_is_visible() {
        let one: &[&str] = &["SET", "a{t}", "v"];
        let (set, del): (&[&str], &[&str]) = (&["SET", "b{t}", "v"], &["DEL", "b{t}"]);
        let before = seen(&rows(&[one]), 1);
        let after = seen(&rows(&[one, set, del]), 1);
        let (before, after) = (before.values().next().unwrap(), after.values().next().unwrap());
        assert_eq!((before.sum, before.keys), (after.sum, after.keys));
        assert_eq!(before.keys, 1);
        assert_ne!(before.state, after.state);
    }

    /// The buckets partition the slot.
    #[test]
    fn bucket_digests_add_up_to_the_slot_digest() {
        let names: Vec<String> = (0..50).map(|n| format!("k{n}{{t}}")).collect();
        let commands: Vec<Vec<&str>> = names.iter().map(|name| vec!["SET", name, "v"]).collect();
        let commands: Vec<&[&str]> = commands.iter().map(Vec::as_slice).collect();
        let rows = rows(&commands);
        let whole = *seen(&rows, 1).values().next().unwrap();
        assert_eq!(whole.keys, 50);
        let parts = seen(&rows, 64);
        assert!(parts.len() > 20, "{}", parts.len());
        let together = parts.values().fold(Cell::default(), |all, part| Cell {
            sum: all.sum.wrapping_add(part.sum),
            keys: all.keys + part.keys,
            state: all.state.wrapping_add(part.state),
            rows: all.rows + part.rows,
        });
        assert_eq!(together, whole);
    }

    #[test]
    fn a_digest_sample_round_trips_and_is_bounded() {
        let cell = Cell { sum: u128::MAX - 1, keys: 3, state: 9, rows: 300 };
        let look = DigestSample {
            clock: Hlc(99),
            live: BTreeSet::from([ClusterId(2), ClusterId(3)]),
            vector: vec![(ClusterId(2), Stamp { hlc: Hlc(5), cluster: ClusterId(2) })],
            unsettled: Some("it levels".into()),
            cells: BTreeMap::from([((Slot(3), 0), cell), ((Slot(3), 400), cell)]),
        };
        let answer = Answer::Done(look);
        let bytes = answer.encode();
        assert_eq!(Answer::<DigestSample>::decode(&bytes).unwrap(), answer);
        for end in 0..bytes.len() {
            assert!(Answer::<DigestSample>::decode(&bytes[..end]).is_err());
        }
        let reads = |slots, buckets| {
            let mut out = Encoder::new();
            Cells { slots, buckets, seed: 1 }.put(&mut out);
            Cells::take(&mut Decoder::new(&out.into_vec())).is_ok()
        };
        let one = SlotRange { first: Slot(5), last: Slot(5) };
        assert!(reads(SlotRange::ALL, 1) && reads(one, BUCKETS_MAX));
        assert!(!reads(SlotRange::ALL, 2) && !reads(one, BUCKETS_MAX + 1) && !reads(one, 0));
    }
}

//! The tombstones that an incomplete group has lost with its rows.
//!
//! The group had reported them, so its peers may collect them before the refill. A peer that lags
//! may still send it the values that they hid. That peer then takes them back in a later full sync,
//! which drops the rows that its source once had and has deleted, as in a rejoin:
//!
//! 1. A peer *lags* while it lacks writes that the group had. What it sends to the holes meanwhile
//!    is *doubtful*: any row of a snapshot, and its own writes in its log.
//! 2. Once the peer has caught up, the group asks it for a full sync, which ends the doubt. Any
//!    peer stands in for a fenced one, and the next one where its snapshot has holes too.
//! 3. That full sync keeps what a rollback may have cost its source: the source's own writes from a
//!    gap, and all writes of a third cluster that only the source has followed into a new history.
//!    The group asks that cluster itself.
//!
//! No other row is dropped, and none that is later than every lost tombstone. A doubt does not
//! delay the end of the mark. The row needs format level 6 in all clusters.

use super::{Mark, union};
use crate::context::GroupContext;
use crate::messages::sync::{RemoteBatch, VECTOR_MAX, Vector, put_vector, take_vector};
use crate::sync::cursor::{self, Cursor};
use crate::sync::full::import;
use crate::sync::full::import_request::SyncSnapshotMeta;
use crate::sync::home::Moment;
use crate::sync::incarnation::{put_ranges, take_ranges};
use crate::sync::live_set::{self, LiveSet};
use crate::sync::receipts;
use crate::sync::rollback_detection::{self, Gap};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, unseal};
use flotilla_base::flaws::{self, LaterFlaw};
use flotilla_model::view::View;
use flotilla_model::{Effect, Parts, VersionVector, keys};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::stamp::{Hlc, Stamp};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

const VERSION: u8 = 1;
/// Maximum number of doubts: one for each value of [`Doubt`].
const DOUBTS_MAX: usize = 2 * VECTOR_MAX * (VECTOR_MAX + 1);

/// Which rows are doubtful, and whom to ask about them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Doubt {
    pub peer: ClusterId,
    /// Set if only this cluster's writes are doubtful.
    pub writer: Option<ClusterId>,
    /// Another peer had holes there. No third one is asked, so that the full syncs end.
    pub is_last: bool,
}

impl Doubt {
    pub fn new(peer: ClusterId, writer: Option<ClusterId>) -> Doubt {
        Doubt { peer, writer, is_last: false }
    }

    fn covers(self, cluster: ClusterId) -> bool {
        self.writer.is_none_or(|writer| writer == cluster)
    }
}

/// The value of the row.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LostTombstones {
    pub holes: Vec<SlotRange>,
    /// The writes that the group had received or made before the loss.
    pub had: VersionVector,
    /// The slots of each doubt.
    pub doubtful: BTreeMap<Doubt, Vec<SlotRange>>,
}

/// The rows that one full sync may drop.
pub(crate) struct Retraction {
    doubtful: Vec<(Doubt, SlotRange)>,
    /// No lost tombstone is later.
    latest: Stamp,
    /// These three are for rule 3.
    source: ClusterId,
    gaps: Vec<Gap>,
    unfollowed: BTreeSet<ClusterId>,
}

impl Retraction {
    /// Whether some write to this slot may be dropped.
    pub fn has_slot(&self, slot: Slot) -> bool {
        self.doubtful.iter().any(|(_, slots)| slots.contains(slot))
    }

    /// Whether this write may be dropped, if the source once had it and lacks it.
    pub fn reaches(&self, slot: Slot, stamp: Stamp) -> bool {
        let is_doubtful = |(doubt, slots): &(Doubt, SlotRange)| {
            slots.contains(slot) && doubt.covers(stamp.cluster)
        };
        let may_be_lost = match stamp.cluster == self.source {
            true => self.gaps.iter().any(|gap| gap.contains(stamp.hlc)),
            false => self.unfollowed.contains(&stamp.cluster),
        };
        stamp <= self.latest && self.doubtful.iter().any(is_doubtful) && !may_be_lost
    }
}

fn entry_of(vector: &Vector, cluster: ClusterId) -> Hlc {
    vector.iter().find(|(of, _)| *of == cluster).map_or(Hlc::ZERO, |(_, stamp)| stamp.hlc)
}

fn within(ranges: &[SlotRange], slots: SlotRange) -> Vec<SlotRange> {
    ranges.iter().filter_map(|range| range.common(&slots)).collect()
}

impl LostTombstones {
    pub const ROW: Bytes = Bytes::from_static(&[keys::INCOMPLETE, 2]);

    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(VERSION);
        put_ranges(&mut out, &self.holes);
        put_vector(&mut out, &Vec::from_iter(self.had.clone()));
        out.put_varint(self.doubtful.len() as u64);
        for (doubt, slots) in &self.doubtful {
            out.put_cluster(doubt.peer);
            out.put_option(doubt.writer, Encoder::put_cluster);
            out.put_bool(doubt.is_last);
            put_ranges(&mut out, slots);
        }
        out.seal(0);
        out.into_bytes()
    }

    pub fn decode(value: &[u8]) -> Result<LostTombstones, DecodeError> {
        let mut from = Decoder::new(unseal(value)?);
        from.version(VERSION)?;
        let (holes, mut doubtful) = (take_ranges(&mut from)?, BTreeMap::new());
        let had = take_vector(&mut from)?.into_iter().collect();
        for _ in 0..from.count(DOUBTS_MAX, 4)? {
            let (peer, writer) = (from.cluster()?, from.option(Decoder::cluster)?);
            doubtful.insert(Doubt { peer, writer, is_last: from.bool()? }, take_ranges(&mut from)?);
        }
        from.finish()?;
        Ok(LostTombstones { holes, had, doubtful })
    }

    pub fn read(view: &View<'_>) -> io::Result<Option<LostTombstones>> {
        let row = view.get(&Self::ROW)?.map(|value| LostTombstones::decode(&value));
        row.transpose().map_err(io::Error::other)
    }

    fn write(&self, view: &mut View<'_>) {
        view.put(Self::ROW, self.encode(), Parts::NONE);
    }

    /// The watermarks that the live peers will reach. They may never get all that the group had of
    /// a cluster that is fenced or removed.
    fn awaited<'a>(&'a self, peers: &'a Peers) -> impl Iterator<Item = &'a Stamp> {
        self.had.values().filter(|it| it.cluster == peers.own || peers.live.contains(&it.cluster))
    }

    /// Whether a peer with this version vector lags.
    fn is_ahead_of(&self, (peer, vector): (ClusterId, &Vector), peers: &Peers) -> bool {
        self.awaited(peers).any(|it| it.cluster != peer && entry_of(vector, it.cluster) < it.hlc)
    }

    /// The doubts in `slots` about which one of these peers is asked.
    fn doubts(&self, of: impl Fn(ClusterId) -> bool, slots: SlotRange) -> Vec<(Doubt, SlotRange)> {
        let asked = self.doubtful.iter().filter(|(doubt, _)| of(doubt.peer));
        asked.flat_map(|(it, all)| within(all, slots).into_iter().map(|one| (*it, one))).collect()
    }

    /// The doubts that a full sync from this snapshot ends.
    fn settled_by(&self, cut: &SyncSnapshotMeta, peers: &Peers) -> Vec<(Doubt, SlotRange)> {
        let source = cut.origin.cluster;
        let has_caught_up = !self.is_ahead_of((source, &cut.vector), peers);
        self.doubts(|peer| peer == source && has_caught_up, cut.slots)
    }

    fn remove(&mut self, doubt: Doubt, slots: SlotRange) {
        self.doubtful.entry(doubt).and_modify(|left| _ = cursor::take_slots(left, slots));
        self.doubtful.retain(|_, left| !left.is_empty());
    }

    /// Returns whether any of it was new.
    fn add(&mut self, doubt: Doubt, slots: &[SlotRange]) -> bool {
        let known = self.doubtful.get(&doubt).map_or(&[][..], Vec::as_slice);
        let all = union(known, slots);
        let is_new = all != known;
        if is_new {
            self.doubtful.insert(doubt, all);
        }
        is_new
    }
}

/// The clusters by which the row is judged.
struct Peers {
    own: ClusterId,
    live: BTreeSet<ClusterId>,
}

fn read_with_peers(
    view: &View<'_>,
    context: &GroupContext,
) -> io::Result<Option<(LostTombstones, Peers)>> {
    let Some(row) = LostTombstones::read(view)? else { return Ok(None) };
    let live = LiveSet::read(view)?.unwrap_or_default().live;
    Ok(Some((row, Peers { own: context.origin.cluster, live })))
}

/// Records the loss of the writes to `holes`, up to the group's watermarks and `last`.
pub(super) fn note_loss(
    view: &mut View<'_>,
    context: &GroupContext,
    moment: Moment,
    holes: &[SlotRange],
    last: Stamp,
) -> io::Result<()> {
    let is_on =
        moment.allows(Feature::RefillTombstones) && !flaws::has_later(LaterFlaw::RefillOnlyJoins);
    if is_on && !holes.is_empty() {
        let known = LostTombstones::read(view)?.unwrap_or_default();
        let mut row = LostTombstones { holes: union(&known.holes, holes), ..known };
        let heard = cursor::version_vector(&cursor::read_view(view)?, context.slots);
        for (cluster, stamp) in heard.into_iter().chain([(last.cluster, last)]) {
            if stamp.hlc > row.had.get(&cluster).map_or(Hlc::ZERO, |known| known.hlc) {
                row.had.insert(cluster, stamp);
            }
        }
        row.write(view);
    }
    Ok(())
}

/// Applies the rules to a full sync that is opening. Its source cannot stand in later, when it has
/// passed some rows. For that reason, a new doubt also aborts the full syncs that would end it.
pub(crate) fn open_full_sync(
    view: &mut View<'_>,
    context: &GroupContext,
    cut: &SyncSnapshotMeta,
) -> io::Result<()> {
    let Some((mut row, peers)) = read_with_peers(view, context)? else { return Ok(()) };
    let peer = cut.origin.cluster;
    if row.is_ahead_of((peer, &cut.vector), &peers) {
        row.add(Doubt::new(peer, None), &within(&row.holes, cut.slots));
    } else {
        for (doubt, slots) in row.doubts(|asked| !peers.live.contains(&asked), cut.slots) {
            row.remove(doubt, slots);
            row.add(Doubt { peer, ..doubt }, &[slots]);
        }
    }
    let unfollowed = receipts::unfollowed(&cursor::read_view(view)?, context, cut);
    for (doubt, slots) in row.settled_by(cut, &peers) {
        for &third in unfollowed.intersection(&peers.live).filter(|it| doubt.covers(**it)) {
            if row.add(Doubt { peer: third, writer: Some(third), ..doubt }, &[slots]) {
                import::abort(view, |(origin, _)| origin.cluster == third)?;
            }
        }
    }
    row.write(view);
    Ok(())
}

/// Applies rule 1 to the effects of a batch that continues `cursor`. The batch's own version vector
/// would not do, because it is later than those writes.
pub(crate) fn note_batch(
    view: &mut View<'_>,
    context: &GroupContext,
    batch: &RemoteBatch,
    (cursor, effects): (Option<&Cursor>, &[Effect]),
) -> io::Result<()> {
    if effects.is_empty() {
        return Ok(());
    }
    let Some((mut row, peers)) = read_with_peers(view, context)? else { return Ok(()) };
    let (peer, holes) = (batch.origin.cluster, within(&row.holes, batch.source_slots));
    let is_in_hole = |effect: &&Effect| holes.iter().any(|hole| hole.contains(effect.slot()));
    let mut late = effects.iter().filter(is_in_hole).peekable();
    let vector = cursor.map_or(Vec::new(), |cursor| cursor.vector.clone());
    if late.peek().is_some() && row.is_ahead_of((peer, &vector), &peers) {
        // A layer counts as the write that started it, which any cluster may have made.
        let writer = late.all(|effect| !effect.element().has_layers()).then_some(peer);
        row.add(Doubt::new(peer, writer), &holes);
        row.write(view);
        import::abort(view, |source| source == (batch.origin, batch.source_group))?;
    }
    Ok(())
}

/// What a full sync takes back, if anything.
pub(crate) fn retraction(
    view: &View<'_>,
    context: &GroupContext,
    cut: &SyncSnapshotMeta,
) -> io::Result<Option<Retraction>> {
    let Some((row, peers)) = read_with_peers(view, context)? else { return Ok(None) };
    let retraction = Retraction {
        doubtful: row.settled_by(cut, &peers),
        latest: row.had.values().max().copied().unwrap_or_default(),
        source: cut.origin.cluster,
        gaps: rollback_detection::gaps_of(cut),
        unfollowed: receipts::unfollowed(&cursor::read_view(view)?, context, cut),
    };
    Ok(Some(retraction).filter(|it| !it.doubtful.is_empty()))
}

/// Ends the doubts that a finished full sync has settled, or passes them on (rule 2).
pub(super) fn close_full_sync(
    view: &mut View<'_>,
    context: &GroupContext,
    cut: &SyncSnapshotMeta,
) -> io::Result<()> {
    let Some((mut row, peers)) = read_with_peers(view, context)? else { return Ok(()) };
    let source = cut.origin.cluster;
    let next = peers.live.range(source..).chain(&peers.live).find(|peer| **peer != source);
    for (doubt, slots) in row.settled_by(cut, &peers) {
        row.remove(doubt, slots);
        let unknown = within(cut.holes.as_deref().unwrap_or_default(), slots);
        if let Some(&peer) = next.filter(|_| !unknown.is_empty() && !doubt.is_last) {
            row.add(Doubt { peer, is_last: true, ..doubt }, &unknown);
            import::abort(view, |(origin, _)| origin.cluster == peer)?;
        }
    }
    row.write(view);
    Ok(())
}

/// Whether the sender of this batch has caught up, and must send doubtful slots again.
pub(super) fn needs_full_sync(
    view: &View<'_>,
    context: &GroupContext,
    batch: &RemoteBatch,
) -> io::Result<bool> {
    let Some((row, peers)) = read_with_peers(view, context)? else { return Ok(false) };
    let peer = batch.origin.cluster;
    let is_asked = |asked| asked == peer || !peers.live.contains(&asked);
    Ok(!row.doubts(is_asked, batch.source_slots).is_empty()
        && !row.is_ahead_of((peer, &batch.vector), &peers))
}

/// Whether the group may have rows that its peers have deleted, whatever its watermarks say.
#[doc(hidden)]
pub fn has_doubtful_rows(view: &View<'_>) -> io::Result<bool> {
    Ok(LostTombstones::read(view)?.is_some_and(|row| !row.doubtful.is_empty()))
}

/// Reduces the row that a child has inherited to its own slots.
pub(crate) fn keep_slots(view: &mut View<'_>, slots: SlotRange) -> io::Result<()> {
    let Some(known) = LostTombstones::read(view)? else { return Ok(()) };
    let holes = within(&known.holes, slots);
    let mut row = LostTombstones { holes, had: known.had, doubtful: BTreeMap::new() };
    for (doubt, all) in known.doubtful {
        row.add(doubt, &within(&all, slots));
    }
    row.write(view);
    Ok(())
}

/// Deletes the row once no peer can send such a value, or has one to take back.
pub(crate) fn settle(view: &mut View<'_>, context: &GroupContext) -> io::Result<()> {
    let Some((row, peers)) = read_with_peers(view, context)? else { return Ok(()) };
    let reports =
        live_set::stability(peers.own, context.slots, &cursor::read_view(view)?, &peers.live);
    if Mark::read(view)?.is_none()
        && (row.doubtful.is_empty() || peers.live.is_empty())
        && row.awaited(&peers).all(|stamp| reports.peers_have(stamp.cluster, stamp.hlc))
    {
        view.delete(LostTombstones::ROW);
    }
    Ok(())
}

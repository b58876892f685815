//! The cluster incarnation that a group has applied, and its progress in rejoining.
//!
//! A fenced cluster rejoins as a new incarnation, with its data. In the meantime the other clusters
//! have deleted data and garbage-collected the tombstones. So before the group exports its state,
//! it compares it with the state of every live cluster and drops already-deleted rows: a row that
//! only it has, and that they once had, was deleted. Until then the group collects no garbage and
//! gives no sync snapshot to another cluster.
//!
//! In those full syncs all slots are compared, even empty ones. The keys that differ are sent
//! first, and then all rows of each range that still differs.

use crate::context::GroupContext;
use crate::sync::full::import_request::SyncSnapshotMeta;
use crate::sync::incomplete;
use crate::sync::live_set::LiveSet;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, unseal};
use flotilla_base::flaws::{self, Flaw};
use flotilla_model::view::View;
use flotilla_model::{Parts, keys};
use flotilla_topology::ids::{ClusterId, Incarnation};
use flotilla_topology::slot::{SLOT_COUNT, SlotRange};
use std::collections::BTreeMap;
use std::io;

const INCARNATION_VERSION: u8 = 1;
/// Maximum number of other clusters. Cluster ids are 1 to 255.
const CLUSTERS_MAX: usize = 254;

/// The incarnation that a group has applied, and the full syncs that it needs to finish rejoining.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IncarnationState {
    /// The cluster incarnation.
    pub life: Incarnation,
    /// For each cluster, the slots that still need a full sync from it.
    pub owed: BTreeMap<ClusterId, Vec<SlotRange>>,
}

impl IncarnationState {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(INCARNATION_VERSION);
        out.put_u32(self.life.0);
        out.put_varint(self.owed.len() as u64);
        for (cluster, slots) in &self.owed {
            out.put_cluster(*cluster);
            put_ranges(&mut out, slots);
        }
        out.seal(0);
        out.into_bytes()
    }

    pub(crate) fn decode(value: &[u8]) -> Result<IncarnationState, DecodeError> {
        let mut input = Decoder::new(unseal(value)?);
        input.version(INCARNATION_VERSION)?;
        let incarnation = Incarnation(input.u32()?);
        let mut owed = BTreeMap::new();
        for _ in 0..input.count(CLUSTERS_MAX, 1)? {
            owed.insert(input.cluster()?, take_ranges(&mut input)?);
        }
        input.finish()?;
        Ok(IncarnationState { life: incarnation, owed })
    }

    /// Reads the group's row. There is none until the group has applied its first live set.
    pub fn read(view: &View<'_>) -> io::Result<Option<IncarnationState>> {
        let row = view.get(&keys::single(keys::LIFE))?;
        row.map(|value| IncarnationState::decode(&value)).transpose().map_err(io::Error::other)
    }

    fn write(&self, view: &mut View<'_>) {
        view.put(keys::single(keys::LIFE), self.encode(), Parts::NONE);
    }

    /// The reason to refuse a sync snapshot in this incarnation, if there is one: the replica lags
    /// and has not applied the incarnation, or the group is still rejoining.
    pub fn refuses_cut(&self, incarnation: Incarnation) -> Option<String> {
        if flaws::has(Flaw::GivenEarly) {
            return None;
        }
        if self.life < incarnation {
            return Some(format!(
                "this replica has not applied cluster incarnation {incarnation} yet"
            ));
        }
        (!self.is_whole()).then(|| flotilla_topology::refusal::rejoining(self.owed.keys().copied()))
    }

    /// Whether the group needs no further full sync to rejoin.
    pub fn is_whole(&self) -> bool {
        self.owed.is_empty()
    }
}

/// Appends slot ranges.
pub(crate) fn put_ranges(out: &mut Encoder, ranges: &[SlotRange]) {
    out.put_varint(ranges.len() as u64);
    ranges.iter().for_each(|range| out.put_slots(*range));
}

/// Reads slot ranges, at most as many as there are slots.
pub(crate) fn take_ranges(from: &mut Decoder<'_>) -> Result<Vec<SlotRange>, DecodeError> {
    let count = from.count(usize::from(SLOT_COUNT), 4)?;
    (0..count).map(|_| from.slots()).collect()
}

/// Whether the group has recorded its cluster's current incarnation.
pub(crate) fn is_current(view: &View<'_>, context: &GroupContext) -> io::Result<bool> {
    Ok(IncarnationState::read(view)?.is_some_and(|state| state.life >= context.origin.incarnation))
}

/// The reason to refuse full syncs while the group has not recorded its cluster's new incarnation.
/// The group does not know yet that it is rejoining, so the full sync would drop no deleted rows,
/// and its sender would not repeat it.
pub(crate) fn full_sync_refusal(
    view: &View<'_>,
    context: &GroupContext,
) -> io::Result<Option<String>> {
    let incarnation = context.origin.incarnation;
    let known = IncarnationState::read(view)?.filter(|known| known.life < incarnation);
    let refused = known.filter(|_| !flaws::has(Flaw::CoveredByJoin));
    Ok(refused.map(|known| {
        format!(
            "the group is still at cluster incarnation {} and has not applied incarnation \
             {incarnation} yet: try again",
            known.life
        )
    }))
}

/// Updates the row for a new live set. A new incarnation needs a full sync from every live cluster.
/// None is needed from a cluster that is no longer live.
pub(crate) fn follow(view: &mut View<'_>, context: &GroupContext, set: &LiveSet) -> io::Result<()> {
    let incarnation = context.origin.incarnation;
    let counts = |cluster: &ClusterId| set.live.contains(cluster) && !set.fenced.contains(cluster);
    let known = IncarnationState::read(view)?;
    let mut state = match known.clone() {
        None => IncarnationState { life: incarnation, owed: BTreeMap::new() },
        Some(state) if state.life < incarnation && flaws::has(Flaw::NoCover) => {
            IncarnationState { life: incarnation, ..state }
        }
        Some(state) if state.life < incarnation => {
            let owed = set.live.iter().map(|cluster| (*cluster, vec![context.slots]));
            IncarnationState { life: incarnation, owed: owed.collect() }
        }
        Some(state) => state,
    };
    state.owed.retain(|cluster, _| counts(cluster));
    if known.as_ref() != Some(&state) {
        state.write(view);
    }
    Ok(())
}

/// Whether the group is rejoining and still needs a full sync from this cluster.
pub(crate) fn needs_full_sync(view: &View<'_>, cluster: ClusterId) -> io::Result<bool> {
    Ok(IncarnationState::read(view)?.is_some_and(|state| state.owed.contains_key(&cluster)))
}

/// Whether the group needs no further full sync to rejoin.
pub(crate) fn has_rejoined(view: &View<'_>) -> io::Result<bool> {
    Ok(IncarnationState::read(view)?.is_none_or(|state| state.is_whole()))
}

/// Records that the full sync of this snapshot's slots is no longer needed to rejoin.
pub(crate) fn record_full_sync(view: &mut View<'_>, cut: &SyncSnapshotMeta) -> io::Result<()> {
    let Some(mut state) = IncarnationState::read(view)? else { return Ok(()) };
    let Some(owed) = state.owed.get_mut(&cut.origin.cluster) else { return Ok(()) };
    *owed = owed.iter().flat_map(|slots| slots.without(&cut.slots)).collect();
    if owed.is_empty() {
        state.owed.remove(&cut.origin.cluster);
    }
    state.write(view);
    Ok(())
}

/// Makes the rejoin wait for another full sync of these slots from a live cluster.
pub(crate) fn owe_again(
    view: &mut View<'_>,
    context: &GroupContext,
    cluster: ClusterId,
    slots: SlotRange,
) -> io::Result<()> {
    let Some(mut state) = IncarnationState::read(view)? else { return Ok(()) };
    if let Some(slots) = slots.common(&context.slots)
        && LiveSet::read(view)?.is_some_and(|set| set.live.contains(&cluster))
    {
        let owed = state.owed.entry(cluster).or_default();
        *owed = incomplete::union(owed, &[slots]);
        state.write(view);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_model::view::Overlay;
    use flotilla_topology::ids::{GroupId, Origin};
    use flotilla_topology::slot::Slot;

    #[test]
    fn the_incarnation_row_round_trips_and_slot_ranges_subtract() {
        let whole = SlotRange { first: Slot(10), last: Slot(20) };
        let owed = BTreeMap::from([(ClusterId(2), vec![whole]), (ClusterId(3), Vec::new())]);
        let state = IncarnationState { life: Incarnation(7), owed };
        assert_eq!(IncarnationState::decode(&state.encode()).unwrap(), state);
        let part = |first, last| SlotRange { first: Slot(first), last: Slot(last) };
        let left = |other| whole.without(&other).collect::<Vec<_>>();
        assert_eq!(left(part(0, 5)), [whole]);
        assert_eq!(left(part(12, 13)), [part(10, 11), part(14, 20)]);
        assert_eq!(left(part(0, 12)), [part(13, 20)]);
        assert_eq!(left(part(15, 30)), [part(10, 14)]);
        assert_eq!(left(SlotRange::ALL), []);
    }
    #[test]
    fn full_syncs_are_refused_until_the_new_incarnation_is_applied() {
        let origin = Origin { cluster: ClusterId(1), incarnation: Incarnation(2) };
        let (group, slots) = (GroupId(7), SlotRange::ALL);
        let context = GroupContext { group, slots, born_synced: true, origin, max_skew_ms: 0 };
        let refuses = |known: Option<u32>| {
            let state = known.map(|incarnation| IncarnationState {
                life: Incarnation(incarnation),
                ..IncarnationState::default()
            });
            let row = state.map(|state| (keys::single(keys::LIFE), state.encode()));
            let rows: BTreeMap<Bytes, Bytes> = row.into_iter().collect();
            full_sync_refusal(&View::new(&rows, &mut Overlay::new()), &context).unwrap()
        };
        assert_eq!(refuses(None), None, "a new group has no earlier incarnation");
        assert!(
            refuses(Some(1)).is_some_and(
                |why| why.contains("incarnation 1") && why.contains("incarnation 2 yet")
            )
        );
        assert_eq!(refuses(Some(2)), None);
    }
}

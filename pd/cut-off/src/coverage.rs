//! Decides whether one copy has ever had a write that another copy stores.
//!
//! A watermark covers all earlier timestamps of its cluster, also those of writes that the cluster
//! lost before it issued the watermark. It therefore does not count for a write:
//! * if it is of a later incarnation than the other copy knows, or of a namespace that was created
//!   again since;
//! * if a wipe, a restore or a rewind of the write's cluster lies between the two, and the other
//!   copy has not heard from that cluster since;
//! * if it was taken over from a copy that had lost the write's slot, or two copies have lost that.

use flotilla_base::flaws::{self, LaterFlaw};
use flotilla_group::sync::cursor::SourceGroup;
use flotilla_group::sync::full::changes::{Basis, Query};
use flotilla_group::sync::full::import_request::{SourceWatermark, SyncSnapshotMeta};
use flotilla_group::sync::rollback_detection::{Gap, History};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::{Hlc, Stamp};

/// What one group says of itself.
pub(super) struct GroupState {
    pub(super) meta: SyncSnapshotMeta,
    /// It had issued no later timestamp. `meta.closed` is only that of its last write.
    pub(super) clock: Hlc,
    pub(super) cold_starts: Vec<Gap>,
    /// `None` if the group has lost rows, or below format level 5.
    pub(super) basis: Option<Basis>,
}

impl GroupState {
    /// A node below format level 3 tells no history.
    pub(super) fn new(
        meta: SyncSnapshotMeta,
        history: Option<History>,
        basis: Option<Basis>,
    ) -> Self {
        let (clock, cold_starts) =
            history.map_or((Hlc::ZERO, Vec::new()), |it| (it.latest, it.gaps));
        GroupState { clock: clock.max(meta.closed.hlc), meta, cold_starts, basis }
    }

    pub(super) fn undone(&self) -> &[Gap] {
        self.basis.as_ref().map_or(&[], Basis::undone)
    }
}

/// The writes of `other` that `holder` has had.
#[derive(Clone, Copy)]
pub(super) struct Coverage<'a> {
    pub(super) holder: &'a GroupState,
    pub(super) other: &'a GroupState,
    /// The groups of the other intact clusters, with their watermarks of the survivor.
    pub(super) thirds: &'a [History],
}

fn sources(
    heard: &[SourceWatermark],
    cluster: ClusterId,
    slot: Slot,
) -> impl Iterator<Item = &SourceWatermark> {
    let each = heard.iter().filter(|it| !it.closed.is_zero());
    each.filter(move |it| it.origin.cluster == cluster && it.slots.contains(slot))
}

impl Coverage<'_> {
    /// The same with the two copies exchanged.
    pub(super) fn reversed(self) -> Self {
        Coverage { holder: self.other, other: self.holder, ..self }
    }

    pub(super) fn had(&self, slot: Slot, stamp: Stamp) -> bool {
        let (holder, cluster) = (&self.holder.meta, stamp.cluster);
        if holder.skips(slot, stamp) {
            return false;
        }
        if cluster == holder.origin.cluster {
            return stamp.hlc <= self.holder.clock && self.has_kept(slot, stamp);
        }
        if flaws::has_later(LaterFlaw::WatermarkOfAnyIncarnation) {
            return holder.had(slot, stamp);
        }
        let origins = self.thirds.iter().filter(|it| it.origin.cluster == cluster);
        let gaps = origins.filter(|it| it.slots.contains(slot)).flat_map(|it| &it.gaps);
        let lost_at = self.lost_at(gaps, slot, stamp);
        let newest = self.newest_source(cluster, slot);
        sources(&holder.heard, cluster, slot).any(|it| {
            stamp <= it.closed
                && lost_at.is_none_or(|end| it.closed.hlc < end)
                && newest.is_none_or(|newest| self.continues(it, newest))
        })
    }

    /// Whether the cluster that made a write has told its cold starts, so that [`Coverage::had`]
    /// can allow for them. An expiry that has passed has the cluster id 0.
    pub(super) fn knows_history(&self, stamp: Stamp) -> bool {
        let copies = [self.holder, self.other].map(|it| it.meta.origin.cluster);
        let mut told = copies.into_iter().chain(self.thirds.iter().map(|it| it.origin.cluster));
        stamp.cluster.0 == 0 || told.any(|cluster| cluster == stamp.cluster)
    }

    /// Whether the holder still had a write of its own after its cold starts and rewinds.
    fn has_kept(&self, slot: Slot, stamp: Stamp) -> bool {
        let GroupState { meta, cold_starts, .. } = self.holder;
        // It has rejoined with all that a peer had of its earlier incarnations.
        let refilled = self.thirds.iter().flat_map(|peer| {
            let of_holder = move || sources(&peer.heard, stamp.cluster, slot);
            let has_rejoined = of_holder().any(|it| it.origin == meta.origin);
            of_holder().filter(move |it| has_rejoined && it.origin < meta.origin)
        });
        let refilled = refilled.map(|it| it.closed.hlc);
        let is_back = |end: Hlc, watermark: Hlc| (stamp.hlc..end).contains(&watermark);
        let undone = self.holder.undone();
        if let Some(end) = self.lost_at(undone.iter(), slot, stamp) {
            return refilled.into_iter().any(|it| is_back(end, it));
        }
        // A rewind undoes only what its source lacks.
        let mut kept = refilled.chain(undone.iter().map(|gap| gap.after));
        self.lost_at(cold_starts.iter(), slot, stamp)
            .is_none_or(|end| kept.any(|it| is_back(end, it)))
    }

    /// When the write's cluster went on without it, unless the other copy has followed it since.
    fn lost_at<'g>(
        &self,
        gaps: impl Iterator<Item = &'g Gap>,
        slot: Slot,
        stamp: Stamp,
    ) -> Option<Hlc> {
        let heard = || sources(&self.other.meta.heard, stamp.cluster, slot);
        let ends = gaps.filter(|gap| gap.contains(stamp.hlc)).map(|gap| gap.before);
        ends.filter(|end| heard().all(|it| it.closed.hlc < *end)).min()
    }

    /// The latest group of a cluster from which the other copy can have writes.
    fn newest_source(&self, cluster: ClusterId, slot: Slot) -> Option<SourceGroup> {
        let other = &self.other.meta;
        let own = (other.origin.cluster == cluster).then_some((other.origin, other.group));
        own.or_else(|| sources(&other.heard, cluster, slot).map(|it| (it.origin, it.group)).max())
    }

    /// Whether a watermark of the holder speaks for the writes of this group and its predecessors.
    fn continues(&self, watermark: &SourceWatermark, source: SourceGroup) -> bool {
        let is_known = || self.holder.meta.heard.iter().any(|it| (it.origin, it.group) == source);
        let is_replaced = |basis: &Basis| is_known() && !basis.parents().contains(&source);
        (watermark.origin, watermark.group) <= source
            || (watermark.origin == source.0 && !self.holder.basis.iter().any(is_replaced))
    }

    /// The holder's latest watermark of the other copy.
    fn received(&self) -> Option<&SourceWatermark> {
        let other = &self.other.meta;
        let heard = self.holder.meta.watermarks_of(other.origin.cluster);
        let shared = heard.filter(|it| it.slots.intersects(&other.slots) && !it.closed.is_zero());
        shared.max_by_key(|it| it.closed)
    }

    /// Whether the holder may have collected a tombstone that the other copy lacks: it has stopped
    /// waiting for that copy, or the copy has lost what it had confirmed.
    pub(super) fn may_have_collected(&self) -> bool {
        let (meta, other) = (&self.holder.meta, self.other);
        let peer = other.meta.origin.cluster;
        let is_lost = |it: &SourceWatermark| {
            let mut gaps = other.cold_starts.iter().chain(other.undone());
            it.origin != other.meta.origin || gaps.any(|gap| gap.contains(it.closed.hlc))
        };
        meta.fenced.iter().any(|(cluster, _)| *cluster == peer)
            || meta
                .home
                .iter()
                .any(|it| it.judged.contains(&peer) || it.cut_off.contains_key(&peer))
            || self.received().is_some_and(is_lost)
    }

    /// This GC horizon of the holder, if the other copy may have replaced such an expiry in time,
    /// and else 0.
    pub(super) fn contested(&self, horizon_ms: u64) -> u64 {
        let received_ms = self.received().map_or(0, |it| it.closed.hlc.ms());
        if horizon_ms > received_ms { horizon_ms } else { 0 }
    }

    /// The part of the other copy's log with every write that the holder lacks, if that is known.
    pub(super) fn missing(&self) -> Option<Query> {
        let (holder, other) = (self.holder.basis.as_ref()?, self.other.basis.as_ref()?);
        let query = other.beyond(std::slice::from_ref(holder))?;
        Some(Query {
            since: self.first_skipped().map_or(query.since, |it| it.min(query.since)),
            ..query
        })
    }

    /// The time from which the holder's watermarks may have skipped writes that a third cluster lost.
    fn first_skipped(&self) -> Option<Hlc> {
        let each = self.thirds.iter().flat_map(|third| {
            let heard = self.other.meta.watermarks_of(third.origin.cluster);
            let heard =
                heard.filter(|it| it.origin == third.origin && it.slots.intersects(&third.slots));
            let latest = heard.map(|it| it.closed.hlc).max().unwrap_or_default();
            third.gaps.iter().filter(move |gap| gap.contains(latest))
        });
        each.map(|gap| gap.after).min()
    }

    /// The part of the other copy's log since the two last heard from each other. `None` if that
    /// copy was created or rewound since, because a full sync shows no collected tombstone.
    pub(super) fn since_parting(&self) -> Option<Query> {
        let query = self.missing().or_else(|| {
            let reversed = self.reversed();
            let times = self.received().into_iter().chain(reversed.received());
            Some(self.other.basis.as_ref()?.since(times.map(|it| it.closed.hlc).min()?))
        })?;
        let parted = self.received().map_or(query.since, |it| it.closed.hlc);
        let created = self.other.cold_starts.iter().filter(|gap| gap.after == Hlc::ZERO);
        created.chain(self.other.undone()).all(|gap| gap.before <= parted).then_some(query)
    }
}

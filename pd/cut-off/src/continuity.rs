//! Decides whether the watermarks of a returning group show what its writers had seen.
//!
//! After a wipe or a restore they do not, because they also cover the period that was lost. A group
//! loses writes only in a cold start, and its sync snapshot has the time of the last one.
//!
//! A restart cannot always be told from a restore. A value that was written shortly before the
//! restart and overwritten after it therefore counts as changed.

use flotilla_group::sync::cursor::SourceGroup;
use flotilla_group::sync::full::import_request::{SourceWatermark, SyncSnapshotMeta};
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Hlc;

pub(super) struct Continuity {
    cold_start: Hlc,
    /// The survivor's watermark of the group.
    delivered: Hlc,
    /// The group's latest watermark of another cluster.
    received: Hlc,
    /// Whether it was the home until a failover.
    failed_over: bool,
}

impl Continuity {
    pub(super) fn of(
        own: &SyncSnapshotMeta,
        survivor: &SyncSnapshotMeta,
        failed_over: bool,
    ) -> Continuity {
        let history = own.vector.iter().rfind(|(cluster, _)| *cluster == own.origin.cluster);
        Continuity {
            cold_start: history.map_or(Hlc::ZERO, |(_, id)| id.hlc),
            delivered: watermark_of((own.origin, own.group), own.slots, &survivor.heard),
            received: own.heard.iter().map(|it| it.closed.hlc).max().unwrap_or_default(),
            failed_over,
        }
    }

    /// Whether the group still had the writes of the time `earlier` at the time `written`.
    pub(super) fn spans(&self, earlier: Hlc, written: Hlc) -> bool {
        // A peer accepts nothing from a group that has lost writes.
        let is_confirmed = self.delivered >= self.cold_start;
        let is_in_copy = (earlier..self.cold_start).contains(&self.received);
        let was_linked_home = self.failed_over && self.received != Hlc::ZERO;
        is_confirmed
            || is_in_copy
            || earlier >= self.cold_start
            || (was_linked_home && written < self.cold_start)
    }
}

/// The watermark of a group, or else of its nearest ancestor. That of a dropped namespace precedes
/// the group's first cold start, and so confirms nothing.
fn watermark_of((origin, group): SourceGroup, slots: SlotRange, heard: &[SourceWatermark]) -> Hlc {
    let owners = heard.iter().filter(|it| it.origin == origin && it.slots.intersects(&slots));
    let nearest = owners.filter(|it| it.group <= group).max_by_key(|it| it.group);
    nearest.map_or(Hlc::ZERO, |it| it.closed.hlc)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, Origin};
    use flotilla_topology::stamp::Stamp;

    #[test]
    fn a_parent_stands_in_for_a_child_that_the_survivor_never_heard_of() {
        let origin = Origin { cluster: ClusterId(1), incarnation: Incarnation(1) };
        let [low, high] = [0, 1].map(|part| SlotRange::partition(part, 2));
        let heard = [(1, SlotRange::ALL, 50), (2, low, 70)].map(|(group, slots, time)| {
            let closed = Stamp { hlc: Hlc(time), cluster: origin.cluster };
            SourceWatermark { origin, group: GroupId(group), slots, closed }
        });
        let of = |group, slots| watermark_of((origin, GroupId(group)), slots, &heard).0;
        assert_eq!([of(2, low), of(3, high), of(1, SlotRange::ALL)], [70, 50, 50]);
    }

    #[test]
    fn a_write_before_an_unconfirmed_cold_start_may_have_been_lost() {
        for (case, times, failed_over, expected) in [
            ("no cold start since", [10, 0, 0], false, true),
            ("restarted and linked again", [60, 65, 65], false, true),
            ("restarted after the cut-off write", [80, 50, 40], true, true),
            ("restored from a later copy", [60, 58, 55], false, true),
            ("restored from an earlier copy", [60, 58, 40], true, false),
            ("wiped", [60, 58, 0], false, false),
            ("wiped and restarted", [80, 58, 0], true, false),
            ("wiped and filled after its write", [60, 58, 90], false, false),
        ] {
            let [cold_start, delivered, received] = times.map(Hlc);
            let continuity = Continuity { cold_start, delivered, received, failed_over };
            assert_eq!(continuity.spans(Hlc(50), Hlc(70)), expected, "{case}");
        }
    }
}

//! Pins the log during a full sync. The entries after the sync snapshot must be retained, and what
//! retains them is the peer's acknowledged position, although the peer has none of the
//! snapshot yet. An assignment that starts before the full sync ends must not mistake that position
//! for data that the peer has.
//!
//! A pinned position therefore also records the time up to which the peer really had everything. It
//! is stored as the watermark of the group's own cluster, an entry that version vectors do not
//! otherwise use. The next position that the peer acknowledges omits it.
//!
//! The group keeps the log beyond the backlog budget only for a peer that progresses. A running
//! full sync shows that by [renewing](renewed) its pin.

use flotilla_group::messages::sync::AckedPosition;
use flotilla_group::sync::full::import_request::SyncSnapshotMeta;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::stamp::{Hlc, Stamp};

/// The position that pins the log at `snapshot`, for a peer that had our writes up to `had_ms` when
/// the full sync started.
pub fn position(snapshot: &SyncSnapshotMeta, peer: ClusterId, had_ms: u64) -> AckedPosition {
    let own = snapshot.origin.cluster;
    let mut vector = snapshot.vector.clone();
    vector.retain(|(cluster, _)| *cluster != own);
    vector.push((own, Stamp { hlc: Hlc::from_ms(had_ms), cluster: own }));
    AckedPosition {
        group: snapshot.group,
        peer,
        position: snapshot.position,
        fence: snapshot.fence,
        closed: snapshot.closed,
        vector,
        merged: None,
    }
}

/// Renewal number `count` of a pin: see [`AckedPosition::renews`].
pub fn renewed(pin: &AckedPosition, own: ClusterId, count: u8) -> AckedPosition {
    let mut pin = pin.clone();
    for (_, marker) in pin.vector.iter_mut().filter(|(cluster, _)| *cluster == own) {
        marker.hlc = Hlc(Hlc::from_ms(marker.hlc.ms()).0 + u64::from(count));
    }
    pin
}

/// If an unfinished full sync pinned this position, the time up to which the peer really has our
/// writes, in milliseconds.
pub fn had_ms(acked: &AckedPosition, own: ClusterId) -> Option<u64> {
    let marker = acked.vector.iter().find(|(cluster, _)| *cluster == own);
    marker.map(|(_, stamp)| stamp.hlc.ms())
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_model::entry::SequenceGuard;
    use flotilla_topology::ids::{GroupId, Incarnation, LogId, Origin};
    use flotilla_topology::slot::SlotRange;

    #[test]
    fn a_pinned_position_records_what_the_peer_had_before_its_full_sync() {
        let stamp = |ms, cluster| Stamp { hlc: Hlc::from_ms(ms), cluster: ClusterId(cluster) };
        let snapshot = SyncSnapshotMeta {
            origin: Origin { cluster: ClusterId(1), incarnation: Incarnation(1) },
            group: GroupId(4),
            slots: SlotRange::ALL,
            position: LogId { term: 2, index: 900 },
            fence: SequenceGuard { term: 2, next_seq: 3 },
            closed: stamp(90_000, 1),
            vector: vec![(ClusterId(2), stamp(80_000, 2))],
            forgotten_ms: 0,
            heard: Vec::new(),
            fenced: Vec::new(),
            home: None,
            histories: Vec::new(),
            holes: None,
        };
        let acked = position(&snapshot, ClusterId(2), 7000);
        let read = AckedPosition::decode(&acked.encode()).unwrap();
        assert_eq!((had_ms(&read, ClusterId(1)), read.position), (Some(7000), snapshot.position));
        let renewal = renewed(&acked, ClusterId(1), u8::MAX);
        assert!(renewal.renews(&acked) && !renewal.renews(&renewal));
        assert_eq!(had_ms(&renewal, ClusterId(1)), Some(7000));
        let acknowledged = AckedPosition { vector: snapshot.vector, ..acked };
        assert_eq!(had_ms(&acknowledged, ClusterId(1)), None);
        assert!(!acknowledged.renews(&renewal) && !renewal.renews(&acknowledged));
    }
}

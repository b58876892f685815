//! The progress of the anti-entropy check against each peer. The group stores it for its syncer,
//! so that whichever syncer comes next can continue the pass. Needs format level 4.

use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, ListItem, WireValue};
use flotilla_model::view::{Rows, View};
use flotilla_model::{Parts, keys};
use flotilla_topology::ids::Origin;
use flotilla_topology::slot::{SLOT_COUNT, SlotRange};
use std::io;

const VERSION: u8 = 1;
/// Cluster ids are one byte.
const PEERS_MAX: usize = 256;
/// The encoded sizes of a slot range, and of a checkpoint without any.
const RANGE_BYTES: usize = 4;
const CHECKPOINT_BYTES_MIN: usize = 7;

type Decoded<T> = Result<T, DecodeError>;

/// How far a pass has got.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditCheckpoint {
    /// This cluster when the pass began.
    pub own: Origin,
    /// The peer when the pass began.
    pub peer: Origin,
    /// The syncer's wall clock, in milliseconds since 1970.
    pub saved_ms: u64,
    /// The slots that have not been found equal yet. Empty once the pass has ended.
    pub left: Vec<SlotRange>,
}

impl AuditCheckpoint {
    /// The value of the row.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        self.put(&mut out);
        out.into_bytes()
    }

    /// Reads what [`AuditCheckpoint::encode`] wrote.
    pub fn decode(value: &[u8]) -> Decoded<AuditCheckpoint> {
        let mut from = Decoder::new(value);
        let checkpoint = AuditCheckpoint::take(&mut from)?;
        from.finish()?;
        Ok(checkpoint)
    }

    /// The latest checkpoint for each peer.
    pub fn read_all(rows: &dyn Rows) -> io::Result<Vec<AuditCheckpoint>> {
        rows.scan(keys::of_kind(keys::AUDIT), false)
            .map(|row| AuditCheckpoint::decode(&row?.1).map_err(io::Error::other))
            .collect()
    }

    pub(crate) fn store(&self, view: &mut View<'_>) {
        let row = Bytes::copy_from_slice(&[keys::AUDIT, self.peer.cluster.0]);
        view.put(row, self.encode(), Parts::NONE);
    }
}

impl WireValue for AuditCheckpoint {
    fn put(&self, out: &mut Encoder) {
        out.put_u8(VERSION);
        out.put_origin(self.own);
        out.put_origin(self.peer);
        out.put_varint(self.saved_ms);
        out.put_varint(self.left.len() as u64);
        self.left.iter().for_each(|slots| out.put_slots(*slots));
    }

    fn take(from: &mut Decoder<'_>) -> Decoded<AuditCheckpoint> {
        from.version(VERSION)?;
        let (own, peer, saved_ms) = (from.origin()?, from.origin()?, from.varint()?);
        let count = from.count(usize::from(SLOT_COUNT), RANGE_BYTES)?;
        let left = (0..count).map(|_| from.slots()).collect::<Decoded<_>>()?;
        Ok(AuditCheckpoint { own, peer, saved_ms, left })
    }
}

impl ListItem for AuditCheckpoint {
    const COUNT_MAX: usize = PEERS_MAX;
    const BYTES_MIN: usize = CHECKPOINT_BYTES_MIN;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leader::Work;
    use crate::sync::home::notice::{Notice, NoticeRequest};
    use crate::testing::{GROUP, HOME, Solo};
    use flotilla_topology::ids::{ClusterId, Incarnation};
    use flotilla_topology::policy::FormatLevel;
    use flotilla_topology::slot::Slot;
    use tokio::sync::oneshot;

    fn checkpoint(peer: u8, saved_ms: u64) -> AuditCheckpoint {
        let peer = Origin { cluster: ClusterId(peer), incarnation: Incarnation(3) };
        let left = vec![SlotRange { first: Slot(5), last: Slot(258) }];
        AuditCheckpoint { own: HOME, peer, saved_ms, left }
    }

    #[test]
    fn a_checkpoint_has_golden_bytes() {
        let golden: [u8; 11] = [1, 1, 1, 2, 3, 9, 1, 0, 5, 1, 2];
        assert_eq!(checkpoint(2, 9).encode()[..], golden);
        assert_eq!(AuditCheckpoint::decode(&golden), Ok(checkpoint(2, 9)));
        assert!((0..golden.len()).all(|end| AuditCheckpoint::decode(&golden[..end]).is_err()));
    }

    #[test]
    fn the_latest_checkpoint_of_each_peer_is_stored_from_level_4_on() {
        let stored_at = |level| {
            let mut solo = Solo::new(true);
            let mut policy = solo.leader.run.policy;
            (policy.level, policy.shipped_level) = (level, level);
            solo.leader.set_policy(policy);
            for notice in [checkpoint(2, 7), checkpoint(3, 8), checkpoint(2, 9)].map(Notice::Audit)
            {
                let request = NoticeRequest { group: GROUP, incarnation: HOME.incarnation, notice };
                let work = Work::Notice { request, answer: oneshot::channel().0 };
                assert!(work.is_background(), "it must not keep an idle group awake");
                solo.submit(work);
                solo.land();
            }
            assert!(solo.log.iter().all(|entry| entry.header.slots.is_none()), "no key is written");
            assert!(solo.log.iter().all(|entry| solo.shipped(entry).is_empty()));
            assert!(!solo.leader.maintenance.moved, "no tick becomes due");
            AuditCheckpoint::read_all(&solo.rows).unwrap()
        };
        assert!(stored_at(FormatLevel::THREE).is_empty());
        assert_eq!(stored_at(FormatLevel::FOUR), [checkpoint(2, 9), checkpoint(3, 8)]);
    }
}

//! The stored forms of a loss: one replica's note, and the group's mark.

use crate::sync::incarnation::{put_ranges, take_ranges};
use crate::sync::lost_histories::shared_holes::SharedHoles;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, unseal};
use flotilla_model::view::View;
use flotilla_model::{Parts, keys};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Hlc;
use std::collections::BTreeMap;
use std::io;

const VERSION: u8 = 1;
/// Of a mark that ends with `shared`, from format level 6.
const VERSION_SHARED: u8 = 2;
/// Maximum number of other clusters. Cluster ids are 1 to 255.
const CLUSTERS_MAX: usize = 254;

/// What one replica has lost. This is the only row that is written outside the log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LossNote {
    /// See [`Mark::holes`].
    pub holes: Vec<SlotRange>,
    /// When the replica was repaired, if its group has other voters. An entry after this time shows
    /// that one of them leads, with a log that is at least as long, and voids the note.
    pub void_after: Option<Hlc>,
    /// Peers must be assumed to have copies, although the rows that show it may be lost.
    pub is_shared: bool,
}

impl LossNote {
    /// The key of the row.
    pub const ROW: Bytes = Bytes::from_static(&[keys::INCOMPLETE, 1]);

    /// Encodes the row value.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(VERSION);
        put_ranges(&mut out, &self.holes);
        out.put_option(self.void_after, Encoder::put_hlc);
        out.put_bool(self.is_shared);
        out.seal(0);
        out.into_bytes()
    }

    pub(crate) fn decode(value: &[u8]) -> Result<LossNote, DecodeError> {
        let mut from = Decoder::new(unseal(value)?);
        from.version(VERSION)?;
        let (holes, void_after) = (take_ranges(&mut from)?, from.option(Decoder::hlc)?);
        let is_shared = from.bool()?;
        from.finish()?;
        Ok(LossNote { holes, void_after, is_shared })
    }

    /// The note of a replica whose group's clock is at `clock`, unless it is void.
    pub(crate) fn read(view: &View<'_>, clock: Hlc) -> io::Result<Option<LossNote>> {
        let note = view.get(&LossNote::ROW)?.map(|value| LossNote::decode(&value));
        let note = note.transpose().map_err(io::Error::other)?;
        Ok(note.filter(|note| note.void_after.is_none_or(|time| clock <= time)))
    }
}

/// What a group has lost, and how far its peers have refilled it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mark {
    /// The slots that may lack rows although the group's watermarks cover them. A group that has
    /// only lost the end of its log has none.
    pub holes: Vec<SlotRange>,
    /// The group had no key left.
    pub emptied: bool,
    /// The timestamp of its last own write before the loss.
    pub(crate) written: Hlc,
    /// For each peer that has begun to refill the group, the slots that it has yet to send.
    pub(crate) owed: BTreeMap<ClusterId, Vec<SlotRange>>,
    /// What the group must list as lost once the mark ends.
    pub(crate) shared: SharedHoles,
}

impl Mark {
    pub(super) const ROW: Bytes = Bytes::from_static(&[keys::INCOMPLETE, 0]);

    pub(crate) fn encode(&self) -> Bytes {
        let (mut out, has_shared) = (Encoder::new(), self.shared != SharedHoles::default());
        out.put_u8(if has_shared { VERSION_SHARED } else { VERSION });
        put_ranges(&mut out, &self.holes);
        out.put_bool(self.emptied);
        out.put_hlc(self.written);
        out.put_varint(self.owed.len() as u64);
        for (cluster, slots) in &self.owed {
            out.put_cluster(*cluster);
            put_ranges(&mut out, slots);
        }
        if has_shared {
            self.shared.encode(&mut out);
        }
        out.seal(0);
        out.into_bytes()
    }

    pub(crate) fn decode(value: &[u8]) -> Result<Mark, DecodeError> {
        let mut from = Decoder::new(unseal(value)?);
        let version = from.version(VERSION_SHARED)?;
        let (holes, emptied, written) = (take_ranges(&mut from)?, from.bool()?, from.hlc()?);
        let mut owed = BTreeMap::new();
        for _ in 0..from.count(CLUSTERS_MAX, 2)? {
            owed.insert(from.cluster()?, take_ranges(&mut from)?);
        }
        let shared = (version == VERSION_SHARED).then(|| SharedHoles::decode(&mut from));
        let shared = shared.transpose()?.unwrap_or_default();
        from.finish()?;
        Ok(Mark { holes, emptied, written, owed, shared })
    }

    pub(crate) fn read(view: &View<'_>) -> io::Result<Option<Mark>> {
        let mark = view.get(&Mark::ROW)?.map(|value| Mark::decode(&value));
        mark.transpose().map_err(io::Error::other)
    }

    pub(crate) fn write(&self, view: &mut View<'_>) {
        view.put(Mark::ROW, self.encode(), Parts::NONE);
    }
}

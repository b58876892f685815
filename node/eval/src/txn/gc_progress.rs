//! The progress of the garbage collector's scan over a key's elements, stored as the value of the
//! key's index row.

use bytes::Bytes;
use flotilla_base::codec::{Decoder, Encoder};
use flotilla_model::Floor;

const SCAN_VERSION: u8 = 1;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ElementScan {
    /// The key tombstone or, in the note of an earlier expiry, the expiry register's timestamp.
    pub(crate) floor: Floor,
    /// The time before which an expiry hides writes; 0 for none.
    pub(crate) expired: u64,
    /// The number of full syncs that the group had merged.
    pub(crate) merges: u64,
    /// The row at which the scan resumes; empty if it has not begun.
    pub(crate) after: Bytes,
}

impl ElementScan {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Encoder::with_capacity(32 + self.after.len());
        out.put_u8(SCAN_VERSION);
        out.put_stamp(self.floor.stamp);
        out.put_bool(self.floor.inclusive);
        out.put_varint(self.expired);
        out.put_varint(self.merges);
        out.put_bytes(&self.after);
        out.into_bytes()
    }

    /// `None` if no progress is stored or this release cannot read it. The scan then restarts.
    pub(crate) fn decode(value: &Bytes) -> Option<ElementScan> {
        let mut input = Decoder::shared(value);
        input.version(SCAN_VERSION).ok()?;
        Some(ElementScan {
            floor: Floor { stamp: input.stamp().ok()?, inclusive: input.bool().ok()? },
            expired: input.varint().ok()?,
            merges: input.varint().ok()?,
            after: input.bytes(usize::MAX).ok()?,
        })
    }
}

//! Key tombstones. A [`Floor`] hides every write with an older timestamp, whenever that write
//! arrives.

use flotilla_topology::stamp::Stamp;

/// A key tombstone. That of a delete hides only strictly older timestamps, so an overwrite can use
/// one timestamp for both tombstone and value. That of a type conflict is inclusive: it also hides
/// the last write of the losing type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Floor {
    /// Writes with an older timestamp are hidden.
    pub stamp: Stamp,
    /// Whether a write at exactly `stamp` is hidden too.
    pub inclusive: bool,
}

impl Floor {
    /// Hides nothing.
    pub const NONE: Floor = Floor { stamp: Stamp::ZERO, inclusive: false };

    /// Hides everything before `stamp`.
    pub fn below(stamp: Stamp) -> Floor {
        Floor { stamp, inclusive: false }
    }

    /// Hides everything up to `stamp`, included.
    pub fn through(stamp: Stamp) -> Floor {
        Floor { stamp, inclusive: true }
    }

    /// Whether a write with this timestamp is hidden.
    pub fn hides(self, stamp: Stamp) -> bool {
        stamp < self.stamp || (self.inclusive && stamp == self.stamp)
    }

    /// Whether it hides nothing.
    pub fn is_none(self) -> bool {
        self == Floor::NONE
    }
}

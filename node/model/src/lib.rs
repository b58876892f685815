//! The data model: each key is a state-based CRDT, and this crate defines how two states merge.
//!
//! A key has a metadata row (`Head`: type register, key tombstone, expiry, and the value if it is a
//! string) and `Element`s (such as the fields of a hash). Local writes, effects from other clusters
//! and full syncs all change rows through one pure join, so arrival order does not matter.
//! Invariants, tested as algebraic laws:
//! * Join is commutative, associative and idempotent.
//! * Joining the `Effect` of a write gives the same state as the write itself.
//! * Visibility is a function of the joined state and a time. Nothing is decided on arrival.
//!
//! Conflicts are resolved per element, last-writer-wins by HLC timestamp. A delete is a key
//! tombstone (`Floor`) that hides every older write. A counter is one total (`Sum`) per cluster on
//! top of a register, which records the totals that it has overwritten. A passed expiry hides
//! everything written before it. That is derived on every read and never stored, because a later
//! expiry time, or a delete that voids the expiry, may still be in flight.
//!
//! Unsynced namespaces use the same rows with `Stamp::ZERO` everywhere, delete physically and never
//! join. Once sync is enabled, such a row counts as written by the entry that enabled it; see
//! `Synced`.
//!
//! This code reads no clock and does no I/O. `eval` evaluates writes, and `engine` stores rows.
//!
//! This crate is internal to Flotilla: its API may change in any release.

mod amount;
mod block_count;
pub mod chunks;
mod effect;
mod element;
pub mod entry;
mod floor;
pub mod full_state;
mod head;
pub mod hyperloglog;
pub mod index;
pub mod keys;
pub mod local_expiry;
mod message;
mod row;
mod stability;
pub mod staged;
pub mod synced;
#[cfg(test)]
pub(crate) mod tests;
pub mod types;
mod version;
pub mod view;

pub use amount::{Amount, WideFloat};
pub use block_count::BlockCount;
pub use effect::{Effect, effect_of};
pub use element::expiry::ElementExpiry;
pub use element::yielding::{KeptExpiry, YieldingTombstone};
pub use element::{Element, KeptFieldExpiry, Register, Reset, Sum};
pub use floor::Floor;
pub use head::{Count, ExpiringFields, Expiry, Head, TypeRegister};
pub use message::{Audience, Message, MessageKind, ShippedMessage};
pub use row::{
    decode_element, decode_element_since, decode_head, decode_head_since, encode_element,
    encode_head, encode_head_compactly, plain_string,
};
pub use stability::{Stability, VersionVector};
pub use synced::Synced;
pub use types::Type;

use flotilla_topology::stamp::Stamp;
use std::fmt;
use std::ops::{BitOr, BitOrAssign};

/// A mask of the parts of a row that an entry changed. The syncer ships only these. An empty mask
/// marks local maintenance, which every cluster does for itself.
#[derive(Clone, Copy, PartialEq, Eq, Default, Hash)]
pub struct Parts(pub u16);

impl Parts {
    /// Nothing that other clusters need.
    pub const NONE: Parts = Parts(0);
    /// The key's type register.
    pub const CLAIM: Parts = Parts(1);
    /// The key tombstone.
    pub const FLOOR: Parts = Parts(2);
    /// The expiry register of the key or, in an element row, of the hash field.
    pub const EXPIRY: Parts = Parts(4);
    /// An element's register, with the resets made by that write.
    pub const REGISTER: Parts = Parts(8);
    /// The counter total of the entry's origin.
    pub const SUM: Parts = Parts(16);
    /// The entry has all chunks of a large string, rather than a patch.
    pub const WHOLE: Parts = Parts(32);
    /// The kept expiry of the key or the field. Format level 5.
    pub const KEPT: Parts = Parts(64);
    /// The note in a yielding key tombstone that a later write saw no expiry. Format level 5.
    pub const NO_EXPIRY: Parts = Parts(128);
    /// All parts that this release knows.
    pub const ALL: Parts = Parts(255);

    /// Whether all of `other` is in here.
    pub fn contains(self, other: Parts) -> bool {
        self.0 & other.0 == other.0
    }

    /// Whether there is nothing to ship.
    pub fn is_none(self) -> bool {
        self == Parts::NONE
    }
}

impl BitOr for Parts {
    type Output = Parts;

    fn bitor(self, other: Parts) -> Parts {
        Parts(self.0 | other.0)
    }
}

impl BitOrAssign for Parts {
    fn bitor_assign(&mut self, other: Parts) {
        self.0 |= other.0;
    }
}

impl fmt::Debug for Parts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const NAMES: [&str; 8] =
            ["claim", "floor", "expiry", "register", "sum", "whole", "kept", "no_expiry"];
        let set = (0..NAMES.len()).filter(|bit| self.0 >> bit & 1 == 1).map(|bit| NAMES[bit]);
        f.debug_list().entries(set).finish()
    }
}

/// The largest millisecond that an HLC timestamp can hold.
const STAMP_MS_MAX: u64 = (1 << 48) - 1;

/// The timestamp below which a passed expiry at `ms` hides writes. `ms` is clamped, because it may
/// come from another cluster.
pub fn expiry_stamp(ms: u64) -> Stamp {
    Stamp::floor_at_ms(ms.min(STAMP_MS_MAX))
}

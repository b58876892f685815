//! The registry of an element's extra state.
//!
//! The fields of [`Element`](super::Element) are public API and a stored format, so later releases
//! could not add any. They store further state as the [`Reset`] of an origin that no cluster has:
//! cluster 0, with an incarnation from this table. A join keeps one reset for each origin, so a
//! number that is used twice would let two kinds of state overwrite each other silently.
//!
//! | incarnation | [`Part`] | level | `stamp` | `by` | `sum` |
//! |---|---|---|---|---|---|
//! | 0 | `PermanentRemoval` | 1 | the removal | the same | 0 |
//! | 1 | `FieldExpiry` | 4 | `stamp` | `written` | `low << 65`, `at << 1`, `passed` |
//! | 2 | `Tombstone` | 5 | `stamp` | `write_without_expiry`, or `stamp` | see below |
//! | 3 | `KeyExpiry` | 5 | `stamp` | the same | `at` |
//! | 16 | `Layers` | 4 | the last addition | the same | 0 |
//! | 256 + a cluster's id | `KeptFieldExpiry` | 5 | `stamp` | `since` | `at << 1`, `passed` |
//!
//! A tombstone's `sum` has the firm tombstone: its `hlc << 10`, `cluster << 2` and `inclusive << 1`.
//! Bit 0 says whether there is a `write_without_expiry`.
//!
//! The join ranks two resets of one origin by `(stamp, by, sum)`, so `passed` wins a tie.

use super::expiry::ElementExpiry;
use super::yielding::{KeptExpiry, YieldingTombstone};
use super::{KeptFieldExpiry, Reset};
use crate::floor::Floor;
use flotilla_topology::ids::{ClusterId, Incarnation, Origin};
use flotilla_topology::stamp::{Hlc, Stamp};

pub(crate) const PERMANENT_REMOVAL: Origin = origin(0);
pub(crate) const FIELD_EXPIRY: Origin = origin(1);
pub(crate) const TOMBSTONE: Origin = origin(2);
pub(crate) const KEY_EXPIRY: Origin = origin(3);
pub(crate) const LAYERS: Origin = origin(16);
/// Each cluster has an origin for its kept field expiry: this incarnation, plus its id.
const FIRST_KEPT_FIELD_EXPIRY: u32 = 256;

const fn origin(incarnation: u32) -> Origin {
    Origin { cluster: ClusterId(0), incarnation: Incarnation(incarnation) }
}

#[inline]
fn origin_of_kept(write: Stamp) -> Origin {
    origin(FIRST_KEPT_FIELD_EXPIRY + u32::from(write.cluster.0))
}

/// Whether no cluster has an origin, and release 0.1.0 does not know it either.
#[inline]
pub(super) fn is_reserved(origin: Origin) -> bool {
    origin.cluster == PERMANENT_REMOVAL.cluster && origin != PERMANENT_REMOVAL
}

/// State that is stored as a reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    /// The element was [removed for good](super::Element::remove_for_good) at this timestamp.
    PermanentRemoval(Stamp),
    /// The expiry register of a hash field.
    FieldExpiry(ElementExpiry),
    /// A key tombstone that yields to unseen writes.
    Tombstone(YieldingTombstone),
    /// The key's expiry as its latest value write saw it.
    KeyExpiry(KeptExpiry),
    /// The register holds the layers of a HyperLogLog, last added to at this timestamp.
    Layers(Stamp),
    /// A field's expiry as a write saw it.
    KeptFieldExpiry(KeptFieldExpiry),
}

impl Part {
    /// What a reset stores. `None` for that of a counter total.
    #[inline]
    pub(crate) fn of(reset: &Reset) -> Option<Part> {
        let Reset { slot, stamp, sum, by } = *reset;
        let (at, has_bit_0) = ((sum >> 1) as u64, sum & 1 == 1);
        Some(match slot {
            PERMANENT_REMOVAL => Part::PermanentRemoval(by),
            FIELD_EXPIRY => {
                let low = (sum >> 65) as u64;
                Part::FieldExpiry(ElementExpiry { stamp, at, low, passed: has_bit_0, written: by })
            }
            TOMBSTONE => {
                let firm =
                    Stamp { hlc: Hlc((sum >> 10) as u64), cluster: ClusterId((sum >> 2) as u8) };
                let firm = Floor { stamp: firm, inclusive: sum & 2 != 0 };
                let write_without_expiry = has_bit_0.then_some(by);
                Part::Tombstone(YieldingTombstone { stamp, write_without_expiry, firm })
            }
            KEY_EXPIRY => Part::KeyExpiry(KeptExpiry { stamp, at: sum as u64 }),
            LAYERS => Part::Layers(stamp),
            _ if slot == origin_of_kept(stamp) => {
                Part::KeptFieldExpiry(KeptFieldExpiry { stamp, since: by, at, passed: has_bit_0 })
            }
            _ => return None,
        })
    }

    #[inline]
    pub(crate) fn to_reset(self) -> Reset {
        let expiry = |at: u64, passed: bool| (i128::from(at) << 1) | i128::from(passed);
        let (slot, stamp, by, sum) = match self {
            Part::PermanentRemoval(stamp) => (PERMANENT_REMOVAL, stamp, stamp, 0),
            Part::FieldExpiry(ElementExpiry { stamp, at, low, passed, written }) => {
                (FIELD_EXPIRY, stamp, written, (i128::from(low) << 65) | expiry(at, passed))
            }
            Part::Tombstone(YieldingTombstone { stamp, write_without_expiry, firm }) => {
                let sum = (i128::from(firm.stamp.hlc.0) << 10)
                    | (i128::from(firm.stamp.cluster.0) << 2)
                    | (i128::from(firm.inclusive) << 1)
                    | i128::from(write_without_expiry.is_some());
                (TOMBSTONE, stamp, write_without_expiry.unwrap_or(stamp), sum)
            }
            Part::KeyExpiry(KeptExpiry { stamp, at }) => (KEY_EXPIRY, stamp, stamp, at.into()),
            Part::Layers(stamp) => (LAYERS, stamp, stamp, 0),
            Part::KeptFieldExpiry(KeptFieldExpiry { stamp, since, at, passed }) => {
                (origin_of_kept(stamp), stamp, since, expiry(at, passed))
            }
        };
        Reset { slot, stamp, sum, by }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn stamp(hlc: u64, cluster: u8) -> Stamp {
        Stamp { hlc: Hlc(hlc), cluster: ClusterId(cluster) }
    }

    /// One of each kind, in the order of the table.
    fn parts(stamp: Stamp, by: Stamp, (at, low): (u64, u64), flag: bool) -> [Part; 6] {
        let (firm, write_without_expiry) =
            (Floor { stamp: by, inclusive: !flag }, flag.then_some(by));
        [
            Part::PermanentRemoval(stamp),
            Part::FieldExpiry(ElementExpiry { stamp, at, low, passed: flag, written: by }),
            Part::Tombstone(YieldingTombstone { stamp, write_without_expiry, firm }),
            Part::KeyExpiry(KeptExpiry { stamp, at }),
            Part::Layers(stamp),
            Part::KeptFieldExpiry(KeptFieldExpiry { stamp, since: by, at, passed: flag }),
        ]
    }

    #[test]
    fn each_part_is_stored_as_its_release_stored_it() {
        let (first, second) = (stamp(7, 2), stamp(9, 3));
        let stored = parts(first, second, (5, 4), true).map(Part::to_reset);
        let golden = [
            (0, first, 0),
            (1, second, 0x8_0000_0000_0000_000b),
            (2, second, 0x240d),
            (3, first, 5),
            (16, first, 0),
            (258, second, 0xb),
        ];
        let reset = |(number, by, sum)| Reset { slot: origin(number), stamp: first, sum, by };
        assert_eq!(stored, golden.map(reset));
    }

    #[test]
    fn no_two_parts_share_an_origin_and_no_total_is_taken_for_one() {
        let of_cluster = |id| parts(stamp(7, id), stamp(9, 1), (5, 4), false);
        let origins = (0..=u8::MAX).flat_map(of_cluster).map(|part| part.to_reset().slot);
        assert_eq!(BTreeSet::from_iter(origins).len(), 5 + 256);
        for incarnation in [0, 1, 2, 3, 16, 257].map(Incarnation) {
            let (slot, at) = (Origin { cluster: ClusterId(1), incarnation }, stamp(7, 1));
            assert_eq!(Part::of(&Reset { slot, stamp: at, sum: 3, by: at }), None);
        }
    }

    proptest! {
        #[test]
        fn a_part_survives_its_reset(
            first: (u64, u8), second: (u64, u8), at: u64, low in 0..1_u64 << 62, flag: bool,
        ) {
            for part in parts(stamp(first.0, first.1), stamp(second.0, second.1), (at, low), flag) {
                prop_assert_eq!(Part::of(&part.to_reset()), Some(part));
            }
        }
    }
}

//! The requests for changed keys, and their answers: the payload of RPC kind 45.

use super::Basis;
use super::log::PAGE_NAME_BYTES_MAX;
use crate::sync::full::compare::RangeDigest;
use crate::sync::full::export_request::{RANGES_MAX, put_states, take_states};
use bytes::Bytes;
use flotilla_base::codec::wire;
use flotilla_model::full_state::RowRange;
use flotilla_topology::ids::GroupId;
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::stamp::{Hlc, Stamp};

const VERSION: u8 = 1;
/// A key counts with its slot and its terminator.
const PAGE_KEYS_MAX: usize = PAGE_NAME_BYTES_MAX / 4;

/// The part of a group's log whose keys are wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Query {
    pub group: GroupId,
    /// Keys of other slots are left out.
    pub slots: SlotRange,
    /// The part starts after an entry with an earlier clock.
    pub since: Hlc,
    /// The last entry of the previous page.
    pub after: Option<u64>,
    /// The last entry of the part.
    pub upto: u64,
    /// No further page is read after this many bytes.
    pub bytes_left: u64,
}

wire! { struct Query {
    group,
    slots,
    since,
    after: option(varint),
    upto: varint,
    bytes_left: varint,
}}

/// The keys of some consecutive entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    pub keys: Vec<(Slot, Bytes)>,
    /// The index of the last entry.
    pub last: u64,
    /// The size of the entries.
    pub read_bytes: u64,
}

wire! { struct Page {
    keys: list(PAGE_KEYS_MAX, 3, tuple(slot, key: bytes(PAGE_NAME_BYTES_MAX))),
    last: varint,
    read_bytes: varint,
}}

/// A read-only request to a replica. It needs format level 5.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangesRequest {
    /// The basis of this sync snapshot of a group, or else of the group after a read barrier.
    Basis { group: GroupId, cut: Option<u64> },
    /// A page of the log. It counts as a read of this sync snapshot, or else follows a read barrier.
    Page { query: Query, cut: Option<u64> },
    /// The state digests of row ranges in a sync snapshot.
    Digests { cut: u64, ranges: Vec<RowRange> },
    /// As `Page`, but only the keys that got a write or a tombstone. It needs format level 6.
    Writes { query: Query, cut: u64 },
}

wire! { enum ChangesRequest, "a request for changed keys (1 to 4)" {
    1 => Basis { group, cut: option(u64) },
    2 => Page { query, cut: option(u64) },
    3 => Digests { cut: u64, ranges: list(RANGES_MAX, RowRange::BYTES_MIN, RowRange) },
    4 => Writes { query, cut: u64 },
}}
wire! { payload ChangesRequest, VERSION, shared }

/// The answer to a [`ChangesRequest`]. `None` means that all rows must be compared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangesAnswer {
    Basis(Option<Basis>),
    Page(Option<Page>),
    /// One step's digests, and the ranges that are left.
    Digests {
        states: Vec<RangeDigest>,
        rest: Vec<RowRange>,
    },
    /// A page, and the latest timestamp that its entries gave each of its keys.
    Writes {
        page: Option<Page>,
        stamps: Vec<Stamp>,
    },
}

wire! { enum ChangesAnswer, "an answer about changed keys (1 to 4)" {
    1 => Basis(basis),
    2 => Page(page),
    3 => Digests {
        states: with(put_states, take_states),
        rest: list(RANGES_MAX, RowRange::BYTES_MIN, RowRange),
    },
    4 => Writes { page, stamps: list(PAGE_KEYS_MAX, 9) },
}}

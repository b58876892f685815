//! Splits a collection into the payloads of `RESTORE ... STAGE` and `COMMIT`, for tools.

use super::rdb::{RdbItem, RdbStreamEnd};
use super::{PAYLOAD_BYTES_MAX, expiring, payload_of, without_footer};
use crate::commands::keys::contents::Contents;
use crate::commands::keys::expiring_hash::contents_of;
use crate::commands::shared::collection::Budget;
use crate::commands::streams::id::StreamId;
use crate::commands::streams::image::StreamImage;
use crate::commands::streams::rows::{CounterShare, Fields};
use crate::limits::ROW_OVERHEAD_BYTES;
use crate::txn::field_expiry::TimedField;
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_model::keys::escaped_len;
use flotilla_model::types::sorted_set::value_of;

/// The size of one payload's elements as rows, unless a single one is larger.
pub(super) const PART_BYTES_MAX: usize = 256 << 10;
/// The errors of a node that is too old for parts or has a lower limit on values, for a user who may
/// not restore, and for a payload with a duplicate.
const UNSUPPORTED: [&[u8]; 4] =
    [b"ERR syntax error", b"ERR Protocol error", b"NOPERM ", b"ERR Bad data format"];

/// Collects the items of one collection, and holds one payload of them at a time.
pub struct RdbParts {
    row_bytes: usize,
    items: Vec<RdbItem>,
    bytes: usize,
}

impl RdbParts {
    /// Starts a key of this name.
    pub fn new(key: &[u8]) -> RdbParts {
        RdbParts { row_bytes: escaped_len(key) + ROW_OVERHEAD_BYTES, items: Vec::new(), bytes: 0 }
    }

    /// Whether this error means that the key has to be written by other commands.
    pub fn is_unsupported(error: &[u8]) -> bool {
        UNSUPPORTED.iter().any(|start| error.starts_with(start))
    }

    /// Whether the items so far must be [taken](RdbParts::take) before this one is added.
    pub fn is_full_for(&self, item: &RdbItem) -> bool {
        let is_end = matches!(item, RdbItem::StreamEnd(_));
        !self.items.is_empty() && (is_end || self.bytes + self.size(item) > PART_BYTES_MAX)
    }

    /// Adds the next item.
    pub fn add(&mut self, item: RdbItem) {
        self.bytes += self.size(&item);
        self.items.push(item);
    }

    fn size(&self, item: &RdbItem) -> usize {
        self.row_bytes
            + match item {
                RdbItem::String(bytes)
                | RdbItem::ListElement(bytes)
                | RdbItem::Member(bytes)
                | RdbItem::Scored(bytes, _) => bytes.len(),
                RdbItem::Field(name, value, _) => name.len() + value.len(),
                RdbItem::Entry(_, words) => {
                    words.iter().map(|it| it.len() + size_of::<Bytes>()).sum()
                }
                RdbItem::StreamEnd(end) => end.groups_payload.len(),
            }
    }

    /// The payload of the items since the last one. `None` if they are no collection, or if an
    /// element is so close to the limit on values that its payload exceeds it.
    pub fn take(&mut self) -> Option<Bytes> {
        let (mut ty, mut elements, mut fields) = (Type::Hash, Vec::new(), Vec::new());
        let mut stream: Option<StreamImage> = None;
        let mut push = |of: Type, name: Bytes, value: Bytes| {
            ty = of;
            elements.push((name, value));
        };
        self.bytes = 0;
        for item in self.items.drain(..) {
            match item {
                RdbItem::String(_) => return None,
                RdbItem::ListElement(value) => push(Type::List, Bytes::new(), value),
                RdbItem::Member(name) => push(Type::Set, name, Bytes::new()),
                RdbItem::Scored(name, score) => push(Type::SortedSet, name, value_of(score)),
                RdbItem::Field(name, value, expires_ms) => {
                    fields.push(TimedField { name, value, expires_ms });
                }
                RdbItem::Entry(id, words) => {
                    let image = stream.get_or_insert_default();
                    image.totals.last_id = id_of(id);
                    image.entries.push((id_of(id), Fields(words)));
                }
                RdbItem::StreamEnd(end) => stream = Some(without_entries(&end)?),
            }
        }
        let contents = match stream {
            Some(image) => Contents::Stream(image),
            None if !elements.is_empty() => Contents::Elements(ty, elements),
            None if !fields.is_empty() => contents_of(fields),
            None => return None,
        };
        Some(payload_of(&contents)).filter(|payload| payload.len() <= PAYLOAD_BYTES_MAX)
    }
}

fn id_of((ms, seq): (u64, u64)) -> StreamId {
    StreamId { ms, seq }
}

fn without_entries(end: &RdbStreamEnd) -> Option<StreamImage> {
    let (body, version) = without_footer(&end.groups_payload)?;
    let Ok(Contents::Stream(image)) = expiring::contents(body, version, Budget::write_under(0))
    else {
        return None;
    };
    let totals = CounterShare {
        last_id: id_of(end.last_id),
        max_deleted_id: id_of(end.max_deleted_id),
        entries_added: end.entries_added,
    };
    Some(StreamImage { totals, ..image })
}

//! What a split does with each kind of row. A kind without a rule is an error.
//!
//! | rows | destination |
//! |---|---|
//! | keys, elements, chunks, their indexes, pieces of large writes | the child with their slot |
//! | range deletes | the child with their slot, or all |
//! | documents and deferred marks of secondary indexes | the child with their key's slot |
//! | entries and counters of secondary indexes | none: each child derives them |
//! | libraries, settings, the catalog | all; ledgers to the first child |
//! | the clock, expiry horizons, link state, holds of archives and exports, positions of index builds | all, as the *inheritance* |
//! | messages, the conflict log, progress of restores and audits | none |
//!
//! A child's index entries always follow from its own documents and catalog, in whichever order
//! those arrive. A changed definition derives them again. A batch with many entries takes several
//! log entries. After opening, each child continues an unfinished build within its slots.
//!
//! Under the `local` expiration policy, a child may keep strings that its parent has dropped. They
//! have expired before the inherited horizon, so the child drops them too.

use crate::messages::backup::{Answer, DEFINITIONS};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder};
use flotilla_model::entry::RowOp;
use flotilla_model::index::Catalog;
use flotilla_model::index::rows::DocumentRow;
use flotilla_model::view::{Row, Rows};
use flotilla_model::{keys, local_expiry};
use flotilla_topology::routing::Routing;
use flotilla_topology::slot::Slot;
use std::io;
use std::ops::Range;

/// The start of the rows with the ledgers of libraries and indexes.
const LEDGERS: [u8; 2] = [DEFINITIONS, 5];
/// The first expiry index row without an `expired` event.
const EXPIRED_CURSOR: u8 = 0x72;
const HOLDS: u8 = 0x73;
const RESTORE: u8 = 0x74;
const IN_PLACE_RESTORE: u8 = 0x78;
const EARLIER_EXPIRY_SEARCH: u8 = 0x79;

/// The children that get an operation of their parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Destination {
    /// The child with this slot.
    Slot(Slot),
    All,
    /// The child with the parent's first slot.
    First,
    Nowhere,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Rule {
    /// The slot follows the kind.
    Slot,
    /// The slot follows the kind and a time.
    TimeAndSlot,
    Documents,
    Definitions,
    /// Each child gets the frozen parent's rows when it opens.
    Inherited,
    /// A child derives these rows, or they concern only the parent.
    Skipped,
}

fn rule(kind: u8) -> Option<Rule> {
    Some(match kind {
        keys::HEAD | keys::ELEMENT | keys::ORDER | keys::BLOCK | keys::FIELD_EXPIRY => Rule::Slot,
        keys::CHUNK | keys::PIECE | keys::INSTALL => Rule::Slot,
        keys::EXPIRY | keys::GARBAGE | keys::FIELD_DUE | local_expiry::INDEX => Rule::TimeAndSlot,
        keys::INDEX_DOCUMENT => Rule::Documents,
        DEFINITIONS => Rule::Definitions,
        keys::CURSOR | keys::LINK_FLOOR | keys::LIVE => Rule::Inherited,
        keys::MERGES..=keys::RECEIPTS => Rule::Inherited,
        EXPIRED_CURSOR | local_expiry::HORIZON => Rule::Inherited,
        keys::INDEX_ENTRY | keys::MERGE | keys::LOSER => Rule::Skipped,
        HOLDS | RESTORE | IN_PLACE_RESTORE | EARLIER_EXPIRY_SEARCH | keys::STAGED => Rule::Skipped,
        keys::WITHHELD | keys::DEPENDENCY | keys::AUDIT => Rule::Skipped,
        keys::INCOMPLETE | keys::SPLIT => Rule::Skipped,
        _ => return None,
    })
}

/// The children that may need an operation. The document of an index has no slot in its row key, so
/// it goes to all, and each child ignores those of the others.
pub fn split_destination(op: &RowOp) -> Result<Destination, DecodeError> {
    split_destination_under(op, None)
}

/// As [`split_destination`]. With the namespace's routing, a document goes only to its own child.
pub fn split_destination_under(
    op: &RowOp,
    routing: Option<Routing>,
) -> Result<Destination, DecodeError> {
    match op {
        RowOp::Put { key, .. } | RowOp::Delete { key } => of_row(key, routing),
        RowOp::DeleteRange { from, to } => of_range(from, to),
        RowOp::Message(_) => Ok(Destination::Nowhere),
    }
}

fn take_rule(input: &mut Decoder<'_>) -> Result<Rule, DecodeError> {
    rule(input.u8()?).ok_or_else(|| input.error("a kind of row that a split knows"))
}

fn of_row(row: &[u8], routing: Option<Routing>) -> Result<Destination, DecodeError> {
    let mut input = Decoder::new(row);
    Ok(match take_rule(&mut input)? {
        Rule::Slot => Destination::Slot(input.slot()?),
        Rule::TimeAndSlot => {
            input.u64()?;
            Destination::Slot(input.slot()?)
        }
        Rule::Documents => match DocumentRow::parse(row) {
            Some(DocumentRow::State) => Destination::Nowhere,
            Some(DocumentRow::Deferred { key } | DocumentRow::Document { key, .. }) => {
                routing.map_or(Destination::All, |routing| Destination::Slot(routing.slot(key)))
            }
            None => return Err(input.error("a state, a deferred mark or a document of an index")),
        },
        Rule::Definitions if row.starts_with(&LEDGERS) => Destination::First,
        Rule::Definitions => Destination::All,
        Rule::Inherited | Rule::Skipped => Destination::Nowhere,
    })
}

fn of_range(from: &[u8], to: &[u8]) -> Result<Destination, DecodeError> {
    let mut input = Decoder::new(from);
    let rule = take_rule(&mut input)?;
    if to > [from[0] + 1].as_slice() || rule == Rule::Definitions {
        return Err(input.error("a range of one kind of rows, other than definitions"));
    }
    Ok(match rule {
        Rule::Slot if from.get(..3).is_some_and(|slot| to.starts_with(slot)) => {
            Destination::Slot(input.slot()?)
        }
        Rule::Inherited | Rule::Skipped => Destination::Nowhere,
        _ => Destination::All,
    })
}

/// About `bytes_max` of the rows that children get, from the row `from` on. The first page starts
/// with the catalog, so that children can derive index entries as the documents arrive.
pub fn split_rows(snapshot: &dyn Rows, from: &Bytes, bytes_max: usize) -> io::Result<Answer> {
    let (mut rows, mut bytes) = (Vec::new(), 0);
    if from.is_empty() {
        rows.extend(snapshot.get(&Catalog::ROW)?.map(|value| (Catalog::ROW, value)));
    }
    let kinds = from.first().copied().unwrap_or(0)..u8::MAX;
    for kind in kinds.filter(|kind| !matches!(rule(*kind), Some(Rule::Inherited | Rule::Skipped))) {
        let all = keys::of_kind(kind);
        for row in snapshot.scan(all.start.max(from.clone())..all.end, false) {
            let (key, value) = row?;
            if bytes >= bytes_max {
                return Ok(Answer::Rows { rows, next: Some(key) });
            }
            let unknown = |error| io::Error::other(format!("a row of kind {kind:#04x}: {error}"));
            if of_row(&key, None).map_err(unknown)? != Destination::Nowhere {
                bytes += key.len() + value.len();
                rows.push((key, value));
            }
        }
    }
    Ok(Answer::Rows { rows, next: None })
}

/// All rows that a staged child has copied or derived.
pub(crate) fn copied_ranges() -> impl Iterator<Item = Range<Bytes>> {
    let is_copied =
        |kind: &u8| !matches!(rule(*kind), None | Some(Rule::Inherited | Rule::Skipped));
    (0..u8::MAX).filter(is_copied).chain([keys::INDEX_ENTRY]).map(keys::of_kind)
}

/// The rows that every child gets when it opens.
pub(crate) fn inherited_rows(rows: &dyn Rows) -> io::Result<Vec<Row>> {
    let kinds = (0..u8::MAX).filter(|kind| rule(*kind) == Some(Rule::Inherited));
    kinds.flat_map(|kind| rows.scan(keys::of_kind(kind), false)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_model::index::rows;
    use flotilla_topology::stamp::Hlc;
    use std::collections::BTreeMap;

    #[test]
    fn rows_and_ranges_go_to_the_children_that_can_have_them() {
        let own = Destination::Slot(Slot(7));
        for (row, expected) in [
            (keys::garbage(Hlc::ZERO, Slot(7), b"k", None), own),
            (local_expiry::index_row(9, Slot(7), b"k"), own),
            (rows::deferred(b"k"), Destination::All),
            (rows::State::row(1), Destination::Nowhere),
            (Bytes::from_static(&[DEFINITIONS, 5, 1]), Destination::First),
        ] {
            assert_eq!(of_row(&row, None), Ok(expected));
        }
        let routed = of_row(&rows::document(1, b"k"), Some(Routing::Key));
        assert_eq!(routed, Ok(Destination::Slot(Slot::of(b"k"))));
        for (range, expected) in [
            (keys::elements(Slot(7), b"k"), own),
            (keys::of_kind(keys::HEAD), Destination::All),
            (rows::entries(1), Destination::Nowhere),
        ] {
            assert_eq!(of_range(&range.start, &range.end), Ok(expected));
        }
    }

    #[test]
    fn an_unknown_or_truncated_row_is_an_error() {
        for row in [&[0x39u8, 0, 0][..], &[0x80], &[0x37, 3], &[keys::HEAD, 0]] {
            let rows = BTreeMap::from([(Bytes::copy_from_slice(row), Bytes::new())]);
            assert!(split_rows(&rows, &Bytes::new(), 100).is_err(), "{row:?}");
        }
        assert!(of_range(&[keys::HEAD], &[keys::SPLIT]).is_err());
    }
}

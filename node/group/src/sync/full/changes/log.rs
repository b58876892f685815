//! Lists the keys that a part of a group's log has changed.
//!
//! The list may be too long, never too short: it also has the keys of garbage collection, and of
//! entries that the sequence guard refused.

use super::{Page, Query};
use crate::messages::split::{SplitGate, SplitRecord};
use bytes::Bytes;
use flotilla_model::entry::{Entry, Header, RowOp};
use flotilla_model::keys::{self, ELEMENT, HEAD, RowKey};
use flotilla_model::{decode_element, decode_head};
use flotilla_raft::log::{Record, RecordKind};
use flotilla_topology::stamp::{Hlc, Stamp};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

/// A page ends with the entry that reaches this size.
const PAGE_BYTES: usize = 4 << 20;
/// The limit on the names in one page, so that it fits an RPC.
pub(super) const PAGE_NAME_BYTES_MAX: usize = 16 << 20;
/// The search for the first entry reads this much at each point, to get past entries without a clock.
const PROBE_BYTES: usize = 4 << 10;

/// The committed entries that a replica retains.
pub struct Entries<'a> {
    /// The index of the first one.
    pub first: u64,
    /// Returns the first entries of a range, up to about this many bytes, or none after a purge.
    pub read: &'a dyn Fn(Range<u64>, usize) -> io::Result<Vec<Record>>,
}

/// Reads the next page. `None` if the log is too short, or rows have changed that it does not name.
pub fn read_page(log: &Entries<'_>, query: &Query) -> io::Result<Option<Page>> {
    Ok(read_selected(log, query, |_| Ok(Some(Stamp::ZERO)))?.map(|(page, _)| page))
}

/// As [`read_page`], but only the keys that got a write or a tombstone from the query's time on,
/// each with the latest timestamp. The log shows these after their rows have been collected.
#[doc(hidden)]
pub fn read_writes(log: &Entries<'_>, query: &Query) -> io::Result<Option<(Page, Vec<Stamp>)>> {
    read_selected(log, query, |op| {
        let RowOp::Put { key, value, .. } = op else { return Ok(None) };
        let stamp = match key.first() {
            Some(&HEAD) => decode_head(value).map_err(io::Error::other)?.max_stamp(),
            Some(&ELEMENT) => decode_element(value).map_err(io::Error::other)?.max_stamp(),
            _ => return Ok(None),
        };
        // Cluster 0 marks the time of an expiry that has passed.
        Ok(Some(stamp).filter(|it| it.hlc >= query.since && it.cluster.0 != 0))
    })
}

/// Lists the keys of the operations for which `select` has a timestamp.
fn read_selected(
    log: &Entries<'_>,
    query: &Query,
    select: impl Fn(&RowOp) -> io::Result<Option<Stamp>>,
) -> io::Result<Option<(Page, Vec<Stamp>)>> {
    let end = query.upto.saturating_add(1);
    let after = match query.after {
        // A log that begins with the group's first entry reaches back to any time.
        None => last_before(log, end, query.since)?.or((log.first == 1).then_some(0)),
        known => known,
    };
    let Some(after) = after else { return Ok(None) };
    let mut page = Page { keys: Vec::new(), last: after, read_bytes: 0 };
    let mut stamps = Vec::new();
    if after >= query.upto {
        return Ok(Some((page, stamps)));
    }
    let records = (log.read)(after + 1..end, PAGE_BYTES)?;
    if records.first().is_none_or(|first| first.id.index != after + 1) {
        return Ok(None);
    }
    let mut owners = BTreeMap::new();
    for record in records {
        page.last = record.id.index;
        page.read_bytes += record.payload.len() as u64;
        if record.kind == RecordKind::Normal {
            for op in Entry::decode(&record.payload).map_err(io::Error::other)?.ops {
                let selected = select(&op)?;
                let Some(row) = changed_row(op) else { return Ok(None) };
                if let Some((owner, stamp)) = keys::owner(&row).zip(selected) {
                    let latest = owners.entry(row.slice_ref(owner)).or_insert(stamp);
                    *latest = stamp.max(*latest);
                }
            }
        }
    }
    for (owner, stamp) in &owners {
        let head = keys::decode(&[&[HEAD], &owner[..]].concat()).map_err(io::Error::other)?;
        if let RowKey::Head { slot, key } = head
            && query.slots.contains(slot)
        {
            page.keys.push((slot, key));
            stamps.push(*stamp);
        }
    }
    let fits = owners.keys().map(Bytes::len).sum::<usize>() <= PAGE_NAME_BYTES_MAX;
    Ok(fits.then_some((page, stamps)))
}

/// The first row that an operation changes, or `None` if it stands for changes of many keys.
fn changed_row(op: RowOp) -> Option<Bytes> {
    match op {
        // A child's copy does not name the keys that its parent has changed. It ends with the seal,
        // whose clock is at least the parent's.
        RowOp::Put { key, value, .. } if key[..] == SplitRecord::ROW => {
            SplitRecord::decode(&value).is_ok_and(|it| it.gate != SplitGate::Staged).then_some(key)
        }
        // Enabling sync gives all rows a timestamp, and a mark says that rows were lost.
        RowOp::Put { key, .. } | RowOp::Delete { key } => {
            (!matches!(key.first(), Some(&(keys::SYNCED | keys::INCOMPLETE)))).then_some(key)
        }
        RowOp::DeleteRange { from, to } => {
            let range = from..to;
            let is_within_a_key = |owner: &[u8]| keys::stays_under(&range, 1 + owner.len());
            let is_named = range.start.first() > Some(&ELEMENT)
                || keys::owner(&range.start).is_some_and(is_within_a_key);
            is_named.then_some(range.start)
        }
        RowOp::Message(_) => Some(Bytes::new()),
    }
}

/// The index of a late entry below `end` whose clock is before `since`, by binary search.
fn last_before(log: &Entries<'_>, end: u64, since: Hlc) -> io::Result<Option<u64>> {
    let (mut left, mut found) = (log.first..end, None);
    while !left.is_empty() {
        let middle = left.start.midpoint(left.end);
        let records = (log.read)(middle..left.end, PROBE_BYTES)?;
        match records.iter().find_map(|it| Some((it.id.index, clock_of(it)?))) {
            Some((index, clock)) if clock < since => (found, left.start) = (Some(index), index + 1),
            _ => left.end = middle,
        }
    }
    Ok(found)
}

/// An entry from an earlier leader has no effect, and its clock may be behind the group's.
fn clock_of(record: &Record) -> Option<Hlc> {
    let header =
        Header::peek(&record.payload).ok().filter(|_| record.kind == RecordKind::Normal)?;
    (header.evaluation.term == record.id.term).then_some(header.clock)
}

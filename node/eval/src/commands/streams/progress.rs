//! How far a consumer group has come: `entries-read` and `lag`.
//!
//! Both follow from counters, without a scan. They are unknown while a deleted entry may lie in the
//! part of the stream that they describe. The lag of a shared group is counted instead, if the
//! order of IDs does not tell which entries it has passed.
//!
//! With several producing clusters, `lag` is exact below 10,000 and an estimate from there on.
//! `last-delivered-id` is the highest delivered ID.

use super::carried;
use super::id::StreamId;
use super::positions::Positions;
use super::rows::{CounterShare, Group};
use super::stream::Stream;
use crate::txn::Txn;
use std::io;

/// The lag of a shared group is counted up to this, and estimated beyond.
const COUNTED_LAG_MAX: usize = 10_000;

/// The counters of a stream.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Counters {
    pub(crate) totals: CounterShare,
    pub(crate) length: i64,
    /// Zero if the stream is empty.
    pub(crate) first_id: StreamId,
}

impl Counters {
    pub(super) fn of(txn: &Txn<'_>, stream: &mut Stream) -> io::Result<Counters> {
        Ok(Counters {
            totals: stream.shares(txn)?.total(),
            length: i64::try_from(stream.length(txn)?).unwrap_or(i64::MAX),
            first_id: stream.edge(txn, false)?.unwrap_or_default(),
        })
    }

    /// Whether XDEL may have left a hole among the entries, at or after `id`.
    fn has_hole_from(&self, id: StreamId) -> bool {
        let deleted = self.totals.max_deleted_id;
        self.length > 0 && deleted != StreamId::ZERO && deleted >= self.first_id.max(id)
    }

    /// How many entries were ever added up to `id`. It is known only at the ends of the stream.
    pub(crate) fn added_up_to(&self, id: StreamId) -> Option<i64> {
        let CounterShare { last_id, entries_added, .. } = self.totals;
        if entries_added == 0 || id == last_id || (self.length == 0 && id < last_id) {
            return Some(entries_added);
        }
        let known = id < last_id && id <= self.first_id && !self.has_hole_from(StreamId::ZERO);
        known.then(|| entries_added - self.length + i64::from(id == self.first_id))
    }

    /// Whether all entries follow an ID without a hole. Those between may have been removed unread.
    fn all_follow(&self, id: StreamId) -> bool {
        id < self.first_id && !self.has_hole_from(StreamId::ZERO)
    }

    /// Moves a group on to the entry `id`, which is the next one.
    pub(super) fn advance(&self, group: &mut Group, id: StreamId) {
        let from = group.last_delivered.min(id);
        match group.entries_read {
            Some(read) if from >= self.first_id && !self.has_hole_from(from) => {
                group.entries_read = Some(read.saturating_add(1));
            }
            _ if self.totals.entries_added > 0 => group.entries_read = self.added_up_to(id),
            _ => {}
        }
        group.last_delivered = group.last_delivered.max(id);
    }

    /// The lag of a shared group. It also corrects the entries read, which miss what clusters have
    /// delivered concurrently.
    pub(super) fn shared_lag(
        &self,
        txn: &Txn<'_>,
        stream: &Stream,
        positions: &Positions,
        group: &mut Group,
    ) -> io::Result<Option<i64>> {
        if !positions.has_several_producers() {
            let next = positions.undelivered(txn, stream, 1)?.entries.pop();
            if next.is_none_or(|(id, _)| id > group.last_delivered) {
                return Ok(self.lag(group));
            }
        }
        let found = positions.undelivered(txn, stream, COUNTED_LAG_MAX)?;
        let counted = found.entries.len() as i64;
        if found.stopped_at.is_some() || found.entries.len() == COUNTED_LAG_MAX {
            return Ok(Some(self.lag(group).unwrap_or(0).min(self.length).max(counted)));
        }
        group.entries_read = Some((self.totals.entries_added - counted).max(0));
        Ok(Some(counted))
    }

    /// The lag of a group that is not shared. It also updates `group` with what that carries.
    pub(super) fn plain_lag(
        &self,
        txn: &Txn<'_>,
        stream: &Stream,
        name: &[u8],
        group: &mut Group,
    ) -> io::Result<Option<i64>> {
        let Some(carried) = carried::load(txn, stream, name, group)? else {
            return Ok(self.lag(group));
        };
        let counted =
            carried::undelivered(txn, stream, (&carried, &*group), COUNTED_LAG_MAX)?.len();
        let lag = (counted < COUNTED_LAG_MAX).then_some(counted as i64);
        group.last_delivered = group.last_delivered.max(carried.last_delivered);
        group.entries_read = lag.map(|lag| (self.totals.entries_added - lag).max(0));
        Ok(lag)
    }

    /// The number of entries that a group has yet to deliver.
    pub(super) fn lag(&self, group: &Group) -> Option<i64> {
        if self.totals.entries_added == 0 || self.length == 0 {
            return Some(0);
        }
        if self.all_follow(group.last_delivered) {
            return Some(self.length);
        }
        let counted = group.entries_read.filter(|_| !self.has_hole_from(group.last_delivered));
        // ENTRIESREAD may claim more entries than the stream ever had.
        let counted = counted.filter(|read| *read <= self.totals.entries_added);
        let read = counted.or_else(|| self.added_up_to(group.last_delivered))?;
        Some(self.totals.entries_added.saturating_sub(read))
    }
}

//! The progress that a consumer group *carries* into a copy: a restore, COPY or RENAME.
//!
//! All entries of a copy count as written by one cluster, so positions for each cluster mean nothing
//! there. The group gets one position, before its first undelivered entry, and an element with the
//! runs of IDs that it has passed. Without that element it would repeat entries, but skip none.
//!
//! In a synced namespace the element becomes the start of a shared group (see `positions`).
//! Otherwise reads step over its runs, and remove it after the last one. Until then the group's
//! entries read are unknown, so a group that knows them need not look for the element.
//!
//! A copy keeps up to 1,024 separate runs of late entries, and repeats the delivered entries
//! between further ones.

use super::id::StreamId;
use super::rows::{self, Group, Progress};
use super::runs::{Run, Runs};
use super::stream::Stream;
use crate::txn::Txn;
use bytes::Bytes;
use flotilla_topology::ids::ClusterId;
use std::io;
use std::ops::RangeInclusive;

/// The most stretches of undelivered entries that a copy tells apart. Every command on the group
/// decodes them. Further ones are joined, so the entries between those are delivered again.
pub(super) const GAPS_MAX: usize = if cfg!(test) { 8 } else { 1024 };

/// The cluster in the stored runs.
pub(super) const ANY: ClusterId = ClusterId(0);

/// The name of the element.
pub(super) fn name(group: &[u8]) -> Bytes {
    rows::progress_of(group).into()
}

/// What a group that is not shared still carries.
pub(super) fn load(
    txn: &Txn<'_>,
    stream: &Stream,
    group: &[u8],
    state: &Group,
) -> io::Result<Option<Progress>> {
    if state.entries_read.is_some() { Ok(None) } else { stream.get(txn, &name(group)) }
}

/// All that a group has passed, as entries of `cluster`.
pub(super) fn passed(carried: Option<&Progress>, state: &Group, cluster: ClusterId) -> Runs {
    let runs = carried.into_iter().flat_map(|it| it.runs.all()).map(|run| Run { cluster, ..*run });
    runs.chain([Run { cluster, first: StreamId::ZERO, last: state.last_delivered }]).collect()
}

/// The IDs that a group has not passed, in order.
pub(super) fn unpassed(carried: Option<&Progress>, state: &Group) -> Vec<RangeInclusive<StreamId>> {
    passed(carried, state, ANY).gaps(ANY).iter().map(|gap| gap.first..=gap.last).collect()
}

/// The first `count` entries that a group has not passed.
pub(super) fn undelivered(
    txn: &Txn<'_>,
    stream: &Stream,
    (carried, state): (&Progress, &Group),
    count: usize,
) -> io::Result<Vec<StreamId>> {
    let gaps = unpassed(Some(carried), state).into_iter();
    gaps.flat_map(|ids| stream.ids(txn, ids, false)).take(count).collect()
}

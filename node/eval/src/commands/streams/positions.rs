//! Which entries a *shared* consumer group has passed. A group is shared once it is used in a
//! synced namespace without a home, where an entry can arrive below its last delivered ID.
//!
//! A cluster's own entries arrive in the order of their IDs, through the log and through a full
//! sync. So the group keeps [`Runs`] of IDs for each cluster, in two sorts of progress elements:
//! * A *start* is what one XGROUP CREATE or SETID skips. It is named by that command's timestamp,
//!   its *generation*. Of concurrent starts, the group skips only what all of them skip.
//! * Each origin records its deliveries in an element of its own, under the latest generation.
//!   They count for as long as that start exists, and readers take their union.
//!
//! A cluster that was wiped or restored gets its lost entries back after it has written later ones.
//! It writes those under another counter share, so a run never grows past a share's last ID.
//!
//! A group stays shared when its namespace gets a home. A restored group counts as created: if a
//! wiped cluster creates it again before its rejoin, it repeats the entries from before the
//! restore. A read steps over at most 100,000 delivered entries that are older than the stream's
//! first group. When consumers move to another cluster, their first reads without `BLOCK` can
//! therefore be empty.
//!
//! An entry belongs to the cluster in its timestamp, so explicit IDs work too. A group gains a few
//! ranges and one element per cold start, until the next SETID.

use super::carried::{self, ANY, GAPS_MAX};
use super::id::StreamId;
use super::rows::{self, CounterShare, Group, Progress};
use super::runs::{Run, Runs};
use super::stream::Stream;
use crate::txn::{Txn, corrupt};
use bytes::Bytes;
use flotilla_base::codec::Decoder;
use flotilla_model::{Type, keys};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::stamp::Stamp;
use std::collections::BTreeMap;
use std::io;

/// The most entries that one search returns. No reply holds that many.
const FOUND_MAX: usize = 1 << 20;
/// The most passed entries that one search steps over, among those that the origin index lacks.
const STEPPED_MAX: usize = if cfg!(test) { 500 } else { 100_000 };

/// Whether a group that is used now becomes shared.
pub(super) fn shares_groups(txn: &Txn<'_>) -> bool {
    txn.merges_with(Feature::SharedGroups) && !txn.policy().has_home
}

/// The result of a search for entries to deliver.
pub(super) struct Undelivered {
    /// The first of them by ID, each with the cluster that wrote it.
    pub(super) entries: Vec<(StreamId, ClusterId)>,
    /// The ID at which the search has reached [`STEPPED_MAX`], if it has.
    pub(super) stopped_at: Option<StreamId>,
    /// What [`Progress::searched`] becomes once the entries are delivered.
    searched: StreamId,
}

/// The cluster and the last ID of each counter share of a stream, in order.
struct ShareEnds(Vec<(ClusterId, StreamId)>);

impl ShareEnds {
    fn of(txn: &Txn<'_>, stream: &Stream) -> io::Result<ShareEnds> {
        let mut ends = Vec::new();
        for share in stream.named::<CounterShare>(txn, rows::SHARES) {
            let (origin, share) = share?;
            ends.extend(origin.first().map(|cluster| (ClusterId(*cluster), share.last_id)));
        }
        ends.sort_unstable();
        Ok(ShareEnds(ends))
    }

    /// The last ID of each cluster.
    fn by_cluster(&self) -> BTreeMap<ClusterId, StreamId> {
        self.0.iter().copied().collect()
    }

    /// The entries up to an ID, without those that have yet to arrive from other clusters.
    fn up_to(&self, txn: &Txn<'_>, id: StreamId) -> Runs {
        let ends = self.0.iter().copied().chain([(txn.context.origin.cluster, id)]);
        ends.map(|(cluster, last)| Run { cluster, first: StreamId::ZERO, last: last.min(id) })
            .collect()
    }
}

/// The starts and deliveries of a group, each with its generation and whether it is the start.
fn stored(
    txn: &Txn<'_>,
    stream: &Stream,
    group: &[u8],
) -> io::Result<BTreeMap<Bytes, (Stamp, bool, Progress)>> {
    let (prefix, mut all) = (rows::progress_of(group), BTreeMap::new());
    for element in stream.named::<Progress>(txn, &prefix) {
        let (rest, progress) = element?;
        if rest.is_empty() {
            continue; // carried
        }
        let mut input = Decoder::new(&rest);
        let generation = input.stamp().map_err(corrupt)?;
        all.insert(rows::name(&prefix, &rest), (generation, input.is_empty(), progress));
    }
    Ok(all)
}

/// The generation and the start of a group that has none, if it must be shared. A home is never
/// removed, so such a group is a copy or older than sync. The entries that it has passed then count
/// as written by the same cluster as the group.
fn first_start(
    txn: &Txn<'_>,
    stream: &Stream,
    group: &[u8],
    state: &Group,
) -> io::Result<Option<(Stamp, Progress)>> {
    if !txn.merges_with(Feature::SharedGroups) {
        return Ok(None);
    }
    let carried = stream.get::<Progress>(txn, &carried::name(group))?;
    let written = stream.written(txn, &rows::name(rows::GROUPS, group))?;
    if txn.policy().has_home && carried.is_none() {
        let predates_sync = !written.is_zero() && written == txn.context.synced.unstamped();
        if !predates_sync
            || ShareEnds::of(txn, stream)?.0.iter().all(|end| end.0 == written.cluster)
        {
            return Ok(None);
        }
    }
    let mut start =
        Progress::start(state, carried::passed(carried.as_ref(), state, written.cluster));
    if let Some(carried) = carried.filter(|it| it.last_delivered > state.last_delivered) {
        (start.last_delivered, start.entries_read) = carried.reached();
    }
    Ok(Some((written, start)))
}

/// The positions of a shared group.
pub(super) struct Positions {
    /// That of the latest start.
    pub(super) generation: Stamp,
    /// The start of a group that is not stored as shared yet.
    new_start: Option<Progress>,
    skipped: Runs,
    delivered: Runs,
    /// What this origin records.
    own: Progress,
    has_changed: bool,
    ends: ShareEnds,
}

impl Positions {
    /// Reads the positions of a group that is shared or about to be, and updates its stored `state`
    /// with the last delivered ID and the entries read.
    pub(super) fn load(
        txn: &Txn<'_>,
        stream: &Stream,
        group: &[u8],
        state: &mut Group,
    ) -> io::Result<Option<Positions>> {
        if !txn.is_synced() {
            return Ok(None);
        }
        let stored = stored(txn, stream, group)?;
        let starts = stored.values().filter(|(_, is_start, _)| *is_start);
        let mut starts: BTreeMap<Stamp, Progress> =
            starts.map(|(generation, _, start)| (*generation, start.clone())).collect();
        let mut new_start = None;
        if starts.is_empty()
            && let Some((written, start)) = first_start(txn, stream, group, state)?
        {
            starts.insert(written, start.clone());
            new_start = Some(start);
        }
        let Some((&generation, latest)) = starts.last_key_value() else { return Ok(None) };
        let (mut skipped, mut reached) = (latest.runs.clone(), latest.reached());
        for start in starts.values() {
            skipped = skipped.intersection(&start.runs);
            reached = reached.min(start.reached());
        }
        let mut delivered = Runs::default();
        for (generation, is_start, progress) in stored.values() {
            if !is_start && starts.contains_key(generation) {
                delivered = delivered.union(progress.runs.all());
                reached = reached.max(progress.reached());
            }
        }
        (state.last_delivered, state.entries_read) = reached;
        let own = stored.get(&rows::progress_name(group, generation, Some(txn.context.origin)));
        let mut own = own.map(|(_, _, own)| own.clone()).unwrap_or_default();
        let checksum = starts.keys().fold(0_u64, |sum, start| sum.wrapping_add(start.hlc.0));
        if own.searched_under != checksum {
            (own.searched, own.searched_under) = (StreamId::ZERO, checksum);
        }
        let (has_changed, ends) = (false, ShareEnds::of(txn, stream)?);
        Ok(Some(Positions { generation, new_start, skipped, delivered, own, has_changed, ends }))
    }

    /// Writes a start at the last delivered ID of `state`.
    pub(super) fn start(
        txn: &mut Txn<'_>,
        stream: &mut Stream,
        group: &[u8],
        state: &Group,
    ) -> io::Result<()> {
        let skipped = ShareEnds::of(txn, stream)?.up_to(txn, state.last_delivered);
        let name = rows::progress_name(group, txn.stamp(), None);
        stream.put(txn, &name, &Progress::start(state, skipped))
    }

    /// Removes the starts that this cluster has, with their deliveries. Other deliveries stay,
    /// because their start may be on its way from a third cluster.
    pub(super) fn clear(txn: &mut Txn<'_>, stream: &mut Stream, group: &[u8]) -> io::Result<()> {
        let stored = stored(txn, stream, group)?;
        for (name, (generation, ..)) in &stored {
            if stored.contains_key(&rows::progress_name(group, *generation, None)) {
                stream.remove(txn, name)?;
            }
        }
        Ok(())
    }

    /// Prepares for an XSETID that lowers the last ID to `id`. As in Redis, groups will skip this
    /// cluster's new entries up to their last delivered ID, also those between their runs.
    pub(super) fn before_lowering(
        txn: &mut Txn<'_>,
        stream: &mut Stream,
        id: StreamId,
    ) -> io::Result<()> {
        let Some(first) = id.next() else { return Ok(()) };
        let groups = stream.named::<Group>(txn, rows::GROUPS).collect::<io::Result<Vec<_>>>()?;
        for (group, mut state) in groups {
            if let Some(mut positions) = Positions::load(txn, stream, &group, &mut state)?
                && first <= state.last_delivered
                && !positions.has_several_producers()
            {
                let cluster = txn.context.origin.cluster;
                positions.record(&[Run { cluster, first, last: state.last_delivered }]);
                positions.save(txn, stream, &group, &state)?;
            }
        }
        Ok(())
    }

    /// Writes what has changed.
    pub(super) fn save(
        self,
        txn: &mut Txn<'_>,
        stream: &mut Stream,
        group: &[u8],
        state: &Group,
    ) -> io::Result<()> {
        if let Some(start) = &self.new_start {
            stream.put(txn, &rows::progress_name(group, self.generation, None), start)?;
            stream.remove(txn, &carried::name(group))?;
        }
        if !self.has_changed {
            return Ok(());
        }
        let name = rows::progress_name(group, self.generation, Some(txn.context.origin));
        let Group { last_delivered, entries_read, .. } = *state;
        stream.put(txn, &name, &Progress { last_delivered, entries_read, ..self.own })
    }

    /// The entries that the group has delivered or skipped.
    pub(super) fn passed(&self) -> Runs {
        self.skipped.union(self.delivered.all())
    }

    /// Whether more than one cluster has added entries.
    pub(super) fn has_several_producers(&self) -> bool {
        self.ends.by_cluster().values().filter(|last| **last != StreamId::ZERO).count() > 1
    }

    /// Finds the first `count` entries that the group has not passed.
    pub(super) fn undelivered(
        &self,
        txn: &Txn<'_>,
        stream: &Stream,
        count: usize,
    ) -> io::Result<Undelivered> {
        let (count, passed) = (count.min(FOUND_MAX), self.passed());
        let (mut indexed, mut lowest) = (Vec::new(), StreamId::MAX);
        for (cluster, last) in self.ends.by_cluster() {
            let gaps = passed.gaps(cluster);
            if let Some(gap) = gaps.first().filter(|gap| gap.first <= last) {
                lowest = lowest.min(gap.first);
            }
            let within = |gap: Run| stream.origins(txn, Some(cluster), (gap.first, gap.last));
            for entry in gaps.into_iter().flat_map(within).take(count) {
                indexed.push(entry?);
            }
        }
        let mut found = self.unindexed(txn, stream, (&passed, lowest), count)?;
        let end = found.stopped_at.unwrap_or(StreamId::MAX);
        found.entries.extend(indexed.into_iter().filter(|(id, _)| *id <= end));
        found.entries.sort_unstable();
        found.entries.dedup();
        if let Some((left, _)) = found.entries.get(count) {
            let before = left.previous().unwrap_or_default();
            found.searched = found.searched.min(before).max(self.own.searched);
        }
        found.entries.truncate(count);
        Ok(found)
    }

    /// Searches the entries that are older than the origin index, from the ID `lowest`.
    fn unindexed(
        &self,
        txn: &Txn<'_>,
        stream: &Stream,
        (passed, lowest): (&Runs, StreamId),
        count: usize,
    ) -> io::Result<Undelivered> {
        let searched = self.own.searched;
        let mut found = Undelivered { entries: Vec::new(), stopped_at: None, searched };
        let last = match txn.last_unindexed(&stream.key)? {
            Some(last) => StreamId::from_bytes(last),
            None => stream.edge(txn, true)?.unwrap_or_default(),
        };
        let Some(first) = searched.next().filter(|first| *first <= last) else { return Ok(found) };
        found.searched = last;
        let mut stepped = 0;
        for entry in stream.origins(txn, None, (first.max(lowest), last)) {
            let (id, cluster) = entry?;
            if passed.contains(cluster, id) {
                stepped += 1;
            } else {
                found.entries.push((id, cluster));
            }
            found.stopped_at = (stepped == STEPPED_MAX).then_some(id);
            if found.stopped_at.is_some() || found.entries.len() == count {
                found.searched = id;
                break;
            }
        }
        Ok(found)
    }

    /// Records the delivery of all that a search has found.
    pub(super) fn deliver(&mut self, found: &Undelivered) {
        self.has_changed |= self.own.searched != found.searched;
        self.own.searched = found.searched;
        for &(id, cluster) in &found.entries {
            let continues = |run: &Run| {
                let between = (cluster, run.last)..(cluster, id);
                !self.ends.0.iter().any(|end| between.contains(end))
            };
            // Another origin's run may end at an entry whose share has not arrived here.
            let before = self.own.runs.reaching(cluster, id).filter(continues);
            self.record(&[Run { cluster, first: before.map_or(id, |run| run.first), last: id }]);
        }
    }

    /// Passes the entries up to an ID without delivering them.
    pub(super) fn skip_to(&mut self, txn: &Txn<'_>, id: StreamId) {
        let skipped = self.ends.up_to(txn, id);
        self.record(skipped.all());
    }

    fn record(&mut self, runs: &[Run]) {
        self.delivered = self.delivered.union(runs);
        self.own.runs = self.own.runs.union(runs);
        self.has_changed = true;
    }

    /// Moves `state` back to before the first entry that the group has not passed, and returns what
    /// a copy must then carry. It reads elements, because a backup has no indexes.
    pub(super) fn flatten(
        &self,
        txn: &Txn<'_>,
        stream: &Stream,
        state: &mut Group,
    ) -> io::Result<Option<Progress>> {
        let (key, passed) = (&stream.key, self.passed());
        let range = keys::elements_under(key.slot, &key.name, Type::Stream, rows::ENTRIES);
        let (mut gaps, mut lag, mut passed_since_gap) = (Vec::<Run>::new(), 0_i64, 0_i64);
        for entry in txn.scan_elements(key, range) {
            let (name, value) = entry?;
            let id = rows::id_in(&name).map_err(corrupt)?;
            let Some(stamp) = txn.read_element(&value)?.visible_stamp(key.floor) else { continue };
            if id > state.last_delivered {
                lag += 1;
            } else if passed.contains(stamp.cluster, id) {
                passed_since_gap += 1;
            } else {
                let joins = passed_since_gap == 0 || gaps.len() == GAPS_MAX;
                match gaps.last_mut().filter(|_| joins) {
                    Some(gap) => {
                        gap.last = id;
                        lag += passed_since_gap;
                    }
                    None => gaps.push(Run { cluster: ANY, first: id, last: id }),
                }
                lag += 1;
                passed_since_gap = 0;
            }
        }
        if !gaps.is_empty() || self.has_several_producers() {
            // The stored number misses what clusters have delivered concurrently.
            state.entries_read = Some((stream.shares(txn)?.total().entries_added - lag).max(0));
        }
        let Some(first) = gaps.first().map(|gap| gap.first) else { return Ok(None) };
        let runs = gaps.into_iter().collect::<Runs>().gaps(ANY).into_iter();
        let runs = runs.map(|run| Run { last: run.last.min(state.last_delivered), ..run });
        let carried = Progress::start(state, runs.collect());
        (state.last_delivered, state.entries_read) = (first.previous().unwrap_or_default(), None);
        Ok(Some(carried))
    }
}

//! The export side of full sync: sync snapshots that a syncer reads from a replica, and the
//! comparisons that a target is asked to make (RPC kinds 36 to 38).
//!
//! A sync snapshot is one RocksDB snapshot, so its rows, position, watermark and version vector are
//! consistent. It is kept while in use, and dropped after [`SNAPSHOT_IDLE_MAX`] without reads,
//! because it pins deleted data on disk. Any replica that has applied far enough can provide one,
//! and a follower has more time to spare than the leader.

pub use crate::sync::full::export_request::{
    KEYS_MAX, PARTS_MAX, RANGES_MAX, ROWS_MAX, SourceAnswer, SourceRequest, put_different,
    put_keys, put_rows, put_states, put_wanted, take_different, take_keys, take_rows, take_states,
    take_wanted,
};

pub use crate::sync::full::merge_id::{is_former, merge_id};

use crate::context::GroupContext;
use crate::proposer::gc_horizon;
use crate::replica::Group;
use crate::sync::cursor::{self, version_vector};
use crate::sync::full::changes::{Basis, ChangesAnswer};
use crate::sync::full::compare::{self, RangeKeys, Step, Wanted};
use crate::sync::full::import_request::{SourceWatermark, SyncSnapshotMeta};
use crate::sync::home::{HomeRow, LocalRow};
use crate::sync::incarnation::IncarnationState;
use crate::sync::incomplete;
use crate::sync::live_set::LiveSet;
use crate::sync::lost_histories::{self, LOST, LostHistories};
use crate::sync::receipts::history_at;
use crate::sync::rollback_detection;
use bytes::Bytes;
use flotilla_engine::meta::GroupMeta;
use flotilla_engine::rows::FrozenRows;
use flotilla_model::full_state::{RangeRows, RowRange, Units, encode_effect};
use flotilla_model::view::{Overlay, RowIter, Rows, View};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{ClusterId, LogId};
use flotilla_topology::policy::Policy;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Maximum number of sync snapshots that a node keeps.
const SNAPSHOTS_MAX: usize = 16;
/// A sync snapshot is dropped after this long without a read.
pub const SNAPSHOT_IDLE_MAX: Duration = Duration::from_secs(60);
/// Approximate size of the effects in one answer, which the target evaluates in one step. A single
/// effect may be larger.
pub const ROWS_BYTES_MAX: usize = 512 << 10;
/// Maximum number of rows that are scanned for one answer.
const SCAN_ROWS_MAX: usize = 1 << 16;

/// Frozen rows, whose scans count towards a metric.
struct CountedRows(FrozenRows, metrics::Counter);

impl CountedRows {
    fn new(rows: FrozenRows) -> CountedRows {
        CountedRows(rows, metrics::counter!("flotilla_merge_scanned_rows_total"))
    }
}

impl Rows for CountedRows {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.0.get(key)
    }

    fn scan<'a>(&'a self, range: Range<Bytes>, reverse: bool) -> RowIter<'a> {
        let count = |_: &_| self.1.increment(1);
        if range.end.strip_prefix(&range.start[..]) != Some(&[0]) {
            return Box::new(self.0.scan(range, reverse).inspect(count));
        }
        // The range has at most one row, and a point read skips most files by their filters.
        let row = self.0.get(&range.start).map(|value| Some((range.start, value?)));
        Box::new(row.transpose().into_iter().inspect(count))
    }
}

struct KeptSnapshot {
    rows: Arc<CountedRows>,
    basis: Option<Basis>,
    now_ms: u64,
    used: Instant,
}

/// The sync snapshots that a node keeps.
#[derive(Default)]
pub struct SyncSnapshots {
    kept: Mutex<HashMap<u64, KeptSnapshot>>,
    next: AtomicU64,
}

/// The reason why a full-sync request was refused, in one line.
pub type SourceRefusal = String;

/// The suffix of a refusal that only means that the node is busy. Syncers match on this text.
pub const LATER: &str = flotilla_topology::refusal::RefusalKind::Busy.marker();

fn unreadable(error: &io::Error) -> SourceRefusal {
    format!("cannot read: {error}")
}

impl SyncSnapshots {
    /// Drops the snapshots that have not been read for [`SNAPSHOT_IDLE_MAX`].
    pub fn drop_idle(&self) {
        self.kept.lock().retain(|_, kept| kept.used.elapsed() < SNAPSHOT_IDLE_MAX);
    }

    /// Takes a sync snapshot of a group's applied state for `peer`. The replica must have applied
    /// `after`, and version `mesh` of the live set.
    pub fn cut(
        &self,
        group: &Group,
        after: LogId,
        keep: bool,
        (peer, mesh): (ClusterId, u64),
    ) -> Result<SourceAnswer, SourceRefusal> {
        let frozen = FrozenRows::of_group(group.engine(), group.context.group);
        let (rows, meta) = frozen.map_err(|error| unreadable(&error))?;
        if meta.applied.index < after.index {
            return Err(format!(
                "this replica has applied up to {}, but {after} is needed",
                meta.applied
            ));
        }
        let refused = refusal(&group.context, &rows, peer, mesh).map_err(|e| unreadable(&e))?;
        if let Some(reason) = refused {
            return Err(reason);
        }
        let mut state =
            snapshot_meta(&group.context, &meta, &rows).map_err(|error| unreadable(&error))?;
        fit_to_reader(&mut state, &rows, &group.policy.get(), peer)?;
        if !keep {
            return Ok(SourceAnswer::Cut { cut: 0, state });
        }
        // The watermarks cover a committed large write, so the rows must have all of it.
        if flotilla_eval::large_writes::is_installing(&rows).map_err(|error| unreadable(&error))? {
            *group.snapshot_refused.lock() = Some(Instant::now());
            return Err(flotilla_topology::refusal::installing());
        }
        let basis = basis_at(group, &meta, &rows)?;
        self.drop_idle();
        let mut kept = self.kept.lock();
        if kept.len() >= SNAPSHOTS_MAX {
            return Err(flotilla_topology::refusal::too_many_snapshots(SNAPSHOTS_MAX));
        }
        // The id includes the time, so that it differs from the ids issued before a restart.
        let cut = flotilla_base::clock::wall_ms() << 20
            | self.next.fetch_add(1, Ordering::Relaxed) & 0xF_FFFF;
        let (rows, now_ms) = (Arc::new(CountedRows::new(rows)), meta.clock.ms());
        kept.insert(cut, KeptSnapshot { rows, basis, now_ms, used: Instant::now() });
        Ok(SourceAnswer::Cut { cut, state })
    }

    /// Reads from a sync snapshot. Blocks on the disk.
    pub fn read(&self, request: &SourceRequest) -> Result<SourceAnswer, SourceRefusal> {
        check(request.stretches())?;
        let answer = match request {
            SourceRequest::States { cut, slots, from, all } => {
                let (rows, _) = self.kept(*cut)?;
                compare::states(rows.as_ref(), *slots, from.clone(), *all, &Step::USUAL)
                    .map(SourceAnswer::States)
            }
            SourceRequest::Keys { cut, stretches } => {
                let (rows, _) = self.kept(*cut)?;
                read_keys(&rows, stretches).map(SourceAnswer::Keys)
            }
            SourceRequest::Rows { cut, wanted } => {
                let (rows, now_ms) = self.kept(*cut)?;
                read_rows(&rows, wanted, now_ms).map(SourceAnswer::Rows)
            }
            SourceRequest::Drop { cut } => {
                self.kept.lock().remove(cut);
                Ok(SourceAnswer::Dropped)
            }
            _ => return Err("not a request for a sync snapshot".into()),
        };
        answer.map_err(|error| unreadable(&error))
    }

    /// The basis of a sync snapshot. This counts as a read of it.
    pub fn basis(&self, cut: u64) -> Result<Option<Basis>, SourceRefusal> {
        self.with_kept(cut, |kept| kept.basis.clone())
    }

    /// Computes one step's state digests of row ranges in a sync snapshot. Blocks on the disk.
    pub fn digests(&self, cut: u64, ranges: &[RowRange]) -> Result<ChangesAnswer, SourceRefusal> {
        check(ranges)?;
        let step = compare::states_of(self.kept(cut)?.0.as_ref(), ranges, &Step::USUAL);
        let (states, rest) = step.map_err(|error| unreadable(&error))?;
        Ok(ChangesAnswer::Digests { states, rest })
    }

    fn kept(&self, cut: u64) -> Result<(Arc<CountedRows>, u64), SourceRefusal> {
        self.with_kept(cut, |kept| (Arc::clone(&kept.rows), kept.now_ms))
    }

    fn with_kept<T>(&self, cut: u64, read: fn(&KeptSnapshot) -> T) -> Result<T, SourceRefusal> {
        let mut kept = self.kept.lock();
        let kept =
            kept.get_mut(&cut).ok_or("this sync snapshot has been released: take a new one")?;
        kept.used = Instant::now();
        Ok(read(kept))
    }
}

/// The basis of a group's applied state. Blocks on the disk.
pub fn basis(group: &Group) -> Result<Option<Basis>, SourceRefusal> {
    let frozen = FrozenRows::of_group(group.engine(), group.context.group);
    let (rows, meta) = frozen.map_err(|error| unreadable(&error))?;
    basis_at(group, &meta, &rows)
}

fn basis_at(
    group: &Group,
    meta: &GroupMeta,
    rows: &dyn Rows,
) -> Result<Option<Basis>, SourceRefusal> {
    let stored_bytes = group.engine().tablet_bytes(meta.tablet);
    Basis::read(&group.context, meta, rows, stored_bytes).map_err(|error| unreadable(&error))
}

/// Removes from a snapshot of `rows` what `peer` may be too old to read. Peer 0 is a tool.
pub(crate) fn fit_to_reader(
    state: &mut SyncSnapshotMeta,
    rows: &dyn Rows,
    policy: &Policy,
    peer: ClusterId,
) -> Result<(), SourceRefusal> {
    let reads_holes = peer != ClusterId(0) && policy.allows(Feature::IncompleteCopies);
    if !reads_holes {
        // In place of the holes, the reader gets the entries that wait for the end of the refill.
        let mark = incomplete::Mark::read(&View::new(rows, &mut Overlay::new()));
        let mark = mark.map_err(|error| unreadable(&error))?.unwrap_or_default();
        mark.shared.entries().add_to(state);
    }
    if !policy.allows(Feature::LostState) {
        state.histories.clear();
    } else if peer == ClusterId(0) {
        // A tool may be too old to read any, but a failback must save the skipped writes.
        let has_home = state.home.is_some();
        state.histories.retain(|((origin, _), _)| has_home && origin.incarnation == LOST);
    }
    if !reads_holes {
        // An earlier release cannot read the holes, and would rewind to this snapshot.
        let would_rewind = state.home.iter().any(|row| row.cut_off.contains_key(&peer));
        let has_holes = state.holes.take().is_some();
        if has_holes && would_rewind {
            return Err(flotilla_topology::refusal::incomplete_source());
        } else if has_holes && peer != ClusterId(0) && policy.allows(Feature::LostState) {
            lost_histories::mark_unlisted_loss(state);
        }
    }
    Ok(())
}

/// The reason to refuse `peer` a sync snapshot of these rows, if there is one. `mesh` is the
/// required version of the live set. Peer 0 only asks for the group's position, so it need not be
/// live.
pub fn refusal(
    context: &GroupContext,
    rows: &dyn Rows,
    peer: ClusterId,
    mesh: u64,
) -> io::Result<Option<SourceRefusal>> {
    let mut overlay = Overlay::new();
    let view = View::new(rows, &mut overlay);
    if !context.synced(&view)?.is_on() {
        return Ok(Some("this replica has not applied the entry that enables sync yet".to_owned()));
    }
    let set = LiveSet::read(&view)?.unwrap_or_default();
    if set.version < mesh {
        let known = set.version;
        return Ok(Some(format!(
            "the group's set of live clusters is at version {known}, not yet {mesh}"
        )));
    }
    if peer == ClusterId(0) {
        return Ok(None);
    }
    if !set.live.contains(&peer) {
        return Ok(Some(format!("the group does not count cluster {peer} as live yet")));
    }
    if LocalRow::read(&view)?.is_cut_off() {
        return Ok(Some(flotilla_topology::refusal::cut_off("sending")));
    }
    let state = IncarnationState::read(&view)?;
    Ok(state.and_then(|state| state.refuses_cut(context.origin.incarnation)))
}

/// The metadata of a sync snapshot that consists of `meta` and `rows`.
pub fn snapshot_meta(
    context: &GroupContext,
    meta: &GroupMeta,
    rows: &dyn Rows,
) -> io::Result<SyncSnapshotMeta> {
    let mut overlay = Overlay::new();
    let view = View::new(rows, &mut overlay);
    let set = LiveSet::read(&view)?.unwrap_or_default();
    let cursors = cursor::read_view(&view)?;
    let mut vector = version_vector(&cursors, context.slots);
    // The group's own entry is the id of its history, see `sync::receipts`.
    let history = Some(rollback_detection::current_id(&view)?).filter(|id| id.0 > 0);
    vector.extend(history.map(|id| (context.origin.cluster, context.stamp(id))));
    // Also those of live clusters, which the receiver may fence before the full sync ends.
    let histories = cursors.iter().map(|(source, cursor)| (*source, history_at(cursor, source.0)));
    let mut cut = SyncSnapshotMeta {
        origin: context.origin,
        group: context.group,
        slots: context.slots,
        position: meta.applied,
        fence: meta.fence,
        closed: meta.own,
        vector,
        forgotten_ms: gc_horizon::read(&view)?,
        heard: SourceWatermark::of(&cursors),
        fenced: set.barred_now(),
        holes: None,
        home: HomeRow::read(&view)?.map(Box::new),
        histories: histories.collect(),
    };
    if let Some(mark) = incomplete::of_replica(&view, meta.clock)? {
        mark.add_to(&mut cut);
    }
    rollback_detection::add_gaps(&view, &mut cut)?;
    incomplete::screen::add_doubtful_slots(&view, &mut cut)?;
    if LocalRow::read(&view)?.has_accepted_loss {
        lost_histories::mark_unlisted_loss(&mut cut);
    }
    LostHistories::read(&view)?.add_to(&mut cut);
    Ok(cut)
}

/// Refuses a request with a malformed row range.
fn check<'a>(ranges: impl IntoIterator<Item = &'a RowRange>) -> Result<(), SourceRefusal> {
    match ranges.into_iter().find(|stretch| !stretch.is_sound()) {
        Some(stretch) => Err(format!("a row range has bounds outside its slot {}", stretch.slot)),
        None => Ok(()),
    }
}

/// The key digests of as many leading row ranges as fit into an answer, and of at least one. The
/// limit is applied to rows, which also bounds the keys.
fn read_keys(rows: &CountedRows, stretches: &[RowRange]) -> io::Result<Vec<RangeKeys>> {
    let (mut result, mut left) = (Vec::new(), KEYS_MAX as u64);
    for stretch in stretches {
        match compare::key_states(rows, stretch, &mut left)? {
            Some(keys) => result.push(RangeKeys { stretch: stretch.clone(), keys }),
            None if result.is_empty() => {
                return Err(io::Error::other("a row range exceeds the row limit"));
            }
            None => break,
        }
    }
    Ok(result)
}

/// Reads the wanted rows in order, until the answer is full.
fn read_rows(rows: &CountedRows, wanted: &[Wanted], now_ms: u64) -> io::Result<Vec<RangeRows>> {
    let (mut result, mut scanned, mut count, mut bytes) = (Vec::new(), 0, 0, 0);
    for want in wanted.iter().take(PARTS_MAX) {
        let (mut stretch, mut effects) = (want.stretch.clone(), Vec::new());
        for unit in Units::of(rows, &want.stretch, now_ms) {
            let unit = unit?;
            scanned += 1;
            if want.has(&unit.key) {
                let effect = encode_effect(&unit.effect);
                (count, bytes) = (count + 1, bytes + effect.len());
                effects.push(effect);
            }
            if scanned >= SCAN_ROWS_MAX || count >= ROWS_MAX || bytes >= ROWS_BYTES_MAX {
                stretch.to = Some(unit.next);
                result.push(RangeRows { stretch, effects });
                return Ok(result);
            }
        }
        result.push(RangeRows { stretch, effects });
    }
    Ok(result)
}

/// Compares with a target's applied state. Blocks on the disk.
pub fn compare(group: &Group, request: &SourceRequest) -> Result<SourceAnswer, SourceRefusal> {
    check(request.stretches())?;
    let frozen = FrozenRows::of_group(group.engine(), group.context.group);
    let rows = CountedRows::new(frozen.map_err(|error| unreadable(&error))?.0);
    let answer = match request {
        SourceRequest::CompareStates { states, .. } => {
            compare::differing(&rows, states).map(SourceAnswer::Different)
        }
        SourceRequest::CompareKeys { keys, .. } => {
            compare::wanted_of(&rows, keys).map(SourceAnswer::Wanted)
        }
        _ => return Err("not a comparison request".into()),
    };
    answer.map_err(|error| unreadable(&error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::full::import_request::IntervalList;
    use crate::sync::incomplete::tests::snapshot;
    use crate::testing::Solo;
    use flotilla_topology::policy::FormatLevel;
    use flotilla_topology::slot::SlotRange;
    use flotilla_topology::stamp::Hlc;

    #[test]
    fn a_snapshot_that_cannot_list_its_holes_says_that_it_has_some() {
        for (level, marks) in [(FormatLevel::FOUR, 1), (FormatLevel::CURRENT, 0)] {
            let mut policy = Policy::UNRESTRICTED;
            policy.shipped_level = level;
            let mut cut = snapshot(2, Hlc::ZERO);
            cut.holes = Some(vec![SlotRange::ALL]);
            fit_to_reader(&mut cut, &Solo::new(true).rows, &policy, ClusterId(3)).unwrap();
            assert_eq!(cut.intervals(IntervalList::UnlistedLoss).len(), marks);
            assert_eq!(cut.holes.is_some(), marks == 0);
        }
    }
}

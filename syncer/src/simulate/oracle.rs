//! The state that all clusters must converge to: the join of every effect that was ever applied,
//! without garbage collection or full syncs.

use super::counters::Added;
use super::group::{MemoryRows, SimGroup};
use super::hyperloglogs::Members;
use super::streams::Committed;
use super::world::{Broken, Step, World};
use flotilla_eval::{EvalContext, SlotDigest, Txn};
use flotilla_group::inspect::census;
use flotilla_group::sync::cursor;
use flotilla_model::chunks::base_row::BaseRow;
use flotilla_model::entry::{Entry, RowOp, SequenceGuard};
use flotilla_model::view::{Overlay, Rows, View};
use flotilla_model::{
    Effect, ElementExpiry, Floor, Head, Parts, Register, Synced, Type, decode_element, decode_head,
    effect_of, keys,
};
use flotilla_raft::Body;
use flotilla_topology::ids::{ClusterId, Incarnation, LogId, Origin};
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::stamp::Stamp;
use std::collections::BTreeMap;

/// The join of all applied effects.
#[derive(Default)]
pub struct Oracle {
    rows: MemoryRows,
    overlay: Overlay,
    seq: u64,
    /// For each log: the number of entries read, and the sequence guard after them.
    read: BTreeMap<(usize, usize), (usize, SequenceGuard)>,
    /// The highest format level that an effect needs.
    pub(super) level: FormatLevel,
    pub(super) added: Added,
    pub(super) members: Members,
    pub(super) streams: Committed,
    expiries: BTreeMap<Slot, ExpiryHistory>,
    /// Entries of each group with effects, by slots that they touched.
    pub(super) touched: BTreeMap<(usize, usize), Vec<(u64, SlotRange)>>,
}

/// The expiry history of the keys in one slot.
#[derive(Default)]
struct ExpiryHistory {
    /// The earliest expiry time that was ever set, in milliseconds.
    first_ms: Option<u64>,
    /// The timestamps of the commands that set or removed an expiry, including key deletes.
    changes: Vec<Stamp>,
    /// The hash fields, by key and name.
    fields: BTreeMap<(bytes::Bytes, bytes::Bytes), FieldHistory>,
}

/// What was written to one hash field.
#[derive(Default)]
struct FieldHistory {
    expiries: Vec<ElementExpiry>,
    /// The timestamps of its values and removals.
    writes: Vec<Stamp>,
    /// When its counter totals began.
    starts: Vec<Stamp>,
}

impl FieldHistory {
    /// Whether an unseen write can uncover what an expiry register has hidden by `now_ms`. A later
    /// register can. So can, for counter totals, an overwrite in time or a change of the key.
    fn is_uncovered(
        &self,
        now_ms: u64,
        key_changed: bool,
        is_unseen: impl Fn(Stamp) -> bool,
    ) -> bool {
        self.expiries.iter().filter(|old| (1..=now_ms).contains(&old.at)).any(|old| {
            let is_within = |it: Stamp| it > old.stamp && it.hlc.ms() < old.at;
            let has_total = self.starts.iter().any(|start| start.hlc.ms() < old.at);
            self.expiries.iter().any(|new| new.stamp > old.stamp && is_unseen(new.stamp))
                || (has_total && self.writes.iter().any(|it| is_within(*it) && is_unseen(*it)))
                || (key_changed && self.starts.iter().any(|it| is_within(*it)))
        })
    }
}

impl ExpiryHistory {
    fn note(&mut self, effect: &Effect) {
        if let Effect::Element { ty: Type::Hash, key, name, element, .. } = effect {
            let field = self.fields.entry((key.clone(), name.clone())).or_default();
            field.expiries.extend(element.expiry());
            field.writes.extend(element.register.as_ref().map(|register| register.stamp));
            field.starts.extend(element.sums.iter().map(|sum| sum.start));
        }
        let Effect::Head { head, .. } = effect else { return };
        if let Some(expiry) = head.expiry {
            let at = Some(expiry.at).filter(|at| *at > 0);
            self.first_ms = self.first_ms.into_iter().chain(at).min();
            self.changes.push(expiry.stamp);
        }
        if !head.floor.is_none() {
            self.changes.push(head.floor.stamp);
        }
    }
}

fn context(now_ms: u64) -> EvalContext {
    let origin = Origin { cluster: ClusterId(255), incarnation: Incarnation(1) };
    EvalContext {
        origin,
        slots: SlotRange::ALL,
        synced: Synced::Always,
        stamp: Stamp::floor_at_ms(now_ms),
        now_ms,
        applied_clock_ms: now_ms,
        forgotten_ms: 0,
        chance: 0,
    }
}

impl Oracle {
    /// Reads a group's new log entries.
    pub fn witness(&mut self, at: (usize, usize), group: &SimGroup) {
        let (mut read, mut fence) = self.read.get(&at).copied().unwrap_or_default();
        while let Some(entry) = group.log.get(read) {
            read += 1;
            match &entry.body {
                Body::Blank => fence.blank(entry.log_id.term),
                Body::Membership(_) => {}
                Body::Normal(bytes) => {
                    let decoded = Entry::decode(bytes).expect("entries are readable");
                    if !fence.admit(entry.log_id.term, decoded.header.evaluation) {
                        continue;
                    }
                    let cluster = group.context.origin.cluster;
                    if decoded.header.origin.cluster == cluster {
                        self.join(at, entry.log_id, &decoded);
                    }
                    self.added.note_stored(cluster, &decoded);
                }
            }
        }
        self.read.insert(at, (read, fence));
    }

    /// Starts on the logs of a cluster's new groups. A cursor of a child covers its parent's log.
    pub fn swap(&mut self, cluster: usize) {
        self.read.retain(|at, _| at.0 != cluster);
        self.touched.retain(|at, _| at.0 != cluster);
    }

    fn join(&mut self, at: (usize, usize), id: LogId, entry: &Entry) {
        let effects = entry.ops.iter().filter_map(|op| match op {
            RowOp::Put { key, value, parts } => {
                effect_of(entry.header.origin, key, value, Parts(*parts)).expect("readable")
            }
            _ => None,
        });
        let effects: Vec<Effect> = effects.collect();
        if effects.is_empty() {
            return;
        }
        for effect in &effects {
            self.level = self.level.max(effect.level());
            self.added.note(effect, entry.header.first);
            self.members.note(effect);
            self.streams.note(effect);
            self.expiries.entry(effect.slot()).or_default().note(effect);
            let slots = SlotRange { first: effect.slot(), last: effect.slot() };
            self.touched.entry(at).or_default().push((id.index, slots));
        }
        self.seq += 1;
        self.overlay.begin(self.seq);
        let now = context(entry.header.clock.ms());
        let mut txn = Txn::new(View::new(&self.rows, &mut self.overlay), now);
        flotilla_eval::remote(&mut txn, &effects).expect("rows in memory can be read");
        let batch = self.overlay.finish();
        batch.apply_to(&mut self.rows);
        self.overlay.retire(self.seq);
    }

    /// The joined rows.
    pub fn rows(&self) -> &MemoryRows {
        &self.rows
    }

    fn digest(&self, now_ms: u64) -> Vec<SlotDigest> {
        digest(&self.rows, SlotRange::ALL, now_ms)
    }

    /// All rows as text, for error messages.
    pub fn dump(&self) -> String {
        dump(&self.rows)
    }
}

fn digest(rows: &MemoryRows, slots: SlotRange, now_ms: u64) -> Vec<SlotDigest> {
    let mut overlay = Overlay::new();
    let txn = Txn::new(View::new(rows, &mut overlay), context(now_ms));
    flotilla_eval::digest(&txn, slots).expect("rows in memory can be read")
}

/// For each row, its key's stored tombstone, and its register if that is not hidden at `ms`. With
/// an `ms` of 0, all registers are included.
fn registers(rows: &MemoryRows, ms: u64) -> BTreeMap<bytes::Bytes, (Floor, Option<Register>)> {
    use flotilla_model::keys::RowKey;
    let readable = "rows of the simulation are readable";
    let mut heads: BTreeMap<bytes::Bytes, Head> = BTreeMap::new();
    let mut found = BTreeMap::new();
    for (row, value) in rows {
        let (key, ty, element) = match keys::decode(row) {
            Ok(RowKey::Head { slot, key }) => {
                let mut head = decode_head(value).expect(readable);
                BaseRow::restore(rows, slot, &key, &mut head.string).expect(readable);
                heads.insert(key.clone(), head.clone());
                (key, Type::String, head.string)
            }
            Ok(RowKey::Element { key, ty, .. }) => {
                (key, ty, decode_element(value).expect(readable))
            }
            _ => continue,
        };
        let head = heads.get(&key).cloned().unwrap_or_default();
        let floor = element.floor_at(head.floor_at(ms), ms);
        let counts = |register: &Register| {
            let hidden = floor.hides(register.stamp) || (1..=ms).contains(&register.expires_ms);
            ms == 0 || (head.ty() == Some(ty) && !hidden)
        };
        let register = element.register.filter(counts);
        found.insert(row.clone(), (head.floor, register));
    }
    found
}

/// Whether the value that was written to a row at `stamp` came with an expiry that `ms` has reached.
fn has_expired(rows: &MemoryRows, row: &bytes::Bytes, stamp: Stamp, ms: u64) -> bool {
    let value = rows.get(row).filter(|_| row[0] == keys::ELEMENT);
    let expiry = value.and_then(|value| decode_element(value).ok()?.expiry());
    expiry.is_some_and(|expiry| expiry.stamp == stamp && (1..=ms).contains(&expiry.at))
}

/// The slot of a row that [`registers`] found.
fn slot_of(row: &bytes::Bytes) -> Slot {
    use flotilla_model::keys::RowKey;
    match keys::decode(row) {
        Ok(RowKey::Head { slot, .. } | RowKey::Element { slot, .. }) => slot,
        _ => unreachable!("only rows of keys have registers"),
    }
}

/// All rows as text: those of keys first, then the others.
pub fn dump(rows: &MemoryRows) -> String {
    let others = rows.keys().filter_map(|row| match keys::decode(row) {
        Ok(keys::RowKey::Head { .. } | keys::RowKey::Element { .. }) => None,
        Ok(other @ keys::RowKey::Cursor { .. }) => {
            Some(format!("{other:?}: {:?}", cursor::Cursor::decode(&rows[row])))
        }
        Ok(other) => Some(format!("{other:?}")),
        Err(error) => Some(error.to_string()),
    });
    let lines: Vec<String> = dump_rows(rows).into_iter().chain(others).collect();
    lines.join("\n")
}

/// The rows of keys as text, one line each.
pub(super) fn dump_rows(rows: &MemoryRows) -> Vec<String> {
    let mut lines = Vec::new();
    for (key, value) in rows {
        use flotilla_model::keys::RowKey;
        let text = match keys::decode(key) {
            Ok(RowKey::Head { key, .. }) => {
                format!("{key:?}: {:?}", flotilla_model::decode_head(value))
            }
            Ok(RowKey::Element { key, name, .. }) => {
                format!("{key:?}.{name:?}: {:?}", flotilla_model::decode_element(value))
            }
            _ => continue,
        };
        lines.push(text);
    }
    lines
}

impl World {
    /// Checks that every cursor names a committed entry of its source. The final checks show that
    /// the effects below it have arrived too.
    pub(super) fn check_cursors(&mut self) -> Step {
        for (cluster, groups) in self.clusters.iter().enumerate() {
            for group in groups {
                let cursors = cursor::read_all(&group.state.rows).expect("rows in memory");
                for ((origin, source), cursor) in cursors {
                    let place = usize::from(origin.cluster.0) - 1;
                    let from = self.groups_ever(place).find(|g| g.context.group == source);
                    let from = from.expect("cursors name groups that exist");
                    let at = cursor.position.index as usize;
                    let known = at == 0
                        || self.has_lost(origin)
                        || from.log.get(at - 1).is_some_and(|e| e.log_id == cursor.position);
                    if !known {
                        let what =
                            format!("cluster {cluster} is at {} of {source}", cursor.position);
                        return Err(Broken { invariant: "cursor_behind_commit", what });
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks that no write is still in flight between live clusters.
    pub fn check_arrived(&self) -> Step {
        self.check_succeeded()?;
        let live = self.mesh.live();
        for (at, touched) in self.oracle.touched.iter().filter(|(at, _)| live.contains(&at.0)) {
            let source = &self.clusters[at.0][at.1].context;
            for place in live.iter().copied().filter(|to| *to != at.0) {
                for group in &self.clusters[place] {
                    let mine = touched.iter().filter(|(_, s)| s.intersects(&group.context.slots));
                    let last = mine.map(|(index, _)| *index).max().unwrap_or(0);
                    let cursors = cursor::read_all(&group.state.rows).expect("rows in memory");
                    let cursor = cursors.get(&(source.origin, source.group));
                    let at = cursor.map_or(0, |cursor| cursor.position.index);
                    if at < last {
                        let what = format!(
                            "cluster {place}, group {}, has group {} up to {at} of {last}: {}",
                            group.context.group,
                            source.group,
                            self.links_text()
                        );
                        return Err(Broken { invariant: "stuck", what });
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks that all live clusters show the oracle's data, now and at later times.
    ///
    /// After a fence the oracle, which collects nothing, may keep writes that the clusters have
    /// lost: the fenced cluster may have removed an expiry whose key the others had long collected.
    /// The clusters must then agree with each other, and show nothing that the oracle knows to be
    /// deleted.
    pub fn check_converged(&self) -> Step {
        let groups = self.clusters.iter().flatten();
        let clocks = groups.map(|group| group.state.meta.clock.ms());
        let now = clocks.max().unwrap_or(0).max(self.now_ms);
        for ms in [now, now + 1, now + 3, now + 100] {
            let live = self.mesh.live();
            let first = live[0];
            let want = match self.mesh.fences {
                0 => self.oracle.digest(ms),
                _ => self.shown(first, ms),
            };
            for place in live {
                if self.shown(place, ms) != want {
                    let what = format!(
                        "cluster {place} at {ms}:\n{}\ncluster {first}:\n{}\noracle:\n{}",
                        self.rows_of(place),
                        self.rows_of(first),
                        self.oracle.dump()
                    );
                    return Err(Broken { invariant: "converge", what });
                }
            }
        }
        // The survivors cannot know what a fenced cluster has deleted.
        if self.mesh.has_fenced() { Ok(()) } else { self.check_not_back(now) }
    }

    /// Whether the clusters differ, but only in expired keys or fields whose expiry a fenced cluster
    /// changed unseen. When it rejoins, some clusters may have collected the expired data and others
    /// not. The audit reports this, and full syncs repair it.
    pub(super) fn differs_by_expiries(&self) -> bool {
        let live = self.mesh.live();
        let first = self.shown(live[0], self.now_ms);
        let of = |all: &[SlotDigest], slot| all.iter().find(|digest| digest.slot == slot).copied();
        let mut differing = live.iter().flat_map(|place| {
            let shown = self.shown(*place, self.now_ms);
            let slots = shown.iter().chain(&first).map(|digest| digest.slot);
            slots.filter(|slot| of(&shown, *slot) != of(&first, *slot)).collect::<Vec<_>>()
        });
        let mut differing = differing.by_ref().peekable();
        differing.peek().is_some() && differing.all(|slot| self.has_unseen_expiry(slot))
    }

    fn has_unseen_expiry(&self, slot: Slot) -> bool {
        self.oracle.expiries.get(&slot).is_some_and(|expiries| {
            let is_unseen = |stamp: Stamp| self.mesh.may_outlive_deletes(slot, stamp);
            let changed = expiries.changes.iter().any(|change| is_unseen(*change));
            (changed && expiries.first_ms.is_some_and(|at| at <= self.now_ms))
                || expiries
                    .fields
                    .values()
                    .any(|it| it.is_uncovered(self.now_ms, changed, is_unseen))
        })
    }

    fn rows_of(&self, place: usize) -> String {
        let groups = self.clusters[place].iter();
        groups.map(|group| dump(&group.state.rows)).collect::<Vec<_>>().join("\n")
    }

    fn shown(&self, place: usize, ms: u64) -> Vec<SlotDigest> {
        let groups = self.clusters[place].iter();
        let each = groups.flat_map(|group| digest(&group.state.rows, group.context.slots, ms));
        let mut shown: Vec<SlotDigest> = each.collect();
        shown.sort_by_key(|digest| digest.slot);
        shown
    }

    /// Checks that no write is visible despite a later delete.
    fn check_not_back(&self, now_ms: u64) -> Step {
        let deleted = registers(&self.oracle.rows, 0);
        for (place, groups) in self.clusters.iter().enumerate() {
            for group in groups {
                for (row, (_, shown)) in registers(&group.state.rows, now_ms) {
                    let Some(stamp) = shown.filter(|register| register.value.is_some()) else {
                        continue;
                    };
                    let stamp = stamp.stamp;
                    let (floor, last) = deleted.get(&row).cloned().unwrap_or_default();
                    let is_removal = |r: &Register| {
                        r.value.is_none()
                            || (1..=now_ms).contains(&r.expires_ms)
                            || has_expired(&self.oracle.rows, &row, r.stamp, now_ms)
                    };
                    let gone = last.is_some_and(|r| is_removal(&r) && r.stamp > stamp);
                    let deleted = (floor.hides(stamp) || gone) && self.mesh.fences > 0;
                    if deleted && !self.mesh.may_outlive_deletes(slot_of(&row), stamp) {
                        let what = format!(
                            "cluster {place} shows {row:?} of {stamp:?}\n{}\noracle:\n{}",
                            dump(&group.state.rows),
                            self.oracle.dump()
                        );
                        return Err(Broken { invariant: "deleted_is_back", what });
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks that no garbage is left.
    pub fn check_collected(&self) -> Step {
        for (place, groups) in self.clusters.iter().enumerate() {
            for group in groups {
                let rows = &group.state.rows;
                let waits = Rows::scan(rows, keys::of_kind(keys::GARBAGE), false).count();
                let expired = Rows::scan(rows, keys::expiries_until(self.now_ms), false).count();
                let census = census::count(rows, self.now_ms).expect("rows in memory");
                if waits + expired > 0 || census.garbage() > 0 {
                    let what = format!(
                        "cluster {place}, group {}: {waits} uncollected, {expired} expired, \
                         {census:?}\n{}\n{}",
                        group.context.group,
                        self.links_text(),
                        dump(rows)
                    );
                    return Err(Broken { invariant: "collected", what });
                }
            }
        }
        Ok(())
    }
}

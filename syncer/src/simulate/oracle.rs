//! The state that all clusters must converge to: the join of every effect that was ever applied,
//! without garbage collection or full syncs.

use super::counters::Added;
use super::group::{MemoryRows, SimGroup};
use super::hyperloglogs::Members;
use super::streams::Committed;
use super::unseen::{Case, Comparison, KeyHistory, Stored};
use super::world::{Broken, Step, World};
use flotilla_eval::{EvalContext, Txn};
use flotilla_group::inspect::census;
use flotilla_group::sync::cursor;
use flotilla_model::chunks::base_row::BaseRow;
use flotilla_model::entry::{Entry, RowOp, SequenceGuard};
use flotilla_model::view::{Overlay, Rows, View};
use flotilla_model::{
    Effect, Floor, Head, Parts, Register, Synced, Type, decode_element, decode_head, effect_of,
    keys,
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
    keys: BTreeMap<bytes::Bytes, KeyHistory>,
    /// The keys that have differed from the joined rows after a fence, with the first reason.
    exempt: BTreeMap<bytes::Bytes, Case>,
    /// Entries of each group with effects, by slots that they touched.
    pub(super) touched: BTreeMap<(usize, usize), Vec<(u64, SlotRange)>>,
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
            self.keys.entry(effect.key().clone()).or_default().note(effect, entry.header.last);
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

    /// The number of keys that were written, and the case of each one that is exempt.
    pub(super) fn exemptions(&self) -> (usize, impl Iterator<Item = &'static str>) {
        (self.keys.len(), self.exempt.values().map(|case| case.name()))
    }

    fn digest(&self, now_ms: u64) -> Digests {
        digest(&self.rows, SlotRange::ALL, now_ms)
    }

    /// All rows as text, for error messages.
    pub fn dump(&self) -> String {
        dump(&self.rows)
    }
}

/// The digest of each visible key.
type Digests = BTreeMap<bytes::Bytes, u128>;

fn digest(rows: &MemoryRows, slots: SlotRange, now_ms: u64) -> Digests {
    let mut overlay = Overlay::new();
    let txn = Txn::new(View::new(rows, &mut overlay), context(now_ms));
    let each = flotilla_eval::visible_keys(&txn, slots);
    each.map(|key| key.expect("rows in memory can be read").1).map(|it| (it.key, it.sum)).collect()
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
    /// Checks that every cursor of a group that has changed names a committed entry of its source.
    /// The final checks show that the effects below it have arrived too.
    pub(super) fn check_cursors(&mut self) -> Step {
        for (cluster, groups) in self.clusters.iter().enumerate() {
            for group in groups.iter().filter(|it| it.cursors_checked != it.state.meta.applied) {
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
        let groups = self.clusters.iter_mut().flatten();
        groups.for_each(|group| group.cursors_checked = group.state.meta.applied);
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

    /// Checks that all live clusters show the oracle's data, now and at later times. After a fence
    /// a key may differ from the oracle by a `Case`, but not between the clusters.
    pub fn check_converged(&self) -> Step {
        self.exempt_keys().map(drop)
    }

    /// As [`World::check_converged`], and records the keys that are exempt.
    pub(super) fn compare_with_oracle(&mut self) -> Step {
        for (key, case) in self.exempt_keys()? {
            self.oracle.exempt.entry(key).or_insert(case);
        }
        Ok(())
    }

    fn exempt_keys(&self) -> Step<Vec<(bytes::Bytes, Case)>> {
        let groups = self.clusters.iter().flatten();
        let clocks = groups.map(|group| group.state.meta.clock.ms());
        let now = clocks.max().unwrap_or(0).max(self.now_ms);
        let (live, mut exempt) = (self.mesh.live(), Vec::new());
        for ms in [now, now + 1, now + 3, now + 100] {
            let (first, want) = (self.shown(live[0], ms), self.oracle.digest(ms));
            let broken = |invariant, place: usize, what: String| {
                let (rows, oracle) = (self.rows_of(place), self.oracle.dump());
                let what = format!("cluster {place} at {ms}: {what}\n{rows}\noracle:\n{oracle}");
                Err(Broken { invariant, what })
            };
            if let Some(place) = live[1..].iter().find(|place| self.shown(**place, ms) != first) {
                let what = format!("differs from\n{}\nwith", self.rows_of(live[0]));
                return broken("converge", *place, what);
            }
            if let Some(key) = first.keys().find(|key| !self.oracle.keys.contains_key(*key)) {
                return broken("converge", live[0], format!("{key:?} was never written"));
            }
            for (key, history) in &self.oracle.keys {
                let slot = Slot::of(key);
                if !history.has(|stamp| self.mesh.may_outlive_deletes(slot, stamp)) {
                    if first.get(key) == want.get(key) {
                        continue;
                    }
                    let invariant = if self.mesh.fences == 0 { "converge" } else { "equals_model" };
                    return broken(invariant, live[0], format!("{key:?} has no unseen write"));
                }
                if history.has(|stamp| self.mesh.is_awaited(slot, stamp)) {
                    continue; // it is compared once the fenced cluster has rejoined
                }
                match self.compare(live[0], key, ms, |it| it.cases()) {
                    Ok(cases) => exempt.extend(cases.first().map(|case| (key.clone(), *case))),
                    Err(name) => {
                        let what = format!("no case explains {name:?} of {key:?}");
                        return broken("equals_model", live[0], what);
                    }
                }
            }
        }
        // The survivors cannot know what a fenced cluster has deleted.
        if !self.mesh.has_fenced() {
            self.check_not_back(now)?;
        }
        Ok(exempt)
    }

    /// Judges a key of a cluster against the oracle's.
    fn compare<T>(&self, place: usize, key: &[u8], ms: u64, judge: fn(&Comparison<'_>) -> T) -> T {
        let slot = Slot::of(key);
        let rows = &self.clusters[place][self.group_of(place, slot)].state.rows;
        judge(&Comparison {
            history: &self.oracle.keys[key],
            shown: Stored::read(rows, key, ms),
            oracle: Stored::read(&self.oracle.rows, key, ms),
            is_unseen: &|stamp| self.mesh.may_outlive_deletes(slot, stamp),
            follows_return: &|stamp| self.mesh.follows_return(stamp),
        })
    }

    /// Whether the clusters differ, but only in expired keys or fields whose expiry a fenced cluster
    /// changed unseen. When it rejoins, some clusters may have collected the expired data and others
    /// not. The audit reports this, and full syncs repair it.
    pub(super) fn differs_by_expiries(&self) -> bool {
        let live = self.mesh.live();
        let shown: Vec<_> = live.iter().map(|place| self.shown(*place, self.now_ms)).collect();
        let differs =
            |key: &&bytes::Bytes| shown.iter().any(|it| it.get(*key) != shown[0].get(*key));
        let mut differing = self.oracle.keys.keys().filter(differs).peekable();
        differing.peek().is_some()
            && differing.all(|key| self.compare(live[0], key, self.now_ms, |it| it.may_diverge()))
    }

    fn rows_of(&self, place: usize) -> String {
        let groups = self.clusters[place].iter();
        groups.map(|group| dump(&group.state.rows)).collect::<Vec<_>>().join("\n")
    }

    fn shown(&self, place: usize, ms: u64) -> Digests {
        let groups = self.clusters[place].iter();
        groups.flat_map(|group| digest(&group.state.rows, group.context.slots, ms)).collect()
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

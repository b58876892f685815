//! The oracle of values and expiries with a home: `equals_model`.
//!
//! One cluster writes to a slot at a time, so its writes form a tree that branches where a failover
//! or a lost disk cuts some off. The oracle runs each write on a copy of its predecessor's result,
//! in an unsynced namespace, and so shares no rule for merges, rejoins or garbage collection with
//! the clusters. The fields that the writes add tell which branch a group is on, and
//! `no_lost_write` and `cut_off_stays_out` check that it is the right one.

use super::super::commands::{self, Seen, Unsynced};
use super::super::exemptions;
use super::super::rng::SimRng;
use super::super::unseen::Case;
use super::super::world::{Step, World, origin};
use super::workload::{Workload, generates_id};
use super::{CLUSTERS, KEYS, KEYS_USED, Write, broken};
use flotilla_group::sync::cursor;
use flotilla_group::sync::home::HomeRow;
use flotilla_model::view::View;
use flotilla_model::{decode_element, decode_head, keys};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::stamp::Stamp;
use std::collections::{BTreeMap, BTreeSet};

/// A key is left with a part of its last writes. The cut-off file has the rest.
const PARTIAL_FULL_SYNC: &str = "a fence or a failback interrupted a full sync";

/// The bytes of a HyperLogLog before its registers. They include a cached count.
const HLL_HEADER: usize = 16;
const READABLE: &str = "rows of the simulation are readable";

type At = (usize, usize);

/// The typed commands of a write.
pub(super) struct Typed {
    pub(super) lines: Vec<String>,
    write: Write,
    /// The version that they are evaluated on.
    parent: Option<usize>,
    /// The index of the key that they name first.
    first: usize,
    ms: u64,
}

/// The typed keys of a slot after a write.
struct Version {
    typed: Typed,
    data: Unsynced,
    /// For each key, the earliest expiry of itself or of a field that the write has replaced.
    replaced_ms: [Option<u64>; 2],
}

/// The state of the oracle.
#[derive(Default)]
pub(super) struct Values {
    /// By the key whose slot they write. It is empty if the clients only add fields.
    workloads: BTreeMap<&'static str, Workload>,
    /// In the order of their evaluation.
    versions: Vec<Version>,
    /// The slots of which the survivors of a fence have had only a part of a write.
    partial: BTreeSet<Slot>,
    /// The keys that have differed in a documented case. They are not compared again.
    exempt: BTreeMap<String, &'static str>,
}

/// The typed keys in the slot of `key`.
fn typed_keys(key: &str) -> [String; 2] {
    ["x", "y"].map(|name| format!("{{{key}}}{name}"))
}

/// Shows a HyperLogLog as its registers that are set.
fn comparable(mut seen: Seen) -> Seen {
    if seen[0] == "string" && seen[1].starts_with("HYLL") {
        let body = seen[1].chars().skip(HLL_HEADER).enumerate().filter(|(_, it)| *it != '\0');
        seen[1] = body.map(|(at, it)| format!("{at}:{:x} ", u32::from(it))).collect();
    }
    seen
}

/// The expiries of a key and of its fields, by field name.
fn expiries(seen: &Seen) -> BTreeSet<(&str, u64)> {
    let of_fields = seen.get(3).filter(|_| seen[0] == "hash").into_iter();
    let of_fields = of_fields.flat_map(|it| it.split(' ')).filter_map(|it| it.split_once('@'));
    let all = of_fields.chain(seen.last().map(|ms| ("", ms.as_str())));
    all.filter_map(|(name, ms)| Some((name, ms.parse().ok()?))).collect()
}

impl Values {
    pub(super) fn new(rng: &mut SimRng) -> Values {
        let workloads = KEYS[..KEYS_USED].iter().map(|key| (*key, Workload::new(rng))).collect();
        Values { workloads, ..Values::default() }
    }

    /// A version and its predecessors, newest first.
    fn branch(&self, version: Option<usize>) -> impl Iterator<Item = &Version> {
        let indexes = std::iter::successors(version, |at| self.versions[*at].typed.parent);
        indexes.map(|at| &self.versions[at])
    }

    /// The documented case, if any, that lets a typed key differ from a version at `ms`.
    fn case(
        &self,
        version: Option<usize>,
        key: &str,
        index: usize,
        ms: u64,
    ) -> Option<&'static str> {
        let has_passed = |it: &Version| it.replaced_ms[index].is_some_and(|at| at <= ms);
        if self.branch(version).any(|it| it.typed.write.at_risk && has_passed(it)) {
            return Some(Case::ChangeOfPassedExpiry.name());
        }
        self.partial.contains(&Slot::of(key.as_bytes())).then_some(PARTIAL_FULL_SYNC)
    }
}

impl World {
    fn values(&mut self) -> &mut Values {
        &mut self.homes().values
    }

    /// The group's rows as its leader sees them, with the entries in flight.
    fn leader_view(&mut self, at: At) -> View<'_> {
        let group = &mut self.clusters[at.0][at.1];
        View::new(&group.state.rows, &mut group.leader.run.overlay)
    }

    fn leader_has(&mut self, at: At, write: Write) -> bool {
        self.leader_view(at).get(&write.row()).expect(READABLE).is_some()
    }

    /// The latest version of a slot whose field a group has.
    fn version_at(&mut self, at: At, key: &str) -> Option<usize> {
        (0..self.values().versions.len()).rfind(|index| {
            let write = self.values().versions[*index].typed.write;
            write.key == key && self.leader_has(at, write)
        })
    }

    fn shown_at(&mut self, at: At, name: &str, ms: u64) -> Seen {
        comparable(commands::inspect_key(&mut self.clusters[at.0][at.1], name, ms))
    }

    /// Draws the typed commands of a write, unless its group would refuse them or write as one of
    /// many. If the group `is_checked`, it must first equal the oracle.
    pub(super) fn draw_typed(&mut self, write: Write, is_checked: bool) -> Step<Option<Typed>> {
        let Some(workload) = self.values().workloads.get(write.key).copied() else {
            return Ok(None);
        };
        let at = self.place(write.cluster, write.key);
        let (wall_ms, group) = (self.clock(at).wall_ms, &self.clusters[at.0][at.1]);
        let (incarnation, ms) =
            (group.context.origin.incarnation, group.leader.run.clock_at(wall_ms).ms());
        let takes_commands = group.takes_commands();
        let row = HomeRow::read(&self.leader_view(at)).expect(READABLE);
        if !takes_commands || !row.map_or(write.cut_off, |row| row.is_open(incarnation)) {
            return Ok(None);
        }
        let parent = self.version_at(at, write.key);
        if !write.cut_off {
            // A fenced group may be exempt too. Other differences count once it is back.
            let compared = self.compare_slot(at, write.key, parent, ms);
            if is_checked {
                compared?;
            }
        }
        let (names, first) = (typed_keys(write.key), usize::from(self.rng.chance(30)));
        let (name, other) = (&names[first], &names[1 - first]);
        let ty = self.shown_at(at, name, ms).swap_remove(0);
        let mut lines = workload.write(&mut self.rng, (name, &ty), other, self.now_ms);
        if names.iter().any(|name| self.values().exempt.contains_key(name)) {
            lines.retain(|line| !line.contains(other.as_str()));
        }
        Ok(Some(Typed { lines, write, parent, first, ms }))
    }

    /// Runs the commands in the oracle, if the group has evaluated them.
    pub(super) fn record_typed(&mut self, mut typed: Typed, is_checked: bool) -> Step {
        let Typed { write, parent, first, ms, .. } = typed;
        let (at, names) = (self.place(write.cluster, write.key), typed_keys(write.key));
        if !self.leader_has(at, write) {
            return Ok(());
        }
        if let Some(line) = typed.lines.last_mut().filter(|line| generates_id(line)) {
            // A synced ID ends in its cluster's id. The oracle still refuses one that is too low.
            let seen = self.shown_at(at, &names[first], ms);
            if let Some((id, _)) =
                seen.get(3).filter(|_| seen[0] == "stream").and_then(|it| it.split_once(' '))
            {
                *line = line.replace('*', id);
            }
        }
        typed.write.at_risk = !self.settled().contains(&write.cluster);
        let values = self.values();
        let mut data = parent.map_or_else(Unsynced::default, |it| values.versions[it].data.clone());
        let before = names.each_ref().map(|name| data.inspect(name, ms));
        typed.lines.iter().for_each(|line| data.execute(ms, line));
        let replaced_ms = [0, 1].map(|index| {
            let after = data.inspect(&names[index], ms);
            let (old, new) = (expiries(&before[index]), expiries(&after));
            old.difference(&new).map(|(_, ms)| *ms).min().filter(|_| after[0] != "none")
        });
        let version = values.versions.len();
        values.versions.push(Version { typed, data, replaced_ms });
        if is_checked { self.compare_slot(at, write.key, Some(version), ms) } else { Ok(()) }
    }

    /// Compares the typed keys of a slot with a version, and exempts those that a case allows to
    /// differ.
    fn compare_slot(&mut self, at: At, key: &str, version: Option<usize>, ms: u64) -> Step {
        let empty = Unsynced::default();
        for (index, name) in typed_keys(key).into_iter().enumerate() {
            let shown = self.shown_at(at, &name, ms);
            let values = self.values();
            let data = version.map_or(&empty, |it| &values.versions[it].data);
            let wanted = comparable(data.inspect(&name, ms));
            if shown == wanted || values.exempt.contains_key(&name) {
                continue;
            }
            let Some(case) = values.case(version, key, index, ms) else {
                let describe = |Version { typed: Typed { write, lines, ms, .. }, .. }: &Version| {
                    let risk = if write.at_risk { ", at risk" } else { "" };
                    format!("\n{} at {ms} in {}{risk}: {lines:?}", write.field(), write.cluster)
                };
                let writes: String = values.branch(version).map(describe).collect();
                let what = format!(
                    "{at:?} shows {name} as {shown:?} at {ms}, but it is {wanted:?} after these \
                     writes, newest first:{writes}"
                );
                return broken("equals_model", what);
            };
            values.exempt.insert(name.clone(), case);
            self.log(|| format!("{at:?} shows {name} as {shown:?}, not as {wanted:?}: {case}"));
        }
        Ok(())
    }

    /// Marks the writes that only fenced or rejoining clusters have now.
    pub(super) fn note_risks(&mut self) {
        let mut versions = std::mem::take(&mut self.values().versions);
        for Version { typed: Typed { write, .. }, .. } in &mut versions {
            write.at_risk |= !self.is_held(*write);
        }
        self.values().versions = versions;
    }

    /// How far a cluster has received the writes of another one to a slot.
    pub(super) fn watermark(&self, cluster: usize, of: ClusterId, slot: Slot) -> Stamp {
        let rows = &self.clusters[cluster][self.group_of(cluster, slot)].state.rows;
        let cursors = cursor::read_all(rows).expect(READABLE).into_iter();
        let cursors =
            cursors.filter(|((origin, _), it)| origin.cluster == of && it.slots.contains(slot));
        cursors.map(|(_, cursor)| cursor.closed).max().unwrap_or(Stamp::ZERO)
    }

    /// During a fence, looks for the partial writes of the fenced clusters.
    pub(in crate::simulate) fn note_partial_writes(&mut self) {
        let live = self.mesh.live();
        if self.has_typed_writes() && self.mesh.moving().is_some_and(|it| !live.contains(&it)) {
            let fenced = Vec::from_iter((0..CLUSTERS).filter(|it| !live.contains(it)));
            self.note_partial_writes_of(&fenced);
        }
    }

    /// Finds the slots in which a survivor has rows of these clusters beyond the watermarks of all
    /// survivors. Only an unfinished full sync leaves those.
    pub(super) fn note_partial_writes_of(&mut self, given_up: &[usize]) {
        let live = self.settled();
        for slot in KEYS[..KEYS_USED].iter().map(|key| Slot::of(key.as_bytes())) {
            let stamps: Vec<Stamp> = live.iter().flat_map(|it| self.stamps(*it, slot)).collect();
            let is_beyond = |cluster: &usize| {
                let of = origin(*cluster).cluster;
                let received = live.iter().map(|it| self.watermark(*it, of, slot)).max();
                stamps.iter().any(|stamp| stamp.cluster == of && Some(*stamp) > received)
            };
            if given_up.iter().any(is_beyond) {
                self.values().partial.insert(slot);
            }
        }
    }

    /// The highest timestamp of each row that a cluster has in a slot.
    fn stamps(&self, cluster: usize, slot: Slot) -> impl Iterator<Item = Stamp> {
        let rows = &self.clusters[cluster][self.group_of(cluster, slot)].state.rows;
        let of = |kind| rows.range(keys::of_slots(kind, SlotRange { first: slot, last: slot }));
        let heads = of(keys::HEAD).map(|(_, it)| decode_head(it).expect(READABLE).max_stamp());
        heads
            .chain(of(keys::ELEMENT).map(|(_, it)| decode_element(it).expect(READABLE).max_stamp()))
    }

    /// Once everything has arrived, every cluster equals the oracle.
    pub(super) fn check_values(&mut self) -> Step {
        let clocks = self.clusters.iter().flatten().map(|group| group.state.meta.clock.ms());
        let ms = clocks.fold(self.now_ms, u64::max);
        for key in &KEYS[..KEYS_USED] {
            let places = [0, 1, 2].map(|cluster| self.place(cluster, key));
            for at in places {
                let version = self.version_at(at, key);
                self.compare_slot(at, key, version, ms)?;
            }
            for name in typed_keys(key) {
                let shown = places.map(|at| self.shown_at(at, &name, ms));
                let may_differ =
                    self.values().exempt.get(&name) == Some(&Case::ChangeOfPassedExpiry.name());
                if !may_differ && shown.iter().any(|one| *one != shown[0]) {
                    return broken("converge", format!("{name} is {shown:?}"));
                }
            }
        }
        Ok(())
    }

    /// Adds the typed keys of the slots that were written to the tally of this process.
    pub(super) fn note_compared_keys(&mut self) {
        let Values { versions, exempt, .. } = self.values();
        let slots: BTreeSet<&str> = versions.iter().map(|it| it.typed.write.key).collect();
        exemptions::note(slots.into_iter().flat_map(typed_keys).count(), exempt.values().copied());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_type_and_kind_of_write_changes_keys_and_few_are_exempt() {
        let (mut effective, mut keys) = (BTreeSet::new(), exemptions::Keys::default());
        for seed in 141..=200 {
            let mut world = World::with_homes(seed, false);
            world.home_history().unwrap();
            let values = world.values();
            keys.add(2 * KEYS_USED, values.exempt.values().copied());
            for Version { typed: Typed { lines, write, parent, ms, .. }, .. } in &values.versions {
                let parent = values.branch(*parent).next();
                let mut data = parent.map(|it| it.data.clone()).unwrap_or_default();
                let shown =
                    |data: &Unsynced| typed_keys(write.key).map(|it| data.inspect(&it, *ms));
                for line in lines {
                    let before = shown(&data);
                    data.execute(*ms, line);
                    if shown(&data) != before {
                        effective.extend(line.split(' ').next().map(str::to_owned));
                    }
                }
            }
        }
        let wanted = "SET APPEND INCRBY HSET HINCRBY HDEL HPEXPIREAT SADD SREM ZADD ZINCRBY ZPOPMIN \
                      RPUSH RPOP LTRIM XADD XTRIM PFADD DEL RENAME PEXPIREAT PERSIST";
        let missing: Vec<&str> = wanted.split(' ').filter(|it| !effective.contains(*it)).collect();
        assert_eq!(missing, [""; 0]);
        assert!(effective.iter().any(|name| name.ends_with("FLOAT")), "{effective:?}");
        assert!(keys.exempt_percent() < 2.0, "{keys}");
    }
}

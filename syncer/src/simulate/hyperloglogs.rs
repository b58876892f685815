//! Histories of HyperLogLogs, and a record of their members that does not use the join.
//!
//! Each PFADD raises a register of its own, so a value shows exactly which additions it holds. The
//! reference model of `checker` works on text, and does not judge these histories.

use super::commands::{self, KEYS};
use super::world::{Broken, Step, World};
use bytes::Bytes;
use flotilla_group::leader::Work;
use flotilla_model::hyperloglog::Sketch;
use flotilla_model::{Effect, Floor, Head, Type, chunks, decode_head, expiry_stamp, keys};
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::Stamp;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::oneshot;

/// A HyperLogLog without members, in the sparse encoding.
const EMPTY: &str = "HYLL\x01\0\0\0\0\0\0\0\0\0\0\0\x7F\x7F\x40\x7F";

/// Whether this seed has a second history, of HyperLogLogs: one in eleven does.
pub fn is_used_by(seed: u64) -> bool {
    seed.is_multiple_of(11)
}

/// Generates the commands of a history.
pub struct Workload {
    /// The percentage of commands other than PFADD.
    others: usize,
    members: u32,
    used_registers: BTreeSet<usize>,
}

impl Workload {
    fn new_member(&mut self) -> u32 {
        loop {
            self.members += 1;
            let (index, _) = Sketch::register_of(self.members.to_string().as_bytes());
            if self.used_registers.insert(index) {
                return self.members;
            }
        }
    }
}

/// The committed writes of one key.
#[derive(Default)]
struct KeyHistory {
    /// By register: when its member was added, and when the value that got it was created.
    additions: BTreeMap<usize, (Stamp, Stamp)>,
    /// Hides what was deleted or overwritten.
    deleted: Floor,
    /// Hides what may have expired in some cluster.
    expired: Floor,
}

/// The committed writes of all keys.
#[derive(Default)]
pub struct Members(BTreeMap<Bytes, KeyHistory>);

/// The registers that a key shows.
fn registers(head: &Head, floor: Floor) -> BTreeSet<usize> {
    let sketch = head.string.value(floor).and_then(|value| Sketch::read(&value));
    sketch.iter().flat_map(Sketch::registers).map(|(index, _)| index).collect()
}

impl Members {
    /// Records an applied effect.
    pub fn note(&mut self, effect: &Effect) {
        let Effect::Head { key, head, .. } = effect else { return };
        let history = self.0.entry(key.clone()).or_default();
        history.deleted = history.deleted.max(head.floor);
        if let Some(expiry) = head.expiry {
            let until = expiry_stamp(expiry.at.max(expiry.low));
            history.expired = history.expired.max(Floor::below(until));
        }
        let Some(claim) = head.claim else { return };
        if head.string.has_layers() {
            let (created, _) = head.string.spans()[0];
            for index in registers(head, Floor::NONE) {
                let first = history.additions.entry(index).or_insert((claim.stamp, created));
                *first = (claim.stamp, created).min(*first);
            }
        } else if claim.ty != Type::String || head.string.register.is_some() {
            history.deleted = history.deleted.max(Floor::below(claim.stamp));
        }
    }
}

impl World {
    /// The clusters and faults of a seed, with commands on HyperLogLogs.
    pub(super) fn with_hyperloglogs(seed: u64, trace: bool) -> World {
        let mut world = World::new(seed, trace);
        let others = world.rng.pick(&[0, 10, 30, 50]);
        world.hyperloglogs = Some(Workload { others, members: 0, used_registers: BTreeSet::new() });
        world.profile.dead = None;
        world
    }

    /// Runs a random command in a cluster, if this is a history of HyperLogLogs.
    pub(super) fn write_hyperloglog(&mut self, cluster: usize) {
        let Some(workload) = &mut self.hyperloglogs else { return };
        let key = KEYS[self.rng.roll(self.profile.keys)];
        let end = self.now_ms + 1 + self.rng.roll(8) as u64;
        let other = self.rng.chance(workload.others).then(|| self.rng.roll(14));
        let line = match other {
            None => format!("PFADD {key} {}", workload.new_member()),
            Some(0) => format!("PFMERGE {key} {key}"),
            Some(1) => format!("SET {key} {EMPTY}"),
            Some(2) => format!("SET {key} {EMPTY} KEEPTTL"),
            Some(3) => format!("SET {key} 1 KEEPTTL"),
            Some(4) => format!("INCRBY {key} 1"),
            Some(5) => format!("HSET {key} f 1"),
            Some(6) => format!("PERSIST {key}"),
            Some(7..=9) => format!("PEXPIREAT {key} {end}"),
            Some(_) => format!("DEL {key}"),
        };
        let at = (cluster, self.group_of(cluster, Slot::of(key.as_bytes())));
        let (answer, _reply) = oneshot::channel();
        self.submit(at, Work::Exec { commands: vec![commands::parse(&line)], answer });
        self.log(|| format!("{at:?}: {line:?}"));
        self.maybe_commit(at);
    }

    /// Checks that every cluster shows each member until its value is deleted, overwritten or has
    /// expired, and never afterwards.
    pub(super) fn check_members(&self) -> Step {
        let histories = self.oracle.members.0.iter();
        for (key, history) in histories.filter(|(_, it)| !it.additions.is_empty()) {
            let slot = Slot::of(key);
            for (place, groups) in self.clusters.iter().enumerate() {
                let rows = &groups[self.group_of(place, slot)].state.rows;
                let row = rows.get(&keys::head(slot, key));
                let mut head =
                    row.map(|row| decode_head(row).expect("readable")).unwrap_or_default();
                chunks::inline(rows, slot, key, &mut head).expect("readable");
                let floor = head.floor_at(self.now_ms);
                let shown = registers(&head, floor);
                for (index, &(added, created)) in &history.additions {
                    let is_gone = history.deleted.max(floor).hides(added)
                        && !self.mesh.may_outlive_deletes(slot, created);
                    let may_be_gone = history.deleted.max(history.expired).hides(created);
                    let invariant = match shown.contains(index) {
                        true if is_gone => "member_back",
                        false if !may_be_gone => "member_lost",
                        _ => continue,
                    };
                    let what = format!("cluster {place}, {key:?}, added at {added}: {head:?}");
                    return Err(Broken { invariant, what });
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::SETTLE_ROUNDS;
    use super::*;

    #[test]
    fn a_lost_member_and_one_that_comes_back_are_found() {
        for (line, invariant) in [("PFADD a y", "member_lost"), ("DEL a", "member_back")] {
            let mut world = World::with_hyperloglogs(4, false);
            let at = (0, world.group_of(0, Slot::of(b"a")));
            world.end_faults();
            let [earlier, _] = ["PFADD a x", line].map(|line| {
                let (answer, _reply) = oneshot::channel();
                world.submit(at, Work::Exec { commands: vec![commands::parse(line)], answer });
                world.settle(SETTLE_ROUNDS).unwrap();
                world.check_members().unwrap();
                world.clusters[at.0][at.1].state.rows.clone()
            });
            world.clusters[at.0][at.1].state.rows = earlier;
            assert_eq!(world.check_members().unwrap_err().invariant, invariant);
        }
    }
}

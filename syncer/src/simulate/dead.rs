//! Histories in which one link is dead while all others work, so that all clusters but one have
//! settled something that the last has not heard of. Each cluster does one thing to the same key
//! and soon goes quiet; random full syncs run only in the direction opposite to the dead link.
//! Some begin with a scripted opening instead of those writes, and one of these fences a cluster.

use super::commands::{KEYS, Mix};
use super::link::Route;
use super::merge::FullSync;
use super::rng::SimRng;
use super::world::{FULL_SYNC_STEPS_MAX, OFFSET_MAX_MS, Step, World};
use flotilla_group::leader::maintenance::TICK_INTERVAL_IDLE;
use flotilla_topology::slot::Slot;
use std::collections::BTreeSet;

/// The key that all of them change.
const KEY: &str = KEYS[0];
/// The rounds of ticks after which a tombstone that every cluster has is collected.
const STABLE_ROUNDS: usize = 4;

/// Which link is dead, and what the clusters do.
#[derive(Debug, Clone, Copy)]
pub struct Dead {
    /// The sending cluster of the dead link.
    pub from: usize,
    /// The receiving cluster of the dead link.
    pub to: usize,
    before: Before,
}

/// The scripted events before the random steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Before {
    Nothing,
    /// All clusters have a list of one element. `from` overwrites the element without `to`
    /// receiving that, while `to` pops it and creates a set under the same key. This can leave a
    /// type register that is newer than all other writes to the key and has no elements left.
    PoppedList,
    /// `to` creates a set, and `from` a hash under the same key, which `to` does not receive. The
    /// third cluster lets the hash expire, and then `to` sets a later expiry on its set. An expiry
    /// that has passed is thus replaced in a cluster that has not received the writes that it hid.
    UnseenExpiry,
    /// `from` deletes the key, and only the stream of that group to `to` is withheld. A full sync
    /// then moves the cursor of `to` past the delete, so the tombstone must still be there.
    WithheldDelete,
    /// `to` adds a member to an expiring set, while `from` removes the expiry. `from` gets that
    /// member only by a full sync, which begins after the set has expired in `to`.
    HiddenMember,
    /// The third cluster is fenced just after it has opened a full sync with a write that no other
    /// cluster has. The rows arrive once the survivors have reconciled.
    SyncAcrossFence,
}

impl Dead {
    /// A random scenario for three clusters.
    pub fn new(rng: &mut SimRng) -> Dead {
        let from = rng.roll(3);
        let to = (from + 1 + rng.roll(2)) % 3;
        let before = match rng.roll(100) {
            0..35 => Before::PoppedList,
            35..45 => Before::UnseenExpiry,
            45..55 => Before::WithheldDelete,
            55..65 => Before::HiddenMember,
            65..70 => Before::SyncAcrossFence,
            _ => Before::Nothing,
        };
        Dead { from, to, before }
    }

    /// The cluster that receives from both others.
    fn third(&self) -> usize {
        3 - self.from - self.to
    }

    /// The slow links, as (receiver, sender), and their delivery probability in percent.
    pub fn slow(&self, rng: &mut SimRng) -> (BTreeSet<(usize, usize)>, usize) {
        let popped_list = self.before == Before::PoppedList;
        let dead = (self.to, self.from);
        let late = (self.third(), self.to);
        let late = (popped_list && rng.chance(50)).then_some(late);
        (late.into_iter().chain([dead]).collect(), if popped_list { 5 } else { 0 })
    }

    /// The number of steps until the faults end, and how many of them may write.
    pub fn length(&self, rng: &mut SimRng) -> (usize, usize) {
        let writes = match self.before {
            Before::Nothing => 20 + rng.roll(60),
            Before::PoppedList => 5 + rng.roll(25),
            _ => 0,
        };
        (150 + rng.roll(350), writes)
    }

    /// What each cluster does.
    pub fn mixes(&self, rng: &mut SimRng) -> Vec<Mix> {
        let mut mix = |cluster| match self.before {
            Before::PoppedList | Before::UnseenExpiry if cluster == self.to => Mix::FILLS_SET,
            Before::PoppedList | Before::UnseenExpiry => Mix::IDLE,
            _ => Mix::of_one(rng),
        };
        (0..3).map(&mut mix).collect()
    }
}

impl World {
    /// Runs the scripted events of a dead-link history.
    pub(super) fn before_it_dies(&mut self) -> Step {
        let Some(dead) = self.profile.dead else { return Ok(()) };
        self.faults = false;
        match dead.before {
            Before::Nothing => {}
            Before::PoppedList => self.popped_list(dead)?,
            Before::UnseenExpiry => self.unseen_expiry(dead)?,
            Before::WithheldDelete => self.withheld_delete(dead)?,
            Before::HiddenMember => self.hidden_member(dead)?,
            Before::SyncAcrossFence => self.sync_across_fence(dead)?,
        }
        self.faults = true;
        Ok(())
    }

    /// The group of a cluster that has the key.
    fn home(&self, cluster: usize) -> (usize, usize) {
        (cluster, self.group_of(cluster, Slot::of(KEY.as_bytes())))
    }

    fn popped_list(&mut self, dead: Dead) -> Step {
        let (Dead { from, to, .. }, third) = (dead, dead.third());
        let (ahead, behind) = (self.home(from), self.home(to));
        self.command(ahead, KEY, &format!("RPUSH {KEY} 0"))?;
        self.settle(1)?;
        for (cluster, offset_ms) in [(from, OFFSET_MAX_MS as i64), (to, -(OFFSET_MAX_MS as i64))] {
            self.clusters[cluster].iter_mut().for_each(|group| group.offset_ms = offset_ms);
        }
        self.command(behind, KEY, &format!("LPOP {KEY}"))?;
        // The watermarks at `to` move past the pop, but `to` does not receive the next write of
        // `from`.
        self.now_ms += OFFSET_MAX_MS as u64 / 2;
        for (cluster, peer) in [(third, from), (third, to), (from, to)] {
            self.tick_cluster(cluster);
            self.carry_from(cluster, peer);
        }
        self.now_ms += OFFSET_MAX_MS as u64 / 2;
        self.command(ahead, KEY, &format!("LSET {KEY} 0 1"))?;
        // Deliver everything that the third cluster needs to garbage-collect the list.
        self.tick_cluster(to);
        self.carry_from(to, from);
        self.carry_from(to, third);
        self.tick_cluster(from);
        self.carry_from(from, third);
        Ok(())
    }

    fn unseen_expiry(&mut self, dead: Dead) -> Step {
        let (Dead { from, to, .. }, third) = (dead, dead.third());
        self.command(self.home(to), KEY, &format!("SADD {KEY} f"))?;
        self.tick_cluster(to);
        self.now_ms += 1;
        self.command(self.home(from), KEY, &format!("HSET {KEY} f 1"))?;
        self.tick_cluster(from);
        self.carry_from(to, third);
        self.carry_from(from, third);
        let end = self.now_ms + 2;
        self.command(self.home(third), KEY, &format!("PEXPIREAT {KEY} {end}"))?;
        self.now_ms = end + 1;
        // All clocks are past the expiry, and the third cluster learns that.
        self.tick_cluster(third);
        for cluster in [to, from] {
            self.carry_from(third, cluster);
            self.tick_cluster(cluster);
            self.carry_from(cluster, third);
        }
        self.tick_cluster(third);
        let later = end + 20;
        self.command(self.home(to), KEY, &format!("PEXPIREAT {KEY} {later}"))
    }

    fn withheld_delete(&mut self, Dead { from, to, .. }: Dead) -> Step {
        let source = self.home(from);
        self.command(source, KEY, &format!("SET {KEY} 1"))?;
        self.settle(1)?;
        self.command(source, KEY, &format!("DEL {KEY}"))?;
        let is_withheld = |route: &Route| (route.from, route.group) == source && route.to == to;
        for _ in 0..STABLE_ROUNDS {
            self.tick_all_at(self.now_ms + 1);
            self.carry_over(|route| !is_withheld(route));
        }
        let mut sync = self.full_sync_of_key(from, to);
        self.run_full_sync(&mut sync, FULL_SYNC_STEPS_MAX);
        Ok(())
    }

    fn hidden_member(&mut self, Dead { from, to, .. }: Dead) -> Step {
        let (source, end) = (self.home(to), self.now_ms + 10);
        self.command(source, KEY, &format!("SADD {KEY} g"))?;
        self.command(source, KEY, &format!("PEXPIREAT {KEY} {end}"))?;
        self.settle(1)?;
        self.command(source, KEY, &format!("SADD {KEY} f"))?;
        self.command(self.home(from), KEY, &format!("PERSIST {KEY}"))?;
        self.tick_all_at(end + 1);
        let mut sync = self.full_sync_of_key(to, from);
        self.run_full_sync(&mut sync, FULL_SYNC_STEPS_MAX);
        Ok(())
    }

    fn sync_across_fence(&mut self, dead: Dead) -> Step {
        let third = dead.third();
        self.settle(1)?;
        self.command(self.home(third), KEY, &format!("SET {KEY} 1"))?;
        self.tick_cluster(third);
        let mut sync = self.full_sync_of_key(third, dead.from);
        self.run_full_sync(&mut sync, 1);
        self.begin_fence(third);
        self.end_moves()?;
        self.run_full_sync(&mut sync, FULL_SYNC_STEPS_MAX);
        Ok(())
    }

    /// Takes a snapshot of all that the key's group has committed, for its group in `to`.
    fn full_sync_of_key(&mut self, from: usize, to: usize) -> FullSync {
        let (source, target) = (self.home(from), self.home(to));
        self.log(|| format!("snapshots {source:?} for {target:?}"));
        let slots = self.clusters[target.0][target.1].context.slots;
        let source = &mut self.clusters[source.0][source.1];
        source.lagging = source.state.clone();
        self.ids += 1;
        let sync = FullSync::start(source, target, slots, self.ids, &mut self.rng);
        sync.expect("both groups have the key's slot").with_scope(source, self.mesh.compares_all)
    }

    fn carry_from(&mut self, from: usize, to: usize) {
        self.carry_over(|route| (route.from, route.to) == (from, to));
    }

    /// Advances the time to `now_ms` and ticks every group, even an idle one.
    fn tick_all_at(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.instant += TICK_INTERVAL_IDLE;
        self.groups().into_iter().for_each(|at| self.tick(at));
    }

    fn tick_cluster(&mut self, cluster: usize) {
        (0..self.clusters[cluster].len()).for_each(|group| self.tick((cluster, group)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulate::run;
    use flotilla_base::flaws::Flaw;

    const SEEDS_PER_OPENING: usize = 6;

    #[test]
    fn scripted_openings_expose_the_bugs_that_random_steps_rarely_reach() {
        for (before, flaw) in [
            (Before::WithheldDelete, Flaw::VectorMax),
            (Before::HiddenMember, Flaw::LapsedLeftOut),
            (Before::SyncAcrossFence, Flaw::MergesOnFenced),
        ] {
            let opening = |seed| World::new(seed, false).profile.dead.map(|dead| dead.before);
            let seeds = (1..).filter(|seed| opening(*seed) == Some(before));
            let seeds = Vec::from_iter(seeds.take(SEEDS_PER_OPENING));
            seeds.iter().for_each(|seed| assert_eq!(run(*seed, None), Ok(()), "seed {seed}"));
            assert!(seeds.iter().any(|seed| run(*seed, Some(flaw)).is_err()), "{flaw:?}");
        }
    }
}

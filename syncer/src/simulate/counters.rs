//! A record of all counter increments and of what each reset had seen, kept independently of the
//! rules under test.

use super::group::MemoryRows;
use super::world::{Broken, Step, World};
use bytes::Bytes;
use flotilla_base::integer::parse_integer;
use flotilla_model::entry::{Entry, RowOp};
use flotilla_model::keys::{self, RowKey};
use flotilla_model::{
    Amount, Effect, Element, Floor, Head, Type, decode_element, decode_head, expiry_stamp,
};
use flotilla_topology::ids::{ClusterId, Origin};
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::Stamp;
use std::collections::BTreeMap;

const READABLE: &str = "rows of the simulation are readable";

/// A counter: key, type, element.
type Name = (Bytes, Type, Bytes);

/// One increment.
struct Increment {
    origin: Origin,
    /// The first increment of its total.
    start: Stamp,
    stamp: Stamp,
    amount: i128,
}

/// What has happened to a key.
#[derive(Default)]
struct KeyHistory {
    /// By cluster and origin: the last increment of the string that the cluster has stored.
    stored: BTreeMap<(ClusterId, Origin), Stamp>,
    /// By origin: the last increment of the string that a reset had seen.
    seen: BTreeMap<Origin, Stamp>,
    /// The last reset: a key tombstone, or a value of the string.
    reset: Stamp,
    /// Hides what was deleted or overwritten.
    deleted: Floor,
    /// The same without the yielding tombstones, and with the writes of other types.
    firm: Floor,
    /// Hides what may have expired.
    expired: Floor,
}

impl KeyHistory {
    /// Records the effect of an entry whose commands have the timestamps from `first` on.
    fn note(&mut self, head: &Head, first: Stamp) {
        self.deleted = self.deleted.max(head.floor);
        self.firm = self.firm.max(head.yielding().map_or(head.floor, |it| it.firm));
        if let Some(claim) = head.claim.filter(|claim| claim.ty != Type::String) {
            self.firm = self.firm.max(Floor::through(claim.stamp));
        }
        if let Some(expiry) = head.expiry {
            self.expired = self.expired.max(Floor::below(expiry_stamp(expiry.at.max(expiry.low))));
        }
        let written = head.string.register.as_ref().map_or(Stamp::ZERO, |it| it.stamp);
        let reset = written.max(head.floor.stamp);
        self.reset = self.reset.max(reset);
        let here = self.stored.iter().filter(|((cluster, _), _)| *cluster == first.cluster);
        for (&(_, origin), &last) in here.filter(|_| reset >= first) {
            let seen = self.seen.entry(origin).or_default();
            *seen = last.max(*seen);
        }
    }

    fn was_seen(&self, increment: &Increment) -> bool {
        self.seen.get(&increment.origin).is_some_and(|seen| increment.stamp <= *seen)
    }

    /// Whether it follows the last reset, and nothing else can hide its total. A delete by a fenced
    /// cluster comes too late to remove an expiry that has passed in the others.
    fn must_count(&self, increment: &Increment, is_unseen: &dyn Fn(Stamp) -> bool) -> bool {
        let is_removed = self.expired <= self.deleted && !is_unseen(self.deleted.stamp);
        let may_expire = !is_removed && self.expired.hides(increment.start);
        increment.stamp > self.reset && !self.firm.hides(increment.start) && !may_expire
    }
}

/// Every increment ever made, and the history of its key.
#[derive(Default)]
pub struct Added {
    sums: BTreeMap<(Name, Origin), (Stamp, i128)>,
    each: BTreeMap<Name, Vec<Increment>>,
    keys: BTreeMap<Bytes, KeyHistory>,
}

impl Added {
    /// Records the resets and integer increments in an effect of an entry that begins at `first`.
    pub fn note(&mut self, effect: &Effect, first: Stamp) {
        let (name, element): (Name, &Element) = match effect {
            Effect::Head { key, head, .. } => {
                self.keys.entry(key.clone()).or_default().note(head, first);
                ((key.clone(), Type::String, Bytes::new()), &head.string)
            }
            Effect::Element { key, ty, name, element, .. } => {
                ((key.clone(), *ty, name.clone()), element)
            }
        };
        for sum in element.sums.iter().filter(|sum| !Amount::is_float(sum.sum)) {
            let before = self.sums.insert((name.clone(), sum.slot), (sum.start, sum.sum));
            let went_on = before.filter(|(start, _)| *start == sum.start);
            let amount = sum.sum - went_on.map_or(0, |(_, sum)| sum);
            let increment =
                Increment { origin: sum.slot, start: sum.start, stamp: sum.stamp, amount };
            self.each.entry(name.clone()).or_default().push(increment);
        }
    }

    /// Records the totals of strings that an entry stores in a cluster, whoever wrote them.
    pub fn note_stored(&mut self, cluster: ClusterId, entry: &Entry) {
        for op in &entry.ops {
            if let RowOp::Put { key: row, value, .. } = op
                && row[0] == keys::HEAD
                && let RowKey::Head { key, .. } = keys::decode(row).expect(READABLE)
            {
                let history = self.keys.entry(key).or_default();
                for sum in decode_head(value).expect(READABLE).string.sums {
                    let last = history.stored.entry((cluster, sum.slot)).or_default();
                    *last = sum.stamp.max(*last);
                }
            }
        }
    }

    /// Whether the total of an increment has one that a fenced cluster made unseen.
    fn is_continued_unseen(
        &self,
        name: &Name,
        one: &Increment,
        is_unseen: &dyn Fn(Stamp) -> bool,
    ) -> bool {
        self.each[name].iter().any(|it| it.start == one.start && is_unseen(it.stamp))
    }

    /// The total of some of a counter's increments.
    fn total(&self, name: &Name, some: impl Fn(&Increment) -> bool) -> i128 {
        let each = self.each.get(name).into_iter().flatten();
        each.filter(|increment| some(increment)).map(|increment| increment.amount).sum()
    }
}

/// What increments add to the visible value of a counter; `None` if its base is no integer.
fn shown_increments(rows: &MemoryRows, (key, ty, name): &Name, ms: u64) -> Option<i128> {
    let slot = Slot::of(key);
    let head = rows.get(&keys::head(slot, key)).map(|row| decode_head(row).expect(READABLE));
    let Some(head) = head.filter(|head| head.ty() == Some(*ty)) else { return Some(0) };
    let floor = head.floor_at(ms);
    let element = match rows.get(&keys::element(slot, key, *ty, name)) {
        _ if *ty == Type::String => head.string,
        row => decode_element(row?).expect(READABLE),
    };
    let number = |it: &Element| it.value(floor).map_or(Some(0), |value| parse_integer(&value));
    let base = Element { sums: Vec::new(), ..element.clone() };
    Some(i128::from(number(&element)?) - i128::from(number(&base)?))
}

impl World {
    /// Checks that no increment counts again after a reset that had seen it, and that a string has
    /// those after its last reset. Skipped in histories with decrements, where no bound holds.
    pub fn check_counters(&self) -> Step {
        if self.profile.mixes.iter().any(|mix| mix.down) {
            return Ok(());
        }
        let added = &self.oracle.added;
        for name in added.each.keys() {
            let Some(history) = added.keys.get(&name.0) else { continue };
            // Only a string's total can survive a tombstone, and only if it goes on after it.
            let goes_on = |one: &Increment| {
                let is_later =
                    |it: &Increment| it.start == one.start && !history.deleted.hides(it.stamp);
                name.1 == Type::String && added.total(name, is_later) > 0
            };
            let most = added.total(name, |it| !history.deleted.hides(it.stamp) || goes_on(it));
            if let Some(shown) =
                shown_increments(self.oracle.rows(), name, 0).filter(|it| *it > most)
            {
                let what = format!("{name:?} counts {shown}, only {most} outlive its tombstone");
                return Err(Broken { invariant: "counter_back", what });
            }
            if name.1 == Type::String {
                self.check_string(name, history)?;
            }
        }
        Ok(())
    }

    fn check_string(&self, name: &Name, history: &KeyHistory) -> Step {
        let (added, slot) = (&self.oracle.added, Slot::of(&name.0));
        let is_unseen = |stamp| self.mesh.may_outlive_deletes(slot, stamp);
        let most = added.total(name, |it| !history.was_seen(it) || is_unseen(it.start));
        let least = added.total(name, |it| {
            history.must_count(it, &is_unseen) && !added.is_continued_unseen(name, it, &is_unseen)
        });
        for (place, groups) in self.clusters.iter().enumerate() {
            let rows = &groups[self.group_of(place, slot)].state.rows;
            let (invariant, shown) = match shown_increments(rows, name, self.now_ms) {
                Some(shown) if shown > most => ("counter_back", shown),
                Some(shown) if shown < least => ("counter_lost", shown),
                _ => continue,
            };
            let what = format!("cluster {place} counts {shown} of {name:?}, not {least} to {most}");
            return Err(Broken { invariant, what });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::SETTLE_ROUNDS;
    use super::*;

    #[test]
    fn a_lost_increment_and_one_that_comes_back_are_found() {
        for (line, invariant) in [("INCRBY a 2", "counter_lost"), ("GETSET a 0", "counter_back")] {
            let mut world = World::new(6, false);
            let homes = [0, 1].map(|place| (place, world.group_of(place, Slot::of(b"a"))));
            world.profile.mixes.iter_mut().for_each(|mix| mix.down = false);
            world.end_faults();
            let [earlier, _] = [(homes[0], "INCRBY a 1"), (homes[1], line)].map(|(at, line)| {
                world.command(at, "a", line).unwrap();
                world.settle(SETTLE_ROUNDS).unwrap();
                world.check_counters().unwrap();
                world.clusters[0][homes[0].1].state.rows.clone()
            });
            world.clusters[0][homes[0].1].state.rows = earlier;
            assert_eq!(world.check_counters().unwrap_err().invariant, invariant);
        }
    }
}

//! Checks that what an entry writes to a key is what the reference rules prescribe.
//!
//! The match must be exact, with these exceptions, which exist because a cluster may have
//! garbage-collected state that the checker still has:
//! * A register need not absorb counter totals that no longer counted and were already collected
//!   where it was written, nor totals of which a register known there has already absorbed more. It
//!   may repeat the latter. A cluster that lacks that other register, or the key tombstone under
//!   which the totals were collected, shows them on top of this register until that arrives too.
//! * The key tombstone implied by a losing type register is optional: every cluster derives it from
//!   the type registers.
//! * `low` may be higher than the rule prescribes, provided that it hides nothing visible. It may
//!   be missing if everything it would hide is below the key tombstone: an expiry is collected once
//!   every cluster has everything that it hides.
//! * The `low` of a field's expiry may be any that shows the same, and an expiry that the key's
//!   tombstone or expiry has voided need not be removed.
//! * A write need not mark a yielding tombstone that its row no longer holds.
//! * An increment that creates a field may repeat a collected expiry register, or lose to it.
//! * With a yielding tombstone, an entry may repeat the firm one and any absorbed totals.
//! * A field's kept expiry need not be cancelled once it is hidden or has passed. A cancellation
//!   may be repeated with the expiry register.

use super::field_expiry::FieldExpiry;
use super::plain::{Counter, Element, Key, KeyTombstone, Kind, ONLY, Stamp, Text};
use super::yielding::Yielding;
use std::collections::{BTreeMap, BTreeSet};

/// What an entry writes to a key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Written {
    pub delta: Key,
    /// The counters whose totals the written elements still hold.
    pub holds: BTreeMap<(Kind, Text), BTreeSet<Counter>>,
    /// The time of a field's expiry that the row marks as passed, or 0.
    pub expired_ms: u64,
    /// The key's row holds no yielding tombstone.
    pub lacks_yielding: bool,
}

impl Written {
    /// Whether the entry gives the key `before` the yielding tombstone that `rules` has.
    pub fn has_right_yielding(&self, before: &Key, rules: &Key) -> bool {
        let (found, rule) =
            (before.with(&self.delta).counting_yielding(), rules.counting_yielding());
        let unmarked = rule.map(|rule| Yielding { created: None, ..rule });
        found == rule || (self.lacks_yielding && found == unmarked)
    }
}

/// The expected and the actual writes of one command to one key.
pub struct Case<'a> {
    /// The key before the command.
    pub before: &'a Key,
    /// The delta that the rules prescribe.
    pub rules: &'a Key,
    /// The delta in the entry.
    pub entry: &'a Written,
    /// The group's clock, in milliseconds.
    pub now: u64,
}

impl Case<'_> {
    /// Describes the first mismatch, if there is one.
    pub fn wrong(&self) -> Option<String> {
        let (rules, entry) = (self.rules, &self.entry.delta);
        if rules.claim != entry.claim {
            return Some(format!("type register {:?}, not {:?}", entry.claim, rules.claim));
        }
        let known = self.before.with(rules);
        if !self.entry.has_right_yielding(self.before, &known) {
            return Some(format!("{:?}, not {:?}", entry.yielding, rules.yielding));
        }
        if rules.kept != entry.kept {
            return Some(format!("kept expiry {:?}, not {:?}", entry.kept, rules.kept));
        }
        let derived = rules.floor == KeyTombstone::default() && entry.floor <= known.floor;
        if rules.floor != entry.floor && !derived {
            return Some(format!("key tombstone {:?}, not {:?}", entry.floor, rules.floor));
        }
        let names: BTreeSet<_> = rules.elements.keys().chain(entry.elements.keys()).collect();
        let none = Element::default();
        let elements = names.into_iter().find_map(|name| {
            let of = |key: &'_ Key| key.elements.get(name).cloned();
            let (rules, entry) = (of(rules), of(entry));
            let wrong = self.element(
                name,
                rules.as_ref().unwrap_or(&none),
                entry.as_ref().unwrap_or(&none),
            );
            wrong.map(|wrong| format!("{}: {wrong}", String::from_utf8_lossy(&name.1)))
        });
        self.expiry().or(elements)
    }

    fn expiry(&self) -> Option<String> {
        let (rules, entry) = (self.rules.expiry, self.entry.delta.expiry);
        let wrong = || Some(format!("expiry {entry:?}, not {rules:?}"));
        let (Some(rule), Some(delta)) = (rules, entry) else {
            return if rules == entry { None } else { wrong() };
        };
        let same = (rule.stamp, rule.kind, rule.end) == (delta.stamp, delta.kind, delta.end);
        let known = self.before.with(self.rules);
        let needless = delta.low == 0 && !known.expiry_hides_any(rule.kind, rule.low);
        if !same || (delta.low < rule.low && !needless) {
            return wrong();
        }
        let seen = known.lowest_seen(self.now);
        let hides = |stamp| delta.low > rule.low && stamp < Stamp::before_ms(delta.low);
        let hidden = seen.filter(|stamp| hides(*stamp))?;
        Some(format!("low {} hides {hidden:?}, the rule says {}", delta.low, rule.low))
    }

    fn has_right_expiry(&self, name: &(Kind, Text), rules: &Element, entry: &Element) -> bool {
        let old = self.before.elements.get(name).and_then(|element| element.expiry);
        let written = entry.expiry.filter(|it| it.created.is_none() || Some(*it) > old);
        let repeats = |it: FieldExpiry| {
            let is_same = |old: FieldExpiry| (old.stamp, old.end) == (it.stamp, it.end);
            it.created.is_some() && old.is_some_and(is_same)
        };
        let Some(rule) = rules.expiry else { return written.is_none_or(repeats) };
        let known = self.before.with(self.rules);
        let Some(written) = written else {
            let old = self.before.elements.get(name);
            let old = old.and_then(|element| element.operative_expiry(known.floor_at(self.now)));
            return rule.end == 0 && old.is_none_or(|old| old.end <= self.now);
        };
        rule == FieldExpiry { low: rule.low, ..written }
            && known.seen(self.now) == self.before.with(&self.entry.delta).seen(self.now)
    }

    fn has_right_kept(&self, name: &(Kind, Text), rules: &Element, entry: &Element) -> bool {
        let floor = self.before.with(self.rules).floor_at(self.now);
        rules.kept.keys().chain(entry.kept.keys()).all(|cluster| {
            let old = self.before.elements.get(name).and_then(|it| it.kept.get(cluster));
            let (rule, written) = (rules.kept.get(cluster), entry.kept.get(cluster));
            let is_spent = old.is_some_and(|old| floor.hides(old.stamp) || old.end <= self.now);
            let need_not_cancel = rules.expiry.is_some() && (is_spent || entry.expiry.is_none());
            let repeats =
                entry.expiry.is_some() && written.is_some_and(|it| it.end == 0) && written == old;
            rule == written || (written.is_none() && need_not_cancel) || repeats
        })
    }

    fn element(&self, name: &(Kind, Text), rules: &Element, entry: &Element) -> Option<String> {
        if rules.register != entry.register {
            return Some(format!("{:?}, not {:?}", entry.register, rules.register));
        }
        if !self.has_right_expiry(name, rules, entry) {
            return Some(format!("{:?}, not {:?}", entry.expiry, rules.expiry));
        }
        if !self.has_right_kept(name, rules, entry) {
            return Some(format!("{:?}, not {:?}", entry.kept, rules.kept));
        }
        if rules.sums != entry.sums {
            return Some(format!("{:?}, not {:?}", entry.sums, rules.sums));
        }
        let before = self.before.elements.get(name);
        let known = |who: &Counter| before.and_then(|element| element.resets.get(who));
        let may_repeat =
            self.entry.delta.yielding.is_some() && (name.0, &name.1[..]) == (Kind::Text, ONLY);
        let mut resets = entry.resets.clone();
        resets.retain(|who, reset| !may_repeat || known(who).is_none_or(|old| old.loses_to(reset)));
        let more = resets.iter().find(|(who, reset)| {
            let rule = rules.resets.get(who);
            let again = known(who) == Some(*reset) && rule.is_none_or(|rule| rule.loses_to(reset));
            rule != Some(*reset) && !again
        });
        if let Some((who, reset)) = more {
            return Some(format!(
                "absorbs counter totals {reset:?}, not {:?}",
                rules.resets.get(who)
            ));
        }
        let mut missed = rules.resets.iter().filter(|(who, rule)| {
            let taken = known(who).is_some_and(|before| rule.loses_to(before));
            let here = self.holds(name, **who) || self.counts(name, **who);
            !resets.contains_key(who) && here && !taken
        });
        missed.next().map(|(_, rule)| format!("does not absorb counter total {rule:?}"))
    }

    fn holds(&self, name: &(Kind, Text), who: Counter) -> bool {
        self.entry.holds.get(name).is_some_and(|holds| holds.contains(&who))
    }

    /// Whether a counter total contributed to the value before the command, and is not hidden by
    /// the command's own firm tombstone.
    fn counts(&self, name: &(Kind, Text), who: Counter) -> bool {
        let mut floored = self.before.clone();
        floored.floor = floored.floor.max(self.rules.floor);
        let floor = floored.floor_at(self.now);
        let hiding = floored.hiding(name.0, floor);
        self.before
            .elements
            .get(name)
            .is_some_and(|element| element.at(floor, self.now).adds(who, hiding).is_some())
    }
}

//! Weighs nodes by the sizes or loads of their groups, and judges whether a move evens them out.
//!
//! A group weighs its measured value, but at least a floor. Groups at the floor are *light*, and
//! among light groups weighing is the same as counting.
//!
//! A move must lower the sum of the squared node weights even if every measurement is wrong by its
//! tolerance. Noise within that tolerance therefore never leads back to an earlier placement, and
//! this needs no memory of earlier moves.

use std::collections::BTreeMap;

/// Larger values are capped, so that no sum over a cluster's groups overflows.
pub(super) const VALUE_MAX: u64 = 1 << 46;

/// A group's size or load. The default is that of an empty or unmeasured group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Measure {
    value: u64,
    swing: u64,
}

impl Measure {
    /// A value that varies within a range of the width `swing`. That counts up to half the value,
    /// so that an empty node gets groups however much they vary.
    pub fn new(value: u64, swing: u64) -> Measure {
        let value = value.min(VALUE_MAX);
        Measure { value, swing: swing.min(value / 2) }
    }

    /// Bytes, or commands per second.
    pub fn value(self) -> u64 {
        self.value
    }
}

/// The sums over one node's groups.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Total {
    pub value: i64,
    pub weight: i64,
    tolerance: i64,
    light_groups: i64,
}

/// The weights of all nodes.
#[derive(Debug, Clone)]
pub(super) struct Weights<'a> {
    floor: u64,
    tolerance_per_mille: i64,
    /// Hysteresis: until balancing is under way, the tolerances count twice.
    pub under_way: bool,
    nodes: BTreeMap<&'a str, Total>,
}

impl<'a> Weights<'a> {
    pub fn new(floor: u64, tolerance_per_mille: i64, under_way: bool) -> Weights<'a> {
        Weights { floor, tolerance_per_mille, under_way, nodes: BTreeMap::new() }
    }

    pub fn is_light(&self, group: Measure) -> bool {
        group.value <= self.floor
    }

    pub fn weight(&self, group: Measure) -> i64 {
        group.value.max(self.floor) as i64
    }

    pub fn total(&self, node: &str) -> Total {
        self.nodes.get(node).copied().unwrap_or_default()
    }

    /// Adds a group to a node (`by` is 1), or removes it (-1).
    pub fn count(&mut self, node: &'a str, group: Measure, by: i64) {
        let (weight, is_light) = (self.weight(group), self.is_light(group));
        // Far below the floor, noise does not change the weight.
        let tolerance = match group.value > self.floor / 2 {
            true => weight * self.tolerance_per_mille / 1000 + (group.swing / 2) as i64,
            false => 0,
        };
        let total = self.nodes.entry(node).or_default();
        let add = |sum: &mut i64, part: i64| *sum = (*sum + by * part).max(0);
        add(&mut total.value, group.value as i64);
        add(&mut total.weight, weight);
        add(&mut total.tolerance, tolerance);
        add(&mut total.light_groups, i64::from(is_light));
    }

    /// Orders the nodes that could take a group, the best first.
    pub fn rank(&self, node: &str, is_light: bool) -> (i64, i64) {
        let total = self.total(node);
        (if is_light { total.light_groups } else { 0 }, total.weight)
    }

    /// How much heavier `from` is than `to`, and how much of that may be noise.
    pub fn gap(&self, from: &str, to: &str) -> (i64, i64) {
        let (from, to) = (self.total(from), self.total(to));
        let factor = if self.under_way { 1 } else { 2 };
        (from.weight - to.weight, factor * (from.tolerance + to.tolerance))
    }

    /// Whether moving a group evens out two nodes, and a key that ranks the move among others.
    ///
    /// A light group must also even out the numbers of light groups, or all of them would gather
    /// on the lightest node. Light groups go first, while the difference still lets them move.
    pub fn judge(&self, group: Measure, from: &str, to: &str) -> (bool, (bool, i128)) {
        let (weight, (gap, noise)) = (self.weight(group), self.gap(from, to));
        let helps = gap - weight > noise;
        if self.is_light(group) {
            let more = self.total(from).light_groups - self.total(to).light_groups;
            return (helps && more >= 2, (true, i128::from(more)));
        }
        (helps, (false, gain(weight, gap)))
    }
}

/// Half of what the sum of squares falls by when `weight` crosses a difference of `gap`.
pub(super) fn gain(weight: i64, gap: i64) -> i128 {
    i128::from(weight) * i128::from(gap - weight)
}

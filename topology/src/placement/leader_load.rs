//! Balances leaders by the commands that their groups serve.
//!
//! A group weighs its commands per second on all replicas, as a moving average over 30 s. A
//! transaction or script counts as one command, and so does each write from a linked cluster. The
//! margin is 20 % of the two nodes' mean weight to start, and 10 % to continue. PD moves no leader
//! for its load while a preferred leader's node is down or has run for less than 90 s.

use super::weights::{Measure, Weights};
use super::{GroupLeader, Host, spread_leaders};
use crate::ids::GroupId;
use std::collections::{BTreeMap, BTreeSet};

/// Groups with at most this many commands per second weigh the same.
const LOAD_FLOOR: u64 = 1_000;
/// The error of a load that never causes a transfer.
const LOAD_TOLERANCE_PER_MILLE: i64 = 50;

/// As [`spread_leaders`], but by the commands per second in `loads` if any group is busy. Then it
/// stops evening out at `transfers_max` changes, and starts only at a larger difference than it
/// continues at once it is `under_way`.
pub fn balance_leaders(
    hosts: &[Host],
    groups: &[GroupLeader],
    loads: &BTreeMap<GroupId, u64>,
    transfers_max: usize,
    under_way: bool,
) -> BTreeMap<GroupId, String> {
    let mut weights = Weights::new(LOAD_FLOOR, LOAD_TOLERANCE_PER_MILLE, under_way);
    let load = |id: GroupId| Measure::new(loads.get(&id).copied().unwrap_or(0), 0);
    if groups.iter().all(|group| weights.is_light(load(group.group))) {
        return spread_leaders(hosts, groups);
    }
    let alive: BTreeSet<&str> =
        hosts.iter().filter(|host| host.alive).map(|host| host.name.as_str()).collect();
    let mut voters: BTreeMap<GroupId, Vec<&str>> = BTreeMap::new();
    let mut leaders: BTreeMap<GroupId, &str> = BTreeMap::new();
    let mut unled = BTreeSet::new();
    for group in groups {
        let nodes = group.voters.iter().map(String::as_str);
        let nodes: Vec<&str> = nodes.filter(|node| alive.contains(node)).collect();
        if let Some(node) = group.preferred.as_deref().filter(|node| nodes.contains(node)) {
            weights.count(node, load(group.group), 1);
            leaders.insert(group.group, node);
        } else {
            unled.insert(group.group);
        }
        voters.insert(group.group, nodes);
    }
    for &id in &unled {
        let (nodes, is_light) = (voters[&id].iter().copied(), weights.is_light(load(id)));
        if let Some(node) = nodes.min_by_key(|&node| (weights.rank(node, is_light), node)) {
            weights.count(node, load(id), 1);
            leaders.insert(id, node);
        }
    }
    for _ in unled.len()..transfers_max {
        let mut best = None;
        for (&id, &from) in &leaders {
            for &to in &voters[&id] {
                let (helps, gain) = weights.judge(load(id), from, to);
                best = best.max(helps.then_some((gain, id, from, to)));
            }
        }
        let Some((_, id, from, to)) = best else { break };
        weights.count(from, load(id), -1);
        weights.count(to, load(id), 1);
        weights.under_way = true;
        leaders.insert(id, to);
    }
    leaders.into_iter().map(|(group, node)| (group, node.to_owned())).collect()
}

//! Chooses the next step of a split in all clusters. The step follows from their present state
//! alone, so a repeated command continues after an interruption or a takeover.

use flotilla_procedures::clusters::{Snapshot, link_fault};
use flotilla_topology::api::{HomeState, Status};
use flotilla_topology::database::{DEFAULT_NAMESPACE, database_number};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::policy::SplitPhase;
use std::collections::{BTreeMap, BTreeSet};

/// The namespace in one cluster.
#[derive(Debug, Clone, Default)]
pub struct RegionCopy {
    pub partitions: u32,
    is_synced: bool,
    /// It is synced and colocated, so it cannot be linked with a partitioned copy.
    is_colocated: bool,
    /// It keeps the old groups of a split, which a new group may still need.
    pub has_old_groups: bool,
    /// Where its PD has recorded that the home returns.
    pub returns_to: Option<ClusterId>,
}

/// The namespace in all clusters.
#[derive(Debug, Clone, Default)]
pub struct Copies {
    pub by_cluster: BTreeMap<ClusterId, RegionCopy>,
    pub home: Option<ClusterId>,
    /// The home does not accept writes yet.
    is_moving: bool,
    /// The namespaces that fail over with this one, and then this one. A switchover in this order
    /// is incomplete until this one has moved.
    pub set: Vec<String>,
    /// The databases that share the home of `default`, and do not move with it.
    pub left_behind: Vec<String>,
    /// The namespaces of the set have different homes.
    pub is_scattered: bool,
    /// Why the copies do not protect each other now.
    fault: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    Wait(String),
    EndColocation(ClusterId),
    /// Stores in a cluster where the home returns, or clears that.
    Record(ClusterId, Option<ClusterId>),
    Split(ClusterId),
    /// Checks that the new groups of an earlier run serve.
    Confirm(ClusterId),
    SwitchTo(ClusterId),
    Done,
}

impl Copies {
    /// `with_databases` adds all databases that have a home to the set.
    pub fn of(all: &Snapshot, name: &str, with_databases: bool) -> Copies {
        let copy_in = |status: &Status| {
            let info = status.map.namespace_named(name)?;
            let phase = status.map.split_of(info.id).map(|(_, split)| split.phase);
            let copy = RegionCopy {
                partitions: info.spec.partitions,
                is_synced: info.spec.synced,
                is_colocated: info.spec.synced && info.options.colocated,
                has_old_groups: phase == Some(SplitPhase::Swapped),
                returns_to: status.facts.split_homes.get(name).copied(),
            };
            Some((status.map.cluster, copy))
        };
        let home_of = |name: &str| all.home(name).map(|it| it.home.cluster);
        let home = home_of(name);
        let at_home = home.and_then(|id| all.statuses.get(&id));
        let mut set = at_home.map_or_else(|| vec![name.to_owned()], |status| set_of(status, name));
        let homes = at_home.into_iter().flat_map(|status| status.homes()).map(|it| &it.namespace);
        let databases = homes.filter(|it| database_number(it).is_some() && !set.contains(it));
        let mut left_behind = Vec::from_iter(databases.cloned());
        if with_databases {
            set.splice(..0, left_behind.drain(..));
        }
        left_behind.retain(|it| name == DEFAULT_NAMESPACE && home_of(it) == home);
        let state = at_home.and_then(|status| status.home(name)).map(|it| it.state);
        Copies {
            by_cluster: all.statuses.values().filter_map(copy_in).collect(),
            home,
            is_moving: state != Some(HomeState::Open),
            is_scattered: set.iter().any(|it| home_of(it) != home),
            set,
            left_behind,
            fault: fault(all, name),
        }
    }

    /// The home from before the first run, once that has recorded it.
    pub fn first_home(&self) -> Option<ClusterId> {
        let recorded = self.by_cluster.values().filter_map(|it| it.returns_to);
        recorded.filter(|id| self.by_cluster.contains_key(id)).min()
    }

    pub fn find(&self, test: impl Fn(ClusterId, &RegionCopy) -> bool) -> Option<ClusterId> {
        self.by_cluster.iter().find(|(id, copy)| test(**id, copy)).map(|(id, _)| *id)
    }

    /// The unsplit clusters in which a run may have ended colocation. Nothing records if it has.
    pub fn without_colocation(&self) -> Vec<ClusterId> {
        let is_off = |it: &RegionCopy| it.is_synced && it.partitions == 1 && !it.is_colocated;
        self.by_cluster.iter().filter(|(_, it)| is_off(it)).map(|(id, _)| *id).collect()
    }

    /// `serving` has the clusters whose new groups this run has seen at work.
    pub fn next_step(&self, partitions: u32, serving: &BTreeSet<ClusterId>) -> Step {
        let is_split = |copy: &RegionCopy| copy.partitions == partitions;
        if let Some(id) =
            self.find(|id, it| is_split(it) && it.has_old_groups && !serving.contains(&id))
        {
            return Step::Confirm(id);
        }
        if let Some(fault) = &self.fault {
            return Step::Wait(fault.clone());
        }
        if let Some(home) = self.home.filter(|_| self.is_moving) {
            return Step::SwitchTo(home);
        }
        let first_home = self.first_home().or(self.home);
        let Some(unsplit) = self.find(|_, it| !is_split(it)) else {
            return match (first_home, self.find(|_, it| it.returns_to.is_some())) {
                (Some(id), _) if first_home != self.home => Step::SwitchTo(id),
                (_, Some(id)) => Step::Record(id, None),
                _ => Step::Done,
            };
        };
        if let Some(id) = self.find(|_, it| it.returns_to != first_home) {
            Step::Record(id, first_home)
        } else if let Some(id) = self.find(|_, it| it.is_colocated) {
            Step::EndColocation(id)
        } else if let Some(id) = self.find(|id, it| !is_split(it) && Some(id) != self.home) {
            Step::Split(id)
        } else {
            let standby = first_home.filter(|id| *id != unsplit);
            let standby = standby.or(self.find(|id, _| id != unsplit));
            standby.map_or(Step::Split(unsplit), Step::SwitchTo)
        }
    }
}

fn set_of(home: &Status, name: &str) -> Vec<String> {
    let policies = &home.facts.failover;
    let set = policies.get(name).and_then(|it| it.set.as_ref());
    let members = policies.iter().filter(|(_, it)| set.is_some() && it.set.as_ref() == set);
    let others = members.map(|(other, _)| other.as_str()).filter(|other| *other != name);
    others.chain([name]).map(str::to_owned).collect()
}

fn fault(all: &Snapshot, name: &str) -> Option<String> {
    let syncs = |it: &&Status| it.map.namespace_named(name).is_some_and(|it| it.spec.synced);
    all.statuses.values().filter(syncs).find_map(|from| {
        from.map.peers.iter().find_map(|to| {
            if !to.counts() {
                return Some(format!(
                    "`{}` has fenced `{}`, and `flotilla status` says how it returns",
                    from.map.name, to.name
                ));
            }
            all.statuses.get(&to.id).filter(syncs)?;
            link_fault(from, to.id, name)
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const EAST: ClusterId = ClusterId(1);
    const WEST: ClusterId = ClusterId(2);

    fn regions(home: Option<ClusterId>) -> Copies {
        let copy = RegionCopy { partitions: 1, is_colocated: true, ..RegionCopy::default() };
        Copies {
            by_cluster: [(EAST, copy.clone()), (WEST, copy)].into(),
            home,
            ..Copies::default()
        }
    }

    /// Takes up to so many steps, and returns the splits and switchovers among them.
    fn run(all: &mut Copies, steps: usize) -> Vec<Step> {
        let mut taken = Vec::new();
        for _ in 0..steps {
            let step = all.next_step(4, &BTreeSet::new());
            let copies = &mut all.by_cluster;
            match step {
                Step::Record(id, to) => copies.get_mut(&id).unwrap().returns_to = to,
                Step::EndColocation(id) => copies.get_mut(&id).unwrap().is_colocated = false,
                Step::Split(id) => {
                    assert!(all.home != Some(id) && copies.values().all(|it| !it.is_colocated));
                    copies.get_mut(&id).unwrap().partitions = 4;
                    taken.push(step);
                }
                Step::SwitchTo(id) => {
                    all.home = Some(id);
                    taken.push(step);
                }
                _ => break,
            }
        }
        taken
    }

    #[test]
    fn standbys_split_first_and_the_home_returns() {
        use Step::{Split, SwitchTo};
        assert_eq!(run(&mut regions(None), 20), [Split(EAST), Split(WEST)]);
        let expected = [Split(WEST), SwitchTo(WEST), Split(EAST), SwitchTo(EAST)];
        assert_eq!(run(&mut regions(Some(EAST)), 20), expected);
    }

    #[test]
    fn the_split_ends_in_the_same_state_after_a_takeover_at_any_step() {
        for steps in 1..10 {
            let mut all = regions(Some(EAST));
            run(&mut all, steps);
            all.home = all.find(|id, _| Some(id) != all.home);
            run(&mut all, 20);
            assert_eq!(all.next_step(4, &BTreeSet::new()), Step::Done);
            assert_eq!((all.home, all.first_home()), (Some(EAST), None), "after {steps} steps");
        }
    }

    #[test]
    fn only_a_synced_copy_with_one_partition_can_have_lost_its_colocation() {
        for (is_synced, partitions, is_colocated, expected) in [
            (true, 1, false, vec![WEST]),
            (true, 1, true, vec![]),
            (true, 4, false, vec![]),
            (false, 1, false, vec![]),
        ] {
            let mut all = regions(None);
            let copy = RegionCopy { is_synced, partitions, is_colocated, ..RegionCopy::default() };
            all.by_cluster.insert(WEST, copy);
            assert_eq!(all.without_colocation(), expected);
        }
    }

    #[test]
    fn a_fault_delays_everything_but_the_check_of_new_groups() {
        let mut all = Copies { fault: Some("down".into()), ..regions(None) };
        let swapped = RegionCopy { partitions: 4, has_old_groups: true, ..RegionCopy::default() };
        all.by_cluster.insert(WEST, swapped);
        assert_eq!(all.next_step(4, &BTreeSet::new()), Step::Confirm(WEST));
        assert_eq!(all.next_step(4, &[WEST].into()), Step::Wait("down".into()));
    }
}

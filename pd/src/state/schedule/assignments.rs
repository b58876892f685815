//! Assigns groups to syncers. Every group of a synced namespace has one assignment (`Tenure`), with
//! its own Raft learner id.
//!
//! Invariants:
//! * An assignment ends permanently when its syncer registers again, renews it or is removed, or
//!   when the group is reassigned because its syncer is down, has too many groups or does not
//!   follow it (`stuck`). The learner id is never reused.
//! * A learner appears in the map only after its syncer has reported that it is running.
//! * At most [`TENURES_PER_STEP`] assignments begin per step, so a step fits one transaction.
//!   The swap of a split assigns all children, because it rewrites their records anyway.
//!
//! A new or restarted syncer gets groups from a live one only after 5 s, so that a flapping syncer
//! moves none.

use crate::state::durable::{CHANGES_MAX, Durable, GroupRecord, Tenure};
use crate::state::{Assigned, Done, Refusal, State, refuse};
use flotilla_topology::api::Assignment;
use flotilla_topology::ids::{GroupId, NamespaceId, ReplicaId};
use std::collections::{BTreeMap, BTreeSet};

/// New assignments per step. Each may be in a different record; members and counters need a few
/// more.
const TENURES_PER_STEP: usize = 64;
const _: () = assert!(TENURES_PER_STEP + 8 <= CHANGES_MAX);

/// The groups of each live syncer.
type Held = BTreeMap<String, Vec<GroupId>>;

/// A group's assignment, unless it has ended.
pub(in crate::state) fn valid<'a>(durable: &Durable, group: &'a GroupRecord) -> Option<&'a Tenure> {
    let tenure = group.tenure.as_ref()?;
    let syncer = durable.syncers.get(&tenure.syncer)?;
    (syncer.life == tenure.life).then_some(tenure)
}

impl State {
    /// See [`valid`].
    pub(in crate::state) fn tenure<'a>(&self, group: &'a GroupRecord) -> Option<&'a Tenure> {
        valid(&self.durable, group)
    }

    /// Whether a group needs a syncer at all.
    pub(in crate::state) fn is_synced(&self, group: &GroupRecord) -> bool {
        self.durable.namespaces.get(&group.namespace).is_some_and(|ns| ns.info.spec.synced)
    }

    pub(in crate::state) fn learner_ready(
        &mut self,
        name: &str,
        group: GroupId,
        learner: ReplicaId,
    ) -> Result<Done, Refusal> {
        let Some(record) = self.durable.groups.get(&group) else {
            refuse!("group {group} does not exist any more: drop its learner");
        };
        match self.tenure(record) {
            Some(tenure) if tenure.syncer == name && tenure.learner == learner => {
                if !tenure.ready {
                    let groups = &mut self.durable_mut().groups;
                    let tenure = groups.get_mut(&group).and_then(|g| g.tenure.as_mut());
                    tenure.expect("it was found just above").ready = true;
                }
                Ok(Done::Plain)
            }
            _ => refuse!(
                "assignment {learner} of `{name}` to group {group} has ended: drop that learner \
                 and use the current assignments"
            ),
        }
    }

    /// Gives a group a new assignment to the same syncer. Does nothing if the assignment of
    /// `learner` has already ended: the first response was lost, or the group has moved.
    pub(in crate::state) fn renew_tenure(
        &mut self,
        name: &str,
        group: GroupId,
        learner: ReplicaId,
    ) -> Result<Done, Refusal> {
        if !self.durable.syncers.contains_key(name) {
            refuse!("syncer `{name}` is not registered: register first");
        }
        let Some(record) = self.durable.groups.get(&group) else {
            refuse!("group {group} does not exist any more: drop its learner");
        };
        if learner.0 >= self.durable.counters.replica {
            refuse!("assignment {learner} was never allocated: use the current assignments");
        }
        let holds = |tenure: &Tenure| tenure.syncer == name && tenure.learner == learner;
        if self.is_synced(record) && self.tenure(record).is_some_and(holds) {
            self.begin_tenure(group, name);
        }
        Ok(Done::Plain)
    }

    /// Assigns the groups that no live syncer follows, and balances groups among the live syncers.
    pub(in crate::state) fn tend_tenures(&mut self) {
        if self.live.shown.syncers.is_empty() {
            return;
        }
        let stuck = self.stuck();
        let (held, mut orphans) = self.held_and_orphans(&stuck);
        orphans.truncate(TENURES_PER_STEP);
        if orphans.is_empty() {
            self.even_out(held);
        } else {
            self.assign_orphans(held, orphans);
        }
    }

    /// Assigns the groups that a swap has given to `target`. Any delay would be replication lag.
    pub(in crate::state) fn assign_children(&mut self, target: NamespaceId) {
        let (held, mut orphans) = self.held_and_orphans(&BTreeSet::new());
        orphans.retain(|id| self.durable.groups[id].namespace == target);
        self.assign_orphans(held, orphans);
    }

    /// The synced groups that stay with a live syncer, and those that need one.
    fn held_and_orphans(&self, stuck: &BTreeSet<GroupId>) -> (Held, Vec<GroupId>) {
        let mut held: Held =
            self.live.shown.syncers.iter().map(|name| (name.clone(), Vec::new())).collect();
        let mut orphans = Vec::new();
        for group in self.durable.groups.values().filter(|group| self.is_synced(group)) {
            let tenure = self.tenure(group).filter(|_| !stuck.contains(&group.id));
            let holder = tenure.and_then(|tenure| held.get_mut(&tenure.syncer));
            holder.unwrap_or(&mut orphans).push(group.id);
        }
        (held, orphans)
    }

    fn assign_orphans(&mut self, mut held: Held, orphans: Vec<GroupId>) {
        for group in orphans {
            let last = |name: &String| self.live.is_barred(name);
            let least = held.iter().min_by_key(|(name, groups)| (last(name), groups.len()));
            let Some(syncer) = least.map(|(name, _)| name.clone()) else { return };
            self.begin_tenure(group, &syncer);
            held.entry(syncer).or_default().push(group);
        }
    }

    fn even_out(&mut self, mut held: Held) {
        held.retain(|name, _| self.live.is_steady(name));
        for _ in 0..TENURES_PER_STEP {
            let most = held.iter().max_by_key(|(_, groups)| groups.len());
            let least = held.iter().min_by_key(|(_, groups)| groups.len());
            let (Some((most, from)), Some((least, to))) = (most, least) else { return };
            if from.len() < to.len() + 2 {
                return;
            }
            let (most, least) = (most.clone(), least.clone());
            let group = held.get_mut(&most).and_then(Vec::pop).expect("it holds two at least");
            self.begin_tenure(group, &least);
            held.entry(least).or_default().push(group);
        }
    }

    fn begin_tenure(&mut self, group: GroupId, syncer: &str) {
        let durable = self.durable_mut();
        let life = durable.syncers.get(syncer).map_or(0, |record| record.life);
        let learner = ReplicaId(durable.counters.replica);
        let record = durable.groups.get_mut(&group).expect("only groups of the map are assigned");
        durable.counters.replica += 1;
        record.tenures += 1;
        record.tenure = Some(Tenure { syncer: syncer.to_owned(), life, learner, ready: false });
    }

    /// The assignments of each syncer. A list that has changed gets `version`.
    pub(in crate::state) fn assignments(&self, version: u64) -> BTreeMap<String, Assigned> {
        let mut all: BTreeMap<String, Assigned> =
            self.durable.syncers.keys().map(|name| (name.clone(), Assigned::default())).collect();
        for group in self.durable.groups.values().filter(|group| self.is_synced(group)) {
            let Some(tenure) = self.tenure(group) else { continue };
            let assigned = all.entry(tenure.syncer.clone()).or_default();
            assigned.groups.push(Assignment {
                group: group.id,
                learner: tenure.learner,
                epoch: group.tenures,
            });
        }
        for (name, assigned) in &mut all {
            let present = self.assigned.get(name).filter(|known| known.groups == assigned.groups);
            assigned.version = present.map_or(version, |known| known.version);
        }
        all
    }
}

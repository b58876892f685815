//! Detects syncers that reach PD but not the nodes: they are alive, but replicate nothing for their
//! groups.
//!
//! If a group has a leader and its syncer has not followed its log for [`STUCK_MS`], the group is
//! reassigned to a syncer that follows all of its own groups. The stuck syncer then takes over no
//! groups from others for [`BARRED_MS`]. Otherwise rebalancing would give the groups straight back;
//! and if the group itself is at fault, this limits how often it moves.
//!
//! The bar ends when the syncer restarts, and does not apply to the only syncer.

use crate::state::State;
use crate::state::problems::{Problems, count_groups};
use flotilla_topology::ids::GroupId;
use std::collections::{BTreeMap, BTreeSet};

/// A healthy syncer follows a group within seconds of its assignment.
pub const STUCK_MS: u64 = 20_000;

/// The wait after which the status reports a problem.
const REPORT_AFTER_MS: u64 = STUCK_MS / 2;

/// How long a stuck syncer takes over no groups from other syncers.
pub const BARRED_MS: u64 = 600_000;

/// How often groups are checked.
const LOOK_MS: u64 = 1_000;

/// Groups that have a leader, and that their syncers do not follow.
#[derive(Debug, Clone, Default)]
pub(in crate::state) struct Waits {
    looked_ms: u64,
    since: BTreeMap<GroupId, Wait>,
}

#[derive(Debug, Clone, Copy)]
struct Wait {
    /// The syncer's registration number.
    registration: u64,
    since_ms: u64,
}

impl State {
    /// The stuck groups to reassign now, provided that another syncer can take them. Bars their
    /// current syncers.
    pub(in crate::state) fn stuck(&mut self) -> BTreeSet<GroupId> {
        let now_ms = self.live.now_ms;
        if now_ms.saturating_sub(self.live.waits.looked_ms) < LOOK_MS {
            return BTreeSet::new();
        }
        let waiting = self.unfollowed();
        let waits = &mut self.live.waits;
        waits.looked_ms = now_ms;
        let since = |(group, registration): (GroupId, u64)| {
            let known = waits.since.get(&group).filter(|wait| wait.registration == registration);
            (group, known.copied().unwrap_or(Wait { registration, since_ms: now_ms }))
        };
        waits.since = waiting.into_iter().map(since).collect();
        let (groups, holders) = self.waiting_for(STUCK_MS);
        let syncers = &self.live.shown.syncers;
        if !syncers.iter().any(|name| !holders.contains_key(name) && self.live.is_steady(name)) {
            return BTreeSet::new();
        }
        for name in holders.keys() {
            if let Some(syncer) = self.live.syncers.get_mut(name) {
                syncer.barred_until_ms = now_ms + BARRED_MS;
            }
        }
        groups
    }

    /// Groups that have a leader but are not followed by their live syncer, each with that syncer's
    /// registration number.
    fn unfollowed(&self) -> BTreeMap<GroupId, u64> {
        if self.durable.present_peers().next().is_none() {
            return BTreeMap::new(); // they are followed for somebody
        }
        let unheard = self.unheard_groups();
        let mut waiting = BTreeMap::new();
        for group in self.durable.groups.values().filter(|group| self.is_synced(group)) {
            let Some(tenure) = self.tenure(group) else { continue };
            let follows = tenure.ready && !unheard.contains(&group.id);
            if !follows && self.live.shown.syncers.contains(&tenure.syncer) {
                waiting.insert(group.id, tenure.life);
            }
        }
        if !waiting.is_empty() {
            let led = self.led();
            // No syncer can follow a child of a split before it opens.
            waiting.retain(|group, _| led.contains(group) && !self.is_unfilled(*group));
        }
        waiting
    }

    /// The groups that have waited at least `ms`, as a set and by syncer.
    fn waiting_for(&self, ms: u64) -> (BTreeSet<GroupId>, BTreeMap<String, Vec<GroupId>>) {
        let long = |wait: &Wait| self.live.now_ms.saturating_sub(wait.since_ms) >= ms;
        let mut holders: BTreeMap<String, Vec<GroupId>> = BTreeMap::new();
        for (id, wait) in self.live.waits.since.iter().filter(|(_, wait)| long(wait)) {
            let tenure = self.durable.groups.get(id).and_then(|group| self.tenure(group));
            if let Some(tenure) = tenure.filter(|tenure| tenure.life == wait.registration) {
                holders.entry(tenure.syncer.clone()).or_default().push(*id);
            }
        }
        (holders.values().flatten().copied().collect(), holders)
    }

    /// A line for each syncer that has not started to follow its groups. A group that was followed
    /// before reports the problem in its link status.
    pub(in crate::state) fn stuck_problems(&self, lines: &mut Problems) {
        let (_, holders) = self.waiting_for(REPORT_AFTER_MS);
        for (name, mut groups) in holders {
            let ready = |id: &GroupId| {
                let group = self.durable.groups.get(id);
                group.and_then(|group| self.tenure(group)).is_some_and(|tenure| tenure.ready)
            };
            groups.retain(|id| !ready(id));
            if !groups.is_empty() {
                lines.push(format!(
                    "{} not followed by syncer `{name}`, the assigned syncer, and not replicated: \
                     check its log, and that it can reach the nodes' `rpc` addresses",
                    count_groups(&groups)
                ));
            }
        }
    }
}

//! Rebuilds the replicas that a live node has lost to damaged or rolled-back storage, and
//! witnesses the version of each data directory so that an older copy is recognised. Replicas
//! that have stopped for lack of space are rebuilt in the same way (`stale`).
//!
//! Invariants:
//! * A lost replica is never revived. Its node gets a new replica with a new id, which joins as
//!   any replacement does (`replace`): as a learner first, while the old id stays in `former`.
//! * A replica is replaced only while a quorum of its group's other voters is alive and one of them
//!   leads. Otherwise the group is left unchanged and reported.
//! * The witnessed version of a directory never decreases within one incarnation of the cluster.
//!
//! The node runs only the newest replica that the map gives it, and deletes the old one before the
//! new one starts. The old id remains a voter until the new one is promoted, so the other voters
//! commit both membership changes. If the new replica is moved meanwhile, the map lists it for as
//! long as the old id, which therefore never starts again.

mod stale;

use super::replace::{REPLACED_PER_STEP, Voters};
use crate::state::durable::{GroupRecord, Witnessed};
use crate::state::problems::{Problems, count_groups};
use crate::state::{Done, Refusal, State, refuse};
use flotilla_topology::api::{
    DirectoryVersion, Operation, OperationKind, ReplicaInfo, StorageReport, StorageVerdict,
};
use flotilla_topology::ids::{GroupId, ReplicaId};
use std::collections::BTreeSet;
use std::sync::Arc;

pub(in crate::state) use stale::Stopped;

/// Characters of a node's description of its damage, or of its directory, that are kept.
const CAUSE_CHARS_MAX: usize = 400;

/// The last storage report of a node.
#[derive(Debug, Clone, Default)]
pub(in crate::state) struct Reported {
    /// The highest version that was accepted.
    version: DirectoryVersion,
    doubt: Doubt,
    damage: Option<String>,
    lost: Arc<BTreeSet<ReplicaId>>,
    /// When the node began to report lost replicas.
    lost_since_ms: u64,
}

/// The state of a directory that was copied without a clean shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Doubt {
    #[default]
    None,
    Open,
    /// Accepted together with another node's directory; this node has not asked since.
    Cleared,
}

impl State {
    /// Records a node's report, and decides whether its directory is current.
    pub(in crate::state) fn node_storage(
        &mut self,
        name: &str,
        report: StorageReport,
    ) -> Result<Done, Refusal> {
        if !self.durable.nodes.contains_key(name) {
            refuse!("node `{name}` is not registered: register first");
        }
        let known = self.witnessed(name);
        let before = self.live.storage.get(name);
        let was = before.map_or(Doubt::None, |reported| reported.doubt);
        let lost_since_ms = before.filter(|it| !it.lost.is_empty()).map(|it| it.lost_since_ms);
        let rolled_back = report.version.is_some_and(|version| version < known);
        let doubtful = report.doubtful && !rolled_back && was != Doubt::Cleared;
        let reported = Reported {
            version: known,
            doubt: if doubtful { Doubt::Open } else { Doubt::None },
            damage: report.damage.as_deref().map(one_line),
            lost: Arc::new(report.lost.into_iter().collect()),
            lost_since_ms: lost_since_ms.unwrap_or(self.live.now_ms),
        };
        self.live.storage.insert(name.to_owned(), reported);
        let verdict = match (rolled_back, doubtful) {
            (true, _) => StorageVerdict::RolledBack,
            (false, true) => self.settle_doubt(name),
            (false, false) => StorageVerdict::Current,
        };
        if let (StorageVerdict::Current, Some(version)) = (verdict, report.version) {
            self.witness(name, version);
        }
        Ok(Done::Storage { verdict, generation: self.witnessed(name).generation })
    }

    /// The latest version of a node's directory that PD has seen. Raising the incarnation declares
    /// that the cluster may have been restored, so earlier versions no longer count.
    fn witnessed(&self, name: &str) -> DirectoryVersion {
        let stored = self.durable.nodes.get(name).and_then(|node| node.witnessed);
        let current = |stored: &Witnessed| stored.incarnation == self.durable.meta.incarnation;
        let Some(Witnessed { generation, .. }) = stored.filter(current) else {
            return DirectoryVersion::default();
        };
        let heard = self.live.storage.get(name).map(|reported| reported.version);
        let stored = DirectoryVersion { generation, ..DirectoryVersion::default() };
        heard.unwrap_or_default().max(stored)
    }

    fn witness(&mut self, name: &str, version: DirectoryVersion) {
        let incarnation = self.durable.meta.incarnation;
        let witnessed = Some(Witnessed { incarnation, generation: version.generation });
        if self.durable.nodes.get(name).is_some_and(|node| node.witnessed != witnessed)
            && let Some(node) = self.durable_mut().nodes.get_mut(name)
        {
            node.witnessed = witnessed;
        }
        if let Some(reported) = self.live.storage.get_mut(name) {
            reported.version = version;
        }
    }

    /// A doubtful directory is rebuilt if that is possible. If it is not although every voter's
    /// node is up, because the doubtful replicas are needed for a quorum, then those nodes were
    /// moved together: nothing better than their copies exists. That does not hold beside a lost
    /// voter, whose damaged stores may have the only copy of a write.
    fn settle_doubt(&mut self, name: &str) -> StorageVerdict {
        let voters = self.voters();
        let hosts = |group: &&GroupRecord| group.voting().iter().any(|it| it.node == name);
        let groups: Vec<&GroupRecord> = self.durable.groups.values().filter(hosts).collect();
        if groups.is_empty() {
            return StorageVerdict::Current;
        }
        if groups.iter().all(|group| self.has_intact_quorum(group, &voters, 0)) {
            return StorageVerdict::Rebuild;
        }
        let is_up = |node: &String| {
            self.live.shown.nodes.contains(node) && !self.live.unheard.contains(node)
        };
        let all_up = groups.iter().all(|group| group.voting().iter().all(|it| is_up(&it.node)));
        let needs_doubtful = |group: &&GroupRecord| {
            let voting = group.voting();
            voting.iter().filter(|it| self.is_intact(it)).count() * 2 <= voting.len()
        };
        let mut beside_lost: BTreeSet<String> = BTreeSet::new();
        for voting in self.durable.groups.values().map(GroupRecord::voting) {
            if voting.iter().any(|it| self.is_lost(it)) {
                beside_lost.extend(voting.iter().map(|it| it.node.clone()));
            }
        }
        if !all_up || beside_lost.contains(name) || !groups.iter().any(needs_doubtful) {
            return StorageVerdict::Undecided;
        }
        let peers = groups.iter().flat_map(|group| group.voting()).map(|it| it.node.clone());
        let together: BTreeSet<String> = peers.filter(|node| !beside_lost.contains(node)).collect();
        for (node, reported) in &mut self.live.storage {
            if reported.doubt == Doubt::Open && together.contains(node) {
                reported.doubt = if node == name { Doubt::None } else { Doubt::Cleared };
            }
        }
        StorageVerdict::Current
    }

    /// Whether a node reports that its storage has lost replicas.
    pub(in crate::state) fn has_lost_replicas(&self, node: &str) -> bool {
        self.live.storage.get(node).is_some_and(|it| it.damage.is_some() || !it.lost.is_empty())
    }

    pub(in crate::state) fn is_lost(&self, replica: &ReplicaInfo) -> bool {
        self.live.storage.get(&replica.node).is_some_and(|it| it.lost.contains(&replica.id))
            || self.schedule().rules.is_lost(replica)
    }

    /// Whether a replica is intact and on a live node.
    pub(in crate::state) fn is_up(&self, replica: &ReplicaInfo) -> bool {
        self.live.shown.nodes.contains(&replica.node) && self.is_intact(replica)
    }

    /// Whether a replica is neither lost nor in a doubtful directory.
    pub(in crate::state) fn is_intact(&self, replica: &ReplicaInfo) -> bool {
        !self.is_lost(replica) && !self.is_doubtful(&replica.node)
    }

    /// Whether a node runs no replicas, because its directory may be an older copy.
    pub(super) fn is_doubtful(&self, node: &str) -> bool {
        self.live.storage.get(node).is_some_and(|it| it.doubt == Doubt::Open)
    }

    /// Whether an intact replica leads the group, and a majority of its voters is intact and was
    /// running at `since_ms` or later. A node counts as alive for seconds after it was killed, so
    /// that alone would not show that it was spared by whatever damaged another node.
    pub(super) fn has_intact_quorum(
        &self,
        group: &GroupRecord,
        voters: &Voters<'_>,
        since_ms: u64,
    ) -> bool {
        let Some((_, voters)) = voters.get(&group.id) else { return false };
        let running = |replica: &ReplicaInfo| {
            let node =
                self.live.nodes.get(&replica.node).filter(|node| node.heard_ms >= since_ms)?;
            let counts = voters.contains(&replica.id)
                && self.is_intact(replica)
                && self.live.shown.nodes.contains(&replica.node);
            node.replicas.iter().find(|status| counts && status.replica == replica.id)
        };
        let running: Vec<_> =
            group.replicas.iter().chain(&group.former).filter_map(running).collect();
        running.len() * 2 > voters.len() && running.iter().any(|status| status.leads)
    }

    /// Gives each lost or stale replica that can be rebuilt a successor on the same node.
    pub(in crate::state) fn rebuild_lost(&mut self) {
        if self.check_no_foreign_replicas().is_err() {
            return;
        }
        let lost = self.lost_to_rebuild();
        let count = REPLACED_PER_STEP - lost.len();
        self.add_successors(lost);
        let stale = self.take_stale(count);
        self.add_successors(stale);
    }

    /// The lost replicas that get a successor now, as groups and places in them.
    fn lost_to_rebuild(&self) -> Vec<(GroupId, usize)> {
        let reported = self.live.storage.values().any(|reported| !reported.lost.is_empty());
        let is_rebuild = |it: &Operation| matches!(it.kind, OperationKind::Rebuild { .. });
        let wiped = self.operations().iter().any(|it| it.state.is_active() && is_rebuild(it));
        if !(reported || wiped) {
            return Vec::new();
        }
        let voters = self.voters();
        let due = |group: &GroupRecord| {
            let is_due =
                |it: &ReplicaInfo| self.is_lost(it) && self.live.shown.nodes.contains(&it.node);
            let place = group.replicas.iter().position(is_due)?;
            let reported = self.live.storage.get(&group.replicas[place].node);
            let since_ms = reported.filter(|it| !it.lost.is_empty()).map(|it| it.lost_since_ms + 1);
            // With two changes at once, the leader could pair the wrong replicas.
            let is_free = self.schedule().move_of(group.id).is_none();
            (is_free && self.has_intact_quorum(group, &voters, since_ms.unwrap_or(0)))
                .then_some((group.id, place))
        };
        self.durable.groups.values().filter_map(due).take(REPLACED_PER_STEP).collect()
    }

    fn add_successors(&mut self, due: Vec<(GroupId, usize)>) {
        for (group, place) in due {
            let durable = self.durable_mut();
            let group = durable.groups.get_mut(&group).expect("it was found just above");
            group.former.push(group.replicas[place].clone());
            group.replicas[place].id = ReplicaId(durable.counters.replica);
            durable.counters.replica += 1;
        }
    }

    /// The live nodes with a damaged replica that cannot be rebuilt, even if all other nodes start.
    pub(in crate::state) fn nodes_to_repair(&self) -> Vec<String> {
        let (led, mut nodes) = (self.led(), std::collections::BTreeSet::new());
        for group in self.durable.groups.values().filter(|group| !led.contains(&group.id)) {
            let lost = group.replicas.iter().filter(|replica| self.is_lost(replica));
            if lost.clone().count() * 2 >= group.replicas.len() {
                nodes.extend(lost.map(|replica| &replica.node));
            }
        }
        nodes.retain(|it| self.live.shown.nodes.contains(*it) && self.has_lost_replicas(it));
        nodes.into_iter().cloned().collect()
    }

    /// A line for each node whose storage is damaged or doubtful.
    pub(in crate::state) fn storage_problems(&self, lines: &mut Problems) {
        for (name, reported) in &self.live.storage {
            if reported.doubt == Doubt::Open {
                lines.push(format!(
                    "node `{name}` runs no replicas, because its data directory was copied without \
                     a clean shutdown and may lack acknowledged writes: start the other nodes; if \
                     they are lost, stop `{name}` and run `flotilla node repair --config FILE` there"
                ));
            }
            if reported.damage.is_some() || !reported.lost.is_empty() {
                lines.push(self.damage_problem(name, reported));
            }
        }
    }

    fn damage_problem(&self, name: &str, reported: &Reported) -> String {
        let cause = reported.damage.as_deref().unwrap_or("see its log");
        let damaged = format!("node `{name}` has damaged storage ({cause})");
        let voters = self.voters();
        let (mut rebuilt, mut stopped) = (Vec::new(), Vec::new());
        for group in self.durable.groups.values() {
            let mut all = group.replicas.iter().chain(&group.former);
            if all.any(|replica| replica.node == name && self.is_lost(replica)) {
                let can = self.has_intact_quorum(group, &voters, 0);
                if can { &mut rebuilt } else { &mut stopped }.push(group.id);
            }
        }
        if !stopped.is_empty() {
            return format!(
                "{damaged}, and {} stopped there until a quorum of intact replicas has a leader: \
                 start the other nodes; if too few intact replicas exist, stop `{name}` and run \
                 `flotilla node repair --config FILE` there",
                count_groups(&stopped)
            );
        }
        let groups = match rebuilt.is_empty() {
            true => "its replicas are".to_owned(),
            false => count_groups(&rebuilt),
        };
        format!(
            "{damaged}, and {groups} being rebuilt there: keep the other nodes running, and check \
             the disk of `{name}`"
        )
    }
}

/// Text from a node, made safe for a status line.
pub(in crate::state) fn one_line(text: &str) -> String {
    text.chars().take(CAUSE_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

//! What a scenario acts on.

use crate::checkers::converge::Verified;
use crate::checkers::replicas_equal::ReplicaDigest;
use crate::vitals::Census;
use crate::wan::Path;
use crate::workload::StatusSource;
use anyhow::{Result, bail};
use flotilla_topology::api::{ClusterMap, LinkOp, LinkState, PeerCluster};
use flotilla_topology::ids::Role;
use flotilla_topology::slot::SlotRange;
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

/// A process of the world.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// Its unique name.
    pub name: String,
    /// Node, PD or syncer.
    pub role: Role,
    /// The cluster that it belongs to.
    pub cluster: String,
    /// Its datacenter.
    pub datacenter: String,
    /// `host:port` where clients reach it; nodes only.
    pub resp: Option<String>,
}

/// A link as its sender reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkView {
    /// The sending cluster.
    pub from: String,
    /// The receiving cluster.
    pub to: String,
    /// Each group that reports.
    pub states: Vec<LinkState>,
    /// Groups that should report.
    pub wanted: usize,
    /// The backlog in bytes.
    pub backlog: u64,
}

impl LinkView {
    /// Whether all groups report, and all are in this state.
    pub fn is_all(&self, state: LinkState) -> bool {
        self.states.len() >= self.wanted && self.states.iter().all(|one| *one == state)
    }

    /// Whether any group is running or needs a full sync.
    pub fn merges(&self) -> bool {
        let merging = [LinkState::Merging, LinkState::NeedsMerge];
        self.states.iter().any(|state| merging.contains(state))
    }
}

/// What groups keep of their logs for a peer that lags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backlog {
    /// Bytes of each group.
    pub bytes: u64,
    /// The age limit.
    pub age: Duration,
    /// Groups of each cluster.
    pub groups: u64,
}

/// A group of the namespace that clients use, as PD reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupView {
    /// As it is shown in messages.
    pub name: String,
    /// The slots that it owns.
    pub slots: SlotRange,
    /// The node that leads it, as PD has heard.
    pub leader: Option<String>,
    /// The node that should, so that leaders are spread.
    pub preferred: String,
}

impl GroupView {
    /// Whether its preferred leader leads it.
    pub fn is_in_place(&self) -> bool {
        self.leader.as_ref() == Some(&self.preferred)
    }
}

/// What a scan of all replicas on a node counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rows {
    /// Cluster name.
    pub cluster: String,
    /// Node name.
    pub node: String,
    /// Keys that are visible.
    pub keys: u64,
    /// Elements that are visible.
    pub elements: u64,
    /// Rows and parts of rows that wait to be collected.
    pub garbage: u64,
    /// All counts, for people.
    pub told: String,
}

/// Clusters that can be broken.
pub trait World: Send + Sync {
    /// All processes, running or not.
    fn members(&self) -> Vec<Member>;

    /// The node that leads most groups of a cluster.
    fn leader(&self, cluster: &str) -> BoxFuture<'_, Result<String>>;

    /// The groups of a cluster, with their leaders.
    fn groups(&self, cluster: &str) -> BoxFuture<'_, Result<Vec<GroupView>>>;

    /// Waits until all groups have leaders and all links are live, or says why not.
    fn settled(&self) -> BoxFuture<'_, Result<()>>;

    /// kill -9; returns when the process is gone.
    fn kill(&self, name: &str) -> BoxFuture<'_, Result<()>>;

    /// SIGTERM; returns when the process is gone. One that does not go in time is killed.
    fn terminate(&self, name: &str) -> BoxFuture<'_, Result<()>>;

    /// Starts a dead process again; returns when it runs, ready or not.
    fn restart(&self, name: &str) -> BoxFuture<'_, Result<()>>;

    /// SIGSTOP.
    fn pause(&self, name: &str) -> Result<()>;

    /// SIGCONT.
    fn resume(&self, name: &str) -> Result<()>;

    /// Drops traffic from one datacenter to another.
    fn cut(&self, from: &str, to: &str) -> Result<()>;

    /// Lifts all cuts.
    fn heal(&self) -> Result<()>;

    /// What the network is like from one datacenter to another.
    fn path(&self, from: &str, to: &str) -> Path;

    /// Changes a path's settings, except whether it is cut.
    fn set_path(&self, from: &str, to: &str, path: Path) -> Result<()>;

    /// Lets the wall clock of a process run so far ahead of the machine's, or behind it, from about
    /// now on, also after a restart.
    fn shift_clock(&self, name: &str, ms: i64) -> Result<()>;

    /// How many groups are assigned to a syncer, according to PD.
    fn carried(&self, syncer: &str) -> BoxFuture<'_, Result<usize>>;

    /// All links, as far as their senders can be asked.
    fn links(&self) -> BoxFuture<'_, Vec<LinkView>>;

    /// An operator does something with the link from a cluster to a peer. Returns what PD answers.
    fn operate(&self, cluster: &str, peer: &str, op: LinkOp) -> BoxFuture<'_, Result<Vec<String>>>;

    /// The peer entry with which `viewer` can add `cluster`.
    fn as_seen(&self, viewer: &str, cluster: &str) -> Result<PeerCluster>;

    /// Raises the incarnation of a cluster whose processes are dead. With `empty`, also deletes
    /// their data.
    fn begin_life(&self, cluster: &str, empty: bool) -> Result<()>;

    /// Whether its nodes have `forwarding_while_returning` and a short `forwarding_wait`.
    fn has_forwarding_options(&self) -> bool {
        false
    }
    /// `host:port` of a node's forwarding port, if it has one.
    fn forwarding_address(&self, _node: &str) -> Option<String> {
        None
    }

    /// Whether its nodes are real ones, with every type and scripts.
    #[doc(hidden)]
    fn has_all_commands(&self) -> bool {
        true
    }

    /// What groups keep for a peer that lags, where that is little enough to be exceeded.
    fn backlog(&self) -> Option<Backlog> {
        None
    }

    /// Whether clusters fence one that is away beyond its budget by themselves, soon.
    fn fences_together(&self) -> bool {
        false
    }

    /// Bytes that are free on the disk of a node, where nodes have disks of their own.
    fn disk_free(&self, node: &str) -> Result<u64> {
        bail!("{node} has no dedicated disk")
    }

    /// Fills a node's disk until only the given number of bytes is free. `None` frees the space
    /// again.
    fn squeeze_disk(&self, node: &str, _leave: Option<u64>) -> Result<()> {
        bail!("{node} has no dedicated disk")
    }

    /// Cuts the power of a node's disk: what was written to it and never synced is lost. Its process, which
    /// must be killed, cannot use it until `power_on`.
    fn cut_power(&self, node: &str) -> Result<()> {
        bail!("{node} has no dedicated disk")
    }

    /// Mounts such a disk again, as it was left.
    fn power_on(&self, node: &str) -> Result<()> {
        bail!("{node} has no dedicated disk")
    }

    /// Scans all replicas.
    fn rows(&self) -> BoxFuture<'_, Result<Vec<Rows>>>;

    /// Lists the processes to sample; empty if they cannot be sampled.
    fn census(&self) -> Census {
        Box::new(Vec::new)
    }

    /// Compares the clusters, once. With one cluster there is nothing to compare: equal.
    fn verify(&self) -> BoxFuture<'_, Result<Verified>>;

    /// The replica digests of all groups not in `met`, taken concurrently within each group; empty
    /// if the world cannot provide them.
    fn replica_digests<'a>(
        &'a self,
        _met: &'a BTreeSet<String>,
    ) -> BoxFuture<'a, Result<Vec<ReplicaDigest>>> {
        Box::pin(std::future::ready(Ok(vec![])))
    }

    /// Unexpected process exits since the last call.
    fn unexpected_deaths(&self) -> Vec<String>;

    /// Where each cluster's status comes from. Without it, `status_is_true` is not checked.
    fn status_source(&self) -> Option<StatusSource> {
        None
    }

    /// Access to the machines. Without it, no accident applies.
    fn machines(&self) -> Option<&dyn Machines> {
        None
    }
}

/// Two places of a cluster that [`World::cut`] can separate while both reach the rest and PD.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Separable {
    /// The cluster.
    pub cluster: String,
    /// One place.
    pub a: String,
    /// The other.
    pub b: String,
}

/// What accidents need beyond [`World`]: files, and the operator's command line.
pub trait Machines: Send + Sync {
    /// The data directory of a process.
    fn data_dir(&self, name: &str) -> PathBuf;

    /// The last line that a process has logged.
    fn last_log_line(&self, name: &str) -> String;

    /// What [`World::settled`] would wait for now.
    fn missing(&self) -> BoxFuture<'_, Vec<String>>;

    /// The candidates for a partial partition.
    fn separable(&self) -> Vec<Separable>;

    /// Deletes the directories of a cluster whose processes are dead, but not its configuration.
    fn wipe(&self, cluster: &str) -> Result<()>;

    /// Runs `flotilla link rejoin` for a cluster. Dropping the future kills the command.
    fn rejoin<'a>(&'a self, cluster: &'a str) -> BoxFuture<'a, Result<()>>;

    /// The configuration file of a process.
    fn config_file(&self, name: &str) -> Result<PathBuf> {
        bail!("{name} has no configuration file")
    }

    /// Starts an empty node in a datacenter. [`World::members`] lists it from then on.
    fn add_node<'a>(&'a self, datacenter: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { bail!("no node can be added to {datacenter}") })
    }

    /// Prepares a `flotilla` command for these clusters. Dropping its process kills it.
    fn command(&self, words: &[&str]) -> Result<tokio::process::Command> {
        bail!("cannot run `{}` on these machines", words.join(" "))
    }

    /// The map of a cluster, from its PD.
    fn cluster_map<'a>(&'a self, cluster: &'a str) -> BoxFuture<'a, Result<ClusterMap>> {
        Box::pin(async move { bail!("{cluster} has no map") })
    }
}

/// Which of these processes an exit report is about.
pub(super) fn who_died<'a>(death: &str, names: &'a [String]) -> Option<&'a String> {
    // The name ends with the word: `west-syncer2` is not `west-syncer`.
    names.iter().find(|name| death.split(' ').next() == Some(name))
}

/// The processes of a cluster, in the order in which they are started.
pub(super) fn names_of(members: &[Member], cluster: &str) -> Vec<String> {
    let own = members.iter().filter(|member| member.cluster == cluster);
    own.map(|member| member.name.clone()).collect()
}

/// Datacenters in order of their first appearance.
pub(super) fn datacenters(members: &[Member]) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    for member in members {
        if !found.contains(&member.datacenter) {
            found.push(member.datacenter.clone());
        }
    }
    found
}

/// The addresses of the nodes of each cluster.
pub(super) fn clusters(members: &[Member]) -> BTreeMap<String, Vec<String>> {
    let mut clusters: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for member in members {
        if let (Role::Node, Some(resp)) = (member.role, &member.resp) {
            clusters.entry(member.cluster.clone()).or_default().push(resp.clone());
        }
    }
    clusters
}

/// Clusters that keep a quorum when one of their nodes is gone.
pub(super) fn clusters_with_quorum(members: &[Member]) -> Vec<String> {
    let clusters = clusters(members).into_iter();
    clusters.filter(|(_, nodes)| nodes.len() >= 3).map(|(name, _)| name).collect()
}

/// Clusters whose nodes are in several datacenters.
pub(super) fn spanning_clusters(members: &[Member]) -> Vec<String> {
    let mut found: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for member in members.iter().filter(|member| member.role == Role::Node) {
        found.entry(&member.cluster).or_default().insert(&member.datacenter);
    }
    // Over two datacenters one of them holds the majority; losing it may stop the cluster.
    let spanning = found.into_iter().filter(|(_, datacenters)| datacenters.len() >= 3);
    spanning.map(|(name, _)| name.to_owned()).collect()
}

/// The syncers of each cluster.
pub(super) fn syncers(members: &[Member]) -> BTreeMap<String, Vec<String>> {
    let mut syncers: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for member in members.iter().filter(|member| member.role == Role::Syncer) {
        syncers.entry(member.cluster.clone()).or_default().push(member.name.clone());
    }
    syncers
}

/// Names of the processes of these clusters in a role.
pub(super) fn of_role(members: &[Member], role: Role, clusters: &[String]) -> Vec<String> {
    let found = members.iter().filter(|one| one.role == role && clusters.contains(&one.cluster));
    found.map(|one| one.name.clone()).collect()
}

/// All directions from and to the datacenters of a cluster that stands in no other one.
pub(super) fn around(members: &[Member], cluster: &str) -> Vec<(String, String)> {
    let inside: Vec<Member> =
        members.iter().filter(|one| one.cluster == cluster).cloned().collect();
    let own = datacenters(&inside);
    let crosses = |(from, to): &(String, String)| own.contains(from) != own.contains(to);
    directions(members).into_iter().filter(crosses).collect()
}

/// All ordered pairs of datacenters.
pub(super) fn directions(members: &[Member]) -> Vec<(String, String)> {
    let all = datacenters(members);
    let pairs = all.iter().flat_map(|from| all.iter().map(move |to| (from, to)));
    pairs.filter(|(from, to)| from != to).map(|(from, to)| (from.clone(), to.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_death_is_that_of_the_whole_name() {
        let names = ["west-syncer", "west-syncer2"].map(str::to_owned);
        let died = |death| who_died(death, &names).map(String::as_str);
        assert_eq!(died("west-syncer2 (pid 7) died: exit status: 1"), Some("west-syncer2"));
        assert_eq!(died("west-syncer (pid 8) died: exit status: 1"), Some("west-syncer"));
        assert_eq!(died("west-syncer3 (pid 9) died: exit status: 1"), None);
    }
}

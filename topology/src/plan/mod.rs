//! The plan for a declared topology: its mode, clusters and links, and the failures they survive.
//!
//! [`Topology`] is the validated form of a topology file, with every open choice decided and the
//! reason recorded. PD, the demo and `flotilla topology check` work with it.
//!
//! Invariants of a [`Topology`]:
//! * names and ids are unique, every datacenter has a cluster or a witness, and every pair its
//!   round trip time;
//! * every cluster is linked to every other, in both directions;
//! * the mode matches the shape of the clusters, and the plan meets every requirement in `[wants]`,
//!   if necessary through [`Site::home`].

mod deployment;
mod home;
mod select;
mod setups;
mod site;

mod latency;

mod survival;

mod wants;

pub use deployment::Deployment;
pub use home::PlannedHome;

pub use latency::{Distances, LOCAL_RTT_MS, Range, SHIP_MS, SYNC_MS};
pub use setups::{Setup, SetupKind};
pub use site::Site;
pub use survival::{ClusterFate, Fate, Loss, Outcome, Report};

use crate::api::PeerCluster;
use crate::database::database_number;
use crate::election::Timing;
use crate::file::validate::{self, Draft};
use crate::file::witness::Witness;
use crate::file::{Cluster, FILE_BYTES_MAX, Link, Mode, Problem, Problems, TopologyFile};
use crate::ids::ClusterId;

/// A validated topology.
#[derive(Debug, Clone, PartialEq)]
pub struct Topology {
    /// As it was declared.
    pub file: TopologyFile,
    /// As it was declared, or else as it was selected.
    pub mode: Mode,
    /// Why that mode, in one sentence.
    pub why: String,
    /// Whether the clusters were left out of the file and follow from the mode: they have no
    /// addresses then, and the file serves for planning only.
    pub proposed: bool,
    /// All clusters.
    pub clusters: Vec<Cluster>,
    /// All links, by name of sender and receiver.
    pub links: Vec<Link>,
    /// Round trip times.
    pub distances: Distances,
}

impl Topology {
    /// Reads and checks a topology file, and decides what it leaves open.
    ///
    /// # Errors
    /// Everything that is wrong, each with its line and what to do.
    pub fn parse(text: &str) -> Result<Topology, Problems> {
        Site::parse(text).map(|site| site.topology)
    }

    /// The topology and the witnesses of [`Site::parse`].
    ///
    /// # Errors
    /// As [`Topology::parse`].
    pub fn parse_with_witnesses(text: &str) -> Result<(Topology, Vec<Witness>), Problems> {
        Site::parse(text).map(|site| (site.topology, site.witnesses))
    }

    /// The cluster of that id.
    pub fn cluster(&self, id: ClusterId) -> Option<&Cluster> {
        self.clusters.iter().find(|cluster| cluster.id == id)
    }

    /// The clusters that cluster `id` has links with. Empty for a cluster that is not in the file.
    pub fn peers_of(&self, id: ClusterId) -> Vec<PeerCluster> {
        let Some(me) = self.cluster(id) else { return Vec::new() };
        let peers = self.clusters.iter().filter(|peer| {
            self.links.contains(&Link { from: me.name.clone(), to: peer.name.clone() })
        });
        peers
            .map(|peer| PeerCluster {
                id: peer.id,
                name: peer.name.clone(),
                syncers: peer.syncers.clone(),
                rtt_ms: Some(self.distances.farthest(&me.datacenters, &peer.datacenters)),
                ..PeerCluster::default()
            })
            .collect()
    }

    /// How long the groups of cluster `id` wait, by the distance between its datacenters. A cluster
    /// that is not in the file is taken for one in one datacenter.
    pub fn election_of(&self, id: ClusterId) -> Timing {
        let far = self
            .cluster(id)
            .map_or(0.0, |c| self.distances.farthest(&c.datacenters, &c.datacenters));
        Timing::for_rtt(far)
    }

    /// What each possible loss leaves of a namespace without a home. See also [`Site::report`].
    pub fn report(&self) -> Report {
        survival::report(self)
    }
}

impl TopologyFile {
    /// Checks a declaration that was made by a program. Lines are those of its
    /// [`TopologyFile::to_toml`].
    ///
    /// # Errors
    /// As [`Topology::parse`].
    pub fn check(&self) -> Result<Topology, Problems> {
        Topology::parse(&self.to_toml())
    }
}

fn draft(text: &str, problems: &mut Vec<Problem>) -> Option<Draft> {
    if text.len() > FILE_BYTES_MAX {
        problems.push(Problem {
            line: 1,
            message: format!("the file has {} bytes, more than {FILE_BYTES_MAX}", text.len()),
            remedy: "is this the topology file?".to_owned(),
        });
        return None;
    }
    match validate::read(text, problems) {
        Ok(draft) => Some(draft),
        Err(problem) => {
            problems.push(problem);
            None
        }
    }
}

/// Decides what was left open and asks whether the wants hold. `None` when too little is known.
fn resolve(draft: Draft, problems: &mut Vec<Problem>) -> Option<Site> {
    if !draft.shape_known {
        return None;
    }
    let file = &draft.file;
    let distances =
        if draft.times_known { Distances::new(&file.rtts) } else { Distances::default() };
    let selected = if !file.clusters.is_empty() {
        Some(select::by_clusters(file, draft.mode_line, problems))
    } else if let Some(mode) = file.mode {
        select::by_mode(file, mode, draft.mode_line, problems)
    } else {
        draft.times_known.then(|| select::by_wants(&draft, &distances))
    }?;
    let home = wants::check(&draft, &selected.clusters, &distances, problems);
    let mut why = selected.why;
    if home.is_some() {
        why.push_str("; an rpo of 0 needs an automatic home that waits for the other cluster");
        let homed = draft.namespaces.iter().filter(|it| it.value.home.is_some());
        let databases = homed.filter(|it| database_number(&it.value.name).is_some());
        problems.extend(databases.map(|it| Problem {
            line: it.line,
            message: "wants.rpo selects the home and the policy of all databases".to_owned(),
            remedy: "delete them here, or use a named namespace".to_owned(),
        }));
    }
    let links = if file.links.is_empty() { mesh(&selected.clusters) } else { file.links.clone() };
    let topology = Topology {
        mode: selected.mode,
        why,
        proposed: file.clusters.is_empty(),
        clusters: selected.clusters,
        links,
        distances,
        file: draft.file,
    };
    let namespaces = draft.namespaces.into_iter().map(|it| it.value).collect();
    Some(Site { topology, hosts: draft.hosts, witnesses: draft.witnesses, home, namespaces })
}

/// Every cluster to every other.
fn mesh(clusters: &[Cluster]) -> Vec<Link> {
    let name = |cluster: &Cluster| cluster.name.clone();
    let pairs = clusters.iter().flat_map(|from| clusters.iter().map(move |to| (from, to)));
    pairs
        .filter(|(from, to)| from.name != to.name)
        .map(|(from, to)| Link { from: name(from), to: name(to) })
        .collect()
}

#[cfg(test)]
mod tests;

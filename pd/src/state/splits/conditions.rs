//! When a synced namespace may pause and swap its groups. The copy itself has no such conditions.
//!
//! Homes and links never wait for a split: a change of either ends the pause instead.

use crate::state::namespaces::split_command;
use crate::state::{Refusal, State, refuse};
use flotilla_topology::api::{
    Home, HomeState, LinkStatus, NamespaceInfo, PeerCluster, Standing, View,
};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{ClusterId, NamespaceId};
use flotilla_topology::policy::Split;
use flotilla_topology::refusal::RefusalKind;
use std::collections::BTreeMap;

/// What a peer's PD has said about a namespace that this cluster splits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerCopy {
    /// Nothing there holds back the swap.
    Ready,
    /// More than one partition here would refuse its writes.
    Colocated,
    /// The peer has paused its link to this cluster.
    Paused,
    /// It has several partitions, so colocation cannot return.
    Partitioned,
    /// So many recent requests were refused there for lack of colocation.
    Refusing(u64),
    /// Its PD has not answered.
    Unknown,
}

/// The latest answers, by staging namespace and peer.
pub type PeerCopies = BTreeMap<(NamespaceId, ClusterId), PeerCopy>;

/// What must stay the same from the start of a pause until its swap. Neither value ever goes back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct PauseBasis {
    home: Option<Home>,
    mesh: u64,
}

fn is_not_replicated(link: &LinkStatus) -> bool {
    link.refusal().is_some_and(RefusalKind::is_not_replicated)
}

fn wait_line(cause: String) -> String {
    format!("the swap waits because {cause}")
}

impl State {
    /// Refuses a split for which waiting is useless.
    pub(super) fn check_may_swap_here(
        &self,
        target: &NamespaceInfo,
        partitions: u32,
    ) -> Result<(), Refusal> {
        let name = &target.spec.name;
        let is_home =
            self.home_of(target.id).is_some_and(|it| it.home.cluster == self.settings.cluster);
        if is_home && self.durable.present_peers().next().is_some() {
            refuse!(
                "this cluster is the home of namespace `{name}`, and only a standby can split it: \
                 run {}",
                split_command(&target.spec, partitions)
            );
        }
        if is_home && self.is_automatic(name) {
            refuse!(
                "namespace `{name}` fails over automatically, but has no standby: first run \
                 `flotilla namespace home {name} {} --manual`",
                self.settings.name
            );
        }
        if target.spec.synced && target.options.colocated {
            refuse!(
                "namespace `{name}` is synced and colocated: first run `flotilla namespace \
                 colocate {name} --off` in every cluster"
            );
        }
        Ok(())
    }

    /// Refuses the first swap in any cluster, if requests fail that colocation would let work.
    /// After that swap, colocation cannot return.
    pub(super) fn check_no_refused_requests(
        &self,
        staging: NamespaceId,
        target: &NamespaceInfo,
    ) -> Result<(), Refusal> {
        let name = &target.spec.name;
        let own = self.refused_mixed_slots().remove(name).filter(|_| target.spec.partitions == 1);
        let mut found = Vec::from_iter(own.map(|count| format!("{count} in `{}`", self.map.name)));
        for peer in self.durable.present_peers() {
            match self.live.peer_copies.get(&(staging, peer.id)) {
                Some(PeerCopy::Partitioned) => return Ok(()),
                Some(PeerCopy::Refusing(count)) if target.spec.partitions == 1 => {
                    found.push(format!("{count} in `{}`", peer.name));
                }
                _ => {}
            }
        }
        if !found.is_empty() {
            refuse!(
                "requests that mix slots get CROSSSLOT since `{name}` is not colocated ({}), and a \
                 swap would make that permanent. To let them work, run `flotilla namespace split \
                 {name} --all-clusters --cancel`, and then `flotilla namespace colocate {name}` in \
                 every cluster. To go on without them, pass --force",
                found.join(", ")
            );
        }
        Ok(())
    }

    pub(super) fn pause_basis(&self, target: NamespaceId) -> PauseBasis {
        let home = self.home_of(target).map(|known| known.home);
        PauseBasis { home, mesh: self.durable.counters.mesh }
    }

    /// Whether the pause that this PD leader has begun must end without a swap.
    pub(super) fn is_pause_void(&self, staging: NamespaceId, split: Split) -> bool {
        self.info_of(split.target).spec.synced
            && (self.split_activity(staging).basis != self.pause_basis(split.target)
                || !self.swap_waits(staging, split.target).is_empty())
    }

    /// What keeps a pause from beginning, as lines for the operator.
    pub(super) fn pause_waits(&self, staging: NamespaceId, target: NamespaceId) -> Vec<String> {
        let waits = self.swap_waits(staging, target);
        if !waits.is_empty() || !self.info_of(target).spec.synced {
            return waits;
        }
        let peers = self.durable.present_peers();
        let unasked = peers.filter(|it| !self.live.peer_copies.contains_key(&(staging, it.id)));
        unasked.map(|it| wait_line(format!("the PD of `{}` has yet to answer", it.name))).collect()
    }

    /// The obstacles that are known: at most one line for each cluster and each witness.
    pub(super) fn swap_waits(&self, staging: NamespaceId, target: NamespaceId) -> Vec<String> {
        let info = self.info_of(target);
        if !info.spec.synced {
            return Vec::new();
        }
        let mut links = self.with_true_lag(self.links_shown());
        links.retain(|link| {
            self.durable.groups.get(&link.group).is_some_and(|it| it.namespace == target)
        });
        let limit_seconds = self.pause_limit_ms(staging, target) as f64 / 1000.0;
        let of_peers = self.durable.present_peers().filter_map(|peer| {
            let links = Vec::from_iter(links.iter().filter(|link| link.peer == peer.id));
            let has_copy = !links.iter().copied().all(is_not_replicated);
            self.mesh_obstacle(peer)
                .or_else(|| link_obstacle(info, &peer.name, &links, limit_seconds))
                .or_else(|| self.peer_copy_obstacle(staging, info, peer).filter(|_| has_copy))
        });
        let of_clusters = self.own_copy_obstacle(info).into_iter().chain(of_peers);
        of_clusters.chain(self.split_awaits_witnesses(&info.spec.name)).map(wait_line).collect()
    }

    fn own_copy_obstacle(&self, info: &NamespaceInfo) -> Option<String> {
        if info.options.from_peers || self.home_of(info.id).is_some_and(|it| it.discard.is_some()) {
            return Some("this copy is being filled by its peers".to_owned());
        }
        let home = self.home_statuses().into_iter().find(|it| it.namespace == info.spec.name)?;
        if home.cut_off.iter().any(|it| it.cluster == self.settings.cluster) {
            return Some("this copy may hold writes that were cut off".to_owned());
        }
        (!matches!(home.state, HomeState::Open | HomeState::ReadOnly))
            .then(|| format!("not all groups have reported `{}` as their home", home.name))
    }

    fn mesh_obstacle(&self, peer: &PeerCluster) -> Option<String> {
        let name = &peer.name;
        if peer.standing != Standing::Live {
            return Some(format!("cluster `{name}` is {}", peer.standing.word()));
        }
        if peer.paused {
            return Some(format!("the link to `{name}` is paused"));
        }
        if self.clusters().into_keys().any(|of| self.view(peer.id, of) == Some(View::Fenced)) {
            return Some(format!("cluster `{name}` has fenced a cluster"));
        }
        match self.durable.peers[&peer.id].level {
            Some(level) if level.has(Feature::LinkedSplits) => None,
            Some(_) => Some(format!("cluster `{name}` is below format level 5")),
            None => Some(format!("no syncer has reached cluster `{name}` yet")),
        }
    }

    fn peer_copy_obstacle(
        &self,
        staging: NamespaceId,
        info: &NamespaceInfo,
        peer: &PeerCluster,
    ) -> Option<String> {
        let name = &peer.name;
        match self.live.peer_copies.get(&(staging, peer.id))? {
            PeerCopy::Colocated => Some(format!(
                "the namespace is colocated in `{name}`: run `flotilla namespace colocate {} \
                 --off` there",
                info.spec.name
            )),
            PeerCopy::Paused => Some(format!("the link from `{name}` is paused")),
            // With more partitions, this cluster refuses a colocated peer already.
            PeerCopy::Unknown if info.spec.partitions == 1 => Some(format!(
                "the PD of `{name}` does not say whether the namespace is colocated there: start \
                 it, or add its `pd` addresses to the topology file and restart this PD"
            )),
            PeerCopy::Ready | PeerCopy::Partitioned | PeerCopy::Refusing(_) | PeerCopy::Unknown => {
                None
            }
        }
    }
}

/// Why a peer would not get the parents' last writes within a pause of `limit_seconds`.
fn link_obstacle(
    info: &NamespaceInfo,
    peer: &str,
    links: &[&LinkStatus],
    limit_seconds: f64,
) -> Option<String> {
    let replicated = || links.iter().filter(|link| !is_not_replicated(link));
    if let Some(state) = replicated().map(|link| link.state).max().filter(|it| !it.is_served()) {
        return Some(format!("the link to `{peer}` is {}", state.word()));
    }
    if links.len() < info.spec.partitions as usize {
        return Some(format!("no syncer reports the link to `{peer}` for some groups"));
    }
    let lag = replicated().map(|link| link.lag_seconds).fold(0.0, f64::max);
    (lag > limit_seconds).then(|| format!("cluster `{peer}` is {lag:.1} s behind"))
}

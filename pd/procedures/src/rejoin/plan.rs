//! The next step of a rejoin, from the status of the cluster and its peers. No I/O.

use flotilla_topology::api::{LinkState, LinkStatus, Standing, Status};
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation};
use flotilla_topology::refusal::RefusalKind;
use flotilla_topology::regions::{Action, Regions};
use std::collections::BTreeSet;

/// Another run would reconcile the peers again, or with `--force` raise the incarnation again.
pub fn how_to_resume(stage: Stage, force: bool) -> &'static str {
    match stage {
        Stage::Reconciling => {
            "run the command again with a longer --timeout: each run has the peers compare their \
             rows from the start"
        }
        Stage::Raised if force => "run the command again without --force to keep waiting",
        Stage::Start | Stage::Raised => "run the command again to keep waiting",
    }
}

/// What this run has asked for so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Start,
    Reconciling,
    Raised,
}

/// What follows from the clusters' status.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Request a full sync from the first to the second peer of each pair. Each may hold a
    /// different part of what the cluster lost, and a write that one of them lacks could be taken
    /// for one that it has deleted.
    Reconcile(Vec<(ClusterId, ClusterId)>),
    /// Raise the incarnation unless it is `to` already, then let the cluster return where it is
    /// fenced.
    Raise {
        to: Incarnation,
        fenced_by: Vec<ClusterId>,
    },
    /// Fence the cluster at this peer, whose own rejoin waits for the cluster's lost history. Each
    /// would otherwise wait for the other's state.
    Release(ClusterId),
    /// This peer's rejoin and the cluster's wait for each other. One of them must be fenced, and only
    /// the operator knows which.
    Overlap(ClusterId, String),
    Wait(String),
    /// Every link is live; lines for the operator.
    Done(Vec<String>),
    Refuse(String),
}

/// The status of the rejoining cluster and of its peers.
pub struct Mesh {
    pub own: Status,
    pub peers: Vec<Status>,
}

fn links_to(from: &Status, to: ClusterId) -> impl Iterator<Item = &LinkStatus> {
    from.links.iter().filter(move |link| link.peer == to)
}

fn standing_at(at: &Status, of: &Status) -> Option<Standing> {
    at.map.peer(of.map.cluster).map(|peer| peer.standing)
}

impl Mesh {
    pub fn next(&self, stage: Stage, force: bool) -> Step {
        let (id, name) = (self.own.map.cluster, &self.own.map.name);
        let mut fenced_by = Vec::new();
        for peer in &self.peers {
            let other = &peer.map.name;
            let Some(record) = peer.map.peer(id) else {
                return Step::Refuse(format!(
                    "`{name}` is no peer of `{other}`: run \
                     `flotilla link add {name} --cluster {other}` first"
                ));
            };
            if peer.must_rejoin(&self.own) {
                return Step::Refuse(format!(
                    "it is `{other}` that must rejoin: run {}. If both \
                     clusters were restored, empty the one with the older copy and rejoin that one",
                    Action::Rejoin(other.clone())
                ));
            }
            if record.standing == Standing::Fenced {
                fenced_by.push(peer.map.cluster);
            }
        }
        let diverged = self.peers.iter().any(|peer| self.own.must_rejoin(peer));
        let pairs: Vec<_> = self.pairs().map(|(a, b)| (a.map.cluster, b.map.cluster)).collect();
        let only_fenced = !force && !diverged && !fenced_by.is_empty();
        if let [peer] = &self.peers[..]
            && stage == Stage::Start
            && diverged
            && fenced_by.is_empty()
            && standing_at(&self.own, peer) == Some(Standing::Returning)
        {
            return match peer.map.homes.iter().any(|home| home.discard.is_some()) {
                true => Step::Wait(format!("`{}` has not finished its rewind", peer.map.name)),
                false => Step::Release(peer.map.cluster),
            };
        }
        match stage {
            Stage::Start if force || diverged || !fenced_by.is_empty() => {
                return match self.obstacle() {
                    Some(reason) => Step::Refuse(reason),
                    None if pairs.is_empty() => self.raise(fenced_by, only_fenced),
                    None => Step::Reconcile(pairs),
                };
            }
            Stage::Reconciling => {
                if let Some(reason) = self.obstacle() {
                    return Step::Refuse(reason);
                }
                let reason = self
                    .pairs()
                    .find_map(|(from, to)| waits(from, to, &BTreeSet::new(), &mut Vec::new()));
                return reason.map_or_else(|| self.raise(fenced_by, only_fenced), Step::Wait);
            }
            Stage::Start | Stage::Raised => {}
        }
        let mut incoming = self.peers.iter().flat_map(|peer| links_to(peer, id));
        if let Some(link) = incoming.find(|it| it.refusal() == Some(RefusalKind::PeerTooOld)) {
            return Step::Refuse(link.detail.clone());
        }
        if let Some(step) = self.overlap() {
            return step;
        }
        let (mut lines, missing) = (Vec::new(), self.missing_copies());
        let blocked = BTreeSet::from_iter(missing.iter().flat_map(|it| self.own.groups_of(it.0)));
        for peer in &self.peers {
            let ways = [(peer, &self.own, &BTreeSet::new()), (&self.own, peer, &blocked)];
            let waits = |(from, to, skipped)| waits(from, to, skipped, &mut lines);
            if let Some(reason) = ways.into_iter().find_map(waits) {
                return Step::Wait(reason);
            }
        }
        let is_held_up = |link: &&LinkStatus| {
            link.state == LinkState::NeedsMerge && blocked.contains(&link.group)
        };
        let held_up = self.own.links.iter().find(is_held_up).map(|link| link.group);
        let is_cause =
            |it: &&(&str, _)| held_up.is_some_and(|id| self.own.groups_of(it.0).contains(&id));
        if let Some((namespace, at)) = missing.iter().find(is_cause) {
            return Step::Refuse(format!(
                "`{namespace}` cannot finish its rejoin while `{at}` lacks it: run `flotilla \
                 namespace create {namespace} --like-peers --cluster {at}`, and then this command"
            ));
        }
        let at = self.own.map.incarnation;
        lines.push(match stage {
            Stage::Raised => {
                format!("`{name}` has rejoined at incarnation {at}: its links are live")
            }
            _ => {
                format!(
                    "`{name}` is at incarnation {at} and its links are live: nothing to do for them"
                )
            }
        });
        Step::Done(lines)
    }

    /// The cluster's synced namespaces that a peer lacks, each with that peer. A rejoining group
    /// sends nothing to the others before it has that peer's state.
    fn missing_copies(&self) -> Vec<(&str, &str)> {
        let synced = self.own.map.served_namespaces().filter(|it| it.spec.synced);
        let all = synced.flat_map(|it| self.peers.iter().map(|peer| (it.spec.name.as_str(), peer)));
        let missing = all.filter(|(name, peer)| peer.map.namespace_named(name).is_none());
        missing.map(|(name, peer)| (name, peer.map.name.as_str())).collect()
    }

    /// The links among the peers.
    fn pairs(&self) -> impl Iterator<Item = (&Status, &Status)> {
        let all = self.peers.iter().flat_map(|from| self.peers.iter().map(move |to| (from, to)));
        all.filter(|(from, to)| from.map.peer(to.map.cluster).is_some_and(|peer| peer.counts()))
    }

    /// Why a rejoin would be unsafe or would never finish.
    fn obstacle(&self) -> Option<String> {
        let name = &self.own.map.name;
        if let Some(released) = self.peers.iter().find(|peer| peer.health.is_none()) {
            let other = &released.map.name;
            return Some(format!(
                "the PD of `{other}` runs release 0.1.0 and does not report which incarnations of \
                 `{name}` it has seen: upgrade it, or set `incarnation` in the pd.toml of `{name}` \
                 above any that it has had, restart its PDs, and run `flotilla link return {name}` \
                 wherever it is fenced"
            ));
        }
        let peers = Vec::from_iter(self.peers.iter().map(|it| &it.cluster));
        let regions = self.regions();
        let second = regions.second_to_rejoin(&peers)?;
        let other = &second.map.name;
        let fences: Vec<String> = std::iter::once(&self.own)
            .chain(&self.peers)
            .filter(|at| at.map.peer(second.map.cluster).is_some_and(|it| it.counts()))
            .map(|at| Action::FenceAt(other.clone(), at.map.name.clone()).to_string())
            .collect();
        Some(format!(
            "`{other}` must rejoin too, and clusters rejoin one at a time: run {}, then \
             {}, then {}",
            fences.join(" and "),
            regions.command_to_return(self.own.map.cluster),
            regions.command_to_return(second.map.cluster)
        ))
    }

    /// The step if the rejoins of the cluster and a peer each wait for the other's state.
    fn overlap(&self) -> Option<Step> {
        let (own, regions) = (&self.own, self.regions());
        let waits_for =
            |from: &Status, to: &Status| from.withholds_state(to.map.cluster, to.map.cluster);
        let peer = self.peers.iter().find(|peer| waits_for(peer, own) && waits_for(own, peer))?;
        let [ours, theirs] = [(own, peer), (peer, own)].map(|(older, at)| {
            let fence = Action::FenceAt(older.map.name.clone(), at.map.name.clone());
            format!("{fence} and then {}", regions.command_to_return(older.map.cluster))
        });
        let (name, other) = (&own.map.name, &peer.map.name);
        let why = format!(
            "the rejoins of `{name}` and `{other}` wait for each other. If `{name}` has the older \
             copy, run {ours}. If `{other}` has, run {theirs}"
        );
        Some(Step::Overlap(peer.map.cluster, why))
    }

    fn regions(&self) -> Regions<'_> {
        Regions::of(self.peers.iter().chain([&self.own]))
    }

    /// A wiped cluster has forgotten its earlier incarnations, but its peers have not.
    ///
    /// A cluster that is `only_fenced` keeps an incarnation that no peer has seen, as after an
    /// interrupted run: it has shipped nothing in it, and still needs the state of every peer.
    /// That may not hold for a peer that it had fenced itself, which is then not live yet.
    fn raise(&self, fenced_by: Vec<ClusterId>, only_fenced: bool) -> Step {
        let present = self.own.map.incarnation;
        let (mut highest, mut keep) = (present, only_fenced);
        for peer in &self.peers {
            let Some(link) = links_to(peer, self.own.map.cluster).next() else {
                return Step::Wait(format!("no syncer of `{}` has reported", peer.map.name));
            };
            // Zero if the peer has no record of any.
            let seen = link.peer_incarnation.unwrap_or(Incarnation(0));
            highest = highest.max(seen);
            keep &= (1..present.0).contains(&seen.0)
                && standing_at(&self.own, peer) == Some(Standing::Live);
        }
        let to = if keep { present } else { Incarnation(highest.0.saturating_add(1)) };
        Step::Raise { to, fenced_by }
    }
}

/// Why one direction of a link is not live yet. Namespaces that it cannot carry go to `notes`.
/// The `blocked` groups of the sender are not expected to get the full sync that they need.
fn waits(
    from: &Status,
    to: &Status,
    blocked: &BTreeSet<GroupId>,
    notes: &mut Vec<String>,
) -> Option<String> {
    let (sender, receiver) = (&from.map.name, &to.map.name);
    let groups = from.map.namespaces.iter().map(|info| from.groups_of(&info.spec.name).len());
    if standing_at(from, to).is_some() && links_to(from, to.map.cluster).count() < groups.sum() {
        return Some(format!("the syncers of `{sender}` have not reported all groups"));
    }
    for link in links_to(from, to.map.cluster) {
        let (state, detail) = (link.state.word(), &link.detail);
        // A rejoin cannot make a peer create or sync a namespace.
        if link.state == LinkState::Refused
            && link.refusal().is_some_and(RefusalKind::is_not_replicated)
        {
            let note = format!("not replicated from `{sender}` to `{receiver}`: {detail}");
            if !notes.contains(&note) {
                notes.push(note);
            }
        } else if link.state == LinkState::NeedsMerge && blocked.contains(&link.group) {
            continue;
        } else if !link.state.is_served() {
            return Some(format!("{sender} -> {receiver} is {state}: {detail}"));
        } else if link.peer_incarnation.is_some_and(|seen| seen < to.map.incarnation) {
            return Some(format!(
                "`{sender}` has not seen the new incarnation of `{receiver}` yet"
            ));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::{ClusterHealth, ClusterMap, LinkReason, PeerCluster};

    fn cluster(id: u8, name: &str, peer_name: &str) -> Status {
        let peer = ClusterId(3 - id);
        let mut json = serde_json::json!({ "replicas": [], "links": [], "problems": [] });
        json["map"] = serde_json::to_value(ClusterMap::new(ClusterId(id), name)).unwrap();
        let mut status: Status = serde_json::from_value(json).unwrap();
        status.health = Some(ClusterHealth::default());
        status.map.peers =
            vec![PeerCluster { id: peer, name: peer_name.into(), ..Default::default() }];
        let link = LinkStatus::new(GroupId(1), peer, LinkState::Live);
        status.links = vec![LinkStatus { peer_incarnation: Some(Incarnation(1)), ..link }];
        status
    }

    fn mesh() -> Mesh {
        Mesh { own: cluster(2, "west", "east"), peers: vec![cluster(1, "east", "west")] }
    }

    fn stop(status: &mut Status, reason: LinkReason) {
        (status.links[0].state, status.links[0].reason) = (LinkState::Refused, Some(reason));
    }

    fn raise(to: u32, fenced_by: &[u8]) -> Step {
        let fenced_by = fenced_by.iter().map(|id| ClusterId(*id)).collect();
        Step::Raise { to: Incarnation(to), fenced_by }
    }

    #[test]
    fn the_incarnation_is_raised_once_and_above_all_that_a_peer_has_seen() {
        let mut mesh = mesh();
        assert!(
            matches!(mesh.next(Stage::Start, false), Step::Done(_)),
            "a repeated run changes nothing"
        );
        assert_eq!(mesh.next(Stage::Start, true), raise(2, &[]));
        stop(&mut mesh.own, LinkReason::SenderRolledBack);
        mesh.peers[0].links[0].peer_incarnation = Some(Incarnation(4));
        assert_eq!(mesh.next(Stage::Start, false), raise(5, &[]));
        mesh.own.map.incarnation = Incarnation(5);
        assert!(matches!(mesh.next(Stage::Raised, true), Step::Wait(_)));
        mesh.own.links[0].state = LinkState::Disconnected;
        assert!(
            matches!(mesh.next(Stage::Start, false), Step::Wait(_)),
            "an interrupted run resumes"
        );
        mesh.own.links[0].state = LinkState::Live;
        assert!(matches!(mesh.next(Stage::Start, false), Step::Wait(_)), "east has not noticed");
        mesh.peers[0].links[0].peer_incarnation = Some(Incarnation(5));
        assert!(matches!(mesh.next(Stage::Start, false), Step::Done(_)));
    }

    #[test]
    fn a_peer_whose_rejoin_waits_for_an_older_copy_is_released_first() {
        let mut mesh = mesh();
        mesh.own.map.peers[0].standing = Standing::Returning;
        stop(&mut mesh.own, LinkReason::SenderRolledBack);
        assert_eq!(mesh.next(Stage::Start, false), Step::Release(ClusterId(1)));
        mesh.peers[0].map.peers[0].standing = Standing::Fenced;
        assert_eq!(mesh.next(Stage::Start, false), raise(2, &[1]));
    }

    #[test]
    fn several_peers_reconcile_first() {
        let mut mesh = mesh();
        let mut north = cluster(1, "north", "west");
        north.map.cluster = ClusterId(3);
        north.map.peers.push(mesh.own.map.peers[0].clone());
        north.links.push(LinkStatus::new(GroupId(1), ClusterId(1), LinkState::Merging));
        mesh.peers.push(north);
        let pairs = vec![(ClusterId(3), ClusterId(1))];
        assert_eq!(mesh.next(Stage::Start, true), Step::Reconcile(pairs));
        assert!(matches!(mesh.next(Stage::Reconciling, true), Step::Wait(_)));
        assert!(matches!(mesh.next(Stage::Start, true), Step::Reconcile(_)), "the next run");
        assert!(how_to_resume(Stage::Reconciling, false).contains("a longer --timeout"));
        mesh.peers[1].links[1].state = LinkState::Live;
        assert_eq!(mesh.next(Stage::Reconciling, false), raise(2, &[]));
    }

    fn refusal(mesh: &Mesh, stage: Stage) -> String {
        match mesh.next(stage, false) {
            Step::Refuse(reason) => reason,
            step => panic!("{step:?}"),
        }
    }

    /// West and its peers east and north, in a full mesh.
    fn three() -> Mesh {
        let names = [(1, "east"), (2, "west"), (3, "north")];
        let [east, west, north] = names.map(|(id, name)| {
            let mut status = cluster(1, name, "");
            status.map.cluster = ClusterId(id);
            let link = status.links.remove(0);
            status.map.peers.clear();
            for (peer, name) in names.into_iter().filter(|(peer, _)| *peer != id) {
                let id = ClusterId(peer);
                status.map.peers.push(PeerCluster { id, name: name.into(), ..Default::default() });
                status.links.push(LinkStatus { peer: id, ..link.clone() });
            }
            status
        });
        Mesh { own: west, peers: vec![east, north] }
    }

    #[test]
    fn a_second_cluster_that_must_rejoin_is_to_be_fenced_first() {
        let mut wiped = three();
        stop(&mut wiped.own, LinkReason::SenderRolledBack);
        assert!(matches!(wiped.next(Stage::Start, false), Step::Reconcile(_)));
        stop(&mut wiped.peers[1], LinkReason::SenderRolledBack);
        for stage in [Stage::Start, Stage::Reconciling] {
            let why = refusal(&wiped, stage);
            assert!(why.contains("fence north --cluster west"), "{why}");
            assert!(why.contains("fence north --cluster east"), "{why}");
        }

        let mut fenced = three();
        for peer in &mut fenced.peers[0].map.peers {
            peer.standing = Standing::Fenced;
        }
        let why = refusal(&fenced, Stage::Start);
        assert!(why.contains("fence north --cluster west"), "{why}");
        assert!(!why.contains("--cluster east"), "{why}");
        // Once west has fenced north, it is left out.
        fenced.peers.truncate(1);
        assert_eq!(fenced.next(Stage::Start, false), raise(2, &[1]));
    }

    #[test]
    fn a_second_cluster_that_was_cut_off_is_to_fail_back() {
        let mut mesh = three();
        mesh.peers[0].map.peers.iter_mut().for_each(|it| it.standing = Standing::Fenced);
        assert!(refusal(&mesh, Stage::Start).ends_with("`flotilla link rejoin north`"));
        let home = serde_json::json!({
            "namespace": 1, "home": { "epoch": 2, "cluster": 1 }, "name": "east", "failed_over_from": 3,
        });
        mesh.peers[0].map.homes.push(serde_json::from_value(home).unwrap());
        let why = refusal(&mesh, Stage::Start);
        assert!(why.ends_with("rejoin west`, then `flotilla failback --to north`"), "{why}");
    }

    #[test]
    fn rejoins_that_wait_for_each_other_leave_the_choice_to_the_operator() {
        let wait_for = |status: &mut Status, id| {
            let link = &mut status.links[0];
            link.state = LinkState::NeedsMerge;
            link.detail = flotilla_topology::refusal::rejoining([ClusterId(id)]);
        };
        for mut mesh in [mesh(), three()] {
            wait_for(&mut mesh.own, 1);
            assert!(matches!(mesh.next(Stage::Raised, false), Step::Wait(_)));
            wait_for(&mut mesh.peers[0], 2);
            let Step::Overlap(ClusterId(1), why) = mesh.next(Stage::Raised, false) else {
                panic!()
            };
            for fence in
                ["copy, run `flotilla link fence west", "has, run `flotilla link fence east"]
            {
                assert!(why.contains(fence), "{why}");
            }
        }
    }

    #[test]
    fn a_namespace_that_waits_for_a_peer_without_it_is_named_instead_of_awaited() {
        use serde_json::{from_value, json};
        let mut mesh = three();
        let info =
            json!({ "id": 1, "name": "jobs", "partitions": 1, "replicas": 1, "synced": true });
        let group = json!({
            "id": 1, "namespace": 1, "slots": flotilla_topology::slot::SlotRange::ALL, "birth": [],
            "replicas": [], "preferred_leader": "n1",
        });
        let add_jobs = |to: &mut Status| {
            to.map.namespaces.push(from_value(info.clone()).unwrap());
            to.map.groups.push(from_value(group.clone()).unwrap());
        };
        add_jobs(&mut mesh.own);
        add_jobs(&mut mesh.peers[1]);
        mesh.own.links[1].state = LinkState::NeedsMerge;
        let why = refusal(&mesh, Stage::Raised);
        assert!(
            why.contains("`flotilla namespace create jobs --like-peers --cluster east`"),
            "{why}"
        );
        add_jobs(&mut mesh.peers[0]);
        assert!(matches!(mesh.next(Stage::Raised, false), Step::Wait(_)));
    }

    #[test]
    fn a_run_that_was_interrupted_before_the_return_does_not_raise_again() {
        let mut mesh = mesh();
        mesh.peers[0].map.peers[0].standing = Standing::Fenced;
        mesh.own.map.incarnation = Incarnation(2);
        assert_eq!(mesh.next(Stage::Start, false), raise(2, &[1]));
        assert_eq!(mesh.next(Stage::Start, true), raise(3, &[1]));
        mesh.own.map.peers[0].standing = Standing::Returning;
        assert_eq!(mesh.next(Stage::Start, false), raise(3, &[1]), "west had fenced east");
        mesh.own.map.peers[0].standing = Standing::Live;
        for seen in [0, 2] {
            mesh.peers[0].links[0].peer_incarnation = Some(Incarnation(seen));
            assert_eq!(mesh.next(Stage::Start, false), raise(3, &[1]), "{seen}");
        }
        assert!(how_to_resume(Stage::Raised, true).contains("without --force"));
        assert!(!how_to_resume(Stage::Reconciling, true).contains("--force"));
    }

    #[test]
    fn a_peer_with_a_released_pd_is_refused() {
        let mut mesh = mesh();
        stop(&mut mesh.own, LinkReason::SenderRolledBack);
        mesh.peers[0].health = None;
        mesh.peers[0].links[0].peer_incarnation = None;
        assert!(refusal(&mesh, Stage::Start).contains("pd.toml"));
    }

    #[test]
    fn a_fenced_cluster_returns_and_the_intact_one_is_refused() {
        let mut mesh = mesh();
        mesh.peers[0].map.peers[0].standing = Standing::Fenced;
        assert_eq!(mesh.next(Stage::Start, false), raise(2, &[1]));
        stop(&mut mesh.own, LinkReason::ReceiverRolledBack);
        assert!(
            matches!(mesh.next(Stage::Start, true), Step::Refuse(why) if why.contains("rejoin east"))
        );
    }

    #[test]
    fn a_cluster_that_cannot_read_its_peer_is_refused_instead_of_awaited() {
        use flotilla_topology::policy::FormatLevel;
        let mut mesh = mesh();
        let why = flotilla_topology::refusal::peer_too_old(
            "jobs",
            FormatLevel::SIX,
            "west",
            FormatLevel::FOUR,
        );
        let link = &mut mesh.peers[0].links[0];
        (link.state, link.detail) = (LinkState::Refused, why.clone());
        assert_eq!(mesh.next(Stage::Raised, false), Step::Refuse(why));
    }
}

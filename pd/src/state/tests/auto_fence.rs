//! Automatic fencing of a cluster that is beyond its backlog budget, and reconciliation afterwards.

use super::*;
use flotilla_failover::policy::{Guard, Policy};
use flotilla_failover::record::Record;
use flotilla_topology::api::{Home, LinkOp, LinkState, LinkStatus, PeerView, Standing, View};
use flotilla_topology::ids::Incarnation;

const WEST: ClusterId = ClusterId(2);
const NORTH: ClusterId = ClusterId(3);

/// An operator's request about the link to north.
fn link(op: LinkOp) -> PdRequest {
    PdRequest::Link { peer: "north".into(), op, dry_run: false }
}

/// One of three clusters, and its view of the other two.
struct Three {
    world: World,
    /// The states of the links to west and north.
    links: [LinkState; 2],
    /// The peers that are behind the retained log.
    outrun: Vec<ClusterId>,
    /// West's and north's views of each other; `None` if not reported.
    views: [Option<View>; 2],
    /// A peer without a view still reports, but does not know the other peer.
    strangers: bool,
    /// The incarnation of west and north.
    incarnation: Incarnation,
    /// The version of their meshes.
    mesh: u64,
    /// Requested full syncs stay unfinished.
    merges_wait: bool,
    /// The groups whose links are down, each with its detail.
    down: Vec<(GroupId, String)>,
}

impl Three {
    fn new(fence_after_seconds: Option<u64>) -> Three {
        let mut settings = Settings { fence_after_seconds, ..settings(3, 3) };
        let north = PeerCluster { id: NORTH, name: "north".into(), ..settings.peers[0].clone() };
        settings.peers.push(north);
        let mut world = World::new(settings);
        for name in ["n1", "n2", "n3"] {
            world.register(name, "e1");
        }
        world.register_syncer("s1");
        let mut three = Three::of(world);
        three.pass(10);
        three
    }

    fn of(world: World) -> Three {
        Three {
            world,
            links: [LinkState::Live; 2],
            outrun: vec![],
            views: [Some(View::Counts); 2],
            strangers: false,
            incarnation: Incarnation(1),
            mesh: 1,
            merges_wait: false,
            down: vec![],
        }
    }

    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.world.now_ms += 1000;
            for name in ["n1", "n2", "n3"] {
                let mut replicas = self.world.statuses(name);
                let leads = replicas.iter_mut().filter(|replica| replica.leads);
                leads.for_each(|replica| replica.outrun.clone_from(&self.outrun));
                self.world.ask(PdRequest::NodeHeartbeat {
                    name: name.into(),
                    replicas,
                    report: None,
                });
            }
            let groups: Vec<GroupId> = self.world.held("s1").iter().map(|one| one.group).collect();
            let peers = self.world.state.map().peers.clone();
            let merged = |peer| {
                let asked = peers.iter().find(|known| known.id == peer)?.merge_epoch;
                Some(asked.saturating_sub(u64::from(self.merges_wait)))
            };
            let link = |(peer, state)| {
                let merged = merged(peer);
                let one =
                    move |g: &GroupId| LinkStatus { merged, ..LinkStatus::new(*g, peer, state) };
                groups.iter().map(one)
            };
            let mut links =
                Vec::from_iter([WEST, NORTH].into_iter().zip(self.links).flat_map(link));
            for (group, detail) in &self.down {
                for link in links.iter_mut().filter(|it| it.group == *group) {
                    (link.state, link.detail) = (LinkState::Disconnected, detail.clone());
                }
            }
            let pairs = [(WEST, NORTH), (NORTH, WEST)].into_iter().zip(self.views);
            let view = |((by, of), view): ((ClusterId, ClusterId), Option<View>)| {
                let of_us = (ClusterId(1), View::Counts);
                let stranger = view.is_none() && self.strangers;
                let of = stranger.then(Vec::new).or_else(|| Some(vec![(of, view?)]))?;
                let of = [vec![of_us], of].concat();
                Some(PeerView {
                    by,
                    of,
                    life: self.incarnation,
                    mesh: self.mesh,
                    level: FormatLevel::CURRENT,
                })
            };
            let views = pairs.filter_map(view).collect();
            let name = "s1".into();
            self.world.ask(PdRequest::SyncerHeartbeat { name, links: Some(links), views });
        }
    }

    fn north(&self) -> (Standing, bool) {
        let peers = &self.world.state.map().peers;
        let north = peers.iter().find(|peer| peer.id == NORTH).expect("it is a peer");
        (north.standing, north.overdue)
    }

    fn north_is_away(&mut self) {
        self.links[1] = LinkState::Disconnected;
        self.outrun = vec![NORTH];
        self.views[1] = None;
    }
}

#[test]
fn who_is_away_beyond_its_budget_is_fenced_when_the_others_agree() {
    let mut three = Three::new(Some(60));
    three.north_is_away();
    three.pass(59);
    assert_eq!(three.north(), (Standing::Live, false));
    let problems = three.world.state.status().cluster.problems;
    assert!(problems.iter().any(|line| line.contains("beyond its backlog budget for 5")));
    let epoch = three.world.state.map().epoch;
    three.pass(5);
    assert_eq!(three.north(), (Standing::Live, true), "west does not find so");
    assert_eq!(three.world.state.map().epoch, epoch, "nobody has to do anything for that");
    three.views[0] = Some(View::Overdue);
    three.pass(1);
    assert_eq!(three.north(), (Standing::Fenced, false));
    let west = three.world.state.map().peers[0].clone();
    assert_eq!(west.merge_epoch, 1, "the survivors level what they have of it");
    // It does not come back by itself.
    three.links[1] = LinkState::Live;
    three.pass(90);
    assert_eq!(three.north(), (Standing::Fenced, false));
}

#[test]
fn who_comes_back_in_time_is_not_fenced() {
    let mut three = Three::new(Some(60));
    three.north_is_away();
    three.views[0] = Some(View::Overdue);
    three.pass(50);
    three.links[1] = LinkState::Merging;
    three.pass(50);
    three.links[1] = LinkState::Disconnected;
    three.pass(50);
    assert_eq!(three.north(), (Standing::Live, false), "the time began anew");
    three.world.restart();
    three.pass(50);
    assert_eq!(three.north(), (Standing::Live, false), "and with each start of PD");
    three.pass(20);
    assert_eq!(three.north().0, Standing::Fenced);
}

#[test]
fn nobody_is_fenced_by_who_sees_nobody_has_other_troubles_or_is_not_asked_to() {
    let never = |three: &mut Three| {
        three.pass(200);
        let peers = three.world.state.map().peers.clone();
        assert!(peers.iter().all(|peer| peer.standing == Standing::Live && !peer.overdue));
    };
    let mut alone = Three::new(Some(60));
    alone.links = [LinkState::Disconnected; 2];
    (alone.outrun, alone.views) = (vec![WEST, NORTH], [None, None]);
    never(&mut alone);

    let mut torn = Three::new(Some(60));
    torn.north_is_away();
    torn.links[0] = LinkState::Stalled;
    torn.views[0] = Some(View::Overdue);
    never(&mut torn);

    let mut within = Three::new(Some(60));
    within.north_is_away();
    within.outrun.clear();
    never(&mut within);

    let mut slow = Three::new(Some(60));
    slow.north_is_away();
    slow.links[1] = LinkState::CatchingUp;
    never(&mut slow);

    let mut paused = Three::new(Some(60));
    paused.north_is_away();
    paused.views[0] = Some(View::Overdue);
    paused.world.ask(link(LinkOp::Pause));
    never(&mut paused);

    let mut unasked = Three::new(None);
    unasked.north_is_away();
    unasked.views[0] = Some(View::Overdue);
    never(&mut unasked);
}

#[test]
fn of_two_clusters_none_gives_up_the_other_and_a_stranger_to_a_fence_has_no_say() {
    let mut two = World::new(Settings { fence_after_seconds: Some(60), ..settings(3, 3) });
    for name in ["n1", "n2", "n3"] {
        two.register(name, "e1");
    }
    two.register_syncer("s1");
    let mut two = Three::of(two);
    (two.links, two.views) = ([LinkState::Disconnected; 2], [None, None]);
    two.outrun = vec![WEST];
    two.pass(200);
    let west = two.world.state.map().peers[0].clone();
    assert_eq!((west.standing, west.overdue), (Standing::Live, true), "it takes an operator");

    // North has fenced west, which counts here: it could be the other's witness against us.
    let mut three = Three::new(Some(60));
    three.links[0] = LinkState::Disconnected;
    three.outrun = vec![WEST];
    three.views = [None, Some(View::Fenced)];
    three.pass(61);
    assert_eq!(three.world.state.map().peers[0].standing, Standing::Fenced, "that one is the same");
    let mut three = Three::new(Some(60));
    three.north_is_away();
    three.views[0] = Some(View::Overdue);
    let south = PeerCluster {
        id: ClusterId(4),
        name: "south".into(),
        ..three.world.settings.peers[0].clone()
    };
    three.world.settings.peers.push(south);
    three.world.restart();
    three.pass(200);
    assert_eq!(three.north(), (Standing::Live, false), "south was not heard, and does not move");
}

/// Operators fence at one cluster after the other.
#[test]
fn who_fences_later_is_sent_once_more_what_the_others_had() {
    let mut three = Three::new(None);
    three.north_is_away();
    three.world.ask(link(LinkOp::Fence));
    let merges = |three: &Three| three.world.state.map().peers[0].merge_epoch;
    three.pass(20);
    assert_eq!(merges(&three), 1, "west takes nothing of it yet");
    let reason = three.world.refused(link(LinkOp::Remove));
    assert!(reason.contains("`west` has not fenced it"), "{reason}");
    three.views[0] = Some(View::Fenced);
    three.pass(1);
    let reason = three.world.refused(link(LinkOp::Remove));
    assert!(reason.contains("`west` is receiving our copy"), "{reason}");
    three.pass(20);
    assert_eq!(merges(&three), 2);
    // West lifts the fence, and then fences again.
    three.views[0] = Some(View::Counts);
    three.pass(1);
    three.views[0] = Some(View::Fenced);
    three.pass(20);
    assert_eq!(merges(&three), 3);
    three.world.restart();
    three.pass(20);
    assert_eq!(merges(&three), 3, "once for each fence");
    three.world.ask(link(LinkOp::Remove));
    assert_eq!(three.world.state.map().peers.len(), 1);
}

/// The peer's groups have dropped their record of the full sync, and PD has not seen why.
#[test]
fn a_fence_that_was_taken_back_unheard_and_set_anew_is_answered_again() {
    let mut three = Three::new(None);
    three.north_is_away();
    three.world.ask(link(LinkOp::Fence));
    (three.views[0], three.mesh) = (Some(View::Fenced), 2);
    three.pass(20);
    let merges = |three: &Three| three.world.state.map().peers[0].merge_epoch;
    assert_eq!(merges(&three), 2);
    (three.views[0], three.mesh) = (None, 0);
    three.pass(20);
    assert_eq!(merges(&three), 2);
    (three.views[0], three.mesh) = (Some(View::Fenced), 4);
    three.pass(4);
    assert_eq!(merges(&three), 2, "its groups may not go by it yet");
    three.pass(20);
    assert_eq!(merges(&three), 3);
    three.world.restart();
    three.pass(20);
    assert_eq!(merges(&three), 3, "once for each version");
}

#[test]
fn who_is_fenced_is_remembered_until_the_others_have_merged_what_was_had_of_it() {
    let mut three = Three::new(None);
    three.north_is_away();
    three.world.ask(link(LinkOp::Fence));
    let has_problem = |three: &Three, words: &str| {
        let problems = three.world.state.status().cluster.problems;
        problems
            .iter()
            .any(|line| line.contains(words) && line.contains("tombstone collection is paused"))
    };
    assert!(has_problem(&three, "`west` has not fenced `north`"));
    (three.views[0], three.merges_wait) = (Some(View::Fenced), true);
    for state in [LinkState::Live, LinkState::Paused, LinkState::Disconnected, LinkState::Refused] {
        three.links[0] = state;
        three.pass(20);
        let reason = three.world.refused(link(LinkOp::Remove));
        assert!(reason.contains("`west` is receiving our copy"), "{state:?}: {reason}");
        assert!(has_problem(&three, "`west` is receiving our copy"));
    }
    three.merges_wait = false;
    three.pass(1);
    assert!(!has_problem(&three, "`west`"));
    (three.views[0], three.strangers, three.mesh) = (None, true, 2);
    three.pass(1);
    assert!(!has_problem(&three, "`west`"), "it removed north, and waits for nothing");
    three.strangers = false;
    three.pass(1);
    three.world.ask(link(LinkOp::Remove));
    assert_eq!(three.world.state.map().peers.len(), 1, "it has it, though it is not heard now");

    let mut three = Three::new(None);
    three.north_is_away();
    three.views[0] = None;
    three.pass(1);
    three.world.ask(link(LinkOp::Fence));
    let reason = three.world.refused(link(LinkOp::Remove));
    assert!(reason.contains("`west` is unreachable"), "{reason}");
    assert!(has_problem(&three, "`west` is unreachable"));
}

#[test]
fn who_returns_is_live_when_its_merge_is_done_and_not_when_it_begins() {
    let mut three = Three::new(None);
    three.world.ask(link(LinkOp::Fence));
    three.pass(1);
    three.merges_wait = true;
    three.world.ask(link(LinkOp::Return));
    for state in [LinkState::Live, LinkState::Merging, LinkState::Disconnected] {
        three.links[1] = state;
        three.pass(5);
        assert_eq!(three.north().0, Standing::Returning, "{state:?}");
    }
    three.merges_wait = false;
    three.pass(5);
    assert_eq!(three.north().0, Standing::Returning, "nothing reaches it");
    three.links[1] = LinkState::CatchingUp;
    three.pass(1);
    assert_eq!(three.north().0, Standing::Live);
}

#[test]
fn a_returning_peer_is_live_although_it_lacks_a_namespace() {
    let mut three = Three::new(None);
    three.world.ask(PdRequest::CreateNamespace { spec: spec("jobs", 2, 3) });
    let (guard, first_home) =
        (Guard { automatic: true, ..Guard::default() }, Home { epoch: 1, cluster: WEST });
    let policy = Policy { guard, max_loss_ms: 0, since: 0, first_home, forced: None, set: None };
    three.world.state.durable_mut().votes.insert("jobs".into(), Record::new(policy));
    three.world.ask(link(LinkOp::Fence));
    let map = three.world.state.map();
    let jobs = map.namespace_named("jobs").unwrap().id;
    let groups = map.groups.iter().filter(|it| it.namespace == jobs);
    three.down = groups.map(|it| (it.id, String::new())).collect();
    three.pass(10);
    three.world.ask(link(LinkOp::Return));
    three.pass(5);
    assert_eq!(three.north().0, Standing::Returning, "it may have the namespace");
    // The other group is trying again, and shows no refusal.
    three.down[0].1 = flotilla_topology::refusal::no_namespace("jobs");
    three.links[1] = LinkState::Merging;
    three.pass(5);
    assert_eq!(three.north().0, Standing::Returning, "the other namespace is not whole");
    three.links[1] = LinkState::Live;
    three.pass(1);
    assert!(three.world.state.is_automatic("jobs"));
    assert_eq!(three.north().0, Standing::Live);
}

#[test]
fn a_fence_is_advised_only_where_it_is_missing() {
    for (view, advice) in [(View::Counts, "fence it at `west` too"), (View::Fenced, "same already")]
    {
        let mut three = Three::new(None);
        three.north_is_away();
        three.views[0] = Some(view);
        three.pass(1);
        let output = format!("{:?}", three.world.ask(link(LinkOp::Fence)));
        assert!(output.contains(advice), "{output}");
    }
}

#[test]
fn who_came_after_a_fence_is_named() {
    let mut three = Three::new(None);
    three.north_is_away();
    three.world.ask(link(LinkOp::Fence));
    (three.views[0], three.strangers) = (None, true);
    three.pass(1);
    let problems = three.world.state.status().cluster.problems;
    assert!(
        problems.iter().any(|line| line.contains("`west` does not know `north`")),
        "{problems:?}"
    );
    three.world.ask(link(LinkOp::Remove));
    assert_eq!(three.world.state.map().peers.len(), 1);
}

/// West has fenced north, too, and these are the links to it.
fn levelling(three: &mut Three, state: LinkState, detail: Option<&str>) {
    let held = three.world.held("s1").into_iter().filter(|_| detail.is_some());
    let links = held.map(|one| LinkStatus {
        detail: detail.unwrap_or_default().into(),
        merged: Some(0),
        ..LinkStatus::new(one.group, WEST, state)
    });
    let links = Some(links.collect());
    three.world.ask(PdRequest::SyncerHeartbeat { name: "s1".into(), links, views: vec![] });
}

#[test]
fn nobody_waits_for_groups_that_another_cluster_does_not_have() {
    let mut three = Three::new(None);
    three.north_is_away();
    three.world.ask(link(LinkOp::Fence));
    (three.views[0], three.merges_wait) = (Some(View::Fenced), true);
    three.pass(20);
    levelling(&mut three, LinkState::Refused, Some("partial mesh: it is so"));
    let reason = three.world.refused(link(LinkOp::Remove));
    assert!(reason.contains("are not merged yet (partial mesh: it is so)"), "{reason}");
    let lacks = "no namespace `default` here: create it first";
    levelling(&mut three, LinkState::Refused, Some(lacks));
    three.world.ask(link(LinkOp::Remove));
    assert_eq!(three.world.state.map().peers.len(), 1);
}

#[test]
fn what_syncers_have_not_told_yet_is_no_problem() {
    let mut three = Three::new(None);
    three.north_is_away();
    three.world.ask(link(LinkOp::Fence));
    three.views[0] = Some(View::Fenced);
    three.pass(20);
    levelling(&mut three, LinkState::Live, None);
    let problems = three.world.state.status().cluster.problems;
    assert!(!problems.iter().any(|line| line.contains("`west`")), "{problems:?}");
    let reason = three.world.refused(link(LinkOp::Remove));
    assert!(reason.contains("have not reported yet"), "{reason}");
    three.pass(1);
    three.world.ask(link(LinkOp::Remove));
    assert_eq!(three.world.state.map().peers.len(), 1);
}

/// An operator may let a peer return before it raises its incarnation. The full sync sent then
/// belongs to the previous one.
#[test]
fn who_begins_another_life_is_sent_everything() {
    let mut three = Three::new(None);
    let merges = |three: &Three| three.world.state.map().peers[1].merge_epoch;
    assert_eq!(merges(&three), 0);
    for op in [LinkOp::Fence, LinkOp::Return] {
        three.world.ask(link(op));
    }
    three.pass(5);
    assert_eq!((three.north().0, merges(&three)), (Standing::Live, 1));
    three.incarnation = Incarnation(2);
    three.pass(1);
    assert_eq!(merges(&three), 2);
    three.world.restart();
    three.pass(5);
    assert_eq!(merges(&three), 2, "once for each life");
}

/// After an upgrade, a peer's previous incarnation is unknown.
#[test]
fn who_is_first_heard_in_a_later_life_is_sent_everything() {
    let mut three = Three::new(None);
    let mut records = three.world.records.clone();
    let peers = String::from_utf8(records["peers"].clone()).unwrap();
    let forgotten = peers.replace("\"life\":1", "\"life\":0");
    assert_ne!(peers, forgotten);
    records.insert("peers".into(), forgotten.into());
    three.world.records = records;
    three.world.restart();
    three.incarnation = Incarnation(2);
    three.pass(1);
    let merges = |three: &Three| three.world.state.map().peers[1].merge_epoch;
    assert_eq!(merges(&three), 1);
    three.pass(5);
    assert_eq!(merges(&three), 1, "once for each life");
}

#[test]
fn a_live_link_to_which_nothing_comes_is_a_problem() {
    let mut three = Three::new(None);
    let live =
        |group| LinkStatus { lag_seconds: 90.0, ..LinkStatus::new(group, WEST, LinkState::Live) };
    let links = three.world.held("s1").iter().map(|one| live(one.group)).collect();
    let (name, views) = ("s1".into(), vec![]);
    three.world.ask(PdRequest::SyncerHeartbeat { name, links: Some(links), views });
    let problems = three.world.state.status().cluster.problems;
    assert!(problems.iter().any(|line| line.contains("90 s behind")), "{problems:?}");
}

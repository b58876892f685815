//! What the PD of a cluster that an automatic failover has fenced may ask.

use super::*;
use flotilla_topology::api::{Home, LinkOp, LosslessTakeover};

const EAST: ClusterId = ClusterId(1);
const WEST: ClusterId = ClusterId(2);

fn link(peer: &str, op: LinkOp) -> PdRequest {
    PdRequest::Link { peer: peer.into(), op, dry_run: false }
}

fn set(epoch: u64, cluster: ClusterId) -> PdRequest {
    let (home, failed_over_from) = (Home { epoch, cluster }, Some(WEST));
    PdRequest::SetHome { name: "default".into(), home, failed_over_from }
}

impl World {
    /// East has taken `default` over from west.
    fn after_takeover() -> World {
        let mut world = east();
        world.pass(2_000, &["n1", "n2", "n3"], &[]);
        world.ask(set(2, EAST));
        world.fence_west_until_return();
        world
    }

    fn fence_west_until_return(&mut self) {
        let before = self.state.clone();
        self.state.fence_until_return(WEST);
        store(&mut self.records, &self.state.publish(&before));
    }

    fn allows(&mut self, from: ClusterId, request: PdRequest) -> bool {
        let answer = self.input(Input::PeerRequest { from, request });
        matches!(answer, Some(PdResponse::Done | PdResponse::LinkPlan { .. }))
    }

    fn expects_west(&self) -> bool {
        let status = self.state.status();
        let expects = status.facts.expected_returns.contains(&WEST);
        assert_eq!(status.expects_return(WEST), expects, "release 0.3.0 reads the notice");
        expects
    }
}

#[test]
fn a_peer_may_ask_only_for_its_own_rejoin_and_only_until_it_is_live() {
    let mut world = World::after_takeover();
    world.restart();
    assert!(world.expects_west());
    assert!(!world.allows(ClusterId(3), link("west", LinkOp::Return)));
    assert!(world.allows(WEST, set(5, EAST)) && world.allows(WEST, link("2", LinkOp::Return)));
    for request in [
        set(6, WEST),
        link("west", LinkOp::Fence),
        link("east", LinkOp::Rejoin { incarnation: Incarnation(2) }),
        PdRequest::DiscardCutOff { name: "default".into(), cut_off_ms: 1 },
        PdRequest::DropNamespace { name: "default".into() },
        PdRequest::PeerLive { peer: WEST },
        PdRequest::WatchMap { revision: 0 },
    ] {
        assert!(!world.allows(WEST, request.clone()), "{request:?}");
    }
    world.ask(PdRequest::PeerLive { peer: WEST });
    assert!(!world.expects_west() && !world.allows(WEST, set(7, EAST)));
    world.ask(link("west", LinkOp::Fence));
    assert!(!world.allows(WEST, link("west", LinkOp::Return)), "the permission has ended");
}

#[test]
fn an_operators_fence_holds_whether_it_comes_before_or_after_the_failover() {
    let mut world = World::after_takeover();
    world.ask(link("west", LinkOp::Fence));
    world.restart();
    assert!(!world.expects_west() && !world.allows(WEST, link("west", LinkOp::Return)));
    world.fence_west_until_return();
    assert!(!world.expects_west());
}

#[test]
fn the_notices_of_a_pd_are_shown_while_it_repeats_them() {
    let mut world = east();
    let is_shown = |world: &World| world.state.health().notices.contains(&"saved".to_owned());
    world.input(Input::ReturnNotices {
        stage: ReturnStage::Rejoining,
        pd: "p2".into(),
        lines: vec!["saved".into()],
    });
    world.input(Input::ReturnNotices {
        stage: ReturnStage::Rejoining,
        pd: "p1".into(),
        lines: Vec::new(),
    });
    assert!(is_shown(&world) && world.state.status().facts.rejoining);
    world.pass(6_000, &["n1", "n2", "n3"], &[]);
    assert!(!is_shown(&world) && !world.state.status().facts.rejoining);
}

#[test]
fn a_takeovers_fence_spares_a_namespace_until_it_moves_or_an_operator_fences() {
    for end in [set(2, EAST), link("west", LinkOp::Fence)] {
        let mut world = east();
        world.pass(2_000, &["n1", "n2", "n3"], &[]);
        world.fence_west_until_return();
        world.restart();
        assert_eq!(world.state.spared_names(WEST).as_deref(), Some("default"));
        world.ask(end);
        assert_eq!(world.state.status().facts.spared, []);
    }
    assert_eq!(World::after_takeover().state.status().facts.spared, []);
}

#[test]
fn the_progress_of_a_rejoin_is_shown_only_beside_problems() {
    let mut world = east();
    world.register_syncer("s1");
    world.beat(&["n1", "n2", "n3"], &["s1"]);
    for group in world.held("s1") {
        let (group, learner) = (group.group, group.learner);
        world.ask(PdRequest::LearnerReady { name: "s1".into(), group, learner });
    }
    let report = |world: &mut World, stage: ReturnStage| {
        world.input(Input::ReturnNotices { stage, pd: "p1".into(), lines: vec!["step".into()] });
        let status = world.state.status();
        let is_shown = status.health.iter().flat_map(|it| &it.notices).any(|it| it == "step");
        (is_shown, status.facts.may_rejoin, status.facts.cut_off_files)
    };
    assert_eq!(report(&mut world, ReturnStage::Rejoining), (false, true, false));
    assert_eq!(report(&mut world, ReturnStage::Blocked), (true, false, false));
    assert_eq!(report(&mut world, ReturnStage::Idle), (true, true, true));
    world.fence_west_until_return();
    assert_eq!(report(&mut world, ReturnStage::Rejoining), (true, true, false));
    let status = world.state.status();
    assert!(status.problems[status.facts.region_problems[0]].contains("`west` is fenced"));
}

#[test]
fn a_lossless_takeover_is_reported_after_the_return_until_the_home_moves() {
    let counts = |world: &World| {
        let facts = world.state.status().facts;
        (facts.lossless_takeovers.len(), facts.past_lossless_takeovers.len())
    };
    let (mut world, mut takeover) = (World::after_takeover(), LosslessTakeover::default());
    (takeover.namespace, takeover.from) = ("default".into(), WEST);
    let before = world.state.clone();
    world.state.record_mut(WEST).lossless.push(takeover);
    store(&mut world.records, &world.state.publish(&before));
    assert!(world.allows(WEST, set(5, EAST)) && world.allows(WEST, link("2", LinkOp::Return)));
    assert_eq!(counts(&world), (1, 0));
    world.ask(PdRequest::PeerLive { peer: WEST });
    assert_eq!(counts(&world), (0, 1));
    world.ask(set(7, EAST));
    assert_eq!(counts(&world), (0, 0));
}

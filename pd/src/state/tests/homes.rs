//! Assignments of homes, and what PD makes of the groups' reports.

use super::*;
use flotilla_topology::api::{GroupHome, Home, HomeState, LinkOp, NodeReport};

const EAST: ClusterId = ClusterId(1);
const WEST: ClusterId = ClusterId(2);

fn set(epoch: u64, cluster: ClusterId) -> PdRequest {
    let home = Home { epoch, cluster };
    PdRequest::SetHome { name: "default".into(), home, failed_over_from: None }
}

impl World {
    /// Three nodes that have reported their format level.
    fn for_homes() -> World {
        let mut world = east();
        world.pass(2_000, &["n1", "n2", "n3"], &[]);
        world
    }

    /// Every group reports an assignment.
    fn report_home(&mut self, epoch: u64, cluster: ClusterId, adjust: impl Fn(&mut GroupHome)) {
        let map = self.state.map().clone();
        let report = |group: &GroupInfo| {
            let mut report = GroupHome {
                group: group.id,
                incarnation: map.incarnation,
                applied: 1,
                home: Home { epoch, cluster },
                name: if cluster == EAST { "east" } else { "west" }.into(),
                open: cluster == EAST,
                rejoining: false,
                waits_for: Vec::new(),
                cut_off: Vec::new(),
                discarded_ms: 0,
            };
            adjust(&mut report);
            report
        };
        let homes = map.groups.iter().map(report).collect();
        let (replicas, report) = (self.statuses("n1"), NodeReport { homes, ..Default::default() });
        self.ask(PdRequest::NodeHeartbeat { name: "n1".into(), replicas, report: Some(report) });
    }

    fn home_state(&self) -> HomeState {
        self.state.status().homes()[0].state
    }

    fn home_problems(&self) -> String {
        let mut lines = crate::state::problems::Problems::default();
        self.state.home_problems(&mut lines);
        Vec::from_iter(lines.found.into_iter().map(|it| it.text)).join("\n")
    }
}

#[test]
fn only_a_greater_assignment_replaces_a_home_and_it_survives_a_restart() {
    let mut world = World::for_homes();
    for request in [set(2, EAST), set(2, EAST), set(2, WEST)] {
        assert_eq!(world.ask(request), PdResponse::Done);
    }
    assert!(world.refused(set(2, EAST)).contains("has made `west` the home"));
    assert!(world.refused(set(3, ClusterId(9))).contains("not a peer"));
    assert!(world.refused(set(u64::MAX, EAST)).contains("epoch"));
    world.restart();
    assert_eq!(world.state.map().homes[0].name, "west");
    world.ask(PdRequest::Link { peer: "west".into(), op: LinkOp::Fence, dry_run: false });
    assert!(world.refused(set(3, WEST)).contains("fenced"));
    assert!(world.home_problems().contains("is fenced"));
}

#[test]
fn a_namespace_is_created_with_its_home_once() {
    let mut world = World::for_homes();
    let create = |name: &str, home: &str| PdRequest::CreateHomeNamespace {
        spec: spec(name, 1, 3),
        options: Default::default(),
        home: home.into(),
    };
    assert!(world.refused(create("jobs", "mars")).contains("known clusters: east, west"));
    assert_eq!(world.ask(create("jobs", "west")), world.ask(create("jobs", "2")));
    assert_eq!(world.state.map().home_named("jobs").unwrap().home.cluster, WEST);
    assert!(world.refused(create("jobs", "east")).contains("namespace home jobs east"));
}

#[test]
fn pd_follows_the_groups_and_reports_a_home_that_does_not_open() {
    let mut world = World::for_homes();
    world.report_home(3, WEST, |_| {});
    assert_eq!(world.state.map().homes[0].home, Home { epoch: 3, cluster: WEST });
    assert_eq!(world.home_state(), HomeState::ReadOnly);
    world.ask(set(4, EAST));
    for second in 0..=5 {
        assert_eq!(world.home_problems(), "", "after {second} s");
        world.report_home(4, EAST, |it| (it.open, it.waits_for) = (false, vec![WEST]));
        world.now_ms += 1_000;
    }
    assert!(world.home_problems().contains("waited 5 s for `west`"), "{}", world.home_problems());
    world.report_home(4, EAST, |_| {});
    assert_eq!((world.home_state(), world.home_problems().as_str()), (HomeState::Open, ""));
}

#[test]
fn a_discarded_namespace_is_loading_from_the_next_incarnation_until_it_is_refilled() {
    let mut world = World::for_homes();
    let discard = || PdRequest::DiscardCutOff { name: "default".into(), cut_off_ms: 70 };
    assert!(world.refused(discard()).contains("has no home"));
    world.report_home(3, WEST, |_| {});
    world.ask(discard());
    let is_loading = |world: &World| {
        let map = world.state.map();
        map.policy(map.namespaces[0].id).loading
    };
    assert!(!is_loading(&world));
    let op = LinkOp::Rejoin { incarnation: Incarnation(2) };
    world.ask(PdRequest::Link { peer: "east".into(), op, dry_run: false });
    world.ask(discard());
    world.report_home(3, WEST, |it| (it.discarded_ms, it.incarnation) = (70, Incarnation(1)));
    world.report_home(3, WEST, |it| (it.discarded_ms, it.rejoining) = (70, it.group.0 == 2));
    assert!(is_loading(&world) && world.home_problems().contains("LOADING"));
    world.report_home(3, WEST, |it| it.discarded_ms = 70);
    assert_eq!((is_loading(&world), world.home_state()), (false, HomeState::ReadOnly));
}

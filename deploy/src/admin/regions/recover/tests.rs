use super::plan::{Advice, Obstacle, REPEATS_MAX, is_futile};
use super::step::Step;
use flotilla_procedures::course::{GIVE_UP_AFTER, STEP_AFTER};
use flotilla_topology::api::{
    ClusterHealth, ClusterMap, ClusterStatus, Home, LinkState, LinkStatus, MemberHealth,
    NamespaceHome, NamespaceInfo, NamespaceSpec, PeerCluster, Problem, Spared, Standing, Status,
};
use flotilla_topology::ids::{ClusterId, GroupId, NamespaceId, Role};
use flotilla_topology::regions::{Action, Regions, Remedy, TAKEOVER_WAIT};

fn advice(change: impl FnOnce(&mut Remedy)) -> Advice {
    let mut remedy = Remedy::default();
    change(&mut remedy);
    Advice::of_remedy(&remedy)
}

fn jobs() -> NamespaceInfo {
    let spec = NamespaceSpec { name: "jobs".into(), partitions: 1, replicas: 1, synced: true };
    NamespaceInfo { id: NamespaceId(1), spec, switched: false, options: Default::default() }
}

fn create_at(at: &str) -> Action {
    Action::Create(jobs(), at.into(), "east".into())
}

/// East, which syncs `jobs` with west.
fn east_with(standing: Standing) -> Status {
    let mut map = ClusterMap::new(ClusterId(1), "east");
    map.namespaces.push(jobs());
    map.peers.push(PeerCluster {
        id: ClusterId(2),
        name: "west".into(),
        standing,
        ..Default::default()
    });
    ClusterStatus { map, replicas: vec![], links: vec![], problems: vec![], health: None }.into()
}

fn as_home(mut east: Status) -> Status {
    east.map.homes.push(NamespaceHome {
        namespace: NamespaceId(1),
        home: Home { epoch: 1, cluster: ClusterId(1) },
        name: "east".into(),
        failed_over_from: None,
        discard: None,
    });
    east
}

#[test]
fn a_fence_exposes_the_returning_copy_unless_it_has_a_home_or_is_spared() {
    let east = east_with(Standing::Fenced);
    let fencing = Regions::of([&east]);
    assert_eq!(fencing.exposed("west", "west"), ["jobs"]);
    assert!(fencing.exposed("west", "east").is_empty());
    assert_eq!(fencing.exposed("north", "east"), ["jobs"], "north adopts the fence");
    let mut sparing = east_with(Standing::Fenced);
    sparing.facts.spared.push(Spared::new(ClusterId(2), [NamespaceId(1)].into()));
    for east in [sparing, as_home(east_with(Standing::Fenced))] {
        assert!(Regions::of([&east]).exposed("west", "west").is_empty());
    }
}

#[test]
fn the_reason_to_stop_names_the_step_and_not_this_command() {
    let (found, why) = Advice::of(&[east_with(Standing::Fenced)], &[]);
    assert_eq!(found, Advice::Stop(Obstacle::Down));
    assert!(why.contains("link rejoin west") && !why.contains("flotilla recover"), "{why}");
}

#[test]
fn a_takeover_is_awaited_for_as_long_as_the_status_advises() {
    let (mut statuses, silent) = ([as_home(east_with(Standing::Live))], ["west".to_owned()]);
    statuses[0].map.homes[0].home.cluster = ClusterId(2);
    assert_eq!(Advice::of(&statuses, &silent).0, Advice::Stop(Obstacle::Silent));
    statuses[0].facts.protected.push("jobs".into());
    assert_eq!(Advice::of(&statuses, &silent).0, Advice::Stop(Obstacle::NoTakeover));
    let next = Regions::of(&statuses).summary(&silent).next.text;
    assert!(next.contains(&format!("within {} s", TAKEOVER_WAIT.as_secs())), "{next}");
}

#[test]
fn a_wait_names_the_work_in_progress() {
    let mut statuses = [east_with(Standing::Live)];
    statuses[0].links.push(LinkStatus::new(GroupId(1), ClusterId(2), LinkState::Merging));
    assert_eq!(Advice::Wait.awaited(&statuses, "Wait."), "Wait; running full syncs from `east`: 1");
}

#[test]
fn a_home_that_has_not_opened_is_awaited() {
    let (found, why) = Advice::of(&[as_home(east_with(Standing::Live))], &[]);
    assert_eq!((found, why.as_str()), (Advice::Wait, "`jobs` in `east` is not open yet"));
}

#[test]
fn a_remedy_that_can_lose_a_write_is_left_to_the_operator() {
    for action in [
        Action::Failover("west".into(), vec![]),
        Action::ForcedFailover("west".into(), vec![]),
        Action::Fence("east".into()),
        Action::FenceAt("east".into(), "west".into()),
        Action::DropLease("jobs".into(), "west".into()),
        Action::DropStrict("jobs".into(), "west".into()),
        Action::Sync("jobs".into(), "west".into()),
        create_at("east"),
    ] {
        let found = advice(|it| it.action = Some(action.clone()));
        assert_eq!(found, Advice::Stop(Obstacle::Choice), "{action}");
    }
    assert_eq!(advice(|it| it.needs_choice = true), Advice::Stop(Obstacle::Choice));
}

#[test]
fn a_safe_remedy_is_taken_once_its_clusters_are_back() {
    for action in [
        Action::Failback("west".into()),
        Action::Rejoin("west".into()),
        Action::Resume("west".into(), "east".into()),
        create_at("west"),
    ] {
        let step = Step::of(&action).unwrap();
        assert!(step.to_string().starts_with(&action.to_string()), "{step}");
        assert_eq!(advice(|it| it.action = Some(action.clone())), Advice::Take(step));
        let found = advice(|it| (it.start, it.action) = (Some("west".into()), Some(action)));
        assert_eq!(found, Advice::Stop(Obstacle::Down));
    }
    assert_eq!(advice(|_| ()), Advice::Wait);
}

#[test]
fn regions_without_a_crisis_are_not_always_healthy() {
    let map = ClusterMap::new(ClusterId(1), "east");
    let mut east =
        ClusterStatus { map, replicas: vec![], links: vec![], problems: vec![], health: None };
    let of =
        |it: &ClusterStatus, silent: &[String]| Advice::of(&[Status::from(it.clone())], silent).0;
    assert_eq!(of(&east, &[]), Advice::Healthy);
    assert_eq!(of(&east, &["west: no answer".to_owned()]), Advice::Stop(Obstacle::Silent));
    east.links.push(LinkStatus::new(GroupId(1), ClusterId(2), LinkState::Merging));
    assert_eq!(of(&east, &[]), Advice::Wait);
    east.links.clear();
    east.problems.push("a replica lags".into());
    assert_eq!(of(&east, &[]), Advice::Wait);
    let mut only_forwarding = Status::from(east.clone());
    only_forwarding.facts.forwarding_problems.push(0);
    assert_eq!(Advice::of(&[only_forwarding], &[]).0, Advice::Wait, "the status exits with 1");
    east.map.peers.push(PeerCluster { id: ClusterId(2), paused: true, ..Default::default() });
    assert_eq!(of(&east, &[]), Advice::Stop(Obstacle::Paused));
    let dead = MemberHealth {
        role: Role::Node,
        name: "n1".into(),
        alive: false,
        leads: false,
        heartbeats: 0,
        certificate_seconds_left: None,
        unreachable: Vec::new(),
    };
    east.health = Some(ClusterHealth { members: vec![dead], ..Default::default() });
    assert_eq!(of(&east, &[]), Advice::Stop(Obstacle::Down));
}

#[test]
fn an_unattended_split_stops_the_command_once_nothing_else_is_left() {
    let mut east = east_with(Standing::Live);
    east.problems.push("no command works on the split".into());
    east.facts.staging_problems.push(0);
    assert_eq!(Advice::of(&[as_home(east.clone())], &[]).0, Advice::Wait);
    east.map.peers.clear();
    let mut statuses = [east];
    let (found, why) = Advice::of(&statuses, &[]);
    assert_eq!(found, Advice::Stop(Obstacle::Split));
    assert_eq!(why, "in `east`, no command works on the split");
    statuses[0].problems.push("a replica lags".into());
    assert_eq!(Advice::of(&statuses, &[]).0, Advice::Wait);
}

#[test]
fn a_wait_asks_for_an_operator_once_no_problem_may_pass_by_itself() {
    let reporting = |needs: &[bool]| {
        let problems = needs.iter().map(|needs_operator| {
            let mut problem = Problem::default();
            (problem.needs_operator, problem.text) = (*needs_operator, "trouble".into());
            problem
        });
        let mut east = east_with(Standing::Live);
        east.map.peers.clear();
        east.problems = east.facts.set_problems(problems.collect());
        east
    };
    let wait = |why: &str| (Advice::Wait, why.to_owned());
    assert_eq!(
        Advice::of(&[reporting(&[true])], &[]),
        wait("`east` needs an operator, because trouble")
    );
    assert_eq!(Advice::of(&[reporting(&[true, false])], &[]), wait("in `east`, trouble"));
}

#[test]
fn a_step_is_taken_soon_and_given_up_only_once_the_status_has_caught_up() {
    let step = Step::Failback("east".into());
    let again = Advice::Take(step.clone());
    assert_eq!(again.delay(&[]), Some(STEP_AFTER));
    assert_eq!(again.delay(&[step]), Some(GIVE_UP_AFTER));
    assert_eq!(Advice::Stop(Obstacle::Down).delay(&[]), Some(GIVE_UP_AFTER));
    assert_eq!(Advice::Stop(Obstacle::NoTakeover).delay(&[]), Some(TAKEOVER_WAIT));
    assert_eq!(Advice::Wait.delay(&[]), None);
}

#[test]
fn steps_that_undo_each_other_are_futile() {
    let (steps, mut taken) = (["east", "west"].map(|name| Step::Rejoin(name.into())), Vec::new());
    for step in steps.iter().cycle().take(2 * REPEATS_MAX) {
        assert!(!is_futile(step, &taken));
        taken.push(step.clone());
    }
    assert!(is_futile(&steps[0], &taken));
}

#[test]
fn a_region_that_is_too_old_stops_the_command() {
    use flotilla_topology::api::{LinkState, LinkStatus};
    use flotilla_topology::policy::FormatLevel;
    let mut east = east_with(Standing::Returning);
    let detail = flotilla_topology::refusal::peer_too_old(
        "jobs",
        FormatLevel::SIX,
        "west",
        FormatLevel::FOUR,
    );
    let link = LinkStatus::new(GroupId(1), ClusterId(2), LinkState::Refused);
    east.links.push(LinkStatus { detail: detail.clone(), ..link });
    assert_eq!(Advice::of(&[east], &[]), (Advice::Stop(Obstacle::TooOld), detail));
}

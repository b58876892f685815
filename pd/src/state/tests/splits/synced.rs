//! Splits of synced namespaces, and the refill of a child.

use super::*;
use flotilla_topology::api::{GroupHome, GroupSafeTime, Home, LinkOp, PeerView};

const EAST: ClusterId = ClusterId(1);
const WEST: ClusterId = ClusterId(2);
const PAUSE: SplitRequest = SplitRequest::Pause { staging: STAGING, force: false };

/// A cluster whose synced `jobs` has one group and a live link.
fn linked() -> World {
    let mut world = east();
    world.ask(PdRequest::CreateNamespace { spec: spec("jobs", 1, 3) });
    world.register_syncer("s1");
    report(&mut world, |_, _| {});
    report_links(&mut world, |_| {});
    report_peer(&mut world, PeerCopy::Ready);
    world
}

/// The same as a standby that splits `jobs` into four groups.
fn standby() -> World {
    let mut world = linked();
    set_home(&mut world, 1, WEST);
    assert_eq!(start(&mut world, 4), Ok(true));
    world
}

fn report_links(world: &mut World, change: impl Fn(&mut LinkStatus)) {
    let live = |group| LinkStatus::new(group, WEST, LinkState::Live);
    let mut links = Vec::from_iter(ids(world, JOBS).into_iter().map(live));
    links.iter_mut().for_each(change);
    let (life, level) = (Incarnation(1), FormatLevel::FIVE);
    let views = vec![PeerView { by: WEST, of: Vec::new(), life, mesh: 1, level }];
    world.ask(PdRequest::SyncerHeartbeat { name: "s1".into(), links: Some(links), views });
}

fn report_peer(world: &mut World, copy: PeerCopy) {
    world.input(Input::PeerCopies(PeerCopies::from([((STAGING, WEST), copy)])));
}

/// Assigns the home, and lets the parent report it with a safe time.
fn set_home(world: &mut World, epoch: u64, cluster: ClusterId) {
    let home = Home { epoch, cluster };
    let request = PdRequest::SetHome { name: "jobs".into(), home, failed_over_from: None };
    assert_eq!(world.ask(request), PdResponse::Done);
    report(world, |load, report| {
        load.groups.retain(|it| it.group <= PARENT);
        let (received_ms, delivered_ms) = (Some(7), Some(7));
        let time = GroupSafeTime { group: PARENT, peer: WEST, received_ms, delivered_ms };
        report.safe_times.push(time);
        report.homes.push(GroupHome {
            group: PARENT,
            incarnation: Incarnation(1),
            applied: 1,
            home,
            name: String::new(),
            open: cluster == EAST,
            rejoining: false,
            waits_for: Vec::new(),
            cut_off: Vec::new(),
            discarded_ms: 0,
        });
    });
}

fn link(world: &mut World, op: LinkOp) {
    let answer = world.ask(PdRequest::Link { peer: "west".into(), op, dry_run: false });
    assert!(matches!(answer, PdResponse::LinkPlan { .. }), "{answer:?}");
}

fn colocate() -> PdRequest {
    let (name, colocated) = ("jobs".into(), Some(true));
    PdRequest::ConfigureNamespace { name, colocated, publish: None, dry_run: false }
}

fn has_notice(world: &World, part: &str) -> bool {
    world.state.health().notices.iter().any(|line| line.contains(part))
}

#[test]
fn the_swap_itself_moves_the_assignments_and_staging_never_counts() {
    let mut world = linked();
    set_home(&mut world, 1, WEST);
    let learner = world.held("s1").last().unwrap().learner;
    world.ask(PdRequest::LearnerReady { name: "s1".into(), group: PARENT, learner });
    assert_eq!(start(&mut world, 128), Ok(true));
    world.input(Input::Tick);
    assert_eq!((world.held("s1").len(), world.group(PARENT).learners.len()), (9, 1));
    let attempt = pause(&mut world);
    assert!(swap(&mut world, attempt));
    assert!(world.held("s1").iter().skip(8).map(|it| it.group).eq(ids(&world, JOBS)));
    assert!(world.group(PARENT).learners.is_empty() && world.state.status().links.is_empty());
    world.input(Input::Tick);
    assert!(world.state.map().home_of(STAGING).is_none(), "the parent still reports a home");
}

#[test]
fn children_get_a_limited_time_for_their_first_reports() {
    let mut world = standby();
    let attempt = pause(&mut world);
    assert!(swap(&mut world, attempt));
    for (safe_ms, is_problem) in [(Some(7), false), (None, true)] {
        report_links(&mut world, |link| link.state = LinkState::Disconnected);
        assert_eq!(world.state.safe_times().last().unwrap().received_ms, safe_ms);
        assert_eq!(world.has_problem("disconnected"), is_problem);
        world.pass(4_000, &["n1", "n2", "n3"], &["s1"]);
    }
}

#[test]
fn an_obstacle_ends_a_pause_delays_the_next_and_is_named() {
    type Cause = fn(&mut World);
    let causes: [(&str, Cause); 7] = [
        ("`west` is fenced", |world| link(world, LinkOp::Fence)),
        ("to `west` is paused", |world| link(world, LinkOp::Pause)),
        ("is stalled", |world| report_links(world, |it| it.state = LinkState::Stalled)),
        ("3.0 s behind", |world| {
            report_links(world, |it| (it.backlog_entries, it.lag_seconds) = (1, 3.0));
        }),
        ("colocated in `west`", |world| report_peer(world, PeerCopy::Colocated)),
        ("does not say", |world| report_peer(world, PeerCopy::Unknown)),
        ("below format level 5", |world| {
            world.state.live.hear_syncer("s1").views = Arc::default();
            world.state.record_mut(WEST).level = Some(FormatLevel::FOUR);
        }),
    ];
    for (text, cause) in causes {
        let mut world = standby();
        let attempt = pause(&mut world);
        cause(&mut world);
        assert!(!swap(&mut world, attempt) && thaws(&world, attempt), "{text}");
        let PdResponse::Scheduled { plan } = send(&mut world, PAUSE) else { panic!("{text}") };
        assert!(plan.lines[0].contains(text) && has_notice(&world, text), "{plan:?}");
    }
}

#[test]
fn a_new_home_ends_any_pause_without_the_children_and_keeps_the_copy() {
    for (home, is_inherited) in [(WEST, false), (EAST, false), (EAST, true)] {
        let mut world = standby();
        let attempt = pause(&mut world);
        if is_inherited {
            world.restart();
        }
        set_home(&mut world, 2, home);
        assert_eq!(phase(&world), Some(SplitPhase::Copying));
        assert!(!swap(&mut world, attempt));
        assert_eq!(matches!(send(&mut world, PAUSE), PdResponse::Refused { .. }), home == EAST);
    }
}

#[test]
fn only_a_check_ignores_the_home_and_colocation() {
    let mut world = linked();
    world.ask(colocate());
    assert!(start(&mut world, 4).unwrap_err().contains("colocate jobs --off"));
    set_home(&mut world, 1, EAST);
    assert!(start(&mut world, 4).unwrap_err().contains("--partitions 4 --all-clusters"));
    let before = world.records.clone();
    let answer = send(&mut world, SplitRequest::Check { partitions: 4, force: false });
    assert!(format!("{answer:?}").contains("for up to 1.7 s"), "{answer:?}");
    assert_eq!(world.records, before);
    assert!(standby().refused(colocate()).contains("is being split"));
}

#[test]
fn a_namespace_splits_without_peers_and_with_peers_that_lack_it() {
    for has_peer in [true, false] {
        let mut world = linked();
        let detail = flotilla_topology::refusal::no_namespace("jobs");
        report_links(&mut world, |it| (it.state, it.detail) = (LinkState::Refused, detail.clone()));
        report_peer(&mut world, PeerCopy::Unknown);
        if !has_peer {
            link(&mut world, LinkOp::Fence);
            link(&mut world, LinkOp::Remove);
            set_home(&mut world, 1, EAST);
        }
        assert_eq!(start(&mut world, 4), Ok(true));
        let attempt = pause(&mut world);
        assert!(swap(&mut world, attempt));
    }
}

#[test]
fn the_original_home_is_stored_until_it_is_cleared_or_cancelled() {
    for end in [SplitRequest::ReturnHome { to: None }, SplitRequest::Cancel] {
        let mut world = standby();
        for to in [WEST, ClusterId(9)] {
            send(&mut world, SplitRequest::ReturnHome { to: Some(to) });
        }
        world.restart();
        report(&mut world, |_, _| {});
        assert_eq!(world.state.status().facts.split_homes["jobs"], WEST);
        assert!(has_notice(&world, "leaves the home in `west`"));
        send(&mut world, end);
        assert!(world.state.status().facts.split_homes.is_empty());
    }
}

#[test]
fn an_unfilled_child_keeps_the_parents_and_lets_the_command_go_on_even_in_a_home() {
    let mut world = standby();
    let (children, attempt) = (ids(&world, STAGING), pause(&mut world));
    assert!(swap(&mut world, attempt));
    set_home(&mut world, 2, EAST);
    report(&mut world, |load, _| {
        load.splits.unfilled.extend(children.first());
        load.splits.opened.extend(children.iter().skip(1));
        load.splits.released.insert(PARENT);
    });
    assert!(world.has_problem("`flotilla namespace split jobs --partitions 4 --yes`"));
    assert_eq!(world.state.safe_times().last().unwrap().received_ms, None);
    assert_eq!((start(&mut world, 4), phase(&world)), (Ok(true), Some(SplitPhase::Swapped)));
}

#[test]
fn an_unattended_split_is_a_problem_of_staging_only() {
    let mut world = standby();
    world.pass(30_000, &["n1", "n2", "n3"], &["s1"]);
    let status = world.state.status();
    let index = status.problems.iter().position(|it| it.contains("no command has worked")).unwrap();
    assert!(status.facts.staging_problems.contains(&index));
    for (namespace, lacks_leader) in [(STAGING, false), (JOBS, true)] {
        let mut cluster = (*status).clone();
        cluster.health.as_mut().unwrap().leaderless = Vec::from_iter(ids(&world, namespace));
        assert_eq!(cluster.lacks_serving_leader(), lacks_leader);
    }
}

#[test]
fn only_a_rewind_from_before_the_swap_has_the_parents() {
    let layout = |map: &ClusterMap| Vec::from_iter(map.groups_of(JOBS).map(|it| (it.id, it.slots)));
    let mut world = standby();
    let (parents, attempt) = (layout(world.state.map()), pause(&mut world));
    assert!(swap(&mut world, attempt));
    let status = world.state.status();
    for (rewind, groups) in [(1, parents), (2, layout(&status.map))] {
        let map = status.map.before_rewind(Incarnation(rewind), &status.facts.former_groups);
        assert_eq!(layout(&map), groups);
    }
}

#[test]
fn refused_requests_in_any_cluster_stop_only_the_first_swap() {
    use flotilla_topology::api::{MixedCount, MixedSlots};
    let pauses = |own: u64, peer, force| {
        let mut world = linked();
        let counts = (own > 0).then(|| MixedCount::new(JOBS, MixedSlots::REFUSED, own));
        report(&mut world, |load, _| {
            load.mixed_slots = Some(MixedSlots::new(60, counts.iter().cloned().collect()));
        });
        assert_eq!(start(&mut world, 4), Ok(true));
        report_peer(&mut world, peer);
        send(&mut world, SplitRequest::Pause { staging: STAGING, force });
        phase(&world) == Some(SplitPhase::Pausing)
    };
    assert!(pauses(0, PeerCopy::Ready, false));
    assert!(!pauses(1, PeerCopy::Ready, false) && !pauses(0, PeerCopy::Refusing(1), false));
    assert!(pauses(1, PeerCopy::Refusing(1), true) && pauses(1, PeerCopy::Partitioned, false));
}

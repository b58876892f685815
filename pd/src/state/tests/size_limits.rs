//! Size limits of namespaces.

use super::super::recover::recovered;
use super::*;
use flotilla_topology::api::{GroupLoad, LinkOp, MaxSize, NodeLoad, SchedulePlan, SizeLimit};
use flotilla_topology::ids::NamespaceId;
use flotilla_topology::policy::NamespaceOptions;

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const MIB: u64 = 1 << 20;
const JOBS: NamespaceId = NamespaceId(2);

/// A cluster whose namespace `jobs` has two groups and a limit of 100 MiB.
fn limited() -> World {
    let mut world = east();
    world.ask(PdRequest::CreateNamespace { spec: spec("jobs", 2, 3) });
    assert!(limit(&mut world, MaxSize::Bytes(100 * MIB), false).unwrap().changed);
    world
}

fn limit(world: &mut World, max_size: MaxSize, dry_run: bool) -> Result<SchedulePlan, String> {
    match world.input(Input::SizeLimit { name: "jobs".into(), max_size, dry_run }) {
        Some(PdResponse::Scheduled { plan }) => Ok(plan),
        Some(PdResponse::Refused { reason }) => Err(reason),
        other => panic!("{other:?}"),
    }
}

fn creation(name: &str, limit: SizeLimit) -> PdRequest {
    let mut options = NamespaceOptions::default();
    options.size_limit = Some(limit);
    PdRequest::CreateNamespaceWithOptions { spec: spec(name, 1, 3), options }
}

fn heartbeat(world: &mut World, node: &str, groups: Vec<GroupLoad>) {
    let replicas = world.statuses(node);
    world.input(Input::Request {
        clock_jump: None,
        process: 0,
        certificate_seconds_left: None,
        level: FormatLevel::CURRENT,
        load: Some(NodeLoad::new(groups, None)),
        request: PdRequest::NodeHeartbeat { name: node.into(), replicas, report: None },
    });
}

/// The nodes report every group with half of this size, which `jobs` then has.
fn report(world: &mut World, nodes: &[&str], mib: u64) {
    let groups = world.state.map().groups.iter();
    let loads = Vec::from_iter(groups.map(|it| GroupLoad::new(it.id, mib * MIB / 2, 0)));
    nodes.iter().for_each(|node| heartbeat(world, node, loads.clone()));
}

fn is_over(world: &World) -> bool {
    world.state.map().is_over_size_limit(JOBS)
}

#[test]
fn a_limit_warns_from_80_percent_refuses_above_100_and_lifts_below_95() {
    let mut world = limited();
    for (mib, warns, refuses) in [
        (79, false, false),
        (80, true, false),
        (100, true, false),
        (101, false, true),
        (95, false, true),
        (94, true, false),
        (100, true, false),
    ] {
        report(&mut world, &NODES, mib);
        let status = world.state.status();
        let has = |lines: &[String]| lines.iter().any(|line| line.contains("size limit"));
        let seen = (has(&status.health.as_ref().unwrap().notices), has(&status.problems));
        assert_eq!((seen, is_over(&world)), ((warns, refuses), refuses), "{mib} MiB");
        let size = &status.facts.namespace_sizes[1];
        assert_eq!((size.bytes, size.max_bytes), (mib * MIB, Some(100 * MIB)));
        assert!(!world.state.map().is_over_size_limit(NamespaceId(1)), "`default` has no limit");
    }
}

#[test]
fn an_exceeded_limit_does_not_stop_a_switchover() {
    let mut world = limited();
    report(&mut world, &NODES, 10);
    let local = |world: &World| world.state.status().blocking_problem();
    world.register_syncer("s1");
    let before = local(&world);
    report(&mut world, &NODES, 200);
    assert!(is_over(&world));
    assert_eq!(local(&world), before);
}

#[test]
fn a_new_pd_leader_keeps_the_decision_until_every_live_node_has_reported() {
    for (mib, outlier, expected) in [(101, 10, true), (99, 200, false)] {
        let mut world = limited();
        report(&mut world, &NODES, mib);
        world.restart();
        let epoch = world.state.map().epoch;
        world.input(Input::Tick);
        report(&mut world, &["n1"], outlier);
        report(&mut world, &["n2", "n3"], 97);
        assert_eq!((is_over(&world), world.state.map().epoch), (expected, epoch));
    }
}

#[test]
fn a_dead_node_is_not_waited_for_but_a_group_without_a_size_is() {
    let mut world = limited();
    report(&mut world, &NODES, 101);
    world.restart();
    let first = GroupLoad::new(world.state.durable.namespaces[&JOBS].first_group, MIB, 0);
    for node in ["n1", "n2"] {
        heartbeat(&mut world, node, vec![first]);
    }
    world.pass(SILENCE_MS + 250, &["n1", "n2"], &[]);
    assert!(is_over(&world));
    assert_eq!(world.state.namespace_sizes()[1].unreported_groups, 1);
    report(&mut world, &["n1", "n2"], 2);
    assert!(!is_over(&world));
}

#[test]
fn a_store_that_is_recovered_from_a_map_file_keeps_the_limit_in_force() {
    let mut world = limited();
    report(&mut world, &NODES, 101);
    let file = serde_json::to_string(&**world.state.map()).unwrap();
    let (durable, _) = recovered(&serde_json::from_str(&file).unwrap(), &world.settings).unwrap();
    world.records.clear();
    store(&mut world.records, &Durable::default().changes(&durable));
    world.restart();
    world.input(Input::Tick);
    assert!(is_over(&world));
    report(&mut world, &NODES, 94);
    let limit = world.state.map().size_limit(JOBS);
    assert_eq!(limit, SizeLimit::new(100 * MIB).ok());
}

#[test]
fn a_change_of_the_limit_takes_effect_at_once() {
    let mut world = limited();
    report(&mut world, &NODES, 101);
    report(&mut world, &NODES, 98);
    let stored = world.records.clone();
    assert!(!limit(&mut world, MaxSize::Bytes(100 * MIB), false).unwrap().changed);
    assert!(limit(&mut world, MaxSize::Unlimited, true).unwrap().changed);
    assert!(limit(&mut world, MaxSize::Bytes(50), false).unwrap_err().contains("minimum"));
    assert_eq!(world.records, stored);
    for (mib, expected) in [(99, true), (100, false), (97, true)] {
        let plan = limit(&mut world, MaxSize::Bytes(mib * MIB), false).unwrap();
        assert_eq!(is_over(&world), expected, "{mib} MiB");
        assert_eq!(plan.lines[1].contains("already holds 98.0 MiB"), mib == 97, "{plan:?}");
    }
    limit(&mut world, MaxSize::Unlimited, false).unwrap();
    assert_eq!(world.state.map().size_limit(JOBS), None);
}

#[test]
fn a_creation_takes_the_limit_without_its_state_and_can_be_repeated() {
    let mut world = east();
    let plain = SizeLimit::new(MIB).unwrap();
    let mut copied = plain;
    (copied.exceeded, copied.waits_for) = (true, Some(ClusterId(2)));
    world.ask(creation("jobs", copied));
    assert_eq!(world.state.map().size_limit(JOBS), Some(plain));
    report(&mut world, &NODES, 4);
    let (spec, options) = (spec("jobs", 1, 3), NamespaceOptions::default());
    for again in [creation("jobs", plain), PdRequest::CreateNamespaceWithOptions { spec, options }]
    {
        assert!(matches!(world.ask(again), PdResponse::Namespace { .. }));
    }
    let refusal = world.refused(creation("jobs", SizeLimit::new(2 * MIB).unwrap()));
    assert!(refusal.contains("flotilla namespace alter jobs --max-size"), "{refusal}");
    let (name, colocated) = ("jobs".into(), Some(true));
    world.ask(PdRequest::ConfigureNamespace { name, colocated, publish: None, dry_run: false });
    assert!(is_over(&world));
}

#[test]
fn a_limit_needs_format_level_5() {
    let mut world = east();
    world.ask(PdRequest::CreateNamespace { spec: spec("jobs", 2, 3) });
    let mut meta: Meta = serde_json::from_slice(&world.records["meta"]).unwrap();
    meta.format = 4;
    world.records.insert("meta".into(), serde_json::to_vec(&meta).unwrap());
    world.restart();
    world.pass(2_000, &["n1", "n2"], &[]);
    let altered = limit(&mut world, MaxSize::Bytes(MIB), false).unwrap_err();
    for refusal in [altered, world.refused(creation("more", SizeLimit::new(MIB).unwrap()))] {
        assert!(refusal.contains("needs format level 5"), "{refusal}");
    }
}

#[test]
fn the_refusal_names_a_peer_while_it_is_cut_off() {
    let mut world = limited();
    world.register_syncer("s1");
    report(&mut world, &NODES, 101);
    let set_links = |world: &mut World, state| {
        let groups = world.state.map().groups.iter();
        let links = Some(groups.map(|it| LinkStatus::new(it.id, ClusterId(2), state)).collect());
        world.ask(PdRequest::SyncerHeartbeat { name: "s1".into(), links, views: vec![] });
    };
    let waits = |world: &World| {
        world.state.map().size_limit_refusal(JOBS).unwrap().contains("wait for cluster `west`")
    };
    set_links(&mut world, LinkState::Live);
    assert!(!waits(&world));
    set_links(&mut world, LinkState::Disconnected);
    assert!(waits(&world));
    world.restart();
    world.input(Input::Tick);
    assert!(waits(&world), "until a syncer reports");
    set_links(&mut world, LinkState::CatchingUp);
    assert!(!waits(&world));
    for (op, expected) in [(LinkOp::Pause, true), (LinkOp::Fence, false)] {
        world.ask(PdRequest::Link { peer: "west".into(), op, dry_run: false });
        assert_eq!(waits(&world), expected);
    }
}

#[test]
fn many_limits_that_are_exceeded_at_once_fit_the_stores_transactions() {
    let mut world = east();
    for number in 0..=CHANGES_MAX {
        world.ask(creation(&format!("n{number}"), SizeLimit::new(MIB).unwrap()));
    }
    report(&mut world, &NODES, 4);
    world.pass(2_000, &NODES, &[]);
    let exceeded = world.state.namespace_sizes().iter().filter(|it| it.exceeded).count();
    assert_eq!(exceeded, CHANGES_MAX + 1);
}

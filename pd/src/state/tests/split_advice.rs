//! The counts of requests that mix slots, and the suggestion to split.

use super::*;
use flotilla_topology::api::{GroupLoad, MixedCount, MixedSlots, NodeDisk, NodeLoad, NodeReport};
use flotilla_topology::ids::NamespaceId;
use flotilla_topology::policy::Split;

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const GIB: u64 = 1 << 30;
const DEFAULT: NamespaceId = NamespaceId(1);
const JOBS: NamespaceId = NamespaceId(2);

/// A cluster with the synced `default` of eight groups, and the unsynced `jobs` of one.
fn with_jobs() -> World {
    let mut world = east();
    let spec = NamespaceSpec { synced: false, ..spec("jobs", 1, 3) };
    world.ask(PdRequest::CreateNamespace { spec });
    world
}

fn heartbeat(world: &mut World, node: &str, load: NodeLoad) {
    let (replicas, report) = (world.statuses(node), Some(NodeReport::default()));
    world.input(Input::Request {
        clock_jump: None,
        process: 0,
        certificate_seconds_left: None,
        level: FormatLevel::CURRENT,
        load: Some(load),
        request: PdRequest::NodeHeartbeat { name: node.into(), replicas, report },
    });
}

fn report_mixed(world: &mut World, node: &str, seconds: u64, counts: &[(&str, u64)]) {
    let counts = counts.iter().map(|&(command, count)| MixedCount::new(JOBS, command, count));
    let mut load = NodeLoad::default();
    load.mixed_slots = Some(MixedSlots::new(seconds, counts.collect()));
    heartbeat(world, node, load);
}

fn plan(world: &World) -> String {
    world.state.mixed_slots_lines(world.state.map().namespace(JOBS).unwrap()).join("\n")
}

#[test]
fn mixed_slots_are_summed_over_nodes_and_outlast_a_node_by_one_window() {
    let mut world = with_jobs();
    report_mixed(&mut world, "n1", 3_600, &[("exec", 2), ("rename", 1)]);
    report_mixed(&mut world, "n2", 600, &[("rename", 4)]);
    report_mixed(&mut world, "n3", 30, &[]);
    let found = "7 requests have mixed slots in `jobs` within 60 min (RENAME 5, EXEC 2)";
    let refusal = world.state.mixed_slots_refusal(JOBS).unwrap();
    assert!([found, "{hash tag}", "--force"].iter().all(|it| refusal.contains(it)), "{refusal}");
    let lines = plan(&world);
    assert!([found, "at least 30 s", "atomic only"].iter().all(|it| lines.contains(it)), "{lines}");
    assert_eq!(world.state.mixed_slots_refusal(DEFAULT), None);

    report_mixed(&mut world, "n2", 600, &[]);
    world.pass(2 * SILENCE_MS, &["n2", "n3"], &[]);
    assert!(world.state.mixed_slots_refusal(JOBS).unwrap().starts_with("3 requests"));
    world.now_ms += MixedSlots::WINDOW.as_secs() * 1_000;
    world.beat(&["n2", "n3"], &[]);
    assert_eq!(world.state.mixed_slots_refusal(JOBS), None);
}

#[test]
fn a_restarted_pd_reports_no_mixed_slots_only_after_hearing_every_live_node() {
    let mut world = with_jobs();
    NODES.iter().for_each(|node| report_mixed(&mut world, node, 600, &[]));
    world.restart();
    for node in NODES {
        let unheard = format!("node `{node}` has not reported");
        assert!(world.state.mixed_slots_refusal(JOBS).unwrap().starts_with(&unheard));
        assert!(plan(&world).starts_with(&unheard));
        report_mixed(&mut world, node, 600, &[]);
    }
    assert_eq!(world.state.mixed_slots_refusal(JOBS), None);
    assert!(plan(&world).starts_with("no request has mixed slots in `jobs` in the last 10 min"));
    heartbeat(&mut world, "n2", NodeLoad::default());
    assert!(plan(&world).contains("earlier release"));
}

/// Every node reports a disk of this size, and these GiB and commands a second for the first groups
/// of `default` and `jobs`.
fn report_sizes(world: &mut World, disk_gib: u64, figures: [(u64, u64); 2]) {
    let groups = [DEFAULT, JOBS].into_iter().zip(figures).map(|(namespace, (gib, commands))| {
        let group = world.state.map().groups_of(namespace).next().unwrap();
        GroupLoad::new(group.id, gib * GIB, commands)
    });
    let (mut load, mut disk) = (NodeLoad::new(groups.collect(), None), NodeDisk::default());
    (disk.total_bytes, disk.free_bytes) = (disk_gib * GIB, disk_gib * GIB / 3);
    load.disk = Some(disk);
    NODES.iter().for_each(|node| heartbeat(world, node, load.clone()));
}

fn suggestions(world: &World) -> Vec<String> {
    world.state.health().notices.into_iter().filter(|it| it.contains("dominates")).collect()
}

#[test]
fn a_split_is_suggested_once_for_a_group_that_dominates_a_disk_or_a_load() {
    let mut world = with_jobs();
    for (disk_gib, figures, expected) in [
        (100, [(0, 0), (0, 0)], None),
        (100, [(0, 0), (24, 19_000)], None),
        (20, [(0, 0), (10, 0)], None),
        (100, [(0, 0), (1, 200_000)], None),
        (100, [(30, 30_000), (30, 30_000)], None),
        (100, [(1, 0), (25, 0)], Some("add nodes, and then run `flotilla namespace split jobs")),
        (
            100,
            [(1, 900), (5, 20_000)],
            Some(", run `flotilla namespace split jobs --partitions 4`"),
        ),
        (100, [(30, 30_000), (1, 0)], Some("--partitions 32 --all-clusters`")),
    ] {
        report_sizes(&mut world, disk_gib, figures);
        let lines = suggestions(&world);
        assert_eq!(lines.len(), usize::from(expected.is_some()), "{figures:?}: {lines:?}");
        assert!(expected.is_none_or(|part| lines[0].contains(part)), "{lines:?}");
        assert!(!world.has_problem("dominates"));
    }
    Arc::make_mut(&mut world.state.map).namespaces[1].options.split = Some(Split::new(DEFAULT));
    assert!(suggestions(&world).is_empty(), "a split is running");
}

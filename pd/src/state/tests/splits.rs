//! Splits of namespaces.

use super::super::recover::recovered;
use super::*;
use flotilla_topology::api::{
    ArchiveStatus, GroupLoad, MaxSize, NodeLoad, NodeReport, OperationState, ScheduleRequest,
    SplitProgress, SplitRequest, SplitRole, StorageReport,
};
use flotilla_topology::ids::NamespaceId;
use flotilla_topology::policy::{NamespaceOptions, SplitPhase};

mod synced;

const MIB: u64 = 1 << 20;
const JOBS: NamespaceId = NamespaceId(2);
const STAGING: NamespaceId = NamespaceId(3);
const STAGING_NAME: &str = "jobs.split-3";
const PARENT: GroupId = GroupId(9);

fn unsynced(name: &str, partitions: u32) -> NamespaceSpec {
    NamespaceSpec { synced: false, ..spec(name, partitions, 3) }
}

/// Three nodes with the namespace `jobs`, whose first group has 400 MiB.
fn cluster(partitions: u32) -> World {
    let (mut world, mut options) = (east(), NamespaceOptions::default());
    options.colocated = partitions == 1;
    world
        .ask(PdRequest::CreateNamespaceWithOptions { spec: unsynced("jobs", partitions), options });
    report(&mut world, |_, _| {});
    world
}

/// A cluster that splits `jobs` from one group into four.
fn copying() -> World {
    let mut world = cluster(1);
    assert_eq!(start(&mut world, 4), Ok(true));
    report(&mut world, |_, _| {});
    world
}

/// Every node sends a heartbeat, with 600 MiB to spare unless `change` says otherwise.
fn report(world: &mut World, change: impl Fn(&mut NodeLoad, &mut NodeReport)) {
    let map = world.state.map().clone();
    for name in map.nodes.iter().map(|node| node.name.clone()) {
        let replicas = world.statuses(&name);
        let size = |id| GroupLoad::new(id, if id == PARENT { 400 * MIB } else { 0 }, 0);
        let groups = replicas.iter().map(|it| size(it.group)).collect();
        let (mut load, mut report) =
            (NodeLoad::new(groups, Some(600 * MIB)), NodeReport::default());
        change(&mut load, &mut report);
        world.input(Input::Request {
            clock_jump: None,
            process: 0,
            certificate_seconds_left: None,
            level: FormatLevel::CURRENT,
            load: Some(load),
            request: PdRequest::NodeHeartbeat { name, replicas, report: Some(report) },
        });
    }
    world.input(Input::Tick);
}

fn send(world: &mut World, request: SplitRequest) -> PdResponse {
    world
        .input(Input::Split { name: "jobs".into(), request, child_sizes: vec![], dry_run: false })
        .unwrap()
}

/// Whether the request has changed anything, or why it was refused.
fn start(world: &mut World, partitions: u32) -> Result<bool, String> {
    match send(world, SplitRequest::Start { partitions, force: false }) {
        PdResponse::Scheduled { plan } => Ok(plan.changed),
        PdResponse::Refused { reason } => Err(reason),
        other => panic!("{other:?}"),
    }
}

fn pause(world: &mut World) -> Epoch {
    let answer = send(world, SplitRequest::Pause { staging: STAGING, force: false });
    let PdResponse::Map { map } = answer else { panic!("{answer:?}") };
    let SplitRole::Pausing(attempt) = map.split_order(JOBS).role else { panic!("no pause") };
    attempt
}

fn swap(world: &mut World, attempt: Epoch) -> bool {
    send(world, SplitRequest::Swap { staging: STAGING, attempt });
    phase(world) == Some(SplitPhase::Swapped)
}

fn phase(world: &World) -> Option<SplitPhase> {
    world.state.map().split_of(JOBS).map(|(_, split)| split.phase)
}

fn ids(world: &World, namespace: NamespaceId) -> BTreeSet<GroupId> {
    world.state.map().groups_of(namespace).map(|group| group.id).collect()
}

/// Whether the current map lets the parent thaw.
fn thaws(world: &World, attempt: Epoch) -> bool {
    world.state.map().split_order(world.group(PARENT).namespace).abandons(attempt)
}

fn recover_from(world: &mut World, map: &ClusterMap) {
    let (durable, _) = recovered(map, &world.settings).unwrap();
    world.records.clear();
    store(&mut world.records, &Durable::default().changes(&durable));
    world.restart();
}

fn alter(replicas: Option<u8>, leaders: Option<&str>) -> PdRequest {
    let (namespace, leader_datacenter) = ("jobs".into(), leaders.map(str::to_owned));
    let request =
        ScheduleRequest::Alter { namespace, replicas, datacenters: None, leader_datacenter };
    PdRequest::Schedule { request, dry_run: false }
}

#[test]
fn refusals_and_dry_runs_store_nothing() {
    let mut world = cluster(2);
    let before = world.records.clone();
    assert_eq!(start(&mut world, 2), Ok(false));
    for (partitions, cause) in [(0, "1 to 1024"), (1, "only grow"), (3, "evenly"), (2_048, "1024")]
    {
        assert!(start(&mut world, partitions).unwrap_err().contains(cause), "{cause}");
    }
    let request = SplitRequest::Start { partitions: 16, force: true };
    for (name, text) in [("jobs", "from 2 to 16 partitions"), ("default", "the swap waits")] {
        let answer = world.input(Input::Split {
            name: name.into(),
            request,
            child_sizes: vec![],
            dry_run: true,
        });
        assert!(format!("{answer:?}").contains(text), "{answer:?}");
    }
    for spare in [Some(450 * MIB), None] {
        report(&mut world, |load, _| load.spare_bytes = spare);
        assert!(start(&mut world, 4).unwrap_err().contains("no room"));
    }
    report(&mut world, |load, _| load.groups.clear());
    assert_eq!(send(&mut world, request), PdResponse::NotLeader { leader: None });
    report(&mut world, |_, report| report.restoring = vec![PARENT]);
    assert!(start(&mut world, 4).unwrap_err().contains("restore"));
    let exists = world.refused(PdRequest::CreateNamespace { spec: unsynced("jobs", 4) });
    assert!(exists.ends_with("`flotilla namespace split jobs --partitions 4`"), "{exists}");
    assert_eq!(world.records, before);
    world.ask(PdRequest::CreateNamespace { spec: unsynced("wide", 1_024) });
    assert!(start(&mut world, 1_024).unwrap_err().contains("at most 2048 groups"));
    world.state.durable_mut().meta.format = 4;
    assert!(start(&mut world, 4).unwrap_err().contains("format level 5"));
}

#[test]
fn children_and_their_leaders_are_spread_and_get_the_rules_but_no_size_limit() {
    let mut world = cluster(1);
    for name in ["n4", "n5", "n6"] {
        world.register(name, "e1");
    }
    world.ask(alter(None, Some("e1")));
    let max_size = MaxSize::Bytes(100 * MIB);
    world.input(Input::SizeLimit { name: "jobs".into(), max_size, dry_run: false });
    report(&mut world, |load, _| load.spare_bytes = Some(300 * MIB));
    assert_eq!(start(&mut world, 4), Ok(true));
    let map = world.state.map();
    for node in &map.nodes {
        let replicas = map.groups_of(STAGING).flat_map(|group| &group.replicas);
        assert_eq!(replicas.filter(|it| it.node == node.name).count(), 2);
    }
    assert_eq!(BTreeSet::from_iter(map.groups_of(STAGING).map(|it| &it.preferred_leader)).len(), 4);
    assert_eq!(map.placement.namespaces[STAGING_NAME], map.placement.namespaces["jobs"]);
    assert!(map.is_over_size_limit(JOBS) && map.size_limit(STAGING).is_none());
    assert_eq!(world.state.namespace_sizes().len(), 2);
}

#[test]
fn a_pause_ends_on_time_and_only_the_running_attempt_swaps() {
    let mut world = copying();
    let (earlier, first) = (world.state.map().split_order(JOBS), pause(&mut world));
    assert!(first == world.state.map().epoch && !earlier.abandons(first));
    world.now_ms += 1_499;
    world.ask(PdRequest::CreateNamespace { spec: unsynced("other", 1) });
    assert!(pause(&mut world) == first && !thaws(&world, first));
    world.now_ms += 1;
    world.input(Input::Tick);
    assert!(thaws(&world, first) && !swap(&mut world, first));

    let second = pause(&mut world);
    world.state.set_wall_ms(1_500);
    world.input(Input::Tick);
    assert!(thaws(&world, second), "time in which PD was stalled counts");

    report(&mut world, |load, _| load.splits.rtt_ms = 200);
    let third = pause(&mut world);
    world.now_ms += 2_000;
    send(&mut world, SplitRequest::Resume { staging: STAGING, attempt: second });
    assert!(thaws(&world, second) && !swap(&mut world, second));
    assert!(swap(&mut world, third) && swap(&mut world, third) && !thaws(&world, third));
    assert!(!world.state.map().namespace(JOBS).unwrap().options.colocated);
    assert!(matches!(send(&mut world, SplitRequest::Cancel), PdResponse::Refused { .. }));
}

#[test]
fn the_largest_swap_is_one_transaction_and_loads_again() {
    let mut world = cluster(512);
    assert_eq!(start(&mut world, 1_024), Ok(true));
    let (parents, children, attempt) = (ids(&world, JOBS), ids(&world, STAGING), pause(&mut world));
    assert!(swap(&mut world, attempt));
    world.restart();
    assert_eq!((ids(&world, JOBS), ids(&world, STAGING)), (children, parents));
    assert!(world.state.groups_in(JOBS).map(|it| it.id).eq(ids(&world, JOBS)));
    world.ask(PdRequest::DropNamespace { name: "jobs".into() });
    assert_eq!(Durable::load(&world.records).unwrap().groups.len(), 8);
}

#[test]
fn a_new_leader_ends_a_pause_once_the_nodes_have_shown_no_swap() {
    let mut world = copying();
    let attempt = pause(&mut world);
    world.restart();
    world.pass(10_000, &[], &[]);
    assert!(!swap(&mut world, attempt) && !thaws(&world, attempt));
    assert!(world.has_problem("PD has restarted during its split"));
    assert!(matches!(send(&mut world, SplitRequest::Cancel), PdResponse::Refused { .. }));
    report(&mut world, |_, _| {});
    assert!(thaws(&world, attempt));
}

#[test]
fn neither_an_old_map_nor_an_old_store_undoes_a_swap() {
    for (from_map, while_paused) in [(true, false), (true, true), (false, true), (false, false)] {
        let mut world = copying();
        if while_paused {
            pause(&mut world);
        }
        let (map, records) = (world.state.map().clone(), world.records.clone());
        let attempt = pause(&mut world);
        assert!(swap(&mut world, attempt));
        let (children, next_group) = (ids(&world, JOBS), world.state.map().next_group);
        if from_map {
            recover_from(&mut world, &map);
        } else {
            world.records = records;
            world.restart();
        }
        world.pass(5_000, &[], &[]);
        assert!(!thaws(&world, attempt) && world.state.map().next_group < next_group);
        report(&mut world, |load, _| load.splits.opened.extend(children.first()));
        if from_map || while_paused {
            assert_eq!((ids(&world, JOBS), world.state.map().next_group), (children, next_group));
        } else {
            assert!(world.state.behind().is_some());
        }
    }
}

#[test]
fn a_late_archive_refuses_the_start_and_the_pause_unless_forced() {
    let report_late = |world: &mut World, export: bool| {
        let late = ArchiveStatus { lag_seconds: 9.0, export, ..Default::default() };
        report(world, |_, report| report.archives.push(late.clone()));
    };
    let mut world = cluster(1);
    report_late(&mut world, false);
    assert!(start(&mut world, 4).unwrap_err().contains("is 9 s behind"));
    report_late(&mut world, true);
    assert_eq!(start(&mut world, 4), Ok(true));
    report_late(&mut world, false);
    for (force, expected) in [(false, SplitPhase::Copying), (true, SplitPhase::Pausing)] {
        send(&mut world, SplitRequest::Pause { staging: STAGING, force });
        assert_eq!(phase(&world), Some(expected));
    }
}

#[test]
fn an_archive_that_stalls_when_the_level_rises_refuses_a_split_before_it_is_late() {
    let start_with_lag = |world: &mut World, lag_seconds| {
        let archive = ArchiveStatus { lag_seconds, lag_max_seconds: 120.0, ..Default::default() };
        report(world, |_, report| report.archives.push(archive.clone()));
        start(world, 4)
    };
    let mut world = cluster(1);
    world.restart_with_store_at(FormatLevel::FOUR);
    assert!(start_with_lag(&mut world, 0.0).unwrap_err().contains("in about 75 s"));
    world.restart();
    world.pass(2_000, &["n1", "n2", "n3"], &[]);
    assert!(start_with_lag(&mut world, 0.0).unwrap_err().contains("has just risen"));
    // The archiver stalls after 10 s.
    for lag_seconds in 0..80 {
        world.now_ms += 1_100;
        assert!(start_with_lag(&mut world, lag_seconds.into()).is_err());
    }
    assert!(start_with_lag(&mut world, 80.0).unwrap_err().contains("has just risen"));
    assert_eq!(start_with_lag(&mut world, 10.0), Ok(true));
    assert!(!world.state.durable.schedule.level_has_risen);
}

#[test]
fn old_groups_stay_until_all_children_are_open_and_no_follower_holds_them() {
    for by_operator in [false, true] {
        let mut world = copying();
        let (children, attempt) = (ids(&world, STAGING), pause(&mut world));
        assert!(swap(&mut world, attempt));
        report(&mut world, |load, _| {
            load.splits.opened.extend(children.iter().skip(1));
            load.splits.released.insert(PARENT);
        });
        let drop_old = PdRequest::DropNamespace { name: STAGING_NAME.into() };
        assert!(world.refused(drop_old.clone()).contains("only holds groups"));
        report(&mut world, |load, report| {
            load.splits.opened.extend(&children);
            load.splits.holds.insert((STAGING, "0a".into()));
            let late = ArchiveStatus { id: "0a".into(), lag_seconds: 9.0, ..Default::default() };
            report.archives.push(late);
        });
        assert!(world.has_problem("old groups are kept for archive 0a"));
        assert_eq!(start(&mut world, 4), Ok(false));
        assert!(start(&mut world, 8).unwrap_err().contains("still has the old groups"));
        if by_operator {
            world.ask(drop_old);
            report(&mut world, |_, _| {});
        } else {
            report(&mut world, |load, _| {
                load.splits.opened.extend(&children);
                load.splits.released.insert(PARENT);
            });
        }
        assert_eq!((phase(&world), ids(&world, JOBS)), (None, children));
        assert_eq!(start(&mut world, 12), Ok(true));
    }
}

#[test]
fn a_copy_that_may_be_wrong_is_dropped_instead_of_swapped() {
    let causes: [fn(&mut World); 3] = [
        |world| {
            world.settings.incarnation = Incarnation(2);
            world.restart();
        },
        |world| report(world, |load, _| load.splits.repaired.extend([GroupId(10)])),
        |world| {
            for replica in world.group(PARENT).replicas {
                let report = StorageReport { lost: vec![replica.id], ..Default::default() };
                world.ask(PdRequest::NodeStorage { name: replica.node, report });
            }
        },
    ];
    for cause in causes {
        let mut world = copying();
        let attempt = pause(&mut world);
        cause(&mut world);
        assert!(!swap(&mut world, attempt));
        report(&mut world, |_, _| {});
        assert!(phase(&world).is_none() && thaws(&world, attempt));
        assert!(world.state.operations().iter().any(|it| it.state == OperationState::Failed));
    }
}

#[test]
fn conflicting_changes_and_the_use_of_staging_are_refused() {
    let mut world = copying();
    for request in [
        alter(Some(1), None),
        PdRequest::SyncNamespace { name: "jobs".into(), dry_run: false },
        PdRequest::SyncNamespace { name: STAGING_NAME.into(), dry_run: false },
        PdRequest::CreateNamespace { spec: unsynced(STAGING_NAME, 4) },
        PdRequest::DropNamespace { name: STAGING_NAME.into() },
    ] {
        assert!(world.refused(request).ends_with("`flotilla namespace split jobs --cancel`"));
    }
    assert_eq!(start(&mut world, 4), Ok(false));
    assert!(start(&mut world, 8).unwrap_err().contains("is being split"));
    let attempt = pause(&mut world);
    send(&mut world, SplitRequest::Cancel);
    assert!(phase(&world).is_none() && thaws(&world, attempt));
    assert!(world.state.operations().iter().any(|it| it.state == OperationState::Cancelled));
}

#[test]
fn old_groups_that_stay_do_not_hold_back_balancing() {
    let mut world = copying();
    let attempt = pause(&mut world);
    assert!(swap(&mut world, attempt) && world.state.has_active_split());
    world.now_ms += 120_000;
    report(&mut world, |_, _| {});
    assert!(phase(&world).is_some() && !world.state.has_active_split());
}

#[test]
fn a_split_is_a_notice_until_its_command_falls_silent() {
    let mut world = cluster(1);
    let before = world.state.status().cluster.problems;
    assert_eq!(start(&mut world, 4), Ok(true));
    assert_eq!(world.state.status().cluster.problems, before);
    world.pass(30_000, &["n1", "n2", "n3"], &[]);
    assert!(world.has_problem("`flotilla namespace split jobs --partitions 4 --yes`"));
    let progress = SplitProgress { percent: 40, eta_seconds: Some(9) };
    send(&mut world, SplitRequest::Report { staging: STAGING, progress });
    assert!(!world.has_problem("split"));
    assert!(
        world.state.health().notices.iter().any(|it| it.ends_with("40% copied, about 9 s left"))
    );
}

#[test]
fn a_gap_fails_only_the_split_that_has_met_it() {
    let mut world = copying();
    for (staging, remains) in [(NamespaceId(99), true), (STAGING, false), (STAGING, false)] {
        send(&mut world, SplitRequest::Fail { staging, parent: PARENT });
        assert_eq!(world.state.map().split_of(JOBS).is_some(), remains);
    }
}

#[test]
fn an_exceeded_size_limit_outlasts_the_first_reports_of_the_children() {
    let mut world = copying();
    let max_size = MaxSize::Bytes(100 * MIB);
    world.input(Input::SizeLimit { name: "jobs".into(), max_size, dry_run: false });
    let attempt = pause(&mut world);
    assert!(swap(&mut world, attempt));
    for second in 1..=25 {
        world.now_ms += 1_000;
        report(&mut world, |_, _| {});
        assert_eq!(world.state.map().is_over_size_limit(JOBS), second < 20, "after {second} s");
    }
}

#[test]
fn the_plan_and_the_check_for_room_use_the_measured_sizes_of_the_children() {
    let plan = |child_sizes: &[u64], spare_mib: u64| {
        let mut world = cluster(1);
        report(&mut world, |load, _| load.spare_bytes = Some(spare_mib * MIB));
        let (request, child_sizes) =
            (SplitRequest::Start { partitions: 2, force: false }, child_sizes.to_vec());
        format!(
            "{:?}",
            world.input(Input::Split { name: "jobs".into(), request, child_sizes, dry_run: true })
        )
    };
    assert!(plan(&[], 900).contains("assume evenly spread keys"));
    assert!(!plan(&[6, 4], 900).contains("warning") && !plan(&[6, 4], 900).contains("assume"));
    let skewed = plan(&[1, 9], 900);
    assert!(skewed.contains("slots 8192-16383 gets 90 %"), "{skewed}");
    assert!(plan(&[1, 9], 300).contains("no room"));
}

#[test]
fn the_plan_says_when_a_split_is_the_last_one_possible() {
    let is_last = |partitions| {
        let plan = send(&mut cluster(1), SplitRequest::Start { partitions, force: false });
        format!("{plan:?}").contains("cannot be split again")
    };
    assert_eq!([512, 513].map(is_last), [false, true]);
}

//! What a PD with many groups puts off, and what it must not.

use super::*;
use flotilla_failover::messages::{Change as PolicyChange, Request};
use flotilla_topology::api::Home;

/// Upkeep has just run, so none is due for an urgent input.
fn with_many_groups() -> World {
    let mut world = east();
    world.pass(2_000, &["n1", "n2", "n3"], &[]);
    world.ask(PdRequest::CreateNamespace { spec: spec("many", 500, 3) });
    world
}

#[test]
fn the_leaders_of_several_heartbeats_share_the_map_of_the_next_tick() {
    let mut world = with_many_groups();
    let before = world.state.map().revision;
    world.beat(&["n1", "n2", "n3"], &[]);
    assert_eq!(world.state.map().revision, before);
    world.input(Input::Tick);
    assert_eq!(world.state.map().revision, before + 1);
    assert!(world.state.map().groups.iter().all(|group| group.leader.is_some()));
}

#[test]
fn a_vote_is_stored_in_its_own_step_although_upkeep_is_put_off() {
    let (mut world, west) = (with_many_groups(), ClusterId(2));
    let voters = &mut Arc::make_mut(&mut world.state.settings).voters;
    voters.directory.insert(west, vec!["127.0.0.1:1".into()]);
    voters.witnesses.insert(ClusterId(9), "third".into());
    world.state.durable_mut().peers.get_mut(&west).unwrap().level = Some(FormatLevel::CURRENT);
    let home = Home { epoch: 1, cluster: ClusterId(1) };
    world.ask(PdRequest::SetHome { name: "default".into(), home, failed_over_from: None });
    let change = PolicyChange {
        namespace: "default".into(),
        automatic: true,
        waits: false,
        strict: None,
        alone_after_ms: None,
        set: None,
        max_loss_ms: 60_000,
        forced: false,
        dry_run: false,
    };
    let refusal =
        world.input(Input::Failover { from: home.cluster, request: Request::Change(change) });
    assert_eq!(refusal, None);
    assert!(Durable::load(&world.records).unwrap().votes.contains_key("default"));
}

#[test]
fn reports_share_a_map_and_one_that_is_refused_spoils_no_other() {
    let mut world = with_many_groups();
    world.register_syncer("s1");
    world.pass(3_000, &["n1", "n2", "n3"], &["s1"]);
    let mut held = world.held("s1");
    held[0].learner = ReplicaId(0);
    let reports = held.iter().map(|it| Input::Request {
        process: 0,
        certificate_seconds_left: None,
        clock_jump: None,
        level: FormatLevel::CURRENT,
        load: None,
        request: PdRequest::LearnerReady {
            name: "s1".into(),
            group: it.group,
            learner: it.learner,
        },
    });
    let steps = world.state.steps(world.now_ms, reports.collect());
    let is_done = |it: &Answer| matches!(it, Answer::Response(it) if it.answer == PdResponse::Done);
    assert_eq!(steps.answers.iter().position(is_done), Some(1));
    let map = steps.state.map();
    assert_eq!(map.groups.iter().filter(|group| group.learners.is_empty()).count(), 1);
    assert_eq!(map.epoch.0, world.state.map().epoch.0 + 1);
}

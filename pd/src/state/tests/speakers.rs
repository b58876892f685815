//! Two processes that register under the same name.

use super::*;

const OTHERS: [&str; 2] = ["n2", "n3"];

/// `n1` at the port `rpc`, with its own directory.
fn n1(world: &World, rpc: u16) -> PdRequest {
    let mut node = node("n1", "e1");
    node.addresses.rpc = format!("127.0.0.1:{rpc}");
    PdRequest::RegisterNode { node, directory: world.state.durable.nodes["n1"].directory }
}

fn s1(rpc: u16) -> PdRequest {
    let rpc = format!("127.0.0.1:{rpc}");
    PdRequest::RegisterSyncer { syncer: SyncerInfo { rpc, ..syncer("s1") } }
}

fn node_beat() -> PdRequest {
    PdRequest::NodeHeartbeat { name: "n1".into(), replicas: vec![], report: None }
}

fn syncer_beat() -> PdRequest {
    PdRequest::SyncerHeartbeat { name: "s1".into(), links: None, views: vec![] }
}

fn registered(answer: &PdResponse) -> bool {
    matches!(answer, PdResponse::Registered { .. })
}

fn refused(answer: &PdResponse) -> bool {
    matches!(answer, PdResponse::Refused { .. })
}

/// Whether the request was refused because the name's owner is alive.
fn taken(answer: &PdResponse) -> bool {
    matches!(answer, PdResponse::Taken { may_pass: true, .. })
}

#[test]
fn one_name_is_one_process_at_a_time() {
    let mut world = east();
    world.register_syncer("s1");
    let twins = [n1(&world, 98), s1(99)];
    for twin in twins.clone() {
        assert!(world.refused(twin).contains("stop that one first"));
    }
    world.pass(SILENCE_MS + 500, &OTHERS, &[]);
    for moved in twins {
        assert!(registered(&world.ask(moved)));
    }
}

#[test]
fn who_was_cut_off_while_another_one_took_its_name_speaks_for_it_no_more() {
    let mut world = east();
    let (first, second) = (n1(&world, 3), n1(&world, 98));
    assert!(registered(&world.ask_as(1, first.clone())));
    assert!(taken(&world.ask_as(2, second.clone())));
    world.pass(SILENCE_MS + 500, &OTHERS, &[]);
    assert!(registered(&world.ask_as(2, second.clone())));

    assert!(refused(&world.ask_as(1, node_beat())), "it is sent to register again");
    assert!(taken(&world.ask_as(1, first.clone())), "and told to end there");
    assert_eq!(world.ask_as(2, node_beat()), PdResponse::Done);
    world.pass(SILENCE_MS + 500, &OTHERS, &[]);
    assert!(!world.state.map().nodes[0].alive, "the other one's words keep the name free");
    assert!(registered(&world.ask_as(1, first)));
    assert!(refused(&world.ask_as(2, node_beat())));

    // The same for syncers, which wait until the name is free.
    assert!(registered(&world.ask_as(3, s1(5))));
    world.pass(SYNCER_SILENCE_MS + 250, &OTHERS, &[]);
    assert!(registered(&world.ask_as(4, s1(99))));
    let held = world.held("s1")[0].clone();
    let (name, group, learner) = ("s1".to_owned(), held.group, held.learner);
    let renew = PdRequest::RenewTenure { name, group, learner };
    for stale in [syncer_beat(), renew, s1(5)] {
        assert!(refused(&world.ask_as(3, stale)));
    }
    assert_eq!(world.held("s1")[0], held);
    assert_eq!(world.ask_as(4, syncer_beat()), PdResponse::Done);
}

#[test]
fn two_at_one_address_do_not_take_the_name_from_each_other_for_ever() {
    let mut world = east();
    let (node, syncer) = (n1(&world, 3), s1(5));
    for process in [1, 2] {
        assert!(registered(&world.ask_as(process, node.clone())), "a restart waits for nobody");
        assert!(registered(&world.ask_as(process, syncer.clone())));
    }
    assert!(refused(&world.ask_as(1, node_beat())) && refused(&world.ask_as(1, syncer_beat())));
    assert!(taken(&world.ask_as(1, node)) && refused(&world.ask_as(1, syncer)));
}

#[test]
fn a_pd_that_has_just_begun_decides_by_the_address_that_others_know() {
    let mut world = east();
    assert!(registered(&world.ask_as(1, n1(&world, 3))));
    world.restart();
    // PD does not know yet whether the registered process is alive, so the caller must retry.
    let moved = n1(&world, 98);
    assert_eq!(world.ask_as(2, moved.clone()), PdResponse::NotLeader { leader: None });
    assert_eq!(world.ask_as(1, node_beat()), PdResponse::Done);
    assert!(taken(&world.ask_as(2, moved.clone())));

    world.restart();
    world.pass(SILENCE_MS + 500, &OTHERS, &[]);
    assert!(registered(&world.ask_as(2, moved.clone())));
    world.restart();
    assert_eq!(world.ask_as(1, node_beat()), PdResponse::Done, "it was the first");
    assert!(refused(&world.ask_as(2, node_beat())));
    assert!(registered(&world.ask_as(2, moved)), "it is where others look for it");
    assert!(refused(&world.ask_as(1, node_beat())));
    assert!(taken(&world.ask_as(1, n1(&world, 3))));
}

#[test]
fn a_node_that_has_said_that_it_stops_is_free_to_start_elsewhere() {
    let mut world = east();
    assert!(registered(&world.ask_as(1, n1(&world, 3))));
    let leaves = PdRequest::NodeLeaves { name: "n1".into() };
    assert!(refused(&world.ask_as(2, leaves.clone())), "only the one that has the name");
    assert!(world.state.map().nodes[0].alive);
    assert_eq!(world.ask_as(1, leaves), PdResponse::Done);
    assert!(!world.state.map().nodes[0].alive);
    assert!(registered(&world.ask_as(2, n1(&world, 98))));
}

#[test]
fn another_directory_must_wait_while_the_known_process_is_alive() {
    let mut world = east();
    let PdRequest::RegisterNode { node, .. } = n1(&world, 3) else { unreachable!() };
    let answer = world.ask_as(2, PdRequest::RegisterNode { node, directory: 1 });
    assert!(matches!(answer, PdResponse::Taken { may_pass: true, .. }), "{answer:?}");
}

#[test]
fn releases_that_tell_no_number_go_on_beside_those_that_do() {
    let mut world = east();
    // Restarts at the same address: an upgrade, then a downgrade.
    for process in [0, 1, 0] {
        assert!(registered(&world.ask_as(process, n1(&world, 3))));
        assert_eq!(world.ask_as(process, node_beat()), PdResponse::Done);
    }
    // PD was of an older release when they registered.
    world.restart();
    assert_eq!(world.ask_as(1, node_beat()), PdResponse::Done);
}

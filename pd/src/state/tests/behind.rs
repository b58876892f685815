//! A PD that is started with an old copy of its store.

use super::super::behind::REFUSED_SYNCERS_MAX;
use super::super::live::AHEAD_SHOWN_MS;
use super::super::recover::recovered;
use super::*;
use flotilla_topology::api::LinkOp;

fn ahead(world: &mut World, who: &str, epoch: u64) -> Option<PdResponse> {
    let who = format!("flotilla://1/{who}").parse().unwrap();
    world.input(Input::Ahead { who, epoch: Epoch(epoch) })
}

#[test]
fn a_pd_that_is_behind_its_nodes_changes_nothing_and_says_what_to_do() {
    let mut world = east();
    world.register_syncer("s1");
    let answer = ahead(&mut world, "syncer/s9", 90);
    assert!(matches!(answer, Some(PdResponse::Behind { .. })), "{answer:?}");
    assert!(world.state.status().problems.iter().all(|line| !line.contains("old copy")));

    let Some(PdResponse::Behind { reason }) = ahead(&mut world, "node/n1", 40) else { panic!() };
    assert!(reason.contains("node/n1 has seen map epoch 40"), "{reason}");
    let before = (world.records.clone(), world.state.map().epoch);
    for request in [
        PdRequest::CreateNamespace { spec: spec("jobs", 2, 3) },
        PdRequest::DropNamespace { name: "default".into() },
        PdRequest::RegisterSyncer { syncer: syncer("s2") },
        PdRequest::Link { peer: "west".into(), op: LinkOp::Pause, dry_run: false },
    ] {
        assert_eq!(world.ask(request), PdResponse::Behind { reason: reason.clone() });
    }
    world.pass(SILENCE_MS + 500, &["n1", "n2"], &[]);
    assert_eq!(before, (world.records.clone(), world.state.map().epoch));
    assert_eq!(world.state.status().problems, [reason]);
}

#[test]
fn every_syncer_with_a_newer_map_is_refused_but_only_some_are_named() {
    let mut world = east();
    for number in 0..=REFUSED_SYNCERS_MAX {
        let answer = ahead(&mut world, &format!("syncer/s{number}"), 90);
        assert!(matches!(answer, Some(PdResponse::Behind { .. })), "{answer:?}");
    }
    let problems = world.state.status().cluster.problems.concat();
    assert_eq!(problems.matches("delete map.json").count(), REFUSED_SYNCERS_MAX);
}

#[test]
fn a_syncer_with_a_newer_map_has_one_remedy_until_it_registers_or_stops() {
    let (mut world, nodes) = (east(), ["n1", "n2", "n3"]);
    world.register_syncer("s1");
    world.pass(SILENCE_MS + 500, &nodes, &[]);
    let Some(PdResponse::Behind { reason }) = ahead(&mut world, "syncer/s1", 90) else { panic!() };
    assert!(reason.contains("delete map.json") && world.has_problem(&reason), "{reason}");
    assert!(!world.has_problem("has sent no heartbeat") && !world.has_problem("start one"));
    world.pass(AHEAD_SHOWN_MS, &nodes, &[]);
    assert!(!world.has_problem(&reason) && world.has_problem("has sent no heartbeat"));

    ahead(&mut world, "syncer/s1", 90);
    world.register_syncer("s1");
    assert!(!world.has_problem(&reason));
}

#[test]
fn groups_are_given_out_only_when_the_nodes_were_heard() {
    let mut world = east();
    let next_group = world.state.map().next_group;
    assert_eq!(next_group, GroupId(9));
    let jobs = || PdRequest::CreateNamespace { spec: spec("jobs", 2, 3) };
    world.restart();
    assert_eq!(world.ask(jobs()), PdResponse::NotLeader { leader: None }, "ask again");
    world.beat(&["n1", "n2", "n3"], &[]);
    assert!(matches!(world.ask(jobs()), PdResponse::Namespace { .. }));
    assert_eq!(world.state.map().next_group, GroupId(11));

    // PD stops waiting for a silent node.
    world.restart();
    world.pass(2_000, &["n1", "n2"], &[]);
    let more = PdRequest::CreateNamespace { spec: spec("more", 2, 3) };
    assert!(matches!(world.ask(more), PdResponse::Namespace { .. }));
}

#[test]
fn a_store_that_is_made_of_a_map_has_all_that_the_map_tells_and_gives_no_number_twice() {
    let mut world = east();
    world.register_syncer("s1");
    world.ask(PdRequest::CreateNamespace { spec: spec("jobs", 2, 3) });
    world.ask(PdRequest::CreateNamespace { spec: spec("old", 2, 3) });
    world.ask(PdRequest::DropNamespace { name: "old".into() });
    let (lost, tenures) = (world.state.map().clone(), world.held("s1"));

    world.settings.peers.push(PeerCluster {
        id: ClusterId(3),
        name: "north".into(),
        ..PeerCluster::default()
    });
    let (durable, lines) = recovered(&lost, &world.settings).unwrap();
    assert!(lines[0].contains("3 nodes, 1 syncers, 2 namespaces with 10 groups"), "{lines:?}");
    world.records.clear();
    store(&mut world.records, &Durable::default().changes(&durable));
    world.restart();
    let map = world.state.map().clone();
    assert!(map.epoch > lost.epoch && map.revision > lost.revision);
    assert!(map.mesh_version > lost.mesh_version);
    assert_eq!((&map.groups, &map.namespaces), (&lost.groups, &lost.namespaces));
    assert_eq!((&map.peers, map.next_group), (&lost.peers, lost.next_group));
    let problems = world.state.status().cluster.problems;
    assert!(problems.iter().any(|line| line.contains("`north`") && line.contains("was removed")));

    // A node that has lost its directory, and so its votes, is still refused.
    for name in ["n1", "n2", "n3"] {
        assert!(matches!(world.register(name, "e1"), PdResponse::Registered { .. }));
    }
    let other = PdRequest::RegisterNode { node: node("n1", "e1"), directory: 1 };
    assert!(world.refused(other).contains("vote twice"));

    let anew = world.held("s1");
    assert_eq!(anew.len(), tenures.len());
    assert!(anew.iter().zip(&tenures).all(|(b, a)| b.learner > a.learner && b.epoch > a.epoch));
    let more = world.ask(PdRequest::CreateNamespace { spec: spec("more", 1, 3) });
    let PdResponse::Namespace { namespace } = more else { panic!("{more:?}") };
    assert!(namespace.id.0 > 3 && world.group(lost.next_group).namespace == namespace.id);

    let older = ClusterMap { next_group: GroupId(0), ..(*lost).clone() };
    let refused = recovered(&older, &world.settings).unwrap_err().to_string();
    assert!(refused.contains("older release"), "{refused}");
}

#[test]
fn a_syncer_discards_its_map_only_once_every_node_has_accepted_the_store() {
    use flotilla_topology::refusal::RefusalKind;
    let verdict = |world: &mut World| match ahead(world, "syncer/s1", 90) {
        Some(PdResponse::Behind { reason }) => RefusalKind::of(&reason),
        other => panic!("{other:?}"),
    };
    assert_eq!(verdict(&mut World::new(settings(3, 3))), None, "an empty store");
    let mut world = east();
    world.restart();
    world.beat(&["n1", "n2"], &[]);
    assert_eq!(verdict(&mut world), None);
    world.beat(&["n3"], &[]);
    assert_eq!(verdict(&mut world), Some(RefusalKind::ObsoleteMap));
    ahead(&mut world, "node/n1", 40);
    assert_eq!(verdict(&mut world), None);
}

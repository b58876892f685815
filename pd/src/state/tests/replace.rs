//! Replacing permanently lost nodes.

use super::*;

fn replace(name: &str, dry_run: bool) -> PdRequest {
    PdRequest::ReplaceNode { name: name.into(), dry_run }
}

fn carriers(world: &World, node: &str) -> usize {
    let carries = |group: &&GroupInfo| group.replicas.iter().any(|replica| replica.node == node);
    world.state.map().groups.iter().filter(carries).count()
}

#[test]
fn the_replicas_of_a_dead_node_go_to_who_is_free() {
    let mut world = east();
    assert!(world.refused(replace("n3", false)).contains("is alive"));
    assert!(world.refused(replace("n9", false)).contains("flotilla member list"));
    world.follower = "n3".into();
    world.pass(SILENCE_MS + 500, &["n1", "n2"], &[]);
    let reason = world.refused(replace("n3", false));
    assert!(reason.contains("start another node first"), "{reason}");

    world.register("n4", "e1");
    world.pass(500, &["n1", "n2", "n4"], &[]);
    let before = world.state.map().clone();
    let PdResponse::LinkPlan { lines, done: false } = world.ask(replace("n3", true)) else {
        panic!("a dry run")
    };
    assert!(lines[0].contains("`n4` takes over 8 replicas"), "{lines:?}");
    assert_eq!(world.state.map().epoch, before.epoch, "a dry run changes nothing");

    assert!(matches!(world.ask(replace("n3", false)), PdResponse::LinkPlan { done: true, .. }));
    assert_eq!((carriers(&world, "n3"), carriers(&world, "n4")), (0, 8));
    for (group, before) in world.state.map().groups.iter().zip(&before.groups) {
        let new = group.replicas.iter().find(|replica| replica.node == "n4").unwrap().id;
        assert!(before.replicas.iter().all(|replica| replica.id < new), "a number of its own");
        assert_eq!(group.birth, before.birth);
        assert_ne!(group.preferred_leader, "n3");
    }
    let remove = || PdRequest::RemoveNode { name: "n3".into() };
    assert!(world.refused(remove()).contains("8 replicas of node `n3` are still voters"));
    world.beat(&["n1", "n2", "n4"], &[]);
    assert_eq!(world.ask(remove()), PdResponse::Done);
    world.restart();
    assert_eq!(carriers(&world, "n4"), 8, "it is stored");
}

#[test]
fn a_former_replica_counts_until_its_successor_votes() {
    let mut world = east();
    for name in ["n4", "n5"] {
        world.register(name, "e1");
    }
    world.follower = "n3".into();
    world.pass(SILENCE_MS + 500, &["n1", "n2", "n4", "n5"], &[]);
    world.keep_voters();
    assert!(matches!(world.ask(replace("n3", false)), PdResponse::LinkPlan { done: true, .. }));
    assert_eq!((carriers(&world, "n4"), carriers(&world, "n5")), (4, 4), "evenly");
    world.pass(1_000, &["n1", "n2", "n4", "n5"], &[]);
    let former = |world: &World| {
        let groups = world.state.map().groups.iter();
        groups.flat_map(|group| &group.former).map(|r| r.node.clone()).collect::<Vec<_>>()
    };
    assert_eq!(former(&world), ["n3"; 8], "should it come back, it goes on");
    let problems = world.state.status().cluster.problems;
    assert!(
        problems.iter().any(|line| line.contains("8 groups are replacing a replica")),
        "{problems:?}"
    );

    // The successor dies before it votes: another one takes its place.
    world.follower = "n4".into();
    world.pass(SILENCE_MS + 500, &["n1", "n2", "n5"], &[]);
    assert!(matches!(world.ask(replace("n4", false)), PdResponse::LinkPlan { done: true, .. }));
    assert_eq!((carriers(&world, "n4"), carriers(&world, "n5")), (0, 8));
    world.voters.clear();
    world.pass(1_000, &["n1", "n2", "n5"], &[]);
    assert_eq!(former(&world), [""; 0]);

    // Without a majority, no voter can be added.
    world.keep_voters();
    world.pass(SILENCE_MS + 500, &["n1"], &[]);
    let reason = world.refused(replace("n5", false));
    assert!(reason.contains("no leader with a majority"), "{reason}");
}

#[test]
fn who_comes_back_takes_its_place_again_from_a_lost_successor() {
    let mut world = east();
    world.register("n4", "e1");
    world.follower = "n3".into();
    world.pass(SILENCE_MS + 500, &["n1", "n2", "n4"], &[]);
    world.keep_voters();
    let before: Vec<_> = world.state.map().groups.iter().map(|g| g.replicas.clone()).collect();
    assert!(matches!(world.ask(replace("n3", false)), PdResponse::LinkPlan { done: true, .. }));
    world.follower = "n4".into();
    world.pass(SILENCE_MS + 500, &["n1", "n2", "n3"], &[]);
    assert!(matches!(world.ask(replace("n4", false)), PdResponse::LinkPlan { done: true, .. }));
    world.pass(500, &["n1", "n2", "n3"], &[]);
    let groups = &world.state.map().groups;
    let now: Vec<_> = groups.iter().map(|group| group.replicas.clone()).collect();
    assert_eq!(now, before);
    assert!(groups.iter().all(|group| group.former.is_empty()), "n4 has never voted");
}

#[test]
fn no_datacenter_is_given_a_majority() {
    let datacenters = ["a", "b", "c"];
    let settings =
        Settings { datacenters: datacenters.map(String::from).to_vec(), ..settings(6, 3) };
    let mut world = World::new(settings);
    for datacenter in datacenters {
        for number in 1..=2 {
            world.register(&format!("{datacenter}{number}"), datacenter);
        }
    }
    world.follower = "c1".into();
    world.pass(SILENCE_MS + 500, &["a1", "a2", "b1", "b2"], &[]);
    let reason = world.refused(replace("c1", false));
    assert!(reason.contains("a majority"), "{reason}");
    world.pass(500, &["a1", "a2", "b1", "b2", "c2"], &[]);
    assert!(matches!(world.ask(replace("c1", false)), PdResponse::LinkPlan { done: true, .. }));
    assert_eq!((carriers(&world, "c1"), carriers(&world, "c2")), (0, 8));
}

#[test]
fn what_cannot_be_replaced_holds_up_nothing_else() {
    let mut world = east();
    world.ask(PdRequest::CreateNamespace { spec: spec("single", 4, 1) });
    world.register("n4", "e1");
    let alone = world.state.map().groups.iter().find(|group| group.replicas.len() == 1);
    let gone = alone.unwrap().replicas[0].node.clone();
    world.follower.clone_from(&gone);
    let up: Vec<&str> = ["n1", "n2", "n3", "n4"].into_iter().filter(|name| *name != gone).collect();
    world.pass(SILENCE_MS + 500, &up, &[]);
    let before = carriers(&world, &gone);
    let PdResponse::LinkPlan { lines, done: true } = world.ask(replace(&gone, false)) else {
        panic!("those with three replicas are replaced")
    };
    assert!(lines.iter().any(|line| line.contains("left unchanged")), "{lines:?}");
    assert!((1..before).contains(&carriers(&world, &gone)));
}

#[test]
fn many_replicas_take_several_steps() {
    let mut world = east();
    world.register("n4", "e1");
    for name in ["a", "b"] {
        let answer = world.ask(PdRequest::CreateNamespace { spec: spec(name, 60, 3) });
        assert!(matches!(answer, PdResponse::Namespace { .. }), "{answer:?}");
    }
    world.follower = "n3".into();
    world.pass(SILENCE_MS + 500, &["n1", "n2", "n4"], &[]);
    let mut steps = 1;
    while !matches!(world.ask(replace("n3", false)), PdResponse::LinkPlan { done: true, .. }) {
        steps += 1;
    }
    assert_eq!(carriers(&world, "n3"), 0);
    assert!(steps >= 2, "{steps}");
}

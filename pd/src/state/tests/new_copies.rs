//! Namespaces that load from their peers.

use super::*;
use flotilla_topology::api::{CopyStep, LinkOp};
use flotilla_topology::ids::NamespaceId;
use flotilla_topology::policy::{NamespaceOptions, PublishScope};

fn create(synced: bool) -> PdRequest {
    let mut options = NamespaceOptions::default();
    options.from_peers = true;
    let spec = NamespaceSpec { synced, ..spec("jobs", 4, 3) };
    PdRequest::CreateNamespaceWithOptions { spec, options }
}

fn loading(world: &World) -> Vec<&str> {
    let map = world.state.map();
    let all = map.namespaces.iter().filter(|info| map.policy(info.id).loading);
    all.map(|info| info.spec.name.as_str()).collect()
}

#[test]
fn a_new_copy_loads_until_it_is_filled_and_never_again() {
    let mut world = east();
    let PdResponse::Namespace { namespace } = world.ask(create(true)) else { panic!("refused") };
    world.restart();
    world.pass(2_000, &["n1", "n2", "n3"], &[]);
    assert!(matches!(world.ask(create(true)), PdResponse::Namespace { .. }));
    assert_eq!(loading(&world), ["jobs"]);
    let waits = BTreeMap::from([(namespace.id, "`west` is slow".to_owned())]);
    world.input(Input::NewCopy(NewCopyInput::Waits(waits)));
    assert!(world.has_problem("`jobs` answers LOADING until it is whole: `west` is slow"));

    world.input(Input::NewCopy(NewCopyInput::Filled(namespace.id)));
    assert!(matches!(world.ask(create(true)), PdResponse::Namespace { .. }));
    assert!(loading(&world).is_empty() && !world.has_problem("LOADING"));
}

#[test]
fn a_new_copy_needs_sync_a_live_peer_and_level_5() {
    let mut world = east();
    assert!(world.refused(create(false)).contains("must be synced"));
    world.ask(PdRequest::Link { peer: "west".into(), op: LinkOp::Fence, dry_run: false });
    assert!(world.refused(create(true)).contains("no live peer"));
    world.state.durable_mut().meta.format = 4;
    let refusal = world.state.check_from_peers(&spec("jobs", 4, 3)).unwrap_err();
    assert!(refusal.0.contains("format level 5"));
}

#[test]
fn the_databases_of_an_added_region_load_until_an_operator_ends_that() {
    let bootstrap = Bootstrap { databases: 2, from_peers: true, ..settings(1, 1).bootstrap };
    let mut world = World::new(Settings { bootstrap, ..settings(1, 1) });
    world.register("n1", "e1");
    assert!(world.has_problem("`flotilla namespace end-loading default 1 --yes`"));
    let end = |dry_run| Input::NewCopy(NewCopyInput::EndLoading { name: "1".into(), dry_run });
    world.input(end(true));
    assert_eq!(loading(&world), ["default", "1"]);
    world.input(end(false));
    assert_eq!(loading(&world), ["default"]);
}

/// The databases of a new store, whose peer has split `default` into 16 and publishes to the mesh.
fn bootstrapped(knew_cluster: bool, from_peers: bool) -> Vec<(u32, NamespaceOptions)> {
    let bootstrap = Bootstrap {
        partitions: 1,
        colocated: true,
        databases: 2,
        from_peers,
        asks_peers: true,
        ..settings(1, 1).bootstrap
    };
    let mut world = World::new(Settings { bootstrap, ..settings(1, 1) });
    world.register("n1", "e1");
    assert!(world.state.map().namespaces.is_empty(), "the peers are asked first");
    let (id, spec) = (NamespaceId(7), spec("default", 16, 3));
    let models = [("default".into(), NamespaceInfo { id, spec, switched: false, options: mesh() })];
    let found = PeerDatabases { models: models.into(), knew_cluster };
    world.input(Input::NewCopy(NewCopyInput::Peers(found)));
    world.state.map().namespaces.iter().map(|it| (it.spec.partitions, it.options)).collect()
}

fn mesh() -> NamespaceOptions {
    let mut options = NamespaceOptions::default();
    options.publish = PublishScope::Mesh;
    options
}

#[test]
fn only_a_wiped_or_added_region_takes_the_databases_of_its_peers() {
    let configured = (1, NamespaceOptions::COLOCATED);
    assert_eq!(bootstrapped(false, false), [configured; 2]);
    assert_eq!(bootstrapped(true, false), [(16, mesh()), configured]);
    let (partitions, options) = bootstrapped(false, true)[0];
    assert!(partitions == 16 && options.from_peers);
}

#[test]
fn a_new_store_does_not_wait_long_for_its_peers() {
    let bootstrap = Bootstrap { asks_peers: true, ..settings(1, 1).bootstrap };
    let mut world = World::new(Settings { bootstrap, ..settings(1, 1) });
    world.register("n1", "e1");
    world.pass(5_000, &["n1"], &[]);
    assert_eq!(world.state.map().groups.len(), 8);
}

#[test]
fn a_copy_is_replaced_only_under_the_map_that_has_closed_it() {
    let mut world = east();
    let change = |world: &mut World, step| {
        let answer =
            world.input(Input::NewCopy(NewCopyInput::Step { name: "default".into(), step }));
        answer == Some(PdResponse::Done)
    };
    let replace = |world: &World| {
        let epoch = world.state.map().epoch;
        CopyStep::Replace { partitions: 16, options: mesh(), epoch }
    };
    let while_open = replace(&world);
    assert!(!change(&mut world, while_open));
    assert!(change(&mut world, CopyStep::Close));
    assert_eq!(loading(&world), ["default"]);
    let before_reopening = replace(&world);
    assert!(change(&mut world, CopyStep::Open { namespace: NamespaceId(1) }));
    assert!(loading(&world).is_empty());
    assert!(change(&mut world, CopyStep::Close));
    assert!(!change(&mut world, before_reopening));

    let current = replace(&world);
    assert!(change(&mut world, current) && !change(&mut world, current));
    let info = world.state.map().namespace_named("default").unwrap();
    assert_eq!((info.spec.partitions, info.options), (16, mesh()));
    assert_eq!(world.state.map().groups.len(), 16);
}

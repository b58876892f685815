//! Namespaces that load from their peers.

use super::*;
use flotilla_topology::api::LinkOp;
use flotilla_topology::policy::NamespaceOptions;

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

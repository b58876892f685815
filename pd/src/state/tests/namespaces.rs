//! Creating namespaces, and enabling sync on them later.

use super::*;
use flotilla_topology::policy::{Expiration, NamespaceOptions, PublishScope};
use flotilla_topology::routing::{PrefixRule, Routing};

#[test]
fn namespaces_are_idempotent_and_checked() {
    let mut world = east();
    let first = world.ask(PdRequest::CreateNamespace { spec: spec("jobs", 4, 3) });
    let epoch = world.state.map().epoch;
    assert_eq!(first, world.ask(PdRequest::CreateNamespace { spec: spec("jobs", 4, 3) }));
    assert_eq!(epoch, world.state.map().epoch, "repeating changes nothing");
    for (bad, word) in [
        (spec("jobs", 5, 3), "exists with 4 partitions"),
        (spec("", 4, 3), "1 to 64 characters"),
        (spec("a/b", 4, 3), "1 to 64 characters"),
        (spec("big", 0, 3), "1 to 1024"),
        (spec("big", 1_025, 3), "1 to 1024"),
        (spec("even", 1, 2), "1, 3 or 5"),
        (spec("wide", 1, 5), "5 live nodes and there are 3"),
    ] {
        let reason = world.refused(PdRequest::CreateNamespace { spec: bad });
        assert!(reason.contains(word), "{reason}");
    }
    assert_eq!(world.ask(PdRequest::DropNamespace { name: "jobs".into() }), PdResponse::Done);
    assert_eq!(world.ask(PdRequest::DropNamespace { name: "jobs".into() }), PdResponse::Done);
    assert_eq!(world.state.map().namespaces.len(), 1);
}

#[test]
fn sync_is_switched_on_once_and_for_good() {
    let mut world = east();
    world.register_syncer("s1");
    let plain = NamespaceSpec { synced: false, ..spec("old", 4, 3) };
    world.ask(PdRequest::CreateNamespace { spec: plain.clone() });
    let held = world.held("s1").len();
    let ask = |dry_run| PdRequest::SyncNamespace { name: "old".into(), dry_run };
    let info = |world: &World| {
        let map = world.state.map();
        map.namespace_named("old").unwrap().clone()
    };
    assert!(!info(&world).born_synced() && !info(&world).spec.synced);

    let epoch = world.state.map().epoch;
    let PdResponse::LinkPlan { lines, done: false } = world.ask(ask(true)) else { panic!() };
    let output = lines.join("\n");
    for word in ["in 4 groups", "`west`", "full sync", "tombstones", "cannot be undone"] {
        assert!(output.contains(word), "{output}");
    }
    assert_eq!(world.state.map().epoch, epoch, "a dry run changes nothing");
    assert!(!info(&world).spec.synced);

    let PdResponse::LinkPlan { lines: same, done: true } = world.ask(ask(false)) else { panic!() };
    assert_eq!(same, lines);
    assert!(info(&world).spec.synced && !info(&world).born_synced());
    world.pass(1_000, &["n1", "n2", "n3"], &["s1"]);
    assert_eq!(world.held("s1").len(), held + 4, "each of its groups has a tenure");
    let epoch = world.state.map().epoch;
    let PdResponse::LinkPlan { lines, done: true } = world.ask(ask(false)) else { panic!() };
    assert!(lines.concat().contains("already synced"), "{lines:?}");
    assert_eq!(world.state.map().epoch, epoch, "repeating changes nothing");

    world.restart();
    world.beat(&["n1", "n2", "n3"], &[]);
    assert!(info(&world).spec.synced && !info(&world).born_synced(), "it is stored");
    let reason = world.refused(PdRequest::CreateNamespace { spec: plain });
    assert!(reason.contains("cannot be disabled"), "{reason}");
    let other = NamespaceSpec { synced: false, ..spec("other", 1, 3) };
    world.ask(PdRequest::CreateNamespace { spec: other });
    let reason = world.refused(PdRequest::CreateNamespace { spec: spec("other", 1, 3) });
    assert!(reason.contains("flotilla namespace sync other"), "{reason}");
    let nothing = PdRequest::SyncNamespace { name: "nothing".into(), dry_run: false };
    let reason = world.refused(nothing);
    assert!(reason.contains("no namespace `nothing`; known namespaces: default, old"), "{reason}");
}

#[test]
fn the_largest_namespace_fits_one_transaction() {
    let mut world = east();
    world.register_syncer("s1");
    let spec = spec("huge", PARTITIONS_MAX, 3);
    assert!(matches!(world.ask(PdRequest::CreateNamespace { spec }), PdResponse::Namespace { .. }));
    world.pass(20_000, &["n1", "n2", "n3"], &["s1"]);
    assert_eq!(world.held("s1").len(), 8 + PARTITIONS_MAX as usize);
    world.restart();
    world.ask(PdRequest::DropNamespace { name: "huge".into() });
    assert_eq!(world.state.map().groups.len(), 8);
}

fn options_of(world: &World, name: &str) -> NamespaceOptions {
    world.state.map().namespace_named(name).unwrap().options
}

#[test]
fn options_are_checked_changed_and_stored() {
    let mut world = east();
    let create = |name, partitions| PdRequest::CreateNamespaceWithOptions {
        spec: spec(name, partitions, 3),
        options: NamespaceOptions::COLOCATED,
    };
    let configure = |name: &str, colocated, publish, dry_run| PdRequest::ConfigureNamespace {
        name: name.into(),
        colocated,
        publish,
        dry_run,
    };
    let created = world.ask(create("jobs", 1));
    assert!(options_of(&world, "jobs").colocated);
    assert_eq!(world.ask(create("jobs", 1)), created);
    assert_eq!(world.ask(PdRequest::CreateNamespace { spec: spec("jobs", 1, 3) }), created);
    for request in [create("wide", 2), configure("default", Some(true), None, false)] {
        assert!(world.refused(request).contains("cannot be colocated with"));
    }
    world.ask(configure("jobs", Some(false), None, true));
    world.ask(configure("jobs", None, Some(PublishScope::Mesh), false));
    world.restart();
    world.beat(&["n1", "n2", "n3"], &[]);
    let options = options_of(&world, "jobs");
    assert_eq!((options.colocated, options.publish), (true, PublishScope::Mesh));
    assert!(world.refused(create("jobs", 1)).contains("exists with other options"));
    world.ask(configure("jobs", Some(false), None, false));
    assert!(!options_of(&world, "jobs").colocated);
}

#[test]
fn routing_and_expiration_are_stored_and_fixed_at_creation() {
    let mut world = east();
    let spec = flotilla_topology::api::NamespaceSpec { synced: false, ..spec("ts", 2, 3) };
    let create = |options| PdRequest::CreateNamespaceWithOptions { spec: spec.clone(), options };
    let mut options = NamespaceOptions::default();
    options.routing = Routing::Prefix(PrefixRule::new(b':', 2).unwrap());
    options.expiration = Expiration::Local;
    let created = world.ask(create(options));
    world.restart();
    world.beat(&["n1", "n2", "n3"], &[]);
    assert_eq!((options_of(&world, "ts"), world.ask(create(options))), (options, created));
    let (mut by_key, mut consistent) = (options, options);
    (by_key.routing, consistent.expiration) = (Routing::Key, Expiration::Consistent);
    for other in [by_key, consistent] {
        let reason = world.refused(create(other));
        let has = "--route-prefix ':' --route-parts 2 and --expiration local, which are fixed";
        assert!(reason.contains(has), "{reason}");
    }
}

#[test]
fn local_expiration_excludes_sync_and_a_home() {
    use flotilla_topology::api::NamespaceSpec;
    let mut world = east();
    let mut options = NamespaceOptions::default();
    options.expiration = Expiration::Local;
    let spec = |name, synced| NamespaceSpec { synced, ..spec(name, 1, 3) };
    world.ask(PdRequest::CreateNamespaceWithOptions { spec: spec("cache", false), options });
    for request in [
        PdRequest::CreateNamespaceWithOptions { spec: spec("other", true), options },
        PdRequest::CreateHomeNamespace { spec: spec("other", false), options, home: "east".into() },
        PdRequest::SyncNamespace { name: "cache".into(), dry_run: true },
        PdRequest::SyncNamespace { name: "cache".into(), dry_run: false },
    ] {
        let reason = world.refused(request);
        assert!(
            reason.contains("cannot be synced or have a home with local expiration"),
            "{reason}"
        );
    }
}

#[test]
fn the_bootstrap_gives_its_routing_to_the_default_namespace_only() {
    let routing = Routing::Prefix(PrefixRule::new(b':', 1).unwrap());
    let bootstrap = Bootstrap { routing, databases: 2, ..settings(1, 1).bootstrap };
    let mut world = World::new(Settings { bootstrap, ..settings(1, 1) });
    world.register("n1", "e1");
    world.pass(250, &["n1"], &[]);
    let routings = ["default", "1"].map(|name| options_of(&world, name).routing);
    assert_eq!(routings, [routing, Routing::Key]);
}

#[test]
fn a_colocated_cluster_gets_its_databases_once() {
    let bootstrap =
        Bootstrap { partitions: 1, colocated: true, databases: 16, ..settings(1, 1).bootstrap };
    let mut world = World::new(Settings { bootstrap, ..settings(1, 1) });
    world.register("n1", "e1");
    world.pass(250, &["n1"], &[]);
    let map = world.state.map().clone();
    assert!(map.databases().map(|(number, _)| number).eq(0..16));
    assert!(map.namespaces.iter().all(|info| info.options.colocated && info.spec.synced));
    world.ask(PdRequest::DropNamespace { name: "7".into() });
    world.restart();
    world.pass(2_000, &["n1"], &[]);
    assert_eq!(world.state.map().namespaces.len(), 15);
}

#[test]
fn the_name_0_is_refused_and_refusals_escape_names() {
    let mut world = east();
    let zero = world.refused(PdRequest::CreateNamespace { spec: spec("0", 1, 3) });
    assert!(zero.contains("SELECT 0 chooses `default`"), "{zero}");
    let name = "a\nforged";
    for request in [
        PdRequest::CreateNamespace { spec: spec(name, 1, 3) },
        PdRequest::SyncNamespace { name: name.into(), dry_run: false },
        PdRequest::DropNamespace { name: name.into() },
    ] {
        assert!(world.refused(request).contains("`a\\nforged`"));
    }
}

//! Tests of the storage of ACL users.

use super::*;
use crate::state::recover::recovered;
use flotilla_topology::api::{UserChange, UserRules, UserTable};
use flotilla_topology::policy::FormatLevel;

/// A cluster of one node.
fn world() -> World {
    let mut world = World::new(settings(1, 1));
    world.register("n1", "e1");
    world
}

fn create(name: &str, rule: &str) -> PdRequest {
    let to = Some(UserRules(vec![rule.to_owned()]));
    PdRequest::ChangeUsers { changes: vec![UserChange { name: name.into(), from: None, to }] }
}

fn ask(world: &mut World, request: PdRequest) -> (UserTable, bool) {
    match world.ask(request) {
        PdResponse::Users { table, applied } => ((*table).clone(), applied),
        other => panic!("{other:?}"),
    }
}

fn restarted(world: &World, records: Records) -> World {
    let (state, _) = State::load(world.settings.clone(), &records, 0).unwrap();
    let mut world = World { state, records, ..World::new(world.settings.clone()) };
    world.register("n1", "e1");
    world
}

#[test]
fn users_are_refused_below_level_2_and_leave_no_record() {
    let mut world = world();
    Arc::make_mut(&mut world.state.map).level = FormatLevel::ONE;
    assert!(world.refused(create("app", "on")).contains("format level 2"));
    assert!(!world.records.contains_key("users"));
}

#[test]
fn users_survive_a_restart_and_only_their_version_is_published() {
    let mut world = world();
    let epoch = world.state.map().epoch;
    let (table, applied) = ask(&mut world, create("app", "#secret"));
    assert!(applied && world.state.map().epoch > epoch);
    assert_eq!(world.state.map().users_version, table.version);
    assert!(!serde_json::to_string(&world.state.status()).unwrap().contains("secret"));
    assert_eq!(ask(&mut world, create("app", "#secret")), (table.clone(), true));
    assert_eq!(ask(&mut world, create("app", "off")), (table.clone(), false));
    assert!(world.refused(create("big", &"x".repeat(1 << 20))).contains("limit"));
    let mut world = restarted(&world, world.records.clone());
    assert_eq!(ask(&mut world, PdRequest::GetUsers).0, table);
}

#[test]
fn a_rebuilt_store_waits_for_a_current_copy_of_the_users_or_a_reset() {
    let mut before = world();
    let older = ask(&mut before, create("a", "on")).0;
    let table = ask(&mut before, create("b", "on")).0;
    let mut records = Records::new();
    let durable = recovered(before.state.map(), &before.settings).unwrap().0;
    store(&mut records, &Durable::default().changes(&durable));

    let mut world = restarted(&before, records.clone());
    let is_reported =
        |world: &World| world.state.status().cluster.problems.concat().contains("users.json");
    assert_eq!(world.state.map().users_version, table.version);
    assert!(world.refused(create("c", "on")).contains("users.json") && is_reported(&world));
    assert!(!ask(&mut world, PdRequest::RestoreUsers { table: older }).1);
    assert!(ask(&mut world, PdRequest::RestoreUsers { table: table.clone() }).1);
    let next = ask(&mut world, create("c", "on")).0;
    assert!(next.users.len() == 3 && next.version > table.version + 1000 && !is_reported(&world));

    let mut world = restarted(&before, records);
    let reset = ask(&mut world, PdRequest::ResetUsers).0;
    assert_eq!(ask(&mut world, PdRequest::RestoreUsers { table }), (reset, false));
}

//! Tests of what PD stores for the replication of definitions.

use super::*;
use crate::state::definitions::{DefinitionsInput, Findings};
use flotilla_definitions::users::user_contents;
use flotilla_definitions::{Change, Update, Version};
use flotilla_topology::api::{UserChange, UserRules, UserTable};

const WEST: ClusterId = ClusterId(2);

/// A linked cluster at this time.
fn linked(wall_ms: u64) -> State {
    let west = PeerCluster { id: WEST, name: "west".into(), ..PeerCluster::default() };
    let settings = Settings { peers: vec![west], ..settings(1, 1) };
    let (mut state, _) = State::load(settings, &Records::new(), 0).unwrap();
    state.set_wall_ms(wall_ms);
    state
}

fn ask(state: &State, request: PdRequest) -> State {
    let (process, certificate_seconds_left, level) = (0, None, FormatLevel::CURRENT);
    state
        .step(
            0,
            Input::Request {
                clock_jump: None,
                process,
                certificate_seconds_left,
                level,
                load: None,
                request,
            },
        )
        .state
}

fn creation(rule: &str) -> Vec<UserChange> {
    vec![UserChange { name: "app".into(), from: None, to: Some(UserRules(vec![rule.into()])) }]
}

/// The version of the user `app`, as peers see it.
fn version(state: &State) -> Option<Version> {
    let (record, table) = state.definitions();
    record.users.of(&user_contents(&table.unwrap())).versions.get("app").copied()
}

#[test]
fn only_the_change_of_a_client_gives_a_user_a_time() {
    let created = ask(&linked(70), PdRequest::ChangeUsers { changes: creation("on") });
    assert_eq!(version(&created).unwrap().changed_ms, 70);
    let reset = ask(&created, PdRequest::ResetUsers);
    assert_eq!(version(&reset), Some(Version::default()));
    let table = UserTable::default().changed(&creation("on"), 99).unwrap();
    let restored = version(&ask(&reset, PdRequest::RestoreUsers { table })).unwrap();
    assert_eq!((restored.changed_ms, restored.value), (0, version(&created).unwrap().value));
}

#[test]
fn a_peers_user_is_stored_with_its_version_and_only_with_the_listed_rules() {
    let to =
        version(&ask(&linked(70), PdRequest::ChangeUsers { changes: creation("on") })).unwrap();
    let changes = vec![Change { name: "app".into(), from: Version::default(), to, history: None }];
    let follow = |rule: &str| {
        let update = Update { changes: changes.clone(), ..Update::default() };
        let input = DefinitionsInput::Users { update, rules: vec![UserRules(vec![rule.into()])] };
        linked(90).step(0, Input::Definitions(input))
    };
    let step = follow("on");
    assert_eq!(version(&step.state), Some(to));
    let stored = |key: &str| step.changes.iter().any(|change| change.key == key);
    assert!(stored("users") && stored("definitions"));
    assert_eq!(version(&follow("off").state), None);
}

#[test]
fn the_replication_starts_again_after_the_option_was_off() {
    let mut state = linked(0);
    for (wall_ms, follows, since_ms) in
        [(10, true, Some(10)), (20, true, Some(10)), (30, false, None), (40, true, Some(40))]
    {
        state.set_wall_ms(wall_ms);
        let report = DefinitionsInput::Report { follows, findings: Findings::default() };
        state = state.step(0, Input::Definitions(report)).state;
        assert_eq!(state.definitions().0.since.get(&WEST).map(|it| it.users_ms), since_ms);
    }
}

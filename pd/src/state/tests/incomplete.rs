//! Groups that have lost rows.

use super::*;
use flotilla_topology::api::{IncompleteGroup, LinkState, LinkStatus, NodeLoad};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::refusal;

/// Every node reports its first group as incomplete, and the syncer this state of its links.
fn report(world: &mut World, state: LinkState, detail: String) {
    let group = world.state.map().groups[0].id;
    for name in ["n1", "n2", "n3"] {
        let (replicas, mut load) = (world.statuses(name), NodeLoad::new(Vec::new(), None));
        load.incomplete.push(IncompleteGroup::new(group, false));
        world.input(Input::Request {
            clock_jump: None,
            process: 0,
            certificate_seconds_left: None,
            level: FormatLevel::CURRENT,
            load: Some(load),
            request: PdRequest::NodeHeartbeat { name: name.into(), replicas, report: None },
        });
    }
    let link = |group| LinkStatus {
        detail: detail.clone(),
        ..LinkStatus::new(group, ClusterId(2), state)
    };
    let links = Some(world.held("s1").iter().map(|held| link(held.group)).collect());
    world.ask(PdRequest::SyncerHeartbeat { name: "s1".into(), links, views: Vec::new() });
}

#[test]
fn a_copy_is_incomplete_unless_every_peer_has_said_that_it_has_none() {
    let mut world = east();
    world.register_syncer("s1");
    world.pass(2_000, &["n1", "n2", "n3"], &["s1"]);
    for (state, detail, is_incomplete) in [
        (LinkState::Live, String::new(), true),
        (LinkState::Disconnected, "timed out".to_owned(), true),
        (LinkState::Refused, refusal::disk_full(), true),
        (LinkState::Refused, refusal::no_namespace("default"), false),
    ] {
        report(&mut world, state, detail.clone());
        assert_eq!(
            world.state.status().facts.incomplete.len(),
            usize::from(is_incomplete),
            "{detail}"
        );
        assert_eq!(world.has_problem("here is incomplete"), is_incomplete, "{detail}");
    }
}

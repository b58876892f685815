//! A new copy in east, which west fills.

use super::{EAST, GROUP, NOW_MS, WEST, assign, health, healthy};
use crate::api::{HomeState, IncompleteGroup, PeerCluster, Standing, Status};
use crate::ids::ClusterId;
use crate::regions::{Change, Defect, NotFilled, Question, Regions};

fn loading() -> [Status; 2] {
    let [mut east, west] = healthy();
    east.map.namespaces[0].options.from_peers = true;
    [east, west]
}

fn filled(change: impl Fn(&mut Status, &mut Status)) -> Result<ClusterId, NotFilled> {
    let [mut east, mut west] = loading();
    change(&mut east, &mut west);
    Regions::of([&east, &west]).filled_from(EAST, "jobs", NOW_MS)
}

#[test]
fn a_new_copy_needs_every_write_from_before_its_creation() {
    assert_eq!(filled(|_, _| ()), Ok(WEST));
    for received_ms in [None, Some(NOW_MS - 1)] {
        let found = filled(|east, _| health(east).safe_times[0].received_ms = received_ms);
        assert_eq!(found, Err(NotFilled::Receiving("west".into())));
    }
}

#[test]
fn only_a_whole_copy_fills_a_new_one() {
    let none = Err(NotFilled::NoSource);
    assert_eq!(filled(|_, west| west.map.namespaces.clear()), none);
    assert_eq!(filled(|_, west| west.map.namespaces[0].options.from_peers = true), none);
    assert_eq!(filled(|east, _| east.map.peers[0].standing = Standing::Fenced), none);
    let lost = IncompleteGroup::new(GROUP, false);
    let incomplete = |name: &str| Err(NotFilled::Defective(name.into(), Defect::Incomplete));
    assert_eq!(filled(|_, west| west.facts.incomplete.push(lost)), incomplete("west"));
    assert_eq!(filled(|east, _| east.facts.incomplete.push(lost)), incomplete("east"));
}

#[test]
fn a_new_copy_waits_for_a_silent_third_cluster_unless_the_home_is_open() {
    let with_home = |state| {
        filled(|east, west| {
            let north =
                PeerCluster { id: ClusterId(3), name: "north".into(), ..Default::default() };
            east.map.peers.push(north);
            assign(west, WEST, state);
        })
    };
    assert_eq!(with_home(HomeState::Opening), Err(NotFilled::Silent("north".into())));
    assert_eq!(with_home(HomeState::Open), Ok(WEST));
}

#[test]
fn a_new_copy_does_not_make_a_drop_safe() {
    let (all, jobs) = (loading(), ["jobs".to_owned()]);
    let found = Regions::of(&all).after(WEST, Change::Drop(&jobs), &[Question::Survive]);
    assert_eq!(found.last().unwrap().text, "this removes the LAST whole copy of `jobs`");
}

//! Splits, namespaces that are created again, and copies from before either.

use super::{EAST, FIRST, NAME, WEST, record, request, witness};
use crate::messages::{Grant, LeaseRequest, LedGroup};
use crate::progress::Progress;
use crate::status::Obstacle;
use crate::voter::Voter;
use flotilla_topology::ids::{ClusterId, GroupId};
use flotilla_topology::stamp::Hlc;
use serde_json::json;
use std::ops::Range;

fn at(clock: u64, gaps: &[(u64, u64)]) -> Progress {
    let gaps = gaps.iter().map(|(after, before)| (Hlc(*after), Hlc(*before))).collect();
    Progress { incarnation: 1, clock: Hlc(clock), epoch: 0, gaps, trusted_at: Hlc(6) }
}

/// A group that has run since its creation.
fn running(clock: u64) -> Progress {
    at(clock, &[(0, 5)])
}

/// A group that has started from a copy of time 40.
fn restored() -> Progress {
    at(210, &[(0, 5), (40, 200)])
}

/// The claim of a node that leads all these groups.
fn groups(from: ClusterId, ids: Range<u32>, progress: Progress) -> LeaseRequest {
    let plain = request(from, (from == EAST).then_some((false, 0)));
    let one = LedGroup { progress: Some(progress), intact: true, ..plain.led[0].clone() };
    LeaseRequest {
        generation: Some(GroupId(ids.start)),
        partitions: ids.end - ids.start,
        led: ids.map(|id| LedGroup { group: GroupId(id), ..one.clone() }).collect(),
        ..plain
    }
}

fn send(voter: &mut Voter, from: ClusterId, claim: LeaseRequest) -> Grant {
    voter.claim(from, &[(NAME.to_owned(), claim)].into(), 0).remove(NAME).unwrap()
}

/// Whether the home gets the lease, and whether its groups cut themselves off.
fn home(voter: &mut Voter, ids: Range<u32>, progress: Progress) -> (bool, bool) {
    let grant = send(voter, EAST, groups(EAST, ids, progress.clone()));
    (grant.granted, grant.lost.values().any(|known| progress.has_lost(*known)))
}

const GRANTED: (bool, bool) = (true, false);
const IGNORED: (bool, bool) = (false, false);
const CUT_OFF: (bool, bool) = (false, true);

fn standby_obstacle(voter: &Voter) -> Option<Obstacle> {
    voter.unfit(&voter.records[NAME], &voter.watches[NAME], WEST, EAST, 0)
}

/// Both clusters have replaced the groups 1 and 2 by 3 to 6. The old ones were a home in epoch 3.
fn after_splits() -> Voter {
    let mut voter = witness();
    for from in [EAST, WEST] {
        send(&mut voter, from, groups(from, 1..3, Progress { epoch: 3, ..running(50) }));
        assert!(send(&mut voter, from, groups(from, 3..7, running(100))).granted);
    }
    voter
}

#[test]
fn a_copy_from_before_a_split_gets_no_lease_and_no_vote_in_any_release() {
    for generation in [Some(GroupId(1)), None] {
        let before = after_splits();
        let mut voter = Voter::new(before.me, 8, (before.records.clone(), before.positions()), 0);
        let older = |from| LeaseRequest { generation, ..groups(from, 1..3, restored()) };
        let grant = send(&mut voter, EAST, older(EAST));
        assert_eq!((grant.granted, grant.lost.len()), (false, 2));
        send(&mut voter, WEST, older(WEST));
        assert_eq!(standby_obstacle(&voter), Some(Obstacle::RolledBack));
    }
}

#[test]
fn a_copy_from_before_the_namespace_was_created_again_is_refused_under_the_new_policy() {
    let (mut voter, mut policy) = (witness(), record().policy);
    assert_eq!(home(&mut voter, 1..2, running(50)), GRANTED);
    (policy.guard.version, policy.since) = (769, 769);
    voter.adopt(NAME, &policy, 0);
    assert_eq!(home(&mut voter, 2..3, at(100, &[(0, 70)])), GRANTED);
    assert_eq!(home(&mut voter, 1..2, restored()), CUT_OFF);

    let mut older = groups(EAST, 1..2, restored());
    older.terms.home.epoch = 9;
    assert!(!send(&mut voter, EAST, older).granted);
    assert_eq!(voter.records[NAME].known, FIRST);
    assert_eq!(home(&mut voter, 2..3, at(300, &[(0, 70), (100, 290)])), GRANTED);
}

#[test]
fn delayed_claims_and_old_maps_disturb_nobody() {
    let mut voter = after_splits();
    assert_eq!(home(&mut voter, 1..3, at(60, &[(0, 5), (52, 55)])), IGNORED);
    let old_map = LeaseRequest { led: Vec::new(), ..groups(EAST, 1..3, running(60)) };
    assert!(!send(&mut voter, EAST, old_map).granted);
    assert_eq!(home(&mut voter, 3..7, running(110)), GRANTED);
    send(&mut voter, WEST, groups(WEST, 1..3, running(60)));
    assert_eq!(standby_obstacle(&voter), None);
}

#[test]
fn parents_do_not_stand_in_for_a_child_that_has_not_opened() {
    let (mut voter, all) = (after_splits(), groups(WEST, 7..15, running(150)));
    send(&mut voter, WEST, LeaseRequest { led: all.led[1..].to_vec(), ..all.clone() });
    send(&mut voter, WEST, LeaseRequest { led: Vec::new(), ..groups(WEST, 3..7, running(100)) });
    assert_eq!(standby_obstacle(&voter), Some(Obstacle::Unready));
    send(&mut voter, WEST, all);
    assert_eq!(standby_obstacle(&voter), None);
}

#[test]
fn lower_ids_are_accepted_after_a_rejoin_a_forced_failover_or_a_wipe() {
    let trusted_at = Hlc(205);
    for accepted in [
        Progress { incarnation: 2, ..restored() },
        Progress { epoch: 4, trusted_at, ..restored() },
        Progress { trusted_at, ..at(210, &[(0, 200)]) },
    ] {
        let mut voter = after_splits();
        let lost_takeover = Progress { epoch: 3, trusted_at, ..restored() };
        assert_eq!(home(&mut voter, 1..3, lost_takeover), CUT_OFF);
        assert_eq!(home(&mut voter, 1..3, accepted.clone()), GRANTED);
        assert_eq!(home(&mut voter, 3..7, running(110)), IGNORED, "a delayed claim");
        assert_eq!(home(&mut voter, 1..3, accepted), GRANTED);
    }
}

#[test]
fn higher_ids_from_before_a_rejoin_are_refused() {
    let mut voter = after_splits();
    home(&mut voter, 1..3, Progress { incarnation: 2, ..at(210, &[(0, 200)]) });
    assert_eq!(home(&mut voter, 3..7, at(310, &[(0, 5), (100, 300)])), CUT_OFF);
}

#[test]
fn of_two_stored_generations_the_one_that_ran_last_counts() {
    for (clock, expected) in [(40, CUT_OFF), (205, GRANTED)] {
        let position =
            |clock: u64, started: u64| json!({"clock": clock, "started": started, "epoch": 1});
        let both = json!({"1": position(clock, clock.min(200)), "2": position(100, 70)});
        let stored = json!({"jobs": {"1": {"era": [257, 1], "groups": both}}});
        let mut voter = witness();
        voter.positions = serde_json::from_str(&stored.to_string()).unwrap();
        assert_eq!(home(&mut voter, 1..2, restored()), expected);
    }
}

#[test]
fn the_mark_of_a_replaced_group_ends_once_a_peer_has_confirmed_all_its_successors() {
    let mut voter = witness();
    send(&mut voter, EAST, request(EAST, Some((true, 5))));
    send(&mut voter, WEST, request(WEST, None));
    let mut unconfirmed = groups(EAST, 2..4, running(100));
    unconfirmed.led[1].mark = None;
    send(&mut voter, EAST, unconfirmed);
    assert_eq!(standby_obstacle(&voter), Some(Obstacle::Alone));
    home(&mut voter, 2..4, running(110));
    assert_eq!(standby_obstacle(&voter), None);
}

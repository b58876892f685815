use super::{EAST, GROUP, WEST, assign, health, healthy, take_over};
use crate::api::{FailoverPolicy, HomeState, LinkState, LinkStatus, PeerCluster, Status};
use crate::ids::ClusterId;
use crate::regions::Answer::{self, No, Warn, Yes};
use crate::regions::{Change, Question, Regions, Vote};

const THIRD: ClusterId = ClusterId(3);

/// East is an automatic home that waits for another region.
fn waiting(strict: bool) -> [Status; 2] {
    let mut all = healthy();
    for (status, state) in all.iter_mut().zip([HomeState::Open, HomeState::ReadOnly]) {
        assign(status, EAST, state);
        let policy = FailoverPolicy { automatic: true, waits: true, strict, ..Default::default() };
        status.facts.failover.insert("jobs".into(), policy);
    }
    all
}

fn writes(all: &[Status], at: ClusterId, change: Change<'_>) -> Answer {
    let found = Regions::of(all).after(at, change, &[Question::Write]);
    found.iter().map(|it| it.answer).max().unwrap_or(Yes)
}

fn votes(observer: ClusterId, absent: Option<ClusterId>) -> [Vote; 3] {
    [EAST, WEST, THIRD].map(|id| Vote::new(observer, "jobs", (id, "voter"), Some(id) != absent))
}

#[test]
fn a_voter_may_stop_only_if_the_home_reaches_a_majority_without_it() {
    let all = waiting(false);
    for stopped in [EAST, WEST, THIRD] {
        for absent in [None, Some(EAST), Some(WEST), Some(THIRD)] {
            let seen = [votes(EAST, absent), votes(WEST, None)].concat();
            let expected = if absent.is_none_or(|id| id == stopped) { Yes } else { No };
            assert_eq!(writes(&all, stopped, Change::StopVoting(&seen)), expected);
        }
    }
    assert_eq!(writes(&all[1..], WEST, Change::StopVoting(&votes(WEST, None))), Warn);
    assert_eq!(writes(&all, WEST, Change::StopVoting(&[])), No);
    assert_eq!(writes(&healthy(), WEST, Change::StopVoting(&[])), Yes);
}

#[test]
fn every_way_to_lose_the_last_standby_stops_a_strict_home() {
    let jobs = ["jobs".to_owned()];
    for (at, change) in [
        (EAST, Change::StopSyncing),
        (WEST, Change::StopSyncing),
        (WEST, Change::StopGroups(&[GROUP])),
        (EAST, Change::Pause(WEST)),
        (EAST, Change::Fence(WEST)),
        (WEST, Change::Fence(EAST)),
        (WEST, Change::Drop(&jobs)),
    ] {
        let answers = [waiting(true), waiting(false), healthy()].map(|it| writes(&it, at, change));
        assert_eq!(answers, [No, Warn, Yes], "{change:?}");
    }
    assert_eq!(writes(&waiting(true), WEST, Change::Pause(EAST)), Yes);
    assert_eq!(writes(&waiting(true)[1..], WEST, Change::StopSyncing), No);
}

#[test]
fn a_fence_does_not_stop_writes_that_have_stopped() {
    let mut all = waiting(true);
    all[0].facts.unconfirmed = vec!["jobs".into()];
    let found = Regions::of(&all).after(EAST, Change::Fence(WEST), &[Question::Write]);
    let text = "writes to `jobs` stay stopped until another region confirms them";
    assert_eq!((found[0].answer, found[0].text.as_str()), (No, text));
}

#[test]
fn a_third_region_confirms_only_while_its_link_is_live() {
    let mut all = waiting(true);
    all[0].map.peers.push(PeerCluster { id: THIRD, ..Default::default() });
    all[0].links.push(LinkStatus::new(GROUP, THIRD, LinkState::Live));
    assert_eq!(writes(&all, WEST, Change::StopSyncing), Yes);
    all[0].links[1].state = LinkState::Disconnected;
    for (at, is_unavoidable) in [(WEST, false), (EAST, true)] {
        let found = Regions::of(&all).after(at, Change::StopSyncing, &[Question::Write]);
        assert_eq!((found[0].answer, found[0].is_unavoidable), (No, is_unavoidable));
    }
}

#[test]
fn only_a_copy_that_was_seen_whole_makes_a_drop_safe() {
    let says = |prepare: fn(&mut [Status; 2]), words: &[&str]| {
        let (mut all, jobs) = (healthy(), ["jobs".to_owned()]);
        prepare(&mut all);
        let found = Regions::of(&all).after(WEST, Change::Drop(&jobs), &[Question::Survive]);
        assert_eq!(found.len(), words.len(), "{found:?}");
        assert!(found.iter().zip(words).all(|(it, word)| it.text.contains(word)), "{found:?}");
    };
    let (last, perhaps) = ("removes the LAST", "may remove the LAST");
    says(|_| (), &["`east` has a whole copy of `jobs`"]);
    says(|all| all[1].map.namespaces[0].spec.synced = false, &[last]);
    says(|all| all[0].map.namespaces.clear(), &["lacks the namespace", last]);
    says(|all| take_over(&mut all[1]), &["still has its earlier copy", last]);
    says(|all| all[0].facts.store_lost = true, &["could not be asked", perhaps]);
    says(|all| all[1].links[0].state = LinkState::Disconnected, &["may lack recent", perhaps]);
    says(|all| health(&mut all[0]).safe_times[0].received_ms = None, &["being filled", perhaps]);
}

//! One witness, and what the home `EAST` and the standby `WEST` tell it.

mod generations;

use super::*;
use crate::messages::{AloneFlag, ByNamespace, LeaseRequest};
use crate::policy::Guard;
use crate::record::FlagOrder;

const EAST: ClusterId = ClusterId(1);
const WEST: ClusterId = ClusterId(2);
const FIRST: Home = Home { epoch: 1, cluster: EAST };
const NAME: &str = "jobs";

fn record() -> Record {
    let guard = Guard {
        version: 257,
        automatic: true,
        waits: true,
        strict: false,
        alone_after_ms: None,
        voters: [1, 2, 3].map(ClusterId).into(),
    };
    let policy = Policy {
        guard,
        max_loss_ms: 60_000,
        since: 257,
        first_home: FIRST,
        forced: None,
        set: None,
    };
    Record { learning: false, ..Record::new(policy) }
}

fn witness() -> Voter {
    Voter::new(ClusterId(3), 7, ([(NAME.to_owned(), record())].into(), Positions::default()), 0)
}

/// Returns whether the claim was granted.
fn claim(voter: &mut Voter, from: ClusterId, mark: Option<(bool, u64)>, now_ms: u64) -> bool {
    voter.claim(from, &[(NAME.to_owned(), request(from, mark))].into(), now_ms)[NAME].granted
}

fn request(from: ClusterId, mark: Option<(bool, u64)>) -> LeaseRequest {
    let mark = mark
        .map(|(alone, seq)| AloneFlag { alone, order: FlagOrder { seq, ..FlagOrder::default() } });
    let open = from == EAST;
    let led = LedGroup {
        group: GroupId(1),
        version: 257,
        open,
        whole: true,
        reopening: false,
        blocked: false,
        safe_age_ms: Some(9),
        mark,
        refusing: false,
        incomplete: false,
        intact: false,
        progress: None,
    };
    let terms = Terms { home: FIRST, without: Clusters::new() };
    LeaseRequest {
        terms,
        hears: true,
        leased: open,
        partitions: 1,
        generation: None,
        led: vec![led],
        unlinked: Clusters::new(),
    }
}

/// The witness's verdict on a bid of `WEST`, whose PD has this record.
fn bid(voter: &mut Voter, record: Record, epoch: Option<u64>, now_ms: u64) -> Option<Obstacle> {
    claim(voter, WEST, None, now_ms);
    let entry = Entry {
        record,
        intent: Some(Intent { replaces: EAST, epoch }),
        verdict: None,
        outvoted: None,
    };
    voter.hear(
        WEST,
        &Gossip { entries: [(NAME.to_owned(), entry)].into(), ..Gossip::default() },
        now_ms,
    );
    voter.gossip(WEST, now_ms).entries[NAME].verdict.clone().unwrap().obstacle
}

#[test]
fn a_promise_ends_the_grants_to_the_home_until_the_candidate_withdraws() {
    let mut voter = witness();
    assert_eq!(bid(&mut voter, record(), Some(2), 9_000), Some(Obstacle::Unguarded));
    assert!(claim(&mut voter, EAST, None, 9_000));
    assert_eq!(bid(&mut voter, record(), Some(2), 9_000), Some(Obstacle::Unguarded), "no mark yet");
    assert!(claim(&mut voter, EAST, Some((false, 0)), 10_000));
    assert_eq!(bid(&mut voter, record(), Some(2), 12_999), Some(Obstacle::HomeWorks));
    assert_eq!(bid(&mut voter, record(), Some(2), 13_000), None);
    assert!(!claim(&mut voter, EAST, Some((true, 1)), 13_100));
    bid(&mut voter, Record { withdrawn: 2, ..record() }, None, 13_200);
    assert!(claim(&mut voter, EAST, None, 13_300));
}

#[test]
fn only_a_later_message_clears_the_mark_of_a_group_that_is_alone() {
    let mut voter = witness();
    claim(&mut voter, EAST, Some((true, 5)), 0);
    claim(&mut voter, EAST, Some((false, 4)), 1);
    assert_eq!(bid(&mut voter, record(), Some(2), 5_000), Some(Obstacle::Alone));
    claim(&mut voter, EAST, Some((false, 6)), 5_001);
    assert_eq!(bid(&mut voter, record(), Some(2), 9_000), None);
}

#[test]
fn a_stored_record_has_this_form() {
    let mut voter = witness();
    claim(&mut voter, EAST, Some((true, 5)), 0);
    let stored = r#"{"jobs":{
        "policy":{"guard":{"version":257,"automatic":true,"waits":true,"voters":[1,2,3]},
            "max_loss_ms":60000,"since":257,"first_home":{"epoch":1,"cluster":1},"forced":null},
        "learning":false,"known":{"epoch":1,"cluster":1},"replaced":null,"followed":false,
        "promises":{},"withdrawn":0,"leased":[1],"enforcing":[1],
        "served":{"home":{"epoch":1,"cluster":1},"opened":true,"without":[],
            "alone":{"1":{"incarnation":0,"term":0,"seq":5}}}}}"#;
    assert_eq!(serde_json::to_string(voter.records()).unwrap(), stored.replace([' ', '\n'], ""));
    assert_eq!(&serde_json::from_str::<Records>(stored).unwrap(), voter.records());
}

#[test]
fn newer_obstacles_are_sent_only_to_a_release_that_reads_them() {
    let (mut voter, mut blocked) = (witness(), request(WEST, None));
    claim(&mut voter, EAST, Some((false, 0)), 0);
    bid(&mut voter, record(), None, 0);
    blocked.led[0].blocked = true;
    voter.claim(WEST, &[(NAME.to_owned(), blocked)].into(), 0);
    for (level, sent) in [(None, Obstacle::Unready), (Some(FormatLevel::FOUR), Obstacle::Blocked)] {
        voter.hear(WEST, &Gossip { level, ..Gossip::default() }, 0);
        let verdict = voter.gossip(WEST, 0).entries[NAME].verdict.clone().unwrap();
        assert_eq!(verdict.obstacle, Some(sent));
    }
}

/// Runs the PD of `WEST` and the witness with a set of two namespaces. `east` edits what the home
/// claims at the given voter and time. Returns the times of the takeovers.
fn takeovers_of_a_set(east: impl Fn(&mut ByNamespace<LeaseRequest>, usize, u64)) -> Vec<u64> {
    let mut record = record();
    record.policy.set = Some("0-1".into());
    let names = ["a", "b"].map(str::to_owned);
    let stored =
        (Records::from(names.clone().map(|it| (it, record.clone()))), Positions::default());
    let mut voters = [2, 3].map(|id| Voter::new(ClusterId(id), 7, stored.clone(), 0));
    let mut times = Vec::new();
    for now_ms in (0..20_000).step_by(250) {
        for (at, voter) in voters.iter_mut().enumerate() {
            let claims = |from, mark| names.clone().map(|it| (it, request(from, mark))).into();
            let mut of_home = claims(EAST, Some((false, 0)));
            east(&mut of_home, at, now_ms);
            voter.claim(EAST, &of_home, now_ms);
            voter.claim(WEST, &claims(WEST, None), now_ms);
        }
        let [west, witness] = &mut voters;
        witness.hear(WEST, &west.gossip(witness.me, now_ms), now_ms);
        let mut reply = witness.gossip(WEST, now_ms);
        // The promises for the two namespaces arrive at different times.
        reply.entries.retain(|name, _| name == "a" || now_ms % 1_000 == 0);
        west.hear(witness.me, &reply, now_ms);
        times.extend(west.campaign(now_ms).iter().map(|_| now_ms));
    }
    times
}

#[test]
fn a_set_moves_in_one_step_or_not_at_all() {
    let blocked = takeovers_of_a_set(|claims, _, now_ms| {
        claims.get_mut("b").unwrap().led[0].blocked = now_ms > 1_000;
    });
    assert!(matches!(blocked[..], [a, b] if a == b), "{blocked:?}");
    for only_at in [0, 1] {
        let alone = takeovers_of_a_set(|claims, at, now_ms| match now_ms {
            1_000 if at == only_at => {
                drop(claims.insert("b".into(), request(EAST, Some((true, 1)))))
            }
            1_001.. => claims.clear(),
            _ => {}
        });
        assert!(alone.is_empty(), "{alone:?}");
    }
}

#[test]
fn the_lease_of_an_impaired_home_is_withheld_only_while_a_takeover_is_near() {
    for has_standby in [true, false] {
        let (mut voter, mut blocked) = (witness(), request(EAST, Some((false, 0))));
        blocked.led[0].blocked = true;
        let claims = [(NAME.to_owned(), blocked)].into();
        let refused = Vec::from_iter((0..15).filter(|second| {
            if has_standby {
                bid(&mut voter, record(), None, second * 1000);
            }
            !voter.claim(EAST, &claims, second * 1000)[NAME].granted
        }));
        assert_eq!(refused, Vec::from_iter((5..10).filter(|_| has_standby)));
    }
}

#[test]
fn a_new_leader_learns_of_the_mark_only_under_alone_after() {
    for alone_after_ms in [None, Some(30_000)] {
        let mut record = record();
        record.policy.guard.alone_after_ms = alone_after_ms;
        let stored = ([(NAME.to_owned(), record)].into(), Positions::default());
        let mut voter = Voter::new(ClusterId(3), 7, stored, 0);
        let told = [None, Some((true, 1)), None, Some((false, 2))].map(|mark| {
            voter.claim(EAST, &[(NAME.to_owned(), request(EAST, mark))].into(), 100)[NAME].alone
        });
        assert_eq!(told, [false, alone_after_ms.is_some(), alone_after_ms.is_some(), false]);
    }
}

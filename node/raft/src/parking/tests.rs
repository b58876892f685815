//! Tests of one replica's parking state machine, with simulated time and messages.

use super::*;
use std::sync::Arc;

const MS: Duration = Duration::from_millis(1);
const POSITION: ParkPosition = ParkPosition { term: 3, index: 40 };
const ME: ReplicaId = ReplicaId(1);
const OTHERS: [ReplicaId; 2] = [ReplicaId(2), ReplicaId(3)];

/// One replica, and a flag that shows whether its ticks run.
fn replica() -> (Parking, Arc<AtomicBool>) {
    let runs = Arc::new(AtomicBool::new(true));
    let flag = runs.clone();
    (Parking::new(move |on| flag.store(on, Ordering::SeqCst)), runs)
}

struct Leader {
    parking: Parking,
    runs: Arc<AtomicBool>,
    settings: Settings,
    start: Instant,
}

impl Leader {
    fn new() -> Leader {
        let (parking, runs) = replica();
        Leader { parking, runs, settings: Settings::default(), start: Instant::now() }
    }

    fn at(&self, ms: u32) -> Instant {
        self.start + ms * MS
    }

    fn round(&self, ms: u32, position: Option<ParkPosition>) -> bool {
        self.late_round(ms, Duration::ZERO, position)
    }

    fn late_round(&self, ms: u32, late: Duration, position: Option<ParkPosition>) -> bool {
        self.parking.lead(position, OTHERS.into_iter(), late, &self.settings, self.at(ms))
    }

    fn answer(&self, ms: u32, voter: usize, agreed: bool) -> bool {
        let at = self.at(ms);
        self.parking.answered(OTHERS[voter], (POSITION, agreed), &self.settings, at)
    }

    fn runs(&self) -> bool {
        self.runs.load(Ordering::SeqCst)
    }

    fn parked() -> Leader {
        let leader = Leader::new();
        assert!(!leader.round(0, Some(POSITION)));
        assert!(leader.round(3_000, Some(POSITION)) && !leader.runs());
        leader
    }
}

#[test]
fn an_idle_leader_parks() {
    let leader = Leader::new();
    assert!(!leader.round(0, Some(POSITION)) && !leader.round(2_900, Some(POSITION)));
    assert!(!leader.parking.note_use(), "a read");
    assert!(!leader.round(3_100, Some(POSITION)), "it is used");
    assert!(!leader.round(3_300, Some(POSITION)) && !leader.round(6_200, Some(POSITION)));
    let newer = ParkPosition { index: 41, ..POSITION };
    assert!(!leader.round(6_250, Some(newer)), "an entry came");
    assert!(!leader.round(6_260, None) && !leader.round(6_270, Some(newer)), "it has work");
    assert!(!leader.round(9_200, Some(newer)) && leader.runs());
    assert!(leader.round(9_270, Some(newer)) && !leader.runs());
    assert_eq!(leader.parking.parked(), Some(Parked::Leads));
}

#[test]
fn a_use_wakes_a_leader_until_a_majority_answers() {
    let leader = Leader::parked();
    assert!(leader.parking.note_use(), "the caller must wait for a majority");
    assert!(leader.parking.wake_leader() && leader.runs());
    assert!(!leader.parking.wake_leader(), "once");
    assert!(leader.parking.note_use(), "nobody has answered yet");
    leader.parking.woken();
    assert!(!leader.parking.note_use());
    assert!(!leader.round(3_200, Some(POSITION)) && !leader.round(3_300, Some(POSITION)));
    assert!(leader.round(6_300, Some(POSITION)), "idle again");
}

#[test]
fn a_leader_wakes_when_a_majority_is_silent_or_a_voter_disagrees() {
    let leader = Leader::parked();
    assert!(!leader.answer(3_300, 0, true) && !leader.answer(3_300, 1, true));
    assert!(leader.round(3_900, Some(POSITION)));
    assert!(!leader.answer(3_900, 0, true));
    assert!(
        leader.round(4_500, Some(POSITION)),
        "the second one is silent, two of three are there"
    );
    assert!(!leader.round(4_501, Some(POSITION)) && leader.runs(), "nobody is there");
    for ms in [4_700, 4_900, 13_000, 13_500] {
        assert!(!leader.round(ms, Some(POSITION)), "not again so soon");
    }
    assert!(leader.round(13_501, Some(POSITION)));
    assert!(leader.answer(13_550, 1, false) && leader.runs(), "a voter disagrees");
    assert!(!leader.answer(13_551, 1, false), "already awake");

    let leader = Leader::parked();
    let older = ParkPosition { term: 2, ..POSITION };
    let flag = leader.parking.answered(OTHERS[0], (older, false), &leader.settings, leader.start);
    assert!(!flag, "a response to an earlier heartbeat");
    assert!(!leader.round(3_100, None) && leader.runs(), "an entry is in flight");
}

#[test]
fn a_stalled_leader_does_not_count_its_voters_as_silent() {
    let leader = Leader::parked();
    assert!(!leader.answer(3_200, 0, true) && !leader.answer(3_200, 1, true));
    assert!(leader.late_round(8_200, 4_600 * MS, Some(POSITION)), "no answer could come for 4.6 s");
    assert!(leader.round(8_400, Some(POSITION)) && !leader.runs());
    assert!(!leader.round(8_401, Some(POSITION)) && leader.runs(), "600 ms since it runs again");
    // A stall cannot move the time of a response into the future.
    let leader = Leader::parked();
    assert!(leader.late_round(3_100, 60_000 * MS, Some(POSITION)));
    assert!(!leader.round(3_701, Some(POSITION)));
}

#[test]
fn a_leader_parks_straight_after_a_background_entry_unless_a_client_follows() {
    let next = Some(ParkPosition { index: 41, ..POSITION });
    let woken = || {
        let leader = Leader::parked();
        assert!(leader.parking.wake_leader() && leader.runs());
        leader.parking.woken();
        leader
    };
    let leader = woken();
    for ms in [3_200, 3_400] {
        assert!(!leader.round(ms, Some(POSITION)), "the entry is not appended yet");
    }
    leader.parking.note_background(leader.at(3_500));
    assert!(!leader.round(3_600, next), "the members may not know that it is committed");
    assert!(leader.round(3_800, next) && !leader.runs());
    assert!(!leader.round(4_000, None) && !leader.round(4_200, None), "woken for another reason");
    assert!(!leader.round(4_400, next) && !leader.round(7_399, next) && leader.round(7_400, next));

    let leader = woken();
    leader.parking.note_background(leader.at(3_100));
    leader.parking.note_use();
    assert!(!leader.round(3_200, next) && !leader.round(3_400, next));
    assert!(!leader.round(6_399, next) && leader.round(6_400, next));
}

#[test]
fn background_entries_every_second_do_not_keep_a_leader_awake() {
    let leader = Leader::parked();
    leader.parking.note_use();
    assert!(!leader.round(3_200, None));
    let parks = [4, 5, 6, 7].map(|second| {
        let position = Some(ParkPosition { index: 40 + u64::from(second), ..POSITION });
        leader.parking.note_background(leader.at(second * 1_000 - 400));
        leader.round(second * 1_000 - 200, position) || leader.round(second * 1_000, position)
    });
    assert_eq!(parks, [false, false, false, true], "3 s after its last use");
}

#[test]
fn a_learner_can_wake_a_leader_but_is_no_part_of_a_majority() {
    let answer = |leader: &Leader, agreed| {
        let at = leader.at(3_500);
        leader.parking.answered(ReplicaId(9), (POSITION, agreed), &leader.settings, at)
    };
    let leader = Leader::parked();
    assert!(answer(&leader, false) && leader.runs());
    let leader = Leader::parked();
    assert!(!answer(&leader, true) && !leader.answer(3_500, 0, true));
    assert!(leader.round(3_700, Some(POSITION)), "two of three voters are there");
    let leader = Leader::parked();
    assert!(!answer(&leader, true));
    assert!(!leader.round(3_700, Some(POSITION)) && leader.runs(), "both voters are silent");
}

#[test]
fn parking_can_be_disabled() {
    let mut leader = Leader::new();
    leader.settings.park_after_ms = 0;
    for ms in [0, 1, 3_000, 10_000_000] {
        assert!(!leader.round(ms, Some(POSITION)) && leader.runs());
    }
}

#[test]
fn a_follower_stands_for_election_when_its_leader_is_silent() {
    let ((parking, runs), settings) = (replica(), Settings::default());
    let (start, timeout) = (Instant::now(), 350 * MS);
    let runs = || runs.load(Ordering::SeqCst);
    let round = |ms, late| parking.follow(late * MS, &settings, start + ms * MS);
    assert!(!parking.listed(ME, false, timeout, start) && runs(), "it does not agree");
    assert!(parking.listed(ME, true, timeout, start) && !runs());
    assert!(parking.listed(ME, true, timeout, start + 200 * MS) && !runs());
    assert!(!round(1_150, 0) && !runs(), "a lease of 600 ms and the election timeout");
    assert!(!round(1_400, 250), "a local stall does not count as silence");
    assert!(round(1_401, 0) && runs());
    assert!(!round(1_500, 0), "once");
    assert_eq!(parking.parked(), None);
}

#[test]
fn a_follower_votes_against_its_leader_only_when_that_is_silent() {
    let ((parking, runs), settings) = (replica(), Settings::default());
    let start = Instant::now();
    let vote = |from, ms| parking.vote(from, &settings, start + ms * MS);
    assert_eq!(vote(OTHERS[0], 0), Ballot::Pass, "awake");
    assert!(parking.listed(ME, true, 600 * MS, start));
    assert_eq!(vote(OTHERS[0], 600), Ballot::Refuse);
    assert!(parking.is_parked());
    assert_eq!(vote(OTHERS[0], 601), Ballot::Pass, "the lease is over");
    assert!(!parking.is_parked());
    assert!(parking.listed(ME, true, 600 * MS, start + 700 * MS));
    assert_eq!(vote(ME, 701), Ballot::Pass, "its leader itself");
    // The message that woke the follower is handled before its ticks resume.
    assert!(!runs.load(Ordering::SeqCst));
    assert!(!parking.follow(Duration::ZERO, &settings, start + 702 * MS));
    assert!(runs.load(Ordering::SeqCst));
    let leader = Leader::parked();
    assert_eq!(leader.parking.vote(ME, &settings, start), Ballot::Lead);
    assert!(leader.runs());
}

#[test]
fn a_message_wakes_a_leader_or_a_follower() {
    let (parking, runs) = replica();
    let settings = Settings::default();
    let start = Instant::now();
    parking.hear();
    assert!(parking.listed(ME, true, MS, start));
    assert!(!parking.wake_leader(), "it does not lead");
    parking.hear();
    assert!(!parking.is_parked() && !runs.load(Ordering::SeqCst));
    assert!(!parking.follow(Duration::ZERO, &settings, start) && runs.load(Ordering::SeqCst));
    let leader = Leader::parked();
    leader.parking.hear();
    assert!(leader.runs() && !leader.parking.is_parked());
    // Another replica leads now.
    let leader = Leader::parked();
    assert!(!leader.parking.follow(Duration::ZERO, &settings, start) && leader.runs());
}

#[test]
fn ticks_resume_when_a_parked_follower_is_elected_and_used_within_a_round() {
    let (parking, runs) = replica();
    assert!(parking.listed(OTHERS[0], true, MS, Instant::now()));
    parking.hear();
    assert!(parking.note_use() && !runs.load(Ordering::SeqCst));
    parking.woken();
    assert!(runs.load(Ordering::SeqCst), "it would never send a heartbeat, nor stand for election");
}

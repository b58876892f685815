use super::*;
use bytes::Bytes;
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, Origin};
use flotilla_topology::stamp::{Hlc, Stamp};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

fn id(index: u64) -> LogId {
    LogId { term: u64::from(index > 0), index }
}

fn at(index: u64) -> Position {
    Position { id: id(index), ..Position::default() }
}

fn entry(index: u64, bytes: usize, urgent: bool) -> Arc<Learned> {
    let effect = RemoteEffect { index, slot: None, body: Bytes::from(vec![0; bytes]) };
    let effects: Vec<_> = (bytes > 0).then_some(effect).into_iter().collect();
    Arc::new(Learned {
        prev: id(index - 1),
        at: at(index),
        effects,
        bytes,
        evaluated_ms: index,
        urgent: urgent || bytes > 0,
    })
}

struct Rig {
    shipper: Shipper,
    now: Instant,
}

impl Rig {
    fn new() -> Rig {
        let now = Instant::now();
        Rig { shipper: Shipper::new(Position::default(), now), now }
    }

    fn after(&mut self, wait: Duration, event: Event) -> Vec<Action> {
        self.now += wait;
        let mut actions = Vec::new();
        self.shipper.step(self.now, event, &mut actions);
        actions
    }

    fn step(&mut self, event: Event) -> Vec<Action> {
        self.after(Duration::ZERO, event)
    }

    fn learn(&mut self, entries: impl IntoIterator<Item = (u64, usize, bool)>) -> Vec<Action> {
        let entries =
            entries.into_iter().map(|(i, bytes, urgent)| entry(i, bytes, urgent)).collect();
        self.step(Event::Committed(entries))
    }
}

fn sent(actions: &[Action]) -> Vec<(u64, u64)> {
    let span = |action: &Action| match action {
        Action::Send(outgoing) => Some((outgoing.from.index, outgoing.to.id.index)),
        _ => None,
    };
    actions.iter().filter_map(span).collect()
}

#[test]
fn an_isolated_commit_is_sent_at_once_even_after_a_long_idle_time() {
    let mut rig = Rig::new();
    rig.step(Event::LinkUp(id(0)));
    assert_eq!(sent(&rig.learn([(1, 10, true)])), [(0, 1)]);
    let acked = rig.step(Event::Acked(id(1)));
    assert_eq!(acked, [Action::RecordAck(at(1)), Action::Delivered(vec![1])]);
    rig.now += STALL_AFTER * 3;
    assert_eq!(sent(&rig.learn([(2, 10, true)])), [(1, 2)]);
    assert!(rig.step(Event::Tick).is_empty(), "an idle link is not stalled");
    let stalled = rig.after(STALL_AFTER, Event::Tick);
    assert!(matches!(stalled[..], [Action::Reset(_)]), "{stalled:?}");
    assert_eq!(rig.shipper.state().0, LinkState::Stalled);
}

#[test]
fn commits_are_sent_at_once_and_share_a_batch_when_the_window_is_full() {
    let mut rig = Rig::new();
    rig.step(Event::LinkUp(id(0)));
    let last = WINDOW_BATCHES as u64;
    for index in 1..=last {
        assert_eq!(sent(&rig.learn([(index, 10, true)])), [(index - 1, index)]);
    }
    assert_eq!(sent(&rig.learn([(last + 1, 10, true)])), []);
    assert_eq!(sent(&rig.learn([(last + 2, 10, true)])), []);
    assert_eq!(sent(&rig.step(Event::Acked(id(1)))), [(last, last + 2)]);
}

#[test]
fn entries_without_effects_wait_for_a_tick_or_for_their_limit() {
    let mut rig = Rig::new();
    rig.step(Event::LinkUp(id(0)));
    assert_eq!(sent(&rig.learn((1..=9).map(|i| (i, 0, false)))), []);
    assert_eq!(rig.shipper.deadline(), None);
    assert_eq!(sent(&rig.learn([(10, 0, true)])), [(0, 10)], "a tick takes it along");
    let many = 11..11 + SILENT_ENTRIES_MAX;
    let end = many.end - 1;
    assert_eq!(sent(&rig.learn(many.map(|i| (i, 0, false)))), [(10, end)]);
}

#[test]
fn the_window_holds_and_a_gap_rewinds_it() {
    let mut rig = Rig::new();
    rig.step(Event::LinkUp(id(0)));
    let actions = rig.learn((1..=100).map(|i| (i, BATCH_BYTES_MAX, true)));
    let in_window = WINDOW_BYTES / BATCH_BYTES_MAX;
    assert_eq!(sent(&actions).len(), in_window);
    assert_eq!(rig.shipper.state().0, LinkState::CatchingUp);
    assert_eq!(sent(&rig.step(Event::Acked(id(3)))).len(), 3);
    assert_eq!(sent(&rig.step(Event::Gap(id(3)))), [], "after a pause");
    assert_eq!(sent(&rig.after(REWIND_PAUSE, Event::Tick))[0], (3, 4));
    assert_eq!(rig.shipper.backlog().entries, 97);
}

#[test]
fn a_cursor_before_the_retained_log_needs_a_full_sync() {
    let mut rig = Rig::new();
    rig.shipper = Shipper::new(at(50), rig.now);
    rig.step(Event::LinkUp(id(49)));
    assert_eq!(rig.shipper.state().0, LinkState::NeedsMerge);
    rig.step(Event::LinkDown("gone".into()));
    assert_eq!(rig.shipper.state().0, LinkState::NeedsMerge, "a disconnect keeps the state");
    rig.step(Event::LinkUp(id(70)));
    assert_eq!(rig.shipper.state().0, LinkState::Live);
    let seeded = (51..=72).map(|i| (i, 10, true));
    assert_eq!(sent(&rig.learn(seeded)), [(70, 72)], "a learner catches up with a cursor ahead");
    let beyond = rig.step(Event::Acked(id(73)));
    assert!(matches!(beyond[..], [Action::Reset(_)]), "{beyond:?}");
}

#[test]
fn another_term_at_the_cursor_is_another_log() {
    let mut rig = Rig::new();
    rig.learn([(1, 10, true), (2, 10, true)]);
    let actions = rig.step(Event::LinkUp(LogId { term: 9, index: 2 }));
    assert_eq!(actions, [], "the group must not take that for progress");
    assert!(rig.shipper.has_foreign_cursor());
    rig.learn([(3, 10, true)]);
    assert_eq!(rig.step(Event::LinkUp(LogId { term: 9, index: 2 })), []);
    assert_eq!(rig.shipper.state().0, LinkState::Refused, "a full sync would not be safe");
}

#[test]
fn a_detached_peer_that_returns_restarts_the_learner() {
    let mut rig = Rig::new();
    rig.learn([(1, 10, true), (2, 10, true)]);
    rig.step(Event::Detach);
    assert_eq!(rig.shipper.backlog(), Backlog::default());
    rig.learn([(3, 10, true)]);
    assert_eq!(rig.shipper.backlog(), Backlog::default(), "nothing is kept any more");
    assert_eq!(rig.step(Event::LinkUp(id(1))), [Action::Rewind]);
}

#[test]
fn bytes_that_move_are_progress_and_a_reopened_stream_is_not() {
    let mut rig = Rig::new();
    rig.step(Event::LinkUp(id(0)));
    rig.learn([(1, 8 << 20, true)]);
    for _ in 0..100 {
        assert_eq!(rig.after(STALL_AFTER / 2, Event::Moved), []);
        assert_eq!(rig.step(Event::Tick), []);
    }
    assert!(matches!(rig.after(STALL_AFTER, Event::Tick)[..], [Action::Reset(_)]));
    rig.step(Event::LinkDown("reopening".into()));
    assert_eq!(sent(&rig.step(Event::LinkUp(id(0)))), [(0, 1)]);
    assert_eq!(rig.shipper.state().0, LinkState::Stalled);
    rig.step(Event::Moved);
    assert_eq!(rig.shipper.state().0, LinkState::Live);
}

#[test]
fn an_unfinished_full_sync_does_not_count_as_delivered() {
    let closed = |ms| Stamp { hlc: Hlc::from_ms(ms), cluster: ClusterId(1) };
    let cut = Position { closed: closed(900_000), ..at(70) };
    let mut rig = Rig::new();
    rig.shipper = Shipper::new(cut.clone(), rig.now).with_acked(&cut, Some(100_000));
    rig.step(Event::LinkUp(id(5)));
    assert_eq!(rig.shipper.state().0, LinkState::NeedsMerge);
    assert_eq!(rig.shipper.had_ms(), 100_000);
    rig.step(Event::FullSyncDone);
    rig.step(Event::LinkUp(id(70)));
    assert_eq!(rig.shipper.had_ms(), 900_000);
}

#[test]
fn a_skip_in_the_log_restarts_the_learner_for_a_connected_peer() {
    let mut rig = Rig::new();
    rig.learn([(1, 10, true)]);
    rig.step(Event::LinkUp(id(1)));
    assert_eq!(rig.step(Event::Jumped(id(90))), [Action::Rewind]);
    assert_ne!(rig.shipper.state().0, LinkState::NeedsMerge);
    rig.step(Event::LinkDown("gone".into()));
    assert_eq!(
        rig.step(Event::LinkUp(id(1))),
        [Action::Rewind],
        "a learner that skipped entries serves no peer"
    );
    rig.shipper = Shipper::new(at(50), rig.now);
    rig.step(Event::LinkUp(id(10)));
    assert_eq!(rig.step(Event::Jumped(id(90))), []);
    assert_eq!(rig.shipper.state().0, LinkState::NeedsMerge, "the peer is behind the retained log");
}

#[test]
fn a_patch_without_its_base_leads_to_a_full_sync() {
    let mut rig = Rig::new();
    rig.step(Event::LinkUp(id(0)));
    rig.step(Event::Refused(flotilla_topology::refusal::missing_patch_base()));
    rig.step(Event::LinkDown("closed".into()));
    assert_eq!(rig.shipper.state().0, LinkState::NeedsMerge);
}

/// `Shipper::step` asserts the invariants after every event.
#[test]
fn arbitrary_cursors_from_the_receiver_break_no_invariant() {
    for seed in 0..500 {
        let (mut rig, mut rng, mut learned) = (Rig::new(), StdRng::seed_from_u64(seed), 0u64);
        if seed >= 250 {
            (rig, learned) = (child(START), START);
        }
        for _ in 0..200 {
            let index = rng.random_range(learned.saturating_sub(8)..learned + 4);
            let cursor = if rng.random_bool(0.1) { LogId { term: 9, index } } else { id(index) };
            let event = match rng.random_range(0..12) {
                0 | 1 => Event::LinkUp(cursor),
                2 | 3 => Event::Acked(cursor),
                4 => Event::Gap(cursor),
                5 => Event::LinkDown("closed".into()),
                6 if !rig.shipper.is_up() => Event::Detach,
                _ => {
                    learned += 1;
                    let (bytes, tick) = (rng.random_range(0..2), rng.random_bool(0.5));
                    Event::Committed(vec![entry(learned, bytes, tick)])
                }
            };
            rig.after(Duration::from_millis(rng.random_range(0..10)), event);
        }
    }
}

const START: u64 = 5;

fn succession() -> Succession {
    let origin = Origin { cluster: ClusterId(1), incarnation: Incarnation(1) };
    Succession { origin, parent: GroupId(1), frozen: Hlc::from_ms(9), start: id(START) }
}

/// A child whose learner starts after `base`, with a peer that has acknowledged only the start.
fn child(base: u64) -> Rig {
    let closed = Stamp { hlc: succession().frozen, cluster: ClusterId(1) };
    let [base, acked] = [base, START].map(|index| Position { closed, ..at(index) });
    let now = Instant::now();
    let shipper = Shipper::new(base, now).with_acked(&acked, None);
    Rig { shipper: shipper.with_succession(Some(succession())), now }
}

#[test]
fn nothing_is_sent_or_delivered_before_the_succession_is_acknowledged() {
    let mut rig = child(START);
    rig.learn([(6, 10, true)]);
    for _ in 0..2 {
        rig.step(Event::LinkDown("closed".into()));
        let actions = rig.step(Event::LinkUp(id(0)));
        let [Action::Send(first)] = &actions[..] else { panic!("{actions:?}") };
        assert_eq!((first.from, first.to.id), (id(0), id(START)));
        assert_eq!(Succession::decode(&first.effects[0].body).unwrap(), succession());
        assert_eq!(rig.step(Event::Acked(id(0))), []);
        assert_eq!(rig.shipper.delivered(), None);
    }
    assert_eq!(sent(&rig.step(Event::Acked(id(START)))), [(5, 6)]);
    assert_eq!(rig.shipper.delivered(), Some(succession().frozen));
}

#[test]
fn a_receiver_that_has_or_had_a_cursor_gets_no_succession() {
    let mut rig = child(START);
    rig.learn([(6, 10, true)]);
    assert_eq!(sent(&rig.step(Event::LinkUp(id(START)))), [(5, 6)]);
    assert_eq!(rig.step(Event::LinkUp(id(0))), []);
    assert_eq!(rig.shipper.state().0, LinkState::NeedsMerge);
}

#[test]
fn a_refused_succession_or_a_purged_log_leads_to_a_full_sync() {
    let mut refused = child(START);
    refused.step(Event::LinkUp(id(0)));
    refused.step(Event::Refused(flotilla_topology::refusal::needs_full_sync()));
    assert_eq!(refused.shipper.had_ms(), 0);
    for mut rig in [refused, child(90)] {
        assert_eq!(rig.step(Event::LinkUp(id(0))), []);
        assert_eq!(rig.shipper.state().0, LinkState::NeedsMerge);
    }
}

#[test]
fn a_peer_detached_before_the_succession_misses_only_the_log_after_it() {
    let mut rig = child(START);
    rig.step(Event::Detach);
    assert_eq!(sent(&rig.step(Event::LinkUp(id(0)))), [(0, START)]);
    let mut rig = child(7);
    rig.step(Event::Detach);
    assert_eq!(rig.step(Event::LinkUp(id(0))), [Action::Rewind]);
    assert_eq!(rig.shipper.missed(), 2);
}

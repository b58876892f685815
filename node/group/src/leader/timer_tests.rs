//! The leader and the proposer measure time with the timer that they were given.

use super::Work;
use crate::messages::exec::Outcome;
use crate::messages::script::seal_unrestricted;
use crate::testing::{Solo, command};
use std::cell::Cell;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

thread_local! {
    static NOW: Cell<Instant> = Cell::new(Instant::now());
}

/// A leader whose timer advances by a minute at each reading.
fn with_fast_timer() -> Solo {
    let mut solo = Solo::new(false);
    solo.leader.run.timer = || {
        NOW.set(NOW.get() + Duration::from_secs(60));
        NOW.get()
    };
    solo
}

#[test]
fn time_in_which_the_thread_does_not_run_stops_no_transaction() {
    assert_eq!(with_fast_timer().transact(Vec::new(), &["INCR n"; 3]), "*3 :1 :2 :3");
}

#[test]
fn the_timer_limits_a_pipeline_of_scripts() {
    let mut solo = with_fast_timer();
    let commands = vec![seal_unrestricted(command("EVAL return 0")); 2];
    let (answer, mut outcomes) = oneshot::channel();
    solo.submit(Work::Exec { commands, answer });
    solo.land();
    let outcomes = outcomes.try_recv().unwrap();
    assert!(matches!(outcomes[..], [Outcome::Done(_), Outcome::NotApplied { .. }]), "{outcomes:?}");
}

#[test]
fn the_pause_after_a_large_step_follows_the_other_work() {
    thread_local! {
        static READINGS: Cell<u32> = const { Cell::new(0) };
    }
    let mut solo = Solo::new(false);
    solo.line(&format!("RPUSH a{}", " x".repeat(40)));
    assert_eq!(solo.attempt("LTRIM a 0 0"), None);
    solo.step();
    solo.leader.run.timer = || {
        READINGS.set(READINGS.get() + 1);
        NOW.get() + Duration::from_millis(2) * READINGS.get()
    };
    let mut pause_after = |commands: usize| {
        for _ in 0..commands {
            solo.line("SET other v");
        }
        let began = solo.leader.run.now() + Duration::from_millis(2);
        solo.leader.large_step(&solo.rows, solo.clock()).unwrap();
        let ended = solo.leader.run.now() - Duration::from_millis(2);
        let due = solo.leader.large_step_due(began).unwrap();
        solo.land();
        (due - ended, ended - began)
    };
    assert_eq!(pause_after(0).0, Duration::ZERO);
    assert_eq!(pause_after(2).0, Duration::from_micros(400));
    let (pause, step) = pause_after(100);
    assert_eq!(pause, step / 2);
    assert_eq!(pause_after(0).0, Duration::ZERO);
}

#[test]
fn the_timer_dates_an_entry_in_flight() {
    let mut solo = with_fast_timer();
    solo.submit(Work::Exec { commands: vec![command("SET k v")], answer: oneshot::channel().0 });
    solo.propose();
    assert_eq!(solo.leader.run.in_flight().unwrap().0, NOW.get());
}

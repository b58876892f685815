use super::*;
use crate::leader::claims::tests::{
    ADDS, Sending, TRIM, filled, finish, poll, rounds, wait, waiting,
};
use crate::testing::command;
use tokio::sync::oneshot::error::TryRecvError;

fn commands(lines: &[&str]) -> Waiter {
    Waiter::Commands(lines.iter().map(|line| command(line)).collect())
}

#[test]
fn a_waiting_request_is_claimed_twice_however_long_it_waits() {
    for pauses in [1, 400] {
        let solo = &mut filled();
        let mut large = waiting(solo, 0, TRIM);
        let mut small = [1, 2, 3].map(|id| Sending::new(solo, id, ADDS[id as usize - 1]));
        let copies = &mut Vec::from_iter(small.iter_mut().chain([&mut large]));
        wait(solo, pauses, copies);
        finish(solo, copies);
        assert_eq!(small.each_ref().map(Sending::result), ["$2 50", "*1 $2 51", "$2 52"]);
        assert_eq!(small.map(|copy| copy.claims), [2; 3]);
        assert_eq!((large.result(), large.claims), (":10", 4));
    }
}

#[test]
fn a_command_beyond_the_plans_of_a_group_is_woken_when_one_is_committed() {
    let solo = &mut filled();
    (0..9).for_each(|key| drop(solo.line(&format!("COPY a k{key}"))));
    let trim = |key| Sending::new(solo, key, &format!("ZREMRANGEBYRANK k{key} 0 9"));
    let mut copies = Vec::from_iter((0..9).map(trim));
    wait(solo, 100, &mut Vec::from_iter(&mut copies));
    assert_eq!(copies[8].claims, 1);
    finish(solo, &mut Vec::from_iter(&mut copies));
    assert!(copies.iter().all(|copy| copy.result() == ":10"));
}

#[test]
fn reads_wait_for_a_lock_and_pops_also_for_a_held_key() {
    let solo = &mut filled();
    let (read, pop) = (commands(&["GET b", "ZCARD a"]), commands(&["BZPOPMIN a 0"]));
    let large = &mut waiting(solo, 0, TRIM);
    assert_eq!(poll(solo, &read).try_recv(), Ok(ready()));
    assert_eq!(poll(solo, &pop).try_recv(), Err(TryRecvError::Empty));
    rounds(solo, 6, &mut [large]);
    let (mut reading, mut popping) = (poll(solo, &read), poll(solo, &pop));
    assert_eq!([reading.try_recv(), popping.try_recv()], [const { Err(TryRecvError::Empty) }; 2]);
    finish(solo, &mut [large]);
    assert_eq!([reading.try_recv(), popping.try_recv()], [Ok(ready()), Ok(ready())]);
    assert_eq!(solo.leader.wait_due(), None);
}

#[test]
fn polls_are_limited_time_out_and_end_with_their_leader() {
    let solo = &mut filled();
    assert_eq!(solo.attempt(TRIM), None);
    let pop = commands(&["BZPOPMIN a 0"]);
    let mut polls = Vec::from_iter((0..=WAITERS_MAX).map(|_| poll(solo, &pop)));
    assert_eq!(polls[WAITERS_MAX].try_recv(), Ok(WaitResult::Full));
    assert_eq!(solo.leader.wait_due(), Some(solo.waited + WAIT_MAX));
    solo.pass(WAIT_MAX);
    assert_eq!(polls[0].try_recv(), Ok(WaitResult::Nothing));
    let mut again = poll(solo, &pop);
    solo.leader.end_waits();
    assert_eq!(again.try_recv(), Err(TryRecvError::Closed));
}

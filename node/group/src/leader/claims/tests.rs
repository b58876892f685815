use super::*;
use crate::leader::Work;
use crate::leader::blocking::WaitResult;
use crate::leader::old_values::tests::offer_snapshot;
use crate::leader::resends::{COPIES_MAX, KEPT_FOR, RESEND_WINDOW};
use crate::messages::claim::SILENCE_MAX;
use crate::messages::lock_poll::Waiter;
use crate::messages::script::{seal_unrestricted, without_bodies};
use crate::messages::transaction::Ask;
use crate::testing::{Solo, command, done, multi, show};
use flotilla_eval::FlushStep;
use flotilla_eval::large_writes::StepLimits;
use std::time::{Duration, Instant};
use tokio::sync::oneshot::error::TryRecvError;

pub(in crate::leader) const TRIM: &str = "ZREMRANGEBYRANK a 0 9";
pub(in crate::leader) const ADD: &str = "ZINCRBY a 1 m49";
/// The same write as a command, a transaction and a script that does not declare its key.
pub(in crate::leader) const ADDS: [&str; 3] =
    [ADD, "MULTI ZINCRBY a 1 m49", "EVAL return(redis.call('zincrby','a',1,'m49')) 0"];
const STORE: &str = "ZUNIONSTORE a 2 a batch";
const PAUSE: Duration = Duration::from_millis(50);
/// More rounds than any command here needs.
const ROUNDS: usize = 300;

/// One copy of a request, which is claimed and polled for as a router does it.
pub(in crate::leader) struct Sending {
    request: Claimed,
    at: Instant,
    claim: Claim,
    poll: Option<oneshot::Receiver<WaitResult>>,
    pub(in crate::leader) claims: usize,
    /// Its reply, or "replaced".
    result: Option<String>,
    /// How long its next claim has been on its way.
    delay: Duration,
}

impl Sending {
    /// Makes the first attempt. A line that starts with `MULTI` is a transaction of one command.
    pub(in crate::leader) fn new(solo: &mut Solo, id: u64, line: &str) -> Sending {
        solo.leader.resends.are_claims_required = true;
        solo.leader.large.limits = Some(StepLimits { inline_elements: 4, piece_elements: 3 });
        let request = match line.strip_prefix("MULTI ") {
            Some(only) => Claimed::Transaction(multi(Vec::new(), &[only])),
            None => Claimed::Command(seal_unrestricted(command(line))),
        };
        let outcome = evaluate(solo, request.clone(), None);
        let result = (!outcome.is_postponed()).then(|| show(&done(outcome)));
        let claim = Claim { connection: id, user: "default".into(), ..Claim::first(id) };
        let (at, delay) = (solo.waited, Duration::ZERO);
        Sending { request, at, claim, poll: None, claims: 0, result, delay }
    }

    fn close(&mut self, solo: &Solo) {
        (self.claim.client, self.poll) = (Client::Gone(solo.waited - self.at), None);
    }

    fn is_woken(&mut self) -> bool {
        match self.poll.as_mut().map(oneshot::Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => false,
            Some(Ok(WaitResult::Nothing)) => self.poll.take().is_none(),
            _ => {
                self.poll = None;
                true
            }
        }
    }

    fn ask(&mut self, solo: &mut Solo) {
        if self.result.is_none() && self.is_woken() {
            self.send(solo);
        }
        if self.result.is_none() && self.poll.is_none() {
            self.poll = Some(poll(solo, &Waiter::Copy(self.claim.id)));
        }
    }

    fn send(&mut self, solo: &mut Solo) {
        self.claim.age = solo.waited - self.at - std::mem::take(&mut self.delay);
        self.claims += 1;
        let outcome = evaluate(solo, self.request.clone(), Some(&self.claim));
        if outcome.is_postponed() {
            return;
        }
        match Progress::of(done(outcome)).unwrap() {
            Progress::Begun => self.claim.has_begun = true,
            Progress::Committed(reply, write) => {
                (self.claim.reply, self.claim.write) = (Some(reply), write);
            }
            Progress::Replaced => self.result = Some("replaced".into()),
            Progress::Ended(reply) => self.result = Some(show(&reply)),
        }
    }

    pub(in crate::leader) fn result(&self) -> &str {
        self.result.as_deref().unwrap_or("none")
    }
}

fn evaluate(solo: &mut Solo, request: Claimed, claim: Option<&Claim>) -> Outcome {
    let (answer, mut outcomes) = oneshot::channel();
    let work = match request {
        Claimed::Command(command) => Work::Exec { commands: vec![command], answer },
        Claimed::Transaction(only) => Work::Ask { ask: Ask::Transact(only), answer },
    };
    solo.leader.evaluate_with(&solo.rows, solo.clock(), work, claim).unwrap();
    solo.land();
    outcomes.try_recv().unwrap().remove(0)
}

pub(in crate::leader) fn poll(solo: &mut Solo, waiter: &Waiter) -> oneshot::Receiver<WaitResult> {
    let (answer, result) = oneshot::channel();
    solo.leader.poll_lock(&solo.rows, solo.clock(), waiter, answer).unwrap();
    result
}

pub(in crate::leader) fn filled() -> Solo {
    fill(Solo::new(false))
}

fn fill(mut solo: Solo) -> Solo {
    solo.line(&format!("ZADD a{}", String::from_iter((0..50).map(|at| format!(" {at} m{at}")))));
    solo
}

/// Lets time pass in which the copies are claimed, and the leader takes no step.
pub(in crate::leader) fn wait(solo: &mut Solo, count: usize, copies: &mut [&mut Sending]) {
    for _ in 0..count {
        solo.pass(PAUSE);
        copies.iter_mut().for_each(|copy| copy.ask(solo));
    }
}

pub(in crate::leader) fn rounds(solo: &mut Solo, count: usize, copies: &mut [&mut Sending]) {
    for _ in 0..count {
        wait(solo, 1, copies);
        if solo.leader.large_step_due(solo.waited).is_some_and(|due| due <= solo.waited + PAUSE) {
            solo.step();
        }
    }
}

pub(in crate::leader) fn finish(solo: &mut Solo, copies: &mut [&mut Sending]) {
    for _ in 0..ROUNDS {
        if copies.iter().all(|copy| copy.result.is_some()) {
            return;
        }
        rounds(solo, 1, copies);
    }
    panic!("a command does not end");
}

/// A copy whose client has waited for a second.
pub(in crate::leader) fn waiting(solo: &mut Solo, id: u64, line: &str) -> Sending {
    let mut copy = Sending::new(solo, id, line);
    wait(solo, 20, &mut [&mut copy]);
    copy
}

fn length(solo: &mut Solo) -> String {
    solo.attempt("ZCARD a").expect("the key is unlocked")
}

#[test]
fn a_resend_after_any_step_runs_once_even_if_it_overtakes_the_close() {
    for (steps, is_close_late) in (0..14).flat_map(|steps| [(steps, false), (steps, true)]) {
        let solo = &mut filled();
        let first = &mut waiting(solo, 1, TRIM);
        rounds(solo, steps, &mut [first]);
        let second = &mut Sending::new(solo, 2, TRIM);
        if is_close_late {
            rounds(solo, 1, &mut [first, second]);
        }
        // The trim has taken effect before its client gave up.
        let has_ended = solo.attempt("ZCARD a").is_some_and(|length| length == ":40");
        first.close(solo);
        finish(solo, &mut [first, second]);
        let left = if has_ended { ":30" } else { ":40" };
        assert_eq!((second.result(), length(solo).as_str()), (":10", left), "step {steps}");
    }
}

#[test]
fn a_command_that_has_lost_its_client_takes_no_effect_until_no_resend_can_come() {
    for (waited, steps) in [(0, 0), (20, 0), (20, 6)] {
        for (backoff, left) in [(RESEND_WINDOW - 2 * PAUSE, ":40"), (2 * RESEND_WINDOW, ":30")] {
            let solo = &mut filled();
            let first = &mut Sending::new(solo, 1, TRIM);
            wait(solo, waited, &mut [first]);
            rounds(solo, steps, &mut [first]);
            assert_eq!(first.claim.reply.is_some(), steps > 0);
            first.close(solo);
            rounds(solo, backoff.div_duration_f64(PAUSE) as usize, &mut [first]);
            let shown = solo.attempt("ZCARD a");
            assert_eq!(shown.as_deref() == Some(":40"), backoff > RESEND_WINDOW);
            let second = &mut Sending::new(solo, 2, TRIM);
            rounds(solo, 20, &mut [first, second]);
            assert_eq!([second.result(), &length(solo)], [":10", left], "{waited} {steps}");
        }
    }
}

#[test]
fn clients_that_keep_sending_a_large_command_and_closing_do_not_put_it_off() {
    let solo = &mut filled();
    let mut copies = Vec::new();
    for id in 0..RESEND_WINDOW.as_secs() + 1 {
        let mut copy = Sending::new(solo, id, TRIM);
        copy.close(solo);
        copies.push(copy);
        rounds(solo, 20, &mut Vec::from_iter(&mut copies));
    }
    assert_eq!(length(solo), ":40");
}

#[test]
fn a_leader_takes_no_step_while_a_last_piece_waits_for_a_resend() {
    let solo = &mut filled();
    let first = &mut waiting(solo, 1, TRIM);
    rounds(solo, 6, &mut [first]);
    first.close(solo);
    let window_end = solo.waited + RESEND_WINDOW;
    rounds(solo, 10, &mut [first]);
    assert_eq!(solo.leader.large_step_due(solo.waited), Some(window_end));
    assert!(solo.leader.is_installing(&solo.rows).unwrap());
}

#[test]
fn a_write_that_a_client_has_read_gives_its_reply_to_nobody() {
    for reads_after in [0, 20, 70] {
        let solo = &mut filled();
        let large = &mut waiting(solo, 1, TRIM);
        let abandoned = &mut waiting(solo, 2, ADD);
        abandoned.close(solo);
        while large.result.is_none() {
            rounds(solo, 1, &mut [large, abandoned]);
        }
        rounds(solo, reads_after, &mut [abandoned]);
        let score = |solo: &mut Solo| solo.line("ZSCORE a m49")[3..].parse::<u32>().unwrap();
        let before = score(solo);
        assert_eq!(before, if reads_after < 70 { 49 } else { 50 });
        let other = &mut Sending::new(solo, 3, ADD);
        finish(solo, &mut [abandoned, other]);
        assert_eq!((other.result(), score(solo)), (&*format!("$2 {}", before + 1), before + 1));
    }
}

#[test]
fn a_store_runs_again_after_a_write_to_its_source() {
    for steps in (0..120).step_by(4) {
        let solo = &mut filled();
        solo.line("ZADD batch 1 ann");
        let first = &mut waiting(solo, 1, STORE);
        first.close(solo);
        rounds(solo, steps, &mut [first]);
        let add = &mut Sending::new(solo, 2, "ZADD batch 1 bob");
        while add.result.is_none() {
            rounds(solo, 1, &mut [first, add]);
        }
        let second = &mut Sending::new(solo, 3, STORE);
        finish(solo, &mut [first, second]);
        assert_eq!([second.result(), &solo.line("ZSCORE a bob")], [":52", "$1 1"], "{steps}");
    }
}

#[test]
fn a_lock_of_a_later_command_hides_no_earlier_one() {
    let solo = &mut filled();
    let first = &mut waiting(solo, 1, TRIM);
    rounds(solo, 6, &mut [first]);
    first.close(solo);
    first.ask(solo);
    rounds(solo, 80, &mut []);
    assert_eq!(length(solo), ":40");
    let other = &mut waiting(solo, 2, "ZREMRANGEBYRANK a 0 10");
    rounds(solo, 6, &mut [other]);
    assert!(other.claim.reply.is_some() && other.result.is_none());
    let second = &mut Sending::new(solo, 3, TRIM);
    finish(solo, &mut [first, second, other]);
    assert_eq!(length(solo), ":19");
}

#[test]
fn clients_that_wait_and_other_users_each_get_their_run() {
    for is_other_user in [false, true] {
        let solo = &mut filled();
        let first = &mut waiting(solo, 1, TRIM);
        let second = &mut Sending::new(solo, 2, TRIM);
        if is_other_user {
            second.claim.user = "other".into();
            first.close(solo);
        }
        finish(solo, &mut [first, second]);
        assert_eq!([first.result(), second.result(), &length(solo)], [":10", ":10", ":30"]);
    }
}

#[test]
fn the_next_command_after_a_reply_runs_however_soon_its_client_closes() {
    let solo = &mut filled();
    let first = &mut waiting(solo, 1, TRIM);
    finish(solo, &mut [first]);
    let next = &mut Sending::new(solo, 2, TRIM);
    next.close(solo);
    finish(solo, &mut [next]);
    assert_eq!([first.result(), next.result(), &length(solo)], [":10", ":10", ":30"]);
}

#[test]
fn a_copy_that_is_claimed_only_after_its_resend_has_ended_yields_and_frees_its_keys() {
    let solo = &mut filled();
    let first = &mut Sending::new(solo, 1, TRIM);
    solo.pass(3 * PAUSE);
    first.close(solo);
    let resend = &mut Sending::new(solo, 2, TRIM);
    finish(solo, &mut [resend]);
    assert_eq!(solo.attempt(TRIM), None);
    finish(solo, &mut [first]);
    assert_eq!([first.result(), &length(solo)], ["replaced", ":40"]);
    assert_eq!(solo.attempt(ADD).unwrap(), "$2 50");
}

#[test]
fn clients_that_time_out_again_and_again_count_once_each() {
    let solo = &mut filled();
    let large = &mut waiting(solo, 1, TRIM);
    let mut copies = Vec::<Sending>::new();
    for id in 0..50 {
        if let Some(earlier) = (id as usize).checked_sub(10) {
            copies[earlier].close(solo);
        }
        copies.push(Sending::new(solo, 10 + id, ADD));
        wait(solo, 1, &mut Vec::from_iter(copies.iter_mut().chain([&mut *large])));
    }
    finish(solo, &mut Vec::from_iter(copies.iter_mut().chain([large])));
    assert_eq!(solo.line("ZSCORE a m49"), "$2 59");
}

#[test]
fn several_resends_run_once_whichever_claims_first_at_a_new_leader() {
    for (steps, is_reversed) in (0..8).flat_map(|steps| [(steps, false), (steps, true)]) {
        let solo = &mut filled();
        let first = &mut waiting(solo, 1, TRIM);
        first.close(solo);
        let second = &mut Sending::new(solo, 2, TRIM);
        wait(solo, 20, &mut [first, second]);
        rounds(solo, steps, &mut [second]);
        second.close(solo);
        solo.restart();
        let third = &mut Sending::new(solo, 3, TRIM);
        if is_reversed {
            third.ask(solo);
        }
        finish(solo, &mut [first, second, third]);
        assert_eq!(
            [first.result(), second.result(), third.result()],
            ["replaced", "replaced", ":10"]
        );
        assert_eq!(length(solo), ":40", "step {steps}");
    }
}

#[test]
fn a_reply_that_was_passed_on_goes_to_one_client_after_a_change_of_leader() {
    for order in [[0, 1, 2], [0, 2, 1], [2, 0, 1], [1, 2, 0]] {
        let solo = &mut filled();
        let mut first = waiting(solo, 1, TRIM);
        rounds(solo, 6, &mut [&mut first]);
        first.close(solo);
        let mut second = Sending::new(solo, 2, TRIM);
        wait(solo, 4, &mut [&mut first, &mut second]);
        solo.restart();
        let mut copies = [first, second, Sending::new(solo, 3, TRIM)];
        order.into_iter().for_each(|at| copies[at].ask(solo));
        finish(solo, &mut copies.each_mut());
        assert_eq!(copies.each_ref().map(Sending::result), ["replaced", ":10", ":10"]);
        assert_eq!(length(solo), ":30", "{order:?}");
    }
}

#[test]
fn a_new_leader_gives_no_reply_to_a_closed_copy_that_may_have_yielded() {
    let solo = &mut filled();
    let first = &mut waiting(solo, 1, TRIM);
    rounds(solo, 6, &mut [first]);
    first.close(solo);
    first.ask(solo);
    let second = &mut Sending::new(solo, 2, TRIM);
    finish(solo, &mut [second]);
    solo.restart();
    finish(solo, &mut [first]);
    assert_eq!([first.result(), second.result(), &length(solo)], ["replaced", ":10", ":40"]);
}

/// A copy that is committed, with or without old values, and has lost its client.
pub(in crate::leader) fn abandoned_after_commit(
    solo: &mut Solo,
    line: &str,
    has_pin: bool,
) -> Sending {
    let mut copy = waiting(solo, 1, line);
    while copy.claim.reply.is_none() {
        if has_pin {
            offer_snapshot(solo);
        }
        rounds(solo, 1, &mut [&mut copy]);
    }
    copy.close(solo);
    copy.ask(solo);
    copy
}

#[test]
fn a_committed_store_is_passed_on_only_while_its_sources_are_held() {
    for (has_pin, score) in [(true, "$1 1"), (false, "$1 2")] {
        let solo = &mut filled();
        solo.line("ZADD batch 1 ann");
        let first = &mut abandoned_after_commit(solo, STORE, has_pin);
        let second = &mut Sending::new(solo, 2, STORE);
        finish(solo, &mut [first, second]);
        assert_eq!(solo.line("ZSCORE a ann"), score);
    }
}

#[test]
fn a_resend_that_has_taken_a_committed_command_over_is_not_refused() {
    let solo = &mut filled();
    let first = &mut abandoned_after_commit(solo, TRIM, false);
    let second = &mut Sending::new(solo, 2, TRIM);
    second.ask(solo);
    solo.lose_lease();
    finish(solo, &mut [first, second]);
    assert_eq!(second.result(), ":10");
}

#[test]
fn a_sort_into_its_source_runs_again_after_a_write_to_a_key_of_its_pattern() {
    const SORT: &str = "SORT a BY w_* STORE a";
    let solo = &mut filled();
    let first = &mut abandoned_after_commit(solo, SORT, true);
    solo.line("SET w_m7 -5");
    let second = &mut Sending::new(solo, 2, SORT);
    finish(solo, &mut [first, second]);
    assert_eq!(solo.line("LINDEX a 0"), "$2 m7");
}

#[test]
fn a_command_whose_source_has_expired_gives_its_reply_to_nobody() {
    for (line, has_pin) in [("ZUNIONSTORE b 1 a", true), (TRIM, true), (TRIM, false)] {
        for (synced, has_expired) in [(false, true), (true, true), (true, false)] {
            let solo = &mut fill(Solo::new(synced));
            solo.line("PEXPIRE a 100");
            let first = &mut abandoned_after_commit(solo, line, has_pin);
            solo.wall_ms += if has_expired { 200 } else { 50 };
            let second = &mut Sending::new(solo, 2, line);
            finish(solo, &mut [first, second]);
            assert_eq!(second.result() == ":0", has_expired, "{line} {has_pin} {synced}");
            assert_eq!(first.result() == "replaced", !has_expired);
        }
    }
}

#[test]
fn a_transaction_that_watches_its_keys_again_is_the_same_request() {
    let solo = &mut filled();
    let mut watching = |key: &str| {
        solo.line("INCR w");
        Fingerprint::of_transaction(&multi(solo.watches(key), &[ADD]))
    };
    let first = watching("w");
    assert_eq!([watching("w") == first, watching("other") == first], [true, false]);
}

#[test]
fn a_command_that_a_flush_has_overtaken_gives_its_reply_to_nobody() {
    for synced in [false, true] {
        let solo = &mut fill(Solo::new(synced));
        let first = &mut waiting(solo, 1, TRIM);
        rounds(solo, 6, &mut [first]);
        first.close(solo);
        first.ask(solo);
        let mut step = Some(FlushStep::first(&command("FLUSHDB")).unwrap());
        while let Some(next) = step {
            step = FlushStep::after(solo.exec(vec![next.command()]).remove(0)).unwrap();
        }
        let second = &mut Sending::new(solo, 2, TRIM);
        finish(solo, &mut [first, second]);
        assert_eq!(second.result(), ":0");
    }
}

#[test]
fn copies_that_a_busy_node_reads_in_the_wrong_order_run_once() {
    for (lag, is_close_late) in (0..3).flat_map(|lag| [(lag, false), (lag, true)]) {
        let solo = &mut filled();
        let resend = &mut Sending::new(solo, 2, TRIM);
        wait(solo, lag, &mut [resend]);
        let first = &mut Sending::new(solo, 1, TRIM);
        wait(solo, usize::from(is_close_late), &mut [resend, first]);
        first.close(solo);
        finish(solo, &mut [resend, first]);
        assert_eq!([first.result(), resend.result(), &length(solo)], ["replaced", ":10", ":40"]);
    }
}

#[test]
fn a_first_copy_whose_close_is_noticed_after_its_resend_has_begun_runs_once() {
    let solo = &mut filled();
    let first = &mut Sending::new(solo, 1, TRIM);
    solo.pass(3 * PAUSE);
    let resend = &mut Sending::new(solo, 2, TRIM);
    wait(solo, 3, &mut [resend]);
    first.ask(solo);
    first.close(solo);
    finish(solo, &mut [resend, first]);
    assert_eq!([first.result(), resend.result(), &length(solo)], ["replaced", ":10", ":40"]);
}

#[test]
fn a_claim_that_was_held_up_does_not_show_that_its_client_still_waits() {
    for is_gone in [false, true] {
        let solo = &mut filled();
        let first = &mut Sending::new(solo, 1, TRIM);
        let closed = Client::Gone(3 * PAUSE);
        solo.pass(3 * PAUSE);
        let resend = &mut Sending::new(solo, 2, TRIM);
        first.delay = 20 * PAUSE;
        solo.pass(first.delay);
        first.claim.client = if is_gone { closed } else { Client::Waiting };
        first.ask(solo);
        resend.ask(solo);
        first.claim.client = closed;
        finish(solo, &mut [first, resend]);
        assert_eq!([first.result(), resend.result(), &length(solo)], ["replaced", ":10", ":40"]);
    }
}

/// The reply deadline has cut the first attempt off, so no claim follows it.
#[test]
fn a_command_without_claims_changes_nothing_and_its_resend_runs_once() {
    for pauses in [0, 2, 20, 200] {
        let solo = &mut filled();
        assert_eq!(Sending::new(solo, 1, TRIM).result, None);
        rounds(solo, pauses, &mut []);
        assert_eq!(length(solo), ":50");
        let resend = &mut Sending::new(solo, 2, TRIM);
        finish(solo, &mut [resend]);
        assert_eq!([resend.result(), &length(solo)], [":10", ":40"]);
    }
}

#[test]
fn a_repeat_within_a_closed_pipeline_is_no_resend() {
    let solo = &mut filled();
    let first = &mut waiting(solo, 1, TRIM);
    first.close(solo);
    finish(solo, &mut [first]);
    let second = &mut Sending::new(solo, 2, TRIM);
    (second.at, second.claim.connection, second.claim.client) = (first.at, 1, first.claim.client);
    finish(solo, &mut [second]);
    assert_eq!(length(solo), ":30");
}

#[test]
fn a_write_that_only_waits_runs_once_unless_its_client_left_at_once() {
    for (line, is_in_back_off) in ADDS.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        for (waited, score) in [(20, "$2 50"), (0, "$2 51")] {
            let solo = &mut filled();
            let large = &mut waiting(solo, 1, TRIM);
            let first = &mut Sending::new(solo, 2, line);
            wait(solo, waited, &mut [large, first]);
            first.close(solo);
            while is_in_back_off && large.result.is_none() {
                rounds(solo, 1, &mut [large, first]);
            }
            wait(solo, 2, &mut [large, first]);
            let second = &mut Sending::new(solo, 3, line);
            finish(solo, &mut [large, first, second]);
            assert!(second.result().ends_with(score), "{line}: {}", second.result());
            assert_eq!(solo.line("ZSCORE a m49"), score, "{line}");
        }
    }
}

#[test]
fn a_script_without_its_body_is_the_same_request() {
    let script = seal_unrestricted(command(&format!("EVAL return{}1 0", "\t".repeat(300))));
    let short = without_bodies(std::slice::from_ref(&script)).unwrap().remove(0);
    let other = seal_unrestricted(command(&format!("EVAL return{}2 0", "\t".repeat(300))));
    assert_eq!(Fingerprint::of_command(&short), Fingerprint::of_command(&script));
    assert_ne!(Fingerprint::of_command(&other), Fingerprint::of_command(&script));
}

#[test]
fn an_abandoned_overwrite_undoes_no_write_that_follows_the_large_command() {
    for line in ["ZADD a 0 m49", "MULTI ZREM a m49", "DEL a"] {
        let solo = &mut filled();
        let large = &mut waiting(solo, 1, TRIM);
        let abandoned = &mut Sending::new(solo, 2, line);
        wait(solo, 4, &mut [large, abandoned]);
        abandoned.close(solo);
        while large.result.is_none() {
            rounds(solo, 1, &mut [large, abandoned]);
        }
        solo.line("ZADD a 7 m49");
        finish(solo, &mut [abandoned]);
        assert_eq!(solo.line("ZSCORE a m49"), "$1 7", "{line}");
    }
}

#[test]
fn a_resend_continues_the_run_of_a_node_that_has_failed() {
    for steps in [1, 6] {
        let solo = &mut filled();
        let first = &mut waiting(solo, 1, TRIM);
        rounds(solo, steps, &mut [first]);
        let second = &mut Sending::new(solo, 2, TRIM);
        finish(solo, &mut [second]);
        assert_eq!([second.result(), &length(solo)], [":10", ":40"]);
    }
}

#[test]
fn a_committed_command_of_a_node_that_has_failed_ends_without_a_resend() {
    let solo = &mut filled();
    let first = &mut waiting(solo, 1, TRIM);
    rounds(solo, 6, &mut [first]);
    rounds(solo, SILENCE_MAX.div_duration_f64(PAUSE) as usize, &mut []);
    assert_eq!(solo.attempt("ZCARD a"), None);
    rounds(solo, RESEND_WINDOW.div_duration_f64(PAUSE) as usize + 1, &mut []);
    assert_eq!(length(solo), ":40");
}

#[test]
fn only_a_claim_commits_and_its_reply_waits_for_the_unlock() {
    let solo = &mut filled();
    let copy = &mut Sending::new(solo, 1, TRIM);
    rounds(solo, 10, &mut []);
    assert_eq!((solo.attempt(TRIM), length(solo).as_str()), (None, ":50"));
    wait(solo, 3, &mut [copy]);
    assert!(copy.claim.reply.is_some() && copy.result.is_none());
    finish(solo, &mut [copy]);
    assert_eq!([copy.result(), &length(solo)], [":10", ":40"]);
    assert_eq!(solo.attempt(ADD).unwrap(), "$2 50");
}

#[test]
fn a_copy_that_does_not_fit_waits_for_room_and_silent_ones_are_forgotten() {
    let solo = &mut filled();
    let large = &mut waiting(solo, 0, TRIM);
    let add = |id| Sending::new(solo, id as u64, &format!("ZINCRBY a 1 n{id}"));
    let mut copies = Vec::from_iter((1..COPIES_MAX + 10).map(add));
    copies.iter_mut().for_each(|copy| copy.ask(solo));
    assert_eq!(solo.leader.resends.copies.len(), COPIES_MAX);
    assert_eq!(poll(solo, &Waiter::Copy(COPIES_MAX as u64)).try_recv(), Ok(WaitResult::Full));
    copies[0].claim.client = Client::Answered;
    copies.remove(0).send(solo);
    assert_eq!(solo.leader.resends.copies.len(), COPIES_MAX - 1);
    drop(copies.remove(0));
    finish(solo, &mut Vec::from_iter(copies.iter_mut().chain([large])));
    assert!(copies.iter().all(|copy| copy.result() == "$1 1"));
    solo.pass(KEPT_FOR);
    solo.leader.housekeep(&solo.rows, solo.clock()).unwrap();
    assert!(solo.leader.resends.copies.is_empty());
}

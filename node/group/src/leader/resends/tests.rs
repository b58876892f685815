use super::*;
use crate::leader::Work;
use crate::testing::{Solo, command, done, show};

const TRIM: &str = "ZREMRANGEBYRANK a 0 9";
const ADD: &str = "ZINCRBY a 1 m49";
const PAUSE: Duration = Duration::from_millis(50);
/// More rounds than any command here needs.
const ROUNDS: usize = 60;

/// One copy of a command, which is claimed as a router does it.
struct Sending {
    line: &'static str,
    at: Instant,
    claim: Claim,
    /// Its reply, or "replaced".
    result: Option<String>,
    /// Whether it tells the leader at once that its client has the reply.
    confirms: bool,
    /// How long its next claim has been on its way.
    delay: Duration,
}

impl Sending {
    fn new(solo: &mut Solo, id: u64, line: &'static str) -> Sending {
        solo.leader.resends.are_claims_required = true;
        let (at, result) = (solo.waited, solo.attempt(line));
        let claim = Claim {
            id,
            connection: id,
            user: "default".into(),
            age: Duration::ZERO,
            client: Client::Waiting,
            has_begun: false,
            reply: None,
        };
        Sending { line, at, claim, result, confirms: true, delay: Duration::ZERO }
    }

    fn close(&mut self, solo: &Solo) {
        self.claim.client = Client::Gone(solo.waited - self.at);
    }

    fn send(&mut self, solo: &mut Solo) -> Outcome {
        self.claim.age = solo.waited - self.at - std::mem::take(&mut self.delay);
        let (answer, mut outcomes) = oneshot::channel();
        let work = Work::Exec { commands: vec![command(self.line)], answer };
        solo.leader.evaluate_with(&solo.rows, solo.clock(), work, Some(&self.claim)).unwrap();
        solo.land();
        outcomes.try_recv().unwrap().remove(0)
    }

    fn ask(&mut self, solo: &mut Solo) {
        if self.result.is_some() {
            return;
        }
        let outcome = self.send(solo);
        if outcome == Outcome::postponed() {
            return;
        }
        match Progress::of(done(outcome)).unwrap() {
            Progress::Begun => self.claim.has_begun = true,
            Progress::Committed(reply) => self.claim.reply = Some(reply),
            Progress::Replaced => self.result = Some("replaced".into()),
            Progress::Ended(reply) => {
                self.result = Some(show(&reply));
                if !self.claim.client.has_timed_out() && self.confirms {
                    self.claim.client = Client::Answered;
                    self.send(solo);
                }
            }
        }
    }

    fn result(&self) -> &str {
        self.result.as_deref().unwrap_or("none")
    }
}

fn filled() -> Solo {
    let mut solo = Solo::new(false);
    solo.line(&format!("ZADD a{}", String::from_iter((0..50).map(|at| format!(" {at} m{at}")))));
    solo
}

/// Lets time pass in which the copies are claimed, and the leader takes no step.
fn wait(solo: &mut Solo, count: usize, copies: &mut [&mut Sending]) {
    for _ in 0..count {
        solo.pass(PAUSE);
        copies.iter_mut().for_each(|copy| copy.ask(solo));
    }
}

fn rounds(solo: &mut Solo, count: usize, copies: &mut [&mut Sending]) {
    for _ in 0..count {
        wait(solo, 1, copies);
        solo.step();
    }
}

fn finish(solo: &mut Solo, copies: &mut [&mut Sending]) {
    for _ in 0..ROUNDS {
        if copies.iter().all(|copy| copy.result.is_some()) {
            return;
        }
        rounds(solo, 1, copies);
    }
    panic!("a command does not end");
}

/// A copy whose client has waited for a second.
fn waiting(solo: &mut Solo, id: u64, line: &'static str) -> Sending {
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
        if !is_close_late {
            first.close(solo);
        }
        rounds(solo, steps, &mut [first]);
        if is_close_late && first.result.is_some() {
            continue;
        }
        let second = &mut Sending::new(solo, 2, TRIM);
        if is_close_late {
            rounds(solo, 3, &mut [second]);
            first.close(solo);
        }
        finish(solo, &mut [second, first]);
        assert_eq!((second.result(), length(solo).as_str()), (":10", ":40"), "step {steps}");
        let third = &mut Sending::new(solo, 3, TRIM);
        finish(solo, &mut [third]);
        assert_eq!(length(solo), ":30", "a reply is taken once");
    }
}

#[test]
fn a_command_runs_again_after_a_write_that_may_have_undone_it() {
    for (line, between, then, expected) in [
        ("COPY a b", "DEL b", "ZCARD b", ":50"),
        ("RENAME a b", "ZADD a 1 again", "ZCARD b", ":1"),
        (TRIM, "ZADD a 99 more", "ZCARD a", ":41"),
    ] {
        let solo = &mut filled();
        let first = &mut waiting(solo, 1, line);
        first.close(solo);
        finish(solo, &mut [first]);
        solo.attempt(between).unwrap();
        let second = &mut Sending::new(solo, 2, line);
        finish(solo, &mut [second]);
        assert_eq!(solo.attempt(then).unwrap(), expected, "{line}");
    }
}

#[test]
fn a_resend_runs_once_if_its_client_times_out_while_the_reply_is_on_its_way() {
    for (has_missed, expected) in [(true, ":40"), (false, ":30")] {
        let solo = &mut filled();
        let first = &mut waiting(solo, 1, TRIM);
        first.confirms = false;
        finish(solo, &mut [first]);
        let missed = Client::Missed(solo.waited - first.at);
        first.claim.client = if has_missed { missed } else { Client::Answered };
        let second = &mut Sending::new(solo, 2, TRIM);
        rounds(solo, 20, &mut [second]);
        assert_eq!((second.result(), length(solo).as_str()), ("none", ":40"));
        first.send(solo);
        finish(solo, &mut [second]);
        assert_eq!((second.result(), length(solo).as_str()), (":10", expected));
    }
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
        finish(solo, &mut [second, third]);
        assert_eq!(
            [first.result(), second.result(), third.result()],
            ["replaced", "replaced", ":10"]
        );
        assert_eq!(length(solo), ":40", "step {steps}");
    }
}

#[test]
fn clients_that_waited_side_by_side_and_other_users_each_get_their_run() {
    for case in ["both wait", "one leaves later", "another user"] {
        let solo = &mut filled();
        let first = &mut waiting(solo, 1, TRIM);
        let second = &mut Sending::new(solo, 2, TRIM);
        if case == "another user" {
            second.claim.user = "other".into();
            first.close(solo);
        }
        wait(solo, 10, &mut [first, second]);
        if case == "one leaves later" {
            first.close(solo);
        }
        finish(solo, &mut [first, second]);
        assert_eq!(
            [first.result(), second.result(), &length(solo)],
            [":10", ":10", ":30"],
            "{case}"
        );
    }
}

#[test]
fn an_ended_run_is_kept_only_for_the_prompt_resend_of_a_client_that_waited() {
    for (waited, backoff, left) in
        [(20, PAUSE, ":40"), (20, BACKOFF_MAX + PAUSE, ":30"), (0, PAUSE, ":30")]
    {
        let solo = &mut filled();
        let first = &mut Sending::new(solo, 1, TRIM);
        wait(solo, waited, &mut [first]);
        first.close(solo);
        finish(solo, &mut [first]);
        assert_eq!(length(solo), ":40");
        solo.pass(backoff);
        let second = &mut Sending::new(solo, 2, TRIM);
        finish(solo, &mut [second]);
        assert_eq!(length(solo), left);
    }
}

/// A busy node reads a command late, so its client seems to leave at once.
#[test]
fn a_client_that_seems_not_to_have_waited_is_judged_by_whether_it_got_the_reply() {
    for (is_resend, (verdict, left)) in [false, true].into_iter().flat_map(|is_resend| {
        [(Client::Missed(Duration::ZERO), ":40"), (Client::Answered, ":30")]
            .map(|case| (is_resend, case))
    }) {
        let solo = &mut filled();
        if is_resend {
            let first = &mut waiting(solo, 1, TRIM);
            first.close(solo);
            first.ask(solo);
        }
        let brief = &mut Sending::new(solo, 2, TRIM);
        brief.confirms = false;
        brief.close(solo);
        finish(solo, &mut [brief]);
        let next = &mut Sending::new(solo, 3, TRIM);
        rounds(solo, 20, &mut [next]);
        assert_eq!([next.result(), &length(solo)], ["none", ":40"]);
        brief.claim.client = verdict;
        brief.send(solo);
        finish(solo, &mut [next]);
        assert_eq!([next.result(), &length(solo)], [":10", left], "{verdict:?}");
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

#[test]
fn the_next_command_after_a_reply_runs_however_soon_its_client_closes() {
    let solo = &mut filled();
    let first = &mut waiting(solo, 1, TRIM);
    first.close(solo);
    finish(solo, &mut [first]);
    let resend = &mut Sending::new(solo, 2, TRIM);
    finish(solo, &mut [resend]);
    let next = &mut Sending::new(solo, 3, TRIM);
    next.close(solo);
    finish(solo, &mut [next]);
    assert_eq!([resend.result(), next.result(), &length(solo)], [":10", ":10", ":30"]);
}

#[test]
fn a_reply_is_kept_while_the_rest_of_its_pipeline_runs_and_does_not_hold_that_up() {
    let solo = &mut filled();
    let first = &mut waiting(solo, 1, TRIM);
    first.confirms = false;
    finish(solo, &mut [first]);
    let repeat = &mut Sending::new(solo, 2, TRIM);
    (repeat.at, repeat.claim.connection) = (first.at, 1);
    finish(solo, &mut [repeat]);
    assert_eq!(length(solo), ":30");
    first.claim.client = Client::Receiving;
    for _ in 0..4 {
        solo.pass(KEPT_FOR / 2);
        assert_eq!(first.send(solo), Outcome::postponed());
    }
    first.claim.client = Client::Missed(solo.waited - first.at);
    first.send(solo);
    let resend = &mut Sending::new(solo, 3, TRIM);
    finish(solo, &mut [resend]);
    assert_eq!([resend.result(), &length(solo)], [":10", ":30"]);
    first.claim.client = Client::Receiving;
    assert_ne!(first.send(solo), Outcome::postponed());
}

#[test]
fn a_small_write_that_was_resent_keeps_its_reply_for_a_further_resend() {
    let solo = &mut filled();
    let large = &mut waiting(solo, 1, TRIM);
    let first = &mut waiting(solo, 2, ADD);
    first.close(solo);
    let second = &mut Sending::new(solo, 3, ADD);
    second.confirms = false;
    finish(solo, &mut [large, first, second]);
    second.claim.client = Client::Missed(solo.waited - second.at);
    second.send(solo);
    let third = &mut Sending::new(solo, 4, ADD);
    finish(solo, &mut [third]);
    assert_eq!([third.result(), &solo.line("ZSCORE a m49")], ["$2 50"; 2]);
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
    for (waited, score) in [(20, "$2 50"), (0, "$2 51")] {
        let solo = &mut filled();
        let large = &mut waiting(solo, 1, TRIM);
        let first = &mut Sending::new(solo, 2, ADD);
        wait(solo, waited, &mut [large, first]);
        first.close(solo);
        let second = &mut Sending::new(solo, 3, ADD);
        finish(solo, &mut [large, first, second]);
        assert_eq!([second.result(), &solo.line("ZSCORE a m49")], [score; 2]);
    }
}

#[test]
fn a_resend_continues_the_run_of_a_node_that_has_failed() {
    for steps in [1, 6] {
        let solo = &mut filled();
        let first = &mut waiting(solo, 1, TRIM);
        rounds(solo, steps, &mut [first]);
        let second = &mut Sending::new(solo, 2, TRIM);
        wait(solo, SILENCE_MAX.div_duration_f64(PAUSE) as usize, &mut [second]);
        finish(solo, &mut [second]);
        assert_eq!([second.result(), &length(solo)], [":10", ":40"]);
    }
}

#[test]
fn only_a_claim_commits_and_its_reply_waits_for_the_unlock() {
    let solo = &mut filled();
    let copy = &mut Sending::new(solo, 1, TRIM);
    rounds(solo, 10, &mut []);
    assert_eq!((solo.attempt(TRIM), length(solo).as_str()), (None, ":50"));
    wait(solo, 3, &mut [copy]);
    assert!(copy.claim.reply.is_some() && copy.result.is_none());
    solo.finish_steps();
    copy.ask(solo);
    assert_eq!([copy.result(), &length(solo)], [":10", ":40"]);
    assert!(solo.leader.resends.runs.is_empty());
}

#[test]
fn runs_are_limited_withdrawn_and_forgotten() {
    let solo = &mut filled();
    waiting(solo, 0, TRIM);
    let mut copies = Vec::from_iter((1..300).map(|id| Sending::new(solo, id, ADD)));
    for copy in &mut copies {
        copy.claim.user = copy.claim.id.to_string().into();
        copy.ask(solo);
    }
    assert_eq!(solo.leader.resends.runs.len(), RUNS_MAX);
    copies[0].claim.client = Client::Answered;
    copies[0].ask(solo);
    assert_eq!(solo.leader.resends.runs.len(), RUNS_MAX - 1);
    solo.pass(KEPT_FOR);
    solo.leader.housekeep(&solo.rows, solo.clock()).unwrap();
    assert!(solo.leader.resends.runs.is_empty());
}

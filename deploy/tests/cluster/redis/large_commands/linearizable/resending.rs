//! Clients of one user send identical increments, time out, and resend or give up, and leaders die.
//!
//! The checker gets two counters of one sorted set. Small writes raise the score of `ann`, and a
//! large store raises that of every other member. Each copy that timed out is an open increment, so
//! an acknowledged one that did not run shows in the reads around it.

use super::{NODES, Run, Session, advance, check_rounds};
use crate::harness::{Demo, Load, Rounds, TIMEOUT, show};
use flotilla_chaos::history::{Answer, Op};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

const LARGE_CLIENTS: usize = 2;
const CLIENTS: usize = LARGE_CLIENTS + 4;
const TIMEOUTS_MS: [u64; 4] = [30, 150, 400, TIMEOUT.as_millis() as u64];
const BACK_OFFS_MS: [u64; 4] = [0, 50, 300, 1_000];
const SCRIPT: &str = "return(redis.call('zincrby',KEYS[1],1,'ann'))";

impl Session<'_> {
    fn read_score(&mut self, member: &str, is_transaction: bool) -> Option<()> {
        let read = format!("ZSCORE {} {member}", self.run.live);
        let all = ["MULTI", &read, "EXEC"];
        let call = self.send(if is_transaction { &all } else { &all[1..2] })?;
        let score = Some(show(call.last()?)).filter(|score| score != "0");
        self.saw(&call, member, score);
        Some(())
    }

    /// Sends an increment between two reads. `None` if its client has given up.
    fn increment(&mut self, random: &mut SmallRng) -> Option<()> {
        let (live, is_large) = (&self.run.live, self.number < LARGE_CLIENTS);
        let add = format!("ZINCRBY {live} 1 ann");
        let (member, lines) = match random.random_range(0..4) {
            _ if is_large => ("m0", vec![format!("ZUNIONSTORE {live} 2 {live} {{k}}base")]),
            0 => ("ann", vec!["MULTI".into(), add, "EXEC".into()]),
            1 => ("ann", vec![format!("EVAL {SCRIPT} 1 {live}")]),
            _ => ("ann", vec![add]),
        };
        let lines = Vec::from_iter(lines.iter().map(String::as_str));
        loop {
            std::thread::sleep(Duration::from_millis(*BACK_OFFS_MS.choose(random)?));
            self.read_score(member, random.random());
            let call =
                self.send_within(&lines, Duration::from_millis(*TIMEOUTS_MS.choose(random)?));
            if let Some(call) = &call {
                let number = call.last().filter(|_| !is_large).map(|it| show(it).parse().unwrap());
                self.record(call, member, Op::Incr, number.map_or(Answer::Done, Answer::Int));
                if call.replies.is_some() {
                    return self.read_score(member, random.random());
                }
            }
            self.node = random.random_range(0..NODES);
            random.random_bool(0.7).then_some(())?;
        }
    }
}

fn check_round(demo: &Demo, addresses: &[String], round: usize) {
    let (run, seed) = (&Run::new(addresses, round), rand::random::<u32>());
    println!("seed {seed}");
    let create = [
        format!("ZUNIONSTORE {} 1 {{k}}base WEIGHTS 0", run.live),
        format!("ZADD {} 0 ann", run.live),
    ];
    let created = run.session(0).send(&create.each_ref().map(String::as_str));
    assert!(created.is_some_and(|call| call.replies.is_some()));
    // The acknowledged large and small increments.
    let done = &[const { AtomicUsize::new(0) }; 2];
    let client = |number: usize, rounds: Rounds| {
        let mut random = SmallRng::seed_from_u64(u64::from(seed) + number as u64);
        let mut session = run.session(number);
        for _ in rounds {
            let is_done = session.increment(&mut random).is_some();
            done[usize::from(number >= LARGE_CLIENTS)].fetch_add(usize::from(is_done), SeqCst);
        }
    };
    let advance_both = |by| (0..2).for_each(|kind| advance(done, kind, by));
    Load::during(0..CLIENTS, client, || {
        advance_both(4);
        let name = format!("east-n{}", demo.leader_of("east", "{k}other") + 1);
        demo.ctl(&["kill", &name]);
        advance_both(2);
        demo.ctl(&["restart", &name]);
        advance_both(2);
    });
    run.assert_linearizable();
}

#[test]
fn clients_that_resend_or_give_up_are_linearizable_across_the_kill_of_a_leader() {
    check_rounds(1, check_round);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn clients_that_resend_or_give_up_are_linearizable_across_the_kills_of_many_leaders() {
    check_rounds(18, check_round);
}

//! Clients read and write a sorted set while large commands replace or trim it, and leaders die.
//!
//! Every value of the key has a generation, which is the score of its members. The checker gets the
//! history of these registers:
//! * `value`: the generation and whether it is trimmed. No write explains a mixture.
//! * `mark`: the score of one member, which small writes change and a replacement resets.
//! * `rename N`: whether that `RENAME` has happened, as its source or its target shows.

mod resending;

use super::{address, fill};
use crate::harness::{Demo, Load, Rounds, TIMEOUT, busy, eventually, show};
use flotilla_chaos::checkers::exactly_once::Outcome;
use flotilla_chaos::checkers::linearizable::check;
use flotilla_chaos::history::{Answer, Op, Record, Recorder};
use flotilla_chaos::resp::{Client, Value};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

const NODES: usize = 3;
/// Just enough for a command to proceed in steps. The key also has the members `mark` and `kept`.
const MEMBERS: usize = 4_200;
/// A short read asks for members this far apart, and so for some of each piece.
const SAMPLE_STRIDE: usize = 199;
/// The marks of small writes start here, above every generation.
const FIRST_MARK: usize = 1_000_000;
const PAUSE: Duration = Duration::from_millis(4);
const RENAMED: &str = "renamed";

/// The times of a request, and its replies unless its outcome is unknown.
struct Call {
    invoked: u64,
    returned: u64,
    replies: Option<Vec<Value>>,
}

impl Call {
    fn last(&self) -> Option<&Value> {
        self.replies.as_ref()?.last()
    }
}

/// A client of one node.
struct Session<'a> {
    run: &'a Run<'a>,
    number: usize,
    node: usize,
    runtime: tokio::runtime::Runtime,
    client: Option<Client>,
}

impl Session<'_> {
    /// Sends a pipeline once. `None` if it was certainly not applied. A failure ends the connection.
    fn send(&mut self, lines: &[&str]) -> Option<Call> {
        self.send_within(lines, TIMEOUT)
    }

    fn send_within(&mut self, lines: &[&str], timeout: Duration) -> Option<Call> {
        std::thread::sleep(PAUSE);
        let connect = Client::connect(&self.run.addresses[self.node], TIMEOUT);
        let mut client = self.client.take().or_else(|| self.runtime.block_on(connect).ok())?;
        let commands = Vec::from_iter(lines.iter().map(|line| Vec::from_iter(line.split(' '))));
        let invoked = self.run.recorder.now();
        let pipeline = client.pipeline::<Vec<&str>, &str>(&commands);
        let replies =
            self.runtime.block_on(async { tokio::time::timeout(timeout, pipeline).await });
        let replies = replies.ok().and_then(Result::ok);
        let mut call = Call { invoked, returned: self.run.recorder.now(), replies };
        let error = call.replies.iter().flatten().find(|it| matches!(it, Value::Error(_)));
        match error.map(show) {
            None if call.replies.is_none() => {}
            None => self.client = Some(client),
            Some(line) if line == "ERR no such key" => {}
            Some(line) => match Outcome::of_error(&line) {
                Outcome::Unknown => call.replies = None,
                Outcome::Refused => return None,
                _ => panic!("{lines:?}: {line}"),
            },
        }
        Some(call)
    }

    fn record(&self, call: &Call, register: &str, op: Op, answer: Answer) {
        self.run.recorder.add(Record {
            client: self.number as u32,
            key: register.to_owned(),
            op,
            invoked: call.invoked,
            returned: call.replies.is_some().then_some((call.returned, answer)),
        });
    }

    fn saw(&self, call: &Call, register: &str, value: Option<String>) {
        self.record(call, register, Op::Get, Answer::Value(value));
    }

    fn saw_rename(&self, call: &Call, generation: usize, has_happened: bool) {
        self.saw(call, &format!("rename {generation}"), has_happened.then(|| RENAMED.to_owned()));
    }

    fn saw_source(&self, call: &Call, generation: usize, size: &Value) {
        assert!([0, MEMBERS + 2].map(|it| it.to_string()).contains(&show(size)), "{size:?}");
        self.saw_rename(call, generation, *size == Value::Int(0));
    }

    /// Records the scores of `mark`, `kept` and those that the key had of `asked` other members.
    fn saw_target(&self, call: &Call, rename: usize, scores: &[String], asked: usize) {
        let [mark, kept, members @ ..] = scores else { panic!("the key had only {scores:?}") };
        let generation = kept.trim_start_matches('-');
        let value = match members.iter().filter(|it| *it == generation).count() {
            _ if members.is_empty() => format!("{generation} trimmed"),
            equal if equal == asked && members.len() == asked => format!("{generation} whole"),
            equal => format!("a mixture: {equal} of {} in generation {generation}", members.len()),
        };
        self.saw(call, "value", Some(value));
        self.saw(call, "mark", Some(mark.clone()));
        if rename > 0 {
            self.saw_rename(call, rename, generation.parse().is_ok_and(|it: usize| it >= rename));
        }
    }

    /// Reads the source and the target in turn, and now and then both in a transaction.
    fn read(&mut self, turn: usize) -> Option<()> {
        let (live, rename) = (&self.run.live, self.run.rename.load(SeqCst));
        let sampled = Vec::from_iter((0..MEMBERS).step_by(SAMPLE_STRIDE).map(|n| format!("m{n}")));
        let sample = format!("ZMSCORE {live} mark kept {}", sampled.join(" "));
        let source = format!("ZCARD {live}:{rename}");
        let scores = |reply: &Value| {
            Vec::from_iter(show(reply).split(' ').filter(|it| *it != "nil").map(str::to_owned))
        };
        if turn % 32 == 31 {
            let call = self.send(&[&format!("ZRANGE {live} 0 -1 WITHSCORES")])?;
            let words = scores(call.last()?);
            let mut pairs = Vec::from_iter(words.chunks(2));
            pairs.sort_by_key(|pair| (pair[0] != "mark", pair[0] != "kept"));
            let all = Vec::from_iter(pairs.iter().map(|pair| pair[1].clone()));
            self.saw_target(&call, rename, &all, MEMBERS);
        } else if rename > 0 && turn % 2 == 1 {
            let call = self.send(&[&source])?;
            self.saw_source(&call, rename, call.last()?);
        } else if rename > 0 && turn % 128 == 40 * self.node {
            let call = self.send(&["MULTI", &source, &sample, "EXEC"])?;
            let Value::Array(both) = call.last()? else { panic!("{:?}", call.replies) };
            self.saw_source(&call, rename, &both[0]);
            self.saw_target(&call, rename, &scores(&both[1]), sampled.len());
        } else {
            let call = self.send(&[&sample])?;
            self.saw_target(&call, rename, &scores(call.last()?), sampled.len());
        }
        Some(())
    }

    /// Sets the mark, every other time only if it is still the one that was read.
    fn write(&mut self, turn: usize) -> Option<()> {
        let (live, mark) = (&self.run.live, (FIRST_MARK + turn).to_string());
        let add = format!("ZADD {live} {mark} mark");
        if turn.is_multiple_of(2) {
            let call = self.send(&[&add])?;
            self.record(&call, "mark", Op::Set(mark), Answer::Done);
            return call.last().map(drop);
        }
        let read = self.send(&[&format!("WATCH {live}"), &format!("ZSCORE {live} mark")])?;
        let old = Some(show(read.last()?));
        self.saw(&read, "mark", old.clone());
        let call = self.send(&["MULTI", &add, "EXEC"])?;
        if call.last() != Some(&Value::Nil) {
            self.record(&call, "mark", Op::GetSet(mark), Answer::Value(old));
        }
        call.last().map(drop)
    }

    /// Repeats a large command, which makes these writes to registers, until it has been applied.
    fn large(&mut self, line: &str, writes: &[(&str, String)]) {
        let mut may_be_applied = false;
        eventually(line, || {
            self.node = (self.node + 1) % NODES;
            self.client = None;
            let call = self.send(&[line]).ok_or("not applied")?;
            if let Some(Value::Error(_)) = call.last() {
                assert!(may_be_applied, "{line} has lost its source");
                self.saw_rename(&call, self.run.rename.load(SeqCst), true);
                return Ok(());
            }
            for (register, value) in writes {
                self.record(&call, register, Op::Set(value.clone()), Answer::Done);
            }
            may_be_applied = true;
            call.last().map(drop).ok_or_else(|| "its outcome is unknown".to_owned())
        });
    }

    /// Runs the next of a store, a rename over the key, and a trim.
    fn change(&mut self, turn: usize) {
        let (live, generation) = (&self.run.live, turn + 1);
        let store = |key: &str| format!("ZUNIONSTORE {key} 1 {{k}}base WEIGHTS {generation}");
        let [value, mark] =
            [("value", format!("{generation} whole")), ("mark", format!("-{generation}"))];
        match turn % 3 {
            0 => self.large(&store(live), &[value, mark]),
            1 => {
                let (source, register) =
                    (format!("{live}:{generation}"), format!("rename {generation}"));
                self.large(&store(&source), &[]);
                self.run.rename.store(generation, SeqCst);
                let writes = [value, mark, (register.as_str(), RENAMED.to_owned())];
                self.large(&format!("RENAME {source} {live}"), &writes);
            }
            _ => self.large(
                &format!("ZREMRANGEBYSCORE {live} {turn} {turn}"),
                &[("value", format!("{turn} trimmed"))],
            ),
        }
    }
}

/// One key and its history.
struct Run<'a> {
    addresses: &'a [String],
    live: String,
    recorder: Recorder,
    /// The generation of the last source that was built, or 0.
    rename: AtomicUsize,
}

impl<'a> Run<'a> {
    fn new(addresses: &'a [String], round: usize) -> Run<'a> {
        let (live, rename) = (format!("{{k}}live{round}"), AtomicUsize::new(0));
        Run { addresses, live, recorder: Recorder::default(), rename }
    }

    fn assert_linearizable(&self) {
        let report = check(&self.recorder.history());
        println!("{}: {} operations, {} open", self.live, report.operations, report.open);
        let violations = Vec::from_iter(report.violations.iter().map(|it| it.what.as_str()));
        assert!(violations.is_empty(), "{}", violations.join("\n"));
        assert!(report.undecided.is_empty(), "{:?}", report.undecided);
    }

    fn session(&self, number: usize) -> Session<'_> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        Session { run: self, number, node: number % NODES, runtime, client: None }
    }
}

/// Checks the history of a new key, during which the leader is killed once. The `round` decides in
/// which command that happens.
fn check_round(demo: &Demo, addresses: &[String], round: usize) {
    let run = &Run::new(addresses, round);
    // The successful requests of each reader, of the writer, and of the large commands.
    let done = &[const { AtomicUsize::new(0) }; NODES + 2];
    let advance = |client: usize, by: usize| advance(done, client, by);
    run.session(NODES + 1).change(0);
    let client = |number: usize, rounds: Rounds| {
        let mut session = run.session(number);
        for turn in rounds.map(|round| round as usize + 1) {
            let outcome = match number {
                0..NODES => session.read(turn),
                NODES => session.write(turn),
                _ => {
                    session.change(turn);
                    Some(())
                }
            };
            done[number].fetch_add(usize::from(outcome.is_some()), SeqCst);
        }
    };
    Load::during(0..done.len(), client, || {
        advance(NODES + 1, 3 + round % 3);
        let name = format!("east-n{}", demo.leader_of("east", "{k}other") + 1);
        demo.ctl(&["kill", &name]);
        advance(NODES + 1, 2);
        demo.ctl(&["restart", &name]);
        (0..done.len()).for_each(|client| advance(client, 2));
    });
    run.assert_linearizable();
}

/// Waits until a client has had so many more successes.
fn advance(done: &[AtomicUsize], client: usize, by: usize) {
    for wanted in (done[client].load(SeqCst) + 1..).take(by) {
        eventually(&format!("client {client} proceeds"), || {
            (done[client].load(SeqCst) >= wanted).then_some(()).ok_or_else(String::new)
        });
    }
}

fn check_rounds(rounds: usize, check_round: fn(&Demo, &[String], usize)) {
    let _machine = busy();
    let demo = Demo::start(&["--datacenters", "east", "--partitions", "1"]);
    demo.wait_for_preferred_leaders();
    let addresses = Vec::from_iter((0..NODES).map(|node| address(&demo, node)));
    demo.redis("east", 0).becomes(&["DEL", "{k}other"], "0");
    fill(&addresses[0], ("ZADD {k}base", "1 m#"), MEMBERS, 600);
    fill(&addresses[0], ("ZADD {k}base", "-1 mark -1 kept"), 1, 1);
    (0..rounds).for_each(|round| check_round(&demo, &addresses, round));
    demo.stop();
}

#[test]
fn large_commands_are_linearizable_across_the_kill_of_a_leader() {
    check_rounds(1, check_round);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn large_commands_are_linearizable_across_the_kills_of_many_leaders() {
    check_rounds(18, check_round);
}

//! What a real leader does with each kind of work behind each closed gate.

use crate::context::GroupContext;
use crate::leader::Work;
use crate::leader::blocking::{WAIT_MAX, Wait, WaitResult};
use crate::leader::home::LeaseState;
use crate::messages::backup::{LogHold, Step};
use crate::messages::exec::Outcome;
use crate::messages::script::{require_open_home, seal_unrestricted};
use crate::messages::split::{SplitGate, SplitStep};
use crate::messages::sync::Answer;
use crate::messages::transaction::Ask;
use crate::proposer::EntryOutcome;
use crate::sync::full::import_request::{StateRequest, StateStep};
use crate::sync::live_set::LiveSet;
use crate::testing::{GROUP, Solo, command, multi, remote_batch, show, words};
use flotilla_eval::search::{Call, Request};
use flotilla_model::Type;
use flotilla_protocol::command::Command;
use flotilla_topology::ids::Epoch;
use flotilla_topology::policy::DiskLevel::{AboveReserve, BelowHalf, BelowQuarter, BelowReserve};
use flotilla_topology::policy::KeyspaceEvents;
use flotilla_topology::refusal;
use flotilla_topology::slot::SlotRange;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Closes a gate of an open home.
fn close(solo: &mut Solo, gate: &str) {
    let leader = &mut solo.leader;
    match gate {
        "open" => {}
        "staged" => leader.split.record.gate = SplitGate::Staged,
        "frozen" => leader.split.record.gate = SplitGate::Frozen(Epoch(1)),
        "restore" => leader.restore_lock = true,
        "loading" => leader.policy.loading = true,
        "opening" => {
            solo.assign(2, 2);
            solo.assign(3, 1);
        }
        "standby" => solo.assign(2, 2),
        "awaited" => leader.set_lease(LeaseState::Awaited),
        "lost" => leader.set_lease(LeaseState::Lost),
        "strict" => leader.set_lease(LeaseState::Unconfirmed),
        "own" => leader.policy.set_disks(BelowReserve, AboveReserve),
        "own/2" => leader.policy.set_disks(BelowHalf, AboveReserve),
        "voters" => leader.policy.set_disks(AboveReserve, BelowReserve),
        "voters/2" => leader.policy.set_disks(AboveReserve, BelowHalf),
        "voters/4" => leader.policy.set_disks(AboveReserve, BelowQuarter),
        other => panic!("{other}"),
    }
}

fn sign_of(outcomes: &[Outcome]) -> char {
    let Outcome::Done(reply) = &outcomes[0] else { return 'n' };
    let errors = [
        ("-LOADING", 'L'),
        ("-READONLY", 'R'),
        ("-TRYAGAIN", 'T'),
        ("-NOREPLICAS", 'N'),
        ("-ERR the disk is nearly full", 'D'),
    ];
    errors.iter().find(|(start, _)| show(reply).starts_with(start)).map_or('.', |it| it.1)
}

fn sign_of_answer<T>(answer: Answer<T>) -> char {
    match answer {
        Answer::NotLeader(_) => 'n',
        Answer::Refused { reason } if reason == refusal::disk_full() => 'D',
        _ => '.',
    }
}

fn answered<T>(solo: &mut Solo, work: impl FnOnce(oneshot::Sender<T>) -> Work) -> Option<T> {
    let (answer, mut result) = oneshot::channel();
    solo.submit(work(answer));
    solo.land();
    result.try_recv().ok()
}

fn exec(solo: &mut Solo, command: Command) -> char {
    sign_of(&answered(solo, |answer| Work::Exec { commands: vec![command], answer }).unwrap())
}

fn ask(solo: &mut Solo, ask: Ask) -> char {
    sign_of(&answered(solo, |answer| Work::Ask { ask, answer }).unwrap())
}

fn step(solo: &mut Solo, step: Step) -> char {
    ask(solo, Ask::Backup(Box::new(step)))
}

fn entry(solo: &mut Solo, work: impl FnOnce(oneshot::Sender<EntryOutcome>) -> Work) -> char {
    if answered(solo, work).unwrap() == EntryOutcome::NotApplied { 'n' } else { '.' }
}

/// The batch in which another cluster ships the last of these commands.
fn merge(solo: &mut Solo, lines: &[&str]) -> char {
    let mut source = Solo::new(true);
    lines.iter().for_each(|line| drop(source.line(line)));
    let batch = remote_batch(0, &source.shipped(source.log.last().unwrap()));
    sign_of_answer(answered(solo, |answer| Work::Remote { batch, answer }).unwrap())
}

fn submit(solo: &mut Solo, work: &str) -> char {
    let script = |name: &str| seal_unrestricted(command(&format!("{name} return(1) 1 k")));
    let origin = Solo::pair()[1].context.origin;
    let sync = |solo: &mut Solo, step| {
        let request = StateRequest { target: GROUP, id: 1, step };
        sign_of_answer(answered(solo, |answer| Work::State { request, answer }).unwrap())
    };
    match work {
        "EVAL" | "EVAL_RO" => exec(solo, script(work)),
        "forwarded EVAL" => {
            let mut call = script("EVAL");
            require_open_home(&mut call);
            exec(solo, call)
        }
        "FT.CREATE" => {
            let parsed = Request::parse(&command("FT.CREATE i SCHEMA f TAG"));
            let Ok(Request::Create(definition)) = parsed else { panic!("{parsed:?}") };
            exec(solo, Call::Create(&definition).command())
        }
        "peer's index" => exec(solo, Call::Follow("x".into(), Vec::new()).command()),
        "peer's library" => {
            exec(solo, Command { args: words("function follow x"), ..command("FUNCTION DUMP") })
        }
        "copied library" => {
            let slots = SlotRange::partition(1, 2);
            solo.leader.context = Arc::new(GroupContext { slots, ..*solo.context });
            exec(solo, command("FUNCTION RESTORE x FLUSH"))
        }
        "MULTI GET" => ask(solo, Ask::Transact(multi(Vec::new(), &["GET k"]))),
        "MULTI DEL SET" => ask(solo, Ask::Transact(multi(Vec::new(), &["DEL k", "SET j v"]))),
        "WATCH" => ask(solo, Ask::Watch(words("k"))),
        "watched SET" => ask(solo, Ask::WriteAndWatch(command("SET k v"))),
        "read events" => ask(solo, Ask::Events(None)),
        "set events" => ask(solo, Ask::Events(Some(KeyspaceEvents::default()))),
        "BLPOP's poll" => {
            let wait =
                Wait { keys: words("q"), ty: Type::List, waited: Duration::ZERO, max: WAIT_MAX };
            match answered(solo, |answer| Work::Wait { wait, answer }) {
                None => '.',
                Some(WaitResult::Ready(_)) => 'R',
                Some(_) => 'n',
            }
        }
        "merged SET" => merge(solo, &["SET k v"]),
        "merged DEL" => merge(solo, &["SET k v", "DEL k"]),
        "full sync" => sync(solo, StateStep::Chunk { origin, group: GROUP, effects: Vec::new() }),
        "full sync's end" => sync(solo, StateStep::Close { origin, group: GROUP }),
        "restore" => step(solo, Step::Inspect),
        "archive" => step(solo, Step::Hold(LogHold::default())),
        "split" => step(solo, Step::Split(SplitStep::Inspect)),
        "announce" => entry(solo, |answer| Work::Announce { answer }),
        "enable sync" => entry(solo, |answer| Work::SwitchOn { answer }),
        "live set" => entry(solo, |answer| Work::Live { set: LiveSet::default(), answer }),
        "tick" => entry(solo, |answer| Work::Tick { at_ms: 1, answer }),
        line => exec(solo, command(line)),
    }
}

/// `.` is evaluated, and `n` is not applied. A capital is a refusal: `L`OADING, `R`EADONLY,
/// `T`RYAGAIN, `N`OREPLICAS, or a full `D`isk. `/2` is a disk below half of its reserve.
const ANSWERS: &str = "\
work            open staged frozen restore loading opening standby awaited lost strict own own/2 voters voters/2 voters/4
GET k           .    n      n      L       .       .       .       .       .    .      .   .     .      .        .
DEL k           .    n      n      L       n       n       R       n       T    N      .   .     .      .        .
SET k v         .    n      n      L       n       n       R       n       T    N      .   n     D      D        D
FT.CREATE       .    n      n      L       n       .       .       .       .    .      .   n     D      D        D
peer's index    .    n      n      L       .       .       .       .       .    .      .   n     D      D        D
FUNCTION LOAD x .    n      n      L       n       .       .       .       .    .      .   .     .      .        .
FUNCTION DUMP   .    n      n      L       .       .       .       .       .    .      .   .     .      .        .
peer's library  .    n      n      L       .       .       .       .       .    .      .   .     .      .        .
copied library  .    n      n      L       .       .       .       .       .    .      .   .     .      .        .
EVAL_RO         .    n      n      L       L       .       .       .       .    .      .   .     .      .        .
EVAL            .    n      n      L       L       n       .       n       .    .      .   n     .      .        .
forwarded EVAL  .    n      n      L       L       n       R       n       T    N      .   n     .      .        .
MULTI GET       .    n      n      L       .       .       .       .       .    .      .   .     .      .        .
MULTI DEL SET   .    n      n      L       n       n       R       n       T    N      .   n     D      D        D
WATCH           .    n      n      L       .       .       .       .       .    .      .   .     .      .        .
watched SET     .    n      n      L       n       n       R       n       T    N      .   n     D      D        D
read events     .    n      n      .       .       .       .       .       .    .      .   .     .      .        .
set events      .    n      n      L       .       .       .       .       .    .      .   .     .      .        .
BLPOP's poll    .    n      n      .       n       n       R       n       n    n      .   .     .      .        .
merged DEL      .    n      n      .       .       .       .       .       .    .      .   .     .      .        .
merged SET      .    n      n      .       .       .       .       .       .    .      .   D     .      D        D
full sync       .    n      n      .       .       .       .       .       .    .      .   .     .      .        D
full sync's end .    n      n      .       .       .       .       .       .    .      .   .     .      .        .
restore         .    n      n      .       .       .       .       .       .    .      .   .     .      .        .
archive         .    n      .      .       .       .       .       .       .    .      .   .     .      .        .
split           .    .      .      .       .       .       .       .       .    .      .   .     .      .        .
announce        .    n      .      .       .       .       .       .       .    .      .   .     .      .        .
enable sync     .    n      n      n       .       .       .       .       .    .      .   .     .      .        .
live set        .    n      n      .       .       .       .       .       .    .      .   .     .      .        .
tick            .    n      n      .       .       .       .       .       .    .      .   .     .      .        .
";

#[test]
fn each_closed_gate_has_one_answer_for_each_kind_of_work() {
    let (head, rows) = ANSWERS.split_once('\n').unwrap();
    let first_gate = head.find("open").unwrap();
    let mut found = format!("{head}\n");
    for work in rows.lines().map(|row| &row[..first_gate]) {
        let cells = head[first_gate..].split(' ').map(|gate| {
            let mut solo = Solo::strict();
            close(&mut solo, gate);
            format!("{:<1$}", submit(&mut solo, work.trim_end()), gate.len() + 1)
        });
        found += &format!("{work}{}\n", String::from_iter(cells).trim_end());
    }
    assert!(found == ANSWERS, "the leader answers:\n{found}");
}

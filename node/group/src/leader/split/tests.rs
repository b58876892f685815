//! Splits groups in memory, as the command does.

mod refill;
mod synced;

use super::*;
use crate::leader::Work;
use crate::leader::blocking::Wait;
use crate::messages::backup::Position;
use crate::messages::backup::Step;
use crate::messages::exec::Outcome;
use crate::messages::split::{CopyCheckpoint, Destination, split_destination, split_rows};
use crate::messages::transaction::Ask;
use crate::sync::incomplete::LossNote;
use crate::testing::{GROUP, Solo, command, multi, show};
use flotilla_eval::FlushStep;
use flotilla_eval::search::{Call, Request};
use flotilla_model::entry::RowOp;
use flotilla_model::index::rows::{DocumentRow, State};
use flotilla_model::view::Row;
use flotilla_model::{Type, keys};
use flotilla_protocol::resp::Reply;
use flotilla_topology::ids::LogId;
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::policy::{DiskLevel, Expiration};
use flotilla_topology::slot::{Slot, SlotRange};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::oneshot::error::TryRecvError;

const ATTEMPT: Epoch = Epoch(5);
const FREEZE: SplitStep = SplitStep::Freeze { attempt: ATTEMPT };

fn ask(solo: &mut Solo, step: Step) -> Answer {
    let Reply::Bulk(answer) = solo.ask(Ask::Backup(Box::new(step))) else { panic!("no answer") };
    Answer::decode(&answer).unwrap()
}

fn step(solo: &mut Solo, step: SplitStep) -> Answer {
    let mut rounds = (0..10_000).map(|_| ask(solo, Step::Split(step.clone())));
    rounds.find(|answer| *answer != Answer::Done).unwrap()
}

fn state(solo: &mut Solo, asked: SplitStep) -> SplitState {
    match step(solo, asked) {
        Answer::Split(state) => state,
        other => panic!("{other:?}"),
    }
}

fn see_map(solo: &mut Solo, epoch: u64, role: SplitRole) -> SplitGate {
    solo.leader.set_split_order(SplitOrder { epoch: Epoch(epoch), role });
    state(solo, SplitStep::Inspect).gate
}

fn housekeep(solo: &mut Solo) {
    solo.leader.housekeep(&solo.rows, solo.clock()).unwrap();
    solo.land();
}

fn elect(solo: &mut Solo) {
    let (order, policy) = (Arc::clone(&solo.leader.split.order), solo.leader.policy);
    solo.restart();
    (solo.leader.split.order, solo.leader.policy) = (order, policy);
    solo.leader.load_settings(&solo.rows).unwrap();
    housekeep(solo);
}

fn refuses_clients(solo: &mut Solo) -> bool {
    let mut outcomes = solo.begin(Ask::Transact(multi(Vec::new(), &["GET k"])));
    solo.land();
    outcomes.try_recv().unwrap() == [Outcome::NotApplied { leader: None }]
}

fn define_index(solo: &mut Solo, schema: &str) {
    let request = Request::parse(&command(&format!("FT.CREATE i SCHEMA {schema}")));
    let Ok(Request::Create(definition)) = request else { panic!("{request:?}") };
    let drop = Call::Drop(&Bytes::from("i")).command();
    assert_eq!(show(&solo.exec(vec![drop, Call::Create(&definition).command()])[1]), "+OK");
}

fn position(index: usize) -> Position {
    Position { log_id: LogId { term: 1, index: index as u64 }, ..Position::default() }
}

/// The rows of keys and indexes in these groups, and the sums of the indexes' counters.
fn contents(groups: &[Solo]) -> (Vec<Row>, BTreeMap<Bytes, [u64; 3]>) {
    let (mut rows, mut counts) = (Vec::new(), BTreeMap::<Bytes, [u64; 3]>::new());
    for (row, value) in groups.iter().flat_map(|solo| solo.rows.clone()) {
        if DocumentRow::parse(&row) == Some(DocumentRow::State) {
            let (state, sum) = (State::decode(&value).unwrap(), counts.entry(row).or_default());
            *sum = [sum[0] + state.documents, sum[1] + state.volatile, sum[2] + state.entries];
        } else if row[0] < keys::CURSOR {
            rows.push((row, value));
        }
    }
    rows.sort();
    (rows, counts)
}

#[test]
fn a_parent_that_was_repaired_during_a_copy_freezes_only_for_a_later_one() {
    let mut parent = Solo::of_slots(SlotRange { first: Slot(0), last: Slot(9) });
    see_map(&mut parent, 2, SplitRole::Copying);
    state(&mut parent, SplitStep::Follow { since: Epoch(2) });
    parent.rows.insert(LossNote::ROW, LossNote::default().encode());
    assert_eq!(step(&mut parent, FREEZE), RETRY);
    see_map(&mut parent, 3, SplitRole::Serving);
    see_map(&mut parent, 4, SplitRole::Copying);
    state(&mut parent, SplitStep::Follow { since: Epoch(4) });
    assert_eq!(state(&mut parent, FREEZE).gate, SplitGate::Frozen(ATTEMPT));
}

/// A parent, its two children, and the state of the command.
struct Rig {
    parent: Solo,
    children: [Solo; 2],
    run: u64,
    batches: u64,
    at: CopyCheckpoint,
}

impl Rig {
    fn new(mut parent: Solo) -> Rig {
        see_map(&mut parent, 2, SplitRole::Copying);
        state(&mut parent, SplitStep::Follow { since: Epoch(2) });
        let SlotRange { first, last } = parent.leader.context.slots;
        let middle = first.0.midpoint(last.0);
        let children = [(first, Slot(middle)), (Slot(middle + 1), last)].map(|(first, last)| {
            let mut child = parent.child(SlotRange { first, last });
            child.leader.set_policy(parent.leader.policy);
            assert_eq!(see_map(&mut child, 2, SplitRole::Staged), SplitGate::Staged);
            child
        });
        let at = CopyCheckpoint {
            log: position(parent.log.len()),
            next_row: Some(Bytes::new()),
            bytes: 0,
        };
        let mut rig = Rig { parent, children, run: 0, batches: 0, at };
        rig.begin();
        rig
    }

    fn begin(&mut self) {
        (self.run, self.batches) = (self.run + 1, 0);
        for child in &mut self.children {
            state(child, SplitStep::Begin { parent: GROUP, run: self.run });
        }
    }

    fn batch(&self, batch: u64, ops: Vec<RowOp>) -> SplitStep {
        SplitStep::Load { run: self.run, batch, ops, checkpoint: self.at.clone() }
    }

    fn load(&mut self, ops: &[RowOp]) {
        self.batches += 1;
        for child in [0, 1] {
            let slots = self.children[child].leader.context.slots;
            let own = ops.iter().filter(|op| match split_destination(op).unwrap() {
                Destination::Slot(slot) => slots.contains(slot),
                other => other == Destination::All,
            });
            let load = self.batch(self.batches, own.cloned().collect());
            state(&mut self.children[child], load);
        }
    }

    /// Replays the log to its end, and copies one page of rows.
    fn turn(&mut self) {
        let entries = self.parent.log[self.at.log.log_id.index as usize..].iter();
        let ops: Vec<RowOp> = entries.flat_map(|entry| entry.ops.clone()).collect();
        ops.chunks(100).for_each(|ops| self.load(ops));
        self.at.log = position(self.parent.log.len());
        if let Some(from) = &self.at.next_row {
            let page = split_rows(&self.parent.rows, from, 1500).unwrap();
            let Answer::Rows { rows, next } = page else { panic!("{page:?}") };
            self.at.next_row = next;
            let puts = rows.into_iter().map(|(key, value)| RowOp::Put { key, value, parts: 0 });
            self.load(&puts.collect::<Vec<_>>());
        }
    }

    fn seal(&mut self) {
        let inheritance = state(&mut self.parent, FREEZE).inheritance.unwrap();
        self.turn();
        while self.at.next_row.is_some() {
            self.turn();
        }
        let (run, batches) = (self.run, self.batches);
        for child in &mut self.children {
            let (inheritance, start) = (inheritance.clone(), position(child.log.len()));
            state(child, SplitStep::Seal { run, batches, attempt: ATTEMPT, inheritance, start });
        }
    }

    fn open(&mut self) {
        for child in &mut self.children {
            assert_eq!(see_map(child, 6, SplitRole::Serving), SplitGate::Open);
            assert!(child.clock().applied.ms() > self.parent.clock().applied.ms());
        }
    }

    fn is_equal(&self) -> bool {
        let shared = |solo: &Solo| {
            let rows = solo.rows.clone().into_iter();
            Vec::from_iter(rows.filter(|(row, _)| matches!(row[0], 0x71 | 0x76)))
        };
        contents(&self.children) == contents(std::slice::from_ref(&self.parent))
            && self.children.iter().all(|child| shared(child) == shared(&self.parent))
    }
}

fn write_randomly(solo: &mut Solo, rng: &mut StdRng) {
    const LINES: [&str; 17] = [
        "SET s# v% PX %0",
        "INCR n#",
        "SETBIT b# %00000 1",
        "PFADD p# %",
        "HSET h# t a,%",
        "HSET h# n % t b",
        "HDEL h# t",
        "HPEXPIRE h# %00 FIELDS 1 n",
        "PEXPIRE h# %00",
        "SADD e# MANY",
        "ZADD z# % m%",
        "RPUSH l# MANY",
        "LPOP l# %",
        "XADD x# * f %",
        "XGROUP CREATE x# g 0 MKSTREAM",
        "XREADGROUP GROUP g c STREAMS x# >",
        "DEL l#",
    ];
    solo.wall_ms += 3;
    match rng.random_range(0..200) {
        0 => drop(solo.exec(vec![FlushStep::default().command()])),
        1 | 2 => define_index(solo, "t TAG n NUMERIC"),
        3 | 4 => define_index(solo, "n NUMERIC"),
        5..15 => elect(solo),
        _ => {
            let line = LINES[rng.random_range(0..LINES.len())]
                .replace('#', &rng.random_range(0..8u8).to_string())
                .replace('%', &rng.random_range(1..10u8).to_string())
                .replace("MANY", &Vec::from_iter((0..70).map(|it| format!("m{it}"))).join(" "));
            solo.line(&line);
        }
    }
}

#[test]
fn children_equal_their_parent_after_random_writes_replays_and_elections() {
    for seed in 0..12 {
        let (mut rng, mut parent) = (StdRng::seed_from_u64(seed), Solo::new(false));
        if seed >= 6 {
            parent.leader.policy.options.expiration = Expiration::Local;
            elect(&mut parent);
        }
        let mut library = command("FUNCTION LOAD code");
        library.args[2] = "#!lua name=l\nredis.register_function('f', tostring)".into();
        assert!(!parent.exec(vec![library])[0].is_error());
        define_index(&mut parent, "t TAG");
        (0..100).for_each(|_| write_randomly(&mut parent, &mut rng));
        let (mut rig, mut checkpoints) = (Rig::new(parent), Vec::new());
        for _ in 0..40 {
            checkpoints.push(rig.at.clone());
            (0..5).for_each(|_| write_randomly(&mut rig.parent, &mut rng));
            if rng.random_bool(0.1) {
                rig.at = checkpoints[rng.random_range(0..checkpoints.len())].clone();
                rig.begin();
            }
            rig.turn();
            let child = &mut rig.children[usize::from(rng.random_bool(0.5))];
            child.wall_ms += 1000;
            elect(child);
        }
        rig.load(&[]);
        rig.seal();
        rig.open();
        assert!(rig.is_equal(), "seed {seed}");

        let [_, child] = rig.children;
        let mut again = Rig::new(child);
        again.seal();
        again.open();
        assert!(again.is_equal(), "the second split of seed {seed}");
    }
}

#[test]
fn children_follow_range_deletes_of_an_index_and_finish_its_build() {
    let mut rig = Rig::new(Solo::new(false));
    define_index(&mut rig.parent, "t TAG");
    for prefix in ["old", "new"] {
        rig.parent.exec(vec![FlushStep::default().command()]);
        rig.parent
            .exec((0..2500).map(|it| command(&format!("HSET {prefix}{it} t x n 1"))).collect());
        rig.turn();
    }
    define_index(&mut rig.parent, "n NUMERIC");
    rig.seal();
    rig.open();
    assert!(rig.is_equal());
    let documents = |rig: &Rig| contents(&rig.children).1.values().map(|it| it[0]).sum::<u64>();
    assert_eq!(documents(&rig), 1024);
    (0..3).for_each(|_| rig.children.iter_mut().for_each(housekeep));
    assert_eq!(documents(&rig), 2500);
}

#[test]
fn a_frozen_parent_stands_still_until_a_map_abandons_its_attempt() {
    let solo = &mut Rig::new(Solo::new(false)).parent;
    let hold = |archive, index| Step::Hold(LogHold { archive, index, ..LogHold::default() });
    solo.line("SET k v PX 10");
    let (waited, max) = (Duration::ZERO, Duration::from_secs(1));
    let mut blocked = solo.wait(Wait { keys: vec!["l".into()], ty: Type::List, waited, max });
    let frozen = state(solo, FREEZE);
    assert_eq!(blocked.try_recv(), Err(TryRecvError::Closed));
    solo.wall_ms += 1000;
    elect(solo);
    assert!(refuses_clients(solo) && solo.rows.contains_key(&keys::head(Slot::of(b"k"), b"k")));
    assert_eq!(ask(solo, hold(LogHold::SPLIT, 1)), Answer::Done);
    assert_eq!(ask(solo, hold(7, 0)), RETRY);
    assert_eq!(state(solo, FREEZE), frozen, "the inheritance has the same clock");
    assert_eq!(see_map(solo, 4, SplitRole::Copying), frozen.gate);
    assert_eq!(see_map(solo, 6, SplitRole::Pausing(ATTEMPT)), frozen.gate);
    assert_eq!(see_map(solo, 7, SplitRole::Copying), SplitGate::Open);
    assert_eq!(step(solo, FREEZE), Answer::Gone);
    assert!(!refuses_clients(solo));
    see_map(solo, 8, SplitRole::Serving);
    assert!(solo.rows.keys().all(|row| row[0] < keys::CURSOR), "a cancelled split leaves no row");
}

#[test]
fn a_freeze_waits_for_a_large_command_and_further_ones_wait_for_it() {
    let solo = &mut Rig::new(Solo::new(false)).parent;
    solo.line("SADD {a}s 1 2 3 4 5 6 7 8 9");
    assert_eq!(solo.attempt("COPY {a}s {a}t"), None);
    assert_eq!(step(solo, FREEZE), RETRY);
    solo.insist(crate::testing::words("COPY {a}s {a}t"));
    solo.finish_steps();
    assert_eq!(solo.attempt("COPY {a}s {a}u"), None);
    assert_eq!(state(solo, FREEZE).gate, SplitGate::Frozen(ATTEMPT));
}

#[test]
fn a_seal_outlasts_its_attempt_and_only_a_sealed_child_opens_with_the_holds() {
    let mut rig = Rig::new(Solo::new(false));
    let archive = LogHold { archive: 7, ..LogHold::default() };
    ask(&mut rig.parent, Step::Hold(archive.clone()));
    rig.seal();
    rig.begin();
    let load = rig.batch(1, Vec::new());
    let [sealed, unsealed] = &mut rig.children;
    assert_eq!(step(sealed, load.clone()), RETRY);
    see_map(unsealed, 6, SplitRole::Staged);
    assert_eq!(state(unsealed, load.clone()).lineage, None);
    assert_eq!(see_map(unsealed, 7, SplitRole::Serving), SplitGate::Staged);
    assert!(refuses_clients(unsealed) && refuses_clients(sealed));

    assert_eq!(see_map(sealed, 7, SplitRole::Serving), SplitGate::Open);
    let index = state(sealed, SplitStep::Inspect).lineage.unwrap().start.log_id.index;
    assert_eq!(LogHold::read(&sealed.rows).unwrap(), [LogHold { index, ..archive.clone() }]);
    assert_eq!(see_map(sealed, 5, SplitRole::Staged), SplitGate::Open, "an outdated map");
    assert_eq!(step(sealed, load), Answer::Gone);
    assert_eq!(see_map(&mut rig.parent, 7, SplitRole::Retired), SplitGate::Frozen(ATTEMPT));
    assert_eq!(LogHold::read(&rig.parent.rows).unwrap(), [archive]);
}

#[test]
fn steps_that_cannot_run_write_nothing() {
    let mut rig = Rig::new(Solo::new(false));
    assert_eq!(step(&mut rig.parent, SplitStep::Begin { parent: GROUP, run: 1 }), Answer::Gone);
    let put = |key| RowOp::Put { key, value: Bytes::new(), parts: 0 };
    let own = put(keys::head(Slot(0), b"k"));
    let bad = [keys::head(Slot(9000), b"k"), keys::single(0x39), Bytes::from_static(&[0x71, 3])];
    let bad = bad.map(|row| rig.batch(1, vec![own.clone(), put(row)]));
    let [good, early] = [1, 2].map(|batch| rig.batch(batch, vec![own.clone()]));
    let child = &mut rig.children[0];
    let before = child.rows.clone();
    assert_eq!(step(child, early), RETRY);
    for load in bad {
        assert!(matches!(step(child, load), Answer::Refused(_)));
    }
    child.leader.policy.set_disks(DiskLevel::AboveReserve, DiskLevel::BelowReserve);
    assert!(matches!(step(child, good), Answer::Refused(_)));
    child.leader.policy.level = FormatLevel::FOUR;
    assert!(matches!(step(child, SplitStep::Inspect), Answer::Refused(_)));
    assert_eq!(child.rows, before);
}

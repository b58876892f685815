//! Fuzz targets for the requests and the row of splits.

use crate::messages::backup::{Answer, Call, LogHold, Position, Step};
use crate::messages::split::{
    ChildSeal, CopyCheckpoint, CopyLoss, CopyRun, Inheritance, Lineage, SplitGate, SplitRecord,
    SplitState, SplitStep,
};
use crate::sync::succession::Succession;
use flotilla_base::fuzz::Target;
use flotilla_model::entry::RowOp;
use flotilla_topology::ids::{ClusterId, Epoch, GroupId, Incarnation, LogId, Origin};
use flotilla_topology::stamp::Hlc;

const SUCCESSION: Succession = Succession {
    origin: Origin { cluster: ClusterId(2), incarnation: Incarnation(1) },
    parent: GroupId(2),
    frozen: Hlc(8),
    start: LogId { term: 1, index: 4 },
};

pub(super) fn targets() -> Vec<Target> {
    let (group, parent, attempt, run) = (GroupId(3), GroupId(2), Epoch(5), 7);
    let start = Position { time_ms: 9, ..Position::default() };
    let checkpoint = CopyCheckpoint { log: start, next_row: Some("k".into()), bytes: 6 };
    let ops = vec![RowOp::Delete { key: "k".into() }];
    let steps = [
        SplitStep::Inspect,
        SplitStep::Follow { since: attempt },
        SplitStep::Freeze { attempt },
        SplitStep::Begin { parent, run },
        SplitStep::Load { run, batch: 4, ops, checkpoint: checkpoint.clone() },
        SplitStep::Seal { run, batches: 4, attempt, inheritance: "i".into(), start },
        SplitStep::Drain { frozen: Hlc(8) },
    ];
    let mut calls = vec![Call::SplitRows { session: run, group, from: "k".into() }];
    calls.extend(steps.map(|step| Call::Step { group, step: Step::Split(step) }));
    calls.push(Call::AwaitMap(attempt));
    let inheritance = Inheritance {
        parent,
        clock: Hlc(8),
        holds: vec![LogHold { archive: LogHold::SPLIT, ..LogHold::default() }],
        builds: vec![(1, "k".into())],
        rows: vec![("k".into(), "v".into())],
        ancestors: vec![GroupId(1)],
    };
    let record = SplitRecord {
        gate: SplitGate::Staged,
        followed: Some(attempt),
        copy: Some(CopyRun {
            parent,
            run,
            batches: 4,
            partial: Some(8),
            checkpoint: Some(checkpoint),
        }),
        seal: Some(ChildSeal { attempt, inheritance: inheritance.clone() }),
        lineage: Some(Lineage { parent, start }),
        succession: Some(SUCCESSION),
        ancestors: vec![GroupId(1), parent],
        loss: CopyLoss::Rows,
        had_cold_start: true,
        is_refilling: false,
    };
    let gate = SplitGate::Frozen(attempt);
    let state = SplitState {
        gate,
        at: start,
        inheritance: Some("i".into()),
        frozen: Some(Hlc(8)),
        ..record.state()
    };
    vec![
        Target::new("split-call", calls, Call::decode, Call::encode),
        Target::new("split-answer", vec![Answer::Split(state)], Answer::decode, Answer::encode),
        Target::new(
            "split-inheritance",
            vec![inheritance],
            Inheritance::decode,
            Inheritance::encode,
        ),
        Target::new("split-record", vec![record], SplitRecord::decode, SplitRecord::encode),
        Target::new(
            "succession",
            vec![SUCCESSION],
            |it| Succession::decode(it),
            Succession::encode,
        ),
    ]
}

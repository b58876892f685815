//! Fuzz targets for the requests and rows of backups.

use crate::messages::backup::{Answer, Call, Definitions, LogHold, Position, Progress, Step};
use crate::messages::backup::{
    DeletionNote, InPlaceRun, InPlaceStep, decode_staged, encode_staged,
};
use crate::replica::checkpoints::index::Index;
use flotilla_base::fuzz::Target;
use flotilla_eval::StagedKey;
use flotilla_eval::load::{Item, Piece};
use flotilla_model::Type;
use flotilla_raft::log::{Record, RecordKind};
use flotilla_topology::api::{KeptGroup, RewindStart};
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, LogId, NamespaceId};

pub(super) fn targets() -> Vec<Target> {
    let (session, group, after) = (7, GroupId(3), LogId { term: 2, index: 900 });
    let hold = LogHold { archive: 5, label: "s3://b/p".into(), index: 300, ..LogHold::default() };
    let progress = Progress { source: 1, batches: 200, loading: true, ..Progress::default() };
    let items = vec![Item { name: "f".into(), value: "v".into(), expires_ms: 1 << 40 }];
    let pieces = vec![Piece { key: "k".into(), ty: Type::Hash, offset: 4, items, end: Some(0) }];
    let (libraries, indexes) = (vec!["code".into()], Default::default());
    let definitions = Definitions { libraries, events: 3, database: 1, indexes };
    let run = InPlaceRun { progress, begun_ms: 1 << 40, ..InPlaceRun::default() };
    let note =
        DeletionNote { id: 9, before_ms: 1 << 40, command: "FLUSHDB".into(), client: "c".into() };
    let in_place = [
        InPlaceStep::Inspect,
        InPlaceStep::Count(vec!["k".into()]),
        InPlaceStep::Begin(run.clone()),
        InPlaceStep::Write {
            attempt: 1,
            batch: 2,
            checksum: 3,
            catches_up: true,
            pieces: pieces.clone(),
        },
        InPlaceStep::Finish { attempt: 1 },
        InPlaceStep::Define(definitions.clone()),
    ];
    let steps = [
        Step::Hold(hold.clone()),
        Step::Release { archive: 5, dry_run: true },
        Step::Inspect,
        Step::Begin(progress),
        Step::Load { attempt: 1, batch: 2, checksum: 3, pieces: pieces.clone() },
        Step::Commit { attempt: 1, batches: 2, definitions },
        Step::Abort { attempt: 1 },
    ];
    let before = RewindStart::new(Incarnation(2), 1 << 40);
    let mut calls = vec![
        Call::Map,
        Call::Open { session, group },
        Call::Rows { session, group, from: "row".into() },
        Call::Renew { session },
        Call::Close { session, group },
        Call::Log { archive: 5, group, after, offset: 1 << 22, any_replica: true },
        Call::CatchUp { group, peer: ClusterId(2) },
        Call::OpenKept { session, group, before },
    ];
    calls.extend(steps.map(|step| Call::Step { group, step }));
    calls.extend(in_place.map(|step| Call::Step { group, step: Step::InPlace(step) }));
    let records = vec![Record { id: after, kind: RecordKind::Normal, payload: "entry".into() }];
    let answers = vec![
        Answer::Done,
        Answer::Map("{}".into()),
        Answer::At(Position { log_id: after, ..Position::default() }),
        Answer::Rows { rows: vec![("k".into(), "v".into())], next: Some("l".into()) },
        Answer::Log { records, partial: true, complete_ms: 1 << 40 },
        Answer::State { progress: Some(progress), has_keys: true },
        Answer::InPlace(run),
        Answer::Count(300),
        Answer::Gone,
        Answer::Retry { leader: Some("n1".into()) },
        Answer::Refused("it is synced".into()),
    ];
    let staged = StagedKey { staged: super::large::staged(), rest: pieces[0].clone() };
    let index = Index {
        begun_ms: 1 << 40,
        repeats: true,
        namespaces: vec![NamespaceId(1)],
        groups: vec![(KeptGroup::new(group, 1), 2)],
    };
    vec![
        Target::new("backup-call", calls, Call::decode, Call::encode),
        Target::new("backup-answer", answers, Answer::decode, Answer::encode),
        Target::new("backup-holds", vec![vec![hold]], LogHold::decode_all, |it| {
            LogHold::encode_all(it)
        }),
        Target::new("checkpoint-index", vec![index], |it| Index::decode(it), Index::encode)
            .sealed(),
        Target::new("deletion-note", vec![note], DeletionNote::decode, DeletionNote::encode),
        Target::new("restore-progress", vec![progress], Progress::decode, Progress::encode),
        Target::new("restore-staged", vec![staged], decode_staged, encode_staged),
    ]
}

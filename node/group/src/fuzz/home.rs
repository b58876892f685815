//! Fuzz targets for the rows and messages of home namespaces.

use crate::fuzz::sample;
use crate::messages::sync::Answer;
use crate::sync::audit::AuditCheckpoint;
use crate::sync::full::import_request::{OpenFullSync, SyncSnapshotMeta};
use crate::sync::home::notice::{Dependency, Notice, NoticeRequest};
use crate::sync::home::{HomeRow, LocalRow, Statement};
use crate::sync::incomplete::tombstones::{Doubt, LostTombstones};
use crate::sync::incomplete::{LossNote, Mark};
use crate::sync::lost_histories::shared_holes::{Received, SharedHoles};
use crate::sync::rollback_detection::Gap;
use flotilla_base::fuzz::Target;
use flotilla_topology::ids::{ClusterId, Incarnation};
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Hlc;

pub(super) fn targets() -> Vec<Target> {
    let statement = sample::statement();
    let mut row = HomeRow::new(statement.clone(), Incarnation(2));
    (row.open_in, row.discarded_by) = (Some(Incarnation(2)), sample::stamp(8, 2));
    row.cut_off.insert(ClusterId(4), 900);
    row.judged.insert(ClusterId(4));
    let SyncSnapshotMeta { origin, group, .. } = sample::cut();
    let histories = vec![((origin, group), Hlc(7))];
    let voters = [1, 2, 9].map(ClusterId).into();
    let guard = flotilla_failover::policy::Guard {
        version: 257,
        automatic: true,
        waits: true,
        strict: true,
        alone_after_ms: None,
        voters,
    };
    let local = LocalRow {
        guard: guard.clone(),
        successors: Some([ClusterId(2)].into()),
        source: Some(ClusterId(3)),
        undone: vec![Gap { after: Hlc(4), before: Hlc(9) }],
        ..LocalRow::default()
    };
    let mut timed = local.clone();
    (timed.guard.strict, timed.guard.alone_after_ms) = (false, Some(30_000));
    let closed = LocalRow { closed_at: Hlc(12), ..local.clone() };
    let locals = vec![LocalRow { is_handed_over: true, ..closed.clone() }, closed, local, timed];
    let dependency = Dependency(sample::mark());
    let left = vec![SlotRange::partition(0, 3), SlotRange::partition(2, 3)];
    let note = LossNote { holes: left.clone(), void_after: Some(Hlc(9)), is_shared: true };
    let owed = [(ClusterId(2), left.clone())].into();
    let mark =
        Mark { holes: left.clone(), emptied: true, written: Hlc(7), owed, ..Mark::default() };
    let [after, end, history] = [4, 5, 3].map(Hlc);
    let received = vec![Received { cluster: ClusterId(2), slots: left[0], after, end, history }];
    let ends = [(ClusterId(2), Hlc(8))].into();
    let (slots, listed) = (left.clone(), vec![left[0]]);
    let shared = SharedHoles { slots, ends, received, listed, is_trusted: true };
    let marks = vec![Mark { shared, ..mark.clone() }, mark];
    let doubts = [None, Some(ClusterId(3))].map(|writer| Doubt::new(ClusterId(2), writer));
    let had = sample::vector().into_iter().collect();
    let doubtful = doubts.map(|doubt| (doubt, left.clone())).into();
    let lost = vec![LostTombstones { holes: left.clone(), had, doubtful }];
    let holes = Some(left.clone());
    let checkpoint = AuditCheckpoint { own: origin, peer: origin, saved_ms: 900, left };
    let notices = [
        Notice::Audit(checkpoint.clone()),
        Notice::Assignment(statement.clone()),
        Notice::RolledBack,
        Notice::CutOff,
        Notice::Differs,
        Notice::AcceptLoss,
        Notice::StayOpen(Incarnation(3)),
        Notice::Guard(guard),
        Notice::Dependency(dependency),
    ];
    let notices =
        notices.map(|notice| NoticeRequest { group, incarnation: Incarnation(2), notice });
    let merge = OpenFullSync {
        id: 99,
        cut: SyncSnapshotMeta {
            home: Some(Box::new(row.clone())),
            histories,
            holes,
            ..sample::cut()
        },
    };
    vec![
        Target::new("local home row", locals, |b| LocalRow::decode(b), LocalRow::encode).sealed(),
        Target::new("loss note", vec![note], |b| LossNote::decode(b), LossNote::encode).sealed(),
        Target::new("lost tombstones", lost, |b| LostTombstones::decode(b), LostTombstones::encode)
            .sealed(),
        Target::new("incomplete mark", marks, |b| Mark::decode(b), Mark::encode).sealed(),
        Target::new("notice", notices.into(), |b| NoticeRequest::decode(b), NoticeRequest::encode),
        Target::new(
            "audit checkpoints",
            vec![Answer::Done(vec![checkpoint])],
            |b| Answer::<Vec<AuditCheckpoint>>::decode(b),
            Answer::encode,
        ),
        Target::new("dependency", vec![dependency], |b| Dependency::decode(b), Dependency::encode),
        Target::new("home statement", vec![statement], |b| Statement::decode(b), Statement::encode),
        Target::new("home row", vec![row], |b| HomeRow::decode(b), HomeRow::encode).sealed(),
        Target::new(
            "open merge with home",
            vec![merge],
            |b| OpenFullSync::decode(b),
            OpenFullSync::encode,
        )
        .sealed(),
    ]
}

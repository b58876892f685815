use super::*;
use bytes::Bytes;
use flotilla_model::entry::SequenceGuard;
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, LogId, Origin};
use flotilla_topology::slot::SlotRange;
use std::collections::BTreeMap;

/// The leader of a group that has all slots of cluster 1, and has evaluated nothing yet.
pub(crate) fn new_leader(born_synced: bool) -> Leader {
    let origin = Origin { cluster: ClusterId(1), incarnation: Incarnation(1) };
    let (group, slots) = (GroupId(1), SlotRange::ALL);
    let context = GroupContext { group, slots, born_synced, origin, max_skew_ms: 500 };
    let proposer = Proposer::start(1, SequenceGuard { term: 1, next_seq: 1 }, Hlc::ZERO, origin);
    Leader::new(Arc::new(context), proposer)
}

#[test]
fn an_entry_too_large_to_replicate_is_not_proposed() {
    let mut leader = new_leader(false);
    let rows: BTreeMap<Bytes, Bytes> = BTreeMap::new();
    let clock = LeaderClock { wall_ms: 1, applied: Hlc::ZERO, now: Instant::now() };
    let applied = EntryOutcome::Applied(LogId::default());
    let mut entry_of = |mebibytes: u8| {
        let (answer, mut verdict) = oneshot::channel();
        let value = Bytes::from(vec![0; 1 << 20]);
        let written = leader.entry(clock, answer, |proposer, _| {
            let mut view = View::new(&rows, &mut proposer.overlay);
            (0..mebibytes).for_each(|key| view.put(keys::single(key), value.clone(), Parts::NONE));
            Ok(())
        });
        written.unwrap();
        leader.close();
        let proposals = leader.take_proposals();
        proposals.iter().for_each(|one| leader.run.complete(one.seq, applied));
        (proposals.len(), verdict.try_recv().ok(), leader.run.is_stopped())
    };
    assert_eq!(entry_of(60), (1, Some(applied), false));
    // The requester learns that the entry was not applied, and the proposer stops.
    assert_eq!(entry_of(64), (0, Some(EntryOutcome::NotApplied), true));
}

//! The conflict log: acknowledged writes that a merge has hidden. Each group keeps one so that
//! operators can inspect conflicts between clusters.
//!
//! The log is local to the group. Its rows are written in the same entry as the merge that they
//! describe and are identical on all replicas. They are never shipped, and cross-cluster digests
//! exclude them. Rows are numbered without gaps, so the row to evict is known without counting, and
//! there are never more than [`CONFLICTS_KEPT`].

use flotilla_eval::{Loser, LoserRow};
use flotilla_model::Parts;
use flotilla_model::keys::{self, RowKey};
use flotilla_model::view::View;
use flotilla_topology::stamp::Hlc;
use std::io;

/// The number of losing writes that a group's conflict log keeps.
pub const CONFLICTS_KEPT: u64 = 1_000;

/// Appends losing writes, and evicts the oldest ones beyond the limit.
pub(crate) fn record(view: &mut View<'_>, at: Hlc, losers: &[Loser]) -> io::Result<()> {
    if losers.is_empty() {
        return Ok(());
    }
    let first = next_number(view)?;
    for (number, loser) in (first..).zip(losers) {
        let row = LoserRow { at, loser: loser.clone() };
        view.put(keys::loser(number), row.encode(), Parts::NONE);
        if let Some(oldest) = number.checked_sub(CONFLICTS_KEPT) {
            view.delete(keys::loser(oldest));
        }
    }
    Ok(())
}

fn next_number(view: &View<'_>) -> io::Result<u64> {
    let Some(last) = view.scan(keys::of_kind(keys::LOSER), true).next() else { return Ok(0) };
    match keys::decode(&last?.0).map_err(io::Error::other)? {
        RowKey::Loser { number } => Ok(number + 1),
        _ => Err(io::Error::new(io::ErrorKind::InvalidData, "not a conflict log row")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::{GroupContext, eval_context};
    use crate::leader::{Leader, LeaderClock, Work};
    use crate::messages::sync::{RemoteBatch, RemoteEffect};
    use crate::proposer::Proposer;
    use bytes::Bytes;
    use flotilla_base::codec::Encoder;
    use flotilla_eval::{LoserKind, Txn};
    use flotilla_model::entry::{Entry, RowOp, SequenceGuard};
    use flotilla_model::view::Overlay;
    use flotilla_model::{Synced, effect_of};
    use flotilla_protocol::command::Command;
    use flotilla_protocol::resp::Reply;
    use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, LogId, Origin};
    use flotilla_topology::slot::SlotRange;
    use flotilla_topology::stamp::Stamp;
    use proptest::prelude::*;
    use std::collections::{BTreeMap, VecDeque};
    use std::sync::Arc;
    use std::time::Instant;
    use tokio::sync::oneshot;

    fn loser(n: u64) -> Loser {
        let stamp = |cluster| Stamp { hlc: Hlc(n), cluster: ClusterId(cluster) };
        let text = Bytes::from(n.to_string());
        Loser {
            kind: LoserKind::Register,
            key: text.clone(),
            element: Bytes::new(),
            lost: stamp(1),
            won: stamp(2),
            value: text,
        }
    }

    /// A group of one cluster, on rows in memory that nothing is applied to.
    struct Side {
        context: Arc<GroupContext>,
        leader: Leader,
        rows: BTreeMap<Bytes, Bytes>,
    }

    impl Side {
        fn new(cluster: u8) -> Side {
            let context = Arc::new(GroupContext {
                group: GroupId(1),
                slots: SlotRange::ALL,
                born_synced: true,
                origin: Origin { cluster: ClusterId(cluster), incarnation: Incarnation(1) },
                max_skew_ms: 500,
            });
            let run = Proposer::start(
                1,
                SequenceGuard { term: 1, next_seq: 1 },
                Hlc::ZERO,
                context.origin,
            );
            let leader = Leader::new(context.clone(), run);
            Side { context, leader, rows: BTreeMap::new() }
        }

        /// Evaluates work, and returns the proposed entries.
        fn evaluate(&mut self, wall_ms: u64, work: Work) -> Vec<Entry> {
            let clock = LeaderClock { wall_ms, applied: Hlc::ZERO, now: Instant::now() };
            self.leader.evaluate(&self.rows, clock, work).unwrap();
            self.leader.close();
            let proposals = self.leader.take_proposals();
            proposals.iter().map(|proposal| Entry::decode(&proposal.bytes).unwrap()).collect()
        }

        fn set(&mut self, wall_ms: u64, value: &'static str) -> Vec<Entry> {
            let args = ["SET", "k", value].map(|word| Bytes::from_static(word.as_bytes()));
            let commands = vec![Command::parse(args.to_vec()).unwrap()];
            self.evaluate(wall_ms, Work::Exec { commands, answer: oneshot::channel().0 })
        }

        /// A batch for `target` with the effects of these entries.
        fn batch(&self, entries: &[Entry], target: GroupId) -> RemoteBatch {
            let origin = self.context.origin;
            let ops = entries.iter().flat_map(|entry| &entry.ops);
            let effects = ops.filter_map(|op| match op {
                RowOp::Put { key, value, parts } => {
                    effect_of(origin, key, value, Parts(*parts)).unwrap()
                }
                _ => None,
            });
            let effects = effects.map(|effect| {
                let mut body = Encoder::new();
                effect.to_wire(&mut body);
                RemoteEffect { index: 1, slot: Some(effect.slot()), body: body.into_bytes() }
            });
            RemoteBatch {
                target,
                origin,
                source_group: GroupId(1),
                source_slots: SlotRange::ALL,
                from: LogId::default(),
                to: LogId { term: 1, index: 1 },
                closed: entries[0].header.last,
                fence: SequenceGuard { term: 1, next_seq: 2 },
                vector: vec![],
                effects: effects.collect(),
            }
        }

        fn conflicts(&mut self) -> Vec<(String, i64, i64)> {
            let words = ["FLOTILLA", "CONFLICTS", "KEY", "k"];
            let words = words.map(|word| Bytes::from_static(word.as_bytes()));
            let command = Command::parse(words.to_vec()).unwrap();
            let at = eval_context(&self.context, Synced::Always, Stamp::ZERO, 9_000, 9_000);
            let mut overlay = std::mem::take(&mut self.leader.run.overlay);
            let mut txn = Txn::new(View::new(&self.rows, &mut overlay), at);
            let reply = flotilla_eval::command(&mut txn, &command).unwrap();
            self.leader.run.overlay = overlay;
            let Reply::Array(all) = reply else { panic!("{reply:?}") };
            all.into_iter().map(summary).collect()
        }
    }

    /// The kind of a conflict, the losing cluster and the winning cluster.
    fn summary(reply: Reply) -> (String, i64, i64) {
        let Reply::Map(fields) = reply else { panic!("{reply:?}") };
        let field = |wanted: &'static str| {
            let found = fields.iter().find(|(name, _)| *name == Reply::bulk(wanted));
            found.unwrap_or_else(|| panic!("no {wanted}")).1.clone()
        };
        let (Reply::Bulk(kind), Reply::Int(lost), Reply::Int(won)) =
            (field("kind"), field("lost-cluster"), field("won-cluster"))
        else {
            panic!("{fields:?}")
        };
        (String::from_utf8_lossy(&kind).into_owned(), lost, won)
    }

    /// Two clusters write one key and merge each other's write. Both then log the same losing
    /// write.
    #[test]
    fn a_merge_logs_its_conflicts_in_its_own_entry() {
        let (mut east, mut west) = (Side::new(1), Side::new(2));
        let (first, second) = (east.set(1_000, "east"), west.set(1_200, "west"));
        let from_west = west.batch(&second, GroupId(1));
        let from_east = east.batch(&first, GroupId(1));
        for (side, batch) in [(&mut east, from_west), (&mut west, from_east)] {
            let entries =
                side.evaluate(1_300, Work::Remote { batch, answer: oneshot::channel().0 });
            let [entry] = &entries[..] else { panic!("{entries:?}") };
            let rows: Vec<u16> = entry
                .ops
                .iter()
                .filter_map(|op| match op {
                    RowOp::Put { key, parts, .. } if key[0] == keys::LOSER => Some(*parts),
                    _ => None,
                })
                .collect();
            assert_eq!(rows, [Parts::NONE.0], "one conflict row, which is not shipped");
        }
        assert_eq!(east.conflicts(), [("replaced".to_owned(), 1, 2)]);
        assert_eq!(west.conflicts(), [("floor".to_owned(), 1, 2)]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        /// The log holds exactly the latest conflicts, in order, however many entries are in
        /// flight.
        #[test]
        fn the_log_keeps_exactly_the_latest_conflicts(
            calls in prop::collection::vec((0u64..130, 1usize..6), 1..40),
        ) {
            let (mut rows, mut overlay) = (BTreeMap::<Bytes, Bytes>::new(), Overlay::new());
            let (mut flying, mut seq, mut recorded) = (VecDeque::new(), 0, 0);
            for (count, in_flight) in calls {
                seq += 1;
                overlay.begin(seq);
                let losers: Vec<Loser> = (recorded..recorded + count).map(loser).collect();
                record(&mut View::new(&rows, &mut overlay), Hlc(seq), &losers).unwrap();
                recorded += count;
                let batch = overlay.finish();
                prop_assert!(batch.rows.iter().all(|row| row.parts.is_none()), "nothing is shipped");
                flying.push_back((seq, batch));
                while flying.len() > in_flight {
                    let Some((seq, batch)) = flying.pop_front() else { break };
                    batch.apply_to(&mut rows);
                    overlay.retire(seq);
                }
            }
            let view = View::new(&rows, &mut overlay);
            let kept: Vec<Bytes> = view
                .scan(keys::of_kind(keys::LOSER), false)
                .map(|row| LoserRow::decode(&row.unwrap().1).unwrap().loser.key)
                .collect();
            let wanted = recorded.saturating_sub(CONFLICTS_KEPT)..recorded;
            prop_assert_eq!(kept, wanted.map(|n| Bytes::from(n.to_string())).collect::<Vec<_>>());
        }
    }
}

//! Adds [recorded replies](crate::messages::recorded) to the entries of their writes.

use super::{Leader, LeaderClock, Work};
use crate::messages::recorded::{Recording, ReplyAddress, gap, unrecordable};
use flotilla_model::view::{Rows, View};
use flotilla_protocol::resp::Reply;
use flotilla_topology::features::Feature;
use std::collections::BTreeMap;
use std::io;

impl Leader {
    /// The reply to work that must not be evaluated with this recording.
    pub(crate) fn refuse_recording(&self, recording: &Recording) -> Option<Reply> {
        if self.gate.home() != Some(recording.home) {
            return Some(Reply::error("TRYAGAIN not applied: the home is moving"));
        }
        // A record counts as a confirmation, and a takeover may ignore the copy of such a cluster.
        let cluster = recording.address.cluster;
        let is_ignored = self.guarded().is_some_and(|it| it.terms.without.contains(&cluster));
        (is_ignored || !self.policy.allows(Feature::Forwarding)).then(unrecordable)
    }

    /// As [`Leader::evaluate`], for one command or transaction whose reply is recorded.
    pub(crate) fn evaluate_recorded(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        work: Work,
        address: ReplyAddress,
    ) -> io::Result<()> {
        self.reply_address = Some(address);
        let evaluated = self.evaluate(rows, clock, work);
        self.reply_address = None;
        evaluated
    }

    /// Call it after each write, before its entry is closed.
    #[inline]
    pub(super) fn record_reply(&mut self, reply: &Reply) {
        if let Some(address) = self.reply_address {
            View::new(&BTreeMap::new(), &mut self.run.overlay).publish(address.record(reply));
        }
    }

    /// Call it after rows of a full sync were merged into the open entry.
    pub(super) fn note_unrecorded_writes(&mut self) {
        let may_forward = self.policy.has_home && self.policy.level.has(Feature::Forwarding);
        if may_forward && !self.run.overlay.entry_is_empty() {
            View::new(&BTreeMap::new(), &mut self.run.overlay).publish(gap());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::transaction::Ask;
    use crate::testing::{Solo, command, multi};
    use flotilla_model::entry::RowOp;
    use flotilla_topology::ids::ClusterId;
    use flotilla_topology::slot::Slot;
    use tokio::sync::oneshot;

    #[test]
    fn a_reply_is_recorded_in_the_entry_of_its_write_and_only_there() {
        let address = ReplyAddress { cluster: ClusterId(2), slot: Slot(3), id: 4 };
        let exec =
            |line| Work::Exec { commands: vec![command(line)], answer: oneshot::channel().0 };
        let ask = Ask::Transact(multi(Vec::new(), &["INCR n", "INCR n"]));
        let both = Reply::Array(vec![Reply::Int(2), Reply::Int(3)]);
        let mut solo = Solo::new(true);
        for (work, expected) in [
            (exec("INCR n"), Some(Reply::Int(1))),
            (Work::Ask { ask, answer: oneshot::channel().0 }, Some(both)),
            (exec("LPOP empty"), None),
        ] {
            solo.leader.evaluate_recorded(&solo.rows, solo.clock(), work, address).unwrap();
            solo.line("INCR other");
            let mut ops = solo.log.last().unwrap().ops.clone();
            ops.retain(|op| matches!(op, RowOp::Message(_)));
            assert_eq!(ops, Vec::from_iter(expected.map(|it| RowOp::Message(address.record(&it)))));
        }
        assert_eq!(solo.log.len(), 3);
    }
}

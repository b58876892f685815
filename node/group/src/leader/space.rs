//! What a leader needs to know of full disks. `admission` has the table of what it refuses.
//!
//! Routers refuse most such writes. The leader decides too, because a router may know less, and
//! because the writes of other clusters pass no router.
//!
//! Those go on to half of the reserve. When two regions fill up together, each thus takes the
//! other's last writes, and then the deletes and watermarks that come after them. A full sync goes
//! on to a quarter: it brings a region the deletes without the backlog that did not fit.

use super::Leader;
use crate::messages::sync::RemoteBatch;
use flotilla_base::codec::Decoder;
use flotilla_eval::admission::{admit_explained, no_space};
use flotilla_model::Effect;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::policy::{DiskLevel, DiskRoom, Policy};

/// Messages and home statements are no effects, and store next to nothing.
pub(super) fn batch_adds_data(batch: &RemoteBatch) -> bool {
    let decoded = batch.effects.iter().map(|it| Effect::from_wire(&mut Decoder::shared(&it.body)));
    decoded.flatten().any(|effect| effect.adds_data())
}

impl Leader {
    /// Checks a command of a script against the policy. As for a plain write, only the voters'
    /// disks can refuse it.
    pub(super) fn admit_call(&self, command: &Command) -> Result<(), Reply> {
        let space_error = || self.space_error.clone();
        let Policy { own_disk, voters_disk, .. } = self.policy;
        if own_disk < DiskLevel::BelowReserve || voters_disk >= DiskLevel::BelowReserve {
            return admit_explained(&self.policy, command, space_error);
        }
        let mut policy = self.policy;
        policy.disk = DiskRoom::Enough;
        admit_explained(&policy, command, space_error)
    }

    /// The refusal of a write while the policy lacks space.
    pub(super) fn no_space(&self) -> Reply {
        no_space(&self.policy, self.space_error.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leader::Work;
    use crate::messages::exec::Outcome;
    use crate::messages::sync::Answer;
    use crate::testing::{Solo, command, remote_batch};
    use DiskLevel::{AboveReserve, BelowHalf, BelowReserve};
    use flotilla_topology::refusal;
    use tokio::sync::oneshot;

    #[test]
    fn a_leader_refuses_growth_for_its_voters_and_leaves_it_to_a_successor_for_itself() {
        let mut solo = Solo::new(false);
        solo.leader.policy.set_disks(BelowReserve, AboveReserve);
        assert_eq!(solo.line("MSET k v other v"), "+OK");

        solo.leader.policy.set_disks(AboveReserve, BelowReserve);
        solo.leader.space_error = Some("ERR n2 is full".to_owned());
        assert_eq!(solo.line("SET k new"), "-ERR n2 is full");
        assert_eq!(solo.transact(vec![], &["DEL k", "SET j v"]), "-ERR n2 is full");
        assert_eq!(solo.line("DEL other"), ":1");

        solo.leader.policy.set_disks(BelowHalf, AboveReserve);
        let (answer, mut outcomes) = oneshot::channel();
        solo.submit(Work::Exec { commands: vec![command("SET k new")], answer });
        solo.land();
        assert!(matches!(outcomes.try_recv().unwrap()[..], [Outcome::NotApplied { .. }]));
        assert_eq!(solo.line("GET k"), "$1 v");
    }

    #[test]
    fn below_half_of_the_reserve_only_removals_of_other_clusters_are_merged() {
        let (mut source, mut target) = (Solo::new(true), Solo::new(true));
        let mut shipped = |line| {
            source.line(line);
            source.shipped(source.log.last().unwrap())
        };
        target.leader.policy.set_disks(AboveReserve, BelowReserve);
        target.merge(0, &shipped("SET k v"));
        target.merge(1, &shipped("HSET h f v g v"));
        target.leader.policy.set_disks(AboveReserve, BelowHalf);
        target.merge(2, &shipped("HDEL h f"));
        target.merge(3, &shipped("DEL k h"));
        for line in ["SET k v", "SADD s m", "INCR n", "RPUSH l v", "SETBIT b 900000 1"] {
            let (answer, mut answered) = oneshot::channel();
            target.submit(Work::Remote { batch: remote_batch(4, &shipped(line)), answer });
            let refused = Answer::Refused { reason: refusal::disk_full() };
            assert_eq!(answered.try_recv().unwrap(), refused, "{line}");
        }
        assert_eq!(target.line("EXISTS k h s n l b"), ":0");
    }
}

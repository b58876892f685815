//! The policy under which a leader evaluates.
//!
//! The node that admitted a command may have a newer map than the leader's node. Such work is left
//! not applied, and so is retried: executing it would put level-2 data into a version-1 entry.
//!
//! A leader that is still at level 1 also refuses level-2 effects from other clusters.

use super::{Leader, LeaderClock, Work};
use crate::messages::backup::Progress;
use crate::messages::split::SplitRecord;
use crate::messages::transaction::Ask;
use crate::proposer::JobId;
use flotilla_eval::admission::has_level_for;
use flotilla_eval::{Txn, notify};
use flotilla_model::view::{Rows, View};
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::features::Feature;
use flotilla_topology::policy::{KeyspaceEvents, Policy};
use std::io;

impl Leader {
    /// Evaluates under `policy` from now on. The group's own settings stay.
    pub fn set_policy(&mut self, mut policy: Policy) {
        policy.events = self.policy.events;
        policy.has_home = self.policy.has_home;
        if policy.events.flags != 0 || policy.has_home {
            // The setting cannot have been stored at a lower level.
            policy.level = policy.level.max(Feature::Homes.level());
        }
        self.policy = policy;
        self.run.policy = policy;
        self.run.overlay.waited.set_routing(policy.options.routing);
    }

    /// Caches the group's settings. Call it before a new leader evaluates anything.
    pub fn load_settings(&mut self, rows: &dyn Rows) -> io::Result<()> {
        self.policy.events = notify::read_setting(&View::new(rows, &mut self.run.overlay))?;
        let progress = Progress::read(&View::new(rows, &mut self.run.overlay))?;
        self.restore_lock = progress.is_some_and(|progress| progress.loading);
        self.split.record = SplitRecord::read(&View::new(rows, &mut self.run.overlay))?;
        self.set_policy(self.policy);
        Ok(())
    }

    /// Changes the setting for keyspace notifications, if a value is given, and replies with its
    /// flags.
    pub(super) fn configure_events(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        setting: Option<KeyspaceEvents>,
        job: JobId,
    ) -> io::Result<()> {
        let at = self.next_context(rows, clock, setting.is_some())?;
        let mut txn = Txn::new(View::new(rows, &mut self.run.overlay), at);
        if let Some(setting) = setting {
            notify::write_setting(&mut txn, setting)?;
        }
        let stamp = txn.wrote().then_some(at.stamp);
        self.load_settings(rows)?;
        self.run.record(job, 0, Reply::Int(self.policy.events.flags.into()));
        self.run.add(job, 0, stamp, false);
        Ok(())
    }

    /// Whether the format levels that this leader knows of allow the work.
    pub fn has_level_for(&self, work: &Work) -> bool {
        let policy = &self.policy;
        if policy.allows(Feature::ShippedCommands) {
            return true;
        }
        let allowed = |command: &Command| has_level_for(policy, command);
        match work {
            Work::Exec { commands, .. } => commands.iter().all(allowed),
            Work::Ask { ask: Ask::Transact(all), .. } => all.commands().all(allowed),
            Work::Ask { ask, .. } => {
                matches!(ask, Ask::Watch(_)) || policy.allows(Feature::CommandsOf020)
            }
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Solo, command};
    use flotilla_model::entry::Entry;
    use flotilla_topology::policy::FormatLevel;
    use tokio::sync::oneshot;

    fn at(level: FormatLevel, shipped_level: FormatLevel) -> Policy {
        let mut policy = Policy::UNRESTRICTED;
        (policy.level, policy.shipped_level) = (level, shipped_level);
        policy
    }

    #[test]
    fn a_leader_with_an_older_map_takes_no_work_of_a_later_level() {
        let (one, two) = (FormatLevel::ONE, FormatLevel::TWO);
        let mut solo = Solo::new(true);
        let mut takes = |policy, line: &str| {
            solo.leader.set_policy(policy);
            let commands = vec![command("SET k v"), command(line)];
            let plain = Work::Exec { commands, answer: oneshot::channel().0 };
            let ask = Ask::Transact(crate::testing::multi(Vec::new(), &[line]));
            let takes = solo.leader.has_level_for(&plain);
            let queued = Work::Ask { ask, answer: oneshot::channel().0 };
            assert_eq!(solo.leader.has_level_for(&queued), takes, "{line}");
            takes
        };
        for (policy, expected) in [
            (at(one, one), [true, false, false]),
            (at(two, one), [true, true, false]),
            (at(two, two), [true, true, true]),
        ] {
            let lines = ["INCR n", "PUBLISH news hi", "XADD s * f v"];
            assert_eq!(lines.map(|line| takes(policy, line)), expected);
        }
    }

    #[test]
    fn a_level_1_leader_refuses_streams_and_field_expiry_from_other_clusters() {
        let (mut sender, mut receiver) = (Solo::new(true), Solo::new(true));
        receiver.leader.set_policy(at(FormatLevel::ONE, FormatLevel::ONE));
        for (line, accepted) in
            [("HSET h f v", true), ("HEXPIRE h 9 FIELDS 1 f", false), ("XADD s * f v", false)]
        {
            sender.line(line);
            let effects = sender.shipped(sender.log.last().unwrap());
            let bodies: Vec<_> =
                effects.iter().map(flotilla_model::full_state::encode_effect).collect();
            let Leader { context, run, .. } = &receiver.leader;
            let decoded = crate::sync::batch::decode_effects(context, run, bodies.iter());
            assert_eq!(decoded.is_ok(), accepted, "{line}: {decoded:?}");
        }
    }

    #[test]
    fn every_entry_has_the_version_of_the_clusters_level() {
        for level in (1..=FormatLevel::CURRENT.0).map(FormatLevel) {
            let mut solo = Solo::new(true);
            solo.leader.set_policy(at(level, FormatLevel::ONE));
            let commands = vec![command("SET k v")];
            solo.submit(Work::Exec { commands, answer: oneshot::channel().0 });
            solo.leader.close();
            solo.submit(Work::Tick { at_ms: 2_000, answer: oneshot::channel().0 });
            solo.leader.close();
            let proposals = solo.leader.take_proposals();
            let levels: Vec<_> = proposals.iter().map(|it| Entry::level_of(&it.bytes)).collect();
            assert_eq!(levels, [level, level]);
        }
    }
}

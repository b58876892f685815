//! The policy under which a leader evaluates.
//!
//! The node that admitted a command may have a newer map than the leader's node. Such work is left
//! not applied, and so is retried: executing it would put level-2 data into a version-1 entry.

use super::{Leader, Work};
use crate::messages::transaction::Ask;
use flotilla_eval::admission::has_level_for;
use flotilla_protocol::command::Command;
use flotilla_topology::policy::{FormatLevel, Policy};

impl Leader {
    /// Evaluates under `policy` from now on. The group's own settings stay.
    pub fn set_policy(&mut self, mut policy: Policy) {
        policy.events = self.policy.events;
        self.policy = policy;
        self.run.policy = policy;
    }

    /// Whether the format levels that this leader knows of allow the work.
    pub fn has_level_for(&self, work: &Work) -> bool {
        let policy = &self.policy;
        if policy.shipped_level >= FormatLevel::CURRENT {
            return true;
        }
        let allowed = |command: &Command| has_level_for(policy, command);
        match work {
            Work::Exec { commands, .. } => commands.iter().all(allowed),
            Work::Ask { ask: Ask::Transact(all), .. } => all.commands().all(allowed),
            Work::Ask { ask, .. } => {
                matches!(ask, Ask::Watch(_)) || policy.level >= FormatLevel::TWO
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
    use tokio::sync::oneshot;

    fn at(level: FormatLevel, shipped_level: FormatLevel) -> Policy {
        let mut policy = Policy::UNRESTRICTED;
        (policy.level, policy.shipped_level) = (level, shipped_level);
        policy
    }

    #[test]
    fn every_entry_has_the_version_of_the_clusters_level() {
        for level in [FormatLevel::ONE, FormatLevel::TWO] {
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

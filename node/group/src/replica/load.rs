//! Counts the commands that a replica serves, by which PD balances leaders.

use crate::leader::Work;
use crate::replica::Group;
use std::sync::atomic::Ordering;

impl Group {
    /// Reads, writes and merged writes of other clusters since this replica started. A transaction
    /// or script counts once.
    pub fn commands_served(&self) -> u64 {
        self.served.load(Ordering::Relaxed)
    }

    pub(super) fn count_served(&self, commands: usize) {
        self.served.fetch_add(commands as u64, Ordering::Relaxed);
    }

    pub(super) fn count_work(&self, work: &Work) {
        match work {
            Work::Exec { commands, .. } => self.count_served(commands.len()),
            Work::Remote { batch, .. } => self.count_served(batch.effects.len()),
            Work::Ask { .. } => self.count_served(1),
            _ => {}
        }
    }
}

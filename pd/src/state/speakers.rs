//! Tracks which process is registered under each member name. A name must belong to one process:
//! two copies of a data directory would vote twice, and two syncers with the same name would take
//! each other's groups.
//!
//! Every process sends its own random process id with each request. The last one to register owns
//! the name. Any other process that uses the name is told to register again, and that registration
//! is refused while the owner is alive. None of this is persisted: after PD starts, the first
//! process it hears from owns the name until another registers, and the member's advertised address
//! decides between the two.
//!
//! A node whose name was taken while it was unreachable exits, and a syncer waits until the name is
//! free. A stopping node deregisters, and a node that starts elsewhere waits 5 s for its
//! predecessor.

use super::{Done, Refusal, State, refuse};
use flotilla_topology::api::PdRequest;

/// The process registered under a member's name.
#[derive(Debug, Clone, Default)]
pub(super) struct Speaker {
    /// Its process id; 0 if its release sends none. `None` until this PD has heard from it.
    now: Option<u64>,
    /// The previous owner of the name.
    former: Option<u64>,
}

impl Speaker {
    /// Whether this process owns the name. The first process to be heard from becomes the owner.
    fn is(&mut self, process: u64) -> bool {
        *self.now.get_or_insert(process) == process
    }

    /// Whether another process took the name from this one.
    pub fn was(&self, process: u64) -> bool {
        process != 0 && self.former == Some(process)
    }

    /// Makes this process the owner of the name.
    pub fn registers(&mut self, process: u64) {
        if self.now != Some(process) {
            self.former = self.now.replace(process);
        }
    }
}

impl State {
    /// Refuses a member's request if another process owns the member's name.
    pub(super) fn check_speaker(
        &mut self,
        process: u64,
        request: &PdRequest,
    ) -> Result<(), Refusal> {
        let (name, speaker) = match request {
            PdRequest::NodeHeartbeat { name, .. } | PdRequest::NodeLeaves { name } => {
                (name, self.live.nodes.get_mut(name).map(|node| &mut node.speaker))
            }
            PdRequest::NodeStorage { name, .. } => {
                (name, self.live.nodes.get_mut(name).map(|node| &mut node.speaker))
            }
            PdRequest::SyncerHeartbeat { name, .. }
            | PdRequest::LearnerReady { name, .. }
            | PdRequest::RenewTenure { name, .. } => {
                (name, self.live.syncers.get_mut(name).map(|syncer| &mut syncer.speaker))
            }
            _ => return Ok(()),
        };
        if speaker.is_some_and(|speaker| !speaker.is(process)) {
            refuse!("another process has registered as `{name}`: register again");
        }
        Ok(())
    }
}

/// The response when a node's name is taken. Releases that send no process id cannot decode
/// `Taken`, so they get a plain refusal.
pub(super) fn taken(process: u64, may_pass: bool, reason: String) -> Result<Done, Refusal> {
    match process {
        0 => Err(Refusal(reason)),
        _ => Ok(Done::Taken { reason, may_pass }),
    }
}

//! Refuses reads on the replica port that could miss the writes of a new home.
//!
//! The port is separate because Predis and redis-client refuse a replica whose `ROLE` is `master`.
//!
//! In an automatic home, that port answers reads with `-TRYAGAIN` while its node lacks the lease.
//! After the home has left, it does so for at least 5 s, and until the link from the new home is
//! up. A manual home has no lease, so its reads are stale until it hears of a failover.

use crate::server::local;
use crate::server::session::Session;
use flotilla_protocol::command::{Command, Family, Flags, Id};
use flotilla_protocol::resp::Reply;

/// Writes are left to the group's gate. `EXEC` counts, since its reads were queued earlier.
fn may_read_keys(command: &Command) -> bool {
    let spec = command.spec;
    !(local::answers(command)
        || (spec.flags.has(Flags::WRITE) && spec.id != Id::Txn)
        || spec.family == Family::PubSub
        || matches!(spec.id, Id::Multi | Id::Discard | Id::Unwatch))
}

impl Session {
    /// Checks a command on the replica port. The error is its reply.
    pub(super) fn check_replica_read(&self, command: &Command) -> Result<(), Reply> {
        let backend = &self.shared.backend;
        let is_served = |namespace| backend.serves_replica_reads(namespace);
        if !may_read_keys(command) || backend.namespace(&self.namespace).is_none_or(is_served) {
            return Ok(());
        }
        Err(Reply::error(
            "TRYAGAIN not read: this region does not hold the lease of the home, so another may \
             have later writes: ask a Sentinel again",
        ))
    }
}

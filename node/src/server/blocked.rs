//! A blocked client: what unblocks it, and its blocked status as other clients see it.
//!
//! Invariants: a wait is ended exactly once, by its connection or by CLIENT UNBLOCK, whichever
//! comes first. The client counts as blocked from the first poll of [`BlockedClient::ended`] until
//! that value is dropped, so a backend can register the wait before other clients see it.

use super::clients::ClientRecord;
use super::listener::Shared;
use flotilla_protocol::resp::Reply;
use std::sync::Arc;
use tokio::sync::oneshot;

/// Why a client was unblocked although no key became ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    /// The connection is closing, so no element may be popped for it.
    Gone,
    /// CLIENT UNBLOCK with TIMEOUT.
    TimedOut,
    /// CLIENT UNBLOCK with ERROR.
    Unblocked,
}

impl Ended {
    /// The reply to the blocked command; `None` if the client is gone.
    pub fn reply(self) -> Option<Reply> {
        match self {
            Ended::Gone => None,
            Ended::TimedOut => Some(Reply::NullArray),
            Ended::Unblocked => Some(Reply::error("UNBLOCKED client unblocked via CLIENT UNBLOCK")),
        }
    }
}

/// Marks a client as blocked until it is dropped, and reports when the wait is interrupted.
pub struct BlockedClient {
    shared: Arc<Shared>,
    record: Arc<ClientRecord>,
    interrupted: oneshot::Receiver<Ended>,
    ended: Option<Ended>,
    is_counted: bool,
}

impl BlockedClient {
    pub(super) fn begin(shared: Arc<Shared>, record: Arc<ClientRecord>) -> BlockedClient {
        let interrupted = record.begin_wait();
        BlockedClient { shared, record, interrupted, ended: None, is_counted: false }
    }

    /// Completes when the wait is interrupted. Cancel-safe, and may be called repeatedly.
    pub async fn ended(&mut self) -> Ended {
        if !std::mem::replace(&mut self.is_counted, true) {
            self.shared.stats.waits(true);
        }
        match self.ended {
            Some(ended) => ended,
            None => {
                let ended = (&mut self.interrupted).await.unwrap_or(Ended::Gone);
                *self.ended.insert(ended)
            }
        }
    }
}

impl Drop for BlockedClient {
    fn drop(&mut self) {
        self.record.leave_wait();
        if self.is_counted {
            self.shared.stats.waits(false);
        }
    }
}

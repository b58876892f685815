//! Whether a client still waits for its reply, for a command that has to wait for a large one.
//!
//! A connection does not read its socket while it executes commands. It does so only once the
//! backend [asks](Presence::ask), which must happen in the connection's own task. After
//! such a command it also gives a [receipt](Presence::receipt) for the reply.

use bytes::Bytes;
use flotilla_group::messages::claim::CLIENT_TIMEOUT_MIN;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// The client of the commands that are being executed.
#[derive(Debug, Clone)]
pub(crate) struct Sender {
    pub(crate) user: Bytes,
    /// A random number that identifies the connection.
    pub(crate) connection: u64,
    pub(crate) sent: Instant,
    /// When the connection was last seen open.
    pub(crate) seen: Instant,
    pub(crate) is_gone: bool,
}

/// Shared by a connection and the backend.
#[derive(Debug, Default)]
pub(crate) struct Presence {
    is_asked: AtomicBool,
    sender: Mutex<Option<Sender>>,
    /// At most one for each command of a batch.
    receipts: Mutex<Vec<oneshot::Sender<Instant>>>,
    owes_receipts: AtomicBool,
}

impl Presence {
    /// Has the connection watch its socket, from when the caller yields until its commands end.
    pub(crate) fn ask(&self) {
        self.is_asked.store(true, Ordering::Relaxed);
    }

    /// The client as of now. `None` if no connection watches it.
    pub(crate) fn sender(&self) -> Option<Sender> {
        let mut sender = self.sender.lock();
        if let Some(sender) = sender.as_mut().filter(|sender| !sender.is_gone) {
            sender.seen = Instant::now();
        }
        sender.clone()
    }

    /// Gives the client's further commands another connection number, because it got an unknown
    /// outcome and may resend on this connection.
    pub(crate) fn renumber(&self) {
        if let Some(sender) = self.sender.lock().as_mut().filter(|sender| !sender.is_gone) {
            sender.connection = rand::random();
        }
    }

    /// Yields when the client gave up, if it has missed the reply that the backend returns next.
    /// It fails if the client may have got that reply.
    pub(crate) fn receipt(&self) -> oneshot::Receiver<Instant> {
        let (missed, receipt) = oneshot::channel();
        self.receipts.lock().push(missed);
        self.owes_receipts.store(true, Ordering::Relaxed);
        receipt
    }

    #[inline]
    pub(super) fn owes_receipts(&self) -> bool {
        self.owes_receipts.load(Ordering::Relaxed)
    }

    /// When the client closed, if that was noticed while its commands ran.
    pub(super) fn closed(&self) -> Option<Instant> {
        self.sender.lock().as_ref().filter(|sender| sender.is_gone).map(|sender| sender.seen)
    }

    /// Gives the receipts for all replies so far.
    pub(super) fn give_receipts(&self, has_missed: bool) {
        self.owes_receipts.store(false, Ordering::Relaxed);
        let receipts = std::mem::take(&mut *self.receipts.lock());
        if has_missed {
            let closed = self.closed().unwrap_or_else(Instant::now);
            for receipt in receipts {
                let _ = receipt.send(closed); // the leader may have kept no reply
            }
        }
    }

    /// Whether the backend has asked since the last call of [`Presence::unwatch`].
    #[inline]
    pub(super) fn is_asked(&self) -> bool {
        self.is_asked.load(Ordering::Relaxed)
    }

    /// Notes that the socket is watched, for commands that this user sent at `sent`.
    pub(super) fn watch(&self, user: &str, sent: Instant) {
        let user = Bytes::copy_from_slice(user.as_bytes());
        let mut sender = self.sender.lock();
        *sender = Some(match sender.take() {
            Some(known) if known.is_gone => Sender { user, ..known },
            Some(known) => Sender { user, sent, seen: known.seen.max(sent), ..known },
            None => Sender { user, connection: rand::random(), sent, seen: sent, is_gone: false },
        });
    }

    /// Notes a close that was noticed after the socket had been watched for `watched`. The backend
    /// may not have looked for a while, so some of that time counts as waited.
    pub(super) fn note_close(&self, watched: Duration) {
        let mut has_timed_out = false;
        if let Some(sender) = self.sender.lock().as_mut().filter(|sender| !sender.is_gone) {
            sender.seen += sender.seen.elapsed().min(watched).min(CLIENT_TIMEOUT_MIN);
            sender.is_gone = true;
            has_timed_out = sender.seen >= sender.sent + CLIENT_TIMEOUT_MIN;
        }
        if has_timed_out {
            self.give_receipts(true);
        }
    }

    pub(super) fn unwatch(&self) {
        self.is_asked.store(false, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot::error::TryRecvError;

    #[test]
    fn a_timeout_later_in_a_pipeline_misses_the_earlier_replies() {
        let presence = Presence::default();
        presence.watch("u", Instant::now() - CLIENT_TIMEOUT_MIN);
        let mut receipt = presence.receipt();
        let before = presence.sender().unwrap().seen;
        assert_eq!(receipt.try_recv(), Err(TryRecvError::Empty));
        presence.note_close(Duration::ZERO);
        assert_eq!(receipt.try_recv(), Ok(before));
    }

    #[test]
    fn a_client_that_closes_at_once_may_still_get_its_reply() {
        let presence = Presence::default();
        presence.watch("u", Instant::now());
        let mut receipt = presence.receipt();
        presence.note_close(Duration::ZERO);
        assert!(presence.owes_receipts());
        presence.give_receipts(false);
        assert_eq!(receipt.try_recv(), Err(TryRecvError::Closed));
    }
}

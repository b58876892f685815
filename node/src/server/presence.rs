//! Whether a client still waits for its reply, for a command that has to wait for a large one.
//!
//! A connection does not read its socket while it executes commands. It does so only once the
//! backend [asks](Presence::ask), which must happen in the connection's own task.

use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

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
    /// It is gone, and no request of its connection follows the one that is being executed.
    pub(crate) is_last: bool,
}

/// Shared by a connection and the backend.
#[derive(Debug, Default)]
pub(crate) struct Presence {
    is_asked: AtomicBool,
    sender: Mutex<Option<Sender>>,
    changes: Notify,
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

    /// Completes once the client has closed or was renumbered, counted from this call.
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.changes.notified()
    }

    /// Gives the client's further commands another connection number, because it got an unknown
    /// outcome and may resend on this connection.
    pub(crate) fn renumber(&self) {
        if let Some(sender) = self.sender.lock().as_mut().filter(|sender| !sender.is_gone) {
            sender.connection = rand::random();
        }
        self.changes.notify_waiters();
    }

    /// Whether the client has closed, as noticed while its commands ran.
    pub(crate) fn has_closed(&self) -> bool {
        self.sender.lock().as_ref().is_some_and(|sender| sender.is_gone)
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
            Some(known) if known.is_gone => Sender { user, is_last: false, ..known },
            Some(known) => Sender { user, sent, seen: known.seen.max(sent), ..known },
            None => {
                let connection = rand::random();
                Sender { user, connection, sent, seen: sent, is_gone: false, is_last: false }
            }
        });
    }

    /// Notes a close that was noticed after the socket had been watched for `watched`. One that was
    /// there from the start dates from the last time at which the client was seen.
    pub(super) fn note_close(&self, watched: Duration, is_last: bool) {
        if let Some(sender) = self.sender.lock().as_mut() {
            if !sender.is_gone {
                sender.seen += sender.seen.elapsed().min(watched);
            }
            (sender.is_gone, sender.is_last) = (true, is_last);
        }
        self.changes.notify_waiters();
    }

    pub(super) fn unwatch(&self) {
        self.is_asked.store(false, Ordering::Relaxed);
    }
}

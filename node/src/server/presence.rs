//! Whether a client still waits for its reply, for a command that has to wait for a large one.
//!
//! A connection does not read its socket while it executes commands. It does so only once the
//! backend [asks](Presence::ask), which must happen in the connection's own task.

use bytes::Bytes;
use flotilla_group::messages::claim::CLIENT_TIMEOUT_MIN;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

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
        if let Some(sender) = self.sender.lock().as_mut().filter(|sender| !sender.is_gone) {
            sender.seen += sender.seen.elapsed().min(watched).min(CLIENT_TIMEOUT_MIN);
            sender.is_gone = true;
        }
    }

    pub(super) fn unwatch(&self) {
        self.is_asked.store(false, Ordering::Relaxed);
    }
}

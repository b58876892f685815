//! Puts the replies of a batch in the order of its requests, limits their memory, and writes them.

use super::Batch;
use crate::server::batch_limits::BatchLimits;
use crate::server::memory::FREE_BYTES;
use crate::server::session::Silence;
use bytes::BytesMut;
use flotilla_protocol::command::{Command, Id, Spec};
use flotilla_protocol::resp::{COMMAND_REPLY_BYTES_MAX, Protocol, Reply};
use std::time::Instant;
use tokio::io::{AsyncRead, AsyncWrite};

/// A reply, and how it is to be written.
pub(in crate::server) struct Answer {
    /// `None` if CLIENT REPLY suppresses it.
    pub(in crate::server) reply: Option<Reply>,
    pub(in crate::server) protocol: Protocol,
}

impl Answer {
    #[inline]
    pub(in crate::server) fn encode(self, output: &mut BytesMut) {
        if let Some(reply) = self.reply {
            reply.encode(self.protocol, output);
        }
    }
}

/// One request of the batch.
pub(super) enum Slot {
    /// The reply is known, or suppressed.
    Done(Answer),
    /// Takes the next reply of the sub-batch.
    Pending { spec: &'static Spec, silent: bool },
}

impl<S: AsyncRead + AsyncWrite + Unpin> Batch<'_, S> {
    /// Whether CLIENT REPLY suppresses the reply to a command that does not itself change the mode.
    pub(super) fn silent(&mut self) -> bool {
        let silence = self.session.silence;
        if silence == Silence::Next {
            self.session.silence = Silence::Off;
        }
        silence != Silence::Off
    }

    pub(super) fn answer(&mut self, reply: Reply) {
        let silent = self.silent();
        self.done(reply, silent)
    }

    pub(super) fn done(&mut self, reply: Reply, silent: bool) {
        let protocol = self.session.protocol;
        self.note_loading(&reply);
        self.reply_bytes += reply.size();
        self.slots.push(Slot::Done(Answer { reply: (!silent).then_some(reply), protocol }));
    }

    /// Applies the limits to a reply that is not part of a sub-batch.
    pub(super) fn admit(&self, reply: Reply, writes: bool) -> Reply {
        match reply.size() {
            ..=FREE_BYTES => reply,
            bytes => self.oversized(bytes, writes).unwrap_or_else(|| {
                BatchLimits::of_memory(self.socket.replies.clone()).admit(reply, writes)
            }),
        }
    }

    /// The error in place of a whole reply of this size, if it is too large. The reply to a write
    /// is always delivered, since the write has been applied.
    fn oversized(&self, bytes: usize, writes: bool) -> Option<Reply> {
        if writes {
            None
        } else if bytes > COMMAND_REPLY_BYTES_MAX {
            Some(Reply::too_large())
        } else if bytes - size_of::<Reply>() > self.session.shared.config.output_bytes_max {
            Some(Reply::error(
                "ERR the reply is larger than limits.output_bytes_max: ask for fewer keys or \
                 fields at once",
            ))
        } else {
            None
        }
    }

    /// Fills slots with `replies` and moves them to `answers`, up to the last one filled, or all
    /// slots if this is the `last` part of the sub-batch. Returns the size of `replies`.
    pub(super) fn put_in_order(
        &mut self,
        slots: &mut std::vec::IntoIter<Slot>,
        replies: Vec<Reply>,
        executed: &[Command],
        last: bool,
    ) -> usize {
        let (protocol, took) = (self.session.protocol, self.started.elapsed());
        self.timed_until(executed, took);
        let (mut replies, mut executed, mut bytes) = (replies.into_iter(), executed.iter(), 0);
        while last || replies.len() > 0 {
            let answer = match slots.next() {
                None => break,
                Some(Slot::Done(answer)) => answer,
                Some(Slot::Pending { spec, silent }) => {
                    let mut reply = replies.next().expect("as many replies as commands");
                    let mut size = reply.size();
                    let writes = spec.is_write() || spec.id == Id::Exec;
                    if let Some(error) = self.oversized(size, writes) {
                        (size, reply) = (error.size(), error);
                    }
                    self.session.shared.stats.answered(spec, &reply, took);
                    self.session.note_reply(&reply);
                    bytes += size;
                    let command = executed.next();
                    command.inspect(|command| self.audit(command, &reply));
                    self.provisional.note_reply(self.answers.len(), command);
                    Answer { reply: (!silent).then_some(reply), protocol }
                }
            };
            self.answers.push(answer);
        }
        self.provisional.end_part();
        self.reply_bytes += bytes;
        bytes
    }

    /// Writes the replies so far. A failure sets `self.end`.
    pub(super) async fn write_answered(&mut self) {
        if self.end.is_some() {
            return;
        }
        self.await_releases().await;
        self.hold();
        let answers = std::mem::take(&mut self.answers);
        let has_answers = !answers.is_empty();
        self.end = self.socket.write(answers, 0).await.err();
        self.reply_bytes = 0;
        self.hold();
        if has_answers {
            self.unanswered_since = Instant::now();
        }
    }

    /// Charges the replies so far. False if they must be written before more are gathered.
    pub(super) fn may_gather(&mut self, bytes_max: usize) -> bool {
        if self.reply_bytes <= FREE_BYTES {
            self.socket.replies.release();
            return true;
        }
        self.hold() && self.reply_bytes <= bytes_max
    }

    /// Charges the batch's memory. False if the budget is exceeded.
    pub(super) fn hold(&mut self) -> bool {
        self.socket
            .keep(self.session.transaction.bytes() + self.socket.batch_bytes + self.reply_bytes)
    }
}

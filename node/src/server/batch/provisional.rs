//! The replies of a batch whose writes are applied, but still wait for a peer cluster.
//!
//! Invariant: an answer leaves the batch only through `await_releases` or `hold_answers`.
//!
//! Each part of a pipeline starts when the one before it is committed in the home, and each reply
//! is sent once it is confirmed. So does the next batch of a connection that
//! [overlaps](crate::server::session::Session::overlaps). These wait for the peer first:
//! * a transaction after a plain write or a script for another group;
//! * a command that may wake a client, after a plain write to another group that wakes none;
//! * in a later batch, anything but a transaction, `PING` or a command on keys;
//! * whatever follows a transaction with `SELECT`, a blocking or large command, or one on all groups;
//! * every command of a connection that has subscriptions or `CLIENT TRACKING`;
//! * whatever follows a command at another node below format level 6, or a transaction below 4.
//!
//! `SLOWLOG` and the latency statistics leave out the wait of a provisional reply.

use super::{Answer, Batch};
use crate::server::releases::{Awaited, GroupKeys, Precedes, Releases, unconfirmed_write};
use crate::server::stats::Stats;
use crate::server::{failures, unknown_outcome};
use bytes::Bytes;
use flotilla_group::replica::provisional::Release;
use flotilla_protocol::command::{Command, Id, Place, Spec};
use flotilla_protocol::resp::Reply;
use flotilla_topology::ids::NamespaceId;
use futures::FutureExt;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};

/// The provisional replies of a batch.
#[derive(Default)]
pub(super) struct ProvisionalReplies {
    /// Their positions among the batch's answers, in ascending order.
    replies: Vec<(usize, &'static Spec, Awaited)>,
    /// The releases of the part that was just executed. `None` stands for all of its commands.
    of_part: Vec<(Option<GroupKeys>, Awaited)>,
}

impl ProvisionalReplies {
    pub(super) fn is_empty(&self) -> bool {
        self.replies.is_empty()
    }

    /// Whether the part that was just executed has no provisional reply.
    pub(super) fn is_part_final(&self) -> bool {
        self.of_part.is_empty()
    }

    /// Notes the position of the reply to a command of the part that was just executed.
    #[inline]
    pub(super) fn note_reply(&mut self, position: usize, command: Option<&Command>) {
        for (keys, awaited) in &self.of_part {
            let command = command.expect("a part with releases returns its commands");
            if keys.is_none_or(|keys| keys.executes(command)) {
                self.replies.push((position, command.spec, awaited.clone()));
            }
        }
    }

    #[inline]
    pub(super) fn end_part(&mut self) {
        self.of_part.clear();
    }

    /// Waits for all releases, and replaces each reply that must not be sent.
    async fn settle(self, answers: &mut [Answer], stats: &Stats) {
        let mut replaced = None;
        for (position, spec, awaited) in self.replies {
            if !awaited.await && replaced.replace(position) != Some(position) {
                let error = unreleased(spec);
                stats.error(&error);
                answers[position].reply = answers[position].reply.take().and(Some(error));
            }
        }
    }
}

fn unreleased(spec: &Spec) -> Reply {
    if spec.is_write() {
        return unconfirmed_write();
    }
    failures::count();
    match spec.id {
        Id::Exec | Id::Txn => unknown_outcome(
            "UNKNOWN outcome: no confirmation arrived in time; this transaction may have been \
             applied: read before you retry it; with --wait-regions, \
             trust that read only if WAITDC 1 1000 then returns 1 or more",
        ),
        _ => Reply::error("TRYAGAIN not read: no other region confirmed the writes beside it"),
    }
}

/// Whether a command may start while earlier replies are held. It must write them as it waits.
pub(super) fn may_overlap(command: &Command) -> bool {
    command.spec.place == Place::Group
        || matches!(command.spec.id, Id::Multi | Id::Exec | Id::Discard | Id::Ping)
}

impl<S: AsyncRead + AsyncWrite + Unpin> Batch<'_, S> {
    /// Whether provisional replies would let something start earlier.
    #[inline]
    pub(super) fn wants_provisional(&self, is_followed: bool) -> bool {
        (is_followed || self.has_more || self.session.overlaps) && self.session.pushes.is_none()
    }

    /// Awaits the release of a transaction or a series, on which all replies of the part depend.
    pub(super) fn await_for_part(&mut self, release: Release) -> Awaited {
        let awaited = self.session.unreleased.start(release, self.deadline());
        self.provisional.of_part.push((None, awaited.clone()));
        awaited
    }

    /// Awaits the releases that the backend has collected for `commands`.
    pub(super) fn await_collected(&mut self, releases: Arc<Releases>, commands: &[Command]) {
        for (keys, release) in releases.take() {
            let awaited = self.session.unreleased.start(release, self.deadline());
            self.expect_writes(keys, &awaited, commands);
            self.provisional.of_part.push((Some(keys), awaited));
        }
    }

    /// Notes the plain writes among `commands`, for the later writes that must not overtake them.
    pub(super) fn expect_writes(&mut self, keys: GroupKeys, awaited: &Awaited, of: &[Command]) {
        let writes = || of.iter().filter(|it| it.spec.is_write() && keys.executes(it));
        if writes().next().is_some() {
            let precedes = match writes().all(|it| it.spec.may_wake()) {
                true => Precedes::Transactions,
                false => Precedes::TransactionsAndWakers,
            };
            self.session.unreleased.expect(keys, precedes, awaited.clone());
        }
    }

    /// Waits for the releases that must precede a transaction on `key`, or a waking command.
    pub(super) async fn await_expected(
        &mut self,
        namespace: NamespaceId,
        key: Option<&Bytes>,
        is_transaction: bool,
    ) {
        if let Some(awaited) = self.session.unreleased.take_before(namespace, key, is_transaction) {
            Box::pin(self.watching(awaited, false)).await;
        }
    }

    /// Makes every answer final: a provisional reply that is not released becomes an error.
    pub(super) async fn await_releases(&mut self) {
        if self.provisional.is_empty() {
            return;
        }
        self.hold();
        self.socket.await_held().await;
        let provisional = std::mem::take(&mut self.provisional);
        Box::pin(provisional.settle(&mut self.answers, &self.session.shared.stats)).await;
    }

    /// Leaves the answers to the socket, if they have to wait and the connection may go on meanwhile.
    pub(super) fn hold_answers(&mut self) -> bool {
        let session = &*self.session;
        let may_hold = (!self.provisional.is_empty() || self.socket.has_held())
            && session.overlaps
            && session.authenticated
            && session.pushes.is_none()
            && !session.closing
            && self.end.is_none()
            && self.socket.may_hold(self.reply_bytes);
        if may_hold {
            let (provisional, shared) =
                (std::mem::take(&mut self.provisional), session.shared.clone());
            let mut answers = std::mem::take(&mut self.answers);
            let released = async move {
                provisional.settle(&mut answers, &shared.stats).await;
                answers
            };
            self.socket.hold(std::mem::take(&mut self.reply_bytes), released.boxed());
        }
        may_hold
    }
}

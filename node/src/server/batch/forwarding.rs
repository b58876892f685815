//! The part of a batch that sends the writes of a forwarding port to their home.
//!
//! All commands of a sub-batch from its first write to its last are one request, so a pipeline
//! takes one round trip. The reads before and after them are local. A transaction joins the
//! sub-batch unless the connection has to act on its result.

use super::{Batch, Slot};
use crate::server::backend::SessionView;
use crate::server::batch_limits::{BatchLimits, Executed};
use crate::server::forwarding::{HomeReplies, HomeRequest, is_message, needs_home, watches_in};
use crate::server::socket::End;
use crate::server::transaction::{Closed, FOREIGN_GROUP};
use bytes::Bytes;
use flotilla_group::messages::forwarding::Step;
use flotilla_group::messages::transaction::{Transaction, Watch};
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;
use std::collections::VecDeque;
use tokio::io::{AsyncRead, AsyncWrite};

/// What the next request to the home needs besides the commands of the sub-batch.
#[derive(Default)]
pub(super) struct Outgoing {
    /// The transaction of each EXEC in the sub-batch.
    transactions: Vec<Closed>,
    /// See [`HomeRequest::deleter`].
    pub(super) deleter: Option<String>,
}

/// How many of the first commands are executed together, given the limit for local ones.
pub(super) fn part_size(sub_batch: &VecDeque<Command>, local_max: usize) -> usize {
    match sub_batch.iter().take(local_max).position(needs_home) {
        Some(0) => sub_batch.iter().rposition(needs_home).map_or(1, |last| last + 1),
        Some(first) => first,
        None => local_max,
    }
}

/// Whether a transaction is executed in the home. The router refuses one with a foreign watch.
pub(super) fn is_for_home(transaction: &Transaction) -> bool {
    match &transaction.watches[..] {
        [] => transaction.commands().any(needs_home),
        watches => watches.iter().all(|watch| watch.group != FOREIGN_GROUP),
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Batch<'_, S> {
    /// Executes a part of the sub-batch that begins with a write. Its messages are published last,
    /// when the writes before them can be read here.
    pub(super) async fn forward_commands(&mut self, commands: Vec<Command>) -> Executed {
        let mut transactions = std::mem::take(&mut self.outgoing.transactions);
        let view = match self.session.view() {
            Ok(view) => view,
            Err(reply) => {
                let replies = vec![reply; commands.len()];
                return Executed { replies, postponed: Vec::new(), commands };
            }
        };
        let (mut steps, mut messages, mut next) = (Vec::new(), Vec::new(), transactions.iter_mut());
        for command in &commands {
            if command.spec.id == Id::Exec {
                let transaction = next.next().and_then(|closed| closed.transaction(None));
                steps.push(Step::Transaction(Box::new(transaction.unwrap_or_default())));
            } else if is_message(command) {
                messages.push(command.clone());
            } else {
                steps.push(Step::Command(command.clone()));
            }
        }
        self.note_write();
        let mut from_home = self.forward(view, steps).await.replies.into_iter();
        let mut published = Vec::new().into_iter();
        if !messages.is_empty() {
            let backend = self.session.shared.backend.clone();
            published = backend.execute(view, messages).await.into_iter();
        }
        let mut transactions = transactions.into_iter();
        let reply_to = |command: &Command| {
            let reply = if is_message(command) { published.next() } else { from_home.next() };
            let closed = if command.spec.id == Id::Exec { transactions.next() } else { None };
            match (closed, reply.expect("each command has a reply")) {
                (Some(closed), Reply::Array(of_group)) => self.exec_reply(closed, of_group),
                (_, reply) => reply,
            }
        };
        let replies = commands.iter().map(reply_to).collect();
        Executed { replies, postponed: Vec::new(), commands }
    }

    fn exec_reply(&self, closed: Closed, of_group: Vec<Reply>) -> Reply {
        let (stats, took) = (&self.session.shared.stats, self.started.elapsed());
        let counted = closed.with_replies(of_group).into_iter().filter_map(|(command, reply)| {
            reply.inspect(|reply| stats.answered(command.spec, reply, took))
        });
        Reply::Array(counted.collect())
    }

    /// Whether the open transaction writes, and can share a request with its neighbours.
    pub(super) fn may_defer_exec(&self) -> bool {
        let (session, pending) = (&*self.session, &self.session.transaction);
        session.is_forwarding()
            && (self.has_more || !self.sub_batch.is_empty())
            && session.pushes.is_none()
            && !session.shared.monitors.any()
            && !pending.has_watches()
            && !pending.has_local(|_| true)
            && pending.queued().any(needs_home)
            && pending.queued().all(|command| command.spec.id != Id::FlushDb)
    }

    /// Adds the open transaction to the sub-batch.
    pub(super) async fn defer_exec(&mut self, exec: Command) {
        // Behind unread replies, the transaction could wait until its user has lost a right.
        if !self.sub_batch.first().is_none_or(needs_home) {
            self.flush().await;
        }
        let mut closed = match self.session.transaction.close() {
            Ok(closed) => closed,
            Err(reply) => {
                self.session.shared.stats.answered(exec.spec, &reply, self.started.elapsed());
                return self.answer(reply);
            }
        };
        self.prepare_scripts(&mut closed).await;
        self.outgoing.transactions.push(closed);
        let silent = self.silent();
        self.slots.push(Slot::Pending { spec: exec.spec, silent });
        self.sub_batch.push(exec);
    }

    /// Executes a transaction for which [`is_for_home`] holds.
    pub(super) async fn forward_transaction(
        &mut self,
        view: SessionView,
        transaction: Transaction,
    ) -> Reply {
        let steps = vec![Step::Transaction(Box::new(transaction))];
        self.forward(view, steps).await.replies.swap_remove(0)
    }

    /// Watches keys in the home. Local reads then see all that was written before.
    pub(super) async fn forward_watch(
        &mut self,
        view: SessionView,
        keys: Vec<Bytes>,
    ) -> Result<Vec<Watch>, Reply> {
        let mut done = self.forward(view, vec![Step::Watch(keys.clone())]).await;
        if !self.session.transaction.has_watches() {
            self.session.watched_home = done.home;
        }
        watches_in(done.replies.swap_remove(0), keys)
    }

    async fn forward(&mut self, session: SessionView, steps: Vec<Step>) -> HomeReplies {
        let memory = Some(self.socket.replies.clone());
        let mut limits = BatchLimits::of_writes(session.reply_bytes_max, memory);
        limits.presence = Some(self.session.presence.clone());
        let request = HomeRequest {
            session,
            is_blocking: matches!(&steps[..], [Step::Command(only)] if only.may_block()),
            steps,
            limits,
            deadline: self.deadline(),
            watched_home: self.session.watched_home,
            deleter: self.outgoing.deleter.take(),
            stop: Some(self.stop.clone()),
        };
        let executing = self.session.shared.forwarder().execute_at_home(request);
        let done = self.watching(executing, self.is_single).await;
        if self.session.presence.has_closed() && done.replies.iter().any(Reply::is_try_again) {
            self.end = Some(End::Closing); // the rest of the pipeline would follow a gap
        }
        done
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_group::testing::command;

    #[test]
    fn a_part_reaches_from_the_first_write_to_the_last() {
        let size = |lines: &[&str]| part_size(&lines.iter().map(|it| command(it)).collect(), 2);
        assert_eq!(size(&["GET a", "GET a", "GET a", "INCR a"]), 2);
        assert_eq!(size(&["GET a", "INCR a"]), 1);
        assert_eq!(size(&["INCR a", "GET a", "PUBLISH c m", "EXEC", "GET a"]), 4);
    }
}

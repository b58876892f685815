//! The part of a batch that sends the writes of a forwarding port to their home.
//!
//! All commands of a sub-batch from its first write to its last are one request, so a pipeline
//! takes one round trip. The reads before and after them are local. A transaction joins the
//! sub-batch unless the connection has to act on its result.
//!
//! Reads go to the home too while this cluster has no whole copy. So do those of a connection that
//! watches a key with an expiry, because the two clocks may disagree on whether a lock is held.

use super::deferred::transaction_of;
use super::{Batch, within_deadline};
use crate::server::backend::SessionView;
use crate::server::batch_limits::{BatchLimits, Executed};
use crate::server::forwarding::{
    HomeReplies, HomeRequest, Past, ReadSource, is_message, is_portable_read, needs_home,
    watches_in,
};
use crate::server::socket::End;
use crate::server::transaction::FOREIGN_GROUP;
use bytes::Bytes;
use flotilla_group::messages::forwarding::Step;
use flotilla_group::messages::transaction::{Transaction, Watch};
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;
use std::collections::VecDeque;
use tokio::io::{AsyncRead, AsyncWrite};

const LOADING: &[u8] = b"LOADING";
const CLOSES_AFTER_LOADING: &str =
    "TRYAGAIN not applied: this connection has been answered LOADING, and closes: reconnect";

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
    /// Executes a part of the sub-batch that begins with a write. The reads between writes that
    /// were refused are answered as any others.
    pub(super) async fn forward_writes(
        &mut self,
        view: SessionView,
        commands: Vec<Command>,
    ) -> Executed {
        self.note_write();
        let (mut executed, mut left) = self.forward_commands(view, commands, false).await;
        left.retain(|at| !needs_home(&executed.commands[*at]));
        if !left.is_empty() && self.end.is_none() {
            let reads = left.iter().map(|at| executed.commands[*at].clone()).collect();
            let answered = self.read_from_source(view, reads).await.replies;
            left.into_iter().zip(answered).for_each(|(at, reply)| executed.replies[at] = reply);
        }
        executed
    }

    /// Whether [`Batch::goes_home`] is known to say no.
    #[inline]
    pub(super) fn reads_locally(&self, view: SessionView) -> bool {
        !self.watches_an_expiry() && self.session.shared.forwarder().reads_locally(view.namespace)
    }

    fn watches_an_expiry(&self) -> bool {
        let pending = &self.session.transaction;
        pending.has_watches()
            && (self.session.forwarded.watches_an_expiry || pending.watches_an_expiry())
    }

    /// The reply to a read that this cluster alone can answer, if it must not.
    pub(super) async fn refusal_of_local_read(&mut self, view: SessionView) -> Option<Reply> {
        match self.session.is_forwarding() && !self.reads_locally(view) {
            true => Box::pin(self.goes_home(view, false)).await.err(),
            false => None,
        }
    }

    /// Notes a reply of the node itself, which says `-LOADING` until it has its map and its users.
    #[inline]
    pub(super) fn note_loading(&mut self, reply: &Reply) {
        if matches!(reply, Reply::Error(line) if line.starts_with(LOADING))
            && self.session.forwarded.past == Past::Neither
        {
            self.session.forwarded.past = Past::Loading;
        }
    }

    /// The reply to a read that cannot be served: see [`Past`].
    fn refuse_read(&mut self, reply: Reply) -> Reply {
        let Reply::Error(line) = &reply else { return reply };
        let Some(cause) = line.strip_prefix(LOADING) else { return reply };
        if self.session.forwarded.past == Past::Written {
            return Reply::error([b"TRYAGAIN not read:", cause].concat());
        }
        self.session.forwarded.past = Past::Loading;
        reply
    }

    /// Whether reads go to the home, or the reply to each. `are_portable` says that they can.
    async fn goes_home(&mut self, view: SessionView, are_portable: bool) -> Result<bool, Reply> {
        let forwarder = self.session.shared.forwarder().clone();
        let source = match forwarder.reads_locally(view.namespace) {
            true => ReadSource::Local,
            false => forwarder.read_source(view.namespace).await,
        };
        match source {
            ReadSource::Local => Ok(are_portable
                && self.watches_an_expiry()
                && forwarder.may_read_at_home(view.namespace)),
            // Invalidations come from the local copy.
            ReadSource::Home(_) if are_portable && self.session.pushes.is_none() => Ok(true),
            ReadSource::Home(None) => Ok(false),
            ReadSource::Home(Some(refusal)) | ReadSource::Nowhere(refusal) => {
                Err(self.refuse_read(refusal))
            }
        }
    }

    /// The reply to writes that follow `-LOADING`. Once they could succeed, the connection closes.
    async fn refusal_of_writes(&mut self, view: SessionView) -> Option<Reply> {
        if self.session.forwarded.past != Past::Loading {
            return None;
        }
        match self.goes_home(view, false).await {
            Err(Reply::Error(line)) if line.starts_with(LOADING) => Some(Reply::Error(line)),
            _ => {
                self.end = Some(End::Because("loading"));
                Some(Reply::error(CLOSES_AFTER_LOADING))
            }
        }
    }

    /// Executes commands that do not write, wherever the namespace is read.
    pub(super) async fn read_from_source(
        &mut self,
        view: SessionView,
        commands: Vec<Command>,
    ) -> Executed {
        let are_portable = commands.iter().all(|it| is_portable_read(it) || is_message(it));
        let goes_home = match commands.iter().all(is_message) {
            true => Ok(false),
            false => self.goes_home(view, are_portable).await,
        };
        match goes_home {
            Ok(true) => self.forward_commands(view, commands, true).await.0,
            Ok(false) => self.execute_here(view, commands, None).await,
            Err(refusal) => {
                Executed { replies: vec![refusal; commands.len()], postponed: Vec::new(), commands }
            }
        }
    }

    /// The reply to a transaction that does not write, unless this cluster can give it.
    pub(super) async fn transact_elsewhere(
        &mut self,
        view: SessionView,
        transaction: &Transaction,
    ) -> Option<Reply> {
        let are_portable =
            transaction.watches.is_empty() && transaction.commands().all(is_portable_read);
        match self.goes_home(view, are_portable).await {
            Ok(false) => None,
            Ok(true) => {
                let steps = vec![Step::Transaction(Box::new(transaction.clone()))];
                self.forward(view, steps, true).await.replies.pop()
            }
            Err(refusal) => Some(refusal),
        }
    }

    /// Sends commands to the home, and also returns the positions of those that it did not execute.
    /// Messages are published last, when the writes before them can be read here.
    async fn forward_commands(
        &mut self,
        view: SessionView,
        commands: Vec<Command>,
        is_read: bool,
    ) -> (Executed, Vec<usize>) {
        let transactions = self.take_deferred(&commands);
        let (mut steps, mut messages, mut next) = (Vec::new(), Vec::new(), transactions.iter());
        for command in &commands {
            if command.spec.id == Id::Exec {
                let transaction = next.next().map(transaction_of);
                steps.push(Step::Transaction(Box::new(transaction.unwrap_or_default())));
            } else if is_message(command) {
                messages.push(command.clone());
            } else {
                steps.push(Step::Command(command.clone()));
            }
        }
        let HomeReplies { replies, unapplied, .. } = self.forward(view, steps, is_read).await;
        let mut from_home = replies.into_iter();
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
                (Some(closed), reply) => self.exec_reply(closed, reply),
                (None, reply) => reply,
            }
        };
        let replies = commands.iter().map(reply_to).collect();
        let positions = (0..commands.len()).filter(|at| !is_message(&commands[*at])).enumerate();
        let left = positions.filter(|(step, _)| unapplied.binary_search(step).is_ok());
        let left = left.map(|(_, at)| at).collect();
        (Executed { replies, postponed: Vec::new(), commands }, left)
    }

    /// Executes a transaction for which [`is_for_home`] holds.
    pub(super) async fn forward_transaction(
        &mut self,
        view: SessionView,
        transaction: Transaction,
    ) -> Reply {
        let steps = vec![Step::Transaction(Box::new(transaction))];
        self.forward(view, steps, false).await.replies.swap_remove(0)
    }

    /// Watches keys in the home. Local reads then see all that was written before.
    pub(super) async fn forward_watch(
        &mut self,
        view: SessionView,
        keys: Vec<Bytes>,
    ) -> Result<Vec<Watch>, Reply> {
        let mut done = self.forward(view, vec![Step::Watch(keys.clone())], false).await;
        if !self.session.transaction.has_watches() {
            self.session.forwarded.watched_home = done.home;
            self.session.forwarded.watches_an_expiry = false;
        }
        let watches = watches_in(done.replies.swap_remove(0), keys.clone())?;
        let has_expiry = |all: &[Watch]| all.iter().any(|it| it.since.end_ms != 0);
        // A key that has expired at the home may still be here.
        if done.is_forwarded && !has_expiry(&watches) && self.reads_locally(view) {
            let here = self.session.shared.backend.clone().watch(view, keys);
            let here = within_deadline(self.deadline(), here, false).await.flatten();
            self.session.forwarded.watches_an_expiry |= !here.is_ok_and(|all| !has_expiry(&all));
        } else if done.is_forwarded {
            self.session.forwarded.watches_an_expiry = true;
        }
        Ok(watches)
    }

    async fn forward(
        &mut self,
        session: SessionView,
        steps: Vec<Step>,
        is_read: bool,
    ) -> HomeReplies {
        if !is_read && let Some(refusal) = self.refusal_of_writes(session).await {
            let (replies, unapplied) = (vec![refusal; steps.len()], (0..steps.len()).collect());
            self.deleter = None;
            return HomeReplies { replies, home: None, is_forwarded: false, unapplied };
        }
        let memory = Some(self.socket.replies.clone());
        let mut limits = BatchLimits::of_writes(session.reply_bytes_max, memory);
        limits.presence = Some(self.session.presence.clone());
        let request = HomeRequest {
            session,
            is_blocking: matches!(&steps[..], [Step::Command(only)] if only.may_block()),
            is_read,
            needs_home_clock: self.watches_an_expiry(),
            steps,
            limits,
            deadline: self.deadline(),
            watched_home: self.session.forwarded.watched_home,
            deleter: self.deleter.take_if(|_| !is_read),
            stop: Some(self.stop.clone()),
        };
        let executing = self.session.shared.forwarder().clone().execute_at_home(request);
        let mut done = self.watching(executing, self.is_single).await;
        if is_read {
            done.replies = done.replies.into_iter().map(|it| self.refuse_read(it)).collect();
        } else if done.unapplied.len() < done.replies.len() {
            self.session.forwarded.past = Past::Written;
        }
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

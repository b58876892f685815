//! The transactions of a pipeline that join the sub-batch, so that they can share a request with
//! their neighbours. In the sub-batch, an `EXEC` stands for each.

use super::{Batch, Slot, take_part};
use crate::server::backend::SessionView;
use crate::server::batch_limits::{BatchLimits, Executed, SERIES_BYTES_MAX};
use crate::server::forwarding::needs_home;
use crate::server::releases::Releases;
use crate::server::transaction::Closed;
use flotilla_group::messages::forwarding::Step;
use flotilla_group::messages::transaction::Transaction;
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};

fn is_exec(command: &Command) -> bool {
    command.spec.id == Id::Exec
}

/// The group's part of a deferred transaction, which has no watches.
pub(super) fn transaction_of(closed: &Closed) -> Transaction {
    Transaction { then: closed.for_group().cloned().collect(), ..Transaction::default() }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Batch<'_, S> {
    /// Whether the open transaction writes, and can share a request with its neighbours.
    pub(super) fn may_defer_exec(&self) -> bool {
        let (session, pending) = (&*self.session, &self.session.transaction);
        let is_write = |command: &Command| command.spec.is_write();
        (self.has_more || !self.sub_batch.is_empty())
            && session.pushes.is_none()
            && !session.shared.monitors.any()
            && !pending.has_watches()
            && !pending.has_local(|_| true)
            && pending.queued().all(|command| command.spec.id != Id::FlushDb)
            && match session.is_forwarding() {
                true => pending.queued().any(needs_home),
                false => pending.queued().any(is_write) && pending.bytes() < SERIES_BYTES_MAX,
            }
    }

    /// Adds the open transaction to the sub-batch.
    pub(super) async fn defer_exec(&mut self, exec: Command) {
        // A request to the home begins with a write, and takes all deferred transactions.
        if self.session.is_forwarding() && !self.sub_batch.first().is_none_or(needs_home) {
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
        self.deferred.push_back(closed);
        let silent = self.silent();
        self.slots.push(Slot::Pending { spec: exec.spec, silent });
        self.sub_batch.push(exec);
    }

    /// Executes up to `size` of the first commands of a sub-batch that has deferred transactions.
    pub(super) async fn execute_with_deferred(
        &mut self,
        sub_batch: &mut VecDeque<Command>,
        size: usize,
    ) -> Executed {
        let view = match self.session.view() {
            Ok(view) => view,
            Err(reply) => return self.refuse_part(&take_part(sub_batch, size), reply),
        };
        if let Some(executed) = self.execute_series(view, sub_batch, size).await {
            return executed;
        }
        let plain = sub_batch.iter().take(size).take_while(|it| !is_exec(it)).count();
        let commands = take_part(sub_batch, plain.max(1));
        if plain > 0 {
            return self.execute_sub_batch(commands, Some(true)).await;
        }
        let closed = self.deferred.pop_front().expect("each EXEC has its transaction");
        let reply = match transaction_of(&closed) {
            empty if empty.then.is_empty() => Reply::Array(Vec::new()),
            transaction => self.transact(view, transaction, Some(!sub_batch.is_empty())).await,
        };
        self.time_queued(closed.for_group());
        Executed { replies: vec![self.exec_reply(closed, reply)], postponed: Vec::new(), commands }
    }

    /// Gives one reply to the first commands and transactions of the sub-batch.
    pub(super) fn refuse_part(&mut self, part: &[Command], reply: Reply) -> Executed {
        self.take_deferred(part);
        self.note_loading(&reply);
        Executed { replies: vec![reply; part.len()], postponed: Vec::new(), commands: Vec::new() }
    }

    /// Takes the transactions of the first part of the sub-batch.
    pub(super) fn take_deferred(&mut self, part: &[Command]) -> Vec<Closed> {
        self.deferred.drain(..part.iter().filter(|command| is_exec(command)).count()).collect()
    }

    /// Executes the first commands and transactions as one request, if the backend can.
    async fn execute_series(
        &mut self,
        view: SessionView,
        sub_batch: &mut VecDeque<Command>,
        size: usize,
    ) -> Option<Executed> {
        let first = sub_batch.front().filter(|_| sub_batch.iter().take(size).any(is_exec))?;
        let key = match self.deferred.front() {
            Some(closed) if is_exec(first) => closed.for_group().find_map(Command::first_key),
            _ => first.first_key(),
        };
        self.await_expected(view.namespace, key.cloned().as_ref(), true).await;
        let releases = self.wants_provisional(true).then(Arc::<Releases>::default);
        let memory = Some(self.socket.replies.clone());
        let mut limits =
            BatchLimits::of_writes(view.reply_bytes_max, memory).until(self.deadline());
        limits.releases.clone_from(&releases);
        self.note_write();
        let executing = {
            let mut deferred = self.deferred.iter();
            let mut steps =
                sub_batch.iter().take(size).map_while(|command| match is_exec(command) {
                    true => Some(Step::Transaction(Box::new(transaction_of(deferred.next()?)))),
                    false => Some(Step::Command(command.clone())),
                });
            self.session.shared.backend.clone().execute_series(view, &mut steps, limits)
        };
        let replies = self.watching(executing, false).await;
        if replies.is_empty() {
            return None;
        }
        let commands = take_part(sub_batch, replies.len());
        for (keys, release) in releases.iter().flat_map(|releases| releases.take()) {
            let awaited = self.await_for_part(release);
            self.expect_writes(keys, &awaited, &commands);
        }
        let closed = self.take_deferred(&commands);
        let all = || closed.iter().flat_map(Closed::for_group).chain(&commands);
        self.session.written.note_changes(all());
        self.time_queued(all());
        let mut closed = closed.into_iter();
        let reply_to = |(command, reply)| match is_exec(command).then(|| closed.next()).flatten() {
            Some(closed) => self.exec_reply(closed, reply),
            None => reply,
        };
        let replies = commands.iter().zip(replies).map(reply_to).collect();
        Some(Executed { replies, postponed: Vec::new(), commands })
    }

    /// Gives the slow log the commands of transactions, which say more than their `EXEC`.
    fn time_queued<'c>(&mut self, commands: impl Iterator<Item = &'c Command>) {
        let took = self.started.elapsed();
        if self.session.shared.is_slow(took) {
            self.timed_until(&Vec::from_iter(commands.cloned()), took);
        }
    }

    /// The reply to a deferred `EXEC`, given that of its group.
    pub(super) fn exec_reply(&mut self, closed: Closed, reply: Reply) -> Reply {
        let Reply::Array(of_group) = reply else { return reply };
        let took = self.started.elapsed();
        let counted = closed.with_replies(of_group).into_iter().filter_map(|(command, reply)| {
            reply.inspect(|reply| {
                self.session.shared.stats.answered(command.spec, reply, took);
                self.audit(&command, reply);
                self.session.note_reply(reply);
            })
        });
        Reply::Array(counted.collect())
    }
}

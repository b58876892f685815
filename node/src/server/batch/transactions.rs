//! The part of a batch that queues commands after MULTI, and executes WATCH, EXEC and TXN.

use super::{Batch, forwarding, pushes, view_for, within_deadline};
use crate::server::backend::{ClientPort, SessionView};
use crate::server::batch_limits::BatchLimits;
use crate::server::scripting;
use crate::server::transaction::{Closed, is_report};
use bytes::Bytes;
use flotilla_group::messages::transaction::Transaction;
use flotilla_protocol::command::{Command, Id, is_container, subcommand};
use flotilla_protocol::resp::{COMMAND_REPLY_BYTES_MAX, Reply};
use tokio::io::{AsyncRead, AsyncWrite};

impl<S: AsyncRead + AsyncWrite + Unpin> Batch<'_, S> {
    /// Queues a command after MULTI.
    pub(super) fn queue(&mut self, mut command: Command) {
        if let Err(reply) = self.session.resolve_database(&mut command) {
            return self.refuse(false, reply);
        }
        let container = command.args.len() > 1 && is_container(command.spec.id);
        let known = subcommand(command.spec.id, &command.args);
        let reply = match known.err().filter(|_| container) {
            Some(error) => self.session.transaction.refused(false, error.reply()),
            None => {
                let view = self.session.view().map(|view| view_for(view, &command));
                let backend = &self.session.shared.backend;
                let may = |command: &Command| backend.may_queue(view?, command);
                self.session.transaction.queue(command, may)
            }
        };
        self.session.shared.stats.error(&reply);
        self.answer(reply)
    }

    /// Executes MULTI, EXEC, DISCARD, WATCH, UNWATCH or TXN.
    pub(super) async fn transaction(&mut self, command: Command) {
        if command.spec.id == Id::Exec && self.may_defer_exec() {
            return Box::pin(self.defer_exec(command)).await;
        }
        let open = self.session.transaction.is_open();
        // Commands that go to a group must execute after all earlier ones.
        let queued = open && matches!(command.spec.id, Id::Unwatch | Id::Txn | Id::Watch);
        if !queued && matches!(command.spec.id, Id::Watch | Id::Exec | Id::Txn) {
            self.flush().await;
            if self.end.is_some() {
                return;
            }
        }
        let reply = match command.spec.id {
            Id::Multi => self.session.transaction.open(),
            Id::Discard => self.session.transaction.discard(),
            Id::Unwatch if !open => self.session.transaction.unwatch(),
            Id::Watch if open => Reply::error("ERR WATCH inside MULTI is not allowed"),
            Id::Unwatch | Id::Txn if open => return self.queue(command),
            Id::Watch => self.watch(&command.args[1..]).await,
            Id::Exec if self.session.transaction.has_local(pushes::changes_subscriptions) => {
                return Box::pin(self.exec_with_subscriptions(command)).await;
            }
            Id::Exec => self.exec_and_show(&command).await,
            _ => self.txn(&command.args).await,
        };
        match &reply {
            Reply::Array(replies) => replies.iter().for_each(|one| self.session.note_reply(one)),
            reply => self.session.note_reply(reply),
        }
        let took = self.started.elapsed();
        self.session.shared.stats.answered(command.spec, &reply, took);
        self.timed_until(std::slice::from_ref(&command), took);
        self.answer(reply);
        if !self.provisional.is_part_final() {
            // The transaction followed a flush, so this reply becomes the next answer.
            self.provisional.note_reply(self.answers.len(), Some(&command));
            self.provisional.end_part();
            self.flush().await;
        }
    }

    async fn watch(&mut self, keys: &[Bytes]) -> Reply {
        let view = match self.session.view() {
            Ok(view) => view,
            Err(reply) => return reply,
        };
        let keys = match self.session.transaction.not_watched(view.namespace, keys) {
            Ok(keys) if keys.is_empty() => return Reply::Ok,
            Ok(keys) => keys,
            Err(reply) => return reply,
        };
        let watched = if self.session.is_forwarding() {
            Box::pin(self.forward_watch(view, keys)).await
        } else {
            let watch = self.session.shared.backend.clone().watch(view, keys);
            within_deadline(self.deadline(), watch, false).await.flatten()
        };
        self.session.transaction.watched(view.namespace, watched)
    }

    pub(super) async fn exec(&mut self) -> Reply {
        // These commands take effect only if the final reply is a success.
        let changes_session = self.session.transaction.has_local(|id| {
            matches!(id, Id::Select | Id::Client) || pushes::changes_subscriptions(id)
        });
        let mut closed = match self.session.transaction.close() {
            Ok(closed) => closed,
            Err(reply) => return reply,
        };
        let used = closed.with_select().map(|queued| self.session.namespace_of(queued));
        let selected = match used.transpose() {
            Ok(used) => used.map(|used| {
                self.session.written.leave(&self.session.namespace);
                std::mem::replace(&mut self.session.namespace, used)
            }),
            Err(reply) => return reply,
        };
        self.prepare_scripts(&mut closed).await;
        let view = self.session.view();
        let reply = match closed.transaction(view.as_ref().ok().map(|view| view.namespace)) {
            None => Reply::Array(Vec::new()),
            Some(transaction) => match view {
                Ok(view) => {
                    self.transact(view, transaction, (!changes_session).then_some(false)).await
                }
                Err(reply) => reply,
            },
        };
        let (shared, took) = (self.session.shared.clone(), self.started.elapsed());
        let (record, own) = (self.session.record.clone(), took.saturating_sub(self.answered_after));
        let session = &self.session;
        let shown =
            shared.monitors.any().then(|| (session.namespace.clone(), session.record.clone()));
        if let Some(selected) = selected {
            self.session.written.leave(&self.session.namespace);
            self.session.namespace = selected; // the queued SELECTs are executed below
        }
        let Reply::Array(of_group) = reply else { return reply };
        let (mut replies, mut bytes) = (Vec::with_capacity(of_group.len()), 0);
        for (command, reply) in closed.with_replies(of_group) {
            let reply = match reply {
                Some(reply) => reply,
                None if bytes > COMMAND_REPLY_BYTES_MAX && is_report(&command) => {
                    Reply::too_large()
                }
                None => Box::pin(self.queued_local(&command)).await.unwrap_or_else(|error| error),
            };
            shared.stats.answered(command.spec, &reply, took);
            shared.audit(&record, &command, &reply);
            shared.timed(&record, std::slice::from_ref(&command), own);
            if let Some((namespace, record)) = &shown {
                let sent = flotilla_group::messages::script::unsealed(&command);
                shared.monitors.show(namespace, &record.peer, sent.as_ref().unwrap_or(&command));
            }
            bytes += reply.size();
            replies.push(reply);
        }
        Reply::Array(replies)
    }

    pub(super) async fn prepare_scripts(&mut self, closed: &mut Closed) {
        for (index, command) in closed.scripts() {
            closed.prepared(index, scripting::prepare(self.session, command).await);
        }
    }

    async fn txn(&mut self, args: &[Bytes]) -> Reply {
        match (Transaction::parse(args), self.session.view()) {
            (Err(reply), _) | (_, Err(reply)) => reply,
            (Ok(mut transaction), Ok(view)) => {
                for command in transaction.then.iter_mut().chain(&mut transaction.otherwise) {
                    if let Err(reply) = self.session.resolve_database(command) {
                        return reply;
                    }
                }
                let flush = transaction.commands().find(|it| it.spec.id == Id::FlushDb).cloned();
                let reply = match scripting::prepare_all(self.session, transaction).await {
                    Ok(transaction) => self.transact(view, transaction, Some(false)).await,
                    Err(reply) => reply,
                };
                flush.inspect(|flush| self.audit(flush, &reply));
                reply
            }
        }
    }

    /// Executes a transaction after all earlier commands, as a part of its own. See
    /// [`Batch::execute_sub_batch`] for `is_followed`.
    pub(super) async fn transact(
        &mut self,
        mut view: SessionView,
        transaction: Transaction,
        is_followed: Option<bool>,
    ) -> Reply {
        let flush = transaction.commands().find(|it| it.spec.id == Id::FlushDb).cloned();
        if let Some(flush) = flush {
            Box::pin(self.note_deletion(&flush)).await;
        }
        self.session.written.note_changes(transaction.commands());
        self.note_write();
        if let Some(pushes) = &mut self.session.pushes {
            transaction.commands().for_each(|command| pushes.before_executing(command));
        }
        if self.session.is_forwarding() && forwarding::is_for_home(&transaction) {
            return Box::pin(self.forward_transaction(view, transaction)).await;
        }
        if self.session.is_forwarding()
            && !self.reads_locally(view)
            && let Some(reply) = Box::pin(self.transact_elsewhere(view, &transaction)).await
        {
            return reply;
        }
        if view.door == ClientPort::Cluster && transaction.keys().next().is_none() {
            view.door = ClientPort::Plain; // there is no slot to redirect the client by
        }
        let writes = transaction.commands().any(|command| command.spec.is_write());
        if writes {
            self.await_expected(view.namespace, transaction.keys().next(), true).await;
        }
        let (backend, deadline) = (self.session.shared.backend.clone(), self.deadline());
        let limits =
            BatchLimits::of_request(deadline, writes.then(|| self.session.presence.clone()));
        let is_provisional = writes && is_followed.is_some_and(|it| self.wants_provisional(it));
        let mut transact = backend.transact_within(view, transaction, limits, is_provisional);
        let presence = deadline.map(|_| self.session.presence.clone());
        let limited = async {
            match within_deadline(deadline, &mut transact, writes).await {
                Err(_) if presence.is_some_and(|it| it.has_closed()) => Ok(transact.await),
                result => result,
            }
        };
        let applied = self.watching(limited, !self.has_more && is_followed != Some(true)).await;
        let (reply, release) = applied.unwrap_or_else(|late| (late, None));
        if let Some(release) = release {
            drop(self.await_for_part(release));
        }
        self.admit(reply, writes)
    }
}

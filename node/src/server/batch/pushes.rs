//! The commands that start and end pushes, and the rules for a connection that has them.
//!
//! The mailbox is emptied only after a flush, when every executed command has its reply.

use super::{Answer, Batch};
use crate::server::backend::ClientPort;
use crate::server::local::{self, change_subscriptions, subscription_change};
use crate::server::login::selected_by;
use crate::server::push::{Pushes, TrackingOptions, space_of};
use crate::server::socket::End;
use bytes::Bytes;
use flotilla_protocol::command::{Command, Flags, Id, Place, subcommand};
use flotilla_protocol::resp::{Protocol, Reply};
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};

/// Whether [`Batch::push_command`] executes a connection-local command.
pub(super) fn is_push_command(command: &Command) -> bool {
    match command.spec.id {
        Id::Monitor => true,
        Id::Client => subcommand(Id::Client, &command.args).is_ok_and(|s| s.name() == "tracking"),
        id => changes_subscriptions(id),
    }
}

pub(super) fn changes_subscriptions(id: Id) -> bool {
    subscription_change(id).is_some()
}

/// Whether a request adds a subscription. Every request is tested, so the length decides first.
#[inline]
pub(super) fn subscribes(request: &[Bytes]) -> bool {
    const NAME: &[u8] = b"subscribe";
    request.first().is_some_and(|name| match name.len().checked_sub(NAME.len()) {
        Some(prefix @ (0 | 1)) => name[prefix..].eq_ignore_ascii_case(NAME),
        _ => false,
    })
}

/// Whether a command sent after MULTI is queued rather than executed.
fn is_queued(id: Id) -> bool {
    !matches!(id, Id::Exec | Id::Discard | Id::Multi | Id::Watch | Id::Quit | Id::Reset)
}

impl<S: AsyncRead + AsyncWrite + Unpin> Batch<'_, S> {
    /// Shows a request to MONITOR. A transaction is shown when it has been executed.
    #[cold]
    pub(super) fn show_request(&self, command: &Command) {
        let id = command.spec.id;
        if !(self.session.transaction.is_open() && (is_queued(id) || id == Id::Exec)) {
            self.session.show_to_monitors(command);
        }
    }

    /// Whether a command must begin a new sub-batch. On the cluster port PUBLISH is forwarded, not
    /// redirected, so it cannot share one with other commands.
    pub(super) fn changes_forwarding(&self, command: &Command) -> bool {
        let is_publish = |command: &Command| command.spec.id == Id::Publish;
        self.session.client_port == ClientPort::Cluster
            && self.sub_batch.last().is_some_and(|last| is_publish(last) != is_publish(command))
    }

    /// Executes a request of a connection that has pushes.
    pub(super) async fn request_with_pushes(&mut self, command: Command) {
        if let Some(refusal) = self.refusal_with_pushes(&command) {
            let refusal = self.session.transaction.refused(false, refusal);
            self.session.shared.stats.error(&refusal);
            return self.answer(refusal);
        }
        let id = command.spec.id;
        let queued = self.session.transaction.is_open() && is_queued(id);
        if id == Id::Reset {
            self.end_pushes().await;
        } else if id == Id::Ping && !queued && self.uses_space() && command.args.len() <= 2 {
            return self.ping_after_pushes(command).await;
        }
        let mut forgotten = None;
        if let Some(pushes) = self.session.pushes.as_mut().filter(|_| !queued) {
            pushes.before_executing(&command);
            forgotten = pushes.forget_written(&command);
        }
        self.dispatch(command).await;
        if let Some(key) = forgotten {
            self.flush().await;
            // The client keeps its copy if it sees that nothing was written, so it must be notified
            // that the key is no longer tracked.
            let reply = self.answers.last().and_then(|answer| answer.reply.as_ref());
            let is_refusal = |reply: &Reply| {
                matches!(reply, Reply::Error(_) | Reply::Null | Reply::NullArray | Reply::Int(..=0))
            };
            if let Some(pushes) =
                self.session.pushes.as_ref().filter(|_| reply.is_none_or(is_refusal))
            {
                pushes.invalidate(&key);
            }
        }
        // CLIENT CACHING holds for the next command, or for all of the next transaction.
        let keeps_caching = id == Id::Client || self.session.transaction.is_open();
        if let Some(pushes) = &mut self.session.pushes {
            pushes.caching &= keeps_caching;
        }
        self.session.closing |= !self.session.may_keep_pushes();
    }

    fn uses_space(&self) -> bool {
        self.session.pushes.as_ref().is_some_and(|pushes| pushes.space().is_some())
    }

    fn refusal_with_pushes(&self, command: &Command) -> Option<Reply> {
        let (spec, pushes) = (command.spec, self.session.pushes.as_ref()?);
        let is_allowed =
            matches!(spec.id, Id::Ping | Id::Quit | Id::Reset) || changes_subscriptions(spec.id);
        if pushes.is_subscriber() && self.session.protocol == Protocol::Resp2 && !is_allowed {
            return Some(Reply::error(format!(
                "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
                 RESET are allowed in this context",
                local::display_name(command)
            )));
        }
        let uses_data = spec.is_write() || spec.flags.has(Flags::READONLY);
        if pushes.is_monitor() && uses_data && spec.place != Place::Connection {
            return Some(Reply::error("ERR Replica can't interact with the keyspace"));
        }
        let space = pushes.space().filter(|_| spec.id == Id::Select)?;
        let name = selected_by(&self.session.login.account().user, &command.args[1]);
        let map = self.session.shared.backend.map()?;
        let selected = map.served_namespaces().find(|info| info.spec.name.as_bytes() == name)?;
        (space_of(selected) != space.id).then(|| {
            Reply::error(
                "ERR that namespace has other channels and keys: unsubscribe and turn tracking off \
                 before SELECT",
            )
        })
    }

    /// Answers after the pushes for everything that was acknowledged before the PING.
    async fn ping_after_pushes(&mut self, command: Command) {
        self.flush().await;
        if !self.subscribes_later {
            self.round_or_input().await;
        }
        self.take_pushes();
        if self.session.protocol == Protocol::Resp3 || !self.session.pushes().is_subscriber() {
            return self.local(command).await;
        }
        let text = command.args.get(1).cloned().unwrap_or_default();
        let reply = Reply::Array(vec![Reply::bulk("pong"), Reply::Bulk(text)]);
        self.session.shared.stats.answered(command.spec, &reply, self.started.elapsed());
        self.answer(reply)
    }

    /// Executes a command for which [`is_push_command`] holds.
    pub(super) async fn push_command(&mut self, command: Command) {
        self.flush().await;
        if self.end.is_some() {
            return;
        }
        if changes_subscriptions(command.spec.id) {
            self.subscription_command(&command).await;
        } else if let Some(reply) = self.monitor_or_track(&command).await {
            self.session.shared.stats.answered(command.spec, &reply, self.started.elapsed());
            self.answer(reply);
        }
        self.session.release_pushes();
    }

    /// A subscription takes effect before anything is awaited, and no wait holds up later requests.
    /// Clients such as Celery send SUBSCRIBE without reading the confirmation, look for a result on
    /// another connection, and then rely on the message.
    async fn subscription_command(&mut self, command: &Command) {
        let Some(change @ (_, adds)) = subscription_change(command.spec.id) else { return };
        let authorized = self.session.login.account().clone();
        if !adds && !self.subscribes_later {
            self.round_or_input().await;
        }
        let entered = match adds {
            true => self.session.space().map(|space| self.session.pushes().enter(space)),
            false => Ok(()),
        };
        self.take_pushes();
        let mut replies = match entered {
            Ok(()) => change_subscriptions(self.session.pushes(), command, change),
            Err(reply) => vec![reply],
        };
        if !Arc::ptr_eq(&authorized, self.session.login.account()) {
            self.session.pushes().checked = None; // the new subscriptions must pass the new rules
        }
        if !adds {
            self.take_pushes(); // no message of a channel may follow the confirmation
        } else if let Err(refusal) = self.session.pushes().await_position().await {
            replies = vec![refusal];
        }
        match self.subscribes_later {
            true => self.session.pushes().is_unannounced = true,
            false => self.round_or_input().await,
        }
        if let Some(last) = replies.last() {
            self.session.shared.stats.answered(command.spec, last, self.started.elapsed());
        }
        // Confirmations are pushes, which CLIENT REPLY does not suppress.
        let silent = self.silent();
        for reply in replies {
            let silent = silent && reply.is_error();
            self.done(reply, silent);
        }
    }

    /// Waits for a polling round (see `push::space`), unless the client sends more input: that may
    /// be a SUBSCRIBE, which must not wait.
    async fn round_or_input(&mut self) {
        let Some(pushes) = self.session.pushes.as_mut() else { return };
        let wrote = pushes.wrote;
        tokio::select! {
            biased;
            () = pushes.round() => {}
            () = self.socket.await_input() => {}
        }
        (pushes.wrote, pushes.is_unannounced) = (wrote, false);
    }

    /// Delivers the messages that precede a transaction's changes of subscriptions.
    async fn before_subscriptions(&mut self, adds: bool) -> Result<(), Reply> {
        let authorized = self.session.login.account().clone();
        if adds {
            let space = self.session.space()?;
            self.session.pushes().prepare(space).await?;
        } else {
            self.session.pushes().round().await;
        }
        self.take_pushes();
        if !Arc::ptr_eq(&authorized, self.session.login.account()) {
            self.session.pushes().checked = None; // the new subscriptions must pass the new rules
        }
        Ok(())
    }

    /// Executes MONITOR or CLIENT TRACKING. A repeated MONITOR has no reply.
    async fn monitor_or_track(&mut self, command: &Command) -> Option<Reply> {
        if command.spec.id != Id::Monitor {
            return Some(self.track(command).await.map_or_else(|error| error, |()| Reply::Ok));
        }
        let pushes = self.session.pushes();
        let is_new = !pushes.is_monitor();
        pushes.set_monitor(true);
        is_new.then_some(Reply::Ok)
    }

    async fn track(&mut self, command: &Command) -> Result<(), Reply> {
        let clients = &self.session.shared.clients;
        let options = TrackingOptions::parse(&command.args[2..], |id| clients.find(id).is_some())?;
        let Some(options) = options else {
            self.session.pushes().untrack();
            return Ok(());
        };
        let options = options.on_top_of(self.session.pushes().tracking())?;
        self.session.may_track(self.session.login.account().user.rights(), &options.prefixes)?;
        options.redirect.map_or(Ok(()), |client| self.session.may_redirect_to(client))?;
        let space = self.session.space()?;
        self.session.pushes().track(space, options).await
    }

    /// EXEC. MONITOR shows it after the commands of its transaction.
    pub(super) async fn exec_and_show(&mut self, exec: &Command) -> Reply {
        let was_open = self.session.transaction.is_open();
        let reply = self.exec().await;
        if was_open && self.session.shared.monitors.any() {
            self.session.show_to_monitors(exec);
        }
        reply
    }

    /// EXEC of a transaction with subscription commands, each of which nests its confirmations in
    /// one push. As in Redis, every confirmation counts as an element, and the surplus follows the
    /// array.
    pub(super) async fn exec_with_subscriptions(&mut self, exec: Command) {
        let adds = |id| matches!(subscription_change(id), Some((_, true)));
        let reply = match self.before_subscriptions(self.session.transaction.has_local(adds)).await
        {
            Ok(()) => self.exec_and_show(&exec).await,
            Err(reply) => self.session.transaction.refused(true, reply),
        };
        self.session.shared.stats.answered(exec.spec, &reply, self.started.elapsed());
        self.session.pushes().round().await;
        self.session.release_pushes();
        let Reply::Array(replies) = reply else { return self.answer(reply) };
        let count = replies.len();
        let frames = replies.into_iter().flat_map(|reply| match reply {
            Reply::Push(confirmations) => confirmations,
            reply => vec![reply],
        });
        let mut frames: Vec<Reply> = frames.collect();
        let surplus = frames.split_off(count);
        self.answer(Reply::Array(frames));
        surplus.into_iter().for_each(|frame| self.done(frame, false));
    }

    /// RESET: ends subscriptions, tracking and MONITOR.
    async fn end_pushes(&mut self) {
        self.catch_up().await;
        let pushes = self.session.pushes();
        pushes.unsubscribe_all();
        pushes.round().await;
        self.session.pushes = None;
        self.take_pushes();
    }

    /// Answers all earlier requests, and adds the pushes for everything acknowledged so far.
    async fn catch_up(&mut self) {
        self.flush().await;
        self.session.pushes().round().await;
        self.take_pushes();
    }

    /// After the last reply: a client gets the pushes that its own writes caused together with
    /// their replies, so that its cache cannot hide these writes from it.
    pub(super) async fn end_with_pushes(&mut self) {
        if self.end.is_none() && self.session.pushes.as_ref().is_some_and(|pushes| pushes.wrote) {
            self.catch_up().await;
        } else if self.session.pushes.as_ref().is_some_and(|pushes| pushes.is_unannounced) {
            self.round_or_input().await;
        }
    }

    /// Appends the mailbox to the replies. The batch must have been flushed.
    fn take_pushes(&mut self) {
        if !self.session.may_keep_pushes() {
            self.session.closing = true;
            return;
        }
        let protocol = self.session.protocol;
        for reply in Pushes::take(&self.session.record, protocol) {
            if !self.session.may_receive(&reply) {
                continue;
            }
            self.reply_bytes += reply.size();
            self.answers.push(Answer { reply: Some(reply), protocol });
        }
    }

    /// Writes the mailbox while no request is being executed. An error ends the connection.
    pub(in crate::server) async fn write_pushes(&mut self) -> Result<(), End> {
        let closed = self.session.record.mailbox.closed();
        self.take_pushes();
        self.write_answered().await;
        let end = self.end.take().or(closed.map(|closed| End::Because(closed.reason())));
        end.or(self.session.closing.then_some(End::Because("killed"))).map_or(Ok(()), Err)
    }
}

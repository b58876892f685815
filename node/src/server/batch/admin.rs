//! The parts of a batch that serve administration: pauses, and commands that have to wait.

use super::super::backend::{ClientPort, SessionView};
use super::super::batch_limits::BatchLimits;
use super::super::blocked::{BlockedClient, Ended};
use super::super::local::{self, cluster, replication::Wait, slot_keys};
use super::{Batch, within_deadline};
use flotilla_protocol::command::{Command, Flags, Id, subcommand};
use flotilla_protocol::resp::Reply;
use futures::StreamExt;
use futures::stream::BoxStream;
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite};

/// Whether [`Batch::admin`] answers this local command. These see or affect what came before them
/// in a pipeline.
pub(super) fn is_admin(command: &Command) -> bool {
    match command.spec.id {
        Id::Client => matches!(local::display_name(command), "client|kill" | "client|pause"),
        Id::Cluster | Id::Config | Id::Info | Id::Latency | Id::Slowlog => true,
        Id::Wait | Id::WaitAof | Id::Save | Id::BgSave | Id::LastSave => true,
        Id::WaitDc | Id::Flotilla => local::regions::is_one(command),
        _ => false,
    }
}

/// Whether CLIENT PAUSE WRITE holds a command back, unless its script has the flag `no-writes`.
fn may_write(command: &Command) -> bool {
    let spec = command.spec;
    match subcommand(spec.id, &command.args) {
        Ok(sub) => sub.flags.has(Flags::WRITE),
        // Read-only scripts go to the leader like writes, and PFCOUNT may write in Redis.
        Err(_) => spec.is_write() && !spec.flags.has(Flags::READONLY) || spec.id == Id::PfCount,
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Batch<'_, S> {
    /// Offers commands to the slow log.
    pub(super) fn timed(&self, commands: &[Command], took: Duration) {
        self.session.shared.timed(&self.session.record, commands, took);
    }

    /// Records an answered command, if it is administrative.
    #[inline]
    pub(super) fn audit(&self, command: &Command, reply: &Reply) {
        self.session.shared.audit(&self.session.record, command, reply);
    }

    /// Like `timed`, for commands that completed `since_start` after the batch started. They are
    /// charged the time since the previous replies, which saves reading the clock again.
    pub(super) fn timed_until(&mut self, commands: &[Command], since_start: Duration) {
        let before = std::mem::replace(&mut self.answered_after, since_start);
        if self.session.shared.is_slow(since_start) {
            self.timed(commands, since_start.saturating_sub(before));
        }
    }

    /// Whether CLIENT PAUSE WRITE holds back a command, or for EXEC one of its transaction.
    async fn counts_as_write(&mut self, command: &Command) -> bool {
        let candidates = match command.spec.id {
            Id::Exec => self.session.transaction.queued_where(may_write),
            _ if may_write(command) => vec![command],
            _ => return false,
        };
        for candidate in candidates {
            let Ok(view) = self.session.view() else { return true };
            let backend = self.session.shared.backend.clone();
            if !backend.is_read_only_call(view, candidate.clone()).await {
                return true;
            }
        }
        false
    }

    /// Waits while a pause holds this command back. False if the connection ends instead, or if
    /// the command is refused because its user has lost a right meanwhile.
    pub(super) async fn wait_while_paused(&mut self, command: &Command) -> bool {
        let shared = self.session.shared.clone();
        let writes = self.counts_as_write(command).await;
        // Otherwise a pause of all commands that was set too long would need a restart.
        let lifts = local::display_name(command) == "client|unpause";
        if lifts || shared.pause.holds(writes).is_none() {
            return true;
        }
        self.flush().await;
        shared.stats.waits(true);
        self.session.record.update(|state| state.paused = true);
        let over = self.while_connected(shared.pause.over(writes)).await;
        self.session.record.update(|state| (state.paused, state.active) = (false, Instant::now()));
        shared.stats.waits(false);
        if over.is_none() {
            return false;
        }
        let Err(denial) = self.session.authorize(command) else { return true };
        self.refuse(command.spec.id == Id::Exec, denial);
        false
    }

    /// Sends the replies so far and waits for `work`, unless the connection ends first. The time
    /// does not count as latency.
    pub(super) async fn while_connected<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        self.write_answered().await;
        if self.end.is_some() {
            return None;
        }
        let queued = self.session.transaction.bytes();
        let (record, mut work) = (self.session.record.clone(), std::pin::pin!(work));
        let done = loop {
            tokio::select! {
                biased;
                end = self.socket.watch(queued, self.stop) => break Err(end),
                done = &mut work => break Ok(done),
                () = record.mailbox.ready() => if let Err(end) = self.write_pushes().await {
                    break Err(end);
                },
            }
        };
        self.started = Instant::now();
        (self.unanswered_since, self.answered_after) = (self.started, Duration::ZERO);
        done.map_err(|end| self.end = Some(end)).ok()
    }

    /// Answers a command for which [`is_admin`] holds. `None` if the connection ends instead.
    pub(super) async fn admin(&mut self, command: &Command) -> Option<Reply> {
        if self.end.is_some() {
            return None;
        }
        if local::password::is_set_by(command) {
            return Some(local::password::set(self.session, command).await);
        }
        let name = local::display_name(command);
        match command.spec.id {
            Id::Config if local::config::involves_groups(command) => {
                let (Ok(reply) | Err(reply)) =
                    local::config::with_groups(self.session, command).await;
                return Some(reply);
            }
            Id::Wait | Id::WaitAof => return self.wait_for_replicas(command).await,
            _ if local::regions::is_one(command) => return self.across_clusters(command).await,
            Id::Cluster if self.session.client_port == ClientPort::Cluster => {
                if slot_keys::answers(command) {
                    let keys = slot_keys::execute(self.session, command);
                    let (Ok(reply) | Err(reply)) =
                        within_deadline(self.deadline(), keys, false).await;
                    return Some(reply);
                }
                if !matches!(name, "cluster|keyslot" | "cluster|myid") {
                    self.session.shared.backend.clone().refresh_replica_ports().await;
                }
            }
            _ => {}
        }
        Some(local::execute(self.session, command))
    }

    /// Answers a local command of a transaction. As in Redis, WAIT does not block there.
    pub(super) async fn queued_local(&mut self, command: &Command) -> Result<Reply, Reply> {
        match command.spec.id {
            Id::Config if local::config::involves_groups(command) => {
                local::config::with_groups(self.session, command).await
            }
            Id::Wait | Id::WaitAof => {
                let wait = Wait::parse(command)?;
                let mut counts = self.replica_counts(self.session.view()?);
                Ok(wait.reply(counts.next().await.unwrap_or(0)))
            }
            _ => Ok(local::execute(self.session, command)),
        }
    }

    /// The rising number of replicas that have the connection's writes. The first needs no wait.
    fn replica_counts(&self, view: SessionView) -> BoxStream<'static, usize> {
        let backend = &self.session.shared.backend;
        let mut namespaces = vec![view.namespace];
        let earlier = self.session.earlier_namespaces.iter();
        namespaces.extend(earlier.filter_map(|name| backend.namespace(name)));
        backend.clone().replicas_with_writes(namespaces)
    }

    /// WAIT and WAITAOF.
    async fn wait_for_replicas(&mut self, command: &Command) -> Option<Reply> {
        let parsed = Wait::parse(command).and_then(|wait| Ok((wait, self.session.view()?)));
        let (wait, view) = match parsed {
            Ok(parsed) => parsed,
            Err(reply) => return Some(reply),
        };
        let (shared, record) = (self.session.shared.clone(), self.session.record.clone());
        let mut counts = self.replica_counts(view);
        let mut reached = counts.next().await.unwrap_or(0);
        if wait.is_met(reached) {
            return Some(wait.reply(reached));
        }
        let mut blocked = BlockedClient::begin(shared, record);
        let enough = async {
            while !wait.is_met(reached) {
                match counts.next().await {
                    Some(count) => reached = count,
                    None => std::future::pending().await,
                }
            }
        };
        let ended = self.while_connected(async {
            tokio::select! {
                () = enough => None,
                () = wait.timeout() => None,
                ended = blocked.ended() => Some(ended),
            }
        });
        match ended.await? {
            Some(Ended::Unblocked) => Ended::Unblocked.reply(),
            _ => Some(wait.reply(reached)),
        }
    }

    /// Answers a command for which [`cluster::is_for_first_master`] holds.
    pub(super) async fn answer_at_first_master(&mut self, command: Command) {
        let reply = match self.session.view() {
            Err(reply) => reply,
            Ok(view) if cluster::is_first_master(self.session) => {
                let (view, sub_batch) =
                    (SessionView { door: ClientPort::Plain, ..view }, vec![command.clone()]);
                let limits =
                    BatchLimits::new(&sub_batch, view.reply_bytes_max, None, self.deadline());
                let executed =
                    self.session.shared.backend.clone().execute_within(view, sub_batch, limits);
                let reply = executed.await.replies.swap_remove(0);
                self.admit(reply, false)
            }
            Ok(_) if command.spec.id == Id::DbSize => Reply::Int(0),
            Ok(_) => Reply::Array(Vec::new()),
        };
        let took = self.started.elapsed();
        self.session.shared.stats.answered(command.spec, &reply, took);
        self.audit(&command, &reply);
        self.timed_until(&[command], took);
        self.answer(reply);
    }
}

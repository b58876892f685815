//! The forwarding port: which requests need the home of their namespace, and the interface through
//! which they get there. `batch::forwarding` collects them, and `router::forwarding` executes them.

use super::backend::SessionView;
use super::batch_limits::BatchLimits;
use super::blocked::BlockedClient;
use super::deadline::Deadline;
use super::local;
use bytes::Bytes;
use flotilla_group::messages::forwarding::Step;
use flotilla_group::messages::transaction::{Watch, watch_reply, watched};
use flotilla_protocol::command::{Command, Family, Flags, Id, Place};
use flotilla_protocol::resp::Reply;
use flotilla_script::is_read_only_script;
use flotilla_topology::api::Home;
use flotilla_topology::ids::{GroupId, NamespaceId};
use futures::future::BoxFuture;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Executes requests in the home of their namespace, which may be this cluster.
pub(crate) trait Forwarder: Send + Sync + 'static {
    /// Executes steps in order. Once it returns, reads in this cluster see their writes.
    fn execute_at_home(self: Arc<Self>, request: HomeRequest) -> BoxFuture<'static, HomeReplies>;

    /// Whether [`Forwarder::read_source`] is known to be this cluster, without any wait.
    fn reads_locally(&self, namespace: NamespaceId) -> bool;

    /// Where a namespace is read.
    fn read_source(&self, namespace: NamespaceId) -> BoxFuture<'_, ReadSource>;

    /// Whether the format level allows a request with [`HomeRequest::is_read`].
    fn may_read_at_home(&self, namespace: NamespaceId) -> bool;

    /// As [`Backend::wait`](super::Backend::wait), but the command is executed in the home.
    fn wait_for_home(
        self: Arc<Self>,
        session: SessionView,
        command: Command,
        blocked: BlockedClient,
    ) -> BoxFuture<'static, Option<Reply>>;
}

/// Where a forwarding port reads.
pub(crate) enum ReadSource {
    Local,
    /// With the reply to a command that cannot be sent there, unless that is executed locally.
    Home(Option<Reply>),
    /// With the reply to every read.
    Nowhere(Reply),
}

/// What a connection to the forwarding port remembers.
#[derive(Default)]
pub(super) struct Forwarded {
    /// The assignment under which its oldest watch began.
    pub(super) watched_home: Option<Home>,
    /// This cluster's copy of a key that it has watched since then has an expiry.
    pub(super) watches_an_expiry: bool,
    pub(super) past: Past,
}

/// A connection either writes or has reads refused with `-LOADING`, but never both. redis-py repeats
/// a whole pipeline after that reply, and a server cannot tell where a pipeline ends.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Past {
    #[default]
    Neither,
    /// A write may have been applied, so reads are refused with `-TRYAGAIN`.
    Written,
    /// A command has got `-LOADING`, so writes need a new connection.
    Loading,
}

/// Consecutive requests of one connection.
pub(crate) struct HomeRequest {
    pub(crate) session: SessionView,
    pub(crate) steps: Vec<Step>,
    /// Limits the replies, and knows whether the client is still connected. It has no deadline.
    pub(crate) limits: BatchLimits,
    pub(crate) deadline: Option<Deadline>,
    /// The step is a blocking command. It gets one attempt, since its caller does the waiting.
    pub(crate) is_blocking: bool,
    /// The steps only read, and their replies need not wait for this cluster.
    pub(crate) is_read: bool,
    /// They are read at the home even if this cluster's copy is usable.
    pub(crate) needs_home_clock: bool,
    /// The assignment under which the first watch of a transaction began.
    pub(crate) watched_home: Option<Home>,
    /// The description of the client, if a step is a bulk delete.
    pub(crate) deleter: Option<String>,
    /// Ends the wait for a home when the connection must close.
    pub(crate) stop: Option<CancellationToken>,
}

/// The result of a [`HomeRequest`].
pub(crate) struct HomeReplies {
    /// One for each step.
    pub(crate) replies: Vec<Reply>,
    /// The assignment under which the last attempt was made, if the namespace has a home.
    pub(crate) home: Option<Home>,
    /// This cluster was not that home.
    pub(crate) is_forwarded: bool,
    /// The positions of the steps that were not executed, and that no later step has overtaken.
    pub(crate) unapplied: Vec<usize>,
}

/// Whether a command is executed in the home. `EXEC` stands for a transaction that is.
#[inline]
pub(super) fn needs_home(command: &Command) -> bool {
    let spec = command.spec;
    match spec.id {
        Id::Exec | Id::Fcall | Id::Function => true,
        // A prepared EVALSHA has its body too.
        Id::Eval | Id::EvalSha => !is_read_only_script(&command.args[1]),
        _ => spec.flags.has(Flags::WRITE) || command.is_clean(),
    }
}

/// Whether the home can answer a read in place of this cluster. Cursors and blocked clients belong
/// to one cluster.
pub(super) fn is_portable_read(command: &Command) -> bool {
    command.spec.place == Place::Group
        && !command.spans_groups()
        && !matches!(command.spec.id, Id::Hscan | Id::Sscan | Id::Zscan)
        && !command.may_block()
        && !is_message(command)
        && !Step::Command(command.clone()).writes()
}

/// Whether a command is a message, which is published in the client's own cluster.
pub(crate) fn is_message(command: &Command) -> bool {
    command.spec.family == Family::PubSub
}

/// Refuses a command whose meaning would change whenever the home moves.
#[inline]
pub(super) fn admit(command: &Command) -> Result<(), Reply> {
    let name = match command.spec.id {
        Id::Migrate => command.spec.name,
        Id::FtDropIndex if command.args[2..].iter().any(|it| it.eq_ignore_ascii_case(b"dd")) => {
            "ft.dropindex dd"
        }
        _ if local::regions::is_one(command) => local::display_name(command),
        _ => return Ok(()),
    };
    Err(Reply::error(format!(
        "ERR '{name}' is not available on the forwarding port: use the plain port"
    )))
}

/// The reply to [`Step::Watch`]. Only the home interprets the group in it.
pub(crate) fn watches_reply(watches: &[Watch]) -> Reply {
    let Some(first) = watches.first() else { return Reply::error("ERR WATCH needs a key") };
    let start = watch_reply(first.since, watches.iter().map(|watch| watch.since.end_ms));
    Reply::Array(vec![Reply::Int(first.group.0.into()), start])
}

/// Reads what [`watches_reply`] returned. The error is the reply to WATCH.
pub(super) fn watches_in(reply: Reply, keys: Vec<Bytes>) -> Result<Vec<Watch>, Reply> {
    let Reply::Array(parts) = reply else { return Err(reply) };
    let watches = match &parts[..] {
        [Reply::Int(group), start] => {
            u32::try_from(*group).ok().and_then(|group| watched(GroupId(group), keys, start))
        }
        _ => None,
    };
    watches.ok_or_else(|| Reply::error("ERR the home's answer to WATCH cannot be read"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_group::messages::transaction::WatchStart;
    use flotilla_group::testing::command;

    #[test]
    fn writes_and_scripts_that_may_write_need_the_home() {
        for line in ["SET k v", "GETEX k", "BLPOP q 0", "EVAL s 0", "FCALL f 0", "FLUSHDB"] {
            assert!(needs_home(&command(line)), "{line}");
        }
        for line in ["GET k", "PUBLISH c m", "EVAL_RO s 0", "FCALL_RO f 0", "SCAN 0"] {
            assert!(!needs_home(&command(line)), "{line}");
        }
        let mut flagged = command("EVAL s 0");
        flagged.args[1] = "#!lua flags=no-writes\nreturn 1".into();
        assert!(!needs_home(&flagged));
    }

    #[test]
    fn watches_survive_their_reply() {
        let watch = |key: &'static str, end_ms| Watch {
            group: GroupId(7),
            key: key.into(),
            since: WatchStart { term: 2, run: u64::MAX, change: 3, end_ms },
        };
        let (watches, keys) = (vec![watch("a", 0), watch("b", 9)], vec!["a".into(), "b".into()]);
        assert_eq!(watches_in(watches_reply(&watches), keys), Ok(watches));
        assert_eq!(watches_in(Reply::error("ERR x"), Vec::new()), Err(Reply::error("ERR x")));
    }
}

//! Limits on the replies of one batch of commands, applied to each reply as soon as it exists.
//!
//! A reply's size is not known before it is built. So it is built, and then either charged to the
//! clients' memory budget or dropped at once, with no wait in between. Uncharged replies are
//! therefore bounded by the number of threads, not by the number of clients.
//!
//! A read whose reply was dropped is *postponed*: the connection sends what it has, waits for
//! memory, and executes the read again. A write cannot be repeated, so its reply may use all of the
//! budget, and is replaced by an unknown outcome if even that is not enough.

use super::deadline::Deadline;
use super::memory::{ReplyMemory, Share};
use super::presence::Presence;
use super::releases::Releases;
use flotilla_group::messages::exec::REPLY_BYTES_MAX;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::{COMMAND_REPLY_BYTES_MAX, Reply};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

/// The size of pipelined transactions that form one request. Larger ones would gain nothing
/// from sharing a sync.
pub(crate) const SERIES_BYTES_MAX: usize = 1 << 20;

/// A reply this small is never dropped: the error in its place would be no smaller.
const TINY_REPLY_BYTES: usize = 160;

/// The kinds of commands in a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// One command, whose reply may come in parts from several groups.
    Single,
    /// Several reads, any of which can be postponed.
    Reads,
    /// Several commands with a write among them, and the bytes that their replies may take.
    Mixed(usize),
}

/// The memory and time that one batch may take.
#[derive(Debug)]
pub struct BatchLimits {
    kind: Kind,
    memory: Option<Arc<ReplyMemory>>,
    deadline: Option<Deadline>,
    /// Set if the batch writes, and its client has a connection.
    pub(crate) presence: Option<Arc<Presence>>,
    /// Set if the caller accepts provisional replies.
    pub(crate) releases: Option<Arc<Releases>>,
    /// The caller resends refused commands, so no later stage of the batch may overtake them.
    pub(crate) stops_at_refusal: bool,
    /// Other clients wait for this batch, so it is refused where it would wait for a large command.
    pub(crate) is_shared: bool,
    /// Bytes of the replies so far.
    bytes: AtomicUsize,
    postponing: AtomicBool,
}

/// The result of a batch.
#[derive(Debug)]
pub struct Executed {
    /// The replies to the first commands, or to all.
    pub replies: Vec<Reply>,
    /// The remaining commands, all of them reads, which are to be executed again.
    pub postponed: Vec<Command>,
    /// The commands that were answered, for the slow log.
    pub commands: Vec<Command>,
}

impl BatchLimits {
    /// Limits for `commands`. Without `memory`, nothing is charged or postponed.
    pub fn new(
        commands: &[Command],
        reply_bytes_max: usize,
        memory: Option<Arc<ReplyMemory>>,
        deadline: Option<Deadline>,
    ) -> BatchLimits {
        let kind = match commands {
            [_] => Kind::Single,
            _ if memory.is_some() && commands.iter().all(|one| !one.spec.is_write()) => Kind::Reads,
            _ => Kind::Mixed(reply_bytes_max),
        };
        BatchLimits {
            kind,
            memory,
            deadline,
            presence: None,
            releases: None,
            stops_at_refusal: false,
            is_shared: false,
            bytes: 0.into(),
            postponing: false.into(),
        }
    }

    /// Limits for replies whose commands have been executed already: only memory counts.
    pub fn of_memory(memory: Arc<ReplyMemory>) -> BatchLimits {
        BatchLimits::of_writes(usize::MAX, Some(memory))
    }

    /// Limits without a deadline, for requests of which none can be postponed.
    pub(crate) fn of_writes(bytes_max: usize, memory: Option<Arc<ReplyMemory>>) -> BatchLimits {
        BatchLimits { kind: Kind::Mixed(bytes_max), ..BatchLimits::new(&[], 0, memory, None) }
    }

    /// Limits for a transaction, whose reply the caller admits.
    pub(crate) fn of_request(
        deadline: Option<Deadline>,
        presence: Option<Arc<Presence>>,
    ) -> BatchLimits {
        BatchLimits { deadline, presence, ..BatchLimits::of_writes(usize::MAX, None) }
    }

    /// The same limits with this deadline.
    pub(crate) fn until(self, deadline: Option<Deadline>) -> BatchLimits {
        BatchLimits { deadline, ..self }
    }

    /// The reply deadline, if there is one. It ends if the client closes while its batch waits.
    pub fn deadline(&self) -> Option<Deadline> {
        self.deadline.filter(|_| !self.presence.as_ref().is_some_and(|it| it.has_closed()))
    }

    /// The reply to commands that have not started yet, if no more may start.
    pub fn refusal(&self) -> Option<Reply> {
        self.beyond(self.bytes.load(Relaxed)).or_else(|| self.deadline()?.refusal())
    }

    /// The reply to further commands, if `bytes` of replies exceed the batch's limit.
    fn beyond(&self, bytes: usize) -> Option<Reply> {
        match self.kind {
            Kind::Single if bytes > COMMAND_REPLY_BYTES_MAX => Some(Reply::too_large()),
            Kind::Reads if bytes > REPLY_BYTES_MAX || self.postponing.load(Relaxed) => {
                Some(self.postpone())
            }
            Kind::Mixed(max) if bytes > max => Some(pipeline_too_large()),
            _ => None,
        }
    }

    /// Returns the reply to a command, or to one group's part of it, or an error in its place.
    pub fn admit(&self, reply: Reply, writes: bool) -> Reply {
        let (before, size) = (self.bytes.load(Relaxed), reply.size());
        let is_single = self.kind == Kind::Single;
        let refusal = match size <= TINY_REPLY_BYTES || reply.is_error() {
            true => None,
            false if writes => self.admit_write(before + size),
            false if is_single => self.admit_read(before + size, before + size, before + size),
            false => self.admit_read(before, before + size, size),
        };
        // The dropped parts of a single reply still count, to find what the whole needs.
        if refusal.is_none() || is_single {
            self.bytes.store(before + size, Relaxed);
        }
        refusal.unwrap_or(reply)
    }

    fn admit_write(&self, total: usize) -> Option<Reply> {
        let fits = self.memory.as_ref()?.cover(total, Share::All);
        (!fits).then(|| {
            super::unknown_outcome(
                "UNKNOWN outcome: this command may have been applied, but its reply was dropped \
                 because this node's clients together have reached limits.clients_memory_max",
            )
        })
    }

    /// `counted` is compared with the batch's limit, `total` is charged, and `alone` is what this
    /// command would need in a batch of its own.
    fn admit_read(&self, counted: usize, total: usize, alone: usize) -> Option<Reply> {
        if let Some(refusal) = self.beyond(counted) {
            return Some(refusal);
        }
        let memory = self.memory.as_ref()?;
        if !memory.could_hold(alone) {
            return Some(Reply::error(
                "ERR the reply is larger than limits.clients_memory_max: ask for fewer keys or \
                 fields at once",
            ));
        }
        if memory.cover(total, Share::Reads) {
            return None;
        }
        memory.want(alone);
        Some(self.postpone())
    }

    fn postpone(&self) -> Reply {
        self.postponing.store(true, Relaxed);
        out_of_memory()
    }

    /// Ends the batch. `commands` returns all of its commands.
    pub fn finish(
        &self,
        mut replies: Vec<Reply>,
        commands: impl FnOnce() -> Vec<Command>,
    ) -> Executed {
        if !self.postponing.load(Relaxed) {
            return Executed { replies, postponed: Vec::new(), commands: commands() };
        }
        // A read that is followed by a write cannot be repeated, since it would see that write. It
        // keeps its error.
        let mut commands = commands();
        let reads_from =
            commands.iter().rposition(|one| one.spec.is_write()).map_or(0, |at| at + 1);
        let marker = out_of_memory();
        let first = (reads_from..replies.len()).find(|index| replies[*index] == marker);
        let answered = first.unwrap_or(replies.len());
        replies.truncate(answered);
        Executed { replies, postponed: commands.split_off(answered), commands }
    }
}

/// The reply to a command that follows too many bytes of replies in a batch that writes.
pub(crate) fn pipeline_too_large() -> Reply {
    Reply::error(
        "ERR not executed: the earlier replies in this pipeline are too large \
         (limits.output_bytes_max); send fewer commands at once",
    )
}

/// The reply to a read for which no memory could be found.
pub(super) fn out_of_memory() -> Reply {
    Reply::error(
        "TRYAGAIN not read: this node's clients together have reached limits.clients_memory_max",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::memory::Budget;
    use flotilla_group::testing::command;

    const MIB: usize = 1 << 20;

    fn value(mib: usize) -> Reply {
        Reply::bulk(vec![0; mib * MIB])
    }

    fn limits(lines: &[&str], budget: &Arc<Budget>) -> (BatchLimits, Vec<Command>) {
        let commands: Vec<Command> = lines.iter().map(|line| command(line)).collect();
        let memory = Some(ReplyMemory::new(budget.clone()));
        (BatchLimits::new(&commands, 128 * MIB, memory, None), commands)
    }

    #[test]
    fn the_parts_of_a_split_reply_share_one_reply_limit() {
        let (limits, _) = limits(&["MGET a b c"], &Budget::new(1024 * MIB));
        assert!(!limits.admit(value(30), false).is_error());
        assert!(limits.refusal().is_none());
        assert!(limits.admit(value(30), false) == Reply::too_large());
        assert_eq!(limits.refusal(), Some(Reply::too_large()), "no further group is asked");
    }

    #[test]
    fn reads_after_a_large_reply_are_postponed_although_there_is_memory() {
        let (limits, commands) = limits(&["GET a", "GET b", "GET c"], &Budget::new(1024 * MIB));
        let first = limits.admit(value(16), false);
        let replies = vec![first, limits.refusal().unwrap(), Reply::Null];
        let executed = limits.finish(replies, || commands.clone());
        assert_eq!((executed.replies.len(), &executed.postponed[..]), (1, &commands[1..]));
    }

    #[test]
    fn only_reads_after_the_last_write_are_repeated() {
        let budget = Budget::new(8 * MIB);
        let lines = ["GET a", "GET a", "GETDEL b", "GETDEL a", "GET c"];
        let (limits, commands) = limits(&lines, &budget);
        let replies = [(4, false), (5, false), (3, true), (4, true), (4, false)];
        let replies = replies.map(|(mib, writes)| limits.admit(value(mib), writes));
        assert!(budget.used() <= 8 * MIB);
        let Executed { replies, postponed, .. } =
            limits.finish(replies.to_vec(), || commands.clone());
        assert_eq!(postponed, commands[4..]);
        assert!(replies[1] == out_of_memory());
        assert!(!replies[0].is_error() && !replies[2].is_error());
        assert!(replies[3].is_error() && replies[3].may_have_written());
        drop(limits);
        assert_eq!(budget.used(), 0);
    }
}

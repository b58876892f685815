//! A connection's transaction state: the commands queued since MULTI, and the watched keys.
//!
//! Pure state, like the session that holds it. Error texts and the order of checks match Redis.
//! Invariant: after a failure to queue a command or to watch a key, EXEC executes nothing.

use super::local::display_name;
use bytes::Bytes;
use flotilla_group::messages::transaction::{Transaction, WATCHES_MAX, Watch, refusal, too_large};
use flotilla_protocol::command::{Command, Family, Id, Place};
use flotilla_protocol::resp::Reply;
use flotilla_topology::ids::{GroupId, NamespaceId};

/// Stands for the group of a watch that began in another namespace than its transaction's. Only the
/// connection knows that: a map forgets dropped groups, like those that a split has replaced.
pub(crate) const FOREIGN_GROUP: GroupId = GroupId(!0);

/// A queued command.
enum Queued {
    /// Executed by the group.
    Group(Command),
    /// Answered by the connection, after the group has executed its part.
    Local(Command),
    /// A scripting command that the node answered when EXEC began.
    Answered(Command, Reply),
}

/// Whether a command only describes the server or the connection, and can be queued.
pub(super) fn is_report(command: &Command) -> bool {
    match command.spec.id {
        Id::Info | Id::Role | Id::LastSave | Id::Lolwut | Id::Command | Id::PubSub => true,
        Id::Acl | Id::Client | Id::Config => matches!(
            display_name(command),
            "acl|whoami"
                | "client|getname"
                | "client|id"
                | "client|info"
                | "client|list"
                | "config|get"
        ),
        _ => false,
    }
}

/// Whether the connection answers a command of a transaction itself.
fn is_local(command: &Command) -> bool {
    let spec = command.spec;
    is_report(command)
        || match spec.id {
            Id::Ping | Id::Echo | Id::Time | Id::Unwatch | Id::Select => true,
            Id::Wait | Id::WaitAof => true,
            Id::Client => matches!(display_name(command), "client|setname" | "client|setinfo"),
            _ => (spec.family, spec.place) == (Family::PubSub, Place::Connection),
        }
}

/// The commands queued since MULTI.
#[derive(Default)]
struct Queue {
    commands: Vec<Queued>,
    bytes: usize,
    /// A command could not be queued.
    broken: bool,
    /// A SELECT is queued.
    selects: bool,
}

/// One connection's transaction.
#[derive(Default)]
pub(super) struct Pending {
    queue: Option<Queue>,
    watches: Vec<(NamespaceId, Watch)>,
    /// A WATCH failed, so the transaction that relies on it must not execute.
    unwatched: bool,
}

/// A complete transaction, ready for EXEC.
pub(super) struct Closed {
    commands: Vec<Queued>,
    watches: Vec<(NamespaceId, Watch)>,
}

impl Pending {
    /// Whether the connection is between MULTI and EXEC.
    pub(super) fn is_open(&self) -> bool {
        self.queue.is_some()
    }

    /// Whether any key is watched.
    pub(super) fn has_watches(&self) -> bool {
        !self.watches.is_empty()
    }

    /// Whether a watched key, or one of its fields, has an expiry.
    pub(super) fn watches_an_expiry(&self) -> bool {
        self.watches.iter().any(|(_, watch)| watch.since.end_ms != 0)
    }

    /// The commands queued since MULTI.
    pub(super) fn queued(&self) -> impl Iterator<Item = &Command> {
        let all = self.queue.iter().flat_map(|queue| &queue.commands);
        all.map(
            |(Queued::Group(command) | Queued::Local(command) | Queued::Answered(command, _))| {
                command
            },
        )
    }

    /// The queued commands for a group that meet a condition.
    pub(super) fn queued_where(&self, condition: impl Fn(&Command) -> bool) -> Vec<&Command> {
        let queued = self.queue.iter().flat_map(|queue| &queue.commands);
        let found = queued.filter_map(|queued| match queued {
            Queued::Group(command) if condition(command) => Some(command),
            _ => None,
        });
        found.collect()
    }

    /// The approximate memory of the queued commands and watches.
    pub(super) fn bytes(&self) -> usize {
        let watched = |(_, watch): &(_, Watch)| size_of::<Watch>() + watch.key.len();
        let queued = self.queue.as_ref().map_or(0, |queue| queue.bytes);
        queued + self.watches.iter().map(watched).sum::<usize>()
    }

    /// Whether one of these connection-local commands is queued.
    pub(super) fn has_local(&self, is_one: impl Fn(Id) -> bool) -> bool {
        let mut queued = self.queue.iter().flat_map(|queue| &queue.commands);
        queued.any(|queued| matches!(queued, Queued::Local(command) if is_one(command.spec.id)))
    }

    /// Handles MULTI.
    pub(super) fn open(&mut self) -> Reply {
        if self.is_open() {
            return Reply::error("ERR MULTI calls can not be nested");
        }
        self.queue = Some(Queue::default());
        Reply::Ok
    }

    /// Handles DISCARD.
    pub(super) fn discard(&mut self) -> Reply {
        if !self.is_open() {
            return Reply::error("ERR DISCARD without MULTI");
        }
        *self = Pending::default();
        Reply::Ok
    }

    /// Handles UNWATCH.
    pub(super) fn unwatch(&mut self) -> Reply {
        self.watches.clear();
        self.unwatched = false;
        Reply::Ok
    }

    /// Fails any open transaction because a request was refused before execution, and returns the
    /// reply. `exec` says whether the request was EXEC.
    pub(super) fn refused(&mut self, exec: bool, reply: Reply) -> Reply {
        if let Some(queue) = &mut self.queue {
            queue.broken = true;
        }
        let Reply::Error(line) = &reply else { return reply };
        if !exec {
            return reply;
        }
        *self = Pending::default();
        let why = line.strip_prefix(b"ERR ").unwrap_or(line);
        let head = &b"EXECABORT Transaction discarded because of: "[..];
        Reply::Error(Bytes::from([head, why].concat()))
    }

    /// Queues a command and returns its reply. `may` checks commands that go to a group.
    pub(super) fn queue(
        &mut self,
        command: Command,
        may: impl FnOnce(&Command) -> Result<(), Reply>,
    ) -> Reply {
        let Some(queue) = &mut self.queue else { return Reply::error("ERR there is no MULTI") };
        let local = is_local(&command);
        queue.selects |= command.spec.id == Id::Select;
        let refused = match (local, refusal(&command)) {
            (true, _) => None,
            _ if command.spec.id == Id::Script => None, // answered by `Closed::prepared`
            (false, Some(reply)) => Some(reply),
            (false, None) if queue.selects => None, // EXEC checks it in its namespace
            (false, None) => may(&command).err(),
        };
        let bytes = queue.bytes + command.size();
        if let Some(reply) = refused.or_else(|| too_large(queue.commands.len() + 1, bytes)) {
            queue.broken = true;
            return reply;
        }
        // Copy the arguments, because slices would keep whole input buffers alive.
        let args = command.args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
        let command = Command { spec: command.spec, args };
        queue.bytes = bytes;
        queue.commands.push(if local { Queued::Local(command) } else { Queued::Group(command) });
        Reply::status("QUEUED")
    }

    /// Returns the keys that are not watched yet. The error is the reply to WATCH.
    pub(super) fn not_watched(
        &mut self,
        namespace: NamespaceId,
        keys: &[Bytes],
    ) -> Result<Vec<Bytes>, Reply> {
        let known = |key: &Bytes| {
            let mut watches = self.watches.iter();
            watches.any(|(of, watch)| *of == namespace && watch.key == key)
        };
        let mut new: Vec<Bytes> = Vec::new();
        for key in keys {
            if !known(key) && !new.contains(key) {
                new.push(Bytes::copy_from_slice(key));
            }
            if self.watches.len() + new.len() > WATCHES_MAX {
                self.unwatched = true;
                let line =
                    format!("ERR a connection may watch at most {WATCHES_MAX} keys: UNWATCH some");
                return Err(Reply::error(line));
            }
        }
        Ok(new)
    }

    /// Records the result of a WATCH, and returns its reply.
    pub(super) fn watched(
        &mut self,
        namespace: NamespaceId,
        watched: Result<Vec<Watch>, Reply>,
    ) -> Reply {
        match watched {
            Ok(watches) => {
                self.watches.extend(watches.into_iter().map(|watch| (namespace, watch)));
                Reply::Ok
            }
            Err(reply) => {
                // A redirected client runs the whole transaction on the other node.
                let moved = matches!(&reply, Reply::Error(line) if line.starts_with(b"MOVED "));
                self.unwatched |= !moved;
                reply
            }
        }
    }

    /// Takes the transaction for EXEC, and resets the state. The error is the reply to EXEC.
    pub(super) fn close(&mut self) -> Result<Closed, Reply> {
        if !self.is_open() {
            return Err(Reply::error("ERR EXEC without MULTI"));
        }
        let Pending { queue, watches, unwatched } = std::mem::take(self);
        let queue = queue.unwrap_or_default();
        if queue.broken {
            let line = "EXECABORT Transaction discarded because of previous errors.";
            return Err(Reply::error(line));
        }
        if unwatched {
            let line = "EXECABORT Transaction discarded because WATCH failed before it: see the \
                        reply to WATCH.";
            return Err(Reply::error(line));
        }
        Ok(Closed { commands: queue.commands, watches })
    }
}

impl Closed {
    /// The queued commands, if one of them is a SELECT.
    pub(super) fn with_select(&self) -> Option<impl Iterator<Item = &Command>> {
        let all = self.commands.iter().map(
            |(Queued::Group(command) | Queued::Local(command) | Queued::Answered(command, _))| {
                command
            },
        );
        all.clone().any(|command| command.spec.id == Id::Select).then_some(all)
    }

    /// The scripting commands with their positions. Each must be [prepared](Closed::prepared).
    pub(super) fn scripts(&self) -> Vec<(usize, Command)> {
        let script = |(index, queued): (usize, &Queued)| match queued {
            Queued::Group(command) if command.spec.family == Family::Scripting => {
                Some((index, command.clone()))
            }
            _ => None,
        };
        self.commands.iter().enumerate().filter_map(script).collect()
    }

    /// Replaces a scripting command by its prepared form, or by its reply.
    pub(super) fn prepared(&mut self, index: usize, prepared: Result<Command, Reply>) {
        let Queued::Group(command) = &self.commands[index] else { return };
        self.commands[index] = match prepared {
            Ok(prepared) => Queued::Group(prepared),
            Err(reply) => Queued::Answered(command.clone(), reply),
        };
    }

    /// The commands that the group executes.
    pub(super) fn for_group(&self) -> impl Iterator<Item = &Command> {
        self.commands.iter().filter_map(|queued| match queued {
            Queued::Group(command) => Some(command),
            Queued::Local(_) | Queued::Answered(..) => None,
        })
    }

    /// The group's part in a namespace; none if the connection can answer by itself.
    pub(super) fn transaction(&mut self, namespace: Option<NamespaceId>) -> Option<Transaction> {
        let marked = |(of, watch): (NamespaceId, Watch)| match Some(of) == namespace {
            true => watch,
            false => Watch { group: FOREIGN_GROUP, ..watch },
        };
        let watches: Vec<Watch> =
            std::mem::take(&mut self.watches).into_iter().map(marked).collect();
        let then: Vec<Command> = self.for_group().cloned().collect();
        let nothing = watches.is_empty() && then.is_empty();
        (!nothing).then(|| Transaction { watches, then, ..Transaction::default() })
    }

    /// Pairs each command with its reply, given those of the group. A local command has none yet.
    pub(super) fn with_replies(self, of_group: Vec<Reply>) -> Vec<(Command, Option<Reply>)> {
        let mut of_group = of_group.into_iter();
        let missing = || Reply::error("ERR the group returned no reply");
        let paired = self.commands.into_iter().map(|queued| match queued {
            Queued::Local(command) => (command, None),
            Queued::Group(command) => (command, Some(of_group.next().unwrap_or_else(missing))),
            Queued::Answered(command, reply) => (command, Some(reply)),
        });
        paired.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_group::messages::transaction::WatchStart;

    #[test]
    fn a_watch_keeps_its_group_only_in_the_namespace_where_it_began() {
        for (namespace, group) in [(1, GroupId(7)), (2, FOREIGN_GROUP)] {
            let since = WatchStart { term: 1, run: 1, change: 0, end_ms: 0 };
            let watch = Watch { group: GroupId(7), key: Bytes::from_static(b"k"), since };
            let mut pending = Pending::default();
            assert_eq!(pending.watched(NamespaceId(1), Ok(vec![watch])), Reply::Ok);
            assert_eq!(pending.open(), Reply::Ok);
            let transaction = pending.close().unwrap().transaction(Some(NamespaceId(namespace)));
            assert_eq!(transaction.unwrap().watches[0].group, group);
        }
    }
}

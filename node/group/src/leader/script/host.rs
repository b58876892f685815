//! Executes the commands of a script. They have passed no router, so every check that a client's
//! command gets on its way is repeated here.

use crate::leader::transaction::Draft;
use crate::leader::{Leader, LeaderClock};
use crate::messages::script::Caller;
use bytes::Bytes;
use flotilla_eval::admission::admit;
use flotilla_eval::colocation::{may_use_together, needs_all_slots, uses_all_keys};
use flotilla_model::MessageKind;
use flotilla_model::view::Rows;
use flotilla_protocol::acl::{Rights, namespace_named};
use flotilla_protocol::command::{
    Command, CommandError, Flags, Id, Place, is_container, lookup, refusal_of, subcommand,
};
use flotilla_protocol::resp::Reply;
use flotilla_script::{Host, REDIS_VERSION};
use flotilla_topology::policy::{DiskRoom, Policy};
use flotilla_topology::slot::SlotRange;
use std::io;
use std::sync::Arc;

/// The host of one call.
pub(super) struct Commands<'a> {
    pub(super) leader: &'a mut Leader,
    pub(super) rows: &'a dyn Rows,
    pub(super) clock: LeaderClock,
    pub(super) draft: &'a mut Draft,
    pub(super) caller: &'a Caller,
    /// `None` if the caller may do anything.
    pub(super) rights: Option<Arc<Rights>>,
    pub(super) may_write: bool,
    /// Why the host aborted the call: an error for the client, or a failed read.
    pub(super) end: Option<io::Result<Reply>>,
    /// The call has executed a command that more partitions may refuse.
    pub(super) mixed: bool,
}

/// Why a command was not executed.
enum Refusal {
    /// The script gets this error, and may go on.
    Error(Reply),
    /// The call ends without effect.
    End(io::Result<Reply>),
}

impl From<Reply> for Refusal {
    fn from(error: Reply) -> Refusal {
        Refusal::Error(error)
    }
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Refusal {
        Refusal::End(Err(error))
    }
}

impl Host for Commands<'_> {
    fn call(&mut self, args: Vec<Bytes>) -> Option<Reply> {
        match self.execute(args) {
            Ok(reply) | Err(Refusal::Error(reply)) => Some(reply),
            Err(Refusal::End(end)) => {
                self.end = Some(end);
                None
            }
        }
    }

    fn is_allowed(&mut self, args: Vec<Bytes>) -> Option<bool> {
        let spec = lookup(args.first()?)?;
        // Redis answers for a command without its arguments too.
        let mut args = args;
        args.resize(args.len().max(spec.arity.unsigned_abs().into()), Bytes::new());
        Some(self.check_rights(&Command { spec, args }).is_ok())
    }
}

impl Commands<'_> {
    /// Counts a finished call that has mixed slots, unless the router saw that in the declared
    /// keys. A postponed call counts when it is repeated.
    pub(super) fn count_mixed(&self, name: &'static str, declared: &[Bytes]) {
        let is_in_slot = |key: &Bytes| Some(self.leader.policy.slot(key)) == self.draft.slot;
        if self.mixed && !self.draft.is_postponed() && declared.iter().all(is_in_slot) {
            self.leader.mixed_scripts.count(name);
        }
    }

    fn execute(&mut self, args: Vec<Bytes>) -> Result<Reply, Refusal> {
        let command = parse(args)?;
        self.check_kind(&command)?;
        self.check_rights(&command)?;
        if command.spec.is_write() && !self.may_write {
            let line = "ERR Write commands are not allowed from read-only scripts.";
            return Err(Reply::error(line).into());
        }
        if let Some(refusal) = self.leader.refuse_call(&command) {
            return Err(refusal.into());
        }
        if command.spec.place == Place::Connection {
            return Ok(self.answer(&command));
        }
        self.check_policy(&command)?;
        self.check_keys(&command)?;
        let reply = self.leader.draft(self.rows, self.clock, &command, self.draft)?;
        match self.draft.too_large() {
            Some(error) => Err(Refusal::End(Ok(error))),
            None => Ok(reply),
        }
    }

    /// Refuses commands that have no meaning inside one group's entry.
    fn check_kind(&self, command: &Command) -> Result<(), Reply> {
        let spec = command.spec;
        let is_allowed = match spec.place {
            Place::Connection if spec.id == Id::PubSub => counted_kind(command).is_some(),
            Place::Connection => {
                matches!(spec.id, Id::Ping | Id::Echo | Id::Time | Id::Info | Id::Select)
            }
            Place::Group if command.spans_groups() => false,
            // A blocking command is evaluated once, and does not wait.
            Place::Group => spec.is_blocking() || !spec.flags.has(Flags::NOSCRIPT),
            Place::EveryGroup => uses_all_keys(command),
            Place::Transaction => false,
        };
        if !is_allowed {
            return Err(Reply::error("ERR This Redis command is not allowed from script"));
        }
        if spec.place == Place::EveryGroup && self.leader.context.slots != SlotRange::ALL {
            return Err(Reply::error(format!(
                "ERR a script can call '{}' only in a namespace with one partition",
                spec.name
            )));
        }
        Ok(())
    }

    /// Checks a command against the caller's access rights.
    fn check_rights(&self, command: &Command) -> Result<(), Reply> {
        let Some(rights) = &self.rights else { return Ok(()) };
        rights.check(command).map_err(|denied| denied.script_reply())
    }

    fn check_policy(&self, command: &Command) -> Result<(), Refusal> {
        let Err(error) = self.leader.admit_call(command) else { return Ok(()) };
        // A full disk allows the removal from one list and refuses the push to the next. Scripts
        // do not expect that, because Redis checks its memory only before the first write.
        let mut with_room: Policy = self.leader.policy;
        (with_room.disk, with_room.over_size_limit) = (DiskRoom::Enough, false);
        match self.draft.has_writes() && admit(&with_room, command).is_ok() {
            true => Err(Refusal::End(Ok(error))),
            false => Err(Refusal::Error(error)),
        }
    }

    /// A key of another group would be stored where no client finds it. In a synced namespace a
    /// peer may have other groups, and would refuse an entry with several slots for good.
    fn check_keys(&mut self, command: &Command) -> Result<(), Refusal> {
        let leader = &mut *self.leader;
        let is_synced = leader.run.synced(&leader.context, self.rows)?.is_on();
        let routing = leader.policy.options.routing;
        let mut slots =
            self.draft.slot.into_iter().chain(command.keys().map(|key| routing.slot(key)));
        let first = slots.next();
        // A call without a declared key runs in the first group, so any key may be out of its reach.
        let (own, mut mixed) = (self.draft.slot, false);
        let slots = first.into_iter().chain(slots).inspect(|slot| mixed |= Some(*slot) != own);
        if !may_use_together(&leader.policy, is_synced, leader.context.slots, slots) {
            if leader.context.slots == SlotRange::ALL {
                leader.mixed_scripts.count(flotilla_topology::api::MixedSlots::REFUSED);
            }
            let part = if routing.is_key() { "{hash tag}" } else { "routing prefix" };
            return Err(Refusal::Error(Reply::error(format!(
                "CROSSSLOT Script attempted to access a key outside its slot: declare a key and \
                 give all keys one {part}, or use a colocated namespace",
            ))));
        }
        let has_all_slots = leader.context.slots == SlotRange::ALL;
        self.mixed |= mixed || (has_all_slots && needs_all_slots(routing, command));
        self.draft.slot = first;
        Ok(())
    }

    /// Answers a command that a connection would answer itself.
    fn answer(&self, command: &Command) -> Reply {
        match (command.spec.id, &command.args[1..]) {
            (Id::Time, _) => {
                let ms = self.leader.run.clock_at(self.clock.wall_ms).ms();
                Reply::bulks([ms / 1000, ms % 1000 * 1000].map(|number| number.to_string()))
            }
            (Id::Info, _) => {
                let mode = if self.caller.is_cluster_client { "cluster" } else { "standalone" };
                Reply::Verbatim(Bytes::from(format!(
                    "# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:{mode}\r\n\r\n\
                     # Replication\r\nrole:master\r\n"
                )))
            }
            (Id::Select, [given]) => match self.leader.namespace.get() {
                Some(own) if own.as_bytes() == namespace_named(given) => Reply::Ok,
                _ => Reply::error("ERR SELECT of another database is not allowed from script"),
            },
            (Id::PubSub, [_, channels @ ..]) => {
                let audience = self.leader.run.overlay.audience.as_ref().zip(counted_kind(command));
                let pairs = channels.iter().flat_map(|name| {
                    let count = audience.map_or(0, |(all, kind)| all.direct_receivers(kind, name));
                    [Reply::Bulk(name.clone()), Reply::Int(count as i64)]
                });
                Reply::Array(pairs.collect())
            }
            (_, []) => Reply::status("PONG"),
            (_, [text]) => Reply::Bulk(text.clone()),
            _ => CommandError::arity(command.spec.name).reply(),
        }
    }
}

/// The kind of channel whose subscribers a PUBSUB command counts, if it does that.
fn counted_kind(command: &Command) -> Option<MessageKind> {
    match subcommand(Id::PubSub, &command.args).ok()?.name() {
        "numsub" => Some(MessageKind::Plain),
        "shardnumsub" => Some(MessageKind::Shard),
        _ => None,
    }
}

fn parse(args: Vec<Bytes>) -> Result<Command, Reply> {
    let unknown = || Reply::error("ERR Unknown Redis command called from script");
    let name = args.first().cloned().unwrap_or_default();
    let command = Command::parse(args).map_err(|error| match lookup(&name) {
        Some(_) => Reply::error("ERR Wrong number of args calling Redis command from script"),
        None if refusal_of(&name).is_some() => error.reply(),
        None => unknown(),
    })?;
    if command.args.len() > 1 && is_container(command.spec.id) {
        subcommand(command.spec.id, &command.args).map_err(|error| error.reply())?;
    }
    Ok(command)
}

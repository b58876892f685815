//! Publishes the [`Events`] of a command's table row, with the names, classes and order of Redis.

use crate::commands::shared::args::{CommandResult, is};
use crate::commands::streams::{delete, rows};
use crate::notify::{Class, KeyState, expired};
use crate::txn::Txn;
use bytes::Bytes;
use flotilla_protocol::command::{Command, Events, Family, Id, events_of};
use flotilla_protocol::resp::Reply;
use flotilla_topology::policy::TransferStep;
use std::collections::BTreeMap;
use std::io;

/// Executes a write with `execute`, and publishes its events.
pub(crate) fn notifying(
    txn: &mut Txn<'_>,
    command: &Command,
    execute: fn(&mut Txn<'_>, &Command) -> CommandResult,
) -> CommandResult {
    let (before, probed) = (states(txn, command)?, probe(txn, command)?);
    let reply = execute(txn, command)?;
    if reply.is_error() {
        return Ok(reply);
    }
    let (after, wrote) = (states(txn, command)?, txn.wrote());
    let probed = (probed, probe(txn, command)?);
    for (key, _) in before.iter().filter(|(key, it)| it.expired && !after[*key].expired) {
        expired::report(txn, key);
    }
    let keys = command.keys().collect();
    Report { txn, command, keys, before, after, wrote, probed }.all(&reply);
    Ok(reply)
}

type States<'c> = BTreeMap<&'c Bytes, KeyState>;

fn states<'c>(txn: &Txn<'_>, command: &'c Command) -> io::Result<States<'c>> {
    command.keys().map(|key| Ok((key, KeyState::of(txn, &txn.load(key)?)?))).collect()
}

/// The values that decide about an event, for commands whose reply does not show whether they
/// changed anything.
fn probe(txn: &Txn<'_>, command: &Command) -> io::Result<Vec<Option<Bytes>>> {
    let args = &command.args;
    let members = |key: &Bytes, first: usize, step: usize| {
        let key = txn.load(key)?;
        // Counted from the end, so that options need no parsing.
        args[first..].iter().rev().step_by(step).map(|name| txn.field(&key, name)).collect()
    };
    match events_of(command.spec) {
        Events::Bits => Ok(vec![txn.load(&args[1])?.string_or_summary()]),
        Events::Scores if command.spec.family == Family::Geo => members(&args[1], 4, 3),
        Events::Scores => members(&args[1], 3, 2),
        Events::SetMove => members(&args[2], 3, 1),
        events @ (Events::FieldGetEx | Events::FieldSetEx) => {
            let (key, step) = (txn.load(&args[1])?, 1 + usize::from(events == Events::FieldSetEx));
            let names = args.iter().skip(2 + field_options(args).len() + 2).step_by(step);
            // Only their presence matters, and values can be large.
            names.map(|name| Ok(txn.field(&key, name)?.map(|_| Bytes::new()))).collect()
        }
        Events::StreamDelete => delete::named_entries(txn, &txn.load(&args[1])?, args),
        Events::NewConsumer => {
            let at = match command.spec.id {
                Id::XreadGroup => {
                    args.iter().position(|arg| is(arg, "GROUP")).map_or(0, |at| at + 1)
                }
                _ => 2,
            };
            let Some([group, consumer]) = args.get(at..at + 2) else { return Ok(Vec::new()) };
            let name = rows::name(&rows::consumers_of(group), consumer);
            command.keys().map(|key| txn.field(&txn.load(key)?, &name)).collect()
        }
        _ => Ok(Vec::new()),
    }
}

/// The arguments of HGETEX or HSETEX between the key and the word FIELDS.
fn field_options(args: &[Bytes]) -> &[Bytes] {
    args[2..].split(|arg| is(arg, "FIELDS")).next().unwrap_or_default()
}

fn class_of(family: Family) -> Class {
    match family {
        Family::String | Family::Bitmap | Family::HyperLogLog => Class::STRING,
        Family::Hash => Class::HASH,
        Family::List => Class::LIST,
        Family::Set => Class::SET,
        Family::SortedSet | Family::Geo => Class::ZSET,
        Family::Stream => Class::STREAM,
        Family::Keyspace
        | Family::Transaction
        | Family::Connection
        | Family::Server
        | Family::PubSub
        | Family::Scripting
        | Family::Search => Class::GENERIC,
    }
}

/// An executed command. Keys are addressed by their position among its keys.
struct Report<'r, 't> {
    txn: &'r mut Txn<'t>,
    command: &'r Command,
    keys: Vec<&'r Bytes>,
    /// Updated as events are published, so that a key named twice is created or deleted once.
    before: States<'r>,
    after: States<'r>,
    wrote: bool,
    /// The values of [`probe`] before and after.
    probed: (Vec<Option<Bytes>>, Vec<Option<Bytes>>),
}

impl Report<'_, '_> {
    fn all(&mut self, reply: &Reply) {
        let counted = matches!(reply, Reply::Int(1..));
        let (class, last) = (class_of(self.command.spec.family), self.keys.len().saturating_sub(1));
        match events_of(self.command.spec) {
            Events::Silent => {}
            // Redis reports these even if they had nothing to do.
            Events::ListTrim | Events::ListMove if !self.existed(0) => {}
            Events::ListTrim => self.removed(0, class, "ltrim"),
            Events::ListMove => self.list_move(),
            Events::WrittenAlways(event) => self.written(0, class, event),
            Events::ConsumerGroup => self.consumer_group(counted),

            _ if !self.wrote => {}
            // A synced group may write these even if they change nothing.
            Events::WrittenIfCounted(_) | Events::ChangedIfCounted(_) if !counted => {}
            Events::Removed(_) if matches!(reply, Reply::Int(0)) => {}
            Events::Bits | Events::Scores | Events::StreamDelete if !self.changed() => {}

            Events::Changed(event) | Events::ChangedIfCounted(event) => self.event(0, class, event),
            Events::Written(event) | Events::WrittenIfCounted(event) => {
                self.written(0, class, event)
            }
            Events::Removed(event) => self.removed(0, class, event),
            Events::Popped(event) => self.popped(class, event),
            Events::Stored(event) => self.stored(0, class, event),
            Events::Deleted => self.delete(),
            Events::Expiry => self.expiry(),
            Events::Rename => self.rename(),
            Events::Copy => self.replaced(1, "copy_to"),
            Events::Restore if matches!(reply, Reply::Bulk(_)) => {} // it has only staged a part
            Events::Restore => self.restore(),
            Events::Sort => self.stored(last, Class::LIST, "sortstore"),
            Events::StringSet => self.set(),
            Events::StringSetEach => (0..=last).for_each(|at| self.written(at, class, "set")),
            Events::StringSetEachEx => self.set_each_with_expiry(),
            Events::Bits => self.written(0, class, "setbit"),
            Events::FieldExpiry => match reply {
                Reply::Array(all) if all.contains(&Reply::Int(2)) => self.removed(0, class, "hdel"),
                _ => self.event(0, class, "hexpire"),
            },
            Events::FieldGetEx => self.field_expiry_option(),
            Events::FieldSetEx => {
                self.written(0, class, "hset");
                self.field_expiry_option();
            }
            Events::ListMultiPop if self.word_is(0, "LEFT") => self.popped(class, "lpop"),
            Events::ListMultiPop => self.popped(class, "rpop"),
            Events::SetMove => self.set_move(),
            Events::Scores if matches!(reply, Reply::Int(_)) => self.written(0, class, "zadd"),
            Events::Scores => self.written(0, class, "zincr"),
            Events::ScoreMultiPop if self.word_is(0, "MIN") => self.popped(class, "zpopmin"),
            Events::ScoreMultiPop => self.popped(class, "zpopmax"),
            Events::GeoRadius => self.stored(last, class, "georadiusstore"),
            Events::StreamAdd => self.stream_add(),
            Events::StreamDelete => self.event(0, class, "xdel"),
            Events::NewConsumer => self.new_consumers(),
        }
    }

    fn delete(&mut self) {
        match (self.command.spec.id, self.txn.policy.events.transfer) {
            (Id::Del, Some(TransferStep::MoveFrom)) => self.event(0, Class::GENERIC, "move_from"),
            _ => (0..self.keys.len()).for_each(|at| self.deleted(at)),
        }
    }

    fn restore(&mut self) {
        let event = match (self.command.spec.id, self.txn.policy.events.transfer) {
            (Id::Restore, Some(TransferStep::MoveTo)) => "move_to",
            (Id::Restore, Some(TransferStep::CopyTo)) => "copy_to",
            _ => "restore",
        };
        self.replaced(0, event);
    }

    fn expiry(&mut self) {
        match self.after[self.keys[0]] {
            KeyState { ty: None, .. } => self.deleted(0),
            KeyState { deadline: None, .. } => self.event(0, Class::GENERIC, "persist"),
            _ => self.event(0, Class::GENERIC, "expire"),
        }
    }

    fn rename(&mut self) {
        self.event(1, Class::NEW, "new");
        self.event(0, Class::GENERIC, "rename_from");
        self.event(1, Class::GENERIC, "rename_to");
    }

    fn field_expiry_option(&mut self) {
        let options = field_options(&self.command.args);
        let has = |word: &str| options.iter().any(|option| is(option, word));
        if self.probed.1.iter().all(Option::is_none) {
            self.removed(0, Class::HASH, "hdel");
        } else if has("PERSIST") {
            self.event(0, Class::HASH, "hpersist");
        } else if ["EX", "PX", "EXAT", "PXAT"].into_iter().any(has) {
            self.event(0, Class::HASH, "hexpire");
        }
    }

    fn set_move(&mut self) {
        if self.keys[0] == self.keys[1] {
            return;
        }
        self.removed(0, Class::SET, "srem");
        if self.changed() {
            self.written(1, Class::SET, "sadd");
        }
    }

    fn stream_add(&mut self) {
        let before = self.before[self.keys[0]].count;
        self.written(0, Class::STREAM, "xadd");
        if before.zip(self.after[self.keys[0]].count).is_some_and(|(old, new)| new <= old) {
            self.event(0, Class::STREAM, "xtrim");
        }
    }

    fn new_consumers(&mut self) {
        for at in 0..self.probed.0.len() {
            if self.probed.0[at].is_none() && self.probed.1[at].is_some() {
                self.event(at, Class::STREAM, "xgroup-createconsumer");
            }
        }
    }

    fn consumer_group(&mut self, counted: bool) {
        let event = match &self.command.args[1] {
            word if is(word, "CREATE") => "xgroup-create",
            word if is(word, "SETID") => "xgroup-setid",
            word if is(word, "DESTROY") && counted => "xgroup-destroy",
            word if is(word, "CREATECONSUMER") && counted => "xgroup-createconsumer",
            word if is(word, "DELCONSUMER") && self.wrote => "xgroup-delconsumer",
            _ => return,
        };
        self.written(0, Class::STREAM, event);
    }

    fn changed(&self) -> bool {
        self.probed.0 != self.probed.1
    }

    fn set(&mut self) {
        let (before, after) = (self.before[self.keys[0]], self.after[self.keys[0]]);
        self.stored(0, Class::STRING, "set");
        let keeps = self.command.args.iter().skip(3).any(|arg| is(arg, "KEEPTTL"));
        let may_keep = keeps || self.command.spec.id == Id::Cas;
        if after.deadline.is_some() && !(may_keep && before.deadline == after.deadline) {
            self.event(0, Class::GENERIC, "expire");
        }
    }

    fn set_each_with_expiry(&mut self) {
        let options = &self.command.args[2 + 2 * self.keys.len()..];
        let keeps = options.iter().any(|arg| is(arg, "KEEPTTL"));
        for at in 0..self.keys.len() {
            let after = self.after[self.keys[at]];
            self.became(at, true, Class::NEW, "new");
            if after.exists() && after.deadline.is_some() && !keeps {
                self.event(at, Class::GENERIC, "expire");
            }
            self.stored(at, Class::STRING, "set");
        }
    }

    fn list_move(&mut self) {
        let (from_left, to_left) = match self.command.spec.id {
            Id::Lmove | Id::BlMove => (self.word_is(0, "LEFT"), self.word_is(1, "LEFT")),
            _ => (false, true),
        };
        self.written(1, Class::LIST, if to_left { "lpush" } else { "rpush" });
        self.removed(0, Class::LIST, if from_left { "lpop" } else { "rpop" });
    }

    /// Whether the argument at `offset` after the last key is `word`.
    fn word_is(&self, offset: usize, word: &str) -> bool {
        let args = &self.command.args;
        let last_key = self.command.spec.keys.positions(args).last().unwrap_or(0);
        args.get(last_key + 1 + offset).is_some_and(|arg| is(arg, word))
    }

    fn existed(&self, at: usize) -> bool {
        self.before[self.keys[at]].exists()
    }

    fn event(&mut self, at: usize, class: Class, event: &'static str) {
        self.txn.notify(class, event, self.keys[at]);
    }

    /// Publishes `event` if the command created the key (`exists`), or else deleted it.
    fn became(&mut self, at: usize, exists: bool, class: Class, event: &'static str) {
        let (key, after) = (self.keys[at], self.after[self.keys[at]]);
        if after.exists() == exists && self.existed(at) != exists {
            self.before.insert(key, after);
            self.event(at, class, event);
        }
    }

    fn deleted(&mut self, at: usize) {
        self.became(at, false, Class::GENERIC, "del");
    }

    /// A write that may have created the key.
    fn written(&mut self, at: usize, class: Class, event: &'static str) {
        self.became(at, true, Class::NEW, "new");
        self.event(at, class, event);
    }

    /// A removal that may have emptied the key.
    fn removed(&mut self, at: usize, class: Class, event: &'static str) {
        self.event(at, class, event);
        self.deleted(at);
    }

    /// A removal from the first key that existed.
    fn popped(&mut self, class: Class, event: &'static str) {
        if let Some(at) = (0..self.keys.len()).find(|at| self.existed(*at)) {
            self.removed(at, class, event);
        }
    }

    /// A result that overwrote the key, or deleted it if it was empty.
    fn stored(&mut self, at: usize, class: Class, event: &'static str) {
        match self.after[self.keys[at]].exists() {
            true => self.written(at, class, event),
            false => self.deleted(at),
        }
    }

    /// A write of a whole key, which Redis reports as new even if the key existed.
    fn replaced(&mut self, at: usize, event: &'static str) {
        if !self.after[self.keys[at]].exists() {
            return self.deleted(at);
        }
        self.event(at, Class::NEW, "new");
        self.event(at, Class::GENERIC, event);
    }
}

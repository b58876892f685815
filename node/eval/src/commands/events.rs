//! The events of each write command, with the names, classes and order of Redis.

use crate::commands::shared::args::{Outcome, is};
use crate::commands::streams::rows;
use crate::notify::{Class, KeyState, expired};
use crate::txn::Txn;
use bytes::Bytes;
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;
use flotilla_topology::policy::TransferStep;
use std::collections::BTreeMap;
use std::io;

/// Executes a write with `execute`, and publishes its events.
pub(crate) fn notifying(
    txn: &mut Txn<'_>,
    command: &Command,
    execute: fn(&mut Txn<'_>, &Command) -> Outcome,
) -> Outcome {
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
    match command.spec.id {
        Id::SetBit | Id::BitField => Ok(vec![txn.load(&args[1])?.string_or_summary()]),
        Id::Zadd | Id::ZincrBy => members(&args[1], 3, 2),
        Id::GeoAdd => members(&args[1], 4, 3),
        Id::Smove => members(&args[2], 3, 1),
        Id::HgetEx | Id::HsetEx => {
            let (key, step) = (txn.load(&args[1])?, 1 + usize::from(command.spec.id == Id::HsetEx));
            let names = args.iter().skip(2 + field_options(args).len() + 2).step_by(step);
            // Only their presence matters, and values can be large.
            names.map(|name| Ok(txn.field(&key, name)?.map(|_| Bytes::new()))).collect()
        }
        Id::XreadGroup | Id::Xclaim | Id::XautoClaim => {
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

/// An executed command. Keys are addressed by their position among its keys.
struct Report<'r, 't> {
    txn: &'r mut Txn<'t>,
    command: &'r Command,
    keys: Vec<&'r Bytes>,
    /// Follows the events, so that a key that is named twice is created or deleted once.
    before: States<'r>,
    after: States<'r>,
    wrote: bool,
    /// The values of [`probe`] before and after.
    probed: (Vec<Option<Bytes>>, Vec<Option<Bytes>>),
}

impl Report<'_, '_> {
    fn all(&mut self, reply: &Reply) {
        let counted = matches!(reply, Reply::Int(1..));
        match self.command.spec.id {
            // Redis reports these also if they had nothing to do.
            Id::Ltrim if self.existed(0) => self.removed(0, Class::LIST, "ltrim"),
            Id::Append => self.written(0, Class::STRING, "append"),
            Id::PfMerge => self.written(0, Class::STRING, "pfadd"),
            Id::Lmove | Id::BlMove | Id::RpopLpush | Id::BrpopLpush if self.existed(0) => {
                self.list_move();
            }
            Id::Xgroup => self.consumer_group(counted),
            _ if !self.wrote => {}
            // A synced group writes these also if they change nothing.
            Id::PfAdd | Id::Sadd | Id::HsetNx if !counted => {}
            Id::SetBit | Id::BitField | Id::Zadd | Id::ZincrBy | Id::GeoAdd if !self.changed() => {}
            _ => {
                self.strings();
                self.any_type();
                self.collections(reply);
                self.field_expiry(reply);
                self.streams(counted);
            }
        }
    }

    fn strings(&mut self) {
        let class = Class::STRING;
        match self.command.spec.id {
            Id::Set | Id::SetEx | Id::PsetEx | Id::SetNx | Id::GetSet | Id::Cas => self.set(),
            Id::Mset | Id::MsetNx => {
                (0..self.keys.len()).for_each(|at| self.written(at, class, "set"))
            }
            Id::Incr | Id::Decr | Id::IncrBy | Id::DecrBy => self.written(0, class, "incrby"),
            Id::IncrByFloat | Id::SetRange => self.written(0, class, self.command.spec.name),
            Id::SetBit | Id::BitField => self.written(0, class, "setbit"),
            Id::BitOp => self.stored(0, class, "set"),
            Id::PfAdd => self.written(0, class, "pfadd"),
            _ => {}
        }
    }

    fn any_type(&mut self) {
        let class = Class::GENERIC;
        let transfer = self.txn.policy.events.transfer;
        match self.command.spec.id {
            Id::Del if transfer == Some(TransferStep::MoveFrom) => {
                self.event(0, class, "move_from")
            }
            Id::Restore if transfer == Some(TransferStep::MoveTo) => self.replaced(0, "move_to"),
            Id::Restore if transfer == Some(TransferStep::CopyTo) => self.replaced(0, "copy_to"),
            Id::Del | Id::Unlink | Id::GetDel | Id::Cad | Id::DelIfEq | Id::DelEx => {
                (0..self.keys.len()).for_each(|at| self.deleted(at));
            }
            Id::Expire | Id::Pexpire | Id::ExpireAt | Id::PexpireAt | Id::Persist | Id::GetEx => {
                match self.after[self.keys[0]] {
                    KeyState { ty: None, .. } => self.deleted(0),
                    KeyState { deadline: None, .. } => self.event(0, class, "persist"),
                    _ => self.event(0, class, "expire"),
                }
            }
            Id::Rename | Id::RenameNx => {
                self.event(1, Class::NEW, "new");
                self.event(0, class, "rename_from");
                self.event(1, class, "rename_to");
            }
            Id::Copy => self.replaced(1, "copy_to"),
            Id::Restore | Id::RestoreAsking => self.replaced(0, "restore"),
            Id::Sort => self.stored(self.keys.len() - 1, Class::LIST, "sortstore"),
            _ => {}
        }
    }

    fn collections(&mut self, reply: &Reply) {
        let (name, last) = (self.command.spec.name, self.keys.len().saturating_sub(1));
        match self.command.spec.id {
            Id::Hset | Id::HsetNx | Id::HmSet => self.written(0, Class::HASH, "hset"),
            Id::HincrBy | Id::HincrByFloat => self.written(0, Class::HASH, name),
            Id::Hdel => self.removed(0, Class::HASH, name),

            Id::Lpush | Id::LpushX => self.written(0, Class::LIST, "lpush"),
            Id::Rpush | Id::RpushX => self.written(0, Class::LIST, "rpush"),
            Id::Lset | Id::Linsert => self.written(0, Class::LIST, name),
            Id::Lrem => self.removed(0, Class::LIST, name),
            Id::Lpop | Id::BlPop => self.popped(Class::LIST, "lpop"),
            Id::Rpop | Id::BrPop => self.popped(Class::LIST, "rpop"),
            Id::Lmpop | Id::BlmPop if self.word_is(0, "LEFT") => self.popped(Class::LIST, "lpop"),
            Id::Lmpop | Id::BlmPop => self.popped(Class::LIST, "rpop"),

            Id::Sadd => self.written(0, Class::SET, name),
            Id::Srem | Id::Spop => self.removed(0, Class::SET, name),
            Id::Smove if self.keys[0] != self.keys[1] => {
                self.removed(0, Class::SET, "srem");
                if self.changed() {
                    self.written(1, Class::SET, "sadd");
                }
            }
            Id::SinterStore | Id::SunionStore | Id::SdiffStore => self.stored(0, Class::SET, name),

            Id::Zadd | Id::ZincrBy | Id::GeoAdd => {
                let increments = !matches!(reply, Reply::Int(_));
                self.written(0, Class::ZSET, if increments { "zincr" } else { "zadd" });
            }
            Id::Zrem | Id::ZremRangeByRank | Id::ZremRangeByScore | Id::ZremRangeByLex => {
                self.removed(0, Class::ZSET, name);
            }
            Id::ZpopMin | Id::BzPopMin => self.popped(Class::ZSET, "zpopmin"),
            Id::ZpopMax | Id::BzPopMax => self.popped(Class::ZSET, "zpopmax"),
            Id::Zmpop | Id::BzmPop if self.word_is(0, "MIN") => self.popped(Class::ZSET, "zpopmin"),
            Id::Zmpop | Id::BzmPop => self.popped(Class::ZSET, "zpopmax"),
            Id::ZunionStore
            | Id::ZinterStore
            | Id::ZdiffStore
            | Id::ZrangeStore
            | Id::GeoSearchStore => self.stored(0, Class::ZSET, name),
            Id::GeoRadius | Id::GeoRadiusByMember => {
                self.stored(last, Class::ZSET, "georadiusstore")
            }
            _ => {}
        }
    }

    fn field_expiry(&mut self, reply: &Reply) {
        let (class, id) = (Class::HASH, self.command.spec.id);
        match id {
            Id::Hexpire | Id::HpExpire | Id::HexpireAt | Id::HpExpireAt => match reply {
                Reply::Array(all) if all.contains(&Reply::Int(2)) => self.removed(0, class, "hdel"),
                _ => self.event(0, class, "hexpire"),
            },
            Id::Hpersist => self.event(0, class, "hpersist"),
            Id::HgetDel => self.removed(0, class, "hdel"),
            Id::HgetEx | Id::HsetEx => {
                let options = field_options(&self.command.args);
                let has = |word: &str| options.iter().any(|option| is(option, word));
                if id == Id::HsetEx {
                    self.written(0, class, "hset");
                }
                if self.probed.1.iter().all(Option::is_none) {
                    self.removed(0, class, "hdel");
                } else if has("PERSIST") {
                    self.event(0, class, "hpersist");
                } else if ["EX", "PX", "EXAT", "PXAT"].into_iter().any(has) {
                    self.event(0, class, "hexpire");
                }
            }
            _ => {}
        }
    }

    fn streams(&mut self, counted: bool) {
        let (class, name) = (Class::STREAM, self.command.spec.name);
        match self.command.spec.id {
            Id::Xadd => {
                let before = self.before[self.keys[0]].count;
                self.written(0, class, name);
                if before.zip(self.after[self.keys[0]].count).is_some_and(|(old, new)| new <= old) {
                    self.event(0, class, "xtrim");
                }
            }
            Id::Xtrim | Id::Xdel if counted => self.event(0, class, name),
            Id::XsetId => self.event(0, class, name),
            Id::XreadGroup | Id::Xclaim | Id::XautoClaim => {
                for at in 0..self.probed.0.len() {
                    if self.probed.0[at].is_none() && self.probed.1[at].is_some() {
                        self.event(at, class, "xgroup-createconsumer");
                    }
                }
            }
            _ => {}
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

    fn list_move(&mut self) {
        let (from_left, to_left) = match self.command.spec.id {
            Id::Lmove | Id::BlMove => (self.word_is(0, "LEFT"), self.word_is(1, "LEFT")),
            _ => (false, true),
        };
        self.written(1, Class::LIST, if to_left { "lpush" } else { "rpush" });
        self.removed(0, Class::LIST, if from_left { "lpop" } else { "rpop" });
    }

    /// Whether the argument that many places after the keys is this word.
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

    /// Reports `event` if the key has come to exist (`true`) or has ceased to.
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

    /// A whole key that Redis counts as new, whatever had its name.
    fn replaced(&mut self, at: usize, event: &'static str) {
        if !self.after[self.keys[at]].exists() {
            return self.deleted(at);
        }
        self.event(at, Class::NEW, "new");
        self.event(at, Class::GENERIC, event);
    }
}

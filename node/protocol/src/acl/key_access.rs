//! What each command does to each of its keys, in the flags of `COMMAND GETKEYSANDFLAGS`.
//!
//! `access` needs the read right. `update`, `insert` and `delete` need the write right. A command
//! that only returns metadata, such as a length, needs either of them.

use super::catalog::entry_of;
use crate::command::{Command, Family, Flags, Id, Spec, TABLE};
use bytes::Bytes;
use std::sync::LazyLock;

/// A set of key flags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyAccess(u8);

const NAMES: [&str; 8] = ["RO", "RW", "OW", "RM", "access", "update", "insert", "delete"];
const RO: u8 = 1;
const RW: u8 = 1 << 1;
const OW: u8 = 1 << 2;
const RM: u8 = 1 << 3;
const ACCESS: u8 = 1 << 4;
const UPDATE: u8 = 1 << 5;
const INSERT: u8 = 1 << 6;
const DELETE: u8 = 1 << 7;

const READS: u8 = RO | ACCESS;
const REPLACES: u8 = OW | UPDATE;
const MODIFIES: u8 = RW | ACCESS | UPDATE;
const POPS: u8 = RW | ACCESS | DELETE;

impl KeyAccess {
    /// Returns the value, or something computed from it.
    pub(super) const READ: KeyAccess = KeyAccess(READS);

    /// The names of the flags, in Redis' order.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let set = NAMES.into_iter().enumerate().filter(move |(bit, _)| self.0 & (1 << bit) != 0);
        set.map(|(_, name)| name)
    }

    pub(super) fn needs_read(self) -> bool {
        self.0 & ACCESS != 0
    }

    pub(super) fn needs_write(self) -> bool {
        self.0 & (UPDATE | INSERT | DELETE) != 0
    }
}

/// The flags of the first key, those of all other keys, and the commands that have them. A command
/// that is not listed has `READS` if it is read-only, and otherwise `MODIFIES`, which needs both
/// rights.
const EXCEPTIONS: &[(u8, u8, &str)] = &[
    (
        RO,
        RO,
        "exists hexists hlen hstrlen llen memory object scard sismember strlen touch type watch \
         xlen zcard",
    ),
    (READS, READS, "txn"),
    (OW | INSERT, OW | INSERT, "msetnx setnx"),
    (REPLACES, REPLACES, "mset psetex restore restore-asking set setex"),
    (
        REPLACES,
        READS,
        "bitop geosearchstore sdiffstore sunionstore zdiffstore zinterstore zrangestore \
         zunionstore",
    ),
    (RW | UPDATE, READS, "sinterstore"),
    (READS, REPLACES, "copy georadius georadiusbymember sort"),
    (RM | DELETE, RM | DELETE, "del delex unlink"),
    (RW | ACCESS, RW | ACCESS, "pfcount"),
    (RW | ACCESS | INSERT, READS, "pfmerge"),
    (
        POPS,
        POPS,
        "blmpop blpop brpop bzmpop bzpopmax bzpopmin cad delifeq getdel hgetdel lmpop lpop migrate \
         rpop spop zmpop zpopmax zpopmin",
    ),
    (POPS, OW | INSERT, "renamenx"),
    (POPS, REPLACES, "rename"),
    (POPS, RW | INSERT, "blmove brpoplpush lmove rpoplpush smove"),
    (
        RW | DELETE,
        RW | DELETE,
        "hdel lrem ltrim srem xdel xtrim zrem zremrangebylex zremrangebyrank zremrangebyscore",
    ),
    (RW | INSERT, RW | INSERT, "append hsetnx linsert lpush lpushx pfadd rpush rpushx sadd xgroup"),
    (
        RW | UPDATE,
        RW | UPDATE,
        "expire expireat geoadd hexpire hexpireat hmset hpersist hpexpire hpexpireat hset hsetex \
         lset persist pexpire pexpireat setrange xack xadd xsetid zadd",
    ),
    (READS, READS, "xreadgroup"),
    (POPS, POPS, "xautoclaim"),
];

/// The flags of the first key and of the others, by command id.
static BY_COMMAND: LazyLock<Vec<(u8, u8)>> = LazyLock::new(|| {
    let of = |spec: &Spec| {
        let listed = EXCEPTIONS.iter().find(|(.., names)| names.split(' ').any(|n| n == spec.name));
        match listed {
            Some((first, others, _)) => (*first, *others),
            None if spec.flags.has(Flags::READONLY) => (READS, READS),
            None => (MODIFIES, MODIFIES),
        }
    };
    TABLE.iter().map(of).collect()
});

/// The keys of a command, each with what the command does to it.
pub fn key_accesses(command: &Command) -> impl Iterator<Item = (&Bytes, KeyAccess)> {
    let sub = entry_of(command).1;
    let (first, others) = BY_COMMAND[command.spec.id as usize];
    let first = by_arguments(command, sub.map(|sub| sub.full_name)).unwrap_or(first);
    // A shard channel is routed like a key, but channel rights apply to it.
    let count = if command.spec.family == Family::PubSub { 0 } else { usize::MAX };
    let keys = sub.map_or(command.spec.keys, |sub| sub.keys());
    keys.positions(&command.args).take(count).enumerate().map(move |(index, position)| {
        (&command.args[position], KeyAccess(if index == 0 { first } else { others }))
    })
}

/// The flags of the only key of a command, where its options or subcommand change them.
fn by_arguments(command: &Command, subcommand: Option<&str>) -> Option<u8> {
    let args = &command.args;
    match (command.spec.id, subcommand) {
        // A comparison with the value reveals it.
        (Id::Set, _) => {
            let reads = |arg: &Bytes| ["GET", "IFEQ", "IFNE"].iter().any(|word| is(arg, word));
            args.iter().skip(3).any(reads).then_some(MODIFIES)
        }
        (Id::DelEx, _) => (args.len() > 2).then_some(POPS),
        (Id::BitField, _) => only_gets(&args[2..]).then_some(READS),
        (_, Some("xgroup|delconsumer" | "xgroup|destroy")) => Some(RW | DELETE),
        (_, Some("xgroup|setid")) => Some(RW | UPDATE),
        _ => None,
    }
}

fn only_gets(mut operations: &[Bytes]) -> bool {
    loop {
        operations = match operations {
            [] => return true,
            [word, _, _, rest @ ..] if is(word, "GET") => rest,
            [word, _, rest @ ..] if is(word, "OVERFLOW") => rest,
            _ => return false,
        };
    }
}

/// The first option of SORT that reads keys which the command does not name.
pub(super) fn sort_pattern(command: &Command) -> Option<&'static str> {
    if !matches!(command.spec.id, Id::Sort | Id::SortRo) {
        return None;
    }
    let mut options = &command.args[2..];
    loop {
        options = match options {
            [] => return None,
            [word, _, ..] if is(word, "GET") => return Some("GET"),
            [word, pattern, ..] if is(word, "BY") && pattern.contains(&b'*') => return Some("BY"),
            [word, _, rest @ ..] if is(word, "BY") || is(word, "STORE") => rest,
            [_, rest @ ..] => rest,
        };
    }
}

fn is(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}

//! Commands on keys of any type.

pub(crate) mod bulk_clean;
pub(crate) mod conflicts;
pub(crate) mod contents;
pub(crate) mod count;
pub(crate) mod dump;
pub(crate) mod element_scan;
pub(crate) mod expire;
mod expiring_hash;
pub(crate) mod flush;
pub(crate) mod key_range;
pub mod load;
pub(crate) mod load_staged;
mod load_upload;
mod ordered_scan;
pub(crate) mod page;
pub(crate) mod range;
pub(crate) mod rename;
pub(crate) mod scan;
pub(crate) mod sort;
pub(crate) mod usage;

use super::shared::args::{CommandResult, Stop};
use super::shared::random::Draws;
use crate::commands::shared::args::no_handler;
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_base::integer::parse_integer;
use flotilla_model::Type;
use flotilla_protocol::command::{Command, Id, glob_matches, subcommand};
use flotilla_protocol::resp::{COMMAND_REPLY_BYTES_MAX, Reply};
use flotilla_topology::slot::{Slot, SlotRange};

/// The number of keys that RANDOMKEY samples from. In a group with no more, the choice is uniform.
const RANDOM_KEYS_SEEN: u64 = 64;

/// Longer strings are `raw` to OBJECT ENCODING.
const EMBEDDED_BYTES_MAX: usize = 44;
/// The size limits up to which OBJECT ENCODING reports `listpack` or `intset`: Redis 7.0's
/// defaults.
const HASH_LISTED_MAX: usize = 512;
const SORTED_SET_LISTED_MAX: usize = 128;
const SET_LISTED_MAX: usize = 512;
const LISTED_BYTES_MAX: usize = 64;

/// Redis' reply to OBJECT FREQ without an LFU policy.
const NO_FREQ: &str = "ERR An LFU maxmemory policy is not selected, access frequency not tracked. \
                       Please note that when switching between policies at runtime LRU and LFU data \
                       will take some time to adjust.";

/// Executes a keyspace command.
pub(crate) fn dispatch(txn: &mut Txn<'_>, command: &Command) -> CommandResult {
    let (args, name) = (&command.args[..], command.spec.name);
    match command.spec.id {
        Id::Del | Id::Unlink => del(txn, args),
        Id::Exists | Id::Touch => exists(txn, args),
        Id::Type => type_of(txn, args),
        Id::Expire => expire::expire(txn, args, expire::EXPIRE, name),
        Id::Pexpire => expire::expire(txn, args, expire::PEXPIRE, name),
        Id::ExpireAt => expire::expire(txn, args, expire::EXPIREAT, name),
        Id::PexpireAt => expire::expire(txn, args, expire::PEXPIREAT, name),
        Id::Ttl => expire::ttl(txn, args, expire::EXPIRE),
        Id::Pttl => expire::ttl(txn, args, expire::PEXPIRE),
        Id::ExpireTime => expire::ttl(txn, args, expire::EXPIREAT),
        Id::PexpireTime => expire::ttl(txn, args, expire::PEXPIREAT),
        Id::Persist => expire::persist(txn, args),
        Id::Scan => scan::scan_command(txn, args),
        Id::DbSize => Ok(Reply::Int(scan::db_size(txn)? as i64)),
        Id::Keys => keys(txn, args),
        Id::RandomKey => random_key(txn),
        Id::Sort => sort::sort(txn, args, true),
        Id::SortRo => sort::sort(txn, args, false),
        Id::Dump => dump::dump(txn, args),
        Id::FlushDb => flush::flush_step(txn, args),
        Id::Restore | Id::RestoreAsking => dump::restore(txn, args),
        Id::Copy => rename::copy(txn, args),
        Id::Rename => rename::rename(txn, args),
        Id::RenameNx => rename::renamenx(txn, args),
        Id::Object => object(txn, args),
        _ => Err(no_handler(command)),
    }
}

/// DEL and UNLINK.
pub(crate) fn del(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let mut deleted = 0;
    for name in &args[1..] {
        let key = txn.load(name)?;
        if key.ty.is_some() {
            txn.delete(key);
            deleted += 1;
        } else {
            txn.note_missed_delete(name);
        }
    }
    Ok(Reply::Int(deleted))
}

/// EXISTS and TOUCH: a key that is named twice counts twice.
pub(crate) fn exists(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let mut found = 0;
    for name in &args[1..] {
        found += i64::from(txn.load(name)?.ty.is_some());
    }
    Ok(Reply::Int(found))
}

pub(crate) fn type_of(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let key = txn.load(&args[1])?;
    Ok(Reply::status(key.ty.map_or("none", |ty| ty.name())))
}

/// The error for a KEYS reply above [`COMMAND_REPLY_BYTES_MAX`], in one group or in all together.
pub fn too_many_keys() -> Reply {
    Reply::error("ERR the matching keys exceed 48 MiB: use SCAN or a narrower pattern")
}

/// KEYS in this group.
pub(crate) fn keys(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let mut found = Vec::new();
    let mut bytes = 0;
    let rows = match key_range::rows_of_pattern(txn.policy.options.routing, &args[1]) {
        Some((_, rows)) => rows,
        None => flotilla_model::keys::of_slots(flotilla_model::keys::HEAD, txn.context.slots),
    };
    for key in txn.keys_in(rows) {
        let key = key?;
        if key.ty.is_none() || !glob_matches(&args[1], &key.name, false) {
            continue;
        }
        let name = Reply::Bulk(key.name);
        bytes += name.size();
        if bytes > COMMAND_REPLY_BYTES_MAX {
            return Err(Stop::Reply(too_many_keys()));
        }
        found.push(name);
    }
    Ok(Reply::Array(found))
}

/// RANDOMKEY in this group: one of the first keys from a random slot on. The choice is not uniform:
/// it favours keys after a gap, and keys in sparse slots.
pub(crate) fn random_key(txn: &mut Txn<'_>) -> CommandResult {
    let SlotRange { first, last } = txn.context.slots;
    let draws = Draws::new(txn, b"");
    let slots = u64::from(last.0 - first.0) + 1;
    let start = Slot(first.0 + draws.below(0, slots) as u16);
    let after = txn.keys(SlotRange { first: start, last });
    // A range without slots has no keys.
    let before = start.0.checked_sub(1).map(Slot).filter(|slot| *slot >= first);
    let before = before.into_iter().flat_map(|last| txn.keys(SlotRange { first, last }));
    let mut chosen = None;
    let mut seen = 0;
    for key in after.chain(before) {
        let key = key?;
        if key.ty.is_none() {
            continue;
        }
        seen += 1;
        // Reservoir sampling: each key seen so far is equally likely.
        if draws.below(seen, seen) == 0 {
            chosen = Some(key.name);
        }
        if seen == RANDOM_KEYS_SEEN {
            break;
        }
    }
    Ok(Reply::bulk_or_null(chosen))
}

/// The supported subcommands of OBJECT. ENCODING reports what Redis would choose for the value, not
/// how Flotilla stores it.
pub(crate) fn object(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let sub = subcommand(Id::Object, args).map_err(|error| Stop::Reply(error.reply()))?;
    let Some(name) = args.get(2) else {
        return Err(Stop::error(format!("ERR '{}' cannot be executed by a group", sub.full_name)));
    };
    let key = txn.load(name)?;
    let Some(ty) = key.ty else { return Ok(Reply::Null) };
    match sub.name() {
        "encoding" => Ok(Reply::bulk(encoding(txn, &key, ty)?)),
        // A script that deletes idle keys then deletes none.
        "idletime" => Ok(Reply::Int(0)),
        "refcount" => Ok(Reply::Int(1)),
        _ => Err(Stop::error(NO_FREQ.to_owned())),
    }
}

fn encoding(txn: &Txn<'_>, key: &Key, ty: Type) -> Result<&'static str, Stop> {
    let (small, large, most) = match ty {
        Type::String if key.chunked().is_some() => return Ok("raw"),
        Type::String => {
            let value = key.string_or_summary().unwrap_or_default();
            return Ok(match parse_integer(&value) {
                Some(_) => "int",
                None if value.len() <= EMBEDDED_BYTES_MAX => "embstr",
                None => "raw",
            });
        }
        Type::List => return Ok("quicklist"),
        Type::Hash if key.head.expiring.count != 0 => ("listpackex", "hashtable", HASH_LISTED_MAX),
        Type::Stream => return Ok("stream"),
        Type::Hash => ("listpack", "hashtable", HASH_LISTED_MAX),
        Type::Set => ("intset", "hashtable", SET_LISTED_MAX),
        Type::SortedSet => ("listpack", "skiplist", SORTED_SET_LISTED_MAX),
    };
    for (place, field) in (1..).zip(txn.fields(key)) {
        let (name, value) = field?;
        let fits = match ty {
            Type::Set => parse_integer(&name).is_some(),
            Type::String | Type::Hash | Type::List | Type::SortedSet | Type::Stream => {
                name.len().max(value.len()) <= LISTED_BYTES_MAX
            }
        };
        if place > most || !fits {
            return Ok(large);
        }
    }
    Ok(small)
}

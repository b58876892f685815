//! Compare-and-set commands, and the conditions of TXN.
//!
//! Names and replies follow existing implementations: CAS and CAD from Kvrocks and Tair, DELIFEQ
//! from Valkey 9, and DELEX and SET's IFEQ and IFNE from Redis 8.4. The comparison and the write
//! are one command, evaluated once by the group's leader.

use super::set::{Deadline, deadline, expiry_of, set_with_expiry};
use super::value_of;
use crate::commands::shared::args::{CommandResult, Stop, is};
use crate::txn::Txn;
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_protocol::resp::Reply;
use std::io;

/// CAS and CAD: there is no such key.
const NO_KEY: i64 = -1;

/// The operator of a TXN condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    /// The key exists, whatever it holds.
    Exists,
    /// The key does not exist.
    NotExists,
    /// The value equals the operand.
    Eq,
    /// The value differs from the operand, or the key does not exist.
    Ne,
    /// The value is greater than the operand, in byte order.
    Gt,
    /// The value is greater than or equal to the operand.
    Ge,
    /// The value is less than the operand.
    Lt,
    /// The value is less than or equal to the operand.
    Le,
}

impl Comparison {
    /// All operators with their keywords. The index is the wire encoding, so it must never change.
    pub const ALL: [(&'static str, Comparison); 8] = [
        ("EXISTS", Comparison::Exists),
        ("NOTEXISTS", Comparison::NotExists),
        ("EQ", Comparison::Eq),
        ("NE", Comparison::Ne),
        ("GT", Comparison::Gt),
        ("GE", Comparison::Ge),
        ("LT", Comparison::Lt),
        ("LE", Comparison::Le),
    ];

    /// The comparison of that word, in upper or lower case.
    pub fn of(word: &[u8]) -> Option<Comparison> {
        let mut all = Comparison::ALL.iter();
        all.find(|(name, _)| is(word, name)).map(|(_, comparison)| *comparison)
    }

    /// Whether it compares with a value.
    pub fn takes_value(self) -> bool {
        !matches!(self, Comparison::Exists | Comparison::NotExists)
    }
}

/// One condition of TXN.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    /// The key to test.
    pub key: Bytes,
    pub comparison: Comparison,
    /// The operand; empty if the operator takes none.
    pub value: Bytes,
}

/// Whether a condition is met. The inner error is the reply if the key is not a string.
pub fn is_met(txn: &Txn<'_>, condition: &Condition) -> io::Result<Result<bool, Reply>> {
    let key = txn.load(&condition.key)?;
    if key.head.is_locked() {
        // A large write may be removing its last elements.
        return Ok(Err(Reply::error(txn.postpone().to_string())));
    }
    match condition.comparison {
        Comparison::Exists => return Ok(Ok(key.ty.is_some())),
        Comparison::NotExists => return Ok(Ok(key.ty.is_none())),
        _ => {}
    }
    let value = match value_of(txn, &key) {
        Ok(value) => value,
        Err(Stop::Reply(reply)) => return Ok(Err(reply)),
        Err(Stop::Io(error)) => return Err(error),
    };
    let wanted = &condition.value;
    Ok(Ok(match (condition.comparison, value) {
        (Comparison::Ne, value) => value.as_ref() != Some(wanted),
        (_, None) => false,
        (Comparison::Eq, Some(value)) => value == wanted,
        (Comparison::Gt, Some(value)) => value > wanted,
        (Comparison::Ge, Some(value)) => value >= wanted,
        (Comparison::Lt, Some(value)) => value < wanted,
        (Comparison::Le, Some(value)) => value <= wanted,
        (Comparison::Exists | Comparison::NotExists, Some(_)) => unreachable!("answered above"),
    }))
}

/// When a visible key or the next of its fields will expire, in milliseconds; 0 for never.
pub fn end_of_key(txn: &Txn<'_>, key: &Bytes) -> io::Result<u64> {
    let key = txn.load(key)?;
    let end = key.ty.and_then(|_| key.head.deadline(txn.context.now_ms));
    Ok(end.into_iter().chain(txn.next_field_expiry(&key)?).min().unwrap_or(0))
}

/// The type of a visible key.
pub fn type_of_key(txn: &Txn<'_>, key: &Bytes) -> io::Result<Option<Type>> {
    Ok(txn.load(key)?.ty)
}

/// `CAS key old new`, with an expiry as SET has it: 1 done, 0 it holds another value, -1 no key.
pub(crate) fn cas(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let mut rest = args[4..].iter();
    let given = match rest.next() {
        Some(option) => match deadline(option, &mut rest, true) {
            Some(given) if given != Deadline::Keep && rest.next().is_none() => given,
            _ => return Err(Stop::syntax()),
        },
        None => Deadline::Unchanged,
    };
    let end = expiry_of(given, txn.context.now_ms, "cas")?;
    let key = txn.load(&args[1])?;
    let Some(value) = value_of(txn, &key)? else { return Ok(Reply::Int(NO_KEY)) };
    if value != args[2] {
        return Ok(Reply::Int(0));
    }
    set_with_expiry(txn, key, &args[3], end);
    Ok(Reply::Int(1))
}

/// `CAD key value`: 1 deleted, 0 it holds another value, -1 no key.
pub(crate) fn cad(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    Ok(match delete_if(txn, &args[1], |value| *value == args[2])? {
        Some(deleted) => Reply::Int(i64::from(deleted)),
        None => Reply::Int(NO_KEY),
    })
}

/// `DELIFEQ key value`: 1 deleted, else 0.
pub(crate) fn delifeq(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let deleted = delete_if(txn, &args[1], |value| *value == args[2])?;
    Ok(Reply::Int(i64::from(deleted == Some(true))))
}

/// `DELEX key [IFEQ value | IFNE value]`: 1 deleted, else 0. Without a condition, it deletes a key
/// of any type.
pub(crate) fn delex(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let deleted = match &args[2..] {
        [] => return crate::commands::keys::del(txn, args),
        [option, wanted] if is(option, "IFEQ") => delete_if(txn, &args[1], |v| v == wanted)?,
        [option, wanted] if is(option, "IFNE") => delete_if(txn, &args[1], |v| v != wanted)?,
        _ => return Err(Stop::syntax()),
    };
    Ok(Reply::Int(i64::from(deleted == Some(true))))
}

/// Deletes a string if its value satisfies the predicate. Returns whether it did, or `None` if the
/// key does not exist.
fn delete_if(
    txn: &mut Txn<'_>,
    name: &Bytes,
    fits: impl FnOnce(&Bytes) -> bool,
) -> Result<Option<bool>, Stop> {
    let key = txn.load(name)?;
    let Some(value) = value_of(txn, &key)? else { return Ok(None) };
    let fits = fits(&value);
    if fits {
        txn.delete(key);
    }
    Ok(Some(fits))
}

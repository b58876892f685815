//! Code shared by the commands of all collection types.

use super::args::{CommandResult, Stop, integer, is, write_too_large};
use super::blocking::timeout;
use crate::limits::{ROW_OVERHEAD_BYTES, WRITE_BYTES_MAX};
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_model::keys::escaped_len;
use flotilla_protocol::resp::{COMMAND_REPLY_BYTES_MAX, Reply};
use std::io;

/// A command that could proceed in steps does so if it would write more than this.
const INLINE_BYTES_MAX: usize = 4 << 20;

/// Loads a key that has type `ty` or does not exist.
pub(crate) fn load(txn: &mut Txn<'_>, name: &Bytes, ty: Type) -> Result<Key, Stop> {
    let key = txn.load(name)?;
    match key.ty {
        Some(other) if other != ty => Err(Stop::wrong_type()),
        _ => Ok(key),
    }
}

/// As [`load`], for a write. Recomputes an unknown element count if that is cheap.
pub(crate) fn load_to_write(txn: &mut Txn<'_>, name: &Bytes, ty: Type) -> Result<Key, Stop> {
    let mut key = load(txn, name, ty)?;
    txn.settle_count(&mut key)?;
    Ok(key)
}

/// Loads the first of the keys that exists, for a write.
pub(crate) fn first_existing<'n>(
    txn: &mut Txn<'_>,
    names: &'n [Bytes],
    ty: Type,
) -> Result<Option<(&'n Bytes, Key)>, Stop> {
    for name in names {
        let key = load_to_write(txn, name, ty)?;
        if key.ty.is_some() {
            return Ok(Some((name, key)));
        }
    }
    Ok(None)
}

/// The number of elements in a key; 0 if it does not exist.
pub(crate) fn size(txn: &Txn<'_>, key: &Key) -> io::Result<u64> {
    if key.ty.is_some() { txn.count(key) } else { Ok(0) }
}

/// Removes elements from a visible key, and saves it if any existed. Returns how many did.
pub(crate) fn remove<'n>(
    txn: &mut Txn<'_>,
    mut key: Key,
    names: impl IntoIterator<Item = &'n Bytes>,
) -> io::Result<i64> {
    let mut removed = 0;
    for name in names {
        removed += i64::from(txn.remove_field(&mut key, name)?);
    }
    if removed > 0 {
        txn.save_or_drop(key)?;
    }
    Ok(removed)
}

/// HLEN, LLEN, SCARD and ZCARD.
pub(crate) fn reply_size(txn: &mut Txn<'_>, args: &[Bytes], ty: Type) -> CommandResult {
    let key = load(txn, &args[1], ty)?;
    Ok(Reply::Int(size(txn, &key)? as i64))
}

/// HEXISTS and SISMEMBER.
pub(crate) fn reply_contains(txn: &mut Txn<'_>, args: &[Bytes], ty: Type) -> CommandResult {
    let key = load(txn, &args[1], ty)?;
    Ok(Reply::Int(i64::from(txn.field(&key, &args[2])?.is_some())))
}

/// HDEL, SREM and ZREM.
pub(crate) fn remove_named(txn: &mut Txn<'_>, args: &[Bytes], ty: Type) -> CommandResult {
    let key = load_to_write(txn, &args[1], ty)?;
    Ok(Reply::Int(if key.ty.is_some() { remove(txn, key, &args[2..])? } else { 0 }))
}

/// Overwrites a key with these elements, as the STORE commands do. Replies with their number.
pub(crate) fn store(
    txn: &mut Txn<'_>,
    mut target: Key,
    ty: Type,
    elements: Vec<(Bytes, Bytes)>,
) -> CommandResult {
    let many = elements.len() as i64;
    if elements.is_empty() {
        if target.ty.is_some() {
            txn.delete(target);
        }
        return Ok(Reply::Int(many));
    }
    txn.overwrite(&mut target);
    txn.claim(&mut target, ty);
    for (name, value) in elements {
        txn.set_field(&mut target, &name, value)?;
    }
    txn.save(target);
    Ok(Reply::Int(many))
}

/// The bytes that a command may still write, or add to its reply.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Budget {
    left: usize,
    each: usize,
    beyond: fn() -> Stop,
}

impl Budget {
    /// The size budget of one reply.
    pub(crate) fn reply() -> Budget {
        let (left, each) = (COMMAND_REPLY_BYTES_MAX, size_of::<Reply>());
        Budget { left, each, beyond: Stop::reply_too_large }
    }

    /// The size budget of one write. Each element's row repeats the key name.
    pub(crate) fn write(key: &Key) -> Budget {
        Budget::write_under(escaped_len(&key.name))
    }

    /// The budget of a write that has a stepwise form: a small one if it may use that form.
    pub(crate) fn inline(txn: &Txn<'_>, key: &Key) -> Budget {
        let whole = Budget::write(key);
        let Some(limits) = txn.step_limits() else { return whole };
        let each = whole.each.max(INLINE_BYTES_MAX / limits.inline_elements);
        Budget { left: INLINE_BYTES_MAX, each, ..whole }
    }

    /// As [`Budget::write`], given the length of the key name.
    pub(crate) fn write_under(name_bytes: usize) -> Budget {
        let (left, each) = (WRITE_BYTES_MAX, name_bytes + ROW_OVERHEAD_BYTES);
        Budget { left, each, beyond: write_too_large }
    }

    /// The same budget with another error.
    pub(crate) fn failing_with(self, beyond: fn() -> Stop) -> Budget {
        Budget { beyond, ..self }
    }

    /// Fails unless this many elements fit when they are empty.
    pub(crate) fn check_count(&self, count: u64) -> Result<(), Stop> {
        if count <= (self.left / self.each) as u64 { Ok(()) } else { Err((self.beyond)()) }
    }

    /// Charges one element of this size.
    pub(crate) fn take(&mut self, bytes: usize) -> Result<(), Stop> {
        self.left = self.left.checked_sub(bytes + self.each).ok_or_else(self.beyond)?;
        Ok(())
    }
}

/// Collects an array reply, and stops at the first item that exceeds the reply limit.
pub(crate) fn array(items: impl Iterator<Item = io::Result<Reply>>) -> CommandResult {
    let (mut all, mut bytes) = (Vec::with_capacity(items.size_hint().0), 0);
    for item in items {
        let item = item?;
        bytes += item.size();
        if bytes > COMMAND_REPLY_BYTES_MAX {
            return Err(Stop::reply_too_large());
        }
        all.push(item);
    }
    Ok(Reply::Array(all))
}

/// Parses the count of a pop.
pub(crate) fn positive(arg: &[u8]) -> Result<u64, Stop> {
    let out_of_range = || Stop::error("ERR value is out of range, must be positive".to_owned());
    u64::try_from(integer(arg).map_err(|_| out_of_range())?).map_err(|_| out_of_range())
}

/// Parses `numkeys key...`. Returns the keys and the remaining arguments.
pub(crate) fn counted_keys(args: &[Bytes]) -> Result<(&[Bytes], &[Bytes]), Stop> {
    let number = integer(&args[0]).ok().and_then(|number| usize::try_from(number).ok());
    let number = number.filter(|number| *number > 0);
    let number =
        number.ok_or_else(|| Stop::error("ERR numkeys should be greater than 0".to_owned()))?;
    args[1..].split_at_checked(number).ok_or_else(Stop::syntax)
}

/// Parses the keys, the end and the count of LMPOP or ZMPOP. The timeout of BLMPOP and BZMPOP is
/// validated last.
pub(crate) fn mpop<'a, E>(
    args: &'a [Bytes],
    max_wait: Option<&Bytes>,
    end: fn(&[u8]) -> Result<E, Stop>,
) -> Result<(&'a [Bytes], E, u64), Stop> {
    let (names, options) = counted_keys(args)?;
    let [word, options @ ..] = options else { return Err(Stop::syntax()) };
    let words = (names, end(word)?, pop_count(options)?);
    if let Some(max_wait) = max_wait {
        timeout(max_wait)?;
    }
    Ok(words)
}

/// COUNT of LMPOP and ZMPOP, which may be left out.
fn pop_count(options: &[Bytes]) -> Result<u64, Stop> {
    let [word, count, rest @ ..] = options else {
        return if options.is_empty() { Ok(1) } else { Err(Stop::syntax()) };
    };
    if !is(word, "COUNT") {
        return Err(Stop::syntax());
    }
    let count = integer(count).ok().and_then(|count| u64::try_from(count).ok());
    let count = count.filter(|count| *count > 0);
    let count =
        count.ok_or_else(|| Stop::error("ERR count should be greater than 0".to_owned()))?;
    if rest.is_empty() { Ok(count) } else { Err(Stop::syntax()) }
}

//! The HEXPIRE and HTTL families, HPERSIST, HGETEX, HSETEX and HGETDEL.
//!
//! An expiry that is not in the future removes the field, as HDEL does.

use super::expiry_args::{Access, Form, access_options, expire_options, only_fields};
use super::{load, load_to_write};
use crate::commands::shared::args::{CommandResult, Stop, no_handler};
use crate::commands::shared::collection::{self, Budget};
use crate::txn::field_expiry::{FieldExpiry, TimedField};
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;

/// The replies for one field.
const NO_FIELD: i64 = -2;
const NO_EXPIRY: i64 = -1;
const CONDITION_FAILED: i64 = 0;
const CHANGED: i64 = 1;
const REMOVED: i64 = 2;

pub(super) fn dispatch(txn: &mut Txn<'_>, command: &Command) -> CommandResult {
    let (args, name) = (&command.args[..], command.spec.name);
    match command.spec.id {
        Id::Hexpire => expire(txn, args, Form::SECONDS, name),
        Id::HpExpire => expire(txn, args, Form::MILLISECONDS, name),
        Id::HexpireAt => expire(txn, args, Form::UNIX_SECONDS, name),
        Id::HpExpireAt => expire(txn, args, Form::UNIX_MILLISECONDS, name),
        Id::Httl => ttl(txn, args, Form::SECONDS),
        Id::HpTtl => ttl(txn, args, Form::MILLISECONDS),
        Id::HexpireTime => ttl(txn, args, Form::UNIX_SECONDS),
        Id::HpExpireTime => ttl(txn, args, Form::UNIX_MILLISECONDS),
        Id::Hpersist => persist(txn, args),
        Id::HgetEx => hgetex(txn, args),
        Id::HsetEx => hsetex(txn, args),
        Id::HgetDel => hgetdel(txn, args),
        _ => Err(no_handler(command)),
    }
}

/// A hash whose existing fields one command changes.
struct Edit {
    key: Key,
    /// Whole rows are written, so the arguments do not bound the size of the write.
    budget: Budget,
    changed: bool,
}

impl Edit {
    fn begin(txn: &mut Txn<'_>, name: &Bytes) -> Result<Edit, Stop> {
        let key = load_to_write(txn, name)?;
        Ok(Edit { budget: Budget::write(&key), key, changed: false })
    }

    fn remove(&mut self, txn: &mut Txn<'_>, name: &Bytes) -> Result<(), Stop> {
        self.changed |= txn.remove_field(&mut self.key, name)?;
        Ok(())
    }

    /// Gives a field another expiry. Returns the reply for that field.
    fn set_expiry(
        &mut self,
        txn: &mut Txn<'_>,
        field: TimedField,
        expiry: FieldExpiry,
    ) -> Result<i64, Stop> {
        match expiry {
            FieldExpiry::Never if field.expires_ms.is_none() => return Ok(NO_EXPIRY),
            FieldExpiry::At(ms) if ms <= txn.context.now_ms => {
                self.remove(txn, &field.name)?;
                return Ok(REMOVED);
            }
            _ => {}
        }
        self.budget.take(field.name.len() + field.value.len())?;
        txn.renew_field(&mut self.key, field, expiry)?;
        self.changed = true;
        Ok(CHANGED)
    }

    /// Calls `change` for each named field that exists, saves the key and returns the replies.
    fn each(
        mut self,
        txn: &mut Txn<'_>,
        names: &[Bytes],
        missing: &Reply,
        mut change: impl FnMut(&mut Edit, &mut Txn<'_>, TimedField) -> CommandResult,
    ) -> CommandResult {
        let (mut replies, mut budget) = (Vec::with_capacity(names.len()), Budget::reply());
        for name in names {
            let reply = match txn.timed_field(&self.key, name)? {
                Some(field) => change(&mut self, txn, field)?,
                None => missing.clone(),
            };
            if let Reply::Bulk(value) = &reply {
                budget.take(value.len())?;
            }
            replies.push(reply);
        }
        if self.changed {
            txn.save_or_drop(self.key)?;
        }
        Ok(Reply::Array(replies))
    }
}

/// HEXPIRE, HPEXPIRE, HEXPIREAT and HPEXPIREAT.
fn expire(txn: &mut Txn<'_>, args: &[Bytes], form: Form, command: &str) -> CommandResult {
    let edit = Edit::begin(txn, &args[1])?;
    let ms = form.parse(&args[2], txn.context.now_ms, command)?;
    let (condition, names) = expire_options(&args[3..])?;
    edit.each(txn, names, &Reply::Int(NO_FIELD), |edit, txn, field| {
        if condition.is_some_and(|condition| !condition.allows(field.expires_ms, ms)) {
            return Ok(Reply::Int(CONDITION_FAILED));
        }
        edit.set_expiry(txn, field, FieldExpiry::At(ms)).map(Reply::Int)
    })
}

/// HTTL, HPTTL, HEXPIRETIME and HPEXPIRETIME.
fn ttl(txn: &mut Txn<'_>, args: &[Bytes], form: Form) -> CommandResult {
    let key = load(txn, &args[1])?;
    let now_ms = txn.context.now_ms;
    collection::array(only_fields(&args[2..])?.iter().map(|name| {
        Ok(Reply::Int(match txn.timed_field(&key, name)? {
            Some(field) => field.expires_ms.map_or(NO_EXPIRY, |ms| form.show(ms, now_ms)),
            None => NO_FIELD,
        }))
    }))
}

fn persist(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let edit = Edit::begin(txn, &args[1])?;
    edit.each(txn, only_fields(&args[2..])?, &Reply::Int(NO_FIELD), |edit, txn, field| {
        edit.set_expiry(txn, field, FieldExpiry::Never).map(Reply::Int)
    })
}

fn hgetdel(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let edit = Edit::begin(txn, &args[1])?;
    edit.each(txn, only_fields(&args[2..])?, &Reply::Null, |edit, txn, field| {
        edit.remove(txn, &field.name)?;
        Ok(Reply::Bulk(field.value))
    })
}

fn hgetex(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let edit = Edit::begin(txn, &args[1])?;
    let options = access_options(Access::Get, &args[2..], txn.context.now_ms)?;
    edit.each(txn, options.fields, &Reply::Null, |edit, txn, field| {
        let value = field.value.clone();
        if let Some(expiry) = options.expiry {
            edit.set_expiry(txn, field, expiry)?;
        }
        Ok(Reply::Bulk(value))
    })
}

fn hsetex(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let options = access_options(Access::Set, &args[2..], txn.context.now_ms)?;
    let mut key = load_to_write(txn, &args[1])?;
    let names = || options.fields.iter().step_by(2);
    if let Some(must_exist) = options.must_exist {
        for name in names() {
            if txn.field(&key, name)?.is_some() != must_exist {
                return Ok(Reply::Int(CONDITION_FAILED));
            }
        }
    }
    match options.expiry.unwrap_or(FieldExpiry::Never) {
        FieldExpiry::At(ms) if ms <= txn.context.now_ms => {
            if key.ty.is_some() {
                collection::remove(txn, key, names())?;
            }
        }
        expiry => {
            txn.claim(&mut key, Type::Hash);
            for [field, value] in options.fields.as_chunks().0 {
                txn.set_field_with(&mut key, field, value.clone(), expiry)?;
            }
            txn.save(key);
        }
    }
    Ok(Reply::Int(CHANGED))
}

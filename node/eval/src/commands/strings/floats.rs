//! INCRBYFLOAT and HINCRBYFLOAT. As in Redis, each sum is rounded to a `long double` and then to
//! its text.

use super::value_of;
use crate::commands::hashes;
use crate::commands::shared::args::{CommandResult, Stop};
use crate::commands::shared::long_double::LongDouble;
use crate::txn::Txn;
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_protocol::resp::Reply;

fn sum(old: LongDouble, amount: LongDouble) -> Result<Bytes, Stop> {
    let line = || Stop::error("ERR increment would produce NaN or Infinity".to_owned());
    Ok(Bytes::from(old.add(amount).ok_or_else(line)?.format()))
}

fn float(text: &[u8]) -> Result<LongDouble, Stop> {
    let line = || Stop::error("ERR value is not a valid float".to_owned());
    LongDouble::parse(text).ok_or_else(line)
}

pub(crate) fn incrbyfloat(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let mut key = txn.load(&args[1])?;
    let old = value_of(txn, &key)?.map_or(Ok(LongDouble::ZERO), |value| float(&value))?;
    let new = sum(old, float(&args[2])?)?;
    txn.claim(&mut key, Type::String);
    txn.add_float_to_string(&mut key, new.clone());
    txn.save(key);
    Ok(Reply::Bulk(new))
}

pub(crate) fn hincrbyfloat(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let amount = float(&args[3])?;
    if !amount.is_finite() {
        return Err(Stop::error("ERR value is NaN or Infinity".to_owned()));
    }
    let mut key = hashes::load_to_write(txn, &args[1])?;
    let line = || Stop::error("ERR hash value is not a float".to_owned());
    let old = match txn.field(&key, &args[2])? {
        Some(value) => LongDouble::parse(&value).ok_or_else(line)?,
        None => LongDouble::ZERO,
    };
    let new = sum(old, amount)?;
    txn.claim(&mut key, Type::Hash);
    txn.add_float_to_field(&mut key, &args[2], new.clone())?;
    txn.save(key);
    Ok(Reply::Bulk(new))
}

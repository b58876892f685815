//! HRANDFIELD and ZRANDMEMBER: random elements.

use super::args::{CommandResult, Stop, integer, is};
use super::collection::{self, Budget};
use super::sample::Sample;
use crate::txn::Txn;
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_model::types::sorted_set::score_of;
use flotilla_protocol::resp::Reply;

/// Returns random elements of a key of type `ty`.
pub(crate) fn rand_elements(txn: &mut Txn<'_>, args: &[Bytes], ty: Type) -> CommandResult {
    let Some(count) = args.get(2) else {
        let key = collection::load(txn, &args[1], ty)?;
        let picked = match key.ty {
            Some(_) => Sample::new(txn, &key).distinct(txn, &key, 1, Budget::reply())?.pop(),
            None => None,
        };
        return Ok(Reply::bulk_or_null(picked.map(|(name, _)| name)));
    };
    let (count, with_values) = count_of(count, &args[3..], ty)?;
    let key = collection::load(txn, &args[1], ty)?;
    if key.ty.is_none() || count == 0 {
        return Ok(Reply::Array(Vec::new()));
    }
    let (mut sample, wanted) = (Sample::new(txn, &key), count.unsigned_abs());
    let picked = match count > 0 {
        true => sample.distinct(txn, &key, wanted, Budget::reply())?,
        false => sample.with_repeats(txn, &key, wanted, Budget::reply())?,
    };
    let value = |value: Bytes| match ty {
        Type::SortedSet => score_of(&value).map_or(Reply::Null, Reply::Double),
        Type::String | Type::Hash | Type::List | Type::Set | Type::Stream => Reply::Bulk(value),
    };
    let fields = picked.into_iter();
    Ok(match with_values {
        true => Reply::Pairs(fields.map(|(a, b)| (Reply::Bulk(a), value(b))).collect()),
        false => Reply::bulks(fields.map(|(name, _)| name)),
    })
}

fn count_of(count: &[u8], rest: &[Bytes], ty: Type) -> Result<(i64, bool), Stop> {
    let count = integer(count)?;
    if count == i64::MIN {
        return Err(Stop::not_between(-i64::MAX, i64::MAX));
    }
    let with_values = if ty == Type::SortedSet { "WITHSCORES" } else { "WITHVALUES" };
    match rest {
        [] => Ok((count, false)),
        [word] if is(word, with_values) => {
            let in_range = count.abs() <= i64::MAX / 2;
            let line = || Stop::error("ERR value is out of range".to_owned());
            if in_range { Ok((count, true)) } else { Err(line()) }
        }
        _ => Err(Stop::syntax()),
    }
}

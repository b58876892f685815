//! MEMORY USAGE: the bytes of a key's metadata and element rows, before compression. A large
//! string counts with its full length, although chunks of zeros are not stored.

use crate::commands::shared::args::{CommandResult, Stop, integer, is};
use crate::txn::Txn;
use bytes::Bytes;
use flotilla_model::keys::order::Span;
use flotilla_model::types::stream::ENTRY;
use flotilla_model::{Type, keys};
use flotilla_protocol::command::{Id, subcommand};
use flotilla_protocol::resp::Reply;

/// Elements that are measured without SAMPLES, as in Redis.
const DEFAULT_SAMPLES: u64 = 5;

pub(crate) fn memory_usage(txn: &Txn<'_>, args: &[Bytes]) -> CommandResult {
    let sub = subcommand(Id::Memory, args).map_err(|error| Stop::Reply(error.reply()))?;
    let Some(name) = args.get(2) else {
        return Err(Stop::error(format!("ERR '{}' cannot be executed by a group", sub.full_name)));
    };
    let samples = samples(&args[3..])?;
    let key = txn.load(name)?;
    let Some(ty) = key.ty else { return Ok(Reply::Null) };
    let mut bytes = (keys::head(key.slot, name).len() + txn.encode_head(&key.head).len()) as u64;
    bytes += key.chunked().map_or(0, |version| u64::from(version.len));
    let prefix = keys::element(key.slot, name, ty, b"").len();
    let (mut sampled, mut sampled_bytes) = (0, 0);
    // A stream's count is that of its entries, which sort after its other elements.
    let start = Bytes::from_static(if ty == Type::Stream { &[ENTRY] } else { &[] });
    let elements = ty.has_elements().then(|| txn.fields_in(&key, Span { start, end: None }));
    for element in elements.into_iter().flatten() {
        if sampled == samples {
            let rest = txn.count(&key)?.saturating_sub(sampled);
            bytes += (sampled_bytes as f64 / sampled as f64 * rest as f64) as u64;
            break;
        }
        let (element, value) = element?;
        sampled += 1;
        sampled_bytes += (prefix + element.len() + value.len()) as u64;
    }
    Ok(Reply::Int((bytes + sampled_bytes) as i64))
}

fn samples(options: &[Bytes]) -> Result<u64, Stop> {
    let mut samples = DEFAULT_SAMPLES;
    for option in options.chunks(2) {
        samples = match option {
            [word, count] if is(word, "SAMPLES") => match integer(count)? {
                0 => u64::MAX,
                count => u64::try_from(count).map_err(|_| Stop::syntax())?,
            },
            _ => return Err(Stop::syntax()),
        };
    }
    Ok(samples)
}

//! Reads and writes a whole hash with its field expiries, for `contents`.

use super::contents::Contents;
use crate::admission::require;
use crate::commands::shared::args::Stop;
use crate::commands::shared::collection::Budget;
use crate::limits::WRITE_BYTES_MAX;
use crate::txn::field_expiry::{FieldExpiry, TimedField};
use crate::txn::{Key, Txn};
use flotilla_model::Type;
use flotilla_model::keys::escaped_len;
use flotilla_topology::features::Feature;
use std::io;

/// The contents of a hash with these fields: a plain hash if none of them has an expiry.
pub(super) fn contents_of(fields: Vec<TimedField>) -> Contents {
    if fields.iter().any(|field| field.expires_ms.is_some()) {
        return Contents::ExpiringHash(fields);
    }
    let pairs = fields.into_iter().map(|field| (field.name, field.value));
    Contents::Elements(Type::Hash, pairs.collect())
}

/// The contents of a visible hash, if they can be written under the name `target`.
pub(super) fn read(
    txn: &Txn<'_>,
    key: &Key,
    target: &[u8],
    command: &str,
) -> Result<Contents, Stop> {
    let (mut fields, mut budget) = (Vec::new(), Budget::write_under(escaped_len(target)));
    for field in txn.timed_fields(key) {
        let field = field?;
        budget.take(field.name.len() + field.value.len()).map_err(|_| {
            Stop::error(format!(
                "ERR '{command}' of this key would write more than {WRITE_BYTES_MAX} bytes: copy \
                 its elements in batches"
            ))
        })?;
        fields.push(field);
    }
    Ok(contents_of(fields))
}

/// Prepares contents for writing: leaves out the fields that have expired, and checks the format
/// level if expiries remain. Returns `None` if nothing is left.
pub(super) fn admit(txn: &Txn<'_>, contents: Contents) -> Result<Option<Contents>, Stop> {
    let Contents::ExpiringHash(mut fields) = contents else { return Ok(Some(contents)) };
    fields.retain(|field| field.expires_ms.is_none_or(|ms| ms > txn.context.now_ms));
    if fields.iter().any(|field| field.expires_ms.is_some()) {
        require(txn.policy(), Feature::ShippedCommands, "hash field expiry")
            .map_err(Stop::Reply)?;
    }
    Ok((!fields.is_empty()).then(|| contents_of(fields)))
}

/// Writes the fields into an emptied key.
pub(super) fn write(txn: &mut Txn<'_>, key: &mut Key, fields: Vec<TimedField>) -> io::Result<()> {
    txn.claim(key, Type::Hash);
    for TimedField { name, value, expires_ms } in fields {
        let expiry = expires_ms.map_or(FieldExpiry::Never, FieldExpiry::At);
        txn.set_field_with(key, &name, value, expiry)?;
    }
    Ok(())
}

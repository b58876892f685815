//! A stream has an element for each entry, and others for its counters and consumer groups. Only
//! its commands read the values of those: `commands::streams::rows` in the evaluator has them.

use super::{ClientValue, Rules};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};

pub(super) const RULES: Rules = Rules {
    name: "stream",
    element_label: Some("id"),
    has_positions: false,
    has_ranks: false,
    has_counters: false,
    has_element_expiry: false,
    sort_key: Some(|name, _| is_entry(name).then(|| (Bytes::copy_from_slice(name), 0.0))),
    is_valid: is_valid_entry,
    client_name: |name| entry_id(name).map(Bytes::from),
    client_value: |value| entry_fields(value).map(ClientValue::Fields),
};

/// The first byte of a consumer group's progress. It sorts first, so that a full sync brings it
/// before the group and the entries.
pub const PROGRESS: u8 = 0;
/// The first byte of a consumer.
pub const CONSUMER: u8 = 3;
/// The first byte of a pending entry.
pub const PENDING: u8 = 4;
/// The first byte of an entry's name, and of its value.
pub const ENTRY: u8 = 6;
/// The length of an ID in a name.
pub const ID_BYTES: usize = 16;

/// Whether the name or the value of a stream's element is that of an entry.
#[inline]
pub fn is_entry(name_or_value: &[u8]) -> bool {
    name_or_value.first() == Some(&ENTRY)
}

fn is_valid_entry(name: &[u8], value: &Bytes) -> bool {
    is_entry(name) && name.len() == 1 + ID_BYTES && entry_fields(value).is_some()
}

/// The ID in an element's name as `ms-seq`, if that element is an entry.
pub fn entry_id(name: &[u8]) -> Option<String> {
    let id = u128::from_be_bytes(*name.last_chunk()?);
    is_entry(name).then(|| format!("{}-{}", id >> 64, id as u64))
}

fn entry_fields(value: &Bytes) -> Option<Vec<Bytes>> {
    let mut input = Decoder::shared(value);
    if input.u8().ok()? != ENTRY {
        return None;
    }
    take_fields(&mut input).ok()
}

/// Writes the alternating fields and values of an entry, which follow [`ENTRY`] in its value.
pub fn put_fields(out: &mut Encoder, words: &[Bytes]) {
    words.iter().for_each(|word| out.put_bytes(word));
}

/// Reads what [`put_fields`] wrote, to the end of the input.
pub fn take_fields(input: &mut Decoder<'_>) -> Result<Vec<Bytes>, DecodeError> {
    let mut words = Vec::new();
    while !input.is_empty() {
        words.extend([input.bytes(usize::MAX)?, input.bytes(usize::MAX)?]);
    }
    Ok(words)
}

/// Whether this is the progress that a group has carried into a copy. It has no generation, and an
/// unsynced stream can have it too.
pub fn is_carried_progress(name: &[u8]) -> bool {
    matches!(name, [PROGRESS, high, low, group @ ..]
        if group.len() == usize::from(u16::from_be_bytes([*high, *low])))
}

/// Whether only a consumer group that several clusters share has an element of this name: its
/// progress, or a pending entry with a tag after its ID. Such elements need format level 4.
pub fn is_of_shared_group(name: &[u8]) -> bool {
    match name {
        [PROGRESS, ..] => true,
        [PENDING, high, low, rest @ ..] => {
            rest.len() > usize::from(u16::from_be_bytes([*high, *low])) + ID_BYTES
        }
        _ => false,
    }
}

//! The element names of a stream that matter outside its commands. `commands::streams::rows` in the
//! evaluator describes all of them.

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

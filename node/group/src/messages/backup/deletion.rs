//! The note that an archived group logs ahead of a flush or a clean. It needs format level 3.

use super::DEFINITIONS;
use flotilla_base::codec::wire;

const VERSION: u8 = 1;
/// A longer command or client description is shortened.
const TEXT_BYTES_MAX: usize = 256;

/// Who is about to delete keys in bulk, and with which command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletionNote {
    /// A random number, the same in all groups that the command reaches.
    pub id: u64,
    /// The group's last millisecond before the deletion. The leader sets it.
    pub before_ms: u64,
    /// The command.
    pub command: String,
    /// The client's address, user and name.
    pub client: String,
}

wire! { struct DeletionNote {
    id: u64,
    before_ms: varint,
    command: clipped(TEXT_BYTES_MAX),
    client: clipped(TEXT_BYTES_MAX),
}}
// This is also the value of the row.
wire! { payload DeletionNote, VERSION, shared }

impl DeletionNote {
    /// The key of the row. Its kind is one that archives store.
    pub const ROW: [u8; 2] = [DEFINITIONS, 4];
    /// Its tag among the requests of RPC kind 23.
    pub(crate) const ASK_TAG: u8 = 121;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_row_has_its_golden_bytes_and_a_bounded_size() {
        let note = DeletionNote { id: 0, before_ms: 7, command: "F".into(), client: "c".into() };
        assert_eq!(note.encode(), &b"\x01\0\0\0\0\0\0\0\0\x07\x01F\x01c"[..]);
        let long = DeletionNote { client: "€".repeat(100), ..note };
        assert_eq!(DeletionNote::decode(&long.encode()).unwrap().client, "€".repeat(85));
    }
}

//! What a command does to a key, in the flags of `COMMAND GETKEYSANDFLAGS`.
//!
//! `access` needs the read right. `update`, `insert` and `delete` need the write right. A command
//! that only returns metadata, such as a length, needs either of them.

/// A set of key flags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyAccess(u8);

const NAMES: [&str; 8] = ["RO", "RW", "OW", "RM", "access", "update", "insert", "delete"];
const RO: u8 = 1;
const RW: u8 = 1 << 1;
const OW: u8 = 1 << 2;
const RM: u8 = 1 << 3;
const ACCESS: u8 = 1 << 4;
const UPDATE: u8 = 1 << 5;
const INSERT: u8 = 1 << 6;
const DELETE: u8 = 1 << 7;

impl KeyAccess {
    /// Returns only metadata, such as a length.
    pub(crate) const INSPECTS: KeyAccess = KeyAccess(RO);
    /// Returns the value, or something computed from it.
    pub(crate) const READS: KeyAccess = KeyAccess(RO | ACCESS);
    /// Reads the value; Redis may also update a cache in it.
    pub(crate) const CACHES: KeyAccess = KeyAccess(RW | ACCESS);
    /// Writes a key that does not exist.
    pub(crate) const CREATES: KeyAccess = KeyAccess(OW | INSERT);
    /// Overwrites the key without reading it.
    pub(crate) const REPLACES: KeyAccess = KeyAccess(OW | UPDATE);
    /// Only adds data.
    pub(crate) const INSERTS: KeyAccess = KeyAccess(RW | INSERT);
    /// Reads the value and adds data.
    pub(crate) const MERGES: KeyAccess = KeyAccess(RW | ACCESS | INSERT);
    /// Changes data without returning it.
    pub(crate) const UPDATES: KeyAccess = KeyAccess(RW | UPDATE);
    /// Changes data and returns it.
    pub(crate) const MODIFIES: KeyAccess = KeyAccess(RW | ACCESS | UPDATE);
    /// Removes elements without returning them.
    pub(crate) const REMOVES: KeyAccess = KeyAccess(RW | DELETE);
    /// Changes some elements and removes others, without returning them.
    pub(crate) const UPDATES_AND_REMOVES: KeyAccess = KeyAccess(RW | UPDATE | DELETE);
    /// Removes data and returns it.
    pub(crate) const POPS: KeyAccess = KeyAccess(RW | ACCESS | DELETE);
    /// Deletes the key without reading it.
    pub(crate) const DELETES: KeyAccess = KeyAccess(RM | DELETE);

    /// The names of the flags, in Redis' order.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let set = NAMES.into_iter().enumerate().filter(move |(bit, _)| self.0 & (1 << bit) != 0);
        set.map(|(_, name)| name)
    }

    pub(crate) fn needs_read(self) -> bool {
        self.0 & ACCESS != 0
    }

    pub(crate) fn needs_write(self) -> bool {
        self.0 & (UPDATE | INSERT | DELETE) != 0
    }
}

//! The two rows that archives and restores keep in a group. Both need format level 2.
//!
//! | row | value |
//! |---|---|
//! | 0x73 | version, and a list of [`LogHold`]s; there is no row without one |
//! | 0x74 | version, and the [`Progress`] of the latest restore |

use bytes::Bytes;
use flotilla_base::codec::{
    DecodeError, Decoder, WireValue, decode_payload, encode_payload, put_list, take_list, wire,
};
use flotilla_model::view::Rows;
use std::io;

const VERSION: u8 = 1;
/// Archives and exports that may follow one group.
pub const HOLDS_MAX: usize = 8;
/// The longest label of an archive.
pub const LABEL_BYTES_MAX: usize = 256;

/// How far an archive or an export has stored a group's log. Every replica retains the rest, within
/// the backlog budget.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogHold {
    /// The archive's random id.
    pub archive: u64,
    /// Its location, for people.
    pub label: String,
    /// The last entry that it has stored.
    pub index: u64,
    /// It has every write that was acknowledged before this time.
    pub complete_ms: u64,
    /// The lag from which it is reported as a problem.
    pub lag_max_ms: u64,
    /// The gaps that it has recorded, in all groups.
    pub gaps: u64,
    /// It has no base yet from which this group's current log continues.
    pub needs_base: bool,
    /// It belongs to an export, not to an archive.
    pub export: bool,
}

wire! { struct LogHold {
    archive: u64,
    label: text(LABEL_BYTES_MAX),
    index: varint,
    complete_ms: varint,
    lag_max_ms: varint,
    gaps: varint,
    needs_base,
    export,
}}

impl LogHold {
    /// The key of the row.
    pub const ROW: [u8; 1] = [0x73];
    /// The id under which the copy of a split follows a parent. It is no archive, and does not
    /// count towards [`HOLDS_MAX`].
    pub const SPLIT: u64 = u64::from_be_bytes(*b"\0\0\0split");

    /// Whether it belongs to the copy of a split.
    pub fn is_of_split(&self) -> bool {
        self.archive == LogHold::SPLIT
    }

    /// The value of the row.
    pub fn encode_all(holds: &[LogHold]) -> Bytes {
        encode_payload(VERSION, 0, |out| put_list(out, holds, LogHold::put))
    }

    pub fn decode_all(value: &Bytes) -> Result<Vec<LogHold>, DecodeError> {
        decode_payload(VERSION, Decoder::new(value), |input| {
            take_list(input, HOLDS_MAX + 1, 1, LogHold::take)
        })
    }

    /// The holds of a group's archives and exports.
    pub fn of_followers(rows: &dyn Rows) -> io::Result<Vec<LogHold>> {
        Ok(LogHold::read(rows)?.into_iter().filter(|hold| !hold.is_of_split()).collect())
    }

    /// All holds of a group.
    pub fn read(rows: &dyn Rows) -> io::Result<Vec<LogHold>> {
        let holds = rows.get(&LogHold::ROW)?.map(|value| LogHold::decode_all(&value));
        Ok(holds.transpose().map_err(io::Error::other)?.unwrap_or_default())
    }
}

/// How far a restore has come in a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// Identifies the backup or archive, and the namespace in it.
    pub source: u64,
    /// The time that is restored.
    pub at_ms: u64,
    /// A random number, the same in all groups and in all runs that resume this restore.
    pub attempt: u64,
    /// The batches that have been loaded.
    pub batches: u64,
    /// A running checksum of them, by which a resumed restore knows that it has the same ones.
    pub checksum: u32,
    /// The group refuses clients.
    pub loading: bool,
}

wire! { struct Progress {
    source: u64,
    at_ms: varint,
    attempt: u64,
    batches: varint,
    checksum: u32,
    loading,
}}
wire! { payload Progress, VERSION, shared }

impl Progress {
    /// The key of the row.
    pub const ROW: [u8; 1] = [0x74];

    /// The progress of a group's latest restore.
    pub fn read(rows: &dyn Rows) -> io::Result<Option<Progress>> {
        let progress = rows.get(&Progress::ROW)?.map(|value| Progress::decode(&value));
        progress.transpose().map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_has_these_bytes() {
        let hold = LogHold {
            archive: 9,
            label: "d".into(),
            index: 2,
            complete_ms: 3,
            lag_max_ms: 4,
            gaps: 5,
            needs_base: true,
            export: false,
        };
        let bytes = LogHold::encode_all(std::slice::from_ref(&hold));
        assert_eq!(bytes, b"\x01\x01\0\0\0\0\0\0\0\x09\x01d\x02\x03\x04\x05\x01\0"[..]);
        assert_eq!(LogHold::decode_all(&bytes), Ok(vec![hold]));
        let progress =
            Progress { source: 1, at_ms: 2, attempt: 3, batches: 4, checksum: 5, loading: true };
        let bytes = b"\x01\0\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x03\x04\0\0\0\x05\x01";
        assert_eq!(progress.encode(), bytes[..]);
        assert_eq!(Progress::decode(&progress.encode()), Ok(progress));
    }
}

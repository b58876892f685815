//! Reads the log engine's file format. The engine cannot tell damage from a torn write, and cannot
//! read past either, so checks and salvage parse its files themselves.
//!
//! ```text
//! file     magic, version (8), alignment (8; from version 2 on), batches
//! batch    length << 8 | compression (8), offset of items (8), [entries, CRC-32], items, CRC-32
//! ```
//!
//! Lengths are big-endian and checksums little-endian. From version 2 on, the checksum of the items
//! is XORed with the file's number, so what a reused file held before is not valid in it.

use crc::{CRC_32_ISO_HDLC, Crc, Table};
use flotilla_base::codec::{DecodeError, Decoder};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

const MAGIC: &[u8] = b"RAFT-LOG-FILE-HEADER-9986AB3E47F320B394C8E84916EB0ED5";
/// Length of the header of a version 2 file, the longest.
pub(super) const FILE_HEADER_BYTES: usize = MAGIC.len() + 16;
const BATCH_HEADER_BYTES: usize = 16;
const CHECKSUM_BYTES: usize = 4;
/// Digits of the number that a file's name starts with.
const NAME_DIGITS: usize = 16;
/// The engine's limit for a batch is 2 GiB of entries.
const BATCH_BYTES_MAX: u64 = 1 << 32;

static CRC: Crc<u32, Table<16>> = Crc::<u32, Table<16>>::new(&CRC_32_ISO_HDLC);

/// The engine's two sequences of files, in the order in which they are replayed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Queue {
    /// Old entries and values that were copied forward. Not every batch is synced.
    Rewrite,
    /// New writes. Each batch is synced before the next one is written.
    Append,
}

impl Queue {
    pub(super) const BOTH: [Queue; 2] = [Queue::Rewrite, Queue::Append];

    fn suffix(self) -> &'static str {
        match self {
            Queue::Rewrite => ".rewrite",
            Queue::Append => ".raftlog",
        }
    }

    /// The queue's files in a directory, oldest first; none if the directory is missing.
    pub(super) fn files(self, dir: &Path) -> io::Result<Vec<FileId>> {
        let entries = match std::fs::read_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut files = Vec::new();
        for entry in entries {
            files.extend(FileId::of(&entry?.path()).filter(|file| file.queue == self));
        }
        files.sort_by_key(|file| file.number);
        Ok(files)
    }
}

/// Identifies a log file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FileId {
    pub(super) queue: Queue,
    pub(super) number: u64,
}

impl FileId {
    pub(super) fn of(path: &Path) -> Option<FileId> {
        let (number, suffix) = path.file_name()?.to_str()?.split_at_checked(NAME_DIGITS)?;
        let queue = Queue::BOTH.into_iter().find(|queue| queue.suffix() == suffix)?;
        Some(FileId { queue, number: number.parse().ok()? })
    }

    pub(super) fn path(self, dir: &Path) -> PathBuf {
        dir.join(format!("{:0NAME_DIGITS$}{}", self.number, self.queue.suffix()))
    }
}

/// The header of a version 2 file.
pub(super) fn signed_header() -> Vec<u8> {
    [MAGIC, &2_u64.to_be_bytes(), &[0; 8]].concat()
}

/// The contents of a file, or a prefix of them.
pub(super) struct Contents<'a> {
    bytes: &'a [u8],
    signature: u32,
    /// Where the first batch starts; `None` if the file's header is damaged.
    pub(super) start: Option<usize>,
}

/// A batch whose items match their checksum.
pub(super) struct Batch<'a> {
    /// Where its entries are in the file, without their checksum.
    pub(super) entries: Range<usize>,
    /// Whether the entries match their checksum too.
    pub(super) is_intact: bool,
    pub(super) items: &'a [u8],
    pub(super) end: usize,
}

impl<'a> Contents<'a> {
    pub(super) fn new(file: FileId, bytes: &'a [u8]) -> Contents<'a> {
        // The engine writes version 1 into a file whose header a crash has cut off.
        let unsigned = [MAGIC, &1_u64.to_be_bytes()].concat();
        if bytes.starts_with(&unsigned) {
            return Contents { bytes, signature: 0, start: Some(unsigned.len()) };
        }
        let start = bytes.starts_with(&signed_header()).then_some(FILE_HEADER_BYTES);
        Contents { bytes, signature: file.number as u32, start }
    }

    /// Where the items of a batch at `at` start and where it ends, if its header is plausible.
    pub(super) fn extent(&self, at: usize) -> Option<(usize, usize)> {
        let (first, rest) = self.bytes.get(at..)?.split_first_chunk()?;
        let (first, items) = (u64::from_be_bytes(*first), u64::from_be_bytes(*rest.first_chunk()?));
        let (len, compression) = (first >> 8, first & 0xff);
        let plausible = compression == 0
            && len < BATCH_BYTES_MAX
            && items >= BATCH_HEADER_BYTES as u64
            && items < len.saturating_sub(CHECKSUM_BYTES as u64);
        plausible.then(|| (at + items as usize, at + len as usize))
    }

    pub(super) fn batch(&self, at: usize) -> Option<Batch<'a>> {
        let (items_at, end) = self.extent(at)?;
        let items = verified(self.bytes.get(items_at..end)?, self.signature)?;
        let from = at + BATCH_HEADER_BYTES;
        let block = &self.bytes[from..items_at];
        let is_intact = block.is_empty() || verified(block, 0).is_some();
        let entries = from..from + block.len().saturating_sub(CHECKSUM_BYTES);
        Some(Batch { entries, is_intact, items, end })
    }

    /// Where the intact batches at the start of the file end; 0 if its header is damaged.
    pub(super) fn intact_end(&self) -> usize {
        let next = |at: &usize| self.batch(*at).filter(|batch| batch.is_intact).map(|it| it.end);
        std::iter::successors(self.start, next).last().unwrap_or(0)
    }

    /// The start of the next batch after a broken one at `at`: where the broken one says that it
    /// ends, or else the first within `window` bytes.
    pub(super) fn resume(&self, at: usize, window: usize) -> Option<usize> {
        let stated = self.extent(at).map(|(_, end)| end);
        let near = at + 1..at.saturating_add(window).min(self.bytes.len());
        stated.into_iter().chain(near).find(|at| self.batch(*at).is_some())
    }
}

fn verified(bytes: &[u8], signature: u32) -> Option<&[u8]> {
    let (body, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
    (CRC.checksum(body) == u32::from_le_bytes(*checksum) ^ signature).then_some(body)
}

/// What a batch does to one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Item<'a> {
    /// Appends the entry that takes these bytes of the batch's entries.
    Entry(Range<usize>),
    /// Sets a key.
    Put(&'a [u8], &'a [u8]),
    /// Drops the group.
    Clean,
}

/// The items of a batch, each with its group. Purges and deleted keys are left out.
pub(super) fn items(bytes: &[u8]) -> Result<Vec<(u64, Item<'_>)>, DecodeError> {
    let (mut input, mut items, mut offset) = (Decoder::new(bytes), Vec::new(), 0);
    for _ in 0..input.count(usize::MAX, 3)? {
        let group = input.varint()?;
        match input.u8()? {
            1 => {
                let count = input.count(usize::MAX, 1)?;
                if count > 0 {
                    input.varint()?; // the first index, which each entry repeats
                }
                for _ in 0..count {
                    let end = input.varint32()? as usize;
                    items.push((group, Item::Entry(offset..end)));
                    offset = end;
                }
            }
            2 => match input.u8()? {
                1 => items.push((group, Item::Clean)),
                2 => drop(input.varint()?),
                _ => return Err(input.error("a command, 1 or 2")),
            },
            3 => match (input.u8()?, input.slice(bytes.len())?) {
                (1, key) => items.push((group, Item::Put(key, input.slice(bytes.len())?))),
                (2, _) => {}
                _ => return Err(input.error("an operation on a key, 1 or 2")),
            },
            _ => return Err(input.error("an item type, 1 to 3")),
        }
    }
    input.finish()?;
    Ok(items)
}

/// Feeds mutated files and items to the parsers. Nothing here encodes, so an input that parses
/// stands for itself.
#[cfg(feature = "lab")]
pub(super) fn fuzz_targets() -> Vec<flotilla_base::fuzz::Target> {
    use bytes::Bytes;
    use flotilla_base::fuzz::Target;
    let sample: &[u8] = &[4, 7, 1, 2, 5, 2, 4, 7, 2, 2, 5, 7, 3, 1, 1, b'k', 1, b'v', 8, 2, 1];
    let block =
        |body: &[u8], sign: u32| [body, &(CRC.checksum(body) ^ sign).to_le_bytes()].concat();
    let (entries, listed) = (block(b"abcd", 0), block(sample, 1));
    let items_at = (BATCH_HEADER_BYTES + entries.len()) as u64;
    let len = (items_at + listed.len() as u64) << 8;
    let batch = [&len.to_be_bytes()[..], &items_at.to_be_bytes(), &entries, &listed].concat();
    let file = [signed_header(), batch.clone(), batch].concat();
    let read_file = |bytes: &Bytes| {
        let contents = Contents::new(FileId { queue: Queue::Append, number: 1 }, bytes);
        let end = contents.intact_end();
        match contents.resume(end, usize::MAX) {
            Some(offset) => Err(DecodeError { expected: "no batch after a broken one", offset }),
            None => Ok(bytes.slice(..end)),
        }
    };
    let read_items = |bytes: &Bytes| items(bytes).map(|_| bytes.clone());
    vec![
        Target::of_bytes("log-file", vec![file.into()], read_file),
        Target::of_bytes("log-items", vec![Bytes::from_static(sample)], read_items),
    ]
}

//! A write-ahead journal of what `cut-off apply` has sent.
//!
//! The home cannot show that a write was applied: a list that was pushed and then consumed leaves no
//! row. The journal has a header line and then entries of a fixed size, of which the last one for
//! each key counts. It holds only hashes.

use super::key::digest;
use super::save::sync_directory_of;
use anyhow::{Context, bail, ensure};
use bytes::{Buf, BufMut};
use std::collections::HashMap;
use std::fs::{File, TryLockError};
use std::io::{BufReader, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

const HEADER: &[u8] = b"flotilla cut-off journal 1\n";
const ENTRY_BYTES: usize = 46;
/// Keys of earlier runs. Each takes up to about 100 bytes of memory.
const KEYS_MAX: usize = 1 << 26;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// It may or may not have been applied.
    Sent = 0,
    Applied = 1,
    NotApplied = 2,
}

/// One transaction on a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) state: State,
    /// Whether it completes the key.
    pub(super) is_last: bool,
    /// The digest of the key's records, since a filtered file may have only some.
    pub(super) records: u64,
    /// The digest of the contents before it, or 0 if it is the key's first transaction.
    pub(super) before: u64,
    /// The digest of the contents after it.
    pub(super) after: u64,
}

impl Entry {
    fn encode(&self, id: u128) -> Vec<u8> {
        let mut out = Vec::with_capacity(ENTRY_BYTES);
        out.put_u128(id);
        out.put_slice(&[self.state as u8, self.is_last.into()]);
        [self.records, self.before, self.after].into_iter().for_each(|it| out.put_u64(it));
        out.put_u32(digest([&out[..]]) as u32);
        out
    }

    fn decode(bytes: &[u8; ENTRY_BYTES]) -> Option<(u128, Entry)> {
        let mut from = &bytes[..];
        let id = from.get_u128();
        let entry = Entry {
            state: *[State::Sent, State::Applied, State::NotApplied]
                .get(usize::from(from.get_u8()))?,
            is_last: from.get_u8() == 1,
            records: from.get_u64(),
            before: from.get_u64(),
            after: from.get_u64(),
        };
        (entry.encode(id) == bytes).then_some((id, entry))
    }
}

#[derive(Default)]
pub(super) struct Journal {
    /// Locked; `None` if it is only read.
    file: Option<File>,
    earlier: HashMap<u128, Entry>,
    unwritten: Vec<u8>,
}

impl Journal {
    pub(super) fn open(path: &Path, writes: bool) -> anyhow::Result<Journal> {
        let mut journal = Journal::default();
        if !writes && !path.try_exists()? {
            return Ok(journal);
        }
        let file = File::options().read(true).append(writes).create(writes).mode(0o600).open(path);
        let mut file = file.context("name another with --journal")?;
        match if writes { file.try_lock() } else { file.try_lock_shared() } {
            Err(TryLockError::WouldBlock) => bail!("another `flotilla cut-off apply` is using it"),
            result => result?,
        }
        let length = journal.load(&file)?;
        if writes {
            // Drops an entry that a crash has left incomplete.
            file.set_len(length)?;
            if length == 0 {
                file.write_all(HEADER)?;
                sync_directory_of(path)?;
            }
            journal.file = Some(file);
        }
        Ok(journal)
    }

    /// Returns the length up to the last whole entry.
    fn load(&mut self, file: &File) -> anyhow::Result<u64> {
        let size = file.metadata()?.len();
        if size == 0 {
            return Ok(0);
        }
        let (mut input, mut header) = (BufReader::new(file), Vec::new());
        let mut length = input.by_ref().take(HEADER.len() as u64).read_to_end(&mut header)? as u64;
        ensure!(header == HEADER, "it is not a journal that this release can read");
        while size - length >= ENTRY_BYTES as u64 {
            let mut bytes = [0; ENTRY_BYTES];
            input.read_exact(&mut bytes)?;
            let damaged = || format!("it is damaged at byte {length}");
            let (id, entry) = Entry::decode(&bytes).with_context(damaged)?;
            self.earlier.insert(id, entry);
            ensure!(self.earlier.len() <= KEYS_MAX, "it has more than {KEYS_MAX} keys");
            length += ENTRY_BYTES as u64;
        }
        Ok(length)
    }

    /// The last entry that an earlier run wrote for a key.
    pub(super) fn earlier(&self, id: u128) -> Option<Entry> {
        self.earlier.get(&id).copied()
    }

    pub(super) fn add(&mut self, id: u128, entry: Entry) {
        self.unwritten.extend(entry.encode(id));
    }

    /// Makes the added entries durable.
    pub(super) fn sync(&mut self) -> anyhow::Result<()> {
        let bytes = std::mem::take(&mut self.unwritten);
        let Some(file) = self.file.as_mut().filter(|_| !bytes.is_empty()) else { return Ok(()) };
        file.write_all(&bytes).and_then(|()| file.sync_data()).context("cannot write the journal")
    }
}

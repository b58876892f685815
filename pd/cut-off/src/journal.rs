//! A write-ahead journal of what `cut-off apply` has sent.
//!
//! The home cannot show that a write was applied: a list that was pushed and then consumed leaves no
//! row. The journal has a header line and then entries of a fixed size, of which the last one for
//! each id counts. It holds only hashes. An id stands for a key, a record or a namespace.
//!
//! The entry of a namespace has the history that the following entries were written in. Its state
//! is `Applied` once those writes would survive a takeover.

use super::edits::Command;
use super::key::digest;
use super::new_file::sync_directory_of;
use super::staged::Replacement;
use anyhow::{Context, bail, ensure};
use bytes::{Buf, BufMut};
use std::collections::HashMap;
use std::fs::{File, TryLockError};
use std::io::{BufReader, Read, Write as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

const HEADER: &[u8] = b"flotilla cut-off journal 1\n";
const ENTRY_BYTES: usize = 46;
/// Ids in memory, where each takes up to about 100 bytes.
const IDS_MAX: usize = 1 << 27;
/// The id of a namespace has all of these bits.
const NAMESPACE_BITS: u128 = u128::MAX << 64;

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
    /// An entry that has only a state.
    pub(super) fn of(state: State) -> Entry {
        Entry { state, is_last: true, records: 0, before: 0, after: 0 }
    }

    /// Whether this or an earlier transaction may have changed the key.
    pub(super) fn has_begun(self) -> bool {
        self.state != State::NotApplied || self.before != 0
    }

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

/// What the records do to the home's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Put,
    /// It loses some elements.
    Remove,
    Delete,
    Merge,
}

/// One transaction, or one large write.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Write {
    pub(super) commands: Vec<Command>,
    /// The value of a large write, which has no commands.
    pub(super) replacement: Option<Replacement>,
    pub(super) is_new_key: bool,
    /// It overwrites nothing. Any other is valid only while the key stays as it was read.
    pub(super) is_blind: bool,
    pub(super) kind: Kind,
    pub(super) entry: Entry,
    /// The ids of the records that a later merge must not add again.
    pub(super) records: Vec<u128>,
    /// The `payload` of each value that the key loses.
    pub(super) lost: Vec<u64>,
    /// The number of records that cannot be merged.
    pub(super) left: usize,
}

fn namespace_id(name: &str) -> u128 {
    digest([name.as_bytes()]) | NAMESPACE_BITS
}

#[derive(Default)]
pub(super) struct Journal {
    /// Locked; `None` if it is only read.
    file: Option<File>,
    earlier: HashMap<u128, Entry>,
    /// For each namespace, the ids whose writes a takeover could still have cut off.
    unconfirmed: HashMap<u128, Vec<u128>>,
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
        let mut namespace = None;
        while size - length >= ENTRY_BYTES as u64 {
            let mut bytes = [0; ENTRY_BYTES];
            input.read_exact(&mut bytes)?;
            let damaged = || format!("it is damaged at byte {length}");
            let (id, entry) = Entry::decode(&bytes).with_context(damaged)?;
            self.earlier.insert(id, entry);
            ensure!(self.earlier.len() <= IDS_MAX, "it has more than {IDS_MAX} keys and elements");
            match (id >= NAMESPACE_BITS, entry.state, namespace) {
                (true, State::Applied, _) => {
                    self.unconfirmed.remove(&id);
                    namespace = None;
                }
                (true, ..) => namespace = Some(id),
                (false, State::Applied, Some(it)) => {
                    self.unconfirmed.entry(it).or_default().push(id)
                }
                _ => {}
            }
            length += ENTRY_BYTES as u64;
        }
        Ok(length)
    }

    /// The last entry that an earlier run wrote for a key.
    pub(super) fn earlier(&self, id: u128) -> Option<Entry> {
        self.earlier.get(&id).copied()
    }

    /// The state of a record.
    pub(super) fn state(&self, id: u128) -> State {
        self.earlier(id).map_or(State::NotApplied, |entry| entry.state)
    }

    /// Begins the writes to a namespace, given a hash of its history. If that has changed, the
    /// unconfirmed writes of earlier runs are in doubt again.
    pub(super) fn begin(&mut self, namespace: &str, history: u64) {
        let own = namespace_id(namespace);
        let unconfirmed = self.unconfirmed.remove(&own).unwrap_or_default();
        if self.earlier(own).is_some_and(|it| it.records != history) {
            for id in unconfirmed {
                let entry = Entry { state: State::Sent, before: 0, ..self.earlier[&id] };
                self.set(id, entry);
            }
        }
        self.add(own, Entry { records: history, ..Entry::of(State::Sent) });
    }

    /// Records that the writes to a namespace would survive a takeover.
    pub(super) fn confirm(&mut self, namespace: &str) -> anyhow::Result<()> {
        self.add(namespace_id(namespace), Entry::of(State::Applied));
        self.sync()
    }

    /// Journals a write before it is sent, and returns the states that its records had.
    pub(super) fn announce(&mut self, key: u128, write: &Write) -> anyhow::Result<Vec<State>> {
        ensure!(
            self.earlier.len() + write.records.len() <= IDS_MAX,
            "the journal would have more than {IDS_MAX} keys and elements"
        );
        if write.kind != Kind::Merge {
            self.add(key, write.entry);
        }
        let states = write.records.iter().map(|id| self.state(*id)).collect();
        write.records.iter().for_each(|id| self.set(*id, Entry::of(State::Sent)));
        Ok(states)
    }

    /// Journals the outcome of a write for its records, which had the states `before`.
    pub(super) fn settle(&mut self, write: &Write, before: &[State], state: State) {
        let completes = write.entry.is_last || write.kind == Kind::Merge;
        for (id, before) in write.records.iter().zip(before) {
            match state {
                State::NotApplied => self.set(*id, Entry::of(*before)),
                State::Applied if completes => self.set(*id, Entry::of(state)),
                _ => {}
            }
        }
    }

    /// Adds an entry that this run reads again.
    fn set(&mut self, id: u128, entry: Entry) {
        self.earlier.insert(id, entry);
        self.add(id, entry);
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

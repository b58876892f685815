//! Reads what is left of a damaged log, without changing it.
//!
//! Broken batches are skipped, and each entry is verified by its own checksum. Purges are ignored:
//! an entry that is still in a file may stand in for rows that were lost.

use super::format::{self, Batch, Contents, FileId, Item, Queue};
use super::mark::Durable;
use super::writer::KEY_VOTE;
use super::{LogError, Record, check};
use crate::config::Vote;
use crate::vote::{decode_vote, encode_vote};
use bytes::Bytes;
use flotilla_base::codec::Decoder;
use flotilla_topology::ids::{GroupId, LogId, ReplicaId};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// An index of the readable entries of a log.
pub struct DamagedLog {
    dir: PathBuf,
    groups: BTreeMap<u64, Remains>,
    /// The first damage in its files, if there is any.
    pub damage: Option<String>,
}

#[derive(Default)]
struct Remains {
    entries: BTreeMap<u64, Location>,
    vote_term: Option<u64>,
}

struct Location {
    term: u64,
    file: FileId,
    bytes: Range<usize>,
}

/// The entries of a group that continue some applied state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Continuation {
    /// The last entry before the first gap; the applied position if no entry continues it.
    pub last: LogId,
    /// The highest index of any readable entry. Those after `last` cannot be used.
    pub highest: u64,
    /// The highest term of any readable entry or vote.
    pub term: u64,
}

impl DamagedLog {
    /// Reads the log in `dir`, whose high-water mark is in the file `mark`. Both may be missing.
    pub fn read(dir: &Path, mark: &Path) -> io::Result<DamagedLog> {
        let damage = match check::all(dir, Durable::read(mark)?.unwrap_or_default()) {
            Ok(()) => None,
            Err(LogError::Io { source, .. }) => return Err(source),
            Err(error) => Some(error.to_string()),
        };
        let mut log = DamagedLog { dir: dir.to_owned(), groups: BTreeMap::new(), damage };
        for queue in Queue::BOTH {
            for file in queue.files(dir)? {
                match std::fs::read(file.path(dir)) {
                    Ok(bytes) => log.replay_file(file, &bytes.into()),
                    Err(error) if error.raw_os_error() == Some(libc::EIO) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(log)
    }

    fn replay_file(&mut self, file: FileId, bytes: &Bytes) {
        let contents = Contents::new(file, bytes);
        let mut next = Some(contents.start.unwrap_or(0));
        while let Some(at) = next {
            next = match contents.batch(at) {
                Some(batch) => {
                    self.replay(file, bytes, &batch);
                    Some(batch.end)
                }
                None => contents.resume(at, usize::MAX),
            };
        }
    }

    fn replay(&mut self, file: FileId, bytes: &Bytes, batch: &Batch<'_>) {
        for (group, item) in format::items(batch.items).unwrap_or_default() {
            let remains = self.groups.entry(group).or_default();
            match item {
                Item::Entry(Range { start, end }) if start < end && end <= batch.entries.len() => {
                    let range = batch.entries.start + start..batch.entries.start + end;
                    if let Some(Record { id, .. }) = decode(&bytes.slice(range.clone())) {
                        remains.insert(id.index, Location { term: id.term, file, bytes: range });
                    }
                }
                Item::Put(KEY_VOTE, vote) => {
                    let term = decode_vote(vote).ok().map(|vote| vote.leader_id.term);
                    remains.vote_term = remains.vote_term.max(term);
                }
                Item::Clean => *remains = Remains::default(),
                Item::Entry(_) | Item::Put(..) => {}
            }
        }
    }

    /// The term of a group's last readable vote.
    pub fn vote_term(&self, group: GroupId) -> Option<u64> {
        self.groups.get(&u64::from(group.0))?.vote_term
    }

    /// How far a group's readable entries continue the state that has applied `applied`.
    pub fn continuation(&self, group: GroupId, applied: LogId) -> Continuation {
        let mut found = Continuation { last: applied, highest: 0, term: applied.term };
        let Some(Remains { entries, vote_term }) = self.groups.get(&u64::from(group.0)) else {
            return found;
        };
        found.highest = entries.keys().next_back().copied().unwrap_or(0);
        let terms = entries.values().map(|entry| entry.term).chain(*vote_term);
        found.term = terms.fold(applied.term, u64::max);
        if entries.get(&applied.index).is_some_and(|entry| entry.term != applied.term) {
            return found; // a later leader replaced this part of the log
        }
        for (index, entry) in entries.range(applied.index + 1..) {
            if *index != found.last.index + 1 || entry.term < found.last.term {
                break;
            }
            found.last = LogId { term: entry.term, index: *index };
        }
        found
    }

    /// Reads an entry that is part of a [`Continuation`].
    pub fn record(&self, group: GroupId, index: u64) -> io::Result<Record> {
        let lost = || io::Error::other(format!("entry {index} of group {group} is unreadable"));
        let remains = self.groups.get(&u64::from(group.0));
        let at = remains.and_then(|remains| remains.entries.get(&index)).ok_or_else(lost)?;
        let mut bytes = vec![0; at.bytes.len()];
        File::open(at.file.path(&self.dir))?.read_exact_at(&mut bytes, at.bytes.start as u64)?;
        decode(&bytes.into()).ok_or_else(lost)
    }
}

impl Remains {
    fn insert(&mut self, index: u64, entry: Location) {
        // An entry of another term replaces the rest of the log; one of the same term is a copy.
        if self.entries.get(&index).is_some_and(|known| known.term != entry.term) {
            self.entries.split_off(&index);
        }
        self.entries.insert(index, entry);
    }
}

fn decode(stored: &Bytes) -> Option<Record> {
    Record::decode(&Decoder::shared(stored).bytes(stored.len()).ok()?).ok()
}

/// The stored form of a replica's vote for itself. It then votes for no other replica in `term`.
pub fn own_vote(term: u64, replica: ReplicaId) -> Bytes {
    encode_vote(&Vote::new(term, replica.0))
}

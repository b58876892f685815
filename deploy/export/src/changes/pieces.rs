//! Reads the pieces of large writes, and finds those that change given elements.

use bytes::Bytes;
use flotilla_model::staged::{Change, WriteId, decode_piece};
use flotilla_model::view::Rows;
use std::collections::{BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hasher};
use std::io;
use std::ops::Range;

/// The index of one write ends after this many changes, of 8 bytes each. Older indexes are dropped
/// until they have no more than that together.
const INDEXED_CHANGES_MAX: usize = if cfg!(test) { 5 } else { 4 << 20 };
/// The most writes that have an index.
const INDEXED_WRITES_MAX: usize = 64;

/// The changes of a piece. As in an installation, a piece that is lost has none.
pub(super) fn read(rows: &dyn Rows, id: WriteId, number: u32) -> io::Result<Vec<Change>> {
    let piece = rows.get(&id.piece(number))?;
    piece.map_or(Ok(Vec::new()), |piece| decode_piece(&piece).map_err(io::Error::other))
}

/// A cache that saves reading all pieces of a write for each remote write to its key.
#[derive(Default)]
pub(crate) struct PieceIndex(VecDeque<Indexed>);

struct Indexed {
    id: WriteId,
    /// The pieces that it covers.
    numbers: Range<u32>,
    /// The hash of each change's name and the number of its piece, sorted.
    changes: Vec<(u32, u32)>,
}

fn hash(name: &[u8]) -> u32 {
    let mut hasher = DefaultHasher::new();
    hasher.write(name);
    hasher.finish() as u32
}

impl PieceIndex {
    /// Those of these pieces that may change one of the named elements.
    pub(super) fn candidates(
        &mut self,
        rows: &dyn Rows,
        (id, numbers): (WriteId, Range<u32>),
        names: &BTreeSet<Bytes>,
    ) -> io::Result<BTreeSet<u32>> {
        if names.is_empty() || numbers.is_empty() {
            return Ok(BTreeSet::new());
        }
        let at = match self.0.iter().position(|it| it.id == id) {
            Some(at) => at,
            None => self.add(rows, id, numbers.clone())?,
        };
        let Indexed { numbers: covered, changes, .. } = &self.0[at];
        let hits = names.iter().map(|name| hash(name)).flat_map(|wanted| {
            let from = &changes[changes.partition_point(|it| it.0 < wanted)..];
            from.iter().take_while(move |it| it.0 == wanted).map(|it| it.1)
        });
        let uncovered = (numbers.start..covered.start).chain(covered.end..numbers.end);
        Ok(hits.chain(uncovered).filter(|number| numbers.contains(number)).collect())
    }

    /// Indexes a write, and returns its place.
    fn add(&mut self, rows: &dyn Rows, id: WriteId, numbers: Range<u32>) -> io::Result<usize> {
        while self.0.len() >= INDEXED_WRITES_MAX
            || self.0.iter().map(|it| it.changes.len()).sum::<usize>() > INDEXED_CHANGES_MAX
        {
            self.0.pop_front();
        }
        let (mut changes, mut end) = (Vec::new(), numbers.start);
        while end < numbers.end && changes.len() < INDEXED_CHANGES_MAX {
            changes.extend(read(rows, id, end)?.iter().map(|change| (hash(&change.name), end)));
            end += 1;
        }
        changes.sort_unstable();
        changes.shrink_to_fit();
        self.0.push_back(Indexed { id, numbers: numbers.start..end, changes });
        Ok(self.0.len() - 1)
    }

    /// Frees the index of a write that has ended.
    pub(super) fn remove(&mut self, id: WriteId) {
        self.0.retain(|it| it.id != id);
    }
}

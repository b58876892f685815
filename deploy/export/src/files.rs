//! The names of data files, and which of them to merge or delete. No I/O.

use crate::format::Format;
use std::cmp::Reverse;

/// A file of changes below this size is merged with its neighbours.
const SMALL_BYTES: u64 = 4 << 20;
/// One merge reads about so many bytes at most, because new changes wait for it.
const MERGE_BYTES: u64 = 64 << 20;

/// What the name of a data file says: `FIRST-LAST.snapshot.FORMAT` or `FIRST-LAST.changes.FORMAT`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Name {
    /// The sequence numbers of its first and its last record. It has all between them.
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) snapshot: bool,
    pub(crate) format: Format,
}

impl Name {
    /// `None` for a file that no exporter has written.
    pub(crate) fn parse(text: &str) -> Option<Name> {
        let ((first, _), mut parts) = (text.split_once('-')?, text.split(['-', '.']).skip(1));
        let (first, last) = (first.parse().ok()?, parts.next()?.parse().ok()?);
        let (snapshot, format) = (parts.next()? == "snapshot", parts.next()?.parse().ok()?);
        let name = Name { first, last, snapshot, format };
        (first <= last && last <= i64::MAX as u64 && name.to_string() == text).then_some(name)
    }
}

impl std::fmt::Display for Name {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = if self.snapshot { "snapshot" } else { "changes" };
        write!(out, "{:019}-{:019}.{kind}.{}", self.first, self.last, self.format)
    }
}

/// The data files of a directory.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    /// The files that readers need, in order, with their sizes.
    pub(crate) live: Vec<(Name, u64)>,
    /// The files that a merged file or a later snapshot has replaced.
    pub(crate) replaced: Vec<Name>,
}

impl Listing {
    /// Records before `first_seq` were replaced by a snapshot.
    pub(crate) fn of(mut files: Vec<(Name, u64)>, first_seq: u64) -> Listing {
        files.sort_by_key(|(name, _)| (name.first, Reverse(name.last)));
        let (mut listing, mut next) = (Listing::default(), first_seq);
        for (name, bytes) in files {
            if name.last < next {
                listing.replaced.push(name);
            } else {
                next = name.last + 1;
                listing.live.push((name, bytes));
            }
        }
        listing
    }

    /// Each series of two or more small files with consecutive records.
    fn series(&self) -> impl Iterator<Item = &[(Name, u64)]> {
        let is_small = |(name, bytes): &(Name, u64)| !name.snapshot && *bytes < SMALL_BYTES;
        let all =
            self.live.chunk_by(move |a, b| is_small(a) && is_small(b) && a.0.last + 1 == b.0.first);
        all.filter(|series| series.len() > 1)
    }

    /// The number of files that can be merged.
    pub(crate) fn mergeable(&self) -> usize {
        self.series().map(<[_]>::len).sum()
    }

    /// The files to merge next: none, or at least two.
    pub(crate) fn next_merge(&self) -> Vec<Name> {
        let mut total = 0;
        let fits = |(_, bytes): &&(Name, u64)| {
            total += bytes;
            total <= MERGE_BYTES
        };
        let series = self.series().next().unwrap_or_default();
        series.iter().take_while(fits).map(|(name, _)| *name).collect()
    }
}

const _: () = assert!(2 * SMALL_BYTES <= MERGE_BYTES);

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn changes(first: u64, last: u64) -> Name {
        Name { first, last, snapshot: false, format: Format::Jsonl }
    }

    #[test]
    fn only_small_consecutive_changes_are_merged_and_only_covered_files_are_replaced() {
        let snapshot = Name { snapshot: true, ..changes(3, 4) };
        let small = [(1, 2), (5, 9), (5, 6), (7, 9), (10, 10), (12, 12), (14, 14), (15, 15)];
        let mut files: Vec<_> = small.map(|(first, last)| (changes(first, last), 100)).into();
        files.extend([(snapshot, 100), (changes(13, 13), SMALL_BYTES)]);
        let listing = Listing::of(files, 3);
        assert_eq!(listing.replaced, [changes(1, 2), changes(5, 6), changes(7, 9)]);
        assert_eq!(listing.next_merge(), [changes(5, 9), changes(10, 10)]);
        assert_eq!(listing.mergeable(), 4);
        let many = (1..100).map(|seq| (changes(seq, seq), 1 << 20)).collect();
        assert_eq!(Listing::of(many, 1).next_merge().len(), 64);
    }

    proptest! {
        #![proptest_config(crate::testing::seeded())]

        #[test]
        fn only_written_names_are_read(first in 0..1u64 << 62, snapshot: bool, other: String) {
            let name = Name { snapshot, ..changes(first, first + 7) };
            prop_assert_eq!(Name::parse(&name.to_string()), Some(name));
            prop_assert_eq!(Name::parse(&format!("{name}.{other}")), None);
            prop_assert_eq!(Name::parse(&format!("{other}1-2.changes.jsonl")), None);
        }
    }
}

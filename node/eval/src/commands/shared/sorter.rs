//! Sorts the input of a large command in memory, an element at a time, so that no step is long.

use super::args::Stop;
use crate::metered::HELD_BYTES_MAX;
use bytes::Bytes;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The memory of an element beyond its bytes, in a tree whose nodes are half full.
const ELEMENT_OVERHEAD_BYTES: usize = 128;
/// The memory of all sorts of a process together.
const ALL_BYTES_MAX: usize = 2 * HELD_BYTES_MAX;

static ALL_BYTES: AtomicUsize = AtomicUsize::new(0);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum SortKey {
    Ascending(Box<[u8]>),
    Descending(Reverse<Box<[u8]>>),
}

/// A stable sort by byte strings that keeps only the first elements, within [`HELD_BYTES_MAX`].
pub(crate) struct Sorter {
    /// By sort key and order of arrival. They are copies, because a slice keeps its row in memory.
    elements: BTreeMap<(SortKey, u64), Box<[u8]>>,
    descending: bool,
    most: usize,
    arrived: u64,
    bytes: usize,
    /// The sum of `bytes` over all sorters.
    all_bytes: &'static AtomicUsize,
}

impl Drop for Sorter {
    fn drop(&mut self) {
        self.all_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Sorter {
    pub(crate) fn new(descending: bool, most: usize) -> Sorter {
        Sorter {
            elements: BTreeMap::new(),
            descending,
            most,
            arrived: 0,
            bytes: 0,
            all_bytes: &ALL_BYTES,
        }
    }

    pub(crate) fn push(&mut self, key: &[u8], element: &[u8]) -> Result<(), Stop> {
        let key = match self.descending {
            true => SortKey::Descending(Reverse(key.into())),
            false => SortKey::Ascending(key.into()),
        };
        self.bytes += size(&key, element);
        self.all_bytes.fetch_add(size(&key, element), Ordering::Relaxed);
        self.arrived += 1;
        self.elements.insert((key, self.arrived), element.into());
        if self.elements.len() > self.most
            && let Some(((key, _), element)) = self.elements.pop_last()
        {
            self.bytes -= size(&key, &element);
            self.all_bytes.fetch_sub(size(&key, &element), Ordering::Relaxed);
        }
        if self.bytes > HELD_BYTES_MAX {
            return Err(Stop::error(format!(
                "ERR a command may hold at most {HELD_BYTES_MAX} bytes to sort what it stores: \
                 ask for fewer elements with LIMIT or COUNT"
            )));
        }
        if self.all_bytes.load(Ordering::Relaxed) > ALL_BYTES_MAX {
            return Err(Stop::error(format!(
                "TRYAGAIN not applied: the sorts on this node may hold at most {ALL_BYTES_MAX} \
                 bytes together"
            )));
        }
        Ok(())
    }

    /// Removes the first element. Call it only after the last [`Sorter::push`].
    pub(crate) fn pop(&mut self) -> Option<Bytes> {
        self.elements.pop_first().map(|(_, element)| Bytes::from(element))
    }
}

fn size(key: &SortKey, element: &[u8]) -> usize {
    let (SortKey::Ascending(key) | SortKey::Descending(Reverse(key))) = key;
    key.len() + element.len() + ELEMENT_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_sorts_share_a_limit_and_return_their_part() {
        static HELD: AtomicUsize = AtomicUsize::new(ALL_BYTES_MAX - 1000);
        let sorted = || {
            let mut sorter = Sorter::new(false, 1);
            sorter.all_bytes = &HELD;
            (0..9).try_for_each(|key| sorter.push(&[key], &[0; 400])).map(|()| sorter)
        };
        let first = sorted().unwrap();
        assert!(format!("{:?}", sorted().err()).contains("TRYAGAIN"));
        drop(first);
        assert_eq!(HELD.load(Ordering::Relaxed), ALL_BYTES_MAX - 1000);
    }

    #[test]
    fn only_the_elements_that_are_kept_count_towards_the_limit() {
        let element = vec![0; HELD_BYTES_MAX / 32];
        let fill = |most: usize| {
            let mut sorter = Sorter::new(true, most);
            (0..40u8).try_for_each(|key| sorter.push(&[key], &element))
        };
        assert!(fill(2).is_ok());
        assert!(format!("{:?}", fill(32)).contains("at most 134217728 bytes"));
    }
}

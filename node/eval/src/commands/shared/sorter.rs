//! Sorts the input of a large command in memory, an element at a time, so that no step is long.

use super::args::Stop;
use crate::metered::HELD_BYTES_MAX;
use bytes::Bytes;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The memory of an element beyond its bytes, in a tree whose nodes are half full.
const ELEMENT_OVERHEAD_BYTES: usize = 128;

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
}

impl Sorter {
    pub(crate) fn new(descending: bool, most: usize) -> Sorter {
        Sorter { elements: BTreeMap::new(), descending, most, arrived: 0, bytes: 0 }
    }

    pub(crate) fn push(&mut self, key: &[u8], element: &[u8]) -> Result<(), Stop> {
        let key = match self.descending {
            true => SortKey::Descending(Reverse(key.into())),
            false => SortKey::Ascending(key.into()),
        };
        self.bytes += size(&key, element);
        self.arrived += 1;
        self.elements.insert((key, self.arrived), element.into());
        if self.elements.len() > self.most
            && let Some(((key, _), element)) = self.elements.pop_last()
        {
            self.bytes -= size(&key, &element);
        }
        if self.bytes > HELD_BYTES_MAX {
            return Err(Stop::error(format!(
                "ERR a command may hold at most {HELD_BYTES_MAX} bytes to sort what it stores: \
                 ask for fewer elements with LIMIT or COUNT"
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

//! Finds the keys, elements and chunks that the operations of an entry touch.

use bytes::Bytes;
use flotilla_model::entry::RowOp;
use flotilla_model::keys::{self, RowKey};
use flotilla_model::staged::Install;
use flotilla_model::view::Rows;
use flotilla_model::{Type, chunks};
use flotilla_topology::slot::{Slot, SlotRange};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

/// The rows of one key that an entry puts or deletes one by one.
#[derive(Default)]
pub(super) struct KeyRows {
    pub(super) elements: BTreeSet<(Type, Bytes)>,
    pub(super) chunks: BTreeSet<Bytes>,
}

#[derive(Default)]
pub(super) struct Touched {
    pub(super) keys: BTreeMap<(Slot, Bytes), KeyRows>,
    pub(super) ranges: Vec<Range<Bytes>>,
}

impl Touched {
    /// `None` if the entry affects every key: it deletes them all, or it enables sync, which gives
    /// timestamps to all rows.
    pub(super) fn by(
        ops: &[RowOp],
        rows: &dyn Rows,
        slots: SlotRange,
    ) -> io::Result<Option<Touched>> {
        let mut touched = Touched::default();
        for op in ops {
            match op {
                // A commit need not change the metadata row of a key that is already locked.
                RowOp::Put { key, value, .. } if key.first() == Some(&keys::INSTALL) => {
                    let install = Install::decode(value).map_err(io::Error::other)?;
                    touched.keys.entry((install.staged.id.slot, install.key)).or_default();
                }
                // The child of a split writes its parent's row again when it opens.
                RowOp::Put { key, value, .. }
                    if key[..] == [keys::SYNCED] && rows.get(key)?.as_ref() == Some(value) => {}
                RowOp::Put { key, .. } | RowOp::Delete { key } => {
                    if key[..] == [keys::SYNCED] {
                        return Ok(None);
                    }
                    touched.add(key)?;
                }
                RowOp::DeleteRange { from, to } => {
                    let heads = keys::of_slots(keys::HEAD, slots);
                    if *from <= heads.start && heads.end <= *to {
                        return Ok(None);
                    }
                    let part = heads.start.max(from.clone())..heads.end.min(to.clone());
                    if !part.is_empty() {
                        rows.scan(part, false).try_for_each(|row| touched.add(&row?.0))?;
                    }
                    // A command that deletes a range of a key's rows also writes its metadata row.
                    touched.ranges.push(from.clone()..to.clone());
                }
                RowOp::Message(_) => {}
            }
        }
        touched.ranges.sort_by(|one, other| one.start.cmp(&other.start));
        Ok(Some(touched))
    }

    fn add(&mut self, row: &[u8]) -> io::Result<()> {
        match keys::decode(row).map_err(io::Error::other)? {
            RowKey::Head { slot, key } => {
                self.keys.entry((slot, key)).or_default();
            }
            RowKey::Element { slot, key, ty, name } => {
                self.keys.entry((slot, key)).or_default().elements.insert((ty, name));
            }
            _ if row.first() == Some(&keys::CHUNK) => {
                let (slot, key, name) = chunks::decode_row(row).map_err(io::Error::other)?;
                self.keys.entry((slot, key)).or_default().chunks.insert(name);
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn enabling_sync_affects_every_key_but_inheriting_it_affects_none() {
        let (key, value) = (keys::single(keys::SYNCED), Bytes::from_static(b"since"));
        let inherited = BTreeMap::from([(key.clone(), value.clone())]);
        let ops = [RowOp::Put { key, value, parts: 0 }];
        for (rows, expected) in [(BTreeMap::new(), None), (inherited, Some(0))] {
            let touched = Touched::by(&ops, &rows, SlotRange::partition(0, 2)).unwrap();
            assert_eq!(touched.map(|it| it.keys.len()), expected);
        }
    }
}

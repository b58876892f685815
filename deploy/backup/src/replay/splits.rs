//! Distributes the rows of a group that was split among its descendants.
//!
//! Each descendant has rows of its own, as in the cluster. Its range deletes, its definitions and
//! the time at which it enabled sync therefore never affect the keys of another one.

use super::{Replay, add, delete_all};
use crate::error::Result;
use flotilla_group::messages::backup::SAVED_KINDS;
use flotilla_group::messages::split::{Destination, split_destination};
use flotilla_model::entry::RowOp;
use flotilla_model::keys;
use flotilla_model::view::Rows;
use flotilla_topology::ids::GroupId;
use flotilla_topology::slot::SlotRange;
use rocksdb::WriteBatch;

/// Rows are copied in batches of about this size.
const BATCH_BYTES: usize = 4 << 20;

impl Replay {
    /// As [`Replay::apply`], for a group whose slots belong to these groups, which are in order.
    pub(super) fn distribute(
        &self,
        groups: &[(GroupId, SlotRange)],
        ops: impl IntoIterator<Item = RowOp>,
    ) -> Result<()> {
        if let [(group, _)] = groups {
            return self.apply(*group, ops);
        }
        let mut batch = WriteBatch::default();
        for op in ops {
            let destination = match split_destination(&op) {
                // A range of any shape is right for every descendant.
                Err(_) if matches!(op, RowOp::DeleteRange { .. }) => Destination::All,
                found => found.map_err(|error| self.failed(&error))?,
            };
            if let Destination::Slot(slot) = destination {
                let owner = groups.get(groups.partition_point(|(_, slots)| slots.last < slot));
                let owner = owner.filter(|(_, slots)| slots.contains(slot));
                let unowned = || self.failed(&format!("no group continues slot {}", slot.0));
                add(&mut batch, owner.ok_or_else(unowned)?.0, op);
            } else {
                groups.iter().for_each(|(group, _)| add(&mut batch, *group, op.clone()));
            }
            if batch.size_in_bytes() >= BATCH_BYTES {
                self.write(std::mem::take(&mut batch))?;
            }
        }
        self.write(batch)
    }

    /// Replaces the rows of the children, which are in the order of their slots, by their shares
    /// of the parent's. They are durable only after [`Replay::flush`]. Blocks on the disk.
    pub fn copy_to_children(
        &self,
        parent: GroupId,
        children: &[(GroupId, SlotRange)],
    ) -> Result<()> {
        children.iter().try_for_each(|(group, _)| self.apply(*group, [delete_all()]))?;
        let (rows, mut ops, mut bytes) = (self.rows(parent), Vec::new(), 0);
        for kind in SAVED_KINDS {
            for row in rows.scan(keys::of_kind(kind), false) {
                let (key, value) = row.map_err(|error| self.failed(&error))?;
                bytes += key.len() + value.len();
                ops.push(RowOp::Put { key, value, parts: 0 });
                if bytes >= BATCH_BYTES {
                    self.distribute(children, std::mem::take(&mut ops))?;
                    bytes = 0;
                }
            }
        }
        self.distribute(children, ops)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_group::testing::{GROUP, Solo};

    #[test]
    fn a_range_delete_reaches_only_the_descendants_of_its_group() {
        let (dir, mut parent) = (tempfile::tempdir().unwrap(), Solo::new(false));
        // `b` and `c` are in the lower half of the slots.
        for line in ["SET a 1", "HSET b f 1", "SET c 1"] {
            parent.line(line);
        }
        let replay = Replay::new(dir.path()).unwrap();
        replay.apply(GROUP, parent.log.iter().flat_map(|entry| entry.ops.clone())).unwrap();
        let children = [0, 1].map(|index| (GroupId(8 + index), SlotRange::partition(index, 2)));
        let heads = || keys::of_kind(keys::HEAD);
        let count = |group: GroupId| replay.rows(group).scan(heads(), false).count();
        let flush = || [RowOp::DeleteRange { from: heads().start, to: heads().end }];
        for (flushed, left) in [(&children[..1], [0, 1]), (&children[..], [0, 0])] {
            replay.copy_to_children(GROUP, &children).unwrap();
            assert_eq!(children.map(|it| count(it.0)), [2, 1]);
            replay.distribute(flushed, flush()).unwrap();
            assert_eq!(children.map(|it| count(it.0)), left);
        }
    }
}

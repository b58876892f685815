//! The pending entries of a shared consumer group.
//!
//! An acknowledgement is a permanent removal, so it wins against any delivery or claim. The name of
//! such an element must never be used again, and therefore ends in a *tag*: the group's generation
//! and the cluster that wrote the entry. Concurrent deliveries have the same tag, and a delivery
//! after XGROUP SETID has another. All elements with one ID are one pending entry.
//!
//! An element from before the group was shared has no tag, and RESTORE may use its name again. The
//! first write moves it to a name that is tagged with its own timestamp.
//!
//! A delivery can reach a cluster before its entry. Claims and reads there pass over a missing
//! entry and leave it pending, until that cluster can tell that it was deleted. `XACK` always
//! removes it.

use super::id::StreamId;
use super::rows::{self, Pending};
use super::stream::{Stream, span_under};
use crate::commands::shared::args::Stop;
use crate::commands::shared::collection::Budget;
use crate::txn::Txn;
use bytes::Bytes;
use flotilla_base::codec::Encoder;
use flotilla_model::{Type, keys};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::stamp::Stamp;
use std::io;

/// The cluster in a tag that no delivery has made.
const UNKNOWN: ClusterId = ClusterId(0);

/// The length of a tag: a timestamp and a cluster.
pub(super) const TAG_BYTES: usize = 10;

/// The elements of one pending entry.
pub(super) struct Tagged<'g> {
    group: &'g [u8],
    id: StreamId,
    /// The name without a tag.
    plain: Bytes,
    names: Vec<Bytes>,
}

impl<'g> Tagged<'g> {
    pub(super) fn of(
        txn: &Txn<'_>,
        stream: &Stream,
        group: &'g [u8],
        id: StreamId,
    ) -> io::Result<Tagged<'g>> {
        let plain = rows::name(&rows::pending_of(group), &id.to_bytes());
        let names = stream.raw(txn, span_under(&plain), false).map(|it| it.map(|(name, _)| name));
        let names = names.collect::<io::Result<_>>()?;
        Ok(Tagged { group, id, plain, names })
    }

    /// Whether the entry, which the stream lacks, may be on its way rather than deleted. Another
    /// cluster's delivery can come first in a full sync, or if a third cluster wrote the entry.
    pub(super) fn awaits_entry(&self, txn: &Txn<'_>, stream: &Stream) -> io::Result<bool> {
        let Some(name) = self.names.last() else { return Ok(false) };
        let delivered = stream.written(txn, name)?;
        let tombstone = txn.element(&stream.key, Type::Stream, &rows::entry_name(self.id))?;
        let own = txn.context.origin.cluster;
        if delivered.cluster == own || !tombstone.is_empty() {
            return Ok(false);
        }
        if txn.view.scan(keys::of_kind(keys::MERGE), false).next().transpose()?.is_some() {
            return Ok(true);
        }
        let producer = name[self.plain.len()..].last().map_or(UNKNOWN, |byte| ClusterId(*byte));
        if [UNKNOWN, own].contains(&producer) || delivered.hlc.ms() < txn.context.forgotten_ms {
            return Ok(false);
        }
        // A cluster's entries arrive in order. Its counter share proves nothing, since an
        // interrupted full sync may have brought it without them.
        let later = stream.origins(txn, Some(producer), (self.id, StreamId::MAX)).next();
        Ok(later.transpose()?.is_none())
    }

    /// Includes the element with a tag in the next write.
    pub(super) fn include(&mut self, stamp: Stamp, cluster: ClusterId) {
        let mut tag = Encoder::new();
        tag.put_stamp(stamp);
        tag.put_u8(cluster.0);
        self.names.push(rows::name(&self.plain, tag.as_slice()));
    }

    /// Writes the pending entry, or with `None` removes it.
    pub(super) fn write(
        mut self,
        txn: &mut Txn<'_>,
        stream: &mut Stream,
        budget: &mut Budget,
        pending: Option<&Pending>,
    ) -> Result<(), Stop> {
        if self.names.is_empty() {
            self.include(txn.stamp(), UNKNOWN); // XCLAIM with FORCE
        } else if self.names[0] == self.plain
            && let Some(before) = stream.get::<Pending>(txn, &self.plain)?
        {
            let plain = self.names.remove(0);
            self.include(stream.written(txn, &plain)?, UNKNOWN);
            let owned = rows::owned_by(self.group, &before.consumer);
            for name in [plain, rows::name(&owned, &self.id.to_bytes())] {
                budget.take(name.len())?;
                stream.remove(txn, &name)?;
            }
        }
        for name in &self.names {
            budget.take(name.len() + pending.map_or(0, |pending| pending.consumer.len()))?;
            // An acknowledgement can overtake its delivery by way of a third cluster.
            if txn.is_removed_for_good(&stream.key, name)? {
                continue;
            }
            match pending {
                Some(pending) => stream.put(txn, name, pending)?,
                None => txn.remove_for_good(&mut stream.key, name)?,
            }
        }
        Ok(())
    }
}

//! Where a stream differs from other collections: only its entries are counted and indexed, and it
//! exists without any. Its other elements are described in `commands::streams::rows`.

use super::order::order_of;
use super::{Key, Txn};
use flotilla_model::keys::order::Span;
use flotilla_model::types::stream::{CONSUMER, is_entry, is_of_shared_group};
use flotilla_model::{Count, Element, Parts, Type};
use std::io;

/// The most index rows that a merge reads to repair a stream's count. Beyond it the count stays
/// unknown until a command trims the stream.
const RECOUNT_ROWS_MAX: usize = 1024;

/// Whether a change of an element of this key must leave the key's count alone.
pub(crate) fn is_uncounted(key: &Key, before: &Element, after: &Element) -> bool {
    let is_other = |state: &Element| state.last_value().is_some_and(|(_, value)| !is_entry(value));
    key.head.ty() == Some(Type::Stream) && (is_other(before) || is_other(after))
}

/// Whether clusters overwrite each other in this element as a matter of course, when they consume
/// with one group. That is not reported as a conflict.
pub(crate) fn is_group_activity(ty: Type, name: &[u8]) -> bool {
    ty == Type::Stream && (name.first() == Some(&CONSUMER) || is_of_shared_group(name))
}

impl Txn<'_> {
    /// Permanently removes an element of a synced stream that is not an entry, even an absent one.
    pub(crate) fn remove_for_good(&mut self, key: &mut Key, name: &[u8]) -> io::Result<()> {
        let before = self.element(key, Type::Stream, name)?;
        let mut after = before.clone();
        after.remove_for_good(self.stamp());
        self.store(key, (Type::Stream, name), &before, &after, Parts::REGISTER)?;
        self.queue_element(key, Type::Stream, name, &before, &after);
        Ok(())
    }

    /// Whether an element of a stream has a permanent removal, the only reset that it can have.
    pub(crate) fn is_removed_for_good(&self, key: &Key, name: &[u8]) -> io::Result<bool> {
        Ok(!self.element(key, Type::Stream, name)?.resets.is_empty())
    }

    /// Whether a stream is visible. The per-cluster `SHARE` elements sort first, so this reads
    /// few rows.
    pub(super) fn stream_exists(&self, key: &Key) -> io::Result<bool> {
        if key.head.claim.is_none_or(|claim| key.floor.hides(claim.stamp)) {
            return Ok(false);
        }
        let has_entries = key.head.known_count(self.context.now_ms).is_some_and(|count| count > 0);
        Ok(has_entries || self.elements_of(key, Type::Stream).next().transpose()?.is_some())
    }

    /// Counts the entries of a stream, if it is small.
    pub(super) fn settle_stream_count(&self, key: &mut Key) -> io::Result<()> {
        let index = order_of(key, Type::Stream).rows(0, &Span::ALL);
        if self.view.scan_part(index.clone(), index, false).nth(RECOUNT_ROWS_MAX).is_none() {
            let live = self
                .in_order_of(key, Some(Type::Stream), &Span::ALL, false)
                .try_fold(0, |count, entry| entry.map(|_| count + 1))?;
            key.head.count = Some(Count { live, under: key.floor });
        }
        Ok(())
    }
}

//! Writes a stream to an RDB file, straight from its element rows.

use super::{RdbElements, RdbWriter};
use crate::commands::keys::dump::VERSION_OF_STREAMS;
use crate::commands::keys::dump::decode::form;
use crate::commands::keys::dump::encode::{put_number, put_text};
use crate::commands::keys::dump::packed::depends_on_encoding;
use crate::commands::keys::dump::stream::{put_counters, put_node, put_pending, put_progress};
use crate::commands::streams::id::StreamId;
use crate::commands::streams::image::{BLOCK_BYTES, BLOCK_ENTRIES_MAX};
use crate::commands::streams::rows::{
    self, Consumer, CounterShare, Fields, Group, Owned, Pending, Value,
};
use crate::txn::corrupt;
use bytes::Bytes;
use std::io::{self, Seek, Write};

type Entry = (StreamId, Fields);

/// The elements under a prefix, each with the rest of its name.
fn named<'e, V: Value>(
    elements: &'e dyn RdbElements,
    prefix: &[u8],
) -> impl Iterator<Item = io::Result<(Bytes, V)>> + use<'e, V> {
    let skipped = prefix.len();
    elements.under(prefix).map(move |item| {
        let item = item?;
        Ok((item.name.slice(skipped..), V::decode(&item.value).map_err(corrupt)?))
    })
}

/// Passes on the entries, one node at a time.
fn each_node(
    elements: &dyn RdbElements,
    mut each: impl FnMut(&[Entry]) -> io::Result<()>,
) -> io::Result<()> {
    let (mut node, mut bytes) = (Vec::new(), 0);
    for entry in named::<Fields>(elements, rows::ENTRIES) {
        let (id, fields) = entry?;
        bytes += fields.bytes() + fields.0.len();
        node.push((rows::id_in(&id).map_err(corrupt)?, fields));
        if bytes >= BLOCK_BYTES || node.len() == BLOCK_ENTRIES_MAX {
            each(&std::mem::take(&mut node))?;
            bytes = 0;
        }
    }
    if node.is_empty() { Ok(()) } else { each(&node) }
}

/// The IDs that are pending with a consumer. The pending entry decides: after a merge, another
/// consumer may still list it.
fn owned(
    elements: &dyn RdbElements,
    group: &[u8],
    consumer: &[u8],
) -> impl Iterator<Item = io::Result<Bytes>> {
    let confirm = move |(id, Owned): (Bytes, Owned)| {
        let name = rows::name(&rows::pending_of(group), &id);
        let pending = named::<Pending>(elements, &name).next().transpose()?;
        Ok(pending.filter(|(_, pending)| pending.consumer == consumer).map(|_| id))
    };
    let listed = named(elements, &rows::owned_by(group, consumer));
    listed.filter_map(move |listed| listed.and_then(confirm).transpose())
}

impl<W: Write + Seek> RdbWriter<W> {
    pub(super) fn stream(
        &mut self,
        key: &[u8],
        expires_ms: Option<u64>,
        elements: &dyn RdbElements,
    ) -> io::Result<bool> {
        if elements.under(&[]).next().transpose()?.is_none() {
            return Ok(false);
        }
        self.version = self.version.max(VERSION_OF_STREAMS);
        self.start_key(key, expires_ms, form::STREAM_2);
        self.entries(elements)?;
        self.counted(
            || named::<Group>(elements, rows::GROUPS),
            |writer, (name, group)| writer.group(elements, &name, group),
        )?;
        Ok(true)
    }

    /// Writes the nodes and the counters.
    fn entries(&mut self, elements: &dyn RdbElements) -> io::Result<()> {
        let mut totals = CounterShare::default();
        for share in named(elements, rows::SHARES) {
            totals = totals.and(share?.1);
        }
        let (mut nodes, mut length, mut first_id) = (0, 0, None);
        each_node(elements, |node| {
            let mut lengths = node.iter().flat_map(|(_, fields)| &fields.0).map(Bytes::len);
            if self.stream_encoding.is_none()
                && let Some(bytes) = lengths.find(|bytes| depends_on_encoding(*bytes))
            {
                let why = format!(
                    "it has a field or value of exactly {bytes} bytes, which versions of Redis \
                     encode in two ways"
                );
                return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
            }
            (nodes, length) = (nodes + 1, length + node.len() as u64);
            first_id.get_or_insert(node[0].0);
            // A synced stream can have entries that no counter includes: see `Stream::shares`.
            totals.last_id = totals.last_id.max(node[node.len() - 1].0);
            Ok(())
        })?;
        totals.entries_added = totals.entries_added.max(length as i64);
        put_number(&mut self.buffer, nodes);
        let encoding = self.stream_encoding.unwrap_or_default();
        each_node(elements, |node| self.put(|out| put_node(out, node, encoding)))?;
        self.put(|out| put_counters(out, length, first_id, totals))
    }

    fn group(&mut self, elements: &dyn RdbElements, name: &[u8], group: Group) -> io::Result<()> {
        put_text(&mut self.buffer, name);
        put_progress(&mut self.buffer, group.last_delivered, group.entries_read);
        let pending = self.counted(
            || named::<Pending>(elements, &rows::pending_of(name)),
            |writer, (id, pending)| writer.put(|out| put_pending(out, &id, &pending)),
        )?;
        let mut with_consumer = 0;
        self.counted(
            || named::<Consumer>(elements, &rows::consumers_of(name)),
            |writer, (consumer, state)| {
                put_text(&mut writer.buffer, &consumer);
                writer.buffer.extend_from_slice(&state.seen_ms.to_le_bytes());
                with_consumer += writer.counted(
                    || owned(elements, name, &consumer),
                    |writer, id| writer.put(|out| out.extend_from_slice(&id)),
                )?;
                Ok(())
            },
        )?;
        if with_consumer == pending {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "its group {:?} has pending entries that no consumer lists, which Redis cannot load: \
             give them to a new consumer with XAUTOCLAIM",
            String::from_utf8_lossy(name)
        )))
    }

    /// Writes the number of items and then each of them. Returns that number.
    fn counted<T, I: Iterator<Item = io::Result<T>>>(
        &mut self,
        items: impl Fn() -> I,
        mut write: impl FnMut(&mut Self, T) -> io::Result<()>,
    ) -> io::Result<u64> {
        let count = items().try_fold(0, |count, item| item.map(|_| count + 1))?;
        self.put(|out| put_number(out, count))?;
        items().try_for_each(|item| write(self, item?))?;
        Ok(count)
    }
}

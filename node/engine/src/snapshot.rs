//! Raft snapshot transfer. The sender reads a consistent snapshot of a group as one byte stream,
//! split into chunks; the receiver writes it into table files of a new tablet.
//!
//! Stream: version, sequence guard, clock, the highest timestamp of this cluster's own writes, then
//! rows (key without tablet, value) in key order.
//!
//! Invariants:
//! * The data and the log position come from the same RocksDB snapshot.
//! * A sink writes into its own tablet. The group's meta row points to that tablet only after all
//!   of it is durable, and the meta row is flushed before `finish` returns, so a crash at any point
//!   leaves either the old state or the new one.
//! * The rows of an unfinished sink are dropped, and the owner of the group's state drops the old
//!   tablet. Both happen at the latest when the store is next opened.

use crate::meta::GroupMeta;
use crate::rocks::Engine;
use crate::rocks::ingest::TabletWriter;
use crate::tablet::TabletId;
use bytes::{Bytes, BytesMut};
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_model::entry::{ENTRY_BYTES_MAX, SequenceGuard};
use flotilla_raft::{Applied, CHUNK_BYTES_MAX, SnapshotSink, SnapshotSource};
use flotilla_topology::ids::{GroupId, ReplicaId};
use flotilla_topology::stamp::{Hlc, Stamp};
use rocksdb::{ReadOptions, Snapshot};
use std::io;
use std::sync::Arc;

const STREAM_VERSION: u8 = 1;
/// The least share of table files that an estimate takes to be live rows: a range is compacted when
/// half of it is garbage.
const LIVE_SHARE_MIN: f64 = 0.5;

self_cell::self_cell!(
    /// A RocksDB snapshot together with the store that it belongs to.
    pub struct OwnedSnapshot {
        owner: Arc<Engine>,
        #[not_covariant]
        dependent: Snapshot,
    }
);

impl OwnedSnapshot {
    /// Takes a RocksDB snapshot. Call [`Engine::settle`] first to include all applied rows.
    pub fn take(engine: &Arc<Engine>) -> OwnedSnapshot {
        OwnedSnapshot::new(engine.clone(), |engine| engine.db().snapshot())
    }
}

/// Streams the rows of one group from a RocksDB snapshot.
pub struct RowStream {
    snapshot: OwnedSnapshot,
    tablet: TabletId,
    /// Full key of the last row that was read.
    after: Option<Vec<u8>>,
    ended: bool,
    pending: Encoder,
    read_bytes: u64,
    /// The tablet's bytes in table files when the snapshot was taken.
    stored_bytes: u64,
    /// See [`SnapshotSource::estimated_bytes`].
    estimated_bytes: Option<u64>,
}

impl RowStream {
    /// Takes a snapshot of a group and its meta row. `None` if the group has no state.
    pub fn cut(engine: &Arc<Engine>, group: GroupId) -> io::Result<Option<(GroupMeta, RowStream)>> {
        engine.settle_group(group)?;
        let snapshot = OwnedSnapshot::take(engine);
        let meta = snapshot.with_dependent(|engine, snapshot| engine.group_at(snapshot, group))?;
        let Some(meta) = meta else { return Ok(None) };
        let mut pending = Encoder::new();
        pending.put_u8(STREAM_VERSION);
        meta.fence.encode(&mut pending);
        pending.put_hlc(meta.clock);
        pending.put_stamp(meta.own);
        let stream = RowStream {
            snapshot,
            tablet: meta.tablet,
            after: None,
            ended: false,
            read_bytes: pending.len() as u64,
            pending,
            stored_bytes: engine.tablet_bytes(meta.tablet),
            estimated_bytes: None,
        };
        Ok(Some((meta, stream)))
    }

    /// Reads rows until a chunk is full, without filling the block cache. Each chunk has its own
    /// iterator: that costs one seek, whereas one that lives for hours would pin memtables and the
    /// files that compactions have replaced.
    fn fill(&mut self) -> io::Result<()> {
        let (start, end) = self.tablet.bounds();
        let from = self.after.as_ref().map_or(start, |key| [key.as_slice(), &[0]].concat());
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(end);
        options.fill_cache(false);
        let before = self.pending.len();
        let (pending, after) = (&mut self.pending, &mut self.after);
        self.ended = self.snapshot.with_dependent(|engine, snapshot| {
            let mut rows = snapshot.raw_iterator_cf_opt(engine.data(), options);
            rows.seek(from);
            while let Some((key, value)) = rows.item() {
                pending.put_bytes(&key[TabletId::BYTES..]);
                pending.put_bytes(value);
                if pending.len() >= CHUNK_BYTES_MAX {
                    *after = Some(key.to_vec());
                    return Ok::<_, io::Error>(false);
                }
                rows.next();
            }
            rows.status()
                .inspect_err(|error| engine.note_error(error))
                .map_err(io::Error::other)?;
            Ok(true)
        })?;
        self.read_bytes += (self.pending.len() - before) as u64;
        self.estimated_bytes = self.estimate();
        Ok(())
    }

    /// Scales the unread part of the tablet's table files by what the read part has yielded, which
    /// accounts for compression and garbage. Both parts also grow with writes that the snapshot
    /// does not see, so their effect is limited.
    fn estimate(&self) -> Option<u64> {
        let Some(after) = self.after.clone().filter(|_| !self.ended) else {
            return Some(self.read_bytes);
        };
        let (engine, (start, end)) = (self.snapshot.borrow_owner(), self.tablet.bounds());
        let (read, left) = (engine.size_of(&(start..after.clone())), engine.size_of(&(after..end)));
        let scale =
            (read > 0).then(|| (self.read_bytes as f64 / read as f64).max(LIVE_SHARE_MIN))?;
        Some(self.read_bytes + (left.min(self.stored_bytes) as f64 * scale) as u64)
    }
}

impl SnapshotSource for RowStream {
    fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        if self.pending.len() < CHUNK_BYTES_MAX && !self.ended {
            self.fill()?;
        }
        if self.pending.is_empty() {
            return Ok(None);
        }
        // A row may be larger than a chunk, so chunks can end within a row.
        let mut bytes = std::mem::take(&mut self.pending).into_vec();
        let rest = bytes.split_off(bytes.len().min(CHUNK_BYTES_MAX));
        self.pending = Encoder::from(rest);
        Ok(Some(bytes.into()))
    }

    fn estimated_bytes(&self) -> Option<u64> {
        self.estimated_bytes
    }
}

/// Fills a new tablet from a stream.
pub struct TabletSink {
    engine: Arc<Engine>,
    group: GroupId,
    replica: ReplicaId,
    tablet: Option<TabletId>,
    rows: TabletWriter,
    header: Option<(SequenceGuard, Hlc, Stamp)>,
    buffer: BytesMut,
}

impl TabletSink {
    /// Allocates a tablet for a snapshot of `group`, which this node hosts as `replica`.
    pub fn open(
        engine: &Arc<Engine>,
        group: GroupId,
        replica: ReplicaId,
    ) -> io::Result<TabletSink> {
        let tablet = engine.new_tablet()?;
        Ok(TabletSink {
            engine: engine.clone(),
            group,
            replica,
            tablet: Some(tablet),
            rows: TabletWriter::new(engine, tablet),
            header: None,
            buffer: BytesMut::new(),
        })
    }

    /// Writes the complete records in the buffer. A partial one stays for the next chunk.
    fn drain(&mut self) -> io::Result<()> {
        let all = self.buffer.split().freeze();
        let mut input = Decoder::shared(&all);
        let mut taken = 0;
        if self.header.is_none() {
            let mut read = || {
                input.version(STREAM_VERSION)?;
                let fence = SequenceGuard::decode(&mut input)?;
                Ok::<_, DecodeError>((fence, input.hlc()?, input.stamp()?))
            };
            match read() {
                Ok(header) => self.header = Some(header),
                // A header is shorter than this, so it is invalid and not merely incomplete.
                Err(error) if all.len() >= 64 => return Err(io::Error::other(error)),
                Err(_) => {
                    self.buffer.extend_from_slice(&all);
                    return Ok(());
                }
            }
            taken = input.offset();
        }
        while let (Ok(key), Ok(value)) =
            (input.bytes(ENTRY_BYTES_MAX), input.bytes(ENTRY_BYTES_MAX))
        {
            self.rows.put(&key, &value)?;
            taken = input.offset();
        }
        let rest = &all[taken..];
        if rest.len() > 2 * ENTRY_BYTES_MAX {
            return Err(io::Error::other("snapshot: a row exceeds the maximum row size"));
        }
        self.buffer.extend_from_slice(rest);
        Ok(())
    }
}

impl SnapshotSink for TabletSink {
    fn write_chunk(&mut self, chunk: Bytes) -> io::Result<()> {
        self.buffer.extend_from_slice(&chunk);
        self.drain()
    }

    fn finish(mut self: Box<Self>, applied: &Applied) -> io::Result<()> {
        let Some((fence, clock, own)) = self.header else {
            return Err(io::Error::other("snapshot: the stream ended before its header"));
        };
        if !self.buffer.is_empty() {
            return Err(io::Error::other("snapshot: the stream ended inside a row"));
        }
        self.rows.ingest()?;
        // A meta row that is still in the write-behind buffer must not overwrite the new one.
        self.engine.settle_group(self.group)?;
        let tablet = self.tablet.take().expect("finish is called once");
        let meta = GroupMeta {
            tablet,
            replica: self.replica,
            applied: applied.log_id,
            membership: applied.membership.clone(),
            fence,
            clock,
            own,
        };
        self.engine.write(|batch| self.engine.put_group(batch, self.group, &meta))?;
        self.engine.flush()?;
        Ok(())
    }
}

impl Drop for TabletSink {
    fn drop(&mut self) {
        let Some(tablet) = self.tablet.take() else { return };
        let engine = self.engine.clone();
        let drop_rows = move || {
            if let Err(error) = engine.drop_tablet(tablet) {
                tracing::warn!(%error, "an aborted snapshot's rows remain until the next start");
            }
        };
        // This may be Raft's thread, which must not block on a write stall.
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(drop_rows)),
            Err(_) => drop_rows(),
        }
    }
}

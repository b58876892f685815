//! Gets a snapshot of each shard of the source.

use crate::client::history_lost;
use crate::options::Event;
use crate::progress::journal::Journal;
use crate::progress::state::{Phase, StreamPosition};
use crate::rdb::value::DiskFile;
use crate::rdb::{Position, Rdb};
use crate::source::replica::{self, Receiver, Receiving, Start};
use crate::target::destination::Import;
use flotilla_base::clock::wall_ms;
use flotilla_client::blocking::{Connection, Error, Result};
use std::fs::File;

/// Writes a new snapshot to `out`. Returns the connection, on which the stream follows.
fn download(
    import: &Import<'_>,
    shard: usize,
    out: &mut File,
) -> Result<(Connection, StreamPosition)> {
    let source = &import.layout.shards[shard].endpoint;
    let (phase, unit, detail) = ("receiving the snapshot", "bytes", &source.to_string());
    let progress =
        |done, total| (import.observer)(Event::Progress { phase, unit, done, total, detail });
    progress(0, None);
    let snapshot_only = import.options.dry_run || !import.options.follow;
    let (mut connection, start) = replica::handshake(source, None, snapshot_only)?;
    let Start::Full { id, offset } = start else { return Err(connection.unexpected("PSYNC")) };
    // After a gap, only a later state of the same data may replace the target's copy.
    if import.state.streams().get(shard).is_some_and(|followed| followed.id != id) {
        return Err(history_lost(&connection.peer));
    }
    replica::download(&mut connection, out, progress)?;
    Ok((connection, StreamPosition { id, offset, db: 0 }))
}

/// Snapshots in nameless files, for a dry run.
pub(crate) fn temporary(import: &Import<'_>) -> Result<Vec<Rdb>> {
    let one = |shard: usize| {
        let mut file = DiskFile::temporary(&import.dir.0)?;
        download(import, shard, &mut file.0)?;
        Rdb::of_file(format!("the snapshot of {}", import.layout.shards[shard].endpoint), file)
    };
    import.shards().map(one).collect()
}

/// Stores new snapshots. If the import follows, each shard's stream is received from then on.
pub(crate) fn take(import: &mut Import<'_>) -> Result<Vec<Receiving>> {
    import.check_namespaces()?;
    import.mark_source()?;
    import.state.snapshot_ms = Some(wall_ms());
    import.state.checkpoint = None;
    // The stored state must not describe the old data while it is being replaced.
    import.save()?;
    import.dir.remove_data()?;
    let (mut streams, mut receivers) = (Vec::new(), Vec::new());
    for shard in import.shards() {
        let path = import.dir.snapshot(shard);
        let mut file = File::create(&path).map_err(Error::file(&path))?;
        let (connection, stream) = download(import, shard, &mut file)?;
        file.sync_all().map_err(Error::file(&path))?;
        import.state.write_marks.insert(format!("{}:{}", stream.id, stream.offset));
        if import.options.follow {
            receivers.push(receiver(import, shard, &stream)?.start(connection));
            streams.push(stream);
        }
    }
    // A key that moved between two snapshots could be in neither.
    import.check_source()?;
    import.state.set_streams(streams);
    import.state.phase = Phase::Copying(Position::START);
    import.save().map(|()| receivers)
}

/// The stored snapshots.
pub(crate) fn open(import: &Import<'_>) -> Result<Vec<Rdb>> {
    import.shards().map(|shard| Rdb::open(&import.dir.snapshot(shard))).collect()
}

/// A receiver of a shard's stream after `from`.
pub(crate) fn receiver(
    import: &Import<'_>,
    shard: usize,
    from: &StreamPosition,
) -> Result<Receiver> {
    let journal = Journal::open(&import.dir.journal(shard), from.offset)?;
    let source = import.layout.shards[shard].endpoint.clone();
    Ok(Receiver::new(journal, from.id.clone(), source, import.options.timeout))
}

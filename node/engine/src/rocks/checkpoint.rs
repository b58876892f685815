//! RocksDB checkpoints: read-only copies of the store that share its table files by hard links.

use super::{DATA, Engine, META, decode_meta, family, lazily, strip};
use crate::meta::GroupMeta;
use bytes::Bytes;
use flotilla_model::view::{RowIter, Rows};
use flotilla_topology::ids::GroupId;
use rocksdb::{DB, IteratorMode, Options};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

/// Table files that an opened checkpoint keeps open.
const OPEN_FILES_MAX: i32 = 32;

impl Engine {
    /// Creates the directory `dir` with everything that has been applied, durably. Blocks.
    pub fn checkpoint(&self, dir: &Path) -> io::Result<()> {
        // Without hard links RocksDB would copy the whole store, and might fill the disk.
        let probe = dir.with_extension("link");
        match fs::hard_link(self.db.path().join("CURRENT"), &probe) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(io::Error::other(format!("cannot create a hard link: {error}")));
            }
            _ => fs::remove_file(probe)?,
        }
        self.flush()?;
        let checkpoint = rocksdb::checkpoint::Checkpoint::new(&self.db);
        checkpoint.and_then(|it| it.create_checkpoint(dir)).map_err(io::Error::other)
    }
}

/// A checkpoint that is open for reading.
pub struct Checkpoint(Arc<DB>);

impl Checkpoint {
    /// Opens what [`Engine::checkpoint`] has created, and changes nothing in it.
    pub fn open(dir: &Path) -> io::Result<Checkpoint> {
        let mut options = Options::default();
        options.set_max_open_files(OPEN_FILES_MAX);
        let db = DB::open_cf_for_read_only(&options, dir, [DATA, META], false);
        Ok(Checkpoint(Arc::new(db.map_err(io::Error::other)?)))
    }

    /// The rows of a group, if the node had a replica of it.
    pub fn group(&self, group: GroupId) -> io::Result<Option<CheckpointRows>> {
        let row = self.0.get_cf(family(&self.0, META), group.0.to_be_bytes());
        let Some(row) = row.map_err(io::Error::other)? else { return Ok(None) };
        Ok(Some(CheckpointRows { db: self.0.clone(), meta: decode_meta(group, &row)? }))
    }
}

/// The rows of one group in a checkpoint.
pub struct CheckpointRows {
    db: Arc<DB>,
    /// The applied state that they reflect.
    pub meta: GroupMeta,
}

impl Rows for CheckpointRows {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let row = self.db.get_cf(family(&self.db, DATA), self.meta.tablet.key(key));
        Ok(row.map_err(io::Error::other)?.map(Bytes::from))
    }

    fn scan<'a>(&'a self, range: Range<Bytes>, reverse: bool) -> RowIter<'a> {
        let mut options = super::Caching::Bypass.read_options();
        options.set_iterate_lower_bound(self.meta.tablet.key(&range.start));
        options.set_iterate_upper_bound(self.meta.tablet.key(&range.end));
        let mode = if reverse { IteratorMode::End } else { IteratorMode::Start };
        let rows = self.db.iterator_cf_opt(family(&self.db, DATA), options, mode);
        Box::new(lazily(rows.into(), reverse, strip).map(|row| row.map_err(io::Error::other)))
    }
}

//! Reads what is left of a damaged store, without changing it.
//!
//! Rows are discarded by whole slots. An unreadable block may hold the newest version of any row in
//! its key range, and the rows of one key are spread over several kinds, so keeping a part of a
//! slot could yield a wrong value.

use super::{DATA, Engine, EngineError, META, decode_meta, family};
use crate::meta::GroupMeta;
use crate::tablet::TabletId;
use flotilla_model::keys;
use flotilla_topology::ids::GroupId;
use flotilla_topology::slot::{Slot, SlotRange};
use rocksdb::{
    BottommostLevelCompaction, CompactOptions, DB, IngestExternalFileOptions, Options, ReadOptions,
};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

/// The kinds of rows whose keys continue with the slot.
const BY_SLOT: [u8; 6] =
    [keys::HEAD, keys::ELEMENT, keys::ORDER, keys::BLOCK, keys::FIELD_EXPIRY, keys::CHUNK];
/// Rows are copied in batches of about this size.
const COPY_BATCH_BYTES: usize = 1 << 20;
const OPEN_FILES_MAX: i32 = 512;
/// The number of the first rewritten table file, far above those that RocksDB has given out.
const REWRITTEN_FROM: u64 = 1 << 40;

/// A store that is opened for reading only.
pub struct DamagedStore {
    db: DB,
    /// Why the store's own list of table files is unusable, if it had to be rebuilt.
    pub manifest_error: Option<String>,
}

/// The rows of a group that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Unreadable {
    /// The first error; `None` if every row was read.
    pub error: Option<String>,
    /// Slots that may have lost rows.
    pub slots: BTreeSet<Slot>,
    /// Whether rows may be lost that belong to no slot: cleanup indexes and replication state.
    pub other_rows: bool,
}

impl DamagedStore {
    /// Opens the store in `dir`. If its `MANIFEST` or `CURRENT` is unusable, a new one is built in
    /// the empty directory `scratch` from hard links to the table files. The inner error says why
    /// no row of the store can be used.
    pub fn open(dir: &Path, scratch: &Path) -> io::Result<Result<DamagedStore, String>> {
        let why = match read_only(dir) {
            Ok(db) => return Ok(Ok(DamagedStore { db, manifest_error: None })),
            Err(error) => error.into_string(),
        };
        let tables = table_files(dir)?;
        if tables.is_empty() {
            return Ok(Err(format!("{why}; there are no table files")));
        }
        for table in &tables {
            std::fs::hard_link(dir.join(table), scratch.join(table))?;
        }
        DB::repair(&options(), scratch).map_err(io::Error::other)?;
        if rewrite_ingested(scratch)? {
            DB::repair(&options(), scratch).map_err(io::Error::other)?;
        }
        // RocksDB moves a table there that it could not read whole. Older versions of its rows
        // would show, and nothing says which.
        if let Some(table) = table_files(&scratch.join("lost"))?.first() {
            return Ok(Err(format!("{why}; {} is damaged too", table.display())));
        }
        let db = read_only(scratch).map_err(|error| format!("{why}; {error}"));
        Ok(db.map(|db| DamagedStore { db, manifest_error: Some(why) }))
    }

    /// The applied state of a group, if it has any.
    pub fn group(&self, group: GroupId) -> Result<Option<GroupMeta>, EngineError> {
        // By an iterator: the files of a rebuilt store are not ordered as point reads need it.
        let key = group.0.to_be_bytes();
        let mut rows = self.db.raw_iterator_cf(family(&self.db, META));
        rows.seek(key);
        rows.status()?;
        let row = rows.item().filter(|(found, _)| *found == key);
        row.map(|(_, value)| decode_meta(group, value)).transpose()
    }

    /// Reads all rows of a tablet, to find out which cannot be read.
    pub fn check(&self, tablet: TabletId, slots: SlotRange) -> Result<Unreadable, EngineError> {
        self.scan(tablet, slots, &mut |_, _| Ok(()))
    }

    /// Copies the readable rows of a group into a new tablet of `engine`, and then its applied
    /// state. The caller deletes the unreadable slots afterwards: see [`Engine::delete_slots`].
    pub fn copy(
        &self,
        (group, meta): (GroupId, &GroupMeta),
        slots: SlotRange,
        engine: &Engine,
    ) -> Result<Unreadable, EngineError> {
        let (tablet, mut rows, mut bytes) = (engine.new_tablet()?, Vec::new(), 0);
        let store = |rows: &[(Vec<u8>, Vec<u8>)]| {
            engine.write(|batch| {
                for (key, value) in rows {
                    batch.put_cf(engine.data(), tablet.key(key), value);
                }
            })
        };
        let unreadable = self.scan(meta.tablet, slots, &mut |key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            bytes += key.len() + value.len();
            if bytes >= COPY_BATCH_BYTES {
                store(&std::mem::take(&mut rows))?;
                bytes = 0;
            }
            Ok(())
        })?;
        store(&rows)?;
        let meta = GroupMeta { tablet, ..meta.clone() };
        engine.write(|batch| engine.put_group(batch, group, &meta))?;
        Ok(unreadable)
    }

    fn scan(
        &self,
        tablet: TabletId,
        slots: SlotRange,
        each: &mut Each<'_>,
    ) -> Result<Unreadable, EngineError> {
        let mut unreadable = Unreadable::default();
        for kind in 0..u8::MAX {
            if !BY_SLOT.contains(&kind) {
                if let Some((_, error)) = self.read(tablet, (&[kind], &[kind + 1]), each)? {
                    unreadable.other_rows = true;
                    unreadable.error.get_or_insert(error);
                }
                continue;
            }
            let mut first = slots.first;
            while first <= slots.last {
                let range = keys::of_slots(kind, SlotRange { first, ..slots });
                let failed = self.read(tablet, (&range.start, &range.end), each)?;
                let Some((last, error)) = failed else { break };
                let slot = last.get(1..).and_then(|rest| rest.first_chunk().copied());
                let slot = slot.map_or(first, |bytes| Slot(u16::from_be_bytes(bytes)));
                unreadable.slots.insert(slot);
                unreadable.error.get_or_insert(error);
                first = Slot(slot.0 + 1);
            }
        }
        Ok(unreadable)
    }

    /// Reads a range of row keys. If that fails, returns the last key read and the error.
    fn read(
        &self,
        tablet: TabletId,
        (from, to): (&[u8], &[u8]),
        each: &mut Each<'_>,
    ) -> Result<Option<(Vec<u8>, String)>, EngineError> {
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(tablet.key(to));
        let mut rows = self.db.raw_iterator_cf_opt(family(&self.db, DATA), options);
        rows.seek(tablet.key(from));
        let mut last = Vec::new();
        while let Some((key, value)) = rows.item() {
            key[TabletId::BYTES..].clone_into(&mut last);
            each(&last, value)?;
            rows.next();
        }
        match rows.status().map_err(EngineError::from) {
            Ok(()) => Ok(None),
            Err(error) if error.is_damage() => Ok(Some((last, error.to_string()))),
            Err(error) => Err(error),
        }
    }
}

/// Takes a row's key, without the tablet, and its value.
type Each<'a> = dyn FnMut(&[u8], &[u8]) -> Result<(), EngineError> + 'a;

impl Engine {
    /// Deletes all keys in some slots. Index rows that refer to them are left to the garbage
    /// collector.
    pub fn delete_slots(
        &self,
        tablet: TabletId,
        slots: &BTreeSet<Slot>,
    ) -> Result<(), EngineError> {
        let slots: Vec<Slot> = slots.iter().copied().collect();
        self.write_ranges(tablet, |batch| {
            for run in slots.chunk_by(|one, next| one.0 + 1 == next.0) {
                for kind in BY_SLOT {
                    let range =
                        keys::of_slots(kind, SlotRange { first: run[0], last: run[run.len() - 1] });
                    batch.delete_range_cf(
                        self.data(),
                        tablet.key(&range.start),
                        tablet.key(&range.end),
                    );
                }
            }
        })
    }

    /// Deletes the rows of all secondary indexes, which the group's leader then builds again.
    pub fn delete_index_rows(&self, tablet: TabletId) -> Result<(), EngineError> {
        let (from, to) = ([keys::INDEX_ENTRY], [keys::INDEX_DOCUMENT + 1]);
        self.write_ranges(tablet, |batch| {
            batch.delete_range_cf(self.data(), tablet.key(&from), tablet.key(&to))
        })
    }
}

/// Ingested table files do not name their column family, so a repair moves them to `lost`. This
/// compacts them in a temporary store with the same families, and puts the result into `scratch`.
/// Their rows get sequence number 0, which is right: they are the oldest of their tablet. Returns
/// false, and leaves `lost` as it is, if that is empty or holds any other file.
fn rewrite_ingested(scratch: &Path) -> io::Result<bool> {
    let (lost, dir) = (scratch.join("lost"), scratch.join("ingested"));
    let tables: Vec<_> = table_files(&lost)?.iter().map(|name| lost.join(name)).collect();
    if tables.is_empty() {
        return Ok(false);
    }
    let mut create = Options::default();
    create.create_if_missing(true);
    create.create_missing_column_families(true);
    create.set_max_open_files(OPEN_FILES_MAX);
    let db = DB::open_cf(&create, &dir, [DATA, META]).map_err(io::Error::other)?;
    let mut ingest = IngestExternalFileOptions::default();
    ingest.set_move_files(true);
    if db.ingest_external_file_cf_opts(family(&db, DATA), &ingest, tables).is_err() {
        return Ok(false);
    }
    // If this fails, the files stay as they are, and the next repair moves them to `lost` again.
    let mut compact = CompactOptions::default();
    compact.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
    db.compact_range_cf_opt(family(&db, DATA), None::<&[u8]>, None::<&[u8]>, &compact);
    let files = db.live_files().map_err(io::Error::other)?;
    for (file, number) in files.iter().zip(REWRITTEN_FROM..) {
        let from = dir.join(file.name.trim_start_matches('/'));
        std::fs::hard_link(from, scratch.join(format!("{number}.sst")))?;
    }
    Ok(true)
}

fn options() -> Options {
    let mut options = Options::default();
    // An unreadable table file then fails the reads that need it, and not the whole store.
    options.set_paranoid_checks(false);
    options.set_max_open_files(OPEN_FILES_MAX);
    options
}

fn read_only(dir: &Path) -> Result<DB, rocksdb::Error> {
    DB::open_cf_for_read_only(&options(), dir, [DATA, META], false)
}

/// The names of the table files in a directory; none if it is missing.
pub fn table_files(dir: &Path) -> io::Result<Vec<std::ffi::OsString>> {
    if !dir.try_exists()? {
        return Ok(Vec::new());
    }
    let names = std::fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name()));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| name.as_encoded_bytes().ends_with(b".sst"));
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rocks::damage::tests::{SLOTS, fill, flip_middle, open};

    /// Copies group 1 into a new store, and returns the slots whose row is missing there.
    fn salvage(dir: &Path) -> (DamagedStore, Unreadable, BTreeSet<Slot>) {
        let (scratch, to) = (dir.join("scratch"), tempfile::tempdir().unwrap());
        std::fs::create_dir(&scratch).unwrap();
        let (store, engine) =
            (DamagedStore::open(dir, &scratch).unwrap().unwrap(), open(to.path()));
        let meta = store.group(GroupId(1)).unwrap().unwrap();
        let slots = SlotRange { first: Slot(0), last: Slot(SLOTS - 1) };
        let unreadable = store.copy((GroupId(1), &meta), slots, &engine).unwrap();
        assert_eq!(store.check(meta.tablet, slots).unwrap(), unreadable);
        let tablet = engine.group(GroupId(1)).unwrap().unwrap().tablet;
        engine.delete_slots(tablet, &unreadable.slots).unwrap();
        let row = |slot: &Slot| engine.get(&tablet.key(&keys::head(*slot, b"key"))).unwrap();
        let missing = (0..SLOTS).map(Slot).filter(|slot| row(slot).is_none()).collect();
        (store, unreadable, missing)
    }

    #[test]
    fn exactly_the_slots_around_a_damaged_block_are_dropped() {
        let dir = tempfile::tempdir().unwrap();
        flip_middle(&fill(dir.path()).1);
        let (_, unreadable, missing) = salvage(dir.path());
        assert_eq!(missing, unreadable.slots);
        assert!((1..50).contains(&missing.len()), "{missing:?}");
    }

    #[test]
    fn a_damaged_list_of_files_is_rebuilt_without_loss() {
        let dir = tempfile::tempdir().unwrap();
        fill(dir.path());
        flip_middle(&dir.path().join("CURRENT"));
        let (store, unreadable, missing) = salvage(dir.path());
        assert!(store.manifest_error.is_some());
        assert_eq!((unreadable, missing), Default::default());
    }
}

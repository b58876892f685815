//! The framing of an RDB file: its header, its checksum, and the opcodes between its values. The
//! values are decoded by `flotilla_eval`.
//!
//! Bytes after the checksum are accepted with a warning, unless they are another RDB file: Redis
//! would load only the first of several joined files.

pub(crate) mod digest;
pub(crate) mod gzip;
pub(crate) mod samples;
mod skip;
pub(crate) mod value;

use crate::rdb::samples::Samples;
use crate::rdb::skip::Skipper;
use crate::rdb::value::{DiskFile, EXCLUDE_REMEDY, Record, Shape, Value, module_name};
use bytes::Bytes;
use crc::{CRC_64_REDIS, Crc, Table};
use flotilla_client::blocking::{Error, Result, shown};
use flotilla_eval::{LIBRARIES_MAX, RdbReader, RdbSource};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

const HEADER_BYTES: u64 = 9;
const CHECKSUM_BYTES: u64 = 8;
/// The hexadecimal digits that end a diskless transfer. `redis-cli --rdb -` passes them on.
const TRANSFER_MARK_BYTES: u64 = 40;
/// Files have a checksum from this version on.
const VERSION_WITH_CHECKSUM: u16 = 5;
/// The newest version that RESTORE accepts. Valkey numbers its own from 80.
const VERSION_MAX: u16 = 89;
const CHECKSUM_STEP_BYTES: u64 = 1 << 20;
/// The code of all function libraries that a namespace may have.
const LIBRARY_BYTES_MAX: usize = 4 << 20;
/// More databases than a cluster can have namespaces.
const DATABASES_MAX: usize = 1024;
const MODULES_NAMED_MAX: usize = 64;
/// A batch ends at so many keys, or at this weight.
const BATCH_KEYS: usize = 512;
const BATCH_WEIGHT: u64 = 1 << 20;

pub(crate) const AOF_REMEDY: &str = "an AOF is not supported: import from the running server, or \
    start a redis-server on a copy of the whole AOF and import from that";
const SCAN_REMEDY: &str = "import from the running server with --scan";

/// Whether a key of a database is imported.
pub(crate) type Filter<'a> = &'a dyn Fn(u32, &[u8]) -> bool;

static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

mod opcode {
    /// Redis Enterprise writes this among the types of values: `RDB_OPCODE_RAM_LRU` in librdb.
    pub(super) const ENTERPRISE: u8 = 107;
    /// Everything else below is the type of a value.
    pub(super) const FIRST: u8 = 0xF0;
    pub(super) const SLOT_INFO: u8 = 0xF4;
    pub(super) const FUNCTION: u8 = 0xF5;
    pub(super) const MODULE_AUX: u8 = 0xF7;
    pub(super) const IDLE: u8 = 0xF8;
    pub(super) const FREQUENCY: u8 = 0xF9;
    pub(super) const AUX: u8 = 0xFA;
    pub(super) const RESIZE_DB: u8 = 0xFB;
    pub(super) const EXPIRY_MS: u8 = 0xFC;
    pub(super) const EXPIRY_SECONDS: u8 = 0xFD;
    pub(super) const SELECT_DB: u8 = 0xFE;
    pub(super) const END: u8 = 0xFF;
}

/// Stored fields are left out while they have their default.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A place between two keys, from which reading can resume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position {
    /// A Redis Cluster has a file for each master.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) file: usize,
    pub(crate) byte: u64,
    pub(crate) db: u32,
    /// How many keys of the imported databases come before it.
    pub(crate) keys: u64,
}

impl Position {
    pub(crate) const START: Position = Position { file: 0, byte: HEADER_BYTES, db: 0, keys: 0 };
}

/// An RDB file whose header and checksum are valid.
pub(crate) struct Rdb {
    /// What errors call it.
    name: String,
    source: Arc<dyn RdbSource>,
    /// Where the checksum starts.
    end: u64,
    version: u16,
    /// The checksum of the contents, which identifies them.
    pub(crate) checksum: u64,
    /// Whether the file has a stored checksum. Redis can be told to leave it out.
    pub(crate) is_verified: bool,
    /// The bytes after the checksum, without the mark of a diskless transfer.
    pub(crate) ignored_bytes: u64,
}

/// What the imported databases of a file hold.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    /// The number of keys in each database that has any.
    pub(crate) keys: BTreeMap<u32, u64>,
    /// For each database with consumer groups, the first stream that has some.
    pub(crate) with_groups: BTreeMap<u32, Bytes>,
    pub(crate) samples: Samples,
    pub(crate) extras: Extras,
}

/// What a file holds besides keys.
#[derive(Debug, Default)]
pub(crate) struct Extras {
    /// The code of the function libraries.
    pub(crate) libraries: Vec<Bytes>,
    /// Modules with data outside keys, such as the definitions of search indexes.
    pub(crate) modules: BTreeSet<String>,
    /// The database that the replication stream after this snapshot starts in.
    pub(crate) stream_db: u32,
    /// The file is the first part of an AOF.
    pub(crate) is_aof_base: bool,
    /// Servers write auxiliary fields, and `flotilla export` writes none.
    is_from_server: bool,
    /// Commands follow the end mark, as in an AOF with an RDB preamble.
    has_commands: bool,
    /// The position after an end mark that is not at the end.
    early_end: Option<u64>,
}

impl Rdb {
    pub(crate) fn open(path: &Path) -> Result<Rdb> {
        let file = std::fs::File::open(path).map_err(Error::file(path))?;
        Rdb::of_file(path.display().to_string(), DiskFile(file))
    }

    pub(crate) fn of_file(name: String, file: DiskFile) -> Result<Rdb> {
        match file.0.metadata() {
            Ok(metadata) if metadata.is_file() => Rdb::new(name, Arc::new(file), metadata.len()),
            _ => Err(Error::Failed(format!("{name} is not a regular file"))),
        }
    }

    /// Checks the header and the checksum of a file of `len` bytes.
    pub(crate) fn new(name: String, source: Arc<dyn RdbSource>, len: u64) -> Result<Rdb> {
        let refused = |why: &str| Error::Failed(format!("{name} {why}"));
        let read = |position, len: u64| {
            let bytes = source.read_at(position, len as usize);
            bytes.map_err(|error| refused(&format!("cannot be read: {error}")))
        };
        let header = read(0, HEADER_BYTES.min(len))?;
        let digits = header.strip_prefix(b"REDIS").or(header.strip_prefix(b"VALKEY"));
        let version = digits.and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok());
        let version: u16 = version.ok_or_else(|| refused("is not an RDB file"))?;
        if version > VERSION_MAX {
            return Err(refused(&format!(
                "has the RDB version {version}, which is not supported: {SCAN_REMEDY}"
            )));
        }
        let footer = if version >= VERSION_WITH_CHECKSUM { CHECKSUM_BYTES } else { 0 };
        // No RDB file ends like this, because its end mark is no digit.
        let has_mark = len > TRANSFER_MARK_BYTES
            && read(len - TRANSFER_MARK_BYTES, TRANSFER_MARK_BYTES)?
                .iter()
                .all(u8::is_ascii_hexdigit);
        let len = if has_mark { len - TRANSFER_MARK_BYTES } else { len };
        let end = len.checked_sub(footer).filter(|end| *end > HEADER_BYTES);
        let end = end.ok_or_else(|| refused("is truncated"))?;
        let mut rdb =
            Rdb { name, source, end, version, checksum: 0, is_verified: false, ignored_bytes: 0 };
        let mut is_intact = rdb.verify(footer)?;
        // Redis ignores whatever follows the checksum. Zeros there keep a CRC valid.
        let may_have_tail = !rdb.is_verified || rdb.checksum.to_le_bytes().ends_with(&[0]);
        if footer > 0
            && may_have_tail
            && let Some(early) = rdb.early_end()?
        {
            (rdb.end, rdb.ignored_bytes) = (early, end - early);
            is_intact = rdb.verify(footer)?;
        }
        if !is_intact {
            let why = "is truncated or altered: its checksum does not match";
            return Err(Error::Failed(format!("{} {why}", rdb.name)));
        }
        Ok(rdb)
    }

    /// Computes the checksum. Returns whether the stored one is the same, or absent.
    fn verify(&mut self, footer: u64) -> Result<bool> {
        let read = |position, len: u64| {
            let bytes = self.source.read_at(position, len as usize);
            bytes.map_err(|error| Error::Failed(format!("{} cannot be read: {error}", self.name)))
        };
        let mut digest = CHECKSUM.digest();
        for position in (0..self.end).step_by(CHECKSUM_STEP_BYTES as usize) {
            digest.update(&read(position, CHECKSUM_STEP_BYTES.min(self.end - position))?);
        }
        let stored = read(self.end, footer)?;
        let is_absent = stored.iter().all(|byte| *byte == 0);
        self.checksum = digest.finalize();
        self.is_verified = !is_absent && stored[..] == self.checksum.to_le_bytes();
        Ok(self.is_verified || is_absent)
    }

    /// The position after the end mark, if more than a checksum follows it. Fails for an AOF.
    fn early_end(&self) -> Result<Option<u64>> {
        let mut keys = Keys::new(std::slice::from_ref(self), Position::START, &|_, _| false);
        match keys.batch() {
            Err(error) if keys.extras.has_commands => Err(error),
            _ => Ok(keys.extras.early_end),
        }
    }

    fn reader(&self, from: u64) -> RdbReader {
        RdbReader::new(self.source.clone(), from.min(self.end)..self.end)
    }
}

impl Summary {
    /// Decodes every value, so that nothing is written from files that would fail later.
    pub(crate) fn of(
        files: &[Rdb],
        includes: Filter<'_>,
        progress: impl Fn(u64, u64),
    ) -> Result<Summary> {
        let bytes = |files: &[Rdb]| files.iter().map(|rdb| rdb.end).sum::<u64>();
        let (mut summary, mut keys) =
            (Summary::default(), Keys::new(files, Position::START, includes));
        while let Some((db, records)) = keys.batch()? {
            *summary.keys.entry(db).or_default() += records.len() as u64;
            if summary.keys.len() > DATABASES_MAX {
                let name = &keys.rdb().name;
                return Err(Error::Failed(format!("{name} has over {DATABASES_MAX} databases")));
            }
            // An export of release 0.3.0 does not leave such keys out.
            if !keys.extras.is_from_server
                && let Some(record) = records.iter().find(|record| record.has_partial_mark())
            {
                return Err(Error::Failed(format!(
                    "{} has only a part of key \"{}\" of database {db}, which was being restored \
                     during the export: export again, or leave it out with --exclude",
                    keys.rdb().name,
                    shown(&record.key)
                )));
            }
            summary.samples.add(db, &records);
            if let Some(record) = records.iter().find(|record| record.shape.has_groups) {
                summary.with_groups.entry(db).or_insert_with(|| record.key.clone());
            }
            progress(bytes(&files[..keys.position.file]) + keys.position.byte, bytes(files));
        }
        summary.extras = keys.extras;
        Ok(summary)
    }
}

/// A reader of the keys of one or more files.
pub(crate) struct Keys<'a> {
    files: &'a [Rdb],
    /// The file that `reader` is in.
    file: usize,
    reader: RdbReader,
    includes: Filter<'a>,
    db: u32,
    /// After the last key that was returned.
    pub(crate) position: Position,
    /// The first key of the next batch.
    held: Option<Record>,
    extras: Extras,
    ended: bool,
}

impl<'a> Keys<'a> {
    pub(crate) fn new(files: &'a [Rdb], from: Position, includes: Filter<'a>) -> Keys<'a> {
        let (file, db) = (from.file.min(files.len() - 1), from.db);
        let (reader, held, extras) = (files[file].reader(from.byte), None, Extras::default());
        Keys { files, file, reader, includes, db, position: from, held, extras, ended: false }
    }

    fn rdb(&self) -> &'a Rdb {
        &self.files[self.file]
    }

    fn skipper(&mut self) -> Skipper<'_> {
        let rdb = self.rdb();
        Skipper { reader: &mut self.reader, source: &rdb.source, end: rdb.end }
    }

    /// The next keys, all of one database; `None` at the end of the last file.
    pub(crate) fn batch(&mut self) -> Result<Option<(u32, Vec<Record>)>> {
        let (mut records, mut weight) = (Vec::new(), 0);
        while records.len() < BATCH_KEYS && weight < BATCH_WEIGHT {
            let record = match self.held.take() {
                Some(record) => record,
                None => match self.next().map_err(|error| self.refusal(&error))? {
                    Some(record) => record,
                    None => break,
                },
            };
            if !records.is_empty() && self.db != self.position.db {
                self.held = Some(record);
                break;
            }
            let keys = self.position.keys + 1;
            self.position =
                Position { file: self.file, byte: record.value.body.end, db: self.db, keys };
            weight += record.shape.weight;
            records.push(record);
        }
        Ok((!records.is_empty()).then_some((self.position.db, records)))
    }

    fn refusal(&self, error: &io::Error) -> Error {
        let (name, byte) = (&self.rdb().name, self.reader.position());
        Error::Failed(match error.kind() {
            io::ErrorKind::Unsupported => format!("{name}: {error}"),
            io::ErrorKind::InvalidData if self.rdb().is_verified => format!(
                "{name} has a valid checksum, but its encoding near byte {byte} is not supported \
                 ({error}): {SCAN_REMEDY}"
            ),
            io::ErrorKind::InvalidData => {
                format!("{name} is truncated or altered near byte {byte}: {error}")
            }
            _ => format!("{name} cannot be read: {error}"),
        })
    }

    fn next(&mut self) -> io::Result<Option<Record>> {
        let mut expires_ms = None;
        while !self.ended {
            let [code] = self.reader.array()?;
            match code {
                opcode::EXPIRY_MS => expires_ms = Some(i64::from_le_bytes(self.reader.array()?)),
                opcode::EXPIRY_SECONDS => {
                    expires_ms = Some(i64::from(i32::from_le_bytes(self.reader.array()?)) * 1000);
                }
                opcode::ENTERPRISE | opcode::FIRST.. => self.metadata(code)?,
                form => {
                    // 0 would mean no expiry in RESTORE.
                    let expires_ms = expires_ms.take().map(|ms| ms.max(1) as u64);
                    if let Some(record) = self.record(form, expires_ms)? {
                        return Ok(Some(record));
                    }
                }
            }
        }
        Ok(None)
    }

    /// Reads a key and its value. Like Redis, it skips an empty collection.
    fn record(&mut self, form: u8, expires_ms: Option<u64>) -> io::Result<Option<Record>> {
        let (key, version, db) = (self.reader.string(), self.rdb().version, self.db);
        let is_array = skip::is_array(form, version);
        if form != skip::MODULE && !is_array && !RdbReader::knows(form, version) {
            // If it is an opcode, no key follows.
            let key = key.map(|key| format!(" before \"{}\"", shown(&key))).unwrap_or_default();
            let why = format!(
                "the RDB type {form} (RDB version {version}){key} in database {db} is not \
                 supported: {SCAN_REMEDY}, and leave such keys out with --exclude"
            );
            return Err(io::Error::new(io::ErrorKind::Unsupported, why));
        }
        // A copy, so that the key does not keep the read buffer alive.
        let (key, start) = (Bytes::copy_from_slice(&key?), self.reader.position());
        if !(self.includes)(db, &key) {
            return self.skipper().value(form, version).map(|()| None);
        }
        let shape = match is_array {
            true => Err(io::Error::new(io::ErrorKind::Unsupported, "arrays are not supported")),
            false => Shape::read(&mut self.reader, (form, version), &key),
        };
        let shape = shape.map_err(|error| {
            let (key, kind) = (shown(&key), error.kind());
            let remedy = if kind == io::ErrorKind::Unsupported { EXCLUDE_REMEDY } else { "" };
            let message = format!("cannot import key \"{key}\" of database {db}: {error}{remedy}");
            io::Error::new(kind, message)
        })?;
        if shape.weight == 0 {
            return Ok(None);
        }
        let (source, body) = (self.rdb().source.clone(), start..self.reader.position());
        Ok(Some(Record { key, expires_ms, value: Value { source, body, form, version }, shape }))
    }

    fn skip_lengths(&mut self, count: usize) -> io::Result<()> {
        (0..count).try_for_each(|_| self.reader.length().map(drop))
    }

    fn metadata(&mut self, code: u8) -> io::Result<()> {
        let invalid = |why: &str| io::Error::new(io::ErrorKind::InvalidData, why);
        let unsupported = |why: String| Err(io::Error::new(io::ErrorKind::Unsupported, why));
        match code {
            opcode::SELECT_DB => {
                let db = u32::try_from(self.reader.length()?);
                self.db = db.map_err(|_| invalid("a database number is too large"))?;
            }
            opcode::IDLE => self.skip_lengths(1)?,
            opcode::RESIZE_DB => self.skip_lengths(2)?,
            opcode::SLOT_INFO => self.skip_lengths(3)?,
            opcode::FREQUENCY => self.reader.array::<1>().map(drop)?,
            opcode::AUX => {
                let (name, value) = (self.reader.string()?, self.reader.string()?);
                self.extras.is_from_server = true;
                self.extras.is_aof_base |= name == "aof-base" && value == "1";
                if name == "repl-stream-db" {
                    self.extras.stream_db = String::from_utf8_lossy(&value).parse().unwrap_or(0);
                }
            }
            opcode::FUNCTION => {
                let libraries = &mut self.extras.libraries;
                let code = self.reader.string()?;
                if !libraries.contains(&code) {
                    libraries.push(Bytes::copy_from_slice(&code));
                }
                let bytes: usize = libraries.iter().map(Bytes::len).sum();
                if libraries.len() > LIBRARIES_MAX || bytes > LIBRARY_BYTES_MAX {
                    return unsupported(format!(
                        "it has more than {LIBRARIES_MAX} function libraries, or more than \
                         {LIBRARY_BYTES_MAX} bytes of their code"
                    ));
                }
            }
            opcode::MODULE_AUX => {
                let name = module_name(self.reader.length()?);
                if self.extras.modules.len() < MODULES_NAMED_MAX {
                    self.extras.modules.insert(name);
                }
                self.skipper().module_data()?;
            }
            opcode::END => self.end_file()?,
            _ => {
                let of = if code == opcode::ENTERPRISE { " of Redis Enterprise" } else { "" };
                return unsupported(format!(
                    "the RDB opcode {code}{of} is not supported: {SCAN_REMEDY}"
                ));
            }
        }
        Ok(())
    }

    fn end_file(&mut self) -> io::Result<()> {
        if self.reader.position() != self.rdb().end {
            self.extras.early_end = Some(self.reader.position());
            let next = self.rdb().source.read_at(self.reader.position() + CHECKSUM_BYTES, 1);
            self.extras.has_commands = next.is_ok_and(|next| next == "*" || next == "#");
            let header = self.rdb().source.read_at(self.reader.position() + CHECKSUM_BYTES, 5);
            if header.is_ok_and(|header| header == "REDIS" || header == "VALKE") {
                // Redis would load only the first, and lose the other keys.
                self.extras.early_end = None;
                let why = "another RDB file follows the first: import each with --merge";
                return Err(io::Error::new(io::ErrorKind::Unsupported, why));
            }
            let aof = format!("it is an AOF with an RDB preamble; {AOF_REMEDY}");
            return Err(match self.extras.has_commands {
                true => io::Error::new(io::ErrorKind::Unsupported, aof),
                false => io::Error::new(io::ErrorKind::InvalidData, "data follows the end mark"),
            });
        }
        match self.files.get(self.file + 1) {
            Some(next) => {
                (self.file, self.db, self.reader) = (self.file + 1, 0, next.reader(HEADER_BYTES))
            }
            None => self.ended = true,
        }
        Ok(())
    }
}

/// A file with these bytes between its header and its end mark.
#[cfg(any(test, feature = "lab"))]
pub(crate) fn file_of(body: &[u8]) -> Vec<u8> {
    let mut file = [b"REDIS0012", body, &[opcode::END]].concat();
    file.extend_from_slice(&CHECKSUM.checksum(&file).to_le_bytes());
    file
}

/// Every opcode, and three keys in the databases 0 and 3.
#[cfg(any(test, feature = "lab"))]
pub(crate) const SAMPLE_BODY: &[u8] = b"\xFA\x0Erepl-stream-db\xC0\x03\xF5\x03lua\
    \xF7\x01\x02\x01\x05\x01x\x03\0\0\0\0\0\xFE\0\xFB\x02\x01\xF4\x01\x02\x03\
    \xFC\x01\x02\0\0\0\0\0\0\xF8\x05\0\x01a\x01v\xF9\x07\x02\x01s\x02\x01m\x01n\x02\x01e\0\
    \xFE\x03\xFD\x02\0\0\0\x04\x01h\x01\x01f\x01v";

/// Two arrays as Redis 8.8 writes them, with every kind of element, and then a string.
#[cfg(any(test, feature = "lab"))]
pub(crate) const ARRAYS_BODY: &[u8] = b"\x1C\x03odd\x04\0\0\x03\x01a\x02\x02\0\0\0\0\0\0\xF8?\
    \x04\0\x0Ba long text\x81\0\0\0\x01*\x05\xF2\0\x01\xFD\xFF\xFF\xFF\xFF\xFF\xFF\xFF\
    \x1C\x04ring\x02\x01\0\0\x03\x01c\x01\x03\x01b\0\x01k\x01v";

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn open(file: Vec<u8>) -> Result<Rdb> {
        let len = file.len() as u64;
        Rdb::new("x.rdb".to_owned(), Arc::new(Bytes::from(file)), len)
    }

    fn check(file: Vec<u8>) -> Result<Summary> {
        Summary::of(&[open(file)?], &|_, _| true, |_, _| ())
    }

    fn listed(files: &[Rdb], from: Position) -> Vec<(u32, Bytes, Option<u64>)> {
        let (mut keys, mut all) = (Keys::new(files, from, &|_, _| true), Vec::new());
        while let Some((db, records)) = keys.batch().unwrap() {
            all.extend(records.into_iter().map(|record| (db, record.key, record.expires_ms)));
        }
        all
    }

    #[test]
    fn keys_keep_their_database_and_expiry_and_reading_resumes() {
        let rdb = [open(file_of(SAMPLE_BODY)).unwrap()];
        let all = listed(&rdb, Position::START);
        let key = |db, name: &'static str, ms| (db, Bytes::from(name), ms);
        assert_eq!(all, [key(0, "a", Some(0x201)), key(0, "s", None), key(3, "h", Some(2000))]);
        let mut keys = Keys::new(&rdb, Position::START, &|_, _| true);
        keys.batch().unwrap();
        assert_eq!(keys.position.keys, 2);
        assert_eq!(listed(&rdb, keys.position), all[2..]);
        let summary = Summary::of(&rdb, &|db, _| db == 3, |_, _| ()).unwrap();
        assert_eq!(summary.keys, BTreeMap::from([(3, 1)]));
        assert_eq!((summary.extras.libraries, summary.extras.stream_db), (vec!["lua".into()], 3));
        assert_eq!(summary.extras.modules.len(), 1);
    }

    #[test]
    fn reading_resumes_in_any_of_several_files() {
        let files = [SAMPLE_BODY, b"", SAMPLE_BODY].map(|body| open(file_of(body)).unwrap());
        let all = listed(&files, Position::START);
        assert_eq!(all.len(), 6);
        let mut keys = Keys::new(&files, Position::START, &|_, _| true);
        while keys.batch().unwrap().is_some() {
            assert_eq!(listed(&files, keys.position), all[keys.position.keys as usize..]);
        }
        assert_eq!(keys.extras.libraries.len(), 1);
    }

    #[test]
    fn an_array_is_refused_by_name_unless_it_is_left_out() {
        let error = check(file_of(ARRAYS_BODY)).unwrap_err().to_string();
        assert!(error.contains("\"odd\" of database 0: arrays") && error.ends_with("--exclude"));
        let files = [open(file_of(ARRAYS_BODY)).unwrap()];
        let summary = Summary::of(&files, &|_, key| key == b"k", |_, _| ()).unwrap();
        assert_eq!(summary.keys, BTreeMap::from([(0, 1)]));
    }

    #[test]
    fn unsupported_values_are_refused_by_name() {
        let json = b"\x07\x03doc\x81\x45\xE2\x52\x38\xDF\x91\x2C\x03\x05\x02{}\0";
        let error = check(file_of(json)).unwrap_err().to_string();
        assert!(error.contains("\"doc\"") && error.contains("module type ReJSON-RL"), "{error}");
        assert!(Summary::of(&[open(file_of(json)).unwrap()], &|db, _| db == 1, |_, _| ()).is_ok());
        let error = check(file_of(b"\x63\x03new")).unwrap_err().to_string();
        assert!(error.contains("\"new\"") && error.contains("RDB type 99"), "{error}");
        let huge = [&b"\0\x03big\x80\x01\0\0\x01"[..], &vec![0; (16 << 20) + 1]].concat();
        let error = check(file_of(&huge)).unwrap_err().to_string();
        assert!(error.contains("\"big\"") && error.contains("16 MiB"), "{error}");
    }

    #[test]
    fn data_after_the_checksum_is_ignored_and_hides_no_damage() {
        let file = file_of(SAMPLE_BODY);
        let checksum = open(file.clone()).unwrap().checksum;
        for (tail, ignored) in
            [(b"3f".repeat(20), 0), (vec![0; 512], 512), (vec![0; 3], 3), (vec![b'\n'], 1)]
        {
            let mut longer = [&file[..], &tail[..]].concat();
            let rdb = open(longer.clone()).unwrap();
            assert!(rdb.is_verified);
            assert_eq!((rdb.checksum, rdb.ignored_bytes), (checksum, ignored));
            assert_eq!(listed(&[rdb], Position::START).len(), 3);
            longer[file.len() - 10] ^= 1;
            assert!(check(longer).unwrap_err().to_string().contains("altered"));
        }
    }

    #[test]
    fn a_half_restored_key_of_an_export_is_refused_by_name() {
        let mark = flotilla_eval::load::PARTIAL_KEY_EXPIRY_MS.to_le_bytes();
        let file = |start: &[u8], key: &[u8]| {
            file_of(&[start, &[opcode::EXPIRY_MS][..], &mark[..], key].concat())
        };
        let list = b"\x01\x04jobs\x01\x01v";
        let error = check(file(b"", list)).unwrap_err().to_string();
        assert!(error.contains("only a part of key \"jobs\""), "{error}");
        assert!(Summary::of(&[open(file(b"", list)).unwrap()], &|_, _| false, |_, _| ()).is_ok());
        assert!(check(file(b"\xFA\x09redis-ver\x017", list)).is_ok());
        assert!(check(file(b"", b"\0\x01s\x01v")).is_ok());
    }

    #[test]
    fn a_second_file_after_the_first_is_refused_by_name() {
        let file = file_of(SAMPLE_BODY);
        let error = check(file.repeat(2)).unwrap_err().to_string();
        assert!(error.contains("another RDB file follows"), "{error}");
    }

    #[test]
    fn errors_show_printable_keys_as_they_are() {
        let error = check(file_of("\x63\x07größe".as_bytes())).unwrap_err().to_string();
        assert!(error.contains("\"größe\""), "{error}");
    }

    #[test]
    fn a_value_may_span_many_read_windows() {
        let mut body = b"\x01\x01l\x80\0\x01\0\0".to_vec();
        (0..1 << 16).for_each(|_| body.extend_from_slice(b"\x0Aabcdefghij"));
        body.extend_from_slice(b"\0\x01z\x01v");
        let all = listed(&[open(file_of(&body)).unwrap()], Position::START);
        assert_eq!(all, [(0, "l".into(), None), (0, "z".into(), None)]);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: prop::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn skipping_a_value_ends_where_decoding_it_does(
            form in 0..28_u8,
            body in prop::collection::vec(0..3_u8, 200),
        ) {
            let source: Arc<dyn RdbSource> = Arc::new(Bytes::from(body));
            let [mut decoded, mut skipped] = [(); 2].map(|()| RdbReader::new(source.clone(), 0..200));
            let outcome = Skipper { reader: &mut skipped, source: &source, end: 200 }.value(form, 12);
            if Shape::read(&mut decoded, (form, 12), b"key").is_ok() {
                prop_assert!(outcome.is_ok());
                prop_assert_eq!(skipped.position(), decoded.position());
            }
        }

        #[test]
        fn a_truncated_or_altered_file_is_refused_with_its_name(
            at: prop::sample::Index,
            flipped in 1..=u8::MAX,
        ) {
            let mut file = file_of(SAMPLE_BODY);
            let truncated = file[..at.index(file.len())].to_vec();
            *at.get_mut(&mut file) ^= flipped;
            for damaged in [truncated, file] {
                prop_assert!(check(damaged).unwrap_err().to_string().starts_with("x.rdb"));
            }
        }
    }
}

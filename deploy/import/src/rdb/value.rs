//! A key's value in RDB encoding, in memory or in a file.

use bytes::Bytes;
use flotilla_client::blocking::{Error, Result, shown};
use flotilla_eval::load::PARTIAL_KEY_EXPIRY_MS;
use flotilla_eval::{RdbItem, RdbReader, RdbSource, seal_payload};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The longest key that the target accepts.
const KEY_BYTES_MAX: usize = 64 << 10;
/// About what the target stores for an element besides its key and contents.
const ROW_OVERHEAD_BYTES: u64 = 64;
/// A key above this weight is written by itself and compared in pages, and its later changes are
/// replayed where that is safe.
const LARGE_WEIGHT: u64 = 256 << 10;
/// The version and the checksum at the end of a DUMP payload.
const FOOTER_BYTES: u64 = 10;
/// The RDB type of a string.
pub(crate) const STRING_FORM: u8 = 0;
/// Ends the error for a key that the target cannot hold.
pub(crate) const EXCLUDE_REMEDY: &str = "; change the key, or leave it out with --exclude";

/// A file as the source of values.
pub(crate) struct DiskFile(pub(crate) File);

impl DiskFile {
    /// An empty file in `dir` that has no name, and so disappears when it is closed.
    pub(crate) fn temporary(dir: &Path) -> Result<DiskFile> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = dir.join(format!("scratch-{}-{number}", std::process::id()));
        let file = File::options().read(true).write(true).create(true).truncate(true).open(&path);
        let file = file.and_then(|file| std::fs::remove_file(&path).map(|()| file));
        file.map(DiskFile).map_err(Error::file(&path))
    }
}

impl RdbSource for DiskFile {
    fn read_at(&self, position: u64, len: usize) -> io::Result<Bytes> {
        let mut bytes = vec![0; len];
        self.0.read_exact_at(&mut bytes, position)?;
        Ok(bytes.into())
    }
}

/// An encoded value.
#[derive(Clone)]
pub(crate) struct Value {
    pub(crate) source: Arc<dyn RdbSource>,
    /// Where its body is, after the type byte.
    pub(crate) body: Range<u64>,
    pub(crate) form: u8,
    pub(crate) version: u16,
}

impl Value {
    /// The value in a DUMP payload of `len` bytes. The checksum is not verified: the payload has
    /// just come from its server.
    pub(crate) fn of_payload(source: Arc<dyn RdbSource>, len: u64) -> io::Result<Value> {
        let end = len.checked_sub(FOOTER_BYTES).filter(|end| *end > 0);
        let end = end.ok_or(io::ErrorKind::UnexpectedEof)?;
        let (form, version) = (source.read_at(0, 1)?[0], source.read_at(end, 2)?);
        let version = u16::from_le_bytes([version[0], version[1]]);
        Ok(Value { source, body: 1..end, form, version })
    }

    pub(crate) fn reader(&self) -> RdbReader {
        RdbReader::new(self.source.clone(), self.body.clone())
    }

    /// Passes on the items in order, until `each` fails.
    pub(crate) fn walk(
        &self,
        key: &[u8],
        mut each: impl FnMut(RdbItem) -> Result<()>,
    ) -> Result<()> {
        let mut failure = None;
        let read = self.reader().value((self.form, self.version), name_bytes(key), &mut |item| {
            each(item).map_err(|error| {
                failure = Some(error);
                io::ErrorKind::Other.into()
            })
        });
        read.map_err(|error| {
            failure.unwrap_or_else(|| Error::Failed(format!("key \"{}\": {error}", shown(key))))
        })
    }

    /// The argument of RESTORE.
    pub(crate) fn payload(&self) -> Result<Bytes> {
        let body = self.source.read_at(self.body.start, (self.body.end - self.body.start) as usize);
        let body = body.map_err(|error| Error::Failed(format!("cannot read a value: {error}")))?;
        Ok(seal_payload(self.form, &body, self.version))
    }
}

/// The length of a key in the target's rows, where a zero byte takes two.
fn name_bytes(key: &[u8]) -> usize {
    key.len() + key.iter().filter(|byte| **byte == 0).count() + 2
}

/// What one pass over a value shows.
#[derive(Debug, Clone, Default)]
pub(crate) struct Shape {
    /// About the bytes that it takes in the target; 0 for an empty collection.
    pub(crate) weight: u64,
    pub(crate) has_field_expiry: bool,
    pub(crate) has_groups: bool,
    /// For a stream, a payload with its groups and without its entries.
    pub(crate) empty_stream: Option<Bytes>,
}

impl Shape {
    /// Reads a value's body. The error says why the key cannot be imported.
    pub(crate) fn read(
        reader: &mut RdbReader,
        (form, version): (u8, u16),
        key: &[u8],
    ) -> io::Result<Shape> {
        let unsupported = |why: String| Err(io::Error::new(io::ErrorKind::Unsupported, why));
        if key.len() > KEY_BYTES_MAX {
            return unsupported(format!("its name has more than {KEY_BYTES_MAX} bytes"));
        }
        if matches!(form, 6 | 7) {
            let name = module_name(reader.length()?);
            return unsupported(format!("it has the module type {name}, which is not supported"));
        }
        if !RdbReader::knows(form, version) {
            return unsupported(format!(
                "it has the RDB type {form} (RDB version {version}), which is not supported"
            ));
        }
        let (mut shape, start) = (Shape::default(), reader.position());
        let key_bytes = name_bytes(key);
        reader.value((form, version), key_bytes, &mut |item| {
            shape.add(item, key_bytes as u64 + ROW_OVERHEAD_BYTES);
            Ok(())
        })?;
        if shape.weight > 0 {
            // Deleted stream entries take room only in the encoding.
            shape.weight = shape.weight.max(reader.position() - start);
        }
        Ok(shape)
    }

    fn add(&mut self, item: RdbItem, row_bytes: u64) {
        let bytes = match item {
            RdbItem::String(bytes)
            | RdbItem::ListElement(bytes)
            | RdbItem::Member(bytes)
            | RdbItem::Scored(bytes, _) => bytes.len(),
            RdbItem::Field(name, value, expires_ms) => {
                self.has_field_expiry |= expires_ms.is_some();
                name.len() + value.len()
            }
            RdbItem::Entry(_, words) => words.iter().map(|word| word.len() + 32).sum(),
            RdbItem::StreamEnd(end) => {
                self.has_groups = !end.groups.is_empty();
                let pending: usize = end.groups.iter().map(|group| group.pending.len()).sum();
                self.weight += 2 * pending as u64 * row_bytes;
                self.empty_stream.insert(end.groups_payload).len()
            }
        };
        self.weight += bytes as u64 + row_bytes;
    }

    pub(crate) fn is_large(&self) -> bool {
        self.weight > LARGE_WEIGHT
    }
}

/// The name in the upper 54 bits of a module type's ID: nine characters of six bits each.
pub(crate) fn module_name(id: u64) -> String {
    const ALPHABET: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    (0..9).map(|place| char::from(ALPHABET[(id >> (58 - 6 * place)) as usize & 63])).collect()
}

/// A key as the source has it.
#[derive(Clone)]
pub(crate) struct Record {
    pub(crate) key: Bytes,
    /// Milliseconds since 1970.
    pub(crate) expires_ms: Option<u64>,
    pub(crate) value: Value,
    pub(crate) shape: Shape,
}

impl Record {
    /// Whether it has the expiry with which Flotilla marks a half-restored collection. The target
    /// stores that expiry 1 ms later.
    pub(crate) fn has_partial_mark(&self) -> bool {
        self.expires_ms == Some(PARTIAL_KEY_EXPIRY_MS) && self.value.form != STRING_FORM
    }

    /// Inspects a value that DUMP has returned.
    pub(crate) fn new(key: Bytes, expires_ms: Option<u64>, value: Value) -> Result<Record> {
        match Shape::read(&mut value.reader(), (value.form, value.version), &key) {
            Ok(shape) => Ok(Record { key, expires_ms, value, shape }),
            Err(why) => Err(Error::Failed(format!(
                "cannot import key \"{}\": {why}{EXCLUDE_REMEDY}",
                shown(&key)
            ))),
        }
    }
}

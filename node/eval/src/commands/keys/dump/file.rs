//! Writes a whole RDB file with DUMP's encodings.
//!
//! RDB puts a count before the elements, so each collection is read twice. Only one element or one
//! stream node is in memory at a time.

mod stream;

use super::decode::form;
use super::encode::{form_of, put_element, put_number, put_text};
pub use super::packed::StreamEncoding;
use super::{CHECKSUM, VERSION_OF_STREAMS, VERSION_WRITTEN, expiring, libraries};
use crate::commands::keys::load::Item;
use bytes::Bytes;
use crc::{Digest, Table};
use flotilla_model::Type;
use std::io::{self, Seek, Write};

const EXPIRY_MS: u8 = 0xFC;
const SELECT_DATABASE: u8 = 0xFE;
const END_OF_FILE: u8 = 0xFF;
const VERSION_OF_LIBRARIES: u16 = 10;
/// The versions that a file may get.
const VERSIONS: [u16; 3] = [VERSION_WRITTEN, VERSION_OF_STREAMS, expiring::VERSION_WRITTEN];
/// The buffer is written out once it has this many bytes.
const BUFFER_BYTES: usize = 256 << 10;

/// The visible elements of one key. They must not change between calls.
pub trait RdbElements {
    /// The elements whose names start with `prefix`, in the order of their names.
    fn under(&self, prefix: &[u8]) -> Box<dyn Iterator<Item = io::Result<Item>> + '_>;
}

/// Writes one file, which gets the oldest version that can hold its contents. Expiries are in
/// milliseconds since 1970. After an error the file is unusable.
pub struct RdbWriter<W> {
    file: W,
    buffer: Vec<u8>,
    version: u16,
    stream_encoding: Option<StreamEncoding>,
    /// One for each of `VERSIONS`: the checksum covers the header, which is written last.
    checksums: [Digest<'static, u64, Table<16>>; VERSIONS.len()],
}

fn header(version: u16) -> Vec<u8> {
    format!("REDIS{version:04}").into_bytes()
}

fn expiry_of(item: &Item) -> Option<u64> {
    (item.expires_ms != 0).then_some(item.expires_ms)
}

impl<W: Write + Seek> RdbWriter<W> {
    /// Starts in an empty file. Until [`RdbWriter::finish`] it has version 0, which Redis refuses.
    /// Without a `stream_encoding`, a stream that depends on it fails with `InvalidInput`.
    pub fn new(mut file: W, stream_encoding: Option<StreamEncoding>) -> io::Result<RdbWriter<W>> {
        file.write_all(&header(0))?;
        let checksums = VERSIONS.map(|version| {
            let mut checksum = CHECKSUM.digest();
            checksum.update(&header(version));
            checksum
        });
        Ok(RdbWriter {
            file,
            buffer: Vec::new(),
            version: VERSION_WRITTEN,
            stream_encoding,
            checksums,
        })
    }

    /// Adds the function libraries with this code.
    pub fn libraries(&mut self, codes: &[Bytes]) -> io::Result<()> {
        if !codes.is_empty() {
            self.version = self.version.max(VERSION_OF_LIBRARIES);
        }
        self.put(|out| out.extend(libraries::body(codes)))
    }

    /// Sets the database of the keys that follow.
    pub fn select(&mut self, database: u8) -> io::Result<()> {
        self.buffer.push(SELECT_DATABASE);
        self.put(|out| put_number(out, database.into()))
    }

    /// Adds a string.
    pub fn string(&mut self, key: &[u8], expires_ms: Option<u64>, value: &[u8]) -> io::Result<()> {
        self.start_key(key, expires_ms, form::STRING);
        self.put(|out| put_text(out, value))
    }

    /// Adds a key of any other type. Without elements it does not exist, and false is returned.
    pub fn collection(
        &mut self,
        key: &[u8],
        expires_ms: Option<u64>,
        ty: Type,
        elements: &dyn RdbElements,
    ) -> io::Result<bool> {
        if ty == Type::Stream {
            return self.stream(key, expires_ms, elements);
        }
        let (mut count, mut earliest_ms) = (0, None);
        for item in elements.under(&[]) {
            earliest_ms = expiry_of(&item?).into_iter().chain(earliest_ms).min();
            count += 1;
        }
        if count == 0 {
            return Ok(false);
        }
        self.start_key(key, expires_ms, earliest_ms.map_or(form_of(ty), |_| expiring::TABLE));
        if let Some(earliest_ms) = earliest_ms {
            self.version = self.version.max(expiring::VERSION_WRITTEN);
            self.buffer.extend_from_slice(&earliest_ms.to_le_bytes());
        }
        put_number(&mut self.buffer, count);
        for item in elements.under(&[]) {
            let item = item?;
            if let Some(earliest_ms) = earliest_ms {
                expiring::put_offset(&mut self.buffer, expiry_of(&item), earliest_ms);
            }
            self.put(|out| put_element(out, ty, &item.name, &item.value))?;
        }
        Ok(true)
    }

    /// Completes the file, and returns its version.
    pub fn finish(mut self) -> io::Result<u16> {
        self.buffer.push(END_OF_FILE);
        self.flush()?;
        for (version, checksum) in VERSIONS.into_iter().zip(self.checksums) {
            if version == self.version {
                self.file.write_all(&checksum.finalize().to_le_bytes())?;
            }
        }
        self.file.rewind()?;
        self.file.write_all(&header(self.version))?;
        Ok(self.version)
    }

    fn start_key(&mut self, key: &[u8], expires_ms: Option<u64>, form: u8) {
        if let Some(ms) = expires_ms {
            self.buffer.push(EXPIRY_MS);
            self.buffer.extend_from_slice(&ms.to_le_bytes());
        }
        self.buffer.push(form);
        put_text(&mut self.buffer, key);
    }

    fn put(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        encode(&mut self.buffer);
        if self.buffer.len() >= BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.checksums.iter_mut().for_each(|checksum| checksum.update(&self.buffer));
        self.file.write_all(&self.buffer)?;
        self.buffer.clear();
        Ok(())
    }
}

//! Opens the file or pipe that `--from` names. An import reads its data several times, so a pipe or
//! a gzip file is first copied to a nameless file in the import directory.

use crate::options::{Event, Observer};
use crate::progress::state::Dir;
use crate::rdb::gzip::{self, Gunzip};
use crate::rdb::value::DiskFile;
use crate::rdb::{AOF_REMEDY, Rdb};
use flotilla_client::blocking::{Error, Result};
use std::fs::File;
use std::io::{self, BufReader, Cursor, IsTerminal, Read};
use std::path::Path;

/// Enough to recognise each format.
const HEAD_BYTES: u64 = 512;
const SPOOL_STEP_BYTES: u64 = 4 << 20;
const SPOOL_BYTES_MAX: u64 = 1 << 40;
const GZIP_LAYERS_MAX: usize = 4;
/// Formats that must be unpacked first: the name, and the offset and bytes of the signature.
const PACKED: [(&str, usize, &[u8]); 6] = [
    ("zstd", 0, b"\x28\xB5\x2F\xFD"),
    ("xz", 0, b"\xFD7zXZ"),
    ("bzip2", 0, b"BZh"),
    ("lz4", 0, b"\x04\x22\x4D\x18"),
    ("zip", 0, b"PK\x03\x04"),
    ("tar", 257, b"ustar"),
];

/// Why data that starts with `head` cannot be imported.
fn unsupported(head: &[u8]) -> Option<String> {
    let has = |at: usize, magic: &[u8]| head.get(at..).is_some_and(|rest| rest.starts_with(magic));
    if has(0, b"REDIS") || has(0, b"VALKEY") {
        return None;
    }
    Some(match PACKED.iter().find(|(_, at, magic)| has(*at, magic)) {
        Some((format, ..)) => format!(
            "has the {format} format, which is not supported: unpack the RDB file, or pipe it into \
             --from -"
        ),
        None if has(0, b"*") || has(0, b"#TS:") => format!("is an AOF file; {AOF_REMEDY}"),
        None if has(0, b"file ") => format!("is an AOF manifest; {AOF_REMEDY}"),
        None if head.is_empty() => "is not an RDB file: it is empty".to_owned(),
        None => "is not an RDB file: `redis-cli --rdb FILE` writes one".to_owned(),
    })
}

/// The first bytes of `input`, which will return them again.
fn peek(input: &mut Box<dyn Read>) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    input.take(HEAD_BYTES).read_to_end(&mut head)?;
    let rest = std::mem::replace(input, Box::new(io::empty()));
    *input = Box::new(Cursor::new(head.clone()).chain(rest));
    Ok(head)
}

fn spool(mut input: impl Read, out: &mut File, observer: Observer<'_>) -> io::Result<()> {
    let mut done = 0;
    while done <= SPOOL_BYTES_MAX {
        match io::copy(&mut input.by_ref().take(SPOOL_STEP_BYTES), out)? {
            0 => return Ok(()),
            bytes => done += bytes,
        }
        observer(Event::Progress {
            phase: "reading",
            unit: "bytes",
            done,
            total: None,
            detail: "",
        });
    }
    Err(io::Error::other(format!("it has over {} GiB; name a plain file", SPOOL_BYTES_MAX >> 30)))
}

/// Opens an RDB file, which may be compressed with gzip. `-` is standard input.
pub(crate) fn open(path: &Path, dir: &Dir, observer: Observer<'_>) -> Result<Rdb> {
    let is_stdin = path == Path::new("-");
    let name = if is_stdin { "standard input".to_owned() } else { path.display().to_string() };
    let mut input: Box<dyn Read> = match is_stdin {
        true if io::stdin().is_terminal() => {
            return Err(Error::Usage("--from - needs an RDB file on standard input".to_owned()));
        }
        true => Box::new(io::stdin()),
        false if path.is_dir() => {
            return Err(Error::Failed(format!(
                "{name} is a directory, not an RDB file; {AOF_REMEDY}"
            )));
        }
        false => Box::new(File::open(path).map_err(Error::file(path))?),
    };
    let unreadable = |error| Error::Failed(format!("{name} cannot be read: {error}"));
    let mut layers = 0;
    while peek(&mut input).map_err(unreadable)?.starts_with(gzip::MAGIC) {
        layers += 1;
        if layers > GZIP_LAYERS_MAX {
            return Err(Error::Failed(format!(
                "{name} is compressed with gzip more than {GZIP_LAYERS_MAX} times: unpack it"
            )));
        }
        input = Box::new(Gunzip::new(BufReader::new(input)));
    }
    if let Some(why) = unsupported(&peek(&mut input).map_err(unreadable)?) {
        return Err(Error::Failed(format!("{name} {why}")));
    }
    if !is_stdin && layers == 0 && path.is_file() {
        return Rdb::open(path);
    }
    dir.create()?;
    let mut file = DiskFile::temporary(&dir.0)?;
    spool(input, &mut file.0, observer).map_err(|error| {
        Error::Failed(format!("{name} cannot be unpacked into {}: {error}", dir.0.display()))
    })?;
    Rdb::of_file(name, file)
}

/// Whether the base file of an AOF has all its data: the incremental files beside it are empty.
pub(crate) fn is_whole_aof(base: &Path) -> bool {
    let dir = base.canonicalize().ok().and_then(|base| base.parent()?.read_dir().ok());
    let entries = dir.into_iter().flatten().flatten();
    let incremental =
        entries.filter(|one| one.file_name().to_string_lossy().ends_with(".incr.aof"));
    incremental.map(|one| one.metadata().map_or(u64::MAX, |file| file.len())).max() == Some(0)
}

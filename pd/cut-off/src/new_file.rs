//! Writes a cut-off file, which gets its name only when it is complete.

use super::acknowledged::Acknowledged;
use super::unnamed;
use serde::Serialize;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Numbered names that are tried when the file exists.
const NAMES_MAX: usize = 1000;

pub(super) fn cannot_write(path: &Path) -> String {
    format!("cannot write {}, so nothing is discarded", path.display())
}

/// A finished file.
#[derive(Debug, Serialize)]
pub struct Saved {
    /// Its path.
    pub file: String,
    /// The number of its lines.
    pub records: u64,
    /// What clients were told about its writes.
    pub acknowledged: Acknowledged,
    /// What it may lack.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// A file that is removed unless it is finished.
pub(super) struct NewFile {
    out: BufWriter<File>,
    /// Its temporary name, on a file system that has no unnamed files.
    partial: Option<PathBuf>,
    pub(super) path: PathBuf,
    pub(super) records: u64,
    pub(super) unacknowledged: u64,
    bytes: u64,
    pub(super) bytes_max: u64,
}

impl NewFile {
    pub(super) fn create(path: &Path) -> io::Result<NewFile> {
        if path.is_dir() {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        let partial = with_suffix(path, &format!(".{:016x}.partial", rand::random::<u64>()));
        let (out, partial) = match unnamed::create(directory_of(&partial)) {
            Some(file) => (BufWriter::new(file), None),
            None => (BufWriter::new(create_new(&partial)?), Some(partial)),
        };
        Ok(NewFile {
            out,
            partial,
            path: path.to_owned(),
            records: 0,
            unacknowledged: 0,
            bytes: 0,
            bytes_max: u64::MAX,
        })
    }

    pub(super) fn write(&mut self, record: &serde_json::Value) -> io::Result<()> {
        self.records += 1;
        let line = format!("{record}\n");
        self.bytes += line.len() as u64;
        if self.bytes > self.bytes_max {
            let limit = self.bytes_max;
            return Err(io::Error::other(format!("there is room for only {limit} bytes")));
        }
        self.out.write_all(line.as_bytes())
    }

    /// Takes the first free name. An existing file may be the only copy of what an earlier failback
    /// discarded.
    pub(super) fn finish(mut self) -> io::Result<Saved> {
        self.out.flush()?;
        self.out.get_ref().sync_all()?;
        for name in names(&self.path) {
            match self.link(&name) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => continue,
                result => result?,
            }
            sync_directory_of(&name)?;
            let (file, records) = (name.display().to_string(), self.records);
            let acknowledged = Acknowledged::of(self.unacknowledged, records);
            return Ok(Saved { file, records, acknowledged, warnings: Vec::new() });
        }
        Err(io::ErrorKind::AlreadyExists.into())
    }

    fn link(&self, name: &Path) -> io::Result<()> {
        let Some(partial) = &self.partial else { return unnamed::link(self.out.get_ref(), name) };
        // On a file system without hard links, an empty file reserves the name.
        let rename = |_| create_new(name).and_then(|_| std::fs::rename(partial, name));
        std::fs::hard_link(partial, name).or_else(rename)
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if let Some(partial) = &self.partial {
            let _ = std::fs::remove_file(partial);
        }
    }
}

/// The names that the files for this path get, in order.
fn names(path: &Path) -> impl Iterator<Item = PathBuf> {
    let numbered = (1..NAMES_MAX).map(|number| with_suffix(path, &format!(".{number}")));
    std::iter::once(path.to_owned()).chain(numbered)
}

/// The files in which earlier saves to this path have left records.
#[doc(hidden)]
pub fn earlier_files(path: &Path) -> Vec<PathBuf> {
    let has_records = |name: &PathBuf| name.metadata().is_ok_and(|it| it.is_file() && it.len() > 0);
    names(path).filter(has_records).collect()
}

fn create_new(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

pub(super) fn sync_directory_of(path: &Path) -> io::Result<()> {
    File::open(directory_of(path))?.sync_all()
}

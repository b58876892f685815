//! Keeps the history across restarts, in a file of JSON lines. Each line is a chunk of one track.
//!
//! New chunks are appended without a sync, and the file is rewritten when it has grown. Losing it
//! costs only charts, so no error here stops PD, and a line that cannot be read is skipped.

use super::store::Tracks;
use super::track::Chunk;
use flotilla_base::files;
use flotilla_topology::ids::ClusterId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};

/// The file's name in PD's directory.
pub(super) const FILE: &str = "history.jsonl";
/// The file is rewritten after this much was appended: every few hours.
const APPENDED_BYTES_MAX: usize = 8 << 20;
/// The rest of a larger file is not read.
const FILE_BYTES_MAX: u64 = 512 << 20;

#[derive(Serialize, Deserialize)]
struct Line {
    cluster: ClusterId,
    chunk: Chunk,
}

pub(super) struct Journal {
    dir: PathBuf,
    /// Up to when the file has each track.
    written: BTreeMap<ClusterId, u64>,
    /// Bytes appended since the last rewrite; `None` if the file's end may be incomplete.
    appended: Option<usize>,
    has_warned: bool,
}

impl Journal {
    /// Reads the file in `dir` into `tracks`, if there is one.
    pub fn open(dir: &Path, tracks: &Tracks, now: u64) -> Journal {
        let path = dir.join(FILE);
        match load(&path, tracks, now) {
            Ok(0) => {}
            Ok(lines) => tracing::info!("skipped {lines} unusable lines of {}", path.display()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::warn!("cannot read the history in {}: {error}", path.display()),
        }
        Journal { dir: dir.to_owned(), written: BTreeMap::new(), appended: None, has_warned: false }
    }

    /// Writes what the file lacks.
    pub fn save(&mut self, tracks: &Tracks) {
        let saved = self.write(tracks);
        if let (Err(error), false) = (&saved, self.has_warned) {
            let dir = self.dir.display();
            tracing::warn!("cannot save the dashboard's history in {dir}: {error}");
        }
        self.has_warned = saved.is_err();
    }

    fn write(&mut self, tracks: &Tracks) -> io::Result<()> {
        let ends = tracks.ends();
        let was_rewound = ends.iter().any(|(id, end)| self.written.get(id) > Some(end));
        let appended = self.appended.take().filter(|it| *it < APPENDED_BYTES_MAX && !was_rewound);
        if appended.is_none() {
            self.written.clear();
        }
        let mut lines = Vec::new();
        for (cluster, end) in ends {
            let written = self.written.entry(cluster).or_default();
            if end > *written {
                let chunk = tracks.chunk(cluster, *written, usize::MAX);
                *written = chunk.until;
                serde_json::to_writer(&mut lines, &Line { cluster, chunk })?;
                lines.push(b'\n');
            }
        }
        let path = self.dir.join(FILE);
        if appended.is_some() {
            File::options().append(true).open(&path)?.write_all(&lines)?;
        } else {
            std::fs::create_dir_all(&self.dir)?;
            files::replace(&path, &lines)?;
        }
        self.appended = Some(appended.map_or(0, |bytes| bytes + lines.len()));
        Ok(())
    }
}

/// Returns the number of lines that were skipped.
fn load(path: &Path, tracks: &Tracks, now: u64) -> io::Result<usize> {
    let mut skipped = 0;
    for line in BufReader::new(File::open(path)?.take(FILE_BYTES_MAX)).split(b'\n') {
        let line = serde_json::from_slice::<Line>(&line?);
        let is_used = line.is_ok_and(|line| tracks.merge(line.cluster, line.chunk, now).is_ok());
        skipped += usize::from(!is_used);
    }
    Ok(skipped)
}

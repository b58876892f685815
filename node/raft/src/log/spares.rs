//! Spare log files: reclaimed or zero-filled files that wait to be reused, since a sync into
//! existing blocks is several times cheaper than one that grows a file.
//!
//! The log engine can reuse files itself, but never gives them back, and reclaims nothing below a
//! size that is fixed when it opens. Keeping them here lets the log shrink on a nearly full disk.
//!
//! A new log starts with spare files (`*.spare`) of zeros, and reclaimed files become spares, up to
//! `storage.log_reclaim_bytes`. Files before a gap in the numbering are deleted at start.

use super::format::{FILE_HEADER_BYTES, signed_header};
use parking_lot::Mutex;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

pub(super) const SPARE: &str = ".spare";
/// The suffix of the files that the engine kept for reuse in earlier releases.
const RESERVED: &str = ".raftlog.reserved";

/// The spare files of a log.
#[derive(Default)]
pub(super) struct Spares {
    paths: Mutex<Vec<PathBuf>>,
    max: AtomicUsize,
}

impl Spares {
    /// Takes over the spare files in a directory.
    pub(super) fn adopt(&self, dir: &Path) -> io::Result<()> {
        for path in files_named(dir, RESERVED)? {
            std::fs::rename(&path, spare_name(&path))?;
        }
        *self.paths.lock() = files_named(dir, SPARE)?;
        Ok(())
    }

    /// Keeps at most `max` files from now on, and deletes the rest.
    pub(super) fn limit(&self, max: usize) -> io::Result<()> {
        self.max.store(max, Ordering::Relaxed);
        let excess = {
            let mut paths = self.paths.lock();
            let kept = max.min(paths.len());
            paths.split_off(kept)
        };
        excess.iter().try_for_each(std::fs::remove_file)
    }

    /// Creates `count` files of zeros. They only add speed, so a failure just leaves fewer.
    pub(super) fn prefill(&self, dir: &Path, count: u64, file_bytes: u64) {
        for number in 0..count {
            let path = dir.join(format!("zeros-{number}{SPARE}"));
            let mut zeros = io::BufReader::with_capacity(1 << 20, io::repeat(0).take(file_bytes));
            match File::create(&path).and_then(|mut file| io::copy(&mut zeros, &mut file)) {
                Ok(_) => self.paths.lock().push(path),
                Err(error) => {
                    tracing::warn!(%error, "cannot fill a new log file with zeros");
                    let _ = std::fs::remove_file(&path);
                    return;
                }
            }
        }
    }

    /// Turns a reclaimed file into a spare, if one is wanted. Returns whether it did.
    pub(super) fn keep(&self, path: &Path) -> bool {
        if self.paths.lock().len() >= self.max.load(Ordering::Relaxed) {
            return false;
        }
        // The batches of an unsigned file would be valid under its next name too.
        let mut header = [0; FILE_HEADER_BYTES];
        let read = File::open(path).and_then(|mut file| file.read_exact(&mut header));
        let spare = spare_name(path);
        if read.is_err() || header[..] != signed_header() || std::fs::rename(path, &spare).is_err()
        {
            return false;
        }
        self.paths.lock().push(spare);
        true
    }

    /// Moves a spare file to `path`, if there is one.
    pub(super) fn reuse(&self, path: &Path) {
        let Some(spare) = self.paths.lock().pop() else { return };
        if let Err(error) = std::fs::rename(&spare, path) {
            tracing::warn!(file = %spare.display(), %error, "cannot reuse a log file");
        }
    }
}

fn spare_name(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(SPARE);
    name.into()
}

pub(super) fn files_named(dir: &Path, ending: &str) -> io::Result<Vec<PathBuf>> {
    let paths = std::fs::read_dir(dir)?.map(|entry| Ok(entry?.path()));
    let mut paths = paths.collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| path.to_string_lossy().ends_with(ending));
    Ok(paths)
}

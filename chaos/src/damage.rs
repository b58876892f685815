//! Damages the files of a stopped node, and copies directories.
//!
//! Files are recognised by their extensions; nothing here knows their formats.

use rand::seq::IndexedRandom;
use rand::{Rng, RngExt};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Bytes on either side of a flipped bit that identify the damaged content later.
const CONTEXT_BYTES: u64 = 64;
/// A value is searched for in parts of this size, since compression may have changed some of them.
const VALUE_PART_BYTES: usize = 64;

/// The files to choose from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    /// Files of the Raft log.
    Log,
    /// RocksDB's SST files.
    Sst,
}

/// What to do to the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Harm {
    /// Flip one bit.
    Flip,
    /// Cut off its end.
    Truncate,
}

/// Damage that was done to one file. Its `Display` says where.
#[derive(Debug)]
pub struct Damage {
    path: PathBuf,
    offset: u64,
    /// Bytes of the file that were in use.
    used: u64,
    flip: Option<Flip>,
}

#[derive(Debug)]
struct Flip {
    bit: u8,
    context_offset: u64,
    /// The bytes around the flipped bit, including it.
    context: Vec<u8>,
}

/// Damages one file in a node's directory, at a random offset within its used part. `marker` is a
/// byte string that only the most recent writes contain: it locates the end of the log, whose last
/// file continues with zeros or with what it held before it was recycled.
pub fn inflict(
    dir: &Path,
    kind: FileKind,
    harm: Harm,
    marker: &[u8],
    rng: &mut impl Rng,
) -> io::Result<Damage> {
    let files = match kind {
        FileKind::Sst => files_in(&dir.join("data"), "sst")?,
        FileKind::Log => {
            let mut files = log_files(&dir.join("log"), marker)?;
            // Only the last file holds entries that RocksDB may lack, and recovery treats it
            // specially, so it is hit more often than its size warrants.
            if harm == Harm::Truncate || rng.random_bool(0.5) {
                files.drain(..files.len().saturating_sub(1));
            }
            files
        }
    };
    let (path, used) = files.choose_weighted(rng, |(_, used)| *used).cloned().map_err(|_| {
        io::Error::other(format!("{} has no {kind:?} file to damage", dir.display()))
    })?;
    let offset = rng.random_range(0..used);
    let file = File::options().read(true).write(true).open(&path)?;
    let flip = match harm {
        Harm::Truncate => {
            file.set_len(offset)?;
            None
        }
        Harm::Flip => {
            let bit = rng.random_range(0..8);
            flip_bit(&file, offset, bit)?;
            let context_offset = offset.saturating_sub(CONTEXT_BYTES);
            let mut context = vec![0; (used.min(offset + CONTEXT_BYTES) - context_offset) as usize];
            file.read_exact_at(&mut context, context_offset)?;
            Some(Flip { bit, context_offset, context })
        }
    };
    Ok(Damage { path, offset, used, flip })
}

/// Damages every copy of an incompressible value in the table files, and in the log so that no replay
/// restores it. After a split, the logs of two groups hold it. Returns the files.
pub(crate) fn damage_value(dir: &Path, value: &[u8]) -> io::Result<Vec<PathBuf>> {
    let damage = |dir: PathBuf, extension: &str| -> io::Result<Vec<PathBuf>> {
        let (parts, _) = value.as_chunks::<VALUE_PART_BYTES>();
        let mut damaged = Vec::new();
        for (path, _) in files_in(&dir, extension)? {
            let (bytes, file) =
                (fs::read(&path)?, File::options().read(true).write(true).open(&path)?);
            let windows = bytes.windows(VALUE_PART_BYTES).zip(0..);
            let found =
                windows.filter(|(it, _)| parts.iter().any(|part| part[0] == it[0] && part == it));
            for (_, at) in found {
                flip_bit(&file, at, 0)?;
                damaged.push(path.clone());
            }
        }
        damaged.dedup();
        match damaged.is_empty() {
            true => Err(io::Error::other(format!("no file in {} holds the value", dir.display()))),
            false => Ok(damaged),
        }
    };
    Ok([damage(dir.join("data"), "sst")?, damage(dir.join("log"), "raftlog")?].concat())
}

impl Damage {
    /// Whether a flipped bit is still in its file, which then was neither replaced nor rewritten.
    pub fn is_latent(&self) -> bool {
        let Some(Flip { context_offset, context, .. }) = &self.flip else { return false };
        let mut now = vec![0; context.len()];
        let read = File::open(&self.path).and_then(|f| f.read_exact_at(&mut now, *context_offset));
        read.is_ok() && now == *context
    }

    /// Flips a latent bit back. The node must be stopped.
    pub fn undo(&self) -> io::Result<()> {
        match &self.flip {
            Some(Flip { bit, .. }) if self.is_latent() => {
                let file = File::options().read(true).write(true).open(&self.path)?;
                flip_bit(&file, self.offset, *bit)
            }
            _ => Ok(()),
        }
    }
}

impl std::fmt::Display for Damage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (path, Damage { offset, used, .. }) = (self.path.display(), self);
        match &self.flip {
            Some(Flip { bit, .. }) => {
                write!(f, "flip bit {bit} of byte {offset} in {path} ({used} bytes in use)")
            }
            None => write!(f, "truncate {path} to {offset} bytes ({used} were in use)"),
        }
    }
}

fn flip_bit(file: &File, offset: u64, bit: u8) -> io::Result<()> {
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset)?;
    file.write_all_at(&[byte[0] ^ (1 << bit)], offset)
}

/// The files with an extension and their sizes, sorted by name.
fn files_in(dir: &Path, extension: &str) -> io::Result<Vec<(PathBuf, u64)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.path().extension().is_some_and(|found| found == extension) {
            files.push((entry.path(), entry.metadata()?.len()));
        }
    }
    files.sort();
    Ok(files)
}

/// The log's files with their used sizes, ending with the one that was last appended to.
fn log_files(dir: &Path, marker: &[u8]) -> io::Result<Vec<(PathBuf, u64)>> {
    let mut appended = files_in(dir, "raftlog")?;
    // The last file may have been started just now, with the marker in the one before it.
    for index in (0..appended.len()).rev().take(2) {
        let bytes = fs::read(&appended[index].0)?;
        if let Some(at) = bytes.windows(marker.len()).rposition(|window| window == marker) {
            appended[index].1 = (at + marker.len()) as u64;
            appended.truncate(index + 1);
            return Ok([files_in(dir, "rewrite")?, appended].concat());
        }
    }
    Err(io::Error::other(format!("the last files in {} hold no recent write", dir.display())))
}

/// Copies a directory with everything in it. `to` must not exist.
pub fn copy_dir(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_dir(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;
    use rand::rngs::SmallRng;
    use std::collections::{BTreeMap, BTreeSet};

    const ACTIVE: &str = "log/02.raftlog";
    /// The active file's used part ends with the marker; stale bytes follow.
    const FILES: [(&str, &str); 8] = [
        ("log/01.raftlog", "an old file of the log"),
        (ACTIVE, "a MARK b MARK stale stale stale stale"),
        ("log/03.raftlog", "recycled just now"),
        ("log/04.raftlog.reserved", "reserved"),
        ("log/01.rewrite", "entries that were copied forward"),
        ("data/07.sst", "rows"),
        ("data/08.sst", "more rows"),
        ("data/MANIFEST-01", "manifest"),
    ];

    fn node_dir() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in FILES {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        dir
    }

    /// The files that differ from `FILES`.
    fn changed(dir: &Path) -> BTreeMap<&'static str, Vec<u8>> {
        let read = FILES.map(|(name, text)| (name, text, fs::read(dir.join(name)).unwrap()));
        let changed = read.into_iter().filter(|(_, text, now)| text.as_bytes() != now);
        changed.map(|(name, _, now)| (name, now)).collect()
    }

    fn damage(dir: &Path, kind: FileKind, harm: Harm, seed: u64) -> Damage {
        inflict(dir, kind, harm, b"MARK", &mut SmallRng::seed_from_u64(seed)).unwrap()
    }

    #[test]
    fn one_file_of_the_kind_is_damaged_within_its_used_part() {
        let cases: [(_, _, &[&str]); 4] = [
            (FileKind::Log, Harm::Flip, &["log/01.raftlog", "log/01.rewrite", ACTIVE]),
            (FileKind::Log, Harm::Truncate, &[ACTIVE]),
            (FileKind::Sst, Harm::Flip, &["data/07.sst", "data/08.sst"]),
            (FileKind::Sst, Harm::Truncate, &["data/07.sst", "data/08.sst"]),
        ];
        for (kind, harm, expected) in cases {
            let mut hit = BTreeSet::new();
            for seed in 0..40 {
                let dir = node_dir();
                let damage = damage(dir.path(), kind, harm, seed);
                let mut changed = changed(dir.path());
                let (name, now) = changed.pop_first().unwrap();
                assert!(changed.is_empty(), "{damage}");
                assert!(name != ACTIVE || damage.offset < "a MARK b MARK".len() as u64, "{damage}");
                let before = FILES.iter().find(|file| file.0 == name).unwrap().1.as_bytes();
                let bits: u32 = before.iter().zip(&now).map(|(a, b)| (a ^ b).count_ones()).sum();
                match harm {
                    Harm::Flip => assert_eq!((bits, now.len()), (1, before.len())),
                    Harm::Truncate => assert_eq!((bits, now.len() as u64), (0, damage.offset)),
                }
                hit.insert(name);
            }
            assert_eq!(Vec::from_iter(hit), expected, "{kind:?} {harm:?}");
        }
    }

    #[test]
    fn a_flip_is_undone_only_while_it_is_still_in_its_file() {
        let dir = node_dir();
        let flip = damage(dir.path(), FileKind::Sst, Harm::Flip, 1);
        assert!(flip.is_latent());
        flip.undo().unwrap();
        assert!(!flip.is_latent() && changed(dir.path()).is_empty());

        let flip = damage(dir.path(), FileKind::Sst, Harm::Flip, 1);
        fs::write(&flip.path, "rebuilt from a peer").unwrap();
        flip.undo().unwrap();
        assert_eq!(fs::read_to_string(&flip.path).unwrap(), "rebuilt from a peer");
        fs::remove_file(&flip.path).unwrap();
        assert!(!flip.is_latent());
    }

    #[test]
    fn no_copy_of_a_damaged_value_stays_whole() {
        let (dir, value) = (node_dir(), Vec::from_iter(0..2 * VALUE_PART_BYTES as u8));
        let holders = ["data/07.sst", "data/08.sst", ACTIVE].map(|name| dir.path().join(name));
        holders.iter().for_each(|path| fs::write(path, value.repeat(2)).unwrap());
        assert_eq!(damage_value(dir.path(), &value).unwrap(), holders);
        for path in holders {
            assert!(fs::read(path).unwrap().windows(value.len()).all(|it| it != value));
        }
    }

    #[test]
    fn having_nothing_to_damage_is_an_error() {
        let dir = node_dir();
        let rng = &mut SmallRng::seed_from_u64(1);
        let error = inflict(dir.path(), FileKind::Log, Harm::Flip, b"OTHER", rng).unwrap_err();
        assert!(error.to_string().contains("hold no recent write"), "{error}");
        for name in ["data/07.sst", "data/08.sst"] {
            fs::remove_file(dir.path().join(name)).unwrap();
        }
        let error = inflict(dir.path(), FileKind::Sst, Harm::Flip, b"MARK", rng).unwrap_err();
        assert!(error.to_string().contains("no Sst file"), "{error}");
    }

    #[test]
    fn a_copy_has_every_file() {
        let (dir, parent) = (node_dir(), tempfile::tempdir().unwrap());
        copy_dir(dir.path(), &parent.path().join("copy")).unwrap();
        assert!(changed(&parent.path().join("copy")).is_empty());
    }
}

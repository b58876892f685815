//! The ballast: a file without content that holds disk space for a node's emergencies.
//!
//! Free space can be taken by any program, but the blocks of a file cannot. When the disk runs out,
//! the node shrinks its ballast, and so can still start, log deletes and compact. The last
//! [`START_BYTES`] are released only by a start, so that a program which takes every freed block
//! does not keep the node from restarting.

use parking_lot::Mutex;
use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

/// The name of the file, in a node's data directory.
pub const FILE: &str = "flotilla.ballast";
/// The part that is kept for the next start.
pub const START_BYTES: u64 = 8 << 20;
/// The step in which the file grows, and is released for a failed write.
pub const PIECE_BYTES: u64 = 2 << 20;
/// How many directories above a file are searched: a node's files are at most this deep.
const DEPTH_MAX: usize = 3;

/// Held while a ballast changes, so that no block is counted twice or not at all.
static RESIZING: Mutex<()> = Mutex::new(());

/// The ballast of one directory. The file need not exist.
#[derive(Debug, Clone)]
pub struct Ballast {
    dir: PathBuf,
}

/// The space of a file system, at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// The size of the file system.
    pub total_bytes: u64,
    /// What any program may still allocate.
    pub unallocated_bytes: u64,
    /// The blocks of the ballast.
    pub ballast_bytes: u64,
}

impl Space {
    /// What a running node may still use.
    pub fn free_bytes(self) -> u64 {
        self.unallocated_bytes.saturating_add(self.ballast_bytes.saturating_sub(START_BYTES))
    }
}

impl Ballast {
    /// The ballast in `dir`.
    pub fn of(dir: &Path) -> Ballast {
        Ballast { dir: dir.to_owned() }
    }

    /// The space of its file system.
    pub fn space(&self) -> io::Result<Space> {
        let _resizing = RESIZING.lock();
        let stat = rustix::fs::statvfs(&self.dir)?;
        let [unallocated_bytes, total_bytes] =
            [stat.f_bavail, stat.f_blocks].map(|blocks| blocks.saturating_mul(stat.f_frsize));
        Ok(Space { total_bytes, unallocated_bytes, ballast_bytes: self.bytes() })
    }

    /// A sparse copy of the file has its length, but not its blocks.
    fn bytes(&self) -> u64 {
        let found = std::fs::metadata(self.dir.join(FILE));
        found.map_or(0, |file| file.len().min(file.blocks().saturating_mul(512)))
    }

    /// Releases up to `bytes`, but leaves `kept`. Returns whether anything was released. Blocks.
    pub fn release(&self, bytes: u64, kept: u64) -> io::Result<bool> {
        let _resizing = RESIZING.lock();
        let held = self.bytes();
        if held <= kept || bytes == 0 {
            return Ok(false);
        }
        let file = File::options().write(true).open(self.dir.join(FILE))?;
        file.set_len(held.saturating_sub(bytes).max(kept))?;
        Ok(true)
    }

    /// Creates the file or extends it, to `bytes`. Blocks.
    pub fn grow_to(&self, bytes: u64) -> io::Result<()> {
        let path = self.dir.join(FILE);
        let file = File::options().write(true).create(true).truncate(false).open(path)?;
        let held = {
            let _resizing = RESIZING.lock();
            match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes) {
                Ok(()) | Err(Errno::OPNOTSUPP) => self.bytes(),
                Err(error) => return Err(error.into()),
            }
        };
        // File systems that copy on write reserve nothing, and would compress zeros.
        for at in (held..bytes).step_by(PIECE_BYTES as usize) {
            let (random, length) = (RandomState::new(), (bytes - at).min(PIECE_BYTES));
            let noise = (0u64..).flat_map(|word| random.hash_one(word).to_le_bytes());
            file.write_all_at(&noise.take(length as usize).collect::<Vec<u8>>(), at)?;
        }
        if held < bytes { file.sync_data() } else { Ok(()) }
    }
}

/// Runs a write to `path` that is safe to repeat. While it fails for lack of space, it is repeated
/// with another piece of the ballast, if a directory above `path` has one.
pub fn with_room<T>(path: &Path, mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let release = |dir| Ballast::of(dir).release(PIECE_BYTES, START_BYTES).unwrap_or(false);
    loop {
        match write() {
            Err(error)
                if error.kind() == io::ErrorKind::StorageFull
                    && path.ancestors().skip(1).take(DEPTH_MAX).any(release) => {}
            written => return written,
        }
    }
}

/// Whether an error message, however it was wrapped, is that of a full disk.
pub fn is_disk_full(message: &str) -> bool {
    message.contains("No space left on device")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_writes_get_all_of_the_ballast_but_the_part_for_a_start() {
        let dir = tempfile::tempdir().unwrap();
        let ballast = Ballast::of(dir.path());
        ballast.grow_to(START_BYTES + 3 * PIECE_BYTES).unwrap();
        let file = dir.path().join("log").join("1.raftlog");
        let fail = |times: u32, kind: io::ErrorKind| {
            let mut attempts = 0;
            let written = with_room(&file, || {
                attempts += 1;
                if attempts > times { Ok(()) } else { Err(kind.into()) }
            });
            (written.is_ok(), ballast.space().unwrap().ballast_bytes - START_BYTES)
        };
        assert_eq!(fail(1, io::ErrorKind::PermissionDenied), (false, 3 * PIECE_BYTES));
        assert_eq!(fail(1, io::ErrorKind::StorageFull), (true, 2 * PIECE_BYTES));
        assert_eq!(fail(9, io::ErrorKind::StorageFull), (false, 0));
        assert!(ballast.release(u64::MAX, 0).unwrap());
        assert_eq!(ballast.space().unwrap().ballast_bytes, 0);
    }

    #[test]
    fn a_sparse_copy_holds_no_space_until_it_grows() {
        let dir = tempfile::tempdir().unwrap();
        let ballast = Ballast::of(dir.path());
        File::create(dir.path().join(FILE)).unwrap().set_len(START_BYTES).unwrap();
        assert_eq!(ballast.space().unwrap().ballast_bytes, 0);
        ballast.grow_to(START_BYTES).unwrap();
        assert_eq!(ballast.space().unwrap().ballast_bytes, START_BYTES);
    }
}

//! The ballast: files without content that hold disk space for a node's emergencies.
//!
//! Free space can be taken by any program, but the blocks of a file cannot. When the disk runs out,
//! the node shrinks its ballast, and so can still start, log deletes and compact. The last
//! [`START_BYTES`] are released only by a start, so that a program which takes every freed block
//! does not keep the node from restarting.
//!
//! Each piece is a file of its own, because btrfs frees an extent only as a whole.

use crate::quota;
use parking_lot::Mutex;
use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The directory of the pieces, in a node's data directory.
pub const DIR: &str = "flotilla.ballast.d";
/// The whole ballast of release 0.5.0.
const SINGLE_FILE: &str = "flotilla.ballast";
/// An empty file among the pieces: a quota has limited this directory at some time.
const QUOTA_MARKER: &str = "quota";
/// The part that is kept for the next start.
pub const START_BYTES: u64 = 8 << 20;
/// The size of a piece. One is released for each failed write.
pub const PIECE_BYTES: u64 = 2 << 20;
/// How many directories above a file are searched: a node's files are at most this deep.
const DEPTH_MAX: usize = 3;
/// The text of `ENOSPC`.
pub const NO_SPACE: &str = "No space left on device";

/// For each directory that is close to a quota, the room that was last measured plus the ballast
/// at that time. The lock is held while pieces are deleted, so that no block is counted twice.
static QUOTAS: Mutex<BTreeMap<PathBuf, u64>> = Mutex::new(BTreeMap::new());

/// The ballast of one directory. It need not exist.
#[derive(Debug, Clone)]
pub struct Ballast {
    dir: PathBuf,
}

/// The space of a file system, at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Space {
    /// The size of the file system.
    pub total_bytes: u64,
    /// What may still be allocated in the directory.
    pub unallocated_bytes: u64,
    /// The blocks of the ballast.
    pub ballast_bytes: u64,
    /// A quota limits `unallocated_bytes`; see [`Ballast::measure_quota`].
    pub is_at_quota: bool,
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
        let quotas = QUOTAS.lock();
        let (stat, ballast_bytes) = (rustix::fs::statvfs(&self.dir)?, self.bytes());
        let [on_disk, total_bytes] =
            [stat.f_bavail, stat.f_blocks].map(|blocks| blocks.saturating_mul(stat.f_frsize));
        let in_quota = quotas.get(&self.dir).map(|all| all.saturating_sub(ballast_bytes));
        let unallocated_bytes = in_quota.map_or(on_disk, |it| it.min(on_disk));
        Ok(Space { total_bytes, unallocated_bytes, ballast_bytes, is_at_quota: in_quota.is_some() })
    }

    /// Finds out whether a quota leaves less than `enough`. [`Ballast::space`] then goes by the
    /// result until the next call. Blocks.
    pub fn measure_quota(&self, enough: u64) {
        let on_disk =
            rustix::fs::statvfs(&self.dir).map(|it| it.f_bavail.saturating_mul(it.f_frsize));
        // The measurement must not fill the disk itself.
        let room = quota::room_below(&self.dir, enough.min(on_disk.unwrap_or(0) / 2));
        match room {
            Ok(Some(room)) => {
                let with_ballast = room + self.bytes();
                QUOTAS.lock().insert(self.dir.clone(), with_ballast);
                if !self.has_met_quota() {
                    // The next measurement tries again, when the ballast has made room.
                    let _ = File::create(self.dir.join(DIR).join(QUOTA_MARKER));
                }
            }
            Ok(None) => _ = QUOTAS.lock().remove(&self.dir),
            Err(error) => tracing::debug!(%error, "cannot measure the room below a quota"),
        }
    }

    /// Whether a measurement has ever found a quota here.
    pub fn has_met_quota(&self) -> bool {
        self.dir.join(DIR).join(QUOTA_MARKER).exists()
    }

    fn piece(&self, number: u64) -> PathBuf {
        self.dir.join(DIR).join(number.to_string())
    }

    /// The numbers of the pieces, in order. A sparse copy has no blocks, and is no piece.
    fn pieces(&self) -> BTreeSet<u64> {
        let number = |entry: std::fs::DirEntry| {
            let is_whole =
                entry.metadata().is_ok_and(|it| it.len() == PIECE_BYTES && it.blocks() > 0);
            entry.file_name().to_str()?.parse().ok().filter(|_| is_whole)
        };
        std::fs::read_dir(self.dir.join(DIR))
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(number)
            .collect()
    }

    fn bytes(&self) -> u64 {
        self.pieces().len() as u64 * PIECE_BYTES
    }

    /// Releases `bytes` in whole pieces, but leaves `kept`. Returns whether any was. Blocks.
    pub fn release(&self, bytes: u64, kept: u64) -> io::Result<bool> {
        let resizing = QUOTAS.lock();
        let held = self.pieces();
        let spare = (held.len() as u64).saturating_sub(kept.div_ceil(PIECE_BYTES));
        let count = spare.min(bytes.div_ceil(PIECE_BYTES)) as usize;
        held.iter().rev().take(count).try_for_each(|number| delete(&self.piece(*number)))?;
        drop(resizing);
        if count > 0 {
            self.await_freed_blocks()?;
        }
        Ok(count > 0)
    }

    /// Deletes the ballast of release 0.5.0, if there is one. Blocks.
    pub fn release_single_file(&self) -> io::Result<()> {
        match delete(&self.dir.join(SINGLE_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            deleted => deleted.and_then(|()| self.await_freed_blocks()),
        }
    }

    /// btrfs frees blocks with its next transaction, which can be 30 s away.
    fn await_freed_blocks(&self) -> io::Result<()> {
        if rustix::fs::statfs(&self.dir)?.f_type == libc::BTRFS_SUPER_MAGIC {
            rustix::fs::syncfs(File::open(&self.dir)?)?;
        }
        Ok(())
    }

    /// Adds pieces while they fit into `bytes`. Blocks.
    pub fn grow_to(&self, bytes: u64) -> io::Result<()> {
        let held = self.pieces();
        let missing = (bytes / PIECE_BYTES).saturating_sub(held.len() as u64) as usize;
        let unused = (0..).filter(|number| !held.contains(number));
        for path in unused.take(missing).map(|number| self.piece(number)) {
            allocate(&path).inspect_err(|_| _ = delete(&path))?;
        }
        Ok(())
    }
}

fn allocate(path: &Path) -> io::Result<()> {
    path.parent().map(std::fs::create_dir_all).transpose()?;
    let mut file = File::create(path)?;
    match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, PIECE_BYTES) {
        Ok(()) if file.metadata()?.blocks() * 512 >= PIECE_BYTES => return Ok(()),
        Ok(()) | Err(Errno::OPNOTSUPP) => {}
        Err(error) => return Err(error.into()),
    }
    // Some file systems that copy on write reserve nothing, and would compress zeros.
    let random = RandomState::new();
    let noise = (0u64..).flat_map(|word| random.hash_one(word).to_le_bytes());
    file.write_all(&noise.take(PIECE_BYTES as usize).collect::<Vec<u8>>())?;
    file.sync_data()
}

/// XFS frees the blocks of a deleted file only later, and btrfs truncates nothing at a quota.
fn delete(path: &Path) -> io::Result<()> {
    let _ = File::options().write(true).truncate(true).open(path);
    std::fs::remove_file(path)
}

/// Runs a write to `path` that is safe to repeat. While it fails for lack of space, it is repeated
/// with another piece of the ballast, if a directory above `path` has one.
pub fn with_room<T>(path: &Path, mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let release = |dir| Ballast::of(dir).release(PIECE_BYTES, START_BYTES).unwrap_or(false);
    loop {
        match write() {
            Err(error)
                if is_full(&error) && path.ancestors().skip(1).take(DEPTH_MAX).any(release) => {}
            written => return written,
        }
    }
}

/// Whether a write has failed because the disk is full, or a quota is used up. The latter is
/// [recorded](quota::note_refusal).
pub fn is_full(error: &io::Error) -> bool {
    if error.kind() == io::ErrorKind::QuotaExceeded {
        quota::note_refusal();
    }
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// The same for an error message, however it was wrapped.
pub fn is_disk_full(message: &str) -> bool {
    message.contains(NO_SPACE) || message.contains("Disk quota exceeded")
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
        let refusals = quota::refusals();
        assert_eq!(fail(1, io::ErrorKind::QuotaExceeded), (true, PIECE_BYTES));
        assert!(quota::refusals() > refusals);
        assert_eq!(fail(9, io::ErrorKind::StorageFull), (false, 0));
        assert!(ballast.release(u64::MAX, 0).unwrap());
        assert_eq!(std::fs::read_dir(dir.path().join(DIR)).unwrap().count(), 0);
    }

    #[test]
    fn a_sparse_copy_holds_no_space_until_it_grows() {
        let dir = tempfile::tempdir().unwrap();
        let ballast = Ballast::of(dir.path());
        ballast.grow_to(START_BYTES).unwrap();
        File::create(ballast.piece(0)).unwrap().set_len(PIECE_BYTES).unwrap();
        assert_eq!(ballast.space().unwrap().ballast_bytes, START_BYTES - PIECE_BYTES);
        ballast.grow_to(START_BYTES).unwrap();
        assert_eq!(ballast.space().unwrap().ballast_bytes, START_BYTES);
    }

    #[test]
    fn the_room_below_a_quota_follows_the_ballast() {
        let dir = tempfile::tempdir().unwrap();
        let ballast = Ballast::of(dir.path());
        ballast.grow_to(START_BYTES).unwrap();
        QUOTAS.lock().insert(dir.path().to_owned(), START_BYTES);
        assert_eq!(ballast.space().unwrap().unallocated_bytes, 0);
        ballast.release(1, 0).unwrap();
        assert_eq!(ballast.space().unwrap().unallocated_bytes, PIECE_BYTES);
        ballast.measure_quota(START_BYTES);
        assert!(!ballast.space().unwrap().is_at_quota, "it was lifted");
    }

    #[test]
    fn the_ballast_of_an_earlier_release_is_deleted() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(SINGLE_FILE), "x").unwrap();
        (0..2).for_each(|_| Ballast::of(dir.path()).release_single_file().unwrap());
        assert!(!dir.path().join(SINGLE_FILE).exists());
    }
}

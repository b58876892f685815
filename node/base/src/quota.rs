//! Finds the room below a disk quota that `statvfs` does not show, as that of a user or of a btrfs
//! subvolume.
//!
//! File systems have no common way to report a quota, so the room is measured by allocating it for
//! a moment. That costs too much for normal operation: it begins once a write has been refused.

use rustix::fs::{FallocateFlags, Mode, OFlags};
use rustix::io::Errno;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

/// The room is measured to within this, or to within an eighth.
const PRECISION_BYTES: u64 = 1 << 20;

static REFUSALS: AtomicU64 = AtomicU64::new(0);

/// Records that a quota has refused a write of this process. It is safe in a signal handler.
pub fn note_refusal() {
    REFUSALS.fetch_add(1, Ordering::Relaxed);
}

/// How many writes quotas have refused.
pub fn refusals() -> u64 {
    REFUSALS.load(Ordering::Relaxed)
}

/// What can be allocated in `dir`, if a quota makes that less than `enough`. Blocks.
pub(crate) fn room_below(dir: &Path, enough: u64) -> Result<Option<u64>, Errno> {
    let allocate = |bytes| {
        let file =
            rustix::fs::open(dir, OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, Mode::WUSR)?;
        let allocated = rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes);
        // XFS would free the blocks of a closed file only later.
        let _ = rustix::fs::ftruncate(&file, 0);
        allocated
    };
    match allocate(enough.max(1)) {
        Ok(()) | Err(Errno::NOSPC) => Ok(None),
        Err(Errno::DQUOT) => Ok(Some(largest_below(enough, |bytes| allocate(bytes).is_ok()))),
        Err(other) => Err(other),
    }
}

fn largest_below(mut refused: u64, fits: impl Fn(u64) -> bool) -> u64 {
    let mut fitted = 0;
    while refused - fitted > PRECISION_BYTES.max(fitted / 8) {
        let middle = fitted.midpoint(refused);
        *(if fits(middle) { &mut fitted } else { &mut refused }) = middle;
    }
    fitted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_measured_room_is_close_and_never_too_large() {
        for room in [0, 1 << 20, 5 << 20, 100 << 20, (1 << 30) - 1] {
            let found = largest_below(1 << 30, |bytes| bytes <= room);
            assert!(
                found <= room && room - found <= PRECISION_BYTES.max(room / 8),
                "{room}: {found}"
            );
        }
    }

    #[test]
    fn a_directory_without_a_quota_has_no_limit_and_keeps_no_file() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(room_below(dir.path(), 1 << 20), Ok(None));
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}

//! Files that get their name only when they are complete (`O_TMPFILE`), so that a killed process
//! leaves nothing behind.

use rustix::fs::{AtFlags, CWD, Mode, OFlags};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

/// A file that only its owner can read. `None` where that is not possible, as on NFS.
pub(super) fn create(dir: &Path) -> Option<File> {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(dir, flags, Mode::RUSR | Mode::WUSR).ok()?);
    handle(&file).exists().then_some(file)
}

/// Names the file, and syncs its link count. Fails if the name is taken.
pub(super) fn link(file: &File, name: &Path) -> io::Result<()> {
    rustix::fs::linkat(CWD, handle(file), CWD, name, AtFlags::SYMLINK_FOLLOW)?;
    file.sync_all()
}

fn handle(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

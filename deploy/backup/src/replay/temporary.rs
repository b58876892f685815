//! The private directory of a temporary store, and the removal of those that killed processes left.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use tempfile::TempDir;

const PREFIX: &str = "flotilla-restore-";
/// Says that the directory's owner locks it, which earlier releases do not.
const LOCKED: &str = "locked-while-used";

/// A directory that is locked until it is dropped and deleted.
pub(super) struct Temporary {
    dir: TempDir,
    _lock: File,
}

impl Temporary {
    pub(super) fn create_in(parent: &Path) -> io::Result<Temporary> {
        remove_abandoned(parent);
        let mut builder = tempfile::Builder::new();
        let dir =
            builder.prefix(PREFIX).permissions(Permissions::from_mode(0o700)).tempdir_in(parent)?;
        let lock = File::open(dir.path())?;
        // On a file system without locks, the directory gets no mark and nobody else removes it.
        if lock.lock().is_ok() {
            File::create(dir.path().join(LOCKED))?;
        }
        Ok(Temporary { dir, _lock: lock })
    }

    pub(super) fn path(&self) -> &Path {
        self.dir.path()
    }
}

/// Frees the space of an interrupted run for the one that resumes it. A failure only leaves files.
fn remove_abandoned(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let path = entry.path();
        if entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes())
            && entry.file_type().is_ok_and(|kind| kind.is_dir())
            && path.join(LOCKED).exists()
            && File::open(&path).is_ok_and(|dir| dir.try_lock().is_ok())
        {
            let _ = fs::remove_dir_all(&path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_directory_of_a_killed_run_is_removed() {
        let parent = tempfile::tempdir().unwrap();
        let running = Temporary::create_in(parent.path()).unwrap();
        let Temporary { dir, _lock: lock } = Temporary::create_in(parent.path()).unwrap();
        let (killed, older) = (dir.keep(), parent.path().join(format!("{PREFIX}older")));
        lock.unlock().unwrap();
        fs::create_dir(&older).unwrap();
        let _next = Temporary::create_in(parent.path()).unwrap();
        assert_eq!([running.path(), &older, &killed].map(Path::exists), [true, true, false]);
    }
}

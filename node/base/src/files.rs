//! Atomic, durable replacement of the small state files that a process reads at its next start.

use crate::ballast::with_room;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Replaces or creates a file, so that a crash leaves either the old or the new content. Returns
/// once the new content is durable. Only one writer may replace a file at a time.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = beside(path);
    with_room(path, || write_and_rename(File::create(&temporary)?, &temporary, path, bytes))
}

/// Like [`replace`], but the content never has more permissions than `mode`, less the umask. The
/// temporary file is `.NAME.partial`, since in an operator's directory `NAME.new` may be in use.
pub fn replace_with_mode(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let mut name = OsString::from(".");
    name.push(path.file_name().ok_or(io::ErrorKind::InvalidInput)?);
    name.push(".partial");
    let temporary = path.with_file_name(name);
    with_room(path, || {
        // A file left by a crash would keep its permissions. If it stays, `create_new` fails.
        let _ = std::fs::remove_file(&temporary);
        let file = File::options().write(true).create_new(true).mode(mode).open(&temporary)?;
        write_and_rename(file, &temporary, path, bytes)
    })
}

fn write_and_rename(mut file: File, temporary: &Path, path: &Path, bytes: &[u8]) -> io::Result<()> {
    file.write_all(bytes)?;
    file.sync_all()?;
    std::fs::rename(temporary, path)?;
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(dir)?.sync_all()
}

/// The temporary file of [`replace`], which a crash may leave behind.
pub fn beside(path: &Path) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(".new");
    PathBuf::from(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn the_mode_applies_despite_leftovers_and_other_files_stay() {
        let dir = tempfile::tempdir().unwrap();
        let (path, leftover) = (dir.path().join("key"), dir.path().join(".key.partial"));
        for file in [&path, &leftover, &beside(&path)] {
            std::fs::write(file, "old").unwrap();
            std::fs::set_permissions(file, PermissionsExt::from_mode(0o644)).unwrap();
        }
        replace_with_mode(&path, b"secret", 0o600).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"secret");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert!(!leftover.exists() && beside(&path).exists());
    }

    #[test]
    fn a_replaced_file_is_complete_and_no_temporary_file_remains() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("map.json");
        std::fs::write(beside(&path), "half of a ma").unwrap();
        for text in ["a longer one", "short"] {
            replace(&path, text.as_bytes()).unwrap();
            assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
            assert!(!beside(&path).exists());
        }
    }
}

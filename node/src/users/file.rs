//! `users.json` in a node's data directory: the user table with a checksum, readable by its owner
//! only. A missing file is a table that was never changed, unless `users.required` exists.

use super::edit::{Edit, EditError};
use flotilla_base::{checked_json, files};
use flotilla_topology::api::{USER_TABLE_BYTES_MAX, UserTable};
use std::fs::{File, OpenOptions, Permissions, TryLockError};
use std::io::{self, Read};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

const NAME: &str = "users.json";
/// Records that a standalone node has had a `users.json`.
const MARKER: &str = "users.required";
/// Indentation makes the file several times larger than the table.
const FILE_BYTES_MAX: u64 = 8 * USER_TABLE_BYTES_MAX as u64;

/// Reads the users of a data directory.
pub fn read_directory(dir: &Path) -> io::Result<UserTable> {
    let path = dir.join(NAME);
    let mut bytes = Vec::new();
    match File::open(&path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return without_file(dir),
        Err(error) => return Err(about(&path, "cannot read", &error)),
        Ok(_) => {}
    }
    // The parser's error is dropped: it may quote a hash.
    let table = checked_json::verify(&bytes).ok().and_then(|_| serde_json::from_slice(&bytes).ok());
    table.ok_or_else(|| {
        let line =
            format!("{} is damaged: see docs/operate/security.md on lock-outs", path.display());
        io::Error::new(io::ErrorKind::InvalidData, line)
    })
}

fn without_file(dir: &Path) -> io::Result<UserTable> {
    if !dir.join(MARKER).try_exists()? {
        return Ok(UserTable::default());
    }
    Err(io::Error::other(format!(
        "{NAME} is missing, and it held this node's users and passwords: put it back, or delete \
         all users with `flotilla user reset --yes --dir {}`",
        dir.display()
    )))
}

/// Makes the loss of the file an error from now on, if it exists.
pub(super) fn require(dir: &Path) -> io::Result<()> {
    let marker = dir.join(MARKER);
    if marker.exists() || !dir.join(NAME).exists() {
        return Ok(());
    }
    files::replace(&marker, b"").map_err(|error| about(&marker, "cannot write", &error))
}

/// Writes the users of a standalone node.
pub(super) fn write_only_copy(dir: &Path, table: &UserTable) -> io::Result<()> {
    write(dir, table).and_then(|()| require(dir))
}

pub(super) fn write(dir: &Path, table: &UserTable) -> io::Result<()> {
    let path = dir.join(NAME);
    let bytes = checked_json::add(&serde_json::to_vec_pretty(table)?);
    // `replace` writes into this file and so keeps its mode.
    let mut options = OpenOptions::new();
    let beside = options.write(true).create(true).mode(0o600).open(files::beside(&path));
    beside
        .and_then(|file| file.set_permissions(Permissions::from_mode(0o600)))
        .and_then(|()| files::replace(&path, &bytes))
        .map_err(|error| about(&path, "cannot write", &error))
}

fn about(path: &Path, verb: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{verb} {}: {error}", path.display()))
}

/// A running node holds the same lock.
fn lock_exclusive(dir: &Path) -> Result<File, EditError> {
    let refused = |why: String| EditError::Refused(format!("{}: {why}", dir.display()));
    let lock = File::open(dir).map_err(|error| refused(error.to_string()))?;
    if dir.join("map.json").exists() {
        return Err(refused("this node belongs to a cluster: change its users through PD".into()));
    }
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => {
            Err(refused("a node is running there: stop it first, or use ACL commands".into()))
        }
        Err(TryLockError::Error(error)) => Err(refused(format!("cannot lock it: {error}"))),
    }
}

/// Changes the users of a standalone node that is stopped. Returns the number of changed users.
pub fn edit_directory(dir: &Path, edit: &Edit) -> Result<usize, EditError> {
    let _lock = lock_exclusive(dir)?;
    let table = read_directory(dir).map_err(|error| EditError::Refused(error.to_string()))?;
    let (table, changed) = edit.apply(&table, None)?;
    if changed > 0 {
        write_only_copy(dir, &table).map_err(|error| EditError::Unknown(error.to_string()))?;
    }
    Ok(changed)
}

/// Deletes all users of a standalone node that is stopped, even if its file is damaged or lost.
pub fn reset_directory(dir: &Path) -> Result<(), EditError> {
    let _lock = lock_exclusive(dir)?;
    write(dir, &UserTable::default()).map_err(|error| EditError::Unknown(error.to_string()))
}

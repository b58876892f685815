//! Files of tests, and the programs that `.ci` installs for them.

use super::output_text;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// A path in `dir`, as an argument for a command.
pub fn path(dir: &TempDir, name: &str) -> String {
    dir.path().join(name).display().to_string()
}

/// Copies the contents of a directory. Files that exist in `to` are overwritten in place.
pub fn copy(from: &Path, to: &Path) {
    let output = Command::new("cp").arg("-aT").args([from, to]).output().unwrap();
    assert!(output.status.success(), "{}", output_text(&output));
}

/// Bytes of all files below a directory.
pub fn bytes_in(dir: &Path) -> u64 {
    // Files may be deleted meanwhile.
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        _ if entry.file_name() == flotilla_base::ballast::DIR => 0,
        Ok(found) if found.is_dir() => bytes_in(&entry.path()),
        found => found.map_or(0, |found| found.len()),
    };
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(size).sum()
}

/// Flotilla's folder in the user's cache.
pub fn cache_dir() -> PathBuf {
    let variable = |name| std::env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from);
    let cache = variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")));
    cache.expect("HOME is set").join("flotilla")
}

/// A program that a script in `.ci` has installed into the user's cache.
pub fn cached(path: &str) -> PathBuf {
    let program = cache_dir().join(path);
    assert!(program.exists(), "{} is missing: `make test-slow` installs it", program.display());
    program
}

/// Where `.ci/setup-clients` puts the client libraries.
pub fn libraries() -> PathBuf {
    std::env::var_os("FLOTILLA_CLIENTS").map_or_else(|| cache_dir().join("clients"), PathBuf::from)
}

//! Files of tests, and the programs that `.ci` installs for them.

use super::said;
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
    assert!(output.status.success(), "{}", said(&output));
}

/// Bytes of all files below a directory.
pub fn bytes_in(dir: &Path) -> u64 {
    // Files may be deleted meanwhile.
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_in(&entry.path()),
        _ if entry.file_name() == flotilla_base::ballast::FILE => 0,
        found => found.map_or(0, |found| found.len()),
    };
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(size).sum()
}

/// A program that a script in `.ci` has installed into the user's cache.
pub fn cached(path: &str) -> PathBuf {
    let variable = |name| std::env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from);
    let cache = variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")));
    let program = cache.expect("HOME is set").join("flotilla").join(path);
    assert!(program.exists(), "{} is missing: `make test-extra` installs it", program.display());
    program
}

/// Where `.ci/setup-clients` puts the libraries.
pub fn libraries() -> PathBuf {
    let from_env = |name: &str| std::env::var_os(name).map(PathBuf::from);
    from_env("FLOTILLA_CLIENTS").unwrap_or_else(|| {
        let cache = from_env("XDG_CACHE_HOME")
            .or_else(|| Some(from_env("HOME")?.join(".cache")))
            .expect("HOME is set");
        cache.join("flotilla/clients")
    })
}

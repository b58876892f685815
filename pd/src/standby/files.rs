//! The files with cut-off writes in a PD's directory. Only an operator deletes one with records.

use anyhow::Context;
use flotilla_base::time::format_time;
use flotilla_procedures::report::Acknowledged;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

/// Of all files together. They also leave at least half of the free space to PD's store.
const BYTES_MAX: u64 = 1 << 30;
/// Files that the status names.
const NAMED_MAX: usize = 8;
const FOLDER: &str = "cut-off";
const PREFIX: &str = "cut-off-";

/// What each file says, by its path and the time of its last change, so that it is read once.
pub(super) type Known = BTreeMap<(PathBuf, Option<SystemTime>), Acknowledged>;

/// Creates the folder, removes what a killed PD left unfinished, and returns the path to save to.
pub(super) fn prepare(pd_dir: &Path, cluster: &str) -> anyhow::Result<PathBuf> {
    let folder = pd_dir.join(FOLDER);
    let prepare = || {
        std::fs::create_dir_all(&folder)?;
        std::fs::File::open(pd_dir)?.sync_all()?;
        let mut partial = list(&folder)?.into_iter().filter(|(path, _)| is_partial(path));
        partial.try_for_each(|(path, _)| std::fs::remove_file(path))
    };
    prepare().with_context(|| format!("cannot use {}, so nothing is undone", folder.display()))?;
    Ok(folder.join(format!("{PREFIX}{cluster}.jsonl")))
}

/// How many bytes a new file at this path may have.
pub(super) fn room(path: &Path) -> io::Result<u64> {
    let folder = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let used: u64 = list(folder)?.iter().map(|(_, bytes)| bytes).sum();
    let disk = rustix::fs::statvfs(folder)?;
    Ok(BYTES_MAX.saturating_sub(used).min(disk.f_bavail.saturating_mul(disk.f_frsize) / 2))
}

/// A line for each finished file. Files without records are removed.
pub(super) fn notices(pd_dir: &Path, pd: &str, known: &mut Known) -> Vec<String> {
    let before = std::mem::take(known);
    let folder = pd_dir.join(FOLDER);
    let folder = std::path::absolute(&folder).unwrap_or(folder);
    let mut lines = Vec::new();
    // The folder does not exist before the first rejoin.
    for (path, bytes) in list(&folder).unwrap_or_default() {
        match bytes {
            _ if is_partial(&path) => {}
            0 => drop(std::fs::remove_file(path)),
            _ => {
                let saved_at = path.metadata().and_then(|it| it.modified()).ok();
                let key = (path.clone(), saved_at);
                let found =
                    before.get(&key).copied().unwrap_or_else(|| Acknowledged::of_file(&path));
                known.insert(key, found);
                let advice = found.advice(&path.display().to_string());
                let since_1970 = saved_at.and_then(|it| it.duration_since(UNIX_EPOCH).ok());
                let time = since_1970.map(|it| format_time(it.as_millis() as u64));
                let when = time.map_or(String::new(), |time| format!(" before {time}"));
                lines.push(format!(
                    "PD `{pd}` has saved writes that a failover cut off{when}; {advice}"
                ));
            }
        }
    }
    if lines.len() > NAMED_MAX {
        let more = lines.split_off(NAMED_MAX).len();
        lines.push(format!("PD `{pd}` has {more} more such files in {}", folder.display()));
    }
    lines
}

fn is_partial(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "partial")
}

/// The saved files and their sizes, by name.
fn list(folder: &Path) -> io::Result<Vec<(PathBuf, u64)>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        // An operator may delete a file at any time.
        if let Ok(metadata) = entry.metadata()
            && metadata.is_file()
            && entry.file_name().to_string_lossy().starts_with(PREFIX)
        {
            files.push((entry.path(), metadata.len()));
        }
    }
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_with_records_are_kept_named_and_counted() {
        let dir = tempfile::tempdir().unwrap();
        assert!(notices(dir.path(), "pd", &mut Known::new()).is_empty());
        let path = prepare(dir.path(), "east").unwrap();
        let [partial, empty] = ["jsonl.0a.partial", "jsonl.1"].map(|it| path.with_extension(it));
        std::fs::write(&partial, "{").unwrap();
        std::fs::write(&empty, "").unwrap();
        std::fs::write(&path, "{}\n").unwrap();
        let file = std::fs::File::options().write(true).open(&path).unwrap();
        file.set_len(BYTES_MAX - 10).unwrap();
        file.set_modified(UNIX_EPOCH + std::time::Duration::from_secs(60)).unwrap();
        let lines = notices(dir.path(), "pd", &mut Known::new());
        assert!(lines.len() == 1 && lines[0].contains(&format!("apply {}`", path.display())));
        assert!(lines[0].contains("cut off before 1970-01-01T00:01:00"), "{lines:?}");
        assert!(lines[0].ends_with("keep the file unless that succeeds with no key skipped"));
        assert!(partial.exists() && !empty.exists());
        prepare(dir.path(), "east").unwrap();
        assert!(path.exists() && !partial.exists());
        assert_eq!(room(&path).unwrap(), 10);
    }
}

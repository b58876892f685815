//! Prepares a local directory for a backup.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// Creates a directory for its owner only, durably, and checks that it can hold a backup.
pub(super) fn prepare(path: &Path) -> io::Result<()> {
    create(&std::path::absolute(path)?, |parent| File::open(parent)?.sync_all())?;
    check_links(path, |from, to| std::fs::hard_link(from, to))
}

fn create(path: &Path, mut sync: impl FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
    let missing = path.ancestors().take_while(|dir| !dir.exists()).count();
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    path.ancestors().skip(1).take(missing).try_for_each(|parent| match sync(parent) {
        // A directory may be writable without being readable.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        synced => synced,
    })
}

/// A manifest or a segment gets its name by a hard link, which never replaces another file.
fn check_links(path: &Path, link: impl Fn(&Path, &Path) -> io::Result<()>) -> io::Result<()> {
    let scratch = tempfile::tempdir_in(path)?;
    let file = scratch.path().join("file");
    File::create(&file)?;
    link(&file, &scratch.path().join("link")).map_err(|error| {
        io::Error::other(format!(
            "its file system has no hard links ({error}): write to another one or to S3, and copy \
             the finished backup here"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parent_of_each_new_directory_is_synced_and_hard_links_are_required() {
        let (dir, mut synced) = (tempfile::tempdir().unwrap(), Vec::new());
        let path = dir.path().join("a/b");
        let record = |parent: &Path| {
            synced.push(parent.to_owned());
            Ok(())
        };
        create(&path, record).unwrap();
        assert_eq!(synced, [dir.path().join("a"), dir.path().to_owned()]);
        let error = check_links(&path, |_, _| Err(io::ErrorKind::Unsupported.into())).unwrap_err();
        assert!(error.to_string().contains("no hard links"));
        prepare(&path).unwrap();
        assert_eq!(std::fs::read_dir(path).unwrap().count(), 0);
    }
}

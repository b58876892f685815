//! Checks the file system of each data directory.

use super::Finding;
use flotilla_base::ballast::Ballast;
use flotilla_topology::units::format_size;
use rustix::fs::{Access, Mode, OFlags};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The free space that a PD, a syncer or a witness should have.
pub(super) const STORE_BYTES: u64 = 256 << 20;
/// The syncs that are timed, unless they take longer than [`SYNCS_TIME_MAX`] in all.
const SYNCS: u64 = 100;
const SYNCS_TIME_MAX: Duration = Duration::from_secs(3);
/// Every write waits for a sync. Beyond this median, the disk dominates its latency.
const SYNC_MEDIAN_MAX: Duration = Duration::from_millis(10);
/// A sync this long delays heartbeats by a third of the shortest election timeout.
const SYNC_WORST_MAX: Duration = Duration::from_millis(100);
const ZFS_MAGIC: i64 = 0x2fc1_2fc1;
const RAMFS_MAGIC: i64 = 0x8584_58f6;

/// Directories on one file system are checked once, and their needs add up.
pub(super) fn check(dirs: &[(PathBuf, u64)]) -> Vec<Finding> {
    let (mut findings, mut disks) = (Vec::new(), BTreeMap::<u64, (&Path, u64)>::new());
    for (dir, bytes) in dirs {
        match nearest_existing(dir) {
            Ok((path, device)) => {
                disks.entry(device).or_insert((path, 0)).1 += bytes;
                findings.extend(unwritable(dir, path));
            }
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
                let found =
                    format!("{} is a file or a broken link, or lies below one", dir.display());
                findings.push(Finding::new("file-system", found, Some("choose a directory")));
            }
            Err(error) => findings.push(Finding::skipped("file-system", unreadable(dir, error))),
        }
    }
    for (path, needed) in disks.into_values() {
        let checks = [
            ("file-system", file_system(path)),
            ("sync-time", sync_time(path)),
            ("free-space", free_space(path, needed)),
        ];
        findings.extend(checks.map(|(check, found)| match found {
            Ok((found, remedy)) => {
                Finding::new(check, format!("{} {found}", path.display()), remedy)
            }
            Err(error) => Finding::skipped(check, unreadable(path, error)),
        }));
    }
    findings
}

fn unreadable(path: &Path, error: io::Error) -> String {
    format!("cannot check {}: {error}", path.display())
}

/// A warning if a server cannot write to `dir`. systemd or root may create one that is missing.
fn unwritable(dir: &Path, existing: &Path) -> Option<Finding> {
    let (fault, remedy) = match rustix::fs::access(existing, Access::WRITE_OK).err()? {
        Errno::ROFS => ("is on a read-only file system", "mount it for writing"),
        Errno::ACCESS if dir == existing => {
            ("is not writable for this user", "give it to the servers' user")
        }
        _ => return None,
    };
    Some(Finding::new("file-system", format!("{} {fault}", dir.display()), Some(remedy)))
}

/// The directory, or the one in which it will be created, and its device.
fn nearest_existing(dir: &Path) -> io::Result<(&Path, u64)> {
    match (dir.metadata(), dir.parent()) {
        (Ok(found), _) if found.is_dir() => Ok((dir, found.dev())),
        (Ok(_), _) => Err(io::ErrorKind::NotADirectory.into()),
        _ if dir.is_symlink() => Err(io::ErrorKind::NotADirectory.into()),
        (Err(error), Some(parent)) if error.kind() == io::ErrorKind::NotFound => {
            nearest_existing(parent)
        }
        (Err(error), _) => Err(error),
    }
}

/// What was found, and the remedy if that is a fault.
type Found = io::Result<(String, Option<&'static str>)>;

fn file_system(dir: &Path) -> Found {
    const UNTESTED: Option<&str> = Some("it is untested, so prefer a local ext4, XFS or btrfs");
    let (name, remedy) = match rustix::fs::statfs(dir)?.f_type {
        libc::EXT4_SUPER_MAGIC => ("ext4", None),
        libc::XFS_SUPER_MAGIC => ("XFS", None),
        libc::BTRFS_SUPER_MAGIC => ("btrfs", None),
        libc::TMPFS_MAGIC | RAMFS_MAGIC => {
            ("a RAM disk", Some("a reboot loses the data, so use a disk"))
        }
        libc::OVERLAYFS_SUPER_MAGIC => {
            ("overlayfs", Some("the data ends with the container, so mount a volume"))
        }
        libc::NFS_SUPER_MAGIC => ("NFS", UNTESTED),
        libc::FUSE_SUPER_MAGIC => ("FUSE", UNTESTED),
        ZFS_MAGIC => ("ZFS", UNTESTED),
        other => return Ok((format!("is on a file system of type {other:#x}"), UNTESTED)),
    };
    Ok((format!("is on {name}"), remedy))
}

/// Appends and syncs blocks as the log does, in a file that has no name.
fn sync_time(dir: &Path) -> Found {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(dir, flags, Mode::WUSR)?);
    let (block, began, mut times) = ([0x5a; 4096], Instant::now(), Vec::new());
    while (times.len() as u64) < SYNCS && began.elapsed() < SYNCS_TIME_MAX {
        let start = Instant::now();
        file.write_all_at(&block, (times.len() * block.len()) as u64)?;
        file.sync_data()?;
        times.push(start.elapsed());
    }
    Ok(judge_syncs(times))
}

fn judge_syncs(mut times: Vec<Duration>) -> (String, Option<&'static str>) {
    times.sort();
    let at = |index: usize| times.get(index).copied().unwrap_or_default();
    let (median, worst) = (at(times.len() / 2), at(times.len().saturating_sub(1)));
    let is_slow = median > SYNC_MEDIAN_MAX || worst > SYNC_WORST_MAX;
    (
        format!("syncs in {median:.1?} at the median, and in {worst:.1?} at worst"),
        is_slow.then_some("every write waits for that, so use a faster or less busy disk"),
    )
}

fn free_space(dir: &Path, needed: u64) -> Found {
    let free = Ballast::of(dir).space()?.free_bytes();
    Ok((
        format!(
            "has {} free, apart from any quota, and needs {} besides the data",
            format_size(free),
            format_size(needed)
        ),
        (free < needed).then_some("add space, or lower limits.disk_reserve"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_median_or_one_long_stall_is_a_warning() {
        let is_slow = |ms: [u64; 3]| judge_syncs(ms.map(Duration::from_millis).into()).1.is_some();
        assert_eq!([[1, 50, 2], [11, 1, 12], [1, 101, 1]].map(is_slow), [false, true, true]);
    }
}

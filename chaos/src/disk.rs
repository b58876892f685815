//! Small file systems that can be filled externally or lose power: images on loop devices.
//! Mounting requires root.
//!
//! A ballast file beside the data takes up the space that should be unavailable.

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::io::Errno;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// The ballast grows by such pieces, and by smaller ones where these do not fit.
const PIECE_MAX: u64 = 16 << 20;
/// Smallest piece: a block.
const PIECE_MIN: u64 = 4 << 10;

/// How long a file system may stay busy after its process has died.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(10);
const UNMOUNT_PERIOD: Duration = Duration::from_millis(50);
/// `EXT4_IOC_SHUTDOWN`, and its flag that skips flushing even the journal.
const SHUTDOWN: libc::c_ulong = 0x8004_587d;
const NO_LOG_FLUSH: u32 = 2;

/// A file system, mounted until this is dropped.
#[derive(Debug)]
pub struct SmallDisk {
    mount: PathBuf,
    image: PathBuf,
}

/// Why the file system could not be mounted.
#[derive(Debug, thiserror::Error)]
#[error("cannot mount a small file system at {mount}: {why}; this requires root and loop devices")]
pub struct NoDisk {
    mount: String,
    why: String,
}

impl SmallDisk {
    /// Creates a file system of `bytes` and mounts it at the new directory `mount`. The image file
    /// is stored next to that directory.
    pub fn mount(mount: &Path, bytes: u64) -> Result<SmallDisk, NoDisk> {
        SmallDisk::mount_as("ext4", mount, bytes)
    }

    /// The same with `ext4`, `xfs` or `btrfs`. Only ext4 can lose power.
    #[doc(hidden)]
    pub fn mount_as(kind: &str, mount: &Path, bytes: u64) -> Result<SmallDisk, NoDisk> {
        let failed = |why: String| NoDisk { mount: mount.display().to_string(), why };
        let image = mount.with_extension("img");
        let made = || -> io::Result<()> {
            std::fs::create_dir_all(mount)?;
            File::create(&image)?.set_len(bytes)
        };
        made().map_err(|error| failed(error.to_string()))?;
        // No reserved blocks, so the harness and the node see the same free space.
        let options: &[&str] =
            if kind == "ext4" { &["-q", "-F", "-m", "0"] } else { &["-q", "-f"] };
        run(Command::new(format!("mkfs.{kind}")).args(options).arg(&image)).map_err(failed)?;
        let disk = SmallDisk { mount: mount.to_owned(), image };
        disk.attach().map_err(failed)?;
        Ok(disk)
    }

    fn attach(&self) -> Result<(), String> {
        run(Command::new("mount").args(["-o", "loop"]).args([&self.image, &self.mount]))
    }

    /// Simulates a power cut: unsynced data that has not reached the disk is lost, and further I/O
    /// fails.
    #[allow(unsafe_code)]
    pub fn cut_power(&self) -> io::Result<()> {
        let top = File::open(&self.mount)?;
        // SAFETY: the request reads one number, which outlives the call, and `top` is open.
        match unsafe { libc::ioctl(top.as_raw_fd(), SHUTDOWN, &NO_LOG_FLUSH) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }

    /// Remounts the file system, which replays its journal. It must no longer be in use.
    pub fn power_on(&self) -> io::Result<()> {
        let deadline = Instant::now() + UNMOUNT_TIMEOUT;
        while let Err(why) = run(Command::new("umount").arg(&self.mount)) {
            if Instant::now() > deadline {
                return Err(io::Error::other(why));
            }
            std::thread::sleep(UNMOUNT_PERIOD);
        }
        self.attach().map_err(io::Error::other)
    }

    /// Where it is mounted.
    pub fn path(&self) -> &Path {
        &self.mount
    }

    /// Bytes that are free.
    pub fn free(&self) -> io::Result<u64> {
        let stat = statvfs(&self.mount)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    /// Lets the ballast grow until no more than `leave` bytes are free, as far as that goes.
    pub fn squeeze(&self, leave: u64) -> io::Result<()> {
        let ballast = OpenOptions::new().create(true).append(true).open(self.ballast())?;
        let mut piece = PIECE_MAX;
        while piece >= PIECE_MIN {
            let over = self.free()?.saturating_sub(leave);
            if over < PIECE_MIN {
                break;
            }
            let end = ballast.metadata()?.len();
            let piece_now = piece.min(over);
            match fallocate(&ballast, FallocateFlags::empty(), end, piece_now) {
                Ok(()) => {}
                Err(Errno::NOSPC) => piece = piece_now / 2,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Deletes the ballast.
    pub fn give_back(&self) -> io::Result<()> {
        match std::fs::remove_file(self.ballast()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    fn ballast(&self) -> PathBuf {
        self.mount.join("ballast")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Lazily: a process that is about to end may still hold a file.
        if let Err(why) = run(Command::new("umount").arg("-l").arg(&self.mount)) {
            tracing::error!(mount = %self.mount.display(), why, "cannot unmount the file system");
        }
        let _ = std::fs::remove_file(&self.image);
    }
}

fn run(command: &mut Command) -> Result<(), String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let output = command.output().map_err(|error| format!("{name}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(format!("{name}: {}", stderr.lines().next().unwrap_or("failed with no output").trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_full_when_it_is_filled_and_keeps_what_was_synced_when_its_power_is_cut() {
        let dir = tempfile::tempdir().unwrap();
        let disk = match SmallDisk::mount(&dir.path().join("disk"), 16 << 20) {
            Ok(disk) => disk,
            Err(error) => {
                let line = error.to_string();
                assert!(line.starts_with("cannot mount a small file system at "), "{line}");
                assert_eq!(line.lines().count(), 1, "{line}");
                return;
            }
        };
        disk.squeeze(4 << 20).unwrap();
        let free = disk.free().unwrap();
        assert!((3 << 20..=4 << 20).contains(&free), "{free}");
        disk.squeeze(0).unwrap();
        let full = std::fs::write(disk.path().join("more"), vec![1; 1 << 20]).unwrap_err();
        assert_eq!(full.kind(), io::ErrorKind::StorageFull);
        disk.give_back().unwrap();
        disk.give_back().unwrap();
        assert!(disk.free().unwrap() > 8 << 20);
        std::fs::write(disk.path().join("kept"), "synced").unwrap();
        File::open(disk.path().join("kept")).unwrap().sync_all().unwrap();
        std::fs::write(disk.path().join("lost"), "not synced").unwrap();
        disk.cut_power().unwrap();
        assert!(std::fs::write(disk.path().join("late"), "x").is_err());
        disk.power_on().unwrap();
        assert_eq!(std::fs::read_to_string(disk.path().join("kept")).unwrap(), "synced");
        let lost = std::fs::read_to_string(disk.path().join("lost")).unwrap_or_default();
        assert_eq!(lost, "", "only the kernel had it");
        let mount = disk.path().to_owned();
        drop(disk);
        assert_eq!(std::fs::read_dir(mount).unwrap().count(), 0, "it is not mounted any more");
    }
}

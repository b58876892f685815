//! The data directory's identity file, which is verified at every start.
//!
//! A directory that belongs to another node or cluster, or has a newer format, is rejected: a
//! replica started on another replica's log would vote twice.
//!
//! A directory has format 1 until its node sees the cluster at a higher format level. Until then an
//! earlier release can open it.
//!
//! A second file holds the same with a checksum. Each of the two is restored from the other.

use crate::process::integrity::state::parse;
use flotilla_base::{checked_json, files};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::policy::FormatLevel;
use serde::{Deserialize, Serialize};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// Newest layout of a data directory that this code writes and opens.
pub const FORMAT: u32 = FormatLevel::CURRENT.0 as u32;
/// Groups of a standalone node whose directory records no number, as release 0.1.0 created them.
pub const PARTITIONS_DEFAULT: u32 = 4;
const FILE: &str = "identity.json";
const COPY: &str = "identity.copy.json";
/// What `mkfs` leaves in the root of an ext4 volume.
const LOST_AND_FOUND: &str = "lost+found";

/// The contents of a data directory's identity file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryIdentity {
    /// Layout of the directory.
    pub format: u32,
    /// The cluster it belongs to.
    pub cluster: ClusterId,
    /// The node it belongs to.
    pub node: String,
    /// A random id chosen when the directory was created. PD refuses a known node name with a
    /// different id.
    pub directory: u64,
    /// A standalone node's number of partitions, if one was recorded at creation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitions: Option<u32>,
}

impl DirectoryIdentity {
    /// The format level at which the node has seen its cluster.
    pub fn level(&self) -> FormatLevel {
        // `open` has refused any format above this release's.
        u8::try_from(self.format).map_or(FormatLevel::CURRENT, FormatLevel)
    }

    /// A standalone node's number of partitions.
    pub fn partitions(&self) -> u32 {
        self.partitions.unwrap_or(PARTITIONS_DEFAULT)
    }
}

/// The directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The directory cannot be read or written.
    #[error("cannot use {dir}: {source}")]
    Io {
        /// Path of the data directory.
        dir: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The directory's contents do not match this node.
    #[error("{dir} {problem}")]
    Foreign {
        /// Path of the data directory.
        dir: String,
        /// The mismatch, and how to resolve it.
        problem: String,
    },
}

/// Opens a node's data directory, creating it if necessary. `partitions` is the number that a
/// standalone node requests: a new directory records it, and an existing one must match it.
pub fn open(
    dir: &Path,
    cluster: ClusterId,
    node: &str,
    partitions: Option<u32>,
) -> Result<DirectoryIdentity, IdentityError> {
    let name = || dir.display().to_string();
    let io = |source| IdentityError::Io { dir: name(), source };
    let foreign = |problem| IdentityError::Foreign { dir: name(), problem };
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(io)?;
    let path = dir.join(FILE);
    let copy = restore_from_copy(dir).map_err(io)?;
    let text = match std::fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            if holds_anything(dir, &files::beside(&path)).map_err(io)? {
                let problem = "is not empty and has no identity.json: name an empty directory";
                return Err(foreign(problem.to_owned()));
            }
            let identity = DirectoryIdentity {
                format: u32::from(FormatLevel::ONE.0),
                cluster,
                node: node.to_owned(),
                directory: rand::random::<u64>() >> 11, // exact in JSON numbers of any reader
                partitions,
            };
            let text = serde_json::to_vec_pretty(&identity).map_err(|error| io(error.into()))?;
            files::replace(&path, &text).map_err(io)?;
            write_copy(dir, &identity).map_err(io)?;
            return Ok(identity);
        }
        Err(error) => return Err(io(error)),
    };
    let found: DirectoryIdentity = serde_json::from_slice(&text)
        .map_err(|error| foreign(format!("has an identity.json that cannot be read: {error}")))?;
    if found.format > FORMAT {
        return Err(foreign(format!(
            "has format {}, this release knows up to {FORMAT}: start it with a newer release",
            found.format
        )));
    }
    if found.cluster != cluster || found.node != node {
        return Err(foreign(format!(
            "belongs to node `{}` of cluster {}, not to `{node}` of cluster {cluster}: name the \
             right directory",
            found.node, found.cluster
        )));
    }
    let has = found.partitions();
    if let Some(wanted) = partitions.filter(|wanted| *wanted != has) {
        return Err(foreign(format!(
            "was made with {has} partitions, not with {wanted}: leave --partitions out, or name an \
             empty directory"
        )));
    }
    if copy.as_ref() != Some(&found) {
        write_copy(dir, &found).map_err(io)?;
    }
    Ok(found)
}

/// Whether a node has used the directory before.
pub fn exists(dir: &Path) -> bool {
    dir.join(FILE).exists() || dir.join(COPY).exists()
}

/// Opens a directory that a node has used before.
pub fn open_existing(
    dir: &Path,
    cluster: ClusterId,
    node: &str,
) -> Result<DirectoryIdentity, IdentityError> {
    if !exists(dir) {
        let problem = "is not the data directory of a node: it has no identity.json".to_owned();
        return Err(IdentityError::Foreign { dir: dir.display().to_string(), problem });
    }
    open(dir, cluster, node, None)
}

/// Raises the format of an open directory to `level`, so that earlier releases refuse it.
pub fn raise_format(dir: &Path, level: FormatLevel) -> std::io::Result<()> {
    restore_from_copy(dir)?;
    let mut identity: DirectoryIdentity = serde_json::from_slice(&std::fs::read(dir.join(FILE))?)?;
    identity.format = identity.format.max(u32::from(level.0));
    // The copy comes last: `open` rewrites one that differs from an intact identity file.
    files::replace(&dir.join(FILE), &serde_json::to_vec_pretty(&identity)?)?;
    write_copy(dir, &identity)
}

/// Returns the copy if it is intact, after restoring the identity file from it if that is missing,
/// unreadable or off by one bit. A file that differs in another way was edited on purpose.
fn restore_from_copy(dir: &Path) -> std::io::Result<Option<DirectoryIdentity>> {
    let copy = std::fs::read(dir.join(COPY)).ok();
    let Some(copy) = copy.and_then(|bytes| parse::<DirectoryIdentity>(&bytes).ok()) else {
        return Ok(None);
    };
    let (path, wanted) = (dir.join(FILE), serde_json::to_vec_pretty(&copy)?);
    let found = match std::fs::read(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        found => found?,
    };
    let flipped: u32 = found.iter().zip(&wanted).map(|(a, b)| (a ^ b).count_ones()).sum();
    let is_damaged = (flipped == 1 && found.len() == wanted.len())
        || serde_json::from_slice::<DirectoryIdentity>(&found).is_err();
    if is_damaged && copy.format <= FORMAT {
        tracing::warn!("{} is damaged or missing: restoring it from {COPY}", path.display());
        files::replace(&path, &wanted)?;
    }
    Ok(Some(copy))
}

fn write_copy(dir: &Path, identity: &DirectoryIdentity) -> std::io::Result<()> {
    files::replace(&dir.join(COPY), &checked_json::add(&serde_json::to_vec_pretty(identity)?))
}

/// Whether a directory holds anything but `lost+found` and the `leftover` of an interrupted start.
fn holds_anything(dir: &Path, leftover: &Path) -> std::io::Result<bool> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.path() != leftover && entry.file_name() != LOST_AND_FOUND {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_opened_only_by_its_owner() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("n1");
        let made = open(&dir, ClusterId(1), "n1", None).unwrap();
        assert_eq!(open(&dir, ClusterId(1), "n1", None).unwrap(), made);
        assert_eq!(open(&dir, ClusterId(1), "n1", Some(PARTITIONS_DEFAULT)).unwrap(), made);
        for (cluster, node) in [(2, "n1"), (1, "n2")] {
            let error = open(&dir, ClusterId(cluster), node, None).unwrap_err().to_string();
            assert!(error.contains("belongs to node `n1` of cluster 1"), "{error}");
        }
        let newer = DirectoryIdentity { format: FORMAT + 1, ..made };
        std::fs::write(dir.join(FILE), serde_json::to_string(&newer).unwrap()).unwrap();
        let error = open(&dir, ClusterId(1), "n1", None).unwrap_err().to_string();
        assert!(error.contains("newer release"), "{error}");
    }

    #[test]
    fn the_format_stays_1_until_it_is_raised_and_then_never_falls() {
        let dir = tempfile::tempdir().unwrap();
        let reopen = || open(dir.path(), ClusterId(1), "n1", None).unwrap();
        let made = reopen();
        assert_eq!((made.format, reopen().format), (1, 1));
        let old_copy = std::fs::read(dir.path().join(COPY)).unwrap();
        raise_format(dir.path(), FormatLevel::TWO).unwrap();
        raise_format(dir.path(), FormatLevel::ONE).unwrap();
        // As after a crash between the two files.
        std::fs::write(dir.path().join(COPY), old_copy).unwrap();
        assert_eq!(reopen(), DirectoryIdentity { format: 2, ..made });
        std::fs::remove_file(dir.path().join(FILE)).unwrap();
        assert_eq!(reopen().level(), FormatLevel::TWO);
    }

    #[test]
    fn a_directory_with_something_else_in_it_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("photo.jpg"), "x").unwrap();
        assert!(open(dir.path(), ClusterId(1), "n1", None).is_err());
    }

    #[test]
    fn a_directory_whose_first_start_was_cut_off_is_empty() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(files::beside(&dir.path().join(FILE)), "{").unwrap();
        open(dir.path(), ClusterId(1), "n1", None).unwrap();
    }

    #[test]
    fn the_root_of_a_fresh_ext4_volume_is_empty() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("lost+found")).unwrap();
        let made = open(dir.path(), ClusterId(1), "n1", None).unwrap();
        assert_eq!(open(dir.path(), ClusterId(1), "n1", None).unwrap(), made);
    }

    #[test]
    fn a_flipped_bit_in_either_file_is_restored_from_the_other() {
        let dir = tempfile::tempdir().unwrap();
        let made = open(dir.path(), ClusterId(1), "n1", Some(2)).unwrap();
        for path in [FILE, COPY].map(|name| dir.path().join(name)) {
            let bytes = std::fs::read(&path).unwrap();
            for at in 0..bytes.len() {
                let mut flipped = bytes.clone();
                flipped[at] ^= 1 << (at % 3);
                std::fs::write(&path, flipped).unwrap();
                assert_eq!(open(dir.path(), ClusterId(1), "n1", None).unwrap(), made);
                assert_eq!(std::fs::read(&path).unwrap(), bytes);
            }
        }
    }

    #[test]
    fn a_directory_keeps_its_number_of_partitions() {
        let temp = tempfile::tempdir().unwrap();
        let (one, four) = (temp.path().join("one"), temp.path().join("four"));
        for (dir, made, has, other) in [(one, Some(1), 1, 4), (four, None, 4, 1)] {
            let made = open(&dir, ClusterId(1), "n1", made).unwrap();
            assert_eq!(open(&dir, ClusterId(1), "n1", None).unwrap(), made);
            assert_eq!(open(&dir, ClusterId(1), "n1", Some(has)).unwrap(), made);
            let error = open(&dir, ClusterId(1), "n1", Some(other)).unwrap_err().to_string();
            let wanted = format!("was made with {has} partitions, not with {other}");
            assert!(error.contains(&wanted), "{error}");
        }
    }
}

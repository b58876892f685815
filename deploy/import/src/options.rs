//! What to import, and how progress is reported.
//!
//! Databases that are empty in the source are left alone, so a source without keys deletes nothing.
//! Each namespace has its own functions, so every imported one gets the libraries. No limit applies
//! to the values that `--db` or `--exclude` leave out. A pattern can be added when resuming, once
//! its keys have been deleted in the target.

use flotilla_client::blocking::Endpoint;
use flotilla_protocol::command::glob_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

/// Where the data comes from.
#[derive(Clone)]
pub enum Source {
    /// An RDB file, which may be compressed with gzip. `-` is standard input.
    File(PathBuf),
    /// A running Redis, Valkey or Flotilla, or any node of a Redis Cluster.
    Server(Endpoint),
}

/// What to do with keys that a target database already has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Existing {
    /// Stop before anything is written.
    Refuse,
    /// Delete them.
    Flush,
    /// Keep them, unless the source has a key of the same name.
    Merge,
}

/// The settings of one import.
#[derive(Clone)]
pub struct Options {
    /// Where the data comes from.
    pub source: Source,
    /// Plain ports of the target's nodes; at least one.
    pub targets: Vec<Endpoint>,
    /// The source databases to import, each with its namespace. Empty means all, by number.
    pub databases: BTreeMap<u32, String>,
    /// Glob patterns of keys that are neither copied nor compared.
    pub exclude: BTreeSet<String>,
    /// Read the source with SCAN and DUMP instead of PSYNC.
    pub scan: bool,
    /// Import a whole Redis Cluster even with [`Existing::Merge`].
    pub all_masters: bool,
    /// The directory for progress, the snapshot and the replication stream.
    pub dir: PathBuf,
    /// What to do with keys that the target already has.
    pub existing: Existing,
    /// Keep copying the source's writes until the cut-over.
    pub follow: bool,
    /// Discard the stored progress.
    pub restart: bool,
    /// Check everything, and write nothing.
    pub dry_run: bool,
    /// Copy keys. Without it, the run only compares.
    pub copy: bool,
    /// End with a comparison.
    pub compare: bool,
    /// Connections to the target that work in parallel.
    pub connections: usize,
    /// How long a server may be unavailable.
    pub timeout: Duration,
}

/// Whether a pattern of `--exclude` matches a key.
pub(crate) fn matches(pattern: &str, key: &[u8]) -> bool {
    glob_matches(pattern.as_bytes(), key, false)
}

impl Options {
    /// The namespace of a source database, unless it is left out.
    pub(crate) fn namespace(&self, db: u32) -> Option<String> {
        match self.databases.is_empty() {
            true => Some(db.to_string()),
            false => self.databases.get(&db).cloned(),
        }
    }

    pub(crate) fn includes_key(&self, db: u32, key: &[u8]) -> bool {
        self.includes(db) && !self.exclude.iter().any(|pattern| matches(pattern, key))
    }

    pub(crate) fn includes(&self, db: u32) -> bool {
        self.databases.is_empty() || self.databases.contains_key(&db)
    }
}

/// Something that the operator should see.
#[derive(Debug)]
pub enum Event<'a> {
    /// How far a phase has come.
    Progress {
        /// The phase, such as "copying".
        phase: &'static str,
        /// What the amounts count.
        unit: &'static str,
        /// The amount done.
        done: u64,
        /// The amount to do, if it is known.
        total: Option<u64>,
        /// More text, or none.
        detail: &'a str,
    },
    /// A line of text.
    Note(&'a str),
}

/// Receives events, from any thread.
pub type Observer<'a> = &'a (dyn Fn(Event<'_>) + Sync);

//! Prepares cut-off files as the manual tells an operator to, and reads the report of
//! `flotilla cut-off apply`.

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::Value as Json;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Output;

/// The exit code of a run that has skipped keys.
const SKIPPED: i32 = 8;

/// The option that deletes a key whose cut-off expiry has passed.
const DELETE_EXPIRED: &str = "--delete-expired";

/// The finished cut-off files in those of the directories that exist, oldest first.
pub fn files(dirs: &[impl AsRef<Path>]) -> Result<Vec<PathBuf>> {
    let mut found = BTreeSet::new();
    for dir in dirs.iter().map(AsRef::as_ref).filter(|dir| dir.exists()) {
        for entry in std::fs::read_dir(dir)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with("cut-off-") && !name.ends_with(".partial") {
                found.insert((entry.metadata()?.modified()?, entry.path()));
            }
        }
    }
    Ok(found.into_iter().map(|(_, path)| path).collect())
}

/// Copies the files into one directory, so that they share a journal, and leaves out the records
/// that say that they were not acknowledged. Returns the copies that are not empty, in order.
pub fn gather(files: &[PathBuf], into: &Path) -> Result<Vec<PathBuf>> {
    std::fs::create_dir_all(into)?;
    let mut copies = Vec::new();
    for (number, file) in files.iter().enumerate() {
        let mut kept = String::new();
        for line in std::fs::read_to_string(file)?.split_inclusive('\n') {
            let record: Json = serde_json::from_str(line).context(file.display().to_string())?;
            if record["acknowledged"] != false {
                kept += line;
            }
        }
        if !kept.is_empty() {
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            let copy = into.join(format!("{number}-{name}"));
            std::fs::write(&copy, kept)?;
            copies.push(copy);
        }
    }
    Ok(copies)
}

/// The option with which a run's report says to repeat it, if that loses nothing.
pub fn advised_option(run: &Output) -> Option<&'static str> {
    String::from_utf8_lossy(&run.stdout).contains(DELETE_EXPIRED).then_some(DELETE_EXPIRED)
}

/// The keys that runs of `cut-off apply --json` have skipped.
#[derive(Debug, Default)]
pub struct Skipped(BTreeMap<String, BTreeSet<String>>);

impl Skipped {
    /// Adds the keys of a run, which must have finished. Returns a line for an event log.
    pub fn add(&mut self, run: &Output) -> Result<String> {
        #[derive(Deserialize)]
        struct Report {
            skipped: Vec<Key>,
            applied: u64,
            already_applied: u64,
            complete: bool,
        }
        #[derive(Deserialize)]
        struct Key {
            namespace: String,
            key: String,
            reason: String,
        }
        let errors = String::from_utf8_lossy(&run.stderr);
        let has_finished = matches!(run.status.code(), Some(0 | SKIPPED));
        ensure!(has_finished, "`cut-off apply` ended with {}: {errors}", run.status);
        let Report { skipped, applied, already_applied, complete } =
            serde_json::from_slice(&run.stdout).context("`cut-off apply` printed no report")?;
        ensure!(complete, "`cut-off apply` ended with {}, but is incomplete", run.status);
        let mut reasons: BTreeMap<String, usize> = BTreeMap::new();
        for Key { namespace, key, reason } in skipped {
            *reasons.entry(reason).or_default() += 1;
            self.0.entry(namespace).or_default().insert(key);
        }
        let line =
            format!("{applied} applied, {already_applied} already, skipped {reasons:?} {errors}");
        Ok(line.trim_end().to_owned())
    }

    /// The keys of one namespace.
    pub fn of(&self, namespace: &str) -> BTreeSet<String> {
        self.0.get(namespace).cloned().unwrap_or_default()
    }
}

//! The output directory of `flotilla topology render`.
//!
//! Its manifest lists the files that rendering has written. No other file is replaced or deleted.
//! Each file is replaced atomically, and an interrupted run is completed by the next one.

use crate::exit::Exit;
use anyhow::Context;
use flotilla_base::files::replace_with_mode;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};

const MANIFEST: &str = "rendered.json";
const VERSION: u32 = 1;

/// The content of each file, by its path relative to the directory.
pub type Files = BTreeMap<String, Vec<u8>>;

/// What the directory records about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    version: u32,
    /// The topology file, relative to the directory. The playbooks render it again.
    pub source: PathBuf,
    /// The `--once` label of the last renewal of certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub renewal: Option<String>,
    /// The `--once` label of the last replacement of the CA.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replacement: Option<String>,
    files: BTreeSet<String>,
}

/// The files that a run has changed, or would change.
#[derive(Debug, Default)]
pub struct Changes {
    pub written: Vec<String>,
    pub removed: Vec<String>,
}

/// An output directory, locked against other runs.
pub struct Site {
    pub dir: PathBuf,
    pub dry_run: bool,
    /// As it will be written.
    pub manifest: Manifest,
    _lock: Option<File>,
}

impl Site {
    /// Opens the directory, and creates it unless this is a dry run.
    pub fn open(dir: &Path, dry_run: bool) -> anyhow::Result<Site> {
        let shown = dir.display();
        let unusable = |error| Exit::usage(format!("cannot use the directory {shown}: {error}"));
        if !dry_run {
            fs::create_dir_all(dir).map_err(unusable)?;
        }
        let lock = match File::open(dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            opened => Some(opened.map_err(unusable)?),
        };
        if let Some(lock) = &lock {
            lock.lock().map_err(unusable)?;
        }
        let mut site =
            Site { dir: dir.to_owned(), dry_run, manifest: Manifest::default(), _lock: lock };
        if let Some(bytes) = site.read(MANIFEST)? {
            site.manifest = parse(&bytes)
                .map_err(|why| Exit::usage(format!("cannot use {shown}/{MANIFEST}: {why}")))?;
        }
        site.manifest.version = VERSION;
        Ok(site)
    }

    /// Whether an earlier run has written files here.
    pub fn is_rendered(&self) -> bool {
        !self.manifest.files.is_empty()
    }

    /// The content of a file, if it exists.
    pub fn read(&self, name: &str) -> anyhow::Result<Option<Vec<u8>>> {
        let path = self.dir.join(name);
        match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => read.map(Some).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    /// Fails if one of these files exists, but was not written by an earlier run.
    pub fn refuse_foreign<'a>(
        &self,
        mut names: impl Iterator<Item = &'a String>,
    ) -> anyhow::Result<()> {
        let is_foreign =
            |name: &&String| !self.manifest.files.contains(*name) && self.dir.join(name).exists();
        match names.find(is_foreign) {
            None => Ok(()),
            Some(name) => Err(Exit::usage(format!(
                "{} was not written by `flotilla topology render`: move it, or pass another --out",
                self.dir.join(name).display()
            ))),
        }
    }

    /// Makes `files` the rendered content of the directory.
    pub fn apply(mut self, files: &Files) -> anyhow::Result<Changes> {
        let mut changes = Changes::default();
        for (name, bytes) in files {
            if !self.holds(name, bytes)? {
                changes.written.push(name.clone());
            }
        }
        let obsolete = self.manifest.files.iter().filter(|name| !files.contains_key(*name));
        changes.removed = obsolete.cloned().collect();
        self.manifest.files = files.keys().cloned().collect();
        let manifest = json_file(&self.manifest)?;
        let is_manifest_current = self.holds(MANIFEST, &manifest)?;
        if !self.dry_run {
            self.store(files, &changes)?;
            if !is_manifest_current {
                self.write(MANIFEST, &manifest)?;
            }
        }
        changes.written.extend((!is_manifest_current).then(|| MANIFEST.to_owned()));
        Ok(changes)
    }

    fn store(&self, files: &Files, changes: &Changes) -> anyhow::Result<()> {
        // New files are listed before they exist, or an interrupted run would leave foreign ones.
        // The labels stay as they were until the work that they stand for is done.
        let stored = self.read(MANIFEST)?.and_then(|bytes| parse(&bytes).ok());
        let mut interim = stored.unwrap_or_else(|| Manifest {
            version: VERSION,
            source: self.manifest.source.clone(),
            ..Manifest::default()
        });
        if !interim.files.is_superset(&self.manifest.files) {
            interim.files.extend(files.keys().cloned());
            self.write(MANIFEST, &json_file(&interim)?)?;
        }
        // A changed CA bundle is the reason to issue certificates again, so it is written last.
        let (bundles, others): (Vec<_>, Vec<_>) =
            changes.written.iter().partition(|name| name.ends_with("/ca.pem"));
        for name in others.into_iter().chain(bundles) {
            self.write(name, &files[name])?;
        }
        for name in &changes.removed {
            let path = self.dir.join(name);
            match fs::remove_file(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                done => done.with_context(|| format!("cannot remove {}", path.display()))?,
            }
            // This succeeds only for the last file of a host.
            let _ = path.parent().map(fs::remove_dir);
        }
        Ok(())
    }

    /// Whether the file has this content and, if it is private, the right mode.
    fn holds(&self, name: &str, bytes: &[u8]) -> anyhow::Result<bool> {
        if self.read(name)?.is_none_or(|there| there != bytes) {
            return Ok(false);
        }
        Ok(!is_private(name) || fs::metadata(self.dir.join(name))?.permissions().mode() & 0o77 == 0)
    }

    fn write(&self, name: &str, bytes: &[u8]) -> anyhow::Result<()> {
        let path = self.dir.join(name);
        let parent = path.parent().unwrap_or(&self.dir);
        let write = || {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
            replace_with_mode(&path, bytes, if is_private(name) { 0o600 } else { 0o644 })
        };
        write().with_context(|| format!("cannot write {}", path.display()))
    }
}

/// Every file in a subdirectory is, or may hold, a key or a password.
fn is_private(name: &str) -> bool {
    name.contains('/')
}

fn parse(bytes: &[u8]) -> Result<Manifest, String> {
    let manifest: Manifest = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
    if manifest.version != VERSION {
        return Err(format!(
            "it has version {}, and this release reads {VERSION}",
            manifest.version
        ));
    }
    let is_inside =
        |name: &str| Path::new(name).components().all(|it| matches!(it, Component::Normal(_)));
    match manifest.files.iter().find(|name| !is_inside(name)) {
        Some(name) => Err(format!("it lists {name:?}, which is outside the directory")),
        None => Ok(manifest),
    }
}

/// A value as the content of a JSON file.
pub fn json_file(value: &impl Serialize) -> anyhow::Result<Vec<u8>> {
    Ok(format!("{}\n", serde_json::to_string_pretty(value)?).into_bytes())
}

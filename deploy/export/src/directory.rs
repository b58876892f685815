//! An export's directory: what it belongs to, and which process may write it.
//!
//! ```text
//! export.json   the export's id, format, cluster and namespace
//! view.sql      DuckDB views
//! data/         complete data files, which never change
//! .work/        the lock, the copy of the rows or its last `seq`, and the file being written
//! ```
//!
//! A directory is refused if it holds other files or an export of another format, namespace or
//! cluster, or if another exporter is writing to it. A namespace that was dropped and created again
//! is another one, and so is a cluster in which every node has a new data directory. A new
//! directory is readable by its owner only.

use crate::format::Format;
use flotilla_backup::{Error, Result, cluster, from_json_of, to_json};
use flotilla_base::files;
use flotilla_topology::api::{ClusterMap, NamespaceInfo};
use flotilla_topology::database::DEFAULT_NAMESPACE;
use flotilla_topology::ids::{ClusterId, GroupId, NamespaceId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::{DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// The version of the directory's layout and of the records.
pub(crate) const VERSION: u8 = 1;
const EXPORT: &str = "export.json";
const WORK: &str = ".work";
/// What a directory without an export may hold: a first run may have been killed, and it may be a
/// file system of its own.
const HARMLESS: [&str; 3] = [WORK, "export.json.new", "lost+found"];

/// What to export, and where to. An existing export supplies what is `None`.
#[derive(Debug, Clone, Default)]
pub struct Request {
    /// The directory.
    pub dir: PathBuf,
    /// Parquet by default.
    pub format: Option<Format>,
    /// `default` by default.
    pub namespace: Option<String>,
}

/// The contents of `export.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Export {
    /// The version of this format.
    pub format: u8,
    /// A random number, under which groups hold their logs.
    pub id: u64,
    /// The format of the data files.
    pub files: Format,
    /// The cluster's id.
    pub cluster: ClusterId,
    /// Its name.
    pub cluster_name: String,
    /// The random numbers of its nodes' data directories, as last seen. They tell clusters with the
    /// same id and name apart, such as two standalone nodes.
    pub directories: BTreeSet<u64>,
    /// The namespace's id.
    pub namespace: NamespaceId,
    /// Its name.
    pub namespace_name: String,
    /// The groups that may have keys in the records. Releases before 0.5.0 do not list them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub groups: BTreeSet<GroupId>,
}

/// Turns an I/O error into one that names the file.
pub(crate) fn failed(path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| Error::Storage(format!("cannot use {}: {error}", path.display()))
}

fn holds(dir: &Path, what: &str) -> Error {
    Error::Refused(format!("{} holds {what}: choose another directory", dir.display()))
}

impl Export {
    /// The export in a directory, if there is one.
    pub fn find(dir: &Path) -> Result<Option<Export>> {
        let path = dir.join(EXPORT);
        let damaged = |reason| Error::Damaged { file: path.display().to_string(), reason };
        match std::fs::read(&path) {
            Ok(file) => from_json_of(VERSION, &file).map(Some).map_err(damaged),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed(&path)(error)),
        }
    }

    /// The export that a request continues or starts, and whether it exists. Changes nothing.
    pub fn plan(request: &Request, map: &ClusterMap) -> Result<(Export, bool)> {
        let dir = &request.dir;
        if let Some(found) = Export::find(dir)? {
            if request.format.is_some_and(|format| format != found.files) {
                return Err(holds(dir, &format!("an export in the format {}", found.files)));
            }
            if request.namespace.as_ref().is_some_and(|name| *name != found.namespace_name) {
                let name = &found.namespace_name;
                return Err(holds(dir, &format!("an export of the namespace {name:?}")));
            }
            found.namespace_in(map, dir)?;
            return Ok((found, true));
        }
        let text = std::path::absolute(dir).map_err(failed(dir))?;
        path_text(&text)?;
        match std::fs::read_dir(dir) {
            Ok(entries) => {
                for entry in entries {
                    let name = entry.map_err(failed(dir))?.file_name();
                    if HARMLESS.iter().all(|harmless| name != *harmless) {
                        return Err(holds(dir, "files that are not of an export"));
                    }
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failed(dir)(error)),
        }
        let name = request.namespace.clone().unwrap_or_else(|| DEFAULT_NAMESPACE.to_owned());
        let export = Export {
            format: VERSION,
            // Exact in the JSON numbers of any reader.
            id: rand::random::<u64>() >> 11,
            files: request.format.unwrap_or(Format::Parquet),
            cluster: map.cluster,
            cluster_name: map.name.clone(),
            directories: map.directories.values().copied().collect(),
            namespace: cluster::select(map, std::slice::from_ref(&name))?[0].id,
            namespace_name: name,
            groups: BTreeSet::new(),
        };
        Ok((export, false))
    }

    pub(crate) fn check_cluster(&self, map: &ClusterMap, dir: &Path) -> Result<()> {
        let name = &self.cluster_name;
        if (self.cluster, name) != (map.cluster, &map.name) {
            return Err(holds(dir, &format!("an export of the cluster {name:?}")));
        }
        let is_known = self.directories.is_empty() || map.directories.is_empty();
        if !is_known && !map.directories.values().any(|it| self.directories.contains(it)) {
            return Err(holds(
                dir,
                &format!("an export of another cluster or node named {name:?}"),
            ));
        }
        Ok(())
    }

    /// The exported namespace in a map, which must be of the exported cluster.
    pub(crate) fn namespace_in<'m>(
        &self,
        map: &'m ClusterMap,
        dir: &Path,
    ) -> Result<&'m NamespaceInfo> {
        self.check_cluster(map, dir)?;
        let name = &self.namespace_name;
        let found = map.namespace(self.namespace).filter(|it| it.spec.name == *name);
        found.ok_or_else(|| holds(dir, &format!("an export of the dropped namespace {name:?}")))
    }
}

/// A path as `view.sql` can name it. DuckDB takes a backslash for a separator.
fn path_text(path: &Path) -> Result<&str> {
    let text = path.to_str().filter(|text| !text.contains('\\'));
    text.ok_or_else(|| {
        let path = path.display();
        Error::Usage(format!("DuckDB cannot read {path}: choose a UTF-8 path without a backslash"))
    })
}

/// A directory that this process has locked.
#[derive(Debug)]
pub(crate) struct Directory {
    /// Its full path.
    pub(crate) path: String,
    /// The kernel releases the lock when the process exits.
    _lock: File,
}

impl Directory {
    /// Creates the directory if need be, for its owner only, and locks it.
    pub(crate) fn lock(dir: &Path) -> Result<Directory> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir.join(WORK))
            .map_err(failed(dir))?;
        let path = path_text(&dir.canonicalize().map_err(failed(dir))?)?.to_owned();
        let lock = File::create(dir.join(WORK).join("lock")).map_err(failed(dir))?;
        match lock.try_lock() {
            Ok(()) => Ok(Directory { path, _lock: lock }),
            Err(TryLockError::WouldBlock) => {
                Err(Error::Refused(format!("another `flotilla export` is writing to {path}")))
            }
            Err(TryLockError::Error(error)) => Err(failed(dir)(error)),
        }
    }

    pub(crate) fn data(&self) -> PathBuf {
        Path::new(&self.path).join("data")
    }

    pub(crate) fn work(&self) -> PathBuf {
        Path::new(&self.path).join(WORK)
    }

    pub(crate) fn save(&self, export: &Export) -> Result<()> {
        self.replace(EXPORT, &to_json(export))
    }

    pub(crate) fn write_view(&self, format: Format, line_bytes: u64) -> Result<()> {
        let sql = crate::view::sql(&format!("{}/data", self.path), format, line_bytes);
        self.replace("view.sql", sql.as_bytes())
    }

    fn replace(&self, name: &str, bytes: &[u8]) -> Result<()> {
        let path = Path::new(&self.path).join(name);
        files::replace(&path, bytes).map_err(failed(&path))
    }

    /// Deletes the copy of the rows with its state. A crash leaves all of it or none.
    pub(crate) fn drop_rows(&self) -> Result<()> {
        let (work, trash) = (self.work(), self.work().join("trash"));
        let absent = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => Ok(()),
            _ => Err(failed(&work)(error)),
        };
        std::fs::remove_dir_all(&trash).or_else(absent)?;
        std::fs::rename(self.rows(), &trash).or_else(absent)?;
        std::fs::remove_dir_all(&trash).or_else(absent)
    }

    pub(crate) fn rows(&self) -> PathBuf {
        self.work().join("rows")
    }
}

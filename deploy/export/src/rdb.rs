//! Exports a snapshot as one RDB file, which Redis loads.
//!
//! The rows are copied to a scratch store beside the file. The file gets its name only when it is
//! complete and durable, and never replaces another one.
//!
//! It is never compressed, and is readable by its owner only. Collections of any size are written
//! element by element, in bounded memory. A consumer's last active time becomes the time at which
//! it was last seen. Redis has one set of function libraries, so the export fails unless one
//! database has every library that the others have, with the same code.

mod contents;

use crate::directory::failed;
use crate::output::Activity;
use crate::run::{REPORT_INTERVAL, load};
use contents::{Contents, Database, Written};
use flotilla_backup::cluster::{self, Cluster, groups_of};
use flotilla_backup::replay::Replay;
use flotilla_backup::snapshots::{self, Reader};
use flotilla_backup::{Error, Phase, Report, Result, blocking, format_time};
pub use flotilla_eval::StreamEncoding;
use flotilla_topology::api::{ClusterMap, GroupInfo, NamespaceInfo};
use flotilla_topology::database::database_number;
use serde::Serialize;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// What to export, and where to.
#[derive(Debug, Clone)]
pub struct Request {
    /// A new file in an existing directory.
    pub file: PathBuf,
    /// All numbered databases by default. A named namespace becomes database 0.
    pub namespace: Option<String>,
    /// Write hash fields without their expiries, which need RDB version 12.
    pub drop_field_expiry: bool,
    /// Needed only if a stream has a field or value at one of the two sizes where it matters.
    pub stream_encoding: Option<StreamEncoding>,
}

/// A finished file.
#[derive(Debug, Clone, Serialize)]
pub struct Summary {
    /// It has every write that was acknowledged before this time, in RFC 3339.
    pub complete_until: String,
    /// What it holds.
    #[serde(flatten)]
    pub written: Written,
}

impl Request {
    /// The namespaces to export. Checks the request, and changes nothing.
    pub fn plan<'m>(&self, map: &'m ClusterMap) -> Result<Vec<&'m NamespaceInfo>> {
        let file = self.file.display().to_string();
        if self.file.is_dir() || file.ends_with('/') || !self.dir().is_dir() {
            return Err(Error::Usage(format!(
                "cannot create {file}: with --format rdb, --out names a new file in an existing \
                 directory, such as dump.rdb"
            )));
        } else if self.file.symlink_metadata().is_ok() {
            return Err(Error::Refused(format!("{file} exists: choose another name")));
        }
        let mut namespaces = cluster::select(map, self.namespace.as_slice())?;
        namespaces.retain(|it| !self.leaves_out(it));
        if namespaces.is_empty() {
            let name = &map.name;
            return Err(Error::Usage(format!(
                "`{name}` has no numbered database: pass --namespace"
            )));
        }
        Ok(namespaces)
    }

    /// Whether a namespace is left out only because it has no database number.
    pub fn leaves_out(&self, namespace: &NamespaceInfo) -> bool {
        self.namespace.is_none() && database_number(&namespace.spec.name).is_none()
    }

    fn dir(&self) -> &Path {
        self.file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
    }
}

/// Stops the writing thread when the export's future is dropped.
#[derive(Default)]
struct CancelOnDrop(Arc<Activity>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancelled.store(true, Relaxed);
    }
}

/// Writes the file. Dropping the future deletes the temporary files.
pub async fn export(cluster: &Cluster, request: &Request, report: Report<'_>) -> Result<Summary> {
    let map = cluster.map();
    let namespaces = request.plan(&map)?;
    let rows = Replay::new(request.dir())?;
    // Before the snapshots: a source that catches up later does not complete them.
    let stale_ms = snapshots::current_through_ms(cluster, &namespaces).await?;
    let attempt = async |map: &ClusterMap, namespaces: &[&NamespaceInfo]| {
        copy(cluster, (map, namespaces), &rows, report).await
    };
    let databases = cluster.across_splits((map.as_ref(), namespaces.as_slice()), attempt).await?;
    crate::run::check_incarnation(cluster, &map).await?;
    for database in &databases {
        for &(group, _) in &database.groups {
            let rows = rows.clone();
            blocking(move || rows.finish_large_writes(group)).await?;
        }
    }
    // The cluster may have lost the home meanwhile.
    let stale_ms = stale_ms.or(snapshots::current_through_ms(cluster, &namespaces).await?);
    let times_ms = databases.iter().flat_map(|it| &it.groups).map(|(_, time_ms)| *time_ms);
    let complete_until = format_time(times_ms.chain(stale_ms).min().unwrap_or(0));

    let (activity, request) = (CancelOnDrop::default(), request.clone());
    let Request { drop_field_expiry, stream_encoding, .. } = request;
    let contents = Contents {
        rows,
        databases,
        drop_field_expiry,
        stream_encoding,
        activity: activity.0.clone(),
    };
    let mut writing = std::pin::pin!(blocking(move || publish(&request, &contents)));
    loop {
        match tokio::time::timeout(REPORT_INTERVAL, &mut writing).await {
            Ok(written) => return Ok(Summary { complete_until, written: written? }),
            Err(_) => report(Phase::Exporting, activity.0.records.load(Relaxed), None),
        }
    }
}

/// Copies a snapshot of each group to `rows`.
async fn copy(
    cluster: &Cluster,
    (map, namespaces): (&ClusterMap, &[&NamespaceInfo]),
    rows: &Replay,
    report: Report<'_>,
) -> Result<Vec<Database>> {
    let groups: Vec<_> = namespaces
        .iter()
        .flat_map(|it| groups_of(map, it).into_iter().map(move |group| (*it, group)))
        .collect();
    let load = async |group: &GroupInfo, reader: Reader<'_>| load(rows, group, reader).await;
    let cursors = snapshots::copy_all(cluster, (rand::random(), &groups), report, load).await?;
    let with_time = |group: &GroupInfo| (group.id, cursors[&group.id].clock_ms);
    let databases = namespaces.iter().map(|namespace| Database {
        number: database_number(&namespace.spec.name).unwrap_or(0),
        groups: groups_of(map, namespace).into_iter().map(with_time).collect(),
    });
    Ok(databases.collect())
}

/// Writes a temporary file that only its owner can read, and renames it. Blocks on the disk.
fn publish(request: &Request, contents: &Contents) -> Result<Written> {
    let (dir, path) = (request.dir(), &request.file);
    let partial = tempfile::Builder::new().prefix("flotilla-export-").tempfile_in(dir);
    let partial = partial.map_err(failed(dir))?;
    let written = contents
        .write(partial.as_file())
        .map_err(|error| Error::Storage(format!("{} was not written: {error}", path.display())))?;
    partial.as_file().sync_all().map_err(failed(path))?;
    partial.persist_noclobber(path).map_err(|refused| failed(path)(refused.error))?;
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(failed(dir))?;
    Ok(written)
}

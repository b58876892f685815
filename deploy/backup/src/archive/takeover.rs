//! Makes a process the writer of an archive, if the archive is of its cluster.

use super::catalog::{CATALOG, Catalog};
use super::segment::Segment;
use crate::cluster::{Cluster, Directories};
use crate::error::{Error, Result};
use crate::manifest::Manifest;
use crate::store::Store;
use crate::{file, log};

/// The catalog that an archiver of this cluster would continue or start. Writes nothing.
pub async fn plan(store: &Store, cluster: &Cluster) -> Result<Catalog> {
    let (location, map) = (store.location(), cluster.map());
    let standalone = cluster.standalone_directory();
    if Manifest::find(store).await?.is_some() {
        return Err(Error::Refused(format!("{location} holds a backup: choose another location")));
    }
    let Some(catalog) = Catalog::find(store).await? else {
        return Ok(Catalog { standalone, ..Catalog::new(rand::random(), &map) });
    };
    let name = &catalog.cluster_name;
    let owner = if (catalog.cluster, name) != (map.cluster, &map.name) {
        format!("cluster {name:?}")
    } else if catalog.standalone != standalone {
        "another node".to_owned()
    } else if standalone.is_some()
        || catalog.bases.is_empty()
        || catalog.directories.continue_in(&map) == Some(true)
        // Release 0.2.0 recorded no directories, and all nodes may have been replaced in turn.
        || log::is_held(cluster, catalog.id).await?
    {
        return Ok(catalog);
    } else {
        format!("an earlier cluster named {name:?}, with another history")
    };
    Err(Error::Refused(format!(
        "{location} is the archive of {owner}: keep it for `flotilla restore`, and archive to \
         another location"
    )))
}

/// Reads or creates the catalog, and makes this process its writer.
pub(super) async fn take_over(store: &Store, cluster: &Cluster) -> Result<Catalog> {
    let mut catalog = plan(store, cluster).await?;
    (catalog.writer, catalog.directories) = (rand::random(), Directories::of(&cluster.map()));
    adopt_segments(store, &mut catalog).await?;
    store.write(CATALOG, file::to_json(&catalog)).await?;
    Ok(catalog)
}

/// Lists the segments that were stored by a round that then failed.
pub(super) async fn adopt_segments(store: &Store, catalog: &mut Catalog) -> Result<()> {
    while let Some(segment) = Segment::find(store, catalog.id, catalog.last_segment + 1).await? {
        catalog.advance(&segment.parts);
        catalog.last_segment = segment.number;
    }
    Ok(())
}

//! Serves the requests for the keys in which two copies of a group can differ.

use super::{NodeService, Pending, bad_payload, read_blocking};
use bytes::Bytes;
use flotilla_group::replica::export;
use flotilla_group::sync::full::changes::{
    ChangesAnswer, ChangesRequest, Entries, Query, read_page, read_writes,
};
use flotilla_net::transport::RpcRefused;
use flotilla_raft::log::{GroupLog, Log};
use std::io;
use std::ops::Range;
use tokio::runtime::Handle;

impl NodeService {
    pub(super) fn changes(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let (snapshots, routes) = (self.snapshots.clone(), self.routes.clone());
        Ok(match ChangesRequest::decode(payload).map_err(|e| bad_payload(&e))? {
            ChangesRequest::Basis { cut: Some(cut), .. } => {
                read_blocking(None, move || snapshots.basis(cut).map(ChangesAnswer::Basis))
            }
            ChangesRequest::Basis { group, cut: None } => {
                let group = self.group(group)?;
                read_blocking(Some(group.clone()), move || {
                    export::basis(&group).map(ChangesAnswer::Basis)
                })
            }
            ChangesRequest::Page { query, cut } => {
                let group = self.group(query.group)?;
                read_blocking(cut.is_none().then_some(group), move || {
                    cut.map(|cut| snapshots.basis(cut)).transpose()?;
                    let log = routes.backups.log_of(query.group);
                    Ok(ChangesAnswer::Page(read_log(log, &query, read_page)))
                })
            }
            ChangesRequest::Writes { query, cut } => read_blocking(None, move || {
                snapshots.basis(cut)?;
                let log = routes.backups.log_of(query.group);
                let (page, stamps) = read_log(log, &query, read_writes).unzip();
                Ok(ChangesAnswer::Writes { page, stamps: stamps.unwrap_or_default() })
            }),
            ChangesRequest::Digests { cut, ranges } => {
                read_blocking(None, move || snapshots.digests(cut, &ranges))
            }
        })
    }
}

/// Blocks on the disk.
fn read_log<T>(
    log: io::Result<GroupLog>,
    query: &Query,
    list: fn(&Entries<'_>, &Query) -> io::Result<Option<T>>,
) -> Option<T> {
    let listed = log.and_then(|log| {
        let read = |range: Range<u64>, bytes_max| {
            Handle::current().block_on(log.read(range.start, range.end, bytes_max))
        };
        list(&Entries { first: log.state().first, read: &read }, query)
    });
    listed.unwrap_or_else(|error| {
        tracing::warn!(group = %query.group, %error, "cannot read the log for a full sync");
        None
    })
}

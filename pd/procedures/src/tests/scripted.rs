//! PDs whose answers a test gives.

use super::{EAST, NAMES, NORTH};
use crate::clusters::{Clusters, Listed, OwnPd, Relay, Snapshot};
use crate::rejoin::Rejoin;
use crate::report::Report;
use bytes::Bytes;
use flotilla_net::tls::Tls;
use flotilla_topology::api::{ClusterMap, CopyStep, PdRequest, PdResponse, Response, Status};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::policy::FormatLevel;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::{Duration, Instant};

type Answer = Result<Response, String>;

struct Scripted<F>(F);

impl<F> Relay for Scripted<F> {
    fn relay(
        &self,
        _: (ClusterId, &str),
        _: u16,
        _: Bytes,
    ) -> BoxFuture<'_, anyhow::Result<Bytes>> {
        unreachable!("no write was cut off")
    }
}

impl<F: Fn(ClusterId, PdRequest) -> Answer> OwnPd for Scripted<F> {
    fn tls(&self) -> &Tls {
        unreachable!("no node is notified below format level 4")
    }

    fn map(&self) -> Option<Arc<ClusterMap>> {
        None
    }

    fn change_copy(&self, _: String, _: CopyStep) -> BoxFuture<'_, Result<(), String>> {
        unreachable!("the copies are alike")
    }

    fn request(&self, id: ClusterId, request: PdRequest) -> BoxFuture<'_, Answer> {
        Box::pin(std::future::ready(self.0(id, request)))
    }
}

pub(super) fn clusters(answer: impl Fn(ClusterId, PdRequest) -> Answer + 'static) -> Clusters {
    let listed =
        NAMES.map(|(id, name)| Listed { id, name: name.into(), pds: vec![], client: None });
    Clusters { listed: listed.into(), pd: Some(Box::new(Scripted(answer))) }
}

pub(super) fn done() -> Answer {
    Ok(Response::from(PdResponse::LinkPlan { lines: Vec::new(), done: true }))
}

/// The status of east or west, which have no other peer.
pub(super) fn one_of_two(id: ClusterId) -> Status {
    let mut status = Snapshot::healthy().at(id).clone();
    status.map.level = FormatLevel::THREE;
    status.map.peers.retain(|peer| peer.id != NORTH);
    status.links.retain(|link| link.peer != NORTH);
    status
}

pub(super) async fn rejoin_east(
    clusters: Clusters,
    force: bool,
    seconds: u64,
) -> Result<(), String> {
    let rejoin = Rejoin {
        clusters: &clusters,
        cluster: EAST,
        out: None,
        out_bytes_max: None,
        force,
        deadline: Instant::now() + Duration::from_secs(seconds),
    };
    rejoin.run_unless_cut_off(&mut Report::default()).await.map_err(|error| format!("{error:#}"))
}

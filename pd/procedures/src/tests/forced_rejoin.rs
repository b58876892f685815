//! `link rejoin --force` against PDs that report live links throughout.

use super::{EAST, NORTH};
use crate::clusters::{Clusters, OwnPd, Relay, Snapshot};
use crate::rejoin::Rejoin;
use crate::report::Report;
use bytes::Bytes;
use flotilla_net::tls::Tls;
use flotilla_topology::api::{ClusterMap, LinkOp, PdRequest, PdResponse, Response};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::policy::FormatLevel;
use futures::future::BoxFuture;
use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The PDs of east and west, which refuse this many requests for a full sync.
struct Refusing(Cell<u32>);

impl Relay for Refusing {
    fn relay(
        &self,
        _: (ClusterId, &str),
        _: u16,
        _: Bytes,
    ) -> BoxFuture<'_, anyhow::Result<Bytes>> {
        unreachable!("no write was cut off")
    }
}

impl OwnPd for Refusing {
    fn tls(&self) -> &Tls {
        unreachable!("no node is notified below format level 4")
    }

    fn map(&self) -> Option<Arc<ClusterMap>> {
        None
    }

    fn change_copy(
        &self,
        _: String,
        _: flotilla_topology::api::CopyStep,
    ) -> BoxFuture<'_, Result<(), String>> {
        unreachable!("the copies are alike")
    }

    fn request(
        &self,
        id: ClusterId,
        request: PdRequest,
    ) -> BoxFuture<'_, Result<Response, String>> {
        let answer = match request {
            PdRequest::Status => {
                let mut status = Snapshot::healthy().at(id).clone();
                status.map.level = FormatLevel::THREE;
                status.map.peers.retain(|peer| peer.id != NORTH);
                status.links.retain(|link| link.peer != NORTH);
                Ok(Response::from(status))
            }
            PdRequest::Link { op: LinkOp::Merge, .. } if self.0.get() > 0 => {
                self.0.set(self.0.get() - 1);
                Err("PD is overloaded".to_owned())
            }
            _ => Ok(Response::from(PdResponse::LinkPlan { lines: Vec::new(), done: true })),
        };
        Box::pin(std::future::ready(answer))
    }
}

async fn force(refusals: u32, seconds: u64) -> Result<(), String> {
    let clusters =
        Clusters { listed: Vec::new(), pd: Some(Box::new(Refusing(Cell::new(refusals)))) };
    let rejoin = Rejoin {
        clusters: &clusters,
        cluster: EAST,
        out: None,
        out_bytes_max: None,
        force: true,
        deadline: Instant::now() + Duration::from_secs(seconds),
    };
    rejoin.run_unless_cut_off(&mut Report::default()).await.map_err(|error| error.to_string())
}

#[tokio::test]
async fn a_forced_rejoin_succeeds_only_after_requesting_all_rows() {
    let (refused, retried, late) = tokio::join!(force(u32::MAX, 3), force(1, 30), force(0, 0));
    let why = refused.unwrap_err();
    assert!(why.contains("PD is overloaded") && !why.contains("without --force"), "{why}");
    assert_eq!(retried, Ok(()));
    assert!(late.unwrap_err().contains("without --force"));
}

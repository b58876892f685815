//! Rejoins that another rejoin blocks.

use super::scripted::{clusters, done, one_of_two, rejoin_east};
use super::{EAST, NORTH, WEST};
use crate::clusters::Snapshot;
use crate::failback::Failback;
use crate::report::Report;
use flotilla_topology::api::{
    LinkOp, LinkReason, LinkState, LinkStatus, PdRequest, Response, Standing,
};
use flotilla_topology::ids::{ClusterId, Incarnation};
use flotilla_topology::refusal;
use std::cell::Cell;
use std::time::Instant;

fn withhold_state(link: &mut LinkStatus, source: ClusterId) {
    (link.state, link.detail) = (LinkState::NeedsMerge, refusal::rejoining([source]));
}

#[tokio::test]
async fn a_failback_that_would_lift_a_fence_is_refused_while_a_home_waits_for_the_lost_state() {
    for dry_run in [false, true] {
        let mut all = Snapshot::healthy();
        all.add_mail(NORTH);
        all.at(EAST).map.peers[0].standing = Standing::Fenced;
        all.at(WEST).map.peers[0].standing = Standing::Fenced;
        let link = &mut all.at(WEST).links[1];
        (link.state, link.reason) = (LinkState::Refused, Some(LinkReason::SenderRolledBack));
        withhold_state(&mut all.at(NORTH).links[0], WEST);
        let pds = clusters(move |id, request| match request {
            PdRequest::Status => Ok(Response::from(all.statuses[&id].clone())),
            _ => done(),
        });
        let failback = Failback { to: Some(WEST), namespaces: &[], out: None, switch_back: None };
        let mut report = Report::new(|_: &str| (), dry_run);
        let why = failback.run(&pds, Instant::now(), &mut report).await.unwrap_err().to_string();
        assert!(!report.changed, "the fence of east stays");
        assert!(why.contains("run `flotilla link fence west --cluster north`"), "{why}");
    }
}

/// East's rejoin overlaps that of west, which is in this incarnation once its fence of east has ended.
async fn rejoin_after_a_fence(incarnation: u32) -> String {
    let is_lifted = Cell::new(false);
    let pds = clusters(move |id, request| match request {
        PdRequest::Status => {
            let mut status = one_of_two(id);
            if is_lifted.get() {
                withhold_state(&mut status.links[0], if id == EAST { WEST } else { EAST });
            }
            if id == WEST {
                (status.map.peers[0].standing, status.map.incarnation) = match is_lifted.get() {
                    true => (Standing::Returning, Incarnation(incarnation)),
                    false => (Standing::Fenced, Incarnation(2)),
                };
            }
            Ok(Response::from(status))
        }
        PdRequest::Link { op: LinkOp::Fence, .. } => Err("asked for a fence".to_owned()),
        PdRequest::Link { op: LinkOp::Return, .. } => {
            is_lifted.set(true);
            done()
        }
        _ => done(),
    });
    rejoin_east(pds, false, 30).await.unwrap_err()
}

#[tokio::test]
async fn a_fence_is_put_back_only_if_the_peer_has_not_begun_another_rejoin_since() {
    let (same, later) = tokio::join!(rejoin_after_a_fence(2), rejoin_after_a_fence(3));
    assert_eq!(same, "cluster `west`: asked for a fence");
    assert!(later.contains("wait for each other"), "{later}");
}

//! `link rejoin --force` against PDs that report live links throughout.

use super::scripted::{clusters, done, one_of_two, rejoin_east};
use flotilla_topology::api::{LinkOp, PdRequest, Response};
use std::cell::Cell;

/// The PDs refuse this many requests for a full sync.
async fn force(refusals: u32, seconds: u64) -> Result<(), String> {
    let left = Cell::new(refusals);
    let pds = clusters(move |id, request| match request {
        PdRequest::Status => Ok(Response::from(one_of_two(id))),
        PdRequest::Link { op: LinkOp::Merge, .. } if left.get() > 0 => {
            left.set(left.get() - 1);
            Err("PD is overloaded".to_owned())
        }
        _ => done(),
    });
    rejoin_east(pds, true, seconds).await
}

#[tokio::test]
async fn a_forced_rejoin_succeeds_only_after_requesting_all_rows() {
    let (refused, retried, late) = tokio::join!(force(u32::MAX, 3), force(1, 30), force(0, 0));
    let why = refused.unwrap_err();
    assert!(why.contains("PD is overloaded") && !why.contains("without --force"), "{why}");
    assert_eq!(retried, Ok(()));
    assert!(late.unwrap_err().contains("without --force"));
}

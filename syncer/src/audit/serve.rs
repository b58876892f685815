//! The responding side of an audit: requests digest samples from the leaders of the groups that own
//! the slots, and returns them.

use super::Audits;
use crate::inbound::owners;
use crate::link::accept::OpenedAudit;
use crate::local::leaders::{Leaders, MapWatch};
use crate::local::{Failure, RETRY_FIRST, RETRY_LAST, splits};
use crate::wire::Message;
use crate::wire::audit::{AuditMessage, Part};
use flotilla_base::backoff::Backoff;
use flotilla_group::inspect::digest::look::Cells;
use flotilla_group::inspect::digest::{DigestCall, DigestSample, SampleRequest};
use flotilla_net::transport::{Class, kinds};
use flotilla_topology::ids::GroupId;
use flotilla_topology::slot::SlotRange;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The deadline of one request to a leader, which reads all rows of the slots.
const SAMPLE_DEADLINE: Duration = Duration::from_secs(20);
/// A sample fails if the group has no leader for this long.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Answers until the stream ends.
pub async fn run(opened: OpenedAudit, audits: Audits, leaders: Leaders, map: MapWatch) {
    let OpenedAudit { from, namespace, mut wire } = opened;
    tracing::debug!(%from, namespace, "serving an audit for a peer");
    while let Ok(message) = wire.next().await {
        let Message::Audit(AuditMessage::AskSample { number, at_ms, cells }) = message else {
            let reason = "unexpected request on an audit stream".to_owned();
            return wire.close_with(Message::Refused { reason });
        };
        let parts = match owners(&map, &namespace, cells.slots) {
            Ok(found) => parts((&audits, &leaders), found, at_ms, cells).await,
            Err(reason) => Err(reason),
        };
        wire.send(Message::Audit(match parts {
            Ok(parts) => AuditMessage::Sample { number, parts },
            Err(reason) => AuditMessage::NotNow { number, reason },
        }));
    }
}

/// Samples the groups one at a time, since audits are background work.
async fn parts(
    (audits, leaders): (&Audits, &Leaders),
    groups: Vec<(GroupId, SlotRange)>,
    at_ms: u64,
    cells: Cells,
) -> Result<Vec<Part>, String> {
    let mut parts = Vec::with_capacity(groups.len());
    for (group, slots) in groups {
        let _permit = super::permit(&audits.served, leaders, group).await;
        let sample = sample(leaders, SampleRequest { group, at_ms, cells }).await?;
        parts.push(Part { slots, sample });
    }
    Ok(parts)
}

/// Requests a digest sample from a group's leader. The error is a one-line reason.
pub async fn sample(leaders: &Leaders, request: SampleRequest) -> Result<DigestSample, String> {
    let (group, payload) = (request.group, DigestCall::Look(request).encode());
    let (began, mut backoff) = (Instant::now(), Backoff::new(RETRY_FIRST, RETRY_LAST));
    loop {
        let payload = payload.clone();
        let asked = leaders.ask::<DigestSample>(
            group,
            Class::Bulk,
            kinds::DIGEST,
            payload,
            SAMPLE_DEADLINE,
        );
        let answer = asked.await;
        // A sample must be current, and the children may have taken over from a frozen group.
        if leaders.map().is_some_and(|map| splits::may_be_frozen(&map, group)) {
            return Err(format!("group {group} is being split"));
        }
        match answer {
            Ok(sample) => return Ok(sample),
            Err(Failure::Refused(reason)) => return Err(reason),
            Err(Failure::Again) if began.elapsed() > LEADER_TIMEOUT => {
                return Err(format!("no leader of group {group} answers"));
            }
            Err(Failure::Again) => sleep(backoff.next_pause()).await,
        }
    }
}

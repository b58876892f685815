//! Asks a group's leader for its position, to know whether the learner keeps up, and whether the
//! nodes were restored from a copy while this syncer kept running.

use crate::divergence;
use crate::learner::following::{Following, POLL_INTERVAL};
use crate::local::leaders::Leaders;
use flotilla_base::ticks::next_tick;
use flotilla_topology::ids::GroupId;
use std::time::Instant;

/// Polls until the learner cannot go on; returns the reason.
pub(super) async fn run(leaders: &Leaders, group: GroupId, following: &Following) -> String {
    let mut seen = None;
    loop {
        let asked_at = Instant::now();
        if let Ok(history) = divergence::local(leaders, group, None).await {
            following.leader_was_at(history.as_ref().map(|now| now.applied.index), asked_at);
            if let Some(history) = history {
                if seen.is_some_and(|seen| !history.has_issued(seen)) {
                    return "the group has lost entries that the learner has".into();
                }
                seen = Some(history.latest);
            }
        }
        next_tick(POLL_INTERVAL).await;
    }
}

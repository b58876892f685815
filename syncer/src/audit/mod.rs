//! The audit, a continuous anti-entropy check: each group is repeatedly compared, stripe by stripe
//! and under any write load, with the groups that own its slots in every live peer.
//!
//! # When a difference is real
//!
//! Two clusters A and B are sampled at a group time `at` (see the group's `inspect::digest`).
//! A cell is a slot, or a bucket of a slot's keys. A sample gives, for each cell, what is visible
//! at `at` and a digest of *all* its rows, and for the group, its clock and its version vector. A
//! cell is **different** when three samples, each started after the previous one ended, meet these
//! conditions:
//!
//! 1. The visible contents differ in all three, and neither side's rows change between samples.
//! 2. The second sample, or a later one before the last, *covers* the first: with `c` the greater
//!    of the two clocks at the first sample, its time is after `c`, and each side's version vector
//!    has reached `c` for every other cluster that they track.
//!
//! Proof that in-flight writes cannot look like that. No timestamp in A or B at the first sample is
//! above `c`, and every timestamp that either issues after the covering sample is. So at the
//! covering sample both sides have every effect with a timestamp up to `c`, from every cluster,
//! including third ones; call these effects E. Then, in the CRDT join order, A at the first
//! sample <= E <= A at the covering sample, and likewise for B. Suppose that a state v is visible
//! in A but not in B. It is in E, so B has joined it by the covering sample, and some h in B hides
//! or replaces it. If a row of B still holds h, then the same rows held it at the first sample, so
//! h is in E and A has joined it too: v is not visible in A, a contradiction. If h was
//! garbage-collected at B, it was causally stable: every live cluster had reported having it. So A
//! has h before its last sample, which started later, and v is not visible there: the same
//! contradiction. An expiry is such an h. It hides v on both sides at the same `at`, and a side
//! that had collected it by the covering sample had heard from all clusters that their clocks are
//! past it, so the last `at` is past it too.
//!
//! Unchanged *visible* contents would not be enough: a key that arrives and is deleted between two
//! samples leaves the cell as it was, while its delete is still in flight in the other direction.
//! That is why all rows are compared, including hidden ones. Two samples would not be enough
//! either: one side may be read before it has a delete that the other side, read later, has already
//! collected.
//!
//! A cell that is equal in any one sample counts as equal for the pass, because the digests include
//! timestamps. A leader change between samples does not matter: rows, clock and vector are applied
//! state, and each sample is taken after a read barrier. During a partition, excessive clock skew,
//! a full sync or a fence, either the vectors do not reach `c` or a side reports that it may lack
//! writes, and there is no verdict.
//!
//! A cell that keeps being written between samples is split into buckets of keys (`pass::LEVELS`),
//! which are compared by the same rule, so that a hot key cannot mask another key. A smallest
//! bucket that is still being written is *undecided*, never different.
//!
//! A syncer asks each node for one sample at a time, and for one more on behalf of peers. A pass
//! continues from a checkpoint after a restart, and reports `equal` only once it has covered every
//! slot.
//!
//! * `rule`: the rule for one cell; pure.
//! * `pass`: one pass over a set of slots: the next request, and the findings; pure.
//! * `progress`: what a whole pass has left, and its checkpoints; pure.
//! * `results`: status and metrics.
//! * `run`: the comparing side.
//! * `serve`: the responding side.
//!
//! The messages are defined in `wire::audit`.

pub mod rule;

mod stripe;

pub mod pass;

mod progress;

pub mod results;

pub mod run;

pub mod serve;

use crate::local::leaders::Leaders;
use flotilla_base::node_limit::NodeLimit;
use flotilla_client::leader::likely_leader;
use flotilla_topology::ids::GroupId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// The samples that a process has in flight at one node: so many of its own, and so many for peers.
const SAMPLES_PER_NODE: usize = 1;

/// What all audits of a process share.
#[derive(Clone)]
pub struct Audits {
    /// The interval between the starts of two passes over a group. Zero disables audits.
    pub every: Duration,
    asked: Arc<NodeLimit>,
    served: Arc<NodeLimit>,
}

impl Audits {
    pub fn new(every: Duration) -> Audits {
        let limit = || Arc::new(NodeLimit::new(SAMPLES_PER_NODE));
        Audits { every, asked: limit(), served: limit() }
    }
}

/// Waits until the node that leads a group may be asked for a sample.
async fn permit(limit: &NodeLimit, leaders: &Leaders, group: GroupId) -> OwnedSemaphorePermit {
    let map = leaders.map();
    let node = map.as_ref().and_then(|map| map.group(group)).map_or("", likely_leader);
    limit.acquire(node, 1).await
}

#[cfg(test)]
mod tests;

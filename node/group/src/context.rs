//! The facts about a group that do not change while it runs.

use flotilla_eval::EvalContext;
use flotilla_model::Synced;
use flotilla_topology::ids::{GroupId, Origin};
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::{Hlc, Stamp};

/// The identity and fixed settings of a group.
pub struct GroupContext {
    /// The group's id.
    pub group: GroupId,
    /// The slots that the group owns.
    pub slots: SlotRange,
    /// Whether the group was created synced. Otherwise its log decides whether it is synced now:
    /// see [`GroupContext::synced`].
    pub born_synced: bool,
    /// This cluster and its current incarnation.
    pub origin: Origin,
    /// Remote writes are held back while their timestamps lead the local clock by more than this.
    pub max_skew_ms: u64,
}

impl GroupContext {
    /// A timestamp of this cluster.
    pub fn stamp(&self, hlc: Hlc) -> Stamp {
        Stamp { hlc, cluster: self.origin.cluster }
    }

    /// This cluster's first timestamp in a millisecond.
    pub fn stamp_at_ms(&self, ms: u64) -> Stamp {
        self.stamp(Hlc::from_ms(ms))
    }
}

/// The context in which a command is evaluated. For a write, the caller must also set the GC
/// horizon (`Proposer::forgotten_ms`). A write's timestamp is unique, so it also seeds its random
/// choices.
pub(crate) fn eval_context(
    context: &GroupContext,
    synced: Synced,
    stamp: Stamp,
    now_ms: u64,
    applied_clock_ms: u64,
) -> EvalContext {
    let GroupContext { origin, slots, .. } = *context;
    let (chance, forgotten_ms) = (stamp.hlc.0, 0);
    EvalContext { origin, slots, synced, stamp, now_ms, applied_clock_ms, forgotten_ms, chance }
}

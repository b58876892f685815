//! The facts about a group that do not change while it runs.

use flotilla_eval::EvalContext;
use flotilla_model::Synced;
use flotilla_topology::ids::{GroupId, Origin};
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::{Hlc, Stamp};

/// What everything inside a group needs to know of it.
pub struct GroupContext {
    /// Its number.
    pub group: GroupId,
    /// The slots that it carries.
    pub slots: SlotRange,
    /// Whether it is kept in step with other clusters since its birth. Any other group's log says
    /// whether it is now: see [`GroupContext::synced`].
    pub born_synced: bool,
    /// This cluster in its present life.
    pub origin: Origin,
    /// Stamps of other clusters that run further ahead of this clock are parked.
    pub max_skew_ms: u64,
}

impl GroupContext {
    /// A stamp of this cluster.
    pub fn stamp(&self, hlc: Hlc) -> Stamp {
        Stamp { hlc, cluster: self.origin.cluster }
    }

    /// This cluster's first stamp of a millisecond.
    pub fn stamp_at_ms(&self, ms: u64) -> Stamp {
        self.stamp(Hlc::from_ms(ms))
    }
}

/// What a command may know of the group and of time. One that writes must also be told what the
/// group has forgotten (`Run::forgotten_ms`). What a write leaves to chance its stamp decides: no two
/// have the same.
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

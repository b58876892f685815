//! What the learner passes to the shippers: committed log positions and the effects between them.

use flotilla_group::messages::sync::{RemoteEffect, Vector};
use flotilla_model::entry::SequenceGuard;
use flotilla_topology::ids::LogId;
use flotilla_topology::stamp::Stamp;
use std::sync::Arc;

/// A position between two entries of a group's log, with all the state that is needed to resume
/// there without the earlier entries.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Position {
    /// The last entry before it.
    pub id: LogId,
    /// The sequence guard at this position.
    pub fence: SequenceGuard,
    /// The watermark: the highest timestamp of the group's own entries up to here.
    pub closed: Stamp,
    /// The group's version vector here: its watermark of every other cluster.
    pub vector: Arc<Vector>,
}

/// A range of the committed log: one entry, or several that ship nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Learned {
    /// The last entry before the range.
    pub prev: LogId,
    /// The position after the range.
    pub at: Position,
    /// The effects to ship, in order; empty for entries of other clusters, no-ops and ticks.
    pub effects: Vec<RemoteEffect>,
    /// Bytes of the effects.
    pub bytes: usize,
    /// When the entry was evaluated, by its timestamp; 0 if it originated in another cluster.
    pub evaluated_ms: u64,
    /// Whether peers wait for this range, because it has effects, a tick or a step of a split.
    /// Other ranges are sent with the next urgent one: shipping them alone would make two clusters
    /// answer each other forever.
    pub urgent: bool,
}

impl Learned {
    /// Joins this range and the next, if neither has effects.
    pub fn merged(&self, next: &Learned) -> Option<Learned> {
        assert_eq!(self.at.id, next.prev, "the learner must not skip or repeat an entry");
        let silent = self.effects.is_empty() && next.effects.is_empty();
        silent.then(|| Learned {
            prev: self.prev,
            evaluated_ms: if self.evaluated_ms == 0 {
                next.evaluated_ms
            } else {
                self.evaluated_ms
            },
            urgent: self.urgent || next.urgent,
            ..next.clone()
        })
    }
}

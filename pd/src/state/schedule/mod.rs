//! Schedulers: decisions that PD makes by itself on each tick, as pure functions of its state.

pub(super) mod assignments;
pub(super) mod auto_fence;
pub(super) mod reachable_leaders;
pub(super) mod rebuild;
pub(super) mod reconcile;
pub(super) mod replace;
pub(super) mod stuck;

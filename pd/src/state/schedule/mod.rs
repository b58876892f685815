//! Schedulers: decisions that PD makes by itself on each tick, as pure functions of its state.

pub(super) mod assignments;
pub(super) mod auto_fence;
mod children;
mod leaders;
mod loads;
pub(super) mod moves;
pub(super) mod operations;
mod planning;
pub(super) mod reachable_leaders;
pub(super) mod rebuild;
pub(super) mod reconcile;
pub(super) mod replace;
mod requests;
mod space;
pub(super) mod stuck;
mod wiped;

pub(super) use planning::Shortage;
pub(super) use rebuild::one_line;
pub(super) use space::Space;

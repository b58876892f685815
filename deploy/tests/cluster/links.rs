//! Linked clusters: shipping, merging, fencing and rejoining.

pub mod additions;
pub mod audit;
pub mod clock_jump;
pub mod conflicts;
mod definitions;
mod fenced_rejoin;
mod full_state;
mod link_ops;
mod lost_history;
mod nat;
mod recipes;
mod regions;
mod rejoin;
mod resets;
mod switched_on;
mod syncer_memory;
mod syncer_takeover;
mod two_datacenters;

//! The procedures that move homes and bring regions back. The command line runs them for an
//! operator, and PD runs a [`rejoin`] by itself when [`standby`] allows that.
//!
//! A procedure keeps no state. It reads the status of the [`clusters`] and takes the steps that
//! follow from it, so it can be interrupted and run again. Its checks only prevent a long pause or
//! a needless loss: the groups ensure that two homes are never open at once (`sync::home` in the
//! group crate).
//!
//! This crate is internal to Flotilla: its API may change in any release.

pub mod clusters;
pub mod course;
pub mod failback;
pub mod failover;
pub mod fence;
mod opening;
pub mod policy;
pub mod questions;
pub mod rejoin;
pub mod report;
mod room;
pub mod standby;
pub mod switchover;
#[cfg(test)]
mod tests;
pub mod unused_copy;
mod voter;

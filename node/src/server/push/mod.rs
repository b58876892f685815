//! Output that answers no command: pub/sub messages, invalidations and MONITOR lines.
//!
//! ```text
//! groups' feeds -> follower (router) -> Space -> Mailbox -> connection, between two replies
//! ```
//!
//! A [`Space`] holds this node's subscriptions and tracked keys for the namespaces that share their
//! channels. A connection writes its mailbox only between replies, and only after the replies to
//! all commands that it has executed, so an invalidation never overtakes the value that it
//! invalidates.

mod access;
mod client;
mod directory;
mod mailbox;
mod monitor;
mod space;
#[cfg(test)]
mod tests;
mod tracking;
mod tracking_options;

pub(super) use client::{Pushes, confirmation};
pub(super) use mailbox::Mailbox;
pub(super) use monitor::Monitors;
pub use space::{Demand, Hub, Progress, Space, space_of};
pub(super) use tracking_options::TrackingOptions;

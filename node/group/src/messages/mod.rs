//! Requests to a group and its answers, with their wire encodings.

pub mod backup;
pub mod claim;
mod events;
pub mod exec;
pub mod feed;
pub mod forward_frame;
pub mod forwarding;
pub mod lock_poll;
pub mod marks;
pub mod recorded;
pub mod relay;
pub mod script;
pub mod split;
pub mod sync;
pub mod ticket;
pub mod token;
pub mod transaction;

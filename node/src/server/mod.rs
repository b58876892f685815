//! The client-facing server: connections, the plain and cluster ports, and connection-local
//! commands.
//!
//! ```text
//! socket -> RequestReader -> batch -> local commands here; data commands -> Backend -> replies
//! ```
//!
//! * A connection executes one batch at a time: the requests received so far, up to `COMMANDS_MAX`
//!   commands and `BATCH_BYTES_MAX` bytes. It reads no more until the batch is executed, so a
//!   client that sends too fast gets TCP backpressure.
//! * Replies that only wait for a peer cluster are `held`, and the next batch starts meanwhile.
//! * A blocking command (`blocked`) runs alone: earlier replies are flushed, up to
//!   `BATCH_BYTES_MAX` bytes of further input are buffered, and a disconnect cancels the wait.
//! * After MULTI, commands are only queued (`TRANSACTION_BYTES_MAX`); EXEC submits them as a
//!   unit.
//! * Replies are sent in request order, with one write per batch unless they are large.
//! * Input from a client that is not reading its replies is buffered up to a limit, because many
//!   clients read nothing until they have sent a whole pipeline (`socket`).
//! * Every resource that clients can grow has a named limit (`ServerConfig`). Replies are charged
//!   to the clients' memory as they are built (`batch_limits`).
//!
//! Data command semantics, group locations and redirections belong to the `Backend`.
//!
//! A connection writes messages and invalidations only between replies, so an invalidation never
//! overtakes the value that it invalidates.

mod acl_log;
pub(crate) mod activity;
pub(crate) mod audit;
mod backend;
mod batch;
mod batch_limits;
mod blocked;
mod clients;
mod config;
mod connection;
mod deadline;
pub(crate) mod direct;
pub(crate) mod discovery;
pub(crate) mod failures;
pub(crate) mod forwarding;
mod held;
mod histogram;
mod input;
mod listener;
mod local;
mod login;
mod memory;
pub(crate) mod observer;
mod pause;
mod presence;
mod push;
mod queued_select;
mod releases;
pub(crate) mod samples;
mod scripting;
mod session;
mod settings;
pub(crate) mod shards;
mod slow;
pub(crate) mod slowest;
mod socket;
mod stats;
#[cfg(test)]
mod tests;
mod tls;
mod transaction;
mod written;

pub(crate) use backend::SCRIPT_TIME_LIMIT_NAMES;
pub use backend::{Backend, ClientPort, SessionView};
pub use batch::{BATCH_BYTES_MAX, COMMANDS_MAX};
pub(crate) use batch::{deletes_in_bulk, describe_deletion};
pub(crate) use batch_limits::SERIES_BYTES_MAX;
pub(crate) use batch_limits::pipeline_too_large;
pub use batch_limits::{BatchLimits, Executed};
pub use blocked::{BlockedClient, Ended};
pub use config::{CLIENTS_MEMORY_MAX, REQUEST_BYTES_MAX, ServerConfig, ServerConfigError};
pub use deadline::Deadline;
pub(crate) use deadline::within_deadline;
pub use flotilla_group::messages::transaction::TRANSACTION_COMMANDS_MAX;
pub(crate) use listener::REFUSALS_MAX;
pub use listener::Server;
pub use local::cluster::{leader_address, node_id};
pub use memory::{Budget, ReplyMemory};
pub(crate) use presence::{Presence, Sender};
pub use push::{Demand, Hub, Progress, Space, space_of};
pub(crate) use releases::{GroupKeys, Releases, unconfirmed_write};
pub(crate) use settings::{Values as RunTimeValues, parse_percentiles};
pub(crate) use transaction::FOREIGN_GROUP;
pub(crate) use written::other_databases;

// Former names, for programs written against releases 0.1.0 and 0.2.0.
pub use self::{BatchLimits as RunLimits, BlockedClient as Patience, ClientPort as Door};

/// Counts an unknown outcome, and returns the error line that reports it.
pub(crate) fn unknown_outcome(line: impl Into<bytes::Bytes>) -> flotilla_protocol::resp::Reply {
    metrics::counter!("flotilla_unknown_outcomes_total").increment(1);
    flotilla_protocol::resp::Reply::error(line)
}

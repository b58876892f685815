//! Starts demos and nodes, runs commands, sends Redis requests, and waits for conditions.
//! Tests use free ports and temporary directories.
//!
//! A panic or an unplanned exit of any process that was started here fails the test.
//!
//! The harness hides no other fault either:
//! * A server that does not stop cleanly fails the test.
//! * A Redis command is sent once. Where a node is meant to close the connection, call
//!   `Redis::await_close` or `Redis::reconnect`.
//! * `Redis::becomes` repeats a write only after the errors that `retries` lists. Name any other
//!   with `becomes_despite` or `accepts`.
//! * An operator's command runs once. `Demo::does_when_possible` first waits until its dry run
//!   passes.
//!
//! `FLOTILLA_NODE_MEMORY` sets the `memory` of the nodes in the timing tests of large commands and
//! of a clean (128MiB). Publish figures from 1GiB or more.

mod accidents;
mod client;
mod connection;
mod crashes;
mod data;
mod demo;
mod files;
mod homes;
mod http;
mod load;
mod machine;
mod model;
mod node;
mod process;
mod redis_server;
mod retries;
mod server;
pub mod shared;
mod status;
mod tools;
mod wait;
mod writers;

pub use client::{Redis, refuses, run, select, select_forwarding, send, show, words};
pub use connection::{Connection, Reply};
pub use data::{FAR, fill, noise, pipeline};
pub use demo::{Demo, node_memory};
pub use files::{bytes_in, cache_dir, cached, copy, libraries, path};
pub use flotilla_base::installed::skip;
pub use homes::{TAKEOVER, await_protection, failover_status, home_epoch};
pub use http::{http_get, http_get_within, http_json, metric};
pub use load::{Load, Rounds};
pub use machine::{alone, busy, free_ports, light};
pub use model::Model;
pub use node::Node;
pub use process::{Process, peak_mib, proc_number, runs, signal};
pub use redis_server::RedisServer;
pub use retries::LEVEL_UNKNOWN;
pub use server::{Server, client};
pub use tools::{binary, flotilla, json, output_text, redis_cli, refused, succeeds};
pub use wait::{TIMEOUT, ensure, eventually, moment};
pub use writers::{Ack, CheckedWriters};

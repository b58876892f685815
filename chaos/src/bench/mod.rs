//! Benchmarks Flotilla against redis-server, etcd and others on one machine.
//!
//! Rules that make the numbers comparable:
//! * Interleaving: every round measures each case on each server in turn, so a slow minute on the
//!   machine affects all servers. Ratios are computed within a round, then the median is taken.
//! * An fsync canary (write and fdatasync of a small block) runs before each measurement and is
//!   reported with the results: a change in it means that the disk's speed changed.
//! * Closed loop: each connection has one batch in flight. The load generator shares the machine,
//!   so its resource usage is reported too. The open loop is described in `open`.
//! * Errors and read misses are counted. A case with any is flagged, never silently averaged, and
//!   cannot meet a performance target.
//!
//! | module | owns |
//! |---|---|
//! | `setup`, `load` | shared types: settings and servers; a load and its result |
//! | `kind`, `peers`, `etcd`, `servers` | server names; servers started here; cluster endpoints |
//! | `case`, `steps`, `keys` | commands and their encoding; key distributions |
//! | `generator`, `worker`, `replies`, `open` | load: connections, replies, open-loop schedule |
//! | `mixed`, `timeline` | fixed-rate mixed load on given nodes; latency per interval |
//! | `usage`, `canary`, `idle` | process resource usage; disk baseline; memory per connection |
//! | `sample`, `table`, `open_table`, `report`, `gates` | aggregation, formatting, targets |
//! | [`sections`] | large data, links, stretched clusters and peers, each beside a control |
//!
//! The caller starts the Flotilla cluster and passes in its addresses and PIDs.

mod canary;
mod case;
mod etcd;
mod gates;
mod generator;
mod idle;
mod keys;
mod kind;
mod load;
mod mixed;
mod open;
mod open_table;
mod peers;
mod replies;
mod report;
mod sample;
pub mod sections;
mod servers;
mod session;
mod setup;
mod steps;
mod subscriber;
mod table;
mod timeline;
mod usage;
mod worker;

#[cfg(test)]
mod tests;

pub use case::{Case, Command};
pub use gates::{Gate, GateResult};
pub use idle::{IDLE_MAX, IdleRow, check as check_idle};
pub use kind::Kind;
pub use mixed::{Held, MixedLoad};
pub use open_table::OpenRow;
pub use report::Report;
pub use sample::Samples;
pub use session::{Session, Variation};
pub use setup::{Config, Fleet, Node, STANDALONE_GROUPS, VALUE_BYTES, empty_dir};
pub use table::{Row, Table};
pub use timeline::{Timeline, Times};

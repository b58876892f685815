//! The client code that Flotilla's tools and servers share:
//!
//! * [`resp`] and [`tls`] talk to a Redis port, for imports, MIGRATE and standalone backups.
//! * [`leader`] finds and reaches the leaders of Raft groups over the internal RPC transport.
//! * [`blocking`] is the Redis connection of `import`, `clean` and `cut-off apply`.
//! * [`poll`] waits for a condition.
//! * [`exit`] gives an error the exit code that scripts expect.
//!
//! Only [`leader::ask_leader`] resends a request. Any other retry is up to the caller, which alone
//! knows whether a request with an unknown outcome is safe to repeat.
//!
//! This crate is internal to Flotilla: its API may change in any release.

pub mod blocking;
pub mod exit;
#[cfg(feature = "lab")]
pub mod fuzz;
pub mod leader;
pub mod poll;
pub mod resp;
pub mod survival;
pub mod tls;

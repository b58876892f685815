//! The client code that Flotilla's tools and servers share:
//!
//! * [`resp`] and [`tls`] talk to a Redis port, for imports, MIGRATE and standalone backups.
//! * [`leader`] finds and reaches the leaders of Raft groups over the internal RPC transport.
//!
//! Nothing here retries a request or sets a deadline: only the caller knows whether a request with
//! an unknown outcome is safe to repeat.
//!
//! This crate is internal to Flotilla: its API may change in any release.

#[cfg(feature = "lab")]
pub mod fuzz;
pub mod leader;
pub mod resp;
pub mod tls;

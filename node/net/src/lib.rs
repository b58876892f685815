//! Networking between Flotilla processes: mutual TLS, the RPC transport, the health and metrics
//! port, a minimal HTTP client, and the client of the placement driver (PD).
//!
//! This crate is internal to Flotilla: its API may change in any release.

pub mod dns;
mod exposition;
pub mod hosts;
pub mod http;
pub mod http_client;
pub mod pd_client;
pub mod tls;
pub mod transport;

#[doc(hidden)]
pub mod subjects;

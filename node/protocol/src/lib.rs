//! The Redis protocol: RESP parsing and encoding, and the command table that drives argument
//! checks, key extraction, `COMMAND` replies and the generated `docs/reference/commands.md`.
//!
//! This crate is internal to Flotilla: its API may change in any release.

pub mod acl;
pub mod command;
pub mod resp;

//! The subcommands that inspect and change running clusters, and prepare new ones.

pub mod backup;
pub mod cert;
pub mod clean;
pub mod config;
pub mod export;
pub mod find;
pub mod fresh;
pub mod hints;
pub mod host;
pub mod import;
mod login;
pub mod member;
pub mod namespace;
pub mod nodes;
pub mod operations;
pub mod pds;
mod period;
pub mod questions;
pub mod regions;
pub mod restore;
pub mod state;
pub mod status;
mod table;
pub mod topology;
pub mod user;

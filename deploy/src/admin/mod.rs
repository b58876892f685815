//! The subcommands that inspect and change running clusters, and prepare new ones.

pub mod backup;
pub mod census;
pub mod cert;
pub mod clean;
pub mod config;
pub mod export;
pub mod find;
pub mod fresh;
pub mod hints;
pub mod home;
pub mod import;
pub mod lag;
pub mod link;
pub mod link_summary;
pub mod member;
pub mod namespace;
pub mod namespace_logs;
pub mod nodes;
pub mod operations;
mod period;
pub mod restore;
pub mod safe_time;
pub mod state;
pub mod status;
pub mod topology;
pub mod user;
pub mod verify;

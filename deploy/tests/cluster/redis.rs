//! What clients see: commands, protocols, access rights and limits.

mod admin_tools;
mod blocking;
mod clients;
mod databases;
pub mod expiry;
mod field_expiry;
pub mod frameworks;
mod guards;
mod http_api;
mod indexes;
mod large_commands;
mod large_strings;
mod limits;
mod notifications;
mod oracle;
mod prefixes;
mod pubsub;
mod random_members;
mod scripts;
mod security;
mod size_limits;
mod streams;
mod transactions;

//! The operator's tools, monitoring, and the lab's commands.

pub mod backup;
mod bench;
mod chaos;
mod clean;
mod dashboard;
mod declared;
mod drill;
mod events;
mod hints;
pub mod import;
mod monitoring;
mod siblings;
mod status;
mod top;
mod usage;

//! The subcommands that link regions, compare them, move homes, and bring regions back.

pub mod census;
pub mod cut_off;
pub mod definitions;
pub mod home;
pub mod lag;
pub mod link;
pub mod link_summary;
pub mod outlook;
pub mod recover;
pub mod verify;

//! Ways to run Flotilla, its configuration, and upgrades from earlier releases.

mod configuration;
mod day;
mod demo_bind;
mod demo_load;
mod demo_sentinel;
mod hangup;
mod helm;
mod host_check;
mod library;
mod playbooks;
pub mod release;
mod standalone;
mod tutorial;
pub mod upgrade;

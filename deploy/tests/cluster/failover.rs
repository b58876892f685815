//! Home namespaces: switchovers, failovers, failbacks, and how clients find the home.

mod advice;
mod alone_after;
pub mod automatic;
mod changed_keys;
mod collected_writes;
mod conditions;
pub mod cut_off;
mod damaged_members;
mod definition_takeovers;
mod discovery;
mod equals_model;
mod failover_on_etcd;
pub mod gates;
mod home_takeover;
mod homes;
mod many_groups;
mod rebuilt_origin;
mod recover;
mod returning_regions;
mod rewind_checkpoints;
mod second_faults;
mod sentinel_port;
mod stops;
mod unconfirmed_writes;
mod waiting_pipelines;
mod witness;

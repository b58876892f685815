//! Namespaces get more partitions while they serve.

mod all_clusters;
mod clients;
pub mod command;
mod edge_cases;
mod followers;
mod from_peers;
mod inheritance;
mod link_cost;
mod linked;
mod mixed_slots;
mod refill;
mod split;
mod twins;

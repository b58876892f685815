//! Namespaces get more partitions while they serve.

mod clients;
mod command;
mod followers;
mod from_peers;
mod mixed_slots;
mod split;
mod twins;

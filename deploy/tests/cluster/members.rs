//! The members of one cluster: replication, restarts, scaling and disks.

mod balance;
pub mod damage;
mod disk_placement;
mod full_disks;
mod handover;
mod internal_ports;
mod lone_reads;
mod lost_majority;
mod parked;
mod read_leases;
mod rebuilds;
mod replaced;
mod rolling_restart;
pub mod scaling;
mod space;
mod starved;
mod stretched;
pub mod syncs;
mod upkeep;
